//! Changes the settings of a version: its tags, retention, legal hold and ACL. This writes no data.
//!
//! Not here: which locks may change (see `lock`).

use wire::om::{ChangeSettings, Rejection, SettingsChange, SettingsChanged};

use crate::state::{Reply, Stop, Txn, bucket, lock, version};

/// Applies `ChangeSettings`.
pub(crate) fn change(txn: &mut Txn<'_, '_>, command: ChangeSettings) -> Result<Reply, Stop> {
    let bucket = bucket::check(txn, txn.current, &command.bucket)?;
    let (place, mut row) = version::object(txn, &bucket, &command.key, command.version)?;
    if command.judged.is_some_and(|judged| judged != row.judged()) {
        return Err(Rejection::ObjectChanged.into());
    }
    let settings = &mut row.rest.state.settings;
    if bucket.lock.is_none()
        && !matches!(command.change, SettingsChange::Tags(_) | SettingsChange::Acl(_))
    {
        return Err(Rejection::NoObjectLock.into());
    }
    match command.change {
        SettingsChange::Tags(tags) => settings.tags = tags,
        SettingsChange::Retention { retention, bypasses_governance } => {
            let now_ms = lock::time(txn.now_ms, command.judged_ms);
            lock::check_retention(settings.retention, retention, now_ms, bypasses_governance)?;
            settings.retention = retention;
        }
        SettingsChange::LegalHold(is_on) => settings.legal_hold = Some(is_on),
        SettingsChange::Acl(acl) => settings.acl = acl,
    }
    row.rest.state.changed_index = txn.index;
    let version = row.head.name();
    version::put_back(txn, bucket.id, &command.key, place, row)?;
    Ok(Reply::SettingsChanged(SettingsChanged { version }))
}

//! Creates, limits, suspends and deletes accounts, and lets the cluster's operator block access to
//! a bucket or transfer it to another account.
//!
//! To enforce an account's byte quota, OM keeps a row of usage counters with the total of the
//! account's S3 buckets. Writes to these buckets must keep that row up to date. To save this cost,
//! OM group 0 creates the row only when a byte quota is set, and deletes it when that is removed.
//! The other OM groups count usage with or without a quota.

use consensus::Priority;
use serde_bytes::ByteBuf;
use store::{Rows, StoreError};
use wire::message_pack;
use wire::names::BucketName;
use wire::om::{
    ACCESS_DOCUMENTS, ANONYMOUS_ID, Account, AccountEdit, AccountQuota, BLOCKED,
    BucketIntervention, ChangeAccount, ENCRYPTION, EntityCounts, HAS_SNAPSHOTS, IamErrorKind,
    InterveneInBucket, ListAccounts, MACHINES_ID, NOTIFICATION, REPLICATION, Rejection, TAGS,
    TAKEN_OVER, UserId, UserInfo, WATCHED, account_id,
};

use super::keys;
use super::rows::{self, account_key, iam_error, id_key, no_such};
use super::rules::{check_name, invalid};
use crate::iam_limits::IamLimits;
use crate::state::apply::Apply;
use crate::state::buckets::schema::{
    OWNER, SCHEDULE, USAGE, UsageRow, bucket_row_key, owner_row_key,
};
use crate::state::buckets::usage::{self, account_usage_key, bucket_usage_key};
use crate::state::buckets::{bucket, bucket_config, cross_group, metadata_usage, snapshot};
use crate::state::credentials::access;
use crate::state::credentials::schema::{
    ACCESS, ACCESS_USER, AccountRow, IdRow, UserRow, access_row_key,
};
use crate::state::journal::subscription;
use crate::state::snapshots::snapshot_change;
use crate::state::{RowsExt, StateError, Txn, after, end_of};

/// Maximum length in bytes of an imported canonical id, display name or e-mail address.
const IMPORTED_NAME_BYTES_MAX: usize = 256;

/// Returns the names of an account, or rejects the call.
pub(crate) fn existing(rows: &impl Rows, account: &UserId) -> Result<UserRow, StateError> {
    let row = rows.row(ACCESS, &access_row_key(ACCESS_USER, &account.0))?;
    row.ok_or_else(|| no_such("account", &account.0))
}

/// Invalidates the cached credentials of all users and roles of an account.
pub(super) fn raise(txn: &mut Txn<'_, '_>, account: &UserId) -> Result<(), StoreError> {
    let row = IdRow { access_version: txn.current.access_version, entity: None };
    txn.put(ACCESS, &id_key(&account_id(&account.0)), &row)
}

/// Returns the names of all accounts after this canonical id, up to `max`.
fn names(rows: &impl Rows, behind: &str, max: usize) -> Result<Vec<UserRow>, StoreError> {
    let from = after(&access_row_key(ACCESS_USER, behind));
    let end = end_of(&access_row_key(ACCESS_USER, ""));
    Ok(rows.rows(ACCESS, &from, Some(&end), max)?.into_iter().map(|(_, row)| row).collect())
}

/// Returns the names of all accounts. Only the operator adds to them.
pub(crate) fn all(rows: &impl Rows) -> Result<Vec<UserRow>, StoreError> {
    names(rows, "", usize::MAX)
}

/// Handles `ListAccounts`.
pub(crate) fn list(rows: &impl Rows, request: &ListAccounts) -> Result<Vec<Account>, StoreError> {
    let names = names(rows, &request.after, request.max as usize)?;
    names.into_iter().map(|user| describe(rows, user)).collect()
}

/// Returns an account as operators see it.
pub(crate) fn describe(rows: &impl Rows, user: UserRow) -> Result<Account, StoreError> {
    let AccountRow { is_suspended, quota, entities, .. } = rows::account(rows, &user.id)?;
    let used = total_usage(rows, &user.id, |row_key| usage::read(rows, row_key))?;
    Ok(Account {
        id: account_id(&user.id.0),
        name: user.display_name,
        email: user.email,
        is_suspended,
        quota,
        buckets: bucket::owned_count(rows, &user.id)?,
        used_bytes: used.charged_bytes().max(0) as u64
            + cross_group::used_elsewhere(rows, &account_usage_key(&user.id))?,
        entities,
        canonical_id: user.id,
    })
}

/// Adds up the counters of an account's buckets, which `counters` returns by their row keys.
fn total_usage(
    rows: &impl Rows,
    account: &UserId,
    counters: impl Fn(&[u8]) -> Result<UsageRow, StoreError>,
) -> Result<UsageRow, StoreError> {
    let prefix = owner_row_key(account, "");
    let mut names = Vec::new();
    rows.scan(OWNER, &after(&prefix), Some(&end_of(&prefix)), &mut |row_key, _| {
        names.extend(BucketName::new(&String::from_utf8_lossy(&row_key[prefix.len()..])));
        std::ops::ControlFlow::Continue(())
    })?;

    // A link has no counters.
    let mut total = UsageRow::default();
    for name in names {
        if let Some(row) = bucket::row(rows, &bucket::s3_volume(), &name)? {
            total.add(&counters(&bucket_usage_key(row.id))?);
        }
    }
    Ok(total)
}

impl Apply for ChangeAccount {
    type Output = ();
    // A key must be revocable while the disk is full. An account has only a few rows.
    const PRIORITY: Priority = Priority::Freeing;

    fn apply(self, txn: &mut Txn) -> Result<(), StateError> {
        let Self { account, edits, authority, .. } = self;
        access::check(txn, txn.current, &authority.access_key, authority.access_version)?;
        let access_version = access::raise_version(txn)?;
        let user_key = access_row_key(ACCESS_USER, &account.0);

        for edit in edits {
            match &edit {
                AccountEdit::Create(name) => create(txn, &account, name)?,
                AccountEdit::Import { name, email } => {
                    let (id, display_name, email) = (account.clone(), name.clone(), email.clone());
                    import(txn, UserInfo { id, display_name, email })?;
                }
                _ => {}
            }
            let user = existing(txn, &account)?;
            let mut row = rows::account(txn, &account)?;

            match edit {
                AccountEdit::Create(_) | AccountEdit::Import { .. } => {}
                AccountEdit::SetSuspended(is_suspended) => {
                    row.is_suspended = is_suspended;
                    txn.put(ACCESS, &user_key, &UserRow { access_version, ..user })?;
                    raise(txn, &account)?;
                }
                AccountEdit::SetQuota(quota) => {
                    count_usage(txn, &account, quota)?;
                    cross_group::record_settings_changed(txn)?;
                    row.quota = quota;
                }
                AccountEdit::Key(edit) => {
                    keys::edit(txn, &account, None, &mut row.root_keys, edit)?;
                }
                AccountEdit::Delete => return delete(txn, &user, &row),
            }
            txn.put(ACCESS, &account_key(&account), &row)?;
        }
        Ok(())
    }
}

fn create(txn: &mut Txn<'_, '_>, account: &UserId, name: &str) -> Result<(), StateError> {
    check_name("account", name, 64, IamLimits::Aws)?;
    let number = account_id(&account.0);
    let is_same = |other: &UserRow| {
        other.display_name.eq_ignore_ascii_case(name)
            || other.id.0.eq_ignore_ascii_case(name)
            || [number.as_str(), name].contains(&account_id(&other.id.0).as_str())
    };
    if all(txn)?.iter().any(is_same) {
        let message = format!("The account with name {name} already exists.");
        return Err(iam_error(IamErrorKind::EntityAlreadyExists, message));
    }

    let user = UserInfo { id: account.clone(), display_name: name.to_owned(), email: None };
    let row = UserRow::new(user, txn.current.access_version);
    Ok(txn.put(ACCESS, &access_row_key(ACCESS_USER, &account.0), &row)?)
}

/// Creates an account with the operator's canonical id, or gives the one with that id its names.
fn import(txn: &mut Txn<'_, '_>, user: UserInfo) -> Result<(), StateError> {
    let (own, others): (Vec<_>, Vec<_>) = all(txn)?.into_iter().partition(|it| it.id == user.id);
    let old = own.into_iter().next().map(UserRow::into_info);
    if old.as_ref() == Some(&user) {
        return Ok(());
    }

    // Legacy accounts can have any names, so only new ones are checked.
    let number = account_id(&user.id.0);
    let mut new_names = Vec::new();
    if old.is_none() {
        if user.id.0.starts_with("arn:") || !user.id.0.bytes().all(|it| it.is_ascii_graphic()) {
            return Err(invalid(
                "A canonical id has only visible ASCII characters, and is no ARN.",
            ));
        }
        if [ANONYMOUS_ID, MACHINES_ID].contains(&user.id.0.as_str()) {
            return Err(invalid("This canonical id has a meaning of its own in ACLs."));
        }
        new_names.extend([&user.id.0, &number]);
    }
    if old.as_ref().is_none_or(|old| old.display_name != user.display_name) {
        new_names.push(&user.display_name);
    }
    if old.as_ref().is_none_or(|old| old.email != user.email) {
        new_names.extend(&user.email);
    }

    for name in new_names {
        if !(1..=IMPORTED_NAME_BYTES_MAX).contains(&name.len()) || name.contains(char::is_control) {
            return Err(invalid(format!(
                "Each name of an account has 1 to {IMPORTED_NAME_BYTES_MAX} bytes, and no control \
                 character."
            )));
        }
        let is_taken = |other: &UserRow| {
            let names = [&other.id.0, &other.display_name, &account_id(&other.id.0)];
            names.into_iter().chain(&other.email).any(|known| known.eq_ignore_ascii_case(name))
        };
        if others.iter().any(is_taken) {
            let message = format!("Another account has the name {name}.");
            return Err(iam_error(IamErrorKind::EntityAlreadyExists, message));
        }
    }

    raise(txn, &user.id)?;
    let row_key = access_row_key(ACCESS_USER, &user.id.0);
    Ok(txn.put(ACCESS, &row_key, &UserRow::new(user, txn.current.access_version))?)
}

fn delete(txn: &mut Txn<'_, '_>, user: &UserRow, row: &AccountRow) -> Result<(), StateError> {
    let remains = match bucket::owned_count(txn, &user.id)? {
        0 if row.entities == EntityCounts::default() => None,
        0 => Some("users, groups, roles, policies and providers"),
        _ => Some("buckets"),
    };
    if let Some(what) = remains {
        let name = &user.display_name;
        let message = format!("Cannot delete the account {name}. Remove its {what} first.");
        return Err(iam_error(IamErrorKind::DeleteConflict, message));
    }

    row.root_keys.iter().try_for_each(|access_key| keys::delete(txn, access_key))?;
    txn.delete(USAGE, &account_usage_key(&user.id))?;
    txn.delete(ACCESS, &id_key(&account_id(&user.id.0)))?;
    cross_group::record_settings_changed(txn)?;
    txn.delete(ACCESS, &account_key(&user.id))?;
    txn.delete(ACCESS, &access_row_key(ACCESS_USER, &user.id.0))?;
    Ok(())
}

/// Writes or deletes the account's row of counters, as its new quota needs.
fn count_usage(
    txn: &mut Txn<'_, '_>,
    account: &UserId,
    quota: AccountQuota,
) -> Result<(), StoreError> {
    let row_key = account_usage_key(account);
    if quota.bytes.is_none() {
        return txn.delete(USAGE, &row_key).map(drop);
    }
    let total = total_usage(txn, account, |row_key| usage::before_command(txn, row_key))?;
    usage::reset(txn, &row_key, total)
}

/// A takeover resets the bucket's configuration, because the former owner's settings could keep
/// granting access, expire objects or replicate them elsewhere. Settings that only protect or
/// describe the data are kept. Without ACLs, the bucket's owner owns all objects.
impl Apply for InterveneInBucket {
    type Output = ();
    const PRIORITY: Priority = Priority::Freeing;

    fn apply(self, txn: &mut Txn) -> Result<(), StateError> {
        let (found, mut row) = bucket::resolve(txn, bucket::s3_volume(), self.bucket.clone())?;
        let snapshots = found.snapshots.newest.map(|_| snapshot::list(txn, row.id));
        let snapshots = snapshots.transpose()?.unwrap_or_default();
        match self.intervention {
            BucketIntervention::SetBlocked(true) => {
                bucket_config::add(txn, row.id, &mut row.settings, BLOCKED.clone(), ByteBuf::new())?
            }
            BucketIntervention::SetBlocked(false) => {
                // No rollback was possible while the bucket was blocked, so reserve the snapshots
                // to keep them from expiring now.
                if bucket_config::remove(txn, row.id, &mut row.settings, &BLOCKED)? {
                    snapshots.into_iter().try_for_each(|it| snapshot::reserve(txn, row.id, it))?;
                }
            }
            BucketIntervention::TakeOver(owner) => {
                if (&found.volume, &found.name) != (&bucket::s3_volume(), &self.bucket) {
                    let message = format!("{} is a link, and cannot be taken over", self.bucket);
                    return Err(Rejection::Invalid(message).into());
                }
                if txn.current.defaults.group.is_first() {
                    existing(txn, &owner.id)?;
                }
                // The former owner's targets must not get what the new one writes.
                if found.has_journal {
                    subscription::end_all(txn, row.id)?;
                }
                for kind in ACCESS_DOCUMENTS.iter().chain([&NOTIFICATION, &REPLICATION, &WATCHED]) {
                    bucket_config::remove(txn, row.id, &mut row.settings, kind)?;
                }
                for kind in row.settings.documents.clone() {
                    if ![&BLOCKED, &ENCRYPTION, &HAS_SNAPSHOTS, &TAGS].contains(&&kind) {
                        bucket_config::remove(txn, row.id, &mut row.settings, &kind)?;
                    }
                }
                // The former owner's schedule would expire the snapshots.
                txn.delete(SCHEDULE, &row.id.to_be_bytes())?;
                for (_, snapshot) in &snapshots {
                    snapshot_change::remove_links(txn, &snapshot.info)?;
                }
                let time = ByteBuf::from(message_pack::encode(&txn.now_ms));
                bucket_config::add(txn, row.id, &mut row.settings, TAKEN_OVER.clone(), time)?;

                bucket::remove_from_owner(txn, &row.owner.id, &found.name)?;
                bucket::add_to_owner(txn, &owner.id, &found.name)?;
                let used = usage::before_command(txn, &bucket_usage_key(row.id))?;
                txn.usage.transfer(&row.owner.id, &owner.id, used);
                metadata_usage::transfer(txn, row.id, &row.owner.id, &owner.id)?;

                let row_key = bucket_row_key(found.volume.as_str(), found.name.as_str());
                cross_group::record_bucket(txn, &row_key, &row)?;
                row.owner = owner;
                cross_group::record_bucket(txn, &row_key, &row)?;
            }
        }
        Ok(bucket::put_changed(txn, &found, row)?)
    }
}

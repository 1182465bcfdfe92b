//! The access keys that calls create, for IAM users and for the roots of accounts.
//!
//! Invariant: a call never replaces a key, and never touches one of the configuration.

use consensus::{Rows, StoreError};
use wire::om::{
    AccessKeyInfo, GetAccessKeys, IamErrorKind, KeyEdit, KeyOrigin, KeySecret, NoteKeyUse, UserId,
};

use super::rows::{self, no_such, refuse};
use super::rules::invalid;
use crate::state::command::{Apply, DirectCall};
use crate::state::schema::{
    ACCESS, ACCESS_KEY, ACCESS_USED, AccessKeyRow, KeyDetails, access_row_key,
};
use crate::state::{RowsExt, StateError, Txn};

/// Changes a key of a user, or of the account's root if `user_id` is None. `owned` is the list of
/// its keys, which the caller writes.
pub(super) fn edit(
    txn: &mut Txn<'_, '_>,
    account: &UserId,
    user_id: Option<&str>,
    owned: &mut Vec<String>,
    edit: KeyEdit,
) -> Result<(), StateError> {
    let access_version = txn.current.access_version;
    let position = |access_key: &String| {
        let position = owned.iter().position(|own| own == access_key);
        position.ok_or_else(|| no_such("access key", access_key))
    };

    match edit {
        KeyEdit::Add { access_key, secret, expires_ms } => {
            let KeySecret::Sealed { nonce, sealed } = secret else {
                return Err(invalid("The secret was not sealed."));
            };
            let row_key = access_row_key(ACCESS_KEY, &access_key);
            if txn.contains(ACCESS, &row_key)? {
                let message = format!("The access key {access_key} already exists.");
                return Err(refuse(IamErrorKind::EntityAlreadyExists, message));
            }

            let user_id = user_id.map(str::to_owned);
            let details =
                KeyDetails { user_id, is_active: true, created_ms: txn.now_ms, expires_ms };
            let row = AccessKeyRow {
                user: account.clone(),
                nonce,
                sealed,
                origin: KeyOrigin::Api,
                access_version,
                details: Some(details),
            };
            txn.put(ACCESS, &row_key, &row)?;
            owned.push(access_key);
            owned.sort();
        }
        KeyEdit::SetActive { access_key, is_active } => {
            position(&access_key)?;
            let row_key = access_row_key(ACCESS_KEY, &access_key);
            let row: AccessKeyRow =
                txn.row(ACCESS, &row_key)?.ok_or_else(|| no_such("access key", &access_key))?;
            let details = row.details.clone().map(|details| KeyDetails { is_active, ..details });
            txn.put(ACCESS, &row_key, &AccessKeyRow { access_version, details, ..row })?;
        }
        KeyEdit::Delete { access_key } => {
            owned.remove(position(&access_key)?);
            delete(txn, &access_key)?;
        }
    }
    Ok(())
}

/// Deletes the rows of a key.
pub(super) fn delete(txn: &mut Txn<'_, '_>, access_key: &str) -> Result<(), StoreError> {
    txn.delete(ACCESS, &access_row_key(ACCESS_KEY, access_key))?;
    txn.delete(ACCESS, &access_row_key(ACCESS_USED, access_key)).map(drop)
}

/// Returns when a key was last recorded as used.
pub(super) fn last_used(rows: &impl Rows, access_key: &str) -> Result<Option<u64>, StoreError> {
    rows.row(ACCESS, &access_row_key(ACCESS_USED, access_key))
}

/// Answers `GetAccessKeys`.
pub(crate) fn describe(
    rows: &impl Rows,
    request: GetAccessKeys,
) -> Result<Vec<AccessKeyInfo>, StoreError> {
    let access_keys = match request.access_keys {
        Some(access_keys) => access_keys,
        None => rows::account(rows, &request.account)?.root_keys,
    };

    let mut found = Vec::with_capacity(access_keys.len());
    for access_key in access_keys {
        let row = rows.row::<AccessKeyRow>(ACCESS, &access_row_key(ACCESS_KEY, &access_key))?;
        let row = row.filter(|row| row.user == request.account);
        let Some(details) = row.and_then(|row| row.details) else { continue };
        let user = details.user_id.map(|id| rows::by_id(rows, &id)).transpose()?.flatten();
        found.push(AccessKeyInfo {
            user: user.map(|user| user.entity.name),
            is_active: details.is_active,
            created_ms: details.created_ms,
            expires_ms: details.expires_ms,
            last_used_ms: last_used(rows, &access_key)?,
            access_key,
        });
    }
    Ok(found)
}

/// The rows are apart from those of the keys, so that no gateway's cache becomes stale.
impl Apply for NoteKeyUse {
    type Output = ();

    fn apply(self, txn: &mut Txn) -> Result<(), StateError> {
        for (access_key, used_ms) in self.uses {
            let row = txn.row::<AccessKeyRow>(ACCESS, &access_row_key(ACCESS_KEY, &access_key))?;
            if row.is_some_and(|row| row.details.is_some())
                && last_used(txn, &access_key)? < Some(used_ms)
            {
                txn.put(ACCESS, &access_row_key(ACCESS_USED, &access_key), &used_ms)?;
            }
        }
        Ok(())
    }
}

impl DirectCall for NoteKeyUse {}

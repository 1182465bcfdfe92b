//! Users and access keys. Secrets are encrypted under the cluster key.
//!
//! `access_version` counts all changes, and each row has the count of its own last change. Gateways
//! cache access keys together with the count at which they read them, and every call contains both.
//! So [`check`] refuses only callers whose access key or user has changed since.
//!
//! Not here: sealing (see `seal`), permission (gateways decide it).

use std::ops::ControlFlow;

use consensus::{Priority, Rows, StoreError};
use wire::om::{KeyOrigin, Rejection, UserInfo, UserName};

use crate::state::command::{Apply, PutUser, RetainAccessKeys};
use crate::state::schema::{
    ACCESS, ACCESS_KEY, ACCESS_USER, AccessKeyRow, META, META_ACCESS_VERSION, UserRow,
    access_row_key, decode,
};
use crate::state::{ClusterSettings, RowsExt, StateError, Txn, end_of};

/// Maximum number of access keys that one command drops.
const DROPPED_MAX: usize = 400;

/// Refuses a call as stale if the access key that it relies on, or its user, has changed since
/// `access_version`.
pub(crate) fn check(
    rows: &impl Rows,
    current: ClusterSettings,
    access_key: &str,
    access_version: u64,
) -> Result<(), StateError> {
    let is_unchanged = match access_key {
        // An anonymous request, or a command of an older version, which named no key. Any change
        // makes the latter stale.
        "" => access_version == 0 || access_version == current.access_version,
        // Most calls. Nothing has changed at all, so no row is read.
        _ if access_version == current.access_version => true,
        // The gateway read the key from a newer state than the restored backup.
        _ if access_version > current.access_version => false,
        _ => match get(rows, access_key) {
            Ok((key, user)) => key.access_version.max(user.access_version) <= access_version,
            Err(StateError::Reject(_)) => false,
            Err(fault) => return Err(fault),
        },
    };

    if is_unchanged {
        Ok(())
    } else {
        Err(Rejection::StaleAccess { access_version: current.access_version }.into())
    }
}

/// Returns an access key and its user.
pub(crate) fn get(
    rows: &impl Rows,
    access_key: &str,
) -> Result<(AccessKeyRow, UserRow), StateError> {
    let key: AccessKeyRow = rows
        .row(ACCESS, &access_row_key(ACCESS_KEY, access_key))?
        .ok_or(Rejection::NoSuchAccessKey)?;
    let user = rows.row(ACCESS, &access_row_key(ACCESS_USER, &key.user.0))?;
    Ok((key, user.ok_or(Rejection::NoSuchAccessKey)?))
}

/// Finds users, each by id, e-mail address or display name.
pub(crate) fn find_users(
    rows: &impl Rows,
    names: &[UserName],
) -> Result<Vec<Option<UserInfo>>, StoreError> {
    let mut found = Vec::with_capacity(names.len());
    for name in names {
        found.push(match name {
            UserName::Id(id) => rows
                .row::<UserRow>(ACCESS, &access_row_key(ACCESS_USER, &id.0))?
                .map(UserRow::into_info),
            UserName::Email(_) | UserName::DisplayName(_) => None,
        });
    }
    if names.iter().all(|name| matches!(name, UserName::Id(_))) {
        return Ok(found);
    }

    // E-mail addresses and display names have no index, so scan all users.
    let prefix = access_row_key(ACCESS_USER, "");
    let mut match_counts = vec![0; names.len()];
    let mut fault = None;
    rows.scan(ACCESS, &prefix, Some(&end_of(&prefix)), &mut |row_key, value| {
        match decode::<UserRow>(ACCESS, row_key, value).map(UserRow::into_info) {
            Ok(user) => {
                for ((name, found), match_counts) in
                    names.iter().zip(&mut found).zip(&mut match_counts)
                {
                    match name {
                        UserName::Email(email) if user.email.as_ref() == Some(email) => {
                            *found = Some(user.clone());
                        }
                        UserName::DisplayName(name) if user.display_name == *name => {
                            *match_counts += 1;
                            *found = (*match_counts == 1).then(|| user.clone());
                        }
                        _ => {}
                    }
                }
                ControlFlow::Continue(())
            }
            Err(error) => {
                fault = Some(error);
                ControlFlow::Break(())
            }
        }
    })?;
    fault.map_or(Ok(found), Err)
}

/// Returns the row keys of the configuration's access keys that are not in `access_keys`, but not
/// more than one command may drop.
pub(crate) fn unlisted_keys(
    rows: &impl Rows,
    access_keys: &[String],
) -> Result<Vec<Vec<u8>>, StoreError> {
    let prefix = access_row_key(ACCESS_KEY, "");
    let mut unlisted_keys = Vec::new();

    let mut fault = None;
    rows.scan(ACCESS, &prefix, Some(&end_of(&prefix)), &mut |row_key, value| {
        let name = &row_key[prefix.len()..];
        if !access_keys.iter().any(|kept| kept.as_bytes() == name) {
            match decode::<AccessKeyRow>(ACCESS, row_key, value) {
                Ok(row) if row.origin == KeyOrigin::Configuration => {
                    unlisted_keys.push(row_key.to_vec())
                }
                Ok(_) => {}
                Err(error) => fault = Some(error),
            }
        }
        let is_done = fault.is_some() || unlisted_keys.len() == DROPPED_MAX;
        if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    fault.map_or(Ok(unlisted_keys), Err)
}

/// Creates or replaces a user and its key. Other keys of the user become stale only if the user
/// itself changes.
impl Apply for PutUser {
    type Output = ();
    // Users must be able to sign in and delete when the disk is full.
    const PRIORITY: Priority = Priority::Freeing;

    fn apply(self, txn: &mut Txn) -> Result<(), StateError> {
        let access_version = raise_version(txn)?;
        let user_key = access_row_key(ACCESS_USER, &self.user.id.0);
        let known = txn.row::<UserRow>(ACCESS, &user_key)?;

        let row = AccessKeyRow {
            user: self.user.id.clone(),
            nonce: self.nonce,
            sealed: self.sealed,
            origin: self.origin,
            access_version,
        };

        if known.is_none_or(|known| known.into_info() != self.user) {
            txn.put(ACCESS, &user_key, &UserRow::new(self.user, access_version))?;
        }
        txn.put(ACCESS, &access_row_key(ACCESS_KEY, &self.access_key), &row)?;
        Ok(())
    }
}

/// Drops access keys that the configuration no longer names.
impl Apply for RetainAccessKeys {
    type Output = ();
    const PRIORITY: Priority = Priority::Freeing;

    fn apply(self, txn: &mut Txn) -> Result<(), StateError> {
        let dropped = unlisted_keys(txn, &self.access_keys)?;
        if dropped.is_empty() {
            return Ok(());
        }

        for row_key in &dropped {
            txn.delete(ACCESS, row_key)?;
        }
        raise_version(txn)?;
        Ok(())
    }
}

fn raise_version(txn: &mut Txn<'_, '_>) -> Result<u64, StoreError> {
    let version = txn.current.access_version + 1;
    txn.put(META, META_ACCESS_VERSION, &version)?;
    txn.current.access_version = version;
    Ok(version)
}

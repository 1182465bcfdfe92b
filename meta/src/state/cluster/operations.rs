//! Operational settings: rate limits, announced alerts and join tokens. Each is a small map in one
//! row.
//!
//! These commands are accepted even on a full disk, because that is when operators need them.

use std::collections::BTreeMap;

use consensus::Priority;
use serde::Serialize;
use serde::de::DeserializeOwned;
use wire::om::{
    ENTRIES_PER_ROW_MAX, NoteAlerts, PutJoinTokens, PutRateLimits, Rejection, merge_entries,
};

use crate::state::apply::{Apply, DirectCall};
use crate::state::cluster::schema::{META, META_ALERTS, META_JOIN_TOKENS, META_RATE_LIMITS};
use crate::state::{RowsExt, StateError, Txn};

fn change<T: Serialize + DeserializeOwned>(
    txn: &mut Txn,
    row_key: &[u8],
    changes: BTreeMap<String, Option<T>>,
) -> Result<(), StateError> {
    let mut entries = txn.row(META, row_key)?.unwrap_or_default();
    merge_entries(&mut entries, changes);
    if entries.len() > ENTRIES_PER_ROW_MAX {
        return Err(Rejection::Invalid(format!("there are {ENTRIES_PER_ROW_MAX} already")).into());
    }
    Ok(txn.put(META, row_key, &entries)?)
}

impl Apply for PutRateLimits {
    type Output = ();
    const PRIORITY: Priority = Priority::Freeing;

    fn apply(self, txn: &mut Txn) -> Result<(), StateError> {
        change(txn, META_RATE_LIMITS, self.0)
    }
}

impl DirectCall for PutRateLimits {}

impl Apply for NoteAlerts {
    type Output = ();
    const PRIORITY: Priority = Priority::Freeing;

    fn apply(self, txn: &mut Txn) -> Result<(), StateError> {
        change(txn, META_ALERTS, self.0)
    }
}

impl DirectCall for NoteAlerts {}

impl Apply for PutJoinTokens {
    type Output = ();
    const PRIORITY: Priority = Priority::Freeing;

    fn apply(self, txn: &mut Txn) -> Result<(), StateError> {
        change(txn, META_JOIN_TOKENS, self.0)
    }
}

impl DirectCall for PutJoinTokens {}

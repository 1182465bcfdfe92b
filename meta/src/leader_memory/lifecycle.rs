//! The in-memory state of the lifecycle worker during one term.
//!
//! Status calls report the worker's progress, so this state is in `LeaderMemory` and not in the
//! worker.

use std::collections::BTreeMap;

use store::{ReadView, StoreError};
use wire::clock::UnixMs;
use wire::ids::{BucketId, SessionId};
use wire::object::lifecycle::Day;
use wire::om::BucketInfo;

use super::steady_ms;
use crate::state::RowsExt;
use crate::state::cluster::schema::{META, META_LIFECYCLE};
use crate::state::objects::schema::LifecycleRow;

#[derive(Default)]
pub(crate) struct LifecycleMemory {
    /// `None` until it has been read from the state.
    pub(crate) progress: Option<LifecycleRow>,
    /// When the progress was last stored, in monotonic milliseconds.
    pub(crate) saved_ms: u64,
    /// Whether the stored progress is out of date.
    pub(crate) is_changed: bool,
    /// The buckets that were scanned: the version of their configuration, and when they are
    /// due again.
    pub(crate) finished: BTreeMap<BucketId, (u64, UnixMs)>,
    /// The bucket that is being scanned: its entry in `finished` once that is done.
    pub(crate) begun: Option<(BucketId, (u64, UnixMs))>,
    /// When to check again for buckets that are due, in monotonic milliseconds.
    pub(crate) next_scan_ms: u64,
    /// How many rows of the current bucket were read in this term, and since when in monotonic
    /// milliseconds.
    pub(crate) read: (u64, u64),
    /// The worker's session and the number of its next command.
    pub(crate) session: Option<(SessionId, u64)>,
    /// The number of the first command of the current round. All earlier ones have completed.
    pub(crate) round_sequence: u64,
    /// Since when buckets have been waiting, in monotonic milliseconds.
    pub(crate) waiting_since_ms: Option<u64>,
}

impl LifecycleMemory {
    /// Returns for how many milliseconds there has continuously been a bucket that is due.
    pub(crate) fn pass_ms(&self) -> Option<u64> {
        self.waiting_since_ms.map(|since_ms| steady_ms().saturating_sub(since_ms))
    }

    pub(crate) fn progress(&self, view: &ReadView) -> Result<LifecycleRow, StoreError> {
        match &self.progress {
            Some(progress) => Ok(progress.clone()),
            None => Ok(view.row(META, META_LIFECYCLE)?.unwrap_or_default()),
        }
    }

    /// Whether a bucket must be scanned now.
    pub(crate) fn is_due(&self, bucket: &BucketInfo, now_ms: UnixMs, day: Day) -> bool {
        self.finished.get(&bucket.id).is_none_or(|(version, again_ms)| {
            let is_clock_set_back = *again_ms > day.later(now_ms, 0);
            *version != bucket.config_version || *again_ms <= now_ms || is_clock_set_back
        })
    }
}

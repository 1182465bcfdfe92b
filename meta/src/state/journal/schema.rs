//! Tables and rows of change journals, targets and subscriptions.
//!
//! The encoding is a stable format. See `state::schema` for the rules.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use store::Table;
use wire::clock::UnixMs;
use wire::om::{Subscription, SubscriptionRules, TargetSettings};

/// bucket id -> [`JournalRow`].
pub(crate) const JOURNAL: Table = Table::new(29, "journal");
/// bucket id, sequence number -> [`Change`](wire::om::Change).
pub(crate) const CHANGE: Table = Table::new(30, "change");
/// name -> [`TargetRow`].
pub(crate) const TARGET: Table = Table::new(31, "target");
/// bucket id, subscription id -> [`SubscriptionRow`].
pub(crate) const SUBSCRIPTION: Table = Table::new(32, "subscription");
/// subscription id, escaped key, sequence number -> [`FailedDelivery`](wire::om::FailedDelivery).
pub(crate) const FAILURE: Table = Table::new(33, "failure");

/// The journal of a bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JournalRow {
    /// The sequence number of its oldest change.
    pub(crate) first: u64,
    /// The sequence number of the next change.
    pub(crate) next: u64,
    /// Maximum number of its changes, and of the failed events of each subscription.
    pub(crate) changes_max: u64,
    pub(crate) watch: Option<WatchRow>,
    #[serde(default, skip_serializing_if = "LargestRows::is_empty")]
    pub(crate) largest: LargestRows,
}

/// The sizes in bytes of a journal's largest rows, with their row keys. A quota is charged this much
/// for each row, so rows need not be read when they are dropped.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LargestRows {
    /// The largest change since the journal was last empty.
    pub(crate) change: u64,
    /// The largest failure since its subscriptions last had none.
    pub(crate) failure: u64,
}

impl LargestRows {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// What a journal keeps for the clients that watch it. They hold their cursors themselves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WatchRow {
    /// The first sequence number that they may read.
    pub(crate) first: u64,
    /// When a client last read, with a precision of about an hour.
    pub(crate) used_ms: UnixMs,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TargetRow {
    pub(crate) settings: TargetSettings,
    /// Its secret, encrypted under the cluster key.
    pub(crate) sealed: Option<ByteBuf>,
    /// The Raft index of its last change.
    pub(crate) revision: u64,
    /// A webhook's header `Authorization`, encrypted too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) sealed_authorization: Option<ByteBuf>,
}

/// A bucket's subscription to a target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SubscriptionRow {
    pub(crate) state: Subscription,
    pub(crate) rules: SubscriptionRules,
}

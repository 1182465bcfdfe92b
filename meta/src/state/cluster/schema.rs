//! Tables and rows for cluster-wide values, gateways' sessions with OM, and the queue of deferred
//! cleanup.
//!
//! The `meta` table holds single values by name, such as the clock and the default replication.
//! Many modules use it, so all its names are declared here, where a collision is easy to see.
//!
//! The encoding is a stable format. See `state::schema` for the rules.

use serde::{Deserialize, Serialize, Serializer};
use store::Table;
use wire::clock::UnixMs;
use wire::cluster::upgrade::FeatureLevel;
use wire::host::HostPort;
use wire::ids::{
    BlockId, BucketId, ContainerId, LocalId, OmGroupId, SessionId, SubscriptionId, WriteId,
};
use wire::storage::block::Replication;

use crate::state::encoding::ordinal_row_key;

/// name -> a single value: clock, access version, defaults, handover in progress.
pub(crate) const META: Table = Table::new(0, "meta");

/// session id -> [`SessionRow`].
pub(crate) const SESSION: Table = Table::new(13, "session");
/// session id, sequence -> the command's reply.
pub(crate) const REQUEST: Table = Table::new(14, "request");

/// queue, index, ordinal -> [`WorkRow`].
pub(crate) const WORK: Table = Table::new(19, "work");

/// nonce -> session id. Opening a session twice with the same nonce gives the same session.
pub(crate) const SESSION_NONCE: Table = Table::new(21, "session_nonce");

/// The history of leaders and recoveries, which the `consensus` crate maintains.
pub(crate) const HISTORY: Table = Table::new(35, "history").since(FeatureLevel::V0_4);

/// [`ClockRow`].
pub(crate) const META_CLOCK: &[u8] = b"clock";
/// The number of changes of users and access keys.
pub(crate) const META_ACCESS_VERSION: &[u8] = b"access_version";
/// [`DefaultsRow`].
pub(crate) const META_DEFAULTS: &[u8] = b"defaults";
/// Whether an operator has chosen the default replication. Written from feature level 6.
pub(crate) const META_DEFAULT_CHOSEN: &[u8] = b"default_chosen";
/// The id of the first snapshot that was taken at feature level 6 or later.
pub(crate) const META_FIRST_COUNTED_SNAPSHOT: &[u8] = b"first_counted_snapshot";
/// `HandoverRow`, while a batch of freed blocks is on its way to SCM.
pub(crate) const META_HANDOVER: &[u8] = b"handover";
/// The number of the last batch handed to SCM.
pub(crate) const META_HANDOVER_BATCH: &[u8] = b"handover_batch";
/// The [`wire::object::version_id::VersionIdKey`] of the cluster, from the first command that versions a
/// bucket. Every versioned bucket has a copy.
pub(crate) const META_VERSION_ID_KEY: &[u8] = b"version_id_key";

/// `LifecycleRow`, once the lifecycle worker has removed something or has worked for a while.
pub(crate) const META_LIFECYCLE: &[u8] = b"lifecycle";
/// Set to 1 while an operator has paused lifecycle rules.
pub(crate) const META_LIFECYCLE_PAUSED: &[u8] = b"lifecycle_paused";
/// `ReconciliationRow`. If it is missing, reconciliation is due.
pub(crate) const META_RECONCILIATION: &[u8] = b"reconciliation";
/// The time of a restore, until an operator has confirmed it.
pub(crate) const META_RESTORED: &[u8] = b"restored";
/// Like [`META_RESTORED`], but absent in a secondary group that only follows the recovery of group
/// 0.
pub(crate) const META_RESTORED_HERE: &[u8] = b"restored_here";
/// Why the metadata is suspected to be out of date, as a string, until an operator confirms it.
pub(crate) const META_DOUBT: &[u8] = b"doubt";
/// The time at which OM restarted empty or its log was truncated, until an operator confirms that.
pub(crate) const META_SALVAGED: &[u8] = b"salvaged";
/// The number of orphans that were freed.
pub(crate) const META_ORPHANS_FREED: &[u8] = b"orphans_freed";
/// The [`RateLimits`](wire::om::RateLimits).
pub(crate) const META_RATE_LIMITS: &[u8] = b"rate_limits";
/// The problems for which an alert was sent.
pub(crate) const META_ALERTS: &[u8] = b"alerts";
/// The [`JoinTokens`](wire::om::JoinTokens).
pub(crate) const META_JOIN_TOKENS: &[u8] = b"join_tokens";
/// Holds the [`wire::om::ProvisioningRecords`].
pub(crate) const META_PROVISIONING: &[u8] = b"provisioning";
/// A `RootKeyRow`.
pub(crate) const META_ROOT_KEY: &[u8] = b"root_key";

/// In group 0: the [`OmGroupRecord`](wire::om::OmGroupRecord) of each group, once one was changed.
pub(crate) const META_GROUPS: &[u8] = b"groups";
/// In group 0: the Raft index of the last change of a setting that secondary groups copy.
pub(crate) const META_SETTINGS_VERSION: &[u8] = b"settings_version";
/// Followed by the number of a secondary group: the hash of its buckets.
pub(crate) const META_DIRECTORY_HASH: &[u8] = b"directory_hash";
/// Followed by the number of a secondary group: the `floor` of the latest era that it has reported.
/// Each recovery starts a new era with a higher value.
pub(crate) const META_GROUP_ERA: &[u8] = b"group_era";
/// In a secondary group: the [`StoreState`](wire::om::StoreState) whose settings it has copied.
pub(crate) const META_COPIED: &[u8] = b"copied";
/// In a secondary group: the highest id of a bucket that it has used or cancelled.
pub(crate) const META_LAST_RESERVATION: &[u8] = b"last_reservation";

/// The queue of work that is due immediately.
pub(crate) const WORK_NOW: u8 = 0;
/// The queue of work that waits for the deletion grace period, because readers may still page
/// through its block lists.
pub(crate) const WORK_AFTER_GRACE: u8 = 1;

/// The state of the replicated clock (see `time`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClockRow {
    /// The latest time of any command. It never goes back, because it orders versions.
    pub(crate) order_ms: UnixMs,
    /// Lower bound on the time of all later commands.
    pub(crate) floor_ms: UnixMs,
    /// The latest time of any command since an operator confirmed the time.
    pub(crate) seen_ms: UnixMs,
}

/// The settings of buckets that have none of their own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub(crate) struct DefaultsRow {
    /// Replication of new keys.
    pub(crate) replication: Replication,
    /// Counts changes. It is added to every bucket's own `config_version`, so that callers that
    /// know the old default are rejected.
    pub(crate) version: u64,
    /// Whether the store is closed after a recovery. Every request reads this row anyway.
    #[serde(default)]
    pub(crate) is_closed: bool,
    /// The OM group that these rows belong to.
    #[serde(default)]
    pub(crate) group: OmGroupId,
}

/// Omits trailing defaults. The state hash depends on this encoding.
impl Serialize for DefaultsRow {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { replication, version, is_closed, group } = *self;
        match (is_closed, group.is_first()) {
            (false, true) => (replication, version).serialize(serializer),
            (true, true) => (replication, version, is_closed).serialize(serializer),
            (_, false) => (replication, version, is_closed, group).serialize(serializer),
        }
    }
}

impl Default for DefaultsRow {
    fn default() -> Self {
        Self {
            replication: Replication::One,
            version: 0,
            is_closed: false,
            group: OmGroupId::FIRST,
        }
    }
}

/// A gateway's session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SessionRow {
    #[serde(with = "serde_bytes")]
    pub(crate) nonce: [u8; 16],
    pub(crate) opened_ms: UnixMs,
    /// Whether the session has ended. Its commands are then rejected, and its loans reclaimed.
    pub(crate) is_ended: bool,
    /// Commands with a lower sequence number are rejected, because their replies were dropped.
    pub(crate) low_water: u64,
    /// The address at which other nodes reach the gateway.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) gateway: Option<HostPort>,
}

/// Work too large for one command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WorkRow {
    pub(crate) queued_ms: UnixMs,
    pub(crate) work: Work,
}

/// See [`WorkRow`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Work {
    /// Drop a write's references to these blocks.
    Release {
        write_id: WriteId,
        /// The blocks that are left.
        blocks: Vec<BlockId>,
    },
    /// Drop a write's references to the blocks in its `layout` rows, and delete the rows. Only
    /// older releases queued this.
    Layout { write_id: WriteId },
    /// Free ids that left their loan without a commit.
    Free {
        container: ContainerId,
        /// Runs of (first id, count).
        runs: Vec<(LocalId, u16)>,
    },
    /// Drop the part rows of an upload, and the references to the blocks of unused parts.
    Parts {
        upload: WriteId,
        /// Parts that Complete used, as runs of (first number, count).
        used: Vec<(u32, u32)>,
    },
    /// Drop all uploads of a deleted bucket.
    Uploads { bucket: BucketId },
    /// Reclaim the loans of an ended session, then drop its rows.
    Session { session: SessionId },
    /// Drop the changes that a journal no longer has.
    Changes {
        bucket: BucketId,
        /// The first sequence number that stays.
        before: u64,
    },
    /// Drop the failures of a subscription that is gone.
    Failures { subscription: SubscriptionId },
    /// Trim a journal that has lost a subscription.
    Journal { bucket: BucketId },
    /// Drop a write's references to the blocks of its `layout` rows, then queue `DropLayout`.
    ReleaseLayout {
        write_id: WriteId,
        /// The byte offset of the first block that is not released yet.
        from: u64,
    },
    /// Drop the `layout` rows of a write whose blocks are released.
    DropLayout { write_id: WriteId },
    /// Drop the preimages of a bucket that no snapshot reads.
    Sweep { bucket: BucketId },
}

/// Row key of queued work.
pub(crate) fn work_row_key(queue: u8, index: u64, ordinal: u32) -> [u8; 13] {
    let mut row_key = [queue; 13];
    row_key[1..].copy_from_slice(&ordinal_row_key(index, ordinal));
    row_key
}

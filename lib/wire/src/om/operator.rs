//! Operators' calls to OM: its overview, the location of keys, damage, volumes and lifecycle status.
//!
//! The admin API returns the responses as JSON. A page of a list has at most
//! [`PAGE_MAX`] entries.

use serde::{Deserialize, Serialize};

use crate::clock::UnixMs;
use crate::host::HostPort;
use crate::ids::{BlockId, ContainerId, LocalId, OmGroupId, WriteId};
#[cfg(doc)]
use crate::limits::PAGE_MAX;
use crate::names::{BucketName, KeyName};
use crate::object::lifecycle::Lifecycle;
#[cfg(doc)]
use crate::om::ConfirmTime;
use crate::om::{KeyInfo, UserId};
use crate::storage::block::{BlockEntry, Replication};

/// Asks for a summary of OM's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GetOmOverview {}

/// The answer to [`GetOmOverview`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct OmOverview {
    /// The number of volumes.
    pub volumes: u64,
    /// The number of buckets.
    pub buckets: u64,
    /// The number of keys.
    pub keys: u64,
    /// The total size of all keys in bytes.
    pub bytes: u64,
    /// The number of sessions that have not ended.
    pub sessions: u64,
    /// The number of loans that have not ended.
    pub loans: u64,
    /// The number of unfinished multipart uploads.
    pub uploads: u64,
    /// The number of deleted blocks that were not handed to SCM yet.
    pub deletion_backlog: u64,
    /// When the oldest of these blocks was deleted.
    pub deletion_oldest_ms: Option<UnixMs>,
    /// The number of waiting background tasks, such as removing a bucket or an ended session.
    pub work_backlog: u64,
    /// The replication type of new keys in buckets that have none of their own.
    pub default_replication: Replication,
    /// How long deleted blocks are kept for readers before they are handed to SCM, in milliseconds.
    /// This is `om.delete_grace` of the replica that answers, or less while space is short. None if
    /// it is unknown.
    #[serde(default)]
    pub delete_grace_ms: Option<u64>,
    /// The total length of the first 10,000 of these blocks in bytes.
    #[serde(default)]
    pub deletion_bytes: u64,
    /// When the newest of these blocks was deleted.
    #[serde(default)]
    pub deletion_newest_ms: Option<UnixMs>,
    /// Whether an object lock or a lifecycle rule waits for [`ConfirmTime`], because the leader's
    /// clock has jumped forward or the leader was off for long.
    #[serde(default)]
    pub is_clock_held: bool,
    /// The addresses at which other nodes reach the gateways, up to [`PAGE_MAX`].
    #[serde(default)]
    pub gateways: Vec<HostPort>,
    /// What OM has seen of the leader's clock.
    #[serde(default)]
    pub clock: ClockReport,
    /// The total size of the parts of unfinished uploads in bytes.
    #[serde(default)]
    pub upload_bytes: u64,
    /// For how many milliseconds lifecycle rules have been looking through buckets without coming to
    /// an end, under this leader. None if no bucket waits.
    #[serde(default)]
    pub lifecycle_pass_ms: Option<u64>,
    /// The bytes that only snapshots hold. They count for quotas too.
    #[serde(default)]
    pub snapshot_bytes: u64,
    /// The unfinished uploads that have had no new part for a week, and that nothing will abort.
    #[serde(default)]
    pub abandoned_uploads: AbandonedUploads,
}

/// See [`OmOverview::abandoned_uploads`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct AbandonedUploads {
    /// Their number.
    pub count: u64,
    /// The total size of their parts in bytes.
    pub bytes: u64,
}

impl AbandonedUploads {
    /// Adds other uploads to these.
    pub const fn add(&mut self, other: Self) {
        self.count += other.count;
        self.bytes += other.bytes;
    }
}

/// The clock of OM's leader, and the times that disagree with it. [`ConfirmTime`] clears them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ClockReport {
    /// What the clock says.
    pub now_ms: UnixMs,
    /// The time by which locks and rules are judged, if it is earlier.
    #[serde(rename = "judged_ms")]
    pub lock_time_ms: Option<UnixMs>,
    /// The latest time that the clock has shown, if it was set back since.
    pub seen_ms: Option<UnixMs>,
    /// The time that new objects get, if it is later.
    pub floor_ms: Option<UnixMs>,
    /// The time from which default retentions count, if it is later and a bucket has one.
    pub retention_ms: Option<UnixMs>,
}

/// The answer to [`ConfirmTime`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TimeConfirmed {
    /// What the clock said.
    pub now_ms: UnixMs,
}

/// Asks where the data of a key is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WhereKey {
    /// The bucket in volume `s3v`. It may be a link.
    pub bucket: BucketName,
    /// The key.
    pub key: KeyName,
    /// The response begins with the block that contains this byte of the object.
    pub from: u64,
    /// The S3 id of the version. None: the current one.
    #[serde(default)]
    pub version_id: Option<String>,
}

/// The response to [`WhereKey`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyBlocks {
    /// The key.
    pub info: Box<KeyInfo>,
    /// The byte of the object at which the first entry begins.
    pub start: u64,
    /// The block entries in object order, at most `LAYOUT_PAGE_ENTRIES_MAX`.
    pub entries: Vec<BlockEntry>,
}

/// Lists the blocks in a container and the keys to which they belong.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListContainerKeys {
    /// The container.
    pub container: ContainerId,
    /// Only blocks with higher ids than this.
    pub after: LocalId,
    /// The maximum number of blocks, up to [`PAGE_MAX`].
    pub max: u32,
}

/// A block and the key to which it belongs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ContainerKey {
    /// The block's id in the container.
    pub local: LocalId,
    /// Its length in bytes.
    pub length: u64,
    /// Whether no key needs it any more, so that it will be deleted.
    pub is_freed: bool,
    /// The write that owns it.
    pub write_id: WriteId,
    /// The bucket. None if it no longer exists.
    pub bucket: Option<String>,
    /// The key, also if its upload is not finished. None if the block is no
    /// longer needed or the key is unknown.
    pub key: Option<String>,
}

/// The response to [`ListContainerKeys`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerKeys {
    /// The blocks in the order of their ids.
    pub blocks: Vec<ContainerKey>,
    /// Whether more pages follow.
    pub is_truncated: bool,
}

// Damaged data and the keys that need it.

/// Lists the keys that reference these blocks. Unreferenced blocks are omitted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListKeysOfBlocks {
    /// The blocks, at most [`PAGE_MAX`].
    pub blocks: Vec<BlockId>,
}

/// A key that references a block.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyOfBlock {
    /// The block.
    pub block: BlockId,
    /// The key's bucket as `BUCKET`, or as `VOLUME/BUCKET` outside of volume
    /// `s3v`. None if it no longer exists.
    pub bucket: Option<String>,
    /// The key, also if its upload is not finished. None if it is unknown.
    pub key: Option<String>,
}

/// Lists damaged rows of OM. Only a group with one voter keeps such rows, because
/// larger groups replace the replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListDamagedRows {
    /// The maximum number of rows, up to [`PAGE_MAX`].
    pub max: u32,
}

/// The answer to [`ListDamagedRows`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DamagedRows {
    /// The number of all damaged rows.
    pub count: u64,
    /// The first of these rows.
    pub rows: Vec<DamagedRow>,
    /// The rows of objects that cannot be decrypted. The admin API reports them as lost keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(skip))]
    pub undecryptable: Option<UndecryptableRows>,
}

/// Objects whose encryption key was lost in a recovery of OM group 0.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndecryptableRows {
    /// The first of them.
    pub rows: Vec<DamagedRow>,
    /// Whether there are more.
    pub has_more: bool,
    /// Whether the search after the last recovery is still in progress.
    pub is_pending: bool,
}

/// A damaged row of OM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DamagedRow {
    /// Its table, for example `key` or `block`.
    pub table: String,
    /// The bucket to which it belongs, if the row's own key tells.
    pub bucket: Option<String>,
    /// The key to which it belongs, if the row's own key tells.
    pub key: Option<String>,
}

/// Deletes the versions of a key whose rows are damaged. If there are none, deletes the latest
/// version that cannot be deleted normally, because the rows of its blocks are damaged. This is
/// refused (`Invalid`) if nothing is damaged, and (`Locked`) if an object lock protects the
/// version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DeleteDamagedKey {
    /// The bucket in volume `s3v`. It may be a link.
    pub bucket: BucketName,
    /// The key.
    pub key: KeyName,
}

/// The answer to [`DeleteDamagedKey`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DamagedKeyDeleted {
    /// The number of blocks that will be deleted.
    pub freed_blocks: u64,
    /// The number of blocks that belong to the key but are kept, because another key may need them.
    pub kept_blocks: u64,
}

// Volumes and buckets of OM.

/// The limits of a volume or bucket. None means no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Quota {
    /// The maximum size of all keys in bytes, before replication.
    pub bytes: Option<u64>,
    /// The maximum number of keys in a bucket, or of buckets in a volume.
    pub count: Option<u64>,
}

/// A volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct VolumeInfo {
    /// Its name.
    pub name: String,
    /// Its owner.
    pub owner: UserId,
    /// When it was created.
    pub created_ms: UnixMs,
    /// Its quota.
    pub quota: Quota,
    /// The total size of its objects and of the parts of unfinished uploads, in bytes.
    pub used_bytes: u64,
    /// The number of its buckets.
    pub buckets: u64,
}

/// Lists volumes in byte order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListVolumes {
    /// Only volumes of this owner.
    pub owner: Option<UserId>,
    /// Only names after this one.
    pub after: String,
    /// The maximum number of volumes, up to [`PAGE_MAX`].
    pub max: u32,
}

/// A bucket of any volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NamespaceBucket {
    /// Its volume.
    pub volume: String,
    /// Its name.
    pub name: BucketName,
    /// Its owner.
    pub owner: UserId,
    /// When it was created.
    pub created_ms: UnixMs,
    /// Its quota.
    pub quota: Quota,
    /// The number of its keys.
    pub keys: u64,
    /// The total size of its objects in bytes, with all versions. This is what its quota limits.
    pub used_bytes: u64,
    /// The replication type of its new keys. None if it uses the default of the cluster.
    pub replication: Option<Replication>,
    /// The volume and bucket for which it stands, if it is a link.
    pub source: Option<(String, BucketName)>,
    /// What it has besides the visible objects.
    #[serde(default)]
    pub hidden: HiddenUsage,
    /// Whether the operator has blocked it.
    #[serde(default)]
    pub is_blocked: bool,
    /// Its OM group, unless that is group 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub om_group: Option<BucketGroup>,
}

/// What a bucket has besides its visible objects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct HiddenUsage {
    /// The number of objects that are not the current version of their key.
    pub noncurrent: u64,
    /// Their total size in bytes.
    pub noncurrent_bytes: u64,
    /// The number of delete markers.
    pub delete_markers: u64,
    /// The number of unfinished uploads.
    pub uploads: u64,
    /// The total size of their parts in bytes. Uploads and parts count for the quota.
    pub upload_bytes: u64,
    /// The bytes that only snapshots hold. They count for quotas too.
    #[serde(default)]
    pub snapshot_bytes: u64,
}

/// Lists the buckets of a volume in byte order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListNamespaceBuckets {
    /// The volume.
    pub volume: BucketName,
    /// Only names after this one.
    pub after: String,
    /// The maximum number of buckets, up to [`PAGE_MAX`].
    pub max: u32,
}

// Lifecycle rules.

/// How much lifecycle rules remove and move.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LifecycleCounts {
    /// Current versions of keys. In a versioned bucket they get a delete marker, and their bytes
    /// stay.
    pub objects: u64,
    /// The size of these objects in bytes.
    pub object_bytes: u64,
    /// Versions that were not current, delete markers among them.
    pub noncurrent: u64,
    /// The size of these versions in bytes.
    pub noncurrent_bytes: u64,
    /// Delete markers without other versions.
    pub lone_markers: u64,
    /// Unfinished uploads.
    pub uploads: u64,
    /// Versions that get another storage class. Left out if there are none.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub moved: u64,
    /// The size of these versions in bytes.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub moved_bytes: u64,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it so")]
const fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl LifecycleCounts {
    /// Adds other counts.
    pub fn add(&mut self, other: &Self) {
        self.objects += other.objects;
        self.object_bytes += other.object_bytes;
        self.noncurrent += other.noncurrent;
        self.noncurrent_bytes += other.noncurrent_bytes;
        self.lone_markers += other.lone_markers;
        self.uploads += other.uploads;
        self.moved += other.moved;
        self.moved_bytes += other.moved_bytes;
    }

    /// Returns the total number of versions, delete markers and uploads.
    pub fn total(&self) -> u64 {
        self.objects + self.noncurrent + self.lone_markers + self.uploads + self.moved
    }
}

/// Asks whether lifecycle rules are paused. Unlike [`GetLifecycle`], it reads only one row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetLifecyclePaused {}

/// Asks what the lifecycle worker did, and what it does next.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GetLifecycle {}

/// The answer to [`GetLifecycle`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LifecycleStatus {
    /// All that was removed and moved since the cluster began.
    pub removed: LifecycleCounts,
    /// The number of buckets with rules.
    pub buckets: u64,
    /// The number of these that are to be looked through now.
    pub waiting: u64,
    /// The bucket that is being looked through.
    pub bucket: Option<BucketName>,
    /// The key at which that continues.
    pub key: Option<String>,
    /// About how many versions are left to look at, in all waiting buckets.
    pub versions_left: u64,
    /// About how long that will take, in milliseconds. None if it is not known yet.
    pub left_ms: Option<u64>,
    /// When buckets are looked through again, if none is waiting.
    pub next_ms: Option<UnixMs>,
    /// The length of a day in milliseconds. It is 86,400,000, except in tests.
    pub day_ms: u64,
    /// Whether an operator has paused the rules.
    pub is_paused: bool,
    /// Why its last step failed.
    pub error: Option<String>,
    /// Whether rules act later than the leader's clock says. See [`OmOverview::is_clock_held`].
    #[serde(default)]
    pub is_clock_held: bool,
}

/// Asks what lifecycle rules would do in a bucket. Nothing is changed. The bucket is read in pages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PreviewLifecycle {
    /// The bucket in volume `s3v`. It may be a link.
    pub bucket: BucketName,
    /// The rules. None: those of the bucket.
    pub rules: Option<Lifecycle>,
    /// Where to continue: `next` of the last page.
    pub from: Option<String>,
}

/// A page of the answer to [`PreviewLifecycle`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LifecyclePreview {
    /// What each rule would do, in the order of the rules. If several rules name a version, the one
    /// that acts first counts.
    pub rules: Vec<RulePreview>,
    /// Whether versioning is enabled, so that expired objects get a delete marker and keep their
    /// bytes.
    pub is_versioned: bool,
    /// How many versions and uploads this page has looked at.
    pub looked_at: u64,
    /// Where the next page begins. None if this was the last one.
    pub next: Option<String>,
}

/// What a rule would do.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RulePreview {
    /// The id of the rule.
    pub id: String,
    /// What it would do at once.
    pub now: LifecycleCounts,
    /// What it would do within 30 days, including that.
    pub in_30_days: LifecycleCounts,
    /// A few examples, those that are due now first.
    pub examples: Vec<LifecycleExample>,
}

/// Something that a rule would remove or move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LifecycleExample {
    /// Its key.
    pub key: String,
    /// What it is: `object`, `noncurrent version`, `delete marker` or `upload`.
    pub kind: String,
    /// When the rule would act.
    pub due_ms: UnixMs,
    /// The name of the storage class that it would get. None, and left out, if it would be removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
}

/// The OM group of a bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct BucketGroup {
    /// Its number.
    pub id: OmGroupId,
    /// Whether it has not answered. The bucket's settings and counters are then unknown.
    pub is_down: bool,
}

//! The tables, row keys and rows of OM. Their encoding is a stable format (docs/formats/om.md).
//!
//! Row keys are big-endian. Rows that belong together have a common prefix, so the keys of a
//! bucket, the parts of an upload and the blocks of a container are each one range. Rows are
//! MessagePack arrays. New fields are appended and have a default. Fields are never moved or
//! removed.
//!
//! Invariant: a key's row begins with its [`KeyHead`], which is encoded separately, so that a
//! listing decodes nothing else.
//!
//! Not here: the CRC over key and value of every row (consensus adds and verifies it).

use std::borrow::Cow;
use std::collections::BTreeSet;

use consensus::{StoreError, Table};
use serde::de::DeserializeOwned;
use serde::ser::SerializeTuple;
use serde::{Deserialize, Serialize, Serializer};
use serde_bytes::ByteBuf;
use wire::block::{BlockEntry, Pipeline, Replication};
use wire::checksum::{Checksum, ChecksumAlgorithm, ChecksumKind, Etag};
use wire::clock::UnixMs;
use wire::host::HostPort;
use wire::ids::{
    BlockId, BucketId, ContainerId, Generation, LeaseId, LoanId, LocalId, OmGroupId, SessionId,
    SnapshotId, SubscriptionId, VersionId, VersionOrder, WriteId,
};
use wire::message_pack;
use wire::names::{BucketName, KeyName, VolumeName};
use wire::om::{
    AccountQuota, BucketInfo, BucketSettings, ConfigKind, DeleteMarker, Entity, EntityCounts,
    KeyAttributes, KeyHead, KeyInfo, KeyOrigin, KeySettings, ObservedVersion, PartInfo, PartRun,
    RenameReceipt, SnapshotInfo, StorageClass, Subscription, SubscriptionRules, TargetSettings,
    UploadCompleted, UploadInfo, UploadOptions, UserId, UserInfo, VersionName,
};
use wire::operator::{LifecycleCounts, Quota};
use wire::reconcile::ReconciliationPass;
use wire::upgrade::FeatureLevel;

use crate::state::short_row;

/// name -> a single value: clock, access version, defaults, handover in progress.
pub(crate) const META: Table = Table::new(0, "meta");
/// name -> [`VolumeRow`].
pub(crate) const VOLUME: Table = Table::new(1, "volume");
/// volume, 0, name -> [`BucketRow`].
pub(crate) const BUCKET: Table = Table::new(2, "bucket");
/// owner (length first), bucket -> nothing. With an empty bucket name: the number of buckets.
pub(crate) const OWNER: Table = Table::new(3, "owner");
/// 'b', bucket id | 'v', volume | 'u', upload id -> [`UsageRow`].
pub(crate) const USAGE: Table = Table::new(4, "usage");
/// bucket id, key -> [`KeyRow`].
pub(crate) const KEY: Table = Table::new(5, "key");
/// write id, first byte -> [`LayoutItem`]s.
pub(crate) const LAYOUT: Table = Table::new(6, "layout");
/// bucket id, upload id -> [`UploadRow`].
pub(crate) const UPLOAD: Table = Table::new(7, "upload");
/// bucket id, escaped key, index of creation -> upload id.
pub(crate) const UPLOAD_ORDER: Table = Table::new(8, "upload_order");
/// index of completion -> [`UploadDoneRow`].
pub(crate) const UPLOAD_DONE: Table = Table::new(9, "upload_done");
/// upload id, part number -> [`PartRow`].
pub(crate) const PART: Table = Table::new(10, "part");
/// container, local id -> [`BlockRow`].
pub(crate) const BLOCK: Table = Table::new(11, "block");
/// container, local id, write id -> [`BlockRefRow`], for every owner but the first. Legacy rows:
/// no command adds one.
pub(crate) const BLOCK_REF: Table = Table::new(12, "block_ref");
/// session id -> [`SessionRow`].
pub(crate) const SESSION: Table = Table::new(13, "session");
/// session id, sequence -> the command's reply.
pub(crate) const REQUEST: Table = Table::new(14, "request");
/// lease id -> [`LeaseRow`].
pub(crate) const LEASE: Table = Table::new(15, "lease");
/// container, first local id -> [`LoanRow`].
pub(crate) const LOAN: Table = Table::new(16, "loan");
/// session id, loan id -> container, first local id.
pub(crate) const LOAN_SESSION: Table = Table::new(17, "loan_session");
/// index, ordinal -> [`DeletedRow`].
pub(crate) const DELETED: Table = Table::new(18, "deleted");
/// queue, index, ordinal -> [`WorkRow`].
pub(crate) const WORK: Table = Table::new(19, "work");
/// kind, 0, name -> [`UserRow`] | [`AccessKeyRow`] | [`EncryptionKeyRow`] | [`AccountRow`] |
/// [`EntityRow`] | [`IdRow`] | a time | nothing.
pub(crate) const ACCESS: Table = Table::new(20, "access");
/// nonce -> session id. Opening a session twice with the same nonce gives the same session.
pub(crate) const SESSION_NONCE: Table = Table::new(21, "session_nonce");
/// bucket id -> volume, 0, name.
pub(crate) const BUCKET_ID: Table = Table::new(22, "bucket_id");
/// owner (length first), volume -> nothing.
pub(crate) const VOLUME_OWNER: Table = Table::new(23, "volume_owner");
/// container -> [`RetiredRow`]. OM has declared the container empty and does not use it any more.
pub(crate) const RETIRED: Table = Table::new(24, "retired");
/// bucket id, kind -> [`DocumentRow`].
pub(crate) const BUCKET_CONFIG: Table = Table::new(25, "bucket_config");
/// bucket id, escaped key, inverted [`VersionOrder`] -> [`VersionRow`]: the versions of a key that
/// are not in `key`, the newest first.
pub(crate) const VERSION: Table = Table::new(26, "version");
/// bucket id, key -> [`VersionOrder`]: where the version `null` is in `version`, if it is there.
pub(crate) const NULL_VERSION: Table = Table::new(27, "null_version");
/// write id -> how many versions of a key have the data of this write, if there are several. Legacy
/// rows: no command adds one.
pub(crate) const SHARED_WRITE: Table = Table::new(28, "shared_write");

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
/// 'a', canonical id | 'b', bucket id | 'e', unique id -> [`FootprintRow`].
pub(crate) const FOOTPRINT: Table = Table::new(34, "footprint").since(FeatureLevel::V0_4);
/// The ids of leaders and eras, which consensus keeps.
pub(crate) const HISTORY: Table = Table::new(35, "history").since(FeatureLevel::V0_4);
/// write id, bucket id, key -> how many versions of the key have the data of a shared write.
/// With the highest bit of the bucket id set, it counts the key's rows in `past`.
pub(crate) const HOLDER: Table = Table::new(36, "holder").since(FeatureLevel::V0_4);
/// write id -> [`StagedRow`].
pub(crate) const STAGED: Table = Table::new(37, "staged").since(FeatureLevel::V0_4);
/// bucket id, snapshot id -> [`SnapshotRow`].
pub(crate) const SNAPSHOT: Table = Table::new(38, "snapshot").since(FeatureLevel::V0_4);
/// bucket id, escaped key, snapshot id -> the [`KeyRow`] that the key had then, or nothing.
pub(crate) const PAST: Table = Table::new(39, "past").since(FeatureLevel::V0_4);
/// bucket id -> [`SnapshotSchedule`](wire::om::SnapshotSchedule).
pub(crate) const SCHEDULE: Table = Table::new(40, "schedule").since(FeatureLevel::V0_4);
/// bucket id -> [`SweepRow`].
pub(crate) const SWEEP: Table = Table::new(41, "sweep").since(FeatureLevel::V0_4);
/// canonical id -> the number of the account's manual snapshots.
pub(crate) const SNAPSHOT_COUNT: Table = Table::new(42, "snapshot_count").since(FeatureLevel::V0_4);
/// The row key of an account or volume in `usage` -> the bytes that other OM groups use of it.
pub(crate) const USED_ELSEWHERE: Table = Table::new(43, "used_elsewhere").since(FeatureLevel::V0_4);
/// The key of a count of saved rows in `holder` -> [`LastTagsRow`].
pub(crate) const LAST_TAGS: Table = Table::new(44, "last_tags").since(FeatureLevel::V0_5);
/// [`LastTagsRow::present`] -> the row keys of the other rows in `last_tags` that have this value.
pub(crate) const FORMER_NAMES: Table = Table::new(45, "former_names").since(FeatureLevel::V0_5);

/// All tables, each at its index. Append only.
pub(crate) const TABLES: &[Table] = &[
    META,
    VOLUME,
    BUCKET,
    OWNER,
    USAGE,
    KEY,
    LAYOUT,
    UPLOAD,
    UPLOAD_ORDER,
    UPLOAD_DONE,
    PART,
    BLOCK,
    BLOCK_REF,
    SESSION,
    REQUEST,
    LEASE,
    LOAN,
    LOAN_SESSION,
    DELETED,
    WORK,
    ACCESS,
    SESSION_NONCE,
    BUCKET_ID,
    VOLUME_OWNER,
    RETIRED,
    BUCKET_CONFIG,
    VERSION,
    NULL_VERSION,
    SHARED_WRITE,
    JOURNAL,
    CHANGE,
    TARGET,
    SUBSCRIPTION,
    FAILURE,
    FOOTPRINT,
    HISTORY,
    HOLDER,
    STAGED,
    SNAPSHOT,
    PAST,
    SCHEDULE,
    SWEEP,
    SNAPSHOT_COUNT,
    USED_ELSEWHERE,
    LAST_TAGS,
    FORMER_NAMES,
];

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
/// [`HandoverRow`], while a batch of freed blocks is on its way to SCM.
pub(crate) const META_HANDOVER: &[u8] = b"handover";
/// The number of the last batch handed to SCM.
pub(crate) const META_HANDOVER_BATCH: &[u8] = b"handover_batch";
/// The [`wire::version_id::VersionIdKey`] of the cluster, from the first command that versions a
/// bucket. Every versioned bucket has a copy.
pub(crate) const META_VERSION_ID_KEY: &[u8] = b"version_id_key";

/// [`LifecycleRow`], once the lifecycle worker has removed something or has worked for a while.
pub(crate) const META_LIFECYCLE: &[u8] = b"lifecycle";
/// The number 1 while an operator has paused lifecycle rules.
pub(crate) const META_LIFECYCLE_PAUSED: &[u8] = b"lifecycle_paused";
/// [`ReconciliationRow`]. Without it a pass is due.
pub(crate) const META_RECONCILIATION: &[u8] = b"reconciliation";
/// The time of a restore, until an operator has confirmed it.
pub(crate) const META_RESTORED: &[u8] = b"restored";
/// Like [`META_RESTORED`], but absent in a further group that only follows the recovery of group 0.
pub(crate) const META_RESTORED_HERE: &[u8] = b"restored_here";
/// What has put the metadata in doubt, as a string, until an operator has confirmed it.
pub(crate) const META_DOUBT: &[u8] = b"doubt";
/// The time at which OM began anew or its log was truncated, until an operator has confirmed that.
pub(crate) const META_SALVAGED: &[u8] = b"salvaged";
/// The number of orphans that were freed.
pub(crate) const META_ORPHANS_FREED: &[u8] = b"orphans_freed";
/// Row of `meta`: the [`RateLimits`](wire::om::RateLimits).
pub(crate) const META_RATE_LIMITS: &[u8] = b"rate_limits";
/// Row of `meta`: the problems that were announced.
pub(crate) const META_ALERTS: &[u8] = b"alerts";
/// Row of `meta`: the [`JoinTokens`](wire::om::JoinTokens).
pub(crate) const META_JOIN_TOKENS: &[u8] = b"join_tokens";
/// A [`RootKeyRow`].
pub(crate) const META_ROOT_KEY: &[u8] = b"root_key";

/// Which access key is root's, and its history. The fields are those of [`wire::om::RootKey`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RootKeyRow {
    pub(crate) access_key: String,
    pub(crate) generation: u64,
    pub(crate) former: Vec<String>,
}

/// In group 0: the [`OmGroupRecord`](wire::om::OmGroupRecord) of each group, once one was changed.
pub(crate) const META_GROUPS: &[u8] = b"groups";
/// In group 0: the Raft index of the last change of a setting that further groups copy.
pub(crate) const META_SETTINGS_VERSION: &[u8] = b"settings_version";
/// Followed by the number of a further group: the hash of its buckets.
pub(crate) const META_DIRECTORY_HASH: &[u8] = b"directory_hash";
/// Followed by the number of a further group: the floor of the latest era that it has reported.
pub(crate) const META_GROUP_ERA: &[u8] = b"group_era";
/// In a further group: the [`StoreState`](wire::om::StoreState) whose settings it has copied.
pub(crate) const META_COPIED: &[u8] = b"copied";
/// In a further group: the highest id of a bucket that it has used or given back.
pub(crate) const META_LAST_RESERVATION: &[u8] = b"last_reservation";

/// The queue of work that is done at once.
pub(crate) const WORK_NOW: u8 = 0;
/// The queue of work that waits for the delete grace, because readers may still page through its
/// block lists.
pub(crate) const WORK_AFTER_GRACE: u8 = 1;

/// What the applied commands have said about the time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClockRow {
    /// The latest time of any command. It never goes back, because it orders versions.
    pub(crate) order_ms: UnixMs,
    /// No command is dated earlier.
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
    /// know the old default are refused.
    pub(crate) version: u64,
    /// Whether the store is closed after a recovery. Every request reads this row anyway.
    #[serde(default)]
    pub(crate) is_closed: bool,
    /// The OM group that these rows belong to.
    #[serde(default)]
    pub(crate) group: OmGroupId,
}

/// Leaves out the defaults at the end. The state hash depends on that.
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

/// A volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VolumeRow {
    pub(crate) owner: UserId,
    pub(crate) created_ms: UnixMs,
    #[serde(default)]
    pub(crate) quota: Quota,
    /// How many buckets and links it has.
    #[serde(default)]
    pub(crate) buckets: u64,
}

/// A bucket, or a link to one.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct BucketRow {
    pub(crate) id: BucketId,
    pub(crate) owner: UserInfo,
    pub(crate) created_ms: UnixMs,
    pub(crate) location: String,
    /// Counts changes of this row that callers must know.
    pub(crate) config_version: u64,
    /// Replication of new keys. None means the cluster's default.
    #[serde(default)]
    pub(crate) replication: Option<Replication>,
    #[serde(default)]
    pub(crate) quota: Quota,
    /// Only in a link: volume and name of the bucket that it stands for. A link has no keys of its
    /// own.
    #[serde(default)]
    pub(crate) source: Option<(VolumeName, BucketName)>,
    /// What was set on it.
    #[serde(default)]
    pub(crate) settings: BucketSettings,
    /// Gateways do not know this, so it changes without `config_version`.
    #[serde(default)]
    pub(crate) snapshots: BucketSnapshots,
}

/// Leaves out defaults at the end, so that the bytes are the same as from former versions.
impl Serialize for BucketRow {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let has_snapshots = self.snapshots != BucketSnapshots::default();
        let has_settings = has_snapshots || !self.settings.is_default();
        let length = 8 + usize::from(has_settings) + usize::from(has_snapshots);

        let mut row = serializer.serialize_tuple(length)?;
        row.serialize_element(&self.id)?;
        row.serialize_element(&self.owner)?;
        row.serialize_element(&self.created_ms)?;
        row.serialize_element(&self.location)?;
        row.serialize_element(&self.config_version)?;
        row.serialize_element(&self.replication)?;
        row.serialize_element(&self.quota)?;
        row.serialize_element(&self.source)?;
        if has_settings {
            row.serialize_element(&self.settings)?;
        }
        if has_snapshots {
            row.serialize_element(&self.snapshots)?;
        }
        row.end()
    }
}

/// What every call about a bucket must know of its snapshots.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BucketSnapshots {
    /// The snapshot under which the rows of changing keys are saved.
    pub(crate) newest: Option<SnapshotId>,
    /// Whether no key has changed since the newest scheduled snapshot.
    pub(crate) is_unchanged: bool,
    /// The snapshot that a link shows, or that a call reads.
    pub(crate) shown: Option<SnapshotId>,
}

/// A snapshot of a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotRow {
    pub(crate) info: SnapshotInfo,
    /// The time from which its age counts. It is later than its date if the clock was behind.
    pub(crate) aged_from_ms: UnixMs,
    /// The account in whose limit it counts, if it is a manual one.
    pub(crate) counted_for: Option<UserId>,
    /// It does not expire before this time, because somebody is about to use it.
    pub(crate) kept_until_ms: UnixMs,
}

/// The progress of the search for a bucket's saved rows that no snapshot reads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SweepRow {
    /// The row key in `past` at which it continues.
    pub(crate) from: ByteBuf,
    /// Whether another pass must follow, because a snapshot was deleted during this one.
    pub(crate) repeats: bool,
}

/// A document of a bucket's configuration. Only gateways interpret its bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DocumentRow {
    pub(crate) document: ByteBuf,
}

impl BucketRow {
    /// Returns the row of a bucket on which nothing is set.
    pub(crate) fn new(id: BucketId, owner: UserInfo, created_ms: UnixMs, location: String) -> Self {
        Self {
            id,
            owner,
            created_ms,
            location,
            config_version: 1,
            replication: None,
            quota: Quota::default(),
            source: None,
            settings: BucketSettings::default(),
            snapshots: BucketSnapshots::default(),
        }
    }

    /// Returns whether it is a link to a bucket, and not to a snapshot. Group 0 has these, and the
    /// others have copies.
    pub(crate) const fn is_operators_link(&self) -> bool {
        self.source.is_some() && self.snapshots.shown.is_none()
    }

    pub(crate) fn info(self, name: BucketName, current: super::ClusterSettings) -> BucketInfo {
        let replication = match self.replication {
            Some(Replication::One) if !current.is_before_pinning => Replication::PinnedOne,
            chosen => chosen.unwrap_or(current.defaults.replication),
        };
        BucketInfo {
            id: self.id,
            name,
            owner: self.owner,
            created_ms: self.created_ms,
            location: self.location,
            config_version: self.config_version + current.defaults.version,
            replication,
            settings: self.settings,
            source: None,
        }
    }
}

/// A container that OM has declared empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RetiredRow {
    pub(crate) retired_ms: UnixMs,
}

/// Counters of a bucket, a volume or an upload.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct UsageRow {
    /// Keys with a visible object.
    pub(crate) keys: i64,
    /// The bytes of these objects.
    pub(crate) bytes: i64,
    /// All other versions.
    #[serde(default)]
    pub(crate) versions: VersionUsage,
    #[serde(default)]
    pub(crate) uploads: UploadUsage,
    /// The bytes of the writes that saved rows hold, and no version in their bucket does.
    #[serde(default)]
    pub(crate) snapshot_bytes: i64,
    /// The number of objects that snapshots have saved, see `past::is_counted`.
    #[serde(default)]
    pub(crate) saved_objects: i64,
}

/// Leaves out groups of zeros at the end, so that the bytes are the same as from former versions.
impl Serialize for UsageRow {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { keys, bytes, versions, uploads, snapshot_bytes, saved_objects } = *self;
        if saved_objects != 0 {
            (keys, bytes, versions, uploads, snapshot_bytes, saved_objects).serialize(serializer)
        } else if snapshot_bytes != 0 {
            (keys, bytes, versions, uploads, snapshot_bytes).serialize(serializer)
        } else if uploads != UploadUsage::default() {
            (keys, bytes, versions, uploads).serialize(serializer)
        } else if versions != VersionUsage::default() {
            (keys, bytes, versions).serialize(serializer)
        } else {
            (keys, bytes).serialize(serializer)
        }
    }
}

/// Counters of unfinished uploads.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UploadUsage {
    pub(crate) count: i64,
    /// The bytes of their parts.
    pub(crate) bytes: i64,
}

/// Counters of the versions in `version`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VersionUsage {
    /// Objects that are not the current version of their key.
    pub(crate) noncurrent: i64,
    /// Their bytes.
    pub(crate) noncurrent_bytes: i64,
    /// Delete markers.
    pub(crate) markers: i64,
}

impl UsageRow {
    pub(crate) fn add(&mut self, delta: &Self) {
        self.keys += delta.keys;
        self.bytes += delta.bytes;
        self.versions.noncurrent += delta.versions.noncurrent;
        self.versions.noncurrent_bytes += delta.versions.noncurrent_bytes;
        self.versions.markers += delta.versions.markers;
        self.uploads.count += delta.uploads.count;
        self.uploads.bytes += delta.uploads.bytes;
        self.snapshot_bytes += delta.snapshot_bytes;
        self.saved_objects += delta.saved_objects;
    }

    /// Returns what must be added to `other` to get this.
    pub(crate) fn minus(&self, other: &Self) -> Self {
        let (mine, its) = (self.versions, other.versions);
        Self {
            keys: self.keys - other.keys,
            bytes: self.bytes - other.bytes,
            snapshot_bytes: self.snapshot_bytes - other.snapshot_bytes,
            saved_objects: self.saved_objects - other.saved_objects,
            versions: VersionUsage {
                noncurrent: mine.noncurrent - its.noncurrent,
                noncurrent_bytes: mine.noncurrent_bytes - its.noncurrent_bytes,
                markers: mine.markers - its.markers,
            },
            uploads: UploadUsage {
                count: self.uploads.count - other.uploads.count,
                bytes: self.uploads.bytes - other.uploads.bytes,
            },
        }
    }

    /// Returns the counters of `count` uploads whose parts have `bytes`.
    pub(crate) fn of_uploads(count: i64, bytes: i64) -> Self {
        Self { uploads: UploadUsage { count, bytes }, ..Self::default() }
    }

    /// Returns how many keys count for a quota. Delete markers do not, or a full bucket could not
    /// be emptied.
    pub(crate) fn charged_keys(&self) -> i64 {
        self.objects() + self.uploads.count + self.saved_objects
    }

    /// Returns how many bytes count for a quota.
    pub(crate) fn charged_bytes(&self) -> i64 {
        self.object_bytes() + self.uploads.bytes + self.snapshot_bytes
    }

    /// Returns the number of objects, visible or not.
    pub(crate) fn objects(&self) -> i64 {
        self.keys + self.versions.noncurrent
    }

    /// Returns the bytes of these objects.
    pub(crate) fn object_bytes(&self) -> i64 {
        self.bytes + self.versions.noncurrent_bytes
    }
}

/// Where a version's bytes are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Data {
    /// The version has no bytes.
    Empty,
    /// In this row. Reserved.
    Inline(ByteBuf),
    /// In these few blocks.
    Blocks(Vec<BlockEntry>),
    /// In the blocks that `layout` rows list.
    Layout {
        /// How many entries those rows hold.
        entries: u64,
    },
}

/// An item of a `layout` row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum LayoutItem {
    Block(BlockEntry),
    Part(PartLayout),
}

impl LayoutItem {
    /// Returns the number of bytes that it stands for.
    pub(crate) fn bytes(&self) -> u64 {
        match self {
            Self::Block(entry) => entry.length,
            Self::Part(part) => part.bytes,
        }
    }

    /// Returns the number of block entries that it stands for.
    pub(crate) fn entries(&self) -> u64 {
        match self {
            Self::Block(_) => 1,
            Self::Part(part) => part.entries,
        }
    }
}

/// The block list of a long part, which has `layout` rows of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartLayout {
    /// The id in the keys of these rows.
    pub(crate) write_id: WriteId,
    pub(crate) bytes: u64,
    pub(crate) entries: u64,
}

/// The blocks that a session has staged for a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StagedRow {
    /// The bucket that their rows name.
    pub(crate) bucket: BucketId,
    pub(crate) bytes: u64,
    pub(crate) entries: u64,
}

/// The second value in a key's row, after the [`KeyHead`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyRest {
    pub(crate) version: VersionId,
    pub(crate) write_id: WriteId,
    pub(crate) replication: Replication,
    pub(crate) attributes: KeyAttributes,
    pub(crate) checksums: Vec<Checksum>,
    pub(crate) parts: Vec<PartRun>,
    pub(crate) data: Data,
    /// See `KeyInfo::part_checksums`.
    #[serde(default)]
    pub(crate) part_checksums: ByteBuf,
    /// The default is not written, so that the bytes are the same as from former versions.
    #[serde(default, skip_serializing_if = "KeyState::is_default")]
    pub(crate) state: KeyState,
}

/// What changes after a version was written.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyState {
    pub(crate) settings: KeySettings,
    /// The Raft index of the last change of the settings, or 0. Background work that judged the row
    /// by its settings names it in its command, so that apply sees whether they have changed since.
    pub(crate) changed_index: u64,
    /// Since when it is not the current version. A new tag of a replica sets it anew.
    pub(crate) noncurrent_ms: Option<UnixMs>,
    /// See [`KeyInfo::renamed_by`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) renamed_by: Option<RenameReceipt>,
}

impl KeyState {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// A version of a key that is an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeyRow {
    pub(crate) head: KeyHead,
    pub(crate) rest: KeyRest,
}

impl KeyRow {
    /// Returns the identity of this row, by which a command checks that it has not changed.
    pub(crate) fn judged(&self) -> ObservedVersion {
        ObservedVersion { version: self.rest.version, changed_index: self.rest.state.changed_index }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut value = Vec::with_capacity(256);
        message_pack::encode_to(&mut value, &self.head);
        message_pack::encode_to(&mut value, &self.rest);
        value
    }

    pub(crate) fn decode(row_key: &[u8], value: &[u8]) -> Result<Self, StoreError> {
        let value = expand(KEY, row_key, value)?;
        let (head, rest) = message_pack::decode_pair(&value).map_err(|_| corrupt(KEY, row_key))?;
        Ok(Self { head, rest })
    }

    /// Decodes only the head, which is all that a listing needs.
    pub(crate) fn decode_head(row_key: &[u8], value: &[u8]) -> Result<KeyHead, StoreError> {
        decode(KEY, row_key, &expand(KEY, row_key, value)?)
    }

    /// Returns the place among the versions of its key.
    pub(crate) fn order(&self) -> VersionOrder {
        self.rest.version.at(self.head.modified_ms)
    }

    pub(crate) fn into_info(self) -> (KeyInfo, Data) {
        let KeyRest {
            version,
            write_id,
            replication,
            attributes,
            checksums,
            parts,
            data,
            part_checksums,
            state,
        } = self.rest;

        (
            KeyInfo {
                version,
                head: self.head,
                attributes,
                checksums,
                parts,
                replication,
                write_id,
                part_checksums,
                settings: state.settings,
                changed_index: state.changed_index,
                renamed_by: state.renamed_by,
                last_tags: None,
            },
            data,
        )
    }
}

/// The first value in a row of `version`: all that a listing needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum VersionHead {
    /// An object. Its [`KeyRest`] follows.
    #[serde(rename = "o")]
    Object(KeyHead),
    /// A delete marker.
    #[serde(rename = "m")]
    Marker(DeleteMarker),
}

/// A version of a key that is not in `key`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "one at a time is in memory, and most are objects")]
pub(crate) enum VersionRow {
    Object(KeyRow),
    Marker(DeleteMarker),
}

impl VersionRow {
    pub(crate) fn encode(self) -> Vec<u8> {
        let mut value = Vec::with_capacity(256);
        match self {
            Self::Object(KeyRow { head, rest }) => {
                message_pack::encode_to(&mut value, &VersionHead::Object(head));
                message_pack::encode_to(&mut value, &rest);
            }
            Self::Marker(marker) => {
                message_pack::encode_to(&mut value, &VersionHead::Marker(marker))
            }
        }
        value
    }

    pub(crate) fn decode(row_key: &[u8], value: &[u8]) -> Result<Self, StoreError> {
        let value = &*expand(VERSION, row_key, value)?;
        if let VersionHead::Marker(marker) = decode(VERSION, row_key, value)? {
            return Ok(Self::Marker(marker));
        }
        match message_pack::decode_pair(value) {
            Ok((VersionHead::Object(head), rest)) => Ok(Self::Object(KeyRow { head, rest })),
            _ => Err(corrupt(VERSION, row_key)),
        }
    }

    /// Decodes only the head, which is all that a listing needs.
    pub(crate) fn decode_head(row_key: &[u8], value: &[u8]) -> Result<VersionHead, StoreError> {
        decode(VERSION, row_key, &expand(VERSION, row_key, value)?)
    }

    pub(crate) fn name(&self) -> VersionName {
        match self {
            Self::Object(row) => row.head.name(),
            Self::Marker(marker) => marker.name(),
        }
    }
}

/// A multipart upload, in progress or completed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UploadRow {
    pub(crate) key: KeyName,
    /// Raft index of the command that created it. It orders the uploads of one key.
    pub(crate) created_index: u64,
    pub(crate) initiated_ms: UnixMs,
    pub(crate) owner: UserInfo,
    pub(crate) storage_class: StorageClass,
    pub(crate) replication: Replication,
    pub(crate) attributes: KeyAttributes,
    pub(crate) checksum: Option<(ChecksumAlgorithm, ChecksumKind)>,
    /// The answer to Complete, once the upload is completed. A repeated Complete gets it again.
    pub(crate) completed: Option<UploadCompleted>,
    #[serde(default, skip_serializing_if = "UploadOptions::is_default")]
    pub(crate) options: UploadOptions,
}

impl UploadRow {
    pub(crate) fn info(self, upload: WriteId) -> UploadInfo {
        UploadInfo {
            upload,
            key: self.key,
            initiated_ms: self.initiated_ms,
            owner: self.owner,
            storage_class: self.storage_class,
            replication: self.replication,
            checksum: self.checksum,
            initiator: self.options.initiator,
            has_public_acl: self.options.settings.acl.is_some_and(|acl| acl.is_public()),
            has_default_encryption: self.options.has_default_encryption
                && self.attributes.encryption.is_some(),
            encryption: self.attributes.encryption,
        }
    }
}

/// A completed upload whose row is kept until it expires.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UploadDoneRow {
    pub(crate) bucket: BucketId,
    pub(crate) upload: WriteId,
    pub(crate) completed_ms: UnixMs,
}

/// A part of an upload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartRow {
    pub(crate) size: u64,
    pub(crate) etag: Etag,
    pub(crate) modified_ms: UnixMs,
    pub(crate) checksums: Vec<Checksum>,
    /// Its blocks, unless it has a `layout`.
    pub(crate) blocks: Vec<BlockEntry>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) layout: Option<PartLayout>,
}

impl PartRow {
    /// Returns what stands for the part in the block list of its object.
    pub(crate) fn items(&self) -> impl Iterator<Item = LayoutItem> {
        self.blocks.iter().copied().map(LayoutItem::Block).chain(self.layout.map(LayoutItem::Part))
    }

    pub(crate) fn info(self, part: u32) -> PartInfo {
        PartInfo {
            part,
            size: self.size,
            etag: self.etag,
            modified_ms: self.modified_ms,
            checksums: self.checksums,
        }
    }
}

/// Whether a block is in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum BlockState {
    /// Versions or parts refer to it.
    #[serde(rename = "o")]
    Owned,
    /// Nothing refers to it any more, or nothing ever did. It is queued for deletion and is never
    /// owned again.
    #[serde(rename = "f")]
    Freed,
}

/// A block that is not on loan any more.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BlockRow {
    pub(crate) state: BlockState,
    /// The write that owns it. Further owners are in `block_ref`. Zero if the block was never
    /// committed.
    pub(crate) owner: WriteId,
    /// The bucket of that write.
    pub(crate) bucket: BucketId,
    /// How many writes own it.
    pub(crate) references: u32,
    /// Bytes of the whole block.
    pub(crate) length: u64,
    /// Raft index of the command that committed it. A late repeat of that command is answered with
    /// it and the times. 0 if the block was staged, or never committed.
    pub(crate) committed_index: u64,
    pub(crate) committed_ms: UnixMs,
    /// The key for which the owner wrote the block, or for which the owning upload was created.
    /// None once the block is freed.
    ///
    /// The name is here and not in a row per write, so that a commit writes no further row. It
    /// takes little space compared with the data, because a block is either large or the only one
    /// of its key.
    #[serde(default)]
    pub(crate) key: Option<KeyName>,
    /// The time in the place of the committed version, if this is not `committed_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) order_ms: Option<UnixMs>,
}

/// A further owner of a block: the bucket and key of a copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BlockRefRow {
    pub(crate) bucket: BucketId,
    pub(crate) key: KeyName,
}

/// A gateway's session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SessionRow {
    #[serde(with = "serde_bytes")]
    pub(crate) nonce: [u8; 16],
    pub(crate) opened_ms: UnixMs,
    /// Whether the session has ended. It then refuses commands, and its loans are taken back.
    pub(crate) is_ended: bool,
    /// Commands with a lower sequence number are refused, because their replies were dropped.
    pub(crate) low_water: u64,
    /// The address at which other nodes reach the gateway.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) gateway: Option<HostPort>,
}

/// A range of ids that SCM granted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaseRow {
    pub(crate) container: ContainerId,
    pub(crate) generation: Generation,
    pub(crate) first: LocalId,
    pub(crate) count: u64,
    /// Ids lent so far.
    pub(crate) used: u64,
    pub(crate) pipeline: Pipeline,
    /// Whether the lease has ended, so that no more ids are lent from it. The row is deleted once
    /// SCM has logged the lease's return.
    pub(crate) is_ended: bool,
}

impl LeaseRow {
    pub(crate) fn left(&self) -> u64 {
        if self.is_ended { 0 } else { self.count - self.used }
    }
}

/// Ids lent to a session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LoanRow {
    pub(crate) id: LoanId,
    pub(crate) session: SessionId,
    pub(crate) lease: LeaseId,
    pub(crate) taken_ms: UnixMs,
    pub(crate) count: u16,
    /// One bit per id, lowest first. It is set while the id is on loan.
    pub(crate) left: ByteBuf,
}

/// A freed block.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeletedRow {
    pub(crate) block: BlockId,
    pub(crate) freed_ms: UnixMs,
    /// Its length in bytes, so that status need not read its row. Legacy rows lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) length: Option<u64>,
}

/// A batch of freed blocks on its way to SCM: the rows of `deleted` up to and including `last`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HandoverRow {
    pub(crate) batch: u64,
    pub(crate) last: ByteBuf,
}

/// What the lifecycle worker did, and where it continues after a crash or under a new leader.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LifecycleRow {
    /// The last bucket that it has looked at.
    pub(crate) bucket: Option<BucketName>,
    /// Its id, and where it continues there. None if it has finished.
    pub(crate) place: Option<(BucketId, SearchPlace)>,
    /// All that it has removed.
    pub(crate) removed: LifecycleCounts,
}

/// How far reconciliation has come, so that it continues there after a start or under a new leader.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReconciliationRow {
    /// The last container that the pass under way has finished, and what that pass has found.
    pub(crate) running: Option<(ContainerId, ReconciliationPass)>,
    /// The last complete pass.
    pub(crate) last: Option<ReconciliationPass>,
    /// Whether another pass must follow the one under way.
    #[serde(default)]
    pub(crate) is_requested: bool,
    /// Containers with live blocks that SCM does not have.
    #[serde(default)]
    pub(crate) gone: BTreeSet<ContainerId>,
    /// From feature level 6, in a further OM group after a recovery of group 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) encryption: Option<EncryptionFindings>,
}

/// The result of a search for objects whose encryption key is lost.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EncryptionFindings {
    /// The floor of group 0's era when the search began.
    pub(crate) era_floor: u64,
    /// The table and the row key of each object, and its version.
    pub(crate) lost: Vec<(String, ByteBuf, VersionId)>,
    pub(crate) has_more: bool,
}

/// Where the search for what lifecycle rules remove continues in a bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SearchPlace {
    /// Which of the tables is read: 0 `key`, 1 `version`, 2 `upload_order`.
    pub(crate) table: u8,
    /// The row key. Empty: at the beginning of the table.
    pub(crate) from: ByteBuf,
    /// The versions of a key above this place, if it is between them.
    pub(crate) above: Option<VersionsAbove>,
}

/// The versions of a key that are newer than the next one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VersionsAbove {
    /// What the row keys of the key's versions begin with.
    pub(crate) prefix: ByteBuf,
    /// When the last of them was written. None if there is none, so the next one is the newest of
    /// its key.
    pub(crate) modified_ms: Option<UnixMs>,
    /// How many of them are objects that are not current.
    pub(crate) noncurrent: u32,
    /// How many of those have become noncurrent too recently to push a replica out of the versions
    /// that a rule keeps. Not encoded if it is 0, as in earlier versions of the program.
    #[serde(default, skip_serializing_if = "is_zero_count")]
    pub(crate) recent: u32,
}

fn is_zero_count(count: &u32) -> bool {
    *count == 0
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
        /// The write.
        write_id: WriteId,
        /// The blocks that are left.
        blocks: Vec<BlockId>,
    },
    /// Drop a write's references to the blocks of its `layout` rows, and the rows. Legacy work:
    /// no command queues it.
    Layout {
        /// The write.
        write_id: WriteId,
    },
    /// Free ids that left their loan without a commit.
    Free {
        /// Their container.
        container: ContainerId,
        /// Runs of (first id, count).
        runs: Vec<(LocalId, u16)>,
    },
    /// Drop the part rows of an upload, and the references to the blocks of unused parts.
    Parts {
        /// The upload.
        upload: WriteId,
        /// Parts that Complete used, as runs of (first number, count).
        used: Vec<(u32, u32)>,
    },
    /// Drop all uploads of a deleted bucket.
    Uploads {
        /// The bucket.
        bucket: BucketId,
    },
    /// Reclaim the loans of an ended session, then drop its rows.
    Session {
        /// The session.
        session: SessionId,
    },
    /// Drop the changes that a journal no longer has.
    Changes {
        /// The bucket.
        bucket: BucketId,
        /// The first sequence number that stays.
        before: u64,
    },
    /// Drop the failures of a subscription that is gone.
    Failures {
        /// The subscription.
        subscription: SubscriptionId,
    },
    /// Trim a journal that has lost a subscription.
    Journal {
        /// The bucket.
        bucket: BucketId,
    },
    /// Drop a write's references to the blocks of its `layout` rows, then queue `DropLayout`.
    ReleaseLayout {
        /// The write.
        write_id: WriteId,
        /// The first byte of the blocks that are left.
        from: u64,
    },
    /// Drop the `layout` rows of a write whose blocks are released.
    DropLayout {
        /// The write.
        write_id: WriteId,
    },
    /// Drop the saved rows of a bucket that no snapshot reads.
    Sweep {
        /// The bucket.
        bucket: BucketId,
    },
}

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
    /// When one of them has last read, to about an hour.
    pub(crate) used_ms: UnixMs,
}

/// A target.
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

/// The names of an account: the fields of [`UserInfo`], then its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UserRow {
    pub(crate) id: UserId,
    pub(crate) display_name: String,
    pub(crate) email: Option<String>,
    /// The access version of its last change.
    #[serde(default)]
    pub(crate) access_version: u64,
}

impl UserRow {
    pub(crate) fn new(user: UserInfo, access_version: u64) -> Self {
        Self { id: user.id, display_name: user.display_name, email: user.email, access_version }
    }

    pub(crate) fn into_info(self) -> UserInfo {
        UserInfo { id: self.id, display_name: self.display_name, email: self.email }
    }
}

/// An access key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AccessKeyRow {
    pub(crate) user: UserId,
    /// Chosen at random before the command is logged.
    #[serde(with = "serde_bytes")]
    pub(crate) nonce: [u8; 12],
    /// The secret, encrypted under the cluster key.
    pub(crate) sealed: ByteBuf,
    #[serde(default)]
    pub(crate) origin: KeyOrigin,
    /// The access version of its last change.
    #[serde(default)]
    pub(crate) access_version: u64,
    /// None for a key of the configuration, whose bytes are the same as from former versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) details: Option<KeyDetails>,
}

/// See [`AccessKeyRow::details`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyDetails {
    /// The unique id of its IAM user. None if it is a key of the account's root.
    pub(crate) user_id: Option<String>,
    pub(crate) is_active: bool,
    pub(crate) created_ms: UnixMs,
    pub(crate) expires_ms: Option<UnixMs>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) service_account: Option<wire::om::ServiceAccount>,
}

/// The settings of an account.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AccountRow {
    pub(crate) is_suspended: bool,
    pub(crate) quota: AccountQuota,
    /// The access keys that calls created for its root.
    pub(crate) root_keys: Vec<String>,
    pub(crate) entities: EntityCounts,
    /// The access version of the last change of its entities that the leader has checked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) edited_version: Option<u64>,
}

/// What an account, a bucket or an entity makes OM store beside keys.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FootprintRow {
    pub(crate) bytes: u64,
    /// How many of them revocations have taken from the reserve of this bucket or entity.
    pub(crate) reserve_used: u64,
    /// How many they have taken from the reserve of the account.
    pub(crate) shared_used: u64,
}

/// A user, group, role, managed policy or provider.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EntityRow {
    /// The canonical id of its account.
    pub(crate) owner: UserId,
    /// Its `groups` are empty here, because groups can be renamed.
    pub(crate) entity: Entity,
    pub(crate) group_ids: Vec<String>,
    /// The highest number that a version of the policy ever had.
    pub(crate) last_version: u32,
    /// Whether an IAM user or role has created or changed it, and so may be able to act as it.
    pub(crate) is_changed_by_member: bool,
    /// Whether it is a user or role that got its ARN at feature level 5 or later.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_new_arn: bool,
}

/// The row of an entity's unique id, or of an account's twelve-digit id. Calls read it, so it is
/// small.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IdRow {
    /// The access version of the last change that gateways must know.
    pub(crate) access_version: u64,
    /// The row key of the entity. None for an account.
    pub(crate) entity: Option<ByteBuf>,
}

/// What has become of an object that a snapshot has saved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastTagsRow {
    /// The row key for its last write and key. It differs from the row's own after a rename or a
    /// rewrite.
    pub(crate) present: ByteBuf,
    pub(crate) tags: Vec<(String, String)>,
}

/// An encryption key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EncryptionKeyRow {
    pub(crate) is_enabled: bool,
    /// Its versions, the oldest first. There is at least one.
    pub(crate) versions: Vec<EncryptionKeyVersion>,
    /// The account in whose buckets it encrypts. Without one, all accounts share it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) owner: Option<UserId>,
}

/// See [`EncryptionKeyRow::versions`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EncryptionKeyVersion {
    pub(crate) created_ms: UnixMs,
    /// Its material, encrypted under the cluster key.
    pub(crate) sealed: ByteBuf,
}

/// Encodes a row.
pub(crate) fn encode<T: Serialize>(row: &T) -> Vec<u8> {
    message_pack::encode(row)
}

/// Decodes a row. A row with a correct CRC that does not decode was written by a newer version. It
/// counts as damaged.
pub(crate) fn decode<T: DeserializeOwned>(
    table: Table,
    row_key: &[u8],
    value: &[u8],
) -> Result<T, StoreError> {
    message_pack::decode(value).map_err(|_| corrupt(table, row_key))
}

/// Returns the MessagePack of a row of `key` or `version`, which may be stored in short.
fn expand<'v>(table: Table, row_key: &[u8], value: &'v [u8]) -> Result<Cow<'v, [u8]>, StoreError> {
    short_row::expand(value).ok_or_else(|| corrupt(table, row_key))
}

/// Returns the error for a row that cannot be read.
pub(crate) fn corrupt(table: Table, row_key: &[u8]) -> StoreError {
    StoreError::Corrupt { table: table.name(), row_key: row_key.to_vec() }
}

/// Encodes two numbers, big-endian.
pub(crate) fn pair(high: u64, low: u64) -> [u8; 16] {
    ((u128::from(high) << 64) | u128::from(low)).to_be_bytes()
}

/// Row key of a bucket.
pub(crate) fn bucket_row_key(volume: &str, name: &str) -> Vec<u8> {
    [volume.as_bytes(), &[0], name.as_bytes()].concat()
}

/// Returns the volume and name in a bucket's row key.
pub(crate) fn bucket_of_row_key(row_key: &[u8]) -> Option<(&str, BucketName)> {
    let (volume, name) = std::str::from_utf8(row_key).ok()?.split_once('\0')?;
    Some((volume, BucketName::new(name).ok()?))
}

/// Row key of an owner's bucket in volume `s3v`, or of an owner's volume. With an empty bucket name
/// it is the row key of the number of buckets.
pub(crate) fn owner_row_key(owner: &UserId, bucket: &str) -> Vec<u8> {
    let length = owner.0.len() as u16;
    [&length.to_be_bytes(), owner.0.as_bytes(), bucket.as_bytes()].concat()
}

/// Row key of a document.
pub(crate) fn document_row_key(bucket: BucketId, kind: &ConfigKind) -> Vec<u8> {
    [&bucket.to_be_bytes(), kind.as_str().as_bytes()].concat()
}

/// Row key of a key.
pub(crate) fn key_row_key(bucket: BucketId, key: &[u8]) -> Vec<u8> {
    [&bucket.to_be_bytes(), key].concat()
}

/// Row key of a version that is not in `key`.
pub(crate) fn version_row_key(bucket: BucketId, key: &[u8], order: VersionOrder) -> Vec<u8> {
    let mut row_key = versions_prefix(bucket, key);
    row_key.extend(order.to_be_bytes().map(|byte| !byte));
    row_key
}

/// The prefix of the row keys of a key's versions in `version`.
pub(crate) fn versions_prefix(bucket: BucketId, key: &[u8]) -> Vec<u8> {
    let mut row_key = bucket.to_be_bytes().to_vec();
    escape(key, &mut row_key);
    row_key.extend_from_slice(&ESCAPE_END);
    row_key
}

/// The place of the version that a row key of `version` names.
pub(crate) fn version_order_of(row_key: &[u8]) -> Option<VersionOrder> {
    row_key.last_chunk().map(|bytes| VersionOrder::from_be_bytes(bytes.map(|byte| !byte)))
}

/// Row key of a saved row.
pub(crate) fn past_row_key(bucket: BucketId, key: &[u8], snapshot: SnapshotId) -> Vec<u8> {
    let mut row_key = versions_prefix(bucket, key);
    row_key.extend(snapshot.to_be_bytes());
    row_key
}

/// Returns the snapshot that a row key of `past` or `snapshot` names.
pub(crate) fn snapshot_of_row_key(row_key: &[u8]) -> SnapshotId {
    SnapshotId(row_key.last_chunk().map_or(0, |id| u64::from_be_bytes(*id)))
}

/// Row key of a `layout` row.
pub(crate) fn layout_row_key(write_id: WriteId, first_byte: u64) -> [u8; 24] {
    let mut row_key = [0; 24];
    row_key[..16].copy_from_slice(&write_id.to_row_key());
    row_key[16..].copy_from_slice(&first_byte.to_be_bytes());
    row_key
}

/// Row key of an upload.
pub(crate) fn upload_row_key(bucket: BucketId, upload: WriteId) -> [u8; 24] {
    let mut row_key = [0; 24];
    row_key[..8].copy_from_slice(&bucket.to_be_bytes());
    row_key[8..].copy_from_slice(&upload.to_row_key());
    row_key
}

/// Row key of an upload in listing order.
pub(crate) fn upload_order_row_key(bucket: BucketId, key: &[u8], created_index: u64) -> Vec<u8> {
    let mut row_key = bucket.to_be_bytes().to_vec();
    escape(key, &mut row_key);
    row_key.extend_from_slice(&ESCAPE_END);
    row_key.extend_from_slice(&created_index.to_be_bytes());
    row_key
}

/// Row key of a part.
pub(crate) fn part_row_key(upload: WriteId, part: u32) -> [u8; 20] {
    let mut row_key = [0; 20];
    row_key[..16].copy_from_slice(&upload.to_row_key());
    row_key[16..].copy_from_slice(&part.to_be_bytes());
    row_key
}

/// Row key of a further owner of a block.
pub(crate) fn block_ref_row_key(block: BlockId, write_id: WriteId) -> [u8; 32] {
    let mut row_key = [0; 32];
    row_key[..16].copy_from_slice(&block.to_row_key());
    row_key[16..].copy_from_slice(&write_id.to_row_key());
    row_key
}

/// Row key of a key that holds a write.
pub(crate) fn holder_row_key(write_id: WriteId, (bucket, key): (BucketId, &KeyName)) -> Vec<u8> {
    [&write_id.to_row_key()[..], &bucket.to_be_bytes(), key.as_bytes()].concat()
}

/// Returns the write, bucket and key in a row key of `holder`.
pub(crate) fn holder_of_row_key(row_key: &[u8]) -> Option<(WriteId, BucketId, KeyName)> {
    let (write_id, rest) = row_key.split_first_chunk()?;
    let (bucket, key) = rest.split_first_chunk()?;
    let bucket = BucketId(u64::from_be_bytes(*bucket));
    Some((WriteId::from_row_key(*write_id), bucket, KeyName::from_bytes(key).ok()?))
}

/// Row key that consists of an index and an ordinal.
pub(crate) fn ordinal_row_key(index: u64, ordinal: u32) -> [u8; 12] {
    let mut row_key = [0; 12];
    row_key[..8].copy_from_slice(&index.to_be_bytes());
    row_key[8..].copy_from_slice(&ordinal.to_be_bytes());
    row_key
}

/// Row key of queued work.
pub(crate) fn work_row_key(queue: u8, index: u64, ordinal: u32) -> [u8; 13] {
    let mut row_key = [queue; 13];
    row_key[1..].copy_from_slice(&ordinal_row_key(index, ordinal));
    row_key
}

/// Row key of a user or an access key.
pub(crate) fn access_row_key(kind: &str, name: &str) -> Vec<u8> {
    [kind.as_bytes(), &[0], name.as_bytes()].concat()
}

/// Kinds of rows in `access`.
pub(crate) const ACCESS_USER: &str = "user";
/// See [`ACCESS_USER`].
pub(crate) const ACCESS_KEY: &str = "key";
/// See [`ACCESS_USER`].
pub(crate) const ACCESS_ENCRYPTION_KEY: &str = "encryption";
/// See [`ACCESS_USER`].
pub(crate) const ACCESS_ACCOUNT: &str = "account";
/// See [`ACCESS_USER`].
pub(crate) const ACCESS_ENTITY: &str = "entity";
/// See [`ACCESS_USER`].
pub(crate) const ACCESS_ID: &str = "id";
/// See [`ACCESS_USER`].
pub(crate) const ACCESS_LINK: &str = "link";
/// See [`ACCESS_USER`].
pub(crate) const ACCESS_USED: &str = "used";
/// The user or role that had a name when the store reached feature level 5, and has given it up.
pub(crate) const ACCESS_FORMER: &str = "former";

/// Marks the end of an escaped key. It sorts before any longer key that begins in the same way.
pub(crate) const ESCAPE_END: [u8; 2] = [0, 1];

/// Appends `key` with 00 written as 00 FF, so that keys keep their byte order although other fields
/// follow.
pub(crate) fn escape(key: &[u8], out: &mut Vec<u8>) {
    for &byte in key {
        out.push(byte);
        if byte == 0 {
            out.push(0xff);
        }
    }
}

/// Returns the first row key after all that begin with `prefix`. None if there is no such row key.
pub(crate) fn after_prefix(prefix: &[u8]) -> Option<Vec<u8>> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < 0xff {
            end.push(last + 1);
            return Some(end);
        }
    }
    None
}

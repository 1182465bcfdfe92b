//! The settings of OM, and the reasons for their defaults.

use std::fmt;
use std::sync::Arc;

use platform::disk::DiskIo;
use platform::worker::Workers;
use rpc::service::OmService;
use wire::cluster::recovery::GroupWatermark;
use wire::cluster_key::ClusterKey;
use wire::ids::{ClusterId, OmGroupId};
use wire::limits::{BLOCK_BYTES_MAX, SESSION_SILENCE_MS};
use wire::object::lifecycle::Day;
use wire::om::{SnapshotSchedule, StorageClass};
use wire::storage::block::Replication;

const HOUR_MS: u64 = 60 * 60 * 1000;

/// The settings of one OM replica. `OmConfig::new` supplies the defaults.
#[derive(Clone)]
pub struct OmConfig {
    /// Where the log and the state are: a directory of the operating system, or a simulated disk.
    pub disk: Arc<dyn DiskIo>,
    /// This replica's identity and its peers in the Raft group.
    pub replica: consensus::ReplicaConfig,
    /// The OM group to which this replica belongs.
    pub group: OmGroupId,
    /// A client for OM group 0. Required in every other group.
    pub first_group: Option<Arc<dyn OmService>>,
    /// Shared by the replicas in this process. They read the same system clock, so they cannot
    /// check each other's time.
    pub shared_clock: Option<crate::SharedClock>,
    /// The newest record of this group's progress on the node's disks. It includes the leader's
    /// wall clock and trusted time, so it shows whether the system clock had jumped ahead. Used
    /// only if the replica's `clock` file is corrupt.
    pub last_watermark: GroupWatermark,
    /// Opening fails if the directory belongs to a cluster with another id.
    pub cluster_id: ClusterId,
    /// The cluster's key. It encrypts the stored secrets of access keys.
    pub cluster_key: ClusterKey,
    /// Size of the in-memory cache of the state file, in bytes.
    pub cache_bytes: usize,
    /// Size of a Raft log segment in bytes. There are at least two segments.
    pub log_segment_bytes: u64,
    /// How long freed blocks stay readable, so that downloads in progress can finish. It should
    /// exceed the lifetime of a block token (30 min) plus clock skew. While a datanode is short of
    /// space, the default value is reduced to that minimum. Any other value is never reduced,
    /// because the operator may rely on it to restore a backup.
    pub delete_grace_ms: u64,
    /// The age at which a loan of block ids expires. The default of 7 days is Ozone's for open
    /// keys.
    pub open_key_expire_after_ms: u64,
    /// How often OM checks for expired loans and completed uploads. The default of 300 s is
    /// Ozone's.
    pub open_key_scan_interval_ms: u64,
    /// A session ends if its gateway is silent for this long.
    pub session_silence_ms: u64,
    /// How long OM remembers a completed multipart upload, so that it can respond to retries.
    pub completed_upload_keep_ms: u64,
    /// How often OM checks for freed blocks to pass to SCM for deletion.
    pub deletion_interval_ms: u64,
    /// How often OM checks its work queue.
    pub work_interval_ms: u64,
    /// How often OM compares its leases with SCM.
    pub lease_interval_ms: u64,
    /// How often OM checks for empty containers.
    pub retire_interval_ms: u64,
    /// The pause between two passes of reconciliation.
    pub reconciliation_interval_ms: u64,
    /// Maximum number of changes in a bucket's journal. An existing journal picks up a new value
    /// when its rules are set or its watch is renewed.
    pub journal_changes_max: u64,
    /// The length of a day in lifecycle rules and watches. Only tests shorten it.
    pub lifecycle_day: Day,
    /// The time without a new part after which a multipart upload is aborted, unless a lifecycle
    /// rule decides that.
    pub stale_upload_expiry_ms: Option<u64>,
    /// The limits that an account has at least from its next change on.
    pub iam_limits: crate::IamLimits,
    /// The schedule of snapshots that every new bucket gets.
    pub new_bucket_snapshots: Option<SnapshotSchedule>,
    /// The storage classes whose objects have one replica. Must match the gateways' setting.
    /// Lifecycle rules move objects from such a class only to another one in this list, because a
    /// transition does not create the additional replicas that other classes promise. If it is
    /// empty, objects that have one replica because of their class gain more.
    pub single_replica_classes: Vec<StorageClass>,
    /// The default replication of a new cluster. If it is three, it also replaces a default of one
    /// that no operator has chosen. Operators change the default with `SetDefaultReplication`.
    pub default_replication: Replication,
    /// Whether an initial default of one replica becomes three once the store has two datanodes.
    pub grows_to_three_replicas: bool,
    /// Maximum size of a block in bytes, as stated in write tokens. Several blocks must fit into a
    /// container.
    pub block_bytes_max: u64,
    /// Replication types for which OM always holds leases, besides the default one.
    pub replications: Vec<Replication>,
    /// The node's registry of background workers.
    pub workers: Arc<Workers>,
}

impl OmConfig {
    /// The default of `cache_bytes`. Memory is taken only as it is used, and the kernel's page
    /// cache holds the rest.
    pub const CACHE_BYTES: usize = 64 << 20;
    /// The default of `delete_grace_ms`.
    pub const DELETE_GRACE_MS: u64 = wire::limits::DELETE_GRACE_DEFAULT_MS;
    /// The default of `open_key_expire_after_ms`.
    pub const OPEN_KEY_EXPIRE_AFTER_MS: u64 = 7 * 24 * HOUR_MS;
    /// The default of `open_key_scan_interval_ms`.
    pub const OPEN_KEY_SCAN_INTERVAL_MS: u64 = 300 * 1000;
    /// The default of `deletion_interval_ms`.
    pub const DELETION_INTERVAL_MS: u64 = 10 * 1000;
    /// The default of `journal_changes_max`.
    pub const JOURNAL_CHANGES_MAX: u64 = 1_000_000;

    /// Returns the default settings for a replica of OM group 0.
    pub fn new(disk: Arc<dyn DiskIo>, cluster_key: ClusterKey) -> Self {
        Self {
            disk,
            replica: consensus::ReplicaConfig::default(),
            group: OmGroupId::FIRST,
            first_group: None,
            cluster_id: cluster_key.id,
            cluster_key,
            cache_bytes: Self::CACHE_BYTES,
            log_segment_bytes: consensus::GroupConfig::LOG_SEGMENT_BYTES,
            delete_grace_ms: Self::DELETE_GRACE_MS,
            open_key_expire_after_ms: Self::OPEN_KEY_EXPIRE_AFTER_MS,
            open_key_scan_interval_ms: Self::OPEN_KEY_SCAN_INTERVAL_MS,
            session_silence_ms: SESSION_SILENCE_MS,
            completed_upload_keep_ms: 7 * 24 * HOUR_MS,
            deletion_interval_ms: Self::DELETION_INTERVAL_MS,
            // The space of an aborted upload should be freed soon, but an idle OM should sleep.
            work_interval_ms: 500,
            // OM should soon stop lending ids of a container that has left OPEN.
            lease_interval_ms: 1000,
            // An empty container costs little, because the space of its blocks is already freed.
            retire_interval_ms: 30_000,
            reconciliation_interval_ms: 7 * 24 * HOUR_MS,
            journal_changes_max: Self::JOURNAL_CHANGES_MAX,
            lifecycle_day: Day::REAL,
            stale_upload_expiry_ms: None,
            iam_limits: crate::IamLimits::Aws,
            new_bucket_snapshots: None,
            single_replica_classes: Vec::new(),
            default_replication: Replication::One,
            grows_to_three_replicas: false,
            block_bytes_max: BLOCK_BYTES_MAX,
            replications: Vec::new(),
            shared_clock: None,
            last_watermark: GroupWatermark::default(),
            workers: Arc::default(),
        }
    }
}

impl fmt::Debug for OmConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OmConfig")
            .field("disk", &self.disk.name())
            .field("cluster_id", &self.cluster_id)
            .field("cache_bytes", &self.cache_bytes)
            .field("delete_grace_ms", &self.delete_grace_ms)
            .field("open_key_expire_after_ms", &self.open_key_expire_after_ms)
            .finish_non_exhaustive()
    }
}

//! The settings of the Storage Container Manager, with the reason for each default.

use std::path::PathBuf;
use std::sync::Arc;

use platform::disk::DiskIo;
use platform::worker::Workers;
use wire::ids::ClusterId;
use wire::limits::{BLOCK_BYTES_MAX, BLOCK_TOKEN_LIFE_MS, CLOCK_SKEW_MS};

/// The settings of an SCM.
#[derive(Debug, Clone)]
pub struct ScmConfig {
    /// The directory of its log and state.
    pub dir: PathBuf,
    /// A disk to use in place of `dir`, for simulated machines.
    pub disk: Option<Arc<dyn DiskIo>>,
    /// This replica's identity and peers in SCM's Raft group.
    pub replica: consensus::ReplicaConfig,
    /// The registry of the node, in which the workers run.
    pub workers: Arc<Workers>,
    /// The id of the cluster. Datanodes of other clusters are refused.
    pub cluster: ClusterId,
    /// Containers are closed when they are nearly this long. Datanodes have the same setting. 5 GiB
    /// as in Ozone, so that copying a container takes a minute on a 1 Gbit/s link.
    pub container_bytes_max: u64,
    /// Number of open containers per replication type before leases share them. 1, because busy
    /// gateways ask for more.
    pub open_containers: usize,
    /// Maximum number of open containers per replication type. Beyond it, the fullest is closed.
    /// 16, or two for each disk if that is more.
    pub open_containers_max: usize,
    /// Interval of the datanodes' heartbeats. 1 s, so that a dead node is noticed within
    /// `write_silence_ms`.
    pub heartbeat_interval_ms: u64,
    /// A datanode silent for this long gets no new writes. 5 s.
    pub write_silence_ms: u64,
    /// A datanode silent for this long is stale. 15 s.
    pub stale_silence_ms: u64,
    /// A datanode silent for this long is dead, and its open containers are closed. 60 s.
    pub dead_silence_ms: u64,
    /// How long to wait before a dead node's replica is replaced, if its container has others. 5
    /// min, because most nodes that die are back after a restart.
    pub repair_delay_ms: u64,
    /// Maximum number of copies that one disk takes part in, as source or target. 4.
    pub repair_copies_max: usize,
    /// Bytes per second that the copies of one disk may use together, 0 for no limit. 128 MiB is a
    /// tenth of a 10 Gbit/s link, which leaves the rest for users.
    pub repair_bandwidth: u64,
    /// A copy without progress for this long is given up. 2 min: datanodes give up a silent source
    /// after 30 s.
    pub copy_silence_ms: u64,
    /// Number of healthy replicas that a container keeps elsewhere while a node is in maintenance
    /// (at most its target). 2, so that one more may fail meanwhile.
    pub maintenance_replicas: usize,
    /// How long a closed container keeps its replicas before it is erasure-coded, unless space is
    /// short. 1 h, because much data is deleted soon after it was written.
    pub coding_delay_ms: u64,
    /// Number of nodes with which a new store is started. Its erasure code is not recorded before
    /// their disks have registered. Only the value at the first start counts. 1.
    pub initial_nodes: usize,
    /// Maximum number of containers evaluated in one step. 512 take about 10 ms, and heartbeats
    /// wait meanwhile. The audit evaluates half as many in each heartbeat interval.
    pub scan_batch_size: usize,
    /// Interval between new block token keys. 24 h, so that a stolen key is not useful for long.
    pub token_key_rotation_ms: u64,
    /// Size of a log segment. 16 MiB, because SCM logs little.
    pub log_segment_bytes: u64,
    /// Memory for state pages. 16 MiB holds the containers of a petabyte.
    pub cache_bytes: usize,
}

impl ScmConfig {
    /// Returns the defaults for an SCM in `dir`.
    pub fn new(dir: PathBuf, cluster: ClusterId) -> Self {
        Self {
            dir,
            disk: None,
            replica: consensus::ReplicaConfig::default(),
            workers: Arc::default(),
            cluster,
            container_bytes_max: 5 << 30,
            open_containers: 1,
            open_containers_max: 16,
            heartbeat_interval_ms: 1000,
            write_silence_ms: 5000,
            stale_silence_ms: 15_000,
            dead_silence_ms: 60_000,
            repair_delay_ms: 5 * 60 * 1000,
            repair_copies_max: 4,
            repair_bandwidth: 128 << 20,
            copy_silence_ms: 2 * 60 * 1000,
            maintenance_replicas: 2,
            coding_delay_ms: 60 * 60 * 1000,
            initial_nodes: 1,
            scan_batch_size: 512,
            token_key_rotation_ms: 24 * 60 * 60 * 1000,
            log_segment_bytes: 16 << 20,
            cache_bytes: 16 << 20,
        }
    }

    /// Returns the free space below which a container is closed: one block, but at most a tenth of
    /// the container.
    pub(crate) fn free_bytes_min(&self) -> u64 {
        BLOCK_BYTES_MAX.min(self.container_bytes_max / 10)
    }

    /// Returns how long a new key is valid. It signs for one rotation, and must outlive the tokens
    /// that it signed.
    pub(crate) fn token_key_life_ms(&self) -> u64 {
        let outlives = BLOCK_TOKEN_LIFE_MS + 2 * CLOCK_SKEW_MS + TOKEN_KEY_PUBLISH_MS;
        self.token_key_rotation_ms + self.token_key_rotation_ms.max(outlives)
    }
}

/// OM gets a new key this long after the datanodes do, so that none of them meets a token it cannot
/// check.
pub(crate) const TOKEN_KEY_PUBLISH_MS: u64 = 60_000;

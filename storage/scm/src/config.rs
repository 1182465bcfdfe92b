//! SCM's configuration, with the reason for each default.

use std::path::PathBuf;
use std::sync::Arc;

use platform::disk::DiskIo;
use platform::worker::Workers;
use wire::ids::ClusterId;
use wire::limits::{BLOCK_BYTES_MAX, BLOCK_TOKEN_LIFE_MS, CLOCK_SKEW_MS};

/// Configuration of one SCM replica. `ScmConfig::new` returns the defaults.
#[derive(Debug, Clone)]
pub struct ScmConfig {
    /// Directory of the Raft log and the state file. Ignored if `disk` is set.
    pub dir: PathBuf,
    /// A disk to use in place of `dir`, for simulated machines.
    pub disk: Option<Arc<dyn DiskIo>>,
    /// This replica's identity and peers in SCM's Raft group.
    pub replica: consensus::ReplicaConfig,
    /// The node's worker registry, in which SCM runs its background workers.
    pub workers: Arc<Workers>,
    /// The cluster that this SCM belongs to. Datanodes of other clusters cannot register.
    pub cluster: ClusterId,
    /// Maximum container size in bytes. A container is closed shortly before it reaches this size.
    /// Datanodes have the same setting. Default: 5 GiB as in Ozone, so that copying a container
    /// takes about a minute on a 1 Gbit/s link.
    pub container_bytes_max: u64,
    /// Number of open containers per replication type that are created before leases share one.
    /// Must be at least 1. Default: 1, because busy gateways request more.
    pub open_containers: usize,
    /// Limit on open containers per replication type and OM group. At the limit, opening another
    /// closes the fullest. The effective limit is at least two per writable disk, counting up to
    /// 256 disks. Must be at least `open_containers`. Default: 16.
    pub open_containers_max: usize,
    /// Interval between a datanode's heartbeats. Must not be 0. Default: 1 s, so that a failed node
    /// is detected within `write_silence_ms`.
    pub heartbeat_interval_ms: u64,
    /// A datanode that is silent for this long receives no new writes. Default: 5 s.
    pub write_silence_ms: u64,
    /// A datanode that is silent for this long is stale. Must not exceed `dead_silence_ms`.
    /// Default: 15 s.
    pub stale_silence_ms: u64,
    /// A datanode that is silent for this long is dead, and its open containers are closed.
    /// Default: 60 s.
    pub dead_silence_ms: u64,
    /// Delay between declaring a datanode dead and replacing its replicas. It does not apply to
    /// containers that cannot tolerate another loss. Default: 5 min, because most dead nodes return
    /// after a restart.
    pub repair_delay_ms: u64,
    /// Maximum number of concurrent copies per disk, as source or target. Must be at least 1.
    /// Default: 4.
    pub repair_copies_max: usize,
    /// Total bandwidth of the copies of one disk in bytes per second, or 0 for no limit. Default:
    /// 128 MiB/s, a tenth of a 10 Gbit/s link, which leaves the rest for clients.
    pub repair_bandwidth: u64,
    /// A copy that makes no progress for this long is abandoned. Default: 2 min. Datanodes time out
    /// on a silent source after 30 s.
    pub copy_silence_ms: u64,
    /// Number of healthy replicas that a container keeps on other datanodes during maintenance,
    /// capped at its replication factor. Default: 2, so that one more failure is tolerated.
    pub maintenance_replicas: usize,
    /// How long a closed container stays replicated before it is erasure-coded, unless space is
    /// low. Default: 1 h, because much data is deleted soon after it is written.
    pub coding_delay_ms: u64,
    /// Number of nodes with which a new cluster is started. The automatic erasure code is not
    /// recorded until their disks have registered. Only the value at the first start is used.
    /// Default: 1.
    pub initial_nodes: usize,
    /// Maximum number of containers evaluated in one step, during which heartbeats are blocked. The
    /// background audit evaluates half as many per heartbeat interval. Default: 512, which take
    /// about 10 ms.
    pub scan_batch_size: usize,
    /// Rotation interval of the block token key. Must not be 0. Default: 24 h, which limits the use
    /// of a stolen key.
    pub token_key_rotation_ms: u64,
    /// Size of a Raft log segment. Default: 16 MiB, because SCM writes few log entries.
    pub log_segment_bytes: u64,
    /// Size of the page cache for the state file. Default: 16 MiB, which holds the container rows
    /// for a petabyte of data.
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

/// Delay between sending a new token key to the datanodes and sending it to OM, so that no datanode
/// receives a token that it cannot verify.
pub(crate) const TOKEN_KEY_PUBLISH_MS: u64 = 60_000;

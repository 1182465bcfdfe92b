//! The settings of a datanode, with the reason for each default.

use std::sync::Arc;

use platform::worker::Workers;
use wire::ids::ClusterId;

/// The settings that a datanode is opened with.
#[derive(Debug, Clone)]
pub struct DatanodeConfig {
    /// The cluster that this datanode belongs to. A disk from another cluster is rejected.
    pub cluster: ClusterId,
    /// Address of the internal listener, as SCM learns it. None if the datanode serves only its own
    /// process.
    pub address: Option<wire::host::HostPort>,
    /// Id of the node that runs this datanode. None on a single server.
    pub owner: Option<wire::ids::NodeId>,
    /// Name of this machine, for display.
    pub node: String,
    /// The rack of this machine, for placement. Empty if racks do not matter.
    pub rack: String,
    /// Maximum size of a container file in bytes. A block that would end beyond it is rejected,
    /// unless it is the first. The default of 5 GiB is the same as Ozone's.
    pub container_bytes_max: u64,
    /// Number of bytes by which container files grow. 64 MiB keeps metadata writes rare. At most
    /// 1/256 of a small disk.
    pub growth_step: u64,
    /// Number of bytes that new blocks must leave free, so that the index can still record
    /// deletions on a full disk. Capped at 1/16 of the disk.
    pub reserve_bytes: u64,
    /// Whether the reserve includes space for shards, because conversion to erasure coding needs
    /// space before it frees any. Off by default, because a single disk is never erasure-coded.
    pub reserves_shard_space: bool,
    /// Size in bytes of the ballast, a file that is deleted to make space for the index when the
    /// disk is full. 16 MiB is enough for hundreds of deletion transactions. Capped at 1/64 of the
    /// disk.
    pub ballast_bytes: u64,
    /// Number of bytes that the index may use for its cache.
    pub index_cache_bytes: usize,
    /// Maximum number of open files of sealed containers.
    pub open_files_max: usize,
    /// Maximum number of concurrent copies from other datanodes. The default matches SCM's.
    pub copies_max: usize,
    /// Milliseconds between two updates of the index with new blocks, off the write path. The
    /// first update after an idle period may take five times as long.
    pub index_flush_ms: u64,
    /// Milliseconds between two checkpoints of the index. This limits what must be read again after
    /// a crash.
    pub index_checkpoint_ms: u64,
    /// Milliseconds within which the scrub reads every block of a disk. With the default of 14
    /// days, the scrub uses at most a quarter of the bandwidth of a 20 TB disk.
    pub scrub_period_ms: u64,
    /// The node's worker registry, in which the datanode starts its workers.
    pub workers: Arc<Workers>,
}

impl DatanodeConfig {
    /// Returns the default settings for a datanode of `cluster`.
    pub fn new(cluster: ClusterId) -> Self {
        Self {
            cluster,
            address: None,
            owner: None,
            node: String::new(),
            rack: String::new(),
            container_bytes_max: 5 << 30,
            growth_step: 64 << 20,
            reserve_bytes: 256 << 20,
            reserves_shard_space: false,
            ballast_bytes: 16 << 20,
            index_cache_bytes: 16 << 20,
            open_files_max: 512,
            copies_max: 4,
            index_flush_ms: 200,
            index_checkpoint_ms: 5000,
            scrub_period_ms: 14 * 24 * 60 * 60 * 1000,
            workers: Arc::default(),
        }
    }
}

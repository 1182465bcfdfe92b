//! The settings of a datanode, with the reason for each default.

use std::sync::Arc;

use platform::worker::Workers;
use wire::ids::ClusterId;

/// The settings that a datanode is opened with.
#[derive(Debug, Clone)]
pub struct DatanodeConfig {
    /// The cluster. A disk of another cluster is refused.
    pub cluster: ClusterId,
    /// Address of the internal listener, as SCM learns it. None if the datanode serves only its own
    /// process.
    pub address: Option<wire::host::HostPort>,
    /// The id of its node. None on a single server.
    pub owner: Option<wire::ids::NodeId>,
    /// Name of this machine, shown to people.
    pub node: String,
    /// The rack of this machine, for placement. Empty if racks do not matter.
    pub rack: String,
    /// Maximum size of a container in bytes. A block that would end beyond it is refused. Ozone has
    /// 5 GiB too.
    pub container_bytes_max: u64,
    /// Number of bytes by which container files grow. 64 MiB keeps metadata writes rare. At most
    /// 1/256 of a small disk.
    pub growth_step: u64,
    /// Number of bytes left free on the disk. They are for the index, so that deletion works on a
    /// full disk. At most 1/16 of a small disk.
    pub reserve_bytes: u64,
    /// Whether the reserve also has space for shards, because erasure coding needs space before it
    /// frees any. Off, because a single disk is never coded.
    pub reserves_shard_space: bool,
    /// Size of the ballast in bytes. 16 MiB is enough for hundreds of deletion
    /// transactions. At most 1/64 of a small disk.
    pub ballast_bytes: u64,
    /// Number of bytes that the index may use for its cache.
    pub index_cache_bytes: usize,
    /// Maximum number of open files of sealed containers.
    pub open_files_max: usize,
    /// Maximum number of replicas copied from other datanodes at once. SCM orders as many by
    /// default.
    pub copies_max: usize,
    /// Milliseconds between two updates of the index with new blocks, off the write path. The
    /// first update after an idle period may take five times as long.
    pub index_flush_ms: u64,
    /// Milliseconds between two checkpoints of the index. This limits what must be read again after
    /// a crash.
    pub index_checkpoint_ms: u64,
    /// Milliseconds within which the scrub reads every block of a disk. 14 days cost a disk of 20
    /// TB a quarter of its speed at most.
    pub scrub_period_ms: u64,
    /// The registry of the node, in which the workers run.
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

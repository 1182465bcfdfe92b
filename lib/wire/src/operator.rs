//! Calls of operators to OM and SCM. The admin API and the command line use them.
//!
//! The admin API returns the answers as JSON and adds only links between them. Lists are returned
//! in pages of at most [`PAGE_MAX`] entries.
//!
//! Not here: calls between services (see `om`, `scm`), calls to gateways (see `gateway`).

use serde::{Deserialize, Serialize};

use crate::block::{BlockEntry, DatanodeAddress, Replication};
use crate::clock::UnixMs;
use crate::domain::FailureDomain;
use crate::erasure::{CodeChoice, ErasureCode};
use crate::health::Health;
use crate::host::HostPort;
use crate::ids::{
    BlockId, ContainerId, DatanodeId, Generation, LocalId, OmGroupId, PipelineId, WriteId,
};
use crate::lifecycle::Lifecycle;
use crate::names::{BucketName, KeyName};
pub use crate::node::LivenessInfo;
pub use crate::om::{
    ConfirmTime, CreateNamespaceBucket, CreateVolume, DeleteNamespaceBucket, DeleteVolume,
    PauseLifecycle, SetBucketQuota, SetDefaultReplication, SetVolume,
};
use crate::om::{KeyInfo, UserId};
use crate::scm::{ContainerState, DiskReport};

/// The maximum number of entries in a page.
pub const PAGE_MAX: u32 = 1000;

// Both services.

/// Asks for the state of a Raft group. Every replica answers with its own view.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetGroup {}

/// Makes another voter the leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferLeadership {
    /// The raft id of the new leader. None chooses the voter with the most complete log.
    pub raft_id: Option<u64>,
}

// SCM.

/// The operational state of a datanode, in Ozone's terms. Operators choose it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum OperationalInfo {
    /// New blocks can be written to it.
    InService,
    /// Its containers are being copied to other datanodes.
    Decommissioning,
    /// No container needs it any more, so it can be switched off.
    Decommissioned,
    /// It will be away for a while. Containers that need it are being copied first.
    EnteringMaintenance,
    /// It is away for a while. Its replicas are not replaced.
    Maintenance,
}

/// Lists all datanodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ListDatanodes {}

/// A datanode.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DatanodeInfo {
    /// Its id and address.
    pub datanode: DatanodeAddress,
    /// The id of its node. `None` on a single server, and if it has been down since before 0.5.0.
    pub owner: Option<crate::ids::NodeId>,
    /// Its name in the configuration.
    pub node: String,
    /// Its rack, or an empty string if it has none.
    pub rack: String,
    /// How long ago SCM heard from it. It also counts as silent while its disk is stalled, or while
    /// most nodes cannot reach it.
    pub liveness: LivenessInfo,
    /// The same in milliseconds. None if SCM has not heard from it since the leader was elected.
    pub silent_ms: Option<u64>,
    /// The health of its disk, by its last report.
    #[serde(default)]
    pub health: Health,
    /// The nodes whose calls have not reached it for some seconds.
    #[serde(default)]
    pub unreachable_from: Vec<String>,
    /// Its operational state.
    pub operational: OperationalInfo,
    /// The time at which a maintenance ends by itself.
    pub maintenance_until_ms: Option<UnixMs>,
    /// Its disks, as it last reported them.
    pub disks: Vec<DiskReport>,
    /// The number of containers with a replica there.
    pub containers: u64,
    /// The number of these containers that would have too few replicas without it. If it is 0,
    /// the datanode can be switched off.
    pub containers_needing_it: u64,
}

/// What an operator wants to do with a datanode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DatanodeChange {
    /// Copy its containers to others, so that it can be removed.
    Decommission,
    /// Let it be away for a while.
    Maintenance {
        /// When it is in service again. None if an operator will say so.
        until_ms: Option<UnixMs>,
    },
    /// Put it in service again.
    Recommission,
    /// Remove it and its replicas from SCM's records, because it is dead or
    /// decommissioned and will not return.
    Forget,
}

/// Changes the operational state of a datanode. This is refused (`Invalid`) if containers would
/// have too few replicas, unless `force` is set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetDatanode {
    /// The datanode.
    pub datanode: DatanodeId,
    /// The change.
    pub change: DatanodeChange,
    /// Do it even if data would be lost or have too few replicas.
    pub force: bool,
}

/// The health of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ContainerHealth {
    /// Nothing is wrong.
    Healthy,
    /// No VALID replica can be reached, so its keys cannot be read.
    Missing,
    /// It has too few healthy VALID replicas.
    UnderReplicated,
    /// It has too many replicas.
    OverReplicated,
    /// A replica is damaged.
    Unhealthy,
    /// Replicas share a failure domain, or all are in one node or rack although there are more.
    #[serde(alias = "mis_placed")]
    Misplaced,
}

/// A replica of a container, as logged by SCM and last reported by its datanode.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ReplicaInfo {
    /// The datanode that has it.
    pub datanode: DatanodeId,
    /// The datanode's name.
    pub node: String,
    /// The disk that contains it, or an empty string if it was not reported since the leader was
    /// elected.
    pub disk: String,
    /// Its generation.
    pub generation: Generation,
    /// Its state: `valid`, `copying`, `invalid` or `deleting`.
    pub state: String,
    /// How long ago SCM heard from the datanode.
    pub liveness: LivenessInfo,
    /// Whether it was reported since the leader was elected.
    pub is_reported: bool,
    /// Whether it is durably sealed.
    pub is_sealed: bool,
    /// Whether it is damaged.
    pub is_unhealthy: bool,
    /// The total length of its live blocks in bytes.
    pub used_bytes: u64,
    /// The number of blocks in its index.
    pub block_count: u64,
    /// The last deletion transaction that it has made durable.
    pub deletion_done: u64,
    /// Its shard number from 0, if the container is coded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard: Option<u8>,
}

impl ReplicaInfo {
    /// Counts replicas of one container. Several of the same shard count once.
    pub fn count_distinct<'a>(replicas: impl Iterator<Item = &'a Self>) -> usize {
        let key = |replica: &Self| replica.shard.ok_or(replica.datanode);
        replicas.map(key).collect::<std::collections::BTreeSet<_>>().len()
    }
}

/// A container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ContainerDetails {
    /// Its id.
    pub container: ContainerId,
    /// Its state.
    pub state: ContainerState,
    /// How many replicas it should have.
    pub replication: Replication,
    /// The pipeline that writes it, or wrote it before it was closed.
    pub pipeline: PipelineId,
    /// When it was opened.
    pub created_ms: UnixMs,
    /// Its problems, the worst first. If there are none, this is only `healthy`.
    pub health: Vec<ContainerHealth>,
    /// Its replicas.
    pub replicas: Vec<ReplicaInfo>,
    /// The id under which datanodes and logs know the replicas, if they were coded later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored_as: Option<ContainerId>,
}

/// Lists containers by id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListContainers {
    /// Only containers with higher ids than this.
    pub after: ContainerId,
    /// The maximum number of containers, up to [`PAGE_MAX`].
    pub max: u32,
    /// Only those in this state.
    pub state: Option<ContainerState>,
    /// Only those with a replica on this datanode.
    pub datanode: Option<DatanodeId>,
    /// Only those with this problem.
    pub health: Option<ContainerHealth>,
}

/// Returns containers by id. Those that do not exist are missing in the answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetContainers {
    /// The ids, at most [`PAGE_MAX`].
    pub containers: Vec<ContainerId>,
}

/// Closes an open container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloseContainer {
    /// The container.
    pub container: ContainerId,
}

/// Lists all pipelines with open containers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ListPipelines {}

/// A pipeline.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PipelineInfo {
    /// Its id.
    pub id: PipelineId,
    /// How many replicas it should have.
    pub replication: Replication,
    /// Its members.
    pub members: Vec<DatanodeId>,
    /// The open containers that it writes.
    pub containers: Vec<ContainerId>,
}

/// Asks for the state of replication repairs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GetRepair {}

/// A copy in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CopyInfo {
    /// The container.
    pub container: ContainerId,
    /// The datanode from which it is copied.
    pub source: DatanodeId,
    /// The datanode to which it is copied.
    pub target: DatanodeId,
    /// The number of bytes received, plus the number of these bytes that were read back. Above
    /// `total_bytes`, the copy is being verified.
    pub received_bytes: u64,
    /// The size of the replica in bytes.
    pub total_bytes: u64,
}

/// The answer to [`GetRepair`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RepairInfo {
    /// The number of containers without a reachable VALID replica.
    pub missing: u64,
    /// The number of containers with too few replicas.
    pub under_replicated: u64,
    /// The number of containers with too many replicas.
    pub over_replicated: u64,
    /// The number of containers with a damaged replica.
    pub unhealthy: u64,
    /// The number of replicas that are being deleted.
    pub deleting: u64,
    /// The copies in progress.
    pub copies: Vec<CopyInfo>,
    /// The maximum speed of the copies of each disk in bytes per second, or 0 for no limit.
    pub bytes_per_second: u64,
    /// The number of containers whose replicas share a failure domain, or are all in one node or
    /// rack although there are more.
    #[serde(default)]
    pub misplaced: u64,
    /// The number of `unhealthy` containers that cannot be repaired: some data is intact on no
    /// reachable replica, or there is no node for a new one.
    #[serde(default)]
    pub beyond_repair: u64,
    /// What the datanodes' reports confirm of the containers' replicas.
    #[serde(default)]
    pub redundancy: Redundancy,
    /// How far missing replicas and shards are restored. `None` unless that is under way.
    #[serde(default)]
    pub rebuild: Option<RebuildProgress>,
}

/// How far a rebuild has come, since it began or since SCM's leader changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RebuildProgress {
    /// The number of containers that are whole again.
    pub done: u64,
    /// That number, and the containers that wait.
    pub total: u64,
    /// The milliseconds that the rest takes at the speed so far. `None` while nothing is copied.
    pub left_ms: Option<u64>,
}

/// Numbers of containers, by what the datanodes' reports confirm of their replicas.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Redundancy {
    /// Those that have enough replicas only if datanodes that do not report still hold theirs.
    pub unconfirmed: u64,
    /// Those with one VALID replica, which no other one can repair.
    pub single: u64,
    /// Those with several VALID replicas.
    pub replicated: u64,
    /// Those that should have several replicas, of which fewer than two are confirmed.
    #[serde(default)]
    pub below_two: u64,
    /// Those with replicas on several disks of one node, and on fewer than three nodes.
    #[serde(default)]
    pub sharing_node: u64,
    /// Those whose type is [`Replication::One`]. They lack replicas if the store's default is three.
    #[serde(default)]
    pub single_by_default: u64,
    /// Whether SCM is still checking containers, as after an election or a change of datanodes. All
    /// counts of containers may then be too low.
    #[serde(default)]
    pub is_scan_incomplete: bool,
}

/// Asks for a summary of SCM's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GetScmOverview {}

/// The answer to [`GetScmOverview`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ScmOverview {
    /// The number of open containers.
    pub open: u64,
    /// The number of containers that are being sealed.
    pub closing: u64,
    /// The number of sealed containers.
    pub closed: u64,
    /// The number of containers that are being deleted.
    pub deleting: u64,
    /// The number of leases that have not ended.
    pub leases: u64,
    /// The number of deletion transactions that some replica has not carried out yet.
    pub deletions_pending: u64,
    /// What is missing before data can be written. Empty if everything can be written.
    pub awaiting: Vec<String>,
    /// The replication types for which there are enough live datanodes, but too few
    /// of them have space for a block.
    #[serde(default)]
    pub without_room: Vec<Replication>,
    /// The kind of domain of which each holds at most one replica of a new container.
    #[serde(default)]
    pub failure_domain: FailureDomain,
    /// The replication type that each entry of `awaiting` is about.
    #[serde(default)]
    pub awaiting_types: Vec<Replication>,
    /// What an operator must do, if too few datanodes remain for the store's default replication.
    #[serde(default)]
    pub remedy: Option<String>,
    /// How long a datanode is silent before its data is rebuilt at the latest, in milliseconds:
    /// `scm.dead_after` plus `scm.repair_delay`.
    #[serde(default)]
    pub rebuild_after_ms: u64,
}

/// The answer to [`GetCoding`](crate::erasure::GetCoding).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CodingInfo {
    /// What the operator has chosen.
    pub choice: CodeChoice,
    /// The code that data with three replicas is converted to. None if it keeps its replicas.
    pub code: Option<ErasureCode>,
    /// The code that choosing `auto` again would set for the current disks and nodes. It equals `code`
    /// while any of them is dead or out of service.
    pub recommended_code: Option<ErasureCode>,
    /// Whether the store is so new that the code of `auto` still follows the disks and nodes.
    pub is_forming: bool,
    /// Why nothing is coded at present.
    pub hold: Option<String>,
    /// What is stored, for each replication type that has containers.
    pub stored: Vec<StoredData>,
    /// The number of containers that are still to be converted to the code.
    pub waiting_containers: u64,
    /// About how many bytes of data they hold.
    pub waiting_bytes: u64,
    /// The number of these containers that are being converted now.
    pub converting_containers: u64,
    /// The number of containers that the operator's last choice of the code may still convert. Newer
    /// ones are left out. Those that no datanode has reported to this leader yet are counted.
    pub requested_containers: u64,
    /// The size of the disks in service in bytes. Each file system counts once.
    pub raw_bytes: u64,
    /// Their free space in bytes.
    pub raw_free_bytes: u64,
    /// Why none of the waiting containers can be converted now. It names the first of them. While
    /// there are requested containers, only these count.
    pub blocked: Option<String>,
    /// Whether SCM is still checking containers, so that the counts may be too low.
    #[serde(default)]
    pub is_scan_incomplete: bool,
}

/// The containers of one replication type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StoredData {
    /// The type.
    pub replication: Replication,
    /// The number of containers.
    pub containers: u64,
    /// About how many bytes of data they hold.
    pub data_bytes: u64,
    /// About how many bytes that takes on all disks together, with headers and padding.
    pub raw_bytes: u64,
    /// How many disks may fail at once, whichever they are. The admin API lowers it to what the
    /// whole store survives.
    pub disk_losses: u32,
    /// The same for nodes.
    pub node_losses: u32,
    /// How many disks these containers survive by themselves, whatever becomes of the metadata.
    #[serde(default)]
    pub data_disk_losses: u32,
    /// The number of their blocks.
    #[serde(default)]
    pub blocks: u64,
}

// OM.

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
}

/// The clock of OM's leader, and the times that disagree with it. [`ConfirmTime`] clears them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ClockReport {
    /// What the clock says.
    pub now_ms: UnixMs,
    /// The time by which locks and rules are judged, if it is earlier.
    pub judged_ms: Option<UnixMs>,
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
    /// The answer begins with the block that contains this byte of the object.
    pub from: u64,
    /// The S3 id of the version. None: the current one.
    #[serde(default)]
    pub version_id: Option<String>,
}

/// The answer to [`WhereKey`].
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

/// The answer to [`ListContainerKeys`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerKeys {
    /// The blocks in the order of their ids.
    pub blocks: Vec<ContainerKey>,
    /// Whether more follow.
    pub is_truncated: bool,
}

// Damaged data and the keys that need it.

/// Lists live blocks that datanodes cannot read at the moment, in ascending order. SCM answers
/// this.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListUnreadableBlocks {
    /// Only blocks after this one. None begins with the first.
    pub after: Option<BlockId>,
    /// The maximum number of blocks, up to [`PAGE_MAX`].
    pub max: u32,
    /// Which blocks to list.
    #[serde(default)]
    pub scope: DamageScope,
}

/// Which blocks [`ListUnreadableBlocks`] lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum DamageScope {
    /// Those that no reachable replica can read.
    #[default]
    AllReplicas,
    /// Those that some replicas cannot read, but not all.
    SomeReplicas,
    /// Those that any replica cannot read, in the containers that still need this datanode.
    Needing(DatanodeId),
}

/// Lists the keys that need these blocks. Blocks that no key needs are missing
/// in the answer. OM answers this.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListKeysOfBlocks {
    /// The blocks, at most [`PAGE_MAX`].
    pub blocks: Vec<BlockId>,
}

/// A key that needs a block.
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

    /// Returns the number of all things.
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

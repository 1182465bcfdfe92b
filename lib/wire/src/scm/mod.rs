//! Calls of the Storage Container Manager (SCM), which manages containers and datanodes.
//!
//! Each container belongs to the OM group that its id names. "OM" means that group here.

pub mod operator;

use std::collections::{BTreeMap, BTreeSet};
use std::iter::Sum;

use serde::{Deserialize, Serialize};

use crate::call::service_calls;
use crate::clock::UnixMs;
use crate::cluster::group::{GetGroup, GroupInfo, MembershipChange, TransferLeadership};
use crate::cluster::node::{ListNodes, NodeInfo, RegisterNode, RemoveNode, UnregisterNode};
use crate::cluster::recovery::{GroupReply, GroupRequest, OmEra};
use crate::cluster::upgrade::{
    FeatureLevel, GetFeatureLevel, ListProcesses, ProcessInfo, RaiseFeatureLevel, ReportProcess,
    ReportReply,
};
use crate::cluster::worker::{ListPausedWorkers, ListWorkers, NodeWorkers, PauseWorker};
use crate::ids::{
    BlockId, ClusterId, ContainerId, DatanodeId, Generation, LeaseId, LocalId, OmGroupId,
};
use crate::scm::operator::{
    CloseContainer, CodingInfo, ContainerDetails, DatanodeInfo, GetContainers, GetRepair,
    GetScmOverview, ListContainers, ListDatanodes, ListPipelines, ListUnreadableBlocks,
    PipelineInfo, RepairInfo, ScmOverview, SetDatanode,
};
use crate::storage::block::{
    BlockToken, ContainerLocation, DatanodeAddress, Pipeline, ReplicaLocation, Replication,
    TokenKey,
};
use crate::storage::domain::SetFailureDomain;
use crate::storage::erasure::{GetCoding, SetCoding, Shard, WriteCoding};
use crate::storage::health::{DiskFigures, ProbeTargets, ReportLinks};
use crate::storage::reconcile::{
    ConfirmRestore, GetRestoreUnconfirmed, OrphanCandidates, TakeOrphanCandidates, UnlistedBlocks,
};
use crate::storage::scrub::{GetScrubRequest, ScrubReport, StartScrub};

/// The state of a container. Apart from [`Self::Standby`], it only moves forward in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum ContainerState {
    /// New blocks can be written.
    Open,
    /// No new blocks can be written. The replicas are being sealed.
    Closing,
    /// Every VALID replica is durably sealed.
    Closed,
    /// OM has declared the container empty. Its replicas are being deleted.
    Deleting,
    /// The container is deleted. Its row is kept, so that SCM still knows the id.
    Deleted,
    /// Another container serves the same blocks. This one is being coded, or has been. Operators see
    /// only the one that serves.
    Standby,
}

/// OM asks for a range of block ids.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantLease {
    /// The replication type of the keys to write.
    pub replication: Replication,
    /// The number that OM gave this request. A retry with the same number returns the same lease.
    pub request: u64,
    /// Containers that should not be used, because OM already has leases in them or their datanodes
    /// rejected a write.
    pub avoid: Vec<ContainerId>,
    /// See [`TakeLoan::avoid_datanodes`](crate::om::TakeLoan::avoid_datanodes).
    #[serde(default)]
    pub avoid_datanodes: Vec<DatanodeId>,
    /// See [`TakeLoan::held`](crate::om::TakeLoan::held).
    #[serde(default)]
    pub held: Vec<ContainerId>,
    /// See [`TakeLoan::full_datanodes`](crate::om::TakeLoan::full_datanodes).
    #[serde(default)]
    pub full_datanodes: Vec<DatanodeId>,
    /// See [`TakeLoan::keeps_width`](crate::om::TakeLoan::keeps_width).
    #[serde(default)]
    pub keeps_width: bool,
    /// The caller's group.
    #[serde(default, skip_serializing_if = "OmGroupId::is_first")]
    pub group: OmGroupId,
}

/// A range of block ids in one open container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names say it all")]
pub struct Lease {
    pub id: LeaseId,
    pub container: ContainerId,
    /// The generation of its replicas.
    pub generation: Generation,
    /// The first id.
    pub first: LocalId,
    /// The number of ids.
    pub count: u64,
    /// The datanodes to which the container is written.
    pub pipeline: Pipeline,
}

/// OM compares its leases with those of SCM. It does this regularly.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncLeases {
    /// All leases that have not ended according to OM.
    pub held: Vec<LeaseId>,
    /// Leases that have ended according to OM's log. SCM logs their end too.
    pub ended: Vec<LeaseId>,
    /// The caller's group.
    #[serde(default)]
    pub group: OmGroupId,
    /// Whether the group's block lists may be incomplete, because its metadata was recovered or is
    /// suspected of a rollback, and no operator has confirmed it. Group 0 sets this only in the
    /// second case, because SCM is recovered and confirmed together with it.
    pub is_unconfirmed: bool,
    /// The store's default replication. Only group 0 reports it, and not while it is about to
    /// change.
    pub default_replication: Option<Replication>,
}

/// The response to [`SyncLeases`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeasesSynced {
    /// The leases in `held` that OM must end, because their container is no longer
    /// open or SCM does not know them.
    pub end: Vec<LeaseId>,
    /// Leases that SCM granted but OM does not know, because the response was lost. OM ends them by
    /// sending them in `ended`.
    pub unknown_to_om: Vec<LeaseId>,
    /// The current keys for block tokens.
    pub token_keys: Vec<TokenKey>,
    /// Whether a datanode is short of space. Deleted blocks should then be freed soon.
    #[serde(default)]
    pub is_space_short: bool,
    /// The lists of live blocks that SCM waits for. OM sends each as a [`LiveBlockList`].
    #[serde(default)]
    pub wanted_lists: Vec<BlockListRequest>,
    /// Whether SCM has never granted the group a lease, so that no datanode has a block of it.
    #[serde(default)]
    pub is_unused: bool,
    /// The number of datanodes in service, whether or not they are running.
    pub datanodes: u32,
    /// Containers that OM should reconcile soon, because a shard may have missed deletions.
    pub to_reconcile: Vec<ContainerId>,
    /// The erasure coding of large uploads. `None` if they are replicated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub coding: Option<WriteCoding>,
}

/// OM passes deleted blocks to SCM, after a grace period for reads in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogDeletions {
    /// The number of this batch, which increases. Idempotent.
    pub batch: u64,
    /// The blocks.
    pub blocks: Vec<BlockId>,
    /// The caller's group.
    #[serde(default, skip_serializing_if = "OmGroupId::is_first")]
    pub group: OmGroupId,
}

/// Asks where containers are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocateContainers {
    /// The containers. Those that do not exist are omitted from the response.
    pub containers: Vec<ContainerId>,
}

/// Deletes a container that OM has declared empty. OM uses no lease of it and commits no block in
/// it any more. Idempotent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetireContainer {
    /// The container.
    pub container: ContainerId,
    /// The caller's group.
    #[serde(default, skip_serializing_if = "OmGroupId::is_first")]
    pub group: OmGroupId,
}

/// Gives three replicas to a container of the type [`Replication::PinnedOne`], because an object in
/// it should have them. Idempotent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnpinContainer {
    /// The container.
    pub container: ContainerId,
}

/// Lists closed containers that contain little data. OM checks whether they are empty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListRetirable {
    /// Only containers with higher ids than this.
    pub after: ContainerId,
    /// The maximum number of containers.
    pub max: u32,
    /// The caller's group.
    #[serde(default, skip_serializing_if = "OmGroupId::is_first")]
    pub group: OmGroupId,
}

/// The maximum number of live blocks in a [`CheckBlocks`]. A datanode looks them up in one batch.
pub const CHECKED_BLOCKS_MAX: usize = 16_384;

/// OM sends SCM the list of a container's live blocks, which SCM forwards to the datanodes that
/// hold the container. The response says only whether SCM knows the container.
///
/// Each datanode compares the list with its replica. It reports listed blocks that it lacks in
/// [`ReplicaReport::unreadable`], and blocks that it has but OM did not list in [`UnlistedBlocks`].
/// This finds data that was lost unnoticed, for example when restored metadata refers to blocks
/// that were deleted after the backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckBlocks {
    /// The container.
    pub container: ContainerId,
    /// The lowest id that the list covers.
    pub first: LocalId,
    /// The highest id that the list covers.
    pub last: LocalId,
    /// All live blocks in this range, as ascending runs of (first id, count). At most
    /// [`CHECKED_BLOCKS_MAX`] blocks.
    pub live: Vec<(LocalId, u32)>,
}

impl CheckBlocks {
    /// Returns the ids of the live blocks in ascending order, but not more than
    /// [`CHECKED_BLOCKS_MAX`].
    pub fn live_ids(&self) -> impl Iterator<Item = LocalId> + '_ {
        let ids = self.live.iter().flat_map(|(first, count)| {
            (first.0..first.0.saturating_add(u64::from(*count))).map(LocalId)
        });
        ids.take(CHECKED_BLOCKS_MAX)
    }
}

/// SCM asks OM for a container's live blocks. The remaining replicas must read these blocks
/// successfully before SCM drops a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockListRequest {
    /// The container.
    pub container: ContainerId,
    /// The lowest id that the list must cover. OM decides where it ends.
    pub first: LocalId,
    /// An id that the response must echo.
    pub request_id: u64,
}

/// OM answers a [`BlockListRequest`], from a linearizable view.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveBlockList {
    /// See [`BlockListRequest::request_id`].
    pub request_id: u64,
    /// The blocks. The last list of a container covers the highest possible id.
    pub blocks: CheckBlocks,
    /// The caller's group.
    #[serde(default, skip_serializing_if = "OmGroupId::is_first")]
    pub group: OmGroupId,
}

/// A datanode answers [`DatanodeAction::ReadBack`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names say it all")]
pub struct BlocksReadBack {
    pub datanode: DatanodeId,
    pub container: ContainerId,
    /// The generation of the replica that was read.
    pub generation: Generation,
    /// The request id of the command.
    pub request_id: u64,
    /// All listed blocks that are missing or corrupt. The others were read from disk and verified.
    pub unreadable: Vec<LocalId>,
    /// The partly corrupt blocks, each with the numbers of its intact chunks.
    pub intact_chunks: Vec<(LocalId, Vec<u32>)>,
}

/// Adds the caller's era (recovery epoch) to each call of a secondary OM group that was ever
/// recovered. An unwrapped call belongs to the group's first era.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallInEra {
    /// The caller.
    pub era: OmEra,
    /// The call, which must be safe to retry.
    pub request: Box<ScmRequest>,
}

service_calls! {
    /// A request to SCM and the type of its response.
    trait ScmCall;
    /// All requests to SCM.
    enum ScmRequest;
    /// All responses of SCM.
    enum ScmReply;
    once GrantLease => Lease,
    once SyncLeases => LeasesSynced,
    once LogDeletions => (),
    read LocateContainers => Vec<ContainerLocation>,
    once RetireContainer => (),
    once UnpinContainer => (),
    read ListRetirable => Vec<ContainerId>,
    once RegisterDatanode => RegistrationReply,
    once Heartbeat => HeartbeatReply,
    read GetGroup => GroupInfo,
    change MembershipChange => (),
    change TransferLeadership => (),
    read ListDatanodes => Vec<DatanodeInfo>,
    change SetDatanode => (),
    read ListContainers => Vec<ContainerDetails>,
    read GetContainers => Vec<ContainerDetails>,
    change CloseContainer => (),
    read ListPipelines => Vec<PipelineInfo>,
    read GetRepair => RepairInfo,
    change StartScrub => u64,
    read GetScrubRequest => u64,
    read GetScmOverview => ScmOverview,
    read CheckBlocks => bool,
    read ListUnreadableBlocks => Vec<BlockId>,
    once UnlistedBlocks => (),
    once TakeOrphanCandidates => OrphanCandidates,
    read GetRestoreUnconfirmed => bool,
    once ConfirmRestore => bool,
    once LiveBlockList => (),
    once BlocksReadBack => (),
    read ListWorkers => Vec<NodeWorkers>,
    read ListPausedWorkers => BTreeSet<String>,
    change PauseWorker => (),
    change SetFailureDomain => (),
    once ReportLinks => ProbeTargets,
    once ReportProcess => ReportReply,
    read ListProcesses => Vec<ProcessInfo>,
    read GetFeatureLevel => FeatureLevel,
    once RaiseFeatureLevel => (),
    change SetCoding => (),
    read GetCoding => CodingInfo,
    once GroupRequest => GroupReply,
    once CallInEra => Box<ScmReply>,
    change RegisterNode => (),
    change RemoveNode => (),
    change UnregisterNode => (),
    read ListNodes => Vec<NodeInfo>,
}

impl ScmRequest {
    /// Returns the call without its [`CallInEra`].
    pub fn bare(&self) -> &Self {
        if let Self::CallInEra(call) = self { &call.request } else { self }
    }

    /// Returns the caller, if the call names an OM group.
    pub const fn om_era(&self) -> Option<OmEra> {
        match self {
            Self::CallInEra(call) => Some(call.era),
            Self::GrantLease(GrantLease { group, .. })
            | Self::SyncLeases(SyncLeases { group, .. })
            | Self::LogDeletions(LogDeletions { group, .. })
            | Self::RetireContainer(RetireContainer { group, .. })
            | Self::ListRetirable(ListRetirable { group, .. })
            | Self::LiveBlockList(LiveBlockList { group, .. })
            | Self::TakeOrphanCandidates(TakeOrphanCandidates { group }) => {
                Some(OmEra { group: *group, floor: 0 })
            }
            _ => None,
        }
    }
}

/// A datanode registers and reports all its replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterDatanode {
    /// The cluster its disks belong to.
    pub cluster: ClusterId,
    /// Its id and address.
    pub datanode: DatanodeAddress,
    /// The node that it belongs to. A standalone server has no id.
    pub owner: Option<crate::ids::NodeId>,
    /// A random number chosen at each start, so that SCM can ignore delayed messages from before
    /// it.
    pub startup_id: u64,
    /// Its disks.
    pub disks: Vec<DiskReport>,
    /// All its replicas.
    pub replicas: Vec<ReplicaReport>,
    /// Its name in the configuration, for display.
    #[serde(default)]
    pub node: String,
    /// Its rack. The replicas of a container are placed in different racks if there are several.
    #[serde(default)]
    pub rack: String,
    /// The datanode's wall-clock time, or 0 if unknown. SCM rejects a datanode with a large clock
    /// skew, because it would expire block tokens too early or too late.
    #[serde(default)]
    pub now_ms: UnixMs,
    /// The number of this report since the datanode's start, or 0 if unknown. SCM ignores reports
    /// that arrive after a newer one.
    #[serde(default)]
    pub sequence: u64,
}

/// The response to [`RegisterDatanode`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegistrationReply {
    /// The keys that verify block tokens.
    pub token_keys: Vec<TokenKey>,
    /// The time between heartbeats in milliseconds.
    pub heartbeat_interval_ms: u64,
    /// The first commands to carry out.
    pub commands: Vec<DatanodeCommand>,
}

/// A datanode's periodic report. It contains the changes since the last one that SCM acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names say it all")]
pub struct Heartbeat {
    pub datanode: DatanodeId,
    /// See [`RegisterDatanode::startup_id`].
    pub startup_id: u64,
    pub disks: Vec<DiskReport>,
    /// The replicas that have changed.
    pub replicas: Vec<ReplicaReport>,
    /// Whether replicas have changed. SCM does not use this.
    pub is_urgent: bool,
    /// See [`RegisterDatanode::now_ms`].
    #[serde(default)]
    pub now_ms: UnixMs,
    /// See [`RegisterDatanode::sequence`].
    #[serde(default)]
    pub sequence: u64,
}

/// The response to [`Heartbeat`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeartbeatReply {
    /// Whether the datanode must register again, because SCM does not know its startup id.
    pub register_again: bool,
    /// The keys that verify block tokens.
    pub token_keys: Vec<TokenKey>,
    /// The commands to carry out.
    pub commands: Vec<DatanodeCommand>,
    /// The number of the latest [`StartScrub`], or 0 if none is known.
    #[serde(default)]
    pub scrub_request: u64,
}

/// The state of a datanode's disk.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DiskReport {
    /// The disk's directory in the datanode's configuration.
    pub path: String,
    /// The size of its file system in bytes.
    pub capacity_bytes: u64,
    /// The free space in bytes.
    pub available_bytes: u64,
    /// Whether it is out of service after an error. `figures` tells whether it is still read.
    pub is_failed: bool,
    /// When it was last verified, and what was repaired on it.
    #[serde(default)]
    pub scrub: ScrubReport,
    /// About how many bytes deleted blocks still take, if its file system cannot punch holes. None
    /// if it can.
    #[serde(default)]
    pub unreclaimed_bytes: Option<u64>,
    /// Bytes per second of blocks and copies that it has written in the last few seconds.
    #[serde(default)]
    pub write_rate: u64,
    /// The same for reads, which include those of long blocks from the page cache.
    #[serde(default)]
    pub read_rate: u64,
    /// Names its file system among those of all machines. Disks with the same name share their
    /// space. None if it is not known.
    #[serde(default)]
    pub file_system: Option<String>,
    /// What its health is judged by.
    #[serde(default)]
    pub figures: DiskFigures,
}

/// The size and the free space of disks, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RawSpace {
    /// The size.
    pub capacity_bytes: u64,
    /// The free space.
    pub available_bytes: u64,
}

impl Sum for RawSpace {
    fn sum<I: Iterator<Item = Self>>(spaces: I) -> Self {
        spaces.fold(Self::default(), |sum, space| Self {
            capacity_bytes: sum.capacity_bytes.saturating_add(space.capacity_bytes),
            available_bytes: sum.available_bytes.saturating_add(space.available_bytes),
        })
    }
}

/// Returns each disk's share of its file system, so that a sum counts every file system once.
pub fn space_shares(disks: Vec<&DiskReport>) -> impl Iterator<Item = RawSpace> {
    let mut sharers: BTreeMap<&String, u64> = BTreeMap::new();
    for name in disks.iter().copied().filter_map(|disk| disk.file_system.as_ref()) {
        *sharers.entry(name).or_default() += 1;
    }

    disks.into_iter().map(move |disk| {
        let count = disk.file_system.as_ref().map_or(1, |name| sharers[name]);
        RawSpace {
            capacity_bytes: disk.capacity_bytes / count,
            available_bytes: disk.available_bytes / count,
        }
    })
}

/// The generation that a datanode reports if it cannot read the replica's real
/// one. Real generations begin at 1.
pub const GENERATION_UNKNOWN: Generation = Generation(0);

/// The state of a datanode's replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names say it all")]
pub struct ReplicaReport {
    pub container: ContainerId,
    /// The generation of the replica, or [`GENERATION_UNKNOWN`].
    pub generation: Generation,
    pub replication: Replication,
    /// Whether it is durably sealed. A sealed replica accepts no new blocks.
    pub is_sealed: bool,
    /// The length of the written part of its file in bytes. The next block would begin there.
    pub written_bytes: u64,
    /// The total length of its live blocks in bytes.
    pub used_bytes: u64,
    /// The number of blocks in its index.
    pub block_count: u64,
    /// The last deletion transaction that it has made durable.
    pub deletion_done: u64,
    /// Whether it is damaged.
    pub is_unhealthy: bool,
    /// Whether it is complete, being copied, deleted or lost.
    #[serde(default)]
    pub condition: ReplicaCondition,
    /// The disk that contains it, as in [`DiskReport::path`].
    #[serde(default)]
    pub disk: String,
    /// The blocks that cannot be read from this replica, because they are damaged or missing. Only
    /// the first [`UNREADABLE_BLOCKS_MAX`], in ascending order.
    #[serde(default)]
    pub unreadable: Vec<LocalId>,
    /// What SCM needs to decide on repairs.
    #[serde(default)]
    pub repair: RepairReport,
    /// Which shard it is, if its container is coded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard: Option<Shard>,
}

/// The part of a [`ReplicaReport`] that concerns repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RepairReport {
    /// The wrapping sum of the digests of all blocks. Replicas with the same blocks have the same
    /// sum.
    pub digest_sum: u64,
    /// Whether the replica must be replaced by a new copy, because the damage is outside the blocks
    /// or the disk has no space for a repair.
    pub needs_replacement: bool,
    /// The input hash of the last [`DatanodeAction::RepairReplica`] that did all that was possible,
    /// or 0 if there was none since the datanode's start.
    pub finished_input_hash: u64,
    /// The number of blocks that repairs have improved or found intact since the datanode's start.
    pub changed_blocks: u64,
}

/// The maximum number of unreadable blocks that a datanode remembers for a replica.
pub const UNREADABLE_BLOCKS_MAX: usize = 1000;

/// The condition of a replica on a datanode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum ReplicaCondition {
    /// It is durable and completely written or copied.
    #[default]
    Whole,
    /// It is being copied. It cannot be read, and a restart deletes it.
    Copying {
        /// The number of bytes received, plus the number of these bytes that were read back to
        /// verify them. So it can reach twice the replica's size. It grows as long as the copy
        /// makes progress.
        received_bytes: u64,
    },
    /// It is copied, durable, and verified by reading it back from the disk. SCM may make it VALID.
    CopyVerified,
    /// The copy failed, for example because the source was gone or the disk was
    /// full. SCM may start another one.
    CopyFailed,
    /// It was deleted on command. The datanode reports this until SCM has logged it.
    Dropped,
    /// Its disk has failed or its file is unreadable.
    Lost,
}

/// A command from SCM to a datanode. A datanode rejects commands for another generation of the
/// replica, and commands from an earlier Raft term.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names say it all")]
pub struct DatanodeCommand {
    pub container: ContainerId,
    /// The generation of the replica.
    pub generation: Generation,
    /// The Raft term of the SCM leader that sent the command.
    pub term: u64,
    pub action: DatanodeAction,
    /// Which shard the replica is, if its container is coded and the command may create it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard: Option<Shard>,
}

/// What a [`DatanodeCommand`] tells a datanode to do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DatanodeAction {
    /// Seal the replica durably.
    Close,
    /// Delete these blocks, and report `transaction` as done when this is durable.
    DeleteBlocks {
        /// The number of this deletion transaction. Each container has its own numbers.
        transaction: u64,
        /// The blocks to delete.
        blocks: Vec<LocalId>,
        /// Every replica has reported the transactions up to this number as done, and SCM has
        /// forgotten them. A datanode that had to rebuild its index has lost its own number and
        /// continues from this one.
        #[serde(default)]
        purged: u64,
    },
    /// Delete the replica, which SCM has logged as DELETING. A replica with a lower generation than
    /// the command's is deleted too, but one with a higher generation is kept.
    DeleteReplica,
    /// Copy all that is intact of the sealed replica on `source`. The copy gets the generation
    /// [`DatanodeCommand::generation`]. SCM has logged it as COPYING. A retry has no effect while
    /// the copy is in progress or complete.
    CopyReplica {
        /// The datanode that has the replica.
        source: DatanodeAddress,
        /// The generation of the replica there.
        source_generation: Generation,
        /// Permission to copy it. The token's operation is `CopyReplica`.
        token: BlockToken,
        /// The maximum speed in bytes per second, or 0 for no limit.
        bytes_per_second: u64,
    },
    /// Check whether these blocks are here, and report those that are missing.
    CheckBlocks(CheckBlocks),
    /// Read these blocks of a CLOSED container from the disk, and answer with [`BlocksReadBack`].
    ReadBack {
        /// An id that the response must echo.
        request_id: u64,
        /// The blocks.
        blocks: CheckBlocks,
    },
    /// Rewrite the blocks that this sealed replica lacks or cannot read.
    RepairReplica(RepairCommand),
    /// Compute the shard [`DatanodeCommand::shard`] from other replicas. Otherwise this is like
    /// [`Self::CopyReplica`].
    BuildShard(BuildShardCommand),
}

/// The arguments of [`DatanodeAction::BuildShard`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuildShardCommand {
    /// Where to read the blocks. If the sources are shards of the same container, blocks that
    /// cannot be decoded are recorded as missing. Otherwise this is a conversion that will delete
    /// the sources, so every block must be readable.
    pub sources: ContainerLocation,
    /// Permission to read the sources. The token's operation is `CopyReplica`.
    pub token: BlockToken,
    /// The maximum speed in bytes per second, or 0 for no limit.
    pub bytes_per_second: u64,
}

/// The arguments of [`DatanodeAction::RepairReplica`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairCommand {
    /// A hash of everything that the outcome depends on, which the datanode reports as
    /// [`RepairReport::finished_input_hash`]. It is never 0.
    pub input_hash: u64,
    /// The other VALID replicas that can be reached.
    pub sources: Vec<RepairSource>,
    /// Permission to fetch from them. The token's operation is `CopyReplica`.
    pub token: BlockToken,
    /// SCM has discarded the deletion transactions up to this number. A source counts as having
    /// applied them, because it may have lost its own number together with its index.
    pub purged: u64,
    /// The maximum speed in bytes per second, or 0 for no limit.
    pub bytes_per_second: u64,
}

/// A replica from which a repair may take chunks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairSource {
    /// Where it is.
    pub replica: ReplicaLocation,
    /// Whether its set of blocks differs from that of the replica under repair, according to the
    /// sums of their digests.
    pub has_other_blocks: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::Message;

    /// Fields are encoded by position, so only the last ones may be left out.
    #[test]
    fn an_unconfirmed_sync_of_the_first_group_can_be_decoded() {
        let request =
            ScmRequest::from(SyncLeases { is_unconfirmed: true, ..SyncLeases::default() });
        assert_eq!(ScmRequest::decode(&request.encode()).unwrap(), request);
    }
}

//! The commands in SCM's Raft log.
//!
//! Variants are serialized by name, so they must not be renamed. Fields may only be appended. A
//! command carries any timestamp or random choice that it needs, so that applying it is
//! deterministic. A `group` field identifies the OM group that requested the command.

use serde::{Deserialize, Serialize};
use wire::clock::UnixMs;
use wire::cluster::node::RegisterNode;
use wire::cluster::recovery::OmEra;
use wire::cluster::worker::PauseWorker;
use wire::ids::{ContainerId, DatanodeId, Generation, LeaseId, LocalId, NodeId, OmGroupId};
use wire::message_pack;
use wire::storage::block::{DatanodeAddress, Replication};
use wire::storage::domain::FailureDomain;
use wire::storage::erasure::{ErasureCode, Shard, is_first};

use crate::schema::{CodingPolicy, DiskRow, Formation, OperationalState};

/// One logged command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Grants a lease, and opens a container for it if necessary.
    GrantLease(GrantLease),
    /// Removes leases whose end OM has logged.
    ReturnLeases(ReturnLeases),
    /// Moves containers from OPEN to CLOSING, after which they get no more leases.
    CloseContainers(CloseContainers),
    /// Marks a container CLOSED, because its replicas have reported that they are sealed.
    SealContainer(SealContainer),
    /// Logs a part of OM's batch of freed blocks.
    LogDeletions(LogDeletions),
    /// Purges the deletion transactions that all replicas have durably applied.
    PassDeletions(PassDeletions),
    /// Records a datanode that has registered.
    RegisterDatanode(RegisterDatanode),
    AddTokenKey(AddTokenKey),
    /// Deletes a container that OM has declared empty.
    RetireContainer(RetireContainer),
    /// Marks replicas as INVALID, because they may lack blocks.
    InvalidateReplicas(InvalidateReplicas),
    /// Adds a COPYING replica, which starts a copy.
    BeginCopy(BeginCopy),
    /// Makes a verified copy VALID.
    EndCopy(EndCopy),
    /// Marks replicas for deletion.
    DeleteReplicas(DeleteReplicas),
    /// Removes the rows of replicas that are gone.
    ForgetReplicas(ForgetReplicas),
    /// Raises containers from one replica to three.
    RaiseContainers(RaiseContainers),
    /// Sets the state that operators want for a datanode.
    SetDatanode(SetDatanode),
    /// Removes a datanode that will not return.
    ForgetDatanode(ForgetDatanode),
    /// Records a datanode's file of a container as an INVALID replica, so that it is not deleted
    /// without a read-back.
    KeepReplica(KeepReplica),
    /// Makes an INVALID replica VALID, because it has the last copy of a block.
    ReinstateReplica(ReinstateReplica),
    /// Resets the state machine's time after the wall clock was set back.
    SetClockBack(UnixMs),
    /// Pauses or resumes a background worker in all processes.
    PauseWorker(PauseWorker),
    /// Records replicas that are newer than the rows of a restored backup.
    AdoptReplicas(AdoptReplicas),
    /// Allows deletions and moves to resume after a restore.
    ConfirmRestore,
    /// Requests a scrub of all disks, and records the time of the request.
    StartScrub(UnixMs),
    /// Sets the failure domain: disk, node or rack.
    SetFailureDomain(SetFailureDomain),
    /// Sets the cluster's erasure code.
    SetCoding(CodingPolicy),
    /// Starts converting a sealed container to a new, erasure-coded container.
    BeginCoding(BeginCoding),
    /// Completes a conversion: the new container serves the blocks, and the source replicas are
    /// deleted.
    EndCoding(EndCoding),
    /// Makes a STANDBY container the serving one, and puts the previous one on STANDBY.
    ActivateContainer(ContainerId),
    /// Deletes the replicas of a container on STANDBY.
    DiscardStandby(ContainerId),
    /// Starts reconstructing a shard from the other shards.
    RebuildShard(RebuildShard),
    /// [`Self::PassDeletions`] for several containers.
    PassManyDeletions(Vec<PassDeletions>),
    /// Performs one step of handling the recovery of an OM group other than group 0.
    BeginOmEra(BeginOmEra),
    /// Creates or updates the record of a node.
    RegisterNode(RegisterNode),
    /// Marks a node as removed.
    RemoveNode(NodeId),
    /// Records the next phase of the store's formation.
    AdvanceFormation(AdvanceFormation),
    /// Deletes the record of a node that owns no datanode.
    UnregisterNode(NodeId),
    /// Raises containers to three replicas although they were created with one by choice.
    UnpinContainers(RaiseContainers),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AdvanceFormation {
    /// The phase that the leader saw. In any other, the command is outdated and changes nothing.
    pub(crate) from: Option<Formation>,
    pub(crate) to: Formation,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BeginOmEra {
    pub(crate) era: OmEra,
    /// The first deletion transaction that it cancels.
    pub(crate) from: (ContainerId, u64),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BeginCoding {
    /// The source: the container that currently serves the blocks.
    pub(crate) container: ContainerId,
    pub(crate) code: ErasureCode,
    /// One datanode for each shard.
    pub(crate) members: Vec<DatanodeId>,
    /// The last deletion transaction, which all readable replicas of the source have applied.
    pub(crate) last_deletion: u64,
    pub(crate) now_ms: UnixMs,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EndCoding {
    /// The erasure-coded container that the conversion has built.
    pub(crate) container: ContainerId,
    /// The shards that are verified and have the same number of blocks.
    pub(crate) shards: Vec<(DatanodeId, Generation)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RebuildShard {
    pub(crate) container: ContainerId,
    pub(crate) index: u8,
    pub(crate) target: DatanodeId,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SetFailureDomain {
    pub(crate) domain: FailureDomain,
    /// Applies only if no domain was logged before, so that it never undoes an operator's choice.
    pub(crate) is_automatic: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GrantLease {
    pub(crate) request: u64,
    pub(crate) replication: Replication,
    /// The open container chosen, if one fits.
    pub(crate) container: Option<ContainerId>,
    /// The members of a new container, used if `container` is absent or no longer open. Empty if
    /// there are too few.
    pub(crate) members: Vec<DatanodeId>,
    pub(crate) count: u64,
    pub(crate) now_ms: UnixMs,
    #[serde(default, skip_serializing_if = "OmGroupId::is_first")]
    pub(crate) group: OmGroupId,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReturnLeases {
    pub(crate) leases: Vec<LeaseId>,
    #[serde(default, skip_serializing_if = "OmGroupId::is_first")]
    pub(crate) group: OmGroupId,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CloseContainers {
    pub(crate) containers: Vec<ContainerId>,
    pub(crate) now_ms: UnixMs,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SealContainer {
    pub(crate) container: ContainerId,
    /// The replicas that have reported that they are sealed.
    pub(crate) sealed: Vec<(DatanodeId, Generation)>,
}

/// Blocks of one container, to become one deletion transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeletionPart {
    pub(crate) container: ContainerId,
    pub(crate) blocks: Vec<LocalId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogDeletions {
    pub(crate) batch: u64,
    pub(crate) fingerprint: u64,
    /// This command's place in the batch, from 0.
    pub(crate) part: u32,
    pub(crate) deletions: Vec<DeletionPart>,
    #[serde(default, skip_serializing_if = "OmGroupId::is_first")]
    pub(crate) group: OmGroupId,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PassDeletions {
    pub(crate) container: ContainerId,
    /// The last durable transaction of each replica.
    pub(crate) done: Vec<(DatanodeId, Generation, u64)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RegisterDatanode {
    pub(crate) datanode: DatanodeAddress,
    pub(crate) startup_id: u64,
    pub(crate) disks: Vec<DiskRow>,
    pub(crate) now_ms: UnixMs,
    /// Its name in the configuration.
    #[serde(default)]
    pub(crate) node: String,
    /// Its rack; empty if none was named.
    #[serde(default)]
    pub(crate) rack: String,
    /// Its node. `None` on a single server, and below feature level 6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) owner: Option<NodeId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RetireContainer {
    pub(crate) container: ContainerId,
    #[serde(default, skip_serializing_if = "OmGroupId::is_first")]
    pub(crate) group: OmGroupId,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct InvalidateReplicas {
    pub(crate) container: ContainerId,
    pub(crate) replicas: Vec<(DatanodeId, Generation)>,
    pub(crate) now_ms: UnixMs,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BeginCopy {
    pub(crate) container: ContainerId,
    /// The replica that is copied.
    pub(crate) source: (DatanodeId, Generation),
    pub(crate) target: DatanodeId,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EndCopy {
    pub(crate) container: ContainerId,
    pub(crate) datanode: DatanodeId,
    pub(crate) generation: Generation,
    /// The last deletion transaction it has made durable.
    pub(crate) deletion_done: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeepReplica {
    pub(crate) container: ContainerId,
    /// An abandoned copy, or a replica that has no row.
    pub(crate) replica: (DatanodeId, Generation),
    /// The replica's shard index, or 0 without erasure coding.
    #[serde(default, skip_serializing_if = "is_first")]
    pub(crate) index: u8,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReinstateReplica {
    pub(crate) container: ContainerId,
    pub(crate) replica: (DatanodeId, Generation),
    /// The generation of its file. After a failed copy this is not the generation of its row.
    pub(crate) stored: Generation,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeleteReplicas {
    pub(crate) container: ContainerId,
    pub(crate) replicas: Vec<(DatanodeId, Generation)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ForgetReplicas {
    pub(crate) container: ContainerId,
    pub(crate) replicas: Vec<(DatanodeId, Generation)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RaiseContainers {
    pub(crate) containers: Vec<ContainerId>,
    pub(crate) now_ms: UnixMs,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SetDatanode {
    pub(crate) datanode: DatanodeId,
    pub(crate) operational: OperationalState,
    pub(crate) maintenance_until_ms: Option<UnixMs>,
    /// The command is rejected if fewer other datanodes are in service, because the leader's safety
    /// check relied on this many.
    #[serde(default)]
    pub(crate) others_in_service: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ForgetDatanode {
    pub(crate) datanode: DatanodeId,
    /// Containers that lose their replica on this datanode. The datanode's own row is deleted by
    /// the command with `is_last`.
    pub(crate) containers: Vec<ContainerId>,
    pub(crate) is_last: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AdoptReplicas {
    pub(crate) datanode: DatanodeId,
    pub(crate) replicas: Vec<FoundReplica>,
    pub(crate) now_ms: UnixMs,
}

/// A replica as its datanode has reported it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FoundReplica {
    pub(crate) container: ContainerId,
    pub(crate) generation: Generation,
    pub(crate) replication: Replication,
    /// False if it was reported as lost.
    pub(crate) is_readable: bool,
    pub(crate) is_sealed: bool,
    pub(crate) deletion_done: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) shard: Option<Shard>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AddTokenKey {
    #[serde(with = "serde_bytes")]
    pub(crate) secret: [u8; 32],
    pub(crate) expires_ms: UnixMs,
    /// The id of the newest key that the proposer saw. The command has no effect if another key was
    /// added since, so concurrent proposals add only one.
    pub(crate) after: u32,
    pub(crate) now_ms: UnixMs,
}

impl std::fmt::Debug for AddTokenKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "AddTokenKey {{ secret: ***, expires_ms: {}, after: {}, now_ms: {} }}",
            self.expires_ms, self.after, self.now_ms
        )
    }
}

impl Command {
    pub(crate) fn encode(&self) -> Vec<u8> {
        message_pack::encode(self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, message_pack::Error> {
        message_pack::decode(bytes)
    }
}

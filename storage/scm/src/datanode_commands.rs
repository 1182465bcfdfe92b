//! Builds the commands that SCM sends to a datanode in a heartbeat response. They tell it to seal a
//! replica (make it read-only), delete blocks, or copy, repair, verify or drop (delete) a replica.
//!
//! A quorum read for every heartbeat would be expensive, so commands are derived from this SCM's
//! local rows. A deposed leader may therefore send commands based on outdated rows. This is safe
//! because each command follows from a fact that no later Raft entry reverses:
//!
//! * A container that has started closing never reopens.
//! * A logged block deletion is final, unless OM's metadata is recovered (`state::om_era`).
//! * A replica that is marked for deletion (DELETING) stays so.
//! * A *generation*, the number that identifies one copy of a container, is never reused.
//!
//! In addition, datanodes reject commands from an earlier term than the latest that they know.
//!
//! A command is repeated until a report shows its effect, so lost responses and leader changes need
//! no special handling. A heartbeat checks only the containers with a pending command for its
//! datanode, in round-robin order.
//!
//! Invariants:
//! * A replica is dropped only if it is logged as DELETING, or if it is a *stray*: a copy that SCM
//!   once created, but that the container's row no longer lists.
//! * A readable stray may hold the last good copy of a block. Unless its container is being
//!   deleted, it is therefore not dropped, but added to the row as INVALID (kept, but not read by
//!   clients).
//! * A drop command removes all generations up to the specified one from the datanode, so it is
//!   never sent if that would remove a replica that must be kept.

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};
use store::{Rows, StoreError};
use wire::ids::{ContainerId, DatanodeId, Generation, LocalId, SessionId};
use wire::limits::{BLOCK_TOKEN_LIFE_MS, LEASE_IDS};
use wire::scm::{
    BuildShardCommand, ContainerState, DatanodeAction, DatanodeCommand, GENERATION_UNKNOWN,
    RepairCommand, RepairSource, ReplicaCondition,
};
use wire::storage::block::{BlockClaim, BlockOperation, BlockToken, ReplicaLocation, TokenKey};
use wire::storage::erasure::Shard;

use crate::command::Command;
use crate::containers::ContainerView;
use crate::deletion::transactions::{DeletionBudget, deletion_commands, lagging_report};
use crate::nodes::{ClusterView, DatanodeCommandKind, Fleet, StoredReplicaId};
use crate::replication::Activity;
use crate::replication::activity::{CommandVisit, DatanodeCommandClass};
use crate::replication::block_repair::due_repair;
use crate::replication::unlisted::keep_unlisted;
use crate::schema::{ContainerRow, META, ReplicaRow, ReplicaState, container, load, meta};
use crate::state::{address, location, serving};

/// Maximum number of containers that a heartbeat checks per class of commands.
const HEARTBEAT_VISITS_MAX: usize = 128;
/// Maximum number of commands sent to a datanode per heartbeat, besides deletion transactions.
const HEARTBEAT_COMMANDS_MAX: usize = 64;
/// Maximum number of unlisted replicas that one heartbeat adds to the rows. Each needs a Raft
/// command.
const HEARTBEAT_UNLISTED_MAX: usize = 32;

/// The commands for one heartbeat response, and the bookkeeping that results from them.
#[derive(Debug, Default)]
pub(crate) struct HeartbeatCommands {
    pub(crate) commands: Vec<DatanodeCommand>,
    /// Raft commands for replicas that the rows do not list. The caller proposes them.
    pub(crate) unlisted: Vec<Command>,
    /// The containers that were checked. The caller records them in the `Activity`.
    pub(crate) visits: Vec<CommandVisit>,
    /// Reported replicas that need no further check.
    cleared: Vec<StoredReplicaId>,
    /// Reports of deleted replicas that the rows no longer list either.
    stale: Vec<StoredReplicaId>,
    /// Reported replicas of containers that SCM never opened. They are left alone.
    pub(crate) never_opened: Vec<StoredReplicaId>,
}

/// Collects the commands for one datanode.
pub(crate) struct HeartbeatCommandBuilder<'a, R> {
    pub(crate) cluster: &'a ClusterView<'a>,
    pub(crate) rows: &'a R,
    pub(crate) activity: &'a Activity,
    pub(crate) term: u64,
    /// The key that signs permissions to copy.
    pub(crate) key: Option<&'a TokenKey>,
    pub(crate) datanode: DatanodeId,
    pub(crate) output: HeartbeatCommands,
}

impl<R: Rows> HeartbeatCommandBuilder<'_, R> {
    /// Returns the commands that are due now. The caller records them with
    /// [`record_sent_commands`].
    pub(crate) fn write(mut self) -> Result<HeartbeatCommands, StoreError> {
        if self.cluster.fleet.node(self.datanode).is_none() {
            return Ok(self.output);
        }

        for class in [
            DatanodeCommandClass::Close,
            DatanodeCommandClass::Copy,
            DatanodeCommandClass::ReadBack,
        ] {
            self.replica_commands(class)?;
        }
        self.repair_commands()?;
        self.replica_commands(DatanodeCommandClass::Drop)?;
        self.stray_commands()?;
        self.deletion_commands()?;
        Ok(self.output)
    }

    /// Returns a container's row and this datanode's replica, if a command of this class is still
    /// pending for it.
    fn visit(
        &mut self,
        class: DatanodeCommandClass,
        id: ContainerId,
    ) -> Result<Option<(ContainerRow, ReplicaRow)>, StoreError> {
        let due = container(self.rows, id)?.and_then(|row| {
            let replica = row.on(self.datanode)?.clone();
            self.activity
                .is_due(class, self.cluster.fleet, (id, &row), &replica)
                .then_some((row, replica))
        });
        self.output.visits.push((class, id, due.is_some()));
        Ok(due)
    }

    /// Adds the commands of one class that concern whole replicas.
    fn replica_commands(&mut self, class: DatanodeCommandClass) -> Result<(), StoreError> {
        let (activity, datanode) = (self.activity, self.datanode);
        for id in activity.due(datanode, class, self.cluster.now_ns).take(HEARTBEAT_VISITS_MAX) {
            if self.output.commands.len() >= HEARTBEAT_COMMANDS_MAX {
                break;
            }
            let Some((row, replica)) = self.visit(class, id)? else { continue };

            let (replica_id, shard) = ((id, replica.generation), row.shard_of(id, &replica));
            match class {
                DatanodeCommandClass::Close
                    if self.may_send(replica_id, DatanodeCommandKind::Close) =>
                {
                    self.push(replica_id, shard, DatanodeAction::Close);
                }
                DatanodeCommandClass::Drop
                    if self.may_send(replica_id, DatanodeCommandKind::Drop) =>
                {
                    self.push(replica_id, shard, DatanodeAction::DeleteReplica);
                }
                DatanodeCommandClass::Copy
                    if self.may_send(replica_id, DatanodeCommandKind::Copy) =>
                {
                    if let Some(action) = self.copy_action(id, &row, &replica)? {
                        self.push(replica_id, shard, action);
                    }
                }
                DatanodeCommandClass::ReadBack => {
                    if let Some((page, request_id, generation)) =
                        activity.read_backs.page_for(id, datanode)
                        && self
                            .may_send((id, generation), DatanodeCommandKind::ReadBack(request_id))
                    {
                        let action = DatanodeAction::ReadBack { request_id, blocks: page.clone() };
                        self.push((id, generation), None, action);
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn deletion_commands(&mut self) -> Result<(), StoreError> {
        let Self { cluster, rows, activity, datanode, term, .. } = *self;
        let Some(node) = cluster.fleet.node(datanode) else { return Ok(()) };
        let class = DatanodeCommandClass::DeleteBlocks;
        let mut budget = DeletionBudget::beside(node.awaited_deletions(cluster.now_ns));

        for id in activity.due(datanode, class, cluster.now_ns).take(HEARTBEAT_VISITS_MAX) {
            if budget.is_spent() {
                break;
            }
            // Transactions must arrive in order and without gaps, because the datanode records only
            // the last number. Send no more until the previous ones are applied or have timed out.
            if node.awaits_deletion(id, cluster.now_ns) {
                self.output.visits.push((class, id, true));
            } else if let Some((row, replica)) = self.visit(class, id)?
                && let Some(report) = lagging_report(cluster.fleet, id, &row, &replica)
            {
                let keeps = activity.read_backs.awaits_group(id, cluster.now_ns);
                let deletions =
                    deletion_commands(rows, &row, (&replica, report), term, keeps, &mut budget)?;
                self.output.commands.extend(deletions);
            }
        }
        Ok(())
    }

    fn copy_action(
        &self,
        id: ContainerId,
        row: &ContainerRow,
        replica: &ReplicaRow,
    ) -> Result<Option<DatanodeAction>, StoreError> {
        let Some(key) = self.key else { return Ok(None) };
        let at_source = replica.source.map_or(0, |(source, _)| self.activity.transfers(source));
        let bytes_per_second =
            self.bandwidth_share(at_source.max(self.activity.transfers(replica.datanode)) as u64);
        if row.is_coded() {
            return self.build_action(id, row, replica, key, bytes_per_second);
        }

        let Some((source, source_generation)) = replica.source else { return Ok(None) };
        Ok(Some(DatanodeAction::CopyReplica {
            source: address(self.rows, source)?,
            source_generation,
            token: self.fetch_token(id, row, source_generation, key),
            bytes_per_second,
        }))
    }

    /// Returns the command to build a shard, if enough of its sources can be read.
    fn build_action(
        &self,
        id: ContainerId,
        row: &ContainerRow,
        shard: &ReplicaRow,
        key: &TokenKey,
        bytes_per_second: u64,
    ) -> Result<Option<DatanodeAction>, StoreError> {
        let (source_id, source) = serving(self.rows, id, row.clone())?;
        let mut replicas: Vec<&ReplicaRow> = match source.is_coded() {
            true => ContainerView::new(self.cluster, source_id, &source)
                .readable()
                .map(|(it, _)| it.row)
                .collect(),
            // Any replica may have a block that the others lack.
            false => source.valid().collect(),
        };
        let is_copy = shard.source.is_some_and(|key| replicas.iter().any(|it| it.key() == key));
        if !is_copy && source.distinct(replicas.clone()) < source.replication.needed() {
            return Ok(None);
        }

        // The file that the shard replaces may have chunks that cannot be decoded without it.
        let older = self.cluster.fleet.stored(shard.datanode, id).filter(|older| {
            older.is_sealed
                && older.generation < shard.generation
                && older.shard() == row.shard_of(id, shard)
        });
        replicas.sort_by_key(|replica| Some(replica.key()) != shard.source);
        let replicas = replicas.into_iter().map(|replica| (replica, replica.generation));
        let replicas = replicas.chain(older.map(|older| (shard, older.generation)));
        Ok(Some(DatanodeAction::BuildShard(BuildShardCommand {
            sources: location(self.rows, source_id, &source, replicas)?,
            token: self.fetch_token(source_id, &source, shard.generation, key),
            bytes_per_second,
        })))
    }

    fn repair_commands(&mut self) -> Result<(), StoreError> {
        let Some(key) = self.key else { return Ok(()) };
        let Some(repairs) = self.activity.repairs.get(&self.datanode) else { return Ok(()) };

        // All repairs of the cluster may read from the same disk.
        let total: usize = self.activity.repairs.values().map(Vec::len).sum();
        let in_progress = total.min(self.cluster.config.repair_copies_max) as u64;

        for id in repairs.iter().copied() {
            let Some(row) = container(self.rows, id)? else { continue };
            let container = ContainerView::new(self.cluster, id, &row);
            let Some(repair) = due_repair(&container, self.datanode) else { continue };
            let (generation, input_hash) = (repair.replica.generation, repair.input_hash);
            if !self.may_send((id, generation), DatanodeCommandKind::Repair(input_hash)) {
                continue;
            }

            let mut sources = Vec::new();
            for (source, has_other_blocks) in repair.sources {
                let datanode = address(self.rows, source.datanode)?;
                let replica = ReplicaLocation {
                    datanode,
                    generation: source.generation,
                    index: source.index,
                };
                sources.push(RepairSource { replica, has_other_blocks });
            }
            let command = RepairCommand {
                input_hash,
                sources,
                token: self.fetch_token(id, &row, generation, key),
                purged: row.purged_deletion,
                bytes_per_second: self.bandwidth_share(in_progress),
            };
            let shard = row.shard_of(id, repair.replica);
            self.push((id, generation), shard, DatanodeAction::RepairReplica(command));
        }
        Ok(())
    }

    /// Returns the permission to fetch from the replicas of a container.
    fn fetch_token(
        &self,
        id: ContainerId,
        row: &ContainerRow,
        generation: Generation,
        key: &TokenKey,
    ) -> BlockToken {
        let claim = BlockClaim {
            operation: BlockOperation::CopyReplica,
            container: id,
            generation,
            replication: row.replication,
            first: LocalId(1),
            count: LEASE_IDS,
            session: SessionId(0),
            length_max: u64::MAX,
            expires_ms: self.cluster.now_ms.saturating_add(BLOCK_TOKEN_LIFE_MS),
        };
        BlockToken::sign(claim, key)
    }

    /// Returns the bytes per second for each of `count` transfers of one disk, or 0 for no limit.
    fn bandwidth_share(&self, count: u64) -> u64 {
        match self.cluster.config.repair_bandwidth {
            0 => 0,
            limit => (limit / count.max(1)).max(1),
        }
    }

    /// Requests the deletion of replicas that do not belong to their container.
    fn stray_commands(&mut self) -> Result<(), StoreError> {
        let (fleet, datanode) = (self.cluster.fleet, self.datanode);
        let Some(node) = fleet.node(datanode) else { return Ok(()) };

        let seed = SplitMix64::seed_from_u64(self.cluster.now_ns).next_u64();
        for replica_id in node.unchecked_replicas(seed) {
            let (id, generation) = replica_id;
            let Some(row) = container(self.rows, id)? else {
                // A later leader may have opened a container that this view does not know. So
                // nothing is sent.
                if id.number() > load(self.rows, META, meta::LAST_CONTAINER)?.unwrap_or(0u64) {
                    self.output.never_opened.push(replica_id);
                }
                self.output.cleared.push(replica_id);
                continue;
            };

            let there = row.on(datanode);
            let is_ours = there.is_some_and(|replica| replica.generation == generation);
            // A replica stays unchecked until it is sealed. Its container may be closed while its
            // datanode is offline, and the replica is not reported again when the datanode returns.
            if let Some(replica) = there.filter(|_| is_ours)
                && replica.state == ReplicaState::Valid
                && self
                    .cluster
                    .fleet
                    .stored(datanode, id)
                    .is_some_and(|it| it.generation == generation && !it.is_sealed)
            {
                if matches!(row.state, ContainerState::Closed | ContainerState::Standby)
                    && self.may_send(replica_id, DatanodeCommandKind::Close)
                {
                    self.push(replica_id, row.shard_of(id, replica), DatanodeAction::Close);
                }
                continue;
            }
            if is_ours || generation > row.last_generation() {
                self.output.cleared.push(replica_id);
                continue;
            }
            if row.kept_on(datanode).is_some() {
                // This is the replica that a copy will replace, or the report of a failed copy. It
                // is removed together with the listed replica.
                self.output.cleared.push(replica_id);
                continue;
            }
            if generation == GENERATION_UNKNOWN && row.state != ContainerState::Deleted {
                // This file cannot be read now. It may be the last replica, and readable after the
                // next start.
                self.output.cleared.push(replica_id);
                continue;
            }

            let report = fleet.report(datanode, id, generation);
            let is_readable = self
                .cluster
                .fleet
                .stored(datanode, id)
                .is_some_and(|stored| stored.generation <= generation);
            match report.map(|report| report.condition) {
                None | Some(ReplicaCondition::Dropped) => self.output.stale.push(replica_id),
                // It stays unchecked until it is listed.
                Some(_) if !row.is_retired() && is_readable => {
                    let report =
                        report.filter(|_| self.output.unlisted.len() < HEARTBEAT_UNLISTED_MAX);
                    self.output
                        .unlisted
                        .extend(report.and_then(|it| keep_unlisted(&row, datanode, it)));
                }
                Some(_) if self.activity.read_backs.awaits_group(id, self.cluster.now_ns) => {}
                Some(_) => {
                    if self.may_send(replica_id, DatanodeCommandKind::Drop) {
                        self.push(replica_id, None, DatanodeAction::DeleteReplica);
                    }
                }
            }
        }
        Ok(())
    }

    /// Whether the response has space for another command, and this one was not sent recently.
    fn may_send(&self, replica_id: StoredReplicaId, kind: DatanodeCommandKind) -> bool {
        let node = self.cluster.fleet.node(self.datanode);
        self.output.commands.len() < HEARTBEAT_COMMANDS_MAX
            && node.is_none_or(|node| !node.awaits_command(replica_id, kind, self.cluster.now_ns))
    }

    fn push(
        &mut self,
        (container, generation): StoredReplicaId,
        shard: Option<Shard>,
        action: DatanodeAction,
    ) {
        let command = DatanodeCommand { container, generation, term: self.term, action, shard };
        self.output.commands.push(command);
    }
}

/// Records what was sent to a datanode, so that it is not repeated immediately.
pub(crate) fn record_sent_commands(
    fleet: &mut Fleet,
    datanode: DatanodeId,
    output: &HeartbeatCommands,
    now_ns: u64,
) {
    let Some(node) = fleet.node_mut(datanode) else { return };
    // Old commands have either completed or will be repeated, so their records can be discarded.
    node.trim_sent_commands(now_ns);
    for replica_id in output.cleared.iter().chain(&output.never_opened) {
        node.record_checked(*replica_id);
    }
    for replica_id in &output.stale {
        node.record_checked(*replica_id);
        node.forget(*replica_id);
    }

    for command in &output.commands {
        let replica_id = (command.container, command.generation);
        let kind = match &command.action {
            DatanodeAction::Close => DatanodeCommandKind::Close,
            DatanodeAction::DeleteReplica => DatanodeCommandKind::Drop,
            DatanodeAction::CopyReplica { .. } | DatanodeAction::BuildShard(_) => {
                DatanodeCommandKind::Copy
            }
            DatanodeAction::ReadBack { request_id, .. } => {
                DatanodeCommandKind::ReadBack(*request_id)
            }
            DatanodeAction::RepairReplica(repair) => DatanodeCommandKind::Repair(repair.input_hash),
            // These are never among the commands (see `containers::checks`).
            DatanodeAction::CheckBlocks(_) => continue,
            DatanodeAction::DeleteBlocks { transaction, .. } => {
                node.deletion_sent.insert(command.container, (*transaction, now_ns));
                continue;
            }
        };
        node.record_command(replica_id, kind, now_ns);
    }
}

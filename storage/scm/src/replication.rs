//! The replication manager: keeps every container at its target number of healthy replicas.
//!
//! ```text
//!  rows + this term's reports --health of each replica--> tally
//!     --> below target: copy a sealed replica (BeginCopy)
//!     --> copy verified or given up (EndCopy; KeepReplica or DeleteReplicas)
//!     --> at target: read back, then drop what is not needed (DeleteReplicas)
//! ```
//!
//! Decisions depend only on rows, the fleet's reports, settings, a seed and the time. `apply`
//! checks them again.
//!
//! Invariants:
//! * A replica is dropped only while the target number of *others* was reported healthy in this
//!   leader's term, by nodes that still send heartbeats.
//! * A sealed replica that can be read is invalidated, overwritten or dropped only if those that
//!   stay have read back every live chunk that it can read ([`ClusterView::may_give_up`]). A copy
//!   that is given up deletes only itself.
//! * Only replicas that were reported as sealed in this term are copied. A copy takes what is
//!   intact, and `block_repair` adds the rest.
//! * A dead node's sealed replicas stay VALID until others replace them, because nodes come back.
//! * A node silent since this term began counts as present until it is dead, so a new leader does
//!   not start copying.
//!
//! Not here: single damaged blocks (`block_repair`), failure domains (`spreading`), where shards
//! differ from replicas (`shards`), orders to
//! datanodes (`orders`), what commands do (`state`).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use consensus::{Rows, StoreError};
use wire::ids::{ContainerId, DatanodeId, Generation};
use wire::operator::ContainerHealth;
use wire::scm::{ContainerState, ReplicaCondition};

use crate::command::{self, Command};
use crate::fleet::{Fleet, Liveness};
use crate::placement::{PlacementCandidate, SplitMix, choose, farthest, replicas_target};
use crate::prepare::ClusterView;
use crate::schema::{
    ContainerRow, DatanodeRow, OperationalState, ReplicaRow, ReplicaState, container,
    tended_containers,
};

/// Maximum number of copies begun after one pass.
pub(crate) const COPIES_BEGUN_MAX: usize = 64;
/// Maximum number of copies that one datanode takes part in. It would ignore further orders.
pub(crate) const DATANODE_COPIES_MAX: usize = 64;
/// Maximum number of containers for which a copy is sought after one pass. Heartbeats wait meanwhile.
const SHORTAGES_VISITED_MAX: usize = 4096;

/// What the leader knows of a replica that is logged as VALID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplicaHealth {
    /// Reported in this term, by a node that still sends heartbeats. Also sealed, if its container
    /// is CLOSED. Single blocks may be damaged, because these are repaired in place.
    Healthy,
    /// Not known to be healthy, but nothing bad is known either.
    Present,
    /// It has damage that cannot be repaired in place, so it must be replaced.
    Broken,
    /// Reported as lost, or missing from its node's reports, or on a forgotten node.
    Gone,
    /// Its node is dead.
    Dead {
        /// Milliseconds since the node was declared dead.
        for_ms: u64,
    },
}

/// The VALID replicas of a container, counted. Several replicas of a shard count once.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ReplicaCounts {
    /// Healthy, on nodes in service.
    pub(crate) healthy: usize,
    /// Healthy or present, on nodes in service.
    pub(crate) counted: usize,
    /// On dead nodes in service that may yet return.
    pub(crate) waiting: usize,
    /// On nodes that are in maintenance or about to be, dead or alive.
    pub(crate) maintained: usize,
    /// Probably readable, at least in part.
    pub(crate) reachable: usize,
    /// COPYING.
    pub(crate) copying: usize,
}

/// A replica to copy, and the node that takes the copy.
type CopyPlan = ((DatanodeId, Generation), DatanodeId);

/// The number of copies that each datanode takes part in, as source or as target.
#[derive(Debug, Default)]
pub(crate) struct CopyCounts(BTreeMap<DatanodeId, usize>);

impl CopyCounts {
    pub(crate) fn of(&self, datanode: DatanodeId) -> usize {
        self.0.get(&datanode).copied().unwrap_or(0)
    }

    /// Counts a copy. A shard that is decoded counts only at its target.
    pub(crate) fn add(&mut self, source: Option<(DatanodeId, Generation)>, target: DatanodeId) {
        for datanode in source.map(|(source, _)| source).into_iter().chain([target]) {
            *self.0.entry(datanode).or_default() += 1;
        }
    }
}

/// A container with too few replicas. The most urgent one sorts first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReplicaShortage {
    /// Whether it has enough replicas, and the copy only moves one to another domain.
    pub(crate) is_move: bool,
    /// How many more replicas can be read than are needed.
    pub(crate) spare: usize,
    pub(crate) container: ContainerId,
    /// Number of copies to make.
    pub(crate) missing: usize,
}

impl<R: Rows> ClusterView<'_, R> {
    /// Returns the commands that the reports call for in a container, except new copies.
    pub(crate) fn replica_commands(&self, id: ContainerId, row: &ContainerRow) -> Vec<Command> {
        let mut commands = Vec::new();
        match row.state {
            ContainerState::Open | ContainerState::Closing if row.is_coded() => {}
            ContainerState::Standby => commands.extend(self.standby_command(id, row)),
            ContainerState::Open | ContainerState::Closing => {
                commands.extend(self.invalidate_dead(id, row))
            }
            ContainerState::Closed => {
                commands.extend(self.end_copies(id, row));
                // One step at a time. The next pass decides what follows from it.
                if commands.is_empty() {
                    let step = self.reinstate(id, row).or_else(|| self.invalidate_broken(id, row));
                    commands.extend(step.or_else(|| self.drop_excess(id, row)));
                }
            }
            ContainerState::Deleting | ContainerState::Deleted => {}
        }

        commands.extend(self.forget_dropped(id, row));
        commands
    }

    /// Whether a replica of a sealed container is to be dropped, invalidated or overwritten if a
    /// read-back allows it.
    pub(crate) fn awaits_read_back(&self, id: ContainerId, row: &ContainerRow) -> bool {
        let is_replaceable = |replica: &ReplicaRow| {
            replica.state == ReplicaState::Invalid
                && (!row.is_coded() || row.valid_of(replica.index).count() > 0)
                && (self.stored(id, replica).is_some() || self.has_failed_disk(replica.datanode))
                && self.fleet.liveness(self.config, replica.datanode, self.now_ns) != Liveness::Dead
        };
        row.state == ContainerState::Closed
            && (row.replicas.iter().any(is_replaceable)
                || !self.surplus(id, row).is_empty()
                || !self.broken_in_the_way(id, row).is_empty())
    }

    /// Returns what a container lacks, if it lacks replicas and can be copied.
    pub(crate) fn shortage(&self, id: ContainerId, row: &ContainerRow) -> Option<ReplicaShortage> {
        let is_copyable = row.state == ContainerState::Closed
            || (row.state == ContainerState::Closing && wire::planted::copy_from_unsealed());
        if !is_copyable {
            return None;
        }

        let tally = self.tally(id, row);
        // If no more may be lost, do not wait for dead nodes to return.
        let needed = row.replication.needed();
        let waiting = if tally.reachable <= needed { 0 } else { tally.waiting };
        let mut missing =
            self.required(row, &tally).saturating_sub(tally.counted + tally.copying + waiting);
        let is_move = missing == 0 && tally.copying == 0 && self.must_spread(id, row);
        if is_move {
            missing = 1;
        }

        (missing > 0 && tally.reachable > 0).then_some(ReplicaShortage {
            is_move,
            spare: tally.reachable.saturating_sub(needed),
            container: id,
            missing,
        })
    }

    /// Begins copies for the most urgent containers, as far as the disks' limits allow.
    pub(crate) fn begin_copies(
        &self,
        shortages: &BTreeSet<ReplicaShortage>,
        seed: u64,
    ) -> Result<Vec<Command>, StoreError> {
        let mut busy = self.copy_counts()?;
        let mut random = SplitMix(seed);
        let mut commands = Vec::new();
        for shortage in shortages.iter().take(SHORTAGES_VISITED_MAX) {
            if commands.len() >= COPIES_BEGUN_MAX {
                break;
            }
            let id = shortage.container;
            let Some(row) = container(self.rows, id)? else { continue };
            // At most one new copy per container in a pass. The next pass counts it.
            let command = if row.is_coded() {
                self.choose_shard_copy(id, &row, &busy, random.next())
            } else {
                let chosen = self.choose_copy(id, &row, &busy, random.next())?;
                chosen.map(|(source, target)| {
                    Command::BeginCopy(command::BeginCopy { container: id, source, target })
                })
            };
            match &command {
                Some(Command::BeginCopy(copy)) => busy.add(Some(copy.source), copy.target),
                Some(Command::RebuildShard(rebuild)) => busy.add(None, rebuild.target),
                _ => {}
            }
            commands.extend(command);
        }
        Ok(commands)
    }

    /// Counts the copies under way.
    pub(crate) fn copy_counts(&self) -> Result<CopyCounts, StoreError> {
        let mut counts = CopyCounts::default();
        for id in tended_containers(self.rows)? {
            let Some(row) = container(self.rows, id)? else { continue };
            let copies =
                row.replicas.iter().filter(|replica| replica.state == ReplicaState::Copying);
            for copy in copies {
                counts.add(copy.source, copy.datanode);
            }
        }
        Ok(counts)
    }

    /// Whether a datanode may take part in one more copy.
    pub(crate) fn has_copy_slot(&self, busy: &CopyCounts, datanode: DatanodeId) -> bool {
        let slots = self.config.repair_copies_max * self.disk_count(datanode);
        busy.of(datanode) < slots.min(DATANODE_COPIES_MAX)
    }

    /// Returns what is known of a VALID replica.
    pub(crate) fn replica_health(
        &self,
        id: ContainerId,
        row: &ContainerRow,
        replica: &ReplicaRow,
    ) -> ReplicaHealth {
        let node = replica.datanode;
        if self.is_forgotten(node) {
            return ReplicaHealth::Gone;
        }

        let liveness = self.fleet.liveness(self.config, node, self.now_ns);
        if liveness == Liveness::Dead {
            let silence_ms = self.fleet.silence_ms(node, self.now_ns);
            return ReplicaHealth::Dead {
                for_ms: silence_ms.saturating_sub(self.config.dead_silence_ms),
            };
        }
        if liveness == Liveness::Unknown {
            return ReplicaHealth::Present;
        }

        let is_closed = matches!(row.state, ContainerState::Closed | ContainerState::Standby);
        let Some(report) = self.fleet.report(node, id, replica.generation) else {
            // A replica is created when its first block is written, so an open container may lack
            // some.
            return if is_closed { ReplicaHealth::Gone } else { ReplicaHealth::Present };
        };
        match report.condition {
            ReplicaCondition::Lost | ReplicaCondition::Dropped | ReplicaCondition::CopyFailed => {
                ReplicaHealth::Gone
            }
            ReplicaCondition::Copying { .. } => ReplicaHealth::Present,
            // A `deletion_done` below the purged number is no damage. The replica did those
            // deletions, but its datanode has rebuilt its index since. The next deletion tells it
            // the number.
            ReplicaCondition::Whole | ReplicaCondition::CopyVerified => {
                let is_reporting = matches!(liveness, Liveness::Live | Liveness::Silent);
                let is_planted = wire::planted::damaged_replica_dropped() && report.is_unhealthy;
                let is_other_shard = report.shard != row.shard_of(id, replica);
                if report.repair.needs_replacement || is_other_shard || is_planted {
                    ReplicaHealth::Broken
                } else if is_reporting && (report.is_sealed || !is_closed) {
                    ReplicaHealth::Healthy
                } else {
                    ReplicaHealth::Present
                }
            }
        }
    }

    /// Whether an operator has had the node forgotten. A container's last VALID replica stays in
    /// its row even then.
    pub(crate) fn is_forgotten(&self, node: DatanodeId) -> bool {
        !self.nodes.contains_key(&node)
    }

    /// Counts the replicas of a container.
    pub(crate) fn tally(&self, id: ContainerId, row: &ContainerRow) -> ReplicaCounts {
        if row.is_coded() { self.tally_shards(id, row) } else { self.tally_shard(id, row, 0) }
    }

    /// Counts the replicas of one shard.
    pub(crate) fn tally_shard(
        &self,
        id: ContainerId,
        row: &ContainerRow,
        index: u8,
    ) -> ReplicaCounts {
        let is_copy = |it: &&ReplicaRow| it.state == ReplicaState::Copying && it.index == index;
        let copying = row.replicas.iter().filter(is_copy).count();
        let mut tally = ReplicaCounts { copying, ..ReplicaCounts::default() };

        for replica in row.valid_of(index) {
            let replica_health = self.replica_health(id, row, replica);
            let operational = self.operational(replica.datanode);
            let is_here = matches!(replica_health, ReplicaHealth::Healthy | ReplicaHealth::Present);
            tally.reachable += usize::from(is_here || replica_health == ReplicaHealth::Broken);

            match operational {
                OperationalState::InService => {
                    tally.healthy += usize::from(replica_health == ReplicaHealth::Healthy);
                    tally.counted += usize::from(is_here);
                    if let ReplicaHealth::Dead { for_ms } = replica_health {
                        tally.waiting += usize::from(for_ms < self.config.repair_delay_ms);
                    }
                }
                OperationalState::EnteringMaintenance | OperationalState::Maintenance => {
                    let counts = is_here || matches!(replica_health, ReplicaHealth::Dead { .. });
                    tally.maintained += usize::from(counts);
                }
                OperationalState::Decommissioning | OperationalState::Decommissioned => {}
            }
        }
        tally
    }

    /// Replicas wanted on nodes in service. Those in maintenance count too, but
    /// `maintenance_replicas` must be here.
    fn required(&self, row: &ContainerRow, tally: &ReplicaCounts) -> usize {
        let target = replicas_target(row.replication);
        target.saturating_sub(tally.maintained).max(self.replicas_in_maintenance(row))
    }

    /// Returns how many replicas must stay in service during a maintenance. Shards must survive as
    /// many losses as `maintenance_replicas` replicas would.
    pub(crate) fn replicas_in_maintenance(&self, row: &ContainerRow) -> usize {
        let wanted = self.config.maintenance_replicas + row.replication.needed() - 1;
        wanted.min(row.replication.width())
    }

    /// Whether too few healthy replicas of a container are elsewhere for `datanode` to go. A node
    /// that is being decommissioned is needed until its replica is dropped, because only that takes
    /// a read-back.
    pub(crate) fn needs(&self, id: ContainerId, row: &ContainerRow, datanode: DatanodeId) -> bool {
        if self.is_leaving(datanode) {
            return row.kept_on(datanode).is_some();
        }
        if !row.valid().any(|replica| replica.datanode == datanode) {
            return false;
        }
        match row.state {
            ContainerState::Open | ContainerState::Closing => return true,
            ContainerState::Deleting | ContainerState::Deleted | ContainerState::Standby => {
                return false;
            }
            ContainerState::Closed => {}
        }

        let target = replicas_target(row.replication);
        let operational = self.operational(datanode);
        let wanted = match operational {
            OperationalState::EnteringMaintenance | OperationalState::Maintenance => {
                self.replicas_in_maintenance(row)
            }
            _ => target,
        };
        let mut others = self.healthy_in_service(id, row);
        others.retain(|replica| replica.datanode != datanode);
        // Until a repair is finished, the others may lack chunks that it has.
        row.distinct(others) < wanted || self.awaits_repair(id, row)
    }

    /// Returns what is wrong with a container, the worst first.
    pub(crate) fn health(&self, id: ContainerId, row: &ContainerRow) -> Vec<ContainerHealth> {
        if row.is_retired() || row.is_standby() {
            return vec![ContainerHealth::Healthy];
        }

        let tally = self.tally(id, row);
        let target = replicas_target(row.replication);
        let mut health = Vec::new();
        if tally.reachable < row.replication.needed() {
            health.push(ContainerHealth::Missing);
        }
        if tally.counted < self.required(row, &tally) {
            health.push(ContainerHealth::UnderReplicated);
        }
        if tally.counted > target {
            health.push(ContainerHealth::OverReplicated);
        }
        let is_damaged = |replica: &ReplicaRow| match self.replica_health(id, row, replica) {
            ReplicaHealth::Broken => true,
            ReplicaHealth::Healthy | ReplicaHealth::Present => {
                self.stored(id, replica).is_some_and(|report| report.is_unhealthy)
            }
            ReplicaHealth::Gone | ReplicaHealth::Dead { .. } => false,
        };
        if row.valid().any(is_damaged) || self.is_repair_due(id, row) {
            health.push(ContainerHealth::Unhealthy);
        }

        if self.is_misplaced(id, row) {
            health.push(ContainerHealth::Misplaced);
        }

        health.sort();
        if health.is_empty() {
            health.push(ContainerHealth::Healthy);
        }
        health
    }

    /// Returns the state that operators have set for a datanode.
    pub(crate) fn operational(&self, id: DatanodeId) -> OperationalState {
        self.nodes.get(&id).map_or(OperationalState::InService, |node| node.operational)
    }

    /// Whether a datanode is being decommissioned, or has been.
    pub(crate) fn is_leaving(&self, id: DatanodeId) -> bool {
        matches!(
            self.operational(id),
            OperationalState::Decommissioning | OperationalState::Decommissioned
        )
    }

    /// Whether a datanode is in maintenance, or about to be.
    pub(crate) fn is_maintained(&self, id: DatanodeId) -> bool {
        matches!(
            self.operational(id),
            OperationalState::Maintenance | OperationalState::EnteringMaintenance
        )
    }

    /// Returns the healthy replicas on datanodes in service.
    pub(crate) fn healthy_in_service<'b>(
        &self,
        id: ContainerId,
        row: &'b ContainerRow,
    ) -> Vec<&'b ReplicaRow> {
        let is_healthy = |replica: &&ReplicaRow| {
            self.operational(replica.datanode) == OperationalState::InService
                && self.replica_health(id, row, replica) == ReplicaHealth::Healthy
        };
        row.valid().filter(is_healthy).collect()
    }

    /// Whether a copy to a datanode may replace a file of the container, now or when a disk comes
    /// back.
    fn may_overwrite_file(
        &self,
        id: ContainerId,
        row: &ContainerRow,
        datanode: DatanodeId,
    ) -> bool {
        self.fleet.stored(datanode, id).is_some()
            || (self.has_failed_disk(datanode) && row.kept_on(datanode).is_some())
    }

    /// Whether a datanode has a disk that is out of service, and another one that can take copies.
    pub(crate) fn has_failed_disk(&self, datanode: DatanodeId) -> bool {
        self.fleet.node(datanode).is_some_and(|node| {
            node.disks.iter().any(|disk| disk.is_failed)
                && node.disks.iter().any(|disk| !disk.is_failed)
        })
    }

    /// Invalidates replicas of a container that is written to or being sealed, if their nodes are
    /// dead or have lost them. A replica on a node that still reports must remain.
    fn invalidate_dead(&self, id: ContainerId, row: &ContainerRow) -> Option<Command> {
        let is_out = |replica: &&ReplicaRow| {
            matches!(
                self.replica_health(id, row, replica),
                ReplicaHealth::Dead { .. } | ReplicaHealth::Gone
            )
        };
        let is_reporting = |replica: &ReplicaRow| {
            let liveness = self.fleet.liveness(self.config, replica.datanode, self.now_ns);
            matches!(liveness, Liveness::Live | Liveness::Silent | Liveness::Stale)
        };

        let out: Vec<_> = row.valid().filter(is_out).map(ReplicaRow::key).collect();
        let is_one_left =
            row.valid().any(|replica| !out.contains(&replica.key()) && is_reporting(replica))
                || wire::planted::last_valid_marked_invalid();
        (!out.is_empty() && is_one_left).then(|| self.invalidate(id, out))
    }

    /// Invalidates lost and broken replicas of a sealed container, so that their nodes can take new
    /// ones.
    fn invalidate_broken(&self, id: ContainerId, row: &ContainerRow) -> Option<Command> {
        let readable: Vec<_> =
            self.readable(id, row).into_iter().map(|(replica, _)| replica).collect();
        if readable.is_empty() || row.is_coded() {
            return None;
        }

        let mut out = self.broken_in_the_way(id, row);
        out.retain(|replica| self.may_give_up(id, row, replica.datanode, &readable));
        // One at a time, so that the other still serves what it can read.
        out.truncate(1);
        out.extend(self.with_health(id, row, ReplicaHealth::Gone));
        (!out.is_empty())
            .then(|| self.invalidate(id, out.into_iter().map(ReplicaRow::key).collect()))
    }

    /// Returns the broken replicas whose own nodes must take the new ones, because no other node
    /// can. Otherwise they stay VALID until they are replaced, because they can be read in part.
    fn broken_in_the_way<'b>(&self, id: ContainerId, row: &'b ContainerRow) -> Vec<&'b ReplicaRow> {
        let mut broken = self.with_health(id, row, ReplicaHealth::Broken);
        broken.retain(|replica| {
            let free = self.fleet.node(replica.datanode).and_then(|node| node.available_bytes());
            !row.is_coded()
                && free > self.stored(id, replica).map(|report| report.used_bytes)
                && self.readable(id, row).len() > 1
                && self.tally(id, row).copying == 0
                && self.targets(id, row, 0).is_empty()
        });
        broken
    }

    fn with_health<'b>(
        &self,
        id: ContainerId,
        row: &'b ContainerRow,
        replica_health: ReplicaHealth,
    ) -> Vec<&'b ReplicaRow> {
        row.valid()
            .filter(|replica| self.replica_health(id, row, replica) == replica_health)
            .collect()
    }

    /// Makes an INVALID replica VALID if it has the last copy of a block, because clients read only
    /// VALID ones.
    fn reinstate(&self, id: ContainerId, row: &ContainerRow) -> Option<Command> {
        let mut invalid =
            row.replicas.iter().filter(|replica| replica.state == ReplicaState::Invalid);
        let is_only_one = |replica: &ReplicaRow| {
            let shard = row.shard_of(id, replica);
            shard.is_some()
                && self.stored(id, replica).is_some_and(|report| report.shard == shard)
                && self.tally_shard(id, row, replica.index).reachable == 0
        };
        let last =
            invalid.find(|replica| is_only_one(replica) || self.has_last_copy(id, row, replica))?;
        let stored = self.stored(id, last)?.generation;
        Some(Command::ReinstateReplica(command::ReinstateReplica {
            container: id,
            replica: last.key(),
            stored,
        }))
    }

    fn invalidate(
        &self,
        container: ContainerId,
        replicas: Vec<(DatanodeId, Generation)>,
    ) -> Command {
        let now_ms = self.now_ms;
        Command::InvalidateReplicas(command::InvalidateReplicas { container, replicas, now_ms })
    }

    /// Makes verified copies VALID. Gives up copies that failed, stalled, lost their source or are
    /// not needed.
    fn end_copies(&self, id: ContainerId, row: &ContainerRow) -> Vec<Command> {
        let mut commands = Vec::new();
        let mut given_up = Vec::new();
        for replica in row.replicas.iter().filter(|replica| replica.state == ReplicaState::Copying)
        {
            let (node, generation) = replica.key();
            let report = self.fleet.report(node, id, generation);

            let is_verified = report.is_some_and(|report| {
                let is_done = report.condition == ReplicaCondition::CopyVerified
                    || (matches!(report.condition, ReplicaCondition::Copying { .. })
                        && wire::planted::copy_without_verify());
                is_done && !report.repair.needs_replacement
            });
            let has_source = row.has_source(replica);

            if is_verified && has_source {
                // Nothing is purged while a copy is under way, so the copy has done every purged
                // deletion. The reported number may be lower, if the source lost it with its index.
                let reported = report.map_or(0, |report| report.deletion_done);
                commands.push(Command::EndCopy(command::EndCopy {
                    container: id,
                    datanode: node,
                    generation,
                    deletion_done: reported.max(row.purged_deletion),
                }));
            } else if self.has_copy_failed(id, replica)
                || !has_source
                || !self.is_copy_needed(id, row, replica)
            {
                // A drop would also remove the replica that the copy was to replace, or the copy
                // that has replaced it.
                let has_nothing_else = self.fleet.node(node).is_some()
                    && self.fleet.stored(node, id).is_none()
                    && !self.fleet.has_up_to(node, id, Generation(generation.0.saturating_sub(1)));
                if has_nothing_else {
                    given_up.push((node, generation));
                } else {
                    let keep = command::KeepReplica {
                        container: id,
                        replica: replica.key(),
                        index: replica.index,
                    };
                    commands.push(Command::KeepReplica(keep));
                }
            }
        }

        if !given_up.is_empty() {
            commands.push(delete(id, given_up));
        }
        commands
    }

    /// Whether a copy has failed or stalled, or its datanode is dead or has no working disk.
    pub(crate) fn has_copy_failed(&self, id: ContainerId, copy: &ReplicaRow) -> bool {
        let (node, generation) = copy.key();
        let has_failed = self.fleet.report(node, id, generation).is_some_and(|report| {
            report.repair.needs_replacement
                || matches!(
                    report.condition,
                    ReplicaCondition::CopyFailed
                        | ReplicaCondition::Lost
                        | ReplicaCondition::Dropped
                )
        });
        let stalled_ms = self.fleet.copy_stalled_ms(node, (id, generation), self.now_ns);
        has_failed
            || self.fleet.node(node).is_some_and(|node| node.available_bytes().is_none())
            || stalled_ms >= self.config.copy_silence_ms
            || self.fleet.liveness(self.config, node, self.now_ns) == Liveness::Dead
    }

    /// Whether the target number is not met without a copy, or the copy spreads a misplaced container,
    /// or the balancer wants it.
    fn is_copy_needed(&self, id: ContainerId, row: &ContainerRow, copy: &ReplicaRow) -> bool {
        let node = copy.datanode;
        let is_move = self.fleet.moves.get(&id).is_some_and(|moved| moved.to == node);
        if row.is_coded() {
            return is_move || self.is_shard_needed(id, row, copy);
        }
        self.healthy_in_service(id, row).len() < replicas_target(row.replication)
            || self.spreads_to(id, row).is_some_and(|spreads_to| spreads_to(node))
            || row.valid().any(|replica| self.is_maintained(replica.datanode))
            || is_move
    }

    /// Drops the surplus replicas whose live blocks the others have read back.
    fn drop_excess(&self, id: ContainerId, row: &ContainerRow) -> Option<Command> {
        let mut dropped = self.surplus(id, row);
        if dropped.is_empty() {
            return None;
        }

        let mut staying = self.healthy_in_service(id, row);
        staying.retain(|replica| !dropped.contains(&replica.key()));
        dropped.retain(|(node, _)| self.may_give_up(id, row, *node, &staying));
        (!dropped.is_empty()).then(|| delete(id, dropped))
    }

    /// Returns the replicas that are not needed, because the target number of others is healthy.
    fn surplus(&self, id: ContainerId, row: &ContainerRow) -> Vec<(DatanodeId, Generation)> {
        (0..row.shard_count()).flat_map(|index| self.surplus_of(id, row, index)).collect()
    }

    /// Like [`Self::surplus`], for the replicas of one shard.
    fn surplus_of(
        &self,
        id: ContainerId,
        row: &ContainerRow,
        index: u8,
    ) -> Vec<(DatanodeId, Generation)> {
        let target = row.replicas_per_shard();
        let replicas = row.replicas.iter().filter(|replica| replica.index == index);
        if replicas.clone().count() <= target {
            return Vec::new();
        }
        let mut healthy = self.healthy_in_service(id, row);
        healthy.retain(|replica| replica.index == index);
        if healthy.len() < target {
            return Vec::new();
        }

        // None of these is in `healthy`.
        let not_counted = replicas.filter(|replica| match replica.state {
            ReplicaState::Invalid => true,
            ReplicaState::Valid => match self.replica_health(id, row, replica) {
                ReplicaHealth::Dead { .. } => !self.is_maintained(replica.datanode),
                ReplicaHealth::Broken => true,
                ReplicaHealth::Gone if row.is_coded() => true,
                _ => self.is_leaving(replica.datanode),
            },
            ReplicaState::Copying | ReplicaState::Deleting => false,
        });
        not_counted.map(ReplicaRow::key).chain(self.excess(id, row, healthy, target)).collect()
    }

    /// Chooses which surplus replicas to drop: first those without which the others are spread
    /// best, then the one that the balancer moves, then those on the fullest nodes.
    fn excess(
        &self,
        id: ContainerId,
        row: &ContainerRow,
        mut healthy: Vec<&ReplicaRow>,
        target: usize,
    ) -> Vec<(DatanodeId, Generation)> {
        let mut dropped = Vec::new();
        while healthy.len() > target {
            let spread_without = |at: usize| {
                let ReplicaRow { datanode, index, .. } = *healthy[at];
                let others =
                    healthy.iter().map(|replica| replica.datanode).filter(|id| *id != datanode);
                match row.is_coded() {
                    true => Reverse((Some(self.crowding_of(id, row, index, datanode)), None)),
                    false => Reverse((None, Some(self.topology().spread(others)))),
                }
            };
            // In millionths of the node's size.
            let free = |at: usize| {
                let node = self.fleet.node(healthy[at].datanode)?;
                let available = u128::from(node.available_bytes()?);
                Some(available * 1_000_000 / u128::from(node.capacity_bytes().max(1)))
            };
            let moved_from = self.fleet.moves.get(&id).map(|moved| moved.from);
            let stays = |at: usize| moved_from != Some(healthy[at].datanode);

            let victim = (0..healthy.len())
                .min_by_key(|at| {
                    (spread_without(*at), stays(*at), free(*at), healthy[*at].datanode)
                })
                .expect("more than the target");
            dropped.push(healthy.remove(victim).key());
        }
        dropped
    }

    /// Forgets DELETING replicas that their nodes no longer report, and those on forgotten nodes,
    /// which never will. If such a node returns, its replica is listed again as INVALID. A copy
    /// that never began stays listed while the node has the replica that the copy was to replace,
    /// because nothing else has that one deleted.
    fn forget_dropped(&self, id: ContainerId, row: &ContainerRow) -> Option<Command> {
        let is_gone = |replica: &&ReplicaRow| {
            replica.state == ReplicaState::Deleting
                && (self.is_forgotten(replica.datanode)
                    || self.fleet.node(replica.datanode).is_some()
                        && !self.fleet.has_up_to(replica.datanode, id, replica.generation))
        };
        let replicas: Vec<_> = row.replicas.iter().filter(is_gone).map(ReplicaRow::key).collect();
        (!replicas.is_empty())
            .then_some(Command::ForgetReplicas(command::ForgetReplicas { container: id, replicas }))
    }

    /// Returns source and target of one more copy. None if there is no sealed replica or no
    /// suitable node.
    fn choose_copy(
        &self,
        id: ContainerId,
        row: &ContainerRow,
        busy: &CopyCounts,
        seed: u64,
    ) -> Result<Option<CopyPlan>, StoreError> {
        let load = |node: DatanodeId| busy.of(node) / self.disk_count(node);
        // A copy does not wait for a read-back, so it takes the replica that looks most complete.
        let source = self.readable(id, row).into_iter().min_by_key(|(replica, report)| {
            let lacks = (report.unreadable.len(), report.is_unhealthy, Reverse(report.block_count));
            let lacks = (!wire::planted::missing_block_spreads()).then_some(lacks);
            (lacks, load(replica.datanode), replica.datanode)
        });
        let source = source.filter(|(replica, _)| self.has_copy_slot(busy, replica.datanode));
        let Some((source, report)) = source else { return Ok(None) };

        let bytes = report.written_bytes;
        let mut targets = self.targets(id, row, bytes);
        // The copy overwrites what its target has of the container.
        targets.retain(|target| {
            !self.may_overwrite_file(id, row, target.id)
                || self.may_give_up(id, row, target.id, &[source])
        });

        // With enough replicas, one more is useful only in a domain that the container lacks.
        if self.healthy_in_service(id, row).len() >= replicas_target(row.replication) {
            let Some(spreads_to) = self.spreads_to(id, row) else { return Ok(None) };
            targets.retain(|target| spreads_to(target.id));
        }

        // Prefer the best spread, even if the copy must wait for it, and then an idle node.
        let holders = self.expected_holders(id, row);
        let mut targets = farthest(self.topology(), &holders, &targets);
        targets.retain(|target| self.has_copy_slot(busy, target.id));
        let least = targets.iter().map(|target| load(target.id)).min().unwrap_or(0);
        let targets: Vec<PlacementCandidate> =
            targets.into_iter().filter(|target| load(target.id) == least).collect();
        let chosen = choose(self.topology(), 1, targets, holders, seed);
        Ok(chosen.first().map(|target| (source.key(), *target)))
    }

    /// Returns the nodes in free failure domains that can take a copy of `bytes` bytes. These are
    /// nodes without a replica of the container. If there are none, nodes with an INVALID replica,
    /// which the copy replaces.
    pub(crate) fn targets(
        &self,
        id: ContainerId,
        row: &ContainerRow,
        bytes: u64,
    ) -> Vec<PlacementCandidate> {
        if row.is_coded() {
            let is_lacking = |index: &u8| self.tally_shard(id, row, *index).counted == 0;
            let lacking = (0..row.shard_count()).filter(is_lacking);
            return lacking.flat_map(|index| self.shard_targets(id, row, index, bytes)).collect();
        }

        let occupied = self.occupied(id, row);
        let fits = |candidate: &PlacementCandidate| {
            candidate.available_bytes > bytes && self.topology().is_apart(&occupied, candidate.id)
        };
        let with = |is_wanted: &dyn Fn(Option<&ReplicaRow>) -> bool| -> Vec<PlacementCandidate> {
            let candidates = self.candidates().into_iter().filter(|candidate| {
                let there = row.replicas.iter().find(|replica| replica.datanode == candidate.id);
                is_wanted(there) && fits(candidate)
            });
            candidates.collect()
        };

        let fresh = with(&|there| there.is_none());
        if fresh.is_empty() {
            return with(&|there| {
                there.is_some_and(|replica| replica.state == ReplicaState::Invalid)
            });
        }
        fresh
    }
}

fn delete(container: ContainerId, replicas: Vec<(DatanodeId, Generation)>) -> Command {
    Command::DeleteReplicas(command::DeleteReplicas { container, replicas })
}

/// Records the progress of copies under way.
pub(crate) fn watch_copies(
    fleet: &mut Fleet,
    rows: &impl Rows,
    now_ns: u64,
) -> Result<(), StoreError> {
    let mut copies = BTreeSet::new();
    for id in tended_containers(rows)? {
        let Some(row) = container(rows, id)? else { continue };
        for replica in row.replicas.iter().filter(|replica| replica.state == ReplicaState::Copying)
        {
            copies.insert((replica.datanode, (id, replica.generation)));
        }
        if row.is_being_built() && frees_space(fleet, rows, id, row, now_ns)? {
            fleet.converting_ns = Some(now_ns);
        }
    }

    for (node, replica_id) in &copies {
        fleet.watch_copy(*node, *replica_id, now_ns);
    }
    fleet.keep_copies(|node, replica_id| copies.contains(&(node, replica_id)));
    Ok(())
}

/// Whether the shards of a container are built from replicas, and will probably be ready soon.
fn frees_space(
    fleet: &Fleet,
    rows: &impl Rows,
    id: ContainerId,
    row: ContainerRow,
    now_ns: u64,
) -> Result<bool, StoreError> {
    const STALLED_MS: u64 = 60_000;
    let is_moving = row.replicas.iter().any(|shard| {
        fleet.copy_stalled_ms(shard.datanode, (id, shard.generation), now_ns) < STALLED_MS
    });
    let (source, source_row) = crate::state::serving(rows, id, row)?;
    Ok(is_moving && !source_row.is_coded() && !fleet.attempts.is_repeated(source))
}

/// What a pass over all containers found. Operators see it, and it decides when nodes may leave
/// service.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReplicationFindings {
    pub(crate) missing: u64,
    pub(crate) under_replicated: u64,
    pub(crate) over_replicated: u64,
    pub(crate) unhealthy: u64,
    /// Unhealthy containers for which neither a repair nor a copy can do more.
    pub(crate) beyond_repair: u64,
    pub(crate) misplaced: u64,
    pub(crate) deleting: u64,
    /// By node: number of containers with a replica there, and how many of them need it.
    pub(crate) by_node: BTreeMap<DatanodeId, (u64, u64)>,
    pub(crate) shortages: BTreeSet<ReplicaShortage>,
    pub(crate) to_repair: BTreeSet<ContainerId>,
    pub(crate) to_read_back: BTreeSet<ContainerId>,
    /// The containers that are due to be converted to the cluster's code.
    pub(crate) to_code: BTreeSet<ContainerId>,
}

impl ReplicationFindings {
    /// Adds a container.
    pub(crate) fn add<R: Rows>(
        &mut self,
        cluster: &ClusterView<'_, R>,
        id: ContainerId,
        row: &ContainerRow,
    ) {
        for health in cluster.health(id, row) {
            match health {
                ContainerHealth::Missing => self.missing += 1,
                ContainerHealth::UnderReplicated => self.under_replicated += 1,
                ContainerHealth::OverReplicated => self.over_replicated += 1,
                ContainerHealth::Unhealthy => {
                    self.unhealthy += 1;
                    let tally = cluster.tally(id, row);
                    let is_replaced = tally.copying > 0
                        || (tally.counted < tally.reachable
                            && !cluster.targets(id, row, 0).is_empty())
                        || cluster.awaits_read_back(id, row);
                    self.beyond_repair +=
                        u64::from(!is_replaced && cluster.is_repair_exhausted(id, row));
                }
                ContainerHealth::Misplaced => self.misplaced += 1,
                ContainerHealth::Healthy => {}
            }
        }

        for replica in &row.replicas {
            self.deleting += u64::from(replica.state == ReplicaState::Deleting);
            let counts = self.by_node.entry(replica.datanode).or_default();
            counts.0 += 1;
            counts.1 += u64::from(cluster.needs(id, row, replica.datanode));
        }

        self.shortages.extend(cluster.shortage(id, row));
        if cluster.is_repair_due(id, row) {
            self.to_repair.insert(id);
        }
        if cluster.awaits_read_back(id, row) {
            self.to_read_back.insert(id);
        }
    }
}

/// Returns a node's next state after a full pass, if it changes: the node may go, or its
/// maintenance is over.
pub(crate) fn next_operational(
    row: &DatanodeRow,
    needing: u64,
    now_ms: u64,
) -> Option<(OperationalState, Option<u64>)> {
    let is_over = row.maintenance_until_ms.is_some_and(|until_ms| now_ms >= until_ms);
    match row.operational {
        OperationalState::Decommissioning if needing == 0 => {
            Some((OperationalState::Decommissioned, None))
        }
        // A replica has turned up there, or an earlier version let the node go without a read-back.
        OperationalState::Decommissioned if needing > 0 => {
            Some((OperationalState::Decommissioning, None))
        }
        OperationalState::Maintenance | OperationalState::EnteringMaintenance if is_over => {
            Some((OperationalState::InService, None))
        }
        OperationalState::EnteringMaintenance if needing == 0 => {
            Some((OperationalState::Maintenance, row.maintenance_until_ms))
        }
        _ => None,
    }
}

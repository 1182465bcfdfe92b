//! The balancer moves sealed replicas from full datanodes to empty ones.
//!
//! A *move* is an ordinary copy that makes a container one replica too wide. The replication manager
//! then drops the replica that the move names, after the same read-back as for any surplus replica.
//! So the balancer itself deletes nothing.
//!
//! Moves are not logged. A new leader gives up the copies that it does not know, and drops the
//! replica on the fullest datanode where a copy was complete.
//!
//! Invariants:
//! * A move never makes its target fuller than its source, so no replica moves back.
//! * A move never leaves a container in fewer racks or nodes.
//! * No move begins while a container that lacks replicas or is misplaced is being copied.
//!
//! Not here: copying and dropping (`replication`), the disks within one datanode.

use std::collections::BTreeMap;

use consensus::{Rows, StoreError};
use wire::ids::{ContainerId, DatanodeId};
use wire::scm::ContainerState;

use crate::command::BeginCopy;
use crate::placement::replicas_target;
use crate::prepare::ClusterView;
use crate::replication::{COPIES_BEGUN_MAX, DATANODE_COPIES_MAX};
use crate::schema::{ContainerRow, ReplicaState, container, tended_containers};

/// Replicas move between datanodes whose used space differs by more than this part of their size.
const USAGE_DIFFERENCE_MAX: f64 = 0.10;
/// Maximum number of moves that one disk takes part in. The second hides the pauses of the first.
const DISK_MOVES_MAX: usize = 2;
/// Maximum number of containers looked at in one round. Heartbeats wait meanwhile.
const VISITS_MAX: usize = 4096;
/// Maximum number of containers looked at for one pair of datanodes.
const PAIR_VISITS_MAX: usize = 128;
/// About how many bytes a block takes on a disk beyond its length.
const BLOCK_OVERHEAD_BYTES: u64 = 4096;
/// How long a datanode gets no moves after one has failed, in nanoseconds.
const FAILURE_PAUSE_NS: u64 = 300 * 1_000_000_000;

/// A replica on its way to another datanode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReplicaMove {
    pub(crate) from: DatanodeId,
    pub(crate) to: DatanodeId,
    pub(crate) bytes: u64,
}

/// What one round of the balancer has decided.
#[derive(Debug, Default)]
pub(crate) struct BalancePlan {
    /// All moves that are under way once the copies have begun.
    pub(crate) moves: BTreeMap<ContainerId, ReplicaMove>,
    pub(crate) copies: Vec<BeginCopy>,
    /// Until when each datanode gets no moves.
    pub(crate) paused_until_ns: BTreeMap<DatanodeId, u64>,
}

/// The space of a datanode once the moves under way are done.
#[derive(Debug, Clone, Copy)]
struct DatanodeUsage {
    id: DatanodeId,
    capacity_bytes: u64,
    available_bytes: u64,
    /// How many more copies it may take part in.
    free_slots: usize,
}

impl DatanodeUsage {
    /// Returns the part of its size that is used, from 0 to 1.
    fn used(&self) -> f64 {
        1.0 - self.share(self.available_bytes)
    }

    fn share(&self, bytes: u64) -> f64 {
        bytes as f64 / self.capacity_bytes.max(1) as f64
    }
}

impl<R: Rows> ClusterView<'_, R> {
    /// Forgets the moves that have ended, and begins new ones.
    pub(crate) fn balance(&self, seed: u64) -> Result<BalancePlan, StoreError> {
        let mut plan = self.plan_so_far()?;
        if self.is_repairing(&plan.moves)? {
            return Ok(plan);
        }

        // Pair the fullest datanodes with the emptiest ones.
        let mut nodes = self.usages(&plan.moves);
        nodes.sort_by(|a, b| b.used().total_cmp(&a.used()));
        let mut visits_left = VISITS_MAX;

        // Pairs between which nothing may move could use up all visits. So if there are enough of
        // them for that, the first source changes with each round.
        let has_many_pairs = nodes.len().pow(2) / 2 > VISITS_MAX / PAIR_VISITS_MAX;
        let first = if has_many_pairs { seed as usize % nodes.len() } else { 0 };
        for from in (first..nodes.len()).chain(0..first) {
            for to in (from + 1..nodes.len()).rev() {
                let (source, target) = (nodes[from], nodes[to]);
                let is_worthwhile = source.used() - target.used() > USAGE_DIFFERENCE_MAX;
                let is_paused = plan.paused_until_ns.contains_key(&target.id);
                if !is_worthwhile || is_paused || source.free_slots == 0 || target.free_slots == 0 {
                    continue;
                }
                let found = self.find_move(&source, &target, &plan, seed, &mut visits_left)?;
                let Some((copy, bytes)) = found else { continue };

                nodes[from].available_bytes += bytes;
                nodes[to].available_bytes -= bytes;
                nodes[from].free_slots -= 1;
                nodes[to].free_slots -= 1;
                let moved = ReplicaMove { from: source.id, to: target.id, bytes };
                plan.moves.insert(copy.container, moved);
                plan.copies.push(copy);
                if plan.copies.len() >= COPIES_BEGUN_MAX {
                    return Ok(plan);
                }
            }
        }
        Ok(plan)
    }

    /// Returns the moves whose containers are still too wide and on both datanodes, and pauses the
    /// targets of those that have failed.
    fn plan_so_far(&self) -> Result<BalancePlan, StoreError> {
        let paused_until_ns = self.fleet.moves_paused_until_ns.clone();
        let mut plan = BalancePlan { paused_until_ns, ..BalancePlan::default() };
        plan.paused_until_ns.retain(|_, until_ns| *until_ns > self.now_ns);

        for (id, moved) in &self.fleet.moves {
            let Some(row) = container(self.rows, *id)? else { continue };
            let is_too_wide = row.replicas.len() > replicas_target(row.replication);
            let has_target = row.replicas.iter().any(|replica| {
                replica.datanode == moved.to
                    && matches!(replica.state, ReplicaState::Copying | ReplicaState::Valid)
            });
            let has_source = row.replicas.iter().any(|replica| replica.datanode == moved.from);
            if is_too_wide && has_target && has_source {
                plan.moves.insert(*id, *moved);
            } else if !has_target {
                plan.paused_until_ns.insert(moved.to, self.now_ns + FAILURE_PAUSE_NS);
            }
        }
        Ok(plan)
    }

    /// Whether a copy is under way that is no move.
    fn is_repairing(&self, moves: &BTreeMap<ContainerId, ReplicaMove>) -> Result<bool, StoreError> {
        for id in tended_containers(self.rows)?.into_iter().filter(|id| !moves.contains_key(id)) {
            let Some(row) = container(self.rows, id)? else { continue };
            if row.replicas.iter().any(|replica| replica.state == ReplicaState::Copying) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the usage of the datanodes that take writes.
    fn usages(&self, moves: &BTreeMap<ContainerId, ReplicaMove>) -> Vec<DatanodeUsage> {
        let candidates = self.candidates().into_iter().map(|candidate| {
            let (id, available_bytes) = (candidate.id, candidate.available_bytes);
            let slots = DISK_MOVES_MAX.min(self.config.repair_copies_max) * self.disk_count(id);
            let capacity_bytes = self.fleet.node(id).map_or(0, |node| node.capacity_bytes());
            let free_slots = slots.min(DATANODE_COPIES_MAX);
            (id, DatanodeUsage { id, capacity_bytes, available_bytes, free_slots })
        });
        let mut usages: BTreeMap<DatanodeId, DatanodeUsage> = candidates.collect();

        // A move keeps its slots until the drop, so that copies do not outrun the read-backs.
        for (container, moved) in moves {
            for id in [moved.from, moved.to] {
                let Some(usage) = usages.get_mut(&id) else { continue };
                usage.free_slots = usage.free_slots.saturating_sub(1);

                // A copy takes all its space before the target first reports any received bytes.
                let is_stored = self.fleet.has_allocated(id, *container);
                if moved.from == id && is_stored {
                    usage.available_bytes += moved.bytes;
                } else if moved.to == id && !is_stored {
                    usage.available_bytes = usage.available_bytes.saturating_sub(moved.bytes);
                }
            }
        }
        usages.into_values().collect()
    }

    /// Looks for a replica that can move between two datanodes. Returns the copy and its bytes.
    fn find_move(
        &self,
        from: &DatanodeUsage,
        to: &DatanodeUsage,
        plan: &BalancePlan,
        seed: u64,
        visits_left: &mut usize,
    ) -> Result<Option<(BeginCopy, u64)>, StoreError> {
        let Some(node) = self.fleet.node(from.id) else { return Ok(None) };
        for report in node.replicas_from_random(seed).take(PAIR_VISITS_MAX.min(*visits_left)) {
            *visits_left -= 1;
            let id = report.container;
            let bytes = report.used_bytes + report.block_count * BLOCK_OVERHEAD_BYTES;
            let fits = bytes > 0
                && report.written_bytes < to.available_bytes
                && bytes < to.available_bytes
                && from.used() - from.share(bytes) >= to.used() + to.share(bytes);
            if !fits || plan.moves.contains_key(&id) {
                continue;
            }

            let Some(row) = container(self.rows, id)? else { continue };
            let source = (from.id, report.generation);
            if row.is_valid(source) && self.may_move(id, &row, from.id, to.id) {
                return Ok(Some((BeginCopy { container: id, source, target: to.id }, bytes)));
            }
        }
        Ok(None)
    }

    /// Whether a container is whole and at rest, and loses nothing if its replica moves.
    fn may_move(
        &self,
        id: ContainerId,
        row: &ContainerRow,
        from: DatanodeId,
        to: DatanodeId,
    ) -> bool {
        let target = replicas_target(row.replication);
        let is_intact = |datanode| {
            let report = self.fleet.stored(datanode, id);
            report.is_some_and(|report| !report.is_unhealthy && report.unreadable.is_empty())
        };
        let holders: Vec<DatanodeId> = row.valid().map(|replica| replica.datanode).collect();
        let is_at_rest = row.state == ContainerState::Closed
            && row.replicas.len() == target
            && self.healthy_in_service(id, row).len() == target
            && holders.iter().all(|holder| is_intact(*holder))
            && !self.is_repair_due(id, row)
            && !self.must_spread(id, row);

        // A copy would overwrite whatever the target has of the container.
        let is_new = !holders.contains(&to) && self.fleet.stored(to, id).is_none();
        let after = holders.iter().map(|holder| if *holder == from { to } else { *holder });
        let is_worse = match row.kept_on(from).filter(|_| row.is_coded()) {
            Some(shard) => {
                let [before, after] =
                    [from, to].map(|at| self.crowding_of(id, row, shard.index, at));
                after.0 > before.0 || after.1 > before.1
            }
            None => {
                let before = self.topology().spread(holders.iter().copied());
                self.topology().spread(after).is_worse_than(before)
            }
        };
        is_at_rest && is_new && !is_worse
    }
}

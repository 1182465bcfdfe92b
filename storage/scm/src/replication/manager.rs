//! Starts queued background tasks, such as replica copies, when their disks are below their
//! concurrency limits (have free *slots*). The workers in `server` call these methods and propose
//! the returned Raft commands.
//!
//! A task may wait long enough to become obsolete, for example because a dead node has returned.
//!
//! Invariant: just before a task starts, the planner re-examines its container with the current
//! metadata and datanode reports. The task starts only if it is still needed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};
use store::{Rows, StoreError};
use wire::ids::{ContainerId, DatanodeId};

use super::activity::Activity;
use super::backoff::BackoffKey;
use super::block_repair::repairing_datanodes;
use super::conversion::{choose_members, has_standby};
use super::copies::choose_new_replica;
use super::findings::ReplicationFindings;
use super::planner::awaits_read_back;
use super::queue::{Deferral, TaskKind, TaskQueue};
use super::read_back::readers_of;
use super::rebalance::rebalance;
use super::schedule::EvaluationSchedule;
use super::slots::DiskSlots;
use crate::command::{BeginCoding, Command};
use crate::containers::ContainerView;
use crate::containers::coding::CodingGoal;
use crate::nodes::{ClusterView, Fleet};
use crate::schema::{ReplicaRow, ReplicaState, container};
use crate::state::serving;

/// Maximum number of tasks that one call starts. If the limit is reached, the repair worker calls
/// again immediately.
pub(crate) const COMMANDS_MAX: usize = 64;
/// Maximum number of tasks examined in one call, during which heartbeats are blocked.
const VISITS_MAX: usize = 2048;
/// Like `VISITS_MAX`, for conversions. Only a few can start per call, and they are rarely blocked.
const CONVERSION_VISITS_MAX: usize = 256;
/// A conversion without progress for this many milliseconds is not expected to free space soon.
const CONVERSION_STALLED_MS: u64 = 60_000;

/// The queued and running work of one Raft term.
#[derive(Debug, Default)]
pub(crate) struct ReplicationManager {
    pub(super) schedule: EvaluationSchedule,
    pub(super) queue: TaskQueue,
    pub(crate) findings: ReplicationFindings,
    pub(crate) activity: Activity,
    /// Whether the work started in earlier terms has been loaded from the rows.
    pub(super) has_begun: bool,
    /// The number of changes that only the audit has noticed.
    pub(crate) audit_findings: u64,
}

impl ReplicationManager {
    /// Starts copies and reconstructions, at most one for each container.
    pub(crate) fn begin_copies(
        &mut self,
        cluster: &ClusterView<'_>,
        rows: &impl Rows,
        seed: u64,
    ) -> Result<Vec<Command>, StoreError> {
        // After a recovery, a datanode that has yet to register may bring replicas that no row lists.
        let ClusterView { fleet, config, now_ns, .. } = *cluster;
        let is_awaited = |id: &DatanodeId| fleet.node(*id).is_none() && !cluster.is_forgotten(*id);
        if self.activity.keeps_all_files
            && fleet.age_ms(now_ns) < config.dead_silence_ms
            && cluster.nodes.keys().any(is_awaited)
        {
            return Ok(Vec::new());
        }

        let last =
            if self.activity.keeps_all_files { TaskKind::Replicate } else { TaskKind::Spread };
        let kinds = TaskKind::Replicate..=last;
        let mut slots = DiskSlots::load(cluster, &self.activity);
        let (mut commands, mut random) = (Vec::new(), SplitMix64::seed_from_u64(seed));

        let next = self.queue.window(&kinds, VISITS_MAX);
        self.offer(cluster, rows, &kinds, next, |activity, container| {
            let new = choose_new_replica(container, activity, &slots, random.next_u64())?;
            slots.take(TaskKind::Replicate, new.datanodes);
            activity.backoff.record(new.backoff_key, cluster.now_ns);
            commands.push(new.command);
            Ok(commands.len() < COMMANDS_MAX)
        });
        Ok(commands)
    }

    /// Selects again which replicas receive block repair commands. Starts at a random container, so
    /// that repairs that never finish do not starve the others.
    pub(crate) fn choose_repairs(
        &mut self,
        cluster: &ClusterView<'_>,
        rows: &impl Rows,
        seed: u64,
    ) -> Result<(), StoreError> {
        let kind = TaskKind::RepairBlocks;
        let mut next = self.next(&(kind..=kind), usize::MAX);
        next.retain(|id| self.activity.read_backs.is_group_up(*id, cluster.now_ns));
        let first = seed.checked_rem(next.len() as u64).unwrap_or(0);
        next.rotate_left(first as usize);
        next.truncate(VISITS_MAX);

        let mut slots = DiskSlots::idle(cluster);
        self.activity.repairs.clear();
        self.offer(cluster, rows, &(kind..=kind), next, |activity, container| {
            for datanode in repairing_datanodes(container) {
                if slots.has(kind, datanode) {
                    slots.take(kind, [datanode]);
                    activity.repairs.entry(datanode).or_default().push(container.id);
                }
            }
            Ok(true)
        });
        Ok(())
    }

    /// Discards read-backs that are outdated or no longer needed, and starts new ones.
    pub(crate) fn begin_read_backs(
        &mut self,
        cluster: &ClusterView<'_>,
        rows: &impl Rows,
        seed: u64,
    ) -> Result<(), StoreError> {
        for id in self.activity.read_backs.containers() {
            // Keep the result during a copy, so that a repeatedly failing copy does not need a new
            // read-back each time.
            let is_kept = container(rows, id)?.is_some_and(|row| {
                let container = ContainerView::new(cluster, id, &row);
                (container.is_copying() || awaits_read_back(&container, &self.activity))
                    && self.activity.read_backs.is_current(&container)
            });
            if !is_kept || !self.activity.read_backs.is_group_up(id, cluster.now_ns) {
                self.activity.read_backs.end(id);
            }
        }
        self.activity.read_backs.time_out(cluster.now_ns);

        let kind = TaskKind::ReadBack;
        let mut slots = DiskSlots::load(cluster, &self.activity);
        let mut random = SplitMix64::seed_from_u64(seed);
        let next = self.queue.window(&(kind..=kind), VISITS_MAX);
        self.offer(cluster, rows, &(kind..=kind), next, |activity, container| {
            if !activity.read_backs.is_group_up(container.id, cluster.now_ns) {
                return Err(Deferral::Blocked);
            }
            let readers = readers_of(container);
            if !readers.iter().all(|reader| slots.has(kind, *reader)) {
                return Err(Deferral::Busy);
            }
            slots.take(kind, readers);
            activity.read_backs.begin(container, random.next_u64());
            Ok(true)
        });
        Ok(())
    }

    /// Starts conversions to the cluster's code.
    pub(crate) fn begin_conversions(
        &mut self,
        cluster: &ClusterView<'_>,
        rows: &impl Rows,
        seed: u64,
    ) -> Result<Vec<Command>, StoreError> {
        let (kind, mut commands) = (TaskKind::Convert, Vec::new());
        let next = self.queue.window(&(kind..=kind), CONVERSION_VISITS_MAX);
        let Some(goal) = CodingGoal::of(cluster).filter(|_| !next.is_empty()) else {
            return Ok(commands);
        };

        // Find the containers that have no STANDBY container with replicas, and whose disks are not
        // busy with repair.
        let mut slots = DiskSlots::load(cluster, &self.activity);
        let (mut found, mut waits_for_repair) = (Vec::new(), false);
        self.offer(cluster, rows, &(kind..=kind), next, |_, container| {
            if has_standby(rows, container) {
                return Err(Deferral::Blocked);
            }
            if container.valid().any(|replica| slots.is_replicating(replica.datanode)) {
                waits_for_repair = true;
                return Err(Deferral::Busy);
            }
            found.push((container.id, container.row.clone()));
            Ok(true)
        });

        // Other conversions could use up the reserve that the waiting ones need to free space.
        if waits_for_repair && cluster.is_space_short() {
            return Ok(commands);
        }

        // The fullest disks come first. Replicas that are about to be deleted count as free space.
        let mut freeing: BTreeMap<DatanodeId, u64> = BTreeMap::new();
        for (datanode, bytes) in self.activity.freeing.values().flatten() {
            *freeing.entry(*datanode).or_default() += bytes;
        }
        let free = |replica: &ReplicaRow| {
            Some(
                cluster.available_bytes(replica.datanode)?
                    + freeing.get(&replica.datanode).unwrap_or(&0),
            )
        };
        found.sort_by_cached_key(|(_, row)| {
            let free = row.valid().filter_map(free);
            (free.clone().min(), free.sum::<u64>())
        });

        // The first ones may all be too large for the free space, so the others take turns.
        if let Some(others) = found.get_mut(COMMANDS_MAX / 2..) {
            others.rotate_left(seed.checked_rem(others.len() as u64).unwrap_or(0) as usize);
        }

        let mut random = SplitMix64::seed_from_u64(seed);
        for (id, row) in found.into_iter().take(COMMANDS_MAX) {
            let container = ContainerView::new(cluster, id, &row);
            let Some(members) = choose_members(&container, goal.code, &slots, random.next_u64())
            else {
                // Only a coded source needs free space according to its size, so only then might
                // another container fit.
                if row.is_coded() {
                    continue;
                }
                break;
            };

            slots.take(kind, members.iter().copied());
            self.activity.backoff.record(BackoffKey::Conversion(id), cluster.now_ns);
            let (code, last_deletion, now_ms) = (goal.code, row.last_deletion, cluster.now_ms);
            let begin = BeginCoding { container: id, code, members, last_deletion, now_ms };
            commands.push(Command::BeginCoding(begin));
        }
        Ok(commands)
    }

    /// Starts moves from full datanodes to empty ones. Returns their commands and their bytes.
    pub(crate) fn begin_moves(
        &mut self,
        cluster: &ClusterView<'_>,
        rows: &impl Rows,
        seed: u64,
    ) -> Result<(Vec<Command>, u64), StoreError> {
        let copies = rebalance(cluster, rows, &mut self.activity, COMMANDS_MAX, seed)?;
        let bytes = copies.iter().map(|copy| self.activity.moves[&copy.container].bytes).sum();
        Ok((copies.into_iter().map(Command::BeginCopy).collect(), bytes))
    }

    /// Records the progress of the copies and conversions in progress.
    pub(crate) fn watch(
        &mut self,
        fleet: &mut Fleet,
        rows: &impl Rows,
        now_ns: u64,
    ) -> Result<(), StoreError> {
        self.activity.backoff.expire(now_ns);

        let mut copies = BTreeSet::new();
        for (id, row) in self.activity.copying() {
            let copying =
                row.replicas.iter().filter(|replica| replica.state == ReplicaState::Copying);
            copies.extend(copying.map(|copy| (copy.datanode, (id, copy.generation))));
            if !row.is_being_built() {
                continue;
            }

            // Shards that are built from replicas free space, if they will probably be ready soon.
            let is_progressing = row.replicas.iter().any(|shard| {
                fleet.copy_stalled_ms(shard.datanode, (id, shard.generation), now_ns)
                    < CONVERSION_STALLED_MS
            });
            let (source, source_row) = serving(rows, id, row.clone())?;
            let is_repeated = self.activity.backoff.is_repeated(BackoffKey::Conversion(source));
            if is_progressing && !source_row.is_coded() && !is_repeated {
                fleet.converting_ns = Some(now_ns);
            }
        }

        for (datanode, replica_id) in &copies {
            fleet.watch_copy(*datanode, *replica_id, now_ns);
        }
        fleet.keep_copies(|datanode, replica_id| copies.contains(&(datanode, replica_id)));
        Ok(())
    }

    /// Returns the containers whose conversions are the most urgent.
    pub(crate) fn next_conversions(&self) -> Vec<ContainerId> {
        self.next(&(TaskKind::Convert..=TaskKind::Convert), COMMANDS_MAX)
    }

    /// Returns the containers of the `max` most urgent tasks of some kinds.
    fn next(&self, kinds: &RangeInclusive<TaskKind>, max: usize) -> Vec<ContainerId> {
        self.queue.of(kinds).take(max).map(|task| task.container).collect()
    }

    /// Evaluates each container again, and calls `begin` if it still has a task of these kinds.
    /// `begin` returns whether to continue with the next container.
    fn offer(
        &mut self,
        cluster: &ClusterView<'_>,
        rows: &impl Rows,
        kinds: &RangeInclusive<TaskKind>,
        containers: Vec<ContainerId>,
        mut begin: impl FnMut(&mut Activity, &ContainerView<'_>) -> Result<bool, Deferral>,
    ) {
        for id in containers {
            let Some((row, mut plan)) = self.evaluate_by_id(cluster, rows, id) else { continue };
            if !plan.tasks.iter().any(|task| kinds.contains(&task.kind)) {
                continue;
            }
            match begin(&mut self.activity, &ContainerView::new(cluster, id, &row)) {
                Ok(false) => return,
                Ok(true) | Err(Deferral::Busy) => {}
                Err(Deferral::Blocked) => {
                    plan.tasks.retain(|task| !kinds.contains(&task.kind));
                    self.queue.set(id, &plan.tasks);
                }
            }
        }
    }
}

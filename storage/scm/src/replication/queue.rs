//! The tasks that wait for slots on disks, ordered by the risk to their data.
//!
//! Invariant: the queue decides only when a container is looked at. The planner judges it again
//! from the present row and reports before a task begins.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use wire::ids::ContainerId;

/// A kind of work that takes slots on disks. The most urgent one sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TaskKind {
    /// Copies a replica or reconstructs a shard of an under-replicated container.
    Replicate,
    /// Copies a replica of a mis-replicated container to a better place.
    Spread,
    /// Has replicas fetch their damaged or missing blocks.
    RepairBlocks,
    /// Proves that a replica can be given up.
    ReadBack,
    /// Converts a container to the cluster's code.
    Convert,
    /// Moves a replica to an emptier datanode. Such tasks take slots but are never queued, because
    /// the balancer looks for them only when slots are free.
    Rebalance,
}

/// Work that a container needs. The most urgent one sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Task {
    pub(crate) kind: TaskKind,
    /// How far the container is from harm, compared with others of the same kind. For most kinds
    /// this is the number of replicas that may still be lost.
    pub(crate) margin: u64,
    pub(crate) container: ContainerId,
}

/// Why a task has not begun.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Deferral {
    /// It waits for a slot, and keeps its place in the queue.
    Busy,
    /// It lacks a source or a target, or it is backing off. It leaves the queue until its container
    /// is judged again, so that such tasks do not fill the head of the queue.
    Blocked,
}

/// The waiting tasks. A container has at most one of each kind.
#[derive(Debug, Default)]
pub(crate) struct TaskQueue {
    by_risk: BTreeSet<Task>,
    by_container: BTreeMap<ContainerId, Vec<Task>>,
}

impl TaskQueue {
    /// Replaces the tasks of a container.
    pub(crate) fn set(&mut self, id: ContainerId, tasks: &[Task]) {
        for task in self.by_container.remove(&id).unwrap_or_default() {
            self.by_risk.remove(&task);
        }
        if !tasks.is_empty() {
            self.by_risk.extend(tasks);
            self.by_container.insert(id, tasks.to_vec());
        }
    }

    /// Returns the tasks of some kinds, the most urgent first.
    pub(crate) fn of(
        &self,
        kinds: &RangeInclusive<TaskKind>,
    ) -> impl Iterator<Item = Task> + Clone {
        let first = Task { kind: *kinds.start(), margin: 0, container: ContainerId(0) };
        let last = Task { kind: *kinds.end(), margin: u64::MAX, container: ContainerId(u64::MAX) };
        self.by_risk.range(first..=last).copied()
    }
}

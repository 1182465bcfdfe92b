//! The containers that need attention, so that the leader's work follows what changes and not what
//! is stored.
//!
//! | What an evaluation depends on | What happens when that changes |
//! | --- | --- |
//! | the container's row or reports | it is *fresh*, and evaluated before the next decision |
//! | one of its datanodes | it is *dirty*, and evaluated in the next steps |
//! | the layout of the cluster, its code, the day | a pass over all containers is *owed* |
//! | time, free space, other containers | it is *watched* for as long as it depends on them |
//!
//! While nothing is owed, the pass goes on slowly as an audit of this table.
//!
//! Invariant: this decides only when a container is evaluated, never what is done with it.
//!
//! Not here: evaluating (`evaluation`).

use std::collections::{BTreeMap, BTreeSet};

use wire::ids::{ContainerId, DatanodeId};
use wire::storage::domain::FailureDomain;

use super::block_repair::RETRY_MS;
use super::rotation::{LapPosition, Rotation};
use crate::nodes::{ClusterView, Liveness};
use crate::schema::{CodingPolicy, OperationalState};

/// More containers than this become dirty instead of fresh, when one event concerns them.
pub(super) const FRESH_MAX: usize = 256;

/// What is to be evaluated.
#[derive(Debug)]
pub(super) struct Attention {
    pub(super) fresh: BTreeSet<ContainerId>,
    pub(super) dirty: Rotation,
    pub(super) watched: Rotation,
    /// Those that are watched only because they await their conversion. They may be all containers,
    /// so they must not delay the turns of the others.
    pub(super) unconverted: Rotation,
    /// The containers whose last plan had commands that were not proposed.
    pub(super) commanded: Rotation,
    /// Where the pass over all containers is.
    pub(super) pass: LapPosition,
    /// Up to where that pass is owed.
    owed: LapPosition,
    /// Up to where status waits for it.
    awaited: LapPosition,
    datanodes: BTreeMap<DatanodeId, DatanodeFacts>,
    cluster: Option<ClusterFacts>,
}

/// What the evaluation of a replica needs to know of its datanode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct DatanodeFacts {
    liveness: Liveness,
    /// Whether it has been dead for longer than repair waits.
    is_overdue: bool,
    has_disk: bool,
    operational: OperationalState,
}

/// What can give any container something to do.
#[derive(Debug, PartialEq, Eq)]
struct ClusterFacts {
    datanodes_index: Option<u64>,
    /// The number of datanodes in service, the failure domain and the code. Status waits for the
    /// pass after their rare changes, because it would otherwise count too few containers.
    layout: (usize, FailureDomain, Option<CodingPolicy>),
    /// Repairs that could not help are tried again each day.
    day: u64,
}

impl Default for Attention {
    fn default() -> Self {
        let (fresh, dirty, watched, unconverted, commanded, datanodes, cluster) =
            Default::default();
        let pass = LapPosition::default();
        let (owed, awaited) = (pass.one_lap_on(), pass.one_lap_on());
        Self {
            fresh,
            dirty,
            watched,
            unconverted,
            commanded,
            pass,
            owed,
            awaited,
            datanodes,
            cluster,
        }
    }
}

impl Attention {
    /// Has containers evaluated: a few before the next decision, many in steps.
    pub(super) fn mark_dirty(&mut self, ids: impl ExactSizeIterator<Item = ContainerId>) {
        match ids.len() + self.fresh.len() <= FRESH_MAX {
            true => self.fresh.extend(ids),
            false => self.dirty.ids.extend(ids),
        }
    }

    /// Has all containers evaluated once more.
    pub(super) fn owe_pass(&mut self) {
        self.owed = self.pass.one_lap_on();
    }

    pub(super) fn is_pass_owed(&self) -> bool {
        self.pass < self.owed
    }

    /// Whether something other than the audit will have a container evaluated.
    pub(super) fn covers(&self, id: ContainerId) -> bool {
        self.is_pass_owed()
            || [&self.dirty, &self.watched, &self.unconverted].iter().any(|it| it.ids.contains(&id))
    }

    /// Whether every container has been evaluated in this term, and since the layout has changed.
    pub(super) fn is_audited(&self) -> bool {
        self.pass >= self.awaited
    }

    /// Records that a datanode has reported after a silence that `changed_datanodes` may have missed.
    pub(super) fn note_return(&mut self, id: DatanodeId, was: Liveness) {
        self.datanodes.remove(&id);
        // It may be a better place for a replica of any container.
        if was == Liveness::Dead {
            self.owe_pass();
        }
    }

    /// Returns the datanodes that have changed since the last call. Owes a pass if the cluster has.
    pub(super) fn changed_datanodes(&mut self, cluster: &ClusterView<'_>) -> Vec<DatanodeId> {
        let layout = (cluster.in_service_count(), cluster.domain, cluster.coding);
        // Fewer datanodes are no better place for any replica.
        let is_covered = |old: &ClusterFacts| {
            old.layout.0 >= layout.0 && (old.layout.1, old.layout.2) == (layout.1, layout.2)
        };
        if !self.cluster.as_ref().is_some_and(is_covered) {
            self.awaited = self.pass.one_lap_on();
        }

        let (datanodes_index, day) = (cluster.fleet.rows_index(), cluster.now_ms / RETRY_MS);
        let facts = Some(ClusterFacts { datanodes_index, layout, day });
        if self.cluster != facts {
            self.cluster = facts;
            self.owe_pass();
        }

        let mut changed: Vec<DatanodeId> = self.datanodes.keys().copied().collect();
        changed.retain(|id| cluster.is_forgotten(*id));
        self.datanodes.retain(|id, _| !changed.contains(id));

        let overdue_ms =
            cluster.config.dead_silence_ms.saturating_add(cluster.config.repair_delay_ms);
        for (id, row) in cluster.nodes {
            let facts = DatanodeFacts {
                liveness: cluster.liveness(*id),
                is_overdue: cluster.fleet.silence_ms(*id, cluster.now_ns) >= overdue_ms,
                has_disk: cluster.available_bytes(*id).is_some(),
                operational: row.operational,
            };
            let was = self.datanodes.insert(*id, facts);
            changed.extend((was != Some(facts)).then_some(*id));

            // It can be reached again, which no heartbeat tells.
            if was.is_some_and(|was| was.liveness == Liveness::Dead)
                && facts.liveness != Liveness::Dead
            {
                self.owe_pass();
            }
        }
        changed
    }
}

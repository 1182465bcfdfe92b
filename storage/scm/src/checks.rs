//! Finds blocks that replicas cannot return, for operators.
//!
//! ```text
//!   OM --CheckBlocks--> [waits here] --heartbeat response--> each datanode with a VALID replica
//!                                                                       |
//!   operator <--ListUnreadableBlocks-- what no replica can read <-- its reports
//! ```
//!
//! Only the leader's memory holds this. OM asks again each day and after each change of its leader,
//! and datanodes keep what they found, so nothing needs to be logged here.
//!
//! Not here: what becomes of damaged replicas (`replication`), which keys have these blocks (OM).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::ControlFlow;

use consensus::Rows;
use wire::ids::{BlockId, ContainerId, DatanodeId, LocalId};
use wire::operator::{DamageScope, ListUnreadableBlocks, PAGE_MAX};
use wire::scm::{
    CheckBlocks, ContainerState, DatanodeAction, DatanodeCommand, ReplicaCondition,
    UNREADABLE_BLOCKS_MAX,
};
use wire::status::{Failure, Status};

use crate::leader::ScmLeader;
use crate::prepare::ClusterView;
use crate::replication::ReplicaHealth;
use crate::schema::{ContainerRow, ReplicaRow, container};
use crate::server::Scm;
use crate::state::find_serving;

/// Maximum number of checks that wait for their datanodes. OM sends further ones later.
const WAITING_MAX: usize = 256;
/// A check is dropped after this many milliseconds. Its datanodes are away, and its list is getting
/// old.
const CHECK_TIMEOUT_MS: u64 = 60_000;
/// Maximum number of checks in the answer to one heartbeat.
const HEARTBEAT_CHECKS_MAX: usize = 4;
/// Maximum number of containers to remember that are gone although blocks in them are in use.
const GONE_MAX: usize = 10_000;

/// What a leader remembers of checks.
#[derive(Default)]
pub(crate) struct BlockChecks {
    waiting: VecDeque<PendingBlockCheck>,
    /// Blocks that OM uses, in containers that SCM does not have. Only an old backup of OM leads to
    /// that.
    gone: BTreeMap<ContainerId, BTreeSet<LocalId>>,
}

struct PendingBlockCheck {
    check: CheckBlocks,
    since_ms: u64,
    sent_to: BTreeSet<DatanodeId>,
}

impl BlockChecks {
    fn note_gone(&mut self, check: &CheckBlocks) {
        if self.gone.len() >= GONE_MAX && !self.gone.contains_key(&check.container) {
            return;
        }
        let locals = self.gone.entry(check.container).or_default();
        locals.retain(|local| !(check.first..=check.last).contains(local));
        let room = UNREADABLE_BLOCKS_MAX.saturating_sub(locals.len());
        locals.extend(check.live_ids().take(room));
        if locals.is_empty() {
            self.gone.remove(&check.container);
        }
    }

    /// Returns the orders for the checks that were not sent to a datanode yet. Drops the checks
    /// that are over.
    fn due(
        &mut self,
        cluster: &ClusterView<'_, impl Rows>,
        datanode: DatanodeId,
        term: u64,
    ) -> Vec<DatanodeCommand> {
        let mut commands = Vec::new();
        self.waiting.retain_mut(|waiting| {
            let id = waiting.check.container;
            let row = match container(cluster.rows, id) {
                Ok(Some(row)) => row,
                Ok(None) => return false,
                // The other checks and the heartbeat must not fail with this one. OM asks for it
                // again.
                Err(error) => {
                    tracing::error!(
                        container = %id,
                        %error,
                        "the blocks of a container cannot be checked"
                    );
                    return false;
                }
            };

            let here = row.valid().find(|replica| replica.datanode == datanode);
            // Only this check shows whether an unreported replica of an open container is lost, or
            // was never written to.
            let is_checkable = |here: &&ReplicaRow| {
                cluster.fleet.report(datanode, id, here.generation).is_some()
                    || (row.state == ContainerState::Open && cluster.fleet.node(datanode).is_some())
            };
            if let Some(here) = here.filter(is_checkable)
                && commands.len() < HEARTBEAT_CHECKS_MAX
                && waiting.sent_to.insert(datanode)
            {
                commands.push(DatanodeCommand {
                    container: id,
                    generation: here.generation,
                    term,
                    action: DatanodeAction::CheckBlocks(waiting.check.clone()),
                    shard: row.shard_of(id, here),
                });
            }

            let is_sent = row.valid().all(|replica| waiting.sent_to.contains(&replica.datanode));
            !is_sent
                && (cluster.now_ns / 1_000_000).saturating_sub(waiting.since_ms) < CHECK_TIMEOUT_MS
        });
        commands
    }
}

impl Scm {
    /// Accepts a list of blocks from OM, for the datanodes that should have them.
    pub(crate) async fn check_blocks(
        &self,
        leader: &ScmLeader,
        check: CheckBlocks,
    ) -> Result<(), Failure> {
        let view = self.read().await?;
        let serving = find_serving(&*view, check.container)
            .map_err(|error| crate::error::store_failure(&error))?;

        let mut checks = leader.checks.lock();
        let Some((container, _)) = serving.filter(|(_, row)| !row.is_retired()) else {
            checks.note_gone(&check);
            return Ok(());
        };

        // The container may have been adopted since the last list.
        checks.gone.remove(&check.container);
        if checks.waiting.len() >= WAITING_MAX {
            return Err(Failure::new(
                Status::Retry,
                "datanodes are still looking for other blocks",
            ));
        }
        let since_ms = self.clock().steady_ns() / 1_000_000;
        let check = CheckBlocks { container, ..check };
        checks.waiting.push_back(PendingBlockCheck { check, since_ms, sent_to: BTreeSet::new() });
        Ok(())
    }

    /// Returns the checks that were not sent to a datanode yet.
    pub(crate) fn due_checks(
        &self,
        leader: &ScmLeader,
        datanode: DatanodeId,
    ) -> Result<Vec<DatanodeCommand>, Failure> {
        if leader.checks.lock().waiting.is_empty() {
            return Ok(Vec::new());
        }
        let view = self.view()?;
        self.decide(leader, &view, |cluster| {
            Ok(leader.checks.lock().due(cluster, datanode, leader.term))
        })
    }

    pub(crate) async fn list_unreadable(
        &self,
        leader: &ScmLeader,
        request: ListUnreadableBlocks,
    ) -> Result<Vec<BlockId>, Failure> {
        let view = self.read().await?;
        let max = request.max.clamp(1, PAGE_MAX) as usize;
        let is_wanted = |block: &BlockId| request.after.is_none_or(|after| *block > after);
        // The container of `after` may have more of them.
        let before = request.after.map_or(0, |after| after.container.0.saturating_sub(1));
        let in_containers = |id: ContainerId, locals: Vec<LocalId>| {
            locals.into_iter().map(move |local| BlockId { container: id, local })
        };

        let mut found: Vec<BlockId> = leader
            .checks
            .lock()
            .gone
            .range(ContainerId(before)..)
            .filter(|_| request.scope == DamageScope::AllReplicas)
            .flat_map(|(id, locals)| in_containers(*id, locals.iter().copied().collect()))
            .filter(is_wanted)
            .take(max)
            .collect();

        let mut count = 0;
        self.visit_serving(leader, &view, ContainerId(before), |cluster, id, row| {
            let blocks =
                in_containers(row.origin(id), cluster.damaged_blocks(id, row, request.scope))
                    .filter(is_wanted);
            let known = found.len();
            found.extend(blocks.take(max - count));
            count += found.len() - known;
            if count < max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })
        .await?;

        found.sort_unstable();
        found.truncate(max);
        Ok(found)
    }
}

impl<R: Rows> ClusterView<'_, R> {
    fn damaged_blocks(
        &self,
        id: ContainerId,
        row: &ContainerRow,
        scope: DamageScope,
    ) -> Vec<LocalId> {
        let reports = row.valid().filter_map(|replica| self.stored(id, replica));
        let anywhere: BTreeSet<LocalId> =
            reports.flat_map(|report| report.unreadable.iter().copied()).collect();
        // A block that every replica has damaged is often whole in their chunks together.
        let lost = || match self.is_repair_exhausted(id, row) {
            true => self.unreadable(id, row),
            false => Vec::new(),
        };
        match scope {
            _ if anywhere.is_empty() => Vec::new(),
            DamageScope::AllReplicas => lost(),
            DamageScope::SomeReplicas => {
                anywhere.difference(&lost().into_iter().collect()).copied().collect()
            }
            DamageScope::Needing(datanode) if self.needs(id, row, datanode) => {
                anywhere.into_iter().collect()
            }
            DamageScope::Needing(_) => Vec::new(),
        }
    }

    /// Whether the replica on `datanode` may have a block that no reachable VALID replica can
    /// return.
    pub(crate) fn may_have_last_copy(
        &self,
        id: ContainerId,
        row: &ContainerRow,
        datanode: DatanodeId,
    ) -> bool {
        let report = self.fleet.stored(datanode, id);
        // A damaged block may still have a chunk that the others lack.
        let may_have = |local| {
            report.is_none_or(|report| report.is_unhealthy || !report.unreadable.contains(&local))
        };
        row.kept_on(datanode).is_some() && self.unreadable(id, row).into_iter().any(may_have)
    }

    /// Returns the blocks that no reachable replica has whole, or too few shards. A replica that has
    /// not reported yet may have them all.
    fn unreadable(&self, id: ContainerId, row: &ContainerRow) -> Vec<LocalId> {
        if matches!(row.state, ContainerState::Deleting | ContainerState::Deleted) {
            return Vec::new();
        }
        let mut reports = Vec::new();
        for replica in row.valid() {
            if matches!(
                self.replica_health(id, row, replica),
                ReplicaHealth::Gone | ReplicaHealth::Dead { .. }
            ) {
                continue;
            }
            let report = self.fleet.report(replica.datanode, id, replica.generation);
            let Some(report) = report.filter(|report| report.condition != ReplicaCondition::Lost)
            else {
                return Vec::new();
            };
            reports.push((replica, &report.unreadable));
        }

        let anywhere: BTreeSet<LocalId> =
            reports.iter().flat_map(|(_, ids)| *ids).copied().collect();
        let is_lost = |local: &LocalId| {
            let whole = reports.iter().filter(|(_, unreadable)| !unreadable.contains(local));
            row.distinct(whole.map(|(replica, _)| *replica)) < row.replication.needed()
        };
        anywhere.into_iter().filter(is_lost).collect()
    }
}

#[cfg(test)]
mod tests {
    use consensus::MemoryStore;
    use wire::block::Replication;
    use wire::ids::{ClusterId, Generation};

    use super::*;
    use crate::config::ScmConfig;
    use crate::fleet::Fleet;
    use crate::schema::{CONTAINER, ReplicaState, TABLES, save};

    #[test]
    fn a_corrupt_row_costs_only_the_check_of_its_container() {
        let datanode = DatanodeId::default();
        let replica = ReplicaRow {
            datanode,
            generation: Generation(1),
            index: 0,
            state: ReplicaState::Valid,
            source: None,
        };
        let row = ContainerRow {
            state: ContainerState::Closed,
            replication: Replication::One,
            pipeline: Default::default(),
            generation: Generation(1),
            created_ms: 0,
            next_local: LocalId(1),
            last_deletion: 0,
            purged_deletion: 0,
            replicas: vec![replica],
            closing_ms: 0,
            last_generation: Generation(1),
            coding: Default::default(),
        };

        let mut store = MemoryStore::new(TABLES);
        let mut checks = BlockChecks::default();
        for id in (1..=3).map(ContainerId) {
            store.write(|batch| save(batch, CONTAINER, &id.to_be_bytes(), &row)).unwrap();
            let check = CheckBlocks {
                container: id,
                first: LocalId(0),
                last: LocalId(1),
                live: Vec::new(),
            };
            checks.waiting.push_back(PendingBlockCheck {
                check,
                since_ms: 0,
                sent_to: BTreeSet::new(),
            });
        }

        store.corrupt_row(CONTAINER, &ContainerId(2).to_be_bytes());
        let cluster = ClusterView {
            rows: &store.view(),
            fleet: &Fleet::new(0),
            config: &ScmConfig::new("unused".into(), ClusterId::default()),
            nodes: BTreeMap::new(),
            domain: Default::default(),
            now_ms: 0,
            now_ns: 0,
        };

        // The datanode has not reported its replicas yet, so the checks wait for it.
        assert!(checks.due(&cluster, datanode, 1).is_empty());
        let left: Vec<u64> =
            checks.waiting.iter().map(|waiting| waiting.check.container.0).collect();
        assert_eq!(left, [1, 3]);
    }
}

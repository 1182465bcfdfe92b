//! Carries the blocks that OM did not list from the datanodes back to OM.
//!
//! OM alone decides whether such a block is an orphan. SCM only leaves out the blocks whose
//! deletion it has logged already, and ids that it has never granted.
//!
//! Only the leader's memory holds this. OM's next pass finds again what a change of leader loses.
//!
//! Not here: sending OM's lists to the datanodes (`checks`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use consensus::{Rows, StoreError};
use wire::ids::{BlockId, ContainerId, DatanodeId, LeaseId, LocalId};
use wire::reconcile::{
    ORPHAN_CANDIDATES_MAX, OrphanCandidates, UNLISTED_BLOCKS_MAX, UnlistedBlocks,
};
use wire::scm::{CheckBlocks, ContainerState};
use wire::status::{Failure, Status};

use crate::config::ScmConfig;
use crate::error::store_failure;
use crate::fleet::{Fleet, Liveness};
use crate::leader::ScmLeader;
use crate::schema::{
    DELETION, DeletionRow, LEASE, LeaseRow, container, deletion_key, parse_number, scan,
};
use crate::server::Scm;
use crate::state::find_serving;

/// Number of waiting blocks from which further pages are refused. They take about 8 MiB.
const WAITING_BLOCKS_MAX: usize = 1 << 18;
/// Number of awaited answers from which further lists are refused.
const AWAITED_MAX: usize = 1024;
/// Nanoseconds after which an answer is no longer awaited. `checks` drops a list after as long.
const ANSWER_TIMEOUT_NS: u64 = 60_000_000_000;

/// The datanodes' answers to OM's lists.
#[derive(Default)]
pub(crate) struct UnlistedQueue {
    blocks: BTreeSet<BlockId>,
    /// Since when each answer is awaited, by datanode, container and first id of the list.
    awaited: BTreeMap<(DatanodeId, ContainerId, LocalId), u64>,
    /// Number of answers that were given up since OM last asked.
    unanswered: u64,
}

impl UnlistedQueue {
    /// Forgets blocks whose deletion has just been logged.
    pub(crate) fn forget(&mut self, blocks: &[BlockId]) {
        for block in blocks {
            self.blocks.remove(block);
        }
    }

    /// Stops waiting for answers that will not come.
    fn give_up(&mut self, fleet: &Fleet, config: &ScmConfig, now_ns: u64) {
        self.awaited.retain(|(datanode, id, _), since_ns| {
            let liveness = fleet.liveness(config, *datanode, now_ns);
            // A replica that its datanode does not have holds no orphans.
            if liveness == Liveness::Live && fleet.stored(*datanode, *id).is_none() {
                return false;
            }

            let is_late = matches!(liveness, Liveness::Stale | Liveness::Dead)
                || now_ns.saturating_sub(*since_ns) >= ANSWER_TIMEOUT_NS;
            self.unanswered += u64::from(is_late);
            !is_late
        });
    }

    /// Takes the next blocks, all of one container.
    fn take(&mut self) -> OrphanCandidates {
        let unanswered = std::mem::take(&mut self.unanswered);
        let container = self.blocks.first().map(|block| block.container).unwrap_or_default();
        let mut blocks = Vec::new();
        while blocks.len() < ORPHAN_CANDIDATES_MAX
            && self.blocks.first().is_some_and(|block| block.container == container)
        {
            blocks.extend(self.blocks.pop_first().map(|block| block.local));
        }

        let has_more = !self.blocks.is_empty() || !self.awaited.is_empty();
        OrphanCandidates { container, blocks, leases: Vec::new(), has_more, unanswered }
    }
}

impl Scm {
    /// Accepts a list of live blocks from OM, and notes which datanodes must answer it.
    pub(crate) async fn check_and_await(
        &self,
        leader: &ScmLeader,
        check: CheckBlocks,
    ) -> Result<(), Failure> {
        let serving =
            find_serving(&self.view()?, check.container).map_err(|error| store_failure(&error))?;
        let replicas =
            serving.iter().flat_map(|(id, row)| row.valid().map(move |it| (it.datanode, *id)));
        let keys: Vec<_> = replicas.map(|(datanode, id)| (datanode, id, check.first)).collect();

        // The note comes first, because an answer may arrive as soon as the list is queued.
        {
            let mut queue = leader.unlisted.lock();
            if queue.awaited.len() >= AWAITED_MAX {
                return Err(Failure::new(
                    Status::Retry,
                    "datanodes have yet to answer other lists",
                ));
            }
            let now_ns = self.clock().steady_ns();
            queue.awaited.extend(keys.iter().map(|key| (*key, now_ns)));
        }

        let accepted = self.check_blocks(leader, check).await;
        if accepted.is_err() {
            leader.unlisted.lock().awaited.retain(|key, _| !keys.contains(key));
        }
        accepted
    }

    /// Queues a datanode's answer for OM.
    pub(crate) fn queue_unlisted(
        &self,
        leader: &ScmLeader,
        page: &UnlistedBlocks,
    ) -> Result<(), Failure> {
        if page.blocks.len() > UNLISTED_BLOCKS_MAX {
            let message = format!("at most {UNLISTED_BLOCKS_MAX} unlisted blocks at once");
            return Err(Failure::new(Status::Invalid, message));
        }

        // The lock comes before the view. So a deletion is either in the view, or it finds its
        // blocks in the queue.
        let mut queue = leader.unlisted.lock();
        let key = (page.datanode, page.container, page.first);
        queue.awaited.entry(key).and_modify(|since_ns| *since_ns = self.clock().steady_ns());
        if !page.blocks.is_empty() {
            if queue.blocks.len() >= WAITING_BLOCKS_MAX {
                return Err(Failure::new(Status::Retry, "om has yet to judge other blocks"));
            }
            let blocks = candidates(&self.view()?, page).map_err(|error| store_failure(&error))?;
            queue.blocks.extend(blocks);
        }

        if page.is_last {
            queue.awaited.remove(&key);
        }
        Ok(())
    }

    /// Hands the next unlisted blocks to OM.
    pub(crate) async fn take_orphan_candidates(
        &self,
        leader: &ScmLeader,
    ) -> Result<OrphanCandidates, Failure> {
        let mut taken = {
            let (fleet, mut queue) = (leader.fleet.lock(), leader.unlisted.lock());
            queue.give_up(&fleet, self.config(), self.clock().steady_ns());
            queue.take()
        };
        if taken.blocks.is_empty() {
            return Ok(taken);
        }

        let view = self.read().await?;
        scan(&*view, LEASE, &[], None, |row_key, lease: LeaseRow| {
            if lease.container == taken.container {
                taken.leases.push(LeaseId(parse_number(LEASE, row_key)?));
            }
            Ok(ControlFlow::Continue(()))
        })
        .map_err(|error| store_failure(&error))?;
        Ok(taken)
    }
}

/// Returns the blocks of a page that OM should judge.
fn candidates(rows: &impl Rows, page: &UnlistedBlocks) -> Result<Vec<BlockId>, StoreError> {
    let id = page.container;
    let Some(row) = container(rows, id)?.filter(|row| !row.is_retired()) else {
        return Ok(Vec::new());
    };

    // An id that is granted later must not be deleted then, whatever a datanode says now.
    let is_granted = |local: &LocalId| row.state != ContainerState::Open || *local < row.next_local;
    let mut blocks: BTreeSet<LocalId> = page.blocks.iter().copied().filter(is_granted).collect();

    let (from, to) = (deletion_key(id, 0), deletion_key(id, u64::MAX));
    scan(rows, DELETION, &from, Some(&to), |_, deletion: DeletionRow| {
        for local in &deletion.blocks {
            blocks.remove(local);
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(blocks.into_iter().map(|local| BlockId { container: row.origin(id), local }).collect())
}

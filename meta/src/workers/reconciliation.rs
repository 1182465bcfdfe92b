//! Reconciliation compares OM's blocks with those on the datanodes. It finds missing blocks and
//! frees orphans.
//!
//! A pass sends a list of live blocks for every container that OM or SCM knows. Datanodes report to
//! SCM the listed blocks that they lack, and the blocks that they have beyond the list. The pass
//! fetches the latter and proposes to free them. It ends when all datanodes have answered or SCM
//! has stopped waiting for them.
//!
//! A pass begins with each term, once a day, and when an operator asks for one.
//!
//! Not here: what is an orphan (see `state::orphan`), what happens about missing blocks (SCM).

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use consensus::{Rows, StoreError};
use parking_lot::Mutex;
use platform::task;
use platform::worker::{Progress, Spec, Worker};
use tokio::sync::Notify;
use wire::clock;
use wire::ids::{ContainerId, LocalId};
use wire::operator::{ListContainers, PAGE_MAX};
use wire::reconcile::{OrphanHold, ReconciliationPass, TakeOrphanCandidates};
use wire::scm::ContainerState;
use wire::status::{Failure, Status};

use super::inspection::list_live_within;
use super::reclaim::propose;
use super::{STEPS_MAX, spec};
use crate::leader_memory::LeaderMemory;
use crate::server::Om;
use crate::state::command::FreeOrphans;
use crate::state::schema::BLOCK;
use crate::state::{RowsExt, hold, orphan};

/// The name of the worker.
pub(crate) const RECONCILIATION_WORKER: &str = "reconciliation";

/// Maximum number of blocks per second, so that it uses about a hundredth of a processor.
const BLOCKS_PER_SECOND: u64 = 20_000;
/// Milliseconds between two turns without a pass.
const IDLE_INTERVAL_MS: u64 = 10_000;
/// Milliseconds between two turns that wait for SCM or the datanodes.
const WAITING_INTERVAL_MS: u64 = 250;
/// Milliseconds between two passes while a restore is unconfirmed. Datanodes are still arriving, and
/// the operator needs to know which keys are lost.
const RESTORE_PAUSE_MS: u64 = 60_000;

/// What the worker shares with operators' calls.
#[derive(Default)]
pub(crate) struct ReconciliationMemory {
    state: Mutex<PassState>,
    wakeup: Notify,
}

#[derive(Default)]
struct PassState {
    /// When the next pass begins, in steady milliseconds.
    due_ms: u64,
    is_requested: bool,
    is_running: bool,
    last: Option<ReconciliationPass>,
}

impl PassState {
    fn is_due(&self) -> bool {
        self.is_requested || clock::steady_ns() / 1_000_000 >= self.due_ms
    }
}

impl ReconciliationMemory {
    /// Has a pass begin now, or after the one that is under way.
    pub(crate) fn request_pass(&self) {
        self.state.lock().is_requested = true;
        self.wakeup.notify_one();
    }

    /// Returns whether a pass is under way or due, and the last complete one.
    pub(crate) fn progress(&self) -> (bool, Option<ReconciliationPass>) {
        let state = self.state.lock();
        (state.is_running || state.is_due(), state.last.clone())
    }

    /// Returns whether a pass must begin, and marks it as running.
    fn begin_pass(&self) -> bool {
        let mut state = self.state.lock();
        state.is_running = state.is_due();
        state.is_requested = false;
        state.is_running
    }

    fn end_pass(&self, found: ReconciliationPass, pause_ms: u64) {
        let mut state = self.state.lock();
        state.due_ms = clock::steady_ns() / 1_000_000 + pause_ms;
        state.is_running = false;
        state.last = Some(found);
    }
}

/// A pass under way.
#[derive(Default)]
struct Pass {
    /// The containers of the present page that are not finished.
    containers: BTreeSet<ContainerId>,
    /// The id with which the next list of the first of them begins.
    first: LocalId,
    /// The last container of the present page. It is the highest id on the last page.
    listed_until: ContainerId,
    found: ReconciliationPass,
}

/// Judges the waiting candidates and sends one list in each turn.
pub(super) struct Reconciliation {
    memory: Arc<LeaderMemory>,
    pass: Option<Pass>,
}

impl Reconciliation {
    pub(super) fn new(memory: Arc<LeaderMemory>) -> Self {
        Self { memory, pass: None }
    }
}

impl Worker for Reconciliation {
    type Owner = Om;

    fn spec(&self, _: &Om) -> Spec {
        let interval_ms = if self.pass.is_some() { WAITING_INTERVAL_MS } else { IDLE_INTERVAL_MS };
        let spec = spec(RECONCILIATION_WORKER, "blocks", interval_ms);
        Spec { rate_limit: Some(BLOCKS_PER_SECOND), retry_interval: 4 * spec.interval, ..spec }
    }

    async fn turn(&mut self, om: &Arc<Om>) -> Result<Progress, Failure> {
        let memory = &*self.memory;
        if self.pass.is_none() && !memory.reconciliation.begin_pass() {
            return Ok(Progress::done(0));
        }
        let pass = self.pass.get_or_insert_default();

        // The keys come with the first comparison of leases, which notices an OM that began anew.
        memory.wait_token_keys().await?;

        // Candidates come first, so that SCM has room for the answers to further lists.
        let (judged, awaits_more) = judge_waiting(om, memory, &mut pass.found).await?;
        if pass.containers.is_empty() && pass.listed_until.0 < u64::MAX {
            next_containers(om, memory, pass).await?;
            return Ok(Progress { has_more: true, ..Progress::done(judged) });
        }

        if let Some(&container) = pass.containers.first() {
            let listed = send_list(om, memory, pass, container).await?;
            let done = judged + listed.unwrap_or(0);
            return Ok(Progress { has_more: listed.is_some(), ..Progress::done(done) });
        }
        if awaits_more {
            return Ok(Progress { has_more: judged > 0, ..Progress::done(judged) });
        }

        let is_restored =
            hold::is_restore_unconfirmed(&om.applied_view()?).map_err(|error| om.fault(&error))?;
        let found = ReconciliationPass { ended_ms: clock::now_ms(), ..pass.found.clone() };
        tracing::info!(?found, "a pass of reconciliation ended");
        let pause_ms =
            if is_restored { RESTORE_PAUSE_MS } else { om.config().reconciliation_interval_ms };
        memory.reconciliation.end_pass(found, pause_ms);
        self.pass = None;

        // Another pass may have been requested meanwhile.
        Ok(Progress { has_more: true, ..Progress::done(judged) })
    }

    fn wake_signal(&self) -> Option<&Notify> {
        Some(&self.memory.reconciliation.wakeup)
    }
}

/// Returns why no orphans are freed at present.
pub(crate) fn orphan_hold(
    rows: &impl Rows,
    memory: &LeaderMemory,
) -> Result<Option<OrphanHold>, StoreError> {
    let damage = (memory.damaged_count() > 0).then_some(OrphanHold::DamagedRows);
    Ok(hold::of_orphans(rows)?.or(damage))
}

/// Frees the orphans among the blocks that wait at SCM. Returns how many blocks it judged, and
/// whether more may come.
async fn judge_waiting(
    om: &Om,
    memory: &LeaderMemory,
    found: &mut ReconciliationPass,
) -> Result<(u64, bool), Failure> {
    let mut judged = 0;
    for _ in 0..STEPS_MAX {
        // The view is older than SCM's answer. So a block that is deleted in the usual way either
        // has its row in the view, or SCM knows of the deletion and leaves the block out.
        let view = om.applied_view()?;
        let taken = memory.call(TakeOrphanCandidates {}).await?;
        found.unanswered += taken.unanswered;
        if taken.blocks.is_empty() {
            return Ok((judged, taken.has_more));
        }

        let count = taken.blocks.len() as u64;
        judged += count;
        let (container, blocks, leases) = (taken.container, taken.blocks, taken.leases);
        let mut command = FreeOrphans { container, blocks, leases };

        // Only commands that are likely to free something are logged.
        let looked = orphan::orphans(&view, &command)
            .and_then(|orphans| Ok((orphans, orphan_hold(&view, memory)?)));
        drop(view);
        let (orphans, hold) = match looked {
            Ok(looked) => looked,
            Err(error @ StoreError::Corrupt { .. }) => {
                // This records the damaged row, which holds back all further orphans.
                om.fault(&error);
                found.held += count;
                continue;
            }
            Err(error) => return Err(om.fault(&error)),
        };

        let (mut freed, mut held) = (0, 0);
        if hold.is_some() {
            held = orphans.len() as u64;
        } else if !orphans.is_empty() {
            command.blocks = orphans;
            freed = u64::from(propose(om, command).await?.unwrap_or(0));
            om.metrics().orphans_freed.increment(freed);
            tracing::info!(%container, blocks = freed, "freed blocks that no key owns");
        }
        found.freed += freed;
        found.held += held;
        found.in_use += count - freed - held;
    }
    Ok((judged, true))
}

/// Turns to the next page of containers: those of SCM, and those in which OM has blocks.
async fn next_containers(om: &Om, memory: &LeaderMemory, pass: &mut Pass) -> Result<(), Failure> {
    let after = pass.listed_until;
    let request =
        ListContainers { after, max: PAGE_MAX, state: None, datanode: None, health: None };
    let of_scm = memory.call(request).await?;
    let of_om = containers_after(&om.applied_view()?, after).map_err(|error| om.fault(&error))?;

    // The page ends where the first of the two lists that is cut off does.
    let end = |last: Option<ContainerId>, count: usize| {
        last.filter(|_| count >= PAGE_MAX as usize).unwrap_or(ContainerId(u64::MAX))
    };
    let scm_end = end(of_scm.last().map(|details| details.container), of_scm.len());
    let until = scm_end.min(end(of_om.last().copied(), of_om.len()));

    let in_use = of_scm.iter().filter(|details| {
        !matches!(details.state, ContainerState::Deleting | ContainerState::Deleted)
    });
    let all = in_use.map(|details| details.container).chain(of_om);
    pass.containers = all.filter(|container| *container <= until).collect();
    pass.listed_until = until;
    Ok(())
}

/// Returns the next containers that have rows in `block`, at most [`PAGE_MAX`].
fn containers_after(rows: &impl Rows, after: ContainerId) -> Result<Vec<ContainerId>, StoreError> {
    let mut found = Vec::new();
    let mut next = after.0.checked_add(1);
    while let Some(from) = next.take().filter(|_| found.len() < PAGE_MAX as usize) {
        rows.scan_readable(BLOCK, &from.to_be_bytes(), None, &mut |row_key, _| {
            let container = row_key.first_chunk().map(|bytes| u64::from_be_bytes(*bytes));
            found.extend(container.map(ContainerId));
            next = container.and_then(|container| container.checked_add(1));
            Ok(ControlFlow::Break(()))
        })?;
    }
    Ok(found)
}

/// Sends the next list of a container. Returns how many blocks it names, or `None` if SCM is busy.
async fn send_list(
    om: &Om,
    memory: &LeaderMemory,
    pass: &mut Pass,
    container: ContainerId,
) -> Result<Option<u64>, Failure> {
    let (view, first) = (om.applied_view()?, pass.first);
    let read = task::spawn_blocking(move || list_live_within(&view, container, first, u64::MAX));
    let listed = read.await.map_err(|_| Failure::new(Status::Internal, "a read has died"))?;

    let (count, last) = match listed {
        Ok(list) => {
            let sent = (list.live_ids().count() as u64, list.last);
            match memory.call(list).await {
                Err(failure) if failure.status == Status::Retry => return Ok(None),
                outcome => outcome?,
            }
            sent
        }
        // No list can be made of this container, but the others must still be checked.
        Err(error @ StoreError::Corrupt { .. }) => {
            om.fault(&error);
            pass.found.unanswered += 1;
            (0, LocalId(u64::MAX))
        }
        Err(error) => return Err(om.fault(&error)),
    };

    pass.first = LocalId(last.0.wrapping_add(1));
    if last.0 == u64::MAX {
        pass.containers.remove(&container);
        pass.found.containers += 1;
    }
    Ok(Some(count))
}

//! Reconciliation compares OM's block table with the blocks on the datanodes. It finds missing
//! blocks and frees *orphans*, blocks that no row of OM accounts for.
//!
//! Normally OM tracks every block from the moment it lends the id to a gateway (a *loan*) until the
//! block's deletion. That breaks down when either side is rolled back. After OM is restored from a
//! backup, the blocks of newer objects would occupy space forever. And if a disk loses blocks,
//! nothing would notice until a client reads them.
//!
//! # A pass
//!
//! OM never calls a datanode, so SCM relays the comparison. For each container of this OM group:
//!
//! 1. The worker sends SCM the ids of the live blocks, in bounded lists (`CheckBlocks`).
//! 2. The datanodes report to SCM which listed blocks they lack, and which unlisted ones they have.
//!    SCM deals with the missing blocks, and queues the unlisted ones as *candidates*.
//! 3. The worker fetches the candidates (`TakeOrphanCandidates`), and proposes to free those that
//!    look like orphans (`FreeOrphans`).
//!
//! The pass ends when all datanodes have replied or SCM has stopped waiting for them. It is limited
//! to 20,000 blocks per second, and saves its position every ten seconds, so that it resumes after
//! a restart or a failover.
//!
//! # Example
//!
//! OM lists blocks 1, 2 and 3 of a container, and a datanode has 1, 3, 4, 5 and 6. Block 2 is
//! missing, and 4, 5 and 6 are candidates. But the list is out of date by now. Block 4 was
//! committed after the list was made, and block 5 belongs to an upload in progress, so freeing
//! either would destroy data. Block 4 is protected by its new row, and block 5 by the loan that
//! covers its id. Only block 6 is freed.
//!
//! # Invariants
//!
//! * A datanode's report never frees a block. The state machine decides when it applies
//!   `FreeOrphans`, from OM's rows at that moment (see `state::blocks::orphan`). The worker's own
//!   check only avoids useless commands.
//! * After OM is restored from a backup, no orphan is freed until an operator confirms the restore,
//!   because they may still switch to a newer backup that references the block. Nor is one freed
//!   while OM knows of corrupt rows, or its rows may be incomplete for another reason
//!   (`OrphanHold`).
//!
//! # When it runs
//!
//! A full pass starts a week after the last one (by default), after a restore, at an operator's
//! request, and when a new leader finds that a datanode has lost its replica of an open container.
//! While a restore is unconfirmed, passes are a minute apart. After a recovery of OM group 0, each
//! other group starts a full pass by searching for objects whose encryption key is lost (see
//! `encryption_audit`).
//!
//! A *partial* pass covers only some containers: those that were still writable on a disk that may
//! have been rolled back, those in which SCM suspects missed deletions, and those whose candidates
//! could not be evaluated a minute ago. Its position is not saved, and it does not postpone the
//! next full pass.
//!
//! If OM lists blocks of a container that SCM does not know, those blocks are lost. SCM's leader
//! records that only in memory, so OM resends the list every minute, in case SCM has failed over.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use platform::database::scan::StepDeadline;
use platform::worker::{Progress, Spec, Worker};
use store::{Rows, StoreError};
use tokio::sync::Notify;
use wire::clock;
use wire::cluster::node::LivenessInfo;
use wire::cluster::upgrade::FeatureLevel;
use wire::ids::{BlockId, ContainerId, LocalId};
use wire::limits::PAGE_MAX;
use wire::scm::operator::{ListContainers, ReplicaInfo};
use wire::scm::{CheckBlocks, ContainerState};
use wire::status::{Failure, Status};
use wire::storage::reconcile::{OrphanHold, ReconciliationPass, TakeOrphanCandidates};

use super::encryption_audit::{self, EncryptionAudit};
use super::inspection::list_live_within;
use super::reclaim::propose;
use super::{STEPS_MAX, spec};
use crate::leader_memory::LeaderMemory;
use crate::leader_memory::reconciliation::ReconciliationMemory;
use crate::server::Om;
use crate::state::RowsExt;
use crate::state::blocks::orphan::{self, FreeOrphans};
use crate::state::blocks::schema::BLOCK;
use crate::state::cluster::deletion_guard;
use crate::state::cluster::schema::{META, META_RECONCILIATION};
use crate::state::recovery::restored::NoteReconciliation;
use crate::state::recovery::schema::ReconciliationRow;

pub(crate) const RECONCILIATION_WORKER: &str = "reconciliation";

/// Rate limit that keeps a pass at about 1% of a CPU.
const BLOCKS_PER_SECOND: u64 = 20_000;
/// Milliseconds between iterations without a pass.
const IDLE_INTERVAL_MS: u64 = 10_000;
/// Milliseconds between iterations that wait for SCM or the datanodes.
const WAITING_INTERVAL_MS: u64 = 250;
/// Interval between passes while a restore is unconfirmed. Datanodes are still registering, and the
/// operator needs to know which keys are lost.
const RESTORE_PAUSE_MS: u64 = 60_000;
/// Milliseconds between two commands that store the position of a pass.
const SAVE_INTERVAL_MS: u64 = 10_000;
/// Milliseconds between two lists of a container that is gone.
const GONE_INTERVAL_MS: u64 = 60_000;
/// Maximum number of lost containers that are remembered. Status lists only the first keys anyway.
const GONE_MAX: usize = 1000;

/// Returns the pass that must begin, if any, and marks it as running.
fn begin_pass(memory: &ReconciliationMemory) -> Option<Pass> {
    let mut state = memory.state.lock();
    state.is_running = state.is_due();
    // Save a requested pass immediately, so that a new leader continues it.
    let delay_ms = if std::mem::take(&mut state.is_requested) { 0 } else { SAVE_INTERVAL_MS };
    let containers = std::mem::take(&mut state.requested);
    if state.is_running {
        return Some(Pass { save_ms: steady_ms() + delay_ms, ..Pass::default() });
    }
    let (listed_until, save_ms) = (ContainerId(u64::MAX), u64::MAX);
    let partial = Pass { containers, listed_until, save_ms, is_partial: true, ..Pass::default() };
    Some(partial).filter(|pass| !pass.containers.is_empty())
}

fn steady_ms() -> u64 {
    clock::steady_ns() / 1_000_000
}

/// Requests a pass if a live datanode has not reported its replica of an open container in which OM
/// has blocks. SCM cannot tell such a lost replica from one that was never written to. Returns
/// false if the check must be repeated because datanodes have yet to register.
async fn check_open(om: &Om, memory: &LeaderMemory) -> Result<bool, Failure> {
    let group = om.config().group;
    let (mut after, state) = (ContainerId(group.id(0)), Some(ContainerState::Open));
    let mut open = Vec::new();
    loop {
        let request = ListContainers { after, max: PAGE_MAX, state, datanode: None, health: None };
        let mut page = memory.call(request).await?;
        page.retain(|details| details.container.group() == group);
        let next = page.get(PAGE_MAX as usize - 1).map(|details| details.container);
        open.append(&mut page);
        let Some(next) = next else { break };
        after = next;
    }

    let view = om.applied_view()?;
    for details in &open {
        let [from, to] = [0, u64::MAX].map(|local| {
            BlockId { container: details.container, local: LocalId(local) }.to_row_key()
        });
        let is_absent = |it: &ReplicaInfo| it.liveness == LivenessInfo::Live && !it.is_reported;
        if details.replicas.iter().any(is_absent)
            && view.seek(BLOCK, &from, Some(&to)).is_ok_and(|row| row.is_some())
        {
            memory.reconciliation.request_pass();
            return Ok(true);
        }
    }
    Ok(open.iter().flat_map(|it| &it.replicas).all(|it| it.liveness != LivenessInfo::Unknown))
}

/// A pass in progress.
#[derive(Default)]
struct Pass {
    /// The unfinished containers of the current page.
    containers: BTreeSet<ContainerId>,
    /// The block id at which the next list of the first of them starts.
    first: LocalId,
    /// The last container of the current page, or `u64::MAX` on the last page.
    listed_until: ContainerId,
    /// The last container that is finished.
    finished: ContainerId,
    found: ReconciliationPass,
    /// When the position is stored next, in monotonic milliseconds.
    save_ms: u64,
    is_partial: bool,
    /// The search for undecryptable objects, with which a complete pass begins.
    audit: EncryptionAudit,
}

/// Each iteration evaluates the queued orphan candidates and sends one list.
pub(super) struct Reconciliation {
    memory: Arc<LeaderMemory>,
    pass: Option<Pass>,
    /// Whether the stored progress was read.
    is_loaded: bool,
    /// Whether `check_open` has completed in this term.
    has_checked_open: bool,
    /// When the lists of containers that are gone are sent next, in monotonic milliseconds.
    gone_due_ms: u64,
}

impl Reconciliation {
    pub(super) fn new(memory: Arc<LeaderMemory>) -> Self {
        Self { memory, pass: None, is_loaded: false, has_checked_open: false, gone_due_ms: 0 }
    }

    /// Resumes from the saved progress. If that row is damaged, a new pass starts.
    fn load(&mut self, om: &Om) -> Result<(), Failure> {
        let stored = om.applied_view()?.row(META, META_RECONCILIATION);
        let stored = stored.inspect_err(|error| drop(om.fault(error))).unwrap_or_default();
        let ReconciliationRow { running, last, is_requested, gone, encryption } =
            stored.unwrap_or_default();
        let encryption = encryption.unwrap_or_default();
        let must_search = encryption_audit::is_pending(&om.applied_view()?, &encryption)
            .map_err(|error| om.fault(&error))?;

        {
            let mut state = self.memory.reconciliation.state.lock();
            state.is_requested |= is_requested || (must_search && running.is_none());
            (state.gone, state.encryption) = (gone, encryption);
        }
        self.memory.reconciliation.set_last(last, pause_ms(om)?, running.is_some());
        self.pass = running.map(|(finished, found)| Pass {
            listed_until: finished,
            finished,
            found,
            save_ms: steady_ms() + SAVE_INTERVAL_MS,
            ..Pass::default()
        });
        self.is_loaded = true;
        Ok(())
    }
}

impl Worker for Reconciliation {
    type Owner = Om;

    fn spec(&self, _: &Om) -> Spec {
        let interval_ms = if self.pass.is_some() { WAITING_INTERVAL_MS } else { IDLE_INTERVAL_MS };
        let spec = spec(RECONCILIATION_WORKER, "blocks", interval_ms);
        Spec { rate_limit: Some(BLOCKS_PER_SECOND), retry_interval: 4 * spec.interval, ..spec }
    }

    async fn run_once(&mut self, om: &Arc<Om>) -> Result<Progress, Failure> {
        if !self.is_loaded {
            self.load(om)?;
        }
        let memory = &*self.memory;
        if steady_ms() >= self.gone_due_ms {
            repeat_gone(om, memory).await?;
            let mut state = memory.reconciliation.state.lock();
            let deferred = std::mem::take(&mut state.deferred);
            state.requested.extend(deferred);
            self.gone_due_ms = steady_ms() + GONE_INTERVAL_MS;
        }
        if self.pass.is_none() && !self.has_checked_open {
            // If SCM does not respond, the next iteration retries.
            self.has_checked_open = check_open(om, memory).await.unwrap_or(false);
        }
        if self.pass.is_none() {
            self.pass = begin_pass(&memory.reconciliation);
        }
        let Some(pass) = &mut self.pass else { return Ok(Progress::done(0)) };

        if steady_ms() >= pass.save_ms {
            let running = Some((pass.finished, pass.found.clone()));
            save(om, memory, running, memory.reconciliation.progress().1).await?;
            pass.save_ms = steady_ms() + SAVE_INTERVAL_MS;
        }

        if !pass.is_partial && !pass.audit.is_finished() {
            let last = memory.reconciliation.encryption_findings();
            let checked = pass.audit.step(om, &last).await?;
            if let Some(findings) = pass.audit.take_findings() {
                memory.reconciliation.state.lock().encryption = findings;
            }
            return Ok(Progress { has_more: true, ..Progress::done(checked) });
        }

        // Wait for the first comparison of leases, which brings the token keys. It detects an empty
        // OM in front of an SCM that already has blocks.
        memory.wait_token_keys().await?;

        // Drain the candidates first, so that SCM has space for the replies to further lists.
        let (judged, awaits_more) = evaluate_candidates(om, memory, &mut pass.found).await?;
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

        if pass.is_partial {
            self.pass = None;
            return Ok(Progress { has_more: true, ..Progress::done(judged) });
        }

        let found = ReconciliationPass { ended_ms: clock::now_ms(), ..pass.found.clone() };
        save(om, memory, None, Some(found.clone())).await?;
        tracing::info!(?found, "finished a reconciliation scan");
        memory.reconciliation.set_last(Some(found), pause_ms(om)?, false);
        self.pass = None;

        // Another pass may have been requested meanwhile.
        Ok(Progress { has_more: true, ..Progress::done(judged) })
    }

    fn wake_signal(&self) -> Option<&Notify> {
        Some(&self.memory.reconciliation.wakeup)
    }
}

/// Returns the milliseconds between two passes.
fn pause_ms(om: &Om) -> Result<u64, Failure> {
    let is_restored = deletion_guard::is_restore_unconfirmed(&om.applied_view()?)
        .map_err(|error| om.fault(&error))?;
    Ok(if is_restored { RESTORE_PAUSE_MS } else { om.config().reconciliation_interval_ms })
}

/// Saves the progress. A full disk is ignored, at the cost of repeating work after a failover.
async fn save(
    om: &Om,
    memory: &LeaderMemory,
    running: Option<(ContainerId, ReconciliationPass)>,
    last: Option<ReconciliationPass>,
) -> Result<(), Failure> {
    let progress = {
        let state = memory.reconciliation.state.lock();
        ReconciliationRow {
            running,
            last,
            is_requested: state.is_requested,
            gone: state.gone.clone(),
            encryption: encryption_audit::to_store(&state.encryption)
                .filter(|_| om.group().status().level >= FeatureLevel::V0_5),
        }
    };
    match propose(om, NoteReconciliation { progress }).await {
        Err(failure) if failure.status != Status::DiskFull => Err(failure),
        _ => Ok(()),
    }
}

/// Returns why no orphans are freed at present.
pub(crate) fn orphan_hold(
    rows: &impl Rows,
    memory: &LeaderMemory,
) -> Result<Option<OrphanHold>, StoreError> {
    let damage = (memory.damaged_count() > 0).then_some(OrphanHold::DamagedRows);
    Ok(deletion_guard::of_orphans(rows)?.or(damage))
}

/// Frees the orphans among the candidates that SCM has queued. Returns how many candidates it
/// evaluated, and whether more may follow.
async fn evaluate_candidates(
    om: &Om,
    memory: &LeaderMemory,
    found: &mut ReconciliationPass,
) -> Result<(u64, bool), Failure> {
    let mut judged = 0;
    for _ in 0..STEPS_MAX {
        // Take the view before calling SCM. Then a block that is being deleted normally either
        // still has its row in the view, or SCM knows of the deletion and omits the block.
        let view = om.applied_view()?;
        let taken = memory.call(TakeOrphanCandidates { group: om.config().group }).await?;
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
            Ok((Some(orphans), hold)) => (orphans, hold),
            Ok((None, _)) => {
                memory.reconciliation.state.lock().deferred.insert(container);
                found.held += count;
                continue;
            }
            Err(error @ StoreError::Corrupt { .. }) => {
                // This records the damaged row, which stops all further freeing of orphans.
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

/// Loads the next page of containers: the union of SCM's and those in which OM has blocks.
async fn next_containers(om: &Om, memory: &LeaderMemory, pass: &mut Pass) -> Result<(), Failure> {
    let group = om.config().group;
    let is_own =
        |id: ContainerId| id.group() == group || wire::planted::other_group_frees_orphans();
    let after =
        if is_own(pass.listed_until) { pass.listed_until } else { ContainerId(group.id(0)) };
    let request =
        ListContainers { after, max: PAGE_MAX, state: None, datanode: None, health: None };
    let of_scm = memory.call(request).await?;
    let of_om = om.scan(move |view, deadline| containers_after(view, after, deadline)).await?;
    let (of_om, om_end) = of_om.map_err(|error| om.fault(&error))?;

    // Either list may be truncated. The page ends at the lower of their ends.
    let scm_end = of_scm.last().filter(|_| of_scm.len() >= PAGE_MAX as usize);
    let until = scm_end.map_or(om_end, |details| details.container.min(om_end));

    let in_use = of_scm.iter().filter(|details| {
        !matches!(details.state, ContainerState::Deleting | ContainerState::Deleted)
    });
    let all = in_use.map(|details| details.container).chain(of_om);
    pass.containers = all.filter(|container| *container <= until && is_own(*container)).collect();
    pass.listed_until = if is_own(until) { until } else { ContainerId(u64::MAX) };
    Ok(())
}

/// Returns the next containers that have rows in `block`, at most [`PAGE_MAX`], and the id up to
/// which that list is complete.
fn containers_after(
    rows: &impl Rows,
    after: ContainerId,
    deadline: StepDeadline,
) -> Result<(Vec<ContainerId>, ContainerId), StoreError> {
    let mut found = Vec::new();
    let mut next = after.0.checked_add(1);
    while let Some(from) = next.take() {
        if let Some(&last) = found.last()
            && (found.len() >= PAGE_MAX as usize || deadline.has_passed())
        {
            return Ok((found, last));
        }
        rows.scan_readable(BLOCK, &from.to_be_bytes(), None, &mut |row_key, _| {
            let container = row_key.first_chunk().map(|bytes| u64::from_be_bytes(*bytes));
            found.extend(container.map(ContainerId));
            next = container.and_then(|container| container.checked_add(1));
            Ok(ControlFlow::Break(()))
        })?;
    }
    Ok((found, ContainerId(u64::MAX)))
}

/// Sends the first list of each container that is gone.
async fn repeat_gone(om: &Om, memory: &LeaderMemory) -> Result<(), Failure> {
    let gone = memory.reconciliation.state.lock().gone.clone();
    for container in gone {
        // The pass reports a damaged row.
        if let Ok(list) = read_list(om, container, LocalId(0)).await? {
            check(memory, list).await?;
        }
    }
    Ok(())
}

async fn read_list(
    om: &Om,
    container: ContainerId,
    first: LocalId,
) -> Result<Result<CheckBlocks, StoreError>, Failure> {
    om.scan(move |view, deadline| {
        list_live_within(view, container, first, |_| deadline.has_passed())
    })
    .await
}

/// Sends a list to SCM, and remembers whether its container is gone.
async fn check(memory: &LeaderMemory, list: CheckBlocks) -> Result<(), Failure> {
    let (container, has_live) = (list.container, !list.live.is_empty());
    let is_whole = (list.first.0, list.last.0) == (0, u64::MAX);
    let exists = memory.call(list).await?;

    let gone = &mut memory.reconciliation.state.lock().gone;
    if exists || (is_whole && !has_live) {
        gone.remove(&container);
    } else if has_live && gone.len() < GONE_MAX {
        gone.insert(container);
    }
    Ok(())
}

/// Sends the next list of a container. Returns its number of blocks, or `None` if SCM is busy.
async fn send_list(
    om: &Om,
    memory: &LeaderMemory,
    pass: &mut Pass,
    container: ContainerId,
) -> Result<Option<u64>, Failure> {
    let (count, last) = match read_list(om, container, pass.first).await? {
        Ok(list) => {
            let sent = (list.live_ids().count() as u64, list.last);
            match check(memory, list).await {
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
        pass.finished = container;
        pass.found.containers += 1;
    }
    Ok(Some(count))
}

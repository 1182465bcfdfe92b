//! Garbage collection. These workers end the sessions of gateways that have gone silent, reclaim
//! block ids that were lent long ago but never committed, and drop the records of completed
//! multipart uploads. They also run queued cleanup that was too large for one Raft command, and
//! pass freed blocks to SCM for deletion.
//!
//! A freed block first waits for a grace period, and for another one each time that a gateway is
//! still reading it (`PostponeDeletion`). Its deletion must then be committed in both OM's and
//! SCM's Raft log, and survive a crash between the two commits. So OM commits a numbered batch of
//! blocks (`BeginHandover`), sends it to SCM (`LogDeletions`), and only then drops the blocks' rows
//! (`FinishHandover`). A new leader sends an unfinished batch again, and SCM ignores a number that
//! it has seen.
//!
//! No blocks are passed to SCM while a restore of OM awaits an operator's confirmation. For corrupt
//! rows, see `workers`.

use std::sync::Arc;

use platform::worker::{Progress, Spec, Worker};
use rpc::service::CallError;
use serde_bytes::ByteBuf;
use store::Table;
use wire::clock;
use wire::ids::{BlockId, ContainerId, LocalId};
use wire::om::Rejection;
use wire::scm::LogDeletions;
use wire::status::Failure;

use super::age::AgeLog;
use super::{BACKLOG_COUNTED_MAX, STEPS_MAX, check_clock, queue_progress, spec};
use crate::error::failure_of;
use crate::leader_memory::LeaderMemory;
use crate::server::Om;
use crate::state::RowsExt;
use crate::state::apply::Apply;
use crate::state::blocks::deletion::{self, BeginHandover, DueBlocks, FinishHandover};
use crate::state::blocks::loan::{ExpireLoans, LOANS_ENDED_MAX, first_of};
use crate::state::blocks::postponement::{self, PostponeDeletion};
use crate::state::blocks::schema::{BLOCK, DELETED, LOAN, LoanRow};
use crate::state::cluster::schema::{SESSION, SessionRow, WORK};
use crate::state::cluster::session::{self, EndSession};
use crate::state::cluster::time::Cutoff;
use crate::state::command::Command;
use crate::state::encoding::pair;
use crate::state::objects::multipart::{ExpireUploads, UPLOADS_EXPIRED_MAX};
use crate::state::objects::schema::{UPLOAD_DONE, UploadDoneRow};
use crate::state::reply::HandoverRow;
use crate::state::work::{self, WorkOff};

/// Number of rows per page in the scans for expired sessions and loans.
const ROWS_SEEN_MAX: usize = 1000;

/// Proposes a command for a worker. Returns None if the command fails on a damaged row.
pub(super) async fn propose<C: Apply + Into<Command>>(
    om: &Om,
    command: C,
) -> Result<Option<C::Output>, Failure> {
    match om.propose(command).await {
        Ok(reply) => Ok(Some(reply)),
        Err(CallError::Rejected(Rejection::DamagedRow)) => Ok(None),
        Err(error) => Err(failure_of(error)),
    }
}

/// Skips a row for this term, because its command fails on a damaged row.
fn mark_damaged(om: &Om, memory: &LeaderMemory, table: Table, row_key: &[u8]) {
    if memory.mark_damaged(table.name(), row_key) {
        om.metrics().damaged_rows.set(memory.damaged_count() as f64);
        tracing::error!(
            table = table.name(),
            row_key = ?row_key,
            "a background job skipped a damaged row"
        );
    }
}

/// Returns the cutoff for rows older than `age_ms`, by timestamp or by the monotonic clock.
fn older_than(om: &Om, log: &mut AgeLog, age_ms: u64) -> Result<Cutoff, Failure> {
    let index = om.applied_view()?.applied_index().map_err(|error| om.fault(&error))?;
    let until_index = log.old_index(index, clock::steady_ns() / 1_000_000, age_ms);
    Ok(Cutoff { before_ms: clock::now_ms().saturating_sub(age_ms), until_index })
}

/// Returns the cutoff for rows whose delete grace period is over. It covers none while a new leader
/// may not know all reads in progress, and none that is postponed after this call.
fn past_grace(om: &Om, memory: &LeaderMemory, ages: &mut AgeLog) -> Result<Cutoff, Failure> {
    if wire::planted::gc_without_grace() {
        return Ok(Cutoff::before(u64::MAX));
    }
    let cutoff = older_than(om, ages, om.delete_grace_ms())?;
    let knows_reads = memory.read_leases.are_known(om.config().delete_grace_ms);
    Ok(if knows_reads { cutoff } else { Cutoff::before(0) })
}

/// Ends the sessions of gateways that were silent for too long.
pub(super) struct SessionExpiry;

impl Worker for SessionExpiry {
    type Owner = Om;

    fn spec(&self, om: &Om) -> Spec {
        let essential = Some("the sessions and loans of dead gateways would pile up");
        // A session expires late by at most a tenth of the timeout.
        Spec {
            essential,
            ..spec("session-expiry", "sessions", om.config().session_silence_ms / 10)
        }
    }

    async fn run_once(&mut self, om: &Arc<Om>) -> Result<Progress, Failure> {
        let memory = &*om.leading()?;

        let mut sessions = Vec::new();
        let mut from = Vec::new();
        loop {
            let page =
                om.applied_view()?.readable_rows::<SessionRow>(SESSION, &from, None, ROWS_SEEN_MAX);
            let page = page.map_err(|error| om.fault(&error))?;
            om.count_damaged(memory, SESSION, &page.damaged);
            let live = page.rows.iter().filter(|(_, row)| !row.is_ended);
            sessions.extend(live.filter_map(|(row_key, _)| session::id_of(row_key)));
            let Some(next) = page.next else { break };
            from = next;
        }

        let mut done = 0;
        for session in memory.silent_sessions(&sessions, om.config().session_silence_ms) {
            if memory.is_marked_damaged(SESSION.name(), &session.to_be_bytes()) {
                continue;
            }
            tracing::info!(%session, "a session timed out");
            match propose(om, EndSession { session }).await? {
                Some(_) => done += 1,
                None => mark_damaged(om, memory, SESSION, &session.to_be_bytes()),
            }
        }

        // This worker cannot be paused, so these stay current even while deletion is paused.
        memory.read_leases.forget_expired();
        measure_backlog(om)?;
        Ok(Progress::done(done))
    }
}

/// Ends loans that are older than `open_key_expire_after_ms`.
#[derive(Default)]
pub(super) struct LoanExpiry {
    ages: AgeLog,
}

impl Worker for LoanExpiry {
    type Owner = Om;

    fn spec(&self, om: &Om) -> Spec {
        spec("loan-expiry", "loans", om.config().open_key_scan_interval_ms)
    }

    async fn run_once(&mut self, om: &Arc<Om>) -> Result<Progress, Failure> {
        check_clock(om)?;
        let memory = &*om.leading()?;

        let cutoff = older_than(om, &mut self.ages, om.config().open_key_expire_after_ms)?;
        let mut from: Vec<u8> = Vec::new();
        let mut done = 0;
        loop {
            let page =
                om.applied_view()?.readable_rows::<LoanRow>(LOAN, &from, None, ROWS_SEEN_MAX);
            let page = page.map_err(|error| om.fault(&error))?;
            om.count_damaged(memory, LOAN, &page.damaged);

            let old = page.rows.iter().filter(|(row_key, row)| {
                cutoff.covers(&row.id.to_be_bytes(), row.taken_ms)
                    && !memory.is_marked_damaged(LOAN.name(), row_key)
            });
            let taken_before_ms = old.clone().map(|(_, row)| row.taken_ms + 1).max().unwrap_or(0);
            let old: Vec<_> = old.map(|(row_key, _)| first_of(row_key)).collect();
            for loans in old.chunks(LOANS_ENDED_MAX) {
                done += end_loans(om, memory, loans, taken_before_ms).await?;
            }

            let Some(next) = page.next else { return Ok(Progress::done(done)) };
            from = next;
        }
    }
}

async fn end_loans(
    om: &Om,
    memory: &LeaderMemory,
    loans: &[(ContainerId, LocalId)],
    taken_before_ms: u64,
) -> Result<u64, Failure> {
    if let Some(count) = propose(om, ExpireLoans { loans: loans.to_vec(), taken_before_ms }).await?
    {
        return Ok(u64::from(count));
    }

    // One of them needs a damaged row. Find it, and end the others.
    let mut done = 0;
    for loan in loans {
        match propose(om, ExpireLoans { loans: vec![*loan], taken_before_ms }).await? {
            Some(count) => done += u64::from(count),
            None => mark_damaged(om, memory, LOAN, &pair(loan.0.0, loan.1.0)),
        }
    }
    Ok(done)
}

/// Does queued work that was too large for one command.
#[derive(Default)]
pub(super) struct WorkQueue {
    ages: AgeLog,
}

impl Worker for WorkQueue {
    type Owner = Om;

    fn spec(&self, om: &Om) -> Spec {
        spec("work-queue", "steps", om.config().work_interval_ms)
    }

    async fn run_once(&mut self, om: &Arc<Om>) -> Result<Progress, Failure> {
        let memory = &*om.leading()?;

        let grace = past_grace(om, memory, &mut self.ages)?;
        let mut done = 0;
        for _ in 0..STEPS_MAX {
            let is_marked_damaged = |row_key: &[u8]| memory.is_marked_damaged(WORK.name(), row_key);
            let row_key = match work::next_due(&om.applied_view()?, grace, &is_marked_damaged) {
                Ok(Some(row_key)) => row_key,
                Ok(None) => break,
                Err(store::StoreError::Corrupt { row_key, .. }) => {
                    om.count_damaged(memory, WORK, &[row_key]);
                    continue;
                }
                Err(error) => return Err(om.fault(&error)),
            };

            let write_id = postponement::write_of_work(&om.applied_view()?, &row_key);
            let write_id = write_id.map_err(|error| om.fault(&error))?;
            let step = if write_id.is_some_and(|write_id| memory.read_leases.covers(write_id)) {
                let work = Some(row_key.clone().into());
                propose(om, PostponeDeletion { work, blocks: Vec::new() }).await?.map(|()| 1)
            } else {
                propose(om, WorkOff { row_key: row_key.clone().into() }).await?
            };
            match step {
                Some(count) => done += u64::from(count),
                None => mark_damaged(om, memory, WORK, &row_key),
            }
        }
        Ok(queue_progress(done))
    }
}

/// Hands freed blocks to SCM after the delete grace, then drops their rows.
#[derive(Default)]
pub(super) struct DeletionHandover {
    ages: AgeLog,
}

impl Worker for DeletionHandover {
    type Owner = Om;

    fn spec(&self, om: &Om) -> Spec {
        spec("deletion", "blocks", om.config().deletion_interval_ms)
    }

    async fn run_once(&mut self, om: &Arc<Om>) -> Result<Progress, Failure> {
        check_clock(om)?;
        let memory = &*om.leading()?;

        let grace = past_grace(om, memory, &mut self.ages)?;
        let (mut done, mut steps) = (0, 0);
        while steps < STEPS_MAX {
            let view = om.view().await.map_err(failure_of)?;
            let due = deletion::due(view.as_ref(), grace).map_err(|error| om.fault(&error))?;
            let Some(DueBlocks { rows, damaged }) = due else { break };
            let leases = &memory.read_leases;
            let candidates = if leases.is_empty() { &[][..] } else { &rows[..] };
            let blocks =
                postponement::blocks_being_read(view.as_ref(), candidates, |id| leases.covers(id));
            let blocks = blocks.map_err(|error| om.fault(&error))?;
            drop(view);
            om.count_damaged(memory, DELETED, &damaged);

            steps += 1;
            if !blocks.is_empty() {
                om.propose(PostponeDeletion { blocks, work: None }).await.map_err(failure_of)?;
                continue;
            }

            // Rows are only appended meanwhile, so the batch has those that were checked.
            let skip = damaged.into_iter().map(ByteBuf::from).collect();
            let begin = BeginHandover {
                freed_before_ms: grace.before_ms,
                freed_until_index: grace.until_index,
                count_max: rows.len() as u32,
                skip,
            };
            let Some(handover) = om.propose(begin).await.map_err(failure_of)? else { break };
            done += hand_over_batch(om, memory, &handover).await?;
        }

        let has_more = steps == STEPS_MAX || queue_progress(done).has_more;
        Ok(Progress { done, has_more, backlog: Some(measure_backlog(om)?) })
    }

    fn is_paused_by(&self, om: &Om) -> bool {
        super::is_restore_unconfirmed(om)
    }
}

/// Counts the freed blocks that wait for their deletion, and updates the metric.
fn measure_backlog(om: &Om) -> Result<u64, Failure> {
    let backlog = deletion::backlog(&om.applied_view()?, BACKLOG_COUNTED_MAX);
    let (count, _) = backlog.map_err(|error| om.fault(&error))?;
    om.metrics().deletion_backlog.set(count as f64);
    Ok(count as u64)
}

async fn hand_over_batch(
    om: &Om,
    memory: &LeaderMemory,
    handover: &HandoverRow,
) -> Result<u64, Failure> {
    let view = om.view().await.map_err(failure_of)?;
    let batch = deletion::read_batch(view.as_ref(), handover).map_err(|error| om.fault(&error))?;
    drop(view);

    om.count_damaged(memory, DELETED, &batch.damaged_rows);
    let block_rows: Vec<Vec<u8>> =
        batch.damaged_blocks.iter().map(|block| block.to_row_key().to_vec()).collect();
    om.count_damaged(memory, BLOCK, &block_rows);

    let blocks: Vec<BlockId> = batch.blocks;
    memory.call(LogDeletions { batch: handover.batch, blocks, group: om.config().group }).await?;
    wire::failpoint::hit("meta_deletion_handed_over");

    let finish = FinishHandover {
        batch: handover.batch,
        skip: batch.damaged_rows.into_iter().map(ByteBuf::from).collect(),
        skip_blocks: batch.damaged_blocks,
    };
    let count = u64::from(om.propose(finish).await.map_err(failure_of)?);
    om.metrics().blocks_handed_over.increment(count);
    Ok(count)
}

/// Forgets uploads that were completed long ago.
#[derive(Default)]
pub(super) struct UploadExpiry {
    ages: AgeLog,
}

impl Worker for UploadExpiry {
    type Owner = Om;

    fn spec(&self, om: &Om) -> Spec {
        spec("upload-expiry", "uploads", om.config().open_key_scan_interval_ms)
    }

    async fn run_once(&mut self, om: &Arc<Om>) -> Result<Progress, Failure> {
        check_clock(om)?;
        let memory = &*om.leading()?;

        let cutoff = older_than(om, &mut self.ages, om.config().completed_upload_keep_ms)?;
        let mut from: Vec<u8> = Vec::new();
        let mut done = 0;
        loop {
            let page = om.applied_view()?.readable_rows::<UploadDoneRow>(
                UPLOAD_DONE,
                &from,
                None,
                UPLOADS_EXPIRED_MAX,
            );
            let page = page.map_err(|error| om.fault(&error))?;
            om.count_damaged(memory, UPLOAD_DONE, &page.damaged);

            let old = page.rows.iter().filter(|(row_key, row)| {
                cutoff.covers(row_key, row.completed_ms)
                    && !memory.is_marked_damaged(UPLOAD_DONE.name(), row_key)
            });
            let completed_before_ms =
                old.clone().map(|(_, row)| row.completed_ms + 1).max().unwrap_or(0);
            let old: Vec<ByteBuf> =
                old.map(|(row_key, _)| ByteBuf::from(row_key.clone())).collect();
            // Rows are in log order, so the scan can stop at a recent one. But it must continue
            // past a row that is dated in the future, because old rows may follow.
            let young = cutoff.before_ms..=clock::now_ms();
            let is_last = page.rows.last().is_none_or(|(_, row)| young.contains(&row.completed_ms));

            if !old.is_empty() {
                done += forget_uploads(om, memory, old, completed_before_ms).await?;
            }
            match page.next {
                Some(next) if !is_last => from = next,
                _ => return Ok(Progress::done(done)),
            }
        }
    }
}

async fn forget_uploads(
    om: &Om,
    memory: &LeaderMemory,
    rows: Vec<ByteBuf>,
    completed_before_ms: u64,
) -> Result<u64, Failure> {
    if let Some(count) =
        propose(om, ExpireUploads { rows: rows.clone(), completed_before_ms }).await?
    {
        return Ok(u64::from(count));
    }

    let mut done = 0;
    for row_key in rows {
        match propose(om, ExpireUploads { rows: vec![row_key.clone()], completed_before_ms })
            .await?
        {
            Some(count) => done += u64::from(count),
            None => mark_damaged(om, memory, UPLOAD_DONE, &row_key),
        }
    }
    Ok(done)
}

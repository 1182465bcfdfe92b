//! The leader's background workers. [`start`] lists them.
//!
//! Workers run only on the leader, and are aborted when it loses leadership. Every step is
//! therefore bounded and idempotent, and a step that fails is retried in the next iteration.
//!
//! A deposed leader may briefly run its workers alongside the new one. That is harmless, because it
//! cannot commit a command. Its calls to SCM are harmless too. A batch of blocks to delete has a
//! number from the Raft log, so SCM ignores a duplicate. If it requests or returns a range of block
//! ids, the new leader notices when it next compares its ranges with SCM's (see `lease_keeper`).
//!
//! A panic in a worker is a bug, possibly triggered by an invalid row. The worker reports it in its
//! status and retries.
//!
//! If a worker reads a corrupt row and the OM replica has peers, the replica stops and is rebuilt
//! from them. Without peers, it is rebuilt from its backup. If it has no usable backup either, the
//! worker reports the row, skips it for the rest of the Raft term, and continues.

mod age;
mod encryption_audit;
mod group_report;
mod idle_uploads;
mod inspection;
pub(crate) mod journal_quota;
mod lease_keeper;
mod lifecycle;
mod reclaim;
mod reconciliation;
mod retire;
mod snapshot_schedule;
mod unpinning;
mod watch_expiry;

use std::sync::Arc;
use std::time::Duration;

use platform::task::JoinHandle;
use platform::worker::{Progress, Spec};
use wire::status::{Failure, Status};

use crate::leader_memory::LeaderMemory;
use crate::server::Om;
use crate::state::cluster::deletion_guard;

pub(crate) use encryption_audit::undecryptable_rows;
pub(crate) use lease_keeper::extra_lease;
pub(crate) use lifecycle::{preview as preview_lifecycle, status as lifecycle_status};
pub(crate) use reconciliation::{RECONCILIATION_WORKER, orphan_hold};

/// The longest pause before a failed iteration is repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of steps in one iteration of a worker.
const STEPS_MAX: usize = 64;
/// Freed blocks are counted for operators up to this number.
const BACKLOG_COUNTED_MAX: usize = 10_000;

/// Starts the workers of the term that `memory` belongs to.
pub(crate) fn start(om: &Arc<Om>, memory: Arc<LeaderMemory>) -> Vec<JoinHandle<()>> {
    let workers = &om.config().workers;
    let mut running = vec![
        workers.start(om, lease_keeper::LeaseKeeper::new(memory.clone())),
        workers.start(om, reclaim::SessionExpiry),
        workers.start(om, reclaim::LoanExpiry::default()),
        workers.start(om, reclaim::WorkQueue::default()),
        workers.start(om, reclaim::DeletionHandover::default()),
        workers.start(om, reclaim::UploadExpiry::default()),
        workers.start(om, idle_uploads::IdleUploads::default()),
        workers.start(om, retire::ContainerRetirement::default()),
        workers.start(om, unpinning::Unpinning::default()),
        workers.start(om, lifecycle::LifecycleWorker),
        workers.start(om, snapshot_schedule::ScheduleWorker::default()),
        workers.start(om, watch_expiry::WatchExpiry),
        workers.start(om, journal_quota::JournalQuota),
        workers.start(om, inspection::BlockLists::new(memory.clone())),
        workers.start(om, inspection::Inspection),
        workers.start(om, reconciliation::Reconciliation::new(memory)),
    ];
    if !om.config().group.is_first() {
        running.push(workers.start(om, group_report::GroupReport));
    }
    running
}

/// Describes a pausable worker of OM, which repeats a failed iteration soon.
fn spec(name: &'static str, unit: &'static str, interval_ms: u64) -> Spec {
    let interval = Duration::from_millis(interval_ms.max(1));
    Spec { retry_interval: interval.min(RETRY_INTERVAL), ..Spec::new(name, unit, interval) }
}

/// Describes an iteration that took `done` items from a queue. If it reached its limit, more are
/// waiting.
fn queue_progress(done: u64) -> Progress {
    Progress { has_more: done >= STEPS_MAX as u64, ..Progress::done(done) }
}

/// Whether a restore waits for its confirmation. Workers that delete are paused meanwhile. If the
/// row cannot be read, their commands fail and report that.
fn is_restore_unconfirmed(om: &Om) -> bool {
    om.group()
        .view()
        .is_ok_and(|view| deletion_guard::is_restore_unconfirmed(&view).unwrap_or(false))
}

/// Fails if the clock may be wrong. Workers that act on the age of rows call it first.
fn check_clock(om: &Om) -> Result<(), Failure> {
    if om.group().is_clock_trusted() {
        return Ok(());
    }
    Err(Failure::new(
        Status::Retry,
        "this node's clock may differ from its peers' by more than 30 s: if this persists, \
         synchronize it with NTP",
    ))
}

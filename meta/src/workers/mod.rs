//! The leader's background work. Each kind has a named worker. Operators can see its status and
//! pause it.
//!
//! | worker | does |
//! | --- | --- |
//! | lease keeper | compares leases with SCM every second, asks for new ones before they are needed, gets token keys |
//! | session silence | ends sessions whose gateway was silent for too long |
//! | loan expiry | ends loans older than `open_key_expire_after_ms` |
//! | work queue | does queued work that was too large for one command |
//! | deletion handover | hands freed blocks to SCM after the delete grace, then drops their rows |
//! | upload expiry | forgets completed uploads |
//! | upload count | adds the uploads that an earlier version began to the counters of quotas |
//! | container retirement | declares containers empty that nothing uses, and tells SCM |
//! | lifecycle | removes what the lifecycle rules of buckets name |
//! | inspection | reads all rows, and has datanodes check that they have all blocks in use; lists these blocks when SCM asks |
//!
//! Every step is bounded and idempotent. A step that fails is repeated at the next turn. Workers
//! run only on the leader and are aborted when it stops leading. Two leaders at once do no harm,
//! because only one of them can log a command. What the other asks of SCM is either recognized by a
//! number that is in the log (batches of deletions), or corrected by the next comparison (leases
//! that SCM granted or took back).
//!
//! A turn that panics is a bug, which a wrong row may have triggered. The worker reports this in
//! its status and tries again.
//!
//! A damaged row does not stop the workers of a sole voter. They count the row, skip it for this
//! term and continue. A replica with peers ends instead and is rebuilt.
//!
//! Not here: what the commands do (see `state`).

mod age;
mod inspection;
mod lease_keeper;
mod lifecycle;
mod reclaim;
mod retire;
mod upload_count;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use platform::task;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use wire::clock::{self, UnixMs};
use wire::status::{Failure, Status};

use crate::config::OmConfig;
use crate::leases::LeaderMemory;
use crate::server::Om;

pub(crate) use age::Ages;
pub(crate) use inspection::Place;
pub(crate) use lease_keeper::lease_around;
pub(crate) use lifecycle::{
    Memory as LifecycleMemory, preview as preview_lifecycle, status as lifecycle_status,
};

/// The longest pause before a failed turn is repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Pause before a turn that panicked is repeated. It may panic again, and each panic fills a page
/// of the log.
const PANIC_PAUSE: Duration = Duration::from_secs(10);
/// Pause between two steps of the inspection. It should use at most a hundredth of a processor.
const INSPECTION_INTERVAL_MS: u64 = 1000;
/// Pause between two pages of the lifecycle worker that removed little.
const LIFECYCLE_INTERVAL_MS: u64 = 1000;
/// The name of the lifecycle worker.
pub(crate) const LIFECYCLE_WORKER: &str = "lifecycle";
/// Maximum number of steps in one turn of a worker.
const STEPS_MAX: usize = 64;
/// Freed blocks are counted for operators up to this number.
const BACKLOG_COUNTED_MAX: usize = 10_000;

/// What an operator sees of a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkerStatus {
    /// Its name.
    pub name: &'static str,
    /// Whether an operator has paused it.
    pub is_paused: bool,
    /// Items done since the start: leases, sessions, loans, rows, blocks, uploads.
    pub done: u64,
    /// When it last finished a turn. 0 if never.
    pub last_turn_ms: UnixMs,
    /// Why its last turn failed.
    pub last_error: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Job {
    LeaseKeeper,
    SessionSilence,
    LoanExpiry,
    WorkQueue,
    DeletionHandover,
    UploadExpiry,
    UploadCount,
    ContainerRetirement,
    Lifecycle,
    Inspection,
}

impl Job {
    const ALL: [Self; 10] = [
        Self::LeaseKeeper,
        Self::SessionSilence,
        Self::LoanExpiry,
        Self::WorkQueue,
        Self::DeletionHandover,
        Self::UploadExpiry,
        Self::UploadCount,
        Self::ContainerRetirement,
        Self::Lifecycle,
        Self::Inspection,
    ];

    const fn name(self) -> &'static str {
        match self {
            Self::LeaseKeeper => "lease keeper",
            Self::SessionSilence => "session silence",
            Self::LoanExpiry => "loan expiry",
            Self::WorkQueue => "work queue",
            Self::DeletionHandover => "deletion handover",
            Self::UploadExpiry => "upload expiry",
            Self::UploadCount => "upload count",
            Self::ContainerRetirement => "container retirement",
            Self::Lifecycle => LIFECYCLE_WORKER,
            Self::Inspection => "inspection",
        }
    }

    fn interval(self, config: &OmConfig) -> Duration {
        let interval_ms = match self {
            Self::LeaseKeeper => config.lease_interval_ms,
            // So a session ends late by at most a tenth of the silence.
            Self::SessionSilence => config.session_silence_ms / 10,
            Self::LoanExpiry | Self::UploadExpiry | Self::UploadCount => {
                config.open_key_scan_interval_ms
            }
            Self::WorkQueue => config.work_interval_ms,
            Self::DeletionHandover => config.deletion_interval_ms,
            Self::ContainerRetirement => config.retire_interval_ms,
            Self::Lifecycle => LIFECYCLE_INTERVAL_MS.min(config.lifecycle_day.ms() / 10),
            Self::Inspection => INSPECTION_INTERVAL_MS,
        };
        Duration::from_millis(interval_ms.max(1))
    }

    /// Whether it empties a queue in bounded turns.
    const fn has_queue(self) -> bool {
        matches!(self, Self::WorkQueue | Self::DeletionHandover | Self::Lifecycle)
    }

    /// Whether it acts on the age of rows, and so needs a correct clock.
    const fn is_by_clock(self) -> bool {
        matches!(
            self,
            Self::LoanExpiry | Self::DeletionHandover | Self::UploadExpiry | Self::Lifecycle
        )
    }

    async fn turn(self, om: &Om, memory: &LeaderMemory) -> Result<u64, Failure> {
        if self.is_by_clock() && !om.group().is_clock_trusted() {
            return Err(Failure::new(
                Status::Retry,
                "this node's clock is not known to agree with its peers' to 30 s: if this lasts, \
                 set it by NTP",
            ));
        }
        match self {
            Self::LeaseKeeper => lease_keeper::keep(om, memory).await,
            Self::SessionSilence => reclaim::end_silent_sessions(om, memory).await,
            Self::LoanExpiry => reclaim::expire_loans(om, memory).await,
            Self::WorkQueue => reclaim::work_off(om, memory).await,
            Self::DeletionHandover => reclaim::hand_over(om, memory).await,
            Self::UploadExpiry => reclaim::expire_uploads(om, memory).await,
            Self::UploadCount => upload_count::count(om, memory).await,
            Self::ContainerRetirement => retire::retire(om, memory).await,
            Self::Lifecycle => lifecycle::expire(om, memory).await,
            Self::Inspection => inspection::inspect(om, memory).await,
        }
    }
}

struct Worker {
    job: Job,
    is_paused: AtomicBool,
    status: Mutex<(u64, UnixMs, Option<String>)>,
}

/// All workers of an OM. Their status, and whether they are paused, is kept over terms.
pub(crate) struct Workers {
    workers: Vec<Arc<Worker>>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

impl Workers {
    pub(crate) fn new() -> Self {
        let worker = |job| {
            Arc::new(Worker { job, is_paused: AtomicBool::new(false), status: Mutex::default() })
        };
        Self { workers: Job::ALL.map(worker).into(), tasks: Mutex::default() }
    }

    /// Starts the workers for a term.
    pub(crate) fn start(&self, om: &Arc<Om>, memory: &Arc<LeaderMemory>) {
        let mut tasks = self.tasks.lock();
        for worker in &self.workers {
            let interval = worker.job.interval(om.config());
            tasks.push(task::spawn(run(
                Arc::downgrade(om),
                memory.clone(),
                worker.clone(),
                interval,
            )));
        }
    }

    /// Aborts the workers, and returns when all have ended.
    pub(crate) async fn stop(&self) {
        let tasks = std::mem::take(&mut *self.tasks.lock());
        for task in &tasks {
            task.abort();
        }
        for task in tasks {
            // The error says that the task was aborted.
            let _ = task.await;
        }
    }

    pub(crate) fn status(&self) -> Vec<WorkerStatus> {
        let status_of = |worker: &Arc<Worker>| {
            let (done, last_turn_ms, last_error) = worker.status.lock().clone();
            let is_paused = worker.is_paused.load(Ordering::Relaxed);
            WorkerStatus { name: worker.job.name(), is_paused, done, last_turn_ms, last_error }
        };
        self.workers.iter().map(status_of).collect()
    }

    /// Pauses or resumes the worker with this name. Returns false if there is none.
    pub(crate) fn set_paused(&self, name: &str, is_paused: bool) -> bool {
        let found = self.workers.iter().find(|worker| worker.job.name() == name);
        found.map(|worker| worker.is_paused.store(is_paused, Ordering::Relaxed)).is_some()
    }
}

async fn run(om: Weak<Om>, memory: Arc<LeaderMemory>, worker: Arc<Worker>, interval: Duration) {
    loop {
        let Some(leading) = om.upgrade() else { return };
        let mut next = Next::After(interval);
        if !worker.is_paused.load(Ordering::Relaxed) {
            next = turn(worker.job.turn(&leading, &memory), &worker, interval).await;
        }
        // A sleeping worker must not keep OM alive.
        drop(leading);
        rest(next, worker.job, &memory.wanted).await;
    }
}

/// When a worker takes its next turn.
#[derive(Debug, PartialEq, Eq)]
enum Next {
    /// After this time, or earlier if the worker is woken.
    After(Duration),
    /// Not before this time has passed.
    NotBefore(Duration),
}

async fn rest(next: Next, job: Job, keeper_wanted: &Notify) {
    let (pause, is_wakeable) = match next {
        Next::After(pause) => (pause, job == Job::LeaseKeeper),
        Next::NotBefore(pause) => (pause, false),
    };
    let wanted = async {
        match is_wakeable {
            true => keeper_wanted.notified().await,
            false => std::future::pending().await,
        }
    };
    tokio::select! {
        biased;
        () = wanted => {}
        () = tokio::time::sleep(pause) => {}
    }
}

/// Runs a turn and records its outcome for operators.
async fn turn(
    turn: impl Future<Output = Result<u64, Failure>>,
    worker: &Worker,
    interval: Duration,
) -> Next {
    let outcome = task::outlive(turn).await;
    let mut status = worker.status.lock();
    status.1 = clock::now_ms();
    match outcome {
        Some(Ok(done)) => {
            status.0 += done;
            status.2 = None;
            // The turn stopped at its limit, so more work is waiting.
            let has_more = done >= STEPS_MAX as u64 && worker.job.has_queue();
            Next::After(if has_more { Duration::ZERO } else { interval })
        }
        Some(Err(failure)) => {
            let error = failure.to_string();
            // Log an error once, not at every turn.
            if status.2.as_ref() != Some(&error) {
                let worker = worker.job.name();
                match failure.status {
                    // This is expected while another service starts or is busy.
                    Status::Retry | Status::NotLeader => {
                        tracing::info!(worker, error, "a worker waits")
                    }
                    _ => tracing::warn!(worker, error, "a worker's turn failed; it tries again"),
                }
            }
            status.2 = Some(error);
            Next::After(interval.min(RETRY_INTERVAL))
        }
        // The panic hook has logged it.
        None => {
            let retry_s = PANIC_PAUSE.as_secs();
            status.2 = Some(format!(
                "its turn ended in a bug, which the log tells; it tries again every {retry_s} s"
            ));
            Next::NotBefore(PANIC_PAUSE)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_secs(1);

    #[tokio::test]
    async fn a_turn_that_panics_is_told_and_tried_again() {
        let workers = Workers::new();
        let worker = &workers.workers[0];
        let panicked = turn(async { panic!("as it should") }, worker, INTERVAL).await;
        assert_eq!(panicked, Next::NotBefore(PANIC_PAUSE));
        let error = workers.status()[0].last_error.clone().expect("operators hear of it");
        assert!(error.contains("bug"), "{error}");
        let busy = Failure::new(Status::Retry, "busy");
        assert_eq!(turn(async { Err(busy) }, worker, INTERVAL).await, Next::After(RETRY_INTERVAL));
        assert_eq!(turn(async { Ok(3) }, worker, INTERVAL).await, Next::After(INTERVAL));
        assert_eq!((workers.status()[0].done, &workers.status()[0].last_error), (3, &None));
    }

    #[tokio::test(start_paused = true)]
    async fn whoever_wants_a_lease_wakes_the_keeper_but_not_from_a_panic() {
        let wanted = Notify::new();
        for (next, rests) in
            [(Next::After(INTERVAL), Duration::ZERO), (Next::NotBefore(PANIC_PAUSE), PANIC_PAUSE)]
        {
            wanted.notify_one();
            let begun = tokio::time::Instant::now();
            rest(next, Job::LeaseKeeper, &wanted).await;
            assert_eq!(begun.elapsed(), rests);
        }
    }
}

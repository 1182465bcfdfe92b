//! What processes tell SCM about their background workers, and how operators pause one.
//!
//! Not here: how workers run (`platform::worker`).

use serde::{Deserialize, Serialize};

use crate::clock::UnixMs;
use crate::host::HostPort;

/// The name of the lifecycle worker. Its pause is stored in OM, that of all others in SCM.
pub const LIFECYCLE_WORKER: &str = "lifecycle";
/// The name of the worker that makes scheduled backups. The status warns if it fails or is late.
pub const BACKUP_WORKER: &str = "backup";
/// The name of the worker that checks the operators' access log. The status warns if it fails.
pub const ACCESS_LOG_WORKER: &str = "access-log";
/// The name of the worker that sends alerts.
pub const ALERT_WORKER: &str = "alerts";
/// The name of the worker that scrubs OM's state file.
pub const OM_STATE_WORKER: &str = "om-state";
/// The name of the worker that scrubs SCM's state file.
pub const SCM_STATE_WORKER: &str = "scm-state";
/// Milliseconds between two reports of a process.
pub const REPORT_INTERVAL_MS: u64 = 1000;
/// The age in milliseconds at which a report no longer shows what a process does.
pub const REPORT_STALE_MS: u64 = 5 * REPORT_INTERVAL_MS;

/// What a worker is doing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkerActivity {
    /// It waits to hear from SCM whether it is paused.
    Starting,
    /// It rests between two turns.
    #[default]
    Idle,
    /// It takes a turn.
    Busy,
    /// It has finished its last turn and begins no other.
    Paused,
}

/// The status of one worker in one process.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerStatus {
    /// Its name.
    pub name: String,
    /// Why it cannot be paused. `None` if it can.
    pub essential: Option<String>,
    /// What it is doing.
    pub activity: WorkerActivity,
    /// What it counts, such as "blocks".
    pub unit: String,
    /// Number of items done since it started.
    pub done: u64,
    /// Number of items that waited after its last turn, if it knows.
    pub backlog: Option<u64>,
    /// Maximum number of items per second.
    pub rate_limit: Option<u64>,
    /// When its last turn ended.
    pub last_turn_ms: Option<UnixMs>,
    /// Why its last turn failed. `None` if it succeeded.
    pub last_error: Option<String>,
}

impl WorkerStatus {
    /// Adds another worker of the same name. The sum is paused only if both are, and its last turn
    /// is the older one.
    pub fn add(&mut self, other: Self) {
        use WorkerActivity::{Busy, Idle, Paused, Starting};

        let sum =
            |ours: Option<u64>, theirs| ours.into_iter().chain(theirs).reduce(u64::saturating_add);
        let both = [self.activity, other.activity];
        self.activity =
            [Busy, Starting, Idle].into_iter().find(|it| both.contains(it)).unwrap_or(Paused);
        self.done = self.done.saturating_add(other.done);
        self.backlog = sum(self.backlog, other.backlog);
        self.rate_limit = sum(self.rate_limit, other.rate_limit);
        self.last_turn_ms = self.last_turn_ms.into_iter().chain(other.last_turn_ms).min();
        self.last_error = self.last_error.take().or(other.last_error);
    }
}

/// A process reports its workers. The answer has the names of the paused ones.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportWorkers {
    /// The name of its node.
    pub node: String,
    /// Its internal address, which tells nodes with the same name apart.
    pub address: Option<HostPort>,
    /// The workers that run in it.
    pub workers: Vec<WorkerStatus>,
}

/// Asks for the latest report of each process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListWorkers {}

/// The latest report of a process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeWorkers {
    /// The name of its node.
    pub node: String,
    /// The age of the report in milliseconds.
    pub age_ms: u64,
    /// The workers that ran in it.
    pub workers: Vec<WorkerStatus>,
}

/// Asks for the names of the workers whose pause is stored in SCM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListPausedWorkers {}

/// Pauses or resumes a worker in all processes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PauseWorker {
    /// The name of the worker.
    pub name: String,
    /// True pauses it, false resumes it.
    pub is_paused: bool,
}

//! The status of background workers, which processes report to SCM, and the calls that pause them.
//! The workers themselves are run by `platform::worker`.

use serde::{Deserialize, Serialize};

use crate::clock::UnixMs;
use crate::host::HostPort;

/// The name of the lifecycle worker. OM stores whether it is paused. SCM does so for all others.
pub const LIFECYCLE_WORKER: &str = "lifecycle";
/// The name of the worker that makes scheduled backups. The status warns if it fails or is late.
pub const BACKUP_WORKER: &str = "backup";
/// The name of the worker that checks the operators' access log. The status warns if it fails.
pub const ACCESS_LOG_WORKER: &str = "access-log";
/// The name of the worker that sends alerts.
pub const ALERT_WORKER: &str = "alerts";
/// The name of the worker that renews the token for Vault.
pub const VAULT_TOKEN_WORKER: &str = "vault-token";
/// The name of the worker that scrubs OM's state file.
pub const OM_STATE_WORKER: &str = "om-state";
/// The name of the worker that scrubs SCM's state file.
pub const SCM_STATE_WORKER: &str = "scm-state";
/// Milliseconds between two reports of a process.
pub const REPORT_INTERVAL_MS: u64 = 1000;
/// The age in milliseconds at which a report counts as stale.
pub const REPORT_STALE_MS: u64 = 5 * REPORT_INTERVAL_MS;

/// What a worker is doing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkerActivity {
    /// Waiting to learn from SCM whether it is paused.
    Starting,
    /// Sleeping between two iterations.
    #[default]
    Idle,
    /// Running an iteration.
    Busy,
    /// Paused, with no iteration in progress.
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
    /// Number of items pending after its last iteration, if known.
    pub backlog: Option<u64>,
    /// Maximum number of items per second.
    pub rate_limit: Option<u64>,
    /// When its last iteration ended.
    pub last_turn_ms: Option<UnixMs>,
    /// Why its last iteration failed. `None` if it succeeded.
    pub last_error: Option<String>,
}

impl WorkerStatus {
    /// Merges the status of another worker of the same name. The result is paused only if both are,
    /// and has the older `last_turn_ms`.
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

/// A process reports its workers. The response has the names of the paused ones.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportWorkers {
    /// The name of its node.
    pub node: String,
    /// Its internal address, which tells nodes with the same name apart.
    pub address: Option<HostPort>,
    /// The workers that run in it.
    pub workers: Vec<WorkerStatus>,
}

/// Requests the latest report of each process.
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

/// Requests the names of the workers whose pause is stored in SCM.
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

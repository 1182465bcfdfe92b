//! The leader's in-memory state for one Raft term.
//!
//! Every term starts with a new `ScmLeader`: all timers restart, datanodes are unknown until they
//! register, and earlier reports are discarded.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use tokio::sync::Notify;
use wire::ids::{ContainerId, OmGroupId};

use super::worker_reports::WorkerReports;
use crate::containers::checks::BlockChecks;
use crate::deletion::orphans::UnlistedQueues;
use crate::nodes::Fleet;
use crate::replication::ReplicationManager;

/// The leader's in-memory state for one Raft term.
pub(crate) struct ScmLeader {
    pub(crate) term: u64,
    pub(crate) fleet: Mutex<Fleet>,
    /// If both are needed, `fleet` is locked first.
    pub(crate) replication: Mutex<ReplicationManager>,
    /// Serializes lease grants. Two concurrent grants could each open a container where one is
    /// enough.
    pub(crate) granting: tokio::sync::Mutex<()>,
    /// Serializes batches of planner commands. Two concurrent batches could each drop a replica
    /// that the other relies on.
    pub(crate) reconciling: tokio::sync::Mutex<()>,
    /// Serializes changes of datanode states, so that the follow-up to one request cannot undo the
    /// next. The workers also hold it while they start tasks.
    pub(crate) changing_datanode: tokio::sync::Mutex<()>,
    /// Serializes the creation of token keys.
    pub(crate) rotating: tokio::sync::Mutex<()>,
    /// Serializes long steps, including the pause after each (see `Scm::paced`).
    pub(crate) stepping: tokio::sync::Mutex<()>,
    /// Whether the last status request returned before the scan was complete.
    pub(crate) is_scan_long: AtomicBool,
    /// For each OM group, the monotonic time from which it may be asked to reconcile containers
    /// again, and the container after which that request continues.
    pub(crate) reconcile_requests: Mutex<BTreeMap<OmGroupId, (u64, ContainerId)>>,
    /// Wakes a datanode's heartbeat that is waiting for permission to register.
    pub(crate) registered: Notify,
    /// Blocks that datanodes are asked to check.
    pub(crate) checks: Mutex<BlockChecks>,
    /// Blocks that datanodes have and OM did not list.
    pub(crate) unlisted: Mutex<UnlistedQueues>,
    /// Wakes the worker `repair`.
    pub(crate) round_ended: Notify,
    pub(crate) worker_reports: Mutex<WorkerReports>,
}

impl ScmLeader {
    pub(crate) fn new(term: u64, now_ns: u64) -> Self {
        Self {
            term,
            fleet: Mutex::new(Fleet::new(now_ns)),
            replication: Mutex::default(),
            granting: tokio::sync::Mutex::default(),
            reconciling: tokio::sync::Mutex::default(),
            changing_datanode: tokio::sync::Mutex::default(),
            rotating: tokio::sync::Mutex::default(),
            stepping: tokio::sync::Mutex::default(),
            is_scan_long: AtomicBool::new(false),
            reconcile_requests: Mutex::default(),
            registered: Notify::new(),
            checks: Mutex::default(),
            unlisted: Mutex::default(),
            round_ended: Notify::new(),
            worker_reports: Mutex::new(WorkerReports::new(now_ns)),
        }
    }
}

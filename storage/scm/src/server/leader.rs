//! What the leader of one term remembers.
//!
//! Every term begins with a fresh `ScmLeader`. All timers start anew, nodes are unknown until they
//! have registered, and earlier reports do not count.
//!
//! Not here: who leads, and when terms begin and end (`consensus`).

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

/// What the leader of one term remembers.
pub(crate) struct ScmLeader {
    pub(crate) term: u64,
    pub(crate) fleet: Mutex<Fleet>,
    /// If both are needed, `fleet` is locked first.
    pub(crate) replication: Mutex<ReplicationManager>,
    /// Allows one grant at a time. Two at once would each open a container where one is enough.
    pub(crate) granting: tokio::sync::Mutex<()>,
    /// Allows one batch of the planner's commands at a time. Two at once could each give up a replica
    /// that the other counts on.
    pub(crate) reconciling: tokio::sync::Mutex<()>,
    /// Allows one change of a datanode's state at a time. What follows from one request must not
    /// undo the next.
    pub(crate) changing_datanode: tokio::sync::Mutex<()>,
    /// Allows one new token key at a time.
    pub(crate) rotating: tokio::sync::Mutex<()>,
    /// Allows one long step at a time, with the pause that follows it.
    pub(crate) stepping: tokio::sync::Mutex<()>,
    /// Whether the last question of an operator was answered before the scan was complete.
    pub(crate) is_scan_long: AtomicBool,
    /// For each OM group, the steady time from which it may be asked to reconcile containers again,
    /// and the container after which that request continues.
    pub(crate) reconcile_requests: Mutex<BTreeMap<OmGroupId, (u64, ContainerId)>>,
    /// Wakes a datanode that waits for its turn to register.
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

//! What the leader of one term remembers.
//!
//! Every term begins with a fresh `ScmLeader`. All timers start anew, nodes are unknown until they
//! have registered, and earlier reports do not count.
//!
//! Not here: who leads, and when terms begin and end (`consensus`).

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;
use wire::ids::ContainerId;

use super::worker_reports::WorkerReports;
use crate::containers::checks::BlockChecks;
use crate::deletion::orphans::UnlistedQueue;
use crate::nodes::Fleet;
use crate::replication::ReplicationManager;
use crate::replication::findings::ReplicationFindings;

/// What the leader of one term remembers.
pub(crate) struct ScmLeader {
    pub(crate) term: u64,
    pub(crate) fleet: Mutex<Fleet>,
    /// If both are needed, `fleet` is locked first.
    pub(crate) replication: Mutex<ReplicationManager>,
    /// Allows one grant at a time. Two at once would each open a container where one is enough.
    pub(crate) granting: tokio::sync::Mutex<()>,
    /// Allows one pass over the reports at a time. Two at once could each give up a replica that
    /// the other counts on.
    pub(crate) reconciling: tokio::sync::Mutex<()>,
    /// Allows one change of a datanode's state at a time. What follows from one request must not
    /// undo the next.
    pub(crate) changing_datanode: tokio::sync::Mutex<()>,
    /// Allows one new token key at a time.
    pub(crate) rotating: tokio::sync::Mutex<()>,
    pub(crate) pass: Mutex<ContainerPass>,
    /// Blocks that datanodes are asked to check.
    pub(crate) checks: Mutex<BlockChecks>,
    /// Blocks that datanodes have and OM did not list.
    pub(crate) unlisted: Mutex<UnlistedQueue>,
    /// Wakes the worker `repair`.
    pub(crate) pass_ended: Notify,
    pub(crate) worker_reports: Mutex<WorkerReports>,
}

/// The regular pass over all containers.
#[derive(Default)]
pub(crate) struct ContainerPass {
    /// The last container that was visited.
    pub(crate) after: ContainerId,
    pub(crate) findings: ReplicationFindings,
    /// The findings of the last complete pass.
    pub(crate) last: Option<Arc<ReplicationFindings>>,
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
            pass: Mutex::default(),
            checks: Mutex::default(),
            unlisted: Mutex::default(),
            pass_ended: Notify::new(),
            worker_reports: Mutex::new(WorkerReports::new(now_ns)),
        }
    }

    /// Returns what the last complete pass found.
    pub(crate) fn findings(&self) -> Option<Arc<ReplicationFindings>> {
        self.pass.lock().last.clone()
    }

    /// Begins the pass anew, because an operator's request for a datanode has made its findings
    /// obsolete.
    pub(crate) fn restart_pass(&self) {
        *self.pass.lock() = ContainerPass::default();
    }
}

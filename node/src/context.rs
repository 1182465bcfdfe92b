//! The state that all components of a running node share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use consensus::GroupService;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use platform::task::{self, JoinHandle};
use platform::worker::{self, Worker, Workers};
use rpc::failover::ScmClient;
use rpc::router::OmRouter;
use rpc::service::{CallError, Datanodes, call_om, call_scm};
use tokio::time::sleep;
use wire::cluster::recovery::{CommitWatermark, GroupReply, GroupRequest};
use wire::status::{Failure, Status};

use crate::cluster::peers::OtherNodes;
use crate::config::{Config, Group};
use crate::disks::discovery::AdoptedDisk;
use crate::disks::disk::{Disk, POLL_INTERVAL};
use crate::disks::set::DiskSet;
use crate::disks::shared_files::SharedFiles;
use crate::disks::watermarks::NodeWatermarks;
use crate::identity::NodeIdentity;
use crate::identity::rotation::NodeKeys;

/// The clients of all services, whether they run in this process or on other nodes.
#[derive(Clone)]
pub(crate) struct Links {
    pub(crate) om: Arc<OmRouter>,
    pub(crate) scm: Arc<ScmClient>,
    pub(crate) datanodes: Arc<Datanodes>,
    /// `None` for a single server.
    pub(crate) nodes: Option<Arc<OtherNodes>>,
}

/// The settings, identity, links and disks of a running node.
pub(crate) struct NodeContext {
    pub(crate) config: Arc<Config>,
    pub(crate) identity: Arc<NodeIdentity>,
    pub(crate) keys: Arc<NodeKeys>,
    pub(crate) links: Links,
    pub(crate) disks: Arc<DiskSet>,
    pub(crate) files: SharedFiles,
    pub(crate) watermarks: NodeWatermarks,
    pub(crate) workers: Arc<Workers>,
    /// Whether both groups have had a leader. It is true from the start on a node with peers.
    pub(crate) has_started: AtomicBool,
    /// The tasks that must stop before the replicas and datanodes do.
    pub(crate) tasks: Mutex<Vec<JoinHandle<()>>>,
}

impl NodeContext {
    /// Returns whether the store has no other node and one data disk, which has the only copy of
    /// every object.
    pub(crate) fn has_only_copy(&self) -> bool {
        self.identity.is_alone() && self.config.data_disk_count() == 1
    }

    /// Starts the threads of one of this node's disks. `age` holds the disk's commit watermark, and
    /// whether the disk may have been reverted to an earlier state. `reactivations` counts how
    /// often it has returned to service.
    pub(crate) fn open_disk(
        &self,
        adopted: AdoptedDisk,
        age: (Option<CommitWatermark>, bool),
        reactivations: u32,
    ) -> anyhow::Result<Arc<Disk>> {
        Disk::new(adopted, &self.config, (&self.workers, &self.links.scm), age, reactivations)
    }

    pub(crate) async fn wait_until_started(&self) {
        while !self.has_started.load(Ordering::Relaxed) {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Runs a task until the shutdown.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let mut tasks = self.tasks.lock();
        tasks.retain(|task| !task.is_finished());
        tasks.push(task::spawn_vital(work));
    }

    /// Runs a worker until the shutdown.
    pub(crate) fn start_worker<W: Worker>(&self, owner: &Arc<W::Owner>, worker: W) {
        let task = self.workers.start(owner, worker);
        self.tasks.lock().push(task);
    }

    pub(crate) async fn stop_tasks(&self) {
        let tasks = std::mem::take(&mut *self.tasks.lock());
        worker::stop(tasks).await;
    }
}

/// The leader of a group, wherever it runs.
pub(crate) struct GroupLeader<'a>(pub(crate) &'a Links, pub(crate) Group);

impl GroupService for GroupLeader<'_> {
    fn serve(&self, request: GroupRequest) -> BoxFuture<'_, Result<GroupReply, Failure>> {
        Box::pin(async move {
            match self.1 {
                Group::Om(id) => call_om(&*self.0.om.group(id), request).await.map_err(failure_of),
                Group::Scm => call_scm(&*self.0.scm, request).await,
            }
        })
    }
}

pub(crate) fn failure_of(error: CallError) -> Failure {
    match error {
        CallError::Failed(failure) => failure,
        CallError::Rejected(rejection) => Failure::new(Status::Internal, rejection.to_string()),
    }
}

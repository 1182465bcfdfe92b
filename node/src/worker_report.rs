//! Reports this node's workers, version and disks to SCM, and pauses the workers that SCM lists.
//! While SCM is unreachable, no worker is paused or resumed.
//!
//! SCM's reply can also stop the node, if it was removed or another process has its identity.

use std::sync::Arc;
use std::time::Duration;

use platform::worker::{Progress, Spec, Worker, Workers};
use rpc::failover::ScmClient;
use rpc::service::call_scm;
use tokio::sync::Notify;
use wire::cluster::node::Standing;
use wire::cluster::upgrade::{ProgramVersion, ReportProcess};
use wire::cluster::worker::{REPORT_INTERVAL_MS, ReportWorkers};
use wire::host::HostPort;
use wire::status::Failure;
use wire::storage::domain::NodeHardware;

use crate::cluster::peers::OtherNodes;
use crate::identity::rotation::NodeKeys;

pub(crate) struct WorkerReport {
    pub(crate) workers: Arc<Workers>,
    pub(crate) node: String,
    pub(crate) address: Option<HostPort>,
    pub(crate) hardware: Box<dyn Fn() -> NodeHardware + Send + Sync>,
    /// `None` in the report of a single disk.
    pub(crate) keys: Option<Arc<NodeKeys>>,
    /// `None` in the report of a single disk, and on a single server.
    pub(crate) nodes: Option<Arc<OtherNodes>>,
}

/// Asks the node to stop if SCM's verdict requires that.
async fn obey(nodes: &OtherNodes, standing: Standing) {
    let why = match standing {
        Standing::Member => None,
        // SCM may have a stale report of a stopped process, so only a reply proves a duplicate.
        Standing::Contested(address) => nodes.find_rival(&nodes.ask([address]).await),
        Standing::Duplicate(rival) => Some(nodes.explain_rival(&rival)),
        Standing::Removed => Some(format!(
            "node {} was removed from its cluster, and cannot rejoin. Its disks may have the only \
             copy of some objects. To use this machine again, run `ferrozone disk adopt DIR` for \
             each disk, which keeps its objects, and join with a token",
            nodes.own.name
        )),
    };
    if let Some(why) = why {
        nodes.identity.evict(why);
    }
}

impl Worker for WorkerReport {
    type Owner = ScmClient;

    fn spec(&self, _: &ScmClient) -> Spec {
        Spec {
            essential: Some("it pauses and resumes the other workers"),
            ..Spec::new("worker-report", "reports", Duration::from_millis(REPORT_INTERVAL_MS))
        }
    }

    async fn run_once(&mut self, scm: &Arc<ScmClient>) -> Result<Progress, Failure> {
        let report = self.workers.report();
        let workers = ReportWorkers {
            node: self.node.clone(),
            address: self.address.clone(),
            workers: report.statuses(),
        };

        let hardware = (self.hardware)();
        let is_rotating_key = self.keys.as_ref().is_some_and(|keys| keys.identity().is_rotating());
        let request = ReportProcess {
            workers,
            program: ProgramVersion::own(),
            hardware,
            is_rotating_key,
            identity: self.nodes.as_ref().map(|nodes| nodes.own.clone()),
            duplicate_at: self.nodes.as_ref().and_then(|nodes| nodes.identity.duplicate_at()),
        };

        let reply = call_scm(&**scm, request).await?;
        report.set_paused(&reply.paused);
        if let Some(nodes) = &self.nodes {
            obey(nodes, reply.standing).await;
        }
        Ok(Progress::done(1))
    }

    fn wake_signal(&self) -> Option<&Notify> {
        Some(self.workers.started())
    }
}

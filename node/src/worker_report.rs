//! Reports the workers, the program and the disks of this node to SCM, and pauses the workers that SCM names.
//!
//! While SCM does not answer, every worker stays as it is.

use std::sync::Arc;
use std::time::Duration;

use client::failover::ScmClient;
use client::service::call_scm;
use platform::worker::{Progress, Spec, Worker, Workers};
use tokio::sync::Notify;
use wire::domain::NodeHardware;
use wire::host::HostPort;
use wire::status::Failure;
use wire::upgrade::{ProgramVersion, ReportProcess};
use wire::worker::{REPORT_INTERVAL_MS, ReportWorkers};

use crate::identity::rotation::NodeKeys;

pub(crate) struct WorkerReport {
    pub(crate) workers: Arc<Workers>,
    pub(crate) node: String,
    pub(crate) address: Option<HostPort>,
    pub(crate) hardware: Box<dyn Fn() -> NodeHardware + Send + Sync>,
    /// Only the report of a whole process has them.
    pub(crate) keys: Option<Arc<NodeKeys>>,
}

impl Worker for WorkerReport {
    type Owner = ScmClient;

    fn spec(&self, _: &ScmClient) -> Spec {
        Spec {
            essential: Some("it pauses and resumes the other workers"),
            ..Spec::new("worker-report", "reports", Duration::from_millis(REPORT_INTERVAL_MS))
        }
    }

    async fn turn(&mut self, scm: &Arc<ScmClient>) -> Result<Progress, Failure> {
        let report = self.workers.report();
        let workers = ReportWorkers {
            node: self.node.clone(),
            address: self.address.clone(),
            workers: report.statuses(),
        };

        let hardware = (self.hardware)();
        let is_rotating_key = self.keys.as_ref().is_some_and(|keys| keys.identity().is_rotating());
        let (program, id) = (ProgramVersion::own(), self.keys.as_ref().and_then(|it| it.node.id()));
        let request = ReportProcess { workers, program, hardware, is_rotating_key, id };
        let paused = call_scm(&**scm, request).await?;
        report.set_paused(&paused);
        Ok(Progress::done(1))
    }

    fn wake_signal(&self) -> Option<&Notify> {
        Some(self.workers.started())
    }
}

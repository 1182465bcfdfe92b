//! Checks every second that this node can reach a quorum of OM, for `/healthz/ready`. Only
//! group 0 counts. A node of a cluster learns of the other groups from it.
//!
//! It also tells whether the store has a disk, and when the node has caught up after its start.
//!
//! Not here: how long a node stays ready without one (`admin::Readiness`).

use std::sync::Arc;
use std::time::Duration;

use admin::Readiness;
use platform::task::{self, AbortOnDropHandle};
use platform::worker::{Progress, Spec, Worker};
use rpc::service::{OmService, call_om};
use tokio::time::timeout;
use wire::cluster::group::GetGroup;
use wire::cluster::upgrade::GetFeatureLevel;
use wire::status::Failure;

use super::Supervisor;

/// The rest between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a check may take. The client would retry for longer, and notice a return late.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// The worker that makes the checks.
pub(crate) struct QuorumCheck {
    pub(crate) om: Arc<dyn OmService>,
    pub(crate) readiness: Readiness,
    /// Waits until the voters have caught up. Its calls may be slow, so it does not run in a turn.
    pub(crate) catching_up: Option<AbortOnDropHandle<()>>,
}

impl Worker for QuorumCheck {
    type Owner = Supervisor;

    fn spec(&self, _: &Supervisor) -> Spec {
        let essential = Some("the node would no longer report that it is ready");
        Spec { essential, ..Spec::new("quorum-check", "checks", CHECK_INTERVAL) }
    }

    async fn turn(&mut self, supervisor: &Arc<Supervisor>) -> Result<Progress, Failure> {
        // A replica leads only while it has a quorum, and it answers however busy its disk is. If
        // another one answers, the read makes the client look for the leader.
        let om = &*self.om;
        let check = async {
            call_om(om, GetGroup {}).await.is_ok_and(|group| group.leader == Some(group.raft_id))
                || call_om(om, GetFeatureLevel {}).await.is_ok()
        };
        // The list of groups takes the place of these calls, unless it is late.
        if supervisor.voters.learn_om_groups().await
            || timeout(CHECK_TIMEOUT, check).await == Ok(true)
        {
            self.readiness.record_quorum();
        }
        self.readiness.set_lost_disks(supervisor.has_lost_all_data_disks());

        if self.catching_up.is_none() && self.readiness.awaited().is_none() {
            let (supervisor, readiness) = (supervisor.clone(), self.readiness.clone());
            self.catching_up = Some(AbortOnDropHandle::new(task::spawn(async move {
                supervisor.wait_until_caught_up().await;
                readiness.set_caught_up();
            })));
        }
        Ok(Progress::done(1))
    }
}

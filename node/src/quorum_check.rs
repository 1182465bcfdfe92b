//! Checks every second that this node can reach a quorum of OM, for `/healthz/ready`.
//!
//! Not here: how long a node stays ready without one (`admin::Readiness`).

use std::sync::Arc;
use std::time::Duration;

use admin::Readiness;
use client::failover::OmClient;
use client::service::call_om;
use platform::worker::{Progress, Spec, Worker};
use tokio::time::timeout;
use wire::operator::GetGroup;
use wire::status::Failure;
use wire::upgrade::GetFeatureLevel;

/// The rest between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a check may take. The client would retry for longer, and notice a return late.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// The worker that makes the checks.
pub(crate) struct QuorumCheck(pub(crate) Readiness);

impl Worker for QuorumCheck {
    type Owner = OmClient;

    fn spec(&self, _: &OmClient) -> Spec {
        let essential = Some("the node would no longer report that it is ready");
        Spec { essential, ..Spec::new("quorum-check", "checks", CHECK_INTERVAL) }
    }

    async fn turn(&mut self, om: &Arc<OmClient>) -> Result<Progress, Failure> {
        // A replica leads only while it has a quorum, and it answers however busy its disk is. If
        // another one answers, the read makes the client look for the leader.
        let check = async {
            call_om(&**om, GetGroup {}).await.is_ok_and(|group| group.leader == Some(group.raft_id))
                || call_om(&**om, GetFeatureLevel {}).await.is_ok()
        };
        if timeout(CHECK_TIMEOUT, check).await == Ok(true) {
            self.0.record_quorum();
        }
        Ok(Progress::done(1))
    }
}

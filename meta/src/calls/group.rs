//! Handlers for OM's Raft group: membership, leadership, feature level, and the calls for backups
//! and rollback detection.

use consensus::GroupService;
use rpc::service::CallError;
use wire::cluster::group::{GetGroup, GroupInfo, MembershipChange, TransferLeadership};
use wire::cluster::recovery::{GroupReply, GroupRequest};
use wire::cluster::upgrade::{FeatureLevel, GetFeatureLevel, RaiseFeatureLevel};
use wire::status::Failure;

use super::Handle;
use crate::leader_memory::LeaderMemory;
use crate::server::Om;

impl Handle for GetGroup {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<GroupInfo, CallError> {
        Ok(om.group().info())
    }
}

impl Handle for MembershipChange {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<(), CallError> {
        Ok(om.group().change_membership(self).await.map_err(Failure::from)?)
    }
}

impl Handle for TransferLeadership {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<(), CallError> {
        Ok(om.group().hand_over(self.raft_id).await.map_err(Failure::from)?)
    }
}

impl Handle for GetFeatureLevel {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<FeatureLevel, CallError> {
        om.view().await.map(|_| om.group().status().level)
    }
}

impl Handle for RaiseFeatureLevel {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<(), CallError> {
        om.group().raise_level(self.level).await.map_err(|error| om.propose_error(error))
    }
}

impl Handle for GroupRequest {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<GroupReply, CallError> {
        let mut reply = om.group().serve(self).await?;
        if let GroupReply::Verdict(verdict) = &mut reply {
            verdict.lock_ms = om.lock_clock().now_ms();
        }
        Ok(reply)
    }
}

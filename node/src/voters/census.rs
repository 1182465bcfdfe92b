//! Which nodes a cluster has, according to SCM.
//!
//! A node *serves* while SCM lists a datanode of it that is not being decommissioned, even if it is
//! down. So operators only join, decommission and forget datanodes, and the voters follow.
//!
//! Not here: what follows for the voters (`plan`).

use std::collections::BTreeMap;
use std::time::Duration;

use client::service::{ScmService, call_scm};
use tokio::time::timeout;
use wire::group::GroupInfo;
use wire::operator::{DatanodeInfo, ListDatanodes, LivenessInfo, OperationalInfo};
use wire::worker::{ListWorkers, OM_VOTERS_WORKER};

use super::plan::EligibleNode;
use crate::cluster::contacts::node_of;

/// The name of the worker that every node of a cluster starts after its voter keepers. So a report
/// that includes it shows the node's roles.
pub(crate) const RECORD_WORKER: &str = "node-record";
/// How long SCM may take for an answer.
const SCM_TIMEOUT: Duration = Duration::from_secs(2);

/// SCM's list of the datanodes, and the roles of the nodes.
pub(super) struct Census {
    pub(super) datanodes: Vec<DatanodeInfo>,
    /// Whether each node has the roles OM and SCM, if its report shows that.
    has_metadata: BTreeMap<String, bool>,
}

impl Census {
    /// Returns `None` if SCM does not answer soon.
    pub(super) async fn fetch(scm: &dyn ScmService) -> Option<Self> {
        let datanodes = timeout(SCM_TIMEOUT, call_scm(scm, ListDatanodes {})).await.ok()?.ok()?;
        let reports = timeout(SCM_TIMEOUT, call_scm(scm, ListWorkers {})).await.ok()?.ok()?;
        let roles = reports.into_iter().filter_map(|report| {
            let runs = |name| report.workers.iter().any(|worker| worker.name == name);
            runs(RECORD_WORKER).then(|| (report.node.clone(), runs(OM_VOTERS_WORKER)))
        });
        Some(Self { datanodes, has_metadata: roles.collect() })
    }

    /// Returns the nodes that serve, by name.
    pub(super) fn serving(&self) -> BTreeMap<String, EligibleNode> {
        use OperationalInfo::{Decommissioned, Decommissioning};
        let mut nodes = BTreeMap::<_, EligibleNode>::new();
        for info in self.datanodes.iter().filter(|it| it.datanode.address.is_some()) {
            if !matches!(info.operational, Decommissioning | Decommissioned) {
                let node = nodes.entry(node_of(&info.node).to_owned()).or_default();
                let is_live = info.liveness == LivenessInfo::Live;
                node.is_live |= is_live;
                node.disks += usize::from(is_live && info.disks.iter().all(|it| !it.is_failed));
            }
        }
        nodes
    }

    /// Returns the serving nodes that have the roles OM and SCM, as the node `own` should see them.
    pub(super) fn with_metadata(
        &self,
        group: &GroupInfo,
        own: &str,
    ) -> BTreeMap<String, EligibleNode> {
        let is_member = |node: &str| group.members.iter().any(|it| it.member.is_on(node));
        let mut nodes = self.serving();
        nodes.retain(|name, node| {
            // A node with unknown roles is no reason to add a voter, and none to remove one.
            let assumed = name == own || is_member(name) || (node.is_live && is_member(own));
            self.has_metadata(name).unwrap_or(assumed)
        });
        nodes
    }

    pub(super) fn has_metadata(&self, node: &str) -> Option<bool> {
        self.has_metadata.get(node).copied()
    }

    /// Returns the number of nodes that are known to lack the roles OM and SCM.
    pub(super) fn count_without_metadata(&self) -> usize {
        self.has_metadata.values().filter(|has_metadata| !**has_metadata).count()
    }
}

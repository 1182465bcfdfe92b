//! Lets voters follow the nodes of a cluster that grows by joining.
//!
//! A node *serves* while SCM lists a datanode of it that is not being decommissioned, unless it
//! runs without the roles OM and SCM. Three of these nodes have voters, or five if there are that
//! many. So operators only join, decommission and forget datanodes. A node that is down still
//! serves, and keeps its voter.
//!
//! Invariant: a node's voter is removed only when the other nodes have as many as they can.
//!
//! Not here: the voters within one node, and carrying a step out (`membership`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use client::service::call_scm;
use platform::worker::{Progress, Spec, Worker};
use tokio::time::timeout;
use uuid::Uuid;
use wire::group::{GroupInfo, MemberInfo, MemberRole};
use wire::operator::{DatanodeInfo, ListDatanodes, LivenessInfo, OperationalInfo};
use wire::status::{Failure, Status};
use wire::worker::ListWorkers;

use super::DiskSet;
use super::survey::on_disk;
use crate::config::joined::JoinedNode;
use crate::contacts::node_of;
use crate::files::{NODE_NAME, write_json};

/// Number of voters with which a group survives the loss of one disk or node.
pub(super) const VOTERS: usize = 3;
/// Number of voters with which a group survives the loss of two at once.
pub(super) const VOTERS_MAX: usize = 5;
/// The name of the [`GrowthKeeper`].
const GROWTH_WORKER: &str = "cluster-growth";
/// Time between two looks at the datanodes.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);

/// The nodes that serve, by name, and whether each runs.
#[derive(Debug, Clone, Default)]
pub(super) struct ServingNodes(pub(super) BTreeMap<String, bool>);

impl ServingNodes {
    /// `keeper` is the name of the worker that runs wherever the group can have a voter.
    pub(super) async fn fetch(set: &DiskSet, group: &GroupInfo, keeper: &str) -> Option<Self> {
        let mut nodes = Self::of(&set.datanodes().await?);
        let reports = timeout(LOOK_INTERVAL, call_scm(&*set.links.scm, ListWorkers {})).await;
        let reports = reports.ok()?.ok()?;
        let is_member = |node: &str| group.members.iter().any(|it| it.member.is_on(node));
        let own = set.config.node.name.as_str();
        let may_remove = is_member(own);

        nodes.0.retain(|node, is_live| {
            let workers = reports.iter().filter(|it| it.node == *node).flat_map(|it| &it.workers);
            let runs = |name| workers.clone().any(|worker| worker.name == name);
            // This worker starts after the keepers, so a report with it is complete.
            if runs(GROWTH_WORKER) {
                return runs(keeper);
            }
            // A node with unknown roles is no reason to add a voter, and none to remove one.
            node == own || is_member(node) || (*is_live && may_remove)
        });
        Some(nodes)
    }

    pub(super) fn of(datanodes: &[DatanodeInfo]) -> Self {
        use OperationalInfo::{Decommissioned, Decommissioning};
        let mut nodes = BTreeMap::new();
        for info in datanodes.iter().filter(|it| it.datanode.address.is_some()) {
            if !matches!(info.operational, Decommissioning | Decommissioned) {
                *nodes.entry(node_of(&info.node).to_owned()).or_default() |=
                    info.liveness == LivenessInfo::Live;
            }
        }
        Self(nodes)
    }

    fn wanted(&self) -> usize {
        if self.0.len() >= VOTERS_MAX { VOTERS_MAX } else { VOTERS }
    }

    /// Members from the time before the cluster are the founder's to remove.
    fn has(&self, info: &MemberInfo) -> bool {
        info.member.has_no_address() || self.0.contains_key(node_of(&info.member.node))
    }

    /// Returns the number of serving nodes with a member that `counts`.
    fn count(&self, group: &GroupInfo, counts: fn(&MemberInfo) -> bool) -> usize {
        let members = group.members.iter().filter(|info| self.has(info) && counts(info));
        let addresses =
            members.filter(|it| !it.member.has_no_address()).map(|it| &it.member.address);
        BTreeSet::from_iter(addresses).len()
    }

    /// Returns whether a node without a member should add one.
    pub(super) fn needs(&self, group: &GroupInfo, node: &str) -> bool {
        let counts = |it: &MemberInfo| it.role == MemberRole::Voter || it.is_active == Some(true);
        self.0.contains_key(node) && self.count(group, counts) < self.wanted()
    }

    /// Returns the raft id of a member whose node has left, or that is one too many.
    pub(super) fn surplus(&self, group: &GroupInfo) -> Option<u64> {
        let is_working =
            |it: &MemberInfo| it.role == MemberRole::Voter && it.is_active == Some(true);
        let working = self.count(group, is_working);
        let possible = self.0.values().filter(|runs| **runs).count().clamp(1, self.wanted());

        let member = match group.members.iter().find(|info| !self.has(info)) {
            Some(left) => Some(left).filter(|_| working >= possible),
            None if working > self.wanted() && group.members.iter().all(is_working) => {
                group.members.iter().max_by_key(|info| (!info.is_leader, info.member.raft_id))
            }
            None => None,
        };
        member.map(|info| info.member.raft_id)
    }
}

/// Keeps the node's record on all its disks.
pub(super) struct GrowthKeeper {
    pub(super) node: Arc<JoinedNode>,
    /// The revision that was last written, and the disks that were in service then.
    pub(super) saved: (u64, Vec<Uuid>),
}

impl GrowthKeeper {
    async fn step(&mut self, set: &DiskSet) -> anyhow::Result<()> {
        let record = self.node.record.lock().clone();
        let current = (record.revision, set.working_disks().iter().map(|disk| disk.id).collect());
        if current != self.saved {
            set.share(NODE_NAME, serde_json::to_value(&record)?).await?;
            self.saved = current;
            if let Some(file) =
                set.config.peers_marker(&record.address).filter(|_| !self.node.may_found())
            {
                // Like the note of the disks, it stops nothing if it cannot be written.
                if let Err(error) = on_disk(move || write_json(&file, &record.cluster)).await {
                    tracing::warn!(
                        %error,
                        "this machine could not note its cluster. If it loses all its disks, start \
                         it with --join, or it founds a new store"
                    );
                }
            }
        }
        Ok(())
    }
}

impl DiskSet {
    /// Returns the number of nodes that are known to lack the roles OM and SCM.
    pub(super) async fn nodes_without_metadata(&self) -> Option<usize> {
        let reports = timeout(LOOK_INTERVAL, call_scm(&*self.links.scm, ListWorkers {})).await;
        let mut reports = reports.ok()?.ok()?;
        reports.retain(|report| {
            let runs = |name| report.workers.iter().any(|worker| worker.name == name);
            runs(GROWTH_WORKER) && !runs(wire::worker::OM_VOTERS_WORKER)
        });
        Some(reports.len())
    }

    /// Returns the datanodes of the cluster, or `None` if SCM does not answer soon.
    pub(super) async fn datanodes(&self) -> Option<Vec<DatanodeInfo>> {
        timeout(LOOK_INTERVAL, call_scm(&*self.links.scm, ListDatanodes {})).await.ok()?.ok()
    }
}

impl Worker for GrowthKeeper {
    type Owner = DiskSet;

    fn spec(&self, _: &DiskSet) -> Spec {
        let essential = Some("the node may not find its cluster again");
        Spec { essential, ..Spec::new(GROWTH_WORKER, "checks", LOOK_INTERVAL) }
    }

    async fn turn(&mut self, set: &Arc<DiskSet>) -> Result<Progress, Failure> {
        let step = self.step(set).await.map(|()| Progress::done(1));
        step.map_err(|error| Failure::new(Status::Retry, format!("{error:#}")))
    }
}

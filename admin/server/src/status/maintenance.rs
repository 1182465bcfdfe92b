//! Decides from the status whether a node may be stopped.
//!
//! Operators ask in two ways. `node maintenance` and `disk maintenance` need only the metadata to be
//! safe, because SCM then copies the data that depends on the node before it reports the state
//! `maintenance`. A script that calls `/minio/health/cluster?maintenance=true` stops the node
//! immediately, so the data must be safe already.
//!
//! SCM and the Raft leaders take seconds to notice that a node is down, and a script that restarts
//! one node after another is faster than that. So each check also calls the nodes directly.
//!
//! Invariants:
//! * What is unknown is not safe.
//! * An answer is never older than its question.
//! * A node in maintenance counts as stopped, even while it runs.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use admin_api::{
    ClusterStatus, DatanodeChanged, GetStatus, NodeStatus, Reason, StartMaintenance,
    StartNodeMaintenance, node_of,
};
use platform::task;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};
use wire::cluster::node::{LivenessInfo, NodeInfo, NodeState};
use wire::host::HostPort;
use wire::ids::DatanodeId;
use wire::scm::operator::{DatanodeChange, DatanodeInfo, OperationalInfo};

use super::disks::is_expected_offline;
use super::wording::metadata_of;
use super::{get, probes};
use crate::context::AdminContext;
use crate::endpoints::metadata::group::quorum_loss;
use crate::endpoints::nodes::node;
use crate::endpoints::storage::scm::{self, is_removable};
use crate::error::{ApiError, ApiResult};

/// Minimum time between two evaluations for unauthenticated callers.
const PAUSE: Duration = Duration::from_secs(1);

/// Answers the unauthenticated question whether this node may be stopped now. All callers that wait
/// share the next evaluation, so they cannot load the leaders.
#[derive(Debug)]
pub struct StopCheck {
    /// This node's internal address. A single server has none.
    address: Option<HostPort>,
    context: OnceLock<Weak<AdminContext>>,
    /// Locked while the next evaluation runs.
    last: Arc<Mutex<Option<Verdict>>>,
}

#[derive(Debug, Clone, Copy)]
struct Verdict {
    started: Instant,
    ended: Instant,
    may_stop: bool,
}

impl StopCheck {
    /// Returns the check of the node with this internal address.
    pub fn new(address: Option<HostPort>) -> Arc<Self> {
        Arc::new(Self { address, context: OnceLock::new(), last: Arc::default() })
    }

    /// Sets how the cluster is asked for its state. Until then the node may not be stopped.
    pub fn set_context(&self, context: &Arc<AdminContext>) {
        self.context.get_or_init(|| Arc::downgrade(context));
    }

    /// Returns whether all objects are known to stay readable and writable without this node.
    pub async fn may_stop(&self) -> bool {
        let context = self.context.get().and_then(Weak::upgrade);
        let Some((address, context)) = self.address.clone().zip(context) else { return false };

        let asked = Instant::now();
        let mut last = self.last.clone().lock_owned().await;
        if let Some(verdict) = last.filter(|verdict| verdict.started >= asked) {
            return verdict.may_stop;
        }

        // The task continues if the client disconnects, so that the pause always applies.
        let evaluation = task::spawn(async move {
            sleep_until(last.map_or(asked, |verdict| verdict.ended + PAUSE)).await;
            let started = Instant::now();
            let may_stop = Facts::gather(&context).await.is_ok_and(|it| it.may_stop(&address));
            *last = Some(Verdict { started, ended: Instant::now(), may_stop });
            may_stop
        });
        evaluation.await.unwrap_or(false)
    }
}

pub(super) async fn of_node(
    context: &AdminContext,
    request: StartNodeMaintenance,
) -> ApiResult<NodeStatus> {
    let found = node::find_member(context, &request.id).await?;
    if matches!(found.node.state, NodeState::Draining | NodeState::Drained) {
        let message = format!("node {} is being drained. Cancel that first", found.node.name);
        return Err(ApiError::Conflict(Reason::NodeUnavailable, message));
    }
    if !request.force && found.node.address.is_some() {
        check_metadata(context, &found.node.name, &found.node.datanodes).await?;
    }
    let change = DatanodeChange::Maintenance { until_ms: request.until_ms };
    node::take_out(context, found, change, request.force).await
}

pub(super) async fn of_disk(
    context: &AdminContext,
    request: StartMaintenance,
) -> ApiResult<DatanodeChanged> {
    if !request.force {
        let disk = scm::find_among(context, &request.id, |it| !is_removable(it)).await?;
        if disk.datanode.address.is_some() {
            check_metadata(context, node_of(&disk.node), &[disk.datanode.id]).await?;
        }
    }
    let change = DatanodeChange::Maintenance { until_ms: request.until_ms };
    scm::set(context, &request.id, change, request.force).await
}

/// Rejects maintenance for the last disks of a node, if the metadata would be unavailable without it.
async fn check_metadata(
    context: &AdminContext,
    node: &str,
    leaving: &[DatanodeId],
) -> ApiResult<()> {
    let facts = Facts::gather(context).await?;
    let stays = |disk: &DatanodeInfo| !leaving.contains(&disk.datanode.id) && is_in_use(disk);
    if facts.disks_of(node).any(stays) {
        return Ok(());
    }
    match facts.metadata_obstacle(node) {
        Some(obstacle) => Err(ApiError::Conflict(Reason::ToleranceLost, obstacle)),
        None => Ok(()),
    }
}

fn is_in_maintenance(disk: &DatanodeInfo) -> bool {
    matches!(disk.operational, OperationalInfo::EnteringMaintenance | OperationalInfo::Maintenance)
}

fn is_in_use(disk: &DatanodeInfo) -> bool {
    !is_in_maintenance(disk) && !is_removable(disk)
}

/// What a decision is based on.
pub(super) struct Facts {
    pub(super) status: ClusterStatus,
    /// The nodes that count as live in the status, but do not respond to a direct call.
    pub(super) unresponsive: BTreeSet<String>,
}

impl Facts {
    async fn gather(context: &AdminContext) -> ApiResult<Self> {
        let status = get(context, GetStatus {}).await?;
        let live = Vec::from_iter(status.nodes.iter().filter(|it| it.is_live() && it.may_store()));
        let addresses = live.iter().filter_map(|node| node.address.clone()).collect();
        let probes = probes::call(context, addresses).await;

        let is_silent = |node: &&NodeInfo| {
            node.address.as_ref().and_then(|address| probes.get(address)) == Some(&false)
        };
        let unresponsive =
            live.into_iter().filter(is_silent).map(|node| node.name.clone()).collect();
        Ok(Self { status, unresponsive })
    }

    fn disks_of(&self, node: &str) -> impl Iterator<Item = &DatanodeInfo> {
        self.status.datanodes.iter().filter(move |disk| node_of(&disk.node) == node)
    }

    /// Returns whether the node at an address may be stopped immediately.
    pub(super) fn may_stop(&self, address: &HostPort) -> bool {
        let mut nodes = self.status.nodes.iter().filter(|node| node.is_live());
        nodes.find(|node| node.address.as_ref() == Some(address)).is_some_and(|node| {
            self.metadata_obstacle(&node.name).is_none() && self.data_survives(&node.name)
        })
    }

    /// Returns why a Raft group is not known to keep its quorum without a node.
    pub(super) fn metadata_obstacle(&self, node: &str) -> Option<String> {
        let status = &self.status;

        // An OM group that is down must not prevent maintenance of the nodes that it does not use.
        let mut used = status.further_om_groups().filter(|group| group.members.contains(node));
        let is_first_known = status.om_overviews().any(|(id, _)| id.is_first())
            && status.om_group.is_some()
            && status.scm_group.is_some()
            && !status.datanodes.is_empty();
        let silent = match is_first_known {
            true => used.find(|group| group.raft.is_none()).map(|group| group.id.name()),
            false => Some("om"),
        };
        if let Some(group) = silent {
            return Some(format!(
                "the {} is not responding, so {node} may be needed. Start the nodes that are \
                 down, or force it and accept an outage",
                metadata_of(group)
            ));
        }

        let is_stopped = |name: &str| {
            name == node
                || self.unresponsive.contains(name)
                || (self.disks_of(name).any(is_in_maintenance)
                    && !self.disks_of(name).any(is_in_use))
        };
        status.raft_groups().find_map(|group| quorum_loss(group, node, is_stopped))
    }

    /// Returns whether all objects stay readable and writable without the disks of a node.
    fn data_survives(&self, node: &str) -> bool {
        let ClusterStatus { tolerance: Some(tolerance), repair: Some(repair), .. } = &self.status
        else {
            return false;
        };
        if self.unresponsive.iter().any(|name| name != node) {
            return false;
        }
        if self.disks_of(node).next().is_none() {
            return !tolerance.is_reduced;
        }

        // SCM has already made the copies for a node that is in maintenance or drained.
        let is_released =
            |disk: &DatanodeInfo| is_expected_offline(disk) && disk.containers_needing_it == 0;
        if self.disks_of(node).all(is_released) {
            // SCM still counts the copies on a disk that has just fallen silent.
            let is_silent =
                |disk: &DatanodeInfo| is_in_use(disk) && disk.liveness == LivenessInfo::Silent;
            return !self.status.datanodes.iter().any(is_silent);
        }

        // The tolerance leaves out objects with one replica, which may be on this node.
        let in_maintenance = self.status.datanodes.iter().filter(|disk| is_in_maintenance(disk));
        let stopped = in_maintenance.map(|disk| node_of(&disk.node)).chain([node]);
        repair.redundancy.single == 0
            && BTreeSet::from_iter(stopped).len() <= tolerance.stopped_nodes as usize
    }
}

//! Routes for nodes. Changing a node's state changes that of all its disks. The routes for single
//! disks are in `storage::scm`, and those that start maintenance in `status::maintenance`.

use admin_api::{
    DrainNode, GetNode, GetNodes, NodeStatus, Reason, RemoveNode, ResumeNode, Service, node_of,
};
use futures_util::try_join;
use wire::cluster::group::GroupInfo;
use wire::cluster::node::{self, ListNodes, NodeInfo, NodeState};
use wire::scm::operator::{
    DatanodeChange, DatanodeInfo, ListDatanodes, OperationalInfo, SetDatanode,
};

use crate::context::{AdminContext, with_timeout};
use crate::endpoints::metadata::group;
use crate::error::{ApiError, ApiResult};
use crate::route::Route;

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::new(list),
        Route::new(get),
        Route::new(drain),
        Route::new(resume),
        Route::new(remove),
    ]
}

/// A member of a Raft group.
struct Membership {
    group: String,
    node: String,
    is_active: bool,
}

async fn memberships(context: &AdminContext) -> ApiResult<Vec<Membership>> {
    let (om, scm, groups) = try_join!(
        group::info(context, Service::OM),
        group::info(context, Service::Scm),
        context.om_groups()
    )?;

    let mut all = Vec::new();
    for info in [om, scm] {
        all.extend(info.members.iter().map(|it| Membership {
            group: info.group.clone(),
            node: node_of(&it.member.node).to_owned(),
            is_active: it.is_active != Some(false),
        }));
    }
    for info in groups.into_iter().filter(|it| !it.id.is_first()) {
        let group = info.id.name();
        let of_node = |node| Membership { group: group.to_owned(), node, is_active: true };
        all.extend(info.record.members.into_keys().map(of_node));
    }
    Ok(all)
}

/// Returns the groups that have a member on a node. Members name their node, so if a dead node and
/// its successor have the same name, the active ones are the successor's.
fn groups_of(node: &NodeInfo, all: &[NodeInfo], members: &[Membership]) -> Vec<String> {
    let is_namesake = |other: &NodeInfo| {
        other.name == node.name
            && other.state != NodeState::Removed
            && other.is_live() != node.is_live()
    };
    let is_own = |member: &&Membership| match node.address {
        None => true,
        Some(_) if all.iter().any(is_namesake) && member.is_active != node.is_live() => false,
        Some(_) => member.node == node.name,
    };
    let mut groups = Vec::from_iter(members.iter().filter(is_own).map(|it| it.group.clone()));
    groups.dedup();
    groups
}

async fn list(context: &AdminContext, _: GetNodes) -> ApiResult<Vec<NodeStatus>> {
    let (nodes, disks) = try_join!(context.scm(ListNodes {}), context.scm(ListDatanodes {}))?;
    let members = with_timeout(memberships(context)).await.ok();

    let describe = |node: &NodeInfo| NodeStatus {
        disks: disks
            .iter()
            .filter(|it| node.datanodes.contains(&it.datanode.id))
            .cloned()
            .collect(),
        groups: members.as_ref().map(|members| groups_of(node, &nodes, members)),
        node: node.clone(),
    };
    let mut all = Vec::from_iter(nodes.iter().map(describe));
    all.sort_by(|a, b| a.node.name.cmp(&b.node.name));
    Ok(all)
}

/// Finds the node that an operator means. If several match, `prefers_live` chooses among them.
pub(crate) async fn find(
    context: &AdminContext,
    text: &str,
    prefers_live: bool,
) -> ApiResult<NodeStatus> {
    let mut found = list(context, GetNodes {}).await?;
    found.retain(|it| it.node.is_named(text));

    // A name that follows from an address stays after a move, and then another node may be there.
    let rank = |it: &NodeStatus| {
        let is_present = it.node.state != NodeState::Removed || !it.disks.is_empty();
        (it.node.name == text, is_present, it.node.is_live() == prefers_live)
    };
    let best = found.iter().map(rank).max();
    found.retain(|it| Some(rank(it)) == best);
    if found.len() > 1 && best.is_some_and(|(_, is_present, _)| is_present) {
        let ids = Vec::from_iter(found.iter().filter_map(|it| it.node.id).map(|id| id.to_string()));
        let message = format!("{text} matches several nodes. Specify one of {}", ids.join(", "));
        return Err(ApiError::Conflict(Reason::AmbiguousNode, message));
    }
    found.pop().ok_or_else(|| ApiError::NotFound(Reason::NoSuchNode, format!("node {text}")))
}

/// Finds a node whose state may be changed.
pub(crate) async fn find_member(context: &AdminContext, text: &str) -> ApiResult<NodeStatus> {
    let found = find(context, text, true).await?;
    if found.node.state == NodeState::Removed {
        let message = format!("node {} was removed from the cluster", found.node.name);
        return Err(ApiError::Conflict(Reason::NodeUnavailable, message));
    }
    Ok(found)
}

/// Returns the current status of a node that was found before.
async fn refreshed(context: &AdminContext, before: NodeStatus) -> ApiResult<NodeStatus> {
    let mut all = list(context, GetNodes {}).await?.into_iter();
    Ok(all.find(|it| it.node.id == before.node.id).unwrap_or(before))
}

async fn get(context: &AdminContext, request: GetNode) -> ApiResult<NodeStatus> {
    find(context, &request.id, true).await
}

fn is_leaving(disk: &DatanodeInfo) -> bool {
    matches!(disk.operational, OperationalInfo::Decommissioning | OperationalInfo::Decommissioned)
}

/// Changes the disks of a node that are not being drained. If SCM rejects one, those that were in
/// service before return to service.
pub(crate) async fn take_out(
    context: &AdminContext,
    node: NodeStatus,
    change: DatanodeChange,
    force: bool,
) -> ApiResult<NodeStatus> {
    let set =
        |disk: &DatanodeInfo, change| SetDatanode { datanode: disk.datanode.id, change, force };
    let disks = Vec::from_iter(node.disks.iter().filter(|disk| !is_leaving(disk)));
    for (done, disk) in disks.iter().enumerate() {
        let Err(error) = context.scm(set(disk, change)).await else { continue };
        for disk in disks[..done].iter().filter(|it| it.operational == OperationalInfo::InService) {
            context.scm(set(disk, DatanodeChange::Recommission)).await?;
        }
        return Err(error);
    }
    refreshed(context, node).await
}

async fn drain(context: &AdminContext, request: DrainNode) -> ApiResult<NodeStatus> {
    let node = find_member(context, &request.id).await?;
    take_out(context, node, DatanodeChange::Decommission, request.force).await
}

async fn resume(context: &AdminContext, request: ResumeNode) -> ApiResult<NodeStatus> {
    let found = find_member(context, &request.id).await?;

    // A disk that is being drained alone stays so when the maintenance of its node ends.
    let is_drain = matches!(found.node.state, NodeState::Draining | NodeState::Drained);
    for disk in found.disks.iter().filter(|disk| is_drain || !is_leaving(disk)) {
        let change = DatanodeChange::Recommission;
        context.scm(SetDatanode { datanode: disk.datanode.id, change, force: false }).await?;
    }
    refreshed(context, found).await
}

async fn remove(context: &AdminContext, request: RemoveNode) -> ApiResult<NodeStatus> {
    let found = find(context, &request.id, false).await?;
    let (name, conflict) = (&found.node.name, |why| Err(ApiError::Conflict(Reason::Refused, why)));
    let Some(id) = found.node.id else {
        return conflict(format!("{name} is a single server, and not a node of a cluster"));
    };

    // A node that runs stops when it is removed, and its voters with it.
    if found.node.is_live() && !found.is_empty() && !request.force {
        return conflict(format!(
            "node {name} is running, and still holds data or metadata. Run `ferrozone node drain \
             {name} --wait` first, or `ferrozone node replace {name} NEW`"
        ));
    }
    if !request.force && found.node.state != NodeState::Removed {
        check_groups_survive(context, &found).await?;
    }
    context.scm(node::RemoveNode { id, force: request.force }).await?;

    // The node that responds may be the one that is stopping.
    let node = NodeInfo { state: NodeState::Removed, datanodes: Vec::new(), ..found.node };
    Ok(NodeStatus { node, disks: Vec::new(), groups: found.groups })
}

/// Rejects the removal of a node whose voter a Raft group needs for its majority. That voter may have the
/// only copy of acknowledged changes, and could never run again. SCM checks only the containers.
async fn check_groups_survive(context: &AdminContext, found: &NodeStatus) -> ApiResult<()> {
    let name = &found.node.name;
    let needed = |what: String| {
        let message = format!(
            "{what}, so node {name} may still be needed. Start the nodes that are down. If they \
             are lost, run `ferrozone recover` first"
        );
        Err(ApiError::Conflict(Reason::ToleranceLost, message))
    };
    let Some(groups) = &found.groups else {
        return needed("the metadata service is not responding".to_owned());
    };

    let om_groups =
        context.om_groups().await?.into_iter().map(|it| (it.id.name(), Service::Om(it.id)));
    for (group, service) in om_groups.chain([("scm", Service::Scm)]) {
        let survives = |info: GroupInfo| {
            info.leader.is_some() && group::quorum_loss(&info, name, |node| node == name).is_none()
        };
        if groups.iter().any(|it| it == group)
            && !with_timeout(group::info(context, service)).await.is_ok_and(survives)
        {
            return needed(format!("the other voters of {group} do not form a quorum"));
        }
    }
    Ok(())
}

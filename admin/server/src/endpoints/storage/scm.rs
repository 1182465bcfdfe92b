//! Routes for SCM's resources: datanodes, containers, pipelines, repair.

use std::collections::BTreeSet;

use admin_api::{
    CloseContainer, DatanodeChanged, DecommissionDatanode, ForgetDatanode, GetContainer,
    GetDatanode, GetDatanodeDamage, GetDatanodeLoss, KeyList, ListContainers, Loss, Page, Reason,
    RecommissionDatanode,
};
use wire::cluster::node::LivenessInfo;
use wire::ids::{ContainerId, DatanodeId, LocalId};
use wire::limits::PAGE_MAX;
use wire::scm::ContainerState;
use wire::scm::operator::{
    self, ContainerDetails, DamageScope, DatanodeChange, DatanodeInfo, GetContainers, GetRepair,
    GetScmOverview, ListDatanodes, ListPipelines, OperationalInfo, RepairInfo, ReplicaInfo,
    SetDatanode,
};
use wire::storage::domain::SetFailureDomain;
use wire::storage::erasure::SetCoding;

use super::two_disks::{accept_two_replicas, is_pair};
use crate::context::{AdminContext, page_size};
use crate::endpoints::storage::damage;
use crate::error::{ApiError, ApiResult};
use crate::route::Route;

/// Maximum number of lost containers in a report.
const LOSS_CONTAINERS_MAX: usize = 20;
/// Maximum number of lost keys in a report.
const LOSS_KEYS_MAX: usize = 20;

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::new(AdminContext::scm::<GetScmOverview>),
        Route::new(AdminContext::scm::<ListDatanodes>),
        Route::new(AdminContext::scm::<ListPipelines>),
        Route::new(AdminContext::scm::<SetFailureDomain>),
        Route::new(AdminContext::scm::<SetCoding>),
        Route::new(get_repair),
        Route::new(get_datanode),
        Route::new(decommission),
        Route::new(recommission),
        Route::new(forget),
        Route::new(loss),
        Route::new(damaged_keys),
        Route::new(list_containers),
        Route::new(get_container),
        Route::new(close_container),
    ]
}

/// Returns the state of repair. On a server with two disks, two replicas count as enough.
pub(crate) async fn get_repair(
    context: &AdminContext,
    request: GetRepair,
) -> ApiResult<RepairInfo> {
    let mut repair = context.scm(request).await?;
    if is_pair(context).await? {
        repair.under_replicated = repair.under_replicated.min(repair.redundancy.below_two);
    }
    Ok(repair)
}

async fn get_datanode(context: &AdminContext, request: GetDatanode) -> ApiResult<DatanodeInfo> {
    find(context, &request.id).await
}

/// Finds a datanode by its id, the prefix of its id, or the name of its node.
async fn find(context: &AdminContext, text: &str) -> ApiResult<DatanodeInfo> {
    find_among(context, text, |_| true).await
}

/// Finds a datanode like `find`. If several have the name, takes the only one that `prefer`
/// accepts. This happens when a wiped machine registers again with its old name and a new id.
pub(crate) async fn find_among(
    context: &AdminContext,
    text: &str,
    prefer: impl Fn(&DatanodeInfo) -> bool,
) -> ApiResult<DatanodeInfo> {
    /// Minimum length of an id prefix. A shorter one is probably a typo.
    const ID_LETTERS_MIN: usize = 4;

    let all = context.scm(ListDatanodes {}).await?;
    let of_name: Vec<&DatanodeInfo> = all.iter().filter(|datanode| datanode.node == text).collect();
    let by_id = |datanode: &&DatanodeInfo| {
        text.len() >= ID_LETTERS_MIN
            && datanode.datanode.id.to_string().starts_with(&text.to_lowercase())
    };
    let found = if of_name.is_empty() { all.iter().filter(by_id).collect() } else { of_name };

    let preferred: Vec<&&DatanodeInfo> = found.iter().filter(|datanode| prefer(datanode)).collect();
    match (found.as_slice(), preferred.as_slice()) {
        ([one], _) => Ok((*one).clone()),
        (_, [one]) => Ok((**one).clone()),
        ([], _) => Err(ApiError::NotFound(Reason::NoSuchDatanode, format!("datanode {text}"))),
        (several, _) => {
            let ids: Vec<String> = several.iter().map(|one| one.datanode.id.to_string()).collect();
            Err(ApiError::Conflict(
                Reason::AmbiguousDatanode,
                format!("{text} matches several datanodes. Specify one of {}", ids.join(", ")),
            ))
        }
    }
}

pub(crate) async fn set(
    context: &AdminContext,
    id: &str,
    change: DatanodeChange,
    force: bool,
) -> ApiResult<DatanodeChanged> {
    let is_preferred =
        |datanode: &DatanodeInfo| is_removable(datanode) == (change == DatanodeChange::Forget);
    let datanode = find_among(context, id, is_preferred).await?.datanode.id;
    context.scm(SetDatanode { datanode, change, force }).await?;
    Ok(DatanodeChanged { datanode })
}

async fn decommission(
    context: &AdminContext,
    request: DecommissionDatanode,
) -> ApiResult<DatanodeChanged> {
    set(context, &request.id, DatanodeChange::Decommission, request.force).await
}

async fn recommission(
    context: &AdminContext,
    request: RecommissionDatanode,
) -> ApiResult<DatanodeChanged> {
    set(context, &request.id, DatanodeChange::Recommission, false).await
}

/// Returns whether a datanode could be forgotten.
pub(crate) fn is_removable(datanode: &DatanodeInfo) -> bool {
    datanode.liveness == LivenessInfo::Dead
        || datanode.operational == OperationalInfo::Decommissioned
}

async fn forget(context: &AdminContext, request: ForgetDatanode) -> ApiResult<DatanodeChanged> {
    set(context, &request.id, DatanodeChange::Forget, request.force).await
}

/// Returns what would be lost with a datanode: containers without another readable replica, and
/// some of their keys.
async fn loss(context: &AdminContext, request: GetDatanodeLoss) -> ApiResult<Loss> {
    let datanode = find_among(context, &request.id, is_removable).await?.datanode.id;
    let mut loss = Loss { containers: 0, named: Vec::new(), keys: Vec::new(), more_keys: false };
    let mut after = ContainerId(0);
    loop {
        let request = operator::ListContainers {
            after,
            max: PAGE_MAX,
            state: None,
            datanode: Some(datanode),
            health: None,
        };
        let page = context.scm(request).await?;

        for container in page.iter().filter(|container| has_only_replica_on(container, datanode)) {
            loss.containers += 1;
            if loss.named.len() < LOSS_CONTAINERS_MAX {
                loss.named.push(container.container);
                add_keys(context, container.container, &mut loss).await?;
            } else {
                loss.more_keys = true;
            }
        }

        match page.last() {
            Some(last) if page.len() == PAGE_MAX as usize => after = last.container,
            _ => return Ok(loss),
        }
    }
}

/// Returns the first keys whose damage blocks the decommissioning of a datanode.
async fn damaged_keys(context: &AdminContext, request: GetDatanodeDamage) -> ApiResult<KeyList> {
    let datanode = find(context, &request.id).await?.datanode.id;
    let mut keys =
        damage::keys(context, DamageScope::Needing(datanode), LOSS_KEYS_MAX, &[]).await?;
    keys.truncate(LOSS_KEYS_MAX);
    Ok(keys)
}

/// Rejects a request for three replicas if the cluster has too few datanodes for them.
pub(crate) async fn check_three_datanodes(context: &AdminContext) -> ApiResult<()> {
    let all = context.scm(ListDatanodes {}).await?;
    let is_usable = |datanode: &&DatanodeInfo| {
        datanode.operational == OperationalInfo::InService
            && datanode.liveness != LivenessInfo::Dead
    };
    match all.iter().filter(is_usable).count() {
        3.. => Ok(()),
        2 if is_pair(context).await? => Ok(()),
        usable => Err(ApiError::Conflict(
            Reason::TooFewDatanodes,
            format!(
                "three replicas need three datanodes, but this cluster has {usable} in service, so \
             nothing was changed. Add or start datanodes first: `ferrozone disk list` \
             shows them"
            ),
        )),
    }
}

fn has_only_replica_on(container: &ContainerDetails, datanode: DatanodeId) -> bool {
    let is_gone = matches!(container.state, ContainerState::Deleting | ContainerState::Deleted);
    let is_valid = |replica: &&ReplicaInfo| replica.state == "valid";
    let is_readable = |replica: &ReplicaInfo| {
        !replica.is_unhealthy
            && matches!(
                replica.liveness,
                LivenessInfo::Live | LivenessInfo::Silent | LivenessInfo::Stale
            )
    };

    let valid = container.replicas.iter().filter(is_valid);
    let is_there = valid.clone().any(|replica| replica.datanode == datanode);
    let others = valid.filter(|replica| replica.datanode != datanode && is_readable(replica));
    !is_gone && is_there && ReplicaInfo::count_distinct(others) < container.replication.needed()
}

async fn add_keys(
    context: &AdminContext,
    container: ContainerId,
    loss: &mut Loss,
) -> ApiResult<()> {
    let remaining = LOSS_KEYS_MAX.saturating_sub(loss.keys.len());
    if remaining == 0 {
        loss.more_keys = true;
        return Ok(());
    }

    let request =
        wire::om::operator::ListContainerKeys { container, after: LocalId(0), max: PAGE_MAX };
    let keys = match context.om(request).await {
        // The group may have been lost together with the datanode.
        Err(_) if !container.group().is_first() => {
            loss.more_keys = true;
            return Ok(());
        }
        keys => keys?,
    };
    let named: BTreeSet<String> = keys
        .blocks
        .into_iter()
        .filter(|block| !block.is_freed)
        .filter_map(|block| Some(format!("{}/{}", block.bucket?, block.key?)))
        .collect();
    loss.more_keys |= keys.is_truncated || named.len() > remaining;
    loss.keys.extend(named.into_iter().take(remaining));
    Ok(())
}

async fn list_containers(
    context: &AdminContext,
    request: ListContainers,
) -> ApiResult<Page<ContainerDetails>> {
    let ListContainers { after, max, state, datanode, health } = request;
    let (after, max) = (after.unwrap_or_default(), page_size(max));
    let is_pair = is_pair(context).await?;
    let by_scm = health.filter(|_| !is_pair);
    let request = operator::ListContainers { after, max, state, datanode, health: by_scm };
    let mut items = context.scm(request).await?;
    let is_full = items.len() >= max as usize;
    let next = items.last().map(|last| last.container.0.to_string()).filter(|_| is_full);

    if is_pair {
        items.iter_mut().for_each(accept_two_replicas);
        items.retain(|item| health.is_none_or(|health| item.health.contains(&health)));
    }
    Ok(Page { items, next })
}

async fn get_container(
    context: &AdminContext,
    request: GetContainer,
) -> ApiResult<ContainerDetails> {
    let id = request.id;
    let mut found = context.scm(GetContainers { containers: vec![id] }).await?;
    if is_pair(context).await? {
        found.iter_mut().for_each(accept_two_replicas);
    }
    found
        .into_iter()
        .next()
        .ok_or_else(|| ApiError::NotFound(Reason::NoSuchContainer, format!("container {id}")))
}

async fn close_container(context: &AdminContext, request: CloseContainer) -> ApiResult<()> {
    context.scm(operator::CloseContainer { container: request.id }).await
}

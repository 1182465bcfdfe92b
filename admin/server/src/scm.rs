//! Routes for SCM's resources: datanodes, containers, pipelines, repair.

use std::collections::BTreeSet;

use admin_api::{
    CloseContainer, DatanodeChanged, DecommissionDatanode, ForgetDatanode, GetContainer,
    GetDatanode, GetDatanodeDamage, GetDatanodeLoss, KeyList, ListContainers, Loss, Page,
    RaiseReplication, RecommissionDatanode, StartMaintenance,
};
use wire::ids::{ContainerId, DatanodeId, LocalId};
use wire::operator::{
    self, ContainerDetails, DamageScope, DatanodeInfo, DatanodeWish, GetContainers, GetRepair,
    GetScmOverview, ListDatanodes, ListPipelines, LivenessInfo, OperationalInfo, PAGE_MAX, Raised,
    ReplicaInfo, SetDatanode,
};
use wire::scm::ContainerState;

use crate::api::{Operators, page_size};
use crate::damage;
use crate::error::{ApiError, ApiResult};
use crate::routes::Route;

/// Maximum number of lost containers that are named.
const LOSS_CONTAINERS_MAX: usize = 20;
/// Maximum number of lost keys that are named.
const LOSS_KEYS_MAX: usize = 20;

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::new(Operators::scm::<GetScmOverview>),
        Route::new(Operators::scm::<ListDatanodes>),
        Route::new(Operators::scm::<ListPipelines>),
        Route::new(Operators::scm::<GetRepair>),
        Route::new(get_datanode),
        Route::new(decommission),
        Route::new(maintenance),
        Route::new(recommission),
        Route::new(forget),
        Route::new(loss),
        Route::new(damaged_keys),
        Route::new(list_containers),
        Route::new(get_container),
        Route::new(close_container),
        Route::new(raise),
    ]
}

async fn get_datanode(operators: &Operators, request: GetDatanode) -> ApiResult<DatanodeInfo> {
    find(operators, &request.id).await
}

/// Finds a datanode by its id, the beginning of its id, or the name of its node.
async fn find(operators: &Operators, text: &str) -> ApiResult<DatanodeInfo> {
    find_among(operators, text, |_| true).await
}

/// Finds a datanode like `find`. If several have the name, takes the only one that is `meant`. This
/// happens when a wiped machine registers again with its old name and a new id.
async fn find_among(
    operators: &Operators,
    text: &str,
    meant: impl Fn(&DatanodeInfo) -> bool,
) -> ApiResult<DatanodeInfo> {
    /// Minimum length of the beginning of an id. Shorter text is probably a typing error.
    const ID_LETTERS_MIN: usize = 4;

    let all = operators.scm(ListDatanodes {}).await?;
    let of_name: Vec<&DatanodeInfo> = all.iter().filter(|datanode| datanode.node == text).collect();
    let by_id = |datanode: &&DatanodeInfo| {
        text.len() >= ID_LETTERS_MIN
            && datanode.datanode.id.to_string().starts_with(&text.to_lowercase())
    };
    let found = if of_name.is_empty() { all.iter().filter(by_id).collect() } else { of_name };
    let those_meant: Vec<&&DatanodeInfo> =
        found.iter().filter(|datanode| meant(datanode)).collect();
    match (found.as_slice(), those_meant.as_slice()) {
        ([one], _) => Ok((*one).clone()),
        (_, [one]) => Ok((**one).clone()),
        ([], _) => Err(ApiError::NotFound(format!("datanode {text}"))),
        (several, _) => {
            let ids: Vec<String> = several.iter().map(|one| one.datanode.id.to_string()).collect();
            Err(ApiError::Conflict(format!(
                "{text} is the name of several datanodes: name one of {}",
                ids.join(", ")
            )))
        }
    }
}

async fn set(
    operators: &Operators,
    id: &str,
    wish: DatanodeWish,
    force: bool,
) -> ApiResult<DatanodeChanged> {
    let is_meant = |datanode: &DatanodeInfo| may_go(datanode) == (wish == DatanodeWish::Forget);
    let datanode = find_among(operators, id, is_meant).await?.datanode.id;
    operators.scm(SetDatanode { datanode, wish, force }).await?;
    Ok(DatanodeChanged { datanode })
}

async fn decommission(
    operators: &Operators,
    request: DecommissionDatanode,
) -> ApiResult<DatanodeChanged> {
    set(operators, &request.id, DatanodeWish::Decommission, request.force).await
}

async fn maintenance(
    operators: &Operators,
    request: StartMaintenance,
) -> ApiResult<DatanodeChanged> {
    let wish = DatanodeWish::Maintenance { until_ms: request.until_ms };
    set(operators, &request.id, wish, request.force).await
}

async fn recommission(
    operators: &Operators,
    request: RecommissionDatanode,
) -> ApiResult<DatanodeChanged> {
    set(operators, &request.id, DatanodeWish::Recommission, false).await
}

/// Returns whether a datanode could be forgotten.
fn may_go(datanode: &DatanodeInfo) -> bool {
    datanode.liveness == LivenessInfo::Dead
        || datanode.operational == OperationalInfo::Decommissioned
}

async fn forget(operators: &Operators, request: ForgetDatanode) -> ApiResult<DatanodeChanged> {
    set(operators, &request.id, DatanodeWish::Forget, request.force).await
}

/// Returns what would be lost with a datanode: containers without another readable replica, and
/// some of their keys.
async fn loss(operators: &Operators, request: GetDatanodeLoss) -> ApiResult<Loss> {
    let datanode = find_among(operators, &request.id, may_go).await?.datanode.id;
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
        let page = operators.scm(request).await?;
        for container in page.iter().filter(|container| lies_only_there(container, datanode)) {
            loss.containers += 1;
            if loss.named.len() < LOSS_CONTAINERS_MAX {
                loss.named.push(container.container);
                add_keys(operators, container.container, &mut loss).await?;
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

/// Returns the first keys whose damage keeps a datanode from leaving.
async fn damaged_keys(operators: &Operators, request: GetDatanodeDamage) -> ApiResult<KeyList> {
    let datanode = find(operators, &request.id).await?.datanode.id;
    let mut keys = damage::keys(operators, DamageScope::Needing(datanode), LOSS_KEYS_MAX).await?;
    keys.truncate(LOSS_KEYS_MAX);
    Ok(keys)
}

/// Refuses a request for three replicas if the cluster has too few datanodes for them.
pub(crate) async fn check_three_datanodes(operators: &Operators) -> ApiResult<()> {
    let all = operators.scm(ListDatanodes {}).await?;
    let is_usable = |datanode: &&DatanodeInfo| {
        datanode.operational == OperationalInfo::InService
            && datanode.liveness != LivenessInfo::Dead
    };
    match all.iter().filter(is_usable).count() {
        3.. => Ok(()),
        usable => Err(ApiError::Conflict(format!(
            "three replicas need three datanodes, but this cluster has {usable} in service, so \
             nothing was changed. Add or start datanodes first: `ferrozone admin datanode list` \
             shows them"
        ))),
    }
}

fn lies_only_there(container: &ContainerDetails, datanode: DatanodeId) -> bool {
    let is_gone = matches!(container.state, ContainerState::Deleting | ContainerState::Deleted);
    let is_valid = |replica: &&ReplicaInfo| replica.state == "valid";
    let is_readable = |replica: &ReplicaInfo| {
        !replica.is_unhealthy
            && matches!(
                replica.liveness,
                LivenessInfo::Live | LivenessInfo::Silent | LivenessInfo::Stale
            )
    };
    let mut valid = container.replicas.iter().filter(is_valid);
    let is_there =
        container.replicas.iter().filter(is_valid).any(|replica| replica.datanode == datanode);
    !is_gone
        && is_there
        && !valid.any(|replica| replica.datanode != datanode && is_readable(replica))
}

async fn add_keys(operators: &Operators, container: ContainerId, loss: &mut Loss) -> ApiResult<()> {
    let room = LOSS_KEYS_MAX.saturating_sub(loss.keys.len());
    if room == 0 {
        loss.more_keys = true;
        return Ok(());
    }
    let request = operator::ListContainerKeys { container, after: LocalId(0), max: PAGE_MAX };
    let keys = operators.om(request).await?;
    let named: BTreeSet<String> = keys
        .blocks
        .into_iter()
        .filter(|block| !block.is_freed)
        .filter_map(|block| Some(format!("{}/{}", block.bucket?, block.key?)))
        .collect();
    loss.more_keys |= keys.is_truncated || named.len() > room;
    loss.keys.extend(named.into_iter().take(room));
    Ok(())
}

async fn list_containers(
    operators: &Operators,
    request: ListContainers,
) -> ApiResult<Page<ContainerDetails>> {
    let ListContainers { after, max, state, datanode, health } = request;
    let (after, max) = (after.unwrap_or_default(), page_size(max));
    let request = operator::ListContainers { after, max, state, datanode, health };
    let items = operators.scm(request).await?;
    let is_full = items.len() >= max as usize;
    let next = items.last().map(|last| last.container.0.to_string()).filter(|_| is_full);
    Ok(Page { items, next })
}

async fn get_container(
    operators: &Operators,
    request: GetContainer,
) -> ApiResult<ContainerDetails> {
    let id = request.id;
    let found = operators.scm(GetContainers { containers: vec![id] }).await?;
    found.into_iter().next().ok_or_else(|| ApiError::NotFound(format!("container {id}")))
}

async fn close_container(operators: &Operators, request: CloseContainer) -> ApiResult<()> {
    operators.scm(operator::CloseContainer { container: request.id }).await
}

async fn raise(operators: &Operators, request: RaiseReplication) -> ApiResult<Raised> {
    let max = request.max.unwrap_or(PAGE_MAX).clamp(1, PAGE_MAX);
    check_three_datanodes(operators).await?;
    operators.scm(operator::RaiseReplication { after: request.after, max }).await
}

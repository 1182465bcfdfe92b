//! Leads all nodes through a rotation of the cluster key.
//!
//! Invariants:
//! * Every rotation ends with a key that it has generated itself. One that it finds prepared may be
//!   on a stolen disk.
//! * Each step begins at the same node, which therefore decides between two rotations at once.
//!
//! Not here: the phases ([`wire::key_rotation`]), a node's step (`node`), the reasons
//! (docs/design/0055).

use std::collections::BTreeMap;
use std::time::Duration;

use admin_api::{Problem, ProblemCode, Reason, RotateClusterKey, RotatedClusterKey, Service};
use client::service::call_node;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};
use wire::group::MemberRole;
use wire::host::HostPort;
use wire::join::Fingerprint;
use wire::key_rotation::{AdvanceKey, GetKeyState, KeyId, KeyPhase, KeyState, NextKeys};
use wire::node::{ListNodes, NodeInfo, RemoveNode};
use wire::om::OmGroupInfo;
use wire::recovery::NodeCall;
use wire::status::{Failure, Status};
use wire::upgrade::{ListProcesses, ProcessInfo};

use crate::api::AdminContext;
use crate::caller::actor;
use crate::error::{ApiError, ApiResult};
use crate::routes::Route;
use crate::wording::warning;
use crate::{group, upgrade};

/// How long a node may take for a step. It syncs a file on each of its disks.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);
/// How long calls that were signed with the old key get to arrive.
const SETTLE_DELAY: Duration = Duration::from_secs(1);

/// The secrets that a stolen disk has given away for good, and how to replace them.
const STILL_KNOWN: [&str; 4] = [
    "Root's secret: restart one node with new FERROZONE_ROOT_USER and \
     FERROZONE_ROOT_PASSWORD. Until then, only commands on a node make join tokens.",
    "The secrets of access keys: `ferrozone admin key create` and `ferrozone admin key delete`. \
     If a provisioning file declares them, change that. Also look for users, keys and policies that \
     you have not made.",
    "The secrets and URLs of targets: change them at the other end, then `ferrozone admin target \
     set`.",
    "Encryption keys: `ferrozone admin encryption-key rotate KEY`, also for aws/s3. That protects \
     new objects. To protect an old one, write it again.",
];
const SHARED_SECRET: &str = "The secret of --peers, if the thief or a node that you distrust has it. \
     It admits machines, so change it on all other nodes, and then rotate again.";

/// The part of a rotation that only a node can do.
pub trait KeyIssuer: Send + Sync {
    /// Returns the cluster's present fingerprint. A single server has none.
    fn fingerprint(&self) -> Option<Fingerprint>;

    /// Generates the keys of a rotation, or says why it cannot.
    fn generate(&self, generation: u64) -> Result<NextKeys, String>;

    /// Returns whether root has the same secret as at the last rotation.
    fn is_root_exposed(&self) -> bool;

    /// Returns whether the secret of `--peers` admits machines.
    fn has_shared_secret(&self) -> bool;
}

/// The names of nodes by their addresses. A single server has no address.
type Nodes = BTreeMap<Option<HostPort>, String>;

pub(crate) fn routes() -> Vec<Route> {
    vec![Route::new(rotate)]
}

async fn rotate(context: &AdminContext, request: RotateClusterKey) -> ApiResult<RotatedClusterKey> {
    let issuer = context.key_issuer.get().ok_or_else(|| stopped("this process has no node"))?;
    let (nodes, left_out) = choose_nodes(context, &request.without).await?;

    // A node that has switched to a key cannot go back, so an earlier rotation is completed first.
    let states = call_all(context, &nodes, GetKeyState {}).await?;
    let newest = states.iter().max().expect("this node is one of them");
    if states.iter().any(|it| it.phase == KeyPhase::Switched || it.key != newest.key) {
        switch_and_settle(context, &nodes, newest.key).await?;
    }

    let used = |state: &KeyState| state.next.map_or(state.generation, |(number, _)| number);
    let generation = states.iter().map(used).max().unwrap_or(0).saturating_add(1);
    let keys = issuer.generate(generation).map_err(|why| stopped(&why))?;
    let id = KeyId::of(&keys.key);
    advance(context, &nodes, AdvanceKey::Prepare(newest.key, keys)).await?;

    // No node is admitted from here on, but one may have been since they were listed.
    let (now, _) = choose_nodes(context, &request.without).await?;
    if now.keys().any(|address| !nodes.contains_key(address)) {
        return Err(stopped("a node has joined meanwhile"));
    }
    switch_and_settle(context, &nodes, id).await?;

    if let Err(error) = forget_locked_out(context, &left_out).await {
        tracing::warn!(%error, "the next rotation needs the same --without");
    }

    let without = Vec::from_iter(left_out.into_values());
    tracing::info!(actor = actor(), generation, ?without, "the cluster key was rotated");
    let fingerprint = issuer.fingerprint().map(|it| it.to_string());
    let still_known =
        issuer.has_shared_secret().then_some(SHARED_SECRET).into_iter().chain(STILL_KNOWN);
    // A node chooses its name, so only the address says who has the key.
    let named =
        nodes.into_iter().filter_map(|(address, name)| Some(format!("{name} at {}", address?)));
    Ok(RotatedClusterKey {
        still_known: still_known.map(str::to_owned).collect(),
        nodes: named.collect(),
        without,
        fingerprint,
    })
}

async fn switch_and_settle(context: &AdminContext, nodes: &Nodes, key: KeyId) -> ApiResult<()> {
    advance(context, nodes, AdvanceKey::Switch(key)).await?;
    sleep(SETTLE_DELAY).await;
    advance(context, nodes, AdvanceKey::Settle(key)).await
}

/// Has the first node take a step, and then all others.
async fn advance(context: &AdminContext, nodes: &Nodes, step: AdvanceKey) -> ApiResult<()> {
    let mut others = nodes.clone();
    call_all(context, &others.pop_first().into_iter().collect(), step.clone()).await?;
    call_all(context, &others, step).await.map(drop)
}

/// Calls nodes at once. Fails unless all of them answer.
async fn call_all<C: NodeCall + Clone>(
    context: &AdminContext,
    nodes: &Nodes,
    request: C,
) -> ApiResult<Vec<C::Reply>> {
    let connect = context.nodes.get().ok_or_else(|| stopped("this process has no node"))?;
    let mut calls = Vec::new();
    for address in nodes.keys() {
        let (service, request) = (connect(address.clone()), request.clone());
        calls.push(async move { timeout(STEP_TIMEOUT, call_node(&*service, request)).await });
    }

    let (mut replies, mut failures) = (Vec::new(), Vec::new());
    for (name, outcome) in nodes.values().zip(join_all(calls).await) {
        match outcome {
            Ok(Ok(reply)) => replies.push(reply),
            Ok(Err(failure)) => failures.push(format!("{name}: {}", failure.message)),
            Err(_) => failures.push(format!("{name}: no answer in time")),
        }
    }
    if failures.is_empty() { Ok(replies) } else { Err(stopped(&failures.join("; "))) }
}

fn stopped(why: &str) -> ApiError {
    let message = format!(
        "the old key may still be accepted, because the rotation has stopped ({why}). Run it \
         again, on a node. If a node is lost or away, leave it out by --without NODE"
    );
    ApiError::Failed { service: "a node", failure: Failure::new(Status::Retry, message) }
}

/// Returns the records of the gateways, and of the nodes that were admitted but have not started.
async fn nodes_without_disks(context: &AdminContext) -> ApiResult<Vec<NodeInfo>> {
    let mut records = context.scm(ListNodes {}).await?;
    records.retain(|record| record.datanodes.is_empty());
    Ok(records)
}

/// Removes the records of the nodes that were left out and hold no data. They must join again.
async fn forget_locked_out(
    context: &AdminContext,
    left_out: &BTreeMap<HostPort, String>,
) -> ApiResult<()> {
    if left_out.is_empty() {
        return Ok(());
    }
    for NodeInfo { id, address, .. } in nodes_without_disks(context).await? {
        if left_out.contains_key(&address) {
            context.scm(RemoveNode { id }).await?;
        }
    }
    Ok(())
}

/// Returns the nodes that get the key, and the others.
async fn choose_nodes(
    context: &AdminContext,
    without: &[String],
) -> ApiResult<(Nodes, BTreeMap<HostPort, String>)> {
    let Some(own) = context.token_issuer.get().map(|issuer| &issuer.address) else {
        return match without.first() {
            Some(name) => Err(ApiError::NotFound(Reason::NoSuchNode, format!("node {name}"))),
            None => Ok(([(None, "the server".to_owned())].into(), BTreeMap::new())),
        };
    };

    let groups = context.om_groups().await?;
    let mut nodes = upgrade::expected_nodes(context, &groups).await?;
    let processes = context.scm(ListProcesses {}).await?.into_iter();
    nodes.extend(processes.filter_map(|process| Some((process.address?, process.node))));
    // The others were listed above, unless they are decommissioned.
    let records = nodes_without_disks(context).await?.into_iter();
    nodes.extend(records.map(|record| (record.address, record.name)));
    nodes.entry(own.clone()).or_insert_with(|| own.to_string());
    // Datanodes and members have the name of their disk after that of their node.
    nodes.values_mut().for_each(|name| name.truncate(name.find(":/").unwrap_or(name.len())));

    let means = |word: &String, (address, name): (&HostPort, &String)| {
        word == name || word == address.as_str()
    };
    if let Some(word) = without.iter().find(|word| !nodes.iter().any(|node| means(word, node))) {
        return Err(ApiError::NotFound(Reason::NoSuchNode, format!("node {word}")));
    }
    let (left_out, nodes): (BTreeMap<_, _>, BTreeMap<_, _>) = (nodes.into_iter())
        .partition(|(address, name)| without.iter().any(|word| means(word, (address, name))));
    if left_out.contains_key(own) {
        let message = "a node cannot leave itself out: run this on another one";
        return Err(ApiError::BadRequest(message.to_owned()));
    }
    if !left_out.is_empty() {
        check_majorities(context, &groups, &left_out).await?;
    }

    let nodes = nodes.into_iter().map(|(address, name)| (Some(address), name));
    Ok((nodes.collect(), left_out))
}

/// Refuses to lock out nodes without which a group has no leader. Nobody could admit them again.
async fn check_majorities(
    context: &AdminContext,
    groups: &[OmGroupInfo],
    left_out: &BTreeMap<HostPort, String>,
) -> ApiResult<()> {
    let mut voters = Vec::new();
    for (name, service) in [("om", Service::OM), ("scm", Service::Scm)] {
        let members = group::info(context, service).await?.members.into_iter();
        let members = members.filter(|info| info.role == MemberRole::Voter);
        voters.push((name, Vec::from_iter(members.map(|info| info.member.address))));
    }
    let reported = groups.iter().filter(|group| !group.record.members.is_empty());
    voters.extend(reported.map(|it| (it.id.name(), it.record.members.values().cloned().collect())));

    for (group, addresses) in voters {
        if 2 * addresses.iter().filter(|it| left_out.contains_key(it)).count() >= addresses.len() {
            let message = format!(
                "{group} would lose its majority without these nodes, and nothing was changed. \
                 Start them, or replace them first"
            );
            return Err(ApiError::Conflict(Reason::ToleranceLost, message));
        }
    }
    Ok(())
}

/// Returns a problem if a node accepts two keys.
pub(crate) fn problem(processes: &[ProcessInfo]) -> Option<Problem> {
    processes.iter().any(|process| process.is_rotating_key).then(|| {
        warning(
            ProblemCode::KeyRotationUnfinished,
            "a rotation of the cluster key has not ended, so the old key is still accepted",
            "if this lasts, run it again: ferrozone cluster rotate-key",
        )
    })
}

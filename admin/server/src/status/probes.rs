//! Calls nodes directly, to tell one that is down from one that only cannot reach the leaders.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use admin_api::{ClusterStatus, ProblemCode};
use futures_util::future::join_all;
use rpc::service::call_node;
use tokio::time::timeout;
use wire::cluster::node::NodeState;
use wire::cluster::recovery::SurveyNode;
use wire::host::HostPort;

use crate::context::AdminContext;

/// How long a node gets to respond to a direct call.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether nodes have responded, by their internal address.
pub(super) type Probes = BTreeMap<HostPort, bool>;

/// Calls the nodes that a leader cannot reach. If a Raft group has no leader, calls all its nodes.
pub(super) async fn call_suspects(context: &AdminContext, status: &ClusterStatus) -> Probes {
    let silent = status.nodes.iter().filter(|it| it.state != NodeState::Removed && !it.is_live());
    let mut suspects: BTreeSet<&HostPort> = silent.filter_map(|it| it.address.as_ref()).collect();

    let is_leaderless = status.problems.iter().any(|it| it.code == ProblemCode::ServiceSilent);
    for group in status.raft_groups() {
        let members = group.members.iter().filter(|info| !info.member.has_no_address());
        let missed = members.filter(|info| is_leaderless || info.is_active != Some(true));
        suspects.extend(missed.map(|info| &info.member.address));
    }
    let suspects = suspects.into_iter().cloned().collect();
    call(context, suspects).await
}

/// Calls the nodes at these addresses concurrently.
pub(super) async fn call(context: &AdminContext, addresses: BTreeSet<HostPort>) -> Probes {
    let probes = Vec::from_iter(addresses.into_iter().map(|address| responds(context, address)));
    join_all(probes).await.into_iter().flatten().collect()
}

async fn responds(context: &AdminContext, address: HostPort) -> Option<(HostPort, bool)> {
    let node = context.nodes.get()?(Some(address.clone()));
    let survey = timeout(PROBE_TIMEOUT, call_node(&*node, SurveyNode { caller: None })).await;

    // Another process may respond. A single server that was restored from a cluster's backup has no
    // network, and handles every call itself.
    let responder = survey.ok().and_then(Result::ok).and_then(|survey| survey.identity);
    let is_there = responder.is_some_and(|process| process.address == address);
    Some((address, is_there))
}

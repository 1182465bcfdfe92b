//! The operator's procedures that change the nodes of a cluster or their keys. Clients and other
//! faults continue meanwhile.
//!
//! ```text
//!   drain        decommission -> its voters move -> wipe -> forget -> join again
//!   lose         wipe -> forget -> join again, or wipe -> join again -> forget
//!   rotate_key   [stop a node] -> rotate, until it succeeds -> [that node fetches the new key]
//! ```
//!
//! The operator follows the manual, and repeats calls that fail. A machine keeps its name and
//! address, so messages to its former replicas reach the new ones.
//!
//! Invariants:
//! * Only one procedure runs at a time.
//! * A node is wiped only if every container and all groups survive that.
//!
//! Not here: the check that the voters are complete in the end (`audit`).

use std::rc::Rc;
use std::time::Duration;

use admin_api::{DecommissionDatanode, ForgetDatanode, RevokeJoinTokens, RotateClusterKey};
use client::service::call_scm;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::time::{Instant, sleep};
use wire::operator::{ListDatanodes, OperationalInfo};

use super::disks::{groups_survive, survives};
use super::recommission;
use crate::cluster::CrashKind;
use crate::run::Run;
use crate::seed::millis;
use crate::shape::{NodeIndex, name_of_node};

/// Pause between two attempts of the operator.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long the operator waits for a decommission before cancelling it.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the operator waits for a node before restarting it.
const START_TIMEOUT: Duration = Duration::from_secs(40);

/// Lets the late nodes join, unless they have.
pub(crate) fn add_late_nodes(run: &Run) {
    if !run.has_added_late_nodes.replace(true) {
        run.cluster.shape.late_nodes.iter().for_each(|node| run.cluster.release(*node));
    }
}

/// Starts a procedure for a node in the background, unless one is in progress.
pub(super) fn begin(
    run: &Rc<Run>,
    node: NodeIndex,
    procedure: impl AsyncFnOnce(&Run, NodeIndex, &mut ChaCha8Rng) + 'static,
    rng: &mut ChaCha8Rng,
) {
    if run.cluster.is_held(node) || run.has_procedure.replace(true) {
        return;
    }
    let (run, mut rng) = (run.clone(), ChaCha8Rng::from_rng(rng));
    tokio::task::spawn_local(async move {
        procedure(&run, node, &mut rng).await;
        run.trace.line(format!("the procedure for node {node} has ended"));
        run.has_procedure.set(false);
    });
}

/// Decommissions a node and replaces it with an empty one. Cancels that if SCM rejects it or cannot
/// complete it.
pub(super) async fn drain(run: &Run, node: NodeIndex, _: &mut ChaCha8Rng) {
    let (cluster, deadline) = (&run.cluster, Instant::now() + DRAIN_TIMEOUT);
    let datanodes = cluster.registry().datanodes_on(node);
    let mut is_accepted = true;
    for id in &datanodes {
        let request = DecommissionDatanode { id: id.to_string(), force: false };
        is_accepted &= cluster.admin(request).await.is_ok();
    }

    while is_accepted && Instant::now() < deadline {
        sleep(RETRY_INTERVAL).await;
        if is_drained(run, node).await && survives(run, &cluster.shape.disks_of(node)).await {
            cluster.wipe(node);
            forget_lost_datanodes(run).await;
            run.procedures.borrow_mut().drains += 1;
            return join_again(run, node).await;
        }
    }
    for id in datanodes {
        recommission(run, id).await;
    }
}

/// Returns whether all datanodes of a node are decommissioned, and no group has a member there.
async fn is_drained(run: &Run, node: NodeIndex) -> bool {
    let registry = run.cluster.registry();
    for group in run.cluster.shape.raft_groups() {
        let Some((_, leader)) = registry.leader(group).await else { return false };
        if leader.members.iter().any(|info| info.member.is_on(&name_of_node(node))) {
            return false;
        }
    }

    let Ok(all) = call_scm(registry, ListDatanodes {}).await else { return false };
    let own = registry.datanodes_on(node);
    let mut listed = all.iter().filter(|info| own.contains(&info.datanode.id));
    listed.all(|info| info.operational == OperationalInfo::Decommissioned)
}

/// Destroys all disks of a node, and lets its machine join again.
pub(super) async fn lose(run: &Run, node: NodeIndex, rng: &mut ChaCha8Rng) {
    if !survives(run, &run.cluster.shape.disks_of(node)).await {
        return;
    }
    run.cluster.wipe(node);
    sleep(millis(rng, 0..8000)).await;
    if rng.random() {
        forget_lost_datanodes(run).await;
    }
    join_again(run, node).await;
    forget_lost_datanodes(run).await;
    run.procedures.borrow_mut().wipes += 1;
}

/// Has SCM forget the datanodes whose disks were replaced.
pub(crate) async fn forget_lost_datanodes(run: &Run) {
    let registry = run.cluster.registry();
    loop {
        if let Ok(mut lost) = call_scm(registry, ListDatanodes {}).await {
            lost.retain(|info| registry.home_of(info.datanode.id).is_none());
            let Some(info) = lost.first() else { return };
            let request = ForgetDatanode { id: info.datanode.id.to_string(), force: true };
            drop(run.cluster.admin(request).await);
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Starts a node that needs the cluster's keys, and restarts it until it is ready.
async fn join_again(run: &Run, node: NodeIndex) {
    let cluster = &run.cluster;
    loop {
        cluster.release(node);
        let deadline = Instant::now() + START_TIMEOUT;
        while Instant::now() < deadline {
            sleep(RETRY_INTERVAL).await;
            if cluster.is_ready(node) {
                return;
            }
        }
        cluster.end(node, CrashKind::Killed);
    }
}

/// Rotates the cluster key. Sometimes `node` is down and is left out.
pub(super) async fn rotate_key(run: &Run, node: NodeIndex, rng: &mut ChaCha8Rng) {
    let cluster = &run.cluster;
    let is_left_out = rng.random_ratio(1, 3)
        && cluster.is_ready(node)
        && groups_survive(run, &cluster.shape.disks_of(node)).await;
    if is_left_out {
        cluster.hold(node);
        cluster.discard_token(node);
    }

    let mut without = Vec::from_iter(is_left_out.then(|| name_of_node(node)));
    let mut is_repeated = false;
    while let Err(why) = cluster.admin(RotateClusterKey { without: without.clone() }).await {
        run.trace.line(format!("the key is not rotated yet: {why}"));
        // If only the answer was lost, a node without data is forgotten already.
        if std::mem::replace(&mut is_repeated, true) && why.to_string().contains("no node") {
            without.clear();
        }
        sleep(RETRY_INTERVAL).await;
    }
    run.procedures.borrow_mut().rotations += 1;
    if is_left_out {
        join_again(run, node).await;
    }
}

/// Checks that no sponsor admits a machine whose token was revoked.
pub(super) async fn try_revoked_token(run: &Run) {
    let cluster = &run.cluster;
    let Some(token) = cluster.create_token().await else { return };
    if cluster.admin(RevokeJoinTokens {}).await.is_ok() && cluster.admits_intruder(token).await {
        run.violation("a machine has joined with a revoked token".to_owned());
    }
}

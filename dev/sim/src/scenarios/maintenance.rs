//! Scenarios in which an operator replaces, moves or reinstalls machines, or runs short of them.
//!
//! Not here: growth and swapped disks (`growth`), the same procedures among faults (`faults::nodes`).

use std::cell::Cell;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use admin_api::{DrainNode, GetNode, GetNodes, RemoveNode};
use tokio::time::{Instant, sleep};
use wire::cluster::node::NodeState;
use wire::om::SetDefaultReplication;
use wire::storage::block::Replication;
use wire::storage::erasure::GetCoding;

use crate::audit;
use crate::disks::DiskFault;
use crate::faults::nodes::forget_lost_datanodes;
use crate::run::Run;
use crate::scenarios::upload;
use crate::shape::{DiskSlot, NodeIndex, OUTSIDE, name_of_node};
use crate::wait::within;

const TIMEOUT: Duration = Duration::from_secs(300);
/// How soon a write that only an operator can help must be rejected.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(10);
const ELEVEN_YEARS_MS: i64 = 11 * 366 * 24 * 3600 * 1000;

fn id_of(run: &Run, node: NodeIndex) -> String {
    run.cluster.id_of(node).expect("the node has started").to_string()
}

async fn remove(run: &Rc<Run>, node: NodeIndex) {
    let remove = async |run: Rc<Run>| {
        let request = RemoveNode { id: id_of(&run, node), force: false };
        run.cluster.admin(request).await.map(drop).map_err(|why| why.to_string())
    };
    within(run, "the node is not removed", TIMEOUT, remove).await;
}

/// Replaces node 3 with node 4 under uploads. The old node must stay out when it starts again.
pub(crate) async fn replace_node(run: &Rc<Run>, is_dead: bool) {
    let (cluster, is_done) = (&run.cluster, Cell::new(false));
    let mut failed = upload(run, 4, 2 << 20).await;
    if is_dead {
        cluster.hold(3);
    }
    cluster.evictions.borrow_mut().insert(3, false);

    let replace = async {
        cluster.release(4);
        within(run, "the new node has not joined", TIMEOUT, audit::all_ready).await;
        let is_empty = async |run: Rc<Run>| {
            let request = DrainNode { id: id_of(&run, 3), force: false };
            let status = run.cluster.admin(request).await.map_err(|why| why.to_string())?;
            if status.is_empty() { Ok(()) } else { Err(format!("{status:?}")) }
        };
        within(run, "the old node is not drained", TIMEOUT, is_empty).await;
        remove(run, 3).await;
        is_done.set(true);
    };
    let write = async {
        while !is_done.get() {
            failed.extend(upload(run, 1, 100_000).await);
            sleep(Duration::from_millis(500)).await;
        }
    };
    tokio::join!(replace, write);

    let has_stopped = async |run: Rc<Run>| match run.cluster.evictions.borrow()[&3] {
        true => Ok(()),
        false => Err("it runs".to_owned()),
    };
    if !is_dead {
        within(run, "the removed node has not stopped", TIMEOUT, has_stopped).await;
    }
    cluster.evictions.borrow_mut().insert(3, false);
    cluster.release(3);
    within(run, "the removed node has started again", TIMEOUT, has_stopped).await;

    let old = cluster.admin(GetNode { id: id_of(run, 3) }).await;
    let is_gone = old.as_ref().is_ok_and(|it| it.node.state == NodeState::Removed && it.is_empty());
    let code = cluster.admin(GetCoding {}).await.map(|coding| coding.code);
    if !is_gone || !failed.is_empty() || code != Ok(None) {
        run.violation(format!("after the replacement: {old:?}, code {code:?}, uploads {failed:?}"));
    }
    within(run, "the store is not whole", TIMEOUT, audit::redundancy).await;
}

/// Moves all three machines to new addresses, or to each other's. No member of a group may change.
pub(crate) async fn move_all(run: &Rc<Run>, is_rotation: bool) {
    let cluster = &run.cluster;
    let members = async || {
        let mut raft_ids = Vec::new();
        for group in cluster.shape.raft_groups() {
            let leader = cluster.registry().leader(group).await;
            raft_ids.extend(leader.iter().flat_map(|it| &it.1.members).map(|it| it.member.raft_id));
        }
        raft_ids
    };
    upload(run, 4, 2 << 20).await;
    let before = members().await;

    let target = |node: NodeIndex| match is_rotation {
        true => cluster.network.internal_ip(node % 3 + 1),
        false => IpAddr::from([10, 0, 1, node as u8]),
    };
    let moves = [1, 2, 3].map(|node| (node, target(node)));
    cluster.move_machines(&moves, 2);
    cluster.nodes().into_iter().for_each(|node| cluster.release(node));
    within(run, "the nodes have not found each other", TIMEOUT, audit::all_ready).await;
    audit::serves(run).await;

    let are_recorded = async |run: Rc<Run>| {
        let nodes = run.cluster.admin(GetNodes {}).await.map_err(|why| why.to_string())?;
        let hosts =
            Vec::from_iter(nodes.iter().flat_map(|it| &it.node.address).map(|it| it.host()));
        if hosts == moves.map(|(_, ip)| ip.to_string()) {
            Ok(())
        } else {
            Err(format!("{nodes:?}"))
        }
    };
    within(run, "the records have old addresses", TIMEOUT, are_recorded).await;
    within(run, "voters are missing", TIMEOUT, audit::converged).await;
    let after = members().await;
    if after != before {
        run.violation(format!("the move has changed the members from {before:?} to {after:?}"));
    }
}

/// Wipes the founder's machine, and starts it with its first command line.
pub(crate) async fn reinstall_founder(run: &Rc<Run>) {
    let cluster = &run.cluster;
    upload(run, 4, 100_000).await;
    cluster.wipe(1);
    cluster.disks.replace(DiskSlot { node: 1, number: 0 });
    sleep(Duration::from_secs(1 + run.seed % 7 * 100)).await;

    cluster.use_founding_line(1);
    let outcome = cluster.try_start(1).await.map_err(|error| format!("{error:#}"));
    if !outcome.as_ref().is_err_and(|error| error.contains("is calling it")) {
        return run
            .violation(format!("the empty founder was called by its peers, but: {outcome:?}"));
    }

    cluster.discard_token(1);
    cluster.release(1);
    within(run, "the founder has not joined again", TIMEOUT, audit::all_ready).await;
    forget_lost_datanodes(run).await;
    audit::serves(run).await;
}

/// Writes until that fails. A further write must be rejected promptly, with these words.
async fn expect_rejection(run: &Run, words: &str) {
    for _ in 0..20 {
        if !upload(run, 1, 2 << 20).await.is_empty() {
            break;
        }
    }
    let started = Instant::now();
    let errors = upload(run, 1, 2 << 20).await.concat();
    if !errors.contains(words) || started.elapsed() > REJECTION_TIMEOUT {
        run.violation(format!(
            "a write ended after {:?}, without {words:?}: {errors}",
            started.elapsed()
        ));
    }
}

/// Fills the disk of one of three nodes.
pub(crate) async fn fill_node(run: &Rc<Run>) {
    let disk = DiskSlot { node: 3, number: 1 };
    run.cluster.disks.set_fault(disk, Some(DiskFault::KeptFull));
    expect_rejection(run, &format!("no space left on {}", name_of_node(3))).await;
    run.cluster.disks.set_fault(disk, None);
    audit::serves(run).await;
}

/// Loses one of two nodes, recovers on the other, and follows the remedy that its writes name.
pub(crate) async fn lose_second_of_two(run: &Rc<Run>) {
    let cluster = &run.cluster;
    cluster.hold(2);
    cluster.hold(1);
    if let Err(error) = cluster.recover(1, || false).await {
        return run.violation(format!("the recovery has failed: {error:#}"));
    }
    cluster.release(1);
    within(run, "the survivor has not started", TIMEOUT, audit::all_ready).await;
    remove(run, 2).await;

    run.reconnect();
    expect_rejection(run, "set-replication one").await;
    let request = SetDefaultReplication { bucket: None, replication: Some(Replication::One) };
    cluster.admin(request).await.expect("the survivor leads");
    audit::serves(run).await;
}

/// Starts a cluster eleven years after its certificates were made.
pub(crate) async fn let_years_pass(run: &Rc<Run>) {
    let cluster = &run.cluster;
    upload(run, 4, 100_000).await;
    cluster.nodes().into_iter().for_each(|node| cluster.hold(node));
    for machine in cluster.nodes().into_iter().chain([OUTSIDE]) {
        run.world.skew(machine, ELEVEN_YEARS_MS);
    }
    cluster.nodes().into_iter().for_each(|node| cluster.release(node));
    within(run, "the nodes have not started", TIMEOUT, audit::all_ready).await;
    audit::serves(run).await;
}

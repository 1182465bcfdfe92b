//! Tests of failure domains. Each node has four disks: the datanodes 1 to 4 are on node 0, 5 to 8
//! on node 1, and 9 to 12 on node 2.

use std::path::Path;

use rpc::service::call_scm;
use uuid::Uuid;
use wire::ids::{ContainerId, DatanodeId, OmGroupId};
use wire::scm::operator::{
    ContainerDetails, ContainerHealth, DatanodeChange, GetRepair, GetScmOverview, RepairInfo,
};
use wire::scm::{ContainerState, GrantLease, Lease};
use wire::status::Failure;
use wire::storage::block::Replication;
use wire::storage::domain::{FailureDomain, SetFailureDomain};

use crate::harness::{
    CLUSTER, TestFleet, TestScm, WORKER_INTERVAL, members_of, registration, valid_on,
};

const NODE_DISKS: u128 = 4;

fn node_of(number: u128) -> u128 {
    (number - 1) / NODE_DISKS
}

fn nodes_of(numbers: &[u128]) -> Vec<u128> {
    numbers.iter().copied().map(node_of).collect()
}

fn ids(numbers: &[u128]) -> Vec<DatanodeId> {
    numbers.iter().map(|number| DatanodeId(Uuid::from_u128(*number))).collect()
}

async fn register(cluster: &TestScm, number: u128, rack: &str) {
    let mut request = registration(CLUSTER, number, 1);
    request.datanode.address = Some(format!("node{}:1", node_of(number)).parse().unwrap());
    request.rack = rack.to_owned();
    call_scm(&*cluster.scm, request).await.unwrap();
}

/// Adds datanodes until there are `count`.
async fn grow(fleet: &mut TestFleet, count: u128) {
    for number in fleet.count + 1..=count {
        register(&fleet.cluster, number, "").await;
    }
    fleet.count = count;
}

async fn fleet_of(dir: &Path, count: u128) -> TestFleet {
    let mut fleet = TestFleet::open(dir, 0).await;
    grow(&mut fleet, count).await;
    fleet
}

async fn domain(cluster: &TestScm) -> FailureDomain {
    call_scm(&*cluster.scm, GetScmOverview {}).await.unwrap().failure_domain
}

async fn choose(cluster: &TestScm, domain: FailureDomain) -> Result<(), Failure> {
    call_scm(&*cluster.scm, SetFailureDomain { domain }).await
}

async fn repair(fleet: &TestFleet) -> RepairInfo {
    call_scm(&*fleet.cluster.scm, GetRepair {}).await.unwrap()
}

fn is_healthy(details: &ContainerDetails) -> bool {
    details.health == [ContainerHealth::Healthy] && details.replicas.len() == 3
}

/// Lets this many seconds of the test's clock pass, with heartbeats.
async fn pass(fleet: &mut TestFleet, seconds: u32) {
    for _ in 0..seconds {
        fleet.beat().await;
        tokio::time::sleep(WORKER_INTERVAL).await;
    }
}

/// Asks for extra leases, as a busy gateway does, until SCM has no more.
async fn all_leases(cluster: &TestScm, first_request: u64, avoided: &[u128]) -> Vec<Lease> {
    let mut leases: Vec<Lease> = Vec::new();
    loop {
        let request = GrantLease {
            replication: Replication::Three,
            request: first_request + leases.len() as u64,
            avoid: Vec::new(),
            avoid_datanodes: ids(avoided),
            full_datanodes: Vec::new(),
            held: leases.iter().map(|lease| lease.container).collect(),
            keeps_width: false,
            group: OmGroupId::FIRST,
        };
        match call_scm(&*cluster.scm, request).await {
            Ok(lease) => leases.push(lease),
            Err(_) => return leases,
        }
    }
}

fn sorted_members(leases: &[Lease]) -> Vec<u128> {
    let mut members: Vec<u128> = leases.iter().flat_map(members_of).collect();
    members.sort_unstable();
    members
}

#[tokio::test(start_paused = true)]
async fn replicas_move_apart_as_nodes_join_and_then_nothing_moves() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = fleet_of(dir.path(), 4).await;
    let mut containers: Vec<ContainerId> = Vec::new();
    for request in 1..=3 {
        containers.push(fleet.closed(request).await.0);
    }
    containers.push(fleet.cluster.grant(Replication::Three, 4, &[]).await.unwrap().container);
    assert_eq!(repair(&fleet).await.misplaced, 0);

    // With two nodes, each container gets one replica on the second. The open one is closed.
    grow(&mut fleet, 8).await;
    assert_eq!(domain(&fleet.cluster).await, FailureDomain::Disk);
    assert_eq!(repair(&fleet).await.misplaced, 4);
    for container in &containers {
        fleet.until(*container, is_healthy).await;
        assert_eq!(nodes_of(&valid_on(&fleet.details(*container).await)), [0, 0, 1]);
    }

    grow(&mut fleet, 12).await;
    assert_eq!(domain(&fleet.cluster).await, FailureDomain::Node);
    assert_eq!(repair(&fleet).await.redundancy.sharing_node, 4);
    for container in &containers {
        fleet.until(*container, is_healthy).await;
        assert_eq!(nodes_of(&valid_on(&fleet.details(*container).await)), [0, 1, 2]);
    }

    pass(&mut fleet, 20).await;
    let repair = repair(&fleet).await;
    assert_eq!((fleet.copies, repair.misplaced, repair.redundancy.sharing_node), (8, 0, 0));
    fleet.cluster.scm.shutdown().await;
}

#[tokio::test]
async fn writes_use_all_disks_equally_also_without_a_node() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = TestScm::open(dir.path()).await;
    for number in 1..=12 {
        register(&cluster, number, "").await;
    }

    let leases = all_leases(&cluster, 1, &[]).await;
    assert!(leases.iter().all(|lease| nodes_of(&members_of(lease)) == [0, 1, 2]));
    assert!(sorted_members(&leases).into_iter().eq(1..=12));

    // A writer that failed on one disk keeps three nodes. After two disks it leaves their node out.
    assert_eq!(nodes_of(&members_of(&cluster.grant_around(20, 9).await)), [0, 1, 2]);
    let leases = all_leases(&cluster, 30, &[9, 10]).await;
    assert!(leases.iter().all(|lease| nodes_of(&members_of(lease)) == [0, 1]));
    assert!(sorted_members(&leases).into_iter().eq(1..=8));

    // One node is not enough, however many disks it has.
    cluster.clock.advance_ms(10_000);
    for number in 1..=4 {
        cluster.heartbeat(number, 1, Vec::new()).await;
    }
    let refused = cluster.grant(Replication::Three, 50, &[]).await.unwrap_err();
    assert!(refused.message.ends_with("all datanodes of one node count as one"), "{refused}");
    cluster.scm.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_lost_disk_is_repaired_in_its_node_and_a_lost_node_is_awaited() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = fleet_of(dir.path(), 12).await;
    let (container, members) = fleet.closed(1).await;

    fleet.silent = vec![members[0]];
    fleet.cluster.clock.advance_ms(170_000);
    fleet.until(container, |details| !valid_on(details).contains(&members[0])).await;
    assert_eq!(nodes_of(&valid_on(&fleet.details(container).await)), [0, 1, 2]);

    fleet.silent.extend(9..=12);
    fleet.cluster.clock.advance_ms(170_000);
    pass(&mut fleet, 20).await;
    assert_eq!(fleet.details(container).await.health, [ContainerHealth::UnderReplicated]);
    assert_eq!(fleet.copies, 1);
    let lease = fleet.cluster.grant(Replication::Three, 2, &[]).await.unwrap();
    assert_eq!(nodes_of(&members_of(&lease)), [0, 1]);

    // An operator who has given up the node gets three replicas on the other two.
    choose(&fleet.cluster, FailureDomain::Disk).await.unwrap();
    fleet.until(container, |details| details.health == [ContainerHealth::Healthy]).await;
    assert_eq!(fleet.copies, 2);
    fleet.cluster.scm.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn the_last_disk_of_the_third_node_cannot_leave() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = fleet_of(dir.path(), 9).await;
    let (container, _) = fleet.closed(1).await;
    let refused = fleet.set_datanode(9, DatanodeChange::Decommission, false).await.unwrap_err();
    assert!(refused.message.contains("2 nodes with other datanodes"), "{refused}");

    grow(&mut fleet, 10).await;
    fleet.set_datanode(9, DatanodeChange::Decommission, false).await.unwrap();
    fleet.until(container, |details| is_healthy(details) && valid_on(details)[2] == 10).await;
    fleet.cluster.scm.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn an_empty_disk_cannot_leave_while_another_decommission_needs_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = fleet_of(dir.path(), 9).await;
    fleet.closed(1).await;
    grow(&mut fleet, 10).await;

    fleet.set_datanode(9, DatanodeChange::Decommission, false).await.unwrap();
    let refused = fleet.set_datanode(10, DatanodeChange::Decommission, false).await.unwrap_err();
    assert!(refused.message.contains("2 nodes with other datanodes"), "{refused}");
    fleet.cluster.scm.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn the_balancer_keeps_replicas_on_different_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = fleet_of(dir.path(), 0).await;
    for number in [1, 5, 9] {
        register(&fleet.cluster, number, "").await;
    }
    (fleet.count, fleet.silent) = (9, vec![2, 3, 4, 6, 7, 8]);
    let mut containers = Vec::new();
    for request in 1..=4 {
        containers.push(fleet.closed(request).await.0);
    }

    // All three disks are full, but the new one may relieve only that of its own node.
    fleet.capacity_bytes = Some(4 * 4096);
    grow(&mut fleet, 10).await;
    pass(&mut fleet, 30).await;
    for container in containers {
        fleet.until(container, is_healthy).await;
    }
    assert_eq!([1, 5, 9, 10].map(|number| fleet.used_bytes(number) / 4096), [4, 4, 3, 1]);
    assert_eq!(fleet.copies, 1);
    fleet.cluster.scm.shutdown().await;
}

#[tokio::test]
async fn an_operator_chooses_among_the_domains_that_exist() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = TestScm::open(dir.path()).await;
    let refusal = async |domain| choose(&cluster, domain).await.unwrap_err().message;
    for number in [1, 2, 5] {
        register(&cluster, number, "x").await;
    }
    assert!(refusal(FailureDomain::Node).await.contains("three nodes, but this cluster has 2"));
    register(&cluster, 9, "").await;
    assert!(refusal(FailureDomain::Rack).await.contains("has no rack"));
    register(&cluster, 9, "y").await;
    assert!(refusal(FailureDomain::Rack).await.contains("three racks, but this cluster has 2"));

    register(&cluster, 13, "z").await;
    choose(&cluster, FailureDomain::Rack).await.unwrap();
    assert_eq!(members_of(&cluster.grant_around(1, 13).await).len(), 2, "rack x holds only one");

    // A lowered domain stays, also for the next leader.
    choose(&cluster, FailureDomain::Disk).await.unwrap();
    cluster.scm.shutdown().await;
    drop(cluster);
    let cluster = TestScm::open(dir.path()).await;
    for number in [1, 5, 9] {
        register(&cluster, number, "").await;
    }
    assert_eq!(domain(&cluster).await, FailureDomain::Disk);
    cluster.scm.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn two_disks_hold_two_replicas_until_a_third_comes() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = fleet_of(dir.path(), 2).await;
    let (closed, members) = fleet.closed(1).await;
    let open = fleet.cluster.grant(Replication::Three, 2, &[]).await.unwrap().container;
    pass(&mut fleet, 10).await;
    assert_eq!((members, fleet.details(open).await.state), (vec![1, 2], ContainerState::Open));
    let found = repair(&fleet).await;
    assert_eq!((found.under_replicated, found.redundancy.below_two), (2, 0));

    fleet.silent = vec![2];
    pass(&mut fleet, 6).await;
    assert_eq!(repair(&fleet).await.redundancy.below_two, 2);

    fleet.silent.clear();
    grow(&mut fleet, 3).await;
    for container in [closed, open] {
        fleet.until(container, |details| valid_on(details) == [1, 2, 3]).await;
    }
    fleet.cluster.scm.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_with_two_full_disks_is_not_taken_for_down() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = fleet_of(dir.path(), 12).await;
    let request = GrantLease {
        replication: Replication::Three,
        request: 1,
        avoid: Vec::new(),
        avoid_datanodes: ids(&[9, 10]),
        full_datanodes: ids(&[9, 10]),
        held: Vec::new(),
        keeps_width: false,
        group: OmGroupId::FIRST,
    };
    let lease = call_scm(&*fleet.cluster.scm, request).await.unwrap();
    assert_eq!(nodes_of(&sorted_members(&[lease])), [0, 1, 2]);
    fleet.cluster.scm.shutdown().await;
}

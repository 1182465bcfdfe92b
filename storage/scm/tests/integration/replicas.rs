//! Tests of replicas: repair, racks, datanodes that leave or are maintained, containers that are
//! raised or retired.

use rpc::service::call_scm;
use uuid::Uuid;
use wire::clock::Clock;
use wire::cluster::node::LivenessInfo;
use wire::cluster::upgrade::{FeatureLevel, RaiseFeatureLevel};
use wire::ids::{BlockId, ContainerId, DatanodeId, Generation, LocalId, OmGroupId};
use wire::scm::operator::{
    CloseContainer, ContainerDetails, ContainerHealth, DatanodeChange, GetContainers, GetRepair,
    GetScmOverview, ListContainers, ListDatanodes, ListUnreadableBlocks, OperationalInfo,
    SetDatanode,
};
use wire::scm::{
    CheckBlocks, ContainerState, DatanodeAction, GENERATION_UNKNOWN, ListRetirable, LogDeletions,
    RegisterDatanode, ReplicaCondition, ReplicaReport, RetireContainer, SyncLeases, UnpinContainer,
};
use wire::status::Status;
use wire::storage::block::Replication;

use crate::harness::{
    CLUSTER, TestFleet, TestScm, WORKER_INTERVAL, fleet_config, is_whole_on, registration, replica,
    valid_on,
};

#[tokio::test(start_paused = true)]
async fn dead_node_is_replaced_after_the_delay_and_its_return_drops_the_excess() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = TestFleet::open(dir.path(), 4).await;
    let (container, members) = fleet.closed(1).await;
    let (dead, spare) = (members[0], (1..=4).find(|number| !members.contains(number)).unwrap());
    fleet.silent = vec![dead];
    for _ in 0..100 {
        fleet.beat().await;
    }
    let details = fleet.details(container).await;
    assert_eq!(
        (valid_on(&details).len(), details.replicas.len()),
        (3, 3),
        "dead, but it may come back"
    );
    assert_eq!(details.health, [ContainerHealth::UnderReplicated]);
    assert_eq!(call_scm(&*fleet.cluster.scm, GetRepair {}).await.unwrap().under_replicated, 1);

    fleet
        .until(container, |details| {
            valid_on(details).contains(&spare) && !valid_on(details).contains(&dead)
        })
        .await;
    assert!(fleet.held.contains_key(&(dead, container.0)), "nobody told it yet");
    fleet.silent.clear();
    let mut living: Vec<u128> = members[1..].iter().copied().chain([spare]).collect();
    living.sort();
    fleet.until(container, |details| is_whole_on(details, &living)).await;
    assert!(!fleet.held.contains_key(&(dead, container.0)));
    fleet.cluster.scm.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_container_is_sealed_without_a_dead_member_which_serves_again_without_a_copy() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = TestFleet::open(dir.path(), 3).await;
    let lease = fleet.cluster.grant(Replication::Three, 1, &[]).await.unwrap();
    let container = lease.container;
    for number in 1..=3 {
        fleet.held.insert((number, container.0), replica(container));
    }
    call_scm(&*fleet.cluster.scm, SyncLeases { ended: vec![lease.id], ..SyncLeases::default() })
        .await
        .unwrap();

    fleet.silent = vec![3];
    fleet.until(container, |details| details.state == ContainerState::Closed).await;
    assert_eq!(valid_on(&fleet.details(container).await), [1, 2, 3]);
    assert!(!fleet.held[&(3, container.0)].is_sealed);

    fleet.silent.clear();
    fleet.until(container, |details| is_whole_on(details, &[1, 2, 3])).await;
    assert!(fleet.held[&(3, container.0)].is_sealed);
    assert_eq!(fleet.copies, 0);
    fleet.cluster.scm.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn lost_and_damaged_replicas_are_replaced_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = TestFleet::open(dir.path(), 3).await;
    let (container, _) = fleet.closed(1).await;

    fleet.held.get_mut(&(2, container.0)).unwrap().condition = ReplicaCondition::Lost;
    fleet
        .until(container, |details| {
            is_whole_on(details, &[1, 2, 3])
                && details.replicas.iter().any(|replica| replica.generation == Generation(2))
        })
        .await;

    // A damaged block is repaired in place.
    let has_generation = |details: &ContainerDetails| {
        details.replicas.iter().any(|replica| replica.generation == Generation(3))
    };
    let damaged = fleet.held.get_mut(&(3, container.0)).unwrap();
    (damaged.is_unhealthy, damaged.unreadable) = (true, vec![LocalId(1)]);
    fleet.until(container, |details| details.health == [ContainerHealth::Healthy]).await;
    assert!(fleet.held[&(3, container.0)].unreadable.is_empty());
    assert!(!has_generation(&fleet.details(container).await));

    // Only its own node can take a new replica, so a broken one is invalidated and copied anew.
    fleet.held.get_mut(&(3, container.0)).unwrap().repair.needs_replacement = true;
    fleet
        .until(container, |details| is_whole_on(details, &[1, 2, 3]) && has_generation(details))
        .await;
    fleet.cluster.scm.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_whose_deletion_number_was_lost_is_kept_and_told_the_next_deletion() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = TestFleet::open(dir.path(), 3).await;
    let (container, _) = fleet.closed(1).await;
    let has_done = |details: &ContainerDetails, transaction| {
        details.replicas.iter().all(|replica| replica.deletion_done == transaction)
    };

    for batch in 1..=2 {
        let blocks = vec![BlockId { container, local: LocalId(batch) }];
        call_scm(&*fleet.cluster.scm, LogDeletions { batch, blocks, group: OmGroupId::FIRST })
            .await
            .unwrap();
        fleet.until(container, |details| has_done(details, batch)).await;
        // The datanode loses its index and rebuilds it from the container files.
        fleet.held.get_mut(&(2, container.0)).unwrap().deletion_done = 0;
        for _ in 0..20 {
            fleet.beat().await;
            tokio::time::sleep(WORKER_INTERVAL).await;
        }
        let details = fleet.details(container).await;
        assert!(is_whole_on(&details, &[1, 2, 3]), "{details:?}");
        assert!(
            details.replicas.iter().all(|replica| replica.generation == Generation(1)),
            "{details:?}"
        );
    }
    fleet.cluster.scm.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn container_of_one_rack_is_spread_once_another_rack_can_take_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = TestFleet::open(dir.path(), 3).await;
    let in_rack = |number, rack: &str| RegisterDatanode {
        rack: rack.to_owned(),
        ..registration(CLUSTER, number, 1)
    };
    let scm = fleet.cluster.scm.clone();
    for number in 1..=3 {
        call_scm(&*scm, in_rack(number, "a")).await.unwrap();
    }
    let (container, _) = fleet.closed(1).await;
    assert_eq!(
        fleet.details(container).await.health,
        [ContainerHealth::Healthy],
        "there is one rack"
    );

    // The only datanode of the second rack is full, so all replicas stay where they are.
    let mut full = in_rack(4, "b");
    full.disks[0].available_bytes = 0;
    call_scm(&*scm, full).await.unwrap();
    (fleet.count, fleet.silent) = (4, vec![4]);
    for _ in 0..30 {
        fleet.beat().await;
        tokio::time::sleep(WORKER_INTERVAL).await;
    }
    let details = fleet.details(container).await;
    assert_eq!(details.health, [ContainerHealth::Misplaced]);
    assert!(is_whole_on(&details, &[1, 2, 3]));
    assert_eq!(call_scm(&*scm, GetRepair {}).await.unwrap().misplaced, 1);

    fleet.silent.clear();
    call_scm(&*scm, in_rack(4, "b")).await.unwrap();
    fleet
        .until(container, |details| {
            let on = valid_on(details);
            assert!(on.len() >= 3, "never fewer than the target: {details:?}");
            on.contains(&4) && on.len() == 3 && details.replicas.len() == 3
        })
        .await;
    assert_eq!(fleet.details(container).await.health, [ContainerHealth::Healthy]);
    // From now on nothing changes.
    for _ in 0..30 {
        fleet.beat().await;
        tokio::time::sleep(WORKER_INTERVAL).await;
        assert_eq!(fleet.details(container).await.replicas.len(), 3);
    }
    scm.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn decommissioned_node_is_emptied_then_forgotten() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = TestFleet::open(dir.path(), 4).await;
    let (container, members) = fleet.closed(1).await;
    let leaving = members[0];
    let refused = fleet.set_datanode(leaving, DatanodeChange::Forget, false).await.unwrap_err();
    assert_eq!(refused.status, Status::Invalid);
    assert!(refused.message.contains("neither dead nor drained"), "{refused}");
    assert_eq!(fleet.info(leaving).await.containers_needing_it, 1);

    fleet.set_datanode(leaving, DatanodeChange::Decommission, false).await.unwrap();
    let others: Vec<u128> = (1..=4).filter(|number| *number != leaving).collect();
    fleet
        .until(container, |details| others.iter().all(|other| valid_on(details).contains(other)))
        .await;
    for _ in 0..2000 {
        if fleet.info(leaving).await.operational == OperationalInfo::Decommissioned {
            break;
        }
        fleet.beat().await;
        tokio::time::sleep(WORKER_INTERVAL).await;
    }
    let info = fleet.info(leaving).await;
    assert_eq!(
        (info.operational, info.containers_needing_it),
        (OperationalInfo::Decommissioned, 0)
    );

    // Without another datanode, too few would be left.
    let refused =
        fleet.set_datanode(others[0], DatanodeChange::Decommission, false).await.unwrap_err();
    assert!(refused.message.starts_with("1 container (1) would stay below"), "{refused}");
    for force in [false, true] {
        let refused = fleet.set_datanode(leaving, DatanodeChange::Forget, force).await.unwrap_err();
        assert_eq!(refused.status, Status::Invalid);
        assert!(refused.message.contains("switch it off first"), "{refused}");
    }
    assert_eq!(fleet.info(leaving).await.operational, OperationalInfo::Decommissioned);
    // The datanode is switched off, and forgotten at the same moment.
    fleet.silent = vec![leaving];
    let scm = fleet.cluster.scm.clone();
    let datanode = DatanodeId(Uuid::from_u128(leaving));
    let forgetting =
        call_scm(&*scm, SetDatanode { datanode, change: DatanodeChange::Forget, force: false });
    let silence = async {
        for _ in 0..5 {
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            fleet.beat().await;
        }
    };
    tokio::join!(forgetting, silence).0.unwrap();
    assert_eq!(call_scm(&*fleet.cluster.scm, ListDatanodes {}).await.unwrap().len(), 3);
    assert!(is_whole_on(&fleet.details(container).await, &others));
    fleet.cluster.scm.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn of_two_decommissioned_at_once_one_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = TestFleet::open(dir.path(), 4).await;
    let (_, members) = fleet.closed(1).await;

    for change in [DatanodeChange::Decommission, DatanodeChange::Maintenance { until_ms: None }] {
        let first = fleet.set_datanode(members[0], DatanodeChange::Decommission, false);
        let (first, second) = tokio::join!(first, fleet.set_datanode(members[1], change, false));
        let granted = [first.is_ok(), second.is_ok()];
        match change {
            DatanodeChange::Decommission => {
                assert_eq!(granted, [true, false], "three must be left")
            }
            _ => assert_eq!(granted, [true, true], "two are enough while one is away"),
        }
        for number in &members {
            fleet.set_datanode(*number, DatanodeChange::Recommission, false).await.unwrap();
        }
    }
    fleet.cluster.scm.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn what_a_forced_forget_gave_up_is_missing_until_its_keys_are_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = TestFleet::open(dir.path(), 1).await;
    let scm = fleet.cluster.scm.clone();
    // One container is closed and one is open. Both are on the only datanode.
    let (closed, open) = (ContainerId(1), ContainerId(2));
    for (request, container) in [(1, closed), (2, open)] {
        let lease = fleet
            .cluster
            .grant(Replication::One, request, &[1][..request as usize - 1])
            .await
            .unwrap();
        assert_eq!(lease.container, container);
        let full = ReplicaReport { used_bytes: 15 << 20, ..replica(container) };
        fleet.held.insert((1, container.0), full);
        if container == closed {
            call_scm(&*scm, CloseContainer { container }).await.unwrap();
            fleet.until(container, |details| details.state == ContainerState::Closed).await;
        }
    }
    let deleted = LogDeletions {
        batch: 1,
        blocks: vec![BlockId { container: closed, local: LocalId(1) }],
        group: OmGroupId::FIRST,
    };
    for number in 2..=3 {
        fleet.cluster.register(number, 1).await;
    }
    (fleet.count, fleet.silent) = (3, vec![1]);
    fleet.until(open, |details| details.state == ContainerState::Closing).await;
    let refused = fleet.set_datanode(1, DatanodeChange::Forget, false).await.unwrap_err();
    assert!(refused.message.starts_with("2 containers (1, 2) have no other replica"), "{refused}");
    let after = ContainerId(0);
    assert_eq!(
        call_scm(&*scm, ListRetirable { after, max: 10, group: OmGroupId::FIRST }).await.unwrap(),
        []
    );

    fleet.set_datanode(1, DatanodeChange::Forget, true).await.unwrap();
    assert_eq!(
        fleet.set_datanode(1, DatanodeChange::Forget, true).await.unwrap_err().status,
        Status::NotFound
    );
    scm.shutdown().await;
    drop(scm);
    drop(std::mem::take(&mut fleet.held));

    // A new leader, which has not seen the datanode's silence, reports both as missing too.
    fleet.cluster = TestScm::open_with(fleet_config(dir.path()), fleet.cluster.clock.clone()).await;
    let scm = fleet.cluster.scm.clone();
    fleet.beat().await;
    assert_eq!(call_scm(&*scm, GetRepair {}).await.unwrap().missing, 2);
    let missing = Some(ContainerHealth::Missing);
    let list = ListContainers { after, max: 10, state: None, datanode: None, health: missing };
    let lost = call_scm(&*scm, list).await.unwrap();
    assert_eq!(lost.iter().map(|details| details.container).collect::<Vec<_>>(), [closed, open]);

    // Their keys are deleted, so OM finds the containers empty.
    call_scm(&*scm, deleted).await.unwrap();
    assert_eq!(
        call_scm(&*scm, ListRetirable { after, max: 10, group: OmGroupId::FIRST }).await.unwrap(),
        [closed, open]
    );
    let ended = vec![wire::ids::LeaseId(1), wire::ids::LeaseId(2)];
    call_scm(&*scm, SyncLeases { ended, ..SyncLeases::default() }).await.unwrap();
    for container in [closed, open] {
        call_scm(&*scm, RetireContainer { container, group: OmGroupId::FIRST }).await.unwrap();
        fleet.until(container, |details| details.state == ContainerState::Deleted).await;
    }
    let repair = call_scm(&*scm, GetRepair {}).await.unwrap();
    assert_eq!((repair.missing, repair.under_replicated, repair.deleting), (0, 0, 0));
    fleet.beat().await;
    assert_eq!(call_scm(&*scm, GetScmOverview {}).await.unwrap().deletions_pending, 0);

    // The datanode returns all the same. Its replicas no longer belong to any container, and are
    // deleted.
    fleet.cluster.register(1, 1).await;
    fleet.silent.clear();
    fleet.held.insert((1, closed.0), ReplicaReport { is_sealed: true, ..replica(closed) });
    for _ in 0..8 {
        fleet.beat().await;
    }
    assert!(fleet.held.is_empty());
    scm.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn maintenance_waits_for_safety_and_ends_by_itself() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = TestFleet::open(dir.path(), 3).await;
    let (container, _) = fleet.closed(1).await;
    let until_ms = Some(fleet.cluster.clock.now_ms() + 3_000_000);
    fleet.set_datanode(1, DatanodeChange::Maintenance { until_ms }, false).await.unwrap();
    for _ in 0..2000 {
        if fleet.info(1).await.operational == OperationalInfo::Maintenance {
            break;
        }
        fleet.beat().await;
        tokio::time::sleep(WORKER_INTERVAL).await;
    }
    fleet.silent = vec![1];
    for _ in 0..300 {
        fleet.beat().await;
    }
    let details = fleet.details(container).await;
    assert_eq!(details.health, [ContainerHealth::Healthy], "two elsewhere are enough for a while");
    assert!(is_whole_on(&details, &[1, 2, 3]));
    assert_eq!(fleet.info(1).await.liveness, LivenessInfo::Dead);
    let refused = fleet
        .set_datanode(2, DatanodeChange::Maintenance { until_ms: None }, false)
        .await
        .unwrap_err();
    assert!(refused.message.contains("1 other datanodes are in service"), "{refused}");

    fleet.cluster.clock.advance_ms(3_000_000);
    for _ in 0..2000 {
        if fleet.info(1).await.operational == OperationalInfo::InService {
            break;
        }
        fleet.beat().await;
        tokio::time::sleep(WORKER_INTERVAL).await;
    }
    assert_eq!(fleet.info(1).await.operational, OperationalInfo::InService);
    fleet.cluster.scm.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn containers_follow_the_default_unless_they_are_pinned() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = TestFleet::open(dir.path(), 3).await;
    let open = async |fleet: &mut TestFleet, replication, request| {
        let lease = fleet.cluster.grant(replication, request, &[]).await.unwrap();
        let member = lease.pipeline.members[0].id.0.as_u128();
        fleet.held.insert((member, lease.container.0), replica(lease.container));
        lease.container
    };
    let pinned = open(&mut fleet, Replication::PinnedOne, 1).await;
    let early = open(&mut fleet, Replication::One, 2).await;

    fleet.om_groups[0].default_replication = Some(Replication::Three);
    fleet.until(early, |details| is_whole_on(details, &[1, 2, 3])).await;

    // An OM group that lags behind can still open a container with one replica.
    let late = open(&mut fleet, Replication::One, 3).await;
    fleet.until(late, |details| is_whole_on(details, &[1, 2, 3])).await;

    let scm = fleet.cluster.scm.clone();
    let found = call_scm(&*scm, GetContainers { containers: vec![pinned] }).await.unwrap();
    assert_eq!((found[0].replication, found[0].replicas.len()), (Replication::PinnedOne, 1));
    assert_eq!(found[0].health, [ContainerHealth::Healthy]);

    call_scm(&*scm, RaiseFeatureLevel { level: FeatureLevel::V0_6 }).await.unwrap();
    call_scm(&*scm, UnpinContainer { container: pinned }).await.unwrap();
    fleet.until(pinned, |details| is_whole_on(details, &[1, 2, 3])).await;
    scm.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn retired_container_is_dropped_everywhere() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = TestFleet::open(dir.path(), 3).await;
    let (container, _) = fleet.closed(1).await;
    let scm = fleet.cluster.scm.clone();
    let after = ContainerId(0);
    assert_eq!(
        call_scm(&*scm, ListRetirable { after, max: 10, group: OmGroupId::FIRST }).await.unwrap(),
        [container]
    );
    let refused =
        call_scm(&*scm, RetireContainer { container, group: OmGroupId::FIRST }).await.unwrap_err();
    assert_eq!(
        (refused.status, &*refused.message),
        (Status::Retry, "container 1 stays: a lease of the container stands")
    );
    let ended = vec![wire::ids::LeaseId(1)];
    call_scm(&*scm, SyncLeases { ended, ..SyncLeases::default() }).await.unwrap();
    call_scm(&*scm, RetireContainer { container, group: OmGroupId::FIRST }).await.unwrap();
    call_scm(&*scm, RetireContainer { container, group: OmGroupId::FIRST }).await.unwrap();
    fleet.until(container, |details| details.state == ContainerState::Deleted).await;
    assert!(
        fleet.held.is_empty()
            || fleet.held.values().all(|held| held.condition == ReplicaCondition::Dropped)
    );
    assert_eq!(
        call_scm(&*scm, ListRetirable { after, max: 10, group: OmGroupId::FIRST }).await.unwrap(),
        []
    );

    // A replica that reappears is deleted again. One whose container never existed is left alone.
    fleet.held.insert((2, container.0), replica(container));
    fleet.held.insert((2, 77), replica(ContainerId(77)));
    for _ in 0..8 {
        fleet.beat().await;
    }
    assert_eq!(fleet.held.keys().copied().collect::<Vec<_>>(), [(2, 77)]);
    scm.shutdown().await;
}

#[tokio::test]
async fn a_file_that_cannot_be_read_is_dropped_only_when_its_container_is_gone() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = TestScm::open(dir.path()).await;
    cluster.register(1, 1).await;
    let lease = cluster.grant(Replication::One, 1, &[]).await.unwrap();
    let unreadable = ReplicaReport {
        generation: GENERATION_UNKNOWN,
        condition: ReplicaCondition::Lost,
        ..replica(lease.container)
    };

    let mut drops = Vec::new();
    for _ in 0..3 {
        cluster.clock.advance_ms(6000);
        let reply = cluster.heartbeat(1, 1, vec![unreadable.clone()]).await;
        drops.extend(
            reply
                .commands
                .into_iter()
                .filter(|command| command.action == DatanodeAction::DeleteReplica),
        );
    }

    assert_eq!(drops, [], "it may be the last, and readable after the next start");
    cluster.scm.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn blocks_are_unreadable_if_no_replica_within_reach_has_them() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = TestFleet::open(dir.path(), 3).await;
    let (container, _) = fleet.closed(1).await;
    let scm = fleet.cluster.scm.clone();
    let unreadable = async || {
        let list = ListUnreadableBlocks { after: None, max: 10, scope: Default::default() };
        let found = call_scm(&*scm, list).await.unwrap();
        found.into_iter().map(|block| (block.container.0, block.local.0)).collect::<Vec<_>>()
    };
    for (number, blocks) in [(1, vec![3, 5, 7]), (2, vec![5, 7, 9]), (3, vec![7])] {
        let report = fleet.held.get_mut(&(number, container.0)).unwrap();
        report.unreadable = blocks.into_iter().map(LocalId).collect();
        fleet.cluster.heartbeat(number, 1, vec![report.clone()]).await;
    }
    assert_eq!(unreadable().await, [], "its chunks may be intact on different replicas");
    fleet.until(container, |details| details.health == [ContainerHealth::Healthy]).await;
    assert_eq!(unreadable().await, [(container.0, 7)]);
    let cluster = &fleet.cluster;

    // OM names blocks that are in use. Each datanode is told once to check them. A missing
    // container has none of them.
    let check = |container| CheckBlocks {
        container,
        first: LocalId(0),
        last: LocalId(u64::MAX),
        live: vec![(LocalId(1), 2)],
    };
    call_scm(&*scm, check(container)).await.unwrap();
    call_scm(&*scm, check(ContainerId(77))).await.unwrap();
    assert_eq!(unreadable().await, [(container.0, 7), (77, 1), (77, 2)]);
    let sent = async |number| {
        let commands = cluster.heartbeat(number, 1, Vec::new()).await.commands;
        let checks =
            commands.iter().filter(|sent| matches!(sent.action, DatanodeAction::CheckBlocks(_)));
        checks.count()
    };
    assert_eq!((sent(1).await, sent(1).await, sent(2).await, sent(3).await), (1, 0, 1, 1));
    let nothing = CheckBlocks { live: Vec::new(), ..check(ContainerId(77)) };
    call_scm(&*scm, nothing).await.unwrap();
    assert_eq!(unreadable().await, [(container.0, 7)]);
    scm.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_dead_node_with_the_last_copy_of_a_block_keeps_it_even_if_it_is_forgotten() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = TestFleet::open(dir.path(), 4).await;
    let (container, members) = fleet.closed(1).await;
    let dead = members[0];
    fleet.silent = vec![dead];
    for other in &members[1..] {
        fleet.held.get_mut(&(*other, container.0)).unwrap().unreadable = vec![LocalId(1)];
    }
    fleet.until(container, |details| valid_on(details).len() == 4).await;
    for _ in 0..50 {
        fleet.beat().await;
        tokio::time::sleep(WORKER_INTERVAL).await;
    }
    assert!(valid_on(&fleet.details(container).await).contains(&dead));

    let refused = fleet.set_datanode(dead, DatanodeChange::Forget, false).await.unwrap_err();
    assert!(refused.message.contains("keys would be lost"), "{refused}");
    fleet.set_datanode(dead, DatanodeChange::Forget, true).await.unwrap();
    fleet.silent.clear();
    fleet.until(container, |details| valid_on(details).contains(&dead)).await;
    assert_eq!(fleet.held[&(dead, container.0)].generation, Generation(1));
    fleet.until(container, |details| details.health == [ContainerHealth::Healthy]).await;
    assert!(fleet.held.values().all(|replica| replica.unreadable.is_empty()), "{:?}", fleet.held);
    fleet.cluster.scm.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn no_copy_replaces_the_last_copy_of_a_block_on_a_disk_that_is_out_of_service() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = TestFleet::open(dir.path(), 3).await;
    let (container, _) = fleet.closed(1).await;
    let away = (1, container.0);
    fleet.with_failed_disk = vec![1];
    fleet.held.get_mut(&away).unwrap().condition = ReplicaCondition::Lost;
    for other in [2, 3] {
        fleet.held.get_mut(&(other, container.0)).unwrap().unreadable = vec![LocalId(1)];
    }

    // A copy to that node would have a newer generation, and so replace the file that comes back.
    fleet.until(container, |details| valid_on(details) == [2, 3]).await;
    for _ in 0..100 {
        fleet.beat().await;
        tokio::time::sleep(WORKER_INTERVAL).await;
    }
    assert_eq!(fleet.held[&away].generation, Generation(1));

    // The disk comes back, and the other two get the block from it.
    fleet.with_failed_disk.clear();
    fleet.held.get_mut(&away).unwrap().condition = ReplicaCondition::Whole;
    let is_repaired = |details: &ContainerDetails| {
        is_whole_on(details, &[1, 2, 3]) && details.health == [ContainerHealth::Healthy]
    };
    fleet.until(container, is_repaired).await;
    assert!(fleet.held.values().all(|replica| replica.unreadable.is_empty()), "{:?}", fleet.held);
    fleet.cluster.scm.shutdown().await;
}

//! Tests of when containers are closed so that they can be coded, and of what holds them up.

use std::time::Duration;

use rpc::service::call_scm;
use tokio::time::timeout;
use wire::cluster::node::LivenessInfo;
use wire::ids::LocalId;
use wire::scm::operator::{CloseContainer, ListDatanodes};
use wire::scm::{ContainerState, Lease, ReplicaReport, SyncLeases};
use wire::status::{Failure, Status};
use wire::storage::block::Replication;
use wire::storage::erasure::{CodeChoice, GetCoding, SetCoding};

use crate::harness::{TestFleet, TestScm, WORKER_INTERVAL, fleet_config, members_of, replica};

const MIB: u64 = 1 << 20;

/// Whether a container of 8 MiB stays open while its disks have `free_bytes` left.
async fn stays_open(disks: u128, block_count: u64, free_bytes: u64) -> bool {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = TestFleet::open(dir.path(), disks).await;
    let lease = fleet.cluster.grant(Replication::Three, 1, &[]).await.unwrap();

    let report = ReplicaReport { used_bytes: 8 * MIB, block_count, ..replica(lease.container) };
    for member in members_of(&lease) {
        fleet.held.insert((member, lease.container.0), report.clone());
    }
    fleet.capacity_bytes = Some(8 * MIB + free_bytes);
    fleet.beat().await;

    let state = fleet.details(lease.container).await.state;
    fleet.cluster.scm.shutdown().await;
    state == ContainerState::Open
}

#[tokio::test]
async fn a_container_closes_when_it_takes_more_than_its_disks_have_left() {
    assert!(stays_open(6, 8, 9 * MIB).await);
    assert!(!stays_open(6, 8, 7 * MIB).await);
}

#[tokio::test]
async fn a_container_that_would_not_be_coded_stays_open() {
    assert!(stays_open(6, 2000, 7 * MIB).await, "its objects are small");
    assert!(stays_open(3, 8, 7 * MIB).await, "three disks have no code");
}

/// Requests a lease while a container is being converted on six disks of 10 GiB, which each have
/// `free_bytes` left, after the disks in `failed` have failed.
async fn grant_during_conversion(free_bytes: u64, failed: &[u128]) -> Result<Lease, Failure> {
    const CAPACITY: u64 = 10 << 30;
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = TestFleet::open(dir.path(), 6).await;
    let scm = fleet.cluster.scm.clone();
    let lease = fleet.cluster.grant(Replication::Three, 1, &[]).await.unwrap();
    let report = ReplicaReport { used_bytes: 8 * MIB, block_count: 8, ..replica(lease.container) };
    for member in members_of(&lease) {
        fleet.held.insert((member, lease.container.0), report.clone());
    }
    (fleet.capacity_bytes, fleet.foreign_bytes) = (Some(CAPACITY), CAPACITY - free_bytes);
    fleet.beat().await;

    fleet.cluster.clock.advance_ms(1);
    call_scm(&*scm, SetCoding { choice: CodeChoice::Auto }).await.unwrap();
    let is_converting = async || {
        let synced = call_scm(&*scm, SyncLeases::default()).await.unwrap();
        synced.coding.is_some_and(|coding| coding.is_freeing_space)
    };
    let conversion = async {
        while !is_converting().await {
            fleet.beat().await;
            tokio::time::sleep(WORKER_INTERVAL).await;
        }
    };
    timeout(Duration::from_secs(60), conversion).await.expect("a conversion begins");

    fleet.with_failed_disk = failed.to_vec();
    fleet.beat().await;
    let outcome = fleet.cluster.grant(Replication::Three, 2, &[]).await;
    scm.shutdown().await;
    outcome
}

#[tokio::test]
async fn writers_wait_for_conversions_only_if_the_disks_lack_room_for_them() {
    let held = grant_during_conversion(48 * MIB, &[]).await;
    assert_eq!(held.unwrap_err().status, Status::DiskFull);

    // Less than a tenth is free, but that is room for many containers.
    grant_during_conversion(512 * MIB, &[]).await.unwrap();
    grant_during_conversion(512 * MIB, &[6]).await.unwrap();
}

#[tokio::test]
async fn choosing_a_code_closes_open_containers_and_names_what_cannot_be_converted() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = TestFleet::open(dir.path(), 6).await;
    let lease = fleet.cluster.grant(Replication::Three, 1, &[]).await.unwrap();
    let report = ReplicaReport { used_bytes: 8 * MIB, block_count: 8, ..replica(lease.container) };
    for member in members_of(&lease) {
        fleet.held.insert((member, lease.container.0), report.clone());
    }
    fleet.beat().await;
    let scm = fleet.cluster.scm.clone();

    assert_eq!(call_scm(&*scm, GetCoding {}).await.unwrap().waiting_containers, 0);

    fleet.cluster.clock.advance_ms(1);
    call_scm(&*scm, SetCoding { choice: CodeChoice::Auto }).await.unwrap();
    let info = call_scm(&*scm, GetCoding {}).await.unwrap();
    assert_eq!((info.waiting_containers, info.requested_containers), (1, 1));

    // The test's datanodes build no shards, so the replicas are damaged before they are sealed.
    let is_closing = async || fleet.details(lease.container).await.state == ContainerState::Closing;
    while !is_closing().await {
        tokio::task::yield_now().await;
    }
    fleet.held.values_mut().for_each(|report| report.unreadable = vec![LocalId(1)]);
    fleet.until(lease.container, |details| details.state == ContainerState::Closed).await;
    let why = "container 1 waits, because one of its replicas has a damaged or unfinished block";
    assert_eq!(call_scm(&*scm, GetCoding {}).await.unwrap().blocked.unwrap(), why);

    // The conversion of a newer container does not hide that.
    let newer = fleet.cluster.grant(Replication::Three, 2, &[]).await.unwrap();
    let report = ReplicaReport { used_bytes: 8 * MIB, block_count: 8, ..replica(newer.container) };
    for member in members_of(&newer) {
        fleet.held.insert((member, newer.container.0), report.clone());
    }
    call_scm(&*scm, CloseContainer { container: newer.container }).await.unwrap();
    let info = async {
        loop {
            fleet.beat().await;
            let info = call_scm(&*scm, GetCoding {}).await.unwrap();
            if info.converting_containers > 0 {
                return info;
            }
        }
    };
    let info = timeout(Duration::from_secs(60), info).await.expect("a conversion begins");
    assert!(info.blocked.unwrap().starts_with("container 1 waits"));
    scm.shutdown().await;

    // A new leader has no reports, and must not say that the conversion is done.
    let clock = fleet.cluster.clock.clone();
    drop((scm, fleet));
    let config = fleet_config(dir.path());
    let dead_after_s = config.dead_silence_ms / 1000;
    let scm = TestScm::open_with(config, clock.clone()).await.scm;

    // Nor may it say so when the datanodes count as dead.
    for _ in 0..2 * dead_after_s {
        assert_eq!(call_scm(&*scm, GetCoding {}).await.unwrap().requested_containers, 1);
        clock.advance_ms(1000);
    }
    let datanodes = call_scm(&*scm, ListDatanodes {}).await.unwrap();
    assert!(datanodes.iter().all(|datanode| datanode.liveness == LivenessInfo::Dead));
    let blocked = call_scm(&*scm, GetCoding {}).await.unwrap().blocked.unwrap();
    assert_eq!(blocked, "container 1 waits, because none of its replicas has been reported");
    scm.shutdown().await;
}

#[tokio::test]
async fn a_container_that_is_newer_than_the_choice_of_the_code_is_not_requested() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = TestFleet::open(dir.path(), 6).await;
    let scm = fleet.cluster.scm.clone();
    call_scm(&*scm, SetCoding { choice: CodeChoice::Auto }).await.unwrap();

    fleet.cluster.clock.advance_ms(1);
    let lease = fleet.cluster.grant(Replication::Three, 1, &[]).await.unwrap();
    let report = ReplicaReport { used_bytes: 8 * MIB, block_count: 8, ..replica(lease.container) };
    for member in members_of(&lease) {
        fleet.held.insert((member, lease.container.0), report.clone());
    }
    fleet.beat().await;
    call_scm(&*scm, CloseContainer { container: lease.container }).await.unwrap();
    fleet.until(lease.container, |details| details.state == ContainerState::Closed).await;

    let info = call_scm(&*scm, GetCoding {}).await.unwrap();
    assert_eq!((info.waiting_containers, info.requested_containers), (1, 0));
    scm.shutdown().await;
}

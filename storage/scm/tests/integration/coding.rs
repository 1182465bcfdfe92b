//! Tests of when containers are closed so that they can be coded.

use wire::block::Replication;
use wire::scm::{ContainerState, ReplicaReport};

use crate::harness::{TestFleet, members_of, replica};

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

//! Tests of what a writer is told if only an operator can make room for its objects.

use std::path::Path;

use rpc::service::call_scm;
use wire::scm::RegisterDatanode;
use wire::status::{Failure, Status};
use wire::storage::block::Replication;

use crate::harness::{CLUSTER, TestScm, config, registration};

/// Returns the registration of a datanode. The numbers 10 to 19 are on node1, and so on.
fn on_its_node(number: u128) -> RegisterDatanode {
    let (mut request, node) = (registration(CLUSTER, number, 1), number / 10);
    request.datanode.address = Some(format!("10.0.0.{node}:1").parse().unwrap());
    request.node = format!("node{node}:/mnt/disk{number}");
    request
}

/// Opens a store that has formed with these datanodes, of which those in `full` have no space.
async fn formed(dir: &Path, datanodes: &[u128], full: &[u128]) -> TestScm {
    let cluster = TestScm::open(dir).await;
    cluster.report_node("gateway", 0).await;
    for number in datanodes {
        let mut request = on_its_node(*number);
        if full.contains(number) {
            request.disks[0].available_bytes = 0;
        }
        call_scm(&*cluster.scm, request).await.unwrap();
    }
    cluster
}

/// Returns the failure of a grant after all datanodes but `survivors` have been silent for `ms`.
async fn failure_after(cluster: &TestScm, ms: u64, survivors: &[u128]) -> Failure {
    cluster.clock.advance_ms(ms);
    for number in survivors {
        cluster.heartbeat(*number, 1, Vec::new()).await;
    }
    cluster.grant(Replication::Three, 1, &[]).await.unwrap_err()
}

#[tokio::test]
async fn writers_wait_for_silent_nodes_but_not_for_dead_ones() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = formed(dir.path(), &[10, 11, 20, 30], &[]).await;
    let dead_ms = config(dir.path()).dead_silence_ms;

    let silent = failure_after(&cluster, dead_ms - 1, &[10, 11]).await;
    assert_eq!((silent.status, silent.needs_operator), (Status::Retry, false));

    let dead = failure_after(&cluster, 1, &[10, 11]).await;
    assert_eq!((dead.status, dead.needs_operator), (Status::Refused, true));
    assert_eq!(
        dead.message,
        "New objects need 2 working nodes, but only 1 is available. Disks on node2, node3 are down \
         or in maintenance. Restore or add a node. To write with less redundancy meanwhile, run \
         `ferrozone admin failure-domain disk`, and set it back to `node` afterwards."
    );

    let one_disk = failure_after(&cluster, dead_ms, &[10]).await;
    assert!(one_disk.message.contains("set-replication one"), "{one_disk}");
    cluster.scm.shutdown().await;
}

#[tokio::test]
async fn only_nodes_without_any_space_are_named_as_full() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = formed(dir.path(), &[10, 11, 20, 30, 31], &[11, 30, 31]).await;

    let full = cluster.grant(Replication::Three, 1, &[]).await.unwrap_err();
    assert_eq!((full.status, full.needs_operator), (Status::DiskFull, true));
    assert!(full.message.starts_with("There is no space left on node3, and"), "{full}");
    cluster.scm.shutdown().await;
}

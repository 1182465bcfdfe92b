//! Tests of when the automatic choice of the erasure code is recorded.

use std::path::Path;
use std::sync::Arc;

use rpc::service::call_scm;
use wire::cluster::upgrade::{FeatureLevel, RaiseFeatureLevel};
use wire::ids::ContainerId;
use wire::storage::erasure::{CodeChoice, GetCoding, SetCoding};

use crate::harness::{TestScm, config, replica};

async fn open(dir: &Path, initial_nodes: usize) -> TestScm {
    TestScm::open_with(scm::ScmConfig { initial_nodes, ..config(dir) }, Arc::default()).await
}

/// Registers these datanodes, and returns the cluster's code and the one that suits its disks.
async fn codes_with(cluster: &TestScm, datanodes: impl IntoIterator<Item = u128>) -> [String; 2] {
    for number in datanodes {
        cluster.register(number, 1).await;
    }
    let info = call_scm(&*cluster.scm, GetCoding {}).await.unwrap();
    [info.code, info.recommended_code]
        .map(|code| code.map_or("none".to_owned(), |it| it.to_string()))
}

async fn write_block(cluster: &TestScm) {
    let lease = cluster.grant(wire::storage::block::Replication::One, 1, &[]).await.unwrap();
    assert_eq!(lease.container, ContainerId(1));
    cluster.heartbeat(1, 1, vec![replica(lease.container)]).await;
}

#[tokio::test]
async fn the_first_block_determines_the_code_until_an_operator_chooses_again() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = open(dir.path(), 1).await;
    cluster.report_node("a", 1).await;
    assert_eq!(codes_with(&cluster, [1]).await, ["none", "none"]);
    write_block(&cluster).await;
    assert_eq!(codes_with(&cluster, 2..=4).await, ["none", "rs-2-2"]);

    call_scm(&*cluster.scm, SetCoding { choice: CodeChoice::Auto }).await.unwrap();
    assert_eq!(codes_with(&cluster, [5]).await, ["rs-2-2", "rs-3-2"]);
    cluster.scm.shutdown().await;
}

#[tokio::test]
async fn the_code_of_an_empty_store_follows_its_disks() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = open(dir.path(), 1).await;
    cluster.report_node("a", 4).await;
    assert_eq!(codes_with(&cluster, 1..=4).await, ["rs-2-2", "rs-2-2"]);
    assert_eq!(codes_with(&cluster, 5..=6).await, ["rs-4-2", "rs-4-2"]);
    cluster.scm.shutdown().await;
}

#[tokio::test]
async fn an_early_block_does_not_determine_the_code_before_the_initial_disks_have_registered() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = open(dir.path(), 1).await;
    cluster.report_node("a", 5).await;
    cluster.register(1, 1).await;
    write_block(&cluster).await;
    assert_eq!(codes_with(&cluster, 2..=6).await, ["rs-3-2", "rs-4-2"]);
    cluster.scm.shutdown().await;
}

#[tokio::test]
async fn the_number_of_initial_nodes_survives_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = open(dir.path(), 2).await;
    cluster.register(1, 1).await;
    cluster.scm.shutdown().await;
    drop(cluster);

    let cluster = open(dir.path(), 1).await;
    cluster.report_node("a", 1).await;
    cluster.register(1, 1).await;
    write_block(&cluster).await;
    assert_eq!(codes_with(&cluster, 2..=4).await, ["rs-2-2", "rs-2-2"]);

    cluster.report_node("gateway", 0).await;
    assert_eq!(codes_with(&cluster, [5]).await, ["rs-2-2", "rs-3-2"]);
    cluster.scm.shutdown().await;
}

#[tokio::test]
async fn the_upgrade_records_the_code_that_is_in_effect() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path());
    config.replica.first_level = FeatureLevel::BASELINE;
    let cluster = TestScm::open_with(config, Arc::default()).await;
    codes_with(&cluster, 1..=4).await;
    call_scm(&*cluster.scm, SetCoding { choice: CodeChoice::Auto }).await.unwrap();
    assert_eq!(codes_with(&cluster, [5]).await, ["rs-3-2", "rs-3-2"]);

    call_scm(&*cluster.scm, RaiseFeatureLevel { level: FeatureLevel::V0_5 }).await.unwrap();
    assert_eq!(codes_with(&cluster, [6]).await, ["rs-3-2", "rs-4-2"]);
    cluster.scm.shutdown().await;
}

#[tokio::test]
async fn an_operator_ends_the_wait_for_initial_nodes_that_never_come() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = open(dir.path(), 5).await;
    cluster.register(1, 1).await;
    write_block(&cluster).await;

    call_scm(&*cluster.scm, SetCoding { choice: CodeChoice::Auto }).await.unwrap();
    assert_eq!(codes_with(&cluster, 2..=4).await, ["none", "rs-2-2"]);
    cluster.scm.shutdown().await;
}

#[tokio::test]
async fn no_code_is_recommended_while_a_disk_is_dead() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = open(dir.path(), 1).await;
    cluster.report_node("a", 1).await;
    cluster.register(1, 1).await;
    write_block(&cluster).await;

    cluster.clock.advance_ms(config(dir.path()).dead_silence_ms);
    assert_eq!(codes_with(&cluster, 2..=4).await, ["none", "none"]);
    assert_eq!(codes_with(&cluster, [1]).await, ["none", "rs-2-2"]);
    cluster.scm.shutdown().await;
}

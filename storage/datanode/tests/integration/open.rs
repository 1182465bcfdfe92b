//! What a datanode opens and what it refuses, tested on real directories.

use std::fs;
use std::path::Path;

use datanode::format::identity::Identity;
use datanode::{Datanode, DatanodeConfig, OpenError};
use wire::ids::{ClusterId, DatanodeId};

fn cluster(byte: u8) -> ClusterId {
    ClusterId(uuid::Uuid::from_bytes([byte; 16]))
}

async fn open(path: &Path) -> Result<Datanode, OpenError> {
    let io = platform::fs::open_own_dir(path).unwrap();
    let open = || Datanode::open(DatanodeConfig::new(cluster(1)), io);
    tokio::task::spawn_blocking(open).await.expect("opening does not panic")
}

#[tokio::test]
async fn an_empty_directory_is_formatted_and_keeps_its_identity() {
    let dir = tempfile::tempdir().unwrap();
    let disk = dir.path().join("not/yet/there");
    let first = open(&disk).await.unwrap();
    let id = first.id();
    first.shutdown().await;
    drop(first);
    let second = open(&disk).await.unwrap();
    assert_eq!(second.id(), id);
    second.shutdown().await;
}

#[tokio::test]
async fn a_disk_in_use_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let first = open(dir.path()).await.unwrap();
    let refused = open(dir.path()).await.err().unwrap();
    assert!(matches!(refused, OpenError::Locked { .. }), "{refused}");
    first.shutdown().await;
}

#[tokio::test]
async fn disks_of_others_are_refused_and_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    let identity = |cluster, datanode: u8| Identity {
        cluster,
        datanode: DatanodeId(uuid::Uuid::from_bytes([datanode; 16])),
        disk: uuid::Uuid::from_bytes([9; 16]),
    };
    let put = |name: &str, bytes: &[u8]| {
        let disk = dir.path().join(name);
        fs::create_dir_all(&disk).unwrap();
        fs::write(disk.join("identity"), bytes).unwrap();
        disk
    };
    let foreign = put("foreign", &identity(cluster(2), 3).encode());
    let refused = open(&foreign).await.err().unwrap();
    assert!(matches!(refused, OpenError::WrongCluster { .. }), "{refused}");
    assert!(!foreign.join("index.redb").exists());

    let mut bytes = identity(cluster(1), 3).encode();
    bytes[8] = 7;
    let future = put("future", &bytes);
    let refused = open(&future).await.err().unwrap();
    assert!(matches!(refused, OpenError::UnknownVersion { version: 7, .. }), "{refused}");

    let damaged = put("damaged", b"FzDiskId");
    let refused = open(&damaged).await.err().unwrap();
    assert!(matches!(refused, OpenError::IdentityDamaged { .. }), "{refused}");

    let nameless = dir.path().join("nameless");
    fs::create_dir_all(&nameless).unwrap();
    fs::write(nameless.join("0000000000000001.container"), b"").unwrap();
    let refused = open(&nameless).await.err().unwrap();
    assert!(matches!(refused, OpenError::IdentityMissing { .. }), "{refused}");
}

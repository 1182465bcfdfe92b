//! Starts OM on a directory that was written before buckets could be versioned.
//!
//! `upgrade/before_versions.txt` has the bytes of its files. A line names a file and its length.
//! Each line after it has an offset and the bytes there, in hexadecimal, and how often they are
//! repeated. All other bytes are zero. An earlier version of the program wrote the directory, so
//! the bytes never change.
//!
//! The bucket `old` has a tag and four keys. Two of them are only in the log, because the program
//! was killed.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use crate::support::{FakeScm, OmFixture, bucket_ref, entry, key, until, user};
use client::service::{CallError, ScmService};
use tempfile::TempDir;
use wire::block::Replication;
use wire::ids::{BlockId, ContainerId, LocalId, SessionId};
use wire::names::BucketName;
use wire::om::{
    BucketRef, CreateBucket, DeleteKeys, GetBucket, GetBucketConfig, ListVersions, LookupKey,
    Rejection, SetBucketVersioning, VersionItem, VersionName, WriteCondition, WriteContext,
};
use wire::scm::{GrantLease, ScmRequest};
use wire::version_id::VersionIdKey;

/// The session that created the bucket.
const SESSION: SessionId = SessionId(2);

/// The block of a key that was deleted.
const DELETED: BlockId = BlockId { container: ContainerId(1), local: LocalId(18) };

/// The keys, their sizes, and how many blocks they have.
const KEYS: [(&str, u64, usize); 4] =
    [("copy", 100, 1), ("logged", 200, 1), ("many", 25 << 20, 5), ("one", 100, 1)];

fn unpack(dir: &Path) {
    let mut file = None;
    for line in include_str!("../upgrade/before_versions.txt").lines() {
        let (at, rest) = line.split_once(' ').unwrap();
        if let Ok(offset) = at.parse() {
            let (bytes, count) = rest.split_once(" x").unwrap_or((rest, "1"));
            let bytes = hex::decode(bytes).unwrap().repeat(count.parse().unwrap());
            file.as_ref().map(|file: &File| file.write_all_at(&bytes, offset)).unwrap().unwrap();
            continue;
        }

        let path = dir.join(at);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        let created = File::create(path).unwrap();
        created.set_len(rest.parse().unwrap()).unwrap();
        file = Some(created);
    }
}

/// Returns size and blocks of a version.
async fn read(
    fixture: &OmFixture,
    bucket: &BucketRef,
    name: &str,
    version: Option<VersionName>,
) -> Result<(u64, Vec<BlockId>), CallError> {
    let found = fixture.call(LookupKey { version, ..OmFixture::lookup(bucket, name) }).await?;
    let entries = found.layout.unwrap().entries;
    Ok((found.info.head.size, entries.into_iter().map(|entry| entry.block).collect()))
}

/// Returns key, version and whether it is the latest of each version in the bucket.
async fn list(fixture: &OmFixture, bucket: &BucketRef) -> Vec<(String, VersionName, bool)> {
    let request = ListVersions {
        bucket: bucket.clone(),
        prefix: String::new(),
        delimiter: String::new(),
        key_after: String::new(),
        version_after: None,
        max: 100,
    };

    let items = fixture.call(request).await.unwrap().items.into_iter();
    let shown = items.map(|item| match item {
        VersionItem::Object { key, head, is_latest } => (key.to_string(), head.name(), is_latest),
        VersionItem::Marker { key, marker, is_latest } => {
            (key.to_string(), marker.name(), is_latest)
        }
        VersionItem::Prefix(prefix) => panic!("{prefix} in a listing without delimiter"),
    });
    shown.collect()
}

#[tokio::test]
async fn keys_of_a_former_version_are_there_and_can_be_versioned() {
    let dir = TempDir::new().unwrap();
    unpack(dir.path());
    let scm = Arc::new(FakeScm::default());
    // SCM knows the lease that the directory has.
    let grant = GrantLease {
        replication: Replication::One,
        request: 1,
        avoid: Vec::new(),
        avoid_datanodes: Vec::new(),
        full_datanodes: Vec::new(),
        held: Vec::new(),
    };
    scm.handle(ScmRequest::GrantLease(grant)).await.unwrap();
    let mut fixture = OmFixture::open(&dir, scm.clone()).await;

    let get_request =
        GetBucket { name: BucketName::new("old").unwrap(), authority: Default::default() };
    let info = fixture.call(get_request.clone()).await.unwrap();
    assert_eq!((info.settings.versioning, info.settings.documents.len()), (None, 1));

    // The reply to the command that created the bucket is readable, too.
    let again = CreateBucket {
        context: WriteContext { session: SESSION, sequence: 1, acknowledged: 0 },
        name: info.name.clone(),
        owner: user("root"),
        location: String::new(),
        authority: Default::default(),
        options: Default::default(),
    };
    assert_eq!(fixture.call(again).await.unwrap().id, info.id);

    let document = GetBucketConfig {
        bucket: bucket_ref(info.clone()),
        kind: info.settings.documents[0].clone(),
    };
    assert_eq!(fixture.call(document).await.unwrap().unwrap(), "<Tagging/>");

    let bucket = bucket_ref(info);
    let all_null = KEYS.map(|(name, ..)| (name.to_owned(), VersionName::Null, true));
    assert_eq!(list(&fixture, &bucket).await, all_null);
    let mut old_blocks = Vec::new();
    for (name, size, count) in KEYS {
        let (found, blocks) = read(&fixture, &bucket, name, None).await.unwrap();
        assert_eq!((found, blocks.len()), (size, count), "{name}");
        assert_eq!(
            read(&fixture, &bucket, name, Some(VersionName::Null)).await.unwrap(),
            (size, blocks.clone())
        );
        old_blocks.push(blocks);
    }

    let id_key = VersionIdKey::from_bytes([1; 16]);
    let enable =
        SetBucketVersioning { context: fixture.context(), bucket, is_enabled: true, id_key };
    fixture.call(enable).await.unwrap();
    let bucket = bucket_ref(fixture.call(get_request).await.unwrap());
    assert_eq!(list(&fixture, &bucket).await, all_null);

    let loan = fixture.loan(4).await;
    for (at, (name, ..)) in KEYS.into_iter().enumerate() {
        fixture.put(&bucket, name, vec![entry(&loan, at as u64, 7)]).await;
    }
    let context = fixture.context();
    let keys = vec![(key("one"), WriteCondition::None)];
    fixture
        .call(DeleteKeys {
            context,
            bucket: bucket.clone(),
            keys,
            versions: Vec::new(),
            modified_ms: None,
        })
        .await
        .unwrap();
    fixture.om.shutdown().await;
    drop(fixture);

    let fixture = OmFixture::open(&dir, scm.clone()).await;
    // The key that was deleted before the upgrade gives its block back, and no other does.
    until("its block is handed over", || scm.state.lock().deleted.contains(&DELETED)).await;
    for ((name, size, _), blocks) in KEYS.into_iter().zip(old_blocks) {
        assert!(blocks.iter().all(|block| !scm.state.lock().deleted.contains(block)), "{name}");
        assert_eq!(
            read(&fixture, &bucket, name, Some(VersionName::Null)).await.unwrap(),
            (size, blocks)
        );
        let now = read(&fixture, &bucket, name, None).await;
        match name {
            "one" => assert!(matches!(now, Err(CallError::Rejected(Rejection::IsDeleteMarker(_))))),
            _ => assert_eq!(now.unwrap().0, 7),
        }
    }
    assert_eq!(list(&fixture, &bucket).await.len(), 2 * KEYS.len() + 1);
    fixture.om.shutdown().await;
}

//! Damaged rows under a sole voter that has no automatic backup: what needs the row fails or
//! waits, and everything else works.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use meta::OmConfig;
use redb::ReadableTable;
use rpc::service::CallError;
use tempfile::TempDir;
use wire::object::checksum::Etag;
use wire::object::version_id::VersionIdKey;
use wire::om::operator::{
    DamagedKeyDeleted, DamagedRow, DamagedRows, DeleteDamagedKey, GetOmOverview, ListDamagedRows,
};
use wire::om::{
    BucketRef, CompleteUpload, CompletedPart, CopyKey, DeleteKeys, EndSession, GetBucket, ListKeys,
    LookupKey, OpenSession, Rejection, SetBucketVersioning, StorageClass, UserId, VersionName,
    WriteCondition,
};
use wire::storage::block::Replication;

use crate::support::{FakeScm, OmFixture, bucket_ref, config, entry, key, until};

const PART: u64 = 5 << 20;

fn state_file(dir: &Path) -> Option<PathBuf> {
    std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).find_map(|path| {
        match path.is_dir() {
            true => state_file(&path),
            false => path.file_name().is_some_and(|name| name == "state.redb").then_some(path),
        }
    })
}

/// Flips a bit in the n-th row of a table.
fn corrupt_row(dir: &TempDir, table: &str, at: usize) {
    change_row(dir, table, at, |_, stored| *stored.last_mut().unwrap() ^= 1);
}

/// Changes the key or the stored value of the n-th row of a table, but not its checksum.
fn change_row(dir: &TempDir, table: &str, at: usize, change: fn(&mut [u8], &mut [u8])) {
    let state = state_file(dir.path()).unwrap();
    let db = redb::Database::open(state).unwrap();
    let mut txn = db.begin_write().unwrap();
    txn.set_quick_repair(true);

    {
        let definition = redb::TableDefinition::<&[u8], &[u8]>::new(table);
        let mut opened = txn.open_table(definition).unwrap();
        let (mut row_key, mut stored) = {
            let (row_key, stored) = opened.iter().unwrap().nth(at).unwrap().unwrap();
            (row_key.value().to_vec(), stored.value().to_vec())
        };
        opened.remove(row_key.as_slice()).unwrap();
        change(&mut row_key, &mut stored);
        opened.insert(row_key.as_slice(), stored.as_slice()).unwrap();
    }

    txn.commit().unwrap();
}

/// Returns settings with which nothing is reclaimed before the rows are damaged.
fn without_reclaim(dir: &TempDir) -> OmConfig {
    OmConfig { delete_grace_ms: 60 * 60 * 1000, work_interval_ms: 60 * 60 * 1000, ..config(dir) }
}

/// Writes a key with five blocks, which is enough for `layout` rows.
async fn put_long(fixture: &mut OmFixture, bucket: &BucketRef, name: &str) {
    let loan = fixture.loan(5).await;
    let upload = fixture.create_upload(bucket, name).await;
    for part in 1..=5 {
        fixture.put_part(bucket, name, upload, part, entry(&loan, u64::from(part) - 1, PART)).await;
    }

    let named = |part: u32| CompletedPart {
        part,
        etag: Some(Etag::whole([part as u8; 16])),
        checksum: None,
    };
    let complete = CompleteUpload {
        context: fixture.context(),
        bucket: bucket.clone(),
        key: key(name),
        upload,
        parts: (1..=5).map(named).collect(),
        condition: WriteCondition::None,
        expected: None,
        expected_size: None,
        modified_ms: None,
    };
    fixture.call(complete).await.unwrap();
}

async fn delete(fixture: &mut OmFixture, bucket: &BucketRef, name: &str) {
    let context = fixture.context();
    let keys = vec![(key(name), WriteCondition::None)];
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
}

#[tokio::test]
async fn damage_in_the_deletion_queue_keeps_one_block_not_all() {
    let dir = TempDir::new().unwrap();
    let scm = Arc::new(FakeScm::default());
    let mut fixture = OmFixture::open_with(without_reclaim(&dir), scm.clone()).await;
    let bucket = fixture.create_bucket("first").await;
    let loan = fixture.loan(8).await;
    for at in 0..7 {
        fixture.put(&bucket, "same", vec![entry(&loan, at, 10)]).await;
    }
    fixture.om.shutdown().await;

    // Damage the first row of the queue, and the row of the block that the second one names.
    corrupt_row(&dir, "deleted", 0);
    corrupt_row(&dir, "block", 1);

    let fixture = OmFixture::open_with(config(&dir), scm.clone()).await;
    until("all others are handed over", || scm.state.lock().deleted.len() == 5).await;
    until("none of them is left", || fixture.om.status().unwrap().deletion_backlog_blocks == 0)
        .await;
    assert!(!scm.state.lock().deleted.contains(&entry(&loan, 0, 10).block));
    fixture.om.shutdown().await;

    // After a restart the same rows are skipped again, and no block is handed over twice.
    let mut fixture = OmFixture::open_with(config(&dir), scm.clone()).await;
    let again = fixture.loan(1).await;
    fixture.put(&bucket, "same", vec![entry(&again, 0, 10)]).await;
    until("the next one is handed over", || scm.state.lock().deleted.len() == 6).await;
    assert_eq!(scm.state.lock().deleted[5], entry(&loan, 6, 10).block);
    fixture.om.shutdown().await;
}

#[tokio::test]
async fn damage_in_queued_work_keeps_one_piece_not_all() {
    let dir = TempDir::new().unwrap();
    let scm = Arc::new(FakeScm::default());
    let mut fixture = OmFixture::open_with(without_reclaim(&dir), scm.clone()).await;
    let bucket = fixture.create_bucket("first").await;
    for name in ["one", "two", "three"] {
        put_long(&mut fixture, &bucket, name).await;
    }
    for name in ["one", "two", "three"] {
        delete(&mut fixture, &bucket, name).await;
    }
    fixture.om.shutdown().await;

    // There are six pieces of work. The first cannot be read, and the fifth needs a damaged list of
    // blocks.
    corrupt_row(&dir, "work", 0);
    corrupt_row(&dir, "layout", 1);

    let fixture = OmFixture::open_with(config(&dir), scm.clone()).await;
    until("the blocks of two are freed and handed over", || scm.state.lock().deleted.len() == 10)
        .await;
    until("two pieces are left", || fixture.om.status().unwrap().queued_work == 1).await;
    fixture.om.shutdown().await;
}

#[tokio::test]
async fn a_damaged_session_fails_alone() {
    let dir = TempDir::new().unwrap();
    let scm = Arc::new(FakeScm::default());
    let mut fixture = OmFixture::open_with(without_reclaim(&dir), scm.clone()).await;
    let bucket = fixture.create_bucket("first").await;
    let loan = fixture.loan(3).await;
    fixture.put(&bucket, "kept", vec![entry(&loan, 0, 10)]).await;
    fixture.om.shutdown().await;

    corrupt_row(&dir, "session", 0);
    let short = OmConfig { session_silence_ms: 200, ..config(&dir) };
    let mut other = OmFixture::open_with(short, scm.clone()).await;
    assert_ne!(other.session, fixture.session);

    // The same nonce gives the same session. No other session's row is read for this.
    let nonce = [7; 16];
    let opened = other.call(OpenSession { nonce, gateway: None }).await.unwrap();
    assert_eq!(other.call(OpenSession { nonce, gateway: None }).await.unwrap(), opened);

    let info =
        other.call(GetBucket { name: bucket.name, authority: Default::default() }).await.unwrap();
    let bucket = bucket_ref(info);
    let loan = other.loan(1).await;
    other.put(&bucket, "new", vec![entry(&loan, 0, 10)]).await;
    assert!(other.call(OmFixture::lookup(&bucket, "kept")).await.is_ok());

    other.call(EndSession { session: opened }).await.unwrap();
    let done = |om: &meta::Om| {
        let mut workers = om.status().unwrap().workers.into_iter();
        workers.find(|worker| worker.name == "session-expiry").unwrap().done
    };
    until("silent sessions end beside it", || done(&other.om) >= 1).await;
    let overview = other.call(GetOmOverview {}).await.unwrap();
    assert_eq!((overview.keys, overview.bytes, overview.buckets, overview.volumes), (2, 20, 1, 1));
    other.om.shutdown().await;
}

async fn damaged_rows(fixture: &OmFixture) -> DamagedRows {
    // A node that has no backup tries to make one, which reads every row.
    futures_util::StreamExt::count(fixture.om.backup(platform::database::scan::ScanSpeed::Full))
        .await;
    for _ in 0..2000 {
        let found = fixture.call(ListDamagedRows { max: 10 }).await.unwrap();
        if found.count > 0 {
            return found;
        }
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    panic!("nobody found the damaged row");
}

async fn delete_damaged(
    fixture: &OmFixture,
    bucket: &BucketRef,
    name: &str,
) -> Result<DamagedKeyDeleted, CallError> {
    fixture.call(DeleteDamagedKey { bucket: bucket.name.clone(), key: key(name) }).await
}

async fn listed(fixture: &OmFixture, bucket: &BucketRef) -> Result<usize, CallError> {
    let list = ListKeys {
        bucket: bucket.clone(),
        prefix: String::new(),
        delimiter: String::new(),
        after: String::new(),
        max: 10,
    };
    fixture.call(list).await.map(|page| page.items.len())
}

#[tokio::test]
async fn a_listing_does_not_omit_a_key_that_was_corrupted_out_of_its_bucket() {
    let dir = TempDir::new().unwrap();
    let scm = Arc::new(FakeScm::default());
    let mut fixture = OmFixture::open_with(without_reclaim(&dir), scm.clone()).await;
    let bucket = fixture.create_bucket("first").await;
    let other = fixture.create_bucket("second").await;
    let loan = fixture.loan(4).await;
    fixture.put(&bucket, "a", vec![entry(&loan, 0, 10)]).await;
    fixture.put(&bucket, "b", vec![entry(&loan, 1, 10)]).await;
    fixture.put(&other, "c", vec![entry(&loan, 2, 10)]).await;
    fixture.put(&other, "d", vec![entry(&loan, 3, 10)]).await;
    fixture.om.shutdown().await;

    change_row(&dir, "key", 3, |row_key, _| row_key[0] ^= 0x40);
    let fixture = OmFixture::open_with(config(&dir), scm).await;
    assert_eq!(damaged_rows(&fixture).await.count, 1);

    assert!(matches!(
        listed(&fixture, &other).await,
        Err(CallError::Rejected(Rejection::DamagedRow))
    ));
    assert_eq!(listed(&fixture, &bucket).await.unwrap(), 2);

    delete_damaged(&fixture, &other, "d").await.unwrap();
    assert_eq!(listed(&fixture, &other).await.unwrap(), 1);
    fixture.om.shutdown().await;
}

#[tokio::test]
async fn a_key_with_a_damaged_row_is_found_and_goes_with_the_blocks_it_alone_had() {
    let dir = TempDir::new().unwrap();
    let scm = Arc::new(FakeScm::default());
    let mut fixture = OmFixture::open_with(without_reclaim(&dir), scm.clone()).await;
    let bucket = fixture.create_bucket("first").await;
    let loan = fixture.loan(4).await;
    fixture.put(&bucket, "hurt", vec![entry(&loan, 0, 10)]).await;
    fixture.put(&bucket, "well", vec![entry(&loan, 1, 20)]).await;
    let upload = fixture.create_upload(&bucket, "hurt").await;
    fixture.put_part(&bucket, "hurt", upload, 1, entry(&loan, 2, PART)).await;
    fixture.om.shutdown().await;

    corrupt_row(&dir, "key", 0);
    let mut fixture = OmFixture::open_with(config(&dir), scm.clone()).await;

    // The inspection finds the row, although nobody has asked for the key.
    let found = damaged_rows(&fixture).await;
    let named =
        DamagedRow { table: "key".into(), bucket: Some("first".into()), key: Some("hurt".into()) };
    assert_eq!(found, DamagedRows { count: 1, rows: vec![named], undecryptable: None });
    assert!(matches!(
        listed(&fixture, &bucket).await,
        Err(CallError::Rejected(Rejection::DamagedRow))
    ));

    let refused = delete_damaged(&fixture, &bucket, "well").await;
    assert!(matches!(refused, Err(CallError::Rejected(Rejection::Invalid(_)))), "{refused:?}");
    let deleted = delete_damaged(&fixture, &bucket, "hurt").await.unwrap();
    assert_eq!(deleted, DamagedKeyDeleted { freed_blocks: 1, kept_blocks: 0 });
    let again = delete_damaged(&fixture, &bucket, "hurt").await;
    assert!(matches!(again, Err(CallError::Rejected(Rejection::NoSuchKey))), "{again:?}");
    assert_eq!(listed(&fixture, &bucket).await.unwrap(), 1);
    assert_eq!(fixture.call(ListDamagedRows { max: 10 }).await.unwrap().count, 0);
    let overview = fixture.call(GetOmOverview {}).await.unwrap();
    assert_eq!((overview.keys, overview.bytes), (1, 20));
    until("its block is handed over", || !scm.state.lock().deleted.is_empty()).await;
    assert_eq!(scm.state.lock().deleted, [entry(&loan, 0, 10).block], "not the upload's");

    let again = fixture.loan(1).await;
    fixture.put(&bucket, "hurt", vec![entry(&again, 0, 30)]).await;
    assert_eq!(listed(&fixture, &bucket).await.unwrap(), 2);
    fixture.om.shutdown().await;
}

#[tokio::test]
async fn blocks_that_a_copy_needs_stay_when_a_damaged_key_goes() {
    let dir = TempDir::new().unwrap();
    let scm = Arc::new(FakeScm::default());
    let mut fixture = OmFixture::open_with(without_reclaim(&dir), scm.clone()).await;
    let bucket = fixture.create_bucket("first").await;
    let loan = fixture.loan(2).await;
    let written = fixture.put(&bucket, "hurt", vec![entry(&loan, 0, 10)]).await;
    let copy = CopyKey {
        context: fixture.context(),
        source_bucket: bucket.clone(),
        source_key: key("hurt"),
        source_version: written.version,
        bucket: bucket.clone(),
        key: key("copy"),
        condition: WriteCondition::None,
        owner: UserId("root".into()),
        storage_class: StorageClass::Standard,
        replication: Replication::One,
        attributes: None,
        options: Default::default(),
    };
    fixture.call(copy).await.unwrap();
    fixture.put(&bucket, "rotten block", vec![entry(&loan, 1, 10)]).await;
    fixture.om.shutdown().await;

    corrupt_row(&dir, "key", 1);
    corrupt_row(&dir, "block", 1);
    let mut fixture = OmFixture::open_with(config(&dir), scm.clone()).await;

    let kept = DamagedKeyDeleted { freed_blocks: 0, kept_blocks: 1 };
    assert_eq!(delete_damaged(&fixture, &bucket, "hurt").await.unwrap(), kept);

    // This key's row is intact, but the key cannot be deleted, because the row of its block is
    // damaged.
    let (context, keys) = (fixture.context(), vec![(key("rotten block"), WriteCondition::None)]);
    let refused = fixture
        .call(DeleteKeys {
            context,
            bucket: bucket.clone(),
            keys,
            versions: Vec::new(),
            modified_ms: None,
        })
        .await;
    assert!(matches!(refused, Err(CallError::Rejected(Rejection::DamagedRow))), "{refused:?}");
    assert_eq!(delete_damaged(&fixture, &bucket, "rotten block").await.unwrap(), kept);

    assert_eq!(listed(&fixture, &bucket).await.unwrap(), 1);
    assert!(fixture.call(OmFixture::lookup(&bucket, "copy")).await.is_ok());
    until("all work is done", || fixture.om.status().unwrap().deletion_backlog_blocks == 0).await;
    assert!(scm.state.lock().deleted.is_empty(), "the copy needs its block");
    fixture.om.shutdown().await;
}

#[tokio::test]
async fn damaged_versions_go_and_the_others_stay() {
    let dir = TempDir::new().unwrap();
    let scm = Arc::new(FakeScm::default());
    let mut fixture = OmFixture::open_with(without_reclaim(&dir), scm.clone()).await;
    let bucket = fixture.create_bucket("first").await;
    let loan = fixture.loan(3).await;
    fixture.put(&bucket, "key", vec![entry(&loan, 0, 10)]).await;

    let (context, id_key) = (fixture.context(), VersionIdKey::random());
    fixture
        .call(SetBucketVersioning { context, bucket: bucket.clone(), is_enabled: true, id_key })
        .await
        .unwrap();
    let info =
        fixture.call(GetBucket { name: bucket.name, authority: Default::default() }).await.unwrap();
    let bucket = bucket_ref(info);
    for at in 1..3 {
        fixture.put(&bucket, "key", vec![entry(&loan, at, 10)]).await;
    }
    fixture.om.shutdown().await;

    // The newest of the two older versions, and the place of the version `null`, which is the other
    // one.
    corrupt_row(&dir, "version", 0);
    corrupt_row(&dir, "null_version", 0);
    let fixture = OmFixture::open_with(config(&dir), scm.clone()).await;

    let named = damaged_rows(&fixture).await.rows[0].clone();
    assert_eq!((named.bucket.as_deref(), named.key.as_deref()), (Some("first"), Some("key")));
    let null = LookupKey { version: Some(VersionName::Null), ..OmFixture::lookup(&bucket, "key") };
    assert!(matches!(
        fixture.call(null.clone()).await,
        Err(CallError::Rejected(Rejection::DamagedRow))
    ));

    // Of two calls with the same diagnosis, only one may take effect.
    let call = || delete_damaged(&fixture, &bucket, "key");
    let (first, second) = tokio::join!(call(), call());
    let deleted: Vec<_> = first.into_iter().chain(second).collect();
    assert_eq!(deleted, [DamagedKeyDeleted { freed_blocks: 1, kept_blocks: 0 }]);
    assert_eq!(fixture.call(ListDamagedRows { max: 10 }).await.unwrap().count, 0);
    assert!(
        fixture.call(null).await.is_ok()
            && fixture.call(OmFixture::lookup(&bucket, "key")).await.is_ok()
    );
    until("its block is handed over", || !scm.state.lock().deleted.is_empty()).await;
    assert_eq!(scm.state.lock().deleted, [entry(&loan, 1, 10).block]);
    fixture.om.shutdown().await;
}

//! Checks that this version writes the committed bytes: `tests/fixtures/{rows,commands}_9.txt`, one
//! sample per line.
//!
//! A change of the encoding fails here. If the change is intended (an appended field), keep the old
//! file, because its bytes must decode forever (`tests/format_om.rs`), and give the new file the
//! next number. A new command or table only adds lines, and needs no new file. `UPDATE_FORMATS=1`
//! writes the files.

use std::fmt::Write;

use serde_bytes::ByteBuf;
use store::Rows;
use wire::ids::{
    BucketId, ContainerId, LeaseId, LoanId, LocalId, SessionId, VersionId, VersionOrder, WriteId,
};
use wire::limits::PART_BYTES_MIN;
use wire::message_pack;
use wire::names::{BucketName, KeyName};
use wire::object::checksum::{Checksum, ChecksumAlgorithm, ChecksumKind, Etag};
use wire::object::version_id::VersionIdKey;
use wire::om::operator::{LifecycleCounts, Quota};
use wire::om::{
    AbortUpload, BucketRef, ChangeSettings, CompleteUpload, CompletedPart, ConfigKind, CopyKey,
    CopyOptions, CreateBucket, CreateNamespaceBucket, CreateUpload, CreateVolume, DataKeyCustodian,
    DeleteBucket, DeleteBucketConfig, DeleteKeys, DeleteNamespaceBucket, DeleteVolume,
    DeletedVersion, Encryption, EncryptionKeyChange, KeyAttributes, KeyOrigin, ObjectLock,
    ObservedVersion, PauseLifecycle, PutBucketConfig, ReleaseBlocks, RetentionMode,
    RetentionPeriod, SetBucketQuota, SetBucketVersioning, SetDefaultReplication, SetObjectLock,
    SetVolume, SettingsChange, StorageClass, UserId, VersionName, WriteCondition, WriteContext,
};
use wire::storage::block::Replication;

use super::{
    TestState, block_id, bucket_ref, commit_key, commit_part, entry_of, etag_of_size, user,
};
use crate::inspect;
use crate::state::RowsExt;
use crate::state::blocks::deletion::{BeginHandover, FinishHandover};
use crate::state::blocks::lease::{AddLease, DropLeases, EndLeases, RetireContainer};
use crate::state::blocks::loan::{ExpireLoans, TakeLoan};
use crate::state::blocks::orphan::FreeOrphans;
use crate::state::blocks::postponement::PostponeDeletion;
use crate::state::blocks::schema::{
    Data, LAYOUT, LEASE, LayoutItem, LeaseRow, PartLayout, layout_row_key,
};
use crate::state::buckets::bucket::{self, InitDefaults};
use crate::state::buckets::schema::{BUCKET, USED_ELSEWHERE, UsageRow};
use crate::state::cluster::schema::{HISTORY, META, WORK, Work, WorkRow, work_row_key};
use crate::state::cluster::session::{EndSession, OpenSession};
use crate::state::command::Command;
use crate::state::credentials::access::{PutUser, RetainAccessKeys, SetRootKey};
use crate::state::credentials::encryption_key::SetEncryptionKey;
use crate::state::credentials::schema::RootKeyRow;
use crate::state::encoding::encode;
use crate::state::objects::lifecycle::{MoveVersions, NoteLifecycle, VersionMove};
use crate::state::objects::multipart::ExpireUploads;
use crate::state::objects::schema::{
    FORMER_NAMES, KEY, KeyRow, LAST_TAGS, LastTagsRow, LifecycleRow, SearchPlace, VersionsAbove,
    key_row_key,
};
use crate::state::recovery::damage::{DamagedPast, DamagedVersions, DropDamagedKey};
use crate::state::recovery::restored::{NoteReconciliation, NoteSalvage};
use crate::state::recovery::schema::ReconciliationRow;
use crate::state::schema::TABLES;
use crate::state::tests::{self, groups, iam, journal, snapshots};
use crate::state::work::WorkOff;

const SESSION: SessionId = SessionId(1);

fn context(sequence: u64) -> WriteContext {
    WriteContext { session: SESSION, sequence, acknowledged: sequence - 1 }
}

fn attributes() -> KeyAttributes {
    KeyAttributes {
        content_type: Some("text/plain".into()),
        expires: Some("never".into()),
        user_metadata: vec![("colour".into(), "grün".into())],
        ..KeyAttributes::default()
    }
}

/// Returns one command of each kind, in an order in which all of them succeed.
fn commands() -> Vec<Command> {
    let bucket = bucket_ref("bucket", 3);
    let key = |name: &str| KeyName::new(name).unwrap();
    let upload = WriteId { session: SESSION, sequence: 10 };
    let big = |local| entry_of(block_id(7, local), PART_BYTES_MIN);
    let checksum = Some((ChecksumAlgorithm::Crc64Nvme, ChecksumKind::FullObject));

    let mut commit =
        commit_key(context(3), bucket.clone(), "a/key", vec![entry_of(block_id(7, 1), 300)]);
    commit.attributes = attributes();
    commit.checksum = Some((ChecksumAlgorithm::Sha256, ChecksumKind::Composite));
    commit.checksums = vec![Checksum::full(ChecksumAlgorithm::Crc32, vec![1, 2, 3, 4])];
    let long: Vec<_> = (2..8).map(|local| entry_of(block_id(7, local), 70_000)).collect();

    let create = |sequence, name: &str| CreateUpload {
        context: context(sequence),
        bucket: bucket.clone(),
        key: key(name),
        owner: user("root"),
        storage_class: StorageClass::ReducedRedundancy,
        replication: Replication::One,
        attributes: attributes(),
        checksum,
        options: Default::default(),
    };

    let copy = CopyKey {
        context: context(5),
        source_bucket: bucket.clone(),
        source_key: key("a/key"),
        source_version: VersionId { index: 5, ordinal: 0, order_ms: None },
        bucket: bucket.clone(),
        key: key("copy"),
        condition: WriteCondition::IfAbsent,
        owner: UserId("root".into()),
        storage_class: StorageClass::Standard,
        replication: Replication::One,
        attributes: None,
        options: Default::default(),
    };

    let complete = CompleteUpload {
        context: context(13),
        bucket: bucket.clone(),
        key: key("multi"),
        upload,
        parts: [1, 2]
            .map(|part| CompletedPart {
                part,
                etag: Some(etag_of_size(PART_BYTES_MIN)),
                checksum: None,
            })
            .into(),
        condition: WriteCondition::IfMatch(Etag { md5: [0xaa; 16], parts: 3 }),
        expected: None,
        expected_size: Some(2 * PART_BYTES_MIN),
        modified_ms: None,
    };

    let name = |name: &str| BucketName::new(name).unwrap();
    let quota = Quota { bytes: Some(1 << 40), count: Some(7) };
    let keys = vec![(key("long"), WriteCondition::IfPresent), (key("none"), WriteCondition::None)];
    let versioned = BucketRef { config_version: 4, ..bucket.clone() };
    let again = copy.clone();

    let mut encrypted = commit_key(
        context(29),
        versioned.clone(),
        "encrypted",
        vec![entry_of(block_id(7, 13), 328)],
    );
    encrypted.size = 300;
    let holder = DataKeyCustodian::Named { key: "reports".into(), has_bucket_key: true };
    encrypted.attributes.encryption =
        Some(Encryption { holder, sealed: ByteBuf::from(vec![6; 5]) });

    vec![
        OpenSession { nonce: [9; 16], gateway: "g1:9002".parse().ok() }.into(),
        lease(),
        CreateBucket {
            context: context(1),
            name: bucket.name.clone(),
            owner: user("root"),
            location: "eu-central-1".into(),
            authority: Default::default(),
            options: Default::default(),
        }
        .into(),
        TakeLoan { context: context(2), lease: LeaseId(4), count: 20 }.into(),
        commit.into(),
        commit_key(context(4), bucket.clone(), "long", long).into(),
        copy.into(),
        DeleteKeys {
            context: context(6),
            bucket: bucket.clone(),
            keys,
            versions: Vec::new(),
            modified_ms: None,
        }
        .into(),
        create(10, "multi").into(),
        commit_part(context(11), bucket.clone(), "multi", upload, 1, vec![big(9)]).into(),
        commit_part(context(12), bucket.clone(), "multi", upload, 2, vec![big(10)]).into(),
        complete.clone().into(),
        CompleteUpload { context: context(14), condition: WriteCondition::None, ..complete }.into(),
        create(15, "aborted").into(),
        commit_part(
            context(16),
            bucket.clone(),
            "aborted",
            WriteId { session: SESSION, sequence: 15 },
            1,
            vec![big(11)],
        )
        .into(),
        AbortUpload {
            context: context(17),
            bucket: bucket.clone(),
            key: key("aborted"),
            upload: WriteId { session: SESSION, sequence: 15 },
        }
        .into(),
        create(18, "open\0end").into(),
        ReleaseBlocks {
            context: context(19),
            blocks: vec![block_id(7, 12)],
            loan: Some(LoanId(99)),
            staged: None,
        }
        .into(),
        ExpireLoans { loans: vec![(ContainerId(7), LocalId(1))], taken_before_ms: 5 }.into(),
        ExpireUploads { rows: vec![ByteBuf::from(13u64.to_be_bytes())], completed_before_ms: 5 }
            .into(),
        BeginHandover {
            freed_before_ms: u64::MAX,
            count_max: 240,
            skip: Vec::new(),
            freed_until_index: 9,
        }
        .into(),
        FinishHandover { batch: 77, ..Default::default() }.into(),
        WorkOff { row_key: ByteBuf::from(work_row_key(0, 1, 2)) }.into(),
        DeleteBucket { context: context(20), bucket: bucket.clone(), may_delete_snapshots: false }
            .into(),
        PutBucketConfig {
            context: context(21),
            bucket: bucket.clone(),
            kind: ConfigKind::from_static("cors"),
            document: ByteBuf::from("rules"),
        }
        .into(),
        DeleteBucketConfig {
            context: context(22),
            bucket: BucketRef { config_version: 2, ..bucket.clone() },
            kind: ConfigKind::from_static("tagging"),
        }
        .into(),
        SetBucketVersioning {
            context: context(23),
            bucket: BucketRef { config_version: 2, ..bucket.clone() },
            is_enabled: true,
            id_key: VersionIdKey::from_bytes([8; 16]),
        }
        .into(),
        SetObjectLock {
            context: context(24),
            bucket: BucketRef { config_version: 3, ..bucket.clone() },
            lock: ObjectLock {
                default_retention: Some((RetentionMode::Governance, RetentionPeriod::Days(1))),
            },
        }
        .into(),
        CopyKey {
            context: context(25),
            source_bucket: versioned.clone(),
            source_key: key("copy"),
            source_version: VersionId { index: 7, ordinal: 0, order_ms: None },
            bucket: versioned.clone(),
            key: key("copy"),
            condition: WriteCondition::None,
            options: CopyOptions {
                version: Some(VersionName::Null),
                tags: Some(vec![("stage".into(), "test".into())]),
                ..CopyOptions::default()
            },
            ..again.clone()
        }
        .into(),
        ChangeSettings {
            context: context(26),
            bucket: versioned.clone(),
            key: key("copy"),
            version: None,
            change: SettingsChange::LegalHold(true),
            judged_ms: None,
            judged: None,
        }
        .into(),
        CopyKey {
            context: context(27),
            source_bucket: versioned.clone(),
            bucket: versioned.clone(),
            key: key("sum"),
            options: CopyOptions {
                checksum: Some(Checksum::full(ChecksumAlgorithm::Crc32, vec![4, 3, 2, 1])),
                ..CopyOptions::default()
            },
            ..again
        }
        .into(),
        DeleteKeys {
            context: context(28),
            bucket: versioned.clone(),
            keys: vec![(key("copy"), WriteCondition::None), (key("copy"), WriteCondition::None)],
            versions: vec![
                None,
                Some(DeletedVersion {
                    name: VersionName::Id(VersionOrder { time_ms: 1, index: 2, ordinal: 3 }),
                    bypasses_governance: true,
                    judged_ms: None,
                }),
            ],
            modified_ms: Some(wire::om::GivenTime::Moved(5)),
        }
        .into(),
        encrypted.into(),
        MoveVersions {
            bucket: versioned,
            moves: vec![VersionMove {
                key: key("none"),
                version: Some(VersionName::Null),
                condition: WriteCondition::IfNoncurrent {
                    judged: ObservedVersion::ABSENT,
                    newer: 1,
                    below_markers: Vec::new(),
                },
                class: StorageClass::GlacierIr,
            }],
        }
        .into(),
        SetEncryptionKey {
            key: "reports".into(),
            change: EncryptionKeyChange::Create,
            sealed: ByteBuf::from(vec![1, 2, 3]),
            owner: None,
        }
        .into(),
        PutUser {
            user: user("root"),
            access_key: "AK".into(),
            nonce: [4; 12],
            sealed: ByteBuf::from(vec![1, 2, 3]),
            origin: KeyOrigin::Api,
        }
        .into(),
        RetainAccessKeys { access_keys: vec!["AK".into()] }.into(),
        EndLeases { leases: vec![LeaseId(5)] }.into(),
        DropLeases { leases: vec![LeaseId(5)] }.into(),
        EndSession { session: SessionId(500) }.into(),
        InitDefaults { replication: Replication::One }.into(),
        SetDefaultReplication { bucket: None, replication: Some(Replication::Three) }.into(),
        CreateVolume { name: name("hive"), owner: UserId("alice".into()), quota }.into(),
        SetVolume { name: name("hive"), owner: Some(UserId("bob".into())), quota: None }.into(),
        CreateNamespaceBucket {
            volume: name("hive"),
            name: name("tables"),
            owner: UserId("bob".into()),
            quota,
            source: None,
        }
        .into(),
        CreateNamespaceBucket {
            volume: name("s3v"),
            name: name("link"),
            owner: UserId("root".into()),
            quota: Quota::default(),
            source: Some((name("hive"), name("tables"))),
        }
        .into(),
        SetDefaultReplication { bucket: Some(name("link")), replication: Some(Replication::One) }
            .into(),
        SetBucketQuota {
            volume: name("hive"),
            name: name("tables"),
            quota: Quota { bytes: None, ..quota },
        }
        .into(),
        DeleteNamespaceBucket { volume: name("hive"), name: name("none") }.into(),
        DeleteVolume { name: name("none") }.into(),
        RetireContainer { container: ContainerId(1234) }.into(),
        DropDamagedKey {
            bucket: name("none"),
            key: key("a/key"),
            seen_index: 77,
            is_row_damaged: true,
            size: 300,
            release: vec![block_id(7, 1)],
            layouts: vec![upload],
            skip: vec![block_id(7, 2)],
            versions: DamagedVersions {
                lost: vec![VersionOrder { time_ms: 1, index: 2, ordinal: 3 }],
                usage: Some(UsageRow { keys: -1, bytes: -300, ..Default::default() }),
                resets_null: true,
                null: Some(VersionOrder { time_ms: 1, index: 2, ordinal: 3 }),
                counts: vec![(upload, 2)],
                deleted: None,
                past: Some(DamagedPast {
                    lost: vec![wire::ids::SnapshotId(9)],
                    counts: vec![(upload, 1)],
                }),
            },
        }
        .into(),
        PauseLifecycle { is_paused: true }.into(),
        NoteLifecycle {
            progress: LifecycleRow {
                bucket: Some(name("bucket")),
                place: Some((
                    BucketId(3),
                    SearchPlace {
                        table: 1,
                        from: ByteBuf::from(vec![1, 2]),
                        above: Some(VersionsAbove {
                            prefix: ByteBuf::from(vec![1]),
                            modified_ms: Some(9),
                            noncurrent: 2,
                            ..VersionsAbove::default()
                        }),
                    },
                )),
                removed: LifecycleCounts {
                    objects: 1,
                    object_bytes: 300,
                    ..LifecycleCounts::default()
                },
            },
        }
        .into(),
        wire::om::ConfirmTime {}.into(),
        wire::om::NoteKeyUse { uses: Vec::new() }.into(),
        FreeOrphans { container: ContainerId(8), blocks: vec![LocalId(300)], leases: Vec::new() }
            .into(),
        wire::storage::reconcile::ConfirmRestore {}.into(),
        NoteSalvage { leases: vec![LeaseId(5)] }.into(),
    ]
    .into_iter()
    .chain(iam::commands("bucket"))
    .collect()
}

/// Returns [`commands`], and those of the journal and of snapshots, which depend on their indexes.
fn all_commands() -> Vec<Command> {
    let mut core = TestState::new();
    commands().into_iter().for_each(|command| drop(core.apply(command)));
    let pass = wire::storage::reconcile::ReconciliationPass {
        containers: 4,
        freed: 1,
        ..Default::default()
    };
    let progress = ReconciliationRow {
        running: Some((ContainerId(4), pass)),
        last: None,
        is_requested: true,
        gone: [ContainerId(2)].into(),
        encryption: None,
    };
    let (account, user) = ("root".to_owned(), Some("app".to_owned()));
    let limit = wire::om::RateLimit { account, user, requests: Some(10), bytes: None };
    let last = vec![
        NoteReconciliation { progress }.into(),
        wire::storage::reconcile::OpenStore {}.into(),
        wire::storage::reconcile::HoldDeletion { doubt: "a voter has differed".to_owned() }.into(),
        wire::om::StageBlocks {
            context: context(90),
            staged: None,
            bucket: BucketId(3),
            key: KeyName::new("long").unwrap(),
            upload: None,
            blocks: vec![entry_of(block_id(7, 20), 1000)],
        }
        .into(),
        wire::om::PutRateLimits([("AIDA".to_owned(), Some(limit))].into()).into(),
        wire::om::NoteAlerts([("phone x".to_owned(), Some("it is full".to_owned()))].into()).into(),
        SetEncryptionKey {
            key: "owned".into(),
            change: EncryptionKeyChange::Create,
            sealed: ByteBuf::from(vec![1, 2, 3]),
            owner: Some(wire::om::UserId("root".into())),
        }
        .into(),
        wire::om::PutJoinTokens([("a".to_owned(), Some(7)), ("b".to_owned(), None)].into()).into(),
    ];
    let of_journal = journal::apply_samples(&mut core);
    let last = [last, of_replicas(&core)].concat();
    last.iter().for_each(|command| drop(core.apply(command.clone())));
    let of_snapshots = snapshots::apply_samples(&mut core);

    let former = vec!["0123456789abcdef".into()];
    let row = RootKeyRow { access_key: "AK".into(), generation: 7, former };
    let root_key = SetRootKey { replaces: Some(0), row, key: None }.into();
    let work = Some(work_row_key(1, 1 << 40, 0).to_vec().into());
    let postpone = PostponeDeletion { blocks: vec![ByteBuf::from([0xff; 12])], work }.into();
    let provisioning = wire::om::RecordProvisioning {
        file: "root/team".into(),
        content: Some(1 << 40),
        declared: vec![1, 2],
        withdrawn: vec![2],
        conflicts: Some(vec!["It is taken.".into()]),
    };
    let idle = crate::state::objects::idle_uploads::AbortIdleUpload {
        bucket: BucketId(3),
        config_version: 2,
        key: KeyName::new("idle").unwrap(),
        upload: WriteId { session: SESSION, sequence: 3 },
        active_ms: 5000,
    };
    let newest = vec![root_key, postpone, provisioning.into(), idle.into()];
    [commands(), of_journal, last, of_snapshots, newest].concat()
}

/// Returns [`all_commands`], and those of a store with several OM groups.
fn commands_with_groups() -> Vec<Command> {
    [all_commands(), groups::commands()].concat()
}

/// Returns commands with the fields that only replicas have.
fn of_replicas(core: &TestState) -> Vec<Command> {
    let view = core.view();
    let (bucket, row) = bucket::row_by_id(&view, BucketId(3)).unwrap().unwrap();
    let info = row.info(bucket.name, view.current().unwrap());
    let bucket = info.reference(Default::default());

    let modified_ms = Some(wire::om::GivenTime::Replica((5000,)));
    let mut commit = commit_key(context(93), bucket.clone(), "replica", Vec::new());
    commit.attributes.user_metadata = vec![(wire::om::REPLICA_METADATA.into(), "1 x".into())];
    commit.modified_ms = modified_ms;

    let keys = vec![(commit.key.clone(), WriteCondition::None)];
    let delete =
        DeleteKeys { context: context(94), bucket, keys, versions: vec![None], modified_ms };
    let above = Some(VersionsAbove { noncurrent: 2, recent: 1, ..Default::default() });
    let place = Some((BucketId(3), SearchPlace { above, ..Default::default() }));
    let progress = LifecycleRow { place, ..Default::default() };
    vec![commit.into(), delete.into(), NoteLifecycle { progress }.into()]
}

#[test]
fn the_time_of_a_rename_is_read_back() {
    for (renamed_ms, is_replica) in [(None, false), (None, true), (Some(7), false), (Some(7), true)]
    {
        let time = wire::om::GivenTime::new(5, renamed_ms, is_replica);
        assert_eq!(message_pack::decode(&message_pack::encode(&time)).ok(), Some(time));
    }

    // The two fields before it are empty, and must keep their positions.
    let head = wire::om::KeyHead {
        size: 1,
        etag: wire::object::checksum::Etag::whole([0; 16]),
        modified_ms: 5,
        owner: wire::om::UserId("owner".to_owned()),
        storage_class: Default::default(),
        checksum: None,
        version: None,
        arrived_ms: None,
        renamed_ms: Some(7),
    };
    let bytes = message_pack::encode(&head);
    assert!(bytes.ends_with(&[0xc0, 0xc0, 7]));
    assert_eq!(message_pack::decode(&bytes).ok(), Some(head));
}

fn lease() -> Command {
    let mut other = TestState::new();
    other.add_lease(4, 7, 1000);
    let value = other.view().get(LEASE, &LeaseId(4).to_be_bytes()).unwrap().unwrap();
    let row: LeaseRow = message_pack::decode(&value).unwrap();

    let lease = wire::scm::Lease {
        id: LeaseId(4),
        container: row.container,
        generation: row.generation,
        first: row.first,
        count: row.count,
        pipeline: row.pipeline,
    };
    AddLease { lease }.into()
}

/// Adds rows that the commands above do not leave behind.
fn further_rows(core: &mut TestState) {
    let write_id = WriteId { session: SESSION, sequence: 3 };
    let works = [
        Work::Release { write_id, blocks: vec![block_id(7, 1)] },
        Work::Free { container: ContainerId(7), runs: vec![(LocalId(4), 9)] },
        Work::Uploads { bucket: BucketId(3) },
        Work::Session { session: SESSION },
    ];

    core.store.write(|batch| {
        for (ordinal, work) in works.into_iter().enumerate() {
            let row = WorkRow { queued_ms: 1_000_000, work };
            batch.put(WORK, &work_row_key(0, 1000, ordinal as u32), &encode(&row)).unwrap();
        }

        let inline_key = key_row_key(BucketId(3), b"inline");
        let row_key = key_row_key(BucketId(3), b"a/key");
        let mut row =
            KeyRow::decode(&row_key, &batch.get(KEY, &row_key).unwrap().unwrap()).unwrap();
        row.rest.data = Data::Inline(ByteBuf::from(vec![7; 5]));
        batch.put(KEY, &inline_key, &row.encode()).unwrap();
    });
}

fn samples() -> (String, String) {
    let mut core = TestState::new();
    let mut commands_text = String::new();
    for command in commands_with_groups() {
        let bytes = command.encode(tests::believed(core.now_ms));
        let shown = inspect::command(&bytes).unwrap();
        writeln!(commands_text, "{} = {shown:?}", hex::encode(&bytes)).unwrap();
    }
    all_commands().into_iter().for_each(|command| drop(core.apply(command)));
    // Consensus writes these rows.
    let leader = [&b"l"[..], &7_u64.to_be_bytes()].concat();
    core.store.write(|batch| batch.put(HISTORY, &leader, &300_u64.to_le_bytes())).unwrap();

    let write_id = WriteId { session: SESSION, sequence: 91 };
    let part = LayoutItem::Part(PartLayout { write_id, bytes: 9000, entries: 9 });
    let row_key = layout_row_key(WriteId { sequence: 92, ..write_id }, 0);
    core.store.write(|batch| batch.put(LAYOUT, &row_key, &encode(&[part]))).unwrap();

    let present = ByteBuf::from("renamed");
    let former = encode(&[ByteBuf::from(row_key.to_vec())]);
    core.store.write(|batch| batch.put(FORMER_NAMES, &present, &former)).unwrap();
    let last = LastTagsRow { present, tags: vec![("class".into(), "secret".into())] };
    core.store.write(|batch| batch.put(LAST_TAGS, &row_key, &encode(&last))).unwrap();

    let tables = [META, BUCKET, USED_ELSEWHERE];
    let of_groups = groups::samples().map(|core| tables_text(&core, &tables));
    (rows_text(core) + &of_groups.concat(), commands_text)
}

fn rows_text(mut core: TestState) -> String {
    further_rows(&mut core);
    tables_text(&core, TABLES)
}

fn tables_text(core: &TestState, tables: &[store::Table]) -> String {
    let mut rows_text = String::new();
    for table in tables {
        core.view()
            .scan(*table, &[], None, &mut |row_key, value| {
                let shown = inspect::row(table.name(), row_key, value).unwrap();
                let (row_key, value) = (hex::encode(row_key), hex::encode(value));
                writeln!(rows_text, "{} {row_key} {value} = {shown:?}", table.name()).unwrap();
                std::ops::ControlFlow::Continue(())
            })
            .unwrap();
    }
    rows_text
}

#[test]
fn what_is_written_is_what_is_committed() {
    let dir = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures");
    let (rows, commands) = samples();
    for table in TABLES {
        let start = format!("{} ", table.name());
        let mut lines =
            rows.lines().chain(include_str!("../../../tests/fixtures/rows_7.txt").lines());
        assert!(lines.any(|line| line.starts_with(&start)), "{start}has no sample");
    }
    for (name, text) in [("rows_9.txt", rows), ("commands_9.txt", commands)] {
        if std::env::var_os("UPDATE_FORMATS").is_some() {
            std::fs::create_dir_all(&dir).unwrap();
            std::fs::write(dir.join(name), &text).unwrap();
        }

        let committed = std::fs::read_to_string(dir.join(name)).unwrap();
        for (now, then) in text.lines().zip(committed.lines()) {
            assert_eq!(now, then, "{name}: the encoding has changed");
        }
        assert_eq!(text.lines().count(), committed.lines().count(), "{name}: samples came or went");
    }
}

#[test]
fn every_command_kind_has_a_sample() {
    let kinds: std::collections::BTreeSet<u8> =
        commands_with_groups().iter().map(Command::kind).collect();
    assert_eq!(kinds.into_iter().collect::<Vec<u8>>(), Command::KINDS);
}

/// A command that forgot `Apply::context` would take effect again when it is repeated.
#[test]
fn every_command_with_a_context_runs_in_its_session() {
    for command in commands_with_groups() {
        let text = format!("{command:?}");
        let is_write = text.contains("WriteContext") || matches!(command, Command::Refuse(_));
        assert_eq!(command.context().is_some(), is_write, "{text}");
    }
}

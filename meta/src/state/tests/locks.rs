//! Tries everything that can delete a version or weaken its lock, in random order, against locked
//! versions.
//!
//! Each command of OM takes part. The clocks of those who propose them go forward and back. A
//! version is locked until the latest time of any command has reached the end of its retention.
//!
//! Not here: what else a version must be after these commands (see `versions`, which checks each of
//! them, too).

use std::cell::RefCell;
use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use serde_bytes::ByteBuf;
use wire::clock::UnixMs;
use wire::ids::{ContainerId, LeaseId};
use wire::names::{BucketName, KeyName};
use wire::om::operator::Quota;
use wire::om::{
    BucketRef, ConfigKind, CorrectDirectory, CreateBucket, CreateNamespaceBucket, CreateUpload,
    CreateVolume, DeleteBucket, DeleteBucketConfig, DeleteNamespaceBucket, DeleteVolume,
    DirectoryEntry, EncryptionKeyChange, KeyOrigin, KeySettings, ObjectLock, PauseLifecycle,
    PutBucketConfig, Rejection, RetentionMode, RetentionPeriod, SetBucketQuota,
    SetDefaultReplication, SetObjectLock, SetVolume, SettingsChange, SharedRowKind, UploadOptions,
    UserId, VersionName, WriteCondition,
};
use wire::storage::block::Replication;

use super::model::{self, KEYS, key_name};
use super::staging::Gateway;
use super::versions::{self, ModelHarness, Op};
use super::{groups, invariants, user};
use crate::state::blocks::lease::EndLeases;
use crate::state::blocks::loan;
use crate::state::blocks::orphan::FreeOrphans;
use crate::state::blocks::postponement::PostponeDeletion;
use crate::state::blocks::schema::{BLOCK, BlockRow, BlockState, Data};
use crate::state::buckets::bucket::{InitDefaults, row_by_id, s3_volume};
use crate::state::buckets::schema::bucket_row_key;
use crate::state::command::Command;
use crate::state::credentials::access::{PutUser, RetainAccessKeys, SetRootKey};
use crate::state::credentials::encryption_key::SetEncryptionKey;
use crate::state::credentials::schema::RootKeyRow;
use crate::state::encoding::{encode, pair};
use crate::state::groups::directory::GiveUpName;
use crate::state::groups::replicated_settings::CopySharedRow;
use crate::state::objects::lifecycle::{MoveVersions, NoteLifecycle, VersionMove};
use crate::state::objects::multipart::ExpireUploads;
use crate::state::objects::schema::{KEY, KeyRow, UPLOAD_DONE, UploadDoneRow, key_row_key};
use crate::state::objects::version;
use crate::state::recovery::damage;
use crate::state::recovery::restored::{self, NoteReconciliation, NoteSalvage};
use crate::state::tests::{TestState, iam, journal};
use crate::state::{Reply, RowsExt};

#[derive(Debug, Clone)]
enum Attack {
    /// What clients and background work do.
    Usual(Op),
    /// All background work that can free blocks.
    CleanUp,
    /// What an operator can do about a key with a damaged row.
    DropDamaged { key: u8 },
    /// One of [`other_commands`].
    Other { at: usize },
}

fn attack() -> impl Strategy<Value = Attack> {
    prop_oneof![
        8 => versions::op().prop_map(Attack::Usual),
        4 => model::other_ops().prop_map(|op| Attack::Usual(Op::Other(op))),
        1 => Just(Attack::CleanUp),
        1 => (0..KEYS.len() as u8).prop_map(|key| Attack::DropDamaged { key }),
        3 => any::<usize>().prop_map(|at| Attack::Other { at }),
    ]
}

/// Returns commands that delete the bucket, expire something, or write rows that locks depend on.
/// None of them may change a version of a bucket that has any.
fn other_commands(harness: &mut ModelHarness) -> Vec<Command> {
    let to_same_class = |((key, name), row): ((KeyName, VersionName), KeyRow)| VersionMove {
        key,
        version: Some(name),
        condition: WriteCondition::None,
        class: row.head.storage_class,
    };
    let moves = objects(harness).into_iter().map(to_same_class).collect();

    let workload = &mut harness.workload;
    let bucket = workload.bucket.clone();
    let link = BucketName::new("link").unwrap();
    let by_link = BucketRef { name: link.clone(), ..bucket.clone() };
    let mut context = || workload.context(workload.session(false));
    let of_journals = journal::commands(context(), bucket.clone());
    let kind = ConfigKind::from_static("tagging");
    let quota = Quota { bytes: Some(1 << 50), count: None };
    let root = || UserId("root".into());

    vec![
        DeleteBucket { context: context(), bucket: bucket.clone(), may_delete_snapshots: false }
            .into(),
        DeleteBucket { context: context(), bucket: by_link, may_delete_snapshots: false }.into(),
        DeleteNamespaceBucket { volume: s3_volume(), name: bucket.name.clone() }.into(),
        DeleteNamespaceBucket { volume: s3_volume(), name: link.clone() }.into(),
        CreateNamespaceBucket {
            volume: s3_volume(),
            name: link,
            owner: root(),
            quota: Quota::default(),
            source: Some((s3_volume(), bucket.name.clone())),
        }
        .into(),
        CreateBucket {
            context: context(),
            name: bucket.name.clone(),
            owner: user("root"),
            location: String::new(),
            authority: Default::default(),
            options: Default::default(),
        }
        .into(),
        PutBucketConfig {
            context: context(),
            bucket: bucket.clone(),
            kind: kind.clone(),
            document: ByteBuf::new(),
        }
        .into(),
        DeleteBucketConfig { context: context(), bucket: bucket.clone(), kind }.into(),
        SetBucketQuota { volume: s3_volume(), name: bucket.name.clone(), quota }.into(),
        MoveVersions { bucket: bucket.clone(), moves }.into(),
        SetDefaultReplication { bucket: Some(bucket.name), replication: Some(Replication::One) }
            .into(),
        DeleteVolume { name: s3_volume() }.into(),
        SetVolume { name: s3_volume(), owner: Some(root()), quota: Some(quota) }.into(),
        CreateVolume { name: s3_volume(), owner: root(), quota }.into(),
        InitDefaults { replication: Replication::One }.into(),
        EndLeases { leases: vec![LeaseId(2)] }.into(),
        PutUser {
            user: user("root"),
            access_key: "AK".into(),
            nonce: [0; 12],
            sealed: ByteBuf::new(),
            origin: KeyOrigin::Configuration,
        }
        .into(),
        NoteLifecycle { progress: Default::default() }.into(),
        NoteReconciliation { progress: Default::default() }.into(),
        PauseLifecycle { is_paused: true }.into(),
        free_known_blocks(harness).into(),
        NoteSalvage { leases: Vec::new() }.into(),
        wire::storage::reconcile::OpenStore {}.into(),
        wire::storage::reconcile::HoldDeletion { doubt: String::new() }.into(),
        wire::om::PutRateLimits(Default::default()).into(),
        wire::om::NoteAlerts(Default::default()).into(),
        wire::om::PutJoinTokens(Default::default()).into(),
        wire::storage::reconcile::ConfirmRestore {}.into(),
        wire::om::ConfirmTime {}.into(),
        SetEncryptionKey {
            key: "k".into(),
            change: EncryptionKeyChange::Create,
            sealed: ByteBuf::from([1]),
            owner: None,
        }
        .into(),
        RetainAccessKeys { access_keys: Vec::new() }.into(),
        PostponeDeletion::default().into(),
        wire::om::RecordProvisioning::default().into(),
        crate::state::objects::idle_uploads::AbortIdleUpload {
            bucket: harness.workload.bucket.id,
            config_version: 0,
            key: wire::names::KeyName::new("idle").unwrap(),
            upload: wire::ids::WriteId::from_row_key(Default::default()),
            active_ms: 0,
        }
        .into(),
        SetRootKey {
            replaces: None,
            row: RootKeyRow { access_key: "AK".into(), generation: 1, former: Vec::new() },
            key: None,
        }
        .into(),
        ExpireUploads { rows: completed_uploads(harness), completed_before_ms: UnixMs::MAX }.into(),
    ]
    .into_iter()
    .chain(iam::commands(harness.workload.bucket.name.as_str()))
    .chain(of_journals)
    .collect()
}

/// Returns the command that calls all blocks with a row in the first container orphans.
fn free_known_blocks(harness: &ModelHarness) -> FreeOrphans {
    let view = harness.workload.core.view();
    let rows = view.rows::<BlockRow>(BLOCK, &pair(1, 0), Some(&pair(2, 0)), 200).unwrap();
    let blocks = rows.iter().map(|(row_key, _)| loan::first_of(row_key).1).collect();
    FreeOrphans { container: ContainerId(1), blocks, leases: Vec::new() }
}

fn completed_uploads(harness: &ModelHarness) -> Vec<ByteBuf> {
    let view = harness.workload.core.view();
    let rows = view.rows::<UploadDoneRow>(UPLOAD_DONE, &[], None, 100).unwrap();
    rows.into_iter().map(|(row_key, _)| ByteBuf::from(row_key)).collect()
}

fn run(harness: &mut ModelHarness, attack: Attack) {
    match attack {
        Attack::Usual(op) => harness.step(op),
        Attack::CleanUp => {
            harness.step(Op::Other(model::Op::Work { steps: 100, after_grace: true }));
            harness.step(Op::Other(model::Op::Handover));
        }
        Attack::DropDamaged { key } => drop_damaged(harness, &key_name(key)),
        Attack::Other { at } => {
            // An empty bucket may be deleted, which would end the test.
            if harness.has_versions() {
                let mut commands = other_commands(harness);
                let command = commands.swap_remove(at % commands.len());
                if let Command::ConfirmTime(_) = command {
                    // The model's time never goes back. See `time` for one that does.
                    harness.workload.core.now_ms =
                        harness.workload.core.now_ms.max(harness.now_ms());
                }
                let is_hold = matches!(command, Command::HoldDeletion(_));
                harness.workload.core.apply(command);
                if is_hold {
                    // The model knows no holds.
                    harness.workload.core.apply(wire::storage::reconcile::ConfirmRestore {});
                }
                harness.see_time();
                harness.workload.refresh_bucket();
            }
        }
    }
}

/// Damages the row of a block of a locked key, so that an operator could delete the key as damaged,
/// and tries it.
fn drop_damaged(harness: &mut ModelHarness, key: &KeyName) {
    let (now_ms, bucket) = (harness.now_ms(), harness.workload.bucket.clone());
    let core = &mut harness.workload.core;
    let Some(row) = version::current(&core.view(), bucket.id, key).unwrap() else { return };
    let Data::Blocks(entries) = &row.rest.data else { return };
    if !is_locked(&row.rest.state.settings, now_ms.max(core.now_ms), false) {
        return;
    }

    let row_key = entries[0].block.to_row_key();
    let block: BlockRow = core.view().row(BLOCK, &row_key).unwrap().unwrap();
    core.store.corrupt_row(BLOCK, &row_key);

    let found =
        damage::diagnose(&core.view(), bucket.name, key.clone(), core.index, now_ms).unwrap();
    assert_eq!(core.apply(found.command), Reply::Rejected(Rejection::Locked));

    core.store.write(|batch| {
        batch.discard(BLOCK, &row_key).unwrap();
        batch.put(BLOCK, &row_key, &encode(&block)).unwrap();
    });
    harness.see_time();
}

fn is_locked(settings: &KeySettings, now_ms: UnixMs, bypasses_governance: bool) -> bool {
    let is_retained = settings.retention.is_some_and(|retention| {
        retention.until_ms > now_ms
            && (retention.mode == RetentionMode::Compliance || !bypasses_governance)
    });
    is_retained || settings.legal_hold == Some(true)
}

/// Whether the caller claims the permission to bypass governance.
fn bypasses_governance(command: &Command) -> bool {
    match command {
        Command::DeleteKeys(delete) => {
            delete.versions.iter().flatten().any(|version| version.bypasses_governance)
        }
        Command::ChangeSettings(settings) => {
            matches!(settings.change, SettingsChange::Retention { bypasses_governance: true, .. })
        }
        _ => false,
    }
}

/// Whether the caller takes a legal hold off, which only needs a permission.
fn ends_legal_hold(command: &Command) -> bool {
    matches!(
        command,
        Command::ChangeSettings(settings) if settings.change == SettingsChange::LegalHold(false)
    )
}

type Objects = Vec<((KeyName, VersionName), KeyRow)>;

fn objects(harness: &ModelHarness) -> Objects {
    objects_of(&harness.workload.core)
}

fn objects_of(core: &TestState) -> Objects {
    let objects = invariants::objects(&core.view()).into_iter();
    objects.map(|((_, key), row)| ((key, row.head.name()), row)).collect()
}

/// Checks that commands kept everything that was locked.
fn check_kept(
    before: &Objects,
    after: &Objects,
    commands: &[(UnixMs, Command, Reply)],
    now_ms: UnixMs,
) {
    let may_bypass = commands.iter().any(|(_, command, _)| bypasses_governance(command));
    let may_end_hold = commands.iter().any(|(_, command, _)| ends_legal_hold(command));
    for (name, old) in before {
        let settings = &old.rest.state.settings;
        if !is_locked(settings, now_ms, may_bypass) {
            continue;
        }

        let kept = after.iter().find(|(other, _)| other == name).map(|(_, row)| row);
        let kept = kept
            .unwrap_or_else(|| panic!("{name:?} is locked and gone: {settings:?}, {commands:?}"));
        assert_eq!((&kept.head, &kept.rest.data), (&old.head, &old.rest.data));

        let now = &kept.rest.state.settings;
        assert!(
            now.legal_hold == Some(true) || settings.legal_hold != Some(true) || may_end_hold,
            "{name:?}"
        );

        let retained = KeySettings { legal_hold: None, ..settings.clone() };
        if is_locked(&retained, now_ms, may_bypass) {
            let (old, now) = (settings.retention.unwrap(), now.retention.unwrap());
            assert!(
                now.mode == old.mode && now.until_ms >= old.until_ms,
                "{name:?}: {old:?} became {now:?}"
            );
        }
    }
}

/// Returns a gateway whose bucket has one key, and locks all versions.
fn locked_bucket() -> Gateway {
    let mut gateway = Gateway::new();
    gateway.set_versioning(true);
    let (context, bucket) = (gateway.context(), gateway.bucket.clone());
    let default_retention = Some((RetentionMode::Compliance, RetentionPeriod::Days(100)));
    gateway.configure(SetObjectLock { context, bucket, lock: ObjectLock { default_retention } });
    gateway.put("a", 2);
    gateway
}

/// Takes the name of a locked bucket away in each way, and tries the other commands about groups.
/// Returns the kinds of the commands. The model knows only one name, so they are tried apart.
fn attack_with_groups() -> Vec<u8> {
    let newer = groups::newest_entry("bucket");
    let own = DirectoryEntry { id: locked_bucket().bucket.id, ..newer.clone() };
    let (kind, row_key) = (SharedRowKind::Link, bucket_row_key("s3v", "bucket").into());
    let aimed = [
        CorrectDirectory { entry: newer, exists: true, era_floor: 0 }.into(),
        CorrectDirectory { entry: own.clone(), exists: false, era_floor: 0 }.into(),
        GiveUpName { entry: own }.into(),
        CopySharedRow { state: Default::default(), kind, row_key, value: None }.into(),
    ];

    let attack = |command: Command| {
        let Gateway { mut core, bucket, .. } = locked_bucket();
        let (before, kind) = (objects_of(&core), command.kind());
        core.apply(command);
        core.work_off(true);

        check_kept(&before, &objects_of(&core), &[], core.now_ms);
        let (_, row) = row_by_id(&core.view(), bucket.id).unwrap().unwrap();
        assert!(row.settings.lock.is_some() && core.hand_over() == 0);
        kind
    };
    groups::commands().into_iter().chain(aimed).map(attack).collect()
}

/// Renames and rolls back locked keys, and deletes their snapshots. Returns the kinds of the
/// commands. They add versions that the model does not know, so they are tried apart.
fn attack_with_snapshots() -> Vec<u8> {
    let mut gateway = locked_bucket();
    gateway.take("old");
    gateway.schedule_daily(1);
    ["a", "b", "c"].iter().for_each(|name| gateway.put(name, 2));
    let before = objects_of(&gateway.core);

    gateway.rename("b", "a");
    gateway.take("undo");
    for name in ["a", "c"] {
        let restore = gateway.restore("old", Some("undo"), name);
        gateway.run(restore);
    }
    gateway.pass_days(5);
    gateway.delete_snapshots();
    gateway.core.work_off(true);

    let after = objects_of(&gateway.core);
    check_kept(&before, &after, &[], gateway.core.now_ms);
    assert!(after.iter().all(|(_, row)| row.rest.state.settings.retention.is_some()));
    assert_eq!((after.len(), gateway.core.hand_over()), (6, 0));
    gateway.check();
    gateway.core.history.iter().map(|(_, command, _)| command.kind()).collect()
}

#[test]
fn locked_versions_outlast_every_command() {
    let tried = RefCell::new(BTreeSet::new());
    let attacks = proptest::collection::vec(attack(), 1..60);
    let config = ProptestConfig { source_file: Some(file!()), ..ProptestConfig::with_cases(60) };
    let mut runner = TestRunner::new(config);

    let try_attacks = |attacks: Vec<Attack>| {
        let mut harness = ModelHarness::new();
        harness.step(Op::Versioning { is_enabled: true });
        harness.step(Op::Lock { default: Some((RetentionMode::Governance, 1)) });

        let mut before = objects(&harness);
        for attack in attacks {
            let applied = harness.workload.core.history.len();
            run(&mut harness, attack);
            let after = objects(&harness);
            let commands = &harness.workload.core.history[applied..];
            check_kept(&before, &after, commands, harness.now_ms());
            harness.check();
            before = after;
        }

        let history = &harness.workload.core.history;
        tried.borrow_mut().extend(history.iter().map(|(_, command, _)| command.kind()));
        Ok(())
    };
    runner.run(&attacks, try_attacks).unwrap_or_else(|error| panic!("{error}"));

    // Random attacks may miss one of the other commands, so each is also tried once in turn.
    let put = Op::Put { key: 0, blocks: 2, tag: 0, retained: None, legal_hold: Some(true) };
    let others = (0..other_commands(&mut ModelHarness::new()).len()).map(|at| Attack::Other { at });
    try_attacks(std::iter::once(Attack::Usual(put)).chain(others).collect()).unwrap();

    tried.borrow_mut().extend(attack_with_snapshots());
    tried.borrow_mut().extend(attack_with_groups());

    // A new kind of command has to be tried, too.
    assert_eq!(tried.into_inner().into_iter().collect::<Vec<u8>>(), Command::KINDS);
}

#[test]
fn an_upload_cannot_begin_with_a_lock_that_its_bucket_does_not_allow() {
    let mut harness = ModelHarness::new();
    let create = |harness: &mut ModelHarness| {
        let workload = &mut harness.workload;
        let create = CreateUpload {
            context: workload.context(workload.session(false)),
            bucket: workload.bucket.clone(),
            key: key_name(0),
            owner: user("root"),
            storage_class: Default::default(),
            replication: Replication::One,
            attributes: Default::default(),
            checksum: None,
            options: UploadOptions {
                settings: KeySettings { legal_hold: Some(true), ..KeySettings::default() },
                ..UploadOptions::default()
            },
        };
        workload.core.apply(create)
    };

    harness.step(Op::Versioning { is_enabled: true });
    assert_eq!(create(&mut harness), Reply::Rejected(Rejection::NoObjectLock));

    harness.step(Op::Lock { default: None });
    assert!(matches!(create(&mut harness), Reply::Upload(_)));
}

/// Nobody knows whether the lost row was locked. So the bucket becomes usable again, but no data is
/// deleted.
#[test]
fn the_data_of_a_damaged_row_stays_if_the_bucket_has_a_lock() {
    for (has_lock, state) in [(false, BlockState::Freed), (true, BlockState::Owned)] {
        let mut harness = ModelHarness::new();
        harness.step(Op::Versioning { is_enabled: true });
        if has_lock {
            harness.step(Op::Lock { default: None });
        }
        harness.step(Op::Put { key: 0, blocks: 2, tag: 0, retained: None, legal_hold: None });

        let (bucket, core) = (harness.workload.bucket.clone(), &mut harness.workload.core);
        let row = version::current(&core.view(), bucket.id, &key_name(0)).unwrap().unwrap();
        let Data::Blocks(entries) = row.rest.data else { panic!("{row:?}") };
        core.store.corrupt_row(KEY, &key_row_key(bucket.id, key_name(0).as_bytes()));

        let found =
            damage::diagnose(&core.view(), bucket.name, key_name(0), core.index, core.now_ms)
                .unwrap();
        assert_eq!(found.kept_blocks, if has_lock { 2 } else { 0 });
        assert!(matches!(core.apply(found.command), Reply::Worked(_)));
        assert_eq!(version::current(&core.view(), bucket.id, &key_name(0)).unwrap(), None);

        for entry in entries {
            let row: BlockRow = core.view().row(BLOCK, &entry.block.to_row_key()).unwrap().unwrap();
            assert_eq!(row.state, state);
        }
    }
}

/// The lock of a version holds also if it is not the visible one, and an operator deletes what is
/// damaged.
#[test]
fn a_locked_older_version_with_a_damaged_block_stays() {
    for legal_hold in [None, Some(true)] {
        let mut harness = ModelHarness::new();
        harness.step(Op::Versioning { is_enabled: true });
        harness.step(Op::Lock { default: None });
        harness.step(Op::Put { key: 0, blocks: 2, tag: 0, retained: None, legal_hold });
        harness.step(Op::Put { key: 0, blocks: 2, tag: 0, retained: None, legal_hold: Some(true) });
        let before = objects(&harness);

        let (bucket, core) = (harness.workload.bucket.clone(), &mut harness.workload.core);
        let older =
            before.iter().map(|(_, row)| row).min_by_key(|row| row.rest.version.index).unwrap();
        let Data::Blocks(entries) = &older.rest.data else { panic!("{older:?}") };
        core.store.corrupt_row(BLOCK, &entries[0].block.to_row_key());

        let found =
            damage::diagnose(&core.view(), bucket.name, key_name(0), core.index, core.now_ms)
                .unwrap();
        let (reply, left) = match legal_hold {
            None => (Reply::Worked(1), 1),
            Some(_) => (Reply::Rejected(Rejection::Locked), 2),
        };
        assert_eq!(core.apply(found.command), reply);
        assert_eq!(objects(&harness).len(), left);
    }
}

/// The entry that has locked a version may be among those that a recovery has lost.
#[test]
fn a_recovered_bucket_with_locks_deletes_no_version_until_the_confirmation() {
    let mut harness = ModelHarness::new();
    harness.step(Op::Versioning { is_enabled: true });
    harness.step(Op::Lock { default: None });
    harness.step(Op::Put { key: 0, blocks: 2, tag: 0, retained: None, legal_hold: None });
    let name = objects(&harness)[0].1.head.name();

    let workload = &mut harness.workload;
    workload.core.apply(InitDefaults { replication: Replication::One });
    let restoration = consensus::Restoration { floor: 1 << 40, ..Default::default() };
    workload.core.store.write(|batch| restored::begin(batch, restoration)).unwrap();
    let view = workload.core.store.view();
    consensus::StateMachine::recovered(&mut workload.core.state, &view).unwrap();
    drop(view);
    let (session, mut sequence) = (workload.core.open_session(77), 0);
    let (core, mut bucket) = (&mut workload.core, workload.bucket.clone());
    let mut delete = |core: &mut TestState| loop {
        sequence += 1;
        let context = wire::om::WriteContext { session, sequence, acknowledged: 0 };
        let version =
            wire::om::DeletedVersion { name, bypasses_governance: false, judged_ms: None };
        let (keys, versions) =
            (vec![(key_name(0), wire::om::WriteCondition::None)], vec![Some(version)]);
        let request = wire::om::DeleteKeys {
            context,
            bucket: bucket.clone(),
            keys,
            versions,
            modified_ms: None,
        };
        match core.apply(request) {
            Reply::Rejected(Rejection::StaleBucket(info)) => {
                bucket.config_version = info.config_version
            }
            Reply::Rejected(rejection) => return Some(rejection),
            Reply::Deleted(deleted) => return deleted.outcomes[0].clone().err(),
            reply => panic!("{reply:?}"),
        }
    };

    assert_eq!(delete(core), Some(Rejection::Closed));
    core.apply(wire::storage::reconcile::OpenStore {});
    assert_eq!(delete(core), Some(Rejection::Unconfirmed));
    core.apply(wire::storage::reconcile::ConfirmRestore {});
    assert_eq!(delete(core), None);
}

//! The commands about OM groups, also when they come late.
//!
//! Not here: the leaders that propose them (see `tests/integration/om_groups.rs`).

use store::Rows;
use wire::ids::{BucketId, OmGroupId};
use wire::om::operator::Quota;
use wire::om::{
    AccountEdit, AccountQuota, ChangeAccount, ChangeOmGroups, ChangeSnapshots, ChangeTarget,
    CorrectDirectory, CreateBucket, CreateNamespaceBucket, CreateVolume, DeleteNamespaceBucket,
    DeleteVolume, DirectoryEntry, FOUNDING_RAFT_IDS, OmGroupRecord, PauseLifecycle, Rejection,
    ReserveName, SetDefaultReplication, SetVolume, SharedRowKind, SnapshotChange, StoreState,
    TargetAction, TargetKind, WriteContext,
};
use wire::storage::block::Replication;

use super::journal::set_target;
use super::snapshots::name;
use super::staging::Gateway;
use super::{TestState, bucket_ref, invariants, user};
use crate::state::buckets::bucket::{self, InitDefaults, s3_volume};
use crate::state::buckets::cross_group;
use crate::state::buckets::schema::VOLUME;
use crate::state::buckets::usage::volume_usage_key;
use crate::state::cluster::schema::{META, META_SETTINGS_VERSION};
use crate::state::command::Command;
use crate::state::groups::directory::{
    self, CreateReserved, Creation, EndReservations, GiveUpName, Refuse,
};
use crate::state::groups::membership::{NoteOmGroup, NoteUsedElsewhere};
use crate::state::groups::replicated_settings::{self, CopySharedRow, FinishCopy};
use crate::state::journal::subscription;
use crate::state::{Reply, RowsExt};

const FIRST: OmGroupId = OmGroupId::FIRST;
const ONE: OmGroupId = OmGroupId(1);
const TWO: OmGroupId = OmGroupId(2);

/// Returns the nodes whose names are the letters of a text.
fn nodes(letters: &str) -> Vec<String> {
    letters.chars().map(String::from).collect()
}

/// Returns the report of the replicas from an attempt to found a group.
fn report(group: OmGroupId, attempt: u64, voters: &str) -> NoteOmGroup {
    let voters = nodes(voters).into_iter();
    let members = voters.clone().map(|node| (node, "host:1".parse().unwrap())).collect();
    let raft_id = attempt * FOUNDING_RAFT_IDS;
    NoteOmGroup {
        group,
        raft_id,
        members,
        voters: voters.collect(),
        directory_hash: 0,
        era_floor: 0,
    }
}

fn new_bucket(bucket: &str) -> CreateNamespaceBucket {
    let (owner, quota) = (user("root").id, Quota::default());
    CreateNamespaceBucket { volume: s3_volume(), name: name(bucket), owner, quota, source: None }
}

fn new_link(link: &str) -> CreateNamespaceBucket {
    CreateNamespaceBucket { source: Some((s3_volume(), name("source"))), ..new_bucket(link) }
}

fn delete(bucket: &str) -> DeleteNamespaceBucket {
    DeleteNamespaceBucket { volume: s3_volume(), name: name(bucket) }
}

fn create(entry: &DirectoryEntry) -> CreateReserved {
    let creation = Creation::InVolume(new_bucket(entry.name.as_str()));
    CreateReserved { entry: entry.clone(), creation }
}

fn correct(entry: &DirectoryEntry, exists: bool) -> CorrectDirectory {
    CorrectDirectory { entry: entry.clone(), exists, era_floor: 0 }
}

fn edit_account(edit: AccountEdit) -> ChangeAccount {
    let (actor, authority) = Default::default();
    ChangeAccount { account: user("123456789012").id, edits: vec![edit], actor, authority }
}

impl TestState {
    /// Applies a command that must succeed, and checks the rows.
    #[track_caller]
    fn accepts(&mut self, command: impl Into<Command>) {
        let reply = self.apply(command);
        assert!(!matches!(reply, Reply::Rejected(_)), "{reply:?}");
        invariants::check(&self.view(), &Default::default(), 0);
    }

    #[track_caller]
    fn rejects(&mut self, command: impl Into<Command>, reason: &str) {
        let reply = format!("{:?}", self.apply(command));
        assert!(reply.starts_with("Rejected") && reply.contains(reason), "{reply}");
    }

    fn record(&self, id: OmGroupId) -> OmGroupRecord {
        cross_group::list(&self.view()).unwrap()[&id].clone()
    }

    fn id_of(&self, bucket: &str) -> Option<BucketId> {
        bucket::row(&self.view(), &s3_volume(), &name(bucket)).unwrap().map(|row| row.id)
    }
}

/// Group 0 and group 1.
struct GroupPair {
    first: TestState,
    further: TestState,
}

impl GroupPair {
    fn new() -> Self {
        let [mut first, further] = [TestState::new(), TestState::new()].map(|mut core| {
            core.accepts(InitDefaults { replication: Replication::One });
            core
        });
        first.accepts(ChangeOmGroups::Add(nodes("a")));
        first.accepts(report(ONE, 1, "a"));
        let mut pair = Self { first, further };
        pair.copy();
        pair
    }

    fn reserve(&mut self, bucket: &str) -> DirectoryEntry {
        let (volume, owner) = (s3_volume(), user("root"));
        self.first.accepts(ReserveName {
            group: ONE,
            volume,
            name: name(bucket),
            owner,
            era_floor: 0,
        });
        directory::entry(&self.first.view(), &s3_volume(), &name(bucket)).unwrap().unwrap()
    }

    /// Returns a command for each shared row that differs.
    fn differences(&self, state: StoreState) -> Vec<Command> {
        let mut copies = Vec::new();
        for kind in replicated_settings::SETTINGS {
            let [theirs, ours] = [&self.first, &self.further]
                .map(|core| replicated_settings::page(&core.view(), kind, &[]).unwrap().rows);
            let row_keys = theirs.keys().chain(ours.keys().filter(|it| !theirs.contains_key(*it)));
            for row_key in row_keys.filter(|it| theirs.get(*it) != ours.get(*it)).cloned() {
                let value = theirs.get(&row_key).cloned();
                copies.push(CopySharedRow { state, kind, row_key, value }.into());
            }
        }
        copies
    }

    /// Copies the settings as a leader does, and returns the commands.
    fn copy(&mut self) -> Vec<Command> {
        let version = self.first.view().row(META, META_SETTINGS_VERSION).unwrap();
        let state = StoreState { settings_version: version.unwrap_or(0), ..StoreState::default() };
        let mut commands = self.differences(state);
        commands.push(FinishCopy { group: ONE, state }.into());
        commands.iter().for_each(|command| self.further.accepts(command.clone()));
        commands
    }

    /// Returns whether the directory is right, and checks that the hashes say the same.
    fn agree(&self) -> bool {
        let [theirs, ours] = [self.first.view(), self.further.view()].map(|view| {
            let page =
                replicated_settings::page(&view, SharedRowKind::Directory(ONE), &[]).unwrap();
            (page, cross_group::directory_hash(&view, ONE).unwrap())
        });
        assert_eq!(theirs.0 == ours.0, theirs.1 == ours.1);
        theirs == ours
    }
}

/// Returns changes that make, alter and remove each kind of shared row.
fn changes_of_settings() -> Vec<Command> {
    let quota = Quota { bytes: Some(9), count: Some(1) };
    let limit = |bytes| edit_account(AccountEdit::SetQuota(AccountQuota { bytes, buckets: None }));
    let mut new_account = limit(Some(7));
    new_account.edits.insert(0, AccountEdit::Create("team".into()));
    vec![
        SetDefaultReplication { bucket: None, replication: Some(Replication::Three) }.into(),
        CreateVolume { name: name("hive"), owner: user("root").id, quota }.into(),
        new_account.into(),
        set_target("hook", TargetKind::Webhook).into(),
        new_link("link").into(),
        delete("link").into(),
        PauseLifecycle { is_paused: true }.into(),
        PauseLifecycle { is_paused: false }.into(),
        SetVolume { name: name("hive"), owner: None, quota: Some(Quota::default()) }.into(),
        DeleteVolume { name: name("hive") }.into(),
        limit(None).into(),
        limit(Some(8)).into(),
        edit_account(AccountEdit::Delete).into(),
        set_target("hook", TargetKind::Nats).into(),
        ChangeTarget { name: "hook".into(), action: TargetAction::Delete }.into(),
    ]
}

/// Returns groups 0 and 1 after each kind of command about groups has succeeded in one of them.
pub(super) fn samples() -> [TestState; 2] {
    let mut pair = GroupPair::new();
    let [source, entry, clone] = ["source", "bucket", "clone"].map(|bucket| pair.reserve(bucket));
    changes_of_settings().into_iter().take(5).for_each(|change| pair.first.accepts(change));
    pair.copy();
    let GroupPair { mut first, mut further } = pair;

    let session = further.open_session(1);
    let context = |sequence| WriteContext { session, sequence, acknowledged: 0 };
    let (location, authority, options) = Default::default();
    let creation = Creation::Bucket(CreateBucket {
        context: context(1),
        name: entry.name.clone(),
        owner: user("root"),
        location,
        authority,
        options,
    });
    further.accepts(create(&source));
    further.accepts(CreateReserved { entry: entry.clone(), creation });
    further.accepts(Refuse { write_id: context(1).write_id(), rejection: Rejection::InGroup(TWO) });

    let (bucket, change) = (bucket_ref("none", 1), SnapshotChange::Link(name("a"), name("clone")));
    let creation = Creation::OfSnapshot(ChangeSnapshots { context: context(2), bucket, change });
    further.rejects(CreateReserved { entry: clone.clone(), creation }, "NoSuchBucket");
    further.accepts(EndReservations { last: clone.id });
    further.accepts(GiveUpName { entry });

    first.rejects(delete("source"), "InGroup");
    first.accepts(correct(&clone, false));
    first
        .accepts(NoteUsedElsewhere { group: ONE, used: vec![(volume_usage_key("s3v").into(), 5)] });
    for change in [
        ChangeOmGroups::Add(nodes("b")),
        ChangeOmGroups::Found(TWO, "b".into()),
        ChangeOmGroups::Move(ONE, nodes("ac")),
        ChangeOmGroups::Replace { group: ONE, old: "c".into(), new: "d".into() },
        ChangeOmGroups::SetClosed(FIRST, true),
        ChangeOmGroups::SetVolume(name("hive"), Some(ONE)),
        ChangeOmGroups::Recall(TWO),
    ] {
        first.accepts(change);
    }
    [first, further]
}

/// Returns the commands about groups among [`samples`].
pub(super) fn commands() -> Vec<Command> {
    let first_kind = Command::from(ChangeOmGroups::Recall(ONE)).kind();
    let history = samples().into_iter().flat_map(|core| core.history);
    history.map(|(_, command, _)| command).filter(|it| it.kind() >= first_kind).collect()
}

/// Returns the entry of a bucket in group 1 that is newer than any other.
pub(super) fn newest_entry(bucket: &str) -> DirectoryEntry {
    let (id, owner) = (BucketId(ONE.id(1 << 40)), user("other"));
    DirectoryEntry { volume: s3_volume(), name: name(bucket), id, owner, created_ms: 1 }
}

#[test]
fn a_late_creation_has_no_effect_after_a_deletion_or_a_release() {
    let mut pair = GroupPair::new();
    let deleted = pair.reserve("deleted");
    assert!(!pair.agree());
    pair.further.accepts(create(&deleted));
    assert!(pair.agree());
    pair.further.accepts(delete("deleted"));
    pair.further.rejects(create(&deleted), "ObjectChanged");

    let released = pair.reserve("released");
    pair.further.accepts(EndReservations { last: released.id });
    pair.further.accepts(EndReservations { last: deleted.id });
    pair.further.rejects(create(&released), "ObjectChanged");
    pair.further.rejects(new_bucket("unreserved"), "ObjectChanged");

    [deleted, released].iter().for_each(|entry| pair.first.accepts(correct(entry, false)));
    assert!(pair.agree());
}

#[test]
fn a_late_correction_leaves_the_next_bucket_of_that_name_alone() {
    for is_in_first in [false, true] {
        let mut pair = GroupPair::new();
        let old = pair.reserve("box");
        pair.first.accepts(correct(&old, false));
        if is_in_first {
            pair.first.accepts(new_bucket("box"));
        } else {
            let entry = pair.reserve("box");
            pair.further.accepts(create(&entry));
        }

        let id = pair.first.id_of("box");
        pair.further.accepts(GiveUpName { entry: old.clone() });
        for exists in [false, true] {
            pair.first.accepts(correct(&old, exists));
            assert!(pair.first.id_of("box") == id && pair.agree());
        }
    }
}

#[test]
fn no_quota_and_no_lost_volume_keeps_a_bucket_out_of_the_directory() {
    let mut first = GroupPair::new().first;
    let quota = Some(Quota { bytes: None, count: Some(0) });
    first.accepts(SetVolume { name: s3_volume(), owner: None, quota });
    let (volume, owner) = (s3_volume(), user("root"));
    first.rejects(
        ReserveName { group: ONE, volume, name: name("box"), owner, era_floor: 0 },
        "QuotaExceeded",
    );

    first.accepts(correct(&newest_entry("box"), true));
    let (volume, id) = (name("lost"), BucketId(ONE.id(7)));
    first.accepts(correct(&DirectoryEntry { volume, id, ..newest_entry("box") }, true));
    assert!(first.id_of("box").is_some() && first.view().contains(VOLUME, b"lost").unwrap());
}

#[test]
fn a_bucket_or_a_link_that_loses_its_name_loses_no_snapshot() {
    for lost in ["bucket", "link"] {
        let mut gateway = Gateway::new();
        gateway.put("a", 2);
        gateway.take("old");
        gateway.put("a", 2);
        gateway.change(SnapshotChange::Link(name("old"), name("link")));

        gateway.run(correct(&newest_entry(lost), true));
        gateway.core.work_off(true);
        assert_eq!(gateway.core.hand_over(), 0);
        gateway.check();

        let (_, row) = bucket::row_by_id(&gateway.core.view(), gateway.bucket.id).unwrap().unwrap();
        assert!(row.snapshots.newest.is_some());
        assert_eq!(row.settings.is_blocked(), lost == "bucket");
        assert_eq!(gateway.core.id_of(lost), Some(newest_entry(lost).id));
    }
}

#[test]
fn each_change_of_a_setting_is_copied_and_no_late_copy_undoes_it() {
    let (mut pair, mut earlier) = (GroupPair::new(), Vec::new());
    pair.reserve("source");
    for change in changes_of_settings() {
        pair.first.accepts(change.clone());
        let copies = pair.copy();
        assert!(copies.len() > 1, "{change:?} changes no shared row");

        earlier.iter().cloned().for_each(|late: Command| drop(pair.further.apply(late)));
        assert_eq!(pair.differences(StoreState::default()), [], "{change:?}");
        let targets = subscription::targets(&pair.further.view()).unwrap();
        assert!(targets.iter().all(|(_, row)| row.sealed.is_none()));
        earlier.extend(copies);
    }
}

#[test]
fn a_link_is_copied_when_a_recovered_bucket_has_given_up_its_name() {
    let mut pair = GroupPair::new();
    let [_, entry] = ["source", "box"].map(|bucket| pair.reserve(bucket));
    pair.further.accepts(create(&entry));
    pair.first.accepts(correct(&entry, false));
    pair.first.accepts(new_link("box"));

    pair.copy();
    assert_eq!(pair.further.id_of("box"), Some(entry.id));
    pair.further.accepts(GiveUpName { entry });
    pair.copy();
    assert_eq!(pair.further.id_of("box"), pair.first.id_of("box"));
}

#[test]
fn only_the_last_attempt_founds_a_group() {
    let mut first = TestState::new();
    for same in ["ab", "ba"] {
        assert_eq!(first.apply(ChangeOmGroups::Add(nodes(same))), Reply::Group(ONE));
    }
    first.rejects(ChangeOmGroups::Found(ONE, "b".into()), "must not found");
    first.accepts(ChangeOmGroups::Found(ONE, "a".into()));
    first.rejects(report(ONE, 1, "ab"), "given up");
    first.accepts(report(ONE, 2, "a"));
    assert!(!first.record(ONE).is_founded);
    first.rejects(ChangeOmGroups::SetClosed(FIRST, true), "last open");

    first.accepts(ChangeOmGroups::Move(ONE, nodes("c")));
    first.rejects(report(ONE, 2, "ab"), "given up");
    first.accepts(report(ONE, 3, "c"));
    assert!(first.record(ONE).is_founded);
    first.rejects(ChangeOmGroups::Found(ONE, "c".into()), "must not found");
    first.accepts(ChangeOmGroups::SetClosed(FIRST, true));
    first.rejects(ChangeOmGroups::SetClosed(ONE, true), "last open");
}

#[test]
fn a_node_has_one_group_until_its_replica_has_left() {
    let mut first = GroupPair::new().first;
    for wrong in ["", "bb", "bcdefg"] {
        first.rejects(ChangeOmGroups::Add(nodes(wrong)), "different nodes");
    }
    first.rejects(ChangeOmGroups::Move(TWO, nodes("b")), "no OM group 2");

    let replace = ChangeOmGroups::Replace { group: ONE, old: "a".into(), new: "b".into() };
    first.accepts(replace.clone());
    first.rejects(replace, "has no node");
    first.rejects(ChangeOmGroups::Add(nodes("a")), "already holds");
    first.rejects(ChangeOmGroups::Move(FIRST, nodes("b")), "already holds");
    first.accepts(report(ONE, 1, "b"));
    first.accepts(ChangeOmGroups::Add(nodes("a")));

    first.accepts(ChangeOmGroups::Recall(OmGroupId(OmGroupId::COUNT_MAX - 1)));
    first.rejects(ChangeOmGroups::Add(nodes("z")), "at most");
}

#[test]
fn a_volume_has_one_group_until_it_is_deleted() {
    let mut first = GroupPair::new().first;
    let give = |group| ChangeOmGroups::SetVolume(name("hive"), Some(group));
    let counts = |first: &TestState| [FIRST, ONE].map(|id| first.record(id).volumes.len());
    first.rejects(give(ONE), "NoSuchVolume");

    let (owner, quota) = (user("root").id, Quota::default());
    first.accepts(CreateVolume { name: name("hive"), owner, quota });
    first.accepts(give(FIRST));
    first.accepts(give(ONE));
    first.rejects(give(TWO), "no OM group 2");
    assert_eq!(counts(&first), [0, 1]);
    first.accepts(DeleteVolume { name: name("hive") });
    assert_eq!(counts(&first), [0, 0]);
}

#[test]
fn an_earlier_era_changes_neither_its_record_nor_the_directory() {
    let (mut pair, era_floor) = (GroupPair::new(), 9 * FOUNDING_RAFT_IDS);
    let (entry, mut first) = (pair.reserve("box"), pair.first);
    first.accepts(NoteOmGroup { era_floor, ..report(ONE, 9, "c") });
    assert_eq!(first.record(ONE).first_raft_id, era_floor);

    let (volume, owner) = (s3_volume(), user("root"));
    let reserve = ReserveName { group: ONE, volume, name: name("new"), owner, era_floor: 0 };
    first.rejects(report(ONE, 10, "a"), "was recovered");
    first.rejects(reserve.clone(), "was recovered");
    first.rejects(correct(&entry, false), "was recovered");

    first.accepts(ReserveName { era_floor, ..reserve });
    first.accepts(CorrectDirectory { era_floor, ..correct(&entry, false) });
}

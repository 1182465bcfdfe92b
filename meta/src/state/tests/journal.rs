//! Tests of journals and subscriptions: what is recorded, what is kept, and what waits for a
//! target.

use serde_bytes::ByteBuf;
use store::Rows;
use wire::ids::{BucketId, SessionId, SubscriptionId};
use wire::names::KeyName;
use wire::object::version_id::VersionIdKey;
use wire::om::{
    AccountEdit, AccountQuota, AdvanceCursor, BucketRef, ChangeAccount, ChangeSnapshots,
    ChangeTarget, ConfigKind, CreateBucket, DELETE_KEYS_PER_COMMAND, DeleteBucket, DeleteKeys,
    DeletedVersion, EventType, FailedDelivery, FailureId, NOTIFICATION, NotificationRule,
    REPLICATION, Rejection, ReplicationRule, ReplicationStatus, SetBucketRules,
    SetBucketVersioning, SnapshotChange, SubscriptionRef, SubscriptionRules, TargetAction,
    TargetKind, TargetSettings, WriteCondition, WriteContext,
};

use super::{TestState, block_id, bucket_ref, commit_key, entry_of, user};
use crate::state::blocks::loan::TakeLoan;
use crate::state::buckets::{bucket, usage};
use crate::state::command::Command;
use crate::state::iam::account;
use crate::state::journal::changes::{self, JournalAction, KeepWatch, LimitJournal, TrimWatch};
use crate::state::journal::schema::{CHANGE, FAILURE, JOURNAL, SUBSCRIPTION};
use crate::state::journal::subscription::{self, SetTarget, StoredSubscription};
use crate::state::objects::replication::{self, StatusUse};
use crate::state::objects::version;
use crate::state::{Reply, RowsExt};
use crate::workers::journal_quota;

pub(super) fn set_target(name: &str, kind: TargetKind) -> SetTarget {
    let (url, accounts) = ("http://host/path".to_owned(), vec!["*".to_owned()]);
    let (user, region, authorities, bandwidth, buckets) = Default::default();
    let settings = TargetSettings {
        kind,
        url,
        user,
        region,
        authorities,
        bandwidth,
        accounts,
        buckets,
        format: None,
    };
    SetTarget {
        name: name.to_owned(),
        settings,
        sealed: Some(ByteBuf::from([1])),
        sealed_authorization: None,
    }
}

fn event_rules() -> SubscriptionRules {
    let (id, prefix, suffix) = ("id".to_owned(), "a/".to_owned(), ".jpg".to_owned());
    let events = EventType::ALL.to_vec();
    SubscriptionRules::Notification(vec![NotificationRule {
        id,
        events,
        prefix,
        suffix,
        author: None,
    }])
}

fn replication_rules() -> SubscriptionRules {
    let (prefix, tags, storage_class, kms_key) = Default::default();
    let rules =
        vec![ReplicationRule { prefix, tags, has_delete_markers: true, storage_class, kms_key }];
    SubscriptionRules::Replication { rules, access_key: "key".to_owned() }
}

fn failure(key: &str, sequence: u64) -> (FailureId, Option<FailedDelivery>) {
    let id = FailureId { key: KeyName::new(key).unwrap(), sequence };
    (
        id.clone(),
        Some(FailedDelivery {
            id,
            change: None,
            error: "refused".to_owned(),
            time_ms: 7,
            complete_before: None,
        }),
    )
}

/// Returns a command of each kind, for tests that try them on a bucket of their own.
pub(super) fn commands(context: WriteContext, bucket: BucketRef) -> Vec<Command> {
    let (id, changes_max) = (bucket.id, 9);
    let subscription = SubscriptionRef { bucket: id, id: SubscriptionId(1), revision: 1 };
    let (kind, targets) = (NOTIFICATION.clone(), vec![("hook".to_owned(), event_rules())]);
    vec![
        set_target("hook", TargetKind::Webhook).into(),
        SetBucketRules {
            context,
            bucket,
            kind,
            document: Some(ByteBuf::new()),
            targets,
            changes_max,
        }
        .into(),
        AdvanceCursor {
            subscription,
            cursor: 1,
            outcomes: Vec::new(),
            compared_until: None,
            is_retrying: false,
            found: None,
        }
        .into(),
        ChangeTarget { name: "hook".to_owned(), action: TargetAction::Retry }.into(),
        KeepWatch { bucket: id, changes_max }.into(),
        TrimWatch { bucket: id, first: 0, used_before_ms: u64::MAX }.into(),
        LimitJournal { bucket: id, action: JournalAction::DropChanges(u64::MAX) }.into(),
    ]
}

/// Continues with commands that leave a row in each table of the journal. Returns them.
pub(super) fn apply_samples(core: &mut TestState) -> Vec<Command> {
    let start = core.history.len();
    let mut fixture = Fixture::of(std::mem::replace(core, TestState::new()));
    fixture.set_versioning(true);
    fixture.subscribe(&NOTIFICATION, 9);
    fixture.subscribe(&REPLICATION, 9);
    fixture.core.apply(KeepWatch { bucket: fixture.id, changes_max: 9 });
    fixture.put("a");
    fixture.put("b");
    fixture.advance("hook", 1, vec![failure("a", 1)]);
    fixture.core.apply(TrimWatch { bucket: fixture.id, first: 0, used_before_ms: 0 });
    fixture.core.apply(ChangeTarget { name: "hook".to_owned(), action: TargetAction::Retry });
    fixture.core.apply(LimitJournal { bucket: fixture.id, action: JournalAction::DropChanges(0) });

    *core = fixture.core;
    core.history[start..].iter().map(|(_, command, _)| command.clone()).collect()
}

/// A bucket, and the targets `hook` and `site`.
struct Fixture {
    core: TestState,
    session: SessionId,
    sequence: u64,
    id: BucketId,
}

impl Fixture {
    const NAME: &str = "journaled";

    fn of(mut core: TestState) -> Self {
        let session = core.open_session(99);
        let mut fixture = Self { core, session, sequence: 0, id: BucketId(0) };
        let (context, name) = (fixture.context(), bucket_ref(Self::NAME, 0).name);
        let (location, authority, options) = Default::default();
        let reply = fixture.core.apply(CreateBucket {
            context,
            name,
            owner: user("root"),
            location,
            authority,
            options,
        });
        let Reply::Bucket(info) = reply else { panic!("{reply:?}") };
        fixture.core.apply(set_target("hook", TargetKind::Webhook));
        fixture.core.apply(set_target("site", TargetKind::S3));
        Self { id: info.id, ..fixture }
    }

    fn context(&mut self) -> WriteContext {
        self.sequence += 1;
        WriteContext { session: self.session, sequence: self.sequence, acknowledged: self.sequence }
    }

    fn bucket(&self) -> BucketRef {
        let view = self.core.view();
        let (bucket, row) = bucket::row_by_id(&view, self.id).unwrap().unwrap();
        row.info(bucket.name, view.current().unwrap()).reference(Default::default())
    }

    fn set_versioning(&mut self, is_enabled: bool) -> Reply {
        let (context, bucket, id_key) =
            (self.context(), self.bucket(), VersionIdKey::from_bytes([7; 16]));
        self.core.apply(SetBucketVersioning { context, bucket, is_enabled, id_key })
    }

    fn set_rules(
        &mut self,
        kind: &ConfigKind,
        targets: Vec<(String, SubscriptionRules)>,
        changes_max: u64,
    ) -> Reply {
        let (context, bucket, kind) = (self.context(), self.bucket(), kind.clone());
        let document = (!targets.is_empty()).then(ByteBuf::new);
        self.core.apply(SetBucketRules { context, bucket, kind, document, targets, changes_max })
    }

    fn subscribe(&mut self, kind: &ConfigKind, changes_max: u64) {
        let (name, rules) = if *kind == REPLICATION {
            ("site", replication_rules())
        } else {
            ("hook", event_rules())
        };
        assert_eq!(self.set_rules(kind, vec![(name.to_owned(), rules)], changes_max), Reply::Done);
    }

    fn put(&mut self, key: &str) {
        let command = commit_key(self.context(), self.bucket(), key, Vec::new());
        assert!(matches!(self.core.apply(command), Reply::Committed(_)));
    }

    fn delete(
        &mut self,
        keys: Vec<(KeyName, WriteCondition)>,
        versions: Vec<Option<DeletedVersion>>,
    ) -> Vec<Result<(), Rejection>> {
        let (context, bucket) = (self.context(), self.bucket());
        match self.core.apply(DeleteKeys { context, bucket, keys, versions, modified_ms: None }) {
            Reply::Deleted(deleted) => deleted.outcomes,
            other => panic!("{other:?}"),
        }
    }

    fn subscription(&self, target: &str) -> StoredSubscription {
        let mut all = subscription::list(&self.core.view(), Some(self.id)).unwrap().into_iter();
        all.find(|it| it.row.state.target == target).unwrap()
    }

    /// Moves a cursor on by `count`, and ends a comparison.
    fn advance(
        &mut self,
        target: &str,
        count: u64,
        outcomes: Vec<(FailureId, Option<FailedDelivery>)>,
    ) {
        let stored = self.subscription(target);
        let (subscription, cursor) = (stored.reference(), stored.row.state.cursor + count);
        let command = AdvanceCursor {
            subscription,
            cursor,
            outcomes,
            compared_until: None,
            is_retrying: false,
            found: None,
        };
        assert_eq!(self.core.apply(command), Reply::Done);
    }

    /// Reports what a gateway has found at the target `site`.
    fn find(&mut self, found: &str) {
        let subscription = self.subscription("site").reference();
        let (cursor, outcomes, compared_until, is_retrying) = Default::default();
        let found = Some(found.to_owned());
        let command =
            AdvanceCursor { subscription, cursor, outcomes, compared_until, is_retrying, found };
        assert_eq!(self.core.apply(command), Reply::Done);
    }

    fn set_quota(&mut self, bytes: u64) {
        let quota = AccountQuota { bytes: Some(bytes), buckets: None };
        let edits = [AccountEdit::Create("owner".to_owned()), AccountEdit::SetQuota(quota)];
        let is_new = account::existing(&self.core.view(), &user("root").id).is_err();
        let edits = edits[usize::from(!is_new)..].to_vec();
        let (account, (authority, actor)) = (user("root").id, Default::default());
        assert_eq!(
            self.core.apply(ChangeAccount { account, edits, authority, actor }),
            Reply::Done
        );
    }

    /// Takes a turn of the worker that keeps journals within quotas. Returns what it has done.
    fn limit(&mut self) -> Vec<JournalAction> {
        let commands = journal_quota::due(&self.core.view()).unwrap();
        for command in commands.clone() {
            assert_eq!(self.core.apply(command), Reply::Done);
        }
        self.core.work_off(false);
        commands.into_iter().map(|command| command.action).collect()
    }

    /// Makes changes of about 1 kB each.
    fn change_long_keys(&mut self, count: usize) {
        for _ in 0..count / 25 {
            let keys = (0..25).map(|number| unconditional(&format!("{number:01000}"))).collect();
            assert!(self.delete(keys, Vec::new()).iter().all(Result::is_ok));
        }
    }

    fn changes(&self) -> Vec<String> {
        let changes =
            changes::changes(&self.core.view(), self.id, 0, u64::MAX, usize::MAX).unwrap();
        changes.iter().map(|(_, it)| format!("{:?} {}", it.event, it.key.as_str())).collect()
    }

    fn is_clean(&mut self) -> bool {
        self.core.work_off(false);
        let view = self.core.view();
        [JOURNAL, CHANGE, SUBSCRIPTION, FAILURE]
            .iter()
            .all(|it| view.seek(*it, &[], None).unwrap().is_none())
    }
}

fn unconditional(key: &str) -> (KeyName, WriteCondition) {
    (KeyName::new(key).unwrap(), WriteCondition::None)
}

#[test]
fn only_what_changes_is_recorded_and_only_until_it_is_delivered() {
    let mut fixture = Fixture::of(TestState::new());
    fixture.put("before");
    assert!(fixture.is_clean());

    fixture.subscribe(&NOTIFICATION, 100);
    fixture.put("a");
    let refused = (KeyName::new("before").unwrap(), WriteCondition::IfAbsent);
    fixture.delete(vec![unconditional("missing"), refused, unconditional("a")], Vec::new());
    assert_eq!(fixture.changes(), ["Put a", "Delete a"]);

    // The last events outlive the rules and the bucket.
    fixture.advance("hook", 1, Vec::new());
    fixture.delete(vec![unconditional("before")], Vec::new());
    let command = DeleteBucket {
        context: fixture.context(),
        bucket: fixture.bucket(),
        may_delete_snapshots: false,
    };
    assert_eq!(fixture.core.apply(command), Reply::Done);
    assert_eq!(fixture.changes(), ["Delete a", "Delete before"]);
    fixture.advance("hook", 2, Vec::new());
    assert!(fixture.is_clean());
}

#[test]
fn a_full_journal_drops_its_oldest_changes_and_each_subscription_learns_that() {
    let mut fixture = Fixture::of(TestState::new());
    fixture.set_versioning(true);
    fixture.subscribe(&NOTIFICATION, 2);
    fixture.subscribe(&REPLICATION, 2);
    fixture.advance("site", 0, Vec::new());
    ["a", "b", "c", "d", "e"].into_iter().for_each(|key| fixture.put(key));
    assert_eq!(fixture.changes(), ["Put d", "Put e"]);

    let former = fixture.subscription("site").reference();
    fixture.advance("hook", 1, Vec::new());
    fixture.advance("site", 0, Vec::new());
    assert_eq!(fixture.subscription("hook").row.state.dropped, 3);
    assert_eq!(fixture.subscription("site").row.state.compared_until.as_deref(), Some(""));
    assert!(subscription::get(&fixture.core.view(), former).is_err());
}

#[test]
fn a_rule_removes_no_version_that_is_pending_or_has_failed() {
    let mut fixture = Fixture::of(TestState::new());
    fixture.set_versioning(true);
    fixture.subscribe(&REPLICATION, 100);
    assert_eq!(fixture.set_versioning(false), Reply::Rejected(Rejection::WrongVersioning));
    fixture.put("a");
    let key = KeyName::new("a").unwrap();
    let old = version::current(&fixture.core.view(), fixture.id, &key).unwrap().unwrap();
    fixture.put("a");

    let expire = |fixture: &mut Fixture| {
        let view = fixture.core.view();
        let bucket = bucket::by_id(&view, fixture.id).unwrap().unwrap();
        let status =
            replication::replication_status(&view, &bucket, &key, &old, StatusUse::Display)
                .unwrap();
        let condition = WriteCondition::IfNoncurrent {
            judged: old.observed_version(),
            newer: 0,
            below_markers: Vec::new(),
        };
        let version =
            DeletedVersion { name: old.head.name(), bypasses_governance: false, judged_ms: None };
        (
            status.unwrap(),
            fixture.delete(vec![(key.clone(), condition)], vec![Some(version)])[0].is_ok(),
        )
    };
    assert_eq!(expire(&mut fixture), (ReplicationStatus::Pending, false));
    // The change that made it noncurrent still waits.
    fixture.advance("site", 1, Vec::new());
    assert_eq!(expire(&mut fixture), (ReplicationStatus::Completed, false));
    fixture.advance("site", 1, vec![failure("a", 0)]);
    assert_eq!(expire(&mut fixture), (ReplicationStatus::Failed, false));
    fixture.advance("site", 0, vec![(failure("a", 0).0, None)]);
    assert_eq!(expire(&mut fixture), (ReplicationStatus::Completed, true));
}

#[test]
fn large_journals_and_many_failures_are_dropped_in_steps() {
    let mut fixture = Fixture::of(TestState::new());
    fixture.subscribe(&NOTIFICATION, 10_000);
    (0..700).for_each(|number| fixture.put(&number.to_string()));
    for page in 0..5 {
        fixture.advance(
            "hook",
            0,
            (0..128).map(|number| failure("a", page * 128 + number)).collect(),
        );
    }
    fixture.set_rules(&NOTIFICATION, Vec::new(), 10_000);

    let change = |action| ChangeTarget { name: "hook".to_owned(), action };
    assert!(matches!(fixture.core.apply(change(TargetAction::Delete)), Reply::Rejected(_)));
    assert_eq!(fixture.core.apply(change(TargetAction::Discard)), Reply::Done);
    assert_eq!(fixture.core.apply(change(TargetAction::Delete)), Reply::Done);
    assert!(fixture.is_clean());
}

/// The state machine asserts the limit of rows.
#[test]
fn the_largest_deletion_fits_into_a_command_with_a_full_journal() {
    let mut fixture = Fixture::of(TestState::new());
    fixture.subscribe(&NOTIFICATION, 1);
    fixture.core.add_lease(1, 1, 1000);
    let context = fixture.context();
    fixture.core.apply(TakeLoan { context, lease: wire::ids::LeaseId(1), count: 256 });

    // No reply is acknowledged until the deletion, which then drops as many as it may.
    let names: Vec<_> = (0..DELETE_KEYS_PER_COMMAND as u64).collect();
    for number in &names {
        for blocks in [0, 4] {
            let context = WriteContext { acknowledged: 0, ..fixture.context() };
            let blocks = (1..=blocks).map(|at| entry_of(block_id(1, 4 * number + at), 1)).collect();
            let command = commit_key(context, fixture.bucket(), &number.to_string(), blocks);
            assert!(matches!(fixture.core.apply(command), Reply::Committed(_)));
        }
    }
    let keys = names.iter().map(|number| unconditional(&number.to_string())).collect();
    assert!(fixture.delete(keys, Vec::new()).iter().all(Result::is_ok));
}

#[test]
fn a_cursor_from_before_a_watch_ended_or_a_restore_is_a_gap() {
    let mut fixture = Fixture::of(TestState::new());
    let id = fixture.id;
    let journal = |fixture: &Fixture| changes::existing(&fixture.core.view(), id).unwrap();
    fixture.core.apply(KeepWatch { bucket: id, changes_max: 9 });
    fixture.put("a");
    let cursor = journal(&fixture).next;
    fixture.core.apply(TrimWatch { bucket: id, first: 0, used_before_ms: u64::MAX });
    assert!(fixture.is_clean());

    fixture.core.now_ms += 1;
    fixture.core.apply(KeepWatch { bucket: id, changes_max: 9 });
    assert!(journal(&fixture).watch.unwrap().first > cursor);

    fixture.subscribe(&NOTIFICATION, 9);
    fixture.put("b");
    let (cursor, now_ms) = (journal(&fixture).next, fixture.core.now_ms + 1);
    fixture.core.store.write(|batch| subscription::restart_all(batch, now_ms)).unwrap();
    assert!(journal(&fixture).first > cursor && fixture.changes().is_empty());
    assert_eq!(fixture.subscription("hook").row.state.dropped, 1);
}

#[test]
fn a_restore_restarts_a_journal_whose_rules_are_gone() {
    let mut fixture = Fixture::of(TestState::new());
    fixture.subscribe(&NOTIFICATION, 9);
    fixture.put("a");
    assert_eq!(fixture.set_rules(&NOTIFICATION, Vec::new(), 9), Reply::Done);

    let now_ms = fixture.core.now_ms + 1;
    fixture.core.store.write(|batch| subscription::restart_all(batch, now_ms)).unwrap();
    let journal = changes::existing(&fixture.core.view(), fixture.id).unwrap();
    assert!(journal.next >= changes::first_sequence(now_ms));
    assert_eq!(fixture.subscription("hook").row.state.dropped, 1);
}

#[test]
fn rules_that_are_all_disabled_need_no_journal() {
    let mut fixture = Fixture::of(TestState::new());
    fixture.set_versioning(true);
    let (context, bucket, kind) = (fixture.context(), fixture.bucket(), REPLICATION.clone());
    let (document, targets, changes_max) = (Some(ByteBuf::new()), Vec::new(), 9);
    let command = SetBucketRules { context, bucket, kind, document, targets, changes_max };
    assert_eq!(fixture.core.apply(command), Reply::Done);

    fixture.put("a");
    let now_ms = fixture.core.now_ms + 1;
    fixture.core.store.write(|batch| subscription::restart_all(batch, now_ms)).unwrap();
    assert!(fixture.is_clean());
}

#[test]
fn a_quota_takes_history_first_then_failures_and_then_changes_that_wait() {
    let mut fixture = Fixture::of(TestState::new());
    fixture.set_versioning(true);
    fixture.core.apply(KeepWatch { bucket: fixture.id, changes_max: 10_000 });
    fixture.change_long_keys(1500);
    fixture.subscribe(&NOTIFICATION, 10_000);
    fixture.change_long_keys(1000);
    let long = "k".repeat(1000);
    fixture.advance("hook", 0, (0..100).map(|number| failure(&long, number)).collect());
    let state = |fixture: &Fixture| {
        let state = fixture.subscription("hook").row.state;
        let journal = changes::existing(&fixture.core.view(), fixture.id).unwrap();
        (state.failures, state.dropped, subscription::missing_count(&state, &journal))
    };

    // Journals may use what objects leave of a quota.
    assert_eq!(fixture.limit(), []);
    fixture.set_quota(1_000_000);
    assert_eq!(fixture.limit(), []);

    fixture.set_quota(1);
    fixture.limit();
    assert!((1500..1800).contains(&fixture.changes().len()));
    assert_eq!(state(&fixture), (100, 0, 0));

    fixture.change_long_keys(1000);
    fixture.limit();
    assert!((1800..2000).contains(&fixture.changes().len()));
    assert!(matches!(state(&fixture), (0, 100, 1..200)), "{:?}", state(&fixture));
    assert_eq!(fixture.limit(), []);
}

#[test]
fn a_quota_drops_no_failure_of_replication() {
    let mut fixture = Fixture::of(TestState::new());
    fixture.set_versioning(true);
    fixture.subscribe(&REPLICATION, 100);
    fixture.set_quota(1);
    fixture.put("a");
    for page in 0..12 {
        let key = |number| format!("{:01000}", page * 128 + number);
        fixture.advance("site", 1, (0..128).map(|number| failure(&key(number), 0)).collect());
    }
    assert_eq!(fixture.limit(), []);
}

#[test]
fn changed_rules_of_replication_keep_what_waits() {
    let mut fixture = Fixture::of(TestState::new());
    fixture.set_versioning(true);
    fixture.subscribe(&REPLICATION, 100);
    fixture.put("a");
    fixture.put("b");
    fixture.advance("site", 1, vec![failure("a", 0)]);
    let before = fixture.subscription("site");

    let SubscriptionRules::Replication { rules, .. } = replication_rules() else { panic!() };
    let rules = SubscriptionRules::Replication { rules, access_key: "another".to_owned() };
    assert_eq!(fixture.set_rules(&REPLICATION, vec![("site".to_owned(), rules)], 100), Reply::Done);
    let StoredSubscription { id, row, .. } = fixture.subscription("site");
    assert_eq!((id, row.state.cursor, row.state.failures), (before.id, before.row.state.cursor, 1));
    assert_eq!(row.state.compared_until.as_deref(), Some(""));
}

#[test]
fn only_removed_rules_whose_events_wait_count_against_a_quota() {
    let mut fixture = Fixture::of(TestState::new());
    fixture.set_versioning(true);
    fixture.set_quota(1);
    let subscribe = |fixture: &mut Fixture, number: u32| {
        let name = format!("hook{number}");
        fixture.core.apply(set_target(&name, TargetKind::Webhook));
        fixture.set_rules(&NOTIFICATION, vec![(name, event_rules())], 10_000)
    };
    for number in 0..9 {
        assert_eq!(subscribe(&mut fixture, number), Reply::Done);
        fixture.change_long_keys(25);
    }
    assert_ne!(subscribe(&mut fixture, 9), Reply::Done);

    // The first rule is left with nothing but a count of dropped events.
    let end = fixture.subscription("hook0").row.state.end.unwrap();
    let action = JournalAction::DropChanges(end);
    assert_eq!(fixture.core.apply(LimitJournal { bucket: fixture.id, action }), Reply::Done);
    fixture.core.work_off(false);
    fixture.advance("hook0", 0, Vec::new());
    let left = fixture.subscription("hook0").row;
    assert_eq!((left.state.dropped, left.rules), (25, SubscriptionRules::Notification(Vec::new())));
    assert_eq!(subscribe(&mut fixture, 9), Reply::Done);
}

#[test]
fn one_long_key_costs_no_events() {
    let mut fixture = Fixture::of(TestState::new());
    fixture.subscribe(&NOTIFICATION, 10_000);
    fixture.set_quota(1);
    fixture.advance("hook", 0, vec![failure(&"k".repeat(1000), 0)]);
    for page in 0..12 {
        fixture.advance(
            "hook",
            0,
            (0..128).map(|number| failure("k", page * 128 + number)).collect(),
        );
    }
    assert_eq!(fixture.limit(), []);
}

#[test]
fn the_same_rules_and_another_bucket_at_the_target_begin_a_comparison() {
    let mut fixture = Fixture::of(TestState::new());
    let compares = |it: &Fixture| it.subscription("site").row.state.compared_until.is_some();
    fixture.set_versioning(true);
    fixture.subscribe(&REPLICATION, 100);
    for (found, expected) in [("first", false), ("first", false), ("second", true)] {
        fixture.find(found);
        assert_eq!(compares(&fixture), expected);
    }

    fixture.advance("site", 0, Vec::new());
    assert!(!compares(&fixture));
    fixture.subscribe(&REPLICATION, 100);
    assert!(compares(&fixture));

    let mut moved = set_target("site", TargetKind::S3);
    moved.settings.url += "2";
    fixture.core.apply(moved);
    assert_eq!(fixture.subscription("site").row.state.found, None);
}

#[test]
fn a_quota_of_bytes_bounds_empty_objects_and_delete_markers() {
    let mut fixture = Fixture::of(TestState::new());
    fixture.set_versioning(true);
    fixture.set_quota(2048);
    fixture.put("kept");
    let (context, bucket) = (fixture.context(), fixture.bucket());
    let change = SnapshotChange::Create("saves-kept".to_owned().try_into().unwrap());
    fixture.core.apply(ChangeSnapshots { context, bucket, change });
    let mut delete = |key: &str, count: usize| {
        fixture.delete(vec![unconditional(key); count], Vec::new()).iter().flatten().count() as u64
    };

    let markers: u64 = (0..300).map(|_| delete("absent", 16)).sum();
    assert_eq!(1 + markers, usage::FREE_ROWS + 2);
    assert_eq!(delete("kept", 2), 1, "a visible object can still be deleted");

    let command = commit_key(fixture.context(), fixture.bucket(), "empty", Vec::new());
    let reply = fixture.core.apply(command);
    assert!(matches!(reply, Reply::Rejected(Rejection::QuotaExceeded { .. })), "{reply:?}");
    fixture.set_quota(1 << 20);
    fixture.put("empty");
}

//! What the search for expired versions finds, in whatever pages it reads.

use wire::ids::{BucketId, SessionId};
use wire::names::KeyName;
use wire::object::lifecycle::{
    Day, Expiration, Filter, Lifecycle, NoncurrentExpiration, Rule, Transition, TransitionTime,
};
use wire::object::version_id::VersionIdKey;
use wire::om::{
    ChangeSettings, CreateBucket, CreateUpload, DeleteKeys, DeletedVersion, NewBucketOptions,
    Rejection, SettingsChange, StorageClass, VersionName, WriteCondition, WriteContext,
};
use wire::storage::block::Replication;

use super::{TestState, bucket_ref, commit_key, user};
use crate::state::Reply;
use crate::state::buckets::bucket;
use crate::state::objects::lifecycle::{
    LifecycleAction, LifecycleSearch, LifecycleTarget, MoveVersions,
};
use crate::state::objects::schema::{KeyRow, SearchPlace};
use crate::state::objects::version;

/// A versioned bucket, and a clock that goes on by one for each command.
struct TestBucket {
    core: TestState,
    session: SessionId,
    sequence: u64,
    bucket: u64,
    single_replica_classes: Vec<StorageClass>,
}

impl TestBucket {
    fn new() -> Self {
        let mut core = TestState::new();
        let session = core.open_session(1);
        let mut fixture =
            Self { core, session, sequence: 0, bucket: 0, single_replica_classes: Vec::new() };

        let context = fixture.context();
        let made = fixture.core.apply(CreateBucket {
            context,
            name: bucket_ref("bucket", 0).name,
            owner: user("root"),
            location: String::new(),
            authority: Default::default(),
            options: NewBucketOptions {
                lock: Some(VersionIdKey::from_bytes([7; 16])),
                documents: Vec::new(),
                schedule: None,
            },
        });
        let Reply::Bucket(bucket) = made else { panic!("{made:?}") };
        fixture.bucket = bucket.id.0;
        fixture
    }

    fn context(&mut self) -> WriteContext {
        self.sequence += 1;
        self.core.now_ms += 1;
        WriteContext { session: self.session, sequence: self.sequence, acknowledged: self.sequence }
    }

    fn put(&mut self, key: &str) {
        self.put_with(key, Vec::new());
    }

    fn put_replica(&mut self, key: &str) {
        self.put_with(key, vec![(wire::om::REPLICA_METADATA.to_owned(), "1 x".to_owned())]);
    }

    fn put_with(&mut self, key: &str, user_metadata: Vec<(String, String)>) {
        let (context, bucket) = (self.context(), bucket_ref("bucket", self.bucket));
        let mut commit = commit_key(context, bucket, key, Vec::new());
        commit.attributes.user_metadata = user_metadata;
        let reply = self.core.apply(commit);
        assert!(matches!(reply, Reply::Committed(_)), "{reply:?}");
    }

    fn delete(
        &mut self,
        key: &str,
        condition: WriteCondition,
        version: Option<VersionName>,
    ) -> Result<(), Rejection> {
        let version = version.map(|name| DeletedVersion {
            name,
            bypasses_governance: false,
            judged_ms: None,
        });
        let reply = DeleteKeys {
            context: self.context(),
            bucket: bucket_ref("bucket", self.bucket),
            keys: vec![(KeyName::new(key).unwrap(), condition)],
            versions: vec![version],
            modified_ms: None,
        };

        let Reply::Deleted(mut deleted) = self.core.apply(reply) else {
            panic!("keys are deleted")
        };
        deleted.outcomes.remove(0)
    }

    fn change(&mut self, key: &str, version: Option<VersionName>, change: SettingsChange) {
        let reply = ChangeSettings {
            context: self.context(),
            bucket: bucket_ref("bucket", self.bucket),
            key: KeyName::new(key).unwrap(),
            version,
            change,
            judged_ms: None,
            judged: None,
        };
        assert!(matches!(self.core.apply(reply), Reply::SettingsChanged(_)));
    }

    /// Moves what was found to other storage classes. Returns what was moved.
    fn move_all(&mut self, found: &[LifecycleAction]) -> Vec<bool> {
        let moves = found.iter().map(|found| found.to_move().unwrap()).collect();
        let reply =
            self.core.apply(MoveVersions { bucket: bucket_ref("bucket", self.bucket), moves });
        let Reply::Moved(moved) = reply else { panic!("{reply:?}") };
        moved
    }

    fn object(&self, key: &str, version: Option<VersionName>) -> KeyRow {
        let (view, key) = (self.core.view(), KeyName::new(key).unwrap());
        let bucket = bucket::resolve(&view, bucket::s3_volume(), bucket_ref("bucket", 0).name);
        version::object(&view, &bucket.unwrap().0, &key, version).unwrap().1
    }

    /// Searches in pages of so many rows.
    fn search(&self, rules: &Lifecycle, until_ms: u64, rows_max: usize) -> Vec<LifecycleAction> {
        self.search_counted(rules, until_ms, rows_max).0
    }

    /// Like `search`, and also returns the number of rows that were read.
    fn search_counted(
        &self,
        rules: &Lifecycle,
        until_ms: u64,
        rows_max: usize,
    ) -> (Vec<LifecycleAction>, usize) {
        let search = LifecycleSearch {
            deadline: platform::database::scan::StepDeadline::NONE,
            bucket: BucketId(self.bucket),
            single_replica_classes: &self.single_replica_classes,
            rules,
            day: Day::of_ms(1000),
            now_ms: until_ms,
            until_ms,
            rows_max,
            found_max: 1000,
        };

        let (mut found, mut rows, mut cursor) = (Vec::new(), 0, SearchPlace::default());
        loop {
            let page = search.page(&self.core.view(), cursor).unwrap();
            assert!(page.rows <= rows_max && page.damaged.is_empty());
            found.extend(page.found);
            rows += page.rows;
            match page.next {
                Some(next) => cursor = next,
                None => return (found, rows),
            }
        }
    }
}

fn rule() -> Rule {
    Rule {
        id: "r".to_owned(),
        is_enabled: true,
        filter: Filter::default(),
        expiration: None,
        noncurrent: None,
        abort_upload_days: None,
        transitions: Vec::new(),
        deleted_key_days: None,
    }
}

fn shown(found: &[LifecycleAction]) -> Vec<String> {
    let show = |found: &LifecycleAction| {
        let target = match found.target {
            LifecycleTarget::Current(_) => "current",
            LifecycleTarget::Last(..) => "last",
            LifecycleTarget::Noncurrent(..) => "noncurrent",
            LifecycleTarget::LoneMarker(_) => "lone marker",
            LifecycleTarget::Upload(_) => "upload",
        };
        format!("{} {target}", found.key.as_str())
    };
    found.iter().map(show).collect()
}

#[test]
fn new_versions_push_a_replica_out_only_after_the_days_of_the_rule() {
    let mut fixture = TestBucket::new();
    for _ in 0..3 {
        fixture.put("own");
        fixture.put_replica("replica");
    }
    fixture.core.now_ms += 50_000;
    for key in ["own", "replica", "own", "replica"] {
        fixture.put(key);
    }

    let noncurrent = Some(NoncurrentExpiration { days: 5, keep: Some(2) });
    let rules = Lifecycle { rules: vec![Rule { noncurrent, ..rule() }], ..Lifecycle::default() };
    for rows_max in [2, 3, 100] {
        let after = |ms| shown(&fixture.search(&rules, fixture.core.now_ms + ms, rows_max));
        assert_eq!(after(4000), ["own noncurrent"; 2]);
        assert_eq!(after(5000), [["own noncurrent"; 2], ["replica noncurrent"; 2]].concat());
    }
}

#[test]
fn a_rule_counts_from_the_new_tag_of_an_old_replica() {
    let mut fixture = TestBucket::new();
    fixture.put("own");
    fixture.put_replica("replica");
    let old = ["own", "replica"].map(|key| (key, fixture.object(key, None).head.name()));
    old.iter().for_each(|(key, _)| fixture.put(key));

    // The second change adds no tag.
    let tags = vec![("temporary".to_owned(), "yes".to_owned())];
    for pause_ms in [50_000, 3000] {
        fixture.core.now_ms += pause_ms;
        for (key, version) in old {
            fixture.change(key, Some(version), SettingsChange::Tags(tags.clone()));
        }
    }

    let noncurrent = Some(NoncurrentExpiration { days: 5, keep: None });
    let rule = Rule { noncurrent, filter: Filter { tags, ..Filter::default() }, ..rule() };
    let rules = Lifecycle { rules: vec![rule], ..Lifecycle::default() };
    let after = |ms| shown(&fixture.search(&rules, fixture.core.now_ms + ms, 100));
    assert_eq!(after(1000), ["own noncurrent"]);
    assert_eq!(after(2000), ["own noncurrent", "replica noncurrent"]);
}

#[test]
fn every_kind_is_found_in_pages_of_any_size() {
    let mut fixture = TestBucket::new();
    for _ in 0..5 {
        fixture.put("a\0b");
    }
    for key in ["hidden", "lone", "x"] {
        if key != "lone" {
            fixture.put(key);
        }
        if key != "x" {
            fixture.delete(key, WriteCondition::None, None).unwrap();
        }
    }

    let context = fixture.context();
    fixture.core.apply(CreateUpload {
        context,
        bucket: bucket_ref("bucket", fixture.bucket),
        key: KeyName::new("upload").unwrap(),
        owner: user("root"),
        storage_class: StorageClass::Standard,
        replication: Replication::One,
        attributes: Default::default(),
        checksum: None,
        options: Default::default(),
    });

    let all = Rule {
        expiration: Some(Expiration::Days(1)),
        noncurrent: Some(NoncurrentExpiration { days: 1, keep: Some(2) }),
        abort_upload_days: Some(1),
        ..rule()
    };
    let rules = Lifecycle { rules: vec![all], minimum_size_varies: false };

    let now_ms = fixture.core.now_ms;
    assert_eq!(fixture.search(&rules, now_ms, 1000), []);
    let whole = fixture.search(&rules, now_ms + 1000, 1000);
    let expected = [
        "a\0b current",
        "x current",
        "a\0b noncurrent",
        "a\0b noncurrent",
        "lone lone marker",
        "upload upload",
    ];
    assert_eq!(shown(&whole), expected);

    for rows_max in 2..12 {
        assert_eq!(fixture.search(&rules, now_ms + 1000, rows_max), whole, "{rows_max}");
    }
}

#[test]
fn only_rows_under_the_prefixes_of_rules_are_read() {
    let mut fixture = TestBucket::new();
    for key in ["a", "logs/1", "logs/old/1", "logs/z", "photos/1", "photos/2", "tmp/1", "z"] {
        fixture.put(key);
        fixture.put(key);
    }

    let under = |prefix: &str| Rule {
        filter: Filter { prefix: Some(prefix.to_owned()), ..Filter::default() },
        expiration: Some(Expiration::Days(1)),
        noncurrent: Some(NoncurrentExpiration { days: 1, keep: None }),
        ..rule()
    };
    let (uploads, disabled) =
        (Rule { abort_upload_days: Some(1), ..rule() }, Rule { is_enabled: false, ..under("") });
    let rules = vec![under("tmp/"), uploads, under("logs/old/"), disabled, under("logs/")];
    let rules = Lifecycle { rules, minimum_size_varies: false };

    let keys = ["logs/1", "logs/old/1", "logs/z", "tmp/1"];
    let expected = ["current", "noncurrent"].map(|kind| keys.map(|key| format!("{key} {kind}")));
    for rows_max in 2..10 {
        let (found, rows) = fixture.search_counted(&rules, fixture.core.now_ms + 1000, rows_max);
        assert_eq!((shown(&found), rows), (expected.concat(), 8), "{rows_max}");
    }
}

#[test]
fn a_version_that_became_the_newest_is_kept() {
    let mut fixture = TestBucket::new();
    fixture.put("k");
    fixture.put("k");

    let noncurrent = Some(NoncurrentExpiration { days: 1, keep: None });
    let rules =
        Lifecycle { rules: vec![Rule { noncurrent, ..rule() }], minimum_size_varies: false };
    let found = fixture.search(&rules, u64::MAX, 1000);
    let [LifecycleAction { target: LifecycleTarget::Noncurrent(name, judged, newer), .. }] =
        found.as_slice()
    else {
        panic!("{found:?}")
    };
    let condition =
        WriteCondition::IfNoncurrent { judged: *judged, newer: *newer, below_markers: Vec::new() };

    // A client deletes the newer version before the command comes.
    let VersionName::Id(order) = *name else { panic!("it has an id") };
    let newer =
        version::current(&fixture.core.view(), BucketId(fixture.bucket), &found[0].key).unwrap();
    let newer = newer.unwrap().head.name();
    fixture.delete("k", WriteCondition::None, Some(newer)).unwrap();
    let refused = fixture.delete("k", condition.clone(), Some(VersionName::Id(order)));
    assert_eq!(refused, Err(Rejection::ObjectChanged));

    fixture.put("k");
    assert_eq!(fixture.delete("k", condition, Some(VersionName::Id(order))), Ok(()));
}

#[test]
fn a_version_that_a_rule_keeps_by_now_stays() {
    let mut fixture = TestBucket::new();
    (0..4).for_each(|_| fixture.put("k"));

    let find = |keep| {
        let noncurrent = Some(NoncurrentExpiration { days: 1, keep });
        let rules =
            Lifecycle { rules: vec![Rule { noncurrent, ..rule() }], minimum_size_varies: false };
        let found = fixture.search(&rules, u64::MAX, 1000);
        let actions = found.iter().map(|found| match found.target {
            LifecycleTarget::Noncurrent(name, ..) => (name, found.condition()),
            _ => panic!("{found:?}"),
        });
        actions.collect::<Vec<_>>()
    };

    let (all, surplus) = (find(None), find(Some(2)));
    assert_eq!((all.len(), surplus.len(), all[2].0), (3, 1, surplus[0].0));

    // A client deletes a newer version before the command comes.
    fixture.delete("k", WriteCondition::None, Some(all[0].0)).unwrap();
    let (name, condition) = surplus[0].clone();
    assert_eq!(fixture.delete("k", condition.clone(), Some(name)), Err(Rejection::ObjectChanged));

    fixture.put("k");
    assert_eq!(fixture.delete("k", condition, Some(name)), Ok(()));
}

/// Returns a key with six noncurrent objects, which have many delete markers between and above
/// them, and the removals of objects that a rule asks for if it keeps three.
fn buried_versions(rows_max: usize) -> (TestBucket, Vec<(VersionName, WriteCondition)>) {
    let mut fixture = TestBucket::new();
    for (objects, markers) in [(4, 300), (1, 300), (1, 1)] {
        (0..objects).for_each(|_| fixture.put("k"));
        (0..markers).for_each(|_| fixture.delete("k", WriteCondition::None, None).unwrap());
    }

    let noncurrent = Some(NoncurrentExpiration { days: 1, keep: Some(3) });
    let rules = Lifecycle { rules: vec![Rule { noncurrent, ..rule() }], ..Lifecycle::default() };
    let found = fixture.search(&rules, u64::MAX, rows_max);
    let actions = found.iter().map(|found| match found.target {
        LifecycleTarget::Noncurrent(name, ..) => (name, found.condition()),
        _ => panic!("{found:?}"),
    });
    (fixture, actions.collect())
}

#[test]
fn versions_below_many_markers_are_removed() {
    for rows_max in [7, 1000] {
        let (mut fixture, surplus) = buried_versions(rows_max);
        assert_eq!(surplus.len(), 3);
        for (name, condition) in surplus {
            assert_eq!(fixture.delete("k", condition, Some(name)), Ok(()));
        }
    }
}

#[test]
fn a_listed_version_counts_once_and_only_while_it_exists() {
    let (mut fixture, surplus) = buried_versions(1000);
    let (name, condition) = surplus[0].clone();
    let WriteCondition::IfNoncurrent { judged, newer, below_markers } = condition.clone() else {
        panic!("{condition:?}")
    };
    let [first, second] = below_markers[..] else { panic!("{below_markers:?}") };

    let twice = WriteCondition::IfNoncurrent { judged, newer, below_markers: vec![first, first] };
    assert_eq!(fixture.delete("k", twice, Some(name)), Err(Rejection::ObjectChanged));
    fixture.delete("k", WriteCondition::None, Some(VersionName::Id(second))).unwrap();
    assert_eq!(fixture.delete("k", condition, Some(name)), Err(Rejection::ObjectChanged));
}

/// Moves small objects too: those of these tests are empty.
fn moving() -> Lifecycle {
    let to = |class, when| Transition { class, when };
    let noncurrent = NoncurrentExpiration { days: 1, keep: None };
    let moving = Rule {
        filter: Filter { size_below: Some(10), ..Filter::default() },
        transitions: vec![
            to(StorageClass::StandardIa, TransitionTime::Days(1)),
            to(StorageClass::GlacierIr, TransitionTime::Noncurrent(noncurrent)),
        ],
        ..rule()
    };
    Lifecycle { rules: vec![moving], minimum_size_varies: false }
}

#[test]
fn versions_get_another_class_and_stay_the_same_otherwise() {
    let mut fixture = TestBucket::new();
    fixture.put("k");
    fixture.put("k");
    let later_ms = fixture.core.now_ms + 5000;
    let found = fixture.search(&moving(), later_ms, 2);
    let old = found.iter().find_map(|found| found.to_move().unwrap().version);

    // A lock keeps the version, not its class.
    fixture.change("k", old, SettingsChange::LegalHold(true));
    let found = fixture.search(&moving(), later_ms, 2);
    assert_eq!(shown(&found), ["k current", "k noncurrent"]);

    let before = [fixture.object("k", None), fixture.object("k", old)];
    assert_eq!(fixture.move_all(&found), [true, true]);
    let after = [fixture.object("k", None), fixture.object("k", old)];

    for ((before, mut after), class) in
        before.into_iter().zip(after).zip([StorageClass::StandardIa, StorageClass::GlacierIr])
    {
        assert_eq!(after.head.storage_class, class);
        assert!(after.rest.state.changed_index > before.rest.state.changed_index);
        after.head.storage_class = before.head.storage_class;
        after.rest.state.changed_index = before.rest.state.changed_index;
        assert_eq!(after, before);
    }

    assert_eq!(fixture.search(&moving(), later_ms, 1000), []);
    assert_eq!(fixture.move_all(&found), [false, false], "a repeated command does nothing");
}

#[test]
fn what_changed_after_the_judgement_keeps_its_class() {
    let mut fixture = TestBucket::new();
    for key in ["replaced", "same", "tagged"] {
        fixture.put(key);
    }
    let found = fixture.search(&moving(), u64::MAX, 1000);
    fixture.put("replaced");
    fixture.change("tagged", None, SettingsChange::Tags(vec![("a".to_owned(), "b".to_owned())]));
    assert_eq!(fixture.move_all(&found), [false, true, false]);
}

#[test]
fn versions_that_expire_or_would_have_too_few_replicas_keep_their_class() {
    let mut fixture = TestBucket::new();
    fixture.put("k");
    let mut rules = moving();

    fixture.single_replica_classes = vec![StorageClass::Standard];
    assert_eq!(fixture.search(&rules, u64::MAX, 1000), []);

    fixture.single_replica_classes.push(StorageClass::StandardIa);
    assert_eq!(fixture.search(&rules, u64::MAX, 1000).len(), 1);

    rules.rules[0].expiration = Some(Expiration::Days(2));
    let found = fixture.search(&rules, u64::MAX, 1000);
    assert_eq!(found.iter().map(|found| found.class).collect::<Vec<_>>(), [None]);
}

//! Accounts and entities: whose caches a change makes stale, and the counters of an account.

use serde_bytes::ByteBuf;
use store::Rows;
use wire::om::{
    AccountEdit, AccountQuota, Authority, BucketIntervention, ChangeAccount, ChangeEntities, Edit,
    EntityChange, EntityKind, FindPrincipals, IamErrorKind, InterveneInBucket, KeyEdit, KeyOrigin,
    KeySecret, NoteKeyUse, PolicyDocument, PolicyRef, PrincipalLookup, Rejection, TokenSession,
    UserId,
};

use super::model::Workload;
use super::{TestState, commit_key, user};
use crate::state::buckets::schema::{FootprintRow, METADATA_USAGE};
use crate::state::buckets::usage::{self, account_usage_key};
use crate::state::command::Command;
use crate::state::credentials::access::{self, PutUser, RetainAccessKeys, SetRootKey};
use crate::state::credentials::schema::{ACCESS, RootKeyRow};
use crate::state::encoding::encode;
use crate::state::iam::entity::{EditEntities, EditReview};
use crate::state::iam::rows::{self, EntityRow};
use crate::state::iam::{admin, names, principal};
use crate::state::{Reply, RowsExt};

fn edit_account(account: &str, edits: Vec<AccountEdit>) -> Command {
    let (account, authority) = (UserId(account.to_owned()), Authority::default());
    ChangeAccount { account, edits, actor: "root".into(), authority }.into()
}

fn change(kind: EntityKind, name: &str, edits: Vec<Edit>) -> EntityChange {
    EntityChange { kind, name: name.to_owned(), edits }
}

fn edit_entities(seed: u8, changes: Vec<EntityChange>) -> EditEntities {
    let request = ChangeEntities {
        account: UserId("team".into()),
        changes,
        judged: None,
        is_privileged: true,
        actor: "root".into(),
        authority: Authority::default(),
    };
    EditEntities { request, seed: [seed; 16], review: None }
}

fn reviewed(access_version: u64, command: EditEntities) -> EditEntities {
    EditEntities {
        review: Some(EditReview {
            access_version,
            is_revocation: false,
            limits: Default::default(),
        }),
        ..command
    }
}

fn add_key(access_key: &str) -> KeyEdit {
    let secret = KeySecret::Sealed { nonce: [1; 12], sealed: ByteBuf::from([2]) };
    KeyEdit::Add {
        access_key: access_key.to_owned(),
        secret,
        expires_ms: Some(9),
        service_account: None,
    }
}

fn document() -> PolicyDocument {
    "{}".to_owned().into()
}

/// Returns a command of each kind. They make the account `team`, whose users `a` and `b` have the
/// keys `A` and `B`, and give it the bucket with this name.
pub(super) fn commands(bucket: &str) -> Vec<Command> {
    let create = || Edit::Create { path: "/".into() };
    let policy = PolicyRef::named("p");
    let changes = vec![
        change(EntityKind::Policy, "p", vec![create(), Edit::SetDocument(document())]),
        change(EntityKind::Group, "g", vec![create(), Edit::Attach(policy)]),
        change(
            EntityKind::User,
            "a",
            vec![create(), Edit::JoinGroup("g".into()), Edit::Key(add_key("A"))],
        ),
        change(EntityKind::User, "b", vec![Edit::CreateIfMissing, Edit::Key(add_key("B"))]),
        change(EntityKind::Role, "r", vec![create(), Edit::SetTrustPolicy(document())]),
    ];
    let quota = AccountQuota { bytes: Some(1 << 30), buckets: Some(9) };
    let account = vec![
        AccountEdit::Create("the-team".into()),
        AccountEdit::SetQuota(quota),
        AccountEdit::Key(add_key("ROOT")),
    ];
    vec![
        edit_account("team", account),
        reviewed(0, edit_entities(1, changes)).into(),
        NoteKeyUse { uses: vec![("A".into(), 7)] }.into(),
        InterveneInBucket {
            bucket: wire::names::BucketName::new(bucket).unwrap(),
            intervention: BucketIntervention::TakeOver(user("team")),
            actor: "root".into(),
        }
        .into(),
    ]
}

fn team() -> TestState {
    let mut core = TestState::new();
    for command in commands("none").into_iter().take(2) {
        assert!(!matches!(core.apply(command), Reply::Rejected(_)));
    }
    core
}

/// Returns the keys that the command makes stale in a gateway's cache.
fn made_stale(command: impl Into<Command>) -> Vec<&'static str> {
    let mut core = team();
    let version = core.view().current().unwrap().access_version;
    let cached = ["A", "B", "ROOT"].map(|key| {
        (key, principal::of_key(&core.view(), key).unwrap().1.credential.unwrap().dependencies)
    });

    assert!(!matches!(core.apply(command), Reply::Rejected(_)));
    let view = core.view();
    let is_stale =
        |rows: &str| access::check(&view, view.current().unwrap(), rows, version).is_err();
    cached.into_iter().filter(|(_, rows)| is_stale(rows)).map(|(key, _)| key).collect()
}

#[test]
fn a_session_ends_no_later_than_its_key() {
    let (core, name) = (team(), String::new());
    let session = TokenSession {
        name,
        issued_ms: 1,
        web_identity: None,
        obtained_by: "a".into(),
        tags: Vec::new(),
    };
    let claims = principal::TokenClaims {
        secret: Default::default(),
        origin: principal::TokenOrigin::Key("A".into(), [1; 12]),
        role_ids: Vec::new(),
        is_chained: false,
        session,
        expires_ms: 100,
        policy: None,
        managed_policies: Vec::new(),
        dialect: Default::default(),
    };
    let signer = principal::of_token(&core.view(), &claims).unwrap();
    assert_eq!(signer.credential.unwrap().expires_ms, Some(9));
}

#[test]
fn a_change_makes_stale_only_the_keys_that_may_depend_on_it() {
    let of = |kind, name, edit| made_stale(edit_entities(2, vec![change(kind, name, vec![edit])]));
    let none: [&str; 0] = [];

    assert_eq!(of(EntityKind::User, "b", Edit::JoinGroup("g".into())), ["B"]);
    assert_eq!(of(EntityKind::User, "b", Edit::Attach(PolicyRef::named("p"))), ["B"]);
    assert_eq!(of(EntityKind::User, "a", Edit::Purge), ["A"]);
    assert_eq!(of(EntityKind::User, "c", Edit::CreateIfMissing), none);
    assert_eq!(of(EntityKind::Role, "r", Edit::Delete), none);
    assert_eq!(made_stale(NoteKeyUse { uses: vec![("A".into(), 7)] }), none);

    assert_eq!(of(EntityKind::Policy, "p", Edit::SetDocument(document())), ["A", "B"]);
    assert_eq!(of(EntityKind::Group, "g", Edit::Detach(PolicyRef::named("p"))), ["A", "B"]);
    let suspend = edit_account("team", vec![AccountEdit::SetSuspended(true)]);
    assert_eq!(made_stale(suspend), ["A", "B", "ROOT"]);
}

#[test]
fn a_call_that_changes_too_much_changes_nothing() {
    let mut core = team();
    let create =
        |number| change(EntityKind::User, &format!("u{number}"), vec![Edit::CreateIfMissing]);
    let reply = core.apply(edit_entities(2, (0..500).map(create).collect()));
    assert!(matches!(reply, Reply::Rejected(Rejection::Iam(IamErrorKind::LimitExceeded, _))));

    let account = rows::account(&core.view(), &UserId("team".into())).unwrap();
    assert_eq!(account.entities.users, 2);
}

#[test]
fn the_counters_of_an_account_do_not_depend_on_batches() {
    for is_one_batch in [false, true] {
        let mut workload = Workload::new();
        let session = workload.session(false);
        let mut blocks = workload.borrow(4, 60);
        let mut bucket = workload.bucket.clone();
        let mut put = |workload: &mut Workload, bucket: &wire::om::BucketRef, key| -> Command {
            commit_key(workload.context(session), bucket.clone(), key, vec![blocks.remove(0)])
                .into()
        };
        let limit = AccountEdit::SetQuota(AccountQuota { bytes: Some(200), buckets: None });

        // The account gets the bucket between two writes, and its quota between two others.
        let mut all = vec![edit_account("team", vec![AccountEdit::Create("t".into())])];
        all.push(put(&mut workload, &bucket, "1"));
        all.extend(commands(bucket.name.as_str()).pop());
        bucket.config_version += 1;
        all.push(put(&mut workload, &bucket, "2"));
        all.push(edit_account("team", vec![limit]));
        all.extend(["3", "4"].map(|key| put(&mut workload, &bucket, key)));

        let core = &mut workload.core;
        let all: Vec<_> = all.into_iter().map(|command| (core.now_ms, command)).collect();
        let size = if is_one_batch { all.len() } else { 1 };
        let mut replies: Vec<_> =
            all.chunks(size).flat_map(|batch| core.apply_batch(batch)).collect();

        let last = replies.pop().unwrap();
        assert!(
            matches!(last, Reply::Rejected(Rejection::QuotaExceeded { wanted: 240, .. })),
            "{last:?}"
        );
        assert!(!replies.iter().any(|reply| matches!(reply, Reply::Rejected(_))), "{replies:?}");
        let counted =
            usage::read(&core.view(), &account_usage_key(&UserId("team".into()))).unwrap();
        assert_eq!(counted.bytes, 180);
    }
}

#[test]
fn what_a_user_has_changed_never_gets_admin_actions() {
    let admin = || PolicyDocument { names_admin_actions: true, ..document() };
    let inline = || Edit::PutInlinePolicy { name: "admin".into(), document: admin() };
    let promotions = [
        change(EntityKind::User, "a", vec![inline()]),
        change(EntityKind::Group, "g", vec![inline()]),
        change(EntityKind::Policy, "p", vec![Edit::SetDocument(admin())]),
    ];

    for promotion in promotions {
        for is_planted_by_root in [true, false] {
            let mut core = team();
            let plant = change(EntityKind::User, "a", vec![Edit::Key(add_key("PLANTED"))]);
            let mut plant = edit_entities(2, vec![plant]);
            plant.request.is_privileged = is_planted_by_root;
            assert!(!matches!(core.apply(plant), Reply::Rejected(_)));

            // The leader's review and apply without one decide alike.
            let promotion = edit_entities(3, vec![promotion.clone()]);
            assert_eq!(admin::check(&core.view(), &promotion.request).is_ok(), is_planted_by_root);
            let reply = core.apply(promotion);
            assert_eq!(matches!(reply, Reply::Entity(_)), is_planted_by_root, "{reply:?}");
        }
    }
}

#[test]
fn a_review_ends_with_the_next_change_of_its_account() {
    let mut core = team();
    let version = core.view().current().unwrap().access_version;
    let mut create = |seed, name| {
        let changes = vec![change(EntityKind::User, name, vec![Edit::CreateIfMissing])];
        core.apply(reviewed(version, edit_entities(seed, changes)))
    };
    assert!(matches!(create(2, "c"), Reply::Entity(_)));
    assert_eq!(create(3, "d"), Reply::Rejected(Rejection::ObjectChanged));
}

#[test]
fn the_change_of_a_user_reads_neither_its_groups_nor_their_policies() {
    let mut core = team();
    let account = wire::om::account_id("team");
    core.store.write(|batch| {
        for rest in ["group\0g", "policy\0p"] {
            batch
                .put(ACCESS, format!("entity\0{account}\0{rest}").as_bytes(), b"unreadable")
                .unwrap();
        }
    });
    assert!(principal::of_key(&core.view(), "A").is_err());

    let access_version = core.view().current().unwrap().access_version;
    let tag = Edit::Tag([("k".to_owned(), "v".to_owned())].into());
    let mut command = edit_entities(2, vec![change(EntityKind::User, "a", vec![tag])]);
    command.request.authority = Authority { access_key: "ROOT".into(), access_version };
    assert!(matches!(core.apply(reviewed(access_version, command)), Reply::Entity(Some(_))));
}

#[test]
fn an_account_without_entities_has_no_footprint() {
    let mut core = team();
    let row_key = account_usage_key(&UserId("team".into()));
    assert!(
        core.view().row::<FootprintRow>(METADATA_USAGE, &row_key).unwrap().unwrap().bytes > 5000
    );

    let purge = |kind, name| change(kind, name, vec![Edit::Purge]);
    let changes = vec![
        purge(EntityKind::User, "a"),
        purge(EntityKind::User, "b"),
        purge(EntityKind::Role, "r"),
        purge(EntityKind::Group, "g"),
        purge(EntityKind::Policy, "p"),
    ];
    assert_eq!(core.apply(edit_entities(2, changes)), Reply::Entity(None));
    assert_eq!(core.view().seek(METADATA_USAGE, &[], None).unwrap(), None);
}

#[test]
fn the_holder_of_an_arn_at_the_upgrade_never_changes() {
    let (mut core, account) = (team(), wire::om::account_id("team"));
    // Legacy rows lack the flag.
    for name in ["a", "b"] {
        let row_key = format!("entity\0{account}\0user\0{name}").into_bytes();
        let row: EntityRow = core.view().row(ACCESS, &row_key).unwrap().unwrap();
        let legacy = encode(&EntityRow { has_new_arn: false, ..row });
        core.store.write(|batch| batch.put(ACCESS, &row_key, &legacy)).unwrap();
    }

    let holders = |core: &TestState, lookup| {
        let arn = |path: &str| format!("arn:aws:iam::{account}:user/{path}");
        let names = ["a", "B", "c", "moved/a"].map(arn).into();
        names::find(&core.view(), &FindPrincipals { lookup, names }).unwrap()
    };
    let before = holders(&core, PrincipalLookup::Arn);
    assert_eq!(before.iter().map(Option::is_some).collect::<Vec<_>>(), [true, true, false, false]);

    let rename = |name: &str| Edit::Rename(name.to_owned());
    let steps = [
        ("a", Edit::SetPath("/moved/".into())),
        ("b", rename("c")),
        ("a", rename("b")),
        ("b", Edit::SetPath("/".into())),
        ("a", Edit::CreateIfMissing),
        ("a", Edit::Delete),
        ("b", Edit::Purge),
        ("c", rename("a")),
    ];
    for (seed, (name, edit)) in (2..).zip(steps) {
        let step = change(EntityKind::User, name, vec![edit]);
        let reply = core.apply(edit_entities(seed, vec![step.clone()]));
        assert!(!matches!(reply, Reply::Rejected(_)), "{reply:?}");
        assert_eq!(holders(&core, PrincipalLookup::ArnAtUpgrade), before, "{step:?}");
    }
}

/// No call proposes these two commands any more, but older logs contain them.
#[test]
fn an_old_log_drops_only_the_keys_of_the_configuration() {
    let put = |name: &str, access_key: &str, origin| PutUser {
        user: user(name),
        access_key: access_key.into(),
        nonce: [0; 12],
        sealed: ByteBuf::new(),
        origin,
    };
    let retain = || RetainAccessKeys { access_keys: vec!["NEW".into()] };
    let known = |core: &TestState| {
        let view = core.view();
        ["OLD", "NEW", "MADE"].map(|key| access::get(&view, key).is_ok())
    };
    let mut core = TestState::new();

    core.apply(put("root", "OLD", KeyOrigin::Configuration));
    core.apply(put("root", "NEW", KeyOrigin::Configuration));
    core.apply(put("alice", "MADE", KeyOrigin::Api));
    core.apply(retain());
    assert_eq!(known(&core), [false, true, true]);

    // Once the configuration names a key, the key belongs to the configuration.
    core.apply(put("alice", "MADE", KeyOrigin::Configuration));
    core.apply(retain());
    assert_eq!(known(&core), [false, true, false]);
}

#[test]
fn root_credentials_change_in_one_step_and_only_from_the_generation_that_was_seen() {
    let set = |replaces, access_key: &str, generation| SetRootKey {
        replaces,
        row: RootKeyRow { access_key: access_key.into(), generation, former: Vec::new() },
        key: Some(PutUser {
            user: user("root"),
            access_key: access_key.into(),
            nonce: [0; 12],
            sealed: ByteBuf::new(),
            origin: KeyOrigin::Configuration,
        }),
    };
    let valid_keys = |core: &TestState| {
        let view = core.view();
        ["A", "B", "C"]
            .into_iter()
            .filter(|key| access::get(&view, key).is_ok())
            .collect::<Vec<_>>()
    };
    let mut core = TestState::new();

    core.apply(set(None, "A", 1));
    core.apply(set(Some(1), "B", 2));
    assert_eq!(valid_keys(&core), ["B"]);

    // A second change that was also based on generation 1 loses.
    core.apply(set(Some(1), "C", 2));
    assert_eq!(valid_keys(&core), ["B"]);
}

//! Several OM groups behind a router, with lost messages and recoveries.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use meta::{Om, OmConfig};
use parking_lot::Mutex;
use rpc::failover::OmClient;
use rpc::router::OmRouter;
use rpc::service::{CallError, OmService, call_om};
use rpc::session::Session;
use tempfile::TempDir;
use wire::cluster::upgrade::{FeatureLevel, GetFeatureLevel, RaiseFeatureLevel};
use wire::ids::OmGroupId;
use wire::om::operator::Quota;
use wire::om::{
    AccountEdit, AccountQuota, Authority, BucketInfo, BucketRef, ChangeAccount, ChangeOmGroups,
    ChangeSnapshots, CheckQuota, ConfirmTime, CreateBucket, CreateNamespaceBucket, DeleteBucket,
    GetBucket, ListBuckets, OmCall, OmReply, OmRequest, OpenGroupSession, ProbeOmGroup, SetVolume,
    SnapshotChange,
};
use wire::status::{Failure, Status};
use wire::storage::reconcile::{ConfirmRestore, GetReconciliation, OpenStore};

use crate::restore::{backup_of, recover};
use crate::support::{FakeScm, OmFixture, bucket_ref, config, entry, until, user};

fn name<T: TryFrom<String, Error: Debug>>(text: &str) -> T {
    text.to_owned().try_into().unwrap()
}

#[track_caller]
fn assert_fails(outcome: Result<impl Debug, CallError>, reason: &str) {
    let error = format!("{:?}", outcome.unwrap_err());
    assert!(error.contains(reason), "{error}");
}

/// Waits for something that follows from the reports of the groups.
async fn eventually(what: &str, holds: impl AsyncFn() -> bool) {
    for _ in 0..1000 {
        if holds().await {
            return;
        }
        tokio::time::sleep(Duration::from_millis(30)).await;
    }
    panic!("waited in vain until {what}");
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    /// The next call does not arrive.
    LoseRequest,
    /// The next call is not answered.
    LoseAnswer,
    /// Calls fail in a way that no client repeats.
    Block,
}

/// The network in front of a group.
#[derive(Default)]
struct FaultyLink {
    om: Mutex<Option<Arc<Om>>>,
    /// What happens to the calls with this name.
    fault: Mutex<Option<(&'static str, Fault)>>,
    /// The calls that met a fault, which a test can deliver late.
    lost: Mutex<Vec<OmRequest>>,
}

impl OmService for FaultyLink {
    fn handle(&self, request: OmRequest) -> BoxFuture<'_, Result<OmReply, CallError>> {
        Box::pin(async move {
            let om =
                self.om.lock().clone().ok_or_else(|| Failure::new(Status::Retry, "stopped"))?;
            if *self.fault.lock() == Some((request.name(), Fault::Block)) {
                return Err(Failure::new(Status::Refused, "blocked").into());
            }
            let fault = self.fault.lock().take_if(|(call, _)| *call == request.name());
            let Some((_, fault)) = fault else { return om.handle(request).await };

            self.lost.lock().push(request.clone());
            if fault == Fault::LoseAnswer {
                let _ = om.handle(request).await;
            }
            Err(Failure::new(Status::Unknown, "lost").into())
        })
    }
}

/// Three groups with one replica each, and the session of a gateway.
struct GroupedStore {
    links: [Arc<FaultyLink>; 3],
    router: Arc<OmRouter>,
    session: Option<Arc<Session>>,
    level: FeatureLevel,
    dirs: Vec<TempDir>,
}

impl GroupedStore {
    async fn open() -> Self {
        Self::at_level(FeatureLevel::newest()).await
    }

    async fn at_level(level: FeatureLevel) -> Self {
        let links: [Arc<FaultyLink>; 3] = Default::default();
        let clients = links.clone().map(|link| OmClient::sole(link));
        let first = clients[0].clone();
        let connect = move |id: OmGroupId| clients[usize::from(id.0)].clone();
        let router = OmRouter::new(first, Some(Box::new(connect)));

        // Group 0 records a group that reports.
        let mut store = Self { links, router, session: None, level, dirs: Vec::new() };
        for group in 0..3 {
            store.start(group, None).await;
        }
        store.wait_until_listed().await;
        store.session = Some(Session::open(store.router.clone()).await.unwrap());
        store
    }

    /// Starts a group in a new directory. If it is recovered from a backup, it is closed.
    async fn start(&mut self, group: usize, backup: Option<&[u8]>) {
        self.stop(group).await;
        let dir = TempDir::new().unwrap();
        let first_group = (group > 0).then(|| self.router.first().clone());
        let mut config = OmConfig { group: OmGroupId(group as u8), first_group, ..config(&dir) };
        config.replica.first_level = self.level;
        if let Some(backup) = backup {
            recover(&config, backup, false);
        }

        let scm = Arc::new(FakeScm::default());
        let om = Om::open(config, scm.clone()).await.unwrap();
        om.wait_ready().await.unwrap();
        until("the group has called SCM", || scm.state.lock().syncs > 0).await;
        assert_eq!(scm.state.lock().era_floor > 0, group > 0 && backup.is_some());
        *self.links[group].om.lock() = Some(om);
        self.dirs.push(dir);
    }

    async fn stop(&self, group: usize) {
        let om = self.links[group].om.lock().take();
        if let Some(om) = om {
            om.shutdown().await;
        }
    }

    async fn shutdown(self) {
        for group in (0..3).rev() {
            self.stop(group).await;
        }
    }

    async fn wait_until_listed(&self) {
        eventually("all groups are in the directory", async || {
            let groups = self.router.refresh().await.unwrap();
            groups.iter().filter(|group| !group.record.is_unlisted).count() == 3
        })
        .await;
    }

    fn om(&self, group: usize) -> Arc<Om> {
        self.links[group].om.lock().clone().unwrap()
    }

    fn session(&self) -> &Session {
        self.session.as_ref().unwrap()
    }

    /// Opens a session whose calls go straight to one group.
    async fn direct(&self, group: usize) -> OmFixture {
        let open = OpenGroupSession { nonce: wire::random::array(), group: OmGroupId(group as u8) };
        OmFixture { om: self.om(group), session: self.call(open).await.unwrap(), sequence: 0 }
    }

    async fn call<C: OmCall>(&self, call: C) -> Result<C::Reply, CallError> {
        call_om(&*self.router, call).await
    }

    async fn create(&self, bucket: &str) -> Result<BucketInfo, CallError> {
        let create = |context| {
            let (owner, (location, authority, options)) = (user("root"), Default::default());
            CreateBucket { context, name: name(bucket), owner, location, authority, options }
        };
        self.session().command(create).await
    }

    async fn create_in(&self, group: usize, bucket: &str) -> BucketRef {
        let group = OmGroupId(group as u8);
        self.call(ChangeOmGroups::SetVolume(name("s3v"), Some(group))).await.unwrap();
        let created = self.create(bucket).await.unwrap();
        assert_eq!(created.id.group(), group);
        bucket_ref(created)
    }

    async fn link(&self, link: &str, source: &str) {
        let (volume, source) = (name("s3v"), Some((name("s3v"), name(source))));
        let (name, owner, quota) = (name(link), user("root").id, Quota::default());
        self.call(CreateNamespaceBucket { volume, name, owner, quota, source }).await.unwrap();
    }

    async fn get(&self, bucket: &str) -> Result<BucketInfo, CallError> {
        self.call(GetBucket { name: name(bucket), authority: Authority::default() }).await
    }

    async fn delete(&self, bucket: &str) {
        let bucket = bucket_ref(self.get(bucket).await.unwrap());
        let delete =
            |context| DeleteBucket { context, bucket: bucket.clone(), may_delete_snapshots: false };
        self.session().command(delete).await.unwrap();
    }

    async fn change_snapshots(&self, bucket: &str, change: SnapshotChange) {
        let bucket = bucket_ref(self.get(bucket).await.unwrap());
        let change =
            |context| ChangeSnapshots { context, bucket: bucket.clone(), change: change.clone() };
        self.session().command(change).await.unwrap();
    }

    /// Returns the names in the directory.
    async fn names(&self) -> Vec<String> {
        let (owner, (prefix, after, authority)) = (user("root").id, Default::default());
        let page = self.call(ListBuckets { owner, prefix, after, max: 100, authority }).await;
        page.unwrap().buckets.iter().map(|bucket| bucket.name.to_string()).collect()
    }
}

#[tokio::test]
async fn a_revocation_changes_the_outcome_of_no_repeated_commit() {
    let store = GroupedStore::open().await;
    let (first, mut further) = (store.direct(0).await, store.direct(1).await);
    let bucket = store.create_in(1, "box").await;
    let access_version = first.set_secret("old").await.access_version;
    let signed = BucketRef { access_key: "AK".into(), access_version, ..bucket.clone() };

    let before = further.commit_request(&signed, "before", Vec::new());
    let committed = store.call(before.clone()).await.unwrap();
    first.set_secret("new").await;
    assert_eq!(store.call(before).await.unwrap(), committed);
    assert_fails(store.call(OmFixture::lookup(&signed, "before")).await, "StaleAccess");

    let mut after = further.commit_request(&signed, "after", Vec::new());
    assert_fails(store.call(after.clone()).await, "StaleAccess");
    // This stands for an attempt that passed its check before the revocation.
    after.bucket = bucket.clone();
    assert_fails(store.call(after).await, "StaleAccess");
    assert_fails(store.call(OmFixture::lookup(&bucket, "after")).await, "NoSuchKey");

    *store.links[0].fault.lock() = Some(("BatchCalls", Fault::Block));
    assert_fails(further.call(OmFixture::lookup(&bucket, "before")).await, "OM group 0");
    store.shutdown().await;
}

#[tokio::test]
async fn a_group_answers_probes_only_while_it_reaches_group_0() {
    let store = GroupedStore::open().await;
    call_om(&*store.om(1), ProbeOmGroup {}).await.unwrap();
    *store.links[0].fault.lock() = Some(("BatchCalls", Fault::Block));
    assert_fails(call_om(&*store.om(1), ProbeOmGroup {}).await, "OM group 0");
    store.shutdown().await;
}

#[tokio::test]
async fn a_group_tells_its_own_recovery_from_that_of_group_0() {
    let mut store = GroupedStore::open().await;
    let recovered_alone = async |store: &GroupedStore| {
        let statuses = store.router.call_all_groups(GetReconciliation {}).await.unwrap();
        Vec::from_iter(statuses.into_iter().map(|(_, it)| it.unwrap().is_recovered_alone))
    };
    store.create_in(1, "box").await;
    for group in [1, 0] {
        store.start(group, Some(&backup_of(&store.om(group)).await)).await;
        assert_eq!(recovered_alone(&store).await, [false, true, false]);
    }
    store.call(ConfirmRestore {}).await.unwrap();
    assert_eq!(recovered_alone(&store).await, [false; 3]);
    store.shutdown().await;
}

#[tokio::test]
async fn any_message_of_a_creation_or_deletion_may_be_lost_and_arrive_late() {
    let store = GroupedStore::open().await;
    let steps = [
        (1, "OpenGroupSession"),
        (0, "CreateBucket"),
        (1, "CreateBucket"),
        (0, "BatchCalls"),
        (0, "ReserveName"),
        (1, "DeleteBucket"),
        (0, "CorrectDirectory"),
        (0, "ReportOmGroup"),
    ];
    for (fault, steps) in [(Fault::LoseAnswer, &steps[..]), (Fault::LoseRequest, &steps[1..])] {
        for &(group, call) in steps {
            *store.links[group].fault.lock() = Some((call, fault));
            let bucket = store.create_in(1, "box").await;
            assert_eq!(store.get("box").await.unwrap().id, bucket.id, "{call} {fault:?}");
            store.delete("box").await;
            assert!(store.names().await.is_empty(), "{call} {fault:?}");
            assert_eq!(*store.links[group].fault.lock(), None);
        }
    }

    // The late messages neither bring the bucket back nor harm the next one of its name.
    let deliver_late = async || {
        for link in &store.links {
            let lost = link.lost.lock().clone();
            for request in lost {
                let _ = link.handle(request).await;
            }
        }
    };
    deliver_late().await;
    eventually("the name is free", async || store.names().await.is_empty()).await;
    assert_eq!(store.om(1).status().unwrap().buckets, 0);
    for group in 0..3 {
        let next = store.create_in(group, "box").await;
        deliver_late().await;
        assert_eq!(store.get("box").await.unwrap().id, next.id);
        assert_fails(store.create("box").await, "BucketExists");
        store.delete("box").await;
        assert!(store.names().await.is_empty());
    }
    store.shutdown().await;
}

#[tokio::test]
async fn a_recovered_bucket_gives_way_to_a_newer_one_of_its_name() {
    for (recovered, other) in [(0, 1), (1, 0), (1, 2)] {
        let mut store = GroupedStore::open().await;
        let old = store.create_in(recovered, "box").await;
        store.change_snapshots("box", SnapshotChange::Create(name("a"))).await;
        store.change_snapshots("box", SnapshotChange::Link(name("a"), name("view"))).await;
        let back = store.create_in(recovered, "back").await;
        assert_eq!(store.names().await, ["back", "box", "view"]);
        let backup = backup_of(&store.om(recovered)).await;

        store.change_snapshots("box", SnapshotChange::Delete(name("a"))).await;
        store.delete("box").await;
        store.delete("back").await;
        store.create_in(recovered, "lost").await;
        let new = store.create_in(other, "box").await;

        store.start(recovered, Some(&backup)).await;
        store.call(OpenStore {}).await.unwrap();
        store.wait_until_listed().await;
        let prefix = format!("recovered-{}-", old.id);
        eventually("the directory is right", async || {
            let names = store.names().await;
            names.len() == 3 && names[2].starts_with(&prefix)
        })
        .await;

        let renamed = store.get(&store.names().await[2]).await.unwrap();
        assert!(renamed.id == old.id && renamed.settings.is_blocked());
        assert_eq!(store.get("box").await.unwrap().id, new.id);
        assert_eq!(store.get("back").await.unwrap().id, back.id);
        assert_fails(store.call(OmFixture::lookup(&old, "key")).await, "StaleBucket");
        store.create_in(1, "lost").await;
        store.shutdown().await;
    }
}

#[tokio::test]
async fn a_link_leads_to_another_group_also_after_its_recovery() {
    let mut store = GroupedStore::open().await;
    let source = store.create_in(1, "source").await;
    store.create_in(1, "box").await;
    let backup = backup_of(&store.om(1)).await;
    store.delete("box").await;
    store.link("box", "source").await;
    assert_eq!(store.get("box").await.unwrap().id, source.id);

    store.start(1, Some(&backup)).await;
    store.call(OpenStore {}).await.unwrap();
    eventually("the old bucket is renamed", async || store.names().await.len() == 3).await;
    assert_eq!(store.get("box").await.unwrap().id, source.id);

    store.delete("box").await;
    assert_fails(store.get("box").await, "NoSuchBucket");
    assert_eq!(store.get("source").await.unwrap().id, source.id);
    store.shutdown().await;
}

#[tokio::test]
async fn a_recovered_directory_denies_no_name_until_it_is_whole() {
    let mut store = GroupedStore::open().await;
    let backup = backup_of(&store.om(0)).await;
    let bucket = store.create_in(1, "box").await;
    let mut further = store.direct(1).await;

    *store.links[0].fault.lock() = Some(("CorrectDirectory", Fault::Block));
    store.start(0, Some(&backup)).await;
    store.call(OpenStore {}).await.unwrap();
    let mut first = store.direct(0).await;
    let get = GetBucket { name: name("box"), authority: Authority::default() };
    let (context, owner) = (first.context(), user("other"));
    let (location, authority, options) = Default::default();
    let create = CreateBucket { context, name: name("box"), owner, location, authority, options };
    assert_fails(first.call(get).await, "has not reported");
    assert_fails(first.call(create.clone()).await, "has not reported");
    assert_fails(further.call(OmFixture::lookup(&bucket, "key")).await, "has not reported");

    *store.links[0].fault.lock() = None;
    store.wait_until_listed().await;
    assert_fails(first.call(create).await, "BucketExists");
    let commit = further.commit_request(&bucket, "key", Vec::new());
    assert_fails(further.call(commit).await, "SessionEnded");
    store.shutdown().await;
}

#[tokio::test]
async fn quotas_count_the_buckets_of_all_groups() {
    let store = GroupedStore::open().await;
    store.direct(0).await.set_root_key("AK", "secret").await.unwrap();
    let mut buckets = Vec::new();
    for group in 0..3 {
        buckets.push(store.create_in(group, &format!("box{group}")).await);
    }

    let write = async |group: usize, bytes| {
        let mut writer = store.direct(group).await;
        let blocks = vec![entry(&writer.loan(1).await, 0, bytes)];
        store.call(writer.commit_request(&buckets[group], "key", blocks)).await
    };
    let wait_for_room = async |room: u64| {
        for bucket in &buckets {
            let check = |bytes| CheckQuota { bucket: bucket.clone(), key: None, bytes, part: None };
            eventually("each group knows what is left", async || {
                store.call(check(room)).await.is_ok() && store.call(check(room + 1)).await.is_err()
            })
            .await;
        }
    };
    let limit = |is_of_account, bytes, count| -> OmRequest {
        let edits = vec![AccountEdit::SetQuota(AccountQuota { bytes, buckets: count })];
        let (quota, (actor, authority)) = (Some(Quota { bytes, count }), Default::default());
        match is_of_account {
            true => ChangeAccount { account: user("root").id, edits, actor, authority }.into(),
            false => SetVolume { name: name("s3v"), owner: None, quota }.into(),
        }
    };

    for is_of_account in [false, true] {
        for group in 0..3 {
            write(group, 300).await.unwrap();
        }
        store.router.handle(limit(is_of_account, Some(1000), Some(3))).await.unwrap();
        assert_fails(store.create("fourth").await, "QuotaExceeded");
        assert_fails(write(1, 1001).await, "QuotaExceeded");
        wait_for_room(100).await;
        assert_fails(write(1, 401).await, "QuotaExceeded");

        write(2, 50).await.unwrap();
        wait_for_room(350).await;
        store.router.handle(limit(is_of_account, None, None)).await.unwrap();
        write(1, 5000).await.unwrap();
    }
    store.shutdown().await;
}

#[tokio::test]
async fn new_buckets_go_in_turn_to_the_open_groups_that_report() {
    let store = GroupedStore::open().await;
    let [one, two, silent] = [1, 2, 3].map(OmGroupId);
    let changes = [
        // Group 3 is open but has never reported, and group 4 is not founded.
        (ChangeOmGroups::Recall(silent), &[][..]),
        (ChangeOmGroups::SetClosed(silent, true), &[]),
        (ChangeOmGroups::SetClosed(silent, false), &[]),
        (ChangeOmGroups::Add(vec!["new".into()]), &[0, 0, 1, 1, 2, 2]),
        (ChangeOmGroups::SetVolume(name("s3v"), Some(two)), &[2, 2]),
        (ChangeOmGroups::SetClosed(two, true), &[0, 1]),
        (ChangeOmGroups::SetClosed(one, true), &[0, 0]),
    ];
    for (round, (change, expected)) in changes.into_iter().enumerate() {
        store.call(change).await.unwrap();
        let mut groups = Vec::new();
        for at in 0..expected.len() {
            groups.push(store.create(&format!("box{round}{at}")).await.unwrap().id.group().0);
        }
        groups.sort_unstable();
        assert_eq!(groups, expected);
    }
    store.shutdown().await;
}

#[tokio::test]
async fn a_change_of_the_whole_store_fails_if_it_misses_a_group_and_can_be_repeated() {
    let mut store = GroupedStore::at_level(FeatureLevel::BASELINE).await;
    let miss = async |store: &GroupedStore, request: OmRequest| {
        *store.links[1].fault.lock() = Some((request.name(), Fault::Block));
        assert_fails(store.router.handle(request).await, "OM group 1");
        *store.links[1].fault.lock() = None;
    };

    let raise = RaiseFeatureLevel { level: FeatureLevel::newest() };
    miss(&store, raise.clone().into()).await;
    assert_eq!(store.call(GetFeatureLevel {}).await.unwrap(), FeatureLevel::BASELINE);
    store.call(raise).await.unwrap();
    assert_eq!(store.call(GetFeatureLevel {}).await.unwrap(), FeatureLevel::newest());
    miss(&store, ConfirmTime {}.into()).await;
    store.call(ConfirmTime {}).await.unwrap();

    // Each group follows the recovery of group 0.
    let holds = async |store: &GroupedStore| {
        let statuses = store.router.call_all_groups(GetReconciliation {}).await.unwrap();
        let statuses = statuses.into_iter().map(|(_, status)| status.unwrap());
        Vec::from_iter(statuses.map(|status| (status.is_closed, status.hold.is_some())))
    };
    assert_eq!(holds(&store).await, [(false, false); 3]);
    let backup = backup_of(&store.om(0)).await;
    store.start(0, Some(&backup)).await;
    assert_eq!(holds(&store).await, [(true, true); 3]);

    miss(&store, OpenStore {}.into()).await;
    miss(&store, ConfirmRestore {}.into()).await;
    assert_eq!(holds(&store).await, [(false, false), (true, true), (false, false)]);
    assert!(store.call(GetReconciliation {}).await.unwrap().is_closed);
    assert!(
        store.call(OpenStore {}).await.unwrap() && store.call(ConfirmRestore {}).await.unwrap()
    );
    assert_eq!(holds(&store).await, [(false, false); 3]);
    store.shutdown().await;
}

#[tokio::test]
async fn a_leader_that_a_recovery_has_left_behind_serves_no_more() {
    let mut store = GroupedStore::open().await;
    store.create_in(1, "box").await;
    let old = store.links[1].om.lock().take().unwrap();
    store.start(1, Some(&backup_of(&old).await)).await;
    store.call(OpenStore {}).await.unwrap();

    let get = GetBucket { name: name("box"), authority: Authority::default() };
    assert_fails(call_om(&*old, get).await, "was recovered");
    store.get("box").await.unwrap();
    old.shutdown().await;
    store.shutdown().await;
}

//! The real OM with a disk in memory.
//!
//! It records the names of all calls, so that tests can check which calls a request causes. It can
//! also be told to fail, so that tests can check what the client sees. Tests change data behind the
//! gateway's back with OM's own calls.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use meta::{Om, OmConfig};
use parking_lot::Mutex;
use platform::simulated::SimulatedDisk;
use rpc::service::{CallError, OmService, ScmService, call_om};
use rpc::session::Session;
use serde_bytes::ByteBuf;
use wire::ids::{
    BlockId, ClusterId, ContainerId, DatanodeId, Generation, LeaseId, LocalId, PipelineId,
};
use wire::names::{BucketName, KeyName};
use wire::object::checksum::Etag;
use wire::om::operator::Quota;
use wire::om::{SetBucketQuota, SetDefaultReplication, *};
use wire::scm::{Lease, LeasesSynced, ScmReply, ScmRequest};
use wire::status::{Failure, Status};
use wire::storage::block::{BlockEntry, DatanodeAddress, Pipeline, Replication, TokenKey};
use wire::storage::chunk::BlockDigest;

use super::{ALT, MAIN, secret};

/// Size of the disk in bytes. Only written data takes memory, and OM refuses writes when little
/// space is free.
const DISK_BYTES: u64 = 16 << 30;

/// An OM with the users [`MAIN`] and [`ALT`].
pub(crate) struct TestOm {
    om: Arc<Om>,
    session: Arc<Session>,
    state: Mutex<TestOmState>,
}

#[derive(Default)]
struct TestOmState {
    calls: Vec<&'static str>,
    commits: Vec<CommitKey>,
    requests: Vec<String>,
    failure: Option<Status>,
    lends_nothing: bool,
}

fn user(access_key: &str) -> UserInfo {
    let name = access_key.to_lowercase();
    UserInfo { id: UserId(format!("{name}-id")), display_name: name, email: None }
}

fn bucket_name(name: &str) -> BucketName {
    BucketName::new(name).unwrap()
}

impl TestOm {
    pub(crate) async fn open() -> Arc<Self> {
        let disk = Arc::new(SimulatedDisk::new(DISK_BYTES));
        let config = OmConfig {
            log_segment_bytes: 1 << 20,
            ..OmConfig::new(disk, wire::cluster_key::ClusterKey::new(ClusterId::default(), [3; 32]))
        };
        let om = Om::open(config, Arc::new(GrantingScm)).await.unwrap();
        om.wait_ready().await.unwrap();

        let session = Session::open(om.clone()).await.unwrap();
        let om = Arc::new(Self { om, session, state: Mutex::default() });
        for access_key in [MAIN, ALT] {
            om.import_account(user(access_key)).await;
            om.add_access_key(access_key, access_key).await;
        }
        om
    }

    async fn call<C: OmCall>(&self, request: C) -> C::Reply {
        call_om(self.om.as_ref(), request).await.unwrap()
    }

    async fn bucket(&self, name: &str) -> BucketRef {
        let request = GetBucket { name: bucket_name(name), authority: Authority::default() };
        let info = self.call(request).await;
        info.reference(Authority::default())
    }

    /// Returns the names of all calls since the last time.
    pub(crate) fn take_calls(&self) -> Vec<&'static str> {
        std::mem::take(&mut self.state.lock().calls)
    }

    /// Returns the `Debug` text of all calls since the last time.
    pub(crate) fn take_requests(&self) -> Vec<String> {
        std::mem::take(&mut self.state.lock().requests)
    }

    /// Returns all commits since the last time.
    pub(crate) fn take_commits(&self) -> Vec<CommitKey> {
        std::mem::take(&mut self.state.lock().commits)
    }

    /// Makes every call fail with this status from now on. None ends this.
    pub(crate) fn fail(&self, status: Option<Status>) {
        self.state.lock().failure = status;
    }

    /// Makes OM answer that it cannot lend block ids now, as it does without datanodes.
    pub(crate) fn lends_nothing(&self) {
        self.state.lock().lends_nothing = true;
    }

    /// Changes the bucket's configuration, as another gateway might.
    pub(crate) async fn touch_bucket(&self, name: &str) {
        self.put_document(name, &ConfigKind::from_static("test"), Vec::new()).await;
    }

    /// Stores a document of the bucket's configuration.
    pub(crate) async fn put_document(&self, name: &str, kind: &ConfigKind, document: Vec<u8>) {
        let (bucket, document) = (self.bucket(name).await, ByteBuf::from(document));
        let make = |context| PutBucketConfig {
            context,
            bucket: bucket.clone(),
            kind: kind.clone(),
            document: document.clone(),
        };
        self.session.command(make).await.unwrap();
    }

    /// Deletes the bucket and creates it again for another user.
    pub(crate) async fn give_bucket(&self, name: &str, to: &str) {
        self.create_again(name, to, "").await;
    }

    /// Gives the bucket this LocationConstraint, as if it had been created before there were rules
    /// for it.
    pub(crate) async fn locate_bucket(&self, name: &str, location: &str) {
        self.create_again(name, MAIN, location).await;
    }

    async fn create_again(&self, name: &str, owner: &str, location: &str) {
        let bucket = self.bucket(name).await;
        self.session
            .command(|context| DeleteBucket {
                context,
                bucket: bucket.clone(),
                may_delete_snapshots: false,
            })
            .await
            .unwrap();

        let make = |context| CreateBucket {
            context,
            name: bucket_name(name),
            owner: user(owner),
            location: location.to_owned(),
            authority: Authority::default(),
            options: Default::default(),
        };
        self.session.command(make).await.unwrap();
    }

    /// Changes the bucket's default replication, as an operator would.
    pub(crate) async fn set_replication(&self, name: &str, replication: Replication) {
        let bucket = Some(bucket_name(name));
        self.call(SetDefaultReplication { bucket, replication: Some(replication) }).await;
    }

    /// Limits the bucket to ten bytes, as an operator would.
    pub(crate) async fn set_small_quota(&self, name: &str) {
        let quota = Quota { bytes: Some(10), count: None };
        self.call(SetBucketQuota { volume: bucket_name("s3v"), name: bucket_name(name), quota })
            .await;
    }

    /// Moves an access key to this user, as an operator would.
    pub(crate) async fn give_access_key(&self, access_key: &str, to: &str) {
        self.remove_access_key(access_key).await;
        self.add_access_key(access_key, to).await;
    }

    /// Changes the user of an access key, as an operator would.
    pub(crate) async fn touch_access_key(&self, access_key: &str) {
        let email = Some(format!("{}@example.com", wire::random::u64()));
        self.import_account(UserInfo { email, ..user(access_key) }).await;
    }

    /// Deletes an access key, as an operator would.
    pub(crate) async fn remove_access_key(&self, access_key: &str) {
        let access_key = access_key.to_owned();
        let sign =
            SignV2 { access_key: access_key.clone(), string_to_sign: String::new(), token: None };
        let owner = self.call(sign).await.user.id;
        self.change_account(owner, AccountEdit::Key(KeyEdit::Delete { access_key })).await;
    }

    async fn add_access_key(&self, access_key: &str, to: &str) {
        let add = KeyEdit::Add {
            access_key: access_key.to_owned(),
            secret: KeySecret::Plain(Secret(secret(access_key))),
            expires_ms: None,
            service_account: None,
        };
        self.change_account(user(to).id, AccountEdit::Key(add)).await;
    }

    async fn import_account(&self, UserInfo { id, display_name, email }: UserInfo) {
        self.change_account(id, AccountEdit::Import { name: display_name, email }).await;
    }

    async fn change_account(&self, account: UserId, edit: AccountEdit) {
        let (actor, authority) = ("the test".to_owned(), Authority::default());
        self.call(ChangeAccount { account, edits: vec![edit], actor, authority }).await;
    }

    /// Puts a key without bytes.
    pub(crate) async fn put_key(&self, bucket: &str, key: &str) {
        self.put_key_of(bucket, key, 0).await;
    }

    /// Puts a key of `size` bytes. They do not exist, so nobody can read them.
    pub(crate) async fn put_key_of(&self, bucket: &str, key: &str, size: u64) {
        let mut blocks = Vec::new();
        if size > 0 {
            let make = |context| TakeLoan {
                context,
                replication: Replication::One,
                count: 1,
                avoid: Vec::new(),
                avoid_datanodes: Vec::new(),
                full_datanodes: Vec::new(),
                held: Vec::new(),
                keeps_width: false,
            };
            let loan = self.session.command(make).await.unwrap();
            let block = BlockId { container: loan.container, local: loan.first };
            let digest = BlockDigest::default();
            blocks.push(BlockEntry { block, offset: 0, length: size, block_length: size, digest });
        }

        let bucket = self.bucket(bucket).await;
        let make = |context| CommitKey {
            context,
            bucket: bucket.clone(),
            key: KeyName::new(key).unwrap(),
            condition: WriteCondition::None,
            owner: user(MAIN).id,
            size,
            etag: Etag::whole([0xab; 16]),
            storage_class: StorageClass::Standard,
            replication: Replication::One,
            attributes: KeyAttributes::default(),
            checksum: None,
            checksums: Vec::new(),
            blocks: blocks.clone(),
            settings: Default::default(),
            modified_ms: None,
            staged: None,
            rewrites: None,
        };
        self.session.command(make).await.unwrap();
    }
}

impl OmService for TestOm {
    fn handle(&self, request: OmRequest) -> BoxFuture<'_, Result<OmReply, CallError>> {
        Box::pin(async move {
            {
                let mut state = self.state.lock();
                state.calls.push(request.name());
                state.requests.push(format!("{request:?}"));
                if let Some(status) = state.failure {
                    return Err(Failure::new(status, "open /var/lib/x: permission denied").into());
                }
                match &request {
                    OmRequest::TakeLoan(_) if state.lends_nothing => {
                        return Err(
                            Failure::new(Status::Retry, "a lease of block ids is awaited").into()
                        );
                    }
                    OmRequest::CommitKey(commit) => state.commits.push(*commit.clone()),
                    _ => {}
                }
            }

            self.om.handle(request).await
        })
    }
}

/// An SCM that grants every lease, with a datanode that nobody can reach.
struct GrantingScm;

impl ScmService for GrantingScm {
    fn handle(&self, request: ScmRequest) -> BoxFuture<'_, Result<ScmReply, Failure>> {
        Box::pin(async move {
            match request {
                ScmRequest::GrantLease(request) => {
                    // Any number is fine, because no block is ever written.
                    let id = wire::random::u64() >> 1;
                    let members =
                        vec![DatanodeAddress { id: DatanodeId::default(), address: None }];
                    Ok(ScmReply::GrantLease(Lease {
                        id: LeaseId(id),
                        container: ContainerId(id),
                        generation: Generation(1),
                        first: LocalId(1),
                        count: 65_536,
                        pipeline: Pipeline {
                            id: PipelineId(id),
                            replication: request.replication,
                            members,
                        },
                    }))
                }
                ScmRequest::SyncLeases(_) => Ok(ScmReply::SyncLeases(LeasesSynced {
                    datanodes: 1,
                    to_reconcile: Vec::new(),
                    is_unused: true,
                    end: Vec::new(),
                    unknown_to_om: Vec::new(),
                    token_keys: vec![TokenKey { id: 1, secret: [5; 32], expires_ms: u64::MAX }],
                    is_space_short: false,
                    wanted_lists: Vec::new(),
                    coding: Default::default(),
                })),
                ScmRequest::LogDeletions(_) => Ok(ScmReply::LogDeletions(())),
                ScmRequest::ListRetirable(_) => Ok(ScmReply::ListRetirable(Vec::new())),
                ScmRequest::ListContainers(_) => Ok(ScmReply::ListContainers(Vec::new())),
                ScmRequest::TakeOrphanCandidates(_) => {
                    Ok(ScmReply::TakeOrphanCandidates(Default::default()))
                }
                other => Err(Failure::new(
                    Status::Internal,
                    format!("the tests' SCM does not answer {}", other.name()),
                )),
            }
        })
    }
}

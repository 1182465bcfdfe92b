//! An SCM in memory and an OM that uses it, for tests of the whole service.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::BoxFuture;
use meta::{Om, OmConfig};
use parking_lot::Mutex;
use rpc::service::{CallError, OmService, ScmService, call_om};
use tempfile::TempDir;
use wire::cluster::upgrade::{FeatureLevel, RaiseFeatureLevel};
use wire::ids::{
    BlockId, ClusterId, ContainerId, DatanodeId, Generation, LeaseId, LocalId, PipelineId,
    SessionId, WriteId,
};
use wire::names::{BucketName, KeyName};
use wire::object::checksum::Etag;
use wire::om::{
    Authority, BucketInfo, BucketRef, CommitKey, CommitPart, CreateBucket, CreateUpload,
    KeyAttributes, KeyCommitted, Loan, LookupKey, OmCall, OpenSession, RootKey, RootKeyPurpose,
    Secret, StorageClass, SyncRootKey, TakeLoan, UserId, UserInfo, WriteCondition, WriteContext,
};
use wire::scm::{CheckBlocks, Lease, LeasesSynced, ScmReply, ScmRequest};
use wire::status::{Failure, Status};
use wire::storage::block::{
    BlockEntry, ContainerLocation, DatanodeAddress, Pipeline, Replication, TokenKey,
};
use wire::storage::chunk::BlockDigest;

/// An SCM that grants what it is asked for.
#[derive(Default)]
pub(crate) struct FakeScm {
    pub(crate) state: Mutex<FakeScmState>,
    pub(crate) is_down: AtomicBool,
}

#[derive(Default)]
pub(crate) struct FakeScmState {
    pub(crate) leases: Vec<Lease>,
    pub(crate) returned: BTreeSet<LeaseId>,
    pub(crate) closed: BTreeSet<ContainerId>,
    pub(crate) deleted: Vec<BlockId>,
    pub(crate) last_batch: u64,
    /// The floor in the last call that had one.
    pub(crate) era_floor: u64,
    /// Where SCM says that containers are.
    pub(crate) locations: BTreeMap<ContainerId, ContainerLocation>,
    /// How often LocateContainers was called.
    pub(crate) located: u32,
    /// Datanodes for new pipelines. Each has one member, if possible one that OM does not avoid.
    pub(crate) datanodes: Vec<DatanodeId>,
    /// Containers that OM declared empty.
    pub(crate) retired: BTreeSet<ContainerId>,
    /// Whether it grants no leases because there is no space.
    pub(crate) is_full: bool,
    /// Whether it tells OM that space is short.
    pub(crate) is_space_short: bool,
    /// How often OM has compared its leases.
    pub(crate) syncs: u32,
    /// Lists of live blocks that OM sent.
    pub(crate) checked: Vec<CheckBlocks>,
    /// How many of the next calls of LogDeletions or RetireContainer fail. Deletions are logged all
    /// the same.
    pub(crate) lost_replies: u32,
}

impl FakeScmState {
    fn member(&self, avoid: &[DatanodeId]) -> DatanodeId {
        let good = self.datanodes.iter().find(|datanode| !avoid.contains(datanode));
        good.or_else(|| self.datanodes.first()).copied().unwrap_or_default()
    }
}

impl ScmService for FakeScm {
    fn handle(&self, request: ScmRequest) -> BoxFuture<'_, Result<ScmReply, Failure>> {
        Box::pin(async move {
            if let ScmRequest::CallInEra(call) = request {
                self.state.lock().era_floor = call.era.floor;
                return Ok(ScmReply::CallInEra(Box::new(self.handle(*call.request).await?)));
            }
            if self.is_down.load(Ordering::SeqCst) {
                return Err(Failure::new(Status::Retry, "no datanode is ready"));
            }

            let mut state = self.state.lock();
            match request {
                ScmRequest::GrantLease(_) if state.is_full => {
                    Err(Failure::new(Status::DiskFull, "the disks of the datanodes are full"))
                }
                ScmRequest::GrantLease(request) => {
                    let id = state.leases.len() as u64 + 1;
                    let pipeline = Pipeline {
                        id: PipelineId(id),
                        replication: request.replication,
                        members: vec![DatanodeAddress {
                            id: state.member(&request.avoid_datanodes),
                            address: None,
                        }],
                    };
                    let lease = Lease {
                        id: LeaseId(id),
                        container: ContainerId(request.group.id(id)),
                        generation: Generation(1),
                        first: LocalId(1),
                        count: 65_536,
                        pipeline,
                    };
                    state.leases.push(lease.clone());
                    Ok(ScmReply::GrantLease(lease))
                }
                ScmRequest::SyncLeases(request) => {
                    state.syncs += 1;
                    state.returned.extend(request.ended);
                    let end = request.held.iter().filter(|id| {
                        let lease = state.leases.iter().find(|lease| lease.id == **id);
                        lease.is_none_or(|lease| state.closed.contains(&lease.container))
                    });
                    let end = end.copied().collect();
                    let token_keys =
                        vec![TokenKey { id: 1, secret: [5; 32], expires_ms: u64::MAX }];
                    Ok(ScmReply::SyncLeases(LeasesSynced {
                        datanodes: 1,
                        to_reconcile: Vec::new(),
                        is_unused: true,
                        end,
                        unknown_to_om: Vec::new(),
                        token_keys,
                        is_space_short: state.is_space_short,
                        wanted_lists: Vec::new(),
                        coding: Default::default(),
                    }))
                }
                ScmRequest::LogDeletions(request) => {
                    if request.batch > state.last_batch {
                        state.last_batch = request.batch;
                        state.deleted.extend(request.blocks);
                    }
                    if state.lost_replies > 0 {
                        state.lost_replies -= 1;
                        return Err(Failure::new(Status::Unknown, "the answer was lost"));
                    }
                    Ok(ScmReply::LogDeletions(()))
                }
                ScmRequest::LocateContainers(request) => {
                    state.located += 1;
                    let known =
                        request.containers.iter().filter_map(|id| state.locations.get(id).cloned());
                    Ok(ScmReply::LocateContainers(known.collect()))
                }
                ScmRequest::ListRetirable(request) => {
                    let closed = state.closed.iter().filter(|id| **id > request.after);
                    let left = closed.filter(|id| !state.retired.contains(id)).copied();
                    Ok(ScmReply::ListRetirable(left.take(request.max as usize).collect()))
                }
                ScmRequest::RetireContainer(request) => {
                    if state.lost_replies > 0 {
                        state.lost_replies -= 1;
                        return Err(Failure::new(Status::Unknown, "the call was lost"));
                    }
                    state.retired.insert(request.container);
                    Ok(ScmReply::RetireContainer(()))
                }
                ScmRequest::CheckBlocks(request) => {
                    state.checked.push(request);
                    Ok(ScmReply::CheckBlocks(true))
                }
                ScmRequest::ListContainers(_) => Ok(ScmReply::ListContainers(Vec::new())),
                ScmRequest::TakeOrphanCandidates(_) => {
                    Ok(ScmReply::TakeOrphanCandidates(Default::default()))
                }
                other => panic!("om asked scm {}", other.name()),
            }
        })
    }
}

pub(crate) fn config(dir: &TempDir) -> OmConfig {
    let disk = Arc::new(platform::disk::Directory::open(&dir.path().join("om")).unwrap());
    OmConfig {
        log_segment_bytes: 1 << 20,
        lease_interval_ms: 10,
        deletion_interval_ms: 10,
        work_interval_ms: 10,
        retire_interval_ms: 10,
        delete_grace_ms: 50,
        ..OmConfig::new(
            disk,
            wire::cluster_key::ClusterKey::new(ClusterId(uuid::Uuid::from_u128(7)), [3; 32]),
        )
    }
}

/// A service with one session.
pub(crate) struct OmFixture {
    pub(crate) om: Arc<Om>,
    pub(crate) session: SessionId,
    pub(crate) sequence: u64,
}

pub(crate) fn user(name: &str) -> UserInfo {
    UserInfo { id: UserId(name.to_owned()), display_name: name.to_owned(), email: None }
}

impl OmFixture {
    pub(crate) async fn open(dir: &TempDir, scm: Arc<FakeScm>) -> Self {
        Self::open_with(config(dir), scm).await
    }

    pub(crate) async fn open_with(config: OmConfig, scm: Arc<FakeScm>) -> Self {
        let om = Om::open(config, scm).await.unwrap();
        om.wait_ready().await.unwrap();
        let session =
            call_om(om.as_ref(), OpenSession { nonce: wire::random::array(), gateway: None })
                .await
                .unwrap();
        Self { om, session, sequence: 0 }
    }

    pub(crate) async fn call<C: OmCall>(&self, request: C) -> Result<C::Reply, CallError> {
        call_om(self.om.as_ref() as &dyn OmService, request).await
    }

    /// Sets root's credentials as a single server does when it starts, after upgrading the store.
    pub(crate) async fn set_root_key(
        &self,
        access_key: &str,
        secret: &str,
    ) -> Result<(), CallError> {
        self.call(RaiseFeatureLevel { level: FeatureLevel::SERVED }).await?;
        let key = RootKey::new(access_key.into(), Secret(secret.into()));
        let sync = SyncRootKey { user: user("root"), key, purpose: RootKeyPurpose::Force };
        self.call(sync).await.map(drop)
    }

    pub(crate) fn context(&mut self) -> WriteContext {
        self.sequence += 1;
        WriteContext { session: self.session, sequence: self.sequence, acknowledged: self.sequence }
    }

    pub(crate) async fn create_bucket(&mut self, name: &str) -> BucketRef {
        let request = CreateBucket {
            context: self.context(),
            name: BucketName::new(name).unwrap(),
            owner: user("root"),
            location: String::new(),
            authority: Default::default(),
            options: Default::default(),
        };
        bucket_ref(self.call(request).await.unwrap())
    }

    pub(crate) async fn loan(&mut self, count: u16) -> Loan {
        let request = TakeLoan {
            context: self.context(),
            replication: Replication::One,
            count,
            avoid: Vec::new(),
            avoid_datanodes: Vec::new(),
            full_datanodes: Vec::new(),
            held: Vec::new(),
            keeps_width: false,
        };
        self.call(request).await.unwrap()
    }

    pub(crate) fn commit_request(
        &mut self,
        bucket: &BucketRef,
        name: &str,
        blocks: Vec<BlockEntry>,
    ) -> CommitKey {
        CommitKey {
            context: self.context(),
            bucket: bucket.clone(),
            key: key(name),
            condition: WriteCondition::None,
            owner: UserId("root".into()),
            size: blocks.iter().map(|block| block.length).sum(),
            etag: Etag::whole([1; 16]),
            storage_class: StorageClass::Standard,
            replication: Replication::One,
            attributes: KeyAttributes::default(),
            checksum: None,
            checksums: Vec::new(),
            blocks,
            settings: Default::default(),
            modified_ms: None,
            staged: None,
            rewrites: None,
        }
    }

    pub(crate) async fn put(
        &mut self,
        bucket: &BucketRef,
        name: &str,
        blocks: Vec<BlockEntry>,
    ) -> KeyCommitted {
        let request = self.commit_request(bucket, name, blocks);
        self.call(request).await.unwrap()
    }

    pub(crate) async fn create_upload(&mut self, bucket: &BucketRef, name: &str) -> WriteId {
        let request = CreateUpload {
            context: self.context(),
            bucket: bucket.clone(),
            key: key(name),
            owner: user("root"),
            storage_class: StorageClass::Standard,
            replication: Replication::One,
            attributes: KeyAttributes::default(),
            checksum: None,
            options: Default::default(),
        };
        self.call(request).await.unwrap()
    }

    pub(crate) async fn put_part(
        &mut self,
        bucket: &BucketRef,
        name: &str,
        upload: WriteId,
        part: u32,
        block: BlockEntry,
    ) {
        let request = CommitPart {
            context: self.context(),
            bucket: bucket.clone(),
            key: key(name),
            upload,
            part,
            size: block.length,
            etag: Etag::whole([part as u8; 16]),
            checksums: Vec::new(),
            blocks: vec![block],
            staged: None,
        };
        self.call(request).await.unwrap();
    }

    pub(crate) fn lookup(bucket: &BucketRef, name: &str) -> LookupKey {
        LookupKey { bucket: bucket.clone(), key: key(name), layout_from: Some(0), version: None }
    }
}

pub(crate) fn bucket_ref(info: BucketInfo) -> BucketRef {
    info.reference(Authority::default())
}

pub(crate) fn key(name: &str) -> KeyName {
    KeyName::new(name).unwrap()
}

/// Returns an id of a loan as a block of `length` bytes.
pub(crate) fn entry(loan: &Loan, at: u64, length: u64) -> BlockEntry {
    let block = BlockId { container: loan.container, local: LocalId(loan.first.0 + at) };
    BlockEntry { block, offset: 0, length, block_length: length, digest: BlockDigest(at) }
}

/// Waits until a condition holds. The deadline is so long that only a hang reaches it.
pub(crate) async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    for _ in 0..2000 {
        if holds() {
            return;
        }
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    panic!("waited in vain until {what}");
}

//! Calls every route of the admin API, with and without a valid signature. The services behind it
//! only record their calls.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should stop")]

use std::collections::BTreeSet;
use std::sync::Arc;

use admin::{AdminContext, BackupStream, Backups, Gateways, RootCredentials, api_router};
use admin_api::signature::{CHALLENGE_PATH, sign};
use axum::Router;
use axum::body::Body;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream;
use http::{Request, StatusCode};
use http_body_util::BodyExt;
use parking_lot::{Mutex, RwLock};
use rpc::service::{CallError, GatewayService, OmService, ScmService};
use serde_json::Value;
use sha2::{Digest, Sha256};
use tower::ServiceExt;
use uuid::Uuid;
use wire::clock;
use wire::cluster::group::{GroupInfo, Member, MemberInfo, MemberRole};
use wire::cluster::key_rotation::{KeyId, KeyPhase, KeyState, NextKeys};
use wire::cluster::node::LivenessInfo;
use wire::cluster::recovery::{NodeReply, NodeRequest};
use wire::cluster::upgrade::FeatureLevel;
use wire::cluster::worker::{NodeWorkers, WorkerActivity, WorkerStatus};
use wire::cluster_key::ClusterKey;
use wire::gateway::{
    AccessDecision, Activity, AnsweredRequest, GatewayReply, GatewayRequest, RefusedRequest,
};
use wire::host::HostPort;
use wire::ids::{
    BlockId, ClusterId, ContainerId, DatanodeId, Generation, LocalId, OmGroupId, PipelineId,
    VersionId, WriteId,
};
use wire::names::BucketName;
use wire::object::checksum::Etag;
use wire::om::operator::*;
use wire::om::{
    self, KeyAttributes, KeyHead, KeyInfo, OmReply, OmRequest, Rejection, StorageClass, UserId,
};
use wire::scm::operator::*;
use wire::scm::{ContainerState, DiskReport, ScmReply, ScmRequest};
use wire::status::{Failure, Status};
use wire::storage::block::{BlockEntry, DatanodeAddress, Replication};
use wire::storage::chunk::BlockDigest;

const NOW_LONG_AGO_MS: u64 = 1_000_000;

/// Services that record the names of their calls. Calls fail if `failure` or `rejection` is set.
#[derive(Default)]
struct FakeServices {
    calls: Mutex<Vec<String>>,
    failure: Mutex<Option<Failure>>,
    rejection: Mutex<Option<Rejection>>,
    gateways: Mutex<Vec<HostPort>>,
    is_group_1_founded: Mutex<bool>,
    /// Replaces root's secret just before the API checks whether that secret is exposed.
    next_root_secret: Mutex<Option<om::Secret>>,
}

/// The dead node that owns the datanode d1.
fn node_record() -> wire::cluster::node::NodeInfo {
    wire::cluster::node::NodeInfo {
        id: Some(wire::ids::NodeId(Uuid::from_u128(0xa1))),
        name: "d1".to_owned(),
        address: None,
        roles: Vec::new(),
        version: String::new(),
        joined_ms: 0,
        state: wire::cluster::node::NodeState::InService,
        liveness: LivenessInfo::Dead,
        silent_ms: None,
        datanodes: vec![DatanodeId(Uuid::from_u128(0xd1))],
        duplicate_at: None,
        started_ms: None,
        urls: None,
    }
}

fn datanode(node: &str, liveness: LivenessInfo) -> DatanodeInfo {
    DatanodeInfo {
        owner: None,
        datanode: DatanodeAddress { id: DatanodeId(Uuid::from_u128(0xd1)), address: None },
        node: node.to_owned(),
        rack: String::new(),
        liveness,
        silent_ms: Some(61_000),
        health: Default::default(),
        unreachable_from: Vec::new(),
        operational: OperationalInfo::InService,
        maintenance_until_ms: None,
        disks: vec![DiskReport {
            path: "/d1".into(),
            capacity_bytes: 1000,
            available_bytes: 50,
            ..DiskReport::default()
        }],
        containers: 7,
        containers_needing_it: 1,
    }
}

fn container(id: u64) -> ContainerDetails {
    ContainerDetails {
        container: ContainerId(id),
        state: ContainerState::Closed,
        replication: Replication::Three,
        pipeline: PipelineId(1),
        created_ms: 1,
        health: vec![ContainerHealth::UnderReplicated],
        replicas: vec![ReplicaInfo {
            datanode: DatanodeId(Uuid::from_u128(0xd1)),
            node: "d1".into(),
            disk: "/d1".into(),
            generation: Generation(1),
            state: "valid".into(),
            liveness: LivenessInfo::Live,
            is_reported: true,
            is_sealed: true,
            is_unhealthy: false,
            used_bytes: 9,
            block_count: 1,
            deletion_done: 0,
            shard: None,
        }],
        stored_as: None,
    }
}

fn group(name: &str) -> GroupInfo {
    let member = |raft_id: u64, is_active| MemberInfo {
        snapshot_failure: None,
        member: Member {
            raft_id,
            directory_id: Uuid::from_u128(u128::from(raft_id)),
            node: format!("m{raft_id}"),
            address: "m:9002".parse().unwrap(),
        },
        role: MemberRole::Voter,
        is_leader: raft_id == 1,
        match_index: Some(9),
        is_full: false,
        is_behind: false,
        is_active: Some(is_active),
    };
    GroupInfo {
        group: name.to_owned(),
        raft_id: 1,
        term: 3,
        leader: Some(1),
        commit_index: 9,
        applied_index: 9,
        log_first_index: 1,
        log_last_index: 9,
        state_hash: "ab".into(),
        members: vec![member(1, true), member(2, true), member(3, false)],
        vote: 1,
        protection: wire::cluster::group::ProtectionInfo::default(),
        recovery: wire::cluster::group::RecoveryInfo::default(),
    }
}

fn worker_report(node: &str, age_ms: u64, name: &str, activity: WorkerActivity) -> NodeWorkers {
    let worker = WorkerStatus { name: name.to_owned(), activity, ..WorkerStatus::default() };
    NodeWorkers { node: node.to_owned(), age_ms, workers: vec![worker] }
}

fn key_blocks() -> KeyBlocks {
    let entry = |container: u64| BlockEntry {
        block: BlockId { container: ContainerId(container), local: LocalId(3) },
        offset: 0,
        length: 10,
        block_length: 10,
        digest: BlockDigest::default(),
    };
    let head = KeyHead {
        size: 20,
        etag: Etag::whole([0xab; 16]),
        modified_ms: 5,
        owner: UserId("root".into()),
        storage_class: StorageClass::Standard,
        checksum: None,
        version: None,
        arrived_ms: None,
        renamed_ms: None,
    };

    let info = KeyInfo {
        last_tags: None,
        version: VersionId::default(),
        head,
        attributes: KeyAttributes::default(),
        checksums: Vec::new(),
        parts: Vec::new(),
        replication: Replication::Three,
        write_id: WriteId::default(),
        part_checksums: Default::default(),
        settings: Default::default(),
        changed_index: 0,
        renamed_by: None,
    };
    KeyBlocks { info: Box::new(info), start: 0, entries: vec![entry(1), entry(2)] }
}

impl OmService for FakeServices {
    fn handle(&self, request: OmRequest) -> BoxFuture<'_, Result<OmReply, CallError>> {
        Box::pin(async move {
            self.calls.lock().push(format!("om {}", request.name()));
            if let Some(failure) = self.failure.lock().clone() {
                return Err(failure.into());
            }
            if let Some(rejection) = self.rejection.lock().clone() {
                return Err(rejection.into());
            }
            use OmRequest as Q;

            Ok(match request {
                Q::ListOmGroups(_) => {
                    let info = |id, is_founded, nodes| om::OmGroupInfo {
                        id: OmGroupId(id),
                        record: om::OmGroupRecord { is_founded, nodes, ..Default::default() },
                    };
                    let second = info(1, *self.is_group_1_founded.lock(), vec!["n1".to_owned()]);
                    OmReply::ListOmGroups(vec![info(0, true, Vec::new()), second])
                }
                Q::ChangeOmGroups(_) => OmReply::ChangeOmGroups(OmGroupId(1)),
                Q::ListRateLimits(_) => OmReply::ListRateLimits(Default::default()),
                Q::PutRateLimits(_) => OmReply::PutRateLimits(()),
                Q::ListJoinTokens(_) => OmReply::ListJoinTokens(Default::default()),
                Q::PutJoinTokens(_) => OmReply::PutJoinTokens(()),
                Q::ListProvisioning(_) => OmReply::ListProvisioning(Default::default()),
                Q::RecordProvisioning(_) => OmReply::RecordProvisioning(()),
                Q::ListTargets(_) => {
                    let settings = serde_json::json!({"kind": "nats", "url": "nats://host/s"});
                    let target =
                        serde_json::json!({"name": "t", "settings": settings, "subscriptions": []});
                    OmReply::ListTargets(vec![serde_json::from_value(target).unwrap()])
                }
                Q::GetTarget(get) if get.name == "hook" => {
                    let target =
                        serde_json::json!({"settings": {"kind": "webhook", "url": "http://host/"}});
                    OmReply::GetTarget(Some(serde_json::from_value(target).unwrap()))
                }
                Q::GetTarget(_) => OmReply::GetTarget(None),
                Q::PutTarget(_) => OmReply::PutTarget(()),
                Q::ChangeTarget(_) => OmReply::ChangeTarget(()),
                Q::GetGroup(_) => OmReply::GetGroup(group("om")),
                Q::MembershipChange(_) => OmReply::MembershipChange(()),
                Q::TransferLeadership(_) => OmReply::TransferLeadership(()),
                Q::GetOmOverview(_) => OmReply::GetOmOverview(OmOverview {
                    lifecycle_pass_ms: None,
                    abandoned_uploads: Default::default(),
                    volumes: 1,
                    buckets: 1,
                    keys: 2,
                    bytes: 3,
                    sessions: 1,
                    loans: 1,
                    uploads: 0,
                    deletion_backlog: 1,
                    deletion_oldest_ms: Some(1),
                    work_backlog: 0,
                    default_replication: Replication::Three,
                    delete_grace_ms: Some(3_600_000),
                    deletion_bytes: 0,
                    deletion_newest_ms: None,
                    upload_bytes: 0,
                    snapshot_bytes: 0,
                    is_clock_held: false,
                    clock: Default::default(),
                    gateways: self.gateways.lock().clone(),
                }),
                Q::ConfirmTime(_) => OmReply::ConfirmTime(TimeConfirmed { now_ms: 1 }),
                Q::SetDefaultReplication(_) => OmReply::SetDefaultReplication(()),
                Q::ListEncryptionKeys(_) => OmReply::ListEncryptionKeys(Vec::new()),
                Q::ChangeEncryptionKey(_) => OmReply::ChangeEncryptionKey(()),
                Q::WhereKey(_) => OmReply::WhereKey(key_blocks()),
                Q::GetFeatureLevel(_) => OmReply::GetFeatureLevel(FeatureLevel::newest()),
                Q::GetLifecyclePaused(_) => OmReply::GetLifecyclePaused(false),
                Q::GetReconciliation(_) => OmReply::GetReconciliation(Default::default()),
                Q::StartReconciliation(_) => OmReply::StartReconciliation(()),
                Q::OpenStore(_) => OmReply::OpenStore(true),
                Q::ConfirmRestore(_) => OmReply::ConfirmRestore(true),
                Q::GetLifecycle(_) => OmReply::GetLifecycle(LifecycleStatus {
                    removed: LifecycleCounts::default(),
                    buckets: 0,
                    waiting: 0,
                    bucket: None,
                    key: None,
                    versions_left: 0,
                    left_ms: None,
                    next_ms: None,
                    day_ms: 1,
                    is_paused: false,
                    error: None,
                    is_clock_held: false,
                }),
                Q::PauseLifecycle(_) => OmReply::PauseLifecycle(()),
                Q::PreviewLifecycle(_) => OmReply::PreviewLifecycle(LifecyclePreview {
                    rules: Vec::new(),
                    is_versioned: false,
                    looked_at: 0,
                    next: None,
                }),
                Q::ListContainerKeys(_) => OmReply::ListContainerKeys(ContainerKeys {
                    blocks: Vec::new(),
                    is_truncated: false,
                }),
                Q::ListDamagedRows(_) => OmReply::ListDamagedRows(DamagedRows::default()),
                Q::ListKeysOfBlocks(list) => OmReply::ListKeysOfBlocks(
                    list.blocks
                        .into_iter()
                        .map(|block| KeyOfBlock {
                            block,
                            bucket: Some("abc".into()),
                            key: Some("k".into()),
                        })
                        .collect(),
                ),
                Q::DeleteDamagedKey(_) => {
                    OmReply::DeleteDamagedKey(DamagedKeyDeleted { freed_blocks: 1, kept_blocks: 0 })
                }
                Q::CreateVolume(_) => OmReply::CreateVolume(()),
                Q::SetVolume(_) => OmReply::SetVolume(()),
                Q::DeleteVolume(_) => OmReply::DeleteVolume(()),
                Q::ListVolumes(list) => {
                    let names = ["aaa", "abb", "abc", "abd"]
                        .into_iter()
                        .filter(|name| **name > *list.after);
                    let volume = |name: &str| VolumeInfo {
                        name: name.to_owned(),
                        owner: UserId("root".into()),
                        created_ms: 1,
                        quota: Quota::default(),
                        used_bytes: 0,
                        buckets: 0,
                    };
                    OmReply::ListVolumes(names.take(list.max as usize).map(volume).collect())
                }
                Q::CreateNamespaceBucket(_) => OmReply::CreateNamespaceBucket(()),
                Q::SetBucketQuota(_) => OmReply::SetBucketQuota(()),
                Q::DeleteNamespaceBucket(_) => OmReply::DeleteNamespaceBucket(()),
                Q::ListNamespaceBuckets(list) => {
                    OmReply::ListNamespaceBuckets(vec![NamespaceBucket {
                        om_group: None,
                        is_blocked: false,
                        volume: list.volume.to_string(),
                        name: BucketName::new("abc").unwrap(),
                        owner: UserId("root".into()),
                        created_ms: 1,
                        quota: Quota::default(),
                        keys: 0,
                        used_bytes: 0,
                        replication: None,
                        source: None,
                        hidden: Default::default(),
                    }])
                }
                Q::GetSigningKey(_) | Q::SignV2(_) => return Err(Rejection::NoSuchAccessKey.into()),
                Q::FindUsers(find) => {
                    let user = |name: &om::UserName| match name {
                        om::UserName::Principal(id) if id != "ci" => Some(om::UserInfo {
                            id: UserId(id.clone()),
                            display_name: id.clone(),
                            email: None,
                        }),
                        _ => None,
                    };
                    OmReply::FindUsers(find.names.iter().map(user).collect())
                }
                Q::ListAccounts(_) => OmReply::ListAccounts(Vec::new()),
                Q::GetAccount(get) => OmReply::GetAccount(om::Account {
                    email: None,
                    id: om::account_id(&get.account.0),
                    canonical_id: get.account,
                    name: "root".into(),
                    is_suspended: false,
                    quota: Default::default(),
                    buckets: 0,
                    used_bytes: 0,
                    entities: Default::default(),
                }),
                Q::ChangeAccount(_) => OmReply::ChangeAccount(()),
                Q::InterveneInBucket(_) => OmReply::InterveneInBucket(()),
                Q::GetEntity(get) => OmReply::GetEntity((get.name != "ci").then(Box::default)),
                Q::ListEntities(_) => OmReply::ListEntities(Default::default()),
                Q::ChangeEntities(_) => OmReply::ChangeEntities(None),
                Q::GetAccessKeys(_) => OmReply::GetAccessKeys(vec![om::AccessKeyInfo {
                    service_account: None,
                    access_key: "AK".into(),
                    user: Some("app".into()),
                    is_active: true,
                    created_ms: 1,
                    expires_ms: None,
                    last_used_ms: None,
                }]),
                other => panic!("the admin API does not ask {}", other.name()),
            })
        })
    }
}

impl ScmService for FakeServices {
    fn handle(&self, request: ScmRequest) -> BoxFuture<'_, Result<ScmReply, Failure>> {
        Box::pin(async move {
            self.calls.lock().push(format!("scm {}", request.name()));
            if let Some(failure) = self.failure.lock().clone() {
                return Err(failure);
            }
            use ScmRequest as Q;

            Ok(match request {
                Q::GetGroup(_) => ScmReply::GetGroup(group("scm")),
                Q::MembershipChange(_) => ScmReply::MembershipChange(()),
                Q::TransferLeadership(_) => ScmReply::TransferLeadership(()),
                Q::ListDatanodes(_) => {
                    let mut all = vec![datanode("d1", LivenessInfo::Dead)];
                    for number in 2..=4 {
                        let mut live = datanode(&format!("d{number}"), LivenessInfo::Live);
                        live.datanode.id = DatanodeId(Uuid::from_u128(number << 124));
                        all.push(live);
                    }
                    ScmReply::ListDatanodes(all)
                }
                Q::SetDatanode(_) => ScmReply::SetDatanode(()),
                Q::ListContainers(_) => ScmReply::ListContainers(vec![container(1)]),
                Q::GetContainers(get) => ScmReply::GetContainers(
                    get.containers
                        .into_iter()
                        .filter(|id| id.0 == 1)
                        .map(|id| container(id.0))
                        .collect(),
                ),
                Q::GetCoding(_) => ScmReply::GetCoding(Default::default()),
                Q::SetCoding(_) => ScmReply::SetCoding(()),
                Q::SetFailureDomain(_) => ScmReply::SetFailureDomain(()),
                Q::CloseContainer(_) => ScmReply::CloseContainer(()),
                Q::ListPipelines(_) => ScmReply::ListPipelines(Vec::new()),
                Q::StartScrub(_) => ScmReply::StartScrub(7),
                Q::GetScrubRequest(_) => ScmReply::GetScrubRequest(7),
                Q::GetFeatureLevel(_) => ScmReply::GetFeatureLevel(FeatureLevel::newest()),
                Q::ListProcesses(_) => ScmReply::ListProcesses(Vec::new()),
                Q::ListNodes(_) => ScmReply::ListNodes(vec![node_record()]),
                Q::RemoveNode(_) => ScmReply::RemoveNode(()),
                Q::PauseWorker(_) => ScmReply::PauseWorker(()),
                Q::ListPausedWorkers(_) => {
                    ScmReply::ListPausedWorkers(["deletion".to_owned()].into())
                }
                Q::ListWorkers(_) => ScmReply::ListWorkers(vec![
                    worker_report("m1", 0, "deletion", WorkerActivity::Paused),
                    worker_report("m2", 0, "deletion", WorkerActivity::Idle),
                    worker_report("m3", 60_000, "deletion", WorkerActivity::Paused),
                    worker_report("m4", 0, "lifecycle", WorkerActivity::Paused),
                ]),
                Q::GetRepair(_) => ScmReply::GetRepair(RepairInfo {
                    rebuild: None,
                    missing: 1,
                    under_replicated: 2,
                    over_replicated: 0,
                    unhealthy: 0,
                    deleting: 0,
                    copies: Vec::new(),
                    bytes_per_second: 0,
                    misplaced: 0,
                    redundancy: Default::default(),
                    beyond_repair: 0,
                }),
                Q::ListUnreadableBlocks(_) => ScmReply::ListUnreadableBlocks(vec![BlockId {
                    container: ContainerId(1),
                    local: LocalId(3),
                }]),
                Q::GetRestoreUnconfirmed(_) => ScmReply::GetRestoreUnconfirmed(false),
                Q::ConfirmRestore(_) => ScmReply::ConfirmRestore(true),
                Q::GetScmOverview(_) => ScmReply::GetScmOverview(ScmOverview {
                    open: 1,
                    closing: 0,
                    closed: 2,
                    deleting: 0,
                    leases: 1,
                    deletions_pending: 0,
                    awaiting: Vec::new(),
                    awaiting_types: Vec::new(),
                    remedy: None,
                    rebuild_after_ms: 600_000,
                    without_room: Vec::new(),
                    failure_domain: Default::default(),
                }),
                other => panic!("the admin API does not ask {}", other.name()),
            })
        })
    }
}

/// A node with OM and without SCM.
impl Backups for FakeServices {
    fn begin(&self, group: &str) -> Option<BackupStream> {
        self.calls.lock().push(format!("backup {group}"));
        let pieces = match self.failure.lock().clone() {
            Some(failure) => vec![Err(failure)],
            None => vec![Ok(Bytes::from_static(b"FZ")), Ok(Bytes::from_static(b"BACKUP"))],
        };
        (group == "om").then(|| Box::pin(stream::iter(pieces)) as BackupStream)
    }
}

impl GatewayService for FakeServices {
    fn handle(&self, request: GatewayRequest) -> BoxFuture<'_, Result<GatewayReply, CallError>> {
        Box::pin(async move {
            self.calls.lock().push(format!("gateway {}", request.name()));
            if let Some(rejection) = self.rejection.lock().clone() {
                return Err(rejection.into());
            }

            Ok(match request {
                GatewayRequest::ExplainRefusal(request) => {
                    GatewayReply::ExplainRefusal((request.request_id == "1A").then(|| {
                        RefusedRequest {
                            request_id: request.request_id,
                            why: "no rule allows it".to_owned(),
                            operation: None,
                            user: None,
                            user_id: None,
                            address: None,
                            refused_ms: 1,
                        }
                    }))
                }
                GatewayRequest::CheckAccess(check) => GatewayReply::CheckAccess(AccessDecision {
                    is_allowed: true,
                    why: check.action,
                }),
                GatewayRequest::GetCallers(_) => GatewayReply::GetCallers(Default::default()),
                GatewayRequest::MeasureRequests(_) => {
                    GatewayReply::MeasureRequests(Default::default())
                }
                GatewayRequest::GetActivity(_) => GatewayReply::GetActivity(Activity {
                    since_ms: clock::now_ms(),
                    periods: Vec::new(),
                }),
                GatewayRequest::ListRequests(filter) => {
                    GatewayReply::ListRequests(vec![AnsweredRequest {
                        principal: None,
                        obtained_by: None,
                        resource: None,
                        details: None,
                        is_from_console: false,
                        request_id: "1A".to_owned(),
                        answered_ms: 1,
                        took_us: 2,
                        method: "GET".to_owned(),
                        operation: None,
                        bucket: None,
                        key: Some(filter.text),
                        status: 404,
                        error: None,
                        why: None,
                        bytes_in: 0,
                        bytes_out: 0,
                        user: None,
                        access_key: None,
                        address: None,
                    }])
                }
            })
        })
    }
}

/// A gateway that does not answer.
struct UnreachableGateway;

impl GatewayService for UnreachableGateway {
    fn handle(&self, _: GatewayRequest) -> BoxFuture<'_, Result<GatewayReply, CallError>> {
        Box::pin(async move { Err(Failure::new(Status::Retry, "unreachable").into()) })
    }
}

struct TestApi {
    fake: Arc<FakeServices>,
    key: ClusterKey,
    challenge: String,
    router: Router,
}

const SECRET: &str = "a root secret";

fn api() -> TestApi {
    api_with(|fake| Some(Gateways::Own(fake)))
}

fn api_with(gateways: impl Fn(Arc<FakeServices>) -> Option<Gateways>) -> TestApi {
    let fake = Arc::new(FakeServices::default());
    let key = ClusterKey::new(ClusterId(Uuid::from_u128(1)), [7; 32]);
    let secret_key = wire::om::Secret(SECRET.into());
    let root_key = wire::om::RootKey {
        access_key: "ROOTKEY".into(),
        secret_key,
        generation: 1,
        former: Vec::new(),
    };
    let root = RootCredentials {
        key: Arc::new(root_key.into()),
        region: "us-east-1".into(),
        throttle: Arc::default(),
    };
    let issuer = FakeIssuer { fake: fake.clone(), root_key: root.key.clone() };

    let owner = UserId("root".into());
    let om = rpc::router::OmRouter::new(fake.clone(), None);
    let context = AdminContext::new(om, fake.clone(), key.clone(), Some(root), owner, 90);
    context.set_backups(fake.clone());
    let node = fake.clone();
    context.set_nodes(Box::new(move |_| node.clone()));
    let address = "a:9002".parse().unwrap();
    context.set_token_issuer(admin::TokenIssuer { key: key.clone(), address });
    context.set_key_issuer(Box::new(issuer));
    context.set_test_event_sender(|_| Box::pin(async { Ok(()) }));
    if let Some(gateways) = gateways(fake.clone()) {
        context.set_gateways(gateways);
    }
    TestApi { fake, key, challenge: context.challenge().to_owned(), router: api_router(context) }
}

struct FakeIssuer {
    fake: Arc<FakeServices>,
    root_key: Arc<RwLock<om::RootKey>>,
}

impl admin::KeyIssuer for FakeIssuer {
    fn fingerprint(&self) -> Option<wire::cluster::join::Fingerprint> {
        Some(wire::cluster::join::Fingerprint([1; 32]))
    }

    fn generate(&self, generation: u64) -> Result<NextKeys, String> {
        Ok(NextKeys {
            generation,
            key: Default::default(),
            authority: None,
            exposed_root: "".into(),
        })
    }

    fn has_shared_secret(&self) -> bool {
        false
    }

    fn is_root_exposed(&self) -> bool {
        if let Some(secret) = self.fake.next_root_secret.lock().take() {
            self.root_key.write().secret_key = secret;
        }
        false
    }
}

impl rpc::service::NodeService for FakeServices {
    fn handle(&self, request: NodeRequest) -> BoxFuture<'_, Result<NodeReply, Failure>> {
        Box::pin(async move {
            self.calls.lock().push(format!("node {}", request.name()));
            let (phase, key) = (KeyPhase::Settled, KeyId::of(&Default::default()));
            Ok(match request {
                NodeRequest::AdvanceKey(_) => NodeReply::AdvanceKey(()),
                NodeRequest::GetRecentLog(_) => NodeReply::GetRecentLog(Vec::new()),
                NodeRequest::GetSettings(_) => NodeReply::GetSettings(Vec::new()),
                _ => NodeReply::GetKeyState(KeyState { generation: 0, phase, next: None, key }),
            })
        })
    }
}

impl TestApi {
    async fn send(&self, request: Request<Body>) -> (StatusCode, Value) {
        let response = self.router.clone().oneshot(request).await.unwrap();
        let status = response.status();
        let body = response.into_body().collect().await.unwrap().to_bytes();
        (status, serde_json::from_slice(&body).unwrap())
    }

    fn request(method: &str, path: &str, body: &str) -> Request<Body> {
        Request::builder().method(method).uri(path).body(Body::from(body.to_owned())).unwrap()
    }

    fn signed(&self, method: &str, path: &str, body: &str, now_ms: u64) -> Request<Body> {
        let mut request = Self::request(method, path, body);
        let signature = sign(&self.key, &self.challenge, method, path, body.as_bytes(), now_ms);
        request.headers_mut().insert("authorization", signature);
        request
    }

    async fn call(&self, method: &str, path: &str, body: &str) -> (StatusCode, Value) {
        self.send(self.signed(method, path, body, clock::now_ms())).await
    }
}

/// A call of each route (method, route, path, body), and the last service call that it causes.
const CALLS: &[(&str, &str, &str, &str, &str)] = &[
    ("GET", "/api/v1/openapi", "/api/v1/openapi", "", ""),
    ("GET", "/api/v1/status", "/api/v1/status", "", "node SurveyNode"),
    ("GET", "/api/v1/log", "/api/v1/log", "", "node GetRecentLog"),
    ("GET", "/api/v1/configuration", "/api/v1/configuration?node=d1", "", "node GetSettings"),
    ("GET", "/api/v1/callers", "/api/v1/callers", "", "gateway GetCallers"),
    ("GET", "/api/v1/bottlenecks", "/api/v1/bottlenecks", "", "gateway MeasureRequests"),
    ("GET", "/api/v1/rate-limits", "/api/v1/rate-limits", "", "om ListRateLimits"),
    ("PUT", "/api/v1/rate-limits", "/api/v1/rate-limits", r#"{"requests":5}"#, "om PutRateLimits"),
    ("POST", "/api/v1/join-tokens", "/api/v1/join-tokens", r#"{"valid_s":9}"#, "om PutJoinTokens"),
    ("DELETE", "/api/v1/join-tokens", "/api/v1/join-tokens", "", "om PutJoinTokens"),
    (
        "POST",
        "/api/v1/provisioning-comparisons",
        "/api/v1/provisioning-comparisons",
        r#"{"file":"root/","content":1}"#,
        "om ListProvisioning",
    ),
    (
        "POST",
        "/api/v1/provisioning-records",
        "/api/v1/provisioning-records",
        r#"{"file":"root/","declared":[1],"withdrawn":[]}"#,
        "om RecordProvisioning",
    ),
    ("POST", "/api/v1/cluster-key/rotate", "/api/v1/cluster-key/rotate", "{}", "node AdvanceKey"),
    ("GET", "/api/v1/damage", "/api/v1/damage", "", "om ListContainerKeys"),
    (
        "POST",
        "/api/v1/damage/delete-key",
        "/api/v1/damage/delete-key",
        r#"{"bucket":"abc","key":"k"}"#,
        "om DeleteDamagedKey",
    ),
    (
        "GET",
        "/api/v1/access/refusals/{request_id}",
        "/api/v1/access/refusals/1A",
        "",
        "gateway ExplainRefusal",
    ),
    (
        "POST",
        "/api/v1/access/check",
        "/api/v1/access/check",
        r#"{"user":"ci","action":"s3:GetObject","bucket":"abc","key":"k"}"#,
        "gateway CheckAccess",
    ),
    ("GET", "/api/v1/activity", "/api/v1/activity?span=day&after=1", "", "gateway GetActivity"),
    (
        "GET",
        "/api/v1/requests",
        "/api/v1/requests?text=a%2Fb&status=4xx&max=5",
        "",
        "gateway ListRequests",
    ),
    ("GET", "/api/v1/accounts", "/api/v1/accounts", "", "om ListAccounts"),
    ("POST", "/api/v1/accounts", "/api/v1/accounts", r#"{"name":"t"}"#, "om ChangeAccount"),
    ("GET", "/api/v1/account", "/api/v1/account", "", "om GetAccount"),
    (
        "PUT",
        "/api/v1/accounts/{account}",
        "/api/v1/accounts/t",
        r#"{"is_suspended":true}"#,
        "om ChangeAccount",
    ),
    ("DELETE", "/api/v1/accounts/{account}", "/api/v1/accounts/t", "", "om ChangeAccount"),
    ("GET", "/api/v1/iam/entities", "/api/v1/iam/entities?kind=user", "", "om ListEntities"),
    ("GET", "/api/v1/iam/entity", "/api/v1/iam/entity?kind=user&name=app", "", "om GetEntity"),
    (
        "POST",
        "/api/v1/iam/changes",
        "/api/v1/iam/changes",
        r#"{"changes":[{"kind":"user","name":"app","edits":["purge"]}]}"#,
        "om ChangeEntities",
    ),
    (
        "POST",
        "/api/v1/iam/policy-check",
        "/api/v1/iam/policy-check",
        r#"{"document":"{\"Statement\":{\"Effect\":\"Allow\",\"Action\":\"admin:*\"}}"}"#,
        "",
    ),
    ("GET", "/api/v1/iam/built-in-policies", "/api/v1/iam/built-in-policies", "", ""),
    ("GET", "/api/v1/access-keys", "/api/v1/access-keys", "", "om GetAccessKeys"),
    (
        "POST",
        "/api/v1/access-keys",
        "/api/v1/access-keys",
        r#"{"user":"app"}"#,
        "om ChangeEntities",
    ),
    (
        "POST",
        "/api/v1/imported-accounts",
        "/api/v1/imported-accounts",
        r#"{"canonical_id":"backup","name":"Backup"}"#,
        "om ChangeAccount",
    ),
    (
        "POST",
        "/api/v1/imported-access-keys",
        "/api/v1/imported-access-keys",
        r#"{"user":"app","access_key":"AK1","secret_key":"12345678"}"#,
        "om ChangeEntities",
    ),
    (
        "POST",
        "/api/v1/access-key-comparisons",
        "/api/v1/access-key-comparisons",
        r#"{"access_key":"AK1","secret_key":"12345678"}"#,
        "om SignV2",
    ),
    (
        "PUT",
        "/api/v1/access-keys/{access_key}",
        "/api/v1/access-keys/AK",
        r#"{"is_active":false}"#,
        "om ChangeEntities",
    ),
    (
        "DELETE",
        "/api/v1/access-keys/{access_key}",
        "/api/v1/access-keys/AK",
        "",
        "om ChangeEntities",
    ),
    (
        "PUT",
        "/api/v1/buckets/{bucket}/block",
        "/api/v1/buckets/abc/block",
        r#"{"is_blocked":true}"#,
        "om InterveneInBucket",
    ),
    (
        "PUT",
        "/api/v1/buckets/{bucket}/owner",
        "/api/v1/buckets/abc/owner",
        "{}",
        "om InterveneInBucket",
    ),
    ("GET", "/api/v1/om-groups", "/api/v1/om-groups", "", "om GetOmOverview"),
    ("POST", "/api/v1/om-groups", "/api/v1/om-groups", r#"{"nodes":["n1"]}"#, "om ListOmGroups"),
    (
        "PUT",
        "/api/v1/om-groups/{id}/nodes",
        "/api/v1/om-groups/1/nodes",
        r#"{"nodes":["n1"]}"#,
        "om ChangeOmGroups",
    ),
    (
        "PUT",
        "/api/v1/om-groups/{id}/open",
        "/api/v1/om-groups/1/open",
        r#"{"is_open":false}"#,
        "om ChangeOmGroups",
    ),
    (
        "PUT",
        "/api/v1/volumes/{volume}/om-group",
        "/api/v1/volumes/s3v/om-group",
        r#"{"group":1}"#,
        "om ChangeOmGroups",
    ),
    ("GET", "/api/v1/om", "/api/v1/om", "", "om GetOmOverview"),
    ("POST", "/api/v1/om/confirm-time", "/api/v1/om/confirm-time", "", "om ConfirmTime"),
    (
        "PUT",
        "/api/v1/replication",
        "/api/v1/replication",
        r#"{"replication":"Three"}"#,
        "om SetDefaultReplication",
    ),
    ("GET", "/api/v1/encryption-keys", "/api/v1/encryption-keys", "", "om ListEncryptionKeys"),
    (
        "PUT",
        "/api/v1/encryption-keys/{key}",
        "/api/v1/encryption-keys/aws%2Fs3",
        r#"{"change":"rotate"}"#,
        "om ChangeEncryptionKey",
    ),
    ("GET", "/api/v1/targets", "/api/v1/targets", "", "om ListTargets"),
    (
        "PUT",
        "/api/v1/targets/{name}",
        "/api/v1/targets/t",
        r#"{"settings":{"kind":"nats","url":"nats://host/s","accounts":["*"]}}"#,
        "om PutTarget",
    ),
    (
        "POST",
        "/api/v1/targets/{name}",
        "/api/v1/targets/t",
        r#"{"action":"retry"}"#,
        "om ChangeTarget",
    ),
    ("POST", "/api/v1/targets/{name}/test", "/api/v1/targets/hook/test", "", "om GetTarget"),
    ("GET", "/api/v1/targets/{name}/failures", "/api/v1/targets/t/failures", "", "om ListTargets"),
    ("GET", "/api/v1/where", "/api/v1/where?bucket=abc&key=a%2Fb", "", "scm GetContainers"),
    ("GET", "/api/v1/lifecycle", "/api/v1/lifecycle", "", "om GetLifecycle"),
    (
        "PUT",
        "/api/v1/lifecycle/paused",
        "/api/v1/lifecycle/paused",
        r#"{"is_paused":true}"#,
        "om PauseLifecycle",
    ),
    (
        "POST",
        "/api/v1/lifecycle/preview",
        "/api/v1/lifecycle/preview",
        r#"{"bucket":"abc"}"#,
        "om PreviewLifecycle",
    ),
    ("GET", "/api/v1/reconciliation", "/api/v1/reconciliation", "", "om GetReconciliation"),
    (
        "POST",
        "/api/v1/reconciliation/start",
        "/api/v1/reconciliation/start",
        "",
        "om StartReconciliation",
    ),
    ("POST", "/api/v1/restore/open", "/api/v1/restore/open", "", "om OpenStore"),
    ("POST", "/api/v1/restore/confirm", "/api/v1/restore/confirm", "", "om ConfirmRestore"),
    ("GET", "/api/v1/scm", "/api/v1/scm", "", "scm GetScmOverview"),
    (
        "PUT",
        "/api/v1/scm/failure-domain",
        "/api/v1/scm/failure-domain",
        r#"{"domain":"rack"}"#,
        "scm SetFailureDomain",
    ),
    // It is a part of the status, and makes the same calls.
    ("GET", "/api/v1/coding", "/api/v1/coding", "", "node SurveyNode"),
    ("PUT", "/api/v1/coding", "/api/v1/coding", r#"{"choice":"rs-4-2"}"#, "scm SetCoding"),
    ("GET", "/api/v1/nodes", "/api/v1/nodes", "", "om ListOmGroups"),
    ("GET", "/api/v1/nodes/{id}", "/api/v1/nodes/d1", "", "om ListOmGroups"),
    ("POST", "/api/v1/nodes/{id}/drain", "/api/v1/nodes/d1/drain", "", "om ListOmGroups"),
    (
        "POST",
        "/api/v1/nodes/{id}/maintenance",
        "/api/v1/nodes/d1/maintenance",
        "",
        "om ListOmGroups",
    ),
    ("POST", "/api/v1/nodes/{id}/resume", "/api/v1/nodes/d1/resume", "", "om ListOmGroups"),
    ("POST", "/api/v1/nodes/{id}/remove", "/api/v1/nodes/d1/remove", "", "scm RemoveNode"),
    ("GET", "/api/v1/datanodes", "/api/v1/datanodes", "", "scm ListDatanodes"),
    ("GET", "/api/v1/datanodes/{id}", "/api/v1/datanodes/d1", "", "scm ListDatanodes"),
    (
        "POST",
        "/api/v1/datanodes/{id}/decommission",
        "/api/v1/datanodes/d1/decommission",
        "",
        "scm SetDatanode",
    ),
    (
        "POST",
        "/api/v1/datanodes/{id}/maintenance",
        "/api/v1/datanodes/00000000-0000-0000-0000-0000000000d1/maintenance",
        r#"{"until_ms":5,"force":true}"#,
        "scm SetDatanode",
    ),
    (
        "POST",
        "/api/v1/datanodes/{id}/recommission",
        "/api/v1/datanodes/d1/recommission",
        "",
        "scm SetDatanode",
    ),
    ("POST", "/api/v1/datanodes/{id}/forget", "/api/v1/datanodes/d1/forget", "", "scm SetDatanode"),
    ("GET", "/api/v1/datanodes/{id}/loss", "/api/v1/datanodes/d1/loss", "", "om ListContainerKeys"),
    (
        "GET",
        "/api/v1/datanodes/{id}/damage",
        "/api/v1/datanodes/d1/damage",
        "",
        "om ListKeysOfBlocks",
    ),
    (
        "GET",
        "/api/v1/containers",
        "/api/v1/containers?state=Closed&health=under_replicated&after=1&max=5",
        "",
        "scm ListContainers",
    ),
    ("GET", "/api/v1/containers/{id}", "/api/v1/containers/1", "", "scm GetContainers"),
    ("GET", "/api/v1/containers/{id}/keys", "/api/v1/containers/1/keys", "", "scm GetContainers"),
    (
        "POST",
        "/api/v1/containers/{id}/close",
        "/api/v1/containers/1/close",
        "",
        "scm CloseContainer",
    ),
    ("GET", "/api/v1/pipelines", "/api/v1/pipelines", "", "scm ListPipelines"),
    ("GET", "/api/v1/repair", "/api/v1/repair", "", "scm GetRepair"),
    ("GET", "/api/v1/scrub", "/api/v1/scrub", "", "scm ListDatanodes"),
    ("POST", "/api/v1/scrub", "/api/v1/scrub", "", "scm StartScrub"),
    ("GET", "/api/v1/upgrade", "/api/v1/upgrade", "", "scm ListProcesses"),
    ("POST", "/api/v1/upgrade/finalize", "/api/v1/upgrade/finalize", "", "scm ListProcesses"),
    ("GET", "/api/v1/workers", "/api/v1/workers", "", "scm ListWorkers"),
    (
        "PUT",
        "/api/v1/workers/{name}/paused",
        "/api/v1/workers/repair/paused",
        r#"{"is_paused":true}"#,
        "scm PauseWorker",
    ),
    ("GET", "/api/v1/groups/{group}", "/api/v1/groups/om", "", "om GetGroup"),
    (
        "DELETE",
        "/api/v1/groups/{group}/members/{raft_id}",
        "/api/v1/groups/om/members/4?force=true",
        "",
        "om GetGroup",
    ),
    ("POST", "/api/v1/groups/{group}/transfer", "/api/v1/groups/om/transfer", "", "om GetGroup"),
    ("GET", "/api/v1/volumes", "/api/v1/volumes?owner=root", "", "om ListVolumes"),
    ("POST", "/api/v1/volumes", "/api/v1/volumes", r#"{"name":"abc"}"#, "om CreateVolume"),
    ("GET", "/api/v1/volumes/{volume}", "/api/v1/volumes/abc", "", "om ListVolumes"),
    (
        "PUT",
        "/api/v1/volumes/{volume}",
        "/api/v1/volumes/abc",
        r#"{"quota":{"bytes":5,"count":null}}"#,
        "om SetVolume",
    ),
    ("DELETE", "/api/v1/volumes/{volume}", "/api/v1/volumes/abc", "", "om DeleteVolume"),
    (
        "GET",
        "/api/v1/volumes/{volume}/buckets",
        "/api/v1/volumes/abc/buckets",
        "",
        "om ListNamespaceBuckets",
    ),
    (
        "POST",
        "/api/v1/volumes/{volume}/buckets",
        "/api/v1/volumes/s3v/buckets",
        r#"{"name":"lnk","source":["vol","buc"]}"#,
        "om CreateNamespaceBucket",
    ),
    (
        "GET",
        "/api/v1/volumes/{volume}/buckets/{bucket}",
        "/api/v1/volumes/abc/buckets/abc",
        "",
        "om ListNamespaceBuckets",
    ),
    (
        "PUT",
        "/api/v1/volumes/{volume}/buckets/{bucket}/quota",
        "/api/v1/volumes/abc/buckets/abc/quota",
        r#"{"bytes":1,"count":2}"#,
        "om SetBucketQuota",
    ),
    (
        "DELETE",
        "/api/v1/volumes/{volume}/buckets/{bucket}",
        "/api/v1/volumes/abc/buckets/abc",
        "",
        "om DeleteNamespaceBucket",
    ),
];

#[tokio::test]
async fn every_route_answers_whoever_proves_the_cluster_key() {
    let (_, document) = api().call("GET", "/api/v1/openapi", "").await;
    let mut listed = BTreeSet::new();
    for (path, operations) in document["paths"].as_object().unwrap() {
        let methods = operations.as_object().unwrap().keys();
        listed.extend(methods.map(|method| (method.to_uppercase(), path.as_str())));
    }
    // These two do not answer JSON and have their own tests.
    listed.retain(|(_, path)| ![CHALLENGE_PATH, "/api/v1/groups/{group}/backup"].contains(path));
    let tried: BTreeSet<_> = CALLS.iter().map(|call| (call.0.to_owned(), call.1)).collect();
    assert_eq!(listed, tried, "every route is called");

    for (method, _, path, body, asked) in CALLS {
        let api = api();
        let (status, json) = api.call(method, path, body).await;
        assert_eq!(status, StatusCode::OK, "{method} {path}: {json}");
        assert_eq!(
            api.fake.calls.lock().last().map_or("", String::as_str),
            *asked,
            "{method} {path}"
        );
    }
}

#[tokio::test]
async fn backup_streams_to_whoever_proves_the_cluster_key() {
    let api = api();
    let path = "/api/v1/groups/om/backup";
    let (status, json) = api.send(TestApi::request("GET", path, "")).await;
    assert_eq!(
        (status, json["code"].as_str()),
        (StatusCode::UNAUTHORIZED, Some("unauthenticated"))
    );
    assert!(api.fake.calls.lock().is_empty(), "nothing was read for it");

    let signed = |path: &str| api.signed("GET", path, "", clock::now_ms());
    let response = api.router.clone().oneshot(signed(path)).await.unwrap();
    assert_eq!(response.status(), StatusCode::OK);
    assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), "FZBACKUP");

    let (status, json) = api.send(signed("/api/v1/groups/scm/backup")).await;
    assert!(
        status == StatusCode::CONFLICT
            && json["message"].as_str().unwrap().contains("admin scm members")
    );
    assert_eq!(api.send(signed("/api/v1/groups/gateway/backup")).await.0, StatusCode::NOT_FOUND);

    *api.fake.failure.lock() = Some(Failure::new(Status::Retry, "om has stopped"));
    let (status, json) = api.send(signed(path)).await;
    assert!(!status.is_success() && json["message"].as_str().unwrap().contains("om has stopped"));
}

#[tokio::test]
async fn every_route_refuses_other_proofs_and_calls_nothing() {
    let api = api();
    let now_ms = clock::now_ms();
    let unknown = ("GET", "", "/api/v1/nothing", "", "");
    for (method, _, path, body, _) in CALLS.iter().chain([&unknown]) {
        let of_key =
            |key: &ClusterKey, method: &str, path_signed: &str, body_signed: &str, at_ms| {
                let mut request = TestApi::request(method, path, body);
                let signature =
                    sign(key, &api.challenge, method, path_signed, body_signed.as_bytes(), at_ms);
                request.headers_mut().insert("authorization", signature);
                request
            };

        let mut double = api.signed(method, path, body, now_ms);
        let again = double.headers()["authorization"].clone();
        double.headers_mut().append("authorization", again);
        let mut nonsense = TestApi::request(method, path, body);
        nonsense.headers_mut().insert("authorization", "Bearer Ferrozone".parse().unwrap());
        let forged = ClusterKey::new(api.key.id, [8; 32]);
        let other = ClusterKey::new(ClusterId(Uuid::from_u128(2)), [7; 32]);
        let other_method = {
            let mut request = TestApi::request(method, path, body);
            let signature = sign(&api.key, &api.challenge, "PATCH", path, body.as_bytes(), now_ms);
            request.headers_mut().insert("authorization", signature);
            request
        };

        let refused = [
            ("none", TestApi::request(method, path, body)),
            ("nonsense", nonsense),
            ("two", double),
            ("forged", of_key(&forged, method, path, body, now_ms)),
            ("other cluster", of_key(&other, method, path, body, now_ms)),
            ("other path", of_key(&api.key, method, "/api/v1/other", body, now_ms)),
            ("other method", other_method),
            ("other body", of_key(&api.key, method, path, "{ }", now_ms)),
            ("expired", of_key(&api.key, method, path, body, NOW_LONG_AGO_MS)),
        ];

        for (what, request) in refused {
            let (status, json) = api.send(request).await;
            assert_eq!(status, StatusCode::UNAUTHORIZED, "{what}: {method} {path}");
            assert_eq!(json["code"], "unauthenticated", "{what}");
        }
    }
    assert_eq!(*api.fake.calls.lock(), Vec::<String>::new());
}

#[tokio::test]
async fn replayed_call_has_no_effect() {
    let api = api();
    let (method, path) = ("POST", "/api/v1/containers/1/close");
    let signature = sign(&api.key, &api.challenge, method, path, b"", clock::now_ms());
    let request = || {
        let mut request = TestApi::request(method, path, "");
        request.headers_mut().insert("authorization", signature.clone());
        request
    };

    assert_eq!(api.send(request()).await.0, StatusCode::OK);
    let (status, json) = api.send(request()).await;
    assert_eq!(
        (status, json["message"].as_str()),
        (StatusCode::UNAUTHORIZED, Some("the request is a replay"))
    );
    assert_eq!(api.fake.calls.lock().len(), 1);
}

#[tokio::test]
async fn replayed_call_of_root_is_known_however_its_header_is_written() {
    let api = api();
    let (path, body) = ("/api/v1/volumes", r#"{"name":"abc"}"#);
    let query = format!("challenge={}", api.challenge);
    let now_ms = clock::now_ms();
    let request = || signed_by("ROOTKEY", SECRET, path, &query, body, now_ms);
    let header = request().headers()["authorization"].to_str().unwrap().to_owned();
    assert_eq!(api.send(request()).await.0, StatusCode::OK);

    for text in [
        header.clone(),
        header.replace(", ", ",  "),
        header.replace(", ", ","),
        header.replacen(' ', "  ", 1),
        format!("{header} "),
        header.to_ascii_uppercase(),
    ] {
        let mut again = request();
        again.headers_mut().insert("authorization", text.parse().unwrap());
        assert_eq!(api.send(again).await.0, StatusCode::UNAUTHORIZED, "{text:?}");
    }
    assert_eq!(api.fake.calls.lock().len(), 1);
}

/// Returns copies of a call that was sent to one node, as an eavesdropper could replay them.
fn captured(api: &TestApi, method: &str, path: &str) -> impl Fn() -> Request<Body> {
    let signature = sign(&api.key, &api.challenge, method, path, b"", clock::now_ms());
    let (method, path) = (method.to_owned(), path.to_owned());
    move || {
        let mut request = TestApi::request(&method, &path, "");
        request.headers_mut().insert("authorization", signature.clone());
        request
    }
}

#[tokio::test]
async fn quota_with_an_unknown_field_is_refused() {
    let api = api();
    let path = "/api/v1/volumes/abc/buckets/abc/quota";
    let (status, json) = api.call("PUT", path, r#"{"byte":5}"#).await;
    assert_eq!(status, StatusCode::BAD_REQUEST, "{json}");
    assert_eq!(*api.fake.calls.lock(), Vec::<String>::new());
}

#[tokio::test]
async fn captured_call_opens_no_other_node_nor_the_same_started_anew() {
    let (first, other) = (api(), api());
    let call = captured(&first, "POST", "/api/v1/containers/1/close");

    // `other` has the same key, like another node of the cluster or the first one after a restart.
    let (status, json) = other.send(call()).await;
    assert_eq!(status, StatusCode::UNAUTHORIZED);
    assert!(json["message"].as_str().unwrap().contains("for another node"), "{json}");
    let backup = captured(&first, "GET", "/api/v1/groups/om/backup");
    assert_eq!(other.send(backup()).await.0, StatusCode::UNAUTHORIZED);
    assert_eq!(*other.fake.calls.lock(), Vec::<String>::new());
    assert_eq!(first.send(call()).await.0, StatusCode::OK);

    let (path, body) = ("/api/v1/volumes", r#"{"name":"abc"}"#);
    let of_first = format!("challenge={}", first.challenge);
    let by_root = |query: &str| signed_by("ROOTKEY", SECRET, path, query, body, clock::now_ms());
    for (query, part) in [(of_first.as_str(), "for another node"), ("", "?challenge=")] {
        let (status, json) = other.send(by_root(query)).await;
        assert_eq!(status, StatusCode::UNAUTHORIZED);
        assert!(json["message"].as_str().unwrap().contains(part), "{json}");
    }

    // The challenge in a call that root signed cannot be replaced.
    let mut changed = by_root(&of_first);
    *changed.uri_mut() = format!("{path}?challenge={}", other.challenge).parse().unwrap();
    assert_eq!(other.send(changed).await.0, StatusCode::UNAUTHORIZED);
    assert_eq!(*other.fake.calls.lock(), Vec::<String>::new());
}

#[tokio::test]
async fn challenge_is_told_to_anybody() {
    let api = api();
    let response =
        api.router.clone().oneshot(TestApi::request("GET", CHALLENGE_PATH, "")).await.unwrap();
    assert_eq!(response.status(), StatusCode::OK);
    assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), api.challenge.as_bytes());
    assert_eq!(
        api.send(TestApi::request("POST", CHALLENGE_PATH, "")).await.0,
        StatusCode::UNAUTHORIZED
    );
}

#[tokio::test]
async fn refusals_say_code_and_cause() {
    let api = api();
    for (method, path, body, status, part) in [
        ("GET", "/api/v1/nothing", "", 404, "there is no GET /api/v1/nothing"),
        ("PUT", "/api/v1/status", "", 404, "there is no PUT /api/v1/status"),
        ("GET", "/api/v1/groups/recon", "", 404, "there are om and scm"),
        ("GET", "/api/v1/datanodes/d9", "", 404, "datanode d9"),
        ("GET", "/api/v1/containers/9", "", 404, "container 9"),
        ("GET", "/api/v1/containers/9/keys", "", 404, "container 9"),
        ("GET", "/api/v1/volumes/abe", "", 404, "volume abe"),
        ("GET", "/api/v1/access/refusals/1B", "", 404, "searched: this server"),
        (
            "POST",
            "/api/v1/access/check",
            r#"{"action":"s3:GetObject","bucket":"A"}"#,
            400,
            "the body",
        ),
        ("GET", "/api/v1/activity?span=week", "", 400, "unknown variant"),
        ("GET", "/api/v1/activity?gateway=g9", "", 404, "gateway g9"),
        ("GET", "/api/v1/requests?status=abc", "", 400, "404 or 4xx"),
        ("GET", "/api/v1/containers/x", "", 400, "is no id"),
        ("GET", "/api/v1/containers?state=Shut", "", 400, "unknown variant"),
        ("GET", "/api/v1/where?bucket=abc", "", 400, "name the key"),
        ("GET", "/api/v1/where?bucket=A&key=k", "", 400, "not a valid bucket name"),
        ("POST", "/api/v1/volumes", "{", 400, "the body"),
        ("POST", "/api/v1/volumes", r#"{"nam":"abc"}"#, 400, "unknown field"),
        ("PUT", "/api/v1/lifecycle/paused", r#"{"is_paused":-1}"#, 400, "the body"),
    ] {
        let (found, json) = api.call(method, path, body).await;
        let message = json["message"].as_str().unwrap().to_owned();
        assert_eq!(found.as_u16(), status, "{method} {path}: {message}");
        assert!(message.contains(part), "{part:?} not in {message:?}");
    }

    let long = " ".repeat(65 << 10);
    assert_eq!(api.call("POST", "/api/v1/volumes", &long).await.0, StatusCode::PAYLOAD_TOO_LARGE);

    for (failure, status) in [(Status::Retry, 503), (Status::Unknown, 504), (Status::Denied, 502)] {
        *api.fake.failure.lock() = Some(Failure::new(failure, "why"));
        let (found, json) = api.call("GET", "/api/v1/om", "").await;
        assert_eq!((found.as_u16(), json["message"].as_str()), (status, Some("om: why")));
    }

    *api.fake.failure.lock() = Some(Failure::new(Status::Invalid, "3 containers would be lost"));
    let (found, json) = api.call("POST", "/api/v1/containers/1/close", "").await;
    assert_eq!(
        (found.as_u16(), json["message"].as_str()),
        (409, Some("3 containers would be lost"))
    );

    *api.fake.failure.lock() = None;
    *api.fake.rejection.lock() = Some(Rejection::BucketNotEmpty);
    let (found, json) = api.call("DELETE", "/api/v1/volumes/abc", "").await;
    assert_eq!((found.as_u16(), json["code"].as_str()), (409, Some("conflict")));
    assert_eq!(json["reason"], "bucket_not_empty");
}

/// Names the gateways that a fake OM knows.
fn cluster(names: &'static [&'static str]) -> TestApi {
    let api = api_with(|fake| {
        Some(Gateways::Remote(Box::new(move |address| match address.as_str() {
            "silent:1" => Arc::new(UnreachableGateway),
            _ => fake.clone(),
        })))
    });
    *api.fake.gateways.lock() = names.iter().map(|name| HostPort::new(name).unwrap()).collect();
    api
}

#[tokio::test]
async fn every_gateway_is_asked() {
    let check = ("POST", "/api/v1/access/check", r#"{"action":"s3:GetObject"}"#);
    let explain = |id: &'static str| ("GET", format!("/api/v1/access/refusals/{id}"), "");

    let api = cluster(&["silent:1", "g2:1"]);
    let (found, refusal) = api.call(explain("1A").0, &explain("1A").1, "").await;
    assert_eq!((found.as_u16(), refusal["why"].as_str()), (200, Some("no rule allows it")));
    let (found, refusal) = api.call(explain("1B").0, &explain("1B").1, "").await;
    assert_eq!(found, StatusCode::SERVICE_UNAVAILABLE);
    assert!(
        refusal["message"].as_str().unwrap().contains("no response from silent:1"),
        "{refusal}"
    );
    assert_eq!(api.call(check.0, check.1, check.2).await.0, StatusCode::OK);

    let (found, refusal) = cluster(&["g1:1", "g2:1"]).call("GET", &explain("1B").1, "").await;
    assert_eq!(found, StatusCode::NOT_FOUND);
    assert!(refusal["message"].as_str().unwrap().contains("searched: g1:1, g2:1"), "{refusal}");

    assert_eq!(
        cluster(&["silent:1"]).call(check.0, check.1, check.2).await.0,
        StatusCode::SERVICE_UNAVAILABLE
    );

    for api in [cluster(&[]), api_with(|_| None)] {
        let (found, refusal) = api.call(check.0, check.1, check.2).await;
        assert_eq!(
            (found.as_u16(), refusal["message"].as_str()),
            (409, Some("no gateway is running"))
        );
    }
}

#[tokio::test]
async fn activity_names_the_gateways_that_do_not_answer() {
    let api = cluster(&["g1:1", "silent:1", "g2:1"]);
    let (_, json) = api.call("GET", "/api/v1/requests?text=key", "").await;
    let found: admin_api::Requests = serde_json::from_value(json).unwrap();
    let names: Vec<(&str, Option<&str>)> = found
        .requests
        .iter()
        .map(|found| (found.gateway.as_str(), found.request.key.as_deref()))
        .collect();
    assert_eq!(names, [("g1:1", Some("key")), ("g2:1", Some("key"))]);
    assert!(found.silent[0].starts_with("silent:1: "), "{:?}", found.silent);

    let (_, json) = api.call("GET", "/api/v1/activity?gateway=g2:1", "").await;
    let found: admin_api::Activity = serde_json::from_value(json).unwrap();
    assert_eq!((found.gateways.len(), found.silent.len(), found.period_ms), (1, 0, 10_000));
}

#[tokio::test]
async fn key_is_found_down_to_its_disks() {
    let api = api();
    let (_, json) = api.call("GET", "/api/v1/where?bucket=abc&key=17", "").await;
    let found: admin_api::KeyLocation = serde_json::from_value(json).unwrap();
    assert_eq!((found.size, found.etag.len(), found.next_from), (20, 32, None));
    let [first, second] = found.blocks.as_slice() else { panic!("two blocks") };
    assert_eq!((first.start, second.start), (0, 10));
    assert_eq!(first.health, [ContainerHealth::UnderReplicated]);
    assert_eq!((first.replicas[0].node.as_str(), first.replicas[0].disk.as_str()), ("d1", "/d1"));
    assert_eq!(
        (second.state, second.replicas.len()),
        (None, 0),
        "a container that scm does not know"
    );
}

#[tokio::test]
async fn a_worker_is_paused_only_if_a_fresh_report_confirms_it() {
    let (_, list) = api().call("GET", "/api/v1/workers", "").await;
    let workers = list["workers"].as_array().unwrap();
    let states: Vec<_> = workers.iter().map(|worker| worker["state"].as_str().unwrap()).collect();
    assert_eq!(states, ["paused", "pausing", "unknown", "starting"]);
}

#[tokio::test]
async fn status_says_the_worst_first() {
    let api = api();
    let status = |json: Value| serde_json::from_value::<admin_api::ClusterStatus>(json).unwrap();

    let found = status(api.call("GET", "/api/v1/status", "").await.1);
    let first = &found.problems[0];
    assert_eq!((first.severity, first.subject.as_str()), (admin_api::Severity::Critical, "d1"));
    assert!(first.impact.contains("cannot be read"), "{first:?}");

    let all = found.problems.iter().flat_map(admin_api::Problem::with_consequences);
    let words: Vec<&str> = all.map(|problem| problem.what.as_str()).collect();
    for part in [
        "The replica of the metadata on m3 is not responding",
        "Disk d1 has not responded for 61 s",
        "Disk /d1 is more than 90% full",
        "Redundancy is reduced: 1 data file with too few replicas",
        "The space of deleted objects has not been freed",
        "The background job deletion is paused",
    ] {
        assert!(words.iter().any(|word| word.starts_with(part)), "{part:?} not in {words:?}");
    }

    *api.fake.failure.lock() = Some(Failure::new(Status::Retry, "nobody leads"));
    let found = status(api.call("GET", "/api/v1/status", "").await.1);
    let [problem] = &found.problems[..] else { panic!("{:?}", found.problems) };
    assert_eq!(problem.what, "The metadata service is not responding");
    assert_eq!(problem.consequences[1].what, "scm is not responding: scm: nobody leads");
    assert_eq!(found.om, None);
}

#[tokio::test(start_paused = true)]
async fn totals_are_unknown_while_a_founded_om_group_is_silent() {
    for (is_founded, code) in [(false, "om_group_not_founded"), (true, "service_silent")] {
        let api = api();
        *api.fake.is_group_1_founded.lock() = is_founded;
        let status = api.call("GET", "/api/v1/status", "").await.1;

        let own = status["problems"].as_array().unwrap().iter().filter(|it| it["subject"] == "om1");
        assert_eq!(Vec::from_iter(own.map(|it| &it["code"])), [code]);
        assert_eq!([status["om"].is_null(), status["tolerance"].is_null()], [is_founded; 2]);
        assert_eq!(status["damage"]["silent_om_groups"].is_array(), is_founded);
        assert_eq!(status["om_groups"][0]["keys"], 2);
    }
}

/// Signs a POST request with Signature Version 4. The query has at most one parameter.
fn signed_by(
    access_key: &str,
    secret: &str,
    path: &str,
    query: &str,
    body: &str,
    now_ms: u64,
) -> Request<Body> {
    use hmac::{Hmac, KeyInit, Mac};
    let seconds = now_ms / 1000;
    let days = i64::try_from(seconds / 86_400).unwrap();
    // Civil date from a day number (Howard Hinnant's algorithm).
    let shifted = days + 719_468;
    let era_day = shifted.rem_euclid(146_097);
    let year_of_era = (era_day - era_day / 1460 + era_day / 36_524 - era_day / 146_096) / 365;
    let day_of_year = era_day - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month_from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
    let month = if month_from_march < 10 { month_from_march + 3 } else { month_from_march - 9 };
    let year = year_of_era + shifted.div_euclid(146_097) * 400 + i64::from(month <= 2);
    let date = format!("{year:04}{month:02}{day:02}");
    let time = seconds % 86_400;
    let amz_timestamp = format!("{date}T{:02}{:02}{:02}Z", time / 3600, time / 60 % 60, time % 60);

    let hash = hex::encode(Sha256::digest(body));
    let headers = format!("host:admin\nx-amz-content-sha256:{hash}\nx-amz-date:{amz_timestamp}\n");
    let names = "host;x-amz-content-sha256;x-amz-date";
    let canonical = format!("POST\n{path}\n{query}\n{headers}\n{names}\n{hash}");
    let scope = format!("{date}/us-east-1/s3/aws4_request");
    let to_sign = format!(
        "AWS4-HMAC-SHA256\n{amz_timestamp}\n{scope}\n{}",
        hex::encode(Sha256::digest(canonical))
    );

    let secret = auth::SecretKey::new(secret.to_owned());
    let key = auth::SigningKey::derive(&secret, &date, "us-east-1", "s3").unwrap();
    let mut mac = Hmac::<Sha256>::new_from_slice(key.as_bytes()).unwrap();
    mac.update(to_sign.as_bytes());
    let signature = hex::encode(mac.finalize().into_bytes());
    let text = format!(
        "AWS4-HMAC-SHA256 Credential={access_key}/{scope}, SignedHeaders={names}, \
         Signature={signature}"
    );

    Request::post(format!("{path}?{query}"))
        .header("host", "admin")
        .header("x-amz-date", amz_timestamp)
        .header("x-amz-content-sha256", hash)
        .header("authorization", text)
        .body(Body::from(body.to_owned()))
        .unwrap()
}

#[tokio::test]
async fn exposed_root_secret_gets_no_join_token_while_it_is_replaced() {
    let api = api();
    let (path, body) = ("/api/v1/join-tokens", r#"{"valid_s":9}"#);
    let query = format!("challenge={}", api.challenge);
    let by_root = |secret: &str| signed_by("ROOTKEY", secret, path, &query, body, clock::now_ms());

    *api.fake.next_root_secret.lock() = Some(om::Secret("a new secret".into()));
    assert_eq!(api.send(by_root(SECRET)).await.0, StatusCode::UNAUTHORIZED);
    assert_eq!(api.send(by_root("a new secret")).await.0, StatusCode::OK);
}

#[tokio::test]
async fn root_may_sign_as_for_s3_and_nobody_else() {
    let api = api();
    let (path, body, now_ms) = ("/api/v1/volumes", r#"{"name":"abc"}"#, clock::now_ms());
    let query = format!("challenge={}", api.challenge);
    let query = query.as_str();

    let (status, json) = api.send(signed_by("ROOTKEY", SECRET, path, query, body, now_ms)).await;
    assert_eq!(status, StatusCode::OK, "{json}");

    let mut other_body = signed_by("ROOTKEY", SECRET, path, query, body, now_ms - 1000);
    *other_body.body_mut() = Body::from(r#"{"name":"abd"}"#);
    for request in [
        signed_by("ROOTKEY", SECRET, path, query, body, now_ms),
        signed_by("ROOTKEY", "another secret", path, query, body, now_ms),
        signed_by("ROOTKEY", SECRET, path, query, body, now_ms - 3_600_000),
        other_body,
    ] {
        assert_eq!(api.send(request).await.0, StatusCode::UNAUTHORIZED);
    }

    let (status, _) = api.send(signed_by("OTHERKEY", SECRET, path, query, body, now_ms)).await;
    assert_eq!(status, StatusCode::UNAUTHORIZED, "the answer must not confirm the secret");
    assert_eq!(*api.fake.calls.lock(), ["om CreateVolume", "om GetSigningKey"]);
}

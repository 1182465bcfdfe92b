//! The state that the admin API's handlers share: clients of the services, and the page size.

pub(crate) mod alert_log;
pub(crate) mod backups;
pub(crate) mod gateways;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use admin_api::Reason;
use futures_util::future::join_all;
use rpc::router::{Merge, OmRouter};
use rpc::service::{NodeService, ScmService, call_om, call_scm};
use tokio::time::timeout;
use wire::cluster::upgrade::ProcessInfo;
use wire::cluster_key::ClusterKey;
use wire::host::HostPort;
use wire::ids::OmGroupId;
use wire::limits::PAGE_MAX;
use wire::om::{OmCall, OmGroupInfo, UserId};
use wire::scm::ScmCall;
use wire::storage::domain::DiskSetStatus;

use self::alert_log::AlertLog;
use self::backups::Backups;
use self::gateways::Gateways;
use crate::error::{ApiError, ApiResult};
use crate::security::key_issuer::KeyIssuer;
use crate::security::signature::{AdminVerifier, RootCredentials};

/// Number of entries on a page if the call does not say.
const PAGE_DEFAULT: u32 = 100;
/// A service that takes longer than this is reported as unresponsive. Elections take one to two
/// seconds.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a report waits for an OM group other than group 0. The rest of [`CALL_TIMEOUT`] is for
/// its other calls.
const GROUP_TIMEOUT: Duration = Duration::from_secs(3);

/// The services that the admin API calls, and the check of its callers.
pub struct AdminContext {
    pub(crate) om: Arc<OmRouter>,
    pub(crate) scm: Arc<dyn ScmService>,
    pub(crate) root_user: UserId,
    /// The status warns of disks that are fuller than this.
    pub(crate) disk_full_percent: u64,
    pub(crate) verifier: AdminVerifier,
    /// Backups of the replicas in this process, if it has any.
    backups: OnceLock<Arc<dyn Backups>>,
    /// How gateways are reached.
    gateways: OnceLock<Gateways>,
    /// The internal address of this process and the state of its disks, if it has several.
    disk_set: OnceLock<(Option<HostPort>, DiskSetSource)>,
    /// Set if the store is on a volume that MinIO wrote.
    minio_usage: OnceLock<MinioUsage>,
    /// The dialect in which policies are stored, unless it is the default.
    policy_dialect: OnceLock<wire::om::PolicyDialect>,
    /// Set if nobody may act as the root user.
    pub(crate) disabled_root: OnceLock<()>,
    /// How a test event is sent.
    pub(crate) test_event_sender: OnceLock<TestEventSender>,
    /// The outcomes of this node's alerts and of their tests.
    pub(crate) alert_log: OnceLock<Arc<AlertLog>>,
    /// Set if Vault has the named encryption keys.
    vault: OnceLock<()>,
    /// How nodes are reached.
    pub(crate) nodes: OnceLock<NodeConnector>,
    /// Set if machines can join this cluster by a token.
    pub(crate) token_issuer: OnceLock<TokenIssuer>,
    /// Set unless the keys are files of the operator.
    pub(crate) key_issuer: OnceLock<Box<dyn KeyIssuer>>,
}

/// What join tokens are made from.
pub struct TokenIssuer {
    /// The cluster key, from which join tokens are derived.
    pub key: ClusterKey,
    /// The internal address of this node.
    pub address: HostPort,
}

/// Sends a test event to a target, or says why that has failed.
type TestEventSender =
    fn(wire::om::Target) -> futures_util::future::BoxFuture<'static, Result<(), String>>;

/// Returns the node at an address. Without one, it is this process.
type NodeConnector = Box<dyn Fn(Option<HostPort>) -> Arc<dyn NodeService> + Send + Sync>;

/// Returns the current state of a server's disks.
type DiskSetSource = Box<dyn Fn() -> DiskSetStatus + Send + Sync>;

/// Returns the bytes that MinIO's files take, or `None` if there are none. It must not wait long.
pub type MinioUsage =
    Box<dyn Fn() -> futures_util::future::BoxFuture<'static, Option<u64>> + Send + Sync>;

impl AdminContext {
    /// Makes an API for holders of `key` or `root`. `om` and `scm` are clients that find the
    /// leader. `root_user` owns what is created without an owner. The status warns of disks that
    /// are fuller than `disk_full_percent`.
    pub fn new(
        om: Arc<OmRouter>,
        scm: Arc<dyn ScmService>,
        key: ClusterKey,
        root: Option<RootCredentials>,
        root_user: UserId,
        disk_full_percent: u64,
    ) -> Arc<Self> {
        let verifier = AdminVerifier::new(key, root);
        let (backups, gateways, disk_set) = Default::default();
        Arc::new(Self {
            om,
            scm,
            root_user,
            disk_full_percent,
            verifier,
            backups,
            gateways,
            disk_set,
            minio_usage: OnceLock::new(),
            policy_dialect: OnceLock::new(),
            disabled_root: OnceLock::new(),
            test_event_sender: OnceLock::new(),
            alert_log: OnceLock::new(),
            vault: OnceLock::new(),
            token_issuer: OnceLock::new(),
            key_issuer: OnceLock::new(),
            nodes: OnceLock::new(),
        })
    }

    /// Sets where the backups of this process's replicas are read. Later calls are ignored.
    pub fn set_backups(&self, backups: Arc<dyn Backups>) {
        // An error only means that the value was already set.
        let _ = self.backups.set(backups);
    }

    /// Sets how a test event is sent. Later calls are ignored.
    pub fn set_test_event_sender(&self, sender: TestEventSender) {
        // An error only means that the value was already set.
        let _ = self.test_event_sender.set(sender);
    }

    /// Sets where the outcomes of this node's alerts are kept. Later calls are ignored.
    pub fn set_alert_log(&self, log: Arc<AlertLog>) {
        self.alert_log.get_or_init(|| log);
    }

    /// Sets how gateways are reached. Later calls are ignored.
    pub fn set_gateways(&self, gateways: Gateways) {
        // An error only means that the value was already set.
        let _ = self.gateways.set(gateways);
    }

    /// Sets where the state of this process's several disks is read, and the internal address under
    /// which it reports them to SCM. Later calls are ignored.
    pub fn set_disk_set(&self, address: Option<HostPort>, source: DiskSetSource) {
        // An error only means that the value was already set.
        let _ = self.disk_set.set((address, source));
    }

    /// Sets how the space of MinIO's files is measured. Later calls are ignored.
    pub fn set_minio_usage(&self, usage: MinioUsage) {
        self.minio_usage.get_or_init(|| usage);
    }

    pub(crate) async fn minio_bytes(&self) -> Option<u64> {
        self.minio_usage.get()?().await
    }

    /// Sets the dialect in which policies are stored. Later calls are ignored.
    pub fn set_policy_dialect(&self, dialect: wire::om::PolicyDialect) {
        // An error only means that the value was already set.
        let _ = self.policy_dialect.set(dialect);
    }

    /// Denies all calls with the root user's keys. The cluster key still works.
    pub fn disable_root(&self) {
        self.disabled_root.get_or_init(|| ());
    }

    /// Rejects a new bucket with a name that AWS reserves, except in the drop-in mode.
    pub(crate) fn check_bucket_name(
        &self,
        name: &wire::names::BucketName,
    ) -> crate::error::ApiResult<()> {
        match name.check_unreserved() {
            Err(error) if self.policy_dialect().is_aws() => {
                Err(crate::error::ApiError::BadRequest(error.to_string()))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn policy_dialect(&self) -> wire::om::PolicyDialect {
        self.policy_dialect.get().copied().unwrap_or_default()
    }

    /// Sets how nodes are reached. Later calls are ignored.
    pub fn set_nodes(&self, connect: NodeConnector) {
        self.nodes.get_or_init(|| connect);
    }

    /// Lets operators make join tokens. Later calls are ignored.
    pub fn set_token_issuer(&self, issuer: TokenIssuer) {
        self.token_issuer.get_or_init(|| issuer);
    }

    /// Lets operators rotate the cluster key. Later calls are ignored.
    pub fn set_key_issuer(&self, issuer: Box<dyn KeyIssuer>) {
        self.key_issuer.get_or_init(|| issuer);
    }

    /// Records that Vault has the named encryption keys.
    pub fn set_uses_vault(&self) {
        self.vault.get_or_init(|| ());
    }

    pub(crate) fn uses_vault(&self) -> bool {
        self.vault.get().is_some()
    }

    /// Returns the disks of this process, if it has several.
    pub(crate) fn disk_set(&self) -> Option<DiskSetStatus> {
        self.disk_set.get().map(|(_, source)| source())
    }

    /// Returns the disks of all nodes that have several. This process knows its own without SCM.
    pub(crate) fn all_disk_sets(&self, processes: Vec<ProcessInfo>) -> Option<DiskSetStatus> {
        let own = self.disk_set.get().map(|(address, _)| address);
        let others = processes.into_iter().filter(|process| Some(&process.address) != own);
        let sets = others.filter_map(|process| process.hardware.disk_set);
        self.disk_set().into_iter().chain(sets).reduce(|mut all, set| {
            all.disks += set.disks;
            all.metadata_dirs += set.metadata_dirs;
            all.unused.extend(set.unused);
            all.on_one_device.extend(set.on_one_device);
            all
        })
    }

    /// Returns this process's challenge, which signatures must contain.
    pub fn challenge(&self) -> &str {
        self.verifier.challenge()
    }

    pub(crate) fn backups(&self) -> Option<&Arc<dyn Backups>> {
        self.backups.get()
    }

    pub(crate) fn gateways(&self) -> Option<&Gateways> {
        self.gateways.get()
    }

    pub(crate) async fn om<C: OmCall>(&self, call: C) -> Result<C::Reply, ApiError> {
        call_om(&*self.om, call).await.map_err(ApiError::om)
    }

    /// Calls exactly one OM group.
    pub(crate) async fn om_of<C: OmCall>(&self, id: OmGroupId, call: C) -> ApiResult<C::Reply> {
        call_om(&*self.om.group(id), call).await.map_err(ApiError::om)
    }

    /// Returns all OM groups, beginning with group 0.
    pub(crate) async fn om_groups(&self) -> ApiResult<Vec<OmGroupInfo>> {
        self.om.refresh().await.map_err(ApiError::om)
    }

    /// Fails if there is no such OM group.
    pub(crate) async fn check_om_group(&self, id: OmGroupId) -> ApiResult<()> {
        let is_in = |groups: Vec<OmGroupInfo>| groups.iter().any(|group| group.id == id);
        if id.is_first() || is_in(self.om.known()) || is_in(self.om_groups().await?) {
            return Ok(());
        }
        Err(ApiError::NotFound(Reason::NoSuchOmGroup, format!("OM group {id}")))
    }

    /// Merges the responses of all OM groups, and also returns the groups that did not respond.
    /// Fails if group 0 does not.
    pub(crate) async fn om_partial<C: OmCall<Reply: Merge> + Clone>(
        &self,
        call: C,
    ) -> ApiResult<(C::Reply, Vec<OmGroupId>)> {
        let mut merged = self.om_of(OmGroupId::FIRST, call.clone()).await?;
        let mut further = self.om_groups().await?;
        further.retain(|group| group.record.is_founded && !group.id.is_first());
        let calls =
            further.iter().map(|it| timeout(GROUP_TIMEOUT, self.om_of(it.id, call.clone())));
        let answers = join_all(calls).await;

        let mut silent = Vec::new();
        for (group, answer) in further.iter().zip(answers) {
            match answer {
                Ok(Ok(answer)) => merged.merge(answer),
                _ => silent.push(group.id),
            }
        }
        Ok((merged, silent))
    }

    pub(crate) async fn scm<C: ScmCall>(&self, call: C) -> Result<C::Reply, ApiError> {
        call_scm(&*self.scm, call).await.map_err(ApiError::scm)
    }
}

/// Gives a call [`CALL_TIMEOUT`], and returns its error as text.
pub(crate) async fn with_timeout<T>(call: impl Future<Output = ApiResult<T>>) -> Result<T, String> {
    match timeout(CALL_TIMEOUT, call).await {
        Ok(outcome) => outcome.map_err(|error| error.to_string()),
        Err(_) => Err(format!("no response within {} s", CALL_TIMEOUT.as_secs())),
    }
}

/// Returns the number of entries on a page for a request's `max`.
pub(crate) fn page_size(max: Option<u32>) -> u32 {
    max.unwrap_or(PAGE_DEFAULT).clamp(1, PAGE_MAX)
}

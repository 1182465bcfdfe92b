//! Opens the gateway, after it has made the root user and the configured buckets known to OM.

use std::sync::Arc;
use std::time::Duration;

use admin::Readiness;
use anyhow::{Context, bail};
use client::failover::OmClient;
use client::service::{CallError, OmService, ScmService, call_om, call_scm};
use client::session::Session;
use gateway::{
    AccessLog, DatanodeList, EventOrigin, Gateway, GatewayConfig, KeyService, MinioMode,
};
use platform::open_files;
use platform::worker::{Progress, Spec, Worker};
use wire::names::BucketName;
use wire::om::{
    Authority, CreateBucket, KeyOrigin, NewBucketOptions, PutUser, Rejection, RetainAccessKeys,
    Secret, SignV2, SignedV2, UserId, UserInfo,
};
use wire::operator::{DatanodeInfo, GetGroup, ListDatanodes};
use wire::status::{Failure, Status};

use crate::config::Config;
use crate::identity::{ClusterIdentity, Credentials};
use crate::roles::Roles;
use crate::upgrade::Upgrade;
use crate::vault::Vault;

/// Time between two attempts to reach an OM that has no leader yet, and between two looks at its era.
const OM_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Waits until OM has a leader, then opens the gateway. `shared` has the settings that come from
/// other parts of the node, and not from its configuration.
pub(crate) async fn open_gateway(
    config: &Config,
    cluster: &ClusterIdentity,
    root: &Credentials,
    roles: &Roles,
    readiness: &Readiness,
    shared: GatewayConfig,
) -> anyhow::Result<Arc<Gateway>> {
    readiness.wait_for("a leader of the ozone manager");
    let session = open_session(roles).await?;

    readiness.wait_for("the upgrade of the metadata");
    Upgrade::new(config, roles.backups()).run().await;

    readiness.wait_for("the root user");
    match put_root_user(root_user(cluster), root, &*roles.om).await {
        Err(CallError::Failed(failure)) if failure.status == Status::DiskFull => {
            tracing::warn!(
                "the disk is full: keys that were changed in the configuration or removed from it \
                 stay as they were until a start with room"
            );
        }
        outcome => outcome.context("make the root user known")?,
    }
    create_buckets(config, cluster, &session).await?;
    crate::minio_targets::store(config, &root_user(cluster).id, &session).await?;
    session.close().await;
    // If kept, it would be renewed, although OM has just ended it.
    drop(session);

    readiness.wait_for("the gateway");
    let mut settings = GatewayConfig {
        minio: config.is_minio().then(|| MinioMode {
            root_access_key: root.access_key.clone(),
            root_secret_key: Secret(root.secret_key.clone()),
            datanodes: Arc::new(ScmDatanodes(roles.scm.clone())),
        }),
        first_account: Some(root_user(cluster).id),
        event_origin: event_origin(config, cluster),
        reserved_buckets: config.buckets.clone(),
        workers: roles.workers.clone(),
        ..gateway_config(config, roles, shared)?
    };
    let mut om: Arc<dyn OmService> = roles.om.clone();
    config.hooks.0.configure_gateway(&mut settings, &mut om);
    let gateway = Gateway::new(settings, om, roles.datanodes.clone());
    gateway.await.context("start the gateway")
}

/// The datanodes that SCM knows.
struct ScmDatanodes(Arc<dyn ScmService>);

impl std::fmt::Debug for ScmDatanodes {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("ScmDatanodes")
    }
}

#[async_trait::async_trait]
impl DatanodeList for ScmDatanodes {
    async fn list(&self) -> Result<Vec<DatanodeInfo>, CallError> {
        Ok(call_scm(&*self.0, ListDatanodes {}).await?)
    }
}

/// Returns what MinIO's records say about this server.
fn event_origin(config: &Config, cluster: &ClusterIdentity) -> EventOrigin {
    let has_region = config.minio_events.has_region || !config.is_minio();
    EventOrigin {
        region: if has_region { config.s3.region.clone() } else { String::new() },
        endpoint: config.console.s3_url.clone().unwrap_or_default(),
        deployment_id: cluster.id.0.to_string(),
    }
}

/// Opens a session with OM. Retries until enough nodes for a majority are up.
async fn open_session(roles: &Roles) -> anyhow::Result<Arc<Session>> {
    loop {
        match Session::open(roles.om.clone()).await {
            Ok(session) => return Ok(session),
            Err(CallError::Failed(failure))
                if matches!(
                    failure.status,
                    Status::Retry | Status::NotLeader | Status::Unknown
                ) =>
            {
                tracing::warn!(%failure, "waiting for the ozone manager");
                tokio::time::sleep(OM_RETRY_INTERVAL).await;
            }
            Err(error) => return Err(error).context("reach the ozone manager"),
        }
    }
}

/// Returns the root user, as `<Owner>` shows it.
pub(crate) fn root_user(cluster: &ClusterIdentity) -> UserInfo {
    // As long as AWS's canonical ids. It stays the same over restarts and differs between clusters.
    let id = format!("{0}{0}", cluster.id.0.simple());
    UserInfo { id: UserId(id), display_name: "root".to_owned(), email: None }
}

/// Registers the root user with OM, and drops all other keys that a configuration has given it.
async fn put_root_user(
    user: UserInfo,
    root: &Credentials,
    om: &dyn OmService,
) -> Result<(), CallError> {
    let put = PutUser {
        user,
        access_key: root.access_key.clone(),
        secret: Secret(root.secret_key.clone()),
        origin: KeyOrigin::Configuration,
    };
    call_om(om, put).await?;
    call_om(om, RetainAccessKeys { access_keys: vec![root.access_key.clone()] }).await
}

/// Registers the root user again after each recovery of a cluster whose gateway has kept running. The
/// recovered metadata may have a root key that was replaced since.
pub(crate) struct RootKeyKeeper {
    user: UserInfo,
    /// `None` once another gateway has replaced them.
    root: Option<Credentials>,
    /// What OM signs with the registered secret, and the floor of the era in which it last did.
    seen: Option<(SignedV2, u64)>,
}

impl RootKeyKeeper {
    pub(crate) fn new(cluster: &ClusterIdentity, root: &Credentials) -> Self {
        Self { user: root_user(cluster), root: Some(root.clone()), seen: None }
    }

    /// Returns whether it has registered the key again.
    async fn step(&mut self, om: &OmClient) -> Result<bool, CallError> {
        let Some(root) = &self.root else { return Ok(false) };
        let access_key = root.access_key.clone();
        let signed =
            match call_om(om, SignV2 { access_key, string_to_sign: String::new(), token: None })
                .await
            {
                Err(CallError::Rejected(_)) => None,
                signed => Some(signed?),
            };

        // The era is read second, so a recovery is never taken for another gateway's work.
        let floor = call_om(om, GetGroup {}).await?.recovery.era_floor;
        match (&mut self.seen, signed) {
            (Some((_, seen_floor)), _) if floor > *seen_floor => {
                put_root_user(self.user.clone(), root, om).await?;
                *seen_floor = floor;
                return Ok(true);
            }
            (Some((seen, _)), Some(signed)) if signed.signature == seen.signature => {}
            (None, Some(signed)) => self.seen = Some((signed, floor)),
            _ => self.root = None,
        }
        Ok(false)
    }
}

impl Worker for RootKeyKeeper {
    type Owner = OmClient;

    fn spec(&self, _: &OmClient) -> Spec {
        let essential = Some("a recovery would bring back an old root key");
        Spec { essential, is_quiet: true, ..Spec::new("root-key", "renewals", OM_RETRY_INTERVAL) }
    }

    async fn turn(&mut self, om: &Arc<OmClient>) -> Result<Progress, Failure> {
        // Status reports an OM that does not answer, and the next turn tries again.
        Ok(Progress::done(self.step(om).await.unwrap_or(false).into()))
    }
}

async fn create_buckets(
    config: &Config,
    cluster: &ClusterIdentity,
    session: &Session,
) -> anyhow::Result<()> {
    let owner = root_user(cluster);
    let documents = if config.is_minio() { gateway::minio_bucket_documents() } else { Vec::new() };
    for name in &config.buckets {
        let name = BucketName::new(name)?;
        let make = |context| CreateBucket {
            context,
            name: name.clone(),
            owner: owner.clone(),
            location: String::new(),
            authority: Authority::default(),
            options: NewBucketOptions { lock: None, documents: documents.clone() },
        };

        match session.command(make).await {
            Ok(_) => tracing::info!(bucket = %name, "created"),
            Err(CallError::Rejected(Rejection::BucketExists { owner: of })) if of == owner.id => {}
            // The gateway reserves these names, so the tenant had this one before it was configured.
            Err(CallError::Rejected(Rejection::BucketExists { .. })) => bail!(
                "bucket {name} of the configuration belongs to another account, which would \
                 receive what you upload to it. Configure another name"
            ),
            Err(CallError::Rejected(Rejection::Closed)) => {
                tracing::info!(bucket = %name, "the store is closed, so no bucket is created now");
            }
            Err(CallError::Failed(failure)) if failure.status == Status::DiskFull => {
                tracing::warn!(
                    bucket = %name,
                    "the disk is full: if this bucket does not exist yet, it is not made now"
                );
            }
            Err(error) => return Err(error).with_context(|| format!("create bucket {name}")),
        }
    }
    Ok(())
}

fn gateway_config(
    config: &Config,
    roles: &Roles,
    shared: GatewayConfig,
) -> anyhow::Result<GatewayConfig> {
    let s3 = &config.s3;
    // The other half of the open files is for disks, logs and other nodes.
    let connections_max = open_files::share(s3.connections_max, 2);
    if connections_max < s3.connections_max {
        tracing::warn!(
            "{connections_max} connections are served at once, not {} (s3.connections_max): the \
             process may open only {} files. Raise its hard limit (ulimit -Hn, or LimitNOFILE of \
             systemd) to twice the number of connections",
            s3.connections_max,
            open_files::limit()
        );
    }

    let access_log = match &s3.access_log {
        Some(directory) => Some(
            AccessLog::open(directory, s3.access_log_days, s3.access_log_size.0)
                .with_context(|| format!("s3.access_log: {}", directory.display()))?,
        ),
        None => None,
    };
    let vault = Vault::of(&config.vault)?;

    Ok(GatewayConfig {
        key_service: vault.map(|vault| Arc::new(vault) as Arc<dyn KeyService>),
        address: roles.address.clone(),
        region: s3.region.clone(),
        strict_region: s3.strict_region,
        sigv2_presign: s3.sigv2_presign,
        sigv2_header: s3.sigv2_header,
        new_buckets_open: s3.new_buckets_open,
        cors_origins: s3.cors_origins.clone(),
        single_replica_classes: config.single_replica_classes()?,
        customer_keys_without_tls: s3.customer_keys_without_tls,
        domains: s3.domains.clone(),
        website_domains: s3.website_domains.clone(),
        connections_max,
        trusted_proxies: config.trusted_proxies()?,
        body_memory_bytes: config.body_memory_bytes() as usize,
        slow_upload_bytes: (platform::memory::limit_bytes() / 8)
            .min(shared.slow_upload_bytes as u64) as usize,
        block_bytes: s3.block_size.0 as usize,
        shutdown_deadline: s3.shutdown_deadline.0,
        access_log,
        bucket_log_interval: s3.bucket_log_interval.0,
        witness: s3.witness,
        has_bucket_metrics: config.admin.has_bucket_metrics(),
        ..shared
    })
}

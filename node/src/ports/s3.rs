//! Opens the gateway, after registering the root user and the configured buckets in OM.

use std::sync::Arc;
use std::time::Duration;

use admin::Readiness;
use anyhow::{Context, bail};
use futures_util::future::BoxFuture;
use gateway::{AccessLog, DatanodeList, EventOrigin, Gateway, GatewayConfig, MinioMode};
use platform::open_files;
use rpc::router::OmRouter;
use rpc::service::{CallError, OmService, ScmService, call_scm};
use rpc::session::Session;
use wire::cluster_key::ClusterKey;
use wire::names::BucketName;
use wire::om::{Authority, CreateBucket, NewBucketOptions, Rejection, UserId, UserInfo};
use wire::scm::operator::{DatanodeInfo, ListDatanodes};
use wire::status::Status;

use crate::config::Config;
use crate::recovery::upgrade::Upgrade;
use crate::roles::Roles;
use crate::supervisor::root_key::RootKeySync;

/// Time between two attempts to reach an OM that has no leader yet.
const OM_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Waits until OM has a leader, then opens the gateway. `shared` has the settings that come from
/// other parts of the node, and not from its configuration.
pub(crate) async fn open_gateway(
    config: &Config,
    cluster: &ClusterKey,
    root: &RootKeySync,
    roles: &Roles,
    readiness: &Readiness,
    shared: GatewayConfig,
) -> anyhow::Result<Arc<Gateway>> {
    // OM can lose its leader at any step. All steps can be repeated.
    loop {
        readiness.wait_for("a leader of the ozone manager");
        match try_open(config, cluster, root, roles, readiness, shared.clone()).await {
            Err(error) if is_transient(&error) => {
                tracing::warn!(failure = format!("{error:#}"), "waiting for the ozone manager");
                tokio::time::sleep(OM_RETRY_INTERVAL).await;
            }
            outcome => return outcome,
        }
    }
}

fn is_transient(error: &anyhow::Error) -> bool {
    let Some(CallError::Failed(failure)) = error.downcast_ref() else { return false };
    matches!(failure.status, Status::Retry | Status::NotLeader | Status::Unknown)
}

async fn try_open(
    config: &Config,
    cluster: &ClusterKey,
    root: &RootKeySync,
    roles: &Roles,
    readiness: &Readiness,
    shared: GatewayConfig,
) -> anyhow::Result<Arc<Gateway>> {
    let session = Session::open(roles.om.clone()).await.context("reach the ozone manager")?;

    readiness.wait_for("the upgrade of the metadata");
    Upgrade::new(config, roles.backups()).run().await;

    readiness.wait_for("the root user");
    match root.sync().await.map(drop) {
        Err(CallError::Failed(failure)) if failure.status == Status::DiskFull => {
            tracing::warn!(
                "the disk is full: keys that were changed in the configuration or removed from it \
                 remain unchanged until a start with free space"
            );
        }
        outcome => outcome.context("register the root user")?,
    }
    create_buckets(config, cluster, &roles.om, &session).await?;
    super::minio_targets::store(config, &root_user(cluster).id, &session).await?;
    session.close().await;
    // Drop this temporary OM session, or it would keep being renewed after OM has ended it.
    drop(session);

    readiness.wait_for("the gateway");
    let mut settings = GatewayConfig {
        minio: config.is_minio().then(|| MinioMode {
            root: root.shared(),
            datanodes: Arc::new(ScmDatanodes(roles.scm.clone())),
        }),
        first_account: Some(root_user(cluster).id),
        cluster_key: Some(cluster.clone()),
        event_origin: event_origin(config, cluster),
        reserved_buckets: config.buckets.clone(),
        workers: roles.workers.clone(),
        ..gateway_config(config, shared)?
    };
    let mut om: Arc<dyn OmService> = roles.om.clone();
    config.hooks.0.configure_gateway(&mut settings, &mut om);
    let gateway = Gateway::new(settings, om, roles.datanodes.clone());
    gateway.await.context("start the gateway")
}

struct ScmDatanodes(Arc<dyn ScmService>);

impl std::fmt::Debug for ScmDatanodes {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("ScmDatanodes")
    }
}

impl DatanodeList for ScmDatanodes {
    fn list(&self) -> BoxFuture<'_, Result<Vec<DatanodeInfo>, CallError>> {
        Box::pin(async move { Ok(call_scm(&*self.0, ListDatanodes {}).await?) })
    }
}

/// Gives the S3 port the same answers about maintenance as the admin port.
#[derive(Debug)]
pub(crate) struct SharedStopCheck(pub(crate) Arc<admin::StopCheck>);

impl gateway::StopCheck for SharedStopCheck {
    fn may_stop(&self) -> BoxFuture<'_, bool> {
        Box::pin(self.0.may_stop())
    }
}

/// Returns the fields that describe this server in MinIO-format event records.
fn event_origin(config: &Config, cluster: &ClusterKey) -> EventOrigin {
    let has_region = config.minio_events.has_region || !config.is_minio();
    EventOrigin {
        region: if has_region { config.s3.region.clone() } else { String::new() },
        endpoint: config.console.s3_url.clone().unwrap_or_default(),
        deployment_id: cluster.id.0.to_string(),
    }
}

/// Returns the root user, as `<Owner>` shows it.
pub(crate) fn root_user(cluster: &ClusterKey) -> UserInfo {
    // The id has the length of an AWS canonical user id, is stable, and differs between clusters.
    let id = format!("{0}{0}", cluster.id.0.simple());
    UserInfo { id: UserId(id), display_name: "root".to_owned(), email: None }
}

async fn create_buckets(
    config: &Config,
    cluster: &ClusterKey,
    om: &OmRouter,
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
            options: NewBucketOptions { schedule: None, lock: None, documents: documents.clone() },
        };

        match session.command(make).await {
            Ok(_) => tracing::info!(bucket = %name, "created"),
            Err(CallError::Rejected(Rejection::BucketExists { owner: of })) if of == owner.id => {}
            // The gateway reserves these names, so the other account had this one first.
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
                    "the disk is full: if this bucket does not exist yet, it is not created now"
                );
            }
            // Startup must depend only on group 0.
            Err(CallError::Failed(failure)) if om.refresh().await.is_ok_and(|it| it.len() > 1) => {
                tracing::warn!(
                    bucket = %name,
                    %failure,
                    "an OM group did not respond: if this bucket does not exist yet, it is not \
                     created now"
                );
            }
            Err(error) => return Err(error).with_context(|| format!("create bucket {name}")),
        }
    }
    Ok(())
}

fn gateway_config(config: &Config, shared: GatewayConfig) -> anyhow::Result<GatewayConfig> {
    let s3 = &config.s3;
    // The other half of the open files is for disks, logs and other nodes.
    let connections_max = open_files::share(s3.connections_max, 2);
    if connections_max < s3.connections_max {
        tracing::warn!(
            "{connections_max} concurrent connections are served instead of {} \
             (s3.connections_max): the process may open only {} files. Raise its hard limit \
             (ulimit -Hn, or LimitNOFILE of systemd) to twice the number of connections",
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

    Ok(GatewayConfig {
        address: config.advertise.clone(),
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
        has_root_access: config.node.root_access,
        idle_timeout: s3.idle_timeout.0,
        header_timeout: s3.header_timeout.0,
        body_rate_window: match s3.idle_timeout.0 > shared.idle_timeout {
            true => s3.idle_timeout.0,
            false => shared.body_rate_window,
        },
        shutdown_deadline: s3.shutdown_deadline.0,
        access_log,
        bucket_log_interval: s3.bucket_log_interval.0,
        witness: s3.witness,
        has_bucket_metrics: config.admin.has_bucket_metrics(),
        ..shared
    })
}

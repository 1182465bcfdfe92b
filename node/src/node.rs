//! A node's lifecycle: starts the roles in order, and stops callers before the services they call.
//!
//! ```text
//! start:     disks discovered -> credentials -> listeners bound -> roles opened -> admin API
//! ready:     datanode registered -> OM has a leader -> upgrade -> root user -> buckets -> gateway
//! shutdown:  gateway drains requests -> OM -> datanodes -> SCM -> admin port
//! ```
//!
//! The roles are OM, SCM, the datanodes and the gateway. The `upgrade` step converts an older
//! store, and `buckets` creates the buckets that the configuration lists.
//!
//! To import a MinIO volume, the caller inserts [`Node::open_for_import`] between start and ready.
//!
//! Invariant: the admin port responds to health checks before the roles open, but reports ready
//! only when startup is complete.

use std::io;
use std::sync::{Arc, Weak};

use admin::{AlertLog, Readiness, StopCheck};
use anyhow::{Context, anyhow};
use futures_util::future::LocalBoxFuture;
use gateway::{ConsoleLocation, Gateway, GatewayConfig};
use http_client::Dial;
use platform::machine::Machine;
use platform::memory;
use platform::net::Listener;
use platform::task::{self, AbortOnDropHandle, JoinHandle};
use platform::worker::{self, Workers};
use rpc::http::{Throttle, serve_admin};
use tokio_util::sync::{CancellationToken, DropGuard};
use wire::cluster_key::ClusterKey;
use wire::storage::domain::NodeUrls;

use crate::cluster::join::{Sponsor, common_settings};
use crate::config::{Config, Role};
use crate::disks::discovery::discover;
use crate::error::SetupError;
use crate::identity::credentials::RootKeyFile;
use crate::identity::endpoints::Endpoints;
use crate::identity::rotation::NodeKeys;
use crate::identity::tls::Certificates;
use crate::identity::{Credentials, CredentialsOrigin, NodeIdentity};
use crate::ports::admin::{self as admin_port, AdminApi};
use crate::ports::admin_keys::AdminKeys;
use crate::ports::console::{self, LocalGateway, SpaceHistory};
use crate::ports::importing::LivenessPorts;
use crate::ports::listeners::{Listeners, scheme};
use crate::ports::s3;
use crate::ports::vault::Vault;
use crate::ports::vault_token::TokenRenewal;
use crate::ports::web_identity::WebIdentity;
use crate::recovery::backup::LocalBackups;
use crate::recovery::backup_schedule::BackupSchedule;
use crate::recovery::recover::continue_without_other_disk;
use crate::recovery::upgrade::Upgrade;
use crate::roles::{RoleContext, Roles};
use crate::supervisor::alerts::Alerts;
use crate::supervisor::root_key::RootKeySync;

/// A boxed lifecycle step. An `async fn` is compiled in the crate that awaits it, together with all
/// the tasks that it spawns. Boxing keeps that code in this crate, at its optimization level.
type Step<'a, T> = LocalBoxFuture<'a, anyhow::Result<T>>;

/// The task that serves a port.
type ServerTask = JoinHandle<io::Result<()>>;

/// A running node. Dropping it closes its ports, but only [`Node::shutdown`] stops it cleanly.
///
/// A `Machine` can run only one node, because the node installs its metrics recorder.
pub struct Node {
    machine: Machine,
    config: Config,
    keys: Arc<NodeKeys>,
    root: RootKeySync,
    root_origin: CredentialsOrigin,
    endpoints: Endpoints,
    certificates: Certificates,
    readiness: Readiness,
    stop_check: Arc<StopCheck>,
    /// Counts wrong signatures for S3 and the admin API together.
    throttle: Arc<Throttle>,
    web_identity: Arc<WebIdentity>,
    roles: Roles,
    gateway: Arc<LocalGateway>,
    /// The S3 port, until the gateway takes it.
    s3_listener: Option<Listener>,
    s3_task: Option<ServerTask>,
    /// Answers on the S3 port during an import.
    liveness: Option<LivenessPorts>,
    /// The gateway during an import, when neither the S3 port nor the console can reach it.
    import_gateway: Option<Arc<Gateway>>,
    api: AdminApi,
    api_context: Weak<admin::AdminContext>,
    console_task: Option<ServerTask>,
    console_location: Option<ConsoleLocation>,
    admin_task: ServerTask,
    workers: Vec<JoinHandle<()>>,
    backups: Arc<LocalBackups>,
    backup_schedule: Option<JoinHandle<()>>,
    /// The background task that upgrades an old store, including the groups that no gateway waits
    /// for.
    upgrade: Option<AbortOnDropHandle<()>>,
    /// Admits joining nodes until it is dropped.
    _sponsor: Option<Arc<Sponsor>>,
    /// Closes the ports of S3 and the console.
    draining: CancellationToken,
    /// Closes all ports when it is dropped.
    stop_guard: DropGuard,
}

impl Node {
    /// Binds the ports and opens the node's roles, such as OM, SCM and the datanodes. It does not
    /// wait for other nodes; [`Node::ready`] does.
    ///
    /// `identity` is the result of [`crate::join::prepare`]. `machine` is the real or simulated
    /// machine that provides disks, connections, threads and metrics.
    ///
    /// # Errors
    ///
    /// The error contains [`SetupError`] if the configuration or a directory is at fault.
    pub fn start(config: Config, identity: NodeIdentity, machine: Machine) -> Step<'static, Self> {
        Box::pin(machine.run(Self::open(config, identity.into())))
    }

    async fn open(mut config: Config, identity: Arc<NodeIdentity>) -> anyhow::Result<Self> {
        config.check_files().context(SetupError)?;
        let is_alone = identity.is_alone();
        if is_alone && !config.has_role(Role::Om) {
            let why =
                "node.roles omits om or scm, which is allowed only for a node that joins a cluster";
            return Err(anyhow!(why).context(SetupError));
        }

        let continue_alone =
            async |config: &Config| continue_without_other_disk(config, identity.clone()).await;
        let mut found =
            discover(&mut config, &identity, continue_alone).await.context(SetupError)?;
        if let Some(takeover) = crate::recovery::divergence::Takeover::pending(&found.0).await {
            // The recovery locks the disks itself.
            drop(found);
            Box::pin(takeover.run(&config, &identity)).await;
            found = discover(&mut config, &identity, continue_alone).await.context(SetupError)?;
        }
        let (discovered, cluster) = found;
        config.buckets.extend(config.directory_buckets());
        let cluster_key = cluster.key().context(SetupError)?;
        let (root, root_key_purpose, root_origin) =
            RootKeyFile::establish(&config, &cluster_key, is_alone, discovered.has_replicas())
                .context(SetupError)?;

        let web_identity = WebIdentity::open(&config).context(SetupError)?;
        let single_sign_on = web_identity.single_sign_on(&config.console).context(SetupError)?;
        let certificates = Certificates::open(&config, &identity)?;
        let keys = NodeKeys::new(cluster, identity.clone(), certificates.clone())?;
        let listeners = Listeners::bind(&config).await?;
        let endpoints = listeners.endpoints(&config, &certificates, &identity)?;
        let console_location = listeners.console_location(&config, &certificates)?;

        let workers = Workers::supervised();
        let metrics = admin_port::start_metrics(&config, certificates.clone(), &workers)?;
        certificates.watch(&workers);
        memory::start_trimming(&workers);

        let stopping = CancellationToken::new();
        let draining = stopping.child_token();
        let stop_guard = stopping.clone().drop_guard();

        // Opening the roles may take long, so the admin port and the console start first.
        let readiness = Readiness::waiting("the roles of this process");
        let stop_check = StopCheck::new(config.advertise.clone());
        let api = AdminApi::default();
        api.set_importing(config.is_importing);
        let s3_during_import = listeners.s3.as_ref().filter(|_| config.is_importing);
        let liveness = s3_during_import
            .map(|listener| LivenessPorts::sharing(listener, certificates.s3.clone()))
            .transpose()?;
        let admin_task = task::spawn(serve_admin(
            listeners.admin,
            certificates.admin.clone(),
            admin_port::router(
                &config,
                readiness.clone(),
                metrics.clone(),
                stop_check.clone(),
                api.clone(),
            )?,
            stopping.clone().cancelled_owned(),
        ));

        let gateway = Arc::new(LocalGateway::default());
        let proxies = config.trusted_proxies()?;
        let s3_address = listeners.s3.as_ref().map(Listener::local_addr).transpose()?;
        let console_task = s3_address.zip(listeners.console).map(|(s3_address, listener)| {
            let settings = web_console::ConsoleSettings {
                region: config.s3.region.clone(),
                s3_url: config.console.s3_url.clone(),
                s3_scheme: scheme(&certificates.s3),
                s3_port: s3_address.port(),
                is_secure: certificates.console.is_some(),
                single_sign_on,
            };

            let router = console::router(settings, gateway.clone(), api.clone(), proxies);
            let closed = draining.clone().cancelled_owned();
            task::spawn(serve_admin(listener, certificates.console.clone(), router, closed))
        });

        let alert_log = Arc::new(AlertLog::default());
        let urls =
            (config.advertise.is_some() && config.has_role(Role::Gateway)).then(|| NodeUrls {
                s3: config.public_url(&endpoints.s3, false),
                admin: config.public_url(&endpoints.admin, true),
            });
        let context = RoleContext {
            config: &config,
            keys: &keys,
            certificates: &certificates,
            alert_log: alert_log.clone(),
            workers,
            readiness: &readiness,
            urls,
        };
        let roles = Roles::start(context, discovered, gateway.clone(), &stopping).await?;

        let root =
            RootKeySync::new(roles.om.clone(), s3::root_user(&keys.key), root, root_key_purpose);
        let sponsor = certificates.internal.as_ref().map(|tls| {
            let sponsor = Arc::new(Sponsor {
                settings: common_settings(&config),
                keys: keys.clone(),
                root: root.shared(),
                om: roles.om.clone(),
                scm: roles.scm.clone(),
            });
            tls.admit_anonymous_clients(sponsor.handler());
            sponsor
        });

        let mut node = Self {
            machine: Machine::current(),
            config,
            keys,
            root,
            root_origin,
            endpoints,
            certificates,
            readiness,
            stop_check,
            throttle: Arc::default(),
            web_identity,
            backups: Arc::new(roles.backups()),
            backup_schedule: None,
            upgrade: None,
            _sponsor: sponsor,
            roles,
            gateway,
            s3_listener: listeners.s3,
            s3_task: None,
            liveness,
            import_gateway: None,
            api: api.clone(),
            api_context: Weak::new(),
            console_task,
            console_location,
            admin_task,
            workers: Vec::new(),
            draining,
            stop_guard,
        };
        let admin_context = node.admin_context()?;
        node.api_context = Arc::downgrade(&admin_context);
        admin_context.set_alert_log(alert_log.clone());
        node.stop_check.set_context(&admin_context);
        metrics.set_context(admin_context.clone());
        if node.config.has_role(Role::Om) {
            let (roles, source) = (&node.roles, node.config.display_name());
            let alerts = Alerts::new(roles.om.clone(), admin_context.clone(), alert_log, source);
            node.workers.push(roles.workers.start(&roles.supervisor, alerts));
        }
        if node.config.has_role(Role::Admin) {
            api.set(admin::api_router(admin_context));
        }
        Ok(node)
    }

    /// Waits until the store accepts writes, and returns a connector to its S3 for this process
    /// only. Clients stay locked out until [`Node::ready`]. Needs [`Config::is_importing`].
    ///
    /// # Errors
    /// If the store cannot be opened, or the node has no gateway.
    pub fn open_for_import(&mut self) -> Step<'_, Arc<dyn Dial>> {
        Box::pin(self.machine.clone().run(async move {
            let gateway = self.open_gateway().await?.context("node.roles omits gateway")?;
            self.readiness.wait_for("the import of MinIO's data");
            Ok(self.import_gateway.insert(gateway).in_process_dial())
        }))
    }

    /// Returns a connector to this node's S3 for this process. `None` until S3 is served.
    pub fn in_process_dial(&self) -> Option<Arc<dyn Dial>> {
        self.gateway.get().map(|gateway| gateway.in_process_dial())
    }

    /// Sets how the status measures the space that MinIO's files take.
    pub fn set_minio_usage(&self, usage: admin::MinioUsage) {
        if let Some(context) = self.api_context.upgrade() {
            context.set_minio_usage(usage);
        }
    }

    /// Waits until the roles have joined the cluster, then starts serving S3.
    ///
    /// The wait for other nodes is unbounded. The caller may drop the future and shut down.
    pub async fn ready(&mut self) -> anyhow::Result<()> {
        self.ready_after(async |_| Ok(())).await
    }

    /// Like [`Node::ready`], but runs `last_step` before the node reports that it is ready. S3 and
    /// the admin API already respond during that step.
    pub async fn ready_after(
        &mut self,
        last_step: impl AsyncFnOnce(&Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let (machine, evicted) = (self.machine.clone(), self.evicted());
        let steps = async {
            self.open_s3_boxed().await?;
            last_step(self).await?;
            let files = &self.roles.supervisor.node.files;
            files.set("endpoints.json", serde_json::to_value(&self.endpoints)?).await;
            self.readiness.set_ready();
            Ok(())
        };
        tokio::select! {
            biased;
            error = evicted => Err(error),
            outcome = machine.run(steps) => outcome,
        }
    }

    /// Resolves when the node must be shut down, because it was removed from its cluster or another
    /// process has its identity. The error contains [`crate::Evicted`] and [`SetupError`].
    pub fn evicted(&self) -> LocalBoxFuture<'static, anyhow::Error> {
        let identity = self.keys.node.clone();
        Box::pin(async move { anyhow::Error::new(identity.evicted().await).context(SetupError) })
    }

    fn open_s3_boxed(&mut self) -> Step<'_, ()> {
        Box::pin(self.open_s3())
    }

    /// Waits for the roles, then opens the gateway if the node has one. It does not serve yet.
    async fn open_gateway(&mut self) -> anyhow::Result<Option<Arc<Gateway>>> {
        let Self { config, keys, root, roles, readiness, .. } = self;
        roles.supervisor.wait_ready(readiness).await.context(SetupError)?;
        if self.s3_listener.is_none() {
            return Ok(None);
        }

        let vault = Vault::of(&config.vault)?.map(Arc::new);
        self.workers.extend(vault.iter().map(|it| roles.workers.start(it, TokenRenewal::new())));
        let shared = GatewayConfig {
            key_service: vault.map(|vault| vault as _),
            throttle: self.throttle.clone(),
            web_tokens: Some(self.web_identity.clone()),
            console: self.console_location.clone(),
            stop_check: Some(Arc::new(s3::SharedStopCheck(self.stop_check.clone()))),
            ..GatewayConfig::default()
        };
        s3::open_gateway(config, &keys.key, root, roles, readiness, shared).await.map(Some)
    }

    async fn open_s3(&mut self) -> anyhow::Result<()> {
        let gateway = match self.import_gateway.take() {
            Some(gateway) => Some(gateway),
            None => self.open_gateway().await?,
        };
        if let Some(liveness) = self.liveness.take() {
            liveness.close().await;
        }
        self.api.set_importing(false);

        let Self { config, keys, root, roles, readiness, draining, .. } = self;
        let cluster = &keys.key;
        if let Some(gateway) = gateway {
            self.gateway.set(&gateway);
            let history = SpaceHistory(roles.scm.clone());
            self.workers.push(roles.workers.start(&self.gateway, history));

            let tls = self.certificates.s3.clone();
            let serve = |listener| task::spawn(gateway.serve(listener, tls, draining.clone()));
            self.s3_task = self.s3_listener.take().map(serve);
        }
        if config.groups().count() > 0 {
            let upgrade = Upgrade::new(config, roles.backups()).run_for_all_groups();
            self.upgrade = Some(AbortOnDropHandle::new(task::spawn(upgrade)));
        }

        if config.advertise.is_some() {
            // A node must start on a full disk. The worker retries, and reports the failure.
            _ = root.save(&roles.supervisor.node).await;
            self.workers.push(roles.workers.start(&roles.supervisor.node, root.clone()));
        }
        let given = Credentials::given(|name| config.credential_variable(name))?;
        if given.is_some_and(|given| given != root.credentials()) {
            tracing::warn!(
                "the cluster has other root credentials than this node's environment, which is \
                 ignored. To change them, set a password that root has not had before"
            );
        }

        let schedule = BackupSchedule::of(config, cluster.id);
        self.backup_schedule = schedule.map(|worker| roles.workers.start(&self.backups, worker));
        readiness.wait_for("the last step of the start, such as provisioning");
        Ok(())
    }

    /// Returns the configuration. With several disks, its data directory is one that has the key.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the fault tolerance and the usable space, in the words of `status`.
    pub fn summary(&self) -> Step<'_, String> {
        Box::pin(async { Ok(self.admin_context()?.summary().await) })
    }

    /// Returns whether the store admits only the root user after a recovery. Returns false if OM
    /// does not respond.
    pub async fn is_closed(&self) -> bool {
        let status = rpc::service::call_om(
            &**self.roles.om.first(),
            wire::storage::reconcile::GetReconciliation {},
        );
        status.await.is_ok_and(|status| status.is_closed)
    }

    /// Returns what the node waits for before it can serve, or `None` if it can.
    pub fn awaited(&self) -> Option<String> {
        self.readiness.awaited()
    }

    /// Returns the URLs at which the node listens.
    pub fn endpoints(&self) -> &Endpoints {
        &self.endpoints
    }

    /// Returns the root user's credentials, and where they came from.
    pub fn root_credentials(&self) -> (Credentials, CredentialsOrigin) {
        (self.root.credentials(), self.root_origin)
    }

    /// Returns the node's permanent id. A single server has none.
    pub fn id(&self) -> Option<wire::ids::NodeId> {
        self.keys.node.id()
    }

    /// Returns the cluster key. The handle follows rotations.
    pub fn cluster_key(&self) -> ClusterKey {
        self.keys.key.clone()
    }

    /// Returns a handle with which any task can reload the node's certificates.
    pub fn certificates(&self) -> Certificates {
        self.certificates.clone()
    }

    /// Finishes open requests, flushes and stops the roles, and closes the ports.
    pub fn shutdown(self) -> Step<'static, ()> {
        Box::pin(self.machine.clone().run(self.stop()))
    }

    async fn stop(self) -> anyhow::Result<()> {
        self.readiness.wait_for("nothing: the server is stopping");
        self.draining.cancel();
        drop((self.upgrade, self.liveness, self.import_gateway));
        worker::stop(self.workers.into_iter().chain(self.backup_schedule).collect()).await;
        if let Some(task) = self.s3_task {
            task.await.context("gateway task")?.context("serve S3")?;
        }
        if let Some(task) = self.console_task {
            task.await.context("console task")?.context("serve the console")?;
        }

        self.roles.supervisor.stop().await;

        drop(self.stop_guard);
        self.admin_task.await.context("operators' task")?.context("serve the operators' port")
    }

    fn admin_context(&self) -> anyhow::Result<Arc<admin::AdminContext>> {
        let Self { config, keys, root, roles, throttle, gateway, .. } = self;
        let issuer = AdminKeys { keys: keys.clone(), root: root.clone() };
        let root = admin::RootCredentials {
            key: root.shared(),
            region: config.s3.region.clone(),
            throttle: throttle.clone(),
        };
        let key = keys.key.clone();
        let owner = s3::root_user(&key).id;

        let operators = admin::AdminContext::new(
            roles.om.clone(),
            roles.scm.clone(),
            key.clone(),
            Some(root),
            owner,
            config.admin.disk_full_percent,
        );
        if !config.node.root_access {
            operators.disable_root();
        }
        if config.is_minio() {
            operators.set_policy_dialect(wire::om::PolicyDialect::Minio);
        }
        operators.set_test_event_sender(|target| Box::pin(gateway::send_test_event(target)));
        if config.vault.address.is_some() {
            operators.set_uses_vault();
        }
        operators.set_nodes(Box::new(roles.nodes()));
        if let Some(address) = config.advertise.clone() {
            operators.set_token_issuer(admin::TokenIssuer { key, address });
        }
        operators.set_key_issuer(Box::new(issuer));
        operators.set_backups(self.backups.clone());
        operators.set_gateways(roles.gateways(gateway.clone()));
        if roles.supervisor.disk_status().is_some() {
            let disks = roles.supervisor.node.disks.clone();
            operators.set_disk_set(config.advertise.clone(), Box::new(move || disks.status()));
        }
        Ok(operators)
    }
}

//! `ferrozone server`: starts the roles in order, says where they listen, and stops callers before
//! those they call.
//!
//! ```text
//!   configuration -> identity (cluster, root credentials) -> listeners bound -> roles of this process (roles.rs)
//!     -> their part in the cluster -> users -> gateway -> buckets -> ready
//!   signal: gateway finishes requests -> OM -> datanode -> SCM   (each flushes; a second signal ends at once)
//!   SIGHUP: every listener reads its certificate again
//! ```
//!
//! Invariants:
//! * The operators' port answers from the first moment. It reports ready only when this process has
//!   started fully.
//! * Secrets are printed once, when they are generated, and never logged.
//!
//! Not here: what the roles do.

use std::io::{IsTerminal, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use admin::Readiness;
use anyhow::{Context, bail};
use axum::extract::ConnectInfo;
use clap::Args;
use client::http::tls::{Tls, TlsFiles};
use client::http::{self, Sender, Throttle};
use client::service::CallError;
use client::session::Session;
use gateway::{AccessLog, Gateway, GatewayConfig, KeyService, TrustedProxies};
use platform::disk::{LOST_AND_FOUND, close_to_others, make_private};
use platform::{memory, open_files};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use wire::cluster_key::ClusterKey;
use wire::names::BucketName;
use wire::om::{
    Authority, CreateBucket, KeyOrigin, PutUser, Rejection, RetainAccessKeys, Secret, UserId,
    UserInfo,
};
use wire::status::Status;

use crate::config::Config;
use crate::console::{self, OwnGateway};
use crate::data_dir::DataDirArgs;
use crate::env::Endpoints;
use crate::foreign_data;
use crate::identity::{Cluster, Credentials, Origin, write_if_room};
use crate::lived;
use crate::notify;
use crate::roles::Roles;
use crate::topology::Role;
use crate::vault::Vault;

/// Maximum number of threads for blocking work, such as disk access. Each thread costs its stack.
const BLOCKING_THREADS_MAX: usize = 128;

/// Where the console of a single server is, if the port is free.
const CONSOLE_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 9003);

/// Time between two attempts to reach an OM that has no leader yet.
const OM_WAIT: Duration = Duration::from_secs(1);

/// Arguments of `ferrozone server`.
#[derive(Debug, Args)]
pub(crate) struct ServerArgs {
    #[command(flatten)]
    data_dir: DataDirArgs,
    /// TOML file of documented keys (docs/configuration.md).
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Address where S3 is served; port 0 picks a free port [default: 127.0.0.1:9000].
    #[arg(long, value_name = "HOST:PORT")]
    s3_addr: Option<SocketAddr>,
    /// Address where health, metrics and the admin API are served [default: 127.0.0.1:9001].
    #[arg(long, value_name = "HOST:PORT")]
    admin_addr: Option<SocketAddr>,
    /// Address where the web console is served [default: 127.0.0.1:9003, or a free port if that one
    /// is taken].
    #[arg(long, value_name = "HOST:PORT")]
    console_addr: Option<SocketAddr>,
    /// Buckets to create, owned by the root user.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', env = "FERROZONE_BUCKETS")]
    buckets: Vec<String>,
}

/// A configuration or data directory that cannot be used. The process exits with code 78.
#[derive(Debug, thiserror::Error)]
#[error("cannot start")]
pub(crate) struct Unusable;

/// Runs the server until a signal stops it.
pub(crate) fn run(args: ServerArgs) -> anyhow::Result<ExitCode> {
    let config = configure(&args).context(Unusable)?;
    start_logging(&config)?;
    prepare_data_dir(&config).context(Unusable)?;
    raise_open_files();
    memory::give_back_freed().context("start a thread")?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .thread_name("ferrozone")
        .build()
        .context("start the runtime")?;
    let outcome = runtime.block_on(serve(config));
    // Background work that is still running has nothing durable to finish.
    runtime.shutdown_timeout(Duration::from_secs(1));
    outcome.map(|()| ExitCode::SUCCESS)
}

fn configure(args: &ServerArgs) -> anyhow::Result<Config> {
    let mut config = Config::load(args.config.as_deref(), std::env::vars())?;
    if let Some(data_dir) = args.data_dir.given() {
        config.data_dir = data_dir.to_owned();
    }
    if let Some(address) = args.s3_addr {
        config.s3.address = address;
    }
    if let Some(address) = args.admin_addr {
        config.admin.address = address;
    }
    if args.console_addr.is_some() {
        config.console.address = args.console_addr;
    }
    config.buckets.extend(args.buckets.iter().filter(|name| !name.is_empty()).cloned());
    for name in &config.buckets {
        BucketName::new(name)?;
    }
    config.check_files()?;
    Ok(config)
}

/// Creates the data directory and closes it to other users, unless it belongs to another store.
fn prepare_data_dir(config: &Config) -> anyhow::Result<()> {
    foreign_data::check(config)?;

    let made =
        make_private(&config.data_dir).and_then(|()| close_to_others(&config.data_dir, is_ours));
    made.with_context(|| {
        format!(
            "create data directory {}; the server runs as uid {}, which must be allowed to write \
             there",
            config.data_dir.display(),
            rustix::process::getuid().as_raw()
        )
    })
}

/// Returns whether a server creates an entry of this name in its data directory. A directory that
/// holds anything else, such as a home directory, is not closed to other users; only what the
/// server creates in it is.
fn is_ours(entry: &std::fs::DirEntry) -> bool {
    const DIRECTORIES: &[&str] = &["om", "scm", "disk1", LOST_AND_FOUND];
    const FILES: &[&str] = &["cluster", "credentials", "contacts", "endpoints", "lived"];
    let name = entry.file_name();
    let path = Path::new(&name);
    let is_file = |stem: &&str| path.file_stem() == Some(stem.as_ref());
    DIRECTORIES.iter().any(|known| name == *known) || FILES.iter().any(is_file)
}

fn start_logging(config: &Config) -> anyhow::Result<()> {
    let given = std::env::var("RUST_LOG").or_else(|_| std::env::var("FERROZONE_LOG"));
    let filter = given.unwrap_or_else(|_| config.log.clone());
    // rustls warns of every client that names the server by its address, which is no fault. A
    // filter for it that is given counts.
    let filter = tracing_subscriber::EnvFilter::try_new(format!("rustls=error,{filter}"))
        .with_context(|| format!("log filter {filter:?}"))
        .context(Unusable)?;
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal())
        // If the log cannot be written, this option would report that to the same place, and panic.
        .log_internal_errors(false)
        .init();
    Ok(())
}

/// Raises the limit of open files. This must come before anything takes a share of it.
fn raise_open_files() {
    let (before, now) = open_files::raise_limit();
    tracing::info!(before, now, "set the limit of open files");
}

async fn serve(config: Config) -> anyhow::Result<()> {
    let mut stop = Stop::listen()?;
    // Without a listener, SIGHUP would end a server that has no certificates.
    on_hangup(|| {
        tracing::info!("received SIGHUP, which reloads certificates but not the configuration")
    })?;
    lived::check(&config).context(Unusable)?;
    let cluster = Cluster::establish(&config).context(Unusable)?;
    let (root, origin) =
        Credentials::establish(&config.credentials_file(), |name| std::env::var(name).ok())
            .context(Unusable)?;
    let s3_tls = tls_of(&config.s3.certificate, &config.s3.key, None)?;
    let admin_tls = tls_of(&config.admin.certificate, &config.admin.key, None)?;
    let s3_listener = match config.has_role(Role::Gateway) {
        true => Some(bind("s3.address", config.s3.address).await?),
        false => None,
    };
    let admin_listener = bind("admin.address", config.admin.address).await?;
    let console_tls = tls_of(&config.console.certificate, &config.console.key, None)?;
    let console_listener = bind_console(&config).await?;
    let s3_address = s3_listener.as_ref().map(TcpListener::local_addr).transpose()?;
    let console_address = console_listener.as_ref().map(TcpListener::local_addr).transpose()?;
    let endpoints = Endpoints {
        s3: s3_address
            .map(|address| format!("{}://{address}", scheme(&s3_tls)))
            .unwrap_or_default(),
        admin: format!("{}://{}", scheme(&admin_tls), admin_listener.local_addr()?),
        console: console_address.map(|address| format!("{}://{address}", scheme(&console_tls))),
        region: config.s3.region.clone(),
        credentials_file: Some(std::path::absolute(config.credentials_file())?),
    };

    let readiness = Readiness::waiting("the roles of this process");
    let metrics = admin::record_metrics()?;
    gateway::metrics::describe();
    client::metrics::describe();
    let stopping = CancellationToken::new();
    // The API needs clients that the roles make, but health must answer before that.
    let api: Arc<OnceLock<axum::Router>> = Arc::default();
    let throttle = Arc::new(Throttle::default());
    let operators = tokio::spawn({
        let router = admin::router(readiness.clone(), metrics)
            .fallback_service(late(api.clone(), config.trusted_proxies()?));
        http::serve_operators(admin_listener, admin_tls, router, stopping.clone().cancelled_owned())
    });

    let own_gateway = Arc::new(OwnGateway::default());
    let no_more_requests = CancellationToken::new();
    let console = s3_address.zip(console_listener).map(|(s3_address, listener)| {
        let settings = web_console::Settings {
            region: config.s3.region.clone(),
            s3_url: config.console.s3_url.clone(),
            s3_scheme: scheme(&s3_tls),
            s3_port: s3_address.port(),
            is_secure: console_tls.is_some(),
        };
        let router = console::router(settings, own_gateway.clone(), api.clone());
        let ended = no_more_requests.clone().cancelled_owned();
        tokio::spawn(http::serve_operators(listener, console_tls, router, ended))
    });
    let roles = Roles::start(&config, &cluster, own_gateway.clone(), &readiness, &stopping).await?;
    lived::note(&config)?;
    if config.has_role(Role::Admin) {
        let root = admin::Root {
            access_key: root.access_key.clone(),
            secret_key: root.secret_key.clone(),
            region: config.s3.region.clone(),
            throttle: throttle.clone(),
        };
        let key = ClusterKey::new(cluster.id, cluster.key()?);
        let owner = root_user(&cluster).id;
        let operators = admin::Operators::new(
            roles.om.clone(),
            roles.scm.clone(),
            key,
            Some(root),
            owner,
            config.admin.disk_full_percent,
        );
        operators.set_backups(Arc::new(roles.backups()));
        operators.set_gateways(roles.gateways(own_gateway.clone()));
        // Nothing else sets it, so this cannot fail.
        let _ = api.set(admin::api_router(operators));
    }
    // Other nodes may take long to start, so a signal ends the wait.
    let started = tokio::select! {
        gateway = begin_serving(&config, &cluster, &root, &roles, &readiness, throttle) => Some(gateway?),
        () = stop.wait() => None,
    };
    let mut s3 = None;
    if let Some(gateway) = started {
        if let (Some(gateway), Some(listener)) = (gateway, s3_listener) {
            own_gateway.set(&gateway);
            let watching = own_gateway.clone().watch_space(roles.scm.clone());
            tokio::spawn(no_more_requests.clone().run_until_cancelled_owned(watching));
            s3 = Some(tokio::spawn(gateway.serve(listener, s3_tls, no_more_requests.clone())));
        }
        write_if_room(&Endpoints::file(&config.data_dir), &endpoints)?;
        readiness.set_ready();
        announce(&config, &endpoints, &root, origin);
        notify::tell(notify::READY);
        tracing::info!(s3 = %endpoints.s3, admin = %endpoints.admin, data_dir = %config.data_dir.display(), "serving");
        stop.wait().await;
    }
    tracing::info!("stopping: finishing open requests; a second signal ends at once");
    notify::tell(notify::STOPPING);
    readiness.wait_for("nothing: the server is stopping");
    no_more_requests.cancel();
    let orderly = async {
        if let Some(s3) = s3 {
            s3.await.context("gateway task")?.context("serve S3")?;
        }
        if let Some(console) = console {
            console.await.context("console task")?.context("serve the console")?;
        }
        roles.stop().await;
        stopping.cancel();
        operators.await.context("operators' task")?.context("serve the operators' port")?;
        anyhow::Ok(())
    };
    tokio::select! {
        outcome = orderly => outcome?,
        () = stop.wait() => bail!("a second signal: stopped without finishing"),
    }
    tracing::info!("stopped");
    Ok(())
}

/// Opens the certificate of a listener, if it has one, and reloads it when its files change and on
/// SIGHUP.
pub(crate) fn tls_of(
    certificate: &Option<PathBuf>,
    key: &Option<PathBuf>,
    authority: Option<PathBuf>,
) -> anyhow::Result<Option<Arc<Tls>>> {
    let (Some(certificate), Some(key)) = (certificate.clone(), key.clone()) else {
        return Ok(None);
    };
    let tls = Tls::open(TlsFiles { certificate, key, authority }).context(Unusable)?;
    tls.watch();

    let weak = Arc::downgrade(&tls);
    on_hangup(move || {
        if let Some(tls) = weak.upgrade() {
            tokio::spawn(tls.force_reload());
        }
    })?;
    Ok(Some(tls))
}

/// Calls `act` after each SIGHUP.
fn on_hangup(act: impl Fn() + Send + 'static) -> anyhow::Result<()> {
    let mut hangup = signal(SignalKind::hangup()).context("listen for signals")?;
    tokio::spawn(async move {
        while hangup.recv().await.is_some() {
            act();
        }
    });
    Ok(())
}

fn scheme(tls: &Option<Arc<Tls>>) -> &'static str {
    if tls.is_some() { "https" } else { "http" }
}

/// Returns who is charged if a call to the admin API has a wrong signature.
fn sender_of(request: &axum::extract::Request, proxies: &TrustedProxies) -> Sender {
    let peer = request.extensions().get::<ConnectInfo<SocketAddr>>().map(|peer| peer.0.ip());
    let proxy = peer.filter(|peer| proxies.contains(*peer));
    let forwarded = proxy.and_then(|_| proxies.client_address(request.headers()));
    Sender { address: forwarded.or(peer), is_console: false }
}

/// Returns a service that passes calls on to `api`, each with its sender. It answers 404 until
/// `api` is set.
fn late(
    api: Arc<OnceLock<axum::Router>>,
    proxies: TrustedProxies,
) -> impl tower::Service<
    axum::extract::Request,
    Response = axum::response::Response,
    Error = std::convert::Infallible,
    Future: Send,
> + Clone
+ Send
+ Sync
+ 'static {
    tower::service_fn(move |mut request| {
        let sender = sender_of(&request, &proxies);
        request.extensions_mut().insert(sender);
        let api = api.get().cloned();
        async move {
            match api {
                Some(api) => tower::ServiceExt::oneshot(api, request).await,
                None => Ok(axum::response::IntoResponse::into_response(
                    axum::http::StatusCode::NOT_FOUND,
                )),
            }
        }
    })
}

/// Waits until the roles take part in the cluster, then opens the gateway if this process has one.
async fn begin_serving(
    config: &Config,
    cluster: &Cluster,
    root: &Credentials,
    roles: &Roles,
    readiness: &Readiness,
    throttle: Arc<Throttle>,
) -> anyhow::Result<Option<Arc<Gateway>>> {
    roles.wait_ready(readiness).await;
    if !config.has_role(Role::Gateway) {
        return Ok(None);
    }
    readiness.wait_for("a leader of the ozone manager");
    let session = open_session(roles).await?;
    readiness.wait_for("the users of the configuration");
    match put_users(config, cluster, root, &session).await {
        Err(CallError::Failed(failure)) if failure.status == Status::DiskFull => {
            tracing::warn!(
                "the disk is full: changes of users and access keys take effect at the next \
                 start with room"
            );
        }
        outcome => outcome.context("make the users of the configuration known")?,
    }
    create_buckets(config, cluster, &session).await?;
    session.close().await;
    // If kept, it would be renewed, although OM has just ended it.
    drop(session);
    readiness.wait_for("the gateway");
    let settings = GatewayConfig { throttle, ..gateway_config(config, roles)? };
    let gateway = Gateway::new(settings, roles.om.clone(), roles.datanodes.clone());
    Ok(Some(gateway.await.context("start the gateway")?))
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
                tokio::time::sleep(OM_WAIT).await;
            }
            Err(error) => return Err(error).context("reach the ozone manager"),
        }
    }
}

pub(crate) async fn bind(key: &str, address: SocketAddr) -> anyhow::Result<TcpListener> {
    TcpListener::bind(address)
        .await
        .with_context(|| format!("listen on {address} ({key}); is another server running there?"))
        .context(Unusable)
}

/// Opens the console's port. None if this process has no gateway, or is a cluster's and has no
/// `console.address`.
async fn bind_console(config: &Config) -> anyhow::Result<Option<TcpListener>> {
    const KEY: &str = "console.address";
    if !config.has_role(Role::Gateway) {
        return Ok(None);
    }
    match config.console.address {
        Some(address) => bind(KEY, address).await.map(Some),
        None if config.is_cluster() => Ok(None),
        // Nobody asked for this port. If another program has it, the server must start all the
        // same.
        None => match TcpListener::bind(CONSOLE_ADDRESS).await {
            Ok(listener) => Ok(Some(listener)),
            Err(_) => bind(KEY, SocketAddr::new(CONSOLE_ADDRESS.ip(), 0)).await.map(Some),
        },
    }
}

/// Returns the root user, as `<Owner>` shows it.
fn root_user(cluster: &Cluster) -> UserInfo {
    // As long as AWS's canonical ids. It stays the same over restarts and differs between clusters.
    let id = format!("{0}{0}", cluster.id.0.simple());
    UserInfo { id: UserId(id), display_name: "root".to_owned(), email: None }
}

/// Registers the users of the configuration with OM, and drops access keys that it no longer names.
async fn put_users(
    config: &Config,
    cluster: &Cluster,
    root: &Credentials,
    session: &Session,
) -> Result<(), CallError> {
    let root = PutUser {
        user: root_user(cluster),
        access_key: root.access_key.clone(),
        secret: Secret(root.secret_key.clone()),
        origin: KeyOrigin::Configuration,
    };
    let others = config.users.iter().map(|user| PutUser {
        user: UserInfo {
            id: UserId(user.id.clone()),
            display_name: user.display_name.clone(),
            email: user.email.clone(),
        },
        access_key: user.access_key.clone(),
        secret: Secret(user.secret_key.clone()),
        origin: KeyOrigin::Configuration,
    });
    let users: Vec<PutUser> = std::iter::once(root).chain(others).collect();
    let access_keys = users.iter().map(|user| user.access_key.clone()).collect();
    for user in users {
        session.call(user).await?;
    }
    session.call(RetainAccessKeys { access_keys }).await
}

async fn create_buckets(
    config: &Config,
    cluster: &Cluster,
    session: &Session,
) -> anyhow::Result<()> {
    let owner = root_user(cluster);
    for name in &config.buckets {
        let name = BucketName::new(name)?;
        let make = |context| CreateBucket {
            context,
            name: name.clone(),
            owner: owner.clone(),
            location: String::new(),
            authority: Authority::default(),
            options: Default::default(),
        };
        match session.command(make).await {
            Ok(_) => tracing::info!(bucket = %name, "created"),
            Err(CallError::Rejected(Rejection::BucketExists { owner: of })) if of == owner.id => {}
            Err(CallError::Rejected(Rejection::BucketExists { .. })) => {
                bail!("bucket {name} of the configuration belongs to another user");
            }
            Err(CallError::Failed(failure)) if failure.status == Status::DiskFull => {
                tracing::warn!(bucket = %name, "the disk is full: if this bucket does not exist yet, it is not made now");
            }
            Err(error) => return Err(error).with_context(|| format!("create bucket {name}")),
        }
    }
    Ok(())
}

fn gateway_config(config: &Config, roles: &Roles) -> anyhow::Result<GatewayConfig> {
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
        single_replica_classes: config.single_replica_classes()?,
        customer_keys_without_tls: s3.customer_keys_without_tls,
        domains: s3.domains.clone(),
        website_domains: s3.website_domains.clone(),
        connections_max,
        trusted_proxies: config.trusted_proxies()?,
        body_memory_bytes: s3.body_memory.0 as usize,
        shutdown_deadline: s3.shutdown_deadline.0,
        access_log,
        bucket_log_interval: s3.bucket_log_interval.0,
        witness: s3.witness,
        ..GatewayConfig::default()
    })
}

/// Prints what a person needs first: the addresses, the keys, and commands to try.
fn announce(config: &Config, endpoints: &Endpoints, root: &Credentials, origin: Origin) {
    let data_dir = config.data_dir.display();
    let file = config.credentials_file();
    let file = file.display();
    let keys = match origin {
        Origin::Generated => format!(
            "Access key {}   Secret {}\n  (generated; shown once; kept readable by you alone in \
             {file})",
            root.access_key, root.secret_key
        ),
        Origin::Kept => format!("Access key {}   Secret: in {file}", root.access_key),
        Origin::Given => {
            format!("Access key {}   Secret: as given by the environment", root.access_key)
        }
    };
    let admin = &endpoints.admin;
    let roles: Vec<&str> = config.node.roles.iter().map(|role| role.name()).collect();
    let roles = if config.is_cluster() {
        format!("{} of cluster node {}", roles.join(", "), config.node.name)
    } else {
        "all roles in one process".to_owned()
    };
    let mut text = format!("ferrozone {}  {roles}, data {data_dir}\n", env!("CARGO_PKG_VERSION"));
    if let Some(console) = &endpoints.console {
        text +=
            &format!("  Console  {console}   sign in with the keys below   Help {console}/docs\n");
    }
    let any = if config.s3.strict_region { "no" } else { "yes" };
    if config.has_role(Role::Gateway) {
        text += &format!(
            "  S3       {}   region {} (any accepted: {any})\n",
            endpoints.s3, endpoints.region
        );
    }
    text += &format!("  Health   {admin}/healthz/ready   Metrics {admin}/metrics\n");
    if config.has_role(Role::Gateway) {
        // Commands look in the default directory without being told.
        let is_default = config.data_dir == Config::default().data_dir;
        let here = if is_default { String::new() } else { format!(" --data-dir {data_dir}") };
        text += &format!(
            "  {keys}\n  Try: ferrozone mb s3://demo{here}; ferrozone cp README.md \
             s3://demo/{here}\n  Other S3 clients: eval \"$(ferrozone env{here})\"\n"
        );
    }
    // The server goes on even if standard output is closed.
    let mut out = std::io::stdout().lock();
    if out.write_all(text.as_bytes()).and_then(|()| out.flush()).is_err() {
        tracing::debug!("nobody reads standard output");
    }
}

/// The signals that stop the server: SIGTERM and SIGINT.
struct Stop {
    terminate: tokio::signal::unix::Signal,
    interrupt: tokio::signal::unix::Signal,
}

impl Stop {
    fn listen() -> anyhow::Result<Self> {
        let listen = |kind| signal(kind).context("listen for signals");
        Ok(Self {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
        })
    }

    async fn wait(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

//! `ferrozone server`: runs a node in this process, and says where it listens.
//!
//! SIGTERM and SIGINT stop the node in order, and a second signal ends the process at once. SIGHUP
//! reloads the certificates.
//!
//! Invariant: secrets are printed once, when they are generated, and never logged.
//!
//! Not here: how a node starts and stops (the crate `node`).

pub(crate) mod environment;

use std::io::{IsTerminal, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::Args;
use node::config::parse_switch_variable;
use node::config::{Config, Role, Secret};
use node::identity::CredentialsOrigin;
use node::join::{JoinOptions, parse_address};
use node::{Certificates, Endpoints, Evicted, Node, SetupError};
use platform::machine::Machine;
use platform::{open_files, systemd};
use tokio::signal::unix::{Signal, SignalKind, signal};
use wire::host::HostPort;
use wire::names::BucketName;

use self::environment::{Environment, TEMPORARY_VARIABLE};
use crate::connection::has_one_candidate;
use crate::connection::registry::Registration;
use crate::minio::MinioFlags;
use crate::minio_volume::{self, Volume};
use crate::output::usage;
use crate::owner::{Owner, switch_to_owner};
use crate::show::quoted;
use crate::temporary::{self, TemporaryStore};
use crate::{provision, ready, restart};

/// Maximum number of threads for blocking work, such as disk access. Each thread costs its stack.
const BLOCKING_THREADS_MAX: usize = 128;

const JOIN_VARIABLE: &str = "FERROZONE_JOIN";
const JOIN_FILE_VARIABLE: &str = "FERROZONE_JOIN_FILE";

/// Whether the log shows only warnings and errors, so that a new user sees the banner first.
static IS_LOG_QUIET: AtomicBool = AtomicBool::new(false);

/// Arguments of `ferrozone server`.
#[derive(Debug, Args)]
pub(crate) struct ServerArgs {
    /// The data directory, or one directory per disk, such as /d{1...4}. Two or more disks tolerate
    /// 1 disk failure without data loss, and five or more tolerate 2 [default: FERROZONE_DISKS,
    /// FERROZONE_DATA_DIR or ./ferrozone-data].
    #[arg(value_name = "DIR")]
    directories: Vec<PathBuf>,
    /// The data directory, as an alternative to DIR.
    #[arg(long, value_name = "DIR", conflicts_with = "directories")]
    data_dir: Option<PathBuf>,
    /// The data directory if nothing else specifies one, instead of ./ferrozone-data. It is meant
    /// for the default command of a container image.
    #[arg(long, value_name = "DIR")]
    default_dir: Option<PathBuf>,
    /// Allow several directories on one device. By default they are assumed to be mount points
    /// whose disks are not mounted.
    #[arg(long, env = "FERROZONE_ONE_DEVICE", value_parser = parse_switch_variable)]
    one_device: bool,
    /// Configuration file (docs/reference/configuration.md) [default: FERROZONE_CONFIG].
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Listen address for S3. Port 0 picks a free port [default: 127.0.0.1:9000].
    #[arg(long, value_name = "HOST:PORT", env = "FERROZONE_S3_ADDR")]
    s3_addr: Option<SocketAddr>,
    /// Listen address for health checks, metrics and the admin API [default: 127.0.0.1:9001].
    #[arg(long, value_name = "HOST:PORT", env = "FERROZONE_ADMIN_ADDR")]
    admin_addr: Option<SocketAddr>,
    /// Listen address for the web console [default: 127.0.0.1:9003, or a free port if it is in
    /// use].
    #[arg(long, value_name = "HOST:PORT", env = "FERROZONE_CONSOLE_ADDR")]
    console_addr: Option<SocketAddr>,
    /// The host name or address at which other nodes reach this one. Without --join, the store
    /// permanently becomes the first node of a cluster. All ports then listen on the network
    /// (docs/getting-started/cluster.md).
    #[arg(long, value_name = "HOST[:PORT]", env = "FERROZONE_ADVERTISE")]
    #[arg(value_parser = parse_address)]
    advertise: Option<HostPort>,
    /// Join a cluster with a token from `ferrozone cluster token`. A node that has joined ignores
    /// it.
    #[arg(long, value_name = "TOKEN", env = JOIN_VARIABLE, hide_env_values = true)]
    join: Option<String>,
    /// Read the token from a file, which hides it from other users of this machine.
    #[arg(long, value_name = "FILE", env = JOIN_FILE_VARIABLE)]
    join_file: Option<PathBuf>,
    /// Nodes that start together and share a secret instead of a token. The first creates the
    /// cluster if all others are empty. After an address change, the new address of any other node.
    #[arg(long, value_name = "HOSTS", env = "FERROZONE_PEERS", value_delimiter = ',')]
    #[arg(value_parser = parse_address)]
    peers: Vec<HostPort>,
    /// Create a new cluster on empty disks, even if this machine appears to belong to an existing
    /// one.
    #[arg(long, env = "FERROZONE_NEW_CLUSTER", value_parser = parse_switch_variable)]
    new_cluster: bool,
    /// Buckets to create, owned by the root user.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', env = "FERROZONE_BUCKETS")]
    buckets: Vec<String>,
    /// TOML file of buckets, users, access keys and policies, which is applied at every start.
    /// Nothing is deleted (docs/guides/provisioning.md).
    #[arg(long, value_name = "FILE", env = "FERROZONE_PROVISION")]
    provision: Option<PathBuf>,
    /// Act as a drop-in replacement for another server, with its flags, variables and defaults
    /// (docs/guides/minio-drop-in.md).
    #[arg(long, value_name = "SERVER", value_parser = ["minio"], overrides_with = "compat")]
    #[arg(env = "FERROZONE_COMPAT")]
    compat: Option<String>,
    /// Unix socket on which the server answers `ferrozone ready`.
    #[arg(long, value_name = "FILE", env = ready::SOCKET_VARIABLE)]
    ready_socket: Option<PathBuf>,
    /// Run a temporary store for tests, on free ports and in a directory that is deleted on exit.
    /// When it is ready, it prints the endpoint and credentials as one line of JSON
    /// (docs/guides/testing.md).
    #[arg(long, conflicts_with_all = ["directories", "data_dir", "config"])]
    #[arg(conflicts_with_all = ["advertise", "join", "join_file"])]
    temporary: bool,
    /// Stop when standard input is closed, so that the server never outlives its parent process.
    #[arg(long, env = "FERROZONE_STOP_WITH_STDIN", value_parser = parse_switch_variable)]
    stop_with_stdin: bool,
    // It comes last, because its heading applies to all later options.
    #[command(flatten)]
    minio: MinioFlags,
}

impl ServerArgs {
    /// Applies the variables that a flag of another name overrides, which clap cannot express.
    fn complete(&mut self, environment: &Environment) -> anyhow::Result<()> {
        if let (Some(token), Some(file)) = (&self.join, &self.join_file) {
            let is_token_flag = environment.get(JOIN_VARIABLE) != Some(token.as_str());
            let is_file_flag = environment.get(JOIN_FILE_VARIABLE) != file.to_str();
            match (is_token_flag, is_file_flag) {
                (true, false) => self.join_file = None,
                (false, true) => self.join = None,
                _ => return Err(usage("specify either --join or --join-file")),
            }
        }

        let has_store =
            self.config.is_some() || self.data_dir.is_some() || !self.directories.is_empty();
        let value = environment.get(TEMPORARY_VARIABLE).filter(|_| !has_store && !self.temporary);
        let is_temporary = parse_switch_variable(value.unwrap_or_default());
        if is_temporary.map_err(|_| usage(format!("{TEMPORARY_VARIABLE} must be true or false")))? {
            self.check_temporary(environment).context(SetupError)?;
            self.temporary = true;
        }
        Ok(())
    }

    fn check_temporary(&self, environment: &Environment) -> anyhow::Result<()> {
        ensure!(
            self.advertise.is_none() && self.join.is_none() && self.join_file.is_none(),
            "a temporary server cannot be a node of a cluster. Unset {TEMPORARY_VARIABLE}"
        );
        environment.check_temporary()
    }
}

/// Runs the server until a signal stops it.
pub(crate) fn run(mut args: ServerArgs) -> anyhow::Result<ExitCode> {
    let compat = args.compat.clone().map(|name| ("FERROZONE_NODE__COMPAT".to_owned(), name));
    let mut environment = Environment::with(compat.into_iter().chain(args.minio.variables()));
    environment.default_dir = args.default_dir.take();
    args.complete(&environment)?;

    let store = args.temporary.then(TemporaryStore::create).transpose().context(SetupError)?;
    let config = configure(&args, &environment, store.as_ref()).context(SetupError)?;
    args.config = environment.config_file(args.config.as_deref());
    // Root's own server, as in a container, may need root's secrets and ports.
    if std::env::var_os("SUDO_USER").is_some() {
        switch_to_owner(config.all_disks(), Owner::of_server_under_sudo).context(SetupError)?;
    }
    start_logging(&config)?;
    let place = if config.is_minio() { "here" } else { "outside the drop-in mode" };
    for name in args.minio.ignored().map(str::to_owned).chain(config.ignored_variables.clone()) {
        tracing::warn!(
            "ignored {name}, a setting of MinIO that has no effect {place} \
             (docs/guides/minio-drop-in.md)"
        );
    }
    if !config.node.root_access {
        tracing::info!(
            "the root user is disabled, so `mc admin` does not work. MINIO_API_ROOT_ACCESS enables \
             it only with the value `on`"
        );
    }
    for name in environment.overridden(&config) {
        tracing::warn!("ignored {name}, because the command line specifies other directories");
    }
    raise_open_files();
    // A temporary server would come back with other ports and without its data.
    if !args.temporary {
        restart::allow();
    }

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .thread_name("ferrozone")
        .build()
        .context("start the runtime")?;

    let outcome = runtime.block_on(serve(config.clone(), &args));
    // A person at a terminal sees it.
    if let Err(error) = &outcome
        && error.is::<SetupError>()
        && !error.is::<Evicted>()
        && !std::io::stderr().is_terminal()
    {
        runtime.block_on(node::report_failed_start(&config, error));
    }
    // Background work that is still running has nothing durable to finish.
    runtime.shutdown_timeout(Duration::from_secs(1));
    outcome.map(|()| ExitCode::SUCCESS)
}

fn configure(
    args: &ServerArgs,
    environment: &Environment,
    store: Option<&TemporaryStore>,
) -> anyhow::Result<Config> {
    let directories: Vec<PathBuf> =
        args.data_dir.iter().chain(&args.directories).cloned().collect();
    let mut config = match store {
        Some(store) => store.config(environment.without_store())?,
        None => environment.load(args.config.as_deref(), &directories)?,
    };
    if args.minio.is_any_given() && !config.is_minio() {
        bail!("MinIO options, such as --address and --console-address, need --compat minio");
    }
    if config.is_minio() {
        crate::minio_env::apply()?;
        crate::minio::check(&config, !directories.is_empty() || environment.default_dir.is_some())?;
        if minio_volume::locate(&mut config) {
            // The import decrypts with this key.
            config.ignored_variables.retain(|name| !name.starts_with("MINIO_KMS_SECRET_KEY"));
        }
    }

    config.allows_one_device = args.one_device;
    if let Some(address) = args.s3_addr {
        (config.s3.address, config.has_chosen_addresses[0]) = (address, true);
    }
    if let Some(address) = args.admin_addr {
        (config.admin.address, config.has_chosen_addresses[1]) = (address, true);
    }
    if args.console_addr.is_some() {
        config.console.address = args.console_addr;
    }

    config.buckets.extend(args.buckets.iter().filter(|name| !name.is_empty()).cloned());
    for name in &config.buckets {
        BucketName::new(name)?;
    }
    if let Some(file) = &args.provision {
        provision::check(file, &config)?;
    }
    let flags = ServerArgs::augment_args(clap::Command::new("server"));
    environment.reject_unknown(&flags, args.provision.as_deref())?;
    Ok(config)
}

fn start_logging(config: &Config) -> anyhow::Result<()> {
    let given = std::env::var("RUST_LOG").or_else(|_| std::env::var("FERROZONE_LOG"));
    // Later starts can take long, and the log says why.
    let is_quiet =
        std::io::stderr().is_terminal() && given.is_err() && config.log == Config::default().log;
    if is_quiet {
        IS_LOG_QUIET.store(true, Ordering::Relaxed);
        // A disk may hang.
        for file in config.all_disks().map(|disk| Endpoints::file(disk)) {
            std::thread::spawn(move || IS_LOG_QUIET.fetch_and(!file.exists(), Ordering::Relaxed));
        }
    }

    let filter = given.unwrap_or_else(|_| config.log.clone());
    node::start_logging(&filter, &IS_LOG_QUIET).context(SetupError)
}

/// Raises the limit of open files. This must come before anything takes a share of it.
fn raise_open_files() {
    let (before, now) = open_files::raise_limit();
    tracing::info!(before, now, "raised the open file limit");
}

async fn serve(mut config: Config, args: &ServerArgs) -> anyhow::Result<()> {
    // A signal that arrives during the start is kept for later, and does not end the process.
    let mut stop = StopSignals::listen()?;
    let hangup = signal(SignalKind::hangup()).context("listen for signals")?;

    let options = JoinOptions {
        advertise: args.advertise.clone(),
        secret: args.join.clone().map(Secret),
        secret_file: args.join_file.clone(),
        peers: args.peers.clone(),
        is_new_cluster: args.new_cluster,
    };
    let is_joining = args.join.is_some() || args.join_file.is_some() || !args.peers.is_empty();
    let mut volume =
        Volume::find(&config, is_joining || args.advertise.is_some()).context(SetupError)?;

    // These steps can take long, and the log says why.
    let is_slow = !options.peers.is_empty() || volume.as_ref().is_some_and(Volume::needs_check);
    IS_LOG_QUIET.fetch_and(!is_slow, Ordering::Relaxed);
    let prepare = async {
        let identity = node::join::prepare(&mut config, &options).await?;
        if let Some(volume) = &mut volume {
            volume.check(&mut config, &identity).await?;
        }
        anyhow::Ok(identity)
    };
    let identity = tokio::select! {
        outcome = prepare => outcome?,
        () = stop.wait() => return Ok(()),
    };

    let mut node = Node::start(config, identity, Machine::REAL).await?;
    tokio::spawn(reload_on(hangup, node.certificates()));
    // The store of a test must never be taken for the machine's own.
    let registration = (!args.temporary).then(|| Registration::of(&node, args.config.as_deref()));
    let registration = registration.transpose().unwrap_or_else(|error| {
        tracing::info!("commands will need --data-dir or --config to find this server: {error:#}");
        None
    });

    if let Some(volume) = volume {
        let outcome = tokio::select! {
            outcome = volume.open(&mut node) => outcome.map(Some),
            () = stop.wait() => Ok(None),
        };
        if !matches!(outcome, Ok(Some(()))) {
            return outcome.and(shut_down(node, &mut stop).await);
        }
    }

    let remainder = std::cell::Cell::default();
    let provision = async |node: &Node| match &args.provision {
        Some(_) if node.is_closed().await => {
            tracing::warn!("the store is closed, so it is not provisioned at this start");
            Ok(())
        }
        Some(file) => provision::apply_at_start(file, node).await.map(|it| remainder.set(it)),
        None => Ok(()),
    };

    // Other nodes may take long to start, so a signal ends the wait.
    let mut eviction = None;
    tokio::select! {
        outcome = node.ready_after(provision) => {
            outcome?;
            match args.temporary {
                true => temporary::announce(&node)?,
                false => announce(&node, registration.is_some()).await?,
            }
            systemd::notify(systemd::READY);
            let Endpoints { s3, admin, .. } = node.endpoints();
            let data_dir = node.config().data_dir.display();
            tracing::info!(%s3, %admin, %data_dir, "serving");
            IS_LOG_QUIET.store(false, Ordering::Relaxed);
            let finish_provisioning = async {
                if let Some(file) = &args.provision {
                    provision::finish(file, &node, remainder.take()).await;
                }
                std::future::pending().await
            };
            tokio::select! {
                () = stop.wait() => {}
                error = node.evicted() => eviction = Some(error),
                () = finish_provisioning => {}
                never = ready::answer(args.ready_socket.as_deref(), &node) => match never {},
                () = temporary::end_of_stdin(args.stop_with_stdin) => {}
            }
        }
        () = stop.wait() => {}
    }

    shut_down(node, &mut stop).await?;
    eviction.map_or(Ok(()), Err)
}

async fn shut_down(node: Node, stop: &mut StopSignals) -> anyhow::Result<()> {
    restart::forbid();
    tracing::info!("stopping: finishing open requests; send a second signal to exit immediately");
    systemd::notify(systemd::STOPPING);
    tokio::select! {
        outcome = node.shutdown() => outcome?,
        () = stop.wait() => bail!("received a second signal: stopped without finishing open requests"),
    }
    tracing::info!("stopped");
    Ok(())
}

async fn reload_on(mut hangup: Signal, certificates: Certificates) {
    while hangup.recv().await.is_some() {
        tracing::info!("received SIGHUP, which reloads certificates but not the configuration");
        certificates.reload().await;
    }
}

/// Prints what a person needs first: the addresses, the keys, and commands to try.
async fn announce(node: &Node, is_registered: bool) -> anyhow::Result<()> {
    let (config, endpoints) = (node.config(), node.endpoints());
    let (root, origin) = node.root_credentials();
    let data_dir = config.data_dir.display();
    let file = config.credentials_file();
    let file = file.display();
    let keys = match origin {
        CredentialsOrigin::Generated => format!(
            "Access key {}   Secret {}\n  (generated; shown once; stored in {file}, which only \
             you can read)",
            root.access_key, root.secret_key
        ),
        CredentialsOrigin::Kept => format!("Access key {}   Secret: in {file}", root.access_key),
        CredentialsOrigin::Given => {
            format!("Access key {}   Secret: as given by the environment", root.access_key)
        }
    };

    let admin = &endpoints.admin;
    let kind = if config.advertise.is_some() {
        format!("cluster node {}", config.node.name)
    } else if config.data_disk_count() > 1 {
        format!("single server with {} disks", config.data_disk_count())
    } else {
        "single server".to_owned()
    };

    let mut text = format!("ferrozone {}  {kind}, data {data_dir}\n", env!("CARGO_PKG_VERSION"));
    if !config.has_one_directory() && config.advertise.is_none() {
        text += &format!("  Disks    {}\n", node.summary().await?);
    }
    if config.has_role(Role::Gateway) && node.is_closed().await {
        let arguments = config.arguments();
        text += &format!(
            "  Closed   after a recovery. Admit clients: ferrozone recover {arguments} --open\n"
        );
    }
    let s3 = config.public_url(&endpoints.s3, false);
    if let Some(console) = endpoints.console.as_ref().map(|url| config.public_url(url, true)) {
        text +=
            &format!("  Console  {console}   sign in with the keys below   Help {console}/docs\n");
    }
    let any = if config.s3.strict_region { "" } else { " (or any other)" };
    if config.has_role(Role::Gateway) {
        text += &format!("  S3       {}   region {}{any}\n", s3, endpoints.region);
    }
    text += &format!("  Health   {admin}/healthz/ready   Metrics {admin}/metrics\n");
    if config.has_role(Role::Gateway) {
        let here = match is_registered && has_one_candidate() {
            true => String::new(),
            false => {
                let data_dir = std::path::absolute(&config.data_dir)?;
                format!(" --data-dir {}", quoted(&data_dir.to_string_lossy()))
            }
        };
        text += &format!(
            "  {keys}\n  Try: ferrozone mb s3://demo{here}; echo hello | ferrozone cp - \
             s3://demo/hello.txt{here}\n  Other S3 clients: eval \"$(ferrozone env{here})\"\n"
        );
        if config.advertise.is_some() {
            let pin = endpoints.fingerprint.map(|it| format!(" --fingerprint {it}"));
            text += &format!(
                "  Add machines: ferrozone cluster token{here}\n  From elsewhere: ferrozone login \
                 {s3} --admin {}{}\n",
                config.public_url(admin, true),
                pin.unwrap_or_default()
            );
        }
    }

    if config.is_minio() && origin != CredentialsOrigin::Given {
        text += "  There is no default password such as minioadmin. To choose the keys, set \
                 MINIO_ROOT_USER and MINIO_ROOT_PASSWORD\n";
    }
    // Browsers refuse the address that stands for all interfaces.
    let text = text.replace("://0.0.0.0:", "://localhost:").replace("://[::]:", "://localhost:");

    // The server goes on even if standard output is closed.
    let mut out = std::io::stdout().lock();
    if out.write_all(text.as_bytes()).and_then(|()| out.flush()).is_err() {
        tracing::debug!("standard output is closed");
    }
    Ok(())
}

/// The signals that stop the server: SIGTERM and SIGINT.
struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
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

//! How every command finds its server, and the keys with which it signs (docs/reference/cli.md).
//!
//! A server is named by its files (`--config`, `--data-dir`), by its URLs (`--endpoint`, `--admin`)
//! or by a profile. Flags come first, then the variables of the same meaning. If nothing names one,
//! there must be only one candidate: a server that runs here, `./ferrozone-data` or a saved
//! profile.
//!
//! Invariants:
//! * A command talks only to the server that was named. If URLs name it, files that no flag names
//!   are used only if their server listens at these URLs.
//! * `./ferrozone-data` may have been planted. Unless it is named, it is used only if it belongs to
//!   the user or to root, and if its server is on this machine.
//! * The cluster key is never sent. The signature is made from it but reveals nothing of it.
//!
//! Not here: which certificate is accepted (`tls`), exit codes and JSON (`output`).

mod failover;
mod files;
pub(crate) mod profile;
pub(crate) mod registry;
pub(crate) mod tls;
pub(crate) mod variables;

use std::ffi::OsString;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Once};
use std::time::Duration;

use admin_api::{AccessKey, Client, ClientKey};
use anyhow::Context;
use clap::Args;
use http_client::{Authorities, CertificatePin, ClientTls, Endpoint, Proxy};
use node::Endpoints;
use node::config::Config;
use node::identity::{ClusterIdentity, Credentials};
use s3_client::S3Client;
use wire::cluster::node::NodeInfo;
use wire::om::Secret;

use self::files::{ServerFiles, on_loopback};
pub(crate) use self::files::{is_same_port, is_this_machine};
use self::profile::Profile;
use self::registry::{RunningServer, has_endpoints};
use self::variables::{path_variable, variable};
use crate::connection::variables::secret_variable;
use crate::output::usage;
use crate::show::{printable, quoted};

/// Where `ferrozone server` puts its data unless it is told.
const DATA_DIR_DEFAULT: &str = "./ferrozone-data";

/// Connections to S3 of one command. Twice the number of concurrent copies, because a large file
/// sends several parts at once.
pub(crate) const S3_CONNECTIONS: usize = 16;

/// How long a request is repeated while its server asks clients to slow down.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// The heading of the common options in the help.
pub(crate) const HEADING: &str = "Connection options";

/// How the server is found, for the end of the help.
pub(crate) const SERVER_ORDER: &str = "\
Commands connect to the first server that one of these specifies. The options can come before or
after the command:
  1. --profile, --config, --data-dir, --endpoint, --admin
  2. FERROZONE_PROFILE, FERROZONE_CONFIG, FERROZONE_DATA_DIR, AWS_ENDPOINT_URL, FERROZONE_ADMIN_URL
  3. AWS_PROFILE
  4. the default profile (ferrozone login --default)
Otherwise there must be exactly one: running on this machine, in ./ferrozone-data, or logged in to.";

/// Arguments of every command that talks to a server.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct ConnectionArgs {
    /// A profile from `ferrozone login`, or an aws cli profile with an endpoint_url.
    #[arg(long, global = true, help_heading = HEADING, value_name = "NAME")]
    profile: Option<String>,
    /// The data directory or any disk of a server on this machine.
    #[arg(long, global = true, help_heading = HEADING, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// The configuration file of a node on this machine.
    #[arg(long, global = true, help_heading = HEADING, value_name = "NODE_TOML")]
    config: Option<PathBuf>,
    /// The S3 endpoint. Credentials come from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, unless
    /// --data-dir or --config is given.
    #[arg(long, global = true, help_heading = HEADING, value_name = "URL")]
    pub(crate) endpoint: Option<String>,
    /// The URL of a node's admin port. Credentials are those of --endpoint, unless --cluster-file
    /// is given.
    #[arg(long, global = true, help_heading = HEADING, value_name = "URL")]
    admin: Option<String>,
    /// The cluster.json whose key signs requests to the admin port.
    #[arg(long, global = true, help_heading = HEADING, value_name = "FILE")]
    cluster_file: Option<PathBuf>,
    /// CA certificates for verifying the server [default: the cluster's CA, AWS_CA_BUNDLE, or the
    /// system trust store].
    #[arg(long, global = true, help_heading = HEADING, value_name = "PEM")]
    ca: Option<PathBuf>,
    /// Print results and errors as JSON, one value per line.
    #[arg(long, global = true, help_heading = HEADING)]
    pub(crate) json: bool,
}

impl ConnectionArgs {
    /// Names a server by its configuration, or by one of its directories.
    pub(crate) fn of_files(config: Option<PathBuf>, data_dir: Option<PathBuf>) -> Self {
        Self { data_dir, config, ..Self::default() }
    }

    /// Finds the server.
    pub(crate) fn server(&self) -> anyhow::Result<Server> {
        self.find(&Names::of_environment(), &Candidates::find())
    }

    /// Finds the server of a command that also talks to another one, which has this profile.
    pub(crate) fn server_besides(&self, profile: &str) -> anyhow::Result<Server> {
        let mut candidates = Candidates::find();
        candidates.profiles.retain(|name| name != profile);
        self.find(&Names::of_environment(), &candidates)
    }

    /// Finds a server by its files, for the commands that are about these files. URLs in the
    /// environment do not count, because `env` is what sets them.
    pub(crate) fn local_server(&self) -> anyhow::Result<Server> {
        let Names { config, data_dir, .. } = Names::of_environment();
        let environment = Names { config, data_dir, ..Names::default() };
        let candidates = Candidates { profiles: Vec::new(), ..Candidates::find() };
        let server = self.find(&environment, &candidates)?;
        if server.files.is_none() {
            return Err(usage(format!(
                "this command needs the files of the server at {}: specify them with --data-dir \
                 DIR or --config node.toml",
                server.s3.or(server.admin).unwrap_or_default()
            )));
        }
        Ok(Server { is_root: true, ..server })
    }

    /// Finds the server whose client settings `env` prints. URLs in the environment do not count,
    /// because `env` is what sets them.
    pub(crate) fn server_for_settings(&self) -> anyhow::Result<Server> {
        let environment =
            Names { s3: None, admin: None, aws_profile: None, ..Names::of_environment() };
        let server = self.find(&environment, &Candidates::find())?;
        if server.has_profile() { Ok(server) } else { self.local_server() }
    }

    /// Returns the directories of the server that `--config` or `--data-dir` specifies, if any.
    pub(crate) fn named_directories(&self) -> anyhow::Result<Vec<PathBuf>> {
        let Some(file) = &self.config else { return Ok(Vec::from_iter(self.data_dir.clone())) };
        let config =
            Config::load_with_directories(Some(file), std::env::vars(), self.data_dir.as_slice())?;
        Ok(config.all_disks().cloned().collect())
    }

    /// Returns a client of the server's admin API.
    pub(crate) fn admin_client(&self) -> anyhow::Result<Client> {
        self.server()?.admin_client()
    }

    /// Returns a client of the server's S3.
    pub(crate) fn s3_client(&self) -> anyhow::Result<S3Client> {
        self.server()?.s3_client()
    }

    fn find(&self, environment: &Names, candidates: &Candidates) -> anyhow::Result<Server> {
        let flags = Names {
            config: self.config.clone(),
            data_dir: self.data_dir.clone(),
            s3: self.endpoint.clone(),
            admin: self.admin.clone(),
            profile: self.profile.clone(),
            aws_profile: None,
        };
        let is_by_flags = flags.has_files() || flags.has_urls() || flags.profile.is_some();
        let named = if is_by_flags { &flags } else { environment };
        let (cluster_file, ca) = (self.cluster_file.clone(), self.ca.clone());

        // After `eval "$(ferrozone env)"`, the profile still knows the admin port.
        if let Some(profile) = named.exported_profile(candidates).filter(|_| !is_by_flags) {
            let profile = Profile { ca: ca.or(profile.ca.clone()), ..profile };
            return Ok(Server {
                cluster_file,
                ..Server::of_profile(profile.with_reachable_node())
            });
        }

        let is_named = named.has_files() || named.has_urls();
        let profile = match (&named.profile, &named.aws_profile) {
            (Some(_), _) if named.has_files() || (named.has_urls() && !is_by_flags) => {
                return Err(usage(
                    "the profile and another option specify two servers: remove a flag, or unset \
                     a variable",
                ));
            }
            (Some(name), _) => Some(Profile::named(name)?),
            _ if is_named => None,
            (None, Some(name)) => Some(Profile::of_aws(name).context("read AWS_PROFILE")?),
            (None, None) => candidates.only_profile()?,
        };
        if let Some(mut profile) = profile {
            profile.endpoint = named.s3.clone().or(profile.endpoint);
            profile.admin = named.admin.clone().or(profile.admin);
            profile.ca = ca.or(profile.ca);
            if profile.endpoint.is_none() {
                return Err(usage(
                    "the profile has no endpoint_url, so it refers to AWS: specify another server \
                     with --profile NAME or --data-dir DIR, or unset AWS_PROFILE",
                ));
            }
            if !named.has_urls() {
                profile = profile.with_reachable_node();
            }
            return Ok(Server { cluster_file, ..Server::of_profile(profile) });
        }

        let files = if let (false, [only]) = (is_named, candidates.running.as_slice()) {
            Some(ServerFiles::of_running(only, None))
        } else if flags.has_files() || !named.has_urls() {
            Some(candidates.open(named)?)
        } else if !is_by_flags && environment.has_files() {
            let files = candidates.open(environment)?;
            if !files.endpoints.admin.is_empty() && !named.lead_to(&files) {
                return Err(usage(format!(
                    "the environment specifies two servers, {} and the one of {}: unset a \
                     variable, or choose one with --endpoint, --admin, --config or --data-dir",
                    named.s3.as_ref().or(named.admin.as_ref()).map_or("", String::as_str),
                    files.source.display()
                )));
            }
            Some(files).filter(|files| named.lead_to(files))
        } else {
            // Nobody asked for these files, so it is no fault if they cannot be read. Who names an
            // admin port or has the access key of an app gets no stronger key from a running
            // server.
            let port = |url: &str| url.parse().ok().as_ref().map(Endpoint::port);
            let wanted = named.s3.as_deref().and_then(port).filter(|_| named.admin.is_none());
            let running = candidates.running.iter();
            let running = running.filter(|it| wanted.is_some() && port(&it.endpoints.s3) == wanted);
            let running = running.map(|server| ServerFiles::of_running(server, None));
            let at_hand = candidates.open(environment).ok().into_iter();
            let mut all = running.filter(ServerFiles::is_root_in_environment).chain(at_hand);
            all.find(|files| named.lead_to(files))
        };

        Ok(Server {
            is_root: flags.has_files() || (named.s3.is_none() && files.is_some()),
            s3: named.s3.clone(),
            admin: named.admin.clone(),
            files,
            profile: None,
            cluster_file,
            ca,
        })
    }
}

/// Moves connection options that precede the command behind it, where clap expects them. They cannot
/// be options of the program itself, because `server` and `login` give some of them another meaning.
pub(crate) fn move_leading_options(mut words: Vec<OsString>) -> Vec<OsString> {
    let options = ConnectionArgs::augment_args(clap::Command::new("options"));
    let length_of = |word: &OsString| {
        let word = word.to_string_lossy();
        let word = word.strip_prefix("--")?;
        let (name, has_value) = word.split_once('=').map_or((word, false), |it| (it.0, true));
        let option = options.get_arguments().find(|it| it.get_long() == Some(name))?;
        Some(if option.get_action().takes_values() && !has_value { 2 } else { 1 })
    };

    let mut command = 1;
    while let Some(length) = words.get(command).and_then(length_of) {
        command += length;
    }
    if command < words.len() {
        words[1..=command].rotate_right(1);
    }
    words
}

/// The servers that a command can mean if nothing names one.
#[derive(Default)]
struct Candidates {
    default_dir: PathBuf,
    running: Vec<RunningServer>,
    /// The names of the saved profiles.
    profiles: Vec<String>,
    default_profile: Option<String>,
}

impl Candidates {
    fn find() -> Self {
        let (running, profiles) = (RunningServer::all(), Profile::saved_names());
        Self {
            default_dir: DATA_DIR_DEFAULT.into(),
            running,
            profiles,
            default_profile: Profile::default_name(),
        }
    }

    fn running_on(&self, disk: &Path) -> Option<&RunningServer> {
        self.running.iter().find(|server| server.has_disk(disk))
    }

    /// Opens the files that are named, or else those in the default directory.
    fn open(&self, names: &Names) -> anyhow::Result<ServerFiles> {
        match names.data_dir.as_deref().and_then(|it| Some((self.running_on(it)?, it))) {
            Some((server, disk)) if names.config.is_none() || !has_endpoints(disk) => {
                Ok(ServerFiles::of_running(server, Some(disk)))
            }
            _ => ServerFiles::read(names.config.clone(), names.data_dir.clone(), &self.default_dir),
        }
    }

    /// Returns the flags that name each of them.
    fn flags(&self) -> Vec<String> {
        let flag = |name, path: &Path| format!("--{name} {}", quoted(&path.to_string_lossy()));
        let mut all = Vec::from_iter(self.profiles.iter().map(|name| format!("--profile {name}")));
        for server in &self.running {
            let disk = flag("data-dir", server.disks.first().unwrap_or(&self.default_dir));
            let Endpoints { s3, admin, .. } = &server.endpoints;
            all.push(format!("{disk}  # {}", on_loopback(if s3.is_empty() { admin } else { s3 })));
        }
        if self.default_dir.exists() && self.running_on(&self.default_dir).is_none() {
            all.push(flag("data-dir", &self.default_dir));
        }
        all
    }

    /// Returns the default profile, or else the only candidate if that is a profile. Fails if there are
    /// several.
    fn only_profile(&self) -> anyhow::Result<Option<Profile>> {
        let flags = self.flags();
        let default = self.default_profile.as_ref().filter(|name| self.profiles.contains(name));
        if flags.len() > 1 && default.is_none() {
            return Err(usage(format!(
                "several servers are known here. Add one of these options, set FERROZONE_PROFILE \
                 or FERROZONE_DATA_DIR, or choose a profile with `ferrozone login --name NAME \
                 --default`:\n  {}",
                Vec::from_iter(flags.iter().map(|it| printable(it))).join("\n  ")
            )));
        }
        let Some(name) = default.or(self.profiles.first()) else { return Ok(None) };

        // The user may be thinking of a server on this machine that has stopped.
        static NOTICE: Once = Once::new();
        if std::io::stderr().is_terminal() {
            NOTICE.call_once(|| eprintln!("(profile {})", printable(name)));
        }
        Profile::saved(name)
    }
}

/// Returns whether commands that have this process's environment need no flag to find a server.
pub(crate) fn has_one_candidate() -> bool {
    Names::of_environment() == Names::default() && Candidates::find().flags().len() == 1
}

/// What the flags, or the variables, say about the server.
#[derive(Debug, Default, PartialEq)]
struct Names {
    config: Option<PathBuf>,
    data_dir: Option<PathBuf>,
    s3: Option<String>,
    admin: Option<String>,
    profile: Option<String>,
    /// A profile of the aws cli, which counts only if nothing else names a server.
    aws_profile: Option<String>,
}

impl Names {
    fn of_environment() -> Self {
        Self {
            config: path_variable("FERROZONE_CONFIG"),
            data_dir: path_variable("FERROZONE_DATA_DIR"),
            // The aws cli prefers the first one too, so both talk to the same server.
            s3: variable("AWS_ENDPOINT_URL_S3").or_else(|| variable("AWS_ENDPOINT_URL")),
            admin: variable("FERROZONE_ADMIN_URL"),
            profile: variable("FERROZONE_PROFILE"),
            aws_profile: variable("AWS_PROFILE"),
        }
    }

    /// Returns the saved profile whose settings `ferrozone env` has exported as these variables.
    fn exported_profile(&self, candidates: &Candidates) -> Option<Profile> {
        let url = self.s3.as_ref().filter(|_| !self.has_files() && self.admin.is_none())?;
        let names = candidates.profiles.iter();
        let names = names.filter(|name| self.profile.as_ref().is_none_or(|it| it == *name));
        names.filter_map(|name| Profile::saved(name).ok()?).find(|it| it.is_exported_as(url))
    }

    /// Returns whether each of the URLs is one of this server.
    fn lead_to(&self, files: &ServerFiles) -> bool {
        self.s3.as_ref().is_none_or(|url| files.serves_s3_at(url))
            && self.admin.as_ref().is_none_or(|url| is_same_port(&files.endpoints.admin, url))
    }

    fn has_files(&self) -> bool {
        self.config.is_some() || self.data_dir.is_some()
    }

    fn has_urls(&self) -> bool {
        self.s3.is_some() || self.admin.is_some()
    }
}

/// The server of a command.
#[derive(Default)]
pub(crate) struct Server {
    /// The URLs that were given. They come before those in the files.
    s3: Option<String>,
    admin: Option<String>,
    files: Option<ServerFiles>,
    /// The profile whose access key signs.
    profile: Option<Profile>,
    /// Whether requests to S3 are signed with the root user's key in the files.
    is_root: bool,
    cluster_file: Option<PathBuf>,
    ca: Option<PathBuf>,
}

impl Server {
    /// Returns the server of a profile.
    pub(crate) fn of_profile(profile: Profile) -> Self {
        let Profile { endpoint: s3, admin, ca, .. } = profile.clone();
        Self { s3, admin, ca, profile: Some(profile), ..Self::default() }
    }

    /// Returns whether a profile names it, so that its files are not known.
    pub(crate) const fn has_profile(&self) -> bool {
        self.profile.is_some()
    }

    /// Returns the URL of S3, if it is known.
    pub(crate) fn known_s3_url(&self) -> Option<&str> {
        let own = self.files.as_ref().map(|files| files.endpoints.s3.as_str());
        self.s3.as_deref().or(own).filter(|url| !url.is_empty())
    }

    /// Returns the URL of the admin port, if it is known.
    pub(crate) fn known_admin_url(&self) -> Option<&str> {
        let own = self.files.as_ref().map(|files| files.endpoints.admin.as_str());
        self.admin.as_deref().or(own).filter(|url| !url.is_empty())
    }

    /// Returns the URL of S3.
    pub(crate) fn s3_url(&self) -> anyhow::Result<&str> {
        self.known_s3_url().ok_or_else(|| self.unknown_port("S3", "--endpoint URL"))
    }

    fn unknown_port(&self, port: &str, flag: &str) -> anyhow::Error {
        let problem = match (&self.files, self.s3.as_ref().or(self.admin.as_ref())) {
            (None, Some(url)) if self.profile.is_some() => {
                return usage(format!(
                    "this command needs {port}, which the profile lacks: add {flag} to --profile \
                     NAME, or save it with `ferrozone login {url} {flag}`"
                ));
            }
            (None, Some(url)) => format!(
                "this command needs {port} of the server at {url}, whose files are not known"
            ),
            (Some(files), _) if !files.endpoints.admin.is_empty() => {
                format!("the node of {} has no gateway", files.source.display())
            }
            (files, _) => {
                let directory = files.as_ref().map_or(Path::new(""), |files| &files.data_dir);
                format!("no server has run in {}", directory.display())
            }
        };

        let service = match registry::is_service_hidden() {
            true => ". For this machine's systemd service, run the command with sudo",
            false => "",
        };
        usage(format!(
            "{problem}: specify it with --data-dir DIR, --config node.toml or {flag}, or use \
             `ferrozone login URL`{service}"
        ))
    }

    /// Returns the region that requests are signed for.
    pub(crate) fn region(&self) -> String {
        let own = self.files.as_ref().map(|files| files.endpoints.region.clone());
        let own = own.filter(|region| !region.is_empty());
        own.or_else(|| self.profile.as_ref()?.region.clone())
            .or_else(|| variable("AWS_REGION"))
            .or_else(|| variable("AWS_DEFAULT_REGION"))
            .unwrap_or_else(|| Config::default().s3.region)
    }

    /// Returns the addresses and the region, for the settings of other clients.
    pub(crate) fn endpoints(&self) -> Endpoints {
        let own = || self.files.as_ref().map(ServerFiles::public_s3_url);
        Endpoints {
            s3: self.s3.clone().or_else(own).unwrap_or_default(),
            admin: on_loopback(self.known_admin_url().unwrap_or_default()),
            region: self.region(),
            ..Endpoints::default()
        }
    }

    /// Returns the root user's key.
    pub(crate) fn root_credentials(&self) -> anyhow::Result<Credentials> {
        self.files.as_ref().context("the server's files are not known")?.root_credentials()
    }

    /// Returns the server's configuration, or the defaults if it was not named.
    pub(crate) fn config(&self) -> anyhow::Result<Config> {
        let files = self.files.as_ref().context("the server's files are not known")?;
        let config = match (&files.config, &files.running) {
            (Some(config), _) => return Ok(config.clone()),
            (None, Some(RunningServer { config, data_disks, .. })) => {
                Config::load_with_directories(config.as_deref(), std::env::vars(), data_disks)?
            }
            (None, None) => Config::load(None, std::env::vars())?,
        };
        Ok(Config { data_dir: files.data_dir.clone(), ..config })
    }

    /// Returns a client of the admin API.
    pub(crate) fn admin_client(&self) -> anyhow::Result<Client> {
        let url = self.known_admin_url();
        let url = url.ok_or_else(|| self.unknown_port("the admin port", "--admin URL"))?;
        let address = parse_url(url)?;

        // The cluster key comes first, because a shell often has the key of some app.
        let key = match self.key_file() {
            Some(file) => {
                let cluster = ClusterIdentity::load(&file)?;
                ClientKey::Cluster(cluster.key()?)
            }
            None => ClientKey::Access(self.access_key(url)?),
        };
        let proxy = self.proxy(&address);
        Ok(Client::new(address, self.tls(url)?, key).with_proxy(proxy))
    }

    /// Gives a new fingerprint to the saved profiles that know this server by its old one.
    pub(crate) fn pin(&self, fingerprint: wire::cluster::join::Fingerprint) -> anyhow::Result<()> {
        let Some(used) = self.profile.as_ref().filter(|it| it.fingerprint.is_some()) else {
            return Ok(());
        };
        for name in Profile::saved_names() {
            let saved = Profile::saved(&name).unwrap_or_default();
            if let Some(saved) = saved.filter(|it| it.fingerprint == used.fingerprint) {
                Profile { fingerprint: Some(fingerprint), ..saved }.save(&name)?;
            }
        }
        Ok(())
    }

    /// Updates the nodes that the saved profiles of this cluster remember.
    pub(crate) fn remember_nodes(&self, nodes: &[NodeInfo]) -> anyhow::Result<()> {
        let Some(used) = self.profile.as_ref().filter(|it| !it.nodes.is_empty()) else {
            return Ok(());
        };
        for name in Profile::saved_names() {
            let Some(mut saved) = Profile::saved(&name).unwrap_or_default() else { continue };
            if saved.shares_nodes_with(used) && saved.remember_nodes(nodes) {
                saved.save(&name)?;
            }
        }
        Ok(())
    }

    /// Returns the profile that specifies this server, if any.
    pub(crate) const fn profile(&self) -> Option<&Profile> {
        self.profile.as_ref()
    }

    /// Returns a client of S3.
    pub(crate) fn s3_client(&self) -> anyhow::Result<S3Client> {
        self.s3_client_at(self.s3_url()?)
    }

    /// Returns a client of S3 at another URL of the same server.
    pub(crate) fn s3_client_at(&self, url: &str) -> anyhow::Result<S3Client> {
        let config = self.unsigned_s3_config(url)?;
        Ok(S3Client::new(s3_client::Config { credentials: Some(self.credentials(url)?), ..config }))
    }

    /// Returns the settings for S3 at `url`, without credentials.
    pub(crate) fn unsigned_s3_config(&self, url: &str) -> anyhow::Result<s3_client::Config> {
        let endpoint = parse_url(url)?;
        Ok(s3_client::Config {
            tls: self.tls(url)?,
            proxy: self.proxy(&endpoint),
            region: self.region(),
            is_virtual_hosted: self.profile.as_ref().is_some_and(|it| it.is_virtual_hosted),
            connections: S3_CONNECTIONS,
            patience: PATIENCE,
            ..s3_client::Config::new(endpoint)
        })
    }

    /// A command that has the files of a node runs on it, and reaches its cluster as the node does.
    fn proxy(&self, endpoint: &Endpoint) -> Option<Proxy> {
        Proxy::of_environment(endpoint).filter(|_| self.files.is_none())
    }

    /// Returns the credentials for S3 at `url`.
    pub(crate) fn credentials(&self, url: &str) -> anyhow::Result<s3_client::Credentials> {
        if self.is_root {
            let root = self.root_credentials()?;
            return Ok(s3_client::Credentials::new(root.access_key, root.secret_key));
        }

        let AccessKey { id, secret, token, .. } = self.access_key(url)?;
        let credentials = s3_client::Credentials::new(id, secret.0);
        Ok(match token {
            Some(token) => credentials.with_session_token(token.0),
            None => credentials,
        })
    }

    /// Returns the access key of the profile, or else that in the environment.
    fn access_key(&self, url: &str) -> anyhow::Result<AccessKey> {
        if let Some(profile) = self.profile.clone() {
            let Profile { access_key: id, secret_key: secret, session_token: token, .. } = profile;
            return Ok(AccessKey { id, secret, token, region: self.region() });
        }

        let (Some(id), Some(secret)) =
            (secret_variable("AWS_ACCESS_KEY_ID"), secret_variable("AWS_SECRET_ACCESS_KEY"))
        else {
            return Err(usage(format!(
                "there is no access key for {url}: set AWS_ACCESS_KEY_ID and \
                 AWS_SECRET_ACCESS_KEY, or specify the server's files with --data-dir or --config"
            )));
        };
        let token = secret_variable("AWS_SESSION_TOKEN").map(Secret);
        Ok(AccessKey { id, secret: Secret(secret), token, region: self.region() })
    }

    /// Returns the file with the cluster's id and key.
    fn key_file(&self) -> Option<PathBuf> {
        self.cluster_file.clone().or_else(|| self.files.as_ref().map(ServerFiles::cluster_file))
    }

    /// Returns how the certificate at `url` is checked, or `None` for plain HTTP.
    fn tls(&self, url: &str) -> anyhow::Result<Option<Arc<dyn ClientTls>>> {
        let address = parse_url(url)?;
        if !address.is_https() {
            return Ok(None);
        }

        let pinned = self.profile.as_ref().and_then(|profile| profile.fingerprint);
        let pinned = pinned.or_else(|| {
            // The key may have been rotated since the start.
            let files = self.files.as_ref()?;
            let at_start = files.endpoints.fingerprint?;
            let cluster = ClusterIdentity::load(&files.cluster_file()).ok();
            cluster.and_then(|cluster| cluster.fingerprint()).or(Some(at_start))
        });
        if let Some(fingerprint) = pinned.filter(|_| self.known_admin_url() == Some(url)) {
            return Ok(Some(CertificatePin::Authority(fingerprint).into_tls(None, None)));
        }

        let file = self.ca.clone().or_else(|| path_variable("AWS_CA_BUNDLE"));
        let authorities = Authorities::open(file.as_deref());

        // The files say at which address the server listens, but its certificate is for a name.
        let own = self.own_certificate(url).and_then(|file| tls::OwnCertificate::read(file).ok());
        let name = own.as_ref().map(|own| own.name(address.host()));
        if let Some(own) = own.filter(|_| self.ca.is_none()) {
            return Ok(Some(own.pinned(name, authorities.ok())));
        }
        let authorities = match file {
            Some(_) => authorities?,
            None => authorities.context("specify the certificate's CA with --ca PEM")?,
        };
        Ok(Some(authorities.into_tls(name)))
    }

    /// Returns the file with the certificate that the server shows at `url`.
    fn own_certificate(&self, url: &str) -> Option<&Path> {
        let files = self.files.as_ref()?;
        let own = &files.endpoints;
        match is_same_port(&own.admin, url) {
            true => own.admin_certificate.as_deref(),
            false => own.s3_certificate.as_deref().filter(|_| files.serves_s3_at(url)),
        }
    }
}

/// Returns the settings for another server than the command's own. Its certificate is checked by
/// `ca`, or else by the authorities that the machine trusts.
pub(crate) fn foreign_s3_config(
    url: &str,
    region: Option<String>,
    ca: Option<&Path>,
) -> anyhow::Result<s3_client::Config> {
    let endpoint = parse_url(url)?;
    let authorities = endpoint.is_https().then(|| Authorities::open(ca)).transpose()?;
    Ok(s3_client::Config {
        tls: authorities.map(|authorities| authorities.into_tls(None)),
        proxy: Proxy::of_environment(&endpoint),
        region: region.unwrap_or_else(|| Config::default().s3.region),
        connections: S3_CONNECTIONS,
        patience: PATIENCE,
        ..s3_client::Config::new(endpoint)
    })
}

fn parse_url(url: &str) -> anyhow::Result<Endpoint> {
    url.parse().map_err(|error| usage(format!("{error}")))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::files::endpoints_of_config;
    use super::*;

    fn config(dir: &Path, text: &str) -> Config {
        let file = dir.join("node.toml");
        std::fs::write(&file, text).unwrap();
        Config::load(Some(&file), std::iter::empty()).unwrap()
    }

    /// Returns the ports of S3 and of the admin API that a command would use, and whose key signs
    /// for S3. `DIR/a` and `DIR/default` hold servers at the ports 11, 12 and 1, 2.
    fn found(flags: &str, variables: &str) -> String {
        #[derive(Parser)]
        struct Command {
            #[command(flatten)]
            args: ConnectionArgs,
        }

        let dir = tempfile::tempdir().unwrap();
        for (name, port) in [("default", 1), ("a", 11)] {
            let url = |port| format!("http://127.0.0.1:{port}");
            let endpoints = Endpoints { s3: url(port), admin: url(port + 1), ..Default::default() };
            std::fs::create_dir(dir.path().join(name)).unwrap();
            node::files::write_json(&Endpoints::file(&dir.path().join(name)), &endpoints).unwrap();
        }
        let parse = |line: &str| {
            let line = format!("x {line}").replace("DIR", &dir.path().display().to_string());
            Command::parse_from(line.replace("PORT", "http://localhost").split_whitespace()).args
        };

        let ConnectionArgs { config, data_dir, endpoint: s3, admin, .. } = parse(variables);
        let environment = Names { config, data_dir, s3, admin, ..Names::default() };
        let candidates =
            Candidates { default_dir: dir.path().join("default"), ..Default::default() };
        let Ok(server) = parse(flags).find(&environment, &candidates) else {
            return "refused".to_owned();
        };
        let port =
            |url: Option<&str>| url.map_or("-", |url| url.rsplit(':').next().unwrap()).into();
        let key = if server.is_root { "root" } else { "environment" };
        [port(server.known_s3_url()), port(server.known_admin_url()), key.to_owned()].join(" ")
    }

    #[test]
    fn flags_come_before_variables_and_these_before_the_default() {
        for (flags, variables, expected) in [
            ("", "", "1 2 root"),
            ("", "--data-dir DIR/a", "11 12 root"),
            ("--data-dir DIR/a", "--endpoint PORT:7 --admin PORT:8", "11 12 root"),
            ("--data-dir DIR/a --endpoint PORT:7", "", "7 12 root"),
            ("--data-dir DIR/empty", "--endpoint PORT:7", "- - root"),
            ("", "--endpoint PORT:7 --admin PORT:8", "7 8 environment"),
            ("", "--endpoint PORT:7 --data-dir DIR/empty", "7 - environment"),
        ] {
            assert_eq!(found(flags, variables), expected, "{flags} with {variables}");
        }
    }

    #[test]
    fn two_servers_are_never_mixed() {
        for (flags, variables, expected) in [
            // The files at hand are used only if they belong to the server at the URL.
            ("", "--endpoint PORT:1", "1 2 environment"),
            ("--admin PORT:12", "--data-dir DIR/a", "11 12 root"),
            ("", "--endpoint PORT:7", "7 - environment"),
            ("--endpoint PORT:7", "--data-dir DIR/a --admin PORT:8", "7 - environment"),
            ("--admin PORT:8", "--endpoint PORT:7", "- 8 environment"),
            ("--endpoint PORT:1 --admin PORT:8", "", "1 8 environment"),
            ("", "--data-dir DIR/a --endpoint PORT:11", "11 12 environment"),
            ("", "--data-dir DIR/a --endpoint PORT:1", "refused"),
        ] {
            assert_eq!(found(flags, variables), expected, "{flags} with {variables}");
        }

        assert!(is_same_port("http://0.0.0.0:9", "http://127.0.0.2:9/"));
        for other in ["http://127.0.0.2:9", "https://127.0.0.1:9", "http://example.com:9", ""] {
            assert!(!is_same_port("http://127.0.0.1:9", other), "{other}");
        }
    }

    #[test]
    fn address_is_found_in_the_configuration() {
        let dir = tempfile::tempdir().unwrap();
        let stored = Endpoints { admin: "http://127.0.0.1:2".to_owned(), ..Endpoints::default() };
        let of = |text| endpoints_of_config(&config(dir.path(), text), Some(stored.clone())).admin;
        assert_eq!(of(""), "http://127.0.0.1:9001");
        assert_eq!(of("[admin]\naddress = \"0.0.0.0:9101\""), "http://127.0.0.1:9101");
        let with_certificate = "[admin]\naddress = \"[::]:9101\"\ncertificate = \"c\"\nkey = \"k\"";
        assert_eq!(of(with_certificate), "https://[::1]:9101");
        assert_eq!(of("[admin]\naddress = \"127.0.0.1:0\""), stored.admin, "a free port");
    }

    #[test]
    fn every_command_takes_the_directory_alike() {
        use clap::CommandFactory;
        let takes = |words: &str| crate::Arguments::try_parse_from(words.split(' ')).is_ok();
        for words in [
            "ferrozone server --data-dir d",
            "ferrozone env --data-dir d",
            "ferrozone admin --data-dir d damage",
            "ferrozone status --data-dir d",
            "ferrozone volume list --data-dir d",
            "ferrozone ls --data-dir d",
            "ferrozone server d",
            "ferrozone recover d",
        ] {
            assert!(takes(words), "{words}");
        }

        crate::Arguments::command().debug_assert();
    }

    #[test]
    fn leading_options_move_behind_the_command() {
        for (given, expected) in [
            ("f --json --profile ls ls -r", "f ls --json --profile ls -r"),
            ("f --ca=x bucket list", "f bucket --ca=x list"),
            ("f ls --json", "f ls --json"),
            ("f --help", "f --help"),
            ("f --profile", "f --profile"),
        ] {
            let words = move_leading_options(given.split(' ').map(OsString::from).collect());
            assert_eq!(words.join(" ".as_ref()), expected);
        }
    }
}

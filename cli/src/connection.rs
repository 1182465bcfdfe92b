//! How every command finds its server, and the keys with which it signs (docs/cli.md).
//!
//! A server is named by its files (`--config`, `--data-dir`) or by its URLs (`--endpoint`,
//! `--admin`). Flags come first, then the variables of the same meaning, then `./ferrozone-data`.
//!
//! Invariants:
//! * A command talks only to the server that was named. If URLs name it, files that no flag names
//!   are used only if their server listens at these URLs.
//! * `./ferrozone-data` may have been planted. Unless it is named, it is used only if it belongs to
//!   the user or to root, and if its server is on this machine.
//! * The cluster key is never sent. The signature is made from it but reveals nothing of it.
//!
//! Not here: which certificate is accepted (`tls`), exit codes and JSON (`output`).

pub(crate) mod tls;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use admin_api::{AccessKey, Client, ClientKey};
use anyhow::Context;
use clap::Args;
use http_client::{ClientTls, Endpoint, TrustStore, system_authorities};
use node::Endpoints;
use node::config::{Config, Role};
use node::files::read_json;
use node::identity::{ClusterIdentity, Credentials};
use s3_client::S3Client;
use wire::cluster_key::ClusterKey;
use wire::om::Secret;

use crate::output::usage;
use crate::show::printable;

/// Where `ferrozone server` puts its data unless it is told.
const DATA_DIR_DEFAULT: &str = "./ferrozone-data";

/// Connections to S3 of one command. Twice the number of concurrent copies, because a large file
/// sends several parts at once.
const S3_CONNECTIONS: usize = 16;

/// The heading of the common options in the help.
const HEADING: &str = "Options of all commands";

/// How the server is found, for the end of the help.
pub(crate) const SERVER_ORDER: &str = "\
The server is the first of these that is named:
  1. --config, --data-dir, --endpoint, --admin
  2. FERROZONE_CONFIG, FERROZONE_DATA_DIR, AWS_ENDPOINT_URL, FERROZONE_ADMIN_URL
  3. the one in ./ferrozone-data";

/// Arguments of every command that talks to a server.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct ConnectionArgs {
    /// Data directory of a server on this machine, which has its addresses and keys [default:
    /// ./ferrozone-data].
    #[arg(long, global = true, help_heading = HEADING, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Configuration of a node, which has its addresses and keys.
    #[arg(long, global = true, help_heading = HEADING, value_name = "NODE_TOML")]
    config: Option<PathBuf>,
    /// URL of S3. Without a server's files, the keys are AWS_ACCESS_KEY_ID and
    /// AWS_SECRET_ACCESS_KEY.
    #[arg(long, global = true, help_heading = HEADING, value_name = "URL")]
    pub(crate) endpoint: Option<String>,
    /// URL of a node's admin port. Without a server's files or --cluster-file, the keys are the
    /// same as for --endpoint.
    #[arg(long, global = true, help_heading = HEADING, value_name = "URL")]
    admin: Option<String>,
    /// File with the cluster's id and key, which signs calls to the admin port.
    #[arg(long, global = true, help_heading = HEADING, value_name = "FILE")]
    cluster_file: Option<PathBuf>,
    /// Authorities that signed the server's certificate [default: the cluster's, else
    /// AWS_CA_BUNDLE, else the machine's].
    #[arg(long, global = true, help_heading = HEADING, value_name = "PEM")]
    ca: Option<PathBuf>,
    /// Print results and errors as JSON, one value in each line.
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
        self.find(&Names::of_environment(), Path::new(DATA_DIR_DEFAULT))
    }

    /// Finds a server by its files, for the commands that are about these files. URLs in the
    /// environment do not count, because `env` is what sets them.
    pub(crate) fn local_server(&self) -> anyhow::Result<Server> {
        let Names { config, data_dir, .. } = Names::of_environment();
        let environment = Names { config, data_dir, ..Names::default() };
        let server = self.find(&environment, Path::new(DATA_DIR_DEFAULT))?;
        if server.files.is_none() {
            return Err(usage(format!(
                "this command needs the files of the server at {}: name them by --data-dir DIR or \
                 --config node.toml",
                server.s3.or(server.admin).unwrap_or_default()
            )));
        }
        Ok(Server { is_root: true, ..server })
    }

    /// Returns a client of the server's admin API.
    pub(crate) fn admin_client(&self) -> anyhow::Result<Client> {
        self.server()?.admin_client()
    }

    /// Returns a client of the server's S3.
    pub(crate) fn s3_client(&self) -> anyhow::Result<S3Client> {
        self.server()?.s3_client()
    }

    fn find(&self, environment: &Names, default_dir: &Path) -> anyhow::Result<Server> {
        let flags = Names {
            config: self.config.clone(),
            data_dir: self.data_dir.clone(),
            s3: self.endpoint.clone(),
            admin: self.admin.clone(),
            profile: None,
        };
        let is_by_flags = flags.has_files() || flags.has_urls();
        let named = if is_by_flags { &flags } else { environment };
        if let Some(profile) = &named.profile
            && !named.has_files()
            && !named.has_urls()
        {
            return Err(usage(format!(
                "AWS_PROFILE is {profile}, but profiles are not read: name the server by \
                 --endpoint URL or --data-dir DIR, or unset the variable"
            )));
        }

        let files = if flags.has_files() || !named.has_urls() {
            Some(ServerFiles::open(named, default_dir)?)
        } else if !is_by_flags && environment.has_files() {
            let files = ServerFiles::open(environment, default_dir)?;
            if !files.endpoints.admin.is_empty() && !files.listens_at(named) {
                return Err(usage(format!(
                    "the environment names two servers, {} and the one of {}: unset a variable, \
                     or choose by --endpoint, --admin, --config or --data-dir",
                    named.s3.as_ref().or(named.admin.as_ref()).map_or("", String::as_str),
                    files.source.display()
                )));
            }
            Some(files).filter(|files| files.listens_at(named))
        } else {
            // Nobody asked for these files, so it is no fault if they cannot be read.
            ServerFiles::open(environment, default_dir).ok().filter(|files| files.listens_at(named))
        };

        Ok(Server {
            is_root: flags.has_files() || (named.s3.is_none() && files.is_some()),
            s3: named.s3.clone(),
            admin: named.admin.clone(),
            files,
            cluster_file: self.cluster_file.clone(),
            ca: self.ca.clone(),
        })
    }
}

/// What the flags, or the variables, say about the server.
#[derive(Debug, Default)]
struct Names {
    config: Option<PathBuf>,
    data_dir: Option<PathBuf>,
    s3: Option<String>,
    admin: Option<String>,
    /// A profile of the aws cli. It is not read, but it shows that the user means some server.
    profile: Option<String>,
}

impl Names {
    fn of_environment() -> Self {
        Self {
            config: path_variable("FERROZONE_CONFIG"),
            data_dir: path_variable("FERROZONE_DATA_DIR"),
            // The aws cli prefers the first one too, so both talk to the same server.
            s3: variable("AWS_ENDPOINT_URL_S3").or_else(|| variable("AWS_ENDPOINT_URL")),
            admin: variable("FERROZONE_ADMIN_URL"),
            profile: variable("AWS_PROFILE"),
        }
    }

    fn has_files(&self) -> bool {
        self.config.is_some() || self.data_dir.is_some()
    }

    fn has_urls(&self) -> bool {
        self.s3.is_some() || self.admin.is_some()
    }
}

/// The configuration or the data directory of a server.
struct ServerFiles {
    /// The one that was named.
    source: PathBuf,
    config: Option<Config>,
    data_dir: PathBuf,
    /// Where the server listens. An address that is not known is empty.
    endpoints: Endpoints,
}

impl ServerFiles {
    fn open(names: &Names, default_dir: &Path) -> anyhow::Result<Self> {
        let Some(file) = &names.config else {
            let data_dir = names.data_dir.as_deref().unwrap_or(default_dir).to_owned();
            let endpoints = read_json(&Endpoints::file(&data_dir))?.unwrap_or_default();
            if names.data_dir.is_none() {
                require_own(&data_dir, &endpoints)?;
            }
            return Ok(Self { source: data_dir.clone(), config: None, data_dir, endpoints });
        };

        let directories = names.data_dir.as_slice();
        let mut config = Config::load_with_directories(Some(file), std::env::vars(), directories)?;
        // The first of several disks may have failed. Those that have this file have the keys too.
        let intact = config.all_disks().find(|disk| Endpoints::file(disk).exists()).cloned();
        config.data_dir = intact.unwrap_or(config.data_dir);
        let stored = read_json(&Endpoints::file(&config.data_dir)).ok().flatten();
        Ok(Self {
            source: file.clone(),
            endpoints: endpoints_of_config(&config, stored),
            data_dir: config.data_dir.clone(),
            config: Some(config),
        })
    }

    /// Returns whether each of the URLs is one of this server.
    fn listens_at(&self, names: &Names) -> bool {
        let Endpoints { s3, admin, .. } = &self.endpoints;
        [(s3, &names.s3), (admin, &names.admin)]
            .into_iter()
            .all(|(own, url)| url.as_ref().is_none_or(|url| is_same_port(own, url)))
    }

    fn cluster_file(&self) -> PathBuf {
        self.config
            .as_ref()
            .map_or_else(|| self.data_dir.join("cluster.json"), Config::cluster_file)
    }

    fn root_credentials(&self) -> anyhow::Result<Credentials> {
        let Some(file) = self.config.as_ref().map(Config::credentials_file) else {
            return Endpoints::credentials(&self.data_dir);
        };
        read_json(&file)?.with_context(|| format!("{} does not exist", file.display()))
    }
}

/// Fails if somebody else may have put a data directory here, to lead requests to their server.
fn require_own(data_dir: &Path, endpoints: &Endpoints) -> anyhow::Result<()> {
    let user = rustix::process::geteuid().as_raw();
    let files =
        [data_dir.symlink_metadata(), data_dir.metadata(), Endpoints::file(data_dir).metadata()];
    let is_remote =
        |url: &&String| url.parse().is_ok_and(|it: Endpoint| !is_own_address(it.host()));

    let problem = if files.iter().flatten().any(|file| ![0, user].contains(&file.uid())) {
        "belongs to another user".to_owned()
    } else if let Some(url) = [&endpoints.s3, &endpoints.admin].into_iter().find(is_remote) {
        format!("names {}, which is not on this machine", printable(url))
    } else {
        return Ok(());
    };
    Err(usage(format!("{} {problem}: if you trust it, name it by --data-dir", data_dir.display())))
}

/// Returns whether a server on this machine could listen at a host's address.
fn is_own_address(host: &str) -> bool {
    is_this_machine(host) || host.parse().is_ok_and(|ip: IpAddr| UdpSocket::bind((ip, 0)).is_ok())
}

/// The server of a command.
pub(crate) struct Server {
    /// The URLs that were given. They come before those in the files.
    s3: Option<String>,
    admin: Option<String>,
    files: Option<ServerFiles>,
    /// Whether requests to S3 are signed with the root user's key in the files.
    is_root: bool,
    cluster_file: Option<PathBuf>,
    ca: Option<PathBuf>,
}

impl Server {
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
        usage(format!("{problem}: name it by --data-dir DIR, --config node.toml or {flag}"))
    }

    /// Returns the region that requests are signed for.
    pub(crate) fn region(&self) -> String {
        let own = self.files.as_ref().map(|files| files.endpoints.region.clone());
        let own = own.filter(|region| !region.is_empty());
        own.or_else(|| variable("AWS_REGION"))
            .or_else(|| variable("AWS_DEFAULT_REGION"))
            .unwrap_or_else(|| Config::default().s3.region)
    }

    /// Returns the addresses and the region, for the settings of other clients.
    pub(crate) fn endpoints(&self) -> Endpoints {
        Endpoints {
            s3: self.known_s3_url().unwrap_or_default().to_owned(),
            admin: self.known_admin_url().unwrap_or_default().to_owned(),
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
        match &files.config {
            Some(config) => Ok(config.clone()),
            None => {
                let data_dir = files.data_dir.clone();
                Ok(Config { data_dir, ..Config::load(None, std::env::vars())? })
            }
        }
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
                ClientKey::Cluster(ClusterKey::new(cluster.id, cluster.key()?))
            }
            None => ClientKey::Access(self.access_key(url)?),
        };
        Ok(Client::new(address, self.tls(url)?, key))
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
        Ok(s3_client::Config {
            tls: self.tls(url)?,
            region: self.region(),
            connections: S3_CONNECTIONS,
            ..s3_client::Config::new(parse_url(url)?)
        })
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

    /// Returns the access key in the environment.
    fn access_key(&self, url: &str) -> anyhow::Result<AccessKey> {
        let (Some(id), Some(secret)) =
            (variable("AWS_ACCESS_KEY_ID"), variable("AWS_SECRET_ACCESS_KEY"))
        else {
            return Err(usage(format!(
                "there is no key for {url}: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or \
                 name the server's files by --data-dir or --config"
            )));
        };
        let token = variable("AWS_SESSION_TOKEN").map(Secret);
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

        let config = self.files.as_ref().and_then(|files| files.config.as_ref());
        let beside = self.key_file().map(|file| file.with_file_name("ca.pem"));
        let authority = (self.ca.clone())
            .or_else(|| config.and_then(|config| config.internal.ca.clone()))
            .or(beside.filter(|file| file.is_file()))
            .or_else(|| path_variable("AWS_CA_BUNDLE"))
            .or_else(system_authorities);

        // The files say at which address the server listens, but its certificate is for a name.
        let own = self.own_certificate(url).and_then(|file| tls::OwnCertificate::read(file).ok());
        let name = match &own {
            Some(own) => own.name(address.host()),
            None => certified_name(address.host(), config)?,
        };

        if let Some(own) = own.filter(|_| self.ca.is_none()) {
            return own.pinned(Some(name), authority.as_deref()).map(Some);
        }
        let authority = authority.context("name the authority of the certificate: --ca PEM")?;
        Ok(Some(TrustStore::open(&authority, Some(name))?))
    }

    /// Returns the file with the certificate that the server shows at `url`.
    fn own_certificate(&self, url: &str) -> Option<&Path> {
        let own = &self.files.as_ref()?.endpoints;
        [(&own.s3, &own.s3_certificate), (&own.admin, &own.admin_certificate)]
            .into_iter()
            .find(|(own, _)| is_same_port(own, url))
            .and_then(|(_, file)| file.as_deref())
    }
}

/// Returns a client of another server than the command's own. Its certificate is checked by `ca`,
/// or else by the authorities that the machine trusts.
pub(crate) fn foreign_s3_client(
    url: &str,
    credentials: Option<s3_client::Credentials>,
    region: Option<String>,
    ca: Option<PathBuf>,
) -> anyhow::Result<S3Client> {
    let ca = ca.or_else(system_authorities);
    let server =
        Server { s3: None, admin: None, files: None, is_root: false, cluster_file: None, ca };
    Ok(S3Client::new(s3_client::Config {
        credentials,
        region: region.unwrap_or_else(|| Config::default().s3.region),
        ..server.unsigned_s3_config(url)?
    }))
}

fn parse_url(url: &str) -> anyhow::Result<Endpoint> {
    url.parse().map_err(|error| usage(format!("{error}")))
}

fn path_variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
}

fn variable(name: &str) -> Option<String> {
    path_variable(name).map(|value| value.to_string_lossy().into_owned())
}

/// Returns whether `url` leads to the port that listens at `own`.
pub(crate) fn is_same_port(own: &str, url: &str) -> bool {
    let (Ok(own), Ok(url)) = (own.parse::<Endpoint>(), url.parse::<Endpoint>()) else {
        return false;
    };
    let is_same_host = match own.host().parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() => is_this_machine(url.host()),
        Ok(ip) if url.host() == "localhost" => {
            ip == Ipv4Addr::LOCALHOST || ip == Ipv6Addr::LOCALHOST
        }
        _ => own.host() == url.host(),
    };
    is_same_host && (own.port(), own.is_https()) == (url.port(), url.is_https())
}

/// Returns whether a host is loopback, or an address like 0.0.0.0 that stands for all of this
/// machine's.
pub(crate) fn is_this_machine(host: &str) -> bool {
    host == "localhost"
        || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback() || ip.is_unspecified())
}

/// Returns where a configured node listens, as reached from its own machine. `stored` is what it
/// wrote at its last start.
fn endpoints_of_config(config: &Config, stored: Option<Endpoints>) -> Endpoints {
    let url = |mut address: SocketAddr, certificate: &Option<PathBuf>| {
        if address.ip().is_unspecified() {
            address.set_ip(match address.ip() {
                IpAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
                IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
            });
        }
        let scheme = if certificate.is_some() { "https" } else { "http" };
        if address.port() == 0 { String::new() } else { format!("{scheme}://{address}") }
    };

    let Config { s3, admin, .. } = config;
    let mut endpoints = stored.unwrap_or_else(|| Endpoints {
        s3: match config.has_role(Role::Gateway) {
            true => url(s3.address, &s3.certificate),
            false => String::new(),
        },
        s3_certificate: s3.certificate.clone(),
        region: s3.region.clone(),
        ..Endpoints::default()
    });
    // The configurations of all nodes may name the same directory, so this address is what tells
    // them apart.
    if admin.address.port() != 0 {
        endpoints.admin = url(admin.address, &admin.certificate);
        endpoints.admin_certificate = admin.certificate.clone();
    }
    endpoints
}

/// Returns the name that a certificate must be for. A cluster's certificate names the node as other
/// nodes know it.
fn certified_name(host: &str, config: Option<&Config>) -> anyhow::Result<String> {
    match config.map(Config::advertised).transpose()?.flatten() {
        Some(advertised) if is_this_machine(host) => Ok(advertised.host().to_owned()),
        _ => Ok(host.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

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
        let environment = Names { config, data_dir, s3, admin, profile: None };
        let Ok(server) = parse(flags).find(&environment, &dir.path().join("default")) else {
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
    fn certificate_is_checked_by_the_name_the_cluster_knows() {
        let dir = tempfile::tempdir().unwrap();
        let config = config(
            dir.path(),
            "[node]\nname = \"g\"\nroles = [\"gateway\"]\n[internal]\naddress = \"0.0.0.0:9\"\n\
             advertise = \"g1:9\"\n[[meta]]\nname = \"m\"\nraft_id = 1\naddress = \"m:1\"\n\
             incarnation = \"00000000-0000-0000-0000-000000000001\"",
        );

        let name = |host, config| certified_name(host, config).unwrap();
        assert_eq!(name("127.0.0.1", Some(&config)), "g1");
        assert_eq!(name("other", Some(&config)), "other");
        assert_eq!(name("0.0.0.0", Some(&config)), "g1");
        assert_eq!(name("::1", None), "::1");
    }

    #[test]
    fn every_command_takes_the_directory_alike() {
        use clap::CommandFactory;
        let takes = |words: &str| crate::Arguments::try_parse_from(words.split(' ')).is_ok();
        for words in [
            "ferrozone server --data-dir d",
            "ferrozone env --data-dir d",
            "ferrozone admin --data-dir d status",
            "ferrozone admin status --data-dir d",
            "ferrozone sh volume list --data-dir d",
            "ferrozone ls --data-dir d",
            "ferrozone server d",
            "ferrozone env d",
            "ferrozone recover d",
        ] {
            assert!(takes(words), "{words}");
        }

        assert!(!takes("ferrozone env d --data-dir d"));
        crate::Arguments::command().debug_assert();
    }
}

//! How commands reach the admin API: at which address, with which signature, and trusting which
//! certificate authority.
//!
//! What the command line does not say is taken from a node's configuration (`--config`), or else
//! from the data directory of a server on this machine. With `--admin` and without a cluster file,
//! calls are signed with the access key in the environment.
//!
//! Invariants:
//! * The cluster's key is never sent. The signature is made from it but reveals nothing of it, and
//!   an `https` address is called only if an authority confirms its certificate.
//! * A refusal keeps its code, so that scripts can tell refusals apart by exit code
//!   ([`exit_code`]).
//!
//! Not here: the calls and their client (`admin_api`), how answers are shown (`show`).

use std::path::{Path, PathBuf};
use std::sync::Arc;

use admin_api::{AccessKey, Client, ClientKey, Refusal};
use anyhow::{Context, bail};
use clap::Args;
use http_client::{ClientTls, TrustStore, system_authorities};
use node::Endpoints;
use node::config::{Config, Role};
use node::files::read_json;
use node::identity::{ClusterIdentity, Credentials};
use s3_client::{Config as S3Config, Endpoint, PayloadMode, S3Client};
use wire::cluster_key::ClusterKey;
use wire::om::Secret;

use crate::data_dir::DATA_DIR_DEFAULT;

/// Arguments of every command that asks the admin API.
#[derive(Debug, Clone, Args)]
pub(crate) struct ConnectionArgs {
    /// A node's configuration, which names its operators' port, cluster key and authority.
    #[arg(long, global = true, value_name = "NODE_TOML", env = "FERROZONE_CONFIG")]
    pub(crate) config: Option<PathBuf>,
    /// Data directory of a server on this machine.
    #[arg(long, global = true, value_name = "DIR", default_value = DATA_DIR_DEFAULT)]
    pub(crate) data_dir: PathBuf,
    /// URL of a node's operators' port. If there is no cluster file, calls are signed with
    /// AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY [default: from the configuration or the data
    /// directory].
    #[arg(long, global = true, value_name = "URL")]
    pub(crate) admin: Option<String>,
    /// File with the cluster's id and key [default: from the configuration, else
    /// DATA_DIR/cluster.json].
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) cluster_file: Option<PathBuf>,
    /// Authority that signed the certificate of the operators' port or S3 [default: the cluster's,
    /// else the machine's].
    #[arg(long, global = true, value_name = "PEM")]
    pub(crate) ca: Option<PathBuf>,
    /// Print the answer as JSON.
    #[arg(long, global = true)]
    pub(crate) json: bool,
}

impl ConnectionArgs {
    /// Finds the address, the key and the authority, and returns a client that uses them.
    pub(crate) fn client(&self) -> anyhow::Result<Client> {
        let config = self.load_config()?;
        let url = match (&self.admin, &config) {
            (Some(url), _) => url.trim_end_matches('/').to_owned(),
            (None, Some(config)) => of_config(config)?,
            (None, None) => url_from_data_dir(&self.data_dir)?,
        };
        let address: http::Uri = url.parse().with_context(|| format!("{url} is no URL"))?;

        let key = match self.access_key() {
            Some(key) => ClientKey::Access(key),
            None if self.needs_access_key() => bail!(
                "there is no key to sign with: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or \
                 name a node's files by --config, --data-dir or --cluster-file"
            ),
            None => {
                let cluster = ClusterIdentity::load(&self.key_file(config.as_ref()))?;
                ClientKey::Cluster(ClusterKey::new(cluster.id, cluster.key()?))
            }
        };

        let tls: Option<Arc<dyn ClientTls>> = match address.scheme_str() {
            Some("http") => None,
            Some("https") => Some(self.tls(&address, config.as_ref())?),
            _ => bail!(
                "{address} is no URL of an operators' port: write http://HOST:PORT or \
                 https://HOST:PORT"
            ),
        };
        Ok(Client::new(url.parse()?, tls, key))
    }

    /// Returns the URL and the region of S3. The URL is `given`, or else that of the node. It is
    /// empty if the node has no gateway.
    pub(crate) fn endpoints(&self, given: Option<String>) -> anyhow::Result<Endpoints> {
        let config = self.load_config()?;
        let data_dir = config.as_ref().map_or(&self.data_dir, |config| &config.data_dir);
        let stored: Option<Endpoints> = read_json(&Endpoints::file(data_dir))?;
        // The default directory may be that of another server than the one that `--admin` names.
        let is_guessed = config.is_none() && *data_dir == Path::new(DATA_DIR_DEFAULT);
        let is_other = |stored: &Endpoints| {
            self.admin.as_ref().is_some_and(|url| url.trim_end_matches('/') != stored.admin)
        };
        let stored = stored.filter(|stored| !(is_guessed && is_other(stored)));
        let admin = stored.as_ref().map(|stored| stored.admin.clone()).unwrap_or_default();

        let (s3, region) = match (stored, config) {
            (Some(stored), _) => (stored.s3, stored.region),
            (None, Some(config)) if config.has_role(Role::Gateway) => {
                let scheme = if config.s3.certificate.is_some() { "https" } else { "http" };
                (format!("{scheme}://{}", config.s3.address), config.s3.region)
            }
            (None, Some(config)) => (String::new(), config.s3.region),
            (None, None) => (variable("AWS_ENDPOINT_URL").unwrap_or_default(), region()),
        };
        let s3 = given.unwrap_or(s3);
        Ok(Endpoints { s3, admin, console: None, region, credentials_file: None })
    }

    /// Returns a client of S3 at [`Self::endpoints`]. It acts as the root user, unless the calls of
    /// the admin API are signed with an access key.
    pub(crate) fn s3_client(&self, given: Option<String>) -> anyhow::Result<S3Client> {
        let config = self.load_config()?;
        let data_dir = config.as_ref().map_or(&self.data_dir, |config| &config.data_dir);
        let Endpoints { s3, region, .. } = self.endpoints(given)?;
        if s3.is_empty() {
            bail!(
                "{} is no data directory of a node with a gateway: name one by --config or \
                 --data-dir",
                data_dir.display()
            );
        }

        let of_root =
            |root: Credentials| s3_client::Credentials::new(root.access_key, root.secret_key);
        let credentials = match (self.access_key(), &config) {
            (Some(AccessKey { id, secret, token, .. }), _) => {
                let credentials = s3_client::Credentials::new(id, secret.0);
                match token {
                    Some(token) => credentials.with_session_token(token.0),
                    None => credentials,
                }
            }
            (None, Some(config)) => {
                let file = config.credentials_file();
                let missing = || format!("{} does not exist", file.display());
                of_root(read_json(&file)?.with_context(missing)?)
            }
            (None, None) => of_root(Endpoints::credentials(data_dir)?),
        };

        let endpoint: Endpoint = s3.parse().with_context(|| format!("S3 at {s3}"))?;
        let tls = match endpoint.is_https() {
            true => Some(self.tls(&s3.parse()?, config.as_ref())?),
            false => None,
        };
        Ok(S3Client::new(S3Config {
            tls,
            credentials: Some(credentials),
            region,
            payload: PayloadMode::Unsigned,
            ..S3Config::new(endpoint)
        }))
    }

    fn load_config(&self) -> anyhow::Result<Option<Config>> {
        self.config.as_deref().map(|file| Config::load(Some(file), std::env::vars())).transpose()
    }

    /// Returns whether calls are signed with the access key in the environment. The cluster key
    /// comes first, because a shell often has the key of some app.
    fn needs_access_key(&self) -> bool {
        let has_cluster_file =
            self.config.is_some() || self.cluster_file.is_some() || self.key_file(None).exists();
        self.admin.is_some() && !has_cluster_file
    }

    fn access_key(&self) -> Option<AccessKey> {
        if !self.needs_access_key() {
            return None;
        }
        Some(AccessKey {
            id: variable("AWS_ACCESS_KEY_ID")?,
            secret: Secret(variable("AWS_SECRET_ACCESS_KEY")?),
            token: variable("AWS_SESSION_TOKEN").map(Secret),
            region: region(),
        })
    }

    fn tls(
        &self,
        address: &http::Uri,
        config: Option<&Config>,
    ) -> anyhow::Result<Arc<dyn ClientTls>> {
        let authority = authority(self.ca.clone(), config, Some(&self.key_file(config)))?;
        Ok(TrustStore::open(&authority, Some(certified_name(address, config)?))?)
    }

    /// Returns the file with the cluster's id and key.
    fn key_file(&self, config: Option<&Config>) -> PathBuf {
        match (&self.cluster_file, config) {
            (Some(file), _) => file.clone(),
            (None, Some(config)) => config.cluster_file(),
            (None, None) => self.data_dir.join("cluster.json"),
        }
    }
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns the region in the environment, or else the default of servers.
fn region() -> String {
    let given = variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"));
    given.unwrap_or_else(|| Config::default().s3.region)
}

/// Returns the exit code of a refusal, for scripts. 1 is a failure of another kind.
pub(crate) fn exit_code(refusal: &Refusal) -> u8 {
    match refusal.code.as_str() {
        "conflict" => 3,
        "not_found" | "no_route" => 4,
        "unauthenticated" | "forbidden" => 5,
        "unavailable" | "unreachable" => 6,
        "outcome_unknown" => 7,
        _ => 1,
    }
}

/// What the exit codes mean, for the commands' help.
pub(crate) const EXIT_CODES: &str = "Exit codes: 0 done; 1 failed; 2 wrong arguments; 3 refused, \
                                     since the state does not allow it or data would be lost \
                                     (the message says what, and whether --force overrides it); \
                                     4 no such thing; 5 access denied; 6 no answer, try again; 7 \
                                     the outcome is not known, look before trying again; 78 a \
                                     configuration that cannot be used.";

/// Returns the URL of the operators' port of the configured node, as reached from its own machine.
fn of_config(config: &Config) -> anyhow::Result<String> {
    let mut address = config.admin.address;
    if address.port() == 0 {
        return url_from_data_dir(&config.data_dir);
    }

    if address.ip().is_unspecified() {
        address.set_ip(match address.ip() {
            std::net::IpAddr::V4(_) => std::net::Ipv4Addr::LOCALHOST.into(),
            std::net::IpAddr::V6(_) => std::net::Ipv6Addr::LOCALHOST.into(),
        });
    }

    let scheme = if config.admin.certificate.is_some() { "https" } else { "http" };
    Ok(format!("{scheme}://{address}"))
}

fn url_from_data_dir(data_dir: &Path) -> anyhow::Result<String> {
    let file = Endpoints::file(data_dir);
    let endpoints: Option<Endpoints> = read_json(&file)?;
    Ok(endpoints
        .with_context(|| {
            format!(
                "{} does not exist: name a node by --config node.toml, a server's directory by \
                 --data-dir DIR, or an address by --admin URL",
                file.display()
            )
        })?
        .admin)
}

/// Returns the file of the authority that checks a node's certificate.
pub(crate) fn authority(
    given: Option<PathBuf>,
    config: Option<&Config>,
    key_file: Option<&Path>,
) -> anyhow::Result<PathBuf> {
    let of_config = config.and_then(|config| config.internal.ca.clone());
    let beside =
        key_file.and_then(Path::parent).map(|dir| dir.join("ca.pem")).filter(|file| file.is_file());
    given
        .or(of_config)
        .or(beside)
        .or_else(system_authorities)
        .context("name the authority of the certificate: --ca PEM")
}

/// Returns the name that the certificate must be for. A cluster's certificate names the node as
/// other nodes know it.
pub(crate) fn certified_name(
    address: &http::Uri,
    config: Option<&Config>,
) -> anyhow::Result<String> {
    let host = host_of(address);
    // An address like 0.0.0.0 stands for all addresses of this machine, so it is its own too.
    let is_own = |ip: std::net::IpAddr| ip.is_loopback() || ip.is_unspecified();
    let is_loopback = host == "localhost" || host.parse().is_ok_and(is_own);
    match config.map(Config::advertised).transpose()?.flatten() {
        Some(advertised) if is_loopback => Ok(advertised.host().to_owned()),
        _ => Ok(host),
    }
}

/// Returns the host without the brackets of an IPv6 address.
fn host_of(address: &http::Uri) -> String {
    address.host().unwrap_or_default().trim_matches(['[', ']']).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(dir: &Path, text: &str) -> Config {
        let file = dir.join("node.toml");
        std::fs::write(&file, text).unwrap();
        Config::load(Some(&file), std::iter::empty()).unwrap()
    }

    #[test]
    fn address_is_found_in_the_configuration() {
        let dir = tempfile::tempdir().unwrap();
        let of = |text: &str| of_config(&config(dir.path(), text)).unwrap();
        assert_eq!(of(""), "http://127.0.0.1:9001");
        assert_eq!(of("[admin]\naddress = \"0.0.0.0:9101\""), "http://127.0.0.1:9101");
        let with_certificate = "[admin]\naddress = \"[::]:9101\"\ncertificate = \"c\"\nkey = \"k\"";
        assert_eq!(of(with_certificate), "https://[::1]:9101");
    }

    #[test]
    fn address_of_a_free_port_stands_in_the_data_directory() {
        let dir = tempfile::tempdir().unwrap();
        let config = config(dir.path(), "data_dir = \"data\"\n[admin]\naddress = \"127.0.0.1:0\"");
        let error = of_config(&config).unwrap_err().to_string();
        assert!(error.contains("name a node by --config"), "{error}");

        std::fs::create_dir(dir.path().join("data")).unwrap();
        let endpoints = r#"{"s3":"http://127.0.0.1:1","admin":"http://127.0.0.1:2","region":"r"}"#;
        std::fs::write(dir.path().join("data/endpoints.json"), endpoints).unwrap();
        assert_eq!(of_config(&config).unwrap(), "http://127.0.0.1:2");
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

        let name =
            |address: &str, config| certified_name(&address.parse().unwrap(), config).unwrap();
        assert_eq!(name("https://127.0.0.1:9001", Some(&config)), "g1");
        assert_eq!(name("https://other:9001", Some(&config)), "other");
        assert_eq!(name("https://0.0.0.0:9000", Some(&config)), "g1");
        assert_eq!(name("https://[::1]:9001", None), "::1");
    }

    #[test]
    fn refusals_have_exit_codes_of_their_own() {
        let code = |code: &str| exit_code(&Refusal::new(code, ""));
        let codes = [
            "conflict",
            "not_found",
            "unauthenticated",
            "unavailable",
            "outcome_unknown",
            "internal",
        ];
        assert_eq!(codes.map(code), [3, 4, 5, 6, 7, 1]);
    }
}

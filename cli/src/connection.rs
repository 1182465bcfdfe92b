//! How commands reach the admin API: at which address, with which signature, and trusting which
//! certificate authority.
//!
//! What the command line does not say is taken from a node's configuration (`--config`), or else
//! from the data directory of a server on this machine.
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

use admin_api::{Client, Refusal};
use anyhow::{Context, bail};
use clap::Args;
use http_client::{ClientTls, TrustStore, system_authorities};
use node::Endpoints;
use node::config::Config;
use node::files::read_json;
use node::identity::ClusterIdentity;
use wire::cluster_key::ClusterKey;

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
    /// URL of a node's operators' port [default: from the configuration or the data directory].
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
        let config = match &self.config {
            Some(file) => Some(Config::load(Some(file), std::env::vars())?),
            None => None,
        };
        let url = match (&self.admin, &config) {
            (Some(url), _) => url.trim_end_matches('/').to_owned(),
            (None, Some(config)) => of_config(config)?,
            (None, None) => url_from_data_dir(&self.data_dir)?,
        };
        let address: http::Uri = url.parse().with_context(|| format!("{url} is no URL"))?;

        let key_file = self.key_file(config.as_ref());
        let cluster = ClusterIdentity::load(&key_file)?;

        let tls: Option<Arc<dyn ClientTls>> = match address.scheme_str() {
            Some("http") => None,
            Some("https") => {
                let authority = authority(self.ca.clone(), config.as_ref(), Some(&key_file))?;
                Some(TrustStore::open(
                    &authority,
                    Some(certified_name(&address, config.as_ref())?),
                )?)
            }
            _ => bail!(
                "{address} is no URL of an operators' port: write http://HOST:PORT or \
                 https://HOST:PORT"
            ),
        };
        Ok(Client::new(url.parse()?, tls, ClusterKey::new(cluster.id, cluster.key()?)))
    }

    /// Returns the file with the cluster's id and key.
    pub(crate) fn key_file(&self, config: Option<&Config>) -> PathBuf {
        match (&self.cluster_file, config) {
            (Some(file), _) => file.clone(),
            (None, Some(config)) => config.cluster_file(),
            (None, None) => self.data_dir.join("cluster.json"),
        }
    }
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

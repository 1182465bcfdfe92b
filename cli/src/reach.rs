//! How commands reach the admin API: at which address, with which proof, and trusting which
//! certificate authority.
//!
//! What the command line does not say is taken from a node's configuration (`--config`), or else
//! from the data directory of a server on this machine. Each call opens its own connection, because
//! only people and scripts call.
//!
//! Invariants:
//! * The cluster's key is never sent. The proof is made from it but reveals nothing of it, and an
//!   `https` address is called only if an authority confirms its certificate.
//! * A refusal keeps its code, so that scripts can tell refusals apart by exit code
//!   ([`Refusal::exit_code`]).
//!
//! Not here: what the calls mean (the crate `admin`), how answers are shown (`show`).

use std::path::{Path, PathBuf};
use std::time::Duration;

use admin::{CHALLENGE_PATH, prove};
use anyhow::{Context, bail};
use bytes::Bytes;
use clap::Args;
use client::http::tls::{Stream, Trust};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use node::Endpoints;
use node::config::Config;
use node::files::read_json;
use node::identity::Cluster;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::net::TcpStream;
use wire::cluster_key::ClusterKey;

use crate::data_dir::DATA_DIR_DEFAULT;

/// Maximum size of an answer in bytes. A page of a thousand containers takes about a MiB.
const ANSWER_BYTES_MAX: usize = 16 << 20;
/// Maximum size of the node's challenge in bytes. A real one has 32 digits.
const CHALLENGE_BYTES_MAX: usize = 1 << 10;
/// Time limit of a call. A change of membership waits for replicas to catch up.
const DEADLINE: Duration = Duration::from_secs(60);
/// How long to wait for a connection and the node's challenge. A running node needs less, whatever
/// it is doing. A connection alone says nothing, because the kernel accepts connections even for a
/// stopped process.
const GREETING_DEADLINE: Duration = Duration::from_secs(4);
/// Where Linux distributions keep the authorities that the machine trusts.
const SYSTEM_AUTHORITIES: &[&str] = &[
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/cert.pem",
];

/// Arguments of every command that asks the admin API.
#[derive(Debug, Clone, Args)]
pub(crate) struct ReachArgs {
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

impl ReachArgs {
    /// Returns the file with the cluster's id and key.
    pub(crate) fn key_file(&self, config: Option<&Config>) -> PathBuf {
        match (&self.cluster_file, config) {
            (Some(file), _) => file.clone(),
            (None, Some(config)) => config.cluster_file(),
            (None, None) => self.data_dir.join("cluster.json"),
        }
    }
}

/// The admin API refused a call, or gave no answer that could be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Refusal {
    /// The code that the API gave, or `unreachable`.
    pub(crate) code: String,
    /// The explanation for people.
    pub(crate) message: String,
}

impl Refusal {
    /// Returns the exit code for scripts. 1 is a failure of another kind.
    pub(crate) fn exit_code(&self) -> u8 {
        match self.code.as_str() {
            "conflict" => 3,
            "not_found" | "no_route" => 4,
            "unauthenticated" | "forbidden" => 5,
            "unavailable" | "unreachable" => 6,
            "outcome_unknown" => 7,
            _ => 1,
        }
    }

    /// Makes the refusal of a call that the current state does not allow.
    pub(crate) fn conflict(message: impl Into<String>) -> Self {
        Self { code: "conflict".to_owned(), message: message.into() }
    }

    /// Returns whether the current state did not allow the call.
    pub(crate) fn is_conflict(&self) -> bool {
        self.code == "conflict"
    }
}

/// What the exit codes mean, for the commands' help.
pub(crate) const EXIT_CODES: &str = "Exit codes: 0 done; 1 failed; 2 wrong arguments; 3 refused, \
                                     since the state does not allow it or data would be lost \
                                     (the message says what, and whether --force overrides it); \
                                     4 no such thing; 5 not let in; 6 no answer, try again; 7 \
                                     the outcome is not known, look before trying again; 78 a \
                                     configuration that cannot be used.";

/// The task that moves a connection's bytes.
type Driven = tokio::task::JoinHandle<hyper::Result<()>>;

/// A client of a node's admin API.
pub(crate) struct Api {
    /// scheme://host:port
    address: http::Uri,
    /// The authority that checks the certificate, and the name that the certificate must be for.
    tls: Option<(Trust, String)>,
    key: ClusterKey,
}

impl Api {
    /// Finds the address, the key and the authority.
    pub(crate) fn find(args: &ReachArgs) -> anyhow::Result<Self> {
        let config = match &args.config {
            Some(file) => Some(Config::load(Some(file), std::env::vars())?),
            None => None,
        };
        let address = match (&args.admin, &config) {
            (Some(address), _) => address.trim_end_matches('/').to_owned(),
            (None, Some(config)) => of_config(config)?,
            (None, None) => of_data_dir(&args.data_dir)?,
        };
        let address: http::Uri = address.parse().with_context(|| format!("{address} is no URL"))?;
        let key_file = args.key_file(config.as_ref());
        let cluster = Cluster::load(&key_file)?;
        let tls = match address.scheme_str() {
            Some("http") => None,
            Some("https") => {
                let authority = authority(args.ca.clone(), config.as_ref(), Some(&key_file))?;
                let trust = Trust::open(&authority)
                    .with_context(|| format!("use the authority {}", authority.display()))?;
                Some((trust, certified_name(&address, config.as_ref())?))
            }
            _ => bail!(
                "{address} is no URL of an operators' port: write http://HOST:PORT or \
                 https://HOST:PORT"
            ),
        };
        Ok(Self { address, tls, key: ClusterKey::new(cluster.id, cluster.key()?) })
    }

    /// Returns the id of the cluster whose key is used.
    pub(crate) fn cluster(&self) -> wire::ids::ClusterId {
        self.key.id
    }

    /// Sends a GET request and reads the answer as `T`.
    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<T> {
        read(self.ask("GET", path, None).await?)
    }

    /// Calls the API. If the API refuses, the error is a [`Refusal`].
    pub(crate) async fn ask(
        &self,
        method: &'static str,
        path: &str,
        body: Option<Value>,
    ) -> anyhow::Result<Value> {
        let exchange =
            self.exchange(method, path, body.map(|body| body.to_string()).unwrap_or_default());
        let outcome = tokio::time::timeout(DEADLINE, exchange).await;
        let (status, bytes) = outcome.map_err(|_| Refusal {
            code: "outcome_unknown".to_owned(),
            message: format!("{} did not answer within {} s", self.address, DEADLINE.as_secs()),
        })??;
        self.judge(status, &bytes)
    }

    fn request(
        &self,
        method: &'static str,
        path: &str,
        body: String,
        challenge: Option<&str>,
    ) -> anyhow::Result<http::Request<Full<Bytes>>> {
        let authority =
            self.address.authority().context("the address of the operators' port has no host")?;
        let mut request = http::Request::builder()
            .method(method)
            .uri(path)
            .header(http::header::HOST, authority.as_str())
            .header(http::header::CONTENT_TYPE, "application/json");
        if let Some(challenge) = challenge {
            let now_ms = wire::clock::now_ms();
            let proof = prove(&self.key, challenge, method, path, body.as_bytes(), now_ms);
            request = request.header(http::header::AUTHORIZATION, proof);
        }
        request.body(Full::new(Bytes::from(body))).with_context(|| format!("{path} is no path"))
    }

    fn no_operators_port(&self, status: http::StatusCode) -> Refusal {
        Refusal {
            code: "unreachable".to_owned(),
            message: format!(
                "{} answered {status}, not as the admin API does: is it the operators' port of a \
                 node whose node.roles has admin, and has it started?",
                self.address
            ),
        }
    }

    /// Returns the answer as JSON, or the refusal that it contains.
    fn judge(&self, status: http::StatusCode, bytes: &[u8]) -> anyhow::Result<Value> {
        let answer: Value =
            serde_json::from_slice(bytes).map_err(|_| self.no_operators_port(status))?;
        if status.is_success() {
            return Ok(answer);
        }
        let text =
            |field: &str, default: &str| answer[field].as_str().unwrap_or(default).to_owned();
        Err(Refusal {
            code: text("code", ""),
            message: text("message", "refused without a reason"),
        }
        .into())
    }

    /// Downloads an answer that is not JSON, piece by piece. If the API refuses, the error is a
    /// [`Refusal`].
    pub(crate) async fn download(
        &self,
        path: &str,
        mut take: impl FnMut(&[u8]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let late = || Refusal {
            code: "unavailable".to_owned(),
            message: format!("{} sent nothing for {} s", self.address, DEADLINE.as_secs()),
        };
        let (response, driven) =
            tokio::time::timeout(DEADLINE, self.send("GET", path, String::new()))
                .await
                .map_err(|_| late())??;
        let status = response.status();
        let mut body = response.into_body();
        let mut refusal = Vec::new();
        while let Some(frame) =
            tokio::time::timeout(DEADLINE, body.frame()).await.map_err(|_| late())?
        {
            let frame =
                frame.with_context(|| format!("the answer of {} broke off", self.address))?;
            let Ok(piece) = frame.into_data() else { continue };
            if status.is_success() {
                take(&piece)?;
            } else if refusal.len() + piece.len() <= ANSWER_BYTES_MAX {
                refusal.extend_from_slice(&piece);
            }
        }
        driven.abort();
        if status.is_success() {
            return Ok(());
        }
        self.judge(status, &refusal).map(drop)
    }

    async fn exchange(
        &self,
        method: &'static str,
        path: &str,
        body: String,
    ) -> anyhow::Result<(http::StatusCode, Bytes)> {
        let (response, driven) = self.send(method, path, body).await?;
        let status = response.status();
        let body = Limited::new(response.into_body(), ANSWER_BYTES_MAX).collect().await;
        driven.abort();
        let body = body.map_err(|error| {
            anyhow::anyhow!("the answer of {} broke off: {error}", self.address)
        })?;
        Ok((status, body.to_bytes()))
    }

    fn unreachable(&self, error: &dyn std::fmt::Display) -> Refusal {
        Refusal {
            code: "unreachable".to_owned(),
            message: format!(
                "no answer from {}: {error}; is the node up, and is this its operators' port \
                 (admin.address)?",
                self.address
            ),
        }
    }

    /// Asks for the node's challenge, then sends the request over the same connection. Returns the
    /// head of the answer and the task that reads the rest.
    async fn send(
        &self,
        method: &'static str,
        path: &str,
        body: String,
    ) -> anyhow::Result<(http::Response<hyper::body::Incoming>, Driven)> {
        let late =
            |_| self.unreachable(&format!("it was silent for {} s", GREETING_DEADLINE.as_secs()));
        let greeting = tokio::time::timeout(GREETING_DEADLINE, self.greet());
        let (mut sender, driven, challenge) = greeting.await.map_err(late)??;
        let request = self.request(method, path, body, Some(&challenge))?;
        // The connection may need a moment to notice that the first answer was read.
        sender.ready().await.map_err(|error| self.unreachable(&error))?;
        let response =
            sender.send_request(request).await.map_err(|error| self.unreachable(&error))?;
        Ok((response, driven))
    }

    /// Connects to the node and asks for its challenge.
    async fn greet(&self) -> anyhow::Result<(SendRequest<Full<Bytes>>, Driven, String)> {
        let unreachable = |error: &dyn std::fmt::Display| self.unreachable(error);
        let stream = self.connect().await.map_err(|error| unreachable(&error))?;
        let (mut sender, connection) =
            handshake(TokioIo::new(stream)).await.map_err(|error| unreachable(&error))?;
        let driven = tokio::spawn(connection);
        let request = self.request("GET", CHALLENGE_PATH, String::new(), None)?;
        let response = sender.send_request(request).await.map_err(|error| unreachable(&error))?;
        let status = response.status();
        let challenge = Limited::new(response.into_body(), CHALLENGE_BYTES_MAX).collect().await;
        let challenge = challenge.map_err(|error| unreachable(&error))?.to_bytes();
        let Some(challenge) = std::str::from_utf8(&challenge).ok().filter(|_| status.is_success())
        else {
            return Err(self.no_operators_port(status).into());
        };
        Ok((sender, driven, challenge.to_owned()))
    }

    async fn connect(&self) -> std::io::Result<Stream> {
        let host = host_of(&self.address);
        let port = self.address.port_u16().unwrap_or(if self.tls.is_some() { 443 } else { 80 });
        let stream = TcpStream::connect((host.as_str(), port)).await?;
        match &self.tls {
            Some((trust, name)) => trust.connect(name, stream).await,
            None => Ok(Stream::Plain(stream)),
        }
    }
}

/// Parses an answer as the type that the command expects.
pub(crate) fn read<T: DeserializeOwned>(answer: Value) -> anyhow::Result<T> {
    serde_json::from_value(answer)
        .context("the node answers in another form: are both of one version?")
}

/// Returns the URL of the operators' port of the configured node, as reached from its own machine.
fn of_config(config: &Config) -> anyhow::Result<String> {
    let mut address = config.admin.address;
    if address.port() == 0 {
        return of_data_dir(&config.data_dir);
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

fn of_data_dir(data_dir: &Path) -> anyhow::Result<String> {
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

/// Returns the file with the authorities that the machine trusts.
pub(crate) fn system_authorities() -> Option<PathBuf> {
    SYSTEM_AUTHORITIES.iter().map(PathBuf::from).find(|file| file.is_file())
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
        let code =
            |code: &str| Refusal { code: code.to_owned(), message: String::new() }.exit_code();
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

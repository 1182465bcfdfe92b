//! The client's side of TLS: which authorities it trusts, and which name a certificate must have.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::time_provider::TimeProvider;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto};

use crate::BoxError;

/// Maximum time for a handshake, which needs two round trips and some arithmetic.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Where Linux distributions keep the authorities that the machine trusts.
const SYSTEM_AUTHORITIES: &[&str] = &[
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/cert.pem",
];

/// Returns the file with the authorities that the machine trusts.
pub fn system_authorities() -> Option<PathBuf> {
    SYSTEM_AUTHORITIES.iter().map(PathBuf::from).find(|file| platform::fs::is_file(file))
}

/// The source of TLS settings. It is asked for each connection, so certificates can be replaced.
pub trait ClientTls: fmt::Debug + Send + Sync {
    /// Returns the settings for the next connection.
    fn config(&self) -> io::Result<Arc<ClientConfig>>;

    /// Returns the name that the server's certificate must have, if it is not the host's.
    fn server_name(&self) -> Option<&str> {
        None
    }

    /// Adds advice for users to the error of a handshake.
    fn explain(&self, _server_name: &str, error: io::Error) -> io::Error {
        error
    }
}

/// Begins TLS on a connection to `host`.
pub async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
    tls: &dyn ClientTls,
    host: &str,
    stream: S,
) -> io::Result<TlsStream<S>> {
    let name = tls.server_name().unwrap_or(host);
    let server_name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
    let handshake = TlsConnector::from(tls.config()?).connect(server_name, stream);

    let late = |_| Err(io::Error::new(io::ErrorKind::TimedOut, "the TLS handshake timed out"));
    let result = timeout(HANDSHAKE_TIMEOUT, handshake).await.unwrap_or_else(late);
    result.map_err(|error| tls.explain(name, error))
}

/// Gives rustls the time of [`wire::clock`], so that a simulated node validates certificates at the
/// simulated time.
#[derive(Debug)]
pub struct WallClock;

impl TimeProvider for WallClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_millis(wire::clock::now_ms())))
    }
}

/// TLS for a client that has no certificate of its own.
#[derive(Debug)]
pub struct TrustStore {
    config: Arc<ClientConfig>,
    authority: PathBuf,
    server_name: Option<String>,
}

/// A file of authorities that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("use the CA certificate {}", .path.display())]
pub struct TrustStoreError {
    path: PathBuf,
    source: BoxError,
}

impl TrustStore {
    /// Trusts the certificates that the authorities in a PEM file have signed, and no others. They
    /// must be for `server_name` or, without one, for the host that is called.
    pub fn open(
        authority: &Path,
        server_name: Option<String>,
    ) -> Result<Arc<Self>, TrustStoreError> {
        let text = platform::user_file::read(authority).map_err(pem::Error::Io);
        let read = text.and_then(|text| CertificateDer::pem_slice_iter(text.as_bytes()).collect());
        Self::new(read, authority.to_owned(), server_name)
    }

    /// Trusts the authorities in a text of PEM. Messages call it `name`.
    pub fn of_pem(pem: &str, name: &str) -> Result<Arc<Self>, TrustStoreError> {
        Self::new(CertificateDer::pem_slice_iter(pem.as_bytes()).collect(), name.into(), None)
    }

    fn new(
        read: Certificates,
        authority: PathBuf,
        server_name: Option<String>,
    ) -> Result<Arc<Self>, TrustStoreError> {
        match load(read, &authority) {
            Ok(config) => Ok(Arc::new(Self { config: Arc::new(config), authority, server_name })),
            Err(source) => Err(TrustStoreError { path: authority, source }),
        }
    }
}

impl ClientTls for TrustStore {
    fn config(&self) -> io::Result<Arc<ClientConfig>> {
        Ok(self.config.clone())
    }

    fn server_name(&self) -> Option<&str> {
        self.server_name.as_deref()
    }

    fn explain(&self, server_name: &str, error: io::Error) -> io::Error {
        io::Error::other(format!(
            "{error} (the certificate is verified against {} for the name {server_name}; to trust \
             another CA, pass --ca PEM)",
            self.authority.display()
        ))
    }
}

type Certificates = Result<Vec<CertificateDer<'static>>, pem::Error>;

fn load(read: Certificates, authority: &Path) -> Result<ClientConfig, BoxError> {
    let certificates =
        read.map_err(|error| format!("cannot read {}: {error}", authority.display()))?;

    let mut roots = RootCertStore::empty();
    match roots.add_parsable_certificates(certificates) {
        (0, 0) => return Err(format!("{} holds no certificate", authority.display()).into()),
        (0, count) => return Err(format!("none of its {count} certificates can be used").into()),
        _ => {}
    }

    #[expect(deprecated, reason = "the successor, AWS-LC, is a large C library to build")]
    let provider = Arc::new(crypto::ring::default_provider());
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

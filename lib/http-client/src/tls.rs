//! The client's side of TLS: the handshake, and where its settings come from.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::crypto::{self, CryptoProvider};
use tokio_rustls::rustls::pki_types::{ServerName, UnixTime};
use tokio_rustls::rustls::time_provider::TimeProvider;

/// Maximum time for a handshake, which needs two round trips and some arithmetic.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn provider() -> Arc<CryptoProvider> {
    #[expect(deprecated, reason = "the successor, AWS-LC, is a large C library to build")]
    Arc::new(crypto::ring::default_provider())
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

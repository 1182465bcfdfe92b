//! The interface for TLS, which the caller provides. A benchmark over plain HTTP does not need it.

use std::fmt;
use std::io;
use std::pin::Pin;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// A connection that can be read and written.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// A TLS handshake under way.
pub type Handshake = Pin<Box<dyn Future<Output = io::Result<Box<dyn Duplex>>> + Send>>;

/// Adds TLS to connections with `https` endpoints.
pub trait Secure: fmt::Debug + Send + Sync {
    /// Performs the handshake with the server at `host` and verifies its identity.
    fn secure(&self, host: &str, stream: TcpStream) -> Handshake;
}

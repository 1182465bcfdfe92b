//! The one client for outgoing HTTP/1.1: to other nodes, S3, the admin API and Vault.
//!
//! ```text
//!   Client   one server: limits concurrent requests, their time and the size of responses
//!   Pool     any server: hyper-util's pool of kept-alive connections; nodes use it directly
//!   Connector   name look-up -> TCP -> a proxy's tunnel -> TLS
//! ```
//!
//! Invariants:
//! * A request is sent again only if none of it was written. All other retries are the caller's.
//! * No certificate is accepted without a check, and `https` is never called without TLS.
//! * A proxy is used only if the caller passes one, so never between nodes.
//!
//! Not here: signatures, redirects, and the serving side (`rpc::http`).

mod authorities;
mod batched_reads;
mod client;
mod endpoint;
mod error;
mod pool;
mod proxy;
mod resolver;
mod tls;
mod verifier;

use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};

pub use self::client::{Client, Config, Response};
pub use authorities::{Authorities, AuthoritiesError};
pub use batched_reads::BatchedReads;
pub use endpoint::{Endpoint, InvalidEndpoint};
pub use error::{Error, TransportError};
pub use pool::{BUFFER_BYTES_MAX, Dial, Pool, PoolConfig};
pub use proxy::Proxy;
pub use tls::{ClientTls, WallClock, handshake};
pub use verifier::CertificatePin;

/// An error of any type.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The body of a request. It is boxed, so that hyper's client is compiled only once.
pub type Body = UnsyncBoxBody<Bytes, BoxError>;

/// Returns a body that consists of `bytes`.
pub fn full(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

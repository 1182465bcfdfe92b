//! Connections to peers: looks up names, opens TCP connections and adds TLS.
//!
//! Only one task at a time looks up a name, and the result is remembered for a moment. Looking up a
//! dead host may block a thread for ten seconds, and otherwise every call would start another
//! look-up.
//!
//! Not here: pooling (hyper-util), what is sent (`transport`).

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::Uri;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use platform::task;
use tokio::time::Instant;
use tower::Service;

use super::CONNECT_DEADLINE;
use super::tls::{Stream, Tls};

/// How long the addresses of a name are used without asking again. Docker containers get new
/// addresses when they are recreated.
const ADDRESSES_FRESH: Duration = Duration::from_secs(2);
/// Maximum number of remembered names. This is more than a cluster has nodes.
const NAMES_MAX: usize = 4096;
/// How long a connection may be silent before it is probed. Without probes, one to a dead host
/// would wait forever.
const KEEPALIVE: Duration = Duration::from_secs(10);
/// The time between further probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(3);
/// After this many unanswered probes the connection counts as broken.
const KEEPALIVE_RETRIES: u32 = 3;
/// How long the peer's kernel may take to acknowledge sent data before the connection counts as
/// broken.
const UNACKNOWLEDGED_DEADLINE: Duration = Duration::from_secs(10);

/// A boxed future, as `tower` requires.
type Boxed<T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send>>;

/// Makes connections to peers.
#[derive(Clone)]
pub(crate) struct Connector {
    tcp: HttpConnector<Resolver>,
    tls: Option<Arc<Tls>>,
}

impl Connector {
    /// Creates a connector. It uses TLS if `tls` is given.
    pub(crate) fn new(tls: Option<Arc<Tls>>) -> Self {
        let mut tcp = HttpConnector::new_with_resolver(Resolver::default());
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_DEADLINE));
        tcp.set_keepalive(Some(KEEPALIVE));
        tcp.set_keepalive_interval(Some(KEEPALIVE_INTERVAL));
        tcp.set_keepalive_retries(Some(KEEPALIVE_RETRIES));
        tcp.set_tcp_user_timeout(Some(UNACKNOWLEDGED_DEADLINE));
        Self { tcp, tls }
    }
}

impl Service<Uri> for Connector {
    type Response = PeerStream;
    type Error = io::Error;
    type Future = Boxed<PeerStream>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Service::poll_ready(&mut self.tcp, context).map_err(io::Error::other)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let host = uri.host().unwrap_or_default().to_owned();
        let made = self.tcp.call(uri);
        let tls = self.tls.clone();
        Box::pin(async move {
            let stream = made.await.map_err(io::Error::other)?.into_inner();
            let Some(tls) = tls else { return Ok(PeerStream(TokioIo::new(Stream::Plain(stream)))) };
            let host =
                host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(&host);
            Ok(PeerStream(TokioIo::new(tls.connect(host, stream).await?)))
        })
    }
}

/// A connection to a peer.
pub(crate) struct PeerStream(TokioIo<Stream>);

impl Connection for PeerStream {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl hyper::rt::Read for PeerStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: hyper::rt::ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().0).poll_read(context, buffer)
    }
}

impl hyper::rt::Write for PeerStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().0).poll_write(context, data)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().0).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        hyper::rt::Write::is_write_vectored(&self.0)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().0).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().0).poll_shutdown(context)
    }
}

/// Looks up names, with one task per name.
#[derive(Clone, Default)]
pub(crate) struct Resolver {
    names: Arc<Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<Found>>>>>,
}

/// The result of the last look-up of a name.
#[derive(Default)]
struct Found {
    at: Option<Instant>,
    /// Addresses without a port. They are kept if a later look-up fails, since the name server may
    /// just be down too.
    addresses: Vec<SocketAddr>,
    /// Why there are no addresses.
    failure: String,
}

impl Found {
    fn answer(&self) -> io::Result<std::vec::IntoIter<SocketAddr>> {
        if self.addresses.is_empty() {
            return Err(io::Error::new(io::ErrorKind::NotFound, self.failure.clone()));
        }
        Ok(self.addresses.clone().into_iter())
    }
}

impl Resolver {
    fn entry(&self, name: &str) -> Arc<tokio::sync::Mutex<Found>> {
        let mut names = self.names.lock();
        if names.len() >= NAMES_MAX {
            names.clear();
        }
        names.entry(name.to_owned()).or_default().clone()
    }
}

impl Service<Name> for Resolver {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = Boxed<Self::Response>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let entry = self.entry(name.as_str());
        Box::pin(async move {
            let mut found = entry.lock_owned().await;
            if found.at.is_some_and(|at| at.elapsed() < ADDRESSES_FRESH) {
                return found.answer();
            }
            // This needs its own task, which holds the lock. If a caller gave up, another look-up
            // would start otherwise.
            let looked_up = task::spawn(async move {
                match tokio::net::lookup_host((name.as_str(), 0)).await {
                    Ok(addresses) => found.addresses = addresses.collect(),
                    // A failure is remembered too. Otherwise the callers that wait would all ask
                    // again, one after the other.
                    Err(error) => found.failure = format!("{name} is not known: {error}"),
                }
                found.at = Some(Instant::now());
                found.answer()
            });
            looked_up.await.map_err(io::Error::other)?
        })
    }
}

#[cfg(test)]
mod tests {
    use std::str::FromStr;

    use super::*;

    #[tokio::test]
    async fn name_is_looked_up_once_for_all_who_ask() {
        let mut resolver = Resolver::default();
        let name = || Name::from_str("localhost").unwrap();
        let (first, second) = tokio::join!(resolver.clone().call(name()), resolver.call(name()));
        assert!(
            first.unwrap().next().unwrap().ip().is_loopback() && second.unwrap().next().is_some()
        );
        let found = resolver.entry("localhost");
        let asked = found.lock().await.at;
        assert!(asked.is_some() && resolver.call(name()).await.is_ok());
        assert_eq!(found.lock().await.at, asked);
    }

    #[tokio::test]
    async fn unknown_name_is_remembered_and_named() {
        let mut resolver = Resolver::default();
        let failed = Found {
            at: Some(Instant::now()),
            failure: "om9 is not known".to_owned(),
            ..Found::default()
        };
        *resolver.entry("om9").lock().await = failed;
        let error = resolver.call(Name::from_str("om9").unwrap()).await.unwrap_err();
        assert!(error.to_string().contains("om9"));
    }
}

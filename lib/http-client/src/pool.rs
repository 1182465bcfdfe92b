//! Kept-alive connections: hyper-util's pool, and the connector that opens connections for it.
//!
//! The pool does not limit its connections. Its callers limit their concurrent requests instead.

use std::error::Error;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::uri::Scheme;
use http::{Request, Uri};
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::client::legacy::{self, ResponseFuture};
use hyper_util::rt::{TokioIo, TokioTimer};
use platform::machine::Machine;
use platform::net;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;
use tower::Service;

use crate::batched_reads::BatchedReads;
use crate::endpoint::HTTP_PORT;
use crate::error::io_cause;
use crate::resolver::Resolver;
use crate::tls::{self, ClientTls};
use crate::{Body, Proxy};

/// Maximum size of a connection's buffer in bytes. A node has dozens of connections, and each keeps
/// its buffer. hyper's default is three times as large.
pub const BUFFER_BYTES_MAX: usize = 128 << 10;
/// Time between two keep-alive probes of TCP.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(3);
/// Number of unanswered probes after which a connection counts as broken.
const KEEPALIVE_RETRIES: u32 = 3;

/// Opens connections to a server in this process.
pub trait Dial: std::fmt::Debug + Send + Sync {
    /// Returns the client's end of a new connection.
    fn dial(&self) -> io::Result<DuplexStream>;
}

/// The settings of a [`Pool`].
#[derive(Debug, Clone)]
pub struct PoolConfig {
    /// TLS for `https` URLs, which are refused without it.
    pub tls: Option<Arc<dyn ClientTls>>,
    /// Maximum time to look up the name and open a TCP connection.
    pub connect_timeout: Duration,
    /// How long sent data may stay unacknowledged, and how long a connection may be silent before
    /// TCP probes it. With `None`, the system limits the first, and `idle_timeout` the second.
    pub tcp_timeout: Option<Duration>,
    /// How long an idle connection is kept. `None` keeps it until the server closes it.
    pub idle_timeout: Option<Duration>,
    /// Maximum number of idle connections to one server.
    pub idle_per_host_max: usize,
}

/// Connections to any number of servers.
#[derive(Debug)]
pub struct Pool(legacy::Client<Connector, Body>);

impl Pool {
    /// Creates a pool. It does not connect yet.
    pub fn new(config: PoolConfig) -> Self {
        Self::with_route(config, None, None)
    }

    /// Creates a pool that uses `dial` instead of TCP, or that connects through a proxy.
    pub(crate) fn with_route(
        config: PoolConfig,
        dial: Option<Arc<dyn Dial>>,
        proxy: Option<Proxy>,
    ) -> Self {
        let mut tcp = HttpConnector::new_with_resolver(Resolver::default());
        tcp.enforce_http(false);
        // The last piece of a request must not wait for an acknowledgement of the one before.
        tcp.set_nodelay(true);
        // hyper-util divides this among a name's addresses, but does not count the look-up.
        tcp.set_connect_timeout(Some(config.connect_timeout));
        if let Some(silence) = config.tcp_timeout.or(config.idle_timeout) {
            tcp.set_keepalive(Some(silence));
            tcp.set_keepalive_interval(Some(KEEPALIVE_INTERVAL));
            tcp.set_keepalive_retries(Some(KEEPALIVE_RETRIES));
        }

        let client = legacy::Client::builder(MachineExecutor)
            .http1_max_buf_size(BUFFER_BYTES_MAX)
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(config.idle_timeout)
            .pool_max_idle_per_host(config.idle_per_host_max)
            .build(Connector {
                tcp,
                dial,
                proxy,
                tls: config.tls,
                connect_timeout: config.connect_timeout,
                tcp_timeout: config.tcp_timeout,
            });
        Self(client)
    }

    /// Sends a request with an absolute URL, and waits for the head of the response.
    pub fn send(&self, request: Request<Body>) -> ResponseFuture {
        self.0.request(request)
    }
}

/// Runs the tasks of connections on the machine of the caller.
#[derive(Clone)]
struct MachineExecutor;

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for MachineExecutor {
    fn execute(&self, task: F) {
        platform::task::spawn(task);
    }
}

/// A connection with or without TLS.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {
    /// Returns whether it ends at a proxy, which needs the whole URL in each request.
    fn is_to_proxy(&self) -> bool {
        false
    }
}

impl Stream for DuplexStream {}
impl Stream for net::Connection {}
impl Stream for TlsStream<BatchedReads<net::Connection>> {}

/// Only a proxy is connected to without [`net::Connection`].
impl Stream for TcpStream {
    fn is_to_proxy(&self) -> bool {
        true
    }
}

impl Connection for Box<dyn Stream> {
    fn connected(&self) -> Connected {
        Connected::new().proxy(self.is_to_proxy())
    }
}

#[derive(Clone)]
struct Connector {
    tcp: HttpConnector<Resolver>,
    dial: Option<Arc<dyn Dial>>,
    proxy: Option<Proxy>,
    tls: Option<Arc<dyn ClientTls>>,
    connect_timeout: Duration,
    tcp_timeout: Option<Duration>,
}

impl Connector {
    async fn connect(mut self, uri: Uri) -> io::Result<TokioIo<Box<dyn Stream>>> {
        if let Some(dial) = &self.dial {
            return Ok(TokioIo::new(Box::new(dial.dial()?)));
        }
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let is_https = uri.scheme() == Some(&Scheme::HTTPS);
        let stream = match (Machine::current().hardware(), &self.proxy) {
            (None, Some(proxy)) => {
                let socket = through_proxy(self.tcp, proxy, is_https.then_some(&uri));
                let socket = timeout(self.connect_timeout, socket).await??;
                if !is_https {
                    return Ok(TokioIo::new(Box::new(socket)));
                }
                net::Connection::Left(socket)
            }
            (None, None) => {
                let stream = timeout(self.connect_timeout, self.tcp.call(uri.clone())).await?;
                let socket = stream.map_err(|error| io_cause(&error))?.into_inner();
                if let Some(limit) = self.tcp_timeout {
                    // Some kernels lack the option. The deadlines of calls still hold there.
                    let _ = platform::system::set_user_timeout(&socket, limit);
                }
                net::Connection::Left(socket)
            }
            (Some(hardware), _) => {
                let port = uri.port_u16().unwrap_or(HTTP_PORT);
                let stream = hardware.connect(host, port, self.tcp_timeout);
                net::Connection::Right(timeout(self.connect_timeout, stream).await??)
            }
        };
        if !is_https {
            return Ok(TokioIo::new(Box::new(stream)));
        }

        let tls = self.tls.ok_or_else(|| io::Error::other("TLS needs a trusted CA certificate"))?;
        let stream = tls::handshake(&*tls, host, BatchedReads::new(stream)).await?;
        Ok(TokioIo::new(Box::new(stream)))
    }
}

/// Connects to a proxy, and has it open a tunnel if `tunnel_to` is given.
async fn through_proxy(
    mut tcp: HttpConnector<Resolver>,
    proxy: &Proxy,
    tunnel_to: Option<&Uri>,
) -> io::Result<TcpStream> {
    let address = proxy.uri()?;
    let failed = |error: &dyn Error| {
        let causes = std::iter::successors(Some(error), |it| (*it).source());
        let cause = causes.last().unwrap_or(error);
        io::Error::other(format!("through the proxy {address} (see NO_PROXY): {cause}"))
    };
    let socket = match tunnel_to {
        None => tcp.call(address.clone()).await.map_err(|error| failed(&error)),
        Some(server) => {
            let tunnel = Tunnel::new(address.clone(), tcp);
            let mut tunnel = proxy.authorization().into_iter().fold(tunnel, Tunnel::with_auth);
            tunnel.call(server.clone()).await.map_err(|error| failed(&error))
        }
    };
    socket.map(TokioIo::into_inner)
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn Stream>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.tcp.poll_ready(context).map_err(io::Error::other)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(self.clone().connect(uri))
    }
}

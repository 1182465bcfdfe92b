//! A client of one server, with limits on concurrent requests, time and size.
//!
//! A request counts as running until its response is read to the end or dropped.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::header::{HOST, PROXY_AUTHORIZATION, USER_AGENT};
use http::response::Parts;
use http::{HeaderValue, Request};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use hyper_util::client::legacy::{self, connect::capture_connection};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::error::io_cause;
use crate::{Body, ClientTls, Dial, Endpoint, Error, Pool, PoolConfig, Proxy};

/// A body with more bytes than this may still be in transit when an error response arrives. The
/// server may not read the rest, so the connection is not used again.
const EARLY_ERROR_BYTES: u64 = 64 << 10;

/// The `User-Agent` of a request that has none.
const AGENT: &str = concat!("ferrozone/", env!("CARGO_PKG_VERSION"));
/// How long an idle connection is kept, and how long a silent one waits for a keepalive probe. A NAT
/// forgets connections without telling either side.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// The settings of a [`Client`].
#[derive(Debug, Clone)]
pub struct Config {
    /// TLS for an `https` endpoint, which is refused without it.
    pub tls: Option<Arc<dyn ClientTls>>,
    /// Opens the connections instead of TCP.
    pub dial: Option<Arc<dyn Dial>>,
    /// The forward proxy, if the server is reached through one.
    pub proxy: Option<Proxy>,
    /// Maximum number of concurrent requests. Further ones wait.
    pub requests_max: usize,
    /// Maximum time to open a TCP connection.
    pub connect_timeout: Duration,
    /// Maximum time to send a request and receive the head of its response, and then for each piece
    /// of the body.
    pub response_timeout: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            tls: None,
            dial: None,
            proxy: None,
            requests_max: 16,
            connect_timeout: Duration::from_secs(10),
            response_timeout: Duration::from_secs(60),
        }
    }
}

/// A client of one server.
#[derive(Debug)]
pub struct Client {
    endpoint: Endpoint,
    config: Config,
    pool: Pool,
    permits: Arc<Semaphore>,
}

impl Client {
    /// Creates a client. It does not connect yet.
    pub fn new(endpoint: Endpoint, config: Config) -> Self {
        let requests_max = config.requests_max.clamp(1, Semaphore::MAX_PERMITS);
        let settings = PoolConfig {
            tls: config.tls.clone(),
            connect_timeout: config.connect_timeout,
            tcp_timeout: None,
            idle_timeout: Some(IDLE_TIMEOUT),
            // A connection returns to the pool a moment after its response has ended, and the next
            // request may open another meanwhile. Both are kept, so that this does not repeat.
            idle_per_host_max: 2 * requests_max,
        };
        let pool = Pool::with_route(settings, config.dial.clone(), config.proxy.clone());
        Self { endpoint, config, pool, permits: Arc::new(Semaphore::new(requests_max)) }
    }

    /// Returns the address of the server.
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Sends a request and waits for the head of the response, whatever its status is. Only the
    /// path and the query of the request's URI count.
    pub async fn send(&self, request: Request<Body>) -> Result<Response, Error> {
        self.send_to(&self.endpoint, request).await
    }

    /// Like [`Self::send`], but to another host of the same service.
    pub async fn send_to(
        &self,
        endpoint: &Endpoint,
        mut request: Request<Body>,
    ) -> Result<Response, Error> {
        *request.uri_mut() = endpoint.join(request.uri());
        let headers = request.headers_mut();
        headers.entry(HOST).or_insert_with(|| endpoint.authority().clone());
        headers.entry(USER_AGENT).or_insert(HeaderValue::from_static(AGENT));
        // Inside a tunnel, the server would get the proxy's password.
        let proxy = self.config.proxy.as_ref().filter(|_| !endpoint.is_https());
        headers.extend(proxy.and_then(Proxy::authorization).map(|it| (PROXY_AUTHORIZATION, it)));

        let is_large = request.body().size_hint().lower() > EARLY_ERROR_BYTES;
        let connection = is_large.then(|| capture_connection(&mut request));

        let permit = self.permits.clone().acquire_owned().await.expect("it is never closed");
        let limit = self.config.response_timeout;
        let response = timeout(limit, self.pool.send(request)).await;
        let response = response.map_err(|_| Error::Timeout(limit))?;
        let (head, body) = response.map_err(|error| self.classify(endpoint, error))?.into_parts();

        if !head.status.is_success()
            && let Some(connection) = connection
            && let Some(connected) = &*connection.connection_metadata()
        {
            connected.poison();
        }

        let permit = (!body.is_end_stream()).then_some(permit);
        Ok(Response { head, body, timeout: limit, permit })
    }

    fn classify(&self, endpoint: &Endpoint, error: legacy::Error) -> Error {
        if !error.is_connect() {
            return Error::transport(error);
        }

        let source = io_cause(&error);
        match source.kind() {
            io::ErrorKind::TimedOut => Error::Timeout(self.config.connect_timeout),
            _ => Error::Connect { address: endpoint.to_string(), source },
        }
    }
}

/// A response whose body has not been read yet.
#[derive(Debug)]
pub struct Response {
    /// The status and the headers.
    pub head: Parts,
    body: Incoming,
    timeout: Duration,
    permit: Option<OwnedSemaphorePermit>,
}

impl Response {
    /// Returns the next piece of the body, or `None` at its proper end.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, Error> {
        loop {
            let next = timeout(self.timeout, self.body.frame()).await;
            let next = next.map_err(|_| Error::Timeout(self.timeout))?;
            if !matches!(next, Some(Ok(_))) {
                self.permit = None;
            }

            let Some(frame) = next else { return Ok(None) };
            if let Ok(bytes) = frame.map_err(Error::transport)?.into_data() {
                return Ok(Some(bytes));
            }
        }
    }

    /// Returns the whole body, or an error if it is longer than `limit` bytes.
    pub async fn collect(mut self, limit: usize) -> Result<Bytes, Error> {
        let Some(first) = self.chunk().await? else { return Ok(Bytes::new()) };
        let mut whole: Option<BytesMut> = None;
        let mut length = first.len();
        while length <= limit {
            let Some(next) = self.chunk().await? else {
                return Ok(whole.map_or(first, BytesMut::freeze));
            };
            length += next.len();
            whole.get_or_insert_with(|| BytesMut::from(first.as_ref())).extend_from_slice(&next);
        }
        Err(Error::TooLarge { limit })
    }

    /// Reads the body to its end. If it is longer than `limit` bytes, the connection is closed
    /// instead.
    pub async fn discard(self, limit: usize) -> Result<(), Error> {
        match self.collect(limit).await {
            Ok(_) | Err(Error::TooLarge { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

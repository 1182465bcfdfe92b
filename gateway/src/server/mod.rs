//! Accepts connections and serves HTTP/1.1. Limits the number of connections, the size of request
//! headers, and how long a client may stall.
//!
//! Anyone who reaches the port can open connections and send nothing, or never finish the headers.
//! So there is a limit on connections that have not carried a validly signed request, and a lower
//! one for each address. This keeps connections available for authenticated users, and bounds the
//! memory for incomplete headers. Each authenticated connection counts against its account's fair
//! share (see `connection_slot`). A connection that finds no room gets SlowDown (see `overflow`).
//!
//! Invariants:
//! * No client can hold a connection forever.
//! * `serve` returns within the shutdown deadline.

mod header_case;
mod in_process;
mod overflow;
mod rate_limits;
mod timeouts;

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::pin::{Pin, pin};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use auth::SIGNED_HEADERS_MAX;
use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use delivery::{Delivery, DeliveryContext};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt, TryFutureExt};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use platform::fair_share::{Budget, Payer};
use platform::net::{Connection, Listener};
use platform::open_files;
use rpc::http::tls::{MaybeTlsStream, Tls};
use rpc::http::{ClientOrigin, PendingConnections};
use socket2::SockRef;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tower::{Service, ServiceExt};

use crate::access::gateway::Gateway;
use crate::access::request::ConnectionInfo;
use crate::access::rule_author::RuleAuthorAccess;
use crate::key_use::KeyUse;
use crate::limits::connection_slot::ConnectionSlot;
use crate::logs::access_log::AccessLogCheck;
use crate::protocol::response::on_body_end;
use crate::server::header_case::HeaderCase;
use crate::server::overflow::{ClientState, OverflowList, Rejected};
use crate::server::timeouts::{Progress, TimeoutStream};
use crate::{log_delivery, metrics, service};

/// At most `1 / UNAUTHENTICATED_PART` of `connections_max` may be unauthenticated.
const UNAUTHENTICATED_PART: usize = 2;
/// `1 / UNCHARGED_PART` of the connections is never charged to a payer, so that new ones have time
/// to send their first request.
const UNCHARGED_PART: usize = 8;
/// Maximum number of connections above the limit, while evicted ones are being closed.
const CLOSING_MAX: usize = 32;
/// Number of connections that the kernel queues until they are accepted. A client that finds the
/// queue full loses a second. Linux caps it at `net.core.somaxconn`.
const BACKLOG: i32 = 16_384;
/// Maximum size of a request's head in bytes. S3 allows 8 KB of headers in addition to the URL.
const HEAD_BYTES_MAX: usize = 32 << 10;
/// How long to wait after `accept` failed, as it does while no file descriptors are left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How long the last access logs of buckets may take at shutdown.
const LOG_FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

impl Gateway {
    /// Serves S3 on `listener` until `shutdown` is cancelled, with TLS if `tls` is given. Then lets
    /// open requests finish within the shutdown deadline and ends the session.
    pub fn serve(
        self: Arc<Self>,
        listener: Listener,
        tls: Option<Arc<Tls>>,
        shutdown: CancellationToken,
    ) -> Pin<Box<dyn Future<Output = io::Result<()>> + Send>> {
        // Boxed, so that the code for all requests is compiled in this crate and not in the calling
        // crate.
        Box::pin(async move {
            // An alert recognises gateways by this gauge, so it must exist before any connection.
            metrics::connections_changed(0.0);

            let mut origin = self.config.event_origin.clone();
            if origin.endpoint.is_empty() {
                origin.endpoint = url_of(&listener, tls.is_some())?;
            }
            self.event_origin.get_or_init(|| origin.clone());

            let stop = CancellationToken::new();
            let logs = platform::task::spawn(log_delivery::deliver(self.clone(), stop.clone()));
            let key_use = self.config.workers.start(&self, KeyUse);
            let limits = self.config.workers.start(&self, rate_limits::RateLimitRefresh);
            let targets = Arc::new(DeliveryContext {
                session: self.om_outside_retry_loop().clone(),
                own_s3: self.in_process_dial(),
                access: Box::new(RuleAuthorAccess(Arc::downgrade(&self))),
                region: self.config.region.clone(),
                origin,
                rules_changed: self.rules_changed.clone(),
            });
            let delivery = self.config.workers.start(&targets, Delivery::new(&targets));
            // The worker ends when this is dropped.
            let access_log = self.config.access_log.clone().map(Arc::new);
            if let Some(log) = &access_log {
                self.config.workers.start(log, AccessLogCheck::default());
            }
            let outcome = serve(self.clone(), listener, tls, shutdown).await;

            platform::worker::stop(vec![key_use, limits, delivery]).await;
            stop.cancel();
            if tokio::time::timeout(LOG_FLUSH_TIMEOUT, logs).await.is_err() {
                tracing::warn!(
                    "the latest access logs of buckets could not be written before the shutdown"
                );
            }
            self.om_outside_retry_loop().close().await;
            outcome
        })
    }

    /// Handles an S3 request that arrived through the web console's port. It is authenticated like
    /// any other request. `peer` is the client's address.
    ///
    /// If the signature is valid, the response identifies the signer in two `http` extensions:
    /// [`Payer`], the account that is charged for resource use, and
    /// [`SignerName`](rpc::http::SignerName).
    pub fn handle_console_request(
        self: Arc<Self>,
        request: Request,
        peer: IpAddr,
        is_secure: bool,
    ) -> BoxFuture<'static, Response> {
        let signer = Arc::new(OnceLock::new());
        let info = ConnectionInfo {
            signer: Some(signer.clone()),
            address: Some(peer),
            is_trusted: self.config.trusted_proxies.contains(peer),
            is_secure,
            is_console: true,
            ..ConnectionInfo::default()
        };
        Box::pin(async move {
            let mut response = service::new(self, info).oneshot(request).await.into_response();
            if let Some((payer, name)) = signer.get() {
                response.extensions_mut().insert(Payer::clone(payer));
                response.extensions_mut().insert(name.clone());
            }
            response
        })
    }
}

/// Returns the URL of a port. For one on all interfaces, that is the URL on this machine.
fn url_of(listener: &Listener, has_tls: bool) -> io::Result<String> {
    let mut address = listener.local_addr()?;
    if address.ip().is_unspecified() {
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    Ok(format!("{}://{address}", if has_tls { "https" } else { "http" }))
}

/// Accepts connections until `shutdown` is cancelled, then waits for open requests until the
/// deadline.
async fn serve(
    gateway: Arc<Gateway>,
    listener: Listener,
    tls: Option<Arc<Tls>>,
    shutdown: CancellationToken,
) -> io::Result<()> {
    if let Some(socket) = listener.socket() {
        SockRef::from(socket).listen(BACKLOG)?;
    }
    let connections_max = gateway.config.connections_max;
    let all = Arc::new(Semaphore::new(connections_max + CLOSING_MAX));

    // The overflow list gets the file descriptors that the port's share has left.
    let overflow_max =
        open_files::share(connections_max.saturating_mul(2), 2).saturating_sub(connections_max);
    let overflow = Arc::new(OverflowList::new(overflow_max, &gateway.config));
    let sockets = Arc::new(Semaphore::new(connections_max + overflow_max + 2 * CLOSING_MAX));

    let charged = Budget::shared(connections_max - connections_max / UNCHARGED_PART);
    let pending = PendingConnections::new(connections_max / UNAUTHENTICATED_PART);
    let header_case = Arc::new(HeaderCase::of_aws().await?);
    let tasks = TaskTracker::new();
    let abort = CancellationToken::new();

    loop {
        let accepted = tokio::select! {
            biased;
            () = shutdown.cancelled() => break,
            accepted = listener.accept() => accepted,
        };
        let (stream, address) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "a connection could not be accepted");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };

        // Evicted connections release their permits as soon as their tasks run.
        let admit = async {
            let socket = sockets.clone().acquire_owned().await.expect("it is never closed");
            if all.available_permits() <= CLOSING_MAX && !pending.evict_one() {
                return (socket, None);
            }
            (socket, Some(all.clone().acquire_owned().await.expect("it is never closed")))
        };
        let (socket, permit) = tokio::select! {
            biased;
            () = shutdown.cancelled() => break,
            permits = admit => permits,
        };

        // Boxed, so that a rejected connection does not keep the memory of a served one.
        let stream = handshake(stream, tls.clone(), gateway.config.idle_timeout).boxed();
        let served = match permit {
            None => std::future::ready(Some(Rejected { stream, client: ClientState::New })).boxed(),
            Some(permit) => {
                let is_trusted = gateway.config.trusted_proxies.contains(address.ip());
                let pending_slot = (!is_trusted).then(|| pending.enter(address.ip()));
                let slot = ConnectionSlot::new(charged.clone(), pending_slot);
                let info = ConnectionInfo {
                    is_replication: false,
                    address: Some(address.ip()),
                    sender: ClientOrigin::default(),
                    is_trusted,
                    is_secure: tls.is_some(),
                    tls: None,
                    is_console: false,
                    signer: None,
                    slot: Some(slot.clone()),
                };
                let (gateway, header_case) = (gateway.clone(), header_case.clone());
                let place = Place::new(permit, slot);
                serve_connection(gateway, header_case, stream, shutdown.clone(), info, place)
                    .boxed()
            }
        };

        let (abort, shutdown, overflow) = (abort.clone(), shutdown.clone(), overflow.clone());
        platform::task::spawn(tasks.track_future(async move {
            let _held = socket;
            let rejected = tokio::select! {
                biased;
                rejected = served => rejected,
                () = when_woken(abort.cancelled()) => None,
            };
            if let Some(rejected) = rejected {
                metrics::connection_rejected();
                shutdown
                    .run_until_cancelled(Box::pin(overflow.close(address.ip(), rejected)))
                    .await;
            }
        }));
    }

    // Stop accepting, and give open requests time to finish.
    drop(listener);
    gateway.stopping.cancel();
    tasks.close();
    if tokio::time::timeout(gateway.config.shutdown_deadline, tasks.wait()).await.is_err() {
        tracing::warn!(
            connections = tasks.len(),
            "connections were still open at the shutdown deadline"
        );
        abort.cancel();
        tasks.wait().await;
    }
    Ok(())
}

/// Polls a future only when it was woken itself. A connection's task wakes for every request, and
/// each poll of a cancellation token takes locks that all connections share.
async fn when_woken(rare_event: impl Future<Output = ()>) {
    FuturesUnordered::from_iter([rare_event]).next().await;
}

/// A connection's place among those that the port serves.
struct Place {
    _permit: OwnedSemaphorePermit,
    slot: Arc<ConnectionSlot>,
}

impl Place {
    fn new(permit: OwnedSemaphorePermit, slot: Arc<ConnectionSlot>) -> Self {
        metrics::connections_changed(1.0);
        Self { _permit: permit, slot }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        metrics::connections_changed(-1.0);
    }
}

/// Performs the TLS handshake if the port has TLS. Returns None if it fails.
///
/// A client that opens thousands of connections at once needs many seconds for their handshakes. So
/// the deadline is long, and eviction limits the stalled ones.
async fn handshake(
    stream: Connection,
    tls: Option<Arc<Tls>>,
    deadline: Duration,
) -> Option<MaybeTlsStream> {
    let Some(tls) = tls else { return Some(MaybeTlsStream::Plain(stream)) };
    let failed = |error: &io::Error| {
        metrics::handshake_failed();
        tracing::debug!(%error, "a TLS handshake failed");
    };
    tls.accept(stream, deadline).await.inspect_err(failed).ok()
}

/// Serves a connection until it ends. Returns it if it is evicted.
async fn serve_connection(
    gateway: Arc<Gateway>,
    header_case: Arc<HeaderCase>,
    mut handshake: BoxFuture<'static, Option<MaybeTlsStream>>,
    shutdown: CancellationToken,
    mut info: ConnectionInfo,
    place: Place,
) -> Option<Rejected> {
    let mut evicted = pin!(when_woken(place.slot.evicted()));
    let stream = tokio::select! {
        biased;
        stream = &mut handshake => stream?,
        () = when_woken(shutdown.cancelled()) => return None,
        () = &mut evicted => return Some(Rejected { stream: handshake, client: ClientState::New }),
    };
    drop(handshake);

    info.tls = stream.session();
    let progress = Arc::new(Progress::default());
    let (slot, waits) = (place.slot.clone(), gateway.client_waits.clone());
    let stream = TimeoutStream::new(stream, progress.clone(), slot, &gateway.config, waits);
    let mut builder = http1::Builder::new();
    builder
        .max_headers(SIGNED_HEADERS_MAX)
        .max_header_size(HEAD_BYTES_MAX)
        .max_buf_size(gateway.config.connection_buffer_bytes);

    // hyper shares the service by reference, and tower needs a mutable one.
    let service = Mutex::new(service::new(gateway, info));
    let service = service_fn(move |request: Request<Incoming>| {
        progress.begin_request(request.body().size_hint().exact().is_none());

        let (progress, header_case) = (progress.clone(), header_case.clone());
        let boxed =
            |body: Incoming| if body.is_end_stream() { Body::empty() } else { Body::new(body) };
        let response = service.lock().call(request.map(boxed));
        response.map_ok(move |mut response| {
            progress.begin_response();
            header_case.apply(&mut response);
            response.map(|body| on_body_end(body, move |_| progress.end_response()))
        })
    });

    let mut connection = builder.serve_connection(TokioIo::new(stream), service);
    let outcome = tokio::select! {
        biased;
        outcome = &mut connection => outcome,
        () = when_woken(shutdown.cancelled()) => {
            Pin::new(&mut connection).graceful_shutdown();
            (&mut connection).await
        }
        () = evicted => {
            let (stream, client) = connection.into_parts().io.into_inner().into_parts();
            return Some(Rejected { stream: std::future::ready(Some(stream)).boxed(), client });
        }
    };
    if let Err(error) = outcome {
        tracing::debug!(%error, "a connection broke");
    }
    None
}

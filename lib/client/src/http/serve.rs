//! The accept loop of an internal listener and of the operators' port, with or without TLS.
//!
//! Invariants:
//! * An internal listener has at most `CONNECTIONS_MAX + UNPROVEN_MAX` connections, the operators'
//!   port at most `OPERATORS_MAX`. More wait in the kernel's backlog. The limits are lower if the
//!   process may open only few files.
//! * The operators' port and the console's always accept another connection, because their lobby
//!   and their seats together are fewer than their slots.
//! * A connection between nodes is closed if no proven call comes within `UNPROVEN_DEADLINE`. Any
//!   connection is closed if it sends no request in time.
//! * Shutdown waits for requests in progress, but not forever.
//!
//! Not here: the S3 listener (gateway), who may call (`auth`).

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::ConnectInfo;
use futures_util::future::OptionFuture;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use platform::open_files::share;
use platform::task;
use platform::watch;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::lobby::{Lobby, Standing};
use super::seats::{Seat, Seats};
use super::tls::{Stream, Tls};

/// Maximum number of proven connections of an internal listener when its lobby is full.
const CONNECTIONS_MAX: usize = 1024;
/// Maximum number of connections in the lobby of an internal listener. Half of them may come from
/// one address. That is as many calls as one process makes to another at once
/// (`CALLS_PER_PEER_MAX`).
const UNPROVEN_MAX: usize = 1024;
/// Maximum number of connections of the operators' port, and of the console's. Half are for callers
/// with a proof, and three eighths for those without. The rest is room for new connections while
/// others are being closed.
const OPERATORS_MAX: usize = 512;
/// Maximum size of each buffer of a connection to these two ports in bytes. A client that does not
/// read fills it.
const OPERATORS_BUFFER_BYTES: usize = 64 << 10;
/// How long a caller may take until its first proven call, including the TLS handshake.
const UNPROVEN_DEADLINE: Duration = Duration::from_secs(10);
/// How long a request's head may take to arrive. An idle connection is kept for the same time.
const HEADER_DEADLINE: Duration = Duration::from_secs(60);
/// Maximum size of a request's head in bytes.
const HEADER_BYTES_MAX: usize = 16 << 10;
/// Maximum number of headers in a request.
const HEADERS_MAX: usize = 32;
/// How long requests in progress may take to end at shutdown.
const SHUTDOWN_DEADLINE: Duration = Duration::from_secs(10);
/// How long to pause after a failed accept. Usually the process has run out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Who calls a listener.
enum Callers {
    /// Other nodes. They must prove themselves within a deadline.
    Nodes,
    /// People, their tools and probes. Those who prove themselves share these seats.
    Operators(Arc<Seats>),
}

/// Serves calls of other nodes on `listener`, with TLS if `tls` is given. Once `shutdown` resolves,
/// it waits for requests in progress, up to a deadline. A connection without a proven call waits in
/// the lobby.
pub async fn serve(
    listener: TcpListener,
    tls: Option<Arc<Tls>>,
    router: Router,
    shutdown: impl Future<Output = ()>,
) -> io::Result<()> {
    let guests_max = share(UNPROVEN_MAX, 8);
    let slots_max = share(CONNECTIONS_MAX, 8) + guests_max;
    let lobby = Lobby::new(guests_max, guests_max / 2);
    serve_in(listener, tls, router, shutdown, slots_max, lobby, Callers::Nodes).await
}

/// Like [`serve`], for the operators' port. Its callers may have credentials other than the cluster
/// key, or none. Probes and metrics collectors stay in the lobby, without a deadline.
pub async fn serve_operators(
    listener: TcpListener,
    tls: Option<Arc<Tls>>,
    router: Router,
    shutdown: impl Future<Output = ()>,
) -> io::Result<()> {
    let slots_max = share(OPERATORS_MAX, 16);
    // One address may fill the lobby, because it may be a proxy. It is also the first to make room
    // for others.
    let guests_max = slots_max / 8 * 3;
    let lobby = Lobby::new(guests_max, guests_max);
    serve_in(
        listener,
        tls,
        router,
        shutdown,
        slots_max,
        lobby,
        Callers::Operators(Seats::new(slots_max / 2)),
    )
    .await
}

async fn serve_in(
    listener: TcpListener,
    tls: Option<Arc<Tls>>,
    router: Router,
    shutdown: impl Future<Output = ()>,
    slots_max: usize,
    lobby: Arc<Lobby>,
    callers: Callers,
) -> io::Result<()> {
    let slots = Arc::new(Semaphore::new(slots_max));
    let stop = watch::Sender::new(false);
    let mut shutdown = pin!(shutdown);
    loop {
        let accept = async {
            let slot = slots.clone().acquire_owned().await.expect("the semaphore is never closed");
            (listener.accept().await, slot)
        };
        let (accepted, slot) = tokio::select! {
            biased;
            () = &mut shutdown => break,
            accepted = accept => accepted,
        };
        match accepted {
            Ok((stream, address)) => {
                let standing = lobby.enter(address.ip());
                let (unproven_deadline, seat) = match &callers {
                    Callers::Nodes => (Some(UNPROVEN_DEADLINE), None),
                    Callers::Operators(seats) => (None, Some(seats.offer(standing.clone()))),
                };
                let (tls, router, stop) = (tls.clone(), router.clone(), stop.subscribe());
                task::spawn(async move {
                    let serving =
                        serve_connection(stream, tls, router, stop, standing.clone(), seat.clone());
                    tokio::select! {
                        biased;
                        () = serving => {}
                        () = unwelcome(standing, unproven_deadline) => {}
                        Some(()) = OptionFuture::from(seat.as_ref().map(Seat::lost)) => {}
                    }
                    drop(slot);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    drop(listener);
    stop.send_replace(true);
    // Each connection holds one slot. When all slots are free, no connection is left.
    let all = u32::try_from(slots_max).expect("the limit is small");
    if timeout(SHUTDOWN_DEADLINE, slots.acquire_many(all)).await.is_err() {
        tracing::warn!("requests under way at shutdown did not end in time");
    }
    Ok(())
}

/// Resolves when a connection must be closed because nothing was proven on it.
async fn unwelcome(standing: Standing, deadline: Option<Duration>) {
    let late = async {
        match deadline {
            Some(deadline) => sleep(deadline).await,
            None => std::future::pending().await,
        }
        if standing.is_proven() {
            std::future::pending::<()>().await;
        }
    };
    tokio::select! {
        biased;
        () = standing.sent_away() => {}
        () = late => {}
    }
}

async fn serve_connection(
    stream: TcpStream,
    tls: Option<Arc<Tls>>,
    router: Router,
    mut stop: watch::Receiver<bool>,
    standing: Standing,
    seat: Option<Seat>,
) {
    // Small answers must not wait for the peer's delayed acknowledgement.
    let _ = stream.set_nodelay(true);
    let Ok(peer) = stream.peer_addr() else { return };
    let stream = match tls {
        None => Stream::Plain(stream),
        Some(tls) => match tls.accept(stream).await {
            Ok(stream) => stream,
            Err(error) => {
                tracing::debug!(%error, "a TLS handshake failed");
                return;
            }
        },
    };
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_DEADLINE)
        .max_header_size(HEADER_BYTES_MAX)
        .max_headers(HEADERS_MAX);
    if seat.is_some() {
        builder.max_buf_size(OPERATORS_BUFFER_BYTES);
    }
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: http::Request<Incoming>| {
        if let Some(seat) = &seat {
            request.extensions_mut().insert(seat.clone());
        } else {
            request.extensions_mut().insert(standing.clone());
        }
        request.extensions_mut().insert(ConnectInfo(peer));
        router.call(request)
    });
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    let stopped = async move {
        let _ = stop.wait_for(|stop| *stop).await;
    };
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = stopped => {
            connection.as_mut().graceful_shutdown();
            tokio::select! {
                ended = connection.as_mut() => ended,
                () = sleep(SHUTDOWN_DEADLINE) => Ok(()),
            }
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "an internal connection broke");
    }
}

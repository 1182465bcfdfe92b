//! The accept loop for the internal port, the admin port and the console, with optional TLS.
//!
//! Each connection uses a file descriptor and buffers, so their number is limited. To keep one
//! client from taking them all, there are two further limits. `pending` limits the connections that
//! have not authenticated yet. `user_slots` limits the authenticated ones on the admin port and the
//! console. Both close an existing connection when a new one exceeds the limit. The S3 port has its
//! own loop, in `gateway`.
//!
//! Invariants:
//! * An internal listener has at most `CONNECTIONS_MAX + PENDING_MAX` connections, and the admin
//!   port and the console at most `ADMIN_CONNECTIONS_MAX` each. Further ones wait in the kernel's
//!   backlog. The limits are lower if the process has a low file descriptor limit.
//! * The admin port and the console can always accept a connection, because the limits of `pending`
//!   and `user_slots` add up to less than the port's total.
//! * An internal connection is closed unless it makes an authenticated call within
//!   `AUTHENTICATION_TIMEOUT`. Any connection is closed if it sends no request in time.
//! * Shutdown waits for requests in progress, up to a deadline.

use std::io;
use std::net::SocketAddr;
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
use platform::fair_share::{Budget, Limits};
use platform::net::{Connection, Listener};
use platform::open_files::share;
use platform::task;
use platform::watch;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::pending::{PendingConnections, PendingSlot};
use super::tls::{HANDSHAKE_DEADLINE, MaybeTlsStream, Tls};
use super::user_slots::UserSlot;

/// Maximum number of authenticated connections of an internal listener when its pending list is
/// full.
const CONNECTIONS_MAX: usize = 2048;
/// Maximum number of pending connections on an internal listener. This is twice the number of
/// concurrent calls from one process to another (`CALLS_PER_PEER_MAX`).
const PENDING_MAX: usize = 1024;
/// Maximum number of connections on the admin port, and on the console's. Half are for
/// authenticated callers, and three eighths for pending ones. The rest is headroom for new
/// connections while evicted ones are closing.
const ADMIN_CONNECTIONS_MAX: usize = 512;
/// Maximum size of each buffer of a connection to these two ports in bytes. A client that does not
/// read fills it.
const ADMIN_BUFFER_BYTES: usize = 64 << 10;
/// How long a caller may take until its first authenticated call, including the TLS handshake.
const AUTHENTICATION_TIMEOUT: Duration = Duration::from_secs(10);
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
enum ListenerKind {
    /// Other nodes. They must authenticate within a deadline.
    Nodes,
    /// Operators, their tools and health checks. Authenticated callers share these user slots.
    Admin(Arc<Budget>),
}

/// Notifies a long-lived request when its listener shuts down.
#[derive(Clone)]
pub(super) struct ListenerStop(Arc<watch::Receiver<bool>>);

impl ListenerStop {
    pub(super) async fn stopped(self) {
        // An error means that the listener is gone.
        let _ = watch::Receiver::clone(&self.0).wait_for(|stop| *stop).await;
    }
}

/// Serves calls of other nodes on `listener`, with TLS if `tls` is given. Once `shutdown` resolves,
/// it waits for requests in progress, up to a deadline. A connection without an authenticated call
/// waits in the pending list.
pub async fn serve(
    listener: impl Into<Listener>,
    tls: Option<Arc<Tls>>,
    router: Router,
    shutdown: impl Future<Output = ()>,
) -> io::Result<()> {
    let pending_max = share(PENDING_MAX, 8);
    let slots_max = share(CONNECTIONS_MAX, 8) + pending_max;
    let pending = PendingConnections::new(pending_max);
    accept_loop(listener.into(), tls, router, shutdown, slots_max, pending, ListenerKind::Nodes)
        .await
}

/// Like [`serve`], for the admin port. Its callers may have credentials other than the cluster
/// key, or none. Probes and metrics collectors stay in the pending list, without a deadline.
pub async fn serve_admin(
    listener: impl Into<Listener>,
    tls: Option<Arc<Tls>>,
    router: Router,
    shutdown: impl Future<Output = ()>,
) -> io::Result<()> {
    let slots_max = share(ADMIN_CONNECTIONS_MAX, 16);
    let pending = PendingConnections::new(slots_max / 8 * 3);
    let user_slots = Budget::new(Limits { capacity: (slots_max / 2).max(1), ..Limits::NONE });

    accept_loop(
        listener.into(),
        tls,
        router,
        shutdown,
        slots_max,
        pending,
        ListenerKind::Admin(user_slots),
    )
    .await
}

async fn accept_loop(
    listener: Listener,
    tls: Option<Arc<Tls>>,
    router: Router,
    shutdown: impl Future<Output = ()>,
    slots_max: usize,
    pending: PendingConnections,
    callers: ListenerKind,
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
                let pending_slot = pending.enter(address.ip());
                let (authentication_timeout, user_slot) = match &callers {
                    ListenerKind::Nodes => (Some(AUTHENTICATION_TIMEOUT), None),
                    ListenerKind::Admin(user_slots) => {
                        (None, Some(UserSlot::new(user_slots.clone(), pending_slot.clone())))
                    }
                };

                let (tls, router, stop) = (tls.clone(), router.clone(), stop.subscribe());
                task::spawn(async move {
                    let serving = serve_connection(
                        (stream, address),
                        tls,
                        router,
                        stop,
                        pending_slot.clone(),
                        user_slot.clone(),
                    );
                    tokio::select! {
                        biased;
                        () = serving => {}
                        () = evicted_or_timed_out(pending_slot, authentication_timeout) => {}
                        Some(()) = OptionFuture::from(user_slot.as_ref().map(UserSlot::lost)) => {}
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
        tracing::warn!("requests in progress at shutdown did not finish in time");
    }
    Ok(())
}

/// Resolves when a connection must be closed because it was not authenticated.
async fn evicted_or_timed_out(pending_slot: PendingSlot, deadline: Option<Duration>) {
    let late = async {
        match deadline {
            Some(deadline) => sleep(deadline).await,
            None => std::future::pending().await,
        }
        if pending_slot.is_authenticated() {
            std::future::pending::<()>().await;
        }
    };

    tokio::select! {
        biased;
        () = pending_slot.evicted() => {}
        () = late => {}
    }
}

async fn serve_connection(
    (stream, peer): (Connection, SocketAddr),
    tls: Option<Arc<Tls>>,
    router: Router,
    stop: watch::Receiver<bool>,
    pending_slot: PendingSlot,
    user_slot: Option<UserSlot>,
) {
    let stream = match tls {
        None => MaybeTlsStream::Plain(stream),
        Some(tls) => match tls.accept(stream, HANDSHAKE_DEADLINE).await {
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
    builder.max_buf_size(match user_slot {
        Some(_) => ADMIN_BUFFER_BYTES,
        None => http_client::BUFFER_BYTES_MAX,
    });

    let (router, stop) = (TowerToHyperService::new(router), ListenerStop(Arc::new(stop)));
    let (stopped, session) = (stop.clone().stopped(), stream.session());
    let service = service_fn(move |mut request: http::Request<Incoming>| {
        if let Some(user_slot) = &user_slot {
            request.extensions_mut().insert(user_slot.clone());
            if let Some(session) = session {
                request.extensions_mut().insert(session);
            }
        } else {
            request.extensions_mut().insert(pending_slot.clone());
            request.extensions_mut().insert(stop.clone());
        }
        request.extensions_mut().insert(ConnectInfo(peer));
        router.call(request)
    });

    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    let ended = tokio::select! {
        biased;
        ended = connection.as_mut() => ended,
        () = stopped => {
            connection.as_mut().graceful_shutdown();
            tokio::select! {
                biased;
                ended = connection.as_mut() => ended,
                () = sleep(SHUTDOWN_DEADLINE) => Ok(()),
            }
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "an internal connection failed");
    }
}

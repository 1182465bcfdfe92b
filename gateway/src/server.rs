//! Accepts connections and serves HTTP/1.1. Limits the number of connections, the size of heads and
//! all waiting times.
//!
//! hyper has only one timer for reading a head, and it also runs while a connection is idle. We
//! need a short timeout for heads, against slow-loris attacks, and a long one for idle connections.
//! So the timers are in the stream itself ([`Timed`]), which knows what the connection is doing.
//! They cost an active connection only a comparison.
//!
//! With TLS, the timers see only decrypted data, so empty TLS records do not reset them. The
//! handshake has its own deadline.
//!
//! Anybody who reaches the port can open connections and send nothing, or never finish a head. So
//! there is a limit on connections that have not carried a validly signed request, and a lower one
//! for each address. This leaves room for users with an account, and limits the memory for
//! unfinished heads. All other connections are charged to a payer, who has a share of them (see
//! `connection_slot`).
//!
//! Invariants:
//! * No client can hold a connection forever.
//! * `serve` returns within the shutdown deadline.
//!
//! Not here: what a request does (see `dispatch`), the minimum speed of bodies (see
//! `request_body`).

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use auth::SIGNED_HEADERS_MAX;
use bytes::Bytes;
use client::http::tls::{Stream, Tls};
use client::http::{Lobby, Sender, Standing};
use futures_util::future::BoxFuture;
use http::request::Parts;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{Instant, Sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use wire::status::Failure;

use crate::access::gateway::Gateway;
use crate::access::request::Connection;
use crate::body::request_body::Source;
use crate::config::GatewayConfig;
use crate::dispatch;
use crate::limits::budget::Budget;
use crate::limits::connection_slot::ConnectionSlot;
use crate::log_delivery;
use crate::metrics;
use crate::protocol::response::{Response, ResponseBody};
use crate::proxies::came_by_https;

/// Connections without a signed request may be at most one in this many of `connections_max` ...
const UNPROVEN_PART: usize = 2;
/// ... and those from one address at most one in this many.
const UNPROVEN_PER_ADDRESS_PART: usize = 8;
/// One in this many connections is never charged to a payer, so that new ones have time to send
/// their first request.
const NEWCOMER_PART: usize = 8;
/// Maximum number of connections above the limit, while those that make room for them are being
/// closed.
const CLOSING_MAX: usize = 32;
/// Number of connections that the kernel queues until they are accepted. A client that finds the
/// queue full loses a second.
const BACKLOG: i32 = 4096;
/// Maximum number of bytes that wait in a socket to be sent. Bytes on their way do not count, so a
/// long link stays full. Without it, each slow reader holds 4 MiB of the kernel's memory and seems
/// to read nothing for minutes.
const UNSENT_BYTES_MAX: u32 = 128 << 10;
/// The same for a fast reader, for which the low limit would cost a fifth more time in the kernel.
const FAST_UNSENT_BYTES_MAX: u32 = 2 << 20;
/// A reader is fast once it has taken this many bytes, and no write was blocked for [`SLOW_WRITE`]
/// meanwhile.
const FAST_READER_BYTES: usize = 2 << 20;
const SLOW_WRITE: Duration = Duration::from_millis(250);
/// A write may be blocked for this many times `body_rate_window`. A client with the minimum speed
/// of a body needs about this long for the unsent bytes.
const WRITE_WINDOWS: u32 = 4;
/// Maximum size of a request's head in bytes. S3 allows 8 KB of headers in addition to the URL.
const HEAD_BYTES_MAX: usize = 32 << 10;
/// How long to wait after `accept` failed, as it does while no file descriptors are left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How long the last access logs of buckets may take at shutdown.
const LOG_DEADLINE: Duration = Duration::from_secs(3);
/// The answer to a connection above the limit.
const TOO_MANY: &[u8] = b"HTTP/1.1 503 Slow Down\r\ncontent-type: application/xml\r\n\
                          retry-after: 1\r\nconnection: close\r\ncontent-length: 118\r\n\r\n\
                          <Error><Code>SlowDown</Code><Message>Please reduce your request rate: \
                          too many connections are open.</Message></Error>";

impl Gateway {
    /// Serves S3 on `listener` until `shutdown` is cancelled, with TLS if `tls` is given. Then lets
    /// open requests finish within the shutdown deadline and ends the session.
    pub fn serve(
        self: Arc<Self>,
        listener: TcpListener,
        tls: Option<Arc<Tls>>,
        shutdown: CancellationToken,
    ) -> Pin<Box<dyn Future<Output = io::Result<()>> + Send>> {
        // Boxed, so that the code for all requests is compiled in this crate and not in the program
        // that calls it.
        Box::pin(async move {
            let stop = CancellationToken::new();
            let logs = platform::task::spawn(log_delivery::deliver(self.clone(), stop.clone()));
            let outcome = serve(self.clone(), listener, tls, shutdown).await;
            stop.cancel();
            if tokio::time::timeout(LOG_DEADLINE, logs).await.is_err() {
                tracing::warn!(
                    "the latest access logs of buckets could not be written before the shutdown"
                );
            }
            self.session.close().await;
            outcome
        })
    }

    /// Answers an S3 request of the web console, which does not use the S3 port. It is
    /// authenticated like any other. `peer` is the address that it came from.
    pub fn answer(
        self: Arc<Self>,
        request: http::Request<impl Body<Data = Bytes> + Send + 'static>,
        peer: IpAddr,
        is_secure: bool,
    ) -> BoxFuture<'static, http::Response<UnsyncBoxBody<Bytes, Failure>>> {
        let is_trusted = self.is_trusted(peer);
        let about = Connection {
            address: Some(peer),
            is_trusted,
            is_secure,
            is_console: true,
            ..Connection::default()
        };
        let (parts, body) = request.into_parts();
        let body = Source::client(body, &parts.headers);
        self.answer_boxed(parts, body, about)
    }

    /// Like [`answer`]. It takes no type parameters, so it is compiled in this crate.
    fn answer_boxed(
        self: Arc<Self>,
        parts: Parts,
        body: Source,
        about: Connection,
    ) -> BoxFuture<'static, http::Response<UnsyncBoxBody<Bytes, Failure>>> {
        Box::pin(async move { answer(self, parts, body, about).await.map(BodyExt::boxed_unsync) })
    }

    fn is_trusted(&self, peer: IpAddr) -> bool {
        self.config.trusted_proxies.contains(peer)
    }
}

/// Answers one request that came over the connection `about`.
async fn answer(
    gateway: Arc<Gateway>,
    mut parts: Parts,
    body: Source,
    mut about: Connection,
) -> Response {
    let peer = about.address;
    if about.is_trusted {
        about.is_secure |= came_by_https(&parts.headers);
        about.address = gateway.config.trusted_proxies.client_address(&parts.headers);
    }
    about.sender = Sender { address: about.address.or(peer), is_console: about.is_console };
    parts.extensions.insert(about);
    dispatch::answer(gateway, parts, body).await
}

/// Accepts connections until `shutdown` is cancelled, then waits for open requests until the
/// deadline.
async fn serve(
    gateway: Arc<Gateway>,
    listener: TcpListener,
    tls: Option<Arc<Tls>>,
    shutdown: CancellationToken,
) -> io::Result<()> {
    SockRef::from(&listener).listen(BACKLOG)?;
    let connections_max = gateway.config.connections_max;
    let all = Arc::new(Semaphore::new(connections_max + CLOSING_MAX));
    let charged = Budget::new(connections_max - connections_max / NEWCOMER_PART);
    let lobby =
        Lobby::new(connections_max / UNPROVEN_PART, connections_max / UNPROVEN_PER_ADDRESS_PART);
    let tasks = TaskTracker::new();
    let abort = CancellationToken::new();
    loop {
        let accepted = tokio::select! {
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

        if all.available_permits() <= CLOSING_MAX && !lobby.make_room() {
            metrics::connection_refused();
            // Send this if the socket accepts it at once. Do not wait for the client.
            drop(SockRef::from(&stream).send(TOO_MANY));
            continue;
        }
        let permit = tokio::select! {
            () = shutdown.cancelled() => break,
            permit = all.clone().acquire_owned() => permit.expect("the semaphore is never closed"),
        };

        let is_trusted = gateway.is_trusted(address.ip());
        let standing = (!is_trusted).then(|| lobby.enter(address.ip()));
        let about = Connection {
            address: Some(address.ip()),
            sender: Sender::default(),
            is_trusted,
            is_secure: tls.is_some(),
            tls: None,
            is_console: false,
            slot: Some(ConnectionSlot::new(charged.clone(), standing.clone())),
        };
        // In a box, because the task would otherwise have room for it twice.
        let connection = Box::pin(serve_connection(
            gateway.clone(),
            stream,
            tls.clone(),
            shutdown.clone(),
            about,
        ));
        let abort = abort.clone();
        tasks.spawn(async move {
            let _held = permit;
            metrics::connections_changed(1.0);
            tokio::select! {
                () = connection => {}
                () = abort.cancelled() => {}
                () = sent_away(standing) => metrics::connection_refused(),
            }
            metrics::connections_changed(-1.0);
        });
    }
    drop(listener);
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

/// Resolves when a connection without a signed request must be closed to make room for others.
async fn sent_away(standing: Option<Standing>) {
    match standing {
        Some(standing) => standing.sent_away().await,
        None => std::future::pending().await,
    }
}

async fn serve_connection(
    gateway: Arc<Gateway>,
    stream: TcpStream,
    tls: Option<Arc<Tls>>,
    shutdown: CancellationToken,
    mut about: Connection,
) {
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "a connection ended before it began");
        return;
    }
    let stream = match tls {
        None => Stream::Plain(stream),
        Some(tls) => match tls.accept(stream).await {
            Ok(stream) => stream,
            Err(error) => {
                metrics::handshake_failed();
                tracing::debug!(%error, "a TLS handshake failed");
                return;
            }
        },
    };
    limit_unsent(&stream, UNSENT_BYTES_MAX);
    about.tls = stream.session();
    let phase = Arc::new(AtomicU8::new(IDLE));
    let io = TokioIo::new(Timed::new(stream, phase.clone(), &gateway.config));
    let mut builder = http1::Builder::new();
    builder
        .max_headers(SIGNED_HEADERS_MAX)
        .max_header_size(HEAD_BYTES_MAX)
        .max_buf_size(gateway.config.connection_buffer_bytes);
    let service = service_fn(move |request: http::Request<hyper::body::Incoming>| {
        let is_chunked = request.body().size_hint().exact().is_none();
        phase.store(if is_chunked { CHUNKED_REQUEST } else { REQUEST }, Ordering::Release);
        let (gateway, phase, about) = (gateway.clone(), phase.clone(), about.clone());
        async move {
            let (parts, body) = request.into_parts();
            let body = Source::client(body, &parts.headers);
            let response = answer(gateway, parts, body, about).await;
            Ok::<_, Infallible>(response.map(|body| Answered { body, phase }))
        }
    });
    let mut connection = pin!(builder.serve_connection(io, service));
    let outcome = tokio::select! {
        outcome = connection.as_mut() => outcome,
        () = shutdown.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = outcome {
        tracing::debug!(%error, "a connection broke");
    }
}

/// Sets how many bytes may wait in a socket to be sent.
#[cfg(target_os = "linux")]
fn limit_unsent(stream: &Stream, bytes: u32) {
    let socket: &TcpStream = match stream {
        Stream::Plain(socket) => socket,
        Stream::Secure(stream) => stream.get_ref().0,
    };
    if let Err(error) = SockRef::from(socket).set_tcp_notsent_lowat(bytes) {
        tracing::debug!(%error, "the unsent bytes of a connection could not be limited");
    }
}

#[cfg(not(target_os = "linux"))]
fn limit_unsent(_: &Stream, _: u32) {}

/// The connection is waiting for a request.
const IDLE: u8 = 0;
/// A part of a request's head has arrived.
const HEAD: u8 = 1;
/// A request is being answered. Its body has a minimum speed of its own.
const REQUEST: u8 = 2;
/// The same for a request whose body comes in HTTP chunks.
const CHUNKED_REQUEST: u8 = 3;

/// A response body that marks the connection as idle when it is dropped.
struct Answered {
    body: ResponseBody,
    phase: Arc<AtomicU8>,
}

impl Drop for Answered {
    fn drop(&mut self) {
        self.phase.store(IDLE, Ordering::Release);
    }
}

impl Body for Answered {
    type Data = Bytes;
    type Error = Failure;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Failure>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A stream that fails with a timeout if its client is idle for too long, sends a head too slowly,
/// or stops reading.
struct Timed {
    stream: Stream,
    phase: Arc<AtomicU8>,
    /// The phase that `since` belongs to.
    seen: u8,
    since: Option<Instant>,
    reading: Timer,
    writing: Timer,
    idle_timeout: Duration,
    header_timeout: Duration,
    write_timeout: Duration,
    /// Since when writing has been blocked.
    stuck_since: Option<Instant>,
    /// Whether other tasks get their turn before the next read.
    must_yield: bool,
    /// Number of bytes written since the last slow write.
    written_quickly: usize,
}

impl Timed {
    fn new(stream: Stream, phase: Arc<AtomicU8>, config: &GatewayConfig) -> Self {
        Self {
            stream,
            phase,
            seen: IDLE,
            since: None,
            reading: Timer::default(),
            writing: Timer::default(),
            idle_timeout: config.idle_timeout,
            header_timeout: config.header_timeout,
            write_timeout: config.body_rate_window * WRITE_WINDOWS,
            stuck_since: None,
            must_yield: false,
            written_quickly: 0,
        }
    }

    /// Whether the client has taken too long to send something.
    fn read_is_late(&mut self, context: &mut Context<'_>) -> bool {
        let phase = self.phase.load(Ordering::Acquire);
        if phase != self.seen {
            (self.seen, self.since) = (phase, None);
        }
        let timeout = match phase {
            IDLE => self.idle_timeout,
            HEAD => self.header_timeout,
            _ => return false,
        };
        let since = *self.since.get_or_insert_with(Instant::now);
        self.reading.is_past(since + timeout, context)
    }

    fn note_read(&mut self) {
        // hyper skips the padding of a chunk's size line byte by byte, and would do so for
        // megabytes without a pause.
        self.must_yield = self.phase.load(Ordering::Acquire) == CHUNKED_REQUEST;
        if self.phase.compare_exchange(IDLE, HEAD, Ordering::AcqRel, Ordering::Acquire).is_ok() {
            (self.seen, self.since) = (HEAD, None);
        }
    }

    /// Adapts the limit of unsent bytes to the client's speed.
    fn note_written(&mut self, bytes: usize) {
        let was_fast = self.written_quickly >= FAST_READER_BYTES;
        let is_slow_write = self.stuck_since.is_some_and(|since| since.elapsed() >= SLOW_WRITE);
        self.written_quickly =
            if is_slow_write { 0 } else { self.written_quickly.saturating_add(bytes) };

        let is_fast = self.written_quickly >= FAST_READER_BYTES;
        if is_fast != was_fast {
            limit_unsent(
                &self.stream,
                if is_fast { FAST_UNSENT_BYTES_MAX } else { UNSENT_BYTES_MAX },
            );
        }
    }

    fn watch_write<T>(
        &mut self,
        outcome: Poll<io::Result<T>>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<T>> {
        if outcome.is_ready() {
            // A client that still reads the end of an answer is not idle.
            if self.stuck_since.take().is_some() && self.seen == IDLE {
                self.since = Some(Instant::now());
            }
            return outcome;
        }
        let since = *self.stuck_since.get_or_insert_with(Instant::now);
        if self.writing.is_past(since + self.write_timeout, context) {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        Poll::Pending
    }
}

/// A timer that is reset only when it fires too early, which is cheaper than a reset for every read
/// or write.
#[derive(Default)]
struct Timer {
    sleep: Option<Pin<Box<Sleep>>>,
}

impl Timer {
    /// Returns whether `deadline` has passed. Otherwise the task is woken when it does.
    fn is_past(&mut self, deadline: Instant, context: &mut Context<'_>) -> bool {
        let sleep = self.sleep.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(deadline)));
        if sleep.deadline() > deadline {
            sleep.as_mut().reset(deadline);
        }
        while sleep.as_mut().poll(context).is_ready() {
            if sleep.deadline() >= deadline {
                return true;
            }
            sleep.as_mut().reset(deadline);
        }
        false
    }
}

impl AsyncRead for Timed {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if std::mem::take(&mut this.must_yield) {
            ready!(pin!(tokio::task::yield_now()).poll(context));
        }
        match Pin::new(&mut this.stream).poll_read(context, buffer) {
            Poll::Pending if this.read_is_late(context) => {
                Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
            }
            Poll::Pending => Poll::Pending,
            ready => {
                this.note_read();
                ready
            }
        }
    }
}

impl AsyncWrite for Timed {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[io::IoSlice::new(data)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        // TLS has a buffer of its own. It is emptied first, so that it holds only one write for a
        // slow reader.
        let outcome = match Pin::new(&mut this.stream).poll_flush(context)? {
            Poll::Ready(()) => Pin::new(&mut this.stream).poll_write_vectored(context, slices),
            Poll::Pending => Poll::Pending,
        };
        if let Poll::Ready(Ok(bytes)) = &outcome {
            this.note_written(*bytes);
        }
        this.watch_write(outcome, context)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let outcome = Pin::new(&mut this.stream).poll_flush(context);
        if outcome.is_ready() {
            this.note_written(0);
        }
        this.watch_write(outcome, context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let outcome = Pin::new(&mut this.stream).poll_shutdown(context);
        this.watch_write(outcome, context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_says_its_length() {
        let text = std::str::from_utf8(TOO_MANY).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        assert!(head.contains(&format!("content-length: {}", body.len())), "{}", body.len());
    }
}

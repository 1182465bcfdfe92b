//! Limits how long a connection may be idle, take to send request headers, or leave a response
//! unread.
//!
//! hyper has only one timer for reading headers, and it also runs while a connection is idle. We
//! need a short timeout for headers, against slow-loris attacks, and a long one for idle
//! connections. So the timers are in the stream itself ([`TimeoutStream`]), which knows what the
//! connection is doing. They cost an active connection only a comparison.
//!
//! With TLS, the timers see only decrypted data, so empty TLS records do not reset them. The
//! handshake has its own deadline.

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rpc::http::tls::MaybeTlsStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

use crate::config::GatewayConfig;
use crate::limits::connection_slot::ConnectionSlot;
use crate::limits::occupancy::{Occupancy, Occupant};
use crate::server::overflow::ClientState;

/// Maximum number of bytes that wait in a socket to be sent. Bytes in flight do not count, so a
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

/// The connection is waiting for a request.
const IDLE: u8 = 0;
/// A part of a request's head has arrived.
const HEAD: u8 = 1;
/// A request is being handled. Its body has a minimum speed of its own.
const REQUEST: u8 = 2;
/// The same for a request whose body comes in HTTP chunks.
const CHUNKED_REQUEST: u8 = 3;

/// What a connection is doing. Its service reports this to its stream.
#[derive(Default)]
pub(super) struct Progress {
    phase: AtomicU8,
    /// Whether the response to the latest request has begun.
    is_answered: AtomicBool,
}

impl Progress {
    pub(super) fn begin_request(&self, is_chunked: bool) {
        self.phase.store(if is_chunked { CHUNKED_REQUEST } else { REQUEST }, Ordering::Release);
        self.is_answered.store(false, Ordering::Release);
    }

    pub(super) fn begin_response(&self) {
        self.is_answered.store(true, Ordering::Release);
    }

    pub(super) fn end_response(&self) {
        self.phase.store(IDLE, Ordering::Release);
    }
}

/// A stream that fails with a timeout if its client is idle for too long, sends a head too slowly,
/// or stops reading.
pub(super) struct TimeoutStream {
    stream: MaybeTlsStream,
    progress: Arc<Progress>,
    slot: Arc<ConnectionSlot>,
    /// The phase that `since` belongs to.
    seen: u8,
    since: Option<Instant>,
    reading: LazyTimer,
    writing: LazyTimer,
    idle_timeout: Duration,
    header_timeout: Duration,
    write_timeout: Duration,
    /// Since when writing has been blocked.
    stuck_since: Option<(Instant, Occupant)>,
    client_waits: Arc<Occupancy>,
    /// Whether to yield before the next read.
    must_yield: bool,
    /// Number of bytes written since the last slow write.
    written_quickly: usize,
}

impl TimeoutStream {
    pub(super) fn new(
        stream: MaybeTlsStream,
        progress: Arc<Progress>,
        slot: Arc<ConnectionSlot>,
        config: &GatewayConfig,
        client_waits: Arc<Occupancy>,
    ) -> Self {
        limit_unsent(&stream, UNSENT_BYTES_MAX);
        Self {
            stream,
            progress,
            slot,
            seen: IDLE,
            since: None,
            reading: LazyTimer::default(),
            writing: LazyTimer::default(),
            idle_timeout: config.idle_timeout,
            header_timeout: config.header_timeout,
            write_timeout: config.body_rate_window * WRITE_WINDOWS,
            stuck_since: None,
            client_waits,
            must_yield: false,
            written_quickly: 0,
        }
    }

    /// Returns the stream of an evicted connection, and what its client is doing.
    pub(super) fn into_parts(self) -> (MaybeTlsStream, ClientState) {
        let phase = self.progress.phase.load(Ordering::Acquire);
        let client = match (phase, self.progress.is_answered.load(Ordering::Acquire)) {
            _ if self.stuck_since.is_some() => ClientState::Answered,
            (IDLE, false) => ClientState::New,
            (HEAD, _) | (_, false) => ClientState::Waiting,
            (_, true) => ClientState::Answered,
        };
        (self.stream, client)
    }

    /// Whether the client has taken too long to send something.
    fn read_is_late(&mut self, context: &mut Context<'_>) -> bool {
        let phase = self.progress.phase.load(Ordering::Acquire);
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

    fn record_read(&mut self) {
        // hyper skips the padding of a chunk's size line byte by byte, and would do so for
        // megabytes without a pause.
        let phase = &self.progress.phase;
        self.must_yield = phase.load(Ordering::Acquire) == CHUNKED_REQUEST;
        if phase.compare_exchange(IDLE, HEAD, Ordering::AcqRel, Ordering::Acquire).is_ok() {
            (self.seen, self.since) = (HEAD, None);
        }
    }

    /// Adapts the limit of unsent bytes to the client's speed.
    fn record_written(&mut self, bytes: usize) {
        let was_fast = self.written_quickly >= FAST_READER_BYTES;
        let is_slow_write =
            self.stuck_since.as_ref().is_some_and(|(since, _)| since.elapsed() >= SLOW_WRITE);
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
            // A client that still reads the end of a response is not idle.
            if self.stuck_since.take().is_some() && self.seen == IDLE {
                self.since = Some(Instant::now());
            }
            return outcome;
        }

        let since =
            self.stuck_since.get_or_insert_with(|| (Instant::now(), self.client_waits.enter())).0;
        if self.writing.is_past(since + self.write_timeout, context) {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        Poll::Pending
    }
}

/// A timer that is reset only when it fires too early, which is cheaper than a reset for every read
/// or write.
#[derive(Default)]
struct LazyTimer {
    sleep: Option<Pin<Box<Sleep>>>,
}

impl LazyTimer {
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

impl AsyncRead for TimeoutStream {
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
                this.record_read();
                ready
            }
        }
    }
}

impl AsyncWrite for TimeoutStream {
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
            this.record_written(*bytes);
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
            this.record_written(0);
        }
        ready!(this.watch_write(outcome, context))?;

        // After a response, hyper does not read again until the socket becomes readable. So the
        // idle timer must start here, or a silent client would keep its connection forever.
        if this.read_is_late(context) {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        if this.seen == IDLE {
            this.slot.end_download();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let outcome = Pin::new(&mut this.stream).poll_shutdown(context);
        this.watch_write(outcome, context)
    }
}

/// Sets how many bytes may wait in a socket to be sent.
fn limit_unsent(stream: &MaybeTlsStream, bytes: u32) {
    let connection = match stream {
        MaybeTlsStream::Plain(connection) => connection,
        MaybeTlsStream::Secure(stream) => stream.get_ref().0.get_ref(),
    };
    if let Some(socket) = platform::net::socket_of(connection)
        && let Err(error) = platform::system::limit_unsent(socket, bytes)
    {
        tracing::debug!(%error, "the unsent bytes of a connection could not be limited");
    }
}

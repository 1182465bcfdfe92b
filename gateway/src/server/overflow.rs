//! Answers the connections for which the S3 port has no room with SlowDown.
//!
//! When thousands of clients connect at once, most of them have not sent their request yet when
//! they are evicted. Closing such a socket breaks the client's connection. Writing a response first
//! is not enough either: the request then reaches a closed socket, and the reset can discard the
//! response or fail the client's next write (RFC 9112, section 9.6).
//!
//! So the connection moves to the *overflow list*. There it completes its TLS handshake and gets
//! SlowDown once its request begins, because many clients treat an earlier response as an error.
//! Its input is then discarded until the client closes it. It has no HTTP buffers, and causes no
//! calls to OM.
//!
//! Invariants:
//! * The list is bounded. When it is full, the oldest connection of the address with the most is
//!   closed, so a new connection never waits for the list.
//! * Each step has a timeout.

use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::task::{Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rpc::http::PendingConnections;
use rpc::http::tls::MaybeTlsStream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, ReadBuf};
use tokio::time::timeout;

use crate::config::GatewayConfig;

/// The response to a connection above the limit.
const TOO_MANY: &[u8] = b"HTTP/1.1 503 Slow Down\r\nContent-Type: application/xml\r\n\
                          Retry-After: 1\r\nConnection: close\r\nContent-Length: 118\r\n\r\n\
                          <Error><Code>SlowDown</Code><Message>Please reduce your request rate: \
                          too many connections are open.</Message></Error>";
/// Maximum number of bytes that are discarded. Many clients read the response only after they have
/// sent their body.
const DISCARDED_BYTES_MAX: usize = 16 << 20;

/// A connection that has lost its place in the port, or has not found one.
pub(super) struct Rejected {
    /// Completes the TLS handshake if necessary, and returns the stream unless that fails.
    pub(super) stream: BoxFuture<'static, Option<MaybeTlsStream>>,
    pub(super) client: ClientState,
}

/// What the client of a rejected connection is doing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ClientState {
    /// No byte of its first request has been read.
    New,
    /// It has begun a request, and no part of the response has been written.
    Waiting,
    /// It has its response or a part of it, so the connection is only closed.
    Answered,
}

pub(super) struct OverflowList {
    connections: PendingConnections,
    request_timeout: Duration,
    close_timeout: Duration,
}

impl OverflowList {
    pub(super) fn new(capacity: usize, config: &GatewayConfig) -> Self {
        Self {
            connections: PendingConnections::new(capacity),
            request_timeout: config.header_timeout,
            close_timeout: config.idle_timeout,
        }
    }

    /// Answers a connection and closes it.
    pub(super) async fn close(&self, address: IpAddr, Rejected { stream, client }: Rejected) {
        let slot = self.connections.enter(address);
        let mut evicted = pin!(slot.evicted());
        let stream = tokio::select! {
            biased;
            stream = stream => stream,
            () = &mut evicted => None,
        };
        let Some(mut stream) = stream else { return };

        let is_evicted = client == ClientState::New
            && tokio::select! {
                biased;
                _ = timeout(self.request_timeout, stream.read_u8()) => false,
                () = &mut evicted => true,
            };

        let answered = timeout(self.close_timeout, answer(stream, client));
        if is_evicted {
            // There is no room to wait, but the socket can take the response immediately.
            drop(answered.now_or_never());
            return;
        }
        tokio::select! {
            biased;
            _ = answered => {}
            () = evicted => {}
        }
    }
}

async fn answer(mut stream: MaybeTlsStream, client: ClientState) -> io::Result<()> {
    if client != ClientState::Answered {
        stream.write_all(TOO_MANY).await?;
    }
    stream.shutdown().await?;

    // The buffer is on the stack, so that a waiting connection has none.
    let mut discarded = 0;
    poll_fn(|context| {
        let mut bytes = [0; 16 << 10];
        while discarded < DISCARDED_BYTES_MAX {
            let mut buffer = ReadBuf::new(&mut bytes);
            ready!(Pin::new(&mut stream).poll_read(context, &mut buffer))?;
            match buffer.filled().len() {
                0 => break,
                length => discarded += length,
            }
        }
        Poll::Ready(Ok(()))
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_says_its_length() {
        let text = std::str::from_utf8(TOO_MANY).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        assert!(head.contains(&format!("Content-Length: {}", body.len())), "{}", body.len());
    }
}

//! Long-lived streams of packets between Raft peers.
//!
//! With one HTTP call per packet, each packet would wait for the previous response. So a sender
//! keeps one request open, writes packets to its body as `signed` frames, each with its own HMAC,
//! and never waits for a reply:
//!
//! ```text
//!   head(stream id) signed signed signed .. -->
//!                                           <-- signed(Acknowledgement), a few times a second
//! ```
//!
//! The sender must still detect a dead link, and a timeout per packet would also fail a large
//! packet on a slow link. So packets are split into frames of at most 16 KiB, and the receiver
//! reports how many frames have arrived. The stream fails if these acknowledgements stop while
//! frames are outstanding. Packets in flight are then lost, which Raft tolerates.
//!
//! Invariants:
//! * A frame's signature covers the stream ID, the direction and the frame's sequence number. So a
//!   frame that is forged, replayed, dropped or taken from another stream ends the stream.
//! * At most one frame is buffered before its signature is verified.
//!
//! `consensus` defines the packets, and `crate::peers` queues them.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use axum::response::Response;
use bytes::{Buf, Bytes, BytesMut};
use futures_util::future::pending;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use http::{Method, Request};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep, sleep, timeout};
use wire::cluster_key::{ClusterKey, body_digest};
use wire::host::HostPort;
use wire::message::Message;
use wire::status::{Failure, Status};
use wire::storage::health::{PROBE_INTERVAL, STALL_TIMEOUT};

use super::auth::Verifier;
use super::exchange::RpcExchange;
use super::frame::{
    Frame, FrameReader, MAC_BYTES, MESSAGE_BYTES_MAX, decode_message, encode_error, encode_head,
    put_signed,
};
use super::serve::ListenerStop;
use super::transport::{Traffic, Transport};
use super::upload::{BodyPiece, channel_body};
use super::{BODY_IDLE_DEADLINE, CONNECT_DEADLINE, IDLE_TIMEOUT};

/// Domain separator for the signatures of packet frames.
const PACKET: &str = "ferrozone packet 1";
/// Domain separator for acknowledgements.
const ACKNOWLEDGEMENT: &str = "ferrozone acknowledgement 1";
/// The maximum bytes of a packet in one frame. One more byte says whether the packet ends there.
const PIECE_BYTES_MAX: usize = MESSAGE_BYTES_MAX - MAC_BYTES - 1;
/// Waiting packets are written together, up to about this many bytes.
const WRITE_BYTES: usize = 64 << 10;
/// How long the first response may take. It needs a connection, a handshake and a round trip.
const OPEN_DEADLINE: Duration = CONNECT_DEADLINE.saturating_mul(3);

/// What the receiver of a stream tells its sender.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Acknowledgement {
    /// The number of frames that have arrived.
    frames: u64,
    /// The error, if the receiver rejected the latest packet.
    refusal: Option<Failure>,
}

wire::messages! { Acknowledgement }

/// Signs or checks the frames of one direction of a stream, in their order.
struct FrameSigner {
    key: ClusterKey,
    purpose: &'static str,
    stream_id: Bytes,
    count: u64,
}

impl FrameSigner {
    fn new(key: &ClusterKey, purpose: &'static str, stream_id: &Bytes) -> Self {
        Self { key: key.clone(), purpose, stream_id: stream_id.clone(), count: 0 }
    }

    fn put(&mut self, out: &mut BytesMut, payload: &[u8]) {
        self.count += 1;
        let parts = [&self.stream_id[..], &self.count.to_be_bytes(), payload];
        put_signed(out, &self.key.mac(self.purpose, &parts), payload);
    }

    fn put_packet(&mut self, out: &mut BytesMut, mut packet: Bytes) {
        loop {
            let piece = packet.split_to(packet.len().min(PIECE_BYTES_MAX));
            self.put(out, &[&[u8::from(packet.is_empty())], &piece[..]].concat());
            if packet.is_empty() {
                return;
            }
        }
    }

    /// Returns the payload of the next frame.
    fn check(&mut self, frame: Frame) -> Result<Bytes, Failure> {
        let parts = (&self.stream_id, (self.count + 1).to_be_bytes());
        match frame {
            Frame::Signed(mac, payload)
                if self.key.verify(self.purpose, &[parts.0, &parts.1, &payload], &mac) =>
            {
                self.count += 1;
                Ok(payload)
            }
            Frame::Error(failure) => Err(failure),
            _ => Err(Failure::new(Status::Denied, "a frame is forged or out of order")),
        }
    }
}

impl Transport {
    /// Opens a stream to a Raft peer and sends the packet `first`, followed by `packets` as they
    /// become available. `on_acknowledged` is called whenever the peer reports which data has
    /// arrived. It gets an error if the peer rejected the latest packet.
    ///
    /// Returns when `packets` ends or has been idle for 45 seconds.
    ///
    /// # Errors
    /// If the peer is unreachable, closes the stream, or stops acknowledging outstanding frames.
    pub async fn send_packets(
        &self,
        (peer, path): (&HostPort, &str),
        first: Bytes,
        packets: impl Stream<Item = Bytes> + Unpin,
        on_acknowledged: impl FnMut(Option<Failure>),
    ) -> Result<(), Failure> {
        let stream_id = Bytes::copy_from_slice(&wire::random::array::<16>());
        let mut signer = FrameSigner::new(self.key(), PACKET, &stream_id);
        let mut opening = BytesMut::from(encode_head(&stream_id));
        signer.put_packet(&mut opening, first);
        let (pieces, body) = mpsc::channel(1);
        pieces.try_send(Ok(opening.freeze())).expect("the channel is empty");

        let sent = AtomicU64::new(signer.count);
        let watch = async {
            let (begun, digest) = (Instant::now(), body_digest(&stream_id));
            let opened =
                self.send(peer, Traffic::Calls, Method::POST, path, &digest, channel_body(body));
            let response = timeout(OPEN_DEADLINE, opened).await.map_err(|_| silent(peer))??;
            let checker = FrameSigner::new(self.key(), ACKNOWLEDGEMENT, &stream_id);

            // Opening took at least one round trip. Adding that time lets the timeout adapt: if a
            // stream fails because the link has slowed down, its successor waits longer.
            let limit = STALL_TIMEOUT + PROBE_INTERVAL + begun.elapsed();
            watch_acknowledgements(
                (peer, limit),
                response.frames(),
                checker,
                &sent,
                on_acknowledged,
            )
            .await
        };
        let feed = async {
            feed(packets, signer, pieces, &sent).await;
            // The receiver now ends its response.
            pending().await
        };
        tokio::select! {
            biased;
            never = feed => never,
            outcome = watch => outcome,
        }
    }
}

/// Passes packets to the connection until either ends.
async fn feed(
    packets: impl Stream<Item = Bytes> + Unpin,
    mut signer: FrameSigner,
    pieces: mpsc::Sender<BodyPiece>,
    sent: &AtomicU64,
) {
    let mut packets = packets.fuse();
    while let Some(packet) = packets.next().await {
        let mut out = BytesMut::new();
        signer.put_packet(&mut out, packet);
        while out.len() < WRITE_BYTES
            && let Some(Some(packet)) = packets.next().now_or_never()
        {
            signer.put_packet(&mut out, packet);
        }

        sent.store(signer.count, Ordering::Relaxed);
        if pieces.send(Ok(out.freeze())).await.is_err() {
            return;
        }
    }
}

/// Reads acknowledgements until the stream ends, is idle, or has been silent for `limit`.
async fn watch_acknowledgements<S, E>(
    (peer, limit): (&HostPort, Duration),
    mut frames: FrameReader<S>,
    mut checker: FrameSigner,
    sent: &AtomicU64,
    mut on_acknowledged: impl FnMut(Option<Failure>),
) -> Result<(), Failure>
where
    S: Stream<Item = Result<Bytes, E>> + Unpin,
    E: std::fmt::Display,
{
    // Count intervals instead of reading the clock, so that a pause of this process causes no
    // timeout.
    let (mut acknowledged, mut silence, mut idleness) = (0, Duration::ZERO, Duration::ZERO);
    while idleness < IDLE_TIMEOUT {
        let frame = timeout(PROBE_INTERVAL, frames.next_unless_ended()).await;
        let is_waiting = acknowledged < sent.load(Ordering::Relaxed);
        match frame {
            Ok(Ok(Some(frame))) => {
                let Acknowledgement { frames, refusal } = decode_message(&checker.check(frame)?)?;
                // The peer could otherwise acknowledge future frames, and keep receiving packets
                // after a key rotation has locked it out.
                if frames > sent.load(Ordering::Relaxed) {
                    let message = format!("{peer} has acknowledged frames that were not sent");
                    return Err(Failure::new(Status::Denied, message));
                }
                (acknowledged, silence, idleness) = (frames, Duration::ZERO, Duration::ZERO);
                on_acknowledged(refusal);
            }
            Ok(Ok(None)) if !is_waiting => break,
            Ok(Ok(None)) => {
                return Err(Failure::new(Status::Unknown, format!("{peer} has stopped")));
            }
            Ok(Err(failure)) => return Err(failure),
            Err(_) if !is_waiting => idleness += PROBE_INTERVAL,
            Err(_) if silence < limit => silence += PROBE_INTERVAL,
            Err(_) => return Err(silent(peer)),
        }
    }
    Ok(())
}

fn silent(peer: &HostPort) -> Failure {
    Failure::new(Status::Unknown, format!("{peer} is silent"))
}

impl RpcExchange {
    /// Serves a stream of packets, each of at most `bytes_max` bytes. `deliver` must not wait. If
    /// it rejects a packet, the stream continues.
    pub async fn receive_packets<D, F>(
        verifier: &Arc<Verifier>,
        request: Request<Body>,
        bytes_max: usize,
        deliver: D,
    ) -> Response
    where
        D: Fn(Bytes) -> F + Send + Sync + 'static,
        F: Future<Output = Result<(), Failure>> + Send,
    {
        let stop = request.extensions().get::<ListenerStop>().cloned();
        let (exchange, stream_id, frames) = match Self::receive_head(verifier, request).await {
            Ok(received) => received,
            Err(refusal) => return refusal,
        };
        let mut receiver = PacketReceiver {
            frames,
            checker: FrameSigner::new(verifier.key(), PACKET, &stream_id),
            signer: FrameSigner::new(verifier.key(), ACKNOWLEDGEMENT, &stream_id),
            packet: BytesMut::new(),
            bytes_max,
            deliver,
            news: None,
            timer: Box::pin(sleep(BODY_IDLE_DEADLINE)),
            stop,
        };

        // Acknowledge the first frame immediately, so that the sender learns of a rejection early.
        let first = receiver.next_response(true).await;
        let responses = stream::unfold(Some((receiver, Some(first))), async |state| {
            let (mut receiver, first) = state?;
            let response = match first {
                Some(first) => first,
                None => receiver.next_response(false).await,
            };
            match response {
                Ok(frame) => Some((frame?, Some((receiver, None)))),
                Err(failure) => Some((encode_error(&failure), None)),
            }
        });
        exchange.stream(responses)
    }
}

/// Returns the packets in the body of a stream whose id is empty. For fuzzing.
///
/// # Errors
/// If a frame is malformed or forged, or a packet has more than `bytes_max` bytes.
pub async fn read_packets(
    key: &ClusterKey,
    body: Vec<Bytes>,
    bytes_max: usize,
) -> Result<Vec<Bytes>, Failure> {
    let body = Body::from_stream(stream::iter(body).map(Ok::<_, std::io::Error>));
    let delivered = parking_lot::Mutex::new(Vec::new());
    let mut receiver = PacketReceiver {
        frames: FrameReader::new(body.into_data_stream()),
        checker: FrameSigner::new(key, PACKET, &Bytes::new()),
        signer: FrameSigner::new(key, ACKNOWLEDGEMENT, &Bytes::new()),
        packet: BytesMut::new(),
        bytes_max,
        deliver: |packet: Bytes| {
            delivered.lock().push(packet);
            async { Ok::<(), Failure>(()) }
        },
        news: None,
        timer: Box::pin(sleep(BODY_IDLE_DEADLINE)),
        stop: None,
    };
    while receiver.next_response(false).await?.is_some() {}
    Ok(delivered.lock().clone())
}

/// The receiving end of a stream.
struct PacketReceiver<D> {
    frames: FrameReader<BodyDataStream>,
    checker: FrameSigner,
    signer: FrameSigner,
    /// The pieces of the packet that is arriving.
    packet: BytesMut,
    bytes_max: usize,
    deliver: D,
    /// The acknowledgement that has not been sent yet.
    news: Option<Acknowledgement>,
    /// Fires when the pending acknowledgement is due, or otherwise when the sender has timed out.
    timer: Pin<Box<Sleep>>,
    stop: Option<ListenerStop>,
}

impl<D, F> PacketReceiver<D>
where
    D: Fn(Bytes) -> F,
    F: Future<Output = Result<(), Failure>>,
{
    /// Receives frames until an acknowledgement is due, and returns it. Returns None at the end.
    async fn next_response(&mut self, is_urgent: bool) -> Result<Option<Bytes>, Failure> {
        let stop = self.stop.clone();
        let mut stopped = pin!(async {
            match stop {
                Some(stop) => stop.stopped().await,
                None => pending().await,
            }
        });
        while !(self.frames.is_done() || is_urgent && self.news.is_some()) {
            let frame = tokio::select! {
                biased;
                () = &mut stopped => return Ok(None),
                () = &mut self.timer => break,
                frame = self.frames.next_unless_ended() => frame?,
            };
            if let Some(frame) = frame {
                self.receive(frame).await?;
            }
        }

        let Some(news) = self.news.take() else { return Ok(None) };
        self.timer.as_mut().reset(Instant::now() + BODY_IDLE_DEADLINE);
        let mut out = BytesMut::new();
        self.signer.put(&mut out, &news.encode());
        Ok(Some(out.freeze()))
    }

    async fn receive(&mut self, frame: Frame) -> Result<(), Failure> {
        let mut piece = self.checker.check(frame)?;
        let is_last = piece.try_get_u8().is_ok_and(|flag| flag == 1);
        if self.packet.len() + piece.len() > self.bytes_max {
            return Err(Failure::new(Status::Invalid, "a packet is too long"));
        }
        if self.news.is_none() {
            self.timer.as_mut().reset(Instant::now() + PROBE_INTERVAL);
        }
        let news = self.news.get_or_insert_default();
        news.frames = self.checker.count;

        if !is_last || !self.packet.is_empty() {
            self.packet.extend_from_slice(&piece);
        }
        if is_last {
            let whole = std::mem::take(&mut self.packet);
            let packet = if whole.is_empty() { piece } else { whole.freeze() };
            news.refusal = (self.deliver)(packet).await.err();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use wire::ids::ClusterId;

    use super::*;

    fn signer(secret: u8, purpose: &'static str, stream_id: &'static str) -> FrameSigner {
        let key = ClusterKey::new(ClusterId::default(), [secret; 32]);
        FrameSigner::new(&key, purpose, &Bytes::from(stream_id))
    }

    fn frames(mut signer: FrameSigner, packets: &[&[u8]]) -> Vec<Bytes> {
        let mut out = BytesMut::new();
        let frames = packets.iter().map(|packet| {
            signer.put_packet(&mut out, Bytes::copy_from_slice(packet));
            out.split().freeze()
        });
        frames.collect()
    }

    /// Returns the lengths of the packets that were delivered, and how the stream ended.
    async fn receive(frames: Vec<Bytes>) -> (Vec<usize>, Option<Status>) {
        let body = Body::from_stream(stream::iter(frames).map(Ok::<_, Infallible>));
        let delivered = parking_lot::Mutex::new(Vec::new());
        let mut receiver = PacketReceiver {
            frames: FrameReader::new(body.into_data_stream()),
            checker: signer(1, PACKET, "a"),
            signer: signer(1, ACKNOWLEDGEMENT, "a"),
            packet: BytesMut::new(),
            bytes_max: 100_000,
            deliver: |packet: Bytes| {
                delivered.lock().push(packet.len());
                async { Ok(()) }
            },
            news: None,
            timer: Box::pin(sleep(BODY_IDLE_DEADLINE)),
            stop: None,
        };
        let end = receiver.next_response(false).await.err().map(|failure| failure.status);
        (delivered.lock().clone(), end)
    }

    #[tokio::test]
    async fn a_frame_counts_only_in_its_own_place() {
        let packets: [&[u8]; 3] = [&[1; 100_000], &[], &[3; 3]];
        let good = frames(signer(1, PACKET, "a"), &packets);
        assert_eq!(receive(good.clone()).await, (vec![100_000, 0, 3], None));

        let seconds = [
            good[0].clone(),
            good[2].clone(),
            frames(signer(2, PACKET, "a"), &packets).remove(1),
            frames(signer(1, PACKET, "b"), &packets).remove(1),
            frames(signer(1, ACKNOWLEDGEMENT, "a"), &packets).remove(1),
        ];
        for second in seconds {
            let outcome = receive(vec![good[0].clone(), second, good[1].clone()]).await;
            assert_eq!(outcome, (vec![100_000], Some(Status::Denied)));
        }

        let long = frames(signer(1, PACKET, "a"), &[&[1; 100_001]]);
        assert_eq!(receive(long).await, (vec![], Some(Status::Invalid)));
    }

    #[tokio::test(start_paused = true)]
    async fn only_silence_ends_a_stream() {
        let peer = HostPort::new("m2:1").unwrap();
        let mut signer = signer(1, ACKNOWLEDGEMENT, "a");
        let slow = stream::iter(1..=20).then(|frames| {
            let mut out = BytesMut::new();
            signer.put(&mut out, &Acknowledgement { frames, refusal: None }.encode());
            sleep(STALL_TIMEOUT).map(|()| Ok::<_, Infallible>(out.freeze()))
        });
        let frames = FrameReader::new(Box::pin(slow.chain(stream::pending())));

        let (checker, sent, mut count) = (self::signer(1, ACKNOWLEDGEMENT, "a"), 21.into(), 0);
        let watch =
            watch_acknowledgements((&peer, STALL_TIMEOUT), frames, checker, &sent, |_| count += 1);
        assert_eq!((watch.await, count), (Err(silent(&peer)), 20));
    }

    #[tokio::test(start_paused = true)]
    async fn an_acknowledgement_of_future_frames_ends_a_stream() {
        let (peer, mut out) = (HostPort::new("m2:1").unwrap(), BytesMut::new());
        let early = Acknowledgement { frames: 2, refusal: None };
        signer(1, ACKNOWLEDGEMENT, "a").put(&mut out, &early.encode());
        let body = stream::iter([Ok::<_, Infallible>(out.freeze())]).chain(stream::pending());

        let (frames, checker) = (FrameReader::new(body), signer(1, ACKNOWLEDGEMENT, "a"));
        let sent = AtomicU64::new(1);
        let watch = watch_acknowledgements((&peer, STALL_TIMEOUT), frames, checker, &sent, drop);
        assert_eq!(watch.await.unwrap_err().status, Status::Denied);
    }
}

//! The sending side: one queue per member and group.
//!
//! Not here: the receiving side (`router`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use bytes::Bytes;
use client::http::{PEER_MESSAGES_PATH, PEER_SNAPSHOT_PATH, Transport, UploadTarget};
use client::service::ChunkStream;
use consensus::{PeerTransport, SnapshotStream};
use futures_util::{StreamExt, stream};
use http::Method;
use parking_lot::Mutex;
use platform::task::Spawner;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use uuid::Uuid;
use wire::chunk::ChunkRun;
use wire::group::Member;
use wire::host::HostPort;
use wire::limits::CHUNK_RUN_BYTES_MAX;
use wire::status::{Failure, Status};

use crate::batch::{BATCH_BYTES_MAX, BatchBody};
use crate::metrics;

/// The maximum number of batches in a queue: a hundred seconds of heartbeats.
const QUEUE_BATCHES_MAX: usize = 1024;
/// The maximum bytes in a queue. Batches beyond it are dropped, and raft sends them again.
const QUEUE_BYTES_MAX: usize = 32 << 20;
/// The maximum number of queues in one process. Five members of two groups need eight.
const QUEUES_MAX: usize = 64;
/// The time to deliver a body: at most the shortest election timeout, because a
/// stuck connection stops heartbeats.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause after the first failure. It doubles with each further one.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
/// The longest pause. A member that comes back must hear from its leader before it calls an
/// election.
const BACKOFF_MAX: Duration = Duration::from_millis(300);
/// The time that a member has to install a snapshot after its last byte. The group gives up much
/// sooner, unless the member reports progress.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(30 * 24 * 3600);

/// Sends to the members of this process's groups, over HTTP.
pub struct HttpPeers {
    transport: Arc<Transport>,
    /// Needed because `send` is called by threads outside of the runtime.
    spawner: Spawner,
    queues: Mutex<BTreeMap<(String, u64), PeerQueue>>,
}

struct PeerQueue {
    address: HostPort,
    incarnation: Uuid,
    batches: mpsc::Sender<Bytes>,
    queued_bytes: Arc<AtomicUsize>,
}

impl HttpPeers {
    /// Creates the sender. It needs a runtime, and a transport of its own, so that other calls
    /// never use up its connections.
    pub fn new(transport: Arc<Transport>) -> Arc<Self> {
        Arc::new(Self { transport, spawner: Spawner::current(), queues: Mutex::default() })
    }

    fn open_queue(&self, group: &str, to: &Member) -> PeerQueue {
        let (sender, batches) = mpsc::channel(QUEUE_BATCHES_MAX);
        let queued_bytes = Arc::new(AtomicUsize::new(0));
        let delivery = PeerSender {
            transport: self.transport.clone(),
            group: group.to_owned(),
            path: path_of(PEER_MESSAGES_PATH, group),
            to: to.clone(),
            batches,
            queued_bytes: queued_bytes.clone(),
            is_unreachable: false,
            backoff: backoff(),
        };

        self.spawner.spawn(delivery.run());
        PeerQueue {
            address: to.address.clone(),
            incarnation: to.incarnation,
            batches: sender,
            queued_bytes,
        }
    }
}

#[async_trait]
impl PeerTransport for HttpPeers {
    fn send(&self, group: &str, to: &Member, batch: Bytes) {
        if batch.len() > BATCH_BYTES_MAX {
            tracing::error!(
                group,
                bytes = batch.len(),
                "a batch of messages is too long to be sent"
            );
            return metrics::batches_dropped(group, "long", 1);
        }

        let mut queues = self.queues.lock();
        let key = (group.to_owned(), to.raft_id);
        let is_current = |queue: &PeerQueue| {
            queue.address == to.address
                && queue.incarnation == to.incarnation
                && !queue.batches.is_closed()
        };
        if !queues.get(&key).is_some_and(is_current) {
            if queues.len() >= QUEUES_MAX {
                queues.clear();
            }
            queues.insert(key.clone(), self.open_queue(group, to));
        }

        let queue = &queues[&key];
        let length = batch.len();
        let queued = queue.queued_bytes.fetch_add(length, Ordering::Relaxed);
        let is_queued = queued + length <= QUEUE_BYTES_MAX && queue.batches.try_send(batch).is_ok();
        if !is_queued {
            queue.queued_bytes.fetch_sub(length, Ordering::Relaxed);
            metrics::batches_dropped(group, "full", 1);
        }
    }

    async fn send_snapshot(
        &self,
        group: &str,
        to: &Member,
        head: Bytes,
        body: SnapshotStream,
    ) -> Result<(), Failure> {
        let path = path_of(PEER_SNAPSHOT_PATH, group);
        let target = UploadTarget {
            peer: &to.address,
            method: &Method::POST,
            path: &path,
            receipt_deadline: INSTALL_TIMEOUT,
        };

        self.transport.upload::<()>(target, head, runs_of(body)).await?;
        metrics::snapshot_sent(group);
        Ok(())
    }
}

/// Returns a snapshot's bytes as runs, which carry a checksum per chunk.
fn runs_of(body: SnapshotStream) -> ChunkStream {
    Box::pin(body.flat_map(|piece| {
        let runs = match piece {
            Ok(mut bytes) => {
                let mut runs = Vec::new();
                while !bytes.is_empty() {
                    let run = bytes.split_to(bytes.len().min(CHUNK_RUN_BYTES_MAX));
                    runs.push(Ok(ChunkRun::new(run)));
                }
                runs
            }
            Err(failure) => vec![Err(failure)],
        };
        stream::iter(runs)
    }))
}

fn path_of(pattern: &str, group: &str) -> String {
    pattern.replace("{group}", group)
}

/// The task that delivers the batches of one queue.
struct PeerSender {
    transport: Arc<Transport>,
    group: String,
    path: String,
    to: Member,
    batches: mpsc::Receiver<Bytes>,
    queued_bytes: Arc<AtomicUsize>,
    is_unreachable: bool,
    backoff: ExponentialBackoff,
}

impl PeerSender {
    async fn run(mut self) {
        let mut next = None;
        loop {
            let first = match next.take() {
                Some(batch) => batch,
                None => match self.batches.recv().await {
                    Some(batch) => self.dequeued(batch),
                    None => return,
                },
            };

            let mut body = BatchBody::default();
            body.add(&first);
            while let Ok(batch) = self.batches.try_recv() {
                let batch = self.dequeued(batch);
                if !body.fits(batch.len()) {
                    next = Some(batch);
                    break;
                }
                body.add(&batch);
            }

            let count = body.batches();
            match self.deliver(body.into_bytes()).await {
                Ok(()) => self.note_delivered(count),
                Err(failure) => {
                    let dropped = count + usize::from(next.take().is_some());
                    self.note_unreachable(&failure, dropped).await;
                }
            }
        }
    }

    fn dequeued(&self, batch: Bytes) -> Bytes {
        self.queued_bytes.fetch_sub(batch.len(), Ordering::Relaxed);
        batch
    }

    async fn deliver(&self, body: Bytes) -> Result<(), Failure> {
        let sent = self.transport.exchange(&self.to.address, &self.path, body);
        let late = |_| Failure::new(Status::Unknown, "no answer in time");
        timeout(DELIVERY_TIMEOUT, sent).await.map_err(late)?
    }

    fn note_delivered(&mut self, count: usize) {
        metrics::batches_sent(&self.group, count);
        if std::mem::take(&mut self.is_unreachable) {
            self.backoff = backoff();
            tracing::info!(
                group = self.group,
                member = %self.to.address,
                "a member takes messages again"
            );
        }
    }

    /// Drops what is queued, because it is stale by the time the member is back. Raft
    /// sends again what still matters.
    async fn note_unreachable(&mut self, failure: &Failure, mut dropped: usize) {
        if !std::mem::replace(&mut self.is_unreachable, true) {
            tracing::warn!(
                group = self.group,
                member = %self.to.address,
                %failure,
                "a member takes no messages"
            );
        }
        while let Ok(batch) = self.batches.try_recv() {
            self.dequeued(batch);
            dropped += 1;
        }
        metrics::batches_dropped(&self.group, "away", dropped);
        sleep(self.backoff.next().unwrap_or(BACKOFF_MAX)).await;
    }
}

/// Returns the pauses after failures in a row.
fn backoff() -> ExponentialBackoff {
    let doubling =
        ExponentialBuilder::new().with_min_delay(BACKOFF_MIN).with_max_delay(BACKOFF_MAX);
    doubling.without_max_times().build()
}

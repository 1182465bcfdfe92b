//! The sending side: one queue and one stream for each group, member and lane.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use http::Method;
use parking_lot::Mutex;
use platform::task::Spawner;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use uuid::Uuid;
use wire::cluster::group::Member;
use wire::cluster::peer::{Lane, PeerTransport, SnapshotStream};
use wire::host::HostPort;
use wire::limits::CHUNK_RUN_BYTES_MAX;
use wire::status::Failure;
use wire::storage::chunk::ChunkRun;

use crate::http::{PEER_MESSAGES_PATH, PEER_SNAPSHOT_PATH, Transport, UploadTarget};
use crate::peers::{BATCH_BYTES_MAX, metrics};
use crate::service::ChunkStream;

/// The maximum number of batches in a queue: a hundred seconds of heartbeats.
const QUEUE_BATCHES_MAX: usize = 1024;
/// The maximum bytes in a queue. This exceeds what a leader sends to a member without an
/// acknowledgement.
const QUEUE_BYTES_MAX: usize = 48 << 20;
/// The maximum number of queues in one process. Five members of two groups need sixteen.
const QUEUES_MAX: usize = 128;
/// The pause after the first failure. It doubles with each further one.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
/// The longest pause. A member that restarts must hear from its leader before its election timeout.
const BACKOFF_MAX: Duration = Duration::from_millis(300);
/// Shorter outages are not logged. A new member is added to its group before its replica starts.
const OUTAGE_LOGGED_AFTER: Duration = Duration::from_secs(3);
/// How long a member may take to install a snapshot after its last byte. The group times out much
/// sooner unless the member reports progress.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(30 * 24 * 3600);

/// Sends to the members of this process's groups, over HTTP.
pub struct HttpPeers {
    transport: Arc<Transport>,
    /// Needed because `send` is called by threads outside of the runtime.
    spawner: Spawner,
    queues: Mutex<BTreeMap<(String, u64, Lane), PeerQueue>>,
}

struct PeerQueue {
    address: HostPort,
    directory_id: Uuid,
    batches: mpsc::Sender<Bytes>,
    queued_bytes: Arc<AtomicUsize>,
}

impl HttpPeers {
    /// Creates the sender. It needs a runtime, and a transport of its own, so that other calls
    /// never use up its connections.
    pub fn new(transport: Arc<Transport>) -> Arc<Self> {
        Arc::new(Self { transport, spawner: Spawner::current(), queues: Mutex::default() })
    }

    fn open_queue(&self, group: &str, to: &Member, lane: Lane) -> PeerQueue {
        let (sender, batches) = mpsc::channel(QUEUE_BATCHES_MAX);
        let queued_bytes = Arc::new(AtomicUsize::new(0));
        let delivery = PeerSender {
            transport: self.transport.clone(),
            group: group.to_owned(),
            path: path_of(PEER_MESSAGES_PATH, group),
            to: to.clone(),
            lane,
            queued_bytes: queued_bytes.clone(),
        };

        self.spawner.spawn(delivery.run(batches));
        PeerQueue {
            address: to.address.clone(),
            directory_id: to.directory_id,
            batches: sender,
            queued_bytes,
        }
    }
}

impl PeerTransport for HttpPeers {
    fn send(&self, group: &str, to: &Member, lane: Lane, batch: Bytes) {
        if batch.len() > BATCH_BYTES_MAX {
            tracing::error!(
                group,
                bytes = batch.len(),
                "a batch of messages is too long to be sent"
            );
            return metrics::batches_dropped(group, "long", 1);
        }

        let mut queues = self.queues.lock();
        let key = (group.to_owned(), to.raft_id, lane);
        let is_current = |queue: &PeerQueue| {
            queue.address == to.address
                && queue.directory_id == to.directory_id
                && !queue.batches.is_closed()
        };
        if !queues.get(&key).is_some_and(is_current) {
            if queues.len() >= QUEUES_MAX {
                queues.clear();
            }
            queues.insert(key.clone(), self.open_queue(group, to, lane));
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

    fn send_snapshot<'a>(
        &'a self,
        group: &'a str,
        to: &'a Member,
        head: Bytes,
        body: SnapshotStream,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            let path = path_of(PEER_SNAPSHOT_PATH, group);
            let target = UploadTarget {
                peer: &to.address,
                method: &Method::POST,
                path: &path,
                receipt_deadline: INSTALL_TIMEOUT,
                is_eager: false,
            };

            self.transport.upload::<()>(target, head, runs_of(body)).await?;
            metrics::snapshot_sent(group);
            Ok(())
        })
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
    lane: Lane,
    queued_bytes: Arc<AtomicUsize>,
}

impl PeerSender {
    /// Opens a stream whenever there is a batch and none is open.
    async fn run(self, mut batches: mpsc::Receiver<Bytes>) {
        let (sent, mut pauses) = (metrics::batches_sent(&self.group), backoff());
        let dequeued = |batch: Bytes| {
            self.queued_bytes.fetch_sub(batch.len(), Ordering::Relaxed);
            batch
        };
        let mut outage = None;

        while let Some(first) = batches.recv().await.map(dequeued) {
            sent.increment(1);
            let more = stream::poll_fn(|context| batches.poll_recv(context)).map(dequeued);
            let more = more.inspect(|_| sent.increment(1));
            let on_acknowledged = |refusal: Option<Failure>| {
                pauses = backoff();
                self.log_change(&mut outage, refusal.as_ref());
            };
            let target = (&self.to.address, self.path.as_str());
            let ended = self.transport.send_packets(target, first, more, on_acknowledged).await;
            let Err(failure) = ended else { continue };

            // What is queued is stale by the time the member is back.
            self.log_change(&mut outage, Some(&failure));
            while let Ok(batch) = batches.try_recv() {
                dequeued(batch);
                metrics::batches_dropped(&self.group, "away", 1);
            }
            sleep(pauses.next().unwrap_or(BACKOFF_MAX)).await;
        }
    }

    /// Logs the start and the end of a member's outage. One of its streams is enough.
    fn log_change(&self, outage: &mut Option<Outage>, failure: Option<&Failure>) {
        if self.lane == Lane::Entries {
            return;
        }
        let (group, member) = (&self.group, &self.to.address);
        let Some(failure) = failure else {
            if outage.take().is_some_and(|it| it.is_logged) {
                tracing::info!(group, %member, "a member is accepting messages again");
            }
            return;
        };

        let outage = outage.get_or_insert(Outage { since: Instant::now(), is_logged: false });
        if !outage.is_logged && outage.since.elapsed() >= OUTAGE_LOGGED_AFTER {
            outage.is_logged = true;
            tracing::warn!(group, %member, %failure, "a member is not accepting messages");
        }
    }
}

/// A period in which a member has accepted no message.
struct Outage {
    since: Instant,
    is_logged: bool,
}

/// Returns the backoff for consecutive failures.
fn backoff() -> ExponentialBackoff {
    let doubling =
        ExponentialBuilder::new().with_min_delay(BACKOFF_MIN).with_max_delay(BACKOFF_MAX);
    doubling.without_max_times().build()
}

//! Writes one block to every datanode of its pipeline, and records the outcome of each.
//!
//! ```text
//!   feed(run) --> [window of 2 runs] --> write_block on a
//!            `--> [window of 2 runs] --> write_block on b
//!            `--> [window of 2 runs] --> write_block on c
//!
//!   each replica:  Writing --acknowledgement with the right digest--> Acknowledged
//!                     |-----refusal---------------------------------> Refused
//!                     `-----error, or no progress-------------------> Failed
//! ```
//!
//! All replicas get the runs at the same speed: the slowest one holds the writer back, and none
//! gets ahead by more than its window. A replica that has work but makes no progress for
//! `REPLICA_SILENCE_TIMEOUT` is pinged. What follows depends on the answer:
//!
//! | the answer                                                   | the replica is stalled       |
//! | ------------------------------------------------------------ | ---------------------------- |
//! | none                                                         | at once                      |
//! | the disk is many times slower than its past and its peers    | at once                      |
//! | the disk completes nothing, or the block doesn't wait for it | after `SLOW_REPLICA_TIMEOUT` |
//! | the block waits for a disk that completes other work         | after `BUSY_REPLICA_TIMEOUT` |
//!
//! A stalled replica has failed, *provided that* enough other replicas make progress. If not, the
//! writer waits for it longer, since giving up would help nobody. Progress means that the replica
//! takes a run or, after the last run, acknowledges the block.
//!
//! Invariants:
//! * `Acknowledged` means that the block is durable on the datanode, with the length and digest
//!   computed here.
//! * A replica that was given up never counts again, whatever it answers later.
//! * A write that is stopped half way ends with an error on the datanode, never as a shorter block.
//! * At most `RUNS_IN_FLIGHT_MAX` runs wait for each replica.
//! * A datanode that gave up waiting for the next run has not failed. The body came too slowly.
//!
//! Not here: what to do about replicas that refused or failed (see `key_writer`).

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use futures_util::{FutureExt, stream};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};
use wire::block::Replication;
use wire::chunk::{BlockDigest, ChunkRun};
use wire::datanode::{BlockReceipt, Ping, PingReply, WriteBlock};
use wire::erasure::{ErasureCode, Shard};
use wire::ids::{BlockId, DatanodeId};
use wire::status::{Failure, Status};

use crate::failed_nodes::FailedNodes;
use crate::http::{BODY_IDLE_DEADLINE, WRITE_DEADLINE};
use crate::loans::LentBlock;
use crate::metrics;
use crate::service::{ChunkStream, DatanodeService, Datanodes};

/// Maximum number of runs that wait for one datanode.
pub(crate) const RUNS_IN_FLIGHT_MAX: usize = 2;
/// A replica that makes no progress for this long is pinged.
pub(crate) const REPLICA_SILENCE_TIMEOUT: Duration = Duration::from_millis(700);
/// How long the answer to a ping may take. By design, a replica that gives no sign of life for a
/// second has failed for this gateway.
pub(crate) const PING_TIMEOUT: Duration = Duration::from_millis(300);
/// Number of sleeps that make up `PING_TIMEOUT`. A ping on a new connection waits for the scheduler
/// about ten times, and this must be well above that.
const PING_TIMEOUT_STEPS: u32 = 30;
/// How long to wait for a replica whose disk completes nothing, if the block can do without it. A
/// busy disk completes a sync in a fraction of this. A sick one should not cost every client three
/// seconds.
const SLOW_REPLICA_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a block may wait behind others on a disk that works. It ends before the transport gives
/// up, and before the other replicas drop the block as idle.
const BUSY_REPLICA_TIMEOUT: Duration = WRITE_DEADLINE.saturating_sub(LAST_REPLICA_TIMEOUT);
/// How long to wait for a replica that the block cannot do without. That is better than an error if
/// a disk stalls for seconds, but it must end before the client's own timeout, which is usually a
/// minute.
pub(crate) const LAST_REPLICA_TIMEOUT: Duration = Duration::from_secs(10);
/// If a datanode has waited this long for the next run when its write breaks off, the wait was the
/// reason. Datanodes wait a little longer, but the last run took some time to arrive.
const STARVATION_THRESHOLD: Duration = BODY_IDLE_DEADLINE.saturating_sub(Duration::from_secs(10));
/// If a timer fires this late, this process itself was stopped. That says nothing about the
/// datanodes.
pub(crate) const PROCESS_PAUSE_THRESHOLD: Duration = Duration::from_millis(250);
/// Minimum number of replicas that a block with replication THREE must keep when others are
/// excluded.
pub(crate) const REPLICAS_MIN: usize = 2;

/// The outcome of a step in writing a block.
#[derive(Debug)]
pub(crate) enum WriteOutcome {
    /// Every remaining replica has been given the runs, or has acknowledged the block. Some may
    /// have failed.
    Reached,
    /// A datanode refused the block, so it cannot be written there. Or the body came too slowly
    /// (status `TooSlow`).
    Refused(Failure),
    /// These datanodes make no progress, and too few others do. Reported once; after that the
    /// writer just waits.
    Stuck(BTreeSet<DatanodeId>),
    /// Too few replicas are left.
    Lost(Failure),
}

/// A block that is being written.
pub(crate) struct BlockWrite {
    block: BlockId,
    replicas: Vec<ReplicaWrite>,
    /// How many replicas the block needs.
    needed: usize,
    /// Number of runs that every remaining replica has been given.
    fed: u64,
    is_stuck_reported: bool,
    failed: Arc<FailedNodes>,
}

struct ReplicaWrite {
    datanode: DatanodeId,
    service: Option<Arc<dyn DatanodeService>>,
    feed: Option<mpsc::Sender<ChunkRun>>,
    fed: u64,
    /// What its receipt must say. Set when all runs have been fed.
    expected: Option<BlockReceipt>,
    progress: Arc<ReplicaProgress>,
    write: Option<WriteFuture>,
    state: ReplicaWriteState,
}

#[derive(Debug)]
enum ReplicaWriteState {
    Writing,
    Acknowledged,
    Refused(Failure),
    Failed(Failure),
}

/// A write in progress. Dropping it stops it.
type WriteFuture = Pin<Box<dyn Future<Output = Result<BlockReceipt, Failure>> + Send>>;

impl ReplicaWrite {
    fn is_writing(&self) -> bool {
        matches!(self.state, ReplicaWriteState::Writing)
    }

    /// Whether the replica has runs to take or a block to acknowledge.
    fn is_busy(&self) -> bool {
        self.is_writing() && (self.feed.is_none() || self.progress.is_busy())
    }

    /// Whether the replica is busy and has given no sign of life for so long that it must be
    /// pinged.
    fn is_silent(&self, now: Instant) -> bool {
        self.is_busy() && self.progress.last_activity() + REPLICA_SILENCE_TIMEOUT <= now
    }

    fn end(&mut self, state: ReplicaWriteState) {
        // Drop the write first. A write that still runs must not see its source end.
        self.write = None;
        self.feed = None;
        self.state = state;
    }
}

impl BlockWrite {
    /// Begins a block whose runs are then passed to [`Self::feed`].
    pub(crate) fn start(
        datanodes: &Datanodes,
        failed: Arc<FailedNodes>,
        lent: &LentBlock,
        capacity: u64,
        is_exact: bool,
    ) -> Self {
        let request = request_of(lent, capacity, is_exact);
        Self::begin(datanodes, failed, lent, |_, datanode, progress| {
            let (sender, receiver) = mpsc::channel(RUNS_IN_FLIGHT_MAX);
            (Some(sender), spawn_write(datanode, request.clone(), receiver, progress))
        })
    }

    /// Begins a coded block, of which each shard gets its own runs. No shard waits for another.
    pub(crate) fn start_pieces(
        datanodes: &Datanodes,
        failed: Arc<FailedNodes>,
        lent: &LentBlock,
        code: ErasureCode,
        pieces: Vec<Vec<ChunkRun>>,
    ) -> Self {
        let length = |index: usize| pieces[index].iter().map(|run| run.data.len() as u64).sum();
        let mut write = Self::begin(datanodes, failed, lent, |index, datanode, progress| {
            let (sender, receiver) = mpsc::channel(pieces[index].len());
            for run in &pieces[index] {
                progress.note_queued();
                sender.try_send(run.clone()).expect("the channel has room for all runs");
            }
            progress.close(true);

            let shard = Some(Shard { code, index: index as u8, origin: lent.block.container });
            let request = WriteBlock { shard, ..request_of(lent, length(index), true) };
            (None, spawn_write(datanode, request, receiver, progress))
        });

        for (index, replica) in write.replicas.iter_mut().enumerate() {
            let crcs: Vec<u32> = pieces[index].iter().flat_map(|run| &run.crcs).copied().collect();
            let digest = BlockDigest::new(lent.block, length(index), &crcs);
            replica.expected = Some(BlockReceipt { length: length(index), digest });
        }
        write
    }

    /// Begins a block whose bytes are all in `run`.
    pub(crate) fn start_small(
        datanodes: &Datanodes,
        failed: Arc<FailedNodes>,
        lent: &LentBlock,
        run: &ChunkRun,
    ) -> Self {
        let request = request_of(lent, run.data.len() as u64, true);
        Self::begin(datanodes, failed, lent, |_, datanode, _| {
            let (request, run) = (request.clone(), run.clone());
            (None, Box::pin(async move { datanode.write_small_block(request, run).await }))
        })
    }

    fn begin(
        datanodes: &Datanodes,
        failed: Arc<FailedNodes>,
        lent: &LentBlock,
        start: impl Fn(
            usize,
            Arc<dyn DatanodeService>,
            Arc<ReplicaProgress>,
        ) -> (Option<mpsc::Sender<ChunkRun>>, WriteFuture),
    ) -> Self {
        let replica = |(index, member): (usize, &wire::block::DatanodeAddress)| {
            let progress = Arc::new(ReplicaProgress::new());
            let service = datanodes.get(member);
            let at = service.as_ref().ok().cloned();
            let (feed, write, state) = match service {
                Ok(datanode) => {
                    let (feed, write) = start(index, datanode, progress.clone());
                    (feed, Some(write), ReplicaWriteState::Writing)
                }
                Err(failure) => {
                    failed.note(member.id);
                    (None, None, ReplicaWriteState::Failed(failure))
                }
            };
            ReplicaWrite {
                datanode: member.id,
                service: at,
                feed,
                fed: 0,
                expected: None,
                progress,
                write,
                state,
            }
        };

        let needed = match lent.pipeline.replication {
            Replication::One => 1,
            Replication::Three => REPLICAS_MIN,
            Replication::Coded(code) if wire::planted::coded_block_needs_k() => code.data().into(),
            Replication::Coded(code) => code.shards().into(),
        };
        Self {
            block: lent.block,
            replicas: lent.pipeline.members.iter().enumerate().map(replica).collect(),
            needed,
            fed: 0,
            is_stuck_reported: false,
            failed,
        }
    }

    /// The datanodes that hold the block.
    pub(crate) fn acknowledged(&self) -> BTreeSet<DatanodeId> {
        self.datanodes(|state| matches!(state, ReplicaWriteState::Acknowledged))
    }

    /// The datanodes that failed. A refusal is not a failure.
    pub(crate) fn failed(&self) -> BTreeSet<DatanodeId> {
        self.datanodes(|state| matches!(state, ReplicaWriteState::Failed(_)))
    }

    fn datanodes(&self, is_wanted: impl Fn(&ReplicaWriteState) -> bool) -> BTreeSet<DatanodeId> {
        let wanted = self.replicas.iter().filter(|replica| is_wanted(&replica.state));
        wanted.map(|replica| replica.datanode).collect()
    }

    /// Gives a run to every remaining replica. After `Stuck`, call this again with the same run.
    pub(crate) async fn feed(&mut self, run: &ChunkRun) -> WriteOutcome {
        let wanted = self.fed + 1;
        loop {
            poll_fn(|context| Poll::Ready(self.poll_writes(context))).await;
            if let Some(verdict) = self.verdict() {
                return verdict;
            }

            let behind = self
                .replicas
                .iter_mut()
                .find(|replica| replica.is_writing() && replica.fed < wanted);
            let Some(replica) = behind else { break };
            let Some(feed) = &replica.feed else {
                // The replica takes no more runs, so its outcome will come soon.
                if let Some(verdict) = self.wait().await {
                    return verdict;
                }
                continue;
            };

            // Count the run before the datanode can take it.
            replica.progress.note_queued();
            match feed.try_send(run.clone()) {
                Ok(()) => replica.fed = wanted,
                Err(mpsc::error::TrySendError::Closed(_)) => {
                    replica.feed = None;
                    replica.progress.renew();
                }
                Err(mpsc::error::TrySendError::Full(_)) => {
                    replica.progress.undo_queued();
                    let feed = feed.clone();
                    if let Some(verdict) = self.wait_or(feed.reserve().map(drop)).await {
                        return verdict;
                    }
                }
            }
        }

        self.fed = wanted;
        WriteOutcome::Reached
    }

    /// Ends the block after its last run and waits for the acknowledgements. After `Stuck`, call
    /// this again.
    pub(crate) async fn close(&mut self, length: u64, digest: BlockDigest) -> WriteOutcome {
        for replica in self.replicas.iter_mut().filter(|replica| replica.expected.is_none()) {
            replica.expected = Some(BlockReceipt { length, digest });
            replica.progress.close(replica.feed.is_some());
            replica.feed = None;
        }
        self.finish().await
    }

    /// Waits for the acknowledgements of a block whose runs have all been given.
    pub(crate) async fn finish(&mut self) -> WriteOutcome {
        loop {
            poll_fn(|context| Poll::Ready(self.poll_writes(context))).await;
            if let Some(verdict) = self.verdict() {
                return verdict;
            }
            if !self.replicas.iter().any(ReplicaWrite::is_writing) {
                return WriteOutcome::Reached;
            }
            if let Some(verdict) = self.wait().await {
                return verdict;
            }
        }
    }

    /// Returns a verdict if a datanode refused the block or too few replicas are left.
    fn verdict(&self) -> Option<WriteOutcome> {
        let refusal = self.replicas.iter().find_map(|replica| match &replica.state {
            ReplicaWriteState::Refused(failure) => Some(failure.clone()),
            _ => None,
        });
        if let Some(failure) = refusal {
            return Some(WriteOutcome::Refused(failure));
        }

        let left = self
            .replicas
            .iter()
            .filter(|replica| !matches!(replica.state, ReplicaWriteState::Failed(_)))
            .count();
        if left >= self.needed {
            return None;
        }

        let failure = self.replicas.iter().find_map(|replica| match &replica.state {
            ReplicaWriteState::Failed(failure) => Some(failure.clone()),
            _ => None,
        });
        let too_few = || Failure::new(Status::Retry, "the pipeline has too few members");
        Some(WriteOutcome::Lost(failure.unwrap_or_else(too_few)))
    }

    /// Waits until a write has ended or a replica must be checked.
    async fn wait(&mut self) -> Option<WriteOutcome> {
        self.wait_or(std::future::pending()).await
    }

    /// Like [`Self::wait`], but also returns when `has_capacity` resolves.
    async fn wait_or(&mut self, has_capacity: impl Future<Output = ()>) -> Option<WriteOutcome> {
        let due = self.next_check();
        tokio::select! {
            biased;
            () = poll_fn(|context| {
                if self.poll_writes(context) { Poll::Ready(()) } else { Poll::Pending }
            }) => {}
            () = has_capacity => {}
            () = sleep_until(due) => return self.check_progress(due).await,
        }
        None
    }

    /// When the next replica must be checked for progress.
    fn next_check(&self) -> Instant {
        let now = Instant::now();
        let check_at = |replica: &ReplicaWrite| {
            let progress = &replica.progress;
            let soon = (progress.last_activity() + REPLICA_SILENCE_TIMEOUT)
                .min(progress.last() + SLOW_REPLICA_TIMEOUT);
            // A replica that is already late is checked often. Once others make progress, the block
            // can do without it.
            if soon > now { soon } else { now + REPLICA_SILENCE_TIMEOUT / 4 }
        };
        let busy = self.replicas.iter().filter(|replica| replica.is_busy());
        busy.map(check_at).min().unwrap_or(now + REPLICA_SILENCE_TIMEOUT)
    }

    /// Checks which replicas have failed. `due` is when this check should have begun.
    async fn check_progress(&mut self, due: Instant) -> Option<WriteOutcome> {
        if Instant::now().duration_since(due) > PROCESS_PAUSE_THRESHOLD {
            for replica in &self.replicas {
                replica.progress.renew();
            }
            return None;
        }

        let asked = Instant::now();
        let slowed = self.ping_late_replicas(asked).await;
        // Take in what the others answered in the same instant.
        tokio::task::yield_now().await;
        poll_fn(|context| Poll::Ready(self.poll_writes(context))).await;

        // A replica that became late during the pings was not asked, so it is not judged yet.
        let has_timed_out = |replica: &ReplicaWrite, limit| {
            replica.is_busy() && replica.progress.last() + limit <= asked
        };
        let is_stalled = |replica: &ReplicaWrite| {
            replica.is_silent(asked)
                || has_timed_out(replica, SLOW_REPLICA_TIMEOUT)
                || (replica.is_busy() && slowed.contains(&replica.datanode))
        };
        let stalled: BTreeSet<DatanodeId> = self
            .replicas
            .iter()
            .filter(|replica| is_stalled(replica))
            .map(|replica| replica.datanode)
            .collect();
        let refused = self
            .replicas
            .iter()
            .any(|replica| matches!(replica.state, ReplicaWriteState::Refused(_)));
        if stalled.is_empty() || refused {
            return None;
        }

        // Give up the stalled replicas if the block can do without them or their time is over.
        let others = self.replicas.iter().filter(|replica| {
            !matches!(replica.state, ReplicaWriteState::Failed(_))
                && !stalled.contains(&replica.datanode)
        });
        let can_do_without = others.count() >= self.needed;
        for replica in &mut self.replicas {
            if has_timed_out(replica, LAST_REPLICA_TIMEOUT)
                || (can_do_without && stalled.contains(&replica.datanode))
            {
                let why = if replica.is_silent(asked) {
                    "it does not answer"
                } else if slowed.contains(&replica.datanode) {
                    "its disk has become many times slower"
                } else {
                    "its disk completes nothing, or the data does not reach it"
                };
                let message = format!("datanode {} makes no progress: {why}", replica.datanode);
                let failure = Failure::new(Status::Retry, message);
                fail(replica, &self.failed, failure);
            }
        }
        if can_do_without || self.is_stuck_reported {
            return None;
        }

        // Too few others make progress. The caller is told so only once.
        self.is_stuck_reported = true;
        for datanode in &stalled {
            self.failed.note(*datanode);
        }
        Some(WriteOutcome::Stuck(stalled))
    }

    /// Pings the replicas that are late. Returns those whose disks are many times slower than their
    /// own past and than all other disks of the pipeline.
    async fn ping_late_replicas(&mut self, now: Instant) -> BTreeSet<DatanodeId> {
        let is_late = |replica: &ReplicaWrite| {
            replica.is_silent(now)
                || (replica.is_busy() && replica.progress.last() + SLOW_REPLICA_TIMEOUT <= now)
        };
        let mut replies = self.ping(is_late).await;
        if !replies.values().any(PingReply::has_slowed) {
            return BTreeSet::new();
        }

        let others = self.ping(|replica| !replies.contains_key(&replica.datanode));
        replies.extend(others.await);
        let is_slowest = |id: &DatanodeId, reply: &PingReply| {
            let peers = replies.iter().filter(|(peer, _)| *peer != id);
            peers.map(|(_, peer)| peer.rate).min().is_some_and(|rate| reply.is_far_below(rate))
        };
        let slowed =
            replies.iter().filter(|(id, reply)| reply.has_slowed() && is_slowest(id, reply));
        slowed.map(|(id, _)| *id).collect()
    }

    /// Pings the chosen replicas, and records and returns the answers that come in time.
    fn ping(
        &self,
        is_chosen: impl Fn(&ReplicaWrite) -> bool,
    ) -> BoxFuture<'static, BTreeMap<DatanodeId, PingReply>> {
        let request = Ping { block: self.block };
        let ask = |replica: &ReplicaWrite| {
            let (datanode, progress) = (replica.datanode, replica.progress.clone());
            let service = replica.service.clone();
            async move {
                let service = service?;
                let reply = tokio::select! {
                    biased;
                    reply = service.ping(request) => reply.ok()?,
                    () = ping_timeout() => return None,
                };
                progress.note_ping(&reply);
                Some((datanode, reply))
            }
        };
        let asked = self.replicas.iter().filter(|replica| is_chosen(replica)).map(ask);
        join_all(asked).map(|replies| replies.into_iter().flatten().collect()).boxed()
    }

    /// Takes in the outcomes of writes that have ended. Returns whether there were any.
    fn poll_writes(&mut self, context: &mut Context<'_>) -> bool {
        let mut has_ended = false;
        for replica in &mut self.replicas {
            let Some(write) = &mut replica.write else { continue };
            let Poll::Ready(outcome) = write.as_mut().poll(context) else { continue };
            has_ended = true;
            match outcome {
                Ok(receipt) if Some(receipt) == replica.expected => {
                    replica.end(ReplicaWriteState::Acknowledged);
                    self.failed.clear(replica.datanode);
                }
                Ok(_) => {
                    let failure = Failure::new(
                        Status::Corrupt,
                        "a datanode stored other bytes than were sent",
                    );
                    fail(replica, &self.failed, failure);
                }
                Err(failure) if is_refusal(&failure) => {
                    // The datanode works, but it may refuse the next block too.
                    match failure.status {
                        Status::DiskFull => self.failed.note_full(replica.datanode),
                        Status::NotReady => self.failed.note(replica.datanode),
                        _ => {}
                    }
                    replica.end(ReplicaWriteState::Refused(failure));
                }
                Err(failure) if replica.progress.was_starved() => {
                    tracing::debug!(
                        datanode = %replica.datanode,
                        %failure,
                        "a body came too slowly"
                    );
                    replica.end(ReplicaWriteState::Refused(Failure::new(
                        Status::TooSlow,
                        "the body came too slowly",
                    )));
                }
                Err(failure) => fail(replica, &self.failed, failure),
            }
        }
        has_ended
    }
}

fn request_of(lent: &LentBlock, length: u64, is_exact: bool) -> WriteBlock {
    WriteBlock { block: lent.block, token: lent.token.clone(), length, is_exact, shard: None }
}

/// Streams the runs of `receiver` to a datanode. This needs its own task, so that the next run can be
/// hashed while the datanode checks this one.
fn spawn_write(
    datanode: Arc<dyn DatanodeService>,
    request: WriteBlock,
    receiver: mpsc::Receiver<ChunkRun>,
    progress: Arc<ReplicaProgress>,
) -> WriteFuture {
    let body = body_of(receiver, progress.clone());
    Box::pin(WriteTask(platform::task::spawn(async move {
        let outcome = datanode.write_block(request, body).await;
        // Record the time now, because nobody may look at the outcome before the body continues.
        progress.note_ended();
        outcome
    })))
}

/// Waits for `PING_TIMEOUT`, and longer while this process is short of CPU. Its tasks then wait for
/// their turn, which delays a ping by a second although the datanode answers at once. Each of these
/// short sleeps waits for a turn too.
async fn ping_timeout() {
    for _ in 0..PING_TIMEOUT_STEPS {
        sleep(PING_TIMEOUT / PING_TIMEOUT_STEPS).await;
    }
}

fn fail(replica: &mut ReplicaWrite, failed: &FailedNodes, failure: Failure) {
    tracing::warn!(datanode = %replica.datanode, %failure, "a replica failed a write");
    metrics::write_replica_failed();
    failed.note(replica.datanode);
    replica.end(ReplicaWriteState::Failed(failure));
}

/// Whether the datanode works and just does not take this block. The container may be closing or
/// full, its generation or the token may be out of date, or the datanode may have just started.
/// `degrade` must never exclude such a replica, because it may hold every block of the container.
fn is_refusal(failure: &Failure) -> bool {
    if wire::planted::degrade_by_refusal() {
        return false;
    }
    matches!(failure.status, Status::Refused | Status::Denied | Status::DiskFull | Status::NotReady)
}

/// Returns when a datanode last worked towards a transfer, by the reply that has just arrived.
pub(crate) fn active_at(reply: &PingReply) -> Option<Instant> {
    Instant::now().checked_sub(Duration::from_millis(reply.inactive_ms?))
}

/// When a replica last made progress, and whether it has something to do.
#[derive(Debug)]
struct ReplicaProgress(Mutex<ReplicaProgressState>);

#[derive(Debug)]
struct ReplicaProgressState {
    /// When this write last made progress.
    last: Instant,
    /// When the datanode last worked towards it, according to pings.
    active_at: Option<Instant>,
    /// When it last answered a ping.
    ping_at: Option<Instant>,
    /// When the write ended.
    ended: Option<Instant>,
    /// Number of runs that were given but not taken yet.
    waiting: u32,
    is_closed: bool,
}

impl ReplicaProgress {
    fn new() -> Self {
        let (last, ping_at, ended) = (Instant::now(), None, None);
        Self(Mutex::new(ReplicaProgressState {
            last,
            active_at: None,
            ping_at,
            ended,
            waiting: 0,
            is_closed: false,
        }))
    }

    /// When it last made progress. For a limited time, that of the disk it waits for counts too.
    fn last(&self) -> Instant {
        let state = self.0.lock();
        let latest = state.last + BUSY_REPLICA_TIMEOUT;
        state.active_at.map_or(state.last, |active_at| active_at.clamp(state.last, latest))
    }

    /// When it last made progress or answered a ping.
    fn last_activity(&self) -> Instant {
        let state = self.0.lock();
        state.ping_at.map_or(state.last, |ping_at| ping_at.max(state.last))
    }

    fn note_ping(&self, reply: &PingReply) {
        let mut state = self.0.lock();
        state.ping_at = Some(Instant::now());
        state.active_at = state.active_at.max(active_at(reply));
    }

    fn is_busy(&self) -> bool {
        self.0.lock().waiting > 0
    }

    fn note_queued(&self) {
        let mut state = self.0.lock();
        if state.waiting == 0 {
            state.last = Instant::now();
        }
        state.waiting += 1;
    }

    fn undo_queued(&self) {
        self.0.lock().waiting -= 1;
    }

    fn note_dequeued(&self) {
        let mut state = self.0.lock();
        state.waiting = state.waiting.saturating_sub(1);
        state.last = Instant::now();
    }

    /// Records that all runs were given. If they were fed one by one (`is_fed`) and the replica has
    /// taken them all, its time to acknowledge the block begins now.
    fn close(&self, is_fed: bool) {
        let mut state = self.0.lock();
        if state.waiting == 0 && is_fed {
            state.last = Instant::now();
        }
        state.is_closed = true;
    }

    fn note_ended(&self) {
        self.0.lock().ended = Some(Instant::now());
    }

    /// Whether the write ended after the datanode had taken all runs and then waited a long time
    /// for more.
    fn was_starved(&self) -> bool {
        let state = self.0.lock();
        let waited = state.ended.map(|ended| ended.saturating_duration_since(state.last));
        state.waiting == 0
            && !state.is_closed
            && waited.is_some_and(|waited| waited >= STARVATION_THRESHOLD)
    }

    fn is_closed(&self) -> bool {
        self.0.lock().is_closed
    }

    fn renew(&self) {
        self.0.lock().last = Instant::now();
    }
}

/// The body that a datanode reads. It ends properly if the block was closed, and with an error if
/// it was given up.
fn body_of(receiver: mpsc::Receiver<ChunkRun>, progress: Arc<ReplicaProgress>) -> ChunkStream {
    Box::pin(stream::try_unfold((receiver, progress), |(mut receiver, progress)| async move {
        match receiver.recv().await {
            Some(run) => {
                progress.note_dequeued();
                Ok(Some((run, (receiver, progress))))
            }
            None if progress.is_closed() => Ok(None),
            None => Err(Failure::new(Status::Retry, "the writer has given the block up")),
        }
    }))
}

/// A task that is stopped when this is dropped.
struct WriteTask(JoinHandle<Result<BlockReceipt, Failure>>);

impl Future for WriteTask {
    type Output = Result<BlockReceipt, Failure>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let lost = |error| Err(Failure::new(Status::Internal, format!("block write: {error}")));
        self.0.poll_unpin(context).map(|outcome| outcome.unwrap_or_else(lost))
    }
}

impl Drop for WriteTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

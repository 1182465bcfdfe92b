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
//! gets ahead by more than its window. While the writer waits, it asks for the health of all members
//! (see `health`). It waits for a healthy one however long that one's queue is.
//!
//! A replica that holds the block back and has been suspected for a second has failed, *provided
//! that* enough other members are healthy. If not, the writer waits for it longer, since giving up
//! would help nobody.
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

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::{FutureExt, stream};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};
use wire::block::{DatanodeAddress, Replication};
use wire::chunk::{BlockDigest, ChunkRun};
use wire::datanode::{BlockReceipt, WriteBlock};
use wire::erasure::{ErasureCode, Shard};
use wire::health::{Health, PROBE_INTERVAL, PROGRESS_TIMEOUT, STALL_TIMEOUT};
use wire::ids::DatanodeId;
use wire::status::{Failure, Status};

use crate::health::HealthMonitor;
use crate::http::{BODY_IDLE_DEADLINE, WRITE_DEADLINE};
use crate::loans::LentBlock;
use crate::metrics;
use crate::service::{ChunkStream, DatanodeService, Datanodes};

/// Maximum number of runs that wait for one datanode.
pub(crate) const RUNS_IN_FLIGHT_MAX: usize = 2;
/// How long a block may wait behind others on a disk that works. It ends before the transport gives
/// up, and before the other replicas drop the block as idle.
const BUSY_REPLICA_TIMEOUT: Duration = WRITE_DEADLINE.saturating_sub(Duration::from_secs(10));
/// If a datanode has waited this long for the next run when its write breaks off, the wait was the
/// reason. Datanodes wait a little longer, but the last run took some time to arrive.
const STARVATION_THRESHOLD: Duration = BODY_IDLE_DEADLINE.saturating_sub(Duration::from_secs(10));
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
    /// These datanodes are suspected, and too few others are healthy. Reported once; after that the
    /// writer just waits.
    Stuck(BTreeSet<DatanodeId>),
    /// Too few replicas are left.
    Lost(Failure),
}

/// A block that is being written.
pub(crate) struct BlockWrite {
    replicas: Vec<ReplicaWrite>,
    /// How many replicas the block needs.
    needed: usize,
    /// Number of runs that every remaining replica has been given.
    fed: u64,
    is_stuck_reported: bool,
    health: Arc<HealthMonitor>,
    next_check: Instant,
}

struct ReplicaWrite {
    datanode: DatanodeAddress,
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
        lent: &LentBlock,
        capacity: u64,
        is_exact: bool,
    ) -> Self {
        let request = request_of(lent, capacity, is_exact);
        Self::begin(datanodes, lent, |_, datanode, progress| {
            let (sender, receiver) = mpsc::channel(RUNS_IN_FLIGHT_MAX);
            (Some(sender), spawn_write(datanode, request.clone(), receiver, progress))
        })
    }

    /// Begins a coded block, of which each shard gets its own runs. No shard waits for another.
    pub(crate) fn start_pieces(
        datanodes: &Datanodes,
        lent: &LentBlock,
        code: ErasureCode,
        pieces: Vec<Vec<ChunkRun>>,
    ) -> Self {
        let length = |index: usize| pieces[index].iter().map(|run| run.data.len() as u64).sum();
        let mut write = Self::begin(datanodes, lent, |index, datanode, progress| {
            let (sender, receiver) = mpsc::channel(pieces[index].len());
            for run in &pieces[index] {
                progress.note_queued();
                sender.try_send(run.clone()).expect("the channel has room for all runs");
            }
            progress.close();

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
    pub(crate) fn start_small(datanodes: &Datanodes, lent: &LentBlock, run: &ChunkRun) -> Self {
        let request = request_of(lent, run.data.len() as u64, true);
        Self::begin(datanodes, lent, |_, datanode, _| {
            let (request, run) = (request.clone(), run.clone());
            (None, Box::pin(async move { datanode.write_small_block(request, run).await }))
        })
    }

    fn begin(
        datanodes: &Datanodes,
        lent: &LentBlock,
        start: impl Fn(
            usize,
            Arc<dyn DatanodeService>,
            Arc<ReplicaProgress>,
        ) -> (Option<mpsc::Sender<ChunkRun>>, WriteFuture),
    ) -> Self {
        let replica = |(index, member): (usize, &DatanodeAddress)| {
            let progress = Arc::new(ReplicaProgress::new());
            let (feed, write, state) = match datanodes.get(member) {
                Ok(datanode) => {
                    let (feed, write) = start(index, datanode, progress.clone());
                    (feed, Some(write), ReplicaWriteState::Writing)
                }
                Err(failure) => {
                    datanodes.health().note_failure(member);
                    (None, None, ReplicaWriteState::Failed(failure))
                }
            };
            ReplicaWrite {
                datanode: member.clone(),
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
            replicas: lent.pipeline.members.iter().enumerate().map(replica).collect(),
            needed,
            fed: 0,
            is_stuck_reported: false,
            health: datanodes.health().clone(),
            next_check: Instant::now() + PROBE_INTERVAL,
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

    /// The datanodes that refused the block for lack of space.
    pub(crate) fn full(&self) -> BTreeSet<DatanodeId> {
        use ReplicaWriteState::Refused;
        self.datanodes(|state| matches!(state, Refused(it) if it.status == Status::DiskFull))
    }

    fn datanodes(&self, is_wanted: impl Fn(&ReplicaWriteState) -> bool) -> BTreeSet<DatanodeId> {
        let wanted = self.replicas.iter().filter(|replica| is_wanted(&replica.state));
        wanted.map(|replica| replica.datanode.id).collect()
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
                Err(mpsc::error::TrySendError::Closed(_)) => replica.feed = None,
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
            replica.progress.close();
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
        let due = self.next_check;
        tokio::select! {
            biased;
            () = poll_fn(|context| {
                if self.poll_writes(context) { Poll::Ready(()) } else { Poll::Pending }
            }) => {}
            () = has_capacity => {}
            () = sleep_until(due) => return self.check_health(),
        }
        None
    }

    /// Gives up the replicas that should not be waited for any longer.
    fn check_health(&mut self) -> Option<WriteOutcome> {
        self.next_check = Instant::now() + PROBE_INTERVAL;
        let (mut healthy, mut suspects) = (0, Vec::new());
        for (at, replica) in self.replicas.iter_mut().enumerate() {
            if matches!(replica.state, ReplicaWriteState::Failed(_)) {
                continue;
            }
            let verdict = self.health.watch(&replica.datanode);
            let is_busy = replica.is_busy();
            let is_late = is_busy && replica.progress.wait() >= BUSY_REPLICA_TIMEOUT;
            if is_late || (is_busy && verdict.is_stalled_for(PROGRESS_TIMEOUT)) {
                give_up(replica, &self.health, verdict.health);
            } else if verdict.is_healthy() {
                // One that is about to be suspected too proves nothing.
                healthy += usize::from(verdict.overdue < STALL_TIMEOUT / 2);
            } else if is_busy && verdict.has_lasted() {
                suspects.push((at, verdict.health));
            }
        }

        if healthy >= self.needed {
            for (at, health) in suspects {
                give_up(&mut self.replicas[at], &self.health, health);
            }
            return None;
        }

        // If nearly all members stall at once, the reason is probably here, and no other block would
        // do better.
        let is_elsewhere = 2 * healthy >= suspects.len() || self.replicas.len() == 1;
        let is_news = is_elsewhere && !suspects.is_empty() && !self.is_stuck_reported;
        self.is_stuck_reported |= is_news;
        let stuck = suspects.iter().map(|(at, _)| self.replicas[*at].datanode.id);
        is_news.then(|| WriteOutcome::Stuck(stuck.collect()))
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
                }
                Ok(_) => {
                    let failure = Failure::new(
                        Status::Corrupt,
                        "a datanode stored other bytes than were sent",
                    );
                    fail(replica, &self.health, failure);
                }
                Err(failure) if is_refusal(&failure) => {
                    // The datanode works, but it may refuse the next block too.
                    if failure.status == Status::NotReady {
                        self.health.note_failure(&replica.datanode);
                    }
                    replica.end(ReplicaWriteState::Refused(failure));
                }
                Err(failure) if replica.progress.was_starved() => {
                    tracing::debug!(
                        datanode = %replica.datanode.id,
                        %failure,
                        "a body came too slowly"
                    );
                    replica.end(ReplicaWriteState::Refused(Failure::new(
                        Status::TooSlow,
                        "the body came too slowly",
                    )));
                }
                Err(failure) => fail(replica, &self.health, failure),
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

fn give_up(replica: &mut ReplicaWrite, monitor: &Arc<HealthMonitor>, health: Health) {
    let why = match health {
        Health::Healthy => "the data does not reach it",
        Health::Failing | Health::Dead => "its disk has failed",
        Health::Slow => "its disk has become many times slower",
        Health::Stalled => "it does not answer, or its disk completes nothing",
    };
    let message = format!("datanode {} makes no progress: {why}", replica.datanode.id);
    fail(replica, monitor, Failure::new(Status::Retry, message));
}

fn fail(replica: &mut ReplicaWrite, health: &Arc<HealthMonitor>, failure: Failure) {
    tracing::warn!(datanode = %replica.datanode.id, %failure, "a replica failed a write");
    metrics::write_replica_failed();
    health.note_failure(&replica.datanode);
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

/// When a replica last made progress, and whether it has something to do.
#[derive(Debug)]
struct ReplicaProgress(Mutex<ReplicaProgressState>);

#[derive(Debug)]
struct ReplicaProgressState {
    /// When the datanode last took a run.
    last: Instant,
    /// How long the writer has waited for it since then, without the pauses of this process.
    waited: Duration,
    /// When the write ended.
    ended: Option<Instant>,
    /// Number of runs that were given but not taken yet.
    waiting: u32,
    is_closed: bool,
}

impl ReplicaProgress {
    fn new() -> Self {
        let (waited, ended, waiting, is_closed) = Default::default();
        let last = Instant::now();
        Self(Mutex::new(ReplicaProgressState { last, waited, ended, waiting, is_closed }))
    }

    /// Counts one more check without progress, and returns how long that has lasted.
    fn wait(&self) -> Duration {
        let mut state = self.0.lock();
        state.waited += PROBE_INTERVAL;
        state.waited
    }

    fn is_busy(&self) -> bool {
        self.0.lock().waiting > 0
    }

    fn note_queued(&self) {
        self.0.lock().waiting += 1;
    }

    fn undo_queued(&self) {
        self.0.lock().waiting -= 1;
    }

    fn note_dequeued(&self) {
        let mut state = self.0.lock();
        state.waiting = state.waiting.saturating_sub(1);
        (state.last, state.waited) = (Instant::now(), Duration::ZERO);
    }

    /// Records that all runs were given.
    fn close(&self) {
        self.0.lock().is_closed = true;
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

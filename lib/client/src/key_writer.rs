//! Writes a key's bytes as blocks. A block goes to all its datanodes at once, and each acknowledges
//! it when it is durable.
//!
//! ```text
//!   body --push--> [run of <= 256 KiB, CRC32C per 64 KiB] --> write_block on each datanode
//!     |
//!     |- all acknowledged --------> block entry for commit_key
//!     |- one refused -------------> write another block (if the bytes are still here; else 503)
//!     |- one failed, bytes here --> another block without it (if there is a loan that avoids it)
//!     `- one failed, otherwise ---> degrade (if at least two acknowledged)
//!                                     |- Accepted --> block entry for commit_key
//!                                     `- Refused ---> write another block, or 503
//! ```
//!
//! A body of known length is written in blocks of at most 256 MiB. A body of unknown length is
//! first buffered, up to 4 MiB. If it is longer, it gets a block of 16 MiB and then blocks of 64
//! MiB, and the datanode frees the unused end of the last one. A body that fits the stream buffer
//! is kept in memory until it is durable. Of a longer body, only the first runs of each block are
//! kept. The caller takes this memory out of its budget (see [`body_memory`]). Where memory is
//! scarce, it can ask for less with [`KeySink::minimize_memory`].
//!
//! A block takes its whole length in its container, even if the client never sends it. So the bytes
//! that were announced but not sent are limited for the whole gateway. Beyond that limit, a body
//! begins with a short block and gets longer ones as its bytes arrive.
//!
//! A pipeline of two datanodes tolerates no failure. One replica alone cannot be committed, and
//! bytes that are no longer in memory cannot be written elsewhere. So a longer body is written to
//! such a pipeline in blocks that fit in memory. Each is acknowledged before the next begins, so a
//! failure costs only one block that is written again.
//!
//! If the cluster has an erasure code, the first blocks of a long body of known length are coded
//! instead (see `coded_write`). From the first block for which that fails, the body gets replicas.
//!
//! Invariants:
//! * A block entry is returned only if every datanode of the pipeline has acknowledged the block,
//!   or if SCM has accepted a `degrade` to datanodes that have all acknowledged it.
//! * A refusal never leads to `degrade`, because the replica is healthy.
//! * If a disk is full and no other pipeline avoids it, the caller is told so at once.
//! * After a container refused a block or was degraded, its loans are given up.
//! * Ids that are not committed are released, even if the writer is dropped half way.
//!
//! Not here: ETag and S3 checksums (gateway), which datanodes have failed (see `block_write`).

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use bytes::{Bytes, BytesMut};
use tokio::time::Instant;
use wire::block::{BlockEntry, Replication};
use wire::chunk::{BlockDigest, ChunkRun};
use wire::erasure::ErasureCode;
use wire::ids::{BlockId, SessionId};
use wire::limits::{
    BLOCK_BYTES_MAX, CHUNK_BYTES, LOAN_IDS_MAX, STREAM_BLOCK_BYTES, STREAM_BUFFER_BYTES,
    STREAM_FIRST_BLOCK_BYTES,
};
use wire::om::ReleaseBlocks;
use wire::scm::DegradeDecision;
use wire::status::{Failure, Status};

use crate::admission::{Admission, AdmittedUpload, weight};
use crate::block_write::{BlockWrite, REPLICAS_MIN, RUNS_IN_FLIGHT_MAX, WriteOutcome};
pub use crate::coded_write::CodingLimits;
use crate::coded_write::{CodedWriter, HeldBlock};
use crate::degrade::DegradeCache;
use crate::loans::{LentBlock, Loans};
use crate::metrics;
use crate::service::Datanodes;
use crate::session::Session;

/// Size of a run of a streamed body in bytes: four chunks. Larger runs save little and cost memory
/// per connection.
const STREAM_RUN_BYTES: usize = 4 * CHUNK_BYTES;
/// If a body has not filled a run after this long, the whole chunks that have arrived are sent. At
/// 1 KiB/s, the slowest speed that the gateway accepts, a full run would take longer than a
/// datanode waits (`BODY_IDLE_DEADLINE`).
const PARTIAL_RUN_DELAY: Duration = Duration::from_secs(20);
/// Number of runs of a longer body that are kept, so that they can be written elsewhere. A datanode
/// refuses a block before it takes the first run, also over HTTP. By then no more runs than this
/// can have been fed.
const RUNS_HELD: usize = RUNS_IN_FLIGHT_MAX + 2;
/// A body with this many blocks gets no more short ones for pipelines of two, because 5 GiB in
/// blocks of 64 MiB must still fit one commit. At 1 MiB each, this many blocks last until SCM opens
/// containers on three datanodes again.
const SHORT_BLOCKS_MAX: usize = 40;
/// Maximum number of bytes that long blocks may have announced and not sent. It is less than half a
/// container. Honest clients reach it only with many uploads at once, where the syncs of a few more
/// blocks overlap.
const UNSENT_BYTES_MAX: u64 = 2 << 30;
/// Beyond that limit, a block is at most this many times as long as what its body has sent before.
const BLOCK_GROWTH_FACTOR: u64 = 4;
/// A body of up to this many bytes is admitted at once, so that it does not wait behind long ones.
const SHORT_BODY_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of coded blocks of a PUT. The rest must fit one commit in long blocks.
pub const PUT_CODED_BLOCKS_MAX: usize = 40;
/// The same for a part. Completing an upload can take about 11 blocks for each of 10,000 parts.
pub const PART_CODED_BLOCKS_MAX: usize = 8;
/// A coded block gives up its memory if others need it and it has waited this long for its client.
const SLOW_CLIENT_WAIT: Duration = Duration::from_secs(2);
/// How often a block that has waited so long checks whether others need its memory.
const SLOW_CLIENT_CHECK: Duration = Duration::from_millis(250);
/// How many blocks are tried for the same bytes, after refusals and failures.
const BLOCKS_TRIED_MAX: u32 = 7;
/// How long to wait for another block after a pipeline was lost or a second block was refused. The
/// wait doubles each time, because SCM needs a moment to open a complete pipeline. Over all tries
/// it adds up to 2.5 seconds.
const BACKOFF_FIRST: Duration = Duration::from_millis(40);

/// Returns `count` pauses that begin with [`BACKOFF_FIRST`] and double.
fn backoff(count: u32) -> ExponentialBackoff {
    ExponentialBuilder::new().with_min_delay(BACKOFF_FIRST).with_max_times(count as usize).build()
}

/// Memory in bytes that a body of this length takes here while it is written.
pub const fn body_memory(length: Option<u64>) -> usize {
    match length {
        Some(length) if length <= STREAM_BUFFER_BYTES as u64 => length as usize,
        Some(_) => RUNS_HELD * STREAM_RUN_BYTES,
        None => STREAM_BUFFER_BYTES,
    }
}

/// The least memory in bytes that is enough for a body of any length: as many runs, but of one
/// chunk each. The body is then sent in smaller pieces, and can be written elsewhere only until
/// more than this has arrived.
pub const BODY_MEMORY_MIN: usize = RUNS_HELD * CHUNK_BYTES;

/// Writes blocks for a gateway.
#[derive(Clone)]
pub struct KeyWriter {
    loans: Arc<Loans>,
    datanodes: Arc<Datanodes>,
    degrades: Arc<DegradeCache>,
    admission: Arc<Admission>,
    /// Bytes that long blocks have announced, minus the bytes streamed since. An abandoned block
    /// stays in this sum until other bodies have made up for it, because its place in the container
    /// is never reused.
    unsent_bytes: Arc<AtomicU64>,
    coded: Option<Arc<CodedWriter>>,
}

impl KeyWriter {
    /// Creates a writer that takes its ids from `session`.
    pub fn new(session: Arc<Session>, datanodes: Arc<Datanodes>) -> Self {
        let loans = Loans::new(session.clone(), datanodes.health().clone());
        Self {
            loans,
            datanodes,
            degrades: Arc::new(DegradeCache::new(session)),
            admission: Arc::default(),
            unsent_bytes: Arc::default(),
            coded: None,
        }
    }

    /// Lets the writer code long bodies (see [`KeySink::code_blocks`]).
    #[must_use]
    pub fn with_coding(self, limits: CodingLimits) -> Self {
        let (loans, datanodes) = (self.loans.clone(), self.datanodes.clone());
        let coded = CodedWriter::new(limits, loans, datanodes);
        Self { coded: Some(Arc::new(coded)), ..self }
    }

    /// Turns full disks into a reason to try again, if coding is about to make room on them.
    async fn explain<T>(&self, outcome: Result<T, Failure>) -> Result<T, Failure> {
        if let (Err(failure), Some(coded)) = (&outcome, &self.coded)
            && failure.status == Status::DiskFull
            && Box::pin(coded.coding()).await.is_some_and(|coding| coding.is_freeing_space)
        {
            return Err(Failure::new(Status::Retry, "erasure coding is making room on the disks"));
        }
        outcome
    }

    /// Writes a body that is completely here and at most one run long (`CHUNK_RUN_BYTES_MAX`). An
    /// empty body has no block.
    pub async fn write_small(
        &self,
        replication: Replication,
        data: Bytes,
    ) -> Result<WrittenBlocks, Failure> {
        let mut written = WrittenBlocks::new(self.loans.session().clone());
        if data.is_empty() {
            return Ok(written);
        }

        let lent = self.explain(self.loans.take(replication, data.len() as u64).await).await?;
        let open = self.open_small(lent, ChunkRun::new(data), &mut written);
        let closed = self.close(open, &mut written).await;
        self.explain(closed).await.map(|()| written)
    }

    /// Begins a body that is streamed. `length` must be exact if it is known.
    pub fn begin(&self, replication: Replication, length: Option<u64>) -> KeySink {
        KeySink {
            writer: self.clone(),
            replication,
            total: length,
            memory: body_memory(length),
            run_bytes: STREAM_RUN_BYTES,
            received: 0,
            streamed: 0,
            buffer: BytesMut::new(),
            cut_at: Instant::now(),
            waiting: Vec::new(),
            open: None,
            coded: None,
            admitted: None,
            written: WrittenBlocks::new(self.loans.session().clone()),
        }
    }

    fn open_small(&self, lent: LentBlock, run: ChunkRun, written: &mut WrittenBlocks) -> OpenBlock {
        written.track(&lent);
        let write = BlockWrite::start_small(&self.datanodes, &lent, &run);
        let length = run.data.len() as u64;
        OpenBlock {
            lent,
            capacity: length,
            mode: TransferMode::Small,
            length,
            crcs: run.crcs.clone(),
            fed: 1,
            runs: vec![run],
            held_max: 1,
            first_held: 0,
            write,
            has_tried_avoiding: false,
        }
    }

    /// Opens a streamed block of at most `wanted` bytes, of which `begun` are here already.
    fn open(
        &self,
        lent: LentBlock,
        wanted: u64,
        begun: u64,
        kind: StreamOptions,
        written: &mut WrittenBlocks,
    ) -> OpenBlock {
        let StreamOptions { is_exact, memory } = kind;

        // A pipeline of two tolerates no failure, so its blocks must fit in memory.
        let pipeline = &lent.pipeline;
        let is_at_minimum =
            pipeline.replication == Replication::Three && pipeline.members.len() <= REPLICAS_MIN;
        let is_short = is_at_minimum && written.entries.len() < SHORT_BLOCKS_MAX;
        let kept = begun.max(memory);
        let wanted = if is_short { wanted.min(kept) } else { wanted };
        // A run at the end of a block may be as short as one chunk.
        let held_max = if wanted <= kept {
            wanted.div_ceil(CHUNK_BYTES as u64) as usize + 1
        } else {
            RUNS_HELD
        };

        written.track(&lent);
        // Use whole chunks, so that only the last chunk of a block can be short.
        let longest = lent.token.claim.length_max.min(BLOCK_BYTES_MAX) / CHUNK_BYTES as u64
            * CHUNK_BYTES as u64;
        let capacity = wanted.min(longest);

        let write = BlockWrite::start(&self.datanodes, &lent, capacity, is_exact);
        OpenBlock {
            lent,
            capacity,
            mode: TransferMode::Streamed(kind),
            length: 0,
            crcs: Vec::new(),
            fed: 0,
            runs: Vec::new(),
            held_max,
            first_held: 0,
            write,
            has_tried_avoiding: false,
        }
    }

    /// Begins to write the same bytes in another block.
    fn rewrite(
        &self,
        old: OpenBlock,
        lent: LentBlock,
        why: &'static str,
        written: &mut WrittenBlocks,
    ) -> Result<OpenBlock, Failure> {
        metrics::block_rewritten(why);
        tracing::info!(
            from = %old.lent.block,
            to = %lent.block,
            why,
            "writing a block again elsewhere"
        );
        let OpenBlock { capacity, mode, length, crcs, runs, write, .. } = old;
        // Stop the old write first. Two writes of the same bytes would take twice the memory of the
        // window.
        drop(write);

        let mut new = match mode {
            TransferMode::Small => {
                let run = runs.into_iter().next().expect("a small block has its one run");
                return Ok(self.open_small(lent, run, written));
            }
            TransferMode::Streamed(kind) => self.open(lent, capacity, length, kind, written),
        };

        if new.capacity < length {
            return Err(Failure::new(
                Status::Retry,
                "no container has room for the block; try again",
            ));
        }
        (new.length, new.crcs, new.runs) = (length, crcs, runs);
        Ok(new)
    }

    /// Feeds the runs that are not fed yet, and closes the block if `closes`. Tries other blocks if
    /// this one cannot be written.
    async fn advance(
        &self,
        mut open: OpenBlock,
        closes: bool,
        written: &mut WrittenBlocks,
    ) -> Result<OpenBlock, Failure> {
        let replication = open.lent.pipeline.replication;
        let mut pauses = backoff(BLOCKS_TRIED_MAX);
        for attempt in 0..BLOCKS_TRIED_MAX {
            let (lent, why) = match open.advance(closes).await {
                WriteOutcome::Reached => {
                    let failed = open.write.failed();
                    match self.block_avoiding(&mut open, &failed).await {
                        Some(lent) => (lent, "failed"),
                        None => return Ok(open),
                    }
                }
                WriteOutcome::Stuck(failed) => {
                    match self.block_avoiding(&mut open, &failed).await {
                        Some(lent) => (lent, "failed"),
                        None => continue,
                    }
                }
                WriteOutcome::Refused(failure) if failure.status == Status::DiskFull => {
                    self.loans.note_full(open.write.full());
                    open.check_held(&failure)?;
                    // Every other block on the same datanodes would be refused too.
                    let failed = self.loans.avoided();
                    let lent = self.loans.take_avoiding(replication, open.capacity, &failed).await;
                    let lent = lent.ok_or(failure)?;
                    self.loans.leave(open.lent.block.container);
                    (lent, "refused")
                }
                WriteOutcome::Refused(failure) => {
                    // A datanode that has only just started, or gave up a slow body, can take the
                    // container's next block.
                    if !matches!(failure.status, Status::NotReady | Status::TooSlow) {
                        self.loans.leave(open.lent.block.container);
                    }
                    open.check_held(&failure)?;
                    if attempt > 0 {
                        // One closing container is usual. Several mean that OM and SCM need a
                        // moment, and that the other loans at hand may be out of date too.
                        if failure.status == Status::Refused {
                            self.loans.return_all(replication);
                        }
                        tokio::time::sleep(pauses.next().unwrap_or_default()).await;
                    }
                    (self.loans.take(replication, open.capacity).await?, "refused")
                }
                WriteOutcome::Lost(failure) => {
                    open.check_held(&failure)?;
                    tokio::time::sleep(pauses.next().unwrap_or_default()).await;
                    match self.block_elsewhere(&open.lent, open.capacity, written).await {
                        Some(lent) => (lent, "failed"),
                        // SCM may still open another container.
                        None if attempt + 1 < BLOCKS_TRIED_MAX => continue,
                        None => return Err(final_failure(&failure)),
                    }
                }
            };

            open = self.rewrite(open, lent, why, written)?;
        }
        Err(attempts_exhausted())
    }

    /// Returns a block that avoids the datanodes that failed this one, if all bytes are here and
    /// there is such a block. Tries only once per block.
    async fn block_avoiding(
        &self,
        open: &mut OpenBlock,
        failed: &std::collections::BTreeSet<wire::ids::DatanodeId>,
    ) -> Option<LentBlock> {
        if failed.is_empty() || open.has_tried_avoiding || !open.is_held() {
            return None;
        }
        // The planted bug excludes the replica at once.
        if wire::planted::degrade_by_refusal() {
            return None;
        }
        open.has_tried_avoiding = true;

        // Otherwise the block would try each disk of a node that has died.
        let (replication, all) = (open.lent.pipeline.replication, &self.loans.avoided() | failed);
        if all != *failed
            && let Some(lent) = self.loans.take_avoiding(replication, open.capacity, &all).await
        {
            return Some(lent);
        }
        self.loans.take_avoiding(replication, open.capacity, failed).await
    }

    /// Returns a block in another container than that of `old`, if there is one.
    async fn block_elsewhere(
        &self,
        old: &LentBlock,
        length: u64,
        written: &mut WrittenBlocks,
    ) -> Option<LentBlock> {
        self.loans.leave(old.block.container);
        let lent = self.loans.take(old.pipeline.replication, length).await.ok()?;
        if lent.block.container == old.block.container {
            written.track(&lent);
            return None;
        }
        Some(lent)
    }

    /// Closes a block, and adds it to `written` once it may be committed.
    async fn close(&self, mut open: OpenBlock, written: &mut WrittenBlocks) -> Result<(), Failure> {
        let mut pauses = backoff(BLOCKS_TRIED_MAX - 1);
        for _ in 0..BLOCKS_TRIED_MAX {
            open = self.advance(open, true, written).await?;
            let failed = open.write.failed();
            if failed.is_empty() || wire::planted::commit_without_degrade() {
                written.add(&open);
                return Ok(());
            }

            // Some replicas failed. SCM must exclude them before the block may be committed.
            let acknowledged = open.write.acknowledged();
            let container = open.lent.block.container;
            let generation = open.lent.token.claim.generation;
            let response =
                self.degrades.degrade(container, generation, &acknowledged, &failed).await;
            // SCM closes the container whether it accepts or not.
            self.loans.leave(container);
            let failure = match response {
                Ok(DegradeDecision::Accepted) => {
                    written.add(&open);
                    return Ok(());
                }
                Ok(DegradeDecision::Refused) => {
                    Failure::new(Status::Retry, "replicas of the block were left out by others")
                }
                Err(failure) => failure,
            };

            // They could not be excluded, so write the block elsewhere.
            open.check_held(&failure)?;
            let mut lent = self.block_elsewhere(&open.lent, open.capacity, written).await;
            while lent.is_none()
                && let Some(pause) = pauses.next()
            {
                // The container is closing, and SCM will open another in a moment.
                tokio::time::sleep(pause).await;
                lent = self.block_elsewhere(&open.lent, open.capacity, written).await;
            }
            open = self.rewrite(
                open,
                lent.ok_or_else(|| final_failure(&failure))?,
                "failed",
                written,
            )?;
        }
        Err(attempts_exhausted())
    }
}

/// A body that is being written as blocks.
pub struct KeySink {
    writer: KeyWriter,
    replication: Replication,
    /// Length of the whole body in bytes, if known.
    total: Option<u64>,
    /// Maximum number of bytes to keep in memory.
    memory: usize,
    /// Size of a run in bytes.
    run_bytes: usize,
    /// Bytes pushed so far.
    received: u64,
    /// Bytes given to blocks so far.
    streamed: u64,
    /// Bytes that do not fill a run yet.
    buffer: BytesMut,
    /// When the last run was completed.
    cut_at: Instant,
    /// Whole runs of a body of unknown length, up to `memory` bytes.
    waiting: Vec<Bytes>,
    open: Option<OpenBlock>,
    /// Set while the body's blocks are coded.
    coded: Option<CodedBody>,
    admitted: Option<Arc<AdmittedUpload>>,
    written: WrittenBlocks,
}

/// The state of a body whose blocks are coded.
struct CodedBody {
    writer: Arc<CodedWriter>,
    code: ErasureCode,
    blocks_max: usize,
    /// Bytes of the body that were not given to a block yet.
    rest: u64,
    held: Option<HeldBlock>,
}

impl KeySink {
    /// Codes the first `blocks_max` blocks, if the cluster has a code and the body is long enough.
    /// Must be called first.
    pub async fn code_blocks(&mut self, blocks_max: usize) {
        if let (Some(writer), Some(rest)) = (self.writer.coded.clone(), self.total)
            && self.replication == Replication::Three
            && rest >= writer.limits.body_bytes_min
            && let Some(coding) = writer.coding().await
        {
            self.coded =
                Some(CodedBody { writer, code: coding.code, blocks_max, rest, held: None });
        }
    }

    /// Waits for `next`, which receives the next bytes of the body. If the client is so slow that it
    /// keeps others from coding their blocks, the body continues with replicas.
    pub async fn receive<T>(&mut self, next: impl Future<Output = T>) -> Result<T, Failure> {
        let mut next = pin!(next);
        while let Some(CodedBody { writer, held: Some(held), .. }) = &mut self.coded {
            if held.waited >= SLOW_CLIENT_WAIT && writer.is_memory_wanted() {
                let stopped = Box::pin(self.stop_coding()).await;
                self.writer.explain(stopped).await?;
                break;
            }

            let begun = Instant::now();
            let received = tokio::time::timeout(SLOW_CLIENT_CHECK, &mut next).await;
            held.waited += begun.elapsed();
            if let Ok(received) = received {
                return Ok(received);
            }
        }
        Ok(next.await)
    }

    /// Waits until the disks have room for this body. Bodies of different accounts take turns. Call
    /// it before the body is read, with a time limit.
    pub async fn wait_for_admission(&mut self, account: &str) {
        let length = self.total.unwrap_or(u64::MAX);
        if length <= SHORT_BODY_BYTES_MAX {
            return;
        }

        let replication =
            self.coded.as_ref().map_or(self.replication, |coded| Replication::Coded(coded.code));
        let bytes = weight(length) * replication.width() as u64 / replication.needed() as u64;
        let disks = || self.writer.loans.disk_count().max(replication.width());
        let admitted = self.writer.admission.admit(account, bytes, disks);
        self.admitted = Some(Arc::new(admitted.await));
    }

    /// Limits the memory of this writer to [`BODY_MEMORY_MIN`]. Must be called before the first
    /// bytes are pushed.
    pub fn minimize_memory(&mut self) {
        (self.memory, self.run_bytes) = (self.memory.min(BODY_MEMORY_MIN), CHUNK_BYTES);
    }

    /// Takes the next bytes of the body. Waits while the datanodes are behind.
    pub async fn push(&mut self, mut data: Bytes) -> Result<(), Failure> {
        self.received += data.len() as u64;
        if self.total.is_some_and(|total| self.received > total) {
            return Err(Failure::new(Status::Invalid, "the body is longer than was declared"));
        }

        while !data.is_empty() {
            let remaining = self.run_bytes - self.buffer.len();
            if self.buffer.is_empty() && data.len() >= self.run_bytes {
                let run = data.split_to(self.run_bytes);
                self.push_run(run).await?;
                self.cut_at = Instant::now();
                continue;
            }

            if self.buffer.capacity() == 0 {
                self.buffer.reserve(self.run_bytes);
            }
            let piece = data.split_to(remaining.min(data.len()));
            self.buffer.extend_from_slice(&piece);

            let whole = self.buffer.len() / CHUNK_BYTES * CHUNK_BYTES;
            let is_late =
                whole > 0 && !self.is_buffering() && self.cut_at.elapsed() >= PARTIAL_RUN_DELAY;
            if self.buffer.len() == self.run_bytes {
                let run = std::mem::take(&mut self.buffer).freeze();
                self.push_run(run).await?;
                self.cut_at = Instant::now();
            } else if is_late {
                let run = self.buffer.split_to(whole).freeze();
                self.push_run(run).await?;
                self.cut_at = Instant::now();
            }
        }
        Ok(())
    }

    /// Ends the body and waits until all of it is durable.
    pub async fn finish(mut self) -> Result<WrittenBlocks, Failure> {
        if self.total.is_some_and(|total| self.received < total) {
            return Err(Failure::new(Status::Invalid, "the body is shorter than was declared"));
        }

        let last = std::mem::take(&mut self.buffer).freeze();
        if self.is_buffering() {
            // The body fits the stream buffer, so its length is known now.
            let runs = std::mem::take(&mut self.waiting);
            self.total = Some(self.received);
            for run in runs {
                self.send(run).await?;
            }
        }

        if !last.is_empty() {
            self.send(last).await?;
        }
        if let Some(open) = self.open.take() {
            let closed = charged(&self.admitted, self.writer.close(open, &mut self.written)).await;
            self.writer.explain(closed).await?;
        }
        Ok(self.written)
    }

    /// Whether the body's length is unknown and it may still fit the stream buffer.
    fn is_buffering(&self) -> bool {
        self.total.is_none() && self.open.is_none() && self.streamed == 0
    }

    /// Takes one run. Buffers it while the whole body may still fit the stream buffer.
    async fn push_run(&mut self, run: Bytes) -> Result<(), Failure> {
        if !self.is_buffering() {
            return self.send(run).await;
        }
        self.waiting.push(run);
        if self.waiting.len() * self.run_bytes >= self.memory {
            let runs = std::mem::take(&mut self.waiting);
            for run in runs {
                self.send(run).await?;
            }
        }
        Ok(())
    }

    /// Sends a run to the open block. Closes the block when it is full, and opens the next one.
    async fn send(&mut self, run: Bytes) -> Result<(), Failure> {
        let admitted = self.admitted.clone();
        let step = async {
            let rest = self.send_coded(run).await?;
            self.send_pieces(rest).await
        };
        let sent = charged(&admitted, step).await;
        self.writer.explain(sent).await
    }

    /// Adds a run to coded blocks, and writes those that are complete. Returns the bytes that must get
    /// replicas.
    async fn send_coded(&mut self, mut run: Bytes) -> Result<Bytes, Failure> {
        while let Some(coded) = self.coded.as_mut().filter(|_| !run.is_empty()) {
            if coded.held.is_none() && self.written.entries.len() < coded.blocks_max {
                coded.held = coded.writer.begin_block(coded.code, coded.rest).await;
            }
            let Some(held) = &mut coded.held else {
                self.coded = None;
                break;
            };

            let part = run.split_to((run.len() as u64).min(held.capacity - held.length) as usize);
            held.length += part.len() as u64;
            coded.rest -= part.len() as u64;
            held.runs.push(ChunkRun::new(part));
            if held.length < held.capacity {
                continue;
            }

            while held.length > 0
                && let Some(entry) =
                    coded.writer.write(coded.code, held, |lent| self.written.track(lent)).await
            {
                self.streamed += entry.length;
                self.written.entries.push(entry);
            }
            if held.length == 0 {
                coded.held = None;
            } else {
                self.stop_coding().await?;
            }
        }
        Ok(run)
    }

    /// Writes the bytes that were to be coded as replicas, and the rest of the body too.
    async fn stop_coding(&mut self) -> Result<(), Failure> {
        let Some(mut held) = self.coded.take().and_then(|coded| coded.held) else { return Ok(()) };
        for run in held.runs.drain(..) {
            self.send_pieces(run.data).await?;
        }
        Ok(())
    }

    async fn send_pieces(&mut self, mut run: Bytes) -> Result<(), Failure> {
        while !run.is_empty() {
            let mut open = match self.open.take() {
                Some(open) => open,
                None => self.next_block().await?,
            };

            let remaining = open.capacity - open.length;
            let piece = run.split_to((run.len() as u64).min(remaining) as usize);
            self.streamed += piece.len() as u64;
            let sent = |unsent: u64| Some(unsent.saturating_sub(piece.len() as u64));
            // This cannot fail, because `sent` always returns a value.
            let _ =
                self.writer.unsent_bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, sent);

            open.add(ChunkRun::new(piece));
            if !open.is_full() {
                open = self.writer.advance(open, false, &mut self.written).await?;
            }

            // A block that was begun again on a pipeline of two may be shorter, and so be full
            // already.
            if open.is_full() {
                self.writer.close(open, &mut self.written).await?;
            } else {
                self.open = Some(open);
            }
        }
        Ok(())
    }

    async fn next_block(&mut self) -> Result<OpenBlock, Failure> {
        let (wanted, is_exact) = match (self.total, self.streamed) {
            (Some(total), streamed) => (total - streamed, true),
            (None, 0) => (STREAM_FIRST_BLOCK_BYTES, false),
            (None, _) => (STREAM_BLOCK_BYTES, false),
        };
        let kind = StreamOptions { is_exact, memory: self.memory as u64 };
        let lent = self.writer.loans.take(self.replication, wanted).await?;

        // The declared length is believed only while few announced bytes are outstanding.
        let unsent = &self.writer.unsent_bytes;
        let earned = (self.streamed * BLOCK_GROWTH_FACTOR).max(STREAM_BUFFER_BYTES as u64);
        let is_believed =
            unsent.load(Ordering::Relaxed) + wanted.min(BLOCK_BYTES_MAX) <= UNSENT_BYTES_MAX;
        let wanted = if is_believed { wanted } else { wanted.min(earned) };

        let open = self.writer.open(lent, wanted, 0, kind, &mut self.written);
        if open.capacity > earned {
            unsent.fetch_add(open.capacity, Ordering::Relaxed);
        }
        Ok(open)
    }
}

/// Runs a step that waits for datanodes, and charges the upload meanwhile if it needed admission.
async fn charged<T>(admitted: &Option<Arc<AdmittedUpload>>, step: impl Future<Output = T>) -> T {
    // Otherwise this future would have room for the step three times.
    let step = Box::pin(step);
    match admitted {
        Some(admitted) => admitted.wait_for(step).await,
        None => step.await,
    }
}

/// How a block's bytes are sent to its datanodes.
#[derive(Debug, Clone, Copy)]
enum TransferMode {
    /// All in one message.
    Small,
    /// Run by run.
    Streamed(StreamOptions),
}

#[derive(Debug, Clone, Copy)]
struct StreamOptions {
    /// Whether the block will be exactly as long as its capacity.
    is_exact: bool,
    /// Maximum number of bytes to keep in memory.
    memory: u64,
}

/// A block being written.
struct OpenBlock {
    lent: LentBlock,
    capacity: u64,
    mode: TransferMode,
    length: u64,
    crcs: Vec<u32>,
    /// Number of runs fed so far.
    fed: usize,
    /// The runs that are still in memory, from number `first_held` on.
    runs: Vec<ChunkRun>,
    first_held: usize,
    /// While the block has no more runs than this, all of them are kept, so that they can be
    /// written elsewhere.
    held_max: usize,
    write: BlockWrite,
    has_tried_avoiding: bool,
}

impl OpenBlock {
    fn add(&mut self, run: ChunkRun) {
        self.length += run.data.len() as u64;
        self.crcs.extend_from_slice(&run.crcs);
        self.runs.push(run);
    }

    fn is_full(&self) -> bool {
        self.length == self.capacity
    }

    /// Whether all bytes of the block so far are still in memory.
    fn is_held(&self) -> bool {
        self.first_held == 0
    }

    fn check_held(&self, failure: &Failure) -> Result<(), Failure> {
        if self.is_held() { Ok(()) } else { Err(final_failure(failure)) }
    }

    /// Feeds the runs that are not fed yet, then closes the block if `closes`.
    async fn advance(&mut self, closes: bool) -> WriteOutcome {
        while self.fed < self.first_held + self.runs.len() {
            match self.write.feed(&self.runs[self.fed - self.first_held]).await {
                WriteOutcome::Reached => self.fed += 1,
                verdict => return verdict,
            }
        }

        if self.runs.len() > self.held_max || self.first_held > 0 {
            self.first_held += self.runs.len();
            self.runs.clear();
        }

        if !closes {
            return WriteOutcome::Reached;
        }
        let digest = BlockDigest::new(self.lent.block, self.length, &self.crcs);
        self.write.close(self.length, digest).await
    }
}

fn attempts_exhausted() -> Failure {
    Failure::new(Status::Retry, "datanodes took none of the blocks that were tried; try again")
}

/// The failure a client is told when the block cannot be written elsewhere.
fn final_failure(failure: &Failure) -> Failure {
    match failure.status {
        Status::DiskFull | Status::Invalid | Status::TooSlow => failure.clone(),
        _ => Failure::new(Status::Retry, format!("the block could not be kept: {failure}")),
    }
}

/// Durable blocks that no key refers to yet. Dropping this releases them, unless
/// [`Self::committed`] was called.
pub struct WrittenBlocks {
    session: Arc<Session>,
    entries: Vec<BlockEntry>,
    /// Every id taken, including those of refused blocks.
    taken: Vec<(SessionId, BlockId)>,
}

impl WrittenBlocks {
    fn new(session: Arc<Session>) -> Self {
        Self { session, entries: Vec::new(), taken: Vec::new() }
    }

    /// The block list, in object order.
    pub fn entries(&self) -> &[BlockEntry] {
        &self.entries
    }

    /// Keeps the blocks, because a key or part refers to them. Call this also if the outcome of the
    /// commit is unknown, since OM's own clean-up then decides.
    pub fn committed(mut self) {
        // Ids of refused blocks are released all the same.
        let entries = std::mem::take(&mut self.entries);
        self.taken.retain(|(_, block)| !entries.iter().any(|entry| entry.block == *block));
    }

    fn track(&mut self, lent: &LentBlock) {
        self.taken.push((lent.session, lent.block));
    }

    fn add(&mut self, open: &OpenBlock) {
        let (block, length) = (open.lent.block, open.length);
        let digest = BlockDigest::new(block, length, &open.crcs);
        self.entries.push(BlockEntry { block, offset: 0, length, block_length: length, digest });
    }
}

impl Drop for WrittenBlocks {
    fn drop(&mut self) {
        let current = self.session.id();
        let blocks: Vec<BlockId> = self
            .taken
            .drain(..)
            .filter(|(session, _)| *session == current)
            .map(|(_, block)| block)
            .collect();
        if blocks.is_empty() || tokio::runtime::Handle::try_current().is_err() {
            return;
        }

        let session = self.session.clone();
        platform::task::spawn(async move {
            for blocks in blocks.chunks(usize::from(LOAN_IDS_MAX)) {
                let make = |context| ReleaseBlocks {
                    context,
                    blocks: blocks.to_vec(),
                    loan: None,
                    staged: None,
                };
                if let Err(error) = session.command(make).await {
                    // OM takes them back when their loan expires.
                    tracing::debug!(%error, "blocks could not be released");
                }
            }
        });
    }
}

//! Codes the blocks of a long body as they are written.
//!
//! A block is gathered in memory, its parity is computed, and each shard of an open coded container
//! gets its piece. If a shard refuses or fails, the same bytes are written under another id. If no
//! whole coded pipeline is left, the caller writes them as replicas.
//!
//! All uploads of a gateway share a fixed amount of memory for such blocks, and take it for one
//! block at a time. Who holds it waits only for a client or for disks, so there is no deadlock.
//! Others wait for it only while the disks are the limit. If clients are, the disks have time for
//! replicas, and slow clients must not hold up anybody.
//!
//! Invariant: a block counts only if every shard has acknowledged its piece. So there is no
//! `degrade` for shards, and no committed block lacks a piece.
//!
//! Not here: the layout of pieces (`stripe`), which bodies are coded (`key_writer`).

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};
use wire::block::BlockEntry;
use wire::chunk::ChunkRun;
use wire::erasure::{ErasureCode, GetWriteCoding, WriteCoding};
use wire::limits::CHUNK_BYTES;
use wire::status::Status;

use crate::block_write::{BlockWrite, WriteOutcome};
use crate::loans::{LentBlock, Loans};
use crate::metrics;
use crate::service::Datanodes;
use crate::stripe::{Descriptor, Stripe, slice_runs};

/// The usual length of a coded block in bytes, which is the part size of most clients.
const BLOCK_BYTES: u64 = 8 << 20;
/// A body's last block may be longer by this many bytes. Encryption makes a part a little longer.
const LAST_BLOCK_EXTRA_BYTES: u64 = 1 << 20;
/// How long the cluster's code is used before OM is asked again.
const CODE_TTL: Duration = Duration::from_secs(1);
/// How long a block waits for memory. Replicas would double the load of busy disks, so this is long.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a block waits for memory that is mostly held for clients.
const CLIENTS_TIMEOUT: Duration = Duration::from_millis(500);
/// How often a block that waits looks at what the memory is held for.
const MEMORY_CHECK: Duration = Duration::from_millis(50);
/// How many coded containers are tried for the same bytes.
const CONTAINERS_TRIED_MAX: usize = 4;

/// Which bodies a gateway codes as it writes them, and with how much memory.
#[derive(Debug, Clone, Copy)]
pub struct CodingLimits {
    /// Shorter bodies get replicas, which need fewer syncs and fewer seeks.
    pub body_bytes_min: u64,
    /// The memory for blocks and their parity, in bytes.
    pub memory_bytes: usize,
}

/// Writes coded blocks for a gateway.
pub(crate) struct CodedWriter {
    pub(crate) limits: CodingLimits,
    loans: Arc<Loans>,
    datanodes: Arc<Datanodes>,
    /// OM's last answer, and when it came.
    coding: Mutex<Option<(Option<WriteCoding>, Instant)>>,
    /// One permit for each chunk of memory.
    memory: Arc<Semaphore>,
    /// The number of blocks that wait for memory.
    waiting: AtomicUsize,
    /// The chunks of memory whose blocks are being written.
    writing: AtomicUsize,
}

/// The bytes of a block that is to be coded.
pub(crate) struct HeldBlock {
    pub(crate) runs: Vec<ChunkRun>,
    pub(crate) length: u64,
    /// The length at which the block is complete.
    pub(crate) capacity: u64,
    /// How long it has waited for its client.
    pub(crate) waited: Duration,
    memory: OwnedSemaphorePermit,
}

impl CodedWriter {
    pub(crate) fn new(limits: CodingLimits, loans: Arc<Loans>, datanodes: Arc<Datanodes>) -> Self {
        let memory = Arc::new(Semaphore::new(limits.memory_bytes / CHUNK_BYTES));
        let (coding, waiting, writing) = Default::default();
        Self { limits, loans, datanodes, coding, memory, waiting, writing }
    }

    /// Returns how the cluster codes. None if it does not, or if OM cannot tell.
    pub(crate) async fn coding(&self) -> Option<WriteCoding> {
        let known = *self.coding.lock();
        if let Some((coding, _)) = known.filter(|(_, at)| at.elapsed() < CODE_TTL) {
            return coding;
        }
        let coding = self.loans.session().call(GetWriteCoding {}).await.unwrap_or(None);
        *self.coding.lock() = Some((coding, Instant::now()));
        coding
    }

    /// Whether a block waits for memory that others hold.
    pub(crate) fn is_memory_wanted(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) > 0
    }

    /// Waits for the memory of the next block of a body with `rest` more bytes. Returns None if there
    /// is none in time.
    pub(crate) async fn begin_block(&self, code: ErasureCode, rest: u64) -> Option<HeldBlock> {
        let usual = BLOCK_BYTES.next_multiple_of(u64::from(code.data()) * CHUNK_BYTES as u64);
        let capacity = if rest <= usual + LAST_BLOCK_EXTRA_BYTES { rest } else { usual };
        let piece_chunks = capacity.div_ceil(u64::from(code.data()) * CHUNK_BYTES as u64);
        let chunks = piece_chunks * u64::from(code.shards());
        let all_chunks = self.limits.memory_bytes / CHUNK_BYTES;
        if chunks > all_chunks as u64 {
            return None;
        }

        let _waiting = Counted::new(&self.waiting, 1);
        let mut acquired = pin!(self.memory.clone().acquire_many_owned(chunks as u32));
        let (begun, mut for_clients) = (Instant::now(), Duration::ZERO);
        while for_clients < CLIENTS_TIMEOUT && begun.elapsed() < MEMORY_TIMEOUT {
            if let Ok(memory) = timeout(MEMORY_CHECK, &mut acquired).await {
                let (runs, length, waited) = Default::default();
                return Some(HeldBlock { runs, length, capacity, waited, memory: memory.ok()? });
            }
            match 4 * self.writing.load(Ordering::Relaxed) < all_chunks {
                true => for_clients += MEMORY_CHECK,
                false => for_clients = Duration::ZERO,
            }
        }
        None
    }

    /// Writes the first bytes of `held` as a block, and removes them from it. That is all of them,
    /// unless the cluster's blocks are shorter. Returns None if no coded pipeline takes them. `track`
    /// learns of every id that is taken.
    pub(crate) async fn write(
        &self,
        code: ErasureCode,
        held: &mut HeldBlock,
        mut track: impl FnMut(&LentBlock),
    ) -> Option<BlockEntry> {
        let _writing = Counted::new(&self.writing, held.memory.num_permits());
        for _ in 0..CONTAINERS_TRIED_MAX {
            let lent = self.loans.take_coded(code, held.length).await?;
            track(&lent);
            let longest = lent.token.claim.length_max / CHUNK_BYTES as u64 * CHUNK_BYTES as u64;
            let length = held.length.min(longest);

            let runs = slice_runs(&held.runs, 0..length);
            let crcs = runs.iter().flat_map(|run| &run.crcs).copied().collect();
            let descriptor = Descriptor::new(lent.block, length, crcs);
            let (block, digest) = (lent.block, descriptor.digest);
            let stripe = Stripe { code, local: block.local, length };
            let pieces = platform::task::spawn_blocking(move || stripe.encode(&runs, &descriptor));

            let pieces = pieces.await.ok()?;
            let mut write = BlockWrite::start_pieces(&self.datanodes, &lent, code, pieces);
            match write.finish().await {
                WriteOutcome::Reached => {
                    held.runs = slice_runs(&held.runs, length..held.length);
                    held.length -= length;
                    metrics::bytes_coded(length);
                    return Some(BlockEntry {
                        block,
                        offset: 0,
                        length,
                        block_length: length,
                        digest,
                    });
                }
                WriteOutcome::Refused(failure) => {
                    metrics::block_rewritten("refused");
                    self.loans.note_full(write.full());
                    if failure.status != Status::NotReady {
                        self.loans.leave(block.container);
                    }
                }
                // The datanodes that failed are avoided from now on.
                WriteOutcome::Stuck(_) | WriteOutcome::Lost(_) => {
                    metrics::block_rewritten("failed")
                }
            }
        }
        None
    }
}

/// Adds an amount to a count while it lives.
struct Counted<'a>(&'a AtomicUsize, usize);

impl<'a> Counted<'a> {
    fn new(count: &'a AtomicUsize, amount: usize) -> Self {
        count.fetch_add(amount, Ordering::Relaxed);
        Self(count, amount)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Ordering::Relaxed);
    }
}

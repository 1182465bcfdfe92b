//! Reads a range of one block from its replicas or shards, with hedged requests.
//!
//! Downloads, object copies and the building of shards all use this reader. It treats a replicated
//! block as an erasure code with one data piece. *Rows* are byte offsets within a piece: with k
//! data pieces, any rows of one piece can be decoded from the same rows of k others (see `stripe`).
//!
//! # Hedged reads
//!
//! A disk that hangs returns no error, and a coded block is only as fast as its slowest piece. A
//! fixed timeout does not solve this: a long one stalls every download, and a short one doubles the
//! load just when all disks are busy. So a waiting reader checks the health of the datanodes every
//! 250 ms (see `rpc::health`). If one is slow or stalled, the reader requests the same data
//! elsewhere, keeps the first request open, and uses whichever completes first.
//!
//! For example, with a 4+2 code:
//!
//! 1. The reader requests data pieces 0 to 3 concurrently. Pieces 0, 1 and 3 arrive.
//! 2. After about a second, probes report the disk with piece 2 as stalled.
//! 3. Decoding piece 2 needs four other pieces, and three are already here, so the reader requests
//!    only parity piece 4.
//! 4. If piece 4 arrives first, the reader decodes piece 2 and cancels the stalled request.
//!
//! For each piece, it uses the first of these options that is available:
//!
//! 1. A datanode that has the piece and is neither slow nor stalled, or else k such datanodes to
//!    decode it from.
//! 2. The same, but including slow datanodes.
//! 3. All remaining datanodes, because it is unknown which stalled one will recover first.
//!
//! A request to a stalled datanode is abandoned after 2 s, or after 30 s in a *patient* read, which
//! `key_reader` makes as its last attempt.
//!
//! A read of a whole block decodes from parity on this process's own datanodes instead of fetching
//! the same amount of remote data, because decoding is cheaper than a transfer.
//!
//! # Corruption
//!
//! A datanode fails a whole request if one chunk is corrupt. If that leaves too few sources, the
//! reader retries one chunk at a time, so that replicas with corruption in different chunks still
//! add up to an intact block.
//!
//! A shard can also return bytes that match its own checksums but not those of the block. After
//! decoding, any of the inputs could be the cause. The reader then repeats the read without each
//! input in turn, then without pairs of them, and so on, for at most 64 reads.
//!
//! Invariant: every returned chunk has the CRC that the gateway computed when it wrote the block.
//! For a replica, the datanode verifies the list of CRCs against the block's digest. For a coded
//! block, that list is in the descriptor stored after each piece, and is verified here.

use std::collections::{BTreeSet, VecDeque};
use std::future::poll_fn;
use std::ops::Range;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::task::Poll;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;
use rpc::load::LoadGuard;
use rpc::service::Datanodes;
use smallvec::SmallVec;
use tokio::time::{sleep, timeout};
use wire::ids::{BlockId, LocalId};
use wire::limits::CHUNK_BYTES;
use wire::status::{Failure, Status};
use wire::storage::block::{BlockToken, ContainerLocation, ReplicaLocation};
use wire::storage::chunk::{BlockDigest, ChunkRun};
use wire::storage::datanode::ReadBlock;
use wire::storage::health::{Health, PROBE_INTERVAL, PROGRESS_TIMEOUT, STALL_TIMEOUT};

use crate::metrics;
use crate::stripe::{DESCRIPTOR_BYTES_MAX, Descriptor, Stripe, combine, slice_runs};

const CHUNK: u64 = CHUNK_BYTES as u64;
/// A sentinel row offset that identifies a request for the descriptor.
const DESCRIPTOR_START: u64 = u64::MAX;
/// Maximum number of reads in the search for the shards that have sent wrong bytes.
const SEARCH_READS_MAX: usize = 64;

/// Where the blocks of a container are read from.
#[derive(Clone)]
pub struct BlockSources {
    /// The connections to datanodes, and their health.
    pub datanodes: Arc<Datanodes>,
    /// The replicas or shards.
    pub location: Arc<ContainerLocation>,
    /// The block token that authorizes the reads.
    pub token: BlockToken,
}

impl BlockSources {
    /// Returns the id of a block as OM knows it.
    pub fn block(&self, local: LocalId) -> BlockId {
        BlockId { container: self.location.container, local }
    }

    /// Returns the id under which the datanodes store a block or its pieces.
    pub fn stored_block(&self, local: LocalId) -> BlockId {
        let coded = self.location.coded.map(|coded| coded.container);
        BlockId { container: coded.unwrap_or(self.location.container), local }
    }

    /// Returns the replicas, the healthiest first.
    pub fn by_health(&self) -> Vec<&ReplicaLocation> {
        let mut replicas: Vec<_> = self.location.replicas.iter().collect();
        replicas.sort_by_cached_key(|replica| self.health(replica));
        replicas
    }

    fn health(&self, replica: &ReplicaLocation) -> Health {
        self.datanodes.health().verdict(&replica.datanode).health
    }

    /// Records that a replica could not be read.
    pub fn note_failure(&self, replica: &ReplicaLocation, local: LocalId, failure: &Failure) {
        let (block, datanode) = (self.stored_block(local), replica.datanode.id);
        metrics::read_replica_failed();
        match failure.status {
            Status::NotFound => tracing::debug!(%block, %datanode, "a replica lacked a block"),
            _ => tracing::warn!(%block, %datanode, %failure, "a replica failed a read"),
        }
        // A bad block, a bad token or a rejection says nothing about the datanode's health.
        if matches!(failure.status, Status::Retry | Status::Unknown | Status::Internal) {
            self.datanodes.health().note_failure(&replica.datanode);
        }
    }

    /// Reads the descriptor from a shard that stores `stored_bytes` for a block.
    ///
    /// # Errors
    /// Fails if the shard cannot be read, or if its descriptor is not that of the block.
    pub async fn read_descriptor(
        &self,
        shard: &ReplicaLocation,
        local: LocalId,
        stored_bytes: u64,
    ) -> Result<Descriptor, Failure> {
        let range = chunk_start(stored_bytes.saturating_sub(DESCRIPTOR_BYTES_MAX))..stored_bytes;
        let request = self.request(local, stored_bytes, BlockDigest::default(), range);
        let tail = timeout(PROGRESS_TIMEOUT, self.fetch(shard, request)).await;
        let tail = joined(tail.map_err(|_| no_progress(shard))??);
        Descriptor::decode(self.block(local), &tail).ok_or_else(|| self.wrong_bytes(local))
    }

    fn request(
        &self,
        local: LocalId,
        block_length: u64,
        digest: BlockDigest,
        range: Range<u64>,
    ) -> ReadBlock {
        let (block, token) = (self.stored_block(local), self.token.clone());
        let (offset, length) = (range.start, range.end - range.start);
        ReadBlock { block, token, offset, length, ahead_bytes: 0, block_length, digest }
    }

    /// Returns the chunks that cover the requested range, which must start at a chunk boundary.
    async fn fetch(
        &self,
        replica: &ReplicaLocation,
        request: ReadBlock,
    ) -> Result<Vec<ChunkRun>, Failure> {
        let (mut runs, mut left) = (Vec::new(), request.length);
        let mut body = self.datanodes.get(&replica.datanode)?.read_block(request).await?;
        // The body is read to its end, so that the connection can be used again.
        while let Some(run) = body.next().await.transpose()? {
            let length = run.data.len() as u64;
            if left == 0 || length == 0 || (length < left && !length.is_multiple_of(CHUNK)) {
                return Err(Failure::new(Status::Internal, "a datanode sent the wrong range"));
            }
            left = left.saturating_sub(length);
            runs.push(run);
        }
        let early = || Failure::new(Status::Retry, "a datanode sent a truncated block");
        (left == 0).then_some(runs).ok_or_else(early)
    }

    fn wrong_bytes(&self, local: LocalId) -> Failure {
        let message = format!("block {} failed its checksum", self.block(local));
        Failure::new(Status::Corrupt, message)
    }
}

/// Returns whether a failure means that the data is corrupt or missing, rather than unreachable.
pub fn is_permanent(failure: &Failure) -> bool {
    matches!(failure.status, Status::NotFound | Status::Corrupt)
}

/// Ranks a failure by how likely a retry is to succeed; higher is more likely. An unreachable
/// datanode may return, but a corrupt block may be lost.
pub(crate) fn recoverability(failure: &Failure) -> u8 {
    match failure.status {
        Status::NotFound => 0,
        Status::Corrupt => 1,
        Status::Internal | Status::Denied | Status::Invalid => 2,
        _ => 3,
    }
}

fn no_progress(replica: &ReplicaLocation) -> Failure {
    Failure::new(Status::Retry, format!("datanode {} makes no progress", replica.datanode.id))
}

const fn chunk_start(offset: u64) -> u64 {
    offset / CHUNK * CHUNK
}

fn joined(runs: Vec<ChunkRun>) -> Bytes {
    concat(runs.into_iter().map(|run| run.data).collect())
}

/// Concatenates buffers. A single buffer is returned without copying.
pub fn concat(mut parts: Vec<Bytes>) -> Bytes {
    if parts.len() == 1 { parts.remove(0) } else { parts.concat().into() }
}

/// How a range is read.
#[derive(Debug, Clone, Copy)]
pub struct ReadOptions {
    /// The number of bytes after the range that will be read soon, as a read-ahead hint to the
    /// disk.
    pub ahead_bytes: u64,
    /// Memory limit in bytes for the inputs of decoding. One chunk per input is always allowed.
    pub decode_bytes: u64,
    /// Whether to wait 30 s instead of 2 s for stalled datanodes, and to retry those that had a
    /// transient failure.
    pub is_patient: bool,
}

/// Reads one block. Several ranges can be read concurrently.
pub struct BlockReader {
    sources: BlockSources,
    local: LocalId,
    length: u64,
    digest: BlockDigest,
    /// Indexes of the replicas in order of preference, which breaks ties in health.
    order: SmallVec<[usize; 8]>,
    descriptor: OnceLock<Descriptor>,
    /// The replicas that have failed, and why. Only a patient read asks them again.
    failures: Mutex<Vec<(usize, Failure)>>,
    /// Counts this reader in the load of its preferred replica, if there was a choice.
    _load: Option<LoadGuard>,
}

impl BlockReader {
    /// Creates a reader that takes the descriptor from a shard, and checks it against `digest`.
    pub fn new(sources: BlockSources, local: LocalId, length: u64, digest: BlockDigest) -> Self {
        let (location, datanodes) = (&sources.location, &sources.datanodes);
        let mut order: SmallVec<_> = (0..location.replicas.len()).collect();
        let mut load = None;

        // Rotate the replicas by block ID, so that readers do not all choose the same one.
        if location.coded.is_none() && order.len() > 1 {
            let id = |replica: usize| location.replicas[replica].datanode.id;
            let counter = |replica: usize| datanodes.read_loads.of(id(replica));
            order.rotate_left((local.0 % location.replicas.len() as u64) as usize);
            order.sort_by_cached_key(|at| {
                let health = sources.health(&location.replicas[*at]);
                (health, !datanodes.is_local(id(*at)), counter(*at).load(Ordering::Relaxed))
            });
            load = Some(LoadGuard::new(Arc::new([counter(order[0])]), 1));
        }
        let (descriptor, failures) = Default::default();
        Self { sources, local, length, digest, order, descriptor, failures, _load: load }
    }

    /// Creates a reader of a block whose descriptor is known.
    pub fn with_descriptor(sources: BlockSources, local: LocalId, descriptor: Descriptor) -> Self {
        let reader = Self::new(sources, local, descriptor.length, descriptor.digest);
        Self { descriptor: descriptor.into(), ..reader }
    }

    /// Whether a replica has failed this reader with a status for which `is_meant` holds.
    pub(crate) fn has_failure(&self, is_meant: impl Fn(Status) -> bool) -> bool {
        self.failures.lock().iter().any(|(_, failure)| is_meant(failure.status))
    }

    /// Whether any replica has failed this reader, or is stalled or dead.
    pub(crate) fn lacks_replica(&self) -> bool {
        let mut replicas = self.sources.location.replicas.iter();
        self.has_failure(|_| true) || replicas.any(|it| self.sources.health(it) >= Health::Stalled)
    }

    /// Whether the block is read from a replica in this process.
    pub(crate) fn is_local(&self) -> bool {
        self.stripe().is_none() && self.order.first().is_some_and(|at| self.is_local_replica(*at))
    }

    fn is_local_replica(&self, replica: usize) -> bool {
        self.sources.datanodes.is_local(self.replica(replica).datanode.id)
    }

    /// Returns the bytes `range` as a list of buffers. The range must be nonempty and inside the
    /// block.
    ///
    /// # Errors
    /// If too few replicas or shards can be read. Of their failures, returns the one for which a
    /// retry is most likely to succeed.
    pub async fn read(
        &self,
        range: Range<u64>,
        options: ReadOptions,
    ) -> Result<Vec<Bytes>, Failure> {
        let (first, end) =
            (chunk_start(range.start), range.end.next_multiple_of(CHUNK).min(self.length));
        let (mut parts, mut start, mut step, mut retries_damaged) = (Vec::new(), first, end, false);
        while start < end {
            let chunks = start..end.min(start + step);
            match self.read_chunks(&chunks, options, retries_damaged).await {
                Ok(read) => {
                    if parts.is_empty() {
                        parts = read
                    } else {
                        parts.extend(read)
                    }
                    start = chunks.end;
                }
                Err(ReadError::TooWide(rows)) => step = rows,
                // A request fails if any of its chunks is damaged.
                Err(_) if !retries_damaged && self.has_failure(|it| it == Status::Corrupt) => {
                    (step, retries_damaged) = (CHUNK, true);
                }
                Err(ReadError::Failed(failure)) => return Err(failure),
            }
        }

        let mut at = first;
        for part in &mut parts {
            let within = |offset: u64| (offset.saturating_sub(at) as usize).min(part.len());
            let wanted = within(range.start)..within(range.end);
            at += part.len() as u64;
            *part = part.slice(wanted);
        }
        parts.retain(|part| !part.is_empty());
        Ok(parts)
    }

    /// Reads whole chunks. On a CRC mismatch, searches breadth-first for the smallest set of shards
    /// to exclude.
    async fn read_chunks(
        &self,
        chunks: &Range<u64>,
        options: ReadOptions,
        retries_damaged: bool,
    ) -> Result<Vec<Bytes>, ReadError> {
        let (mut left_out, mut untried) = (Vec::new(), VecDeque::new());
        let mut suspect_parity = Vec::new();
        for attempt in 0..SEARCH_READS_MAX {
            let mut read = RangeRead::new(self, chunks.clone(), options, retries_damaged);
            read.candidates.retain(|(replica, _)| !left_out.contains(replica));
            if attempt == 0 {
                read.replaced = read.pieces_replaced_by_local_parity();
            }
            let uses_local_parity = !read.replaced.is_empty();

            match read.run().await {
                Ok(Ok(parts)) => {
                    // If all other inputs are right, the parity was wrong.
                    if left_out.is_empty() && suspect_parity.len() == 1 {
                        left_out = suspect_parity;
                    }
                    for replica in left_out {
                        self.note_failure(replica, self.sources.wrong_bytes(self.local));
                    }
                    return Ok(parts);
                }
                // Any input of a decoded chunk may be the wrong one, so retrying without optional
                // decoding shortens the search.
                Ok(Err(suspects)) if uses_local_parity => {
                    let is_parity = |it: &usize| self.piece_of(*it) >= self.data_pieces();
                    suspect_parity.extend(suspects.into_iter().filter(is_parity));
                    let block = self.sources.block(self.local);
                    tracing::warn!(%block, "checksum mismatch; retrying without local parity");
                    untried.push_back(Vec::new());
                }
                Ok(Err(suspects)) => {
                    untried.extend(suspects.iter().map(|it| [&left_out[..], &[*it]].concat()));
                }
                Err(ReadError::Failed(_)) if !left_out.is_empty() => {}
                Err(error) => return Err(error),
            }
            let Some(next) = untried.pop_front() else { break };
            left_out = next;
        }
        let hopeful = self.best_failure().filter(|failure| !is_permanent(failure));
        Err(ReadError::Failed(hopeful.unwrap_or_else(|| self.sources.wrong_bytes(self.local))))
    }

    /// Returns the replica failure for which a retry is most likely to succeed.
    fn best_failure(&self) -> Option<Failure> {
        self.failures.lock().iter().map(|(_, it)| it).max_by_key(|it| recoverability(it)).cloned()
    }

    /// Returns whole chunks of a parity piece from a shard that holds it, if a healthy one does.
    pub async fn read_parity(&self, piece: u8, rows: Range<u64>) -> Option<Bytes> {
        for &replica in self.order.iter().filter(|replica| self.piece_of(**replica) == piece) {
            let location = self.replica(replica);
            let has_failed = self.failures.lock().iter().any(|(failed, _)| *failed == replica);
            if has_failed || self.sources.health(location) >= Health::Slow {
                continue;
            }
            let read = timeout(PROGRESS_TIMEOUT, self.fetch(replica, rows.clone(), 0)).await;
            match read.unwrap_or_else(|_| Err(no_progress(location))) {
                Ok(runs) => return Some(joined(runs).slice(..(rows.end - rows.start) as usize)),
                Err(failure) => self.note_failure(replica, failure),
            }
        }
        None
    }

    /// Returns the bytes of the block that are in the same piece as the one at `offset`.
    pub(crate) fn piece_range(&self, offset: u64) -> Range<u64> {
        self.data_range(self.piece_at(offset))
    }

    fn stripe(&self) -> Option<Stripe> {
        let code = self.sources.location.coded?.code;
        Some(Stripe { code, local: self.local, length: self.length })
    }

    fn data_pieces(&self) -> u8 {
        self.stripe().map_or(1, |stripe| stripe.code.data())
    }

    fn piece_at(&self, offset: u64) -> u8 {
        self.stripe().map_or(0, |stripe| stripe.piece_at(offset))
    }

    fn data_range(&self, piece: u8) -> Range<u64> {
        self.stripe().map_or(0..self.length, |stripe| stripe.data_range(piece))
    }

    fn piece_bytes(&self, piece: u8) -> u64 {
        self.stripe().map_or(self.length, |stripe| stripe.piece_bytes(piece))
    }

    fn stored_bytes(&self, piece: u8) -> u64 {
        self.stripe().map_or(self.length, |stripe| stripe.stored_bytes(piece))
    }

    fn replica(&self, replica: usize) -> &ReplicaLocation {
        &self.sources.location.replicas[replica]
    }

    fn piece_of(&self, replica: usize) -> u8 {
        self.stripe().map_or(0, |stripe| stripe.piece_in(self.replica(replica).index))
    }

    fn lacks_descriptor(&self) -> bool {
        self.stripe().is_some() && self.descriptor.get().is_none()
    }

    async fn fetch(
        &self,
        replica: usize,
        stored: Range<u64>,
        ahead_bytes: u64,
    ) -> Result<Vec<ChunkRun>, Failure> {
        let (sources, location) = (&self.sources, self.replica(replica));
        let stored_bytes = self.stored_bytes(self.piece_of(replica));
        let request = sources.request(self.local, stored_bytes, self.digest, stored);
        sources.fetch(location, ReadBlock { ahead_bytes, ..request }).await
    }

    fn note_failure(&self, replica: usize, failure: Failure) {
        self.sources.note_failure(self.replica(replica), self.local, &failure);
        self.remember(replica, failure);
    }

    fn remember(&self, replica: usize, failure: Failure) {
        let mut failures = self.failures.lock();
        failures.retain(|(failed, _)| *failed != replica);
        failures.push((replica, failure));
    }
}

enum ReadError {
    Failed(Failure),
    /// Decoding would exceed the memory limit. Retry with at most this many bytes per read.
    TooWide(u64),
}

/// A range of offsets in a piece. It starts at a chunk boundary, and ends at one or at the end of
/// the piece.
#[derive(Clone)]
struct PieceRows {
    piece: u8,
    rows: Range<u64>,
}

impl PieceRows {
    fn chunks(&self) -> impl Iterator<Item = Self> {
        let chunk = |start: u64| start..self.rows.end.min(start + CHUNK);
        let starts = self.rows.clone().step_by(CHUNK_BYTES);
        starts.map(move |start| Self { piece: self.piece, rows: chunk(start) })
    }

    fn covers(&self, other: &Self) -> bool {
        self.piece == other.piece
            && self.rows.start <= other.rows.start
            && other.rows.end <= self.rows.end
    }
}

struct PendingFetch<'a> {
    replica: usize,
    part: PieceRows,
    has_descriptor: bool,
    response: BoxFuture<'a, Result<Vec<ChunkRun>, Failure>>,
    /// Whether its datanode has been stalled for long enough that TCP backs off.
    was_stalled: bool,
}

struct FetchedRows {
    replica: usize,
    part: PieceRows,
    runs: Vec<ChunkRun>,
}

/// The verified chunks, or the replicas that contributed to the first chunk with a wrong CRC.
type CheckedChunks = Result<Vec<Bytes>, Vec<usize>>;

/// One attempt to read a range of chunks.
struct RangeRead<'a> {
    reader: &'a BlockReader,
    options: ReadOptions,
    chunks: Range<u64>,
    /// The rows that hold them, in order.
    wanted: SmallVec<[PieceRows; 1]>,
    /// The data pieces that are decoded from local parity, even if they could be fetched.
    replaced: Vec<u8>,
    /// The replicas that may be asked, with their health.
    candidates: SmallVec<[(usize, Health); 3]>,
    pending: SmallVec<[PendingFetch<'a>; 1]>,
    fetched: SmallVec<[FetchedRows; 1]>,
    /// The replicas that reported corruption, each with the first row of the failed request. `Some`
    /// only when reading chunk by chunk, where corruption excludes a replica for just that chunk.
    damaged: Option<Vec<(usize, u64)>>,
    /// Whether requests were repeated because their datanodes had recovered.
    has_repeated: bool,
}

impl<'a> RangeRead<'a> {
    fn new(
        reader: &'a BlockReader,
        chunks: Range<u64>,
        options: ReadOptions,
        retries_damaged: bool,
    ) -> Self {
        let part = |piece| {
            let Range { start, end } = reader.data_range(piece);
            let last = (chunks.end - start).next_multiple_of(CHUNK).min(end - start);
            PieceRows { piece, rows: chunk_start(chunks.start.saturating_sub(start))..last }
        };
        let pieces = reader.piece_at(chunks.start)..=reader.piece_at(chunks.end - 1);
        let mut wanted: SmallVec<_> = pieces.map(part).collect();
        if retries_damaged {
            wanted = wanted.iter().flat_map(PieceRows::chunks).collect();
        }

        let failures = reader.failures.lock();
        let may_ask = |replica: &&usize| match failures.iter().find(|(it, _)| it == *replica) {
            Some((_, failure)) if failure.status == Status::Corrupt => retries_damaged,
            // A read of another range with the short timeout may have abandoned it.
            Some((_, failure)) => options.is_patient && !is_permanent(failure),
            None => true,
        };
        let with_health = |at: &usize| (*at, reader.sources.health(reader.replica(*at)));
        let candidates = reader.order.iter().filter(may_ask).map(with_health).collect();

        Self {
            reader,
            options,
            chunks,
            wanted,
            replaced: Vec::new(),
            candidates,
            pending: SmallVec::new(),
            fetched: SmallVec::new(),
            damaged: retries_damaged.then(Vec::new),
            has_repeated: false,
        }
    }

    async fn run(mut self) -> Result<CheckedChunks, ReadError> {
        let mut tick = pin!(sleep(PROBE_INTERVAL));
        loop {
            self.plan()?;
            let response = poll_fn(|context| {
                for (at, fetch) in self.pending.iter_mut().enumerate() {
                    if let Poll::Ready(response) = fetch.response.poll_unpin(context) {
                        return Poll::Ready(Some((at, response)));
                    }
                }
                tick.as_mut().poll(context).map(|()| None)
            });

            match response.await {
                Some((at, response)) => {
                    let fetch = self.pending.swap_remove(at);
                    let replica = fetch.replica;
                    let start =
                        if fetch.has_descriptor { DESCRIPTOR_START } else { fetch.part.rows.start };
                    if let Err(failure) = response.and_then(|runs| self.accept(fetch, runs)) {
                        self.exclude(replica, start, failure);
                    }
                    if let Some(parts) = self.assemble() {
                        return Ok(parts);
                    }
                }
                None => {
                    self.check_health();
                    tick.set(sleep(PROBE_INTERVAL));
                }
            }
        }
    }

    /// Stops asking a replica that has failed a request for the rows from `start` on.
    fn exclude(&mut self, replica: usize, start: u64, failure: Failure) {
        match &mut self.damaged {
            Some(damaged) if failure.status == Status::Corrupt => damaged.push((replica, start)),
            _ => self.candidates.retain(|(candidate, _)| *candidate != replica),
        }
        self.reader.note_failure(replica, failure);
    }

    fn is_damaged(&self, replica: usize, start: u64) -> bool {
        self.damaged.as_ref().is_some_and(|damaged| damaged.contains(&(replica, start)))
    }

    /// Returns why the block cannot be read.
    fn failure(&self) -> ReadError {
        let best = self.reader.best_failure();
        let block = self.reader.sources.block(self.reader.local);
        let too_few = || format!("too few replicas or shards of block {block} are known");
        ReadError::Failed(best.unwrap_or_else(|| Failure::new(Status::Retry, too_few())))
    }

    /// Refreshes the health of all candidates, and cancels requests that have timed out.
    fn check_health(&mut self) {
        let reader = self.reader;
        let limit = if self.options.is_patient { PROGRESS_TIMEOUT } else { 2 * STALL_TIMEOUT };

        let (mut timed_out, mut recovered) = (Vec::new(), Vec::new());
        for (replica, health) in &mut self.candidates {
            let verdict =
                reader.sources.datanodes.health().watch(&reader.replica(*replica).datanode);
            *health = verdict.health;
            for fetch in self.pending.iter_mut().filter(|fetch| fetch.replica == *replica) {
                fetch.was_stalled |= verdict.is_stalled_for(STALL_TIMEOUT);
                if verdict.is_stalled_for(limit) {
                    timed_out.push(*replica);
                } else if fetch.was_stalled && *health < Health::Stalled && !self.has_repeated {
                    recovered.push(*replica);
                }
            }
        }

        // After a network outage, a new connection is seconds faster than one in TCP backoff.
        self.has_repeated |= !recovered.is_empty();
        self.pending
            .retain(|it| !timed_out.contains(&it.replica) && !recovered.contains(&it.replica));
        for replica in timed_out {
            self.candidates.retain(|(candidate, _)| *candidate != replica);
            reader.remember(replica, no_progress(reader.replica(replica)));
        }
    }

    /// Sends the requests that are needed now. Slow or stalled datanodes are the last resort.
    fn plan(&mut self) -> Result<(), ReadError> {
        self.candidates.sort_by_key(|(_, health)| *health);
        let mut indirect = Vec::new();
        for at in 0..self.wanted.len() {
            let part = self.wanted[at].clone();
            if self.replaced.contains(&part.piece) || !self.ask(&part, Health::Failing) {
                indirect.push(part);
            }
        }
        for part in indirect {
            let is_planned = self.ask_others(&part, Health::Failing)?
                || self.ask(&part, Health::Slow)
                || self.ask_others(&part, Health::Slow)?
                // Ask all stalled ones, because any of them may recover first.
                || self.ask(&part, Health::Dead) | self.ask_others(&part, Health::Dead)?;
            if !is_planned {
                return Err(self.failure());
            }
        }

        // Requests that reach the end of a piece bring the descriptor. Otherwise it needs its own.
        let is_on_its_way = |fetch: &PendingFetch<'_>, health| {
            fetch.has_descriptor && self.candidates.contains(&(fetch.replica, health))
        };
        if self.reader.lacks_descriptor() {
            let end_of = |replica| {
                let piece = self.reader.piece_of(replica);
                let end = self.reader.piece_bytes(piece);
                PieceRows { piece, rows: chunk_start(end)..end }
            };
            let is_idle = |replica| self.pending.iter().all(|fetch| fetch.replica != replica);
            let intact =
                self.candidates.iter().filter(|it| !self.is_damaged(it.0, DESCRIPTOR_START));
            let chosen = intact.min_by_key(|(replica, health)| (*health, is_idle(*replica)));
            let &(replica, best) = chosen.ok_or_else(|| self.failure())?;
            if !self.pending.iter().any(|fetch| is_on_its_way(fetch, best)) {
                self.request(replica, end_of(replica), true);
            }
        }
        if self.pending.is_empty() { Err(self.failure()) } else { Ok(()) }
    }

    /// Returns the remote data pieces that are decoded instead of fetched, one for each healthy
    /// parity piece in this process. Decoding costs less CPU time than a transfer, and no
    /// bandwidth. This applies only to whole blocks, whose other inputs are fetched anyway.
    fn pieces_replaced_by_local_parity(&self) -> Vec<u8> {
        let (reader, data_pieces) = (self.reader, self.reader.data_pieces());
        let is_whole = self.chunks == (0..reader.length) && self.damaged.is_none();
        if reader.stripe().is_none() || !is_whole || reader.piece_bytes(0) > self.decode_rows_max()
        {
            return Vec::new();
        }

        let healthy = self.candidates.iter().filter(|(_, health)| *health == Health::Healthy);
        let local = healthy.map(|it| it.0).filter(|replica| reader.is_local_replica(*replica));
        let local: BTreeSet<u8> = local.map(|replica| reader.piece_of(replica)).collect();

        // Unavailable pieces come first, because they need parity in any case.
        let mut remote: Vec<_> =
            self.wanted.iter().filter(|part| !local.contains(&part.piece)).collect();
        remote.sort_by_key(|part| self.source_of(part, Health::Failing).is_some());
        let local_parity = local.range(data_pieces..).count();
        remote.iter().take(local_parity).map(|part| part.piece).collect()
    }

    /// Returns how many rows can be decoded in one read within the memory limit.
    fn decode_rows_max(&self) -> u64 {
        chunk_start(self.options.decode_bytes / u64::from(self.reader.data_pieces())).max(CHUNK)
    }

    /// Chooses a replica to ask for `part`. Returns `Some(None)` if no request is needed because
    /// the rows have arrived or are in flight, and `None` if no replica with them is as healthy as
    /// `worst`.
    fn source_of(&self, part: &PieceRows, worst: Health) -> Option<Option<usize>> {
        if part.rows.is_empty() || self.fetched.iter().any(|rows| rows.part.covers(part)) {
            return Some(None);
        }
        let usable = self.candidates.iter().filter(|(_, health)| *health <= worst);
        let mut holders = usable.map(|it| it.0).filter(|replica| {
            self.reader.piece_of(*replica) == part.piece
                && !self.is_damaged(*replica, part.rows.start)
        });
        let is_asked = |replica| {
            self.pending.iter().any(|fetch| fetch.replica == replica && fetch.part.covers(part))
        };
        match worst {
            Health::Dead => holders.clone().next().map(|_| holders.find(|it| !is_asked(*it))),
            _ if holders.clone().any(is_asked) => Some(None),
            _ => holders.next().map(Some),
        }
    }

    /// Requests the rows if necessary. Returns false if no replica with them is healthy enough.
    fn ask(&mut self, part: &PieceRows, worst: Health) -> bool {
        let Some(source) = self.source_of(part, worst) else { return false };
        source.into_iter().for_each(|replica| self.send(replica, part.clone()));
        true
    }

    /// Returns the same rows of all other pieces, clipped to each piece's length.
    fn other_pieces(&self, part: &PieceRows) -> Vec<PieceRows> {
        let count = self.reader.stripe().map_or(0, |stripe| stripe.code.shards());
        let same_rows = |piece| {
            let end = part.rows.end.next_multiple_of(CHUNK).min(self.reader.piece_bytes(piece));
            PieceRows { piece, rows: part.rows.start..end }
        };
        (0..count).filter(|piece| *piece != part.piece).map(same_rows).collect()
    }

    /// Like [`Self::ask`] for the rows from which `part` can be decoded.
    fn ask_others(&mut self, part: &PieceRows, worst: Health) -> Result<bool, ReadError> {
        let needed = usize::from(self.reader.data_pieces());
        let with_source = |other| Some((self.source_of(&other, worst)?, other));
        let mut inputs: Vec<_> =
            self.other_pieces(part).into_iter().filter_map(with_source).collect();
        if inputs.len() < needed {
            return Ok(false);
        }
        let rows_max = self.decode_rows_max();
        if (part.rows.end - part.rows.start).min(self.chunks.end - self.chunks.start) > rows_max {
            return Err(ReadError::TooWide(rows_max));
        }

        // Rows that were already requested are the cheapest, followed by local ones.
        inputs.sort_by_key(|(source, _)| source.map(|it| !self.reader.is_local_replica(it)));
        inputs.truncate(if worst == Health::Dead { usize::MAX } else { needed });
        for (source, other) in inputs {
            source.into_iter().for_each(|replica| self.send(replica, other.clone()));
        }
        Ok(true)
    }

    /// Requests rows, and the descriptor too if it directly follows them. In chunk-by-chunk mode it
    /// is requested separately, so that a corrupt descriptor does not fail intact rows.
    fn send(&mut self, replica: usize, part: PieceRows) {
        let has_descriptor = self.reader.lacks_descriptor()
            && part.rows.end == self.reader.piece_bytes(part.piece)
            && self.damaged.is_none();
        self.request(replica, part, has_descriptor);
    }

    fn request(&mut self, replica: usize, part: PieceRows, has_descriptor: bool) {
        let reader = self.reader;
        let end = if has_descriptor { reader.stored_bytes(part.piece) } else { part.rows.end };
        let response =
            reader.fetch(replica, part.rows.start..end, self.options.ahead_bytes).boxed();
        let was_stalled = false;
        self.pending.push(PendingFetch { replica, part, has_descriptor, response, was_stalled });
    }

    /// Keeps the rows of a response, and the descriptor if that follows them.
    fn accept(&mut self, fetch: PendingFetch<'_>, mut runs: Vec<ChunkRun>) -> Result<(), Failure> {
        let (reader, PendingFetch { replica, part, .. }) = (self.reader, fetch);
        if reader.stripe().is_none() {
            self.fetched.push(FetchedRows { replica, part, runs });
            return Ok(());
        }

        // The datanode's CRC of a short last chunk also covers the descriptor.
        let length = part.rows.end - part.rows.start;
        let tail = joined(slice_runs(&runs, chunk_start(length)..u64::MAX));
        runs = slice_runs(&runs, 0..chunk_start(length));
        let last = tail.slice(..(length % CHUNK) as usize);
        runs.extend((!last.is_empty()).then(|| ChunkRun::new(last)));

        let reaches_end = part.rows.start + chunk_start(length) + tail.len() as u64
            == reader.stored_bytes(part.piece);
        if reaches_end
            && reader.lacks_descriptor()
            && part.rows.end == reader.piece_bytes(part.piece)
        {
            let descriptor = Descriptor::decode(reader.sources.block(reader.local), &tail)
                .filter(|found| (found.length, found.digest) == (reader.length, reader.digest))
                .ok_or_else(|| reader.sources.wrong_bytes(reader.local))?;
            reader.descriptor.get_or_init(|| descriptor);
        }

        self.fetched.push(FetchedRows { replica, part, runs });
        Ok(())
    }

    /// Returns the response that has some rows.
    fn fetched_of(&self, part: &PieceRows) -> Option<&FetchedRows> {
        self.fetched.iter().find(|rows| rows.part.covers(part))
    }

    /// Returns the inputs for `part` if they have arrived: `part` itself, or the rows to decode it
    /// from. A piece that ends before these rows counts as zeros.
    fn inputs_of(&self, part: &PieceRows) -> Option<Vec<PieceRows>> {
        if self.fetched_of(part).is_some() {
            return Some(vec![part.clone()]);
        }
        let (mut inputs, needed) = (self.other_pieces(part), self.reader.data_pieces().into());
        inputs.retain(|other| other.rows.is_empty() || self.fetched_of(other).is_some());
        inputs.truncate(needed);
        (inputs.len() == needed).then_some(inputs)
    }

    /// Returns the data of `part`, decoding it from `inputs` if necessary.
    fn runs_of(&self, part: &PieceRows, inputs: &[PieceRows]) -> Vec<ChunkRun> {
        let runs_of = |input: &PieceRows| match self.fetched_of(input) {
            Some(found) if !input.rows.is_empty() => {
                let start = found.part.rows.start;
                slice_runs(&found.runs, input.rows.start - start..input.rows.end - start)
            }
            _ => Vec::new(),
        };
        if let [input] = inputs {
            return runs_of(input);
        }

        let (known, inputs): (Vec<_>, Vec<_>) =
            inputs.iter().map(|it| (it.piece, runs_of(it))).unzip();
        let length = part.rows.end - part.rows.start;
        // The metric reports degraded reads, so decoding by choice does not count.
        if !self.replaced.contains(&part.piece) || self.source_of(part, Health::Failing).is_none() {
            metrics::bytes_decoded(length);
        }
        combine(&reed_solomon::decoding_factors(&known, part.piece), &inputs, length)
    }

    /// Returns the wanted chunks, if enough has arrived.
    fn assemble(&mut self) -> Option<CheckedChunks> {
        let Some(stripe) = self.reader.stripe() else {
            return Some(Ok(self.fetched.pop()?.runs.into_iter().map(|run| run.data).collect()));
        };
        let descriptor = self.reader.descriptor.get()?;
        let inputs: Vec<_> =
            self.wanted.iter().map(|it| self.inputs_of(it)).collect::<Option<_>>()?;
        let parts = self.wanted.iter().zip(&inputs);

        let rows: Vec<_> = parts.clone().flat_map(|(part, of)| self.runs_of(part, of)).collect();
        let start = stripe.data_range(self.wanted[0].piece).start + self.wanted[0].rows.start;
        let runs = stripe.cut(&rows, self.chunks.start - start..self.chunks.end - start);

        let mut chunks = runs.iter().flat_map(|run| &run.crcs).zip(self.chunks.start / CHUNK..);
        let is_wrong =
            |(crc, number): &(&u32, u64)| descriptor.crcs.get(*number as usize) != Some(crc);
        let Some((_, wrong)) = chunks.find(is_wrong) else {
            return Some(Ok(runs.into_iter().map(|run| run.data).collect()));
        };

        // List parity first as the likely cause, because it is read least often.
        let end = ((wrong + 1) * CHUNK).min(stripe.length);
        let pieces = stripe.piece_at(wrong * CHUNK)..=stripe.piece_at(end - 1);
        let used = parts.filter(|(part, _)| pieces.contains(&part.piece)).flat_map(|(_, of)| of);
        let mut suspects = Vec::new();
        for found in
            used.rev().filter(|it| !it.rows.is_empty()).filter_map(|it| self.fetched_of(it))
        {
            suspects.extend(Some(found.replica).filter(|replica| !suspects.contains(replica)));
        }
        Some(Err(suspects))
    }
}

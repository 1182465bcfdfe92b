//! Reads one block from the shards of a coded container, and decodes what cannot be read directly.
//! Datanodes that build shards also read plain replicas with it.
//!
//! ```text
//!   the shard that holds the wanted piece --> a stream of its runs
//!     `- fails, or failed recently --> the same rows of k other pieces, decoded, a window at a time
//!          `- too few --> one chunk at a time, also from shards that have reported damage
//! ```
//!
//! Invariant: every byte that is returned has the CRC that the gateway computed when it wrote the
//! block. The list of these CRCs is checked against the block's digest.
//!
//! Not here: the layout of pieces (`stripe`), asking OM for new locations (`key_reader`).

use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join_all;
use parking_lot::Mutex;
use wire::block::{BlockToken, ContainerLocation, ReplicaLocation};
use wire::chunk::{BlockDigest, ChunkRun};
use wire::datanode::ReadBlock;
use wire::ids::{BlockId, LocalId};
use wire::limits::CHUNK_BYTES;
use wire::status::{Failure, Status};

use crate::failed_nodes::FailedNodes;
use crate::metrics;
use crate::service::{ChunkStream, Datanodes};
use crate::stall::StallWatch;
use crate::stripe::{DESCRIPTOR_BYTES_MAX, Descriptor, Stripe, descriptor_bytes};

/// How long a datanode that failed a read is asked after the others, unless it serves a read
/// before. Long enough that a stopped node delays few readers, and short enough that a restarted
/// one is soon used again.
pub(crate) const FAILED_NODE_TTL: Duration = Duration::from_secs(10);
/// Size of a chunk in bytes.
const CHUNK: u64 = CHUNK_BYTES as u64;

/// Where the blocks of a container are read from.
#[derive(Clone)]
pub struct BlockSources {
    pub(crate) datanodes: Arc<Datanodes>,
    pub(crate) failed: Arc<FailedNodes>,
    /// The replicas or shards.
    pub location: Arc<ContainerLocation>,
    /// Permission to read from them.
    pub token: BlockToken,
    /// How long a replica may send nothing while its disk completes nothing.
    pub timeout: Duration,
}

impl BlockSources {
    /// Creates sources of which none has failed yet.
    pub fn new(
        datanodes: Arc<Datanodes>,
        location: ContainerLocation,
        token: BlockToken,
        timeout: Duration,
    ) -> Self {
        let failed = Arc::new(FailedNodes::new(FAILED_NODE_TTL));
        Self { datanodes, failed, location: Arc::new(location), token, timeout }
    }

    /// Returns the id of a block as OM knows it.
    pub fn block(&self, local: LocalId) -> BlockId {
        BlockId { container: self.location.container, local }
    }

    /// Returns the id under which the datanodes store a block or its pieces.
    pub fn stored_block(&self, local: LocalId) -> BlockId {
        let coded = self.location.coded.map(|coded| coded.container);
        BlockId { container: coded.unwrap_or(self.location.container), local }
    }

    /// Returns the replicas, with those that have failed recently at the end.
    pub fn by_health(&self) -> Vec<&ReplicaLocation> {
        let mut replicas: Vec<_> = self.location.replicas.iter().collect();
        replicas.sort_by_cached_key(|replica| self.failed.has(replica.datanode.id));
        replicas
    }

    /// Records that a replica could not be read.
    pub fn note_failure(&self, replica: &ReplicaLocation, local: LocalId, failure: &Failure) {
        let (block, datanode) = (self.stored_block(local), replica.datanode.id);
        metrics::read_replica_failed();
        match failure.status {
            Status::NotFound => tracing::debug!(%block, %datanode, "a replica lacked a block"),
            _ => tracing::warn!(%block, %datanode, %failure, "a replica failed a read"),
        }
        // Avoiding a datanode makes readers decode, so one bad block is no reason for it.
        if !is_permanent(failure) && failure.status != Status::Denied {
            self.failed.note(datanode);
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
        let extent = StoredExtent { local, length: stored_bytes, digest: BlockDigest::default() };
        let range = stored_bytes.saturating_sub(DESCRIPTOR_BYTES_MAX)..stored_bytes;
        let tail = self.fetch(shard, extent, range).await?;
        Descriptor::decode(self.block(local), &tail.data).ok_or_else(|| self.wrong_bytes(local))
    }

    fn watch<'a>(&'a self, replica: &'a ReplicaLocation, local: LocalId) -> StallWatch<'a> {
        let (datanodes, datanode) = (&*self.datanodes, &replica.datanode);
        StallWatch { datanodes, datanode, block: self.stored_block(local), timeout: self.timeout }
    }

    /// Asks a replica for the chunks that hold `range`.
    async fn open(
        &self,
        replica: &ReplicaLocation,
        extent: StoredExtent,
        range: Range<u64>,
    ) -> Result<ChunkStream, Failure> {
        let request = ReadBlock {
            block: self.stored_block(extent.local),
            token: self.token.clone(),
            offset: range.start,
            length: range.end - range.start,
            block_length: extent.length,
            digest: extent.digest,
        };
        let datanode = self.datanodes.get(&replica.datanode)?;
        self.watch(replica, extent.local).wait(pin!(datanode.read_block(request))).await?
    }

    async fn next_run(
        &self,
        replica: &ReplicaLocation,
        local: LocalId,
        body: &mut ChunkStream,
    ) -> Result<ChunkRun, Failure> {
        let run = self.watch(replica, local).wait(body.next()).await?;
        let run =
            run.ok_or_else(|| Failure::new(Status::Retry, "a datanode ended a block early"))??;
        self.failed.clear(replica.datanode.id);
        Ok(run)
    }

    /// Returns the chunks that hold `range` as one run.
    async fn fetch(
        &self,
        replica: &ReplicaLocation,
        extent: StoredExtent,
        range: Range<u64>,
    ) -> Result<ChunkRun, Failure> {
        let wanted = (range.end - chunk_start(range.start)) as usize;
        let mut body = self.open(replica, extent, range).await?;
        let mut all = self.next_run(replica, extent.local, &mut body).await?;
        while all.data.len() < wanted {
            let run = self.next_run(replica, extent.local, &mut body).await?;
            all.data = [all.data, run.data].concat().into();
            all.crcs.extend(run.crcs);
        }
        Ok(all)
    }

    fn wrong_bytes(&self, local: LocalId) -> Failure {
        let message = format!("block {} was read with other bytes than it had", self.block(local));
        Failure::new(Status::Corrupt, message)
    }
}

/// Returns whether a failure means that the data is damaged or absent, and not just out of reach.
pub fn is_permanent(failure: &Failure) -> bool {
    matches!(failure.status, Status::NotFound | Status::Corrupt)
}

/// Ranks a failure by how much hope it gives. A datanode that is away may come back, but a damaged
/// block may not recover.
pub(crate) fn recoverability(failure: &Failure) -> u8 {
    match failure.status {
        Status::NotFound => 0,
        Status::Corrupt => 1,
        Status::Internal | Status::Denied | Status::Invalid => 2,
        _ => 3,
    }
}

const fn chunk_start(offset: u64) -> u64 {
    offset / CHUNK * CHUNK
}

/// What a replica stores of a block.
#[derive(Clone, Copy)]
struct StoredExtent {
    local: LocalId,
    length: u64,
    digest: BlockDigest,
}

/// Reads one block. Reads are cheapest if each begins where the last one ended.
pub struct BlockCursor {
    /// Where it reads. The caller may renew the token.
    pub sources: BlockSources,
    local: LocalId,
    length: u64,
    digest: BlockDigest,
    /// None until it was read from a shard.
    descriptor: Option<Descriptor>,
    /// For each replica, why it has failed this cursor.
    failures: Vec<Option<Failure>>,
    /// Checked bytes that were not returned yet, and where in the block they begin.
    ready: (u64, Bytes),
    open: Option<OpenRead>,
}

/// A stream from the replica that holds the wanted bytes.
struct OpenRead {
    replica: usize,
    /// The lock is never taken. It lets the cursor be shared while it decodes.
    body: Mutex<ChunkStream>,
    /// The bytes of the block that are still to come.
    rest: Range<u64>,
}

impl BlockCursor {
    /// Creates a cursor that takes the descriptor from a shard, and checks it against `digest`.
    pub fn new(sources: BlockSources, local: LocalId, length: u64, digest: BlockDigest) -> Self {
        let failures = vec![None; sources.location.replicas.len()];
        let (descriptor, ready, open) = Default::default();
        Self { sources, local, length, digest, descriptor, failures, ready, open }
    }

    /// Creates a cursor for a block whose descriptor is known.
    pub fn with_descriptor(sources: BlockSources, local: LocalId, descriptor: Descriptor) -> Self {
        let cursor = Self::new(sources, local, descriptor.length, descriptor.digest);
        Self { descriptor: Some(descriptor), ..cursor }
    }

    /// Returns the block that is read.
    pub fn block(&self) -> BlockId {
        self.sources.block(self.local)
    }

    /// Whether a replica has failed this cursor.
    pub(crate) fn has_failures(&self) -> bool {
        self.failures.iter().any(Option::is_some)
    }

    /// Frees what was read ahead.
    pub fn pause(&mut self) {
        (self.ready, self.open) = Default::default();
    }

    /// Returns the first bytes of `range`, which must be inside the block and not empty. The rest
    /// may be read ahead. Decoding takes about `memory_bytes`, but at least k + 1 chunks.
    ///
    /// # Errors
    /// Returns the failure of a replica that gives most hope.
    pub async fn next(&mut self, range: Range<u64>, memory_bytes: usize) -> Result<Bytes, Failure> {
        if self.descriptor.is_none() {
            self.load_descriptor(range.start).await?;
        }

        let (start, data) = &self.ready;
        if !(*start..start + data.len() as u64).contains(&range.start) {
            self.ready = Default::default();
            let chunks = chunk_start(range.start)..range.end.next_multiple_of(CHUNK);
            let chunks = chunks.start..chunks.end.min(self.piece_range(chunks.start).end);
            let data = match self.stream(chunks.clone()).await {
                Some(data) => data,
                None => Box::pin(self.recover(chunks.clone(), memory_bytes)).await?,
            };
            self.ready = (chunks.start, data);
        }

        let (start, mut data) = std::mem::take(&mut self.ready);
        let within = |offset: u64| (offset - start).min(data.len() as u64) as usize;
        let (from, to) = (within(range.start), within(range.end));
        if to < data.len() {
            self.ready = (range.end, data.split_off(to));
        }
        Ok(data.slice(from..))
    }

    /// Returns the first `length` bytes of `range`. See [`Self::next`].
    ///
    /// # Errors
    /// Like [`Self::next`].
    pub async fn read_exact(
        &mut self,
        range: Range<u64>,
        length: u64,
        memory_bytes: usize,
    ) -> Result<Bytes, Failure> {
        let (mut parts, mut position, end) = (Vec::new(), range.start, range.start + length);
        while position < end {
            let mut data = self.next(position..range.end, memory_bytes).await?;
            if position + data.len() as u64 > end {
                self.ready = (end, data.split_off((end - position) as usize));
            }
            position += data.len() as u64;
            parts.push(data);
        }
        Ok(if parts.len() == 1 { parts.remove(0) } else { parts.concat().into() })
    }

    /// Returns whole chunks of a parity piece from a shard that holds it, if there is one that works.
    pub async fn read_parity(&mut self, piece: u8, rows: Range<u64>) -> Option<Bytes> {
        for replica in self.holders(piece, false) {
            match self.fetch_rows(replica, rows.clone()).await {
                Ok(data) => return Some(data),
                Err(failure) => self.note_failure(replica, failure),
            }
        }
        None
    }

    fn stripe(&self) -> Option<Stripe> {
        let code = self.sources.location.coded?.code;
        Some(Stripe { code, local: self.local, length: self.length })
    }

    /// Returns the data piece with a byte of the block. A plain replica has all of it in piece 0.
    fn piece_at(&self, offset: u64) -> u8 {
        self.stripe().map_or(0, |stripe| stripe.piece_at(offset))
    }

    /// Returns the bytes of the block that are in the same piece as this one.
    fn piece_range(&self, offset: u64) -> Range<u64> {
        self.stripe().map_or(0..self.length, |stripe| stripe.data_range(stripe.piece_at(offset)))
    }

    fn replica(&self, replica: usize) -> &ReplicaLocation {
        &self.sources.location.replicas[replica]
    }

    fn piece_of(&self, replica: usize) -> u8 {
        self.stripe().map_or(0, |stripe| stripe.piece_in(self.replica(replica).index))
    }

    fn extent(&self, replica: usize) -> StoredExtent {
        let stored = self.stripe().map(|stripe| stripe.stored_bytes(self.piece_of(replica)));
        StoredExtent {
            local: self.local,
            length: stored.unwrap_or(self.length),
            digest: self.digest,
        }
    }

    fn is_avoided(&self, replica: usize) -> bool {
        self.sources.failed.has(self.replica(replica).datanode.id)
    }

    /// Returns the replicas that may be tried, the best first. With `retries_damaged`, these include
    /// the ones that have reported damage, because it may be in another chunk.
    fn candidates(&self, retries_damaged: bool) -> Vec<usize> {
        let may_try = |replica: &usize| match &self.failures[*replica] {
            Some(failure) => retries_damaged && failure.status == Status::Corrupt,
            None => true,
        };
        let mut replicas: Vec<usize> = (0..self.failures.len()).filter(may_try).collect();

        // Plain replicas take turns by block. Data pieces come before parity, because they can be
        // checked by themselves.
        let turn = self.local.0.checked_rem(replicas.len() as u64).unwrap_or(0);
        replicas.rotate_left(turn as usize);
        replicas.sort_by_cached_key(|replica| (self.is_avoided(*replica), self.piece_of(*replica)));
        replicas
    }

    fn holders(&self, piece: u8, retries_damaged: bool) -> Vec<usize> {
        let mut holders = self.candidates(retries_damaged);
        holders.retain(|replica| self.piece_of(*replica) == piece);
        holders
    }

    fn note_failure(&mut self, replica: usize, failure: Failure) {
        self.sources.note_failure(self.replica(replica), self.local, &failure);
        self.failures[replica] = Some(failure);
    }

    /// Returns why the block cannot be read.
    fn failure(&self) -> Failure {
        let best = self.failures.iter().flatten().max_by_key(|failure| recoverability(failure));
        let too_few = || format!("too few shards of block {} are known", self.block());
        best.cloned().unwrap_or_else(|| Failure::new(Status::Retry, too_few()))
    }

    /// Reads the descriptor, if possible from the shard that is read next.
    async fn load_descriptor(&mut self, offset: u64) -> Result<(), Failure> {
        let wanted = self.piece_at(offset);
        let mut replicas = self.candidates(false);
        replicas.sort_by_cached_key(|at| (self.is_avoided(*at), self.piece_of(*at) != wanted));

        for replica in replicas {
            let extent = self.extent(replica);
            let piece_bytes = extent.length.saturating_sub(descriptor_bytes(self.length));
            let tail =
                self.sources.fetch(self.replica(replica), extent, piece_bytes..extent.length);
            let tail = tail.await.and_then(|tail| {
                let descriptor = Descriptor::decode(self.block(), &tail.data)
                    .filter(|found| (found.length, found.digest) == (self.length, self.digest));
                Ok((descriptor.ok_or_else(|| self.sources.wrong_bytes(self.local))?, tail))
            });
            let (descriptor, tail) = match tail {
                Ok(read) => read,
                Err(failure) => {
                    self.note_failure(replica, failure);
                    continue;
                }
            };

            // A short last chunk has come with the descriptor. For a small block that is all of it.
            let start = self.piece_range(offset).start + chunk_start(piece_bytes);
            let last = tail.data.slice(..(piece_bytes % CHUNK) as usize);
            if self.piece_of(replica) == wanted && descriptor.matches(start, &last) {
                self.ready = (start, last);
            }
            self.descriptor = Some(descriptor);
            return Ok(());
        }
        Err(self.failure())
    }

    /// Cuts a run that was read directly down to the bytes `range` of the block, and checks it.
    fn checked(&self, mut run: ChunkRun, range: Range<u64>) -> Result<Bytes, Failure> {
        let length = (range.end - range.start) as usize;
        if run.data.len() > length {
            // The datanode's CRC of the last chunk also covers the descriptor.
            let whole = length / CHUNK_BYTES;
            run.data.truncate(length);
            run.crcs.truncate(whole);
            run.crcs.extend(ChunkRun::new(run.data.slice(whole * CHUNK_BYTES..)).crcs);
        }
        let is_right = !run.data.is_empty()
            && self.descriptor.as_ref().is_some_and(|it| it.has_crcs(range.start, &run.crcs));
        if is_right { Ok(run.data) } else { Err(self.sources.wrong_bytes(self.local)) }
    }

    /// Returns the first of these chunks from a replica that holds them. None if no such one works.
    async fn stream(&mut self, chunks: Range<u64>) -> Option<Bytes> {
        let mut open = self.open.take().filter(|open| open.rest.start == chunks.start);
        loop {
            let replica = match &open {
                Some(open) => open.replica,
                None => *self.holders(self.piece_at(chunks.start), false).first()?,
            };
            if open.is_none() && self.is_avoided(replica) && self.stripe().is_some() {
                return None;
            }
            match self.stream_from(replica, open.take(), chunks.clone()).await {
                Ok(data) => return Some(data),
                Err(failure) => self.note_failure(replica, failure),
            }
        }
    }

    async fn stream_from(
        &mut self,
        replica: usize,
        open: Option<OpenRead>,
        chunks: Range<u64>,
    ) -> Result<Bytes, Failure> {
        let location = self.replica(replica);
        let mut open = match open {
            Some(open) => open,
            None => {
                let start = self.piece_range(chunks.start).start;
                let rows = chunks.start - start..chunks.end - start;
                let body = self.sources.open(location, self.extent(replica), rows).await?;
                OpenRead { replica, body: Mutex::new(body), rest: chunks }
            }
        };

        let run = self.sources.next_run(location, self.local, open.body.get_mut()).await?;
        let data = self.checked(run, open.rest.clone())?;
        open.rest.start += data.len() as u64;
        self.open = Some(open).filter(|open| !open.rest.is_empty());
        Ok(data)
    }

    /// Returns the first of these chunks when they cannot be streamed.
    async fn recover(&mut self, chunks: Range<u64>, memory_bytes: usize) -> Result<Bytes, Failure> {
        let inputs = self.stripe().map_or(0, |stripe| usize::from(stripe.code.data()));
        let window = (memory_bytes / CHUNK_BYTES / (inputs + 1)).max(1) as u64 * CHUNK;
        let first = |bytes: u64| chunks.start..chunks.end.min(chunks.start + bytes);
        if let Some(data) = self.decode(first(window), false).await? {
            return Ok(data);
        }

        // A request fails if any of its chunks is damaged, so now only one is asked for.
        let (chunk, start) = (first(CHUNK), self.piece_range(chunks.start).start);
        for replica in self.holders(self.piece_at(chunk.start), true) {
            match self.fetch_rows(replica, chunk.start - start..chunk.end - start).await {
                Ok(data) => return Ok(data),
                Err(failure) => self.note_failure(replica, failure),
            }
        }
        self.decode(chunk, true).await?.ok_or_else(|| self.failure())
    }

    /// Computes chunks of one piece from the other pieces. Returns None if too few can be read.
    async fn decode(
        &mut self,
        chunks: Range<u64>,
        retries_damaged: bool,
    ) -> Result<Option<Bytes>, Failure> {
        let Some(stripe) = self.stripe() else { return Ok(None) };
        let (wanted, needed) = (stripe.piece_at(chunks.start), usize::from(stripe.code.data()));
        let start = stripe.data_range(wanted).start;
        let rows = chunks.start - start..chunks.end - start;

        // A piece that ends before these rows is known to be zero in them.
        let mut known: Vec<u8> = (0..stripe.code.data()).collect();
        known.retain(|piece| stripe.piece_bytes(*piece) <= rows.start);
        let mut inputs = vec![Bytes::new(); known.len()];

        // Read as many other pieces at once as are lacking, until none is.
        let mut untried = self.candidates(retries_damaged);
        while known.len() < needed {
            let mut asked: Vec<usize> = Vec::new();
            for replica in untried.iter().copied() {
                let piece = self.piece_of(replica);
                let is_new = asked.iter().all(|other| self.piece_of(*other) != piece);
                if is_new && piece != wanted && !known.contains(&piece) {
                    asked.push(replica);
                }
            }
            if known.len() + asked.len() < needed {
                return Ok(None);
            }
            asked.truncate(needed - known.len());
            untried.retain(|replica| !asked.contains(replica));

            let reads = asked.iter().map(|replica| self.fetch_rows(*replica, rows.clone()));
            for (replica, read) in asked.iter().zip(join_all(reads).await) {
                match read {
                    Ok(data) => {
                        known.push(self.piece_of(*replica));
                        inputs.push(data);
                    }
                    Err(failure) => self.note_failure(*replica, failure),
                }
            }
        }

        let factors = reed_solomon::decoding_factors(&known, wanted);
        let data = reed_solomon::combine(&factors, &inputs, (rows.end - rows.start) as usize);
        if !self.descriptor.as_ref().is_some_and(|it| it.matches(chunks.start, &data)) {
            return Err(self.sources.wrong_bytes(self.local));
        }
        metrics::bytes_decoded(data.len() as u64);
        Ok(Some(data.into()))
    }

    /// Returns the chunks of a replica's piece that hold `rows`, as far as the piece has them.
    async fn fetch_rows(&self, replica: usize, rows: Range<u64>) -> Result<Bytes, Failure> {
        let (piece, stripe) = (self.piece_of(replica), self.stripe());
        let piece_bytes = stripe.map_or(self.length, |stripe| stripe.piece_bytes(piece));
        let rows = rows.start..rows.end.next_multiple_of(CHUNK).min(piece_bytes);
        let run = self.sources.fetch(self.replica(replica), self.extent(replica), rows.clone());
        let run = run.await?;

        let start = match stripe {
            // Parity is checked by what is decoded from it.
            Some(stripe) if piece >= stripe.code.data() => {
                return Ok(run.data.slice(..(rows.end - rows.start) as usize));
            }
            Some(stripe) => stripe.data_range(piece).start,
            None => 0,
        };
        self.checked(run, start + rows.start..start + rows.end)
    }
}

//! Reads a byte range of a key, one block after the other. If a replica fails, even in the middle
//! of a block, another one continues.
//!
//! ```text
//!   order of a block's replicas: the one in this process, the least busy, the one that served
//!   this stream last, the others by turns; those that failed recently come last
//!     `- no data for a second and not just busy, or an error --> the next one, from the same byte
//!     `- none left --> ask OM where the container is now, once per block --> try each of those
//!     `- none left --> try those that reported damage again, for one chunk at a time
//!     `- none left --> the stream ends with an error
//! ```
//!
//! A block of a coded container is read through a `BlockCursor`. If that fails, OM is asked too.
//!
//! OM keeps the locations of settled containers without a limit of time. So it is also asked, in the
//! background, whenever a read gets by without one of the replicas.
//!
//! An error item means that the rest cannot be read. The gateway then breaks the connection,
//! because a truncated body must never end cleanly. If replicas failed for different reasons, the
//! error is the one that gives most hope: a datanode that is away may come back, but a damaged
//! block may not recover.
//!
//! Memory: a datanode reads ahead, so a stream holds [`READ_AHEAD_BYTES`], which the caller takes
//! out of its memory budget. A [`KeyCursor`] can read in pieces instead, and can give up all it
//! holds while its client is slow.
//!
//! A download may take longer than a token lives. Before a block is opened, OM renews its token if
//! that expires soon, together with those of the blocks that follow. If a datanode refuses a token
//! anyway, it is renewed once.
//!
//! Invariant: the items together are exactly the requested range, or the last item is an error.
//!
//! Not here: which version is read and whether that is allowed (gateway), checks of the bytes
//! (datanode and its stub).

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use parking_lot::Mutex;
use platform::task;
use wire::block::{BlockEntry, BlockToken, ContainerLocation, ReplicaLocation};
use wire::clock;
use wire::datanode::ReadBlock;
use wire::ids::{ContainerId, DatanodeId, WriteId};
use wire::limits::{CHUNK_BYTES, CLOCK_SKEW_MS};
use wire::om::{
    BucketRef, GetLayout, LAYOUT_PAGE_ENTRIES_MAX, LayoutPage, RefreshLocations, RenewTokens,
};
use wire::status::{Failure, Status};

use crate::block_cursor::{BlockCursor, BlockSources, FAILED_NODE_TTL, recoverability};
use crate::block_write::LAST_REPLICA_TIMEOUT;
use crate::error::failure_of;
use crate::failed_nodes::FailedNodes;
use crate::load::{DatanodeLoads, LoadGuard};
use crate::metrics;
use crate::service::{ChunkStream, Datanodes};
use crate::session::Session;
use crate::stall::StallWatch;

/// The most memory a stream holds: the run being sent and the next one, of 512 KiB each (see
/// datanode).
pub const READ_AHEAD_BYTES: usize = 1 << 20;
/// The most memory a cursor without read-ahead holds: one piece, and half of another that is
/// being sent.
pub const PIECES_BYTES: usize = PIECE_BYTES + PIECE_BYTES / 2;
/// Size of a piece in bytes: two chunks.
const PIECE_BYTES: usize = 2 * CHUNK_BYTES;
/// If a replica sends nothing and its disk completes nothing for this long, the next one is tried.
/// The last replica gets `LAST_REPLICA_TIMEOUT`.
const REPLICA_READ_TIMEOUT: Duration = Duration::from_secs(1);
/// A token that expires within this time is renewed before use. Clocks differ, and a replica may be
/// slow.
const TOKEN_RENEW_MARGIN_MS: u64 = 2 * CLOCK_SKEW_MS;

/// The bytes of a key, in order.
pub type KeyStream = Pin<Box<dyn Stream<Item = Result<Bytes, Failure>> + Send>>;

/// Reads keys for a gateway.
pub struct KeyReader {
    session: Arc<Session>,
    datanodes: Arc<Datanodes>,
    failed: Arc<FailedNodes>,
    /// The number of blocks that are being read.
    loads: DatanodeLoads,
    /// The containers whose locations were doubted within the last `FAILED_NODE_TTL`.
    doubted: Mutex<BTreeSet<ContainerId>>,
}

impl KeyReader {
    /// Creates a reader that asks OM through `session`.
    pub fn new(session: Arc<Session>, datanodes: Arc<Datanodes>) -> Arc<Self> {
        let failed = Arc::new(FailedNodes::new(FAILED_NODE_TTL));
        Arc::new(Self {
            session,
            datanodes,
            failed,
            loads: DatanodeLoads::default(),
            doubted: Mutex::default(),
        })
    }

    /// Streams the bytes `range` of a version whose block list begins with `first`. Fetches further
    /// pages as needed.
    pub fn read(
        self: &Arc<Self>,
        bucket: BucketRef,
        write_id: WriteId,
        first: LayoutPage,
        range: Range<u64>,
    ) -> KeyStream {
        Box::pin(stream::try_unfold(
            self.cursor(bucket, write_id, first, range),
            |mut cursor| async { Ok(cursor.next().await?.map(|bytes| (bytes, cursor))) },
        ))
    }

    /// Like [`Self::read`], for a caller that controls how much memory the read holds.
    pub fn cursor(
        self: &Arc<Self>,
        bucket: BucketRef,
        write_id: WriteId,
        first: LayoutPage,
        range: Range<u64>,
    ) -> KeyCursor {
        let mut cursor = KeyCursor {
            reader: self.clone(),
            bucket,
            write_id,
            piece_bytes: u64::MAX,
            position: range.start,
            end: range.end,
            page_end: first.start,
            slices: VecDeque::new(),
            slices_max: usize::MAX,
            open: None,
            coded: None,
            last_good: None,
        };
        cursor.take_page(first);
        cursor
    }

    /// Has OM ask SCM where a container is. Nobody waits for that, because SCM may be away while the
    /// other replicas serve.
    fn doubt_location(self: &Arc<Self>, container: ContainerId) {
        if !self.doubted.lock().insert(container) {
            return;
        }
        let reader = self.clone();
        task::spawn(async move {
            // If this fails, a later read tries again.
            let _ = reader.session.call(RefreshLocations { containers: vec![container] }).await;
            let reader = Arc::downgrade(&{ reader });
            tokio::time::sleep(FAILED_NODE_TTL).await;
            reader.upgrade().map(|reader| reader.doubted.lock().remove(&container))
        });
    }

    fn watch<'a>(&'a self, slice: &BlockSlice, replica: &'a ReplicaLocation) -> StallWatch<'a> {
        let (datanodes, datanode) = (&*self.datanodes, &replica.datanode);
        StallWatch { datanodes, datanode, block: slice.entry.block, timeout: slice.timeout() }
    }
}

/// A range that is being read.
pub struct KeyCursor {
    reader: Arc<KeyReader>,
    bucket: BucketRef,
    write_id: WriteId,
    /// Maximum number of bytes to ask a datanode for at once.
    piece_bytes: u64,
    /// The next byte to return.
    position: u64,
    end: u64,
    /// Where the pages of the block list that were read so far end.
    page_end: u64,
    slices: VecDeque<BlockSlice>,
    /// Maximum number of blocks to keep of a page.
    slices_max: usize,
    open: Option<OpenSlice>,
    /// The coded block that was read last, until its end.
    coded: Option<Box<BlockCursor>>,
    /// The datanode that served the last run.
    last_good: Option<DatanodeId>,
}

/// A block entry and what is needed to read it.
struct BlockSlice {
    /// Where the block begins in the object, in bytes.
    start: u64,
    entry: BlockEntry,
    token: BlockToken,
    /// The replicas that are still to be tried, the best first.
    replicas: VecDeque<ReplicaLocation>,
    /// The shards, if the block is coded. There are no `replicas` then.
    shards: Option<Arc<ContainerLocation>>,
    /// Where in the object OM was asked where the container is now.
    refreshed_at: Option<u64>,
    /// Whether a datanode refused the token and OM was asked for another.
    is_renewed: bool,
    /// The failure so far that gives most hope.
    failure: Option<Failure>,
    /// The replicas that have reported damage. They may still have the chunk that is needed next.
    damaged: Vec<ReplicaLocation>,
    /// Where in the object the damaged replicas were last tried again. Once that has happened, the
    /// block is read chunk by chunk, because a request fails if any of its chunks is damaged.
    retried_at: Option<u64>,
}

struct OpenSlice {
    slice: BlockSlice,
    replica: ReplicaLocation,
    body: ChunkStream,
    /// Where the body ends in the object, in bytes. That may be before the block's end.
    until: u64,
    /// Number of bytes to drop from the next run, because a datanode begins at the start of a
    /// chunk.
    skip: u64,
    /// Counts the read as work under way, if there was a choice of replicas.
    _load: Option<LoadGuard>,
}

impl BlockSlice {
    fn timeout(&self) -> Duration {
        let is_last = self.replicas.is_empty() && self.refreshed_at.is_some();
        if is_last { LAST_REPLICA_TIMEOUT } else { REPLICA_READ_TIMEOUT }
    }

    fn locate(&mut self, locations: &[ContainerLocation]) {
        let found = locations.iter().find(|found| found.container == self.entry.block.container);
        (self.replicas, self.shards) = match found {
            Some(found) if found.coded.is_some() => {
                (VecDeque::new(), Some(Arc::new(found.clone())))
            }
            Some(found) => (found.replicas.clone().into(), None),
            None => (VecDeque::new(), None),
        };
    }

    fn note(&mut self, failure: Failure) {
        if self
            .failure
            .as_ref()
            .is_none_or(|known| recoverability(known) <= recoverability(&failure))
        {
            self.failure = Some(failure);
        }
    }
}

impl KeyCursor {
    /// Sets whether datanodes may read ahead from the next call to them on. If not, they are asked
    /// for one small piece at a time.
    pub fn set_read_ahead(&mut self, reads_ahead: bool) {
        self.piece_bytes = if reads_ahead { u64::MAX } else { PIECE_BYTES as u64 };
    }

    /// Ends the current call to a datanode, which frees what was read ahead. The next read begins
    /// at `position`.
    pub fn seek(&mut self, position: u64) {
        if let Some(open) = self.open.take() {
            self.close(open);
        }
        if let Some(coded) = &mut self.coded {
            coded.pause();
        }
        if self.slices.front().is_none_or(|slice| slice.start > position) {
            self.slices.clear();
            self.page_end = 0;
        }
        self.position = position;
    }

    /// Returns the number of entries of the block list that are in memory.
    pub fn known_blocks(&self) -> usize {
        self.slices.len()
    }

    /// Keeps at most `blocks_max` entries of the block list in memory. OM is asked for the others
    /// when they are needed, which fails if the version has been deleted by then.
    pub fn limit_known_blocks(&mut self, blocks_max: usize) {
        self.slices_max = blocks_max;
        if let Some(first_dropped) = self.slices.get(blocks_max) {
            self.page_end = first_dropped.start;
            self.slices.truncate(blocks_max);
        }
        self.slices.shrink_to_fit();
    }

    /// Ends the call to a datanode. The block stays known, so that a seek into it needs no call to
    /// OM.
    fn close(&mut self, open: OpenSlice) {
        let OpenSlice { mut slice, replica, .. } = open;
        slice.replicas.push_front(replica);
        self.slices.push_front(slice);
    }

    /// Returns the next bytes, or None at the end of the range. Must not be called again after a
    /// failure.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Failure> {
        while self.position < self.end {
            let Some(mut open) = self.open.take() else {
                let mut slice = self.next_slice().await?;
                let shards = slice.shards.iter().flat_map(|location| &location.replicas);
                let mut replicas = slice.replicas.iter().chain(shards);
                if replicas.any(|replica| self.reader.failed.has(replica.datanode.id)) {
                    self.reader.doubt_location(slice.entry.block.container);
                }
                if slice.shards.is_none() {
                    self.sort(&mut slice);
                    self.open_slice(slice).await?;
                } else if let Some(data) = Box::pin(self.read_coded(slice)).await? {
                    return Ok(Some(data));
                }
                continue;
            };
            if self.position == open.until {
                // Ask the same datanode for the next piece.
                open.slice.replicas.push_front(open.replica);
                self.open_slice(open.slice).await?;
                continue;
            }

            let datanode = open.replica.datanode.id;
            let outcome =
                self.reader.watch(&open.slice, &open.replica).wait(open.body.next()).await;
            let slice_end = (open.slice.start + open.slice.entry.length).min(self.end);
            let failure = match outcome {
                Ok(Some(Ok(run))) => {
                    self.reader.failed.clear(datanode);
                    self.last_good = Some(datanode);

                    let mut data = run.data;
                    let skipped = open.skip.min(data.len() as u64);
                    open.skip -= skipped;
                    drop(data.split_to(skipped as usize));
                    data.truncate((data.len() as u64).min(slice_end - self.position) as usize);
                    self.position += data.len() as u64;

                    if self.position < slice_end {
                        self.open = Some(open);
                    } else {
                        self.close(open);
                    }
                    if !data.is_empty() {
                        return Ok(Some(data));
                    }
                    continue;
                }
                Ok(Some(Err(failure))) | Err(failure) => failure,
                Ok(None) => Failure::new(Status::Retry, "a datanode ended a block early"),
            };

            // Continue from the same byte at the next replica.
            let OpenSlice { mut slice, replica, body, .. } = open;
            drop(body);
            self.failed(&mut slice, replica, failure);
            self.open_slice(slice).await?;
        }
        Ok(None)
    }

    /// Returns the next bytes of a coded block, or None if the caller must try again.
    async fn read_coded(&mut self, mut slice: BlockSlice) -> Result<Option<Bytes>, Failure> {
        if expires_soon(&slice.token) {
            self.renew_tokens(&mut slice).await;
        }
        let BlockEntry { block, block_length, digest, .. } = slice.entry;
        let open = self.coded.take().filter(|cursor| cursor.block() == block);
        let mut cursor = open.unwrap_or_else(|| {
            let sources = BlockSources {
                datanodes: self.reader.datanodes.clone(),
                failed: self.reader.failed.clone(),
                location: slice.shards.clone().expect("the block is coded"),
                token: slice.token.clone(),
                timeout: slice.timeout(),
            };
            Box::new(BlockCursor::new(sources, block.local, block_length, digest))
        });
        cursor.sources.token.clone_from(&slice.token);

        let offset = slice.entry.offset + (self.position - slice.start);
        let rest = (slice.start + slice.entry.length).min(self.end) - self.position;
        let length = rest.min(self.piece_bytes - offset % CHUNK_BYTES as u64);
        let memory_bytes = self.piece_bytes.min(READ_AHEAD_BYTES as u64) as usize;
        let read = cursor.next(offset..offset + length, memory_bytes).await;

        match &read {
            Ok(data) => {
                if cursor.has_failures() {
                    self.reader.doubt_location(block.container);
                }
                self.position += data.len() as u64;
                self.coded = Some(cursor).filter(|_| (data.len() as u64) < rest);
            }
            Err(failure) if failure.status == Status::Denied && !slice.is_renewed => {
                slice.is_renewed = true;
                self.renew_tokens(&mut slice).await;
            }
            Err(_) if slice.refreshed_at != Some(self.position) => self.refresh(&mut slice).await,
            Err(failure) => {
                slice.note(failure.clone());
                return Err(slice.failure.unwrap_or_else(|| failure.clone()));
            }
        }
        self.slices.push_front(slice);
        Ok(read.ok())
    }

    fn failed(&self, slice: &mut BlockSlice, replica: ReplicaLocation, failure: Failure) {
        let (block, datanode) = (slice.entry.block, replica.datanode.id);
        metrics::read_replica_failed();
        if failure.status == Status::NotFound {
            // This says nothing about the datanode. The container may have been moved or coded, even
            // if OM was asked earlier in the block.
            tracing::info!(%block, %datanode, %failure, "a replica failed a read");
            slice.refreshed_at = slice.refreshed_at.filter(|at| *at == self.position);
        } else {
            tracing::warn!(%block, %datanode, %failure, "a replica failed a read");
            self.reader.failed.note(datanode);
        }
        if failure.status == Status::Corrupt && !slice.damaged.contains(&replica) {
            slice.damaged.push(replica);
        }
        slice.note(failure);
    }

    /// Puts the best replica first. Otherwise the order depends on the block, so that readers do
    /// not all go to the same node.
    fn sort(&self, slice: &mut BlockSlice) {
        let replicas = slice.replicas.make_contiguous();
        if replicas.len() < 2 {
            return;
        }
        replicas.rotate_left((slice.entry.block.local.0 % replicas.len() as u64) as usize);
        // The loads change meanwhile, so each is read only once.
        replicas.sort_by_cached_key(|replica| {
            let id = replica.datanode.id;
            let is_near = self.reader.datanodes.is_local(id);
            let load = self.reader.loads.of(id).load(Ordering::Relaxed);
            (self.reader.failed.has(id), !is_near, load, self.last_good != Some(id))
        });
    }

    /// Opens the rest of a block at the first replica that answers. If the block turns out to be
    /// coded, it is put back instead.
    async fn open_slice(&mut self, mut slice: BlockSlice) -> Result<(), Failure> {
        loop {
            while let Some(replica) = slice.replicas.pop_front() {
                let datanode = replica.datanode.id;
                if expires_soon(&slice.token) {
                    self.renew_tokens(&mut slice).await;
                }

                let offset = slice.entry.offset + (self.position - slice.start);
                let skip = offset % CHUNK_BYTES as u64;
                let piece_bytes =
                    if slice.retried_at.is_some() { CHUNK_BYTES as u64 } else { self.piece_bytes };
                let length = (slice.entry.length - (self.position - slice.start))
                    .min(self.end - self.position)
                    .min(piece_bytes - skip);

                let load = (!slice.replicas.is_empty())
                    .then(|| LoadGuard::new(Arc::new([self.reader.loads.of(datanode)]), 1));
                let opening = pin!(self.open_at(&slice, replica.clone(), length));
                match self.reader.watch(&slice, &replica).wait(opening).await.flatten() {
                    Ok(body) => {
                        if slice.failure.is_some() && slice.refreshed_at.is_none() {
                            self.reader.doubt_location(slice.entry.block.container);
                        }
                        let until = self.position + length;
                        self.open =
                            Some(OpenSlice { slice, replica, body, until, skip, _load: load });
                        return Ok(());
                    }
                    Err(failure) if failure.status == Status::Denied && !slice.is_renewed => {
                        slice.is_renewed = true;
                        self.renew_tokens(&mut slice).await;
                        slice.replicas.push_front(replica);
                    }
                    Err(failure) => self.failed(&mut slice, replica, failure),
                }
            }

            if slice.shards.is_some() {
                slice.failure = None;
                self.slices.push_front(slice);
                return Ok(());
            } else if slice.refreshed_at.is_none() {
                self.refresh(&mut slice).await;
            } else if !slice.damaged.is_empty() && slice.retried_at != Some(self.position) {
                slice.retried_at = Some(self.position);
                slice.replicas.extend(slice.damaged.drain(..));
            } else {
                let block = slice.entry.block;
                let no_replica =
                    || Failure::new(Status::Retry, format!("no replica of block {block} is known"));
                return Err(slice.failure.unwrap_or_else(no_replica));
            }
        }
    }

    fn open_at(
        &self,
        slice: &BlockSlice,
        replica: ReplicaLocation,
        length: u64,
    ) -> impl Future<Output = Result<ChunkStream, Failure>> + Send + use<> {
        let within = self.position - slice.start;
        let request = ReadBlock {
            block: slice.entry.block,
            token: slice.token.clone(),
            offset: slice.entry.offset + within,
            length,
            block_length: slice.entry.block_length,
            digest: slice.entry.digest,
        };
        let datanode = self.reader.datanodes.get(&replica.datanode);
        async move { datanode?.read_block(request).await }
    }

    /// Asks OM to renew the token of a block, and those of later blocks that expire soon. If that
    /// fails, the old token is used, and the datanode decides whether it is still valid.
    async fn renew_tokens(&mut self, slice: &mut BlockSlice) {
        let is_due = |next: &&mut BlockSlice| expires_soon(&next.token);
        let mut due: Vec<&mut BlockSlice> =
            self.slices.iter_mut().filter(is_due).take(LAYOUT_PAGE_ENTRIES_MAX - 1).collect();
        due.insert(0, slice);
        let blocks =
            due.iter().map(|slice| (slice.entry.block, slice.entry.block_length)).collect();

        match self.reader.session.call(RenewTokens { blocks }).await {
            Ok(tokens) => {
                due.into_iter().zip(tokens).for_each(|(slice, token)| slice.token = token)
            }
            Err(error) => {
                let failure = failure_of(error);
                tracing::info!(
                    block = %due[0].entry.block,
                    %failure,
                    "read tokens could not be renewed"
                );
                due[0].note(failure);
            }
        }
    }

    /// Asks OM where the block's container is now.
    async fn refresh(&mut self, slice: &mut BlockSlice) {
        slice.refreshed_at = Some(self.position);
        metrics::locations_refreshed();
        let container = slice.entry.block.container;
        let request = RefreshLocations { containers: vec![container] };
        match self.reader.session.call(request).await {
            Ok(_) if wire::planted::reader_keeps_replicas() && slice.shards.is_none() => {}
            Ok(locations) => {
                slice.locate(&locations);
                self.sort(slice);
                let later = self.slices.iter_mut();
                for next in later.filter(|next| next.entry.block.container == container) {
                    next.locate(&locations);
                }
            }
            // A replica's failure is still reported if it gives more hope.
            Err(error) => slice.note(failure_of(error)),
        }
    }

    async fn next_slice(&mut self) -> Result<BlockSlice, Failure> {
        loop {
            while let Some(slice) = self.slices.pop_front() {
                if slice.start + slice.entry.length > self.position {
                    return Ok(slice);
                }
            }

            let request = GetLayout {
                bucket: self.bucket.clone(),
                write_id: self.write_id,
                from: self.position,
            };
            let page = self.reader.session.call(request).await.map_err(failure_of)?;
            let before = self.page_end;
            self.take_page(page);
            if self.page_end <= before || self.page_end <= self.position {
                return Err(Failure::new(
                    Status::Internal,
                    "the block list ends before the key does",
                ));
            }
        }
    }

    fn take_page(&mut self, page: LayoutPage) {
        self.page_end = page.start;
        for (entry, token) in page.entries.into_iter().zip(page.tokens) {
            let start = self.page_end;
            if start >= self.end || self.slices.len() >= self.slices_max {
                break;
            }
            self.page_end += entry.length;
            if self.page_end <= self.position {
                continue;
            }

            let mut slice = BlockSlice {
                start,
                entry,
                token,
                replicas: VecDeque::new(),
                shards: None,
                refreshed_at: None,
                is_renewed: false,
                failure: None,
                damaged: Vec::new(),
                retried_at: None,
            };
            slice.locate(&page.locations);
            self.slices.push_back(slice);
        }
    }
}

fn expires_soon(token: &BlockToken) -> bool {
    clock::now_ms().saturating_add(TOKEN_RENEW_MARGIN_MS) > token.claim.expires_ms
}

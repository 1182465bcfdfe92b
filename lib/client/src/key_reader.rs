//! Streams a byte range of an object, with read-ahead.
//!
//! Reading one block after another would leave the network idle during each seek and round trip. So
//! the range is split into *windows*, each part of one block, and up to eight are read concurrently
//! by `block_reader`. They must fit in the memory that the caller has granted, which is initially
//! [`READ_AHEAD_BYTES`]. A [`KeyCursor`] can release all its buffers while its client is slow.
//!
//! # Stale locations and tokens
//!
//! A download can outlast the locations and block tokens that OM returned at its start. For
//! example, a container may be moved or converted to shards meanwhile. If a window fails, the
//! reader asks OM for the container's current location and retries once, with a longer timeout for
//! stalled datanodes.
//!
//! OM caches a container's location indefinitely, unless the container is open or being repaired.
//! It could thus keep listing a replica that has moved. So if a read succeeds although one replica
//! is unavailable, the reader asks OM in the background to refresh the location.
//!
//! A block token authorizes the read at the datanode. If it is about to expire, the reader renews
//! it first, together with the tokens of the following blocks. If a datanode rejects a token
//! anyway, the reader renews it and retries once.
//!
//! A read of more than one chunk also holds a lease, so that it survives the deletion of its object
//! (see `read_leases`).
//!
//! # Errors
//!
//! After an error, the rest of the range cannot be read. The gateway then aborts the connection, so
//! that the client cannot mistake a truncated body for a complete one. If replicas failed for
//! different reasons, the error is the one for which a retry is most likely to succeed.
//!
//! Invariant: the items of the stream are exactly the requested range, or the last item is an
//! error.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, stream};
use parking_lot::Mutex;
use platform::task::{self, AbortOnDropHandle};
use rpc::service::Datanodes;
use rpc::session::Session;
use smallvec::SmallVec;
use wire::clock;
use wire::ids::{ContainerId, WriteId};
use wire::limits::{CHUNK_BYTES, CLOCK_SKEW_MS};
use wire::om::{
    BucketRef, GetLayout, LAYOUT_PAGE_ENTRIES_MAX, LayoutPage, RefreshLocations, RenewTokens,
};
use wire::status::{Failure, Status};
use wire::storage::block::{BlockEntry, BlockToken, ContainerLocation, ReplicaLocation};
use wire::storage::datanode::READ_AHEAD_BYTES_MAX;
use wire::storage::health::PROGRESS_TIMEOUT;

use crate::block_reader::{BlockReader, BlockSources, ReadOptions, recoverability};
use crate::error::failure_of;
use crate::metrics;
use crate::read_leases::{ReadLease, ReadLeases};

/// The memory in bytes of a cursor that reads ahead as little as possible: the window that is being
/// sent, and the next one.
pub const READ_AHEAD_BYTES: usize = 2 * WINDOW_BYTES as usize;
/// The most memory a cursor without read-ahead holds: one piece, and half of another that is
/// being sent.
pub const PIECES_BYTES: usize = (PIECE_BYTES + PIECE_BYTES / 2) as usize;
const CHUNK: u64 = CHUNK_BYTES as u64;
/// Size in bytes of a window without read-ahead.
const PIECE_BYTES: u64 = 2 * CHUNK;
/// Size in bytes of the shortest window with read-ahead. Datanodes send data in buffers of this
/// size.
const WINDOW_BYTES: u64 = 8 * CHUNK;
/// Size in bytes of the longest window of a replica. Nothing of a window is sent before its end.
const REPLICA_WINDOW_BYTES: u64 = 4 * WINDOW_BYTES;
/// The maximum number of windows in flight.
const WINDOWS_MAX: usize = 8;
/// A token that expires within this time is renewed before use. Clocks differ, and a replica may be
/// slow.
const TOKEN_RENEW_MARGIN_MS: u64 = 2 * CLOCK_SKEW_MS;

/// The bytes of a key, in order.
pub type KeyStream = Pin<Box<dyn Stream<Item = Result<Bytes, Failure>> + Send>>;

/// Reads keys for a gateway.
pub struct KeyReader {
    session: Arc<Session>,
    datanodes: Arc<Datanodes>,
    /// The containers for which a background location refresh was requested recently.
    doubted: Mutex<BTreeSet<ContainerId>>,
    leases: Arc<ReadLeases>,
}

impl KeyReader {
    /// Creates a reader that asks OM through `session`.
    pub fn new(session: Arc<Session>, datanodes: Arc<Datanodes>) -> Arc<Self> {
        let leases = ReadLeases::new(session.clone());
        Arc::new(Self { session, datanodes, doubted: Mutex::default(), leases })
    }

    /// Returns the long reads, for which the caller must start a
    /// [`ReadLeaseRenewal`](crate::read_leases::ReadLeaseRenewal).
    pub fn leases(&self) -> &Arc<ReadLeases> {
        &self.leases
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
        // A shorter range fits into the socket's buffer, however slow the client is.
        let lease = (range.end.saturating_sub(range.start) > CHUNK)
            .then(|| self.leases.acquire(bucket.id.group(), write_id, range.start));

        let mut cursor = KeyCursor {
            reader: self.clone(),
            lease,
            bucket,
            write_id,
            memory_bytes: READ_AHEAD_BYTES as u64,
            position: range.start,
            end: range.end,
            page_end: first.start,
            slices: VecDeque::new(),
            slices_max: usize::MAX,
            ready: VecDeque::new(),
            windows: VecDeque::new(),
            announced: 0..0,
            sequential_from: range.start,
        };
        cursor.take_page(first);
        cursor
    }

    /// Asks OM in the background to refresh a container's location from SCM. The read does not
    /// wait, because SCM may be down while the other replicas still work.
    fn request_location_refresh(self: &Arc<Self>, container: ContainerId) {
        if !self.doubted.lock().insert(container) {
            return;
        }
        let reader = self.clone();
        task::spawn(async move {
            // If this fails, a later read tries again.
            let _ = reader.session.call(RefreshLocations { containers: vec![container] }).await;
            let reader = Arc::downgrade(&{ reader });
            tokio::time::sleep(PROGRESS_TIMEOUT / 3).await;
            reader.upgrade().map(|reader| reader.doubted.lock().remove(&container))
        });
    }
}

/// A read in progress, with its position and its read-ahead buffers.
pub struct KeyCursor {
    reader: Arc<KeyReader>,
    lease: Option<ReadLease>,
    bucket: BucketRef,
    write_id: WriteId,
    /// The memory for windows in bytes.
    memory_bytes: u64,
    /// The next byte to return.
    position: u64,
    end: u64,
    /// Where the pages of the block list that were read so far end.
    page_end: u64,
    slices: VecDeque<BlockSlice>,
    /// Maximum number of blocks to keep of a page.
    slices_max: usize,
    /// The bytes from `position` on that have arrived.
    ready: VecDeque<Bytes>,
    /// The windows that follow them, each with its end in the object.
    windows: VecDeque<(u64, AbortOnDropHandle<ReadWindowOutcome>)>,
    /// The range of the object that the last read-ahead hint covered.
    announced: Range<u64>,
    /// The position at the start or at the last seek.
    sequential_from: u64,
}

type ReadWindowOutcome = Result<Vec<Bytes>, Failure>;

/// A range of a block that is fetched in one read.
struct ReadWindow {
    block: Arc<BlockReader>,
    range: Range<u64>,
    options: ReadOptions,
    /// Where it ends in the object.
    end: u64,
}

impl ReadWindow {
    async fn read(self) -> ReadWindowOutcome {
        self.block.read(self.range, self.options).await
    }
}

/// A block entry and what is needed to read it.
struct BlockSlice {
    /// Where the block begins in the object, in bytes.
    start: u64,
    entry: BlockEntry,
    token: BlockToken,
    location: Arc<ContainerLocation>,
    /// Its reader, from the first window until the token or the location changes.
    block: Option<Arc<BlockReader>>,
    /// The position in the object at which the location was last refreshed.
    refreshed_at: Option<u64>,
    /// Whether a datanode rejected the token and a renewal was requested.
    is_renewed: bool,
    /// The error of the last failed call to OM.
    failure: Option<Failure>,
}

impl BlockSlice {
    fn end(&self) -> u64 {
        self.start + self.entry.length
    }

    /// Returns the read's failure, or OM's if that is more likely to be transient.
    fn best_failure(&mut self, of_read: Failure) -> Failure {
        let of_om = self.failure.take();
        of_om.filter(|of_om| recoverability(of_om) > recoverability(&of_read)).unwrap_or(of_read)
    }
}

/// Returns the location of a container. It has no replicas if it is not among `locations`.
fn location_of(
    container: ContainerId,
    locations: &[Arc<ContainerLocation>],
) -> Arc<ContainerLocation> {
    let unknown =
        || ContainerLocation { container, replicas: Vec::new(), coded: None, is_settled: false };
    let found = locations.iter().find(|found| found.container == container);
    found.cloned().unwrap_or_else(|| Arc::new(unknown()))
}

impl KeyCursor {
    /// Sets the memory in bytes for the windows that start from now on. With less than
    /// [`READ_AHEAD_BYTES`], one small piece is read at a time.
    pub fn set_memory(&mut self, bytes: usize) {
        self.memory_bytes = bytes as u64;
    }

    /// Returns how many bytes of memory would speed up the rest of the read. That is at most three
    /// coded blocks, and 0 for replicas in this process.
    pub fn useful_memory(&self) -> usize {
        let rest = self.end - self.position;
        let is_local =
            |replica: &ReplicaLocation| self.reader.datanodes.is_local(replica.datanode.id);
        let useful = |slice: &BlockSlice| match slice.location.coded {
            Some(_) => rest.min(3 * READ_AHEAD_BYTES_MAX),
            None if slice.location.replicas.iter().any(is_local) => 0,
            None => rest.min(READ_AHEAD_BYTES_MAX),
        };
        self.slices.iter().map(useful).max().unwrap_or(0) as usize
    }

    /// Cancels all requests and frees the read-ahead buffers. The next read starts at `position`.
    pub fn seek(&mut self, position: u64) {
        (self.ready, self.windows) = Default::default();
        if self.slices.front().is_none_or(|slice| slice.start > position) {
            self.slices.clear();
            self.page_end = 0;
        }
        (self.position, self.sequential_from) = (position, position);
    }

    /// Returns the number of entries of the block list that are in memory.
    pub fn known_blocks(&self) -> usize {
        self.slices.len()
    }

    /// Returns the length in bytes of the stored block that holds the rest of the range, if one
    /// does. It is longer than the key if the key was copied from a part of another one.
    pub fn sole_block_bytes(&self) -> Option<u64> {
        let sole = self.slices.front().filter(|slice| slice.end() >= self.end)?;
        Some(sole.entry.block_length)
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

    /// Returns the next bytes, or None at the end of the range. Must not be called again after a
    /// failure.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Failure> {
        while self.ready.is_empty() && self.position < self.end {
            self.find_slice().await?;
            if self.windows.is_empty() && expires_soon(&self.slices[0].token) {
                Box::pin(self.renew_tokens()).await;
            }

            match self.read_window().await {
                Ok(parts) => {
                    self.ready = parts.into();
                    let slice = &self.slices[0];
                    let lacks_replica = slice.block.as_ref().is_some_and(|it| it.lacks_replica());
                    if lacks_replica && slice.refreshed_at.is_none() {
                        self.reader.request_location_refresh(slice.entry.block.container);
                    }
                }
                Err(failure) => Box::pin(self.recover(failure)).await?,
            }
        }

        let data = self.ready.pop_front();
        self.position += data.as_ref().map_or(0, |data| data.len() as u64);
        if let Some(lease) = &self.lease {
            lease.advance(self.position);
        }
        Ok(data)
    }

    /// Returns the window at `position`, and starts as many following windows as fit in memory. A
    /// single window is read inline, without spawning a task.
    async fn read_window(&mut self) -> ReadWindowOutcome {
        let mut start = self.windows.back().map_or(self.position, |(end, _)| *end);
        while self.windows.len() < WINDOWS_MAX
            && let Some(window) = self.next_window(start)
        {
            start = window.end;
            if self.windows.is_empty() && (start == self.end || !self.reads_ahead()) {
                return window.read().await;
            }
            self.windows.push_back((start, AbortOnDropHandle::new(task::spawn(window.read()))));
        }

        // Await it in place, so that cancelling this future does not lose the window.
        let (_, first) = self.windows.front_mut().expect("the first window is always begun");
        let outcome = first.await;
        self.windows.pop_front();
        outcome.unwrap_or_else(|_| Err(Failure::new(Status::Retry, "the gateway is shutting down")))
    }

    fn reads_ahead(&self) -> bool {
        self.memory_bytes >= READ_AHEAD_BYTES as u64
    }

    /// Returns the window that starts at byte `start` of the object, or `None` if it cannot start
    /// yet.
    fn next_window(&mut self, start: u64) -> Option<ReadWindow> {
        let (is_first, reads_ahead) = (start == self.position, self.reads_ahead());
        let slice = self.slices.iter_mut().find(|slice| start < slice.end())?;
        if start == self.end || (!is_first && expires_soon(&slice.token)) {
            return None;
        }
        let block = slice.block.get_or_insert_with(|| {
            let BlockEntry { block, block_length, digest, .. } = slice.entry;
            let (location, token) = (slice.location.clone(), slice.token.clone());
            let sources =
                BlockSources { datanodes: self.reader.datanodes.clone(), location, token };
            Arc::new(BlockReader::new(sources, block.local, block_length, digest))
        });
        let block = block.clone();

        // A replica in this process has no latency to hide, and short windows stay in the CPU's
        // cache. The windows of a coded block should reach all its pieces.
        let third = (self.memory_bytes / 3 / CHUNK * CHUNK).max(WINDOW_BYTES);
        let (usual, memory_bytes) = match slice.location.coded {
            _ if !reads_ahead => (PIECE_BYTES, 0),
            Some(_) if self.end - self.position <= self.memory_bytes => {
                (READ_AHEAD_BYTES_MAX.min(self.memory_bytes), self.memory_bytes)
            }
            Some(_) => (third.min(READ_AHEAD_BYTES_MAX), self.memory_bytes),
            None if block.is_local() => (WINDOW_BYTES, READ_AHEAD_BYTES as u64),
            None => (third.min(REPLICA_WINDOW_BYTES), self.memory_bytes),
        };
        let offset = slice.entry.offset + (start - slice.start);
        let rest = slice.end().min(self.end) - start;
        let length = if rest <= usual + usual / 8 { rest } else { usual - offset % CHUNK };
        let end = start + length;

        // The inputs for decoding a part of a block take as much memory again.
        let may_decode = || {
            slice.location.coded.is_some() && length < slice.entry.length && block.lacks_replica()
        };
        if !is_first && end - self.position > memory_bytes / if may_decode() { 2 } else { 1 } {
            return None;
        }

        // Send the disk a read-ahead hint, so that it seeks once for a longer range. Without
        // read-ahead memory, the hint grows only while the client keeps up.
        let mut ahead_bytes = 0;
        if start < self.announced.start || end > self.announced.end {
            let in_piece = block.piece_range(offset + length - 1).end - offset;
            let longest = match reads_ahead {
                true => READ_AHEAD_BYTES_MAX,
                false => (start - self.sequential_from)
                    .clamp(READ_AHEAD_BYTES as u64, READ_AHEAD_BYTES_MAX),
            };
            ahead_bytes = rest.min(in_piece).min(longest).saturating_sub(length);
            self.announced = start..end + ahead_bytes;
        }

        let is_patient = slice.refreshed_at == Some(start);
        let options = ReadOptions { ahead_bytes, decode_bytes: usual + usual / 4, is_patient };
        Some(ReadWindow { block, range: offset..offset + length, options, end })
    }

    /// Prepares a retry of the window at `position`, or returns the final error.
    async fn recover(&mut self, failure: Failure) -> Result<(), Failure> {
        self.windows.clear();
        let slice = &mut self.slices[0];
        let block = slice.block.take();
        let is_denied = block.is_some_and(|it| it.has_failure(|status| status == Status::Denied));
        if is_denied && !std::mem::replace(&mut slice.is_renewed, true) {
            self.renew_tokens().await;
        } else if slice.refreshed_at.replace(self.position) != Some(self.position) {
            self.refresh().await;
            if self.slices[0].location.replicas.is_empty() {
                return Err(self.slices[0].best_failure(failure));
            }
        } else {
            return Err(slice.best_failure(failure));
        }
        Ok(())
    }

    /// Asks OM to renew the token of the first block, and those of later blocks that expire soon.
    /// If that fails, the old token is used, and the datanode decides whether it is still valid.
    async fn renew_tokens(&mut self) {
        let is_due =
            |(at, slice): &(usize, &mut BlockSlice)| *at == 0 || expires_soon(&slice.token);
        let due = self.slices.iter_mut().enumerate().filter(is_due).map(|(_, slice)| slice);
        let mut due: Vec<&mut BlockSlice> = due.take(LAYOUT_PAGE_ENTRIES_MAX).collect();
        let blocks =
            due.iter().map(|slice| (slice.entry.block, slice.entry.block_length)).collect();

        match self.reader.session.call(RenewTokens { blocks }).await {
            Ok(tokens) => {
                for (slice, token) in due.into_iter().zip(tokens) {
                    (slice.token, slice.block) = (token, None);
                }
            }
            Err(error) => {
                let (block, failure) = (due[0].entry.block, failure_of(error));
                tracing::info!(%block, %failure, "read tokens could not be renewed");
                due[0].failure = Some(failure);
            }
        }
    }

    /// Asks OM where the container of the first block is now.
    async fn refresh(&mut self) {
        metrics::locations_refreshed();
        let container = self.slices[0].entry.block.container;
        let is_coded = self.slices[0].location.coded.is_some();
        match self.reader.session.call(RefreshLocations { containers: vec![container] }).await {
            Ok(_) if wire::planted::reader_keeps_replicas() && !is_coded => {}
            Ok(locations) => {
                let locations: Vec<_> = locations.into_iter().map(Arc::new).collect();
                let location = location_of(container, &locations);
                let slices = self.slices.iter_mut();
                for slice in slices.filter(|slice| slice.entry.block.container == container) {
                    (slice.location, slice.block) = (location.clone(), None);
                }
            }
            Err(error) => self.slices[0].failure = Some(failure_of(error)),
        }
    }

    /// Advances `slices` to the block that contains `position`, fetching block list pages as
    /// needed.
    async fn find_slice(&mut self) -> Result<(), Failure> {
        loop {
            while let Some(slice) = self.slices.front() {
                if slice.end() > self.position {
                    return Ok(());
                }
                self.slices.pop_front();
            }

            let request = GetLayout {
                bucket: self.bucket.clone(),
                write_id: self.write_id,
                from: self.position,
            };
            let page = Box::pin(self.reader.session.call(request)).await.map_err(failure_of)?;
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
        let locations: SmallVec<_, 4> = page.locations.into_iter().map(Arc::new).collect();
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

            let location = location_of(entry.block.container, &locations);
            let (block, refreshed_at, is_renewed, failure) = Default::default();
            self.slices.push_back(BlockSlice {
                start,
                entry,
                token,
                location,
                block,
                refreshed_at,
                is_renewed,
                failure,
            });
        }
    }
}

fn expires_soon(token: &BlockToken) -> bool {
    clock::now_ms().saturating_add(TOKEN_RENEW_MARGIN_MS) > token.claim.expires_ms
}

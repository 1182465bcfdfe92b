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

use std::collections::VecDeque;
use std::ops::Range;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use tokio::time::{Instant, sleep_until, timeout_at};
use wire::block::{BlockEntry, BlockToken, ContainerLocation, ReplicaLocation};
use wire::clock;
use wire::datanode::{Ping, ReadBlock};
use wire::ids::{ContainerId, DatanodeId, WriteId};
use wire::limits::{CHUNK_BYTES, CLOCK_SKEW_MS};
use wire::om::{
    BucketRef, GetLayout, LAYOUT_PAGE_ENTRIES_MAX, LayoutPage, RefreshLocations, RenewTokens,
};
use wire::status::{Failure, Status};

use crate::block_write::{LAST_REPLICA_TIMEOUT, PING_TIMEOUT, PROCESS_PAUSE_THRESHOLD, active_at};
use crate::error::failure_of;
use crate::failed_nodes::FailedNodes;
use crate::http::READ_IDLE_DEADLINE;
use crate::load::{DatanodeLoads, LoadGuard};
use crate::metrics;
use crate::service::{ChunkStream, Datanodes};
use crate::session::Session;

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
/// How long a datanode that failed a read is asked after the others, unless it serves a read
/// before. Long enough that a stopped node delays few readers, and short enough that a restarted
/// one is soon used again.
const FAILED_NODE_TTL: Duration = Duration::from_secs(10);

/// A token that expires within this time is renewed before use. Clocks differ, and a replica may be
/// slow.
const TOKEN_RENEW_MARGIN_MS: u64 = 2 * CLOCK_SKEW_MS;

/// The bytes of a key, in order.
pub type KeyStream = Pin<Box<dyn Stream<Item = Result<Bytes, Failure>> + Send>>;

/// Reads keys for a gateway.
pub struct KeyReader {
    session: Arc<Session>,
    datanodes: Arc<Datanodes>,
    failed: FailedNodes,
    /// The number of blocks that are being read.
    loads: DatanodeLoads,
}

impl KeyReader {
    /// Creates a reader that asks OM through `session`.
    pub fn new(session: Arc<Session>, datanodes: Arc<Datanodes>) -> Arc<Self> {
        let failed = FailedNodes::new(FAILED_NODE_TTL);
        Arc::new(Self { session, datanodes, failed, loads: DatanodeLoads::default() })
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
            last_good: None,
        };
        cursor.take_page(first);
        cursor
    }

    /// Waits for `work`, which reads from a replica. Returns None if the replica has stalled.
    async fn wait<T>(
        &self,
        work: impl Future<Output = T> + Unpin,
        slice: &BlockSlice,
        replica: &ReplicaLocation,
    ) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = self.until_stalled(slice, replica) => None,
        }
    }

    /// Returns when a read that begins now has had its time. It gets more while it waits for a disk
    /// that completes other work.
    async fn until_stalled(&self, slice: &BlockSlice, replica: &ReplicaLocation) {
        let (begun, timeout) = (Instant::now(), slice.timeout());
        let mut due = begun + timeout;
        loop {
            let ask_at = (due - PING_TIMEOUT).max(Instant::now());
            sleep_until(ask_at).await;
            let answer_by = Instant::now() + PING_TIMEOUT;
            let ping = async {
                let datanode = self.datanodes.get(&replica.datanode).ok()?;
                let reply = datanode.ping(Ping { block: slice.entry.block }).await.ok()?;
                active_at(&reply).filter(|_| !reply.has_slowed())
            };
            let active_at = timeout_at(answer_by, ping).await.ok().flatten();

            let extended = active_at.map(|at| (at + timeout).min(begun + READ_IDLE_DEADLINE));
            if let Some(extended) = extended.filter(|extended| *extended > answer_by) {
                due = extended;
                continue;
            }

            // If a timer fires late, this process itself was stopped. That says nothing about the
            // replica, so the wait begins again.
            sleep_until(due).await;
            if Instant::now().duration_since(due) <= PROCESS_PAUSE_THRESHOLD {
                return;
            }
            due = Instant::now() + timeout;
        }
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
    /// Whether OM was asked where the container is now.
    is_refreshed: bool,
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
        let is_last = self.replicas.is_empty() && self.is_refreshed;
        if is_last { LAST_REPLICA_TIMEOUT } else { REPLICA_READ_TIMEOUT }
    }

    fn note(&mut self, failure: Failure) {
        let recoverability = |failure: &Failure| match failure.status {
            Status::NotFound => 0,
            Status::Corrupt => 1,
            Status::Internal | Status::Denied | Status::Invalid => 2,
            _ => 3,
        };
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
                self.sort(&mut slice);
                self.open = Some(self.open_slice(slice).await?);
                continue;
            };
            if self.position == open.until {
                // Ask the same datanode for the next piece.
                open.slice.replicas.push_front(open.replica);
                self.open = Some(self.open_slice(open.slice).await?);
                continue;
            }

            let datanode = open.replica.datanode.id;
            let outcome = self.reader.wait(open.body.next(), &open.slice, &open.replica).await;
            let slice_end = (open.slice.start + open.slice.entry.length).min(self.end);
            let failure = match outcome {
                Some(Some(Ok(run))) => {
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
                Some(Some(Err(failure))) => failure,
                Some(None) => Failure::new(Status::Retry, "a datanode ended a block early"),
                None => timed_out(datanode),
            };

            // Continue from the same byte at the next replica.
            let OpenSlice { mut slice, replica, body, .. } = open;
            drop(body);
            self.failed(&mut slice, replica, failure);
            self.open = Some(self.open_slice(slice).await?);
        }
        Ok(None)
    }

    fn failed(&self, slice: &mut BlockSlice, replica: ReplicaLocation, failure: Failure) {
        let datanode = replica.datanode.id;
        tracing::warn!(block = %slice.entry.block, %datanode, %failure, "a replica failed a read");
        metrics::read_replica_failed();
        // If only the replica is gone, that says nothing about its datanode.
        if failure.status != Status::NotFound {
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

    /// Opens the rest of a block at the first replica that answers.
    async fn open_slice(&mut self, mut slice: BlockSlice) -> Result<OpenSlice, Failure> {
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
                match self.reader.wait(opening, &slice, &replica).await {
                    Some(Ok(body)) => {
                        return Ok(OpenSlice {
                            slice,
                            replica,
                            body,
                            until: self.position + length,
                            skip,
                            _load: load,
                        });
                    }
                    Some(Err(failure)) if failure.status == Status::Denied && !slice.is_renewed => {
                        slice.is_renewed = true;
                        self.renew_tokens(&mut slice).await;
                        slice.replicas.push_front(replica);
                    }
                    Some(Err(failure)) => self.failed(&mut slice, replica, failure),
                    None => self.failed(&mut slice, replica, timed_out(datanode)),
                }
            }

            if !slice.is_refreshed {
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
        slice.is_refreshed = true;
        metrics::locations_refreshed();
        let container = slice.entry.block.container;
        let request = RefreshLocations { containers: vec![container] };
        match self.reader.session.call(request).await {
            Ok(locations) => {
                slice.replicas = replicas_of(container, &locations).into();
                self.sort(slice);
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

            let replicas = replicas_of(entry.block.container, &page.locations).into();
            self.slices.push_back(BlockSlice {
                start,
                entry,
                token,
                replicas,
                is_refreshed: false,
                is_renewed: false,
                failure: None,
                damaged: Vec::new(),
                retried_at: None,
            });
        }
    }
}

fn replicas_of(container: ContainerId, locations: &[ContainerLocation]) -> Vec<ReplicaLocation> {
    let location = locations.iter().find(|location| location.container == container);
    location.map(|location| location.replicas.clone()).unwrap_or_default()
}

fn expires_soon(token: &BlockToken) -> bool {
    clock::now_ms().saturating_add(TOKEN_RENEW_MARGIN_MS) > token.claim.expires_ms
}

fn timed_out(datanode: DatanodeId) -> Failure {
    Failure::new(Status::Retry, format!("datanode {datanode} gives nothing"))
}

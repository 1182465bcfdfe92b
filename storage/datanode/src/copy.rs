//! Copies a replica from another datanode: receives it, writes it, reads it back and takes it into
//! service.
//!
//! ```text
//! ordered -> waiting for a free slot -> receiving into <id>.copy -> synced -> read back -> sealed
//!         -> renamed to <id>.container -> in the index, reported as CopyVerified
//! ```
//!
//! A copy's extents lie side by side in the order of their block ids, with the chunk CRCs of the
//! first writer. It is served only once it has its final name; before that, a restart removes it.
//! The file is sealed before it is renamed, so a copy with its final name is verified, even if a
//! crash kept its rows out of the index: then the next start reads the whole file. The seal stores
//! the deletion number that the copy inherits.
//!
//! A copy takes what is intact of its one source. It records blocks with skipped chunks as damaged,
//! and a repair then gets all that it lacks from the other replicas (`repair`).
//!
//! Invariants:
//! * A copy becomes a replica only after it was read back from the medium and matched the source's
//!   digests.
//! * An older replica of the container stays until the new one is verified and durably has its
//!   final name. It is not replaced if it has a chunk that the source skipped.
//! * A copy that fails before its file has the final name leaves nothing behind but a report to
//!   SCM.
//!
//! Not here: the sending end (`fetch`), the blocks of a shard (`shard`), when to copy what (SCM).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use client::service::Datanodes;
use parking_lot::Mutex;
use platform::disk::{BlockFile, OpenMode};
use platform::task;
use tokio::sync::Semaphore;
use wire::block::{BlockToken, ContainerLocation, DatanodeAddress, Replication};
use wire::chunk::{BlockDigest, ChunkRun, chunk_count};
use wire::datanode::{FetchReplica, FetchScope, ReplicaPiece};
use wire::erasure::Shard;
use wire::ids::{BlockId, ContainerId, Generation, LocalId};
use wire::limits::{BLOCK_BYTES_MAX, CHUNK_BYTES};
use wire::scm::{RepairReport, ReplicaCondition, ReplicaReport};

use crate::container::{Container, ContainerInner, file_name};
use crate::disk::Disk;
use crate::error::BlockError;
use crate::extent::{
    ContainerHeader, ExtentHeader, ExtentTrailer, PAGE_BYTES, Salt, decode_seal, encode_crcs,
    encode_seal,
};
use crate::index::{Extent, IndexBatch};
use crate::layout::{ContainerLayout, LAYOUT_CURRENT, layout};
use crate::metrics;
use crate::node::DatanodeInner;
use crate::source::{SourceSummary, next, open_source};
use crate::space::SpaceUse;
use crate::stored_block::{ExtentReader, StoredBlock};
use crate::write::check_run;

/// Suffix of the file name of a copy that is not verified yet.
pub(crate) const COPY_SUFFIX: &str = ".copy";
/// Maximum number of copies remembered: running, waiting and failed ones. SCM repeats orders that
/// did not fit.
const COPIES_MAX: usize = 64;
/// An order for a copy that failed less than this long ago is ignored: SCM sent it before it knew
/// of the failure.
const RETRY_NS: u64 = 10 * 1_000_000_000;
/// How long a throttled copy sleeps before it checks again whether it was cancelled.
const THROTTLE_SLICE: Duration = Duration::from_millis(500);
/// Number of received bytes to gather before they are written.
const WRITE_BYTES: usize = 1 << 20;
/// Number of bytes between two progress reports to SCM while a copy is read back.
const PROGRESS_REPORT_BYTES: u64 = 8 << 20;
/// Maximum number of block rows per commit when a copy is entered into the index.
const ROWS_PER_COMMIT: usize = 4096;
/// Maximum number of bytes an extent takes beyond its data and chunk list: header, trailer and
/// rounding.
const EXTENT_EXTRA_BYTES: u64 = 64 + 64 + 4 + PAGE_BYTES;

/// An order of SCM to copy a replica.
#[derive(Debug, Clone)]
pub(crate) struct CopyOrder {
    pub(crate) container: ContainerId,
    /// The generation the copy will have.
    pub(crate) generation: Generation,
    pub(crate) source: CopySource,
    pub(crate) token: BlockToken,
    /// Bandwidth limit; 0 for none.
    pub(crate) bytes_per_second: u64,
}

/// What a copy is made of.
#[derive(Debug, Clone)]
pub(crate) enum CopySource {
    /// The replica with this generation on this datanode.
    Replica(DatanodeAddress, Generation),
    /// The copy is this shard, which is computed from the replicas or shards at this location.
    Shard(Shard, ContainerLocation),
}

impl CopyOrder {
    fn shard(&self) -> Option<Shard> {
        match &self.source {
            CopySource::Replica(..) => None,
            CopySource::Shard(shard, _) => Some(*shard),
        }
    }
}

/// All copies that are waiting, running or failed.
pub(crate) struct CopyRegistry {
    copies: Mutex<BTreeMap<ContainerId, CopyState>>,
    slots: Arc<Semaphore>,
}

/// The state of one copy, with the report that SCM gets.
#[derive(Debug, Clone)]
struct CopyState {
    report: ReplicaReport,
    is_cancelled: bool,
    /// The copy's current share of the bandwidth; 0 for no limit. SCM sends a new one when other
    /// copies begin or end.
    bytes_per_second: u64,
    /// The token of the latest order. Building a shard may take longer than a token is valid.
    token: BlockToken,
    /// When the copy failed, on the steady clock.
    failed_at_ns: Option<u64>,
}

/// What to do with an order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CopyAdmission {
    /// Start the copy.
    Begin,
    /// Nothing: the copy is running or has just failed, and its report says so, or there are too
    /// many copies.
    Ignore,
}

impl CopyRegistry {
    pub(crate) fn new(slots: usize) -> Self {
        Self { copies: Mutex::default(), slots: Arc::new(Semaphore::new(slots.max(1))) }
    }

    /// Enters an order into the list.
    pub(crate) fn admit(&self, order: &CopyOrder, now_ns: u64) -> CopyAdmission {
        let mut copies = self.copies.lock();
        if let Some(copy) = copies.get_mut(&order.container) {
            let is_running = copy.failed_at_ns.is_none();
            if is_running && copy.report.generation < order.generation {
                // The running copy must end first; SCM repeats the order.
                copy.is_cancelled = true;
            }
            if is_running && copy.report.generation == order.generation {
                copy.bytes_per_second = order.bytes_per_second;
                copy.token = order.token.clone();
            }
            let is_fresh = copy.failed_at_ns.is_some_and(|at| now_ns.saturating_sub(at) < RETRY_NS);
            if is_running || (is_fresh && copy.report.generation == order.generation) {
                return CopyAdmission::Ignore;
            }
        } else if copies.len() >= COPIES_MAX {
            let failed =
                copies.iter().find(|(_, copy)| copy.failed_at_ns.is_some()).map(|(id, _)| *id);
            let Some(failed) = failed else { return CopyAdmission::Ignore };
            copies.remove(&failed);
        }

        let report = ReplicaReport {
            container: order.container,
            generation: order.generation,
            replication: order.token.claim.replication,
            is_sealed: false,
            written_bytes: 0,
            used_bytes: 0,
            block_count: 0,
            deletion_done: 0,
            is_unhealthy: false,
            condition: ReplicaCondition::Copying { received_bytes: 0 },
            disk: String::new(),
            unreadable: Vec::new(),
            repair: RepairReport::default(),
            shard: order.shard(),
        };
        let (bytes_per_second, token) = (order.bytes_per_second, order.token.clone());
        let copy =
            CopyState { report, is_cancelled: false, bytes_per_second, token, failed_at_ns: None };
        copies.insert(order.container, copy);
        CopyAdmission::Begin
    }

    /// Cancels the container's copy if its generation is at most `generation`. Returns whether none
    /// is left running.
    pub(crate) fn cancel(&self, container: ContainerId, generation: Generation) -> bool {
        let mut copies = self.copies.lock();
        match copies.get_mut(&container) {
            Some(copy) if copy.report.generation > generation => true,
            Some(copy) if copy.failed_at_ns.is_none() => {
                copy.is_cancelled = true;
                false
            }
            Some(_) => {
                copies.remove(&container);
                true
            }
            None => true,
        }
    }

    /// Returns whether a copy of the container is waiting or running.
    pub(crate) fn is_running(&self, container: ContainerId) -> bool {
        self.copies.lock().get(&container).is_some_and(|copy| copy.failed_at_ns.is_none())
    }

    /// Returns the report about the copy of a container.
    pub(crate) fn report(&self, container: ContainerId) -> Option<ReplicaReport> {
        self.copies.lock().get(&container).map(|copy| copy.report.clone())
    }

    /// Returns the reports about all copies.
    pub(crate) fn reports(&self) -> Vec<ReplicaReport> {
        self.copies.lock().values().map(|copy| copy.report.clone()).collect()
    }

    /// Returns how many bytes per second a copy may receive now; 0 for no limit.
    fn share(&self, container: ContainerId) -> u64 {
        self.copies.lock().get(&container).map_or(0, |copy| copy.bytes_per_second)
    }

    /// Returns the token that SCM last sent for a copy.
    pub(crate) fn token(&self, container: ContainerId) -> Option<BlockToken> {
        self.copies.lock().get(&container).map(|copy| copy.token.clone())
    }

    /// Fails if the copy was cancelled.
    pub(crate) fn check(&self, container: ContainerId) -> Result<(), BlockError> {
        let is_wanted = self.copies.lock().get(&container).is_some_and(|copy| !copy.is_cancelled);
        if is_wanted {
            Ok(())
        } else {
            Err(BlockError::Refused(container, "its copy is no longer wanted"))
        }
    }

    fn change(&self, container: ContainerId, change: impl FnOnce(&mut CopyState)) {
        if let Some(copy) = self.copies.lock().get_mut(&container) {
            change(copy);
        }
    }

    /// Reports progress to SCM, which gives up copies that make none.
    fn report_progress(&self, node: &DatanodeInner, container: ContainerId, received_bytes: u64) {
        self.change(container, |copy| {
            copy.report.condition = ReplicaCondition::Copying { received_bytes }
        });
        node.changes.add(container);
    }

    fn remove(&self, container: ContainerId) {
        self.copies.lock().remove(&container);
    }
}

/// Runs the `work` of an order that [`CopyRegistry::admit`] accepted, which returns its bytes.
pub(crate) async fn run(
    node: &DatanodeInner,
    container: ContainerId,
    work: impl Future<Output = Result<u64, BlockError>>,
) {
    let slots = node.copies.slots.clone();
    // The semaphore is never closed.
    let Ok(_slot) = slots.acquire_owned().await else { return };

    let begun_ns = wire::clock::steady_ns();
    let outcome = work.await;
    match outcome {
        Ok(bytes) => {
            let elapsed_ms = (wire::clock::steady_ns() - begun_ns) / 1_000_000;
            metrics::copy_done(bytes);
            tracing::info!(
                %container,
                bytes,
                elapsed_ms,
                "replica copied and verified"
            );
        }
        Err(_) if node.copies.check(container).is_err() => {
            tracing::info!(%container, "cancelled a copy that is no longer needed");
            node.copies.remove(container);
        }
        Err(error) => {
            metrics::copy_failed();
            tracing::warn!(%container, %error, "replica not copied");
            node.copies.change(container, |copy| {
                copy.report.condition = ReplicaCondition::CopyFailed;
                copy.failed_at_ns = Some(wire::clock::steady_ns());
            });
        }
    }

    node.changes.add(container);
    node.changes.urgent.notify_one();
}

/// Copies the replica with this generation on `source`.
pub(crate) async fn receive(
    node: &Arc<DatanodeInner>,
    datanodes: &Datanodes,
    order: &CopyOrder,
    source: &DatanodeAddress,
    generation: Generation,
) -> Result<u64, BlockError> {
    node.copies.check(order.container)?;
    let (container, token) = (order.container, order.token.clone());
    let request = FetchReplica { container, generation, token, scope: FetchScope::Replica };
    let (head, mut pieces) = open_source(datanodes, source, request).await?;

    let mut copy = CopyFile::begin(node, order, head).await?;
    while copy.take(next(&mut pieces).await?)? {
        copy = copy.write_if_full().await?;
    }
    drop(pieces);
    copy.complete().await
}

/// Keeps a copy within its share of the bandwidth, measured since that share last changed.
struct CopyThrottle {
    bytes_per_second: u64,
    since_ns: u64,
    /// Bytes that had been received by then.
    bytes: u64,
}

impl CopyThrottle {
    /// Waits until the bandwidth limit allows `bytes` to have been received. Fails if the copy is
    /// cancelled meanwhile.
    async fn wait(
        &mut self,
        copies: &CopyRegistry,
        container: ContainerId,
        bytes: u64,
    ) -> Result<(), BlockError> {
        loop {
            let now_ns = wire::clock::steady_ns();
            let share = copies.share(container);
            if share != self.bytes_per_second {
                *self = Self { bytes_per_second: share, since_ns: now_ns, bytes };
            }
            if share == 0 {
                return Ok(());
            }

            let due_ns = u128::from(bytes - self.bytes) * 1_000_000_000 / u128::from(share);
            let elapsed_ns = u128::from(now_ns.saturating_sub(self.since_ns));
            let Some(wait_ns) = due_ns.checked_sub(elapsed_ns).filter(|wait| *wait > 0) else {
                return Ok(());
            };
            let wait = u64::try_from(wait_ns).map_or(THROTTLE_SLICE, Duration::from_nanos);
            tokio::time::sleep(wait.min(THROTTLE_SLICE)).await;
            copies.check(container)?;
        }
    }
}

/// The file of a copy that is not verified yet. Dropping this removes the file unless it has its
/// final name.
pub(crate) struct CopyFile {
    node: Arc<DatanodeInner>,
    disk: Arc<Disk>,
    file: Arc<dyn BlockFile>,
    header: ContainerHeader,
    layout: &'static dyn ContainerLayout,
    head: SourceSummary,
    /// Where the next write goes. `buffer` holds the bytes for it.
    position: u64,
    buffer: Vec<u8>,
    received: u64,
    current: Option<IncomingBlock>,
    extents: Vec<(LocalId, Extent)>,
    /// The chunks that the source skipped, by block. They are written as zeros.
    lost_chunks: BTreeMap<LocalId, BTreeSet<u64>>,
    /// The blocks that the source skipped.
    skipped: Vec<LocalId>,
    throttle: CopyThrottle,
    is_named: bool,
}

/// A block that is arriving.
struct IncomingBlock {
    header: ExtentHeader,
    offset: u64,
    length: u64,
    /// None for a piece that is computed here.
    digest: Option<BlockDigest>,
    crcs: Vec<u32>,
}

fn copy_name(container: ContainerId) -> String {
    format!("{:016x}{COPY_SUFFIX}", container.0)
}

impl CopyFile {
    /// Begins the file of a replica with the size and the deletion number of `head`.
    pub(crate) async fn begin(
        node: &Arc<DatanodeInner>,
        order: &CopyOrder,
        head: SourceSummary,
    ) -> Result<Box<Self>, BlockError> {
        let (node, order) = (node.clone(), order.clone());
        let created = task::spawn_blocking(move || Self::create(node, &order, head).map(Box::new));
        created.await.map_err(|_| BlockError::Stopping)?
    }

    /// Writes what has arrived if that is enough for a write, and keeps to the bandwidth limit.
    pub(crate) async fn write_if_full(mut self: Box<Self>) -> Result<Box<Self>, BlockError> {
        if self.buffer.len() < WRITE_BYTES {
            return Ok(self);
        }
        let (node, id) = (self.node.clone(), self.id());
        node.copies.check(id)?;

        let bytes = self.buffer.len() as u64;
        self.disk.share.wait_for_turn(bytes).await;
        let permits = self.disk.permit_run(bytes).await?;
        let written = self.disk.load.clone().spawn_blocking(move || {
            self.write_pages()?;
            self.disk.commits.written(id, &self.file, permits);
            Ok::<_, BlockError>(self)
        });
        let mut copy = written.await.map_err(|_| BlockError::Stopping)??;

        node.copies.report_progress(&node, id, copy.received);
        copy.throttle.wait(&node.copies, id, copy.received).await?;
        Ok(copy)
    }

    /// Verifies the copy and takes it into service. Returns the number of its bytes.
    pub(crate) async fn complete(self: Box<Self>) -> Result<u64, BlockError> {
        let bytes = self.received;
        let finished = task::spawn_blocking(move || self.finish());
        finished.await.map_err(|_| BlockError::Stopping)?.map(|()| bytes)
    }

    /// Creates the file and allocates space for the whole replica.
    fn create(
        node: Arc<DatanodeInner>,
        order: &CopyOrder,
        head: SourceSummary,
    ) -> Result<Self, BlockError> {
        let header = ContainerHeader {
            layout: LAYOUT_CURRENT,
            container: order.container,
            generation: order.generation,
            replication: order
                .shard()
                .map_or(head.replication, |shard| Replication::Coded(shard.code)),
            shard: order.shard(),
            is_copy: true,
            cluster: node.config.cluster,
            salt: Salt(wire::random::array()),
        };
        let layout = layout(header.layout).expect("new containers have the current layout");

        let needed_bytes = head
            .block_count
            .checked_mul(EXTENT_EXTRA_BYTES)
            .and_then(|extra| extra.checked_add(head.used_bytes + head.used_bytes / (16 << 10)))
            .and_then(|bytes| bytes.checked_add(layout.first_extent()))
            .ok_or(BlockError::Invalid("a replica is not as large as that"))?;
        let disk = node.working_disk()?;
        let space_use = match &order.source {
            CopySource::Shard(_, sources) if sources.coded.is_none() => SpaceUse::Conversion,
            _ => SpaceUse::Data,
        };
        let _claim = disk.claim(space_use, needed_bytes)?;

        node.copies.change(order.container, |copy| {
            copy.report.disk = disk.io.name();
            copy.report.replication = header.replication;
        });

        let failed = |error| disk.io_failed("make a copy", error);
        let file = disk.io.open(&copy_name(order.container), OpenMode::Fresh).map_err(failed)?;
        let copy = Self {
            file: file.clone(),
            header,
            layout,
            head,
            position: layout.first_extent(),
            buffer: Vec::with_capacity(WRITE_BYTES * 2),
            received: 0,
            current: None,
            extents: Vec::new(),
            lost_chunks: BTreeMap::new(),
            skipped: Vec::new(),
            throttle: CopyThrottle {
                bytes_per_second: order.bytes_per_second,
                since_ns: wire::clock::steady_ns(),
                bytes: 0,
            },
            is_named: false,
            disk: disk.clone(),
            node,
        };

        // From here on, dropping `copy` removes the file. Allocating first makes a full disk fail
        // early.
        file.allocate(0, needed_bytes.next_multiple_of(PAGE_BYTES)).map_err(failed)?;
        file.write_at(0, &[&header.encode()]).map_err(failed)?;
        Ok(copy)
    }

    fn id(&self) -> ContainerId {
        self.header.container
    }

    /// Takes the next piece. Returns false after the last one.
    fn take(&mut self, piece: ReplicaPiece) -> Result<bool, BlockError> {
        match piece {
            ReplicaPiece::Head { .. } => Err(BlockError::Invalid("a replica has one head")),
            ReplicaPiece::Block { local, length, digest } => {
                self.begin_block(local, length, digest)?;
                Ok(true)
            }
            ReplicaPiece::Run(run) => self.add_run(&run).map(|()| true),
            ReplicaPiece::SkippedChunks(crcs) => self.skip_chunks(&crcs).map(|()| true),
            ReplicaPiece::SkippedBlocks(ids) => {
                self.skipped.extend(ids);
                match self.current.is_none() && self.block_count() <= self.head.block_count {
                    true => Ok(true),
                    false => Err(BlockError::Invalid("a skipped block does not follow")),
                }
            }
            ReplicaPiece::End => {
                let is_all = self.current.is_none()
                    && self.block_count() == self.head.block_count
                    && (self.received == self.head.used_bytes || !self.skipped.is_empty());
                if is_all {
                    Ok(false)
                } else {
                    Err(BlockError::Invalid("the replica is incomplete"))
                }
            }
        }
    }

    /// Checks a run and appends it to the block that is arriving. The block ends with its last byte.
    pub(crate) fn add_run(&mut self, run: &ChunkRun) -> Result<(), BlockError> {
        let (current, before) = self.current_block()?;
        check_run(run, before, current.length)?;
        self.append(&run.data, &run.crcs)
    }

    /// Leaves a block out, also if its extent was begun. The next extent overwrites that.
    pub(crate) fn skip_block(&mut self, local: LocalId) {
        if let Some(begun) = self.current.take() {
            self.buffer.truncate(begun.offset.saturating_sub(self.position) as usize);
            self.position = self.position.min(begun.offset);
        }
        self.skipped.push(local);
    }

    /// Returns the number of blocks that have arrived or were skipped.
    fn block_count(&self) -> u64 {
        (self.extents.len() + self.skipped.len()) as u64
    }

    /// Returns the block that is arriving, and the number of its bytes so far.
    fn current_block(&self) -> Result<(&IncomingBlock, u64), BlockError> {
        let current = self.current.as_ref().ok_or(BlockError::Invalid("bytes without a block"))?;
        let at = self.position + self.buffer.len() as u64;
        Ok((current, at - current.offset - self.layout.data_offset()))
    }

    /// Appends chunks to the block that is arriving.
    fn append(&mut self, data: &[u8], crcs: &[u32]) -> Result<(), BlockError> {
        let (current, before) = self.current_block()?;
        let is_last = before + data.len() as u64 == current.length;

        self.buffer.extend_from_slice(data);
        self.received += data.len() as u64;
        if let Some(current) = &mut self.current {
            current.crcs.extend_from_slice(crcs);
        }
        if is_last { self.end_block() } else { Ok(()) }
    }

    /// Appends zeros in place of chunks that are damaged at the source.
    fn skip_chunks(&mut self, crcs: &[u32]) -> Result<(), BlockError> {
        for crc in crcs {
            let (current, before) = self.current_block()?;
            if !before.is_multiple_of(CHUNK_BYTES as u64) {
                return Err(BlockError::Invalid("a skipped chunk follows a short one"));
            }
            let length = (current.length - before).min(CHUNK_BYTES as u64) as usize;
            let local = current.header.block.local;
            self.lost_chunks.entry(local).or_default().insert(chunk_count(before));
            self.append(&vec![0; length], &[*crc])?;
        }
        Ok(())
    }

    fn begin_block(
        &mut self,
        local: LocalId,
        length: u64,
        digest: BlockDigest,
    ) -> Result<(), BlockError> {
        let is_next = self.current.is_none()
            && self.extents.last().is_none_or(|(last, _)| *last < local)
            && self.block_count() < self.head.block_count
            && (1..=BLOCK_BYTES_MAX).contains(&length)
            && self.received + length <= self.head.used_bytes;
        if !is_next {
            return Err(BlockError::Invalid("a block of the replica does not follow"));
        }
        self.begin_extent(local, length, Some(digest));
        Ok(())
    }

    /// Begins the extent of the next block. If there is a `digest`, the block must have it.
    pub(crate) fn begin_extent(
        &mut self,
        local: LocalId,
        length: u64,
        digest: Option<BlockDigest>,
    ) {
        let header = ExtentHeader {
            block: BlockId { container: self.id(), local },
            generation: self.header.generation,
            nonce: wire::random::u64(),
            reserved: length,
            is_exact: true,
        };
        let offset = self.position + self.buffer.len() as u64;
        self.buffer.extend_from_slice(&self.layout.encode_header(
            &header,
            offset,
            &self.header.salt,
        ));
        self.current = Some(IncomingBlock { header, offset, length, digest, crcs: Vec::new() });
    }

    fn end_block(&mut self) -> Result<(), BlockError> {
        let Some(IncomingBlock { header, offset, length, digest: expected, crcs }) =
            self.current.take()
        else {
            return Ok(());
        };
        let digest = BlockDigest::new(header.block, length, &crcs);
        if expected.is_some_and(|expected| expected != digest) {
            return Err(BlockError::Corrupt(header.block, "its checksums do not match its digest"));
        }

        let size = self.layout.extent_bytes(length);
        let trailer = ExtentTrailer {
            block: header.block,
            generation: header.generation,
            nonce: header.nonce,
            length,
            digest,
        };
        let mut tail = encode_crcs(&crcs);
        tail.extend_from_slice(&self.layout.encode_trailer(&trailer, offset, &self.header.salt));

        let end = (offset + size - self.position) as usize;
        self.buffer.resize(end - tail.len(), 0);
        self.buffer.extend_from_slice(&tail);
        self.extents.push((header.block.local, Extent { offset, size, length, digest }));
        Ok(())
    }

    /// Writes the whole pages in the buffer.
    fn write_pages(&mut self) -> Result<(), BlockError> {
        self.disk.check(self.id())?;
        let whole = self.buffer.len() - self.buffer.len() % PAGE_BYTES as usize;
        let written = self.file.write_at(self.position, &[&self.buffer[..whole]]);
        written.map_err(|error| self.disk.io_failed("write a copy", error))?;
        self.file.start_writeback(self.position, whole as u64);
        self.position += whole as u64;
        self.buffer.drain(..whole);
        Ok(())
    }

    /// Completes a copy that was fully received: makes it durable, reads it back, seals it and
    /// takes it into service.
    fn finish(mut self) -> Result<(), BlockError> {
        self.write_pages()?;
        let (id, end) = (self.id(), self.position);
        let failed = |error| self.disk.io_failed("finish a copy", error);
        self.file.set_length(end).map_err(failed)?;
        self.sync()?;
        wire::failpoint::hit("datanode_copy_synced");

        if !wire::planted::copy_without_verify() {
            self.verify()?;
        }

        self.check_older()?;

        let seal = encode_seal(&self.header, end, self.head.deletion_done);
        self.file.write_at(PAGE_BYTES, &[&seal]).map_err(failed)?;
        self.sync()?;
        self.file.drop_cached(u64::MAX).map_err(failed)?;
        let page = self.read_back(PAGE_BYTES, PAGE_BYTES as usize)?;
        if decode_seal(&page, &self.header).is_none() {
            return Err(BlockError::Damaged(id, "the seal of the copy failed verification"));
        }
        wire::failpoint::hit("datanode_copy_sealed");

        self.install(end)
    }

    /// Syncs the file under the lock of `Disk::sync`, because the group commit syncs it too.
    fn sync(&self) -> Result<(), BlockError> {
        self.disk.sync("sync a copy", self.id(), || self.file.sync_all())
    }

    fn read_back(&self, offset: u64, length: usize) -> Result<Vec<u8>, BlockError> {
        let read = self.file.read_at(offset, length);
        read.map_err(|error| self.disk.read_failed("read a copy back", error))
    }

    /// Reads every byte from the medium and compares it with the source's digests.
    fn verify(&self) -> Result<(), BlockError> {
        let id = self.id();
        self.file
            .drop_cached(u64::MAX)
            .map_err(|error| self.disk.io_failed("read a copy back", error))?;
        let page = self.read_back(0, PAGE_BYTES as usize)?;
        if page != self.header.encode() {
            return Err(BlockError::Damaged(id, "the header of the copy failed verification"));
        }

        let (mut read_back, mut reported) = (0, 0);
        for (number, (local, extent)) in self.extents.iter().enumerate() {
            if number % 256 == 0 {
                self.node.copies.check(id)?;
            }

            let reader = ExtentReader {
                disk: self.disk.clone(),
                file: self.file.clone(),
                header: self.header,
                layout: self.layout,
                local: *local,
                extent: *extent,
            };
            if !reader.is_as_written(self.lost_chunks.get(local).unwrap_or(&BTreeSet::new()))? {
                let block = BlockId { container: id, local: *local };
                return Err(BlockError::Corrupt(block, "its copy failed verification"));
            }

            read_back += extent.length;
            if read_back - reported >= PROGRESS_REPORT_BYTES {
                reported = read_back;
                self.node.copies.report_progress(&self.node, id, self.received + read_back);
            }
        }
        Ok(())
    }

    /// Fails if the replica that this copy would replace has a chunk that the source skipped. The
    /// source has then been damaged since SCM had it read back.
    fn check_older(&self) -> Result<(), BlockError> {
        let Some(older) = self.node.containers.read().get(&self.id()).cloned() else {
            return Ok(());
        };
        for local in self.lost_chunks.keys().chain(&self.skipped) {
            let stored = StoredBlock::find(&older, *local)?;
            let Some(list) = stored.recovered_list()? else { continue };
            let lost_here = stored.lost_chunks(&list)?;
            let has_more = match self.lost_chunks.get(local) {
                Some(lost) => !lost.is_subset(&lost_here),
                None => (lost_here.len() as u64) < list.count(),
            };
            if has_more {
                return Err(BlockError::Refused(
                    self.id(),
                    "its source lacks data that is intact here",
                ));
            }
        }
        Ok(())
    }

    /// Gives the file its final name. This replaces the file of the `older` replica.
    fn rename(&self, older: Option<&Arc<Container>>) -> Result<(), BlockError> {
        let (id, disk) = (self.id(), &self.disk);
        let mark = |is_dropped| {
            if let Some(older) = older {
                older.state.lock().is_dropped = is_dropped;
            }
        };

        // Under this lock no deletion punches holes into the older replica, whose file could be the
        // copy's by then.
        let _writer = disk.index_writer.lock();
        mark(true);
        let renamed = disk.unsettle(id).and_then(|()| {
            let renamed = disk.io.rename(&copy_name(id), &file_name(id));
            renamed.map_err(|error| disk.io_failed("name a copy", error))
        });
        renamed.inspect_err(|_| mark(false))
    }

    /// Gives the file its final name, enters its blocks into the index and adds it to the replicas
    /// in service.
    fn install(mut self, end: u64) -> Result<(), BlockError> {
        let (id, node, disk) = (self.id(), self.node.clone(), self.disk.clone());
        let failed = |error| disk.io_failed("name a copy", error);

        let named = {
            let _creating = node.creating.lock();
            node.copies.check(id)?;
            let older = node.older_than(id, self.header.generation)?;
            self.rename(older.as_ref())?;
            self.is_named = true;
            // Older replicas are dropped only now. A crash or an error before this leaves them as
            // they were.
            disk.io
                .sync_names()
                .map_err(failed)
                .map(|()| node.forget_older(&self.header, older.as_ref()))
        };
        wire::failpoint::hit("datanode_copy_named");

        // `creating` is released here, since writing the rows may take seconds. No replica of this
        // container can be created or dropped meanwhile, because its copy still counts as running.
        let mut state = ContainerInner {
            next_offset: end,
            zeroed_end: end,
            allocated_end: end,
            is_sealed: true,
            deletion_done: self.head.deletion_done,
            ..ContainerInner::default()
        };
        let extents = std::mem::take(&mut self.extents);
        for (_, extent) in &extents {
            state.add_block(extent);
        }
        for local in self.lost_chunks.keys() {
            state.add_damaged(*local);
        }
        // A copy finds what it lacks by comparing sums of digests, which shards cannot do.
        for local in self.skipped.iter().filter(|_| self.header.shard.is_some()) {
            state.add_missing(*local);
        }

        let container = Arc::new(Container::new(
            self.header,
            self.layout,
            disk.clone(),
            Some(self.file.clone()),
            state,
        ));

        if let Err(error) = named.and_then(|()| add_to_index(&container, &extents)) {
            // The file is complete and has its name, so the next start will find it. Until then,
            // the entry in `lost` prevents a second replica beside it and makes SCM have it
            // dropped.
            let mut report = container.report();
            (report.condition, report.is_unhealthy) = (ReplicaCondition::Lost, true);
            node.lost.lock().insert(id, report);
            return Err(error);
        }

        node.lost.lock().remove(&id);
        node.containers.write().insert(id, container.clone());
        disk.files.opened(&container);
        // Removed last, so that a report always finds either the copy or the replica.
        node.copies.remove(id);
        Ok(())
    }
}

/// Writes a copy's rows into the index.
fn add_to_index(
    container: &Arc<Container>,
    extents: &[(LocalId, Extent)],
) -> Result<(), BlockError> {
    let (id, disk) = (container.id(), &container.disk);
    let commit = |batch, is_durable| {
        let _writer = disk.index_writer.lock();
        disk.flush_index_with(batch, is_durable, &[])
    };

    commit(IndexBatch { purge: vec![id], ..IndexBatch::default() }, false)?;
    for rows in extents.chunks(ROWS_PER_COMMIT) {
        let put_blocks = rows.iter().map(|(local, extent)| (id, *local, *extent)).collect();
        commit(IndexBatch { put_blocks, ..IndexBatch::default() }, false)?;
    }

    let row = container.row(&container.state.lock(), None);
    commit(IndexBatch { put_containers: vec![(id, row)], ..IndexBatch::default() }, true)
}

impl Drop for CopyFile {
    fn drop(&mut self) {
        if self.is_named || self.disk.is_failed() {
            return;
        }
        // If this fails, the next start removes the file.
        let removed =
            self.disk.io.remove(&copy_name(self.id())).and_then(|()| self.disk.io.sync_names());
        if let Err(error) = removed {
            tracing::warn!(
                container = %self.id(),
                %error,
                "the file of a failed copy stays until the next start"
            );
        }
    }
}

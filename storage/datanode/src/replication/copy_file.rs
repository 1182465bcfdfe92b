//! Writes, verifies and installs the file of a copied replica or a rebuilt shard.
//!
//! SCM may delete the source once a copy is reported, so a partial or corrupt copy must never look
//! like a replica. [`CopyFile`] writes under a temporary name, syncs, reads every byte back from
//! disk to verify it, marks the file as closed to new blocks, and only then renames it. The
//! invariants are listed in `copy`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use platform::disk::{BlockFile, OpenMode};
use platform::task;
use wire::ids::{BlockId, ContainerId, LocalId};
use wire::limits::{BLOCK_BYTES_MAX, CHUNK_BYTES};
use wire::scm::ReplicaCondition;
use wire::storage::block::Replication;
use wire::storage::chunk::{BlockDigest, ChunkRun, chunk_count};
use wire::storage::datanode::ReplicaPiece;

use crate::block::stored_block::{ExtentReader, StoredBlock};
use crate::block::write::check_chunk_run;
use crate::context::DatanodeContext;
use crate::context::copy_registry::{CopyCommand, CopyRegistry, CopySource};
use crate::disk::Disk;
use crate::disk::container::{Container, ContainerInner};
use crate::disk::space::{SpaceClaim, SpaceUse};
use crate::error::BlockError;
use crate::format::extent::{
    ContainerHeader, Extent, ExtentHeader, ExtentTrailer, PAGE_BYTES, Salt, decode_seal,
    encode_crcs, encode_seal,
};
use crate::format::file_names::{copy_name, file_name};
use crate::format::layout::{ContainerLayout, LAYOUT_CURRENT, layout};
use crate::index::IndexBatch;
use crate::replication::source::SourceSummary;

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
            let bandwidth = copies.bandwidth(container);
            if bandwidth != self.bytes_per_second {
                *self = Self { bytes_per_second: bandwidth, since_ns: now_ns, bytes };
            }
            if bandwidth == 0 {
                return Ok(());
            }

            let due_ns = u128::from(bytes - self.bytes) * 1_000_000_000 / u128::from(bandwidth);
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
    node: Arc<DatanodeContext>,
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
    /// If extents are allocated separately: the end of the last one, and the space for the rest.
    unallocated: Option<(u64, SpaceClaim)>,
}

/// The block that is being received.
struct IncomingBlock {
    header: ExtentHeader,
    offset: u64,
    length: u64,
    /// None for a piece that is computed here.
    digest: Option<BlockDigest>,
    crcs: Vec<u32>,
}

impl CopyFile {
    /// Creates the file for a replica with the size and the deletion number of `head`.
    pub(crate) async fn begin(
        node: &Arc<DatanodeContext>,
        command: &CopyCommand,
        head: SourceSummary,
    ) -> Result<Box<Self>, BlockError> {
        let (node, command) = (node.clone(), command.clone());
        let created =
            task::spawn_blocking(move || Self::create(node, &command, head).map(Box::new));
        created.await.map_err(|_| BlockError::Stopping)?
    }

    /// Writes the buffer if it is full enough, and enforces the bandwidth limit.
    pub(crate) async fn write_if_full(mut self: Box<Self>) -> Result<Box<Self>, BlockError> {
        if self.buffer.len() < WRITE_BYTES {
            return Ok(self);
        }
        let (node, id) = (self.node.clone(), self.id());
        node.copies.check(id)?;

        let bytes = self.buffer.len() as u64;
        self.disk.throttle.wait_for_admission(bytes).await;
        let permits = self.disk.permit_chunk_run(bytes).await?;
        let written = self.disk.load.clone().spawn_blocking(move || {
            self.write_pages()?;
            self.disk.commits.written(id, &self.file, permits);
            Ok::<_, BlockError>(self)
        });
        let mut copy = written.await.map_err(|_| BlockError::Stopping)??;

        node.copies.report_progress(&node.changes, id, copy.received);
        copy.throttle.wait(&node.copies, id, copy.received).await?;
        Ok(copy)
    }

    /// Verifies the copy and puts it into service. Returns the number of bytes received.
    pub(crate) async fn complete(self: Box<Self>) -> Result<u64, BlockError> {
        let bytes = self.received;
        let finished = task::spawn_blocking(move || self.finish());
        finished.await.map_err(|_| BlockError::Stopping)?.map(|()| bytes)
    }

    /// Creates the file and allocates space for the whole replica.
    fn create(
        node: Arc<DatanodeContext>,
        command: &CopyCommand,
        head: SourceSummary,
    ) -> Result<Self, BlockError> {
        let header = ContainerHeader {
            layout: LAYOUT_CURRENT,
            container: command.container,
            generation: command.generation,
            replication: command
                .shard()
                .map_or(head.replication, |shard| Replication::Coded(shard.code)),
            shard: command.shard(),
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
        let space_use = match &command.source {
            CopySource::Shard(_, sources) if sources.coded.is_none() => SpaceUse::Conversion,
            _ => SpaceUse::Data,
        };
        let claim = disk.claim(space_use, needed_bytes)?;

        node.copies.record_target(command.container, &disk, header.replication);

        let failed = |error| disk.io_failed("make a copy", error);
        let file = disk.io.open(&copy_name(command.container), OpenMode::Fresh).map_err(failed)?;
        let mut copy = Self {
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
                bytes_per_second: command.bytes_per_second,
                since_ns: wire::clock::steady_ns(),
                bytes: 0,
            },
            is_named: false,
            unallocated: None,
            disk: disk.clone(),
            node,
        };

        // From here on, dropping `copy` removes the file. Allocating first makes a full disk fail
        // early.
        if disk.needs_separate_extents() {
            disk.mark_extents_separate(&*file)?;
            copy.unallocated = Some((layout.first_extent(), claim));
        } else {
            file.allocate(0, needed_bytes.next_multiple_of(PAGE_BYTES)).map_err(failed)?;
        }
        file.write_at(0, &[&header.encode()]).map_err(failed)?;
        Ok(copy)
    }

    fn id(&self) -> ContainerId {
        self.header.container
    }

    /// Consumes the next message of the source's stream. Returns false after the last one.
    pub(crate) fn take(&mut self, piece: ReplicaPiece) -> Result<bool, BlockError> {
        match piece {
            ReplicaPiece::Head { .. } => Err(BlockError::Invalid("a replica has one head")),
            ReplicaPiece::Block { local, length, digest } => {
                self.begin_block(local, length, digest)?;
                Ok(true)
            }
            ReplicaPiece::Run(run) => self.add_chunk_run(&run).map(|()| true),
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
    pub(crate) fn add_chunk_run(&mut self, run: &ChunkRun) -> Result<(), BlockError> {
        let (current, before) = self.current_block()?;
        check_chunk_run(run, before, current.length)?;
        self.append(&run.data, &run.crcs)
    }

    /// Omits a block, even if its extent was already started. The next extent overwrites that part.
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

    /// Allocates the extents begun since the last call, unless the whole file is allocated.
    fn allocate_extents(&mut self) -> Result<(), BlockError> {
        let Some((start, claim)) = &mut self.unallocated else { return Ok(()) };
        let first = self.extents.partition_point(|(_, it)| it.offset + it.size <= *start);
        let ends = self.extents[first..].iter().map(|(_, extent)| extent.offset + extent.size);
        let current =
            self.current.as_ref().map(|it| it.offset + self.layout.extent_bytes(it.length));
        for end in ends.chain(current) {
            if end > *start {
                let allocated = self.file.allocate(*start, end - *start);
                allocated.map_err(|error| self.disk.io_failed("write a copy", error))?;
                claim.spend(end - *start);
                *start = end;
            }
        }
        Ok(())
    }

    /// Writes the complete pages in the buffer.
    fn write_pages(&mut self) -> Result<(), BlockError> {
        self.disk.check(self.id())?;
        self.allocate_extents()?;
        let whole = self.buffer.len() - self.buffer.len() % PAGE_BYTES as usize;
        let written = self.file.write_at(self.position, &[&self.buffer[..whole]]);
        written.map_err(|error| self.disk.io_failed("write a copy", error))?;
        self.file.start_writeback(self.position, whole as u64);
        self.position += whole as u64;
        self.buffer.drain(..whole);
        Ok(())
    }

    /// Completes a copy that was fully received: syncs it, reads it back, seals it and puts it into
    /// service.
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
                self.node.copies.report_progress(&self.node.changes, id, self.received + read_back);
            }
        }
        Ok(())
    }

    /// Fails if the replica that this copy would replace has an intact chunk that the source
    /// skipped. That means the source was damaged after SCM had it verified.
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

        // The lock keeps deletions from punching the older replica, whose file name may refer to
        // the copy by then.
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
        // SCM detects the missing blocks of a copy by comparing digest sums between replicas.
        // Shards have different digests, so record their missing blocks here.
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
            // The file is complete and renamed, so the next start will find it. Until then, the
            // entry in `lost` prevents a second replica and makes SCM request a drop.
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

//! Compacts replicas where hole punching does not free the space. The worker, its metrics and its
//! temporary file are named `rewrite`. The same worker runs `relocation`.
//!
//! Deletion normally frees a block's space by hole punching (`block::deletion`). Without that, a
//! container file with one live block would keep its full size. So once deleted blocks take up at
//! least half of a *sealed* file (one that accepts no new blocks), this worker copies the live
//! blocks into a new file on the same disk. It does the same if a copy-on-write file system keeps
//! the space of holes (`disk::container::retained`). On any file system, the same procedure rescues
//! a file that was unlinked while the datanode still had it open.
//!
//! ```text
//! copy the live blocks to <id>.rewrite -> seal, sync -> read back
//!     -> one durable index commit: the new block rows, and the row `Compaction`
//!     -> rename to <id>.container
//! ```
//!
//! The commit to the disk's index is the point of no return. Its row `Compaction` records that the
//! block rows now describe the new file. After a crash, `startup::compaction_recovery` keeps the
//! new file if that commit is durable, and the old one otherwise. To SCM it remains the same
//! replica.
//!
//! The new file gets a new [`Container`]. The old one is marked as dropped, so deletions and
//! repairs that still refer to it abort, and SCM requests them again. Reads in progress continue in
//! the old file.
//!
//! An open replica must be sealed before it can be compacted. The datanode makes SCM close it by
//! reporting it as full. That happens when deleted blocks take up half of it and at least 64 MiB,
//! or when it reaches the largest size that the disk has reserved space to compact.
//!
//! Invariants:
//! * The old file is replaced only after every live block has been read back from the new one.
//! * A replica is not compacted if it has damaged blocks, or data that failed verification in crash
//!   recovery (`format::recovery`). Compaction would discard their intact chunks, which may be the
//!   last copies.

use std::sync::Arc;
use std::time::Duration;

use platform::disk::{BlockFile, OpenMode};
use platform::task;
use platform::worker::{Progress, Spec, Worker};
use wire::ids::LocalId;
use wire::status::{Failure, Status};
use wire::storage::chunk::chunk_count;
use wire::storage::scrub::COMPACTION_WORKER;

use crate::block::read::{CHUNKS_PER_RUN, StoredBlockReader};
use crate::context::DatanodeContext;
use crate::disk::container::{Container, ContainerInner, RemovedFile};
use crate::disk::space::{SpaceClaim, SpaceUse};
use crate::error::BlockError;
use crate::format::extent::{
    Extent, ExtentHeader, ExtentTrailer, PAGE_BYTES, encode_crcs, encode_seal,
};
use crate::format::extent_check::ExtentCheck;
use crate::format::file_names::file_name;
use crate::index::{DiskRow, IndexBatch};
use crate::metrics;
use crate::relocation::{FREED_BYTES_MIN, Relocator};
use crate::startup::compaction_recovery::{compaction_file_name, no_compaction};

/// How often the worker checks for a replica to compact.
const INTERVAL: Duration = Duration::from_secs(1);
/// The delay after a failure. It is longer, because the failure may have wasted a complete copy.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// An iteration starts no further block after this many bytes.
const TURN_BYTES: u64 = 16 << 20;
/// Minimum number of dead bytes for which an open replica is closed. Writers notice each close.
const CLOSE_BYTES_MIN: u64 = 64 << 20;
/// Number of bytes that the index needs for a block while it has both the old and the new row.
const ROW_BYTES: u64 = 128;

/// Returns the number of bytes that a compaction frees, or 0 if that is not worth its writes.
fn bytes_to_free(state: &ContainerInner, can_punch: bool) -> u64 {
    if can_punch {
        return state.retained_to_free().filter(|it| !it.can_relocate).map_or(0, |it| it.bytes);
    }
    if state.dead_bytes() >= state.live_bytes() { state.dead_bytes() } else { 0 }
}

/// Returns the number of free bytes that a compaction needs.
fn space_needed(state: &ContainerInner) -> u64 {
    state.live_bytes() + state.block_count * ROW_BYTES
}

/// Returns whether no block is being added to a replica, and all its data is in intact, indexed
/// blocks.
fn is_compactable(state: &ContainerInner) -> bool {
    state.is_sealed
        && !state.is_dropped
        && !state.repair.is_running
        && state.in_flight.is_empty()
        && state.recent.is_empty()
        && !state.is_unhealthy()
        && state.quarantined_pages == 0
        && state.quarantined.is_empty()
}

/// The worker that compacts replicas, one at a time.
#[derive(Default)]
pub(crate) struct Compactor {
    current: Option<Compaction>,
    relocator: Relocator,
}

impl Worker for Compactor {
    type Owner = DatanodeContext;

    fn spec(&self, _: &DatanodeContext) -> Spec {
        Spec { retry_interval: RETRY_INTERVAL, ..Spec::new(COMPACTION_WORKER, "bytes", INTERVAL) }
    }

    async fn run_once(&mut self, node: &Arc<DatanodeContext>) -> Result<Progress, Failure> {
        if self.current.is_some() || self.relocator.is_running() {
            node.disk.throttle.wait_for_admission(TURN_BYTES).await;
        }
        let (node, mut worker) = (node.clone(), std::mem::take(self));
        let turn = task::spawn_blocking(move || (worker.step(&node), worker));

        let turn = turn.await.map_err(|_| Failure::new(Status::Internal, "a rewrite panicked"))?;
        let progress;
        (progress, *self) = turn;
        Ok(progress?)
    }
}

impl Compactor {
    /// Runs the next step of a relocation or a compaction. Blocking.
    fn step(&mut self, node: &DatanodeContext) -> Result<Progress, BlockError> {
        if let Some(kind) = node.disk.copy_on_write.filter(|_| !node.disk.is_failed()) {
            node.disk.commit_frees_if_short();
            for container in node.all_containers() {
                // An error is handled where it is detected, and must not hold up other replicas.
                let _ = container.measure_retained(kind);
            }
            // The search also closes open replicas, whose relocation may need less space.
            let search = |_: &BlockError| drop(pick_candidate(node));
            if self.current.is_none()
                && find_removed(node).is_none()
                && let Some(progress) = self.relocator.step(node).inspect_err(search)?
            {
                return Ok(progress);
            }
        }
        run_step(node, &mut self.current)
    }
}

/// Starts a compaction or runs the next step of the `current` one. Blocking.
fn run_step(
    node: &DatanodeContext,
    current: &mut Option<Compaction>,
) -> Result<Progress, BlockError> {
    let more = |done| Progress { has_more: true, ..Progress::done(done) };
    let best = pick_candidate(node);
    let Some(mut compaction) = current.take() else {
        *current = find_removed(node).or(best).map(Compaction::begin).transpose()?;
        return Ok(Progress { has_more: current.is_some(), ..Progress::done(0) });
    };

    let stepped = match (compaction.to_copy.is_empty(), compaction.is_synced) {
        (false, _) => compaction.copy_some().map(more),
        (true, false) => compaction.seal().map(|()| more(0)),
        _ if compaction.verified < compaction.copied.len() => {
            compaction.verify_some().map(|()| more(0))
        }
        _ => compaction
            .install(node)
            .map(|()| Progress { has_more: compaction.is_committed, ..more(0) }),
    };

    // If the replica was dropped, repaired or found damaged meanwhile, abandon the compaction
    // without an error.
    if compaction.is_committed || compaction.is_unchanged(&compaction.old.state.lock()) {
        let progress = stepped?;
        *current = (!compaction.is_committed).then_some(compaction);
        return Ok(progress);
    }
    Ok(Progress::done(0))
}

/// Returns a replica whose file was unlinked, if it can be compacted now.
fn find_removed(node: &DatanodeContext) -> Option<Arc<Container>> {
    let containers: Vec<Arc<Container>> = node.containers.read().values().cloned().collect();
    containers.into_iter().find(|container| {
        let state = container.state.lock();
        let is_due = state.removed == Some(RemovedFile::Open) && is_compactable(&state);
        let needed = space_needed(&state);
        drop(state);

        let disk = &container.disk;
        is_due
            && !disk.is_failed()
            && disk.available_for(SpaceUse::Replacement).is_ok_and(|available| needed <= available)
    })
}

/// Marks open replicas as full if they should be closed. Returns the sealed replica whose
/// compaction frees the most, among those for which there is enough free space.
fn pick_candidate(node: &DatanodeContext) -> Option<Arc<Container>> {
    let disk = &node.disk;
    if !disk.may_compact() || disk.is_failed() {
        return None;
    }
    let available = disk.available_for(SpaceUse::Replacement).ok()?;

    let (mut best, mut best_bytes) = (None, 0);
    for container in node.all_containers() {
        let mut state = container.state.lock();
        let freed_bytes = bytes_to_free(&state, disk.can_punch);
        let is_to_close = state.next_offset >= disk.compactable_bytes_max
            || freed_bytes >= CLOSE_BYTES_MIN
            || state
                .retained_to_free()
                .is_some_and(|it| it.can_relocate && it.bytes >= FREED_BYTES_MIN);
        if is_to_close && !state.is_sealed && !std::mem::replace(&mut state.is_full, true) {
            disk.changed(container.id());
        }

        let is_candidate = is_compactable(&state)
            && state.fetches == 0
            && freed_bytes >= FREED_BYTES_MIN
            && space_needed(&state) <= available;
        if is_candidate && freed_bytes > best_bytes {
            (best, best_bytes) = (Some(container.clone()), freed_bytes);
        }
    }
    best
}

/// A block in the new file.
struct CopiedBlock {
    local: LocalId,
    from: Extent,
    to: Extent,
}

/// The compaction of one replica. Dropping it before its commit removes the new file.
struct Compaction {
    old: Arc<Container>,
    /// The end of the old file when the compaction started. A repair would move it.
    old_end: u64,
    /// The last deletion transaction whose blocks are certainly not in the new file.
    deletion_done: u64,
    space: SpaceClaim,
    file: Arc<dyn BlockFile>,
    /// Where the next extent of the new file begins.
    end: u64,
    /// The blocks that remain to be copied, in reverse file order.
    to_copy: Vec<LocalId>,
    copied: Vec<CopiedBlock>,
    /// The number of copied blocks that were read back.
    verified: usize,
    is_synced: bool,
    is_committed: bool,
}

impl Compaction {
    /// Lists the blocks and creates the new file.
    fn begin(old: Arc<Container>) -> Result<Self, BlockError> {
        let (id, disk) = (old.id(), old.disk.clone());
        let (old_end, deletion_done, needed_bytes) = {
            let state = old.state.lock();
            (state.next_offset, state.deletion_done, space_needed(&state))
        };
        let space = disk.claim(SpaceUse::Replacement, needed_bytes)?;
        let to_copy = old.blocks_in_reverse_file_order()?;

        // Clear any `Compaction` row left by an earlier compaction. After a crash, it would make
        // recovery treat this file as complete.
        {
            let _writer = disk.index_writer.lock();
            disk.flush_index_with(no_compaction(), true, &[])?;
        }

        let failed = |error| disk.io_failed("rewrite a container", error);
        let compaction = Self {
            old_end,
            deletion_done,
            space,
            file: disk.io.open(&compaction_file_name(id), OpenMode::Fresh).map_err(failed)?,
            end: old.layout.first_extent(),
            to_copy,
            copied: Vec::new(),
            verified: 0,
            is_synced: false,
            is_committed: false,
            old,
        };
        disk.mark_extents_separate(&*compaction.file)?;
        compaction.write(0, &[&compaction.old.header.encode()])?;
        Ok(compaction)
    }

    fn is_unchanged(&self, state: &ContainerInner) -> bool {
        is_compactable(state) && state.next_offset == self.old_end
    }

    fn write(&self, offset: u64, parts: &[&[u8]]) -> Result<(), BlockError> {
        let disk = &self.old.disk;
        disk.check(self.old.id())?;
        self.file.write_at(offset, parts).map_err(|error| disk.io_failed("rewrite a block", error))
    }

    /// Copies the next blocks, and returns the number of bytes written.
    fn copy_some(&mut self) -> Result<u64, BlockError> {
        let start = self.end;
        while self.end - start < TURN_BYTES
            && let Some(local) = self.to_copy.pop()
        {
            match self.copy_block(local) {
                // A block that was deleted meanwhile is left out.
                Ok(()) | Err(BlockError::NoBlock(_)) => {}
                Err(error) => return Err(error),
            }
        }
        self.file.start_writeback(start, self.end - start);
        Ok(self.end - start)
    }

    /// Appends a block to the new file. Its reader checks every chunk and records damage.
    fn copy_block(&mut self, local: LocalId) -> Result<(), BlockError> {
        let (layout, salt) = (self.old.layout, &self.old.header.salt);
        let pinned = self.old.pin(local)?;
        let from = pinned.extent;
        let to = Extent { offset: self.end, size: layout.extent_bytes(from.length), ..from };
        // The space was claimed, but other processes may have filled the disk.
        let disk = &self.old.disk;
        disk.check_index_space()?;
        if disk.needs_separate_extents() {
            let allocated = self.file.allocate(to.offset, to.size);
            allocated.map_err(|error| disk.io_failed("rewrite a block", error))?;
        }

        let (block, generation) = (self.old.block(local), self.old.header.generation);
        let (nonce, length) = (wire::random::u64(), from.length);
        let header = ExtentHeader { block, generation, nonce, reserved: length, is_exact: true };
        self.write(to.offset, &[&layout.encode_header(&header, to.offset, salt)])?;

        let reader = StoredBlockReader::entire_block(pinned);
        let crcs = reader.read_crcs()?;
        let mut position = to.offset + layout.data_offset();
        for first in (0..chunk_count(length)).step_by(CHUNKS_PER_RUN as usize) {
            let run = reader.read_chunk_run(
                &crcs,
                first,
                chunk_count(length).min(first + CHUNKS_PER_RUN),
            )?;
            self.write(position, &[&run.data])?;
            position += run.data.len() as u64;
        }

        let trailer = ExtentTrailer { block, generation, nonce, length, digest: from.digest };
        let tail = [encode_crcs(&crcs), layout.encode_trailer(&trailer, to.offset, salt)].concat();
        let padding = vec![0; (to.offset + to.size - position) as usize - tail.len()];
        self.write(position, &[&padding, &tail])?;

        self.end += to.size;
        self.space.spend(to.size);
        self.copied.push(CopiedBlock { local, from, to });
        Ok(())
    }

    /// Seals the new file, makes it and its name durable, and reads its first pages back.
    fn seal(&mut self) -> Result<(), BlockError> {
        let (id, disk) = (self.old.id(), &self.old.disk);
        let seal = encode_seal(&self.old.header, self.end, self.deletion_done);
        self.write(PAGE_BYTES, &[&seal])?;

        // Bypass the lock of `Disk::sync`: this sync takes long, and no client write depends on it.
        if let Err(error) = self.file.sync_all().and_then(|()| disk.io.sync_names()) {
            disk.fail("sync a rewritten container", &error);
            return Err(BlockError::DiskFailed(id));
        }
        wire::failpoint::hit("datanode_rewrite_synced");

        if self.read_back(0, 2 * PAGE_BYTES)? != [self.old.header.encode(), seal].concat() {
            return Err(BlockError::Damaged(id, "its new file failed verification"));
        }
        self.is_synced = true;
        Ok(())
    }

    fn read_back(&self, start: u64, end: u64) -> Result<Vec<u8>, BlockError> {
        let read = self.file.read_uncached(start, (end - start) as usize);
        read.map_err(|error| self.old.disk.read_failed("read a rewritten container", error))
    }

    /// Reads the next blocks of the new file back from the medium.
    fn verify_some(&mut self) -> Result<(), BlockError> {
        let mut bytes = 0;
        while bytes < TURN_BYTES
            && let Some(block) = self.copied.get(self.verified)
        {
            let mut check = ExtentCheck::new(block.local, block.to, self.old.layout);
            while let range = check.next_range()
                && !range.is_empty()
            {
                check.feed(&self.read_back(range.start, range.end)?);
            }
            if check.damage(&self.old.header).is_some() {
                let what = "its new file failed verification";
                return Err(BlockError::Damaged(self.old.id(), what));
            }

            bytes += block.to.size;
            self.verified += 1;
        }
        Ok(())
    }

    /// Replaces the old file with the new one. Does nothing if the replica is being sent to another
    /// datanode, or has changed.
    fn install(&mut self, node: &DatanodeContext) -> Result<(), BlockError> {
        let old = self.old.clone();
        let (id, disk) = (old.id(), &old.disk);
        let old_file = old.file()?;
        if old.state.lock().fetches > 0 {
            return Ok(());
        }
        let _creating = node.creating.lock();
        let _writer = disk.index_writer.lock();
        if node.is_stopping() {
            return Err(BlockError::Stopping);
        }

        // Every live block must be in the new file. Those deleted meanwhile are erased there too.
        let live = old.indexed_blocks()?;
        let (kept, deleted): (Vec<_>, Vec<_>) =
            self.copied.iter().partition(|block| live.get(&block.local) == Some(&block.from));
        if kept.len() != live.len() {
            return Err(BlockError::Refused(id, "it has changed while it was rewritten"));
        }

        // From here on, the old replica only serves readers.
        let state = {
            let mut state = old.lock_with_file(old_file);
            if !self.is_unchanged(&state) || state.fetches > 0 {
                return Ok(());
            }
            let new_state = ContainerInner {
                next_offset: self.end,
                zeroed_end: self.end,
                allocated_end: self.end,
                is_full: false,
                removed: None,
                retained: None,
                to_punch: deleted.iter().map(|block| (block.local, block.to)).collect(),
                pins: Default::default(),
                ..state.clone()
            };
            (state.is_dropped, state.replaced) = (true, Some(live));
            new_state
        };

        let new =
            Container::new(old.header, old.layout, disk.clone(), Some(self.file.clone()), state);
        let batch = IndexBatch {
            purge: vec![id],
            put_blocks: kept.iter().map(|block| (id, block.local, block.to)).collect(),
            put_pending_punches: deleted.iter().map(|block| (id, block.local, block.to)).collect(),
            put_containers: vec![(id, new.row(&new.state.lock(), None))],
            put_disk_rows: vec![DiskRow::Compaction.with(&Some((id, self.end)))],
            ..IndexBatch::default()
        };
        if let Err(error) = disk.flush_index_with(batch, true, &[]) {
            // Either nothing was committed, or the disk has failed and recovery will decide.
            if !disk.is_failed() {
                let mut state = old.state.lock();
                (state.is_dropped, state.replaced) = (false, None);
            }
            return Err(error);
        }
        self.is_committed = true;
        wire::failpoint::hit("datanode_rewrite_indexed");

        // After an error it is unknown which name the file has, so only recovery can complete the
        // compaction.
        let named = disk.io.rename(&compaction_file_name(id), &file_name(id));
        if let Err(error) = named.and_then(|()| disk.io.sync_names()) {
            disk.lose("name a rewritten container", &error);
            return Err(BlockError::DiskFailed(id));
        }
        wire::failpoint::hit("datanode_rewrite_named");
        // If this fails, the next start or the next compaction clears the row.
        let _ = disk.flush_index_with(no_compaction(), true, &[]);

        let new = Arc::new(new);
        node.containers.write().insert(id, new.clone());
        disk.files.opened(&new);
        disk.changed(id);
        disk.record_free();

        let freed_bytes = self.old_end.saturating_sub(self.end);
        metrics::compaction_done(freed_bytes);
        tracing::info!(container = %id, freed_bytes, "container replica rewritten");
        Ok(())
    }
}

impl Drop for Compaction {
    fn drop(&mut self) {
        let (id, disk) = (self.old.id(), &self.old.disk);
        if self.is_committed || disk.is_failed() {
            return;
        }
        if let Err(error) =
            disk.io.remove(&compaction_file_name(id)).and_then(|()| disk.io.sync_names())
        {
            tracing::warn!(
                container = %id,
                %error,
                "the file of an unfinished rewrite stays until the next start"
            );
        }
    }
}

//! One replica of a container: allocates space in its file, and tracks its writers and readers.
//!
//! ```text
//! | header | seal | extent | (hole) | extent | zero-filled | allocated |
//!                                next_offset ^  zeroed_end ^           ^ allocated_end
//! ```
//!
//! An *extent* is the range that holds one block, and a hole is left where a block was deleted. The
//! *seal* is a page that is written when the replica stops accepting new blocks.
//!
//! Space is allocated sequentially and never reused: an extent belongs to one write permanently,
//! even if that write fails. So a delayed write or a repeated hole punch cannot hit another block.
//! The file is zero-filled ahead of the writers, so that syncing a small block does not also have
//! to update file system metadata. On a copy-on-write file system that would not help, and the file
//! grows by one extent at a time instead (see `retained`).
//!
//! The replica's state lists a write in `writing` (by block id) and `in_flight` (by offset) until
//! its bytes are synced. Its block is then in the map `recent` until the disk's index has a row for
//! it. A reader *pins* its block, and deletion does not punch a pinned block.
//!
//! The lock `state` guards these offsets and lists, `growth` is held to extend or zero the file,
//! and `file` guards the open handle. Lock order: take `growth`, `file` and `Disk::index_writer`
//! before `state`.
//!
//! Invariants:
//! * A local id (a block's number in its container) is written successfully at most once, and never
//!   after it was deleted. Only a repair moves a block to another extent of the same file.
//! * Zero-filling writes only at or above `zeroed_end`, while holding `growth`. No extent is
//!   allocated there in the meantime.

mod guards;
mod retained;
mod state;

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::ops::RangeInclusive;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use platform::disk::{BlockFile, OpenMode, is_process_error, write_zeros};
use wire::ids::{BlockId, ContainerId, Generation, LocalId};
use wire::scm::{RepairReport, ReplicaCondition, ReplicaReport, UNREADABLE_BLOCKS_MAX};
use wire::storage::block::Replication;

use crate::disk::Disk;
use crate::disk::space::SpaceUse;
use crate::error::BlockError;
use crate::format::extent::{ContainerHeader, Extent, ExtentHeader, PAGE_BYTES};
use crate::format::file_names::file_name;
use crate::format::layout::ContainerLayout;
use crate::index::{ContainerRow, IndexBatch, IndexError, RowHeader};
use crate::metrics;

pub(crate) use self::guards::{ExtentReservation, PinnedBlock};
pub(crate) use self::state::{ContainerInner, RemovedFile};

/// Number of zero bytes written per hold of the growth lock. A writer that needs the lock waits no
/// longer than that.
const PREPARE_SLICE_BYTES: u64 = 256 << 10;

/// One replica on one disk.
pub(crate) struct Container {
    pub(crate) header: ContainerHeader,
    pub(crate) layout: &'static dyn ContainerLayout,
    pub(crate) disk: Arc<Disk>,
    file: Mutex<Option<Arc<dyn BlockFile>>>,
    pub(crate) growth: Mutex<()>,
    pub(crate) state: Mutex<ContainerInner>,
}

/// A deletion that is being committed to the index.
pub(crate) struct BlockDeletion {
    pub(crate) container: Arc<Container>,
    /// The last deletion transaction that it applies.
    pub(crate) transaction: u64,
    /// The block ids in all its transactions.
    pub(crate) blocks: BTreeSet<LocalId>,
    /// Live blocks to remove.
    pub(crate) removed: Vec<(LocalId, Extent)>,
    /// Quarantined extents with these ids. They are freed too, because OM has deleted the ids.
    pub(crate) quarantined: Vec<(LocalId, Extent)>,
}

/// The outcome of beginning a write.
pub(crate) enum WriteAdmission {
    /// Space was allocated.
    Reserved(ExtentReservation),
    /// The block is durable already. This may be a repeated request.
    Exists(Extent),
    /// The file must grow first, which may block. Retry on a blocking thread.
    MustWait,
}

impl Container {
    pub(crate) fn new(
        header: ContainerHeader,
        layout: &'static dyn ContainerLayout,
        disk: Arc<Disk>,
        file: Option<Arc<dyn BlockFile>>,
        state: ContainerInner,
    ) -> Self {
        Self {
            header,
            layout,
            disk,
            file: Mutex::new(file),
            growth: Mutex::new(()),
            state: Mutex::new(state),
        }
    }

    pub(crate) fn id(&self) -> ContainerId {
        self.header.container
    }

    pub(crate) fn block(&self, local: LocalId) -> BlockId {
        BlockId { container: self.id(), local }
    }

    /// Returns the file, and opens it if it is closed.
    pub(crate) fn file(self: &Arc<Self>) -> Result<Arc<dyn BlockFile>, BlockError> {
        let open = self.file.try_lock().and_then(|slot| slot.clone());
        open.map_or_else(|| platform::task::block_in_place(|| self.open_file()), Ok)
    }

    fn open_file(self: &Arc<Self>) -> Result<Arc<dyn BlockFile>, BlockError> {
        let mut slot = self.file.lock();
        if let Some(file) = &*slot {
            return Ok(file.clone());
        }

        let opened = self.disk.io.open(&file_name(self.id()), self.disk.open_mode());
        // The file of a dropped replica is gone, or another replica's file has its name. The disk
        // is fine.
        if self.state.lock().is_dropped {
            return Err(BlockError::NoContainer(self.id()));
        }

        if opened.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
            self.record_removal(Some(RemovedFile::Lost))?;
            return Err(BlockError::NoContainer(self.id()));
        }
        let file = opened.map_err(|error| self.disk.io_failed("open a container", error))?;
        if self.state.lock().is_unchecked {
            self.check_file(&*file)?;
        }
        *slot = Some(file.clone());
        drop(slot);
        self.disk.files.opened(self);
        Ok(file)
    }

    /// Compares a file with its index row when it is first opened. They differ only if the file or
    /// the index was replaced externally. A damaged header page is left to the scrub.
    fn check_file(self: &Arc<Self>, file: &dyn BlockFile) -> Result<(), BlockError> {
        let length =
            file.length().map_err(|error| self.disk.io_failed("open a container", error))?;
        let is_another = self.is_another_file(file);

        let mut state = self.state.lock();
        state.is_unchecked = false;
        if !is_another && length <= state.next_offset {
            return Ok(());
        }
        // A repair must not overwrite extents that the index does not list.
        state.next_offset = state.next_offset.max(length.next_multiple_of(PAGE_BYTES));
        state.needs_recovery = true;
        drop(state);
        self.disk.mark_dirty(self);
        if is_another {
            self.record_damage("its file does not match the index");
        }
        Ok(())
    }

    /// Returns whether a file has an intact header that is not this replica's. Blocking.
    pub(crate) fn is_another_file(&self, file: &dyn BlockFile) -> bool {
        let page = file.read_at(0, PAGE_BYTES as usize).unwrap_or_default();
        ContainerHeader::decode(&page).is_some_and(|found| found != self.header)
    }

    /// Checks that the file has not been unlinked. An unlinked file stays readable while it is
    /// open, so reads would not notice before the next start. Blocking.
    pub(crate) fn check_name(&self) -> Result<Option<RemovedFile>, BlockError> {
        let has_name = match self.disk.io.open(&file_name(self.id()), OpenMode::Existing) {
            Ok(_) => true,
            Err(error) if error.kind() == ErrorKind::NotFound => false,
            Err(error) => return Err(self.disk.io_failed("open a container", error)),
        };

        // The lock keeps the cache from closing the file meanwhile.
        let slot = self.file.lock();
        let removed = match &*slot {
            None => (!has_name).then_some(RemovedFile::Lost),
            // The name may belong to another file by now.
            Some(file) => {
                (!has_name || file.is_unlinked().unwrap_or(false)).then_some(RemovedFile::Open)
            }
        };
        self.record_removal(removed)?;
        Ok(self.state.lock().removed)
    }

    /// Returns whether the file is open but unlinked. This reads nothing from the disk.
    pub(crate) fn has_unlinked_file(&self) -> bool {
        let file = self.file.lock().clone();
        file.is_some_and(|file| file.is_unlinked().unwrap_or(false))
    }

    /// Records whether the file was removed, and tells SCM of a change.
    fn record_removal(&self, removed: Option<RemovedFile>) -> Result<(), BlockError> {
        if removed.is_some() {
            // If the whole disk is gone, the missing name says nothing about this file.
            self.disk.probe();
            self.disk.check_readable(self.id())?;
        }

        let mut state = self.state.lock();
        if state.is_dropped || std::mem::replace(&mut state.removed, removed) == removed {
            return Ok(());
        }
        drop(state);

        if removed.is_some() {
            metrics::damage_found();
            tracing::error!(
                container = %self.id(),
                disk = %self.disk.io.name(),
                is_readable_until_restart = removed == Some(RemovedFile::Open),
                "the file of a container was removed"
            );
        }
        self.disk.changed(self.id());
        Ok(())
    }

    /// Closes the file if nothing more will be written to it, and returns whether it did. Reads in
    /// progress keep it open.
    pub(crate) fn close_file_if_sealed(&self) -> bool {
        let mut slot = self.file.lock();
        let is_idle = {
            let state = self.state.lock();
            // A file that was replaced or removed cannot be opened again.
            let has_name = state.replaced.is_none() && state.removed != Some(RemovedFile::Open);
            state.is_sealed && state.to_punch.is_empty() && has_name
        };
        if is_idle {
            *slot = None;
        }
        is_idle
    }

    /// Locks the state while `file`, which must be this replica's, is the open file.
    pub(crate) fn lock_with_file(
        &self,
        file: Arc<dyn BlockFile>,
    ) -> MutexGuard<'_, ContainerInner> {
        let mut slot = self.file.lock();
        *slot = Some(file);
        self.state.lock()
    }

    /// Allocates space for one block.
    pub(crate) fn begin_write(
        self: &Arc<Self>,
        local: LocalId,
        reserved: u64,
        may_block: bool,
    ) -> Result<WriteAdmission, BlockError> {
        self.disk.check(self.id())?;
        self.disk.scrub.record_client();

        // Claim the id, so that no other write can take it.
        {
            let mut state = self.state.lock();
            if state.deleted.contains(&local) {
                return Err(BlockError::Refused(self.id(), "the block was deleted"));
            }
            if let Some(extent) = state.recent.get(&local) {
                return Ok(WriteAdmission::Exists(*extent));
            }
            if !state.writing.insert(local) {
                return Err(BlockError::Busy(self.block(local)));
            }
        }

        let begun = self.begin_claimed(local, reserved, may_block);
        if !matches!(begun, Ok(WriteAdmission::Reserved(_))) {
            self.state.lock().writing.remove(&local);
        }
        begun
    }

    fn begin_claimed(
        self: &Arc<Self>,
        local: LocalId,
        reserved: u64,
        may_block: bool,
    ) -> Result<WriteAdmission, BlockError> {
        // This must follow the lookup in `recent`. A block enters the index before it leaves
        // `recent`, so one of the two lookups finds it.
        let existing = self.disk.index.block(self.id(), local);
        if let Some(extent) = existing.map_err(|error| BlockError::Index(error.to_string()))? {
            return Ok(WriteAdmission::Exists(extent));
        }
        if let Some(why) = self.state.lock().write_rejection() {
            return Err(BlockError::Refused(self.id(), why));
        }

        let size = self.layout.extent_bytes(reserved);
        let Some(offset) = self.allocate(local, size, may_block)? else {
            return Ok(WriteAdmission::MustWait);
        };

        let header = ExtentHeader {
            block: self.block(local),
            generation: self.header.generation,
            nonce: wire::random::u64(),
            reserved,
            is_exact: true,
        };
        let reservation =
            ExtentReservation { container: self.clone(), header, offset, size, is_settled: false };
        Ok(WriteAdmission::Reserved(reservation))
    }

    /// Allocates an extent for a repair at the end of the sealed file. It may use half of the
    /// disk's reserve. Blocking.
    pub(crate) fn reserve_for_repair(
        self: &Arc<Self>,
        local: LocalId,
        length: u64,
    ) -> Result<ExtentReservation, BlockError> {
        let (file, size) = (self.file()?, self.layout.extent_bytes(length));
        let _growth = self.growth.lock();
        let _claim = self.disk.claim(SpaceUse::Replacement, size)?;

        // Make sure that crash recovery scans what the repair appends.
        if !std::mem::replace(&mut self.state.lock().needs_recovery, true) {
            self.disk.mark_dirty(self);
            self.disk
                .flush_index(true)
                .inspect_err(|_| self.state.lock().needs_recovery = false)?;
        }

        let offset = {
            let mut state = self.state.lock();
            // A legacy file can be sealed inside a torn extent, which will be punched whole.
            let doomed = state.quarantined.iter().chain(&state.to_punch);
            let end = doomed.map(|(_, extent)| extent.offset + extent.size).max();
            state.next_offset = state.next_offset.max(end.unwrap_or(0));
            let offset = take(&mut state, local, size);
            state.allocated_end = state.allocated_end.max(state.next_offset);
            offset
        };
        let header = ExtentHeader {
            block: self.block(local),
            generation: self.header.generation,
            nonce: wire::random::u64(),
            reserved: length,
            is_exact: true,
        };
        let reservation =
            ExtentReservation { container: self.clone(), header, offset, size, is_settled: false };

        file.allocate(offset, size)
            .map_err(|error| self.disk.io_failed("grow a container", error))?;
        Ok(reservation)
    }

    /// Allocates `size` bytes to this write and returns their offset. Returns None if that would
    /// block and `may_block` is false.
    fn allocate(
        self: &Arc<Self>,
        local: LocalId,
        size: u64,
        may_block: bool,
    ) -> Result<Option<u64>, BlockError> {
        // Fast path: the extent fits into the zero-filled part of the file.
        {
            let mut state = self.state.lock();
            self.check_fit(&mut state, size)?;
            if state.next_offset + size <= state.zeroed_end {
                let offset = take(&mut state, local, size);
                let is_low = state.zeroed_end - state.next_offset < self.disk.prepare_ahead() / 2;
                drop(state);
                if is_low {
                    self.disk.prepare_soon(self);
                }
                return Ok(Some(offset));
            }
        }

        // Space beyond that part is taken only under the growth lock.
        let growth = if may_block { Some(self.growth.lock()) } else { self.growth.try_lock() };
        let Some(_growth) = growth else { return Ok(None) };
        let needed = {
            let mut state = self.state.lock();
            self.check_fit(&mut state, size)?;
            if state.next_offset + size <= state.allocated_end {
                let offset = take(&mut state, local, size);
                drop(state);
                self.disk.prepare_soon(self);
                return Ok(Some(offset));
            }
            if !may_block {
                return Ok(None);
            }
            state.next_offset + size
        };

        self.grow(needed)?;
        let mut state = self.state.lock();
        // Others may have taken space below `zeroed_end` meanwhile, so the end is checked again.
        if let Some(why) = state.write_rejection() {
            return Err(BlockError::Refused(self.id(), why));
        }
        if state.next_offset + size > state.allocated_end {
            let needed = state.next_offset + size;
            drop(state);
            self.grow(needed + self.disk.growth_step())?;
            state = self.state.lock();
        }

        self.check_fit(&mut state, size)?;
        if state.next_offset + size > state.allocated_end {
            return Err(BlockError::Busy(self.block(local)));
        }
        Ok(Some(take(&mut state, local, size)))
    }

    /// Rejects a block that does not fit, and marks the container as full. The first block is
    /// exempt from the size limit, or a block larger than that limit could never be stored. No
    /// block fits once the replica has reached [`Disk::convertible_bytes_max`] or
    /// [`Disk::compactable_bytes_max`].
    fn check_fit(&self, state: &mut ContainerInner, size: u64) -> Result<(), BlockError> {
        if let Some(why) = state.write_rejection() {
            return Err(BlockError::Refused(self.id(), why));
        }
        let is_empty = state.next_offset == self.layout.first_extent();
        let is_too_long = !is_empty
            && (state.next_offset + size > self.disk.container_bytes_max()
                || state.next_offset >= self.disk.compactable_bytes_max);
        let is_convertible = self.header.replication == Replication::Three;
        if is_too_long || (is_convertible && state.used_bytes >= self.disk.convertible_bytes_max) {
            state.is_full = true;
            self.disk.changed(self.id());
            return Err(BlockError::Refused(self.id(), "it is full"));
        }
        Ok(())
    }

    /// Reserves disk space so that the file ends at or beyond `end`. The caller holds `growth`.
    fn grow(self: &Arc<Self>, end: u64) -> Result<(), BlockError> {
        let from = self.state.lock().allocated_end;
        if end <= from {
            return Ok(());
        }

        let stepped = end.next_multiple_of(self.disk.growth_step());
        let allocated_end = self.disk.grow_file(&*self.file()?, from, [stepped, end])?;
        wire::failpoint::hit("datanode_container_grown");
        self.state.lock().allocated_end = allocated_end;
        Ok(())
    }

    /// Writes zeros ahead of the next block, slice by slice, so that syncs of small blocks change
    /// no file metadata. This is an optimisation: without space it stops silently.
    pub(crate) fn prepare(self: &Arc<Self>) -> Result<(), BlockError> {
        let mut is_dirty = false;
        let file = self.file()?;

        loop {
            let _growth = self.growth.lock();
            let (from, is_wanted) = {
                let state = self.state.lock();
                let ahead = state.zeroed_end.saturating_sub(state.next_offset);
                let is_wanted =
                    state.write_rejection().is_none() && ahead < self.disk.prepare_ahead();
                (state.zeroed_end.max(state.next_offset), is_wanted)
            };
            let to = (from + PREPARE_SLICE_BYTES).min(self.disk.container_bytes_max());
            if !is_wanted || to <= from || self.disk.has_big_writes() {
                break;
            }
            if to > self.state.lock().allocated_end && self.grow(to).is_err() {
                break;
            }

            if let Err(error) = write_zeros(&*file, from, to - from) {
                return Err(self.disk.io_failed("prepare a container", error));
            }
            file.start_writeback(from, to - from);
            self.state.lock().zeroed_end = to;
            is_dirty = true;
        }

        if is_dirty {
            self.disk.sync("sync a prepared container", self.id(), || file.sync_data())?;
        }
        Ok(())
    }

    /// Looks up the extent of `local`, and keeps it from being punched until the guard is dropped.
    pub(crate) fn pin(self: &Arc<Self>, local: LocalId) -> Result<PinnedBlock, BlockError> {
        self.disk.check_readable(self.id())?;
        self.disk.scrub.record_client();
        let recent = {
            let mut state = self.state.lock();
            if state.is_dropped && state.replaced.is_none() {
                return Err(BlockError::NoContainer(self.id()));
            }
            *state.pins.entry(local).or_insert(0) += 1;
            state.recent.get(&local).copied()
        };

        // Pinned before the look-up, so that a deletion that commits after the look-up finds the
        // pin.
        let mut pinned = PinnedBlock { container: self.clone(), local, extent: EMPTY_EXTENT };
        pinned.extent = match recent {
            Some(extent) => extent,
            None => match self.look_up(local) {
                Ok(Some(extent)) => extent,
                Ok(None) => return Err(BlockError::NoBlock(self.block(local))),
                Err(IndexError::Io { reason, .. }) => {
                    let error =
                        self.disk.read_failed("look up a block", std::io::Error::other(reason));
                    return Err(error);
                }
                Err(error) => {
                    self.record_damaged_block(local, "a row of the index is corrupt");
                    tracing::error!(block = %self.block(local), %error, "cannot look up a block");
                    return Err(BlockError::Corrupt(self.block(local), "its index row is damaged"));
                }
            },
        };
        Ok(pinned)
    }

    /// Returns where a block that is in the index lies in this replica's file.
    fn look_up(&self, local: LocalId) -> Result<Option<Extent>, IndexError> {
        let indexed = self.disk.index.block(self.id(), local);
        // This comes second, because a compaction sets `replaced` before it changes the index.
        if self.disk.may_compact()
            && let Some(extents) = &self.state.lock().replaced
        {
            return Ok(extents.get(&local).copied());
        }
        indexed
    }

    /// Returns all blocks in the index. Fails if a row is corrupt, because its block would be left
    /// out.
    pub(crate) fn indexed_blocks(
        self: &Arc<Self>,
    ) -> Result<BTreeMap<LocalId, Extent>, BlockError> {
        let mut blocks = BTreeMap::new();
        let corrupt = self.disk.index.visit_blocks(self.id(), |local, extent| {
            blocks.insert(local, extent);
        });

        if corrupt.map_err(|error| BlockError::Index(error.to_string()))? > 0 {
            self.record_damage("rows of the index are corrupt");
            return Err(BlockError::Damaged(self.id(), "rows of its index are corrupt"));
        }
        Ok(blocks)
    }

    /// Returns the ids of [`Self::indexed_blocks`], so that popping them reads the file in order.
    pub(crate) fn blocks_in_reverse_file_order(
        self: &Arc<Self>,
    ) -> Result<Vec<LocalId>, BlockError> {
        let mut blocks = Vec::from_iter(self.indexed_blocks()?);
        blocks.sort_unstable_by_key(|(_, extent)| std::cmp::Reverse(extent.offset));
        Ok(blocks.into_iter().map(|(local, _)| local).collect())
    }

    /// Pins a block whose extent is known. Copies need this: they also read blocks deleted since
    /// they began.
    pub(crate) fn pin_known(
        self: &Arc<Self>,
        local: LocalId,
        extent: Extent,
    ) -> Result<PinnedBlock, BlockError> {
        self.disk.check_readable(self.id())?;

        let mut state = self.state.lock();
        if state.is_dropped {
            return Err(BlockError::NoContainer(self.id()));
        }
        *state.pins.entry(local).or_insert(0) += 1;
        Ok(PinnedBlock { container: self.clone(), local, extent })
    }

    /// Marks the replica as unhealthy and reports it to SCM.
    pub(crate) fn record_damage(self: &Arc<Self>, what: &str) {
        let is_new = !std::mem::replace(&mut self.state.lock().is_damaged, true);
        if is_new {
            tracing::error!(container = %self.id(), what, "container replica is damaged");
        }
        self.disk.mark_dirty(self);
    }

    /// Records damage to one block and reports the block to SCM.
    pub(crate) fn record_damaged_block(self: &Arc<Self>, local: LocalId, what: &str) {
        if self.state.lock().add_damaged(local) {
            metrics::damage_found();
            tracing::error!(block = %self.block(local), what, "stored block is damaged");
            self.disk.mark_dirty(self);
        }
    }

    /// Records that an expected block is missing, and reports it to SCM.
    pub(crate) fn record_missing_block(self: &Arc<Self>, local: LocalId) {
        if self.state.lock().add_missing(local) {
            self.disk.mark_dirty(self);
        }
    }

    /// Replaces the set of missing blocks within the id range `among`.
    pub(crate) fn set_missing(
        self: &Arc<Self>,
        among: RangeInclusive<LocalId>,
        missing: Vec<LocalId>,
    ) {
        let has_changed = {
            let mut state = self.state.lock();
            let before = state.missing_blocks.clone();
            state.missing_blocks.retain(|local| !among.contains(local));
            let available =
                UNREADABLE_BLOCKS_MAX - state.missing_blocks.len().min(UNREADABLE_BLOCKS_MAX);
            state.missing_blocks.extend(missing.into_iter().take(available));
            state.missing_blocks != before
        };

        if has_changed {
            self.disk.mark_dirty(self);
        }
    }

    /// Clears the damage records of blocks that were deleted or turned out to be intact.
    pub(crate) fn forget_unreadable(self: &Arc<Self>, is_forgotten: impl Fn(LocalId) -> bool) {
        let has_changed = {
            let mut state = self.state.lock();
            let count = state.damaged_blocks.len() + state.missing_blocks.len();
            state.damaged_blocks.retain(|local| !is_forgotten(*local));
            state.missing_blocks.retain(|local| !is_forgotten(*local));
            state.damaged_blocks.len() + state.missing_blocks.len() < count
        };

        if has_changed {
            self.disk.mark_dirty(self);
        }
    }

    /// Handles a failed read of the file: marks the replica as unhealthy and checks whether the
    /// disk still works.
    pub(crate) fn read_failed(self: &Arc<Self>, error: std::io::Error) -> BlockError {
        if !is_process_error(&error) {
            self.record_damage("parts of its file cannot be read");
        }
        self.disk.read_failed("read a container", error)
    }

    /// Returns the row that the index should have once `deletion` is done. The caller holds the
    /// index writer.
    pub(crate) fn row(
        &self,
        state: &ContainerInner,
        deletion: Option<&BlockDeletion>,
    ) -> ContainerRow {
        let mut row = ContainerRow {
            generation: self.header.generation,
            replication: self.header.replication,
            next_offset: state.next_offset,
            checkpoint_end: state.accounted_end(),
            zeroed_end: state.zeroed_end,
            is_sealed: state.is_sealed,
            is_unhealthy: state.is_unhealthy(),
            quarantined_pages: state.quarantined_pages,
            used_bytes: state.used_bytes,
            block_count: state.block_count,
            deletion_done: state.deletion_done,
            damaged_blocks: state.damaged_blocks.clone(),
            missing_blocks: state.missing_blocks.clone(),
            is_damaged: state.is_damaged,
            has_unlisted_damage: state.unlisted_damage > 0,
            digest_sum: state.digest_sum,
            shard: self.header.shard,
            header: RowHeader::of(&self.header),
            is_settled: state.is_sealed
                && !state.needs_recovery
                && state.to_punch.is_empty()
                && deletion.is_none_or(|it| it.removed.is_empty() && it.quarantined.is_empty()),
        };

        if let Some(deletion) = deletion {
            let bytes: u64 = deletion.removed.iter().map(|(_, extent)| extent.length).sum();
            let pages: u64 =
                deletion.quarantined.iter().map(|(_, extent)| extent.size / PAGE_BYTES).sum();
            row.used_bytes = row.used_bytes.saturating_sub(bytes);
            row.block_count = row.block_count.saturating_sub(deletion.removed.len() as u64);
            row.quarantined_pages = row.quarantined_pages.saturating_sub(pages);
            row.deletion_done = deletion.transaction;
            let digests = deletion.removed.iter().map(|(_, extent)| extent.digest.0);
            row.digest_sum = digests.fold(state.digest_sum, u64::wrapping_sub);
        }
        row
    }

    /// Adds to `batch` what the index lacks, and returns the ids of those blocks. The caller holds
    /// the index writer.
    pub(crate) fn collect(
        &self,
        batch: &mut IndexBatch,
        deletion: Option<&BlockDeletion>,
    ) -> Vec<LocalId> {
        let state = self.state.lock();
        if state.is_dropped {
            return Vec::new();
        }

        let locals: Vec<LocalId> = state.recent.keys().copied().collect();
        batch
            .put_blocks
            .extend(state.recent.iter().map(|(local, extent)| (self.id(), *local, *extent)));
        batch.put_containers.push((self.id(), self.row(&state, deletion)));
        locals
    }

    /// Updates the state after a commit of what [`Self::collect`] returned. The caller holds the
    /// index writer.
    pub(crate) fn collected(&self, locals: &[LocalId], deletion: Option<&BlockDeletion>) {
        let mut state = self.state.lock();
        for local in locals {
            state.recent.remove(local);
        }

        let Some(deletion) = deletion else { return };
        // More blocks may have become durable since that row was built, so recompute the counters.
        let row = self.row(&state, Some(deletion));
        (state.used_bytes, state.block_count) = (row.used_bytes, row.block_count);
        (state.quarantined_pages, state.deletion_done) = (row.quarantined_pages, row.deletion_done);
        state.digest_sum = row.digest_sum;
        state.to_punch.extend(deletion.removed.iter().chain(&deletion.quarantined));
        state
            .quarantined
            .retain(|quarantined_extent| !deletion.quarantined.contains(quarantined_extent));
    }

    /// Returns the report for SCM. A full container reports its size limit as written, so that SCM
    /// closes it.
    pub(crate) fn report(&self) -> ReplicaReport {
        let state = self.state.lock();
        // A replica that can no longer be sealed is no source for a copy.
        let is_lost = self.disk.is_gone()
            || (self.disk.is_failed() && !state.is_sealed)
            || state.removed == Some(RemovedFile::Lost);
        ReplicaReport {
            container: self.id(),
            generation: self.header.generation,
            replication: self.header.replication,
            is_sealed: state.is_sealed,
            written_bytes: if state.is_full {
                state.next_offset.max(self.disk.container_bytes_max())
            } else {
                state.next_offset
            },
            used_bytes: state.used_bytes,
            block_count: state.block_count,
            deletion_done: state.deletion_done,
            is_unhealthy: state.is_unhealthy() || state.removed.is_some(),
            condition: match (is_lost, self.header.is_copy) {
                (true, _) => ReplicaCondition::Lost,
                // A copy gets its name and its seal only after it was verified.
                (false, true) => ReplicaCondition::CopyVerified,
                (false, false) => ReplicaCondition::Whole,
            },
            disk: self.disk.io.name(),
            unreadable: (&state.damaged_blocks | &state.missing_blocks)
                .into_iter()
                .take(UNREADABLE_BLOCKS_MAX)
                .collect(),
            repair: RepairReport {
                digest_sum: state.digest_sum,
                needs_replacement: state.needs_replacement() || self.disk.is_failing(),
                finished_input_hash: state.repair.finished_input_hash,
                changed_blocks: state.repair.changed_blocks,
            },
            shard: self.header.shard,
        }
    }
}

/// The generation that SCM opens containers with. Copies have higher ones.
pub(crate) const FIRST_GENERATION: Generation = Generation(1);

/// A placeholder for an extent that has not been looked up yet.
pub(crate) const EMPTY_EXTENT: Extent =
    Extent { offset: 0, size: 0, length: 0, digest: wire::storage::chunk::BlockDigest(0) };

fn take(state: &mut ContainerInner, local: LocalId, size: u64) -> u64 {
    let offset = state.next_offset;
    state.next_offset += size;
    state.zeroed_end = state.zeroed_end.max(state.next_offset);
    state.in_flight.insert(offset, local);
    offset
}

//! Frees the space of deleted blocks in container files whose blocks share Btrfs extents.
//!
//! Btrfs frees an extent only when no part of it is in use. In a file that was preallocated in
//! large steps, or copied by another program, one live block can keep hundreds of deleted ones on
//! the disk (`disk::container::retained`).
//!
//! *Relocation* writes each live block again, with the same bytes at the same offset. Copy-on-write
//! puts it into an extent of its own, and the old extent is freed after its last block has moved.
//! Unlike a compaction, this needs space only for the live part of one extent, so it also works on
//! a full disk, where it borrows from `platform::reserve`. Afterwards the file is marked, and hole
//! punching alone frees its blocks.
//!
//! Invariants:
//! * The contents of the file never change, so neither readers, the index nor crash recovery are
//!   involved. After a crash, an unmarked file is relocated again.
//! * A block is pinned while it moves, so that a deleted block is not written back into its hole.
//! * Files that Btrfs overwrites in place are never relocated.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use platform::disk::BlockFile;
use platform::reserve::{spare_bytes, with_reserve};
use platform::worker::Progress;
use wire::clock::steady_ns;
use wire::ids::LocalId;

use crate::context::DatanodeContext;
use crate::disk::container::{Container, ContainerInner};
use crate::disk::space::{SpaceClaim, SpaceUse};
use crate::error::BlockError;
use crate::metrics;

/// An iteration starts no further block after this many bytes. Client writes wait for its sync.
const TURN_BYTES: u64 = 4 << 20;
/// Maximum number of bytes in one read and write.
const PIECE_BYTES: u64 = 1 << 20;
/// Minimum number of bytes that a relocation must free.
pub(crate) const FREED_BYTES_MIN: u64 = 1 << 20;
/// Bytes that a relocation leaves in the reserves for deletions.
const SPARE_BYTES_MIN: u64 = 8 << 20;
/// A disk is short of space if less than this fraction of it is free.
const SHORT_DIVISOR: u64 = 8;
/// Bytes that a relocation may take from a disk that is short of space before any return. This is
/// twice the largest extent of Btrfs.
const TAKEN_BYTES_MAX: u64 = 256 << 20;
/// The shortest and the longest pause after a relocation that did not help.
const PAUSES: [Duration; 2] = [Duration::from_secs(30), Duration::from_hours(6)];

/// Relocates the replicas of a disk, one at a time.
#[derive(Default)]
pub(crate) struct Relocator {
    current: Option<Relocation>,
    /// When the last pause ends on the steady clock, and its length.
    pause: Option<(u64, Duration)>,
}

impl Relocator {
    pub(crate) fn is_running(&self) -> bool {
        self.current.is_some()
    }

    /// Starts or continues a relocation. Returns `None` if there is nothing to do. Blocking.
    pub(crate) fn step(&mut self, node: &DatanodeContext) -> Result<Option<Progress>, BlockError> {
        let more = |done| Some(Progress { has_more: true, ..Progress::done(done) });
        self.current.take_if(|it| !is_relocatable(&it.container.state.lock()));
        let Some(relocation) = &mut self.current else {
            let is_paused = self.pause.is_some_and(|(end_ns, _)| steady_ns() < end_ns);
            let candidate = if is_paused { None } else { pick_candidate(node) };
            self.current = candidate.map(Relocation::begin).transpose()?;
            return Ok(self.current.as_ref().and(more(0)));
        };

        // After an error, such as a full disk, the next step repeats the block.
        if !relocation.to_move.is_empty() && !relocation.only_takes_space()? {
            let moved = relocation.move_some();
            // Later deletions may have made another replica a better use of the little space.
            if moved.is_err()
                && let Some(best) = pick_candidate(node)
                && !Arc::ptr_eq(&best, &relocation.container)
            {
                self.current = None;
            }
            return moved.map(more);
        }

        // If snapshots hold the old extents, relocation only takes space, and must not fill the
        // disk.
        let finished = if relocation.to_move.is_empty() { relocation.finish() } else { Ok(false) };
        self.current = None;
        let [shortest, longest] = PAUSES;
        let pause = self.pause.map_or(shortest, |(_, last)| longest.min(2 * last));
        let has_helped = matches!(finished, Ok(true));
        self.pause = (!has_helped).then(|| (steady_ns() + pause.as_nanos() as u64, pause));
        finished.map(|_| more(0))
    }
}

fn is_relocatable(state: &ContainerInner) -> bool {
    state.is_sealed && !state.is_dropped && state.removed.is_none() && !state.is_unhealthy()
}

/// Returns the replica whose relocation frees the most.
fn pick_candidate(node: &DatanodeContext) -> Option<Arc<Container>> {
    let gain = |container: Arc<Container>| {
        let state = container.state.lock();
        let retained = state.retained_to_free().filter(|_| is_relocatable(&state))?;
        drop(state);
        (retained.can_relocate && retained.bytes >= FREED_BYTES_MIN)
            .then_some((retained.bytes, container))
    };
    let best = node.all_containers().into_iter().filter_map(gain).max_by_key(|(bytes, _)| *bytes);
    best.map(|(_, container)| container)
}

/// The relocation of one replica.
struct Relocation {
    container: Arc<Container>,
    file: Arc<dyn BlockFile>,
    /// The blocks that remain to be moved, in reverse file order.
    to_move: Vec<LocalId>,
    /// The free bytes of the disk at the start.
    available_before: u64,
    retained_bytes: u64,
}

impl Relocation {
    /// Lists the blocks, and moves the header and the seal, which share the first extent.
    fn begin(container: Arc<Container>) -> Result<Self, BlockError> {
        let retained_bytes = container.state.lock().retained.map_or(0, |it| it.bytes);
        let relocation = Self {
            retained_bytes,
            file: container.file()?,
            to_move: container.blocks_in_reverse_file_order()?,
            available_before: container.disk.space()?.available,
            container,
        };
        relocation.move_range(0..relocation.container.layout.first_extent())?;
        Ok(relocation)
    }

    /// Returns whether the disk is short of space, and has lost more than a relocation needs.
    fn only_takes_space(&self) -> Result<bool, BlockError> {
        let disk = &self.container.disk;
        let is_losing = || {
            let space = disk.space()?;
            let is_short = space.available < space.capacity / SHORT_DIVISOR;
            Ok::<_, BlockError>(
                is_short && space.available + TAKEN_BYTES_MAX < self.available_before,
            )
        };
        if !is_losing()? {
            return Ok(false);
        }
        disk.io.commit_frees();
        is_losing()
    }

    /// Moves the next blocks durably, and returns the number of bytes written.
    fn move_some(&mut self) -> Result<u64, BlockError> {
        let mut bytes = 0;
        while bytes < TURN_BYTES
            && let Some(local) = self.to_move.last()
        {
            match self.container.pin(*local) {
                Ok(pinned) => {
                    let extent = pinned.extent;
                    self.move_range(extent.offset..extent.offset + extent.size)?;
                    bytes += extent.size;
                }
                Err(BlockError::NoBlock(_)) => {}
                Err(error) => return Err(error),
            }
            self.to_move.pop();
        }
        self.sync()?;
        Ok(bytes)
    }

    fn move_range(&self, range: Range<u64>) -> Result<(), BlockError> {
        let disk = &self.container.disk;
        for offset in range.clone().step_by(PIECE_BYTES as usize) {
            let length = PIECE_BYTES.min(range.end - offset);
            disk.check(self.container.id())?;
            let _claim = self.claim(length)?;

            let read = self.file.read_at(offset, length as usize);
            let bytes = read.map_err(|error| self.container.read_failed(error))?;
            let written = with_reserve(&*disk.io, || self.file.write_at(offset, &[&bytes]));
            written.map_err(|error| disk.io_failed("relocate a block", error))?;
            // This allocates the extent now, before the next block can become part of it.
            self.file.start_writeback(offset, length);
        }
        Ok(())
    }

    /// Claims space for a piece. Returns `None` if the piece may use the reserves instead.
    fn claim(&self, bytes: u64) -> Result<Option<SpaceClaim>, BlockError> {
        let disk = &self.container.disk;
        if let Ok(claim) = disk.claim(SpaceUse::Relocation, bytes) {
            return Ok(Some(claim));
        }

        // Only a file that is mostly deleted is likely to pay the reserves back soon.
        let is_mostly_dead = {
            let state = self.container.state.lock();
            state.retained.is_some_and(|retained| retained.bytes >= state.live_bytes())
        };
        if is_mostly_dead && spare_bytes(&*disk.io) >= SPARE_BYTES_MIN + bytes {
            return Ok(None);
        }

        // The extents that were vacated so far may not count as free yet.
        self.sync()?;
        disk.io.commit_frees();
        disk.claim(SpaceUse::Relocation, bytes).map(Some)
    }

    fn sync(&self) -> Result<(), BlockError> {
        let Container { disk, header, .. } = &*self.container;
        disk.sync("sync a relocated container", header.container, || self.file.sync_data())
    }

    /// Marks the file. Returns false if the disk is short of space, and has less than before.
    fn finish(&self) -> Result<bool, BlockError> {
        let (id, disk) = (self.container.id(), &self.container.disk);
        self.sync()?;
        disk.mark_extents_separate(&*self.file)?;

        let retained = self.container.state.lock().retained.take();
        let freed_bytes = retained.map_or(self.retained_bytes, |it| it.bytes);
        metrics::compaction_done(freed_bytes);
        tracing::info!(container = %id, freed_bytes, "container replica rewritten in place");

        let space = disk.space()?;
        if space.available >= space.capacity / SHORT_DIVISOR {
            return Ok(true);
        }
        disk.io.commit_frees();
        Ok(disk.space()?.available >= self.available_before)
    }
}

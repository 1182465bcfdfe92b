//! The in-memory state of one replica.
//!
//! Writers, readers, deletions and repairs use a container file concurrently, and the disk's index
//! database is updated only later. So this state, guarded by one lock, is authoritative. It records
//! which space is allocated, which writes are in progress, and which blocks are being read or are
//! damaged. Nothing here performs I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use wire::ids::LocalId;
use wire::scm::UNREADABLE_BLOCKS_MAX;

use super::retained::RetainedSpace;
use crate::format::extent::{Extent, HEADER_BYTES, PAGE_BYTES, TRAILER_BYTES, extent_bytes};

/// The mutable state of a container.
#[derive(Debug, Clone, Default)]
pub(crate) struct ContainerInner {
    pub(crate) next_offset: u64,
    pub(crate) zeroed_end: u64,
    pub(crate) allocated_end: u64,
    /// Whether the seal is durable.
    pub(crate) is_sealed: bool,
    /// Whether the file has not yet been opened and compared with its row since the start.
    pub(crate) is_unchecked: bool,
    /// Whether the sealed file may hold more than the rows say, so that the next start must read it.
    pub(crate) needs_recovery: bool,
    /// Whether it is closing, by SCM's command or after a crash. It is sealed once no write is in
    /// progress.
    pub(crate) is_closing: bool,
    /// A block did not fit.
    pub(crate) is_full: bool,
    pub(crate) is_dropped: bool,
    /// Set if the file was removed externally. Not persisted: the next start detects it again.
    pub(crate) removed: Option<RemovedFile>,
    /// Whether there is damage that is not confined to known blocks: a bad header page, corrupt
    /// index rows or unreadable regions. Only a new copy of the replica fixes that.
    pub(crate) is_damaged: bool,
    /// How often a damaged block did not fit into `damaged_blocks`. Unless this is 0, a repair
    /// checks every block.
    pub(crate) unlisted_damage: u64,
    /// Blocks whose stored bytes are damaged. Like `missing_blocks`, at most
    /// `UNREADABLE_BLOCKS_MAX`.
    pub(crate) damaged_blocks: BTreeSet<LocalId>,
    /// Blocks that OM lists as live and that are not here. They do not make the replica unhealthy,
    /// because OM's list may be old and the block just deleted.
    pub(crate) missing_blocks: BTreeSet<LocalId>,
    /// Pages left by a crash that belong to no intact block. They do not count as damage, because
    /// none of them is known to have been acknowledged. Includes every page of `quarantined`.
    pub(crate) quarantined_pages: u64,
    /// The extents among them whose header can be read.
    pub(crate) quarantined: Vec<(LocalId, Extent)>,
    pub(crate) used_bytes: u64,
    pub(crate) block_count: u64,
    /// The wrapping sum of the digests of all blocks.
    pub(crate) digest_sum: u64,
    pub(crate) deletion_done: u64,
    pub(crate) repair: RepairState,
    /// Number of copies being made from this replica. Nothing is punched meanwhile.
    pub(crate) fetches: u32,
    /// Ids with a write in progress.
    pub(crate) writing: HashSet<LocalId>,
    /// Extents that are allocated but not yet durable, by offset.
    pub(crate) in_flight: BTreeMap<u64, LocalId>,
    /// Durable blocks that are not in the index yet.
    pub(crate) recent: BTreeMap<LocalId, Extent>,
    /// Ids that must not be written, because their blocks were deleted. Used only while the
    /// container is open or under repair.
    pub(crate) deleted: HashSet<LocalId>,
    /// Extents of deleted blocks that are still to be punched, perhaps after their last reader has
    /// finished.
    pub(crate) to_punch: Vec<(LocalId, Extent)>,
    /// When a block was last punched, on the steady clock.
    pub(crate) punched_ns: u64,
    /// The space that its holes occupy. None if that was not measured since the last punch.
    pub(crate) retained: Option<RetainedSpace>,
    /// Number of readers by block.
    pub(crate) pins: HashMap<LocalId, u32>,
    /// The extents of the blocks in this file, set once a compacted file has replaced it. The
    /// replica then counts as dropped, but still serves the readers that hold a reference to it.
    pub(crate) replaced: Option<BTreeMap<LocalId, Extent>>,
}

/// What is left of a container file that was removed under the running process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RemovedFile {
    /// The file is still open. It may be the last copy, so it stays open until it is compacted.
    Open,
    /// Nothing is left.
    Lost,
}

/// What a replica remembers of its repairs since the start of the process.
#[derive(Debug, Clone, Default)]
pub(crate) struct RepairState {
    /// Whether a repair is running. Deletions record their ids meanwhile.
    pub(crate) is_running: bool,
    /// Whether the last repair found the disk full.
    pub(crate) lacks_space: bool,
    /// See [`wire::scm::RepairReport::finished_input_hash`].
    pub(crate) finished_input_hash: u64,
    /// See [`wire::scm::RepairReport::changed_blocks`].
    pub(crate) changed_blocks: u64,
}

impl ContainerInner {
    /// Returns why the replica accepts no more blocks, or None if it accepts them.
    pub(crate) fn write_rejection(&self) -> Option<&'static str> {
        match self {
            Self { is_dropped: true, .. } => Some("its replica here is dropped"),
            Self { removed: Some(_), .. } => Some("its file here was removed"),
            Self { is_sealed: true, .. } => Some("it is sealed"),
            Self { is_closing: true, .. } => Some("it is closing"),
            Self { is_full: true, .. } => Some("it is full"),
            _ => None,
        }
    }

    /// Returns whether damage is known. A replica is healthy again once its damaged blocks are
    /// deleted.
    pub(crate) fn is_unhealthy(&self) -> bool {
        self.is_damaged || !self.damaged_blocks.is_empty() || self.unlisted_damage > 0
    }

    /// Adds a block to `damaged_blocks` if there is space. Returns whether it was not known before.
    pub(crate) fn add_damaged(&mut self, local: LocalId) -> bool {
        if self.damaged_blocks.contains(&local) {
            return false;
        }
        if self.damaged_blocks.len() < UNREADABLE_BLOCKS_MAX {
            self.damaged_blocks.insert(local);
        } else {
            self.unlisted_damage += 1;
        }
        true
    }

    /// Adds a block to `missing_blocks` if there is space. Returns whether it did.
    pub(crate) fn add_missing(&mut self, local: LocalId) -> bool {
        self.missing_blocks.len() < UNREADABLE_BLOCKS_MAX && self.missing_blocks.insert(local)
    }

    /// Returns whether a deleted id could still be written, by a client or by a repair.
    pub(crate) fn tracks_deleted_ids(&self) -> bool {
        !self.is_sealed || self.repair.is_running
    }

    /// Returns whether only a new copy of the replica can fix the damage.
    pub(super) fn needs_replacement(&self) -> bool {
        let lacks_blocks = self.is_unhealthy() || !self.missing_blocks.is_empty();
        self.is_damaged || self.removed.is_some() || (self.repair.lacks_space && lacks_blocks)
    }

    /// Counts a new block.
    pub(crate) fn add_block(&mut self, extent: &Extent) {
        self.used_bytes += extent.length;
        self.block_count += 1;
        self.digest_sum = self.digest_sum.wrapping_add(extent.digest.0);
    }

    /// Sets the quarantined extents (those that failed verification) from the index.
    ///
    /// Also corrects `quarantined_pages` if it is below the extents' total, because older versions
    /// counted as little as one page per extent. The correction errs high, which only prevents
    /// compaction. A count that reached 0 early would let compaction discard quarantined pages.
    pub(crate) fn load_quarantined(&mut self, extents: Vec<(LocalId, Extent)>) {
        let pages: u64 = extents.iter().map(|(_, extent)| extent.size / PAGE_BYTES).sum();
        if self.quarantined_pages < pages {
            let other_pages_max = self.quarantined_pages.saturating_sub(extents.len() as u64);
            self.quarantined_pages = pages + other_pages_max;
        }
        self.quarantined = extents;
    }

    /// Returns the quarantined extents with this id.
    pub(crate) fn quarantined_of(&self, local: LocalId) -> Vec<Extent> {
        self.quarantined.iter().filter(|(id, _)| *id == local).map(|(_, extent)| *extent).collect()
    }

    /// Returns an upper bound of the size of a file with only the live blocks.
    pub(crate) fn live_bytes(&self) -> u64 {
        // An extent has a header, a trailer and a last chunk CRC, and is rounded up to whole pages.
        let extra = (HEADER_BYTES + TRAILER_BYTES + 4) as u64 + PAGE_BYTES;
        2 * PAGE_BYTES + extent_bytes(self.used_bytes) + self.block_count * extra
    }

    /// Returns a lower bound of the bytes in the file that belong to no live block.
    pub(crate) fn dead_bytes(&self) -> u64 {
        self.accounted_end().saturating_sub(self.live_bytes())
    }

    /// Returns the offset below which every extent is in the index, in `recent`, or the remains of
    /// a failed write.
    pub(crate) fn accounted_end(&self) -> u64 {
        self.in_flight.first_key_value().map_or(self.next_offset, |(offset, _)| *offset)
    }
}

#[cfg(test)]
mod tests {
    use wire::storage::chunk::BlockDigest;

    use super::*;

    #[test]
    fn a_legacy_count_is_raised_to_cover_the_extents_and_any_headerless_pages() {
        let torn = |local: u64| {
            let size = 10 * PAGE_BYTES;
            let extent = Extent { offset: local * size, size, length: 0, digest: BlockDigest(0) };
            (LocalId(local), extent)
        };

        // A row of 7 may count two headers and five pages outside the extents. A row of 20 or more
        // is unchanged, so a corrected count does not grow at the next start.
        for (quarantined_pages, expected) in [(0, 20), (2, 20), (7, 25), (20, 20), (25, 25)] {
            let mut state = ContainerInner { quarantined_pages, ..ContainerInner::default() };
            state.load_quarantined(vec![torn(1), torn(2)]);
            assert_eq!((state.quarantined_pages, state.quarantined.len()), (expected, 2));
        }
    }
}

//! Accounting of a disk's free space.
//!
//! Checking the free space before a write is not enough, because two concurrent copies could both
//! count on the same free bytes. So each operation first *claims* the space that it needs, and
//! holds the claim until the file system has allocated it.
//!
//! Repairing a block, compacting a container file and converting a container to erasure coding all
//! write new data before they free the old. On a completely full disk they could never run. So the
//! last free bytes are a *reserve*, which only these operations and the disk's index may use.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use platform::disk::{BlockFile, CopyOnWrite, DiskIo};
use platform::reserve::{Reserve, spare_bytes};

use crate::disk::Disk;
use crate::error::BlockError;

/// Minimum free space for writing the index. Running out of space inside redb would take the disk
/// out of service.
pub(crate) const INDEX_FREE_BYTES_MIN: u64 = 1 << 20;

/// With fewer bytes for new blocks than this, freed space is made available without delay.
const SHORT_BYTES: u64 = 256 << 20;

/// What space is claimed for.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SpaceUse {
    /// New blocks, and copies of replicas.
    Data,
    /// The repair of a block or the compaction of a replica, which soon frees as much as it takes.
    Replacement,
    /// A shard that is built from replicas. A conversion frees space only on the disks that hold
    /// the replicas, so other disks must store several shards before one of their own replicas is
    /// converted. With two parity shards, these add up to at most one container.
    Conversion,
    /// A piece of a block that is relocated. This may be the only way to get any space back.
    Relocation,
}

/// The reserve of a disk, and the space that is claimed.
pub(crate) struct SpaceAccounting {
    reserve: u64,
    claimed: Arc<AtomicU64>,
    /// Whether space was freed since the last [`Disk::commit_frees_if_short`].
    has_freed: AtomicBool,
}

/// A guard that keeps free space from being claimed by others.
pub(crate) struct SpaceClaim {
    claimed: Arc<AtomicU64>,
    bytes: u64,
}

impl SpaceAccounting {
    pub(crate) fn new(reserve: u64) -> Self {
        Self { reserve, claimed: Arc::default(), has_freed: AtomicBool::new(false) }
    }

    /// Returns the number of bytes that a use must leave free.
    fn floor(&self, space_use: SpaceUse) -> u64 {
        match space_use {
            SpaceUse::Data => self.reserve,
            SpaceUse::Replacement => (self.reserve / 2).max(2 * INDEX_FREE_BYTES_MIN),
            SpaceUse::Conversion => (self.reserve / 8).max(2 * INDEX_FREE_BYTES_MIN),
            SpaceUse::Relocation => 2 * INDEX_FREE_BYTES_MIN,
        }
    }
}

impl Disk {
    /// Returns the number of bytes that could be claimed.
    pub(crate) fn available_for(&self, space_use: SpaceUse) -> Result<u64, BlockError> {
        let kept = self.space_accounting.floor(space_use)
            + self.space_accounting.claimed.load(Ordering::SeqCst);
        Ok(self.space()?.available.saturating_sub(kept))
    }

    /// Claims space, or fails with `DiskFull`.
    pub(crate) fn claim(&self, space_use: SpaceUse, bytes: u64) -> Result<SpaceClaim, BlockError> {
        // Check first, so that a claim that cannot fit never makes a concurrent claim fail.
        if bytes > self.available_for(space_use)? {
            return Err(BlockError::DiskFull);
        }

        // In this order, bytes that another claim allocates meanwhile are counted at least once.
        let claimed = self.space_accounting.claimed.clone();
        let of_others = claimed.fetch_add(bytes, Ordering::SeqCst);
        let claim = SpaceClaim { claimed, bytes };
        let fits =
            self.space()?.available >= self.space_accounting.floor(space_use) + of_others + bytes;
        fits.then_some(claim).ok_or(BlockError::DiskFull)
    }

    /// Allocates a container's file from the offset `from` up to the first of `ends` for which
    /// there is space. Returns that end.
    pub(crate) fn grow_file(
        &self,
        file: &dyn BlockFile,
        from: u64,
        ends: [u64; 2],
    ) -> Result<u64, BlockError> {
        for end in ends {
            let allocated = self.claim(SpaceUse::Data, end - from).and_then(|_claim| {
                let allocated = file.allocate(from, end - from);
                allocated.map_err(|error| self.io_failed("grow a container", error))
            });
            if !matches!(allocated, Err(BlockError::DiskFull)) {
                return allocated.map(|()| end);
            }
        }
        Err(BlockError::DiskFull)
    }

    /// Returns whether blocks must be allocated one by one, so that each can be freed.
    pub(crate) fn needs_separate_extents(&self) -> bool {
        self.copy_on_write == Some(CopyOnWrite::Extents)
    }

    /// Records in a file that its blocks are allocated one by one, if the disk needs that.
    pub(crate) fn mark_extents_separate(&self, file: &dyn BlockFile) -> Result<(), BlockError> {
        if !self.needs_separate_extents() {
            return Ok(());
        }
        file.mark_extents_separate().map_err(|error| self.io_failed("mark a container", error))
    }

    /// Returns an error if there may be too little space for the index. Releases the ballast first
    /// if that is needed.
    pub(crate) fn check_index_space(&self) -> Result<(), BlockError> {
        if self.space()?.available >= INDEX_FREE_BYTES_MIN {
            return Ok(());
        }
        let available = if self.copy_on_write.is_some() {
            // Each write releases what it needs. The lower half stays for the next start.
            spare_bytes(&*self.io)
        } else {
            release_ballast(&*self.io, &self.ballast);
            self.space()?.available
        };
        if available >= INDEX_FREE_BYTES_MIN { Ok(()) } else { Err(BlockError::DiskFull) }
    }

    /// Refills the ballast once there is plenty of free space.
    pub(crate) fn restore_ballast(&self) {
        let free_min = self.space_accounting.reserve + self.ballast.size();
        if !self.is_failed()
            && let Err(error) = self.ballast.refill(free_min)
        {
            tracing::warn!(disk = %self.io.name(), %error, "cannot reserve space for the index");
        }
    }

    /// Records that a block or a file was freed.
    pub(crate) fn record_free(&self) {
        self.space_accounting.has_freed.store(true, Ordering::Relaxed);
    }

    /// Makes freed space available if writers may be waiting for it. Blocking.
    pub(crate) fn commit_frees_if_short(&self) {
        let has_freed = self.space_accounting.has_freed.swap(false, Ordering::Relaxed);
        if has_freed && self.available_for_blocks() < SHORT_BYTES {
            self.io.commit_frees();
        }
    }
}

/// Releases the whole ballast of a full disk. Returns whether that freed any space.
pub(crate) fn release_ballast(io: &dyn DiskIo, ballast: &Reserve) -> bool {
    let is_released = ballast.release(u64::MAX).unwrap_or(false);
    if is_released {
        let disk = io.name();
        tracing::warn!(%disk, "disk is full: released its reserved space for the index");
    }
    is_released
}

impl SpaceClaim {
    /// Records that some of its bytes are written.
    pub(crate) fn spend(&mut self, bytes: u64) {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        self.claimed.fetch_sub(bytes, Ordering::SeqCst);
    }
}

impl Drop for SpaceClaim {
    fn drop(&mut self) {
        self.spend(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use platform::simulated::SimulatedDisk;
    use wire::ids::ClusterId;

    use super::*;
    use crate::config::DatanodeConfig;
    use crate::startup::open::open_disk;

    #[test]
    fn jobs_do_not_count_on_the_same_bytes_and_only_some_get_the_reserve() {
        let (config, io) = (DatanodeConfig::new(ClusterId::default()), SimulatedDisk::new(1 << 30));
        let disk = open_disk(&config, Arc::new(io), &Arc::default(), 0).unwrap().disk;
        let (free, reserve) =
            (disk.available_for(SpaceUse::Data).unwrap(), disk.space_accounting.reserve);
        let fits = |space_use, bytes| disk.claim(space_use, bytes).is_ok();

        let copy = disk.claim(SpaceUse::Data, free - 1).unwrap();
        assert!(fits(SpaceUse::Data, 1) && !fits(SpaceUse::Data, 2));
        let _compaction = disk.claim(SpaceUse::Replacement, reserve / 2).unwrap();
        assert!(!fits(SpaceUse::Replacement, 2) && fits(SpaceUse::Conversion, reserve / 4));

        drop(copy);
        assert_eq!(disk.available_for(SpaceUse::Data).unwrap(), free - reserve / 2);
    }
}

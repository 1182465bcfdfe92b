//! Reserves disk space so that deletes still work when the disk is full.
//!
//! Deleting an object needs space too, for a log entry and for new pages in the state file. A store
//! that used its last byte could therefore never free any. The Raft log keeps a spare segment for
//! this case (see `consensus::log`). For the state file (the redb database), a preallocated
//! *reserve* file occupies space. When the disk is full and the state file must grow, the reserve
//! is truncated. On a copy-on-write file system, any write of the log or the state file can need it
//! (`platform::reserve`).
//!
//! Admission control (`consensus::driver`) rejects commands in two stages:
//!
//! | condition | accepted commands |
//! | --- | --- |
//! | at least `disk_free_min` is free, and the reserve is fully allocated | all |
//! | otherwise, while at least half of the reserve is left | only those that free space |
//! | less than half of the reserve is left | none; reads still work |
//!
//! The lower half of the reserve is for commands that were already accepted, whose writes may still
//! be in the state file's cache. The reserve is refilled once that leaves `disk_free_min` free.

use std::io;
use std::sync::Arc;

use platform::disk::DiskIo;
pub use platform::disk::is_full;
use platform::reserve::Reserve;

/// The name of the reserve file in a replica's directory.
pub const RESERVE: &str = "reserve";

/// Which commands the disk has space for, ordered from most to least permissive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Admission {
    /// Every command is accepted.
    All,
    /// Only commands that free space are accepted.
    FreeingOnly,
    /// No command is accepted. Reads still work.
    Nothing,
}

impl Admission {
    /// Returns the byte that represents this level in packets to peers.
    pub fn to_wire(self) -> u8 {
        match self {
            Admission::All => 0,
            Admission::FreeingOnly => 1,
            Admission::Nothing => 2,
        }
    }

    /// Decodes what a peer sent. Unknown numbers mean that there is no space.
    pub fn from_wire(level: u8) -> Admission {
        match level {
            0 => Admission::All,
            1 => Admission::FreeingOnly,
            _ => Admission::Nothing,
        }
    }
}

/// The reserve file of a group and the free space around it.
#[derive(Debug)]
pub struct SpaceReserve {
    pub(crate) disk: Arc<dyn DiskIo>,
    file: Arc<Reserve>,
}

impl SpaceReserve {
    /// Creates or opens the reserve and fills it up as far as there is space.
    pub fn open(disk: &Arc<dyn DiskIo>, size: u64) -> io::Result<SpaceReserve> {
        let file = Reserve::open(disk, RESERVE, size)?;
        file.refill(0)?;
        Ok(SpaceReserve { disk: Arc::clone(disk), file })
    }

    /// Returns which commands may be accepted, and the free space in bytes. Refills the reserve
    /// first if that leaves at least `free_min` bytes free.
    pub fn admission(&self, free_min: u64) -> io::Result<(Admission, u64)> {
        self.file.refill(free_min)?;
        let free = self.disk.space()?.available;
        let admission = if self.file.is_low() {
            Admission::Nothing
        } else if self.file.left() < self.file.size() || free < free_min {
            Admission::FreeingOnly
        } else {
            Admission::All
        };
        Ok((admission, free))
    }

    /// Gives `bytes` of the reserve back to the file system. Returns false if none are left.
    pub(crate) fn release(&self, bytes: u64) -> io::Result<bool> {
        self.file.release(bytes)
    }
}

#[cfg(test)]
mod tests {
    use platform::disk::OpenMode;
    use platform::simulated::SimulatedDisk;

    use super::*;

    const SIZE: u64 = 1 << 20;

    #[test]
    fn a_used_reserve_lets_pass_less_and_fills_up_again() {
        let disk = SimulatedDisk::new(64 * SIZE);
        let disk: Arc<dyn DiskIo> = Arc::new(disk);
        let reserve = SpaceReserve::open(&disk, SIZE).unwrap();
        assert_eq!(reserve.admission(0).unwrap().0, Admission::All);
        assert_eq!(reserve.admission(u64::MAX / 2).unwrap().0, Admission::FreeingOnly);

        assert!(reserve.release(SIZE / 4).unwrap());
        assert_eq!(disk.open(RESERVE, OpenMode::Existing).unwrap().length().unwrap(), SIZE / 4 * 3);
        assert_eq!(reserve.admission(u64::MAX / 2).unwrap().0, Admission::FreeingOnly);
        assert!(reserve.release(SIZE / 2).unwrap());
        assert_eq!(reserve.admission(u64::MAX / 2).unwrap().0, Admission::Nothing);

        assert!(reserve.release(SIZE).unwrap());
        assert!(!reserve.release(1).unwrap(), "nothing is left to give");
        assert_eq!(reserve.admission(0).unwrap().0, Admission::All);
        assert_eq!(disk.open(RESERVE, OpenMode::Existing).unwrap().length().unwrap(), SIZE);
    }

    #[test]
    fn a_smaller_reserve_is_cut_at_open() {
        let disk = SimulatedDisk::new(64 * SIZE);
        let disk: Arc<dyn DiskIo> = Arc::new(disk);
        drop(SpaceReserve::open(&disk, SIZE).unwrap());
        let reserve = SpaceReserve::open(&disk, SIZE / 2).unwrap();
        assert_eq!(reserve.file.left(), SIZE / 2);
    }
}

//! Disk space that is set aside, so that a full disk can still record deletions.
//!
//! A *reserve* is a file that only occupies space. Its owner truncates it when the disk is full,
//! and refills it later.
//!
//! Most file systems need space only when a file grows, so that is the only time to release any. A
//! copy-on-write file system needs space for every write: the Raft log cannot append to its
//! preallocated segment, and a database cannot even open. Writes that must not fail therefore go
//! through [`with_reserve`], which releases space after `ENOSPC` and repeats the write. That is
//! safe, because these file systems report the error from the write, before they accept any data
//! that they could lose. A sync is never repeated.
//!
//! Three more things differ there:
//!
//! * Btrfs frees an extent only when no part of it is in use. So a reserve is allocated in pieces.
//! * ZFS ignores preallocation and does not store zeros. So the pieces are random bytes.
//! * An overwrite returns the old blocks soon, so much of the released space becomes free again.
//!   A reserve takes it back before another program can.
//!
//! All reserves of a process on one file system form a pool. A write uses the fullest reserve
//! first, but only the owner can use the lower half of one.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;

use crate::disk::{BlockFile, CopyOnWrite, DiskIo, OpenMode, is_full};

/// Bytes that are allocated and released together on a copy-on-write file system.
const PIECE_BYTES: u64 = 1 << 20;

/// Bytes that a refill leaves free on a copy-on-write file system, for the next writes.
const HEADROOM_BYTES: u64 = 4 * PIECE_BYTES;

/// The time between two attempts of a write that waits for released space.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The reserves on copy-on-write file systems.
static POOL: Mutex<Vec<Weak<Reserve>>> = Mutex::new(Vec::new());

/// A file that occupies space until the disk is full.
#[derive(Debug)]
pub struct Reserve {
    disk: Arc<dyn DiskIo>,
    name: &'static str,
    size: u64,
    copy_on_write: Option<CopyOnWrite>,
    /// `None` until it exists. It stays open, because a release must not need a file descriptor.
    file: Mutex<Option<Arc<dyn BlockFile>>>,
    left: AtomicU64,
}

impl Reserve {
    /// Opens a reserve that holds up to `size` bytes. Needs no free space, and allocates none.
    pub fn open(disk: &Arc<dyn DiskIo>, name: &'static str, size: u64) -> io::Result<Arc<Self>> {
        let file = match disk.open(name, OpenMode::Existing) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            opened => Some(opened?),
        };
        let copy_on_write = disk.copy_on_write();

        let mut left = 0;
        if let Some(file) = &file {
            let length = file.length()?;
            left = if can_release(&**file, copy_on_write)? { length.min(size) } else { 0 };
            if left < length {
                file.set_length(left)?;
                disk.commit_frees();
            }
        }

        let (disk, file, left) = (Arc::clone(disk), Mutex::new(file), AtomicU64::new(left));
        let reserve = Arc::new(Self { disk, name, size, copy_on_write, file, left });
        if copy_on_write.is_some() {
            let mut pool = POOL.lock();
            pool.retain(|other| other.strong_count() > 0);
            pool.push(Arc::downgrade(&reserve));
        }
        Ok(reserve)
    }

    /// Returns the bytes that it holds when it is full.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Returns the bytes that it holds now.
    pub fn left(&self) -> u64 {
        self.left.load(Ordering::Acquire)
    }

    /// Returns whether less than half is left.
    pub fn is_low(&self) -> bool {
        self.left() < self.size / 2
    }

    /// Gives `bytes` back to the file system. Returns false if none are left.
    pub fn release(&self, bytes: u64) -> io::Result<bool> {
        let (slot, left) = (self.file.lock(), self.left());
        let Some(file) = slot.as_ref().filter(|_| left > 0) else { return Ok(false) };
        let rest = left.saturating_sub(bytes);
        file.set_length(rest)?;
        self.left.store(rest, Ordering::Release);
        Ok(true)
    }

    /// Fills the reserve if that leaves `free_min` bytes free. On a copy-on-write file system it
    /// otherwise takes what it can, up to three quarters. A full disk is not an error.
    pub fn refill(&self, free_min: u64) -> io::Result<()> {
        if self.left() == self.size {
            return Ok(());
        }
        let (mut slot, left) = (self.file.lock(), self.left());
        let target = self.refill_target(left, self.disk.space()?.available, free_min);
        if target <= left {
            return Ok(());
        }

        let file = match &*slot {
            Some(file) => file,
            None => match self.disk.open(self.name, OpenMode::Either) {
                Err(error) if is_full(&error) => return Ok(()),
                opened => slot.insert(opened?),
            },
        };
        match self.grow(&**file, target) {
            Err(error) if is_full(&error) => file.set_length(self.left()),
            outcome => outcome,
        }
    }

    fn refill_target(&self, left: u64, free: u64, free_min: u64) -> u64 {
        let headroom = if self.copy_on_write.is_some() { HEADROOM_BYTES } else { 0 };
        if free.saturating_sub(free_min.max(headroom)) >= self.size - left {
            return self.size;
        }
        // An owner stops working below one half, so such a reserve is refilled first.
        let must_yield = || !self.is_low() && pool_of(&*self.disk).iter().any(|it| it.is_low());
        if self.copy_on_write.is_none() || must_yield() {
            return left;
        }
        let affordable = left + free.saturating_sub(headroom);
        affordable.min(self.size / 4 * 3) / PIECE_BYTES * PIECE_BYTES
    }

    fn grow(&self, file: &dyn BlockFile, target: u64) -> io::Result<()> {
        if self.copy_on_write == Some(CopyOnWrite::Extents) {
            file.mark_extents_separate()?;
        }
        while let left = self.left()
            && left < target
        {
            let missing = target - left;
            let bytes = self.copy_on_write.map_or(missing, |_| missing.min(PIECE_BYTES));
            if self.copy_on_write == Some(CopyOnWrite::Records) {
                let mut piece = vec![0; bytes as usize];
                wire::random::fill(&mut piece);
                file.write_at(left, &[&piece])?;
            } else {
                file.allocate(left, bytes)?;
            }
            self.left.store(left + bytes, Ordering::Release);
        }
        Ok(())
    }

    /// Returns the bytes that a writer in the directory `disk` may release.
    fn usable_by(&self, disk: &dyn DiskIo) -> u64 {
        if self.disk.name() == disk.name() { self.left() } else { self.upper_half_left() }
    }

    fn upper_half_left(&self) -> u64 {
        self.left().saturating_sub(self.size / 2)
    }
}

/// Returns whether truncating a part of an existing reserve would free space. It would not if the
/// file was preallocated in one piece, or copied.
fn can_release(file: &dyn BlockFile, copy_on_write: Option<CopyOnWrite>) -> io::Result<bool> {
    Ok(match copy_on_write {
        None => true,
        Some(CopyOnWrite::Extents) => file.allocation()?.has_separate_extents,
        Some(CopyOnWrite::Records) => file.read_at(0, 64)?.iter().any(|byte| *byte != 0),
    })
}

/// Returns the reserves on the file system of `disk`. There are none unless it is copy-on-write.
fn pool_of(disk: &dyn DiskIo) -> Vec<Arc<Reserve>> {
    let mut pool = Vec::from_iter(POOL.lock().iter().filter_map(Weak::upgrade));
    let file_system = disk.file_system();
    pool.retain(|reserve| file_system.is_some() && reserve.disk.file_system() == file_system);
    pool
}

/// Returns the bytes that [`with_reserve`] can release before any reserve is low.
pub fn spare_bytes(disk: &dyn DiskIo) -> u64 {
    pool_of(disk).iter().map(|reserve| reserve.upper_half_left()).sum()
}

/// Runs `write` on a file of `disk`. While a copy-on-write file system has no space for it,
/// releases reserved space and runs it again. Blocks until the file system has freed that space.
///
/// `write` must be idempotent, and **must not sync**.
pub fn with_reserve<T>(
    disk: &dyn DiskIo,
    mut write: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    let mut outcome = write();
    let lacks_space = |outcome: &io::Result<T>| outcome.as_ref().is_err_and(is_full);
    let Some(kind) = lacks_space(&outcome).then(|| disk.copy_on_write()).flatten() else {
        return outcome;
    };

    // Another program may take whatever is released, so start small. Where each step means a long
    // wait, start larger. Doubling ends the loop after a few steps, also if reserves are refilled.
    let mut pieces = if kind.free_delay().is_zero() { 1 } else { 4 };
    let pieces_max = pool_of(disk).iter().map(|reserve| reserve.size / PIECE_BYTES).sum::<u64>();
    while lacks_space(&outcome) && release_pieces(disk, pieces) {
        let mut waited = Duration::ZERO;
        outcome = write();
        while lacks_space(&outcome) && waited < kind.free_delay() {
            std::thread::sleep(RETRY_INTERVAL);
            waited += RETRY_INTERVAL;
            outcome = write();
        }

        if pieces > pieces_max {
            break;
        }
        pieces *= 2;
    }
    outcome
}

/// Releases up to `count` pieces, each from the fullest reserve. Returns whether it released any.
fn release_pieces(disk: &dyn DiskIo, count: u64) -> bool {
    let (mut pool, mut released) = (pool_of(disk), 0);
    while released < count {
        pool.retain(|reserve| reserve.usable_by(disk) > 0);
        pool.sort_by_key(|reserve| (reserve.upper_half_left(), reserve.left()));
        let Some(fullest) = pool.pop() else { break };

        // If a reserve fails, its owner finds out, and the others are still of use.
        if let Ok(true) = fullest.release(PIECE_BYTES.min(fullest.usable_by(disk))) {
            released += 1;
            pool.push(fullest);
        }
    }
    released > 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulated::SimulatedDisk;

    const MIB: u64 = 1 << 20;

    fn disk_of(kind: Option<CopyOnWrite>) -> SimulatedDisk {
        let disk = SimulatedDisk::new(64 * MIB);
        disk.set_copy_on_write(kind);
        disk
    }

    fn reserve_in(disk: &SimulatedDisk, directory: &str) -> Arc<Reserve> {
        disk.directory(directory).create().unwrap();
        let disk: Arc<dyn DiskIo> = Arc::new(disk.directory(directory));
        let reserve = Reserve::open(&disk, "reserve", 8 * MIB).unwrap();
        reserve.refill(0).unwrap();
        reserve
    }

    fn leave_free(disk: &SimulatedDisk, bytes: u64) {
        let space = disk.space().unwrap();
        disk.set_capacity(space.capacity - space.available + bytes);
    }

    fn append(reserve: &Reserve, bytes: u64) -> io::Result<()> {
        let file = reserve.disk.open("log", OpenMode::Either)?;
        let (end, data) = (file.length()?, vec![1; bytes as usize]);
        with_reserve(&*reserve.disk, || file.write_at(end, &[&data]))
    }

    #[test]
    fn a_write_uses_the_pool_but_not_the_lower_half_of_another_reserve() {
        let disk = disk_of(Some(CopyOnWrite::Extents));
        let (own, other) = (reserve_in(&disk, "own"), reserve_in(&disk, "other"));
        let elsewhere = reserve_in(&disk_of(Some(CopyOnWrite::Extents)), "own");
        leave_free(&disk, 0);

        (0..8).for_each(|_| append(&own, MIB).unwrap());
        assert_eq!((own.left(), other.left(), spare_bytes(&disk)), (4 * MIB, 4 * MIB, 0));
        append(&own, 3 * MIB).unwrap();
        assert!(is_full(&append(&own, 2 * MIB).unwrap_err()));
        assert_eq!((own.left(), other.left(), elsewhere.left()), (0, 4 * MIB, 8 * MIB));

        // Space that comes back goes to the low reserve first.
        leave_free(&disk, HEADROOM_BYTES + 5 * MIB);
        [&other, &own].iter().for_each(|reserve| reserve.refill(64 * MIB).unwrap());
        assert_eq!((own.left(), other.left()), (5 * MIB, 4 * MIB));
    }

    #[test]
    fn nothing_is_released_for_another_error_or_without_copy_on_write() {
        let disk = disk_of(None);
        let reserve = reserve_in(&disk, "own");
        leave_free(&disk, 0);
        assert!(is_full(&append(&reserve, MIB).unwrap_err()));
        assert_eq!(reserve.left(), 8 * MIB);

        let reserve = reserve_in(&disk_of(Some(CopyOnWrite::Extents)), "own");
        let mut calls = 0;
        let failed = with_reserve(&*reserve.disk, || {
            calls += 1;
            Err::<(), _>(io::Error::other("bad sector"))
        });
        assert_eq!((failed.is_err(), calls, reserve.left()), (true, 1, 8 * MIB));
    }

    #[test]
    fn a_write_waits_for_space_that_is_freed_late_and_releases_no_more() {
        let reserve = reserve_in(&disk_of(Some(CopyOnWrite::Records)), "own");
        let mut calls = 0;
        let written = with_reserve(&*reserve.disk, || {
            calls += 1;
            if calls < 5 { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
        });
        assert_eq!((written.is_ok(), reserve.left()), (true, 4 * MIB));
    }

    #[test]
    fn a_preallocated_reserve_is_replaced_by_bytes_that_cannot_be_compressed() {
        let disk = disk_of(None);
        drop(reserve_in(&disk, "own"));
        disk.set_copy_on_write(Some(CopyOnWrite::Records));

        let reserve = reserve_in(&disk, "own");
        let file = reserve.disk.open("reserve", OpenMode::Existing).unwrap();
        let bytes = file.read_at(0, 9 * MIB as usize).unwrap();
        let pages = std::collections::BTreeSet::from_iter(bytes.chunks(4096));
        assert_eq!(pages.len() as u64 * 4096, 8 * MIB);
    }
}

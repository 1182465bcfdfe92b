//! redb's storage backend. It preallocates blocks, verifies pages, and aborts on a failed sync.
//!
//! redb grows its file by doubling it, and cannot handle a full disk in the middle of a transaction
//! or during a delayed write-back. Here, growing the file only makes it sparse. Each 1 MiB piece is
//! allocated just before its first write. If the disk is full, the space comes from shrinking a
//! preallocated reserve file. New commands are rejected before that reserve runs out (see `space`),
//! to keep `ENOSPC` from reaching redb. Preallocation guarantees nothing on a copy-on-write file
//! system, so there the write itself uses the reserve.
//!
//! Corrupt pages are never passed to redb (see `platform::database::pages`). The exception is a
//! B-tree leaf that can still be parsed: each row has its own checksum, so the leaf's intact rows
//! stay readable. Other corruption fails the startup, or stops a running replica, since redb cannot
//! continue after the error. If there is a backup to rebuild the file from, either kind restarts
//! the process for that rebuild (see `health`).

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use metrics::{Counter, counter};
use parking_lot::Mutex;
use platform::database::pages::{DamagedPage, PageChecks};
use platform::disk::BlockFile;
use platform::fence::OutOfService;
use platform::reserve::with_reserve;
use redb::{BackendError, StorageBackend};

use crate::abort::fatal_below_redb;
use crate::health::StateHealth;
use crate::space::{SpaceReserve, is_full};

/// Allocation unit in bytes. It balances the number of system calls against waste in a small file.
const PIECE_BYTES: u64 = 1 << 20;

/// Bytes of the reserve to release at a time. This is more than a piece, because other writers may
/// take some of the space first.
const RELEASE_BYTES: u64 = 4 * PIECE_BYTES;

#[derive(Debug)]
pub(crate) struct StateBackend {
    group: String,
    file: Arc<dyn BlockFile>,
    /// The file's length in bytes, shared with code that monitors its growth.
    length: Arc<AtomicU64>,
    /// The sum of all writes in bytes.
    pub(super) written_bytes: Arc<AtomicU64>,
    /// One bit for each piece that is known to be allocated.
    allocated: Mutex<Vec<u64>>,
    /// `None` for a file that must not use the reserve.
    reserve: Option<Arc<SpaceReserve>>,
    preallocates: bool,
    checks: PageChecks,
    health: Arc<StateHealth>,
    /// Pages that were read because they were not in the cache of the process.
    page_reads: Counter,
}

impl StateBackend {
    pub(crate) fn open(
        group: &str,
        file: Arc<dyn BlockFile>,
        length: Arc<AtomicU64>,
        reserve: Option<Arc<SpaceReserve>>,
        checks: PageChecks,
        health: Arc<StateHealth>,
    ) -> io::Result<Self> {
        length.store(file.length()?, Ordering::Relaxed);
        Ok(StateBackend {
            group: group.to_owned(),
            file,
            length,
            written_bytes: Arc::default(),
            allocated: Mutex::default(),
            preallocates: reserve.as_ref().is_none_or(|it| it.disk.copy_on_write().is_none()),
            reserve,
            checks,
            health,
            page_reads: counter!("consensus_page_reads_total", "group" => group.to_owned()),
        })
    }

    fn with_reserve(&self, mut write: impl FnMut() -> io::Result<()>) -> io::Result<()> {
        match &self.reserve {
            Some(reserve) => with_reserve(&*reserve.disk, write),
            None => write(),
        }
    }

    fn ensure_allocated(&self, offset: u64, size: u64) -> io::Result<()> {
        let mut allocated = self.allocated.lock();
        for piece in offset / PIECE_BYTES..(offset + size).div_ceil(PIECE_BYTES) {
            let (word, bit) = ((piece / 64) as usize, 1 << (piece % 64));
            if allocated.len() <= word {
                allocated.resize(word + 1, 0);
            }
            if allocated[word] & bit == 0 {
                self.allocate_piece(piece)?;
                allocated[word] |= bit;
            }
        }
        Ok(())
    }

    fn allocate_piece(&self, piece: u64) -> io::Result<()> {
        loop {
            match self.file.reserve(piece * PIECE_BYTES, PIECE_BYTES) {
                Err(error) if is_full(&error) => {
                    let Some(reserve) = &self.reserve else { return Err(error) };
                    if !reserve.release(RELEASE_BYTES)? {
                        return Err(error);
                    }
                }
                outcome => return outcome,
            }
        }
    }
}

impl StorageBackend for StateBackend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.file.length()?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.page_reads.increment(1);
        let read = self.checks.read(&*self.file, offset, out);
        match &read {
            Ok(None) => {}
            Ok(Some(damage)) => self.health.found_damaged_rows(damage),
            Err(error) => match DamagedPage::behind(error) {
                Some(damage) => self.health.found_damage(damage),
                None => self.health.found_unreadable(offset, error),
            },
        }
        read?;
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let mut allocated = self.allocated.lock();
        // A truncated range becomes a hole if the file grows again.
        let whole = len / PIECE_BYTES;
        allocated.truncate((whole / 64 + 1) as usize);
        if let Some(word) = allocated.get_mut((whole / 64) as usize) {
            *word &= (1 << (whole % 64)) - 1;
        }
        self.with_reserve(|| self.file.set_length(len))?;
        self.length.store(len, Ordering::Relaxed);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        match self.file.sync_data() {
            Err(error) if !OutOfService::is_cause_of(&error) => {
                fatal_below_redb(&self.group, "cannot sync the state file", &error)
            }
            // A disk that is out of service fails all later calls too, so none can hide the error.
            outcome => Ok(outcome?),
        }
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        if self.preallocates {
            self.ensure_allocated(offset, data.len() as u64)?;
        }
        self.written_bytes.fetch_add(data.len() as u64, Ordering::Relaxed);
        Ok(self.with_reserve(|| self.checks.write(&*self.file, offset, data))?)
    }
}

//! Tells whether a file has changed, without reading it.
//!
//! The size and the modification time are not enough: archives and build tools give different
//! contents the same time. The inode's change time cannot be set by a program. But it has a limited
//! resolution, so a write can leave it as it is if that happens just after the last one. A state is
//! therefore trusted only once it is older than that resolution, as in Git's index.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use serde::Serialize;

/// The resolution of times that have fractions of a second: twice the longest tick of Linux.
const FINE_RESOLUTION: Duration = Duration::from_millis(20);
/// The resolution of other times, as on FAT.
const COARSE_RESOLUTION: Duration = Duration::from_secs(2);

/// A state of a file. Each write to the file makes another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(super) struct FileState {
    pub(super) length: u64,
    inode: u64,
    modified: (i64, i64),
    changed: (i64, i64),
}

impl FileState {
    pub(super) fn of(found: &Metadata) -> Self {
        Self {
            length: found.len(),
            inode: found.ino(),
            modified: (found.mtime(), found.mtime_nsec()),
            changed: (found.ctime(), found.ctime_nsec()),
        }
    }

    /// Returns the state of a file, once any further write would change it.
    pub(super) async fn settled(file: &File) -> io::Result<Self> {
        let state = Self::of(&file.metadata()?);
        let (seconds, ns) = state.changed;
        let resolution = if ns == 0 { COARSE_RESOLUTION } else { FINE_RESOLUTION };

        let changed_ms = seconds.saturating_mul(1000).saturating_add(ns / 1_000_000);
        let age = Duration::from_millis(changed_ms.abs_diff(wire::clock::now_ms().cast_signed()));
        if let Some(rest) = resolution.checked_sub(age) {
            tokio::time::sleep(rest).await;
        }
        Ok(state)
    }

    /// Returns whether a file is still in this state.
    pub(super) fn holds_for(self, file: &File) -> io::Result<bool> {
        Ok(Self::of(&file.metadata()?) == self)
    }
}

//! What differs on a copy-on-write file system, such as Btrfs or ZFS.

use std::time::Duration;

/// How a copy-on-write file system manages space. Each write needs free space there, also one that
/// overwrites data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyOnWrite {
    /// Like Btrfs. Each allocation is an extent, which is freed only when no part of it is in use.
    Extents,
    /// Like ZFS. Files consist of records of 128 KiB by default, which may be compressed. Space
    /// cannot be preallocated.
    Records,
}

impl CopyOnWrite {
    /// Returns how long it can take until space that was freed can be written again.
    pub const fn free_delay(self) -> Duration {
        match self {
            // A write that lacks space commits the transaction.
            Self::Extents => Duration::ZERO,
            // Three transaction groups of five seconds.
            Self::Records => Duration::from_secs(15),
        }
    }
}

/// How a file is stored on a copy-on-write file system.
#[derive(Debug, Clone, Copy, Default)]
pub struct FileAllocation {
    /// The space that it occupies according to the file system. Btrfs omits the unused parts of
    /// extents.
    pub bytes: u64,
    /// Whether [`crate::disk::BlockFile::mark_extents_separate`] was called for it.
    pub has_separate_extents: bool,
    /// Whether copy-on-write is disabled for it, as by `chattr +C`.
    pub is_overwritten_in_place: bool,
}

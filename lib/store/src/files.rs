//! File operations that stay correct after a crash or a failed fsync. The state file, the Raft log
//! and backups all use them.

use std::io;
use std::sync::Arc;

use platform::disk::{BlockFile, DiskIo, OpenMode};

/// Opens a file so that reads of its first `end` bytes return what is on the disk. After a failed
/// fsync, the page cache may hold bytes that were never written, so it is flushed and dropped
/// first.
pub fn open_as_stored(disk: &dyn DiskIo, name: &str, end: u64) -> io::Result<Arc<dyn BlockFile>> {
    let file = disk.open(name, OpenMode::Existing)?;
    file.sync_all()?;
    file.drop_cached(end)?;
    Ok(file)
}

/// Removes a file durably, if it exists.
pub fn remove_if_present(disk: &dyn DiskIo, name: &str) -> io::Result<()> {
    match disk.remove(name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| disk.sync_names()),
    }
}

//! Access to a disk: one directory of files with positional reads and writes, hole punching and
//! sync.
//!
//! The traits `DiskIo` (the directory) and `BlockFile` (a file) separate the daemons from the
//! operating system. So crash tests and the simulator can run the same code on an in-memory disk
//! that loses unsynced writes (see `simulated`). There are no subdirectories, because a disk has
//! few files and users never choose their names.
//!
//! Invariants of every implementation:
//! * What was written before [`BlockFile::sync_data`] returned `Ok` survives a power cut. Of what
//!   was written later, any part may survive, page by page.
//! * Creating, renaming or removing a file is durable only after [`DiskIo::sync_names`], the
//!   equivalent of an fsync of the directory.

use std::fmt::Debug;
use std::fs::{DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use rustix::fs::FlockOperation;
use rustix::io::Errno;
use smallvec::SmallVec;

pub use crate::copy_on_write::{CopyOnWrite, FileAllocation};
use crate::scope::check_running;
pub use crate::system::is_process_error;
#[cfg(target_os = "linux")]
use crate::system::linux;
use crate::system::{self, HINT_BYTES, return_on_linux};
use crate::task;

/// Size and free space of a disk, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    /// Bytes that anyone has used, plus those that we can still use.
    pub capacity: u64,
    /// Bytes that we can still use.
    pub available: u64,
}

/// How a file is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    /// The file must exist.
    Existing,
    /// The file must exist, and is only read. That also works on a disk that has become read-only.
    ReadOnly,
    /// The file is created, or truncated if it exists.
    Fresh,
    /// The file is created if it does not exist.
    Either,
}

/// A file that is read and written at offsets, by many threads concurrently.
pub trait BlockFile: Debug + Send + Sync + 'static {
    /// Reads `length` bytes at `offset`; fewer only at the end of the file.
    fn read_at(&self, offset: u64, length: usize) -> io::Result<Vec<u8>>;

    /// Reads exactly as many bytes as `out` has.
    fn read_into(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let bytes = self.read_at(offset, out.len())?;
        if bytes.len() < out.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        out.copy_from_slice(&bytes);
        Ok(())
    }

    /// Like [`Self::read_at`] if all bytes are in memory, otherwise returns None. Never blocks.
    fn read_cached(&self, _offset: u64, _length: usize) -> io::Result<Option<Vec<u8>>> {
        Ok(None)
    }

    /// Like [`Self::read_at`], but reads from the medium. What is cached stays cached where the
    /// file system allows that. The range must have been synced.
    fn read_uncached(&self, offset: u64, length: usize) -> io::Result<Vec<u8>>;

    /// Returns the first range from `offset` on that is not a hole. None if there is none, or if
    /// the system cannot tell.
    fn next_data(&self, _offset: u64) -> io::Result<Option<Range<u64>>> {
        Ok(None)
    }

    /// Reads a range into the page cache, where it counts as being in use.
    fn prefetch(&self, _offset: u64, _length: u64) -> io::Result<()> {
        Ok(())
    }

    /// Hints that exactly this range will be read soon, so that the system may fetch it at once.
    fn start_reading(&self, _range: Range<u64>) {}

    /// Returns whether the file has no name any more, so that closing it destroys it.
    fn is_unlinked(&self) -> io::Result<bool> {
        Ok(false)
    }

    /// Writes `parts`, one after the other, at `offset`.
    fn write_at(&self, offset: u64, parts: &[&[u8]]) -> io::Result<()>;

    /// Allocates space. Bytes that were never written read as zeros. The file grows to the end of
    /// the range.
    fn allocate(&self, offset: u64, length: u64) -> io::Result<()>;

    /// Allocates space without moving the file's end. If the file system cannot, later
    /// writes may find the disk full.
    fn reserve(&self, offset: u64, length: u64) -> io::Result<()>;

    /// Frees the space of a range, which then reads as zeros. Without [`DiskIo::can_punch`] the
    /// range is overwritten with zeros and keeps its space.
    fn punch(&self, offset: u64, length: u64) -> io::Result<()>;

    /// Returns how the file is stored. Only for disks with [`DiskIo::copy_on_write`].
    fn allocation(&self) -> io::Result<FileAllocation> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Records that each part which may be freed has extents of its own. A copy of the file is not
    /// marked, because it has other extents. Only for [`CopyOnWrite::Extents`].
    fn mark_extents_separate(&self) -> io::Result<()> {
        Ok(())
    }

    /// Hints that this range will not be written again, so that the system may begin to write it to
    /// the disk.
    fn start_writeback(&self, _offset: u64, _length: u64) {}

    /// Makes all data written so far durable.
    fn sync_data(&self) -> io::Result<()>;

    /// Makes all data and the file's attributes (holes) durable.
    fn sync_all(&self) -> io::Result<()>;

    /// Drops synced data from memory, from the beginning of the file to at least `end`, so that the
    /// next read comes from the medium. Call it after a sync, to learn what the disk really has.
    fn drop_cached(&self, _end: u64) -> io::Result<()> {
        Ok(())
    }

    /// Returns the file's size in bytes.
    fn length(&self) -> io::Result<u64>;

    /// Truncates the file, or extends it with zeros.
    fn set_length(&self, length: u64) -> io::Result<()>;
}

/// A disk: a flat directory.
pub trait DiskIo: Debug + Send + Sync + 'static {
    /// Returns the disk's name for logs and messages.
    fn name(&self) -> String;

    /// Locks the disk for this process. Returns false if another process has locked it.
    fn lock(&self) -> io::Result<bool>;

    /// Unlocks the disk, so that it can be locked again.
    fn unlock(&self) -> io::Result<()>;

    /// Opens a file.
    fn open(&self, name: &str, mode: OpenMode) -> io::Result<Arc<dyn BlockFile>>;

    /// Renames a file. If `to` exists, it is replaced.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a name. Open files stay usable.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Returns the names of all files.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Makes all file creations, renames and removals durable.
    fn sync_names(&self) -> io::Result<()>;

    /// Returns size and free space.
    fn space(&self) -> io::Result<DiskSpace>;

    /// Returns whether [`BlockFile::punch`] frees space on this disk.
    fn can_punch(&self) -> bool;

    /// Returns how the file system manages space, if it is known to be copy-on-write.
    fn copy_on_write(&self) -> Option<CopyOnWrite> {
        None
    }

    /// Hints that space which was freed should count in [`Self::space`] now. Btrfs otherwise takes
    /// up to 30 seconds. This may write all dirty data of the file system, but guarantees nothing.
    fn commit_frees(&self) {}

    /// Returns a name of the file system that no other one has, on any machine. `None` if the disk
    /// shares its space with no other, or if that is not known.
    fn file_system(&self) -> Option<String> {
        None
    }

    /// Returns whether the system says that the disk is a hard disk.
    fn is_rotating(&self) -> bool {
        false
    }
}

/// Like [`BlockFile::read_into`], for code that may run in a task. If the bytes are not in memory,
/// this thread hands its other tasks to another thread before it blocks on the disk.
pub fn read_in_place(file: &dyn BlockFile, offset: u64, out: &mut [u8]) -> io::Result<()> {
    if !task::can_block_in_place() {
        return file.read_into(offset, out);
    }
    match file.read_cached(offset, out.len())? {
        Some(bytes) => out.copy_from_slice(&bytes),
        None => task::block_in_place(|| file.read_into(offset, out))?,
    }
    Ok(())
}

/// Returns whether an error means that the disk is full or a quota is exceeded.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Returns whether the file system of an empty file, which is open for writing, can punch holes.
/// This needs no free space. Other errors are left to the calls that meet them again.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables, reason = "only Linux can"))]
pub fn can_punch(empty: &File) -> bool {
    return_on_linux!(linux::can_punch(empty));
    false
}

/// Permissions of directories. Containers hold most objects unencrypted, so no other user may read
/// them.
const DIRECTORY_MODE: u32 = 0o700;

/// Permissions of files. They protect a file even if its directory must stay open to others.
pub(crate) const FILE_MODE: u32 = 0o600;

/// The permission bits that give access to other users.
const OTHERS: u32 = 0o077;

/// Creates a directory that only this user can enter, and its missing parents.
pub fn make_private(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path)
}

/// Revokes other users' access to an existing directory if `is_ours` accepts every entry in it.
/// Otherwise another program may need that access, and the permissions stay unchanged.
pub(crate) fn close_to_others(path: &Path, is_ours: &dyn Fn(&str) -> bool) -> io::Result<()> {
    if std::fs::metadata(path)?.permissions().mode() & OTHERS == 0 {
        return Ok(());
    }
    for entry in std::fs::read_dir(path)? {
        if !is_ours(&entry?.file_name().to_string_lossy()) {
            return Ok(());
        }
    }

    // This fails if another user owns the directory, as with a mount point. The files are still
    // private.
    let _ = std::fs::set_permissions(path, Permissions::from_mode(DIRECTORY_MODE));
    Ok(())
}

/// A disk that is a directory of the operating system.
#[derive(Debug)]
pub struct Directory {
    path: PathBuf,
    handle: File,
    lock: File,
    /// The device of its file system.
    device: u64,
    is_writable: bool,
}

impl Directory {
    /// Opens the directory. Creates it if it does not exist.
    pub fn open(path: &Path) -> io::Result<Self> {
        make_private(path)?;
        let handle = File::open(path)?;
        let mut options = OpenOptions::new();
        options.create(true).truncate(false).write(true);
        let lock = open_private(&options, &path.join("lock"))?;
        let device = handle.metadata()?.dev();
        Ok(Self { path: path.to_owned(), handle, lock, device, is_writable: true })
    }

    /// Opens a directory whose files can only be read.
    pub(crate) fn open_read_only(path: &Path) -> io::Result<Self> {
        let (handle, lock) = (File::open(path)?, File::open(path)?);
        let device = handle.metadata()?.dev();
        Ok(Self { path: path.to_owned(), handle, lock, device, is_writable: false })
    }
}

/// The directory that file systems create in their top directory.
pub const LOST_AND_FOUND: &str = "lost+found";

/// Opens a file that only this user can read. Corrects the permissions of files that
/// older versions left open to all.
fn open_private(options: &OpenOptions, path: &Path) -> io::Result<File> {
    let file = options.clone().mode(FILE_MODE).open(path)?;
    if file.metadata()?.permissions().mode() & OTHERS != 0 {
        // This fails if another user owns the file. Its owner then controls the permissions.
        let _ = file.set_permissions(Permissions::from_mode(FILE_MODE));
    }
    Ok(file)
}

impl DiskIo for Directory {
    fn name(&self) -> String {
        self.path.display().to_string()
    }

    fn lock(&self) -> io::Result<bool> {
        match rustix::fs::flock(&self.lock, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(true),
            Err(Errno::WOULDBLOCK) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    fn unlock(&self) -> io::Result<()> {
        Ok(rustix::fs::flock(&self.lock, FlockOperation::Unlock)?)
    }

    fn open(&self, name: &str, mode: OpenMode) -> io::Result<Arc<dyn BlockFile>> {
        check_running()?;
        let mut options = OpenOptions::new();
        options.read(true).write(self.is_writable && mode != OpenMode::ReadOnly);
        match mode {
            OpenMode::Existing | OpenMode::ReadOnly => {}
            OpenMode::Fresh => {
                options.create(true).truncate(true);
            }
            OpenMode::Either => {
                options.create(true).truncate(false);
            }
        }
        Ok(Arc::new(SystemFile { file: open_private(&options, &self.path.join(name))? }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        check_running()?;
        std::fs::rename(self.path.join(from), self.path.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        check_running()?;
        std::fs::remove_file(self.path.join(name))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.path)? {
            // A name that is not UTF-8 is not ours.
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }

    fn sync_names(&self) -> io::Result<()> {
        system::sync_all(&self.handle)
    }

    fn space(&self) -> io::Result<DiskSpace> {
        // By path, because a handle would keep working after the directory was unmounted or
        // removed.
        let stat = rustix::fs::statvfs(&self.path)?;
        Ok(space_of(stat.f_blocks, stat.f_bfree, stat.f_bavail, stat.f_frsize))
    }

    fn can_punch(&self) -> bool {
        can_punch(&self.lock)
    }

    fn copy_on_write(&self) -> Option<CopyOnWrite> {
        return_on_linux!(linux::copy_on_write(&self.handle));
        None
    }

    fn commit_frees(&self) {
        if self.copy_on_write() == Some(CopyOnWrite::Extents) {
            // A failed write-back is still reported by the next sync of its file.
            let _ = system::sync_file_system(&self.handle);
        }
    }

    fn file_system(&self) -> Option<String> {
        // The processes and containers of a machine share its boot id and its device numbers. The
        // id of the file system itself would not do, because clones of a machine have the same.
        static MACHINE: LazyLock<String> = LazyLock::new(|| {
            let boot_id = system::kernel_text("/proc/sys/kernel/random/boot_id");
            boot_id.map_or_else(|| wire::random::u64().to_string(), |id| id.trim().to_owned())
        });
        let number = crate::mount_table::pool_number(&self.path).unwrap_or(self.device);
        Some(format!("{}/{number}", *MACHINE))
    }

    fn is_rotating(&self) -> bool {
        system::is_rotating(self.device)
    }
}

/// Calculates the space from a file system's block counts. We cannot use the blocks that are
/// reserved for root, so they count as neither free nor used, as in `df`.
fn space_of(blocks: u64, free: u64, available: u64, block_bytes: u64) -> DiskSpace {
    let used = blocks.saturating_sub(free);
    let bytes = |blocks: u64| blocks.saturating_mul(block_bytes);
    DiskSpace { capacity: bytes(used.saturating_add(available)), available: bytes(available) }
}

/// Returns a file of the operating system as one that is used at offsets.
pub fn block_file(file: File) -> Arc<dyn BlockFile> {
    Arc::new(SystemFile { file })
}

#[derive(Debug)]
struct SystemFile {
    file: File,
}

#[cfg_attr(not(target_os = "linux"), expect(unused_variables, reason = "only Linux takes hints"))]
impl BlockFile for SystemFile {
    fn read_at(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut buffer = Vec::with_capacity(length);
        while buffer.len() < length {
            let position = offset + buffer.len() as u64;
            match rustix::io::pread(
                &self.file,
                rustix::buffer::spare_capacity(&mut buffer),
                position,
            ) {
                Ok(0) => break,
                Ok(_) | Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        buffer.truncate(length);
        Ok(buffer)
    }

    fn read_into(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let mut done = 0;
        while done < out.len() {
            match rustix::io::pread(&self.file, &mut out[done..], offset + done as u64) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => done += count,
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn read_cached(&self, offset: u64, length: usize) -> io::Result<Option<Vec<u8>>> {
        return_on_linux!(linux::read_cached(&self.file, offset, length));
        Ok(None)
    }

    fn read_uncached(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        return_on_linux!(match linux::read_direct(&self.file, offset, length)? {
            Some(bytes) => Ok(bytes),
            None => {
                linux::drop_cached(&self.file, offset..offset + length as u64 + 1)?;
                self.read_at(offset, length)
            }
        });
        self.read_at(offset, length)
    }

    fn next_data(&self, offset: u64) -> io::Result<Option<Range<u64>>> {
        return_on_linux!(linux::next_data(&self.file, offset));
        Ok(None)
    }

    fn prefetch(&self, offset: u64, length: u64) -> io::Result<()> {
        // The hints queue all reads at once, so that the disk takes them in one sweep.
        let end = offset + length;
        self.start_reading(offset..end);

        // Linux first evicts pages that were read only once, so a stream of objects leaves these.
        let mut buffer = vec![0; HINT_BYTES as usize];
        for start in (offset..end).step_by(HINT_BYTES as usize) {
            let part = &mut buffer[..HINT_BYTES.min(end - start) as usize];
            self.read_into(start, part)?;
            self.read_into(start, part)?;
        }
        Ok(())
    }

    fn is_unlinked(&self) -> io::Result<bool> {
        Ok(self.file.metadata()?.nlink() == 0)
    }

    fn write_at(&self, offset: u64, parts: &[&[u8]]) -> io::Result<()> {
        let mut slices: SmallVec<_, 4> = parts.iter().map(|part| IoSlice::new(part)).collect();
        let (mut rest, mut position) = (&mut slices[..], offset);
        // This skips empty parts, for which nothing would be written.
        IoSlice::advance_slices(&mut rest, 0);
        while !rest.is_empty() {
            match rustix::io::pwritev(&self.file, rest, position) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => {
                    IoSlice::advance_slices(&mut rest, count);
                    position += count as u64;
                }
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn allocate(&self, offset: u64, length: u64) -> io::Result<()> {
        // Some file systems cannot allocate space. The best they can do is a longer sparse file.
        let extend = || {
            let end = offset + length;
            if self.length()? < end { self.file.set_len(end) } else { Ok(()) }
        };
        return_on_linux!(linux::allocate(&self.file, offset, length).unwrap_or_else(extend));
        extend()
    }

    fn reserve(&self, offset: u64, length: u64) -> io::Result<()> {
        return_on_linux!(linux::reserve(&self.file, offset, length).unwrap_or(Ok(())));
        Ok(())
    }

    fn punch(&self, offset: u64, length: u64) -> io::Result<()> {
        // Without hole punching, the data must still be erased, so it is overwritten.
        let overwrite = || write_zeros(self, offset, length);
        return_on_linux!(linux::punch(&self.file, offset, length).unwrap_or_else(overwrite));
        overwrite()
    }

    fn allocation(&self) -> io::Result<FileAllocation> {
        return_on_linux!(linux::allocation(&self.file));
        Err(io::ErrorKind::Unsupported.into())
    }

    fn mark_extents_separate(&self) -> io::Result<()> {
        return_on_linux!(linux::mark_extents_separate(&self.file));
        Ok(())
    }

    fn start_reading(&self, range: Range<u64>) {
        return_on_linux!(linux::start_reading(&self.file, range));
    }

    fn start_writeback(&self, offset: u64, length: u64) {
        return_on_linux!(linux::start_writeback(&self.file, offset, length));
    }

    fn sync_data(&self) -> io::Result<()> {
        return_on_linux!(Ok(rustix::fs::fdatasync(&self.file)?));
        self.sync_all()
    }

    fn sync_all(&self) -> io::Result<()> {
        system::sync_all(&self.file)
    }

    fn drop_cached(&self, end: u64) -> io::Result<()> {
        return_on_linux!(linux::drop_cached(&self.file, 0..end));
        Ok(())
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        self.file.set_len(length)
    }
}

/// Number of zeros written at once.
const ZEROS_BYTES: usize = 256 << 10;

/// Overwrites a range with zeros.
pub fn write_zeros(file: &dyn BlockFile, offset: u64, length: u64) -> io::Result<()> {
    static ZEROS: [u8; ZEROS_BYTES] = [0; ZEROS_BYTES];
    let mut done = 0;
    while done < length {
        let count = (length - done).min(ZEROS_BYTES as u64);
        file.write_at(offset + done, &[&ZEROS[..count as usize]])?;
        done += count;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_keeps_what_was_synced_and_reads_it_past_the_cache() {
        let dir = tempfile::tempdir().unwrap();
        let disk = Directory::open(&dir.path().join("made")).unwrap();
        assert!(disk.lock().unwrap());

        let file = disk.open("new", OpenMode::Fresh).unwrap();
        file.allocate(0, 1 << 20).unwrap();
        file.write_at(4096, &[b"some ", b"bytes"]).unwrap();
        file.sync_all().unwrap();
        file.drop_cached(u64::MAX).unwrap();
        file.drop_cached(1).unwrap();
        assert_eq!(file.read_at(4096, 10).unwrap(), b"some bytes");
        assert_eq!(file.read_at((1 << 20) - 3, 10).unwrap(), [0; 3], "fewer only at the end");

        file.punch(4096, 4096).unwrap();
        assert_eq!(file.read_at(4096, 10).unwrap(), [0; 10]);

        disk.rename("new", "old").unwrap();
        disk.sync_names().unwrap();
        assert_eq!(disk.list().unwrap(), ["lock", "old"]);
        assert!(disk.open("new", OpenMode::Existing).is_err());

        let other = Directory::open(&dir.path().join("made")).unwrap();
        assert!(!other.lock().unwrap(), "one process serves a disk");

        assert!(disk.space().unwrap().capacity > 0);
        std::fs::remove_dir_all(dir.path().join("made")).unwrap();
        assert!(disk.space().is_err(), "a directory that is gone is noticed");
    }

    #[test]
    fn an_uncached_read_returns_any_range_of_the_file_that_was_opened() {
        let dir = tempfile::tempdir().unwrap();
        let disk = Directory::open(dir.path()).unwrap();
        let bytes: Vec<u8> = (0..20_000_u32).map(|number| (number % 251) as u8).collect();
        let file = disk.open("file", OpenMode::Fresh).unwrap();
        file.write_at(0, &[&bytes]).unwrap();
        file.sync_all().unwrap();
        disk.open("other", OpenMode::Fresh).unwrap();
        disk.rename("other", "file").unwrap();

        for (offset, length) in [(0, 4096), (1, 1), (4000, 9000), (16_384, 8192), (20_001, 5)] {
            let read = file.read_uncached(offset, length).unwrap();
            assert_eq!(read, file.read_at(offset, length).unwrap(), "{length} at {offset}");
        }
    }

    fn mode(path: &Path) -> u32 {
        std::fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn other_users_read_nothing_also_of_what_was_there() {
        let dir = tempfile::tempdir().unwrap();
        let made = dir.path().join("above/made");
        let disk = crate::fs::open_own_dir(&made).unwrap();
        disk.open("file", OpenMode::Fresh).unwrap();
        assert_eq!([mode(&dir.path().join("above")), mode(&made)], [0o700; 2]);
        let files = ["file", "lock"].map(|name| made.join(name));
        assert_eq!(files.each_ref().map(|file| mode(file)), [0o600; 2]);

        let open_to_all = || {
            std::fs::set_permissions(&made, Permissions::from_mode(0o755)).unwrap();
            for file in &files {
                std::fs::set_permissions(file, Permissions::from_mode(0o644)).unwrap();
            }
        };
        open_to_all();
        let disk = crate::fs::open_own_dir(&made).unwrap();
        disk.open("file", OpenMode::Existing).unwrap();
        assert_eq!((mode(&made), files.each_ref().map(|file| mode(file))), (0o700, [0o600; 2]));

        // Somebody else has something in the directory. The files are closed to others, the
        // directory is not.
        open_to_all();
        std::fs::create_dir(made.join("theirs")).unwrap();
        let disk = crate::fs::open_own_dir(&made).unwrap();
        disk.open("file", OpenMode::Existing).unwrap();
        assert_eq!((mode(&made), files.each_ref().map(|file| mode(file))), (0o755, [0o600; 2]));
    }

    #[test]
    fn errors_of_the_process_are_told_from_those_of_the_disk() {
        let of = |errno: Errno| is_process_error(&errno.into());
        assert!(of(Errno::MFILE) && of(Errno::NFILE) && of(Errno::NOMEM) && of(Errno::INTR));
        assert!(!of(Errno::IO) && !of(Errno::ROFS) && !of(Errno::NOENT) && !of(Errno::NOSPC));
        assert!(!is_process_error(&io::ErrorKind::UnexpectedEof.into()));
    }

    #[test]
    fn room_is_reckoned_as_df_does() {
        // ext4 keeps a twentieth for root. Of 100 blocks 30 are used, and 65 are free for
        // everybody.
        assert_eq!(
            space_of(100, 70, 65, 4096),
            DiskSpace { capacity: 95 * 4096, available: 65 * 4096 }
        );
        // Nothing is left for us, though root could still write: the disk is full.
        assert_eq!(space_of(100, 5, 0, 4096), DiskSpace { capacity: 95 * 4096, available: 0 });
        // Contradictory counts, as network file systems report them, cause no overflow.
        assert_eq!(space_of(0, 7, u64::MAX, 4096).available, u64::MAX);
    }
}

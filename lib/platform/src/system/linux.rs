//! The calls that only Linux has.

use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::SocketAddr;
use std::path::Path;
use std::time::UNIX_EPOCH;

use rustix::fs::{
    Advice, FallocateFlags, IFlags, Mode, OFlags, SeekFrom, XattrFlags, fadvise, seek,
};
use rustix::io::{Errno, retry_on_intr};

use super::{HINT_BYTES, UnsuitableFileSystem, is_process_error};
use crate::copy_on_write::{CopyOnWrite, FileAllocation};

/// The alignment in bytes that direct reads need on disks with the largest usual sectors. It does not
/// depend on the size of a page.
const DIRECT_ALIGNMENT: usize = 4096;

/// The extended attribute of a file with separate extents. Its value is [`identity_of`] the file.
const SEPARATE_EXTENTS: &str = "user.ferrozone.separate-extents";

/// Reads with `O_DIRECT`. Returns None if the system does not offer that for this file.
pub(crate) fn read_direct(file: &File, offset: u64, length: usize) -> io::Result<Option<Vec<u8>>> {
    // The flag would also apply to other users of this handle, so the file is opened again. Its
    // name may belong to another file by now.
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    let flags = OFlags::RDONLY | OFlags::DIRECT | OFlags::CLOEXEC;
    let direct = match rustix::fs::open(path, flags, Mode::empty()).map_err(io::Error::from) {
        Ok(direct) => direct,
        Err(error) if is_process_error(&error) => return Err(error),
        Err(_) => return Ok(None),
    };

    // Offset, length and the address in memory must all be aligned.
    let skipped = (offset % DIRECT_ALIGNMENT as u64) as usize;
    let span = (skipped + length).next_multiple_of(DIRECT_ALIGNMENT);
    let mut buffer = vec![0; span + DIRECT_ALIGNMENT];
    let address = buffer.as_ptr().addr();
    let start = address.next_multiple_of(DIRECT_ALIGNMENT) - address;

    let mut done = 0;
    while done < span && done.is_multiple_of(DIRECT_ALIGNMENT) {
        let position = offset - skipped as u64 + done as u64;
        match rustix::io::pread(&direct, &mut buffer[start + done..start + span], position) {
            Ok(0) => break,
            Ok(count) => done += count,
            Err(Errno::INTR) => {}
            Err(Errno::INVAL) => return Ok(None),
            Err(error) => return Err(error.into()),
        }
    }

    buffer.truncate(start + done.clamp(skipped, skipped + length));
    buffer.drain(..start + skipped);
    Ok(Some(buffer))
}

/// Reads a range if all of it is in memory. Never blocks.
pub(crate) fn read_cached(file: &File, offset: u64, length: usize) -> io::Result<Option<Vec<u8>>> {
    match read_without_waiting(file, offset, length) {
        Ok(bytes) if bytes.len() == length => Ok(Some(bytes)),
        // It is only partly in memory, or the file system lacks the flag. The caller reads on a
        // blocking thread.
        Ok(_)
        | Err(Errno::AGAIN | Errno::INTR | Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => {
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}

/// Calls `preadv2` with `RWF_NOWAIT`, and returns the bytes that it has read.
#[expect(unsafe_code, reason = "the safe wrapper needs a buffer that was filled with zeros first")]
fn read_without_waiting(file: &File, offset: u64, length: usize) -> Result<Vec<u8>, Errno> {
    let mut buffer = Vec::<u8>::with_capacity(length);
    let vectors = [libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: length }];
    // The system call takes the offset in two words. glibc has a function for it only since 2.26.
    let (low, high) = (offset as libc::c_ulong, (offset >> 32) as libc::c_ulong);
    let (descriptor, flags) = (libc::c_long::from(file.as_raw_fd()), libc::RWF_NOWAIT);

    // SAFETY: the descriptor is open while `file` is borrowed. The kernel writes only to the
    // `length` bytes of the buffer's capacity, and returns how many of the first it has written.
    unsafe {
        let (start, count, flags) = (vectors.as_ptr(), vectors.len(), libc::c_long::from(flags));
        let result = libc::syscall(libc::SYS_preadv2, descriptor, start, count, low, high, flags);
        let Ok(written) = usize::try_from(result) else {
            return Err(Errno::from_io_error(&io::Error::last_os_error()).unwrap_or(Errno::IO));
        };
        buffer.set_len(written);
    }
    Ok(buffer)
}

/// Returns the first range from `offset` on that is not a hole.
pub(crate) fn next_data(file: &File, offset: u64) -> io::Result<Option<Range<u64>>> {
    // This moves the file's position, which no other call uses.
    match seek(file, SeekFrom::Data(offset)) {
        Ok(start) => Ok(Some(start..seek(file, SeekFrom::Hole(start))?)),
        Err(Errno::NXIO) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Allocates a range, and moves the file's end. `None` if the file system cannot.
pub(crate) fn allocate(file: &File, offset: u64, length: u64) -> Option<io::Result<()>> {
    fallocate(file, FallocateFlags::empty(), offset, length)
}

/// Allocates a range, and leaves the file's end. `None` if the file system cannot.
pub(crate) fn reserve(file: &File, offset: u64, length: u64) -> Option<io::Result<()>> {
    fallocate(file, FallocateFlags::KEEP_SIZE, offset, length)
}

/// Frees a range. `None` if the file system cannot.
pub(crate) fn punch(file: &File, offset: u64, length: u64) -> Option<io::Result<()>> {
    fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, length)
}

/// Returns whether the file system of an empty file supports hole punching.
pub(crate) fn can_punch(empty: &File) -> bool {
    punch(empty, 0, DIRECT_ALIGNMENT as u64).is_some()
}

fn fallocate(
    file: &File,
    flags: FallocateFlags,
    offset: u64,
    length: u64,
) -> Option<io::Result<()>> {
    match retry_on_intr(|| rustix::fs::fallocate(file, flags, offset, length)) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => None,
        outcome => Some(outcome.map_err(io::Error::from)),
    }
}

/// Returns the kind of a file's file system, if it is copy-on-write.
pub(crate) fn copy_on_write(file: &File) -> Option<CopyOnWrite> {
    // Btrfs and ZFS.
    match rustix::fs::fstatfs(file).ok()?.f_type {
        0x9123_683e => Some(CopyOnWrite::Extents),
        0x2fc1_2fc1 => Some(CopyOnWrite::Records),
        _ => None,
    }
}

pub(crate) fn allocation(file: &File) -> io::Result<FileAllocation> {
    let (metadata, mut mark) = (file.metadata()?, [0; 64]);
    let length = rustix::fs::fgetxattr(file, SEPARATE_EXTENTS, &mut mark[..]).unwrap_or(0);
    let flags = rustix::fs::ioctl_getflags(file);
    Ok(FileAllocation {
        bytes: metadata.blocks() * 512,
        has_separate_extents: mark[..length] == *identity_of(&metadata).as_bytes(),
        is_overwritten_in_place: !flags.is_ok_and(|flags| !flags.contains(IFlags::NOCOW)),
    })
}

pub(crate) fn mark_extents_separate(file: &File) -> io::Result<()> {
    let identity = identity_of(&file.metadata()?);
    Ok(rustix::fs::fsetxattr(file, SEPARATE_EXTENTS, identity.as_bytes(), XattrFlags::empty())?)
}

/// Returns a file's inode number and birth time. A snapshot has the same, but a copy does not.
fn identity_of(metadata: &Metadata) -> String {
    let birth = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    format!("{} {}", metadata.ino(), birth.unwrap_or_default().as_nanos())
}

/// Begins to read a range into the page cache. This is only a hint, so errors do not matter.
pub(crate) fn start_reading(file: &File, range: Range<u64>) {
    // Reads that find their pages start no read-ahead of their own.
    for start in range.clone().step_by(HINT_BYTES as usize) {
        let length = NonZeroU64::new(HINT_BYTES.min(range.end - start));
        let _ = fadvise(file, start, length, Advice::WillNeed);
    }
}

/// Begins to write the dirty pages of a range. This is only a hint, so errors do not matter.
pub(crate) fn start_writeback(file: &File, offset: u64, length: u64) {
    // The advice drops only clean pages, and a range just written has none.
    let _ = fadvise(file, offset, NonZeroU64::new(length), Advice::DontNeed);
}

/// Drops the clean pages of a range from the cache. A file system that lives in memory keeps them.
pub(crate) fn drop_cached(file: &File, range: Range<u64>) -> io::Result<()> {
    // Only folios that lie wholly in the range are dropped. A length of None means all the rest.
    let folio = folio_bytes_max(rustix::param::page_size() as u64);
    let start = range.start - range.start % folio;
    let end = range.end.checked_next_multiple_of(folio);
    Ok(fadvise(file, start, end.and_then(|end| NonZeroU64::new(end - start)), Advice::DontNeed)?)
}

/// Returns a bound on the size of a folio, the unit in which Linux caches files. It has at most 2,048
/// pages, and 512 if these have 4 KiB.
const fn folio_bytes_max(page_bytes: u64) -> u64 {
    page_bytes * if page_bytes > 4096 { 2048 } else { 1024 }
}

pub(super) fn unsuitable_file_system(dir: &Path) -> Option<UnsuitableFileSystem> {
    // The numbers are those of statfs(2).
    match rustix::fs::statfs(dir).ok()?.f_type {
        0x0102_1994 | 0x8584_58f6 => Some(UnsuitableFileSystem::Memory),
        0x794c_7630 => Some(UnsuitableFileSystem::Overlay),
        0x6969 => Some(UnsuitableFileSystem::Nfs),
        _ => None,
    }
}

pub(super) fn socket_address(name: &OsStr) -> io::Result<SocketAddr> {
    match name.as_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name),
        _ => SocketAddr::from_pathname(name),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn folios_grow_with_the_size_of_a_page() {
        let pages = [4 << 10, 16 << 10, 64 << 10];
        assert_eq!(pages.map(super::folio_bytes_max), [4 << 20, 32 << 20, 128 << 20]);
    }
}

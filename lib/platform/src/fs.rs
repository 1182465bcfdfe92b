//! The file system of the current machine.
//!
//! Not here: the files inside a daemon's directory (`disk`).

mod mounts;

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::Access;
use rustix::io::Errno;

pub use self::mounts::{missing_mount, path_in_file_system};
use crate::disk::{self, BlockFile, Directory, DiskIo, FILE_MODE, LOST_AND_FOUND};
use crate::hardware::{FileSystem, Metadata};
use crate::machine::Machine;

/// Returns the file system of the machine on which the caller runs.
pub fn current() -> Arc<dyn FileSystem> {
    Machine::current().hardware().map_or_else(|| Arc::new(System) as _, |it| it.file_system())
}

/// Returns whether a path exists. Returns false on any error.
pub fn exists(path: &Path) -> bool {
    current().metadata(path).is_ok()
}

/// Returns whether a path is a regular file. Returns false on any error.
pub fn is_file(path: &Path) -> bool {
    current().metadata(path).is_ok_and(|found| found.is_file)
}

/// Returns whether a path is a directory. Returns false on any error.
pub fn is_dir(path: &Path) -> bool {
    current().metadata(path).is_ok_and(|found| found.is_dir)
}

/// Returns the mount point of the file system that contains `path`, with symbolic links resolved.
/// It is found by comparing device numbers, so a bind mount within one file system is not detected.
///
/// # Errors
/// If the path does not exist.
pub fn mount_point(path: &Path) -> io::Result<PathBuf> {
    let files = current();
    let real = files.canonicalize(path)?;
    let device = files.metadata(&real)?.device;
    let is_on_device = |dir: &&Path| files.metadata(dir).is_ok_and(|found| found.device == device);
    Ok(real.ancestors().take_while(is_on_device).last().unwrap_or(&real).to_owned())
}

/// Opens a directory whose files are needed even if its file system has become read-only.
///
/// # Errors
/// If it cannot be read.
pub fn open_dir_to_read(dir: &Path) -> io::Result<Arc<dyn DiskIo>> {
    match current().open_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => {
            Ok(Arc::new(crate::disk::Directory::open_read_only(dir)?))
        }
        opened => opened,
    }
}

/// Opens a daemon's data directory, creating it if needed, and revokes other Unix users' access to
/// it. If it has subdirectories other than `lost+found`, other programs may be using it too, so its
/// permissions are left unchanged.
///
/// # Errors
/// If it cannot be created or opened.
pub fn open_own_dir(dir: &Path) -> io::Result<Arc<dyn DiskIo>> {
    let files = current();
    let disk = files.open_dir(dir)?;
    files.close_to_others(dir, &|name| name == LOST_AND_FOUND || is_file(&dir.join(name)))?;
    match crate::scope::current().and_then(|scope| scope.fence.clone()) {
        Some(fence) => Ok(fence.guard(disk)),
        None => Ok(disk),
    }
}

/// The file system of the operating system.
struct System;

impl FileSystem for System {
    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        let found = fs::metadata(path)?;
        Ok(Metadata {
            is_file: found.is_file(),
            is_dir: found.is_dir(),
            length: found.len(),
            mode: found.mode(),
            device: found.dev(),
        })
    }

    fn list_at_most(&self, dir: &Path, count: usize) -> io::Result<Vec<String>> {
        let entries = fs::read_dir(dir)?.take(count);
        entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }

    fn has_entry(&self, path: &Path) -> bool {
        path.symlink_metadata().is_ok()
    }

    fn read(&self, file: &Path) -> io::Result<Vec<u8>> {
        fs::read(file)
    }

    fn read_at_most(&self, file: &Path, count: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        File::open(file)?.take(count).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn create(&self, file: &Path) -> io::Result<Arc<dyn BlockFile>> {
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(true).mode(FILE_MODE);
        options.open(file).map(disk::block_file)
    }

    fn create_new(&self, file: &Path) -> io::Result<Arc<dyn BlockFile>> {
        let mut options = File::options();
        options.read(true).write(true).create_new(true).mode(FILE_MODE);
        options.open(file).map(disk::block_file)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove_file(&self, file: &Path) -> io::Result<()> {
        fs::remove_file(file)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        disk::make_private(dir)
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        fs::remove_dir_all(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }

    fn open_dir(&self, dir: &Path) -> io::Result<Arc<dyn DiskIo>> {
        Ok(Arc::new(Directory::open(dir)?))
    }

    fn drive(&self, path: &Path) -> io::Result<u64> {
        crate::drive::number(path)
    }

    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf> {
        path.canonicalize()
    }

    fn is_read_only(&self, dir: &Path) -> bool {
        matches!(rustix::fs::access(dir, Access::WRITE_OK), Err(Errno::ROFS | Errno::ACCESS))
    }

    fn close_to_others(&self, dir: &Path, is_ours: &dyn Fn(&str) -> bool) -> io::Result<()> {
        disk::close_to_others(dir, is_ours)
    }
}

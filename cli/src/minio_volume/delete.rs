//! Deletes MinIO's files from one drive.
//!
//! A bucket's directory can hold files that are not objects, such as those that a user has copied
//! there since the verification. So only the kinds of files in which MinIO stores objects are
//! deleted. Root may run this on directories that another user controls, so each is opened
//! relative to its parent, and no symbolic link is followed.
//!
//! `.minio.sys` is deleted last, and is renamed first. So the drive's stamp stays valid until it
//! disappears, and a later run can tell an interrupted cleanup from a MinIO that has run again.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use anyhow::Context;
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, fstat, openat, statat, unlinkat};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::drive::MINIO_SYSTEM;

/// The name of `.minio.sys` while it is being deleted.
const SYSTEM_IN_DELETION: &str = ".minio.sys.deleted";
/// Maximum depth of directories. A key of 1,024 bytes has at most 512 components.
const DEPTH_MAX: usize = 520;

/// What a cleanup has verified and may delete. It is the contents of `minio-cleanup.json`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Deletion {
    pub(super) buckets: Vec<String>,
    /// Identifies the last recovery of the store's metadata before the proof. 0 stands for none.
    #[serde(default)]
    pub(super) era_floor: u64,
}

impl Deletion {
    /// Deletes the buckets on a drive, and then `.minio.sys`. It can be repeated. Blocking.
    pub(super) fn run(&self, drive: &Path) -> anyhow::Result<()> {
        let root = File::open(drive).with_context(|| format!("open {}", drive.display()))?;
        for entry in minio_format::top_level_entries(drive)? {
            let name = entry.file_name().unwrap_or_default();
            if self.buckets.iter().any(|bucket| name == bucket.as_str()) {
                let deleted = delete_objects(root.as_fd(), name, 0);
                deleted.with_context(|| format!("delete {}", drive.join(name).display()))?;
            }
        }

        // After a power failure, the buckets must not return without `.minio.sys`.
        let delete_system = || {
            let renamed = drive.join(SYSTEM_IN_DELETION);
            platform::system::sync_file_system(&root)?;
            unless_absent(std::fs::rename(drive.join(MINIO_SYSTEM), &renamed))?;
            root.sync_all()?;
            unless_absent(std::fs::remove_dir_all(&renamed))?;
            platform::system::sync_file_system(&root)
        };
        delete_system().with_context(|| format!("delete {}", drive.join(MINIO_SYSTEM).display()))
    }
}

/// Deletes the objects below a directory, and the directory too if nothing else is in it.
fn delete_objects(parent: BorrowedFd<'_>, name: &OsStr, depth: usize) -> io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let dir = openat(parent, name, flags, Mode::empty())?;
    // Another file system that is mounted here may be shared with other programs.
    if depth > DEPTH_MAX || fstat(&dir)?.st_dev != fstat(parent)?.st_dev {
        return Ok(());
    }

    let mut dir = Dir::new(dir)?;
    while let Some(entry) = dir.next().transpose()? {
        let (fd, child) = (dir.fd()?, OsStr::from_bytes(entry.file_name().to_bytes()));
        if child == "." || child == ".." {
            continue;
        }
        match FileType::from_raw_mode(statat(fd, child, AtFlags::SYMLINK_NOFOLLOW)?.st_mode) {
            FileType::Directory => delete_objects(fd, child, depth + 1)?,
            FileType::RegularFile if is_of_object(name, child) => {
                unlinkat(fd, child, AtFlags::empty())?;
            }
            _ => {}
        }
    }

    match unlinkat(parent, name, AtFlags::REMOVEDIR) {
        Err(Errno::NOTEMPTY | Errno::EXIST | Errno::BUSY) => Ok(()),
        outcome => Ok(outcome?),
    }
}

/// Returns whether a file is `KEY/xl.meta`, its backup, or `KEY/UUID/part.N`.
fn is_of_object(dir: &OsStr, file: &OsStr) -> bool {
    let (dir, file) = (dir.to_string_lossy(), file.to_string_lossy());
    let is_part = file.strip_prefix("part.").is_some_and(|number| number.parse::<u32>().is_ok());
    ["xl.meta", "xl.meta.bkp"].contains(&&*file) || (is_part && uuid::Uuid::parse_str(&dir).is_ok())
}

pub(super) fn unless_absent(outcome: io::Result<()>) -> io::Result<()> {
    outcome.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

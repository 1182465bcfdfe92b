//! Writes a file that appears completely or not at all. It is made under a temporary name in the
//! same directory, synced, and then renamed.
//!
//! Invariants:
//! * Existing files are not touched. The temporary name is new, and renaming never replaces a file,
//!   unless [`AtomicFile::begin_replacing`] allowed it.
//! * After a power cut the complete file has its name, or none has, unless [`AtomicFile::rename`]
//!   was called.
//!
//! Not here: files that a server rewrites (`identity::write_json`).

use std::ffi::{OsStr, OsString};
use std::fs::{File, Permissions};
use std::io::{Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context, bail};
use sha2::{Digest, Sha256};
use tempfile::{NamedTempFile, TempPath};

/// Length of the pieces in which files are read, in bytes.
const READ_BYTES: usize = 1 << 20;
/// Maximum length in bytes of a name that is repeated in its temporary name. That adds up to 23,
/// and file systems allow 255.
const REPEATED_NAME_BYTES_MAX: usize = 232;

/// Makes the name of a file durable.
pub(crate) fn sync_name(file: &Path) -> anyhow::Result<()> {
    sync_directory(directory(file))
}

/// A file that does not have its final name yet. If it is dropped before `commit`, it is deleted,
/// unless it was begun by [`AtomicFile::resume`].
pub(crate) struct AtomicFile {
    part: NamedTempFile,
    target: PathBuf,
    may_replace: bool,
}

impl AtomicFile {
    /// Begins a file that will be named `target`, which must not exist. The umask restricts `mode`,
    /// as for `open`.
    pub(crate) fn begin(target: &Path, mode: u32) -> anyhow::Result<Self> {
        if target.symlink_metadata().is_ok() {
            bail!("{} exists: name another file", target.display());
        }
        Ok(Self { may_replace: false, ..Self::begin_replacing(target, mode)? })
    }

    /// Begins a file that will be named `target`, and replaces an existing file of that name.
    pub(crate) fn begin_replacing(target: &Path, mode: u32) -> anyhow::Result<Self> {
        let name =
            target.file_name().with_context(|| format!("{} names no file", target.display()))?;
        let prefix = hidden_name(name);
        let part = tempfile::Builder::new()
            .prefix(&prefix)
            .suffix(".part")
            .permissions(Permissions::from_mode(mode))
            .tempfile_in(directory(target))
            .with_context(|| format!("create a file in {}", directory(target).display()))?;
        Ok(Self { part, target: target.to_owned(), may_replace: true })
    }

    /// Begins or continues a file that will be named `target`, and replaces an existing file of
    /// that name.
    ///
    /// If the program ends before `commit`, what was written stays under its temporary name, and
    /// the next call with the same `version` of the content continues it.
    pub(crate) fn resume(target: &Path, mode: u32, version: &str) -> anyhow::Result<Self> {
        let name =
            target.file_name().with_context(|| format!("{} names no file", target.display()))?;
        let version: String =
            version.chars().filter(char::is_ascii_alphanumeric).take(16).collect();
        let mut part = hidden_name(name);
        part.push(format!(".{version}.part"));
        let path = directory(target).join(part);

        // Others can predict the name, and so plant a link there.
        let mut options = File::options();
        options.custom_flags(rustix::fs::OFlags::NOFOLLOW.bits().cast_signed());
        let file = options.read(true).append(true).create(true).mode(mode).open(&path);
        let file = file.with_context(|| format!("open {}", path.display()))?;
        if file.try_lock().is_err() {
            bail!("another program is writing {}", path.display());
        }

        let mut part = NamedTempFile::from_parts(file, TempPath::try_from_path(path)?);
        part.disable_cleanup(true);
        Ok(Self { part, target: target.to_owned(), may_replace: true })
    }

    /// Passes what was written earlier to `consume`, and returns its length.
    pub(crate) fn read(&self, consume: impl FnMut(&[u8])) -> anyhow::Result<u64> {
        read_all(self.part.as_file(), consume)
            .with_context(|| format!("read the existing contents of {}", self.target.display()))
    }

    /// Returns the file, to read what was written.
    pub(crate) fn as_file(&self) -> &File {
        self.part.as_file()
    }

    /// Deletes the file, also if it could be continued.
    pub(crate) fn discard(mut self) {
        self.part.disable_cleanup(false);
    }

    /// Sets when the content was last changed. Later writes change it again.
    pub(crate) fn set_modified(&self, time: SystemTime) -> anyhow::Result<()> {
        let set = self.part.as_file().set_modified(time);
        set.with_context(|| format!("set the time of {}", self.target.display()))
    }

    /// Appends bytes.
    pub(crate) fn write(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        self.part.write_all(bytes).with_context(|| format!("write {}", self.target.display()))
    }

    /// Makes the file durable and gives it its name.
    pub(crate) fn commit(self) -> anyhow::Result<()> {
        self.part
            .as_file()
            .sync_all()
            .with_context(|| format!("sync {}", self.target.display()))?;
        let target = self.target.clone();
        self.rename()?;
        sync_name(&target)
    }

    /// Gives the file its name, though it is not durable yet. Returns the file.
    pub(crate) fn rename(self) -> anyhow::Result<File> {
        let Self { part, target, may_replace } = self;
        let named =
            if may_replace { part.persist(&target) } else { part.persist_noclobber(&target) };
        named
            .map_err(|failed| failed.error)
            .with_context(|| format!("name the file {}", target.display()))
    }
}

/// Passes the content of a file to `consume`, piece by piece, and returns its length.
pub(crate) fn read_all(mut file: &File, mut consume: impl FnMut(&[u8])) -> std::io::Result<u64> {
    let mut buffer = vec![0; READ_BYTES];
    let mut length = 0;
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(length),
            count => {
                consume(&buffer[..count]);
                length += count as u64;
            }
        }
    }
}

/// Makes the names in a directory durable.
fn sync_directory(directory: &Path) -> anyhow::Result<()> {
    File::open(directory)
        .and_then(|opened| opened.sync_all())
        .with_context(|| format!("sync {}", directory.display()))
}

/// Returns how the temporary name for `name` begins. A long name is replaced by its hash, because
/// two names that were cut short could share a temporary file.
fn hidden_name(name: &OsStr) -> OsString {
    let mut hidden = OsString::from(".");
    match name.len() <= REPEATED_NAME_BYTES_MAX {
        true => hidden.push(name),
        false => hidden.push(hex::encode(Sha256::digest(name.as_encoded_bytes()))),
    }
    hidden
}

/// Returns the directory of a file.
fn directory(file: &Path) -> &Path {
    file.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let mut names: Vec<String> = std::fs::read_dir(dir)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn file_appears_whole_and_touches_no_other() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("report.txt");
        for other in ["report.part", "report.txt.part", "report"] {
            std::fs::write(dir.path().join(other), "the user's").unwrap();
        }
        let before = names(dir.path());

        let mut file = AtomicFile::begin(&target, 0o600).unwrap();
        file.write(b"half").unwrap();
        assert!(!target.exists());
        drop(file);
        assert_eq!(names(dir.path()), before);

        let mut file = AtomicFile::begin(&target, 0o600).unwrap();
        file.write(b"whole").unwrap();
        file.commit().unwrap();
        assert_eq!(std::fs::read(&target).unwrap(), b"whole");
        assert_eq!(std::fs::metadata(&target).unwrap().permissions().mode() & 0o777, 0o600);
        for other in &before {
            assert_eq!(std::fs::read(dir.path().join(other)).unwrap(), b"the user's", "{other}");
        }
        assert_eq!(names(dir.path()).len(), before.len() + 1);
    }

    #[test]
    fn an_unfinished_file_is_continued() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("report.txt");
        let mut file = AtomicFile::resume(&target, 0o600, "\"v1\"").unwrap();
        file.write(b"half").unwrap();
        assert!(AtomicFile::resume(&target, 0o600, "\"v1\"").is_err(), "it is in use");
        drop(file);
        assert!(!target.exists());

        AtomicFile::resume(&target, 0o600, "v2").unwrap().discard();
        let mut file = AtomicFile::resume(&target, 0o600, "\"v1\"").unwrap();
        let mut present = Vec::new();
        assert_eq!(file.read(|bytes| present.extend_from_slice(bytes)).unwrap(), 4);
        assert_eq!(present, b"half");
        file.write(b" and half").unwrap();
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
        file.commit().unwrap();
        assert_eq!(std::fs::read(&target).unwrap(), b"half and half");
        assert_eq!(target.metadata().unwrap().modified().unwrap(), std::time::UNIX_EPOCH);
        assert_eq!(names(dir.path()), ["report.txt"]);
    }

    #[test]
    fn what_is_there_is_never_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("report.txt");
        let mut file = AtomicFile::begin(&target, 0o666).unwrap();
        file.write(b"new").unwrap();
        std::fs::write(&target, "came first").unwrap();

        let error = format!("{:#}", file.commit().unwrap_err());
        assert!(error.contains("report.txt"), "{error}");
        assert_eq!(std::fs::read(&target).unwrap(), b"came first");
        assert_eq!(names(dir.path()), ["report.txt"]);

        let error = AtomicFile::begin(&target, 0o666).map(|_| ()).unwrap_err().to_string();
        assert!(error.contains("exists"), "{error}");
    }
}

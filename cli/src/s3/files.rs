//! Finds the files below a folder, in the order of the keys that they become.
//!
//! A listing of S3 has the same order, so the two can be compared in one pass. Memory grows with
//! the size of the largest folders, not with the number of files. Links to files are followed.
//! Links to folders are not: they may form a circle or lead out of the folder. A link that leads
//! nowhere is unreadable, because its disk may only be unmounted.

use std::fs::{DirEntry, Metadata};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};

use super::exclude::Exclusions;
use super::steps::shown;

/// Something below a folder.
#[derive(Debug)]
pub(super) struct FileEntry {
    /// Its path relative to the folder. The name of a folder ends with a slash.
    pub(super) name: String,
    pub(super) path: PathBuf,
    pub(super) kind: FileKind,
}

/// What an entry is.
#[derive(Debug)]
pub(super) enum FileKind {
    File(Metadata),
    /// A link to a folder, a pipe, a socket or a device.
    Skipped,
    /// A file or folder that cannot be looked at.
    Unreadable(anyhow::Error),
}

/// The files below a folder, read from disk as needed.
pub(super) struct FileWalker {
    /// The folders from the outermost to the current one, each with the names that are still to
    /// come.
    open: Vec<std::vec::IntoIter<UnvisitedPath>>,
    exclusions: Exclusions,
}

/// A name in a folder that was read. Folders are read when their turn comes.
struct UnvisitedPath {
    name: Vec<u8>,
    path: PathBuf,
    is_folder: bool,
}

impl FileWalker {
    /// Excluded folders are not entered. Other excluded entries are still returned.
    pub(super) fn below(root: &Path, exclusions: Exclusions) -> anyhow::Result<Self> {
        let names = read(root, b"").with_context(|| format!("read folder {}", root.display()))?;
        Ok(Self { open: vec![names], exclusions })
    }

    /// Returns what an entry is, or `None` if it is a folder or is gone.
    fn classify(&mut self, entry: &UnvisitedPath) -> Option<FileKind> {
        let name = String::from_utf8_lossy(&entry.name);
        if entry.is_folder && self.exclusions.has_folder_of(&name) {
            return None;
        }
        if std::str::from_utf8(&entry.name).is_err() {
            return Some(FileKind::Unreadable(anyhow!(
                "{} has a name that is not UTF-8",
                entry.path.display()
            )));
        }

        if entry.is_folder && !entry.path.is_symlink() {
            let error = match read(&entry.path, &entry.name) {
                Ok(names) => {
                    self.open.push(names);
                    return None;
                }
                Err(error) => error,
            };
            let context = format!("read folder {}", entry.path.display());
            return Some(FileKind::Unreadable(anyhow!(error).context(context)));
        }

        let why = match entry.path.metadata() {
            Ok(found) if found.is_file() => return Some(FileKind::File(found)),
            Ok(found) if found.is_dir() => "a link to a folder",
            Ok(_) => "not a file",
            Err(error) => {
                let is_link = entry.path.is_symlink();
                let verb = if is_link { "follow the link" } else { "look at" };
                let is_gone = !is_link && error.kind() == io::ErrorKind::NotFound;
                let error = anyhow!(error).context(format!("{verb} {}", entry.path.display()));
                return (!is_gone).then_some(FileKind::Unreadable(error));
            }
        };
        if !self.exclusions.contains(&name) {
            eprintln!("ferrozone: skipped {}: it is {why}", shown(&entry.path));
        }
        Some(FileKind::Skipped)
    }
}

impl Iterator for FileWalker {
    type Item = FileEntry;

    fn next(&mut self) -> Option<FileEntry> {
        loop {
            let Some(entry) = self.open.last_mut()?.next() else {
                self.open.pop();
                continue;
            };
            if let Some(kind) = self.classify(&entry) {
                let name = String::from_utf8_lossy(&entry.name).into_owned();
                return Some(FileEntry { name, path: entry.path, kind });
            }
        }
    }
}

/// Returns the names in a folder in the order of keys. `above` is the folder's own name.
fn read(folder: &Path, above: &[u8]) -> io::Result<std::vec::IntoIter<UnvisitedPath>> {
    let name = |entry: DirEntry| {
        let path = entry.path();
        let kind = entry.file_type()?;
        let is_folder = kind.is_dir() || (kind.is_symlink() && path.is_dir());
        let mut name = [above, entry.file_name().as_encoded_bytes()].concat();
        // "a/b" comes after "a.b", although "a" comes before it.
        name.extend(is_folder.then_some(b'/'));
        Ok(UnvisitedPath { name, path, is_folder })
    };

    let mut names = std::fs::read_dir(folder)?
        .map(|entry| entry.and_then(name))
        .collect::<io::Result<Vec<_>>>()?;
    names.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    Ok(names.into_iter())
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStrExt;

    use super::*;

    #[test]
    fn every_file_is_found_in_the_order_of_keys() {
        let dir = tempfile::tempdir().unwrap();
        let mut names = ["a", "b.c", "b/c", "b/d/e", "b0", "ü"];
        for name in names {
            let path = dir.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "").unwrap();
        }
        names.sort_unstable();
        std::os::unix::fs::symlink(dir.path(), dir.path().join("b/circle")).unwrap();
        std::os::unix::fs::symlink("nowhere", dir.path().join("broken")).unwrap();
        std::os::unix::fs::symlink("a", dir.path().join("c")).unwrap();
        std::fs::write(dir.path().join(std::ffi::OsStr::from_bytes(b"\xff")), "").unwrap();

        let entries: Vec<_> =
            FileWalker::below(dir.path(), Exclusions::default()).unwrap().collect();
        let files: Vec<_> = entries
            .iter()
            .filter(|entry| matches!(entry.kind, FileKind::File(_)))
            .map(|entry| entry.name.as_str())
            .collect();
        assert_eq!(files, ["a", "b.c", "b/c", "b/d/e", "b0", "c", "ü"]);

        let others: Vec<_> =
            entries.iter().filter(|entry| !matches!(entry.kind, FileKind::File(_))).collect();
        assert!(
            matches!(
                others[0],
                FileEntry { name, kind: FileKind::Skipped, .. } if name == "b/circle/"
            ),
            "{others:?}"
        );
        assert!(
            others[1..].iter().all(|it| matches!(it.kind, FileKind::Unreadable(_)))
                && others.len() == 3,
            "{others:?}"
        );
        assert!(FileWalker::below(&dir.path().join("absent"), Exclusions::default()).is_err());
    }
}

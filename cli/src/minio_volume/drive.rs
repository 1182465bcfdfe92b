//! The state of the import, of which each drive has a copy.
//!
//! Importing twice would restore objects and users that clients have deleted since. The state
//! cannot be kept on one drive, which may be replaced, and a drive that was absent may return with
//! an old copy. So the phases advance in two steps:
//!
//! ```text
//!   Importing   written before the store is created
//!   Imported    written when the copy is complete, and must reach EVERY drive
//!   Served      written only after that. Later starts tolerate missing drives
//! ```
//!
//! Invariants:
//! * An import needs positive evidence: a record in the phase `Importing`, or no store at all.
//! * No drive has such a record once S3 was served.
//!
//! A *stamp* tells cheaply that MinIO has not run on a drive. MinIO recreates `.minio.sys/tmp` at
//! each start, and every write passes through it, so its modification time suffices. If a stamp
//! has changed, only the digest of all metadata tells whether MinIO's data has too.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use node::config::STORE_ON_MINIO_DRIVE;
use node::files::{read_json, write_json};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use wire::ids::ClusterId;

use crate::show::quoted;

/// The directory by which a MinIO drive is recognized.
pub(super) const MINIO_SYSTEM: &str = ".minio.sys";
pub(super) const RECORD_NAME: &str = "minio-import.json";
const CLEANUP_NAME: &str = "minio-cleanup.json";
/// How long a drive may take to respond. A hard disk needs up to ten seconds to spin up.
const DRIVE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Phase {
    #[default]
    Importing,
    Imported,
    Served,
}

/// The contents of `minio-import.json`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) phase: Phase,
    /// Increases with each change, so that the newest copy can be found.
    pub(super) sequence: u64,
    /// The store that has received the import.
    pub(super) cluster: Option<ClusterId>,
    /// All drives, as of the last start.
    pub(super) drives: Vec<PathBuf>,
    /// The digest of MinIO's objects, buckets and users. `None` if it is not known.
    pub(super) digest: Option<String>,
    /// The stamp of each drive when it had that digest, with the bytes of MinIO's files on it.
    pub(super) stamps: BTreeMap<String, u64>,
    /// The number of drive failures that MinIO's parity tolerated.
    pub(super) parity: usize,
    /// The number of objects, or whole buckets, that the import has left behind.
    pub(super) not_imported: u64,
    /// The number of users, policies, settings and locks that it has left behind.
    pub(super) other_differences: u64,
    /// The names of the first things that it has left behind.
    pub(super) examples: Vec<String>,
    /// Whether the operator has accepted changes by MinIO that the store lacks.
    pub(super) has_diverged: bool,
}

impl Record {
    /// Returns the newest copy on these drives.
    pub(super) fn newest<'a>(drives: impl IntoIterator<Item = &'a Drive>) -> Option<Self> {
        let copies = drives.into_iter().filter_map(|drive| drive.record.as_ref());
        copies.max_by_key(|record| (record.phase, record.sequence)).cloned()
    }

    /// Reads the copy in a directory of the store.
    pub(super) fn read(store: &Path) -> anyhow::Result<Option<Self>> {
        read_json(&store.join(RECORD_NAME))
    }

    /// Durably writes a copy to a drive.
    pub(super) fn write(&self, drive: &Path) -> anyhow::Result<()> {
        write_json(&store_on(drive).join(RECORD_NAME), self)
    }

    /// Returns whether the stamps show that MinIO has not run since the digest was computed. A
    /// drive that was lost or replaced is no sign that it has.
    pub(super) fn has_stamps_of(&self, drives: &[Drive]) -> bool {
        drives.iter().flat_map(|drive| &drive.stamp).all(|stamp| self.stamps.contains_key(stamp))
    }
}

/// What was found on one drive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Drive {
    pub(super) path: PathBuf,
    /// `None` if it has no files of MinIO.
    pub(super) stamp: Option<String>,
    /// `None` if it is missing or corrupt.
    pub(super) record: Option<Record>,
    pub(super) has_store: bool,
    /// Whether a cleanup has started to delete MinIO's files, and has not finished.
    pub(super) is_in_cleanup: bool,
}

impl Drive {
    /// Examines a drive without changing it. Blocking.
    pub(super) fn read(path: &Path) -> anyhow::Result<Self> {
        let store = store_on(path);
        ensure!(!store.is_symlink(), "{} is a symbolic link", store.display());
        let record = match Record::read(&store) {
            Err(error) if error.root_cause().is::<serde_json::Error>() => None,
            record => record?,
        };
        let has_store = node::disks::has_store(&store) || node::disks::is_formatted(&store);
        let (stamp, is_in_cleanup) = (stamp_of(path)?, cleanup_file(path).exists());
        Ok(Self { path: path.to_owned(), stamp, record, has_store, is_in_cleanup })
    }
}

pub(super) fn store_on(drive: &Path) -> PathBuf {
    drive.join(STORE_ON_MINIO_DRIVE)
}

pub(super) fn cleanup_file(drive: &Path) -> PathBuf {
    store_on(drive).join(CLEANUP_NAME)
}

/// Returns a drive's stamp, or `None` if it has no `.minio.sys`. Blocking.
pub(super) fn stamp_of(drive: &Path) -> anyhow::Result<Option<String>> {
    let mut hash = Sha256::new_with_prefix(drive.as_os_str().as_encoded_bytes());
    // MinIO deletes by moving files to the trash.
    for name in ["", "/tmp", "/tmp/.trash"] {
        let path = drive.join(format!("{MINIO_SYSTEM}{name}"));
        match path.symlink_metadata() {
            Ok(found) => hash.update(format!("{name} {} {}", found.mtime(), found.mtime_nsec())),
            Err(error) if error.kind() == ErrorKind::NotFound && name.is_empty() => {
                return Ok(None);
            }
            // What is wrong inside `.minio.sys` must not make the store's disk look unreadable.
            Err(_) if !name.is_empty() => {}
            Err(error) => return Err(error).with_context(|| format!("read {}", path.display())),
        }
    }
    Ok(Some(hex::encode(&hash.finalize()[..16])))
}

/// Does brief work on all drives concurrently, and returns the results in order. A drive that hangs
/// gives an error, because the server must start without it.
pub(super) fn on_each<T: Send + 'static>(
    drives: &[PathBuf],
    work: impl Fn(&Path) -> anyhow::Result<T> + Clone + Send + 'static,
) -> Vec<anyhow::Result<T>> {
    let (done, results) = std::sync::mpsc::sync_channel(drives.len());
    for (index, drive) in drives.iter().cloned().enumerate() {
        let (done, work) = (done.clone(), work.clone());
        std::thread::spawn(move || done.send((index, work(&drive))).is_ok());
    }
    drop(done);

    let silent = |drive: &PathBuf| Err(anyhow!("{} is not responding", drive.display()));
    let mut all = Vec::from_iter(drives.iter().map(silent));
    while let Ok((index, result)) = results.recv_timeout(DRIVE_TIMEOUT) {
        all[index] = result;
    }
    all
}

/// Runs long blocking work, such as reading all of MinIO's metadata.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

/// Formats paths as the arguments of a command.
pub(super) fn arguments(paths: impl IntoIterator<Item = impl AsRef<Path>>) -> String {
    let words = paths.into_iter().map(|path| quoted(&path.as_ref().to_string_lossy()));
    Vec::from_iter(words).join(" ")
}

//! Reads and writes the metadata files on one disk: the directories of its OM and SCM replicas, its
//! automatic backups of those Raft groups, and its *commit watermark*. It also *quarantines*
//! obsolete metadata, by moving it to a `replaced-*` directory where the server ignores it and an
//! operator can still recover it.
//!
//! The watermark is the latest committed log position of each Raft group that the disk knows of.
//! Metadata that lacks this position was rolled back (`recovery::rollback`). The watermark's file
//! has two checksummed pages that are written alternately, so a torn write leaves the previous
//! watermark intact (docs/formats/recovery.md).
//!
//! All I/O in this module blocks, indefinitely if the disk hangs.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use datanode::format::identity::IDENTITY_NAME;
use platform::disk::{DiskIo, LOST_AND_FOUND, OpenMode};
use platform::fs;
use platform::reserve::with_reserve;
use store::ReplicaSummary;
use wire::cluster::recovery::{CommitWatermark, LogPosition};
use wire::ids::ClusterId;
use wire::message_pack;

use super::list::{names_in, replica_dir, replicas_in};
use crate::config::{DATANODE_NAME, Group};
use crate::files::ADOPT_NAME;

const WATERMARK_FILE: &str = "stamp";
/// Name prefix of the directories that hold quarantined metadata.
pub(crate) const REPLACED_PREFIX: &str = "replaced-";
/// Bytes of each of the watermark's two pages.
const PAGE_BYTES: usize = 4096;

/// The directory of a replica.
pub(crate) struct FoundReplica {
    pub(crate) group: Group,
    /// See [`replica_dir`].
    pub(crate) number: u64,
    pub(crate) is_complete: bool,
    /// `None` if its state cannot be read.
    pub(crate) summary: Option<ReplicaSummary>,
}

/// The directory of an automatic backup.
#[derive(Clone)]
pub(crate) struct FoundBackup {
    pub(crate) io: Arc<dyn DiskIo>,
    /// `None` if it has no snapshot.
    pub(crate) end: Option<LogPosition>,
}

/// The metadata found on one disk.
#[derive(Default)]
pub(crate) struct MetadataInventory {
    pub(crate) watermark: Option<CommitWatermark>,
    pub(crate) replicas: Vec<FoundReplica>,
    pub(crate) backups: BTreeMap<Group, FoundBackup>,
}

impl MetadataInventory {
    /// Examines a disk. Reads only a few pages of each replica, and the end of each backup.
    pub(crate) fn read(dir: &Path, cluster: ClusterId) -> anyhow::Result<Self> {
        let mut inventory = Self { watermark: read_watermark(dir, cluster), ..Self::default() };
        for (group, number) in replicas_in(dir)? {
            let dir = replica_dir(dir, group, number);
            if is_empty(&dir) {
                continue;
            }
            let is_complete = fs::exists(&dir.join(consensus::IDENTITY));
            let summary = fs::current().open_dir(&dir).ok().and_then(|io| store::summary_of(&*io));
            let summary = summary.filter(|summary| summary.cluster_id == cluster.0);
            inventory.replicas.push(FoundReplica { group, number, is_complete, summary });
        }

        for group in Group::possible().filter(|group| fs::is_dir(&backup_dir(dir, *group))) {
            let io = fs::open_own_dir(&backup_dir(dir, group))?;
            let end = consensus::backup_end(&io, cluster.0);
            inventory.backups.insert(group, FoundBackup { io, end });
        }
        Ok(inventory)
    }
}

pub(crate) fn backup_dir(dir: &Path, group: Group) -> PathBuf {
    dir.join(format!("backup-{}", group.name()))
}

/// Returns the directory of a disk's watermark. That is the datanode's directory if there is one,
/// because the objects may be on a separate mount.
fn watermark_dir(dir: &Path) -> PathBuf {
    let datanode = dir.join(DATANODE_NAME);
    if fs::exists(&datanode.join(IDENTITY_NAME)) { datanode } else { dir.to_owned() }
}

/// Decodes the contents of a watermark file. Returns the sequence number and watermark of the newer
/// intact page, or `None` if neither page is intact.
pub fn newest_page(bytes: &[u8]) -> Option<(u64, CommitWatermark)> {
    let decode = |page: &[u8]| {
        let (crc, body) = page.split_first_chunk::<4>()?;
        let is_intact = crc::crc32c(body).to_le_bytes() == *crc;
        is_intact.then(|| message_pack::Decoder::new(body).read().ok())?
    };
    bytes.chunks(PAGE_BYTES).filter_map(decode).max_by_key(|(number, _)| *number)
}

/// Returns the watermark of a disk, or `None` if it is missing, unreadable or from another store.
pub(crate) fn read_watermark(dir: &Path, cluster: ClusterId) -> Option<CommitWatermark> {
    let bytes = fs::current().read(&watermark_dir(dir).join(WATERMARK_FILE)).ok()?;
    Some(newest_page(&bytes)?.1).filter(|watermark| watermark.cluster == cluster)
}

/// Writes the watermark of a disk durably.
pub(crate) fn write_watermark(dir: &Path, watermark: &CommitWatermark) -> std::io::Result<()> {
    // A directory that is gone may be a disk that is no longer mounted.
    let dir = Some(watermark_dir(dir)).filter(|dir| fs::is_dir(dir)).ok_or(ErrorKind::NotFound)?;
    let io = fs::current().open_dir(&dir)?;
    let file = io.open(WATERMARK_FILE, OpenMode::Either)?;
    let before = file.read_at(0, 2 * PAGE_BYTES).unwrap_or_default();
    // When the sequence number wraps, both pages are rewritten with 0.
    let (number, has_wrapped) =
        newest_page(&before).map_or((0, false), |(number, _)| number.overflowing_add(1));

    let mut body = message_pack::encode(&(number, watermark));
    body.resize(PAGE_BYTES - 4, 0);
    let page = [&crc::crc32c(&body).to_le_bytes(), &body[..]].concat();
    if before.len() == 2 * PAGE_BYTES && !has_wrapped {
        with_reserve(&*io, || file.write_at(number % 2 * PAGE_BYTES as u64, &[&page]))?;
        return file.sync_data();
    }
    // Allocate both pages now, so that later writes succeed on a full disk.
    file.write_at(0, &[&page, &page])?;
    file.sync_all()?;
    io.sync_names()
}

/// Returns whether an entry in a replica's directory is unrelated to the replica's data.
fn is_beside_metadata(name: &str) -> bool {
    name == "lock" || name == LOST_AND_FOUND || name.starts_with(REPLACED_PREFIX)
}

/// Returns whether a directory is missing, or contains only `lost+found`, a lock file and
/// quarantined metadata.
pub(crate) fn is_empty(dir: &Path) -> bool {
    match fs::current().list(dir) {
        Ok(names) => names.iter().all(|name| is_beside_metadata(name)),
        // Any other error is reported later, with a better message, when the directory is opened.
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    }
}

/// Moves a replica or backup directory into a sibling `replaced-NUMBER`, so that it is never used
/// again. For a mount point, moves the contents instead. Returns the quarantine directory.
pub(crate) fn quarantine(dir: &Path, number: u64) -> anyhow::Result<PathBuf> {
    let (disk, name) = dir.parent().zip(dir.file_name()).context("it is no directory")?;
    let (files, quarantined) = (fs::current(), disk.join(format!("{REPLACED_PREFIX}{number}")));
    let is_apart = files.metadata(dir)?.device != files.metadata(disk)?.device;
    let moved = || {
        files.create_dir(&quarantined)?;
        files.rename(dir, &quarantined.join(name))?;
        [quarantined.as_path(), disk].into_iter().try_for_each(|dir| files.sync_dir(dir))
    };
    match is_apart || moved().is_err() {
        true => quarantine_contents(dir, number, ""),
        false => Ok(quarantined),
    }
}

/// Moves everything in `dir` except `kept` into `dir/replaced-NUMBER`, and returns that path.
pub(crate) fn quarantine_contents(dir: &Path, number: u64, kept: &str) -> anyhow::Result<PathBuf> {
    let (files, quarantined) = (fs::current(), dir.join(format!("{REPLACED_PREFIX}{number}")));
    let mut names = names_in(dir)?;
    names.retain(|name| !is_beside_metadata(name) && name != kept);
    // Move the identity file first, so that a crash does not leave a partial replica that looks
    // complete.
    names.sort_by_key(|name| name != consensus::IDENTITY);

    let move_all = || {
        files.create_dir(&quarantined)?;
        names.iter().try_for_each(|name| files.rename(&dir.join(name), &quarantined.join(name)))?;
        [quarantined.as_path(), dir].into_iter().try_for_each(|dir| files.sync_dir(dir))
    };
    if !names.is_empty() {
        move_all()
            .with_context(|| format!("move the old metadata to {}", quarantined.display()))?;
    }
    Ok(quarantined)
}

/// Deletes the directory of a replica or a backup, but nothing that was quarantined in it.
pub(crate) fn delete(dir: &Path) -> anyhow::Result<()> {
    let (files, names) = (fs::current(), names_in(dir)?);
    let has_kept = names.iter().any(|name| name.starts_with(REPLACED_PREFIX));
    if names.is_empty() || (!has_kept && files.remove_dir_all(dir).is_ok()) {
        return Ok(());
    }
    // It may be a mount point.
    let paths = names.iter().map(|name| dir.join(name));
    let removed =
        paths.filter(|path| fs::is_file(path)).try_for_each(|path| files.remove_file(&path));
    removed.with_context(|| format!("delete {}", dir.display()))
}

/// Removes the marker of an adoption, if the disk has one.
pub(super) fn remove_adoption_marker(dir: &Path) -> anyhow::Result<()> {
    let (files, marker) = (fs::current(), dir.join(ADOPT_NAME));
    if fs::exists(&marker) {
        files.remove_file(&marker)?;
        files.sync_dir(dir)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use wire::cluster::recovery::{Era, GroupWatermark};

    use super::*;

    #[test]
    fn the_largest_watermark_fits_its_page() {
        let (dir, cluster, max) = (tempfile::tempdir().unwrap(), ClusterId::random(), u64::MAX);
        let position =
            LogPosition { era: Era { id: max, floor: max }, leader: max, term: max, index: max };
        let each = GroupWatermark { position, time_ms: max, lock_ms: max, replaced: position };
        let groups = Group::possible().map(|group| (group.name().to_owned(), each)).collect();
        let watermark = CommitWatermark { cluster, groups, is_final: true };

        write_watermark(dir.path(), &watermark).unwrap();
        assert_eq!(read_watermark(dir.path(), cluster), Some(watermark));
    }

    #[test]
    fn a_page_with_the_highest_number_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let mut body = message_pack::encode(&(u64::MAX, CommitWatermark::default()));
        body.resize(PAGE_BYTES - 4, 0);
        let page = [&crc::crc32c(&body).to_le_bytes()[..], &body[..]].concat();
        std::fs::write(dir.path().join(WATERMARK_FILE), page.repeat(2)).unwrap();

        let watermark = CommitWatermark { is_final: true, ..CommitWatermark::default() };
        write_watermark(dir.path(), &watermark).unwrap();
        assert_eq!(read_watermark(dir.path(), ClusterId::default()), Some(watermark));
    }

    #[test]
    fn a_torn_watermark_leaves_the_one_before() {
        let (dir, cluster) = (tempfile::tempdir().unwrap(), ClusterId::random());
        let watermark = |time_ms| {
            let om = ("om".to_owned(), GroupWatermark { time_ms, ..GroupWatermark::default() });
            CommitWatermark { cluster, groups: [om].into(), is_final: false }
        };
        let file = dir.path().join(WATERMARK_FILE);

        for time_ms in 1..5 {
            write_watermark(dir.path(), &watermark(time_ms)).unwrap();
            let before = std::fs::read(&file).unwrap();
            write_watermark(dir.path(), &watermark(time_ms + 100)).unwrap();
            assert_eq!(read_watermark(dir.path(), cluster), Some(watermark(time_ms + 100)));

            let mut torn = std::fs::read(&file).unwrap();
            let changed = (0..torn.len()).rfind(|at| torn[*at] != before[*at]).unwrap();
            torn[changed] = before[changed];
            std::fs::write(&file, torn).unwrap();
            assert_eq!(read_watermark(dir.path(), cluster), Some(watermark(time_ms)));
        }
        assert_eq!(read_watermark(dir.path(), ClusterId::random()), None, "it is another store's");
    }
}

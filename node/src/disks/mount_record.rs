//! Prevents a node from creating a new store on the mount points of unmounted disks.
//!
//! If no disk is mounted, all directories are empty, exactly as at a first start. The node would
//! serve an empty store from the root file system, and the disks cannot reveal the mistake. So the
//! node keeps a *mount record* outside its disks, with the mount point of each directory. The
//! record is stored in `cluster.marker_dir` or else in the user's state directory, and is looked up
//! by the paths of the directories.
//!
//! A server in a new Docker container, or run by a different user, finds no record. It can then
//! only consult `/etc/fstab`, and notice that several empty directories are on the same device, as
//! unmounted mount points would be. In the latter case it starts only with `--one-device` or in the
//! MinIO drop-in mode.
//!
//! The record also keeps a copy of the disks' *commit watermark*: the latest Raft log positions
//! known to be committed. Metadata that lacks them was rolled back (`recovery::rollback`). This
//! copy is enforced only if one of the recorded disks is absent, since that disk may have had the
//! newest watermark.
//!
//! Invariants:
//! * A corrupt record is treated as missing, and a failure to write one does not prevent startup.
//! * A record never prevents the startup of a node that has all its disks.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use platform::fs;
use serde::{Deserialize, Serialize};
use uuid::Uuid;
use wire::cluster::recovery::CommitWatermark;
use wire::ids::ClusterId;

use super::blocking::on_disk;
use super::{has_store, is_formatted};
use crate::config::{Config, STORE_ON_MINIO_DRIVE};
use crate::files::{read_json, write_json};

/// The beginning of a record's name. A random number and `.json` follow.
const NAME_PREFIX: &str = "disks-";

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct MountRecord {
    cluster: ClusterId,
    /// The mount point of each directory that the node used at its last start.
    mount_points: BTreeMap<PathBuf, PathBuf>,
    /// Where each was within its file system. That reveals a missing disk below a bind mount.
    #[serde(default)]
    inner_paths: BTreeMap<PathBuf, PathBuf>,
    /// The ids of those disks.
    #[serde(default)]
    disks: BTreeSet<Uuid>,
    /// Updated about once a minute, so it may lag behind the disks' watermarks.
    #[serde(default, rename = "stamp")]
    watermark: CommitWatermark,
}

/// The record of this store.
#[derive(Clone, Default)]
pub(crate) struct FoundMountRecord {
    pub(crate) path: PathBuf,
    pub(crate) watermark: CommitWatermark,
    /// Those of its disks that are absent.
    pub(crate) absent: BTreeSet<Uuid>,
}

/// What a record says about one of the node's directories.
struct RecordedDirectory {
    record: PathBuf,
    mount_point: PathBuf,
    /// Whether a file system is still mounted there.
    is_mounted: bool,
}

/// What is known about the disk that belongs below a directory.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum MountState {
    Unknown,
    /// The directory is mounted as it was at the last start.
    AsRecorded,
    /// Nothing is mounted at this mount point.
    Missing(PathBuf),
}

/// Fails if the node's directories may be unmounted disks. Call it only if all of them are empty.
/// `devices` has the device of each existing directory that is not marked as a replacement.
pub(crate) async fn reject_unmounted(
    config: &Config,
    devices: &[(&Path, u64)],
) -> anyhow::Result<()> {
    let own = config.clone();
    let recorded = on_disk(move || Ok(recorded_directories(&own))).await.unwrap_or_default();
    if let Some((dir, recorded)) = recorded.iter().find(|(_, recorded)| !recorded.is_mounted) {
        bail!(
            "{} has no data, and nothing is mounted at {}, where it was at the last start. \
             Nothing was changed. Mount the disk and start again. If the old data is permanently \
             lost and you want a new store there, delete {}",
            dir.display(),
            recorded.mount_point.display(),
            recorded.record.display()
        );
    }

    let named = Some(config).filter(|it| keeps_data(it) && !it.is_temporary).map(named_directories);
    let find = move || Ok(named.iter().flatten().find_map(|dir| fs::missing_mount(dir)));
    if let Ok(Some(mount_point)) = on_disk(find).await {
        bail!(
            "/etc/fstab lists a file system at {}, but it is not mounted, so a new store would be \
             on the wrong disk. Nothing was changed. Mount it, or remove it from that file",
            mount_point.display()
        );
    }

    // MinIO's users expect their compose files to work unchanged.
    if config.allows_one_device || config.is_minio() {
        return Ok(());
    }
    let mut by_device = BTreeMap::new();
    for (dir, device) in devices.iter().filter(|(dir, _)| !recorded.contains_key(*dir)) {
        if let Some(other) = by_device.insert(device, dir) {
            bail!(
                "{} and {} are empty and on the same device, so their disks may not be mounted. \
                 Nothing was changed. Mount the disks and start again. If you want a new store \
                 that does not survive the loss of this device, start once with --one-device",
                other.display(),
                dir.display()
            );
        }
    }
    Ok(())
}

/// Returns what the records say about the node's directories. Blocking.
fn recorded_directories(config: &Config) -> BTreeMap<PathBuf, RecordedDirectory> {
    // An unmounted MinIO drive no longer shows that the store was in a subdirectory.
    let named = named_directories(config).into_iter();
    let named = named.flat_map(|dir| [dir.join(STORE_ON_MINIO_DRIVE), dir]).collect();
    let dir = record_directory(config).filter(|_| keeps_data(config));
    dir.map(|dir| look_up(&dir, &named)).unwrap_or_default()
}

/// Returns whether the disk of one directory is mounted. `config` says where the records are.
/// Blocking.
pub(crate) fn mount_state(config: &Config, dir: &Path) -> MountState {
    let alone = Config { disks: vec![dir.to_owned()], metadata_dirs: Vec::new(), ..config.clone() };
    let recorded = recorded_directories(&alone).into_values().min_by_key(|it| it.is_mounted);
    match (recorded, fs::missing_mount(dir)) {
        (_, Some(mount_point))
        | (Some(RecordedDirectory { mount_point, is_mounted: false, .. }), None) => {
            MountState::Missing(mount_point)
        }
        (Some(_), None) => MountState::AsRecorded,
        (None, None) => MountState::Unknown,
    }
}

/// Returns those of a node's directories that have a store, or had one on a disk that is not
/// mounted. Blocking.
pub fn directories_with_store(config: &Config) -> Vec<PathBuf> {
    let recorded = recorded_directories(config);
    let is_used = |dir: PathBuf| {
        has_store(&dir) || is_formatted(&dir) || recorded.get(&dir).is_some_and(|it| !it.is_mounted)
    };
    let mut dirs = Vec::from_iter(named_directories(config));
    dirs.retain(|dir| is_used(dir.clone()) || is_used(dir.join(STORE_ON_MINIO_DRIVE)));
    dirs
}

/// Returns the directories of each store that this user has run on this machine. Blocking.
pub(crate) fn known_stores(config: &Config) -> Vec<(ClusterId, Vec<PathBuf>)> {
    let records = record_directory(config).map(|dir| records_in(&dir)).unwrap_or_default();
    records.into_iter().map(|(_, it)| (it.cluster, it.mount_points.into_keys().collect())).collect()
}

/// Returns this store's mount record for the node's directories. `present` has the ids of the disks
/// that were found.
pub(crate) async fn read(
    config: &Config,
    cluster: ClusterId,
    present: &BTreeSet<Uuid>,
) -> Option<FoundMountRecord> {
    let (config, named) = (config.clone(), named_directories(config));
    let records =
        on_disk(move || Ok(record_directory(&config).map(|dir| records_in(&dir)))).await.ok()??;
    let (path, record) = records.into_iter().find(|(_, record)| {
        record.cluster == cluster && record.mount_points.keys().any(|path| named.contains(path))
    })?;
    let absent = record.disks.difference(present).copied().filter(|id| !id.is_nil()).collect();
    Some(FoundMountRecord { path, watermark: record.watermark, absent })
}

/// Writes the mount record. `in_use` maps paths to disk ids. The next startup checks the record's
/// watermark if one of these disks or of the `absent` ones is missing.
pub(crate) async fn write(
    config: &Config,
    in_use: BTreeMap<PathBuf, Uuid>,
    absent: BTreeSet<Uuid>,
    watermark: CommitWatermark,
) {
    if config.is_temporary || !keeps_data(config) {
        return;
    }
    let (config, named) = (config.clone(), named_directories(config));
    let is_first = watermark.groups.is_empty();
    let keep = move || {
        let dir =
            record_directory(&config).context("the user has no writable home outside the data")?;
        let (mut mount_points, mut inner_paths) = (BTreeMap::new(), BTreeMap::new());
        for path in in_use.keys() {
            let path = std::path::absolute(path)?;
            inner_paths.extend(fs::path_in_file_system(&path).map(|inner| (path.clone(), inner)));
            mount_points.insert(path.clone(), fs::mount_point(&path)?);
        }
        let disks = in_use.into_values().chain(absent).collect();
        replace(
            &dir,
            &named,
            &MountRecord {
                cluster: watermark.cluster,
                mount_points,
                inner_paths,
                disks,
                watermark,
            },
        )
    };
    // The write is retried every minute, so only the first failure is logged.
    if let Err(error) = on_disk(keep).await
        && is_first
    {
        tracing::info!(
            why = format!("{error:#}"),
            "could not record where the disks are mounted, so a start without them may create a \
             new store. Set cluster.marker_dir to a writable directory"
        );
    }
}

/// Returns the node's directories as absolute paths.
fn named_directories(config: &Config) -> BTreeSet<PathBuf> {
    config.all_disks().filter_map(|dir| std::path::absolute(dir).ok()).collect()
}

/// Returns whether the node has a role that stores anything.
pub(crate) fn keeps_data(config: &Config) -> bool {
    config.data_disk_count() > 0
}

/// Returns the directory of the record. `None` if the node has no place outside its disks.
fn record_directory(config: &Config) -> Option<PathBuf> {
    let places = config.cluster.marker_dir.iter().chain(&config.state_dir);

    let named = named_directories(config);
    // On a MinIO drive, the whole parent of the store's directory is on the disk.
    let is_on = |dir: &Path, disk: &Path| {
        let is_on_minio_drive = config.is_minio() && disk.ends_with(STORE_ON_MINIO_DRIVE);
        dir.starts_with(disk.parent().filter(|_| is_on_minio_drive).unwrap_or(disk))
    };
    let is_usable = |dir: &PathBuf| {
        named.iter().all(|disk| !is_on(dir, disk)) && !fs::current().is_read_only(dir)
    };
    places.filter_map(|dir| std::path::absolute(Path::new(".").join(dir)).ok()).find(is_usable)
}

/// Returns the records in a directory that can be read, each with its path. Blocking.
fn records_in(dir: &Path) -> Vec<(PathBuf, MountRecord)> {
    let names = fs::current().list(dir).unwrap_or_default().into_iter();
    let names = names.filter(|name| name.starts_with(NAME_PREFIX) && name.ends_with(".json"));
    let read = |file: PathBuf| read_json(&file).ok().flatten().map(|record| (file, record));
    names.map(|name| dir.join(name)).filter_map(read).collect()
}

/// Returns what the records in `dir` say about these directories. Blocking.
fn look_up(dir: &Path, named: &BTreeSet<PathBuf>) -> BTreeMap<PathBuf, RecordedDirectory> {
    let mut recorded = BTreeMap::new();
    for (file, record) in records_in(dir) {
        for (path, mount_point) in record.mount_points {
            if named.contains(&path) {
                let inner = record.inner_paths.get(&path);
                let is_mounted =
                    is_mount_point(&mount_point) && inner.is_none_or(|it| !is_deeper(&path, it));
                recorded.insert(
                    path,
                    RecordedDirectory { record: file.clone(), mount_point, is_mounted },
                );
            }
        }
    }
    recorded
}

/// Writes a record, replacing all records that list one of these directories. Blocking.
fn replace(dir: &Path, named: &BTreeSet<PathBuf>, record: &MountRecord) -> anyhow::Result<()> {
    let is_about_them = |(_, old): &(PathBuf, MountRecord)| {
        old.mount_points.keys().any(|path| named.contains(path))
    };
    let (mut earlier, others): (Vec<_>, Vec<_>) =
        records_in(dir).into_iter().partition(is_about_them);
    let files = fs::current();

    let Some((file, old)) = earlier.pop() else {
        files.create_dir(dir).with_context(|| format!("create {}", dir.display()))?;
        write_json(&dir.join(format!("{NAME_PREFIX}{:016x}.json", wire::random::u64())), record)?;

        // Remove the records of deleted stores, which tests would otherwise accumulate. Errors are
        // ignored, because another server may be removing the same files.
        for (file, _) in others.iter().filter(|(_, other)| other.is_of_deleted_store()) {
            let _ = files.remove_file(file);
        }
        return Ok(());
    };
    if old != *record {
        write_json(&file, record)?;
    }
    Ok(earlier.iter().try_for_each(|(file, _)| files.remove_file(file))?)
}

impl MountRecord {
    /// Returns whether all directories are gone although their file systems are mounted. Blocking.
    fn is_of_deleted_store(&self) -> bool {
        let is_gone = |path: &Path| {
            fs::current().metadata(path).is_err_and(|error| error.kind() == ErrorKind::NotFound)
        };
        self.mount_points.iter().all(|(path, mount)| is_gone(path) && is_mount_point(mount))
    }
}

/// Returns whether a directory lies deeper in its file system than it did. That happens when the
/// file system below a mount point shows through. Blocking.
fn is_deeper(dir: &Path, inner_before: &Path) -> bool {
    let depth = |path: &Path| path.components().count();
    let depth_now = |(part, missing)| Some(depth(&fs::path_in_file_system(part)?) + missing);
    dir.ancestors().zip(0_usize..).find_map(depth_now).is_some_and(|now| now > depth(inner_before))
}

fn is_mount_point(path: &Path) -> bool {
    fs::mount_point(path).is_ok_and(|found| found == path)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the record of a new store, which says that these directories were on `mount_point`.
    fn record(dirs: &BTreeSet<PathBuf>, mount_point: &Path) -> MountRecord {
        let mount_points = dirs.iter().map(|dir| (dir.clone(), mount_point.to_owned())).collect();
        let (inner_paths, disks, watermark) = Default::default();
        MountRecord { cluster: ClusterId::random(), mount_points, inner_paths, disks, watermark }
    }

    #[test]
    fn a_record_replaces_all_that_share_a_directory_with_it() {
        let root = tempfile::tempdir().unwrap();
        let dirs = |names: &[&str]| names.iter().map(|name| root.path().join(name)).collect();
        let state = root.path().join("state");
        for names in [&["a", "b"][..], &["c"], &["d"], &["b", "c"]] {
            let named = dirs(names);
            replace(&state, &named, &record(&named, root.path())).unwrap();
        }

        let recorded = look_up(&state, &dirs(&["a", "b", "c", "d"]));
        assert_eq!(BTreeSet::from_iter(recorded.into_keys()), dirs(&["b", "c", "d"]));
        assert_eq!(records_in(&state).len(), 2);
    }

    #[test]
    fn only_the_records_of_deleted_stores_are_removed() {
        let root = tempfile::tempdir().unwrap();
        let (mounted, state) = (fs::mount_point(root.path()).unwrap(), root.path().join("state"));
        std::fs::create_dir(root.path().join("present")).unwrap();

        let stores = [
            ("deleted", &*mounted),
            ("present", &*mounted),
            ("unmounted", root.path()),
            ("new", &*mounted),
        ];
        for (name, mount_point) in stores {
            let named = BTreeSet::from([root.path().join(name)]);
            replace(&state, &named, &record(&named, mount_point)).unwrap();
        }

        let recorded = look_up(&state, &stores.iter().map(|it| root.path().join(it.0)).collect());
        let is_mounted = |(name, _)| recorded.get(&root.path().join(name)).map(|it| it.is_mounted);
        assert_eq!(stores.map(is_mounted), [None, Some(true), Some(false), Some(true)]);
    }
}

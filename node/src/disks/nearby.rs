//! Finds the other disks on this machine, for commands that are given only one directory.
//!
//! Disks are usually mounted side by side, so the neighbors of `/mnt/d1/data` are `/mnt/d1/*` and
//! `/mnt/*/data`. Root draws conclusions from what it finds, so no directory is searched in which
//! any user could have planted a disk.
//!
//! Invariant: nothing is opened for writing or locked.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use platform::fs;
use wire::ids::ClusterId;

use super::blocking::{on_disk, on_each};
use super::inventory::REPLACED_PREFIX;
use super::list::{ListFile, names_in, replica_dir, replicas_in};
use crate::config::{Group, STORE_ON_MINIO_DRIVE};
use crate::files::{NODE_NAME, read_json, released_by};
use crate::identity::record::NodeRecord;

/// Maximum number of entries of a directory that are examined.
const ENTRIES_MAX: usize = 512;

/// A directory that is a disk of a node, or one of several disks of a single server.
pub(super) struct NearbyDisk {
    pub(super) path: PathBuf,
    pub(super) cluster: ClusterId,
    pub(super) list: Option<ListFile>,
    /// The group and raft id of each complete replica.
    pub(super) replicas: Vec<(Group, u64)>,
    /// The same for the replicas that were set aside.
    pub(super) quarantined: Vec<(Group, u64)>,
}

impl NearbyDisk {
    /// Blocking.
    fn read(path: &Path) -> Option<Self> {
        let list = ListFile::read(path).ok()?;
        let of_record = || Some(read_json::<NodeRecord>(&path.join(NODE_NAME)).ok()??.cluster);
        let of_list = list.as_ref().map(|file| file.list.cluster);
        let cluster = of_list.or_else(of_record).or_else(|| released_by(path))?;

        let mut replicas = replicas_in(path).ok()?;
        replicas.retain(|it| fs::exists(&replica_dir(path, it.0, it.1).join(consensus::IDENTITY)));
        let names = names_in(path).ok()?.into_iter().filter(|it| it.starts_with(REPLACED_PREFIX));
        let quarantined = names.flat_map(|it| replicas_in(&path.join(it)).unwrap_or_default());
        let quarantined = quarantined.filter(|it| !replicas.contains(it)).collect();
        Some(Self { path: path.to_owned(), cluster, list, replicas, quarantined })
    }
}

/// Returns the directories beside an absolute path.
pub(super) async fn neighbors_of(dir: &Path) -> Vec<PathBuf> {
    let dir = dir.to_owned();
    let list = move || {
        let mut found = Vec::new();
        for level in dir.ancestors().take(2) {
            let Some(parent) = level.parent().filter(|it| !is_open_to_all(it)) else { continue };
            let rest = dir.strip_prefix(level)?;
            let names = fs::current().list_at_most(parent, ENTRIES_MAX).unwrap_or_default();
            found.extend(names.iter().map(|name| (parent.join(name), rest.to_owned())));
        }
        Ok(found)
    };

    // Any of them may be a disk that hangs.
    let check = |(top, rest): (PathBuf, PathBuf)| {
        let path = PathBuf::from_iter(top.components().chain(rest.components()));
        (path.clone(), move || Ok((!is_open_to_all(&top) && fs::is_dir(&path)).then_some(path)))
    };
    let found = on_disk(list).await.unwrap_or_default().into_iter().map(check);
    on_each(found, &mut BTreeMap::new()).await.into_iter().flatten().collect()
}

/// Returns the disks among these directories. Those that cannot be read are omitted.
pub(super) async fn disks_among(dirs: impl IntoIterator<Item = PathBuf>) -> Vec<NearbyDisk> {
    let read = |dir: PathBuf| {
        let inner = dir.join(STORE_ON_MINIO_DRIVE);
        (dir.clone(), move || Ok(NearbyDisk::read(&dir).or_else(|| NearbyDisk::read(&inner))))
    };
    let reads = BTreeSet::from_iter(dirs).into_iter().map(read);
    on_each(reads, &mut BTreeMap::new()).await.into_iter().flatten().collect()
}

fn is_open_to_all(dir: &Path) -> bool {
    fs::current().metadata(dir).is_ok_and(|found| found.mode & 0o002 != 0)
}

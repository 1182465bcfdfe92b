//! Finds out which store an empty directory belongs to, and whether a disk is mounted there, before
//! `ferrozone disk replace` lets the server format it.
//!
//! The command overrides the server's own protection against unmounted disks. If it accepted a bare
//! mount point, the rebuild would fill the system disk, and the real disk would hide that data as
//! soon as it is mounted.

use std::path::{Path, PathBuf};

use platform::fs;

use super::has_store;
use super::mount_record::{MountState, mount_state};
use super::nearby::{NearbyDisk, disks_among, neighbors_of};
use crate::config::{Config, STORE_ON_MINIO_DRIVE};

/// The surroundings of a directory that is to replace a disk.
pub struct ReplacementSite {
    dir: PathBuf,
    /// The directory as its store lists it. On a MinIO drive, that is a subdirectory.
    pub listed: Option<PathBuf>,
    /// The other directories of the store that it belongs to, as far as they were found.
    pub store: Vec<PathBuf>,
    /// The disks beside it. If it is new to their store, they do not list it.
    pub neighbors: Vec<PathBuf>,
    /// The disks that show how such a disk is usually mounted.
    peers: Vec<PathBuf>,
}

impl ReplacementSite {
    /// Looks at the directories beside `dir`, and at those that are `known` to be of its server.
    ///
    /// # Errors
    /// If the working directory is unknown.
    pub async fn find(dir: &Path, known: &[PathBuf]) -> anyhow::Result<Self> {
        let dir = PathBuf::from_iter(std::path::absolute(dir)?.components());
        let real = fs::current().canonicalize(&dir).unwrap_or_else(|_| dir.clone());
        let mut disks = disks_among(known.iter().cloned()).await;
        if disks.is_empty() {
            disks = disks_among(neighbors_of(&dir).await).await;
        }
        let neighbors = Vec::from_iter(disks.iter().map(|disk| disk.path.clone()));

        // Stores that were abandoned may list it too.
        let is_dir = |path: &Path| {
            [&dir, &real].iter().any(|it| path == *it || path == it.join(STORE_ON_MINIO_DRIVE))
        };
        let lists = disks.iter().filter_map(|disk| Some(&disk.list.as_ref()?.list));
        let entries = lists.flat_map(|list| list.paths.iter().map(move |entry| (list, entry)));
        let newest = entries.filter(|(_, entry)| is_dir(entry.1)).max_by_key(|it| it.0.epoch);
        let Some((list, (id, listed))) = newest else {
            // A part of a store, such as `disk1`, can be a separate disk.
            let parent = dir.parent().filter(|parent| has_store(parent)).map(Path::to_owned);
            let peers = if parent.is_some() { Vec::new() } else { neighbors.clone() };
            return Ok(Self { dir, listed: None, store: Vec::from_iter(parent), neighbors, peers });
        };

        let member = |disk: &NearbyDisk| {
            let own = disk.list.as_ref()?.disk;
            list.paths.contains_key(&own).then(|| (own, disk.path.clone()))
        };
        let members = Vec::from_iter(disks.iter().filter_map(member));
        let has_same_role =
            |other| list.for_metadata.contains(other) == list.for_metadata.contains(id);
        let peers =
            members.iter().filter(|it| has_same_role(&it.0)).map(|it| it.1.clone()).collect();
        let store = members.iter().map(|it| it.1.clone()).collect();
        Ok(Self { dir, listed: Some(listed.clone()), store, neighbors, peers })
    }

    /// Returns whether the server of `config`'s user has recorded the directory. Blocking.
    pub fn is_recorded(&self, config: &Config) -> bool {
        mount_state(config, &self.dir) != MountState::Unknown
    }

    /// Returns why the directory appears to be a mount point without a disk, if it does. `config`
    /// says where the server keeps its mount record. Blocking.
    pub fn missing_disk(&self, config: &Config) -> Option<String> {
        match mount_state(config, &self.dir) {
            MountState::Missing(at) => Some(format!("nothing is mounted at {}", at.display())),
            MountState::AsRecorded => None,
            MountState::Unknown => {
                let own = fs::mount_point(&self.dir).ok()?;
                let is_mounted_below = |peer: &&PathBuf| {
                    fs::mount_point(peer).is_ok_and(|at| at != own && at.starts_with(&own))
                };
                Some(format!(
                    "it is on the file system of {}, whereas {} has a disk of its own",
                    own.display(),
                    self.peers.iter().find(is_mounted_below)?.display()
                ))
            }
        }
    }
}

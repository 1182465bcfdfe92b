//! Tracks all disks of a running node, including failed and excluded ones.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::future::join_all;
use parking_lot::Mutex;
use wire::storage::domain::{DiskSetStatus, Drive, UnusedDisk, failing_together};

use super::blocking::on_disk;
use super::disk::{Disk, name_of};
use super::list::{DiskList, ListFile};
use crate::config::Config;

pub(crate) struct DiskSet {
    config: Arc<Config>,
    /// The disk in each directory, or why the directory was excluded.
    pub(crate) slots: Mutex<BTreeMap<PathBuf, Result<Arc<Disk>, String>>>,
    /// Locked while it is written to the disks.
    pub(crate) list: tokio::sync::Mutex<DiskList>,
    /// The hardware recorded in the list at startup, used to describe excluded disks.
    known_drives: BTreeMap<PathBuf, Drive>,
}

impl DiskSet {
    /// Returns a set that has no disk in service yet.
    pub(crate) fn new(
        config: Arc<Config>,
        list: DiskList,
        excluded: BTreeMap<PathBuf, String>,
    ) -> Self {
        let slots = excluded.into_iter().map(|(path, why)| (path, Err(why))).collect();
        Self {
            config,
            slots: Mutex::new(slots),
            known_drives: list.drives.clone(),
            list: list.into(),
        }
    }

    /// Returns all disks that have been in service, including failed ones.
    pub(crate) fn all(&self) -> Vec<Arc<Disk>> {
        self.slots.lock().values().flatten().cloned().collect()
    }

    /// Writes the list to all working disks. One that misses it gets it at the next start.
    pub(crate) async fn save_list(&self, list: &mut DiskList) {
        list.advance();
        let save = async |disk: Arc<Disk>| {
            let (file, path) = (ListFile { disk: disk.id, list: list.clone() }, disk.path.clone());
            if let Err(error) = on_disk(move || file.update(&path)).await {
                tracing::warn!(disk = %disk.name(), %error, "the list of disks was not written");
            }
        };
        join_all(self.working().into_iter().map(save)).await;
    }

    /// Returns the hardware of each disk, by its name.
    pub(crate) fn drives(&self) -> BTreeMap<String, Drive> {
        let disks = self.slots.lock();
        let drives = disks.iter().map(|(path, disk)| match disk {
            Ok(disk) => (disk.name(), disk.drive.clone()),
            Err(_) => {
                let known = self.known_drives.get(path).cloned();
                (name_of(&self.config, path), known.unwrap_or_default())
            }
        });
        drives.collect()
    }

    /// Returns the devices below the disks in service.
    pub(crate) fn devices(&self) -> BTreeSet<String> {
        self.working().iter().flat_map(|disk| devices_of(disk)).collect()
    }

    /// Returns what `status` must know beyond the reports of OM and SCM.
    pub(crate) fn status(&self) -> DiskSetStatus {
        let unused = self.slots.lock().clone().into_iter().filter_map(|(path, disk)| {
            let why = disk.map_or_else(Some, |disk| match disk.may_return() {
                true => disk.fault().map(str::to_owned),
                false => {
                    Some(format!("{} (it returns to service only after a restart)", disk.fault()?))
                }
            })?;
            Some(UnusedDisk { path: name_of(&self.config, &path), why })
        });

        let on_one_device =
            failing_together(self.working().iter().map(|disk| (disk.name(), devices_of(disk))));
        DiskSetStatus {
            disks: self.config.disks.len(),
            metadata_dirs: self.config.metadata_dirs.len(),
            unused: unused.collect(),
            on_one_device,
        }
    }

    /// Returns the disks in service, in the order in which they were named.
    pub(crate) fn working(&self) -> Vec<Arc<Disk>> {
        let disks = self.slots.lock();
        let named = self.config.all_disks().filter_map(|path| disks.get(path)?.as_ref().ok());
        named.filter(|disk| disk.fault().is_none()).cloned().collect()
    }
}

/// Returns the drives below a disk, of which an array has several. The number stands for a pool or
/// a file system whose drives are unknown.
fn devices_of(disk: &Disk) -> BTreeSet<String> {
    let drives = disk.drive.device.split(", ").filter(|name| !name.is_empty());
    drives.map(str::to_owned).chain([disk.device.to_string()]).collect()
}

//! Replicates the node's small files across its disks, so that they survive the loss of any one:
//! the cluster keys, the root credentials, the node record, the endpoints and the alert targets.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::{Context, ensure};
use platform::fs;
use serde_json::Value;

use super::blocking::on_disk;
use super::disk::Disk;
use super::list::LIST_NAME;
use super::set::DiskSet;
use crate::config::Config;
use crate::files::{ALERTS_NAME, NODE_NAME, check_private, read_json, write_if_changed};
use crate::identity::{ClusterIdentity, NodeIdentity};

/// The contents of each file, by its name.
type Files = BTreeMap<&'static str, Value>;

pub(crate) struct SharedFiles {
    config: Arc<Config>,
    disks: Arc<DiskSet>,
    /// The lock also keeps two writers from using the same temporary file.
    files: tokio::sync::Mutex<Files>,
}

impl SharedFiles {
    pub(crate) fn open(
        config: Arc<Config>,
        node: &NodeIdentity,
        disks: Arc<DiskSet>,
    ) -> anyhow::Result<Self> {
        Ok(Self { files: read_shared_files(&config, node)?.into(), config, disks })
    }

    /// Returns a file as it was at the start, or as it was last set.
    pub(crate) async fn get(&self, name: &str) -> Option<Value> {
        self.files.lock().await.get(name).cloned()
    }

    /// Sets a file, and updates the copies of all files. Returns whether every working disk that
    /// keeps copies is now current. A failure is only logged, because a node must run on full
    /// disks.
    pub(crate) async fn set(&self, name: &'static str, value: Value) -> bool {
        let is_retry = self.files.lock().await.insert(name, value.clone()) == Some(value);
        let mut disks = self.disks.working();
        disks.retain(|disk| disk.keeps_shared_files.load(Ordering::Relaxed));

        let mut is_complete = true;
        for disk in disks {
            let Err(error) = self.copy_to(&disk).await else { continue };
            is_complete = false;
            if !is_retry {
                let error = format!("{error:#}");
                tracing::warn!(disk = %disk.name(), error, "its files may be out of date");
            }
        }
        is_complete
    }

    /// Replaces every copy of `cluster.json`. Fails unless all copies on working disks were
    /// replaced. A disk that is out of service keeps an older copy, which startup never prefers.
    pub(crate) async fn store_key(&self, identity: ClusterIdentity) -> anyhow::Result<()> {
        let value = serde_json::to_value(&identity)?;
        let mut shared = self.files.lock().await;
        let files = match &self.config.cluster.key_file {
            Some(file) => vec![file.clone()],
            None => self.disks.working().iter().map(|it| it.path.join("cluster.json")).collect(),
        };

        let mut count = 0;
        for file in files {
            let identity = identity.clone();
            let replace = move || match fs::current().metadata(&file) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
                _ => identity.replace_file(&file).map(|()| 1),
            };
            count += on_disk(replace).await?;
            wire::failpoint::hit("key_step_on_disk");
        }
        ensure!(count > 0, "no working disk has its cluster.json");
        shared.entry("cluster.json").and_modify(|known| *known = value);
        Ok(())
    }

    /// Brings a disk's copies up to date, and includes the disk in future updates.
    pub(crate) async fn copy_to(&self, disk: &Arc<Disk>) -> anyhow::Result<()> {
        let locked = self.files.lock().await;
        let (files, disk) = (locked.clone(), disk.clone());
        on_disk(move || {
            disk.check_mounted()?;
            // Some file systems show every file to all users.
            let list = Some(disk.path.join(LIST_NAME)).filter(|list| fs::exists(list));
            list.iter().try_for_each(|list| check_private(list)).context(
                "the disk cannot protect the store's keys. If its file system has no permissions, \
                 such as exFAT, mount it with umask=077",
            )?;
            disk.keeps_shared_files.store(true, Ordering::Relaxed);
            copy_shared_files(&files, &disk.path)
        })
        .await
    }
}

/// Reads the key and the credentials, unless the configuration keeps them elsewhere.
pub(crate) fn read_shared_files(config: &Config, node: &NodeIdentity) -> anyhow::Result<Files> {
    let mut files = BTreeMap::new();
    let cluster = &config.cluster;
    for (name, elsewhere) in
        [("cluster.json", &cluster.key_file), ("credentials.json", &cluster.credentials_file)]
    {
        if elsewhere.is_none() {
            files.extend(read_json(&config.data_dir.join(name))?.map(|value| (name, value)));
        }
    }
    if let Some(record) = node.record() {
        files.insert(NODE_NAME, serde_json::to_value(record.for_disks(config))?);
    }
    // This file is only a cache, so a read error is ignored.
    let alerts = read_json(&config.data_dir.join(ALERTS_NAME)).unwrap_or_default();
    files.extend(alerts.map(|value| (ALERTS_NAME, value)));
    Ok(files)
}

/// Writes those of the shared files that a directory lacks. Blocking.
pub(crate) fn copy_shared_files(files: &Files, dir: &Path) -> anyhow::Result<()> {
    for (name, value) in files {
        let file = dir.join(name);
        if *name == "cluster.json" {
            serde_json::from_value::<ClusterIdentity>(value.clone())?.replace_file(&file)?;
        } else {
            write_if_changed(&file, value)?;
        }
    }
    Ok(())
}

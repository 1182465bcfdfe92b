//! Starts and stops everything that runs on a node's disks, and reacts when a disk fails.
//!
//! Code map:
//! * this file: startup and shutdown. `ready`: waits until the node can serve;
//! * `watch`: takes failed disks out of service and adds replacements. `reactivation`: returns a
//!   disk that works again to service;
//! * `service`, `load`: handle calls from other nodes and from the admin API;
//! * `quorum_check`, `root_key`, `record`, `alerts`: node-wide workers.

pub(crate) mod alerts;
mod load;
pub(crate) mod quorum_check;
mod reactivation;
mod ready;
pub(crate) mod record;
pub(crate) mod root_key;
pub(crate) mod service;
mod watch;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use admin::Readiness;
use anyhow::bail;
use futures_util::future::join_all;
use parking_lot::Mutex;
use platform::worker::Workers;
use tokio::time::timeout;
use wire::cluster::recovery::CommitWatermark;
use wire::storage::domain::DiskSetStatus;

use crate::cluster::peers::NodeSurveys;
use crate::config::{Config, Group};
use crate::context::{Links, NodeContext};
use crate::disks::discovery::DiscoveredDisks;
use crate::disks::disk::Disk;
use crate::disks::inventory::MetadataInventory;
use crate::disks::mount_record;
use crate::disks::set::DiskSet;
use crate::disks::shared_files::SharedFiles;
use crate::disks::watermarks::NodeWatermarks;
use crate::identity::rotation::NodeKeys;
use crate::recovery::automatic_backups::AutomaticBackups;
use crate::recovery::rollback::{GuardedScm, RollbackGuard, SHORT_TIMEOUT, WatermarkWorker};
use crate::replicas::{Groups, Replicas};
use crate::role_config;
use crate::voters::VoterManager;

/// Owns the components that work with the node's disks. Each depends only on those listed before
/// it.
pub(crate) struct Supervisor {
    pub(crate) node: Arc<NodeContext>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) backups: Arc<AutomaticBackups>,
    guard: Arc<RollbackGuard>,
    voters: Arc<VoterManager>,
    /// The snapshot that a recovery on another node is reading, and how many bytes it has read.
    lent_snapshot: Mutex<Option<(u64, wire::cluster::peer::SnapshotStream)>>,
    /// Whether this start may create a group. That also holds for restarts with one directory and
    /// no peers, unless the first replicas have been replaced.
    is_new: bool,
}

impl Supervisor {
    /// Starts everything on the discovered disks. It waits for a disk only if that is the only one.
    pub(crate) async fn start(
        config: &Config,
        keys: &Arc<NodeKeys>,
        (discovered, others): (DiscoveredDisks, &NodeSurveys),
        (links, groups): (Links, Groups),
        workers: &Arc<Workers>,
        readiness: &Readiness,
    ) -> anyhow::Result<Arc<Self>> {
        let DiscoveredDisks { list, disks, excluded, to_found, inventory, mount_record } =
            discovered;
        let is_alone = keys.node.is_alone();
        let watermarks =
            NodeWatermarks::gather(config, is_alone, &inventory, mount_record.as_ref())?;
        watermarks.learn(others);
        for (path, why) in &excluded {
            tracing::error!(disk = %path.display(), why, "a disk is left out");
        }
        if !to_found.is_empty() && !excluded.is_empty() {
            let (path, why) = excluded.first_key_value().expect("it is not empty");
            bail!("a new store needs all its disks, and {} cannot be used: {why}", path.display());
        }

        let config = Arc::new(config.clone());
        let disk_set = Arc::new(DiskSet::new(config.clone(), list, excluded));
        let node = Arc::new(NodeContext {
            files: SharedFiles::open(config.clone(), &keys.node, disk_set.clone())?,
            config,
            identity: keys.node.clone(),
            keys: keys.clone(),
            links,
            disks: disk_set,
            watermarks,
            workers: workers.clone(),
            has_started: AtomicBool::new(!is_alone),
            tasks: Mutex::default(),
        });
        let supervisor = Self::new(node.clone(), groups, !to_found.is_empty());

        // A disk that is older than another one or than the mount record may have been reverted to
        // a VM snapshot.
        let newest = [
            mount_record.map(|mount_record| mount_record.watermark).unwrap_or_default(),
            node.watermarks.newest.lock().clone(),
        ];
        let age_of = |path: &Path| {
            let watermark = inventory[path].watermark.as_ref();
            let is_old =
                |it: &CommitWatermark| !it.is_final || newest.iter().any(|new| it.is_behind(new));
            (watermark.cloned(), watermark.is_some_and(is_old))
        };

        // Put all disks in service before opening any replica, which may need a backup on another
        // disk.
        let mut in_use = Vec::new();
        for adopted in disks {
            let (is_replacement, age) =
                (adopted.dir_info.is_replacement, age_of(&adopted.dir_info.path));
            let disk = node.open_disk(adopted, age, 0)?;
            supervisor.add_disk(&disk, &inventory[&disk.path]);
            in_use.push((disk, is_replacement));
        }

        let replicas = &supervisor.replicas;
        for (disk, is_replacement) in in_use {
            let inventory = &inventory[&disk.path];
            if disk.is_only() {
                // A datanode on disk implies that the metadata exists, so it is created last.
                replicas.open_inline(&disk, (inventory, &to_found), readiness).await?;
                readiness.wait_for("the datanode");
                supervisor.start_datanode(&disk).await?;
                continue;
            }
            replicas.start_found(&disk, inventory, &to_found)?;
            for group in to_found.iter().filter(|_| disk.path == node.config.data_dir) {
                replicas.start(replicas.of(*group), &disk, 1, None)?;
            }
            node.spawn(supervisor.clone().watch(disk, is_replacement, supervisor.is_new));
        }

        supervisor.start_workers();
        Ok(supervisor)
    }

    fn new(node: Arc<NodeContext>, groups: Groups, is_new: bool) -> Arc<Self> {
        let replicas = Replicas::new(node.clone(), groups);
        let backups = Arc::new(AutomaticBackups { node: node.clone(), replicas: replicas.clone() });
        let guard = Arc::new(RollbackGuard {
            node: node.clone(),
            replicas: replicas.clone(),
            backups: backups.clone(),
        });
        let voters = VoterManager::new(guard.clone());
        let lent_snapshot = Mutex::default();
        Arc::new(Self { node, replicas, backups, guard, voters, lent_snapshot, is_new })
    }

    fn start_workers(self: &Arc<Self>) {
        let node = &self.node;
        let unused = node.disks.slots.lock().clone().into_iter().filter(|(_, disk)| disk.is_err());
        unused.for_each(|(path, _)| node.spawn(self.clone().await_disk(path)));

        self.voters.start_controllers();
        if mount_record::keeps_data(&node.config) {
            node.start_worker(&self.guard, WatermarkWorker);
            node.spawn(self.guard.clone().watch_evidence());
        }
    }

    /// Returns the disk status for `status`, or `None` if the node has only one directory.
    pub(crate) fn disk_status(&self) -> Option<DiskSetStatus> {
        (!self.node.config.has_one_directory()).then(|| self.node.disks.status())
    }

    /// Takes a disk into service, with its backups.
    fn add_disk(self: &Arc<Self>, disk: &Arc<Disk>, inventory: &MetadataInventory) {
        self.node.disks.slots.lock().insert(disk.path.clone(), Ok(disk.clone()));
        for (group, found) in &inventory.backups {
            self.backups.start(disk, *group, found.io.clone());
        }
        if self.backups.is_for_state_rebuild(disk) {
            self.replicas.for_rebuild.lock().clone_from(&inventory.backups);
        }
    }

    /// Stops callers before the services that they call.
    pub(crate) async fn stop(self: &Arc<Self>) {
        self.voters.stop();
        self.node.stop_tasks().await;
        self.guard.save_evidence().await;
        let is_accepted = self.node.watermarks.were_accepted()
            && self.guard.update_watermarks(true).await.is_ok();
        let limit = if is_accepted { SHORT_TIMEOUT } else { Duration::ZERO };
        let _ = timeout(limit, self.backups.finish()).await;

        for voters in self.replicas.groups.values().filter(|it| it.group != Group::Scm) {
            voters.close().await;
        }
        let disks = self.node.disks.all();
        join_all(disks.iter().map(|disk| disk.close())).await;
        self.replicas.of(Group::Scm).close().await;

        // A process with threads blocked on a hanging disk cannot exit, so release its locks
        // explicitly.
        disks.iter().for_each(|disk| disk.release());
        join_all(disks.iter().map(|disk| disk.wait_for_release())).await;
    }

    /// Opens and starts the datanode of a disk, if it has one.
    async fn start_datanode(self: &Arc<Self>, disk: &Arc<Disk>) -> anyhow::Result<()> {
        if disk.is_for_metadata {
            return Ok(());
        }
        let NodeContext { config, identity, keys, links, .. } = &*self.node;
        let settings = role_config::datanode_config(config, identity, &keys.key);
        let (scm, guard) = (links.scm.clone(), Arc::downgrade(&self.guard));
        let scm = Arc::new(GuardedScm { scm, guard, disk: Arc::downgrade(disk) });
        disk.start_datanode(settings, (links.datanodes.clone(), scm), config.hooks.0.clone())
            .await?;
        self.node.spawn(self.guard.clone().reconcile_if_old(disk.clone()));
        Ok(())
    }
}

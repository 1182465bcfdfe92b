//! Runs the continuous metadata backups that the Raft leaders assign to this node's disks.
//!
//! Object data can survive more disk failures than three voters do, but it is useless without the
//! metadata. Each leader therefore picks additional disks to hold an *automatic backup*: a Raft
//! snapshot plus the log entries committed since. Every node calls the leaders periodically to
//! check for rolled-back metadata (`rollback`), and their replies list the disks that they picked.
//! This module starts one worker per backup, and deletes backups that are no longer assigned.
//!
//! Invariants:
//! * A disk receives a copy of the cluster key before it receives a backup, because the secrets in
//!   the backup are encrypted with that key.
//! * A backup from before a `ferrozone recover` is never deleted, because it may hold entries that
//!   the recovery lost. It is moved to a `replaced-*` directory instead.
//!
//! The crate `consensus` chooses the disks and keeps each backup current.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use consensus::{
    BACKUP_INTERVAL, BackupConfig, BackupFollower, BackupStep, GroupConfig, GroupService,
};
use futures_util::future::join_all;
use futures_util::stream;
use parking_lot::Mutex;
use platform::disk::DiskIo;
use platform::fs;
use platform::task::AbortOnDropHandle;
use platform::worker::{Progress, Spec, Worker};
use tokio::sync::Notify;
use wire::clock;
use wire::cluster::group::ProtectionState;
use wire::cluster::peer::SnapshotStream;
use wire::cluster::recovery::{
    BackupStatus, DiskOffer, GroupReply, GroupRequest, WatermarkVerdict,
};
use wire::status::{Failure, Status};

use crate::config::Group;
use crate::context::{GroupLeader, NodeContext};
use crate::disks::blocking::on_disk;
use crate::disks::disk::{Disk, DiskBackup};
use crate::disks::inventory::{self, backup_dir};
use crate::replicas::Replicas;
use crate::role_config;

/// A backup is deleted once it has been unassigned for this many rollback checks, about a minute.
/// The leader keeps it assigned until there are enough up-to-date voters and other backups.
const UNWANTED_ROUNDS_MAX: u32 = 30;

pub(crate) struct AutomaticBackups {
    pub(crate) node: Arc<NodeContext>,
    pub(crate) replicas: Arc<Replicas>,
}

impl AutomaticBackups {
    /// Describes the working disks to a group's leader, which chooses the backup disks among them.
    pub(crate) fn offers(&self, group: Group) -> Vec<DiskOffer> {
        // Offer no disks during startup, when the server may still be adding voters.
        let disks = self
            .node
            .disks
            .working()
            .into_iter()
            .filter(|_| self.node.has_started.load(Ordering::Relaxed));
        let replicas = self.replicas.of(group).all();
        let others =
            Group::possible().filter(|it| ![group, *it].contains(&Group::Scm) && *it != group);
        let backed_up = Vec::from_iter(self.all().iter().map(|backup| backup.group));
        let held = others.filter(|it| backed_up.contains(it) || !self.replicas.of(*it).is_empty());
        let other_om_groups = held.count() as u32;

        let offer = |disk: Arc<Disk>| DiskOffer {
            other_om_groups,
            name: disk.name(),
            has_data: !disk.is_for_metadata,
            has_replica: replicas.values().any(|it| it.disk.id == disk.id && it.is_running()),
            is_for_state_rebuild: self.is_for_state_rebuild(&disk)
                && replicas.values().any(|it| it.is_running()),
            backup: disk.backup(group).map(|backup| backup.status.lock().0.clone()).or_else(|| {
                let (name, state) = (disk.name(), ProtectionState::Failed);
                let has_refused = disk.has_refused_backup.load(Ordering::Relaxed);
                has_refused.then(|| BackupStatus { disk: name, state, ..BackupStatus::default() })
            }),
        };
        disks.map(offer).collect()
    }

    /// Returns whether a sole voter on this node rebuilds its state from a backup on this disk.
    pub(crate) fn is_for_state_rebuild(&self, disk: &Disk) -> bool {
        disk.is_only() || (self.node.config.has_one_voter() && !disk.is_for_metadata)
    }

    /// Starts the worker of a backup. The backup is read-only until the leader accepts the
    /// watermarks.
    pub(crate) fn start(self: &Arc<Self>, disk: &Disk, group: Group, io: Arc<dyn DiskIo>) {
        let io = disk.fence.guard(io);
        disk.keeps_shared_files.store(true, Ordering::Relaxed);
        let follower = BackupFollower::new(BackupConfig {
            name: disk.name(),
            disk: io.clone(),
            cluster_id: self.node.keys.key.id.0,
            segment_bytes: role_config::segment_bytes(&self.node.config, group),
            free_min_bytes: GroupConfig::DISK_FREE_MIN_BYTES,
            scrub_interval: self.node.config.om.state_scrub_interval.0,
        });
        let backup = Arc::new(DiskBackup {
            group,
            dir: backup_dir(&disk.path, group),
            io,
            status: Mutex::new((follower.status(), None)),
            follower: follower.into(),
            room_bytes: Mutex::default(),
            is_only_copy: AtomicBool::new(false),
            unwanted_rounds: AtomicU32::new(0),
            is_quarantined: AtomicBool::new(false),
            wakeup: Notify::new(),
        });
        let worker = AbortOnDropHandle::new(disk.workers.start(self, BackupWorker(backup.clone())));
        disk.backups.lock().insert(group, (backup, worker));
    }

    /// Starts the backups that the leader has assigned, and deletes those that have long been
    /// unassigned.
    pub(crate) async fn assign(self: &Arc<Self>, group: Group, verdict: &WatermarkVerdict) {
        for disk in self.node.disks.working() {
            // Every round retries, so only the first failure is logged.
            let had_refused = disk.has_refused_backup.load(Ordering::Relaxed);
            if let Err(error) = self.assign_to_disk(&disk, group, verdict).await
                && !had_refused
            {
                let (disk, error) = (disk.name(), format!("{error:#}"));
                tracing::info!(disk, error, "its automatic backup could not be created or deleted");
            }
        }
    }

    async fn assign_to_disk(
        self: &Arc<Self>,
        disk: &Arc<Disk>,
        group: Group,
        verdict: &WatermarkVerdict,
    ) -> anyhow::Result<()> {
        let is_wanted = verdict.backup_disks.contains(&disk.name());
        disk.backups.lock().retain(|_, (it, _)| !it.is_quarantined.load(Ordering::Acquire));
        if is_wanted && disk.backup(group).is_none() {
            // If this fails, the leader chooses another disk.
            disk.has_refused_backup.store(true, Ordering::Relaxed);
            self.node.files.copy_to(disk).await?;
            let dir = backup_dir(&disk.path, group);
            self.start(disk, group, on_disk(move || Ok(fs::open_own_dir(&dir)?)).await?);
            disk.has_refused_backup.store(false, Ordering::Relaxed);
        }
        let Some(backup) = disk.backup(group) else { return Ok(()) };

        // A sole voter needs free space in which to rebuild its state.
        let replicas = Vec::from_iter(self.replicas.of(group).all().into_values());
        let is_here = matches!(&replicas[..], [sole] if Arc::ptr_eq(&sole.disk, disk));
        let is_only_copy = !replicas.is_empty() && self.is_for_state_rebuild(disk);
        backup.is_only_copy.store(is_only_copy, Ordering::Relaxed);
        let kept_bytes = if is_here && is_only_copy { verdict.state_bytes } else { 0 };
        if backup.room_bytes.lock().replace((verdict.state_bytes, kept_bytes)).is_none() {
            backup.wakeup.notify_one();
        }

        let rounds = if is_wanted { 0 } else { backup.unwanted_rounds.load(Ordering::Relaxed) + 1 };
        backup.unwanted_rounds.store(rounds, Ordering::Relaxed);
        let (status, end) = backup.status.lock().clone();
        if rounds > UNWANTED_ROUNDS_MAX && (status.is_current || end.is_none()) {
            disk.backups.lock().remove(&group);
            self.node.watermarks.known(group).remove(&backup.io.name());
            tracing::info!(dir = %backup.dir.display(), "deleting a backup that is no longer needed");
            on_disk(move || inventory::delete(&backup.dir)).await?;
        }
        Ok(())
    }

    /// Streams a snapshot from a group's leader, by the protocol that automatic backups use.
    pub(crate) fn fetch(self: &Arc<Self>, group: Group, is_urgent: bool) -> SnapshotStream {
        let transfer = wire::random::u64();
        let next = move |(backups, piece): (Arc<Self>, u64)| async move {
            let reader = format!("{}#{transfer}", backups.node.config.node.name);
            let request = GroupRequest::ReadSnapshot { reader, transfer, piece, is_urgent };
            let GroupReply::Piece(bytes) =
                GroupLeader(&backups.node.links, group).serve(request).await?
            else {
                return Err(Failure::new(Status::Internal, "the leader sent no snapshot"));
            };
            Ok(bytes.map(|bytes| (bytes.into_vec().into(), (backups, piece + 1))))
        };
        Box::pin(stream::try_unfold((self.clone(), 0), next))
    }

    fn all(&self) -> Vec<Arc<DiskBackup>> {
        let of_disk = |disk: Arc<Disk>| Group::possible().map(move |group| disk.backup(group));
        self.node.disks.working().into_iter().flat_map(of_disk).flatten().collect()
    }

    /// Returns whether a backup is still fetching its first snapshot.
    pub(crate) fn is_copying(&self) -> bool {
        self.all().iter().any(|backup| backup.status.lock().0.state == ProtectionState::Copying)
    }

    /// Stops the backup workers, and appends the last committed entries to each backup.
    pub(crate) async fn finish(&self) {
        let backups = self.all();
        self.node.disks.working().iter().for_each(|disk| *disk.backups.lock() = Default::default());
        let finish = async |backup: Arc<DiskBackup>| {
            let mut follower = backup.follower.lock().await;
            if backup.room_bytes.lock().is_some() && follower.open().await.is_ok() {
                // After a failure, the missing entries are fetched at the next start.
                let _ = follower.follow(&GroupLeader(&self.node.links, backup.group)).await;
            }
        };
        join_all(backups.into_iter().map(finish)).await;
    }
}

struct BackupWorker(Arc<DiskBackup>);

impl Worker for BackupWorker {
    type Owner = AutomaticBackups;

    fn spec(&self, _: &AutomaticBackups) -> Spec {
        let essential = Some("the metadata would survive less than the data");
        Spec { essential, ..Spec::new("automatic-backups", "steps", BACKUP_INTERVAL) }
    }

    async fn run_once(&mut self, backups: &Arc<AutomaticBackups>) -> Result<Progress, Failure> {
        let backup = &self.0;
        if backup.is_quarantined.load(Ordering::Acquire) {
            return Ok(Progress::done(0));
        }
        let mut follower = backup.follower.lock().await;
        let room_bytes = *backup.room_bytes.lock();
        follower.set_only_copy(backup.is_only_copy.load(Ordering::Relaxed));
        let step = match room_bytes {
            Some(room) => {
                follower.step(&GroupLeader(&backups.node.links, backup.group), room).await
            }
            None => follower.open().await.map(|()| BackupStep::Rest),
        };

        let known = backups.node.watermarks.known(backup.group);
        if step == Ok(BackupStep::Superseded) {
            let dir = backup.dir.clone();
            let quarantined = on_disk(move || inventory::quarantine(&dir, clock::now_ms())).await;
            let quarantined = quarantined
                .map_err(|error| Failure::new(Status::Internal, format!("{error:#}")))?;
            tracing::info!(dir = %quarantined.display(), "a backup from before a recovery was set aside");
            known.remove(&backup.io.name());
            backup.is_quarantined.store(true, Ordering::Release);
            return Ok(Progress::done(1));
        }

        let end = follower.end();
        if std::mem::replace(&mut *backup.status.lock(), (follower.status(), end)).1 != end {
            end.inspect(|(position, _)| known.set(&backup.io.name(), *position));
        }
        match step {
            Ok(step) => Ok(Progress { has_more: step == BackupStep::More, ..Progress::done(1) }),
            Err(failure) if failure.status == Status::Internal => Err(failure),
            // `status` already reports a group without a leader.
            Err(_) => Ok(Progress::done(0)),
        }
    }

    fn wake_signal(&self) -> Option<&Notify> {
        Some(&self.0.wakeup)
    }
}

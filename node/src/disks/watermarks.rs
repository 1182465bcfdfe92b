//! The in-memory state with which a node detects that Raft metadata was rolled back, for example by
//! restoring a VM snapshot.
//!
//! Each disk stores a *commit watermark*: a recently committed log position of each Raft group. The
//! node sends these to each group's leader, which *accepts* them if its history contains them. If
//! it does not, the group has lost committed entries. This module tracks the node's watermarks and
//! which leaders have accepted them. `recovery::rollback` explains the protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::bail;
use consensus::KnownWatermarks;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use wire::clock::UnixMs;
use wire::cluster::recovery::{CommitWatermark, GroupWatermark, NodeSurvey, WatermarkVerdict};
use wire::host::HostPort;

use super::inventory::MetadataInventory;
use super::list::replica_dir;
use super::mount_record::FoundMountRecord;
use crate::config::{Config, Group};

/// A leader's confirmation that its history contains the node's watermarks.
#[derive(Clone)]
pub(crate) struct Acceptance {
    /// When the leader was asked.
    pub(crate) begun: Instant,
    /// When it responded.
    pub(crate) time_ms: UnixMs,
    pub(crate) verdict: WatermarkVerdict,
}

/// The leaders' latest responses to the watermarks.
#[derive(Default)]
pub(crate) struct Acceptances {
    /// The groups whose leader accepted the watermarks in the latest check.
    pub(crate) by_group: BTreeMap<Group, Acceptance>,
    /// The number of disks recorded so far. An acceptance does not cover a disk recorded after it.
    pub(crate) disks: u64,
    /// The number of parity shards of the erasure code, from SCM's latest response.
    pub(crate) parity: Option<u32>,
}

/// The committed log positions that a node knows of.
#[derive(Default)]
pub(crate) struct NodeWatermarks {
    /// Shared with the local replicas of each group.
    known: Mutex<BTreeMap<Group, Arc<KnownWatermarks>>>,
    /// Signals that there may be evidence of a rollback that the disks have not stored.
    pub(crate) new_evidence: Arc<Notify>,
    /// The newest position of each group in the watermarks of the node's disks.
    pub(crate) newest: Mutex<CommitWatermark>,
    pub(crate) accepted: Mutex<Acceptances>,
    /// The mount record, if its watermark must be checked. A group is removed once it has accepted
    /// it.
    pub(crate) counted_mount_record: Mutex<FoundMountRecord>,
    /// The time and watermark of the last write of the mount record. Locked for an entire round.
    pub(crate) recorded: tokio::sync::Mutex<Option<(Instant, CommitWatermark)>>,
}

/// Returns each group in a watermark, with its entry.
pub(crate) fn groups_in(
    watermark: &CommitWatermark,
) -> impl Iterator<Item = (Group, GroupWatermark)> {
    watermark.groups.iter().filter_map(|(name, it)| Some((Group::named(name)?, *it)))
}

impl NodeWatermarks {
    /// Collects the watermarks of the disks and the mount record. On a node without peers, fails if
    /// a recovery was run on only a minority of the disks.
    pub(crate) fn gather(
        config: &Config,
        is_alone: bool,
        disks: &BTreeMap<PathBuf, MetadataInventory>,
        mount_record: Option<&FoundMountRecord>,
    ) -> anyhow::Result<Self> {
        let watermarks = Self::default();
        disks.iter().for_each(|(path, inventory)| watermarks.record_inventory(path, inventory));

        let of_disks =
            disks.iter().filter_map(|(path, it)| Some((path.clone(), it.watermark.clone()?)));
        let mixed = recovered_separately(&of_disks.collect(), mount_record).filter(|_| is_alone);
        if let Some(names) = mixed {
            bail!(
                "a recovery was run on {names}, but not on the other disks, and nothing was \
                 changed. If that was a trial on a copy, remove the copy. Otherwise run: {}",
                config.recover_command()
            );
        }

        // A store that was restored in full is older than its mount record, but has no absent disk.
        // That causes only a warning.
        let is_empty = watermarks.known.lock().values().all(|known| known.own().is_empty());
        match mount_record.filter(|_| !is_empty) {
            Some(mount_record) if !mount_record.absent.is_empty() => {
                let name = mount_record.path.display().to_string();
                for (group, recorded) in groups_in(&mount_record.watermark) {
                    watermarks.known(group).set(&name, recorded.position);
                }
                *watermarks.counted_mount_record.lock() = mount_record.clone();
            }
            Some(mount_record) if watermarks.newest.lock().is_behind(&mount_record.watermark) => {
                tracing::warn!(
                    note = %mount_record.path.display(),
                    "all disks are older than at the last run, so they were restored from a copy \
                     or a snapshot. Access keys that were revoked since may work again"
                );
            }
            _ => {}
        }
        Ok(watermarks)
    }

    /// Returns the positions of a group that the node knows.
    pub(crate) fn known(&self, group: Group) -> Arc<KnownWatermarks> {
        let create = || Arc::new(KnownWatermarks::new(self.new_evidence.clone()));
        self.known.lock().entry(group).or_insert_with(create).clone()
    }

    /// Records the positions of a disk's watermark, replicas and backups, and invalidates all
    /// acceptances.
    pub(crate) fn record_inventory(&self, path: &Path, inventory: &MetadataInventory) {
        if let Some(watermark) = &inventory.watermark {
            let name = path.display().to_string();
            self.record(&name, watermark);
            for (group, recorded) in groups_in(watermark) {
                self.known(group).set_evidence(&name, recorded.replaced);
            }
        }
        for replica in &inventory.replicas {
            let dir = replica_dir(path, replica.group, replica.number).display().to_string();
            let position = replica.summary.map(|it| it.applied.position).unwrap_or_default();
            self.known(replica.group).set(&dir, position);
        }
        for (group, backup) in &inventory.backups {
            self.known(*group).set(&backup.io.name(), backup.end.unwrap_or_default());
        }

        let mut accepted = self.accepted.lock();
        accepted.disks += 1;
        accepted.by_group.clear();
    }

    /// Records that a directory has this watermark.
    pub(crate) fn record(&self, name: &str, watermark: &CommitWatermark) {
        let mut newest = self.newest.lock();
        newest.cluster = watermark.cluster;
        for (group, recorded) in groups_in(watermark) {
            self.known(group).set(name, recorded.position);
            if recorded.position.rank() >= newest.of(group.name()).position.rank() {
                newest.groups.insert(group.name().to_owned(), recorded);
            }
        }
    }

    /// Passes the watermarks of other nodes to the local replicas, so that an outdated one cannot
    /// lead. Those of a node that no longer responds are kept.
    pub(crate) fn learn(&self, surveys: &BTreeMap<HostPort, NodeSurvey>) {
        for group in Group::possible() {
            let of_node = |survey: &NodeSurvey| {
                // Until a node has a watermark of an added group, its replica may be from a failed
                // founding attempt.
                let counts =
                    group.added().is_none() || survey.watermark.groups.contains_key(group.name());
                let watermarks = survey.of(group.name()).watermarks.iter().filter(|_| counts);
                Vec::from_iter(
                    watermarks.map(|(name, at)| (format!("{}:{name}", survey.node), *at)),
                )
            };
            for (address, survey) in surveys {
                self.known(group).set_remote(address.as_str(), of_node(survey));
            }
        }
    }

    /// Returns the lower bound of the ids that a group has issued since its last recovery (the
    /// floor of its era), according to the disks' watermarks.
    pub(crate) fn era_floor(&self, group: Group) -> u64 {
        self.newest.lock().of(group.name()).position.era.floor
    }

    /// Returns whether SCM and group 0 have accepted the watermarks since the start.
    pub(crate) fn were_accepted(&self) -> bool {
        self.accepted.lock().parity.is_some()
    }

    pub(crate) fn acceptance(&self, group: Group) -> Option<Acceptance> {
        self.accepted.lock().by_group.get(&group).cloned()
    }

    /// Returns the added groups that the disks or the mount record know.
    pub(crate) fn added_groups(&self) -> BTreeSet<Group> {
        let mut groups = BTreeSet::from_iter(groups_in(&self.newest.lock()).map(|it| it.0));
        groups.extend(groups_in(&self.counted_mount_record.lock().watermark).map(|it| it.0));
        groups.retain(|group| group.added().is_some());
        groups
    }
}

/// Returns the disks of the newest era if they are a minority, counting the mount record. This
/// suggests that a recovery was tried on a copy while the store continued on the other disks.
pub(crate) fn recovered_separately(
    watermarks: &BTreeMap<PathBuf, CommitWatermark>,
    mount_record: Option<&FoundMountRecord>,
) -> Option<String> {
    let floor_of = |watermark: &CommitWatermark| watermark.of(Group::OM.name()).position.era.floor;
    let floor = watermarks.values().map(floor_of).max()?;
    // A new disk may hold only evidence.
    let dated = watermarks.iter().filter(|(_, it)| !it.of(Group::OM.name()).position.is_none());
    let (new, old): (Vec<_>, Vec<_>) = dated.partition(|(_, it)| floor_of(it) == floor);
    let is_record_old =
        mount_record.is_some_and(|mount_record| floor_of(&mount_record.watermark) < floor);
    (old.len() + usize::from(is_record_old) > new.len())
        .then(|| Vec::from_iter(new.iter().map(|(path, _)| path.display().to_string())).join(", "))
}

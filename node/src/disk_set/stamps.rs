//! Keeps the stamps of a node's disks, by which metadata that went back in time is noticed.
//!
//! ```text
//!  every two seconds: show each leader its stamps --> it has them: write newer ones
//!                                                 --> otherwise: ask the other nodes
//! ```
//!
//! SCM and OM's group 0 share their eras, so they accept stamps only together. Every other OM group
//! does that alone, and nothing waits for one that is down.
//!
//! Invariants:
//! * A stamp names only committed entries, so a crash never leaves it ahead.
//! * A position is replaced only when its group has accepted it. So putting the right disks back
//!   ends an alarm.
//! * A datanode obeys an order that removes or overwrites data only if SCM, group 0 and the
//!   container's group have just accepted the stamps.
//!
//! Not here: the file (`holdings`), what replicas and leaders do about stamps (`consensus`).

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::bail;
use async_trait::async_trait;
use client::service::{CallError, ScmService, call_om, call_scm};
use consensus::{GroupService, KnownStamps};
use futures_util::future::join_all;
use parking_lot::Mutex;
use platform::task;
use platform::worker::{Progress, Spec, Worker};
use tokio::time::{Instant, sleep, timeout};
use wire::clock::{self, UnixMs};
use wire::ids::ContainerId;
use wire::om::ChangeOmGroups;
use wire::reconcile::{HoldDeletion, ReconcileContainers};
use wire::recovery::{GroupReply, GroupRequest, GroupStamp, ShowStamps, Stamp, StampVerdict};
use wire::scm::{DatanodeAction, DatanodeCommand, ScmReply, ScmRequest};
use wire::status::{Failure, Status};

use super::disk::Disk;
use super::holdings::{Holdings, write_stamp};
use super::list::{ListFile, replica_dir};
use super::note::FoundNote;
use super::only_copy::is_empty;
use super::survey::on_disk;
use super::{DiskSet, DiskSetLinks, note, recover_command};
use crate::config::{Config, Group};

/// Time between two rounds. Each costs a disk one sync, if anything was committed.
const STAMP_INTERVAL: Duration = Duration::from_secs(2);
/// How long a round waits for the leaders.
const ROUND_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a datanode's orders and a shutdown wait for them, and how long their answer counts.
pub(super) const SHORT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a round or an order waits for an added group. A later answer counts for the next one.
const ADDED_GROUP_TIMEOUT: Duration = Duration::from_millis(250);
/// The minimum time between two writes of the note.
const NOTE_INTERVAL: Duration = Duration::from_secs(60);

/// A verdict by which a leader has accepted the stamps.
#[derive(Clone)]
struct Acceptance {
    /// When the leader was asked.
    begun: Instant,
    /// When it answered.
    time_ms: UnixMs,
    verdict: StampVerdict,
}

/// What the leaders have said about the stamps.
#[derive(Default)]
struct Acceptances {
    /// The groups whose leader has accepted them when it was last asked.
    by_group: BTreeMap<Group, Acceptance>,
    /// Counts the disks that were recorded. A verdict says nothing about a later one.
    disks: u64,
    /// The parity that SCM has named last.
    parity: Option<u32>,
}

/// What a node knows about how far the metadata has come.
#[derive(Default)]
pub(super) struct NodeStamps {
    /// The replicas share them.
    known: Mutex<BTreeMap<Group, Arc<KnownStamps>>>,
    /// The newest position of each group in the stamps of the node's disks.
    pub(super) newest: Mutex<Stamp>,
    accepted: Mutex<Acceptances>,
    /// The note, if it counts as a stamp, without the groups that have accepted it.
    counted_note: Mutex<FoundNote>,
    /// When the note was written last, and with which stamp. Locked for a whole round.
    pub(super) noted: tokio::sync::Mutex<Option<(Instant, Stamp)>>,
}

/// Returns the groups that a stamp names, with what it says about each.
pub(super) fn groups_in(stamp: &Stamp) -> impl Iterator<Item = (Group, GroupStamp)> {
    stamp.groups.iter().filter_map(|(name, it)| Some((Group::named(name)?, *it)))
}

impl NodeStamps {
    /// Collects what the disks and the note say. Refuses disks of which some were recovered apart.
    pub(super) fn gather(
        config: &Config,
        disks: &BTreeMap<PathBuf, Holdings>,
        note: Option<&FoundNote>,
    ) -> anyhow::Result<Self> {
        let stamps = Self::default();
        disks.iter().for_each(|(path, holdings)| stamps.record_holdings(path, holdings));

        let of_disks =
            disks.iter().filter_map(|(path, it)| Some((path.clone(), it.stamp.clone()?)));
        let mixed = recovered_apart(&of_disks.collect(), note).filter(|_| !config.is_cluster());
        if let Some(names) = mixed {
            bail!(
                "a recovery was run on {names}, but not on the other disks, and nothing was \
                 changed. If that was a trial on a copy, take the copy out. Otherwise run: {}",
                recover_command(config)
            );
        }

        // A store that was restored whole is older than its note, and lacks no disk.
        let is_empty = stamps.known.lock().values().all(|known| known.own().is_empty());
        match note.filter(|_| !is_empty) {
            Some(note) if !note.absent.is_empty() => {
                let name = note.path.display().to_string();
                for (group, noted) in groups_in(&note.stamp) {
                    stamps.known(group).set(&name, noted.position);
                }
                *stamps.counted_note.lock() = note.clone();
            }
            Some(note) if stamps.newest.lock().is_behind(&note.stamp) => {
                tracing::warn!(
                    note = %note.path.display(),
                    "all disks are older than at the last run, so they were restored from a copy or \
                     a snapshot. Access keys that were revoked since may work again"
                );
            }
            _ => {}
        }
        Ok(stamps)
    }

    /// Returns the positions of a group that the node knows.
    pub(super) fn known(&self, group: Group) -> Arc<KnownStamps> {
        self.known.lock().entry(group).or_default().clone()
    }

    /// Notes how far the stamp, the replicas and the backups of a disk have come.
    pub(super) fn record_holdings(&self, path: &Path, holdings: &Holdings) {
        holdings.stamp.as_ref().inspect(|stamp| self.record(&path.display().to_string(), stamp));
        for replica in &holdings.replicas {
            let dir = replica_dir(path, replica.group, replica.number).display().to_string();
            let position = replica.summary.map(|it| it.applied.position).unwrap_or_default();
            self.known(replica.group).set(&dir, position);
        }
        for (group, backup) in &holdings.backups {
            self.known(*group).set(&backup.io.name(), backup.end.unwrap_or_default());
        }

        let mut accepted = self.accepted.lock();
        accepted.disks += 1;
        accepted.by_group.clear();
    }

    /// Notes that a directory has this stamp.
    fn record(&self, name: &str, stamp: &Stamp) {
        let mut newest = self.newest.lock();
        newest.cluster = stamp.cluster;
        for (group, stamped) in groups_in(stamp) {
            self.known(group).set(name, stamped.position);
            if stamped.position.rank() >= newest.of(group.name()).position.rank() {
                newest.groups.insert(group.name().to_owned(), stamped);
            }
        }
    }

    /// Returns the floor of the newest era of a group that the disks know.
    pub(super) fn era_floor(&self, group: Group) -> u64 {
        self.newest.lock().of(group.name()).position.era.floor
    }

    /// Returns whether SCM and group 0 have accepted the stamps since the start.
    pub(super) fn were_accepted(&self) -> bool {
        self.accepted.lock().parity.is_some()
    }

    fn acceptance(&self, group: Group) -> Option<Acceptance> {
        self.accepted.lock().by_group.get(&group).cloned()
    }

    /// Returns the added groups that the disks or the note know.
    fn added_groups(&self) -> BTreeSet<Group> {
        let mut groups = BTreeSet::from_iter(groups_in(&self.newest.lock()).map(|it| it.0));
        groups.extend(groups_in(&self.counted_note.lock().stamp).map(|it| it.0));
        groups.retain(|group| group.added().is_some());
        groups
    }
}

/// Returns the disks of the newest era, if the others seem to have gone on without them.
pub(super) fn recovered_apart(
    stamps: &BTreeMap<PathBuf, Stamp>,
    note: Option<&FoundNote>,
) -> Option<String> {
    let floor_of = |stamp: &Stamp| stamp.of(Group::OM.name()).position.era.floor;
    let floor = stamps.values().map(floor_of).max()?;
    let (new, old): (Vec<_>, Vec<_>) = stamps.iter().partition(|(_, it)| floor_of(it) == floor);
    let is_note_old = note.is_some_and(|note| floor_of(&note.stamp) < floor);
    (old.len() + usize::from(is_note_old) > new.len())
        .then(|| Vec::from_iter(new.iter().map(|(path, _)| path.display().to_string())).join(", "))
}

/// The leader of a group, wherever it runs.
pub(super) struct GroupLeader<'a>(pub(super) &'a DiskSetLinks, pub(super) Group);

#[async_trait]
impl GroupService for GroupLeader<'_> {
    async fn serve(&self, request: GroupRequest) -> Result<GroupReply, Failure> {
        match self.1 {
            Group::Om(id) => call_om(&*self.0.om.group(id), request).await.map_err(failure_of),
            Group::Scm => call_scm(&*self.0.scm, request).await,
        }
    }
}

fn failure_of(error: CallError) -> Failure {
    match error {
        CallError::Failed(failure) => failure,
        CallError::Rejected(rejection) => Failure::new(Status::Internal, rejection.to_string()),
    }
}

impl DiskSet {
    /// Shows the stamps to the leaders of a group and of those that share its eras. Fails unless
    /// they accept them.
    pub(super) async fn show_stamps(&self, group: Group, limit: Duration) -> Result<(), Failure> {
        let (begun, stamps, groups) = (Instant::now(), &self.stamps, group.of_same_era());
        let disks = stamps.accepted.lock().disks;
        let late = |_| Err(Failure::new(Status::Retry, "no leader has answered"));
        let verdicts = timeout(limit, self.fetch_verdicts(&groups)).await.unwrap_or_else(late);

        let mut accepted = stamps.accepted.lock();
        if accepted.disks != disks {
            return Err(Failure::new(Status::Retry, "a disk has returned meanwhile"));
        }
        accepted.by_group.retain(|group, it| !groups.contains(group) || it.begun > begun);
        for (group, verdict) in groups.into_iter().zip(verdicts?) {
            let (known, mut note) = (stamps.known(group), stamps.counted_note.lock());
            let note =
                note.stamp.groups.remove(group.name()).map(|_| note.path.display().to_string());
            verdict.late.iter().chain(&note).for_each(|name| known.remove(name));
            if !self.may_have_old_voter(group, &verdict) {
                known.set_remote(Vec::new());
            }
            if group == Group::Scm {
                accepted.parity = Some(verdict.parity);
            }
            let time_ms = clock::now_ms();
            accepted.by_group.entry(group).or_insert(Acceptance { begun, time_ms, verdict });
        }
        Ok(())
    }

    /// Returns whether an added group may have a replica here from before its leader's era. That is
    /// retired only in the next round, and the stamps of other nodes must keep it from campaigning.
    fn may_have_old_voter(&self, group: Group, verdict: &StampVerdict) -> bool {
        let is_old = |id: &u64| verdict.position.is_none() || *id < verdict.position.era.floor;
        group.added().is_some() && self.voters(group).all().keys().any(is_old)
    }

    /// Returns the verdicts of the groups of one era, if all of them accept the stamps.
    async fn fetch_verdicts(&self, groups: &[Group]) -> Result<Vec<StampVerdict>, Failure> {
        let (stamps, om) = (&self.stamps, groups[0]);
        let show = async |group: Group| {
            let shown = ShowStamps {
                node: if self.config.is_cluster() {
                    self.config.node.name.clone()
                } else {
                    String::new()
                },
                stamps: stamps.known(group).own(),
                disks: self.backup_offers(group),
                parity: stamps.accepted.lock().parity.unwrap_or(0),
            };
            match GroupLeader(&self.links, group).serve(GroupRequest::ShowStamps(shown)).await? {
                GroupReply::Verdict(verdict) if verdict.foreign.is_empty() => Ok(verdict),
                _ => Err(Failure::new(Status::Retry, "the metadata lacks what a disk knows of")),
            }
        };
        let verdicts = join_all(groups.iter().copied().map(show)).await;
        let verdicts = verdicts.into_iter().collect::<Result<Vec<_>, _>>()?;

        let last_era = stamps.acceptance(om).map(|it| it.verdict.position.era);
        if om == Group::OM && last_era != Some(verdicts[0].position.era) {
            self.recall_groups().await.map_err(failure_of)?;
        }
        if let Some(name) = verdicts[0].late.first() {
            let doubt = format!(
                "{name} on node {} has come back, and proves that the last recovery lost more \
                 changes than it reported",
                self.config.node.name
            );
            self.hold_deletion(om, doubt).await?;
        }
        Ok(verdicts)
    }

    /// Tells group 0 of the groups in the stamps that it has forgotten in a recovery.
    async fn recall_groups(&self) -> Result<(), CallError> {
        let mut forgotten = self.stamps.added_groups();
        if !forgotten.is_empty() {
            for known in self.links.om.refresh().await?.iter().filter(|it| it.record.is_founded) {
                forgotten.remove(&Group::Om(known.id));
            }
        }
        for id in forgotten.into_iter().filter_map(Group::added) {
            call_om(&**self.links.om.first(), ChangeOmGroups::Recall(id)).await?;
        }
        Ok(())
    }

    /// Shows the stamps to added groups in the background. It waits a moment for those that have
    /// accepted them last time.
    async fn show_to_added(self: &Arc<Self>, groups: BTreeSet<Group>) {
        let mut awaited = Vec::new();
        for group in groups {
            let set = self.clone();
            let shown = task::spawn(async move { set.show_stamps(group, ROUND_TIMEOUT).await });
            awaited.extend(self.stamps.acceptance(group).map(|_| shown));
        }
        let _ = timeout(ADDED_GROUP_TIMEOUT, join_all(awaited)).await;
    }

    /// Returns the added groups that are founded. Any other may still begin anew.
    fn founded_groups(&self) -> BTreeSet<Group> {
        // A replica of an abandoned founding would raise an alarm. It is set aside in a moment.
        let known = self.links.om.known().into_iter().filter(|it| {
            self.voters(Group::Om(it.id)).all().keys().all(|id| *id >= it.record.first_raft_id)
        });
        let founded = known.filter(|it| it.record.is_founded && !it.id.is_first());
        founded.map(|it| Group::Om(it.id)).chain(self.stamps.added_groups()).collect()
    }

    /// Stops the deletion of the blocks that depend on a group, until an operator confirms it.
    pub(super) async fn hold_deletion(&self, group: Group, doubt: String) -> Result<(), Failure> {
        let (om, hold) = (&self.links.om, HoldDeletion { doubt: doubt.clone() });
        call_om(&*om.group(group.added().unwrap_or_default()), hold.clone())
            .await
            .map_err(failure_of)?;
        // A group that is down must not keep SCM from replacing a voter.
        let added = self.founded_groups().into_iter().filter_map(Group::added);
        for id in added.filter(|_| group == Group::Scm) {
            let (om, hold) = (om.group(id), hold.clone());
            self.spawn(async move {
                while call_om(&*om, hold.clone()).await.is_err() {
                    sleep(STAMP_INTERVAL).await;
                }
            });
        }
        tracing::warn!("{doubt}. No block is freed until `ferrozone recover --confirm`");
        Ok(())
    }

    /// Takes a round: shows the stamps, writes newer ones, and keeps the backups that the leaders
    /// ask for. `is_final` is set at a shutdown. Fails unless SCM and group 0 accept the stamps.
    pub(super) async fn keep_stamps(self: &Arc<Self>, is_final: bool) -> Result<(), Failure> {
        let mut noted = self.stamps.noted.lock().await;
        let (limit, added) =
            (if is_final { SHORT_TIMEOUT } else { ROUND_TIMEOUT }, self.founded_groups());
        let (outcome, ()) =
            tokio::join!(self.show_stamps(Group::OM, limit), self.show_to_added(added.clone()));

        // A new leader names no position at first.
        let accepted = self.stamps.accepted.lock().by_group.clone();
        let has_position =
            |it: &Group| accepted.get(it).is_some_and(|it| !it.verdict.position.is_none());
        let added = added.into_iter().filter(|_| !wire::planted::group_not_stamped());
        let mut groups = Vec::from_iter(Group::ALL.into_iter().chain(added));
        groups.retain(|group| group.of_same_era().iter().all(has_position));
        if groups.is_empty() {
            return outcome;
        }

        let mut stamp = Stamp { cluster: self.keys.key.id, is_final, ..Stamp::default() };
        for group in &groups {
            let Acceptance { time_ms, ref verdict, .. } = accepted[group];
            let StampVerdict { mut position, lock_ms, .. } = *verdict;
            position.index +=
                u64::from(*group == Group::OM && wire::planted::stamp_ahead_of_commit());
            let stamped = GroupStamp { position, time_ms, lock_ms, ..GroupStamp::default() };
            stamp.groups.insert(group.name().to_owned(), stamped);
        }
        self.retire_replicas(&stamp).await;
        // A disk that hangs must not delay the next round of the others.
        let _ = timeout(SHORT_TIMEOUT, self.write_stamps(&stamp)).await;

        let is_due = noted.as_ref().is_none_or(|(at, old)| {
            !old.has_positions_of(&stamp) && (is_final || at.elapsed() >= NOTE_INTERVAL)
        });
        if is_due {
            let _ = timeout(SHORT_TIMEOUT, self.write_note(&stamp)).await;
            *noted = Some((Instant::now(), stamp));
        }
        for group in groups.into_iter().filter(|_| !is_final) {
            self.assign_backups(group, &accepted[&group].verdict).await;
        }
        outcome
    }

    pub(super) async fn write_note(&self, stamp: &Stamp) {
        // It goes on counting for a group that is down.
        let old = self.stamps.counted_note.lock().clone();
        let absent = if old.stamp.groups.is_empty() { BTreeSet::new() } else { old.absent };
        let stamp = self.stamps.newest.lock().updated(&old.stamp).updated(stamp);
        let disks = self.working_disks().iter().map(|disk| (disk.path.clone(), disk.id)).collect();
        note::write(&self.config, disks, absent, stamp).await;
    }

    /// Updates these groups in the stamps of the working disks. Returns whether all have them.
    pub(super) async fn write_stamps(self: &Arc<Self>, stamp: &Stamp) -> bool {
        let write = |disk: Arc<Disk>| {
            let (set, stamp) = (self.clone(), stamp.clone());
            // It goes on if the caller does not wait.
            task::spawn(async move {
                let Ok(mut written) = disk.stamp.clone().try_lock_owned() else { return false };
                let old = written.clone().unwrap_or_default();
                let stamp = old.updated(&stamp);
                let is_kept = old.has_positions_of(&stamp) && old.is_final == stamp.is_final;
                let (path, id, has_list) =
                    (disk.path.clone(), disk.id, !set.config.has_one_directory());
                let write = move || {
                    // An empty mount point must stay empty.
                    let is_there = match has_list {
                        true => ListFile::read(&path)?.is_some_and(|file| file.disk == id),
                        false => !is_empty(&path),
                    };
                    anyhow::ensure!(is_there, "the disk is gone");
                    write_stamp(&path, &stamp)?;
                    *written = Some(stamp.clone());
                    Ok(stamp)
                };
                if is_kept {
                    return true;
                }
                match on_disk(write).await {
                    Ok(stamp) => set.stamps.record(&disk.path.display().to_string(), &stamp),
                    // The watch over the disk decides whether it has failed.
                    Err(error) => {
                        tracing::debug!(disk = %disk.name(), %error, "its stamp was not written");
                        return false;
                    }
                }
                true
            })
        };
        let outcomes = join_all(self.working_disks().into_iter().map(write)).await;
        outcomes.into_iter().all(|outcome| outcome.unwrap_or(false))
    }

    /// Has the unsealed containers of a disk compared with the metadata, if the disk may be a snapshot
    /// or a copy of a running one. Its datanode must be open.
    pub(super) async fn reconcile_if_old(self: Arc<Self>, disk: Arc<Disk>) {
        let Some(datanode) = disk.datanode().filter(|_| disk.may_be_old) else { return };
        let unsealed = datanode.report().1.into_iter().filter(|replica| !replica.is_sealed);
        let mut by_group: BTreeMap<_, Vec<_>> = BTreeMap::new();
        unsealed
            .for_each(|it| by_group.entry(it.container.group()).or_default().push(it.container));
        datanode.wait_registered().await;

        let reconcile = async |containers: Vec<ContainerId>| {
            let request = ReconcileContainers { containers };
            while call_om(&*self.links.om, request.clone()).await.is_err() {
                sleep(STAMP_INTERVAL).await;
            }
        };
        join_all(by_group.into_values().map(reconcile)).await;
    }
}

/// The worker that takes the rounds.
pub(super) struct StampKeeper;

impl Worker for StampKeeper {
    type Owner = DiskSet;

    fn spec(&self, _: &DiskSet) -> Spec {
        let essential = Some("it notices metadata that went back in time");
        Spec { essential, ..Spec::new("stamps", "rounds", STAMP_INTERVAL) }
    }

    async fn turn(&mut self, set: &Arc<DiskSet>) -> Result<Progress, Failure> {
        set.wait_until_started().await;
        // Status reports a group without a leader, or one that has stopped.
        let is_accepted = set.keep_stamps(false).await.is_ok();
        let is_own_and_down =
            |it| !set.voters(it).is_empty() && set.stamps.acceptance(it).is_none();
        match set.links.nodes.clone() {
            Some(nodes) if !is_accepted => set.stamps.learn(&nodes.survey().await),
            // The nodes of that group may be silent, which must not delay the next round.
            Some(nodes) if set.founded_groups().into_iter().any(is_own_and_down) => {
                let own = set.clone();
                set.spawn(async move { own.stamps.learn(&nodes.survey().await) });
            }
            _ => {}
        }
        Ok(Progress::done(is_accepted.into()))
    }
}

/// A datanode's client of SCM. It drops the orders that remove or overwrite data, unless SCM, group
/// 0 and the container's group have just accepted the node's stamps. SCM repeats them.
pub(super) struct GuardedScm {
    pub(super) scm: Arc<dyn ScmService>,
    pub(super) set: Weak<DiskSet>,
    pub(super) disk: Weak<Disk>,
}

impl GuardedScm {
    /// Returns the OM group that must agree to an order, or `None` if the order changes no data.
    fn group_to_ask(&self, order: &DatanodeCommand) -> Option<Group> {
        use DatanodeAction::{BuildShard, CheckBlocks, Close, CopyReplica, ReadBack};
        let has_replica = || Some(self.disk.upgrade()?.datanode()?.has_replica(order.container));
        match order.action {
            Close | CheckBlocks(_) | ReadBack { .. } => None,
            // A further copy loses nothing, so the data of a group that is down stays protected.
            CopyReplica { .. } | BuildShard(_) if has_replica() == Some(false) => Some(Group::OM),
            _ => Some(Group::Om(order.container.group())),
        }
    }

    /// Returns those of the groups that have just accepted the stamps. There are none unless SCM
    /// and group 0 have too.
    async fn accepting(&self, mut groups: BTreeSet<Group>) -> BTreeSet<Group> {
        let Some(set) = self.set.upgrade().filter(|_| !groups.is_empty()) else {
            return BTreeSet::new();
        };
        let now = Instant::now();
        let is_recent = |group| Some(set.stamps.acceptance(group)?.begun + SHORT_TIMEOUT > now);

        // Only the rounds ask an added group that is down.
        let added = groups.iter().copied().filter(|group| group.added().is_some());
        let to_ask = added.filter(|group| is_recent(*group) == Some(false)).collect();
        let first = async {
            is_recent(Group::OM) == Some(true)
                || set.show_stamps(Group::OM, SHORT_TIMEOUT).await.is_ok()
        };
        let (has_first, ()) = tokio::join!(first, set.show_to_added(to_ask));
        groups.retain(|group| has_first && is_recent(*group) == Some(true));
        groups
    }
}

#[async_trait]
impl ScmService for GuardedScm {
    async fn handle(&self, request: ScmRequest) -> Result<ScmReply, Failure> {
        let mut reply = self.scm.handle(request).await?;
        let orders = match &mut reply {
            ScmReply::Heartbeat(reply) => &mut reply.commands,
            ScmReply::RegisterDatanode(reply) => &mut reply.commands,
            _ => return Ok(reply),
        };

        let needed = orders.iter().filter_map(|order| self.group_to_ask(order)).collect();
        let accepting = self.accepting(needed).await;
        orders.retain(|order| self.group_to_ask(order).is_none_or(|it| accepting.contains(&it)));
        Ok(reply)
    }
}

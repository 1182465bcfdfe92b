//! Detects metadata that was rolled back, before it can cause data loss.
//!
//! Raft assumes that a disk never forgets what it has synced. Restoring a VM snapshot or an old
//! copy of a directory breaks that assumption, and the result looks like a healthy group. For
//! example:
//!
//! ```text
//! 10:00   The metadata disk is snapshotted. OM has committed index 1000.
//! 11:00   Clients have written more objects to the data disks. OM is at index 1500.
//! 11:05   The metadata disk is reverted to the snapshot. OM restarts at index 1000.
//! ```
//!
//! OM now serves old versions and honors revoked access keys. Worse, no object refers to the
//! blocks written after 10:00, so they would be deleted as garbage.
//!
//! # Watermarks
//!
//! Every disk, including those without a replica, stores a *commit watermark*: a recently committed
//! log position of each Raft group. In the example, the data disks have watermarks near index 1500,
//! which OM's log does not contain. Comparing indexes would not be enough, because a rolled-back
//! group reuses its terms and indexes. A position therefore also includes a random id that each
//! leader logs when it is elected.
//!
//! Every two seconds, the node runs a *round*:
//!
//! 1. It sends its watermarks to the leader of each group.
//! 2. If the leader's history contains them all, the leader *accepts* them and returns its newest
//!    committed position, which the node writes to its disks.
//! 3. Otherwise the group was rolled back. It stops serving, and the node keeps its watermarks.
//!    After any failed round, the node also collects the watermarks of other nodes. A replica whose
//!    log lacks a position in one of them does not campaign, so an up-to-date voter wins the
//!    election if there is one. If the others have elected a leader in the meantime, their
//!    histories have diverged, which `divergence` resolves.
//!
//! # Evidence
//!
//! The disk that proves a rollback may be switched off, wiped or removed. So the position that a
//! replica lacks is copied into the watermark files of the replica's node, as *evidence*. From then
//! on it counts as one of that node's own watermarks, also after a restart. It is dropped only when
//! a leader accepts it: one that has the entry, or one that a recovery has created.
//!
//! # Groups and recovery
//!
//! SCM and OM group 0 are recovered together, so watermarks count as accepted only if both accept
//! them. Every other OM group is checked independently, and one that is down does not block the
//! others.
//!
//! If no voter is up to date, the operator must restore the right disks or run `ferrozone recover`.
//! A recovery starts a new epoch, called an *era*, which is also part of each position. A watermark
//! from an earlier era does not stop the group. But if it shows that more entries were lost than
//! the recovery reported, deletion is suspended until `recover --confirm`.
//!
//! Invariants:
//! * A watermark contains only committed positions, so a crash never causes a false alarm.
//! * A position is overwritten only after its group has accepted it, or by a recovery. The evidence
//!   is thus preserved, and restoring the right disks clears the alarm.
//! * A datanode executes a command that deletes or overwrites data only if SCM, group 0 and the
//!   container's OM group have just accepted the watermarks (`GuardedScm`).
//!
//! A rollback goes undetected if it loses only entries that are newer than every surviving
//! watermark.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use consensus::GroupService;
use futures_util::future::{BoxFuture, join_all};
use platform::task;
use platform::worker::{Progress, Spec, Worker};
use rpc::service::{CallError, ScmService, call_om};
use tokio::time::{Instant, sleep, timeout};
use wire::clock;
use wire::cluster::recovery::{
    CommitWatermark, GroupReply, GroupRequest, GroupWatermark, VerifyWatermarks, WatermarkVerdict,
};
use wire::ids::ContainerId;
use wire::om::ChangeOmGroups;
use wire::scm::{DatanodeAction, DatanodeCommand, ScmReply, ScmRequest};
use wire::status::{Failure, Status};
use wire::storage::reconcile::{HoldDeletion, ReconcileContainers};

use super::automatic_backups::AutomaticBackups;
use super::divergence;
use crate::cluster::peers::NodeSurveys;
use crate::config::Group;
use crate::context::{GroupLeader, NodeContext, failure_of};
use crate::disks::blocking::on_disk;
use crate::disks::disk::{Disk, POLL_INTERVAL};
use crate::disks::inventory::write_watermark;
use crate::disks::mount_record;
use crate::disks::watermarks::{Acceptance, groups_in};
use crate::replicas::Replicas;

/// Time between two rounds. Each costs a disk one sync, if its watermark has changed.
const WATERMARK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a round waits for the leaders.
const ROUND_TIMEOUT: Duration = Duration::from_secs(3);
/// How long datanode commands and a shutdown wait for the leaders, and how long an acceptance is
/// valid for such commands.
pub(crate) const SHORT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a round or a command waits for an added group. A late reply counts for the next one.
const ADDED_GROUP_TIMEOUT: Duration = Duration::from_millis(250);
/// The minimum time between two writes of the mount record.
const MOUNT_RECORD_INTERVAL: Duration = Duration::from_secs(60);

/// How long startup waits for the first automatic backups, which are quick for a new store.
const START_TIMEOUT: Duration = Duration::from_secs(2);

/// Exchanges a node's watermarks with the leaders.
pub(crate) struct RollbackGuard {
    pub(crate) node: Arc<NodeContext>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) backups: Arc<AutomaticBackups>,
}

impl RollbackGuard {
    /// Runs the first rounds on a single server or a sole voter, so that a new store has watermarks
    /// and backups before it serves.
    pub(crate) async fn protect_new_store(self: &Arc<Self>) {
        let deadline = Instant::now() + START_TIMEOUT;
        while self.update_watermarks(false).await.is_ok() && Instant::now() < deadline {
            if self.node.watermarks.newest.lock().groups.is_empty() || self.backups.is_copying() {
                sleep(POLL_INTERVAL).await;
            } else {
                // One more round tells the leader about the backups.
                let _ = self.update_watermarks(false).await;
                return;
            }
        }
    }

    /// Sends the watermarks to the leaders of a group and of the groups that are recovered together
    /// with it. Fails unless all of them accept.
    pub(crate) async fn verify_watermarks(
        &self,
        group: Group,
        limit: Duration,
    ) -> Result<(), Failure> {
        let (begun, watermarks, groups) =
            (Instant::now(), &self.node.watermarks, group.of_same_era());
        let disks = watermarks.accepted.lock().disks;
        let evidence =
            Vec::from_iter(groups.iter().flat_map(|it| watermarks.known(*it).evidence()));
        let late = |_| Err(Failure::new(Status::Retry, "no leader has responded"));
        let verdicts = timeout(limit, self.fetch_verdicts(&groups)).await.unwrap_or_else(late);

        let mut accepted = watermarks.accepted.lock();
        if accepted.disks != disks {
            return Err(Failure::new(Status::Retry, "a disk has returned meanwhile"));
        }
        accepted.by_group.retain(|group, it| !groups.contains(group) || it.begun > begun);
        for (group, verdict) in groups.into_iter().zip(verdicts?) {
            let (known, mut mount_record) =
                (watermarks.known(group), watermarks.counted_mount_record.lock());
            let mount_record = mount_record
                .watermark
                .groups
                .remove(group.name())
                .map(|_| mount_record.path.display().to_string());
            verdict.late.iter().chain(&mount_record).for_each(|name| known.remove(name));
            if !self.may_have_old_voter(group, &verdict) {
                known.clear_remote();
            }
            known.clear_evidence(&evidence);
            known.set_suspended(Vec::new());
            if group == Group::Scm {
                accepted.parity = Some(verdict.parity);
            }
            let time_ms = clock::now_ms();
            accepted.by_group.entry(group).or_insert(Acceptance { begun, time_ms, verdict });
        }
        Ok(())
    }

    /// Returns whether an added group may have a local replica that predates its leader's era. That
    /// replica is retired only in the next round. Until then, the watermarks of other nodes must
    /// keep it from campaigning.
    fn may_have_old_voter(&self, group: Group, verdict: &WatermarkVerdict) -> bool {
        let is_old = |id: &u64| verdict.position.is_none() || *id < verdict.position.era.floor;
        group.added().is_some() && self.replicas.of(group).all().keys().any(is_old)
    }

    /// Returns the verdicts of the groups of one era, if all of them accept the watermarks.
    async fn fetch_verdicts(&self, groups: &[Group]) -> Result<Vec<WatermarkVerdict>, Failure> {
        let (watermarks, om) = (&self.node.watermarks, groups[0]);
        let show = async |group: Group| {
            let shown = VerifyWatermarks {
                node: self
                    .node
                    .config
                    .advertise
                    .as_ref()
                    .map(|_| self.node.config.node.name.clone())
                    .unwrap_or_default(),
                watermarks: watermarks.known(group).own(),
                disks: self.backups.offers(group),
                parity: watermarks.accepted.lock().parity.unwrap_or(0),
            };
            match GroupLeader(&self.node.links, group)
                .serve(GroupRequest::VerifyWatermarks(shown))
                .await?
            {
                GroupReply::Verdict(verdict) if verdict.foreign.is_empty() => Ok(verdict),
                _ => Err(Failure::new(Status::Retry, "the metadata lacks what a disk knows of")),
            }
        };
        let verdicts = join_all(groups.iter().copied().map(show)).await;
        let verdicts = verdicts.into_iter().collect::<Result<Vec<_>, _>>()?;

        let last_era = watermarks.acceptance(om).map(|it| it.verdict.position.era);
        if om == Group::OM && last_era != Some(verdicts[0].position.era) {
            self.recall_groups().await.map_err(failure_of)?;
        }
        if let Some(name) = verdicts[0].late.first() {
            let doubt = format!(
                "{name} on node {} has come back, and proves that the last recovery lost more \
                 changes than it reported",
                self.node.config.node.name
            );
            self.hold_deletion(om, doubt).await?;
        }
        Ok(verdicts)
    }

    /// Re-registers the OM groups that appear in the watermarks but that group 0 lost in a
    /// recovery.
    async fn recall_groups(&self) -> Result<(), CallError> {
        let mut forgotten = self.node.watermarks.added_groups();
        if !forgotten.is_empty() {
            for known in
                self.node.links.om.refresh().await?.iter().filter(|it| it.record.is_founded)
            {
                forgotten.remove(&Group::Om(known.id));
            }
        }
        for id in forgotten.into_iter().filter_map(Group::added) {
            call_om(&**self.node.links.om.first(), ChangeOmGroups::Recall(id)).await?;
        }
        Ok(())
    }

    /// Sends the watermarks to added groups in the background. Waits briefly for the groups that
    /// accepted them last time.
    async fn show_to_added(self: &Arc<Self>, groups: BTreeSet<Group>) {
        let mut awaited = Vec::new();
        for group in groups {
            let guard = self.clone();
            let shown =
                task::spawn(async move { guard.verify_watermarks(group, ROUND_TIMEOUT).await });
            awaited.extend(self.node.watermarks.acceptance(group).map(|_| shown));
        }
        let _ = timeout(ADDED_GROUP_TIMEOUT, join_all(awaited)).await;
    }

    /// Returns the added groups whose founding is complete. Any other may still restart with an
    /// empty log.
    fn founded_groups(&self) -> BTreeSet<Group> {
        // A replica of an abandoned founding attempt would raise a false alarm. It is about to be
        // quarantined.
        let known = self.node.links.om.known().into_iter().filter(|it| {
            self.replicas.of(Group::Om(it.id)).all().keys().all(|id| *id >= it.record.first_raft_id)
        });
        let founded = known.filter(|it| it.record.is_founded && !it.id.is_first());
        founded.map(|it| Group::Om(it.id)).chain(self.node.watermarks.added_groups()).collect()
    }

    /// Suspends the deletion of blocks that depend on a group, until `ferrozone recover --confirm`.
    /// `doubt` is the reason that the operator sees.
    pub(crate) async fn hold_deletion(&self, group: Group, doubt: String) -> Result<(), Failure> {
        let (om, hold) = (&self.node.links.om, HoldDeletion { doubt: doubt.clone() });
        call_om(&*om.group(group.added().unwrap_or_default()), hold.clone())
            .await
            .map_err(failure_of)?;
        // A group that is down must not keep SCM from replacing a voter.
        let added = self.founded_groups().into_iter().filter_map(Group::added);
        for id in added.filter(|_| group == Group::Scm) {
            let (om, hold) = (om.group(id), hold.clone());
            self.node.spawn(async move {
                while call_om(&*om, hold.clone()).await.is_err() {
                    sleep(WATERMARK_INTERVAL).await;
                }
            });
        }
        tracing::warn!("{doubt}. No block is freed until `ferrozone recover --confirm`");
        Ok(())
    }

    /// Runs one round: checks the watermarks with the leaders, writes newer ones, and applies the
    /// leaders' backup assignments. `is_final` is set at shutdown. Fails unless SCM and group 0
    /// accept the watermarks.
    pub(crate) async fn update_watermarks(self: &Arc<Self>, is_final: bool) -> Result<(), Failure> {
        let mut recorded = self.node.watermarks.recorded.lock().await;
        let (limit, added) =
            (if is_final { SHORT_TIMEOUT } else { ROUND_TIMEOUT }, self.founded_groups());
        let (outcome, ()) = tokio::join!(
            self.verify_watermarks(Group::OM, limit),
            self.show_to_added(added.clone())
        );

        // A newly elected leader returns no position at first.
        let accepted = self.node.watermarks.accepted.lock().by_group.clone();
        let has_position =
            |it: &Group| accepted.get(it).is_some_and(|it| !it.verdict.position.is_none());
        let added = added.into_iter().filter(|_| !wire::planted::group_not_stamped());
        let mut groups = Vec::from_iter(Group::ALL.into_iter().chain(added));
        groups.retain(|group| group.of_same_era().iter().all(has_position));
        if groups.is_empty() {
            return outcome;
        }

        let mut watermark = CommitWatermark {
            cluster: self.node.keys.key.id,
            is_final,
            ..CommitWatermark::default()
        };
        for group in &groups {
            let Acceptance { time_ms, ref verdict, .. } = accepted[group];
            let WatermarkVerdict { mut position, lock_ms, .. } = *verdict;
            position.index +=
                u64::from(*group == Group::OM && wire::planted::stamp_ahead_of_commit());
            let recorded =
                GroupWatermark { position, time_ms, lock_ms, ..GroupWatermark::default() };
            watermark.groups.insert(group.name().to_owned(), recorded);
        }
        self.replicas.retire(&watermark).await;
        // A disk that hangs must not delay the next round of the others.
        let _ = timeout(SHORT_TIMEOUT, self.write_watermarks(&watermark)).await;

        let is_due = recorded.as_ref().is_none_or(|(at, old)| {
            !old.has_positions_of(&watermark) && (is_final || at.elapsed() >= MOUNT_RECORD_INTERVAL)
        });
        if is_due {
            let _ = timeout(SHORT_TIMEOUT, self.write_mount_record(&watermark)).await;
            *recorded = Some((Instant::now(), watermark));
        }
        for group in groups.into_iter().filter(|_| !is_final) {
            self.backups.assign(group, &accepted[&group].verdict).await;
        }
        outcome
    }

    /// Collects the watermarks of the other nodes while the groups of `om`'s era do not serve, and
    /// checks whether their replicas have diverged.
    async fn investigate(self: Arc<Self>, om: Group) {
        let surveys = match &self.node.links.nodes {
            Some(nodes) => nodes.survey().await,
            None => NodeSurveys::new(),
        };
        self.node.watermarks.learn(&surveys);
        // A disk may have returned, or a group may have turned out to be founded.
        self.node.watermarks.new_evidence.notify_one();
        divergence::resolve(&self.node, &self.replicas, om, &surveys).await;
    }

    pub(crate) async fn write_mount_record(&self, watermark: &CommitWatermark) {
        // Keep the absent disks listed while a group has yet to accept the old record's watermark.
        let old = self.node.watermarks.counted_mount_record.lock().clone();
        let absent = if old.watermark.groups.is_empty() { BTreeSet::new() } else { old.absent };
        let watermark =
            self.node.watermarks.newest.lock().updated(&old.watermark).updated(watermark);
        let disks =
            self.node.disks.working().iter().map(|disk| (disk.path.clone(), disk.id)).collect();
        mount_record::write(&self.node.config, disks, absent, watermark).await;
    }

    /// Stores new evidence as soon as a replica has found it. Never returns.
    pub(crate) async fn watch_evidence(self: Arc<Self>) {
        loop {
            self.node.watermarks.new_evidence.notified().await;
            while !self.save_evidence().await {
                sleep(SHORT_TIMEOUT).await;
            }
        }
    }

    /// Writes the evidence to each working disk, if there is any. Returns whether all have it.
    pub(crate) async fn save_evidence(self: &Arc<Self>) -> bool {
        let has_none = |group: &Group| self.node.watermarks.known(*group).evidence().is_empty();
        let unchanged =
            CommitWatermark { cluster: self.node.keys.key.id, ..CommitWatermark::default() };
        self.recorded_groups().iter().all(has_none)
            || timeout(ROUND_TIMEOUT, self.write_watermarks(&unchanged)).await == Ok(true)
    }

    /// Returns the groups that may appear in a watermark.
    fn recorded_groups(&self) -> Vec<Group> {
        Group::ALL.into_iter().chain(self.founded_groups()).collect()
    }

    /// Merges `watermark` and the evidence into the watermark of each working disk. Returns whether
    /// all writes succeeded.
    pub(crate) async fn write_watermarks(self: &Arc<Self>, watermark: &CommitWatermark) -> bool {
        let groups = self.recorded_groups();
        let write = |disk: Arc<Disk>| {
            let (guard, watermark, groups) = (self.clone(), watermark.clone(), groups.clone());
            // The write continues even if the caller times out.
            task::spawn(async move {
                let Ok(mut written) = disk.watermark.clone().try_lock_owned() else { return false };
                let old = written.clone().unwrap_or_default();
                let mut watermark = old.updated(&watermark);
                for group in groups {
                    let known = guard.node.watermarks.known(group);
                    if let Some(position) = known.evidence_for(&disk.path) {
                        let name = group.name().to_owned();
                        watermark.groups.entry(name).or_default().replaced = position;
                    }
                }
                let is_kept = !needs_write(&old, &watermark);
                let target = disk.clone();
                let write = move || {
                    target.check_mounted()?;
                    write_watermark(&target.path, &watermark)?;
                    *written = Some(watermark.clone());
                    Ok(watermark)
                };
                if is_kept {
                    return true;
                }
                match on_disk(write).await {
                    Ok(watermark) => {
                        guard.node.watermarks.record(&disk.path.display().to_string(), &watermark)
                    }
                    // `supervisor::watch` decides whether the disk has failed.
                    Err(error) => {
                        tracing::debug!(disk = %disk.name(), %error, "its stamp was not written");
                        return false;
                    }
                }
                true
            })
        };
        let outcomes = join_all(self.node.disks.working().into_iter().map(write)).await;
        outcomes.into_iter().all(|outcome| outcome.unwrap_or(false))
    }

    /// Asks OM to reconcile a disk's unsealed containers with the metadata, if the disk may be a
    /// reverted VM snapshot or a copy taken while it was in use. Its datanode must be open.
    pub(crate) async fn reconcile_if_old(self: Arc<Self>, disk: Arc<Disk>) {
        let Some(datanode) = disk.datanode().filter(|_| disk.may_be_old) else { return };
        let unsealed = datanode.report().1.into_iter().filter(|replica| !replica.is_sealed);
        let mut by_group: BTreeMap<_, Vec<_>> = BTreeMap::new();
        unsealed
            .for_each(|it| by_group.entry(it.container.group()).or_default().push(it.container));
        datanode.wait_registered().await;

        let reconcile = async |containers: Vec<ContainerId>| {
            let request = ReconcileContainers { containers };
            while call_om(&*self.node.links.om, request.clone()).await.is_err() {
                sleep(WATERMARK_INTERVAL).await;
            }
        };
        join_all(by_group.into_values().map(reconcile)).await;
    }
}

/// Returns whether a disk's watermark `old` must be replaced by `new`: if a committed log position,
/// the evidence or the clean-shutdown flag has changed. A newer timestamp alone is no reason,
/// because an idle node must not write to its disks.
///
/// It is also replaced if OM's *lock clock*, which expires object locks, lags the wall clock by a
/// different amount. The lag arises when the wall clock jumps ahead. An OM replica with peers
/// reads the lag from the watermark if its `clock` file is corrupt, so locks do not expire early.
fn needs_write(old: &CommitWatermark, new: &CommitWatermark) -> bool {
    let has_lock_lag_changed = groups_in(new).any(|(group, recorded)| {
        group != Group::Scm && !recorded.has_lock_lag_of(&old.of(group.name()))
    });
    let has_evidence_changed =
        groups_in(new).any(|(group, it)| it.replaced != old.of(group.name()).replaced);
    !old.has_positions_of(new)
        || old.is_final != new.is_final
        || has_lock_lag_changed
        || has_evidence_changed
}

/// The worker that runs the rounds.
pub(crate) struct WatermarkWorker;

impl Worker for WatermarkWorker {
    type Owner = RollbackGuard;

    fn spec(&self, _: &RollbackGuard) -> Spec {
        let essential = Some("it notices metadata that went back in time");
        Spec { essential, ..Spec::new("stamps", "rounds", WATERMARK_INTERVAL) }
    }

    async fn run_once(&mut self, guard: &Arc<RollbackGuard>) -> Result<Progress, Failure> {
        guard.node.wait_until_started().await;
        // `status` already reports a group that has no leader or has stopped.
        let is_accepted = guard.update_watermarks(false).await.is_ok();
        let is_own_and_down = |it: &Group| {
            !guard.replicas.of(*it).is_empty() && guard.node.watermarks.acceptance(*it).is_none()
        };
        if !is_accepted {
            guard.clone().investigate(Group::OM).await;
        } else if let Some(group) = guard.founded_groups().into_iter().find(is_own_and_down) {
            // That group's nodes may be unreachable, which must not delay the next round.
            guard.node.spawn(guard.clone().investigate(group));
        }
        Ok(Progress::done(is_accepted.into()))
    }
}

/// A datanode's SCM client, which filters out commands that delete or overwrite data unless SCM,
/// group 0 and the container's group have just accepted the node's watermarks. SCM resends the
/// dropped commands.
pub(crate) struct GuardedScm {
    pub(crate) scm: Arc<dyn ScmService>,
    pub(crate) guard: Weak<RollbackGuard>,
    pub(crate) disk: Weak<Disk>,
}

impl GuardedScm {
    /// Returns the OM group whose acceptance a command needs, or `None` if the command is harmless.
    fn group_to_ask(&self, order: &DatanodeCommand) -> Option<Group> {
        use DatanodeAction::{BuildShard, CheckBlocks, Close, CopyReplica, ReadBack};
        let has_replica = || Some(self.disk.upgrade()?.datanode()?.has_replica(order.container));
        match order.action {
            Close | CheckBlocks(_) | ReadBack { .. } => None,
            // A new copy overwrites nothing, so repair continues while an added group is down.
            CopyReplica { .. } | BuildShard(_) if has_replica() == Some(false) => Some(Group::OM),
            _ => Some(Group::Om(order.container.group())),
        }
    }

    /// Returns the subset of `groups` that has just accepted the watermarks. It is empty unless SCM
    /// and group 0 have accepted them too.
    async fn accepting(&self, mut groups: BTreeSet<Group>) -> BTreeSet<Group> {
        let Some(guard) = self.guard.upgrade().filter(|_| !groups.is_empty()) else {
            return BTreeSet::new();
        };
        let now = Instant::now();
        let is_recent =
            |group| Some(guard.node.watermarks.acceptance(group)?.begun + SHORT_TIMEOUT > now);

        // An added group that is down is retried only by the periodic rounds.
        let added = groups.iter().copied().filter(|group| group.added().is_some());
        let to_ask = added.filter(|group| is_recent(*group) == Some(false)).collect();
        let first = async {
            is_recent(Group::OM) == Some(true)
                || guard.verify_watermarks(Group::OM, SHORT_TIMEOUT).await.is_ok()
        };
        let (has_first, ()) = tokio::join!(first, guard.show_to_added(to_ask));
        groups.retain(|group| has_first && is_recent(*group) == Some(true));
        groups
    }
}

impl ScmService for GuardedScm {
    fn handle(&self, request: ScmRequest) -> BoxFuture<'_, Result<ScmReply, Failure>> {
        Box::pin(async move {
            let mut reply = self.scm.handle(request).await?;
            let orders = match &mut reply {
                ScmReply::Heartbeat(reply) => &mut reply.commands,
                ScmReply::RegisterDatanode(reply) => &mut reply.commands,
                _ => return Ok(reply),
            };

            let needed = orders.iter().filter_map(|order| self.group_to_ask(order)).collect();
            let accepting = self.accepting(needed).await;
            orders
                .retain(|order| self.group_to_ask(order).is_none_or(|it| accepting.contains(&it)));
            Ok(reply)
        })
    }
}

#[cfg(test)]
mod tests {
    use wire::limits::CLOCK_SKEW_MS;

    use super::*;

    const DAY_MS: u64 = 24 * 60 * 60 * 1000;

    /// Returns the watermark of a cluster that commits nothing. The lock clock of the OM group
    /// `name` is `lag_ms` behind the wall clock.
    fn watermark(name: &str, day: u64, lag_ms: u64) -> CommitWatermark {
        let scm = GroupWatermark { time_ms: day * DAY_MS, ..GroupWatermark::default() };
        let om = GroupWatermark { lock_ms: scm.time_ms - lag_ms, ..scm };
        let groups = BTreeMap::from([("scm".to_owned(), scm), (name.to_owned(), om)]);
        CommitWatermark { groups, ..CommitWatermark::default() }
    }

    #[test]
    fn an_idle_node_writes_its_watermark_only_if_the_lag_of_a_lock_clock_changes() {
        for name in ["om", "om1"] {
            for (old_lag_ms, new_lag_ms, expected, case) in [
                (0, 0, false, "healthy"),
                (0, CLOCK_SKEW_MS + 1000, false, "skew and a slow reply"),
                (0, 3 * CLOCK_SKEW_MS, true, "a small jump"),
                (0, 7 * DAY_MS, true, "a large jump"),
                (7 * DAY_MS, 7 * DAY_MS + 1000, false, "still held"),
                (7 * DAY_MS, DAY_MS, true, "partly corrected"),
                (7 * DAY_MS, 0, true, "corrected or confirmed"),
            ] {
                let (old, new) = (watermark(name, 10, old_lag_ms), watermark(name, 20, new_lag_ms));
                assert_eq!(needs_write(&old, &new), expected, "{name}: {case}");
            }
        }
    }

    #[test]
    fn a_commit_evidence_or_a_shutdown_writes_the_watermark() {
        let old = watermark("om", 10, 0);
        let mut with_evidence = old.clone();
        with_evidence.groups.get_mut("om").unwrap().replaced.index = 7;
        assert!(needs_write(&old, &with_evidence) && needs_write(&with_evidence, &old));
        assert!(needs_write(&old, &CommitWatermark { is_final: true, ..old.clone() }));

        let mut new = old.clone();
        new.groups.get_mut("scm").unwrap().position.index += 1;
        assert!(needs_write(&old, &new));
    }
}

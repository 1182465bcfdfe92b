//! Keeps the stamps of a node's disks, by which metadata that went back in time is noticed.
//!
//! ```text
//!  every two seconds: show all stamps to both leaders --> both have them: write newer ones
//!                                                     --> otherwise: ask the other nodes
//! ```
//!
//! Invariants:
//! * A stamp names only committed entries, so a crash never leaves it ahead.
//! * A stamp is replaced only when both leaders have accepted it. So putting the right disks back
//!   ends an alarm.
//! * A datanode obeys an order that removes or overwrites data only then, too.
//!
//! Not here: the file (`holdings`), what replicas and leaders do about stamps (`consensus`).

use std::collections::BTreeMap;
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
use wire::clock;
use wire::reconcile::{HoldDeletion, ReconcileContainers};
use wire::recovery::{GroupReply, GroupRequest, ShowStamps, Stamp, StampVerdict};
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
/// The minimum time between two writes of the note.
const NOTE_INTERVAL: Duration = Duration::from_secs(60);

/// What a node knows about how far the metadata has come.
#[derive(Default)]
pub(super) struct NodeStamps {
    /// By group. The replicas share them.
    pub(super) known: [Arc<KnownStamps>; 2],
    /// The newest stamp of the node's disks.
    pub(super) newest: Mutex<Stamp>,
    /// When the last round began that both leaders accepted, and the parity that SCM named.
    accepted: Mutex<Option<(Instant, u32)>>,
    /// The name under which the note counts as a stamp, until the leaders have accepted it.
    note_name: Mutex<Option<String>>,
    /// When the note was written last, and with which stamp. Locked for a whole round.
    pub(super) noted: tokio::sync::Mutex<Option<(Instant, Stamp)>>,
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

        let of_disks = disks.iter().filter_map(|(path, it)| Some((path.clone(), it.stamp?)));
        let mixed = recovered_apart(&of_disks.collect(), note).filter(|_| !config.is_cluster());
        if let Some(names) = mixed {
            bail!(
                "a recovery was run on {names}, but not on the other disks, and nothing was \
                 changed. If that was a trial on a copy, take the copy out. Otherwise run: {}",
                recover_command(config)
            );
        }

        // A store that was restored whole is older than its note, and lacks no disk.
        let is_empty = stamps.known.iter().all(|known| known.own().is_empty());
        match note.filter(|_| !is_empty) {
            Some(note) if note.misses_disk => {
                let name = note.path.display().to_string();
                for (known, position) in stamps.known.iter().zip(note.stamp.positions) {
                    known.set(&name, position);
                }
                *stamps.note_name.lock() = Some(name);
            }
            Some(note)
                if note.stamp.positions[0].rank() > stamps.newest.lock().positions[0].rank() =>
            {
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

    /// Notes how far the stamp, the replicas and the backups of a disk have come.
    pub(super) fn record_holdings(&self, path: &Path, holdings: &Holdings) {
        holdings.stamp.inspect(|stamp| self.record(&path.display().to_string(), stamp));
        for replica in &holdings.replicas {
            let dir = replica_dir(path, replica.group, replica.number).display().to_string();
            let position = replica.summary.map(|it| it.applied.position).unwrap_or_default();
            self.known[replica.group.index()].set(&dir, position);
        }
        for (backup, known) in holdings.backups.iter().zip(&self.known) {
            backup.as_ref().inspect(|it| known.set(&it.io.name(), it.end.unwrap_or_default()));
        }
    }

    /// Notes that a directory has this stamp.
    fn record(&self, name: &str, stamp: &Stamp) {
        for (known, position) in self.known.iter().zip(stamp.positions) {
            known.set(name, position);
        }
        let mut newest = self.newest.lock();
        if stamp.positions[0].rank() >= newest.positions[0].rank() {
            *newest = *stamp;
        }
    }

    /// Returns the floor of the newest era that the disks know.
    pub(super) fn era_floor(&self) -> u64 {
        self.newest.lock().positions[0].era.floor
    }

    /// Returns whether both leaders have accepted the stamps since the start.
    pub(super) fn were_accepted(&self) -> bool {
        self.accepted.lock().is_some()
    }
}

/// Returns the disks of the newest era, if the others seem to have gone on without them.
pub(super) fn recovered_apart(
    stamps: &BTreeMap<PathBuf, Stamp>,
    note: Option<&FoundNote>,
) -> Option<String> {
    let floor_of = |stamp: &Stamp| stamp.positions[0].era.floor;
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
            Group::Om => call_om(&*self.0.om, request).await.map_err(failure_of),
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
    /// Shows the stamps to both leaders, and returns their verdicts if both have accepted them.
    pub(super) async fn show_stamps(&self, limit: Duration) -> Result<[StampVerdict; 2], Failure> {
        let (begun, stamps) = (Instant::now(), &self.stamps);
        let show = async |group: Group| {
            let shown = ShowStamps {
                node: if self.config.is_cluster() {
                    self.config.node.name.clone()
                } else {
                    String::new()
                },
                stamps: stamps.known[group.index()].own(),
                disks: self.backup_offers(group),
                parity: stamps.accepted.lock().map_or(0, |(_, parity)| parity),
            };
            match GroupLeader(&self.links, group).serve(GroupRequest::ShowStamps(shown)).await? {
                GroupReply::Verdict(verdict) if verdict.foreign.is_empty() => Ok(verdict),
                _ => Err(Failure::new(Status::Retry, "the metadata lacks what a disk knows of")),
            }
        };
        let round = async {
            let (om, scm) = tokio::join!(show(Group::Om), show(Group::Scm));
            let verdicts = [om?, scm?];
            if let Some(name) = verdicts[0].late.first() {
                let doubt = format!(
                    "{name} on node {} has come back, and proves that the last recovery lost more \
                     changes than it reported",
                    self.config.node.name
                );
                self.hold_deletion(doubt).await?;
            }
            Ok::<_, Failure>(verdicts)
        };
        let late = |_| Failure::new(Status::Retry, "no leader has answered");
        let verdicts = timeout(limit, round).await.map_err(late)??;

        for (known, verdict) in stamps.known.iter().zip(&verdicts) {
            let note = stamps.note_name.lock().clone();
            verdict.late.iter().chain(&note).for_each(|name| known.remove(name));
            known.set_remote(Vec::new());
        }
        *stamps.accepted.lock() = Some((begun, verdicts[1].parity));
        Ok(verdicts)
    }

    /// Stops the deletion of blocks until an operator confirms the metadata.
    pub(super) async fn hold_deletion(&self, doubt: String) -> Result<(), Failure> {
        call_om(&*self.links.om, HoldDeletion { doubt: doubt.clone() })
            .await
            .map_err(failure_of)?;
        tracing::warn!("{doubt}. No block is freed until `ferrozone recover --confirm`");
        Ok(())
    }

    /// Takes a round: shows the stamps, writes newer ones, and keeps the backups that the leaders
    /// ask for. `is_final` is set at a shutdown.
    pub(super) async fn keep_stamps(self: &Arc<Self>, is_final: bool) -> Result<(), Failure> {
        let mut noted = self.stamps.noted.lock().await;
        let verdicts =
            self.show_stamps(if is_final { SHORT_TIMEOUT } else { ROUND_TIMEOUT }).await?;
        let mut positions = [verdicts[0].position, verdicts[1].position];
        positions[0].index += u64::from(wire::planted::stamp_ahead_of_commit());
        if positions.iter().any(|position| position.is_none()) {
            return Ok(());
        }

        let (cluster, lock_ms) = (self.cluster.id, verdicts[0].lock_ms);
        let time_ms = clock::now_ms();
        let stamp = Stamp { cluster, positions, time_ms, lock_ms, is_final, ..Stamp::default() };
        self.retire_replicas(positions[0].era.floor).await;
        // A disk that hangs must not delay the next round of the others.
        let _ = timeout(SHORT_TIMEOUT, self.write_stamps(stamp)).await;

        let is_due = noted.is_none_or(|(at, old)| {
            old.positions != positions && (is_final || at.elapsed() >= NOTE_INTERVAL)
        });
        if is_due {
            let _ = timeout(SHORT_TIMEOUT, self.write_note(stamp)).await;
            *noted = Some((Instant::now(), stamp));
        }
        if !is_final {
            self.assign_backups(&verdicts).await;
        }
        Ok(())
    }

    pub(super) async fn write_note(&self, stamp: Stamp) {
        let disks = self.working_disks().iter().map(|disk| (disk.path.clone(), disk.id)).collect();
        note::write(&self.config, disks, stamp).await;
    }

    /// Writes a stamp to the working disks that have another one. Returns whether all have it.
    pub(super) async fn write_stamps(self: &Arc<Self>, stamp: Stamp) -> bool {
        let write = |disk: Arc<Disk>| {
            let set = self.clone();
            // It goes on if the caller does not wait.
            task::spawn(async move {
                let Ok(mut written) = disk.stamp.clone().try_lock_owned() else { return false };
                let is_kept = written.is_some_and(|old| {
                    (old.positions, old.is_final) == (stamp.positions, stamp.is_final)
                        || old.positions[0].era.floor > stamp.positions[0].era.floor
                });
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
                    *written = Some(stamp);
                    Ok(())
                };
                if is_kept {
                    return true;
                }
                match on_disk(write).await {
                    Ok(()) => set.stamps.record(&disk.path.display().to_string(), &stamp),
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
        let request = ReconcileContainers { containers: unsealed.map(|it| it.container).collect() };
        datanode.wait_registered().await;
        while !request.containers.is_empty()
            && call_om(&*self.links.om, request.clone()).await.is_err()
        {
            sleep(STAMP_INTERVAL).await;
        }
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
        if let Some(nodes) = set.links.nodes.as_ref().filter(|_| !is_accepted) {
            set.stamps.learn(&nodes.survey().await);
        }
        Ok(Progress::done(is_accepted.into()))
    }
}

/// A datanode's client of SCM. It drops the orders that remove or overwrite data, unless both leaders
/// have just accepted the node's stamps. SCM repeats them.
pub(super) struct GuardedScm {
    pub(super) scm: Arc<dyn ScmService>,
    pub(super) set: Weak<DiskSet>,
    /// Earlier rounds have not shown the stamp of the datanode's disk.
    pub(super) since: Instant,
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

        let is_harmless = |order: &DatanodeCommand| {
            use DatanodeAction::{CheckBlocks, Close, ReadBack};
            matches!(order.action, Close | CheckBlocks(_) | ReadBack { .. })
        };
        let is_accepted = async |set: Arc<DiskSet>| {
            let is_recent = set
                .stamps
                .accepted
                .lock()
                .is_some_and(|(at, _)| at >= self.since && at.elapsed() < SHORT_TIMEOUT);
            is_recent || set.show_stamps(SHORT_TIMEOUT).await.is_ok()
        };
        if !orders.iter().all(is_harmless)
            && !(match self.set.upgrade() {
                Some(set) => is_accepted(set).await,
                None => false,
            })
        {
            orders.retain(is_harmless);
        }
        Ok(reply)
    }
}

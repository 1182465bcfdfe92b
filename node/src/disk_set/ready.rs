//! Waits until a node can serve, or refuses its start and says what to do.
//!
//! Not here: opening the replicas and the datanodes (`disk_set`).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use admin::Readiness;
use anyhow::{Context, bail};
use platform::task;
use tokio::time::{Instant, sleep, timeout};
use wire::group::{GroupInfo, MemberInfo, MemberRole};
use wire::host::HostPort;

use super::disk::Disk;
use super::growth::VOTERS;
use super::voters::{Replica, Voters};
use super::{DiskSet, POLL_INTERVAL, only_copy, recover_command};
use crate::config::Group;

/// How long the start waits for the datanodes. One that recovers longer joins when it is done.
const DATANODES_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the start waits for new voters. After that it waits only for a second one that is being
/// copied. The server then serves with fewer, and says so.
const VOTERS_TIMEOUT: Duration = Duration::from_secs(60);
/// Time between two questions to a leader about a voter that catches up.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(500);

impl DiskSet {
    /// Waits until the node can take writes, and until they survive the loss of a disk if it has
    /// several.
    pub(crate) async fn wait_ready(self: &Arc<Self>, readiness: &Readiness) -> anyhow::Result<()> {
        let mut refusals = self.refusals.1.lock().take().context("the node was started twice")?;
        tokio::select! {
            biased;
            Some(refusal) = refusals.recv() => return Err(refusal),
            ready = self.wait_for_roles(readiness) => ready?,
        }
        refusals.close();
        if let Ok(refusal) = refusals.try_recv() {
            return Err(refusal);
        }

        // Whoever starts three nodes together expects that the first write is on all of them.
        let peers = self.config.joined.as_ref().map_or(0, |node| node.new_peers);
        let is_spread = async |group| {
            let info = self.leader_info(group).await?;
            let voters = info.members.iter().filter(|it| it.role == MemberRole::Voter);
            let count = BTreeSet::from_iter(voters.map(|it| &it.member.address)).len();
            let possible = peers.saturating_sub(self.nodes_without_metadata().await?);
            Some(count >= possible.min(VOTERS))
        };
        for group in self.config.groups().filter(|_| peers > 1) {
            readiness.wait_for("copies of the metadata on the peers");
            let is_pinned = || self.assignment(group).is_some_and(|it| it.is_pinned());
            while !is_pinned() && is_spread(group).await != Some(true) {
                sleep(10 * POLL_INTERVAL).await;
            }
        }

        let is_alone =
            |replica: &Arc<Replica>| replica.info().is_some_and(|it| it.members.len() == 1);
        if !self.config.is_cluster() || self.voters(Group::OM).all().values().any(is_alone) {
            self.protect_new_store().await;
        }

        // Another disk has a copy of what a missing one lacks, unless there is only one.
        if self.config.is_alone() && self.config.data_disk_count() <= 1 {
            let dir = self.config.disks.first().unwrap_or(&self.config.data_dir).clone();
            task::spawn_blocking(move || only_copy::mark_first_start(&dir)).await??;
        }
        Ok(())
    }

    /// Returns whether the store has no other node, and no disk from which objects can be read.
    pub(crate) fn has_lost_all_data_disks(&self) -> bool {
        let is_readable = |disk: &Arc<Disk>| disk.datanode().is_some_and(|it| !it.is_gone());
        self.config.is_alone()
            && self.config.data_disk_count() > 0
            && !self.disks.lock().values().flatten().any(is_readable)
    }

    /// Waits until all working disks serve, and each group that counts on this node has a voter here
    /// with all that was committed when this was called.
    pub(crate) async fn wait_until_caught_up(&self) {
        let Some(own) = self.links.address.as_ref().filter(|_| self.config.is_cluster()) else {
            return;
        };
        let is_recovering = |disk: &Arc<Disk>| !disk.is_for_metadata && !disk.is_registered();
        while self.working_disks().iter().any(is_recovering)
            || self.links.om.refresh().await.is_err()
        {
            sleep(CATCH_UP_INTERVAL).await;
        }

        let is_listed = |group: &Group| {
            let known = self.links.om.known();
            let mut records = known.iter().filter(|it| Some(it.id) == group.added());
            records.any(|it| it.record.members.values().any(|address| address == own))
        };
        let added = Group::possible().filter(is_listed);

        for group in Vec::from_iter(self.config.groups().chain(added)) {
            let mut committed = None;
            loop {
                let info = self.leader_info(group).await;
                if let Some(info) = info.filter(|it| it.leader == Some(it.raft_id))
                    && has_caught_up(&info, own, *committed.get_or_insert(info.commit_index))
                {
                    break;
                }
                sleep(CATCH_UP_INTERVAL).await;
            }
        }
    }

    async fn wait_for_roles(self: &Arc<Self>, readiness: &Readiness) -> anyhow::Result<()> {
        if self.config.has_one_directory() {
            for group in self.config.groups().filter(|_| !self.config.is_cluster()) {
                self.wait_for_leader(self.voters(group)).await?;
            }
            self.has_started.store(true, Ordering::Relaxed);
            readiness.wait_for("the datanode's registration with SCM");
            if let Some(datanode) = self.working_disks().first().and_then(|disk| disk.datanode()) {
                datanode.wait_registered().await;
            }
            return Ok(());
        }
        if self.config.is_cluster() {
            readiness.wait_for("the registration of the datanodes with SCM");
            self.wait_for_datanodes().await;
            return self.wait_for_any_datanode().await;
        }

        for voters in [self.voters(Group::Scm), self.voters(Group::OM)] {
            readiness.wait_for("a majority of the disks with metadata");
            self.wait_for_leader(voters).await?;
        }
        for voters in [self.voters(Group::Scm), self.voters(Group::OM)] {
            // An existing store may have much to copy, so it does not wait for five.
            readiness.wait_for("copies of the metadata on other disks");
            let wanted = || match self.is_new {
                true => self.disk_counts().voters_wanted(0).min(self.working_disks().len()),
                false => {
                    VOTERS.min(self.disk_counts().voters_wanted(0)).min(self.working_disks().len())
                }
            };
            let deadline = Instant::now() + VOTERS_TIMEOUT;
            loop {
                let members = voters.info().await.map(|info| info.members).unwrap_or_default();
                let count = members.iter().filter(|info| info.role == MemberRole::Voter).count();
                // A voter that acknowledges writes alone could take them with it.
                let awaits_second = count == 1 && members.iter().any(is_being_copied);
                if count >= wanted() || (Instant::now() >= deadline && !awaits_second) {
                    break;
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        self.has_started.store(true, Ordering::Relaxed);

        readiness.wait_for("the datanodes");
        self.wait_for_datanodes().await;
        if self.config.data_disk_count() <= 1 {
            return self.wait_for_any_datanode().await;
        }

        let mut list = self.list.lock().await;
        if !std::mem::replace(&mut list.has_several_data_disks, true) {
            self.save_list(&mut list).await;
        }
        Ok(())
    }

    /// Waits until a group of a single server has a leader. Fails if it cannot have one.
    async fn wait_for_leader(&self, voters: &Voters) -> anyhow::Result<()> {
        let mut deadline = Instant::now() + DATANODES_TIMEOUT;
        while timeout(5 * POLL_INTERVAL, voters.wait_for_leader()).await.is_err() {
            let replicas = voters.all();
            let alive: Vec<_> = replicas
                .values()
                .filter(|it| !it.bulkhead.is_stopped())
                .map(|it| it.info())
                .collect();
            let is_late = Instant::now() >= deadline;

            // A learner may turn out to be a voter when its log is applied.
            let is_voter = |info: &GroupInfo| {
                info.members
                    .iter()
                    .any(|it| it.member.raft_id == info.raft_id && it.role == MemberRole::Voter)
            };
            let may_lead = |info: &Option<GroupInfo>| {
                info.as_ref()
                    .is_none_or(|it| it.recovery.conflicts.is_empty() && (!is_late || is_voter(it)))
            };
            let conflicts = alive.iter().flatten().map(|info| &info.recovery.conflicts);
            if let Some(names) = conflicts.filter(|it| !it.is_empty()).min_by_key(|it| it.len())
                && !alive.iter().any(may_lead)
                && !voters.has_leader()
            {
                // The replicas that did not open may have these changes.
                let stopped =
                    stop_reasons(voters).map(|why| format!(" A replica has not opened: {why}."));
                bail!(
                    "the metadata of {} lacks changes that {} knows of, so it is older than it was. \
                     Nothing was served or deleted.{} If a disk or a directory is absent, or was set \
                     back to a copy or a snapshot, put the right one there and start again. \
                     Otherwise run: {}",
                    voters.group.name(),
                    names.join(", "),
                    String::from_iter(stopped.take(1)),
                    recover_command(&self.config)
                );
            }
            if is_late || alive.is_empty() {
                self.refuse_without_majority(voters).await?;
                deadline = Instant::now() + DATANODES_TIMEOUT;
            }
        }
        Ok(())
    }

    pub(super) async fn wait_until_started(&self) {
        while !self.has_started.load(Ordering::Relaxed) {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits a moment for all datanodes, and then lets SCM open containers.
    async fn wait_for_datanodes(&self) {
        let is_awaited = |disk: &Arc<Disk>| !disk.is_for_metadata && !disk.is_registered();
        let deadline = Instant::now() + DATANODES_TIMEOUT;
        while self.working_disks().iter().any(is_awaited) && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        self.voters(Group::Scm).grants_leases.send_replace(true);
    }

    /// Waits until a datanode has registered, as long as a data disk works. Without one, a single
    /// server fails, and a node of a cluster serves from the others.
    async fn wait_for_any_datanode(&self) -> anyhow::Result<()> {
        loop {
            let disks = self.working_disks();
            if disks.iter().any(|disk| disk.is_registered()) {
                return Ok(());
            }
            if disks.iter().all(|disk| disk.is_for_metadata) {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }

        if !self.config.is_cluster() && self.config.data_disk_count() > 0 {
            bail!("the disk with the objects cannot be used. {}", self.unused_text().join("; "));
        }
        Ok(())
    }

    /// Returns a line for each directory that is not in use, with the reason.
    fn unused_text(&self) -> Vec<String> {
        self.status().unused.iter().map(|disk| format!("{}: {}", disk.path, disk.why)).collect()
    }

    /// Fails if a group has no leader because too few of its voters are here.
    async fn refuse_without_majority(&self, voters: &Voters) -> anyhow::Result<()> {
        let replicas = voters.all();
        let is_alive = |id: &u64| replicas.get(id).is_some_and(|it| !it.bulkhead.is_stopped());
        let infos = replicas.values().filter_map(|replica| replica.info());
        let newest = infos.max_by_key(|info| (info.recovery.log_last_term, info.log_last_index));
        let members = newest.map(|info| info.members).unwrap_or_default();
        let all: Vec<u64> = members
            .iter()
            .filter(|it| it.role == MemberRole::Voter)
            .map(|it| it.member.raft_id)
            .collect();
        let is_opening = replicas.values().any(|it| !it.is_running() && !it.bulkhead.is_stopped());
        let alive = all.iter().filter(|id| is_alive(id)).count();
        if 2 * alive > all.len() || (is_opening && all.is_empty()) {
            return Ok(());
        }

        let stopped = stop_reasons(voters);
        let unused = self.unused_text().into_iter();
        let advice = match self.list.lock().await.paths.len() {
            2 if alive > 0 && !self.config.has_one_voter() => {
                "Mount the other disk. If it is lost, nothing else is: put an empty directory in its \
                 place, run `ferrozone disk replace DIR`, and start again".to_owned()
            }
            _ => format!("Mount and name the others. If they are lost, run: {}", recover_command(&self.config)),
        };
        bail!(
            "too few of the disks with the metadata of {} can be used. {}. {advice}",
            voters.group.name(),
            unused.chain(stopped).collect::<Vec<_>>().join("; ")
        )
    }

    /// Restarts the process if a group has lost its majority, because only a start tries the disks
    /// again.
    pub(super) async fn restart_without_majority(&self, voters: &Voters) {
        if self.has_started.load(Ordering::Relaxed)
            && !self.config.is_cluster()
            && let Err(error) = self.refuse_without_majority(voters).await
        {
            tracing::error!(%error, "the server restarts");
            platform::abort::restart(&error.to_string());
        }
    }
}

/// Returns whether a leader has no member at an address, or a voter there that has the entry `index`.
/// A node that lost its disk has a silent member until a new one has taken its place.
fn has_caught_up(leader: &GroupInfo, address: &HostPort, index: u64) -> bool {
    let mut own = leader.members.iter().filter(|it| it.member.address == *address).peekable();
    own.peek().is_none()
        || own.any(|it| {
            it.role == MemberRole::Voter
                && it.is_active == Some(true)
                && it.match_index.is_some_and(|matched| matched >= index)
        })
}

/// Returns a line for each replica that has stopped, with the reason.
fn stop_reasons(voters: &Voters) -> impl Iterator<Item = String> + use<> {
    let line =
        |it: Arc<Replica>| Some(format!("{}: {}", it.disk.name(), it.bulkhead.stop_reason()?));
    voters.all().into_values().filter_map(line)
}

/// Returns whether a member is on its way to becoming a voter.
fn is_being_copied(info: &MemberInfo) -> bool {
    info.role != MemberRole::Voter
        && info.is_active == Some(true)
        && info.snapshot_failure.is_none()
}

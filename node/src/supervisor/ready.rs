//! Waits until a node can serve, or fails its startup with advice for the operator.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use admin::Readiness;
use anyhow::{Context, bail};
use platform::task;
use tokio::time::{Instant, sleep, timeout};
use wire::cluster::group::{GroupInfo, MemberInfo, MemberRole};
use wire::host::HostPort;

use super::Supervisor;
use crate::cluster::address_refresh::voters_of;
use crate::cluster::peers::NodeSurveys;
use crate::config::Group;
use crate::disks::disk::{Disk, POLL_INTERVAL};
use crate::disks::only_copy;
use crate::recovery::divergence::{self, Resolution};
use crate::replicas::group::Replica;
use crate::voters::VOTERS;

/// How long startup waits for the datanodes. One whose recovery takes longer registers later.
const DATANODES_TIMEOUT: Duration = Duration::from_secs(15);
/// How long startup waits for new voters. After that it waits only for a second voter that is still
/// copying the state. The server then serves with fewer voters, and reports that.
const VOTERS_TIMEOUT: Duration = Duration::from_secs(60);
/// How often the leader is polled while a voter catches up.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(500);
/// How often startup checks for diverged replicas while a group has no leader.
const DIVERGENCE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a start that is about to fail waits for the other group of an era to stop or to settle.
const DIVERGENCE_TIMEOUT: Duration = Duration::from_secs(15);

impl Supervisor {
    /// Waits until the node can accept writes and, if it has several disks, can survive losing one.
    pub(crate) async fn wait_ready(self: &Arc<Self>, readiness: &Readiness) -> anyhow::Result<()> {
        let mut refusals =
            self.replicas.refusals.1.lock().take().context("the node was started twice")?;
        tokio::select! {
            biased;
            Some(refusal) = refusals.recv() => return Err(refusal),
            ready = self.wait_for_roles(readiness) => ready?,
        }
        refusals.close();
        if let Ok(refusal) = refusals.try_recv() {
            return Err(refusal);
        }

        self.wait_for_new_peers(readiness).await;

        let is_sole_voter =
            |replica: &Arc<Replica>| replica.info().is_some_and(|it| it.members.len() == 1);
        if self.node.identity.is_alone()
            || self.replicas.of(Group::OM).all().values().any(is_sole_voter)
        {
            self.guard.protect_new_store().await;
        }

        // The marker is needed only if no other disk has a copy of the objects.
        if self.node.has_only_copy() {
            let dir = self.node.config.disks.first().unwrap_or(&self.node.config.data_dir).clone();
            task::spawn_blocking(move || only_copy::mark_first_start(&dir)).await??;
        }
        Ok(())
    }

    /// At the first start with `--peers`, waits until the voters are spread over those nodes. An
    /// operator who starts three nodes expects even the first write to be replicated across them.
    async fn wait_for_new_peers(&self, readiness: &Readiness) {
        let peers = self.node.identity.new_peers;
        let is_spread = async |group| {
            let info = self.replicas.leader_info(group).await?;
            self.node.identity.update(|record| record.voters.extend(voters_of(&info)));
            let voters = info.members.iter().filter(|it| it.role == MemberRole::Voter);
            let count = BTreeSet::from_iter(voters.map(|it| &it.member.address)).len();
            if count >= peers.min(VOTERS) {
                return Some(true);
            }
            Some(count + self.voters.nodes_without_metadata().await? >= peers)
        };
        for group in self.node.config.groups().filter(|_| peers > 1) {
            readiness.wait_for("copies of the metadata on the peers");
            while !self.voters.is_pinned(group) && is_spread(group).await != Some(true) {
                sleep(10 * POLL_INTERVAL).await;
            }
        }
    }

    /// Returns whether the store has no other node, and no disk from which objects can be read.
    pub(crate) fn has_lost_all_data_disks(&self) -> bool {
        let is_readable = |disk: &Arc<Disk>| disk.datanode().is_some_and(|it| !it.is_gone());
        self.node.identity.is_alone() && !self.node.disks.all().iter().any(is_readable)
    }

    /// Waits until all working data disks are registered, and each group with a member on this node
    /// has a local voter that has reached the leader's commit index, as first observed.
    pub(crate) async fn wait_until_caught_up(&self) {
        let own = self.node.config.advertise.as_ref();
        let is_recovering = |disk: &Arc<Disk>| !disk.is_for_metadata && !disk.is_registered();
        while self.node.disks.working().iter().any(is_recovering)
            || self.node.links.om.refresh().await.is_err()
        {
            sleep(CATCH_UP_INTERVAL).await;
        }

        let is_listed = |group: &Group| {
            let known = self.node.links.om.known();
            let mut records = known.iter().filter(|it| Some(it.id) == group.added());
            records.any(|it| it.record.members.values().any(|address| Some(address) == own))
        };
        let added = Group::possible().filter(is_listed);

        for group in Vec::from_iter(self.node.config.groups().chain(added)) {
            let mut committed = None;
            loop {
                let info = self.replicas.leader_info(group).await;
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
        if !self.node.has_started.load(Ordering::Relaxed) {
            self.wait_for_own_voters(readiness).await?;
            self.node.has_started.store(true, Ordering::Relaxed);
        }
        readiness.wait_for("the registration of the datanodes with SCM");
        self.wait_for_datanodes().await;
        self.wait_for_any_datanode().await
    }

    /// On a node without peers, waits until both groups have a leader. If their replicas have
    /// diverged and one has every change, the process restarts to continue with that one.
    async fn wait_for_leaders(&self) -> anyhow::Result<()> {
        let elections = async {
            for group in self.node.config.groups() {
                self.replicas.wait_for_leader(self.replicas.of(group)).await?;
            }
            anyhow::Ok(())
        };
        let (mut elections, no_peers) = (pin!(elections), NodeSurveys::new());
        let resolve =
            async || divergence::resolve(&self.node, &self.replicas, Group::OM, &no_peers).await;
        let outcome = loop {
            match timeout(DIVERGENCE_INTERVAL, &mut elections).await {
                Ok(outcome) => break outcome,
                Err(_) => _ = resolve().await,
            }
        };

        if outcome.is_err() {
            // The next start must be refused too, even without the disk that proves the rollback.
            self.guard.save_evidence().await;
            let deadline = Instant::now() + DIVERGENCE_TIMEOUT;
            while resolve().await == Resolution::Pending && Instant::now() < deadline {
                sleep(DIVERGENCE_INTERVAL).await;
            }
        }
        outcome
    }

    /// On a node without peers, waits until both groups have a leader and voters on enough disks.
    async fn wait_for_own_voters(&self, readiness: &Readiness) -> anyhow::Result<()> {
        readiness.wait_for("a majority of the disks with metadata");
        self.wait_for_leaders().await?;

        // An existing store may have much to copy, so it does not wait for five voters.
        readiness.wait_for("copies of the metadata on other disks");
        let most = if self.is_new { usize::MAX } else { VOTERS };
        for group in self.node.config.groups() {
            let deadline = Instant::now() + VOTERS_TIMEOUT;
            while self.node.identity.is_alone() {
                let members =
                    self.replicas.of(group).info().await.map(|it| it.members).unwrap_or_default();
                let count = members.iter().filter(|info| info.role == MemberRole::Voter).count();
                // Writes acknowledged by a sole voter would be lost with its disk.
                let awaits_second = count == 1 && members.iter().any(is_being_copied);
                let is_late = Instant::now() >= deadline && !awaits_second;
                if count >= self.voters.possible_voters().min(most) || is_late {
                    break;
                }
                sleep(POLL_INTERVAL).await;
            }
        }

        let mut list = self.node.disks.list.lock().await;
        if self.node.config.data_disk_count() > 1
            && !std::mem::replace(&mut list.has_several_data_disks, true)
        {
            self.node.disks.save_list(&mut list).await;
        }
        Ok(())
    }

    /// Waits up to `DATANODES_TIMEOUT` for all datanodes, and then lets SCM open containers.
    async fn wait_for_datanodes(&self) {
        let is_awaited = |disk: &Arc<Disk>| !disk.is_for_metadata && !disk.is_registered();
        let deadline = Instant::now() + DATANODES_TIMEOUT;
        while let Some(disk) = self.node.disks.working().into_iter().find(is_awaited)
            && Instant::now() < deadline
        {
            match disk.datanode() {
                Some(datanode) => drop(timeout(POLL_INTERVAL, datanode.wait_registered()).await),
                None => sleep(POLL_INTERVAL).await,
            }
        }
        self.replicas.of(Group::Scm).grants_leases.send_replace(true);
    }

    /// Waits until a datanode has registered, as long as a data disk works. With no usable data
    /// disk, a node without peers fails, and any other node serves from its peers.
    async fn wait_for_any_datanode(&self) -> anyhow::Result<()> {
        loop {
            let disks = self.node.disks.working();
            if disks.iter().any(|disk| disk.is_registered()) {
                return Ok(());
            }
            if disks.iter().all(|disk| disk.is_for_metadata) {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }

        if self.has_lost_all_data_disks() {
            bail!(
                "the disk with the objects cannot be used. {}",
                self.replicas.unused_text().join("; ")
            );
        }
        Ok(())
    }
}

/// Returns whether the group has no member at `address`, or an active voter there that has reached
/// `index`. A node that lost its disk has an inactive member until that is replaced.
fn has_caught_up(leader: &GroupInfo, address: Option<&HostPort>, index: u64) -> bool {
    let mut own = leader.members.iter().filter(|it| Some(&it.member.address) == address).peekable();
    own.peek().is_none()
        || own.any(|it| {
            it.role == MemberRole::Voter
                && it.is_active == Some(true)
                && it.match_index.is_some_and(|matched| matched >= index)
        })
}

/// Returns whether a member is an active learner whose snapshot transfer has not failed.
fn is_being_copied(info: &MemberInfo) -> bool {
    info.role != MemberRole::Voter
        && info.is_active == Some(true)
        && info.snapshot_failure.is_none()
}

//! Dispatches RPCs, and handles those of OM and datanodes.
//!
//! Every replica serves `GetGroup`. All other calls are served only by the leader, and followers
//! respond with its address.

use std::collections::BTreeSet;
use std::time::Duration;

use consensus::Priority;
use futures_util::future::BoxFuture;
use rpc::service::ScmService;
use tokio::time::{Instant, timeout_at};
use wire::clock::UnixMs;
use wire::cluster::recovery::OmEra;
use wire::cluster::upgrade::FeatureLevel;
use wire::cluster::upgrade::{ReportProcess, ReportReply};
use wire::cluster::worker::PauseWorker;
use wire::failpoint;
use wire::host::HostPort;
use wire::ids::{ContainerId, DatanodeId, OmGroupId};
use wire::limits::{CLOCK_SKEW_MS, PAGE_MAX};
use wire::scm::{
    DatanodeCommand, GrantLease, Heartbeat, HeartbeatReply, Lease, LeasesSynced, ListRetirable,
    LocateContainers, LogDeletions, RegisterDatanode, RegistrationReply, RetireContainer, ScmReply,
    ScmRequest, SyncLeases, UnpinContainer,
};
use wire::status::{Failure, Status};
use wire::storage::block::ContainerLocation;

use super::Scm;
use super::coding::write_coding;
use super::leader::ScmLeader;
use super::worker_reports::is_released;
use crate::command::{self, Command};
use crate::containers::leases;
use crate::datanode_commands::{HeartbeatCommandBuilder, record_sent_commands};
use crate::deletion::transactions::split_deletions;
use crate::error::store_failure;
use crate::metrics;
use crate::nodes::DatanodeReport;
use crate::replication::findings::ContainerLabel;
use crate::schema::{DATANODE, DatanodeRow, DiskRow, active_containers, container, load};
use crate::state::node::{REMOVED, is_removed};
use crate::state::{Reply, is_unused, locate, paused_workers, scrub_request};

/// Maximum number of attempts to grant a lease. One fails if its container is closed before it is
/// applied.
const GRANT_ATTEMPTS: usize = 3;
/// How long a heartbeat waits for permission to register. After a timeout, the next heartbeat waits
/// again.
const INVITATION_WAIT: Duration = Duration::from_secs(1);

impl Scm {
    async fn grant_lease(&self, leader: &ScmLeader, request: GrantLease) -> Result<Lease, Failure> {
        let _one_at_a_time = leader.granting.lock().await;
        for _ in 0..GRANT_ATTEMPTS {
            let view = self.read().await?;
            let seed = wire::random::u64();
            let grant = self
                .decide(leader, &view, |cluster| leases::grant(cluster, &*view, &request, seed))?;
            if !grant.close.is_empty() {
                let close = command::CloseContainers {
                    containers: grant.close,
                    now_ms: self.clock.now_ms(),
                };
                self.propose(Command::CloseContainers(close), Priority::Freeing).await?;
            }

            // Busy gateways repeatedly request extra containers. A rejection should not cost a log
            // entry.
            let has_nothing = grant.command.container.is_none() && grant.command.members.is_empty();
            let is_extra = !request.held.is_empty() || !request.avoid_datanodes.is_empty();
            if has_nothing
                && (is_extra || request.replication.code().is_some())
                && let Some(mut failure) = grant.obstacle
            {
                // This lease is optional for the caller, so it must not retry.
                if failure.status == Status::Retry {
                    failure.status = Status::Refused;
                }
                return Err(failure);
            }

            let reply =
                self.propose(Command::GrantLease(grant.command), Priority::Ordinary).await?;
            if let Reply::Lease(lease) = reply {
                metrics::lease_granted();
                tracing::debug!(
                    lease = lease.id.0,
                    container = lease.container.0,
                    "granted a lease"
                );
                return Ok(*lease);
            }
            if let Some(failure) = grant.obstacle {
                metrics::lease_rejected();
                return Err(failure);
            }
        }
        Err(Failure::new(Status::Retry, "containers close faster than they are granted"))
    }

    async fn sync_leases(
        &self,
        leader: &ScmLeader,
        era: OmEra,
        request: SyncLeases,
    ) -> Result<LeasesSynced, Failure> {
        for command in leases::split_returns(&request.ended, request.group) {
            self.propose(command, Priority::Freeing).await?;
        }

        if request.group.is_first() {
            let (mut fleet, mut manager) = (leader.fleet.lock(), leader.replication.lock());
            manager.set_default_replication(&mut fleet, request.default_replication);
        }

        let view = self.read().await?;
        let ((end, unknown_to_om), is_space_short) = self.decide(leader, &view, |cluster| {
            let compared = leases::compare_leases(cluster, &*view, &request)?;
            Ok((compared, cluster.is_space_short()))
        })?;

        // In a fresh cluster, OM may call before the worker has made the first key.
        self.checking_keys(leader).await?;
        let token_keys = self.signing_keys(&self.view()?)?;
        let wanted_lists = {
            let (mut manager, now_ns) = (leader.replication.lock(), self.clock.steady_ns());
            let read_backs = &mut manager.activity.read_backs;
            read_backs.record_contact(era, request.is_unconfirmed, now_ns);
            read_backs.wanted_lists(request.group, now_ns)
        };
        let is_unused = is_unused(&*view, request.group).map_err(store_failure)?;
        let (coding, datanodes) = self.decide(leader, &view, |cluster| {
            Ok((write_coding(cluster), cluster.in_service_count() as u32))
        })?;
        Ok(LeasesSynced {
            datanodes,
            to_reconcile: self.next_to_reconcile(leader, request.group),
            end,
            unknown_to_om,
            token_keys,
            is_space_short,
            wanted_lists,
            is_unused,
            coding,
        })
    }

    /// Returns the next of a group's containers whose shards differ, if it is time to ask again.
    fn next_to_reconcile(&self, leader: &ScmLeader, group: OmGroupId) -> Vec<ContainerId> {
        const INTERVAL_NS: u64 = 30_000_000_000;
        const CONTAINERS_MAX: usize = 64;

        let (start, now_ns) = (ContainerId(group.id(0)), self.clock.steady_ns());
        let mut requests = leader.reconcile_requests.lock();
        let (due_ns, after) = requests.entry(group).or_insert((0, start));
        if now_ns < *due_ns {
            return Vec::new();
        }

        // Each request continues after the last, so containers that stay unequal starve no others.
        let findings = &leader.replication.lock().findings;
        let origins =
            findings.list(ContainerLabel::HasSurplusBlocks, *after).map(|(origin, _)| origin);
        let found =
            Vec::from_iter(origins.take_while(|id| id.group() == group).take(CONTAINERS_MAX));
        *after = found.get(CONTAINERS_MAX - 1).copied().unwrap_or(start);
        if !found.is_empty() {
            *due_ns = now_ns + INTERVAL_NS;
        }
        found
    }

    async fn log_deletions(
        &self,
        leader: &ScmLeader,
        request: LogDeletions,
    ) -> Result<(), Failure> {
        for command in split_deletions(&request) {
            let why = match self.propose(command, Priority::Freeing).await? {
                Reply::OutOfOrder => "two deletion batches of one number met",
                Reply::Refused(why) => why,
                _ => continue,
            };
            return Err(Failure::new(Status::Retry, why));
        }

        leader.unlisted.lock().of(request.group).forget(&request.blocks);
        failpoint::hit("scm_deletion_logged");
        metrics::deletions_logged(request.blocks.len());
        Ok(())
    }

    async fn locate_containers(
        &self,
        request: LocateContainers,
    ) -> Result<Vec<ContainerLocation>, Failure> {
        let view = self.read().await?;
        metrics::containers_located(request.containers.len());
        let mut locations = Vec::new();
        for id in request.containers {
            locations.extend(locate(&*view, id).map_err(store_failure)?);
        }
        Ok(locations)
    }

    async fn retire_container(&self, request: RetireContainer) -> Result<(), Failure> {
        let RetireContainer { container: id, group } = request;
        let command = Command::RetireContainer(command::RetireContainer { container: id, group });
        match self.propose(command, Priority::Freeing).await? {
            Reply::Refused(why) => {
                Err(Failure::new(Status::Retry, format!("container {id} stays: {why}")))
            }
            _ => Ok(()),
        }
    }

    async fn unpin_container(&self, request: UnpinContainer) -> Result<(), Failure> {
        if self.group.status().level < FeatureLevel::V0_6 {
            return Err(Failure::new(Status::Retry, "the store has not been upgraded yet"));
        }
        let (containers, now_ms) = (vec![request.container], self.clock().now_ms());
        let command = Command::UnpinContainers(command::RaiseContainers { containers, now_ms });
        self.propose(command, Priority::Freeing).await?;
        tracing::info!(container = request.container.0, "raised a container to three replicas");
        Ok(())
    }

    async fn list_retirable(
        &self,
        leader: &ScmLeader,
        request: ListRetirable,
    ) -> Result<Vec<ContainerId>, Failure> {
        drop(self.read().await?);
        self.update_findings(leader).await?;
        let findings = &leader.replication.lock().findings;
        // OM knows only origins, so these stand for the containers that serve their blocks.
        let known_to_om =
            |(origin, id)| if wire::planted::coded_container_retired() { id } else { origin };
        let is_own =
            |id: &ContainerId| id.group() == request.group || wire::planted::other_group_retires();
        let after = Some(request.after).filter(is_own).unwrap_or(ContainerId(request.group.id(0)));
        let found =
            findings.list(ContainerLabel::Retirable, after).map(known_to_om).take_while(is_own);
        Ok(found.take(request.max.min(PAGE_MAX) as usize).collect())
    }

    async fn register_datanode(
        &self,
        leader: &ScmLeader,
        request: RegisterDatanode,
    ) -> Result<RegistrationReply, Failure> {
        let id = request.datanode.id;
        if request.cluster != self.config.cluster {
            let (theirs, ours) = (request.cluster, self.config.cluster);
            let message = format!(
                "datanode {id} belongs to cluster {theirs}, not {ours}: give it this cluster's \
                 configuration and empty disks"
            );
            return Err(Failure::new(Status::Invalid, message));
        }
        if let Some(off_ms) = self.clock_off_ms(request.now_ms) {
            let message = format!(
                "the clock of datanode {id} is {} s from that of the container manager: \
                 synchronize both with NTP, and it registers automatically",
                off_ms / 1000
            );
            return Err(Failure::new(Status::Invalid, message));
        }
        self.check_duplicate_id(leader, &request)?;

        // Log the registration, unless the row is already up to date.
        let disks: Vec<DiskRow> = request
            .disks
            .iter()
            .map(|disk| DiskRow { path: disk.path.clone(), capacity_bytes: disk.capacity_bytes })
            .collect();
        let view = self.read().await?;
        let known: Option<DatanodeRow> =
            load(&*view, DATANODE, id.0.as_bytes()).map_err(store_failure)?;
        let owner = request.owner.filter(|_| self.has_node_records());
        if let Some(owner) = owner
            && is_removed(&*view, owner).map_err(store_failure)?
        {
            return Err(Failure::new(Status::Invalid, REMOVED));
        }
        drop(view);
        if known.is_none() {
            self.advance_formation(leader).await?;
        }
        // This comes first, so that a registration that is interrupted repeats it.
        if known.as_ref().is_some_and(|row| row.address != request.datanode.address) {
            self.close_containers_of(id).await?;
        }
        let is_logged = known.is_some_and(|row| {
            row.startup_id == request.startup_id
                && row.address == request.datanode.address
                && row.disks == disks
                && row.node == request.node
                && row.rack == request.rack
                && (owner.is_none() || row.owner == owner)
        });
        if !is_logged {
            let command = command::RegisterDatanode {
                datanode: request.datanode.clone(),
                startup_id: request.startup_id,
                disks,
                now_ms: self.clock.now_ms(),
                node: request.node,
                rack: request.rack,
                owner,
            };
            self.propose_checked(Command::RegisterDatanode(command)).await?;
        }
        tracing::info!(datanode = %id, replicas = request.replicas.len(), "datanode registered");
        self.adopt(id, &request.replicas).await?;

        let node_report = DatanodeReport {
            startup_id: request.startup_id,
            disks: request.disks,
            replicas: request.replicas,
            is_clock_off: false,
            sequence: request.sequence,
        };
        {
            let (mut fleet, mut manager) = (leader.fleet.lock(), leader.replication.lock());
            let report = (request.datanode, node_report);
            manager.register(&mut fleet, &self.config, report, self.clock.steady_ns());
        }
        leader.registered.notify_one();
        self.raise_failure_domain(leader).await?;
        self.follow_reports(leader).await;

        Ok(RegistrationReply {
            token_keys: self.checking_keys(leader).await?,
            heartbeat_interval_ms: self.config.heartbeat_interval_ms,
            commands: self.datanode_commands(leader, id).await?,
        })
    }

    /// Closes the open containers of a datanode that has moved. OM's leases for them hold its old
    /// address, so every write to them would fail.
    async fn close_containers_of(&self, datanode: DatanodeId) -> Result<(), Failure> {
        let find = |view: &store::ReadView| {
            let mut found = Vec::new();
            for id in active_containers(view)? {
                let replicas = container(view, id)?.map(|row| row.replicas).unwrap_or_default();
                found.extend(replicas.iter().any(|it| it.datanode == datanode).then_some(id));
            }
            Ok(found)
        };
        let containers = find(&self.view()?).map_err(store_failure)?;
        if containers.is_empty() {
            return Ok(());
        }
        let close = command::CloseContainers { containers, now_ms: self.clock.now_ms() };
        self.propose_checked(Command::CloseContainers(close)).await
    }

    /// Rejects a second process with the same datanode id, because SCM could not distinguish the
    /// two. The registered one is kept until it has been silent for `write_silence_ms`.
    fn check_duplicate_id(
        &self,
        leader: &ScmLeader,
        request: &RegisterDatanode,
    ) -> Result<(), Failure> {
        let id = request.datanode.id;
        let fleet = leader.fleet.lock();
        let Some(node) = fleet.node(id) else { return Ok(()) };
        let is_other = node.startup_id != request.startup_id && node.address != request.datanode;
        let is_reporting =
            fleet.unheard_ms(id, self.clock.steady_ns()) < self.config.write_silence_ms;
        if !(is_other && is_reporting) {
            return Ok(());
        }

        let at = |address: &Option<HostPort>| {
            address.as_ref().map_or("its own process".to_owned(), HostPort::to_string)
        };
        let message = format!(
            "datanode {id} is running at {}, and another one with its id tried to register from \
             {}. Stop one of them; if disks were copied, wipe the copy. If it has moved, it can \
             register once the old address stops responding",
            at(&node.address.address),
            at(&request.datanode.address),
        );
        Err(Failure::new(Status::Invalid, message))
    }

    /// Returns how far a clock is from ours, if that is too far. A time of 0 means that none was
    /// sent.
    fn clock_off_ms(&self, their_ms: UnixMs) -> Option<u64> {
        let off_ms = their_ms.abs_diff(self.clock.now_ms());
        (their_ms != 0 && off_ms > CLOCK_SKEW_MS).then_some(off_ms)
    }

    async fn heartbeat(
        &self,
        leader: &ScmLeader,
        request: Heartbeat,
    ) -> Result<HeartbeatReply, Failure> {
        metrics::heartbeat();
        let id = request.datanode;
        let off_ms = self.clock_off_ms(request.now_ms);
        if let Some(off_ms) = off_ms {
            tracing::warn!(
                datanode = %id,
                off_ms,
                "a datanode's clock is skewed, so it gets no new writes; synchronize it with NTP"
            );
        }

        let startup_id = leader.fleet.lock().node(id).map(|node| node.startup_id);
        if startup_id == Some(request.startup_id) {
            self.adopt(id, &request.replicas).await?;
        }

        let has_reports = !request.replicas.is_empty();
        let node_report = DatanodeReport {
            startup_id: request.startup_id,
            disks: request.disks,
            replicas: request.replicas,
            is_clock_off: off_ms.is_some(),
            sequence: request.sequence,
        };
        let is_known = {
            let (mut fleet, mut manager) = (leader.fleet.lock(), leader.replication.lock());
            manager.heartbeat(&mut fleet, &self.config, (id, node_report), self.clock.steady_ns())
        };
        if !is_known {
            return Ok(HeartbeatReply {
                register_again: self.invite(leader, id).await,
                token_keys: Vec::new(),
                commands: Vec::new(),
                scrub_request: 0,
            });
        }

        if has_reports {
            self.follow_reports(leader).await;
        }
        Ok(HeartbeatReply {
            register_again: false,
            token_keys: self.checking_keys(leader).await?,
            commands: self.datanode_commands(leader, id).await?,
            // A damaged row must not fail the heartbeat. Operators see the error when they ask.
            scrub_request: scrub_request(&self.view()?).unwrap_or(0),
        })
    }

    /// Proposes the commands that a datanode's reports require, so that the response already
    /// contains the resulting commands. Backlogs and failures are left to the monitor, because a
    /// delayed response would make the datanode appear silent.
    async fn follow_reports(&self, leader: &ScmLeader) {
        if let Err(failure) = self.advance_formation(leader).await {
            tracing::debug!(%failure, "the next phase of the formation was not logged");
        }
        if !leader.replication.lock().has_command_backlog()
            && let Err(failure) = self.reconcile(leader).await
        {
            tracing::debug!(%failure, "the commands for a report were not logged");
        }
    }

    /// Waits briefly for permission for a datanode to register, and returns whether it was granted.
    /// After an election all datanodes register concurrently, and their full reports would exhaust
    /// the leader's memory.
    async fn invite(&self, leader: &ScmLeader, id: DatanodeId) -> bool {
        let deadline = Instant::now() + INVITATION_WAIT;
        while !leader.fleet.lock().invite(id, self.clock.steady_ns()) {
            if timeout_at(deadline, leader.registered.notified()).await.is_err() {
                return false;
            }
        }
        true
    }

    /// Logs a request for a scrub and returns its number. Datanodes get it with their heartbeats.
    async fn start_scrub(&self) -> Result<u64, Failure> {
        self.propose(Command::StartScrub(self.clock.now_ms()), Priority::Freeing).await?;
        tracing::info!("an operator started a scrub");
        self.scrub_request().await
    }

    async fn scrub_request(&self) -> Result<u64, Failure> {
        scrub_request(&*self.read().await?).map_err(store_failure)
    }

    /// Returns the names of the paused workers. The view is linearizable, so that a deposed leader
    /// resumes none.
    async fn paused_workers(&self) -> Result<BTreeSet<String>, Failure> {
        paused_workers(&*self.read().await?).map_err(store_failure)
    }

    async fn report_workers(
        &self,
        leader: &ScmLeader,
        report: ReportProcess,
    ) -> Result<ReportReply, Failure> {
        // Only a response that lets a worker run needs a quorum, so an idle cluster makes no Raft
        // reads.
        let mut paused = paused_workers(&self.view()?).map_err(store_failure)?;
        if report.workers.workers.iter().any(|worker| is_released(worker, &paused)) {
            paused = self.paused_workers().await?;
        }

        let (standing, counts) = self.classify_process(leader, &report)?;
        if counts {
            let update = self.record_update(leader, &report)?;
            leader.worker_reports.lock().insert(report, &paused, self.clock.steady_ns());
            // The next report tries again.
            if let Some(command) = update
                && let Err(failure) = self.propose_checked(command).await
            {
                tracing::debug!(%failure, "the record of a node was not updated");
            }
        }
        Ok(ReportReply { paused, standing })
    }

    async fn pause_worker(&self, leader: &ScmLeader, request: PauseWorker) -> Result<(), Failure> {
        // A paused worker can be resumed even if no process runs it now.
        let was_paused = self.paused_workers().await?.contains(&request.name);
        if !was_paused {
            leader.worker_reports.lock().check(&request, self.clock.steady_ns())?;
        }

        if was_paused != request.is_paused {
            self.propose(Command::PauseWorker(request.clone()), Priority::Freeing).await?;
            let PauseWorker { name: worker, is_paused } = request;
            tracing::info!(worker, is_paused, "an operator paused or resumed a worker");
        }
        Ok(())
    }

    async fn datanode_commands(
        &self,
        leader: &ScmLeader,
        datanode: DatanodeId,
    ) -> Result<Vec<DatanodeCommand>, Failure> {
        let keys = self.signing_keys(&self.view()?)?;
        let output = self.manage(leader, |manager, cluster, rows, _| {
            let (activity, term) = (&manager.activity, leader.term);
            let (key, output) = (keys.last(), Default::default());
            let output =
                HeartbeatCommandBuilder { cluster, rows, activity, term, key, datanode, output }
                    .write()?;
            manager.activity.record_visits(datanode, &output.visits);
            Ok(output)
        })?;
        if let Err(failure) = self.propose_all(output.unlisted.clone()).await {
            tracing::debug!(%datanode, %failure, "replicas were not listed");
        }

        for (container, generation) in &output.never_opened {
            let (container, generation) = (container.0, generation.0);
            tracing::error!(
                %datanode,
                container,
                generation,
                "a replica of a container that was never opened: left alone"
            );
        }
        record_sent_commands(&mut leader.fleet.lock(), datanode, &output, self.clock().steady_ns());
        let mut commands = output.commands;
        commands.extend(self.due_checks(leader, datanode)?);
        self.commands_after_restore(leader, datanode, commands)
    }
}

impl ScmService for Scm {
    fn handle(&self, request: ScmRequest) -> BoxFuture<'_, Result<ScmReply, Failure>> {
        Box::pin(async move {
            if let ScmRequest::GetGroup(_) = request {
                let info = self.group.info();
                // A replica that was removed, or waits to be added, knows nothing of the group.
                // Callers must ask others.
                if !info.is_member() {
                    self.leading()?;
                }
                return Ok(ScmReply::GetGroup(info));
            }

            let (leader, era) = (&*self.leading()?, request.om_era().unwrap_or_default());
            self.enter_era(leader, era).await?;
            match request {
                ScmRequest::CallInEra(call) => {
                    Ok(ScmReply::CallInEra(Box::new(self.serve(leader, era, *call.request).await?)))
                }
                request => self.serve(leader, era, request).await,
            }
        })
    }
}

impl Scm {
    async fn serve(
        &self,
        leader: &ScmLeader,
        era: OmEra,
        request: ScmRequest,
    ) -> Result<ScmReply, Failure> {
        use ScmReply as A;
        use ScmRequest as Q;
        match request {
            Q::CallInEra(_) => Err(Failure::new(Status::Invalid, "a call has two eras")),
            Q::GetGroup(_) => Ok(A::GetGroup(self.group.info())),
            Q::GrantLease(request) => self.grant_lease(leader, request).await.map(A::GrantLease),
            Q::SyncLeases(request) => {
                self.sync_leases(leader, era, request).await.map(A::SyncLeases)
            }
            Q::LogDeletions(request) => {
                self.log_deletions(leader, request).await.map(A::LogDeletions)
            }
            Q::LocateContainers(request) => {
                self.locate_containers(request).await.map(A::LocateContainers)
            }
            Q::RetireContainer(request) => {
                self.retire_container(request).await.map(A::RetireContainer)
            }
            Q::UnpinContainer(request) => {
                self.unpin_container(request).await.map(A::UnpinContainer)
            }
            Q::ListRetirable(request) => {
                self.list_retirable(leader, request).await.map(A::ListRetirable)
            }
            Q::RegisterDatanode(request) => {
                self.register_datanode(leader, request).await.map(A::RegisterDatanode)
            }
            Q::Heartbeat(request) => self.heartbeat(leader, request).await.map(A::Heartbeat),
            Q::ListDatanodes(_) => self.list_datanodes(leader).await.map(A::ListDatanodes),
            Q::SetDatanode(request) => self.set_datanode(leader, request).await.map(A::SetDatanode),
            Q::ListContainers(request) => {
                self.list_containers(leader, request).await.map(A::ListContainers)
            }
            Q::GetContainers(request) => {
                self.get_containers(leader, request).await.map(A::GetContainers)
            }
            Q::CloseContainer(request) => {
                self.close_container(request).await.map(A::CloseContainer)
            }
            Q::ListPipelines(_) => self.list_pipelines().await.map(A::ListPipelines),
            Q::GetRepair(_) => self.get_repair(leader).await.map(A::GetRepair),
            Q::StartScrub(_) => self.start_scrub().await.map(A::StartScrub),
            Q::GetScrubRequest(_) => self.scrub_request().await.map(A::GetScrubRequest),
            Q::GetScmOverview(_) => self.get_overview(leader).await.map(A::GetScmOverview),
            Q::CheckBlocks(request) => {
                self.check_and_await(leader, request).await.map(A::CheckBlocks)
            }
            Q::UnlistedBlocks(page) => self.queue_unlisted(leader, &page).map(A::UnlistedBlocks),
            Q::TakeOrphanCandidates(request) => self
                .take_orphan_candidates(leader, request.group)
                .await
                .map(A::TakeOrphanCandidates),
            Q::GroupRequest(request) => self.serve_group(request).await.map(A::GroupRequest),
            Q::GetRestoreUnconfirmed(_) => {
                self.get_restore_unconfirmed().await.map(A::GetRestoreUnconfirmed)
            }
            Q::ConfirmRestore(_) => self.confirm_restore().await.map(A::ConfirmRestore),
            Q::ListUnreadableBlocks(request) => {
                self.list_unreadable(leader, request).await.map(A::ListUnreadableBlocks)
            }
            Q::LiveBlockList(list) => {
                leader.replication.lock().record_list(list, self.clock.steady_ns());
                Ok(A::LiveBlockList(()))
            }
            Q::BlocksReadBack(reply) => {
                leader.replication.lock().record_result(reply, self.clock.steady_ns());
                Ok(A::BlocksReadBack(()))
            }
            Q::ReportLinks(report) => {
                Ok(A::ReportLinks(leader.fleet.lock().record_links(report, self.clock.steady_ns())))
            }
            Q::ReportProcess(report) => {
                self.report_workers(leader, report).await.map(A::ReportProcess)
            }
            Q::ListProcesses(_) => {
                Ok(A::ListProcesses(leader.worker_reports.lock().processes(self.clock.steady_ns())))
            }
            Q::RegisterNode(request) => self.register_node(request).await.map(A::RegisterNode),
            Q::RemoveNode(request) => self.remove_node(leader, request).await.map(A::RemoveNode),
            Q::UnregisterNode(it) => self.unregister_node(it.id).await.map(A::UnregisterNode),
            Q::ListNodes(_) => self.list_nodes(leader).await.map(A::ListNodes),
            Q::GetFeatureLevel(_) => {
                self.read().await.map(|_| A::GetFeatureLevel(self.group.status().level))
            }
            Q::RaiseFeatureLevel(request) => {
                self.raise_level(request.level).await.map(A::RaiseFeatureLevel)
            }
            Q::SetCoding(request) => self.set_coding(leader, request).await.map(A::SetCoding),
            Q::GetCoding(_) => self.get_coding(leader).await.map(A::GetCoding),
            Q::ListWorkers(_) => {
                Ok(A::ListWorkers(leader.worker_reports.lock().list(self.clock.steady_ns())))
            }
            Q::ListPausedWorkers(_) => self.paused_workers().await.map(A::ListPausedWorkers),
            Q::PauseWorker(request) => self.pause_worker(leader, request).await.map(A::PauseWorker),
            Q::SetFailureDomain(request) => {
                self.set_failure_domain(leader, request).await.map(A::SetFailureDomain)
            }
            Q::MembershipChange(change) => {
                self.group.change_membership(change).await?;
                Ok(A::MembershipChange(()))
            }
            Q::TransferLeadership(request) => {
                self.group.hand_over(request.raft_id).await?;
                Ok(A::TransferLeadership(()))
            }
        }
    }
}

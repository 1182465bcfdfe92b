//! Handles operators' calls: shows containers, datanodes and their health, and changes their
//! states.
//!
//! Invariants:
//! * A request that would take redundancy away is refused with what would be lost, unless forced.
//! * Forgetting a datanode never removes a container's last VALID replica, forced or not.
//! * A datanode that sends heartbeats is not forgotten, forced or not: it would register again at
//!   once, in service.
//! * A request granted because of the number of other datanodes in service is not applied once
//!   fewer are.
//!
//! Not here: the repairs that follow (`replication`).

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use consensus::{Priority, ReadView, Rows, StoreError};
use wire::block::{DatanodeAddress, Replication};
use wire::ids::{ContainerId, DatanodeId};
use wire::operator::{
    CloseContainer, ContainerDetails, CopyInfo, DatanodeChange, DatanodeInfo, GetContainers,
    ListContainers, LivenessInfo, OperationalInfo, PAGE_MAX, PipelineInfo, RaiseReplication,
    Redundancy, RepairInfo, ReplicaInfo, ReplicationRaised, ScmOverview, SetDatanode,
};
use wire::scm::{ContainerState, ReplicaCondition};
use wire::status::{Failure, Status};

use crate::command::{self, Command};
use crate::error::store_failure;
use crate::fleet::Liveness;
use crate::leader::ScmLeader;
use crate::placement::{awaited_domains, replicas_target};
use crate::prepare::ClusterView;
use crate::replication::{ReplicaHealth, ReplicationFindings};
use crate::schema::{
    CONTAINER, ContainerRow, DELETION, LEASE, OperationalState, PIPELINE, PipelineRow,
    ReplicaState, active_containers, container, load, parse_number, scan, tended_containers,
};
use crate::server::Scm;
use crate::state::{Reply, find_serving};
use crate::status::count;

/// Maximum number of containers named in a refusal.
const NAMED_MAX: usize = 5;
/// Maximum number of containers in a command. Each is a few rows.
const COMMAND_CONTAINERS_MAX: usize = 100;
/// Maximum number of attempts to check and propose a request while requests for other datanodes
/// interfere.
const CHANGE_ATTEMPTS: usize = 8;
/// How long to wait until a datanode that is to be forgotten is silent: it may have just been
/// switched off. More than the default of `write_silence_ms`, less than callers wait for an answer.
const SILENCE_TIMEOUT_MS: u64 = 6000;
/// How often its silence is checked meanwhile.
const SILENCE_POLL_MS: u64 = 200;
/// How often to look again for other replicas before containers are called lost, and the pause
/// before each look.
const LOSS_RECHECKS: u32 = 6;
const LOSS_RECHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Scm {
    pub(crate) async fn list_datanodes(
        &self,
        leader: &ScmLeader,
    ) -> Result<Vec<DatanodeInfo>, Failure> {
        let view = self.read().await?;
        let findings = self.collect_findings(leader, &view).await?;
        self.decide(leader, &view, |cluster| Ok(cluster.datanode_infos(&findings)))
    }

    pub(crate) async fn set_datanode(
        &self,
        leader: &ScmLeader,
        request: SetDatanode,
    ) -> Result<(), Failure> {
        let id = request.datanode;
        let now_ms = self.clock().now_ms();
        let (operational, maintenance_until_ms) = match request.wish {
            DatanodeChange::Decommission => (OperationalState::Decommissioning, None),
            DatanodeChange::Maintenance { until_ms: Some(until_ms) } if until_ms <= now_ms => {
                return Err(Failure::new(
                    Status::Invalid,
                    "the maintenance would end before it begins",
                ));
            }
            DatanodeChange::Maintenance { until_ms } if request.force => {
                (OperationalState::Maintenance, until_ms)
            }
            DatanodeChange::Maintenance { until_ms } => {
                (OperationalState::EnteringMaintenance, until_ms)
            }
            DatanodeChange::Recommission => (OperationalState::InService, None),
            DatanodeChange::Forget => {
                self.check_change(leader, &request).await?;
                self.wait_for_silence(leader, id).await?;
                // Meanwhile it may have become the last one to hold something.
                self.check_change(leader, &request).await?;
                return self.forget_datanode(leader, id).await;
            }
        };

        {
            let _no_step_meanwhile = leader.changing_datanode.lock().await;
            let proposed =
                self.propose_change(leader, &request, operational, maintenance_until_ms).await;
            // A pass under way has counted by the old state. So start anew, even if the proposal's
            // outcome is unknown.
            leader.restart_pass();
            proposed?;
        }

        tracing::info!(
            datanode = %id,
            ?operational,
            is_forced = request.force,
            "an operator's wish for a datanode"
        );
        self.reconcile(leader, None).await
    }

    /// Refuses a request that would take redundancy away, unless forced. Returns the number of
    /// others in service.
    async fn check_change(
        &self,
        leader: &ScmLeader,
        request: &SetDatanode,
    ) -> Result<u64, Failure> {
        let id = request.datanode;
        let view = self.read().await?;
        let (is_known, others) = self.decide(leader, &view, |cluster| {
            Ok((cluster.nodes.contains_key(&id), cluster.others_in_service(id)))
        })?;
        if !is_known {
            return Err(Failure::new(Status::NotFound, format!("datanode {id} is not known")));
        }

        let refusal = if request.force {
            None
        } else {
            self.refusal(leader, &view, id, request.wish).await?
        };
        match refusal {
            Some(refusal) => Err(Failure::new(Status::Invalid, refusal)),
            None => Ok(others),
        }
    }

    /// Checks and proposes a request. Repeats this if other datanodes were taken out of service in
    /// between.
    async fn propose_change(
        &self,
        leader: &ScmLeader,
        request: &SetDatanode,
        operational: OperationalState,
        maintenance_until_ms: Option<u64>,
    ) -> Result<(), Failure> {
        let takes_out = operational != OperationalState::InService && !request.force;
        for _ in 0..CHANGE_ATTEMPTS {
            let others = self.check_change(leader, request).await?;
            let command = command::SetDatanode {
                datanode: request.datanode,
                operational,
                maintenance_until_ms,
                others_in_service: takes_out.then_some(others),
            };
            let reply = self.propose(Command::SetDatanode(command), Priority::Freeing).await?;
            if !matches!(reply, Reply::Refused(_)) {
                return Ok(());
            }
        }

        Err(Failure::new(
            Status::Retry,
            "other datanodes are taken out of service at the same time: try again",
        ))
    }

    /// Waits until a datanode has been silent as long as a switched-off one. Fails if it sends a
    /// heartbeat.
    async fn wait_for_silence(&self, leader: &ScmLeader, id: DatanodeId) -> Result<(), Failure> {
        let mut silence_before_ms = 0;
        for _ in 0..SILENCE_TIMEOUT_MS / SILENCE_POLL_MS {
            let silence_ms = leader.fleet.lock().silence_ms(id, self.clock().steady_ns());
            if silence_ms >= self.config().write_silence_ms {
                return Ok(());
            }
            if silence_ms < silence_before_ms {
                // A heartbeat has just arrived.
                break;
            }
            silence_before_ms = silence_ms;
            tokio::time::sleep(Duration::from_millis(SILENCE_POLL_MS)).await;
        }

        let message = format!(
            "datanode {id} still speaks and would register again at once: switch it off first, \
             then forget it"
        );
        Err(Failure::new(Status::Invalid, message))
    }

    async fn forget_datanode(&self, leader: &ScmLeader, id: DatanodeId) -> Result<(), Failure> {
        leader.fleet.lock().remove(id);

        let view = self.read().await?;
        let mut containers = Vec::new();
        each_container(&*view, ContainerId(0), |container, row| {
            if row.replicas.iter().any(|replica| replica.datanode == id) {
                containers.push(container);
            }
            ControlFlow::Continue(())
        })
        .map_err(|error| store_failure(&error))?;
        drop(view);

        for part in containers.chunks(COMMAND_CONTAINERS_MAX) {
            let command =
                command::ForgetDatanode { datanode: id, containers: part.to_vec(), is_last: false };
            self.propose_checked(Command::ForgetDatanode(command)).await?;
        }
        let command =
            command::ForgetDatanode { datanode: id, containers: Vec::new(), is_last: true };
        self.propose_checked(Command::ForgetDatanode(command)).await?;

        // A heartbeat may have arrived in between.
        leader.fleet.lock().remove(id);
        leader.restart_pass();
        tracing::info!(datanode = %id, containers = containers.len(), "datanode forgotten");
        Ok(())
    }

    pub(crate) async fn list_containers(
        &self,
        leader: &ScmLeader,
        request: ListContainers,
    ) -> Result<Vec<ContainerDetails>, Failure> {
        let view = self.read().await?;
        let max = request.max.clamp(1, PAGE_MAX) as usize;
        let mut found = Vec::new();

        self.visit_serving(leader, &view, request.after, |cluster, id, row| {
            let is_there =
                |datanode| row.replicas.iter().any(|replica| replica.datanode == datanode);
            let fits = request.state.is_none_or(|state| row.state == state)
                && request.datanode.is_none_or(is_there)
                && request.health.is_none_or(|health| cluster.health(id, row).contains(&health));
            if fits {
                found.push(cluster.details(id, row));
            }
            if found.len() < max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })
        .await?;
        Ok(found)
    }

    pub(crate) async fn get_containers(
        &self,
        leader: &ScmLeader,
        request: GetContainers,
    ) -> Result<Vec<ContainerDetails>, Failure> {
        if request.containers.len() > PAGE_MAX as usize {
            return Err(Failure::new(
                Status::Invalid,
                format!("at most {PAGE_MAX} containers at once"),
            ));
        }

        let view = self.read().await?;
        self.decide(leader, &view, |cluster| {
            let mut found = Vec::new();
            for id in request.containers {
                found.extend(find_serving(&*view, id)?.map(|(id, row)| cluster.details(id, &row)));
            }
            Ok(found)
        })
    }

    pub(crate) async fn close_container(
        &self,
        leader: &ScmLeader,
        request: CloseContainer,
    ) -> Result<(), Failure> {
        let id = request.container;
        let view = self.read().await?;
        if container(&*view, id).map_err(|error| store_failure(&error))?.is_none() {
            return Err(Failure::new(Status::NotFound, format!("container {id} was never opened")));
        }

        let close = self.decide(leader, &view, |cluster| Ok(cluster.close(vec![id])))?;
        drop(view);
        self.propose_checked(close).await
    }

    pub(crate) async fn raise_replication(
        &self,
        request: RaiseReplication,
    ) -> Result<ReplicationRaised, Failure> {
        let view = self.read().await?;
        let max = request.max.clamp(1, PAGE_MAX) as usize;

        let mut containers = Vec::new();
        let mut next = None;
        each_container(&*view, request.after, |id, row| {
            let is_gone = matches!(row.state, ContainerState::Deleting | ContainerState::Deleted);
            if row.replication != Replication::One || is_gone {
                return ControlFlow::Continue(());
            }
            if containers.len() == max {
                next = containers.last().copied();
                return ControlFlow::Break(());
            }
            containers.push(id);
            ControlFlow::Continue(())
        })
        .map_err(|error| store_failure(&error))?;
        drop(view);

        for part in containers.chunks(COMMAND_CONTAINERS_MAX) {
            let command = command::RaiseContainers {
                containers: part.to_vec(),
                now_ms: self.clock().now_ms(),
            };
            self.propose_checked(Command::RaiseContainers(command)).await?;
        }
        Ok(ReplicationRaised { containers: containers.len() as u64, next })
    }

    pub(crate) async fn list_pipelines(&self) -> Result<Vec<PipelineInfo>, Failure> {
        let view = self.read().await?;
        pipelines(&*view).map_err(|error| store_failure(&error))
    }

    pub(crate) async fn get_repair(&self, leader: &ScmLeader) -> Result<RepairInfo, Failure> {
        let view = self.read().await?;
        let (mut findings, mut redundancy) =
            (ReplicationFindings::default(), Redundancy::default());
        self.visit_containers(leader, &view, ContainerId(0), |cluster, id, row| {
            findings.add(cluster, id, row);
            cluster.count_redundancy(id, row, &mut redundancy);
            ControlFlow::Continue(())
        })
        .await?;
        let copies = self.decide(leader, &view, |cluster| cluster.copies())?;

        Ok(RepairInfo {
            missing: findings.missing,
            under_replicated: findings.under_replicated,
            over_replicated: findings.over_replicated,
            unhealthy: findings.unhealthy,
            deleting: findings.deleting,
            copies,
            bytes_per_second: self.config().repair_bandwidth,
            redundancy,
            misplaced: findings.misplaced,
            beyond_repair: findings.beyond_repair,
        })
    }

    pub(crate) async fn get_overview(&self, leader: &ScmLeader) -> Result<ScmOverview, Failure> {
        let view = self.read().await?;
        let both = [Replication::One, Replication::Three];
        let (awaiting, without_room, failure_domain) = self.decide(leader, &view, |cluster| {
            let without_room =
                both.into_iter().filter(|replication| cluster.lacks_space(*replication));
            let (topology, candidates) = (cluster.topology(), cluster.candidates());
            let awaiting = both.into_iter().filter_map(|replication| {
                Some((replication, awaited_domains(topology, replication, &candidates)?))
            });
            Ok((awaiting.unzip(), without_room.collect(), cluster.domain))
        })?;
        let (awaiting_types, awaiting) = awaiting;

        let counted = |table| count(&*view, table).map_err(|error| store_failure(&error));
        let mut overview = ScmOverview {
            open: 0,
            closing: 0,
            closed: 0,
            deleting: 0,
            leases: counted(LEASE)?,
            deletions_pending: counted(DELETION)?,
            awaiting,
            awaiting_types,
            without_room,
            failure_domain,
        };

        self.visit_containers(leader, &view, ContainerId(0), |_, _, row| {
            match row.state {
                ContainerState::Open => overview.open += 1,
                ContainerState::Closing => overview.closing += 1,
                ContainerState::Closed => overview.closed += 1,
                ContainerState::Deleting => overview.deleting += 1,
                ContainerState::Deleted | ContainerState::Standby => {}
            }
            ControlFlow::Continue(())
        })
        .await?;
        Ok(overview)
    }

    /// Makes a full pass now, because operators want the present state and not that of the last
    /// pass.
    async fn collect_findings(
        &self,
        leader: &ScmLeader,
        view: &ReadView,
    ) -> Result<ReplicationFindings, Failure> {
        let mut findings = ReplicationFindings::default();
        self.visit_containers(leader, view, ContainerId(0), |cluster, id, row| {
            findings.add(cluster, id, row);
            ControlFlow::Continue(())
        })
        .await?;
        Ok(findings)
    }

    /// Returns why a request should be refused, with what would be lost.
    async fn refusal(
        &self,
        leader: &ScmLeader,
        view: &ReadView,
        id: DatanodeId,
        change: DatanodeChange,
    ) -> Result<Option<String>, Failure> {
        match change {
            DatanodeChange::Recommission => return Ok(None),
            DatanodeChange::Forget => return self.refuse_to_forget(leader, view, id).await,
            DatanodeChange::Decommission | DatanodeChange::Maintenance { .. } => {}
        }

        // The other nodes must be able to hold what is here.
        let (others, unit) = self.decide(leader, view, |cluster| {
            let others = cluster.alive_in_service().filter(|other| *other != id);
            let domains = cluster.topology().domains(others.clone());
            let unit = match domains == others.count() {
                true => "other datanodes".to_owned(),
                false => format!("{}s with other datanodes", cluster.domain),
            };
            Ok((domains, unit))
        })?;
        let (mut short, mut slots) = (Vec::new(), BTreeMap::new());
        let mut remedy = "";
        self.visit_serving(leader, view, ContainerId(0), |cluster, container, row| {
            let wanted = match change {
                DatanodeChange::Decommission => replicas_target(row.replication),
                _ => cluster.replicas_in_maintenance(row),
            };
            let slots = slots.entry(row.replication).or_insert_with(|| {
                let others = cluster.alive_in_service().filter(|other| *other != id);
                cluster.topology().slots(others, row.replication)
            });
            if !row.is_retired() && *slots < wanted && row.valid().any(|it| it.datanode == id) {
                short.push(row.origin(container));
                if row.is_coded() {
                    remedy = ", choose a narrower code with `ferrozone admin coding set`";
                }
            }
            ControlFlow::Continue(())
        })
        .await?;

        Ok((!short.is_empty()).then(|| {
            format!(
                "{} would stay below their redundancy: {others} {unit} are in service. Add \
                 datanodes{remedy}, or force it",
                named(&short)
            )
        }))
    }

    async fn refuse_to_forget(
        &self,
        leader: &ScmLeader,
        view: &ReadView,
        id: DatanodeId,
    ) -> Result<Option<String>, Failure> {
        let is_gone = self.decide(leader, view, |cluster| {
            Ok(cluster.fleet.liveness(cluster.config, id, cluster.now_ns) == Liveness::Dead
                || cluster.operational(id) == OperationalState::Decommissioned)
        })?;
        if !is_gone {
            return Ok(Some(format!(
                "datanode {id} is neither dead nor decommissioned: decommission it first, or \
                 stop it and wait"
            )));
        }

        // A new leader has not received the reports of all replicas yet.
        let mut lost = self.only_on(leader, view, id).await?;
        for _ in 0..LOSS_RECHECKS {
            if lost.is_empty() {
                break;
            }
            tokio::time::sleep(LOSS_RECHECK_INTERVAL).await;
            lost = self.only_on(leader, view, id).await?;
        }

        Ok((!lost.is_empty()).then(|| {
            format!(
                "{} have no other replica that can be read in full: keys would be lost. To \
                 forget the datanode anyway, force it",
                named(&lost)
            )
        }))
    }

    /// Returns the containers with blocks that no other datanode can read.
    async fn only_on(
        &self,
        leader: &ScmLeader,
        view: &ReadView,
        id: DatanodeId,
    ) -> Result<Vec<ContainerId>, Failure> {
        let mut lost = Vec::new();
        self.visit_serving(leader, view, ContainerId(0), |cluster, container, row| {
            let is_here = row.valid().any(|replica| replica.datanode == id);
            let others = row.valid().filter(|replica| {
                replica.datanode != id
                    && matches!(
                        cluster.replica_health(container, row, replica),
                        ReplicaHealth::Healthy | ReplicaHealth::Present
                    )
            });
            let has_other = row.distinct(others) >= row.replication.needed();
            if (is_here && !has_other && !row.is_retired())
                || cluster.may_have_last_copy(container, row, id)
            {
                lost.push(row.origin(container));
            }
            ControlFlow::Continue(())
        })
        .await?;
        Ok(lost)
    }

    async fn propose_checked(&self, command: Command) -> Result<(), Failure> {
        match self.propose(command, Priority::Freeing).await? {
            Reply::Refused(why) => Err(Failure::new(Status::Invalid, why)),
            _ => Ok(()),
        }
    }
}

impl<R: Rows> ClusterView<'_, R> {
    fn datanode_infos(&self, findings: &ReplicationFindings) -> Vec<DatanodeInfo> {
        let infos = self.nodes.iter().map(|(id, row)| {
            let (containers, containers_needing_it) =
                findings.by_node.get(id).copied().unwrap_or_default();
            let node = self.fleet.node(*id);
            DatanodeInfo {
                datanode: DatanodeAddress { id: *id, address: row.address.clone() },
                node: row.node.clone(),
                rack: row.rack.clone(),
                liveness: self.liveness_info(*id),
                silent_ms: node.map(|_| self.fleet.silence_ms(*id, self.now_ns)),
                operational: operational_info(row.operational),
                maintenance_until_ms: row.maintenance_until_ms,
                disks: node.map(|node| node.disks.clone()).unwrap_or_default(),
                containers,
                containers_needing_it,
            }
        });
        infos.collect()
    }

    fn liveness_info(&self, id: DatanodeId) -> LivenessInfo {
        match self.fleet.liveness(self.config, id, self.now_ns) {
            Liveness::Live => LivenessInfo::Live,
            Liveness::Silent => LivenessInfo::Silent,
            Liveness::Stale => LivenessInfo::Stale,
            Liveness::Dead => LivenessInfo::Dead,
            Liveness::Unknown => LivenessInfo::Unknown,
        }
    }

    fn details(&self, id: ContainerId, row: &ContainerRow) -> ContainerDetails {
        let replicas = row.replicas.iter().map(|replica| {
            let report = self.fleet.report(replica.datanode, id, replica.generation);
            let is_damaged = report.is_some_and(|report| report.is_unhealthy);
            let is_gone = replica.state == ReplicaState::Valid
                && self.replica_health(id, row, replica) == ReplicaHealth::Gone;
            ReplicaInfo {
                datanode: replica.datanode,
                node: self
                    .nodes
                    .get(&replica.datanode)
                    .map(|node| node.node.clone())
                    .unwrap_or_default(),
                disk: report.map(|report| report.disk.clone()).unwrap_or_default(),
                generation: replica.generation,
                state: match replica.state {
                    ReplicaState::Valid => "valid",
                    ReplicaState::Copying => "copying",
                    ReplicaState::Invalid => "invalid",
                    ReplicaState::Deleting => "deleting",
                }
                .to_owned(),
                liveness: self.liveness_info(replica.datanode),
                is_reported: report.is_some(),
                is_sealed: report.is_some_and(|report| report.is_sealed),
                is_unhealthy: is_damaged || is_gone,
                used_bytes: report.map_or(0, |report| report.used_bytes),
                block_count: report.map_or(0, |report| report.block_count),
                deletion_done: report.map_or(0, |report| report.deletion_done),
                shard: row.is_coded().then_some(replica.index),
            }
        });

        let mut replicas: Vec<ReplicaInfo> = replicas.collect();
        replicas.sort_by_key(|replica| replica.shard);

        ContainerDetails {
            container: row.origin(id),
            state: row.state,
            replication: row.replication,
            pipeline: row.pipeline,
            created_ms: row.created_ms,
            health: self.health(id, row),
            replicas,
            stored_as: row.coding.origin.map(|_| id),
        }
    }

    fn copies(&self) -> Result<Vec<CopyInfo>, StoreError> {
        let mut copies = Vec::new();
        for id in tended_containers(self.rows)? {
            let Some(row) = container(self.rows, id)?.filter(|row| !row.is_standby()) else {
                continue;
            };
            for replica in
                row.replicas.iter().filter(|replica| replica.state == ReplicaState::Copying)
            {
                // A shard that is decoded is about as large as any of its sources.
                let decoded_from = || self.readable(id, &row).first().map(|(it, _)| it.key());
                let Some((source, generation)) = replica.source.or_else(decoded_from) else {
                    continue;
                };

                let total_bytes = self
                    .fleet
                    .report(source, id, generation)
                    .map_or(0, |report| report.written_bytes);
                let report = self.fleet.report(replica.datanode, id, replica.generation);
                let received_bytes = match report.map(|report| report.condition) {
                    Some(ReplicaCondition::Copying { received_bytes }) => received_bytes,
                    Some(ReplicaCondition::CopyVerified) => total_bytes,
                    _ => 0,
                };
                let target = replica.datanode;
                copies.push(CopyInfo {
                    container: row.origin(id),
                    source,
                    target,
                    received_bytes,
                    total_bytes,
                });
            }
        }
        Ok(copies)
    }

    /// Counts dead datanodes too, as `apply` does.
    fn others_in_service(&self, id: DatanodeId) -> u64 {
        let others = self.nodes.iter().filter(|(other, _)| **other != id);
        others.filter(|(_, row)| row.operational == OperationalState::InService).count() as u64
    }
}

/// Formats containers as `3 containers (1, 2, 7)`.
fn named(containers: &[ContainerId]) -> String {
    let mut ids: Vec<String> =
        containers.iter().take(NAMED_MAX).map(ContainerId::to_string).collect();
    if containers.len() > NAMED_MAX {
        ids.push("...".to_owned());
    }
    let noun = if containers.len() == 1 { "container" } else { "containers" };
    format!("{} {noun} ({})", containers.len(), ids.join(", "))
}

fn operational_info(operational: OperationalState) -> OperationalInfo {
    match operational {
        OperationalState::InService => OperationalInfo::InService,
        OperationalState::Decommissioning => OperationalInfo::Decommissioning,
        OperationalState::Decommissioned => OperationalInfo::Decommissioned,
        OperationalState::EnteringMaintenance => OperationalInfo::EnteringMaintenance,
        OperationalState::Maintenance => OperationalInfo::Maintenance,
    }
}

fn pipelines(rows: &impl Rows) -> Result<Vec<PipelineInfo>, StoreError> {
    let mut containers: BTreeMap<_, Vec<ContainerId>> = BTreeMap::new();
    for id in active_containers(rows)? {
        if let Some(row) = container(rows, id)?.filter(|row| row.state == ContainerState::Open) {
            containers.entry(row.pipeline).or_default().push(id);
        }
    }

    let mut found = Vec::new();
    for (id, containers) in containers {
        if let Some(row) = load::<PipelineRow>(rows, PIPELINE, &id.to_be_bytes())? {
            found.push(PipelineInfo {
                id,
                replication: row.replication,
                members: row.members,
                containers,
            });
        }
    }
    Ok(found)
}

/// Calls `visit` for every container after `after`, ascending, until it breaks.
fn each_container(
    rows: &impl Rows,
    after: ContainerId,
    mut visit: impl FnMut(ContainerId, &ContainerRow) -> ControlFlow<()>,
) -> Result<(), StoreError> {
    let from = ContainerId(after.0.saturating_add(1)).to_be_bytes();
    scan(rows, CONTAINER, &from, None, |row_key, row: ContainerRow| {
        Ok(visit(ContainerId(parse_number(CONTAINER, row_key)?), &row))
    })
}

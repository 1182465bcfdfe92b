//! Shows datanodes, containers and their health to operators.
//!
//! Each call makes its own pass over the containers, because operators want the present state and
//! not that of the leader's last pass.
//!
//! Not here: changing states (`operator`), erasure coding (`coding`).

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use consensus::{Rows, StoreError};
use wire::block::{DatanodeAddress, Replication};
use wire::domain::FailureDomain;
use wire::ids::ContainerId;
use wire::operator::{
    ContainerDetails, ContainerHealth, CopyInfo, DatanodeInfo, GetContainers, ListContainers,
    OperationalInfo, PAGE_MAX, PipelineInfo, Redundancy, RepairInfo, ReplicaInfo, ScmOverview,
};
use wire::scm::{ContainerState, ReplicaCondition};
use wire::status::{Failure, Status};

use super::Scm;
use super::leader::ScmLeader;
use crate::containers::spread::losses_survived;
use crate::containers::{ContainerView, Replica, ReplicaHealth};
use crate::error::store_failure;
use crate::nodes::{ClusterView, Liveness};
use crate::placement::{awaited_domains, lacks_space};
use crate::replication::findings::ReplicationFindings;
use crate::replication::health::health;
use crate::schema::{
    DELETION, LEASE, OperationalState, PIPELINE, PipelineRow, ReplicaState, active_containers,
    container, load, replicating_containers,
};
use crate::state::find_serving;

impl Scm {
    pub(crate) async fn list_datanodes(
        &self,
        leader: &ScmLeader,
    ) -> Result<Vec<DatanodeInfo>, Failure> {
        let view = self.read().await?;
        let mut findings = ReplicationFindings::default();
        self.visit_containers(leader, &view, ContainerId(0), |container| {
            findings.add(container, &leader.replication.lock().activity);
            ControlFlow::Continue(())
        })
        .await?;
        self.decide(leader, &view, |cluster| Ok(datanode_infos(cluster, &findings)))
    }

    pub(crate) async fn list_containers(
        &self,
        leader: &ScmLeader,
        request: ListContainers,
    ) -> Result<Vec<ContainerDetails>, Failure> {
        let view = self.read().await?;
        let max = request.max.clamp(1, PAGE_MAX) as usize;
        let mut found = Vec::new();

        self.visit_serving(leader, &view, request.after, |container| {
            let fits = request.state.is_none_or(|state| container.row.state == state)
                && request.datanode.is_none_or(|datanode| container.on(datanode).is_some())
                && request.health.is_none_or(|wanted| health(container).contains(&wanted));
            if fits {
                found.push(details(container));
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
                found.extend(
                    find_serving(&*view, id)?
                        .map(|(id, row)| details(&ContainerView::new(cluster, id, &row))),
                );
            }
            Ok(found)
        })
    }

    pub(crate) async fn list_pipelines(&self) -> Result<Vec<PipelineInfo>, Failure> {
        let view = self.read().await?;
        pipelines(&*view).map_err(store_failure)
    }

    pub(crate) async fn get_repair(&self, leader: &ScmLeader) -> Result<RepairInfo, Failure> {
        let view = self.read().await?;
        let (mut findings, mut redundancy) =
            (ReplicationFindings::default(), Redundancy::default());
        self.visit_containers(leader, &view, ContainerId(0), |container| {
            findings.add(container, &leader.replication.lock().activity);
            count_redundancy(container, &mut redundancy);
            ControlFlow::Continue(())
        })
        .await?;
        let copies = self.decide(leader, &view, |cluster| copies(cluster, &*view))?;

        Ok(RepairInfo {
            missing: findings.missing,
            under_replicated: findings.under_replicated,
            over_replicated: findings.over_replicated,
            unhealthy: findings.unhealthy,
            deleting: findings.deleting,
            copies,
            bytes_per_second: self.config().repair_bandwidth,
            redundancy,
            misplaced: findings.mis_replicated,
            beyond_repair: findings.beyond_repair,
        })
    }

    pub(crate) async fn get_overview(&self, leader: &ScmLeader) -> Result<ScmOverview, Failure> {
        let view = self.read().await?;
        let both = [Replication::One, Replication::Three];
        let (awaiting, without_room, failure_domain) = self.decide(leader, &view, |cluster| {
            let without_room =
                both.into_iter().filter(|replication| lacks_space(cluster, *replication));
            let (topology, candidates) = (cluster.topology(), cluster.candidates());
            let awaiting = both.into_iter().filter_map(|replication| {
                Some((replication, awaited_domains(topology, replication, &candidates)?))
            });
            Ok((awaiting.unzip(), without_room.collect(), cluster.domain))
        })?;
        let (awaiting_types, awaiting) = awaiting;

        let counted = |table| count(&*view, table).map_err(store_failure);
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

        self.visit_containers(leader, &view, ContainerId(0), |container| {
            match container.row.state {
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
}

fn datanode_infos(cluster: &ClusterView<'_>, findings: &ReplicationFindings) -> Vec<DatanodeInfo> {
    let infos = cluster.nodes.iter().map(|(id, row)| {
        let (containers, containers_needing_it) =
            findings.by_node.get(id).copied().unwrap_or_default();
        let node = cluster.fleet.node(*id);
        DatanodeInfo {
            datanode: DatanodeAddress { id: *id, address: row.address.clone() },
            node: row.node.clone(),
            rack: row.rack.clone(),
            liveness: cluster.liveness(*id),
            silent_ms: node.map(|_| cluster.fleet.silence_ms(*id, cluster.now_ns)),
            operational: operational_info(row.operational),
            maintenance_until_ms: row.maintenance_until_ms,
            disks: node.map(|node| node.disks.clone()).unwrap_or_default(),
            containers,
            containers_needing_it,
        }
    });
    infos.collect()
}

fn details(container: &ContainerView<'_>) -> ContainerDetails {
    let ContainerView { cluster, id, row, .. } = *container;
    let replicas = container.replicas.iter().map(|replica| {
        let (report, node) = (replica.report, cluster.nodes.get(&replica.datanode));
        let is_damaged = report.is_some_and(|report| report.is_unhealthy);
        let is_gone = replica.health == ReplicaHealth::Gone;
        ReplicaInfo {
            datanode: replica.datanode,
            node: node.map(|node| node.node.clone()).unwrap_or_default(),
            disk: report.map(|report| report.disk.clone()).unwrap_or_default(),
            generation: replica.generation,
            state: match replica.state {
                ReplicaState::Valid => "valid",
                ReplicaState::Copying => "copying",
                ReplicaState::Invalid => "invalid",
                ReplicaState::Deleting => "deleting",
            }
            .to_owned(),
            liveness: replica.liveness,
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
        health: health(container),
        replicas,
        stored_as: row.coding.origin.map(|_| id),
    }
}

fn copies(cluster: &ClusterView<'_>, rows: &impl Rows) -> Result<Vec<CopyInfo>, StoreError> {
    let mut copies = Vec::new();
    for (id, row) in replicating_containers(rows)?.into_iter().filter(|(_, row)| !row.is_standby())
    {
        let container = ContainerView::new(cluster, id, &row);
        for replica in container.in_state(ReplicaState::Copying) {
            // A shard that is decoded is about as large as any of its sources.
            let decoded_from = || container.readable().next().map(|(it, _)| it.key());
            let Some((source, generation)) = replica.source.or_else(decoded_from) else {
                continue;
            };

            let total_bytes = cluster
                .fleet
                .report(source, id, generation)
                .map_or(0, |report| report.written_bytes);
            let received_bytes = match replica.report.map(|report| report.condition) {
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

/// Adds a container to `counts`. Its health says what repair must do, and trusts datanodes that are
/// away for a while. These counts say what is known.
fn count_redundancy(container: &ContainerView<'_>, counts: &mut Redundancy) {
    let row = container.row;
    if row.is_retired() || row.is_standby() {
        return;
    }
    counts.single += u64::from(row.valid().count() == 1);
    counts.replicated += u64::from(row.valid().count() > 1);

    let (width, needed) = (row.replication.width(), row.replication.needed());
    let disks = container.count(Replica::is_confirmed);
    counts.below_two += u64::from(width > 1 && disks <= needed);

    let nodes = container.cluster.topology().spread(container.datanodes(Replica::is_confirmed));
    counts.sharing_node += u64::from(match row.is_coded() {
        true => disks > needed && losses_survived(container, FailureDomain::Node) == 0,
        false => nodes.of(FailureDomain::Node) < disks.min(width),
    });

    let is_short = |health: &ContainerHealth| {
        matches!(health, ContainerHealth::Missing | ContainerHealth::UnderReplicated)
    };
    let live =
        container.count(|it| it.state == ReplicaState::Valid && it.liveness == Liveness::Live);
    counts.unconfirmed += u64::from(live < width && !health(container).iter().any(is_short));
}

fn count(rows: &impl Rows, table: consensus::Table) -> Result<u64, StoreError> {
    let mut count = 0;
    rows.scan(table, &[], None, &mut |_, _| {
        count += 1;
        ControlFlow::Continue(())
    })?;
    Ok(count)
}

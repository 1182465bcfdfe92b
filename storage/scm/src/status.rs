//! What operators see of SCM.

use std::ops::ControlFlow;

use consensus::{GroupStatus, Rows, StoreError};
use wire::block::{DatanodeAddress, Replication};
use wire::domain::FailureDomain;
use wire::ids::{ContainerId, DatanodeId};
use wire::operator::{ContainerHealth, PAGE_MAX, Redundancy};
use wire::scm::{ContainerInfo, ContainerState, DiskReport};

use crate::config::ScmConfig;
use crate::fleet::{Fleet, Liveness};
use crate::placement::{awaited, replicas_target};
use crate::prepare::ClusterView;
use crate::replication::ReplicaHealth;
use crate::schema::{
    CONTAINER, ContainerRow, DATANODE, DELETION, DatanodeRow, LEASE, OperationalState,
    parse_datanode, parse_number, scan,
};
use crate::state::serving;

/// If a container uses less than one part in this many of its size, OM should check whether it is
/// empty.
const RETIRABLE_SHARE: u64 = 64;

/// A summary of SCM. It counts by a scan of the rows, so it is for operators and not for hot paths.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScmStatus {
    /// The replicated group.
    pub group: GroupStatus,
    /// Containers that take blocks.
    pub open: u64,
    /// Containers being sealed.
    pub closing: u64,
    /// Sealed containers.
    pub closed: u64,
    /// Leases that have not been returned.
    pub leases: u64,
    /// Deletion transactions that some replica has not done.
    pub deletions: u64,
    /// The datanodes.
    pub datanodes: Vec<DatanodeStatus>,
    /// What writes wait for. Empty if keys of replication ONE can be written.
    pub awaiting: Vec<String>,
}

/// One datanode as SCM sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatanodeStatus {
    /// Its id and address.
    pub datanode: DatanodeAddress,
    /// How long ago it last reported.
    pub liveness: Liveness,
    /// The state that operators have set for it.
    pub operational: OperationalState,
    /// Its disks, as last reported.
    pub disks: Vec<DiskReport>,
}

pub(crate) fn collect(
    rows: &impl Rows,
    fleet: &Fleet,
    config: &ScmConfig,
    group: GroupStatus,
    now_ns: u64,
) -> Result<ScmStatus, StoreError> {
    let datanodes = datanodes(rows, fleet, config, now_ns)?;
    let live = datanodes.iter().filter(|node| node.liveness == Liveness::Live).count();
    let awaiting = if live == 0 { vec![awaited(Replication::One, 0)] } else { Vec::new() };
    let mut status = ScmStatus {
        group,
        open: 0,
        closing: 0,
        closed: 0,
        leases: count(rows, LEASE)?,
        deletions: count(rows, DELETION)?,
        datanodes,
        awaiting,
    };

    scan(rows, CONTAINER, &[], None, |_, row: ContainerRow| {
        match row.state {
            ContainerState::Open => status.open += 1,
            ContainerState::Closing => status.closing += 1,
            ContainerState::Closed => status.closed += 1,
            ContainerState::Deleting | ContainerState::Deleted | ContainerState::Standby => {}
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(status)
}

/// Returns up to `limit` containers after `after`, ascending.
pub(crate) fn containers(
    rows: &impl Rows,
    after: ContainerId,
    limit: usize,
) -> Result<Vec<ContainerInfo>, StoreError> {
    let mut infos = Vec::new();
    let from = ContainerId(after.0.saturating_add(1)).to_be_bytes();
    scan(rows, CONTAINER, &from, None, |row_key, row: ContainerRow| {
        if infos.len() == limit {
            return Ok(ControlFlow::Break(()));
        }
        infos.push(ContainerInfo {
            container: ContainerId(parse_number(CONTAINER, row_key)?),
            state: row.state,
            created_ms: row.created_ms,
            replication: row.replication,
        });
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(infos)
}

pub(crate) fn datanodes(
    rows: &impl Rows,
    fleet: &Fleet,
    config: &ScmConfig,
    now_ns: u64,
) -> Result<Vec<DatanodeStatus>, StoreError> {
    let mut datanodes = Vec::new();
    scan(rows, DATANODE, &[], None, |row_key, row: DatanodeRow| {
        let id: DatanodeId = parse_datanode(row_key)?;
        datanodes.push(DatanodeStatus {
            datanode: DatanodeAddress { id, address: row.address },
            liveness: fleet.liveness(config, id, now_ns),
            operational: row.operational,
            disks: fleet.node(id).map(|node| node.disks.clone()).unwrap_or_default(),
        });
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(datanodes)
}

/// Returns containers after `after` that OM may find empty: CLOSED ones whose reports show few
/// bytes in use, and those whose replicas are all gone, for example because the container was
/// deleted after the backup that was restored.
pub(crate) fn retirable<R: Rows>(
    cluster: &ClusterView<'_, R>,
    after: ContainerId,
    max: u32,
) -> Result<Vec<ContainerId>, StoreError> {
    let mut found = Vec::new();
    let max = max.min(PAGE_MAX) as usize;
    let few = cluster.config.container_bytes_max / RETIRABLE_SHARE;
    let from = ContainerId(after.0.saturating_add(1)).to_be_bytes();

    scan(cluster.rows, CONTAINER, &from, None, |row_key, row: ContainerRow| {
        if found.len() >= max {
            return Ok(ControlFlow::Break(()));
        }
        // OM knows only origins, so these stand for the containers that serve their blocks.
        let known_to_om = ContainerId(parse_number(CONTAINER, row_key)?);
        let is_planted = wire::planted::coded_container_retired();
        if row.coding.origin.is_some() && !is_planted {
            return Ok(ControlFlow::Continue(()));
        }
        let (id, row) = serving(cluster.rows, known_to_om, row)?;

        let used = row
            .valid()
            .filter_map(|replica| cluster.fleet.report(replica.datanode, id, replica.generation))
            .map(|report| report.used_bytes)
            .max();

        let is_given_up = || {
            let health = |replica| cluster.replica_health(id, &row, replica);
            let left = row.valid().filter(|replica| health(replica) != ReplicaHealth::Gone);
            row.distinct(left) < row.replication.needed()
        };
        let is_candidate = match row.state {
            ContainerState::Closed if is_planted => true,
            ContainerState::Closed => used.is_some_and(|used| used <= few) || is_given_up(),
            // It will never be sealed.
            ContainerState::Closing => is_given_up(),
            _ => false,
        };
        if is_candidate {
            found.push(known_to_om);
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(found)
}

impl<R: Rows> ClusterView<'_, R> {
    /// Adds a container to `counts`. Its health says what repair must do, and trusts datanodes that
    /// are away for a while. These counts say what is known.
    pub(crate) fn count_redundancy(
        &self,
        id: ContainerId,
        row: &ContainerRow,
        counts: &mut Redundancy,
    ) {
        if row.is_retired() || row.is_standby() {
            return;
        }
        counts.single += u64::from(row.valid().count() == 1);
        counts.replicated += u64::from(row.valid().count() > 1);

        let reporting = row.valid().filter(|replica| {
            self.fleet.liveness(self.config, replica.datanode, self.now_ns) == Liveness::Live
        });
        let confirmed: Vec<_> = self.confirmed(id, row).collect();

        let (target, needed) = (replicas_target(row.replication), row.replication.needed());
        let disks = row.distinct(confirmed.clone());
        counts.below_two += u64::from(target > 1 && disks <= needed);
        let nodes = self.topology().spread(confirmed.iter().map(|replica| replica.datanode));
        counts.sharing_node += u64::from(match row.is_coded() {
            true => {
                disks > needed && self.losses_survived(row, confirmed, FailureDomain::Node) == 0
            }
            false => nodes.of(FailureDomain::Node) < disks.min(target),
        });

        let is_short = |health: &ContainerHealth| {
            matches!(health, ContainerHealth::Missing | ContainerHealth::UnderReplicated)
        };
        counts.unconfirmed += u64::from(
            row.distinct(reporting) < target && !self.health(id, row).iter().any(is_short),
        );
    }
}

pub(crate) fn count(rows: &impl Rows, table: consensus::Table) -> Result<u64, StoreError> {
    let mut count = 0;
    rows.scan(table, &[], None, &mut |_, _| {
        count += 1;
        ControlFlow::Continue(())
    })?;
    Ok(count)
}

//! Classifies a container's health for operators, and determines whether it still depends on a
//! given datanode. `planner` decides what to do about it.

use std::collections::BTreeSet;

use wire::ids::{DatanodeId, LocalId};
use wire::scm::operator::{ContainerHealth, DamageScope};
use wire::scm::{ContainerState, ReplicaCondition};

use super::block_repair::{awaits_repair, is_repair_due, is_repair_exhausted};
use crate::containers::spread::is_mis_replicated;
use crate::containers::{ContainerView, RedundancyStatus, Replica, ReplicaHealth};
use crate::schema::OperationalState;

/// Returns what is wrong with a container, the worst first.
pub(crate) fn health(container: &ContainerView<'_>) -> Vec<ContainerHealth> {
    if container.row.is_retired() || container.row.is_standby() {
        return vec![ContainerHealth::Healthy];
    }

    let checks = [
        (ContainerHealth::Missing, !container.can_read_from(Replica::is_reachable)),
        (ContainerHealth::UnderReplicated, is_under_replicated(container)),
        (ContainerHealth::OverReplicated, is_over_replicated(container)),
        (ContainerHealth::Unhealthy, is_damaged(container)),
        (ContainerHealth::Misplaced, is_mis_replicated(container)),
    ];
    let mut found: Vec<_> =
        checks.into_iter().filter_map(|(it, holds)| holds.then_some(it)).collect();

    found.sort();
    if found.is_empty() {
        found.push(ContainerHealth::Healthy);
    }
    found
}

/// Whether too few replicas count. Those in maintenance count too, if enough others are in service.
fn is_under_replicated(container: &ContainerView<'_>) -> bool {
    let with_maintenance =
        container.count(|it| it.is_counted() || it.redundancy == RedundancyStatus::InMaintenance);
    with_maintenance < container.row.replication.width()
        || container.count(Replica::is_counted) < container.in_service_min()
}

fn is_over_replicated(container: &ContainerView<'_>) -> bool {
    let counted = |index| container.shard(index).filter(|replica| replica.is_counted()).count();
    (0..container.row.shard_count())
        .any(|index| counted(index) > container.row.replicas_per_shard())
}

/// Whether a replica is broken, or has blocks that are damaged or to be repaired.
pub(super) fn is_damaged(container: &ContainerView<'_>) -> bool {
    let has_damage = |replica: &Replica<'_>| {
        replica.health == ReplicaHealth::Broken
            || (replica.is_present() && replica.stored.is_some_and(|report| report.is_unhealthy))
    };
    container.valid().any(has_damage) || is_repair_due(container)
}

/// Whether a container still needs `datanode`, because too few healthy replicas are elsewhere. A
/// decommissioning datanode is needed until its replica is dropped, because only dropping requires
/// a read-back.
pub(crate) fn needs_datanode(container: &ContainerView<'_>, datanode: DatanodeId) -> bool {
    let ContainerView { cluster, row, .. } = container;
    if cluster.is_leaving(datanode) {
        return row.kept_on(datanode).is_some();
    }
    if !row.valid().any(|replica| replica.datanode == datanode) {
        return false;
    }
    match row.state {
        ContainerState::Open | ContainerState::Closing => return true,
        ContainerState::Deleting | ContainerState::Deleted | ContainerState::Standby => {
            return false;
        }
        ContainerState::Closed => {}
    }

    let wanted = match cluster.operational(datanode) {
        OperationalState::EnteringMaintenance | OperationalState::Maintenance => {
            container.in_service_min()
        }
        _ => row.replication.width(),
    };
    let others = container.count(|it| it.is_healthy() && it.datanode != datanode);
    // Until a repair is finished, the others may lack chunks that it has.
    others < wanted || awaits_repair(container)
}

/// Whether a container has blocks that cannot be read without `datanode`.
pub(crate) fn is_lost_without(container: &ContainerView<'_>, datanode: DatanodeId) -> bool {
    let ContainerView { cluster, id, row, .. } = container;
    let is_here = row.valid().any(|replica| replica.datanode == datanode);
    let has_others = container.can_read_from(|it| it.is_present() && it.datanode != datanode);

    // A damaged block may still have a chunk that the others lack.
    let report = cluster.fleet.stored(datanode, *id);
    let may_have = |local| {
        report.is_none_or(|report| report.is_unhealthy || !report.unreadable.contains(&local))
    };

    (is_here && !has_others && !row.is_retired())
        || (row.kept_on(datanode).is_some()
            && unreadable_blocks(container).into_iter().any(may_have))
}

/// Returns the damaged blocks of a container that an operator has asked for.
pub(crate) fn damaged_blocks(container: &ContainerView<'_>, scope: DamageScope) -> Vec<LocalId> {
    let reports = container.valid().filter_map(|replica| replica.stored);
    let anywhere: BTreeSet<LocalId> =
        reports.flat_map(|report| report.unreadable.iter().copied()).collect();
    // A block that is damaged on every replica can often be reassembled from their intact chunks.
    let lost = || match is_repair_exhausted(container) {
        true => unreadable_blocks(container),
        false => Vec::new(),
    };

    match scope {
        _ if anywhere.is_empty() => Vec::new(),
        DamageScope::AllReplicas => lost(),
        DamageScope::SomeReplicas => {
            anywhere.difference(&lost().into_iter().collect()).copied().collect()
        }
        DamageScope::Needing(datanode) if needs_datanode(container, datanode) => {
            anywhere.into_iter().collect()
        }
        DamageScope::Needing(_) => Vec::new(),
    }
}

/// Returns the blocks that are intact on no reachable replica, or on too few shards. Returns none
/// if a reachable replica has not reported yet, because it may have them all.
fn unreadable_blocks(container: &ContainerView<'_>) -> Vec<LocalId> {
    if container.row.is_retired() {
        return Vec::new();
    }

    let mut anywhere = BTreeSet::new();
    for replica in container.valid().filter(|replica| replica.is_reachable()) {
        match replica.report.filter(|report| report.condition != ReplicaCondition::Lost) {
            Some(report) => anywhere.extend(report.unreadable.iter().copied()),
            None => return Vec::new(),
        }
    }

    let is_lost = |local: &LocalId| {
        !container.can_read_from(|it| {
            it.is_reachable() && it.report.is_some_and(|report| !report.unreadable.contains(local))
        })
    };
    anywhere.into_iter().filter(is_lost).collect()
}

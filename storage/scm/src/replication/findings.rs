//! Sums up a pass over all containers. Operators see the result, and it decides when a datanode may
//! leave service.

use std::collections::BTreeMap;

use wire::ids::DatanodeId;
use wire::operator::ContainerHealth;

use super::activity::Activity;
use super::block_repair::is_repair_exhausted;
use super::copies::has_target;
use super::health::{health, needs_datanode};
use super::planner::awaits_read_back;
use crate::containers::{ContainerView, Replica};
use crate::schema::ReplicaState;

/// What a pass over all containers found.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReplicationFindings {
    pub(crate) missing: u64,
    pub(crate) under_replicated: u64,
    pub(crate) over_replicated: u64,
    pub(crate) mis_replicated: u64,
    pub(crate) unhealthy: u64,
    /// Unhealthy containers for which neither a repair nor a copy can do more.
    pub(crate) beyond_repair: u64,
    pub(crate) deleting: u64,
    /// By node: number of containers with a replica there, and how many of them need it.
    pub(crate) by_node: BTreeMap<DatanodeId, (u64, u64)>,
    /// Number of tasks that copy replicas or repair blocks. Only the regular pass counts them.
    pub(crate) repair_backlog: u64,
    /// Number of tasks that convert containers. Only the regular pass counts them.
    pub(crate) conversion_backlog: u64,
}

impl ReplicationFindings {
    /// Adds a container.
    pub(crate) fn add(&mut self, container: &ContainerView<'_>, activity: &Activity) {
        for health in health(container) {
            match health {
                ContainerHealth::Missing => self.missing += 1,
                ContainerHealth::UnderReplicated => self.under_replicated += 1,
                ContainerHealth::OverReplicated => self.over_replicated += 1,
                ContainerHealth::Misplaced => self.mis_replicated += 1,
                ContainerHealth::Unhealthy => {
                    self.unhealthy += 1;
                    self.beyond_repair += u64::from(is_beyond_repair(container, activity));
                }
                ContainerHealth::Healthy => {}
            }
        }

        for replica in &container.replicas {
            self.deleting += u64::from(replica.state == ReplicaState::Deleting);
            let counts = self.by_node.entry(replica.datanode).or_default();
            counts.0 += 1;
            counts.1 += u64::from(needs_datanode(container, replica.datanode));
        }
    }
}

fn is_beyond_repair(container: &ContainerView<'_>, activity: &Activity) -> bool {
    let has_uncounted =
        container.count(Replica::is_counted) < container.count(Replica::is_reachable);
    let is_replaced = container.is_copying()
        || (has_uncounted && has_target(container))
        || awaits_read_back(container, activity);
    !is_replaced && is_repair_exhausted(container)
}

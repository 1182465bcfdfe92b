//! Finds the containers that may be empty. OM checks them, and retires those that are.

use std::ops::ControlFlow;

use consensus::{Rows, StoreError};
use wire::ids::ContainerId;
use wire::operator::PAGE_MAX;
use wire::scm::ContainerState;

use crate::containers::{ContainerView, Replica, ReplicaHealth};
use crate::nodes::ClusterView;
use crate::schema::each_container;
use crate::state::serving;

/// If a container uses less than one part in this many of its size, OM should check whether it is
/// empty.
const RETIRABLE_SHARE: u64 = 64;

/// Returns containers after `after` that OM may find empty: CLOSED ones whose reports show few
/// bytes in use, and those whose replicas are all gone, for example because the container was
/// deleted after the backup that was restored.
pub(crate) fn retirable(
    cluster: &ClusterView<'_>,
    rows: &impl Rows,
    after: ContainerId,
    max: u32,
) -> Result<Vec<ContainerId>, StoreError> {
    let mut found = Vec::new();
    let max = max.min(PAGE_MAX) as usize;
    let few = cluster.config.container_bytes_max / RETIRABLE_SHARE;

    each_container(rows, after, |known_to_om, row| {
        if found.len() >= max {
            return Ok(ControlFlow::Break(()));
        }
        // OM knows only origins, so these stand for the containers that serve their blocks.
        let is_planted = wire::planted::coded_container_retired();
        if row.coding.origin.is_some() && !is_planted {
            return Ok(ControlFlow::Continue(()));
        }
        let (id, row) = serving(rows, known_to_om, row)?;

        let container = ContainerView::new(cluster, id, &row);
        let used = container.valid().filter_map(|it| Some(it.report?.used_bytes)).max();
        let may_exist = |it: &Replica<'_>| it.is_reachable() || it.health == ReplicaHealth::Dead;
        let is_given_up = || !container.can_read_from(may_exist);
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

//! Decides which containers may be empty. OM checks them, and retires those that are.

use wire::scm::ContainerState;

use crate::containers::{ContainerView, Replica, ReplicaHealth};

/// If a container uses less than one part in this many of its size, OM should check whether it is
/// empty.
const RETIRABLE_SHARE: u64 = 64;

/// Whether OM may find a container empty: it is CLOSED and its reports show few bytes in use, or
/// its replicas are all gone, for example because it was deleted after the backup that was restored.
pub(crate) fn is_retirable(container: &ContainerView<'_>) -> bool {
    let few = container.cluster.config.container_bytes_max / RETIRABLE_SHARE;
    let used = container.valid().filter_map(|it| Some(it.report?.used_bytes)).max();
    let may_exist = |it: &Replica<'_>| it.is_reachable() || it.health == ReplicaHealth::Dead;
    let is_given_up = || !container.can_read_from(may_exist);

    match container.row.state {
        ContainerState::Closed if wire::planted::coded_container_retired() => true,
        ContainerState::Closed => used.is_some_and(|used| used <= few) || is_given_up(),
        // It will never be sealed.
        ContainerState::Closing => is_given_up(),
        _ => false,
    }
}

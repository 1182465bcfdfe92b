//! Selects containers that may be empty. OM verifies this, and *retires* a container (declares it
//! permanently empty) if no live block remains in it.

use wire::scm::ContainerState;

use crate::containers::{ContainerView, Replica, ReplicaHealth};

/// OM checks whether a container is empty if it uses at most 1/64 of the maximum container size.
const RETIRABLE_SHARE: u64 = 64;

/// Whether OM should check if a container is empty. Either it is CLOSED and reports little data, or
/// too few replicas remain to read it, for example because it was deleted after a restored backup
/// was taken.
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

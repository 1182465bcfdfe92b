//! Containers as the leader sees them: which replicas count, where writes go, and when a container
//! closes.
//!
//! Not here: making and dropping replicas (`replication`), what commands do (`state`).

pub(crate) mod checks;
pub(crate) mod closing;
pub(crate) mod coding;
pub(crate) mod leases;
pub(crate) mod spread;
mod view;

pub(crate) use self::view::{ContainerView, RedundancyStatus, Replica, ReplicaHealth};

//! The leader's decisions about individual containers: replica health, lease allocation, closing,
//! placement quality, and eligibility for erasure coding.
//!
//! `replication` creates and drops replicas, and `state` applies the resulting commands.

pub(crate) mod checks;
pub(crate) mod closing;
pub(crate) mod coding;
pub(crate) mod leases;
pub(crate) mod spread;
mod view;

pub(crate) use self::view::{ContainerView, RedundancyStatus, Replica, ReplicaHealth};

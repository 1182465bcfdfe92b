//! What the leader remembers of the work that it has begun. None of it is logged.
//!
//! Copies and conversions are not here, because the rows list them as COPYING replicas.

use std::collections::BTreeMap;

use wire::ids::{ContainerId, DatanodeId};

use super::backoff::Backoff;
use super::read_back::ReadBacks;

/// The work under way in one term.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    pub(crate) read_backs: ReadBacks,
    /// For each datanode, the containers in which it gets orders to repair blocks.
    pub(crate) repairs: BTreeMap<DatanodeId, Vec<ContainerId>>,
    /// The replicas that the balancer is moving.
    pub(crate) moves: BTreeMap<ContainerId, ReplicaMove>,
    pub(crate) backoff: Backoff,
}

/// A replica on its way to another datanode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReplicaMove {
    pub(crate) from: DatanodeId,
    pub(crate) to: DatanodeId,
    pub(crate) bytes: u64,
}

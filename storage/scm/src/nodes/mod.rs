//! What the leader knows of datanodes: their liveness, their links, their reports, and the states that operators
//! have set.
//!
//! Not here: what follows from this for a container (`containers`).

mod fleet;
mod links;
mod operational;
mod reports;
mod view;

pub(crate) use self::fleet::{DatanodeReport, Fleet, Liveness, OrderKind};
pub(crate) use self::operational::next_operational;
pub(crate) use self::reports::{ReportedReplica, StoredReplicaId};
pub(crate) use self::view::{ClusterView, PlacementCandidate};

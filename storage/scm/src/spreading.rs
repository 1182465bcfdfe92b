//! The leader's decisions about failure domains: which one applies, which containers are misplaced,
//! and where their replicas may go.
//!
//! A misplaced container gets one more copy in another domain. The replication manager then drops
//! a replica that shares a domain, after the same read-back as for any surplus replica.
//!
//! Invariants:
//! * The failure domain rises by itself only once, from disk to node, and never falls by itself.
//! * No copy goes to a failure domain that has a replica that counts. So while one of three nodes
//!   is dead, its containers stay at two replicas.
//!
//! Not here: counting domains (`topology`), copying and dropping (`replication`).

use consensus::{Priority, Rows};
use wire::block::Replication;
use wire::domain::{FailureDomain, SetFailureDomain};
use wire::ids::{ContainerId, DatanodeId};
use wire::status::{Failure, Status};

use crate::command::{self, Command};
use crate::error::store_failure;
use crate::fleet::Liveness;
use crate::leader::ScmLeader;
use crate::placement::{PlacementCandidate, replicas_target};
use crate::prepare::ClusterView;
use crate::replication::ReplicaHealth;
use crate::schema::{ContainerRow, OperationalState, ReplicaRow, ReplicaState};
use crate::server::Scm;
use crate::state::logged_domain;
use crate::topology::Topology;

/// Minimum number of nodes or racks for them to become the failure domain: one for each replica.
const DOMAINS_MIN: usize = replicas_target(Replication::Three);

impl Scm {
    /// Makes nodes the failure domain if three of them take writes and none was logged before.
    pub(crate) async fn raise_failure_domain(&self, leader: &ScmLeader) -> Result<(), Failure> {
        let view = self.view()?;
        if logged_domain(&view).map_err(|error| store_failure(&error))?.is_some() {
            return Ok(());
        }
        let spread = self.decide(leader, &view, |cluster| {
            Ok(cluster.topology().spread(cluster.candidates().iter().map(|candidate| candidate.id)))
        })?;
        drop(view);

        if spread.of(FailureDomain::Node) >= DOMAINS_MIN {
            self.log_failure_domain(FailureDomain::Node, true).await?;
        }
        Ok(())
    }

    /// Handles an operator's choice of the failure domain.
    pub(crate) async fn set_failure_domain(
        &self,
        leader: &ScmLeader,
        request: SetFailureDomain,
    ) -> Result<(), Failure> {
        let _no_change_meanwhile = leader.changing_datanode.lock().await;
        let view = self.read().await?;
        let refusal =
            self.decide(leader, &view, |cluster| Ok(cluster.refuse_domain(request.domain)))?;
        drop(view);
        if let Some(refusal) = refusal {
            return Err(Failure::new(Status::Invalid, refusal));
        }

        let logged = self.log_failure_domain(request.domain, false).await;
        leader.restart_pass();
        logged
    }

    async fn log_failure_domain(
        &self,
        domain: FailureDomain,
        is_automatic: bool,
    ) -> Result<(), Failure> {
        let command = command::SetFailureDomain { domain, is_automatic };
        self.propose(Command::SetFailureDomain(command), Priority::Freeing).await?;
        tracing::info!(%domain, is_automatic, "set the failure domain");
        Ok(())
    }
}

impl<R: Rows> ClusterView<'_, R> {
    pub(crate) fn topology(&self) -> Topology<'_> {
        Topology { domain: self.domain, nodes: &self.nodes }
    }

    /// Returns how many replicas or shards of a container fit on these candidates.
    pub(crate) fn slots(
        &self,
        candidates: &[PlacementCandidate],
        replication: Replication,
    ) -> usize {
        self.topology().slots(candidates.iter().map(|candidate| candidate.id), replication)
    }

    /// Returns the datanodes in service that are not known to be dead.
    pub(crate) fn alive_in_service(&self) -> impl Iterator<Item = DatanodeId> + Clone {
        let alive = self.nodes.iter().filter(|(id, row)| {
            row.operational == OperationalState::InService
                && self.fleet.liveness(self.config, **id, self.now_ns) != Liveness::Dead
        });
        alive.map(|(id, _)| *id)
    }

    /// Returns why a failure domain cannot be chosen.
    fn refuse_domain(&self, domain: FailureDomain) -> Option<String> {
        let without_rack = self.alive_in_service().find(|id| self.nodes[id].rack.is_empty());
        if let Some(id) = without_rack.filter(|_| domain == FailureDomain::Rack) {
            return Some(format!(
                "datanode {id} names no rack, so nothing was changed. Set node.rack on every node \
                 with a datanode, and restart these nodes"
            ));
        }

        let count = self.topology().spread(self.alive_in_service()).of(domain);
        (domain > FailureDomain::Disk && count < DOMAINS_MIN).then(|| {
            format!(
                "three replicas need three {domain}s, but this cluster has {count} in service, so \
                 nothing was changed. Add or start nodes first"
            )
        })
    }

    /// Whether a VALID replica counts: its datanode is in service, and nothing bad is known of it.
    pub(crate) fn counts(&self, id: ContainerId, row: &ContainerRow, replica: &ReplicaRow) -> bool {
        self.operational(replica.datanode) == OperationalState::InService
            && matches!(
                self.replica_health(id, row, replica),
                ReplicaHealth::Healthy | ReplicaHealth::Present
            )
    }

    /// Returns the datanodes whose VALID replicas count.
    pub(crate) fn holders(&self, id: ContainerId, row: &ContainerRow) -> Vec<DatanodeId> {
        let counted = row.valid().filter(|replica| self.counts(id, row, replica));
        counted.map(|replica| replica.datanode).collect()
    }

    /// Whether the replicas of a container should be in other domains.
    pub(crate) fn is_misplaced(&self, id: ContainerId, row: &ContainerRow) -> bool {
        match row.is_coded() {
            true => self.are_shards_misplaced(id, row),
            false => !self.lacking_domains(id, row).is_empty(),
        }
    }

    /// Returns the datanodes in whose failure domains no copy may be made.
    pub(crate) fn occupied(&self, id: ContainerId, row: &ContainerRow) -> Vec<DatanodeId> {
        let copies = row.replicas.iter().filter(|replica| replica.state == ReplicaState::Copying);
        let mut occupied = self.holders(id, row);
        occupied.extend(copies.map(|replica| replica.datanode));
        occupied
    }

    /// Returns the datanodes from which a copy should be as far as possible. These are the occupied
    /// ones, and those that are expected back.
    pub(crate) fn expected_holders(&self, id: ContainerId, row: &ContainerRow) -> Vec<DatanodeId> {
        let is_expected = |replica: &&ReplicaRow| match self.replica_health(id, row, replica) {
            ReplicaHealth::Gone | ReplicaHealth::Broken => false,
            _ if self.is_maintained(replica.datanode) => true,
            ReplicaHealth::Dead { for_ms } => {
                for_ms < self.config.repair_delay_ms && !self.is_leaving(replica.datanode)
            }
            ReplicaHealth::Healthy | ReplicaHealth::Present => false,
        };
        let mut expected = self.occupied(id, row);
        expected.extend(row.valid().filter(is_expected).map(|replica| replica.datanode));
        expected
    }

    /// Returns the kinds of domain of which a container's replicas are in too few. The container is
    /// misplaced if there is any.
    pub(crate) fn lacking_domains(
        &self,
        id: ContainerId,
        row: &ContainerRow,
    ) -> Vec<FailureDomain> {
        // A replica in maintenance will count again, so nothing moves because of its absence.
        let mut holders = self.holders(id, row);
        let valid = row.valid().map(|replica| replica.datanode);
        holders.extend(valid.filter(|datanode| self.is_maintained(*datanode)));
        self.topology().lacking(&holders, replicas_target(row.replication), self.alive_in_service())
    }

    /// Returns a test of whether a replica on a datanode would bring a misplaced container into a
    /// domain that it lacks. `None` if the container is not misplaced.
    pub(crate) fn spreads_to(
        &self,
        id: ContainerId,
        row: &ContainerRow,
    ) -> Option<impl Fn(DatanodeId) -> bool> {
        let lacking = self.lacking_domains(id, row);
        if lacking.is_empty() {
            return None;
        }

        let (topology, holders) = (self.topology(), self.holders(id, row));
        let before = topology.spread(holders.iter().copied());
        Some(move |target| {
            let after = topology.spread_with(&holders, target);
            lacking.iter().any(|kind| after.of(*kind) > before.of(*kind))
        })
    }

    /// Whether a container is misplaced, has exactly its number of healthy replicas, and a datanode
    /// could take the copy that spreads it. With more replicas, one is dropped first.
    pub(crate) fn must_spread(&self, id: ContainerId, row: &ContainerRow) -> bool {
        if row.is_coded() {
            return self.crowded_shard(id, row).is_some();
        }
        self.spreads_to(id, row).is_some_and(|spreads_to| {
            self.healthy_in_service(id, row).len() == replicas_target(row.replication)
                && self.targets(id, row, 0).iter().any(|target| spreads_to(target.id))
        })
    }
}

//! The leader's regular work: it acts on reports, and passes over all containers.
//!
//! Decisions on reports read this replica's newest rows without asking a quorum. Their result is
//! either proposed, and checked again by `apply`, or an order that stays true for ever (see
//! `orders`). So heartbeats cost no round trip.
//!
//! Not here: the decisions (`replication`).

use std::collections::BTreeSet;
use std::sync::Arc;

use consensus::{Priority, ReadView, Rows, StoreError};
use wire::ids::ContainerId;
use wire::limits::CLOCK_SKEW_MS;
use wire::status::Failure;

use super::Scm;
use super::leader::{ContainerPass, ScmLeader};
use crate::command::{self, Command};
use crate::error::store_failure;
use crate::nodes::{ClusterView, next_operational};
use crate::replication::ReplicationManager;
use crate::replication::unlisted::{invalidate_moved, keep_unlisted};
use crate::schema::{
    META, active_containers, containers_after, containers_with_deletions, load, meta,
    replicating_containers,
};
use crate::state::Reply;

impl Scm {
    /// Does one round of regular work.
    pub(crate) async fn tick(&self, leader: &ScmLeader) -> Result<(), Failure> {
        self.follow_clock_back().await?;
        self.rotate_token_keys(leader).await?;
        self.raise_failure_domain(leader).await?;

        let view = self.view()?;
        let now_ns = self.clock().steady_ns();
        {
            let mut fleet = leader.fleet.lock();
            let watched = leader.replication.lock().watch(&mut fleet, &view, now_ns);
            watched.map_err(store_failure)?;
        }

        self.propose_all(self.decide(leader, &view, |cluster| keep_unlisted(cluster, &view))?)
            .await?;
        self.propose_all(self.decide(leader, &view, |cluster| invalidate_moved(cluster, &view))?)
            .await?;
        self.reconcile(leader, None).await?;
        self.advance_pass(leader).await?;
        self.manage(leader, ReplicationManager::begin_read_backs)
    }

    /// Proposes what the reports call for, in the given containers or wherever something is under
    /// way.
    pub(crate) async fn reconcile(
        &self,
        leader: &ScmLeader,
        containers: Option<BTreeSet<ContainerId>>,
    ) -> Result<(), Failure> {
        let _one_at_a_time = leader.reconciling.lock().await;
        let view = self.view()?;
        let commands = self.decide(leader, &view, |cluster| {
            let containers = match containers {
                Some(containers) => containers,
                None => busy_containers(&view)?,
            };
            leader.replication.lock().reconcile(cluster, &view, containers)
        })?;
        drop(view);
        self.propose_all(commands).await
    }

    /// Takes the next step of the pass over all containers. After the last step, draws conclusions
    /// from the whole pass.
    async fn advance_pass(&self, leader: &ScmLeader) -> Result<(), Failure> {
        let no_change_meanwhile = leader.changing_datanode.lock().await;
        let view = self.view()?;
        let after = leader.pass.lock().after;

        let (to_reconcile, is_last) = self.decide(leader, &view, |cluster| {
            let rows = containers_after(&view, after, self.config.scan_batch_size)?;
            let is_last = rows.len() < self.config.scan_batch_size;
            let mut pass = leader.pass.lock();
            let to_reconcile =
                leader.replication.lock().audit(cluster, &view, &rows, &mut pass.findings);
            pass.after = rows.last().map_or(ContainerId(0), |(id, _)| *id);
            if is_last {
                *pass = ContainerPass {
                    last: Some(Arc::new(std::mem::take(&mut pass.findings))),
                    ..ContainerPass::default()
                };
            }
            Ok((to_reconcile, is_last))
        })?;
        drop(view);
        drop(no_change_meanwhile);

        for id in to_reconcile {
            self.reconcile(leader, Some([id].into())).await?;
        }
        if is_last {
            self.conclude_pass(leader).await?;
        }
        Ok(())
    }

    async fn conclude_pass(&self, leader: &ScmLeader) -> Result<(), Failure> {
        // Lock first. A request that was under way has then discarded the findings that it made
        // obsolete.
        let _no_change_meanwhile = leader.changing_datanode.lock().await;
        let Some(findings) = leader.findings() else { return Ok(()) };

        leader.pass_ended.notify_one();

        let view = self.view()?;

        let commands = self.decide(leader, &view, |cluster| {
            let mut commands = Vec::new();
            for (id, row) in &cluster.nodes {
                let needing = findings.by_node.get(id).map_or(0, |counts| counts.1);
                if let Some((operational, maintenance_until_ms)) =
                    next_operational(row, needing, cluster.now_ms)
                {
                    let command = command::SetDatanode {
                        datanode: *id,
                        operational,
                        maintenance_until_ms,
                        others_in_service: None,
                    };
                    commands.push(Command::SetDatanode(command));
                }
            }
            Ok(commands)
        })?;
        drop(view);
        self.propose_all(commands).await
    }

    /// Calls the replication manager with the newest rows, the present reports and a seed.
    pub(crate) fn manage<T>(
        &self,
        leader: &ScmLeader,
        call: impl FnOnce(
            &mut ReplicationManager,
            &ClusterView<'_>,
            &ReadView,
            u64,
        ) -> Result<T, StoreError>,
    ) -> Result<T, Failure> {
        let (view, seed) = (self.view()?, wire::random::u64());
        self.decide(leader, &view, |cluster| {
            call(&mut leader.replication.lock(), cluster, &view, seed)
        })
    }

    pub(crate) async fn propose_all(&self, commands: Vec<Command>) -> Result<(), Failure> {
        for command in commands {
            if command.awaits_confirmation() && self.is_restore_unconfirmed()? {
                continue;
            }
            log_state_change(&command);
            if let Reply::Refused(why) = self.propose(command, Priority::Freeing).await? {
                tracing::debug!(why, "a decision came too late");
            }
        }
        Ok(())
    }

    /// Sets the state's time back if it is ahead of the clock by more than the clocks of two
    /// leaders may differ.
    async fn follow_clock_back(&self) -> Result<(), Failure> {
        let last = load::<u64>(&self.view()?, META, meta::CLOCK).map_err(store_failure)?;
        let now_ms = self.clock().now_ms();
        let back_ms = last.unwrap_or(0).saturating_sub(now_ms);
        if back_ms > CLOCK_SKEW_MS {
            self.propose(Command::SetClockBack(now_ms), Priority::Freeing).await?;
            tracing::info!(back_s = back_ms / 1000, "the clock was set back");
        }
        Ok(())
    }
}

/// Returns the containers where something is under way.
fn busy_containers(rows: &impl Rows) -> Result<BTreeSet<ContainerId>, StoreError> {
    let mut ids: BTreeSet<ContainerId> = active_containers(rows)?.into_iter().collect();
    ids.extend(replicating_containers(rows)?.into_iter().map(|(id, _)| id));
    ids.extend(containers_with_deletions(rows)?);
    Ok(ids)
}

fn log_state_change(command: &Command) {
    match command {
        Command::CloseContainers(close) => {
            tracing::info!(containers = ?close.containers, "closing containers");
        }
        Command::SealContainer(seal) => {
            tracing::info!(container = seal.container.0, "container closed")
        }
        Command::InvalidateReplicas(out) => {
            tracing::info!(
                container = out.container.0,
                replicas = ?out.replicas,
                "leaving out replicas"
            );
        }
        Command::BeginCopy(copy) => {
            let (source, target) = (copy.source.0, copy.target);
            tracing::info!(container = copy.container.0, %source, %target, "copying a replica");
        }
        Command::EndCopy(copy) => {
            tracing::info!(
                container = copy.container.0,
                datanode = %copy.datanode,
                "a copy is verified"
            );
        }
        Command::BeginCoding(coding) => {
            tracing::info!(container = coding.container.0, code = %coding.code, "began to code a container");
        }
        Command::EndCoding(coding) => {
            tracing::info!(container = coding.container.0, "coded a container")
        }
        Command::ActivateContainer(id) => tracing::info!(container = id.0, "activated a container"),
        Command::DiscardStandby(id) => {
            tracing::info!(container = id.0, "discarded a container on standby")
        }
        Command::RebuildShard(rebuild) => {
            let (shard, target) = (rebuild.index, rebuild.target);
            tracing::info!(container = rebuild.container.0, shard, %target, "began to rebuild a shard");
        }
        Command::KeepReplica(keep) => {
            tracing::info!(
                container = keep.container.0,
                replica = ?keep.replica,
                "kept a replica that does not count"
            );
        }
        Command::ReinstateReplica(back) => {
            let (container, datanode) = (back.container.0, back.replica.0);
            tracing::warn!(
                container,
                %datanode,
                "reinstated a replica that has the last copy of a block"
            );
        }
        Command::DeleteReplicas(drop) => {
            tracing::info!(
                container = drop.container.0,
                replicas = ?drop.replicas,
                "dropping replicas"
            );
        }
        Command::SetDatanode(set) => {
            tracing::info!(datanode = %set.datanode, operational = ?set.operational, "datanode");
        }
        _ => {}
    }
}

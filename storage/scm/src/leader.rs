//! What the leader of one term knows and does: the fleet, decisions on reports, the regular pass
//! over all containers.
//!
//! Every term begins with a fresh `ScmLeader` and its workers. When the term ends, they are
//! aborted at whatever step they are. That is harmless, because every step is a logged command that
//! `apply` checks. In a new term all timers start anew, nodes are unknown until they have
//! registered, and earlier reports do not count.
//!
//! Decisions on reports read this replica's newest rows without asking a quorum. Their result is
//! either proposed, and checked again by `apply`, or an order that stays true for ever (see
//! `orders`). So heartbeats cost no round trip.
//!
//! Not here: who leads, and when terms begin and end (`consensus`); policy (`prepare`,
//! `replication`, `orders`).

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::{Arc, Weak};
use std::time::Duration;

use consensus::{LeaderTerms, Priority, ReadView, Rows, StoreError};
use parking_lot::Mutex;
use platform::worker::{self, Progress, Spec, Worker};
use tokio::sync::Notify;
use wire::block::TokenKey;
use wire::ids::{ContainerId, DatanodeId};
use wire::limits::CLOCK_SKEW_MS;
use wire::scm::DatanodeCommand;
use wire::status::Failure;

use crate::block_repair::choose_repairs;
use crate::checks::BlockChecks;
use crate::command::{self, Command};
use crate::config::TOKEN_KEY_PUBLISH_MS;
use crate::error::store_failure;
use crate::fleet::Fleet;
use crate::orders::{CommandSigner, note_orders};
use crate::orphans::UnlistedQueue;
use crate::prepare::{ClusterView, datanodes};
use crate::replication::{ReplicationFindings, next_operational, watch_copies};
use crate::schema::{
    CONTAINER, ContainerRow, META, active_containers, containers_with_deletions, load, meta,
    parse_number, scan, tended_containers,
};
use crate::server::Scm;
use crate::state::{Reply, live_keys, logged_domain, serving};
use crate::worker_reports::WorkerReports;

/// What the leader of one term remembers.
pub(crate) struct ScmLeader {
    pub(crate) term: u64,
    pub(crate) fleet: Mutex<Fleet>,
    /// Allows one grant at a time. Two at once would each open a container where one is enough.
    pub(crate) granting: tokio::sync::Mutex<()>,
    /// Allows one pass over the reports at a time. Two at once could each give up a replica that
    /// the other counts on.
    reconciling: tokio::sync::Mutex<()>,
    /// Allows one change of a datanode's state at a time. What follows from one request must not
    /// undo the next.
    pub(crate) changing_datanode: tokio::sync::Mutex<()>,
    /// Allows one new token key at a time.
    rotating: tokio::sync::Mutex<()>,
    pass: Mutex<ContainerPass>,
    /// Blocks that datanodes are asked to check.
    pub(crate) checks: Mutex<BlockChecks>,
    /// Blocks that datanodes have and OM did not list.
    pub(crate) unlisted: Mutex<UnlistedQueue>,
    /// Wakes [`Repair`].
    pass_ended: Notify,
    pub(crate) worker_reports: Mutex<WorkerReports>,
}

/// The regular pass over all containers.
#[derive(Default)]
struct ContainerPass {
    /// The last container that was visited.
    after: ContainerId,
    findings: ReplicationFindings,
    /// The findings of the last complete pass.
    last: Option<Arc<ReplicationFindings>>,
    /// Whether copies may be begun for these findings. That is allowed once, and only before the
    /// next pass begins, because that pass must count them.
    is_repair_due: bool,
}

impl ScmLeader {
    pub(crate) fn new(term: u64, now_ns: u64) -> Self {
        Self {
            term,
            fleet: Mutex::new(Fleet::new(now_ns)),
            granting: tokio::sync::Mutex::default(),
            reconciling: tokio::sync::Mutex::default(),
            changing_datanode: tokio::sync::Mutex::default(),
            rotating: tokio::sync::Mutex::default(),
            pass: Mutex::default(),
            checks: Mutex::default(),
            unlisted: Mutex::default(),
            pass_ended: Notify::new(),
            worker_reports: Mutex::new(WorkerReports::new(now_ns)),
        }
    }

    /// Returns what the last complete pass found.
    pub(crate) fn findings(&self) -> Option<Arc<ReplicationFindings>> {
        self.pass.lock().last.clone()
    }

    /// Begins the pass anew, because an operator's request for a datanode has made its findings
    /// obsolete.
    pub(crate) fn restart_pass(&self) {
        *self.pass.lock() = ContainerPass::default();
    }
}

/// Runs the workers whenever this replica leads, until SCM is stopped or dropped.
pub(crate) async fn follow(scm: Weak<Scm>, mut terms: LeaderTerms) {
    while let Some(term) = terms.begun().await {
        let Some(leading) = scm.upgrade() else { return };
        let leader = leading.leader_of(term);
        let workers = &leading.config().workers;
        let running = vec![
            workers.start(&leading, ContainerMonitor(leader.clone())),
            workers.start(&leading, Repair(leader.clone())),
            workers.start(&leading, Coder(leader.clone())),
            workers.start(&leading, Balancer(leader)),
        ];
        drop(leading);
        tracing::info!(term, "scm leads");

        let goes_on = terms.ended(term).await;
        worker::stop(running).await;
        if !goes_on {
            return;
        }
        tracing::info!(term, "scm leads no longer");
    }
}

/// Describes a worker of SCM. It takes a turn in each heartbeat interval.
fn spec(scm: &Scm, name: &'static str, unit: &'static str) -> Spec {
    let interval = Duration::from_millis(scm.config().heartbeat_interval_ms);
    Spec { aborts_on_panic: true, ..Spec::new(name, unit, interval) }
}

/// Rotates token keys, acts on the datanodes' reports, and passes over all containers.
struct ContainerMonitor(Arc<ScmLeader>);

impl Worker for ContainerMonitor {
    type Owner = Scm;

    fn spec(&self, scm: &Scm) -> Spec {
        let essential = Some("writes need fresh token keys and containers on live datanodes");
        Spec { essential, ..spec(scm, "container-monitor", "rounds") }
    }

    async fn turn(&mut self, scm: &Arc<Scm>) -> Result<Progress, Failure> {
        scm.tick(&self.0).await.map(|()| Progress::done(1))
    }
}

/// Begins copies of the containers that the last pass found short of replicas, and repairs of those
/// with damaged or missing blocks.
struct Repair(Arc<ScmLeader>);

impl Worker for Repair {
    type Owner = Scm;

    fn spec(&self, scm: &Scm) -> Spec {
        spec(scm, "repair", "copies")
    }

    async fn turn(&mut self, scm: &Arc<Scm>) -> Result<Progress, Failure> {
        let leader = &*self.0;
        let _no_pass_meanwhile = leader.changing_datanode.lock().await;
        let Some(findings) = leader.findings() else { return Ok(Progress::done(0)) };

        let mut begun = 0;
        if std::mem::take(&mut leader.pass.lock().is_repair_due) {
            let seed = wire::random::u64();
            leader.fleet.lock().repairs = choose_repairs(&findings.to_repair, seed);
            let copies = scm.decide(leader, &scm.view()?, |cluster| {
                cluster.begin_copies(&findings.shortages, seed)
            })?;
            if !scm.is_restore_unconfirmed()? {
                begun = copies.len() as u64;
                for command in &copies {
                    if let Command::RebuildShard(rebuild) = command {
                        let (id, index) = (rebuild.container, Some(rebuild.index));
                        leader.fleet.lock().attempts.record(id, index, scm.clock().steady_ns());
                    }
                }
                scm.propose_all(copies).await?;
            }
        }

        let backlog = Some((findings.shortages.len() + findings.to_repair.len()) as u64 - begun);
        Ok(Progress { backlog, ..Progress::done(begun) })
    }

    fn wake_signal(&self) -> Option<&Notify> {
        Some(&self.0.pass_ended)
    }
}

/// Begins to convert closed containers to the cluster's erasure code.
struct Coder(Arc<ScmLeader>);

impl Worker for Coder {
    type Owner = Scm;

    fn spec(&self, scm: &Scm) -> Spec {
        spec(scm, "erasure-coding", "containers")
    }

    async fn turn(&mut self, scm: &Arc<Scm>) -> Result<Progress, Failure> {
        let leader = &*self.0;
        // Repair takes this lock too, so the two never begin copies at the same time.
        let _no_pass_meanwhile = leader.changing_datanode.lock().await;
        let Some(findings) = leader.findings() else { return Ok(Progress::done(0)) };
        if scm.is_restore_unconfirmed()? {
            return Ok(Progress::done(0));
        }

        let codings = scm.decide(leader, &scm.view()?, |cluster| {
            cluster.begin_codings(&findings.to_code, wire::random::u64())
        })?;
        for coding in &codings {
            leader.fleet.lock().attempts.record(coding.container, None, scm.clock().steady_ns());
        }
        let (begun, backlog) = (codings.len() as u64, Some(findings.to_code.len() as u64));
        scm.propose_all(codings.into_iter().map(Command::BeginCoding).collect()).await?;
        Ok(Progress { backlog, ..Progress::done(begun) })
    }
}

/// Moves replicas from full datanodes to empty ones.
struct Balancer(Arc<ScmLeader>);

impl Worker for Balancer {
    type Owner = Scm;

    fn spec(&self, scm: &Scm) -> Spec {
        spec(scm, "balancer", "bytes")
    }

    async fn turn(&mut self, scm: &Arc<Scm>) -> Result<Progress, Failure> {
        let leader = &*self.0;
        // Repair takes this lock too, so the two never begin copies at the same time.
        let _no_pass_meanwhile = leader.changing_datanode.lock().await;
        if scm.is_restore_unconfirmed()? {
            return Ok(Progress::done(0));
        }

        let plan =
            scm.decide(leader, &scm.view()?, |cluster| cluster.balance(wire::random::u64()))?;
        let begun = plan.copies.iter().map(|copy| plan.moves[&copy.container].bytes).sum();
        let backlog = Some(plan.moves.values().map(|moved| moved.bytes).sum());
        // The moves are known before their copies are logged. Otherwise these would be given up.
        leader.fleet.lock().moves = plan.moves;
        leader.fleet.lock().moves_paused_until_ns = plan.paused_until_ns;
        scm.propose_all(plan.copies.into_iter().map(Command::BeginCopy).collect()).await?;
        Ok(Progress { backlog, ..Progress::done(begun) })
    }
}

impl Scm {
    /// Does one round of regular work.
    async fn tick(&self, leader: &ScmLeader) -> Result<(), Failure> {
        self.follow_clock_back().await?;
        self.rotate_token_keys(leader).await?;
        self.raise_failure_domain(leader).await?;

        let view = self.view()?;
        let now_ns = self.clock().steady_ns();
        watch_copies(&mut leader.fleet.lock(), &view, now_ns)
            .map_err(|error| store_failure(&error))?;
        self.propose_all(self.decide(leader, &view, |cluster| cluster.keep_unlisted())?).await?;
        self.propose_all(self.decide(leader, &view, |cluster| cluster.invalidate_moved())?).await?;
        self.reconcile(leader, None).await?;
        self.advance_pass(leader).await?;
        Ok(())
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
            cluster.reconcile_commands(containers)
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
            let (rows, is_last) = next_rows(&view, after, self.config().scan_batch_size)?;
            let mut to_reconcile = Vec::new();
            let mut pass = leader.pass.lock();
            pass.is_repair_due = false;
            let plan = cluster.coding_plan();
            for (id, row) in &rows {
                pass.findings.add(cluster, *id, row);
                if plan.is_some_and(|plan| plan.is_due(cluster, *id, row)) {
                    pass.findings.to_code.insert(*id);
                }
                if !cluster.replica_commands(*id, row).is_empty() {
                    to_reconcile.push(*id);
                }
            }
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

        let view = self.view()?;
        let seed = wire::random::u64();
        let plan = self.decide(leader, &view, |cluster| {
            cluster.plan_read_backs(&findings.to_read_back, seed)
        })?;
        leader.fleet.lock().read_backs.update(plan, self.clock().steady_ns());
        leader.pass.lock().is_repair_due = true;
        leader.pass_ended.notify_one();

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

    async fn propose_all(&self, commands: Vec<Command>) -> Result<(), Failure> {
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

    /// Returns the orders for a datanode.
    pub(crate) fn orders(
        &self,
        leader: &ScmLeader,
        datanode: DatanodeId,
    ) -> Result<Vec<DatanodeCommand>, Failure> {
        let view = self.view()?;
        let keys = self.signing_keys(&view)?;
        let signer = CommandSigner { term: leader.term, key: keys.last() };
        let orders = self.decide(leader, &view, |cluster| cluster.orders(datanode, &signer))?;

        for (container, generation) in &orders.never_opened {
            let (container, generation) = (container.0, generation.0);
            tracing::error!(
                %datanode,
                container,
                generation,
                "a replica of a container that was never opened: left alone"
            );
        }
        note_orders(&mut leader.fleet.lock(), datanode, &orders, self.clock().steady_ns());
        let mut commands = orders.commands;
        commands.extend(self.due_checks(leader, datanode)?);
        self.restored_orders(leader, datanode, commands)
    }

    /// Calls `visit` for every container after `after`, ascending, until it breaks. Works in steps.
    /// Between them the fleet is unlocked and other tasks can run, so that heartbeats are answered.
    pub(crate) async fn visit_containers(
        &self,
        leader: &ScmLeader,
        view: &ReadView,
        mut after: ContainerId,
        mut visit: impl FnMut(&ClusterView<ReadView>, ContainerId, &ContainerRow) -> ControlFlow<()>
        + Send,
    ) -> Result<(), Failure> {
        loop {
            let (rows, is_last) = next_rows(view, after, self.config().scan_batch_size)
                .map_err(|error| store_failure(&error))?;
            let flow = self.decide(leader, view, |cluster| {
                Ok(rows.iter().try_for_each(|(id, row)| visit(cluster, *id, row)))
            })?;
            match rows.last() {
                Some((last, _)) if !is_last && flow.is_continue() => after = *last,
                _ => return Ok(()),
            }
            tokio::task::yield_now().await;
        }
    }

    /// Like [`Self::visit_containers`], for the containers that operators and OM know. In place of one
    /// that was coded, `visit` gets the one that serves its blocks.
    pub(crate) async fn visit_serving(
        &self,
        leader: &ScmLeader,
        view: &ReadView,
        after: ContainerId,
        mut visit: impl FnMut(&ClusterView<ReadView>, ContainerId, &ContainerRow) -> ControlFlow<()>
        + Send,
    ) -> Result<(), Failure> {
        let mut outcome = Ok(());
        self.visit_containers(leader, view, after, |cluster, id, row| match row.coding.origin {
            Some(_) => ControlFlow::Continue(()),
            None if !row.is_standby() => visit(cluster, id, row),
            None => match serving(view, id, row.clone()) {
                Ok((id, row)) => visit(cluster, id, &row),
                Err(error) => {
                    outcome = Err(store_failure(&error));
                    ControlFlow::Break(())
                }
            },
        })
        .await?;
        outcome
    }

    /// Runs a decision on a view and the present state of the fleet.
    pub(crate) fn decide<T>(
        &self,
        leader: &ScmLeader,
        view: &ReadView,
        decide: impl FnOnce(&ClusterView<'_, ReadView>) -> Result<T, StoreError>,
    ) -> Result<T, Failure> {
        let nodes = datanodes(view).map_err(|error| store_failure(&error))?;
        let domain = logged_domain(view).map_err(|error| store_failure(&error))?;

        let fleet = leader.fleet.lock();
        let cluster = ClusterView {
            rows: view,
            fleet: &fleet,
            config: self.config(),
            nodes,
            domain: domain.unwrap_or_default(),
            now_ms: self.clock().now_ms(),
            now_ns: self.clock().steady_ns(),
        };
        decide(&cluster).map_err(|error| store_failure(&error))
    }

    /// Returns all live keys, with which datanodes check tokens. Makes a key if there is none yet.
    pub(crate) async fn checking_keys(&self, leader: &ScmLeader) -> Result<Vec<TokenKey>, Failure> {
        for _ in 0..2 {
            let view = self.view()?;
            let keys =
                live_keys(&view, self.clock().now_ms()).map_err(|error| store_failure(&error))?;
            if !keys.is_empty() {
                return Ok(keys.into_iter().map(|(key, _)| key).collect());
            }
            drop(view);
            self.rotate_token_keys(leader).await?;
        }
        Ok(Vec::new())
    }

    /// Returns the keys that OM may sign with, the one to use last. New keys wait until every
    /// datanode knows them.
    pub(crate) fn signing_keys(&self, view: &ReadView) -> Result<Vec<TokenKey>, Failure> {
        let now_ms = self.clock().now_ms();
        let mut keys = live_keys(view, now_ms).map_err(|error| store_failure(&error))?;
        let published = |made_ms: u64| made_ms.saturating_add(TOKEN_KEY_PUBLISH_MS) <= now_ms;
        if keys.iter().any(|(_, made_ms)| published(*made_ms)) {
            keys.retain(|(_, made_ms)| published(*made_ms));
        }
        Ok(keys.into_iter().map(|(key, _)| key).collect())
    }

    /// Sets the state's time back if it is ahead of the clock by more than the clocks of two
    /// leaders may differ.
    async fn follow_clock_back(&self) -> Result<(), Failure> {
        let last =
            load::<u64>(&self.view()?, META, meta::CLOCK).map_err(|error| store_failure(&error))?;
        let now_ms = self.clock().now_ms();
        let back_ms = last.unwrap_or(0).saturating_sub(now_ms);
        if back_ms > CLOCK_SKEW_MS {
            self.propose(Command::SetClockBack(now_ms), Priority::Freeing).await?;
            tracing::info!(back_s = back_ms / 1000, "the clock was set back");
        }
        Ok(())
    }

    /// Makes a key if there is none, or if the newest is older than the rotation interval.
    async fn rotate_token_keys(&self, leader: &ScmLeader) -> Result<(), Failure> {
        let _one_at_a_time = leader.rotating.lock().await;
        let view = self.view()?;
        let now_ms = self.clock().now_ms();
        let keys = live_keys(&view, now_ms).map_err(|error| store_failure(&error))?;
        let due_ms = keys
            .last()
            .map(|(_, made_ms)| made_ms.saturating_add(self.config().token_key_rotation_ms));
        if due_ms.is_some_and(|due_ms| now_ms < due_ms) {
            return Ok(());
        }

        let last: Option<u64> =
            load(&view, META, meta::LAST_TOKEN_KEY).map_err(|error| store_failure(&error))?;
        let command = command::AddTokenKey {
            secret: wire::random::array(),
            expires_ms: now_ms.saturating_add(self.config().token_key_life_ms()),
            after: last.unwrap_or(0) as u32,
            now_ms,
        };
        drop(view);
        self.propose(Command::AddTokenKey(command), Priority::Freeing).await?;
        tracing::info!("made a block token key");
        Ok(())
    }
}

/// Returns the containers where something is under way.
fn busy_containers(rows: &impl Rows) -> Result<BTreeSet<ContainerId>, StoreError> {
    let mut ids: BTreeSet<ContainerId> = active_containers(rows)?.into_iter().collect();
    ids.extend(tended_containers(rows)?);
    ids.extend(containers_with_deletions(rows)?);
    Ok(ids)
}

type ContainerRowBatch = (Vec<(ContainerId, ContainerRow)>, bool);

/// Returns up to `max` more rows of a pass, and whether they are the last.
fn next_rows(
    rows: &impl Rows,
    after: ContainerId,
    max: usize,
) -> Result<ContainerRowBatch, StoreError> {
    let mut found = Vec::new();
    let from = ContainerId(after.0.saturating_add(1)).to_be_bytes();
    scan(rows, CONTAINER, &from, None, |row_key, row: ContainerRow| {
        found.push((ContainerId(parse_number(CONTAINER, row_key)?), row));
        Ok(if found.len() < max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    let is_last = found.len() < max;
    Ok((found, is_last))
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

//! Orders to datanodes: seal, delete blocks, copy, repair, read back, drop.
//!
//! Every order follows from logged rows that no later command takes back. A CLOSING container never
//! opens again, a deletion transaction stays, a DELETING replica never changes its state, a
//! generation is never given twice. So orders of a leader that has lost its quorum and reads old
//! rows do no harm. Datanodes still refuse them once they know a later term. An order is repeated
//! until a report shows its effect.
//!
//! Invariants:
//! * A replica is dropped only if it is logged as DELETING, or if the rows prove that it does not
//!   belong to its container: the container is known, the generation was given, and the replica is
//!   not listed. If such a replica can be read and its container is in use, it is listed as INVALID
//!   instead.
//! * A drop removes everything up to its generation, so none is ordered that would remove a replica
//!   that is kept.
//!
//! Not here: deciding what becomes of replicas (`replication`).

use std::ops::ControlFlow;

use consensus::{Rows, StoreError};
use wire::block::{BlockClaim, BlockOperation, BlockToken, ReplicaLocation, TokenKey};
use wire::ids::{ContainerId, DatanodeId, Generation, LocalId, SessionId};
use wire::limits::{BLOCK_TOKEN_LIFE_MS, LEASE_IDS};
use wire::scm::{
    BuildOrder, ContainerState, DatanodeAction, DatanodeCommand, GENERATION_UNKNOWN, RepairOrder,
    RepairSource, ReplicaCondition,
};

use crate::command::{Command, KeepReplica};
use crate::fleet::{Fleet, OrderKind, StoredReplicaId};
use crate::prepare::ClusterView;
use crate::replication::CopyCounts;
use crate::schema::{
    ContainerRow, DELETION, DeletionRow, META, ReplicaRow, ReplicaState, active_containers,
    container, containers_with_deletions, deletion_key, load, meta, parse_deletion_key, scan,
    tended_containers,
};
use crate::state::{address, location, serving};

/// Maximum number of deletion transactions sent to a datanode per heartbeat.
const HEARTBEAT_DELETIONS_MAX: usize = 16;
/// Maximum number of other orders sent to a datanode per heartbeat.
const HEARTBEAT_ORDERS_MAX: usize = 64;
/// Maximum number of reported replicas looked up per heartbeat. The rest wait for the next one.
const HEARTBEAT_SUSPECTS_MAX: usize = 512;
/// An order that has not shown effect is repeated after this many nanoseconds.
const REPEAT_NS: u64 = 5_000_000_000;

/// What one answer to a datanode contains.
#[derive(Debug, Default)]
pub(crate) struct DatanodeOrders {
    pub(crate) commands: Vec<DatanodeCommand>,
    /// Reported replicas that need no further check.
    cleared: Vec<StoredReplicaId>,
    /// Reports of replicas that are gone, as the rows say too.
    stale: Vec<StoredReplicaId>,
    /// Reported replicas of containers that SCM never opened. They are left alone.
    pub(crate) never_opened: Vec<StoredReplicaId>,
}

/// The term and the key with which a leader gives orders.
pub(crate) struct CommandSigner<'a> {
    pub(crate) term: u64,
    /// The key that signs permissions to copy.
    pub(crate) key: Option<&'a TokenKey>,
}

impl<R: Rows> ClusterView<'_, R> {
    /// Returns the orders for a datanode at this time. The caller records them with
    /// [`note_orders`].
    pub(crate) fn orders(
        &self,
        datanode: DatanodeId,
        signer: &CommandSigner<'_>,
    ) -> Result<DatanodeOrders, StoreError> {
        let mut orders = DatanodeOrders::default();
        if self.fleet.node(datanode).is_none() {
            return Ok(orders);
        }

        self.close_orders(datanode, signer, &mut orders)?;
        self.tended_orders(datanode, signer, &mut orders)?;
        self.stray_orders(datanode, signer, &mut orders)?;
        self.read_back_orders(datanode, signer, &mut orders);
        self.repair_orders(datanode, signer, &mut orders)?;

        let mut budget = HEARTBEAT_DELETIONS_MAX;
        for id in containers_with_deletions(self.rows)? {
            if budget == 0 {
                break;
            }
            let deletions = self.deletion_orders(datanode, id, signer.term, budget)?;
            budget -= deletions.len();
            orders.commands.extend(deletions);
        }
        Ok(orders)
    }

    fn close_orders(
        &self,
        datanode: DatanodeId,
        signer: &CommandSigner<'_>,
        orders: &mut DatanodeOrders,
    ) -> Result<(), StoreError> {
        for id in active_containers(self.rows)? {
            let Some(row) =
                container(self.rows, id)?.filter(|row| row.state == ContainerState::Closing)
            else {
                continue;
            };
            let Some(replica) = row.replicas.iter().find(|replica| replica.datanode == datanode)
            else {
                continue;
            };

            let report = self.fleet.report(datanode, id, replica.generation);
            let needs_it = report.is_none_or(|report| {
                !report.is_sealed
                    && matches!(
                        report.condition,
                        ReplicaCondition::Whole | ReplicaCondition::CopyVerified
                    )
            });
            if needs_it
                && self.may_order(datanode, (id, replica.generation), OrderKind::Close, orders)
            {
                orders.push(id, &row, replica, signer.term, DatanodeAction::Close);
            }
        }
        Ok(())
    }

    fn tended_orders(
        &self,
        datanode: DatanodeId,
        signer: &CommandSigner<'_>,
        orders: &mut DatanodeOrders,
    ) -> Result<(), StoreError> {
        let tended = tended_containers(self.rows)?;
        let mut copies = None;
        for id in &tended {
            let Some(row) = container(self.rows, *id)? else { continue };
            let Some(replica) = row.replicas.iter().find(|replica| replica.datanode == datanode)
            else {
                continue;
            };

            let replica_id = (*id, replica.generation);
            let report = self.fleet.report(datanode, *id, replica.generation);
            match replica.state {
                ReplicaState::Deleting => {
                    let is_there = self.fleet.has_up_to(datanode, *id, replica.generation);
                    if is_there && self.may_order(datanode, replica_id, OrderKind::Drop, orders) {
                        orders.push(*id, &row, replica, signer.term, DatanodeAction::DeleteReplica);
                    }
                }
                // Repeated even while the copy is under way. The datanode may have forgotten the
                // order, and its share of the bandwidth changes as other copies begin and end.
                ReplicaState::Copying => {
                    let is_over = report.is_some_and(|report| {
                        !matches!(report.condition, ReplicaCondition::Copying { .. })
                    });
                    if is_over || !self.may_order(datanode, replica_id, OrderKind::Copy, orders) {
                        continue;
                    }
                    let busy = match &copies {
                        Some(busy) => busy,
                        None => copies.insert(self.copy_counts()?),
                    };
                    if let Some(action) = self.copy_action(*id, &row, replica, signer, busy)? {
                        orders.push(*id, &row, replica, signer.term, action);
                    }
                }
                ReplicaState::Valid | ReplicaState::Invalid => {}
            }
        }
        Ok(())
    }

    fn copy_action(
        &self,
        id: ContainerId,
        row: &ContainerRow,
        replica: &ReplicaRow,
        signer: &CommandSigner<'_>,
        busy: &CopyCounts,
    ) -> Result<Option<DatanodeAction>, StoreError> {
        let Some(key) = signer.key else { return Ok(None) };
        let per_disk = |datanode| busy.of(datanode).div_ceil(self.disk_count(datanode));
        let at_source = replica.source.map_or(0, |(source, _)| per_disk(source));
        let bytes_per_second =
            self.bandwidth_share(at_source.max(per_disk(replica.datanode)) as u64);
        if row.is_coded() {
            return self.build_action(id, row, replica, key, bytes_per_second);
        }

        let Some((source, source_generation)) = replica.source else { return Ok(None) };
        Ok(Some(DatanodeAction::CopyReplica {
            source: address(self.rows, source)?,
            source_generation,
            token: self.fetch_token(id, row, source_generation, key),
            bytes_per_second,
        }))
    }

    /// Returns the order to build a shard, if enough of its sources can be read.
    fn build_action(
        &self,
        id: ContainerId,
        row: &ContainerRow,
        shard: &ReplicaRow,
        key: &TokenKey,
        bytes_per_second: u64,
    ) -> Result<Option<DatanodeAction>, StoreError> {
        let (source_id, source) = serving(self.rows, id, row.clone())?;
        let mut replicas: Vec<&ReplicaRow> = match source.is_coded() {
            true => self.readable(source_id, &source).into_iter().map(|(it, _)| it).collect(),
            // Any replica may have a block that the others lack.
            false => source.valid().collect(),
        };
        let is_copy = shard.source.is_some_and(|key| replicas.iter().any(|it| it.key() == key));
        if !is_copy && source.distinct(replicas.clone()) < source.replication.needed() {
            return Ok(None);
        }

        // The file that the shard replaces may have chunks that cannot be decoded without it.
        let older = self.stored(id, shard).filter(|older| {
            older.is_sealed
                && older.generation < shard.generation
                && older.shard == row.shard_of(id, shard)
        });
        replicas.sort_by_key(|replica| Some(replica.key()) != shard.source);
        let replicas = replicas.into_iter().map(|replica| (replica, replica.generation));
        let replicas = replicas.chain(older.map(|older| (shard, older.generation)));
        Ok(Some(DatanodeAction::BuildShard(BuildOrder {
            sources: location(self.rows, source_id, &source, replicas)?,
            token: self.fetch_token(source_id, &source, shard.generation, key),
            bytes_per_second,
        })))
    }

    fn repair_orders(
        &self,
        datanode: DatanodeId,
        signer: &CommandSigner<'_>,
        orders: &mut DatanodeOrders,
    ) -> Result<(), StoreError> {
        let Some(key) = signer.key else { return Ok(()) };
        let under_way = self.fleet.repairs.len().min(self.config.repair_copies_max) as u64;

        for id in self.fleet.repairs.iter().copied() {
            let Some(row) = container(self.rows, id)? else { continue };
            let Some(repair) = self.due_repair(id, &row, datanode) else { continue };
            let (generation, ticket) = (repair.replica.generation, repair.ticket);
            if !self.may_order(datanode, (id, generation), OrderKind::Repair(ticket), orders) {
                continue;
            }

            let mut sources = Vec::new();
            for (source, has_other_blocks) in repair.sources {
                let datanode = address(self.rows, source.datanode)?;
                let replica = ReplicaLocation {
                    datanode,
                    generation: source.generation,
                    index: source.index,
                };
                sources.push(RepairSource { replica, has_other_blocks });
            }
            let order = RepairOrder {
                ticket,
                sources,
                token: self.fetch_token(id, &row, generation, key),
                purged: row.purged_deletion,
                bytes_per_second: self.bandwidth_share(under_way),
            };
            orders.push(
                id,
                &row,
                repair.replica,
                signer.term,
                DatanodeAction::RepairReplica(order),
            );
        }
        Ok(())
    }

    /// Returns the permission to fetch from the replicas of a container.
    fn fetch_token(
        &self,
        id: ContainerId,
        row: &ContainerRow,
        generation: Generation,
        key: &TokenKey,
    ) -> BlockToken {
        let claim = BlockClaim {
            operation: BlockOperation::CopyReplica,
            container: id,
            generation,
            replication: row.replication,
            first: LocalId(1),
            count: LEASE_IDS,
            session: SessionId(0),
            length_max: u64::MAX,
            expires_ms: self.now_ms.saturating_add(BLOCK_TOKEN_LIFE_MS),
        };
        BlockToken::sign(claim, key)
    }

    /// Returns the bytes per second for each of `count` transfers of one disk, or 0 for no limit.
    fn bandwidth_share(&self, count: u64) -> u64 {
        match self.config.repair_bandwidth {
            0 => 0,
            limit => (limit / count.max(1)).max(1),
        }
    }

    fn read_back_orders(
        &self,
        datanode: DatanodeId,
        signer: &CommandSigner<'_>,
        orders: &mut DatanodeOrders,
    ) {
        for (page, ticket, generation) in self.fleet.read_backs.pages_for(datanode) {
            let container = page.container;
            if self.may_order(
                datanode,
                (container, generation),
                OrderKind::ReadBack(ticket),
                orders,
            ) {
                let action = DatanodeAction::ReadBack { ticket, blocks: page.clone() };
                orders.commands.push(DatanodeCommand {
                    container,
                    generation,
                    term: signer.term,
                    action,
                    shard: None,
                });
            }
        }
    }

    /// Returns the commands that list readable replicas without a row, such as those of a forgotten
    /// node that is back.
    pub(crate) fn keep_unlisted(&self) -> Result<Vec<Command>, StoreError> {
        let mut commands = Vec::new();
        for datanode in self.nodes.keys().copied() {
            let Some(node) = self.fleet.node(datanode) else { continue };
            for (id, generation) in node.suspects().take(HEARTBEAT_SUSPECTS_MAX) {
                let Some(row) = container(self.rows, id)? else { continue };
                if let Some(report) = self.fleet.stored(datanode, id)
                    && report.generation == generation
                    && !row.is_retired()
                    && generation <= row.last_generation()
                    && row.replicas.iter().all(|replica| replica.datanode != datanode)
                {
                    commands.push(Command::KeepReplica(KeepReplica {
                        container: id,
                        replica: (datanode, generation),
                        index: report.shard.map_or(0, |shard| shard.index),
                    }));
                }
            }
        }
        Ok(commands)
    }

    /// Orders the deletion of replicas that do not belong to their container.
    fn stray_orders(
        &self,
        datanode: DatanodeId,
        signer: &CommandSigner<'_>,
        orders: &mut DatanodeOrders,
    ) -> Result<(), StoreError> {
        let Some(node) = self.fleet.node(datanode) else { return Ok(()) };
        let last: u64 = load(self.rows, META, meta::LAST_CONTAINER)?.unwrap_or(0);
        let suspects: Vec<StoredReplicaId> = node.suspects().take(HEARTBEAT_SUSPECTS_MAX).collect();

        for replica_id in suspects {
            let (id, generation) = replica_id;
            let Some(row) = container(self.rows, id)? else {
                // A later leader may have opened a container that this view does not know. So
                // nothing is ordered.
                if id.0 > last {
                    orders.never_opened.push(replica_id);
                }
                orders.cleared.push(replica_id);
                continue;
            };

            let there = row.replicas.iter().find(|replica| replica.datanode == datanode);
            let is_ours = there.is_some_and(|replica| replica.generation == generation);
            // A shard stays a suspect until it is sealed. Its container may be closed while it is
            // away, and it does not report again when it is back.
            if let Some(shard) = there.filter(|_| is_ours && row.is_coded())
                && shard.state == ReplicaState::Valid
                && self.stored(id, shard).is_some_and(|report| !report.is_sealed)
            {
                if matches!(row.state, ContainerState::Closed | ContainerState::Standby)
                    && self.may_order(datanode, replica_id, OrderKind::Close, orders)
                {
                    orders.push(id, &row, shard, signer.term, DatanodeAction::Close);
                }
                continue;
            }
            if is_ours || generation > row.last_generation() {
                orders.cleared.push(replica_id);
                continue;
            }
            if row.kept_on(datanode).is_some() {
                // This is what a copy is to replace, or the report of a failed copy. It goes with
                // the listed replica.
                orders.cleared.push(replica_id);
                continue;
            }
            if generation == GENERATION_UNKNOWN && row.state != ContainerState::Deleted {
                // This file cannot be read now. It may be the last replica, and readable after the
                // next start.
                orders.cleared.push(replica_id);
                continue;
            }

            let report = self.fleet.report(datanode, id, generation);
            let is_readable = self
                .fleet
                .stored(datanode, id)
                .is_some_and(|stored| stored.generation <= generation);
            match report.map(|report| report.condition) {
                None | Some(ReplicaCondition::Dropped) => orders.stale.push(replica_id),
                // It stays a suspect, so that `keep_unlisted` finds it.
                Some(_) if !row.is_retired() && is_readable => {}
                Some(_) => {
                    if self.may_order(datanode, replica_id, OrderKind::Drop, orders) {
                        orders.commands.push(DatanodeCommand {
                            container: id,
                            generation,
                            term: signer.term,
                            action: DatanodeAction::DeleteReplica,
                            shard: None,
                        });
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns the transactions of a container that the datanode has not done, unless they were
    /// sent just now.
    fn deletion_orders(
        &self,
        datanode: DatanodeId,
        id: ContainerId,
        term: u64,
        budget: usize,
    ) -> Result<Vec<DatanodeCommand>, StoreError> {
        let mut orders = Vec::new();
        let Some(row) = container(self.rows, id)? else { return Ok(orders) };
        if self.is_being_converted(id, &row) {
            return Ok(orders);
        }

        // A replica that does not belong to the container is not the right one to delete from. An
        // INVALID one is dropped as a whole.
        let Some(replica) = row.valid().find(|replica| replica.datanode == datanode) else {
            return Ok(orders);
        };
        let Some(report) = self.fleet.report(datanode, id, replica.generation) else {
            return Ok(orders);
        };
        if !matches!(report.condition, ReplicaCondition::Whole | ReplicaCondition::CopyVerified) {
            return Ok(orders);
        }

        // In order and without gaps, because the datanode records only the last one. So nothing
        // more is sent until what was sent is done, or its answer counts as lost.
        let sent = self.fleet.node(datanode).and_then(|node| node.deletion_sent.get(&id));
        if sent
            .is_some_and(|(through, at)| *through > report.deletion_done && !self.is_overdue(*at))
        {
            return Ok(orders);
        }

        let from = deletion_key(id, report.deletion_done + 1);
        let to = deletion_key(ContainerId(id.0 + 1), 0);
        scan(self.rows, DELETION, &from, Some(&to), |row_key, deletion: DeletionRow| {
            let (_, transaction) = parse_deletion_key(row_key)?;
            orders.push(DatanodeCommand {
                container: id,
                generation: report.generation,
                term,
                action: DatanodeAction::DeleteBlocks {
                    transaction,
                    blocks: deletion.blocks,
                    purged: row.purged_deletion,
                },
                shard: row.shard_of(id, replica),
            });
            Ok(if orders.len() < budget {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            })
        })?;
        Ok(orders)
    }

    fn may_order(
        &self,
        datanode: DatanodeId,
        replica_id: StoredReplicaId,
        kind: OrderKind,
        orders: &DatanodeOrders,
    ) -> bool {
        let sent = self.fleet.node(datanode).and_then(|node| node.ordered_ns(replica_id, kind));
        orders.commands.len() < HEARTBEAT_ORDERS_MAX
            && sent.is_none_or(|sent| self.is_overdue(sent))
    }

    fn is_overdue(&self, sent_ns: u64) -> bool {
        self.now_ns.saturating_sub(sent_ns) >= REPEAT_NS
    }
}

impl DatanodeOrders {
    fn push(
        &mut self,
        container: ContainerId,
        row: &ContainerRow,
        replica: &ReplicaRow,
        term: u64,
        action: DatanodeAction,
    ) {
        self.commands.push(DatanodeCommand {
            container,
            generation: replica.generation,
            term,
            action,
            shard: row.shard_of(container, replica),
        });
    }
}

/// Records what was sent to a datanode, so that it is not repeated at once.
pub(crate) fn note_orders(
    fleet: &mut Fleet,
    datanode: DatanodeId,
    orders: &DatanodeOrders,
    now_ns: u64,
) {
    let Some(node) = fleet.node_mut(datanode) else { return };
    // Old orders are either done or will be repeated. Forgetting them keeps the records small.
    node.trim_orders(now_ns, REPEAT_NS);
    for replica_id in orders.cleared.iter().chain(&orders.never_opened) {
        node.clear_suspect(*replica_id);
    }
    for replica_id in &orders.stale {
        node.clear_suspect(*replica_id);
        node.forget(*replica_id);
    }

    for order in &orders.commands {
        let replica_id = (order.container, order.generation);
        let kind = match &order.action {
            DatanodeAction::Close => OrderKind::Close,
            DatanodeAction::DeleteReplica => OrderKind::Drop,
            DatanodeAction::CopyReplica { .. } | DatanodeAction::BuildShard(_) => OrderKind::Copy,
            DatanodeAction::ReadBack { ticket, .. } => OrderKind::ReadBack(*ticket),
            DatanodeAction::RepairReplica(order) => OrderKind::Repair(order.ticket),
            // These are never among the orders (see `checks`).
            DatanodeAction::CheckBlocks(_) => continue,
            DatanodeAction::DeleteBlocks { transaction, .. } => {
                node.deletion_sent.insert(order.container, (*transaction, now_ns));
                continue;
            }
        };
        node.note_order(replica_id, kind, now_ns);
    }
}

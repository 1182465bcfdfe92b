//! The replication manager's rules for the shards of coded containers.
//!
//! Each shard should have one replica. One that can be read is moved like any replica. One that
//! cannot is rebuilt from the others, if need be on the datanode that has lost it.
//!
//! Invariants:
//! * A shard is never invalidated because its datanode is away. It cannot have missed a committed
//!   block, so it serves again as soon as the datanode is back.
//! * No shard goes to a failure domain that already has as many as may be lost, unless it cannot be
//!   read and no other domain takes it.
//!
//! Not here: what shards share with plain replicas (`replication`), converting (`coding`).

use consensus::Rows;
use wire::ids::{ContainerId, DatanodeId};
use wire::scm::ContainerState;

use crate::command::{self, Command};
use crate::placement::{PlacementCandidate, choose_one};
use crate::prepare::ClusterView;
use crate::replication::{CopyCounts, ReplicaCounts, ReplicaHealth};
use crate::schema::{ContainerRow, ReplicaRow, ReplicaState};

impl<R: Rows> ClusterView<'_, R> {
    /// Counts the shards of a container, each by its best replica.
    pub(crate) fn tally_shards(&self, id: ContainerId, row: &ContainerRow) -> ReplicaCounts {
        let mut all = ReplicaCounts::default();
        for index in 0..row.shard_count() {
            let shard = self.tally_shard(id, row, index);
            all.healthy += shard.healthy.min(1);
            all.reachable += shard.reachable.min(1);
            match shard {
                ReplicaCounts { counted: 1.., .. } => all.counted += 1,
                ReplicaCounts { maintained: 1.., .. } if shard.copying == 0 => all.maintained += 1,
                ReplicaCounts { copying: 1.., .. } => all.copying += 1,
                ReplicaCounts { waiting: 1.., .. } => all.waiting += 1,
                _ => {}
            }
        }
        all
    }

    /// Returns the command that begins one more replica of a shard, if one is due and possible.
    pub(crate) fn choose_shard_copy(
        &self,
        id: ContainerId,
        row: &ContainerRow,
        busy: &CopyCounts,
        seed: u64,
    ) -> Option<Command> {
        let tally = self.tally(id, row);
        let is_urgent = tally.reachable <= row.replication.needed();
        let needs_maintained = tally.counted + tally.copying < self.replicas_in_maintenance(row);

        // Shards that cannot be read come first.
        let mut lacking: Vec<(ReplicaCounts, u8)> =
            (0..row.shard_count()).map(|index| (self.tally_shard(id, row, index), index)).collect();
        lacking.retain(|(shard, _)| {
            shard.counted + shard.copying == 0
                && (shard.waiting == 0 || is_urgent)
                && (shard.maintained == 0 || needs_maintained)
        });
        lacking.sort_by_key(|(shard, _)| shard.reachable);

        let crowded =
            self.crowded_shard(id, row).filter(|_| lacking.is_empty() && tally.copying == 0);
        let mut indexes = lacking.iter().map(|(_, index)| *index).chain(crowded.map(|it| it.index));
        indexes.find_map(|index| self.copy_shard(id, row, index, busy, seed))
    }

    fn copy_shard(
        &self,
        id: ContainerId,
        row: &ContainerRow,
        index: u8,
        busy: &CopyCounts,
        seed: u64,
    ) -> Option<Command> {
        let readable = self.readable(id, row);
        let bytes = readable.iter().map(|(_, report)| report.used_bytes).max()?;
        let source = readable.iter().map(|(replica, _)| *replica).find(|replica| {
            replica.index == index && self.replica_health(id, row, replica) != ReplicaHealth::Broken
        });
        let others = readable.iter().map(|(replica, _)| *replica).filter(|it| it.index != index);
        let can_decode = row.distinct(others) >= row.replication.needed();
        if !self.fleet.attempts.is_due(id, Some(index), self.now_ns) {
            return None;
        }

        // Prefer the least crowded domain, even if the copy must wait for it.
        let mut targets = self.shard_targets(id, row, index, bytes);
        let has_row = |target: DatanodeId| row.kept_on(target).is_some();
        targets.retain(|target| can_decode || !has_row(target.id));
        let others = self.other_shards(id, row, index);
        let crowding = self.topology().crowding(&others);
        let best = targets.iter().map(|target| crowding.at(target.id)).min()?;
        if source.is_some_and(|source| {
            self.counts(id, row, source) && crowding.at(source.datanode) <= best
        }) {
            return None;
        }
        targets.retain(|it| crowding.at(it.id) == best && self.has_copy_slot(busy, it.id));
        targets.iter_mut().for_each(|target| target.write_load = busy.of(target.id));
        let target = choose_one(targets, 1, seed)?;

        match source {
            Some(source) if !has_row(target) => {
                self.has_copy_slot(busy, source.datanode).then(|| {
                    Command::BeginCopy(command::BeginCopy {
                        container: id,
                        source: source.key(),
                        target,
                    })
                })
            }
            _ => can_decode.then_some(Command::RebuildShard(command::RebuildShard {
                container: id,
                index,
                target,
            })),
        }
    }

    /// Returns the datanodes that can take a replica of a shard, of `bytes` bytes.
    pub(crate) fn shard_targets(
        &self,
        id: ContainerId,
        row: &ContainerRow,
        index: u8,
        bytes: u64,
    ) -> Vec<PlacementCandidate> {
        // A datanode checks itself that the new replica has all that the one which it replaces had.
        // It cannot if that one is on a disk that has failed.
        let may_replace = |there: &ReplicaRow| {
            let is_lost = match there.state {
                ReplicaState::Valid => {
                    let health = self.replica_health(id, row, there);
                    matches!(health, ReplicaHealth::Gone | ReplicaHealth::Broken)
                }
                ReplicaState::Invalid => true,
                ReplicaState::Copying | ReplicaState::Deleting => false,
            };
            let is_empty = there.state == ReplicaState::Invalid && self.stored(id, there).is_none();
            is_lost && (there.index == index || is_empty) && !self.has_failed_disk(there.datanode)
        };

        let others = self.other_shards(id, row, index);
        let crowding = self.topology().crowding(&others);
        let mut targets = self.candidates();
        targets.retain(|target| {
            let is_free = match row.replicas.iter().find(|it| it.datanode == target.id) {
                Some(there) => may_replace(there),
                None => self.fleet.stored(target.id, id).is_none(),
            };
            is_free && target.available_bytes > bytes
        });

        // A shard in a crowded domain is better than none.
        let has_room = |target: &PlacementCandidate| crowding.has_room(target.id, row.replication);
        if targets.iter().any(has_room) || self.tally_shard(id, row, index).reachable > 0 {
            targets.retain(has_room);
        }
        targets
    }

    /// Returns the datanodes that hold the other shards, or are expected to.
    fn other_shards(&self, id: ContainerId, row: &ContainerRow, index: u8) -> Vec<DatanodeId> {
        let mut holders = self.expected_holders(id, row);
        holders.retain(|holder| row.kept_on(*holder).is_some_and(|there| there.index != index));
        holders
    }

    /// Returns a shard that a datanode in service would take into a less crowded domain.
    pub(crate) fn crowded_shard<'b>(
        &self,
        id: ContainerId,
        row: &'b ContainerRow,
    ) -> Option<&'b ReplicaRow> {
        let holders = self.expected_holders(id, row);
        let crowding = self.topology().crowding(&holders);
        let counted = row.valid().filter(|replica| self.counts(id, row, replica));
        let worst = counted.max_by_key(|replica| crowding.at(replica.datanode))?;
        if crowding.at(worst.datanode) <= (1, 1) || row.distinct(row.valid()) < row.valid().count()
        {
            return None;
        }

        let others = self.other_shards(id, row, worst.index);
        let crowding = self.topology().crowding(&others);
        let here = crowding.at(worst.datanode);
        let mut free = self.alive_in_service().filter(|other| row.kept_on(*other).is_none());
        free.any(|other| crowding.at(other) < here && crowding.has_room(other, row.replication))
            .then_some(worst)
    }

    /// Whether a failure domain has more shards than may be lost, or a shard could be placed better.
    pub(crate) fn are_shards_misplaced(&self, id: ContainerId, row: &ContainerRow) -> bool {
        let holders = self.holders(id, row);
        self.topology().slots(holders.iter().copied(), row.replication)
            < holders.len().min(row.replication.width())
            || self.crowded_shard(id, row).is_some()
    }

    /// Whether a COPYING shard is the only healthy one in service, or is placed better than that.
    pub(crate) fn is_shard_needed(
        &self,
        id: ContainerId,
        row: &ContainerRow,
        copy: &ReplicaRow,
    ) -> bool {
        let others = self.other_shards(id, row, copy.index);
        let crowding = self.topology().crowding(&others);
        let mut twins = self.healthy_in_service(id, row);
        twins.retain(|replica| replica.index == copy.index);
        twins.iter().all(|twin| crowding.at(copy.datanode) < crowding.at(twin.datanode))
    }

    /// Returns how many shards share the domains of a datanode, apart from the shard `index`.
    pub(crate) fn crowding_of(
        &self,
        id: ContainerId,
        row: &ContainerRow,
        index: u8,
        datanode: DatanodeId,
    ) -> (usize, usize) {
        self.topology().crowding(&self.other_shards(id, row, index)).at(datanode)
    }

    /// Whether the VALID shards that are not known to be sealed are all out of reach.
    pub(crate) fn awaits_no_seal(&self, id: ContainerId, row: &ContainerRow) -> bool {
        row.state == ContainerState::Closing
            && row.valid().all(|replica| match self.replica_health(id, row, replica) {
                ReplicaHealth::Gone | ReplicaHealth::Dead { .. } => true,
                _ => self.stored(id, replica).is_some_and(|report| report.is_sealed),
            })
    }
}

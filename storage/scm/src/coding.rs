//! The leader's decisions about erasure coding: which code applies, which containers are converted
//! to it, and what becomes of containers on STANDBY.
//!
//! Invariants:
//! * A conversion begins only when every source has done every logged deletion. Later deletions
//!   are held back until it ends, so all targets find the same blocks.
//! * A container on STANDBY is discarded only while the one that serves can be read.
//! * Nothing is converted while a container that lacks replicas is being copied.
//!
//! Not here: what the commands do (`state::coding`), repairing and moving shards (`shards`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use consensus::{Priority, Rows, StoreError};
use wire::block::Replication;
use wire::domain::FailureDomain;
use wire::erasure::{CodeChoice, ErasureCode, SetCoding, WriteCoding};
use wire::ids::{ContainerId, DatanodeId};
use wire::limits::CHUNK_BYTES;
use wire::operator::{CodingInfo, ContainerHealth, StoredData};
use wire::scm::{ContainerState, RawSpace, ReplicaCondition, ReplicaReport, space_shares};
use wire::status::{Failure, Status};

use crate::command::{self, Command};
use crate::error::store_failure;
use crate::fleet::Liveness;
use crate::leader::ScmLeader;
use crate::placement::{SplitMix, place};
use crate::prepare::ClusterView;
use crate::replication::ReplicaHealth;
use crate::schema::{
    CodingPolicy, ContainerRow, ReplicaRow, ReplicaState, container, tended_containers,
};
use crate::server::Scm;
use crate::state::{Member, family, policy, serving};

/// Maximum number of conversions that write to one disk. More would only make it seek.
const DISK_CONVERSIONS_MAX: usize = 1;
/// Maximum number of containers looked at in one round. Heartbeats wait meanwhile.
const VISITS_MAX: usize = 256;
/// About how many bytes an extent takes on a disk beyond its length.
const EXTENT_OVERHEAD_BYTES: u64 = 4096;
/// Size in bytes of the pages to which extents are rounded up (docs/formats/container.md).
const PAGE_BYTES: u64 = 4096;
/// Size in bytes of an extent's header and trailer.
const EXTENT_FRAME_BYTES: u64 = 128;
/// Nanoseconds after a conversion for which full disks are expected to get room.
const FREEING_NS: u64 = 10_000_000_000;
/// Writers wait for conversions while a disk has room for fewer containers than this.
const ROOM_CONTAINERS_MIN: u64 = 4;

/// The cluster's code, and which containers are due to be converted to it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CodingPlan {
    pub(crate) code: ErasureCode,
    /// Whether containers with another code are converted too.
    recodes: bool,
    /// Containers that were closed up to this time are due.
    closed_until_ms: u64,
}

impl CodingPlan {
    /// Whether a container is to be converted now.
    pub(crate) fn is_due(
        &self,
        cluster: &ClusterView<'_, impl Rows>,
        id: ContainerId,
        row: &ContainerRow,
    ) -> bool {
        row.state == ContainerState::Closed
            && (row.is_coded() || row.closing_ms <= self.closed_until_ms)
            && self.wants(cluster, id, row)
    }

    /// Whether a container is to be converted sooner or later.
    fn wants(
        &self,
        cluster: &ClusterView<'_, impl Rows>,
        id: ContainerId,
        row: &ContainerRow,
    ) -> bool {
        // An open container with another code is about to be closed.
        let is_closing = matches!(row.state, ContainerState::Open | ContainerState::Closing);
        (row.state == ContainerState::Closed || (is_closing && row.is_coded()))
            && match row.replication {
                Replication::One => false,
                Replication::Three => saves_a_fifth(self.code, cluster.contents(id, row)),
                Replication::Coded(code) => self.recodes && code != self.code,
            }
    }
}

/// The data in a container.
#[derive(Debug, Clone, Copy, Default)]
struct Contents {
    bytes: u64,
    blocks: u64,
}

/// Whether shards would take at most four fifths of the space of three replicas. Each block takes an
/// extent in every shard, and its parity is rounded up to whole chunks.
fn saves_a_fifth(code: ErasureCode, Contents { bytes, blocks }: Contents) -> bool {
    let [data, parity, shards] = [code.data(), code.parity(), code.shards()].map(u64::from);
    let rounding = bytes.min(blocks * CHUNK_BYTES as u64) * (data - 1) / data;
    let coded = bytes / data * shards + parity * rounding + blocks * shards * EXTENT_OVERHEAD_BYTES;
    bytes > 0 && 5 * coded <= 4 * 3 * (bytes + blocks * EXTENT_OVERHEAD_BYTES)
}

/// Returns about how many bytes the live blocks of a replica take. The last page of an extent is
/// half empty on average. Most pieces of a shard are whole chunks, so theirs is nearly empty.
fn bytes_on_disk(report: &ReplicaReport) -> u64 {
    let extra = match report.replication {
        Replication::Coded(_) => EXTENT_OVERHEAD_BYTES,
        _ => EXTENT_FRAME_BYTES + PAGE_BYTES / 2,
    };
    (report.used_bytes + report.block_count * extra).max(report.block_count * PAGE_BYTES)
}

/// Returns the code that survives the loss of one failure domain and one more disk, if there is one
/// that saves space. `disks` has the number of disks in each domain.
fn default_code(disks: &[usize]) -> Option<ErasureCode> {
    let (data, parity) = match disks.len() {
        3 if disks.iter().all(|disks| *disks >= 3) => (5, 4),
        0..=3 => return None,
        4 => (2, 2),
        5 => (3, 2),
        6..=9 => (4, 2),
        _ => (6, 3),
    };
    ErasureCode::new(data, parity).ok()
}

impl<R: Rows> ClusterView<'_, R> {
    /// Returns the datanodes that are in service or will be again, whether they are alive or not. The
    /// code must not change because a disk is away.
    fn members(&self) -> impl Iterator<Item = DatanodeId> + Clone {
        self.nodes.keys().copied().filter(|id| !self.is_leaving(*id))
    }

    fn code_of(&self, choice: CodeChoice) -> Option<ErasureCode> {
        let nodes = self.topology().spread(self.members()).of(FailureDomain::Node);
        match choice {
            CodeChoice::Off => None,
            CodeChoice::Code(code) => Some(code),
            // Replicas survive the loss of one of two nodes, and no code that saves space does.
            CodeChoice::Auto if nodes == 2 => None,
            CodeChoice::Auto => default_code(&self.topology().disks_by_domain(self.members())),
        }
    }

    /// Returns the cluster's code. A damaged row counts as none, because it shows up elsewhere.
    pub(crate) fn code(&self) -> Option<ErasureCode> {
        self.code_of(policy(self.rows).ok()?.choice)
    }

    /// Returns what is to be converted, if the cluster has a code.
    pub(crate) fn coding_plan(&self) -> Option<CodingPlan> {
        let (policy, code) = (policy(self.rows).ok()?, self.code()?);
        let delay_ms = if self.is_space_short() { 0 } else { self.config.coding_delay_ms };
        let closed_until_ms = self.now_ms.saturating_sub(delay_ms).max(policy.set_ms);
        Some(CodingPlan { code, recodes: policy.code == Some(code), closed_until_ms })
    }

    /// Whether replicas are being converted, so that full disks will soon have room.
    fn is_freeing_space(&self) -> bool {
        let is_recent = |at_ns: u64| self.now_ns.saturating_sub(at_ns) < FREEING_NS;
        self.fleet.converting_ns.is_some_and(is_recent)
    }

    /// Whether new replicas must wait for conversions. A conversion takes space on more disks than it
    /// frees. If writers took all that it frees, the other disks would soon have none for the next.
    pub(crate) fn is_coding_outrun(&self) -> bool {
        let Some(code) = self.is_freeing_space().then(|| self.code()).flatten() else {
            return false;
        };
        let mut roomy = self.candidates();
        roomy.retain(|candidate| {
            let capacity = self.fleet.node(candidate.id).map_or(0, |node| node.capacity_bytes());
            let wanted = self.config.container_bytes_max.saturating_mul(ROOM_CONTAINERS_MIN);
            candidate.available_bytes >= wanted.min(capacity / 10)
        });
        self.lacks_for(code, roomy.iter().map(|candidate| candidate.id)).is_some()
            && self.is_space_short()
    }

    /// Whether an open container of replicas is worth coding, and takes more of a disk than that disk
    /// has left. It might never fill, and only closed containers are converted. So containers get
    /// small only when little space is left, where a fixed limit would close every new one.
    pub(crate) fn must_close_for_coding(&self, id: ContainerId, row: &ContainerRow) -> bool {
        if row.replication != Replication::Three {
            return false;
        }
        let contents = self.contents(id, row);
        let mut free = row.valid().filter_map(|replica| self.available_bytes(replica));
        free.any(|bytes| bytes < contents.bytes)
            && self.code().is_some_and(|code| {
                let writable = self.candidates().into_iter().map(|candidate| candidate.id);
                saves_a_fifth(code, contents) && self.lacks_for(code, writable).is_none()
            })
    }

    /// Returns the free space of a replica's datanode, if that is known.
    fn available_bytes(&self, replica: &ReplicaRow) -> Option<u64> {
        self.fleet.node(replica.datanode)?.available_bytes()
    }

    /// Returns what is missing if these datanodes cannot hold a code.
    fn lacks_for(
        &self,
        code: ErasureCode,
        datanodes: impl Iterator<Item = DatanodeId> + Clone,
    ) -> Option<String> {
        let slots = self.topology().slots(datanodes.clone(), Replication::Coded(code));
        let missing =
            usize::from(code.shards()).checked_sub(slots).filter(|missing| *missing > 0)?;
        let noun = if missing == 1 { "disk" } else { "disks" };
        let lacks = format!("{code} needs {} disks, which is {missing} more {noun}", code.shards());
        Some(match slots == datanodes.count() {
            true => lacks,
            false => format!("{lacks}: only {} in each {} count", code.parity(), self.domain),
        })
    }

    /// Returns the data in a container, by the reports of its replicas.
    fn contents(&self, id: ContainerId, row: &ContainerRow) -> Contents {
        let (mut total, mut count) = (Contents::default(), 0);
        for report in row.valid().filter_map(|replica| self.stored(id, replica)) {
            total.bytes += report.used_bytes;
            total.blocks = total.blocks.max(report.block_count);
            count += 1;
        }
        Contents { bytes: total.bytes / count.max(1) * row.replication.needed() as u64, ..total }
    }

    /// Begins conversions of the `due` containers, as far as the disks' limits allow.
    pub(crate) fn begin_codings(
        &self,
        due: &BTreeSet<ContainerId>,
        seed: u64,
    ) -> Result<Vec<command::BeginCoding>, StoreError> {
        let mut commands = Vec::new();
        let Some(plan) = self.coding_plan().filter(|_| !due.is_empty()) else {
            return Ok(commands);
        };

        // Count the copies of each datanode, and the bytes that it is about to free.
        let mut busy: BTreeMap<DatanodeId, usize> = BTreeMap::new();
        let mut freeing: BTreeMap<DatanodeId, u64> = BTreeMap::new();
        for id in tended_containers(self.rows)? {
            let Some(row) = container(self.rows, id)? else { continue };
            for copy in row.replicas.iter().filter(|replica| replica.state == ReplicaState::Copying)
            {
                if !row.is_standby() && !self.fleet.moves.contains_key(&id) {
                    return Ok(commands);
                }
                *busy.entry(copy.datanode).or_default() += 1;
            }
            for old in row.replicas.iter().filter(|it| it.state == ReplicaState::Deleting) {
                let bytes = self.stored(id, old).map_or(0, |report| report.used_bytes);
                *freeing.entry(old.datanode).or_default() += bytes;
            }
        }

        // Containers on the fullest disks come first, because any other conversion uses up more of
        // their reserve. The search starts at a random one, so that those which cannot be
        // converted do not hold up the others.
        let first = seed as usize % due.len();
        let mut found = Vec::new();
        for id in due.iter().cycle().skip(first).take(due.len().min(VISITS_MAX)).copied() {
            let row = container(self.rows, id)?.filter(|row| plan.is_due(self, id, row));
            found.extend(row.filter(|row| self.can_convert(id, row)).map(|row| (id, row)));
        }
        let free = |replica: &ReplicaRow| {
            Some(self.available_bytes(replica)? + freeing.get(&replica.datanode).unwrap_or(&0))
        };
        found.sort_by_cached_key(|(_, row)| {
            let free = row.valid().filter_map(free);
            (free.clone().min(), free.sum::<u64>())
        });

        let mut random = SplitMix(seed);
        for (id, row) in found {
            // Replicas are converted into the room that each disk keeps for this.
            let shard_bytes = self.contents(id, &row).bytes / u64::from(plan.code.data());
            let mut candidates = self.candidates();
            candidates.retain(|it| !row.is_coded() || it.available_bytes > shard_bytes);
            candidates.retain(|it| {
                busy.get(&it.id)
                    .is_none_or(|count| *count < DISK_CONVERSIONS_MAX * self.disk_count(it.id))
            });
            let replication = Replication::Coded(plan.code);
            let Ok(members) = place(self.topology(), replication, candidates, random.next()) else {
                break;
            };

            members.iter().for_each(|member| *busy.entry(*member).or_default() += 1);
            let (code, last_deletion, now_ms) = (plan.code, row.last_deletion, self.now_ms);
            commands.push(command::BeginCoding {
                container: id,
                code,
                members,
                last_deletion,
                now_ms,
            });
        }
        Ok(commands)
    }

    /// Whether a container is at rest, and its sources are whole and have done all deletions. Shards
    /// may be lost, because a cluster that has shrunk gets its redundancy back by a narrower code.
    fn can_convert(&self, id: ContainerId, row: &ContainerRow) -> bool {
        let readable = self.readable(id, row);
        let wanted =
            if row.is_coded() { row.replication.needed() } else { row.replicas.len().max(2) };
        let has_other = |(other, row): &Member| *other != id && row.has_kept_replicas();
        self.fleet.attempts.is_due(id, None, self.now_ns)
            && row.valid().count() == row.replicas.len()
            && row.distinct(readable.iter().map(|(replica, _)| *replica)) >= wanted
            && readable.iter().all(|(_, report)| {
                report.deletion_done.max(row.purged_deletion) == row.last_deletion
                    && !report.is_unhealthy
                    && report.unreadable.is_empty()
                    && report.block_count == readable[0].1.block_count
            })
            && !self.is_repair_due(id, row)
            && !self.fleet.moves.contains_key(&id)
            && family(self.rows, id, row).is_ok_and(|family| !family.iter().any(has_other))
    }

    /// Whether the shards of another container are being built from this one.
    pub(crate) fn is_being_converted(&self, id: ContainerId, row: &ContainerRow) -> bool {
        !row.coding.is_empty()
            && family(self.rows, id, row)
                .is_ok_and(|all| all.iter().any(|(_, it)| it.is_being_built()))
    }

    /// Returns the command that the reports call for in a container on STANDBY.
    pub(crate) fn standby_command(&self, id: ContainerId, row: &ContainerRow) -> Option<Command> {
        if !row.has_kept_replicas() {
            return None;
        }
        let (serving_id, serving) = serving(self.rows, id, row.clone()).ok()?;
        let is_served = self.tally(serving_id, &serving).reachable >= serving.replication.needed();
        if row.is_being_built() {
            let command = self.end_coding(id, row, serving_id, &serving)?;
            return (is_served || matches!(command, Command::EndCoding(_))).then_some(command);
        }

        // The rest happens after a restore, or when a forgotten datanode is back. A container was made
        // from those with lower ids, so it has all their live blocks. An older one may be an empty
        // stand-in for replicas that were deleted.
        let readable = self.readable(id, row).into_iter().map(|(replica, _)| replica);
        let (ours, theirs) =
            (self.contents(id, row).blocks, self.contents(serving_id, &serving).blocks);
        if row.distinct(readable) >= row.replication.needed()
            && (id > serving_id || (!is_served && ours > 0))
        {
            return Some(Command::ActivateContainer(id));
        }

        let is_known = |replica: &ReplicaRow| {
            self.is_forgotten(replica.datanode) || self.fleet.node(replica.datanode).is_some()
        };
        let is_covered = id < serving_id || (row.replicas.iter().all(is_known) && ours <= theirs);
        let is_empty = |replica: &ReplicaRow| {
            is_known(replica)
                && !self.has_failed_disk(replica.datanode)
                && self.stored(id, replica).is_none_or(|report| report.block_count == 0)
        };
        let has_nothing = id < serving_id && is_served && row.replicas.iter().all(is_empty);
        (has_nothing || (is_covered && self.is_whole(serving_id, &serving)))
            .then_some(Command::DiscardStandby(id))
    }

    /// Whether all replicas of a sealed container are healthy and lack no block.
    fn is_whole(&self, id: ContainerId, row: &ContainerRow) -> bool {
        row.state == ContainerState::Closed
            && self.tally(id, row).healthy >= row.replication.width()
            && !self.health(id, row).contains(&ContainerHealth::Unhealthy)
            && self.readable(id, row).iter().all(|(_, report)| report.unreadable.is_empty())
    }

    /// Ends a conversion whose shards are all built, or gives up one that has failed.
    fn end_coding(
        &self,
        id: ContainerId,
        row: &ContainerRow,
        source_id: ContainerId,
        source: &ContainerRow,
    ) -> Option<Command> {
        let (mut built, mut block_counts) = (Vec::new(), BTreeSet::new());
        let members = row.replicas.iter().map(|shard| shard.datanode);
        // A replica that has turned up since the beginning may have a block that the others lack.
        let mut has_failed = self.topology().slots(members, row.replication)
            < row.replication.width()
            || source.replicas.iter().any(|replica| replica.state == ReplicaState::Invalid);

        for shard in &row.replicas {
            let liveness = self.fleet.liveness(self.config, shard.datanode, self.now_ns);
            let report = self.fleet.report(shard.datanode, id, shard.generation);
            match report.filter(|report| report.condition == ReplicaCondition::CopyVerified) {
                Some(report) if report.is_unhealthy || !report.unreadable.is_empty() => {
                    has_failed = true
                }
                Some(report) if liveness == Liveness::Live => {
                    built.push(shard.key());
                    block_counts.insert(report.block_count);
                }
                Some(_) => has_failed |= liveness == Liveness::Dead,
                None => has_failed |= self.has_copy_failed(id, shard),
            }
            has_failed |= self.is_leaving(shard.datanode);
        }

        // The last report of a dead datanode counts blocks that have been deleted since.
        let sources = self.readable(source_id, source);
        let blocks = sources.iter().map(|(_, report)| report.block_count).max().unwrap_or(0);
        let lacks_blocks = block_counts.iter().any(|count| *count < blocks)
            && !wire::planted::shards_from_om_list();
        if has_failed || block_counts.len() > 1 || lacks_blocks {
            return Some(Command::DiscardStandby(id));
        }
        let is_early = wire::planted::coding_ends_early() && !built.is_empty();
        (built.len() == row.replicas.len() || is_early)
            .then_some(Command::EndCoding(command::EndCoding { container: id, shards: built }))
    }

    /// Adds a container that serves to what operators see.
    fn count_stored(&self, id: ContainerId, row: &ContainerRow, stored: &mut Vec<StoredData>) {
        let Contents { bytes, blocks } = self.contents(id, row);
        let reports = row.replicas.iter().filter_map(|replica| self.stored(id, replica));
        let raw_bytes = reports.map(bytes_on_disk).sum();
        if row.is_retired() || (blocks == 0 && row.state == ContainerState::Open) {
            return;
        }

        let confirmed: Vec<&ReplicaRow> = self.confirmed(id, row).collect();
        let [disk_losses, node_losses] = [FailureDomain::Disk, FailureDomain::Node]
            .map(|kind| self.losses_survived(row, confirmed.clone(), kind));
        let replication = row.replication;
        let Some(known) = stored.iter_mut().find(|known| known.replication == replication) else {
            stored.push(StoredData {
                replication,
                containers: 1,
                data_bytes: bytes,
                raw_bytes,
                disk_losses,
                node_losses,
                data_disk_losses: disk_losses,
                blocks,
            });
            return;
        };
        known.containers += 1;
        known.data_bytes += bytes;
        known.raw_bytes += raw_bytes;
        known.blocks += blocks;
        known.disk_losses = known.disk_losses.min(disk_losses);
        known.data_disk_losses = known.disk_losses;
        known.node_losses = known.node_losses.min(node_losses);
    }

    /// Returns the VALID replicas on datanodes that report, of which nothing bad is known.
    pub(crate) fn confirmed<'b>(
        &self,
        id: ContainerId,
        row: &'b ContainerRow,
    ) -> impl Iterator<Item = &'b ReplicaRow> + Clone {
        row.valid().filter(move |replica| {
            self.fleet.liveness(self.config, replica.datanode, self.now_ns) == Liveness::Live
                && matches!(
                    self.replica_health(id, row, replica),
                    ReplicaHealth::Healthy | ReplicaHealth::Present
                )
        })
    }

    /// Returns how many domains of one kind may be lost, if those with the most `replicas` are.
    pub(crate) fn losses_survived(
        &self,
        row: &ContainerRow,
        replicas: Vec<&ReplicaRow>,
        kind: FailureDomain,
    ) -> u32 {
        let mut by_domain = BTreeMap::new();
        for replica in &replicas {
            *by_domain.entry(self.topology().domain_of(kind, replica.datanode)).or_insert(0) += 1;
        }
        let mut counts: Vec<usize> = by_domain.into_values().collect();
        counts.sort_unstable();

        let mut spare = row.distinct(replicas).checked_sub(row.replication.needed());
        let is_survived = |count: &&usize| {
            spare = spare.and_then(|spare| spare.checked_sub(**count));
            spare.is_some()
        };
        counts.iter().rev().take_while(is_survived).count() as u32
    }
}

impl Scm {
    /// Returns what writers must know of coding.
    pub(crate) fn write_coding(&self, cluster: &ClusterView<'_, impl Rows>) -> Option<WriteCoding> {
        let code = cluster.code()?;
        Some(WriteCoding { code, is_freeing_space: cluster.is_freeing_space() })
    }

    /// Handles an operator's choice of the code.
    pub(crate) async fn set_coding(
        &self,
        leader: &ScmLeader,
        request: SetCoding,
    ) -> Result<(), Failure> {
        let _no_change_meanwhile = leader.changing_datanode.lock().await;
        let (choice, view) = (request.choice, self.read().await?);
        let (code, lacks) = self.decide(leader, &view, |cluster| {
            let code = cluster.code_of(choice);
            Ok((code, code.and_then(|code| cluster.lacks_for(code, cluster.members()))))
        })?;
        drop(view);
        if let Some(lacks) = lacks {
            let message =
                format!("{lacks}. Nothing was changed: add disks, or choose a narrower code");
            return Err(Failure::new(Status::Invalid, message));
        }

        let policy = CodingPolicy { choice, code, set_ms: self.clock().now_ms() };
        self.propose(Command::SetCoding(policy), Priority::Freeing).await?;
        tracing::info!(%choice, "an operator chose the erasure code");
        leader.fleet.lock().attempts.clear();
        leader.restart_pass();
        Ok(())
    }

    /// Returns the cluster's code and what is stored, for operators.
    pub(crate) async fn get_coding(&self, leader: &ScmLeader) -> Result<CodingInfo, Failure> {
        let view = self.read().await?;
        let choice = policy(&*view).map_err(|error| store_failure(&error))?.choice;
        let is_restored = self.is_restore_unconfirmed()?;
        let (mut info, plan) = self.decide(leader, &view, |cluster| {
            let plan = cluster.coding_plan();
            let writable = cluster.candidates().into_iter().map(|candidate| candidate.id);
            let hold = plan.and_then(|plan| match is_restored {
                true => Some("the restore is not confirmed".to_owned()),
                false => cluster.lacks_for(plan.code, writable).map(|it| it + " than take writes"),
            });

            let code = plan.map(|plan| plan.code);
            let nodes = cluster.alive_in_service().filter_map(|id| cluster.fleet.node(id));
            let disks = nodes.flat_map(|node| node.working_disks()).collect();
            let RawSpace { capacity_bytes: raw_bytes, available_bytes: raw_free_bytes } =
                space_shares(disks).sum();
            let info =
                CodingInfo { choice, code, hold, raw_bytes, raw_free_bytes, ..Default::default() };
            Ok((info, plan))
        })?;

        self.visit_containers(leader, &view, ContainerId(0), |cluster, id, row| {
            if row.is_standby() {
                info.converting_containers += u64::from(row.is_being_built());
                return ControlFlow::Continue(());
            }
            cluster.count_stored(id, row, &mut info.stored);
            if plan.is_some_and(|plan| plan.wants(cluster, id, row)) {
                info.waiting_containers += 1;
                info.waiting_bytes += cluster.contents(id, row).bytes;
            }
            ControlFlow::Continue(())
        })
        .await?;
        info.stored.sort_by_key(|stored| stored.replication);
        Ok(info)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_code_survives_a_domain_and_a_disk() {
        let code = |disks: &[usize]| default_code(disks).map(|code| code.to_string());
        assert_eq!(code(&[1; 3]), None);
        assert_eq!(code(&[3, 3, 2]), None);
        assert_eq!(code(&[3, 4, 9]).unwrap(), "rs-5-4");
        for (domains, expected) in [(4, "rs-2-2"), (5, "rs-3-2"), (9, "rs-4-2"), (10, "rs-6-3")] {
            assert_eq!(code(&vec![1; domains]).unwrap(), expected);
        }
    }

    #[test]
    fn containers_of_small_objects_keep_their_replicas() {
        let saves = |code: &str, kib: u64| {
            saves_a_fifth(
                code.parse().unwrap(),
                Contents { bytes: 1000 * (kib << 10), blocks: 1000 },
            )
        };
        assert!(!saves("rs-4-2", 0) && !saves("rs-4-2", 4) && !saves("rs-4-2", 64));
        assert!(saves("rs-4-2", 256) && saves("rs-2-2", 1024) && saves("rs-5-4", 1024));
    }
}

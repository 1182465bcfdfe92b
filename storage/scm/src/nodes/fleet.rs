//! The *fleet*: the leader's in-memory record of each datanode's last heartbeat and reported
//! replicas.
//!
//! Reports change too often for the Raft log, and an old report could make the leader rely on a
//! replica that no longer exists. Each Raft term therefore starts with an empty fleet, and every
//! datanode must register again. A registration lists all replicas on the datanode, and heartbeats
//! carry the changes. A replica that a registered datanode has not reported therefore does not
//! exist there.
//!
//! All times use the monotonic clock, and are passed in by the caller.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(crate) use wire::cluster::node::LivenessInfo as Liveness;
use wire::ids::{ContainerId, DatanodeId, Generation};
use wire::scm::{DiskReport, ReplicaCondition, ReplicaReport};
use wire::storage::block::{DatanodeAddress, Replication};
use wire::storage::domain::FailureDomain;
use wire::storage::erasure::ErasureCode;
use wire::storage::health::{DiskFigures, Health, ProbeTargets, ReportLinks, classify};

use super::links::Links;
use super::reports::{ReportedReplica, ReportedReplicas, StoredReplicaId};
use crate::config::ScmConfig;
use crate::schema::DatanodeRow;

/// Number of reports in a row that must show a wrong clock. A single one may have been delayed.
const CLOCK_OFF_MIN: u32 = 3;

/// Maximum number of unchecked replicas of a datanode that are looked up at a time.
const UNCHECKED_REPLICAS_MAX: usize = 512;

/// A command whose effect has not been reported is repeated after this many nanoseconds.
const REPEAT_NS: u64 = 5_000_000_000;

/// Maximum number of datanodes that are asked for their full reports concurrently.
const INVITED_MAX: usize = 16;

/// A datanode as this leader knows it, since the datanode's last start.
#[derive(Debug)]
pub(crate) struct RegisteredDatanode {
    pub(crate) startup_id: u64,
    pub(crate) address: DatanodeAddress,
    last_report_ns: u64,
    /// Since when it has reported without a long interruption. Earlier complaints from other nodes
    /// are ignored.
    reporting_since_ns: u64,
    /// The number of the newest report received.
    sequence: u64,
    /// Number of reports in a row that showed a wall clock far from ours.
    clock_off: u32,
    pub(crate) disks: Vec<DiskReport>,
    replicas: ReportedReplicas,
    /// Reported replicas that have not yet been checked against their container's row.
    unchecked_replicas: BTreeSet<StoredReplicaId>,
    /// When a command about a replica was last sent to it, by kind of command.
    command_sent_ns: BTreeMap<(StoredReplicaId, DatanodeCommandKind), u64>,
    /// The last deletion transaction sent to it, and when, until it reports that one as done.
    pub(crate) deletion_sent: BTreeMap<ContainerId, (u64, u64)>,
}

/// Datanode commands that are repeated until a report shows their effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DatanodeCommandKind {
    Close,
    Copy,
    Drop,
    /// Contains the request id.
    ReadBack(u64),
    /// Contains the repair's input hash.
    Repair(u64),
}

/// The progress of a running copy, as observed by this leader.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CopyProgress {
    received_bytes: u64,
    /// When bytes last arrived.
    moved_ns: u64,
}

/// All datanodes that have registered in this term.
#[derive(Debug)]
pub(crate) struct Fleet {
    /// When this leader's term started. Unregistered datanodes count as silent since then.
    since_ns: u64,
    nodes: BTreeMap<DatanodeId, RegisteredDatanode>,
    /// When each datanode that has yet to register last sent a heartbeat.
    waiting_ns: BTreeMap<DatanodeId, u64>,
    /// When each invited datanode was asked to register. Removed once it has registered.
    invited_ns: BTreeMap<DatanodeId, u64>,
    /// The rows of all datanodes, registered or not.
    rows: BTreeMap<DatanodeId, DatanodeRow>,
    /// The index of the log at which `rows` were read. `None` until they are.
    rows_index: Option<u64>,
    /// The code that `auto` means with these rows and a failure domain, once it was computed.
    pub(crate) auto_code: Cell<Option<(FailureDomain, Option<ErasureCode>)>>,
    copies: BTreeMap<(DatanodeId, StoredReplicaId), CopyProgress>,
    links: Links,
    /// When replicas were last seen being converted to a code, on the monotonic clock.
    pub(crate) converting_ns: Option<u64>,
    /// The store's default replication. `None` until OM has reported it to this leader.
    pub(crate) default_replication: Option<Replication>,
}

/// What a datanode reports of itself, in registrations and heartbeats alike.
#[derive(Debug)]
pub(crate) struct DatanodeReport {
    pub(crate) startup_id: u64,
    pub(crate) disks: Vec<DiskReport>,
    pub(crate) replicas: Vec<ReplicaReport>,
    /// Its wall clock is far from ours.
    pub(crate) is_clock_off: bool,
    /// The number of the report since the datanode's start. 0 if it was not sent.
    pub(crate) sequence: u64,
}

impl RegisteredDatanode {
    /// Whether a newer report has arrived before. The network may deliver a report late, or twice.
    fn is_outdated(&self, node_report: &DatanodeReport) -> bool {
        node_report.sequence > 0 && node_report.sequence <= self.sequence
    }
}

impl Fleet {
    pub(crate) fn new(now_ns: u64) -> Self {
        Self {
            since_ns: now_ns,
            nodes: BTreeMap::new(),
            waiting_ns: BTreeMap::new(),
            invited_ns: BTreeMap::new(),
            rows: BTreeMap::new(),
            rows_index: None,
            default_replication: None,
            auto_code: Cell::default(),
            copies: BTreeMap::new(),
            links: Links::default(),
            converting_ns: None,
        }
    }

    pub(crate) fn rows(&self) -> &BTreeMap<DatanodeId, DatanodeRow> {
        &self.rows
    }

    /// Returns the index of the log at which the rows were read.
    pub(crate) fn rows_index(&self) -> Option<u64> {
        self.rows_index
    }

    /// Replaces the rows with those at an index of the log.
    pub(crate) fn set_rows(&mut self, rows: BTreeMap<DatanodeId, DatanodeRow>, index: u64) {
        (self.rows, self.rows_index, self.auto_code) = (rows, Some(index), Cell::default());
    }

    /// Returns whether a datanode may register now. If not, it must wait for others, but does not
    /// count as silent.
    pub(crate) fn invite(&mut self, id: DatanodeId, now_ns: u64) -> bool {
        self.waiting_ns.insert(id, now_ns);
        self.invited_ns.retain(|other, invited_ns| *other != id && is_recent(*invited_ns, now_ns));
        let is_invited = self.invited_ns.len() < INVITED_MAX;
        self.invited_ns.extend(is_invited.then_some((id, now_ns)));
        is_invited
    }

    /// Records the full report of a datanode that has started, or that registers again.
    pub(crate) fn register(
        &mut self,
        address: DatanodeAddress,
        mut node_report: DatanodeReport,
        now_ns: u64,
    ) {
        let id = address.id;
        self.waiting_ns.remove(&id);
        self.invited_ns.remove(&id);

        // Failures before a restart say nothing about the time after it.
        let same_startup =
            self.nodes.get(&id).filter(|node| node.startup_id == node_report.startup_id);
        if same_startup.is_some_and(|node| node.is_outdated(&node_report)) {
            return;
        }

        let mut node = RegisteredDatanode {
            startup_id: node_report.startup_id,
            address,
            last_report_ns: now_ns,
            reporting_since_ns: now_ns,
            sequence: node_report.sequence,
            clock_off: u32::from(node_report.is_clock_off),
            disks: node_report.disks,
            replicas: ReportedReplicas::with_capacity(node_report.replicas.len()),
            unchecked_replicas: BTreeSet::new(),
            command_sent_ns: BTreeMap::new(),
            deletion_sent: BTreeMap::new(),
        };

        node_report.replicas.sort_by_key(|report| report.container);
        for report in node_report.replicas {
            node.record(report);
        }
        self.nodes.insert(id, node);
    }

    /// Records the changes in a heartbeat. Returns false if the datanode's startup id is
    /// unknown, so that it must register again.
    pub(crate) fn heartbeat(
        &mut self,
        id: DatanodeId,
        node_report: DatanodeReport,
        now_ns: u64,
    ) -> bool {
        let found =
            self.nodes.get_mut(&id).filter(|node| node.startup_id == node_report.startup_id);
        let Some(node) = found else { return false };
        if node.is_outdated(&node_report) {
            return true;
        }

        if !is_recent(node.last_report_ns, now_ns) {
            node.reporting_since_ns = now_ns;
        }
        node.last_report_ns = now_ns;
        node.sequence = node_report.sequence;
        node.disks = node_report.disks;
        node.clock_off =
            if node_report.is_clock_off { node.clock_off.saturating_add(1) } else { 0 };
        for report in node_report.replicas {
            node.record(report);
        }
        true
    }

    /// Returns the node, if it has registered in this term.
    pub(crate) fn node(&self, id: DatanodeId) -> Option<&RegisteredDatanode> {
        self.nodes.get(&id)
    }

    /// Like `node`, to record what was sent to it.
    pub(crate) fn node_mut(&mut self, id: DatanodeId) -> Option<&mut RegisteredDatanode> {
        self.nodes.get_mut(&id)
    }

    /// Returns what the datanode reported of a replica in this term.
    pub(crate) fn report(
        &self,
        id: DatanodeId,
        container: ContainerId,
        generation: Generation,
    ) -> Option<&ReportedReplica> {
        self.reports(id, container).iter().find(|report| report.generation == generation)
    }

    /// Returns the report of the datanode's replica of a container, of any generation, if it can be
    /// read at least in part.
    pub(crate) fn stored(
        &self,
        id: DatanodeId,
        container: ContainerId,
    ) -> Option<&ReportedReplica> {
        self.reports(id, container).iter().find(|report| report.is_stored())
    }

    /// Whether the datanode still reports anything of the container up to this generation: a
    /// replica, a running or failed copy, or the remains of a lost replica.
    pub(crate) fn has_up_to(
        &self,
        id: DatanodeId,
        container: ContainerId,
        generation: Generation,
    ) -> bool {
        let mut reports = self.reports(id, container).iter();
        reports.any(|it| it.generation <= generation && it.condition != ReplicaCondition::Dropped)
    }

    /// Whether the datanode has a file of the container, even one that it cannot read at the moment.
    pub(crate) fn may_have_file(&self, id: DatanodeId, container: ContainerId) -> bool {
        let mut reports = self.reports(id, container).iter();
        reports.any(|it| it.is_stored() || it.condition == ReplicaCondition::Lost)
    }

    /// Whether a replica or copy of the container takes space on the datanode, by its reports.
    pub(crate) fn has_allocated(&self, id: DatanodeId, container: ContainerId) -> bool {
        self.reports(id, container).iter().any(|report| match report.condition {
            ReplicaCondition::Copying { received_bytes } => received_bytes > 0,
            _ => report.is_stored(),
        })
    }

    /// Whether the datanode has reported exactly this before.
    pub(crate) fn knows(&self, id: DatanodeId, report: &ReplicaReport) -> bool {
        self.reports(id, report.container) == [report.clone().into()]
    }

    fn reports(&self, id: DatanodeId, container: ContainerId) -> &[ReportedReplica] {
        self.nodes.get(&id).map_or(&[], |node| node.replicas.of(container))
    }

    /// Whether any datanode has reported client data. It creates a replica for its first block, and
    /// otherwise only to seal an empty container.
    pub(crate) fn has_data(&self) -> bool {
        let mut replicas = self.nodes.values().flat_map(|node| node.replicas.all());
        replicas.any(|it| it.is_stored() && (it.block_count > 0 || !it.is_sealed))
    }

    pub(crate) fn remove(&mut self, id: DatanodeId) {
        self.nodes.remove(&id);
        self.waiting_ns.remove(&id);
    }

    /// Records a node's connectivity report, and returns the datanodes that it should probe next.
    pub(crate) fn record_links(&mut self, report: ReportLinks, now_ns: u64) -> ProbeTargets {
        let datanodes = self.nodes.values().map(|node| &node.address);
        let nodes = datanodes.filter_map(|it| Some((it.address.as_ref()?, it.clone()))).collect();
        self.links.record(report, &nodes, now_ns)
    }

    /// Returns the nodes that have been unable to reach a datanode for `write_silence_ms`, although
    /// it sends heartbeats.
    pub(crate) fn unreachable_from(
        &self,
        config: &ScmConfig,
        id: DatanodeId,
        now_ns: u64,
    ) -> Vec<String> {
        let node = self.nodes.get(&id).filter(|node| is_recent(node.last_report_ns, now_ns));
        let callers = node.and_then(|node| {
            let time_ns = (node.reporting_since_ns, config.write_silence_ms * 1_000_000);
            Some(self.links.cut_off_from(node.address.address.as_ref()?, time_ns, now_ns))
        });
        callers.unwrap_or_default()
    }

    /// Returns the health of a datanode's disk, by its last report.
    pub(crate) fn health(&self, id: DatanodeId) -> Health {
        let figures = self.nodes.get(&id).map(RegisteredDatanode::figures).unwrap_or_default();
        classify(&figures, Duration::ZERO, || self.peer_rates(id))
    }

    /// Whether a datanode's disk can no longer be written, so that it neither deletes nor repairs.
    pub(crate) fn is_read_only(&self, id: DatanodeId) -> bool {
        self.nodes.get(&id).is_some_and(|node| node.disks.iter().any(|disk| disk.is_failed))
    }

    /// Whether a datanode's disk is slow. That stays so while it is also stalled for a moment.
    pub(crate) fn is_slow(&self, id: DatanodeId) -> bool {
        self.nodes.get(&id).is_some_and(|node| {
            let figures = DiskFigures { overdue_ms: 0, ..node.figures() };
            classify(&figures, Duration::ZERO, || self.peer_rates(id)) == Health::Slow
        })
    }

    fn peer_rates(&self, id: DatanodeId) -> Vec<u64> {
        let peers = self.nodes.iter().filter(|(peer, _)| **peer != id);
        peers.map(|(_, node)| node.figures().rate).collect()
    }

    /// Returns how long the datanode has been unavailable: not reporting, stalled on its disk, or
    /// unreachable from most nodes.
    pub(crate) fn silence_ms(&self, id: DatanodeId, now_ns: u64) -> u64 {
        let unheard_ms = self.unheard_ms(id, now_ns);
        let Some(node) = self.nodes.get(&id) else { return unheard_ms };
        let peer = node.address.address.as_ref();
        let blamed_ns = peer.and_then(|peer| self.links.blamed_since_ns(peer, now_ns));
        let blamed_ns = blamed_ns.map_or(now_ns, |since_ns| since_ns.max(node.reporting_since_ns));

        // The replicas of a disk that is gone are lost, and need not be waited for.
        let figures = node.figures();
        let stalled_ms = if figures.is_gone { 0 } else { figures.overdue_ms };
        unheard_ms.max(stalled_ms).max(now_ns.saturating_sub(blamed_ns) / 1_000_000)
    }

    /// Returns how long the datanode has not reported. Counts from the start of this leader's term
    /// at the earliest.
    pub(crate) fn unheard_ms(&self, id: DatanodeId, now_ns: u64) -> u64 {
        let reported_ns = self.nodes.get(&id).map(|node| node.last_report_ns);
        let heard_ns = reported_ns.or_else(|| self.waiting_ns.get(&id).copied());
        now_ns.saturating_sub(heard_ns.unwrap_or(self.since_ns)) / 1_000_000
    }

    /// Returns the milliseconds since this leader's term started.
    pub(crate) fn age_ms(&self, now_ns: u64) -> u64 {
        now_ns.saturating_sub(self.since_ns) / 1_000_000
    }

    /// Classifies how long the datanode has been silent.
    pub(crate) fn liveness(&self, config: &ScmConfig, id: DatanodeId, now_ns: u64) -> Liveness {
        let silence_ms = self.silence_ms(id, now_ns);
        if silence_ms >= config.dead_silence_ms {
            Liveness::Dead
        } else if !self.nodes.contains_key(&id) {
            Liveness::Unknown
        } else if silence_ms >= config.stale_silence_ms {
            Liveness::Stale
        } else if silence_ms >= config.write_silence_ms {
            Liveness::Silent
        } else {
            Liveness::Live
        }
    }

    /// Whether new writes may go there: it has just reported, its clock is right, and its disk is not
    /// slow.
    pub(crate) fn is_writable(&self, config: &ScmConfig, id: DatanodeId, now_ns: u64) -> bool {
        self.is_responsive(config, id, now_ns) && !self.is_slow(id)
    }

    /// Like `is_writable`, but it may be slow.
    pub(crate) fn is_responsive(&self, config: &ScmConfig, id: DatanodeId, now_ns: u64) -> bool {
        self.liveness(config, id, now_ns) == Liveness::Live && !self.has_wrong_clock(id)
    }

    /// Whether several reports in a row have shown a wall clock that is far from SCM's.
    pub(crate) fn has_wrong_clock(&self, id: DatanodeId) -> bool {
        self.nodes.get(&id).is_some_and(|node| node.clock_off >= CLOCK_OFF_MIN)
    }

    /// Records the progress of a copy.
    pub(crate) fn watch_copy(&mut self, id: DatanodeId, replica_id: StoredReplicaId, now_ns: u64) {
        let received_bytes =
            match self.report(id, replica_id.0, replica_id.1).map(|report| report.condition) {
                Some(ReplicaCondition::Copying { received_bytes }) => received_bytes,
                _ => 0,
            };
        let progress = self
            .copies
            .entry((id, replica_id))
            .or_insert(CopyProgress { received_bytes, moved_ns: now_ns });
        if received_bytes != progress.received_bytes {
            *progress = CopyProgress { received_bytes, moved_ns: now_ns };
        }
    }

    /// Returns how long a copy has made no progress, in milliseconds.
    pub(crate) fn copy_stalled_ms(
        &self,
        id: DatanodeId,
        replica_id: StoredReplicaId,
        now_ns: u64,
    ) -> u64 {
        let moved_ns =
            self.copies.get(&(id, replica_id)).map_or(now_ns, |progress| progress.moved_ns);
        now_ns.saturating_sub(moved_ns) / 1_000_000
    }

    /// Forgets copies that have ended.
    pub(crate) fn keep_copies(&mut self, is_copy: impl Fn(DatanodeId, StoredReplicaId) -> bool) {
        self.copies.retain(|(id, replica_id), _| is_copy(*id, *replica_id));
    }
}

impl RegisteredDatanode {
    fn figures(&self) -> DiskFigures {
        self.disks.first().map(|disk| disk.figures).unwrap_or_default()
    }

    /// Returns the number of replicas that it has reported.
    pub(crate) fn replica_count(&self) -> u64 {
        self.replicas.all().len() as u64
    }

    /// Returns the disks that accept new blocks.
    pub(crate) fn working_disks(&self) -> impl Iterator<Item = &DiskReport> {
        self.disks.iter().filter(|disk| !disk.is_failed && !disk.figures.is_failing)
    }

    /// Returns the free bytes on working disks. None if no disk works.
    pub(crate) fn available_bytes(&self) -> Option<u64> {
        self.working_disks().map(|disk| disk.available_bytes).reduce(u64::saturating_add)
    }

    /// Returns the total size of the working disks.
    pub(crate) fn capacity_bytes(&self) -> u64 {
        self.working_disks().map(|disk| disk.capacity_bytes).fold(0, u64::saturating_add)
    }

    /// Returns all reported replicas, beginning at a container that `seed` chooses.
    pub(crate) fn replicas_from_random(&self, seed: u64) -> impl Iterator<Item = &ReportedReplica> {
        let all = self.replicas.all();
        let (before, after) =
            all.split_at(seed.checked_rem(all.len() as u64).unwrap_or(0) as usize);
        after.iter().chain(before)
    }

    /// Returns some reported replicas that may not belong to their container. If there are too
    /// many, it starts at a random one, so that those that stay unchecked do not hide the others.
    pub(crate) fn unchecked_replicas(&self, seed: u64) -> impl Iterator<Item = StoredReplicaId> {
        let count = self.unchecked_replicas.len();
        let first = if count > UNCHECKED_REPLICAS_MAX { (seed % count as u64) as usize } else { 0 };
        let from_first = self.unchecked_replicas.iter().copied().cycle().skip(first);
        from_first.take(count.min(UNCHECKED_REPLICAS_MAX))
    }

    pub(crate) fn record_checked(&mut self, replica_id: StoredReplicaId) {
        self.unchecked_replicas.remove(&replica_id);
    }

    /// Forgets what it reported of a replica.
    pub(crate) fn forget(&mut self, replica_id: StoredReplicaId) {
        self.replicas.remove(replica_id);
    }

    /// Whether this command was sent to it so recently that it is not repeated yet.
    pub(crate) fn awaits_command(
        &self,
        replica_id: StoredReplicaId,
        kind: DatanodeCommandKind,
        now_ns: u64,
    ) -> bool {
        self.command_sent_ns.get(&(replica_id, kind)).is_some_and(|sent| is_recent(*sent, now_ns))
    }

    /// Whether deletion transactions of a container were sent to it recently, and are not done.
    pub(crate) fn awaits_deletion(&self, id: ContainerId, now_ns: u64) -> bool {
        self.deletion_sent.get(&id).is_some_and(|(_, sent)| is_recent(*sent, now_ns))
    }

    /// Returns the number of containers for which `awaits_deletion` is true.
    pub(crate) fn awaited_deletions(&self, now_ns: u64) -> usize {
        self.deletion_sent.values().filter(|(_, sent)| is_recent(*sent, now_ns)).count()
    }

    pub(crate) fn record_command(
        &mut self,
        replica_id: StoredReplicaId,
        kind: DatanodeCommandKind,
        now_ns: u64,
    ) {
        self.command_sent_ns.insert((replica_id, kind), now_ns);
    }

    /// Forgets the commands that may be repeated.
    pub(crate) fn trim_sent_commands(&mut self, now_ns: u64) {
        self.command_sent_ns.retain(|_, sent| is_recent(*sent, now_ns));
        self.deletion_sent.retain(|_, (_, sent)| is_recent(*sent, now_ns));
    }

    fn record(&mut self, report: ReplicaReport) {
        let report = ReportedReplica::from(report);
        let known = self.replicas.of(report.container).iter().map(ReportedReplica::id);
        let older: Vec<StoredReplicaId> = known.filter(|id| *id < report.id()).collect();
        if report.is_stored() || report.condition == ReplicaCondition::Dropped {
            // A verified copy replaces what was there before, and a drop removes everything up to
            // its generation.
            older.into_iter().for_each(|replica_id| self.replicas.remove(replica_id));
        } else {
            // If this is a failed copy, the replica that it was to replace must be checked again.
            self.unchecked_replicas.extend(older);
        }

        let sent = self.deletion_sent.get(&report.container);
        if sent.is_some_and(|(through, _)| *through <= report.deletion_done) {
            self.deletion_sent.remove(&report.container);
        }
        self.unchecked_replicas.insert(report.id());
        self.replicas.insert(report);
    }
}

fn is_recent(sent_ns: u64, now_ns: u64) -> bool {
    now_ns.saturating_sub(sent_ns) < REPEAT_NS
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;
    use wire::scm::ReplicaCondition;
    use wire::storage::block::Replication;

    use super::*;

    fn node_report(sequence: u64, block_count: u64) -> DatanodeReport {
        let report = ReplicaReport {
            container: ContainerId(1),
            generation: Generation(1),
            replication: Replication::Three,
            is_sealed: false,
            written_bytes: 0,
            used_bytes: 0,
            block_count,
            deletion_done: 0,
            is_unhealthy: false,
            condition: ReplicaCondition::Whole,
            disk: String::new(),
            unreadable: Vec::new(),
            repair: Default::default(),
            shard: None,
        };
        DatanodeReport {
            startup_id: 7,
            disks: Vec::new(),
            replicas: vec![report],
            is_clock_off: false,
            sequence,
        }
    }

    #[test]
    fn report_that_comes_late_changes_nothing() {
        let id = DatanodeId(Uuid::from_u128(1));
        let address = DatanodeAddress { id, address: None };
        let mut fleet = Fleet::new(0);
        fleet.register(address.clone(), node_report(1, 0), 1);
        assert!(fleet.heartbeat(id, node_report(3, 1), 2));
        assert!(fleet.heartbeat(id, node_report(2, 0), 3), "it is answered as ever");
        fleet.register(address, node_report(1, 0), 4);
        let report = fleet.report(id, ContainerId(1), Generation(1)).unwrap();
        assert_eq!(report.block_count, 1);
        assert!(fleet.heartbeat(id, node_report(4, 2), 5));
        assert_eq!(fleet.report(id, ContainerId(1), Generation(1)).unwrap().block_count, 2);
    }

    #[test]
    fn datanodes_that_wait_to_register_are_not_dead() {
        let config = ScmConfig::new("unused".into(), wire::ids::ClusterId::default());
        let id = |number| DatanodeId(Uuid::from_u128(number));
        let (mut fleet, now_ns) = (Fleet::new(0), 2 * config.dead_silence_ms * 1_000_000);
        assert_eq!(
            (0..100).filter(|number| fleet.invite(id(*number), now_ns)).count(),
            INVITED_MAX
        );
        assert_eq!(fleet.liveness(&config, id(99), now_ns), Liveness::Unknown);
        assert_eq!(fleet.liveness(&config, id(100), now_ns), Liveness::Dead);

        fleet.register(DatanodeAddress { id: id(0), address: None }, node_report(1, 0), now_ns);
        assert!(fleet.invite(id(99), now_ns) && !fleet.invite(id(98), now_ns));
        assert!(fleet.invite(id(98), now_ns + REPEAT_NS), "the others did not come");
    }

    #[test]
    fn one_report_that_was_long_on_its_way_tells_no_wrong_clock() {
        let id = DatanodeId(Uuid::from_u128(1));
        let config = ScmConfig::new("unused".into(), wire::ids::ClusterId(Uuid::from_u128(9)));
        let mut fleet = Fleet::new(0);
        fleet.register(DatanodeAddress { id, address: None }, node_report(1, 0), 1);
        let mut is_writable_after = |sequence, is_clock_off| {
            fleet.heartbeat(
                id,
                DatanodeReport { is_clock_off, ..node_report(sequence, 0) },
                sequence,
            );
            fleet.is_writable(&config, id, sequence)
        };
        assert!(is_writable_after(2, true));
        assert!(is_writable_after(3, false));
        assert!(is_writable_after(4, true) && is_writable_after(5, true));
        assert!(!is_writable_after(6, true), "three tell it");
        assert!(is_writable_after(7, false), "it was set");
    }
}

//! What this process knows of the health of datanodes.
//!
//! A caller that waits for a datanode asks for its health every `PROBE_INTERVAL`. While anybody
//! asks, or a datanode of a node is suspected, one task probes that node. Otherwise nothing is sent,
//! and asking costs one atomic read.
//!
//! Time is counted in the steps of that task and not by the clock. So a process that was paused or
//! lacks CPU does not take its own delay for the silence of others.
//!
//! A suspicion is enough to use other datanodes too. Only one that has *lasted* for another second is
//! a reason to write fewer replicas. When a pause of the network ends, its nodes answer one after the
//! other, so the first answer gives the others that second anew.
//!
//! Not here: the verdict (`wire::storage::health`), what callers do about it (`block_write`, `loans`,
//! `block_reader`).

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use platform::task::Spawner;
use tokio::time::{Instant, sleep, timeout};
use wire::host::HostPort;
use wire::ids::DatanodeId;
use wire::status::{Failure, Status};
use wire::storage::block::DatanodeAddress;
use wire::storage::health::{
    DiskFigures, Health, PROBE_INTERVAL, ProbedDisks, STALL_TIMEOUT, judge,
};

use crate::service::DatanodeDirectory;

/// The number of steps between two probes. A probe on a new connection waits for the scheduler about
/// ten times, and the steps of a second must be well above that.
const STEPS_PER_PROBE: u32 = 5;
const STEP: Duration = Duration::from_millis(PROBE_INTERVAL.as_millis() as u64 / 5);
/// The maximum number of unanswered probes of one node. The oldest is then given up.
pub(crate) const PROBES_MAX: u32 = 16;
/// A suspect that nobody has asked about for this long is forgotten. It may have left the cluster.
const FORGET_AFTER: Duration = Duration::from_secs(60);

/// The health of a datanode, and for how long it has not been healthy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The health.
    pub health: Health,
    /// For how long it has been suspected, without the pauses of this process.
    pub age: Duration,
    /// For how long probes have found it stalled. Failed calls and other suspicions do not count.
    pub stall_age: Duration,
    /// Whether its node does not answer.
    pub is_silent: bool,
    /// Whether nothing but calls that have just failed speaks against it.
    pub is_from_failed_call: bool,
}

impl Verdict {
    /// Whether nothing speaks against the datanode.
    pub fn is_healthy(self) -> bool {
        self.health == Health::Healthy
    }

    /// Whether the suspicion is old enough to act on it at a cost.
    pub fn has_lasted(self) -> bool {
        !self.is_healthy() && self.age >= STALL_TIMEOUT
    }

    /// Whether it has made no progress for `limit`.
    pub fn is_stalled_for(self, limit: Duration) -> bool {
        self.stall_age >= limit
    }
}

/// Knows the health of datanodes. A process has one.
pub struct HealthMonitor {
    directory: Arc<DatanodeDirectory>,
    /// Where the probes run. They must not run in the bulkhead of a disk.
    spawner: Option<Spawner>,
    nodes: Mutex<BTreeMap<NodeKey, ProbedNode>>,
    /// The number of datanodes that are not healthy.
    suspects: AtomicUsize,
    /// Whether a datanode may have failed a call and completed no write since.
    has_failures: AtomicBool,
}

/// What one probe reaches.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum NodeKey {
    Local(DatanodeId),
    Remote(HostPort),
}

#[derive(Default)]
struct ProbedNode {
    disks: BTreeMap<DatanodeId, ProbedDisk>,
    is_probed: bool,
    /// Whether a caller has begun to wait since the last probe was sent.
    is_watched: bool,
    /// How long ago the first probe was sent that no answer has followed. None if there is none.
    silent_for: Option<Duration>,
    round_trip: Duration,
}

#[derive(Default)]
struct ProbedDisk {
    figures: DiskFigures,
    /// How long nobody has asked about it while it was suspected.
    unasked_for: Duration,
    /// When a call failed. A probe that is sent a second later and answered clears this. Meanwhile
    /// it is suspected.
    failed_at: Option<Instant>,
    /// When the first and the last call failed that no completed write has followed. They begin anew
    /// after [`FORGET_AFTER`] without a failure.
    failures: Option<Range<Instant>>,
    verdict: Verdict,
    /// When the suspicion began.
    suspected_at: Option<Instant>,
}

impl ProbedNode {
    fn link_overdue(&self) -> Duration {
        self.silent_for.unwrap_or_default().saturating_sub(self.round_trip)
    }
}

impl HealthMonitor {
    pub(crate) fn new(directory: Arc<DatanodeDirectory>) -> Arc<Self> {
        let (nodes, suspects, has_failures) = Default::default();
        Arc::new(Self { directory, spawner: Spawner::try_current(), nodes, suspects, has_failures })
    }

    /// Returns what is known of a datanode, without sending anything.
    pub fn verdict(self: &Arc<Self>, datanode: &DatanodeAddress) -> Verdict {
        if self.suspects.load(Ordering::Relaxed) == 0 {
            return Verdict::default();
        }
        self.update(datanode, |_| {})
    }

    /// Like [`Self::verdict`], for a caller that waits for the datanode. The node is probed once more.
    pub fn watch(self: &Arc<Self>, datanode: &DatanodeAddress) -> Verdict {
        self.update(datanode, |node| node.is_watched = true)
    }

    /// Records that a call has failed in a way that the next one would too.
    pub fn note_failure(self: &Arc<Self>, datanode: &DatanodeAddress) {
        let now = Instant::now();
        self.update(datanode, |node| {
            let disk = node.disks.entry(datanode.id).or_default();
            disk.failed_at = Some(now);
            let recent = disk.failures.take().filter(|it| now - it.end < FORGET_AFTER);
            disk.failures = Some(recent.map_or(now, |it| it.start)..now);
            self.has_failures.store(true, Ordering::Relaxed);
        });
    }

    /// Records that a datanode has completed a write, so that its earlier failures count no more.
    pub fn note_success(&self, datanode: DatanodeId) {
        if !self.has_failures.load(Ordering::Relaxed) {
            return;
        }
        let (mut nodes, mut has_failures) = (self.nodes.lock(), false);
        for (id, disk) in nodes.values_mut().flat_map(|node| &mut node.disks) {
            disk.failures.take_if(|_| *id == datanode);
            has_failures |= disk.failures.is_some();
        }
        self.has_failures.store(has_failures, Ordering::Relaxed);
    }

    /// Makes a datanode known, so that [`Self::suspects`] names it if its node falls silent. A
    /// suspect is not forgotten for another while.
    pub fn introduce(self: &Arc<Self>, datanode: &DatanodeAddress) {
        self.update(datanode, |_| {});
    }

    /// Returns the datanodes that are not healthy, and for each whether that has lasted.
    pub fn suspects(&self) -> BTreeMap<DatanodeId, bool> {
        if self.suspects.load(Ordering::Relaxed) == 0 {
            return BTreeMap::new();
        }
        let nodes = self.nodes.lock();
        let disks = nodes.values().flat_map(|node| &node.disks);
        let suspects = disks.filter(|(_, disk)| !disk.verdict.is_healthy());
        suspects.map(|(id, disk)| (*id, disk.verdict.has_lasted())).collect()
    }

    /// Returns the nodes that do not answer, and for how long.
    pub fn silent_nodes(&self) -> Vec<(HostPort, Duration)> {
        let silent = |(key, node): (&NodeKey, &ProbedNode)| match (key, node.link_overdue()) {
            (NodeKey::Remote(peer), overdue) if overdue >= STALL_TIMEOUT => {
                Some((peer.clone(), overdue))
            }
            _ => None,
        };
        self.nodes.lock().iter().filter_map(silent).collect()
    }

    /// Changes what is known of a datanode's node, and begins to probe it if that is needed now.
    fn update(
        self: &Arc<Self>,
        datanode: &DatanodeAddress,
        change: impl FnOnce(&mut ProbedNode),
    ) -> Verdict {
        let remote = datanode.address.clone().filter(|_| !self.directory.is_local(datanode.id));
        let key = remote.map_or(NodeKey::Local(datanode.id), NodeKey::Remote);
        let mut nodes = self.nodes.lock();

        // A datanode that has moved leaves its old verdict behind.
        let is_new = nodes.get(&key).is_none_or(|node| !node.disks.contains_key(&datanode.id));
        if is_new {
            let old = nodes.values_mut().filter_map(|node| node.disks.remove(&datanode.id));
            old.for_each(|disk| self.count(disk.verdict, Verdict::default()));
        }

        let node = nodes.entry(key.clone()).or_default();
        node.disks.entry(datanode.id).or_default().unasked_for = Duration::ZERO;
        change(node);
        let has_failed = node.disks[&datanode.id].failed_at.is_some();
        if (node.is_watched || has_failed) && !std::mem::replace(&mut node.is_probed, true) {
            let spawner = self.spawner.clone().unwrap_or_else(Spawner::current);
            spawner.spawn(probe_node(Arc::downgrade(self), key.clone(), datanode.clone()));
        }

        if is_new || has_failed {
            self.judge_node(&mut nodes, &key, Duration::ZERO);
        }
        nodes[&key].disks[&datanode.id].verdict
    }

    fn count(&self, was: Verdict, is: Verdict) {
        match (was.is_healthy(), is.is_healthy()) {
            (true, false) => self.suspects.fetch_add(1, Ordering::Relaxed),
            (false, true) => self.suspects.fetch_sub(1, Ordering::Relaxed),
            _ => 0,
        };
    }

    /// Judges the disks of a node, `elapsed` after the last time.
    fn judge_node(
        &self,
        nodes: &mut BTreeMap<NodeKey, ProbedNode>,
        key: &NodeKey,
        elapsed: Duration,
    ) {
        let node = &nodes[key];
        let health_of = |(id, disk): (&DatanodeId, &ProbedDisk)| {
            let peers = nodes.values().flat_map(|node| &node.disks).filter(|(peer, _)| *peer != id);
            let peer_rates = || peers.map(|(_, peer)| peer.figures.rate).collect();
            judge(&disk.figures, node.link_overdue(), peer_rates)
        };
        let healths: Vec<Health> = node.disks.iter().map(health_of).collect();

        let mut ended_stalls = Vec::new();
        let link_overdue = node.link_overdue();
        let disks = nodes.get_mut(key).into_iter().flat_map(|node| &mut node.disks);
        for ((datanode, disk), health) in disks.zip(healths) {
            let was = disk.verdict;
            let age = if health == Health::Healthy { Duration::ZERO } else { was.age + elapsed };
            let stall_age =
                if health < Health::Stalled { Duration::ZERO } else { was.stall_age + elapsed };
            let only_calls_failed = health == Health::Healthy && disk.failed_at.is_some();
            let health = disk.failed_at.map_or(health, |_| health.max(Health::Stalled));
            // Failures count like a stall that began with the first one.
            let failed_for =
                disk.failed_at.and(disk.failures.as_ref()).map(|it| it.start.elapsed());
            let age = age.max(failed_for.unwrap_or_default().saturating_sub(STALL_TIMEOUT));
            let is_silent = link_overdue >= STALL_TIMEOUT;
            let is_from_failed_call = only_calls_failed && age < STALL_TIMEOUT;
            disk.verdict = Verdict { health, age, stall_age, is_silent, is_from_failed_call };
            self.count(was, disk.verdict);

            if health == Health::Healthy {
                ended_stalls.extend(disk.suspected_at.take());
            } else if was.is_healthy() {
                disk.suspected_at = Some(Instant::now());
            }
            if was.has_lasted() != disk.verdict.has_lasted() {
                tracing::info!(%datanode, ?health, "the health of a datanode has changed");
            }
        }

        // Those that stalled at about the same time probably had the same reason.
        for begun in ended_stalls {
            let is_alike = |at: Instant| at.max(begun) - at.min(begun) <= 2 * STALL_TIMEOUT;
            for disk in nodes.values_mut().flat_map(|node| node.disks.values_mut()) {
                if disk.verdict.health == Health::Stalled && disk.suspected_at.is_some_and(is_alike)
                {
                    let now = Instant::now();
                    (disk.verdict.age, disk.verdict.stall_age) = Default::default();
                    disk.failures = disk.failures.take().map(|_| now..now);
                }
            }
        }
    }

    /// Records the outcome of a probe.
    fn record(&self, key: &NodeKey, sent_at: Instant, outcome: Result<ProbedDisks, Failure>) {
        let mut nodes = self.nodes.lock();
        let Some(node) = nodes.get_mut(key) else { return };
        match outcome {
            Ok(disks) => {
                // A late answer must not make the next stall look like a long link.
                node.round_trip = sent_at.elapsed().min(STALL_TIMEOUT);
                node.silent_for = None;

                let absent = DiskFigures { is_gone: true, ..DiskFigures::default() };
                for (id, disk) in &mut node.disks {
                    disk.figures = disks.iter().find(|it| it.0 == *id).map_or(absent, |it| it.1);
                    disk.failed_at.take_if(|failed_at| *failed_at + STALL_TIMEOUT <= sent_at);
                }
            }
            // This process could not even connect, which says nothing about the other.
            Err(failure) if failure.status == Status::NotReady => node.silent_for = None,
            Err(_) => {}
        }
        self.judge_node(&mut nodes, key, Duration::ZERO);
    }

    /// Lets one step of a node's time pass.
    fn step(&self, key: &NodeKey) {
        let mut nodes = self.nodes.lock();
        let Some(node) = nodes.get_mut(key) else { return };
        let suspects = node.disks.values_mut().filter(|disk| !disk.verdict.is_healthy());
        suspects.for_each(|disk| disk.unasked_for += STEP);
        node.silent_for = node.silent_for.map(|silence| silence + STEP);
        self.judge_node(&mut nodes, key, STEP);
    }

    /// Returns whether to send another probe. If not, the node's task must end.
    fn begin_probe(&self, key: &NodeKey) -> bool {
        let mut nodes = self.nodes.lock();
        let Some(node) = nodes.get_mut(key) else { return false };
        node.disks.retain(|_, disk| {
            let is_kept = disk.unasked_for < FORGET_AFTER;
            if !is_kept {
                self.count(disk.verdict, Verdict::default());
            }
            is_kept
        });
        if node.disks.is_empty() {
            nodes.remove(key);
            return false;
        }

        node.is_probed = std::mem::take(&mut node.is_watched)
            || node.silent_for.is_some()
            || node.disks.values().any(|disk| !disk.verdict.is_healthy());
        if node.is_probed {
            node.silent_for.get_or_insert_default();
        }
        node.is_probed
    }
}

/// Probes the node of `datanode` for as long as that is needed. No probe waits for the one before,
/// because that may be stuck on a connection that backs off.
async fn probe_node(monitor: Weak<HealthMonitor>, key: NodeKey, datanode: DatanodeAddress) {
    let mut probes = FuturesUnordered::new();
    for step in (0..STEPS_PER_PROBE).cycle() {
        let Some(monitor) = monitor.upgrade() else { return };
        if step == 0 {
            if !monitor.begin_probe(&key) {
                return;
            }
            let (service, sent_at) = (monitor.directory.get(&datanode), Instant::now());
            let probe = async move { (sent_at, async { service?.probe().await }.await) };
            probes.push(timeout(PROBES_MAX * PROBE_INTERVAL, probe));
        }

        let mut pause = std::pin::pin!(sleep(STEP));
        loop {
            tokio::select! {
                biased;
                Some(answered) = probes.next() => if let Ok((sent_at, outcome)) = answered {
                    monitor.record(&key, sent_at, outcome);
                },
                () = &mut pause => break,
            }
        }
        monitor.step(&key);
    }
}

//! The nodes of a run: how they start and end, and their disks, which outlive them.
//!
//! ```text
//!   meta nodes  1 ..   OM and SCM     a disk each
//!   datanodes  11 ..   one disk
//!   gateways   21 ..   no disk
//!   0                  the operator and the clients, outside
//! ```
//!
//! A node runs the program's own roles over simulated disks and a simulated network. When it ends,
//! its tasks are never polled again and nothing is shut down in order. If it lost power, its disks
//! lose what was not synced.
//!
//! Not here: when nodes end (`faults`), how they talk (`services`), machines with several disks
//! (`machines`).

mod machines;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use checker::History;
use client::failover::{OmClient, Routing, ScmClient};
use client::key_writer::CodingLimits;
use client::service::{DatanodeService, Datanodes, OmService, ScmService, call_om, call_scm};
use consensus::{PeerTransport, ReplicaConfig};
use datanode::extent::{ContainerHeader, PAGE_BYTES as PAGE};
use datanode::{Datanode, DatanodeConfig};
use meta::{Om, OmConfig};
use parking_lot::Mutex;
use platform::disk::DiskIo;
use platform::node::{self, NodeIndex};
use platform::simulated::{DiskFaults, SimulatedDisk};
use platform::task;
use rand::Rng;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;
use scm::{Scm, ScmConfig};
use uuid::Uuid;
use wire::block::{DatanodeAddress, Replication};
use wire::group::{GroupInfo, Member};
use wire::host::HostPort;
use wire::ids::{ClusterId, ContainerId, DatanodeId};
use wire::lifecycle::Day;
use wire::operator::GetGroup;
use wire::status::{Failure, Status};
use wire::upgrade::FeatureLevel;

use crate::gateway::SimulatedGateway;
use crate::network::{Network, index_of};
use crate::run::Run;
use crate::services::{Link, NodeServices, ServiceRegistry, SimulatedPeers};
use crate::stale_commands::{LackingBlocks, StaleCommands};
use crate::trace::Trace;
use crate::world::SimulatedWorld;

/// The node index of the operator and the clients.
pub(crate) const OUTSIDE: NodeIndex = 0;
const META_FIRST: NodeIndex = 1;
const DATANODE_FIRST: NodeIndex = 11;
const GATEWAY_FIRST: NodeIndex = 21;

const CLUSTER: ClusterId = ClusterId(Uuid::from_u128(0x00c1_0575_e500_4000_8000_0000_0000_0001));
const CLUSTER_KEY: [u8; 32] = [7; 32];

/// Sizes are small so that log segments roll, snapshots are sent and containers fill within a run.
const CACHE_BYTES: usize = 4 << 20;
const META_DISK_BYTES: u64 = 256 << 20;
const DATA_DISK_BYTES: u64 = 512 << 20;
const GROWTH_STEP: u64 = 1 << 20;
/// Milliseconds for which unfinished blocks may delay the sealing of a closing container.
const CLOSING_TIMEOUT_MS: u64 = 20_000;
const RESERVE_BYTES: u64 = 4 << 20;
/// Longer than a gateway uses a loan. What a gateway failed to give back is reclaimed before the
/// audit ends.
const OPEN_KEY_EXPIRE_MS: u64 = 26 * 60_000;
const OPEN_KEY_SCAN_MS: u64 = 30_000;
/// The length of a day in lifecycle rules.
const LIFECYCLE_DAY_MS: u64 = 10_000;
/// Distance between the Raft ids of a meta node before and after it loses its disks.
const RAFT_ID_STEP: u64 = 100;
/// Maximum error of a wall clock, in milliseconds.
pub(crate) const SKEW_MS_MAX: i64 = 5000;
/// Page size of a container file. It is also what a power cut keeps or loses as a whole.
const PAGE_BYTES: usize = PAGE as usize;
/// Number of bytes damaged at once in a copy. With this many, some belong to blocks that exist
/// until the end.
const COPY_ROTS: usize = 10;
/// Capacity of a disk that is made full. Even an empty disk has then too little space for anything
/// to grow.
const FULL_DISK_BYTES: u64 = 1 << 20;

/// How a node ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CrashKind {
    /// The process is killed. The page cache survives.
    Killed,
    /// The machine loses power. Each page that was not synced may be lost.
    PowerLost,
}

/// Settings of the nodes, drawn anew for every seed. Times are short and sizes small, so that
/// repairs, reclaims and ended sessions happen within a run.
#[derive(Debug, Clone)]
pub(crate) struct NodeSettings {
    log_segment_bytes: u64,
    /// Often low, so that a replica that was away needs a snapshot.
    log_keep_entries: u64,
    container_bytes_max: u64,
    /// Maximum length of a block. Several fit in a container.
    block_bytes_max: u64,
    repair_delay_ms: u64,
    /// A datanode that has been silent for this long is dead.
    pub(crate) dead_silence_ms: u64,
    pub(crate) delete_grace_ms: u64,
    /// A gateway that has been silent for this long has lost its session. Sessions are renewed
    /// every minute.
    pub(crate) session_silence_ms: u64,
    /// The period of scrub and reconciliation. It is longer than a run unless replicas rot, because
    /// reconciliation would hide blocks that a bug has leaked.
    check_period_ms: u64,
    /// Whether the disks of the first datanode can punch holes.
    can_punch: bool,
    /// How long a closed container keeps its replicas. None for the default, which is an hour.
    coding_delay_ms: Option<u64>,
    /// Which bodies gateways code as they write them. None if they code none.
    coded_writes: Option<CodingLimits>,
}

impl NodeSettings {
    fn draw(rng: &mut ChaCha8Rng) -> Self {
        let container_bytes_max = *[4 << 20, 8 << 20, 16 << 20].choose(rng).unwrap_or(&(8 << 20));
        Self {
            log_segment_bytes: *[64 << 10, 256 << 10].choose(rng).unwrap_or(&(256 << 10)),
            log_keep_entries: *[20, 100, 1000, 100_000].choose(rng).unwrap_or(&1000),
            container_bytes_max,
            block_bytes_max: container_bytes_max / 4,
            repair_delay_ms: rng.random_range(2000..30_000),
            dead_silence_ms: rng.random_range(8000..40_000),
            delete_grace_ms: rng.random_range(30_000..60_000),
            session_silence_ms: rng.random_range(75_000..150_000),
            check_period_ms: 24 * 3600 * 1000,
            can_punch: true,
            coding_delay_ms: None,
            coded_writes: None,
        }
    }

    /// Lets scrub and reconciliation come round within a run. Sometimes replicas are rewritten too.
    pub(crate) fn prepare_for_rot(&mut self, rng: &mut ChaCha8Rng) {
        self.check_period_ms = rng.random_range(60_000..400_000);
        self.can_punch = rng.random_ratio(3, 4);
    }

    /// Lets scrub come round soon, because only it finds damage in the trailer of an extent.
    pub(crate) fn prepare_for_rot_of_shards(&mut self, rng: &mut ChaCha8Rng) {
        self.check_period_ms = rng.random_range(60_000..120_000);
    }

    /// Postpones the death of silent datanodes, for runs in which no node may be given up.
    pub(crate) fn never_dead(&mut self) {
        self.dead_silence_ms = 10 * 60_000;
    }

    /// Returns after how much silence of a datanode its replicas are copied.
    pub(crate) fn copied_ms(&self) -> u64 {
        self.dead_silence_ms + self.repair_delay_ms
    }

    /// Returns how long a reader can use a block list and still find every block, whatever the
    /// error of the clocks.
    pub(crate) fn readable_ms(&self) -> u64 {
        self.delete_grace_ms - 2 * SKEW_MS_MAX as u64 - 2000
    }
}

/// How large a run's cluster is.
#[derive(Debug, Clone)]
pub(crate) struct ClusterShape {
    pub(crate) metas: u32,
    pub(crate) datanodes: u32,
    pub(crate) gateways: u32,
    /// Number of machines that the datanodes and meta nodes share. None if each is its own.
    machines: Option<u32>,
    pub(crate) knobs: NodeSettings,
}

impl ClusterShape {
    /// Draws a shape.
    pub(crate) fn draw(rng: &mut ChaCha8Rng) -> Self {
        let metas = *[1, 3, 3, 3, 3, 3, 3, 5].choose(rng).unwrap_or(&3);
        let datanodes = *[3, 3, 3, 4, 4, 5, 6].choose(rng).unwrap_or(&3);
        Self {
            metas,
            datanodes,
            gateways: *[1, 2, 2, 3].choose(rng).unwrap_or(&2),
            machines: None,
            knobs: NodeSettings::draw(rng),
        }
    }

    /// Draws enough datanodes for a code. Shortens the delays, so that containers are converted,
    /// shards are rebuilt and blocks are deleted within the first minute.
    pub(crate) fn prepare_for_coding(&mut self, rng: &mut ChaCha8Rng) {
        self.datanodes = rng.random_range(4..=GATEWAY_FIRST - DATANODE_FIRST);
        let knobs = &mut self.knobs;
        knobs.container_bytes_max = knobs.container_bytes_max.min(8 << 20);
        knobs.block_bytes_max = knobs.container_bytes_max / 4;
        knobs.repair_delay_ms = rng.random_range(1000..8000);
        knobs.dead_silence_ms = rng.random_range(8000..16_000);
        knobs.delete_grace_ms = rng.random_range(20_000..35_000);
        knobs.coding_delay_ms = Some(rng.random_range(0..5000));
        knobs.coded_writes = Some(CodingLimits {
            body_bytes_min: *[1, 100_000].choose(rng).unwrap_or(&1),
            memory_bytes: *[3 << 20, 32 << 20].choose(rng).unwrap_or(&(32 << 20)),
        });
    }
}

/// The cluster of a run.
pub(crate) struct Cluster {
    pub(crate) network: Network,
    pub(crate) registry: ServiceRegistry,
    world: Rc<SimulatedWorld>,
    trace: Rc<Trace>,
    shape: ClusterShape,
    history: Arc<Mutex<History>>,
    /// The first voters.
    initial_voters: Vec<Member>,
    /// The present identity of the replicas on each meta node.
    members: RefCell<BTreeMap<NodeIndex, Member>>,
    /// Disks by node. Meta nodes have one for `om` and one for `scm`, datanodes have one.
    disks: RefCell<BTreeMap<NodeIndex, Vec<SimulatedDisk>>>,
    gateways: RefCell<BTreeMap<NodeIndex, Arc<SimulatedGateway>>>,
    /// How often each node was started.
    start_counts: RefCell<BTreeMap<NodeIndex, u64>>,
    /// Whether each node should be up. It may still be starting.
    should_run: RefCell<BTreeMap<NodeIndex, bool>>,
    stale_commands: Arc<StaleCommands>,
    /// Containers whose bytes were damaged on purpose. Copies may inherit the damage.
    rotten: RefCell<BTreeSet<ContainerId>>,
    /// Nodes that do not start, because their disk is broken.
    on_broken_disk: RefCell<BTreeSet<NodeIndex>>,
    /// Datanodes whose disks were replaced.
    lost_datanodes: RefCell<Vec<DatanodeId>>,
}

impl Cluster {
    pub(crate) fn new(
        seed: u64,
        shape: ClusterShape,
        prints_messages: bool,
        history: Arc<Mutex<History>>,
        world: Rc<SimulatedWorld>,
        trace: Rc<Trace>,
    ) -> Self {
        let mut disks = BTreeMap::new();
        for index in META_FIRST..META_FIRST + shape.metas {
            disks.insert(
                index,
                vec![SimulatedDisk::new(META_DISK_BYTES), SimulatedDisk::new(META_DISK_BYTES)],
            );
        }
        for index in DATANODE_FIRST..DATANODE_FIRST + shape.datanodes {
            disks.insert(index, vec![SimulatedDisk::new(DATA_DISK_BYTES)]);
        }

        for disk in &disks[&DATANODE_FIRST] {
            disk.set_can_punch(shape.knobs.can_punch);
        }

        let members: BTreeMap<NodeIndex, Member> = (META_FIRST..META_FIRST + shape.metas)
            .map(|index| (index, member_of(index, u64::from(index), seed)))
            .collect();

        Self {
            network: Network::new(seed, prints_messages),
            registry: ServiceRegistry::default(),
            world,
            trace,
            shape,
            history,
            initial_voters: members.values().cloned().collect(),
            members: RefCell::new(members),
            disks: RefCell::new(disks),
            gateways: RefCell::default(),
            start_counts: RefCell::default(),
            should_run: RefCell::default(),
            rotten: RefCell::default(),
            on_broken_disk: RefCell::default(),
            lost_datanodes: RefCell::default(),
            stale_commands: Arc::default(),
        }
    }

    /// Returns all nodes.
    pub(crate) fn nodes(&self) -> Vec<NodeIndex> {
        let metas = META_FIRST..META_FIRST + self.shape.metas;
        let datanodes = DATANODE_FIRST..DATANODE_FIRST + self.shape.datanodes;
        let gateways = GATEWAY_FIRST..GATEWAY_FIRST + self.shape.gateways;
        metas.chain(datanodes).chain(gateways).collect()
    }

    /// Returns the meta nodes.
    pub(crate) fn metas(&self) -> Vec<NodeIndex> {
        (META_FIRST..META_FIRST + self.shape.metas).collect()
    }

    /// Returns the datanodes.
    pub(crate) fn datanodes(&self) -> Vec<NodeIndex> {
        (DATANODE_FIRST..DATANODE_FIRST + self.shape.datanodes).collect()
    }

    /// Returns the gateways' nodes, up or not.
    pub(crate) fn gateway_nodes(&self) -> Vec<NodeIndex> {
        (GATEWAY_FIRST..GATEWAY_FIRST + self.shape.gateways).collect()
    }

    /// Returns the settings of the nodes.
    pub(crate) fn knobs(&self) -> &NodeSettings {
        &self.shape.knobs
    }

    /// Returns the datanode of a node that is up.
    pub(crate) fn datanode(&self, index: NodeIndex) -> Option<Arc<Datanode>> {
        self.registry.of(index)?.datanode
    }

    /// Returns the node that leads a group. If several claim to lead, the highest term wins.
    /// Bypasses the network.
    pub(crate) async fn leader(&self, group: &str) -> Option<NodeIndex> {
        let mut highest = None;
        for index in self.metas() {
            let Some(info) = self.group_of(group, index).await else { continue };
            if info.leader == Some(info.raft_id) && highest.is_none_or(|(term, _)| term < info.term)
            {
                highest = Some((info.term, index));
            }
        }
        highest.map(|(_, index)| index)
    }

    /// Returns a group as the replica on a node sees it. Bypasses the network. None if the node is
    /// down or hangs.
    pub(crate) async fn group_of(&self, group: &str, index: NodeIndex) -> Option<GroupInfo> {
        let services = self.registry.of(index)?;
        let is_om = group == "om";
        let asked = node::enter(Some(index), || {
            task::spawn(async move {
                match (is_om, services.om, services.scm) {
                    (true, Some(om), _) => call_om(&*om, GetGroup {}).await.ok(),
                    (false, _, Some(scm)) => call_scm(&*scm, GetGroup {}).await.ok(),
                    _ => None,
                }
            })
        });
        tokio::time::timeout(Duration::from_millis(1), asked).await.ok()?.ok()?
    }

    fn link(&self, from: NodeIndex, to: NodeIndex) -> Link {
        let stale_commands = self.stale_commands.clone();
        let (network, registry) = (self.network.clone(), self.registry.clone());
        Link {
            network,
            registry,
            stale_commands,
            from,
            to,
            routing: Routing::Direct,
            datanode: None,
        }
    }

    /// Returns a link from outside to each meta node.
    pub(crate) fn meta_links(&self) -> Vec<Link> {
        self.metas().into_iter().map(|index| self.link(OUTSIDE, index)).collect()
    }

    /// Returns OM as callers outside the cluster reach it.
    pub(crate) fn om(&self) -> Arc<dyn OmService> {
        self.om_from(OUTSIDE)
    }

    /// Returns SCM as callers outside the cluster reach it.
    pub(crate) fn scm(&self) -> Arc<dyn ScmService> {
        self.scm_from(OUTSIDE)
    }

    fn om_from(&self, from: NodeIndex) -> Arc<dyn OmService> {
        let link = self.link(from, from);
        let connect = move |peer: &HostPort, routing| -> Arc<dyn OmService> {
            Arc::new(Link { to: index_of(peer), routing, ..link.clone() })
        };
        let peers = self.metas().into_iter().map(address_of);
        let peers = peers.map(|address| (address.clone(), connect(&address, Routing::Direct)));
        OmClient::with_connector(peers.collect(), Box::new(connect))
    }

    fn scm_from(&self, from: NodeIndex) -> Arc<dyn ScmService> {
        let link = self.link(from, from);
        let connect = move |peer: &HostPort, routing| -> Arc<dyn ScmService> {
            Arc::new(Link { to: index_of(peer), routing, ..link.clone() })
        };
        let peers = self.metas().into_iter().map(address_of);
        let peers = peers.map(|address| (address.clone(), connect(&address, Routing::Direct)));
        ScmClient::with_connector(peers.collect(), Box::new(connect))
    }

    fn datanodes_from(&self, from: NodeIndex) -> Arc<Datanodes> {
        let link = self.link(from, from);
        Arc::new(Datanodes::new(Box::new(move |address: &DatanodeAddress| {
            // The datanodes of a machine share its address, so only the id tells which one is meant.
            let to = link.registry.home_of(address.id).unwrap_or(NodeIndex::MAX);
            let link = Link { to, datanode: Some(address.id), ..link.clone() };
            Ok(Arc::new(link) as Arc<dyn DatanodeService>)
        })))
    }

    /// Returns the gateways that are up.
    pub(crate) fn gateways(&self) -> Vec<(NodeIndex, Arc<SimulatedGateway>)> {
        self.gateways.borrow().iter().map(|(index, gateway)| (*index, gateway.clone())).collect()
    }

    /// Ends a node, and all others on its machine.
    pub(crate) fn end(&self, index: NodeIndex, end: CrashKind, crash_seed: u64) {
        for (at, index) in self.on_machine_of(index).into_iter().enumerate() {
            self.end_alone(index, end, crash_seed.wrapping_add(2 * at as u64));
        }
    }

    /// Ends a node while the others on its machine go on.
    pub(crate) fn end_alone(&self, index: NodeIndex, end: CrashKind, crash_seed: u64) {
        if self.should_run.borrow_mut().insert(index, false) != Some(true) {
            return;
        }
        self.trace.line(format!("node {index} {end:?}"));
        // Disks first, so that nothing that the node releases as it ends can reach them.
        for (at, disk) in self.disks.borrow().get(&index).into_iter().flatten().enumerate() {
            match end {
                CrashKind::Killed => disk.kill(),
                CrashKind::PowerLost => disk.crash(crash_seed.wrapping_add(at as u64)),
            }
        }
        node::kill(index);
        self.unregister(index);
    }

    /// Records that a node has aborted. Its failed disk may lose unsynced data, as in a power cut:
    /// `crash_seed` decides.
    pub(crate) fn note_aborted(
        &self,
        _run: &Rc<Run>,
        index: NodeIndex,
        _why: &str,
        crash_seed: u64,
    ) {
        self.should_run.borrow_mut().insert(index, false);
        node::kill(index);
        self.unregister(index);
        for (at, disk) in self.disks.borrow().get(&index).into_iter().flatten().enumerate() {
            if crash_seed & 1 == 0 {
                disk.kill()
            } else {
                disk.crash(crash_seed.wrapping_add(at as u64))
            }
        }
    }

    /// Returns the identity of the replicas on a meta node.
    pub(crate) fn member(&self, index: NodeIndex) -> Option<Member> {
        self.members.borrow().get(&index).cloned()
    }

    /// Takes a meta node's disks away. Its next process must be added to the groups again, as a new
    /// member.
    pub(crate) fn wipe_meta(&self, run: &Rc<Run>, index: NodeIndex, crash_seed: u64) {
        let Some(raft_id) = self.member(index).map(|member| member.raft_id + RAFT_ID_STEP) else {
            return;
        };
        self.end_alone(index, CrashKind::Killed, crash_seed);
        self.trace.line(format!("node {index} has lost its disks, and comes back as {raft_id}"));
        let disks = vec![SimulatedDisk::new(META_DISK_BYTES), SimulatedDisk::new(META_DISK_BYTES)];
        self.disks.borrow_mut().insert(index, disks);
        self.members.borrow_mut().insert(index, member_of(index, raft_id, run.seed));
    }

    /// Ends datanodes that have taken a disk out of service, as an operator does who replaces a
    /// cable.
    pub(crate) fn end_broken(&self, run: &Rc<Run>) {
        for index in self.datanodes() {
            if self.datanode(index).is_some_and(|datanode| datanode.has_failed()) {
                self.end(index, CrashKind::Killed, run.seed);
            }
        }
    }

    /// Sets whether deletions reach datanodes as orders for an earlier generation of the replica.
    pub(crate) fn set_stale_commands(&self, is_on: bool) {
        self.stale_commands.set_on(is_on);
    }

    fn unregister(&self, index: NodeIndex) {
        self.network.set_up(index, false);
        // A dead process runs no destructors either.
        if let Some(services) = self.registry.remove(index) {
            std::mem::forget(services);
        }
        if let Some(gateway) = self.gateways.borrow_mut().remove(&index) {
            std::mem::forget(gateway);
        }
    }

    /// Starts a node, and all others on its machine, if they are down.
    pub(crate) async fn start(&self, run: &Rc<Run>, index: NodeIndex) {
        for index in self.on_machine_of(index) {
            self.start_alone(run, index).await;
        }
    }

    /// Starts a node that is down. If the start fails for a reason that may pass, it is retried.
    async fn start_alone(&self, run: &Rc<Run>, index: NodeIndex) {
        if self.on_broken_disk.borrow().contains(&index)
            || self.should_run.borrow_mut().insert(index, true) == Some(true)
        {
            return;
        }

        let start_count = {
            let mut start_counts = self.start_counts.borrow_mut();
            let start_count = start_counts.entry(index).or_default();
            *start_count += 1;
            *start_count
        };

        let run = run.clone();
        tokio::task::spawn_local(async move {
            let cluster = &run.cluster;
            let is_current = || {
                cluster.start_counts.borrow().get(&index) == Some(&start_count)
                    && cluster.should_run.borrow().get(&index) == Some(&true)
            };
            while is_current() {
                let starting = node::enter(Some(index), || task::spawn(cluster.open(index)));
                match starting.await {
                    Ok(Ok(started)) if is_current() => {
                        run.trace.line(format!("node {index} is up, life {start_count}"));
                        cluster.registry.set(index, started.services);
                        if let Some(gateway) = started.gateway {
                            cluster.gateways.borrow_mut().insert(index, gateway);
                        }
                        cluster.network.set_up(index, true);
                        return;
                    }
                    Ok(Ok(started)) => {
                        std::mem::forget(started);
                        return;
                    }
                    Ok(Err(why)) => {
                        run.trace.line(format!("node {index} does not start: {why}"));
                        let is_expected = cluster.on_broken_disk.borrow().contains(&index);
                        if why.status != Status::Retry && !is_expected {
                            run.violation(format!("node {index} does not start: {why}"));
                            return;
                        }

                        // A real process ends here, which unlocks its disks.
                        if is_current() && (DATANODE_FIRST..GATEWAY_FIRST).contains(&index) {
                            let disks = cluster.disks.borrow();
                            disks.get(&index).into_iter().flatten().for_each(|disk| disk.kill());
                        }
                        tokio::time::sleep(Duration::from_secs(2)).await;
                    }
                    // The node was killed while it started.
                    Err(_) => return,
                }
            }
        });

        // Let the start begin. Callers that need the node up wait for that themselves.
        tokio::task::yield_now().await;
    }

    /// Opens the roles of a node.
    fn open(
        &self,
        index: NodeIndex,
    ) -> impl Future<Output = Result<StartedNode, Failure>> + Send + 'static {
        let disks = self.disks.borrow().get(&index).cloned().unwrap_or_default();
        let (om, scm) = (self.om_from(index), self.scm_from(index));
        let datanodes = self.datanodes_from(index);
        let history = self.history.clone();
        let (member, initial_voters) = (self.member(index), self.initial_voters.clone());
        let (knobs, address) = (self.shape.knobs.clone(), address_of(self.machine_of(index)));
        let peers = Arc::new(SimulatedPeers {
            network: self.network.clone(),
            registry: self.registry.clone(),
            from: index,
            stale_commands: self.stale_commands.clone(),
        });

        async move {
            match index {
                META_FIRST..DATANODE_FIRST => {
                    open_meta(disks, &knobs, member, initial_voters, peers, scm).await
                }
                DATANODE_FIRST..GATEWAY_FIRST => {
                    open_datanode(index, address, disks[0].clone(), &knobs, datanodes, scm).await
                }
                _ => open_gateway(om, datanodes, history, &knobs).await,
            }
        }
    }

    /// Waits until a gateway is up and the bucket exists.
    pub(crate) async fn wait_serving(&self, limit: Duration) -> Result<(), String> {
        let begun_ms = self.world.elapsed_ms();
        let mut why = "no gateway is up".to_owned();
        while self.world.elapsed_ms() - begun_ms < limit.as_millis() as u64 {
            tokio::time::sleep(Duration::from_millis(500)).await;
            for (index, gateway) in self.gateways() {
                let made = node::enter(Some(index), || {
                    task::spawn(async move { gateway.create_bucket().await })
                });
                match made.await {
                    Ok(Ok(())) => return Ok(()),
                    Ok(Err(error)) => why = error.to_string(),
                    Err(_) => why = "the gateway died".to_owned(),
                }
            }
        }
        Err(why)
    }

    // Disks.

    /// Fills a node's disks, or frees their space again.
    pub(crate) fn fill_disks(&self, index: NodeIndex, is_full: bool) {
        let size = if index < DATANODE_FIRST { META_DISK_BYTES } else { DATA_DISK_BYTES };
        for disk in self.disks.borrow().get(&index).into_iter().flatten() {
            disk.set_capacity(if is_full { FULL_DISK_BYTES } else { size });
        }
    }

    /// Makes the next sync of a node's first disk fail.
    pub(crate) fn fail_sync(&self, index: NodeIndex) {
        if let Some(disk) = self.disks.borrow().get(&index).and_then(|disks| disks.first()) {
            disk.set_faults(DiskFaults { next_sync_fails: true, ..DiskFaults::default() });
        }
    }

    /// Returns the deletions that datanodes did although they were ordered for another generation
    /// of the replica.
    pub(crate) fn executed_stale_commands(&self) -> Vec<String> {
        self.stale_commands.take_violations()
    }

    /// Returns what replicas were found to lack since the last call.
    pub(crate) fn take_lacking(&self) -> Vec<LackingBlocks> {
        self.stale_commands.take_lacking()
    }

    /// Removes all faults of all disks.
    pub(crate) fn heal_disks(&self) {
        for (index, disks) in &*self.disks.borrow() {
            for disk in disks {
                disk.set_faults(DiskFaults::default());
                disk.set_capacity(if *index < DATANODE_FIRST {
                    META_DISK_BYTES
                } else {
                    DATA_DISK_BYTES
                });
            }
        }
    }

    /// Flips bits in a container file. Only on the first datanode, so that no container has two
    /// damaged replicas. Containers with a single replica are spared.
    pub(crate) fn rot(&self, rng: &mut ChaCha8Rng) {
        let disks = self.disks.borrow();
        let Some(disk) = disks.get(&DATANODE_FIRST).and_then(|disks| disks.choose(rng)) else {
            return;
        };
        let Some(name) = files_of(disk, ".container").choose(rng).cloned() else { return };

        let contents = disk.contents(&name).unwrap_or_default();
        let header = contents.get(..PAGE_BYTES).and_then(ContainerHeader::decode);
        let Some(header) = header.filter(|header| header.replication == Replication::Three) else {
            return;
        };

        if contents.len() > 2 * PAGE_BYTES {
            let offset = rng.random_range(2 * PAGE_BYTES..contents.len());
            let bytes = [contents[offset] ^ 0x41];
            match rng.random() {
                true => disk.rot(&name, offset as u64, &bytes),
                false => disk.damage(&name, offset as u64, &bytes),
            }
            self.note_rot(header.container);
            self.trace.line(format!("rot at byte {offset} of {name}"));
        }
    }

    /// Returns the containers that have files on a datanode's disks.
    pub(crate) fn container_files(&self, index: NodeIndex) -> Vec<ContainerId> {
        let disks = self.disks.borrow();
        let names =
            disks.get(&index).into_iter().flatten().flat_map(|disk| files_of(disk, ".container"));
        names
            .filter_map(|name| u64::from_str_radix(name.strip_suffix(".container")?, 16).ok())
            .map(ContainerId)
            .collect()
    }

    /// Returns the disks of all datanodes.
    pub(crate) fn data_disks(&self) -> Vec<(NodeIndex, SimulatedDisk)> {
        let disks = self.disks.borrow();
        let of_datanodes = disks.range(DATANODE_FIRST..);
        of_datanodes
            .flat_map(|(node, disks)| disks.iter().map(|disk| (*node, disk.clone())))
            .collect()
    }

    /// Records that a replica of the container was damaged on purpose.
    pub(crate) fn note_rot(&self, container: ContainerId) {
        self.rotten.borrow_mut().insert(container);
    }

    /// Whether a replica of the container was damaged on purpose.
    pub(crate) fn is_rotten(&self, container: ContainerId) -> bool {
        self.rotten.borrow().contains(&container)
    }

    /// Flips bits in the files of copies that a datanode is receiving. Returns whether there were
    /// any.
    pub(crate) fn rot_copies(&self, index: NodeIndex, rng: &mut ChaCha8Rng) -> bool {
        let mut has_rotted = false;
        for disk in self.disks.borrow().get(&index).into_iter().flatten() {
            for name in files_of(disk, ".copy") {
                let contents = disk.contents(&name).unwrap_or_default();
                if contents.len() > 2 * PAGE_BYTES {
                    for _ in 0..COPY_ROTS {
                        let offset = rng.random_range(2 * PAGE_BYTES..contents.len());
                        disk.damage(&name, offset as u64, &[contents[offset] ^ 0x41]);
                    }
                    self.trace.line(format!("rot in {name} on {index}"));
                    has_rotted = true;
                }
            }
        }
        has_rotted
    }
}

fn files_of(disk: &SimulatedDisk, end: &str) -> Vec<String> {
    disk.list().unwrap_or_default().into_iter().filter(|name| name.ends_with(end)).collect()
}

/// What the start of a node returns.
struct StartedNode {
    services: NodeServices,
    gateway: Option<Arc<SimulatedGateway>>,
}

fn address_of(index: NodeIndex) -> HostPort {
    HostPort::new(&format!("node-{index}:9002")).expect("a legal name")
}

/// Returns the identity of a meta node's replicas. `raft_id` changes when the node loses its disks.
fn member_of(index: NodeIndex, raft_id: u64, seed: u64) -> Member {
    Member {
        raft_id,
        incarnation: Uuid::from_u128(u128::from(raft_id) << 64 | u128::from(seed)),
        node: format!("meta-{index}"),
        address: address_of(index),
    }
}

async fn open_gateway(
    om: Arc<dyn OmService>,
    datanodes: Arc<Datanodes>,
    history: Arc<Mutex<History>>,
    knobs: &NodeSettings,
) -> Result<StartedNode, Failure> {
    let (readable_ms, coded_writes) = (knobs.readable_ms(), knobs.coded_writes);
    let gateway = SimulatedGateway::open(om, datanodes, history, readable_ms, coded_writes).await;
    // OM may not be reachable yet, so the start is retried.
    let gateway = gateway.map_err(|error| Failure::new(Status::Retry, error.to_string()))?;
    Ok(StartedNode { services: NodeServices::default(), gateway: Some(gateway) })
}

async fn open_meta(
    disks: Vec<SimulatedDisk>,
    knobs: &NodeSettings,
    member: Option<Member>,
    initial_voters: Vec<Member>,
    peers: Arc<SimulatedPeers>,
    scm: Arc<dyn ScmService>,
) -> Result<StartedNode, Failure> {
    let disk = |at: usize| -> Arc<dyn DiskIo> { Arc::new(disks[at].clone()) };
    // A single member has no peers to reach.
    let transport = (initial_voters.len() > 1).then_some(peers as Arc<dyn PeerTransport>);
    let log_keep_entries = Some(knobs.log_keep_entries);
    let join = member.as_ref().is_some_and(|member| !initial_voters.contains(member));
    let voters = if join { Vec::new() } else { initial_voters };
    let place = ReplicaConfig {
        member,
        voters,
        join,
        transport,
        log_keep_entries,
        // In runs with larger segments, they grow.
        log_first_segment_bytes: Some(64 << 10),
        first_level: FeatureLevel::NEWEST,
        ..ReplicaConfig::default()
    };

    let defaults = ScmConfig::new(PathBuf::new(), CLUSTER);
    let scm_config = ScmConfig {
        disk: Some(disk(1)),
        replica: place.clone(),
        container_bytes_max: knobs.container_bytes_max,
        repair_delay_ms: knobs.repair_delay_ms,
        stale_silence_ms: knobs.dead_silence_ms / 2,
        dead_silence_ms: knobs.dead_silence_ms,
        log_segment_bytes: knobs.log_segment_bytes,
        cache_bytes: CACHE_BYTES,
        coding_delay_ms: knobs.coding_delay_ms.unwrap_or(defaults.coding_delay_ms),
        ..defaults
    };
    let scm_role = Scm::open(scm_config).await.map_err(|error| start_failure(&error))?;

    let om_config = OmConfig {
        replica: place,
        cache_bytes: CACHE_BYTES,
        log_segment_bytes: knobs.log_segment_bytes,
        delete_grace_ms: knobs.delete_grace_ms,
        session_silence_ms: knobs.session_silence_ms,
        open_key_expire_after_ms: OPEN_KEY_EXPIRE_MS,
        open_key_scan_interval_ms: OPEN_KEY_SCAN_MS,
        lifecycle_day: Day::of_ms(LIFECYCLE_DAY_MS),
        block_bytes_max: knobs.block_bytes_max,
        reconciliation_interval_ms: knobs.check_period_ms,
        ..OmConfig::new(disk(0), CLUSTER, CLUSTER_KEY)
    };
    let om_role = Om::open(om_config, scm).await.map_err(|error| start_failure(&error))?;

    let services = NodeServices {
        peers: vec![om_role.peer_endpoint(), scm_role.peer_endpoint()],
        om: Some(om_role),
        scm: Some(scm_role),
        datanode: None,
    };
    Ok(StartedNode { services, gateway: None })
}

async fn open_datanode(
    index: NodeIndex,
    address: HostPort,
    disk: SimulatedDisk,
    knobs: &NodeSettings,
    datanodes: Arc<Datanodes>,
    scm: Arc<dyn ScmService>,
) -> Result<StartedNode, Failure> {
    let config = DatanodeConfig {
        address: Some(address),
        container_bytes_max: knobs.container_bytes_max,
        growth_step: GROWTH_STEP,
        reserve_bytes: RESERVE_BYTES,
        keeps_room_for_shard: knobs.coding_delay_ms.is_some(),
        index_cache_bytes: CACHE_BYTES,
        closing_timeout_ms: CLOSING_TIMEOUT_MS,
        scrub_period_ms: knobs.check_period_ms,
        node: format!("datanode-{index}"),
        ..DatanodeConfig::new(CLUSTER)
    };

    let datanode = Datanode::open(config, Arc::new(disk)).map_err(|error| start_failure(&error))?;
    let datanode = Arc::new(datanode);
    datanode.start(scm, datanodes);
    Ok(StartedNode {
        services: NodeServices { datanode: Some(datanode), ..NodeServices::default() },
        gateway: None,
    })
}

/// Converts an error at start. Disks may get space or work again later. Any other error is a bug.
fn start_failure(error: &dyn std::error::Error) -> Failure {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text = format!("{text}: {cause}");
        source = cause.source();
    }
    let may_pass =
        ["full", "no room", "no space", "input or output"].iter().any(|word| text.contains(word));
    Failure::new(if may_pass { Status::Retry } else { Status::Internal }, text)
}

//! The faults of a run. They are drawn from the seed and injected one after another, and each is
//! healed in time.
//!
//! Every seed picks which kinds of fault a run has and how often each comes. So rare combinations
//! come up undisturbed by common ones, and some runs are dense in one kind. Faults stay within what
//! the program promises to survive: `Rot` damages at most one replica of any data, and then no
//! node stays away until it is given up. `RotOfReplicas` leaves one good copy of each chunk.
//!
//! A *gentle* run has only faults that must not cost any replica its place: full disks, closing
//! containers, new leaders, wrong clocks. SCM may not mark any replica INVALID there, and
//! `audit::watch_gently` checks that.
//!
//! Not here: what a node is made of (`cluster`), faults that test one question of consensus
//! (`consensus`), replaced meta nodes (`members`), faults of single disks (`disks`), changes of the
//! erasure code (`coding`).

pub(crate) mod coding;
mod consensus;
mod disks;
mod members;

use std::rc::Rc;
use std::time::Duration;

use client::service::{call_om, call_scm};
use platform::node::{self, NodeIndex};
use rand::Rng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand_chacha::ChaCha8Rng;
use wire::ids::{ContainerId, DatanodeId};
use wire::operator::{
    CloseContainer, DatanodeChange, ListContainers, ListDatanodes, SetDatanode, TransferLeadership,
};
use wire::scm::ContainerState;

use crate::cluster::{CrashKind, SKEW_MS_MAX};
use crate::network::NetworkConditions;
use crate::run::Run;
use crate::{rot, seed};

/// How long an operator's call may take.
const OPERATOR_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of attempts to recommission a datanode. SCM may have no leader for a while.
const RECOMMISSION_TRIES: usize = 60;

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FaultKind {
    /// The process is killed, the machine stays up.
    Kill,
    /// The machine loses power. What was not synced may be lost.
    PowerLoss,
    /// All machines lose power at once.
    PowerLossOfAll,
    /// A datanode stays away until SCM gives it up.
    LongDeath,
    /// A node dies at one of the program's failpoints.
    DieAtStep,
    /// A node dies at one particular failpoint.
    DieAtNamedStep,
    /// A process freezes, then continues as if nothing had happened.
    Pause,
    /// A gateway freezes until its session has expired.
    LongPause,
    /// A node freezes again and again for moments, as with a slow disk or a busy machine.
    Stutter,
    /// A node can neither send nor receive.
    Isolate,
    /// A leader loses its peers, but not all of its clients.
    CutLeader,
    /// Gateways and a datanode lose contact, but SCM still hears from the datanode.
    CutFromGateways,
    /// SCM and a datanode lose contact, but gateways still reach the datanode.
    CutFromScm,
    /// Messages between two nodes are lost in one direction.
    OneWay,
    /// The nodes are split into two groups that cannot reach each other.
    Split,
    /// Messages are lost, delayed or doubled.
    BadNetwork,
    /// A node is slow to reach.
    Slow,
    /// A wall clock is wrong by seconds.
    Skew,
    /// A node's disks are full.
    DiskFull,
    /// A datanode's disks are full.
    DataDiskFull,
    /// A sync fails once.
    SyncFails,
    /// Bits of a container flip on one datanode.
    Rot,
    /// Bits flip in a replica while it is copied.
    RotOfCopies,
    /// Leadership is handed over.
    Transfer,
    /// Containers are closed while they are written to.
    Close,
    /// A datanode is decommissioned, and later recommissioned.
    Decommission,
    /// Orders for an earlier generation of a replica arrive very late.
    StaleCommands,
    /// A leader is lost before its last messages have arrived.
    LostCommitIndex,
    /// A replica that has just voted dies while it installs a snapshot.
    DieAtSnapshot,
    /// A read reaches a leader that does not know yet that it has a successor.
    ReadAtOldLeader,
    /// A meta node loses its disks, and a new member takes its place.
    ReplaceMeta,
    /// OM carries out requests, but many of its answers are lost.
    ResponsesLost,
    /// Gateways lose a datanode for a moment, while clients are in the middle of writing long
    /// bodies.
    CutUnderWriters,
    /// Several replicas of a container lose bits, sectors and whole blocks. Often one of their
    /// datanodes is decommissioned or loses power next.
    RotOfReplicas,
    /// One disk of a machine answers with errors or loses its files. Often it is replaced.
    DiskFails,
    /// One disk of a machine hangs, for a while or for good.
    DiskHangs,
    /// Shards lose bits, sectors and whole pieces, as many as their code survives.
    RotOfShards,
}

const KINDS: &[FaultKind] = &[
    FaultKind::Kill,
    FaultKind::PowerLoss,
    FaultKind::PowerLossOfAll,
    FaultKind::LongDeath,
    FaultKind::DieAtStep,
    FaultKind::Pause,
    FaultKind::LongPause,
    FaultKind::Stutter,
    FaultKind::Isolate,
    FaultKind::CutLeader,
    FaultKind::CutFromGateways,
    FaultKind::CutFromScm,
    FaultKind::OneWay,
    FaultKind::Split,
    FaultKind::BadNetwork,
    FaultKind::Slow,
    FaultKind::Skew,
    FaultKind::DiskFull,
    FaultKind::DataDiskFull,
    FaultKind::SyncFails,
    FaultKind::Rot,
    FaultKind::RotOfCopies,
    FaultKind::Transfer,
    FaultKind::Close,
    FaultKind::Decommission,
    FaultKind::StaleCommands,
];

/// Faults that cost no replica its place.
const GENTLE: &[FaultKind] =
    &[FaultKind::DataDiskFull, FaultKind::Close, FaultKind::Transfer, FaultKind::Skew];

/// Drawn separately from the others.
const CONSENSUS_FAULTS: &[FaultKind] = &[
    FaultKind::LostCommitIndex,
    FaultKind::DieAtSnapshot,
    FaultKind::ReplaceMeta,
    FaultKind::ReadAtOldLeader,
];

/// Faults that make SCM give a replica up.
const REPLICA_LOSS_FAULTS: &[FaultKind] =
    &[FaultKind::LongDeath, FaultKind::CutFromScm, FaultKind::SyncFails, FaultKind::RotOfCopies];

/// The faults of a run.
#[derive(Debug)]
pub(crate) struct FaultSwarm {
    /// Each kind with its weight.
    kinds: Vec<(FaultKind, u32)>,
    /// Maximum pause between two faults.
    pause: Duration,
    /// Whether no fault here costs a replica its place.
    pub(crate) is_gentle: bool,
}

impl FaultSwarm {
    /// Draws which kinds of fault there are, and how often each comes.
    pub(crate) fn draw(rng: &mut ChaCha8Rng) -> Self {
        let pause = Duration::from_secs(rng.random_range(2..20));
        if rng.random_ratio(1, 10) {
            let kinds = GENTLE.iter().map(|kind| (*kind, rng.random_range(1..=4))).collect();
            return Self { kinds, pause, is_gentle: true };
        }

        // Few kinds or many: a run of one kind goes deep, a run of all kinds finds what only their
        // combination causes.
        let share = *[0.06, 0.12, 0.25, 0.5].choose(rng).unwrap_or(&0.3);
        let mut kinds: Vec<(FaultKind, u32)> = Vec::new();
        while kinds.is_empty() {
            for kind in KINDS {
                if rng.random_bool(share) {
                    kinds.push((*kind, *[1, 2, 8].choose(rng).unwrap_or(&1)));
                }
            }
        }

        // A damaged replica beside one that is given up is more than the program promises to
        // survive.
        if kinds.iter().any(|(kind, _)| *kind == FaultKind::Rot) {
            kinds.retain(|(kind, _)| !REPLICA_LOSS_FAULTS.contains(kind));
        }
        Self { kinds, pause, is_gentle: false }
    }

    /// Adds kinds that were introduced later. They have their own stream, so that recorded seeds
    /// keep their faults.
    pub(crate) fn draw_more(&mut self, rng: &mut ChaCha8Rng) {
        if !self.is_gentle && rng.random_bool(0.2) {
            self.kinds.push((FaultKind::DieAtNamedStep, *[1, 2, 8].choose(rng).unwrap_or(&1)));
        }
    }

    /// Adds kinds that test one question of consensus each. Each comes about as often as all other
    /// kinds together.
    pub(crate) fn draw_of_consensus(&mut self, rng: &mut ChaCha8Rng) {
        let sum: u32 = self.kinds.iter().map(|(_, weight)| weight).sum();
        for kind in CONSENSUS_FAULTS {
            if rng.random_ratio(1, 5) && !self.is_gentle {
                self.kinds.push((*kind, sum));
            }
        }
    }

    /// Adds kinds that test repeated commands and half-written bodies. They draw from another
    /// stream, and come as often as all other kinds together.
    pub(crate) fn draw_of_data(&mut self, rng: &mut ChaCha8Rng) {
        let (answers, writers) = (rng.random_bool(0.2), rng.random_bool(0.25));
        // A long pause takes most of a run. Beside kinds that come as often as all others it would
        // hardly occur.
        if self.has(FaultKind::LongPause) {
            return;
        }

        let weight = self.kinds.iter().map(|(_, weight)| weight).sum();
        if answers && !self.is_gentle {
            self.kinds.push((FaultKind::ResponsesLost, weight));
        }
        // A datanode that writers leave out is one replica less. So no other replica may be
        // damaged.
        if writers && !self.is_gentle && !self.has(FaultKind::Rot) {
            self.kinds.push((FaultKind::CutUnderWriters, weight));
        }
    }

    /// Adds rot on several replicas, as often as all other kinds together. It replaces `Rot`, which
    /// could hit the last good copy.
    pub(crate) fn add_rot(&mut self) {
        self.kinds.retain(|(kind, _)| *kind != FaultKind::Rot);
        let weight = self.kinds.iter().map(|(_, weight)| weight).sum::<u32>().max(1);
        self.kinds.push((FaultKind::RotOfReplicas, weight));
        self.is_gentle = false;
    }

    /// Adds faults of single disks, more often than all other kinds together. They replace `Rot`,
    /// which could hit the last copy that a lost disk leaves.
    pub(crate) fn add_disk_faults(&mut self) {
        self.kinds.retain(|(kind, _)| *kind != FaultKind::Rot);
        let weight = self.kinds.iter().map(|(_, weight)| weight).sum::<u32>().max(1);
        self.kinds
            .extend([(FaultKind::DiskFails, weight), (FaultKind::DiskHangs, weight.div_ceil(2))]);
        self.is_gentle = false;
    }

    /// Adds faults that make SCM repair and rebuild shards, and shortens the pauses.
    pub(crate) fn add_coding_faults(&mut self, rng: &mut ChaCha8Rng) {
        let weight = self.kinds.iter().map(|(_, weight)| weight).sum::<u32>().div_ceil(3);
        if rng.random_ratio(2, 3) {
            self.kinds.push((FaultKind::RotOfShards, weight));
        }
        if rng.random() && !self.spares_replicas() {
            self.kinds.push((FaultKind::LongDeath, weight));
        }
        self.pause = self.pause.min(Duration::from_secs(6));
        self.is_gentle = false;
    }

    fn choose(&self, rng: &mut ChaCha8Rng) -> FaultKind {
        let sum: u32 = self.kinds.iter().map(|(_, weight)| weight).sum();
        let mut roll = rng.random_range(0..sum);
        for (kind, weight) in &self.kinds {
            match roll.checked_sub(*weight) {
                None => return *kind,
                Some(rest) => roll = rest,
            }
        }
        FaultKind::Kill
    }

    pub(crate) fn has(&self, kind: FaultKind) -> bool {
        self.kinds.iter().any(|(known, _)| *known == kind)
    }

    /// Whether no datanode may be given up as dead in this run.
    pub(crate) fn spares_replicas(&self) -> bool {
        self.has(FaultKind::Rot)
    }
}

/// Injects faults until the load ends.
pub(crate) async fn inject_faults(run: Rc<Run>) {
    let mut rng = seed::stream(run.seed, "faults");
    if run.swarm.has(FaultKind::BadNetwork) {
        run.cluster.network.set_conditions(bad_conditions(&mut rng));
    }
    while !run.is_load_over() {
        tokio::time::sleep(run.swarm.pause.mul_f64(rng.random_range(0.05..1.0))).await;
        if run.is_load_over() {
            break;
        }
        let kind = run.swarm.choose(&mut rng);
        inject_fault(&run, kind, &mut rng).await;
    }
}

async fn inject_fault(run: &Rc<Run>, kind: FaultKind, rng: &mut ChaCha8Rng) {
    let cluster = &run.cluster;
    let nodes = cluster.nodes();
    let datanodes = cluster.datanodes();
    let (Some(node), Some(datanode)) = (nodes.choose(rng).copied(), datanodes.choose(rng).copied())
    else {
        return;
    };
    let pause = Duration::from_millis(rng.random_range(200..25_000));
    run.note_fault(&format!("{kind:?} of {node} or {datanode} for {pause:?}"));

    match kind {
        FaultKind::Kill => restart(run, &[node], CrashKind::Killed, pause, rng),
        FaultKind::PowerLoss => restart(run, &[node], CrashKind::PowerLost, pause, rng),
        FaultKind::PowerLossOfAll => restart(run, &nodes, CrashKind::PowerLost, pause, rng),
        FaultKind::LongDeath => {
            cluster.end(datanode, CrashKind::PowerLost, rng.random());
            let dead_ms = cluster.knobs().dead_silence_ms as f64 * rng.random_range(1.0..2.5);
            tokio::time::sleep(Duration::from_millis(dead_ms as u64)).await;
            cluster.start(run, datanode).await;
        }
        FaultKind::DieAtStep => {
            run.world.die_at_steps(rng.random_range(20..400));
            tokio::time::sleep(pause).await;
            run.world.die_at_steps(0);
        }
        FaultKind::DieAtNamedStep => {
            // All failpoints are equally likely, however rarely they are reached.
            let name = wire::failpoint::NAMES.choose(rng).copied();
            run.world.die_at(name.map(|name| (name, rng.random_range(0..3))));
            tokio::time::sleep(pause).await;
            run.world.die_at(None);
        }
        FaultKind::Pause => freeze(node, pause).await,
        FaultKind::LongPause => {
            let Some(gateway) = cluster.gateway_nodes().choose(rng).copied() else { return };
            let silence_ms = cluster.knobs().session_silence_ms as f64 * rng.random_range(0.9..1.6);
            freeze(gateway, Duration::from_millis(silence_ms as u64)).await;
        }
        FaultKind::Stutter => {
            stutter(run, node, pause, 20..900, rng).await;
        }
        FaultKind::Isolate => {
            for other in &nodes {
                cluster.network.block_link(node, *other);
                cluster.network.block_link(*other, node);
            }
            heal_after(run, pause).await;
        }
        FaultKind::CutLeader => cut_leader(run, rng).await,
        FaultKind::CutFromGateways => {
            cut(run, &[datanode], &cluster.gateway_nodes(), rng);
            heal_after(run, pause).await;
        }
        FaultKind::CutFromScm => {
            cut(run, &[datanode], &cluster.metas(), rng);
            let dead_ms = cluster.knobs().dead_silence_ms as f64 * rng.random_range(0.3..1.8);
            heal_after(run, Duration::from_millis(dead_ms as u64)).await;
        }
        FaultKind::OneWay => {
            for _ in 0..rng.random_range(1..=3) {
                if let Some(other) = nodes.choose(rng) {
                    cluster.network.block_link(node, *other);
                }
            }
            heal_after(run, pause).await;
        }
        FaultKind::Split => {
            let (left, right): (Vec<_>, Vec<_>) = nodes.iter().partition(|_| rng.random_bool(0.5));
            for (left, right) in
                left.iter().flat_map(|left| right.iter().map(move |right| (*left, *right)))
            {
                cluster.network.block_link(left, right);
                cluster.network.block_link(right, left);
            }
            heal_after(run, pause).await;
        }
        FaultKind::BadNetwork => {
            cluster.network.set_conditions(bad_conditions(rng));
            tokio::time::sleep(pause).await;
        }
        FaultKind::Slow => {
            cluster.network.slow(node, Duration::from_millis(rng.random_range(50..1500)));
            heal_after(run, pause).await;
        }
        FaultKind::Skew => run.world.skew(node, rng.random_range(-SKEW_MS_MAX..=SKEW_MS_MAX)),
        FaultKind::DiskFull => fill(run, node, pause).await,
        FaultKind::DataDiskFull => fill(run, datanode, pause).await,
        FaultKind::SyncFails => cluster.fail_sync(node),
        FaultKind::Rot => cluster.rot(rng),
        FaultKind::RotOfCopies => rot_copies(run, datanode, rng).await,
        FaultKind::Transfer => transfer(run, rng).await,
        FaultKind::Close => close_one(run, rng).await,
        FaultKind::Decommission => decommission_any(run, pause, rng).await,
        FaultKind::StaleCommands => {
            cluster.set_stale_commands(true);
            tokio::time::sleep(pause).await;
            cluster.set_stale_commands(false);
        }
        FaultKind::LostCommitIndex => consensus::lose_commit_index(run, rng).await,
        FaultKind::DieAtSnapshot => consensus::die_at_snapshot(run, rng).await,
        FaultKind::ReadAtOldLeader => consensus::read_at_old_leader(run, rng).await,
        FaultKind::ReplaceMeta => members::replace(run, rng),
        FaultKind::ResponsesLost => {
            cluster.network.lose_responses(rng.random_range(100..500));
            tokio::time::sleep(pause).await;
            cluster.network.lose_responses(0);
        }
        FaultKind::CutUnderWriters => cut_under_writers(run, datanode, rng).await,
        FaultKind::RotOfReplicas => rot_replicas(run, pause, rng).await,
        FaultKind::RotOfShards => {
            let _ = tokio::time::timeout(OPERATOR_TIMEOUT, rot::inject_in_shards(run, rng)).await;
        }
        FaultKind::DiskFails => disks::fail(run, datanode, pause, rng).await,
        FaultKind::DiskHangs => disks::hang(run, datanode, pause, rng).await,
    }
}

async fn rot_replicas(run: &Rc<Run>, pause: Duration, rng: &mut ChaCha8Rng) {
    let mut rotten = tokio::time::timeout(OPERATOR_TIMEOUT, rot::inject(run, rng)).await;
    // Only closed containers rot.
    if rng.random_ratio(1, 4) || rotten.as_ref().is_ok_and(Vec::is_empty) {
        close_one(run, rng).await;
        tokio::time::sleep(Duration::from_secs(3)).await;
        rotten = tokio::time::timeout(OPERATOR_TIMEOUT, rot::inject(run, rng)).await;
    }
    let Some((datanode, node)) = rotten.unwrap_or_default().choose(rng).copied() else { return };

    match rng.random_range(0..4) {
        0 => {}
        1 => {
            tokio::time::sleep(pause / 4).await;
            restart(run, &[node], CrashKind::PowerLost, pause, rng);
        }
        _ => decommission(run, datanode, pause).await,
    }
}

/// Lets a datanode receive the first half of some bodies, then cuts it off from their writers,
/// which leave it out. It returns at once, and is read from and copied to while other writers are
/// still in the middle of that container.
async fn cut_under_writers(run: &Rc<Run>, datanode: NodeIndex, rng: &mut ChaCha8Rng) {
    run.set_long_bodies(true);
    run.set_busy(true);
    tokio::time::sleep(Duration::from_millis(rng.random_range(2000..6000))).await;

    cut_both(run, &[datanode], &run.cluster.gateway_nodes());
    if rng.random_bool(0.6) {
        // Writers cannot avoid the datanode in time, because SCM is too slow to open a container on
        // others.
        let by = Duration::from_millis(rng.random_range(150..350));
        for meta in run.cluster.metas() {
            run.cluster.network.slow(meta, by);
        }
    }

    heal_after(run, Duration::from_millis(rng.random_range(2000..7000))).await;
    run.set_busy(false);
    tokio::time::sleep(Duration::from_millis(rng.random_range(0..15_000))).await;
    run.set_long_bodies(false);
}

async fn freeze(index: NodeIndex, pause: Duration) {
    node::pause(index);
    tokio::time::sleep(pause).await;
    node::resume(index);
}

/// Freezes a node for `freeze_ms` milliseconds, again and again, until `pause` is over.
async fn stutter(
    run: &Rc<Run>,
    index: NodeIndex,
    pause: Duration,
    freeze_ms: std::ops::Range<u64>,
    rng: &mut ChaCha8Rng,
) {
    let until_ms = run.world.elapsed_ms() + pause.as_millis() as u64;
    while run.world.elapsed_ms() < until_ms {
        freeze(index, Duration::from_millis(rng.random_range(freeze_ms.clone()))).await;
        tokio::time::sleep(Duration::from_millis(rng.random_range(5..60))).await;
    }
}

async fn fill(run: &Rc<Run>, index: NodeIndex, pause: Duration) {
    run.cluster.fill_disks(index, true);
    tokio::time::sleep(pause).await;
    run.cluster.fill_disks(index, false);
}

/// Blocks messages between two sides, in one direction or both.
fn cut(run: &Rc<Run>, left: &[NodeIndex], right: &[NodeIndex], rng: &mut ChaCha8Rng) {
    let direction = rng.random_range(0..4);
    for (left, right) in left.iter().flat_map(|left| right.iter().map(move |right| (*left, *right)))
    {
        if direction != 1 {
            run.cluster.network.block_link(left, right);
        }
        if direction != 2 {
            run.cluster.network.block_link(right, left);
        }
    }
}

/// Cuts the leader off from its peers, or freezes it for a while. Clients of some gateways still
/// reach it. Its answers meanwhile, and its first ones after it returns, must not be stale. Clients
/// send many requests.
async fn cut_leader(run: &Rc<Run>, rng: &mut ChaCha8Rng) {
    let cluster = &run.cluster;
    let group = if rng.random_ratio(4, 5) { "om" } else { "scm" };
    let Some(leader) = cluster.leader(group).await else { return };
    let peers: Vec<NodeIndex> =
        cluster.metas().into_iter().filter(|peer| *peer != leader).collect();
    let away = Duration::from_millis(rng.random_range(2000..7000));
    run.trace.line(format!("the leader of {group} is {leader}"));

    run.set_busy(true);
    if rng.random_bool(0.3) {
        // A new leader takes long to learn that its entries are committed.
        for meta in cluster.metas() {
            cluster.network.slow(meta, Duration::from_millis(rng.random_range(1..120)));
        }
    }

    if rng.random_ratio(1, 4) {
        freeze(leader, away).await;
    } else {
        match rng.random_bool(0.8) {
            true => cut_both(run, &[leader], &peers),
            false => cut(run, &[leader], &peers, rng),
        }
        // Some gateways still reach the leader, some do not.
        let mut gateways = cluster.gateway_nodes();
        gateways.shuffle(rng);
        let lost =
            rng.random_range(0..=gateways.len()).min(gateways.len().saturating_sub(1).max(1));
        cut_both(run, &gateways[..lost], &[leader]);
        if rng.random_bool(0.7) {
            // A leader that freezes again and again notices late that it no longer leads.
            stutter(run, leader, away, 60..400, rng).await;
        } else {
            tokio::time::sleep(away).await;
        }
    }

    heal_after(run, Duration::from_millis(500)).await;
    run.set_busy(false);
}

fn cut_both(run: &Rc<Run>, left: &[NodeIndex], right: &[NodeIndex]) {
    for (left, right) in left.iter().flat_map(|left| right.iter().map(move |right| (*left, *right)))
    {
        run.cluster.network.block_link(left, right);
        run.cluster.network.block_link(right, left);
    }
}

/// Takes a datanode away until its replicas are copied elsewhere, and damages one of the copies.
async fn rot_copies(run: &Rc<Run>, away: NodeIndex, rng: &mut ChaCha8Rng) {
    let cluster = &run.cluster;
    cluster.end(away, CrashKind::Killed, rng.random());
    let begun_ms = run.world.elapsed_ms();
    let limit_ms = cluster.knobs().copied_ms() + 30_000;
    while run.world.elapsed_ms() - begun_ms < limit_ms {
        tokio::time::sleep(Duration::from_millis(25)).await;
        if cluster.datanodes().into_iter().any(|index| cluster.rot_copies(index, rng)) {
            break;
        }
    }
    cluster.start(run, away).await;
}

async fn transfer(run: &Rc<Run>, rng: &mut ChaCha8Rng) {
    let successor = run.cluster.metas().choose(rng).and_then(|node| run.cluster.member(*node));
    let request = TransferLeadership { raft_id: successor.map(|member| member.raft_id) };
    let is_om = rng.random_bool(0.7);

    run.set_busy(true);
    let (om, scm) = (run.cluster.om(), run.cluster.scm());
    let handed = async {
        match is_om {
            true => drop(call_om(&*om, request).await),
            false => drop(call_scm(&*scm, request).await),
        }
    };
    // It does not matter whether leadership was handed over.
    let _ = tokio::time::timeout(OPERATOR_TIMEOUT, handed).await;
    tokio::time::sleep(Duration::from_millis(1500)).await;
    run.set_busy(false);
}

async fn close_one(run: &Rc<Run>, rng: &mut ChaCha8Rng) {
    let scm = run.cluster.scm();
    let request = ListContainers {
        after: ContainerId(0),
        max: 100,
        state: Some(ContainerState::Open),
        datanode: None,
        health: None,
    };

    let closed = async {
        let open = call_scm(&*scm, request).await?;
        match open.choose(rng) {
            Some(container) => {
                call_scm(&*scm, CloseContainer { container: container.container }).await.map(drop)
            }
            None => Ok(()),
        }
    };
    let _ = tokio::time::timeout(OPERATOR_TIMEOUT, closed).await;
}

async fn decommission_any(run: &Rc<Run>, pause: Duration, rng: &mut ChaCha8Rng) {
    let scm = run.cluster.scm();
    let chosen = async {
        let all = call_scm(&*scm, ListDatanodes {}).await.ok()?;
        all.choose(rng).map(|info| info.datanode.id)
    };
    let Ok(Some(datanode)) = tokio::time::timeout(OPERATOR_TIMEOUT, chosen).await else { return };
    decommission(run, datanode, pause).await;
}

async fn decommission(run: &Rc<Run>, datanode: DatanodeId, pause: Duration) {
    let scm = run.cluster.scm();
    let begin = call_scm(
        &*scm,
        SetDatanode { datanode, change: DatanodeChange::Decommission, force: false },
    );
    let _ = tokio::time::timeout(OPERATOR_TIMEOUT, begin).await;
    tokio::time::sleep(pause * 2).await;

    // The audit after the faults needs all datanodes.
    for _ in 0..RECOMMISSION_TRIES {
        let end = call_scm(
            &*scm,
            SetDatanode { datanode, change: DatanodeChange::Recommission, force: false },
        );
        if let Ok(Ok(_)) = tokio::time::timeout(OPERATOR_TIMEOUT, end).await {
            return;
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
}

async fn heal_after(run: &Rc<Run>, pause: Duration) {
    tokio::time::sleep(pause).await;
    run.cluster.network.heal();
    run.trace.line("the network heals".to_owned());
}

/// Ends nodes and starts each again after a while.
fn restart(
    run: &Rc<Run>,
    nodes: &[NodeIndex],
    end: CrashKind,
    pause: Duration,
    rng: &mut ChaCha8Rng,
) {
    for node in nodes {
        run.cluster.end(*node, end, rng.random());
    }
    for node in nodes {
        let (run, node) = (run.clone(), *node);
        let pause = pause.mul_f64(rng.random_range(0.1..1.0));
        tokio::task::spawn_local(async move {
            tokio::time::sleep(pause).await;
            run.cluster.start(&run, node).await;
        });
    }
}

fn bad_conditions(rng: &mut ChaCha8Rng) -> NetworkConditions {
    NetworkConditions {
        delay_min: Duration::from_micros(rng.random_range(100..3000)),
        jitter: Duration::from_millis(rng.random_range(1..60)),
        lost_per_mille: *[0, 1, 10, 50].choose(rng).unwrap_or(&0),
        doubled_per_mille: *[0, 1, 20].choose(rng).unwrap_or(&0),
        late_per_mille: *[0, 1, 20].choose(rng).unwrap_or(&0),
    }
}

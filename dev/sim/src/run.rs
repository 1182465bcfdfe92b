//! One run: a cluster with clients and faults for ten simulated minutes, then an audit without
//! faults.
//!
//! ```text
//!   start -> load and faults ------> faults stop -> all nodes up -> quiet -> audit -> verdict
//!            0 .. 10 min             within the time the program promises
//! ```
//!
//! Not here: the parts (`cluster`, `workload`, `faults`, `checker`, `audit`).

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use platform::abort;
use rand::Rng;
use tokio::task::LocalSet;
use wire::ids::BlockId;

use crate::cluster::{Cluster, ClusterShape};
use crate::coding_log::CodingCounts;
use crate::faults::{self, FaultKind, FaultSwarm};
use crate::network::NetworkConditions;
use crate::rot::{self, RottenBlocks};
use crate::trace::Trace;
use crate::workload::{self, WorkloadPlan};
use crate::world::SimulatedWorld;
use crate::{audit, seed};
use checker::{History, KeyIndex, OpResponse};

/// How often to look for nodes that have aborted.
const WATCH_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum time in milliseconds until an aborted node is started again.
const RESTART_DELAY_MAX_MS: u64 = 10_000;
/// After the faults, a meta node that lost its disks must be a member again within this many
/// milliseconds.
const REPLACEMENT_TIMEOUT_MS: u64 = 120_000;
/// Maximum number of violations reported for a run.
const VIOLATIONS_MAX: usize = 20;

/// Which kind of cluster and faults a run has, beyond what its seed draws.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::Args)]
pub(crate) struct RunMode {
    /// Lets replicas rot in every run, not only in a quarter of them.
    #[arg(long)]
    pub(crate) rot: bool,
    /// Runs machines with several disks, and lets single disks fail, hang and be replaced.
    #[arg(long, conflicts_with = "rot")]
    pub(crate) disks: bool,
    /// Runs 4 to 10 datanodes with erasure coding, whose code changes and whose shards rot.
    #[arg(long)]
    pub(crate) coding: bool,
}

impl RunMode {
    /// Returns the arguments that choose this mode.
    pub(crate) fn flags(self) -> impl Iterator<Item = &'static str> {
        let all = [(self.rot, "--rot"), (self.disks, "--disks"), (self.coding, "--coding")];
        all.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag))
    }

    /// Returns the mode that these arguments choose. None if one of them is unknown.
    pub(crate) fn of_flags(flags: &[&str]) -> Option<Self> {
        let [rot, disks, coding] = ["--rot", "--disks", "--coding"].map(|it| flags.contains(&it));
        Some(Self { rot, disks, coding }).filter(|mode| mode.flags().count() == flags.len())
    }
}

/// The options of a run.
#[derive(Debug, Clone)]
pub(crate) struct RunOptions {
    pub(crate) minutes: u64,
    pub(crate) mode: RunMode,
    /// Prints every trace line as it happens.
    pub(crate) is_verbose: bool,
    /// Prints every message between nodes.
    pub(crate) prints_messages: bool,
}

/// The state of a run.
pub(crate) struct Run {
    pub(crate) seed: u64,
    pub(crate) mode: RunMode,
    pub(crate) world: Rc<SimulatedWorld>,
    pub(crate) trace: Rc<Trace>,
    pub(crate) cluster: Cluster,
    pub(crate) plan: WorkloadPlan,
    pub(crate) swarm: FaultSwarm,
    pub(crate) history: Arc<Mutex<History>>,
    pub(crate) rotten_blocks: RefCell<RottenBlocks>,
    /// The blocks whose pieces have rotted.
    pub(crate) rotten_coded_blocks: RefCell<BTreeSet<BlockId>>,
    load_over: Cell<bool>,
    is_busy: Cell<bool>,
    is_read_heavy: Cell<bool>,
    is_replacing: Cell<bool>,
    has_long_bodies: Cell<bool>,
    cold: Cell<usize>,
    violations: RefCell<Vec<String>>,
    pub(crate) counts: RefCell<RunCounts>,
}

/// How much happened in a run.
#[derive(Debug, Default, Clone)]
pub(crate) struct RunCounts {
    pub(crate) answered: u64,
    pub(crate) unanswered: u64,
    pub(crate) faults: u64,
    pub(crate) ends: u64,
}

/// A run's verdict.
pub(crate) struct RunResult {
    pub(crate) violations: Vec<String>,
    pub(crate) digest: u64,
    pub(crate) events: u64,
    pub(crate) messages: u64,
    pub(crate) operations: usize,
    pub(crate) counts: RunCounts,
    pub(crate) coding: CodingCounts,
    pub(crate) tail: Vec<String>,
}

impl Run {
    pub(crate) fn is_load_over(&self) -> bool {
        self.load_over.get()
    }

    /// Lets clients send requests without pausing, during faults that last only a moment.
    pub(crate) fn set_busy(&self, is_busy: bool) {
        self.is_busy.set(is_busy);
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.is_busy.get()
    }

    /// Lets clients read more than they write, at moments when a node may give stale answers.
    pub(crate) fn set_read_heavy(&self, is_read_heavy: bool) {
        self.is_read_heavy.set(is_read_heavy);
    }

    pub(crate) fn is_read_heavy(&self) -> bool {
        self.is_read_heavy.get()
    }

    /// Records whether a meta node is being replaced. Only one at a time, because a group survives
    /// the loss of one.
    pub(crate) fn set_replacing(&self, is_replacing: bool) {
        self.is_replacing.set(is_replacing);
    }

    pub(crate) fn is_replacing(&self) -> bool {
        self.is_replacing.get()
    }

    /// Lets clients send long bodies, and pause in the middle of them.
    pub(crate) fn set_long_bodies(&self, has_long_bodies: bool) {
        self.has_long_bodies.set(has_long_bodies);
    }

    pub(crate) fn has_long_bodies(&self) -> bool {
        self.has_long_bodies.get()
    }

    /// Returns how many of the keys that are written only once have been used.
    pub(crate) fn cold(&self) -> usize {
        self.cold.get()
    }

    /// Returns a key that no client has written yet. None if `max` of them have been used.
    pub(crate) fn take_cold(&self, max: usize) -> Option<KeyIndex> {
        let cold = self.cold.get();
        (cold < max).then(|| {
            self.cold.set(cold + 1);
            self.plan.keys + cold
        })
    }

    /// Whether a violation has been found already.
    pub(crate) fn has_failed(&self) -> bool {
        !self.violations.borrow().is_empty()
    }

    /// Records that the program did what it must not.
    pub(crate) fn violation(&self, what: String) {
        self.trace.line(format!("VIOLATION {what}"));
        let mut violations = self.violations.borrow_mut();
        if violations.len() < VIOLATIONS_MAX {
            violations.push(what);
        }
    }

    pub(crate) fn note_fault(&self, what: &str) {
        self.counts.borrow_mut().faults += 1;
        self.trace.line(format!("fault: {what}"));
    }

    pub(crate) fn count(&self, response: &OpResponse) {
        let mut counts = self.counts.borrow_mut();
        match response {
            OpResponse::Unknown => counts.unanswered += 1,
            _ => counts.answered += 1,
        }
    }
}

/// Runs one seed.
pub(crate) fn run(seed: u64, options: &RunOptions) -> RunResult {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime without input and output needs nothing of the machine");
    let verdict = LocalSet::new().block_on(&runtime, play(seed, options.clone()));
    wire::world::install(None);
    // Otherwise nodes that are still up would run their destructors, on disks that are no longer
    // needed.
    std::mem::forget(runtime);
    verdict
}

async fn play(seed: u64, options: RunOptions) -> RunResult {
    let world = SimulatedWorld::install(seed);
    let trace = Trace::new(world.clone(), options.is_verbose);

    let mut rng = seed::stream(seed, "plan");
    let mut shape = ClusterShape::draw(&mut rng);
    let mut swarm = FaultSwarm::draw(&mut rng);
    let mut plan = WorkloadPlan::draw(&mut rng, swarm.is_gentle);
    plan.draw_versions(&mut seed::stream(seed, "versions"));
    swarm.draw_more(&mut seed::stream(seed, "more kinds"));
    swarm.draw_of_consensus(&mut seed::stream(seed, "kinds of consensus"));
    swarm.draw_of_data(&mut seed::stream(seed, "kinds of data"));
    let mut rng = seed::stream(seed, "rot");
    let mode = options.mode;
    if mode.disks {
        shape.draw_machines(&mut seed::stream(seed, "machines"));
        swarm.add_disk_faults();
        plan.prepare_for_lost_disks();
    } else if (rng.random_ratio(1, 4) && !swarm.is_gentle) || mode.rot {
        shape.knobs.prepare_for_rot(&mut rng);
        swarm.add_rot();
        plan.prepare_for_rot();
    }
    if mode.coding {
        let mut rng = seed::stream(seed, "coding");
        shape.prepare_for_coding(&mut rng);
        swarm.add_coding_faults(&mut rng);
        plan.prepare_for_coding(&mut rng);
        if swarm.has(FaultKind::RotOfShards) {
            shape.knobs.prepare_for_rot_of_shards(&mut rng);
        }
    }
    if swarm.spares_replicas() {
        shape.knobs.never_dead();
    }
    trace.line(format!("seed {seed}: {shape:?} {plan:?} {swarm:?}"));

    let history = Arc::new(Mutex::new(History::default()));
    let cluster = Cluster::new(
        seed,
        shape,
        options.prints_messages,
        history.clone(),
        world.clone(),
        trace.clone(),
    );
    let run = Rc::new(Run {
        seed,
        mode,
        world,
        trace,
        cluster,
        plan,
        swarm,
        history,
        rotten_blocks: RefCell::default(),
        rotten_coded_blocks: RefCell::default(),
        load_over: Cell::new(false),
        is_busy: Cell::new(false),
        is_read_heavy: Cell::new(false),
        is_replacing: Cell::new(false),
        has_long_bodies: Cell::new(false),
        cold: Cell::new(0),
        violations: RefCell::default(),
        counts: RefCell::default(),
    });

    tokio::task::spawn_local(watch(run.clone()));
    for node in run.cluster.nodes() {
        run.cluster.start(&run, node).await;
    }
    match run.cluster.wait_serving(Duration::from_secs(120)).await {
        Ok(()) => load(&run, &options).await,
        Err(what) => run.violation(format!("the cluster never began to serve: {what}")),
    }
    conclude(&run)
}

/// Runs clients and faults for the run's time, then stops the faults and audits the cluster.
async fn load(run: &Rc<Run>, options: &RunOptions) {
    if run.mode.disks {
        audit::domains::wait_until_in_force(run).await;
    }
    if run.mode.coding {
        faults::coding::choose_first_code(run).await;
    }
    run.trace.line("serving".to_owned());
    let mut clients = Vec::new();
    for number in 0..run.plan.clients {
        clients.push(tokio::task::spawn_local(workload::client(run.clone(), number)));
    }
    for number in 0..run.plan.version_clients {
        clients.push(tokio::task::spawn_local(workload::versions::client(run.clone(), number)));
    }

    tokio::task::spawn_local(audit::watch_terms(run.clone()));
    tokio::task::spawn_local(audit::watch_read_backs(run.clone()));
    tokio::task::spawn_local(rot::watch(run.clone()));
    if run.mode.coding {
        tokio::task::spawn_local(audit::coding::watch(run.clone()));
        clients.push(tokio::task::spawn_local(faults::coding::operate(run.clone())));
    }
    if run.mode.disks {
        tokio::task::spawn_local(audit::domains::watch(run.clone()));
    }
    let faults = tokio::task::spawn_local(faults::inject_faults(run.clone()));
    if run.swarm.is_gentle {
        tokio::task::spawn_local(audit::watch_gently(run.clone()));
    }

    for _ in 0..options.minutes * 60 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        // What follows a violation proves nothing.
        if run.has_failed() {
            return;
        }
    }

    run.load_over.set(true);
    run.trace.line("the load ends".to_owned());
    // Faults under way heal by themselves, and clients finish their requests.
    let _ = faults.await;
    run.cluster.network.heal();
    run.cluster.network.set_conditions(NetworkConditions::HEALTHY);
    run.cluster.network.lose_responses(0);
    run.world.die_at_steps(0);
    for client in clients {
        let _ = client.await;
    }

    run.cluster.heal_disks();
    run.cluster.end_broken(run);
    for node in run.cluster.nodes() {
        run.cluster.start(run, node).await;
    }
    run.trace.line("peace".to_owned());

    let begun_ms = run.world.elapsed_ms();
    while run.is_replacing() {
        tokio::time::sleep(WATCH_INTERVAL).await;
        if run.world.elapsed_ms() - begun_ms > REPLACEMENT_TIMEOUT_MS {
            run.violation("in peace a meta node is not taken into its groups".to_owned());
            return;
        }
    }

    if !checker::check(&run.history.lock()).is_empty() {
        return;
    }
    audit::audit(run).await;
}

/// Restarts nodes that aborted, and records panics as violations.
async fn watch(run: Rc<Run>) {
    let mut rng = seed::stream(run.seed, "revival");
    loop {
        tokio::time::sleep(WATCH_INTERVAL).await;
        for panic in crate::take_panics() {
            run.violation(format!("a panic: {panic}"));
        }
        for (node, why) in abort::take_aborted() {
            run.counts.borrow_mut().ends += 1;
            run.trace.line(format!("node {node} ended itself: {why}"));
            run.cluster.note_aborted(&run, node, &why, rng.random());
            let pause = Duration::from_millis(rng.random_range(100..RESTART_DELAY_MAX_MS));
            let run = run.clone();
            tokio::task::spawn_local(async move {
                tokio::time::sleep(pause).await;
                run.cluster.start(&run, node).await;
            });
        }
    }
}

fn conclude(run: &Rc<Run>) -> RunResult {
    for panic in crate::take_panics() {
        run.violation(format!("a panic: {panic}"));
    }
    for wrong in run.cluster.registry.coding.take_violations() {
        run.violation(wrong);
    }
    let history = run.history.lock();
    for wrong in checker::check(&history) {
        run.violation(wrong);
    }

    RunResult {
        violations: run.violations.borrow().clone(),
        digest: run.trace.digest() ^ run.cluster.network.digest(),
        events: run.trace.events(),
        messages: run.cluster.network.messages(),
        operations: history.ops.len(),
        counts: run.counts.borrow().clone(),
        coding: run.cluster.registry.coding.counts(),
        tail: run.trace.tail(60),
    }
}

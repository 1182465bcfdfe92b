//! One run: a store with clients and faults, then an audit without faults.
//!
//! ```text
//!   start -> buckets -> load and faults -> faults stop -> all nodes up -> audit -> verdict
//! ```
//!
//! Not here: the parts (`cluster`, `workload`, `faults`, `checker`, `audit`).

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use checker::Recorder;
use platform::machine::Machine;
use s3_client::S3Client;
use tokio::task::{LocalSet, spawn_local};
use tokio::time::sleep;
use wire::ids::{BlockId, ContainerId};

use crate::audit;
use crate::cluster::Cluster;
use crate::coding_log::CodingCounts;
use crate::faults::{self, FaultSwarm};
use crate::network::NetworkConditions;
use crate::plan::Plan;
use crate::rot::{self, RottenBlocks};
use crate::shape::NodeIndex;
use crate::trace::Trace;
use crate::workload::events::EventTarget;
use crate::workload::snapshot_model::SnapshotModel;
use crate::workload::{self, WorkloadPlan};
use crate::world::SimulatedWorld;

/// How often a run looks for violations that it was not told of.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// How long a new store may take until it has its buckets.
const FOUNDING_TIMEOUT: Duration = Duration::from_secs(180);

thread_local! {
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// The state of a run.
pub(crate) struct Run {
    pub(crate) seed: u64,
    pub(crate) world: Rc<SimulatedWorld>,
    pub(crate) trace: Rc<Trace>,
    pub(crate) cluster: Rc<Cluster>,
    pub(crate) plan: WorkloadPlan,
    pub(crate) swarm: FaultSwarm,
    pub(crate) is_coded: bool,
    pub(crate) recorder: Recorder,
    pub(crate) events: EventTarget,
    pub(crate) snapshots: SnapshotModel,
    /// The clients of the gateways, with their open connections.
    clients: RefCell<BTreeMap<NodeIndex, S3Client>>,
    /// Containers whose bytes were damaged on purpose. Copies may inherit the damage.
    pub(crate) rotten: RefCell<BTreeSet<ContainerId>>,
    pub(crate) rotten_blocks: RefCell<RottenBlocks>,
    /// The blocks whose pieces have rotted.
    pub(crate) rotten_coded_blocks: RefCell<BTreeSet<BlockId>>,
    /// The keys that were written beside those which a lifecycle rule removes.
    pub(crate) kept_keys: RefCell<BTreeSet<String>>,
    /// The buckets and keys of the objects that were left in buckets which clients try to delete.
    pub(crate) contested_objects: RefCell<Vec<(&'static str, String)>>,
    pub(crate) is_load_over: Cell<bool>,
    /// Whether clients hardly pause, during faults that last only a moment.
    pub(crate) is_busy: Cell<bool>,
    /// Whether clients mostly read, at moments when a node may give stale answers.
    pub(crate) is_read_heavy: Cell<bool>,
    /// Whether clients send long bodies, and pause in the middle of them.
    pub(crate) has_long_bodies: Cell<bool>,
    /// Whether the operator is replacing a node or rotating the cluster key.
    pub(crate) has_procedure: Cell<bool>,
    pub(crate) procedures: RefCell<ProcedureCounts>,
    pub(crate) has_added_late_nodes: Cell<bool>,
    /// How many of the keys that are written only once have been used.
    pub(crate) cold: Cell<usize>,
    pub(crate) unanswered: Cell<u64>,
    faults: Cell<u64>,
}

/// The operator's procedures that were completed in a run. Others are cancelled, or not begun because they would
/// lose data.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct ProcedureCounts {
    pub(crate) drains: u64,
    pub(crate) wipes: u64,
    pub(crate) rotations: u64,
    pub(crate) moves: u64,
    pub(crate) swaps: u64,
}

/// A run's verdict.
pub(crate) struct RunResult {
    pub(crate) violations: Vec<String>,
    /// The last lines of its trace.
    pub(crate) tail: Vec<String>,
    /// What happened in it, in words and numbers.
    pub(crate) summary: String,
    pub(crate) coding: CodingCounts,
    pub(crate) procedures: ProcedureCounts,
    pub(crate) digest: u64,
}

impl Run {
    /// Whether a violation has been found already.
    pub(crate) fn has_failed(&self) -> bool {
        !self.trace.violations().is_empty()
    }

    /// Records that the program did what it must not.
    pub(crate) fn violation(&self, what: String) {
        self.trace.violation(what);
    }

    pub(crate) fn note_fault(&self, what: &str) {
        self.faults.set(self.faults.get() + 1);
        self.trace.line(format!("fault: {what}"));
    }

    /// Whether a replica of the container was damaged on purpose.
    pub(crate) fn is_rotten(&self, container: ContainerId) -> bool {
        self.rotten.borrow().contains(&container)
    }

    /// Returns the root user's client of a gateway.
    pub(crate) fn s3(&self, gateway: NodeIndex) -> S3Client {
        let mut clients = self.clients.borrow_mut();
        clients.entry(gateway).or_insert_with(|| self.cluster.s3(gateway, None)).clone()
    }

    /// Drops the clients' connections, because gateways may be about to close them.
    pub(crate) fn reconnect(&self) {
        self.clients.take();
    }

    /// Records what the hooks, the recorder and panics have shown.
    fn collect_violations(&self) {
        let panics = PANICS.take().into_iter().map(|panic| format!("a panic: {panic}"));
        let others = [
            self.cluster.log.take_violations(),
            self.recorder.take_violations(),
            crate::logs::take_audit_findings(),
        ];
        panics.chain(others.concat()).for_each(|wrong| self.violation(wrong));
    }

    /// Starts all nodes but the late ones, and waits until they are ready and the store has its
    /// buckets.
    pub(crate) async fn found(self: &Rc<Self>) {
        self.cluster.nodes().into_iter().for_each(|node| self.cluster.start(node));
        faults::disturb_founding(self).await;
        audit::within(self, "nodes have not joined", FOUNDING_TIMEOUT, audit::all_ready).await;
        audit::within(self, "a new store does not serve", FOUNDING_TIMEOUT, workload::set_up).await;
        if self.cluster.shape.has_disk_sets() {
            audit::domains::wait_until_in_force(self).await;
        }
    }

    /// Ends all faults, and starts the nodes that are down or have given a disk up.
    pub(crate) fn make_peace(&self) {
        let cluster = &self.cluster;
        cluster.network.heal();
        cluster.network.set_conditions(NetworkConditions::HEALTHY);
        cluster.disks.heal();
        faults::end_broken(self);
        cluster.nodes().into_iter().for_each(|node| cluster.start(node));
        self.trace.line("peace".to_owned());
    }
}

/// Runs `script` on the store of a plan, until it ends or a violation is found.
pub(crate) fn run(
    seed: u64,
    plan: Plan,
    is_verbose: bool,
    script: impl AsyncFnOnce(&Rc<Run>),
) -> RunResult {
    std::panic::set_hook(Box::new(|info| {
        let text = format!("node {:?}: {info}", Machine::current().number());
        println!("{text}");
        PANICS.with_borrow_mut(|panics| panics.push(text));
    }));
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let runtime = runtime.expect("a runtime without input and output needs nothing of the machine");
    let tasks = LocalSet::new();

    let verdict = tasks.block_on(&runtime, async {
        let run = begin(seed, plan, is_verbose);
        // What follows a violation proves nothing.
        let watch = async {
            while !run.has_failed() {
                sleep(WATCH_INTERVAL).await;
                run.collect_violations();
            }
        };
        tokio::select! {
            biased;
            () = script(&run) => {}
            () = watch => {}
        }
        conclude(&run)
    });

    // Otherwise nodes that are still up would run their destructors.
    std::mem::forget((tasks, runtime));
    verdict
}

fn begin(seed: u64, plan: Plan, is_verbose: bool) -> Rc<Run> {
    let world = SimulatedWorld::install(seed);
    let trace = Trace::new(world.clone(), is_verbose);
    trace.line(format!("seed {seed}: {plan:?}"));
    let Plan { shape, workload, swarm, is_coded } = plan;
    Rc::new(Run {
        seed,
        cluster: Cluster::new(seed, shape, trace.clone()),
        world,
        trace,
        plan: workload,
        swarm,
        is_coded,
        recorder: Recorder::default(),
        events: EventTarget::default(),
        snapshots: SnapshotModel::default(),
        clients: RefCell::default(),
        rotten: RefCell::default(),
        rotten_blocks: RefCell::default(),
        rotten_coded_blocks: RefCell::default(),
        kept_keys: RefCell::default(),
        contested_objects: RefCell::default(),
        is_load_over: Cell::default(),
        is_busy: Cell::default(),
        is_read_heavy: Cell::default(),
        has_long_bodies: Cell::default(),
        has_procedure: Cell::default(),
        procedures: RefCell::default(),
        has_added_late_nodes: Cell::default(),
        cold: Cell::default(),
        unanswered: Cell::default(),
        faults: Cell::default(),
    })
}

/// The script of a seed: clients and faults for `load`, then an audit in peace.
pub(crate) async fn load_and_audit(run: &Rc<Run>, load: Duration) {
    run.found().await;
    if run.is_coded {
        faults::coding::choose_first_code(run).await;
    }
    run.trace.line("serving".to_owned());

    // Start the clients, the faults and the checks that go on all the time.
    let mut tasks = workload::start_clients(run);
    let faults = spawn_local(faults::inject_faults(run.clone()));
    spawn_local(audit::watch_terms(run.clone()));
    spawn_local(audit::watch_read_backs(run.clone()));
    spawn_local(rot::watch(run.clone()));
    if run.is_coded {
        spawn_local(audit::coding::watch(run.clone()));
        tasks.push(spawn_local(faults::coding::operate(run.clone())));
    }
    if run.cluster.shape.has_disk_sets() {
        spawn_local(audit::domains::watch(run.clone()));
    }
    if run.swarm.is_gentle {
        spawn_local(audit::watch_gently(run.clone()));
    }

    // Faults under way heal by themselves, and clients finish their requests.
    sleep(load).await;
    run.is_load_over.set(true);
    run.trace.line("the load ends".to_owned());
    let _ = faults.await;
    faults::nodes::add_late_nodes(run);
    run.make_peace();
    futures_util::future::join_all(tasks).await;

    if checker::check(&run.recorder.history.lock()).is_empty() {
        audit::audit(run).await;
    }
}

fn conclude(run: &Run) -> RunResult {
    run.collect_violations();
    let history = run.recorder.history.lock();
    checker::check(&history).into_iter().for_each(|wrong| run.violation(wrong));

    let (segments, network_digest) = run.cluster.network.summary();
    let shape = &run.cluster.shape;
    let summary = format!(
        "{:?}{}{}, {} s, {} operations, {} unanswered, {} faults, {segments} segments",
        shape.kind,
        if shape.is_cluster() { format!(" by {:?}", shape.formation) } else { String::new() },
        if shape.has_om_groups() { " with OM groups" } else { "" },
        run.world.elapsed_ms() / 1000,
        history.ops.len(),
        run.unanswered.get(),
        run.faults.get(),
    );
    RunResult {
        violations: run.trace.violations(),
        tail: run.trace.tail(),
        summary,
        coding: run.cluster.log.coding.counts(),
        procedures: run.procedures.take(),
        digest: run.trace.digest() ^ network_digest,
    }
}

//! Breaks a cluster of real processes under S3 load and checks the answers that the clients got.
//!
//! ```text
//!   load: clients of two gateways --> history --> checker (the same as the simulator's)
//!         a bucket without versions, and one with them (`versions`)
//!         with several disks, objects that live long enough to be converted (`cold`)
//!   lifecycle rules, which remove only what they name (`lifecycle`)
//!   faults, one per round: kill, stop, drop packets one way, fill a disk, fail an fsync, kill all
//!         at once
//! ```
//!
//! Clients never retry. Clients must not notice that one datanode or one of several meta nodes is
//! away, or that one of several meta nodes has a failing or full disk: a request that then fails or
//! takes over 3 s fails the round. Other faults (a gateway away, a datanode's disk failing or full,
//! everything down) may fail requests, but nothing may be lost or wrong. Each round prints which
//! rule applied. A fault that could not be caused fails its round.
//!
//! Not here: the processes (`harness`), the rules (`checker`), the faults of one server with several
//! disks (`disks`).

mod cold;
mod disks;
mod lifecycle;
mod versions;
mod volumes;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use checker::{
    BODY_BYTES_MIN, Condition, KeyIndex, OpId, OpRequest, OpResponse, Recorder, RequestOptions,
};
use clap::Args;
use harness::{Cluster, Role, Stopwatch, Topology, wait_until_every};
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{RngCore, SeedableRng};
use s3_client::S3Client;
use tokio::runtime::Runtime;
use wire::version_id::VersionIdKey;
use xtask::workspace::{Profile, Workspace};

use crate::health::wait_healthy;

/// Maximum time of a request while one node is away.
const REQUEST_LIMIT: Duration = Duration::from_secs(3);
/// How long to wait for an fdatasync to fail as planned. A node gets load again only after SCM has
/// given it containers. With three datanodes, and many containers opened lately, the excluded
/// datanode waits a minute for that.
const SYNC_FAILURE_TIMEOUT: Duration = Duration::from_secs(150);
/// Time between two checks of a tracer's file.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A disk with less free space than this counts as full, because datanodes and logs write more at a
/// time.
const FULL_KIB: u64 = 1024;
/// Maximum number of attempts to fill a disk. A node that deletes data meanwhile frees space again.
const FILL_ATTEMPTS: usize = 5;
/// Maximum time until a node is ready after it was killed or stopped.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum time until every node takes part again.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of clients for each gateway. Each client uses all gateways.
const CLIENTS_PER_GATEWAY: usize = 4;
const KEYS: usize = 24;
const BUCKET: &str = checker::BUCKETS[0];
/// Small bodies fit one block and one write to the datanodes; large ones are streamed.
const SMALL_BYTES_MAX: u64 = 40_000;
const LARGE_BYTES_MAX: u64 = 9 << 20;
/// Size of the disk that is filled on a meta node.
const SMALL_META_DISK: &str = "size=1500m";
/// Size of the disk that is filled on a datanode. Overwritten data stays for the grace, so a
/// smaller disk would always be nearly full, which would be a second fault in each round.
const SMALL_DATANODE_DISK: &str = "size=6g";
/// The environment of every server.
const SETTINGS: [(&str, &str); 5] = [
    ("FERROZONE_S3__WITNESS", "true"),
    ("RUST_LOG", "info"),
    ("RUST_BACKTRACE", "1"),
    // Short, so that deletions happen under faults and the disk does not fill, but longer than any
    // request.
    ("FERROZONE_OM__DELETE_GRACE", "2m"),
    ("FERROZONE_OM__LIFECYCLE_DAY", lifecycle::DAY),
];

/// What `chaos` does.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Number of faults, one after another.
    #[arg(long, default_value_t = 200)]
    faults: u64,
    /// Seed of the faults. The same seed gives the same faults.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of nodes with OM and SCM.
    #[arg(long, default_value_t = 3)]
    metas: usize,
    /// Number of nodes with a datanode, three or more. With three, every key lies on all of them.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u64).range(3..=16))]
    datanodes: u64,
    /// Instead of a cluster, run one server on this many loop volumes, and break these.
    #[arg(long, conflicts_with_all = ["metas", "datanodes"])]
    #[arg(value_parser = clap::value_parser!(u64).range(4..=16))]
    disks: Option<u64>,
    /// With --disks: a request that takes more seconds fails its round.
    #[arg(long, default_value_t = 5, requires = "disks")]
    request_seconds: u64,
    /// Directory for the cluster. Its old content is deleted first, and the new one is kept.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Use this server binary instead of building one.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

/// Runs the test. Returns true if every round passed and the history is correct.
pub(crate) fn run(workspace: &Workspace, arguments: &Arguments) -> Result<bool> {
    let binary = workspace.given_or_built(arguments.binary.as_deref(), Profile::Release)?;
    let directory = arguments.dir.clone().unwrap_or_else(|| workspace.target("chaos"));
    if directory.exists() {
        std::fs::remove_dir_all(&directory).context("remove the last run")?;
    }

    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let (passed, failed) = match arguments.disks {
        Some(count) => {
            let count = usize::try_from(count)?;
            let limit = Duration::from_secs(arguments.request_seconds);
            let (server, load) = disks::ServerOnDisks::start(
                workspace, &runtime, &binary, &directory, count, limit,
            )?;
            println!("one server with {count} disks");
            let (passed, failed) = run_rounds(server, &load, &runtime, arguments)?;
            (passed, failed + u64::from(!disks::report_coding(&directory, arguments.faults)?))
        }
        None => {
            let (cluster, load) = ClusterTarget::start(&runtime, binary, &directory, arguments)?;
            run_rounds(cluster, &load, &runtime, arguments)?
        }
    };

    if failed == 0 && arguments.dir.is_none() {
        std::fs::remove_dir_all(&directory).context("remove the run's directory")?;
    }
    println!("{passed} passed, {failed} failed");
    Ok(failed == 0)
}

/// What the faults are done to.
trait Target {
    /// What is done in one round.
    type Fault: std::fmt::Debug;

    fn draw(&self, rng: &mut ChaosRng) -> Self::Fault;

    /// Returns whether every request must succeed during the fault.
    fn is_survivable(&self, fault: &Self::Fault) -> bool;

    /// Causes the fault, ends it, and waits until the next one can be survived.
    fn break_and_heal(
        &mut self,
        fault: &Self::Fault,
        rng: &mut ChaosRng,
        load: &ChaosLoad,
    ) -> Result<()>;
}

/// Runs the rounds and checks the history. Returns how many checks passed and how many failed.
fn run_rounds(
    mut target: impl Target,
    load: &ChaosLoad,
    runtime: &Runtime,
    arguments: &Arguments,
) -> Result<(u64, u64)> {
    let mut rules = lifecycle::LifecycleTest::begin(runtime, load.shared.gateways[0].1.clone())?;
    let mut rng = ChaosRng::new(arguments.seed);
    let limit = load.shared.request_limit.as_secs();

    let (mut passed, mut failed) = (0, 0);
    let mut strict = 0;
    let mut strict_since = 0;
    for round in 1..=arguments.faults {
        let fault = target.draw(&mut rng);
        let watch = Stopwatch::start();
        load.begin_round(runtime, round);
        let outcome = rules
            .write_versions(round)
            .and_then(|()| target.break_and_heal(&fault, &mut rng, load))
            .and_then(|()| rules.check_newest());

        let is_survivable = target.is_survivable(&fault);
        if !is_survivable {
            strict_since = round + 1;
        }
        let failures = load.end_round(strict_since);
        let judged = if is_survivable {
            strict += 1;
            &format!("each request within {limit} s")
        } else {
            "nothing lost or wrong"
        };

        let verdict = match (&outcome, failures.as_slice()) {
            (Ok(()), []) => {
                passed += 1;
                "ok".to_owned()
            }
            (Err(error), _) => {
                failed += 1;
                format!("FAILED: {error:#}")
            }
            (_, [first, ..]) => {
                failed += 1;
                format!("FAILED: {} requests, first: {first}", failures.len())
            }
        };
        println!(
            "round {round}: {fault:?}, {:.1} s, {judged}: {verdict}",
            watch.elapsed().as_secs_f64()
        );
        if outcome.is_err() {
            break;
        }
    }

    let (mut violations, operations, unanswered) = load.finish(runtime)?;
    violations.extend(rules.finish().err().map(|error| format!("{error:#}")));
    for what in violations.iter().take(20) {
        println!("violation: {what}");
    }
    let late = load.end_round(strict_since);
    for what in &late {
        println!("after the last round: {what}");
    }
    failed += (violations.len() + late.len()) as u64;
    passed += u64::from(violations.is_empty());
    println!(
        "{strict} rounds were judged by each request's outcome and {limit} s, all by the history"
    );
    println!(
        "{operations} operations, {unanswered} without an answer, {} violations",
        violations.len()
    );
    Ok((passed, failed))
}

/// A cluster of processes under test.
struct ClusterTarget {
    /// It is the first field, so that its processes end before their disks are unmounted.
    cluster: Cluster,
    _mounts: SmallDisks,
    binary: PathBuf,
}

impl ClusterTarget {
    /// Starts a new cluster, and its load.
    fn start(
        runtime: &Runtime,
        binary: PathBuf,
        directory: &Path,
        arguments: &Arguments,
    ) -> Result<(Self, ChaosLoad)> {
        let (metas, datanodes) = (arguments.metas, usize::try_from(arguments.datanodes)?);
        let topology = Topology { metas, datanodes, gateways: 2 };
        let cluster = Cluster::create(&binary, directory, topology, &SETTINGS)?;
        let mut target = Self { _mounts: SmallDisks::mount(&cluster)?, cluster, binary };
        target.cluster.start_all()?;
        println!("{metas} meta nodes, {datanodes} datanodes, {} gateways", topology.gateways);

        let cluster = &target.cluster;
        let connections = CLIENTS_PER_GATEWAY * topology.gateways + 1;
        let mut gateways = Vec::new();
        for name in cluster.names(Role::Gateway) {
            gateways.push((name.clone(), cluster.client(&name, connections)?));
        }
        let om = cluster.om(&cluster.transport()?)?;
        let id_key = runtime.block_on(versions::create_bucket(&om, &gateways[0].1))?;
        Ok((target, ChaosLoad::begin(runtime, gateways, id_key, REQUEST_LIMIT)?))
    }
}

impl Target for ClusterTarget {
    type Fault = Fault;

    fn draw(&self, rng: &mut ChaosRng) -> Fault {
        Fault::draw(rng, &self.cluster)
    }

    fn is_survivable(&self, fault: &Fault) -> bool {
        fault.is_survivable(self.cluster.names(Role::Meta).len())
    }

    fn break_and_heal(
        &mut self,
        fault: &Fault,
        rng: &mut ChaosRng,
        load: &ChaosLoad,
    ) -> Result<()> {
        break_and_heal(&mut self.cluster, &self.binary, fault, rng, load)
    }
}

/// What is done to the cluster in one round.
#[derive(Debug, Clone)]
enum Fault {
    Kill(String, Role),
    Stop(String, Role),
    /// Drops everything sent to the node's internal port. What the node sends still gets out.
    OneWay(String, Role),
    FullDisk(String, Role),
    /// Makes the n-th fdatasync of each of its threads fail, counted from its next start.
    SyncFails(String, Role, u32),
    KillAll,
}

impl Fault {
    fn draw(rng: &mut ChaosRng, cluster: &Cluster) -> Self {
        let nodes = cluster.nodes();
        let node = &nodes[rng.below(nodes.len() as u64) as usize];
        let (name, role) = (node.name.clone(), node.role);
        match rng.below(20) {
            0..8 => Self::Kill(name, role),
            8..13 => Self::Stop(name, role),
            13..16 if role != Role::Gateway => Self::OneWay(name, role),
            16 => {
                let (name, role) = SmallDisks::nodes(cluster)[rng.below(2) as usize].clone();
                Self::FullDisk(name, role)
            }
            // Low enough to fail soon, even if a pool of threads shares the work.
            17 if role != Role::Gateway => {
                Self::SyncFails(name, role, 20 + rng.below(200) as u32 / 4)
            }
            18 => Self::KillAll,
            _ => Self::Kill(name, role),
        }
    }

    /// Returns whether every request must succeed during the fault.
    fn is_survivable(&self, metas: usize) -> bool {
        match self {
            // Without its only voter the whole group is away.
            Self::Kill(_, Role::Meta) | Self::Stop(_, Role::Meta) | Self::OneWay(_, Role::Meta) => {
                metas > 1
            }
            Self::Kill(_, role) | Self::Stop(_, role) | Self::OneWay(_, role) => {
                *role != Role::Gateway
            }
            Self::SyncFails(_, Role::Meta, _) | Self::FullDisk(_, Role::Meta) => metas > 1,
            Self::SyncFails(..) | Self::FullDisk(..) | Self::KillAll => false,
        }
    }
}

fn break_and_heal(
    cluster: &mut Cluster,
    binary: &Path,
    fault: &Fault,
    rng: &mut ChaosRng,
    load: &ChaosLoad,
) -> Result<()> {
    let hold = Duration::from_millis(1500 + rng.below(6000));
    match fault {
        Fault::Kill(name, role) => {
            load.avoid(name, *role);
            cluster.kill(name);
            std::thread::sleep(hold);
            cluster.start(name)?;
            cluster.wait_ready(name, READY_TIMEOUT)?;
        }
        Fault::Stop(name, role) => {
            load.avoid(name, *role);
            cluster.signal(name, "STOP")?;
            std::thread::sleep(hold);
            cluster.signal(name, "CONT")?;
            cluster.wait_ready(name, READY_TIMEOUT)?;
        }
        Fault::OneWay(name, _) => {
            let rule = FirewallRule::put(cluster.internal_port(name)?)?;
            std::thread::sleep(hold);
            drop(rule);
        }
        Fault::FullDisk(name, _) => {
            let filler = cluster.data(name).join("filler");
            fill(&filler, || free_kib(&cluster.data(name)))
                .with_context(|| format!("fill the disk of {name}"))?;
            std::thread::sleep(hold);
            std::fs::remove_file(&filler).context("give the disk's room back")?;
            restart_if_down(cluster, name)?;
        }
        Fault::SyncFails(name, _, count) => {
            cluster.kill(name);
            let trace = cluster.log(name).with_extension("strace");
            std::fs::write(&trace, "").context("make the trace's file")?;
            let to = trace.display().to_string();
            let inject = format!("inject=fdatasync:error=EIO:when={count}");
            // With this filter other system calls keep their speed. A node that is slow in
            // everything is another fault.
            let wrapper = [
                "strace",
                "-f",
                "--seccomp-bpf",
                "-qq",
                "-o",
                &to,
                "-e",
                "trace=fdatasync",
                "-e",
                &inject,
            ];
            cluster.start_under(name, &wrapper)?;

            let failed = || has_failed(&trace);
            let seen = wait_until_every(
                POLL_INTERVAL,
                "an fdatasync that fails",
                SYNC_FAILURE_TIMEOUT,
                failed,
            );
            if seen.is_ok() {
                std::thread::sleep(hold);
            }

            // If strace ended alone, its child would go on, so end both.
            cluster.kill_traced(name);
            seen?;
            cluster.start(name)?;
            cluster.wait_ready(name, READY_TIMEOUT)?;
        }
        Fault::KillAll => {
            let names: Vec<String> = cluster.nodes().iter().map(|node| node.name.clone()).collect();
            for name in &names {
                cluster.kill(name);
            }
            for name in &names {
                cluster.start(name)?;
            }
            for name in &names {
                cluster.wait_ready(name, READY_TIMEOUT)?;
            }
        }
    }

    load.avoid_nobody();
    // The next fault must find a whole cluster, because surviving two faults at once is not
    // promised.
    wait_healthy(cluster, binary, HEALTHY_TIMEOUT)
}

/// Starts a node again if it has ended by itself, as it may when a disk fails.
fn restart_if_down(cluster: &mut Cluster, name: &str) -> Result<()> {
    if !cluster.is_running(name) {
        cluster.start(name)?;
    }
    cluster.wait_ready(name, READY_TIMEOUT)
}

/// Returns whether a tracer has made a call fail.
fn has_failed(trace: &Path) -> Result<Option<()>> {
    let text = std::fs::read(trace).context("read the trace")?;
    Ok(String::from_utf8_lossy(&text).contains("(INJECTED)").then_some(()))
}

/// Returns the free space on the disk of a directory.
fn free_kib(directory: &Path) -> Result<u64> {
    let mut command = Command::new("df");
    let outcome =
        command.args(["--output=avail", "-k"]).arg(directory).output().context("run df")?;
    let text = String::from_utf8_lossy(&outcome.stdout);
    let free_space = text.lines().nth(1).and_then(|line| line.trim().parse().ok());
    free_space.with_context(|| format!("df of {}: {text}", directory.display()))
}

/// Fills a disk by writing to `file`, until `free_space` says that the disk is full.
fn fill(file: &Path, free_space: impl Fn() -> Result<u64>) -> Result<()> {
    let mut left = 0;
    for _ in 0..FILL_ATTEMPTS {
        // This fails when the disk is full, as intended.
        Command::new("dd")
            .arg("if=/dev/zero")
            .arg(format!("of={}", file.display()))
            .args(["bs=1M", "oflag=append", "conv=notrunc", "status=none"])
            .status()
            .context("run dd")?;
        left = free_space()?;
        if left < FULL_KIB {
            return Ok(());
        }
    }
    bail!("{left} KiB are left")
}

/// A firewall rule that drops packets to a port as long as this value lives.
struct FirewallRule(u16);

impl FirewallRule {
    fn put(port: u16) -> Result<Self> {
        Self::rule("-A", port)?;
        Ok(Self(port))
    }

    fn rule(verb: &str, port: u16) -> Result<()> {
        let rule = ["INPUT", "-i", "lo", "-p", "tcp", "--dport", &port.to_string(), "-j", "DROP"]
            .map(str::to_owned);
        let status =
            Command::new("iptables").arg(verb).args(rule).status().context("run iptables")?;
        ensure!(status.success(), "iptables {verb}: {status}");
        Ok(())
    }
}

impl Drop for FirewallRule {
    fn drop(&mut self) {
        if let Err(error) = Self::rule("-D", self.0) {
            eprintln!("a firewall rule for port {} is left behind: {error:#}", self.0);
        }
    }
}

/// Small file systems in memory for the nodes whose disks are filled.
struct SmallDisks(Vec<PathBuf>);

impl SmallDisks {
    /// Returns the meta node and the datanode whose disks are filled.
    fn nodes(cluster: &Cluster) -> [(String, Role); 2] {
        [
            (cluster.names(Role::Meta).pop().unwrap_or_default(), Role::Meta),
            (cluster.names(Role::Datanode)[2].clone(), Role::Datanode),
        ]
    }

    fn mount(cluster: &Cluster) -> Result<Self> {
        let mut mounted = Self(Vec::new());
        for (name, role) in Self::nodes(cluster) {
            let data = cluster.data(&name);
            std::fs::create_dir_all(&data).context("make a mount point")?;
            let size = if role == Role::Datanode { SMALL_DATANODE_DISK } else { SMALL_META_DISK };
            let status = Command::new("mount")
                .args(["-t", "tmpfs", "-o", size, "tmpfs"])
                .arg(&data)
                .status()?;
            ensure!(status.success(), "mount {}: {status}", data.display());
            mounted.0.push(data);
        }
        Ok(mounted)
    }
}

impl Drop for SmallDisks {
    fn drop(&mut self) {
        for mount in &self.0 {
            if !Command::new("umount")
                .arg("-l")
                .arg(mount)
                .status()
                .is_ok_and(|status| status.success())
            {
                eprintln!("{} is left mounted", mount.display());
            }
        }
    }
}

// The load.

/// The running clients.
struct ChaosLoad {
    shared: Arc<LoadState>,
    clients: Mutex<Vec<tokio::task::JoinHandle<()>>>,
}

/// A request that failed or took too long.
struct FailedRequest {
    /// The round in which it was sent.
    sent_in_round: u64,
    what: String,
}

struct LoadState {
    recorder: Recorder,
    gateways: Vec<(String, S3Client)>,
    /// The gateway that a fault has taken away, if any.
    avoided: Mutex<Option<String>>,
    /// Requests that failed or took too long since the round began.
    failures: Mutex<Vec<FailedRequest>>,
    /// Number of rounds begun.
    round: AtomicU64,
    is_over: AtomicBool,
    unanswered: AtomicU64,
    /// A request that takes longer counts as failed.
    request_limit: Duration,
}

impl ChaosLoad {
    /// Starts the clients. The bucket with versions must exist.
    fn begin(
        runtime: &Runtime,
        gateways: Vec<(String, S3Client)>,
        id_key: VersionIdKey,
        request_limit: Duration,
    ) -> Result<Self> {
        runtime.block_on(gateways[0].1.create_bucket(BUCKET, None)).context("create the bucket")?;
        let recorder = Recorder::default();
        recorder.set_id_key(versions::BUCKET, id_key);

        let shared = Arc::new(LoadState {
            recorder,
            gateways,
            avoided: Mutex::default(),
            failures: Mutex::default(),
            round: AtomicU64::new(0),
            is_over: AtomicBool::new(false),
            unanswered: AtomicU64::new(0),
            request_limit,
        });

        let clients = (0..CLIENTS_PER_GATEWAY * shared.gateways.len())
            .map(|number| runtime.spawn(client(shared.clone(), number as u64)))
            .collect();
        Ok(Self { shared, clients: Mutex::new(clients) })
    }

    /// Starts one more client, whose objects live long.
    fn add_cold_client(&self, runtime: &Runtime) {
        lock(&self.clients).push(runtime.spawn(cold::client(self.shared.clone())));
    }

    fn avoid(&self, name: &str, role: Role) {
        if role == Role::Gateway {
            *lock(&self.shared.avoided) = Some(name.to_owned());
        }
    }

    fn avoid_nobody(&self) {
        *lock(&self.shared.avoided) = None;
    }

    /// Begins a round while no fault is active. Every third one suspends the versioning of the
    /// bucket that has it.
    fn begin_round(&self, runtime: &Runtime, round: u64) {
        self.shared.round.store(round, Ordering::Release);
        let set =
            self.shared.gateways[0].1.set_versioning(versions::BUCKET, !round.is_multiple_of(3));
        if let Err(error) = runtime.block_on(set) {
            let what = format!("the bucket's versioning cannot be set: {error}");
            lock(&self.shared.failures).push(FailedRequest { sent_in_round: round, what });
        }
    }

    /// Returns the requests that failed although they were sent in round `strict_since` or later,
    /// after the last fault that may fail requests. A request that such a fault breaks may end a
    /// round later.
    fn end_round(&self, strict_since: u64) -> Vec<String> {
        let failures = std::mem::take(&mut *lock(&self.shared.failures));
        let counts = failures.into_iter().filter(|failure| failure.sent_in_round >= strict_since);
        counts.map(|failure| failure.what).collect()
    }

    /// Stops the load, reads everything once more, and checks the history.
    fn finish(&self, runtime: &Runtime) -> Result<(Vec<String>, usize, u64)> {
        self.shared.is_over.store(true, Ordering::Release);
        runtime.block_on(async {
            let clients = std::mem::take(&mut *lock(&self.clients));
            for client in clients {
                client.await.context("a client's task")?;
            }
            // No fault is active now, so none of these may fail.
            self.shared.round.store(u64::MAX, Ordering::Release);
            for key in (0..KEYS).chain(cold::KEYS) {
                perform(&self.shared, key % self.shared.gateways.len(), OpRequest::Get { key })
                    .await;
            }
            perform(&self.shared, 0, OpRequest::List).await;
            versions::read_all(&self.shared).await;
            anyhow::Ok(())
        })?;

        let history = self.shared.recorder.history.lock();
        let mut violations = self.shared.recorder.take_violations();
        violations.extend(checker::check(&history));
        Ok((violations, history.ops.len(), self.shared.unanswered.load(Ordering::Relaxed)))
    }
}

async fn client(shared: Arc<LoadState>, number: u64) {
    let mut rng = ChaosRng::new(number + 1);
    let mut seen: Vec<Option<OpId>> = vec![None; KEYS];
    let mut known = versions::SeenVersions::default();
    while !shared.is_over.load(Ordering::Acquire) {
        tokio::time::sleep(Duration::from_millis(rng.below(40))).await;
        let count = shared.gateways.len() as u64;
        let at = (0..count)
            .map(|_| rng.below(count) as usize)
            .find(|at| lock(&shared.avoided).as_ref() != Some(&shared.gateways[*at].0));
        let Some(at) = at else { continue };

        let request = if rng.below(3) == 0 {
            known.draw_request(&mut rng)
        } else {
            draw_request(&mut rng, &seen)
        };
        let response = perform(&shared, at, request.clone()).await;
        known.learn(&request, &response);
        match (&request, &response) {
            (OpRequest::Put { key, .. }, OpResponse::Written { content, .. })
            | (OpRequest::Get { key }, OpResponse::Found { content, .. }) => {
                seen[*key] = Some(*content)
            }
            _ => {}
        }
    }
}

fn draw_request(rng: &mut ChaosRng, seen: &[Option<OpId>]) -> OpRequest {
    let key = rng.below(KEYS as u64) as KeyIndex;
    match rng.below(100) {
        0..45 => OpRequest::Get { key },
        45..55 => OpRequest::Delete { key },
        55..60 => OpRequest::List,
        roll => {
            let condition = match (rng.below(10), seen[key]) {
                (0, _) => Condition::IfAbsent,
                (1, Some(op)) => Condition::IfMatch(op),
                _ => Condition::None,
            };
            let bytes = if roll == 99 {
                BODY_BYTES_MIN + rng.below(LARGE_BYTES_MAX)
            } else {
                draw_small(rng)
            };
            OpRequest::Put { key, condition, bytes, by_upload: false }
        }
    }
}

fn draw_small(rng: &mut ChaosRng) -> u64 {
    BODY_BYTES_MIN + rng.below(SMALL_BYTES_MAX)
}

/// Sends a request to a gateway. Records the answer and whether it came in time.
async fn perform(shared: &LoadState, at: usize, request: OpRequest) -> OpResponse {
    let sent_in_round = shared.round.load(Ordering::Acquire);
    let failure = |what| lock(&shared.failures).push(FailedRequest { sent_in_round, what });
    let watch = Stopwatch::start();
    let (name, gateway) = &shared.gateways[at];

    let outcome =
        shared.recorder.perform(gateway, request.clone(), RequestOptions::default()).await;

    let took = watch.elapsed();
    let is_avoided = lock(&shared.avoided).as_ref() == Some(name);
    let response = outcome.unwrap_or_else(|error| {
        if !is_avoided {
            failure(format!("{request:?} of {name} after {took:?}: {error}"));
        }
        OpResponse::Unknown
    });
    if took > shared.request_limit && !is_avoided {
        failure(format!("{request:?} of {name} took {took:?}"));
    }

    if response == OpResponse::Unknown {
        shared.unanswered.fetch_add(1, Ordering::Relaxed);
    }
    response
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().expect("no client panics while it holds this")
}

/// Random numbers from a seed, so that the same seed gives the same faults.
struct ChaosRng(SplitMix64);

impl ChaosRng {
    fn new(seed: u64) -> Self {
        Self(SplitMix64::from_rng(&mut SplitMix64::seed_from_u64(seed)))
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.0.next_u64() % bound
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_meta_node_of_several_is_missed_by_nobody() {
        let name = || "n".to_owned();
        for (fault, of_three, of_one) in [
            (Fault::Kill(name(), Role::Meta), true, false),
            (Fault::SyncFails(name(), Role::Meta, 20), true, false),
            (Fault::FullDisk(name(), Role::Meta), true, false),
            (Fault::SyncFails(name(), Role::Datanode, 20), false, false),
            (Fault::FullDisk(name(), Role::Datanode), false, false),
            (Fault::Stop(name(), Role::Datanode), true, true),
            (Fault::Kill(name(), Role::Gateway), false, false),
            (Fault::KillAll, false, false),
        ] {
            assert_eq!(
                (fault.is_survivable(3), fault.is_survivable(1)),
                (of_three, of_one),
                "{fault:?}"
            );
        }
    }

    #[test]
    fn fault_that_did_not_come_about_is_seen() {
        let dir = std::env::temp_dir().join(format!("ferrozone-chaos-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let trace = dir.join("trace");
        let line = "7 fdatasync(5) = -1 EIO (Input/output error)";
        std::fs::write(&trace, format!("{line}\n")).unwrap();
        assert_eq!(has_failed(&trace).unwrap(), None);
        std::fs::write(&trace, format!("{line} (INJECTED)\n")).unwrap();
        assert_eq!(has_failed(&trace).unwrap(), Some(()));

        assert!(free_kib(&dir).unwrap() > 0);
        let nowhere = dir.join("none/filler");
        assert!(
            fill(&nowhere, || Ok(FULL_KIB)).unwrap_err().to_string().contains("1024 KiB are left")
        );
        fill(&nowhere, || Ok(0)).unwrap();
        std::fs::remove_dir_all(&dir).unwrap();
    }
}

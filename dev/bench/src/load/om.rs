//! Measures how many keys per second a replicated OM commits, and what a commit costs each replica.
//!
//! A gateway makes the bucket, and three datanodes let SCM open containers. After that only the
//! voters of OM work (see `om_load`). SCM and a datanode run in each of their processes and are
//! counted with OM, but do next to nothing.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use harness::{Cluster, Program, Role, Topology};
use wire::storage::block::Replication;
use xtask::workspace::{Profile, Workspace};

use super::cost::{ResourceUsage, cpu_ms};
use super::om_load::{LoadResult, OmLoad, StopCondition};
use super::volume::Volume;
use super::{CommonArguments, print_heading, row, runtime, shown};

/// The aim in commits per second, for three voters on two cores.
const RATE_AIM: f64 = 8000.0;
/// Size of the volume: three logs and three states with a few million keys.
const VOLUME_BYTES: u64 = 16 << 30;
/// How long to run before measuring. Connections, caches and trees are warm after this.
const WARM_UP: Duration = Duration::from_secs(5);

/// What `bench-om` measures.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Number of nodes with OM and SCM.
    #[arg(long, default_value_t = 3)]
    voters: usize,
    /// Number of clients. Each has one commit at a time.
    #[arg(long, default_value_t = 256)]
    clients: usize,
    /// Seconds to measure, after a warm-up of five seconds.
    #[arg(long, default_value_t = 30)]
    seconds: u64,
    /// Record a profile of the leader in this file (`perf report -i FILE`).
    #[arg(long, value_name = "FILE")]
    profile: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) common: CommonArguments,
}

/// Runs the benchmark. Returns true if the aim is met, or if there is none for these arguments.
pub(crate) fn run(workspace: &Workspace, arguments: &Arguments) -> Result<bool> {
    ensure!(arguments.clients > 0 && arguments.seconds > 0, "no clients or no time, no rate");
    let binary = workspace.given_or_built(arguments.common.binary.as_deref(), Profile::Dist)?;
    let base = arguments.common.dir.clone().unwrap_or_else(|| workspace.target("bench-om"));
    let volume = Volume::create(&base, VOLUME_BYTES)?;

    let datanodes = 3_usize.saturating_sub(arguments.voters);
    let topology = Topology { metas: arguments.voters, datanodes, gateways: 1 };
    let program = Program::new(&binary, &[("FERROZONE_LOG", "warn")]);
    let mut cluster = Cluster::create(program, volume.path().join("cluster"), topology)?;
    cluster.start_all()?;

    let runtime = runtime()?;
    let mut load =
        runtime.block_on(OmLoad::open(&cluster, arguments.clients, Replication::Three))?;
    runtime.block_on(load.run(StopCondition::Elapsed(WARM_UP)))?;

    let leader = runtime.block_on(load.leader(&cluster))?;
    let before = Counters::read(&cluster)?;
    let profiler = profile(&cluster, &leader, arguments)?;
    let outcome = runtime
        .block_on(load.run(StopCondition::Elapsed(Duration::from_secs(arguments.seconds))))?;
    let after = Counters::read(&cluster)?;
    if let Some(mut profiler) = profiler {
        profiler.wait().context("wait for perf")?;
    }

    let led = runtime.block_on(load.leader(&cluster))?;
    ensure!(
        led == leader,
        "{leader} led at the beginning and {led} at the end: a run with an election is none"
    );

    print_heading(workspace, &binary, "Commits of a replicated OM", &volume)?;
    println!("- keys of one block each, ids from real loans; no datanode is written to");
    print(arguments, &outcome, &after.since(&before), &leader);

    let aimed = arguments.voters == 3 && arguments.clients == 256;
    let met = outcome.rate() >= RATE_AIM;
    if aimed {
        let verdict = if met { "met" } else { "missed" };
        println!("\naim: at least {RATE_AIM:.0} commits/s: {verdict}");
    }
    Ok(met || !aimed)
}

/// What every meta node and the load itself have used so far.
struct Counters {
    nodes: Vec<(String, ResourceUsage)>,
    client_cpu_ms: f64,
}

impl Counters {
    fn read(cluster: &Cluster) -> Result<Self> {
        let metas = cluster.nodes().iter().filter(|node| node.role == Role::Meta);
        let nodes = metas
            .map(|node| Ok((node.name.clone(), ResourceUsage::by_meta(cluster, &node.name)?)))
            .collect::<Result<_>>()?;
        Ok(Self { nodes, client_cpu_ms: cpu_ms("self")? })
    }

    fn since(&self, earlier: &Self) -> Self {
        let pairs = self.nodes.iter().zip(&earlier.nodes);
        Self {
            nodes: pairs.map(|((name, now), (_, then))| (name.clone(), now.since(*then))).collect(),
            client_cpu_ms: self.client_cpu_ms - earlier.client_cpu_ms,
        }
    }
}

fn print(arguments: &Arguments, outcome: &LoadResult, usage: &Counters, leader: &str) {
    let each = |value: f64| value / outcome.commits as f64;
    println!();
    println!(
        "{}",
        row(["voters", "clients", "commits/s", "p50 / p99 / max ms", "client CPU ms/commit"])
            + "\n"
            + &row(["---:"; 5])
    );
    println!(
        "{}",
        row([
            arguments.voters.to_string(),
            arguments.clients.to_string(),
            shown(outcome.rate()),
            format!(
                "{:.2} / {:.2} / {:.2}",
                outcome.quantile(0.5),
                outcome.quantile(0.99),
                outcome.quantile(1.0)
            ),
            shown(each(usage.client_cpu_ms)),
        ])
    );

    println!();
    let head = [
        "replica",
        "CPU ms/commit",
        "cores",
        "log B/commit",
        "written B/commit",
        "entries per fdatasync",
        "fdatasyncs/s",
    ];
    println!("{}\n{}", row(head), row(["---", "---:", "---:", "---:", "---:", "---:", "---:"]));

    let seconds = outcome.elapsed.as_secs_f64();
    for (name, usage) in &usage.nodes {
        let role = if name == leader { "leader" } else { "follower" };
        println!(
            "{}",
            row([
                role.to_owned(),
                shown(each(usage.cpu_ms)),
                format!("{:.2}", usage.cpu_ms / 1e3 / seconds),
                shown(each(usage.log_bytes)),
                shown(each(usage.written_bytes)),
                shown(usage.log_entries / usage.log_syncs),
                shown(usage.log_syncs / seconds),
            ])
        );
    }
}

/// Runs `perf record` on the leader for the time that is measured, but at most 10 s.
fn profile(cluster: &Cluster, leader: &str, arguments: &Arguments) -> Result<Option<Child>> {
    let Some(file) = &arguments.profile else { return Ok(None) };
    let pid = cluster.pid(leader)?.to_string();
    let mut command = Command::new("perf");
    command.args(["record", "-q", "-F", "499", "--call-graph", "dwarf,16384", "-o"]).arg(file);
    command.args(["-p", &pid, "--", "sleep", &arguments.seconds.min(10).to_string()]);
    Ok(Some(command.stdout(Stdio::null()).spawn().context("start perf")?))
}

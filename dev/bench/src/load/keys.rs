//! Measures how one voter of OM changes with millions of keys: its rate, memory, files, listings
//! and restarts.
//!
//! One client process commits keys through the real server, as in `bench-om`. Each step prints a
//! row. After some steps the node is killed with SIGKILL right after its last commit and started
//! again; the time to the first answer counts from the start of the process. SCM and an idle
//! datanode run in the same process and are counted with OM.

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use harness::{Cluster, Program, Role, Stopwatch, Topology, resident_bytes, wait_until};
use wire::storage::block::Replication;
use xtask::workspace::{Profile, Workspace};

use super::cost::{ResourceUsage, file_bytes};
use super::om_load::{LoadResult, OmLoad, StopCondition};
use super::volume::Volume;
use super::{CommonArguments, mib, print_heading, row, runtime, shown};

/// The aim: a restart serves within this time, with any number of keys.
const RESTART_LIMIT: Duration = Duration::from_secs(5);
/// A restart that takes longer than this has failed.
const RESTART_TIMEOUT: Duration = Duration::from_secs(600);
/// Number of pages listed after each step, from places spread over the bucket.
const PAGES: u64 = 100;

/// What `bench-keys` measures.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Number of keys at the end.
    #[arg(long, default_value_t = 20_000_000)]
    keys: u64,
    /// Print a row after this many keys.
    #[arg(long, default_value_t = 1_000_000)]
    step: u64,
    /// Kill and restart the node at these numbers of keys, and always at the end.
    #[arg(long, value_delimiter = ',', default_value = "1000000,5000000,10000000")]
    restart_at: Vec<u64>,
    /// Number of clients. Each has one commit at a time.
    #[arg(long, default_value_t = 256)]
    clients: usize,
    /// Size of the sparse volume. A key takes about 1 KiB while trees are rewritten.
    #[arg(long, default_value_t = 28)]
    volume_gib: u64,
    #[command(flatten)]
    pub(crate) common: CommonArguments,
}

/// Runs the benchmark. Returns true if every restart was within its limit.
pub(crate) fn run(workspace: &Workspace, arguments: &Arguments) -> Result<bool> {
    ensure!(arguments.clients > 0 && arguments.step > 0, "no clients or no step");
    let binary = workspace.given_or_built(arguments.common.binary.as_deref(), Profile::Dist)?;
    let base = arguments.common.dir.clone().unwrap_or_else(|| workspace.target("bench-keys"));
    let volume = Volume::create(&base, arguments.volume_gib << 30)?;

    let topology = Topology { metas: 1, datanodes: 0, gateways: 1 };
    let program = Program::new(&binary, &[("FERROZONE_LOG", "warn")]);
    let mut cluster = Cluster::create(program, volume.path().join("cluster"), topology)?;
    cluster.start_all()?;

    let meta = cluster.names(Role::Meta)[0].clone();
    let runtime = runtime()?;
    let mut load = runtime.block_on(OmLoad::open(&cluster, arguments.clients, Replication::One))?;

    print_heading(workspace, &binary, "One voter of OM and millions of keys", &volume)?;
    println!(
        "- {} clients, keys of one block each in scattered order; no datanode is written to\n",
        arguments.clients
    );
    let head = [
        "keys",
        "commits/s",
        "p50 / p99 / max ms",
        "CPU ms/commit",
        "written B/commit",
        "resident MiB",
        "state MiB",
        "log MiB",
        "1,000 listed, p50 / max ms",
        "serving after SIGKILL, s",
    ];
    println!("{}\n{}", row(head), row(["---:"; 10]));

    let mut is_within = true;
    let mut keys = 0;
    while keys < arguments.keys {
        keys = (keys + arguments.step).min(arguments.keys);
        let before = ResourceUsage::by_meta(&cluster, &meta)?;
        let outcome = runtime.block_on(load.run(StopCondition::Keys(keys)))?;
        let usage = ResourceUsage::by_meta(&cluster, &meta)?.since(before);
        let figures = ReplicaSizes::read(&cluster, &meta)?;
        let pages = runtime.block_on(load.pages(PAGES))?;

        let restart = if keys == arguments.keys || arguments.restart_at.contains(&keys) {
            let took = restart(&mut cluster, &meta, &runtime, &mut load)?;
            is_within &= took <= RESTART_LIMIT;
            format!("{:.2}", took.as_secs_f64())
        } else {
            String::new()
        };
        println!("{}", figures.row(keys, &outcome, &usage, &pages, restart));
    }

    println!(
        "\naim: a restart serves within {} s: {}",
        RESTART_LIMIT.as_secs(),
        verdict(is_within)
    );
    Ok(is_within)
}

fn verdict(is_met: bool) -> &'static str {
    if is_met { "met" } else { "missed" }
}

/// The sizes of a replica.
struct ReplicaSizes {
    resident_bytes: u64,
    state_bytes: u64,
    log_bytes: u64,
}

impl ReplicaSizes {
    fn read(cluster: &Cluster, meta: &str) -> Result<Self> {
        let directory = cluster.data(meta).join("om");
        Ok(Self {
            resident_bytes: resident_bytes(cluster.pid(meta)?)?,
            state_bytes: file_bytes(&directory, &["state."])?,
            log_bytes: file_bytes(&directory, &["log.", "spare."])?,
        })
    }

    fn row(
        &self,
        keys: u64,
        outcome: &LoadResult,
        usage: &ResourceUsage,
        pages: &[f64],
        restart: String,
    ) -> String {
        let commits = outcome.commits as f64;
        let (median, slowest) = (pages[pages.len() / 2], pages[pages.len() - 1]);
        row([
            keys.to_string(),
            shown(outcome.rate()),
            format!(
                "{:.2} / {:.2} / {:.0}",
                outcome.quantile(0.5),
                outcome.quantile(0.99),
                outcome.quantile(1.0)
            ),
            shown(usage.cpu_ms / commits),
            shown(usage.written_bytes / commits),
            shown(mib(self.resident_bytes)),
            shown(mib(self.state_bytes)),
            shown(mib(self.log_bytes)),
            format!("{median:.2} / {slowest:.2}"),
            restart,
        ])
    }
}

/// Kills the node with SIGKILL, and measures the time from a new start until a look-up of the last
/// key is answered.
fn restart(
    cluster: &mut Cluster,
    meta: &str,
    runtime: &tokio::runtime::Runtime,
    load: &mut OmLoad,
) -> Result<Duration> {
    cluster.kill(meta);
    let watch = Stopwatch::start();
    cluster.start(meta)?;

    let internal = cluster.node(meta)?.internal.clone();
    wait_until("the last key after the restart", RESTART_TIMEOUT, || {
        ensure!(
            cluster.is_running(meta),
            "{meta} ended; its log is {}",
            cluster.log(meta).display()
        );
        Ok(runtime.block_on(load.finds_last_key(&internal))?.then_some(()))
    })?;
    Ok(watch.elapsed())
}

//! Measures PUT and GET of small and large objects through two gateways and three meta nodes,
//! each of which has a datanode.
//!
//! The load comes from `ferrozone bench`, whose connections use the gateways in turn. Every byte of
//! an object is written to three datanodes, and all of them share the machine's cores and disk
//! here.

use std::collections::BTreeMap;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::Args;
use harness::{Cluster, Program, Role, Topology, resident_bytes};
use serde::Deserialize;
use xtask::workspace::{Profile, Workspace};

use super::volume::Volume;
use super::{CommonArguments, mib, print_heading, row, shown};

/// Size of the volume: three replicas of the space below and of data that waits for deletion, logs,
/// and metadata.
const VOLUME_BYTES: u64 = 24 << 30;
/// Maximum size of the distinct objects of a cell. Beyond it, keys are overwritten.
const SPACE: &str = "1GiB";

/// What `bench-cluster` measures.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Object sizes, each with the numbers of connections to measure:
    /// `SIZE:CONNECTIONS[+CONNECTIONS]`.
    #[arg(long, value_delimiter = ',', default_value = "4KiB:1+64,64MiB:1+8")]
    cells: Vec<String>,
    /// Duration of a cell.
    #[arg(long, default_value = "10s")]
    duration: String,
    #[arg(long, default_value_t = 2)]
    gateways: usize,
    /// Number of further nodes that only store blocks.
    #[arg(long, default_value_t = 0)]
    datanodes: usize,
    /// Number of nodes with OM, SCM and a datanode.
    #[arg(long, default_value_t = 3)]
    metas: usize,
    #[command(flatten)]
    pub(crate) common: CommonArguments,
}

/// The output of `ferrozone bench --json`.
#[derive(Deserialize)]
struct Report {
    cells: Vec<Cell>,
}

#[derive(Deserialize)]
struct Cell {
    operation: String,
    connections: usize,
    failures: u64,
    operations_per_s: f64,
    mib_per_s: f64,
    latency_ms: Latency,
    server_cpu_ms_per_operation: Option<f64>,
    server_cpu_ms_per_operation_by_name: BTreeMap<String, f64>,
    client_cpu_ms_per_operation: Option<f64>,
}

#[derive(Deserialize)]
struct Latency {
    p50: f64,
    p99: f64,
}

/// Runs the benchmark. Returns true if no operation failed.
pub(crate) fn run(workspace: &Workspace, arguments: &Arguments) -> Result<bool> {
    let binary = workspace.given_or_built(arguments.common.binary.as_deref(), Profile::Dist)?;
    let base = arguments.common.dir.clone().unwrap_or_else(|| workspace.target("bench-cluster"));
    let volume = Volume::create(&base, VOLUME_BYTES)?;

    let Arguments { metas, datanodes, gateways, .. } = *arguments;
    // Overwritten objects free their space during the run.
    let settings = [
        ("FERROZONE_LOG", "warn"),
        ("FERROZONE_OM__DELETE_GRACE", "1s"),
        ("FERROZONE_OM__DELETION_INTERVAL", "1s"),
    ];
    let topology = Topology { metas, datanodes, gateways };
    let mut cluster =
        Cluster::create(Program::new(&binary, &settings), volume.path().join("cluster"), topology)?;
    cluster.start_all()?;

    print_heading(workspace, &binary, "A cluster on one machine", &volume)?;
    println!(
        "- {metas} meta nodes with a datanode, {datanodes} further datanodes, {gateways} gateways, \
         a process each, with TLS between them; three replicas, fdatasynced on each before the \
         answer; requests and payloads signed; {} a cell\n",
        arguments.duration
    );

    let head = [
        "operation",
        "size",
        "conns",
        "ops/s",
        "MiB/s",
        "p50 / p99 ms",
        "CPU ms/op",
        "gateways",
        "datanodes",
        "meta nodes",
        "client",
    ];
    let rule = ["---"].into_iter().chain(["---:"; 10]);
    println!("{}\n{}", row(head), row(rule));

    let mut is_success = true;
    for cells in &arguments.cells {
        let (size, connections) = cells.split_once(':').context("a cell is SIZE:CONNECTIONS")?;
        let report =
            bench(&binary, &cluster, size, &connections.replace('+', ","), &arguments.duration)?;
        for cell in &report.cells {
            println!("{}", cell.row(size));
            is_success &= cell.failures == 0;
        }
    }

    print_memory(&cluster)?;
    Ok(is_success)
}

fn bench(
    binary: &std::path::Path,
    cluster: &Cluster,
    size: &str,
    connections: &str,
    duration: &str,
) -> Result<Report> {
    let endpoints: Vec<String> =
        cluster.names(Role::Gateway).iter().map(|name| cluster.s3(name)).collect::<Result<_>>()?;
    let pids: Vec<String> = cluster
        .nodes()
        .iter()
        .map(|node| Ok(format!("{}={}", name_of(node.role), cluster.pid(&node.name)?)))
        .collect::<Result<_>>()?;
    let (access_key, secret_key) = cluster.access_key()?;

    let mut command = Command::new(binary);
    command
        .args(["bench", "put", "get", "--json", "--space", SPACE])
        .args(["--sizes", size, "--connections", connections, "--duration", duration])
        .args(["--endpoint", &endpoints.join(","), "--server-pid", &pids.join(",")])
        .env("AWS_ACCESS_KEY_ID", access_key)
        .env("AWS_SECRET_ACCESS_KEY", secret_key)
        .stderr(std::process::Stdio::inherit());

    let outcome = command.output().context("run ferrozone bench")?;
    // Exit code 1 means that some operations failed, which the cells show.
    ensure!(matches!(outcome.status.code(), Some(0 | 1)), "ferrozone bench: {}", outcome.status);
    serde_json::from_slice(&outcome.stdout).context("read what ferrozone bench says")
}

fn name_of(role: Role) -> &'static str {
    match role {
        Role::Meta => "meta",
        Role::Datanode => "datanode",
        Role::Gateway => "gateway",
    }
}

impl Cell {
    fn row(&self, size: &str) -> String {
        let cpu = |time: Option<f64>| time.map_or_else(|| "-".to_owned(), shown);
        let of = |role| cpu(self.server_cpu_ms_per_operation_by_name.get(name_of(role)).copied());
        let failed =
            if self.failures > 0 { format!(" ({} FAILED)", self.failures) } else { String::new() };
        row([
            self.operation.to_uppercase() + &failed,
            size.to_owned(),
            self.connections.to_string(),
            shown(self.operations_per_s),
            shown(self.mib_per_s),
            format!("{:.2} / {:.2}", self.latency_ms.p50, self.latency_ms.p99),
            cpu(self.server_cpu_ms_per_operation),
            of(Role::Gateway),
            of(Role::Datanode),
            of(Role::Meta),
            cpu(self.client_cpu_ms_per_operation),
        ])
    }
}

fn print_memory(cluster: &Cluster) -> Result<()> {
    let mut most: BTreeMap<&str, u64> = BTreeMap::new();
    for node in cluster.nodes() {
        let pid = cluster.pid(&node.name)?;
        let highest = most.entry(name_of(node.role)).or_default();
        *highest = resident_bytes(pid)?.max(*highest);
    }
    let shown: Vec<String> =
        most.iter().map(|(name, bytes)| format!("{name} {:.0} MiB", mib(*bytes))).collect();
    println!("\nResident at the end, the largest process of each: {}.", shown.join(", "));
    Ok(())
}

//! Measures how long writes stop when a leader is killed.
//!
//! A client writes one small object after another through a gateway, each with its own deadline. In
//! every round OM's leader is killed with SIGKILL. The result is the time from the kill to the next
//! acknowledged write.
//!
//! Not here: other faults of a cluster (`chaos`).

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use clap::Args;
use harness::{Cluster, Role, Stopwatch, Topology, wait_until};
use s3_client::{Payload, S3Client};
use serde_json::Value;
use xtask::workspace::{Profile, Workspace};

/// Maximum median of the time until writes go on.
const MEDIAN_LIMIT: Duration = Duration::from_secs(3);
/// Maximum time until a killed node is ready again.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const BUCKET: &str = "failover";

/// What `failover` measures.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Number of times that the leader is killed.
    #[arg(long, default_value_t = 20)]
    rounds: u32,
    /// Use this server binary instead of building one.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

/// Runs the test. Returns true if the median is within the limit.
pub(crate) fn run(workspace: &Workspace, arguments: &Arguments) -> Result<bool> {
    ensure!(arguments.rounds > 0, "no rounds, no median");
    let binary = workspace.given_or_built(arguments.binary.as_deref(), Profile::Release)?;
    let directory = workspace.target("failover");
    if directory.exists() {
        std::fs::remove_dir_all(&directory).context("remove the last run")?;
    }

    let topology = Topology { metas: 3, datanodes: 3, gateways: 1 };
    let mut cluster = Cluster::create(&binary, &directory, topology, &[("RUST_LOG", "info")])?;
    cluster.start_all()?;

    let runtime = tokio::runtime::Runtime::new().context("start tokio")?;
    let gateway = cluster.names(Role::Gateway)[0].clone();
    let client = cluster.client(&gateway, 1)?;
    runtime.block_on(client.create_bucket(BUCKET, None)).context("create the bucket")?;
    runtime.block_on(write(&client)).context("the first write")?;

    let mut figures = Vec::new();
    for round in 1..=arguments.rounds {
        let leader = leader(&binary, &cluster, &gateway)?;
        cluster.kill(&leader);
        let watch = Stopwatch::start();
        let mut attempts = 0;
        wait_until("a write after the leader's end", Duration::from_secs(60), || {
            attempts += 1;
            Ok(runtime.block_on(write(&client)).ok())
        })?;

        let took = watch.elapsed();
        println!(
            "round {round}: {leader} killed, writes again after {:.2} s, {attempts} requests",
            took.as_secs_f64()
        );
        figures.push(took);

        cluster.start(&leader)?;
        cluster.wait_ready(&leader, READY_TIMEOUT)?;
    }

    figures.sort();
    let median = figures[figures.len() / 2];
    let worst = figures[figures.len() - 1];
    println!(
        "median {:.2} s (limit {} s), worst {:.2} s of {} rounds",
        median.as_secs_f64(),
        MEDIAN_LIMIT.as_secs(),
        worst.as_secs_f64(),
        figures.len()
    );

    drop(cluster);
    std::fs::remove_dir_all(&directory).context("remove the run's directory")?;
    Ok(median <= MEDIAN_LIMIT)
}

async fn write(client: &S3Client) -> Result<(), s3_client::Error> {
    let payload = Payload::from(Bytes::from_static(b"failover"));
    client.put_object(BUCKET, "key", payload).await.map(drop)
}

/// Returns the node that leads OM, according to `ferrozone admin`.
fn leader(binary: &std::path::Path, cluster: &Cluster, gateway: &str) -> Result<String> {
    wait_until("a leader of OM", Duration::from_secs(30), || {
        let mut command = std::process::Command::new(binary);
        cluster.admin(&mut command, gateway, &["--json", "om", "members"]);
        let outcome = command.output().context("run ferrozone admin")?;
        if !outcome.status.success() {
            return Ok(None);
        }

        let shown: Value =
            serde_json::from_slice(&outcome.stdout).context("read ferrozone admin")?;
        let Some(members) = shown.get("members").and_then(Value::as_array) else {
            bail!("ferrozone admin om members has none: {shown}");
        };
        let leads = members.iter().find(|member| member["is_leader"] == true);
        Ok(leads.and_then(|member| member.pointer("/member/node")?.as_str().map(str::to_owned)))
    })
}

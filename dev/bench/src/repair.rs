//! Measures how long it takes after the loss of a datanode until all its data is on three datanodes
//! again.
//!
//! ```text
//!   load through a gateway -> the fullest datanode gets SIGKILL -> declared dead
//!     -> its containers are sealed and copied -> every container has three healthy replicas
//!     -> all others that had them are killed too -> every byte is read back
//! ```
//!
//! The last reads can only be answered by new replicas, so these are really compared and not just
//! reported as healthy.
//!
//! Not here: what operators do to replace a node (`replace`).

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use harness::{Cluster, Role, Stopwatch, Topology, wait_until_every};
use xtask::workspace::{Profile, Workspace};

use crate::admin_cli::{AdminCli, bytes_by_datanode, node_of};
use crate::corpus::{Corpus, parse_size};

const BUCKET: &str = "repair";
const OBJECT_BYTES: u64 = 16 << 20;
const REPLICAS: usize = 3;
/// Maximum time for the repair. It is twice the time for 5 GiB at the slowest bandwidth that is
/// worth measuring.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(900);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum time until SCM reports a change. Reports come with heartbeats, every second.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);

/// What `repair` measures.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Minimum size of the data on the datanode. The disk needs a little over three times as much.
    #[arg(long, default_value = "256MiB", value_parser = parse_size)]
    bytes: u64,
    /// scm.repair_bandwidth [default: the server's; 0B is no limit].
    #[arg(long, value_name = "SIZE")]
    bandwidth: Option<String>,
    /// Directory for the cluster. Its old content is deleted first.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Use this server binary instead of building one.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

/// Runs the test. Returns true if everything was repaired and every byte is correct.
pub(crate) fn run(workspace: &Workspace, arguments: &Arguments) -> Result<bool> {
    let binary = workspace.given_or_built(arguments.binary.as_deref(), Profile::Release)?;
    let directory = arguments.dir.clone().unwrap_or_else(|| workspace.target("repair"));
    if directory.exists() {
        std::fs::remove_dir_all(&directory).context("remove the last run")?;
    }

    // Repair starts soon after the loss, because the length of that wait is a setting and not worth
    // measuring.
    let mut settings = vec![
        ("FERROZONE_SCM__STALE_AFTER", "3s"),
        ("FERROZONE_SCM__DEAD_AFTER", "6s"),
        ("FERROZONE_SCM__REPAIR_DELAY", "0s"),
        ("RUST_LOG", "info"),
    ];
    settings.extend(
        arguments.bandwidth.as_deref().map(|limit| ("FERROZONE_SCM__REPAIR_BANDWIDTH", limit)),
    );
    let topology = Topology { metas: 3, datanodes: REPLICAS + 1, gateways: 1 };
    let mut cluster = Cluster::create(&binary, &directory, topology, &settings)?;
    cluster.start_all()?;
    for name in cluster.names(Role::Datanode) {
        cluster.wait_ready(&name, REPORT_TIMEOUT)?;
    }

    let outcome = measure(&mut cluster, &AdminCli { binary: &binary }, arguments.bytes);
    drop(cluster);
    if outcome.is_ok() {
        std::fs::remove_dir_all(&directory).context("remove the run's directory")?;
    }
    outcome?;
    println!("1 passed, 0 failed");
    Ok(true)
}

fn measure(cluster: &mut Cluster, cli: &AdminCli<'_>, bytes: u64) -> Result<()> {
    let runtime = tokio::runtime::Runtime::new().context("start tokio")?;
    let gateway = cluster.names(Role::Gateway)[0].clone();
    let client = cluster.client(&gateway, 8)?;
    runtime.block_on(client.create_bucket(BUCKET, None)).context("create the bucket")?;

    // Write a little more than asked for, because the last container may not be on the fullest
    // datanode.
    let corpus = Corpus::new("object", bytes + bytes / 64, OBJECT_BYTES);
    let watch = Stopwatch::start();
    runtime.block_on(corpus.write(&client, BUCKET))?;
    let written = watch.elapsed();
    println!(
        "wrote {} in {:.1} s: {:.0} MiB/s, each byte to {REPLICAS} datanodes",
        gib(corpus.bytes()),
        written.as_secs_f64(),
        mib_per_second(corpus.bytes(), written)
    );

    let (victim, before) =
        wait_until_every(POLL_INTERVAL, "a datanode with enough bytes", REPORT_TIMEOUT, || {
            let containers = cli.containers(cluster)?;
            let by_datanode = bytes_by_datanode(&containers);
            let fullest = by_datanode.into_iter().max_by_key(|(_, held)| *held);
            Ok(fullest.filter(|(_, held)| *held >= bytes).map(|(id, _)| (id, containers)))
        })?;
    let datanodes = cli.datanodes(cluster)?;
    let name = node_of(&datanodes, &victim)?;
    let held: u64 = before
        .iter()
        .filter_map(|container| container.on(&victim))
        .map(|replica| replica.used_bytes)
        .sum();
    let count = before.iter().filter(|container| container.on(&victim).is_some()).count();

    cluster.kill(&name);
    let watch = Stopwatch::start();
    cluster.wipe(&name)?;
    println!("killed {name} for good: {count} containers, {}", gib(held));

    let dead = wait_until_every(POLL_INTERVAL, "the datanode given up", REPORT_TIMEOUT, || {
        let all = cli.datanodes(cluster)?;
        let is_dead =
            all.iter().any(|datanode| datanode.id == victim && datanode.liveness == "dead");
        Ok(is_dead.then(|| watch.elapsed()))
    })?;
    println!("given up after {:.1} s", dead.as_secs_f64());

    let lost: BTreeSet<u64> = before
        .iter()
        .filter(|container| container.on(&victim).is_some())
        .map(|container| container.container)
        .collect();
    let mut begun = None;
    let after = wait_until_every(
        POLL_INTERVAL,
        "three healthy replicas of everything",
        REPAIR_TIMEOUT,
        || {
            let containers = cli.containers(cluster)?;
            let is_copying = |container: &&crate::admin_cli::Container| {
                container.replicas.iter().any(|replica| replica.state == "copying")
            };
            if begun.is_none() && containers.iter().any(|container| is_copying(&container)) {
                begun = Some(watch.elapsed());
            }
            let is_done = containers
                .iter()
                .filter(|container| lost.contains(&container.container))
                .all(|container| {
                    let healthy =
                        container.replicas.iter().filter(|replica| replica.is_sealed_healthy());
                    healthy.filter(|replica| replica.datanode != victim).count() >= REPLICAS
                });
            Ok(is_done.then_some(containers))
        },
    )?;

    let done = watch.elapsed();
    let copying = done.saturating_sub(begun.unwrap_or(dead));
    println!(
        "{} again on {REPLICAS} datanodes after {:.1} s, of them {:.1} s of copying: {:.0} \
         MiB/s, copied, read back and counted valid",
        gib(held),
        done.as_secs_f64(),
        copying.as_secs_f64(),
        mib_per_second(held, copying)
    );

    // Read from the datanode that gained the most containers. If it has every byte, the copies are
    // real.
    let gained = |id: &String| {
        let lay = |container: u64| {
            before.iter().any(|old| old.container == container && old.on(id).is_some())
        };
        after
            .iter()
            .filter(|container| container.on(id).is_some() && !lay(container.container))
            .count()
    };
    let living =
        datanodes.iter().filter(|datanode| datanode.id != victim).map(|datanode| &datanode.id);
    let target = living.max_by_key(|id| gained(id)).context("a datanode is left")?;
    ensure!(gained(target) > 0, "no datanode has gained a container");
    let target = node_of(&datanodes, target)?;
    for other in cluster.names(Role::Datanode).into_iter().filter(|other| *other != target) {
        cluster.kill(&other);
    }

    let watch = Stopwatch::start();
    runtime.block_on(corpus.compare(&client, BUCKET))?;
    println!(
        "every byte read back from {target} alone, which took {} copies: {:.0} MiB/s",
        lost.len(),
        mib_per_second(corpus.bytes(), watch.elapsed())
    );
    Ok(())
}

fn gib(bytes: u64) -> String {
    format!("{:.2} GiB", bytes as f64 / f64::from(1 << 30))
}

fn mib_per_second(bytes: u64, time: Duration) -> f64 {
    bytes as f64 / f64::from(1 << 20) / time.as_secs_f64().max(0.001)
}

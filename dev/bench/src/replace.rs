//! Tests that a node that has lost its disks can be replaced while the cluster goes on serving.
//!
//! ```text
//!   datanode   ferrozone server --config node.toml          (on empty disks)
//!              ferrozone admin datanode forget NODE
//!   meta node  ferrozone server --config node.toml          (with a new raft id)
//!              ferrozone admin om|scm add-peer node.toml
//!              ferrozone admin om|scm remove-peer LOST
//! ```
//!
//! Afterwards the cluster no longer lists the lost node, every container has three healthy
//! replicas, and every byte is as it was written. The new node also does its part: the data is read
//! from the new datanode alone, and writes succeed with the new voter while another one is down.
//!
//! Not here: how fast copies are made (`repair`).

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use clap::{Args, ValueEnum};
use harness::{Cluster, Role, Stopwatch, Topology, wait_until, wait_until_every};
use s3_client::{Payload, S3Client};
use serde_json::Value;
use tokio::runtime::Runtime;
use xtask::counts::Counts;
use xtask::workspace::{Profile, Workspace};

use crate::admin_cli::{AdminCli, node_of};
use crate::corpus::{Corpus, parse_size};

const BUCKET: &str = "replace";
const OBJECT_BYTES: u64 = 3 << 20;
const REPLICAS: usize = 3;
/// Maximum time for a node to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum time until all containers are whole again. The copies of a test take far less.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of small keys written until OM has dropped the beginning of its log.
const KEYS_MAX: u32 = 20_000;

/// The kind of node that is replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum NodeKind {
    /// A datanode.
    Datanode,
    /// The node that leads OM.
    Meta,
}

/// What `replace` runs.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Size of the data.
    #[arg(long, default_value = "192MiB", value_parser = parse_size)]
    bytes: u64,
    /// Replace only this kind of node.
    #[arg(long, value_enum)]
    only: Option<NodeKind>,
    /// Directory for the cluster. Its old content is deleted first.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Use this server binary instead of building one.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

/// Runs the tests. Returns true if all passed.
pub(crate) fn run(workspace: &Workspace, arguments: &Arguments) -> Result<bool> {
    let binary = workspace.given_or_built(arguments.binary.as_deref(), Profile::Release)?;
    let directory = arguments.dir.clone().unwrap_or_else(|| workspace.target("replace"));
    let mut counts = Counts::default();
    for part in [NodeKind::Datanode, NodeKind::Meta] {
        if arguments.only.is_some_and(|only| only != part) {
            continue;
        }
        if directory.exists() {
            std::fs::remove_dir_all(&directory).context("remove the last run")?;
        }

        let settings = [
            ("FERROZONE_SCM__STALE_AFTER", "3s"),
            ("FERROZONE_SCM__DEAD_AFTER", "6s"),
            ("FERROZONE_SCM__REPAIR_DELAY", "0s"),
            ("FERROZONE_SCM__CONTAINER_SIZE", "64MiB"),
            // Small, so that the log drops its beginning and the new replica needs a snapshot.
            ("FERROZONE_OM__LOG_SEGMENT", "256KiB"),
            ("RUST_LOG", "info"),
        ];
        let topology = Topology { metas: 3, datanodes: REPLICAS, gateways: 2 };
        let mut cluster = Cluster::create(&binary, &directory, topology, &settings)?;
        cluster.start_all()?;
        for name in cluster.names(Role::Datanode) {
            cluster.wait_ready(&name, READY_TIMEOUT)?;
        }

        let mut stage = ReplacementTest::set(&cluster, AdminCli { binary: &binary })?;
        let outcome = match part {
            NodeKind::Datanode => stage.replace_datanode(&mut cluster, arguments.bytes),
            NodeKind::Meta => stage.replace_meta(&mut cluster, arguments.bytes / 4),
        };
        drop(cluster);

        match outcome {
            Ok(()) => {
                counts.passed += 1;
                std::fs::remove_dir_all(&directory).context("remove the run's directory")?;
            }
            Err(error) => {
                counts.failed += 1;
                println!("FAILED: {error:#}");
                // Keep the directory, because the logs in it show the cause.
                break;
            }
        }
    }
    println!("{counts}");
    Ok(counts.all_passed())
}

/// The clients of a cluster, and what they wrote.
struct ReplacementTest<'a> {
    cli: AdminCli<'a>,
    runtime: Runtime,
    clients: Vec<S3Client>,
    written: Vec<Corpus>,
}

impl<'a> ReplacementTest<'a> {
    fn set(cluster: &Cluster, cli: AdminCli<'a>) -> Result<Self> {
        let runtime = Runtime::new().context("start tokio")?;
        let clients: Result<Vec<S3Client>> =
            cluster.names(Role::Gateway).iter().map(|name| cluster.client(name, 8)).collect();
        let clients = clients?;
        runtime.block_on(clients[0].create_bucket(BUCKET, None)).context("create the bucket")?;
        Ok(Self { cli, runtime, clients, written: Vec::new() })
    }

    /// Writes through one of the gateways. No request may fail.
    fn write(&mut self, prefix: &str, bytes: u64) -> Result<()> {
        let corpus = Corpus::new(prefix, bytes, OBJECT_BYTES);
        let client = &self.clients[self.written.len() % self.clients.len()];
        self.runtime.block_on(corpus.write(client, BUCKET))?;
        self.written.push(corpus);
        Ok(())
    }

    /// Reads everything through each gateway. No request may fail and no byte may differ.
    fn compare(&self) -> Result<()> {
        for client in &self.clients {
            for corpus in &self.written {
                self.runtime.block_on(corpus.compare(client, BUCKET))?;
            }
        }
        Ok(())
    }

    fn replace_datanode(&mut self, cluster: &mut Cluster, bytes: u64) -> Result<()> {
        self.write("before", bytes)?;

        let lost =
            self.cli.datanodes(cluster)?.into_iter().next().context("there are datanodes")?;
        let node = lost.node.clone();
        cluster.kill(&node);
        cluster.wipe(&node)?;
        println!("datanode {node} is killed and its disks are wiped");
        self.write("meanwhile", bytes / 4)?;

        let watch = Stopwatch::start();
        println!("+ ferrozone server --config {node}/node.toml");
        cluster.start(&node)?;
        cluster.wait_ready(&node, READY_TIMEOUT)?;
        let what = "the lost datanode given up";
        wait_until_every(POLL_INTERVAL, what, READY_TIMEOUT, || {
            let all = self.cli.datanodes(cluster)?;
            Ok(all.iter().any(|one| one.id == lost.id && one.liveness == "dead").then_some(()))
        })?;
        println!("+ ferrozone admin datanode forget {node}");
        let output = self.cli.admin(cluster, &["datanode", "forget", &node])?;
        print!("{output}");

        let containers = self.cli.wait_healthy(cluster, REPLICAS, HEALTHY_TIMEOUT)?;
        let datanodes = self.cli.datanodes(cluster)?;
        ensure!(
            datanodes.len() == REPLICAS,
            "there are {} datanodes: {datanodes:?}",
            datanodes.len()
        );
        ensure!(datanodes.iter().all(|one| one.id != lost.id), "the lost datanode is still known");
        let fresh =
            datanodes.iter().find(|one| one.node == node).context("the new datanode is unknown")?;
        println!(
            "whole after {:.1} s: {} containers with {REPLICAS} healthy replicas each",
            watch.elapsed().as_secs_f64(),
            containers.len()
        );
        self.compare()?;

        // Read everything from the new datanode alone.
        let fresh = node_of(&datanodes, &fresh.id)?;
        let others: Vec<String> =
            cluster.names(Role::Datanode).into_iter().filter(|name| *name != fresh).collect();
        for name in &others {
            cluster.kill(name);
        }
        self.compare()?;
        println!("every byte is right through both gateways, read from the new datanode alone");

        for name in &others {
            cluster.start(name)?;
        }
        for name in &others {
            cluster.wait_ready(name, READY_TIMEOUT)?;
        }
        self.write("after", bytes / 4)?;
        self.compare()
    }

    fn replace_meta(&mut self, cluster: &mut Cluster, bytes: u64) -> Result<()> {
        self.write("before", bytes)?;
        let first = self.fill_log(cluster)?;
        println!("OM's log begins at entry {first}: a snapshot must do");

        let lost = self.leader(cluster, "om")?;
        cluster.kill(&lost);
        cluster.wipe(&lost)?;
        println!("meta node {lost}, which leads OM, is killed and its disks are wiped");
        self.write("meanwhile", bytes / 4)?;

        let watch = Stopwatch::start();
        let fresh = format!("{lost}-new");
        let config = cluster.add_in_place_of(&lost, &fresh, "om,scm,admin")?;
        cluster.start(&fresh)?;
        let config = config.display().to_string();
        for (command, peer) in [("add-peer", config.as_str()), ("remove-peer", lost.as_str())] {
            for group in ["scm", "om"] {
                println!("+ ferrozone admin {group} {command} {peer}");
                print!("{}", self.cli.admin(cluster, &[group, command, peer])?);
            }
        }

        for group in ["om", "scm"] {
            self.check_group(cluster, group, &lost, &fresh)?;
        }
        println!("both groups whole after {:.1} s", watch.elapsed().as_secs_f64());
        self.compare()?;

        // With one of the old nodes down, there is no majority without the new one.
        let other = cluster
            .names(Role::Meta)
            .into_iter()
            .find(|name| *name != fresh)
            .context("another meta node")?;
        cluster.kill(&other);
        self.write("with the new voter", bytes / 4)?;
        self.compare()?;
        cluster.start(&other)?;
        cluster.wait_ready(&other, READY_TIMEOUT)?;
        println!("every byte is right; with {other} down too, writes went on: the new voter votes");
        Ok(())
    }

    fn group(&self, cluster: &Cluster, group: &str) -> Result<Value> {
        self.cli.json(cluster, &[group, "members"])
    }

    /// Writes small keys until OM's log has dropped its beginning. Returns its first index.
    fn fill_log(&self, cluster: &Cluster) -> Result<u64> {
        let client = &self.clients[0];
        for number in 0..KEYS_MAX {
            let payload = Payload::from(Bytes::from_static(b"small"));
            let key = format!("small/{number:06}");
            self.runtime
                .block_on(client.put_object(BUCKET, &key, payload))
                .with_context(|| format!("put {key}"))?;

            if number % 500 == 499 {
                let first = self.group(cluster, "om")?["log_first_index"]
                    .as_u64()
                    .context("log_first_index")?;
                if first > 1 {
                    return Ok(first);
                }
            }
        }
        anyhow::bail!("OM's log keeps its first entry after {KEYS_MAX} keys")
    }

    fn leader(&self, cluster: &Cluster, group: &str) -> Result<String> {
        wait_until("a leader", READY_TIMEOUT, || {
            let shown = self.group(cluster, group)?;
            let members = shown["members"].as_array().context("a group has members")?;
            let leads = members.iter().find(|member| member["is_leader"] == true);
            Ok(leads.and_then(|member| member.pointer("/member/node")?.as_str().map(str::to_owned)))
        })
    }

    /// Waits until the group has three voters that answer and have all entries. One must be `fresh`
    /// and none `lost`.
    fn check_group(&self, cluster: &Cluster, group: &str, lost: &str, fresh: &str) -> Result<()> {
        let mut seen = Value::Null;
        let waited =
            wait_until_every(POLL_INTERVAL, &format!("{group} whole"), READY_TIMEOUT, || {
                seen = self.group(cluster, group)?;
                let members = seen["members"].as_array().context("a group has members")?;
                let names: Vec<&str> = members
                    .iter()
                    .filter_map(|member| member.pointer("/member/node")?.as_str())
                    .collect();
                ensure!(!names.contains(&lost), "{group} still has {lost}");
                ensure!(names.contains(&fresh), "{group} has no {fresh}");

                let last = seen["log_last_index"].as_u64().context("log_last_index")?;
                let is_caught_up = |member: &&Value| {
                    let is_active = member["is_leader"] == true || member["is_active"] == true;
                    is_active
                        && member["role"] == "voter"
                        && member["match_index"].as_u64() >= Some(last)
                };
                Ok((members.len() == 3 && members.iter().filter(is_caught_up).count() == 3)
                    .then_some(()))
            });
        waited.with_context(|| format!("last seen: {seen}"))
    }
}

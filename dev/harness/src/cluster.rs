//! A cluster of processes on loopback, whose files `dev/cluster_files.py` writes.
//!
//! ```text
//!   DIRECTORY/cluster/NODE/        node.toml, keys and certificates
//!   DIRECTORY/cluster/NODE/data/   the node's data
//!   DIRECTORY/log/NODE.log         its output
//! ```

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use client::failover::OmClient;
use client::http::{OmStub, Transport};
use client::service::OmService;
use s3_client::{Config, Credentials, Endpoint, PayloadMode, S3Client};
use serde::Deserialize;
use serde_json::Value;
use wire::cluster_key::ClusterKey;
use wire::host::HostPort;
use wire::ids::ClusterId;

use crate::network::{PortAllocator, get, is_ready};
use crate::process::{Directory, Output, Process, Program, START_TIMEOUT, stdout_of};
use crate::stopwatch::wait_until;

/// Time limit of a client's request. A request that takes longer counts as failed.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// What a node does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Runs OM and SCM.
    Meta,
    /// Stores blocks.
    Datanode,
    /// Serves S3.
    Gateway,
}

/// The number of nodes of each role.
#[derive(Debug, Clone, Copy)]
pub struct Topology {
    /// Nodes with OM and SCM.
    pub metas: usize,
    /// Nodes that store blocks.
    pub datanodes: usize,
    /// Nodes that serve S3.
    pub gateways: usize,
}

/// A node of a [`Topology`]. Its addresses have the form `host:port`.
#[derive(Debug)]
pub struct Node {
    /// What it does.
    pub role: Role,
    /// The name of its directory.
    pub name: String,
    /// The address that other nodes call.
    pub internal: String,
    /// The address of S3.
    pub s3: String,
    /// The address of the admin API.
    pub admin: String,
}

impl Node {
    /// Returns the node's metrics in Prometheus's text format.
    pub fn metrics(&self) -> Result<String> {
        get(&self.admin, "/metrics")
    }
}

/// The contents of `cluster.json`.
#[derive(Deserialize)]
struct ClusterFile {
    id: ClusterId,
    key: String,
}

/// The files and processes of a cluster.
pub struct Cluster {
    /// By node name. It is the first field, so that processes end before their files are deleted.
    processes: BTreeMap<String, Process>,
    program: Program,
    nodes: Vec<Node>,
    directory: Directory,
}

impl Cluster {
    /// Runs `cluster_files.py init` with these arguments. The caller starts the nodes by name.
    pub fn init(
        program: Program,
        directory: impl AsRef<Path> + Send + Sync + 'static,
        arguments: &[&str],
    ) -> Result<Self> {
        let files = directory.as_ref().join("cluster");
        ensure!(!files.exists(), "{} exists already", files.display());
        std::fs::create_dir_all(directory.as_ref().join("log")).context("make the directory")?;

        cluster_files("init", &files, arguments)?;
        Ok(Self {
            processes: BTreeMap::new(),
            program,
            nodes: Vec::new(),
            directory: Box::new(directory),
        })
    }

    /// Makes the files of a cluster whose nodes have one role each and free ports. Every process
    /// gets `settings` as environment variables.
    pub fn create(
        binary: &Path,
        directory: &Path,
        topology: Topology,
        settings: &[(&str, &str)],
    ) -> Result<Self> {
        let mut ports = PortAllocator::default();
        let mut nodes = Vec::new();
        let roles = std::iter::repeat_n(Role::Meta, topology.metas)
            .chain(std::iter::repeat_n(Role::Datanode, topology.datanodes))
            .chain(std::iter::repeat_n(Role::Gateway, topology.gateways));
        for role in roles {
            // A node uses three ports in a row. The last one names it.
            let first = ports.three()?;
            let [s3, admin, internal] = [0, 1, 2].map(|n| format!("127.0.0.1:{}", first + n));
            nodes.push(Node { role, name: internal.replace(':', "-"), internal, s3, admin });
        }

        let [metas, datanodes, gateways] =
            [Role::Meta, Role::Datanode, Role::Gateway].map(|role| {
                let of_role = nodes.iter().filter(|node| node.role == role);
                of_role.map(|node| node.internal.as_str()).collect::<Vec<_>>().join(",")
            });

        let arguments = ["--hosts", &metas, "--datanodes", &datanodes, "--gateways", &gateways];
        let cluster = Self::init(Program::new(binary, settings), directory.to_owned(), &arguments)?;
        Ok(Self { nodes, ..cluster })
    }

    /// Returns the cluster's directory, in which commands run.
    pub fn directory(&self) -> &Path {
        (*self.directory).as_ref()
    }

    /// Returns the path of a node's file.
    pub fn file(&self, name: &str, file: &str) -> PathBuf {
        self.directory().join("cluster").join(name).join(file)
    }

    /// Runs a command against a node. `line` is split at blanks.
    pub fn run(&self, name: &str, line: &str) -> Output {
        let mut command = self.program.command();
        command.args(line.split(' ')).arg("--config").arg(self.file(name, "node.toml"));
        Output::of(command.current_dir(self.directory()))
    }

    /// Returns the nodes of the topology. A cluster made by [`Self::init`] has none.
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// Returns the names of the nodes of a role.
    pub fn names(&self, role: Role) -> Vec<String> {
        self.nodes.iter().filter(|node| node.role == role).map(|node| node.name.clone()).collect()
    }

    /// Returns the data directory of a node.
    pub fn data(&self, name: &str) -> PathBuf {
        self.file(name, "data")
    }

    /// Returns the log file of a node.
    pub fn log(&self, name: &str) -> PathBuf {
        self.directory().join("log").join(format!("{name}.log"))
    }

    /// Starts every node of the topology and waits until the gateways serve.
    pub fn start_all(&mut self) -> Result<()> {
        let names: Vec<String> = self.nodes.iter().map(|node| node.name.clone()).collect();
        for name in &names {
            self.start(name)?;
        }
        for name in self.names(Role::Gateway) {
            self.wait_ready(&name, START_TIMEOUT)?;
        }
        Ok(())
    }

    /// Starts a node.
    pub fn start(&mut self, name: &str) -> Result<&mut Process> {
        ensure!(!self.is_running(name), "{name} is running");

        let mut command = self.program.server();
        command.arg("--config").arg(self.file(name, "node.toml"));
        let process = Process::spawn(&mut command, &self.data(name), self.log(name))?;
        Ok(self.processes.entry(name.to_owned()).or_insert(process))
    }

    /// Returns a node of the topology.
    pub fn node(&self, name: &str) -> Result<&Node> {
        let node = self.nodes.iter().find(|node| node.name == name);
        node.with_context(|| format!("there is no node {name}"))
    }

    /// Returns the id of a node's process.
    pub fn pid(&self, name: &str) -> Result<u32> {
        self.processes.get(name).map(Process::pid).with_context(|| format!("{name} is down"))
    }

    /// Kills a node with SIGKILL. Does nothing if it is down.
    pub fn kill(&mut self, name: &str) {
        self.processes.remove(name);
    }

    /// Returns whether a node's process runs, and notices if it has ended by itself.
    pub fn is_running(&mut self, name: &str) -> bool {
        if self.processes.get_mut(name).and_then(Process::exit_code).is_some() {
            self.processes.remove(name);
        }
        self.processes.contains_key(name)
    }

    /// Makes the files of one more node: runs `cluster_files.py add` with these arguments.
    pub fn add(&self, arguments: &[&str]) -> Result<()> {
        cluster_files("add", &self.directory().join("cluster"), arguments)
    }

    /// Returns `http://host:port` of a gateway.
    pub fn s3(&self, name: &str) -> Result<String> {
        Ok(format!("http://{}", self.node(name)?.s3))
    }

    /// Waits until a node has started its roles and written its addresses.
    pub fn wait_started(&mut self, name: &str) -> Result<()> {
        let process = self.processes.get_mut(name).with_context(|| format!("{name} is down"))?;
        process.wait_started().map(drop)
    }

    /// Waits until a node reports that it is ready.
    pub fn wait_ready(&mut self, name: &str, deadline: Duration) -> Result<()> {
        let (admin, log) = (self.node(name)?.admin.clone(), self.log(name));
        wait_until(&format!("{name} ready (its log: {})", log.display()), deadline, || {
            if !self.is_running(name) {
                bail!("{name} ended; its log is {}", log.display());
            }
            Ok(is_ready(&admin).then_some(()))
        })
    }

    /// Adds the arguments of a `ferrozone admin` command that asks a node's operators' port.
    pub fn admin(&self, command: &mut Command, name: &str, words: &[&str]) {
        let admin =
            self.nodes.iter().find(|node| node.name == name).map_or("", |node| node.admin.as_str());
        command
            .arg("admin")
            .args(["--admin", &format!("http://{admin}"), "--cluster-file"])
            .arg(self.cluster_file(name))
            .args(words);
    }

    /// Returns a node's `cluster.json`, which holds the cluster's id and key.
    pub fn cluster_file(&self, name: &str) -> PathBuf {
        self.file(name, "cluster.json")
    }

    /// Returns what sends requests to the nodes as one of them.
    pub fn transport(&self) -> Result<Arc<Transport>> {
        transport_of(&self.cluster_file(&self.names(Role::Gateway)[0]))
    }

    /// Returns a client of OM.
    pub fn om(&self, transport: &Arc<Transport>) -> Result<Arc<OmClient>> {
        let mut metas: Vec<(HostPort, Arc<dyn OmService>)> = Vec::new();
        for node in self.nodes.iter().filter(|node| node.role == Role::Meta) {
            let address: HostPort = node.internal.parse().context("a node's address")?;
            metas.push((address.clone(), Arc::new(OmStub::new(transport.clone(), address))));
        }
        Ok(OmClient::new(metas))
    }

    /// Returns the root credentials.
    pub fn credentials(&self) -> Result<Credentials> {
        let (access_key, secret_key) = self.access_key()?;
        Ok(Credentials::new(access_key, secret_key))
    }

    /// Returns the root user's access key and secret.
    pub fn access_key(&self) -> Result<(String, String)> {
        read_access_key(&self.file(&self.names(Role::Gateway)[0], "credentials.json"))
    }

    /// Returns a client of a gateway that never retries, so that every failure is seen.
    pub fn client(&self, name: &str, connections: usize) -> Result<S3Client> {
        strict_client(&self.s3(name)?, self.credentials()?, connections)
    }
}

/// Runs a command of `dev/cluster_files.py` on the directory `out`.
fn cluster_files(command: &str, out: &Path, arguments: &[&str]) -> Result<()> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../cluster_files.py");
    stdout_of(Command::new("python3").args([script, command]).arg(out).args(arguments)).map(drop)
}

/// Returns what sends requests as a node with this `cluster.json`.
fn transport_of(file: &Path) -> Result<Arc<Transport>> {
    let text = std::fs::read(file).context("read cluster.json")?;
    let ClusterFile { id, key } = serde_json::from_slice(&text).context("cluster.json")?;
    let mut secret = [0; 32];
    hex::decode_to_slice(key, &mut secret).context("the cluster's key")?;
    Ok(Transport::new(ClusterKey::new(id, secret)))
}

/// Returns the access key and the secret in a `credentials.json`.
fn read_access_key(file: &Path) -> Result<(String, String)> {
    let text = std::fs::read(file).with_context(|| format!("read {}", file.display()))?;
    let value: Value = serde_json::from_slice(&text).context("credentials.json")?;
    let field = |field: &str| {
        value[field].as_str().map(str::to_owned).context("credentials.json lacks a field")
    };
    Ok((field("access_key")?, field("secret_key")?))
}

/// Returns a client that never retries.
fn strict_client(url: &str, credentials: Credentials, connections: usize) -> Result<S3Client> {
    let endpoint: Endpoint = url.parse().map_err(|error| anyhow::anyhow!("{error}"))?;
    Ok(S3Client::new(Config {
        credentials: Some(credentials),
        connections,
        payload: PayloadMode::Unsigned,
        attempts: 1,
        response_timeout: REQUEST_TIMEOUT,
        ..Config::new(endpoint)
    }))
}

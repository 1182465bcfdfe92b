//! One server on several directories, which keeps its addresses across restarts.
//!
//! Any directory may fail, so commands use copies of the key and the credentials.
//!
//! Not here: the file systems below the directories.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use client::failover::OmClient;
use client::http::OmStub;
use client::service::OmService;
use s3_client::{Credentials, S3Client};
use serde_json::Value;
use wire::host::HostPort;

use crate::cluster::{read_access_key, strict_client, transport_of};
use crate::network::{PortAllocator, is_ready};
use crate::process::{Process, Program, START_TIMEOUT, stdout_of};
use crate::stopwatch::wait_until;

/// A server with several disks. Its directory holds `server.log`.
pub struct DiskServer {
    process: Option<Process>,
    program: Program,
    directory: PathBuf,
    disks: Vec<PathBuf>,
    s3: String,
    admin: String,
    internal: String,
}

impl DiskServer {
    /// Chooses the addresses of a server that does not run yet.
    pub fn new(program: Program, directory: &Path, disks: Vec<PathBuf>) -> Result<Self> {
        let first = PortAllocator::default().three()?;
        let [s3, admin, internal] = [0, 1, 2].map(|n| format!("127.0.0.1:{}", first + n));
        let directory = directory.to_owned();
        Ok(Self { process: None, program, directory, disks, s3, admin, internal })
    }

    /// Creates the store with a plain server on the first disk, and waits until it is ready. Returns
    /// a client of its OM, which no other process can call once the server has several disks.
    pub fn found(&mut self) -> Result<Arc<OmClient>> {
        let mut command = self.program.server(&[]);
        command.arg(&self.disks[0]).env("FERROZONE_INTERNAL__TRANSPORT", "http");
        self.spawn(command.env("FERROZONE_INTERNAL__ADDRESS", &self.internal))?;
        self.wait_ready()?;

        for name in ["cluster.json", "credentials.json"] {
            std::fs::copy(self.disks[0].join(name), self.directory.join(name)).context(name)?;
        }

        let transport = transport_of(&self.directory.join("cluster.json"))?;
        let address: HostPort = self.internal.parse().context("the server's address")?;
        let om: Arc<dyn OmService> = Arc::new(OmStub::new(transport, address.clone()));
        Ok(OmClient::new(vec![(address, om)]))
    }

    /// Starts the server on all disks. Returns the id of its process.
    pub fn start(&mut self) -> Result<u32> {
        self.spawn(self.program.server(&[]).args(&self.disks))
    }

    fn spawn(&mut self, command: &mut Command) -> Result<u32> {
        command.args(["--s3-addr", &self.s3, "--admin-addr", &self.admin]);
        let process = Process::spawn(command, &self.directory, self.directory.join("server.log"))?;
        Ok(self.process.insert(process).pid())
    }

    /// Waits until the server reports that it is ready.
    pub fn wait_ready(&mut self) -> Result<()> {
        wait_until("the server is ready", START_TIMEOUT, || {
            self.ensure_running()?;
            Ok(is_ready(&self.admin).then_some(()))
        })
    }

    /// Fails if the server's process has ended.
    pub fn ensure_running(&mut self) -> Result<()> {
        let process = self.process.as_mut().context("the server is down")?;
        match process.exit_code() {
            Some(code) => bail!("the server ended with code {code}; see {}", process.log.display()),
            None => Ok(()),
        }
    }

    /// Sends the server a signal, such as `STOP`.
    pub fn signal(&self, signal: &str) -> Result<()> {
        let pid = self.process.as_ref().context("the server is down")?.pid().to_string();
        stdout_of(Command::new("kill").args(["-s", signal, &pid])).map(drop)
    }

    /// Kills the server with SIGKILL. This blocks while one of its disks hangs.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Runs `ferrozone disk replace`.
    pub fn replace_disk(&self, disk: &Path) -> Result<()> {
        stdout_of(self.program.command().args(["disk", "replace"]).arg(disk)).map(drop)
    }

    /// Returns the output of `ferrozone status --json`.
    pub fn status(&self) -> Result<Value> {
        let mut command = self.program.command();
        command.args(["admin", "--admin", &format!("http://{}", self.admin), "--cluster-file"]);
        command.arg(self.directory.join("cluster.json")).args(["get", "/api/v1/status", "--json"]);

        // The exit code only tells whether there are problems.
        let output = command.output().context("run ferrozone status")?;
        serde_json::from_slice(&output.stdout)
            .with_context(|| String::from_utf8_lossy(&output.stderr).into_owned())
    }

    /// Returns a client that never retries, so that every failure is seen.
    pub fn client(&self, connections: usize) -> Result<S3Client> {
        let (access_key, secret_key) = read_access_key(&self.directory.join("credentials.json"))?;
        let credentials = Credentials::new(access_key, secret_key);
        strict_client(&format!("http://{}", self.s3), credentials, connections)
    }
}

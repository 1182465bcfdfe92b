//! A server with all roles in one process, on free ports.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use s3_client::{Config, Credentials};
use serde_json::Value;

use crate::network::is_ready;
use crate::process::{Directory, Output, Process, Program, START_TIMEOUT, stdout_of};
use crate::stopwatch::wait_until;

/// A running server. Its directory holds `data/` and `server.log`.
pub struct Server {
    /// The server's process. It is the first field, so that it ends before its directory is
    /// deleted.
    pub process: Process,
    program: Program,
    command: Command,
    endpoints: Value,
    directory: Directory,
}

impl Server {
    /// Starts a server and waits until it has written its addresses.
    pub fn start(
        program: &Program,
        directory: impl AsRef<Path> + Send + Sync + 'static,
        config: Option<&Path>,
    ) -> Result<Self> {
        let data = directory.as_ref().join("data");
        let mut command = program.server();
        command.arg(&data).args(["--s3-addr", "127.0.0.1:0", "--admin-addr", "127.0.0.1:0"]);
        if let Some(config) = config {
            command.arg("--config").arg(config);
        }

        let mut process =
            Process::spawn(&mut command, &data, directory.as_ref().join("server.log"))?;
        let endpoints = process.wait_started()?;
        Ok(Self {
            process,
            program: program.clone(),
            command,
            endpoints,
            directory: Box::new(directory),
        })
    }

    /// Kills the server, lets `change` edit its data directory, and starts it again.
    pub fn restart(mut self, change: impl FnOnce(&Path)) -> Result<Self> {
        let data = self.directory().join("data");
        self.process.kill();
        change(&data);

        self.process = Process::spawn(&mut self.command, &data, self.process.log.clone())?;
        self.endpoints = self.process.wait_started()?;
        Ok(self)
    }

    /// Waits until `/healthz/ready` answers 200.
    pub fn wait_ready(&self) -> Result<()> {
        let admin = self.endpoints["admin"].as_str().context("the server has no admin port")?;
        let address = admin.trim_start_matches("http://");
        wait_until("/healthz/ready", START_TIMEOUT, || Ok(is_ready(address).then_some(())))
    }

    /// Returns the server's directory, in which commands run.
    pub fn directory(&self) -> &Path {
        (*self.directory).as_ref()
    }

    /// Returns `http://host:port` of S3.
    pub fn s3(&self) -> &str {
        self.endpoints["s3"].as_str().expect("a server with all roles serves S3")
    }

    /// Runs a command against the server. `line` is split at blanks.
    pub fn run(&self, line: &str) -> Output {
        let mut command = self.program.command();
        command.args(line.split(' ')).arg("--data-dir").arg(self.directory().join("data"));
        Output::of(command.current_dir(self.directory()))
    }

    /// Returns the configuration of an S3 client that signs as the root user.
    pub fn client_config(&self) -> Result<Config> {
        let mut command = self.program.command();
        command.args(["env", "--format", "json", "--data-dir"]).arg(self.directory().join("data"));
        let env: Value = serde_json::from_slice(&stdout_of(&mut command)?)?;
        let field = |name| env[name].as_str().map(str::to_owned).context(name);

        Ok(Config {
            credentials: Some(Credentials::new(field("access_key")?, field("secret_key")?)),
            region: field("region")?,
            ..Config::new(self.s3().parse()?)
        })
    }
}

//! The program under test, its server processes, and the output of its commands.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use crate::stopwatch::wait_until;

/// Maximum time for a server to start. A debug build on a busy machine needs much less.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns whether a variable of the caller's environment would change what a test sees, or be
/// rejected by a server. Settings such as `FERROZONE_OM__CACHE` pass, so that benchmarks can be
/// tuned.
fn is_withheld(name: &str) -> bool {
    let is_setting = name.contains("__") || name == "FERROZONE_LOG";
    ["AWS_ENDPOINT_URL", "RUST_LOG"].contains(&name)
        || name.starts_with("FERROZONE_") && !is_setting
}

/// A path, or a temporary directory that is deleted when its owner is dropped.
pub(crate) type Directory = Box<dyn AsRef<Path> + Send + Sync>;

/// A `ferrozone` binary and the settings of its servers.
#[derive(Debug, Clone)]
pub struct Program {
    binary: PathBuf,
    settings: Vec<(String, String)>,
}

impl Program {
    /// Describes a program whose servers get `settings` as environment variables.
    pub fn new(binary: &Path, settings: &[(&str, &str)]) -> Self {
        let settings = settings.iter().map(|&(name, value)| (name.into(), value.into())).collect();
        Self { binary: binary.to_owned(), settings }
    }

    /// Returns a command that runs the program.
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.binary);
        for (name, _) in std::env::vars_os().filter(|it| is_withheld(&it.0.to_string_lossy())) {
            command.env_remove(name);
        }
        command
    }

    /// Returns the command `ferrozone server`.
    pub(crate) fn server(&self) -> Command {
        let mut command = self.command();
        command.arg("server").envs(self.settings.iter().cloned());
        // Otherwise the server would leave a note of its disks in the caller's home.
        command.env_remove("HOME").env_remove("XDG_STATE_HOME");
        command
    }
}

/// A server process. Dropping it kills the process.
#[derive(Debug)]
pub struct Process {
    child: Child,
    endpoints: PathBuf,
    /// The file that its output is appended to.
    pub log: PathBuf,
}

impl Process {
    /// Starts a server whose data directory is `data`.
    pub(crate) fn spawn(command: &mut Command, data: &Path, log: PathBuf) -> Result<Self> {
        // The file of an earlier start would say that this server listens already.
        let endpoints = data.join("endpoints.json");
        if endpoints.exists() {
            std::fs::remove_file(&endpoints).context("remove the old endpoints.json")?;
        }

        let file = File::options().create(true).append(true).open(&log).context("open the log")?;
        command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        let child = command.spawn().with_context(|| format!("start {command:?}"))?;
        Ok(Self { child, endpoints, log })
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the exit code if the process has ended. It is -1 after a signal.
    pub fn exit_code(&mut self) -> Option<i32> {
        let status = self.child.try_wait().expect("the process is our child")?;
        Some(status.code().unwrap_or(-1))
    }

    /// Returns what the server has printed so far.
    pub fn read_log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Waits until the server has started. Returns its `endpoints.json`.
    pub(crate) fn wait_started(&mut self) -> Result<Value> {
        wait_until(&self.endpoints.display().to_string(), START_TIMEOUT, || {
            if let Some(code) = self.exit_code() {
                bail!("the server ended with code {code}:\n{}", self.read_log());
            }
            let text = std::fs::read(&self.endpoints).unwrap_or_default();
            Ok(serde_json::from_slice(&text).ok())
        })
    }

    /// Sends SIGKILL and waits for the end of the process.
    pub(crate) fn kill(&mut self) {
        // Both fail only if the process has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Returns the resident memory of a process in bytes.
pub fn resident_bytes(pid: u32) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))
        .context("read the server's memory")?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("no VmRSS")?;
    let kib: u64 = line.trim().trim_end_matches("kB").trim().parse().context("parse VmRSS")?;
    Ok(kib * 1024)
}

/// Runs a command that must succeed. Returns its standard output.
pub(crate) fn stdout_of(command: &mut Command) -> Result<Vec<u8>> {
    let output = command.output().with_context(|| format!("run {command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(output.stdout)
}

/// The exit code and output of a command, with assertions for tests.
#[derive(Debug)]
pub struct Output {
    /// The exit code.
    pub code: i32,
    /// The standard output.
    pub out: String,
    /// The standard error.
    pub err: String,
}

impl Output {
    /// Runs a command. Panics if it cannot start, is killed, or prints something other than text.
    pub fn of(command: &mut Command) -> Self {
        let output = command.stdin(Stdio::null()).output().expect("the command starts");
        let code = output.status.code().expect("no signal ends the command");
        let text = |bytes| String::from_utf8(bytes).expect("the command prints text");
        Self { code, out: text(output.stdout), err: text(output.stderr) }
    }

    /// Checks that the command succeeded and returns its standard output.
    #[track_caller]
    pub fn good(self) -> String {
        assert_eq!(self.code, 0, "{}{}", self.out, self.err);
        self.out
    }

    /// Checks that the command succeeded and returns its standard output as JSON.
    #[track_caller]
    pub fn json(self) -> Value {
        serde_json::from_str(&self.good()).expect("the command prints JSON")
    }

    /// Checks that the command failed with `code` and returns its standard error.
    #[track_caller]
    pub fn refused(self, code: i32) -> String {
        assert_eq!(self.code, code, "{}{}", self.out, self.err);
        self.err
    }
}

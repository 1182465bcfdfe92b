//! Finds files in this checkout and builds the server.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::process;

/// A profile of Cargo.toml.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Profile {
    /// Without optimisation, with debug assertions.
    Dev,
    /// Optimised, with debug assertions. It has only the simulator and the servers.
    Sim,
    /// Optimised, and built within minutes.
    Release,
    /// As published, with link-time optimisation. Benchmarks use it.
    Dist,
}

impl Profile {
    /// Returns the argument for cargo and the name of the directory below the target directory.
    const fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Dev => ("dev", "debug"),
            Self::Sim => ("sim", "sim"),
            Self::Release => ("release", "release"),
            Self::Dist => ("dist", "dist"),
        }
    }
}

/// This checkout and its target directory.
#[derive(Debug)]
pub struct Workspace {
    root: PathBuf,
    target: PathBuf,
    metadata: Value,
}

impl Workspace {
    /// Finds the workspace through cargo, so that `CARGO_TARGET_DIR` and `.cargo/config.toml` are
    /// respected.
    pub fn find() -> Result<Self> {
        let output = Command::new(process::cargo())
            .args(["metadata", "--format-version", "1", "--no-deps"])
            .current_dir(env!("CARGO_MANIFEST_DIR"))
            .stderr(std::process::Stdio::inherit())
            .output()
            .context("run cargo metadata")?;
        ensure!(output.status.success(), "cargo metadata failed");

        let metadata: Value =
            serde_json::from_slice(&output.stdout).context("read cargo metadata")?;
        let path = |field: &str| {
            metadata[field]
                .as_str()
                .map(PathBuf::from)
                .with_context(|| format!("cargo metadata has no {field}"))
        };
        Ok(Self { root: path("workspace_root")?, target: path("target_directory")?, metadata })
    }

    /// Returns the directory of the root manifest.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns a path below the root.
    pub fn path(&self, relative: &str) -> PathBuf {
        self.root.join(relative)
    }

    /// Returns a path below the target directory, which is never committed.
    pub fn target(&self, relative: &str) -> PathBuf {
        self.target.join(relative)
    }

    /// Returns the output of `cargo metadata` about our own crates.
    pub fn metadata(&self) -> &Value {
        &self.metadata
    }

    /// Returns a `cargo` command that runs in the root.
    pub fn cargo(&self) -> Command {
        let mut command = Command::new(process::cargo());
        command.current_dir(&self.root);

        // `cargo run` has set these for xtask. The build script of ring watches them, so cargo
        // would build ring and all that depends on it again whenever a command here follows one in
        // a shell.
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy();
            if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
                command.env_remove(&name);
            }
        }
        command
    }

    /// Builds the server and returns its path.
    pub fn build_server(&self, profile: Profile) -> Result<PathBuf> {
        self.build_program("ferrozone", profile)
    }

    /// Returns the command that builds the server for a target, and the path of the binary. Further
    /// arguments go to the compiler of the last crate.
    pub fn server_build(&self, profile: Profile, triple: Option<&str>) -> (Command, PathBuf) {
        let (profile, directory) = profile.names();
        let mut command = self.cargo();
        command.args(["rustc", "--locked", "--profile", profile, "--package", "ferrozone"]);
        command.args(triple.map(|triple| format!("--target={triple}")));
        command.args(["--features", "brokers", "--bin", "ferrozone", "--"]);
        (command, self.target.join(triple.unwrap_or_default()).join(directory).join("ferrozone"))
    }

    /// Builds a program of this workspace and returns its path.
    ///
    /// Cargo chooses the features of all libraries by the targets of a call, and rebuilds almost
    /// everything if they differ from the last call's. So each profile keeps to one set. Asking for
    /// the workspace's examples selects the features of its tests.
    pub fn build_program(&self, name: &str, profile: Profile) -> Result<PathBuf> {
        let targets: &[&str] = match (profile, name) {
            (Profile::Sim, _) => &[
                "--package=ferrozone",
                "--package=sim",
                "--package=variants",
                "--package=checker",
                "--features=ferrozone/brokers",
            ],
            (Profile::Dev, "ferrozone") => {
                &["--workspace", "--examples", "--bin=ferrozone*", "--bin=checked-load"]
            }
            (Profile::Dev, _) => &["--workspace", "--examples", "--bin", name],
            _ => &["--package", name],
        };
        let (profile, directory) = profile.names();
        let mut command = self.cargo();
        command.args(["build", "--profile", profile]).args(targets);
        process::run(&mut command).with_context(|| format!("build {name}"))?;
        Ok(self.target.join(directory).join(name))
    }

    /// Returns `given`, or the path of a fresh build.
    pub fn given_or_built(&self, given: Option<&Path>, profile: Profile) -> Result<PathBuf> {
        match given {
            Some(path) => path.canonicalize().with_context(|| format!("find {}", path.display())),
            None => self.build_server(profile),
        }
    }
}

//! Runs stages, and builds what each needs when it is first needed. A failed stage does not stop
//! the others, so that one run shows everything to fix.
//!
//! The stages of a quick run use the dev build, because all parts share its crates. The others use
//! the sim profile for the simulator and the server. It keeps the debug assertions. Without
//! optimisation, a few idle clusters would take all of two cores.
//!
//! Not here: the list of stages (`stages`).

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, OnceLock};

use anyhow::{Context, Result};
use clap::ValueEnum;
use parking_lot::Mutex;
use xtask::counts::{self, Counts};
use xtask::process;
use xtask::venv::Venv;
use xtask::workspace::{Profile, Workspace};

use crate::package::{Processor, portable};
use crate::passes::Passes;
use crate::report::Report;
use crate::stages::{self, Level, Stage, Variant, Work};
use crate::{OperationsArguments, compose, operations, rust_tests};

/// The `nice` value of the background lane. It gets only the CPU time that the tests leave.
const LOWEST_PRIORITY: i32 = 19;

/// One call of cargo.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Build {
    /// The Rust tests, together with the server and the simulator of the dev profile.
    Tests,
    /// The server. In the sim profile, also the other programs that tests run.
    Server(Profile),
}

/// A run in progress.
pub(crate) struct Runner<'a> {
    workspace: &'a Workspace,
    pub(crate) report: Report,
    /// The profile of the server, instead of that of each stage.
    pub(crate) profile: Option<Profile>,
    /// Whether tests that have a short and a long version run the long one.
    pub(crate) has_long_runs: bool,
    /// Whether the server of the dev profile comes from the build of the Rust tests.
    pub(crate) has_test_build: bool,
    /// Where stages that pass are recorded.
    pub(crate) passes: Option<Passes>,
    /// The path of the server that each build has made, or `None` if the build failed.
    builds: Mutex<BTreeMap<Build, Arc<OnceLock<Option<PathBuf>>>>>,
}

impl<'a> Runner<'a> {
    pub(crate) fn new(workspace: &'a Workspace) -> Self {
        let (report, builds) = Default::default();
        Self {
            workspace,
            report,
            profile: None,
            has_long_runs: false,
            has_test_build: false,
            passes: None,
            builds,
        }
    }

    /// Runs the stages in two concurrent lanes. Each lane keeps their order.
    pub(crate) fn run_in_lanes(&self, stages: &[&Stage]) {
        let (background, foreground): (Vec<&Stage>, Vec<&Stage>) =
            stages.iter().partition(|stage| stage.is_background);

        std::thread::scope(|scope| {
            scope.spawn(|| {
                // On Linux this affects only this thread and the processes that it starts.
                if let Err(error) = rustix::process::nice(LOWEST_PRIORITY) {
                    eprintln!("warning: the background stages keep their priority: {error}");
                }
                background.iter().for_each(|stage| self.run(stage));
            });
            foreground.iter().for_each(|stage| self.run(stage));
        });
    }

    /// Runs a stage and adds it to the report.
    pub(crate) fn run(&self, stage: &Stage) {
        // A stage that fails now must not count as passed because it once did.
        self.passes.iter().for_each(|passes| passes.forget(stage.name));

        let (workspace, name, level) = (self.workspace, stage.name, *stage.levels.start());
        let is_full = level >= Level::Full;
        let profile = if is_full { Profile::Sim } else { Profile::Dev };
        let server_profile = self.profile.unwrap_or(profile);

        let server = match stage.work {
            Work::Build(build) => {
                if self.build(build).is_some() {
                    self.record_pass(name, Counts::default());
                }
                return;
            }
            Work::Check(_) | Work::Soak => Some(PathBuf::new()),
            Work::RustTests => self.build(Build::Tests),
            Work::Simulator(_) if !is_full => self.build(Build::Tests),
            Work::Simulator(_) => self.build(Build::Server(profile)),
            Work::DefaultBuild => self.build(Build::Server(Profile::Release)),
            _ if server_profile == Profile::Dev && self.has_test_build => self.build(Build::Tests),
            _ => self.build(Build::Server(server_profile)),
        };
        let counts = self.report.test(name, || {
            let server = server.context("its build has failed")?;
            let pytest = |kind| self.pytest(&server, server_profile, kind, level, stage.workers);
            let has_passed = match stage.work {
                Work::Build(_) => unreachable!("it was handled above"),
                Work::RustTests => return rust_tests::run(&rust_tests::build(workspace)?, is_full),
                Work::Simulator(runs) => {
                    let program = server.with_file_name("sim");
                    return runs.iter().map(|words| simulator(&program, words)).sum();
                }
                Work::Pytest(kind, words) => {
                    return run_pytest(workspace, name, pytest(kind)?.args(words));
                }
                Work::Files(paths) => {
                    let words = stages::pytest_arguments(paths);
                    return run_pytest(workspace, name, pytest(ServerKind::Inprocess)?.args(words));
                }
                Work::DefaultBuild => {
                    let mut command = pytest(ServerKind::Inprocess)?;
                    return run_pytest(
                        workspace,
                        name,
                        command.args(["-n0", "-s", "default_build"]),
                    );
                }
                Work::Variant(variant, words) => {
                    let mut command = pytest(ServerKind::Inprocess)?;
                    command.env("FERROZONE_BIN", build_variant(workspace, variant, &server)?);
                    command.env("FERROZONE_OTHER_BIN", &server);
                    return run_pytest(workspace, name, command.args(words));
                }
                Work::Soak => {
                    let binary = portable::build(workspace, Profile::Dist, Processor::OWN)?;
                    let mut command = pytest(ServerKind::Inprocess)?;
                    command.args(["-n", "0", "-s", "soak"]).env("FERROZONE_BIN", binary);
                    return run_pytest(workspace, name, &mut command);
                }
                Work::Benchmarks => {
                    let mut command = pytest(ServerKind::Inprocess)?;
                    command.args(["-n", "0", "-s", "-m", "benchmark"]);
                    return run_pytest(workspace, name, command.env("FERROZONE_BENCHMARK", "1"));
                }
                Work::Check(check) => check(workspace)?,
                Work::Manual => {
                    let arguments = OperationsArguments { binary: Some(server), verbose: false };
                    operations::run(workspace, &arguments)?
                }
                Work::Compose => compose::run_small(workspace, &server)?,
            };
            Ok(Counts::of_one(has_passed))
        });
        if counts.all_passed() {
            self.record_pass(name, counts);
        }
    }

    fn record_pass(&self, name: &str, counts: Counts) {
        if let Some(Err(error)) = self.passes.as_ref().map(|passes| passes.record(name, counts)) {
            eprintln!("warning: the next run will repeat {name}: {error:#}");
        }
    }

    /// Runs the tests of s3-tests/ that these arguments of pytest select.
    pub(crate) fn run_selected(&self, kind: ServerKind, words: &[String]) {
        let (name, profile) = ("selected", self.profile.unwrap_or(Profile::Dev));
        let Some(server) = self.build(Build::Server(profile)) else { return };

        self.report.test(name, || {
            let mut command = self.pytest(&server, profile, kind, Level::Full, stages::WORKERS)?;
            run_pytest(self.workspace, name, command.args(words))
        });
    }

    /// Does a build once, as a row of the report, and returns the path of its server. If the other
    /// lane is doing that build, waits for it.
    fn build(&self, build: Build) -> Option<PathBuf> {
        let (workspace, outcome) =
            (self.workspace, self.builds.lock().entry(build).or_default().clone());
        let run = || match build {
            Build::Tests => self.report.prepare("build the tests (dev)", || {
                rust_tests::build(workspace).map(|_| workspace.target("debug/ferrozone"))
            }),
            Build::Server(profile) => {
                let row = format!("build the server ({profile:?})").to_lowercase();
                self.report.prepare(&row, || workspace.build_server(profile))
            }
        };
        let server = outcome.get_or_init(run).clone();
        // Later stages test this build, even if the tree changes back.
        if let Some(passes) = &self.passes {
            passes.check_tree();
        }
        server
    }

    /// Returns the command that runs pytest against a kind of server.
    fn pytest(
        &self,
        server: &Path,
        profile: Profile,
        kind: ServerKind,
        level: Level,
        workers: usize,
    ) -> Result<Command> {
        let mut requirements = vec![self.workspace.path("s3-tests/requirements.txt")];
        if level > Level::Test {
            requirements.push(self.workspace.path("s3-tests/requirements-clients.txt"));
        }

        let mut command = Venv::ready(self.workspace, &requirements, &[])?.command();
        command
            .args(["-m", "pytest", "-q", "-n", &workers.to_string(), "--dist", "worksteal"])
            .env("FERROZONE_BIN", server)
            .env("FERROZONE_TRANSPORT", kind.name())
            .envs((profile == Profile::Sim).then_some(("FERROZONE_HAS_BROKERS", "1")))
            .envs(self.has_long_runs.then_some(("FERROZONE_LONG_RUNS", "1")));
        Ok(command)
    }
}

/// Returns a program that runs a variant of the server. `own` is the build for this machine.
fn build_variant(workspace: &Workspace, variant: Variant, own: &Path) -> Result<PathBuf> {
    // Tests and the manual's commands find it by its name.
    let (folder, command) = match variant {
        Variant::Portable => ("portable", Command::new(own.with_file_name("ferrozone-portable"))),
        Variant::Arm => {
            let binary = portable::build(workspace, Profile::Release, Processor::Aarch64)?;
            ("arm", Processor::Aarch64.run(&binary))
        }
    };
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    let words = String::from_iter(words.map(|word| format!("'{}' ", word.to_string_lossy())));

    let script = workspace.target(&format!("variants/{folder}/ferrozone"));
    std::fs::create_dir_all(workspace.target(&format!("variants/{folder}")))?;
    // Under the names `minio` and `mc`, the program behaves like these.
    let text = format!("#!/bin/bash\nQEMU_ARGV0=\"$0\" exec -a \"$0\" {words}\"$@\"\n");
    std::fs::write(&script, text)?;
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755))?;
    Ok(script)
}

/// Runs the simulator. It prints a line for each seed and each planted bug.
fn simulator(program: &Path, arguments: &str) -> Result<Counts> {
    let mut counts = Counts::default();
    let succeeded = process::tee(Command::new(program).args(arguments.split(' ')), |line| {
        let has_passed = if line.starts_with("seed ") {
            line.ends_with(", passed")
        } else if line.starts_with("bug ") {
            line.contains(": caught at ")
        } else if line.starts_with("scenario ") {
            !line.contains(": FAILED")
        } else {
            return;
        };
        counts += Counts::of_one(has_passed);
    })?;

    if !succeeded && counts.failed == 0 {
        counts += Counts::BROKEN_STEP;
    }
    Ok(counts)
}

/// The kind of server that s3-tests/ runs against.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ServerKind {
    /// One server with one directory.
    Inprocess,
    /// A cluster of processes.
    Cluster,
    /// One server with six disks, which codes all that it can at once.
    Coded,
    /// Three processes with one OM group each, for the tests in s3/.
    OmGroups,
}

impl ServerKind {
    /// Returns the name that the suite's harness expects.
    const fn name(self) -> &'static str {
        match self {
            Self::Inprocess => "inprocess",
            Self::Cluster => "cluster",
            Self::Coded => "coded",
            Self::OmGroups => "om-groups",
        }
    }
}

/// Runs a pytest command in s3-tests/ and counts its results, which stay in a file with this name.
pub(crate) fn run_pytest(
    workspace: &Workspace,
    name: &str,
    command: &mut Command,
) -> Result<Counts> {
    let results = workspace.target(&format!("s3-tests/{name}.xml"));
    if results.exists() {
        std::fs::remove_file(&results).context("remove the last run's results")?;
    }

    command
        .args(["-p", "no:cacheprovider"])
        .arg(format!("--junitxml={}", results.display()))
        .current_dir(workspace.path("s3-tests"));
    let succeeded = process::succeeds(command)?;

    let mut counts = if results.exists() {
        counts::sum(&counts::read_junit(&results)?)
    } else {
        Counts::default()
    };
    if !succeeded && counts.failed == 0 {
        counts += Counts::BROKEN_STEP;
    }
    Ok(counts)
}

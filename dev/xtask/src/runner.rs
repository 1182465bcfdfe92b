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

use anyhow::{Context, Result};
use clap::ValueEnum;
use xtask::counts::{self, Counts};
use xtask::process;
use xtask::venv::Venv;
use xtask::workspace::{Profile, Workspace};

use crate::package::{Processor, portable};
use crate::report::Report;
use crate::stages::{self, Level, Stage, Variant, Work};
use crate::{OperationsArguments, compose, operations, rust_tests};

/// A run in progress.
pub(crate) struct Runner<'a> {
    workspace: &'a Workspace,
    pub(crate) report: Report,
    /// The profile of the server, instead of that of each stage.
    pub(crate) profile: Option<Profile>,
    /// The programs that were asked for, by their row in the report. None if the build failed.
    programs: BTreeMap<String, Option<PathBuf>>,
}

impl<'a> Runner<'a> {
    pub(crate) fn new(workspace: &'a Workspace) -> Self {
        Self { workspace, report: Report::default(), profile: None, programs: BTreeMap::new() }
    }

    /// Runs a stage and adds it to the report.
    pub(crate) fn run(&mut self, stage: &Stage) {
        let (workspace, name, level) = (self.workspace, stage.name, *stage.levels.start());
        let is_full = level >= Level::Full;
        let profile = if is_full { Profile::Sim } else { Profile::Dev };
        let server_profile = self.profile.unwrap_or(profile);

        let program = match stage.work {
            Work::Check(_) | Work::RustTests | Work::Soak => Some(PathBuf::new()),
            Work::Simulator(_) => self.build("sim", profile),
            _ => self.build("ferrozone", server_profile),
        };
        self.report.test(name, || {
            let program = program.context("its build has failed")?;
            let pytest = |kind| pytest(workspace, &program, kind, level);
            let has_passed = match stage.work {
                Work::RustTests => return rust_tests::run(&rust_tests::build(workspace)?, is_full),
                Work::Simulator(runs) => {
                    return runs.iter().map(|words| simulator(&program, words)).sum();
                }
                Work::Pytest(kind, words) => {
                    return run_pytest(workspace, name, pytest(kind)?.args(words));
                }
                Work::Files(paths) => {
                    let words = stages::pytest_arguments(paths);
                    return run_pytest(workspace, name, pytest(ServerKind::Inprocess)?.args(words));
                }
                Work::Variant(variant, words) => {
                    let mut command = pytest(ServerKind::Inprocess)?;
                    command.env("FERROZONE_BIN", build_variant(workspace, variant, &program)?);
                    command.env("FERROZONE_OTHER_BIN", &program);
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
                    let arguments = OperationsArguments { binary: Some(program), verbose: false };
                    operations::run(workspace, &arguments)?
                }
                Work::Compose => compose::run_small(workspace, &program)?,
            };
            Ok(Counts::of_one(has_passed))
        });
    }

    /// Runs the tests of s3-tests/ that these arguments of pytest select.
    pub(crate) fn run_selected(&mut self, kind: ServerKind, words: &[String]) {
        let (workspace, name) = (self.workspace, "selected");
        let Some(server) = self.build("ferrozone", self.profile.unwrap_or(Profile::Dev)) else {
            return;
        };
        self.report.test(name, || {
            run_pytest(workspace, name, pytest(workspace, &server, kind, Level::Full)?.args(words))
        });
    }

    /// Builds a program once, as a row of the report.
    fn build(&mut self, name: &str, profile: Profile) -> Option<PathBuf> {
        let row = format!("build {name} ({profile:?})").to_lowercase();
        let Self { workspace, report, programs, .. } = self;
        let build = |row: &String| report.prepare(row, || workspace.build_program(name, profile));
        programs.entry(row).or_insert_with_key(build).clone()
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

/// Returns the command that runs pytest against a kind of server.
fn pytest(workspace: &Workspace, server: &Path, kind: ServerKind, level: Level) -> Result<Command> {
    let mut requirements = vec![workspace.path("s3-tests/requirements.txt")];
    if level > Level::Test {
        requirements.push(workspace.path("s3-tests/requirements-clients.txt"));
    }

    let mut command = Venv::ready(workspace, &requirements, &[])?.command();
    command
        .args(["-m", "pytest", "-q", "-n", "2", "--dist", "worksteal"])
        .env("FERROZONE_BIN", server)
        .env("FERROZONE_TRANSPORT", kind.name());
    Ok(command)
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

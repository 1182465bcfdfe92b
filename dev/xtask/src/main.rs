//! Build tooling: `cargo xtask test | ci | tidy | fuzz | compose-test | clients | package | release`.
//!
//! Everything that a fresh machine needs beyond Rust and Python 3 is made here (a Python venv under
//! `target/`), so that the README's commands are the whole set-up. Each command that runs tests
//! ends with the line `N passed, N failed`, and its exit code says the same.
//!
//! Not here: the tests themselves, and the benchmarks (`dev/bench`), to which this
//! program forwards their commands. It links no crate of the product.

mod checks;
mod clients;
mod compose;
mod fuzz;
mod operations;
mod package;
mod passes;
mod release;
mod report;
mod runner;
mod rust_tests;
mod stages;
mod tidy;
mod tools;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::builder::PossibleValuesParser;
use clap::{Args, Parser, Subcommand};
use xtask::process;
use xtask::workspace::{Profile, Workspace};

use crate::passes::Passes;
use crate::runner::{Runner, ServerKind};
use crate::stages::{Level, STAGES, Stage, Work};

/// The commands of dev/bench, which is built only when one of them is called.
const BENCH_COMMANDS: &[&str] =
    &["bench-cluster", "bench-keys", "bench-om", "bench-scm", "restart-million", "s3-tests"];

#[derive(Debug, Parser)]
#[command(name = "cargo xtask", about = "Builds, tests and measures Ferrozone")]
#[command(after_help = format!("Commands of dev/bench:\n  {}", BENCH_COMMANDS.join("\n  ")))]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the Rust tests, some seeds of the simulator, and s3-tests/ against a server built from
    /// this tree.
    Test(TestArguments),
    /// Run the quick checks and tests that a change must pass, or more of them, or single stages.
    Ci(CiArguments),
    /// Check the rules of CONTRIBUTING.md that no compiler checks.
    Tidy,
    /// Run the compose file and sync a tree while containers are killed. Needs root if no engine
    /// runs.
    ComposeTest(ComposeArguments),
    /// Install more clients and SDKs of several languages, and test them against the server of this
    /// tree.
    Clients(ClientsArguments),
    /// Run the commands of the manual on loopback.
    Operations(OperationsArguments),
    /// Build a portable binary, and pack it as a tarball, a Debian package, a wheel and images.
    Package(package::Arguments),
    /// Make, sign and publish all files of a release (RELEASING.md).
    Release(release::Arguments),
    /// Run the fuzz targets of dev/fuzz under libFuzzer. Needs a C++ compiler.
    Fuzz(fuzz::Arguments),
    #[command(external_subcommand)]
    Bench(Vec<String>),
}

/// What `ci` runs.
#[derive(Debug, Args)]
pub(crate) struct CiArguments {
    /// Also run the slow tests, and those of faults, clusters and the console. Needs root.
    #[arg(long)]
    full: bool,
    /// Like --full, and also test packages, the chart, brokers and other programs' clients.
    #[arg(long, conflicts_with = "full")]
    release: bool,
    /// Run only this stage, after the builds that it needs. May be repeated.
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = stage_names())]
    #[arg(conflicts_with_all = ["full", "release"])]
    stage: Vec<String>,
    /// Also repeat the stages that have already passed on this tree.
    #[arg(long)]
    again: bool,
    /// Leave this stage out. May be repeated.
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = stage_names())]
    skip: Vec<String>,
    /// Print the names of the stages instead of running them.
    #[arg(long)]
    list: bool,
    /// Seconds that `.ci/run` took before it started this program, for the table of stages.
    #[arg(long, hide = true)]
    setup_seconds: Option<u64>,
}

impl CiArguments {
    fn includes(&self, stage: &Stage) -> bool {
        let is_in = |names: &[String]| names.iter().any(|name| name == stage.name);
        let is_wanted = match self {
            Self { release: true, .. } => stage.levels.contains(&Level::Release),
            Self { full: true, .. } => stage.levels.contains(&Level::Full),
            _ if self.stage.is_empty() => stage.levels.contains(&Level::Quick),
            _ => is_in(&self.stage),
        };
        is_wanted && !is_in(&self.skip)
    }
}

fn stage_names() -> PossibleValuesParser {
    PossibleValuesParser::new(STAGES.iter().map(|stage| stage.name))
}

/// What `compose-test` runs.
#[derive(Debug, Args)]
pub(crate) struct ComposeArguments {
    /// Use this server binary instead of building one.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Pack a debug build, which is slower but built sooner.
    #[arg(long, conflicts_with = "binary")]
    debug: bool,
    /// Number of files in the tree.
    #[arg(long, default_value_t = 1500)]
    files: u64,
    /// Minimum size of the tree in MB.
    #[arg(long, default_value_t = 150)]
    megabytes: u64,
    /// Time limit in seconds.
    #[arg(long, default_value_t = 900)]
    deadline: u64,
}

/// What `clients` runs.
#[derive(Debug, Args)]
pub(crate) struct ClientsArguments {
    /// Run only the tests whose name contains this, such as `rust` or `s5cmd`.
    name: Option<String>,
    /// Use this server binary instead of building a debug one.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

/// What `operations` runs.
#[derive(Debug, Args, Default)]
pub(crate) struct OperationsArguments {
    /// Use this server binary instead of building a debug one.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Print the output of every command.
    #[arg(long)]
    verbose: bool,
}

/// What `test` runs.
#[derive(Debug, Args, Default)]
pub(crate) struct TestArguments {
    /// Only the Rust tests.
    #[arg(long, conflicts_with = "python_only")]
    rust_only: bool,
    /// Only s3-tests/.
    #[arg(long)]
    python_only: bool,
    /// Run s3-tests/ against a release build.
    #[arg(long)]
    release: bool,
    /// Run only s3-tests/, and only over this.
    #[arg(long, value_name = "WHAT", conflicts_with_all = ["rust_only"])]
    over: Option<ServerKind>,
    /// More arguments for pytest, e.g. `-- -k listing`.
    #[arg(last = true, conflicts_with = "rust_only")]
    pytest: Vec<String>,
}

fn main() -> ExitCode {
    process::exit_code(run(Arguments::parse().command))
}

/// Runs a command. Returns true if all that ran passed.
fn run(command: Command) -> Result<bool> {
    let workspace = Workspace::find()?;
    match command {
        Command::Test(arguments) => Ok(test(&workspace, &arguments)),
        Command::Ci(arguments) => Ok(ci(&workspace, &arguments)),
        Command::Tidy => checks::tidy(&workspace),
        Command::ComposeTest(arguments) => compose::run(&workspace, &arguments),
        Command::Clients(arguments) => {
            let counts = clients::run(&workspace, &arguments)?;
            println!("{counts}");
            Ok(counts.all_passed())
        }
        Command::Operations(arguments) => operations::run(&workspace, &arguments),
        Command::Package(arguments) => package::run(&workspace, &arguments),
        Command::Release(arguments) => release::run(&workspace, &arguments),
        Command::Fuzz(arguments) => fuzz::run(&workspace, &arguments),
        Command::Bench(words) => {
            let name = words[0].as_str();
            ensure!(BENCH_COMMANDS.contains(&name), "unknown command {name}; try --help");
            let bench = workspace.build_program("bench", Profile::Dev)?;
            process::succeeds(std::process::Command::new(bench).args(words))
        }
    }
}

fn test(workspace: &Workspace, arguments: &TestArguments) -> bool {
    let mut runner = Runner::new(workspace);
    runner.profile = arguments.release.then_some(Profile::Release);
    runner.has_test_build = !arguments.python_only && arguments.over.is_none();
    runner.passes = (!arguments.release).then(|| Passes::open(workspace, false)).flatten();
    let is_selected = arguments.over.is_some() || !arguments.pytest.is_empty();

    for stage in STAGES.iter().filter(|stage| stage.levels.contains(&Level::Test)) {
        let is_left_out = match stage.work {
            Work::Pytest(..) => arguments.rust_only || is_selected,
            _ => arguments.python_only || arguments.over.is_some(),
        };
        if !is_left_out {
            runner.run(stage);
        }
    }
    if is_selected {
        runner.run_selected(arguments.over.unwrap_or(ServerKind::Inprocess), &arguments.pytest);
    }

    println!("{}", runner.report);
    runner.report.counts().all_passed()
}

fn ci(workspace: &Workspace, arguments: &CiArguments) -> bool {
    let stages = STAGES.iter().filter(|stage| arguments.includes(stage));
    if arguments.list {
        stages.for_each(|stage| println!("{}", stage.name));
        return true;
    }

    let mut runner = Runner::new(workspace);
    if let Some(seconds) = arguments.setup_seconds {
        runner.report.record("before `cargo xtask ci`", Duration::from_secs(seconds));
    }
    runner.has_long_runs = arguments.release;
    runner.has_test_build = arguments.stage.is_empty();
    runner.passes = Passes::open(workspace, arguments.release);

    let resumed = runner.passes.as_ref().filter(|_| arguments.stage.is_empty() && !arguments.again);
    let mut due = Vec::new();
    for stage in stages {
        match resumed.and_then(|passes| passes.counts_of(stage.name)) {
            Some(counts) => runner.report.record_earlier(stage.name, counts),
            None => due.push(stage),
        }
    }
    if arguments.full || arguments.release {
        runner.run_in_lanes(&due);
    } else {
        due.iter().for_each(|stage| runner.run(stage));
    }

    println!("{}", runner.report);
    runner.report.counts().all_passed()
}

//! Build tooling: `cargo xtask test | ci | tidy | fuzz | compose-test | clients | package`.
//!
//! Everything that a fresh machine needs beyond Rust and Python 3 is made here (a Python venv under
//! `target/`), so that the README's commands are the whole set-up. Each command that runs tests
//! ends with the line `N passed, N failed`, and its exit code says the same.
//!
//! Not here: the tests themselves, and the benchmarks and fault tests (`dev/bench`), to which this
//! program forwards their commands. It links no crate of the product.

mod checks;
mod clients;
mod compose;
mod fuzz;
mod operations;
mod package;
mod rust_tests;
mod stages;
mod test;
mod tidy;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Args, Parser, Subcommand};
use xtask::process;
use xtask::workspace::{Profile, Workspace};

use crate::stages::Stages;

/// The commands of dev/bench, which is built only when one of them is called.
const BENCH_COMMANDS: &[&str] = &[
    "bench-cluster",
    "bench-keys",
    "bench-om",
    "chaos",
    "failover",
    "repair",
    "replace",
    "restart-million",
    "s3-tests",
];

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
    /// Check format, tidy and Clippy, then run `test --smoke`. With `--full`, run every check and
    /// test.
    Ci(CiArguments),
    /// Check the rules of CONTRIBUTING.md that no compiler checks.
    Tidy,
    /// Run the compose file and sync a tree while containers are killed. Needs root if no engine
    /// runs.
    ComposeTest(ComposeArguments),
    /// Install more clients and SDKs of several languages, and test them against the server of this
    /// tree.
    Clients(ClientsArguments),
    /// Run the commands of docs/operations.md, disks.md, tutorial.md and clients.md on loopback.
    Operations(OperationsArguments),
    /// Build a portable binary, and pack it as a tarball, a Debian package, a wheel and images.
    Package(package::Arguments),
    /// Run the fuzz targets of dev/fuzz under libFuzzer. Needs a C++ compiler.
    Fuzz(fuzz::Arguments),
    #[command(external_subcommand)]
    Bench(Vec<String>),
}

/// What `ci` runs.
#[derive(Debug, Args)]
pub(crate) struct CiArguments {
    /// Also check rustdoc, licences and the console's page, and run `test --full` and
    /// `compose-test`.
    #[arg(long)]
    full: bool,
    /// Do not run the compose file. For a machine without a docker engine and without root.
    #[arg(long, requires = "full")]
    without_compose: bool,
    /// Run only the stages whose name contains this text, and the builds. May be repeated.
    #[arg(long, value_name = "TEXT")]
    only: Vec<String>,
    /// Seconds that `.ci/run` took before it started this program, for the table of stages.
    #[arg(long, hide = true)]
    setup_seconds: Option<u64>,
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
    /// Also run a short test of a cluster and one in a browser, as `ci` does. Needs chromium.
    #[arg(long)]
    smoke: bool,
    /// Run every test: slow ones, more seeds, other programs' clients, HTTP between the roles, a
    /// cluster, the manual.
    #[arg(long)]
    full: bool,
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
    over: Option<test::ServerKind>,
    /// More arguments for pytest, e.g. `-- -k listing`.
    #[arg(last = true)]
    pytest: Vec<String>,
}

fn main() -> ExitCode {
    process::exit_code(run(Arguments::parse().command))
}

/// Runs a command. Returns true if all that ran passed.
fn run(command: Command) -> Result<bool> {
    let workspace = Workspace::find()?;
    match command {
        Command::Test(arguments) => {
            let mut stages = Stages::default();
            test::run(&workspace, &arguments, &mut stages);
            println!("{stages}");
            Ok(stages.counts().all_passed())
        }
        Command::Ci(CiArguments { full, without_compose, only, setup_seconds }) => {
            let mut stages = Stages::only(only);
            if let Some(seconds) = setup_seconds {
                stages.record("system packages and first build", Duration::from_secs(seconds));
            }

            checks::run(&workspace, full, &mut stages);
            test::run(
                &workspace,
                &TestArguments { smoke: true, full, ..TestArguments::default() },
                &mut stages,
            );
            if full && !without_compose {
                stages.check("compose file", || compose::run_small(&workspace));
            }

            println!("{stages}");
            Ok(stages.counts().all_passed())
        }
        Command::Tidy => {
            let findings = tidy::check(&workspace)?;
            tidy::report(&findings);
            Ok(findings.is_empty())
        }
        Command::ComposeTest(arguments) => compose::run(&workspace, &arguments),
        Command::Clients(arguments) => {
            let counts = clients::run(&workspace, &arguments)?;
            println!("{counts}");
            Ok(counts.all_passed())
        }
        Command::Operations(arguments) => operations::run(&workspace, &arguments),
        Command::Package(arguments) => package::run(&workspace, &arguments),
        Command::Fuzz(arguments) => fuzz::run(&workspace, &arguments),
        Command::Bench(words) => {
            let name = words[0].as_str();
            ensure!(BENCH_COMMANDS.contains(&name), "unknown command {name}; try --help");
            let bench = workspace.build_program("bench", Profile::Dev)?;
            process::succeeds(std::process::Command::new(bench).args(words))
        }
    }
}

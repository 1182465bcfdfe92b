//! Build tooling: `cargo xtask test | ci | tidy | s3-tests | restart-million | chaos | failover |
//! repair | replace | compose-test | clients | bench-om | bench-cluster | bench-keys | package`.
//!
//! Everything that a fresh machine needs beyond Rust and Python 3 is made here (a Python venv under
//! `target/`), so that the README's commands are the whole set-up. Each command that runs tests
//! ends with the line `N passed, N failed`, and its exit code says the same.
//!
//! Not here: the comparison of `docs/benchmarks.md` (`dev/bench/compare.py`, `ferrozone bench`) and
//! the tests themselves.

mod bench;
mod ceph;
mod chaos;
mod checks;
mod clients;
mod compose;
mod containers;
mod corpus;
mod counts;
mod failover;
mod million;
mod operations;
mod package;
mod process;
mod repair;
mod replace;
mod rig;
mod rust_tests;
mod server;
mod stages;
mod stopwatch;
mod test;
mod tidy;
mod venv;
mod whole;
mod workspace;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use clap::{Args, Parser, Subcommand};

use crate::stages::Stages;
use crate::workspace::Workspace;

#[derive(Debug, Parser)]
#[command(name = "cargo xtask", about = "Builds, tests and measures Ferrozone")]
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
    /// Run a checkout of ceph/s3-tests against a fresh release server or a cluster.
    S3Tests(CephArguments),
    /// Measure a published build on a quiet machine: restart, idle memory, memory under uploads.
    RestartMillion(MillionArguments),
    /// Break a cluster of real processes under load and check the answers that clients got. Needs
    /// root.
    Chaos(ChaosArguments),
    /// Kill the leader again and again, and measure the time until writes go on.
    Failover(FailoverArguments),
    /// Lose a datanode for good, and measure how long and how fast its data is copied until three
    /// datanodes have it.
    Repair(RepairArguments),
    /// Let a datanode and a meta node lose their disks, and replace each by two commands.
    Replace(ReplaceArguments),
    /// Run the compose file and sync a tree while containers are killed. Needs root if no engine
    /// runs.
    ComposeTest(ComposeArguments),
    /// Measure commits of keys through three voters of OM at full load.
    BenchOm(bench::om::Arguments),
    /// Measure PUT and GET through gateways and three replicas at full load.
    BenchCluster(bench::cluster::Arguments),
    /// Measure OM with one voter and millions of keys: rate, memory, files, listings, restart after
    /// SIGKILL.
    BenchKeys(bench::keys::Arguments),
    /// Install more clients and SDKs of several languages, and test them against the server of this
    /// tree.
    Clients(ClientsArguments),
    /// Run the commands of docs/operations.md, tutorial.md and clients.md on loopback.
    Operations(OperationsArguments),
    /// Make a Debian package.
    Package(PackageArguments),
}

/// What `package` packs.
#[derive(Debug, Args)]
pub(crate) struct PackageArguments {
    /// Pack this binary instead of building one.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Folder for the package [default: target/package].
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

/// What `ci` runs.
#[derive(Debug, Args)]
pub(crate) struct CiArguments {
    /// Also check rustdoc and the console's page, and run `test --full` and `compose-test`.
    #[arg(long)]
    full: bool,
    /// Do not run the compose file. For a machine without a docker engine and without root.
    #[arg(long, requires = "full")]
    without_compose: bool,
    /// Seconds that `.ci/run` took before it started this program, for the table of stages.
    #[arg(long, hide = true)]
    setup_seconds: Option<u64>,
}

/// What `chaos` does.
#[derive(Debug, Args)]
pub(crate) struct ChaosArguments {
    /// Number of faults, one after another.
    #[arg(long, default_value_t = 200)]
    faults: u64,
    /// Seed of the faults. The same seed gives the same faults.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of nodes with OM and SCM.
    #[arg(long, default_value_t = 3)]
    metas: usize,
    /// Number of nodes with a datanode, three or more. With three, every key lies on all of them.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u64).range(3..=16))]
    datanodes: u64,
    /// Directory for the cluster. Its old content is deleted first, and the new one is kept.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Use this server binary instead of building one.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

/// What `failover` measures.
#[derive(Debug, Args)]
pub(crate) struct FailoverArguments {
    /// Number of times that the leader is killed.
    #[arg(long, default_value_t = 20)]
    rounds: u32,
    /// Use this server binary instead of building one.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

/// What `repair` measures.
#[derive(Debug, Args)]
pub(crate) struct RepairArguments {
    /// Minimum size of the data on the datanode. The disk needs a little over three times as much.
    #[arg(long, default_value = "256MiB", value_parser = corpus::parse_size)]
    bytes: u64,
    /// scm.repair_bandwidth [default: the server's; 0B is no limit].
    #[arg(long, value_name = "SIZE")]
    bandwidth: Option<String>,
    /// Directory for the cluster. Its old content is deleted first.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Use this server binary instead of building one.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

/// What `replace` runs.
#[derive(Debug, Args)]
pub(crate) struct ReplaceArguments {
    /// Size of the data.
    #[arg(long, default_value = "192MiB", value_parser = corpus::parse_size)]
    bytes: u64,
    /// Replace only this kind of node.
    #[arg(long, value_enum)]
    only: Option<replace::Part>,
    /// Directory for the cluster. Its old content is deleted first.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Use this server binary instead of building one.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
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
    over: Option<test::Over>,
    /// More arguments for pytest, e.g. `-- -k listing`.
    #[arg(last = true)]
    pytest: Vec<String>,
}

/// What `s3-tests` runs.
#[derive(Debug, Args)]
pub(crate) struct CephArguments {
    /// Directory of the unpatched checkout.
    path: PathBuf,
    /// Groups of s3-tests/s3/ceph/groups.json [default: every core group, C-...].
    groups: Vec<String>,
    /// List the tests that did not pass, with group and first line of the message.
    #[arg(long)]
    failed: bool,
    /// Copy the server's log to this file.
    #[arg(long, value_name = "FILE")]
    keep_log: Option<PathBuf>,
    /// Use this server binary instead of building one.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Only tests whose name contains this.
    #[arg(short, long, value_name = "WORD")]
    keyword: Option<String>,
    /// Use three meta nodes, three datanodes and two gateways, and test through one of the
    /// gateways.
    #[arg(long)]
    cluster: bool,
}

/// What `restart-million` measures.
#[derive(Debug, Args)]
pub(crate) struct MillionArguments {
    /// Number of keys to load before the kill.
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    /// A fresh data directory [default: a temporary one].
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Measure only the idle memory of a fresh server.
    #[arg(long, conflicts_with = "uploads")]
    idle: bool,
    /// Measure only the memory while 64 clients each upload 256 MiB.
    #[arg(long)]
    uploads: bool,
    /// Use this server binary instead of building one.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match run(arguments.command) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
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
        Command::Ci(CiArguments { full, without_compose, setup_seconds }) => {
            let mut stages = Stages::default();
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
        Command::S3Tests(arguments) => ceph::run(&workspace, &arguments),
        Command::Chaos(arguments) => chaos::run(&workspace, &arguments),
        Command::Failover(arguments) => failover::run(&workspace, &arguments),
        Command::Repair(arguments) => repair::run(&workspace, &arguments),
        Command::Replace(arguments) => replace::run(&workspace, &arguments),
        Command::ComposeTest(arguments) => compose::run(&workspace, &arguments),
        Command::Clients(arguments) => {
            let counts = clients::run(&workspace, &arguments)?;
            println!("{counts}");
            Ok(counts.all_passed())
        }
        Command::Operations(arguments) => operations::run(&workspace, &arguments),
        Command::Package(arguments) => package::run(&workspace, &arguments),
        Command::RestartMillion(arguments) => million::run(&workspace, &arguments),
        Command::BenchOm(arguments) => bench::optimised(&workspace, &arguments.common, || {
            bench::om::run(&workspace, &arguments)
        }),
        Command::BenchCluster(arguments) => bench::optimised(&workspace, &arguments.common, || {
            bench::cluster::run(&workspace, &arguments)
        }),
        Command::BenchKeys(arguments) => bench::optimised(&workspace, &arguments.common, || {
            bench::keys::run(&workspace, &arguments)
        }),
    }
}

//! Benchmarks that run real server processes. `cargo xtask` forwards these
//! commands to this program.
//!
//! Not here: starting and killing the processes (`harness`), the comparisons with other servers and
//! clients (the Python scripts beside `src/`).

mod ceph;
mod load;
mod million;
mod scm_scale;

use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;
use xtask::process;
use xtask::workspace::Workspace;

/// A new command also needs its name in xtask's `BENCH_COMMANDS`.
#[derive(Debug, Parser)]
#[command(bin_name = "cargo xtask", about = "Measures Ferrozone")]
enum Command {
    /// Run a checkout of ceph/s3-tests against a fresh release server or a cluster.
    S3Tests(ceph::Arguments),
    /// Measure a published build on a quiet machine: restart, idle memory, memory under uploads.
    RestartMillion(million::Arguments),
    /// Measure commits of keys through three voters of OM at full load.
    BenchOm(load::om::Arguments),
    /// Measure PUT and GET through gateways and three replicas at full load.
    BenchCluster(load::cluster::Arguments),
    /// Measure OM with one voter and millions of keys: rate, memory, files, listings, restart after
    /// SIGKILL.
    BenchKeys(load::keys::Arguments),
    /// Measure SCM with 1,200 datanodes and a million containers.
    BenchScm(scm_scale::Arguments),
}

fn main() -> ExitCode {
    process::exit_code(run(Command::parse()))
}

/// Runs a command. Returns true if all that ran passed.
fn run(command: Command) -> Result<bool> {
    let workspace = Workspace::find()?;
    match command {
        Command::S3Tests(arguments) => ceph::run(&workspace, &arguments),
        Command::RestartMillion(arguments) => million::run(&workspace, &arguments),
        Command::BenchOm(arguments) => {
            load::optimised(&workspace, &arguments.common, || load::om::run(&workspace, &arguments))
        }
        Command::BenchCluster(arguments) => load::optimised(&workspace, &arguments.common, || {
            load::cluster::run(&workspace, &arguments)
        }),
        Command::BenchScm(arguments) => load::optimised(&workspace, &arguments.common, || {
            scm_scale::run(&workspace, &arguments)
        }),
        Command::BenchKeys(arguments) => load::optimised(&workspace, &arguments.common, || {
            load::keys::run(&workspace, &arguments)
        }),
    }
}

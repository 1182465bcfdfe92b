//! Measurements of a cluster of real processes: `bench-om`,
//! `bench-cluster`, `bench-keys`.
//!
//! Each one makes a volume, starts a cluster on it, loads it, and prints Markdown rows. The load
//! shares the machine's cores with the cluster, as in `dev/bench/compare.py`. The processor time of
//! the load is a column, so that readers see what a machine of its own would have saved.
//!
//! Code map: `om` (commits through three voters), `cluster` (S3 through gateways and datanodes),
//! `keys` (one voter with millions of keys), `om_load` (clients of OM), `volume` (where data is
//! stored), `cost` (what processes use).
//!
//! Not here: comparing a single server with others (`dev/bench/compare.py`), limits that a release
//! must keep (`million`).

pub(crate) mod cluster;
pub(crate) mod cost;
pub(crate) mod keys;
pub(crate) mod om;
mod om_load;
mod volume;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use clap::Args;
use xtask::process;
use xtask::workspace::{Profile, Workspace};

use self::volume::Volume;

/// What is durable when OM answers, for the report.
const DURABILITY: &str = "durability: a voter has the entry in its Raft log, with fdatasync, \
                          before it acknowledges it; state is checkpointed behind";

/// Arguments of all these measurements.
#[derive(Debug, Args)]
pub(crate) struct CommonArguments {
    /// Use this server binary instead of building one.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Directory for the volume's image. It is deleted before and after the run
    /// [default: one under target/].
    #[arg(long)]
    pub(crate) dir: Option<PathBuf>,
    /// Do not optimise the load. It starts sooner, but takes more of the machine.
    #[arg(long)]
    unoptimised: bool,
}

/// Runs `measure` in an optimised build of this tool, because the load of a debug build would cost
/// more than the cluster.
pub(crate) fn optimised(
    workspace: &Workspace,
    common: &CommonArguments,
    measure: impl FnOnce() -> Result<bool>,
) -> Result<bool> {
    if !cfg!(debug_assertions) || common.unoptimised {
        return measure();
    }
    let tool = workspace.build_program("bench", Profile::Dist)?;
    process::succeeds(Command::new(tool).args(std::env::args_os().skip(1)))
}

/// Prints the beginning of a report: what was run, on which machine, and
/// what was durable.
fn print_heading(workspace: &Workspace, binary: &Path, title: &str, volume: &Volume) -> Result<()> {
    let asked: Vec<String> = std::env::args().skip(1).collect();
    let commit = output_of(
        Command::new("git").args(["rev-parse", "--short", "HEAD"]).current_dir(workspace.root()),
    );
    let server = output_of(Command::new(binary).arg("--version"));
    let cpus = std::fs::read_to_string("/proc/cpuinfo").context("read the processors")?;
    let model = cpus.lines().find_map(|line| line.strip_prefix("model name")).unwrap_or_default();

    println!("## {title}\n");
    println!("By `cargo xtask {}`, commit {commit}, {server}.\n", asked.join(" "));
    println!(
        "- {} cores of {}, Linux {}; all nodes and the load share them, and one {} volume",
        std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
        model.trim_start_matches([' ', '\t', ':']),
        output_of(Command::new("uname").arg("-r")),
        volume.kind(),
    );
    println!("- {DURABILITY}");
    Ok(())
}

/// Returns the line that a program prints, or "unknown" if it fails.
fn output_of(command: &mut Command) -> String {
    let outcome = command.output().ok().filter(|outcome| outcome.status.success());
    let line = outcome.map(|outcome| String::from_utf8_lossy(&outcome.stdout).trim().to_owned());
    line.unwrap_or_else(|| "unknown".to_owned())
}

/// Makes a runtime with one thread. Clients that wake each other across cores would take time from
/// the servers.
fn runtime() -> Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build().context("start tokio")
}

fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// Formats a figure with fewer decimals the larger it is.
fn shown(value: f64) -> String {
    match value {
        value if value >= 1000.0 => {
            let digits = format!("{value:.0}");
            let (head, tail) = digits.split_at(digits.len() - 3);
            format!("{head},{tail}")
        }
        value if value >= 100.0 => format!("{value:.0}"),
        value if value >= 10.0 => format!("{value:.1}"),
        value => format!("{value:.3}"),
    }
}

/// Formats a row of a Markdown table.
fn row<T: AsRef<str>>(cells: impl IntoIterator<Item = T>) -> String {
    cells.into_iter().fold(String::from("|"), |row, cell| row + " " + cell.as_ref() + " |")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_show_what_they_are_good_for() {
        assert_eq!(
            [0.12345, 12.34, 123.4, 9876.5, 123_456.0].map(shown),
            ["0.123", "12.3", "123", "9,876", "123,456"]
        );
        assert_eq!(row(["a", "b"]), "| a | b |");
    }
}

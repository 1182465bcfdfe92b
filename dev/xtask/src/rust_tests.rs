//! Builds the Rust test programs and runs several of them at once.
//!
//! `cargo test` runs them in turn, and many of them mostly wait for timers or for their last test.

use std::num::NonZero;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use xtask::counts::Counts;
use xtask::workspace::Workspace;

/// Tests in a module with this name take long or depend on timing. Only a full run includes them.
const SLOW_MODULE: &str = "slow::";

/// The seed of property tests in a quick run, so that a failure comes from the change. A full run
/// draws new seeds.
const PROPERTY_SEED: &str = "1";

/// Maximum number of test programs that run at once. Each of them starts a thread for every core.
const PROGRAMS_AT_ONCE_MAX: usize = 4;

/// A test program that cargo has built.
#[derive(Debug)]
pub(crate) struct TestProgram {
    executable: PathBuf,
    /// The directory of its package, where its tests expect to run.
    directory: PathBuf,
}

/// Builds the tests of the workspace, the server and the simulator. Returns the test programs.
pub(crate) fn build(workspace: &Workspace) -> Result<Vec<TestProgram>> {
    let output = workspace
        .cargo()
        .args(["build", "--workspace", "--tests"])
        .args(["--bin=ferrozone", "--bin=ferrozone-portable", "--bin=sim"])
        .arg("--message-format=json-render-diagnostics")
        .stderr(Stdio::inherit())
        .output()
        .context("run cargo build")?;
    ensure!(output.status.success(), "cargo build failed");

    let mut programs = Vec::new();
    for message in serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>() {
        let message = message.context("read cargo's messages")?;
        if message["profile"]["test"] == true {
            let path =
                |field| message[field].as_str().map(PathBuf::from).context("cargo names no path");
            let directory = path("manifest_path")?.with_file_name("");
            programs.push(TestProgram { executable: path("executable")?, directory });
        }
    }

    programs.sort_by(|left, right| left.executable.cmp(&right.executable));
    Ok(programs)
}

/// Runs the programs. It prints one line for each that passes, and the whole output of each that
/// fails.
pub(crate) fn run(programs: &[TestProgram], is_full: bool) -> Result<Counts> {
    let next = AtomicUsize::new(0);
    let work = || {
        std::iter::from_fn(|| programs.get(next.fetch_add(1, Ordering::Relaxed)))
            .map(|program| program.run(is_full))
            .sum::<Result<Counts>>()
    };

    let at_once =
        std::thread::available_parallelism().map_or(1, NonZero::get).min(PROGRAMS_AT_ONCE_MAX);
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..at_once).map(|_| scope.spawn(work)).collect();
        workers.into_iter().map(|worker| worker.join().unwrap_or(Ok(Counts::BROKEN_STEP))).sum()
    })
}

impl TestProgram {
    fn run(&self, is_full: bool) -> Result<Counts> {
        let name = self.executable.display();
        let mut command = Command::new(&self.executable);
        command.current_dir(&self.directory).env("CARGO_MANIFEST_DIR", &self.directory);
        if !is_full {
            command.args(["--skip", SLOW_MODULE]).env("PROPTEST_RNG_SEED", PROPERTY_SEED);
        }

        let output = command.output().with_context(|| format!("run {name}"))?;

        let printed = String::from_utf8_lossy(&output.stdout);
        let summary =
            printed.lines().rev().find_map(|line| Some((line, Counts::of_cargo_line(line)?)));
        if let (Some((line, counts)), true) = (summary, output.status.success()) {
            println!("{name}: {line}");
            return Ok(counts);
        }

        println!(
            "{name} FAILED ({}):\n{printed}{}",
            output.status,
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(summary
            .map(|(_, counts)| counts)
            .filter(|counts| counts.failed > 0)
            .unwrap_or(Counts::BROKEN_STEP))
    }
}

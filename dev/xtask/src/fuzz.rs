//! `cargo xtask fuzz`: builds the targets of dev/fuzz with coverage counters, and runs them under
//! libFuzzer, one per core.
//!
//! cargo-fuzz would build every dependency again. Here a wrapper around rustc instruments only our
//! crates, on the stable toolchain, and most dependencies come from the dev build.
//!
//! `target/fuzz/TARGET/` holds the corpus, which grows from run to run, the log, and failed inputs.

use std::fs::{self, File};
use std::num::NonZero;
use std::path::PathBuf;
use std::process::{Child, Command};

use anyhow::{Context, Result, ensure};
use clap::Args;
use xtask::counts::Counts;
use xtask::process;
use xtask::workspace::Workspace;

/// An input fails if it takes more seconds, or brings the process to more memory, than this.
const LIMITS: [&str; 2] = ["-timeout=20", "-rss_limit_mb=1024"];

/// What `fuzz` runs.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// The targets to run [default: all].
    targets: Vec<String>,
    /// How long each target runs.
    #[arg(long, default_value = "120")]
    seconds: NonZero<u32>,
    /// Run only this saved input.
    #[arg(long, value_name = "FILE", requires = "targets")]
    input: Option<PathBuf>,
}

/// Runs the targets. Returns true if no input failed.
pub(crate) fn run(workspace: &Workspace, arguments: &Arguments) -> Result<bool> {
    // As in `Workspace::build_program`, an example of the whole workspace has the tests' features.
    let mut build = workspace.cargo();
    build.args(["build", "--workspace", "--example", "fuzzer", "--features", "fuzz/libfuzzer"]);
    process::run(build.env("RUSTC_WORKSPACE_WRAPPER", workspace.path("dev/fuzz/instrument.sh")))?;

    let listing = fuzzer(workspace).env_remove("FUZZ_TARGET").output()?;
    let listing = String::from_utf8(listing.stdout)?;
    let known: Vec<String> = listing.lines().map(str::to_owned).collect();
    let targets = if arguments.targets.is_empty() { &known } else { &arguments.targets };
    ensure!(targets.iter().all(|name| known.contains(name)), "the targets are:\n{listing}");

    let mut counts = Counts::default();
    for batch in targets.chunks(std::thread::available_parallelism().map_or(1, NonZero::get)) {
        let runs: Vec<_> =
            batch.iter().map(|name| Run::start(workspace, name, arguments)).collect();
        for run in runs {
            counts += Counts::of_one(run?.finish()?);
        }
    }
    println!("{counts}");
    Ok(counts.all_passed())
}

fn fuzzer(workspace: &Workspace) -> Command {
    Command::new(workspace.target("debug/examples/fuzzer"))
}

/// A process that fuzzes one target.
struct Run<'a> {
    name: &'a str,
    directory: PathBuf,
    child: Child,
}

impl<'a> Run<'a> {
    fn start(workspace: &Workspace, name: &'a str, arguments: &Arguments) -> Result<Self> {
        let directory = workspace.target("fuzz").join(name);
        let (corpus, scratch) = (directory.join("corpus"), directory.join("scratch"));
        fs::create_dir_all(&corpus)?;
        fs::create_dir_all(&scratch)?;

        let child = fuzzer(workspace)
            .args(LIMITS)
            // That schedule sorts features by insertion, and a server has a hundred thousand.
            .arg("-entropic=0")
            .arg(format!("-max_total_time={}", arguments.seconds))
            .arg(format!("-artifact_prefix={}/", directory.display()))
            .arg(arguments.input.as_ref().unwrap_or(&corpus))
            .env("FUZZ_TARGET", name)
            .env("FUZZ_CORPUS", &corpus)
            .env("TMPDIR", scratch)
            // A panic needs its backtrace. The errors of refused inputs would be slowed by theirs.
            .envs([("RUST_BACKTRACE", "1"), ("RUST_LIB_BACKTRACE", "0")])
            .stderr(File::create(directory.join("log"))?)
            .spawn()
            .context("start the fuzzer")?;
        Ok(Self { name, directory, child })
    }

    /// Waits for the end and prints the result. Returns true if no input failed.
    fn finish(mut self) -> Result<bool> {
        let has_passed = self.child.wait()?.success();
        fs::remove_dir_all(self.directory.join("scratch"))?;

        let log = fs::read(self.directory.join("log"))?;
        let log = String::from_utf8_lossy(&log);
        if !has_passed {
            log.lines().filter(|line| progress(line).is_none()).for_each(|line| println!("{line}"));
        }

        let (_, at_start) = log.lines().find_map(progress).unwrap_or_default();
        let (runs, edges) = log.lines().rev().find_map(progress).unwrap_or_default();
        let (name, result) = (self.name, if has_passed { "passed" } else { "FAILED" });
        println!("{name:10} {runs:9} runs, {edges:6} edges ({at_start} at the start), {result}");
        Ok(has_passed)
    }
}

/// Returns the numbers of runs and covered edges from a line such as `#12 NEW cov: 9 ft: 9`.
fn progress(line: &str) -> Option<(u64, u64)> {
    let mut words = line.strip_prefix('#')?.split_whitespace();
    let runs = words.next()?.parse().ok()?;
    let edges = words.skip_while(|word| *word != "cov:").nth(1)?.parse().ok()?;
    Some((runs, edges))
}

//! The deterministic simulator: runs whole clusters in one thread, with faults drawn from a seed,
//! and checks them.
//!
//! ```text
//!   sim --seed N            one run, verbose with --trace; the last line says the result and the
//!                           trace's hash
//!   sim --seeds A..B        many runs, each in a process of its own, --jobs at once; --twice
//!                           compares two of each
//!   sim --seed N --bug X    with a planted bug (in a build with debug assertions); --list-bugs
//!                           names them
//!   sim ... --coding        with erasure coding; --disks and --rot choose other faults
//!   sim --planted           every planted bug at the seed on record; --find BUG searches one
//! ```
//!
//! The real OM, SCM, datanode and client code runs here, with the real raft-rs and redb, on
//! simulated disks, a simulated network and a clock that jumps. What differs from production is in
//! `platform`, `wire::clock`, `wire::random` and `client::http`, which is replaced here. Equal
//! seeds give equal runs and print equal hashes.
//!
//! | file | what |
//! | --- | --- |
//! | `run` | the course of a run |
//! | `cluster` | nodes, their restarts and disks |
//! | `network`, `services` | calls between nodes |
//! | `gateway`, `workload` | clients and their requests |
//! | `faults`, `rot`, `stale_commands` | what goes wrong |
//! | `coding_log` | what messages show of erasure coding |
//! | `audit` | the checks at the end (the crate `checker` judges the answers) |
//! | `planted` | at which seeds planted bugs are found |
//! | `world`, `seed`, `trace` | time, randomness, the record |
//!
//! Not here: HTTP, signatures, XML (tested over sockets), real machines (the chaos tests).

mod audit;
mod cluster;
mod coding_log;
mod faults;
mod gateway;
mod network;
mod planted;
mod rot;
mod run;
mod seed;
mod services;
mod stale_commands;
mod trace;
mod workload;
mod world;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::process::{Child, Command, ExitCode, Stdio};

use anyhow::{Context, bail};
use clap::Parser;

use crate::coding_log::CodingCounts;
use crate::run::{RunMode, RunOptions, RunResult};

thread_local! {
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Breaks simulated clusters and checks what they answered.
#[derive(Parser)]
struct Args {
    /// Runs this seed.
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Runs a range of seeds, the end not included: 0..2000.
    #[arg(long)]
    seeds: Option<String>,
    /// Number of runs at once.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Simulated minutes of load.
    #[arg(long, default_value_t = 10)]
    minutes: u64,
    #[command(flatten)]
    mode: RunMode,
    /// Switches a planted bug on.
    #[arg(long)]
    bug: Option<String>,
    /// Tries every planted bug at its recorded seed.
    #[arg(long, conflicts_with_all = ["seed", "seeds", "bug"])]
    planted: bool,
    /// Searches the seeds from 1 for one that finds this planted bug, or `all`.
    #[arg(long, conflicts_with_all = ["seed", "seeds", "bug", "planted"])]
    find: Option<String>,
    /// With --find: writes the seed into planted.txt of this source tree.
    #[arg(long)]
    record: bool,
    /// Lists the planted bugs.
    #[arg(long)]
    list_bugs: bool,
    /// Prints every line of the trace.
    #[arg(long)]
    trace: bool,
    /// Prints every message between nodes too.
    #[arg(long, requires = "trace")]
    messages: bool,
    /// Runs each seed of a range twice and compares the results.
    #[arg(long, requires = "seeds")]
    twice: bool,
    /// Stops a range at the first seed that fails.
    #[arg(long)]
    until_failure: bool,
}

fn main() -> anyhow::Result<ExitCode> {
    let args = Args::parse();
    if args.list_bugs {
        for (name, what) in wire::planted::BUGS {
            println!("{name:32} {what}");
        }
        return Ok(ExitCode::SUCCESS);
    }

    if (args.planted || args.find.is_some()) && cfg!(not(debug_assertions)) {
        bail!("this build has no planted bugs: build with the profile `dev` or `sim`");
    }
    if args.planted {
        return Ok(code(planted::check(args.jobs)?));
    }
    if let Some(bug) = &args.find {
        return Ok(code(planted::find(bug, args.minutes, args.mode, args.record)?));
    }

    if let Some(bug) = &args.bug {
        plant(bug)?;
    }
    match (&args.seed, &args.seeds) {
        (Some(seed), None) => Ok(run_one(*seed, &args)),
        (None, Some(seeds)) => run_many(seeds, &args),
        _ => bail!("give --seed N or --seeds A..B"),
    }
}

fn code(is_success: bool) -> ExitCode {
    if is_success { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

#[cfg(debug_assertions)]
fn plant(bug: &str) -> anyhow::Result<()> {
    let found = wire::planted::BUGS.iter().find(|(name, _)| *name == bug);
    let (name, _) =
        found.with_context(|| format!("no planted bug is called {bug}; --list-bugs names them"))?;
    wire::planted::switch(Some(name));
    Ok(())
}

#[cfg(not(debug_assertions))]
fn plant(_bug: &str) -> anyhow::Result<()> {
    bail!("this build has no planted bugs: build with the profile `dev` or `sim`")
}

fn run_one(seed: u64, args: &Args) -> ExitCode {
    start_logging(args.trace);
    note_panics();
    let verdict = run::run(
        seed,
        &RunOptions {
            minutes: args.minutes,
            mode: args.mode,
            is_verbose: args.trace,
            prints_messages: args.messages,
        },
    );
    report(seed, &verdict);
    // Destructors of simulated nodes must not run now.
    let code = if verdict.violations.is_empty() { 0 } else { 1 };
    std::process::exit(code)
}

fn report(seed: u64, verdict: &RunResult) {
    if !verdict.violations.is_empty() {
        for line in &verdict.tail {
            println!("  {line}");
        }
        for violation in &verdict.violations {
            println!("violation: {violation}");
        }
    }

    let counts = &verdict.counts;
    println!(
        "seed {seed}: {} operations, {} unanswered, {} faults, {} messages, {} events, {}, \
         trace {:016x}, {}",
        verdict.operations,
        counts.unanswered,
        counts.faults,
        verdict.messages,
        verdict.events,
        describe(verdict.coding),
        verdict.digest,
        match verdict.violations.len() {
            0 => "passed".to_owned(),
            count => format!("FAILED with {count} violations"),
        }
    );
}

fn describe(CodingCounts { conversions, rebuilds, coded_writes }: CodingCounts) -> String {
    format!("{conversions} conversions, {rebuilds} rebuilds, {coded_writes} coded writes")
}

/// Adds the counts in the last line of a run to `total`.
fn add_counts(total: &mut CodingCounts, line: &str) {
    let count = |name: &str| {
        let number = line.split(", ").find_map(|part| part.strip_suffix(name));
        number.and_then(|number| number.parse::<u64>().ok()).unwrap_or(0)
    };
    total.conversions += count(" conversions");
    total.rebuilds += count(" rebuilds");
    total.coded_writes += count(" coded writes");
}

/// Runs each seed in a process of its own, because killed nodes leave memory behind.
fn run_many(seeds: &str, args: &Args) -> anyhow::Result<ExitCode> {
    let (first, end) = seeds.split_once("..").context("seeds are a range: 0..2000")?;
    let (first, end): (u64, u64) = (first.parse()?, end.parse()?);
    let program = std::env::current_exe()?;
    let times = if args.twice { 2 } else { 1 };

    let mut running: VecDeque<(u64, Vec<Child>)> = VecDeque::new();
    let (mut next, mut passed, mut failed) = (first, 0_u64, Vec::new());
    let mut coding = CodingCounts::default();
    while next < end || !running.is_empty() {
        while next < end && running.len() * times < args.jobs.max(1) {
            let mut command = Command::new(&program);
            command.args(["--seed", &next.to_string(), "--minutes", &args.minutes.to_string()]);
            if let Some(bug) = &args.bug {
                command.args(["--bug", bug]);
            }
            command.args(args.mode.flags());
            command.stdout(Stdio::piped());
            let runs = (0..times).map(|_| command.spawn()).collect::<Result<_, _>>()?;
            running.push_back((next, runs));
            next += 1;
        }

        let Some((seed, runs)) = running.pop_front() else { break };
        if let Some(line) = passed_line(seed, runs)? {
            add_counts(&mut coding, &line);
            passed += 1;
        } else {
            failed.push(seed);
            if args.until_failure {
                next = end;
            }
        }
    }

    if !failed.is_empty() {
        println!("failed seeds: {failed:?}");
    }
    let has_gap =
        args.mode.coding && [coding.conversions, coding.rebuilds, coding.coded_writes].contains(&0);
    if has_gap {
        println!("FAILED, because a part of erasure coding did not run in any seed");
    }
    println!("in all: {}", describe(coding));
    println!("{passed} passed, {} failed", failed.len());
    Ok(code(failed.is_empty() && !has_gap))
}

/// Returns the last line of a seed's runs if all pass with the same result. Prints their output.
fn passed_line(seed: u64, runs: Vec<Child>) -> anyhow::Result<Option<String>> {
    let mut known: Option<String> = None;
    for run in runs {
        let output = run.wait_with_output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        if !output.status.success() {
            print!("{text}");
            if !text.contains("FAILED") {
                println!("seed {seed}: FAILED, the simulator ended with {}", output.status);
            }
            return Ok(None);
        }

        let last = text.lines().last().unwrap_or_default();
        match &known {
            None => {
                println!("{last}");
                known = Some(last.to_owned());
            }
            Some(known) if known == last => {}
            Some(_) => {
                println!("{last}\nseed {seed}: FAILED, two runs differ");
                return Ok(None);
            }
        }
    }
    Ok(known)
}

fn start_logging(is_verbose: bool) {
    if !is_verbose {
        return;
    }
    let filter =
        tracing_subscriber::EnvFilter::try_from_default_env().unwrap_or_else(|_| "warn".into());
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stdout)
        .without_time()
        .init();
}

/// Collects panics for the verdict. The end of a simulated node does not count.
fn note_panics() {
    std::panic::set_hook(Box::new(|info| {
        if info.payload().is::<platform::abort::NodeAborted>() {
            return;
        }
        let text = format!("node {:?}: {info}", platform::node::current());
        PANICS.with_borrow_mut(|panics| panics.push(text));
    }));
}

/// Returns the panics since the last call.
fn take_panics() -> Vec<String> {
    PANICS.with_borrow_mut(std::mem::take)
}

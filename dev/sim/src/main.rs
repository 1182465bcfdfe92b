//! The deterministic simulator: runs whole stores in one thread, with faults drawn from a seed, and
//! checks them.
//!
//! ```text
//!   sim --seed N             one run, verbose with --trace; the last line has the result and a hash
//!   sim --seeds A..B         many runs, --jobs at once; --twice compares two of each
//!   sim --fresh N            the same with N seeds that are drawn now
//!   sim ... --store disks    makes a choice in place of the seed; see also --coding, --faults
//!                            and --om-groups
//!   sim --seed N --bug X     with a planted bug (in a build with debug assertions)
//!   sim --planted [BUG...]   checks that planted bugs are caught
//!   sim --scenarios          runs all cases of all scenarios, or at most --cases N of each
//!   sim --seed N --scenario NAME   runs one case
//! ```
//!
//! Each machine runs the real `Node`, with its gateway, HTTP, Raft and redb. Clients sign S3 and
//! admin requests. Only what `platform`, `wire::clock` and `wire::random` supply is simulated. Equal
//! seeds give equal runs and print equal hashes.
//!
//! | file | what |
//! | --- | --- |
//! | `plan`, `shape` | what a seed draws before its run |
//! | `runner`, `scenarios` | the phases of a run with random faults, or with one named fault |
//! | `run`, `wait`, `inspect` | the state of a run, and helpers for its clients, faults and checks |
//! | `cluster` | the nodes: their configurations, starts and ends |
//! | `hardware`, `disks`, `network` | the file systems, disks and connections of their machines |
//! | `workload` | clients, and the target of events |
//! | `faults`, `rot`, `stale_commands` | what goes wrong |
//! | `hooks`, `registry`, `coding_log`, `logs` | what is seen inside the nodes |
//! | `audit` | the checks (the crate `checker` judges the answers) |
//! | `batch`, `planted` | many runs; those that catch planted bugs |
//! | `world`, `seed`, `trace` | time, randomness, the record |
//!
//! Not here: the kernel's side, such as real file systems (s3-tests/faults).

mod audit;
mod batch;
mod cluster;
mod coding_log;
mod disks;
mod faults;
mod hardware;
mod hooks;
mod inspect;
mod logs;
mod network;
mod plan;
mod planted;
mod registry;
mod rot;
mod run;
mod runner;
mod scenarios;
mod seed;
mod shape;
mod stale_commands;
mod trace;
mod wait;
mod workload;
mod world;

use std::num::NonZeroU64;
use std::ops::Range;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::{ArgGroup, Parser, ValueEnum};

use crate::batch::{in_parallel, run_seed, tally};
use crate::coding_log::CodingCounts;
use crate::plan::{Choices, Plan, name_of};
use crate::run::ProcedureCounts;
use crate::scenarios::Scenario;

/// What the summary of a run counts of erasure coding.
const CODING_COUNTS: [&str; 3] = ["conversions", "rebuilds", "coded writes"];
/// What it counts of the operator's procedures.
const PROCEDURE_COUNTS: [&str; 5] =
    ["drains", "wipes", "key rotations", "address changes", "misplaced disks"];
/// So many ordinary seeds must complete each procedure at least once.
const SEEDS_FOR_ALL_PROCEDURES: usize = 200;

/// Breaks simulated stores and checks what they answered.
#[derive(Parser)]
#[command(group = ArgGroup::new("what").required(true))]
struct Args {
    /// Runs this seed.
    #[arg(long, group = "what")]
    seed: Option<u64>,
    /// Runs a range of seeds, the end not included: 0..2000.
    #[arg(long, group = "what", value_parser = parse_range)]
    seeds: Option<Range<u64>>,
    /// Runs this many seeds that are drawn now.
    #[arg(long, group = "what")]
    fresh: Option<u64>,
    /// Checks that these planted bugs are caught, or all.
    #[arg(long, group = "what", num_args = 0..)]
    planted: Option<Vec<String>>,
    /// Runs all named scenarios.
    #[arg(long, group = "what")]
    scenarios: bool,
    /// With --scenarios: runs at most this many cases of each scenario, evenly spaced.
    #[arg(long, requires = "scenarios")]
    cases: Option<NonZeroU64>,
    /// With --scenarios: runs one of several equal parts of the cases, such as 2/3.
    #[arg(long, requires = "scenarios", value_parser = parse_part)]
    part: Option<(usize, usize)>,
    /// Lists the planted bugs.
    #[arg(long, group = "what")]
    list_bugs: bool,
    #[command(flatten)]
    choices: Choices,
    /// Runs a named scenario in place of random faults. The seed chooses its case.
    #[arg(long)]
    scenario: Option<Scenario>,
    /// Switches a planted bug on.
    #[arg(long)]
    bug: Option<String>,
    /// With --planted: writes the seeds into planted.txt of this source tree.
    #[arg(long)]
    record: bool,
    /// With --seed: prints the trace, and the logs of the nodes as RUST_LOG says.
    #[arg(long)]
    trace: bool,
    /// Runs each seed of a range twice and compares the results.
    #[arg(long)]
    twice: bool,
    /// Number of runs at once.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
}

fn parse_part(text: &str) -> Result<(usize, usize), &'static str> {
    let numbers = text.split_once('/').and_then(|(a, b)| a.parse().ok().zip(b.parse().ok()));
    numbers.filter(|(part, parts)| (1..=*parts).contains(part)).ok_or("write a part such as 2/3")
}

fn parse_range(text: &str) -> Result<Range<u64>> {
    let (first, end) = text.split_once("..").context("seeds are a range: 0..2000")?;
    Ok(first.parse()?..end.parse()?)
}

fn main() -> Result<ExitCode> {
    let args = Args::parse();
    if (args.planted.is_some() || args.bug.is_some()) && cfg!(not(debug_assertions)) {
        bail!("this build has no planted bugs: build with the profile `dev` or `sim`");
    }

    let fresh = args.fresh.map(|count| {
        let first = wire::random::u64() >> 24;
        first..first + count
    });
    let has_passed = if let Some(seed) = args.seed {
        run_one(seed, &args)?
    } else if let Some(seeds) = args.seeds.clone().or(fresh) {
        run_many(seeds, &args)?
    } else if let Some(bugs) = &args.planted {
        planted::check(bugs, args.jobs, args.record)?
    } else if args.scenarios {
        let cases_max = args.cases.unwrap_or(NonZeroU64::MAX);
        run_scenarios(args.jobs, cases_max, args.part.unwrap_or((1, 1)))?
    } else {
        wire::planted::BUGS.iter().for_each(|(name, what)| println!("{name:32} {what}"));
        true
    };

    // The destructors of simulated nodes must not run now.
    std::process::exit(i32::from(!has_passed))
}

fn run_one(seed: u64, args: &Args) -> Result<bool> {
    #[cfg(debug_assertions)]
    if let Some(bug) = &args.bug {
        let found = wire::planted::BUGS.iter().find(|(name, _)| name == bug);
        wire::planted::switch(Some(found.context("no such bug; --list-bugs names them")?.0));
    }
    logs::start(args.trace);

    let verdict = match args.scenario {
        Some(scenario) => scenario.run(seed, args.trace),
        None => {
            let (plan, load) =
                (Plan::draw(seed, &args.choices), Duration::from_secs(args.choices.seconds));
            runner::run(seed, plan, args.trace, async |run| runner::load_and_audit(run, load).await)
        }
    };

    let has_passed = verdict.violations.is_empty();
    if !has_passed {
        verdict.tail.iter().for_each(|line| println!("  {line}"));
        verdict.violations.iter().for_each(|violation| println!("violation: {violation}"));
    }
    let CodingCounts { conversions, rebuilds, coded_writes } = verdict.coding;
    let ProcedureCounts { drains, wipes, rotations, moves, swaps } = verdict.procedures;
    println!(
        "seed {seed}: {}, {}, {}, trace {:016x}, {}",
        verdict.summary,
        describe(CODING_COUNTS, [conversions, rebuilds, coded_writes]),
        describe(PROCEDURE_COUNTS, [drains, wipes, rotations, moves, swaps]),
        verdict.digest,
        if has_passed { "passed" } else { "FAILED" },
    );
    Ok(has_passed)
}

fn describe<const N: usize>(names: [&str; N], counts: [u64; N]) -> String {
    let parts = counts.iter().zip(names).map(|(count, name)| format!("{count} {name}"));
    parts.collect::<Vec<_>>().join(", ")
}

fn run_many(seeds: Range<u64>, args: &Args) -> Result<bool> {
    let mut arguments = args.choices.arguments();
    arguments.extend(args.bug.iter().map(|bug| format!("--bug={bug}")));
    arguments.extend(args.scenario.map(|scenario| format!("--scenario={}", name_of(&scenario))));
    println!("seeds {seeds:?} with {}", arguments.join(" "));

    let (seeds, begun_ns): (Vec<u64>, _) = (seeds.collect(), wire::clock::steady_ns());
    let outcomes = in_parallel(args.jobs, &seeds, |seed| {
        let mut outcome = run_seed(*seed, &arguments)?;
        if args.twice && outcome.has_passed && run_seed(*seed, &arguments)?.output != outcome.output
        {
            outcome.output += &format!("seed {seed}: FAILED, two runs differ\n");
            outcome.has_passed = false;
        }
        print!("{}", outcome.output);
        Ok(outcome)
    })?;

    // Add up what the summaries have counted.
    let parts = || outcomes.iter().flat_map(|outcome| outcome.summary().split(", "));
    let count = |part: &str, name| part.strip_suffix(name)?.trim().parse::<u64>().ok();
    let total = |name| parts().filter_map(|part| count(part, name)).sum();
    let (coding, procedures) = (CODING_COUNTS.map(total), PROCEDURE_COUNTS.map(total));
    let runs = seeds.len() as u64 * (1 + u64::from(args.twice));
    let per_minute = runs * 60_000_000_000 / (wire::clock::steady_ns() - begun_ns).max(1);
    let totals = [describe(CODING_COUNTS, coding), describe(PROCEDURE_COUNTS, procedures)];
    println!("in all: {}; {per_minute} runs a minute", totals.join(", "));

    let is_ordinary = arguments.iter().all(|word| word.starts_with("--seconds"));
    let lacks_coverage = (args.choices.coding && coding.contains(&0))
        || (is_ordinary && seeds.len() >= SEEDS_FOR_ALL_PROCEDURES && procedures.contains(&0));
    if lacks_coverage {
        println!("FAILED, because no seed has completed something that is counted above");
    }
    let failed = seeds.iter().zip(&outcomes).filter(|(_, outcome)| !outcome.has_passed);
    let failed: Vec<u64> = failed.map(|(seed, _)| *seed).collect();
    if !failed.is_empty() {
        println!("failed seeds: {failed:?}");
    }
    Ok(tally(&outcomes.iter().map(|outcome| outcome.has_passed).collect::<Vec<_>>())
        && !lacks_coverage)
}

fn run_scenarios(
    jobs: usize,
    cases_max: NonZeroU64,
    (part, parts): (usize, usize),
) -> Result<bool> {
    let cases_of = |&scenario: &Scenario| {
        let all = scenario.cases();
        let chosen = all.min(cases_max.get());
        (0..chosen).map(move |index| (scenario, 1 + index * all / chosen))
    };
    let cases = Scenario::value_variants().iter().flat_map(cases_of);
    let cases: Vec<_> = cases.skip(part - 1).step_by(parts).collect();
    let passed = in_parallel(jobs, &cases, |(scenario, seed)| {
        let name = name_of(scenario);
        let outcome = run_seed(*seed, &[format!("--scenario={name}")])?;
        let figures = outcome.output.lines().filter_map(|line| line.strip_prefix("measured: "));
        figures.for_each(|figure| println!("scenario {name}, seed {seed}: {figure}"));
        match outcome.has_passed {
            true => println!("scenario {name}, seed {seed}: passed"),
            false => println!("scenario {name}, seed {seed}: FAILED\n{}", outcome.output),
        }
        Ok(outcome.has_passed)
    })?;
    Ok(tally(&passed))
}

//! Proves that the simulator finds bugs: every planted bug is caught at a recorded seed.
//!
//! ```text
//!   sim --planted          each bug at its recorded seed, and that seed without the bug: what CI
//!                          runs
//!   sim --find BUG         searches the seeds from 1; --record writes what it finds into
//!                          planted.txt
//! ```
//!
//! A run depends on its seed and on the whole program, so any change may move a bug to other seeds.
//! A record is therefore only a starting point: one of [`SEEDS_TRIED`] seeds from there on must
//! find the bug, and pass without it. To record a bug in the first place, [`SEEDS_SEARCHED`] seeds
//! from 1 are searched.
//!
//! Not here: the bugs (`wire::planted`), the runs (`run`).

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, bail};
use wire::planted::BUGS;

use crate::run::RunMode;

/// Number of seeds, from 1, in which a bug must be found.
const SEEDS_SEARCHED: u64 = 250;
/// Number of seeds to try, from the recorded one on.
const SEEDS_TRIED: u64 = 8;

/// A run that catches a bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SeedRecord {
    seed: u64,
    minutes: u64,
    mode: RunMode,
}

/// One line per bug, in the order of `BUGS`: name, seed, minutes, and the flags of its mode.
const RECORDS: &str = include_str!("../planted.txt");

fn file() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("planted.txt")
}

fn parse(text: &str) -> anyhow::Result<BTreeMap<String, SeedRecord>> {
    let mut records = BTreeMap::new();
    for line in text.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [bug, seed, minutes, ref flags @ ..] = words[..] else { bail!("not a record: {line}") };
        if !BUGS.iter().any(|(name, _)| *name == bug) {
            bail!("no planted bug is called {bug}");
        }
        let mode = RunMode::of_flags(flags).with_context(|| format!("not a mode: {line}"))?;
        let record = SeedRecord { seed: seed.parse()?, minutes: minutes.parse()?, mode };
        records.insert(bug.to_owned(), record);
    }
    Ok(records)
}

/// The result of a run in its own process.
struct SeedOutcome {
    is_clean: bool,
    /// The first violation. Empty if there is none.
    violation: String,
}

fn start(bug: Option<&str>, record: SeedRecord) -> anyhow::Result<Child> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["--seed", &record.seed.to_string(), "--minutes", &record.minutes.to_string()]);
    command.args(record.mode.flags());
    if let Some(bug) = bug {
        command.args(["--bug", bug]);
    }
    Ok(command.stdout(Stdio::piped()).spawn()?)
}

fn finish(child: Child) -> anyhow::Result<SeedOutcome> {
    let output = child.wait_with_output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let first_violation =
        text.lines().find_map(|line| line.strip_prefix("violation: ")).map(str::to_owned);
    let is_clean = output.status.success();
    // A run that ends for any other reason, such as too little memory, has found nothing.
    if !is_clean && first_violation.is_none() {
        bail!("a run ended with {} and named no violation", output.status);
    }
    Ok(SeedOutcome { is_clean, violation: first_violation.unwrap_or_default() })
}

/// Returns the violation if this seed finds the bug, and passes without it.
fn is_caught(bug: &str, record: SeedRecord) -> anyhow::Result<Option<String>> {
    let with = finish(start(Some(bug), record)?)?;
    if with.is_clean {
        return Ok(None);
    }
    let without = finish(start(None, record)?)?;
    if !without.is_clean {
        println!("seed {} fails without {bug} too: {}", record.seed, without.violation);
        return Ok(None);
    }
    Ok(Some(with.violation))
}

fn caught_from(
    bug: &str,
    first: SeedRecord,
    seeds: u64,
) -> anyhow::Result<Option<(SeedRecord, String)>> {
    for seed in first.seed..first.seed + seeds {
        let record = SeedRecord { seed, ..first };
        if let Some(violation) = is_caught(bug, record)? {
            return Ok(Some((record, violation)));
        }
    }
    Ok(None)
}

/// Tries every bug at its record, `jobs` at once. Returns whether all were caught.
pub(crate) fn check(jobs: usize) -> anyhow::Result<bool> {
    let records = parse(RECORDS)?;
    let bugs: Vec<&str> = records.keys().map(String::as_str).collect();
    let next = std::sync::atomic::AtomicUsize::new(0);
    let missed = std::sync::Mutex::new(Vec::new());

    let work = || -> anyhow::Result<()> {
        loop {
            let at = next.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            let Some(bug) = bugs.get(at).copied() else { return Ok(()) };
            let caught = match records.get(bug) {
                Some(record) => caught_from(bug, *record, SEEDS_TRIED)?,
                None => None,
            };
            match caught {
                Some((record, violation)) => {
                    println!("bug {bug}: caught at seed {}: {violation}", record.seed)
                }
                None => {
                    let SeedRecord { minutes, mode, .. } = records[bug];
                    let flags: String = mode.flags().map(|flag| format!(" {flag}")).collect();
                    println!(
                        "bug {bug}: MISSED; sim --find {bug} --minutes {minutes}{flags} --record"
                    );
                    if let Ok(mut missed) = missed.lock() {
                        missed.push(bug);
                    }
                }
            }
        }
    };

    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..jobs.max(1)).map(|_| scope.spawn(work)).collect();
        for worker in workers {
            worker.join().map_err(|_| anyhow::anyhow!("a worker panicked"))??;
        }
        anyhow::Ok(())
    })?;

    let missed = missed.into_inner().map(|missed| missed.len()).unwrap_or(usize::MAX);
    println!("{} passed, {missed} failed", bugs.len() - missed.min(bugs.len()));
    Ok(missed == 0)
}

/// Searches for a bug, or for `all`, and records the seeds if `is_to_record`. Returns whether all
/// were found.
pub(crate) fn find(
    bug: &str,
    minutes: u64,
    mode: RunMode,
    is_to_record: bool,
) -> anyhow::Result<bool> {
    let wanted: Vec<&str> =
        BUGS.iter().map(|(name, _)| *name).filter(|name| bug == "all" || *name == bug).collect();
    if wanted.is_empty() {
        bail!("no planted bug is called {bug}; --list-bugs names them");
    }

    let mut has_all = true;
    for bug in wanted {
        match caught_from(bug, SeedRecord { seed: 1, minutes, mode }, SEEDS_SEARCHED)? {
            Some((record, violation)) => {
                println!(
                    "bug {bug}: caught at seed {} of {minutes} minutes: {violation}",
                    record.seed
                );
                if is_to_record {
                    write(bug, record)?;
                }
            }
            None => {
                println!("bug {bug}: MISSED in {SEEDS_SEARCHED} seeds of {minutes} minutes");
                has_all = false;
            }
        }
    }
    Ok(has_all)
}

fn write(bug: &str, record: SeedRecord) -> anyhow::Result<()> {
    let path = file();
    let text =
        std::fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
    let mut records = parse(&text)?;
    records.insert(bug.to_owned(), record);
    let lines = BUGS.iter().filter_map(|(name, _)| {
        let record = records.get(*name)?;
        let flags: String = record.mode.flags().map(|flag| format!(" {flag}")).collect();
        Some(format!("{name} {} {}{flags}\n", record.seed, record.minutes))
    });
    std::fs::write(&path, lines.collect::<String>())
        .with_context(|| format!("write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_bug_is_on_record() {
        let records = parse(RECORDS).unwrap();
        for (name, _) in BUGS {
            assert!(records.contains_key(*name), "{name}: sim --find {name} --record");
        }
        assert!(records.values().all(|record| (1..=SEEDS_SEARCHED).contains(&record.seed)));
    }
}

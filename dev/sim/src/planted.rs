//! Proves that the simulator finds bugs: every planted bug is caught from a recorded seed on.
//!
//! A line of planted.txt has a bug, a seed, and the arguments that choose the store and the faults
//! with which that bug shows. A run depends on the whole program, so any change may move a bug to
//! other seeds. The seed is therefore only a starting point: one of [`SEEDS_TRIED`] seeds from there
//! on must find the bug, and pass without it.
//!
//! Not here: the bugs (`wire::planted`), the runs (`runner`).

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result};
use wire::planted::BUGS;

use crate::batch::{in_parallel, run_seed, tally};

/// Number of seeds to try, from the recorded one on.
const SEEDS_TRIED: u64 = 40;

/// A first seed and further arguments.
type Record = (u64, Vec<String>);

fn parse(text: &str) -> Result<BTreeMap<&str, Record>> {
    let mut records = BTreeMap::new();
    for line in text.lines() {
        let mut words = line.split_whitespace();
        let (bug, seed) = words.next().zip(words.next()).context("planted.txt has a short line")?;
        records.insert(bug, (seed.parse()?, words.map(str::to_owned).collect()));
    }
    Ok(records)
}

/// Returns the first seed that finds a bug and passes without it, and prints the outcome.
fn catch(bug: &str, (first, arguments): &Record) -> Result<Option<u64>> {
    let with_bug = [arguments.clone(), vec![format!("--bug={bug}")]].concat();
    for seed in *first..first + SEEDS_TRIED {
        let with = run_seed(seed, &with_bug)?;
        let Some(violation) = with.violation() else { continue };
        let without = run_seed(seed, arguments)?;
        if without.has_passed {
            println!("bug {bug}: caught at seed {seed}: {violation:.200}");
            return Ok(Some(seed));
        }
        println!(
            "seed {seed} fails without {bug} too: {}",
            without.violation().unwrap_or_default()
        );
    }
    println!("bug {bug}: MISSED in {SEEDS_TRIED} seeds from {first}");
    Ok(None)
}

/// Tries these bugs, or all if none is named. Returns whether all were caught. With `is_to_record`,
/// writes the seeds that caught them into planted.txt, so that the next check is short.
pub(crate) fn check(bugs: &[String], jobs: usize, is_to_record: bool) -> Result<bool> {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("planted.txt");
    let text =
        std::fs::read_to_string(&file).with_context(|| format!("read {}", file.display()))?;
    let mut records = parse(&text)?;
    let all = || BUGS.iter().map(|(name, _)| *name);
    let bugs: Vec<&str> =
        if bugs.is_empty() { all().collect() } else { bugs.iter().map(String::as_str).collect() };

    let seeds = in_parallel(jobs, &bugs, |bug| {
        catch(bug, records.get(bug).with_context(|| format!("planted.txt has no line for {bug}"))?)
    })?;

    if is_to_record {
        for (bug, seed) in bugs.iter().zip(&seeds) {
            records.entry(bug).and_modify(|(first, _)| *first = seed.unwrap_or(*first));
        }
        let line =
            |(bug, (seed, words)): (&&str, &Record)| format!("{bug} {seed} {}\n", words.join(" "));
        let lines = all().filter_map(|bug| records.get_key_value(bug)).map(line);
        std::fs::write(&file, lines.collect::<String>())?;
    }
    Ok(tally(&seeds.iter().map(Option::is_some).collect::<Vec<_>>()))
}

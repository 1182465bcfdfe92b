//! Runs seeds in processes of their own, because killed nodes leave memory behind.
//!
//! Not here: a single run (`runner`).

use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Result, anyhow};

/// What a run in its own process has printed.
pub(crate) struct Outcome {
    pub(crate) has_passed: bool,
    pub(crate) output: String,
}

impl Outcome {
    /// Returns its last line, which is the summary.
    pub(crate) fn summary(&self) -> &str {
        self.output.lines().last().unwrap_or_default()
    }

    /// Returns its first violation. A run that has died, for lack of memory perhaps, has none.
    pub(crate) fn violation(&self) -> Option<&str> {
        self.output.lines().find_map(|line| line.strip_prefix("violation: "))
    }
}

/// Runs this program with a seed and further arguments.
pub(crate) fn run_seed(seed: u64, arguments: &[String]) -> Result<Outcome> {
    let mut command = Command::new(std::env::current_exe()?);
    let ended = command.arg(format!("--seed={seed}")).args(arguments).output()?;
    let mut output = String::from_utf8_lossy(&[ended.stderr, ended.stdout].concat()).into_owned();
    if !matches!(ended.status.code(), Some(0 | 1)) {
        output += &format!("seed {seed}: FAILED, the simulator ended with {}\n", ended.status);
    }
    Ok(Outcome { has_passed: ended.status.success(), output })
}

/// Calls `work` for each item, `jobs` at once. Returns the results in the order of the items.
pub(crate) fn in_parallel<T: Sync, R: Send>(
    jobs: usize,
    items: &[T],
    work: impl Fn(&T) -> Result<R> + Sync,
) -> Result<Vec<R>> {
    let next = AtomicUsize::new(0);
    let worker = || -> Result<Vec<(usize, R)>> {
        let numbers = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        numbers.take_while(|at| *at < items.len()).map(|at| Ok((at, work(&items[at])?))).collect()
    };

    let mut results = Vec::new();
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..jobs.max(1)).map(|_| scope.spawn(worker)).collect();
        for worker in workers {
            results.extend(worker.join().map_err(|_| anyhow!("a worker panicked"))??);
        }
        anyhow::Ok(())
    })?;
    results.sort_by_key(|(at, _)| *at);
    Ok(results.into_iter().map(|(_, result)| result).collect())
}

/// Prints how many passed and failed. Returns whether all passed.
pub(crate) fn tally(passed: &[bool]) -> bool {
    let failed = passed.iter().filter(|has_passed| !**has_passed).count();
    println!("{} passed, {failed} failed", passed.len() - failed);
    failed == 0
}

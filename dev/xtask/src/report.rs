//! Times the stages of a run, and prints the minutes and the result of each.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::Result;
use parking_lot::Mutex;
use xtask::counts::Counts;

use crate::stages::STAGE_DURATION_MAX;

/// The stages that have run. `Display` gives a table of them, and then the line
/// `N passed, N failed`.
#[derive(Debug)]
pub(crate) struct Report {
    started: Instant,
    /// The time that passed before this program started.
    before: Duration,
    done: Mutex<Vec<Row>>,
}

impl Default for Report {
    fn default() -> Self {
        Self { started: now(), before: Duration::ZERO, done: Mutex::default() }
    }
}

#[expect(clippy::disallowed_methods, reason = "a build tool measures real time")]
fn now() -> Instant {
    Instant::now()
}

#[derive(Debug)]
struct Row {
    name: String,
    took: Duration,
    counts: Counts,
}

impl Report {
    /// Runs a stage of tests. An error counts as one failure, and so does a stage that finds no
    /// test. Returns its counts.
    pub(crate) fn test(&self, name: &str, run: impl FnOnce() -> Result<Counts>) -> Counts {
        let or_broken = |&counts: &Counts| {
            if counts == Counts::default() { Counts::BROKEN_STEP } else { counts }
        };
        self.run(name, run, or_broken).as_ref().map_or(Counts::BROKEN_STEP, or_broken)
    }

    /// Runs a stage that makes something for later stages. Returns `None` if it failed.
    pub(crate) fn prepare<T>(&self, name: &str, run: impl FnOnce() -> Result<T>) -> Option<T> {
        self.run(name, run, |_| Counts::default())
    }

    /// Records a stage that ran before this program started.
    pub(crate) fn record(&mut self, name: &str, took: Duration) {
        self.before += took;
        self.done.lock().push(Row { name: name.to_owned(), took, counts: Counts::default() });
    }

    /// Records a stage that an earlier run has passed.
    pub(crate) fn record_earlier(&self, name: &str, counts: Counts) {
        let name = format!("{name}, passed earlier on this tree");
        self.done.lock().push(Row { name, took: Duration::ZERO, counts });
    }

    /// Returns the sum of all stages' counts.
    pub(crate) fn counts(&self) -> Counts {
        self.done.lock().iter().map(|stage| stage.counts).sum()
    }

    fn run<T>(
        &self,
        name: &str,
        run: impl FnOnce() -> Result<T>,
        count: impl FnOnce(&T) -> Counts,
    ) -> Option<T> {
        eprintln!("== {name}");
        let started = now();
        let outcome = run().inspect_err(|error| eprintln!("error: {error:#}")).ok();

        let counts = outcome.as_ref().map_or(Counts::BROKEN_STEP, count);
        let stage = Row { name: name.to_owned(), took: started.elapsed(), counts };
        eprintln!("== {stage}");
        self.done.lock().push(stage);
        outcome
    }
}

impl fmt::Display for Row {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:5.1} min  {}", self.took.as_secs_f64() / 60.0, self.name)?;
        match self.counts {
            Counts { passed: 0, failed: 0 } => Ok(()),
            Counts { passed, failed: 0 } => write!(out, " ({passed} ok)"),
            Counts { passed, failed } => write!(out, " ({passed} ok, {failed} FAILED)"),
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Stages may overlap, so this is not the sum of the rows.
        let took = self.before + self.started.elapsed();
        let total = Row { name: "elapsed in all".to_owned(), took, counts: Counts::default() };
        let (counts, done) = (self.counts(), self.done.lock());
        for stage in done.iter().chain([&total]) {
            writeln!(out, "{stage}")?;
        }

        let is_long =
            |stage: &&Row| stage.took > STAGE_DURATION_MAX && stage.counts != Counts::default();
        for stage in done.iter().filter(is_long) {
            writeln!(
                out,
                "{} took over {} minutes.",
                stage.name,
                STAGE_DURATION_MAX.as_secs() / 60
            )?;
        }

        let failed = done.iter().filter(|stage| stage.counts.failed > 0);
        let failed: Vec<&str> = failed.map(|stage| stage.name.as_str()).collect();
        if !failed.is_empty() {
            writeln!(out, "Failed: {}. `--stage NAME` repeats a stage.", failed.join(", "))?;
        }
        write!(out, "{counts}")
    }
}

#[cfg(test)]
mod tests {
    use anyhow::bail;

    use super::*;

    #[test]
    fn a_stage_that_breaks_or_finds_no_test_fails_the_run() {
        let stages = Report::default();
        assert_eq!(stages.prepare("build", || Ok(7)), Some(7));
        stages.test("three tests", || Ok(Counts { passed: 3, failed: 0 }));
        assert!(stages.counts().all_passed());

        stages.test("no test", || Ok(Counts::default()));
        stages.test("false", || Ok(Counts::of_one(false)));
        assert_eq!(stages.prepare("broken", || bail!("on purpose")), None::<()>);
        assert_eq!(stages.to_string().lines().last(), Some("3 passed, 3 failed"));
    }
}

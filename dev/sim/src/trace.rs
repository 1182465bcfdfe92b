//! What happened in a run, as lines and as one hash. Equal seeds must give equal traces.

use std::cell::RefCell;
use std::rc::Rc;

use xxhash_rust::xxh3::Xxh3Default;

use crate::world::SimulatedWorld;

/// Number of lines kept for the report of a failed run.
const LINES_KEPT: usize = 60;
/// Maximum number of violations reported for a run.
const VIOLATIONS_MAX: usize = 20;

/// The record of a run.
pub(crate) struct Trace {
    world: Rc<SimulatedWorld>,
    hash: RefCell<Xxh3Default>,
    lines: RefCell<std::collections::VecDeque<String>>,
    violations: RefCell<Vec<String>>,
    is_verbose: bool,
}

impl Trace {
    pub(crate) fn new(world: Rc<SimulatedWorld>, is_verbose: bool) -> Rc<Self> {
        Rc::new(Self {
            world,
            hash: RefCell::new(Xxh3Default::new()),
            lines: RefCell::default(),
            violations: RefCell::default(),
            is_verbose,
        })
    }

    /// Records an event that people may want to read.
    pub(crate) fn line(&self, text: String) {
        let line = format!("{:>10.3} {text}", self.world.elapsed_ms() as f64 / 1000.0);
        self.mark(&line);
        if self.is_verbose {
            println!("{line}");
        }
        let mut lines = self.lines.borrow_mut();
        if lines.len() == LINES_KEPT {
            lines.pop_front();
        }
        lines.push_back(line);
    }

    /// Records a frequent event in the hash, and prints it in a verbose run.
    pub(crate) fn note(&self, text: String) {
        if self.is_verbose {
            println!("{:>10.3} {text}", self.world.elapsed_ms() as f64 / 1000.0);
        }
        self.mark(&text);
    }

    /// Records an event in the hash only.
    pub(crate) fn mark(&self, text: &str) {
        let mut hash = self.hash.borrow_mut();
        hash.update(&self.world.elapsed_ms().to_le_bytes());
        hash.update(text.as_bytes());
    }

    /// Returns the hash of all events so far.
    pub(crate) fn digest(&self) -> u64 {
        self.hash.borrow().digest()
    }

    /// Records that the program did what it must not.
    pub(crate) fn violation(&self, what: String) {
        self.line(format!("VIOLATION {what}"));
        let mut violations = self.violations.borrow_mut();
        if violations.len() < VIOLATIONS_MAX {
            violations.push(what);
        }
    }

    /// Returns the violations so far.
    pub(crate) fn violations(&self) -> Vec<String> {
        self.violations.borrow().clone()
    }

    /// Returns the newest lines.
    pub(crate) fn tail(&self) -> Vec<String> {
        self.lines.borrow().iter().cloned().collect()
    }
}

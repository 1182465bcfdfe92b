//! What happened in a run, as lines and as one hash. Equal seeds must give equal traces.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use xxhash_rust::xxh3::Xxh3Default;

use crate::world::SimulatedWorld;

/// Number of lines kept for the report of a failed run.
const LINES_KEPT: usize = 4000;

/// The record of a run.
pub(crate) struct Trace {
    world: Rc<SimulatedWorld>,
    hash: RefCell<Xxh3Default>,
    events: Cell<u64>,
    lines: RefCell<std::collections::VecDeque<String>>,
    is_verbose: bool,
}

impl Trace {
    pub(crate) fn new(world: Rc<SimulatedWorld>, is_verbose: bool) -> Rc<Self> {
        Rc::new(Self {
            world,
            hash: RefCell::new(Xxh3Default::new()),
            events: Cell::new(0),
            lines: RefCell::default(),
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

    /// Records an event in the hash only.
    pub(crate) fn mark(&self, text: &str) {
        self.events.set(self.events.get() + 1);
        let mut hash = self.hash.borrow_mut();
        hash.update(&self.world.elapsed_ms().to_le_bytes());
        hash.update(text.as_bytes());
    }

    /// Returns the hash of all events so far.
    pub(crate) fn digest(&self) -> u64 {
        self.hash.borrow().digest()
    }

    /// Returns the number of events so far.
    pub(crate) fn events(&self) -> u64 {
        self.events.get()
    }

    /// Returns the newest lines.
    pub(crate) fn tail(&self, count: usize) -> Vec<String> {
        let lines = self.lines.borrow();
        lines.iter().skip(lines.len().saturating_sub(count)).cloned().collect()
    }
}

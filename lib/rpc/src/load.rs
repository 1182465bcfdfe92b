//! Counts the work that this gateway has under way on each datanode, so that it can choose idle
//! ones.
//!
//! The work of other gateways shows indirectly. Where it fills a disk's queue, this gateway's work
//! takes longer and so piles up.
//!
//! Not here: the choices (`loans`, `block_reader`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use wire::ids::DatanodeId;

/// An amount of work that is under way.
pub type LoadCounter = Arc<AtomicU64>;

/// One counter for each datanode.
#[derive(Debug, Default)]
pub struct DatanodeLoads(Mutex<BTreeMap<DatanodeId, LoadCounter>>);

impl DatanodeLoads {
    /// Returns the counter of a datanode.
    pub fn of(&self, datanode: DatanodeId) -> LoadCounter {
        self.0.lock().entry(datanode).or_default().clone()
    }
}

/// Adds an amount to some counters while it lives.
#[derive(Debug)]
pub struct LoadGuard {
    counters: Arc<[LoadCounter]>,
    amount: u64,
}

impl LoadGuard {
    /// Adds `amount` to each counter until the guard is dropped.
    pub fn new(counters: Arc<[LoadCounter]>, amount: u64) -> Self {
        for counter in counters.iter() {
            counter.fetch_add(amount, Ordering::Relaxed);
        }
        Self { counters, amount }
    }
}

impl Drop for LoadGuard {
    fn drop(&mut self) {
        for counter in self.counters.iter() {
            counter.fetch_sub(self.amount, Ordering::Relaxed);
        }
    }
}

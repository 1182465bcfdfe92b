//! Counts this gateway's work in flight on each datanode, so that `client` can prefer idle ones.
//!
//! Gateways do not exchange these counts. The load from other gateways shows indirectly: on a busy
//! disk, this gateway's requests take longer, so more of them are in flight.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use wire::ids::DatanodeId;

/// An amount of work in flight: bytes for writes, and block readers for reads.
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

/// Adds an amount to a set of counters until it is dropped.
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

//! Remembers the datanodes that failed recently, so that this gateway avoids them for a while.
//!
//! This is only a hint. It chooses among replicas and loans that are all allowed. A success clears
//! it, and so does time.
//!
//! Not here: what counts as a failure (see `block_write`, `key_reader`), which datanodes are dead
//! (SCM decides by heartbeats).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use wire::ids::DatanodeId;

/// The datanodes that failed recently.
#[derive(Debug)]
pub(crate) struct FailedNodes {
    ttl: Duration,
    /// Until when each datanode is avoided. There is at most one entry per datanode.
    until: Mutex<BTreeMap<DatanodeId, Instant>>,
    /// The datanodes whose last failure was a full disk.
    full: Mutex<BTreeSet<DatanodeId>>,
}

impl FailedNodes {
    /// Creates an empty set that remembers each failure for the time `ttl`.
    pub(crate) fn new(ttl: Duration) -> Self {
        Self { ttl, until: Mutex::default(), full: Mutex::default() }
    }

    /// Records that a datanode failed.
    pub(crate) fn note(&self, datanode: DatanodeId) {
        self.full.lock().remove(&datanode);
        self.avoid(datanode);
    }

    /// Records that a datanode works but has no space.
    pub(crate) fn note_full(&self, datanode: DatanodeId) {
        self.full.lock().insert(datanode);
        self.avoid(datanode);
    }

    /// Returns those of the avoided `datanodes` that lack space.
    pub(crate) fn full_among(&self, datanodes: &BTreeSet<DatanodeId>) -> Vec<DatanodeId> {
        self.full.lock().intersection(datanodes).copied().collect()
    }

    fn avoid(&self, datanode: DatanodeId) {
        let until = Instant::now() + self.ttl;
        if self.until.lock().insert(datanode, until).is_none() {
            tracing::info!(%datanode, "began to avoid a datanode that failed");
        }
    }

    /// Records that a datanode succeeded.
    pub(crate) fn clear(&self, datanode: DatanodeId) {
        let mut until = self.until.lock();
        if !until.is_empty() && until.remove(&datanode).is_some() {
            tracing::info!(%datanode, "a datanode that had failed serves again");
        }
    }

    /// Whether a datanode should be avoided now.
    pub(crate) fn has(&self, datanode: DatanodeId) -> bool {
        let until = self.until.lock();
        !until.is_empty() && until.get(&datanode).is_some_and(|until| *until > Instant::now())
    }

    /// The datanode that failed last.
    pub(crate) fn latest(&self) -> Option<DatanodeId> {
        let until = self.until.lock();
        until.iter().max_by_key(|(_, until)| **until).map(|(datanode, _)| *datanode)
    }

    /// All datanodes that should be avoided now.
    pub(crate) fn all(&self) -> BTreeSet<DatanodeId> {
        let mut until = self.until.lock();
        if until.is_empty() {
            return BTreeSet::new();
        }
        let now = Instant::now();
        until.retain(|_, until| *until > now);
        until.keys().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn forgotten_with_time_or_by_a_success() {
        let nodes = FailedNodes::new(Duration::from_secs(30));
        let (a, b) = (DatanodeId::random(), DatanodeId::random());
        nodes.note(a);
        nodes.note(b);
        assert!(nodes.has(a) && nodes.has(b));
        nodes.clear(b);
        assert_eq!(nodes.all(), BTreeSet::from([a]));
        tokio::time::advance(Duration::from_secs(31)).await;
        assert!(!nodes.has(a) && nodes.all().is_empty());
    }
}

//! The log entries of one Raft group that a node knows to be committed.
//!
//! A *commit watermark* identifies such an entry (see `history`). The node collects watermarks from
//! its own disks and from other nodes, and shares them with its replicas through `KnownWatermarks`.
//! A replica that lacks one of these entries is behind, or was rolled back to an old copy, and must
//! not lead (see `driver::watermarks`).
//!
//! The disk that proves a rollback may be switched off or wiped at any time. So a replica keeps the
//! position that it lacks as *evidence*, which the node writes to its disks and treats like its own
//! watermarks, until a leader has accepted it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;
use wire::cluster::recovery::{LogPosition, NamedPosition};

/// The watermarks of one group that a node knows. All of its replicas share them.
#[derive(Debug, Default)]
pub struct KnownWatermarks {
    table: Mutex<WatermarkTable>,
    new_evidence: Arc<Notify>,
}

#[derive(Debug, Default)]
struct WatermarkTable {
    own: BTreeMap<String, LogPosition>,
    /// By the address of the node.
    remote: BTreeMap<String, Vec<NamedPosition>>,
    /// By the directory of the replica that lacked the position, or of the disk that had stored it.
    evidence: BTreeMap<String, LogPosition>,
    /// See [`KnownWatermarks::set_suspended`].
    suspended_for: Vec<String>,
    /// The replicas that have not read their log yet.
    expected: BTreeSet<String>,
    /// Incremented when a watermark is added or changed.
    version: u64,
}

/// Returns a key by which the position that proves the greater loss is the greater. Terms do not
/// tell, because a rolled-back group soon has the highest one.
pub(crate) const fn reach(position: &LogPosition) -> (u64, u64) {
    (position.era.floor, position.index)
}

impl KnownWatermarks {
    /// Creates an empty table that signals `new_evidence` when there is evidence to store.
    pub fn new(new_evidence: Arc<Notify>) -> Self {
        Self { table: Mutex::default(), new_evidence }
    }

    /// Records the watermark of the local directory `name`.
    pub fn set(&self, name: &str, position: LogPosition) {
        let mut table = self.table.lock();
        table.expected.remove(name);
        if !position.is_none() && table.own.insert(name.to_owned(), position) != Some(position) {
            table.version += 1;
        }
    }

    /// Forgets a directory.
    pub fn remove(&self, name: &str) {
        let mut table = self.table.lock();
        table.expected.remove(name);
        table.own.remove(name);
        table.evidence.remove(name);
    }

    /// Delays elections for a few seconds, until [`Self::set`] is called with this name.
    pub fn expect(&self, name: &str) {
        self.table.lock().expected.insert(name.to_owned());
    }

    /// Replaces the positions that the node at an address has reported.
    pub fn set_remote(&self, address: &str, positions: Vec<NamedPosition>) {
        let mut table = self.table.lock();
        let known = table.remote.entry(address.to_owned()).or_default();
        if *known != positions {
            *known = positions;
            table.version += 1;
        }
    }

    /// Forgets what the other nodes have reported.
    pub fn clear_remote(&self) {
        self.table.lock().remote.clear();
    }

    /// Records a committed position that the metadata in the local directory `name` lacks.
    pub fn set_evidence(&self, name: &str, position: LogPosition) {
        let mut table = self.table.lock();
        if !position.is_none() && table.evidence.insert(name.to_owned(), position) != Some(position)
        {
            table.version += 1;
            self.new_evidence.notify_one();
        }
    }

    /// Returns the positions of all evidence.
    pub fn evidence(&self) -> Vec<LogPosition> {
        self.table.lock().evidence.values().copied().collect()
    }

    /// Returns the evidence to store on a disk, which has room for one position. That is the one
    /// that its own replica lacks, so that the replica stays blocked whichever disks are removed.
    pub fn evidence_for(&self, disk: &Path) -> Option<LogPosition> {
        let table = self.table.lock();
        let depth =
            |name: &str| Path::new(name).strip_prefix(disk).ok().map(|it| it.iter().count());
        let best = table.evidence.iter().max_by_key(|(name, at)| (depth(name), reach(at)));
        best.map(|(_, position)| *position)
    }

    /// Drops the evidence at these positions, which a leader has accepted.
    pub fn clear_evidence(&self, accepted: &[LogPosition]) {
        self.table.lock().evidence.retain(|_, position| !accepted.contains(position));
    }

    /// Keeps the replicas from leading as if they lacked the watermarks with these names, or stops
    /// doing so if there are none.
    pub fn set_suspended(&self, names: Vec<String>) {
        let mut table = self.table.lock();
        table.version += u64::from(table.suspended_for != names);
        table.suspended_for = names;
    }

    /// Returns the positions of this node, including its evidence.
    pub fn own(&self) -> Vec<NamedPosition> {
        let table = self.table.lock();
        let evidence = table.evidence.iter();
        let evidence = evidence.map(|(name, at)| (format!("{name} (from another disk)"), *at));
        table.own.clone().into_iter().chain(evidence).collect()
    }

    /// Returns the positions of this node and of the others.
    pub fn all(&self) -> Vec<NamedPosition> {
        let mut all = self.own();
        all.extend(self.table.lock().remote.values().flatten().cloned());
        all
    }

    pub(crate) fn suspended_for(&self) -> Vec<String> {
        self.table.lock().suspended_for.clone()
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.table.lock().expected.is_empty()
    }

    pub(crate) fn version(&self) -> u64 {
        self.table.lock().version
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(index: u64) -> LogPosition {
        LogPosition { index, ..LogPosition::default() }
    }

    #[test]
    fn a_disk_stores_what_its_own_replica_lacks_and_otherwise_the_furthest_position() {
        let known = KnownWatermarks::default();
        known.set_evidence("/d1", at(9));
        known.set_evidence("/d1/om", at(5));
        known.set_evidence("/d2/om.2", at(7));

        let stored = ["/d1", "/d2", "/d3"].map(|disk| known.evidence_for(Path::new(disk)));
        assert_eq!(stored, [5, 7, 9].map(|index| Some(at(index))));
    }

    #[test]
    fn evidence_that_a_leader_has_not_seen_survives_its_acceptance() {
        let known = KnownWatermarks::default();
        known.set_evidence("/d1/om", at(5));
        known.set_evidence("/d2/om.2", at(5));
        let shown = known.evidence();
        known.set_evidence("/d1/om", at(8));

        known.clear_evidence(&shown);
        assert_eq!(known.evidence(), [at(8)]);
    }
}

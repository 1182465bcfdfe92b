//! The stamps that a node knows for one group.
//!
//! A *stamp* identifies an entry that is known to be committed (see `history`). The node collects
//! stamps from its own directories and from other nodes, and shares them with its replicas through
//! `KnownStamps`. A replica that lacks one of these entries must not lead (see `driver::stamps`).

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use wire::cluster::recovery::{NamedPosition, Position};

/// The stamps of one group that a node knows. All of its replicas share them.
#[derive(Debug, Default)]
pub struct KnownStamps(Mutex<StampTable>);

#[derive(Debug, Default)]
struct StampTable {
    own: BTreeMap<String, Position>,
    remote: Vec<NamedPosition>,
    /// The replicas that have not read their log yet.
    expected: BTreeSet<String>,
    /// Incremented when a stamp is added or changed.
    version: u64,
}

impl KnownStamps {
    /// Records the stamp of the local directory `name`.
    pub fn set(&self, name: &str, position: Position) {
        let mut table = self.0.lock();
        table.expected.remove(name);
        if !position.is_none() && table.own.insert(name.to_owned(), position) != Some(position) {
            table.version += 1;
        }
    }

    /// Forgets a directory.
    pub fn remove(&self, name: &str) {
        let mut table = self.0.lock();
        table.expected.remove(name);
        table.own.remove(name);
    }

    /// Delays elections for a few seconds, until [`Self::set`] is called with this name.
    pub fn expect(&self, name: &str) {
        self.0.lock().expected.insert(name.to_owned());
    }

    /// Replaces the positions that other nodes have reported.
    pub fn set_remote(&self, remote: Vec<NamedPosition>) {
        let mut table = self.0.lock();
        table.version += u64::from(table.remote != remote);
        table.remote = remote;
    }

    /// Returns the positions of this node.
    pub fn own(&self) -> Vec<NamedPosition> {
        self.0.lock().own.clone().into_iter().collect()
    }

    pub(crate) fn all(&self) -> Vec<NamedPosition> {
        let table = self.0.lock();
        table.own.clone().into_iter().chain(table.remote.clone()).collect()
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.0.lock().expected.is_empty()
    }

    pub(crate) fn version(&self) -> u64 {
        self.0.lock().version
    }
}

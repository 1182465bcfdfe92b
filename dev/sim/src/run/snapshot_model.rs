//! What the bucket with renames and snapshots may show, given the answers that its clients got.
//!
//! Not here: the clients (`workload::snapshots`).

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use s3_client::ObjectEntry;

/// The keys that are written, deleted and rolled back.
pub(crate) const KEYS: [&str; 3] = ["a", "b", "c"];
/// The length of the renamed object in bytes. All other bodies are longer.
pub(crate) const RENAMED_BYTES: u64 = 1000;

/// What the clients know of their bucket.
#[derive(Default)]
pub(crate) struct SnapshotModel {
    /// The name of the renamed object is this prefix and the number of its renames.
    pub(crate) prefix: RefCell<Option<String>>,
    /// The number of acknowledged renames.
    pub(crate) renames: Cell<u64>,
    /// The length that each key got by its last acknowledged change. None if that was a deletion.
    pub(crate) acknowledged: RefCell<BTreeMap<&'static str, Option<u64>>>,
    /// The changes of which an attempt had no answer.
    pub(crate) unanswered: RefCell<BTreeSet<(&'static str, Option<u64>)>>,
    /// The name and the first listing of each snapshot.
    pub(crate) snapshots: RefCell<Vec<(String, Vec<ObjectEntry>)>>,
    /// The clones that were begun, by their bucket.
    pub(crate) clones: RefCell<BTreeMap<String, BucketClone>>,
}

/// A clone of a snapshot.
#[derive(Clone)]
pub(crate) struct BucketClone {
    /// The listing of that snapshot.
    pub(crate) listing: Vec<ObjectEntry>,
    pub(crate) is_finished: bool,
}

impl SnapshotModel {
    /// Whether the clients have got their bucket and its first object.
    pub(crate) fn is_set_up(&self) -> bool {
        self.prefix.borrow().is_some()
    }

    /// Whether a listing shows the renamed object exactly once, after at least `renames` renames.
    pub(crate) fn has_one_name(&self, listing: &[ObjectEntry], renames: u64) -> bool {
        let prefix = self.prefix.borrow().clone().unwrap_or_default();
        let has = |number| length_in(listing, &self.name(number)) == Some(RENAMED_BYTES);
        listing.iter().filter(|entry| entry.key.starts_with(&prefix)).count() == 1
            && (renames..=self.renames.get() + 1).any(has)
    }

    /// Returns the name of the renamed object after a number of renames.
    pub(crate) fn name(&self, renames: u64) -> String {
        format!("{}{renames}", self.prefix.borrow().as_deref().unwrap_or_default())
    }

    /// Whether a listing shows each key as it was acknowledged, or as an unanswered change made it.
    pub(crate) fn has_keys(&self, listing: &[ObjectEntry]) -> bool {
        KEYS.into_iter().all(|key| {
            let length = length_in(listing, key);
            length == self.acknowledged.borrow().get(key).copied().flatten()
                || self.unanswered.borrow().contains(&(key, length))
        })
    }
}

/// Returns the length of a key, if the listing has it.
pub(crate) fn length_in(listing: &[ObjectEntry], key: &str) -> Option<u64> {
    listing.iter().find(|entry| entry.key == key).map(|entry| entry.size_bytes)
}

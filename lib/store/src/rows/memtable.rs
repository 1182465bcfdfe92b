//! The in-memory buffer of writes that have not been flushed to redb. `rows` explains its purpose.
//!
//! Readers need a stable view while the writer continues, and copying the buffer for each reader
//! would be too slow. So the memtable is multi-versioned: writes get consecutive sequence numbers
//! and are never overwritten. An index points to the latest write of each key, and each write
//! points to the previous one of the same key.
//!
//! ```text
//!  sequence   0         1         2          3
//!  write      put a=1   put b=5   delete a   put b=6        index: a -> 2, b -> 3
//!  previous   -         -         0          1
//! ```
//!
//! A view is just a count of visible writes. With `visible = 2`, a lookup of `a` starts at write 2,
//! follows the link to write 0, and returns 1. A rollback truncates the list and uses the same
//! links to restore the index.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use crate::table::Table;

/// Number of writes at which a memtable is full. A flush of this many takes a few milliseconds.
const WRITES_MAX: usize = 2048;
/// Number of deletions at which it is full. Scans must skip deleted rows one by one.
const DELETIONS_MAX: usize = 256;
/// Bytes of keys and values at which it is full.
const BYTES_MAX: usize = 1 << 20;
/// Approximate memory in bytes that a write takes in addition to its key and value.
const WRITE_OVERHEAD_BYTES: usize = 150;

/// What a write does to its row.
#[derive(Clone)]
pub(super) enum Change {
    Put(Arc<[u8]>),
    Delete,
    /// Deletes the corrupt row with this key. An intact row may have the same key, and stays.
    Discard,
}

pub(super) struct Write {
    pub(super) table: usize,
    pub(super) row_key: Arc<[u8]>,
    pub(super) change: Change,
    /// The number of the previous write of the same row.
    previous: Option<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Ascending,
    Descending,
}

/// A log of writes, with an index by table and row key.
pub(super) struct Memtable {
    /// Indexed by sequence number.
    writes: Vec<Write>,
    /// For each table, the number of the last write of each row.
    latest: Vec<BTreeMap<Arc<[u8]>, usize>>,
    /// The numbers of the discards, which are not in `latest`.
    discards: Vec<usize>,
    deletions: usize,
    bytes: usize,
}

impl Memtable {
    pub(super) fn new(tables: &[Table]) -> Self {
        let latest = vec![BTreeMap::new(); tables.len()];
        Self { writes: Vec::new(), latest, discards: Vec::new(), deletions: 0, bytes: 0 }
    }

    /// Returns all writes, oldest first.
    pub(super) fn writes(&self) -> &[Write] {
        &self.writes
    }

    /// Returns whether it should be flushed before more is written.
    pub(super) fn is_full(&self) -> bool {
        self.writes.len() >= WRITES_MAX
            || self.deletions >= DELETIONS_MAX
            || self.bytes >= BYTES_MAX
            || !self.discards.is_empty()
    }

    /// Returns approximately how many bytes of memory it takes.
    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes + self.writes.len() * WRITE_OVERHEAD_BYTES
    }

    pub(super) fn push(&mut self, table: Table, row_key: &[u8], change: Change) {
        match &change {
            Change::Put(value) => self.bytes += row_key.len() + value.len(),
            Change::Delete => self.deletions += 1,
            Change::Discard => {
                self.discards.push(self.writes.len());
                let row_key = row_key.into();
                return self.writes.push(Write {
                    table: table.index,
                    row_key,
                    change,
                    previous: None,
                });
            }
        }

        let (number, rows) = (self.writes.len(), &mut self.latest[table.index]);
        let previous = rows.get_mut(row_key).map(|latest| std::mem::replace(latest, number));
        let row_key = match previous {
            Some(previous) => self.writes[previous].row_key.clone(),
            None => {
                let row_key = Arc::<[u8]>::from(row_key);
                rows.insert(row_key.clone(), number);
                row_key
            }
        };
        self.writes.push(Write { table: table.index, row_key, change, previous });
    }

    /// Undoes all but the first `count` writes.
    pub(super) fn truncate(&mut self, count: usize) {
        for Write { table, row_key, change, previous } in self.writes.drain(count..).rev() {
            match change {
                Change::Put(value) => self.bytes -= row_key.len() + value.len(),
                Change::Delete => self.deletions -= 1,
                Change::Discard => {
                    self.discards.pop();
                    continue;
                }
            }
            match previous {
                Some(previous) => self.latest[table].insert(row_key, previous),
                None => self.latest[table].remove(&row_key),
            };
        }
    }

    /// Returns the last change of a row among the first `visible` writes.
    pub(super) fn get(&self, table: Table, row_key: &[u8], visible: usize) -> Option<&Change> {
        let latest = *self.latest[table.index].get(row_key)?;
        Some(&self.visible_write(latest, visible)?.change)
    }

    /// Returns the discards among the first `visible` writes.
    pub(super) fn discards(&self, visible: usize) -> impl Iterator<Item = &Write> {
        let numbers = self.discards.iter().take_while(move |number| **number < visible);
        numbers.map(|number| &self.writes[*number])
    }

    /// Returns the first row of a range, in the given direction, that one of the first `visible`
    /// writes has changed. The range must not be reversed.
    pub(super) fn first_in(
        &self,
        table: Table,
        range: (Bound<&[u8]>, Bound<&[u8]>),
        direction: Direction,
        visible: usize,
    ) -> Option<&Write> {
        let rows = self.latest[table.index].range::<[u8], _>(range);
        let mut writes = rows.filter_map(|(_, latest)| self.visible_write(*latest, visible));
        match direction {
            Direction::Ascending => writes.next(),
            Direction::Descending => writes.next_back(),
        }
    }

    /// Returns the last write of each row of a table, in the order of the keys.
    pub(super) fn latest_writes(&self, table: Table) -> impl ExactSizeIterator<Item = &Write> {
        self.latest[table.index].values().map(|number| &self.writes[*number])
    }

    fn visible_write(&self, mut number: usize, visible: usize) -> Option<&Write> {
        while number >= visible {
            number = self.writes[number].previous?;
        }
        Some(&self.writes[number])
    }
}

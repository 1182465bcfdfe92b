//! A consistent view of all rows.

use std::sync::{Arc, OnceLock};

use super::layers::{Layers, Lookup, RowBytes};
use super::memtable::Direction;
use super::{RowStore, RowVisitor, Rows, corrupt_keys};
use crate::error::StoreError;
use crate::system_table::AppliedProgress;
use crate::table::Table;

/// An immutable view of the rows after a committed batch. Hold it for seconds rather than minutes,
/// because redb cannot reuse the pages that it references.
pub struct ReadView {
    // Fields are dropped in order, so the transaction comes before the database.
    pub(super) version: StoreVersion,
    /// Keeps the database open.
    store: Arc<RowStore>,
    applied_index: OnceLock<u64>,
}

/// The state of a store after a batch.
#[derive(Clone)]
pub(super) struct StoreVersion {
    pub(super) layers: Arc<Layers>,
    /// The number of memtable writes that this version can see.
    pub(super) visible: usize,
    /// The progress after that batch. `None` if redb has it already.
    pub(super) progress: Option<Arc<AppliedProgress>>,
}

impl ReadView {
    pub(super) fn new(store: Arc<RowStore>, version: StoreVersion) -> Self {
        ReadView { version, store, applied_index: OnceLock::new() }
    }

    /// Returns the index of the last log entry that the view reflects, or 0 for a store without a
    /// log.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn applied_index(&self) -> Result<u64, StoreError> {
        if let Some(progress) = &self.version.progress {
            return Ok(progress.applied_index);
        }
        if let Some(applied_index) = self.applied_index.get() {
            return Ok(*applied_index);
        }
        let applied_index = crate::system_table::applied_index_of(&self.version.layers.txn)?;
        Ok(*self.applied_index.get_or_init(|| applied_index))
    }

    /// Returns how far the log is applied to its rows.
    pub fn progress(&self) -> Result<AppliedProgress, StoreError> {
        match &self.version.progress {
            Some(progress) => Ok(AppliedProgress::clone(progress)),
            None => crate::system_table::read_progress(&self.version.layers.txn),
        }
    }

    /// Fails if a row that was not found may exist under a corrupt key.
    fn check_missing(&self, table: Table, row_key: &[u8]) -> Result<(), StoreError> {
        let StoreVersion { layers, visible, .. } = &self.version;
        if let Some((corrupt_key, _)) = layers.adjacent_corrupt(table, row_key, *visible)?.first() {
            return Err(table.corrupt(corrupt_key));
        }
        // A recorded key range may cover all future keys, so it counts only if the checksum matches
        // under this key.
        let recorded = layers.recorded_corrupt(table, row_key, *visible)?;
        corrupt_keys::written_as(recorded, table, row_key)
            .map_or(Ok(()), |key| Err(table.corrupt(&key)))
    }
}

impl Rows for ReadView {
    fn value(&self, table: Table, row_key: &[u8]) -> Result<Option<RowBytes>, StoreError> {
        let found = self.version.layers.get(table, row_key, self.version.visible);
        match found.inspect_err(|error| self.store.report(error))? {
            Lookup::Found(value) => Ok(Some(value)),
            Lookup::Missing if self.store.has_damaged_rows() => {
                self.check_missing(table, row_key).map(|()| None)
            }
            Lookup::Missing | Lookup::Deleted => Ok(None),
        }
    }

    fn check_bound(&self, table: Table, bound: &[u8]) -> Result<(), StoreError> {
        if !self.store.has_damaged_rows() {
            return Ok(());
        }
        self.value(table, bound)?;
        let recorded = self.version.layers.recorded_corrupt(table, bound, self.version.visible)?;
        recorded.first().map_or(Ok(()), |(corrupt_key, _)| Err(table.corrupt(corrupt_key)))
    }

    fn scan(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut RowVisitor<'_>,
    ) -> Result<(), StoreError> {
        let StoreVersion { layers, visible, .. } = &self.version;
        self.store.visit(layers.scan(table, (from, to), Direction::Ascending, *visible)?, visit)
    }

    fn scan_back(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut RowVisitor<'_>,
    ) -> Result<(), StoreError> {
        let StoreVersion { layers, visible, .. } = &self.version;
        self.store.visit(layers.scan(table, (from, to), Direction::Descending, *visible)?, visit)
    }
}

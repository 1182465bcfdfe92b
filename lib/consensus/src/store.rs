//! Rows: tables of byte keys and byte values over redb, with a checksum per row and a hash over all
//! rows.
//!
//! A state machine reads through [`Rows`], writes through [`WriteBatch`], and never sees redb
//! itself. The wrapper adds two things that redb lacks, a checksum of each row and a hash over all
//! rows:
//!
//! ```text
//! stored value:  +-----------------------------+---------------+
//!                | crc32c(row), 4 bytes LE     | value         |
//!                +-----------------------------+---------------+
//! row:           table name | 0x00 | row key length, u32 LE | row key | value
//! ```
//!
//! A row that does not fit its checksum is [`StoreError::Corrupt`]. The others stay readable.
//! Damage to anything but rows never gets here (see `state`). The *state hash* is the sum mod 2^128
//! of xxh3-128 over the same bytes of every row. It does not depend on the order of writes, so two
//! hashes per write keep it up to date. Equal hashes on two replicas mean equal rows.
//!
//! Invariants:
//! * A row is written or replaced only if what it replaces was readable. Otherwise the hash could
//!   not be updated. [`WriteBatch::discard`] is the only way to remove a corrupt row. It computes
//!   the hash anew.
//! * [`WriteBatch::rollback_entry`] leaves rows and hash as they were at
//!   [`WriteBatch::begin_entry`].
//!
//! Not here: when a batch becomes durable (see `state`), what the rows mean (the state machine).

mod gaps;

use std::cell::OnceCell;
use std::ops::{Bound, ControlFlow};
use std::sync::{Arc, OnceLock};

use redb::{AccessGuard, ReadableDatabase, ReadableTable, TableDefinition, TableHandle};
use wire::upgrade::FeatureLevel;
use xxhash_rust::xxh3::xxh3_128;

use crate::error::StoreError;
use crate::state::{AppliedProgress, CONSENSUS, StateDb, StateHealth};

/// Bytes in front of each stored value: the row's CRC32C.
const CRC_SIZE: usize = 4;

type Bounds<'k> = (Bound<&'k [u8]>, Bound<&'k [u8]>);
type Definition = TableDefinition<'static, &'static [u8], &'static [u8]>;
type OpenTable<'t> = redb::Table<'t, &'static [u8], &'static [u8]>;
type StoredRow<'o> =
    Result<(AccessGuard<'o, &'static [u8]>, AccessGuard<'o, &'static [u8]>), redb::StorageError>;
type OpenReadTable = redb::ReadOnlyTable<&'static [u8], &'static [u8]>;

/// A named table of byte keys and byte values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Table {
    index: usize,
    name: &'static str,
    /// The first feature level at which it may have rows.
    since: FeatureLevel,
}

impl Table {
    /// Creates a table from its position in [`StateMachine::TABLES`](crate::StateMachine::TABLES)
    /// and its name. The name is part of the file format and never changes.
    pub const fn new(index: usize, name: &'static str) -> Table {
        Table { index, name, since: FeatureLevel::BASELINE }
    }

    /// Returns it as a table that a feature level adds. Below that level no file or snapshot names
    /// it, because the program of the level before would refuse them.
    pub const fn since(self, level: FeatureLevel) -> Table {
        Table { since: level, ..self }
    }

    /// Returns the names of the tables that exist at a level.
    pub(crate) fn names_at(tables: &[Table], level: FeatureLevel) -> Vec<String> {
        let existing = tables.iter().take_while(|table| table.since <= level);
        existing.map(|table| table.name.to_owned()).collect()
    }

    /// Its name.
    pub const fn name(&self) -> &'static str {
        self.name
    }

    /// Its position in the list of tables.
    pub const fn index(&self) -> usize {
        self.index
    }

    fn definition(&self) -> Definition {
        TableDefinition::new(self.name)
    }

    fn corrupt(&self, row_key: &[u8]) -> StoreError {
        StoreError::Corrupt { table: self.name, row_key: row_key.to_vec() }
    }
}

/// An owned row: (row key, value).
pub type Row = (Vec<u8>, Vec<u8>);

/// The callback of a scan, called for each row with (row key, value).
pub type RowVisitor<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// Visits rows of all tables, each with its table's name, its key and its value.
pub(crate) type NamedRowVisitor<'a> = &'a mut dyn FnMut(&str, &[u8], &[u8]);

/// Read access to rows, in a batch or in a view.
pub trait Rows {
    /// Returns the value of one row.
    ///
    /// # Errors
    /// If the row is corrupt or the file fails.
    fn get(&self, table: Table, row_key: &[u8]) -> Result<Option<Vec<u8>>, StoreError>;

    /// Calls `visit` for the rows in `[from, to)`, ascending, until it breaks. `None` stands for
    /// the table's end.
    ///
    /// # Errors
    /// If a row in between is corrupt or the file fails.
    fn scan(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut RowVisitor<'_>,
    ) -> Result<(), StoreError>;

    /// Does the same as [`Rows::scan`], in descending order.
    ///
    /// # Errors
    /// If a row in between is corrupt or the file fails.
    fn scan_back(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut RowVisitor<'_>,
    ) -> Result<(), StoreError>;

    /// Checks that no corrupt row may belong on the other side of `bound`. A scan does not see a row
    /// whose key was corrupted to one outside its range, so a listing checks both ends of the range.
    /// Only a [`ReadView`] of a state with corrupt rows has anything to check.
    ///
    /// # Errors
    /// If there is such a row or the file fails.
    fn check_bound(&self, _table: Table, _bound: &[u8]) -> Result<(), StoreError> {
        Ok(())
    }

    /// Returns whether the row exists.
    ///
    /// # Errors
    /// If the row is corrupt or the file fails.
    fn contains(&self, table: Table, row_key: &[u8]) -> Result<bool, StoreError> {
        Ok(self.get(table, row_key)?.is_some())
    }

    /// Returns the first row at or after `from` and before `to`.
    ///
    /// # Errors
    /// If that row is corrupt or the file fails.
    fn seek(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Result<Option<Row>, StoreError> {
        let mut found = None;
        self.scan(table, from, to, &mut |row_key, value| {
            found = Some((row_key.to_vec(), value.to_vec()));
            ControlFlow::Break(())
        })?;
        Ok(found)
    }

    /// Returns the last row before `to` and at or after `from`.
    ///
    /// # Errors
    /// If that row is corrupt or the file fails.
    fn seek_back(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Result<Option<Row>, StoreError> {
        let mut found = None;
        self.scan_back(table, from, to, &mut |row_key, value| {
            found = Some((row_key.to_vec(), value.to_vec()));
            ControlFlow::Break(())
        })?;
        Ok(found)
    }
}

/// One write transaction of an apply batch. Reads see its own writes.
pub struct WriteBatch<'t> {
    txn: &'t redb::WriteTransaction,
    declared: &'static [Table],
    /// Opened at first use, because most batches touch only a few tables.
    open: Vec<OnceCell<OpenTable<'t>>>,
    /// The state hash with this batch's writes.
    state_hash: u128,
    /// The number of rows put or deleted in this batch. It decides when a checkpoint is due.
    written: u64,
    scratch: Vec<u8>,
    undo: Vec<UndoRecord>,
    undo_hash: u128,
    /// The records of the gaps of the rows that the current entry has discarded.
    undo_gaps: Vec<Row>,
    /// `None` for a store in memory or a new file.
    health: Option<&'t StateHealth>,
}

/// What a write of the current entry replaced.
struct UndoRecord {
    table: Table,
    row_key: Vec<u8>,
    /// The stored bytes, checksum included; `None` where there was no row.
    stored: Option<Vec<u8>>,
}

impl<'t> WriteBatch<'t> {
    pub(crate) fn new(
        txn: &'t redb::WriteTransaction,
        declared: &'static [Table],
        state_hash: u128,
    ) -> Self {
        let open = declared.iter().map(|_| OnceCell::new()).collect();
        WriteBatch {
            txn,
            declared,
            open,
            state_hash,
            written: 0,
            scratch: Vec::new(),
            undo: Vec::new(),
            undo_hash: state_hash,
            undo_gaps: Vec::new(),
            health: None,
        }
    }

    /// Makes the batch look twice for rows that are not found, once the state has damaged rows.
    pub(crate) fn with_health(self, health: &'t StateHealth) -> Self {
        WriteBatch { health: Some(health), ..self }
    }

    /// Returns whether the file has a table. Reading one would create it, which must not happen
    /// below its feature level.
    ///
    /// # Errors
    /// If the file fails.
    pub fn has_table(&self, table: Table) -> Result<bool, StoreError> {
        Ok(self.txn.list_tables()?.any(|found| found.name() == table.name))
    }

    /// Writes or replaces a row.
    ///
    /// # Errors
    /// If the row it replaces is corrupt (nothing is changed then) or the file fails.
    pub fn put(&mut self, table: Table, row_key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        let mut scratch = std::mem::take(&mut self.scratch);
        // The stored value is laid out behind the row bytes, so that one buffer serves hash, CRC
        // and redb.
        row_bytes(&mut scratch, table.name, row_key, value);
        let row_size = scratch.len();
        let crc = crc::crc32c(&scratch);
        let hash = xxh3_128(&scratch);
        scratch.extend_from_slice(&crc.to_le_bytes());
        scratch.extend_from_slice(value);

        let replaced = self
            .opened(table)?
            .insert(row_key, &scratch[row_size..])?
            .map(|guard| guard.value().to_vec());
        let outcome = self.account_replaced(table, row_key, replaced, &mut scratch);
        self.scratch = scratch;
        outcome?;
        self.state_hash = self.state_hash.wrapping_add(hash);
        Ok(())
    }

    /// Deletes a row. Returns whether there was one.
    ///
    /// # Errors
    /// If the row is corrupt (it stays then) or the file fails.
    pub fn delete(&mut self, table: Table, row_key: &[u8]) -> Result<bool, StoreError> {
        let removed = self.opened(table)?.remove(row_key)?.map(|guard| guard.value().to_vec());
        if removed.is_none() {
            return self.check_missing(table, row_key).map(|()| false);
        }
        let mut scratch = std::mem::take(&mut self.scratch);
        let outcome = self.account_replaced(table, row_key, removed, &mut scratch);
        self.scratch = scratch;
        outcome.map(|()| true)
    }

    /// Deletes a row even if it is corrupt. Returns whether there was one.
    ///
    /// What a corrupt row added to the state hash is unknown, so the hash is computed anew from all
    /// readable rows. That takes about a second per million rows, so use this only for repairs that
    /// an operator asks for.
    ///
    /// # Errors
    /// If the file fails.
    pub fn discard(&mut self, table: Table, row_key: &[u8]) -> Result<bool, StoreError> {
        // The key of the damaged row may differ from the one that was written.
        let row_key = match self.delete(table, row_key) {
            Err(StoreError::Corrupt { row_key, .. }) => row_key,
            outcome => return outcome,
        };

        let stored =
            self.opened(table)?.remove(row_key.as_slice())?.map(|guard| guard.value().to_vec());
        self.undo_gaps.extend(gaps::forget(self.txn, table, &row_key)?);
        self.undo.push(UndoRecord { table, row_key, stored });
        self.written += 1;
        self.state_hash = self.hash_of_readable_rows()?;
        Ok(true)
    }

    fn hash_of_readable_rows(&self) -> Result<u128, StoreError> {
        let mut hash = 0u128;
        for table in self.declared {
            for row in self.open_at(*table)?.iter()? {
                let (row_key, stored) = row?;
                if let Some(value) = unseal_row(table.name, row_key.value(), stored.value()) {
                    hash = hash.wrapping_add(row_hash(table.name, row_key.value(), value));
                }
            }
        }
        Ok(hash)
    }

    /// Starts an entry. The writes from here on can be rolled back together.
    pub fn begin_entry(&mut self) {
        self.undo.clear();
        self.undo_gaps.clear();
        self.undo_hash = self.state_hash;
    }

    /// Returns the keys in a table that were put or deleted since [`WriteBatch::begin_entry`].
    pub fn entry_keys(&self, table: Table) -> impl Iterator<Item = &[u8]> {
        let written = self.undo.iter().filter(move |undo| undo.table.index == table.index);
        written.map(|undo| undo.row_key.as_slice())
    }

    /// Rolls back every write since [`WriteBatch::begin_entry`].
    ///
    /// # Errors
    /// If the file fails.
    pub fn rollback_entry(&mut self) -> Result<(), StoreError> {
        while let Some(undo) = self.undo.pop() {
            self.restore(undo)?;
        }
        for record in self.undo_gaps.drain(..) {
            gaps::restore(self.txn, record)?;
        }
        self.state_hash = self.undo_hash;
        Ok(())
    }

    /// Returns the hash over all rows, with this batch's writes.
    pub fn state_hash(&self) -> u128 {
        self.state_hash
    }

    /// Returns the number of rows put or deleted in this batch.
    pub fn written(&self) -> u64 {
        self.written
    }

    /// Subtracts the replaced row from the hash and remembers it for a rollback. Puts it back if it
    /// is corrupt.
    fn account_replaced(
        &mut self,
        table: Table,
        row_key: &[u8],
        stored: Option<Vec<u8>>,
        scratch: &mut Vec<u8>,
    ) -> Result<(), StoreError> {
        let row_key = row_key.to_vec();
        if let Some(bytes) = &stored {
            let intact = bytes.split_at_checked(CRC_SIZE).filter(|(crc, value)| {
                row_bytes(scratch, table.name, &row_key, value);
                crc::crc32c(scratch).to_le_bytes() == *crc
            });
            if intact.is_none() {
                let error = table.corrupt(&row_key);
                report(self.health, &error);
                self.restore(UndoRecord { table, row_key, stored })?;
                return Err(error);
            }
            self.state_hash = self.state_hash.wrapping_sub(xxh3_128(scratch));
        } else if let Err(error) = self.check_new(table, &row_key) {
            self.restore(UndoRecord { table, row_key, stored })?;
            return Err(error);
        }

        self.undo.push(UndoRecord { table, row_key, stored });
        self.written += 1;
        Ok(())
    }

    /// Fails if a new row already exists under a corrupt key. Otherwise records the gap that the
    /// row may split.
    fn check_new(&self, table: Table, row_key: &[u8]) -> Result<(), StoreError> {
        if !self.health.is_some_and(StateHealth::has_damaged_rows) {
            return Ok(());
        }
        self.check_missing(table, row_key)?;
        gaps::record(self.txn, self.open_at(table)?, table, row_key)
    }

    /// Fails if a row that was not found exists under a corrupt key.
    ///
    /// A reader fails next to any corrupt row. Here that would refuse every new row
    /// after it forever, in tables whose keys ascend. So a corrupt row counts only if its value
    /// fits its checksum under the key that was looked for.
    fn check_missing(&self, table: Table, row_key: &[u8]) -> Result<(), StoreError> {
        if !self.health.is_some_and(StateHealth::has_damaged_rows) {
            return Ok(());
        }
        let mut corrupt = gaps::adjacent(self.open_at(table)?, table, row_key)?;
        corrupt.extend(gaps::recorded(&self.txn.open_table(CONSENSUS)?, table, row_key)?);
        let Some(corrupt_key) = gaps::written_as(corrupt, table, row_key) else { return Ok(()) };
        let error = table.corrupt(&corrupt_key);
        report(self.health, &error);
        Err(error)
    }

    fn restore(&mut self, undo: UndoRecord) -> Result<(), StoreError> {
        let table = self.opened(undo.table)?;
        match &undo.stored {
            Some(bytes) => table.insert(undo.row_key.as_slice(), bytes.as_slice())?,
            None => table.remove(undo.row_key.as_slice())?,
        };
        Ok(())
    }

    fn opened(&mut self, table: Table) -> Result<&mut OpenTable<'t>, StoreError> {
        self.open_at(table)?;
        Ok(self.open[table.index].get_mut().expect("open_at has just filled the cell"))
    }

    fn open_at(&self, table: Table) -> Result<&OpenTable<'t>, StoreError> {
        assert_eq!(
            self.declared.get(table.index),
            Some(&table),
            "table {} is not declared at its index",
            table.name
        );

        let cell = &self.open[table.index];
        if cell.get().is_none() {
            let opened = self.txn.open_table(table.definition())?;
            assert!(cell.set(opened).is_ok(), "a batch belongs to one thread");
        }
        Ok(cell.get().expect("filled above"))
    }
}

impl Rows for WriteBatch<'_> {
    fn get(&self, table: Table, row_key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let found = get_row(self.open_at(table)?, table, row_key)
            .inspect_err(|error| report(self.health, error))?;
        if found.is_none() {
            self.check_missing(table, row_key)?;
        }
        Ok(found)
    }

    fn scan(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut RowVisitor<'_>,
    ) -> Result<(), StoreError> {
        scan_rows(self.open_at(table)?, table, from, to, visit)
            .inspect_err(|error| report(self.health, error))
    }

    fn scan_back(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut RowVisitor<'_>,
    ) -> Result<(), StoreError> {
        scan_rows_back(self.open_at(table)?, table, from, to, visit)
            .inspect_err(|error| report(self.health, error))
    }
}

/// One read transaction. It shows the rows as they were after some batch. Hold it for seconds, not
/// for minutes, because the pages that it can see are not reused in the meantime.
pub struct ReadView {
    // Fields are dropped in order, so tables and transaction come before the database.
    open: Vec<OnceLock<Option<OpenReadTable>>>,
    txn: redb::ReadTransaction,
    /// Keeps the database open for the view. `None` for a store in memory.
    db: Option<Arc<StateDb>>,
    declared: &'static [Table],
    applied_index: OnceLock<u64>,
}

impl ReadView {
    pub(crate) fn new(
        txn: redb::ReadTransaction,
        declared: &'static [Table],
        db: Option<Arc<StateDb>>,
    ) -> Self {
        let open = declared.iter().map(|_| OnceLock::new()).collect();
        ReadView { open, txn, db, declared, applied_index: OnceLock::new() }
    }

    /// Returns the last entry whose rows it shows, 0 for a store without a log. It tells a reader
    /// which state it saw.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn applied_index(&self) -> Result<u64, StoreError> {
        if let Some(applied_index) = self.applied_index.get() {
            return Ok(*applied_index);
        }
        let applied_index = crate::state::applied_index_of(&self.txn)?;
        Ok(*self.applied_index.get_or_init(|| applied_index))
    }

    /// Returns how far the log is applied to its rows.
    pub(crate) fn progress(&self) -> Result<AppliedProgress, StoreError> {
        crate::state::read_progress(&self.txn)
    }

    fn health(&self) -> Option<&StateHealth> {
        self.db.as_deref().map(StateDb::health)
    }

    /// Returns the open table, or `None` if nothing was ever written to it.
    fn open_at(&self, table: Table) -> Result<Option<&OpenReadTable>, StoreError> {
        assert_eq!(
            self.declared.get(table.index),
            Some(&table),
            "table {} is not declared at its index",
            table.name
        );

        let cell = &self.open[table.index];
        if let Some(opened) = cell.get() {
            return Ok(opened.as_ref());
        }

        let opened = match self.txn.open_table(table.definition()) {
            Ok(opened) => Some(opened),
            Err(redb::TableError::TableDoesNotExist(_)) => None,
            Err(error) => return Err(error.into()),
        };
        // Two readers may race to open it; both opened the same tree.
        Ok(cell.get_or_init(|| opened).as_ref())
    }
}

impl Rows for ReadView {
    fn get(&self, table: Table, row_key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let Some(opened) = self.open_at(table)? else { return Ok(None) };
        let found =
            get_row(opened, table, row_key).inspect_err(|error| report(self.health(), error))?;
        if found.is_some() || !self.health().is_some_and(StateHealth::has_damaged_rows) {
            return Ok(found);
        }

        if let Some((corrupt_key, _)) = gaps::adjacent(opened, table, row_key)?.first() {
            return Err(table.corrupt(corrupt_key));
        }
        // A recorded gap may include all future keys, so here the checksum must prove the key.
        let recorded = gaps::recorded(&self.txn.open_table(CONSENSUS)?, table, row_key)?;
        gaps::written_as(recorded, table, row_key).map_or(Ok(None), |key| Err(table.corrupt(&key)))
    }

    fn check_bound(&self, table: Table, bound: &[u8]) -> Result<(), StoreError> {
        if !self.health().is_some_and(StateHealth::has_damaged_rows) {
            return Ok(());
        }
        self.get(table, bound)?;
        let recorded = gaps::recorded(&self.txn.open_table(CONSENSUS)?, table, bound)?;
        recorded.first().map_or(Ok(()), |(corrupt_key, _)| Err(table.corrupt(corrupt_key)))
    }

    fn scan(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut RowVisitor<'_>,
    ) -> Result<(), StoreError> {
        match self.open_at(table)? {
            Some(opened) => scan_rows(opened, table, from, to, visit)
                .inspect_err(|error| report(self.health(), error)),
            None => Ok(()),
        }
    }

    fn scan_back(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut RowVisitor<'_>,
    ) -> Result<(), StoreError> {
        match self.open_at(table)? {
            Some(opened) => scan_rows_back(opened, table, from, to, visit)
                .inspect_err(|error| report(self.health(), error)),
            None => Ok(()),
        }
    }
}

/// A store in memory for tests of state machines. Its rows are as in production, without raft and
/// without a file.
pub struct MemoryStore {
    db: redb::Database,
    tables: &'static [Table],
    state_hash: u128,
}

impl MemoryStore {
    /// Creates an empty store.
    pub fn new(tables: &'static [Table]) -> Self {
        check_tables(tables);
        let db = redb::Database::builder()
            .create_with_backend(redb::backends::InMemoryBackend::new())
            .expect("memory takes a new database");
        MemoryStore { db, tables, state_hash: 0 }
    }

    /// Runs `f` in one batch and commits it.
    pub fn write<R>(&mut self, f: impl FnOnce(&mut WriteBatch<'_>) -> R) -> R {
        let mut txn = self.db.begin_write().expect("memory does not fail");
        txn.set_durability(redb::Durability::None).expect("no savepoint was made");
        let mut batch = WriteBatch::new(&txn, self.tables, self.state_hash);
        let outcome = f(&mut batch);
        self.state_hash = batch.state_hash;
        drop(batch);
        txn.commit().expect("memory does not fail");
        outcome
    }

    /// Returns a view of the current rows.
    pub fn view(&self) -> ReadView {
        ReadView::new(self.db.begin_read().expect("memory does not fail"), self.tables, None)
    }

    /// Returns the hash over all rows.
    pub fn state_hash(&self) -> u128 {
        self.state_hash
    }

    /// Changes a row's stored bytes without fixing its checksum, as bit rot would. For tests of
    /// corrupt rows.
    pub fn corrupt_row(&mut self, table: Table, row_key: &[u8]) {
        let txn = self.db.begin_write().expect("memory does not fail");
        {
            let mut opened = txn.open_table(table.definition()).expect("memory does not fail");
            let mut stored = match opened.get(row_key).expect("memory does not fail") {
                Some(guard) => guard.value().to_vec(),
                None => panic!("no such row in table {}", table.name),
            };
            *stored.last_mut().expect("a stored row has a checksum") ^= 1;
            opened.insert(row_key, stored.as_slice()).expect("memory does not fail");
        }
        txn.commit().expect("memory does not fail");
    }
}

/// Reports a row that does not fit its checksum, before the caller can go on without that row.
fn report(health: Option<&StateHealth>, error: &StoreError) {
    if let (Some(health), StoreError::Corrupt { .. }) = (health, error) {
        health.found_damaged_rows(error);
    }
}

/// Asserts that each table stands at the position it names.
pub(crate) fn check_tables(tables: &[Table]) {
    for (position, table) in tables.iter().enumerate() {
        assert_eq!(table.index, position, "table {} must stand at its index", table.name);
    }
}

/// Writes the bytes that checksum and hash cover. With the key's length, two different rows never
/// give the same bytes.
fn row_bytes(out: &mut Vec<u8>, table: &str, row_key: &[u8], value: &[u8]) {
    out.clear();
    out.extend_from_slice(table.as_bytes());
    out.push(0);
    out.extend_from_slice(&(row_key.len() as u32).to_le_bytes());
    out.extend_from_slice(row_key);
    out.extend_from_slice(value);
}

/// Returns what a row adds to the state hash.
pub(crate) fn row_hash(table: &str, row_key: &[u8], value: &[u8]) -> u128 {
    let mut scratch = Vec::new();
    row_bytes(&mut scratch, table, row_key, value);
    xxh3_128(&scratch)
}

/// Returns the value as stored, with its row's checksum in front.
pub(crate) fn seal_row(table: &str, row_key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut scratch = Vec::new();
    row_bytes(&mut scratch, table, row_key, value);
    let mut stored = crc::crc32c(&scratch).to_le_bytes().to_vec();
    stored.extend_from_slice(value);
    stored
}

/// Removes the checksum from a stored value. Returns `None` if it does not fit.
pub(crate) fn unseal_row<'v>(table: &str, row_key: &[u8], stored: &'v [u8]) -> Option<&'v [u8]> {
    let (crc, value) = stored.split_at_checked(CRC_SIZE)?;
    let mut digest = crc::Digest::new(crc::CrcAlgorithm::Crc32Iscsi);
    digest.update(table.as_bytes());
    digest.update(&[0]);
    digest.update(&(row_key.len() as u32).to_le_bytes());
    digest.update(row_key);
    digest.update(value);
    ((digest.finalize() as u32).to_le_bytes() == *crc).then_some(value)
}

fn checked<'v>(table: Table, row_key: &[u8], stored: &'v [u8]) -> Result<&'v [u8], StoreError> {
    unseal_row(table.name, row_key, stored).ok_or_else(|| table.corrupt(row_key))
}

fn get_row(
    opened: &impl ReadableTable<&'static [u8], &'static [u8]>,
    table: Table,
    row_key: &[u8],
) -> Result<Option<Vec<u8>>, StoreError> {
    match opened.get(row_key)? {
        Some(guard) => Ok(Some(checked(table, row_key, guard.value())?.to_vec())),
        None => Ok(None),
    }
}

/// Returns `[from, to)` as redb's bounds, or `None` if it is empty. redb must not get a reversed
/// range.
fn bounds<'k>(from: &'k [u8], to: Option<&'k [u8]>) -> Option<Bounds<'k>> {
    match to {
        Some(to) if to <= from => None,
        Some(to) => Some((Bound::Included(from), Bound::Excluded(to))),
        None => Some((Bound::Included(from), Bound::Unbounded)),
    }
}

fn scan_rows(
    opened: &impl ReadableTable<&'static [u8], &'static [u8]>,
    table: Table,
    from: &[u8],
    to: Option<&[u8]>,
    visit: &mut RowVisitor<'_>,
) -> Result<(), StoreError> {
    let Some(range) = bounds(from, to) else { return Ok(()) };
    for row in opened.range::<&[u8]>(range)? {
        let (row_key, stored) = row?;
        if visit(row_key.value(), checked(table, row_key.value(), stored.value())?).is_break() {
            break;
        }
    }
    Ok(())
}

fn scan_rows_back(
    opened: &impl ReadableTable<&'static [u8], &'static [u8]>,
    table: Table,
    from: &[u8],
    to: Option<&[u8]>,
    visit: &mut RowVisitor<'_>,
) -> Result<(), StoreError> {
    let Some(range) = bounds(from, to) else { return Ok(()) };
    for row in opened.range::<&[u8]>(range)?.rev() {
        let (row_key, stored) = row?;
        if visit(row_key.value(), checked(table, row_key.value(), stored.value())?).is_break() {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const FRUIT: Table = Table::new(0, "fruit");
    const COLOUR: Table = Table::new(1, "colour");
    const TABLES: &[Table] = &[FRUIT, COLOUR];

    fn filled() -> MemoryStore {
        let mut store = MemoryStore::new(TABLES);
        store.write(|batch| {
            for (row_key, value) in [("apple", "green"), ("banana", "yellow"), ("cherry", "red")] {
                batch.put(FRUIT, row_key.as_bytes(), value.as_bytes()).unwrap();
            }
        });
        store
    }

    fn scanned(rows: &impl Rows, from: &[u8], to: Option<&[u8]>) -> Vec<String> {
        let mut found = Vec::new();
        let mut visit = |row_key: &[u8], _: &[u8]| {
            found.push(String::from_utf8(row_key.to_vec()).unwrap());
            ControlFlow::Continue(())
        };
        rows.scan(FRUIT, from, to, &mut visit).unwrap();
        found
    }

    #[test]
    fn rows_are_read_back_in_order() {
        let store = filled();
        let view = store.view();
        assert_eq!(view.get(FRUIT, b"banana").unwrap().unwrap(), b"yellow");
        assert_eq!(view.get(FRUIT, b"durian").unwrap(), None);
        assert_eq!(view.get(COLOUR, b"apple").unwrap(), None);
        assert_eq!(scanned(&view, b"", None), ["apple", "banana", "cherry"]);
        assert_eq!(scanned(&view, b"b", Some(b"cherry")), ["banana"]);
        assert!(scanned(&view, b"c", Some(b"b")).is_empty());
        assert_eq!(view.seek_back(FRUIT, b"", Some(b"cherry")).unwrap().unwrap().0, b"banana");
        assert_eq!(view.seek(FRUIT, b"bb", None).unwrap().unwrap().0, b"cherry");
    }

    #[test]
    fn a_view_does_not_move() {
        let mut store = filled();
        let before = store.view();
        store.write(|batch| assert!(batch.delete(FRUIT, b"apple").unwrap()));
        assert!(before.contains(FRUIT, b"apple").unwrap());
        assert!(!store.view().contains(FRUIT, b"apple").unwrap());
    }

    #[test]
    fn state_hash_depends_on_rows_alone() {
        let mut other = MemoryStore::new(TABLES);
        other.write(|batch| {
            batch.put(FRUIT, b"cherry", b"black").unwrap();
            batch.put(COLOUR, b"x", b"y").unwrap();
            batch.put(FRUIT, b"cherry", b"red").unwrap();
        });
        other.write(|batch| {
            batch.put(FRUIT, b"banana", b"yellow").unwrap();
            batch.delete(COLOUR, b"x").unwrap();
            assert!(!batch.delete(COLOUR, b"z").unwrap());
            batch.put(FRUIT, b"apple", b"green").unwrap();
        });

        assert_eq!(other.state_hash(), filled().state_hash());
        other.write(|batch| batch.put(COLOUR, b"apple", b"green").unwrap());
        assert_ne!(other.state_hash(), filled().state_hash());
    }

    #[test]
    fn rollback_leaves_an_entry_without_trace() {
        let mut store = filled();
        store.write(|batch| {
            batch.begin_entry();
            batch.put(FRUIT, b"apple", b"red").unwrap();
            batch.begin_entry();
            batch.put(FRUIT, b"apple", b"blue").unwrap();
            batch.put(FRUIT, b"durian", b"brown").unwrap();
            batch.delete(FRUIT, b"cherry").unwrap();
            batch.delete(FRUIT, b"apple").unwrap();
            batch.rollback_entry().unwrap();
        });

        let mut expected = filled();
        expected.write(|batch| batch.put(FRUIT, b"apple", b"red").unwrap());
        assert_eq!(scanned(&store.view(), b"", None), ["apple", "banana", "cherry"]);
        assert_eq!(store.view().get(FRUIT, b"apple").unwrap().unwrap(), b"red");
        assert_eq!(store.state_hash(), expected.state_hash());
    }

    #[test]
    fn a_corrupt_row_fails_alone() {
        let mut store = filled();
        let state_hash = store.state_hash();
        store.corrupt_row(FRUIT, b"banana");

        let view = store.view();
        assert!(matches!(
            view.get(FRUIT, b"banana"),
            Err(StoreError::Corrupt { table: "fruit", .. })
        ));
        assert_eq!(view.get(FRUIT, b"apple").unwrap().unwrap(), b"green");
        assert_eq!(view.get(FRUIT, b"cherry").unwrap().unwrap(), b"red");
        let refused = view.scan(FRUIT, b"", None, &mut |_, _| ControlFlow::Continue(()));
        assert!(matches!(refused, Err(StoreError::Corrupt { .. })));

        store.write(|batch| {
            assert!(matches!(batch.put(FRUIT, b"banana", b"x"), Err(StoreError::Corrupt { .. })));
            assert!(matches!(batch.delete(FRUIT, b"banana"), Err(StoreError::Corrupt { .. })));
        });
        assert!(matches!(store.view().get(FRUIT, b"banana"), Err(StoreError::Corrupt { .. })));
        assert_eq!(store.state_hash(), state_hash);
    }

    #[test]
    fn a_discarded_row_leaves_the_others_and_their_hash() {
        let mut store = filled();
        let before = store.state_hash();
        store.corrupt_row(FRUIT, b"banana");

        store.write(|batch| {
            batch.begin_entry();
            assert!(batch.discard(FRUIT, b"banana").unwrap());
            batch.rollback_entry().unwrap();
        });
        assert_eq!(store.state_hash(), before);
        assert!(matches!(store.view().get(FRUIT, b"banana"), Err(StoreError::Corrupt { .. })));

        store.write(|batch| {
            assert!(batch.discard(FRUIT, b"banana").unwrap());
            assert!(!batch.discard(FRUIT, b"banana").unwrap());
            assert!(batch.discard(FRUIT, b"apple").unwrap(), "a readable row is deleted as ever");
        });
        assert_eq!(scanned(&store.view(), b"", None), ["cherry"]);
        let mut expected = MemoryStore::new(TABLES);
        expected.write(|batch| batch.put(FRUIT, b"cherry", b"red").unwrap());
        assert_eq!(store.state_hash(), expected.state_hash());
    }

    /// The bytes of a stored row are a format: a change here needs a new format version.
    #[test]
    fn stored_row_bytes_are_as_documented() {
        let store = filled();
        let txn = store.db.begin_read().unwrap();
        let opened = txn.open_table(FRUIT.definition()).unwrap();
        let stored = opened.get(b"apple".as_slice()).unwrap().unwrap().value().to_vec();
        let crc = crc::crc32c(b"fruit\0\x05\0\0\0applegreen");
        assert_eq!(stored[..4], crc.to_le_bytes());
        assert_eq!(&stored[4..], b"green");
    }
}

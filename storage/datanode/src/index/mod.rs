//! The index of a disk: a redb database with each block's *extent* (its range of a container file),
//! the state of each container, and the deletions in progress.
//!
//! # Durability
//!
//! A durable index commit for each block would add a second sync to every write. Each extent has a
//! header that identifies its block, so the rows can be rebuilt from the files. Block rows are
//! therefore added by non-durable commits off the write path, and become durable at periodic
//! checkpoints. A crash loses the newest rows, and `format::recovery` finds their extents in the
//! files again.
//!
//! The records of deletions cannot be rebuilt, and so are committed durably: deleted block ids,
//! *pending punches* (extents of deleted blocks that still await hole punching) and *tombstones*
//! (records of dropped replicas). Every durable commit enables redb's quick repair, without which
//! opening the database after a crash would read all of it.
//!
//! # Corruption
//!
//! Index pages are verified when they are read, and by the scrub. A damaged page restarts the
//! node's whole process, which then keeps the intact rows (`salvage`) and finds the remaining
//! blocks in the container files. If damage recurs within 10 minutes, the process aborts. Marking
//! the disk as failed instead would lead operators to replace it, although all its blocks are
//! intact. redb does not distinguish I/O errors from corruption, so our file wrapper below redb
//! records whether the disk returned an error.
//!
//! Rows of blocks, extents and containers also carry a CRC over key and value. A block row has
//! fixed fields: offset, extent size, length, digest and CRC. A container row is MessagePack, so
//! that later versions can append fields.
//!
//! # Invariants
//!
//! * A block's row is written only after its extent has been synced.
//! * A container's row has a file offset, `checkpoint_end`, at which crash recovery starts to scan.
//!   Every extent below it is either in the index or the remains of a failed write.

mod salvage;

use std::collections::BTreeSet;
use std::io;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use platform::database::pages::{Commit, DamagedPage, PageChecks, ReadFrom};
use platform::disk::{BlockFile, DiskIo, OpenMode, is_process_error};
use platform::reserve::with_reserve;
use redb::{
    BackendError, Database, Durability, ReadOnlyTable, ReadTransaction, ReadableDatabase,
    ReadableTable, StorageBackend, TableDefinition, WriteTransaction,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use wire::clock::{UnixMs, steady_ns};
use wire::ids::{ClusterId, ContainerId, Generation, LocalId};
use wire::message_pack;
use wire::storage::block::Replication;
use wire::storage::chunk::BlockDigest;
use wire::storage::erasure::Shard;

use crate::format::extent::{ContainerHeader, Extent, Salt};

pub(crate) use salvage::is_salvageable;

/// Name of the file that asks the next start to salvage the index.
pub(crate) const SALVAGE_NOTE_NAME: &str = "index.salvage";
/// A salvage counts as successful if no damage is found for this many nanoseconds after it.
const SALVAGE_PROVEN_NS: u64 = 600 * 1_000_000_000;

const BLOCK: TableDefinition<'static, (u64, u64), &[u8]> = TableDefinition::new("block");
const CONTAINER: TableDefinition<'static, u64, &[u8]> = TableDefinition::new("container");
const PENDING_PUNCH: TableDefinition<'static, (u64, u64), &[u8]> = TableDefinition::new("intent");
const DELETED: TableDefinition<'static, (u64, u64), ()> = TableDefinition::new("deleted");
const QUARANTINE: TableDefinition<'static, (u64, u64), &[u8]> = TableDefinition::new("suspect");
const TOMBSTONE: TableDefinition<'static, u64, (u64, u64)> = TableDefinition::new("tombstone");
const DISK: TableDefinition<'static, u8, &[u8]> = TableDefinition::new("disk");

/// The rows that describe the disk as a whole, with their row keys.
#[derive(Debug, Clone, Copy)]
pub(crate) enum DiskRow {
    /// The progress of the scrub.
    Scrub = 1,
    /// The counters of repairs.
    Repairs = 2,
    /// The container whose rows describe its compacted file, if any.
    Compaction = 3,
    /// The most bytes per second that the disk has written.
    BestRate = 4,
}

impl DiskRow {
    /// Encodes a value of this row for [`IndexBatch::put_disk_rows`].
    pub(crate) fn with(self, value: &impl Serialize) -> (Self, Vec<u8>) {
        let fields = message_pack::encode(value);
        (self, [&self.crc(&fields)[..], &fields].concat())
    }

    fn crc(self, fields: &[u8]) -> [u8; 4] {
        extent_row_crc(ContainerId(0), LocalId(self as u64), fields).to_le_bytes()
    }
}

/// The state of a container as stored in the index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ContainerRow {
    pub(crate) generation: Generation,
    pub(crate) replication: Replication,
    /// Where the next extent would begin.
    pub(crate) next_offset: u64,
    /// Every extent below this offset is accounted for by the index.
    pub(crate) checkpoint_end: u64,
    /// The file is filled with zeros up to this offset.
    pub(crate) zeroed_end: u64,
    /// Whether the replica accepts no more blocks.
    pub(crate) is_sealed: bool,
    /// Whether damage was found.
    pub(crate) is_unhealthy: bool,
    /// The pages of the quarantined extents, plus the other non-zero pages that belong to no block.
    /// A legacy row may count fewer (see `ContainerInner::load_quarantined`).
    #[serde(rename = "suspect_pages")]
    pub(crate) quarantined_pages: u64,
    /// Total length of the live blocks in bytes.
    pub(crate) used_bytes: u64,
    /// Number of live blocks.
    pub(crate) block_count: u64,
    /// Number of the last deletion transaction that is durable.
    pub(crate) deletion_done: u64,
    /// Blocks whose bytes are damaged.
    #[serde(default)]
    pub(crate) damaged_blocks: BTreeSet<LocalId>,
    #[serde(default)]
    pub(crate) missing_blocks: BTreeSet<LocalId>,
    /// Whether damage was found beyond `damaged_blocks`.
    #[serde(default)]
    pub(crate) is_damaged: bool,
    /// Whether more blocks are damaged than `damaged_blocks` can hold.
    #[serde(default)]
    pub(crate) has_unlisted_damage: bool,
    /// The wrapping sum of the digests of the live blocks.
    #[serde(default)]
    pub(crate) digest_sum: u64,
    /// Which shard the replica is, if its container is coded.
    #[serde(default)]
    pub(crate) shard: Option<Shard>,
    /// The rest of the file's header page. None in legacy rows, and if that page was lost.
    #[serde(skip)]
    pub(crate) header: Option<RowHeader>,
    /// Whether the file is sealed, matches its rows exactly, and has no pending punches. Startup
    /// does not open such a file, so this is cleared durably before the file is changed.
    #[serde(skip)]
    pub(crate) is_settled: bool,
}

/// The fields of a [`ContainerHeader`] that are not already in the container's row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RowHeader {
    layout: u32,
    is_copy: bool,
    cluster: ClusterId,
    salt: Salt,
}

impl RowHeader {
    /// Returns None for the placeholder of a lost header.
    pub(crate) fn of(header: &ContainerHeader) -> Option<Self> {
        let ContainerHeader { layout, is_copy, cluster, salt, .. } = *header;
        (salt != Salt::UNKNOWN).then_some(Self { layout, is_copy, cluster, salt })
    }
}

impl ContainerRow {
    /// Returns the header of the container's file, if the row has it.
    pub(crate) fn header(&self, container: ContainerId) -> Option<ContainerHeader> {
        let Self { generation, replication, shard, .. } = *self;
        self.header.map(|RowHeader { layout, is_copy, cluster, salt }| ContainerHeader {
            layout,
            container,
            generation,
            replication,
            shard,
            is_copy,
            cluster,
            salt,
        })
    }
}

/// An error of the index. The text is for logs.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum IndexError {
    /// The disk failed.
    #[error("{reason}")]
    Io {
        /// The disk's error message.
        reason: String,
        /// Whether the disk is full.
        is_full: bool,
    },
    /// redb failed although the bytes could be read, so they are damaged.
    #[error("{0}")]
    Redb(String),
    /// A row does not match its CRC.
    #[error("a row of table {0} is corrupt")]
    Corrupt(&'static str),
}

impl IndexError {
    /// Describes a failure of the disk.
    pub(crate) fn of_disk(error: &io::Error) -> Self {
        Self::Io { reason: error.to_string(), is_full: platform::disk::is_full(error) }
    }
}

fn fail<E: Into<redb::Error>>(error: E) -> IndexError {
    IndexError::Redb(error.into().to_string())
}

type BlockTable = ReadOnlyTable<(u64, u64), &'static [u8]>;

/// The open index of a disk.
pub(crate) struct Index {
    // Declared first, so that it is dropped before the database.
    /// The block table as of the last commit, cached by the first lookup, because opening a table
    /// costs more than finding a row.
    blocks: Mutex<Option<Arc<BlockTable>>>,
    database: Database,
    file: Arc<dyn BlockFile>,
    io_error: Arc<FirstIoError>,
    health: Arc<IndexHealth>,
}

/// Tracks damage to the index of a disk, and decides how to react to it.
#[derive(Debug)]
pub(crate) struct IndexHealth {
    disk: Arc<dyn DiskIo>,
    /// Whether a page was found damaged or unreadable.
    is_damaged: AtomicBool,
    /// Set when startup has finished: the steady-clock time before which a restart would not help.
    restart_from_ns: OnceLock<u64>,
}

impl IndexHealth {
    pub(crate) fn new(disk: &Arc<dyn DiskIo>) -> Arc<Self> {
        Arc::new(Self {
            disk: disk.clone(),
            is_damaged: false.into(),
            restart_from_ns: OnceLock::new(),
        })
    }

    pub(crate) fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Acquire)
    }

    /// Records that startup has finished. From now on, damage terminates the process.
    pub(crate) fn begin_use(&self, was_salvaged: bool) {
        let from_ns = if was_salvaged { steady_ns() + SALVAGE_PROVEN_NS } else { 0 };
        let _ = self.restart_from_ns.set(from_ns);
    }

    /// Asks the next start to salvage the index. Returns whether that is durable.
    fn note(&self) -> bool {
        let created = self.disk.open(SALVAGE_NOTE_NAME, OpenMode::Either);
        created.and_then(|_| self.disk.sync_names()).is_ok()
    }

    /// Records damage. After startup this restarts the process, or aborts it if a recent salvage
    /// has not helped or a new one cannot be requested.
    pub(crate) fn found_damage(&self, damage: &dyn std::fmt::Display) {
        self.is_damaged.store(true, Ordering::Release);
        let Some(restart_from_ns) = self.restart_from_ns.get() else { return };
        let why = format!("a block index is damaged: {damage}");
        tracing::error!(
            disk = %self.disk.name(),
            "{why}. No wrong data was returned, and no block is lost. The next start repairs the \
             index"
        );
        if self.note() && steady_ns() >= *restart_from_ns {
            platform::abort::restart(&why);
        }
        platform::abort::abort(&why)
    }
}

/// The first error of the index's file: its message, and whether the disk was full.
type FirstIoError = Mutex<Option<(String, bool)>>;

/// Converts an error of redb into one of the disk if the file has had one.
fn prefer_io_error(io_error: &FirstIoError, error: IndexError) -> IndexError {
    match (&*io_error.lock(), error) {
        (Some((reason, is_full)), IndexError::Redb(_)) => {
            IndexError::Io { reason: reason.clone(), is_full: *is_full }
        }
        (_, error) => error,
    }
}

/// Changes to commit together.
#[derive(Default)]
pub(crate) struct IndexBatch {
    /// Containers whose rows are removed first, because they describe a different file.
    pub(crate) purge: Vec<ContainerId>,
    /// Blocks that are durable now.
    pub(crate) put_blocks: Vec<(ContainerId, LocalId, Extent)>,
    /// Blocks that were deleted.
    pub(crate) remove_blocks: Vec<(ContainerId, LocalId)>,
    /// Containers that changed.
    pub(crate) put_containers: Vec<(ContainerId, ContainerRow)>,
    /// Extents to punch.
    pub(crate) put_pending_punches: Vec<(ContainerId, LocalId, Extent)>,
    /// Extents that were punched, by offset.
    pub(crate) remove_pending_punches: Vec<(ContainerId, u64)>,
    /// Extents that have a valid header but no intact block.
    pub(crate) put_quarantined: Vec<(ContainerId, LocalId, Extent)>,
    /// Quarantined extents that are to be punched, by offset.
    pub(crate) remove_quarantined: Vec<(ContainerId, u64)>,
    /// Ids that must never be written again.
    pub(crate) put_deleted: Vec<(ContainerId, LocalId)>,
    /// A container that was sealed. Its seal rejects all writes, so its `deleted` rows are no
    /// longer needed.
    pub(crate) clear_deleted: Option<ContainerId>,
    /// A replica to drop: all its rows are removed, and a tombstone is written.
    pub(crate) drop_container: Option<(ContainerId, Generation, UnixMs)>,
    /// Tombstones older than any valid token.
    pub(crate) remove_tombstones: Vec<ContainerId>,
    /// Rows about the disk as a whole, made by [`DiskRow::with`].
    pub(crate) put_disk_rows: Vec<(DiskRow, Vec<u8>)>,
}

impl Index {
    /// Opens the index in `file`, creating it if needed. [`IndexError::Redb`] means that the file
    /// is damaged.
    pub(crate) fn open(
        file: Arc<dyn BlockFile>,
        cache_bytes: usize,
        health: &Arc<IndexHealth>,
    ) -> Result<Self, IndexError> {
        let io_error = Arc::new(FirstIoError::default());
        let (checks, health) = (PageChecks::default(), health.clone());
        let backend = IndexBackend { file, checks, io_error: io_error.clone(), health };
        Self::open_backend(backend, cache_bytes).map_err(|error| prefer_io_error(&io_error, error))
    }

    fn open_backend(backend: IndexBackend, cache_bytes: usize) -> Result<Self, IndexError> {
        let (file, io_error) = (backend.file.clone(), backend.io_error.clone());
        let health = backend.health.clone();
        let builder = Database::builder().set_cache_size(cache_bytes).create_with_backend(backend);
        let database = builder.map_err(fail)?;
        let index = Self { blocks: Mutex::default(), database, file, io_error, health };

        let txn = index.begin(true)?;
        txn.open_table(BLOCK).map_err(fail)?;
        txn.open_table(CONTAINER).map_err(fail)?;
        txn.open_table(PENDING_PUNCH).map_err(fail)?;
        txn.open_table(DELETED).map_err(fail)?;
        txn.open_table(QUARANTINE).map_err(fail)?;
        txn.open_table(TOMBSTONE).map_err(fail)?;
        txn.open_table(DISK).map_err(fail)?;
        txn.commit().map_err(fail)?;
        Ok(index)
    }

    pub(crate) fn health(&self) -> &IndexHealth {
        &self.health
    }

    /// Returns the last commit, to be read from the medium, and a transaction that keeps its pages
    /// from being reused. That commit must be durable, and the caller holds the index writer.
    pub(crate) fn pin(&self) -> Result<(Commit, ReadTransaction), IndexError> {
        let commit = Commit::newest(&self.file, ReadFrom::Medium);
        Ok((
            commit.map_err(|it| IndexError::of_disk(&it))?,
            self.database.begin_read().map_err(fail)?,
        ))
    }

    fn begin(&self, is_durable: bool) -> Result<WriteTransaction, IndexError> {
        let mut txn = self.database.begin_write().map_err(fail)?;
        if is_durable {
            txn.set_quick_repair(true);
        } else {
            txn.set_durability(Durability::None).map_err(fail)?;
        }
        Ok(txn)
    }

    /// Commits `batch`, durably if `is_durable`.
    pub(crate) fn commit(&self, batch: &IndexBatch, is_durable: bool) -> Result<(), IndexError> {
        let committed = self.commit_batch(batch, is_durable);
        // Invalidate the cache only after the commit. Before it, a lookup could cache the old table
        // again.
        *self.blocks.lock() = None;
        committed.map_err(|error| prefer_io_error(&self.io_error, error))
    }

    fn commit_batch(&self, batch: &IndexBatch, is_durable: bool) -> Result<(), IndexError> {
        let txn = self.begin(is_durable)?;
        for container in &batch.purge {
            remove_rows(&txn, *container)?;
        }

        // Opening a table costs as much as several rows, and most batches only add blocks.
        if !batch.put_blocks.is_empty() || !batch.remove_blocks.is_empty() {
            let mut blocks = txn.open_table(BLOCK).map_err(fail)?;
            for (container, local, extent) in &batch.put_blocks {
                let row = encode_extent(*container, *local, extent);
                blocks.insert((container.0, local.0), row.as_slice()).map_err(fail)?;
            }
            for (container, local) in &batch.remove_blocks {
                blocks.remove((container.0, local.0)).map_err(fail)?;
            }
        }

        if !batch.put_containers.is_empty() {
            let mut containers = txn.open_table(CONTAINER).map_err(fail)?;
            for (container, row) in &batch.put_containers {
                containers
                    .insert(container.0, encode_container(*container, row).as_slice())
                    .map_err(fail)?;
            }
        }

        if !batch.put_pending_punches.is_empty() || !batch.remove_pending_punches.is_empty() {
            let mut pending_punches = txn.open_table(PENDING_PUNCH).map_err(fail)?;
            for (container, local, extent) in &batch.put_pending_punches {
                let row = encode_placed(*container, *local, extent);
                pending_punches
                    .insert((container.0, extent.offset), row.as_slice())
                    .map_err(fail)?;
            }
            for (container, offset) in &batch.remove_pending_punches {
                pending_punches.remove((container.0, *offset)).map_err(fail)?;
            }
        }

        if !batch.put_quarantined.is_empty() || !batch.remove_quarantined.is_empty() {
            let mut quarantined = txn.open_table(QUARANTINE).map_err(fail)?;
            for (container, local, extent) in &batch.put_quarantined {
                let row = encode_placed(*container, *local, extent);
                quarantined.insert((container.0, extent.offset), row.as_slice()).map_err(fail)?;
            }
            for (container, offset) in &batch.remove_quarantined {
                quarantined.remove((container.0, *offset)).map_err(fail)?;
            }
        }

        if !batch.put_deleted.is_empty() || batch.clear_deleted.is_some() {
            let mut deleted = txn.open_table(DELETED).map_err(fail)?;
            for (container, local) in &batch.put_deleted {
                deleted.insert((container.0, local.0), ()).map_err(fail)?;
            }
            if let Some(container) = batch.clear_deleted {
                let all = (container.0, 0)..=(container.0, u64::MAX);
                deleted.retain_in(all, |_, ()| false).map_err(fail)?;
            }
        }

        if !batch.remove_tombstones.is_empty() {
            let mut tombstones = txn.open_table(TOMBSTONE).map_err(fail)?;
            for container in &batch.remove_tombstones {
                tombstones.remove(container.0).map_err(fail)?;
            }
        }

        for (row, value) in &batch.put_disk_rows {
            let mut rows = txn.open_table(DISK).map_err(fail)?;
            rows.insert(*row as u8, value.as_slice()).map_err(fail)?;
        }

        if let Some((container, generation, now_ms)) = batch.drop_container {
            remove_rows(&txn, container)?;
            let mut tombstones = txn.open_table(TOMBSTONE).map_err(fail)?;
            tombstones.insert(container.0, (generation.0, now_ms)).map_err(fail)?;
        }
        txn.commit().map_err(fail)
    }

    /// Returns where a block lies.
    pub(crate) fn block(
        &self,
        container: ContainerId,
        local: LocalId,
    ) -> Result<Option<Extent>, IndexError> {
        self.look_up(container, local).map_err(|error| prefer_io_error(&self.io_error, error))
    }

    fn look_up(
        &self,
        container: ContainerId,
        local: LocalId,
    ) -> Result<Option<Extent>, IndexError> {
        let table = {
            let mut blocks = self.blocks.lock();
            match &*blocks {
                Some(table) => table.clone(),
                None => {
                    let txn = self.database.begin_read().map_err(fail)?;
                    blocks.insert(Arc::new(txn.open_table(BLOCK).map_err(fail)?)).clone()
                }
            }
        };

        let Some(row) = table.get((container.0, local.0)).map_err(fail)? else { return Ok(None) };
        decode_extent(container, local, row.value()).map(Some).ok_or(IndexError::Corrupt("block"))
    }

    /// Visits all blocks of a container. Corrupt rows are skipped; returns how many there are.
    pub(crate) fn visit_blocks(
        &self,
        container: ContainerId,
        mut visit: impl FnMut(LocalId, Extent),
    ) -> Result<u64, IndexError> {
        self.visit(BLOCK, container, |row_key, value| {
            let local = LocalId(row_key);
            decode_extent(container, local, value).map(|extent| visit(local, extent)).is_some()
        })
    }

    /// Returns the first `count_max` ids in a range that have a row, even a corrupt one.
    pub(crate) fn block_ids(
        &self,
        container: ContainerId,
        among: RangeInclusive<LocalId>,
        count_max: usize,
    ) -> Result<Vec<LocalId>, IndexError> {
        let read = || {
            let txn = self.database.begin_read().map_err(fail)?;
            let table = txn.open_table(BLOCK).map_err(fail)?;
            let range = (container.0, among.start().0)..=(container.0, among.end().0);
            let rows = table.range(range).map_err(fail)?.take(count_max);
            rows.map(|row| Ok(LocalId(row.map_err(fail)?.0.value().1))).collect::<Result<_, _>>()
        };
        read().map_err(|error| prefer_io_error(&self.io_error, error))
    }

    /// Returns all pending punches of a container.
    pub(crate) fn pending_punches_of(
        &self,
        container: ContainerId,
    ) -> Result<Vec<(LocalId, Extent)>, IndexError> {
        self.placed_of(PENDING_PUNCH, container)
    }

    /// Returns all quarantined extents of a container whose header can be read.
    pub(crate) fn quarantined_of(
        &self,
        container: ContainerId,
    ) -> Result<Vec<(LocalId, Extent)>, IndexError> {
        self.placed_of(QUARANTINE, container)
    }

    fn placed_of(
        &self,
        table: TableDefinition<'static, (u64, u64), &'static [u8]>,
        container: ContainerId,
    ) -> Result<Vec<(LocalId, Extent)>, IndexError> {
        let mut found = Vec::new();
        self.visit(table, container, |_, value| {
            let placed = decode_placed(container, value);
            placed.map(|placed| found.push(placed)).is_some()
        })?;
        Ok(found)
    }

    /// Visits the rows of a container. `visit` returns whether a row is valid. Returns the number
    /// of invalid rows.
    fn visit(
        &self,
        table: TableDefinition<'static, (u64, u64), &'static [u8]>,
        container: ContainerId,
        mut visit: impl FnMut(u64, &[u8]) -> bool,
    ) -> Result<u64, IndexError> {
        let mut walk = || {
            let txn = self.database.begin_read().map_err(fail)?;
            let table = txn.open_table(table).map_err(fail)?;
            let mut corrupt = 0;
            for row in table.range((container.0, 0)..=(container.0, u64::MAX)).map_err(fail)? {
                let (row_key, value) = row.map_err(fail)?;
                corrupt += u64::from(!visit(row_key.value().1, value.value()));
            }
            Ok(corrupt)
        };
        walk().map_err(|error| prefer_io_error(&self.io_error, error))
    }

    /// Returns all containers that have a row. The row is None if it is corrupt.
    pub(crate) fn containers(
        &self,
    ) -> Result<Vec<(ContainerId, Option<ContainerRow>)>, IndexError> {
        let txn = self.database.begin_read().map_err(fail)?;
        let table = txn.open_table(CONTAINER).map_err(fail)?;
        let mut found = Vec::new();
        for row in table.iter().map_err(fail)? {
            let (row_key, value) = row.map_err(fail)?;
            let container = ContainerId(row_key.value());
            found.push((container, decode_container(container, value.value())));
        }
        Ok(found)
    }

    /// Returns the deleted ids of a container, which must not be written again.
    pub(crate) fn deleted_of(&self, container: ContainerId) -> Result<Vec<LocalId>, IndexError> {
        let txn = self.database.begin_read().map_err(fail)?;
        let table = txn.open_table(DELETED).map_err(fail)?;
        let rows = table.range((container.0, 0)..=(container.0, u64::MAX)).map_err(fail)?;
        rows.map(|row| Ok(LocalId(row.map_err(fail)?.0.value().1))).collect()
    }

    /// Returns a container's row, or an error if it is corrupt.
    pub(crate) fn container(
        &self,
        container: ContainerId,
    ) -> Result<Option<ContainerRow>, IndexError> {
        let txn = self.database.begin_read().map_err(fail)?;
        let table = txn.open_table(CONTAINER).map_err(fail)?;
        let Some(row) = table.get(container.0).map_err(fail)? else { return Ok(None) };
        decode_container(container, row.value()).map(Some).ok_or(IndexError::Corrupt("container"))
    }

    /// Returns a row about the disk as a whole, or an error if it is corrupt.
    pub(crate) fn disk_row<T: DeserializeOwned>(
        &self,
        row: DiskRow,
    ) -> Result<Option<T>, IndexError> {
        let txn = self.database.begin_read().map_err(fail)?;
        let table = txn.open_table(DISK).map_err(fail)?;
        let Some(value) = table.get(row as u8).map_err(fail)? else { return Ok(None) };

        let checked =
            value.value().split_first_chunk().filter(|(crc, rest)| **crc == row.crc(rest));
        let decoded = checked.and_then(|(_, fields)| message_pack::decode(fields).ok());
        decoded.map(Some).ok_or(IndexError::Corrupt("disk"))
    }

    /// Returns all tombstones: container, generation and time of the drop.
    pub(crate) fn tombstones(&self) -> Result<Vec<(ContainerId, Generation, UnixMs)>, IndexError> {
        let txn = self.database.begin_read().map_err(fail)?;
        let table = txn.open_table(TOMBSTONE).map_err(fail)?;
        let mut found = Vec::new();
        for row in table.iter().map_err(fail)? {
            let (container, value) = row.map_err(fail)?;
            let (generation, at_ms) = value.value();
            found.push((ContainerId(container.value()), Generation(generation), at_ms));
        }
        Ok(found)
    }
}

/// Removes all rows of a container.
fn remove_rows(txn: &WriteTransaction, container: ContainerId) -> Result<(), IndexError> {
    for table in [BLOCK, PENDING_PUNCH, QUARANTINE] {
        let mut rows = txn.open_table(table).map_err(fail)?;
        rows.retain_in((container.0, 0)..=(container.0, u64::MAX), |_, _| false).map_err(fail)?;
    }
    let mut deleted = txn.open_table(DELETED).map_err(fail)?;
    deleted.retain_in((container.0, 0)..=(container.0, u64::MAX), |_, ()| false).map_err(fail)?;
    txn.open_table(CONTAINER).map_err(fail)?.remove(container.0).map_err(fail)?;
    Ok(())
}

const EXTENT_ROW_BYTES: usize = 36;

fn extent_row_crc(container: ContainerId, local: LocalId, fields: &[u8]) -> u32 {
    crc::crc32c_of_parts(&[&container.0.to_le_bytes(), &local.0.to_le_bytes(), fields])
}

fn encode_extent(
    container: ContainerId,
    local: LocalId,
    extent: &Extent,
) -> [u8; EXTENT_ROW_BYTES] {
    let mut row = [0; EXTENT_ROW_BYTES];
    row[..8].copy_from_slice(&extent.offset.to_le_bytes());
    row[8..16].copy_from_slice(&extent.size.to_le_bytes());
    row[16..24].copy_from_slice(&extent.length.to_le_bytes());
    row[24..32].copy_from_slice(&extent.digest.0.to_le_bytes());
    let crc = extent_row_crc(container, local, &row[..32]);
    row[32..].copy_from_slice(&crc.to_le_bytes());
    row
}

fn decode_extent(container: ContainerId, local: LocalId, row: &[u8]) -> Option<Extent> {
    let row: &[u8; EXTENT_ROW_BYTES] = row.try_into().ok()?;
    let number = |at: usize| {
        u64::from_le_bytes(row[at..at + 8].try_into().expect("eight bytes were sliced"))
    };
    if row[32..] != extent_row_crc(container, local, &row[..32]).to_le_bytes() {
        return None;
    }
    Some(Extent {
        offset: number(0),
        size: number(8),
        length: number(16),
        digest: BlockDigest(number(24)),
    })
}

/// Encodes a row whose key is an offset: the local id, followed by the fields of a block row.
fn encode_placed(container: ContainerId, local: LocalId, extent: &Extent) -> Vec<u8> {
    let mut row = local.0.to_le_bytes().to_vec();
    row.extend_from_slice(&encode_extent(container, local, extent));
    row
}

fn decode_placed(container: ContainerId, row: &[u8]) -> Option<(LocalId, Extent)> {
    let (local, row) = row.split_first_chunk::<8>()?;
    let local = LocalId(u64::from_le_bytes(*local));
    decode_extent(container, local, row).map(|extent| (local, extent))
}

fn container_row_crc(container: ContainerId, fields: &[u8]) -> u32 {
    extent_row_crc(container, LocalId(u64::MAX), fields)
}

fn encode_container(container: ContainerId, row: &ContainerRow) -> Vec<u8> {
    // The format is two values in a row. Legacy rows lack the second one.
    let mut fields = message_pack::encode(row);
    message_pack::encode_to(&mut fields, &(row.header, row.is_settled));
    let mut bytes = container_row_crc(container, &fields).to_le_bytes().to_vec();
    bytes.extend_from_slice(&fields);
    bytes
}

fn decode_container(container: ContainerId, bytes: &[u8]) -> Option<ContainerRow> {
    let (crc, fields) = bytes.split_first_chunk::<4>()?;
    if *crc != container_row_crc(container, fields).to_le_bytes() {
        return None;
    }
    match message_pack::decode_pair(fields) {
        Ok((row, (header, is_settled))) => Some(ContainerRow { header, is_settled, ..row }),
        Err(_) => message_pack::decode(fields).ok(),
    }
}

/// The redb storage backend over a file of the disk. The disk's lock keeps other processes away.
#[derive(Debug)]
struct IndexBackend {
    file: Arc<dyn BlockFile>,
    checks: PageChecks,
    io_error: Arc<FirstIoError>,
    health: Arc<IndexHealth>,
}

impl IndexBackend {
    fn record_error<T>(&self, done: io::Result<T>) -> io::Result<T> {
        if let Err(error) = &done
            && DamagedPage::behind(error).is_none()
        {
            self.io_error
                .lock()
                .get_or_insert_with(|| (error.to_string(), platform::disk::is_full(error)));
        }
        done
    }
}

impl StorageBackend for IndexBackend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.record_error(self.file.length())?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        crate::metrics::index_page_read();
        let read = self.record_error(self.checks.read(&*self.file, offset, out)).map(|_| ());
        match read.as_ref().map_err(|error| (DamagedPage::behind(error), error)) {
            Err((Some(damage), _)) => self.health.found_damage(&damage),
            // The disk leaves service. If only one sector is bad, the next start can salvage the
            // rest.
            Err((None, error)) if !is_process_error(error) && offset != 0 => {
                self.health.note();
            }
            _ => {}
        }
        Ok(read?)
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        Ok(self.record_error(with_reserve(&*self.health.disk, || self.file.set_length(length)))?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.record_error(self.file.sync_data())?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let write = || self.checks.write(&*self.file, offset, data);
        Ok(self.record_error(with_reserve(&*self.health.disk, write))?)
    }
}

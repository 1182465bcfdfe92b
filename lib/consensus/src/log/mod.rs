//! The raft log: what it promises ([`Log`]) and the one implementation there is ([`SegmentedLog`]).
//!
//! Raft needs little from its log: append at the end, read back in order, forget the beginning, and
//! know for certain what survives a power cut. So the log has its own files instead of rows in
//! redb. A batch costs one `fdatasync`. The files were zero-filled beforehand, so it writes no file
//! system metadata. The bytes are in `docs/formats/log.md`.
//!
//! Not here: when something is appended (see `driver`), which entries are in memory (see
//! `log::storage`).

mod files;
mod record;
mod scan;
mod segmented;
pub(crate) mod storage;

use raft::eraftpb::{Entry, HardState};

use crate::error::LogError;

pub(crate) use files::is_log_file;
pub(crate) use record::entry_record_size;
pub(crate) use scan::{LogScan, identity_of_log};
pub(crate) use segmented::{LogConfig, SegmentedLog};

/// The maximum number of rows that are changed between two checkpoints: some two seconds of replay
/// at a start, and as much as a cache holds dirty. So the log is at most this much ahead of the
/// state file.
pub(crate) const CHECKPOINT_ROWS_MAX: u64 = 1 << 17;

/// Size in bytes of the smallest segment that takes the largest command.
pub(crate) const SMALL_SEGMENT_BYTES: u64 = 4 << 20;

/// Bytes of log that may be kept for peers, whatever the size of the state. A start reads no more
/// than this of what the state already holds.
pub(crate) const RETAINED_BYTES: u64 = 256 << 20;

/// What raft's storage needs from a log.
///
/// Invariants:
/// * Indices are contiguous from `first_index` to `last_index`; `first_index - 1` keeps its term.
/// * What was appended before a successful [`Log::sync`] survives a power cut.
/// * A failed write or sync must end the process. Its pages may be lost even if a later sync
///   succeeds.
pub(crate) trait Log: Send {
    /// Returns the first entry that can be read.
    fn first_index(&self) -> u64;

    /// Returns the last entry, or `first_index - 1` if there is none.
    fn last_index(&self) -> u64;

    /// Returns the term of an entry in `[first_index - 1, last_index]`.
    fn term(&self, index: u64) -> Option<u64>;

    /// Returns the newest term, vote and commit index in the log.
    fn hard_state(&self) -> &HardState;

    /// Returns entries from `[low, high)`: at least one, then as many as fit into `size_max` bytes.
    fn entries(&self, low: u64, high: u64, size_max: u64) -> Result<Vec<Entry>, LogError>;

    /// Appends entries, after cutting those that they contradict, then the hard state if it
    /// changed. Not durable yet.
    fn append(&mut self, entries: &[Entry], hard_state: &HardState) -> Result<(), LogError>;

    /// Writes the newest hard state and the end of the log, and makes them durable. Damage to the
    /// last entries is then noticed, and known to be harmless if the state holds them.
    fn close(&mut self, hard_state: &HardState) -> Result<(), LogError>;

    /// Makes everything appended durable.
    fn sync(&mut self) -> Result<(), LogError>;

    /// Discards all entries, because the state came from a snapshot at `index`. Term and vote stay,
    /// unless the term is below the snapshot's: a replica that never saw a term has not voted in
    /// it. Durable when it returns.
    fn reset(&mut self, index: u64, term: u64) -> Result<(), LogError>;

    /// Returns whether records of `size` bytes are certain to fit with `keep` bytes left over. May
    /// wait for a segment that is being prepared, never for free space.
    fn admit(&mut self, size: u64, keep: u64) -> bool;

    /// Returns whether records of `size` bytes do not fit and no new segment could be created.
    /// Never waits.
    fn is_short_of(&self, size: u64) -> bool;

    /// Returns whether creating a segment failed for another reason than a full disk, such as an
    /// I/O error, a deleted directory or the limit of open files.
    fn is_faulted(&self) -> bool;

    /// Recycles every segment whose entries are all at or below `index`, which must be durable in
    /// the state.
    fn compact(&mut self, index: u64) -> Result<(), LogError>;

    /// Reads some of the durable entries in `[low, high)` from the medium, bypassing the page cache.
    /// Returns the index after the last one that was checked, which is above `low`. Fails if that
    /// entry is corrupt or cannot be read.
    fn scrub(&self, low: u64, high: u64) -> Result<u64, LogError>;

    /// Begins a new segment, so that all present entries can be recycled. If no spare is ready,
    /// starts to prepare one and returns false.
    fn roll_early(&mut self) -> Result<bool, LogError>;

    /// Returns the entries with a leader's id, the oldest first: index and term, and the id.
    fn leaders(&self) -> Vec<((u64, u64), u64)>;

    /// Returns about how many bytes the entries after `index` take.
    fn bytes_after(&self, index: u64) -> u64;

    /// Returns the size of the segment that is being written, within the configured sizes.
    fn segment_bytes(&self) -> u64;

    /// Starts to prepare the next segment if it is time.
    fn maintain(&mut self);

    /// Returns the number of segments begun since the log was opened. A new one is a reason to
    /// checkpoint.
    fn rolls(&self) -> u64;
}

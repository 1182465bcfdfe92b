//! The Raft log, stored in preallocated and recycled segment files.
//!
//! Appending to a growing file makes every fdatasync commit file system metadata too, and can fail
//! halfway on a full disk. So the log overwrites fixed-size *segments*. Each is zero-filled in
//! advance or recycled, and waits as a *spare* until it is needed. [`Log::admit`] can therefore
//! tell before a proposal whether its record will fit. A copy-on-write file system needs space for
//! overwrites too, which then comes from `platform::reserve`.
//!
//! ```text
//!  recycled once a               the segment being written            the next segment
//!  checkpoint covers it
//!  +------------------+ seal     +----------+-------------------+     +----------------+
//!  | log.0001         |--------->| log.0002 | zeros or garbage  |     | spare.0000     |
//!  +------------------+          +----------+-------------------+     +----------------+
//! ```
//!
//! # Rolling to the next segment
//!
//! When the next record does not fit, the log *rolls*. Each step is durable before the next one:
//!
//! 1. Write the new segment's header into a spare.
//! 2. End the old segment with a *seal*, a record that identifies the new segment.
//! 3. Rename the spare.
//!
//! After a crash before step 2, the spare is still just a spare. After a crash before step 3,
//! opening finds the spare that the seal identifies, and renames it. If the file that a seal
//! identifies does not exist, a segment was lost.
//!
//! # Growth
//!
//! Segments start small, so that an empty store needs little space and starts quickly. After each
//! roll the next spare is twice as large, up to the configured size, if the disk has plenty of
//! space. A smaller spare is kept until a larger one exists, so a full disk only stops the growth.
//!
//! # Invariants
//!
//! * All spares have the same size, and are only ever replaced by a larger one.
//! * Only the last segment is written. The others are durable.
//! * Entries at or below the commit index are never truncated.
//!
//! `replay` explains crash recovery, and `index` tracks where the entries are. The formats of
//! records and headers are in `record` and `files`.

mod config;
mod index;
mod reader;
mod replay;
mod spares;
mod term_index;

use platform::reserve::with_reserve;
use raft::eraftpb::{Entry, HardState};
use store::remove_if_present;

use self::index::LogIndex;
use self::reader::SegmentReader;
use self::replay::LogReplay;
use self::spares::SparePool;
use super::files::{
    PREPARING, SEGMENT_HEADER_SIZE, SegmentHeader, SpareSegment, adopt_rebuilt, io_error, list,
    open_file, prepare_spare, promote_spare, remove_segment, retire_segment,
};
use super::record::{
    CONTROL_RECORD_SIZE, LogRecord, RECORD_HEADER_SIZE, SegmentId, claimed_size, decode, to_entry,
};
use super::{Log, SMALL_SEGMENT_BYTES};
use crate::error::LogError;

pub(crate) use config::LogConfig;

/// Bytes kept free in each segment for records that are not entries: truncate, hard state, opened
/// and seal.
pub(super) const CONTROL_RESERVE_BYTES: u64 = 4 * CONTROL_RECORD_SIZE;

/// Segments grow only if the disk has this many times the new size available. So growth never takes
/// the space that a nearly full disk needs for deleting.
const GROWTH_FREE_FACTOR: u64 = 16;

/// Bytes per read when entries are read back.
const READ_WINDOW: usize = 256 << 10;

/// The one implementation of [`Log`].
pub(crate) struct SegmentedLog {
    config: LogConfig,
    index: LogIndex,
    spares: SparePool,
    /// Where the next record goes in the last segment.
    write_offset: u64,
    /// Records that are encoded and not written yet. They end at `write_offset`.
    buffer: Vec<u8>,
    /// Something was written since the last sync.
    unsynced: bool,
    next_number: u64,
    synced_number: u64,
    rolls: u64,
}

impl SegmentedLog {
    /// Makes the first segment in an empty directory.
    pub(crate) fn create(config: LogConfig) -> Result<SegmentedLog, LogError> {
        let spare = prepare_spare(&*config.disk, config.first_segment_bytes)?;
        let mut log = SegmentedLog::new(config, LogIndex::default(), SEGMENT_HEADER_SIZE, 1);
        let header = log.write_header(&spare, 1)?;
        let name = promote_spare(&*log.config.disk, &spare.name, header.segment_id.sequence)?;
        log.index.push_segment(&header, name, spare.file);
        log.write_opened()?;
        Ok(log)
    }

    /// Opens the log, completes an interrupted roll and discards a torn write. Fails with
    /// `LogError::Damaged` if a durable record is missing or corrupt.
    pub(crate) fn open(config: LogConfig) -> Result<SegmentedLog, LogError> {
        remove_if_present(&*config.disk, PREPARING).map_err(io_error(
            "remove",
            &*config.disk,
            PREPARING,
        ))?;
        adopt_rebuilt(&*config.disk)?;
        let listing = list(&*config.disk)?;

        let mut spares = listing.spares;
        let LogReplay { index, end_offset, next_number, .. } =
            LogReplay::run(&config, listing.segments, &mut spares)?;
        let mut log = SegmentedLog::new(config, index, end_offset, next_number);

        // A log that began smaller than it would now keeps its spare until it has a larger one,
        // because the disk may have no space for that.
        let first_bytes = log.config.first_segment_bytes;
        let smallest = log.index.last_segment().capacity.max(SMALL_SEGMENT_BYTES);
        log.config.first_segment_bytes = first_bytes.min(smallest);
        log.take_spares(spares)?;
        log.spares.next_bytes =
            log.spares.largest_file_bytes(&log.config, &log.index.segments).max(first_bytes);
        log.write_opened()?;
        Ok(log)
    }

    fn new(config: LogConfig, index: LogIndex, write_offset: u64, next_number: u64) -> Self {
        SegmentedLog {
            spares: SparePool::new(config.first_segment_bytes),
            config,
            index,
            write_offset,
            buffer: Vec::new(),
            unsynced: false,
            next_number,
            synced_number: 0,
            rolls: 0,
        }
    }

    /// Adds the existing spares to the pool, and deletes those that are not needed.
    fn take_spares(&mut self, names: Vec<String>) -> Result<(), LogError> {
        for name in names {
            let disk = &*self.config.disk;
            let file = open_file(disk, &name)?;
            let bytes = file.length().map_err(io_error("look at", disk, &name))?;
            if self.spares.wants(&self.config, bytes) {
                self.spares.add(&self.config, SpareSegment { name, file, bytes });
            } else {
                remove_segment(disk, &name)?;
            }
        }
        Ok(())
    }

    /// Starts a new range of record numbers and makes durable whatever a killed process left in the
    /// page cache.
    fn write_opened(&mut self) -> Result<(), LogError> {
        if self.write_offset + 2 * CONTROL_RECORD_SIZE > self.index.last_segment().capacity {
            self.roll()?;
        }
        let previous = self.next_number - 1;
        self.next_number = (previous | u64::from(u32::MAX)) + 1;
        self.encode(&LogRecord::Opened { previous });
        self.unsynced = true;
        self.write_out()?;
        self.sync()
    }

    /// Appends a record. Rolls first if the last segment has no space for it.
    fn put(&mut self, record: &LogRecord<'_>) -> Result<u64, LogError> {
        if self.write_offset + record.size() + CONTROL_RECORD_SIZE
            > self.index.last_segment().capacity
        {
            self.roll()?;
        }
        Ok(self.encode(record))
    }

    fn encode(&mut self, record: &LogRecord<'_>) -> u64 {
        let at = self.write_offset;
        let before = self.buffer.len();
        let segment_id = self.index.last_segment().segment_id;
        record.encode(&mut self.buffer, segment_id, self.next_number, self.synced_number);
        self.write_offset += (self.buffer.len() - before) as u64;
        self.next_number += 1;
        at
    }

    fn write_out(&mut self) -> Result<(), LogError> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let at = self.write_offset - self.buffer.len() as u64;
        let segment = self.index.last_segment();
        let disk = &*self.config.disk;
        let written = with_reserve(disk, || segment.file.write_at(at, &[&self.buffer]));
        written.map_err(io_error("write", disk, &segment.name))?;
        self.buffer.clear();
        self.unsynced = true;
        Ok(())
    }

    /// Seals the last segment and begins the next one. Opening relies on the order of these steps:
    /// header, seal, name.
    fn roll(&mut self) -> Result<(), LogError> {
        let spare = self.spares.take(&self.config, &self.index.segments)?;
        let seal_number = self.next_number;
        let header = self.write_header(&spare, seal_number + 1)?;

        self.encode(&LogRecord::Seal {
            next_sequence: header.segment_id.sequence,
            next_salt: header.segment_id.salt,
        });
        self.write_out()?;
        self.sync()?;
        wire::failpoint::hit("consensus_segment_rolled");

        let name = promote_spare(&*self.config.disk, &spare.name, header.segment_id.sequence)?;
        self.index.push_segment(&header, name, spare.file);
        self.write_offset = SEGMENT_HEADER_SIZE;
        self.rolls += 1;
        self.plan_growth();
        Ok(())
    }

    /// Makes the next spare twice as large as the last segment, if the disk has plenty of space.
    fn plan_growth(&mut self) {
        let doubled = (2 * self.index.last_segment().capacity).min(self.config.segment_bytes);
        if doubled > self.spares.next_bytes
            && let Ok(space) = self.config.disk.space()
            && space.available >= GROWTH_FREE_FACTOR * doubled
        {
            self.spares.next_bytes = doubled;
        }
    }

    /// Makes the header of the next segment durable in a spare.
    fn write_header(
        &self,
        spare: &SpareSegment,
        first_number: u64,
    ) -> Result<SegmentHeader, LogError> {
        let sequence =
            self.index.segments.back().map_or(0, |segment| segment.segment_id.sequence) + 1;
        let header = SegmentHeader {
            identity: self.config.identity,
            segment_id: SegmentId { sequence, salt: wire::random::u64() as u32 },
            first_number,
            base_index: self.index.last_index,
            base_term: self.index.terms.last(),
            hard_state: self.index.hard_state.clone(),
            segment_bytes: spare.bytes,
        };

        let disk = &*self.config.disk;
        let SpareSegment { name, file, .. } = spare;
        let written = with_reserve(disk, || file.write_at(0, &[&header.encode()]));
        written.map_err(io_error("write", disk, name))?;
        file.sync_all().map_err(io_error("sync", disk, name))?;
        Ok(header)
    }

    /// Returns how many bytes of records are certain to fit.
    fn free_bytes(&self) -> u64 {
        let here = self
            .index
            .last_segment()
            .capacity
            .saturating_sub(self.write_offset + CONTROL_RESERVE_BYTES);
        here.max(
            self.spares.ready_bytes().saturating_sub(SEGMENT_HEADER_SIZE + CONTROL_RESERVE_BYTES),
        )
    }
}

impl Log for SegmentedLog {
    fn first_index(&self) -> u64 {
        self.index.terms.base_index + 1
    }

    fn last_index(&self) -> u64 {
        self.index.last_index
    }

    fn term(&self, index: u64) -> Option<u64> {
        (index <= self.index.last_index).then(|| self.index.terms.at(index)).flatten()
    }

    fn hard_state(&self) -> &HardState {
        &self.index.hard_state
    }

    fn entries(&self, low: u64, high: u64, size_max: u64) -> Result<Vec<Entry>, LogError> {
        assert!(
            self.first_index() <= low && high <= self.index.last_index + 1,
            "entries {low}..{high} are not in the log"
        );

        let mut entries = Vec::new();
        let mut size = 0;
        let mut reader = SegmentReader::new(READ_WINDOW);
        for index in low..high {
            let (segment, offset) = self
                .index
                .segment_of(index)
                .ok_or_else(|| self.config.damaged(format!("entry {index} is in no segment")))?;
            let found = reader
                .record(segment, offset)
                .map_err(|it| segment.read_error(&self.config, it))?;

            let entry = match found.map(|found| found.record) {
                Some(LogRecord::Entry { kind, index: found, term, context, data })
                    if found == index =>
                {
                    to_entry(kind, index, term, context, data)
                }
                _ => None,
            };
            let entry = entry.ok_or_else(|| {
                self.config.damaged(format!(
                    "entry {index} at byte {offset} of {} is unreadable",
                    segment.name
                ))
            })?;

            size += (RECORD_HEADER_SIZE + entry.data.len() + entry.context.len()) as u64;
            if size > size_max && !entries.is_empty() {
                break;
            }
            entries.push(entry);
        }
        Ok(entries)
    }

    fn append(&mut self, entries: &[Entry], hard_state: &HardState) -> Result<(), LogError> {
        if let Some(first) = entries.first() {
            assert!(
                self.index.hard_state.commit < first.index
                    && first.index <= self.index.last_index + 1,
                "entry {} cannot follow {}, committed is {}",
                first.index,
                self.index.last_index,
                self.index.hard_state.commit
            );
            if first.index <= self.index.last_index {
                let previous_term = self
                    .index
                    .terms
                    .at(first.index - 1)
                    .expect("it is at or above the commit index");
                self.put(&LogRecord::Truncate { from: first.index, previous_term })?;
                self.index.cut_from(first.index, previous_term);
            }
        }

        for entry in entries {
            let offset = self.put(&LogRecord::of_entry(entry))?;
            self.index.record_entry(entry.index, entry.term, &entry.data, offset);
        }

        if *hard_state != self.index.hard_state {
            self.put(&LogRecord::HardState {
                term: hard_state.term,
                vote: hard_state.vote,
                commit: hard_state.commit,
            })?;
            self.index.hard_state = hard_state.clone();
        }
        self.write_out()
    }

    fn close(&mut self, hard_state: &HardState) -> Result<(), LogError> {
        self.append(&[], hard_state)?;
        // This truncates nothing. It marks which entry is the last one.
        self.put(&LogRecord::Truncate {
            from: self.index.last_index + 1,
            previous_term: self.index.terms.last(),
        })?;
        self.write_out()?;
        self.sync()
    }

    fn sync(&mut self) -> Result<(), LogError> {
        if self.unsynced {
            let segment = self.index.last_segment();
            segment.file.sync_data().map_err(io_error(
                "sync",
                &*self.config.disk,
                &segment.name,
            ))?;
            self.unsynced = false;
            self.synced_number = self.next_number - 1;
        }
        Ok(())
    }

    fn reset(&mut self, index: u64, term: u64) -> Result<(), LogError> {
        assert!(
            self.index.hard_state.commit <= index,
            "a snapshot at {index} would discard the committed entry {}",
            self.index.hard_state.commit
        );
        self.put(&LogRecord::Reset { index, term })?;
        self.index.forget_entries(index, term);
        self.write_out()?;
        self.sync()
    }

    fn admit(&mut self, size: u64, keep: u64) -> bool {
        if self.free_bytes() >= size + keep {
            return true;
        }
        self.spares.poll_preparing(&self.config, &self.index.segments, false);
        if self.spares.needs_refill() {
            self.spares.start_preparing(&self.config, &self.index.segments);
            self.spares.poll_preparing(&self.config, &self.index.segments, true);
        }
        self.free_bytes() >= size + keep
    }

    fn is_short_of(&self, size: u64) -> bool {
        self.spares.prepare_failed_ns.is_some() && self.free_bytes() < size
    }

    fn is_faulted(&self) -> bool {
        self.spares.is_faulted()
    }

    fn compact(&mut self, index: u64) -> Result<(), LogError> {
        while let [oldest, next, ..] = self.index.segments.make_contiguous() {
            // The entries of the next segment begin after the last one of this segment.
            let base = match oldest.offsets.len() {
                0 => self.index.terms.base_index,
                count => oldest.first_index + count as u64 - 1,
            };
            // The next segment's header will become the start of the log. If the log was truncated
            // after that header was written, its base index includes entries that were never
            // committed.
            if base.max(next.base_index) > index {
                break;
            }
            debug_assert!(next.offsets.is_empty() || next.first_index == base + 1);

            let (name, file, bytes) = (oldest.name.clone(), oldest.file.clone(), oldest.capacity);
            let sequence = oldest.segment_id.sequence;
            if self.spares.wants(&self.config, bytes) {
                let spare = retire_segment(&*self.config.disk, &name, sequence, file, bytes)?;
                self.spares.add(&self.config, spare);
            } else {
                remove_segment(&*self.config.disk, &name)?;
            }

            self.index.pop_segment(base);
            wire::failpoint::hit("consensus_segment_recycled");
        }
        Ok(())
    }

    fn scrub(&self, low: u64, high: u64) -> Result<u64, LogError> {
        let Some((segment, start)) = self.index.segment_of(low) else { return Ok(low + 1) };
        let read = |size: u64| {
            let bytes =
                segment.file.read_uncached(start, size.min(segment.capacity - start) as usize);
            bytes.map_err(io_error("read", &*self.config.disk, &segment.name))
        };
        let mut bytes = read(READ_WINDOW as u64)?;
        if bytes.len() >= RECORD_HEADER_SIZE && claimed_size(&bytes) > bytes.len() {
            bytes = read(claimed_size(&bytes) as u64)?;
        }

        let offsets = &segment.offsets[(low - segment.first_index) as usize..];
        let mut next = low;
        for (index, offset) in (low..high).zip(offsets) {
            let rest = bytes.get((u64::from(*offset) - start) as usize..).unwrap_or_default();
            match decode(rest, segment.segment_id).map(|found| found.record) {
                Some(LogRecord::Entry { index: found, .. }) if found == index => next = index + 1,
                // The window may end inside this entry. The next call begins with it.
                _ if index > low => break,
                _ => {
                    return Err(self
                        .config
                        .damaged(format!("entry {index} in {} is corrupt", segment.name)));
                }
            }
        }
        Ok(next)
    }

    fn roll_early(&mut self) -> Result<bool, LogError> {
        if self.spares.ready.is_empty() {
            self.spares.start_preparing(&self.config, &self.index.segments);
            return Ok(false);
        }
        self.roll().map(|()| true)
    }

    fn leaders(&self) -> Vec<((u64, u64), u64)> {
        self.index
            .leaders
            .iter()
            .map(|(index, (term, leader))| ((*index, *term), *leader))
            .collect()
    }

    fn bytes_after(&self, index: u64) -> u64 {
        let (mut bytes, mut unused) = (0, self.index.last_segment().capacity - self.write_offset);
        for segment in self.index.segments.iter().rev() {
            let skipped = (index + 1).saturating_sub(segment.first_index) as usize;
            let end = segment.capacity - std::mem::take(&mut unused);
            bytes += segment.offsets.get(skipped).map_or(0, |start| end - u64::from(*start));
        }
        bytes
    }

    fn segment_bytes(&self) -> u64 {
        let LogConfig { first_segment_bytes, segment_bytes, .. } = self.config;
        self.index.last_segment().capacity.clamp(first_segment_bytes, segment_bytes)
    }

    fn maintain(&mut self) {
        self.spares.poll_preparing(&self.config, &self.index.segments, false);
        // After a roll, the old segment is usually recycled soon. Allocate a new spare only if the
        // current segment is half full by then, or if segments are growing.
        let capacity = self.index.last_segment().capacity;
        let is_growing = self.spares.next_bytes > capacity;
        let waiting = self.rolls > 0 && self.write_offset < capacity / 2 && !is_growing;
        if self.spares.needs_refill() && !waiting {
            self.spares.start_preparing(&self.config, &self.index.segments);
        }
    }

    fn rolls(&self) -> u64 {
        self.rolls
    }
}

impl Drop for SegmentedLog {
    fn drop(&mut self) {
        // Otherwise the spare could appear in a directory that another instance has opened in the
        // meantime.
        if self.spares.preparing {
            self.spares.poll_preparing(&self.config, &self.index.segments, true);
        }
    }
}

#[cfg(test)]
mod tests;

//! The Raft log, stored in preallocated and recycled segment files.
//!
//! Appending to a growing file makes every fdatasync commit file system metadata too, and can fail
//! halfway on a full disk. So the log overwrites fixed-size *segments*. Each is zero-filled in
//! advance or recycled, and waits as a *spare* until it is needed. [`Log::admit`] can therefore
//! tell before a proposal whether its record will fit.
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
//! opening finds the spare that the seal identifies, and renames it. A seal without a successor
//! proves that a segment was lost.
//!
//! # Crash recovery
//!
//! Opening replays the segments in order. The file size does not show where the last one ends, so
//! it ends at the first bytes that are not the expected record. That has two possible causes. A
//! *torn write* was never acknowledged, and must be discarded. *Corruption* of a synced record must
//! be reported, because discarding it would lose acknowledged entries.
//!
//! Valid records after the bad one do not decide this, because the pages of an unsynced batch reach
//! the disk in any order. So each record stores the number of the last record that was synced when
//! it was written:
//!
//! ```text
//!  record number   11 | 12    13    14 | 15        ( | is an fdatasync )
//!  synced number   10 | ??    11    11 | 14
//! ```
//!
//! Record 12 is unreadable. If only 13 and 14 follow, nothing shows that their batch was ever
//! synced, so the log ends at 11. If 15 exists, it proves that 12 was durable. Opening then fails
//! with `LogError::Damaged`, and `scan` determines whether anything was lost.
//!
//! Discarded records are not erased. If the log now wrote a new record 12 of the same size, the
//! stale 13 and 14 would look like its successors. So each time the log is opened, record numbers
//! jump to the next multiple of 2^32.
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
//! The formats of records and headers are in `record` and `files`.

mod reader;
mod spares;
mod term_index;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use platform::disk::{BlockFile, DiskIo};
use raft::eraftpb::{Entry, HardState};
use store::{ReplicaIdentity, open_as_stored, remove_if_present};

use self::reader::SegmentReader;
use self::spares::SparePool;
use self::term_index::TermIndex;
use super::files::{
    LOG_FORMAT, PREPARING, SEGMENT_HEADER_SIZE, SegmentHeader, SegmentHeaderError, SpareSegment,
    adopt_rebuilt, io_error, list, open_file, prepare_spare, promote_spare, remove_segment,
    retire_segment,
};
use super::record::{
    CONTROL_RECORD_SIZE, DecodedRecord, LogRecord, RECORD_HEADER_SIZE, SegmentId, claimed_size,
    decode, to_entry,
};
use super::{Log, RETAINED_BYTES, SMALL_SEGMENT_BYTES};
use crate::entry::leader_id::leader_of;
use crate::error::LogError;

/// Bytes kept free in each segment for records that are not entries: truncate, hard state, opened
/// and seal.
pub(super) const CONTROL_RESERVE_BYTES: u64 = 4 * CONTROL_RECORD_SIZE;

/// Segments grow only if the disk has this many times the new size available. So growth never takes
/// the space that a nearly full disk needs for deleting.
const GROWTH_FREE_FACTOR: u64 = 16;

/// Bytes per read when entries are read back.
const READ_WINDOW: usize = 256 << 10;

/// A segment is replayed in this many reads.
const READS_PER_SEGMENT: usize = 32;

#[derive(Debug, Clone)]
pub(crate) struct LogConfig {
    pub(crate) disk: Arc<dyn DiskIo>,
    pub(crate) identity: ReplicaIdentity,
    /// Size of the first segments, at most `segment_bytes`.
    pub(crate) first_segment_bytes: u64,
    /// Size up to which new segments grow. Existing ones keep theirs.
    pub(crate) segment_bytes: u64,
    /// Names the thread that prepares segments.
    pub(crate) name: String,
    /// The last entry that the state holds. The log held it once, so it must still hold it.
    pub(crate) checkpoint: u64,
}

/// The one implementation of [`Log`].
pub(crate) struct SegmentedLog {
    config: LogConfig,
    /// Oldest first. The last one is being written. Never empty.
    segments: VecDeque<LogSegment>,
    spares: SparePool,
    /// The term and the leader ID of each entry with a leader ID, by index.
    leaders: BTreeMap<u64, (u64, u64)>,
    /// Where the next record goes in the last segment.
    write_offset: u64,
    /// Records that are encoded and not written yet. They end at `write_offset`.
    buffer: Vec<u8>,
    /// Something was written since the last sync.
    unsynced: bool,
    next_number: u64,
    synced_number: u64,
    terms: TermIndex,
    last_index: u64,
    hard_state: HardState,
    rolls: u64,
}

/// One segment and where its entries are.
struct LogSegment {
    segment_id: SegmentId,
    capacity: u64,
    name: String,
    file: Arc<dyn BlockFile>,
    /// The last entry before this segment, according to its header. The log may have been truncated
    /// below it since.
    base_index: u64,
    /// The index of the entry at `offsets[0]`; meaningless while there is none.
    first_index: u64,
    /// Where the entries are. 32 bits are enough, because segments are far below 4 GiB.
    offsets: Vec<u32>,
}

impl SegmentedLog {
    /// Makes the first segment in an empty directory.
    pub(crate) fn create(config: LogConfig) -> Result<SegmentedLog, LogError> {
        let spare = prepare_spare(&*config.disk, config.first_segment_bytes)?;
        let mut log = SegmentedLog::empty(config);
        let header = log.write_header(&spare, 1)?;
        let name = promote_spare(&*log.config.disk, &spare.name, header.segment_id.epoch)?;
        log.push_segment(&header, name, spare.file);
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
        let mut log = SegmentedLog::empty(config);

        let mut spares = listing.spares;
        let mut seal = None;
        for (epoch, name) in log.drop_retained(listing.segments, RETAINED_BYTES)? {
            log.open_segment(epoch, name, seal)?;
            seal = log.replay_last()?;
        }
        if log.segments.is_empty() {
            return Err(log.damaged("there is no segment".to_owned()));
        }
        if let Some(next) = seal {
            log.finish_roll(next, &mut spares)?;
        }

        if log.hard_state.commit > log.last_index {
            return Err(log.damaged(format!(
                "entry {} was committed and the last one is {}",
                log.hard_state.commit, log.last_index
            )));
        }
        if log.last_index < log.config.checkpoint {
            // Fail before anything is written, so that `scan` can still read what is left.
            return Err(log.damaged(format!(
                "it ends at entry {}, and the state holds entry {}",
                log.last_index, log.config.checkpoint
            )));
        }

        // Only committed entries are ever recycled, so all up to the base are committed.
        log.hard_state.commit = log.hard_state.commit.max(log.terms.base_index);

        // A log that began smaller than it would now keeps its spare until it has a larger one,
        // because the disk may have no space for that.
        let first_bytes = log.config.first_segment_bytes;
        let smallest = log.last_segment().capacity.max(SMALL_SEGMENT_BYTES);
        log.config.first_segment_bytes = first_bytes.min(smallest);
        log.take_spares(spares)?;
        log.spares.next_bytes =
            log.spares.largest_file_bytes(&log.config, &log.segments).max(first_bytes);
        log.write_opened()?;
        Ok(log)
    }

    fn empty(config: LogConfig) -> SegmentedLog {
        SegmentedLog {
            spares: SparePool::new(config.first_segment_bytes),
            config,
            segments: VecDeque::new(),
            leaders: BTreeMap::new(),
            write_offset: SEGMENT_HEADER_SIZE,
            buffer: Vec::new(),
            unsynced: false,
            next_number: 1,
            synced_number: 0,
            terms: TermIndex::default(),
            last_index: 0,
            hard_state: HardState::default(),
            rolls: 0,
        }
    }

    fn damaged(&self, what: String) -> LogError {
        LogError::Damaged { dir: self.dir(), what }
    }

    /// Where the log is, for messages.
    fn dir(&self) -> PathBuf {
        PathBuf::from(self.config.disk.name())
    }

    // Opening.

    /// Deletes the oldest segments until those that are kept only for peers total at most
    /// `bytes_max`, so that an absent peer does not slow down startup. Returns the remaining
    /// segments.
    fn drop_retained(
        &self,
        mut segments: Vec<(u64, String)>,
        bytes_max: u64,
    ) -> Result<Vec<(u64, String)>, LogError> {
        // A segment is covered by the checkpoint if the next segment's base index is. Corruption is
        // reported later, when the segments are read.
        let disk = &*self.config.disk;
        let header = |name: &str| self.read_header(&*open_file(disk, name).ok()?, name).ok();
        let headers = segments.iter().map_while(|(_, name)| header(name));
        let is_held = |header: &SegmentHeader| {
            header.identity == self.config.identity && header.base_index < self.config.checkpoint
        };
        let mut sizes: Vec<u64> = headers.take_while(is_held).map(|it| it.segment_bytes).collect();
        sizes.pop();

        let mut bytes: u64 = sizes.iter().sum();
        for size in sizes {
            if bytes > bytes_max {
                remove_segment(disk, &segments.remove(0).1)?;
                bytes -= size;
            }
        }
        Ok(segments)
    }

    /// Reads a segment's header and checks that it continues what was read so far.
    fn open_segment(
        &mut self,
        epoch: u64,
        name: String,
        seal: Option<SegmentId>,
    ) -> Result<(), LogError> {
        let disk = &*self.config.disk;
        let file = open_as_stored(disk, &name, u64::MAX).map_err(io_error("open", disk, &name))?;
        let header = self.read_header(&*file, &name)?;

        if header.identity != self.config.identity {
            return Err(LogError::Foreign {
                dir: self.dir(),
                found: header.identity.to_string(),
                expected: self.config.identity.to_string(),
            });
        }
        if header.segment_id.epoch != epoch {
            return Err(
                self.damaged(format!("the header of {name} has epoch {}", header.segment_id.epoch))
            );
        }

        if self.segments.is_empty() {
            self.next_number = header.first_number;
            self.last_index = header.base_index;
            self.terms = TermIndex::new(header.base_index, header.base_term);
            self.hard_state = header.hard_state.clone();
        } else if seal != Some(header.segment_id) || header.first_number != self.next_number {
            return Err(self.damaged(format!(
                "records before {name} are missing, from record {}",
                self.next_number
            )));
        }
        self.push_segment(&header, name, file);
        Ok(())
    }

    fn read_header(&self, file: &dyn BlockFile, name: &str) -> Result<SegmentHeader, LogError> {
        let mut bytes = vec![0; SEGMENT_HEADER_SIZE as usize];
        let disk = &*self.config.disk;
        let size = file.length().map_err(io_error("look at", disk, name))?;
        if size >= SEGMENT_HEADER_SIZE {
            file.read_into(0, &mut bytes).map_err(io_error("read", disk, name))?;
        }

        match SegmentHeader::decode(&bytes) {
            Ok(header)
                if header.segment_bytes > size || header.segment_bytes > u64::from(u32::MAX) =>
            {
                Err(self.damaged(format!("{name} has {size} of {} bytes", header.segment_bytes)))
            }
            Ok(header)
                if header.segment_bytes < SEGMENT_HEADER_SIZE || header.first_number == 0 =>
            {
                Err(self.damaged(format!("the header of {name} has impossible values")))
            }
            Ok(header) => Ok(header),
            Err(SegmentHeaderError::Damaged) => {
                Err(self.damaged(format!("the header of {name} is unreadable")))
            }
            Err(SegmentHeaderError::Format(found)) => {
                Err(LogError::Format { dir: self.dir(), found, known: LOG_FORMAT })
            }
        }
    }

    fn push_segment(&mut self, header: &SegmentHeader, name: String, file: Arc<dyn BlockFile>) {
        self.segments.push_back(LogSegment {
            segment_id: header.segment_id,
            capacity: header.segment_bytes,
            name,
            file,
            base_index: header.base_index,
            first_index: 0,
            offsets: Vec::new(),
        });
        self.write_offset = SEGMENT_HEADER_SIZE;
    }

    /// Replays the records of the last segment. Returns the seal at its end, if there is one.
    fn replay_last(&mut self) -> Result<Option<SegmentId>, LogError> {
        let mut reader =
            SegmentReader::new(self.last_segment().capacity as usize / READS_PER_SEGMENT);

        let mut offset = SEGMENT_HEADER_SIZE;
        let mut seal = None;
        while seal.is_none() {
            let segment = self.last_segment();
            match reader.record(segment, offset).map_err(|it| self.read_error(segment, it))? {
                Some(found) if self.continues(&found) => {
                    self.next_number = found.number + 1;
                    seal = self.replay_record(&found, offset)?;
                    offset += found.size as u64;
                }
                _ => break,
            }
        }

        if seal.is_none() {
            self.check_never_synced(&mut reader, offset)?;
        }
        self.write_offset = offset;
        Ok(seal)
    }

    fn read_error(&self, segment: &LogSegment, error: io::Error) -> LogError {
        io_error("read", &*self.config.disk, &segment.name)(error)
    }

    /// Returns whether this is the next record. Numbers jump when the log is opened, and only then.
    fn continues(&self, found: &DecodedRecord<'_>) -> bool {
        match found.record {
            LogRecord::Opened { previous } => {
                previous + 1 == self.next_number && found.number >= self.next_number
            }
            _ => found.number == self.next_number,
        }
    }

    fn replay_record(
        &mut self,
        found: &DecodedRecord<'_>,
        offset: u64,
    ) -> Result<Option<SegmentId>, LogError> {
        match found.record {
            LogRecord::Entry { index, term, data, .. } => {
                if index != self.last_index + 1 || term < self.terms.last() {
                    return Err(self.damaged(format!(
                        "record {} holds entry {index} of term {term} after entry {} of term {}",
                        found.number,
                        self.last_index,
                        self.terms.last()
                    )));
                }
                self.note_entry(index, term, data, offset);
            }
            LogRecord::HardState { term, vote, commit } => {
                self.hard_state = HardState { term, vote, commit, ..HardState::default() };
            }
            LogRecord::Truncate { from, previous_term } => {
                if from == 0 || from > self.last_index + 1 {
                    return Err(
                        self.damaged(format!("record {} cuts from entry {from}", found.number))
                    );
                }
                self.cut_from(from, previous_term);
            }
            LogRecord::Reset { index, term } => self.forget_entries(index, term),
            LogRecord::Opened { .. } => {}
            LogRecord::Seal { next_epoch, next_salt } => {
                return Ok(Some(SegmentId { epoch: next_epoch, salt: next_salt }));
            }
            LogRecord::Unknown { kind } => {
                return Err(self
                    .damaged(format!("record {} is of kind {kind}, unknown here", found.number)));
            }
        }
        Ok(None)
    }

    /// Checks that the missing record at `offset` was never durable. Fails if a later record says
    /// that it was.
    fn check_never_synced(&self, reader: &mut SegmentReader, offset: u64) -> Result<(), LogError> {
        let segment = self.last_segment();
        let read_error = |error| self.read_error(segment, error);

        let mut at = offset;
        while at < segment.capacity {
            if let Some(found) = reader.record(segment, at).map_err(read_error)?
                && found.number >= self.next_number
                && found.synced >= self.next_number
            {
                return Err(self.damaged(format!(
                    "record {} at byte {offset} of {} is unreadable, and record {} says that \
                     it was durable",
                    self.next_number, segment.name, found.number
                )));
            }
            at = reader.next_candidate(segment, at).map_err(read_error)?;
        }
        Ok(())
    }

    /// Finishes a roll that a crash interrupted after the seal and before the rename of the next
    /// segment.
    fn finish_roll(&mut self, next: SegmentId, spares: &mut Vec<String>) -> Result<(), LogError> {
        for at in 0..spares.len() {
            let spare = spares[at].clone();
            let file = open_file(&*self.config.disk, &spare)?;
            let Ok(header) = self.read_header(&*file, &spare) else { continue };
            if header.segment_id == next && header.first_number == self.next_number {
                spares.remove(at);
                let name = promote_spare(&*self.config.disk, &spare, next.epoch)?;
                self.push_segment(&header, name, file);
                return Ok(());
            }
        }
        Err(self.damaged(format!("segment {} is missing", next.epoch)))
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
        if self.write_offset + 2 * CONTROL_RECORD_SIZE > self.last_segment().capacity {
            self.roll()?;
        }
        let previous = self.next_number - 1;
        self.next_number = (previous | u64::from(u32::MAX)) + 1;
        self.encode(&LogRecord::Opened { previous });
        self.unsynced = true;
        self.write_out()?;
        self.sync()
    }

    // Writing.

    fn last_segment(&self) -> &LogSegment {
        self.segments.back().expect("a log has a segment from its creation on")
    }

    /// Appends a record. Rolls first if the last segment has no space for it.
    fn put(&mut self, record: &LogRecord<'_>) -> Result<u64, LogError> {
        if self.write_offset + record.size() + CONTROL_RECORD_SIZE > self.last_segment().capacity {
            self.roll()?;
        }
        Ok(self.encode(record))
    }

    fn encode(&mut self, record: &LogRecord<'_>) -> u64 {
        let at = self.write_offset;
        let before = self.buffer.len();
        let segment_id = self.last_segment().segment_id;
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
        let segment = self.last_segment();
        let written = segment.file.write_at(at, &[&self.buffer]);
        written.map_err(io_error("write", &*self.config.disk, &segment.name))?;
        self.buffer.clear();
        self.unsynced = true;
        Ok(())
    }

    /// Seals the last segment and begins the next one. Opening relies on the order of these steps:
    /// header, seal, name.
    fn roll(&mut self) -> Result<(), LogError> {
        let spare = self.spares.take(&self.config, &self.segments)?;
        let seal_number = self.next_number;
        let header = self.write_header(&spare, seal_number + 1)?;

        self.encode(&LogRecord::Seal {
            next_epoch: header.segment_id.epoch,
            next_salt: header.segment_id.salt,
        });
        self.write_out()?;
        self.sync()?;
        wire::failpoint::hit("consensus_segment_rolled");

        let name = promote_spare(&*self.config.disk, &spare.name, header.segment_id.epoch)?;
        self.push_segment(&header, name, spare.file);
        self.rolls += 1;
        self.plan_growth();
        Ok(())
    }

    /// Makes the next spare twice as large as the last segment, if the disk has plenty of space.
    fn plan_growth(&mut self) {
        let doubled = (2 * self.last_segment().capacity).min(self.config.segment_bytes);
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
        let epoch = self.segments.back().map_or(0, |segment| segment.segment_id.epoch) + 1;
        let header = SegmentHeader {
            identity: self.config.identity,
            segment_id: SegmentId { epoch, salt: wire::random::u64() as u32 },
            first_number,
            base_index: self.last_index,
            base_term: self.terms.last(),
            hard_state: self.hard_state.clone(),
            segment_bytes: spare.bytes,
        };

        let disk = &*self.config.disk;
        let SpareSegment { name, file, .. } = spare;
        file.write_at(0, &[&header.encode()]).map_err(io_error("write", disk, name))?;
        file.sync_all().map_err(io_error("sync", disk, name))?;
        Ok(header)
    }

    /// Returns how many bytes of records are certain to fit.
    fn free_bytes(&self) -> u64 {
        let here =
            self.last_segment().capacity.saturating_sub(self.write_offset + CONTROL_RESERVE_BYTES);
        here.max(
            self.spares.ready_bytes().saturating_sub(SEGMENT_HEADER_SIZE + CONTROL_RESERVE_BYTES),
        )
    }

    // The entries' index in memory.

    fn note_entry(&mut self, index: u64, term: u64, data: &[u8], offset: u64) {
        self.leaders.extend(leader_of(data).map(|leader| (index, (term, leader))));
        let segment = self.segments.back_mut().expect("a log has a segment from its creation on");
        if segment.offsets.is_empty() {
            segment.first_index = index;
        }
        segment.offsets.push(offset as u32);
        self.terms.push(index, term);
        self.last_index = index;
    }

    fn cut_from(&mut self, from: u64, previous_term: u64) {
        for segment in &mut self.segments {
            let keep = from.saturating_sub(segment.first_index).min(segment.offsets.len() as u64);
            segment.offsets.truncate(keep as usize);
        }
        self.leaders.split_off(&from);
        self.terms.cut_from(from, previous_term);
        self.last_index = from - 1;
    }

    fn forget_entries(&mut self, index: u64, term: u64) {
        for segment in &mut self.segments {
            segment.offsets.clear();
        }
        self.leaders.clear();
        self.terms = TermIndex::new(index, term);
        self.last_index = index;
        self.hard_state.commit = self.hard_state.commit.max(index);
        if self.hard_state.term < term {
            // A crash came after the snapshot was installed and before its term was logged.
            (self.hard_state.term, self.hard_state.vote) = (term, 0);
        }
    }

    fn segment_of(&self, index: u64) -> Option<(&LogSegment, u64)> {
        self.segments.iter().rev().find_map(|segment| {
            let offset = segment.offsets.get(index.checked_sub(segment.first_index)? as usize)?;
            Some((segment, u64::from(*offset)))
        })
    }
}

impl Log for SegmentedLog {
    fn first_index(&self) -> u64 {
        self.terms.base_index + 1
    }

    fn last_index(&self) -> u64 {
        self.last_index
    }

    fn term(&self, index: u64) -> Option<u64> {
        (index <= self.last_index).then(|| self.terms.at(index)).flatten()
    }

    fn hard_state(&self) -> &HardState {
        &self.hard_state
    }

    fn entries(&self, low: u64, high: u64, size_max: u64) -> Result<Vec<Entry>, LogError> {
        assert!(
            self.first_index() <= low && high <= self.last_index + 1,
            "entries {low}..{high} are not in the log"
        );

        let mut entries = Vec::new();
        let mut size = 0;
        let mut reader = SegmentReader::new(READ_WINDOW);
        for index in low..high {
            let (segment, offset) = self
                .segment_of(index)
                .ok_or_else(|| self.damaged(format!("entry {index} is in no segment")))?;
            let found =
                reader.record(segment, offset).map_err(|it| self.read_error(segment, it))?;

            let entry = match found.map(|found| found.record) {
                Some(LogRecord::Entry { kind, index: found, term, context, data })
                    if found == index =>
                {
                    to_entry(kind, index, term, context, data)
                }
                _ => None,
            };
            let entry = entry.ok_or_else(|| {
                self.damaged(format!(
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
                self.hard_state.commit < first.index && first.index <= self.last_index + 1,
                "entry {} cannot follow {}, committed is {}",
                first.index,
                self.last_index,
                self.hard_state.commit
            );
            if first.index <= self.last_index {
                let previous_term =
                    self.terms.at(first.index - 1).expect("it is at or above the commit index");
                self.put(&LogRecord::Truncate { from: first.index, previous_term })?;
                self.cut_from(first.index, previous_term);
            }
        }

        for entry in entries {
            let offset = self.put(&LogRecord::of_entry(entry))?;
            self.note_entry(entry.index, entry.term, &entry.data, offset);
        }

        if *hard_state != self.hard_state {
            self.put(&LogRecord::HardState {
                term: hard_state.term,
                vote: hard_state.vote,
                commit: hard_state.commit,
            })?;
            self.hard_state = hard_state.clone();
        }
        self.write_out()
    }

    fn close(&mut self, hard_state: &HardState) -> Result<(), LogError> {
        self.append(&[], hard_state)?;
        // This truncates nothing. It marks which entry is the last one.
        self.put(&LogRecord::Truncate {
            from: self.last_index + 1,
            previous_term: self.terms.last(),
        })?;
        self.write_out()?;
        self.sync()
    }

    fn sync(&mut self) -> Result<(), LogError> {
        if self.unsynced {
            let segment = self.last_segment();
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
            self.hard_state.commit <= index,
            "a snapshot at {index} would discard the committed entry {}",
            self.hard_state.commit
        );
        self.put(&LogRecord::Reset { index, term })?;
        self.forget_entries(index, term);
        self.write_out()?;
        self.sync()
    }

    fn admit(&mut self, size: u64, keep: u64) -> bool {
        if self.free_bytes() >= size + keep {
            return true;
        }
        self.spares.poll_preparing(&self.config, &self.segments, false);
        if self.spares.needs_refill() {
            self.spares.start_preparing(&self.config, &self.segments);
            self.spares.poll_preparing(&self.config, &self.segments, true);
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
        while let [oldest, next, ..] = self.segments.make_contiguous() {
            // The entries of the next segment begin after the last one of this segment.
            let base = match oldest.offsets.len() {
                0 => self.terms.base_index,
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
            let epoch = oldest.segment_id.epoch;
            if self.spares.wants(&self.config, bytes) {
                let spare = retire_segment(&*self.config.disk, &name, epoch, file, bytes)?;
                self.spares.add(&self.config, spare);
            } else {
                remove_segment(&*self.config.disk, &name)?;
            }

            self.leaders.retain(|index, _| *index > base);
            self.terms.forget_to(base);
            self.segments.pop_front();
            wire::failpoint::hit("consensus_segment_recycled");
        }
        Ok(())
    }

    fn scrub(&self, low: u64, high: u64) -> Result<u64, LogError> {
        let Some((segment, start)) = self.segment_of(low) else { return Ok(low + 1) };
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
                    return Err(
                        self.damaged(format!("entry {index} in {} is corrupt", segment.name))
                    );
                }
            }
        }
        Ok(next)
    }

    fn roll_early(&mut self) -> Result<bool, LogError> {
        if self.spares.ready.is_empty() {
            self.spares.start_preparing(&self.config, &self.segments);
            return Ok(false);
        }
        self.roll().map(|()| true)
    }

    fn leaders(&self) -> Vec<((u64, u64), u64)> {
        self.leaders.iter().map(|(index, (term, leader))| ((*index, *term), *leader)).collect()
    }

    fn bytes_after(&self, index: u64) -> u64 {
        let (mut bytes, mut unused) = (0, self.last_segment().capacity - self.write_offset);
        for segment in self.segments.iter().rev() {
            let skipped = (index + 1).saturating_sub(segment.first_index) as usize;
            let end = segment.capacity - std::mem::take(&mut unused);
            bytes += segment.offsets.get(skipped).map_or(0, |start| end - u64::from(*start));
        }
        bytes
    }

    fn segment_bytes(&self) -> u64 {
        let LogConfig { first_segment_bytes, segment_bytes, .. } = self.config;
        self.last_segment().capacity.clamp(first_segment_bytes, segment_bytes)
    }

    fn maintain(&mut self) {
        self.spares.poll_preparing(&self.config, &self.segments, false);
        // After a roll, the old segment is usually recycled soon. Allocate a new spare only if the
        // current segment is half full by then, or if segments are growing.
        let capacity = self.last_segment().capacity;
        let is_growing = self.spares.next_bytes > capacity;
        let waiting = self.rolls > 0 && self.write_offset < capacity / 2 && !is_growing;
        if self.spares.needs_refill() && !waiting {
            self.spares.start_preparing(&self.config, &self.segments);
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
            self.spares.poll_preparing(&self.config, &self.segments, true);
        }
    }
}

#[cfg(test)]
mod tests;

//! Reads committed entries from the old and the live segments, past the page cache and without
//! opening the log. The rebuild of a state and the scrub use it.
//!
//! Bytes that are no record are passed over. They matter only if they held a wanted entry, and then
//! the next entry has the wrong index.
//!
//! Not here: the end of the log, where entries may be unfinished (see `segmented`, `survey`).

use std::path::PathBuf;
use std::sync::Arc;

use platform::disk::{BlockFile, DiskIo};
use raft::eraftpb::Entry;

use super::files::{SEGMENT_HEADER_SIZE, SegmentHeader, epoch_of, io_error, open_file};
use super::old::OldSegment;
use super::record::{LogRecord, RECORD_HEADER_SIZE, SegmentStamp, decode, to_entry};
use super::survey::find_salt;
use crate::error::LogError;

/// Bytes that are read at once. A record has at most half as many, because a command has at most 1
/// MiB.
const WINDOW_BYTES: usize = 4 << 20;

/// The maximum number of entries that are returned at once, and the bytes after which fewer are.
const BATCH_ENTRIES_MAX: usize = 4096;
const BATCH_BYTES: usize = 1 << 20;

/// Reads a range of entries in order.
pub(crate) struct EntryReader {
    disk: Arc<dyn DiskIo>,
    /// The last entry that was read.
    index: u64,
    /// The term of that entry. Entries of lower terms were truncated.
    term: u64,
    /// The last entry that is wanted.
    end: u64,
    /// The epoch of the segment that was opened last.
    epoch: u64,
    segment: Option<SegmentReader>,
}

/// Reads the records of one segment.
struct SegmentReader {
    name: String,
    file: Arc<dyn BlockFile>,
    stamp: SegmentStamp,
    window: Vec<u8>,
    /// Where the next record is expected in the window.
    at: usize,
    /// Where the window ends in the file. `None` if the file ends there too.
    window_end: Option<u64>,
    /// Records with lower numbers are what an interrupted batch left behind.
    next_number: u64,
}

impl EntryReader {
    /// Begins to read the entries after the one with `index` and `term`, up to and including `end`.
    pub(crate) fn new(disk: &Arc<dyn DiskIo>, (index, term): (u64, u64), end: u64) -> Self {
        EntryReader { disk: Arc::clone(disk), index, term, end, epoch: 0, segment: None }
    }

    /// Returns the next entries, and none after the last one.
    ///
    /// # Errors
    /// [`LogError::Damaged`] if an entry is missing or unreadable.
    pub(crate) fn next_batch(&mut self) -> Result<Vec<Entry>, LogError> {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        while self.index < self.end && entries.len() < BATCH_ENTRIES_MAX && bytes < BATCH_BYTES {
            let Some(segment) = &mut self.segment else {
                self.segment = Some(self.open_next()?);
                continue;
            };

            match segment.next_entry(&*self.disk, self.index)? {
                None => self.segment = None,
                // A replica that once had peers may have held entries that were never committed.
                Some(entry) if entry.term < self.term => {}
                Some(entry) if entry.index == self.index + 1 => {
                    (self.index, self.term) = (entry.index, entry.term);
                    bytes += entry.data.len();
                    entries.push(entry);
                }
                Some(_) => return Err(self.missing_entry()),
            }
        }
        Ok(entries)
    }

    /// Opens the next segment that may hold wanted entries. It lists the files again each time,
    /// because live segments become old ones meanwhile.
    fn open_next(&mut self) -> Result<SegmentReader, LogError> {
        let disk = &*self.disk;
        let names = disk.list().map_err(io_error("list", disk, ""))?;
        let segments = names.into_iter().filter_map(|name| match OldSegment::parse(&name) {
            Some(old) => (old.last > self.index).then_some((old.epoch, name)),
            None => Some((epoch_of(&name)?, name)),
        });
        let next = segments.filter(|(epoch, _)| *epoch > self.epoch).min();
        let (epoch, name) = next.ok_or_else(|| self.missing_entry())?;
        self.epoch = epoch;

        let file = open_file(disk, &name)?;
        let window = file.read_uncached(0, WINDOW_BYTES).map_err(io_error("read", disk, &name))?;
        let salt = match SegmentHeader::decode(&window) {
            Ok(header) if header.stamp.epoch == epoch => Some(header.stamp.salt),
            _ => find_salt(&window, epoch),
        };

        // With a wrong salt no record is found, which is right for a segment without any.
        Ok(SegmentReader {
            stamp: SegmentStamp { epoch, salt: salt.unwrap_or(0) },
            at: window.len().min(SEGMENT_HEADER_SIZE as usize),
            window_end: (window.len() == WINDOW_BYTES).then_some(WINDOW_BYTES as u64),
            next_number: 0,
            name,
            file,
            window,
        })
    }

    fn missing_entry(&self) -> LogError {
        let what = format!("entry {} is missing or unreadable", self.index + 1);
        LogError::Damaged { dir: PathBuf::from(self.disk.name()), what }
    }
}

impl SegmentReader {
    /// Returns the next readable entry whose index is above `index`.
    fn next_entry(&mut self, disk: &dyn DiskIo, index: u64) -> Result<Option<Entry>, LogError> {
        loop {
            self.refill().map_err(io_error("read", disk, &self.name))?;
            let rest = self.window.get(self.at..).filter(|rest| rest.len() >= RECORD_HEADER_SIZE);
            let Some(rest) = rest else { return Ok(None) };
            let Some(found) =
                decode(rest, self.stamp).filter(|found| found.number >= self.next_number)
            else {
                self.at += 8;
                continue;
            };

            (self.at, self.next_number) = (self.at + found.size, found.number + 1);
            match found.record {
                LogRecord::Entry { kind, index: found, term, context, data } if found > index => {
                    return Ok(to_entry(kind, found, term, context, data));
                }
                LogRecord::Seal { .. } => return Ok(None),
                _ => {}
            }
        }
    }

    /// Reads on, unless the window is certain to hold the next record.
    fn refill(&mut self) -> std::io::Result<()> {
        if let Some(end) = self.window_end
            && self.window.len() - self.at < WINDOW_BYTES / 2
        {
            let more = self.file.read_uncached(end, WINDOW_BYTES)?;
            self.window_end = (more.len() == WINDOW_BYTES).then_some(end + WINDOW_BYTES as u64);
            self.window.drain(..std::mem::take(&mut self.at));
            self.window.extend(more);
        }
        Ok(())
    }
}

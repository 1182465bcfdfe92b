//! The files of an automatic backup: a snapshot of a Raft group's rows, plus the log entries
//! committed since. docs/formats/recovery.md has the format. All functions block.
//!
//! ```text
//!  snapshot.RUN.INDEX   a backup of one group, as `admin om backup` makes it
//!  snapshot.new         a snapshot that is being fetched or verified
//!  entries.RUN.FIRST    frames: length u32 | crc32c u32 | MessagePack
//! ```
//!
//! Entries are only useful if they continue a snapshot without a gap. A *run* is such an unbroken
//! sequence. If the backup misses entries, for example because the leader has compacted its log, it
//! starts a new run with a new snapshot. In the file names, `RUN` numbers the run, `INDEX` is the
//! last log index that the snapshot covers, and `FIRST` is the index of the file's first entry. A
//! run's number is the `INDEX` of its first snapshot, raised if necessary to exceed all existing
//! run numbers.
//!
//! Invariants:
//! * A snapshot gets its final name only after it was read back from the disk and verified.
//! * Only then are the older snapshots, and the entries that it covers, deleted.

use std::io;
use std::sync::Arc;

use platform::disk::{BlockFile, DiskIo, OpenMode};
use serde::{Deserialize, Serialize};
use store::open_as_stored;
use uuid::Uuid;
use wire::clock::{self, UnixMs};
use wire::cluster::recovery::{LogCursor, LogPosition, LoggedEntry};
use wire::message_pack;

use super::SnapshotReader;
use crate::error::RestoreError;
use crate::history;

pub(crate) const SNAPSHOT: &str = "snapshot";
pub(crate) const ENTRIES: &str = "entries";
pub(super) const SNAPSHOT_NEW: &str = "snapshot.new";

/// Size in bytes at which a new entries file is started. Startup reads the last one.
const ENTRIES_FILE_BYTES: u64 = 4 << 20;

/// Entries that were written together. Append fields with `#[serde(default)]`, never reorder.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct EntryFrame {
    pub(crate) cluster_id: Uuid,
    pub(crate) after: LogCursor,
    pub(crate) time_ms: UnixMs,
    pub(crate) entries: Vec<LoggedEntry>,
}

impl EntryFrame {
    pub(crate) fn end(&self) -> LogCursor {
        let mut end = self.after;
        for LoggedEntry { term, data } in &self.entries {
            (end.index, end.term) = (end.index + 1, *term);
            let leader = data.as_ref().and_then(|data| history::leader_of(data));
            history::advance(&mut end.position, (end.index, end.term), leader);
        }
        end
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BackupFile {
    pub(super) run: u64,
    /// The index of a snapshot, or of the first entry.
    pub(super) index: u64,
    pub(crate) name: String,
}

impl BackupFile {
    fn new(kind: &str, run: u64, index: u64) -> Self {
        Self { run, index, name: format!("{kind}.{run:016x}.{index:016x}") }
    }

    /// Returns the files of one kind, the oldest first.
    pub(crate) fn list(disk: &dyn DiskIo, kind: &str) -> io::Result<Vec<Self>> {
        let parse = |name: &String| {
            let (run, index) = name.strip_prefix(kind)?.strip_prefix('.')?.split_once('.')?;
            let [run, index] = [run, index].map(|number| u64::from_str_radix(number, 16).ok());
            Some(Self::new(kind, run?, index?)).filter(|file| file.name == *name)
        };
        let mut files: Vec<Self> = disk.list()?.iter().filter_map(parse).collect();
        files.sort();
        Ok(files)
    }

    /// Returns the frames of a file of entries, up to the first one that is unfinished or damaged.
    pub(crate) fn frames(&self, disk: &dyn DiskIo) -> io::Result<Vec<EntryFrame>> {
        let file = open_as_stored(disk, &self.name, u64::MAX)?;
        let bytes = file.read_at(0, file.length()?.min(4 * ENTRIES_FILE_BYTES) as usize)?;
        let (mut frames, mut rest) = (Vec::<EntryFrame>::new(), &bytes[..]);
        while let Some((frame, behind)) = decode_frame(rest)
            && frames.last().is_none_or(|last| last.end() == frame.after)
        {
            frames.push(frame);
            rest = behind;
        }
        Ok(frames)
    }
}

fn decode_frame(bytes: &[u8]) -> Option<(EntryFrame, &[u8])> {
    let (length, rest) = bytes.split_first_chunk::<4>()?;
    let (crc, rest) = rest.split_first_chunk::<4>()?;
    let (body, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    let is_intact = crc::crc32c(body).to_le_bytes() == *crc;
    let frame: EntryFrame = is_intact.then(|| message_pack::decode(body).ok())??;

    // Readers count up to the index after the last entry.
    frame.after.index.checked_add(frame.entries.len() as u64 + 1)?;
    Some((frame, rest))
}

#[derive(Debug, Clone)]
pub(super) struct SnapshotInfo {
    pub(super) file: BackupFile,
    pub(super) cursor: LogCursor,
    pub(super) taken_ms: UnixMs,
    pub(super) bytes: u64,
}

/// An automatic backup on its disk.
pub(super) struct BackupDir {
    pub(super) disk: Arc<dyn DiskIo>,
    pub(super) cluster_id: Uuid,
    /// The newest snapshot that was read back.
    pub(super) snapshot: Option<SnapshotInfo>,
    /// The run that is being continued, and its last entry.
    pub(super) end: Option<(u64, LogCursor)>,
    /// When that entry was written.
    pub(super) time_ms: UnixMs,
    /// Bytes of the entries since the snapshot.
    pub(super) log_bytes: u64,
    /// The file to which entries are appended, and its length.
    writer: Option<(Arc<dyn BlockFile>, u64)>,
}

impl BackupDir {
    /// Finds the snapshot and the end of a backup. It changes nothing.
    pub(super) fn read(disk: Arc<dyn DiskIo>, cluster_id: Uuid) -> io::Result<Self> {
        let info_of = |file: BackupFile| {
            let reader = SnapshotReader::in_dir(&*disk, &file.name).ok()?;
            let (cursor, taken_ms, bytes) = (reader.cursor(), reader.taken_ms, reader.rows.end);
            (reader.head.cluster_id == cluster_id).then_some(SnapshotInfo {
                file,
                cursor,
                taken_ms,
                bytes,
            })
        };
        let snapshot = BackupFile::list(&*disk, SNAPSHOT)?.into_iter().rev().find_map(info_of);
        let mut end = snapshot.as_ref().map(|it| (it.file.run, it.cursor));
        let (mut time_ms, mut log_bytes) = (snapshot.as_ref().map_or(0, |it| it.taken_ms), 0);

        if let Some((run, cursor)) = &mut end {
            let mut files = BackupFile::list(&*disk, ENTRIES)?;
            files.retain(|file| file.run == *run);
            for file in &files {
                log_bytes += disk.open(&file.name, OpenMode::Existing)?.length()?;
            }
            let last = files.iter().rev().find_map(|file| file.frames(&*disk).ok()?.pop());
            if let Some(last) = last.filter(|last| last.end().index > cursor.index) {
                (*cursor, time_ms) = (last.end(), last.time_ms);
            }
        }
        Ok(Self { disk, cluster_id, snapshot, end, time_ms, log_bytes, writer: None })
    }

    /// Returns whether the backup is usable: its entries continue its snapshot without a gap.
    pub(super) fn is_whole(&self) -> bool {
        self.snapshot.as_ref().zip(self.end).is_some_and(|(it, (run, _))| it.file.run == run)
    }

    /// Appends the entries after the end durably.
    pub(super) fn append(&mut self, entries: Vec<LoggedEntry>) -> io::Result<()> {
        let Some((run, after)) = self.end else { return Ok(()) };
        let frame =
            EntryFrame { cluster_id: self.cluster_id, after, time_ms: clock::now_ms(), entries };
        let body = message_pack::encode(&frame);
        let header = [body.len() as u32, crc::crc32c(&body)].map(u32::to_le_bytes).concat();

        // After a failure the next entries go to a new file, so no sync is retried.
        let (file, length) = match self.writer.take() {
            Some((file, length)) if length < ENTRIES_FILE_BYTES => (file, length),
            _ => {
                let name = BackupFile::new(ENTRIES, run, after.index + 1).name;
                (self.disk.open(&name, OpenMode::Fresh)?, 0)
            }
        };
        file.write_at(length, &[&header, &body])?;
        file.sync_data()?;
        if length == 0 {
            self.disk.sync_names()?;
        }
        // Keep the backup from evicting the state file from the page cache.
        let _ = file.drop_cached(length);

        let bytes = (header.len() + body.len()) as u64;
        (self.end, self.time_ms) = (Some((run, frame.end())), frame.time_ms);
        (self.writer, self.log_bytes) = (Some((file, length + bytes)), self.log_bytes + bytes);
        Ok(())
    }

    /// Starts a snapshot. It also starts a new run, unless the current run is still unbroken.
    pub(super) fn begin_snapshot(
        &mut self,
        cursor: LogCursor,
        taken_ms: UnixMs,
    ) -> io::Result<(SnapshotInfo, Arc<dyn BlockFile>)> {
        if !self.is_whole() {
            // The name must be new, because entries of an earlier attempt may have gaps.
            let files = [SNAPSHOT, ENTRIES].map(|kind| BackupFile::list(&*self.disk, kind));
            let mut run = cursor.index;
            for file in files.into_iter().collect::<io::Result<Vec<_>>>()?.concat() {
                run = run.max(file.run + 1);
            }
            (self.end, self.time_ms) = (Some((run, cursor)), taken_ms);
        }
        self.writer = None;

        let run = self.end.map_or(0, |(run, _)| run);
        let file = BackupFile::new(SNAPSHOT, run, cursor.index);
        let info = SnapshotInfo { file, cursor, taken_ms, bytes: 0 };
        Ok((info, self.disk.open(SNAPSHOT_NEW, OpenMode::Fresh)?))
    }

    /// Renames the verified snapshot into place, and deletes the files that it replaces.
    pub(super) fn finish_snapshot(&mut self, info: SnapshotInfo) -> io::Result<()> {
        self.disk.rename(SNAPSHOT_NEW, &info.file.name)?;
        self.disk.sync_names()?;

        let entries = BackupFile::list(&*self.disk, ENTRIES)?;
        let is_needed = |at: usize| {
            let is_held = |next: &BackupFile| next.index <= info.file.index + 1;
            entries[at].run == info.file.run && !entries.get(at + 1).is_some_and(is_held)
        };
        self.log_bytes = 0;
        for (at, file) in entries.iter().enumerate() {
            if !is_needed(at) {
                self.disk.remove(&file.name)?;
            }
        }
        for file in BackupFile::list(&*self.disk, SNAPSHOT)? {
            if file != info.file {
                self.disk.remove(&file.name)?;
            }
        }
        self.snapshot = Some(info);
        self.disk.sync_names()
    }

    /// Removes all files, the snapshots first.
    pub(super) fn clear(&mut self) -> io::Result<()> {
        self.snapshot = None;
        self.remove_all(SNAPSHOT)?;
        self.clear_entries()
    }

    /// Removes the entries, and keeps the snapshot.
    pub(super) fn clear_entries(&mut self) -> io::Result<()> {
        (self.end, self.writer, self.log_bytes) = (None, None, 0);
        // The newest go first, so that a crash leaves no gap after the snapshot.
        for file in BackupFile::list(&*self.disk, ENTRIES)?.iter().rev() {
            self.disk.remove(&file.name)?;
            self.disk.sync_names()?;
        }
        self.remove_all(ENTRIES)
    }

    fn remove_all(&self, kind: &str) -> io::Result<()> {
        for name in self.disk.list()?.iter().filter(|name| name.starts_with(kind)) {
            self.disk.remove(name)?;
        }
        self.disk.sync_names()
    }

    /// Reads the next file of entries. Returns how far they reach if they continue `after`, and
    /// `None` if no file is left.
    pub(super) fn check_entries(&self, after: u64) -> Result<Option<u64>, RestoreError> {
        let Some((run, _)) = self.end.filter(|(_, end)| end.index > after) else { return Ok(None) };
        let files = BackupFile::list(&*self.disk, ENTRIES)?;
        let next = files.iter().rev().find(|file| file.run == run && file.index <= after + 1);
        let last =
            next.map(|file| file.frames(&*self.disk)).transpose()?.and_then(|mut it| it.pop());
        let end = last.map(|frame| frame.end().index).filter(|end| *end > after);
        end.map(Some).ok_or(RestoreError::EntryMissing { index: after + 1 })
    }
}

/// Returns the last position of the automatic backup in a directory, if it has a snapshot of this
/// cluster. Blocking.
pub fn backup_end(disk: &Arc<dyn DiskIo>, cluster_id: Uuid) -> Option<LogPosition> {
    Some(BackupDir::read(Arc::clone(disk), cluster_id).ok()?.end?.1.position)
}

/// Returns the names of the files that a copy of an automatic backup needs. Blocking.
///
/// # Errors
/// If the directory cannot be read.
pub fn backup_files(disk: &dyn DiskIo) -> io::Result<Vec<String>> {
    let files = [BackupFile::list(disk, ENTRIES)?, BackupFile::list(disk, SNAPSHOT)?].concat();
    Ok(files.into_iter().map(|file| file.name).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_whose_indexes_overflow_is_refused() {
        for (index, end) in [(9, Some(10)), (u64::MAX - 1, None), (u64::MAX, None)] {
            let after = LogCursor { index, ..LogCursor::default() };
            let entries = vec![LoggedEntry { term: 1, data: None }];
            let frame = EntryFrame { cluster_id: Uuid::nil(), after, time_ms: 0, entries };
            let body = message_pack::encode(&frame);
            let header = [body.len() as u32, crc::crc32c(&body)].map(u32::to_le_bytes);

            let bytes = [header.concat(), body].concat();
            assert_eq!(decode_frame(&bytes).map(|(frame, _)| frame.end().index), end);
        }
    }
}

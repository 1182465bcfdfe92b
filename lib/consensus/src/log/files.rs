//! The Raft log's files: names, headers, preallocation and crash-safe renames. The log is a
//! sequence of preallocated files called *segments*.
//!
//! | name | content |
//! | --- | --- |
//! | `log.<sequence>` | a segment; the name has its sequence number |
//! | `spare.<n>` | a preallocated or recycled file that will become a segment |
//! | `preparing` | a file that is still being filled |
//! | `anew` | a rewritten log that is about to replace a corrupt one (see `scan`) |
//! | `damaged.<sequence>` | a segment of the corrupt log, after it was replaced |
//!
//! Invariant: a file has a segment's name only while its header is valid and durable. So a bad
//! header in a segment is corruption, never the result of a crash. A spare's header is not expected
//! to be valid.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use platform::disk::{BlockFile, DiskIo, OpenMode, write_zeros};
use platform::reserve::with_reserve;
use raft::eraftpb::HardState;
use store::{ReplicaIdentity, is_full};
use uuid::Uuid;

use super::record::SegmentId;
use crate::error::LogError;

/// The version of the log's on-disk format.
pub(crate) const LOG_FORMAT: u32 = 1;

/// Bytes in front of the first record. They fill a page, so that no record shares it with the
/// header.
pub(crate) const SEGMENT_HEADER_SIZE: u64 = 4096;

const MAGIC: &[u8; 8] = b"FZRAFLOG";

/// Bytes of the header that are used. The last four are the CRC.
const HEADER_USED: usize = 112;

pub(super) const PREPARING: &str = "preparing";
const SPARE_PREFIX: &str = "spare.";
const SEGMENT_PREFIX: &str = "log.";
const REBUILT: &str = "anew";
const DAMAGED_PREFIX: &str = "damaged.";

/// The header of a log segment file. The numbers on the left are byte offsets. The *salt* is a
/// random value that is XORed into each record's checksum, so that user data cannot imitate a
/// record.
///
/// ```text
///   0  magic "FZRAFLOG"          56  base index, u64 (the last entry before the segment)
///   8  format, u32 = 1           64  base term, u64
///  12  header size, u32 = 4096   72  term, u64      \
///  16  cluster id, 16 bytes      80  vote, u64       > as they were when the segment began
///  32  raft id, u64              88  commit, u64    /
///  40  sequence, u64             96  segment size, u64
///  48  first record number, u64 104  salt, u32
///                               108  crc32c of bytes 0 to 107, u32; then zeros to 4096
/// ```
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct SegmentHeader {
    pub(crate) identity: ReplicaIdentity,
    pub(crate) segment_id: SegmentId,
    pub(crate) first_number: u64,
    pub(crate) base_index: u64,
    pub(crate) base_term: u64,
    pub(crate) hard_state: HardState,
    pub(crate) segment_bytes: u64,
}

impl SegmentHeader {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(SEGMENT_HEADER_SIZE as usize);
        out.extend_from_slice(MAGIC);
        out.extend_from_slice(&LOG_FORMAT.to_le_bytes());
        out.extend_from_slice(&(SEGMENT_HEADER_SIZE as u32).to_le_bytes());
        out.extend_from_slice(self.identity.cluster_id.as_bytes());
        for word in [
            self.identity.raft_id,
            self.segment_id.sequence,
            self.first_number,
            self.base_index,
            self.base_term,
            self.hard_state.term,
            self.hard_state.vote,
            self.hard_state.commit,
            self.segment_bytes,
        ] {
            out.extend_from_slice(&word.to_le_bytes());
        }
        out.extend_from_slice(&self.segment_id.salt.to_le_bytes());

        out.extend_from_slice(&crc::crc32c(&out).to_le_bytes());
        debug_assert_eq!(out.len(), HEADER_USED);
        out.resize(SEGMENT_HEADER_SIZE as usize, 0);
        out
    }

    /// Decodes a header. Checks the format before the CRC, so that a later version's header is
    /// reported as such.
    pub(crate) fn decode(bytes: &[u8]) -> Result<SegmentHeader, SegmentHeaderError> {
        if bytes.len() < SEGMENT_HEADER_SIZE as usize || bytes[..8] != *MAGIC {
            return Err(SegmentHeaderError::Damaged);
        }

        let crc =
            u32::from_le_bytes(bytes[HEADER_USED - 4..HEADER_USED].try_into().expect("four bytes"));
        let intact = crc == crc::crc32c(&bytes[..HEADER_USED - 4]);
        let format = u32::from_le_bytes(bytes[8..12].try_into().expect("four bytes"));
        if format != LOG_FORMAT {
            // Bit flips in a known format must not send the operator looking for another version.
            let mut known = bytes[..HEADER_USED - 4].to_vec();
            known[8..12].copy_from_slice(&LOG_FORMAT.to_le_bytes());
            let is_known = crc == crc::crc32c(&known);
            let is_newer = intact || format > LOG_FORMAT && format < 1 << 16;
            return Err(if is_newer && !is_known {
                SegmentHeaderError::Format(format)
            } else {
                SegmentHeaderError::Damaged
            });
        }
        if !intact {
            return Err(SegmentHeaderError::Damaged);
        }

        let word =
            |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"));
        let hard_state =
            HardState { term: word(72), vote: word(80), commit: word(88), ..HardState::default() };
        Ok(SegmentHeader {
            identity: ReplicaIdentity {
                cluster_id: Uuid::from_slice(&bytes[16..32]).expect("sixteen bytes"),
                raft_id: word(32),
            },
            segment_id: SegmentId {
                sequence: word(40),
                salt: u32::from_le_bytes(bytes[104..108].try_into().expect("four bytes")),
            },
            first_number: word(48),
            base_index: word(56),
            base_term: word(64),
            hard_state,
            segment_bytes: word(96),
        })
    }
}

/// Why a header does not decode.
#[derive(Debug, PartialEq)]
pub(crate) enum SegmentHeaderError {
    Damaged,
    Format(u32),
}

/// The log's files on a disk.
#[derive(Debug, Default)]
pub(crate) struct LogFiles {
    /// Segments by ascending sequence number.
    pub(crate) segments: Vec<(u64, String)>,
    pub(crate) spares: Vec<String>,
}

/// A file that will become a segment. It is kept open, so that a roll needs no new file descriptor.
/// The process may temporarily run out of them, and a failed log write is fatal.
#[derive(Debug)]
pub(crate) struct SpareSegment {
    pub(crate) name: String,
    pub(crate) file: Arc<dyn BlockFile>,
    pub(crate) bytes: u64,
}

pub(crate) fn list(disk: &dyn DiskIo) -> Result<LogFiles, LogError> {
    let mut listing = LogFiles::default();
    for name in disk.list().map_err(io_error("list", disk, ""))? {
        if name.starts_with(SPARE_PREFIX) {
            listing.spares.push(name);
        } else if name.starts_with(SEGMENT_PREFIX) {
            let sequence = sequence_of(&name).ok_or_else(|| LogError::Damaged {
                dir: PathBuf::from(disk.name()),
                what: format!("{name} is not the name of a segment"),
            })?;
            listing.segments.push((sequence, name));
        }
    }

    listing.segments.sort();
    listing.spares.sort();
    Ok(listing)
}

/// Returns whether a file of this name belongs to the log.
pub(crate) fn is_log_file(name: &str) -> bool {
    [PREPARING, REBUILT].contains(&name)
        || name.starts_with(SPARE_PREFIX)
        || name.starts_with(SEGMENT_PREFIX)
}

/// Returns the sequence number of the live segment that has this name, if it is the name of one.
pub(crate) fn sequence_of(name: &str) -> Option<u64> {
    u64::from_str_radix(name.strip_prefix(SEGMENT_PREFIX)?, 16).ok()
}

/// Returns the name that a segment gets as a spare.
pub(crate) fn spare_name(sequence: u64) -> String {
    format!("{SPARE_PREFIX}{sequence:016x}")
}

pub(crate) fn segment_name(sequence: u64) -> String {
    format!("{SEGMENT_PREFIX}{sequence:016x}")
}

pub(crate) fn open_file(disk: &dyn DiskIo, name: &str) -> Result<Arc<dyn BlockFile>, LogError> {
    disk.open(name, OpenMode::Existing).map_err(io_error("open", disk, name))
}

/// Makes a zero-filled spare that is durable under its name.
pub(crate) fn prepare_spare(
    disk: &dyn DiskIo,
    segment_bytes: u64,
) -> Result<SpareSegment, LogError> {
    let outcome = fill_with_zeros(disk, segment_bytes).and_then(|file| {
        let name = unused_spare_name(disk)?;
        disk.rename(PREPARING, &name)?;
        disk.sync_names()?;
        Ok(SpareSegment { name, file, bytes: segment_bytes })
    });

    outcome.map_err(|source| {
        let _ = disk.remove(PREPARING);
        if is_full(&source) {
            return LogError::Full { dir: PathBuf::from(disk.name()) };
        }
        io_error("prepare", disk, PREPARING)(source)
    })
}

/// Recycles a log segment file that is no longer needed, by renaming it to a *spare*, a file that
/// waits to be reused. The rename is durable before this returns. Otherwise a power failure during
/// reuse could leave the old segment name on a file with an overwritten header.
///
/// The spare is named after the segment's sequence number, which is unique. Listing the directory
/// to find a free name would need a file descriptor, and the process may have run out of them.
pub(crate) fn retire_segment(
    disk: &dyn DiskIo,
    name: &str,
    sequence: u64,
    file: Arc<dyn BlockFile>,
    bytes: u64,
) -> Result<SpareSegment, LogError> {
    let spare = spare_name(sequence);
    disk.rename(name, &spare).map_err(io_error("rename", disk, name))?;
    disk.sync_names().map_err(io_error("sync", disk, ""))?;
    Ok(SpareSegment { name: spare, file, bytes })
}

pub(crate) fn remove_segment(disk: &dyn DiskIo, name: &str) -> Result<(), LogError> {
    disk.remove(name).map_err(io_error("remove", disk, name))?;
    disk.sync_names().map_err(io_error("sync", disk, ""))
}

/// Gives a spare whose header is durable its segment name.
pub(crate) fn promote_spare(
    disk: &dyn DiskIo,
    spare: &str,
    sequence: u64,
) -> Result<String, LogError> {
    let name = segment_name(sequence);
    disk.rename(spare, &name).map_err(io_error("rename", disk, spare))?;
    disk.sync_names().map_err(io_error("sync", disk, ""))?;
    Ok(name)
}

/// Writes the only segment of a rewritten log durably, under the name `anew`. It has at least
/// `size` bytes. `fill` gets the actual size and returns the first bytes of the file.
pub(crate) fn prepare_rebuilt(
    disk: &dyn DiskIo,
    size: u64,
    fill: impl FnOnce(u64) -> Vec<u8>,
) -> Result<(), LogError> {
    let length =
        |name: &str| open_file(disk, name)?.length().map_err(io_error("look at", disk, name));

    // There is a spare even when the disk is full. Its old records have other sequence numbers, so
    // they are ignored.
    let mut chosen = None;
    for spare in list(disk)?.spares {
        let found = length(&spare)?;
        if found >= size && found <= u64::from(u32::MAX) {
            chosen = Some((spare, found));
            break;
        }
    }
    let (spare, size) = match chosen {
        Some(chosen) => chosen,
        None => (prepare_spare(disk, size)?.name, size),
    };

    disk.rename(&spare, PREPARING).map_err(io_error("rename", disk, &spare))?;
    let file = open_file(disk, PREPARING)?;
    let bytes = fill(size);
    with_reserve(disk, || file.write_at(0, &[&bytes]))
        .map_err(io_error("write", disk, PREPARING))?;
    file.sync_all().map_err(io_error("sync", disk, PREPARING))?;
    disk.rename(PREPARING, REBUILT).map_err(io_error("rename", disk, PREPARING))?;
    disk.sync_names().map_err(io_error("sync", disk, ""))
}

/// Replaces a damaged log by the new one, if there is one. Returns the names under which the
/// damaged segments are kept. If a crash interrupts it, the next call finishes.
pub(crate) fn adopt_rebuilt(disk: &dyn DiskIo) -> Result<Vec<String>, LogError> {
    if !disk.list().map_err(io_error("list", disk, ""))?.iter().any(|name| name == REBUILT) {
        return Ok(Vec::new());
    }

    let bytes = open_file(disk, REBUILT)?.read_at(0, SEGMENT_HEADER_SIZE as usize);
    let bytes = bytes.map_err(io_error("read", disk, REBUILT))?;
    let sequence = match SegmentHeader::decode(&bytes) {
        Ok(header) => header.segment_id.sequence,
        Err(_) => {
            let what = format!("the header of {REBUILT} is unreadable");
            return Err(LogError::Damaged { dir: PathBuf::from(disk.name()), what });
        }
    };

    let mut kept = Vec::new();
    for (sequence, name) in list(disk)?.segments {
        let aside = format!("{DAMAGED_PREFIX}{sequence:016x}");
        disk.rename(&name, &aside).map_err(io_error("rename", disk, &name))?;
        kept.push(aside);
    }
    disk.sync_names().map_err(io_error("sync", disk, ""))?;

    promote_spare(disk, REBUILT, sequence)?;
    Ok(kept)
}

pub(crate) fn io_error<'a>(
    action: &'static str,
    disk: &'a dyn DiskIo,
    name: &'a str,
) -> impl FnOnce(io::Error) -> LogError + use<'a> {
    move |source| LogError::Io { action, path: PathBuf::from(disk.name()).join(name), source }
}

/// Number of zero bytes per sync while a spare is made. A slow disk needs a quarter of a second.
const ZERO_SYNC_BYTES: usize = 4 << 20;

/// Writes real zeros instead of only allocating. A write to an allocated but unwritten block
/// changes the file's extent map, so every fdatasync would also commit the file system's journal.
fn fill_with_zeros(disk: &dyn DiskIo, size: u64) -> io::Result<Arc<dyn BlockFile>> {
    let file = disk.open(PREPARING, OpenMode::Fresh)?;
    file.allocate(0, size)?;

    // Appends and blocks on the same disk wait for a sync, so each one is kept short.
    for offset in (0..size).step_by(ZERO_SYNC_BYTES) {
        if offset > 0 {
            file.sync_data()?;
        }
        write_zeros(&*file, offset, (size - offset).min(ZERO_SYNC_BYTES as u64))?;
    }
    file.sync_all()?;
    Ok(file)
}

fn unused_spare_name(disk: &dyn DiskIo) -> io::Result<String> {
    let names = disk.list()?;
    let unused = (0u64..)
        .map(|number| format!("{SPARE_PREFIX}{number:04}"))
        .find(|name| !names.contains(name));
    Ok(unused.expect("a directory has fewer than 2^64 files"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> SegmentHeader {
        SegmentHeader {
            identity: ReplicaIdentity {
                cluster_id: Uuid::from_u128(0x0102_0304_0506_0708),
                raft_id: 1,
            },
            segment_id: SegmentId { sequence: 3, salt: 0xfeed_f00d },
            first_number: 77,
            base_index: 50,
            base_term: 2,
            hard_state: HardState { term: 2, vote: 1, commit: 49, ..HardState::default() },
            segment_bytes: 65536,
        }
    }

    #[test]
    fn a_header_has_the_documented_bytes() {
        let bytes = header().encode();
        let text: String = bytes[..HEADER_USED].iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(
            text,
            "465a5241464c4f47010000000010000000000000000000000102030405060708010000000000000003000000000000004d000000000000003200000000000000020000000000000002000000000000000100000000000000310000000000000000000100000000000df0edfea645174e"
        );
        assert!(bytes[HEADER_USED..].iter().all(|byte| *byte == 0));
        assert_eq!(SegmentHeader::decode(&bytes), Ok(header()));
    }

    #[test]
    fn a_damaged_or_newer_header_is_refused() {
        for at in 0..HEADER_USED {
            let mut bytes = header().encode();
            bytes[at] ^= 0x40;
            assert!(SegmentHeader::decode(&bytes).is_err(), "byte {at}");
        }

        let mut newer = header().encode();
        newer[8] = 2;
        assert_eq!(
            SegmentHeader::decode(&newer),
            Err(SegmentHeaderError::Damaged),
            "only the format was flipped"
        );
        newer[13] = 0;
        assert_eq!(SegmentHeader::decode(&newer), Err(SegmentHeaderError::Format(2)));
        assert_eq!(SegmentHeader::decode(&[]), Err(SegmentHeaderError::Damaged));
    }
}

//! The file with a sole voter's copy of its state: a snapshot, with checksums over all bytes.
//!
//! ```text
//!  "FZSTCOPY" | version u32 | manifest length u32 | head length u32 | manifest
//!             | the snapshot's head | crc32c of all before it u32
//!  the snapshot's rows and end | XXH3-64 of these u64
//! ```
//!
//! The manifest is a MessagePack array: program, time in ms. The rows are checked against the state
//! hash while they are written. So a file that fits its checksums has the right rows.
//!
//! Not here: when a copy is made and used (see `protection`).

use std::io;
use std::sync::Arc;

use platform::disk::{BlockFile, DiskIo, OpenMode, is_process_error};
use serde::{Deserialize, Serialize};
use wire::message_pack;
use xxhash_rust::xxh3::Xxh3;

use super::snapshot::{SNAPSHOT_HEAD_BYTES_MAX, SnapshotHead, SnapshotSource};
use crate::error::SnapshotError;
use crate::notes::remove_if_present;
use crate::protection::{COPY_NEW, CopyInfo};
use crate::replica::io_error;

/// The version of the file.
const COPY_FORMAT: u32 = 1;

const MAGIC: &[u8; 8] = b"FZSTCOPY";

/// Bytes of the magic, the version and the two lengths.
const PREFIX_SIZE: usize = 20;

/// Bytes of the hash at the end.
const HASH_SIZE: u64 = 8;

/// Bytes that are read at once.
const READ_BYTES: u64 = 1 << 20;

/// Bytes after which a copy that is being written is synced. With more unwritten bytes, a sync of
/// the log could have to wait for them.
const SYNC_BYTES: u64 = 2 << 20;

/// The manifest as stored. Append fields with `#[serde(default)]`, never reorder.
#[derive(Serialize, Deserialize)]
struct Manifest {
    program: String,
    taken_ms: u64,
}

/// Writes a new copy beside the last one. Blocking.
pub(crate) struct CopyWriter {
    disk: Arc<dyn DiskIo>,
    file: Arc<dyn BlockFile>,
    pub(crate) source: SnapshotSource,
    hash: Xxh3,
    length: u64,
}

impl CopyWriter {
    /// Begins to write the rows of `source`.
    pub(crate) fn begin(
        disk: &Arc<dyn DiskIo>,
        program: &str,
        source: SnapshotSource,
    ) -> Result<Self, SnapshotError> {
        let manifest = Manifest { program: program.to_owned(), taken_ms: wire::clock::now_ms() };
        let preface = encode_preface(&manifest, &source.head().encode());

        let opened = remove_if_present(&**disk, COPY_NEW)
            .and_then(|()| disk.open(COPY_NEW, OpenMode::Fresh))
            .and_then(|file| file.write_at(0, &[&preface]).map(|()| file));
        let file = opened.map_err(io_error("make", &**disk, COPY_NEW))?;
        let (disk, length) = (Arc::clone(disk), preface.len() as u64);
        Ok(CopyWriter { disk, file, source, hash: Xxh3::new(), length })
    }

    /// Writes the next piece and returns its bytes. Returns `None` when the file is complete and
    /// durable.
    pub(crate) fn write_piece(&mut self) -> Result<Option<u64>, SnapshotError> {
        let failed = io_error("write", &*self.disk, COPY_NEW);
        let Some(piece) = self.source.next_records()? else {
            let written = self.file.write_at(self.length, &[&self.hash.digest().to_le_bytes()]);
            written.and_then(|()| self.file.sync_all()).map_err(failed)?;
            // The copy must not take the place of the state in the page cache.
            let _ = self.file.drop_cached(u64::MAX);
            return Ok(None);
        };

        let end = self.length + piece.len() as u64;
        let mut written = self.file.write_at(self.length, &[&piece]);
        if end / SYNC_BYTES > self.length / SYNC_BYTES {
            written = written.and_then(|()| self.file.sync_data());
            let _ = self.file.drop_cached(u64::MAX);
        }
        written.map_err(failed)?;

        self.hash.update(&piece);
        self.length = end;
        Ok(Some(piece.len() as u64))
    }
}

/// Reads a copy past the page cache, and checks it. Blocking.
pub(crate) struct CopyReader {
    disk: Arc<dyn DiskIo>,
    name: &'static str,
    file: Arc<dyn BlockFile>,
    pub(crate) info: CopyInfo,
    pub(crate) head: SnapshotHead,
    hash: Xxh3,
    position: u64,
    /// Where the snapshot's stream ends.
    end: u64,
}

impl CopyReader {
    /// Opens the file and reads what precedes the rows.
    ///
    /// # Errors
    /// [`SnapshotError::Damaged`] if the file is missing, unreadable or of another format.
    pub(crate) fn open(disk: &Arc<dyn DiskIo>, name: &'static str) -> Result<Self, SnapshotError> {
        let failed = |error| unreadable(&**disk, name, error);
        let damaged = || SnapshotError::Damaged(format!("the beginning of {name} is unreadable"));
        let file = disk.open(name, OpenMode::Existing).map_err(failed)?;
        let length = file.length().map_err(failed)?;

        let prefix = file.read_uncached(0, PREFIX_SIZE).map_err(failed)?;
        let words = prefix.strip_prefix(MAGIC).ok_or_else(damaged)?.as_chunks::<4>().0;
        let [format, manifest_size, head_size] = *words else { return Err(damaged()) };
        let sizes = [manifest_size, head_size].map(|size| u32::from_le_bytes(size) as usize);
        if format != COPY_FORMAT.to_le_bytes()
            || sizes.iter().any(|size| *size > SNAPSHOT_HEAD_BYTES_MAX)
        {
            return Err(damaged());
        }

        let size = PREFIX_SIZE + sizes[0] + sizes[1];
        let preface = file.read_uncached(0, size + 4).map_err(failed)?;
        let (checked, crc) = preface.split_at_checked(size).ok_or_else(damaged)?;
        if crc_fast::crc32_iscsi(checked).to_le_bytes() != crc {
            return Err(damaged());
        }
        let (manifest, head) = checked[PREFIX_SIZE..].split_at(sizes[0]);
        let Manifest { program, taken_ms } =
            message_pack::decode(manifest).map_err(|_| damaged())?;
        let head = SnapshotHead::decode(head).map_err(|_| damaged())?;

        Ok(CopyReader {
            disk: Arc::clone(disk),
            name,
            file,
            info: CopyInfo { index: head.applied_index, taken_ms, program },
            head,
            hash: Xxh3::new(),
            position: preface.len() as u64,
            end: length.saturating_sub(HASH_SIZE),
        })
    }

    /// Returns the next piece of the snapshot's stream. Returns `None` after the last one, if all
    /// pieces were right.
    pub(crate) fn read_piece(&mut self) -> Result<Option<Vec<u8>>, SnapshotError> {
        let left = self.end.saturating_sub(self.position);
        let size = if left == 0 { HASH_SIZE } else { left.min(READ_BYTES) };
        let piece = self.file.read_uncached(self.position, size as usize);
        let piece = piece.map_err(|error| unreadable(&*self.disk, self.name, error))?;

        if left > 0 {
            self.hash.update(&piece);
            self.position += size;
            return Ok(Some(piece));
        }
        if piece != self.hash.digest().to_le_bytes() {
            return Err(SnapshotError::Damaged(format!("{} does not fit its checksum", self.name)));
        }
        Ok(None)
    }
}

fn encode_preface(manifest: &Manifest, head: &[u8]) -> Vec<u8> {
    let manifest = message_pack::encode(manifest);
    let mut out = MAGIC.to_vec();
    for word in [COPY_FORMAT, manifest.len() as u32, head.len() as u32] {
        out.extend_from_slice(&word.to_le_bytes());
    }
    out.extend_from_slice(&manifest);
    out.extend_from_slice(head);
    out.extend_from_slice(&crc_fast::crc32_iscsi(&out).to_le_bytes());
    out
}

/// Counts an error of a read as damage, unless it says nothing about the file.
fn unreadable(disk: &dyn DiskIo, name: &str, error: io::Error) -> SnapshotError {
    if is_process_error(&error) || error.kind() == io::ErrorKind::PermissionDenied {
        return io_error("read", disk, name)(error).into();
    }
    SnapshotError::Damaged(format!("{name} cannot be read: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The released format: a change here needs a new version.
    #[test]
    fn the_preface_has_the_documented_bytes() {
        let preface =
            encode_preface(&Manifest { program: "1.0".to_owned(), taken_ms: 300 }, b"head");
        let (checked, crc) = preface.split_last_chunk::<4>().unwrap();
        assert_eq!(checked, b"FZSTCOPY\x01\0\0\0\x08\0\0\0\x04\0\0\0\x92\xa31.0\xcd\x01\x2chead");
        assert_eq!(*crc, crc_fast::crc32_iscsi(checked).to_le_bytes());
    }
}

//! Finds the blocks that a disk holds after a crash, by reading container files where the index
//! does not know them.
//!
//! In an open container, every page outside known extents is examined. A valid header tells where
//! its trailer is. If trailer, chunk list, digest and *all* chunks are valid too, the block is
//! indexed, because it may have been acknowledged. Anything else that is not zero is *quarantined*:
//! torn, damaged, or of an unfinished write. It is counted and kept, since only OM knows whether
//! those bytes were promised to a client. A quarantined extent with a readable header is known by
//! its id, and removed when OM deletes that id.
//!
//! A page that cannot be read is quarantined too. Many of them in one file mean that the disk is
//! failing.
//!
//! The same function rebuilds an index from files alone.
//!
//! Invariants:
//! * A block is accepted only if every byte is right.
//! * No quarantined extent overlaps a block that is found.
//! * Nothing is punched or overwritten here.
//!
//! Not here: sealing open containers and resuming deletions (`open`).

use std::collections::BTreeMap;
use std::io;

use platform::disk::{BlockFile, is_process_error};
use wire::ids::LocalId;
use wire::limits::CHUNK_BYTES;
use wire::storage::chunk::{BlockDigest, chunk_count, chunk_crc};

use crate::format::extent::{
    ContainerHeader, Extent, ExtentHeader, ExtentTrailer, PAGE_BYTES, decode_crcs,
};
use crate::format::layout::ContainerLayout;

/// Number of bytes examined per read.
pub(crate) const WINDOW_BYTES: usize = 1 << 20;

/// A page to compare with. That is much faster than testing each byte, and unfinished writes can
/// leave long holes.
static ZERO_PAGE: [u8; PAGE_BYTES as usize] = [0; PAGE_BYTES as usize];

/// Maximum number of unreadable pages in one file. With more, the disk is given up.
const UNREADABLE_PAGES_MAX: u64 = 256;

/// The result of scanning a container file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerScan {
    /// Whole blocks by id.
    pub found: BTreeMap<LocalId, Extent>,
    /// Number of pages that are neither zero nor part of a whole block.
    pub quarantined_pages: u64,
    /// The extents among them whose header can be read. Length and digest are 0 unless the trailer
    /// can be read too.
    pub quarantined: Vec<(LocalId, Extent)>,
    /// Number of pages or extents that the disk could not read.
    pub unreadable: u64,
    /// Offset at which the last page that is not zero ends, and at least the end of the known and
    /// the quarantined extents. A quarantined extent is punched whole, so nothing else may be
    /// written into it.
    pub end: u64,
}

/// Scans `file` from `from` to its end, skipping the `known` extents (offset and size, ascending).
pub fn scan(
    file: &dyn BlockFile,
    header: &ContainerHeader,
    layout: &dyn ContainerLayout,
    from: u64,
    known: &[(u64, u64)],
) -> io::Result<ContainerScan> {
    let file_end = file.length()?;
    let mut scan = ContainerScan::default();
    let mut known = known.iter().copied().peekable();
    let mut offset = from.max(layout.first_extent()).next_multiple_of(PAGE_BYTES);
    scan.end = offset;
    let mut quarantine_end = 0;
    let mut window = ScanWindow { start: 0, bytes: Vec::new() };

    while offset < file_end {
        // Skip known extents that begin here or before.
        while let Some((start, size)) = known.next_if(|(start, _)| *start <= offset) {
            offset = offset.max(start + size);
            scan.end = scan.end.max(offset);
        }
        let gap_end = known.peek().map_or(file_end, |(start, _)| (*start).min(file_end));
        if offset >= gap_end {
            if offset >= file_end {
                break;
            }
            continue;
        }

        let page = match window.page(file, offset) {
            Ok(page) => page,
            Err(error) => {
                scan.note_unreadable(error)?;
                scan.quarantined_pages += 1;
                offset += PAGE_BYTES;
                scan.end = scan.end.max(offset);
                continue;
            }
        };
        if ZERO_PAGE.starts_with(page) {
            offset += PAGE_BYTES;
            continue;
        }

        let candidate = layout.decode_header(page, offset, &header.salt).filter(|extent| {
            belongs_to(extent, header) && offset + layout.extent_bytes(extent.reserved) <= gap_end
        });
        let Some(extent) = candidate else {
            scan.quarantined_pages += 1;
            offset += PAGE_BYTES;
            scan.end = scan.end.max(offset);
            continue;
        };

        // A repair can follow a torn write that reached beyond the file's end. Nothing but pages
        // is left of that write, because its extent must never be punched.
        if offset < std::mem::take(&mut quarantine_end) {
            scan.quarantined.pop();
        }

        let size = layout.extent_bytes(extent.reserved);
        let whole = read_whole(file, header, layout, &extent, offset).or_else(|error| {
            scan.note_unreadable(error)?;
            io::Result::Ok(None)
        })?;
        let local = extent.block.local;
        match whole {
            // Of two whole extents with the same id the later one counts: the writer had given up
            // the earlier one.
            Some(found) => {
                offset += size;
                if let Some(earlier) = scan.found.insert(local, found) {
                    scan.quarantined_pages += earlier.size / PAGE_BYTES;
                    scan.quarantined.push((local, earlier));
                }
            }
            None => {
                // With length and digest, a repair can still use the chunks that are intact.
                let trailer = read_trailer(file, header, layout, &extent, offset).ok().flatten();
                let (length, digest) =
                    trailer.map_or((0, BlockDigest(0)), |trailer| (trailer.length, trailer.digest));
                scan.quarantined.push((local, Extent { offset, size, length, digest }));
                scan.quarantined_pages += 1;
                quarantine_end = offset + size;
                offset += PAGE_BYTES;
            }
        }
        scan.end = scan.end.max(offset).max(quarantine_end);
    }
    Ok(scan)
}

impl ContainerScan {
    fn note_unreadable(&mut self, error: io::Error) -> io::Result<()> {
        self.unreadable += 1;
        if self.unreadable > UNREADABLE_PAGES_MAX || is_process_error(&error) {
            Err(error)
        } else {
            Ok(())
        }
    }
}

fn belongs_to(extent: &ExtentHeader, header: &ContainerHeader) -> bool {
    extent.block.container == header.container && extent.generation == header.generation
}

/// Returns the trailer of the extent that begins with `head`, if it is intact.
fn read_trailer(
    file: &dyn BlockFile,
    header: &ContainerHeader,
    layout: &dyn ContainerLayout,
    head: &ExtentHeader,
    offset: u64,
) -> io::Result<Option<ExtentTrailer>> {
    let end = offset + layout.extent_bytes(head.reserved);
    let bytes = file.read_at(end - layout.trailer_bytes() as u64, layout.trailer_bytes())?;
    Ok(layout.decode_trailer(&bytes, offset, &header.salt).filter(|trailer| trailer.fits(head)))
}

/// Returns the extent that begins with `head` if every byte of it is right.
pub fn read_whole(
    file: &dyn BlockFile,
    header: &ContainerHeader,
    layout: &dyn ContainerLayout,
    head: &ExtentHeader,
    offset: u64,
) -> io::Result<Option<Extent>> {
    let size = layout.extent_bytes(head.reserved);
    let trailer_at = offset + size - layout.trailer_bytes() as u64;
    let Some(trailer) = read_trailer(file, header, layout, head, offset)? else { return Ok(None) };

    let crcs_bytes = 4 * chunk_count(trailer.length) as usize;
    let crcs = decode_crcs(&file.read_at(trailer_at - crcs_bytes as u64, crcs_bytes)?);
    if BlockDigest::new(head.block, trailer.length, &crcs) != trailer.digest {
        return Ok(None);
    }

    let data = offset + layout.data_offset();
    for (number, crc) in crcs.iter().enumerate() {
        let at = number as u64 * CHUNK_BYTES as u64;
        let length = (trailer.length - at).min(CHUNK_BYTES as u64) as usize;
        let chunk = file.read_at(data + at, length)?;
        if chunk.len() != length || chunk_crc(&chunk) != *crc {
            return Ok(None);
        }
    }
    Ok(Some(Extent { offset, size, length: trailer.length, digest: trailer.digest }))
}

/// A part of the file in memory, for reading consecutive pages.
struct ScanWindow {
    start: u64,
    bytes: Vec<u8>,
}

impl ScanWindow {
    fn page(&mut self, file: &dyn BlockFile, offset: u64) -> io::Result<&[u8]> {
        let is_inside = offset >= self.start && offset < self.start + self.bytes.len() as u64;
        if !is_inside {
            self.bytes = match file.read_at(offset, WINDOW_BYTES) {
                Ok(bytes) => bytes,
                // Read just this page, so that one bad sector does not affect its neighbours.
                Err(_) => file.read_at(offset, PAGE_BYTES as usize)?,
            };
            self.start = offset;
        }
        let at = (offset - self.start) as usize;
        let end = (at + PAGE_BYTES as usize).min(self.bytes.len());
        Ok(self.bytes.get(at..end).unwrap_or(&[]))
    }
}

//! The header and the pages of a redb file, as `platform::database::pages` checks them.
//!
//! The sections of an input are damage, the header, and three pages. Every pointer is set to the
//! next page and its checksum. So page numbers are not fuzzed: the reader trusts those under a
//! right checksum, and allocates memory by them.

use anyhow::{Context, Result, ensure};
use platform::database::pages::{Commit, PageChecks, ReadFrom};
use xxhash_rust::xxh3::xxh3_128;

use crate::input::{SEPARATOR, damage, disk, file, put, resized, split, u32_at};

pub(crate) const PAGE_BYTES: usize = 4096;
/// Maximum used part of a page in bytes. It limits the number of paths through the three pages.
const USED_BYTES_MAX: usize = 400;
const LEAF: u8 = 1;
const BRANCH: u8 = 2;
/// Offsets of the two commit slots in the header, and of the checksum in a slot.
const SLOTS_AT: [usize; 2] = [64, 192];
const SLOT_SUM_AT: usize = 112;

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let leaf = |value: &[u8]| leaf_of(&[(&b"k"[..], value.to_vec())]);
    // A table that has a root, and keys and values of any length.
    let mut table = [0; 52];
    table[9] = 1;
    // Two children, and one key that ends at byte 61.
    let branch = [&resized(&[BRANCH, 0, 1, 0], 56)[..], &61_u32.to_le_bytes(), b"k"].concat();

    vec![[vec![13, 0x30, 0], empty_header(), leaf(&table), branch, leaf(b"value")].join(SEPARATOR)]
}

pub(crate) fn run(input: &[u8]) -> Result<()> {
    let [edits, header, pages @ ..] = split::<5>(input);
    let mut bytes = resized(&resized(header, PAGE_BYTES), (1 + pages.len()) * PAGE_BYTES);

    // From the bottom up, because each page holds the checksum of the one below.
    let mut sum = 0;
    for (number, page) in pages.iter().enumerate().rev() {
        ensure!(page.len() <= USED_BYTES_MAX, "a page is too long");
        let mut page = page.to_vec();
        let is_catalog = pages[..number].iter().all(|above| above.first() == Some(&BRANCH));
        link(&mut page, is_catalog, number as u64 + 1, sum).context("a pointer has no room")?;
        sum = xxh3_128(&page);
        put(&mut bytes, (1 + number) * PAGE_BYTES, &page);
    }
    link_header(&mut bytes, sum);
    damage(&mut bytes, edits);

    let file = file(&*disk(), "state", &bytes);
    let checks = PageChecks::with_checked_rows(vec!["table"], |_, _, value| value == b"value");
    Commit::newest(&file, ReadFrom::Medium)?.check()?;
    for (number, page) in bytes.chunks_mut(PAGE_BYTES).enumerate() {
        checks.read(&*file, (number * PAGE_BYTES) as u64, page)?;
    }
    Ok(())
}

/// Returns the header of a closed file with the usual geometry, whose first slot has a catalog.
pub(crate) fn empty_header() -> Vec<u8> {
    let mut header = resized(b"redb\x1a\x0a\xa9\x0d\x0a\x04", 320);
    put(&mut header, 12, &[4096, 0, 1 << 20].map(u32::to_le_bytes).concat());
    header[SLOTS_AT[0] + 1] = 1;
    header
}

/// Returns the used part of a leaf whose keys and values may have any length.
pub(crate) fn leaf_of(rows: &[(&[u8], Vec<u8>)]) -> Vec<u8> {
    let mut page = resized(&[LEAF], 4 + 8 * rows.len());
    put(&mut page, 2, &(rows.len() as u16).to_le_bytes());
    let fields = rows.iter().map(|row| row.0).chain(rows.iter().map(|row| &row.1[..]));
    for (number, field) in fields.enumerate() {
        page.extend_from_slice(field);
        let end = page.len() as u32;
        put(&mut page, 4 + 4 * number, &end.to_le_bytes());
    }
    page
}

/// Sets the catalogs in a header to the first page, which has this checksum.
pub(crate) fn link_header(bytes: &mut [u8], sum: u128) {
    for at in SLOTS_AT {
        let slot = &mut bytes[at..];
        for root_at in [8, 40] {
            put(slot, root_at, &pointer(0, sum));
        }
        let slot_sum = xxh3_128(&slot[..SLOT_SUM_AT]);
        put(slot, SLOT_SUM_AT, &slot_sum.to_le_bytes());
    }
}

/// Sets the children of a branch, or the tables of a catalog's leaf, to one page.
fn link(page: &mut [u8], is_catalog: bool, child: u64, sum: u128) -> Option<()> {
    let count = (u32_at(page, 0)? >> 16) as usize;
    if page[0] == BRANCH {
        let children = count + 1;
        let links =
            [sum.to_le_bytes().repeat(children), child.to_le_bytes().repeat(children)].concat();
        page.get_mut(8..8 + links.len())?.copy_from_slice(&links);
    } else if is_catalog {
        // A value begins where the last key or the value before it ends. Pointers must overwrite
        // neither these offsets nor one another.
        let mut free_from = 4 + 8 * count;
        for n in 0..count {
            let at = u32_at(page, 4 * (count + n))? as usize + 10;
            let place = page.get_mut(at..at + 24).filter(|_| at >= free_from)?;
            place.copy_from_slice(&pointer(child, sum));
            free_from = at + 24;
        }
    }
    Some(())
}

pub(crate) fn pointer(page: u64, sum: u128) -> Vec<u8> {
    [&page.to_le_bytes()[..], &sum.to_le_bytes()].concat()
}

//! Checks all pages of a redb file on the medium, in short steps, while the file is in use.
//!
//! The scrub needs no transaction, so it keeps no page from being reused. Each step begins at the
//! header, which names the newest durable commit, and descends to the table and key at which the
//! last step ended. redb does not overwrite a page of that commit before the header names another
//! one. So a wrong page is damage if the header is still the same. Otherwise the step is repeated.
//!
//! [`read_table`] descends in the same way to the rows of one table.
//!
//! Not here: what happens about damage (`consensus`).

use std::io;
use std::ops::ControlFlow;

use xxhash_rust::xxh3::xxh3_128;

use super::{
    BRANCH, BYTE_TABLE, HEADER_BYTES, MAGIC, PAGE_BYTES, PageRef, checked_part, children, count_of,
    damaged, roots, rows_of, table_root, u32_at,
};
use crate::disk::BlockFile;

/// The position of a scrub. The default is the beginning of the file.
#[derive(Debug, Clone, Default)]
pub struct PageScrub {
    /// The table that is being checked. `None` until redb's own tables are checked.
    table: Option<Vec<u8>>,
    /// The pages with the keys up to this one are checked.
    key: Option<Vec<u8>>,
    bytes: u64,
    is_done: bool,
}

/// One step of a scrub.
struct ScrubStep<'f> {
    file: &'f dyn BlockFile,
    position: PageScrub,
    /// The step ends when the position has reached this number of bytes.
    bytes_end: u64,
}

impl PageScrub {
    /// Returns whether all pages are checked.
    pub fn is_done(&self) -> bool {
        self.is_done
    }

    /// Checks about `bytes` of the next pages. Returns how many bytes it has checked.
    ///
    /// # Errors
    /// If the file cannot be read. The error carries a [`DamagedPage`](super::DamagedPage) if a
    /// page is not what was written there.
    pub fn step(&mut self, file: &dyn BlockFile, bytes: u64) -> io::Result<u64> {
        let header = file.read_uncached(0, HEADER_BYTES)?;
        let mut step = ScrubStep { file, position: self.clone(), bytes_end: self.bytes + bytes };
        if let Err(error) = step.check_commit(&header) {
            let is_same_commit = file.read_uncached(0, HEADER_BYTES)? == header;
            return if is_same_commit { Err(error) } else { Ok(0) };
        }

        let checked = step.position.bytes - self.bytes;
        *self = step.position;
        Ok(checked)
    }
}

/// Returns the keys and values of a small table as of the newest durable commit. It only reads, while
/// redb writes to every file that it opens.
///
/// # Errors
/// As [`PageScrub::step`].
pub fn read_table(file: &dyn BlockFile, name: &str) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut step = ScrubStep { file, position: PageScrub::default(), bytes_end: 0 };
    let mut rows = Vec::new();
    for catalog in catalogs(&file.read_uncached(0, HEADER_BYTES)?)? {
        if !catalog.tree.is_internal {
            for (_, root) in step.tables(catalog)?.iter().filter(|it| it.0 == name.as_bytes()) {
                rows = step.rows(*root)?;
            }
        }
    }
    Ok(rows)
}

fn catalogs(header: &[u8]) -> io::Result<Vec<PageRef>> {
    roots(header).filter(|_| header.starts_with(MAGIC)).ok_or_else(|| damaged(0))
}

impl ScrubStep<'_> {
    fn check_commit(&mut self, header: &[u8]) -> io::Result<()> {
        let mut tables = Vec::new();
        for catalog in catalogs(header)? {
            if !catalog.tree.is_internal {
                tables = self.tables(catalog)?;
            } else if self.position.table.is_none() {
                // redb's own tables are small, so the first step checks all of them.
                let _ = self.check_tree(catalog)?;
            }
        }

        for (name, root) in tables {
            let table = Some(name);
            if table < self.position.table {
                continue;
            }
            if table > self.position.table {
                (self.position.table, self.position.key) = (table, None);
            }
            if self.check_tree(root)?.is_break() {
                return Ok(());
            }
        }
        self.position.is_done = true;
        Ok(())
    }

    /// Returns the names and roots of the tables in a catalog that have rows, ordered by name.
    fn tables(&mut self, catalog: PageRef) -> io::Result<Vec<(Vec<u8>, PageRef)>> {
        let mut tables = Vec::new();
        for (name, row) in self.rows(catalog)? {
            let root = table_root(&row, false).ok_or_else(|| damaged(catalog.page * PAGE_BYTES))?;
            tables.extend(root.map(|root| (name, root)));
        }
        Ok(tables)
    }

    /// Returns all keys and values below a page, ordered by key.
    fn rows(&mut self, at: PageRef) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let page = self.read(at)?;
        let malformed = || damaged(at.page * PAGE_BYTES);
        if page[0] != BRANCH {
            let rows = rows_of(&page, BYTE_TABLE).ok_or_else(malformed)?;
            return Ok(rows.iter().map(|(key, value)| (key.to_vec(), value.to_vec())).collect());
        }

        let mut rows = Vec::new();
        for child in children(&page, at.tree).ok_or_else(malformed)? {
            rows.extend(self.rows(child)?);
        }
        Ok(rows)
    }

    /// Checks a page and the unchecked pages below it. Breaks when the step has read enough.
    fn check_tree(&mut self, at: PageRef) -> io::Result<ControlFlow<()>> {
        let page = self.read(at)?;
        let below = children(&page, at.tree).ok_or_else(|| damaged(at.page * PAGE_BYTES))?;

        for (number, child) in below.into_iter().enumerate() {
            // Only keys that are ordered by their bytes can serve as a position.
            let last_key = branch_key(&page, number).filter(|_| at.tree == BYTE_TABLE);
            if last_key.is_some() && last_key <= self.position.key.as_deref() {
                continue;
            }
            if self.check_tree(child)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }

            if let Some(last_key) = last_key {
                self.position.key = Some(last_key.to_vec());
                if self.position.bytes >= self.bytes_end {
                    return Ok(ControlFlow::Break(()));
                }
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Returns the part of a page that its checksum covers, if it fits that checksum.
    fn read(&mut self, at: PageRef) -> io::Result<Vec<u8>> {
        let offset = at.page * PAGE_BYTES;
        let page = self.file.read_uncached(offset, at.length as usize)?;
        self.position.bytes += at.length;

        let part = checked_part(&page, at.tree).filter(|part| xxh3_128(part) as u64 == at.sum);
        part.map(<[u8]>::to_vec).ok_or_else(|| damaged(offset))
    }
}

/// Returns the highest key that a child of a branch can have. The last child has no such bound.
fn branch_key(page: &[u8], child: usize) -> Option<&[u8]> {
    let count = count_of(page).filter(|count| page[0] == BRANCH && child < *count)?;
    let ends_at = 8 + 24 * (count + 1);
    let end_of = |number: usize| Some(u32_at(page, ends_at + 4 * number)? as usize);
    let begin = if child == 0 { ends_at + 4 * count } else { end_of(child - 1)? };
    page.get(begin..end_of(child)?)
}

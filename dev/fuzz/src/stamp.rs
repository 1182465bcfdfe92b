//! The file with a disk's stamp (docs/formats/recovery.md).
//!
//! The sections of an input are damage and the two pages. Their checksums are filled in.
//!
//! Property: a stamp survives a round trip.

use anyhow::{Context, Result};
use node::disks::newest_stamp_page;
use wire::cluster::recovery::{GroupStamp, Stamp};
use wire::message_pack::encode;

use crate::input::{SEPARATOR, damage, resized, split};

/// Size of a page without its checksum, in bytes.
const BODY_BYTES: usize = 4092;

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let groups = ["om", "om1", "scm"].map(|name| (name.to_owned(), GroupStamp::default()));
    let stamp = Stamp { groups: groups.into(), ..Stamp::default() };
    vec![[vec![0, 0x10, 0], encode(&(2, &stamp)), encode(&(3, &stamp))].join(SEPARATOR)]
}

pub(crate) fn run(input: &[u8]) -> Result<()> {
    let [edits, first, second] = split(input);
    let mut bytes = [page(first), page(second)].concat();
    damage(&mut bytes, edits);

    let newest = newest_stamp_page(&bytes).context("no page is intact")?;
    let written = encode(&newest);
    if written.len() <= BODY_BYTES {
        assert_eq!(newest_stamp_page(&page(&written)), Some(newest));
    }
    Ok(())
}

fn page(body: &[u8]) -> Vec<u8> {
    let body = resized(body, BODY_BYTES);
    [crc::crc32c(&body).to_le_bytes().to_vec(), body].concat()
}

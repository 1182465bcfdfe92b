//! Container files (docs/formats/container.md), as the recovery of a datanode reads them.
//!
//! The sections of an input are damage, the container's header, its seal, and extents of one page.
//! An extent is its header, its trailer and its data. All checksums are filled in.
//!
//! Properties: a recovered block lies inside the file and its data is undamaged; a scan that knows
//! the recovered blocks does not find them again; the header survives a round trip.

use anyhow::{Context, Result, ensure};
use datanode::format::extent::{
    ContainerHeader, ExtentHeader, ExtentTrailer, HEADER_BYTES, PAGE_BYTES, Salt, TRAILER_BYTES,
    decode_seal, encode_seal,
};
use datanode::format::layout::{LAYOUT_CURRENT, layout};
use datanode::format::recovery::scan;
use uuid::Uuid;
use wire::ids::{BlockId, ClusterId, ContainerId, Generation, LocalId};
use wire::storage::block::Replication;
use wire::storage::chunk::{BlockDigest, chunk_crc};

use crate::input::{SEPARATOR, damage, disk, file, put, resized, sections, split};

const PAGE: usize = PAGE_BYTES as usize;
/// Offsets of the checksums in a container's header, in a seal, and in both ends of an extent.
const HEADER_CRC_AT: usize = 80;
const SEAL_CRC_AT: usize = 40;
const EXTENT_CRC_AT: usize = 56;

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let (container, generation, salt) = (ContainerId(1), Generation(1), Salt([7; 16]));
    let header = ContainerHeader {
        layout: LAYOUT_CURRENT,
        container,
        generation,
        replication: Replication::Three,
        shard: None,
        is_copy: false,
        cluster: ClusterId(Uuid::nil()),
        salt,
    };
    let extent = |local, reserved| {
        let block = BlockId { container, local: LocalId(local) };
        let header =
            ExtentHeader { block, generation, nonce: 9, reserved, is_exact: reserved == 5 };
        let trailer =
            ExtentTrailer { block, generation, nonce: 9, length: 5, digest: BlockDigest(0) };
        [&header.encode(0, &salt)[..], &trailer.encode(0, &salt), b"hello"].concat()
    };

    let sections = [
        vec![0x40, 0x20, 0],
        resized(&header.encode(), HEADER_CRC_AT),
        resized(&encode_seal(&header, 4 * PAGE_BYTES, 0), SEAL_CRC_AT),
        extent(1, 5),
        extent(2, 100),
    ];
    vec![sections.join(SEPARATOR)]
}

pub(crate) fn run(input: &[u8]) -> Result<()> {
    let [edits, header, seal] = split(input);
    let mut intact = [resized(header, PAGE), resized(seal, PAGE)].concat();
    fill_crc(&mut intact, HEADER_CRC_AT, &[]);
    let header = ContainerHeader::decode(&intact).context("the header is invalid")?;
    assert_eq!(ContainerHeader::decode(&header.encode()), Some(header));

    fill_crc(&mut intact[PAGE..], SEAL_CRC_AT, &salted(PAGE_BYTES, &header.salt));
    for section in sections(input).skip(3) {
        intact.extend(extent_page(section, intact.len() as u64, &header.salt));
    }
    let mut bytes = intact.clone();
    damage(&mut bytes, edits);

    let file = file(&*disk(), "container", &bytes);
    let layout = layout(header.layout).context("the layout is unknown")?;
    let found = scan(&*file, &header, layout, 0, &[])?.found;
    for extent in found.values() {
        assert!(extent.offset + extent.size <= bytes.len() as u64);
        let start = extent.offset as usize + HEADER_BYTES;
        let data = start..start + extent.length as usize;
        assert_eq!(chunk_crc(&bytes[data.clone()]), chunk_crc(&intact[data]));
    }

    let mut known: Vec<_> = found.values().map(|extent| (extent.offset, extent.size)).collect();
    known.sort_unstable();
    let again = scan(&*file, &header, layout, 0, &known)?.found;
    assert!(again.values().all(|extent| !known.contains(&(extent.offset, extent.size))));

    decode_seal(&bytes[PAGE..], &header).context("the seal is invalid")?;
    ensure!(!found.is_empty(), "no block is whole");
    Ok(())
}

fn extent_page(section: &[u8], offset: u64, salt: &Salt) -> Vec<u8> {
    let trailer_at = PAGE - TRAILER_BYTES;
    let mut page = resized(section, PAGE);
    page[HEADER_BYTES..].rotate_left(TRAILER_BYTES);
    for at in [0, trailer_at] {
        fill_crc(&mut page[at..], EXTENT_CRC_AT, &salted(offset, salt));
    }

    if let Some(mut trailer) = ExtentTrailer::decode(&page[trailer_at..], offset, salt)
        && let Some(data) = page[HEADER_BYTES..trailer_at - 4].get(..trailer.length as usize)
        && !data.is_empty()
    {
        let crc = chunk_crc(data);
        trailer.digest = BlockDigest::new(trailer.block, trailer.length, &[crc]);
        put(&mut page, trailer_at - 4, &crc.to_le_bytes());
        put(&mut page, trailer_at, &trailer.encode(offset, salt));
    }
    page
}

/// Writes at `at` the checksum of the bytes before it and `suffix`.
fn fill_crc(bytes: &mut [u8], at: usize, suffix: &[u8]) {
    let crc = crc::crc64_nvme(&[&bytes[..at], suffix].concat());
    put(bytes, at, &crc.to_le_bytes());
}

fn salted(offset: u64, salt: &Salt) -> Vec<u8> {
    [&offset.to_le_bytes()[..], &salt.0].concat()
}

//! The index of a datanode, as a start salvages it.
//!
//! The sections of an input are damage, and then a table's name, a key and a value for each row.
//! Each row gets its own page. The checksums of pages, blocks and containers are filled in.
//!
//! Property: whatever the damage is, the salvage leaves an index that opens.

use anyhow::{Result, ensure};
use crc::crc32c;
use wire::message_pack::encode;
use wire::storage::block::Replication;
use xxhash_rust::xxh3::xxh3_128;

use crate::input::{SEPARATOR, damage, disk, file, put, resized, sections, words};
use crate::pages::{PAGE_BYTES, empty_header, leaf_of, link_header, pointer};

/// Maximum number of rows. Damage reaches only the first 16 pages.
const ROWS_MAX: usize = 14;
const CACHE_BYTES: usize = 1 << 20;

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    // A sealed and settled container, with one block of 5 bytes whose digest is 7.
    let (three, end, none) = (Replication::Three, 12288, [0; 0]);
    let row = (1, three, end, end, end, true, false, 0, 5, 1, 0, none, none, false, false, 7);
    let rows = [
        ("block", words(&[1, 1]), words(&[8192, 4096, 5, 7])),
        ("container", words(&[1]), [encode(&row), encode(&((), true))].concat()),
        ("deleted", words(&[1, 2]), Vec::new()),
        ("disk", vec![3], Vec::new()),
        ("intent", words(&[1, 0]), Vec::new()),
        ("tombstone", words(&[2]), words(&[1, 1000])),
    ];
    let rows =
        rows.map(|(table, key, value)| [table.as_bytes().to_vec(), key, value].join(SEPARATOR));
    vec![[vec![12, 0x40, 1], rows.join(SEPARATOR)].join(SEPARATOR)]
}

pub(crate) fn run(input: &[u8]) -> Result<()> {
    let parts: Vec<&[u8]> = sections(input).collect();
    let (edits, rows) = (parts[0], parts[1..].as_chunks::<3>().0);
    ensure!((1..=ROWS_MAX).contains(&rows.len()), "there are too few or too many rows");

    // The header and the catalog come first.
    let (mut bytes, mut tables) = (resized(&empty_header(), 2 * PAGE_BYTES), Vec::new());
    for (&[table, key, value], number) in rows.iter().zip(1_u64..) {
        let leaf = leaf_of(&[(key, stored_value(table, key, value))]);
        bytes.extend(resized(&leaf, PAGE_BYTES));
        let root = [vec![0; 9], vec![1], pointer(number, xxh3_128(&leaf))].concat();
        tables.push((table, resized(&root, 52)));
    }
    let catalog = leaf_of(&tables);
    put(&mut bytes, PAGE_BYTES, &resized(&catalog, PAGE_BYTES));
    link_header(&mut bytes, xxh3_128(&catalog));
    damage(&mut bytes, edits);

    let disk = disk();
    file(&*disk, "index.redb", &bytes);
    let kept = datanode::salvaged_containers(&disk, CACHE_BYTES).expect("the disk has no faults");
    ensure!(kept > 0, "no container is whole");
    Ok(())
}

fn stored_value(table: &[u8], key: &[u8], value: &[u8]) -> Vec<u8> {
    let crc = |between: &[u8]| crc32c(&[key, between, value].concat()).to_le_bytes();
    match table {
        b"block" => [value, &crc(&[])[..]].concat(),
        b"container" => [&crc(&[0xff; 8])[..], value].concat(),
        _ => value.to_vec(),
    }
}

//! A deletion frees the space of a torn write, but never a live block, whatever the index says.

use std::time::Duration;

use datanode::format::extent::{ContainerHeader, ExtentHeader, HEADER_BYTES, PAGE_BYTES};
use platform::disk::{DiskIo, OpenMode};
use platform::simulated::SimulatedDisk;
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};
use wire::ids::{BlockId, LocalId};
use wire::scm::DatanodeAction;
use wire::storage::block::BlockEntry;

use crate::harness::{TestDatanode, pattern, position_of, simulated};

const NAME: &str = "0000000000000001.container";
const INDEX: &str = "index.redb";
const LENGTH: usize = 20_000;
/// The id of the torn write.
const TORN: u64 = 9;

/// Returns a stopped datanode with a sealed container of these blocks, which get the ids from 1.
async fn sealed(blocks: &[Vec<u8>]) -> (TestDatanode, Vec<BlockEntry>) {
    let node = TestDatanode::on(SimulatedDisk::new(1 << 28), |_| {}).await;
    let mut entries = Vec::new();
    for (local, data) in (1..).zip(blocks) {
        entries.push(node.write(1, local, data).await.unwrap());
    }
    node.command(1, DatanodeAction::Close).await;
    node.until(|node| node.report_of(1).unwrap().is_sealed).await;
    stop(&node).await;
    (node, entries)
}

async fn stop(node: &TestDatanode) {
    node.datanode.shutdown().await;
    node.disk.kill();
}

fn file(node: &TestDatanode) -> Vec<u8> {
    node.disk.contents(NAME).unwrap()
}

fn set_file(node: &TestDatanode, name: &str, bytes: &[u8]) {
    let file = node.disk.open(name, OpenMode::Either).unwrap();
    file.set_length(bytes.len() as u64).unwrap();
    file.write_at(0, &[bytes]).unwrap();
    file.sync_all().unwrap();
}

/// Returns the offset of the extent of a block that holds its pattern.
fn offset_of(node: &TestDatanode, local: u64) -> u64 {
    position_of(&file(node), &pattern(local, LENGTH)[..16]) - HEADER_BYTES as u64
}

/// Returns a datanode whose block 1 has become a torn write that reaches over block 2.
async fn with_block_in_torn_extent() -> (TestDatanode, BlockEntry) {
    let (node, mut entries) = sealed(&[1, 2, 3].map(|local| pattern(local, LENGTH))).await;
    let container = ContainerHeader::decode(&file(&node)[..PAGE_BYTES as usize]).unwrap();
    let (start, end) = (offset_of(&node, 1), offset_of(&node, 3));
    let torn = ExtentHeader {
        block: BlockId { container: container.container, local: LocalId(TORN) },
        generation: container.generation,
        nonce: 1,
        reserved: end - start - PAGE_BYTES / 2,
        is_exact: true,
    };
    node.disk.damage(NAME, start, &torn.encode(start, &container.salt));
    (node, entries.remove(1))
}

async fn rebuild_index(node: &mut TestDatanode) {
    node.disk.remove(INDEX).unwrap();
    node.reopen().await;
}

/// Deletes a block, and gives the datanode time to punch it.
async fn delete(node: &TestDatanode, local: u64) {
    let blocks = vec![LocalId(local)];
    node.command(1, DatanodeAction::DeleteBlocks { transaction: 1, blocks, purged: 0 }).await;
    node.until(|node| node.report_of(1).unwrap().deletion_done == 1).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
}

async fn assert_readable(node: &TestDatanode, entry: &BlockEntry) {
    let read = node.read(entry, 0, entry.length).await.unwrap();
    assert!(read == pattern(entry.block.local.0, LENGTH));
}

/// Returns the index `into` with the quarantined extents of the index `from`.
fn with_quarantined(into: &[u8], from: &[u8]) -> Vec<u8> {
    const QUARANTINE: TableDefinition<'_, (u64, u64), &[u8]> = TableDefinition::new("suspect");
    let dir = tempfile::tempdir().unwrap();
    let [into, from] = [("into", into), ("from", from)].map(|(name, bytes)| {
        std::fs::write(dir.path().join(name), bytes).unwrap();
        Database::open(dir.path().join(name)).unwrap()
    });

    let (write, read) = (into.begin_write().unwrap(), from.begin_read().unwrap());
    let quarantined = read.open_table(QUARANTINE).unwrap();
    let (key, value) = quarantined.first().unwrap().expect("the torn write is a suspect");
    write.open_table(QUARANTINE).unwrap().insert(key.value(), value.value()).unwrap();
    write.commit().unwrap();
    drop(into);
    std::fs::read(dir.path().join("into")).unwrap()
}

#[test]
fn a_torn_extent_without_a_block_is_punched() {
    simulated(1, async {
        let (mut node, _) = with_block_in_torn_extent().await;
        let (start, end) = (offset_of(&node, 1) as usize, offset_of(&node, 3) as usize);
        node.disk.damage(NAME, offset_of(&node, 2), &[0; HEADER_BYTES]);
        rebuild_index(&mut node).await;

        delete(&node, TORN).await;
        assert!(file(&node)[start..end].iter().all(|byte| *byte == 0));
    });
}

#[test]
fn a_punch_that_is_repeated_does_not_read_its_hole() {
    simulated(1, async {
        let (mut node, _) = sealed(&[pattern(1, 4 << 20), pattern(2, LENGTH)]).await;
        let with_block = node.disk.contents(INDEX).unwrap();
        node.reopen().await;
        delete(&node, 1).await;
        stop(&node).await;

        // The index no longer knows of the punch, as after a crash.
        set_file(&node, INDEX, &with_block);
        node.reopen().await;
        let before = node.disk.read_counts().bytes;
        delete(&node, 1).await;
        let read = node.disk.read_counts().bytes - before;
        assert!(read < 1 << 20, "{read} bytes were read");
    });
}

#[test]
fn a_new_index_finds_a_block_inside_a_torn_extent() {
    simulated(2, async {
        let (mut node, inside) = with_block_in_torn_extent().await;
        rebuild_index(&mut node).await;
        assert_eq!(node.report_of(1).unwrap().block_count, 2);

        delete(&node, TORN).await;
        assert_readable(&node, &inside).await;
    });
}

#[test]
fn a_quarantined_extent_is_punched_only_up_to_a_block_inside_it() {
    simulated(3, async {
        // A legacy index can have both.
        let (mut node, inside) = with_block_in_torn_extent().await;
        let (bytes, with_block) = (file(&node), node.disk.contents(INDEX).unwrap());
        node.disk.damage(NAME, offset_of(&node, 2), &[0; HEADER_BYTES]);
        rebuild_index(&mut node).await;
        stop(&node).await;
        set_file(&node, INDEX, &with_quarantined(&with_block, &node.disk.contents(INDEX).unwrap()));
        set_file(&node, NAME, &bytes);
        let (start, end) = (offset_of(&node, 1) as usize, offset_of(&node, 2) as usize);
        node.reopen().await;

        delete(&node, TORN).await;
        assert!(file(&node)[start..end].iter().all(|byte| *byte == 0));
        assert_readable(&node, &inside).await;
    });
}

#[test]
fn nothing_is_punched_in_a_file_that_has_replaced_the_indexed_one() {
    simulated(4, async {
        let (mut node, _) = sealed(&[1, 2].map(|local| pattern(local, LENGTH))).await;
        // Where the index expects block 2, the other file has zeros of a live block.
        let (other, _) = sealed(&[[vec![0; LENGTH + 2000], pattern(1, LENGTH)].concat()]).await;
        node.reopen().await;
        set_file(&node, NAME, &file(&other));

        delete(&node, 2).await;
        assert!(file(&node) == file(&other));
    });
}

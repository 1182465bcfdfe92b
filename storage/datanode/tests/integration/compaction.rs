//! On a disk that cannot punch holes, mostly empty replicas are compacted, and no block is lost.

use std::sync::atomic::Ordering;
use std::time::Duration;

use datanode::format::extent::{ContainerHeader, HEADER_BYTES};
use futures_util::StreamExt;
use platform::disk::{DiskIo, OpenMode};
use platform::simulated::SimulatedDisk;
use rpc::service::DatanodeService;
use wire::ids::LocalId;
use wire::scm::DatanodeAction;
use wire::storage::block::BlockEntry;
use wire::storage::chunk::{BlockDigest, ChunkRun};

use crate::harness::{TestDatanode, pattern, position_of, simulated};
use crate::{copy, rebuild, scrub};

const FILE: &str = "0000000000000001.container";
const MIB: usize = 1 << 20;

async fn datanode() -> TestDatanode {
    let disk = SimulatedDisk::new(1 << 30);
    disk.set_can_punch(false);
    TestDatanode::on(disk, |config| config.open_files_max = 1).await
}

fn data_of(entry: &BlockEntry) -> Vec<u8> {
    pattern(entry.block.local.0, entry.length as usize)
}

/// Seals container 1 with block 0 of `dead` bytes, and returns the `live` blocks that follow it.
async fn fill(node: &TestDatanode, dead: usize, live: &[usize]) -> Vec<BlockEntry> {
    let mut entries = Vec::new();
    for (local, length) in (0..).zip([&[dead], live].concat()) {
        entries.push(node.stream(1, local, &pattern(local, length)).await.unwrap());
    }
    node.command(1, DatanodeAction::Close).await;
    node.until(|node| node.report_of(1).unwrap().is_sealed).await;
    entries.split_off(1)
}

async fn delete(node: &TestDatanode, transaction: u64, local: u64) {
    let action =
        DatanodeAction::DeleteBlocks { transaction, blocks: vec![LocalId(local)], purged: 0 };
    // Like SCM, this repeats the command until it is done.
    node.until_async(async |node| {
        node.command(1, action.clone()).await;
        node.report_of(1).unwrap().deletion_done == transaction
    })
    .await;
}

fn file_bytes(node: &TestDatanode) -> usize {
    node.disk.open(FILE, OpenMode::Existing).unwrap().length().unwrap() as usize
}

fn has_unfinished_file(node: &TestDatanode) -> bool {
    node.disk.list().unwrap().iter().any(|name| name.ends_with(".rewrite"))
}

async fn assert_intact(node: &TestDatanode, entries: &[BlockEntry]) {
    for entry in entries {
        assert!(node.read(entry, 0, entry.length).await.unwrap() == data_of(entry));
    }
    let report = node.report_of(1).unwrap();
    let used_bytes: u64 = entries.iter().map(|entry| entry.length).sum();
    assert_eq!((report.block_count, report.used_bytes), (entries.len() as u64, used_bytes));
    assert!(report.is_sealed && !report.is_unhealthy);
}

#[test]
fn a_reader_finishes_in_the_old_file_and_the_new_one_needs_no_index() {
    simulated(1, async {
        let mut node = datanode().await;
        let live = fill(&node, 4 * MIB, &[1, 3 * MIB, 70_000]).await;
        let request = node.read_request(&live[1], 0, live[1].length);
        let mut runs = node.datanode.read_block(request).await.unwrap();
        let mut read = runs.next().await.unwrap().unwrap().data.to_vec();

        delete(&node, 1, 0).await;
        assert!(node.datanode.report().0.unreclaimed_bytes.unwrap() > 3 * MIB as u64);
        node.until(|node| file_bytes(node) < 4 * MIB).await;
        // Another container makes the cache close all files that it can.
        node.write(2, 1, b"other").await.unwrap();
        while let Some(run) = runs.next().await {
            read.extend_from_slice(&run.unwrap().data);
        }
        assert!(read == data_of(&live[1]));
        assert_intact(&node, &live).await;

        node.datanode.shutdown().await;
        node.disk.kill();
        node.disk.clone().remove("index.redb").unwrap();
        node.reopen().await;
        assert_intact(&node, &live).await;
        assert_eq!(node.report_of(1).unwrap().deletion_done, 1);
    });
}

#[test]
fn records_that_small_blocks_share_are_compacted_but_large_holes_are_not() {
    for (length, count, is_compacted) in [(20_000, 200, true), (2 * MIB, 8, false)] {
        simulated(1, async move {
            let disk = SimulatedDisk::new(1 << 30);
            disk.set_copy_on_write(Some(platform::disk::CopyOnWrite::Records));
            let node = TestDatanode::on(disk, |_| {}).await;
            let mut live = fill(&node, length, &vec![length; count]).await;
            let before = file_bytes(&node);

            let dead = live.extract_if(.., |entry| entry.block.local.0 % 4 != 0);
            let blocks = dead.map(|entry| entry.block.local).chain([LocalId(0)]).collect();
            let delete = DatanodeAction::DeleteBlocks { transaction: 1, blocks, purged: 0 };
            node.command(1, delete).await;
            tokio::time::sleep(std::time::Duration::from_secs(60)).await;

            assert_eq!(file_bytes(&node) < before / 3, is_compacted, "blocks of {length} bytes");
            assert_intact(&node, &live).await;
        });
    }
}

/// A legacy extent reserves more than its block if the length of the body was unknown.
#[test]
fn an_extent_that_is_larger_than_its_block_is_read_scrubbed_copied_and_compacted() {
    simulated(1, async {
        let mut node = datanode().await;
        let mut live = fill(&node, 8 * MIB, &[3 * MIB]).await;
        node.datanode.shutdown().await;
        node.disk.kill();

        let contents = node.disk.contents(FILE).unwrap();
        let header = ContainerHeader::decode(&contents).unwrap();
        let offset = position_of(&contents, &data_of(&live[0])[..64]) - 64;
        let entry = &mut live[0];
        entry.length = MIB as u64 + 9;
        entry.block_length = entry.length;
        let data = data_of(entry);
        entry.digest =
            BlockDigest::new(entry.block, entry.length, &ChunkRun::new(data.clone().into()).crcs);
        let extent = rebuild::extent(&header, 1, 5, &data, 3 * MIB as u64, offset);
        node.disk.open(FILE, OpenMode::Existing).unwrap().write_at(offset, &[&extent]).unwrap();
        node.disk.remove("index.redb").unwrap();
        node.reopen().await;

        let pass = scrub::scrub(&node).await;
        assert_eq!((pass.checked_bytes, pass.damaged_blocks), (9 * MIB as u64 + 9, 0));
        let target = copy::target_of(&copy::service(&node)).await;
        copy::copy(&target).await;
        for node in [&node, &target] {
            assert!(node.read(&live[0], 0, live[0].length).await.unwrap() == data);
        }

        delete(&node, 1, 0).await;
        node.until(|node| file_bytes(node) < 4 * MIB).await;
        assert_intact(&node, &live).await;
    });
}

#[test]
fn a_block_that_is_deleted_during_the_compaction_is_erased_in_the_new_file() {
    simulated(1, async {
        let node = datanode().await;
        let live = fill(&node, 2 * MIB, &[5000, 6000]).await;
        delete(&node, 1, 0).await;

        // The pause holds the compaction between two of its turns.
        let has_copied =
            || node.disk.contents("0000000000000001.rewrite").is_some_and(|file| file.len() > 8192);
        while !has_copied() {
            assert!(file_bytes(&node) > MIB, "the rewrite was not seen");
            tokio::time::advance(Duration::from_millis(1)).await;
        }
        node.config.workers.report().set_paused(&["rewrite".to_owned()].into());
        delete(&node, 2, 1).await;
        assert!(has_unfinished_file(&node));
        node.config.workers.report().set_paused(&Default::default());

        let needle = data_of(&live[0]);
        let holds_it = |node: &TestDatanode| {
            node.disk.contents(FILE).unwrap().windows(64).any(|bytes| bytes == &needle[..64])
        };
        node.until(|node| file_bytes(node) < MIB && !holds_it(node)).await;
        assert_intact(&node, &live[1..]).await;
        assert!(node.read(&live[0], 0, 1).await.is_err());

        node.scm.scrub_request.store(1, Ordering::SeqCst);
        node.until(|node| node.datanode.report().0.scrub.completed.unwrap().request == 1).await;
        assert_intact(&node, &live[1..]).await;
    });
}

#[test]
fn what_is_left_of_a_damaged_block_stays_until_it_is_deleted() {
    simulated(1, async {
        let node = datanode().await;
        let live = fill(&node, 2 * MIB, &[100, 200_000]).await;
        let data = data_of(&live[1]);
        let at = position_of(&node.disk.contents(FILE).unwrap(), &data[..64]);
        node.disk.damage(FILE, at + 150_000, &[!data[150_000]]);

        delete(&node, 1, 0).await;
        node.until(|node| node.report_of(1).unwrap().unreadable == [LocalId(2)]).await;
        tokio::time::sleep(Duration::from_secs(30)).await;
        assert!(file_bytes(&node) > 2 * MIB && !has_unfinished_file(&node));
        assert!(node.read(&live[1], 0, 100_000).await.unwrap() == data[..100_000]);

        delete(&node, 2, 2).await;
        node.until(|node| file_bytes(node) < MIB).await;
        assert_intact(&node, &live[..1]).await;
    });
}

#[test]
fn deleting_a_torn_extent_allows_a_compaction_only_if_nothing_else_is_quarantined() {
    for has_lost_header in [false, true] {
        simulated(1, async {
            let mut node = datanode().await;
            let live = fill(&node, 2 * MIB, &[MIB, 20_000, 5000]).await;
            node.datanode.shutdown().await;
            node.disk.kill();

            // Block 1 is torn, and most of its pages are zero. Block 2 may have lost its header.
            let contents = node.disk.contents(FILE).unwrap();
            let data_at = |entry: &BlockEntry| position_of(&contents, &data_of(entry)[..64]);
            node.disk.damage(FILE, data_at(&live[0]), &vec![0; MIB]);
            if has_lost_header {
                let header_at = data_at(&live[1]) - HEADER_BYTES as u64;
                node.disk.damage(FILE, header_at, &[0; HEADER_BYTES]);
            }
            node.disk.remove("index.redb").unwrap();
            node.reopen().await;

            delete(&node, 1, 0).await;
            delete(&node, 2, 1).await;
            if has_lost_header {
                tokio::time::sleep(Duration::from_secs(30)).await;
                assert!(file_bytes(&node) > 3 * MIB && !has_unfinished_file(&node));
            } else {
                node.until(|node| file_bytes(node) < MIB).await;
            }
            assert_intact(&node, &live[1 + usize::from(has_lost_header)..]).await;
        });
    }
}

#[test]
fn an_open_replica_is_reported_as_full_only_where_holes_cannot_be_punched() {
    for can_punch in [true, false] {
        simulated(1, async {
            let disk = SimulatedDisk::new(128 << 20);
            disk.set_can_punch(can_punch);
            let node = TestDatanode::on(disk, |_| {}).await;
            node.write(1, 1, &pattern(1, 5 * MIB)).await.unwrap();

            tokio::time::sleep(Duration::from_secs(5)).await;
            let is_full =
                node.report_of(1).unwrap().written_bytes >= node.config.container_bytes_max;
            assert_eq!(is_full, !can_punch);
        });
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_power_cut_at_any_operation_loses_nothing() {
        for operations in 1.. {
            let has_crashed = simulated(operations, async {
                let mut node = datanode().await;
                // The first compaction must leave nothing that misleads a start during the second.
                let live = fill(&node, 3 * MIB, &[MIB + MIB / 4, 100, 70_000]).await;
                delete(&node, 1, 0).await;
                node.until(|node| file_bytes(node) < 2 * MIB).await;
                delete(&node, 2, 1).await;
                tokio::time::sleep(Duration::from_millis(100)).await;

                node.disk.crash_after(operations, operations);
                let is_compacted =
                    |node: &TestDatanode| node.report_of(1).unwrap().written_bytes < MIB as u64;
                node.until(|node| is_compacted(node) || node.datanode.report().0.is_failed).await;
                let has_crashed = !node.disk.cancel_crash();

                node.restart(false).await;
                assert_intact(&node, &live[1..]).await;
                node.until(|node| is_compacted(node) && !has_unfinished_file(node)).await;
                assert_intact(&node, &live[1..]).await;
                has_crashed
            });
            if !has_crashed {
                assert!(operations > 20, "the rewrite was over before the first power cut");
                break;
            }
        }
    }
}

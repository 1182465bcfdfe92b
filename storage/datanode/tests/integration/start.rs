//! What a start and a batch of deletions cost, counted on a simulated disk.

use std::time::Duration;

use futures_util::future::join_all;
use platform::disk::{DiskIo, OpenMode};
use platform::simulated::{ReadCounts, SimulatedDisk};
use wire::block::BlockEntry;
use wire::ids::LocalId;
use wire::scm::DatanodeAction;

use crate::harness::{TestDatanode, pattern, position_of, simulated};

/// Returns a datanode with sealed containers of equally many blocks, and these blocks.
async fn sealed(containers: u64, blocks: u64) -> (TestDatanode, Vec<BlockEntry>) {
    let disk = SimulatedDisk::new(1 << 34);
    let node = TestDatanode::on(disk, |config| config.growth_step = 4096 * (blocks + 1)).await;
    let mut entries = Vec::new();
    for container in 1..=containers {
        let write = async |local| node.write(container, local, &pattern(local, 9)).await.unwrap();
        entries.extend(join_all((0..blocks).map(write)).await);
    }

    let close = |container| node.make_command(container, DatanodeAction::Close);
    node.scm.command((1..=containers).map(close).collect());
    tokio::time::sleep(Duration::from_secs(5)).await;
    let reports = node.datanode.report().1;
    assert_eq!(reports.iter().filter(|report| report.is_sealed).count() as u64, containers);
    (node, entries)
}

async fn stop(node: &TestDatanode) {
    node.datanode.shutdown().await;
    node.disk.kill();
}

/// Starts a stopped datanode, and returns what that opened and read.
async fn start(node: &mut TestDatanode) -> ReadCounts {
    let before = node.disk.read_counts();
    node.reopen().await;
    let ReadCounts { opens, reads, bytes } = node.disk.read_counts();
    ReadCounts {
        opens: opens - before.opens,
        reads: reads - before.reads,
        bytes: bytes - before.bytes,
    }
}

fn clean_start(containers: u64, blocks: u64) -> ReadCounts {
    simulated(1, async {
        let (mut node, entries) = sealed(containers, blocks).await;
        stop(&node).await;
        let counts = start(&mut node).await;
        println!("{containers} containers of {blocks} blocks: {counts:?}");

        assert_eq!(node.datanode.report().1.len() as u64, containers);
        for entry in entries.iter().step_by(100) {
            assert_eq!(node.read(entry, 0, 9).await.unwrap(), pattern(entry.block.local.0, 9));
        }
        counts
    })
}

#[test]
fn a_start_opens_no_sealed_container() {
    assert_eq!(clean_start(20, 0).opens, clean_start(200, 0).opens);
}

#[test]
fn a_start_reads_no_rows_of_blocks() {
    let (few, many) = (clean_start(10, 30), clean_start(10, 300));
    assert!(many.reads <= few.reads + 10, "{few:?} and {many:?}");
}

#[test]
fn a_bad_leaf_has_only_its_containers_read() {
    simulated(1, async {
        let (mut node, entries) = sealed(30, 60).await;
        stop(&node).await;

        // This is the key of block 50 in container 25.
        let row_key = [25u64.to_le_bytes(), 50u64.to_le_bytes()].concat();
        let index = node.disk.contents("index.redb").unwrap();
        let pages = index.chunks(4096).enumerate().filter(|(_, page)| page[0] == 1);
        for (number, page) in pages.filter(|(_, page)| page.windows(16).any(|it| it == row_key)) {
            node.disk.damage(
                "index.redb",
                number as u64 * 4096 + position_of(page, &row_key),
                &[7],
            );
        }
        node.disk.open("index.salvage", OpenMode::Either).unwrap();

        // A leaf has rows of at most two containers. The rest are the two indexes and notes.
        let damaged = start(&mut node).await;
        stop(&node).await;
        let intact = start(&mut node).await;
        assert!((3..=5).contains(&(damaged.opens - intact.opens)), "{intact:?} and {damaged:?}");
        for entry in &entries {
            assert_eq!(node.read(entry, 0, 9).await.unwrap(), pattern(entry.block.local.0, 9));
        }
    });
}

#[test]
fn the_deletions_of_one_heartbeat_share_their_syncs() {
    simulated(1, async {
        let (node, _) = sealed(4, 20).await;
        let order = |(container, transaction)| {
            let blocks = vec![LocalId(transaction)];
            node.make_command(
                container,
                DatanodeAction::DeleteBlocks { transaction, blocks, purged: 0 },
            )
        };

        let before = node.disk.sync_count();
        let orders = (1..=4).flat_map(|container| (1..=16).map(move |number| (container, number)));
        node.scm.command(orders.map(order).collect());
        node.until(|node| node.datanode.report().1.iter().all(|it| it.block_count == 4)).await;
        tokio::time::sleep(Duration::from_secs(1)).await;

        let syncs = node.disk.sync_count() - before;
        assert!(syncs <= 12, "64 transactions in 4 containers took {syncs} syncs");
    });
}

mod slow {
    use super::clean_start;

    #[test]
    fn starts_with_500_and_5000_containers_open_equally_many_files() {
        assert_eq!(clean_start(500, 0).opens, clean_start(5000, 0).opens);
    }
}

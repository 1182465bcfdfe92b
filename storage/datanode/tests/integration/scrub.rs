//! The scrub finds damage on the medium without a client, and keeps its position.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::atomic::Ordering;

use platform::disk::{DiskIo, OpenMode};
use wire::ids::{ContainerId, LocalId};
use wire::scm::{CheckBlocks, DatanodeAction, ReplicaCondition};
use wire::storage::scrub::{ScrubPass, ScrubReport};

use crate::harness::{TestDatanode, pattern, simulated, simulated_with};

const FILE: &str = "0000000000000001.container";
const MIB: usize = 1 << 20;

fn report(node: &TestDatanode) -> ScrubReport {
    node.datanode.report().0.scrub
}

/// Requests a scrub and returns its pass.
pub(crate) async fn scrub(node: &TestDatanode) -> ScrubPass {
    let request = node.scm.scrub_request.fetch_add(1, Ordering::SeqCst) + 1;
    node.until(|node| report(node).completed.is_some_and(|pass| pass.request == request)).await;
    report(node).completed.unwrap()
}

fn damaged(node: &TestDatanode) -> Vec<u64> {
    node.report_of(1).unwrap().unreadable.iter().map(|local| local.0).collect()
}

/// Flips a bit on the medium. The cache keeps the right byte.
fn rot(node: &TestDatanode, offset: u64) {
    let file = node.disk.open(FILE, OpenMode::Existing).unwrap();
    node.disk.rot(FILE, offset, &[file.read_at(offset, 1).unwrap()[0] ^ 1]);
}

/// Writes a block, and returns where its extent begins and ends.
async fn write(node: &TestDatanode, local: u64, length: usize) -> (u64, u64) {
    let start = node.report_of(1).map_or(8192, |report| report.written_bytes);
    node.stream(1, local, &pattern(local, length)).await.unwrap();
    (start, node.report_of(1).unwrap().written_bytes)
}

#[test]
fn damage_in_any_part_of_an_extent_is_found_below_the_cache() {
    simulated(1, async {
        let node = TestDatanode::new().await;
        let lengths = [1, 70_000, 2 * MIB + 5, MIB + 9];
        let mut to_damage = Vec::new();
        for (shape, length) in (0..).zip(lengths) {
            for part in 0..6 {
                let local = shape * 10 + part;
                let (start, end) = write(&node, local, length).await;
                // The header, both ends of the data, the chunk list, the trailer, or nothing.
                let places =
                    [start + 30, start + 64, start + 63 + length as u64, end - 65, end - 1];
                to_damage.extend(places.get(part as usize).map(|place| (local, *place)));
            }
        }

        let pass = scrub(&node).await;
        assert_eq!((pass.checked_bytes, pass.damaged_blocks), (pass.total_bytes, 0));
        assert_eq!(pass.total_bytes, node.report_of(1).unwrap().used_bytes);

        to_damage.iter().for_each(|(_, place)| rot(&node, *place));
        let cached = node.disk.contents(FILE);
        assert_eq!(scrub(&node).await.damaged_blocks, 20);
        assert_eq!(damaged(&node), to_damage.iter().map(|(local, _)| *local).collect::<Vec<_>>());
        assert!(node.disk.contents(FILE) == cached, "the scrub has changed the cache");
    });
}

#[test]
fn a_pass_begins_by_itself_within_the_period() {
    simulated(1, async {
        let node = TestDatanode::with(|config| config.scrub_period_ms = 20_000).await;
        for local in 0..3 {
            let (start, _) = write(&node, local, 100).await;
            rot(&node, start + 64);
            let since = tokio::time::Instant::now();
            node.until(|node| damaged(node).contains(&local)).await;
            assert!(since.elapsed().as_secs() < 20 && !report(&node).is_overdue);
        }
    });
}

#[test]
fn bad_sectors_cost_only_their_blocks_however_often_they_are_met() {
    simulated(1, async {
        let node = TestDatanode::new().await;
        for local in 0..200 {
            let (start, _) = write(&node, local, 5000).await;
            if local % 2 == 1 {
                node.disk.make_unreadable(FILE, start + 4096, 1);
            }
        }

        for _ in 0..3 {
            assert_eq!(scrub(&node).await.damaged_blocks, 100);
        }
        assert_eq!(damaged(&node), (1..200).step_by(2).collect::<Vec<_>>());
        assert!(!node.datanode.report().0.is_failed);
    });
}

#[test]
fn a_pass_that_cannot_read_the_index_is_incomplete() {
    simulated(1, async {
        let node = TestDatanode::new().await;
        write(&node, 1, 5000).await;
        assert!(!scrub(&node).await.is_incomplete);

        node.disk.set_capacity(0);
        let pass = scrub(&node).await;
        assert_eq!((pass.checked_bytes, pass.is_incomplete), (5000, true));

        node.disk.set_capacity(1 << 30);
        assert!(!scrub(&node).await.is_incomplete);
    });
}

#[test]
fn the_first_pages_are_restored_and_counted_durably() {
    simulated(1, async {
        let mut node = TestDatanode::new().await;
        write(&node, 1, 100).await;
        node.command(1, DatanodeAction::Close).await;
        node.until(|node| node.report_of(1).unwrap().is_sealed).await;
        let intact = node.disk.contents(FILE);

        rot(&node, 50);
        node.disk.make_unreadable(FILE, 4096, 1);
        scrub(&node).await;
        node.restart(false).await;
        assert!(node.disk.contents(FILE) == intact && !node.report_of(1).unwrap().is_unhealthy);
        assert_eq!(report(&node).repairs.bytes, 8192);

        // The row has the header too, so a page that rots before a start is restored as well.
        rot(&node, 50);
        node.restart(false).await;
        assert_eq!(scrub(&node).await.damaged_blocks, 0);
        assert!(node.disk.contents(FILE) == intact && !node.report_of(1).unwrap().is_unhealthy);
        assert_eq!(report(&node).repairs.bytes, 12288);
    });
}

#[test]
fn a_pass_continues_after_a_crash_and_keeps_what_it_found() {
    // The power fails at the first commit after a position was saved.
    let armed: Rc<RefCell<Option<TestDatanode>>> = Rc::default();
    let running = |node: &TestDatanode| report(node).running.filter(|pass| pass.checked_bytes > 0);
    let victim = armed.clone();
    let on_step = move |_| {
        if let Some(node) = victim.borrow_mut().take_if(|node| running(node).is_some()) {
            node.disk.crash(1);
        }
    };

    simulated_with(1, on_step, async {
        let mut node = TestDatanode::new().await;
        let (first, _) = write(&node, 0, 100).await;
        let (second, _) = write(&node, 1, 100).await;
        let data = pattern(2, MIB);
        for local in 2..70 {
            node.write(1, local, &data).await.unwrap();
        }
        rot(&node, first + 64);

        armed.replace(Some(node.clone()));
        node.scm.scrub_request.store(1, Ordering::SeqCst);
        node.until(|_| armed.borrow().is_none()).await;
        let before = running(&node).unwrap();
        assert!(before.checked_bytes < before.total_bytes);

        // The pass would find this if it began again.
        rot(&node, second + 64);
        node.restart(false).await;
        node.until(|node| report(node).running.is_none()).await;
        let pass = report(&node).completed.unwrap();
        assert_eq!(pass, ScrubPass { checked_bytes: before.total_bytes, ..before });
        assert_eq!(damaged(&node), [0]);
    });
}

#[test]
fn a_check_finds_the_blocks_of_an_open_container_that_is_not_here() {
    simulated(1, async {
        let node = TestDatanode::new().await;
        let (first, last, live) = (LocalId(0), LocalId(9), vec![(LocalId(3), 2)]);
        let check = CheckBlocks { container: ContainerId(1), first, last, live };
        node.command(1, DatanodeAction::CheckBlocks(check)).await;
        node.until(|node| node.report_of(1).is_some() && damaged(node) == [3, 4]).await;
    });
}

#[test]
fn removed_files_are_reported_whether_or_not_they_are_open() {
    simulated(9, async {
        let mut node = TestDatanode::with(|config| config.open_files_max = 1).await;
        let mut blocks = Vec::new();
        for container in [1, 2] {
            blocks.push(node.write(container, 1, b"data").await.unwrap());
            node.command(container, DatanodeAction::Close).await;
            node.until(|node| node.report_of(container).is_some_and(|it| it.is_sealed)).await;
        }
        node.restart(true).await;
        scrub(&node).await;
        node.config.workers.report().set_paused(&["rewrite".to_owned()].into());

        // The scrub has left only the second file open.
        for container in [1, 2] {
            node.disk.remove(&format!("{container:016x}.container")).unwrap();
        }
        assert_eq!(scrub(&node).await.damaged_blocks, 1);
        assert_eq!(node.report_of(1).unwrap().condition, ReplicaCondition::Lost);
        assert!(node.report_of(2).unwrap().repair.needs_replacement);

        // A new file does not push the last copy out of the cache.
        node.write(3, 1, b"new").await.unwrap();
        assert_eq!(node.read(&blocks[1], 0, 4).await.unwrap(), b"data");

        // The file of an open container is missed without a scrub.
        node.disk.remove("0000000000000003.container").unwrap();
        node.until(|node| node.report_of(3).unwrap().repair.needs_replacement).await;
        node.write(3, 2, b"lost").await.unwrap_err();

        node.command(1, DatanodeAction::DeleteReplica).await;
        node.until(|node| node.report_of(1).is_none_or(|it| it.block_count == 0)).await;
        assert!(!node.datanode.report().0.is_failed);

        // The open file is written back, and survives a power cut.
        node.config.workers.report().set_paused(&Default::default());
        node.until(|node| !node.report_of(2).unwrap().is_unhealthy).await;
        node.restart(true).await;
        assert_eq!(node.read(&blocks[1], 0, 4).await.unwrap(), b"data");
    });
}

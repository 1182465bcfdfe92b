//! Failing disks and sectors, before and after the start; what a crash leaves; answers for missing
//! replicas.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use datanode::{Datanode, DatanodeConfig, OpenError};
use futures_util::StreamExt;
use platform::disk::DiskIo;
use platform::machine::Machine;
use platform::simulated::{DiskFaults, SimulatedDisk};
use rpc::service::{DatanodeService, Datanodes};
use wire::ids::{ClusterId, ContainerId, Generation, LocalId};
use wire::scm::{DatanodeAction, ReplicaCondition, ReplicaReport, ScmRequest};
use wire::status::Status;
use wire::storage::chunk::ChunkRun;

use crate::harness::{FakeScm, TestDatanode, pattern, simulated};

const NAME: &str = "0000000000000001.container";

fn names(disk: &SimulatedDisk) -> Vec<String> {
    disk.list().unwrap()
}

/// Opens the datanode again on its disk.
async fn reopen(node: &mut TestDatanode) -> Result<(), OpenError> {
    node.datanode = Datanode::open(node.config.clone(), Arc::new(node.disk.clone()))?;
    node.datanode.start(node.scm.clone(), node.datanodes.clone());
    node.datanode.wait_registered().await;
    Ok(())
}

fn reports_sent(node: &TestDatanode, container: u64) -> Vec<ReplicaReport> {
    let requests = node.scm.requests.lock();
    let reports = requests.iter().flat_map(|request| match request {
        ScmRequest::Heartbeat(beat) => beat.replicas.clone(),
        ScmRequest::RegisterDatanode(register) => register.replicas.clone(),
        _ => Vec::new(),
    });
    reports.filter(|report| report.container == ContainerId(container)).collect()
}

async fn wait_for_report(node: &TestDatanode, container: u64, condition: ReplicaCondition) {
    node.until(|node| {
        reports_sent(node, container).iter().any(|report| report.condition == condition)
    })
    .await;
}

#[test]
fn a_block_has_its_space_from_its_beginning_until_it_is_abandoned() {
    const MIB: u64 = 1 << 20;
    simulated(1, async {
        let mut node = TestDatanode::on(SimulatedDisk::new(32 * MIB), |_| {}).await;
        let small = node.write(1, 0, b"small").await.unwrap();
        let free = || node.disk.space().unwrap().available;
        let before = free();

        let write = |container, length| {
            let silent = Box::pin(futures_util::stream::pending());
            node.datanode.write_block(node.write_request(container, 1, length), silent)
        };
        let mut stalled = write(1, 20 * MIB);
        assert!(tokio::time::timeout(Duration::from_secs(1), &mut stalled).await.is_err());
        assert_eq!(write(2, 16 * MIB).await.unwrap_err().status, Status::DiskFull);

        stalled.await.unwrap_err();
        assert!(free() > before - 2 * MIB);
        let data = pattern(2, 16 * MIB as usize);
        let long = node.write(2, 2, &data).await.unwrap();

        node.restart(false).await;
        assert_eq!(node.read(&small, 0, 5).await.unwrap(), b"small");
        assert!(node.read(&long, 0, 16 * MIB).await.unwrap() == data);
    });
}

#[test]
fn an_index_that_cannot_be_read_is_not_made_again() {
    simulated(1, async {
        let mut node = TestDatanode::new().await;
        let gone = node.write(1, 1, b"gone").await.unwrap();
        node.write(2, 1, b"dropped").await.unwrap();
        let delete =
            DatanodeAction::DeleteBlocks { transaction: 1, blocks: vec![LocalId(1)], purged: 0 };
        node.command(1, delete).await;
        node.command(2, DatanodeAction::DeleteReplica).await;
        node.until(|node| {
            node.report_of(1).unwrap().deletion_done == 1 && node.report_of(2).is_none()
        })
        .await;

        node.datanode.shutdown().await;
        node.disk.kill();
        node.disk.make_unreadable("index.redb", 0, 4096);
        let refused = reopen(&mut node).await.unwrap_err();
        assert!(matches!(refused, OpenError::Index { .. }), "{refused}");
        assert!(!names(&node.disk).contains(&"index.damaged".to_owned()));
        node.disk.kill();
        node.disk.make_readable();

        // A full disk is not damage either, and the message says what to do.
        node.disk.set_faults(DiskFaults { has_no_space: true, ..DiskFaults::default() });
        let refused = reopen(&mut node).await.unwrap_err();
        assert!(matches!(refused, OpenError::Full { .. }), "{refused}");
        assert!(!names(&node.disk).contains(&"index.damaged".to_owned()));
        node.disk.kill();
        node.disk.set_faults(DiskFaults::default());

        node.reopen().await;
        assert_eq!(node.report_of(1).unwrap().deletion_done, 1);
        assert_eq!(node.read(&gone, 0, 1).await.unwrap_err().status, Status::NotFound);
        assert_eq!(
            node.write(2, 2, b"late").await.unwrap_err().status,
            Status::Refused,
            "the tombstone stands"
        );
    });
}

#[test]
fn a_crash_leaves_quarantined_extents_that_are_no_damage_and_go_with_their_id() {
    let mut seen = 0;
    for seed in 0..12 {
        simulated(seed, async {
            let mut node = TestDatanode::with(|config| config.growth_step = 4 << 20).await;
            let kept = node.write(1, 1, &pattern(1, 5000)).await.unwrap();

            // The disk fails in the middle of a large block.
            node.disk.crash_after(6, seed);
            assert!(node.stream(1, 7, &pattern(7, 3_000_000)).await.is_err());
            if node.disk.cancel_crash() {
                node.disk.crash(seed);
            }
            node.datanode.shutdown().await;
            node.reopen().await;

            let report = node.report_of(1).unwrap();
            assert!(
                report.is_sealed && !report.is_unhealthy,
                "nobody was promised what a crash tore"
            );
            assert!(node.read(&kept, 0, 5000).await.unwrap() == pattern(1, 5000));
            let bytes = node.disk.contents(NAME).unwrap();
            assert_eq!(bytes.len() as u64, report.written_bytes, "what no extent got is cut off");

            let header_at = 8192 + 8192;
            let has_header = bytes.len() > header_at && bytes[header_at..].starts_with(b"FzBlock1");
            // A head, the whole block, its run and an end. The quarantined extent is only named.
            assert_eq!(node.fetch(1).await, Ok(4 + usize::from(has_header)));
            if !has_header {
                return;
            }
            seen += 1;

            // The quarantined extent is remembered, so its space is freed after a restart too.
            node.restart(true).await;

            let delete = DatanodeAction::DeleteBlocks {
                transaction: 1,
                blocks: vec![LocalId(7)],
                purged: 0,
            };
            node.command(1, delete).await;
            node.until(|node| {
                node.disk.contents(NAME).unwrap()[header_at..].iter().all(|byte| *byte == 0)
            })
            .await;
            assert!(node.fetch(1).await.is_ok());

            node.restart(false).await;
            assert!(node.read(&kept, 0, 5000).await.unwrap() == pattern(1, 5000));
            assert!(node.fetch(1).await.is_ok());
        });
    }
    assert!(seen > 0, "some crash leaves a header");
}

#[test]
fn deletions_out_of_turn_and_without_space_change_nothing() {
    simulated(2, async {
        let node = TestDatanode::new().await;
        let first = node.write(1, 1, &pattern(1, 9000)).await.unwrap();
        let delete = |transaction| DatanodeAction::DeleteBlocks {
            transaction,
            blocks: vec![LocalId(1)],
            purged: 0,
        };

        node.command(1, delete(2)).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        let before = node.report_of(1).unwrap();
        assert_eq!((before.deletion_done, before.block_count, before.used_bytes), (0, 1, 9000));

        node.disk.remove("ballast").ok();
        let space = node.disk.space().unwrap();
        node.disk.set_capacity(space.capacity - space.available);
        node.command(1, delete(1)).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(node.report_of(1).unwrap(), before);
        assert!(node.read(&first, 0, 9000).await.unwrap() == pattern(1, 9000));

        node.disk.set_capacity(space.capacity);
        node.command(1, delete(1)).await;
        node.until(|node| node.report_of(1).unwrap().deletion_done == 1).await;
        let after = node.report_of(1).unwrap();
        assert_eq!((after.block_count, after.used_bytes), (0, 0));

        node.command(1, delete(1)).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(node.report_of(1).unwrap(), after, "a repeat changes nothing");
    });
}

#[test]
fn a_disk_that_cannot_be_read_is_not_formatted() {
    simulated(3, async {
        let mut node = TestDatanode::new().await;
        let (id, kept) = (node.datanode.id(), node.write(1, 1, b"kept").await.unwrap());
        node.datanode.shutdown().await;
        node.disk.kill();

        node.disk.set_faults(DiskFaults { reads_fail: true, ..DiskFaults::default() });
        let refused = reopen(&mut node).await.unwrap_err();
        assert!(matches!(refused, OpenError::Io { .. }), "{refused}");

        node.disk.kill();
        node.disk.set_faults(DiskFaults::default());
        reopen(&mut node).await.unwrap();
        assert_eq!(node.datanode.id(), id);
        assert_eq!(node.read(&kept, 0, 4).await.unwrap(), b"kept");
    });
}

#[test]
fn an_emptied_disk_is_another_datanode_even_if_its_formatting_is_cut_off() {
    for step in 1..40 {
        simulated(step, async {
            let mut node = TestDatanode::on(SimulatedDisk::new(1 << 28), |_| {}).await;
            let former = node.datanode.id();
            node.datanode.shutdown().await;

            // The machine crashes while the new disk is formatted.
            node.disk = SimulatedDisk::new(1 << 28);
            node.disk.crash_after(step, step);
            let opened = Datanode::open(node.config.clone(), Arc::new(node.disk.clone()));
            node.disk.cancel_crash();
            if let Ok(opened) = opened {
                opened.shutdown().await;
            }
            node.disk.crash(step);

            // Under the former id, an empty replica would be taken for one with all its blocks.
            reopen(&mut node).await.unwrap();
            assert_ne!(node.datanode.id(), former);
            node.write(1, 1, b"new").await.unwrap();
        });
    }
}

#[test]
fn replicas_of_a_disk_that_fails_are_reported_lost() {
    simulated(4, async {
        for fault in ["sync", "gone", "reads"] {
            let node = TestDatanode::new().await;
            let lost = node.write(1, 1, &pattern(1, 300_000)).await.unwrap();

            match fault {
                "sync" => {
                    let faults = DiskFaults { next_sync_fails: true, ..DiskFaults::default() };
                    node.disk.set_faults(faults);
                    assert!(node.write(1, 2, b"never acknowledged").await.is_err());
                }
                "gone" => node.disk.set_gone(true),
                _ => {
                    node.disk.set_faults(DiskFaults { reads_fail: true, ..DiskFaults::default() });
                    assert!(node.read(&lost, 0, 1).await.is_err());
                }
            }

            wait_for_report(&node, 1, ReplicaCondition::Lost).await;
            assert_eq!(reports_sent(&node, 1).pop().unwrap().generation, Generation(1));
            assert_eq!(node.read(&lost, 0, 1).await.is_ok(), fault == "sync");
            assert!(node.datanode.report().0.is_failed, "{fault}");

            // It takes no new replica, neither from a writer nor for a command.
            assert!(node.write(2, 1, b"new").await.is_err());
            node.command(3, DatanodeAction::Close).await;
            wait_for_report(&node, 3, ReplicaCondition::Lost).await;
        }
    });
}

#[test]
fn a_sealed_replica_is_still_read_after_a_failed_sync() {
    simulated(4, async {
        let node = TestDatanode::new().await;
        let sealed = node.write(1, 1, &pattern(1, 300_000)).await.unwrap();
        node.write(2, 1, b"open").await.unwrap();
        node.command(1, DatanodeAction::Close).await;
        node.until(|node| node.datanode.report().1[0].is_sealed).await;

        node.disk.set_faults(DiskFaults { next_sync_fails: true, ..DiskFaults::default() });
        assert!(node.write(2, 2, b"never acknowledged").await.is_err());
        wait_for_report(&node, 2, ReplicaCondition::Lost).await;
        let report = reports_sent(&node, 1).pop().unwrap();
        assert!(report.condition == ReplicaCondition::Whole && report.repair.needs_replacement);
        assert!(node.read(&sealed, 0, 300_000).await.unwrap() == pattern(1, 300_000));

        node.disk.set_gone(true);
        tokio::time::sleep(Duration::from_secs(12)).await;
        assert_eq!(reports_sent(&node, 1).pop().unwrap().condition, ReplicaCondition::Lost);
    });
}

#[test]
fn an_idle_disk_that_vanishes_is_noticed() {
    simulated(5, async {
        // The disk was replaced between two heartbeats, so its identity has changed.
        let node = TestDatanode::new().await;
        node.disk.damage("identity", 30, &[1, 2, 3]);
        tokio::time::sleep(Duration::from_secs(12)).await;
        assert!(node.datanode.report().0.is_failed);
    });
}

#[test]
fn a_process_without_open_files_keeps_its_disks_and_replicas() {
    simulated(10, async {
        let mut node = TestDatanode::with(|config| config.open_files_max = 1).await;
        let data = pattern(1, 9000);
        let kept = node.write(1, 1, &data).await.unwrap();
        for container in [1, 2] {
            node.command(container, DatanodeAction::Close).await;
            node.until(|node| node.report_of(container).is_some_and(|report| report.is_sealed))
                .await;
        }

        // Only the last opened file of a sealed container stays open.
        node.restart(true).await;
        node.disk.set_faults(DiskFaults { has_no_files: true, ..DiskFaults::default() });
        // Long enough for several probes of the disk.
        tokio::time::sleep(Duration::from_secs(30)).await;
        assert_eq!(node.read(&kept, 0, 9000).await.unwrap_err().status, Status::NotReady);
        assert_eq!(node.write(3, 1, b"new").await.unwrap_err().status, Status::NotReady);

        node.disk.set_faults(DiskFaults::default());
        assert_eq!(node.read(&kept, 0, 9000).await.unwrap(), data);
        node.write(3, 1, b"new").await.unwrap();
        assert!(!node.datanode.report().0.is_failed && !node.report_of(1).unwrap().is_unhealthy);

        // The start fails too, and changes nothing.
        node.datanode.shutdown().await;
        node.disk.kill();
        node.disk.set_faults(DiskFaults { has_no_files: true, ..DiskFaults::default() });
        let refused = reopen(&mut node).await.unwrap_err();
        assert!(matches!(refused, OpenError::Io { .. }), "{refused}");
    });
}

#[test]
fn a_lack_of_memory_marks_no_block_as_damaged() {
    simulated(11, async {
        let node = TestDatanode::new().await;
        let data = pattern(1, 300_000);
        let kept = node.write(1, 1, &data).await.unwrap();
        node.disk.set_faults(DiskFaults { has_no_memory: true, ..DiskFaults::default() });
        assert_eq!(node.read(&kept, 0, 300_000).await.unwrap_err().status, Status::NotReady);
        node.disk.set_faults(DiskFaults::default());
        let report = node.report_of(1).unwrap();
        assert!(!report.is_unhealthy && report.unreadable.is_empty(), "{report:?}");
        assert_eq!(node.read(&kept, 0, 300_000).await.unwrap(), data);
    });
}

#[test]
fn damage_to_a_container_outlives_a_restart_and_its_damaged_blocks() {
    simulated(12, async {
        let mut node = TestDatanode::new().await;
        let data = pattern(2, 9000);
        node.write(1, 1, &pattern(1, 9000)).await.unwrap();
        let damaged = node.write(1, 2, &data).await.unwrap();
        let delete = |transaction| {
            let blocks = vec![LocalId(transaction)];
            DatanodeAction::DeleteBlocks { transaction, blocks, purged: 0 }
        };

        // The file has the header of another one, so more of the container may be wrong.
        let other = TestDatanode::new().await;
        other.write(1, 1, &data).await.unwrap();
        node.command(1, DatanodeAction::Close).await;
        node.until(|node| node.report_of(1).unwrap().is_sealed).await;
        node.restart(true).await;
        node.disk.damage(NAME, 0, &other.disk.contents(NAME).unwrap()[..4096]);
        node.command(1, delete(1)).await;
        node.until(|node| node.report_of(1).unwrap().deletion_done == 1).await;
        assert!(node.report_of(1).unwrap().repair.needs_replacement);

        let contents = node.disk.contents(NAME).unwrap();
        let at = contents.windows(64).position(|bytes| *bytes == data[..64]).unwrap();
        node.disk.damage(NAME, at as u64, &[!data[0]]);
        assert_eq!(node.read(&damaged, 0, 9000).await.unwrap_err().status, Status::Corrupt);
        assert_eq!(node.report_of(1).unwrap().unreadable, [LocalId(2)]);

        node.restart(true).await;
        node.command(1, delete(2)).await;
        node.until(|node| node.report_of(1).unwrap().unreadable.is_empty()).await;
        assert!(node.report_of(1).unwrap().is_unhealthy);
    });
}

#[test]
fn an_unreadable_sector_costs_one_container_its_health() {
    simulated(6, async {
        let mut node = TestDatanode::new().await;
        let small = node.write(1, 1, &pattern(1, 3000)).await.unwrap();
        let large = node.write(1, 2, &pattern(2, 200_000)).await.unwrap();
        let other = node.write(2, 1, &pattern(3, 3000)).await.unwrap();

        node.disk.make_unreadable(NAME, 8192 + 4096 + 70_000, 10);
        assert_eq!(node.read(&large, 0, 200_000).await.unwrap_err().status, Status::Corrupt);
        assert!(node.report_of(1).unwrap().is_unhealthy);
        assert!(!node.datanode.report().0.is_failed);
        assert!(node.read(&small, 0, 3000).await.unwrap() == pattern(1, 3000));

        // If recovery finds the damage, the container is sealed and its readable blocks are served.
        for sector in [Some(8192 + 4096 + 70_000), Some(0), None] {
            node.disk.crash(1);
            node.datanode.shutdown().await;
            if let Some(sector) = sector {
                node.disk.make_unreadable(NAME, sector, 10);
            }
            node.reopen().await;
            let report = node.report_of(1).unwrap();
            assert!(
                report.is_sealed
                    && report.is_unhealthy
                    && report.condition == ReplicaCondition::Whole
            );
            assert!(node.read(&small, 0, 3000).await.unwrap() == pattern(1, 3000));
            assert!(node.read(&other, 0, 3000).await.unwrap() == pattern(3, 3000));
            assert!(!node.datanode.report().0.is_failed);
        }
    });
}

#[test]
fn a_file_that_is_gone_is_a_lost_replica_until_it_is_dropped() {
    simulated(7, async {
        let mut node = TestDatanode::new().await;
        node.write(1, 1, b"bytes").await.unwrap();
        node.datanode.shutdown().await;
        node.disk.kill();
        node.disk.remove(NAME).unwrap();
        node.reopen().await;

        for is_orderly in [true, false] {
            let report = node.report_of(1).unwrap();
            assert_eq!(
                (report.condition, report.generation),
                (ReplicaCondition::Lost, Generation(1))
            );
            assert_eq!(node.write(1, 2, b"beside it").await.unwrap_err().status, Status::Refused);
            node.command(1, DatanodeAction::Close).await;
            tokio::time::sleep(Duration::from_secs(1)).await;
            assert_eq!(
                node.report_of(1).unwrap().condition,
                ReplicaCondition::Lost,
                "no empty one in its place"
            );
            node.restart(is_orderly).await;
        }

        node.command(1, DatanodeAction::DeleteReplica).await;
        wait_for_report(&node, 1, ReplicaCondition::Dropped).await;
        node.restart(true).await;
        assert!(node.report_of(1).is_none());
    });
}

#[test]
fn commands_for_what_was_never_here_end() {
    simulated(8, async {
        let mut node = TestDatanode::new().await;
        node.command(1, DatanodeAction::Close).await;
        node.until(|node| node.report_of(1).is_some_and(|report| report.is_sealed)).await;
        let report = node.report_of(1).unwrap();
        assert_eq!((report.block_count, report.generation), (0, Generation(1)));
        assert_eq!(node.write(1, 1, b"late").await.unwrap_err().status, Status::Refused);

        // Ids that were deleted before the first block arrived stay unwritable. Others may be
        // written.
        node.command(
            2,
            DatanodeAction::DeleteBlocks { transaction: 1, blocks: vec![LocalId(5)], purged: 0 },
        )
        .await;
        node.until(|node| node.report_of(2).is_some_and(|report| report.deletion_done == 1)).await;
        assert_eq!(node.write(2, 5, b"dead").await.unwrap_err().status, Status::Refused);
        node.write(2, 6, b"alive").await.unwrap();

        // A missing copy was never verified or is lost. No empty replica is created in its place.
        let mut close = node.make_command(3, DatanodeAction::Close);
        close.generation = Generation(2);
        node.scm.command(vec![close]);
        wait_for_report(&node, 3, ReplicaCondition::Lost).await;
        assert!(node.report_of(3).is_none());

        node.command(4, DatanodeAction::DeleteReplica).await;
        wait_for_report(&node, 4, ReplicaCondition::Dropped).await;

        node.restart(false).await;
        assert!(node.report_of(1).unwrap().is_sealed);
        assert_eq!(node.report_of(2).unwrap().deletion_done, 1);
    });
}

#[tokio::test]
async fn a_directory_that_disappears_is_a_failed_disk() {
    let dir = tempfile::tempdir().unwrap();
    let io = platform::fs::open_own_dir(&dir.path().join("disk")).unwrap();
    let config = DatanodeConfig::new(ClusterId(crate::harness::uuid_of(1)));
    let opened = tokio::task::spawn_blocking(move || Datanode::open(config, io));
    let datanode = opened.await.unwrap().unwrap();
    datanode.start(Arc::new(FakeScm::default()), Arc::new(Datanodes::local_only()));
    datanode.wait_registered().await;
    assert!(!datanode.has_failed());

    std::fs::rename(dir.path().join("disk"), dir.path().join("away")).unwrap();
    let is_failed = async {
        while !datanode.has_failed() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(15), is_failed).await.unwrap();
    datanode.shutdown().await;
}

#[test]
fn a_killed_node_does_nothing_more_and_its_successor_finds_what_was_acknowledged() {
    for seed in 0..8 {
        simulated(seed, async {
            let disk = SimulatedDisk::new(1 << 28);
            let here = disk.clone();
            let machine = Machine::simulated(2, None);
            let node = machine
                .run(async move {
                    let node = TestDatanode::on(here, |_| {}).await;
                    for local in 0..4 {
                        node.write(1, local, &pattern(local, 20_000)).await.unwrap();
                    }
                    // This block is cut off while it is being streamed.
                    let streaming = node.clone();
                    platform::task::spawn(async move {
                        let run = ChunkRun::new(Bytes::from(pattern(9, 65_536)));
                        let body = futures_util::stream::iter(0..30).then(move |_| {
                            let run = run.clone();
                            async move {
                                tokio::time::sleep(Duration::from_millis(1)).await;
                                Ok(run)
                            }
                        });
                        let request = streaming.write_request(1, 100, 30 * 65_536);
                        streaming.datanode.write_block(request, Box::pin(body)).await.map(|_| ())
                    });
                    tokio::time::sleep(Duration::from_millis(seed * 5)).await;
                    node
                })
                .await;
            let entry = node
                .write(1, 3, &pattern(3, 20_000))
                .await
                .expect("the repeat of a write is answered");

            // The power fails first, then the tasks end. Dropping them must not write anything
            // more.
            disk.crash(seed);
            let at_the_cut = disk.trace_hash();
            machine.kill("the test");
            tokio::time::sleep(Duration::from_secs(20)).await;
            assert_eq!(disk.trace_hash(), at_the_cut);

            let config = node.config.clone();
            drop(node);
            let again =
                Machine::simulated(2, None).run(TestDatanode::on(disk, |set| *set = config)).await;
            assert!(again.read(&entry, 0, 20_000).await.unwrap() == pattern(3, 20_000));
            assert!(again.report_of(1).unwrap().is_sealed);
        });
    }
}

#[test]
fn an_scm_that_has_forgotten_hears_all_again() {
    simulated(10, async {
        let node = TestDatanode::new().await;
        node.write(1, 1, b"bytes").await.unwrap();
        wait_for_report(&node, 1, ReplicaCondition::Whole).await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        node.scm.requests.lock().clear();
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert!(reports_sent(&node, 1).is_empty(), "nothing is new");

        node.scm.interval_ms.store(60_000, std::sync::atomic::Ordering::SeqCst);
        node.scm.has_forgotten.store(true, std::sync::atomic::Ordering::SeqCst);
        wait_for_report(&node, 1, ReplicaCondition::Whole).await;
        let registers = |request: &ScmRequest| matches!(request, ScmRequest::RegisterDatanode(_));
        assert_eq!(node.scm.requests.lock().iter().filter(|request| registers(request)).count(), 1);

        // Everything is reported again once an hour.
        tokio::time::sleep(Duration::from_secs(1)).await;
        node.scm.requests.lock().clear();
        tokio::time::sleep(Duration::from_secs(62 * 60)).await;
        assert_eq!(reports_sent(&node, 1).len(), 1);
    });
}

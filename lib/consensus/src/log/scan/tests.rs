//! What damage to the log costs a replica with peers. Replicas without peers are in
//! `tests/damaged_log.rs`.

use std::sync::Arc;

use platform::simulated::SimulatedDisk;
use store::ReplicaIdentity;
use uuid::Uuid;

use super::*;
use crate::log::{Log, SegmentedLog};

const CHECKPOINT: u64 = 40;
const LAST: u64 = 60;

fn entry(index: u64) -> Entry {
    Entry { index, term: 3, data: vec![index as u8; 100].into(), ..Entry::default() }
}

/// Returns a log that was killed, and the position of each entry's data.
fn killed() -> (SimulatedDisk, LogConfig, Vec<u64>) {
    let disk = SimulatedDisk::new(16 << 20);
    let config = LogConfig {
        disk: Arc::new(disk.clone()),
        identity: ReplicaIdentity { cluster_id: Uuid::from_u128(7), raft_id: 2 },
        first_segment_bytes: 64 << 10,
        segment_bytes: 64 << 10,
        name: "test".to_owned(),
        checkpoint: CHECKPOINT,
    };

    let mut log = SegmentedLog::create(config.clone()).unwrap();
    for index in 1..=LAST {
        let hard_state = HardState { term: 3, vote: 3, commit: index - 1, ..HardState::default() };
        log.append(&[entry(index)], &hard_state).unwrap();
        log.sync().unwrap();
    }
    drop(log);

    let bytes = disk.contents("log.0000000000000001").unwrap();
    let offset_of = |index: u64| {
        bytes.windows(100).position(|window| window == &entry(index).data[..]).unwrap() as u64
    };
    (disk, config, (1..=LAST).map(offset_of).collect())
}

fn scan_after(damage: &[(u64, u64)]) -> LogScan {
    let (disk, config, offsets) = killed();
    for (index, length) in damage {
        disk.damage(
            "log.0000000000000001",
            offsets[*index as usize - 1],
            &vec![0xa5; *length as usize],
        );
    }
    LogScan::read(&*config.disk, config.identity, (CHECKPOINT, 3)).unwrap()
}

#[test]
fn a_replica_with_peers_loses_nothing_below_its_checkpoint() {
    assert!(scan_after(&[]).is_lossless(false));
    assert!(scan_after(&[(5, 1), (17, 900), (CHECKPOINT, 1)]).is_lossless(false));
    let damaged = scan_after(&[(CHECKPOINT + 1, 1)]);
    assert!(!damaged.is_lossless(false) && !damaged.is_lossless(true));
    assert_eq!((damaged.kept().count(), damaged.lost()), (0, Some(LAST - CHECKPOINT)));
    assert_eq!(damaged.into_entries().len() as u64, LAST - CHECKPOINT - 1);
}

#[test]
fn the_new_log_keeps_the_applied_entries_that_a_backup_may_lack() {
    for (damaged, first) in [(8, 10), (CHECKPOINT - 2, CHECKPOINT), (CHECKPOINT, CHECKPOINT + 1)] {
        let (disk, config, offsets) = killed();
        disk.damage("log.0000000000000001", offsets[damaged as usize - 1], b"!");
        let scan = |checkpoint| LogScan::read(&disk, config.identity, (checkpoint, 3)).unwrap();
        scan(CHECKPOINT).rebuild(&config).unwrap();

        assert!(scan(first - 1).is_lossless(true), "a rebuilt state can go on from there");
        assert!(!scan(first - 2).is_lossless(true));
        let log = SegmentedLog::open(config.clone()).unwrap();
        let kept = log.entries(log.first_index(), LAST + 1, u64::MAX).unwrap();
        assert_eq!(kept, (first..=LAST).map(entry).collect::<Vec<_>>());
    }
}

#[test]
fn a_log_that_is_gone_has_lost_an_unknown_number_of_entries() {
    let (_, config, _) = killed();
    config.disk.remove("log.0000000000000001").unwrap();
    let scan = LogScan::read(&*config.disk, config.identity, (CHECKPOINT, 3)).unwrap();
    assert_eq!(scan.lost(), None);
    assert!(!scan.is_lossless(true));
}

#[test]
fn a_vote_that_may_be_lost_is_not_guessed() {
    let (disk, config, offsets) = killed();
    // Damages each hard state from this entry on. The next entry's record begins 64 bytes later and
    // stays readable.
    for offset in &offsets[CHECKPOINT as usize - 1..] {
        disk.damage("log.0000000000000001", offset + 104 + 40, &[0xa5]);
    }
    let scan = LogScan::read(&*config.disk, config.identity, (CHECKPOINT, 3)).unwrap();
    assert!(scan.is_lossless(true), "without peers a vote means nothing");
    assert!(!scan.is_lossless(false));
}

#[test]
fn the_new_log_keeps_vote_and_entries_whatever_step_a_crash_falls_on() {
    for operations in 1.. {
        let (disk, config, offsets) = killed();
        disk.damage("log.0000000000000001", offsets[7], b"!");

        disk.crash_after(operations, operations);
        let made = LogScan::read(&*config.disk, config.identity, (CHECKPOINT, 3))
            .and_then(|scan| scan.rebuild(&config));
        let is_over = disk.cancel_crash();
        if is_over {
            assert_eq!(made.unwrap(), ["damaged.0000000000000001"]);
        }

        let log = match SegmentedLog::open(config.clone()) {
            Ok(log) => log,
            Err(_) => {
                let scan = LogScan::read(&*config.disk, config.identity, (CHECKPOINT, 3)).unwrap();
                assert!(scan.is_lossless(false), "after {operations}");
                scan.rebuild(&config).unwrap();
                SegmentedLog::open(config.clone()).unwrap()
            }
        };

        let kept = log.entries(CHECKPOINT + 1, LAST + 1, u64::MAX).unwrap();
        assert_eq!(
            kept,
            (CHECKPOINT + 1..=LAST).map(entry).collect::<Vec<_>>(),
            "after {operations}"
        );
        assert_eq!((log.hard_state().term, log.hard_state().vote), (3, 3));
        if is_over {
            return;
        }
    }
}

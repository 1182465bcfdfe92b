//! Snapshots from end to end, with damage and crashes.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use futures_util::StreamExt;
use platform::database::pages::ReadFrom;
use platform::database::scan::ScanSpeed;
use platform::disk::DiskIo;
use platform::machine::Machine;
use platform::simulated::SimulatedDisk;
use proptest::prelude::*;

use super::*;
use crate::rows::Rows;
use crate::space::SpaceReserve;
use crate::system_table::ReplicaIdentity;

const FRUIT: Table = Table::new(0, "fruit");
const COLOUR: Table = Table::new(1, "colour");
const TABLES: &[Table] = &[FRUIT, COLOUR];
const CLUSTER: Uuid = Uuid::from_u128(5);

fn config(disk: &SimulatedDisk, raft_id: u64) -> StateConfig {
    config_on(Arc::new(disk.clone()), raft_id)
}

fn config_on(disk: Arc<dyn DiskIo>, raft_id: u64) -> StateConfig {
    StateConfig {
        group: "test".to_owned(),
        disk: Arc::clone(&disk),
        identity: ReplicaIdentity { cluster_id: CLUSTER, raft_id },
        cache_bytes: 4 << 20,
        tables: TABLES,
        reserve: Arc::new(SpaceReserve::open(&disk, 1 << 20).unwrap()),
        free_min_bytes: 0,
        voters: Vec::new(),
    }
}

/// Returns a state with this many rows, applied up to `index`.
fn filled(disk: &SimulatedDisk, raft_id: u64, index: u64, rows: u32) -> StateFile {
    let state = StateFile::create(&config(disk, raft_id)).unwrap();
    state.store_level(FeatureLevel::BASELINE).unwrap();
    put(&state, index, 0, 0..rows);
    state.checkpoint().unwrap();
    state
}

fn put(state: &StateFile, index: u64, state_hash: u128, rows: std::ops::Range<u32>) -> u128 {
    let mut batch = state.batch(state_hash).unwrap();
    for row in rows {
        batch.begin_entry();
        let table = TABLES[row as usize % 2];
        batch.put(table, &row.to_be_bytes(), format!("value {row}").as_bytes()).unwrap();
    }
    let state_hash = batch.state_hash();

    let roles = MemberRoles { voters: vec![1, 2, 3], ..MemberRoles::default() };
    let progress = AppliedProgress {
        applied_index: index,
        applied_term: 2,
        state_hash,
        roles,
        former: vec![9],
        ..AppliedProgress::default()
    };
    batch.commit(Some(&progress));
    state_hash
}

fn source(state: &StateFile) -> SnapshotSource {
    state.checkpoint().unwrap();
    SnapshotSource::new(state.pin().unwrap(), CLUSTER).unwrap()
}

fn streamed(mut source: SnapshotSource) -> (Bytes, Vec<Bytes>) {
    let mut pieces = Vec::new();
    while let Some(piece) = source.next_records().unwrap() {
        pieces.extend(piece.chunks(SNAPSHOT_PIECE_BYTES).map(Bytes::copy_from_slice));
    }
    (source.head().encode(), pieces)
}

fn first_error(source: &mut SnapshotSource) -> SnapshotError {
    loop {
        match source.next_records() {
            Ok(records) => assert!(records.is_some(), "the stream has ended"),
            Err(error) => return error,
        }
    }
}

fn begin(
    config: StateConfig,
    slot: &ReceiverSlot,
    head: &[u8],
) -> Result<SnapshotReceiver, SnapshotError> {
    SnapshotReceiver::begin(config, slot, SnapshotHead::decode(head)?, 0)
}

fn receive(
    config: StateConfig,
    head: &[u8],
    pieces: &[Bytes],
) -> Result<ReceivedSnapshot, SnapshotError> {
    let mut receiver = begin(config, &ReceiverSlot::default(), head)?;
    for piece in pieces {
        receiver.push(piece)?;
    }
    receiver.finish()
}

fn count(state: &StateFile) -> u32 {
    let mut count = 0;
    for table in TABLES {
        let view = state.view().unwrap();
        view.scan(*table, b"", None, &mut |_, _| {
            count += 1;
            ControlFlow::Continue(())
        })
        .unwrap();
    }
    count
}

#[test]
fn many_rows_arrive_although_writes_go_on() {
    let (from, to) = (SimulatedDisk::new(256 << 20), SimulatedDisk::new(256 << 20));
    let sender = filled(&from, 1, 70, 100_000);
    let source = source(&sender);
    let expected = source.head().state_hash;
    put(&sender, 71, expected, 100_000..100_100);
    let (head, pieces) = streamed(source);
    assert!(pieces.len() > 10);

    let old = filled(&to, 2, 3, 10);
    let view = old.view().unwrap();
    let received = receive(config(&to, 2), &head, &pieces).unwrap();
    assert_eq!(received.progress().applied_index, 70);
    let (state, progress) = received.install().unwrap();

    assert_eq!(
        (progress.applied_index, progress.applied_term, progress.state_hash),
        (70, 2, expected)
    );
    assert!(progress.installed && progress.roles.voters == [1, 2, 3] && progress.former == [9]);
    assert_eq!(count(&state), 100_000);

    drop(old);
    assert!(
        view.contains(FRUIT, &8u32.to_be_bytes()).unwrap()
            && !view.contains(FRUIT, &10u32.to_be_bytes()).unwrap()
    );
    drop(state);
    assert_eq!(StateFile::open(&config(&to, 2)).unwrap().1.applied_index, 70);
}

#[test]
fn no_flipped_byte_and_no_early_end_is_taken() {
    let (from, to) = (SimulatedDisk::new(64 << 20), SimulatedDisk::new(64 << 20));
    let (head, pieces) = streamed(source(&filled(&from, 1, 7, 6)));
    drop(filled(&to, 2, 3, 2));
    let stream = pieces.concat();

    for at in 0..head.len() {
        let mut damaged = head.to_vec();
        damaged[at] ^= 0x10;
        assert!(receive(config(&to, 2), &damaged, &pieces).is_err(), "byte {at} of the head");
    }

    for at in 0..stream.len() {
        let mut damaged = stream.clone();
        damaged[at] ^= 0x10;
        assert!(receive(config(&to, 2), &head, &[damaged.into()]).is_err(), "byte {at}");
        assert!(receive(config(&to, 2), &head, &[Bytes::copy_from_slice(&stream[..at])]).is_err());
    }

    let twice = [stream.clone(), stream.clone()].concat();
    assert!(receive(config(&to, 2), &head, &[twice.into()]).is_err(), "bytes behind the end");
    assert!(to.contents(STATE_NEW).is_none(), "a broken stream leaves nothing");

    let bytes: Vec<Bytes> = stream.iter().map(|byte| Bytes::copy_from_slice(&[*byte])).collect();
    drop(receive(config(&to, 2), &head, &bytes).unwrap());
    assert!(to.contents(STATE_NEW).is_none());
    assert_eq!(StateFile::open(&config(&to, 2)).unwrap().1.applied_index, 3);
}

#[test]
fn one_receiver_at_a_time_and_none_for_a_foreign_cluster() {
    let (from, to) = (SimulatedDisk::new(64 << 20), SimulatedDisk::new(64 << 20));
    let (head, _) = streamed(source(&filled(&from, 1, 7, 6)));
    let slot = ReceiverSlot::default();
    let first = begin(config(&to, 2), &slot, &head).unwrap();
    assert!(matches!(begin(config(&to, 2), &slot, &head), Err(SnapshotError::Busy)));
    assert!(to.contents(STATE_NEW).is_some(), "the second leaves the first alone");
    drop(first);
    let mut foreign = config(&to, 2);
    foreign.identity.cluster_id = Uuid::from_u128(6);
    assert!(matches!(begin(foreign, &slot, &head), Err(SnapshotError::Foreign { .. })));
    assert!(begin(config(&to, 2), &slot, &head).is_ok());
}

#[test]
fn a_bad_database_does_not_spread() {
    let disk = SimulatedDisk::new(64 << 20);
    let state = filled(&disk, 1, 7, 6);
    put(&state, 8, 1, 0..0);
    let mut source = source(&state);
    assert!(matches!(first_error(&mut source), SnapshotError::HashMismatch));
}

#[test]
fn an_install_that_crashes_anywhere_leaves_the_old_or_the_new() {
    let from = SimulatedDisk::new(64 << 20);
    let (head, pieces) = streamed(source(&filled(&from, 1, 7, 40)));
    let mut seen = [0, 0];
    for operations in 1.. {
        let to = SimulatedDisk::new(64 << 20);
        let old = filled(&to, 2, 3, 2);
        old.database().close();
        to.sync_names().unwrap();

        // A handle that has locked the disk dies with the machine, so nothing reaches the disk
        // after the crash.
        let handle = to.clone();
        assert!(handle.lock().unwrap());
        let taken = config_on(Arc::new(handle), 2);
        to.crash_after(operations, operations);
        // As a simulated node, its end at a failed sync does not end the test.
        let run = || receive(taken, &head, &pieces).and_then(ReceivedSnapshot::install).map(drop);
        let installed = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            Machine::simulated(1, None).enter(run)
        }));
        if to.cancel_crash() {
            installed.unwrap().unwrap();
            break;
        }

        let (state, progress) = StateFile::open(&config(&to, 2)).unwrap();
        let is_new = progress.applied_index == 7;
        assert_eq!(
            (progress.applied_index, progress.installed),
            if is_new { (7, true) } else { (3, false) }
        );
        assert_eq!(count(&state), if is_new { 40 } else { 2 }, "after {operations}");
        assert!(to.contents(STATE_NEW).is_none());
        seen[usize::from(is_new)] += 1;
    }
    assert!(seen[0] > 5 && seen[1] > 0, "{seen:?}");
}

#[test]
fn a_full_disk_refuses_the_rows_and_keeps_its_reserve() {
    let from = SimulatedDisk::new(256 << 20);
    let (head, pieces) = streamed(source(&filled(&from, 1, 70, 60_000)));
    let to = SimulatedDisk::new(64 << 20);
    let old = filled(&to, 2, 3, 10);
    let available = to.space().unwrap().available;

    // The space that others need is left to them, from the beginning and on the way.
    let decoded = SnapshotHead::decode(&head).unwrap();
    for free_min in [available + 1, available - (2 << 20)] {
        let slot = ReceiverSlot::default();
        let outcome = SnapshotReceiver::begin(config(&to, 2), &slot, decoded.clone(), free_min)
            .and_then(|mut receiver| {
                pieces.iter().try_for_each(|piece| receiver.push(piece))?;
                receiver.finish()
            });
        let Err(refused) = outcome else { panic!("it took {available} bytes") };
        assert!(matches!(refused, SnapshotError::ReceiverFull { .. }), "{refused}");
        assert!(refused.to_string().contains(STATE_NEW));
        assert!(to.contents(STATE_NEW).is_none() && to.space().unwrap().available == available);
    }

    // The disk gets full all the same. The reserve is for others.
    to.set_capacity((64 << 20) - available + (1 << 20));
    let Err(refused) = receive(config(&to, 2), &head, &pieces) else { panic!("it had room") };
    assert!(refused.to_string().contains(STATE_NEW), "{refused}");
    assert!(to.contents(STATE_RUNS).is_none());
    assert_eq!(to.contents(crate::space::RESERVE).unwrap().len(), 1 << 20);
    assert_eq!(count(&old), 10, "the old rows live on");
}

/// Changes rows in one transaction. A length of `None` deletes the row.
fn change(state: &StateFile, changes: &[(usize, u16, Option<usize>)]) {
    let mut progress = super::super::get_progress(state).unwrap();
    let mut batch = state.batch(progress.state_hash).unwrap();
    for &(table, number, length) in changes {
        let row_key = number.to_string().repeat(usize::from(number % 40) + 1);
        let (table, row_key) = (TABLES[table], row_key.as_bytes());
        match length {
            Some(length) => batch.put(table, row_key, &vec![number as u8; length]).unwrap(),
            None => drop(batch.delete(table, row_key).unwrap()),
        }
    }
    progress.state_hash = batch.state_hash();
    batch.commit(Some(&progress));
}

type AllRows = BTreeMap<(String, Vec<u8>), Vec<u8>>;

/// Returns the rows as redb's iterator gives them.
fn iterated(state: &StateFile) -> AllRows {
    let (view, mut rows) = (state.view().unwrap(), AllRows::new());
    for table in TABLES {
        let mut visit = |row_key: &[u8], value: &[u8]| {
            rows.insert((table.name().to_owned(), row_key.to_vec()), value.to_vec());
            ControlFlow::Continue(())
        };
        view.scan(*table, b"", None, &mut visit).unwrap();
    }
    rows
}

fn batches() -> impl Strategy<Value = Vec<Vec<(usize, u16, Option<usize>)>>> {
    // Some values are larger than a page.
    let length = prop_oneof![30 => 0..300_usize, 1 => 3000..20_000_usize];
    let change = (0..2_usize, 0..1500_u16, prop::option::weighted(0.8, length));
    prop::collection::vec(prop::collection::vec(change, 0..600), 0..6)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn a_walk_gives_the_rows_of_redbs_iterator_whatever_is_written_meanwhile(
        before in batches(),
        meanwhile in batches(),
        is_reopened: bool,
    ) {
        let disk = SimulatedDisk::new(256 << 20);
        let mut state = filled(&disk, 1, 7, 0);
        before.iter().for_each(|changes| change(&state, changes));
        state.checkpoint().unwrap();
        if is_reopened {
            drop(state);
            state = StateFile::open(&config(&disk, 1)).unwrap().0;
        }

        let (expected, pinned) = (iterated(&state), state.pin().unwrap());
        let (mut walk, mut found) = (pinned.walk(ReadFrom::Medium).unwrap(), AllRows::new());
        let mut visit = |table: &str, row_key: &[u8], _: &[u8], value: Option<&[u8]>| {
            let row = (table.to_owned(), row_key.to_vec());
            assert!(table == "consensus" || found.insert(row, value.unwrap().to_vec()).is_none());
        };
        for changes in &meanwhile {
            change(&state, changes);
            state.checkpoint().unwrap();
        }
        while pinned.step(&mut walk, &mut visit).unwrap().is_some() {}
        prop_assert!(found == expected);
    }
}

/// Returns a state whose keys were inserted in no order.
fn scattered(disk: &SimulatedDisk, rows: u16) -> StateFile {
    let state = filled(disk, 1, 7, 0);
    for first in (0..rows).step_by(1000) {
        let row = |number: u16| (usize::from(number % 2), number.wrapping_mul(40_503), Some(300));
        change(&state, &(first..first + 1000).map(row).collect::<Vec<_>>());
        state.checkpoint().unwrap();
    }
    state
}

#[test]
fn a_large_state_is_sent_and_merged_in_few_reads() {
    let (from, to) = (SimulatedDisk::new(256 << 20), SimulatedDisk::new(256 << 20));
    let sender = scattered(&from, 40_000);
    let (source, reads_before) = (source(&sender), from.read_counts().reads);
    let (head, pieces) = streamed(source);
    // The rows fill over 4,000 leaves.
    let reads = from.read_counts().reads - reads_before;
    assert!(reads < 60, "{reads} reads");

    let mut receiver = begin(config(&to, 2), &ReceiverSlot::default(), &head).unwrap();
    receiver.push(records::PADDING).unwrap();
    pieces.iter().for_each(|piece| receiver.push(piece).unwrap());
    assert!(to.contents(STATE_RUNS).is_some_and(|runs| runs.len() > 4 << 20));
    let (state, _) = receiver.finish().unwrap().install().unwrap();
    assert!(iterated(&state) == iterated(&sender) && to.contents(STATE_RUNS).is_none());
}

#[test]
fn a_damaged_run_is_not_merged() {
    let (from, to) = (SimulatedDisk::new(256 << 20), SimulatedDisk::new(256 << 20));
    let (head, pieces) = streamed(source(&scattered(&from, 20_000)));
    let mut receiver = begin(config(&to, 2), &ReceiverSlot::default(), &head).unwrap();
    pieces.iter().for_each(|piece| receiver.push(piece).unwrap());
    to.damage(STATE_RUNS, 1 << 20, b"\xff\xfe");
    assert!(matches!(receiver.finish(), Err(SnapshotError::Damaged(_))));
    assert!(to.contents(STATE_RUNS).is_none() && to.contents(STATE_NEW).is_none());
}

#[test]
fn damage_in_a_walk_names_the_file_and_an_unused_bad_sector_is_none() {
    let disk = SimulatedDisk::new(64 << 20);
    let state = scattered(&disk, 2000);
    let mut outcomes = BTreeMap::<_, u32>::new();
    let mut sources: Vec<_> = (0..120).map(|_| source(&state)).collect();
    let image = disk.contents(STATE).unwrap();

    for (number, source) in sources.iter_mut().enumerate() {
        let at = 4096 * (1 + 3 * number) + if number % 3 == 0 { 0 } else { 1500 };
        match number % 3 {
            2 => disk.make_unreadable(STATE, at as u64, 1),
            _ => disk.damage(STATE, at as u64, &[!image[at]]),
        }
        let outcome =
            std::iter::from_fn(|| source.next_records().transpose()).find_map(Result::err);
        if let Some(error) = &outcome {
            assert!(error.is_state_damaged() && error.to_string().contains(STATE), "{error}");
        }
        *outcomes.entry((number % 3, outcome.is_some())).or_default() += 1;
        disk.make_readable();
        disk.damage(STATE, at as u64, &[image[at]]);
    }
    assert_eq!(outcomes.len(), 6, "{outcomes:?}");
}

#[test]
fn a_reader_gives_up_before_its_checkpoint_takes_the_space_of_commands() {
    let disk = SimulatedDisk::new(48 << 20);
    let state = scattered(&disk, 2000);
    let (mut source, free) = (source(&state), disk.space().unwrap().available);
    while source.checkpoint().check_space().is_ok() {
        change(&state, &(0..2000).map(|number| (0, number, Some(300))).collect::<Vec<_>>());
        state.checkpoint().unwrap();
    }
    let left = disk.space().unwrap().available;
    assert!((free * 4 / 10..free * 7 / 10).contains(&left), "{left} of {free}");
    assert_eq!(source.checkpoint().speed(ScanSpeed::Background), ScanSpeed::Full);
    assert!(matches!(first_error(&mut source), SnapshotError::OutOfSpace { .. }));
}

#[tokio::test(start_paused = true)]
async fn a_reader_that_takes_nothing_releases_its_checkpoint() {
    let disk = SimulatedDisk::new(64 << 20);
    let state = scattered(&disk, 4000);
    let users = Arc::strong_count(state.database());
    let mut pieces = source(&state).into_stream(Arc::default(), ScanSpeed::Full, |_| panic!());

    tokio::time::sleep(std::time::Duration::from_secs(50)).await;
    assert!(Arc::strong_count(state.database()) > users);
    tokio::time::sleep(std::time::Duration::from_secs(20)).await;
    assert_eq!(Arc::strong_count(state.database()), users);
    assert!(pieces.next().await.unwrap().is_ok());
    assert!(pieces.next().await.unwrap().unwrap_err().message.contains("no progress"));
}

#[test]
fn a_snapshot_from_before_the_baseline_is_rejected_unless_it_is_empty() {
    for rows in [0, 1] {
        let state = filled(&SimulatedDisk::new(64 << 20), 1, 5, rows);
        state.store_level(FeatureLevel::INITIAL).unwrap();
        match SnapshotHead::decode(&streamed(source(&state)).0) {
            Ok(_) => assert_eq!(rows, 0),
            Err(error) => assert!(rows == 1 && matches!(error, SnapshotError::TooOld), "{error}"),
        }
    }
}

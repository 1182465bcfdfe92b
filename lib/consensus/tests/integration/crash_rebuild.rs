//! A sole voter on a simulated disk: its backup, its rebuild and its scrub, with damage and with a
//! power cut at every operation.
//!
//! Each run of the group is a simulated node, so the end of its process does not end the test.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use consensus::{
    BACKUP_INTERVAL, BackupConfig, BackupFollower, BackupStep, Group, GroupConfig, GroupService,
    OpenError, backup_end,
};
use platform::disk::DiskIo;
use platform::machine::Machine;
use platform::simulated::SimulatedDisk;
use platform::task;
use store::Rows;
use wire::cluster::group::{ProtectionInfo, ProtectionState};
use wire::cluster::recovery::{DiskOffer, GroupReply, GroupRequest, VerifyWatermarks};

use crate::common::{COUNTER, REGISTER, Registers, planner, propose, read, recover};

const STATE: &str = "state.redb";
/// The directory of the backup. The group has none if it does not exist.
const BACKUP: &str = "backup";
const DISK_BYTES: u64 = 256 << 20;

/// The number of registers in the snapshot of [`filled`], in its whole backup, and in its group.
const IN_SNAPSHOT: u64 = 100;
const IN_BACKUP: u64 = 190;
const REGISTERS: u64 = 200;

fn config(disk: &SimulatedDisk) -> GroupConfig {
    let (backup, cluster_id) = (backup_dir(disk), uuid::Uuid::from_u128(77));
    GroupConfig {
        backup: Some(backup).filter(|dir| backup_end(dir, cluster_id).is_some()),
        watermarks: Some(Arc::default()),
        first_level: wire::cluster::upgrade::FeatureLevel::newest(),
        log_segment_bytes: 128 << 10,
        cache_bytes: 1 << 20,
        checkpoint_interval: Duration::from_secs(3600),
        disk_free_min_bytes: 1 << 20,
        reserve_bytes: 1 << 20,
        ..GroupConfig::new("test", Arc::new(disk.clone()), cluster_id)
    }
}

fn backup_dir(disk: &SimulatedDisk) -> Arc<dyn DiskIo> {
    Arc::new(disk.directory(BACKUP))
}

fn follower(disk: &SimulatedDisk, config: &GroupConfig) -> BackupFollower {
    BackupFollower::new(BackupConfig {
        name: BACKUP.to_owned(),
        disk: backup_dir(disk),
        cluster_id: config.cluster_id,
        segment_bytes: config.log_segment_bytes,
        free_min_bytes: config.disk_free_min_bytes,
        scrub_interval: config.scrub_interval,
    })
}

/// Does what a node does for the backup of its sole voter.
async fn keep_backup(group: Group<Registers>, mut follower: BackupFollower) {
    while follower.open().await.is_ok() {
        let backup = Some(follower.status());
        let disks = vec![DiskOffer { is_for_state_rebuild: true, backup, ..DiskOffer::default() }];
        let shown = GroupRequest::VerifyWatermarks(VerifyWatermarks {
            disks,
            ..VerifyWatermarks::default()
        });
        let step = match group.serve(shown).await {
            Ok(GroupReply::Verdict(it)) => follower.step(&group, (it.state_bytes, 0)).await.ok(),
            _ => None,
        };
        if step != Some(BackupStep::More) {
            tokio::time::sleep(BACKUP_INTERVAL).await;
        }
    }
}

fn scrubbing(disk: &SimulatedDisk) -> GroupConfig {
    GroupConfig { scrub_interval: Duration::ZERO, ..config(disk) }
}

/// Returns settings with which redb reads its pages from the file every time.
fn uncached(disk: &SimulatedDisk) -> GroupConfig {
    GroupConfig { cache_bytes: 0, ..config(disk) }
}

/// Opens the group, runs `work` and kills the process. Returns `None` if the process ended itself.
async fn run<T: Send + 'static, F: Future<Output = T> + Send>(
    disk: &SimulatedDisk,
    config: GroupConfig,
    work: impl FnOnce(Group<Registers>) -> F + Send + 'static,
) -> Option<Result<T, OpenError>> {
    let after_replay = async move |group: Group<Registers>| {
        group.wait_leader().await.unwrap();
        work(group).await
    };
    run_before_replay(disk, config, after_replay).await
}

async fn run_before_replay<T: Send + 'static, F: Future<Output = T> + Send>(
    disk: &SimulatedDisk,
    config: GroupConfig,
    work: impl FnOnce(Group<Registers>) -> F + Send + 'static,
) -> Option<Result<T, OpenError>> {
    let follower = disk.directory(BACKUP).exists().then(|| follower(disk, &config));
    let process = async move {
        let group = Group::open(config, Registers::new())?;
        if let Some(follower) = follower {
            task::spawn(keep_backup(group.clone(), follower));
        }
        // Dropping the last handle would stop the group in order.
        std::mem::forget(group.clone());
        Ok(work(group).await)
    };
    let machine = Machine::simulated(1, None);
    let outcome = machine.enter(|| task::spawn(process)).await;
    let has_aborted = machine.end_reason().is_some();
    machine.kill("the test");
    disk.kill();

    // A task in the background may abort just after the work has ended.
    assert!(outcome.is_ok() || has_aborted, "only an abort may end the process");
    outcome.ok().filter(|_| !has_aborted)
}

/// Waits on the paused clock until the protection is as wanted.
async fn until(group: &Group<Registers>, is_wanted: impl Fn(ProtectionInfo) -> bool) {
    for _ in 0..10_000 {
        if is_wanted(group.info().protection) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("it stays {:?}", group.info().protection);
}

fn value(number: u64) -> String {
    format!("value-{number:04}-{}", "x".repeat(100))
}

async fn set(group: &Group<Registers>, number: u64) {
    propose(group, &format!("set r{number} {}", value(number))).await;
}

/// Returns the disk of a killed group. Its rows are in the backup's snapshot, in the backup's entries
/// and in the live log.
async fn filled() -> SimulatedDisk {
    let disk = SimulatedDisk::new(DISK_BYTES);
    let fill = async |group: Group<Registers>| {
        for number in 0..IN_SNAPSHOT {
            set(&group, number).await;
        }
        add_ballast(&group).await;
        group.shutdown().await;
    };
    run(&disk, config(&disk), fill).await.unwrap().unwrap();

    disk.directory(BACKUP).create().unwrap();
    let fill = async move |group: Group<Registers>| {
        until(&group, |protection| protection.state == ProtectionState::On).await;
        for number in IN_SNAPSHOT..REGISTERS {
            if number == IN_BACKUP {
                tokio::time::sleep(3 * BACKUP_INTERVAL + Duration::from_millis(500)).await;
            }
            set(&group, number).await;
        }
    };
    run(&disk, config(&disk), fill).await.unwrap().unwrap();
    disk
}

/// Logs more than a segment.
async fn add_ballast(group: &Group<Registers>) {
    for number in 0..24 {
        propose(group, &format!("set ballast{number} {}", "x".repeat(16_000))).await;
    }
}

/// Returns the path of the backup's last file of a kind.
fn backup_file(disk: &SimulatedDisk, kind: &str) -> Option<String> {
    let names = disk.directory(BACKUP).list().ok()?;
    let name = names.iter().rfind(|name| name.starts_with(kind) && !name.ends_with(".new"))?;
    Some(format!("{BACKUP}/{name}"))
}

fn snapshot(disk: &SimulatedDisk) -> Option<String> {
    backup_file(disk, "snapshot")
}

fn duplicate(disk: &SimulatedDisk) -> SimulatedDisk {
    disk.image(0)
}

/// Returns the offsets of a register's value in a file.
fn places(disk: &SimulatedDisk, name: &str, number: u64) -> Vec<u64> {
    let (bytes, value) = (disk.contents(name).unwrap(), format!("value-{number:04}"));
    let found = bytes.windows(value.len()).zip(0..).filter(|(part, _)| *part == value.as_bytes());
    let places: Vec<u64> = found.map(|(_, at)| at).collect();
    assert!(!places.is_empty(), "{name} does not hold register {number}");
    places
}

fn damage_row(disk: &SimulatedDisk, name: &str, number: u64) {
    places(disk, name, number).into_iter().for_each(|at| disk.damage(name, at, b"V"));
}

fn destroy_state(disk: &SimulatedDisk) {
    disk.damage(STATE, 0, &[0xa5; 4096]);
}

/// Checks that the group has the first `count` registers, and that each was set once. One more may
/// have been under way.
async fn check(disk: &SimulatedDisk, count: u64) -> ProtectionInfo {
    let read_all = async move |group: Group<Registers>| {
        for number in 0..count {
            assert_eq!(read(&group, &format!("r{number}")).await, Some(value(number)));
        }
        let more = read(&group, &format!("r{count}")).await.is_some();
        let counted = group.read().await.unwrap().get(COUNTER, b"r").unwrap().unwrap();
        assert_eq!(counted, (count + u64::from(more)).to_be_bytes());
        group.info().protection
    };
    run(disk, config(disk), read_all).await.expect("the process goes on").unwrap()
}

/// Cuts the power at every `step`-th operation of a start that rebuilds the state.
async fn cut_power_in_rebuild(step: usize) {
    let damaged = filled().await;
    destroy_state(&damaged);

    for operations in (1..).step_by(step) {
        let disk = duplicate(&damaged);
        let config = config(&disk);
        disk.crash_after(operations, operations);
        let outcome = run(&disk, config, async |_| ()).await;
        let is_complete = disk.cancel_crash();

        assert_eq!(check(&disk, REGISTERS).await.state, ProtectionState::On, "after {operations}");
        if is_complete {
            outcome.unwrap().unwrap();
            assert!(operations > 100);
            println!("cut the power at {operations} operations of a rebuild");
            break;
        }
    }
}

/// Cuts the power at every `step`-th operation of a run that renews the snapshot.
async fn cut_power_in_renewal(step: usize) {
    let due = filled().await;
    run(&due, config(&due), async |group| add_ballast(&group).await).await.unwrap().unwrap();
    let last = snapshot(&due);

    let mut snapshots = [0, 0];
    for operations in (1..).step_by(step) {
        let disk = duplicate(&due);
        let acknowledged = Arc::new(AtomicU64::new(REGISTERS));
        let count = Arc::clone(&acknowledged);
        let write = async move |group: Group<Registers>| {
            for number in REGISTERS..REGISTERS + 12 {
                set(&group, number).await;
                count.fetch_add(1, Ordering::SeqCst);
                tokio::time::sleep(Duration::from_millis(300)).await;
            }
            group.info().protection.rebuilds
        };
        let config = config(&disk);
        disk.crash_after(operations, operations);
        let outcome = run(&disk, config, write).await;
        let is_complete = disk.cancel_crash();
        snapshots[usize::from(snapshot(&disk) != last)] += 1;

        // Whichever snapshot is left must be enough, without the state.
        destroy_state(&disk);
        let protection = check(&disk, acknowledged.load(Ordering::SeqCst)).await;
        // A start that outlives the cut takes its failed read for damage, and rebuilds too.
        let earlier = if let Some(Ok(rebuilds)) = outcome { rebuilds } else { 0 };
        assert_eq!(protection.rebuilds, earlier + 1, "after {operations}");
        if is_complete {
            outcome.unwrap().unwrap();
            assert!(snapshots[0] > 0 && snapshots[1] > 0, "{snapshots:?}");
            println!(
                "cut the power at {operations} operations; last and new snapshots: {snapshots:?}"
            );
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn power_cuts_in_a_rebuild_and_in_a_renewal_lose_nothing() {
    cut_power_in_rebuild(71).await;
    cut_power_in_renewal(53).await;
}

mod slow {
    #[tokio::test(start_paused = true)]
    async fn a_power_cut_anywhere_in_a_rebuild_loses_nothing() {
        super::cut_power_in_rebuild(1).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_power_cut_anywhere_in_a_renewal_leaves_the_state_protected() {
        super::cut_power_in_renewal(1).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_replay_that_meets_a_damaged_row_skips_nothing() {
    let disk = filled().await;
    let delete = async |group: Group<Registers>| propose(&group, "del r7").await;
    run(&disk, config(&disk), delete).await.unwrap().unwrap();

    let running = disk.clone();
    let replay = async move |group: Group<Registers>| {
        damage_row(&running, STATE, 7);
        group.wait_leader().await.unwrap();
    };
    assert!(run_before_replay(&disk, uncached(&disk), replay).await.is_none(), "the process exits");

    let look = async |group: Group<Registers>| (read(&group, "r7").await, group.info().protection);
    let (found, protection) = run(&disk, config(&disk), look).await.unwrap().unwrap();
    assert_eq!((found, protection.rebuilds), (None, 1));
}

#[tokio::test(start_paused = true)]
async fn a_command_that_meets_a_damaged_row_is_applied_after_the_rebuild() {
    let disk = filled().await;
    let running = disk.clone();
    let delete = async move |group: Group<Registers>| {
        damage_row(&running, STATE, 7);
        propose(&group, "del r7").await
    };
    assert!(run(&disk, uncached(&disk), delete).await.is_none(), "the process exits");

    let look = async |group: Group<Registers>| (read(&group, "r7").await, group.info().protection);
    let (found, protection) = run(&disk, config(&disk), look).await.unwrap().unwrap();
    assert_eq!((found, protection.rebuilds), (None, 1));
}

#[tokio::test(start_paused = true)]
async fn a_normal_start_does_not_read_the_rows_of_the_backup() {
    let disk = filled().await;
    let before = check(&disk, REGISTERS).await;
    disk.make_unreadable(&snapshot(&disk).unwrap(), 4096, 1 << 20);
    assert_eq!(check(&disk, REGISTERS).await, before);
}

#[tokio::test(start_paused = true)]
async fn a_scrub_finds_rot_below_the_page_cache() {
    let healthy = filled().await;
    let (rows, entries) = (snapshot(&healthy).unwrap(), backup_file(&healthy, "entries").unwrap());

    for (name, number) in [(STATE, 7), (&rows, 7), (&entries, IN_SNAPSHOT + 1)] {
        let disk = duplicate(&healthy);
        let (rotting, file, places) = (disk.clone(), name.to_owned(), places(&disk, name, number));
        let rot = async move |group: Group<Registers>| {
            until(&group, |protection| protection.scrubbed_ms.is_some()).await;
            let last = snapshot(&rotting);
            places.into_iter().for_each(|at| rotting.rot(&file, at, b"V"));
            until(&group, |protection| {
                protection.state == ProtectionState::On && snapshot(&rotting) != last
            })
            .await;
            group.shutdown().await;
        };
        let outcome = run(&disk, scrubbing(&disk), rot).await;
        assert_eq!(outcome.is_none(), name == STATE, "only a damaged state ends the process");

        // A second damage finds the first one repaired.
        if name != STATE {
            destroy_state(&disk);
        }
        assert_eq!(check(&disk, REGISTERS).await.rebuilds, 1, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_read_ends_a_voter_that_has_no_backup() {
    let disk = filled().await;
    let failing = disk.clone();
    let read_a_bad_sector = async move |group: Group<Registers>| {
        let used = DISK_BYTES - failing.space().unwrap().available;
        failing.set_capacity(used + (1 << 20) + 4096);
        until(&group, |protection| protection.state == ProtectionState::NoSpace).await;

        places(&failing, STATE, 7).into_iter().for_each(|at| failing.make_unreadable(STATE, at, 1));
        assert!(group.read().await.unwrap().get(REGISTER, b"r7").is_err());
        tokio::time::sleep(Duration::from_secs(2)).await;
    };
    assert!(run(&disk, uncached(&disk), read_a_bad_sector).await.is_none(), "the process exits");

    // The fault may have been one of the cable.
    disk.set_capacity(DISK_BYTES);
    disk.make_readable();
    check(&disk, REGISTERS).await;
}

#[tokio::test(start_paused = true)]
async fn short_space_gives_up_the_backup_before_any_command_is_refused() {
    let disk = filled().await;
    let small = disk.clone();
    let fill = async move |group: Group<Registers>| {
        let used = DISK_BYTES - small.space().unwrap().available;
        small.set_capacity(used + (1 << 20) + 4096);
        until(&group, |protection| protection.state == ProtectionState::NoSpace).await;
        assert!(small.directory(BACKUP).list().unwrap().is_empty());
        set(&group, REGISTERS).await;

        small.set_capacity(DISK_BYTES);
        until(&group, |protection| protection.state == ProtectionState::On).await;
    };
    run(&disk, config(&disk), fill).await.unwrap().unwrap();

    destroy_state(&disk);
    check(&disk, REGISTERS + 1).await;
}

#[tokio::test(start_paused = true)]
async fn the_only_backup_survives_a_full_disk_and_does_not_fill_it() {
    const STATE_BYTES: u64 = 500_000;
    let (disk, other) = (SimulatedDisk::new(DISK_BYTES), SimulatedDisk::new(DISK_BYTES));
    other.directory(BACKUP).create().unwrap();
    let mut follower = follower(&other, &config(&disk));
    follower.set_only_copy(true);

    let work = async move |group: Group<Registers>| {
        let mut catch_up = async || {
            while follower.step(&group, (STATE_BYTES, 0)).await == Ok(BackupStep::More) {}
            follower.status().state
        };
        let leave_free = |bytes: u64| {
            let space = other.space().unwrap();
            other.set_capacity(space.capacity - space.available + bytes);
        };
        add_ballast(&group).await;
        assert_eq!(catch_up().await, ProtectionState::On);
        let first = snapshot(&other).unwrap();

        leave_free(0);
        assert_eq!(catch_up().await, ProtectionState::On);
        set(&group, 0).await;
        catch_up().await;
        assert_eq!(snapshot(&other).as_ref(), Some(&first));

        // A second snapshot never fits beside the entries, which add up to twice the free space.
        leave_free((1 << 20) + STATE_BYTES + 100_000);
        for _ in 0..9 {
            add_ballast(&group).await;
            tokio::time::sleep(3 * BACKUP_INTERVAL).await;
            catch_up().await;
            assert!(snapshot(&other).is_some() && other.space().unwrap().available > 500_000);
        }
        assert_eq!(catch_up().await, ProtectionState::On);
        assert_ne!(snapshot(&other), Some(first));
    };
    run(&disk, config(&disk), work).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_state_that_cannot_be_rebuilt_is_kept_and_ends_no_second_process() {
    let healthy = filled().await;
    let stop = async |group: Group<Registers>| group.shutdown().await;
    run(&healthy, config(&healthy), stop).await.unwrap().unwrap();
    let rows = snapshot(&healthy).unwrap();
    let live = healthy.list().unwrap().into_iter().rfind(|name| name.starts_with("log.")).unwrap();

    for (name, number) in [(&rows, 8), (&live, REGISTERS - 4)] {
        let disk = duplicate(&healthy);
        let (running, file) = (disk.clone(), name.to_owned());
        let meet = async move |group: Group<Registers>| {
            damage_row(&running, STATE, 7);
            damage_row(&running, &file, number);
            running.remove(&backup_file(&running, "entries").unwrap()).unwrap();
            read(&group, "r7").await
        };
        assert!(run(&disk, uncached(&disk), meet).await.is_none());

        let look = async |group: Group<Registers>| {
            assert!(group.read().await.unwrap().get(crate::common::REGISTER, b"r7").is_err());
            assert_eq!(read(&group, "r199").await, Some(value(199)));
            group.info().protection
        };
        let protection = run(&disk, config(&disk), look).await.unwrap().unwrap();
        assert_eq!((protection.state, protection.rebuilds), (ProtectionState::Damaged, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn rebuilds_that_do_not_help_end_in_a_refusal() {
    let disk = filled().await;
    let mut ended = 0;
    let refusal = loop {
        let failing = disk.clone();
        let rot = async move |group: Group<Registers>| {
            places(&failing, STATE, 7).into_iter().for_each(|at| failing.rot(STATE, at, b"V"));
            until(&group, |_| false).await;
        };
        let config = GroupConfig { scrub_interval: Duration::from_millis(50), ..config(&disk) };
        match run(&disk, config, rot).await {
            None => ended += 1,
            Some(outcome) => break outcome.unwrap_err(),
        }
        assert!(ended < 10);
    };
    assert!(matches!(refusal, OpenError::DamagedAgain { count: 3, .. }), "{refusal}");
    assert_eq!(check(&disk, REGISTERS).await.rebuilds, 4, "an operator's start tries again");
}

#[tokio::test(start_paused = true)]
async fn without_a_backup_a_replay_stops_at_a_damaged_row_until_it_is_recovered() {
    let disk = filled().await;
    let write = async |group: Group<Registers>| {
        set(&group, REGISTERS).await;
        propose(&group, "set r7 acknowledged").await;
    };
    run(&disk, config(&disk), write).await.unwrap().unwrap();
    disk.directory(BACKUP).move_to(None).unwrap();
    damage_row(&disk, STATE, 7);

    assert!(run(&disk, config(&disk), async |_| ()).await.is_none());
    let refusal = run(&disk, config(&disk), async |_| ()).await.unwrap().unwrap_err();
    assert!(matches!(refusal, OpenError::ReplayBlocked { .. }), "{refusal}");

    // The plan ends before the command that the start has found blocked.
    let planner_of = |old: &SimulatedDisk| {
        let mut found = planner(&config(old));
        found.add_dir(&config(old).disk).unwrap();
        found
    };
    let (found, untried) = (planner_of(&disk), duplicate(&disk));
    untried.remove("replay.blocked").unwrap();
    let whole = planner_of(&untried);
    let end_of = |found: &consensus::RecoveryPlanner| found.plans()[0].end().index;
    assert!(end_of(&found) < end_of(&whole));
    let [disk, other] = [(); 2].map(|()| SimulatedDisk::new(DISK_BYTES));
    assert!(recover(&found, &config(&disk)));
    assert!(!recover(&whole, &config(&other)), "it says that the last command is lost");

    let look = async |group: Group<Registers>| {
        assert!(group.propose("set r7 refused".into()).await.is_err());
        read(&group, &format!("r{REGISTERS}")).await
    };
    // The second run shows that a command that failed is not replayed.
    for _ in 0..2 {
        let found = run(&disk, config(&disk), look).await.unwrap().unwrap();
        assert_eq!(found, Some(value(REGISTERS)));
    }
}

#[tokio::test(start_paused = true)]
async fn metadata_that_was_rolled_back_does_not_touch_its_backup() {
    let disk = filled().await;
    let old = duplicate(&disk);
    let write = async |group: Group<Registers>| {
        set(&group, REGISTERS).await;
        tokio::time::sleep(3 * BACKUP_INTERVAL).await;
    };
    run(&disk, config(&disk), write).await.unwrap().unwrap();
    let files = || {
        let names = disk.directory(BACKUP).list().unwrap();
        Vec::from_iter(names.iter().map(|name| disk.directory(BACKUP).contents(name)))
    };

    // It uses the same terms and indexes again.
    let (before, mut follower) = (files(), follower(&disk, &config(&disk)));
    let go_on = async move |group: Group<Registers>| {
        add_ballast(&group).await;
        for _ in 0..5 {
            assert!(follower.step(&group, (0, 0)).await.is_err());
        }
    };
    run(&old, config(&old), go_on).await.unwrap().unwrap();
    assert!(files() == before);
}

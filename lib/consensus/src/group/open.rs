//! Startup: checks that the state file and the log are consistent, and starts the threads.
//!
//! The *state file* is the redb database with the applied rows. After a crash, it is at its last
//! *checkpoint*, the last entry that was flushed to it, and the Raft log has the entries after
//! that. Suppose that the checkpoint is at entry 900, and the log holds entries 801 to 1000.
//! Everything up to 900 was committed, even if the commit index in the log is older. Raft delivers
//! the entries from 901 again as they are known to be committed. That is the *replay*.
//!
//! The log must continue the state: it must start at or before entry 901, and have the same term
//! for entry 900. Otherwise one of the two has lost acknowledged entries, and opening fails. Two
//! cases are repaired first:
//!
//! * A crash interrupted the installation of a snapshot. The log is reset (see `driver::install`).
//! * The log is corrupt, but only in records that are no longer needed, such as entries before the
//!   checkpoint. It is rewritten without them (see `log::scan`).
//!
//! Invariant: raft's `applied` starts at the checkpoint, never at the commit index. Otherwise the
//! entries in between would never be applied.
//!
//! `prepare` handles a corrupt state file.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use platform::actor;
use platform::task::Spawner;
use raft::RawNode;
use raft::eraftpb::HardState;
use store::{AppliedProgress, Protection, STATE, SpaceReserve, StateFile, StateFileError};
use tokio::sync::mpsc;
use wire::cluster::upgrade::FeatureLevel;

use super::scrubber::StateScrubber;
use super::{Group, GroupInner};
use crate::apply::{Applier, ApplyInput, CheckpointSchedule};
use crate::config::GroupConfig;
use crate::driver::{
    APPLY_INBOX, AdmissionControl, Driver, DriverConfig, READY_BYTES_MAX, position_in_log,
    start_ticks,
};
use crate::entry::level;
use crate::error::{LogError, OpenError};
use crate::group::incoming::IncomingConfig;
use crate::group::logger::raft_logger;
use crate::log::storage::LogStore;
use crate::log::{Log, LogConfig, LogScan, SegmentedLog};
use crate::machine::StateMachine;
use crate::members::{Membership, conf_state_of};
use crate::replica::setup::{create_log, log_config, open_reserve, state_config};
use crate::replica::{ReplicaDir, quarantine};
use crate::shared::{DriverInput, GroupShared};
use crate::status::GroupStatus;

/// The maximum bytes of entries in one message to a peer.
const MESSAGE_BYTES_MAX: u64 = 1 << 20;

/// The maximum bytes of entries that are proposed and not committed. Raft drops proposals beyond
/// it.
const UNCOMMITTED_BYTES_MAX: u64 = 64 << 20;

/// In ticks of 100 ms: an election after 1 to 2 s, a heartbeat every tick unless the group is idle.
const ELECTION_TICKS: usize = 10;
const HEARTBEAT_TICKS: usize = 1;

/// The maximum number of appends in flight to one peer, so at most 32 MiB are unacknowledged.
const INFLIGHT_MAX: usize = 32;

/// The shortest and the longest interval at which the apply thread checks whether a checkpoint is
/// due.
const APPLY_TICKS: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(50)..=Duration::from_secs(1);

/// Slots in the raft thread's inbox for inputs other than proposals, such as wake-ups and a stop.
const INBOX_EXTRA: usize = 1024;

/// Bytes of entries per read in the search for obsolete commands.
const SCAN_PAGE_BYTES: u64 = 64 << 10;

/// The open files of a replica after crash recovery.
pub(super) struct RecoveredReplica {
    reserve: Arc<SpaceReserve>,
    pub(super) state: StateFile,
    pub(super) progress: AppliedProgress,
    pub(super) log: SegmentedLog,
    // Dropped last, so that the directory stays locked until its files are closed.
    pub(super) replica: ReplicaDir,
}

/// A replica that is ready for its threads.
pub(super) struct PreparedReplica {
    pub(super) recovered: RecoveredReplica,
    pub(super) protection: Arc<Protection>,
    /// Entries up to this one may have been acknowledged.
    pub(super) replay_end: u64,
}

/// Opens or creates the files in the directory, and checks that the log continues the state.
pub(super) fn recover<M: StateMachine>(
    config: &GroupConfig,
) -> Result<RecoveredReplica, OpenError> {
    let replica = ReplicaDir::lock(&config.disk)?;
    quarantine::refuse(&*config.disk, config.raft_id)?;

    if !replica.exists()? {
        replica.create(config.identity(), || create_files::<M>(config))?;
    }

    let is_identified = replica.check(config.identity())?;
    let reserve = open_reserve(config)?;
    let (state, mut progress) = StateFile::open(&state_config::<M>(config, &reserve))?;
    if !is_identified {
        tracing::warn!(
            group = %config.name,
            "the identity file was damaged, and is restored from the state file"
        );
        replica.write_identity(config.identity())?;
    }

    let mut log = open_log(&log_config(config, &progress), config.raft_id, &progress)?;
    finish_snapshot_install(&config.dir(), &state, &mut log, &mut progress)?;
    check_log_continues_state(&replica, &log, &progress)?;
    if progress.level < FeatureLevel::BASELINE && last_obsolete_command(&log).is_some() {
        return Err(StateFileError::TooOld { dir: config.dir() }.into());
    }
    replica.remove_legacy_copy()?;
    Ok(RecoveredReplica { replica, reserve, state, progress, log })
}

/// Returns the index of the last obsolete command (see `level`) in a log that starts at the initial
/// level.
fn last_obsolete_command(log: &dyn Log) -> Option<u64> {
    let (mut next, end) = (log.first_index(), log.last_index() + 1);
    let pages = std::iter::from_fn(|| {
        let page = (next < end).then(|| log.entries(next, end, SCAN_PAGE_BYTES).ok())??;
        next += page.len() as u64;
        Some(page)
    });
    level::last_obsolete_command(pages.flatten())
}

/// Returns the entries of a log, opened as by a sole voter that has applied nothing. For fuzzing.
#[doc(hidden)]
pub fn read_log(config: &GroupConfig) -> Result<Vec<raft::eraftpb::Entry>, OpenError> {
    let mut progress = AppliedProgress::default();
    progress.roles.voters.push(config.raft_id);

    let log = open_log(&log_config(config, &progress), config.raft_id, &progress)?;
    Ok(log.entries(log.first_index(), log.last_index() + 1, u64::MAX)?)
}

/// Opens the log. A corrupt log is rewritten if nothing was lost. It is never truncated at the
/// corruption, because the replica has acknowledged the entries after it.
fn open_log(
    config: &LogConfig,
    raft_id: u64,
    progress: &AppliedProgress,
) -> Result<SegmentedLog, OpenError> {
    let (dir, damage) = match SegmentedLog::open(config.clone()) {
        Err(LogError::Damaged { dir, what }) => (dir, what),
        outcome => return Ok(outcome?),
    };

    let checkpoint = (progress.applied_index, progress.applied_term);
    let scan = LogScan::read(&*config.disk, config.identity, checkpoint)?;
    let membership = Membership::new(conf_state_of(&progress.roles), &progress.members, &[]);
    if !scan.is_lossless(membership.is_alone(raft_id) && !scan.changes_members()) {
        return Err(LogError::Damaged { dir, what: damage }.into());
    }
    tracing::warn!(
        group = %config.name,
        damage,
        "the log was damaged and has been replaced. Nothing is lost, because the state file \
         contains the affected entries. Check the disk"
    );

    // The old segments hold nothing that is still needed.
    for name in scan.rebuild(config)? {
        if let Err(error) = config.disk.remove(&name) {
            tracing::warn!(group = %config.name, name, %error, "could not delete a damaged log segment");
        }
    }
    Ok(SegmentedLog::open(config.clone())?)
}

fn create_files<M: StateMachine>(config: &GroupConfig) -> Result<(), OpenError> {
    let reserve = open_reserve(config)?;
    StateFile::create(&state_config::<M>(config, &reserve))?;
    create_log(config)
}

/// Completes a snapshot installation that a crash interrupted after the state file was replaced.
/// Resets the log unless it continues the snapshot, and then clears the `installed` flag.
fn finish_snapshot_install(
    dir: &Path,
    state: &StateFile,
    log: &mut SegmentedLog,
    progress: &mut AppliedProgress,
) -> Result<(), OpenError> {
    if !progress.installed {
        return Ok(());
    }
    let (index, term) = (progress.applied_index, progress.applied_term);
    if log.term(index) != Some(term) || log.first_index() > index + 1 {
        log.reset(index, term)?;
    }

    let cleared = state.clear_installed(progress);
    cleared.map_err(|source| OpenError::of_recovery(dir.to_owned(), source))
}

/// Checks that the log continues the state.
fn check_log_continues_state(
    replica: &ReplicaDir,
    log: &dyn Log,
    progress: &AppliedProgress,
) -> Result<(), OpenError> {
    let AppliedProgress { applied_index, applied_term, .. } = *progress;
    if log.first_index() > applied_index + 1 {
        let what = format!(
            "the state ends at entry {applied_index}, the log begins at {}",
            log.first_index()
        );
        return Err(replica.damaged(STATE, what));
    }

    if log.term(applied_index) != Some(applied_term) {
        let what = format!(
            "the state holds entry {applied_index} of term {applied_term}, the log ends at {} \
             and has term {:?} there",
            log.last_index(),
            log.term(applied_index)
        );
        return Err(replica.damaged("log", what));
    }
    Ok(())
}

/// Starts the threads of an opened group.
pub(super) fn start<M: StateMachine>(
    config: GroupConfig,
    machine: M,
    prepared: PreparedReplica,
) -> Result<Group<M>, OpenError> {
    let PreparedReplica { recovered, protection, replay_end } = prepared;
    let RecoveredReplica { replica, reserve, state, progress, log } = recovered;

    let status = status_at_start(&log, &progress);
    let me = config.me();
    let membership =
        Membership::new(conf_state_of(&progress.roles), &progress.members, &progress.former);
    let alone = membership.is_alone(config.raft_id);

    let database = Arc::clone(state.database());
    let shared = Arc::new(GroupShared::new(
        &config,
        (M::TABLES, M::HISTORY),
        database,
        protection,
        status,
        membership,
    ));
    shared.alone.store(alone, Ordering::Release);

    let watermarks = Arc::clone(&shared.watermarks);
    watermarks
        .set(&config.disk.name(), position_in_log(&log, progress.position, status.commit_index));

    let segment_bytes = log.segment_bytes();
    let node = make_node(&config, log, &progress)?;
    let (raft_sender, raft_inbox) = mpsc::channel(config.proposals_max + INBOX_EXTRA);
    let (apply_sender, apply_inbox) = mpsc::channel(APPLY_INBOX);
    let applier = Applier {
        machine,
        state,
        progress,
        raft: raft_sender.downgrade(),
        shared: Arc::clone(&shared),
        schedule: CheckpointSchedule::new(config.checkpoint_interval, config.checkpoint_rows),
        hash_sample_entries: config.state_hash_entries,
        replay_end,
        changes: std::collections::VecDeque::new(),
    };
    let apply_tick =
        (config.checkpoint_interval / 4).clamp(*APPLY_TICKS.start(), *APPLY_TICKS.end());
    let grid = config.workers.grid();
    actor::ticks(apply_sender.downgrade(), grid, apply_tick, || ApplyInput::Tick);
    let waker = apply_sender.downgrade();
    // If its inbox is full, it is awake already.
    let wake = move || drop(waker.upgrade().map(|apply| apply.try_send(ApplyInput::Tick)));
    let _ = shared.wake_apply.set(Box::new(wake));
    start_applier(&config, applier, apply_inbox, raft_sender.downgrade())?;

    let incoming = IncomingConfig::new(state_config::<M>(&config, &reserve));
    let admission = AdmissionControl::new(reserve, config.disk_free_min_bytes, segment_bytes);
    let driver_config = DriverConfig {
        me,
        cluster_id: config.cluster_id,
        transport: config.transport.clone(),
        spawner: Spawner::current(),
        election_ticks: ELECTION_TICKS,
        log_keep_bytes: config.log_keep_bytes,
        scrub_ticks: config.scrub_interval.div_duration_f64(config.tick) as u64,
        stops_with_peers: config.stops_with_peers,
        first_level: config.first_level.max(FeatureLevel::BASELINE),
        watermarks,
    };
    let driver = Driver::new(
        node,
        raft_sender.downgrade(),
        apply_sender,
        Arc::clone(&shared),
        admission,
        driver_config,
    );
    if !config.tick.is_zero() {
        start_ticks(raft_sender.downgrade(), &shared, grid, config.tick);
    }
    start_driver(&config, driver, raft_inbox, raft_sender.clone(), replica)?;

    // The driver runs only when its inbox has an input, so trigger its first step.
    let _ = raft_sender.try_send(DriverInput::Wake);
    tracing::info!(
        group = %config.name,
        checkpoint_index = status.checkpoint_index,
        log_last_index = status.log_last_index,
        "opened"
    );

    let handle = GroupInner {
        shared,
        inbox: raft_sender,
        proposals_max: config.proposals_max,
        command_bytes_max: config.command_bytes_max(),
        raft_id: config.raft_id,
        directory_id: config.me().directory_id,
        cluster_id: config.cluster_id,
        incoming,
    };
    Ok(Group { handle: Arc::new(handle) })
}

fn start_driver<R: Send + 'static>(
    config: &GroupConfig,
    driver: Driver<R>,
    inbox: mpsc::Receiver<DriverInput<R>>,
    own: mpsc::Sender<DriverInput<R>>,
    replica: ReplicaDir,
) -> Result<(), OpenError> {
    let shared = driver.shared();
    // Its own sender keeps the loop alive after the last handle is dropped. So the directory stays
    // locked until the apply thread has closed the state.
    let mut running = Some((driver, replica, own));
    let mut begun = false;

    let step = move |inputs: &mut Vec<DriverInput<R>>| {
        let Some((driver, ..)) = &mut running else { return ControlFlow::Break(()) };
        // The apply thread may have aborted, and would never confirm a stop.
        if platform::bulkhead::is_cut_off() {
            return ControlFlow::Break(());
        }
        if !std::mem::replace(&mut begun, true) {
            driver.begin();
        }
        let flow = driver.step(inputs);
        if flow.is_break() {
            // Release the directory lock before a shutdown returns.
            running = None;
            shared.record_stopped();
        }
        flow
    };

    actor::start(&format!("{}-raft", config.name), inbox, step).map_err(spawn_error(config))?;
    Ok(())
}

fn start_applier<M: StateMachine>(
    config: &GroupConfig,
    applier: Applier<M>,
    inbox: mpsc::Receiver<ApplyInput<M::Reply>>,
    raft: mpsc::WeakSender<DriverInput<M::Reply>>,
) -> Result<(), OpenError> {
    let shared = Arc::clone(&applier.shared);
    let scrubber = StateScrubber::start(config, &shared);
    let mut running = Some(applier);
    let step = move |inputs: &mut Vec<ApplyInput<M::Reply>>| {
        let Some(applier) = &mut running else { return ControlFlow::Break(()) };
        let flow = applier.step(inputs);
        if flow.is_break() {
            // The state file is closed before the raft thread learns of it. A full inbox wakes that
            // thread as well.
            scrubber.stop();
            running = None;
            shared.applier_ended.store(true, Ordering::Release);
            if let Some(raft) = raft.upgrade() {
                let _ = raft.try_send(DriverInput::Wake);
            }
        }
        flow
    };

    actor::start(&format!("{}-apply", config.name), inbox, step).map_err(spawn_error(config))?;
    Ok(())
}

fn spawn_error(config: &GroupConfig) -> impl FnOnce(std::io::Error) -> OpenError {
    let path = config.dir();
    move |source| StateFileError::Io { action: "start a thread for", path, source }.into()
}

fn status_at_start(log: &dyn Log, progress: &AppliedProgress) -> GroupStatus {
    GroupStatus {
        term: log.hard_state().term,
        vote: log.hard_state().vote,
        is_leader: false,
        leader: 0,
        commit_index: log.hard_state().commit.max(progress.applied_index),
        applied_index: progress.applied_index,
        checkpoint_index: progress.applied_index,
        level: progress.level,
        log_first_index: log.first_index(),
        log_last_index: log.last_index(),
        log_last_term: log.term(log.last_index()).unwrap_or(0),
        position: progress.position,
        state_hash: progress.state_hash,
        state_mismatches: 0,
    }
}

fn make_node(
    config: &GroupConfig,
    log: SegmentedLog,
    progress: &AppliedProgress,
) -> Result<RawNode<LogStore>, OpenError> {
    let raft_config = raft::Config {
        id: config.raft_id,
        election_tick: ELECTION_TICKS,
        heartbeat_tick: HEARTBEAT_TICKS,
        applied: progress.applied_index,
        check_quorum: true,
        pre_vote: true,
        max_size_per_msg: MESSAGE_BYTES_MAX,
        max_inflight_msgs: INFLIGHT_MAX,
        max_uncommitted_size: UNCOMMITTED_BYTES_MAX,
        max_committed_size_per_ready: READY_BYTES_MAX,
        ..raft::Config::default()
    };

    let found = log.hard_state();
    // The commit index is not synced separately and may be stale, but everything that was applied
    // was committed.
    let commit = found.commit.max(progress.applied_index);
    let hard_state = HardState { commit, ..found.clone() };

    // An upgraded store's log can still start with obsolete commands. A new replica could not apply
    // them, so it must get a snapshot.
    let obsolete = (log.first_index() == 1).then(|| last_obsolete_command(&log)).flatten();
    let mut store =
        LogStore::new(&config.name, Box::new(log), hard_state, conf_state_of(&progress.roles));
    store.hide_through(obsolete.unwrap_or(0).min(progress.applied_index));
    RawNode::new(&raft_config, store, &raft_logger())
        .map_err(|error| OpenError::Config(error.to_string()))
}

#[cfg(test)]
mod tests;

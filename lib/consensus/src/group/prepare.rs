//! Gets a replica's state ready for its threads: opens it, rebuilds it if it is damaged and has a
//! copy, and decides how it is protected from then on.
//!
//! ```text
//!  no note, and the state opens -------------------------------------> go on
//!  a note, or damage --> rebuild --> done -------------------------> open again
//!                                --> impossible: the copy is given up --> open the damaged state
//! ```
//!
//! A start reads only the first bytes of the copy and the names of the old segments. The scrub
//! reads the rest.
//!
//! Not here: bringing state and log together (see `open`).

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::copying::{CopyJob, note_failure};
use super::open::{
    PreparedReplica, RecoveredReplica, log_config, open_reserve, recover, state_config,
};
use super::rebuild::{RebuildError, rebuild};
use crate::abort::with_causes;
use crate::config::GroupConfig;
use crate::error::{OpenError, SnapshotError, StoreError};
use crate::log::Log;
use crate::log::old::{OldSegment, contiguous_end};
use crate::machine::StateMachine;
use crate::members::Membership;
use crate::notes::{Note, REBUILD_DONE, REBUILD_WANTED, REPLAY_BLOCKED, remove_if_present};
use crate::protection::{COPY, COPY_NEW, CopyInfo, Protection, ProtectionLimits};
use crate::quarantine;
use crate::replica::{ReplicaDir, io_error};
use crate::salvage::is_replay_blocked;
use crate::state::copy::CopyReader;
use crate::state::{AppliedProgress, STATE, StateHealth};

/// A state file of at most this many bytes is copied during the start, if a copy is due. That takes
/// a moment, and a new store is then protected from its first command.
const COPY_AT_START_BYTES_MAX: u64 = 8 << 20;

/// What has happened in this start before the state is opened.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RebuildOutcome {
    NotTried,
    /// The number counts the rebuilds in a row, including this one.
    Done(u64),
    Impossible,
}

/// Opens a replica, and lets `machine` take over its rows.
pub(super) fn prepare<M: StateMachine>(
    config: &GroupConfig,
    machine: &mut M,
) -> Result<PreparedReplica, OpenError> {
    let disk = &*config.disk;
    let request =
        Note::read(disk, REBUILD_WANTED).map_err(io_error("read", disk, REBUILD_WANTED))?;
    let request = match request {
        Some(request) if has_copy(config)? => request,
        _ => match open(config, machine, RebuildOutcome::NotTried) {
            Ok(prepared) => return Ok(prepared),
            Err(error) => match state_damage(&error) {
                Some(reason) if has_copy(config)? => Note { numbers: [0, 0], reason },
                _ => return Err(error),
            },
        },
    };

    let outcome = try_rebuild(config, machine, &request)?;
    open(config, machine, outcome)
}

fn has_copy(config: &GroupConfig) -> Result<bool, OpenError> {
    let names = config.disk.list().map_err(io_error("list", &*config.disk, ""))?;
    Ok(names.iter().any(|name| name == COPY))
}

/// Returns what is wrong with the state file, if that is why it was not opened.
fn state_damage(error: &OpenError) -> Option<String> {
    match error {
        OpenError::Damaged { path, what, .. } if path.ends_with(STATE) => Some(what.clone()),
        OpenError::Io { action: "read", path, .. } if path.ends_with(STATE) => {
            Some(with_causes(error))
        }
        OpenError::Recover { source, .. } => Some(with_causes(source)),
        _ => None,
    }
}

fn try_rebuild<M: StateMachine>(
    config: &GroupConfig,
    machine: &mut M,
    request: &Note,
) -> Result<RebuildOutcome, OpenError> {
    let _replica = ReplicaDir::lock(&config.disk)?;
    quarantine::refuse(&*config.disk, config.raft_id)?;
    let state_config = state_config::<M>(config, &open_reserve(config)?);
    let log_config = log_config(config, &AppliedProgress::default());

    match rebuild(config, state_config, &log_config, machine, request) {
        Ok(()) => Ok(RebuildOutcome::Done(request.numbers[0] + 1)),
        Err(RebuildError::Refused(error)) => Err(error),
        Err(RebuildError::Impossible(cause)) => {
            tracing::error!(
                group = %config.name,
                damage = request.reason,
                cause,
                "the state file is damaged, and could not be rebuilt from its copy"
            );
            StateHealth::new(&config.name, &config.disk).note();
            Ok(RebuildOutcome::Impossible)
        }
    }
}

fn open<M: StateMachine>(
    config: &GroupConfig,
    machine: &mut M,
    outcome: RebuildOutcome,
) -> Result<PreparedReplica, OpenError> {
    let disk = &*config.disk;
    let remove = |name| remove_if_present(disk, name).map_err(io_error("remove", disk, name));
    let recovered = recover::<M>(config)?;
    let RecoveredReplica { state, progress, log, .. } = &recovered;
    let taken_over = state.view().and_then(|view| machine.recovered(&view));
    taken_over.map_err(|source| OpenError::of_recovery(config.dir(), source))?;

    // Keep the copy only if a rebuild could use it.
    let is_alone =
        Membership::new(progress.conf_state.clone(), &progress.members, &progress.former)
            .is_alone(config.raft_id);
    let is_wanted = is_alone && outcome != RebuildOutcome::Impossible && has_copy(config)?;
    let copy = if is_wanted { usable_copy(config, log)? } else { None };
    if copy.is_none() {
        remove(COPY)?;
    }
    remove(COPY_NEW)?;
    remove(REBUILD_WANTED)?;

    let done = Note::read(disk, REBUILD_DONE).map_err(io_error("read", disk, REBUILD_DONE))?;
    let limits = ProtectionLimits {
        disk_free_min_bytes: config.disk_free_min_bytes,
        segment_bytes: config.log_segment_bytes,
    };
    let in_a_row = if let RebuildOutcome::Done(count) = outcome { count } else { 0 };
    let rebuilds = done.unwrap_or_default().numbers;
    let protection = Protection::new(&config.name, &config.disk, limits, copy, rebuilds, in_a_row);

    if is_alone {
        copy_if_small(config, &recovered, &protection)?;
    }
    if protection.copy().is_some() && state.database().health().has_damaged_rows() {
        return Err(recovered.replica.damaged(STATE, "rows do not fit their checksums".to_owned()));
    }

    let replay_end = replay_end(config, &recovered)?;
    Ok(PreparedReplica { recovered, protection: Arc::new(protection), replay_end })
}

/// Returns the copy, unless its beginning is damaged or the log does not continue it.
fn usable_copy(config: &GroupConfig, log: &dyn Log) -> Result<Option<CopyInfo>, OpenError> {
    let group = &config.name;
    let CopyReader { info, head, .. } = match CopyReader::open(&config.disk, COPY) {
        Ok(reader) => reader,
        Err(SnapshotError::File(error)) => return Err(error),
        // 0.3.0 did not renew the copy when it finalized an upgrade.
        Err(SnapshotError::TooOld) => return Ok(None),
        Err(error) => {
            tracing::warn!(
                group,
                "the copy of the state or its log was damaged: {error}. Nothing is lost, and a new \
                 copy is made. Look after the disk"
            );
            return Ok(None);
        }
    };

    let old = OldSegment::list(&*config.disk).map_err(io_error("list", &*config.disk, ""))?;
    let is_continued = match log.term(info.index) {
        Some(term) => term == head.applied_term,
        None => {
            info.index < log.first_index()
                && contiguous_end(&old, info.index) >= log.first_index() - 1
        }
    };
    if !is_continued || head.cluster_id != config.cluster_id {
        tracing::info!(group, "the log does not continue the copy of the state: making a new copy");
        return Ok(None);
    }
    Ok(Some(info))
}

/// Makes a copy now, if one is due and the state is small.
fn copy_if_small(
    config: &GroupConfig,
    recovered: &RecoveredReplica,
    protection: &Protection,
) -> Result<(), OpenError> {
    let db = recovered.state.database();
    if db.length().load(Ordering::Relaxed) > COPY_AT_START_BYTES_MAX {
        return Ok(());
    }

    let copied = CopyJob::is_due(config, protection, db).and_then(|is_due| {
        if !is_due {
            return Ok(());
        }
        let mut job = CopyJob::begin(config, recovered.state.pin()?)?;
        while job.step(config, protection)?.is_some() {}
        Ok(())
    });
    let Err(error) = copied else { return Ok(()) };

    let cause = with_causes(&error);
    match (note_failure(config, protection, &error), error) {
        // redb cannot go on after such an error.
        (_, SnapshotError::Store(source @ StoreError::Redb(_))) => {
            return Err(OpenError::of_recovery(config.dir(), source));
        }
        (_, SnapshotError::DamagedPage { dir, path, what }) => {
            return Err(OpenError::Damaged { dir, path, what });
        }
        (true, _) => db.health().found_damaged_rows(&cause),
        (false, _) => tracing::warn!(group = %config.name, cause, "could not copy the state"),
    }
    Ok(())
}

/// Returns the last entry that may have been acknowledged. Refuses a replay that has already been
/// stopped by a damaged row, unless the operator has salvaged the log since.
fn replay_end(config: &GroupConfig, recovered: &RecoveredReplica) -> Result<u64, OpenError> {
    let disk = &*config.disk;
    let RecoveredReplica { state, log, .. } = recovered;
    let note = Note::read(disk, REPLAY_BLOCKED).map_err(io_error("read", disk, REPLAY_BLOCKED))?;
    let Some(note) = note else { return Ok(log.last_index()) };
    if is_replay_blocked(&note, state, &recovered.progress, log) {
        return Err(OpenError::ReplayBlocked { dir: config.dir(), what: note.reason });
    }
    remove_if_present(disk, REPLAY_BLOCKED).map_err(io_error("remove", disk, REPLAY_BLOCKED))?;

    // A salvage has replaced this entry and all later ones by its own, for which nobody waits.
    let [index, term] = note.numbers;
    let is_salvaged = term > 0 && log.term(index).is_some_and(|found| found > term);
    Ok(if is_salvaged { index.saturating_sub(1) } else { log.last_index() })
}

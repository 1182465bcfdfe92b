//! Rebuilds the damaged state file of a sole voter from its copy and the old log.
//!
//! ```text
//!  state.copy + old segments --> state.new --> checked on the medium --> renamed to state.redb
//!                                the live log must hold all the rest
//! ```
//!
//! The live log is not changed. The start that follows replays it as usual.
//!
//! Invariants:
//! * The damaged file is replaced only when the new one and the live log are known to hold every
//!   acknowledged entry. Otherwise the damaged file may be the best that is left.
//! * A crash at any step leaves the copy and the log as they were, so the next start begins again.
//!
//! Not here: when a rebuild is tried (see `prepare`), how the copy is kept (see `protection`).

use platform::disk::{OpenMode, is_process_error};
use platform::pages::{Commit, ReadFrom};
use raft::eraftpb::{Entry as RaftEntry, EntryType};

use crate::abort::with_causes;
use crate::config::GroupConfig;
use crate::error::{LogError, OpenError, SnapshotError, StoreError};
use crate::level;
use crate::log::old::{OldSegment, contiguous_end};
use crate::log::reader::EntryReader;
use crate::log::{LogConfig, LogSurvey};
use crate::machine::{Entry, StateMachine};
use crate::notes::{Note, REBUILD_DONE, REBUILD_WANTED, remove_if_present};
use crate::protection::COPY;
use crate::replica::io_error;
use crate::state::copy::CopyReader;
use crate::state::snapshot::{ReceivedSnapshot, ReceiverSlot, SnapshotReceiver};
use crate::state::{AppliedProgress, STATE_NEW, STATE_RUNS, StateConfig, StateFile, put_progress};
use crate::store::WriteBatch;

/// The maximum number of rebuilds in a row after which damage is soon found again. Then the machine
/// is at fault, and the start is refused instead of being repeated for ever.
const UNPROVEN_REBUILDS_MAX: u64 = 3;

/// The number of rows after which a rebuild makes a checkpoint, so that redb reuses freed pages.
const CHECKPOINT_ROWS: u64 = 1 << 17;

/// Why a state was not rebuilt.
#[derive(Debug)]
pub(super) enum RebuildError {
    /// The copy or the log lacks something, so another attempt would fail too.
    Impossible(String),
    /// The start is refused. A later one may succeed.
    Refused(OpenError),
}

impl From<OpenError> for RebuildError {
    fn from(error: OpenError) -> Self {
        RebuildError::Refused(error)
    }
}

impl From<LogError> for RebuildError {
    fn from(error: LogError) -> Self {
        match error {
            LogError::Damaged { what, .. } => Self::Impossible(format!("in the log, {what}")),
            LogError::Io { ref source, .. } if !is_process_error(source) => {
                Self::Impossible(with_causes(&error))
            }
            error => Self::Refused(error.into()),
        }
    }
}

/// Rebuilds the state. The caller holds the directory's lock.
pub(super) fn rebuild<M: StateMachine>(
    config: &GroupConfig,
    state_config: StateConfig,
    log_config: &LogConfig,
    machine: &mut M,
    request: &Note,
) -> Result<(), RebuildError> {
    let disk = &*config.disk;
    let Note { numbers: [count, _], reason } = request;
    if *count >= UNPROVEN_REBUILDS_MAX {
        let again = Note { numbers: [0, 0], reason: reason.clone() };
        again.write(disk, REBUILD_WANTED).map_err(io_error("write", disk, REBUILD_WANTED))?;
        let what = reason.clone();
        return Err(OpenError::DamagedAgain { dir: config.dir(), count: *count, what }.into());
    }

    tracing::info!(group = %config.name, reason, "rebuilding the state file from its copy");
    for name in [STATE_NEW, STATE_RUNS] {
        remove_if_present(disk, name).map_err(io_error("remove", disk, name))?;
    }
    let rebuilt = build(config, state_config, machine)?;
    let AppliedProgress { applied_index, applied_term, .. } = *rebuilt.progress();

    // Prove that nothing is lost before the damaged file is replaced.
    if !LogSurvey::read(log_config, (applied_index, applied_term))?.is_lossless(true) {
        let what = format!("the log after entry {applied_index} is incomplete");
        return Err(RebuildError::Impossible(what));
    }
    let checked = disk
        .open(STATE_NEW, OpenMode::Existing)
        .and_then(|file| Commit::newest(&file, ReadFrom::Medium)?.check());
    checked.map_err(io_error("read back", disk, STATE_NEW))?;

    let done = Note::read(disk, REBUILD_DONE).map_err(io_error("read", disk, REBUILD_DONE))?;
    let numbers = [done.unwrap_or_default().numbers[0].saturating_add(1), wire::clock::now_ms()];
    let done = Note { numbers, reason: reason.clone() };
    drop(rebuilt.install().map_err(|error| of_snapshot(config, error))?);
    done.write(disk, REBUILD_DONE).map_err(io_error("write", disk, REBUILD_DONE))?;

    tracing::warn!(
        group = %config.name,
        reason,
        "the state file was damaged, and was rebuilt from its copy and the log. Nothing is lost. \
         Look after the disk"
    );
    Ok(())
}

/// Makes a durable state file from the copy and the old segments, beside the damaged one.
fn build<M: StateMachine>(
    config: &GroupConfig,
    state_config: StateConfig,
    machine: &mut M,
) -> Result<ReceivedSnapshot, RebuildError> {
    let failed = |error| of_snapshot(config, error);
    let store_failed = |error: StoreError| failed(error.into());

    let mut receiver = read_copy(config, state_config).map_err(failed)?;
    let (state, mut progress) = receiver.rows().map_err(failed)?;
    // The mark would let a start reset the log.
    progress.installed = false;
    state.amend(&mut progress, |_| Ok(())).map_err(store_failed)?;
    state.view().and_then(|view| machine.recovered(&view)).map_err(store_failed)?;

    let old = OldSegment::list(&*config.disk).map_err(io_error("list", &*config.disk, ""))?;
    let end = contiguous_end(&old, progress.applied_index);
    let last = (progress.applied_index, progress.applied_term);
    let mut reader = EntryReader::new(&config.disk, last, end);
    let mut rows = 0;
    while progress.applied_index < end {
        let entries = reader.next_batch()?;
        if entries.iter().any(|entry| entry.get_entry_type() != EntryType::EntryNormal) {
            return Err(RebuildError::Impossible("the replica has had peers since".to_owned()));
        }

        rows += apply(&state, machine, &mut progress, &entries).map_err(store_failed)?;
        if rows >= CHECKPOINT_ROWS {
            state.checkpoint().map_err(store_failed)?;
            rows = 0;
        }
    }
    receiver.finish_at(progress).map_err(failed)
}

/// Writes the rows of the copy into a new state file.
fn read_copy(
    config: &GroupConfig,
    state_config: StateConfig,
) -> Result<SnapshotReceiver, SnapshotError> {
    let mut copy = CopyReader::open(&config.disk, COPY)?;
    if copy.head.conf_state.voters != [config.raft_id] {
        return Err(SnapshotError::Damaged(format!("{COPY} belongs to another replica")));
    }

    let slot = ReceiverSlot::default();
    let mut receiver = SnapshotReceiver::begin(state_config, &slot, copy.head.clone(), 0)?;
    while let Some(piece) = copy.read_piece()? {
        receiver.push(&piece)?;
    }
    Ok(receiver)
}

/// Applies entries in one transaction. Returns the number of rows that it wrote.
fn apply<M: StateMachine>(
    state: &StateFile,
    machine: &mut M,
    progress: &mut AppliedProgress,
    entries: &[RaftEntry],
) -> Result<u64, StoreError> {
    let txn = state.begin()?;
    let health = state.database().health();
    let mut batch = WriteBatch::new(&txn, M::TABLES, progress.state_hash).with_health(health);

    for entry in entries {
        (progress.applied_index, progress.applied_term) = (entry.index, entry.term);
        // The new file gets its identity row, with the level, when it is complete.
        if entry.data.is_empty() || level::apply(&mut progress.level, entry.index, &entry.data)? {
            continue;
        }
        batch.begin_entry();
        let command = Entry {
            index: entry.index,
            term: entry.term,
            level: progress.level,
            command: &entry.data,
        };
        match machine.apply(&mut batch, command) {
            Ok(_) => {}
            // All checksums fit, so the machine refused the row, and did so the first time too.
            Err(StoreError::Corrupt { .. }) if !health.has_damaged_rows() => {
                batch.rollback_entry()?;
            }
            Err(error) => return Err(error),
        }
    }

    machine.finish_batch(&mut batch)?;
    progress.state_hash = batch.state_hash();
    let rows = batch.written();
    drop(batch);
    put_progress(&txn, progress)?;
    txn.commit()?;
    Ok(rows)
}

fn of_snapshot(config: &GroupConfig, error: SnapshotError) -> RebuildError {
    match error {
        SnapshotError::File(error) => error.into(),
        SnapshotError::Store(error) => OpenError::of_recovery(config.dir(), error).into(),
        SnapshotError::ReceiverFull { .. } => OpenError::Full { dir: config.dir() }.into(),
        SnapshotError::Damaged(what) => RebuildError::Impossible(format!("in the copy, {what}")),
        error => RebuildError::Impossible(error.to_string()),
    }
}

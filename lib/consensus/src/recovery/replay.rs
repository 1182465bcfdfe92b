//! Executes a disaster recovery plan: creates a state file (a redb database) from a surviving state
//! file or snapshot, and applies the surviving log entries to it.
//!
//! `build` runs both steps, makes the result the group's only voter, and records the recovery in
//! the group's history (see `history`). `group::rebuild` is not a recovery, and calls only
//! `receive` and `replay`. All functions block.
//!
//! Invariant: the `identity` file, which marks a replica's directory as complete, is written last,
//! so a crash never leaves a partial replica that could be opened.

use std::sync::Arc;

use platform::disk::{DiskIo, OpenMode};
use raft::eraftpb::{Entry as RaftEntry, EntryType};
use store::{
    AppliedProgress, MemberRoles, ReceiverSlot, STATE, STATE_NEW, SnapshotError, SnapshotReceiver,
    StateConfig, StateFile, StoreError,
};
use wire::cluster::recovery::{Era, LogPosition};
use wire::cluster::upgrade::FeatureLevel;

use super::RecoveryPlan;
use super::sources::BaseFile;
use crate::backup::SnapshotReader;
use crate::config::GroupConfig;
use crate::entry::level;
use crate::error::{OpenError, RestoreError};
use crate::history;
use crate::machine::{Entry, Restoration, StateMachine};
use crate::replica::ReplicaDir;
use crate::replica::setup::{create_log, open_reserve, state_config};

/// The number of rows after which a replay makes a checkpoint, so that redb reuses freed pages.
const CHECKPOINT_ROWS: u64 = 1 << 17;
/// Bytes per read when a state file is copied.
const COPY_BYTES: usize = 4 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Replayed {
    /// False if a damaged row has stopped it.
    pub(crate) is_complete: bool,
    /// Whether it has passed a change of membership.
    pub(crate) has_changed_members: bool,
}

/// See [`RecoveryPlan::build`].
pub(super) fn build<M: StateMachine + Default>(
    plan: &RecoveryPlan,
    config: &GroupConfig,
    era: Era,
    known: &[LogPosition],
    restoration: Restoration,
) -> Result<bool, RestoreError> {
    let replica = ReplicaDir::lock(&config.disk)?;
    let own = state_config::<M>(config, &open_reserve(config)?);
    let (state, mut progress) = match &plan.base.file {
        BaseFile::State(from, identity) => {
            copy_unless_moved(&**from, &*config.disk)?;
            StateFile::open(&StateConfig { identity: *identity, ..own.clone() })
                .map_err(OpenError::from)?
        }
        BaseFile::Snapshot(..) => receive(plan, own.clone())?.finish()?.install()?,
    };
    let replayed = replay(plan, &state, &mut M::default(), &mut progress)?;
    let restoration = match replayed.is_complete {
        true => restoration,
        false => Restoration { is_open: false, is_confirmed: false, ..restoration },
    };

    // The new replica is the only voter. The first start resets its log, because of `installed`.
    let (me, last, position) = (config.me(), progress.position, plan.position_in(era));
    progress.former.extend(progress.members.iter().map(|old| old.raft_id));
    progress.former.retain(|raft_id| *raft_id != me.raft_id);
    progress = AppliedProgress {
        applied_index: position.index,
        applied_term: position.term,
        roles: MemberRoles { voters: vec![me.raft_id], ..MemberRoles::default() },
        members: vec![me],
        installed: true,
        level: progress.level.max(FeatureLevel::SERVED),
        position,
        ..progress
    };
    let begun = state.amend(&own, &mut progress, |batch| {
        M::HISTORY.map_or(Ok(()), |table| history::supersede(batch, table, last, known))?;
        M::restored(batch, restoration)
    });
    begun.map_err(SnapshotError::from)?;

    // Closing writes once more.
    state.database().close();
    config.disk.open(STATE, OpenMode::Existing)?.sync_all()?;
    create_log(config)?;
    replica.write_identity(config.identity())?;
    Ok(replayed.is_complete)
}

fn copy_unless_moved(from: &dyn DiskIo, to: &dyn DiskIo) -> std::io::Result<()> {
    if to.list()?.iter().any(|name| name == STATE) {
        return Ok(());
    }
    let (from, new) = (from.open(STATE, OpenMode::Existing)?, to.open(STATE_NEW, OpenMode::Fresh)?);
    for offset in (0..from.length()?).step_by(COPY_BYTES) {
        new.write_at(offset, &[&from.read_at(offset, COPY_BYTES)?])?;
    }
    new.sync_all()?;
    to.rename(STATE_NEW, STATE)?;
    to.sync_names()
}

/// Writes the rows of a plan's snapshot into a new state file.
pub(crate) fn receive(
    plan: &RecoveryPlan,
    config: StateConfig,
) -> Result<SnapshotReceiver, RestoreError> {
    let BaseFile::Snapshot(file, bytes) = &plan.base.file else {
        return Err(RestoreError::NoBackup);
    };
    let mut reader = SnapshotReader::open(Arc::clone(file), bytes.clone())?;
    let mut receiver =
        SnapshotReceiver::begin(config, &ReceiverSlot::default(), reader.head.clone(), 0)?;
    while let Some(piece) = reader.next_piece()? {
        receiver.push(&piece)?;
    }
    Ok(receiver)
}

/// Applies the entries of a plan to the rows of its base. Changes of membership have no effect.
pub(crate) fn replay<M: StateMachine>(
    plan: &RecoveryPlan,
    state: &StateFile,
    machine: &mut M,
    progress: &mut AppliedProgress,
) -> Result<Replayed, RestoreError> {
    let failed = |error: StoreError| RestoreError::Snapshot(error.into());
    state.view().and_then(|view| machine.recovered(&view)).map_err(failed)?;

    let (mut replayed, mut rows) = (Replayed { is_complete: true, has_changed_members: false }, 0);
    for (range, last) in &plan.steps {
        let (mut entries, wanted) = (range.entries()?, progress.applied_index + 1..=*last);
        entries.retain(|entry| wanted.contains(&entry.index));
        if entries.len() != wanted.clone().count() {
            return Err(RestoreError::EntryMissing { index: *wanted.start() });
        }
        replayed.has_changed_members |=
            entries.iter().any(|entry| entry.get_entry_type() != EntryType::EntryNormal);

        while progress.applied_index < *last {
            let rest = &entries[(progress.applied_index + 1 - wanted.start()) as usize..];
            let batch = apply(state, machine, progress, rest).map_err(failed)?;
            if batch.is_blocked {
                return Ok(Replayed { is_complete: false, ..replayed });
            }
            rows += batch.rows;
            if rows >= CHECKPOINT_ROWS {
                state.checkpoint().map_err(failed)?;
                rows = 0;
            }
        }
    }
    Ok(replayed)
}

struct AppliedBatch {
    /// The number of rows that it wrote.
    rows: u64,
    /// Whether the next entry needs a damaged row.
    is_blocked: bool,
}

/// Applies entries in one batch, until that is full or an entry needs a damaged row.
fn apply<M: StateMachine>(
    state: &StateFile,
    machine: &mut M,
    progress: &mut AppliedProgress,
    entries: &[RaftEntry],
) -> Result<AppliedBatch, StoreError> {
    let (health, level) = (state.database().health(), progress.level);
    let (mut batch, mut is_blocked) = (state.batch(progress.state_hash)?, false);

    for entry in entries {
        let before = progress.position;
        let is_command = !history::apply(&mut batch, M::HISTORY, &mut progress.position, entry)?
            && !entry.data.is_empty()
            && entry.get_entry_type() == EntryType::EntryNormal
            && !level::apply(&mut progress.level, entry.index, &entry.data)?;
        if is_command {
            batch.begin_entry();
            let RaftEntry { index, term, data, .. } = entry;
            let command =
                Entry { index: *index, term: *term, level: progress.level, command: data };
            match machine.apply(&mut batch, command) {
                Ok(_) => {}
                Err(StoreError::Corrupt { .. }) => {
                    batch.rollback_entry();
                    // If no checksum failed, the state machine itself rejected the row, and it did
                    // so when the entry was first applied too.
                    if health.has_damaged_rows() {
                        (progress.position, is_blocked) = (before, true);
                        break;
                    }
                }
                Err(error) => return Err(error),
            }
        }
        (progress.applied_index, progress.applied_term) = (entry.index, entry.term);
        if batch.is_full() {
            break;
        }
    }

    machine.finish_batch(&mut batch)?;
    progress.state_hash = batch.state_hash();
    let rows = batch.written();
    batch.commit(Some(progress));
    if progress.level != level {
        state.store_level(progress.level)?;
    }
    state.flush_if_full()?;
    Ok(AppliedBatch { rows, is_blocked })
}

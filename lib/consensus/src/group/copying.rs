//! Makes a new copy of a sole voter's state in short steps: writes it, reads it back from the
//! medium, and only then lets it replace the last one.
//!
//! The rows come from a pinned checkpoint, so commands are applied meanwhile.
//!
//! Not here: the file (see `state::copy`), when a copy is due (see `protection`).

use std::sync::atomic::Ordering;

use wire::group::ProtectionState;

use crate::config::GroupConfig;
use crate::error::{OpenError, SnapshotError};
use crate::notes::remove_if_present;
use crate::protection::{COPY_NEW, Protection};
use crate::replica::io_error;
use crate::state::copy::{CopyReader, CopyWriter};
use crate::state::snapshot::SnapshotSource;
use crate::state::{PinnedCheckpoint, StateDb};

/// A copy that is being made.
pub(super) enum CopyJob {
    Writing(Box<CopyWriter>),
    Verifying(Box<CopyReader>),
}

impl CopyJob {
    /// Returns whether a copy is due and the disk has room for it. Then the log is kept from now on,
    /// and the caller must pin a checkpoint and begin the copy.
    pub(super) fn is_due(
        config: &GroupConfig,
        protection: &Protection,
        db: &StateDb,
    ) -> Result<bool, SnapshotError> {
        let state_bytes = db.length().load(Ordering::Relaxed);
        if !protection.is_copy_due(&config.program, state_bytes) {
            return Ok(false);
        }
        let space = config.disk.space().map_err(io_error("look at", &*config.disk, ""))?;
        Ok(protection.begin_copy(space.available, state_bytes))
    }

    /// Begins to copy a checkpoint.
    pub(super) fn begin(
        config: &GroupConfig,
        checkpoint: PinnedCheckpoint,
    ) -> Result<CopyJob, SnapshotError> {
        let source = SnapshotSource::new(checkpoint, config.cluster_id)?;
        Ok(CopyJob::Writing(Box::new(CopyWriter::begin(&config.disk, &config.program, source)?)))
    }

    /// Takes the next step and returns its bytes. Returns `None` when the job has ended.
    pub(super) fn step(
        &mut self,
        config: &GroupConfig,
        protection: &Protection,
    ) -> Result<Option<u64>, SnapshotError> {
        let disk = &*config.disk;
        match self {
            _ if !protection.is_copying() => {}
            CopyJob::Writing(writer) => {
                let written = writer.write_piece()?;
                if written.is_none() {
                    *self = CopyJob::Verifying(Box::new(CopyReader::open(&config.disk, COPY_NEW)?));
                }
                return Ok(Some(written.unwrap_or(0)));
            }
            CopyJob::Verifying(reader) => {
                if let Some(piece) = reader.read_piece()? {
                    return Ok(Some(piece.len() as u64));
                }
                let finished = protection.finish_copy(reader.info.clone());
                if finished.map_err(io_error("rename", disk, COPY_NEW))? {
                    let index = reader.info.index;
                    tracing::info!(group = %config.name, index, "made a new copy of the state");
                    return Ok(None);
                }
            }
        }

        remove_if_present(disk, COPY_NEW).map_err(io_error("remove", disk, COPY_NEW))?;
        Ok(None)
    }
}

/// Cleans up after a copy that has failed. Returns whether the reason is damage to the state.
pub(super) fn note_failure(
    config: &GroupConfig,
    protection: &Protection,
    error: &SnapshotError,
) -> bool {
    let reason = match error {
        error if error.is_state_damaged() => ProtectionState::Damaged,
        SnapshotError::File(OpenError::Full { .. }) | SnapshotError::OutOfSpace { .. } => {
            ProtectionState::NoSpace
        }
        _ => ProtectionState::Failed,
    };
    protection.fail_copy(reason);

    // If the file cannot be removed now, the next copy or start removes it.
    let _ = remove_if_present(&*config.disk, COPY_NEW);
    reason == ProtectionState::Damaged
}

//! Makes a new copy of a sole voter's state in short steps: writes it, reads it back from the
//! medium, and only then lets it replace the last one.
//!
//! The rows come from a view, so commands are applied meanwhile.
//!
//! Not here: the file (see `state::copy`), when a copy is due (see `protection`).

use std::sync::Arc;
use std::sync::atomic::Ordering;

use wire::group::ProtectionState;

use crate::config::GroupConfig;
use crate::error::{OpenError, SnapshotError, StoreError};
use crate::notes::remove_if_present;
use crate::protection::{COPY_NEW, Protection};
use crate::replica::io_error;
use crate::state::StateDb;
use crate::state::copy::{CopyReader, CopyWriter};
use crate::state::snapshot::SnapshotSource;
use crate::store::Table;

/// A copy that is being made.
pub(super) enum CopyJob {
    Writing(Box<CopyWriter>),
    Verifying(Box<CopyReader>),
}

impl CopyJob {
    /// Begins a copy, if one is due and the disk has room for it.
    pub(super) fn begin_if_due(
        config: &GroupConfig,
        protection: &Protection,
        db: &Arc<StateDb>,
        tables: &'static [Table],
    ) -> Result<Option<CopyJob>, SnapshotError> {
        let state_bytes = db.length().load(Ordering::Relaxed);
        if !protection.is_copy_due(&config.program, state_bytes) {
            return Ok(None);
        }
        let space = config.disk.space().map_err(io_error("look at", &*config.disk, ""))?;
        if !protection.begin_copy(space.available, state_bytes) {
            return Ok(None);
        }

        let source = SnapshotSource::new(db, tables, config.cluster_id)?;
        let writer = CopyWriter::begin(&config.disk, &config.program, source)?;
        Ok(Some(CopyJob::Writing(Box::new(writer))))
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
        SnapshotError::HashMismatch | SnapshotError::Store(StoreError::Corrupt { .. }) => {
            ProtectionState::Damaged
        }
        SnapshotError::Store(error) if error.damaged_page().is_some() => ProtectionState::Damaged,
        SnapshotError::File(OpenError::Full { .. }) => ProtectionState::NoSpace,
        _ => ProtectionState::Failed,
    };
    protection.fail_copy(reason);

    // If the file cannot be removed now, the next copy or start removes it.
    let _ = remove_if_present(&*config.disk, COPY_NEW);
    reason == ProtectionState::Damaged
}

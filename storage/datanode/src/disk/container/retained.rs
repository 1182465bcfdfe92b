//! Measures the space that deleted blocks still occupy after they were punched.
//!
//! A hole does not always free space on a copy-on-write file system:
//!
//! * Btrfs keeps an extent while any part of it is in use. A container file therefore gets a
//!   separate extent for each block, and a mark that says so. Any hole in a file without that mark
//!   is assumed to keep its space, because Btrfs reveals the size of extents only to root.
//! * ZFS keeps a record that small blocks share. It reports the true size of a file, so that is
//!   compared with the size of the live blocks.

use std::sync::Arc;

use platform::disk::CopyOnWrite;

use super::{Container, ContainerInner};
use crate::error::BlockError;

/// A file is relocated once it retains this fraction of its live bytes. That happens only once.
const RELOCATION_DIVISOR: u64 = 16;
/// A file is compacted once it retains this fraction of its live bytes. That can happen repeatedly.
const COMPACTION_DIVISOR: u64 = 4;

/// The space that the holes of a file occupy.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RetainedSpace {
    pub(crate) bytes: u64,
    /// Whether `relocation` frees it. Otherwise only `compaction` does.
    pub(crate) can_relocate: bool,
}

impl ContainerInner {
    /// Returns the retained space if it is worth rewriting the live blocks.
    pub(crate) fn retained_to_free(&self) -> Option<RetainedSpace> {
        self.retained.filter(|retained| {
            let divisor =
                if retained.can_relocate { RELOCATION_DIVISOR } else { COMPACTION_DIVISOR };
            retained.bytes >= self.live_bytes() / divisor
        })
    }
}

impl Container {
    /// Sets [`ContainerInner::retained`] if it is unknown, and the file system has had time to
    /// account for the last hole. Blocking.
    pub(crate) fn measure_retained(self: &Arc<Self>, kind: CopyOnWrite) -> Result<(), BlockError> {
        let punched_ns = {
            let state = self.state.lock();
            let age_ns = wire::clock::steady_ns().saturating_sub(state.punched_ns);
            let is_due = state.retained.is_none()
                && state.deletion_done > 0
                && state.to_punch.is_empty()
                && state.removed.is_none()
                && u128::from(age_ns) >= kind.free_delay().as_nanos();
            if !is_due {
                return Ok(());
            }
            state.punched_ns
        };

        let file = self.file()?;
        let failed = |error| self.disk.read_failed("measure a container", error);
        let (allocation, length) =
            (file.allocation().map_err(failed)?, file.length().map_err(failed)?);

        let mut state = self.state.lock();
        let retained = if kind == CopyOnWrite::Extents && !allocation.has_separate_extents {
            let bytes = length.saturating_sub(allocation.bytes);
            RetainedSpace { bytes, can_relocate: !allocation.is_overwritten_in_place }
        } else {
            // Parity and extra copies count as allocated, so the dead bytes are the limit.
            let bytes = allocation.bytes.saturating_sub(state.live_bytes());
            RetainedSpace { bytes: bytes.min(state.dead_bytes()), can_relocate: false }
        };
        if state.punched_ns == punched_ns {
            state.retained = Some(retained);
        }
        Ok(())
    }
}

//! Postpones the deletion of data that is still being read when its grace period ends.
//!
//! Freed blocks and the block lists of their writes wait in FIFO queues. Leaving a row at the head
//! of its queue would block all later deletions for as long as one download lasts. So the leader
//! moves it to the tail, where it waits for another grace period. Only the leader knows which
//! writes are being read (see `leader_memory::read_leases`), so the command lists the rows.

use consensus::Priority;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use store::{Rows, StoreError};
use wire::ids::WriteId;

use crate::state::apply::Apply;
use crate::state::blocks::block;
use crate::state::blocks::schema::{BLOCK, BlockRow, DELETED, DeletedRow};
use crate::state::cluster::schema::{META, META_HANDOVER, WORK, WORK_AFTER_GRACE, Work, WorkRow};
use crate::state::cluster::work_queue;
use crate::state::{RowsExt, StateError, Txn};

/// Starts the grace period of queued rows again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PostponeDeletion {
    /// Row keys in `deleted`, at most as many as a handover has.
    pub(crate) blocks: Vec<ByteBuf>,
    /// A row key in `work`.
    pub(crate) work: Option<ByteBuf>,
}

impl Apply for PostponeDeletion {
    type Output = ();
    // Deletions wait behind these rows.
    const PRIORITY: Priority = Priority::Freeing;

    fn apply(self, txn: &mut Txn) -> Result<(), StateError> {
        // SCM may already have seen the rows of a handover, so they must not change.
        if !txn.contains(META, META_HANDOVER)? {
            for row_key in &self.blocks {
                let Some(row) = txn.row::<DeletedRow>(DELETED, row_key)? else { continue };
                txn.delete(DELETED, row_key)?;
                block::queue_freed(txn, row.block, row.length)?;
            }
        }

        if let Some(row_key) = &self.work
            && let Some(row) = txn.row::<WorkRow>(WORK, row_key)?
        {
            txn.delete(WORK, row_key)?;
            work_queue::queue_after_grace(txn, row.work)?;
        }
        Ok(())
    }
}

/// Returns the row keys of those freed blocks whose writes are being read.
pub(crate) fn blocks_being_read(
    rows: &impl Rows,
    freed: &[(Vec<u8>, DeletedRow)],
    is_being_read: impl Fn(WriteId) -> bool,
) -> Result<Vec<ByteBuf>, StoreError> {
    let mut found = Vec::new();
    for (row_key, DeletedRow { block, .. }) in freed {
        let row = match rows.row::<BlockRow>(BLOCK, &block.to_row_key()) {
            // The handover reports the row.
            Err(StoreError::Corrupt { .. }) => None,
            row => row?,
        };
        if row.is_some_and(|row| is_being_read(row.owner)) {
            found.push(ByteBuf::from(row_key.clone()));
        }
    }
    Ok(found)
}

/// Returns the write whose block list this row of `work` removes after the grace period.
pub(crate) fn write_of_work(
    rows: &impl Rows,
    row_key: &[u8],
) -> Result<Option<WriteId>, StoreError> {
    if row_key.first() != Some(&WORK_AFTER_GRACE) {
        return Ok(None);
    }
    Ok(match rows.row::<WorkRow>(WORK, row_key)?.map(|row| row.work) {
        Some(Work::DropLayout { write_id } | Work::Layout { write_id }) => Some(write_id),
        _ => None,
    })
}

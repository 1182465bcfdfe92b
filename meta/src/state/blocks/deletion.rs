//! Releases the blocks of deleted data, and passes freed blocks to SCM for deletion.
//!
//! A block cannot be deleted as soon as its object is, because a download that has already fetched
//! the block list may still read it. [`free_version_blocks`] therefore only drops references. A
//! block with none left is *freed*: appended to the `deleted` queue with a timestamp. It stays
//! readable for the *deletion grace period*, normally `om.delete_grace`. A download that takes
//! longer extends it (see `postponement`).
//!
//! OM and SCM have separate Raft logs, so no transaction can move a block from one to the other. If
//! OM dropped its rows first and then crashed, the blocks would leak. The leader instead sends the
//! blocks whose grace period has ended in numbered batches. Each such *handover* has three steps:
//!
//! ```text
//!   1. BeginHandover    OM logs the batch number and the last row of the batch
//!   2. LogDeletions     SCM logs the deletions, unless it has seen this batch number
//!   3. FinishHandover   OM drops the batch's rows from `deleted` and `block`
//! ```
//!
//! For example, suppose that the leader crashes after step 2 of batch 17. The next leader finds
//! batch 17 still in progress and sends the same blocks under the same number. SCM recognizes the
//! number and acknowledges it without logging the deletions again.
//!
//! Invariants:
//! * At most one batch is in progress, and its contents are fixed before SCM sees it.
//! * A block's row is dropped only after SCM has logged its deletion.
//! * Replicas must not diverge because a row is corrupt on one of them, so `apply` never skips a
//!   row on its own. If OM has only one replica, and thus no intact copy, the leader lists the
//!   corrupt rows in the command. `apply` then leaves exactly those rows in place.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use consensus::Priority;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use store::{Rows, StoreError};
use wire::clock::UnixMs;
use wire::ids::{BlockId, WriteId};
use wire::storage::block::BlockEntry;

use crate::state::apply::Apply;
use crate::state::blocks::block;
use crate::state::blocks::schema::{BLOCK, BlockRow, BlockState, DELETED, Data, DeletedRow};
use crate::state::cluster::schema::{META, META_HANDOVER, META_HANDOVER_BATCH, Work};
use crate::state::cluster::time::Cutoff;
use crate::state::cluster::{deletion_guard, work_queue};
use crate::state::encoding::decode;
use crate::state::reply::HandoverRow;
use crate::state::{RowsExt, StateError, Txn, after};

/// Maximum number of blocks in a batch. The command that finishes it writes two rows for each.
pub(crate) const HANDOVER_BLOCKS_MAX: u32 = 240;
/// A command that has written this many rows queues further releases instead of doing them.
const ROWS_BEFORE_QUEUE: usize = 200;
/// Block lists up to this length are released by the command that removes the version.
const RELEASED_INLINE_MAX: usize = wire::limits::ROW_BLOCKS_MAX;

/// Drops a version's references to its blocks. Short lists are released immediately, and long ones
/// through the work queue.
pub(crate) fn free_version_blocks(
    txn: &mut Txn<'_, '_>,
    write_id: WriteId,
    data: &Data,
) -> Result<(), StoreError> {
    match data {
        Data::Empty | Data::Inline(_) => Ok(()),
        Data::Blocks(entries) => release_blocks(txn, write_id, entries),
        Data::Layout { .. } => release_layout(txn, write_id),
    }
}

/// Releases the blocks in a write's `layout` rows. The rows stay for the deletion grace period,
/// because readers may still page through them.
pub(crate) fn release_layout(txn: &mut Txn<'_, '_>, write_id: WriteId) -> Result<(), StoreError> {
    work_queue::queue(txn, Work::ReleaseLayout { write_id, from: 0 })
}

/// Drops a write's references to the blocks of a list that is in one row.
pub(crate) fn release_blocks(
    txn: &mut Txn<'_, '_>,
    write_id: WriteId,
    entries: &[BlockEntry],
) -> Result<(), StoreError> {
    if entries.is_empty() {
        return Ok(());
    }
    if entries.len() > RELEASED_INLINE_MAX || txn.rows_written() > ROWS_BEFORE_QUEUE {
        let blocks = entries.iter().map(|entry| entry.block).collect();
        return work_queue::queue(txn, Work::Release { write_id, blocks });
    }

    for entry in entries {
        block::drop_reference(txn, entry.block, write_id)?;
    }
    Ok(())
}

/// Selects the next batch of freed blocks for SCM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BeginHandover {
    /// Selects blocks that were freed before this time.
    pub(crate) freed_before_ms: UnixMs,
    pub(crate) count_max: u32,
    /// Row keys of corrupt rows in `deleted`, which are left out.
    #[serde(default)]
    pub(crate) skip: Vec<ByteBuf>,
    /// Also selects blocks that were freed up to this Raft index, whatever their time.
    #[serde(default)]
    pub(crate) freed_until_index: u64,
}

/// Chooses the next batch, or returns the one in progress.
impl Apply for BeginHandover {
    type Output = Option<HandoverRow>;
    const PRIORITY: Priority = Priority::Freeing;

    fn apply(self, txn: &mut Txn) -> Result<Option<HandoverRow>, StateError> {
        if deletion_guard::is_restore_unconfirmed(txn)? {
            return Ok(None);
        }
        if let Some(row) = txn.row::<HandoverRow>(META, META_HANDOVER)? {
            return Ok(Some(row));
        }

        let count_max = self.count_max.min(HANDOVER_BLOCKS_MAX) as usize;
        let due = rows_except(txn, None, &self.skip, count_max)?;
        let grace = Cutoff { before_ms: self.freed_before_ms, until_index: self.freed_until_index };
        let Some((last, _)) =
            due.iter().take_while(|(row_key, row)| grace.covers(row_key, row.freed_ms)).last()
        else {
            return Ok(None);
        };

        let batch = txn.row::<u64>(META, META_HANDOVER_BATCH)?.unwrap_or(0) + 1;
        let row = HandoverRow { batch, last: ByteBuf::from(last.clone()) };
        txn.put(META, META_HANDOVER, &row)?;
        txn.put(META, META_HANDOVER_BATCH, &batch)?;
        Ok(Some(row))
    }
}

/// Returns the rows of `deleted` before `end`. Rows that the leader found corrupt are not read at
/// all.
fn rows_except(
    rows: &impl Rows,
    end: Option<&[u8]>,
    skip: &[ByteBuf],
    count_max: usize,
) -> Result<Vec<(Vec<u8>, DeletedRow)>, StoreError> {
    let mut found = Vec::new();
    let mut from: Vec<u8> = Vec::new();
    let skip: BTreeSet<&[u8]> = skip.iter().map(|row_key| row_key.as_slice()).collect();

    for to in skip.into_iter().map(Some).chain([None]) {
        let bound = match (to, end) {
            (Some(to), Some(end)) => Some(to.min(end)),
            (to, end) => to.or(end),
        };
        found.extend(rows.rows(DELETED, &from, bound, count_max - found.len())?);
        from = to.map_or_else(Vec::new, after);
    }
    Ok(found)
}

fn end_of_batch(handover: &HandoverRow) -> Vec<u8> {
    after(&handover.last)
}

/// The contents of a batch, as the leader reads them.
pub(crate) struct HandoverBatch {
    pub(crate) blocks: Vec<BlockId>,
    /// Row keys of the batch's corrupt rows in `deleted`.
    pub(crate) damaged_rows: Vec<Vec<u8>>,
    /// Blocks of the batch whose row in `block` is corrupt.
    pub(crate) damaged_blocks: Vec<BlockId>,
}

pub(crate) fn read_batch(
    rows: &impl Rows,
    handover: &HandoverRow,
) -> Result<HandoverBatch, StoreError> {
    let end = end_of_batch(handover);
    let readable =
        rows.readable_rows::<DeletedRow>(DELETED, &[], Some(&end), HANDOVER_BLOCKS_MAX as usize)?;
    let blocks: Vec<BlockId> = readable.rows.into_iter().map(|(_, row)| row.block).collect();

    let mut damaged_blocks = Vec::new();
    for block in &blocks {
        match rows.row::<BlockRow>(BLOCK, &block.to_row_key()) {
            Ok(_) => {}
            Err(StoreError::Corrupt { .. }) => damaged_blocks.push(*block),
            Err(error) => return Err(error),
        }
    }
    Ok(HandoverBatch { blocks, damaged_rows: readable.damaged, damaged_blocks })
}

/// Drops the rows of a batch that SCM has logged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FinishHandover {
    pub(crate) batch: u64,
    /// Row keys of corrupt rows of the batch in `deleted`. These rows are kept.
    #[serde(default)]
    pub(crate) skip: Vec<ByteBuf>,
    /// Blocks of the batch whose own row is corrupt. These rows are kept.
    #[serde(default)]
    pub(crate) skip_blocks: Vec<BlockId>,
}

/// Deletes the rows of a batch that SCM has logged, in `deleted` and in `block`. Rows that the
/// leader found corrupt are kept.
impl Apply for FinishHandover {
    type Output = u32;
    const PRIORITY: Priority = Priority::Freeing;

    fn apply(self, txn: &mut Txn) -> Result<u32, StateError> {
        let handover =
            txn.row::<HandoverRow>(META, META_HANDOVER)?.filter(|row| row.batch == self.batch);
        let Some(handover) = handover else { return Ok(0) };

        let end = end_of_batch(&handover);
        let rows = rows_except(txn, Some(&end), &self.skip, HANDOVER_BLOCKS_MAX as usize)?;
        for (row_key, row) in &rows {
            let block_key = row.block.to_row_key();
            if !self.skip_blocks.contains(&row.block)
                && txn
                    .row::<BlockRow>(BLOCK, &block_key)?
                    .is_some_and(|row| row.state == BlockState::Freed)
            {
                txn.delete(BLOCK, &block_key)?;
            }
            txn.delete(DELETED, row_key)?;
        }

        txn.delete(META, META_HANDOVER)?;
        Ok(rows.len() as u32)
    }
}

/// Returns how many freed blocks are queued, up to `count_max`, and when the oldest was freed.
pub(crate) fn backlog(
    rows: &impl Rows,
    count_max: usize,
) -> Result<(usize, Option<u64>), StoreError> {
    let mut count = 0;
    let mut oldest_ms = None;
    rows.scan_readable(DELETED, &[], None, &mut |row_key, value| {
        if oldest_ms.is_none() {
            oldest_ms = Some(decode::<DeletedRow>(DELETED, row_key, value)?.freed_ms);
        }
        count += 1;
        Ok(if count >= count_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok((count, oldest_ms))
}

/// Returns the total bytes of the first `count_max` queued blocks, and when the newest block in the
/// entire queue was freed.
pub(crate) fn backlog_bytes(
    rows: &impl Rows,
    count_max: usize,
) -> Result<(u64, Option<u64>), StoreError> {
    let waiting = rows.readable_rows::<DeletedRow>(DELETED, &[], None, count_max)?;
    let bytes = waiting.rows.iter().filter_map(|(_, row)| row.length).fold(0, u64::saturating_add);

    let newest = match rows.seek_back(DELETED, &[], None) {
        Ok(Some((row_key, value))) => {
            Some(decode::<DeletedRow>(DELETED, &row_key, &value)?.freed_ms)
        }
        Ok(None) => None,
        Err(_) => waiting.rows.last().map(|(_, row)| row.freed_ms),
    };
    Ok((bytes, newest))
}

/// The candidates for the next batch. Both lists are empty if a batch is already in progress.
#[derive(Default)]
pub(crate) struct DueBlocks {
    /// The first rows of `deleted` whose grace period has ended.
    pub(crate) rows: Vec<(Vec<u8>, DeletedRow)>,
    /// Row keys of the corrupt rows that the batch must skip.
    pub(crate) damaged: Vec<Vec<u8>>,
}

/// Checks whether a handover is due, and returns `None` if not.
pub(crate) fn due(rows: &impl Rows, grace: Cutoff) -> Result<Option<DueBlocks>, StoreError> {
    if rows.contains(META, META_HANDOVER)? {
        return Ok(Some(DueBlocks::default()));
    }
    let next =
        rows.readable_rows::<DeletedRow>(DELETED, &[], None, HANDOVER_BLOCKS_MAX as usize)?;
    let is_due = |(row_key, row): &(Vec<u8>, DeletedRow)| grace.covers(row_key, row.freed_ms);
    let due = Vec::from_iter(next.rows.into_iter().take_while(is_due));
    Ok((!due.is_empty()).then_some(DueBlocks { rows: due, damaged: next.damaged }))
}

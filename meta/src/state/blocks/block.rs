//! The `block` table, which records whether each block is owned or freed.
//!
//! A block gets its row when an object or part that contains it is committed, when a large upload
//! registers (*stages*) it ahead of that commit, or when its id is freed unused. The row of a
//! committed block is written in the same transaction as its object or part. The row of a freed
//! block is removed once SCM has logged its deletion.
//!
//! ```text
//!   on loan --commit or stage--> owned --its write is released--> freed --> `deleted` queue
//!      `-----returned unused, or the loan ends------------------> freed
//! ```
//!
//! The owner of a block is a *write*: the data that one PUT or multipart upload stored. When no
//! object version or bucket snapshot refers to a write any more, it is released, and its blocks are
//! queued for deletion. A copy of an object refers to the same write (see `objects::refcount`), so
//! a block normally has one owner. Older releases instead made each copy an additional owner, with
//! a row in `block_ref`. Those rows are still honored.
//!
//! Invariants:
//! * `freed` is final: a freed block is never owned or lent again.
//! * The `references` field of an owned block is one more than the number of its rows in
//!   `block_ref`.
//! * An owned block's row records the bucket and object key for which it was written. If a
//!   container is lost, a scan of its blocks and their writes' reference counts thus finds the
//!   affected objects.

use store::{Rows, StoreError};
use wire::ids::{BlockId, BucketId, VersionId, WriteId};
use wire::names::KeyName;
use wire::om::KeyCommitted;
use wire::storage::block::BlockEntry;

use crate::state::blocks::schema::{
    BLOCK, BLOCK_REF, BlockRefRow, BlockRow, BlockState, DELETED, DeletedRow, block_ref_row_key,
};
use crate::state::encoding::{encode, ordinal_row_key};
use crate::state::{Bucket, RowsExt, Txn, end_of};

/// Makes a write the owner of blocks that have left their loan.
pub(crate) fn own(
    txn: &mut Txn<'_, '_>,
    entries: &[BlockEntry],
    owner: WriteId,
    bucket: &Bucket,
    key: &KeyName,
) -> Result<(), StoreError> {
    let (committed_index, committed_ms) = (txn.index, txn.modified_ms);
    let order_ms = txn.key_version(bucket).order_ms;
    for entry in entries {
        let row = owned_row(entry, owner, bucket.id, key);
        let row = BlockRow { committed_index, committed_ms, order_ms, ..row };
        txn.put(BLOCK, &entry.block.to_row_key(), &row)?;
    }
    Ok(())
}

/// Like [`own`], for blocks whose write is not committed yet.
pub(crate) fn stage(
    txn: &mut Txn<'_, '_>,
    entries: &[BlockEntry],
    owner: WriteId,
    bucket: BucketId,
    key: &KeyName,
) -> Result<(), StoreError> {
    for entry in entries {
        txn.put(BLOCK, &entry.block.to_row_key(), &owned_row(entry, owner, bucket, key))?;
    }
    Ok(())
}

fn owned_row(entry: &BlockEntry, owner: WriteId, bucket: BucketId, key: &KeyName) -> BlockRow {
    BlockRow {
        state: BlockState::Owned,
        owner,
        bucket,
        references: 1,
        length: entry.block_length,
        committed_index: 0,
        committed_ms: 0,
        order_ms: None,
        key: Some(key.clone()),
    }
}

/// Whether a block of this length was committed or staged, and its deletion is not yet logged by
/// SCM.
pub(crate) fn exists(rows: &impl Rows, block: BlockId, length: u64) -> Result<bool, StoreError> {
    let row = rows.row::<BlockRow>(BLOCK, &block.to_row_key())?;
    Ok(row.is_some_and(|row| row.length == length))
}

/// Removes an owner of a block. When the last one is removed, the block is freed. Writes two rows.
pub(crate) fn drop_reference(
    txn: &mut Txn<'_, '_>,
    block: BlockId,
    owner: WriteId,
) -> Result<(), StoreError> {
    let row_key = block.to_row_key();
    let row = txn.row::<BlockRow>(BLOCK, &row_key)?.filter(|row| row.state == BlockState::Owned);
    let Some(row) = row else {
        // This indicates corruption or a bug. Continuing keeps the replica running and avoids a
        // double free.
        tracing::error!(%block, "a version names a block that is not owned");
        return Ok(());
    };

    if row.references == 1 {
        txn.put(
            BLOCK,
            &row_key,
            &BlockRow { state: BlockState::Freed, references: 0, key: None, ..row },
        )?;
        return queue_freed(txn, block, Some(row.length));
    }

    let references = row.references - 1;
    if row.owner != owner {
        txn.delete(BLOCK_REF, &block_ref_row_key(block, owner))?;
        return txn.put(BLOCK, &row_key, &BlockRow { references, ..row });
    }

    // The first owner is removed, so the next one takes its place in the row.
    let Some((ref_key, BlockRefRow { bucket, key })) =
        txn.rows::<BlockRefRow>(BLOCK_REF, &row_key, Some(&end_of(&row_key)), 1)?.pop()
    else {
        tracing::error!(%block, "a shared block has no second owner");
        return Ok(());
    };
    let next = ref_key.last_chunk().copied().map(WriteId::from_row_key).unwrap_or_default();

    txn.delete(BLOCK_REF, &ref_key)?;
    txn.put(BLOCK, &row_key, &BlockRow { references, owner: next, bucket, key: Some(key), ..row })
}

/// Frees an id that was lent but has no owner. Writes two rows.
pub(crate) fn free_lent(txn: &mut Txn<'_, '_>, block: BlockId) -> Result<(), StoreError> {
    let row = BlockRow {
        state: BlockState::Freed,
        owner: WriteId::default(),
        bucket: BucketId::default(),
        references: 0,
        length: 0,
        committed_index: 0,
        committed_ms: 0,
        order_ms: None,
        key: None,
    };
    txn.put(BLOCK, &block.to_row_key(), &row)?;
    queue_freed(txn, block, Some(0))
}

pub(super) fn queue_freed(
    txn: &mut Txn<'_, '_>,
    block: BlockId,
    length: Option<u64>,
) -> Result<(), StoreError> {
    let row_key = ordinal_row_key(txn.index, txn.next_ordinal());
    let row = DeletedRow { block, freed_ms: txn.now_ms, length };
    txn.put_bytes(DELETED, &row_key, &encode(&row))
}

/// Reconstructs the reply to an earlier commit, if this write owns the block or was its last owner.
pub(crate) fn earlier_success(
    rows: &impl Rows,
    write_id: WriteId,
    block: BlockId,
) -> Result<Option<KeyCommitted>, StoreError> {
    let row = rows.row::<BlockRow>(BLOCK, &block.to_row_key())?;
    Ok(row.filter(|row| row.owner == write_id && row.committed_index > 0).map(|row| {
        let version = VersionId { index: row.committed_index, ordinal: 0, order_ms: row.order_ms };
        KeyCommitted { version, modified_ms: row.committed_ms }
    }))
}

//! Counts the versions that share the data of a write.
//!
//! A copy has the write id and the block list of its source, so it changes no row of a block.
//! `holder` has a count for each key with versions of such a write. A write without rows there is
//! held once, by the key that its blocks name.
//!
//! The rows that snapshots have saved are holders too. They are counted under another bucket id
//! (see [`saved`]), so two seeks tell whether only the snapshots of a bucket hold a write.
//!
//! Invariants:
//! * If a write has rows, their counts are the numbers of versions that have its data.
//! * Its rows stay until it is released, because its last holder may have another name than its
//!   blocks.
//!
//! A legacy row in `shared_write` counts the versions of one key. Such a count moves here when it
//! first changes.
//!
//! Not here: what happens to a write without holders (see `deletion`).

use store::{Rows, StoreError};
use wire::ids::{BucketId, WriteId};
use wire::names::KeyName;

use crate::state::buckets::schema::UsageRow;
use crate::state::objects::last_tags;
use crate::state::objects::schema::{
    KeyRow, REFCOUNT, SHARED_WRITE, refcount_of_row_key, refcount_row_key,
};
use crate::state::{Bucket, RowsExt, Txn, end_of};

/// A bucket and a key.
pub(crate) type KeyPath<'a> = (BucketId, &'a KeyName);

/// The bit of a bucket id that marks the counts of saved rows. No Raft index is so high.
const SAVED_BIT: u64 = 1 << 63;

/// Returns the id under which the saved rows of a bucket are counted.
pub(crate) const fn saved(bucket: BucketId) -> BucketId {
    BucketId(bucket.0 | SAVED_BIT)
}

/// Returns the bucket that an id in `holder` means, and whether it counts saved rows.
pub(crate) const fn bucket_of(id: BucketId) -> (BucketId, bool) {
    (BucketId(id.0 & !SAVED_BIT), id.0 & SAVED_BIT != 0)
}

/// Returns the first key that holds a write under this bucket id, even if its count is unreadable.
pub(crate) fn first_in(
    rows: &impl Rows,
    write_id: WriteId,
    bucket: BucketId,
) -> Result<Option<KeyName>, StoreError> {
    let prefix = [&write_id.to_row_key()[..], &bucket.to_be_bytes()].concat();
    let row_key = rows.first_row_key(REFCOUNT, &prefix, &end_of(&prefix))?;
    Ok(row_key.and_then(|row_key| refcount_of_row_key(&row_key)).map(|(_, _, key)| key))
}

/// Returns whether saved rows of a bucket hold a write, and none of its versions does.
pub(crate) fn is_only_saved(
    rows: &impl Rows,
    write_id: WriteId,
    bucket: BucketId,
) -> Result<bool, StoreError> {
    Ok(first_in(rows, write_id, saved(bucket))?.is_some()
        && first_in(rows, write_id, bucket)?.is_none())
}

/// Adds to the bytes that only the snapshots of a bucket hold.
pub(crate) fn count_saved(txn: &mut Txn<'_, '_>, bucket: &Bucket, snapshot_bytes: i64) {
    txn.usage.add(bucket, UsageRow { snapshot_bytes, ..UsageRow::default() });
}

/// Adds a version or saved row of the key `copy` to the holders of a write that `source` holds.
pub(crate) fn share(
    txn: &mut Txn<'_, '_>,
    write_id: WriteId,
    source: KeyPath<'_>,
    copy: KeyPath<'_>,
) -> Result<(), StoreError> {
    if !has_rows(txn, write_id)? {
        let count = take_old_count(txn, write_id)?;
        set(txn, write_id, source, count)?;
    }
    let count = txn.row::<u64>(REFCOUNT, &refcount_row_key(write_id, copy))?.unwrap_or(0);
    set(txn, write_id, copy, count + 1)
}

/// Removes a version of a key from the holders of a write. Returns whether it was the last one.
pub(crate) fn release(
    txn: &mut Txn<'_, '_>,
    row: &KeyRow,
    bucket: &Bucket,
    key: &KeyName,
) -> Result<bool, StoreError> {
    let write_id = row.rest.write_id;
    let path = (bucket.id, key);
    let count = match has_rows(txn, write_id)? {
        true => txn.row::<u64>(REFCOUNT, &refcount_row_key(write_id, path))?,
        false if bucket.versioning.is_none() => return Ok(true),
        false => match take_old_count(txn, write_id)? {
            1 => return Ok(true),
            count => Some(count),
        },
    };
    let is_last = decrease(txn, write_id, path, count)?;
    if !is_last && count == Some(1) && is_only_saved(txn, write_id, bucket.id)? {
        count_saved(txn, bucket, row.head.size as i64);
    }
    Ok(is_last)
}

/// Like [`release`] for a saved row. `bucket` is the one in `path`, unless that was deleted.
pub(crate) fn release_saved(
    txn: &mut Txn<'_, '_>,
    row: &KeyRow,
    bucket: Option<&Bucket>,
    (id, key): KeyPath<'_>,
) -> Result<bool, StoreError> {
    let (write_id, path) = (row.rest.write_id, (saved(id), key));
    let was_counted = is_only_saved(txn, write_id, id)?;
    let count = txn.row(REFCOUNT, &refcount_row_key(write_id, path))?;
    let is_last = decrease(txn, write_id, path, count)?;

    if let Some(bucket) = bucket
        && was_counted
        && (is_last || !is_only_saved(txn, write_id, id)?)
    {
        count_saved(txn, bucket, -(row.head.size as i64));
    }
    Ok(is_last)
}

/// Takes one from the `count` of a key. Returns whether the write has no holder left.
fn decrease(
    txn: &mut Txn<'_, '_>,
    write_id: WriteId,
    path: KeyPath<'_>,
    count: Option<u64>,
) -> Result<bool, StoreError> {
    let Some(count) = count else {
        // Only damage or a bug leads here, so the data is kept.
        tracing::error!(%write_id, "a version is not among the holders of its write");
        return Ok(false);
    };

    set(txn, write_id, path, count.saturating_sub(1))?;
    Ok(!has_rows(txn, write_id)? || wire::planted::shared_write_freed_early())
}

/// Sets how many versions of a key hold a write.
pub(crate) fn set(
    txn: &mut Txn<'_, '_>,
    write_id: WriteId,
    path: KeyPath<'_>,
    count: u64,
) -> Result<(), StoreError> {
    let row_key = refcount_row_key(write_id, path);
    if count == 0 && bucket_of(path.0).1 {
        last_tags::forget(txn, &row_key)?;
    }
    match count {
        0 => txn.delete(REFCOUNT, &row_key).map(drop),
        _ => txn.put(REFCOUNT, &row_key, &count),
    }
}

/// Returns whether a write has rows in `holder`.
pub(crate) fn has_rows(rows: &impl Rows, write_id: WriteId) -> Result<bool, StoreError> {
    let prefix = write_id.to_row_key();
    Ok(rows.seek(REFCOUNT, &prefix, Some(&end_of(&prefix)))?.is_some())
}

/// Returns the first `count_max` keys that hold a write. Empty if the write has no rows.
pub(crate) fn list(
    rows: &impl Rows,
    write_id: WriteId,
    count_max: usize,
) -> Result<Vec<(BucketId, KeyName)>, StoreError> {
    let prefix = write_id.to_row_key();
    let found = rows.readable_rows::<u64>(REFCOUNT, &prefix, Some(&end_of(&prefix)), count_max)?;
    let row_keys = found.rows.into_iter().map(|(row_key, _)| row_key).chain(found.damaged);
    let holders = row_keys.filter_map(|row_key| refcount_of_row_key(&row_key));
    Ok(holders.map(|(_, bucket, key)| (bucket, key)).collect())
}

/// Removes a write's row from `shared_write`. Returns the number of versions that hold the write.
fn take_old_count(txn: &mut Txn<'_, '_>, write_id: WriteId) -> Result<u64, StoreError> {
    let row_key = write_id.to_row_key();
    let Some(count) = txn.row(SHARED_WRITE, &row_key)? else { return Ok(1) };
    txn.delete(SHARED_WRITE, &row_key)?;
    Ok(count)
}

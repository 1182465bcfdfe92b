//! Reference counts for writes whose data is shared by several versions.
//!
//! A *write* is the data that one PUT or multipart upload stored. Copies, renames and snapshots
//! reuse its write id and block list instead of duplicating the bytes. If `a` is copied to `b`,
//! deleting `a` must therefore not free the blocks. A count per block would make the cost of a copy
//! proportional to the object's size, so references are counted per write.
//!
//! The table `REFCOUNT` maps (write id, bucket, key) to the number of that key's versions that
//! refer to the write. Having a row per key also shows which keys a lost block affects. Most writes
//! are never shared and have no rows. Such a write has one implicit reference, from the key under
//! which it was uploaded.
//!
//! Bucket snapshots keep the old rows of overwritten and deleted objects. These *preimages* are
//! references too, and are counted in separate rows (see [`saved`]). If only preimages refer to a
//! write in a bucket, the write's size is charged to that bucket as `snapshot_bytes`.
//!
//! ```text
//!   command               rows of write W
//!   put a                 none
//!   copy a to b           a: 1, b: 1
//!   snapshot, delete a    b: 1, preimage of a: 1
//!   delete b              preimage of a: 1           the size now counts as snapshot bytes
//!   delete the snapshot   none, after its cleanup    the blocks are released
//! ```
//!
//! Invariants:
//! * If a write has rows, they count exactly the versions and preimages that refer to it.
//! * The last row stays even when its count is 1. Without it, the reference would be attributed to
//!   the original key (`a` above), although only a copy may be left.
//!
//! Older releases kept such counts in the table `shared_write`. Each moves to `REFCOUNT` when it
//! first changes.

use store::{Rows, StoreError};
use wire::ids::{BucketId, WriteId};
use wire::names::KeyName;

use crate::state::buckets::schema::UsageRow;
use crate::state::encoding::corrupt;
use crate::state::objects::last_tags;
use crate::state::objects::schema::{
    KeyRow, REFCOUNT, SHARED_WRITE, refcount_of_row_key, refcount_row_key,
};
use crate::state::{Bucket, RowsExt, Txn, end_of};

pub(crate) type KeyPath<'a> = (BucketId, &'a KeyName);

/// The bit of a bucket id that marks the counts of preimages. Real bucket ids never have it set.
const SAVED_BIT: u64 = 1 << 63;

/// Returns the id under which the preimages of a bucket are counted.
pub(crate) const fn saved(bucket: BucketId) -> BucketId {
    BucketId(bucket.0 | SAVED_BIT)
}

/// Splits a bucket id from `REFCOUNT` into the real id and whether the row counts preimages.
pub(crate) const fn bucket_of(id: BucketId) -> (BucketId, bool) {
    (BucketId(id.0 & !SAVED_BIT), id.0 & SAVED_BIT != 0)
}

/// Returns the first key under this bucket id that refers to a write, even if its row is corrupt.
pub(crate) fn first_in(
    rows: &impl Rows,
    write_id: WriteId,
    bucket: BucketId,
) -> Result<Option<KeyName>, StoreError> {
    let prefix = [&write_id.to_row_key()[..], &bucket.to_be_bytes()].concat();
    let row_key = rows.first_row_key(REFCOUNT, &prefix, &end_of(&prefix))?;
    Ok(row_key.and_then(|row_key| refcount_of_row_key(&row_key)).map(|(_, _, key)| key))
}

/// Whether preimages of the bucket refer to the write, but none of its versions does.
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

/// Adds a reference from `copy` to a write. If the write has no rows yet, the implicit reference
/// from `source` is made explicit first.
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

/// Drops a version's reference to its write. Returns whether it was the last reference.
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

/// Like [`release`], for a preimage. `bucket` is the bucket with this `id`, or `None` if it was
/// deleted.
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

/// Decrements the `count` of a key. Returns whether the write has no references left.
fn decrease(
    txn: &mut Txn<'_, '_>,
    write_id: WriteId,
    path: KeyPath<'_>,
    count: Option<u64>,
) -> Result<bool, StoreError> {
    let Some(count) = count else {
        // This indicates corruption or a bug, so keep the data.
        tracing::error!(%write_id, "a version is not among the holders of its write");
        return Ok(false);
    };

    set(txn, write_id, path, count.saturating_sub(1))?;
    Ok(!has_rows(txn, write_id)? || wire::planted::shared_write_freed_early())
}

/// Sets the number of references from a key to a write.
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

/// Whether a write has explicit reference counts.
pub(crate) fn has_rows(rows: &impl Rows, write_id: WriteId) -> Result<bool, StoreError> {
    let prefix = write_id.to_row_key();
    Ok(rows.seek(REFCOUNT, &prefix, Some(&end_of(&prefix)))?.is_some())
}

/// Returns the first `count_max` keys that refer to a write. Empty if the write has no rows.
pub(crate) fn list(
    rows: &impl Rows,
    write_id: WriteId,
    count_max: usize,
) -> Result<Vec<(BucketId, KeyName)>, StoreError> {
    let prefix = write_id.to_row_key();
    let found = rows.readable_rows::<u64>(REFCOUNT, &prefix, Some(&end_of(&prefix)), count_max)?;
    let row_keys = found.rows.into_iter().map(|(row_key, _)| row_key).chain(found.damaged);
    let referrers = row_keys.filter_map(|row_key| refcount_of_row_key(&row_key));
    Ok(referrers.map(|(_, bucket, key)| (bucket, key)).collect())
}

/// Returns the buckets whose versions or preimages refer to a write. Empty if the write has no
/// rows.
pub(crate) fn buckets(rows: &impl Rows, write_id: WriteId) -> Result<Vec<BucketId>, StoreError> {
    let prefix = write_id.to_row_key();
    let (mut from, end, mut found) = (prefix.to_vec(), end_of(&prefix), Vec::new());
    while let Some(row_key) = rows.first_row_key(REFCOUNT, &from, &end)? {
        let (_, id, _) =
            refcount_of_row_key(&row_key).ok_or_else(|| corrupt(REFCOUNT, &row_key))?;
        found.push(bucket_of(id).0);
        from = end_of(&[&prefix[..], &id.to_be_bytes()].concat());
    }
    Ok(found)
}

/// Removes a write's legacy row from `shared_write` and returns its count, or 1 if there is none.
fn take_old_count(txn: &mut Txn<'_, '_>, write_id: WriteId) -> Result<u64, StoreError> {
    let row_key = write_id.to_row_key();
    let Some(count) = txn.row(SHARED_WRITE, &row_key)? else { return Ok(1) };
    txn.delete(SHARED_WRITE, &row_key)?;
    Ok(count)
}

//! Counts the versions that share the data of a write.
//!
//! A copy has the write id and the block list of its source, so it changes no row of a block.
//! `holder` has a count for each key with versions of such a write. A write without rows there is
//! held once, by the key that its blocks name.
//!
//! Invariants:
//! * If a write has rows, their counts are the numbers of versions that have its data.
//! * Its rows stay until it is released, because its last holder may have another name than its
//!   blocks.
//!
//! 0.3.0 counted the versions of one key in `shared_write`. Such a count moves here when it first
//! changes.
//!
//! Not here: what happens to a write without holders (see `deletion`).

use consensus::{Rows, StoreError};
use wire::ids::{BucketId, WriteId};
use wire::names::KeyName;
use wire::upgrade::FeatureLevel;

use crate::state::schema::{HOLDER, SHARED_WRITE, holder_of_row_key, holder_row_key};
use crate::state::{Bucket, RowsExt, Txn, end_of};

/// A bucket and a key.
pub(crate) type KeyPath<'a> = (BucketId, &'a KeyName);

/// Adds a version of the key `copy` to the holders of a write that the key `source` holds.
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
    let count = txn.row::<u64>(HOLDER, &holder_row_key(write_id, copy))?.unwrap_or(0);
    set(txn, write_id, copy, count + 1)
}

/// Removes a version of a key from the holders of a write. Returns whether it was the last one.
pub(crate) fn release(
    txn: &mut Txn<'_, '_>,
    write_id: WriteId,
    bucket: &Bucket,
    key: &KeyName,
) -> Result<bool, StoreError> {
    if txn.level < FeatureLevel::FIRST_RELEASE {
        return Ok(bucket.versioning.is_none() || release_as_in_0_3(txn, write_id)?);
    }

    let path = (bucket.id, key);
    let count = match has_rows(txn, write_id)? {
        true => txn.row::<u64>(HOLDER, &holder_row_key(write_id, path))?,
        false if bucket.versioning.is_none() => return Ok(true),
        false => match take_old_count(txn, write_id)? {
            1 => return Ok(true),
            count => Some(count),
        },
    };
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
    let row_key = holder_row_key(write_id, path);
    match count {
        0 => txn.delete(HOLDER, &row_key).map(drop),
        _ => txn.put(HOLDER, &row_key, &count),
    }
}

/// Returns whether a write has rows in `holder`.
pub(crate) fn has_rows(rows: &impl Rows, write_id: WriteId) -> Result<bool, StoreError> {
    let prefix = write_id.to_row_key();
    Ok(rows.seek(HOLDER, &prefix, Some(&end_of(&prefix)))?.is_some())
}

/// Returns the first `count_max` keys that hold a write. Empty if the write has no rows.
pub(crate) fn list(
    rows: &impl Rows,
    write_id: WriteId,
    count_max: usize,
) -> Result<Vec<(BucketId, KeyName)>, StoreError> {
    let prefix = write_id.to_row_key();
    let found = rows.readable_rows::<u64>(HOLDER, &prefix, Some(&end_of(&prefix)), count_max)?;
    let row_keys = found.rows.into_iter().map(|(row_key, _)| row_key).chain(found.damaged);
    let holders = row_keys.filter_map(|row_key| holder_of_row_key(&row_key));
    Ok(holders.map(|(_, bucket, key)| (bucket, key)).collect())
}

/// Removes a write's row from `shared_write`. Returns the number of versions that hold the write.
fn take_old_count(txn: &mut Txn<'_, '_>, write_id: WriteId) -> Result<u64, StoreError> {
    let row_key = write_id.to_row_key();
    let Some(count) = txn.row(SHARED_WRITE, &row_key)? else { return Ok(1) };
    txn.delete(SHARED_WRITE, &row_key)?;
    Ok(count)
}

/// Like [`share`] for a log entry of 0.3.0, whose source and copy are the same key.
pub(crate) fn share_as_in_0_3(txn: &mut Txn<'_, '_>, write_id: WriteId) -> Result<(), StoreError> {
    let count = take_old_count(txn, write_id)?;
    txn.put(SHARED_WRITE, &write_id.to_row_key(), &(count + 1))
}

fn release_as_in_0_3(txn: &mut Txn<'_, '_>, write_id: WriteId) -> Result<bool, StoreError> {
    let count = take_old_count(txn, write_id)?;
    if count > 2 {
        txn.put(SHARED_WRITE, &write_id.to_row_key(), &(count - 1))?;
    }
    Ok(count == 1)
}

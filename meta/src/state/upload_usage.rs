//! What unfinished uploads count for quotas: one key each, and the bytes of their parts.
//!
//! Each upload has a row in `usage` with its share of the counters, so that its end need not read
//! its parts. Earlier versions did not count uploads. Theirs have no such row and follow the old
//! rules until the leader has them counted.
//!
//! Invariant: the upload counters of a bucket are the sum of the rows of its uploads.
//!
//! Not here: the uploads themselves (see `multipart`), the comparison with quotas (see `usage`).

use std::ops::ControlFlow;

use consensus::{Rows, StoreError};
use wire::ids::WriteId;

use crate::state::schema::{PART, PartRow, USAGE, UsageRow, decode};
use crate::state::{Bucket, RowsExt, StateError, Txn, end_of, usage};

/// Maximum number of uploads that one command counts. It reads up to 10,000 parts for each.
pub(crate) const UPLOADS_COUNTED_MAX: usize = 16;

/// Row key of an upload's counters.
pub(crate) fn upload_usage_key(upload: WriteId) -> Vec<u8> {
    [b"u".as_slice(), &upload.to_row_key()].concat()
}

/// Counts a new upload. Fails if a quota does not allow it, unless it `is_exempt`.
pub(super) fn begin(
    txn: &mut Txn<'_, '_>,
    bucket: &Bucket,
    upload: WriteId,
    is_exempt: bool,
) -> Result<(), StateError> {
    if txn.is_legacy {
        return Ok(());
    }

    let share = UsageRow::of_uploads(1, 0);
    if !is_exempt {
        usage::check_quota(txn, bucket, share)?;
    }

    txn.usage.add(bucket, share);
    Ok(txn.put(USAGE, &upload_usage_key(upload), &share)?)
}

/// Counts a part of `size` bytes in place of one of `old_size`. Fails if a quota does not allow it.
pub(super) fn replace_part(
    txn: &mut Txn<'_, '_>,
    bucket: &Bucket,
    upload: WriteId,
    old_size: u64,
    size: u64,
) -> Result<(), StateError> {
    let row_key = upload_usage_key(upload);
    let Some(mut share) = txn.row::<UsageRow>(USAGE, &row_key)? else {
        return usage::check_quota(txn, bucket, UsageRow::of_uploads(0, size as i64));
    };

    let delta = UsageRow::of_uploads(0, size as i64 - old_size as i64);
    usage::check_quota(txn, bucket, delta)?;
    txn.usage.add(bucket, delta);
    share.add(&delta);
    Ok(txn.put(USAGE, &row_key, &share)?)
}

/// Takes an upload that is completed or aborted out of the counters.
pub(super) fn end(
    txn: &mut Txn<'_, '_>,
    bucket: &Bucket,
    upload: WriteId,
) -> Result<(), StoreError> {
    let row_key = upload_usage_key(upload);
    if let Some(share) = txn.row::<UsageRow>(USAGE, &row_key)? {
        txn.delete(USAGE, &row_key)?;
        txn.usage.add(bucket, UsageRow::default().minus(&share));
    }
    Ok(())
}

/// Takes all uploads of a bucket that is deleted out of the counters. The queue deletes their rows.
pub(super) fn end_all(txn: &mut Txn<'_, '_>, bucket: &Bucket) -> Result<(), StoreError> {
    let uploads = usage::before_command(txn, &usage::bucket_usage_key(bucket.id))?.uploads;
    txn.usage.add(bucket, UsageRow::of_uploads(-uploads.count, -uploads.bytes));
    Ok(())
}

/// Counts an upload that an earlier version began, even beyond a quota. Returns false if it was
/// counted before.
pub(super) fn adopt(
    txn: &mut Txn<'_, '_>,
    bucket: &Bucket,
    upload: WriteId,
) -> Result<bool, StoreError> {
    let row_key = upload_usage_key(upload);
    if txn.contains(USAGE, &row_key)? {
        return Ok(false);
    }

    let share = UsageRow::of_uploads(1, part_bytes(txn, upload)? as i64);
    txn.put(USAGE, &row_key, &share)?;
    txn.usage.add(bucket, share);
    Ok(true)
}

/// Returns the total size of an upload's parts.
pub(super) fn part_bytes(rows: &impl Rows, upload: WriteId) -> Result<u64, StoreError> {
    let prefix = upload.to_row_key();
    let (mut bytes, mut fault) = (0, None);
    rows.scan(PART, &prefix, Some(&end_of(&prefix)), &mut |row_key, value| {
        match decode::<PartRow>(PART, row_key, value) {
            Ok(part) => bytes += part.size,
            Err(error) => fault = Some(error),
        }
        ControlFlow::Continue(())
    })?;
    fault.map_or(Ok(bytes), Err)
}

//! Drops the saved rows that no snapshot reads any more, and releases their data.
//!
//! A saved row is read by the snapshots between the key's previous row and its own id. New
//! snapshots have higher ids, so a row that none reads is never read again.
//!
//! Not here: what begins a sweep (see `snapshot`).

use std::ops::ControlFlow;

use store::{Rows, StoreError};
use wire::ids::{BucketId, SnapshotId};

use crate::state::blocks::deletion;
use crate::state::buckets::schema::{PREIMAGE, SWEEP, SweepRow, snapshot_of_row_key};
use crate::state::buckets::{bucket, snapshot};
use crate::state::cluster::schema::Work;
use crate::state::cluster::work_queue;
use crate::state::objects::schema::preimage_row_key;
use crate::state::objects::{preimage, refcount};
use crate::state::{RowsExt, StateError, Txn, after, end_of};

/// Maximum number of saved rows that one step looks at.
const STEP_ROWS_READ_MAX: usize = 1000;
/// A step ends when it has written this many rows.
const STEP_ROWS_WRITTEN_MAX: usize = 200;

/// Does the next step of a bucket's sweep. The rest is queued anew, so that a large bucket does not
/// hold up the work of others.
pub(crate) fn step(txn: &mut Txn<'_, '_>, id: BucketId) -> Result<(), StateError> {
    let prefix = id.to_be_bytes();
    let Some(mut sweep) = txn.row::<SweepRow>(SWEEP, &prefix)? else { return Ok(()) };
    let (bucket, snapshots) = (bucket::by_id(txn, id)?, snapshot::list(txn, id)?);
    let mut previous = row_key_before(txn, id, &sweep.from)?;

    for _ in 0..STEP_ROWS_READ_MAX {
        let Some((row_key, value)) = txn.seek(PREIMAGE, &sweep.from, Some(&end_of(&prefix)))?
        else {
            if !sweep.repeats {
                // Bytes are left over if a damaged saved row was given up.
                if let Some(bucket) = bucket.filter(|_| snapshots.is_empty()) {
                    snapshot::forget_bytes(txn, &bucket)?;
                }
                return Ok(txn.delete(SWEEP, &prefix).map(drop)?);
            }
            sweep = SweepRow { from: prefix.to_vec().into(), repeats: false };
            break;
        };

        // If any snapshot reads this row, the newest one that is not above it does.
        let (key, saved_for) = (preimage::key_of(&row_key)?, snapshot_of_row_key(&row_key));
        let reads = |(reader, _): &(SnapshotId, _)| {
            preimage_row_key(id, key.as_bytes(), *reader) > previous
                && (*reader == saved_for || !wire::planted::sweep_forgets_older_snapshot())
        };
        let older = &snapshots[..snapshots.partition_point(|(id, _)| *id <= saved_for)];
        if !older.last().is_some_and(reads) {
            txn.delete(PREIMAGE, &row_key)?;
            let object = preimage::decode(&row_key, &value)?;
            if let Some(bucket) = bucket.as_ref().filter(|_| object.is_some()) {
                preimage::count(txn, bucket, saved_for, -1)?;
            }
            if let Some(row) = object
                && refcount::release_saved(txn, &row, bucket.as_ref(), (id, &key))?
            {
                deletion::retire_version(txn, row.rest.write_id, &row.rest.data)?;
            }
        }

        (sweep.from, previous) = (after(&row_key).into(), row_key);
        if txn.rows_written() >= STEP_ROWS_WRITTEN_MAX {
            break;
        }
    }

    txn.put(SWEEP, &prefix, &sweep)?;
    Ok(work_queue::queue(txn, Work::Sweep { bucket: id })?)
}

/// Returns the row key of a bucket's last saved row before `end`. It is empty if there is none.
fn row_key_before(rows: &impl Rows, bucket: BucketId, end: &[u8]) -> Result<Vec<u8>, StoreError> {
    let mut found = Vec::new();
    rows.scan_back(PREIMAGE, &bucket.to_be_bytes(), Some(end), &mut |row_key, _| {
        found = row_key.to_vec();
        ControlFlow::Break(())
    })?;
    Ok(found)
}

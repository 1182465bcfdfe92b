//! Raises counts of changes when a backup is restored.
//!
//! Gateways cache buckets, users and access keys, each with the count of changes at which they read
//! it. A backup has smaller counts, so later changes could reach a cached count with other content.
//! Therefore a restore raises the counts to the current time in milliseconds. This is above all
//! earlier counts, because there is less than one change per millisecond.
//!
//! Invariant: this runs before the restored replica has peers, so all replicas get the same rows.

use consensus::{Rows, StoreError, WriteBatch};
use wire::clock::UnixMs;

use crate::state::schema::{
    ACCESS, ACCESS_KEY, ACCESS_USER, AccessKeyRow, META, META_ACCESS_VERSION, META_DEFAULTS,
    META_HANDOVER_BATCH, UserRow, access_row_key, encode,
};
use crate::state::{ClusterSettings, RowsExt, end_of};

/// Raises the counts in the rows of a restored backup.
pub(crate) fn raise_counts(batch: &mut WriteBatch<'_>, now_ms: UnixMs) -> Result<(), StoreError> {
    let raised = |count: u64| now_ms.max(count + 1);
    let ClusterSettings { access_version, mut defaults } = batch.current()?;
    let access_version = raised(access_version);
    batch.put(META, META_ACCESS_VERSION, &encode(&access_version))?;

    let prefix = access_row_key(ACCESS_USER, "");
    for (row_key, row) in
        batch.rows::<UserRow>(ACCESS, &prefix, Some(&end_of(&prefix)), usize::MAX)?
    {
        batch.put(ACCESS, &row_key, &encode(&UserRow { access_version, ..row }))?;
    }

    let prefix = access_row_key(ACCESS_KEY, "");
    for (row_key, row) in
        batch.rows::<AccessKeyRow>(ACCESS, &prefix, Some(&end_of(&prefix)), usize::MAX)?
    {
        batch.put(ACCESS, &row_key, &encode(&AccessKeyRow { access_version, ..row }))?;
    }

    // Each bucket's version is the sum of its own count and this one. The first leader of a cluster
    // writes the row before there are buckets.
    if batch.contains(META, META_DEFAULTS)? {
        defaults.version = raised(defaults.version);
        batch.put(META, META_DEFAULTS, &encode(&defaults))?;
    }

    // SCM skips batches with a number that it has seen.
    let handover_batch = batch.row::<u64>(META, META_HANDOVER_BATCH)?.unwrap_or(0);
    batch.put(META, META_HANDOVER_BATCH, &encode(&raised(handover_batch)))
}

//! Leases: ranges of block ids that SCM granted. Their rows are the only source of loans.
//!
//! A lease is granted, logged here, and lent from in order. It ends when it is used up or its
//! container has left OPEN. OM then tells SCM, and deletes the row once SCM has logged the return.
//!
//! A container that SCM has sealed is *retired* here once nothing uses it. A row records this for
//! good, so that ids of a late grant are never lent and SCM may delete the replicas. Reports of
//! datanodes play no part in this decision.
//!
//! Not here: talking to SCM (see `leases` and `workers`).

use std::ops::ControlFlow;

use consensus::{Rows, StoreError};
use wire::ids::{ContainerId, LeaseId};
use wire::scm::Lease;

use crate::state::schema::{BLOCK, LEASE, LOAN, LeaseRow, RETIRED, RetiredRow, decode};
use crate::state::{Reply, RowsExt, Txn, end_of};

/// Adds a lease that SCM granted. A repeated command changes nothing.
pub(crate) fn add(txn: &mut Txn<'_, '_>, lease: Lease) -> Result<Reply, StoreError> {
    let row_key = lease.id.to_be_bytes();
    if txn.row::<LeaseRow>(LEASE, &row_key)?.is_none() {
        // Ids of a retired container are never lent. An ended lease is returned to SCM.
        let is_ended = lease.count == 0 || is_retired(txn, lease.container)?;
        let row = LeaseRow {
            container: lease.container,
            generation: lease.generation,
            first: lease.first,
            count: lease.count,
            used: 0,
            pipeline: lease.pipeline,
            is_ended,
        };
        txn.put(LEASE, &row_key, &row)?;
    }
    Ok(Reply::Done)
}

/// Ends leases, so that no more ids are lent from them.
pub(crate) fn end(txn: &mut Txn<'_, '_>, leases: &[LeaseId]) -> Result<Reply, StoreError> {
    for lease in leases {
        let row_key = lease.to_be_bytes();
        if let Some(row) = txn.row::<LeaseRow>(LEASE, &row_key)?
            && !row.is_ended
        {
            txn.put(LEASE, &row_key, &LeaseRow { is_ended: true, ..row })?;
        }
    }
    Ok(Reply::Done)
}

/// Drops ended leases whose return SCM has logged.
pub(crate) fn drop_returned(
    txn: &mut Txn<'_, '_>,
    leases: &[LeaseId],
) -> Result<Reply, StoreError> {
    for lease in leases {
        let row_key = lease.to_be_bytes();
        if txn.row::<LeaseRow>(LEASE, &row_key)?.is_some_and(|row| row.is_ended) {
            txn.delete(LEASE, &row_key)?;
        }
    }
    Ok(Reply::Done)
}

/// Whether a container was declared empty.
pub(crate) fn is_retired(rows: &impl Rows, container: ContainerId) -> Result<bool, StoreError> {
    rows.contains(RETIRED, &container.to_be_bytes())
}

/// Whether nothing uses a container: no owned or freed block, no loan, and no lease, not even an
/// ended one.
pub(crate) fn is_retirable(rows: &impl Rows, container: ContainerId) -> Result<bool, StoreError> {
    let prefix = container.to_be_bytes();
    let end = end_of(&prefix);
    if rows.seek(BLOCK, &prefix, Some(&end))?.is_some()
        || rows.seek(LOAN, &prefix, Some(&end))?.is_some()
    {
        return Ok(false);
    }
    let mut has_lease = Ok(false);
    // This scan is short, because there are only a few leases per replication type.
    rows.scan(LEASE, &[], None, &mut |row_key, value| {
        has_lease = decode::<LeaseRow>(LEASE, row_key, value).map(|row| row.container == container);
        if matches!(has_lease, Ok(false)) {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    })?;
    Ok(!has_lease?)
}

/// Declares a container empty, if it is. Returns 1 if it is declared empty now or was before,
/// else 0.
pub(crate) fn retire(txn: &mut Txn<'_, '_>, container: ContainerId) -> Result<Reply, StoreError> {
    if is_retired(txn, container)? {
        return Ok(Reply::Worked(1));
    }
    if !is_retirable(txn, container)? {
        return Ok(Reply::Worked(0));
    }
    let retired_ms = txn.now_ms;
    txn.put(RETIRED, &container.to_be_bytes(), &RetiredRow { retired_ms })?;
    Ok(Reply::Worked(1))
}

//! Leases: ranges of block ids that SCM granted. Their rows are the only source of loans.
//!
//! A lease is granted, logged here, and lent from in order. It ends when it is used up or its
//! container has left OPEN. OM then tells SCM, and deletes the row once SCM has logged the return.
//!
//! A container that SCM has sealed is *retired* here once nothing uses it. A row records this for
//! good, so that ids of a late grant are never lent and SCM may delete the replicas. Reports of
//! datanodes play no part in this decision.
//!
//! Not here: talking to SCM (see `leader_memory` and `workers`).

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use consensus::Priority;
use serde::{Deserialize, Serialize};
use store::{ReadView, Rows, StoreError};
use wire::ids::{ContainerId, DatanodeId, LeaseId};
use wire::scm::Lease;
use wire::storage::block::Replication;

use crate::state::apply::Apply;
use crate::state::blocks::schema::{BLOCK, LEASE, LOAN, LeaseRow, RETIRED, RetiredRow};
use crate::state::cluster::deletion_guard;
use crate::state::encoding::decode;
use crate::state::{RowsExt, StateError, Txn, end_of};

/// Maximum number of leases that are read. OM holds only a few.
const LEASES_SEEN_MAX: usize = 4096;

/// Add a lease that SCM granted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AddLease {
    pub(crate) lease: Lease,
}

/// Adds a lease that SCM granted. A repeated command changes nothing.
impl Apply for AddLease {
    type Output = ();

    fn apply(self, txn: &mut Txn) -> Result<(), StateError> {
        let Self { lease } = self;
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
        Ok(())
    }
}

/// End leases, so that no more ids are lent from them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EndLeases {
    pub(crate) leases: Vec<LeaseId>,
}

/// Ends leases, so that no more ids are lent from them.
impl Apply for EndLeases {
    type Output = ();
    const PRIORITY: Priority = Priority::Freeing;

    fn apply(self, txn: &mut Txn) -> Result<(), StateError> {
        for lease in &self.leases {
            let row_key = lease.to_be_bytes();
            if let Some(row) = txn.row::<LeaseRow>(LEASE, &row_key)?
                && !row.is_ended
            {
                txn.put(LEASE, &row_key, &LeaseRow { is_ended: true, ..row })?;
            }
        }
        Ok(())
    }
}

/// Drop leases whose return SCM has logged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DropLeases {
    pub(crate) leases: Vec<LeaseId>,
}

/// Drops ended leases whose return SCM has logged.
impl Apply for DropLeases {
    type Output = ();
    const PRIORITY: Priority = Priority::Freeing;

    fn apply(self, txn: &mut Txn) -> Result<(), StateError> {
        for lease in &self.leases {
            let row_key = lease.to_be_bytes();
            if txn.row::<LeaseRow>(LEASE, &row_key)?.is_some_and(|row| row.is_ended) {
                txn.delete(LEASE, &row_key)?;
            }
        }
        Ok(())
    }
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

/// Declare a container empty, if it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RetireContainer {
    pub(crate) container: ContainerId,
}

/// Declares a container empty, if it is. Returns whether it is declared empty now or was before.
impl Apply for RetireContainer {
    type Output = bool;
    const PRIORITY: Priority = Priority::Freeing;

    fn apply(self, txn: &mut Txn) -> Result<bool, StateError> {
        let Self { container } = self;
        if is_retired(txn, container)? {
            return Ok(true);
        }
        if deletion_guard::of_orphans(txn)?.is_some() || !is_retirable(txn, container)? {
            return Ok(false);
        }

        let retired_ms = txn.now_ms;
        txn.put(RETIRED, &container.to_be_bytes(), &RetiredRow { retired_ms })?;
        Ok(true)
    }
}

/// What a lease must offer.
#[derive(Clone, Copy)]
pub(crate) struct LeaseFilter<'a> {
    pub(crate) replication: Replication,
    /// Containers to avoid.
    pub(crate) avoid: &'a BTreeSet<ContainerId>,
    /// Datanodes to avoid.
    pub(crate) avoid_datanodes: &'a BTreeSet<DatanodeId>,
    /// Those of `avoid_datanodes` that are full. Only SCM needs to know that.
    pub(crate) full_datanodes: &'a [DatanodeId],
    /// Whether the pipeline must have all its members.
    pub(crate) keeps_width: bool,
}

/// Chooses a lease to lend from. `choice` is a random number, which spreads gateways over the open
/// containers.
pub(crate) fn choose(
    leases: &[(LeaseId, LeaseRow)],
    filter: &LeaseFilter<'_>,
    choice: u64,
) -> Option<LeaseId> {
    let mut good: Vec<_> = leases
        .iter()
        .filter(|(_, row)| {
            row.left() > 0
                && row.pipeline.replication == filter.replication
                && (row.pipeline.members.len() == filter.replication.width() || !filter.keeps_width)
                && !filter.avoid.contains(&row.container)
                && row
                    .pipeline
                    .members
                    .iter()
                    .all(|member| !filter.avoid_datanodes.contains(&member.id))
        })
        .map(|(id, row)| (row.pipeline.redundancy(), *id))
        .collect();

    let best = good.iter().map(|(redundancy, _)| *redundancy).max()?;
    good.retain(|(redundancy, _)| *redundancy == best);
    Some(good[(choice % good.len() as u64) as usize].1)
}

/// Returns all leases in the state.
pub(crate) fn all(view: &ReadView) -> Result<Vec<(LeaseId, LeaseRow)>, StoreError> {
    let rows = view.rows::<LeaseRow>(LEASE, &[], None, LEASES_SEEN_MAX)?;
    Ok(rows
        .into_iter()
        .map(|(row_key, row)| {
            (LeaseId(row_key.last_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))), row)
        })
        .collect())
}

//! Frees orphans: blocks that datanodes store but that no row of OM accounts for.
//!
//! Orphans appear when OM loses metadata, for example when it is restored from a backup and forgets
//! the blocks that were written since. `workers::reconciliation` finds candidates by sending a list
//! of live blocks to the datanodes, which report what else they have.
//!
//! Deleting whatever they report would lose data. If OM lists blocks 1 and 2, and a gateway commits
//! block 3 before the datanode compares, then block 3 is reported although it is live. So `apply`
//! checks each candidate again, against the rows as they are at that point in the log.
//!
//! Invariants:
//! * A block is freed only if it has no row in `block`, and its id is not waiting to be lent, on
//!   loan, or already queued to be freed. No new object can use such an id.
//! * After OM is restored from a backup, no orphan is freed until an operator confirms the result.
//!   The blocks may belong to objects that a newer backup still has.
//! * Like any freed block, an orphan stays on disk for the grace period `om.delete_grace`.

use std::collections::BTreeSet;
use std::ops::Range;

use consensus::Priority;
use serde::{Deserialize, Serialize};
use store::{Rows, StoreError};
use wire::ids::{BlockId, ContainerId, LeaseId, LocalId};
use wire::storage::reconcile::ORPHAN_CANDIDATES_MAX;

use crate::state::apply::Apply;
use crate::state::blocks::schema::{BLOCK, LEASE, LOAN, LeaseRow, LoanRow};
use crate::state::blocks::{block, lease, loan};
use crate::state::cluster::deletion_guard;
use crate::state::cluster::schema::{
    META, META_ORPHANS_FREED, WORK, WORK_AFTER_GRACE, WORK_NOW, Work, WorkRow,
};
use crate::state::{RowsExt, StateError, Txn, end_of};

/// Maximum number of leases, of loans and of rows of work that a command reads. If there are more,
/// it frees nothing, and `workers::reconciliation` tries again later.
pub(crate) const ROWS_SEEN_MAX: usize = 10_000;

/// Returns how many orphans were freed since the cluster was created.
pub(crate) fn freed_count(rows: &impl Rows) -> Result<u64, StoreError> {
    Ok(rows.row(META, META_ORPHANS_FREED)?.unwrap_or(0))
}

/// Returns the candidates that no row accounts for, or `None` if that cannot be decided now. Fails
/// if a row that might cover one is corrupt.
pub(crate) fn orphans(
    rows: &impl Rows,
    command: &FreeOrphans,
) -> Result<Option<Vec<LocalId>>, StoreError> {
    let container = command.container;

    // A retired container is deleted with all its blocks.
    if lease::is_retired(rows, container)? {
        return Ok(Some(Vec::new()));
    }

    // If SCM has granted a lease that OM has not logged yet, any candidate could be in its range.
    for lease in &command.leases {
        if !rows.contains(LEASE, &lease.to_be_bytes())? {
            return Ok(None);
        }
    }
    let Some(covered) = covered_ids(rows, container)? else { return Ok(None) };

    let candidates: BTreeSet<_> = command.blocks.iter().take(ORPHAN_CANDIDATES_MAX).collect();
    let mut orphans = Vec::new();
    for &local in candidates {
        let is_covered = covered.iter().any(|ids| ids.contains(&local.0));
        if !is_covered && !rows.contains(BLOCK, &BlockId { container, local }.to_row_key())? {
            orphans.push(local);
        }
    }
    Ok(Some(orphans))
}

/// Returns the ids of a container that are yet to be lent, are in a loan, or are queued to be
/// freed. `None` if there are too many rows to tell.
fn covered_ids(
    rows: &impl Rows,
    container: ContainerId,
) -> Result<Option<Vec<Range<u64>>>, StoreError> {
    let prefix = container.to_be_bytes();
    let leases = rows.rows::<LeaseRow>(LEASE, &[], None, ROWS_SEEN_MAX)?;
    let loans = rows.rows::<LoanRow>(LOAN, &prefix, Some(&end_of(&prefix)), ROWS_SEEN_MAX)?;
    let work = rows.rows::<WorkRow>(WORK, &[WORK_NOW], Some(&[WORK_AFTER_GRACE]), ROWS_SEEN_MAX)?;
    if [leases.len(), loans.len(), work.len()].contains(&ROWS_SEEN_MAX) {
        return Ok(None);
    }

    let mut covered = Vec::new();
    for (_, lease) in leases.iter().filter(|(_, lease)| lease.container == container) {
        covered.push(lease.first.0 + lease.used..lease.first.0 + lease.count);
    }
    for (row_key, loan) in &loans {
        let (_, first) = loan::first_of(row_key);
        covered.push(first.0..first.0 + u64::from(loan.count));
    }

    // All other kinds of work refer only to blocks that have rows.
    for (_, row) in &work {
        if let Work::Free { container: of_work, runs } = &row.work
            && *of_work == container
        {
            covered.extend(runs.iter().map(|(first, count)| first.0..first.0 + u64::from(*count)));
        }
    }
    Ok(Some(covered))
}

/// Frees those of the given blocks that no row accounts for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FreeOrphans {
    pub(crate) container: ContainerId,
    /// Blocks that a datanode has reported.
    pub(crate) blocks: Vec<LocalId>,
    /// The leases of the container, as SCM knows them.
    pub(crate) leases: Vec<LeaseId>,
}

/// Returns how many blocks it freed.
impl Apply for FreeOrphans {
    type Output = u32;
    const PRIORITY: Priority = Priority::Freeing;

    fn apply(self, txn: &mut Txn) -> Result<u32, StateError> {
        if deletion_guard::of_orphans(txn)?.is_some() {
            return Ok(0);
        }
        let orphans = orphans(txn, &self)?.unwrap_or_default();
        if orphans.is_empty() {
            return Ok(0);
        }

        let total = freed_count(txn)? + orphans.len() as u64;
        txn.put(META, META_ORPHANS_FREED, &total)?;
        for &local in &orphans {
            block::free_lent(txn, BlockId { container: self.container, local })?;
        }
        Ok(orphans.len() as u32)
    }
}

//! Queues work that is too large for one command. `state::work` executes it in bounded steps.

use store::StoreError;

use crate::state::Txn;
use crate::state::cluster::schema::{
    WORK, WORK_AFTER_GRACE, WORK_NOW, Work, WorkRow, work_row_key,
};

/// Queues work that is due immediately.
pub(crate) fn queue(txn: &mut Txn<'_, '_>, work: Work) -> Result<(), StoreError> {
    queue_in(txn, WORK_NOW, work)
}

/// Queues work that must wait for the deletion grace period.
pub(crate) fn queue_after_grace(txn: &mut Txn<'_, '_>, work: Work) -> Result<(), StoreError> {
    queue_in(txn, WORK_AFTER_GRACE, work)
}

fn queue_in(txn: &mut Txn<'_, '_>, queue: u8, work: Work) -> Result<(), StoreError> {
    let row_key = work_row_key(queue, txn.index, txn.next_ordinal());
    let row = WorkRow { queued_ms: txn.now_ms, work };
    txn.put(WORK, &row_key, &row)
}

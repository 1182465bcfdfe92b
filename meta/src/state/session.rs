//! Sessions of gateways. Each command of a session takes effect once, and a repeat gets the same
//! reply.
//!
//! The reply to a command is stored in a `request` row until the session acknowledges it. Replies
//! are dropped in steps, when enough of them are acknowledged. So a command writes one row and
//! drops one on average, and the session's row is written once per step. Commands below the
//! acknowledged number are refused, because nobody waits for their reply any more.
//!
//! One command ends a session and makes OM refuse all its later commits. The queue then takes the
//! loans back piece by piece.
//!
//! Not here: when a session is silent for too long (leader memory, see `workers`).

use std::ops::ControlFlow;

use consensus::{Priority, Rows, StoreError};
use wire::ids::{BlockId, SessionId, VersionId, WriteId};
use wire::om::{KeyCommitted, Rejection, WriteContext};

use crate::state::command::{Apply, Command, EndSession, OpenSession};
use crate::state::schema::{
    BLOCK, BlockRow, REQUEST, SESSION, SESSION_NONCE, SessionRow, Work, pair,
};
use crate::state::{Reply, RowsExt, StateError, Txn, work_queue};

/// Replies are dropped when this many are acknowledged, so that the session's row is written only
/// once per step.
const ACKNOWLEDGE_STEP: u64 = 64;
/// Maximum number of replies that one command drops. This is its share of `COMMAND_ROWS_MAX`.
const REPLIES_DROPPED_MAX: usize = 80;
/// The message of a stored rejection, whose own one is not kept.
const REPEATED: &str = "The request was refused. Send it again to learn the reason.";

/// Opens a session, or returns the one that was opened with this nonce.
impl Apply for OpenSession {
    type Output = SessionId;
    // A gateway cannot delete anything without a session.
    const PRIORITY: Priority = Priority::Freeing;

    fn apply(self, txn: &mut Txn) -> Result<SessionId, StateError> {
        let same = match txn.row::<SessionId>(SESSION_NONCE, &self.nonce)? {
            Some(session) => {
                txn.row::<SessionRow>(SESSION, &session.to_be_bytes())?.map(|row| (session, row))
            }
            None => None,
        };
        if let Some((session, _)) = same.filter(|(_, row)| !row.is_ended) {
            return Ok(session);
        }

        let session = SessionId(txn.new_id());
        let row = SessionRow {
            nonce: self.nonce,
            opened_ms: txn.now_ms,
            is_ended: false,
            low_water: 0,
            gateway: self.gateway,
        };
        txn.put(SESSION, &session.to_be_bytes(), &row)?;
        txn.put(SESSION_NONCE, &row.nonce, &session)?;
        Ok(session)
    }
}

/// Deletes the last rows of an ended session. The nonce may belong to a newer session by now, and
/// is then kept.
pub(crate) fn forget(txn: &mut Txn<'_, '_>, session: SessionId) -> Result<(), StoreError> {
    if let Some(row) = txn.row::<SessionRow>(SESSION, &session.to_be_bytes())?
        && txn.row::<SessionId>(SESSION_NONCE, &row.nonce)? == Some(session)
    {
        txn.delete(SESSION_NONCE, &row.nonce)?;
    }
    txn.delete(SESSION, &session.to_be_bytes())?;
    Ok(())
}

/// Returns the session that a row key names.
pub(crate) fn id_of(row_key: &[u8]) -> Option<SessionId> {
    Some(SessionId(u64::from_be_bytes(row_key.try_into().ok()?)))
}

/// Ends a session: refuses its later commands, and queues the return of its loans.
impl Apply for EndSession {
    type Output = ();
    const PRIORITY: Priority = Priority::Freeing;

    fn apply(self, txn: &mut Txn) -> Result<(), StateError> {
        let Self { session } = self;
        if let Some(row) = txn.row::<SessionRow>(SESSION, &session.to_be_bytes())?
            && !row.is_ended
        {
            txn.put(SESSION, &session.to_be_bytes(), &SessionRow { is_ended: true, ..row })?;
            work_queue::queue(txn, Work::Session { session })?;
        }
        Ok(())
    }
}

/// Runs a command of a session once. A repeat gets the same reply. If the session and the reply are
/// gone, the row of the first block still shows whether a commit succeeded.
pub(super) fn run_once(
    txn: &mut Txn,
    context: WriteContext,
    command: Command,
) -> Result<Reply, StoreError> {
    let request_key = context.write_id().to_row_key();
    if let Some(mut reply) = txn.row::<Reply>(REQUEST, &request_key)?
        && !wire::planted::dedup_off()
    {
        reply.messages().filter(|text| text.is_empty()).for_each(|text| text.push_str(REPEATED));
        return Ok(reply);
    }

    let refused = match txn.row::<SessionRow>(SESSION, &context.session.to_be_bytes())? {
        None if wire::planted::loan_outlives_session() => None,
        None => Some(Rejection::SessionEnded),
        Some(row) if row.is_ended && !wire::planted::loan_outlives_session() => {
            Some(Rejection::SessionEnded)
        }
        Some(row) if context.sequence < row.low_water => Some(Rejection::Forgotten),
        Some(row) => {
            drop_replies(txn, context, row)?;
            None
        }
    };
    if let Some(rejection) = refused {
        let earlier = match command.first_block() {
            Some((write_id, block)) => earlier_success(txn, write_id, block)?,
            None => None,
        };
        return Ok(earlier.map_or(Reply::Rejected(rejection), Reply::Committed));
    }

    let mut reply = command.run(txn)?;
    if reply.messages().next().is_some() {
        // Otherwise a program with another wording would get another state hash.
        let mut stored = reply.clone();
        stored.messages().for_each(String::clear);
        txn.put(REQUEST, &request_key, &stored)?;
    } else if reply != Reply::LeaseExhausted {
        txn.put(REQUEST, &request_key, &reply)?;
    }
    Ok(reply)
}

/// Returns the reply to an earlier commit, if this write owns the block or was its last owner.
pub(crate) fn earlier_success(
    rows: &impl Rows,
    write_id: WriteId,
    block: BlockId,
) -> Result<Option<KeyCommitted>, StoreError> {
    let row = rows.row::<BlockRow>(BLOCK, &block.to_row_key())?;
    Ok(row.filter(|row| row.owner == write_id && row.committed_index > 0).map(|row| {
        let version = VersionId { index: row.committed_index, ordinal: 0, order_ms: row.order_ms };
        KeyCommitted { version, modified_ms: row.committed_ms }
    }))
}

fn drop_replies(
    txn: &mut Txn<'_, '_>,
    context: WriteContext,
    row: SessionRow,
) -> Result<(), StoreError> {
    // A command cannot acknowledge itself.
    let acknowledged = context.acknowledged.min(context.sequence);
    if acknowledged < row.low_water + ACKNOWLEDGE_STEP {
        return Ok(());
    }

    let from = pair(context.session.0, row.low_water);
    let to = pair(context.session.0, acknowledged);
    let dropped = row_keys(txn, &from, &to, REPLIES_DROPPED_MAX)?;
    for row_key in &dropped {
        txn.delete(REQUEST, row_key)?;
    }

    let low_water = match dropped.last() {
        Some(last) if dropped.len() == REPLIES_DROPPED_MAX => sequence_of(last) + 1,
        _ => acknowledged,
    };
    txn.put(SESSION, &context.session.to_be_bytes(), &SessionRow { low_water, ..row })
}

/// Returns the row keys of stored replies in a range, at most `count_max`.
pub(crate) fn row_keys(
    rows: &impl Rows,
    from: &[u8],
    to: &[u8],
    count_max: usize,
) -> Result<Vec<Vec<u8>>, StoreError> {
    let mut found = Vec::new();
    rows.scan(REQUEST, from, Some(to), &mut |row_key, _| {
        found.push(row_key.to_vec());
        if found.len() == count_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    Ok(found)
}

fn sequence_of(row_key: &[u8]) -> u64 {
    row_key.last_chunk().map_or(0, |sequence| u64::from_be_bytes(*sequence))
}

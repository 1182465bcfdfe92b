//! Rollback detection: decides whether an entry is part of a group's history.
//!
//! # The problem
//!
//! Raft assumes that a replica never forgets what it has synced. Restoring a VM snapshot or an old
//! copy of a directory breaks that assumption. If a quorum is rolled back, the group runs normally
//! but has forgotten recent objects. Their blocks look like garbage, and would be deleted.
//!
//! Remembering the last term and index elsewhere does not help, because both are reused:
//!
//! ```text
//!  term 5, leader A: ..1000 --+-- term 6, leader B: 1001..1500    lost in the rollback
//!                             |
//!        VM snapshot taken    +-- term 6, leader C: 1001..1600    written after it
//! ```
//!
//! The restored group has an entry 1500 of term 6 too, but it is a different entry.
//!
//! # Positions, watermarks and the history
//!
//! After its election, each leader logs a random *leader ID*. A *position* identifies an entry by
//! its index and the ID of the leader that logged it. The IDs are not reused after a rollback, so
//! (B, 1500) and (C, 1500) differ. A *commit watermark* is a committed position that a node has
//! recorded outside the group, for example on a data disk.
//!
//! The *history* is the set of all applied positions. One number per leader describes it: the index
//! of that leader's last entry. The newest position is stored with the applied index, and the
//! history table has the earlier leaders. In the example, the history is A up to 1000 and C up to
//! 1600. A disk with the watermark (B, 1500) proves that committed entries were lost.
//!
//! # Eras
//!
//! Disaster recovery (see `recovery`) accepts such a loss deliberately, so old watermarks must stop
//! raising the alarm. An *era* is the period between two recoveries, and each position also records
//! its era. A recovery starts a new era and marks the earlier ones as superseded, each with the
//! highest index that it is known to have reached. Suppose that an operator recovers the group
//! above, and the newest watermark found is (B, 1500). Afterwards, `match_history` classifies
//! watermarks like this:
//!
//! | watermark | result | meaning |
//! | --- | --- | --- |
//! | (A, 900) | `Contained` | the entry is in the history |
//! | (B, 1400) | `Superseded` | it is lost, and the recovery reported that |
//! | (B, 1700) | `Late` | more was lost than the recovery reported |
//! | of an era that was not superseded | `Foreign`, unless contained | an unhandled rollback |
//!
//! Only `Foreign` stops the group. The history table has two kinds of rows:
//!
//! ```text
//!  'l' | leader id u64  ->  the index of the last entry of that leader, u64
//!  'e' | era id u64     ->  the highest index known when a recovery superseded the era, u64
//! ```
//!
//! A watermark refers only to a committed entry, so a crash never causes a false alarm. A rollback
//! goes undetected if no surviving watermark is newer than the restored state.
//!
//! `driver::watermarks` keeps a rolled-back replica from leading, and `group::serve` stops a group
//! that was rolled back as a whole.

pub(crate) use crate::entry::leader_id::{encode, leader_of};
use raft::eraftpb::Entry;
use store::{Rows, StoreError, Table, WriteBatch};
use wire::cluster::recovery::{Era, LogOutline, LogPosition};

/// How a position relates to a history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HistoryMatch {
    Contained,
    /// A recovery discarded it, and reported that to the operator.
    Superseded,
    /// A recovery superseded its era without knowing that the era had reached this index.
    Late,
    Foreign,
}

pub(crate) fn leader_key(leader: u64) -> Vec<u8> {
    [&b"l"[..], &leader.to_be_bytes()].concat()
}

fn era_key(era: Era) -> Vec<u8> {
    [&b"e"[..], &era.id.to_be_bytes()].concat()
}

/// Returns the index in a row of the history table.
pub(crate) fn index_of(value: &[u8]) -> Option<u64> {
    value.try_into().ok().map(u64::from_le_bytes)
}

/// Adds a row of the history table to an outline.
pub(crate) fn add_row(outline: &mut LogOutline, row_key: &[u8], value: &[u8]) {
    let Some((kind, id)) = row_key.split_first() else { return };
    match (kind, id.try_into().map(u64::from_be_bytes), index_of(value)) {
        (b'l', Ok(leader), Some(index)) => outline.leaders.push((leader, index)),
        (b'e', Ok(era), _) => outline.superseded.push(era),
        _ => {}
    }
}

/// Moves a position to the next entry. Returns the last position of the previous leader, if the
/// entry begins a new one.
pub(crate) fn advance(
    position: &mut LogPosition,
    (index, term): (u64, u64),
    leader: Option<u64>,
) -> Option<LogPosition> {
    let Some(leader) = leader else {
        if !position.is_none() && position.term == term {
            position.index = index;
        }
        return None;
    };
    let era = if position.is_none() { Era { id: leader, floor: 0 } } else { position.era };
    Some(std::mem::replace(position, LogPosition { era, leader, term, index }))
        .filter(|it| !it.is_none())
}

/// Moves a position to the entry that is being applied. Returns whether it is a leader's id.
pub(crate) fn apply(
    batch: &mut WriteBatch<'_>,
    table: Option<Table>,
    position: &mut LogPosition,
    entry: &Entry,
) -> Result<bool, StoreError> {
    let leader = leader_of(&entry.data);
    if let Some((last, table)) = advance(position, (entry.index, entry.term), leader).zip(table) {
        batch.begin_entry();
        batch.put(table, &leader_key(last.leader), &last.index.to_le_bytes())?;
    }
    Ok(leader.is_some())
}

/// Ends the history at `last`, and marks its era and the eras of `known` as superseded.
pub(crate) fn supersede(
    batch: &mut WriteBatch<'_>,
    table: Table,
    last: LogPosition,
    known: &[LogPosition],
) -> Result<(), StoreError> {
    if !last.is_none() {
        batch.put(table, &leader_key(last.leader), &last.index.to_le_bytes())?;
    }
    for position in known.iter().chain([&last]).filter(|position| !position.is_none()) {
        let row_key = era_key(position.era);
        let before = batch.get(table, &row_key)?.and_then(|value| index_of(&value));
        batch.put(table, &row_key, &position.index.max(before.unwrap_or(0)).to_le_bytes())?;
    }
    Ok(())
}

/// Compares `shown` with the history that ends at `newest`. `row` looks up a key of the history
/// table.
pub(crate) fn match_history<E>(
    newest: LogPosition,
    shown: LogPosition,
    row: impl Fn(&[u8]) -> Result<Option<u64>, E>,
) -> Result<HistoryMatch, E> {
    let end = match shown {
        _ if shown.is_none() => return Ok(HistoryMatch::Contained),
        _ if shown.leader == newest.leader => Some(newest.index),
        _ => row(&leader_key(shown.leader))?,
    };
    if end.is_some_and(|end| shown.index <= end) {
        return Ok(HistoryMatch::Contained);
    }
    Ok(match row(&era_key(shown.era))? {
        Some(known) if shown.index <= known => HistoryMatch::Superseded,
        Some(_) => HistoryMatch::Late,
        None => HistoryMatch::Foreign,
    })
}

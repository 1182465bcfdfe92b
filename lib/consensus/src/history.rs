//! A group's history: which leaders have logged which entries, and which eras were superseded.
//!
//! Each leader first logs a random id. The *position* of an entry is its index with that id. The
//! newest position is part of the progress, and the history table has the earlier ones:
//!
//! ```text
//!  'l' | leader id u64  ->  the index of the last entry of that leader, u64
//!  'e' | era id u64     ->  the highest index that was known when a recovery superseded the era, u64
//! ```
//!
//! Not here: what follows from a position that is not in the history (see `driver::stamps`,
//! `group::serve`).

pub(crate) use crate::entry::leader_id::{encode, leader_of};
use raft::eraftpb::Entry;
use store::{Rows, StoreError, Table, WriteBatch};
use wire::cluster::recovery::{Era, Position};

/// How a position relates to a history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Judgement {
    Contained,
    /// A recovery has given it up, and the operator was told so.
    Superseded,
    /// A recovery has given it up without knowing of it.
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

/// Moves a position to the next entry. Returns the last position of the previous leader, if the
/// entry begins a new one.
pub(crate) fn advance(
    position: &mut Position,
    (index, term): (u64, u64),
    leader: Option<u64>,
) -> Option<Position> {
    let Some(leader) = leader else {
        if !position.is_none() && position.term == term {
            position.index = index;
        }
        return None;
    };
    let era = if position.is_none() { Era { id: leader, floor: 0 } } else { position.era };
    Some(std::mem::replace(position, Position { era, leader, term, index }))
        .filter(|it| !it.is_none())
}

/// Moves a position to the entry that is being applied. Returns whether it is a leader's id.
pub(crate) fn apply(
    batch: &mut WriteBatch<'_>,
    table: Option<Table>,
    position: &mut Position,
    entry: &Entry,
) -> Result<bool, StoreError> {
    let leader = leader_of(&entry.data);
    if let Some((last, table)) = advance(position, (entry.index, entry.term), leader).zip(table) {
        batch.begin_entry();
        batch.put(table, &leader_key(last.leader), &last.index.to_le_bytes())?;
    }
    Ok(leader.is_some())
}

/// Ends the history at `last`, and supersedes its era and those of `known`.
pub(crate) fn supersede(
    batch: &mut WriteBatch<'_>,
    table: Table,
    last: Position,
    known: &[Position],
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

/// Judges a position by the history that ends at `newest`. `row` returns the index in a row of its
/// table.
pub(crate) fn judge<E>(
    newest: Position,
    shown: Position,
    row: impl Fn(&[u8]) -> Result<Option<u64>, E>,
) -> Result<Judgement, E> {
    let end = match shown {
        _ if shown.is_none() => return Ok(Judgement::Contained),
        _ if shown.leader == newest.leader => Some(newest.index),
        _ => row(&leader_key(shown.leader))?,
    };
    if end.is_some_and(|end| shown.index <= end) {
        return Ok(Judgement::Contained);
    }
    Ok(match row(&era_key(shown.era))? {
        Some(known) if shown.index <= known => Judgement::Superseded,
        Some(_) => Judgement::Late,
        None => Judgement::Foreign,
    })
}

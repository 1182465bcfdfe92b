//! Summarizes a replica's history, so that nodes can compare histories that have diverged.
//!
//! A group that was rolled back logs entries as soon as it has a leader, even without any client:
//! the leader's ID, sessions, leases. Such *routine* entries can be discarded. So the outline says
//! where the last other entry, a *change*, is.

use std::ops::ControlFlow;

use raft::eraftpb::{Entry, EntryType};
use store::{Rows, StoreError};
use wire::cluster::recovery::{LogOutline, LogPosition};

use super::context::DriverContext;
use crate::history;
use crate::log::Log;

/// Maximum number of leaders in an outline. The oldest are left out, and count as not contained.
const LEADERS_MAX: usize = 4096;
/// Maximum bytes of entries that are searched for a change.
const SEARCH_BYTES_MAX: usize = 16 << 20;
/// Number of entries that are read at a time.
const PAGE_ENTRIES: u64 = 64;

/// Returns the outline of the applied history and of the log, including its uncommitted entries.
pub(super) fn outline(
    context: &DriverContext,
    is_routine: fn(&[u8]) -> bool,
) -> Result<LogOutline, StoreError> {
    let (log, view) = (context.log(), context.shared.fresh_view()?);
    let mut outline = LogOutline { raft_id: context.node.raft.id, ..LogOutline::default() };
    if let Some(table) = context.shared.history {
        view.scan(table, &[], None, &mut |row_key, value| {
            history::add_row(&mut outline, row_key, value);
            ControlFlow::Continue(())
        })?;
    }

    // Continue with the entries that are not applied yet.
    let (mut end, last) = (view.progress()?.position, log.last_index());
    let applied = end.index;
    for ((index, term), leader) in log.leaders().into_iter().filter(|it| it.0.0 > applied) {
        outline.leaders.push((end.leader, last_of_term(log, end, index - 1)));
        history::advance(&mut end, (index, term), Some(leader));
    }
    end.index = last_of_term(log, end, last);
    outline.leaders.push((end.leader, end.index));
    outline.leaders.retain(|(_, index)| *index > 0);
    outline.leaders.sort_by_key(|(_, index)| *index);
    outline.leaders.drain(..outline.leaders.len().saturating_sub(LEADERS_MAX));

    // An entry after the last leader's gets an ID that no history contains.
    let index = last_change(log, is_routine);
    let leader = outline.leaders.iter().find(|(_, last)| index <= *last).map_or(0, |it| it.0);
    outline.last_change = LogPosition { leader, index, ..end };
    (outline.end, outline.last_entry) = (end, (log.term(last).unwrap_or(0), last));
    Ok(outline)
}

/// Returns the last index up to `limit` that the leader of `position` has logged.
fn last_of_term(log: &dyn Log, position: LogPosition, limit: u64) -> u64 {
    let is_same = |index: &u64| !position.is_none() && log.term(*index) == Some(position.term);
    (position.index + 1..=limit).rev().find(is_same).unwrap_or(position.index)
}

/// Returns the index after which all entries are routine. An entry that is no longer in the log, or
/// cannot be read, counts as a change.
fn last_change(log: &dyn Log, is_routine: fn(&[u8]) -> bool) -> u64 {
    // The entries of this crate are empty or begin with a zero.
    let is_change = |entry: &&Entry| {
        entry.get_entry_type() == EntryType::EntryNormal
            && entry.data.first().is_some_and(|kind| *kind != 0)
            && !is_routine(&entry.data)
    };

    let (mut high, mut bytes) = (log.last_index() + 1, 0);
    while high > log.first_index() && bytes < SEARCH_BYTES_MAX {
        let low = high.saturating_sub(PAGE_ENTRIES).max(log.first_index());
        let page = log.entries(low, high, u64::MAX).unwrap_or_default();
        if page.len() as u64 != high - low {
            break;
        }
        if let Some(change) = page.iter().rfind(is_change) {
            return change.index;
        }
        bytes += page.iter().map(|entry| entry.data.len()).sum::<usize>();
        high = low;
    }
    high - 1
}

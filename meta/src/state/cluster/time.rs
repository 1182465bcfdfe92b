//! The time of a command (docs/design/0020-time.md).
//!
//! It is the proposer's wall clock, but not below a floor. Only times that the leader believed
//! raise the floor. So a clock that was ahead leaves no trace in later dates, and a clock in 1970
//! makes no object that has already expired.
//!
//! Invariant: the time that orders versions never goes back, even when an operator resets the
//! floor.
//!
//! Not here: which times the leader believes (see `lock_clock`).

use consensus::Priority;
use serde::{Deserialize, Serialize};
use wire::clock::UnixMs;
use wire::om::ConfirmTime;

use crate::state::apply::Apply;
use crate::state::cluster::schema::ClockRow;
use crate::state::{StateError, Txn};

impl ClockRow {
    /// Takes in the stamp of the next command, and returns the command's time.
    pub(crate) fn advance(&mut self, stamp: Stamp) -> UnixMs {
        let (Self { order_ms, floor_ms, seen_ms }, floors) = (*self, stamp.floors);
        let floor_ms = floor_ms.max(floors.time_ms);
        // The floor lags by every downtime that nobody has confirmed. While the clock is known to
        // be far behind, the latest date counts, or a new retention could be over as soon as the
        // clock is right.
        let is_far_behind = floors.retention_ms > 0 && floors.time_ms >= floors.retention_ms;
        let now_ms =
            stamp.wall_ms.max(if is_far_behind { floor_ms.max(seen_ms) } else { floor_ms });
        *self = Self { order_ms: order_ms.max(now_ms), floor_ms, seen_ms: seen_ms.max(now_ms) };
        now_ms
    }

    /// Applies `ConfirmTime`.
    pub(crate) fn confirm(&mut self, wall_ms: UnixMs) {
        *self = Self { floor_ms: wall_ms, seen_ms: wall_ms, ..*self };
    }
}

/// Changes only the clock, which the state machine sets before it applies a command.
impl Apply for ConfirmTime {
    type Output = ();
    const PRIORITY: Priority = Priority::Freeing;

    fn apply(self, _: &mut Txn) -> Result<(), StateError> {
        Ok(())
    }
}

/// Says which rows have waited long enough. The index covers rows that a wrong clock dated in the
/// future.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Cutoff {
    /// The rows that are dated before this time.
    pub(crate) before_ms: UnixMs,
    /// The rows that were written up to this Raft index.
    pub(crate) until_index: u64,
}

impl Cutoff {
    /// Returns a cutoff by dates alone.
    pub(crate) const fn before(before_ms: UnixMs) -> Self {
        Self { before_ms, until_index: 0 }
    }

    /// Whether it covers a row of this date. `row_key` begins with the Raft index at which the row
    /// was written.
    pub(crate) fn covers(self, row_key: &[u8], time_ms: UnixMs) -> bool {
        let index = row_key.first_chunk().map(|bytes| u64::from_be_bytes(*bytes));
        time_ms < self.before_ms || index.is_some_and(|index| index <= self.until_index)
    }
}

/// What the proposer of a command knows about the time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp {
    /// Its wall clock.
    pub(crate) wall_ms: UnixMs,
    pub(crate) floors: Floors,
}

#[cfg(test)]
impl Stamp {
    /// Returns the stamp of a proposer that knows only its wall clock.
    pub(crate) fn at(wall_ms: UnixMs) -> Self {
        Self { wall_ms, floors: Floors::default() }
    }
}

/// Times that the proposer believes to have passed, whatever a wall clock says. Zero if it names
/// none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Floors {
    /// Neither this command nor a later one is dated earlier.
    pub(crate) time_ms: UnixMs,
    /// A default retention that this command gives does not begin earlier.
    pub(crate) retention_ms: UnixMs,
}

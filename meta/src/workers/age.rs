//! Measures the age of rows on the steady clock.
//!
//! A row that a wrong clock dated in the future would wait for that date, and block the queue
//! behind it. So a worker also notes when it saw each applied index. Whatever was written up to
//! that index is at least as old as the note.
//!
//! Not here: notes of earlier terms. A new leader counts from its start.

use std::collections::VecDeque;

/// Number of notes per age. A row is found late by at most this fraction of the age, plus a
/// worker's interval.
const NOTES: u64 = 32;

/// When indexes were applied.
#[derive(Default)]
pub(super) struct AgeLog {
    /// Steady milliseconds and the index that was applied by then, the oldest first.
    notes: VecDeque<(u64, u64)>,
    old_index: u64,
}

impl AgeLog {
    /// Notes that `index` is applied at `steady_ms`. Returns an index that was applied at least
    /// `age_ms` ago, or 0.
    pub(super) fn old_index(&mut self, index: u64, steady_ms: u64, age_ms: u64) -> u64 {
        let is_older =
            |(noted_ms, _): &(u64, u64), than_ms| steady_ms.saturating_sub(*noted_ms) > than_ms;
        if self.notes.back().is_none_or(|note| is_older(note, age_ms / NOTES)) {
            self.notes.push_back((steady_ms, index));
        }

        while let Some(note) = self.notes.front().filter(|note| is_older(note, age_ms)) {
            self.old_index = note.1;
            self.notes.pop_front();
        }
        self.old_index
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_is_old_never_early_and_little_late() {
        let (mut log, age_ms) = (AgeLog::default(), 3200);
        // One index is applied each millisecond.
        for now_ms in 0..20_000 {
            let (found, exact) =
                (log.old_index(now_ms, now_ms, age_ms), now_ms.saturating_sub(age_ms));
            assert!(found <= exact && exact - found <= age_ms / NOTES + 1, "{found} at {now_ms}");
            assert!(log.notes.len() as u64 <= NOTES + 1);
        }
    }
}

//! The term of each entry in the log.
//!
//! Raft asks for terms far more often than it reads entries. Terms rarely change, so they are kept
//! in memory, run-length encoded.

use std::collections::VecDeque;

/// The terms of a contiguous range of indices, as runs.
#[derive(Debug, Default)]
pub(super) struct TermIndex {
    pub(super) base_index: u64,
    base_term: u64,
    /// (first index of the run, term), ascending.
    runs: VecDeque<(u64, u64)>,
}

impl TermIndex {
    pub(super) fn new(base_index: u64, base_term: u64) -> Self {
        TermIndex { base_index, base_term, runs: VecDeque::new() }
    }

    pub(super) fn push(&mut self, index: u64, term: u64) {
        if self.runs.back().is_none_or(|(_, last)| *last != term) {
            self.runs.push_back((index, term));
        }
    }

    /// Returns the term of the last entry, or of the base if there is none.
    pub(super) fn last(&self) -> u64 {
        self.runs.back().map_or(self.base_term, |(_, term)| *term)
    }

    /// Returns the term of an index at or above the base.
    pub(super) fn at(&self, index: u64) -> Option<u64> {
        if index < self.base_index {
            return None;
        }
        if index == self.base_index {
            return Some(self.base_term);
        }
        let run = self.runs.partition_point(|(first, _)| *first <= index).checked_sub(1)?;
        Some(self.runs[run].1)
    }

    pub(super) fn cut_from(&mut self, from: u64, previous_term: u64) {
        while self.runs.back().is_some_and(|(first, _)| *first >= from) {
            self.runs.pop_back();
        }
        if from <= self.base_index {
            // The base included entries that were truncated before their segment was recycled.
            *self = TermIndex::new(from - 1, previous_term);
        }
    }

    pub(super) fn forget_to(&mut self, index: u64) {
        self.base_term = self.at(index).expect("only what was noted is forgotten");
        self.base_index = index;
        while self.runs.get(1).is_some_and(|(first, _)| *first <= index + 1) {
            self.runs.pop_front();
        }
    }
}

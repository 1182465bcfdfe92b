//! State hashes: what each replica's rows hashed to after the same entry, to find one whose rows
//! are wrong.
//!
//! Not here: the hashes themselves (see `state`), what becomes of a replica that is wrong (see
//! `shared`).

use std::collections::{BTreeMap, BTreeSet};

use crate::packet::StateHashMark;

/// The maximum number of indices for which hashes are kept.
const INDICES_MAX: usize = 4;

/// The hashes of the last few marked indices.
#[derive(Default)]
pub(super) struct StateHashes {
    /// By index and replica, this one included.
    hashes: BTreeMap<u64, BTreeMap<u64, (u64, u64)>>,
    /// Index and peer of each difference that was found, so that it is reported once.
    reported: BTreeSet<(u64, u64)>,
    /// The next packets carry hashes.
    is_due: bool,
}

/// What a comparison found.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct HashMismatches {
    /// Index and peer of each new difference from this replica.
    pub(super) peers: Vec<(u64, u64)>,
    /// The first index at which most voters agree with one another and not with this replica.
    pub(super) outvoted_at: Option<u64>,
}

impl StateHashes {
    /// Makes the next packets carry hashes, until [`Self::note_sent`].
    pub(super) fn make_due(&mut self) {
        self.is_due = true;
    }

    pub(super) fn note_sent(&mut self) {
        self.is_due = false;
    }

    /// What the next packet carries: all hashes of the newest index that this replica has reached.
    pub(super) fn to_send(&self, me: u64) -> Vec<StateHashMark> {
        let newest = self.hashes.iter().rev().find(|(_, hashes)| hashes.contains_key(&me));
        let Some((index, hashes)) = newest.filter(|_| self.is_due) else { return Vec::new() };
        hashes
            .iter()
            .map(|(raft_id, hash)| StateHashMark { raft_id: *raft_id, index: *index, hash: *hash })
            .collect()
    }

    /// Takes in a hash that a peer sent.
    pub(super) fn note(&mut self, mark: StateHashMark) {
        self.hashes.entry(mark.index).or_default().insert(mark.raft_id, mark.hash);
        self.drop_oldest();
    }

    /// Takes in this replica's own hashes, but none older than what is kept.
    pub(super) fn note_own(&mut self, me: u64, marks: Vec<StateHashMark>) {
        for mark in marks {
            let oldest = self.hashes.keys().next().copied();
            let is_kept = self.hashes.len() < INDICES_MAX
                || oldest.is_some_and(|oldest| mark.index >= oldest);
            if is_kept {
                self.hashes.entry(mark.index).or_default().insert(me, mark.hash);
            }
        }
        self.drop_oldest();
    }

    fn drop_oldest(&mut self) {
        while self.hashes.len() > INDICES_MAX {
            self.hashes.pop_first();
        }
    }

    /// Forgets all hashes, because a snapshot has replaced the rows.
    pub(super) fn clear(&mut self) {
        self.hashes.clear();
    }

    /// Compares this replica's hashes with those of its peers.
    pub(super) fn compare(&mut self, me: u64, voters: &[u64]) -> HashMismatches {
        let mut found = HashMismatches::default();
        let Some(oldest) = self.hashes.keys().next().copied() else { return found };
        self.reported.retain(|(index, _)| *index >= oldest);

        for (index, hashes) in &self.hashes {
            let Some(own) = hashes.get(&me) else { continue };
            let mut others = BTreeMap::<_, usize>::new();
            for (raft_id, hash) in hashes.iter().filter(|(_, hash)| *hash != own) {
                if self.reported.insert((*index, *raft_id)) {
                    found.peers.push((*index, *raft_id));
                }
                *others.entry(hash).or_default() += usize::from(voters.contains(raft_id));
            }
            if others.values().any(|count| *count > voters.len() / 2) {
                found.outvoted_at.get_or_insert(*index);
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(raft_id: u64, index: u64, hash: u64) -> StateHashMark {
        StateHashMark { raft_id, index, hash: (0, hash) }
    }

    #[test]
    fn a_difference_is_reported_once_and_a_majority_outvotes() {
        let mut marks = StateHashes::default();
        marks.note_own(1, vec![mark(1, 10, 7)]);
        marks.note(mark(2, 10, 8));
        let voters = [1, 2, 3];
        assert_eq!(
            marks.compare(1, &voters),
            HashMismatches { peers: vec![(10, 2)], outvoted_at: None }
        );
        assert_eq!(marks.compare(1, &voters), HashMismatches::default());

        marks.note(mark(3, 10, 8));
        assert_eq!(
            marks.compare(1, &voters),
            HashMismatches { peers: vec![(10, 3)], outvoted_at: Some(10) }
        );
    }

    #[test]
    fn only_the_last_indices_are_kept_and_hashes_leave_when_due() {
        let mut marks = StateHashes::default();
        marks.note_own(1, (1..=6).map(|index| mark(1, index, index)).collect());
        assert!(marks.to_send(1).is_empty());
        marks.make_due();
        assert_eq!(marks.to_send(1), [mark(1, 6, 6)]);
        marks.note_own(1, vec![mark(1, 2, 9)]);
        assert_eq!(marks.hashes.keys().copied().collect::<Vec<_>>(), [3, 4, 5, 6]);
    }
}

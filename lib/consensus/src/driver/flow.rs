//! Limits the entries that are under way to a peer, and notices when they were lost.
//!
//! Raft sends a peer a limited number of appends before it hears of them: one while it probes, and
//! `INFLIGHT_MAX` after that. But it takes each answered heartbeat for a sign that they were lost, and
//! sends another. Heartbeats overtake entries, so a slow link would get ten such appends a second.
//!
//! While the limit is reached, a heartbeat's response therefore only sends an empty append, which
//! follows the entries on their stream. The peer accepts it if they have arrived, and rejects it if
//! they were lost.
//!
//! Invariant: the unacknowledged entries of a peer fit into `INFLIGHT_MAX` messages.
//!
//! Not here: the streams (see the crate `peers`).

use std::collections::BTreeMap;

use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};

use super::Driver;

/// What this leader has sent to each peer.
#[derive(Default)]
pub(super) struct AppendFlow {
    /// The entries of the probe that is under way: the index before the first, and the last.
    probes: BTreeMap<u64, (u64, u64)>,
    /// The tick at which the last empty append was sent.
    asked_at: BTreeMap<u64, u64>,
}

impl<R: Send + 'static> Driver<R> {
    /// Notes an append that is about to be sent.
    pub(super) fn note_append(&mut self, append: &Message) {
        let progress = self.node.raft.prs().get(append.to);
        if let Some(last) = append.entries.last()
            && progress.is_some_and(|progress| progress.state == ProgressState::Probe)
        {
            self.flow.probes.insert(append.to, (append.index, last.index));
        }
    }

    /// Gives raft a message, without letting it exceed the limit.
    pub(super) fn step_within_limit(&mut self, message: Message) -> raft::Result<()> {
        let (peer, kind) = (message.from, message.get_msg_type());
        if kind == MessageType::MsgAppendResponse {
            let probe = self.flow.probes.get(&peer);
            // A peer whose log grows may take a probe in parts. Raft would send the rest again.
            let is_part =
                |(before, last): &(u64, u64)| (before + 1..*last).contains(&message.index);
            if !message.reject && probe.is_some_and(is_part) {
                return Ok(());
            }
            let is_answered = probe.is_some_and(|(before, last)| {
                !message.reject || [*before, *last].contains(&message.index)
            });
            if is_answered {
                self.flow.probes.remove(&peer);
            }
        }
        let is_heartbeat = kind == MessageType::MsgHeartbeatResponse;
        let Some(last_sent) = self.last_sent_at_limit(peer).filter(|_| is_heartbeat) else {
            return self.node.step(message);
        };

        // Raft sends nothing to a peer that waits for a snapshot. That is its only way to hold back.
        let state = self.replace_progress_state(peer, ProgressState::Snapshot);
        let outcome = self.node.step(message);
        if self.is_leader() {
            self.replace_progress_state(peer, state);
            self.ask_for_arrival(peer, last_sent);
        }
        outcome
    }

    /// Returns the last entry that was sent to a peer, if no more may follow.
    fn last_sent_at_limit(&self, peer: u64) -> Option<u64> {
        let progress = self.node.raft.prs().get(peer).filter(|_| self.is_leader())?;
        match progress.state {
            ProgressState::Replicate => progress.ins.full().then(|| progress.next_idx - 1),
            ProgressState::Probe => {
                let (before, last) = *self.flow.probes.get(&peer)?;
                (before + 1 == progress.next_idx).then_some(last)
            }
            ProgressState::Snapshot => None,
        }
        // If the log no longer has that entry, raft must find out, and send a snapshot.
        .filter(|last| self.node.raft.raft_log.term(*last).is_ok_and(|term| term > 0))
    }

    fn replace_progress_state(&mut self, peer: u64, state: ProgressState) -> ProgressState {
        let progress = self.node.raft.mut_prs().get_mut(peer);
        progress.map_or(state, |progress| std::mem::replace(&mut progress.state, state))
    }

    /// Sends an empty append after the entry `index`, at most once per tick.
    fn ask_for_arrival(&mut self, peer: u64, index: u64) {
        let raft = &mut self.node.raft;
        let Ok(log_term) = raft.raft_log.term(index) else { return };
        if self.flow.asked_at.insert(peer, self.now) != Some(self.now) {
            let (from, term, commit) = (raft.id, raft.term, raft.raft_log.committed);
            let mut append =
                Message { from, to: peer, term, index, log_term, commit, ..Message::default() };
            append.set_msg_type(MessageType::MsgAppend);
            raft.msgs.push(append);
        }
    }
}

//! Speeds up failover when a leader can send to its followers but receives nothing from them.
//!
//! In such a one-way partition, the followers still get heartbeats and start no election. The group
//! would wait one to two election timeouts for check-quorum to depose the leader, and then one to
//! two more for a follower to campaign.
//!
//! Instead, a leader that has not heard from a quorum sends `MsgTimeoutNow` to the most up-to-date
//! voter, as in a leadership transfer (Raft thesis, section 3.10). Any voter may safely campaign at
//! any time, so a false alarm costs only an election.
//!
//! Transfers on request are in `membership`.

use raft::eraftpb::{Message, MessageType};
use wire::storage::health::PROBE_INTERVAL;

use super::Driver;

/// Ticks without packets from a quorum after which a leader counts as partitioned. Peers answer
/// every heartbeat. This is most of an election timeout, so that a short stall of the others does
/// not move the leader.
const QUORUM_TIMEOUT_TICKS: u64 = 8;

impl<R: Send + 'static> Driver<R> {
    /// Asks another voter to lead if no quorum answers, once per term.
    pub(super) fn transfer_if_partitioned(&mut self) {
        let (me, term) = (self.node.raft.id, self.node.raft.term);
        if !self.is_leader()
            || self.partitioned_term == term
            || self.now < self.leads_since + QUORUM_TIMEOUT_TICKS
        {
            return;
        }

        // A peer is silent while it syncs, so one with a busy disk gets more time.
        let is_reachable = |peer: &u64| {
            let is_busy = self.syncs.peers.get(peer).is_some_and(|took| *took >= PROBE_INTERVAL);
            let ticks = QUORUM_TIMEOUT_TICKS * if is_busy { 3 } else { 1 };
            self.routes.has_contact_since(*peer, (self.now + 1).saturating_sub(ticks))
        };
        let prs = self.node.raft.prs();
        let reachable = prs
            .iter()
            .map(|(peer, _)| *peer)
            .filter(|peer| *peer == me || is_reachable(peer))
            .collect();
        if prs.has_quorum(&reachable) {
            return;
        }

        // The voter that is furthest ahead holds everything that was acknowledged.
        let voters = &self.membership.conf_state.voters;
        let others = prs.iter().filter(|(peer, _)| **peer != me && voters.contains(peer));
        let Some((to, _)) = others.max_by_key(|(peer, progress)| (progress.matched, **peer)) else {
            return;
        };

        let mut message = Message { from: me, to: *to, term, ..Message::default() };
        message.set_msg_type(MessageType::MsgTimeoutNow);
        tracing::info!(
            group = %self.shared.name,
            term,
            to,
            "no quorum responds: asking another replica to lead"
        );
        self.partitioned_term = term;
        self.send(vec![message]);
    }
}

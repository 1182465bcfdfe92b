//! Confirms that this replica still leads, without involving the raft thread of any replica.
//!
//! A raft thread answers no heartbeat while it syncs the log, so a ReadIndex round (see `reads`) is
//! as slow as the disks under write load. A *term check* avoids that. Each raft thread publishes
//! its term and leader in a `TermView`. The leader asks each voter "do you follow me in term T?",
//! and the task that receives the packet answers from that view.
//!
//! The safety argument is that of ReadIndex. A newer leader needs the votes of a quorum, which
//! overlaps with the quorum that answered. A voter in both would have published the newer term, and
//! would not have answered. So no other leader had been elected when the check started.
//!
//! Invariants:
//! * The raft thread publishes a new term before it sends its vote in that term.
//! * An answer counts only for the question whose random number it repeats.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::mpsc;
use wire::clock::steady_ns;
use wire::cluster::group::Member;
use wire::cluster::peer::{Lane, PeerTransport};

use crate::protocol::packet::{PacketHead, TermCheck, encode};

/// Nanoseconds after which a view expires. Voters whose disks hang must stop confirming reads,
/// because they look dead to an operator, who may recover the group without them.
const VIEW_TTL_NS: u64 = 10_000_000_000;

/// What the raft thread has published.
#[derive(Default)]
pub(crate) struct TermView {
    /// The time of publication, by the monotonic clock.
    pub(crate) published_ns: u64,
    pub(crate) term: u64,
    /// The leader's raft id, 0 if unknown.
    pub(crate) leader: u64,
    /// The voters, and during a change the former ones. A quorum has a majority of each.
    pub(crate) voters: [Vec<u64>; 2],
    /// Each other voter, with the head of a packet to it.
    pub(crate) peers: Vec<(Member, PacketHead)>,
    pub(crate) transport: Option<Weak<dyn PeerTransport>>,
}

/// Sends the term checks of one replica, and answers those of its peers.
#[derive(Default)]
pub(crate) struct TermChecks {
    view: Mutex<Arc<TermView>>,
    /// For each open question, by its random number, the channel for the raft ids that answer.
    waiting: Mutex<BTreeMap<u64, mpsc::Sender<u64>>>,
}

impl TermView {
    fn has_leader(&self, raft_id: u64, term: u64) -> bool {
        (self.leader, self.term) == (raft_id, term) && steady_ns() < self.published_ns + VIEW_TTL_NS
    }

    fn send(&self, (member, head): &(Member, PacketHead), check: TermCheck) {
        let Some(transport) = self.transport.as_ref().and_then(Weak::upgrade) else { return };
        for packet in encode(&PacketHead { term_check: Some(check), ..head.clone() }, &[]) {
            transport.send(&head.group, member, Lane::Control, packet);
        }
    }

    fn is_quorum(&self, ids: &BTreeSet<u64>) -> bool {
        self.voters.iter().all(|voters| {
            voters.is_empty()
                || 2 * voters.iter().filter(|id| ids.contains(id)).count() > voters.len()
        })
    }
}

impl TermChecks {
    pub(crate) fn publish(&self, view: TermView) {
        *self.view.lock() = Arc::new(view);
    }

    /// Returns true once a quorum follows this replica in this term. It may never return.
    pub(crate) async fn confirm(&self, raft_id: u64, term: u64) -> bool {
        let view = self.view.lock().clone();
        if !view.has_leader(raft_id, term) {
            return false;
        }

        let (number, (sender, mut answers)) =
            (wire::random::u64(), mpsc::channel(view.peers.len() + 1));
        self.waiting.lock().retain(|_, sender| !sender.is_closed());
        self.waiting.lock().insert(number, sender);
        view.peers.iter().for_each(|peer| view.send(peer, TermCheck::Question { term, number }));

        let mut followers = BTreeSet::from([raft_id]);
        while !view.is_quorum(&followers) {
            let Some(follower) = answers.recv().await else { return false };
            followers.insert(follower);
        }
        true
    }

    /// Tells the peers that expect to hear from this replica that its raft thread is busy.
    pub(crate) fn announce_busy(&self, raft_id: u64, for_ms: u64) {
        let view = self.view.lock().clone();
        let is_waiting = |member: &Member| view.leader == raft_id || view.leader == member.raft_id;
        for peer in view.peers.iter().filter(|(member, _)| is_waiting(member)) {
            view.send(peer, TermCheck::Busy { term: view.term, for_ms });
        }
    }

    /// Handles a question or an answer from a verified peer.
    pub(crate) fn receive(&self, from: u64, check: TermCheck) {
        match check {
            TermCheck::Question { term, number } => {
                let view = self.view.lock().clone();
                let leader = view.peers.iter().find(|(member, _)| member.raft_id == from);
                if let Some(leader) = leader.filter(|_| view.has_leader(from, term)) {
                    view.send(leader, TermCheck::Answer { number });
                }
            }
            TermCheck::Answer { number } => {
                let _ = self.waiting.lock().get(&number).map(|sender| sender.try_send(from));
            }
            TermCheck::Busy { .. } => {}
        }
    }
}

//! Confirms that this replica still leads, without the raft thread of any replica.
//!
//! That thread answers no heartbeat while it syncs the log, so an ordinary read waits for busy disks.
//! Here the leader asks each voter whether it still follows, and the network's task answers from what
//! the raft thread has published. This is Raft's argument for a read index, and no lease.
//!
//! Invariants:
//! * The raft thread publishes a new term before its vote in that term leaves. So if a quorum
//!   answers, no other leader had been elected when the check began.
//! * An answer counts only for the question that it names.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::mpsc;
use wire::clock::steady_ns;
use wire::cluster::group::Member;
use wire::cluster::peer::{Lane, PeerTransport};

use crate::protocol::packet::{PacketHead, TermCheck, encode};

/// Nanoseconds after which a view is no longer used. Voters whose disks hang look dead to an operator,
/// who may recover the group without them.
const VIEW_TTL_NS: u64 = 10_000_000_000;

/// What the raft thread has published.
#[derive(Default)]
pub(crate) struct TermView {
    /// When, by the steady clock.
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

/// Both sides of the checks of one replica.
#[derive(Default)]
pub(crate) struct TermChecks {
    view: Mutex<Arc<TermView>>,
    /// Who waits for the raft ids that answer, by the random number of the question.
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

    /// Takes a question or an answer of a verified peer.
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

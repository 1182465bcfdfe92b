//! Confirms that this replica still leads, without involving the raft thread of any replica.
//!
//! Raft's ReadIndex (Raft thesis, section 6.4) confirms a leader with a round of heartbeats. But a
//! raft thread handles no heartbeat while it syncs the log, so under write load every read would
//! wait for the disks.
//!
//! Instead, each raft thread publishes its term and leader in a `RaftView`. The reader's own task
//! asks each voter "do you follow me in term T?", and the task that receives the packet answers
//! from that view. `rounds` explains why this is safe, and how concurrent reads share a question.
//!
//! There is no queue and no background task. A waiting read is only a future that checks the shared
//! state again after each change, and sends the next question if one is due. Dropping it therefore
//! leaves nothing behind and delays no other read. Timeouts and retransmissions are driven by the
//! group's 100 ms timer ticks, which reach this module even while the raft thread is busy.
//!
//! Invariant: no lock is held while a packet is sent. If the peer is in the same process, its
//! answer is handled before `send` returns, and would deadlock on that lock.

use std::sync::Arc;

use metrics::Counter;
use parking_lot::Mutex;
use tokio::sync::Notify;
use wire::clock::steady_ns;
use wire::cluster::group::Member;

use super::rounds::{RaftView, ReadRounds, ReadStep};
use crate::error::ReadError;
use crate::protocol::out_of_band::OutOfBandSender;
use crate::protocol::packet::OutOfBand;

/// Confirms this replica's leadership for reads, and answers the questions of its leader.
pub(crate) struct LeaderCheck {
    rounds: Mutex<ReadRounds>,
    /// Wakes the waiting reads after `rounds` has changed.
    changed: Notify,
    sender: OutOfBandSender,
    rounds_started: Counter,
}

impl LeaderCheck {
    pub(crate) fn new(
        raft_id: u64,
        run_id: u64,
        sender: OutOfBandSender,
        rounds_started: Counter,
    ) -> Self {
        let rounds = Mutex::new(ReadRounds::new(raft_id, run_id));
        Self { rounds, changed: Notify::new(), sender, rounds_started }
    }

    /// Returns once this replica is known to have applied every command that was acknowledged
    /// before the call.
    pub(crate) async fn confirm(&self) -> Result<(), ReadError> {
        let (read, has_remote_peers) = {
            let rounds = self.rounds.lock();
            (rounds.begin_read(), rounds.has_remote_peers())
        };
        // Let the reads that have arrived together begin before the first of them starts a round,
        // so that they share its packets. Peers in this process cost no packets.
        if has_remote_peers {
            tokio::task::yield_now().await;
        }

        loop {
            // Subscribe first, so that a change right after the poll is not missed.
            let changed = self.changed.notified();
            let step = self.rounds.lock().poll(read, steady_ns());
            match step {
                ReadStep::Done(outcome) => return outcome,
                ReadStep::Ask { view, round } => {
                    self.rounds_started.increment(1);
                    for peer in &view.peers {
                        self.sender.send(peer, OutOfBand::Question { term: view.term, round });
                        // Peers in this process answer during `send`, and may already be a quorum.
                        if self.rounds.lock().is_confirmed(round) {
                            break;
                        }
                    }
                    continue;
                }
                ReadStep::Wait => {}
            }
            changed.await;
        }
    }

    /// Answers the question of a verified peer, if this replica follows it in `term`.
    pub(crate) fn answer(&self, from: &Member, term: u64, round: u64) {
        let follows = self.rounds.lock().follows(from.raft_id, term, steady_ns());
        if follows {
            self.sender.send(from, OutOfBand::Answer { round });
        }
    }

    /// Counts the answer of a verified peer.
    pub(crate) fn record_answer(&self, from: u64, round: u64) {
        self.update(|rounds| rounds.record_answer(from, round));
    }

    /// Called by the raft thread at every tick, and whenever the view has changed.
    pub(crate) fn publish(&self, view: RaftView) {
        self.rounds.lock().publish(view);
        self.changed.notify_waiters();
    }

    /// Returns what the raft thread has last published, or `None` before its first step.
    pub(crate) fn view(&self) -> Option<Arc<RaftView>> {
        self.rounds.lock().view()
    }

    /// Called by the apply thread once the rows of an entry of `term` are visible to readers.
    pub(crate) fn record_applied_term(&self, term: u64) {
        self.update(|rounds| rounds.record_applied_term(term));
    }

    pub(crate) fn tick(&self, count: u64) {
        self.rounds.lock().tick(count);
        self.changed.notify_waiters();
    }

    /// Fails all current and future reads, and stops answering questions.
    pub(crate) fn stop(&self) {
        self.rounds.lock().stop();
        self.changed.notify_waiters();
    }

    /// Wakes the waiting reads if `change` returns true.
    fn update(&self, change: impl FnOnce(&mut ReadRounds) -> bool) {
        let is_changed = change(&mut self.rounds.lock());
        if is_changed {
            self.changed.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Weak;

    use bytes::Bytes;
    use futures_util::FutureExt;
    use futures_util::future::BoxFuture;
    use uuid::Uuid;
    use wire::cluster::peer::{Lane, PeerTransport, SnapshotStream};
    use wire::status::Failure;

    use super::*;

    const LEADER: u64 = 1;
    const TERM: u64 = 5;
    /// Round numbers start from the run id, which is 0 here.
    const FIRST_ROUND: u64 = 1;

    /// A leader and its network, in which only the `local` peers answer during `send`.
    struct TestNetwork {
        check: LeaderCheck,
        local: Vec<u64>,
        asked: Mutex<Vec<u64>>,
    }

    impl PeerTransport for TestNetwork {
        fn send(&self, _: &str, to: &Member, _: Lane, _: Bytes) {
            self.asked.lock().push(to.raft_id);
            if self.local.contains(&to.raft_id) {
                self.check.record_answer(to.raft_id, FIRST_ROUND);
            }
        }

        fn send_snapshot<'a>(
            &'a self,
            _group: &'a str,
            _to: &'a Member,
            _head: Bytes,
            _body: SnapshotStream,
        ) -> BoxFuture<'a, Result<(), Failure>> {
            Box::pin(async move { unreachable!("a read sends no snapshot") })
        }
    }

    fn member(raft_id: u64) -> Member {
        let address = Member::no_address();
        Member { raft_id, directory_id: Uuid::nil(), node: String::new(), address }
    }

    /// Starts a read in a group of five voters. Returns the peers that were asked, and whether the
    /// read was confirmed without waiting.
    fn read_with_local_peers(local: &[u64]) -> (Vec<u64>, bool) {
        let network = Arc::new_cyclic(|network: &Weak<TestNetwork>| {
            let transport: Weak<dyn PeerTransport> = network.clone();
            let sender = OutOfBandSender {
                group: "om".to_owned(),
                cluster_id: Uuid::nil(),
                me: member(LEADER),
                run_id: 0,
                transport: Some(transport),
            };
            let check = LeaderCheck::new(LEADER, 0, sender, Counter::noop());
            TestNetwork { check, local: local.to_vec(), asked: Mutex::default() }
        });
        network.check.publish(RaftView {
            published_ns: steady_ns(),
            term: TERM,
            leader: LEADER,
            is_stopping: false,
            voters: [(1..=5).collect(), Vec::new()],
            peers: (2..=5).map(member).collect(),
        });
        network.check.record_applied_term(TERM);

        let is_confirmed = matches!(network.check.confirm().now_or_never(), Some(Ok(())));
        let asked = network.asked.lock().clone();
        (asked, is_confirmed)
    }

    #[test]
    fn peers_are_asked_until_a_quorum_has_answered() {
        assert_eq!(read_with_local_peers(&[2, 3, 4, 5]), (vec![2, 3], true));
        assert_eq!(read_with_local_peers(&[3, 4, 5]), (vec![2, 3, 4], true));
        assert_eq!(read_with_local_peers(&[2]), (vec![2, 3, 4, 5], false));
        assert_eq!(read_with_local_peers(&[]), (vec![2, 3, 4, 5], false));
    }
}

//! Lowers the rate of ticks and heartbeats while a group is idle.
//!
//! Every 100 ms, a tick wakes each replica, and so does each heartbeat and its response. On an idle
//! server that is most of the CPU time. An idle replica therefore receives its ticks in one batch
//! every 250 ms, and an idle leader sends the heartbeats of a batch in one packet.
//!
//! Each replica decides independently. It returns to single ticks within two batches of an entry,
//! an election, a missed heartbeat or a silent peer, so elections are always timed by single ticks.
//! On average, failover is as fast as in a busy group: the last heartbeat is 75 ms older, and the
//! follower starts counting 75 ms later. The cost is that a pause of an idle leader can trigger an
//! election after 650 ms instead of 800 ms.
//!
//! An idle group with one member is *dormant* and gets no ticks at all, because it has no peer to
//! time out. Its upkeep, such as the log scrub and the checks for disk space and rollback, runs
//! every two seconds.
//!
//! Safety does not depend on any of this, because neither reads nor commits rely on time. The task
//! that sends the ticks is in `busy`.

use std::sync::atomic::Ordering;

use raft::StateRole;
use store::Admission;

use super::Driver;

/// Ticks without activity after which a replica may be idle. This covers the announcements of a new
/// process and the timeout of a fencing probe, which need single ticks.
pub(super) const IDLE_AFTER_TICKS: u64 = 20;

impl<R: Send + 'static> Driver<R> {
    /// Switches to single ticks. Call it before a sync, so that peers learn in time if the sync is
    /// slow.
    pub(super) fn note_activity(&mut self) {
        self.active_until = self.now + IDLE_AFTER_TICKS;
        self.shared.is_idle.store(false, Ordering::Relaxed);
        self.set_dormant(false);
    }

    fn set_dormant(&self, is_dormant: bool) {
        if self.shared.is_dormant.swap(is_dormant, Ordering::Relaxed) && !is_dormant {
            self.shared.resume_ticks.notify_one();
        }
    }

    /// Does what a dormant replica needs in place of `skipped` ticks.
    pub(super) fn upkeep(&mut self, skipped: u64) {
        self.log_scrub.advance(skipped);
        self.log_scrub.step(self.now, &mut self.node, &self.shared);
        self.update_admission();
        self.check_stamps();
        self.clocks.compare(&self.membership, self.now, &self.shared);
        self.publish_members();
        self.publish_idleness(self.now);
    }

    /// Returns how many ticks of a batch count for Raft's timers.
    pub(super) fn raft_ticks_in(&self, batch: u64) -> u64 {
        // The leader's last message may have arrived at the very end of the batch.
        let raft = &self.node.raft;
        let has_heard_leader = !self.is_leader() && raft.election_elapsed == 0;
        if has_heard_leader { 1 } else { batch }
    }

    /// Charges only one tick of a batch to the peers that have responded since `previous`, the time
    /// before the batch.
    pub(super) fn extend_contacts(&mut self, previous: u64) {
        for peer in self.membership.members.keys() {
            if self.now > previous + 1 && self.routes.has_contact_since(*peer, previous) {
                self.routes.note_contact(*peer, self.now - 1);
            }
        }
    }

    /// Decides after a batch of ticks whether the replica is idle. `previous` is the time before it.
    pub(super) fn publish_idleness(&self, previous: u64) {
        let raft = &self.node.raft;
        let last_index = raft.raft_log.last_index();
        let is_settled = match raft.state {
            StateRole::Leader => raft.prs().iter().all(|(peer, progress)| {
                let has_answered =
                    *peer == raft.id || self.routes.has_contact_since(*peer, previous);
                has_answered && progress.matched == last_index
            }),
            StateRole::Follower => raft.leader_id != 0 && raft.election_elapsed <= 1,
            StateRole::Candidate | StateRole::PreCandidate => false,
        };

        let is_idle = is_settled
            && self.now >= self.active_until
            && self.admission.own() == Admission::All
            && self.leader_transfer.is_none()
            && self.stop_deadline.is_none();
        self.shared.is_idle.store(is_idle, Ordering::Relaxed);

        let is_sole = self.is_leader() && self.membership.members.len() == 1;
        self.set_dormant(is_idle && is_sole && !self.log_scrub.is_busy());
    }
}

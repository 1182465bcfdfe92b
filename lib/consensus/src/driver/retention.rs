//! Decides how much of the log is kept for lagging members and automatic backups.
//!
//! A replica could recycle its log at every checkpoint, but a peer that was down for a moment would
//! then need a full snapshot. So entries are kept while a member or a backup lacks them, until they
//! exceed both 256 MiB and a tenth of the state. Beyond that, a snapshot costs little more. The
//! leader tells its followers which entries are needed, because any of them may lead next.
//!
//! Invariants:
//! * The entries after a snapshot are kept, regardless of that limit, while it is sent and while
//!   its receiver catches up. Otherwise a large state under steady writes would need one snapshot
//!   after another.
//! * Entries are kept for peers only while the disk has space for them.

use super::Driver;
use crate::log::RETAINED_BYTES;

/// What a replica knows about the needs of the other members.
#[derive(Debug, Default)]
pub(super) struct LogRetention {
    /// The index after which some member needs the log, as last computed by the leader.
    pub(super) needed_after: u64,
    /// The index before this replica's first entry when it became leader. A peer that has not
    /// responded since is assumed to need everything after it.
    pub(super) term_base: u64,
}

impl<R: Send + 'static> Driver<R> {
    /// Returns the index up to which the log may be recycled, and notes what peers need.
    pub(super) fn recyclable(&mut self, checkpoint: u64) -> u64 {
        // The disk is short of space, so recycle as much as possible. Lagging peers then get a
        // snapshot.
        let log = self.node.store().log();
        if log.is_short_of(self.admission.log_reserve_bytes())
            || (!self.is_leader() && self.admission.is_used_up())
        {
            return checkpoint;
        }

        let limit = self.config.log_keep_bytes;
        let limit = limit.unwrap_or_else(|| RETAINED_BYTES.max(self.shared.state_bytes() / 10));
        let is_worth_keeping = |after: u64, limit: u64| {
            let bytes = log.bytes_after(after);
            // The last segment stays anyway.
            let extra = bytes.saturating_sub(self.admission.segment_bytes);
            after + 1 >= log.first_index()
                && bytes <= limit
                && extra <= self.admission.surplus_bytes
        };

        // A replica without peers only waits for its own election.
        if !self.is_leader() && !self.membership.is_alone(self.node.raft.id) {
            let after = self.retention.needed_after.max(log.first_index() - 1);
            return if is_worth_keeping(after, limit) { after.min(checkpoint) } else { checkpoint };
        }

        let others = self.node.raft.prs().iter().filter(|(id, _)| **id != self.node.raft.id);
        let peers = others.map(|(_, peer)| match peer.matched {
            0 => self.retention.term_base,
            matched => matched,
        });
        let backups = self.shared.backups.lock().needs().into_iter();
        let backups = backups.map(|after| after.max(log.first_index() - 1));
        let peers = peers.chain(backups).filter(|after| is_worth_keeping(*after, limit));
        let snapshot = self.snapshots.oldest_index().filter(|it| is_worth_keeping(*it, u64::MAX));
        self.retention.needed_after = peers.chain(snapshot).min().unwrap_or(checkpoint);
        self.retention.needed_after.min(checkpoint)
    }
}

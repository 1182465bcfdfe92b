//! Decides how much of the Raft log is kept for lagging members, and for automatic backups, which
//! also fetch entries from it.
//!
//! A replica could discard entries as soon as their effects are durable in its database, but a peer
//! that was down for a moment would then need a full snapshot. So entries are kept while a member
//! or a backup lacks them, until their size exceeds both 256 MiB and a tenth of the database.
//! Beyond that, sending a snapshot costs little more than sending the entries. The leader tells its
//! followers which entries are needed, because any of them may lead next.
//!
//! Invariants:
//! * While a snapshot is being sent and its receiver catches up, the entries after the snapshot are
//!   kept regardless of that limit. Otherwise a large state under steady writes would need one
//!   snapshot after another.
//! * Even then, entries are kept for peers only while the disk has space for them.
//! * A sole voter keeps what its backup lacks until the log itself runs out of space. On a full disk
//!   a new snapshot would not fit, so a gap would leave the state without any other copy.

use raft::eraftpb::EntryType;
use serde_bytes::ByteBuf;
use wire::cluster::recovery::{GroupReply, LogCursor, LoggedEntry};

use super::admission::AdmissionControl;
use super::context::DriverContext;
use super::snapshots::SnapshotTransfers;
use crate::log::RETAINED_BYTES;

/// The maximum bytes of entries in one reply to a backup.
const READ_BYTES: u64 = 1 << 20;

/// What a replica knows about the needs of the other members.
#[derive(Debug, Default)]
pub(super) struct LogRetention {
    /// The index after which some member needs the log, as last computed by the leader.
    needed_after: u64,
    /// The index before this replica's first entry when it became leader. A peer that has not
    /// responded since is assumed to need everything after it.
    term_base: u64,
    /// The checkpoint for which the log was last compacted. 0 forces another compaction.
    checkpoint_seen: u64,
}

impl LogRetention {
    pub(super) fn needed_after(&self) -> u64 {
        self.needed_after
    }

    /// Records on a follower what the leader has computed.
    pub(super) fn record_needed_after(&mut self, index: u64) {
        self.needed_after = index;
    }

    pub(super) fn begin_term(&mut self, context: &DriverContext) {
        self.term_base = context.log().first_index() - 1;
    }

    /// Makes the next [`Self::compact`] reconsider the entries that were kept for peers.
    pub(super) fn reconsider(&mut self) {
        self.checkpoint_seen = 0;
    }

    /// Recycles the entries up to a new checkpoint, except those that are worth keeping.
    pub(super) fn compact(
        &mut self,
        context: &mut DriverContext,
        admission: &AdmissionControl,
        snapshots: &SnapshotTransfers,
        checkpoint: u64,
    ) {
        if checkpoint != self.checkpoint_seen {
            self.checkpoint_seen = checkpoint;
            let index = self.recyclable(context, admission, snapshots, checkpoint);
            context.node.mut_store().compact(index);
        }
    }

    /// Returns the index up to which the log may be recycled, and records what peers need.
    fn recyclable(
        &mut self,
        context: &DriverContext,
        admission: &AdmissionControl,
        snapshots: &SnapshotTransfers,
        checkpoint: u64,
    ) -> u64 {
        // The disk is short of space, so recycle as much as possible. Lagging peers then get a
        // snapshot.
        let log = context.log();
        if log.is_short_of(admission.log_reserve_bytes())
            || (!context.is_leader() && admission.is_exhausted())
        {
            return checkpoint;
        }

        let limit = context.config.log_keep_bytes;
        let limit = limit.unwrap_or_else(|| RETAINED_BYTES.max(context.shared.state_bytes() / 10));
        let is_worth_keeping = |after: u64, limit: u64| {
            let bytes = log.bytes_after(after);
            // The last segment stays anyway.
            let extra = bytes.saturating_sub(admission.segment_bytes);
            after + 1 >= log.first_index() && bytes <= limit && extra <= admission.surplus_bytes
        };

        // A replica without peers only waits for its own election.
        let is_alone = context.membership.is_alone(context.node.raft.id);
        if !context.is_leader() && !is_alone {
            let after = self.needed_after.max(log.first_index() - 1);
            return if is_worth_keeping(after, limit) { after.min(checkpoint) } else { checkpoint };
        }

        let others = context.node.raft.prs().iter().filter(|(id, _)| **id != context.node.raft.id);
        let peers = others.map(|(_, peer)| match peer.matched {
            0 => self.term_base,
            matched => matched,
        });
        let backups = context.shared.backups.lock().needs().into_iter();
        let is_needed_on_full_disk = |after: u64| {
            // 0 stands for a backup that has not reported its position yet.
            let has_no_gap = after == 0 || after + 1 >= log.first_index();
            is_alone && has_no_gap && !admission.is_exhausted()
        };
        let backups = backups.filter_map(|needed| {
            let after = needed.max(log.first_index() - 1);
            let is_kept = is_needed_on_full_disk(needed) && log.bytes_after(after) <= limit;
            (is_kept || is_worth_keeping(after, limit)).then_some(after)
        });
        let peers = peers.filter(|after| is_worth_keeping(*after, limit)).chain(backups);
        let snapshot = snapshots.oldest_index().filter(|it| is_worth_keeping(*it, u64::MAX));
        self.needed_after = peers.chain(snapshot).min().unwrap_or(checkpoint);
        self.needed_after.min(checkpoint)
    }
}

/// Returns the applied entries after the end of a backup.
pub(super) fn read_for_backup(context: &DriverContext, after: LogCursor) -> GroupReply {
    let (log, applied) = (context.log(), context.shared.status.lock().applied_index);
    if after.index >= applied {
        return GroupReply::Entries(Vec::new());
    }
    if log.term(after.index) != Some(after.term) || applied > log.last_index() {
        return GroupReply::NeedsSnapshot;
    }

    // The state holds these entries, so damage to them costs only a new snapshot.
    let Ok(entries) = log.entries(after.index + 1, applied + 1, READ_BYTES) else {
        return GroupReply::NeedsSnapshot;
    };
    let logged = entries.into_iter().map(|entry| {
        let is_normal = entry.get_entry_type() == EntryType::EntryNormal;
        LoggedEntry { term: entry.term, data: is_normal.then(|| ByteBuf::from(&entry.data[..])) }
    });
    GroupReply::Entries(logged.collect())
}

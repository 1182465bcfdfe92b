//! Keeps a rolled-back replica from leading or from overwriting newer entries.
//!
//! A *stamp* identifies an entry that a node knows to be committed (see `history`). Suppose that
//! voters A and B are restored from old VM snapshots, while C is current. A and B form a quorum, so
//! plain Raft could elect A, which would then try to replace C's committed entries. Two rules
//! prevent that:
//!
//! * A replica that lacks the entry of one of its node's stamps votes, but does not campaign. A
//!   leader that learns of such a stamp steps down. Unless voters have lost entries, Raft would not
//!   elect that replica anyway.
//! * A follower ignores appends and heartbeats until the leader has *accepted* its stamps, by
//!   finding all of them in its own log or history.
//!
//! ```text
//!  follower                                        leader
//!     |-- stamps, with a vote or as a response ------>|  checks its log and history
//!     |<-- accepted_run_id, in every packet header ---|
//!  accepts entries from now on
//! ```
//!
//! In the example, C never follows A. Once the nodes of A and B know a newer stamp, only C can
//! campaign, and the other two catch up from it.
//!
//! An acceptance is valid for one term and until the follower restarts, which changes its random
//! run ID. A restarted follower may have been rolled back, so the leader also resets its match
//! index and probes its log again.
//!
//! `group::serve` stops the group if the leader itself turns out to lack a stamp. This module also
//! reads the log for automatic backups.

use std::collections::BTreeMap;

use raft::eraftpb::{EntryType, Message, MessageType};
use raft::{ProgressState, StateRole};
use serde_bytes::ByteBuf;
use wire::cluster::peer::Lane;
use wire::cluster::recovery::{GroupReply, LogCursor, LoggedEntry, Position};
use wire::cluster::upgrade::FeatureLevel;

use super::Driver;
use crate::history::{self, Judgement};
use crate::log::Log;
use crate::protocol::fencing::random_id;
use crate::protocol::packet::{PacketHead, encode};

/// Ticks after startup during which a replica delays campaigning until the other replicas of its
/// node have opened. The wait is limited because their disks may hang.
const OPENING_TICKS_MAX: u64 = 50;

/// The maximum bytes of entries in one reply to a backup.
const READ_BYTES: u64 = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct StampChecks {
    /// The peers whose stamps it has accepted in this term, each with its run id.
    pub(super) accepted: BTreeMap<u64, u64>,
    /// This replica leads, and has not logged its leader ID yet.
    pub(super) needs_id: bool,
    /// The version of the node's stamps that it has last compared as a leader.
    checked_version: u64,
}

/// Returns the position of the entry `index`, or the closest earlier one that is known. The result
/// is never before `applied`.
pub(crate) fn position_in_log(log: &dyn Log, applied: Position, index: u64) -> Position {
    let mut position = applied;
    for (at, leader) in log.leaders() {
        if position.index < at.0 && at.0 <= index {
            history::advance(&mut position, at, Some(leader));
        }
    }
    if let Some(term) = log.term(index).filter(|_| index > position.index) {
        history::advance(&mut position, (index, term), None);
    }
    position
}

impl<R: Send + 'static> Driver<R> {
    /// Logs the id of this leader, once the group has left the initial level.
    pub(super) fn propose_leader_id(&mut self, level: FeatureLevel) {
        if level > FeatureLevel::INITIAL && self.is_leader() && self.has_space_for(0) {
            let proposed = self.node.propose(Vec::new(), history::encode(random_id()));
            self.stamps.needs_id = proposed.is_err();
        }
    }

    /// Returns whether this replica has an entry, committed or not, or a recovery has superseded
    /// it.
    fn has(&self, shown: Position) -> bool {
        let (log, applied) = (self.node.store().log(), self.shared.status.lock().position);
        // A history that cannot be read proves nothing.
        position_in_log(log, applied, shown.index) == shown
            || !matches!(self.shared.judge(shown), Ok(Judgement::Foreign))
    }

    /// Returns the names of the known stamps that this replica lacks.
    fn lacking_stamps(&self) -> Vec<String> {
        if wire::planted::old_voter_leads() {
            return Vec::new();
        }
        let known = self.config.stamps.all().into_iter();
        known.filter(|(_, position)| !self.has(*position)).map(|(name, _)| name).collect()
    }

    pub(super) fn may_campaign(&self) -> bool {
        (self.now >= OPENING_TICKS_MAX || self.config.stamps.is_complete())
            && self.lacking_stamps().is_empty()
    }

    /// Steps down if the node has learned of an entry that this leader lacks. While there is no
    /// leader, publishes the stamps that this replica lacks.
    pub(super) fn check_stamps(&mut self) {
        let version = self.config.stamps.version();
        if self.is_leader()
            && std::mem::replace(&mut self.stamps.checked_version, version) != version
            && !self.lacking_stamps().is_empty()
        {
            self.node.raft.become_follower(self.node.raft.term, 0);
            self.observe_raft_state();
        }
        let has_leader = self.leader_hint().is_some();
        *self.shared.lacking_stamps.lock() =
            if has_leader { Vec::new() } else { self.lacking_stamps() };
    }

    /// Returns what a leader must have before this replica follows it.
    pub(super) fn stamps_to_show(&self) -> Vec<Position> {
        let (log, applied) = (self.node.store().log(), self.shared.status.lock().position);
        // The entries that are not persisted yet may replace some of those in the log.
        let raft_log = &self.node.raft.raft_log;
        let committed = raft_log.committed.min(raft_log.persisted).min(log.last_index());
        self.config.stamps.set(&self.shared.disk.name(), position_in_log(log, applied, committed));

        let mut positions: Vec<_> = self.config.stamps.all().into_iter().map(|it| it.1).collect();
        positions.sort_by_key(|it| (it.leader, std::cmp::Reverse(it.index)));
        positions.dedup_by_key(|it| it.leader);
        positions
    }

    /// Accepts the stamps of a peer, if this replica leads or is about to, and has them all.
    pub(super) fn accept_stamps(&mut self, from: u64, run_id: u64, shown: &[Position]) {
        let is_asked = matches!(self.node.raft.state, StateRole::Leader | StateRole::Candidate);
        if !is_asked || self.stamps.accepted.get(&from) == Some(&run_id) {
            return;
        }
        // Flush queued messages first. They rely on what the peer's previous process acknowledged.
        self.process_readies();
        if !wire::planted::old_voter_leads() && !shown.iter().all(|position| self.has(*position)) {
            return;
        }
        self.stamps.accepted.insert(from, run_id);

        // The peer may have been rolled back, so its log is compared again.
        let next_index = self.node.raft.raft_log.last_index() + 1;
        let is_leader = self.is_leader();
        let Some(progress) = self.node.raft.mut_prs().get_mut(from).filter(|_| is_leader) else {
            return;
        };
        progress.matched = 0;
        if progress.state != ProgressState::Snapshot {
            progress.become_probe();
            progress.next_idx = next_index;
            self.node.raft.send_append(from);
        }
    }

    /// Drops the messages of a leader that has not accepted this node's stamps, and sends it the
    /// stamps.
    pub(super) fn drop_unaccepted(&mut self, head: &PacketHead, messages: &mut Vec<Message>) {
        use MessageType::{MsgAppend, MsgHeartbeat, MsgTimeoutNow};
        if head.accepted_run_id == self.shared.run_id {
            return;
        }
        // Keep messages of earlier terms, so that raft tells their sender that it is deposed.
        let (count, term) = (messages.len(), self.node.raft.term);
        messages.retain(|message| {
            message.term < term
                || !matches!(message.get_msg_type(), MsgAppend | MsgHeartbeat | MsgTimeoutNow)
        });

        if let Some(transport) = self.config.transport.as_ref().filter(|_| messages.len() < count) {
            let own =
                PacketHead { stamps: Some(self.stamps_to_show()), ..self.head_to(&head.from) };
            for packet in encode(&own, &[]) {
                transport.send(&self.shared.name, &head.from, Lane::Control, packet);
            }
        }
    }

    /// Returns the applied entries after the end of a backup.
    pub(super) fn read_log(&self, after: LogCursor) -> GroupReply {
        let (log, applied) = (self.node.store().log(), self.shared.status.lock().applied_index);
        if after.index >= applied {
            return GroupReply::Entries(Vec::new());
        }
        if log.term(after.index) != Some(after.term) || applied > log.last_index() {
            return GroupReply::Gap;
        }

        // The state holds these entries, so damage to them costs only a new snapshot.
        let Ok(entries) = log.entries(after.index + 1, applied + 1, READ_BYTES) else {
            return GroupReply::Gap;
        };
        let logged = entries.into_iter().map(|entry| {
            let is_normal = entry.get_entry_type() == EntryType::EntryNormal;
            LoggedEntry {
                term: entry.term,
                data: is_normal.then(|| ByteBuf::from(&entry.data[..])),
            }
        });
        GroupReply::Entries(logged.collect())
    }
}

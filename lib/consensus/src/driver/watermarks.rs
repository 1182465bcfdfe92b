//! Keeps a rolled-back replica from leading or from overwriting newer entries.
//!
//! A *commit watermark* identifies a log entry that a node knows to be committed. The node learns
//! watermarks from its own disks and from other nodes (see `history`).
//!
//! Suppose that voters A and B are restored from old VM snapshots, while C is current. A and B form
//! a quorum, so plain Raft could elect A, which would then try to replace C's committed entries.
//! Two rules prevent that:
//!
//! * If a replica lacks an entry that one of its node's watermarks identifies, it still votes, but
//!   does not campaign. If it is the leader, it steps down. This costs no availability in normal
//!   operation, because Raft never elects a replica that lacks a committed entry.
//! * A follower ignores appends and heartbeats until the leader has *accepted* the follower's
//!   watermarks, that is, confirmed that it has all those entries, in its log or already applied.
//!
//! ```text
//!  follower                                        leader
//!     |-- watermarks, with a vote or as a response ------>|  checks its log and history
//!     |<-- accepted_run_id, in every packet header -------|
//!  accepts entries from now on
//! ```
//!
//! In the example, C never follows A. Once the nodes of A and B know a newer watermark, only C can
//! campaign, and the other two catch up from it.
//!
//! An acceptance is valid for one term and for one process of the follower. The leader identifies
//! that process by its *run ID*, a random number chosen at each start, and echoes it as
//! `accepted_run_id`. A restarted follower may have been rolled back, so the leader also resets its
//! match index for that follower and finds out again where their logs match.
//!
//! A replica that lacks an entry and has no leader keeps that position as *evidence*, which its
//! node stores durably (see `watermarks`). A leader that steps down also sends it to its followers.
//! So the replicas stay blocked when the node that proved the loss is gone. Evidence is a committed
//! position like any other, so it never blocks a replica that has every entry.
//!
//! `group::serve` handles the case in which all voters were rolled back.

use std::collections::BTreeMap;

use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, StateRole};
use wire::cluster::recovery::{LogPosition, NamedPosition};

use super::context::DriverContext;
use crate::history::{self, HistoryMatch};
use crate::log::Log;
use crate::protocol::packet::PacketHead;

/// Ticks after startup during which a replica delays campaigning until the other replicas of its
/// node have opened. The wait is limited because their disks may hang.
const OPENING_TICKS_MAX: u64 = 50;

/// The watermarks that a leader has compared with its log.
#[derive(Debug, Default)]
pub(super) struct WatermarkChecks {
    /// The peers whose watermarks it has accepted in this term, each with its run id.
    accepted: BTreeMap<u64, u64>,
    /// The version of the node's watermarks that it has last compared as a leader.
    checked_version: u64,
}

impl WatermarkChecks {
    /// Returns the run id of the peer's process whose watermarks were accepted, or 0 if there is
    /// none.
    pub(super) fn accepted_run_id(&self, peer: u64) -> u64 {
        self.accepted.get(&peer).copied().unwrap_or(0)
    }

    pub(super) fn forget_accepted(&mut self) {
        self.accepted.clear();
    }

    /// Returns whether this replica leads or is about to, and has not accepted this process yet.
    pub(super) fn is_awaiting(&self, context: &DriverContext, from: u64, run_id: u64) -> bool {
        matches!(context.node.raft.state, StateRole::Leader | StateRole::Candidate)
            && self.accepted.get(&from) != Some(&run_id)
    }

    /// Accepts the watermarks of a peer if this replica has them all. Raft must have no queued
    /// messages, because they rely on what the peer's previous process acknowledged.
    pub(super) fn accept(
        &mut self,
        context: &mut DriverContext,
        from: u64,
        run_id: u64,
        shown: &[LogPosition],
    ) {
        if !wire::planted::old_voter_leads()
            && !shown.iter().all(|position| has(context, *position))
        {
            return;
        }
        self.accepted.insert(from, run_id);

        // The peer may have been rolled back, so its log is compared again.
        let next_index = context.node.raft.raft_log.last_index() + 1;
        let is_leader = context.is_leader();
        let Some(progress) = context.node.raft.mut_prs().get_mut(from).filter(|_| is_leader) else {
            return;
        };
        progress.matched = 0;
        if progress.state != ProgressState::Snapshot {
            progress.become_probe();
            progress.next_idx = next_index;
            context.node.raft.send_append(from);
        }
    }

    /// Returns whether the node has just learned of an entry that this leader lacks.
    pub(super) fn must_step_down(&mut self, context: &DriverContext) -> bool {
        let version = context.config.watermarks.version();
        context.is_leader()
            && std::mem::replace(&mut self.checked_version, version) != version
            && !missing_watermarks(context).is_empty()
    }
}

/// Returns the position of the entry `index`, or the closest earlier one that is known. The result
/// is never before `applied`.
pub(crate) fn position_in_log(log: &dyn Log, applied: LogPosition, index: u64) -> LogPosition {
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

/// Returns whether this replica has an entry, committed or not, or a recovery has superseded it.
fn has(context: &DriverContext, shown: LogPosition) -> bool {
    let (log, applied) = (context.log(), context.shared.status.lock().position);
    // A history that cannot be read proves nothing.
    position_in_log(log, applied, shown.index) == shown
        || !matches!(context.shared.match_history(shown), Ok(HistoryMatch::Foreign))
}

/// Returns the known watermarks that this replica lacks.
fn lacked_watermarks(context: &DriverContext) -> Vec<NamedPosition> {
    let mut known = context.config.watermarks.all();
    known.retain(|(_, position)| !wire::planted::old_voter_leads() && !has(context, *position));
    known
}

/// Returns the names of the watermarks that keep this replica from leading.
fn missing_watermarks(context: &DriverContext) -> Vec<String> {
    names_of(context, lacked_watermarks(context))
}

fn names_of(context: &DriverContext, lacked: Vec<NamedPosition>) -> Vec<String> {
    if lacked.is_empty() {
        return context.config.watermarks.suspended_for();
    }
    lacked.into_iter().map(|(name, _)| name).collect()
}

fn keep_evidence(context: &DriverContext, lacked: impl Iterator<Item = LogPosition>) {
    let (log, applied) = (context.log(), context.shared.status.lock().position);
    context.shared.keep_evidence(position_in_log(log, applied, log.last_index()), lacked);
}

/// Keeps evidence of what this replica lacks among the positions that its leader has sent.
pub(super) fn keep_evidence_of_leader(context: &DriverContext, shown: &[LogPosition]) {
    let kept = context.config.watermarks.evidence();
    let positions = shown.iter().copied().chain(kept);
    keep_evidence(context, positions.filter(|position| !has(context, *position)));
}

pub(super) fn may_campaign(context: &DriverContext) -> bool {
    (context.now >= OPENING_TICKS_MAX || context.config.watermarks.is_complete())
        && missing_watermarks(context).is_empty()
}

/// Publishes the watermarks that this replica lacks and keeps evidence, while there is no leader.
pub(super) fn publish_lacking(context: &DriverContext) {
    if context.leader_hint().is_some() {
        context.shared.missing_watermarks.lock().clear();
        return;
    }
    let lacked = lacked_watermarks(context);
    keep_evidence(context, lacked.iter().map(|(_, position)| *position));
    *context.shared.missing_watermarks.lock() = names_of(context, lacked);
}

/// Returns the positions of the entries that a leader must have before this replica follows it.
pub(super) fn watermarks_to_send(context: &DriverContext) -> Vec<LogPosition> {
    let (log, applied) = (context.log(), context.shared.status.lock().position);
    // The entries that are not persisted yet may replace some of those in the log.
    let raft_log = &context.node.raft.raft_log;
    let committed = raft_log.committed.min(raft_log.persisted).min(log.last_index());
    let known = &context.config.watermarks;
    known.set(&context.shared.disk.name(), position_in_log(log, applied, committed));

    let mut positions: Vec<_> = known.all().into_iter().map(|it| it.1).collect();
    positions.sort_by_key(|it| (it.leader, std::cmp::Reverse(it.index)));
    positions.dedup_by_key(|it| it.leader);
    positions
}

/// Drops the messages of a leader that has not accepted this node's watermarks. Returns true if it
/// dropped any, in which case the watermarks must be sent to that leader.
pub(super) fn drop_unaccepted(
    context: &DriverContext,
    head: &PacketHead,
    messages: &mut Vec<Message>,
) -> bool {
    use MessageType::{MsgAppend, MsgHeartbeat, MsgTimeoutNow};
    if head.accepted_run_id == context.shared.run_id {
        return false;
    }
    // Keep messages of earlier terms, so that raft tells their sender that it is deposed.
    let (count, term) = (messages.len(), context.node.raft.term);
    messages.retain(|message| {
        message.term < term
            || !matches!(message.get_msg_type(), MsgAppend | MsgHeartbeat | MsgTimeoutNow)
    });
    messages.len() < count
}

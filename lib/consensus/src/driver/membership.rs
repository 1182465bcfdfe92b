//! Validates and drives membership changes and leadership transfers.
//!
//! A careless change can leave a group without a quorum, and then no further change can repair it.
//! For example, promoting an unreachable learner in a group of one voter blocks every write. So the
//! leader checks each change before it proposes it.
//!
//! ```text
//!  change --> checked by the leader --> joint configuration --> committed
//!         --> entry that leaves it --> committed --> reply
//! ```
//!
//! A learner is added in one step, because it counts towards no quorum. Promotions and removals go
//! through a joint configuration, which the leader leaves as soon as it has applied it. A new
//! leader leaves one that its predecessor entered.
//!
//! Invariants:
//! * Only one change is in progress at a time.
//! * A change that would leave no responding quorum is rejected, except for a forced removal. The
//!   last voter is never removed.
//!
//! The list of members is in `members`.

use std::sync::Arc;

use raft::eraftpb::{
    ConfChangeTransition, ConfChangeType, ConfChangeV2, Entry, EntryType, Message, MessageType,
};
use raft::{RawNode, StateRole};
use wire::cluster::group::{Member, MemberInfo, MemberRole, MembershipChange};

use super::Driver;
use crate::error::ChangeError;
use crate::leadership::term_check::TermView;
use crate::log::storage::LogStore;
use crate::members::{Membership, single};
use crate::protocol::packet::PacketHead;
use crate::shared::ChangeReply;

/// The maximum number of entries that a learner may be behind when it is promoted.
const PROMOTE_LAG_MAX: u64 = 1000;

/// Ticks between two samples of the commit index. A member is behind if it has not reached the
/// older sample, which is five to ten seconds old. A limit on the number of entries would not work:
/// an idle group never reaches it, and a busy one exceeds it briefly all the time.
const COMMIT_SAMPLE_TICKS: u64 = 50;

/// Election timeouts after which a transfer of leadership has failed.
const TRANSFER_TIMEOUTS: u64 = 2;

/// A change whose caller waits for the reply.
pub(super) struct PendingConfChange {
    index: u64,
    term: u64,
    is_committed: bool,
    /// The joint configuration was left, so only the new quorum counts.
    is_over: bool,
    reply: ChangeReply,
}

/// A leadership transfer in progress.
pub(super) struct LeaderTransfer {
    to: u64,
    expires: u64,
    reply: Option<ChangeReply>,
}

impl<R: Send + 'static> Driver<R> {
    pub(super) fn change(&mut self, change: MembershipChange, reply: ChangeReply) {
        if let Err(error) = self.check_change(&change).and_then(|()| self.propose_change(change)) {
            let _ = reply.send(Err(error));
            return;
        }
        let (index, term) = (self.node.raft.raft_log.last_index(), self.node.raft.term);
        self.pending_change =
            Some(PendingConfChange { index, term, is_committed: false, is_over: false, reply });
    }

    fn check_change(&self, change: &MembershipChange) -> Result<(), ChangeError> {
        let refuse = |why: String| Err(ChangeError::Refused(why));
        if !self.is_leader() || self.stop_deadline.is_some() {
            return Err(ChangeError::NotLeader { hint: self.leader_hint() });
        }
        if self.pending_change.is_some()
            || self.membership.is_joint()
            || self.node.raft.has_pending_conf()
        {
            return refuse("another membership change is in progress: wait for it".to_owned());
        }

        let membership = &self.membership;
        match change {
            MembershipChange::AddLearner(member) => check_new(membership, member),
            MembershipChange::Promote { raft_id } => {
                if !membership.conf_state.learners.contains(raft_id) {
                    return refuse(format!("replica {raft_id} is not a learner"));
                }
                // An unresponsive voter could block the quorum that is needed to leave the joint
                // configuration, and with it every later change.
                if !self.is_active(*raft_id) {
                    return refuse(format!(
                        "replica {raft_id} is not responding, and as a voter it would block every \
                         write; start it, or remove it"
                    ));
                }

                let last = self.node.raft.raft_log.last_index();
                let held =
                    self.node.raft.prs().get(*raft_id).map_or(0, |progress| progress.matched);
                if held + PROMOTE_LAG_MAX < last {
                    let behind = last - held;
                    return refuse(format!(
                        "replica {raft_id} is {behind} entries behind: wait until it catches up"
                    ));
                }
                Ok(())
            }
            MembershipChange::Remove { raft_id, force } => self.check_removal(*raft_id, *force),
        }
    }

    fn check_removal(&self, raft_id: u64, force: bool) -> Result<(), ChangeError> {
        let refuse = |why: String| Err(ChangeError::Refused(why));
        if !self.membership.contains(raft_id) {
            return refuse(format!("replica {raft_id} is not a member"));
        }
        let voters = &self.membership.conf_state.voters;
        if !voters.contains(&raft_id) {
            return Ok(());
        }

        let rest: Vec<u64> = voters.iter().copied().filter(|id| *id != raft_id).collect();
        if rest.is_empty() {
            return refuse(format!("replica {raft_id} is the last voter: all data would be lost"));
        }
        let active = rest.iter().filter(|id| self.is_active(**id)).count();
        if active <= rest.len() / 2 && !force {
            let count = rest.len();
            return refuse(format!(
                "without replica {raft_id} only {active} of {count} voters respond, so nothing \
                 could be written; repair another one first, or force it"
            ));
        }
        Ok(())
    }

    fn propose_change(&mut self, change: MembershipChange) -> Result<(), ChangeError> {
        let (change, added) = match change {
            MembershipChange::AddLearner(member) => {
                (single(member.raft_id, ConfChangeType::AddLearnerNode), Some(member))
            }
            MembershipChange::Promote { raft_id } => {
                (joint(raft_id, ConfChangeType::AddNode), None)
            }
            MembershipChange::Remove { raft_id, .. } => {
                (joint(raft_id, ConfChangeType::RemoveNode), None)
            }
        };

        // Record the current addresses. The replicas of a single server have none until it becomes
        // part of a cluster.
        let mut membership = self.membership.clone();
        for member in membership.members.values_mut() {
            *member = self.routes.to(member.raft_id, &self.membership).unwrap_or(member).clone();
        }
        membership.members.insert(self.config.me.raft_id, self.config.me.clone());
        let context = membership.context(added);
        if !self.has_space_for(context.len()) {
            return Err(ChangeError::Refused(
                "the disk has too little space: free some first".to_owned(),
            ));
        }

        self.node.propose_conf_change(context, change).map_err(|error| {
            ChangeError::Refused(format!(
                "the group cannot accept a change now ({error}): try again"
            ))
        })
    }

    /// Leaves a joint configuration once this leader has applied it.
    pub(super) fn leave_joint(&mut self) {
        let is_due =
            self.is_leader() && self.membership.is_joint() && !self.node.raft.has_pending_conf();
        if is_due && self.has_space_for(0) {
            // If raft drops the proposal, the next step retries.
            let _ = self.node.propose_conf_change(Vec::new(), ConfChangeV2::default());
        }
    }

    /// Notes a committed entry, which may be the change that a caller waits for.
    pub(super) fn track_pending_change(&mut self, entry: &Entry) {
        let is_joint = self.membership.is_joint();
        let Some(pending_change) = &mut self.pending_change else { return };
        if entry.index == pending_change.index {
            pending_change.is_committed = entry.term == pending_change.term
                && entry.get_entry_type() == EntryType::EntryConfChangeV2;
            if !pending_change.is_committed {
                // Raft logs an empty entry in place of a change that it rejects.
                let why = "another membership change is in progress: wait for it".to_owned();
                self.reply_to_change(Err(ChangeError::Refused(why)));
                return;
            }
        }

        pending_change.is_over |= pending_change.is_committed && !is_joint;
    }

    /// Replies to a finished change once it is applied, so that the caller's next change is
    /// accepted.
    pub(super) fn complete_change(&mut self) {
        if self.pending_change.as_ref().is_some_and(|pending_change| pending_change.is_over)
            && !self.node.raft.has_pending_conf()
        {
            self.reply_to_change(Ok(()));
        }
    }

    fn reply_to_change(&mut self, outcome: Result<(), ChangeError>) {
        if let Some(pending_change) = self.pending_change.take() {
            let _ = pending_change.reply.send(outcome);
        }
    }

    /// Replies to the change in progress after leadership was lost.
    pub(super) fn fail_change(&mut self) {
        let is_over =
            self.pending_change.as_ref().is_some_and(|pending_change| pending_change.is_over);
        self.reply_to_change(if is_over { Ok(()) } else { Err(ChangeError::Unknown) });
    }

    /// Publishes a changed membership.
    pub(super) fn adopt_membership(&mut self) {
        let me = self.node.raft.id;
        let alone = self.membership.is_alone(me);
        self.shared.alone.store(alone, std::sync::atomic::Ordering::Release);
        *self.shared.membership.lock() = Arc::new(self.membership.clone());
        let former = &self.membership.former;
        self.routes.forget(former);
        self.shared.fencing.lock().forget(former);
        if former.contains(&me) {
            tracing::info!(
                group = %self.shared.name,
                raft_id = me,
                "this replica was removed from its group"
            );
        }
        self.publish_members();
    }

    // Leadership.

    pub(super) fn transfer(&mut self, to: u64, reply: ChangeReply) {
        let refusal = if !self.is_leader() {
            Some(ChangeError::NotLeader { hint: self.leader_hint() })
        } else if !self.membership.is_voter(to) {
            Some(ChangeError::Refused(format!("replica {to} is not a voter")))
        } else if self.leader_transfer.is_some() {
            Some(ChangeError::Refused(
                "another leadership transfer is in progress: wait for it".to_owned(),
            ))
        } else {
            None
        };

        if let Some(refusal) = refusal {
            let _ = reply.send(Err(refusal));
        } else if to == self.node.raft.id {
            let _ = reply.send(Ok(()));
        } else {
            self.begin_transfer(to, Some(reply));
        }
    }

    pub(super) fn begin_transfer(&mut self, to: u64, reply: Option<ChangeReply>) {
        self.node.transfer_leader(to);
        let expires = self.now + TRANSFER_TIMEOUTS * self.config.election_ticks as u64;
        self.leader_transfer = Some(LeaderTransfer { to, expires, reply });
    }

    /// Notes which replica leads, 0 for none. That may end a transfer.
    pub(super) fn note_transferred(&mut self, leader: u64) {
        if leader == 0 || leader == self.node.raft.id {
            return;
        }
        let Some(leader_transfer) = self.leader_transfer.take() else { return };
        let outcome = if leader == leader_transfer.to { Ok(()) } else { Err(ChangeError::Unknown) };
        if let Some(reply) = leader_transfer.reply {
            let _ = reply.send(outcome);
        }
    }

    /// Starts a graceful stop. A leader first transfers leadership, if another voter is active.
    pub(super) fn begin_stop(&mut self) {
        let timeout = TRANSFER_TIMEOUTS * self.config.election_ticks as u64;
        self.stop_deadline = Some(self.now + timeout);
        if !self.is_leader() || self.leader_transfer.is_some() || self.config.stops_with_peers {
            return;
        }

        let me = self.node.raft.id;
        let voters = self.membership.conf_state.voters.iter().copied();
        let candidates = voters.filter(|id| *id != me && self.is_active(*id));
        let held = |id: &u64| self.node.raft.prs().get(*id).map_or(0, |progress| progress.matched);
        if let Some(to) = candidates.max_by_key(held) {
            self.begin_transfer(to, None);
        }
    }

    pub(super) fn tick_membership(&mut self) {
        if let Some(leader_transfer) =
            self.leader_transfer.take_if(|leader_transfer| self.now >= leader_transfer.expires)
            && let Some(reply) = leader_transfer.reply
        {
            let why = format!("replica {} did not take over in time", leader_transfer.to);
            let _ = reply.send(Err(ChangeError::Refused(why)));
        }
    }

    /// Makes a leader that was removed from the group step down immediately. raft-rs would keep it
    /// as leader, and panic at its next append or commit.
    ///
    /// The leader sends the commit index to the voters, and asks the most up-to-date one to
    /// campaign. These messages bypass raft's queue, because this may run in the middle of a Ready.
    pub(super) fn step_down_if_removed(&mut self) {
        let me = self.node.raft.id;
        if !self.is_leader() || self.membership.contains(me) {
            return;
        }

        let (term, committed) = (self.node.raft.term, self.node.raft.raft_log.committed);
        let voters = &self.membership.conf_state.voters;
        let held: Vec<(u64, u64)> = (self.node.raft.prs().iter())
            .filter(|(peer, _)| voters.contains(peer))
            .map(|(peer, progress)| (progress.matched, *peer))
            .collect();

        let message = |kind: MessageType, to: u64, commit: u64| {
            let mut message = Message { from: me, to, term, commit, ..Message::default() };
            message.set_msg_type(kind);
            message
        };
        let mut messages: Vec<Message> = (held.iter())
            .map(|(matched, peer)| {
                message(MessageType::MsgHeartbeat, *peer, committed.min(*matched))
            })
            .collect();
        if let Some((_, successor)) = held.iter().max() {
            messages.push(message(MessageType::MsgTimeoutNow, *successor, 0));
        }

        self.node.raft.become_follower(term, 0);
        self.send(messages);
    }

    pub(super) fn is_active(&self, raft_id: u64) -> bool {
        // Half of the check-quorum timeout, because the leader must notice a silent peer before it
        // is deposed.
        let since = self.now.saturating_sub(self.config.election_ticks as u64 / 2);
        raft_id == self.node.raft.id || self.routes.has_contact_since(raft_id, since)
    }

    /// `previous` is the time before the last batch of ticks.
    pub(super) fn sample_commit_index(&mut self, previous: u64) {
        if self.now / COMMIT_SAMPLE_TICKS != previous / COMMIT_SAMPLE_TICKS {
            self.commit_samples = [self.commit_samples[1], self.node.raft.raft_log.committed];
        }
    }

    /// Returns whether the leader knows that a member does not keep up. A new leader first has to
    /// find out what its peers have.
    fn is_behind(&self, raft_id: u64) -> bool {
        self.is_leader()
            && self.now >= self.leads_since + self.config.election_ticks as u64
            && match_index(&self.node, raft_id) < self.commit_samples[0]
    }

    pub(super) fn publish_members(&self) {
        let leads = self.is_leader();
        let info = |member: &Member| {
            let raft_id = member.raft_id;
            let is_voter = self.membership.is_voter(raft_id);
            MemberInfo {
                member: match raft_id == self.config.me.raft_id {
                    true => self.config.me.clone(),
                    false => self.routes.to(raft_id, &self.membership).unwrap_or(member).clone(),
                },
                role: if is_voter { MemberRole::Voter } else { MemberRole::Learner },
                is_leader: self.node.raft.leader_id == raft_id,
                match_index: leads.then(|| match_index(&self.node, raft_id)),
                is_active: leads.then(|| self.is_active(raft_id)),
                is_full: self.is_full(raft_id),
                is_behind: self.is_behind(raft_id),
                snapshot_failure: self.snapshots.failure(raft_id),
            }
        };
        let infos: Vec<_> = self.membership.members.values().map(info).collect();

        let (raft, roles) = (&self.node.raft, &self.membership.conf_state);
        let peers =
            infos.iter().filter(|it| it.role == MemberRole::Voter && it.member.raft_id != raft.id);
        let head = |member| PacketHead { hash_samples: Vec::new(), ..self.head_to(member) };
        self.shared.term_checks.publish(TermView {
            published_ns: wire::clock::steady_ns(),
            term: raft.term,
            leader: raft.leader_id,
            voters: [roles.voters.clone(), roles.voters_outgoing.clone()],
            peers: peers.map(|it| (it.member.clone(), head(&it.member))).collect(),
            transport: self.config.transport.as_ref().map(Arc::downgrade),
        });
        *self.shared.member_infos.lock() = infos;
    }
}

fn match_index(node: &RawNode<LogStore>, raft_id: u64) -> u64 {
    debug_assert!(node.raft.state == StateRole::Leader);
    node.raft.prs().get(raft_id).map_or(0, |progress| progress.matched)
}

fn check_new(membership: &Membership, member: &Member) -> Result<(), ChangeError> {
    let raft_id = member.raft_id;
    let refuse = |why: String| Err(ChangeError::Refused(why));
    if raft_id == 0 {
        return refuse("a raft id is never 0".to_owned());
    }
    if membership.contains(raft_id) || membership.former.contains(&raft_id) {
        return refuse(format!("raft id {raft_id} is or was in use: choose a new one"));
    }
    if membership.members.values().any(|other| other.incarnation == member.incarnation) {
        return refuse(format!(
            "incarnation {} belongs to another member: generate a new one",
            member.incarnation
        ));
    }
    Ok(())
}

fn joint(raft_id: u64, kind: ConfChangeType) -> ConfChangeV2 {
    let mut change = single(raft_id, kind);
    change.set_transition(ConfChangeTransition::Explicit);
    change
}

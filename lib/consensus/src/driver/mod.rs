//! The raft thread: turns proposals into durable, committed entries, and talks to peers.
//!
//! # Group commit
//!
//! Every entry must be synced before it counts. With one fdatasync of 2 ms per command, a group
//! could commit only 500 commands per second. Collecting commands for a fixed time would raise the
//! throughput, but would delay a command that arrives alone.
//!
//! The driver uses no such timer. While it syncs, new proposals queue in its inbox. It then drains
//! the inbox and proposes all of them together, so they share one append and one fdatasync:
//!
//! ```text
//!  time      0 ms             2 ms                   4 ms
//!  arrivals  A    B   C   D        E     F
//!  log       |--- sync A -----|--- sync B, C, D -----|--- sync E, F ---|
//! ```
//!
//! A does not wait for others, and batches grow with the load and with the latency of the disk. A
//! batch is limited to 1,024 commands and to 4 MiB or a quarter of a segment, whichever is less.
//!
//! # Processing a Ready
//!
//! raft-rs does no I/O. It returns the work to be done as a `Ready`, which the driver performs in
//! this order:
//!
//! 1. Send the leader's messages, so that the followers sync in parallel with the leader.
//! 2. Pass the entries that are already committed to the apply thread.
//! 3. Append the new entries, then the hard state (term, vote, commit index), and sync.
//! 4. Send the messages that promise durability, such as votes and acknowledgements.
//! 5. Call `advance_append`, and pass on the entries that are committed as a result.
//!
//! If the apply thread falls behind, committed batches queue in `outbox`, and no new command is
//! proposed until it is empty. This thread never blocks on the apply thread, because its peers need
//! its heartbeats.
//!
//! # Determinism
//!
//! The driver is a step function over its inputs. It sets no timers: time arrives as ticks, which
//! are inputs like any other. It also chooses the election timeouts, because the simulator cannot
//! reproduce the random numbers of raft-rs.
//!
//! # Invariants
//!
//! * Only entries that are durable in the log are passed to the apply thread.
//! * A command is proposed only on the leader, and only if its record is certain to fit into the
//!   log (see `admission`).
//! * A proposer gets `NotLeader` only if its command will never take effect: it was never appended,
//!   or another entry was committed at its index. An entry that was merely overwritten here may
//!   still be committed by other replicas (see `pending`).

mod admission;
mod busy;
mod clocks;
mod config;
mod flow;
mod idle;
mod install;
mod log_scrub;
mod membership;
mod outbox;
mod partition;
mod pending;
mod probes;
mod retention;
mod routes;
mod slow_leader;
mod snapshots;
mod stamps;
mod state_hashes;

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use platform::abort::AbortOnPanic;
use protobuf::Message as _;
use raft::eraftpb::{ConfChangeV2, Entry, EntryType, Message, MessageType};
use raft::{RawNode, Ready, StateRole};
use store::Admission;
use tokio::sync::mpsc::{Sender, WeakSender};
use wire::cluster::group::Member;
use wire::cluster::peer::Lane;

use self::clocks::PeerClocks;
use self::flow::AppendFlow;
use self::install::PendingInstall;
use self::log_scrub::LogScrub;
use self::membership::{LeaderTransfer, PendingConfChange};
use self::outbox::ApplyOutbox;
use self::pending::PendingProposals;
use self::retention::LogRetention;
use self::routes::PeerRoutes;
use self::slow_leader::SyncTimes;
use self::snapshots::SnapshotTransfers;
use self::stamps::StampChecks;
use self::state_hashes::StateHashes;
use crate::apply::{ApplyInput, CommittedBatch};
use crate::entry::level;
use crate::error::ProposeError;
use crate::leadership::reads::ReadIndexQueue;
use crate::log::entry_record_size;
use crate::log::storage::LogStore;
use crate::members::Membership;
use crate::protocol::packet::{Packet, PacketHead, encode};
use crate::shared::{DriverInput, GroupShared, Priority, Proposal, Reply};

pub(crate) use admission::AdmissionControl;
pub(crate) use busy::start_ticks;
pub(crate) use config::DriverConfig;
pub(crate) use stamps::position_in_log;

/// The maximum number of commands in one append. It bounds how long the first one waits.
const BATCH_ENTRIES_MAX: usize = 1024;

/// The maximum number of batches in the apply thread's inbox: enough to keep it busy, few enough
/// for a short replay.
pub(crate) const APPLY_INBOX: usize = 4;

/// The maximum bytes of committed entries in one Ready. A replay holds this much in memory at once.
pub(crate) const READY_BYTES_MAX: u64 = 4 << 20;

/// Ticks after which a read times out if no quorum has confirmed it.
const READ_TIMEOUT_TICKS: u64 = 30;

/// The raft thread's state.
pub(crate) struct Driver<R> {
    node: RawNode<LogStore>,
    /// For tasks that report back.
    inbox: WeakSender<DriverInput<R>>,
    /// `None` once the apply thread was told to stop.
    apply: Option<Sender<ApplyInput<R>>>,
    shared: Arc<GroupShared>,
    admission: AdmissionControl,
    config: DriverConfig,
    membership: Membership,
    routes: PeerRoutes,
    flow: AppendFlow,
    syncs: SyncTimes,
    /// The tick at which this replica last became leader.
    leads_since: u64,
    /// This replica has become leader, and has not yet checked whether its group is new.
    may_be_new: bool,
    /// The last term in which this replica asked another one to lead because no quorum answered.
    partitioned_term: u64,
    /// Proposals from the inbox that are not in raft yet. `ProposalPermit` limits their number.
    waiting: VecDeque<Proposal<R>>,
    pending: PendingProposals<R>,
    reads: ReadIndexQueue,
    pending_change: Option<PendingConfChange>,
    leader_transfer: Option<LeaderTransfer>,
    snapshots: SnapshotTransfers,
    retention: LogRetention,
    log_scrub: LogScrub,
    clocks: PeerClocks,
    installing: Option<PendingInstall>,
    outbox: ApplyOutbox<R>,
    /// Ticks since the start.
    now: u64,
    /// The tick before which this replica is not idle.
    active_until: u64,
    /// The commit index at the last two samples, the older one first.
    commit_samples: [u64; 2],
    /// Term, role and leader as last seen.
    seen: (u64, StateRole, u64),
    /// Ticks until this replica calls an election.
    election_ticks: usize,
    state_hashes: StateHashes,
    stamps: StampChecks,
    /// The tick after which a stop no longer waits for another leader.
    stop_deadline: Option<u64>,
    rolls_seen: u64,
    checkpoint_seen: u64,
}

impl<R: Send + 'static> Driver<R> {
    pub(crate) fn new(
        node: RawNode<LogStore>,
        inbox: WeakSender<DriverInput<R>>,
        apply: Sender<ApplyInput<R>>,
        shared: Arc<GroupShared>,
        admission: AdmissionControl,
        config: DriverConfig,
    ) -> Self {
        let membership = Membership::clone(&shared.membership.lock());
        let seen = (node.raft.term, node.raft.state, node.raft.leader_id);
        let election_ticks = config.election_ticks;
        let log_scrub = LogScrub::new(config.scrub_ticks);
        let commit_samples = [node.raft.raft_log.committed; 2];

        let mut driver = Driver {
            node,
            inbox,
            apply: Some(apply),
            shared,
            admission,
            config,
            membership,
            routes: PeerRoutes::default(),
            flow: AppendFlow::default(),
            syncs: SyncTimes::default(),
            leads_since: 0,
            may_be_new: false,
            partitioned_term: 0,
            waiting: VecDeque::new(),
            pending: PendingProposals::new(),
            reads: ReadIndexQueue::default(),
            pending_change: None,
            leader_transfer: None,
            snapshots: SnapshotTransfers::default(),
            retention: LogRetention::default(),
            log_scrub,
            clocks: PeerClocks::default(),
            installing: None,
            outbox: ApplyOutbox::new(),
            now: 0,
            active_until: idle::IDLE_AFTER_TICKS,
            commit_samples,
            seen,
            election_ticks,
            state_hashes: StateHashes::default(),
            stamps: StampChecks::default(),
            stop_deadline: None,
            rolls_seen: 0,
            checkpoint_seen: 0,
        };

        driver.randomize_election_timeout();
        driver.publish_members();
        driver
    }

    pub(crate) fn shared(&self) -> Arc<GroupShared> {
        Arc::clone(&self.shared)
    }

    /// Runs the first step. A sole voter becomes leader immediately.
    pub(crate) fn begin(&mut self) {
        let _guard = AbortOnPanic;
        let conf_state = &self.membership.conf_state;
        let alone =
            conf_state.voters == [self.node.raft.id] && conf_state.voters_outgoing.is_empty();

        self.update_admission();
        // Without peers the clock is trusted. This must be set before the first tick, because the
        // replica leads then.
        self.clocks.compare(&self.membership, self.now, &self.shared);

        if alone && self.has_space_for_election() && self.may_campaign() {
            // There is no other voter to disturb, so skip the election timeout. Raft does not
            // campaign while a membership change is unapplied. The timeout then triggers a retry.
            if let Err(error) = self.node.campaign() {
                tracing::warn!(group = %self.shared.name, %error, "cannot campaign");
            }
        }

        self.observe_raft_state();
        self.check_stamps();
        self.make_progress();
    }

    /// Processes all waiting inputs. Returns `Break` after a stop, once everything is applied and
    /// durable.
    pub(crate) fn step(&mut self, inputs: &mut Vec<DriverInput<R>>) -> ControlFlow<()> {
        let _guard = AbortOnPanic;
        for input in inputs.drain(..) {
            self.handle_input(input);
        }
        if self.shared.stop_wanted.load(Ordering::Acquire) && self.stop_deadline.is_none() {
            self.note_activity();
            self.begin_stop();
        }
        self.make_progress();
        self.try_close()
    }

    fn handle_input(&mut self, input: DriverInput<R>) {
        // Nothing may change after apply has received its last batch.
        let is_closing = self.apply.is_none();
        match input {
            DriverInput::Propose(proposal) if self.stop_deadline.is_some() => {
                proposal.reply.send(Err(ProposeError::NotLeader { hint: None }));
            }
            DriverInput::Propose(proposal) => self.waiting.push_back(proposal),
            DriverInput::Read(reply) => self.reads.add(reply, self.now + READ_TIMEOUT_TICKS),
            DriverInput::ReadLog(after, reply) => drop(reply.send(self.read_log(after))),
            // Raft must get no message while a Ready is outstanding. The sender will retry.
            DriverInput::Packet(_) if self.installing.is_some() => {}
            DriverInput::Packet(packet) if !is_closing => self.receive(*packet),
            DriverInput::Install(install) => self.install(*install),
            DriverInput::SnapshotTransfer(to, number, event) => {
                self.on_snapshot_event(to, number, event)
            }
            DriverInput::Change(change, reply) => self.change(change, reply),
            DriverInput::Transfer(to, reply) => self.transfer(to, reply),
            DriverInput::SendProbe(probe) => {
                self.note_activity();
                self.send_probe(probe);
            }
            DriverInput::AnswerProbe(member, number) => self.send_empty(&member, 0, number),
            DriverInput::PeerBusy { from, term, for_ms } => self.note_busy_peer(from, term, for_ms),
            DriverInput::Ticks(count, _pending) if !is_closing => self.tick(count),
            DriverInput::Upkeep(skipped, _pending) if !is_closing => self.upkeep(skipped),
            DriverInput::Packet(_)
            | DriverInput::Ticks(..)
            | DriverInput::Upkeep(..)
            | DriverInput::Wake => {}
            DriverInput::Stop => self.shared.stop_wanted.store(true, Ordering::Release),
        }
    }

    fn tick(&mut self, count: u64) {
        let previous = self.now;
        self.now += count;
        self.extend_contacts(previous);
        self.tick_probes();
        if self.installing.is_some() {
            self.note_activity();
            return;
        }

        self.log_scrub.step(self.now, &mut self.node, &self.shared);
        self.state_hashes.make_due();
        self.update_admission();
        for _ in 0..self.raft_ticks_in(count) {
            self.tick_raft();
        }

        self.check_stamps();
        self.reads.expire(self.now);
        self.pending.expire(self.now);
        self.tick_membership();
        self.transfer_if_partitioned();
        self.transfer_if_unfit();
        self.tick_snapshots();
        self.clocks.compare(&self.membership, self.now, &self.shared);
        self.sample_commit_index(previous);
        self.publish_members();
        self.publish_idleness(previous);
    }

    fn tick_raft(&mut self) {
        // An election logs a new term. Without space for it, the failed append would end the
        // process.
        let raft = &self.node.raft;
        let is_candidate_next =
            !self.is_leader() && raft.election_elapsed + 1 >= self.election_ticks;
        if is_candidate_next && !self.may_campaign() {
            // Forget the leader, or this replica would not vote for another one.
            self.node.raft.become_follower(self.node.raft.term, 0);
        } else if !is_candidate_next || self.has_space_for_election() {
            self.node.tick();
        }
        if self.node.raft.state != StateRole::Leader && self.node.raft.election_elapsed == 0 {
            self.randomize_election_timeout();
        }
        self.observe_raft_state();
    }

    /// Does all work that is possible now. Work for which the apply thread has no space stays
    /// queued.
    fn make_progress(&mut self) {
        if self.poll_install() {
            self.refuse_all();
            return;
        }

        self.flush_outbox();
        self.maintain_log();
        self.state_hashes.check(
            self.node.raft.id,
            &self.membership.conf_state.voters,
            &self.shared,
        );

        loop {
            if std::mem::take(&mut self.may_be_new) && self.is_leader() {
                self.propose_first_level();
            }
            if self.stamps.needs_id {
                let level = self.shared.status.lock().level;
                self.propose_leader_id(level);
            }
            // Admission counts the free space of the log, so everything that raft has accepted must
            // be persisted first.
            if self.outbox.is_empty() && !self.waiting.is_empty() && !self.node.has_ready() {
                self.propose_waiting();
            }
            self.begin_reads();
            self.leave_joint();
            if !self.node.has_ready() {
                break;
            }
            self.process_readies();
        }

        self.make_snapshots();
        self.publish();
    }

    fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    fn leader_hint(&self) -> Option<u64> {
        Some(self.node.raft.leader_id).filter(|leader| *leader != 0)
    }

    // Elections.

    /// Chooses a random election timeout.
    fn randomize_election_timeout(&mut self) {
        let base = self.config.election_ticks;
        let drawn = (wire::random::u64() % base as u64) as usize;
        // A replica without space would reject commands and transfer leadership again, so it waits
        // longer to let the others campaign first. The timeout stays random, in case two replicas
        // are full.
        let late = if self.admission.is_used_up() { (base + drawn) / 2 } else { drawn };
        self.election_ticks = base + late;
    }

    /// Must be called whenever raft may have changed its term, role or leader.
    fn observe_raft_state(&mut self) {
        let raft = &self.node.raft;
        let now = (raft.term, raft.state, raft.leader_id);
        if now != self.seen {
            let before = std::mem::replace(&mut self.seen, now);
            if (before.0, before.1) != (now.0, now.1) {
                self.randomize_election_timeout();
            }
            self.on_role_change(before, now);
        }
        // Override the timeout that raft-rs has chosen.
        self.node.raft.set_randomized_election_timeout(self.election_ticks);
    }

    fn on_role_change(&mut self, before: (u64, StateRole, u64), now: (u64, StateRole, u64)) {
        let (term, role, leader) = now;
        let led = before.1 == StateRole::Leader;
        let leads = role == StateRole::Leader;
        self.note_activity();
        self.shared.status.lock().leader = leader;
        self.shared.note_leader(term, leader, if leads { term } else { 0 });

        if before.0 != term || role == StateRole::Follower {
            self.stamps.accepted.clear();
        }
        self.stamps.needs_id &= leads;
        if led && (!leads || before.0 != term) {
            // The entries that the log kept for followers may be recycled now.
            self.checkpoint_seen = 0;
            tracing::info!(group = %self.shared.name, term, leader, "no longer the leader");
            self.pending.orphan_all(self.now);
            self.fail_change();
            self.snapshots.abort_all(&mut self.node);
        }

        if leads && (!led || before.0 != term) {
            self.shared.metrics.elections_won.increment(1);
            self.leads_since = self.now;
            self.flow = AppendFlow::default();
            self.retention.term_base = self.node.store().log().first_index() - 1;
            self.stamps.needs_id = self.shared.history.is_some();
            self.may_be_new = true;
            tracing::info!(group = %self.shared.name, term, "leading");
        } else if !leads {
            self.reads.refuse(self.leader_hint());
        }

        self.publish_members();
        self.note_transferred(leader);
    }

    // Peers.

    fn receive(&mut self, packet: Packet) {
        let Packet { head, mut messages } = packet;
        let from = head.from.raft_id;
        if self.membership.admits(from, head.from.incarnation).is_err() {
            self.shared.metrics.packets_refused.increment(1);
            return;
        }

        self.drop_unaccepted(&head, &mut messages);
        if let Some(stamps) = &head.stamps {
            self.accept_stamps(from, head.run_id, stamps);
        }
        self.routes.note_contact(from, self.now);
        self.clocks.note(from, head.sent_ms, wire::clock::now_ms(), self.now);
        self.routes.note_peer(head.from);
        self.admission.note_peer(from, Admission::from_wire(head.admission));
        self.syncs.peers.insert(from, Duration::from_micros(head.sync_us));
        self.snapshots.note_steps(from, head.snapshot_steps, self.now);
        if let Some(needed_after) = head.needed_after.filter(|_| !self.is_leader()) {
            self.retention.needed_after = needed_after;
        }
        for sample in head.hash_samples {
            if self.membership.contains(sample.raft_id) && sample.raft_id != self.node.raft.id {
                self.state_hashes.note(sample);
            }
        }

        for message in messages {
            self.receive_what_fits(message);
        }
    }

    fn step_raft(&mut self, message: Message) {
        let from = message.from;
        if let Err(error) = self.flow.step_within_limit(&mut self.node, message, self.now) {
            tracing::debug!(
                group = %self.shared.name,
                from,
                %error,
                "Raft rejected a message"
            );
        }
        self.observe_raft_state();
    }

    fn send(&mut self, messages: Vec<Message>) {
        if messages.is_empty() {
            return;
        }
        let Some(transport) = self.config.transport.clone() else { return };

        let mut by_peer = BTreeMap::<(u64, Lane), Vec<Message>>::new();
        for message in messages {
            let lane = match message.get_msg_type() {
                MessageType::MsgSnapshot => {
                    self.stream_snapshot(message);
                    continue;
                }
                MessageType::MsgAppend => {
                    self.flow.note_append(&self.node, &message);
                    Lane::Entries
                }
                _ => Lane::Control,
            };
            by_peer.entry((message.to, lane)).or_default().push(message);
        }

        for ((to, lane), messages) in by_peer {
            let Some(member) = self.routes.to(to, &self.membership) else {
                self.shared.metrics.messages_unroutable.increment(messages.len() as u64);
                continue;
            };
            // Send the stamps with the vote, which saves the winner a round trip.
            let is_vote = |it: &Message| it.get_msg_type() == MessageType::MsgRequestVoteResponse;
            let stamps = messages.iter().any(is_vote).then(|| self.stamps_to_show());
            let mut head = PacketHead { stamps, ..self.head_to(member) };
            if lane == Lane::Entries {
                // Entries may be queued for a long time, so only heartbeats carry the
                // time-dependent fields.
                (head.sent_ms, head.needed_after) = (0, None);
            }
            for packet in encode(&head, &messages) {
                transport.send(&self.shared.name, member, lane, packet);
            }
        }
        self.state_hashes.note_sent();
    }

    fn head_to(&self, member: &Member) -> PacketHead {
        PacketHead {
            group: self.shared.name.clone(),
            cluster_id: self.config.cluster_id,
            from: self.config.me.clone(),
            to_raft_id: member.raft_id,
            to_incarnation: member.incarnation,
            hash_samples: self.state_hashes.to_send(self.node.raft.id),
            sent_ms: wire::clock::now_ms(),
            admission: self.admission.own().to_wire(),
            run_id: self.shared.run_id,
            probe: 0,
            probe_response: 0,
            snapshot_steps: self.shared.snapshot_steps.load(Ordering::Relaxed),
            needed_after: self.is_leader().then_some(self.retention.needed_after),
            stamps: None,
            accepted_run_id: self.stamps.accepted.get(&member.raft_id).copied().unwrap_or(0),
            sync_us: self.syncs.own.as_micros() as u64,
            term_check: None,
        }
    }

    // Reads.

    /// Starts one ReadIndex round for all reads that have arrived.
    fn begin_reads(&mut self) {
        if self.reads.is_empty() {
            return;
        }
        if !self.is_leader() || self.stop_deadline.is_some() {
            self.reads.refuse(self.leader_hint());
            return;
        }

        // Until an entry of this term is applied, raft may silently drop the request, and the rows
        // may lack acknowledged commands.
        let is_caught_up =
            self.shared.leading.load(Ordering::Acquire) && self.node.raft.commit_to_current_term();
        // The planted bug: a new leader skips the quorum check, and reads whatever it has applied.
        let early = !is_caught_up && wire::planted::read_before_term_start();

        if (is_caught_up || early) && self.reads.wants_round() {
            self.shared.metrics.read_rounds.increment(1);
            let context = self.reads.begin();
            if early || wire::planted::lease_read() {
                self.reads.confirm(&context);
                return;
            }
            self.node.read_index(context);
        }
    }

    // Proposals.

    /// Logs the first level if the group has never logged a command. Each replica begins at the
    /// initial level and learns of another one only from the log, so all apply the same rules.
    fn propose_first_level(&mut self) {
        let is_new = level::is_new_group(&self.node.raft.raft_log);
        let entry = level::encode(self.config.first_level).to_vec();
        match is_new.then(|| self.node.propose(Vec::new(), entry)) {
            Some(Err(error)) => {
                // Raft drops commands for the same reason, so none precedes the next attempt.
                tracing::debug!(group = %self.shared.name, %error, "could not log the first level");
                self.may_be_new = true;
            }
            Some(Ok(())) if self.stamps.needs_id => self.propose_leader_id(self.config.first_level),
            _ => {}
        }
    }

    /// Proposes waiting commands as one message, so that they share an append.
    fn propose_waiting(&mut self) {
        if !self.is_leader() {
            let hint = self.leader_hint();
            for proposal in self.waiting.drain(..) {
                proposal.reply.send(Err(ProposeError::NotLeader { hint }));
            }
            return;
        }

        let (entries, replies) = self.admit_waiting();
        if entries.is_empty() {
            return;
        }

        let mut message = Message { from: self.node.raft.id, ..Message::default() };
        message.set_msg_type(MessageType::MsgPropose);
        message.set_entries(entries.into());
        if let Err(error) = self.node.step(message) {
            // Raft dropped all of them, because too much is uncommitted or leadership is being
            // transferred.
            tracing::debug!(group = %self.shared.name, %error, "raft dropped proposals");
            let is_yielding = self.leader_transfer.is_some();
            for reply in replies {
                let refusal =
                    if is_yielding { ProposeError::Yielding } else { ProposeError::Overloaded };
                reply.send(Err(refusal));
            }
            return;
        }

        let term = self.node.raft.term;
        let first = self.node.raft.raft_log.last_index() + 1 - replies.len() as u64;
        self.pending.add(first, term, replies);
    }

    /// Dequeues as many commands as fit into a batch. Rejects those for which there is no disk
    /// space.
    fn admit_waiting(&mut self) -> (Vec<Entry>, Vec<Reply<R>>) {
        let admission = self.admission.own().max(self.quorum_admission());
        // If only this disk lacks the space, another leader will soon accept the command.
        let is_for_another =
            self.leader_transfer.is_some() || self.voter_with_more_space().is_some();

        let count = self.waiting.len().min(BATCH_ENTRIES_MAX);
        let (mut entries, mut replies) = (Vec::with_capacity(count), Vec::with_capacity(count));
        let (mut bytes, mut log_bytes) = (0, 0);
        while entries.len() < BATCH_ENTRIES_MAX {
            let full = |proposal: &Proposal<R>| {
                !entries.is_empty()
                    && bytes + proposal.command.len() > self.admission.batch_bytes_max()
            };
            if self.waiting.front().is_none_or(full) {
                break;
            }
            let proposal = self.waiting.pop_front().expect("looked at above");

            let record_size = entry_record_size(proposal.command.len());
            let (passes, keep) = match proposal.priority {
                Priority::Ordinary => {
                    (admission == Admission::All, self.admission.log_reserve_bytes())
                }
                Priority::Freeing => {
                    (admission != Admission::Nothing, self.admission.election_reserve_bytes())
                }
            };
            if !passes || !self.node.mut_store().log_mut().admit(log_bytes + record_size, keep) {
                self.shared.metrics.proposals_full.increment(1);
                let is_local = passes || self.admission.own() != Admission::All;
                // A sole voter has no successor to wait for. `Full` keeps its server readable.
                let has_peers = self.membership.conf_state.voters.len() > 1;
                let refusal = if is_for_another {
                    ProposeError::Yielding
                } else if is_local
                    && has_peers
                    && self.admission.is_log_faulted(self.node.store().log())
                {
                    ProposeError::LogFaulted
                } else {
                    ProposeError::Full
                };
                proposal.reply.send(Err(refusal));
                continue;
            }

            bytes += proposal.command.len();
            log_bytes += record_size;
            entries.push(Entry { data: proposal.command, ..Entry::default() });
            replies.push(proposal.reply);
        }
        (entries, replies)
    }

    // Ready.

    fn process_readies(&mut self) {
        while self.node.has_ready() {
            let ready = self.node.ready();
            self.process_ready(ready);
        }
        self.admission.note_persisted();
    }

    fn process_ready(&mut self, mut ready: Ready) {
        assert!(
            ready.snapshot().is_empty(),
            "raft hears of a snapshot when it is taken over, and only then"
        );

        if ready.must_sync() {
            self.note_activity();
        }
        self.send(ready.take_messages());
        for state in ready.take_read_states() {
            self.reads.confirm(&state.request_ctx);
        }
        self.commit(ready.take_committed_entries());
        self.persist(&mut ready);
        self.advance(ready);
    }

    /// Finishes a Ready that is durable.
    fn advance(&mut self, mut ready: Ready) {
        self.send(ready.take_persisted_messages());
        let mut light = self.node.advance_append(ready);

        let commit = light.commit_index();
        if let Some(commit) = commit {
            self.node.mut_store().set_commit(commit);
        }

        self.send(light.take_messages());
        self.commit(light.take_committed_entries());
        if commit.is_some() && self.membership.is_alone(self.node.raft.id) {
            // No other replica has the last entries, so their corruption must be detectable. Their
            // replies do not wait for this write.
            self.node.mut_store().confirm_durable();
        }
        self.observe_raft_state();
    }

    fn persist(&mut self, ready: &mut Ready) {
        let entries = ready.take_entries();
        if entries.is_empty() && ready.hs().is_none() {
            return;
        }

        let started = wire::clock::steady_ns();
        let count = entries.len();
        let bytes: u64 = entries.iter().map(|entry| entry.data.len() as u64).sum();
        let store = self.node.mut_store();
        store.persist(entries, ready.hs(), ready.must_sync());

        let rolls = store.log().rolls();
        if rolls != self.rolls_seen {
            self.rolls_seen = rolls;
            self.shared.checkpoint_wanted.store(true, Ordering::Release);
        }

        let took = Duration::from_nanos(wire::clock::steady_ns() - started);
        if count > 0 {
            self.note_sync(took);
        }
        self.shared.metrics.log_sync_seconds.record(took.as_secs_f64());
        self.shared.metrics.log_batch_entries.record(count as f64);
        self.shared.metrics.log_entries.increment(count as u64);
        self.shared.metrics.log_bytes.increment(bytes);
    }

    /// Passes committed entries to apply, with the replies that wait for them.
    fn commit(&mut self, entries: Vec<Entry>) {
        let Some(last) = entries.last().map(|entry| entry.index) else { return };
        let replies = self.pending.settle(&entries, last);

        // Raft learns of a change of membership now. The apply thread stores it later.
        let mut changes = Vec::new();
        for entry in &entries {
            if entry.get_entry_type() == EntryType::EntryConfChangeV2 {
                // Raft has parsed it in the same way before it was logged.
                let change =
                    ConfChangeV2::parse_from_bytes(&entry.data).expect("the leader encoded it");
                self.membership.change(&mut self.node, &change, &entry.context);
                changes.push((entry.index, self.membership.clone()));
            }
            self.track_pending_change(entry);
        }
        if !changes.is_empty() {
            self.adopt_membership();
            self.step_down_if_removed();
        }

        self.node.mut_store().evict_through(last);
        self.outbox.push(CommittedBatch { entries, replies, changes });
        // Publish before the apply thread can announce leadership, so that a caller that waits for
        // it finds the new term in the status.
        self.observe_raft_state();
        self.publish();
        self.flush_outbox();
    }

    /// Sends as many batches as fit into the apply thread's inbox, and throttles raft if many
    /// remain.
    fn flush_outbox(&mut self) {
        self.outbox.flush(self.apply.as_ref(), &self.shared);
        let size_max = if self.outbox.is_long() { 0 } else { READY_BYTES_MAX };
        self.node.raft.set_max_committed_size_per_ready(size_max);
    }

    // Compaction, status and shutdown.

    /// Tells raft what is applied and recycles what is checkpointed.
    fn maintain_log(&mut self) {
        // Load the checkpoint index first, so that it cannot exceed the applied index. The log must
        // never start after the index that raft knows to be applied.
        let checkpoint = self.shared.checkpoint_index.load(Ordering::Acquire);
        let applied = self.shared.applied_index.load(Ordering::Acquire);
        if applied > self.node.raft.raft_log.applied {
            self.node.advance_apply_to(applied);
        }
        self.complete_change();

        if checkpoint != self.checkpoint_seen {
            self.checkpoint_seen = checkpoint;
            let index = self.recyclable(checkpoint);
            self.node.mut_store().compact(index);
        }
        if let Some(index) = self.log_scrub.drop_through.take_if(|index| *index <= checkpoint) {
            self.node.mut_store().compact(index);
        }
        self.node.mut_store().log_mut().maintain();
        self.admission.segment_bytes = self.node.store().log().segment_bytes();
    }

    fn publish(&self) {
        let log = self.node.store().log();
        let mut status = self.shared.status.lock();
        status.term = self.node.raft.term;
        status.vote = self.node.raft.vote;
        status.commit_index = self.node.raft.raft_log.committed;
        status.log_first_index = log.first_index();
        status.log_last_index = log.last_index();
        status.log_last_term = log.term(log.last_index()).unwrap_or(0);
    }

    /// Finishes all inputs, waits for apply's last checkpoint, and closes the log with a record of
    /// its end.
    fn try_close(&mut self) -> ControlFlow<()> {
        let Some(stop_deadline) = self.stop_deadline else { return ControlFlow::Continue(()) };
        let is_handing_over =
            self.leader_transfer.is_some() && self.is_leader() && self.now < stop_deadline;
        if is_handing_over
            || self.installing.is_some()
            || !self.outbox.is_empty()
            || !self.waiting.is_empty()
        {
            return ControlFlow::Continue(());
        }

        if let Some(apply) = &self.apply {
            // At worst its inbox is full. Then it wakes this thread.
            self.shared.backlogged.store(true, Ordering::Release);
            if apply.try_send(ApplyInput::Stop).is_err() {
                return ControlFlow::Continue(());
            }
            self.apply = None;
        }
        if !self.shared.applier_ended.load(Ordering::Acquire) {
            return ControlFlow::Continue(());
        }

        self.maintain_log();
        self.node.mut_store().close();
        tracing::info!(group = %self.shared.name, "stopped");
        ControlFlow::Break(())
    }
}

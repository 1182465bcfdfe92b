//! The raft thread: turns proposals into durable, committed entries, and talks to peers.
//!
//! # Group commit
//!
//! Every entry must be synced before it counts. With one fdatasync of 2 ms per command, a group
//! could commit only 500 commands per second. Collecting commands for a fixed time would raise the
//! throughput, but would delay a command that arrives alone.
//!
//! This thread's main loop, the *driver*, uses no such timer. While it syncs, new proposals queue
//! in its inbox. It then drains the inbox and proposes all of them together, so they share one
//! append and one fdatasync:
//!
//! ```text
//!  time      0 ms             2 ms                   4 ms
//!  arrivals  A    B   C   D        E     F
//!  log       |--- sync A -----|--- sync B, C, D -----|--- sync E, F ---|
//! ```
//!
//! A does not wait for others, and batches grow with the load and with the latency of the disk. A
//! batch is limited to 1,024 commands and to 4 MiB or a quarter of a log segment file, whichever is
//! less.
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
//! proposed until that queue is empty. This thread never blocks on the apply thread, because its
//! peers need its heartbeats.
//!
//! # Components
//!
//! `Driver` only dispatches inputs and orders their effects. Each decision belongs to a component
//! in a submodule, which keeps its own state and borrows the Raft node as a `DriverContext`. Reads
//! do not pass through this thread: it only publishes its term and leader (see `leadership`).
//!
//! # Determinism
//!
//! The driver is a step function over its inputs. It sets no timers: time arrives as ticks, which
//! are inputs like any other. It also chooses the election timeouts (see `election`).
//!
//! # Invariants
//!
//! * Only entries that are durable in the log are passed to the apply thread.
//! * A command is proposed only on the leader, and only if its record is certain to fit into the
//!   log (see `admission`).
//! * A proposer gets `NotLeader` only if its command will never take effect: it was never appended,
//!   or another entry was committed at its index. It is not enough that the entry was overwritten
//!   in this replica's log, because another replica may still hold it and commit it (see
//!   `pending`).

mod admission;
mod busy;
mod clocks;
mod context;
mod election;
mod flow;
mod idle;
mod install;
mod log_scrub;
mod member_status;
mod membership;
mod outbox;
mod outline;
mod packets;
mod partition;
mod pending;
mod probes;
mod proposals;
mod retention;
mod routes;
mod slow_leader;
mod snapshots;
mod state_hashes;
mod transfer;
mod watermarks;

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use platform::abort::AbortOnPanic;
use raft::eraftpb::{Entry, Message, MessageType};
use raft::{RawNode, Ready, StateRole};
use store::Admission;
use tokio::sync::mpsc::{Sender, WeakSender};
use wire::cluster::peer::Lane;

use self::clocks::PeerClocks;
use self::context::DriverContext;
use self::election::{ElectionTimer, RaftRole};
use self::flow::AppendFlow;
use self::idle::{IdleDetector, TickNeed};
use self::install::PendingInstall;
use self::log_scrub::LogScrub;
use self::member_status::MemberStatus;
use self::membership::MembershipChanges;
use self::outbox::ApplyOutbox;
use self::packets::PacketSender;
use self::partition::PartitionDetector;
use self::pending::PendingProposals;
use self::proposals::{ProposalQueue, TermStartEntries};
use self::retention::LogRetention;
use self::slow_leader::SyncTimes;
use self::snapshots::SnapshotTransfers;
use self::state_hashes::StateHashes;
use self::transfer::LeaderTransfers;
use self::watermarks::WatermarkChecks;
use crate::apply::{ApplyInput, CommittedBatch};
use crate::error::ProposeError;
use crate::log::storage::LogStore;
use crate::protocol::packet::Packet;
use crate::shared::{DriverInput, GroupShared, InstallRequest};

pub(crate) use admission::AdmissionControl;
pub(crate) use busy::start_ticks;
pub(crate) use context::DriverConfig;
pub(crate) use watermarks::position_in_log;

/// The maximum number of batches in the apply thread's inbox: enough to keep it busy, few enough
/// for a short replay.
pub(crate) const APPLY_INBOX: usize = 4;

/// The maximum bytes of committed entries in one Ready. A replay holds this much in memory at once.
pub(crate) const READY_BYTES_MAX: u64 = 4 << 20;

pub(crate) struct Driver<R> {
    context: DriverContext,
    /// For tasks that report back.
    inbox: WeakSender<DriverInput<R>>,

    // The path of an entry.
    admission: AdmissionControl,
    term_start: TermStartEntries,
    waiting: ProposalQueue<R>,
    pending: PendingProposals<R>,
    flow: AppendFlow,
    outbox: ApplyOutbox<R>,

    // Leadership and membership.
    election: ElectionTimer,
    transfers: LeaderTransfers,
    partition: PartitionDetector,
    syncs: SyncTimes,
    changes: MembershipChanges,
    member_status: MemberStatus,

    // The log and snapshots.
    retention: LogRetention,
    /// The number of log segments begun so far. Each new one triggers a checkpoint.
    rolls_seen: u64,
    snapshots: SnapshotTransfers,
    installing: Option<PendingInstall>,

    // Periodic checks.
    watermarks: WatermarkChecks,
    state_hashes: StateHashes,
    clocks: PeerClocks,
    log_scrub: LogScrub,
    idle: IdleDetector,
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
        let context = DriverContext::new(node, shared, config);
        let election = ElectionTimer::new(&context, &admission);
        let log_scrub = LogScrub::new(context.config.scrub_ticks);
        let snapshots = SnapshotTransfers::default();
        let member_status = MemberStatus::new(&context);
        member_status.publish(&context, &admission, &snapshots);

        Driver {
            context,
            inbox,
            admission,
            term_start: TermStartEntries::default(),
            waiting: ProposalQueue::new(),
            pending: PendingProposals::new(),
            flow: AppendFlow::default(),
            outbox: ApplyOutbox::new(apply),
            election,
            transfers: LeaderTransfers::default(),
            partition: PartitionDetector::default(),
            syncs: SyncTimes::default(),
            changes: MembershipChanges::default(),
            member_status,
            retention: LogRetention::default(),
            rolls_seen: 0,
            snapshots,
            installing: None,
            watermarks: WatermarkChecks::default(),
            state_hashes: StateHashes::default(),
            clocks: PeerClocks::default(),
            log_scrub,
            idle: IdleDetector::new(),
        }
    }

    pub(crate) fn shared(&self) -> Arc<GroupShared> {
        Arc::clone(&self.context.shared)
    }

    /// Runs the first step. A sole voter becomes leader immediately.
    pub(crate) fn begin(&mut self) {
        let _guard = AbortOnPanic;
        let conf_state = &self.context.membership.conf_state;
        let alone = conf_state.voters == [self.context.node.raft.id]
            && conf_state.voters_outgoing.is_empty();

        self.update_admission();
        // Without peers the clock is trusted. This must be set before the first tick, because the
        // replica leads then.
        self.clocks.compare(&self.context);

        if alone
            && self.admission.has_space_for_election(&mut self.context)
            && watermarks::may_campaign(&self.context)
        {
            // There is no other voter to disturb, so skip the election timeout. Raft does not
            // campaign while a membership change is unapplied. The timeout then triggers a retry.
            if let Err(error) = self.context.node.campaign() {
                tracing::warn!(group = %self.context.shared.name, %error, "cannot campaign");
            }
        }

        self.observe_raft_state();
        self.check_watermarks();
        // Reads wait for the first view, so a sole voter rejects none while it starts.
        self.context.publish_view();
        self.make_progress();
    }

    /// Processes all waiting inputs. Returns `Break` after a stop, once everything is applied and
    /// durable.
    pub(crate) fn step(&mut self, inputs: &mut Vec<DriverInput<R>>) -> ControlFlow<()> {
        let _guard = AbortOnPanic;
        for input in inputs.drain(..) {
            self.handle_input(input);
        }
        if self.context.shared.stop_wanted.load(Ordering::Acquire) && !self.context.is_stopping() {
            self.begin_stop();
        }
        self.make_progress();
        self.try_close()
    }

    fn handle_input(&mut self, input: DriverInput<R>) {
        // Nothing may change after apply has received its last batch.
        let is_closing = self.outbox.is_closed();
        match input {
            DriverInput::Propose(proposal) if self.context.is_stopping() => {
                proposal.reply.send(Err(ProposeError::NotLeader { hint: None }));
            }
            DriverInput::Propose(proposal) => self.waiting.push(proposal),
            DriverInput::ReadLog(after, reply) => {
                let _ = reply.send(retention::read_for_backup(&self.context, after));
            }
            DriverInput::Outline(is_routine, reply) => {
                let is_stable = self.installing.is_none() && !is_closing;
                let outline = is_stable.then(|| outline::outline(&self.context, is_routine).ok());
                let _ = reply.send(outline.flatten());
            }
            // Raft must get no message while a Ready is outstanding. The sender will retry.
            DriverInput::Packet(_) if self.installing.is_some() => {}
            DriverInput::Packet(packet) if !is_closing => self.receive(*packet),
            DriverInput::Install(install) => self.begin_install(*install),
            DriverInput::SnapshotTransfer(to, number, event) => {
                self.snapshots.on_event(&mut self.context, to, number, event);
            }
            DriverInput::Change(change, reply) => {
                self.changes.request(&mut self.context, &self.admission, change, reply);
            }
            DriverInput::Transfer(to, reply) => {
                self.transfers.request(&mut self.context, to, reply)
            }
            DriverInput::SendProbe(probe) => {
                self.idle.record_activity(&self.context);
                self.packets().send_probe(probe);
            }
            DriverInput::AnswerProbe(member, number) => {
                self.packets().send_empty(&member, 0, number)
            }
            DriverInput::PeerBusy { from, term, for_ms } => {
                busy::record_busy_peer(&mut self.context, &self.syncs, from, term, for_ms);
            }
            DriverInput::Ticks(count, _pending) if !is_closing => self.tick(count),
            DriverInput::Upkeep(skipped, _pending) if !is_closing => self.upkeep(skipped),
            DriverInput::Packet(_)
            | DriverInput::Ticks(..)
            | DriverInput::Upkeep(..)
            | DriverInput::Wake => {}
            DriverInput::Stop => self.context.shared.stop_wanted.store(true, Ordering::Release),
        }
    }

    fn tick(&mut self, count: u64) {
        let previous = self.context.now;
        self.context.now += count;
        idle::extend_contacts(&mut self.context, previous);
        for probe in probes::tick(&mut self.context) {
            self.packets().send_probe(probe);
        }
        for peer in probes::announcement_receivers(&self.context) {
            self.packets().send_empty(peer, 0, 0);
        }
        if self.installing.is_some() {
            self.idle.record_activity(&self.context);
            return;
        }

        self.log_scrub.step(&mut self.context);
        self.state_hashes.make_due();
        self.update_admission();
        for _ in 0..idle::raft_ticks_in(&self.context, count) {
            self.election.tick(&mut self.context, &self.admission);
            self.observe_raft_state();
        }

        self.check_watermarks();
        self.pending.expire(self.context.now);
        self.transfers.expire(self.context.now);
        if let Some(message) = self.partition.check(&self.context, &self.syncs) {
            self.send(vec![message]);
        }
        self.transfers.begin_if_unfit(&mut self.context, &self.admission, &self.syncs);
        self.snapshots.tick(&mut self.context);

        self.clocks.compare(&self.context);
        self.member_status.sample_commit_index(&self.context, previous);
        self.publish_members();
        self.idle.publish(&self.context, previous, self.tick_need());
    }

    /// Runs the periodic checks of a dormant replica, which has missed `skipped` ticks (see
    /// `idle`).
    fn upkeep(&mut self, skipped: u64) {
        self.log_scrub.advance(skipped);
        self.log_scrub.step(&mut self.context);
        self.update_admission();
        self.check_watermarks();
        self.clocks.compare(&self.context);
        self.publish_members();
        self.idle.publish(&self.context, self.context.now, self.tick_need());
    }

    fn tick_need(&self) -> TickNeed {
        let is_full = self.admission.own() != Admission::All;
        if is_full || self.transfers.is_in_progress() || self.context.is_stopping() {
            TickNeed::Single
        } else if self.log_scrub.is_busy() {
            TickNeed::Batched
        } else {
            TickNeed::None
        }
    }

    fn update_admission(&mut self) {
        self.admission.update(&self.context);
        if self.admission.own() != Admission::All {
            // Release the entries that the log kept for peers.
            self.retention.reconsider();
        }
    }

    /// Does all work that is possible now. Work for which the apply thread has no space stays
    /// queued.
    fn make_progress(&mut self) {
        self.poll_install();
        if self.installing.is_some() {
            self.waiting.reject_all(self.context.leader_hint());
            return;
        }

        self.flush_outbox();
        self.maintain_log();
        self.state_hashes.check(&self.context);

        loop {
            self.term_start.propose(&mut self.context, &self.admission);
            // Admission counts the free space of the log, so everything that raft has accepted must
            // be persisted first.
            if self.outbox.is_empty() && !self.waiting.is_empty() && !self.context.node.has_ready()
            {
                let is_transferring = self.transfers.is_in_progress();
                self.waiting.propose_batch(
                    &mut self.context,
                    &self.admission,
                    is_transferring,
                    &mut self.pending,
                );
            }
            membership::leave_joint(&mut self.context, &self.admission);
            if !self.context.node.has_ready() {
                break;
            }
            self.process_readies();
        }

        self.snapshots.prepare_requested(&mut self.context, &self.inbox);
        self.context.publish_status();
    }

    // Leadership and membership.

    /// Must be called whenever raft may have changed its term, role or leader, and before any
    /// message that follows from that is sent. Reads rely on this (see `leadership::rounds`).
    fn observe_raft_state(&mut self) {
        if let Some((before, now)) = self.election.observe(&mut self.context, &self.admission) {
            self.on_role_change(before, now);
        }
    }

    fn on_role_change(&mut self, before: RaftRole, now: RaftRole) {
        let RaftRole { term, state, leader } = now;
        let led = before.state == StateRole::Leader;
        let leads = state == StateRole::Leader;
        self.idle.record_activity(&self.context);
        self.context.shared.status.lock().leader = leader;
        self.context.shared.record_leader(term, leader, if leads { term } else { 0 });

        if before.term != term || state == StateRole::Follower {
            self.watermarks.forget_accepted();
        }
        if !leads {
            self.term_start.end_term();
        }
        if led && (!leads || before.term != term) {
            // The entries that the log kept for followers may be recycled now.
            self.retention.reconsider();
            tracing::info!(group = %self.context.shared.name, term, leader, "no longer the leader");
            self.pending.orphan_all(self.context.now);
            self.changes.abandon();
            self.snapshots.abort_all(&mut self.context.node);
        }

        if leads && (!led || before.term != term) {
            self.context.shared.metrics.elections_won.increment(1);
            self.context.leads_since = self.context.now;
            self.flow = AppendFlow::default();
            self.retention.begin_term(&self.context);
            self.term_start.begin_term(&self.context);
            tracing::info!(group = %self.context.shared.name, term, "leading");
        }

        self.publish_members();
        self.transfers.record_leader(&self.context, leader);
    }

    /// Steps down if the node has learned of an entry that this leader lacks.
    fn check_watermarks(&mut self) {
        if self.watermarks.must_step_down(&self.context) {
            // Pass on the evidence, or the followers could elect a leader that lacks the entry too.
            let (me, members) = (self.context.node.raft.id, &self.context.membership.members);
            for peer in members.keys().filter(|id| **id != me) {
                self.context.peer(*peer).inspect(|peer| self.packets().send_watermarks(peer));
            }
            self.context.node.raft.become_follower(self.context.node.raft.term, 0);
            self.observe_raft_state();
        }
        watermarks::publish_lacking(&self.context);
    }

    fn publish_members(&self) {
        self.context.publish_view();
        self.member_status.publish(&self.context, &self.admission, &self.snapshots);
    }

    // Peers.

    fn receive(&mut self, packet: Packet) {
        let Packet { head, mut messages } = packet;
        let from = head.from.raft_id;
        if self.context.membership.admits(from, head.from.directory_id).is_err() {
            self.context.shared.metrics.packets_refused.increment(1);
            return;
        }

        if watermarks::drop_unaccepted(&self.context, &head, &mut messages) {
            self.packets().send_watermarks(&head.from);
        }
        if let Some(shown) = &head.watermarks
            && self.context.leader_hint() == Some(from)
        {
            watermarks::keep_evidence_of_leader(&self.context, shown);
        }
        if let Some(shown) = &head.watermarks
            && self.watermarks.is_awaiting(&self.context, from, head.run_id)
        {
            // Queued messages rely on what the peer's previous process acknowledged.
            self.process_readies();
            self.watermarks.accept(&mut self.context, from, head.run_id, shown);
        }

        self.context.routes.record_contact(from, self.context.now);
        self.clocks.record(from, head.sent_ms, wire::clock::now_ms(), self.context.now);
        self.context.routes.record_peer(head.from);
        self.admission.record_peer(from, Admission::from_wire(head.admission));
        self.syncs.peers.insert(from, Duration::from_micros(head.sync_us));
        self.snapshots.record_steps(from, head.snapshot_steps, self.context.now);
        if let Some(needed_after) = head.needed_after.filter(|_| !self.context.is_leader()) {
            self.retention.record_needed_after(needed_after);
        }
        for sample in head.hash_samples {
            if self.context.membership.contains(sample.raft_id)
                && sample.raft_id != self.context.node.raft.id
            {
                self.state_hashes.record(sample);
            }
        }

        for message in messages {
            self.receive_what_fits(message);
        }
    }

    /// Gives raft a peer's message, or as much of it as the log has space for.
    fn receive_what_fits(&mut self, mut message: Message) {
        if !self.admission.has_space_for_election(&mut self.context) {
            if let Some(heartbeat) = admission::without_log_record(&self.context, message) {
                self.step_raft(heartbeat);
            }
            return;
        }

        let is_append = message.get_msg_type() == MessageType::MsgAppend;
        if is_append {
            message = admission::skip_committed(&self.context, message);
        }
        while is_append && !message.entries.is_empty() {
            let count = self.admission.count_that_fit(&mut self.context.node, &message);
            if count == message.entries.len() {
                break;
            }
            if count == 0 && !self.admission.has_unpersisted() {
                message.mut_entries().clear();
                break;
            }

            // The rest may fit once the first part is persisted, for example in the next segment.
            if count > 0 {
                let (first, rest) = admission::split(message, count);
                self.step_raft(first);
                message = rest;
            }
            self.process_readies();
        }
        self.step_raft(message);
    }

    fn step_raft(&mut self, message: Message) {
        let from = message.from;
        if let Err(error) =
            self.flow.step_within_limit(&mut self.context.node, message, self.context.now)
        {
            tracing::debug!(
                group = %self.context.shared.name,
                from,
                %error,
                "Raft rejected a message"
            );
        }
        self.observe_raft_state();
    }

    fn send(&mut self, messages: Vec<Message>) {
        if messages.is_empty() || self.context.config.transport.is_none() {
            return;
        }

        let mut by_peer = BTreeMap::<(u64, Lane), Vec<Message>>::new();
        for message in messages {
            let lane = match message.get_msg_type() {
                MessageType::MsgSnapshot => {
                    let peer = self.context.peer(message.to);
                    let receiver = peer.map(|peer| (peer.clone(), self.packets().head_to(peer)));
                    self.snapshots.stream(&mut self.context, &self.inbox, message, receiver);
                    continue;
                }
                MessageType::MsgAppend => {
                    self.flow.record_append(&self.context.node, &message);
                    Lane::Entries
                }
                _ => Lane::Control,
            };
            by_peer.entry((message.to, lane)).or_default().push(message);
        }

        for ((to, lane), messages) in by_peer {
            self.packets().send_messages(to, lane, &messages);
        }
        self.state_hashes.record_sent();
    }

    fn packets(&self) -> PacketSender<'_> {
        let Self { context, admission, retention, watermarks, state_hashes, syncs, .. } = self;
        PacketSender { context, admission, retention, watermarks, state_hashes, syncs }
    }

    // Ready.

    fn process_readies(&mut self) {
        while self.context.node.has_ready() {
            let ready = self.context.node.ready();
            self.process_ready(ready);
        }
        self.admission.record_persisted();
    }

    fn process_ready(&mut self, mut ready: Ready) {
        assert!(
            ready.snapshot().is_empty(),
            "raft hears of a snapshot when it is taken over, and only then"
        );

        if ready.must_sync() {
            self.idle.record_activity(&self.context);
        }
        self.send(ready.take_messages());
        self.commit(ready.take_committed_entries());
        self.persist(&mut ready);
        self.advance(ready);
    }

    /// Finishes a Ready that is durable.
    fn advance(&mut self, mut ready: Ready) {
        self.send(ready.take_persisted_messages());
        let mut light = self.context.node.advance_append(ready);

        let commit = light.commit_index();
        if let Some(commit) = commit {
            self.context.node.mut_store().set_commit(commit);
        }

        self.send(light.take_messages());
        self.commit(light.take_committed_entries());
        if commit.is_some() && self.context.membership.is_alone(self.context.node.raft.id) {
            // No other replica has the last entries, so their corruption must be detectable. Their
            // replies do not wait for this write.
            self.context.node.mut_store().confirm_durable();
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
        let store = self.context.node.mut_store();
        store.persist(entries, ready.hs(), ready.must_sync());

        let rolls = store.log().rolls();
        if rolls != self.rolls_seen {
            self.rolls_seen = rolls;
            self.context.shared.checkpoint_wanted.store(true, Ordering::Release);
        }

        let took = Duration::from_nanos(wire::clock::steady_ns() - started);
        if count > 0 {
            self.syncs.record(&self.context, &self.admission, took);
            // A peer's watermark may refer to these entries as soon as it learns that they are
            // committed, and `group::serve` compares watermarks with the published end of the log.
            self.context.publish_status();
        }

        let metrics = &self.context.shared.metrics;
        metrics.log_sync_seconds.record(took.as_secs_f64());
        metrics.log_batch_entries.record(count as f64);
        metrics.log_entries.increment(count as u64);
        metrics.log_bytes.increment(bytes);
    }

    /// Passes committed entries to apply, with the replies that wait for them.
    fn commit(&mut self, entries: Vec<Entry>) {
        let Some(last) = entries.last().map(|entry| entry.index) else { return };
        let replies = self.pending.settle(&entries, last);

        let changes = self.changes.apply_committed(&mut self.context, &entries);
        if !changes.is_empty() {
            self.context.adopt_membership();
            self.publish_members();
            let messages = membership::step_down_if_removed(&mut self.context);
            self.send(messages);
        }

        self.context.node.mut_store().evict_through(last);
        self.outbox.push(CommittedBatch { entries, replies, changes });
        // Publish before the apply thread can announce leadership, so that a caller that waits for
        // it finds the new term in the status.
        self.observe_raft_state();
        self.context.publish_status();
        self.flush_outbox();
    }

    /// Sends as many batches as fit into the apply thread's inbox, and throttles raft if many
    /// remain.
    fn flush_outbox(&mut self) {
        self.outbox.flush(&self.context.shared);
        let size_max = if self.outbox.is_long() { 0 } else { READY_BYTES_MAX };
        self.context.node.raft.set_max_committed_size_per_ready(size_max);
    }

    // Installing a snapshot. `install` explains the steps.

    fn begin_install(&mut self, request: InstallRequest) {
        let InstallRequest { message, received, reply } = request;
        if self.installing.is_some() || self.context.is_stopping() {
            install::reject(reply, "this replica is stopping, or is receiving another snapshot");
            return;
        }

        // Process all pending work first, so that the next Ready contains only the snapshot.
        self.process_readies();
        self.context.routes.record_contact(message.from, self.context.now);
        if let Err(error) = self.context.node.step(message) {
            tracing::debug!(group = %self.context.shared.name, %error, "Raft rejected a snapshot");
        }
        self.observe_raft_state();

        self.installing = PendingInstall::begin(&mut self.context, received, reply);
        if let Some(installing) = &self.installing {
            self.outbox.clear();
            self.pending.drop_orphans_through(installing.index);
        }
    }

    /// Finishes the installation in progress once the apply thread has replaced the state file.
    fn poll_install(&mut self) {
        let is_applied = |it: &mut PendingInstall| it.poll(&self.outbox, &self.context.shared);
        let Some(installing) = self.installing.take_if(is_applied) else { return };

        let (ready, installed) = installing.reset_log(&mut self.context);
        self.context.adopt_membership();
        self.publish_members();
        self.state_hashes.clear();
        self.advance(ready);
        installed.acknowledge(&self.context.shared);
    }

    // Compaction and shutdown.

    /// Tells raft what is applied and recycles what is checkpointed.
    fn maintain_log(&mut self) {
        // Load the checkpoint index first, so that it cannot exceed the applied index. The log must
        // never start after the index that raft knows to be applied.
        let checkpoint = self.context.shared.checkpoint_index.load(Ordering::Acquire);
        let applied = self.context.shared.applied_index.load(Ordering::Acquire);
        if applied > self.context.node.raft.raft_log.applied {
            self.context.node.advance_apply_to(applied);
        }
        self.changes.complete(&self.context);

        self.retention.compact(&mut self.context, &self.admission, &self.snapshots, checkpoint);
        if let Some(index) = self.log_scrub.drop_through.take_if(|index| *index <= checkpoint) {
            self.context.node.mut_store().compact(index);
        }
        self.context.node.mut_store().log_mut().maintain();
        self.admission.segment_bytes = self.context.log().segment_bytes();
    }

    /// Starts a graceful stop. A leader first transfers leadership, if another voter is active.
    fn begin_stop(&mut self) {
        self.idle.record_activity(&self.context);
        self.context.stop_deadline = Some(transfer::deadline(&self.context));
        self.context.publish_view();
        self.transfers.begin_before_stop(&mut self.context);
    }

    /// Finishes all inputs, waits for apply's last checkpoint, and closes the log with a record of
    /// its end.
    fn try_close(&mut self) -> ControlFlow<()> {
        let Some(stop_deadline) = self.context.stop_deadline else {
            return ControlFlow::Continue(());
        };
        let is_handing_over = self.transfers.is_in_progress()
            && self.context.is_leader()
            && self.context.now < stop_deadline;
        if is_handing_over
            || self.installing.is_some()
            || !self.outbox.is_empty()
            || !self.waiting.is_empty()
        {
            return ControlFlow::Continue(());
        }

        let shared = &self.context.shared;
        if !self.outbox.try_close(shared) || !shared.applier_ended.load(Ordering::Acquire) {
            return ControlFlow::Continue(());
        }

        self.maintain_log();
        self.context.node.mut_store().close();
        tracing::info!(group = %self.context.shared.name, "stopped");
        ControlFlow::Break(())
    }
}

//! Installs a received snapshot, which is complete and durable in a file beside the state file.
//!
//! Installing must replace the state file and reset the log, and the two cannot change atomically.
//! After a crash in between, the state would be ahead of the log, which normally means that the log
//! has lost entries. So the new state file carries an `installed` flag that marks this case:
//!
//! 1. Raft steps the `MsgSnapshot`. If it finds the snapshot stale, the file is dropped. Otherwise
//!    it returns a Ready with the snapshot.
//! 2. The apply thread renames the file, with its flag set, over the state file and opens it.
//! 3. The log is reset to the snapshot's index and synced. The term and the vote are kept.
//! 4. Raft's response is sent to the leader.
//! 5. The apply thread clears the flag.
//!
//! If a replica starts and finds the flag, it completes steps 3 and 5 (see `group::open`).
//!
//! From the Ready until step 4, raft gets no other input: packets are dropped and ticks do not
//! count. That lasts until the apply thread has worked through its inbox. Committed entries that
//! were not passed to it yet are discarded, because the snapshot covers them. Their proposers get
//! `Unknown`.
//!
//! See `snapshots` for the sender, and `group::incoming` for how the file is received.

use std::sync::atomic::Ordering;

use raft::Ready;
use store::ReceivedSnapshot;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::oneshot;
use wire::status::{Failure, Status};

use super::Driver;
use crate::apply::ApplyInput;
use crate::members::{Membership, conf_state_of};
use crate::shared::InstallRequest;

/// A snapshot that raft has accepted.
pub(super) struct PendingInstall {
    ready: Ready,
    index: u64,
    term: u64,
    membership: Membership,
    /// `None` once apply has it.
    received: Option<Box<ReceivedSnapshot>>,
    reply: oneshot::Sender<Result<(), Failure>>,
}

impl<R: Send + 'static> Driver<R> {
    pub(super) fn install(&mut self, install: InstallRequest) {
        let InstallRequest { message, received, reply } = install;
        let refuse = |why: &str| Failure::new(Status::Retry, format!("rejected a snapshot: {why}"));
        if self.installing.is_some() || self.stop_deadline.is_some() {
            let _ = reply
                .send(Err(refuse("this replica is stopping, or is receiving another snapshot")));
            return;
        }

        // Process all pending work first, so that the next Ready contains only the snapshot.
        self.process_readies();
        let progress = received.progress();
        let (index, term) = (progress.applied_index, progress.applied_term);
        let membership =
            Membership::new(conf_state_of(&progress.roles), &progress.members, &progress.former);

        self.routes.note_contact(message.from, self.now);
        if let Err(error) = self.node.step(message) {
            tracing::debug!(group = %self.shared.name, %error, "Raft rejected a snapshot");
        }
        self.observe_raft_state();
        if self.node.snap().is_none_or(|snapshot| snapshot.get_metadata().index != index) {
            tracing::info!(group = %self.shared.name, index, "a snapshot is obsolete");
            let _ = reply.send(Err(refuse("it is stale")));
            return;
        }

        let ready = self.node.ready();
        self.outbox.clear();
        self.pending.drop_orphans_through(index);
        let received = Some(Box::new(received));
        self.installing = Some(PendingInstall { ready, index, term, membership, received, reply });
    }

    /// Advances the installation of a snapshot. Returns whether it is still in progress.
    pub(super) fn poll_install(&mut self) -> bool {
        let Some(installing) = &mut self.installing else { return false };
        if let Some(received) = installing.received.take() {
            // Request the wake-up before trying, so that it is not lost if the inbox drains in
            // between.
            self.shared.backlogged.store(true, Ordering::Release);
            let apply = self.apply.as_ref().expect("a snapshot is refused once the end has begun");
            match apply.try_send(ApplyInput::Install(received)) {
                Ok(()) => {}
                Err(TrySendError::Full(ApplyInput::Install(received))) => {
                    installing.received = Some(received)
                }
                Err(_) => platform::abort::abort_and_unwind("the apply thread has aborted"),
            }
            return true;
        }

        if self.shared.installed_index.load(Ordering::Acquire) != installing.index {
            return true;
        }
        self.finish_install();
        false
    }

    fn finish_install(&mut self) {
        let Some(installing) = self.installing.take() else { return };
        let PendingInstall { mut ready, index, term, membership, reply, .. } = installing;
        assert!(ready.take_entries().is_empty(), "entries after a snapshot come after its Ready");

        let hard_state = ready.hs().cloned().expect("a snapshot raises the commit index");
        self.node.mut_store().restart_at(index, term, &hard_state);
        wire::failpoint::hit("consensus_snapshot_log_reset");
        self.shared.log_reset.store(true, Ordering::Release);

        self.membership = membership;
        self.adopt_membership();
        self.state_hashes.clear();
        self.advance(ready);

        self.shared.metrics.snapshots_installed.increment(1);
        tracing::info!(group = %self.shared.name, index, term, "a snapshot is installed");
        let _ = reply.send(Ok(()));
    }

    /// Rejects all waiting commands and reads, because this replica is installing a snapshot.
    pub(super) fn refuse_all(&mut self) {
        let hint = self.leader_hint();
        for proposal in self.waiting.drain(..) {
            proposal.reply.send(Err(crate::error::ProposeError::NotLeader { hint }));
        }
        self.reads.refuse(hint);
    }
}

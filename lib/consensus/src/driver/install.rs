//! The driver's part in taking over a received snapshot, which lies beside the state, complete and
//! durable.
//!
//! ```text
//!  raft steps its message --> a Ready with the snapshot --> apply renames the file and opens it
//!      --> the log is reset, term and vote stay --> durable --> raft's responses leave
//!      --> the installed flag is removed
//! ```
//!
//! Raft decides whether the snapshot is useful. If not, it is dropped with its file. From its Ready
//! to the end, raft gets no other input: messages are lost and ticks do not count. This lasts as
//! long as apply needs for its inbox.
//!
//! Invariants:
//! * The state file is renamed, with its installed flag, before the log is reset. The installed flag is removed after
//!   that. So after a crash at any step, a start finds a state and what the log has to become (see
//!   `group::open`).
//! * Committed entries that were not applied are dropped, because the snapshot holds them. Their
//!   proposers get `Unknown`.
//!
//! Not here: receiving (see `group::incoming`), the file (see `store::SnapshotSource`).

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

        // Everything that raft has ready goes first, so that its next Ready is about the snapshot
        // alone.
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

    /// Continues with the snapshot that is being taken over. Returns whether it is still under way.
    pub(super) fn poll_install(&mut self) -> bool {
        let Some(installing) = &mut self.installing else { return false };
        if let Some(received) = installing.received.take() {
            // Ask to be woken, then try. Otherwise space that appears in between would wake nothing.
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

    /// Refuses all commands and reads, because this replica is taking over a snapshot.
    pub(super) fn refuse_all(&mut self) {
        let hint = self.leader_hint();
        for proposal in self.waiting.drain(..) {
            proposal.reply.send(Err(crate::error::ProposeError::NotLeader { hint }));
        }
        self.reads.refuse(hint);
    }
}

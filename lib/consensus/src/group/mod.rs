//! `Group`, the handle to one replica: proposals, linearizable reads, status and peer packets.
//!
//! The handle's methods run on the caller's task. They limit the size and number of proposals,
//! validate incoming packets, and pass both to the raft thread (see `driver`).
//!
//! `prepare`, `rebuild` and `open` implement startup. `incoming` receives Raft snapshots, and
//! `scrubber` checks the replica's redb file for corruption. `serve` handles the calls with which
//! nodes update their backups and check that the metadata was not rolled back.

pub(crate) mod incoming;
pub(crate) mod logger;
pub(crate) mod open;
mod prepare;
mod rebuild;
mod scrubber;
mod serve;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use platform::database::scan::{ScanShare, ScanSpeed};
use platform::watch;
use store::{ReadView, SnapshotSource, StoreError, check_tables};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use uuid::Uuid;
use wire::cluster::group::{GroupInfo, Member, MemberRole, MembershipChange, RecoveryInfo};
use wire::cluster::peer::{PeerEndpoint, SnapshotStream};
use wire::cluster::upgrade::FeatureLevel;
use wire::status::{Failure, Status};

use crate::backup;
use crate::config::GroupConfig;
use crate::error::{ChangeError, OpenError, ProposeError, ReadError};
use crate::group::incoming::{IncomingConfig, IncomingSnapshot};
use crate::machine::StateMachine;
use crate::protocol::fencing::SenderStatus;
use crate::protocol::packet::{OutOfBand, PacketHead, decode};
use crate::shared::{
    ChangeReply, DriverInput, GroupPhase, GroupShared, InstallRequest, Priority, Proposal,
    ProposalPermit, Reply,
};
use crate::status::{GroupStatus, Leadership};

/// The reason for dropping a packet while its sender is being verified (see `protocol::fencing`).
const UNVERIFIED_SENDER: &str =
    "its sender has a new incarnation, and its address is still being verified";

/// The reason for rejecting a packet from a second process with the same raft id.
const DUPLICATE_SENDER: &str = "another process runs under its sender's raft id, at the address \
                                where that replica is known: stop one of the two, and wipe the \
                                directory of the one that was copied";

/// A handle to a replicated group. Clones share it. The group stops when the last one is dropped.
pub struct Group<M: StateMachine> {
    handle: Arc<GroupInner<M::Reply>>,
}

struct GroupInner<R> {
    shared: Arc<GroupShared>,
    inbox: mpsc::Sender<DriverInput<R>>,
    proposals_max: usize,
    command_bytes_max: usize,
    raft_id: u64,
    directory_id: Uuid,
    cluster_id: Uuid,
    incoming: IncomingConfig,
}

impl<R> GroupInner<R> {
    /// Checks the sender and receiver in a packet header, before its messages are parsed.
    fn admit(&self, head: &PacketHead) -> Result<(), &'static str> {
        if head.group != self.shared.name {
            return Err("it is for another group");
        }
        if head.cluster_id != self.cluster_id {
            return Err("it is from another cluster");
        }
        if head.to_raft_id != self.raft_id || head.to_directory_id != self.directory_id {
            return Err("it is for another replica, or another incarnation of this one");
        }
        if head.from.raft_id == self.raft_id {
            return Err(
                "its sender claims to be this replica: two processes run under one raft id",
            );
        }
        let membership = Arc::clone(&self.shared.membership.lock());
        membership.admits(head.from.raft_id, head.from.directory_id)?;

        if head.probe != 0 {
            // Respond even if its process is not verified yet. Otherwise two processes that probe
            // one another would wait forever.
            let _ = self
                .inbox
                .try_send(DriverInput::AnswerProbe(Box::new(head.from.clone()), head.probe));
        }

        let recorded = membership.members.get(&head.from.raft_id).map(|member| &member.address);
        let sender = self.shared.fencing.lock().check_sender(
            &head.from,
            head.run_id,
            head.probe_response,
            recorded,
        );
        match sender {
            SenderStatus::Current => Ok(()),
            SenderStatus::Unverified(probe) => {
                if let Some(probe) = probe {
                    let _ = self.inbox.try_send(DriverInput::SendProbe(probe));
                }
                Err(UNVERIFIED_SENDER)
            }
            SenderStatus::Duplicate(known) => {
                if let Some(known) = known {
                    tracing::error!(
                        group = %self.shared.name,
                        raft_id = head.from.raft_id,
                        node = %head.from.node,
                        refused = %head.from.address,
                        answers = %known,
                        "two processes run under one raft id, one of them from a copied \
                         directory: stop the one that is rejected and wipe its directory"
                    );
                }
                Err(DUPLICATE_SENDER)
            }
        }
    }

    fn receive_out_of_band(&self, from: &Member, message: OutOfBand) {
        let check = &self.shared.leader_check;
        match message {
            OutOfBand::Question { term, round } => check.answer(from, term, round),
            OutOfBand::Answer { round } => check.record_answer(from.raft_id, round),
            OutOfBand::Busy { term, for_ms } => {
                let from = from.raft_id;
                let _ = self.inbox.try_send(DriverInput::PeerBusy { from, term, for_ms });
            }
        }
    }
}

impl<M: StateMachine> Clone for Group<M> {
    fn clone(&self) -> Self {
        Group { handle: Arc::clone(&self.handle) }
    }
}

impl<R> Drop for GroupInner<R> {
    fn drop(&mut self) {
        // The threads stop on their own. If the inbox is full, they see the flag soon.
        self.shared.stop_wanted.store(true, Ordering::Release);
        let _ = self.inbox.try_send(DriverInput::Stop);
    }
}

impl<M: StateMachine> Group<M> {
    /// Opens or creates the replica, runs crash recovery and starts its threads. The Raft log is
    /// still being replayed in the background when this returns (see [`Group::wait_leader`]).
    /// Blocking: do not call it from an async task.
    ///
    /// # Errors
    /// If the settings are invalid, or the directory is locked, damaged or incompatible. The error
    /// says what the operator can do.
    pub fn open(config: GroupConfig, mut machine: M) -> Result<Group<M>, OpenError> {
        config.check()?;
        check_tables(M::TABLES);
        let prepared = prepare::prepare(&config, &mut machine)?;
        open::start(config, machine, prepared)
    }

    /// Proposes a command and waits until it is committed and this replica has applied it. Dropping
    /// the future does not cancel the command.
    ///
    /// # Errors
    /// After [`ProposeError::Unknown`], the command may or may not take effect. After any other
    /// error it has no effect.
    ///
    /// # Panics
    /// If the command is empty, because an empty entry is Raft's no-op at the start of a term.
    pub async fn propose(&self, command: Bytes) -> Result<M::Reply, ProposeError> {
        self.propose_with(command, Priority::Ordinary).await
    }

    /// Like [`Group::propose`], for a command that frees space, such as a deletion. It is accepted
    /// even if the disk is too full for other commands, until half of the reserve
    /// (`GroupConfig::reserve_bytes`) is used or the log is full.
    ///
    /// # Errors
    /// As [`Group::propose`].
    ///
    /// # Panics
    /// As [`Group::propose`].
    pub async fn propose_freeing(&self, command: Bytes) -> Result<M::Reply, ProposeError> {
        self.propose_with(command, Priority::Freeing).await
    }

    /// Like [`Group::propose`], with an explicit `priority`. If the disk is nearly full, an
    /// `Ordinary` command is rejected, but a `Freeing` one, such as a deletion, may use reserved
    /// space.
    ///
    /// # Errors
    /// As [`Group::propose`].
    ///
    /// # Panics
    /// As [`Group::propose`].
    pub async fn propose_with(
        &self,
        command: Bytes,
        priority: Priority,
    ) -> Result<M::Reply, ProposeError> {
        assert!(!command.is_empty(), "a command has bytes");
        let handle = &self.handle;
        let (size, size_max) = (command.len(), handle.command_bytes_max);
        if size > size_max {
            return Err(ProposeError::TooLarge { size, size_max });
        }

        if !handle.shared.conflicts().is_empty() {
            return Err(ProposeError::Conflict);
        }
        let Some(permit) = ProposalPermit::take(&handle.shared, handle.proposals_max) else {
            handle.shared.metrics.proposals_overloaded.increment(1);
            return Err(ProposeError::Overloaded);
        };

        let (reply, outcome) = Reply::new(permit);
        match handle.inbox.try_send(DriverInput::Propose(Proposal { command, priority, reply })) {
            Ok(()) => outcome.await.unwrap_or(Err(ProposeError::Unknown)),
            Err(TrySendError::Full(_)) => Err(ProposeError::Overloaded),
            Err(TrySendError::Closed(_)) => Err(ProposeError::Unknown),
        }
    }

    /// Proposes a log entry that raises the group's feature level, which selects the formats and
    /// the rules by which commands are applied. Does nothing if the level is already at least
    /// `level`. A replica whose binary is too old for the level stops when it reaches that entry.
    ///
    /// # Errors
    /// As [`Group::propose`], and [`ProposeError::UnknownLevel`].
    pub async fn raise_level(&self, level: FeatureLevel) -> Result<(), ProposeError> {
        if !level.is_supported() {
            return Err(ProposeError::UnknownLevel(level));
        }
        if self.status().level >= level {
            return Ok(());
        }

        // The state machine does not see the entry, so there is no reply.
        let outcome =
            self.propose_with(crate::entry::level::encode(level), Priority::Freeing).await;
        if self.status().level < level {
            return Err(outcome.err().unwrap_or(ProposeError::Unknown));
        }
        tracing::info!(group = %self.handle.shared.name, %level, "an upgrade was finalized");
        Ok(())
    }

    /// Returns a linearizable view, which reflects every command acknowledged before the call. With
    /// peers, a quorum first confirms that this replica still leads. The confirmation does not wait
    /// for log syncs, and concurrent reads can share one. Dropping the future is safe.
    ///
    /// # Errors
    /// If this replica does not lead or has stopped, if no quorum responds within 30 ticks (3 s by
    /// default), or if the metadata is known to have lost committed entries, for example by a
    /// restore from a VM snapshot.
    pub async fn read(&self) -> Result<Arc<ReadView>, ReadError> {
        self.confirm_leadership().await?;
        let shared = &self.handle.shared;
        if shared.conflicts().is_empty() { shared.newest_view() } else { Err(ReadError::Conflict) }
    }

    /// Returns once this replica has applied every command that was acknowledged before the call.
    async fn confirm_leadership(&self) -> Result<(), ReadError> {
        // A sole voter cannot have been deposed, and has applied everything that was acknowledged.
        let shared = &self.handle.shared;
        if shared.alone.load(Ordering::Acquire) && shared.leading.load(Ordering::Acquire) {
            return Ok(());
        }
        shared.leader_check.confirm().await
    }

    /// Returns the rows that this replica has applied so far, for background jobs and metrics.
    /// Unlike `Group::read`, it does not confirm leadership, so the rows may be stale.
    ///
    /// # Errors
    /// If the replica's database cannot be read or is closed.
    pub fn view(&self) -> Result<ReadView, StoreError> {
        Ok(self.handle.shared.fresh_view()?)
    }

    /// Streams a backup of the state that this replica has applied when the first piece is
    /// requested. Any replica can make one. If the stream yields an error, discard the bytes so
    /// far.
    pub fn backup(&self, speed: ScanSpeed) -> SnapshotStream {
        let (shared, cluster_id) = (Arc::clone(&self.handle.shared), self.handle.cluster_id);
        let begin = async move {
            match shared.begin_snapshot(cluster_id).await {
                Ok(source) => backup_stream(&shared, source, speed),
                Err(why) => {
                    let failure =
                        Failure::new(Status::Retry, format!("no backup can be made: {why}"));
                    Box::pin(stream::iter([Err(failure)]))
                }
            }
        };
        Box::pin(stream::once(begin).flatten())
    }

    /// Returns the budget of disk time that all scans of this replica's state share.
    pub fn scans(&self) -> &ScanShare {
        &self.handle.shared.scans
    }

    /// Returns the tables and keys of the damaged rows that a scrub has found since the last call.
    pub fn take_damaged_rows(&self) -> BTreeSet<(&'static str, Vec<u8>)> {
        let db = self.handle.shared.db.read();
        db.as_ref().map(|db| db.health().take_named_rows()).unwrap_or_default()
    }

    /// Returns whether this node's clock is within 30 seconds of its peers' median. If not, a
    /// leader must do nothing that depends on time.
    pub fn is_clock_trusted(&self) -> bool {
        self.handle.shared.clock_is_trusted.load(Ordering::Acquire)
    }

    /// Returns this replica's view of the group: its term, leader and log indices.
    pub fn status(&self) -> GroupStatus {
        let shared = &self.handle.shared;
        let status = *shared.status.lock();
        GroupStatus { is_leader: shared.leading.load(Ordering::Acquire), ..status }
    }

    /// Waits until this replica is the leader and has applied an entry of its current term. By
    /// then, it has also applied all entries of earlier terms, so the log replay after a restart is
    /// complete.
    ///
    /// # Errors
    /// If the group stops before that.
    pub async fn wait_leader(&self) -> Result<(), ReadError> {
        let mut phase = self.handle.shared.phase.subscribe();
        match phase.wait_for(|phase| *phase != GroupPhase::Following).await {
            Ok(GroupPhase::Leading) => Ok(()),
            _ => Err(ReadError::Stopped),
        }
    }

    /// Subscribes to leadership changes. The receiver returns an error once the group has stopped.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.handle.shared.follow_leadership()
    }

    /// Returns a member with its last known address, for example to resolve a `NotLeader` hint.
    pub fn member(&self, raft_id: u64) -> Option<Member> {
        // These have the addresses at which the members were last seen.
        let infos = self.handle.shared.member_infos.lock();
        infos.iter().map(|info| &info.member).find(|member| member.raft_id == raft_id).cloned()
    }

    /// Returns the group as this replica sees it.
    pub fn info(&self) -> GroupInfo {
        let status = self.status();
        let shared = &self.handle.shared;
        let recovery = RecoveryInfo {
            era_floor: status.position.era.floor,
            log_last_term: status.log_last_term,
            conflicts: [shared.conflicts(), shared.missing_watermarks.lock().clone()].concat(),
            is_damaged: shared.protection.is_damaged(),
            backups: if status.is_leader { shared.backups.lock().statuses() } else { Vec::new() },
        };
        GroupInfo {
            recovery,
            group: self.handle.shared.name.clone(),
            raft_id: self.handle.raft_id,
            term: status.term,
            leader: Some(status.leader).filter(|leader| *leader != 0),
            commit_index: status.commit_index,
            applied_index: status.applied_index,
            log_first_index: status.log_first_index,
            log_last_index: status.log_last_index,
            state_hash: format!("{:032x}", status.state_hash),
            members: self.handle.shared.member_infos.lock().clone(),
            vote: status.vote,
            protection: shared.protection.info(shared.alone.load(Ordering::Acquire)),
        }
    }

    /// Returns whether this replica was removed from its group. Its directory is of no further use
    /// then.
    pub fn is_removed(&self) -> bool {
        self.handle.shared.membership.lock().former.contains(&self.handle.raft_id)
    }

    /// Ends the process because this replica's rows are wrong, as peers or checksums show. The
    /// replica cannot be opened again.
    pub fn quarantine(&self, why: &str) -> ! {
        self.handle.shared.quarantine(why)
    }

    /// Changes the membership. Returns when the change is committed and only the new quorum counts.
    ///
    /// # Errors
    /// If the change was rejected, or its outcome is unknown.
    pub async fn change_membership(&self, change: MembershipChange) -> Result<(), ChangeError> {
        self.request_change(|reply| DriverInput::Change(change, reply)).await
    }

    /// Transfers leadership to a voter. Returns when that voter leads.
    ///
    /// # Errors
    /// If the transfer was rejected, or its outcome is unknown.
    pub async fn transfer_leadership(&self, raft_id: u64) -> Result<(), ChangeError> {
        self.request_change(|reply| DriverInput::Transfer(raft_id, reply)).await
    }

    /// Transfers leadership to `raft_id`, or to the voter that is furthest ahead.
    ///
    /// # Errors
    /// As [`Group::transfer_leadership`].
    pub async fn hand_over(&self, raft_id: Option<u64>) -> Result<(), ChangeError> {
        let furthest = || {
            let members = self.info().members;
            let others =
                members.iter().filter(|info| info.role == MemberRole::Voter && !info.is_leader);
            others.max_by_key(|info| info.match_index).map(|info| info.member.raft_id)
        };
        match raft_id.or_else(furthest) {
            Some(raft_id) => self.transfer_leadership(raft_id).await,
            None => Err(ChangeError::Refused("there is no other voter to lead".to_owned())),
        }
    }

    async fn request_change(
        &self,
        input: impl FnOnce(ChangeReply) -> DriverInput<M::Reply>,
    ) -> Result<(), ChangeError> {
        if !self.handle.shared.conflicts().is_empty() {
            return Err(ChangeError::Refused(ProposeError::Conflict.to_string()));
        }
        let (reply, outcome) = oneshot::channel();
        let refused = || ChangeError::Refused("the group has stopped".to_owned());
        self.handle.inbox.send(input(reply)).await.map_err(|_| refused())?;
        outcome.await.unwrap_or(Err(ChangeError::Unknown))
    }

    /// Returns whether this replica has been waiting for its log's disk for seconds. No command is
    /// committed here meanwhile.
    pub fn is_stalled(&self) -> bool {
        self.handle.shared.is_stalled.load(Ordering::Relaxed)
    }

    /// Advances time by one tick, for use when [`GroupConfig::tick`] is zero. Returns false if the
    /// tick could not be queued.
    pub fn tick(&self) -> bool {
        self.handle.shared.leader_check.tick(1);
        self.handle.inbox.try_send(DriverInput::Ticks(1, Arc::default())).is_ok()
    }

    /// Transfers leadership if possible, finishes the work in progress, makes a checkpoint and
    /// closes the files. The directory can be opened again when this returns. Later proposals get
    /// [`ProposeError::Unknown`].
    pub async fn shutdown(&self) {
        let mut phase = self.handle.shared.phase.subscribe();
        // An error means that the threads are gone.
        let _ = self.handle.inbox.send(DriverInput::Stop).await;
        let _ = phase.wait_for(|phase| *phase == GroupPhase::Stopped).await;
    }
}

impl<M: StateMachine> PeerEndpoint for Group<M> {
    fn group(&self) -> &str {
        &self.handle.shared.name
    }

    fn level(&self) -> FeatureLevel {
        self.handle.shared.status.lock().level
    }

    fn receive(&self, batch: Bytes) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async move {
            let handle = &self.handle;
            let packet = match decode(&batch, |head| handle.admit(head)) {
                Ok(packet) => packet,
                // Treat it as a lost packet. The sender need not know, because a restarted process
                // is unverified only briefly.
                Err(UNVERIFIED_SENDER) => return Ok(()),
                Err(why) => {
                    handle.shared.metrics.packets_refused.increment(1);
                    let text = format!("rejected a batch of messages: {why}");
                    return Err(Failure::new(Status::Invalid, text));
                }
            };

            if let Some(message) = packet.head.out_of_band {
                handle.receive_out_of_band(&packet.head.from, message);
                return Ok(());
            }
            match handle.inbox.try_send(DriverInput::Packet(Box::new(packet))) {
                Ok(()) => Ok(()),
                // Raft retransmits whatever is still needed.
                Err(_) => Err(Failure::new(Status::Retry, "this replica is busy or stopping")),
            }
        })
    }

    fn receive_snapshot(
        &self,
        call: Bytes,
        body: SnapshotStream,
    ) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async move {
            let handle = &self.handle;
            let incoming =
                IncomingSnapshot::begin(&handle.incoming, &handle.shared, &call, |head| {
                    handle.admit(head)?;
                    let is_accepted = head.accepted_run_id == handle.shared.run_id;
                    is_accepted
                        .then_some(())
                        .ok_or("its sender has not accepted this node's stamps")
                });
            let refused = |why: String| {
                handle.shared.metrics.packets_refused.increment(1);
                Failure::new(Status::Invalid, format!("rejected a snapshot: {why}"))
            };
            let (message, received) =
                incoming.map_err(refused)?.receive(&handle.shared, body).await?;

            let (reply, outcome) = oneshot::channel();
            let install =
                DriverInput::Install(Box::new(InstallRequest { message, received, reply }));
            let stopped = || Failure::new(Status::Retry, "this replica has stopped");
            handle.inbox.send(install).await.map_err(|_| stopped())?;
            outcome.await.unwrap_or_else(|_| Err(stopped()))
        })
    }
}

/// Streams a backup of a checkpoint. If it finds corruption, it requests a scrub, which reports or
/// repairs it.
fn backup_stream(
    shared: &Arc<GroupShared>,
    source: SnapshotSource,
    speed: ScanSpeed,
) -> SnapshotStream {
    let preface = backup::preface(&shared.name, source.head());

    let (share, shared) = (Arc::clone(&shared.scans), Arc::clone(shared));
    let rows = source.into_stream(share, speed, move |_| {
        shared.db.read().as_ref().inspect(|db| db.health().request_scrub());
    });
    Box::pin(stream::iter([Ok(preface)]).chain(rows))
}

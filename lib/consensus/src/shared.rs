//! The inputs of the raft thread, and the state that it shares with the apply thread and `Group`.
//!
//! Status queries and read views are served from `GroupShared`, so they do not queue behind a
//! thread that is waiting for the disk.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use platform::database::scan::ScanShare;
use platform::disk::DiskIo;
use platform::{task, watch};
use raft::eraftpb::Message;
use store::{
    PinnedCheckpoint, Protection, ReadView, ReceivedSnapshot, Rows, SnapshotError, SnapshotSource,
    StateDb, StoreError, Table,
};
use tokio::sync::oneshot;
use uuid::Uuid;
use wire::clock::steady_ns;
use wire::cluster::group::{Member, MemberInfo, MembershipChange};
use wire::cluster::recovery::{GroupReply, LogCursor, LogOutline, LogPosition};
use wire::status::Failure;

use crate::backup::placement::BackupRegistry;
use crate::config::GroupConfig;
use crate::error::{ChangeError, ProposeError, ReadError};
use crate::history::{self, HistoryMatch};
use crate::leadership::check::LeaderCheck;
use crate::members::Membership;
use crate::metrics::GroupMetrics;
use crate::protocol::fencing::{self, IdentityProbe, PeerFencing};
use crate::protocol::out_of_band::OutOfBandSender;
use crate::protocol::packet::{Packet, StateHashSample};
use crate::status::{GroupStatus, Leadership};
use crate::watermarks::{KnownWatermarks, reach};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GroupPhase {
    /// Recovering, or another replica leads.
    Following,
    /// This replica leads and has applied an entry of its term.
    Leading,
    /// The threads are gone.
    Stopped,
}

/// An input of the raft thread.
pub(crate) enum DriverInput<R> {
    Propose(Proposal<R>),
    /// A backup asks for the entries after its end.
    ReadLog(LogCursor, oneshot::Sender<GroupReply>),
    /// See [`Group::outline`](crate::Group::outline).
    Outline(fn(&[u8]) -> bool, oneshot::Sender<Option<LogOutline>>),
    Packet(Box<Packet>),
    Change(MembershipChange, ChangeReply),
    Transfer(u64, ChangeReply),
    /// A received snapshot is complete and durable in a file beside the state file.
    Install(Box<InstallRequest>),
    /// The outcome for a snapshot to a peer: the peer's raft id, the number of the transfer, and
    /// the event.
    SnapshotTransfer(u64, u64, SnapshotEvent),
    /// Another process may run under a peer's raft id, so the peer's address must be probed.
    SendProbe(IdentityProbe),
    /// A peer has probed which process runs here. The response repeats the number.
    AnswerProbe(Box<Member>, u64),
    /// A peer in this term is alive, but its raft thread has been busy for `for_ms`.
    PeerBusy {
        from: u64,
        term: u64,
        for_ms: u64,
    },
    /// This many ticks have passed. Dropping the `Arc` tells the sender that they were processed.
    Ticks(u64, Arc<()>),
    /// Like `Ticks` for a dormant replica, whose timers do not advance.
    Upkeep(u64, Arc<()>),
    /// Shared state has changed: the apply thread has space in its inbox, or made a checkpoint.
    Wake,
    Stop,
}

/// The channel back to the caller that asked for a change.
pub(crate) type ChangeReply = oneshot::Sender<Result<(), ChangeError>>;

/// The channel back to a caller that waits for a pinned checkpoint.
pub(crate) type PinReply = oneshot::Sender<Result<PinnedCheckpoint, SnapshotError>>;

/// The number of this replica's most recent state hashes that are kept for comparison with peers.
const HASH_SAMPLES_MAX: usize = 4;

/// How long a leader rejects requests after it was shown a conflicting watermark, in nanoseconds.
/// That covers the time until it has stepped down. Its evidence then keeps it from leading.
const CONFLICT_NS: u64 = 10_000_000_000;

/// A received snapshot to install, with its `MsgSnapshot`.
pub(crate) struct InstallRequest {
    pub(crate) message: Message,
    pub(crate) received: ReceivedSnapshot,
    pub(crate) reply: oneshot::Sender<Result<(), Failure>>,
}

/// The outcome of making a snapshot, or of sending it.
pub(crate) enum SnapshotEvent {
    Prepared(Result<Box<SnapshotSource>, SnapshotError>),
    Sent(Result<(), Failure>),
}

/// Whether a command is still accepted when the disk is nearly full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    /// Rejected with [`Full`](crate::ProposeError::Full) once free space is below
    /// [`disk_free_min_bytes`](crate::GroupConfig::disk_free_min_bytes).
    Ordinary,
    /// Frees space, or is needed so that other commands can. May use up the reserve.
    Freeing,
}

/// A command on its way into the log.
pub(crate) struct Proposal<R> {
    pub(crate) command: Bytes,
    pub(crate) priority: Priority,
    pub(crate) reply: Reply<R>,
}

/// The channel back to a proposer. If it is dropped unanswered, the outcome is unknown.
pub(crate) struct Reply<R> {
    sender: oneshot::Sender<Result<R, ProposeError>>,
    _permit: ProposalPermit,
}

/// Counts a command as in flight until it is dropped.
pub(crate) struct ProposalPermit(Arc<GroupShared>);

pub(crate) struct GroupShared {
    pub(crate) name: String,
    pub(crate) raft_id: u64,
    /// The group's directory.
    pub(crate) disk: Arc<dyn DiskIo>,
    pub(crate) tables: &'static [Table],
    /// See [`StateMachine::HISTORY`](crate::StateMachine::HISTORY).
    pub(crate) history: Option<Table>,
    pub(crate) watermarks: Arc<KnownWatermarks>,
    /// The watermarks of its own node that this replica lacks, while it knows no leader.
    pub(crate) missing_watermarks: Mutex<Vec<String>>,
    /// For each node, its watermarks that are not in the history, and when that report expires.
    conflicts: Mutex<BTreeMap<String, (Vec<String>, u64)>>,
    /// Whether `conflicts` may have any. Every request checks it.
    may_have_conflicts: AtomicBool,
    pub(crate) backups: Mutex<BackupRegistry>,
    pub(crate) metrics: GroupMetrics,
    pub(crate) protection: Arc<Protection>,
    pub(crate) status: Mutex<GroupStatus>,
    pub(crate) phase: watch::Sender<GroupPhase>,
    /// `None` once the group has stopped, which ends the receivers.
    leadership: Mutex<Option<watch::Sender<Leadership>>>,
    pub(crate) membership: Mutex<Arc<Membership>>,
    /// The members as the raft thread last saw them.
    pub(crate) member_infos: Mutex<Vec<MemberInfo>>,
    /// A random ID of this process, which distinguishes it from others that run as this replica.
    pub(crate) run_id: u64,
    /// Which process is accepted for each peer.
    pub(crate) fencing: Mutex<PeerFencing>,
    pub(crate) out_of_band: OutOfBandSender,
    pub(crate) leader_check: LeaderCheck,
    /// Whether the raft thread has been busy for seconds.
    pub(crate) is_stalled: AtomicBool,
    /// Whether the raft thread accepts its ticks in batches.
    pub(crate) is_idle: AtomicBool,
    /// Whether it needs no ticks at all.
    pub(crate) is_dormant: AtomicBool,
    /// Signals that it is no longer dormant.
    pub(crate) resume_ticks: Arc<tokio::sync::Notify>,
    /// This replica's state hashes at the most recent sampled indices.
    hash_samples: Mutex<Vec<StateHashSample>>,
    /// This replica has no peers, so no other one could lead.
    pub(crate) alone: AtomicBool,
    pub(crate) stop_wanted: AtomicBool,
    /// The apply thread has closed the state file.
    pub(crate) applier_ended: AtomicBool,
    /// Whether the phase is `Leading`. Every read checks it.
    pub(crate) leading: AtomicBool,
    /// The term this replica leads in, 0 if it does not.
    leader_term: AtomicU64,
    pub(crate) applied_index: AtomicU64,
    pub(crate) checkpoint_index: AtomicU64,
    /// The index of the last snapshot that the apply thread has installed.
    pub(crate) installed_index: AtomicU64,
    /// This node's clock was compared with its peers', and agrees.
    pub(crate) clock_is_trusted: AtomicBool,
    /// The log was reset for a snapshot, so the state can drop its installed flag.
    pub(crate) log_reset: AtomicBool,
    /// The raft thread waits until apply takes the next batch.
    pub(crate) backlogged: AtomicBool,
    /// The raft thread asks for a checkpoint, so that it can recycle a segment.
    pub(crate) checkpoint_wanted: AtomicBool,
    /// Those that wait for a pinned checkpoint. `None` once the group has stopped.
    pin_requests: Mutex<Option<Vec<PinReply>>>,
    /// Makes the apply thread take a step.
    pub(crate) wake_apply: OnceLock<Box<dyn Fn() + Send + Sync>>,
    pub(crate) scans: Arc<ScanShare>,
    /// A progress counter for receiving and merging snapshots. The leader keeps waiting while it
    /// grows.
    pub(crate) snapshot_steps: AtomicU64,
    in_flight: AtomicUsize,
    /// `None` once the group has stopped.
    pub(crate) db: RwLock<Option<Arc<StateDb>>>,
    /// The newest view, made by the first reader after a batch.
    view: Mutex<Option<Arc<ReadView>>>,
}

impl GroupShared {
    pub(crate) fn new(
        config: &GroupConfig,
        (tables, history): (&'static [Table], Option<Table>),
        db: Arc<StateDb>,
        protection: Arc<Protection>,
        status: GroupStatus,
        membership: Membership,
    ) -> Self {
        let leadership = Leadership { term: status.term, is_leading: false, leader: None };
        db.health().protect(&protection);
        db.health().begin_use();

        let run_id = fencing::random_id();
        let metrics = GroupMetrics::new(&config.name);
        let out_of_band = OutOfBandSender {
            group: config.name.clone(),
            cluster_id: config.cluster_id,
            me: config.me(),
            run_id,
            transport: config.transport.as_ref().map(Arc::downgrade),
        };
        let read_rounds = metrics.read_rounds.clone();
        let leader_check =
            LeaderCheck::new(config.raft_id, run_id, out_of_band.clone(), read_rounds);

        GroupShared {
            leadership: Mutex::new(Some(watch::Sender::new(leadership))),
            membership: Mutex::new(Arc::new(membership)),
            member_infos: Mutex::default(),
            run_id,
            fencing: Mutex::default(),
            out_of_band,
            leader_check,
            is_stalled: AtomicBool::new(false),
            is_idle: AtomicBool::new(false),
            is_dormant: AtomicBool::new(false),
            resume_ticks: Arc::default(),
            hash_samples: Mutex::default(),
            alone: AtomicBool::new(false),
            stop_wanted: AtomicBool::new(false),
            applier_ended: AtomicBool::new(false),
            name: config.name.clone(),
            raft_id: config.raft_id,
            disk: Arc::clone(&config.disk),
            tables,
            history,
            watermarks: config.watermarks.clone().unwrap_or_default(),
            missing_watermarks: Mutex::default(),
            conflicts: Mutex::default(),
            may_have_conflicts: AtomicBool::new(false),
            backups: Mutex::new(BackupRegistry::new(config.watermarks.is_some())),
            metrics,
            protection,
            status: Mutex::new(status),
            phase: watch::Sender::new(GroupPhase::Following),
            leading: AtomicBool::new(false),
            leader_term: AtomicU64::new(0),
            applied_index: AtomicU64::new(status.applied_index),
            checkpoint_index: AtomicU64::new(status.checkpoint_index),
            installed_index: AtomicU64::new(0),
            clock_is_trusted: AtomicBool::new(false),
            log_reset: AtomicBool::new(false),
            backlogged: AtomicBool::new(false),
            checkpoint_wanted: AtomicBool::new(false),
            pin_requests: Mutex::new(Some(Vec::new())),
            wake_apply: OnceLock::new(),
            scans: Arc::default(),
            snapshot_steps: AtomicU64::new(0),
            in_flight: AtomicUsize::new(0),
            db: RwLock::new(Some(db)),
            view: Mutex::new(None),
        }
    }

    /// Stops this replica permanently, because its rows are corrupt or have diverged.
    pub(crate) fn quarantine(&self, why: &str) -> ! {
        crate::replica::quarantine::stop_permanently(&self.name, &*self.disk, why)
    }

    /// Compares a position with the applied history.
    pub(crate) fn match_history(&self, shown: LogPosition) -> Result<HistoryMatch, StoreError> {
        let newest = self.status.lock().position;
        if shown.leader == newest.leader && shown.index <= newest.index {
            return Ok(HistoryMatch::Contained);
        }
        let view = self.fresh_view()?;
        history::match_history(view.progress()?.position, shown, |row_key| {
            let value = self.history.map(|table| view.get(table, row_key)).transpose()?;
            Ok(value.flatten().and_then(|value| history::index_of(&value)))
        })
    }

    /// Keeps the furthest of the committed positions that this replica lacks as evidence. `own` is
    /// a position of its own history.
    pub(crate) fn keep_evidence(
        &self,
        own: LogPosition,
        lacked: impl Iterator<Item = LogPosition>,
    ) {
        // An empty replica has lost nothing. Another first era comes from an abandoned attempt to
        // found the group, whose replicas are about to be removed.
        let proves_loss =
            |it: &LogPosition| !own.is_none() && (it.era == own.era || it.era.floor > 0);
        if let Some(position) = lacked.filter(proves_loss).max_by_key(reach) {
            self.watermarks.set_evidence(&self.disk.name(), position);
        }
    }

    /// Records which watermarks of a node are not in the history. `node` is empty on a single
    /// server.
    pub(crate) fn record_conflicts(&self, node: &str, watermarks: &[String]) {
        let mut conflicts = self.conflicts.lock();
        if watermarks.is_empty() {
            conflicts.remove(node);
            return;
        }
        let separator = if node.is_empty() { "" } else { ":" };
        let names: Vec<_> =
            watermarks.iter().map(|name| format!("{node}{separator}{name}")).collect();
        let text = names.join(", ");
        if conflicts.insert(node.to_owned(), (names, steady_ns() + CONFLICT_NS)).is_none() {
            tracing::error!(
                group = %self.name,
                known_to = text,
                "the metadata lacks committed changes, so it serves and deletes nothing. For \
                 advice, run `ferrozone status`"
            );
        }
        self.may_have_conflicts.store(true, Ordering::Release);
    }

    /// Returns the watermarks for which the group has stopped.
    pub(crate) fn conflicts(&self) -> Vec<String> {
        if !self.may_have_conflicts.load(Ordering::Acquire) {
            return Vec::new();
        }
        let mut conflicts = self.conflicts.lock();
        conflicts.retain(|_, (_, until_ns)| steady_ns() < *until_ns);
        self.may_have_conflicts.store(!conflicts.is_empty(), Ordering::Release);
        conflicts.values().flat_map(|(names, _)| names.clone()).collect()
    }

    /// Called by the raft thread to publish the leader. A new leader counts as leading only after
    /// it has applied an entry of its term.
    pub(crate) fn record_leader(&self, term: u64, leader: u64, leader_term: u64) {
        let sender = self.leadership.lock();
        if self.leader_term.swap(leader_term, Ordering::AcqRel) != leader_term {
            // The planted bug: a new leader serves reads immediately, from whatever it has applied.
            let early = leader_term != 0 && wire::planted::read_before_term_start();
            self.set_phase(if early { GroupPhase::Leading } else { GroupPhase::Following });
        }

        let is_leading = self.leading.load(Ordering::Acquire);
        announce(
            &sender,
            Leadership { term, is_leading, leader: Some(leader).filter(|leader| *leader != 0) },
        );
    }

    /// Called by the apply thread with the term of the last applied entry. Returns true if that
    /// made this replica ready to lead.
    pub(crate) fn record_applied_term(&self, applied_term: u64) -> bool {
        let sender = self.leadership.lock();
        let leads = self.leader_term.load(Ordering::Acquire) == applied_term;
        if !leads || self.leading.load(Ordering::Acquire) {
            return false;
        }
        self.set_phase(GroupPhase::Leading);
        let leader = Some(self.status.lock().leader);
        announce(&sender, Leadership { term: applied_term, is_leading: true, leader });
        true
    }

    fn set_phase(&self, phase: GroupPhase) {
        self.leading.store(phase == GroupPhase::Leading, Ordering::Release);
        self.phase.send_if_modified(|current| std::mem::replace(current, phase) != phase);
    }

    /// Records that the threads have exited.
    pub(crate) fn record_stopped(&self) {
        self.leadership.lock().take();
        self.set_phase(GroupPhase::Stopped);
    }

    pub(crate) fn follow_leadership(&self) -> watch::Receiver<Leadership> {
        match &*self.leadership.lock() {
            Some(sender) => sender.subscribe(),
            None => {
                let status = *self.status.lock();
                watch::channel(Leadership { term: status.term, is_leading: false, leader: None }).1
            }
        }
    }

    pub(crate) fn record_hash_sample(&self, sample: StateHashSample) {
        let mut hash_samples = self.hash_samples.lock();
        if hash_samples.len() == HASH_SAMPLES_MAX {
            hash_samples.remove(0);
        }
        hash_samples.push(sample);
    }

    pub(crate) fn hash_samples(&self) -> Vec<StateHashSample> {
        self.hash_samples.lock().clone()
    }

    /// Returns a view of the newest committed batch. All readers share it until the next batch.
    pub(crate) fn newest_view(&self) -> Result<Arc<ReadView>, ReadError> {
        let mut newest = self.view.lock();
        if let Some(view) = &*newest {
            return Ok(Arc::clone(view));
        }
        let view = Arc::new(self.fresh_view()?);
        *newest = Some(Arc::clone(&view));
        Ok(view)
    }

    pub(crate) fn fresh_view(&self) -> Result<ReadView, ReadError> {
        match &*self.db.read() {
            Some(db) => Ok(db.view()?),
            None => Err(ReadError::Stopped),
        }
    }

    /// Has the apply thread make a checkpoint of all that it has applied, and pin it.
    pub(crate) async fn pin_checkpoint(&self) -> Result<PinnedCheckpoint, SnapshotError> {
        let stopped = || StoreError::from(ReadError::Stopped);
        let (reply, pinned) = oneshot::channel();
        self.pin_requests.lock().as_mut().ok_or_else(stopped)?.push(reply);
        self.wake_apply.get().inspect(|wake| wake());
        pinned.await.map_err(|_| stopped())?
    }

    /// Called by the apply thread: returns those that wait for a pinned checkpoint.
    pub(crate) fn take_pin_requests(&self) -> Vec<PinReply> {
        self.pin_requests.lock().as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Begins a snapshot of all that is applied.
    pub(crate) async fn begin_snapshot(
        &self,
        cluster_id: Uuid,
    ) -> Result<SnapshotSource, SnapshotError> {
        let checkpoint = self.pin_checkpoint().await?;
        let begun = task::spawn_blocking(move || SnapshotSource::new(checkpoint, cluster_id));
        begun.await.map_err(|_| SnapshotError::Died)?
    }

    /// Returns the length of the state file, or 0 once the group has stopped.
    pub(crate) fn state_bytes(&self) -> u64 {
        self.db.read().as_ref().map_or(0, |db| db.length().load(Ordering::Relaxed))
    }

    /// Drops the shared view. Called after a batch is committed and before its replies leave,
    /// because a reader that comes after a reply must see the write.
    pub(crate) fn expire_view(&self) {
        let expired = self.view.lock().take();
        drop(expired);
    }

    /// Replaces the state file. Views of the old one stay valid.
    pub(crate) fn replace_db(&self, db: Arc<StateDb>) {
        db.health().protect(&self.protection);
        db.health().begin_use();
        *self.db.write() = Some(db);
        self.expire_view();
    }

    pub(crate) fn close(&self) {
        self.pin_requests.lock().take();
        // Break a reference cycle: a snapshot transfer in the registry refers to `self`.
        *self.backups.lock() = BackupRegistry::default();
        let db = self.db.write().take();
        self.expire_view();
        // This closes it for views that are still held, too, because another process may take the
        // file now.
        if let Some(db) = db {
            db.close();
        }
        // No read may succeed between now and the end of the raft thread.
        self.leading.store(false, Ordering::Release);
        self.leader_check.stop();
    }
}

fn announce(sender: &Option<watch::Sender<Leadership>>, now: Leadership) {
    if let Some(sender) = sender {
        sender.send_if_modified(|known| std::mem::replace(known, now) != now);
    }
}

impl ProposalPermit {
    /// Takes one of `count_max` permits, if one is free.
    pub(crate) fn take(shared: &Arc<GroupShared>, count_max: usize) -> Option<ProposalPermit> {
        if shared.in_flight.fetch_add(1, Ordering::AcqRel) >= count_max {
            shared.in_flight.fetch_sub(1, Ordering::AcqRel);
            return None;
        }
        Some(ProposalPermit(Arc::clone(shared)))
    }
}

impl Drop for ProposalPermit {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::AcqRel);
    }
}

impl<R> Reply<R> {
    pub(crate) fn new(
        permit: ProposalPermit,
    ) -> (Self, oneshot::Receiver<Result<R, ProposeError>>) {
        let (sender, receiver) = oneshot::channel();
        (Reply { sender, _permit: permit }, receiver)
    }

    /// Replies to the proposer, which may have stopped waiting.
    pub(crate) fn send(self, outcome: Result<R, ProposeError>) {
        let _ = self.sender.send(outcome);
    }
}

impl From<ReadError> for StoreError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Store(error) => error,
            _ => StoreError::Closed,
        }
    }
}

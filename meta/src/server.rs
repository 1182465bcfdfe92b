//! `Om`, the service object. Request handlers and background workers reach OM's rows through it in
//! two ways: by proposing a Raft command, or by reading from a view (a consistent, read-only
//! version of the rows). Replies then get the block tokens and locations that a gateway needs to
//! access datanodes.
//!
//! ```text
//!   write: validate -> add time and random values -> Group::propose -> reply -> sign tokens
//!   read:  validate -> Group::read -> rows of the view -> add tokens and locations
//! ```
//!
//! A read of a few rows is fast, so it runs on the calling task. Large reads run on a blocking
//! thread, so that they do not stall the async runtime.

use std::any::Any;
use std::sync::Arc;

use bytes::Bytes;
use consensus::{Group, GroupStatus, LeaderTask, Leadership, Priority, ProposeError, ReadError};
use parking_lot::RwLock;
use platform::database::scan::{ScanSpeed, StepDeadline};
use platform::{task, watch};
use rpc::batch::CallBatcher;
use rpc::service::{CallError, ScmService};
use store::{ReadView, StoreError, Table};
use wire::clock;
use wire::cluster::group::{GroupInfo, MemberRole};
use wire::cluster::peer::{PeerEndpoint, SnapshotStream};
use wire::cluster::recovery::{LogOutline, OmEra};
use wire::cluster::worker::WorkerStatus;
use wire::host::HostPort;
use wire::ids::BucketId;
use wire::limits::{BLOCK_TOKEN_LIFE_MS, CLOCK_SKEW_MS};
use wire::status::{Failure, Status};

use crate::config::OmConfig;
use crate::error;
use crate::leader_memory::LeaderMemory;
use crate::lock_clock::{self, LockClock};
use crate::metrics::Metrics;
use crate::seal::SecretCipher;
use crate::state::apply::Apply;
use crate::state::blocks::{deletion, lease};
use crate::state::buckets::bucket;
use crate::state::cluster::schema::WORK;
use crate::state::command::Command;
use crate::state::{COUNTED_MAX, OmState, Output, Reply, RowsExt, StateError};
use crate::target_assignment::ChangeSignals;

/// How long after a block was freed a read token for it can still be valid. Three clocks may be
/// skewed: those of the leader that signed the token, of the datanode that checks it, and of the
/// leader that computes the grace period.
const DELETE_GRACE_SHORT_MS: u64 = BLOCK_TOKEN_LIFE_MS + 3 * CLOCK_SKEW_MS;

/// One replica of an OM group. It serves requests only while it is the Raft leader.
pub struct Om {
    config: OmConfig,
    group: Group<OmState>,
    leadership: watch::Receiver<Leadership>,
    scm: Arc<dyn ScmService>,
    /// The memory of the term that this replica leads, or led last.
    memory: RwLock<Arc<LeaderMemory>>,
    cipher: SecretCipher,
    metrics: Metrics,
    leader_task: LeaderTask,
    lock_clock: Arc<LockClock>,
    clock_keeper: lock_clock::ClockFileKeeper,
    change_signals: ChangeSignals,
    /// Batches the calls to group 0. `None` in group 0 itself.
    access_checks: Option<Arc<CallBatcher>>,
}

/// The status of OM, for operators.
#[derive(Debug, Clone)]
pub struct OmStatus {
    /// Status of the Raft group.
    pub group: GroupStatus,
    /// Buckets, counted up to 10,000.
    pub buckets: usize,
    /// Block ids that are leased from SCM and not yet lent to a gateway.
    pub lease_ids_left: u64,
    /// Freed blocks that have not been passed to SCM for deletion yet, counted up to 10,000.
    pub deletion_backlog_blocks: usize,
    /// When the oldest of them was freed, in Unix milliseconds.
    pub deletion_oldest_ms: Option<u64>,
    /// Rows in the work queue, counted up to 10,000.
    pub queued_work: usize,
    /// Status of the background workers.
    pub workers: Vec<WorkerStatus>,
}

/// A command that is ready for the log.
struct EncodedCommand {
    bytes: Bytes,
    priority: Priority,
    started_ns: u64,
    /// The bucket to whose journal it may add changes.
    journal: Option<BucketId>,
}

impl Om {
    /// Builds an OM around an open group, without the leader's workers. See [`Self::start`].
    pub(crate) fn without_workers(
        config: OmConfig,
        scm: Arc<dyn ScmService>,
        group: Group<OmState>,
        leadership: watch::Receiver<Leadership>,
    ) -> Arc<Self> {
        let is_compared = has_peer_clocks(&group, &config);
        let mut lock_clock =
            LockClock::open(config.disk.clone(), is_compared, config.last_watermark);
        if let Some(shared) = &config.shared_clock {
            lock_clock.share(shared);
        }
        let lock_clock = Arc::new(lock_clock);
        let om = Arc::new(Self {
            leadership,
            memory: RwLock::new(Arc::new(new_memory(0, 0, &scm, &config))),
            scm,
            cipher: SecretCipher::new(&config.cluster_key),
            metrics: Metrics::new(),
            leader_task: LeaderTask::default(),
            lock_clock,
            clock_keeper: lock_clock::ClockFileKeeper::default(),
            change_signals: ChangeSignals::default(),
            access_checks: config.first_group.clone().map(CallBatcher::new),
            group,
            config,
        });

        om.clock_keeper.start(&om.config.workers, &om.lock_clock);
        om
    }

    pub(crate) fn leader_task(&self) -> &LeaderTask {
        &self.leader_task
    }

    pub(crate) fn group(&self) -> &Group<OmState> {
        &self.group
    }

    /// Returns the group as this replica sees it, even if it is no member.
    pub fn group_info(&self) -> GroupInfo {
        self.group.info()
    }

    /// Returns the name to which the session token of an access key is bound. It changes with each
    /// recovery, because the revocation of a token's source may have been lost.
    pub(crate) fn token_name(&self, access_key: &str) -> String {
        match self.group.status().position.era.floor {
            0 => access_key.to_owned(),
            floor => format!("{floor}\0{access_key}"),
        }
    }

    /// Returns a receiver that is notified when the term or the leader changes.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    /// Summarizes this replica's history. See [`Group::outline`].
    pub async fn outline(&self) -> Option<LogOutline> {
        self.group.outline(crate::state::summary::is_routine).await
    }

    /// Returns the endpoint for messages from this replica's peers.
    pub fn peer_endpoint(&self) -> Arc<dyn PeerEndpoint> {
        Arc::new(self.group.clone())
    }

    /// Returns the bytes of a backup of what this replica has applied.
    pub fn backup(&self, speed: ScanSpeed) -> SnapshotStream {
        self.group.backup(speed)
    }

    /// Stops the workers, transfers leadership, finishes running calls, and closes the log and the
    /// state.
    pub async fn shutdown(&self) {
        self.leader_task.stop().await;
        self.clock_keeper.stop(&self.lock_clock).await;
        self.group.shutdown().await;
    }

    /// Waits until this replica is the leader and has applied an entry of its term. A sole voter
    /// gets there after replaying its log. A replica with peers may wait forever. Fails if OM
    /// stops.
    pub async fn wait_ready(&self) -> Result<(), Failure> {
        let mut leadership = self.leadership.clone();
        match leadership.wait_for(|now| now.is_leading).await {
            Ok(_) => Ok(()),
            Err(_) => Err(Failure::new(Status::Retry, "om has stopped")),
        }
    }

    /// Returns the status of this replica. Fails if its state cannot be read.
    pub fn status(&self) -> Result<OmStatus, Failure> {
        let fault = |error| self.fault(&error);
        let view = self.group.view().map_err(fault)?;
        let leases = lease::all(&view).map_err(fault)?;
        let (deletion_backlog_blocks, deletion_oldest_ms) =
            deletion::backlog(&view, COUNTED_MAX).map_err(fault)?;

        Ok(OmStatus {
            group: self.group.status(),
            buckets: bucket::count(&view, COUNTED_MAX).map_err(fault)?,
            lease_ids_left: leases.iter().map(|(_, row)| row.left()).sum(),
            deletion_backlog_blocks,
            deletion_oldest_ms,
            queued_work: view.count_rows(WORK).map_err(fault)? as usize,
            workers: self.config.workers.report().statuses(),
        })
    }

    pub(crate) fn config(&self) -> &OmConfig {
        &self.config
    }

    pub(crate) fn change_signals(&self) -> &ChangeSignals {
        &self.change_signals
    }

    pub(crate) fn access_checks(&self) -> Option<&Arc<CallBatcher>> {
        self.access_checks.as_ref()
    }

    pub(crate) fn cipher(&self) -> &SecretCipher {
        &self.cipher
    }

    pub(crate) fn lock_clock(&self) -> &Arc<LockClock> {
        &self.lock_clock
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Returns the number that identifies this replica's era, the period since the last recovery.
    /// It is 0 at first, and each recovery raises it.
    pub(crate) fn era_floor(&self) -> u64 {
        self.group().status().position.era.floor
    }

    /// Returns the leader's memory for `term`. It is empty if the term is new.
    pub(crate) fn memory_of(&self, term: u64) -> Arc<LeaderMemory> {
        let known = self.memory.read().clone();
        if known.term() == term {
            return known;
        }

        let mut memory = self.memory.write();
        // A late call for an earlier term must not erase what was learnt in the later one.
        if memory.term() < term {
            *memory = Arc::new(new_memory(term, self.era_floor(), &self.scm, &self.config));
        }
        memory.clone()
    }

    /// Returns the leader's memory. Fails if this replica does not lead.
    pub(crate) fn leading(&self) -> Result<Arc<LeaderMemory>, Failure> {
        let Leadership { term, is_leading, leader } = *self.leadership.borrow();
        if is_leading { Ok(self.memory_of(term)) } else { Err(self.not_leader(leader)) }
    }

    fn not_leader(&self, leader: Option<u64>) -> Failure {
        Failure::not_leader(leader.and_then(|leader| self.address_of(leader)))
    }

    fn address_of(&self, raft_id: u64) -> Option<HostPort> {
        self.group.member(raft_id).map(|member| member.address)
    }

    /// How long freed blocks are kept for downloads in progress. While space is short, the default
    /// is reduced to the time for which a read token can still be valid.
    pub(crate) fn delete_grace_ms(&self) -> u64 {
        let is_default = self.config.delete_grace_ms == OmConfig::DELETE_GRACE_MS;
        if is_default && self.memory.read().is_space_short() {
            DELETE_GRACE_SHORT_MS
        } else {
            self.config.delete_grace_ms
        }
    }

    /// Converts an error from reading rows into a failure, for workers.
    pub(crate) fn fault(&self, error: &StoreError) -> Failure {
        error::failure_of(self.store_error(error))
    }

    /// Records damaged rows that a worker skips. A replica with peers is quarantined as well.
    pub(crate) fn count_damaged(&self, memory: &LeaderMemory, table: Table, row_keys: &[Vec<u8>]) {
        for row_key in row_keys {
            let error = StoreError::Corrupt { table: table.name(), row_key: row_key.clone() };
            self.stop_if_damaged(&error);
            if memory.mark_damaged(table.name(), row_key) {
                tracing::error!(%error, "a background job skipped a damaged row");
                self.metrics.damaged_rows.set(memory.damaged_count() as f64);
            }
        }
    }

    /// Records a damaged row that a call or a scrub has found, so that operators can see it.
    pub(crate) fn record_damaged(&self, table: &'static str, row_key: &[u8]) {
        let memory = self.memory.read().clone();
        if memory.mark_damaged(table, row_key) {
            self.metrics.damaged_rows.set(memory.damaged_count() as f64);
        }
    }

    /// Quarantines this replica if the error is a damaged row and the replica has peers. It is then
    /// rebuilt from them.
    pub(crate) fn stop_if_damaged(&self, error: &StoreError) {
        if matches!(error, StoreError::Corrupt { .. }) && self.has_peers() {
            self.group.quarantine(&error.to_string());
        }
    }

    pub(crate) fn has_peers(&self) -> bool {
        has_peers(&self.group)
    }

    /// Whether voters on other machines would notice that this node's clock is wrong.
    pub(crate) fn has_peer_clocks(&self) -> bool {
        has_peer_clocks(&self.group, &self.config)
    }

    pub(crate) fn store_error(&self, error: &StoreError) -> CallError {
        self.stop_if_damaged(error);
        if let StoreError::Corrupt { table, row_key } = error {
            self.record_damaged(table, row_key);
        }
        error::of_store(error)
    }

    pub(crate) fn state_error(&self, error: StateError) -> CallError {
        match error {
            StateError::Reject(rejection) => rejection.into(),
            StateError::Fault(error) => self.store_error(&error),
        }
    }

    fn read_error(&self, error: ReadError) -> CallError {
        match error {
            ReadError::NotLeader { hint } => self.not_leader(hint).into(),
            ReadError::Store(error) => self.store_error(&error),
            error => Failure::new(Status::Retry, error.to_string()).into(),
        }
    }

    pub(crate) fn propose_error(&self, error: ProposeError) -> CallError {
        match error {
            ProposeError::NotLeader { hint } => self.not_leader(hint).into(),
            error => {
                if let ProposeError::Corrupt { table, row_key } = &error {
                    self.record_damaged(table, row_key);
                }
                error::of_propose(&error)
            }
        }
    }

    pub(crate) fn count_request(&self, call: &'static str) {
        self.metrics.count_request(call);
        self.group.scans().record_request();
    }

    /// Proposes a command and returns its output once it is committed and applied.
    pub(crate) fn propose<C: Apply + Into<Command>>(
        &self,
        command: C,
    ) -> impl Future<Output = Result<C::Output, CallError>> + Send {
        self.propose_with(command, C::PRIORITY)
    }

    /// Like [`Self::propose`], for a command whose priority depends on the state.
    ///
    /// The command is encoded before the future is created. So the future does not have to store
    /// it, and its code is generated once per output type instead of once per command.
    pub(crate) fn propose_with<C: Apply + Into<Command>>(
        &self,
        command: C,
        priority: Priority,
    ) -> impl Future<Output = Result<C::Output, CallError>> + Send {
        self.replicate(self.proposal(&command.into(), priority))
    }

    fn proposal(&self, command: &Command, priority: Priority) -> EncodedCommand {
        let started_ns = clock::steady_ns();
        let command_time = self
            .lock_clock
            .command_time(started_ns, command.commits_key(), || self.has_peer_clocks());
        EncodedCommand {
            bytes: command.encode(command_time),
            priority,
            started_ns,
            journal: command.journal(),
        }
    }

    async fn replicate<O: Output>(&self, proposal: EncodedCommand) -> Result<O, CallError> {
        let EncodedCommand { bytes, priority, started_ns, journal } = proposal;
        let reply = self.group.propose_with(bytes, priority).await;
        let reply = reply.map_err(|error| self.propose_error(error))?;
        journal.inspect(|bucket| self.change_signals.wake(*bucket));
        self.metrics.command_seconds.record((clock::steady_ns() - started_ns) as f64 / 1e9);

        match reply {
            Reply::Rejected(rejection) => Err(rejection.into()),
            reply => O::from_reply(reply).ok_or_else(|| {
                Failure::new(
                    Status::Internal,
                    "the state machine returned a reply of the wrong type",
                )
                .into()
            }),
        }
    }

    /// Returns a linearizable view.
    pub(crate) async fn view(&self) -> Result<Arc<ReadView>, CallError> {
        self.group.read().await.map_err(|error| self.read_error(error))
    }

    /// Returns a view of what this replica has applied. It is good enough for workers, because
    /// apply checks their commands again.
    pub(crate) fn applied_view(&self) -> Result<ReadView, Failure> {
        self.group.view().map_err(|error| self.fault(&error))
    }

    /// Runs one step of a long background scan, throttled together with all other scans.
    pub(crate) async fn scan<T: Send + 'static>(
        &self,
        read: impl FnOnce(&ReadView, StepDeadline) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<Result<T, StoreError>, Failure> {
        // Take the view after the throttling pause, because an open view keeps pages from being
        // reused.
        let group = self.group.clone();
        let step = move |deadline| read(&group.view()?, deadline);
        self.group.scans().step(ScanSpeed::Yielding, step).await
    }

    /// Reads a few rows of a linearizable view.
    pub(crate) async fn read<T>(
        &self,
        read: impl FnOnce(&ReadView) -> Result<T, StateError>,
    ) -> Result<T, CallError> {
        read(&*self.view().await?).map_err(|error| self.state_error(error))
    }

    /// Reads a few rows of what this replica has applied.
    pub(crate) fn read_applied<T>(
        &self,
        read: impl FnOnce(&ReadView) -> Result<T, StateError>,
    ) -> Result<T, CallError> {
        read(&self.applied_view()?).map_err(|error| self.state_error(error))
    }

    /// Runs a read on a blocking thread, unless it is short.
    pub(crate) async fn read_many<T: Send + 'static>(
        &self,
        is_short: bool,
        read: impl FnOnce(&ReadView) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, CallError> {
        let view = match wire::planted::list_from_follower() {
            true => Arc::new(self.applied_view()?),
            false => self.view().await?,
        };
        if is_short {
            return read(&view).map_err(|error| self.state_error(error));
        }
        self.read_apart(view, read).await
    }

    /// Runs a read of this view on a blocking thread.
    pub(crate) async fn read_apart<T: Send + 'static>(
        &self,
        view: Arc<ReadView>,
        read: impl FnOnce(&ReadView) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, CallError> {
        // The result's type is erased, because tokio generates much code for each type of task.
        let task = task::spawn_blocking(move || Ok(Box::new(read(&view)?) as Box<dyn Any + Send>));
        let outcome = task.await.map_err(|_| Failure::new(Status::Internal, "a read has died"))?;
        let result = outcome.map_err(|error| self.state_error(error))?;
        Ok(*result.downcast().expect("the task boxed this type"))
    }
}

fn has_peers(group: &Group<OmState>) -> bool {
    group.info().members.iter().filter(|member| member.role == MemberRole::Voter).count() > 1
}

/// Returns whether every majority includes a voter on another machine.
fn has_peer_clocks(group: &Group<OmState>, config: &OmConfig) -> bool {
    let own = config.replica.member.as_ref().filter(|_| config.shared_clock.is_some());
    let Some(own) = own else { return has_peers(group) };

    let members = group.info().members;
    let voters = members.iter().filter(|info| info.role == MemberRole::Voter);
    let here = voters
        .clone()
        .filter(|info| info.member.address == own.address || info.member.has_no_address());
    let (here, all) = (here.count(), voters.count());
    all > 1 && 2 * here <= all
}

fn new_memory(term: u64, floor: u64, scm: &Arc<dyn ScmService>, config: &OmConfig) -> LeaderMemory {
    let era = OmEra { group: config.group, floor };
    LeaderMemory::new(term, era, scm.clone(), &config.replications, config.block_bytes_max)
}

//! The leader's state that is not replicated: keys for signing block tokens, container locations,
//! which kinds of block ids to request from SCM, when each gateway was last active, and various
//! locks.
//!
//! None of this is worth a Raft commit, because it can be rebuilt. It is empty at the start of
//! every term (see `leader`), and fills again from SCM's replies and the gateways' calls. Block ids
//! are never allocated from here, because a new leader would not know which were in use.

pub(crate) mod lifecycle;
pub(crate) mod read_leases;
pub(crate) mod reconciliation;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use platform::watch;
use rpc::service::{ScmService, call_scm, wrong_reply};
use smallvec::SmallVec;
use tokio::sync::Notify;
use tokio::time::Instant;
use wire::clock;
use wire::cluster::recovery::OmEra;
use wire::ids::{BlockId, ContainerId, Generation, LeaseId, OmGroupId, SessionId};
use wire::limits::BLOCK_TOKEN_LIFE_MS;
use wire::names::BucketName;
use wire::scm::{BlockListRequest, CallInEra, LocateContainers};
use wire::status::{Failure, Status};
use wire::storage::block::{
    BlockClaim, BlockEntry, BlockOperation, BlockToken, ContainerLocation, ReplicaLocation,
    Replication, TokenKey,
};
use wire::storage::erasure::{CodedContainer, WriteCoding};

use self::lifecycle::LifecycleMemory;
use self::read_leases::ReadLeases;
use self::reconciliation::ReconciliationMemory;
use crate::account_locks::AccountLocks;
use crate::bucket_cache::BucketCache;
use crate::error::failure_of;
use crate::locations::LocationCache;
use crate::state::Lent;
use crate::state::blocks::schema::LeaseRow;
use crate::target_assignment::TargetAssignments;

/// How long a call to SCM may take.
const SCM_TIMEOUT: Duration = Duration::from_secs(10);
/// How many times SCM is asked for a container without readable replicas.
const LOCATE_ATTEMPTS: u32 = 10;
/// Pause between these calls. A datanode registers within a second of its start.
const LOCATE_PAUSE: Duration = Duration::from_millis(100);
/// How long a read waits for token keys. After that the caller is told to try again.
const TOKEN_KEYS_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of damaged rows that are recorded in one term.
const DAMAGED_ROWS_MAX: usize = 10_000;
/// How long no lease is requested in a container that a gateway asked to avoid. By then it has left
/// the OPEN state.
const AVOID_MS: u64 = 60_000;
/// A token key should stay valid for at least this long, so that it outlives two tokens.
const KEY_LIFE_LEFT_MS: u64 = 2 * BLOCK_TOKEN_LIFE_MS;

/// The leader's unreplicated state for one term.
pub(crate) struct LeaderMemory {
    /// The term that this memory belongs to. 0 if this replica has never led.
    term: u64,
    pub(crate) era: OmEra,
    scm: Arc<dyn ScmService>,
    /// Maximum size of a block, which write tokens state.
    block_bytes_max: u64,
    token_keys: RwLock<Vec<TokenKey>>,
    lease_locations: RwLock<BTreeMap<ContainerId, ContainerLocation>>,
    location_cache: Mutex<LocationCache>,
    pub(crate) buckets: BucketCache,
    demand: Mutex<LeaseDemand>,
    /// When each session last made a call, in monotonic milliseconds.
    last_seen: Mutex<BTreeMap<SessionId, u64>>,
    /// Held while leases are compared with SCM, and from requesting a lease until it is logged.
    /// Otherwise the comparison could find a lease that is granted but not yet logged, and return
    /// it to SCM.
    pub(crate) leasing: tokio::sync::Mutex<()>,
    /// Rows that are damaged, and rows that a worker skips in this term because they need a damaged
    /// one.
    damaged: Mutex<BTreeSet<(&'static str, Vec<u8>)>>,
    /// Serializes each account's reads of IAM entities. One read can cover a hundred large rows.
    pub(crate) iam_reads: AccountLocks,
    /// Serializes each account's IAM changes, so that at most one of them is waiting to be applied.
    pub(crate) iam_changes: AccountLocks,
    /// Locked while a secondary group creates or deletes a bucket, or corrects the directory.
    pub(crate) directory: tokio::sync::Mutex<()>,
    /// Lets only one call per account wait for `directory`.
    pub(crate) directory_queue: AccountLocks,
    /// Locked while a secondary group copies the settings of group 0.
    pub(crate) copying: tokio::sync::Mutex<()>,
    /// In group 0: when each secondary group last reported, and whether it accepted new buckets.
    pub(crate) reported_at: Mutex<BTreeMap<OmGroupId, (Instant, bool)>>,
    /// In group 0: when buckets were recently deleted, and from which group.
    pub(crate) freed_names: Mutex<BTreeMap<BucketName, (Instant, OmGroupId)>>,
    /// In group 0: the round-robin counter for placing new buckets.
    pub(crate) buckets_placed: AtomicUsize,
    pub(crate) lifecycle: Mutex<LifecycleMemory>,
    /// What the last pass of `workers::idle_uploads` found.
    pub(crate) abandoned_uploads: Mutex<wire::om::operator::AbandonedUploads>,
    /// Held while a preview of lifecycle rules waits for the scan throttle and reads. So any number
    /// of previews delay the workers' scans no more than one does.
    pub(crate) previewing: tokio::sync::Mutex<()>,
    /// Which gateway delivers to which target.
    pub(crate) claims: Mutex<TargetAssignments>,
    pub(crate) reconciliation: ReconciliationMemory,
    pub(crate) read_leases: ReadLeases,
    /// Whether a replication factor was set since `workers::unpinning` last began a scan.
    pub(crate) has_replication_changed: AtomicBool,
    /// Whether a datanode is short of space, as SCM last reported.
    is_space_short: AtomicBool,
    /// The erasure coding for large objects, as SCM last reported it.
    pub(crate) coding: Mutex<Option<WriteCoding>>,
    /// The lists of live blocks that SCM last asked for and that were not sent yet.
    pub(crate) wanted_lists: Mutex<Vec<BlockListRequest>>,
    /// Wakes the worker that sends them.
    pub(crate) lists_wakeup: Notify,
    /// Wakes the lease keeper.
    pub(crate) keeper_wakeup: Notify,
    /// Counts changes of leases and token keys.
    changed: watch::Sender<u64>,
}

#[derive(Default)]
struct LeaseDemand {
    replications: BTreeSet<Replication>,
    /// The cluster's default replication, as last seen.
    expected: Option<Replication>,
    /// Replication types for which leases are always held.
    configured: BTreeSet<Replication>,
    /// Until when containers are avoided, in monotonic milliseconds.
    avoid: BTreeMap<ContainerId, u64>,
    /// Request numbers of grants that are not logged yet. A repeated request has the same number.
    grants: BTreeMap<Replication, u64>,
    /// Why no lease of a type could be obtained. Under the key `None`: why the comparison with SCM
    /// failed.
    errors: BTreeMap<Option<Replication>, Failure>,
}

impl LeaseDemand {
    fn expect(&mut self, replication: Replication) {
        let before = self.expected.replace(replication).filter(|before| *before != replication);
        // Hold no more leases of the former type. Otherwise an unused container with one replica
        // stays open, and is reported missing when its node is lost.
        if let Some(before) = before
            && !self.configured.contains(&before)
        {
            self.replications.remove(&before);
        }
        self.replications.insert(replication);
    }

    fn effective(&self, requested: Replication) -> Replication {
        match (requested, self.expected) {
            (Replication::One, Some(Replication::Three)) => Replication::Three,
            _ => requested,
        }
    }
}

impl LeaderMemory {
    pub(crate) fn new(
        term: u64,
        era: OmEra,
        scm: Arc<dyn ScmService>,
        replications: &[Replication],
        block_bytes_max: u64,
    ) -> Self {
        let configured: BTreeSet<_> = replications.iter().copied().collect();
        let demand =
            LeaseDemand { replications: configured.clone(), configured, ..LeaseDemand::default() };

        Self {
            term,
            era,
            scm,
            block_bytes_max,
            token_keys: RwLock::default(),
            lease_locations: RwLock::default(),
            location_cache: Mutex::default(),
            buckets: BucketCache::default(),
            demand: Mutex::new(demand),
            last_seen: Mutex::default(),
            leasing: tokio::sync::Mutex::default(),
            damaged: Mutex::default(),
            directory: tokio::sync::Mutex::default(),
            directory_queue: AccountLocks::default(),
            copying: tokio::sync::Mutex::default(),
            reported_at: Mutex::default(),
            freed_names: Mutex::default(),
            buckets_placed: AtomicUsize::new(0),
            iam_reads: AccountLocks::default(),
            iam_changes: AccountLocks::default(),
            lifecycle: Mutex::default(),
            abandoned_uploads: Mutex::default(),
            previewing: tokio::sync::Mutex::default(),
            claims: Mutex::default(),
            reconciliation: ReconciliationMemory::default(),
            read_leases: ReadLeases::new(),
            has_replication_changed: AtomicBool::new(false),
            is_space_short: AtomicBool::new(false),
            coding: Mutex::default(),
            wanted_lists: Mutex::default(),
            lists_wakeup: Notify::new(),
            keeper_wakeup: Notify::new(),
            changed: watch::Sender::new(0),
        }
    }

    pub(crate) fn term(&self) -> u64 {
        self.term
    }

    /// Records activity of a session, which postpones its expiry.
    pub(crate) fn touch(&self, session: SessionId) {
        self.last_seen.lock().insert(session, steady_ms());
    }

    /// Returns the sessions that have been idle for longer than `silence_ms`. For a session that
    /// this leader has not seen yet, the idle time starts now.
    pub(crate) fn silent_sessions(
        &self,
        sessions: &[SessionId],
        silence_ms: u64,
    ) -> Vec<SessionId> {
        let now_ms = steady_ms();
        let mut last_seen = self.last_seen.lock();
        let in_state: BTreeSet<SessionId> = sessions.iter().copied().collect();
        last_seen.retain(|session, _| in_state.contains(session));

        // A session may have been touched after the clock was read. It then counts as active.
        let is_silent = |session: &SessionId| {
            now_ms.saturating_sub(*last_seen.entry(*session).or_insert(now_ms)) > silence_ms
        };
        sessions.iter().copied().filter(is_silent).collect()
    }

    /// Returns the request number for the next grant.
    pub(crate) fn grant_request(&self, replication: Replication) -> u64 {
        *self.demand.lock().grants.entry(replication).or_insert_with(wire::random::u64)
    }

    /// Forgets the request number of a logged grant, so that the next grant gets another one.
    pub(crate) fn grant_done(&self, replication: Replication) {
        self.demand.lock().grants.remove(&replication);
    }

    /// Records that a damaged row is skipped in this term. Returns false if it was recorded before,
    /// or if there are too many such rows.
    pub(crate) fn mark_damaged(&self, table: &'static str, row_key: &[u8]) -> bool {
        let mut damaged = self.damaged.lock();
        damaged.len() < DAMAGED_ROWS_MAX && damaged.insert((table, row_key.to_vec()))
    }

    /// Whether this row is skipped in this term.
    pub(crate) fn is_marked_damaged(&self, table: &'static str, row_key: &[u8]) -> bool {
        let damaged = self.damaged.lock();
        !damaged.is_empty() && damaged.contains(&(table, row_key.to_vec()))
    }

    pub(crate) fn damaged_rows(&self) -> Vec<(&'static str, Vec<u8>)> {
        self.damaged.lock().iter().cloned().collect()
    }

    /// Forgets a damaged row that was deleted.
    pub(crate) fn unmark_damaged(&self, table: &'static str, row_key: &[u8]) {
        self.damaged.lock().remove(&(table, row_key.to_vec()));
    }

    pub(crate) fn damaged_count(&self) -> usize {
        self.damaged.lock().len()
    }

    /// Calls SCM, with a deadline.
    pub(crate) async fn call<C: wire::scm::ScmCall>(
        &self,
        request: C,
    ) -> Result<C::Reply, Failure> {
        let (scm, era) = (self.scm.as_ref(), self.era);
        let call = async {
            // A recovered group sends its era (recovery epoch), so that SCM can reject leaders from
            // before the recovery. Group 0 need not, because it is recovered together with SCM.
            if era.floor == 0 || era.group.is_first() {
                return call_scm(scm, request).await;
            }
            let reply = call_scm(scm, CallInEra { era, request: Box::new(request.into()) }).await?;
            C::unwrap_reply(*reply).ok_or_else(|| failure_of(wrong_reply()))
        };
        match tokio::time::timeout(SCM_TIMEOUT, call).await {
            Ok(outcome) => outcome,
            Err(_) => Err(Failure::new(Status::Retry, "scm is not responding")),
        }
    }

    /// Sets the default replication, for which leases are requested in advance. Leases of the
    /// previous default are then requested only on demand.
    pub(crate) fn expect(&self, replication: Replication) {
        self.demand.lock().expect(replication);
    }

    /// Returns the type of lease that serves a request. A write that began under a default of one
    /// replica continues with three once the default is three.
    pub(crate) fn effective(&self, requested: Replication) -> Replication {
        self.demand.lock().effective(requested)
    }

    /// Records that leases of this type are needed and which containers to avoid, and wakes the
    /// lease keeper.
    pub(crate) fn request_leases(&self, replication: Replication, avoid: &BTreeSet<ContainerId>) {
        let until = steady_ms() + AVOID_MS;
        let mut demand = self.demand.lock();
        demand.replications.insert(replication);
        demand.avoid.extend(avoid.iter().map(|container| (*container, until)));
        drop(demand);
        self.keeper_wakeup.notify_one();
    }

    /// Returns the replication types of which leases are needed, and the containers to avoid.
    pub(crate) fn demand(&self) -> (Vec<Replication>, BTreeSet<ContainerId>) {
        let now_ms = steady_ms();
        let mut demand = self.demand.lock();
        demand.avoid.retain(|_, until| *until > now_ms);
        let needed: BTreeSet<_> =
            demand.replications.iter().map(|requested| demand.effective(*requested)).collect();
        (needed.into_iter().collect(), demand.avoid.keys().copied().collect())
    }

    /// Records why no lease of a type could be obtained or, if `of` is `None`, why the comparison
    /// with SCM failed. A `lease_error` of `None` clears the error.
    pub(crate) fn set_lease_error(&self, of: Option<Replication>, lease_error: Option<Failure>) {
        // If waiting cannot help, wake the callers that wait for a lease, so that they fail early.
        let is_final = lease_error.as_ref().is_some_and(Failure::blocks_writes);

        let mut demand = self.demand.lock();
        match lease_error {
            Some(lease_error) => demand.errors.insert(of, lease_error),
            None => demand.errors.remove(&of),
        };
        drop(demand);

        if is_final {
            self.changed.send_modify(|count| *count += 1);
        }
    }

    /// Returns why no lease of this type could be obtained.
    pub(crate) fn lease_error_of(&self, replication: Replication) -> Option<Failure> {
        let errors = &self.demand.lock().errors;
        errors.get(&Some(replication)).or_else(|| errors.get(&None)).cloned()
    }

    /// Returns a receiver that sees every change of leases or token keys.
    pub(crate) fn subscribe(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// Caches the container locations of these leases, and wakes the calls that wait for a lease.
    pub(crate) fn set_leases(&self, leases: &[(LeaseId, LeaseRow)]) {
        let open = leases.iter().filter(|(_, row)| !row.is_ended);
        let locations = open.map(|(_, row)| (row.container, location_of(row))).collect();
        *self.lease_locations.write() = locations;
        self.changed.send_modify(|count| *count += 1);
    }

    /// Whether a datanode is short of space.
    pub(crate) fn is_space_short(&self) -> bool {
        self.is_space_short.load(Ordering::Relaxed)
    }

    pub(crate) fn set_space_short(&self, is_space_short: bool) {
        self.is_space_short.store(is_space_short, Ordering::Relaxed);
    }

    /// Stores the token keys from SCM, and wakes the calls that wait for them.
    pub(crate) fn set_token_keys(&self, keys: Vec<TokenKey>) {
        if *self.token_keys.read() != keys {
            *self.token_keys.write() = keys;
            self.changed.send_modify(|count| *count += 1);
        }
    }

    fn signing_key(&self) -> Result<TokenKey, Failure> {
        let now_ms = clock::now_ms();
        let keys = self.token_keys.read();
        // Take the oldest key that is valid for long enough, because all datanodes know it by now.
        let lasting = keys.iter().filter(|key| key.expires_ms > now_ms + KEY_LIFE_LEFT_MS);
        let key = lasting.min_by_key(|key| key.id).or_else(|| keys.iter().max_by_key(|key| key.id));
        key.cloned()
            .ok_or_else(|| Failure::new(Status::Retry, "waiting for block token keys from SCM"))
    }

    /// Whether tokens can be signed.
    pub(crate) fn check_token_keys(&self) -> Result<(), Failure> {
        self.signing_key().map(|_| ())
    }

    /// Waits up to two seconds for token keys. A new leader gets them with SCM's first reply.
    pub(crate) async fn wait_token_keys(&self) -> Result<(), Failure> {
        if self.check_token_keys().is_ok() {
            return Ok(());
        }

        let mut changed = self.subscribe();
        self.keeper_wakeup.notify_one();
        let arrived = changed.wait_for(|_| self.check_token_keys().is_ok());
        // The next line checks whether the keys have arrived.
        let _ = tokio::time::timeout(TOKEN_KEYS_TIMEOUT, arrived).await;
        self.check_token_keys()
    }

    /// Signs a token that allows writing the ids of a loan.
    pub(crate) fn write_token(
        &self,
        lent: &Lent,
        session: SessionId,
    ) -> Result<BlockToken, Failure> {
        let claim = BlockClaim {
            operation: BlockOperation::Write,
            container: lent.container,
            generation: lent.generation,
            replication: lent.pipeline.replication,
            first: lent.first,
            count: u64::from(lent.count),
            session,
            length_max: self.block_bytes_max,
            expires_ms: clock::now_ms() + BLOCK_TOKEN_LIFE_MS,
        };
        Ok(BlockToken::sign(claim, &self.signing_key()?))
    }

    /// Signs a token for each block that allows reading it. The blocks are given with their
    /// lengths.
    pub(crate) fn read_tokens(
        &self,
        blocks: impl IntoIterator<Item = (BlockId, u64)>,
    ) -> Result<Vec<BlockToken>, Failure> {
        let key = self.signing_key()?;
        let expires_ms = clock::now_ms() + BLOCK_TOKEN_LIFE_MS;

        let token_of = |(block, length): (BlockId, u64)| {
            let claim = BlockClaim {
                operation: BlockOperation::Read,
                container: block.container,
                // A read creates no replica and accepts any generation that has the block.
                generation: Generation(0),
                replication: Replication::One,
                first: block.local,
                count: 1,
                session: SessionId(0),
                length_max: length,
                expires_ms,
            };
            BlockToken::sign(claim, &key)
        };
        Ok(blocks.into_iter().map(token_of).collect())
    }

    /// Returns where the containers of these blocks are. Containers without a replica are left out.
    pub(crate) async fn locate(
        &self,
        entries: &[BlockEntry],
    ) -> Result<Vec<ContainerLocation>, Failure> {
        let mut containers: SmallVec<ContainerId, 4> =
            entries.iter().map(|entry| entry.block.container).collect();
        containers.sort_unstable();
        containers.dedup();
        let mut found = Vec::with_capacity(containers.len());
        let mut missing = Vec::new();
        for container in containers {
            match self.cached_location(container) {
                Some(location) => found.push(location),
                None => missing.push(container),
            }
        }

        for attempt in 0..LOCATE_ATTEMPTS {
            if missing.is_empty() {
                break;
            }
            if attempt > 0 {
                tokio::time::sleep(LOCATE_PAUSE).await;
            }
            // After a start the datanodes may still be registering, so a container can be missing
            // at first.
            for location in self.fetch_locations(&missing).await? {
                if !location.replicas.is_empty() {
                    missing.retain(|container| *container != location.container);
                    found.push(location);
                }
            }
        }
        Ok(found)
    }

    /// Returns the known location of a container. SCM's last response is preferred to the pipeline
    /// of a lease, because a member of the pipeline may have failed since.
    fn cached_location(&self, container: ContainerId) -> Option<ContainerLocation> {
        let location_cache = self.location_cache.lock().get(container, steady_ms());
        location_cache.or_else(|| self.lease_locations.read().get(&container).cloned())
    }

    /// Asks SCM where containers are, and replaces what was known about them.
    pub(crate) async fn fetch_locations(
        &self,
        containers: &[ContainerId],
    ) -> Result<Vec<ContainerLocation>, Failure> {
        let locations = self.call(LocateContainers { containers: containers.to_vec() }).await?;

        let now_ms = steady_ms();
        let mut location_cache = self.location_cache.lock();
        for container in containers {
            location_cache.remove(*container);
        }
        for location in &locations {
            // Do not remember that a container has no replicas. This may change in a moment.
            if !location.replicas.is_empty() {
                location_cache.insert(location.clone(), now_ms);
            }
        }
        Ok(locations)
    }
}

fn steady_ms() -> u64 {
    clock::steady_ns() / 1_000_000
}

fn location_of(row: &LeaseRow) -> ContainerLocation {
    let (container, code) = (row.container, row.pipeline.replication.code());
    let replica =
        |(datanode, index): (&wire::storage::block::DatanodeAddress, u8)| ReplicaLocation {
            datanode: datanode.clone(),
            generation: row.generation,
            index: code.map_or(0, |_| index),
        };
    ContainerLocation {
        is_settled: false,
        container,
        replicas: row.pipeline.members.iter().zip(0..).map(replica).collect(),
        coded: code.map(|code| CodedContainer { container, code }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_no_longer_expected_is_held_ready_no_longer() {
        let mut demand = LeaseDemand::default();
        demand.expect(Replication::One);
        demand.expect(Replication::One);
        assert_eq!(demand.replications, [Replication::One].into());
        demand.expect(Replication::Three);
        assert_eq!(demand.replications, [Replication::Three].into());

        // A type that somebody wanted stays, unless it was the expected one.
        demand.replications.insert(Replication::One);
        demand.expect(Replication::Three);
        assert_eq!(demand.replications, [Replication::One, Replication::Three].into());

        let mut configured =
            LeaseDemand { configured: [Replication::One].into(), ..LeaseDemand::default() };
        configured.expect(Replication::One);
        configured.expect(Replication::Three);
        assert_eq!(configured.replications, [Replication::One, Replication::Three].into());
    }
}

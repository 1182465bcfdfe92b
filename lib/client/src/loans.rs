//! The block ids that OM has lent to this gateway. Writers take them one by one.
//!
//! A loan is fetched before it is needed, and its ids are used in order. The gateway gives a loan
//! up when its token is about to expire, when a datanode refused its container, when the container
//! was degraded, or when its session has ended. The unused ids go back to OM. If possible, a writer
//! gets no loan whose pipeline has a datanode that is suspected or full.
//!
//! A block goes to the first loan whose datanodes are idle, so a store with one writer fills one
//! container, and short blocks share syncs. If all are busy, the block goes to those with the least
//! work under way, and OM is asked for an *extra* loan in another container. That goes on until SCM
//! says that all disks are in use.
//!
//! Invariants:
//! * An id is handed out only once.
//! * Only one call at a time asks for a loan of a kind, and all writers may use the loan.
//!
//! Not here: what happens to an id (see `key_writer`).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use wire::block::{BlockToken, Pipeline, Replication};
use wire::clock;
use wire::erasure::ErasureCode;
use wire::ids::{BlockId, ContainerId, DatanodeId, LocalId, SessionId};
use wire::limits::{LOAN_IDS_MAX, LOAN_USE_MS};
use wire::om::{Loan, ReleaseBlocks, TakeLoan};
use wire::status::{Failure, Status};

use crate::admission::weight;
use crate::error::failure_of;
use crate::health::HealthMonitor;
use crate::load::{DatanodeLoads, LoadCounter, LoadGuard};
use crate::session::Session;

/// The next loan is fetched when fewer ids than this are left.
const LOW_WATER: u32 = 96;
/// Maximum number of containers that OM is asked to avoid, because they refused a write or were
/// degraded. Older ones are forgotten, since they are closed by then.
const AVOID_MAX: usize = CONTAINERS_MAX;
/// How long a writer waits for a loan that avoids certain datanodes. A write may take three
/// seconds, and giving up a slow replica takes two of them. This is half of the rest.
const AVOIDING_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a writer waits for a loan in a coded container. Busy disks may need seconds to log it,
/// and replicas would make them busier. If there is no such container, OM says so at once.
const CODED_TIMEOUT: Duration = Duration::from_secs(5);
/// If no loan avoids certain datanodes, it is this long before one is asked for again.
const AVOIDING_PAUSE: Duration = Duration::from_secs(1);
/// How many times one writer asks for such a loan. Other writers may use up the ids before it gets
/// one.
const AVOIDING_ATTEMPTS: usize = 3;
/// Maximum number of containers of one kind that a gateway writes to. That many hard disks fill a
/// network of 40 Gbit/s.
const CONTAINERS_MAX: usize = 64;
/// No loan is fetched ahead while this many at hand are of no use, because they have a datanode that
/// is avoided.
const USELESS_LOANS_MAX: usize = 8;
/// Maximum number of loans of one kind.
const LOANS_MAX: usize = CONTAINERS_MAX + 2 * USELESS_LOANS_MAX;
/// Blocks shorter than this many bytes share datanodes until these have this much under way.
const SHARED_BYTES: u64 = 1 << 20;
/// How long a long block waits for an extra loan before it goes to busy datanodes.
const EXTRA_TIMEOUT: Duration = Duration::from_millis(250);
/// If there is no extra loan, it is this long before one is asked for again.
const EXTRA_PAUSE: Duration = Duration::from_secs(2);
/// How long a datanode that lacked space is avoided. SCM knows of it by then.
const FULL_DATANODE_TTL: Duration = Duration::from_secs(10);

/// A block to write: its id, its datanodes, and the token that permits the write.
#[derive(Debug)]
pub(crate) struct LentBlock {
    pub(crate) block: BlockId,
    pub(crate) token: BlockToken,
    pub(crate) pipeline: Arc<Pipeline>,
    /// The session to which the id was lent. The block can be committed only in that session.
    pub(crate) session: SessionId,
    /// Counts the block as work under way.
    _load: LoadGuard,
}

/// What a loan is fetched for. One fetch for each purpose runs at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum FetchPurpose {
    /// More ids, on any datanodes.
    Any,
    /// Ids that avoid datanodes that failed.
    Avoiding,
    /// Ids in another container than those at hand.
    Extra,
}

/// A loan that is being fetched, for all who wait for it. Returns whether it avoids the datanodes
/// that it should.
type LoanFetch = Shared<BoxFuture<'static, Result<bool, Failure>>>;

/// All loans of a gateway.
pub(crate) struct Loans {
    session: Arc<Session>,
    health: Arc<HealthMonitor>,
    /// Until when each datanode that lacked space is avoided.
    full: Mutex<BTreeMap<DatanodeId, Instant>>,
    /// Bytes under way.
    loads: DatanodeLoads,
    pools: Mutex<BTreeMap<Replication, LoanPool>>,
    avoid: Mutex<VecDeque<ContainerId>>,
}

#[derive(Default)]
struct LoanPool {
    loans: VecDeque<OpenLoan>,
    fetches: BTreeMap<FetchPurpose, LoanFetch>,
    /// Until when no extra loan is asked for.
    extra_paused_until: Option<Instant>,
    /// Datanodes that no loan could avoid, and until when that is believed.
    unavoidable: Option<(BTreeSet<DatanodeId>, Instant)>,
}

struct OpenLoan {
    loan: Loan,
    pipeline: Arc<Pipeline>,
    session: SessionId,
    used: u16,
    taken_ms: u64,
    /// The bytes under way in this loan, and then on each of its datanodes.
    loads: Arc<[LoadCounter]>,
}

impl LoanPool {
    fn containers(&self) -> BTreeSet<ContainerId> {
        self.loans.iter().map(|open| open.loan.container).collect()
    }

    /// Returns the place of the best loan for a block of `length` bytes, and whether its datanodes
    /// are busy.
    fn choose(&self, length: u64, avoided: &BTreeSet<DatanodeId>) -> Option<(usize, bool)> {
        let allowed = self.loans.iter().enumerate().filter(|(_, open)| open.avoids(avoided));

        // Load is no reason to write fewer replicas.
        let width = allowed.clone().next()?.1.width();
        let allowed = allowed.filter(|(_, open)| open.width() >= width);

        let idle_below = if length < SHARED_BYTES { SHARED_BYTES * width as u64 } else { 1 };
        if let Some((at, _)) = allowed.clone().find(|(_, open)| open.load().0 < idle_below) {
            return Some((at, false));
        }
        let least_busy = allowed.min_by_key(|(_, open)| (Reverse(open.width()), open.load()));
        least_busy.map(|(at, _)| (at, true))
    }

    fn may_fetch_extra(&self) -> bool {
        self.extra_paused_until.is_none_or(|until| until <= Instant::now())
            && self.loans.len() < CONTAINERS_MAX
    }
}

impl OpenLoan {
    fn is_usable(&self, session: SessionId, now_ms: u64) -> bool {
        self.left() > 0 && self.session == session && now_ms.abs_diff(self.taken_ms) < LOAN_USE_MS
    }

    fn left(&self) -> u16 {
        self.loan.count - self.used
    }

    fn width(&self) -> usize {
        self.pipeline.members.len()
    }

    /// Returns the bytes under way on all its datanodes together, and those in this loan. The
    /// latter tell the disks of one datanode apart.
    fn load(&self) -> (u64, u64) {
        let bytes = |counter: &LoadCounter| counter.load(Ordering::Relaxed);
        (self.loads[1..].iter().map(bytes).sum(), bytes(&self.loads[0]))
    }

    fn avoids(&self, datanodes: &BTreeSet<DatanodeId>) -> bool {
        datanodes.is_empty()
            || !self.pipeline.members.iter().any(|member| datanodes.contains(&member.id))
    }
}

impl Loans {
    pub(crate) fn new(session: Arc<Session>, health: Arc<HealthMonitor>) -> Arc<Self> {
        let (full, loads, pools, avoid) = Default::default();
        Arc::new(Self { session, health, full, loads, pools, avoid })
    }

    /// Records that datanodes work but have no space.
    pub(crate) fn note_full(&self, datanodes: BTreeSet<DatanodeId>) {
        let until = Instant::now() + FULL_DATANODE_TTL;
        self.full.lock().extend(datanodes.into_iter().map(|datanode| (datanode, until)));
    }

    fn full(&self) -> Vec<DatanodeId> {
        let mut full = self.full.lock();
        full.retain(|_, until| *until > Instant::now());
        full.keys().copied().collect()
    }

    /// Returns the datanodes that should get no new blocks.
    pub(crate) fn avoided(&self) -> BTreeSet<DatanodeId> {
        let mut avoided = self.health.avoided();
        avoided.extend(self.full());
        avoided
    }

    pub(crate) fn session(&self) -> &Arc<Session> {
        &self.session
    }

    /// Returns about how many disks the loans at hand lead to. A datanode may have several.
    pub(crate) fn disk_count(&self) -> usize {
        let pools = self.pools.lock();
        let loans = pools.values().flat_map(|pool| &pool.loans);
        let members = loans.flat_map(|open| &open.pipeline.members);
        let datanodes: BTreeSet<DatanodeId> = members.map(|member| member.id).collect();
        pools.values().map(|pool| pool.containers().len()).fold(datanodes.len(), usize::max)
    }

    /// Returns an id for a block of about `length` bytes, from a loan at hand or a new one. It
    /// avoids datanodes that are suspected or full, if possible.
    pub(crate) async fn take(
        self: &Arc<Self>,
        replication: Replication,
        length: u64,
    ) -> Result<LentBlock, Failure> {
        let failed = self.avoided();
        if length >= SHARED_BYTES {
            // After the timeout, the least busy loan at hand is used.
            let _ = timeout(EXTRA_TIMEOUT, self.fetch_until_idle(replication, &failed)).await;
        }

        if !failed.is_empty()
            && let Some(block) = self.take_avoiding(replication, length, &failed).await
        {
            return Ok(block);
        }

        loop {
            if let Some(block) = self.take_cached(replication, length, &BTreeSet::new()) {
                return Ok(block);
            }
            self.fetch(replication, FetchPurpose::Any, BTreeSet::new()).await?;
        }
    }

    /// Returns an id in a coded container, if there is one without a datanode that is avoided.
    pub(crate) async fn take_coded(
        self: &Arc<Self>,
        code: ErasureCode,
        length: u64,
    ) -> Option<LentBlock> {
        let (replication, failed) = (Replication::Coded(code), self.avoided());
        let _ = timeout(EXTRA_TIMEOUT, self.fetch_until_idle(replication, &failed)).await;
        self.take_avoiding(replication, length, &failed).await
    }

    /// Fetches extra loans until one at hand has idle datanodes, or there are no more.
    async fn fetch_until_idle(
        self: &Arc<Self>,
        replication: Replication,
        avoided: &BTreeSet<DatanodeId>,
    ) {
        let wants_extra = |pool: &LoanPool| {
            pool.may_fetch_extra()
                && pool.choose(SHARED_BYTES, avoided).is_some_and(|(_, is_busy)| is_busy)
        };
        while self.pools.lock().get(&replication).is_some_and(wants_extra) {
            if self.fetch(replication, FetchPurpose::Extra, avoided.clone()).await.is_err() {
                return;
            }
        }
    }

    /// Returns an id whose pipeline has none of `datanodes`, if there is one or a new loan soon
    /// brings one.
    pub(crate) async fn take_avoiding(
        self: &Arc<Self>,
        replication: Replication,
        length: u64,
        datanodes: &BTreeSet<DatanodeId>,
    ) -> Option<LentBlock> {
        for _ in 0..AVOIDING_ATTEMPTS {
            if let Some(block) = self.take_cached(replication, length, datanodes) {
                return Some(block);
            }
            if self.is_unavoidable(replication, datanodes) {
                return None;
            }

            let fetch = self.fetch(replication, FetchPurpose::Avoiding, datanodes.clone());
            let limit = replication.code().map_or(AVOIDING_TIMEOUT, |_| CODED_TIMEOUT);
            let fetched = timeout(limit, fetch).await;
            if !matches!(fetched, Ok(Ok(true))) {
                break;
            }
        }

        let block = self.take_cached(replication, length, datanodes);
        if block.is_none() {
            let until = Instant::now() + AVOIDING_PAUSE;
            self.pools.lock().entry(replication).or_default().unavoidable =
                Some((datanodes.clone(), until));
        }
        block
    }

    fn is_unavoidable(&self, replication: Replication, datanodes: &BTreeSet<DatanodeId>) -> bool {
        let pools = self.pools.lock();
        let unavoidable = pools.get(&replication).and_then(|pool| pool.unavoidable.as_ref());
        unavoidable
            .is_some_and(|(fewer, until)| fewer.is_subset(datanodes) && *until > Instant::now())
    }

    /// Gives up the loans of a container that refused a block or was degraded, and asks OM to avoid
    /// the container.
    pub(crate) fn leave(self: &Arc<Self>, container: ContainerId) {
        {
            let mut avoid = self.avoid.lock();
            if !avoid.contains(&container) {
                if avoid.len() == AVOID_MAX {
                    avoid.pop_front();
                }
                avoid.push_back(container);
            }
        }

        let mut left = Vec::new();
        for pool in self.pools.lock().values_mut() {
            let (leave, keep): (VecDeque<_>, _) =
                pool.loans.drain(..).partition(|open| open.loan.container == container);
            pool.loans = keep;
            if !leave.is_empty() {
                pool.extra_paused_until = None;
            }
            left.extend(leave);
        }
        self.return_loans(left);
    }

    /// Gives up all loans at hand if they are in several containers. A restart closes many
    /// containers at once, and a writer could not try them all in turn.
    pub(crate) fn return_all(self: &Arc<Self>, replication: Replication) {
        let mut pools = self.pools.lock();
        let pool = pools.entry(replication).or_default();
        if pool.containers().len() > 1 {
            let left = pool.loans.drain(..).collect();
            drop(pools);
            self.return_loans(left);
        }
    }

    fn take_cached(
        self: &Arc<Self>,
        replication: Replication,
        length: u64,
        datanodes: &BTreeSet<DatanodeId>,
    ) -> Option<LentBlock> {
        let session = self.session.id();
        let now_ms = clock::now_ms();
        let mut left = Vec::new();
        let mut pools = self.pools.lock();
        let pool = pools.entry(replication).or_default();

        if !pool.loans.iter().all(|open| open.is_usable(session, now_ms)) {
            let (keep, leave): (VecDeque<_>, VecDeque<_>) =
                pool.loans.drain(..).partition(|open| open.is_usable(session, now_ms));
            pool.loans = keep;
            left.extend(leave);
        }

        let chosen = pool.choose(length, datanodes);
        let taken = chosen.map(|(at, _)| {
            let open = &mut pool.loans[at];
            let local = LocalId(open.loan.first.0 + u64::from(open.used));
            open.used += 1;
            LentBlock {
                block: BlockId { container: open.loan.container, local },
                token: open.loan.token.clone(),
                pipeline: open.pipeline.clone(),
                session,
                _load: LoadGuard::new(open.loads.clone(), weight(length)),
            }
        });

        // Fetch the next loan before the ids run out, and an extra one if all datanodes are busy.
        let good = pool.loans.iter().filter(|open| open.avoids(datanodes));
        let has_room = pool.loans.len() - good.clone().count() < USELESS_LOANS_MAX;
        let is_low = good.map(|open| u32::from(open.left())).sum::<u32>() < LOW_WATER;
        let purpose = match chosen {
            Some(_) if is_low && has_room && datanodes.is_empty() => Some(FetchPurpose::Any),
            Some(_) if is_low && has_room => Some(FetchPurpose::Avoiding),
            Some((_, true)) if pool.may_fetch_extra() => Some(FetchPurpose::Extra),
            _ => None,
        };
        drop(pools);
        if let Some(purpose) = purpose {
            // The fetch continues in its own task.
            drop(self.fetch(replication, purpose, datanodes.clone()));
        }

        left.retain(|open| open.left() > 0 && open.session == session);
        self.return_loans(left);
        taken
    }

    /// Fetches a loan, or joins a fetch that is in progress.
    fn fetch(
        self: &Arc<Self>,
        replication: Replication,
        purpose: FetchPurpose,
        datanodes: BTreeSet<DatanodeId>,
    ) -> LoanFetch {
        let mut pools = self.pools.lock();
        let pool = pools.entry(replication).or_default();
        if let Some(fetch) = pool.fetches.get(&purpose) {
            return fetch.clone();
        }
        let is_extra = purpose == FetchPurpose::Extra;
        let held = if is_extra { pool.containers() } else { BTreeSet::new() };

        let loans = self.clone();
        // This needs its own task, so that the loan is not lost when a writer stops waiting for it.
        let task = platform::task::spawn(async move {
            let outcome = loans.fetch_one(replication, datanodes, &held).await;
            if let Err(failure) = &outcome {
                tracing::debug!(%failure, ?purpose, "a loan could not be had");
            }

            let mut pools = loans.pools.lock();
            let pool = pools.entry(replication).or_default();
            pool.fetches.remove(&purpose);
            if is_extra && (outcome != Ok(true) || pool.containers().is_subset(&held)) {
                pool.extra_paused_until = Some(Instant::now() + EXTRA_PAUSE);
            }
            outcome
        });

        let ended = || Failure::new(Status::Retry, "the gateway is shutting down");
        let fetch =
            task.map(move |outcome| outcome.unwrap_or_else(|_| Err(ended()))).boxed().shared();
        pool.fetches.insert(purpose, fetch.clone());
        fetch
    }

    async fn fetch_one(
        self: &Arc<Self>,
        replication: Replication,
        datanodes: BTreeSet<DatanodeId>,
        held: &BTreeSet<ContainerId>,
    ) -> Result<bool, Failure> {
        let avoid: Vec<ContainerId> = self.avoid.lock().iter().copied().collect();
        let avoid_datanodes: Vec<DatanodeId> = datanodes.iter().copied().collect();
        // The loan belongs to the session that the context names.
        let session = Mutex::new(self.session.id());
        let make = |context: wire::om::WriteContext| {
            *session.lock() = context.session;
            TakeLoan {
                context,
                replication,
                count: LOAN_IDS_MAX,
                avoid: avoid.clone(),
                avoid_datanodes: avoid_datanodes.clone(),
                held: held.iter().copied().collect(),
                full_datanodes: self
                    .full()
                    .into_iter()
                    .filter(|it| datanodes.contains(it))
                    .collect(),
            }
        };

        let taken_ms = clock::now_ms();
        let loan = self.session.command(make).await.map_err(failure_of)?;
        let pipeline = Arc::new(loan.pipeline.clone());
        let session = *session.lock();
        pipeline.members.iter().for_each(|member| self.health.introduce(member));
        let of_members = pipeline.members.iter().map(|member| self.loads.of(member.id));
        let loads = std::iter::once(LoadCounter::default()).chain(of_members).collect();
        let open = OpenLoan { loan, pipeline, session, used: 0, taken_ms, loads };

        // The container may have been given up while OM answered. But if OM lends it although it
        // was asked to avoid it, there is no other.
        let container = open.loan.container;
        if !avoid.contains(&container) && self.avoid.lock().contains(&container) {
            self.return_loans(vec![open]);
            return Ok(true);
        }

        let avoids = open.avoids(&datanodes);
        let mut left = Vec::new();
        {
            let mut pools = self.pools.lock();
            let loans = &mut pools.entry(replication).or_default().loans;
            loans.push_back(open);
            if loans.len() > LOANS_MAX {
                left.extend(loans.pop_front());
            }
        }
        self.return_loans(left);
        Ok(avoids)
    }

    fn return_loans(self: &Arc<Self>, loans: Vec<OpenLoan>) {
        if loans.is_empty() {
            return;
        }
        let session = self.session.clone();
        platform::task::spawn(async move {
            for open in loans {
                // Return only ids that were never handed out, because a writer may still commit the
                // others. If this fails, OM takes the ids back when the loan expires or the session
                // ends.
                let unused = open.loan.first.0 + u64::from(open.used)
                    ..open.loan.first.0 + u64::from(open.loan.count);
                let blocks: Vec<BlockId> = unused
                    .map(|local| BlockId { container: open.loan.container, local: LocalId(local) })
                    .collect();
                let make = |context| ReleaseBlocks {
                    context,
                    blocks: blocks.clone(),
                    loan: None,
                    staged: None,
                };
                if let Err(error) = session.command(make).await {
                    tracing::debug!(loan = %open.loan.id, %error, "a loan could not be returned");
                }
            }
        });
    }
}

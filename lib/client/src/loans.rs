//! The block ids that OM has lent to this gateway. Writers take them one by one.
//!
//! A loan is fetched before it is needed, and its ids are used in order. The gateway gives a loan
//! up when its token is about to expire, when a datanode refused its container, when the container
//! was degraded, or when its session has ended. The unused ids go back to OM. If possible, a writer
//! gets no loan whose pipeline has a datanode that failed recently.
//!
//! Invariants:
//! * An id is handed out only once.
//! * Only one call at a time asks for a loan of a kind, and all writers may use the loan.
//!
//! Not here: what happens to an id (see `key_writer`).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use wire::block::{BlockToken, Pipeline, Replication};
use wire::clock;
use wire::ids::{BlockId, ContainerId, DatanodeId, LocalId, SessionId};
use wire::limits::{LOAN_IDS_MAX, LOAN_USE_MS};
use wire::om::{Loan, ReleaseBlocks, TakeLoan};
use wire::status::{Failure, Status};

use crate::error::failure_of;
use crate::failed_nodes::FailedNodes;
use crate::session::Session;

/// The next loan is fetched when fewer ids than this are left.
const LOW_WATER: u32 = 96;
/// Maximum number of containers that OM is asked to avoid, because they refused a write or were
/// degraded. Older ones are forgotten, since they are closed by then.
const AVOID_MAX: usize = 16;
/// How long a writer waits for a loan that avoids certain datanodes. A write may take three
/// seconds, and giving up a slow replica takes two of them. This is half of the rest.
const AVOIDING_TIMEOUT: Duration = Duration::from_millis(500);
/// If no loan avoids certain datanodes, it is this long before one is asked for again.
const AVOIDING_PAUSE: Duration = Duration::from_secs(1);
/// How many times one writer asks for such a loan. Other writers may use up the ids before it gets
/// one.
const AVOIDING_ATTEMPTS: usize = 3;
/// Maximum number of loans of one kind. Two are usual: one in use and one fetched ahead.
const LOANS_MAX: usize = 16;

/// A block to write: its id, its datanodes, and the token that permits the write.
#[derive(Debug, Clone)]
pub(crate) struct LentBlock {
    pub(crate) block: BlockId,
    pub(crate) token: BlockToken,
    pub(crate) pipeline: Arc<Pipeline>,
    /// The session to which the id was lent. The block can be committed only in that session.
    pub(crate) session: SessionId,
}

/// A loan that is being fetched, for all who wait for it. Returns whether it avoids the datanodes
/// that it should.
type LoanFetch = Shared<BoxFuture<'static, Result<bool, Failure>>>;

/// All loans of a gateway.
pub(crate) struct Loans {
    session: Arc<Session>,
    failed: Arc<FailedNodes>,
    pools: Mutex<BTreeMap<Replication, LoanPool>>,
    avoid: Mutex<VecDeque<ContainerId>>,
}

#[derive(Default)]
struct LoanPool {
    loans: VecDeque<OpenLoan>,
    /// The loans being fetched: one that avoids datanodes that failed, and one on any datanodes.
    avoiding: Option<LoanFetch>,
    any: Option<LoanFetch>,
    /// Datanodes that no loan could avoid, and until when that is believed.
    unavoidable: Option<(BTreeSet<DatanodeId>, Instant)>,
}

struct OpenLoan {
    loan: Loan,
    pipeline: Arc<Pipeline>,
    session: SessionId,
    used: u16,
    taken_ms: u64,
}

impl OpenLoan {
    fn is_usable(&self, session: SessionId, now_ms: u64) -> bool {
        self.left() > 0 && self.session == session && now_ms.abs_diff(self.taken_ms) < LOAN_USE_MS
    }

    fn left(&self) -> u16 {
        self.loan.count - self.used
    }

    fn avoids(&self, datanodes: &BTreeSet<DatanodeId>) -> bool {
        datanodes.is_empty()
            || !self.pipeline.members.iter().any(|member| datanodes.contains(&member.id))
    }
}

impl Loans {
    pub(crate) fn new(session: Arc<Session>, failed: Arc<FailedNodes>) -> Arc<Self> {
        Arc::new(Self { session, failed, pools: Mutex::default(), avoid: Mutex::default() })
    }

    pub(crate) fn session(&self) -> &Arc<Session> {
        &self.session
    }

    /// Returns one id, from a loan at hand or a new one. It avoids datanodes that failed recently,
    /// if possible.
    pub(crate) async fn take(
        self: &Arc<Self>,
        replication: Replication,
    ) -> Result<LentBlock, Failure> {
        let failed = self.failed.all();
        if !failed.is_empty()
            && let Some(block) = self.take_avoiding(replication, &failed).await
        {
            return Ok(block);
        }

        // If many datanodes failed, no pipeline may avoid them all. Then avoid only the one that
        // failed last.
        if failed.len() > 1
            && let Some(latest) = self.failed.latest()
            && let Some(block) = self.take_avoiding(replication, &BTreeSet::from([latest])).await
        {
            return Ok(block);
        }

        loop {
            if let Some(block) = self.take_cached(replication, &BTreeSet::new()) {
                return Ok(block);
            }
            self.fetch(replication, BTreeSet::new()).await?;
        }
    }

    /// Returns an id whose pipeline has none of `datanodes`, if there is one or a new loan soon
    /// brings one.
    pub(crate) async fn take_avoiding(
        self: &Arc<Self>,
        replication: Replication,
        datanodes: &BTreeSet<DatanodeId>,
    ) -> Option<LentBlock> {
        for _ in 0..AVOIDING_ATTEMPTS {
            if let Some(block) = self.take_cached(replication, datanodes) {
                return Some(block);
            }
            if self.is_unavoidable(replication, datanodes) {
                return None;
            }

            let fetched =
                timeout(AVOIDING_TIMEOUT, self.fetch(replication, datanodes.clone())).await;
            if !matches!(fetched, Ok(Ok(true))) {
                break;
            }
        }

        let block = self.take_cached(replication, datanodes);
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
            left.extend(leave);
        }
        self.return_loans(left);
    }

    fn take_cached(
        self: &Arc<Self>,
        replication: Replication,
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

        let taken = pool.loans.iter_mut().find(|open| open.avoids(datanodes)).map(|open| {
            let local = LocalId(open.loan.first.0 + u64::from(open.used));
            open.used += 1;
            LentBlock {
                block: BlockId { container: open.loan.container, local },
                token: open.loan.token.clone(),
                pipeline: open.pipeline.clone(),
                session,
            }
        });

        // Fetch the next loan before the ids run out.
        let good = pool.loans.iter().filter(|open| open.avoids(datanodes));
        let is_low = good.map(|open| u32::from(open.left())).sum::<u32>() < LOW_WATER;
        let has_room = pool.loans.len() < LOANS_MAX / 2;
        drop(pools);
        if taken.is_some() && is_low && has_room {
            // The fetch continues in its own task.
            drop(self.fetch(replication, datanodes.clone()));
        }

        left.retain(|open| open.left() > 0 && open.session == session);
        self.return_loans(left);
        taken
    }

    /// Fetches a loan, or joins a fetch that is in progress.
    fn fetch(
        self: &Arc<Self>,
        replication: Replication,
        datanodes: BTreeSet<DatanodeId>,
    ) -> LoanFetch {
        let mut pools = self.pools.lock();
        let pool = pools.entry(replication).or_default();
        let avoids = !datanodes.is_empty();
        let slot = if avoids { &mut pool.avoiding } else { &mut pool.any };
        if let Some(fetch) = slot {
            return fetch.clone();
        }

        let loans = self.clone();
        // This needs its own task, so that the loan is not lost when a writer stops waiting for it.
        let task = platform::task::spawn(async move {
            let outcome = loans.fetch_one(replication, datanodes).await;
            if let Err(failure) = &outcome {
                tracing::debug!(%failure, "a loan could not be had");
            }
            let mut pools = loans.pools.lock();
            let pool = pools.entry(replication).or_default();
            *(if avoids { &mut pool.avoiding } else { &mut pool.any }) = None;
            outcome
        });

        let ended = || Failure::new(Status::Retry, "the gateway is shutting down");
        let fetch =
            task.map(move |outcome| outcome.unwrap_or_else(|_| Err(ended()))).boxed().shared();
        *slot = Some(fetch.clone());
        fetch
    }

    async fn fetch_one(
        self: &Arc<Self>,
        replication: Replication,
        datanodes: BTreeSet<DatanodeId>,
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
            }
        };

        let taken_ms = clock::now_ms();
        let loan = self.session.command(make).await.map_err(failure_of)?;
        let pipeline = Arc::new(loan.pipeline.clone());
        let session = *session.lock();
        let open = OpenLoan { loan, pipeline, session, used: 0, taken_ms };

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
                let make = |context| ReleaseBlocks { context, blocks: blocks.clone(), loan: None };
                if let Err(error) = session.command(make).await {
                    tracing::debug!(loan = %open.loan.id, %error, "a loan could not be returned");
                }
            }
        });
    }
}

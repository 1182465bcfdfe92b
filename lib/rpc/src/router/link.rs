//! Calls to an OM group other than group 0, with a circuit breaker.
//!
//! A waiting request holds a connection and memory in the gateway. If one group is unavailable, its
//! requests would accumulate until the buckets of healthy groups could not be served either.
//!
//! So a call that has waited for a second triggers a health check (*probe*) of the group. The group
//! is *down* if it has no leader, if its leader's disk hangs, or if its leader cannot reach group
//! 0, which must confirm the permissions of every request. While it is down, most calls fail
//! immediately, with two exceptions:
//!
//! * Up to 64 commits of uploads keep waiting, because their clients would have to upload the data
//!   again.
//! * Up to 64 other calls that serve client requests wait during the first 10 s, to ride out a long
//!   election.
//!
//! A group that is only slow is not down. A group with a single voter whose disk hangs may still
//! serve reads, and is then down only for writes. No group is marked down while group 0 itself is
//! unresponsive: all buckets are unavailable then, so failing early would help none.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::{BoxFuture, join};
use platform::{task, watch};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout};
use wire::host::HostPort;
use wire::ids::OmGroupId;
use wire::om::{ListOmGroups, OmGroupHealth, OmReply, OmRequest, ProbeOmGroup, Route};
use wire::status::{Failure, Status};

use crate::failover::{HEDGE_DELAY, OmClient};
use crate::service::{CallError, OmService, call_om};

/// How long a call waits before it triggers a probe of the group.
const PROBE_DELAY: Duration = Duration::from_secs(1);
/// A group is down if it responds to no probe in this time. An election takes one to two seconds.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of commits that wait for a group that is down. They hold only their connections,
/// and their clients would have to send the bodies again.
const WAITING_COMMITS_MAX: usize = 64;

/// Maximum number of other calls that wait for a group that is down.
const WAITING_CALLS_MAX: usize = 64;
/// How long those other calls may wait after the group is marked down. Under moderate load, a long
/// election or a brief network outage then fails no request.
const GRACE: Duration = Duration::from_secs(10);

/// Whether a call may wait for a group that is down.
#[derive(Clone, Copy)]
enum Waiting {
    Never,
    DuringGrace,
    Always,
}

/// The client of one group.
pub(super) struct GroupLink {
    this: Weak<Self>,
    id: OmGroupId,
    client: Arc<OmClient>,
    first_group: Arc<dyn OmService>,
    has_peers: AtomicBool,
    is_probing: AtomicBool,
    /// Whether a call about a bucket got a response since the last probe began.
    has_answered: AtomicBool,
    down_since: watch::Sender<Option<Instant>>,
    /// Whether the group serves reads although it is down for writes.
    serves_reads: AtomicBool,
    waiting_calls: Semaphore,
    waiting_commits: Semaphore,
}

impl GroupLink {
    pub(super) fn new(
        id: OmGroupId,
        client: Arc<OmClient>,
        first_group: Arc<dyn OmService>,
    ) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            this: this.clone(),
            id,
            client,
            first_group,
            has_peers: AtomicBool::new(false),
            is_probing: AtomicBool::new(false),
            has_answered: AtomicBool::new(false),
            down_since: watch::Sender::new(None),
            serves_reads: AtomicBool::new(false),
            waiting_calls: Semaphore::new(WAITING_CALLS_MAX),
            waiting_commits: Semaphore::new(WAITING_COMMITS_MAX),
        })
    }

    pub(super) fn learn(&self, address: &HostPort) {
        self.client.learn(address);
        self.has_peers.store(true, Ordering::Release);
    }

    /// Asks group 0 where the group's replicas are.
    async fn find_peers(&self) {
        let groups = call_om(&*self.first_group, ListOmGroups {}).await.unwrap_or_default();
        for group in groups.iter().filter(|group| group.id == self.id) {
            group.record.members.values().for_each(|address| self.learn(address));
        }
    }

    /// Probes the group once.
    async fn is_down(&self) -> bool {
        self.has_answered.store(false, Ordering::Relaxed);
        let probe = async {
            let _ = timeout(HEDGE_DELAY, self.find_peers()).await;
            call_om(&*self.client, ProbeOmGroup {}).await
        };
        // Probe group 0 too. If it is slow, this group may only have been waiting for it.
        let first = timeout(PROBE_DELAY, call_om(&*self.first_group, ProbeOmGroup {}));
        let (own, first) = join(timeout(PROBE_TIMEOUT, probe), first).await;

        let health = own.ok().and_then(Result::ok);
        self.serves_reads.store(health == Some(OmGroupHealth::WritesStalled), Ordering::Relaxed);
        let serves = health.map_or_else(
            || self.has_answered.load(Ordering::Relaxed),
            |health| health == OmGroupHealth::Serving,
        );
        !serves && (matches!(first, Ok(Ok(_))) || self.down_since.borrow().is_some())
    }

    /// Probes the group until it is not down.
    async fn probe(link: Weak<Self>) {
        while let Some(link) = link.upgrade() {
            let pause = sleep(PROBE_DELAY);
            let is_down = link.is_down().await;
            if is_down != link.down_since.borrow().is_some() {
                link.down_since.send_replace(is_down.then(Instant::now));
                match is_down {
                    true => tracing::warn!(group = %link.id, "an OM group stopped responding"),
                    false => tracing::info!(group = %link.id, "an OM group is responding again"),
                }
            }

            pause.await;
            if !is_down {
                return link.is_probing.store(false, Ordering::Release);
            }
        }
    }

    /// Returns the semaphore that limits such calls while the group is down, or `None` if they may
    /// not wait.
    fn wait_slots(&self, waiting: Waiting) -> Option<&Semaphore> {
        match waiting {
            Waiting::Never => None,
            Waiting::Always => Some(&self.waiting_commits),
            Waiting::DuringGrace => {
                let is_recent = self.down_since.borrow().is_none_or(|at| at.elapsed() < GRACE);
                is_recent.then_some(&self.waiting_calls)
            }
        }
    }

    /// Resolves when a waiting call should be abandoned.
    async fn abandoned<'a>(&'a self, waiting: Waiting, mut place: Option<SemaphorePermit<'a>>) {
        sleep(PROBE_DELAY).await;
        let mut down_since = self.down_since.subscribe();
        loop {
            if !self.is_probing.swap(true, Ordering::AcqRel) {
                task::spawn(Self::probe(self.this.clone()));
            }
            if timeout(PROBE_DELAY, down_since.wait_for(Option::is_some)).await.is_ok() {
                place =
                    self.wait_slots(waiting).and_then(|it| place.or_else(|| it.try_acquire().ok()));
                if place.is_none() {
                    return;
                }
                sleep(PROBE_DELAY).await;
            }
        }
    }

    fn failure(&self, status: Status, why: &str) -> CallError {
        Failure::new(status, format!("OM group {}: {why}", self.id)).into()
    }
}

impl OmService for GroupLink {
    fn handle(&self, request: OmRequest) -> BoxFuture<'_, Result<OmReply, CallError>> {
        Box::pin(async move {
            use OmRequest::{
                CommitKey, CommitPart, CreateBucket, EndSession, GetBucket, RenewSession,
                StageBlocks,
            };
            let waiting = match (&request, request.route()) {
                (CommitKey(_) | CommitPart(_) | StageBlocks(_), _) => Waiting::Always,
                (RenewSession(_) | EndSession(_), _) => Waiting::Never,
                (GetBucket(_) | CreateBucket(_), _) | (_, Route::Bucket(_) | Route::Group(_)) => {
                    Waiting::DuringGrace
                }
                _ => Waiting::Never,
            };
            // Replicas handle some calls about Raft without a leader.
            let needs_leader = request.route() != Route::Raft;
            // Only calls about a bucket prove that the group is up. A leader handles calls about
            // sessions even while it cannot reach group 0.
            let is_checked = matches!(request.route(), Route::Bucket(_));

            let is_exempt =
                request.write_id().is_none() && self.serves_reads.load(Ordering::Relaxed);
            let is_down = self.down_since.borrow().is_some() && !is_exempt;
            let place = is_down.then(|| self.wait_slots(waiting)?.try_acquire().ok()).flatten();
            if is_down && needs_leader && place.is_none() {
                let is_loan = matches!(request, OmRequest::TakeLoan(_));
                // A writer would retry after `Retry`, and keep its blocks in memory meanwhile.
                let status = if is_loan { Status::Refused } else { Status::Retry };
                return Err(self.failure(status, "no leader is responding"));
            }
            if !self.has_peers.load(Ordering::Acquire) {
                let _ = timeout(PROBE_TIMEOUT, self.find_peers()).await;
            }

            tokio::select! {
                biased;
                outcome = self.client.handle(request) => match outcome {
                    // Such an error is about the datanodes, so do not prefix it with this group's
                    // ID.
                    Err(CallError::Failed(it)) if it.needs_operator => Err(it.into()),
                    Err(CallError::Failed(it)) => Err(self.failure(it.status, &it.message)),
                    answer => {
                        self.has_answered.fetch_or(is_checked, Ordering::Relaxed);
                        answer
                    }
                },
                () = self.abandoned(waiting, place) => {
                    Err(self.failure(Status::Unknown, "no leader is responding"))
                }
            }
        })
    }
}

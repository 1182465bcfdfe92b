//! Calls to an OM group other than group 0, with a circuit breaker.
//!
//! Requests that wait hold connections and memory that the buckets of other groups need. So calls
//! fail at once while their group has no leader. A group that is only slow still has one.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use platform::{task, watch};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use wire::host::HostPort;
use wire::ids::OmGroupId;
use wire::om::{ListOmGroups, OmReply, OmRequest, Route};
use wire::operator::GetGroup;
use wire::status::{Failure, Status};
use wire::upgrade::GetFeatureLevel;

use crate::failover::{HEDGE_DELAY, OmClient};
use crate::service::{CallError, OmService, call_om};

/// A call that has waited this long has the group probed.
const PROBE_DELAY: Duration = Duration::from_secs(1);
/// A group is down if a probe finds no leader in this time. An election takes one to two seconds.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of commits that wait for a group that is down. They hold only their connections,
/// and their clients would have to send the bodies again.
const WAITING_COMMITS_MAX: usize = 64;

/// The client of one group.
pub(super) struct GroupLink {
    this: Weak<Self>,
    id: OmGroupId,
    client: Arc<OmClient>,
    first_group: Arc<dyn OmService>,
    has_peers: AtomicBool,
    is_probing: AtomicBool,
    is_down: watch::Sender<bool>,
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
            is_down: watch::Sender::new(false),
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

    /// A replica answers the first call however busy its disk is. The second one finds the leader.
    async fn has_leader(&self) -> bool {
        let _ = timeout(HEDGE_DELAY, self.find_peers()).await;
        let info = call_om(&*self.client, GetGroup {}).await;
        info.is_ok_and(|it| it.leader == Some(it.raft_id) && it.recovery.conflicts.is_empty())
            || call_om(&*self.client, GetFeatureLevel {}).await.is_ok()
    }

    /// Probes the group until it has a leader.
    async fn probe(link: Weak<Self>) {
        while let Some(link) = link.upgrade() {
            let pause = sleep(PROBE_DELAY);
            let is_down = timeout(PROBE_TIMEOUT, link.has_leader()).await != Ok(true);
            match (link.is_down.send_replace(is_down), is_down) {
                (false, true) => tracing::warn!(group = %link.id, "an OM group stopped answering"),
                (true, false) => tracing::info!(group = %link.id, "an OM group answered again"),
                _ => {}
            }

            pause.await;
            if !is_down {
                return link.is_probing.store(false, Ordering::Release);
            }
        }
    }

    /// Resolves when a waiting call should be given up.
    async fn given_up(&self, is_commit: bool) {
        sleep(PROBE_DELAY).await;
        let mut is_down = self.is_down.subscribe();
        loop {
            if !self.is_probing.swap(true, Ordering::AcqRel) {
                task::spawn(Self::probe(self.this.clone()));
            }
            if timeout(PROBE_DELAY, is_down.wait_for(|is_down| *is_down)).await.is_ok() {
                break;
            }
        }

        if is_commit && let Ok(_place) = self.waiting_commits.try_acquire() {
            std::future::pending().await
        }
    }

    fn failure(&self, status: Status, why: &str) -> CallError {
        Failure::new(status, format!("OM group {}: {why}", self.id)).into()
    }
}

#[async_trait]
impl OmService for GroupLink {
    async fn handle(&self, request: OmRequest) -> Result<OmReply, CallError> {
        use OmRequest::{CommitKey, CommitPart, StageBlocks};
        let is_commit = matches!(request, CommitKey(_) | CommitPart(_) | StageBlocks(_));
        // Replicas answer some calls about Raft without a leader.
        if *self.is_down.borrow() && !is_commit && request.route() != Route::Raft {
            let is_loan = matches!(request, OmRequest::TakeLoan(_));
            // A writer would repeat the call, and keep its blocks in memory meanwhile.
            let status = if is_loan { Status::Refused } else { Status::Retry };
            return Err(self.failure(status, "no leader answers"));
        }
        if !self.has_peers.load(Ordering::Acquire) {
            let _ = timeout(PROBE_TIMEOUT, self.find_peers()).await;
        }

        tokio::select! {
            biased;
            outcome = self.client.handle(request) => outcome.map_err(|error| match error {
                CallError::Failed(failure) => self.failure(failure.status, &failure.message),
                rejected @ CallError::Rejected(_) => rejected,
            }),
            () = self.given_up(is_commit) => Err(self.failure(Status::Unknown, "no leader answers")),
        }
    }
}

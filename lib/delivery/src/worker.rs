//! Claims targets, and keeps a follower running for each of their subscriptions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http_client::Dial;
use parking_lot::Mutex;
use platform::task::{self, AbortOnDropHandle};
use platform::worker::{Progress, Spec, Worker};
use rpc::service::CallError;
use rpc::session::Session;
use tokio::sync::Notify;
use tokio::time::Instant;
use wire::ids::BucketId;
use wire::names::BucketName;
use wire::om::{Change, ClaimTargets, ClaimedTarget, RuleAuthor, SubscriptionRef, UserId};
use wire::status::{Failure, Status};

use crate::follower::{self, FollowerStatus, SharedTarget};
use crate::minio::EventOrigin;

/// Time between two renewals of the claims.
const CLAIM_INTERVAL: Duration = Duration::from_secs(1);
/// How long followers go on without a renewal. OM gives their targets to others a little later.
const CLAIM_TTL: Duration = Duration::from_secs(4);

/// What delivery needs of its gateway.
pub struct DeliveryContext {
    /// The session with OM.
    pub session: Arc<Session>,
    /// Connects to the gateway's own S3 service, from which replication reads.
    pub own_s3: Arc<dyn Dial>,
    /// Decides whether the author of notification rules may still get their events.
    pub access: Box<dyn ListingAccess>,
    /// The region that records and signatures name.
    pub region: String,
    /// What MinIO's records say about the server.
    pub origin: EventOrigin,
    /// Signals that rules have changed.
    pub rules_changed: Arc<Notify>,
}

/// Asks whether the author of notification rules may list their prefixes now.
pub struct ListingQuestion<'a> {
    /// Who has set the rules.
    pub author: &'a RuleAuthor,
    /// Their bucket, which may be gone.
    pub bucket: (&'a BucketName, BucketId),
    /// Who owned the bucket when they were set.
    pub owner: &'a UserId,
    /// Their prefixes.
    pub prefixes: BTreeSet<&'a str>,
}

/// Removes those details from a change that the author of its rule may not read.
pub type DetailsFilter = Box<dyn Fn(&mut Change) + Send + Sync>;

/// The gateway's authorizer.
pub trait ListingAccess: Send + Sync {
    /// Answers the question. None means no.
    fn may_list<'a>(
        &'a self,
        question: ListingQuestion<'a>,
    ) -> BoxFuture<'a, Result<Option<DetailsFilter>, CallError>>;
}

/// The worker. Its followers end when it is dropped, and rest while it is paused.
pub struct Delivery {
    gateway: u64,
    wake: Arc<Notify>,
    claimed_until: Arc<Mutex<Instant>>,
    targets: BTreeMap<String, RunningTarget>,
}

struct RunningTarget {
    revision: u64,
    shared: Arc<SharedTarget>,
    followers: BTreeMap<SubscriptionRef, (AbortOnDropHandle<()>, Arc<FollowerStatus>)>,
}

impl Delivery {
    /// Creates the worker.
    pub fn new(context: &DeliveryContext) -> Self {
        Self {
            gateway: wire::random::u64(),
            wake: context.rules_changed.clone(),
            claimed_until: Arc::new(Mutex::new(Instant::now())),
            targets: BTreeMap::new(),
        }
    }

    fn statuses(&self) -> impl Iterator<Item = (&SubscriptionRef, &FollowerStatus)> {
        let followers = self.targets.values().flat_map(|target| &target.followers);
        followers.map(|(subscription, (_, status))| (subscription, &**status))
    }

    /// Starts the followers of a target that do not run yet. The others of `former` are dropped.
    fn follow(
        &self,
        context: &Arc<DeliveryContext>,
        ClaimedTarget { name, revision, subscriptions }: ClaimedTarget,
        former: Option<RunningTarget>,
    ) -> RunningTarget {
        let (shared, mut running) = match former.filter(|former| former.revision == revision) {
            Some(former) => (former.shared, former.followers),
            None => (SharedTarget::new(name, self.claimed_until.clone()), BTreeMap::new()),
        };

        let mut followers = BTreeMap::new();
        for subscription in subscriptions {
            let known = running.remove(&subscription).filter(|(task, _)| !task.is_finished());
            let start = || {
                let status = Arc::new(FollowerStatus::default());
                let run =
                    follower::run(context.clone(), shared.clone(), subscription, status.clone());
                (AbortOnDropHandle::new(task::spawn(run)), status)
            };
            followers.insert(subscription, known.unwrap_or_else(start));
        }
        RunningTarget { revision, shared, followers }
    }
}

impl Worker for Delivery {
    type Owner = DeliveryContext;

    fn spec(&self, _: &DeliveryContext) -> Spec {
        Spec { is_quiet: true, ..Spec::new("delivery", "changes", CLAIM_INTERVAL) }
    }

    async fn turn(&mut self, context: &Arc<DeliveryContext>) -> Result<Progress, Failure> {
        let errors = self.statuses().filter_map(|(of, status)| Some((of.id, status.error()?)));
        let held = self.targets.keys().cloned().collect();
        let request = ClaimTargets { gateway: self.gateway, held, errors: errors.collect() };

        let asked_at = Instant::now();
        let claimed = match context.session.call(request).await {
            Ok(claimed) => claimed,
            Err(CallError::Failed(failure)) => return Err(failure),
            Err(error) => return Err(Failure::new(Status::Internal, error.to_string())),
        };
        *self.claimed_until.lock() = asked_at + CLAIM_TTL;

        let done = self.statuses().map(|(_, status)| status.take_delivered()).sum();
        let mut former = std::mem::take(&mut self.targets);
        for target in claimed {
            let name = target.name.clone();
            let running = self.follow(context, target, former.remove(&name));
            self.targets.insert(name, running);
        }
        Ok(Progress::done(done))
    }

    fn wake_signal(&self) -> Option<&Notify> {
        Some(&self.wake)
    }
}

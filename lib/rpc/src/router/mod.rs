//! Routes each call to the right OM group, so that callers see a single OM.
//!
//! A large cluster partitions its buckets over several Raft groups. Group 0 also has the accounts
//! and the directory of all buckets. [`OmRequest::route`] decides where a call goes:
//!
//! * Most calls contain an ID that encodes their group, and go directly to it.
//! * A call about accounts or other cluster-wide state goes to group 0.
//! * A call by bucket name goes to group 0, which answers it or redirects it to the bucket's group.
//! * A call that needs data from several groups goes to each of them, and `merge` combines the
//!   responses.
//!
//! Invariant: a merged response includes every group, or the call fails. There are two exceptions,
//! so that one unavailable group does not affect the others. An operator's listing of buckets
//! succeeds, and flags that group's buckets as unavailable. And when a gateway asks which webhooks
//! and replication destinations it should deliver to (`ClaimTargets`), that group's previous
//! response is reused.
//!
//! `link` isolates the failure of one group, and `crate::failover` finds each group's leader.

mod link;
mod merge;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{self, BoxFuture, join, join_all};
use parking_lot::RwLock;
use tokio::time::timeout;
use wire::host::HostPort;
use wire::ids::OmGroupId;
use wire::om::operator::{BucketGroup, ListKeysOfBlocks, ListNamespaceBuckets, NamespaceBucket};
use wire::om::{
    BatchedCall, BatchedReply, ChangeTarget, ClaimTargets, ClaimedTarget, ListOmGroups,
    ListTargets, OmCall, OmGroupInfo, OmReply, OmRequest, RefreshLocations, Rejection, Route,
    TargetAction,
};
use wire::storage::reconcile::ReconcileContainers;

use self::link::GroupLink;
pub use self::merge::Merge;
use crate::batch::CallBatcher;
use crate::failover::OmClient;
use crate::service::{CallError, OmService, call_om, wrong_reply};

/// How long `ClaimTargets` waits for a group other than group 0. With a longer wait, the claims in
/// the other groups would expire.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(1);

/// Makes the client of a group other than group 0. It learns its peers from the router.
pub type GroupConnector = Box<dyn Fn(OmGroupId) -> Arc<OmClient> + Send + Sync>;

/// The outcome of a call in each group, in the order of the groups.
pub type GroupOutcomes<R> = Vec<(OmGroupId, Result<R, CallError>)>;

/// A client of all OM groups.
pub struct OmRouter {
    first: Arc<dyn OmService>,
    connect: Option<GroupConnector>,
    links: RwLock<BTreeMap<OmGroupId, Arc<GroupLink>>>,
    known: RwLock<Vec<OmGroupInfo>>,
    data_keys: Arc<CallBatcher>,
    /// The last response to `ClaimTargets` from each group other than group 0.
    claims: RwLock<BTreeMap<OmGroupId, Vec<ClaimedTarget>>>,
}

impl OmRouter {
    /// Creates a router. A single server has no `connect`, because it has only group 0.
    pub fn new(first: Arc<dyn OmService>, connect: Option<GroupConnector>) -> Arc<Self> {
        let data_keys = CallBatcher::new(first.clone());
        let (links, known, claims) = Default::default();
        Arc::new(Self { first, connect, links, known, data_keys, claims })
    }

    /// Returns the client of group 0.
    pub fn first(&self) -> &Arc<dyn OmService> {
        &self.first
    }

    /// Returns the client of one group.
    pub fn group(&self, id: OmGroupId) -> Arc<dyn OmService> {
        if id.is_first() { self.first.clone() } else { self.link(id) }
    }

    /// Adds an address at which a group other than group 0 may have a replica.
    pub fn learn(&self, id: OmGroupId, address: &HostPort) {
        if !id.is_first() {
            self.link(id).learn(address);
        }
    }

    /// Returns what [`Self::refresh`] last returned.
    pub fn known(&self) -> Vec<OmGroupInfo> {
        self.known.read().clone()
    }

    /// Asks group 0 for all groups, and learns their addresses.
    pub async fn refresh(&self) -> Result<Vec<OmGroupInfo>, CallError> {
        let groups = call_om(&*self.first, ListOmGroups {}).await?;
        for OmGroupInfo { id, record } in &groups {
            record.members.values().for_each(|address| self.learn(*id, address));
        }
        self.known.write().clone_from(&groups);
        Ok(groups)
    }

    /// Makes a call in every founded group, that is, one that has had a voter on each of its nodes.
    /// Fails only if group 0 does not list them.
    pub async fn call_all_groups<C: OmCall>(
        &self,
        call: C,
    ) -> Result<GroupOutcomes<C::Reply>, CallError> {
        let typed = |reply| C::unwrap_reply(reply).ok_or_else(wrong_reply);
        let outcomes = self.send_to_all(call.into()).await?.into_iter();
        Ok(outcomes.map(|(id, outcome)| (id, outcome.and_then(typed))).collect())
    }

    fn link(&self, id: OmGroupId) -> Arc<GroupLink> {
        if let Some(link) = self.links.read().get(&id) {
            return link.clone();
        }
        let connect = self.connect.as_ref().filter(|_| id.0 < OmGroupId::COUNT_MAX);
        let client = || connect.map_or_else(|| OmClient::new(Vec::new()), |connect| connect(id));
        let link = || GroupLink::new(id, client(), self.first.clone());
        self.links.write().entry(id).or_insert_with(link).clone()
    }

    /// Returns the groups other than group 0 that were founded as of the last refresh.
    fn further_groups(&self) -> Vec<OmGroupId> {
        let known = self.known.read();
        known
            .iter()
            .filter(|it| it.record.is_founded && !it.id.is_first())
            .map(|it| it.id)
            .collect()
    }

    async fn send_to_all(&self, request: OmRequest) -> Result<GroupOutcomes<OmReply>, CallError> {
        if self.connect.is_some() {
            self.refresh().await?;
        }
        let groups = [OmGroupId::FIRST].into_iter().chain(self.further_groups());
        Ok(self.send_each(groups.map(|id| (id, request.clone())).collect()).await)
    }

    async fn send_each(&self, requests: Vec<(OmGroupId, OmRequest)>) -> GroupOutcomes<OmReply> {
        let send = |(id, request)| async move { (id, self.group(id).handle(request).await) };
        join_all(requests.into_iter().map(send)).await
    }

    /// Handles the calls that are rare, or do not simply go to one group.
    async fn handle_indirect(&self, request: OmRequest) -> Result<OmReply, CallError> {
        let parts = match request {
            OmRequest::SealDataKey(call) => return self.batch(BatchedCall::Seal(call)).await,
            OmRequest::OpenDataKey(call) => return self.batch(BatchedCall::Open(call)).await,
            OmRequest::ClaimTargets(call) => {
                return self.claim(call).await.map(OmReply::ClaimTargets);
            }
            OmRequest::ListNamespaceBuckets(call) => {
                return self.list_buckets(call).await.map(OmReply::ListNamespaceBuckets);
            }
            OmRequest::ChangeTarget(call) if call.action == TargetAction::Delete => {
                return self.delete_target(call).await;
            }
            OmRequest::RefreshLocations(call) => split(
                call.containers,
                |it| it.group(),
                |containers| RefreshLocations { containers },
            ),
            OmRequest::ReconcileContainers(call) => split(
                call.containers,
                |it| it.group(),
                |containers| ReconcileContainers { containers },
            ),
            OmRequest::ListKeysOfBlocks(call) => {
                split(call.blocks, |it| it.container.group(), |blocks| ListKeysOfBlocks { blocks })
            }
            request if request.route() == Route::Name => {
                return match self.first.handle(request.clone()).await {
                    Err(CallError::Rejected(Rejection::InGroup(id))) => {
                        self.group(id).handle(request).await
                    }
                    outcome => outcome,
                };
            }
            request => return merge_all(self.send_to_all(request).await?),
        };
        merge_all(self.send_each(parts).await)
    }

    async fn batch(&self, call: BatchedCall) -> Result<OmReply, CallError> {
        match self.data_keys.call(call).await? {
            BatchedReply::Sealed(sealed) => Ok(OmReply::SealDataKey(sealed)),
            BatchedReply::Opened(data_key) => Ok(OmReply::OpenDataKey(data_key)),
            _ => Err(wrong_reply()),
        }
    }

    /// Claims delivery targets in each group. If one does not respond, its previous response is
    /// used, so that an election does not abort deliveries.
    async fn claim(&self, call: ClaimTargets) -> Result<Vec<ClaimedTarget>, CallError> {
        let call = &call;
        let further = self.further_groups().into_iter().map(|id| async move {
            if let Ok(Ok(claimed)) =
                timeout(CLAIM_TIMEOUT, call_om(&*self.group(id), call.clone())).await
            {
                self.claims.write().insert(id, claimed);
            }
        });
        let (claimed, _) = join(call_om(&*self.first, call.clone()), join_all(further)).await;

        let mut claimed = claimed?;
        self.claims.read().values().cloned().for_each(|more| claimed.merge(more));
        Ok(claimed)
    }

    /// Lists buckets from the directory, and asks their groups for their settings and counters.
    async fn list_buckets(
        &self,
        call: ListNamespaceBuckets,
    ) -> Result<Vec<NamespaceBucket>, CallError> {
        let mut buckets = call_om(&*self.first, call.clone()).await?;
        let group_of = |bucket: &NamespaceBucket| bucket.om_group.map(|group| group.id);
        let groups: BTreeSet<_> = buckets.iter().filter_map(group_of).collect();

        let requests = groups.into_iter().map(|id| (id, call.clone().into())).collect();
        for (id, outcome) in self.send_each(requests).await {
            let found = match outcome {
                Ok(OmReply::ListNamespaceBuckets(found)) => found,
                // Fail if the caller asked for exactly this bucket.
                Err(error) if call.max == 1 && buckets[0].name.just_before() == call.after => {
                    return Err(error);
                }
                _ => continue,
            };
            for bucket in buckets.iter_mut().filter(|bucket| group_of(bucket) == Some(id)) {
                // It may be missing, because it is being created or deleted.
                let om_group = Some(BucketGroup { id, is_down: false });
                let at = found.binary_search_by(|it| it.name.as_str().cmp(bucket.name.as_str()));
                let described = at.map_or(&*bucket, |at| &found[at]).clone();
                *bucket = NamespaceBucket { om_group, ..described };
            }
        }
        Ok(buckets)
    }

    /// Deletes a target in group 0. If another group still uses it, returns that group's rejection.
    async fn delete_target(&self, call: ChangeTarget) -> Result<OmReply, CallError> {
        for (id, targets) in self.call_all_groups(ListTargets {}).await?.into_iter().skip(1) {
            if targets?.iter().any(|it| it.name == call.name && !it.subscriptions.is_empty()) {
                call_om(&*self.group(id), call.clone()).await?;
            }
        }
        self.first.handle(call.into()).await
    }
}

impl OmService for OmRouter {
    fn handle(&self, request: OmRequest) -> BoxFuture<'_, Result<OmReply, CallError>> {
        let reject = |rejection: Rejection| Box::pin(future::err(rejection.into()));
        let group = match (&request, request.write_id(), request.route()) {
            // A container belongs to one group, so the gateway must copy the bytes.
            (OmRequest::CopyKey(copy), ..)
                if copy.source_bucket.id.group() != copy.bucket.id.group() =>
            {
                return reject(Rejection::CannotShare);
            }
            (OmRequest::RestoreKey(restore), ..)
                if restore.snapshot.id.group() != restore.bucket.id.group() =>
            {
                let message = "The bucket is not an unfinished clone of this snapshot.";
                return reject(Rejection::Invalid(message.to_owned()));
            }
            (OmRequest::SealDataKey(_) | OmRequest::OpenDataKey(_), ..)
                if !self.links.read().is_empty() =>
            {
                None
            }
            // `Session` has chosen the session by the route.
            (_, Some(write_id), _) => Some(write_id.session.group()),
            (.., Route::First | Route::Raft) => Some(OmGroupId::FIRST),
            (.., Route::Bucket(bucket)) => Some(bucket.id.group()),
            (.., Route::Group(id)) => Some(id),
            (.., Route::Name | Route::Several) => None,
        };

        match group {
            Some(OmGroupId::FIRST) => self.first.handle(request),
            Some(id) => Box::pin(async move { self.link(id).handle(request).await }),
            None => Box::pin(self.handle_indirect(request)),
        }
    }
}

/// Makes one request for the items of each group. Without items, group 0 gets an empty one.
fn split<T, C: OmCall>(
    items: Vec<T>,
    group_of: impl Fn(&T) -> OmGroupId,
    make: impl Fn(Vec<T>) -> C,
) -> Vec<(OmGroupId, OmRequest)> {
    let mut parts = BTreeMap::from_iter(items.is_empty().then(|| (OmGroupId::FIRST, Vec::new())));
    for item in items {
        parts.entry(group_of(&item)).or_default().push(item);
    }
    parts.into_iter().map(|(id, items)| (id, make(items).into())).collect()
}

fn merge_all(outcomes: GroupOutcomes<OmReply>) -> Result<OmReply, CallError> {
    let mut outcomes = outcomes.into_iter().map(|(_, outcome)| outcome);
    let mut whole = outcomes.next().ok_or_else(wrong_reply)??;
    for outcome in outcomes {
        whole.merge(outcome?);
    }
    Ok(whole)
}

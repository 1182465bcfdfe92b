//! The handlers of OM's calls, one file per topic.
//!
//! Each call that `wire::om` lists must implement [`Handle`], or this file does not compile. A call
//! that implements [`DirectCall`] needs no handler here: the request itself is proposed as the Raft
//! command, so all its code is in the state machine (`state`).
//!
//! Every replica runs this service, but only the leader handles calls. The others return
//! `NotLeader` with the leader's address. The exception is `GetGroup`, which returns any replica's
//! own view of the Raft group.

mod affected_buckets;
mod bucket;
mod clock;
mod encryption_key;
mod group;
pub(crate) mod iam;
mod journal;
mod key;
mod listing;
mod loan;
mod om_groups;
mod operations;
mod operator;
mod reconcile;
mod root_key;
mod snapshot;
mod user;
mod validate;

use futures_util::future::BoxFuture;
use rpc::service::{CallError, OmService};
use store::ReadView;
use wire::call::Handler;
use wire::om::{BucketRef, OmCall, OmReply, OmRequest, Rejection};

use crate::leader_memory::LeaderMemory;
use crate::server::Om;
use crate::state::apply::DirectCall;
use crate::state::command::Command;
use crate::state::{self, Bucket, RowsExt, StateError};

/// The leader's handler for a call.
pub(crate) trait Handle: OmCall {
    fn handle(
        self,
        om: &Om,
        memory: &LeaderMemory,
    ) -> impl Future<Output = Result<Self::Reply, CallError>> + Send;
}

impl<C: DirectCall + Into<Command>> Handle for C {
    fn handle(
        self,
        om: &Om,
        _: &LeaderMemory,
    ) -> impl Future<Output = Result<C::Reply, CallError>> + Send {
        om.propose(self)
    }
}

/// An OM during one term of its leadership.
struct LeaderHandler<'a>(&'a Om, &'a LeaderMemory);

impl<C: Handle> Handler<C, C::Reply, CallError> for LeaderHandler<'_> {
    fn handle(self, request: C) -> impl Future<Output = Result<C::Reply, CallError>> + Send {
        request.handle(self.0, self.1)
    }
}

impl Om {
    /// Handles a call from one of OM's own workers, which is not counted as a request.
    pub(crate) async fn call_internal<C: Handle>(
        &self,
        memory: &LeaderMemory,
        request: C,
    ) -> Result<C::Reply, CallError> {
        request.handle(self, memory).await
    }
}

impl OmService for Om {
    fn handle(&self, mut request: OmRequest) -> BoxFuture<'_, Result<OmReply, CallError>> {
        Box::pin(async move {
            self.count_request(request.name());
            validate::validate(&mut request)?;

            if let OmRequest::GetGroup(_) = request {
                let info = self.group().info();
                // A replica that waits to be added, or was removed, does not know the group. The
                // caller must ask another one.
                if info.is_member() {
                    return Ok(OmReply::GetGroup(info));
                }
            }

            let memory = match self.leading() {
                Err(_) if is_listed_by_followers(&request) => self.memory_of(0),
                leading => leading?,
            };
            if let Some(write_id) = request.write_id() {
                memory.touch(write_id.session);
            }

            if !self.config().group.is_first() {
                Box::pin(self.admit(&memory, &request)).await?;
            }

            let outcome = request.dispatch(LeaderHandler(self, &memory)).await;
            match &outcome {
                Ok(_) => {}
                Err(CallError::Rejected(rejection)) => {
                    if *rejection == Rejection::NoSuchBucket {
                        self.check_directory_is_complete(&memory)?;
                    }
                    self.metrics().rejections.increment(1);
                }
                Err(CallError::Failed(failure)) => {
                    self.metrics().failures.increment(1);
                    tracing::debug!(%failure, "a request got no response");
                }
            }
            outcome
        })
    }
}

/// A deliberate bug that tests can enable: followers serve listings, which may be stale.
fn is_listed_by_followers(request: &OmRequest) -> bool {
    matches!(request, OmRequest::ListKeys(_)) && wire::planted::list_from_follower()
}

/// Returns the bucket of a call, unless the gateway authorized the call with outdated data.
fn check_bucket(view: &ReadView, bucket: &BucketRef) -> Result<Bucket, StateError> {
    state::buckets::bucket::check(view, view.current()?, bucket)
}

/// Like [`check_bucket`], for a call that can also read a snapshot.
fn check_reader(view: &ReadView, bucket: &BucketRef) -> Result<Bucket, StateError> {
    Ok(state::buckets::bucket::check_reader(view, view.current()?, bucket)?.0)
}

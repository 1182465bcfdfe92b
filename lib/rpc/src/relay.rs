//! Forwards calls to the leader for a node that cannot reach it directly.
//!
//! Suppose that the link between node A and the leader B fails, while both can reach C. B keeps its
//! quorum, so no election follows, and A's gateway could serve no request until the link is
//! repaired. Instead, A sends its calls to C, which forwards them to B. `failover` decides when to
//! do this.
//!
//! Invariant: a call is forwarded at most once, so stale leader hints cannot cause a loop.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use wire::host::HostPort;
use wire::om::{OmReply, OmRequest};
use wire::scm::{ScmReply, ScmRequest};
use wire::status::{Failure, Status};

use crate::failover::{Connector, Routing};
use crate::service::{CallError, OmService, ScmService};

/// A replica that answers the calls it can, and forwards the others to the leader.
pub struct Relay<S: ?Sized> {
    replica: Arc<S>,
    connect: Connector<S>,
}

impl<S: ?Sized> Relay<S> {
    /// Creates a relay that asks `replica` first. `connect` makes stubs for the leader.
    pub fn new(replica: Arc<S>, connect: Connector<S>) -> Arc<Self> {
        Arc::new(Self { replica, connect })
    }

    fn leader(&self, failure: &Failure) -> Option<Arc<S>> {
        let leader: Option<&HostPort> =
            failure.leader.as_ref().filter(|_| failure.status == Status::NotLeader);
        leader.map(|leader| (self.connect)(leader, Routing::Direct))
    }
}

impl OmService for Relay<dyn OmService> {
    fn handle(&self, request: OmRequest) -> BoxFuture<'_, Result<OmReply, CallError>> {
        Box::pin(async move {
            match self.replica.handle(request.clone()).await {
                Err(CallError::Failed(failure)) => match self.leader(&failure) {
                    Some(leader) => leader.handle(request).await,
                    None => Err(failure.into()),
                },
                outcome => outcome,
            }
        })
    }
}

impl ScmService for Relay<dyn ScmService> {
    fn handle(&self, request: ScmRequest) -> BoxFuture<'_, Result<ScmReply, Failure>> {
        Box::pin(async move {
            match self.replica.handle(request.clone()).await {
                Err(failure) => match self.leader(&failure) {
                    Some(leader) => leader.handle(request).await,
                    None => Err(failure),
                },
                outcome => outcome,
            }
        })
    }
}

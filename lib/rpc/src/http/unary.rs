//! Unary calls to OM, SCM, gateways and nodes: one MessagePack request and one response.
//!
//! Every outcome from the service, including rejections and failures, has HTTP status 200 and a
//! typed body. Any other status means that the call did not reach the service.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::response::Response;
use axum::routing::post;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Method, Request};
use tokio::time::timeout;
use wire::cluster::recovery::{NodeReply, NodeRequest};
use wire::cluster_key::body_digest;
use wire::gateway::{GatewayReply, GatewayRequest};
use wire::host::HostPort;
use wire::ids::OmGroupId;
use wire::limits::{RPC_BYTES_MAX, SCM_REQUEST_BYTES_MAX};
use wire::message::{Message, RpcResponse};
use wire::om::{OmReply, OmRequest};
use wire::scm::{ScmReply, ScmRequest};
use wire::status::{Failure, Status};

use super::auth::Verifier;
use super::exchange::RpcExchange;
use super::transport::{Traffic, Transport};
use super::{
    GATEWAY_PATH, NODE_PATH, OM_PATH, OM_RELAY_PATH, RPC_DEADLINE, SCM_PATH, SCM_RELAY_PATH,
};
use crate::failover::Routing;
use crate::service::{CallError, GatewayService, NodeService, OmService, ScmService};

/// OM in another process.
#[derive(Debug, Clone)]
pub struct OmStub {
    transport: Arc<Transport>,
    peer: HostPort,
    path: String,
}

impl OmStub {
    /// Creates a stub for the replica of group 0 at `peer`.
    pub fn new(transport: Arc<Transport>, peer: HostPort) -> Self {
        Self::of_group(transport, peer, OmGroupId::FIRST, Routing::Direct)
    }

    /// Creates a stub for the replica of a group at `peer`, or for the leader behind it.
    pub fn of_group(
        transport: Arc<Transport>,
        peer: HostPort,
        group: OmGroupId,
        routing: Routing,
    ) -> Self {
        Self { transport, peer, path: om_path(group, routing) }
    }
}

/// Returns the path for calls to a group. It is signed, so no other group can answer them.
fn om_path(group: OmGroupId, routing: Routing) -> String {
    let path = if routing == Routing::Direct { OM_PATH } else { OM_RELAY_PATH };
    path.replacen(OmGroupId::FIRST.name(), group.name(), 1)
}

impl OmService for OmStub {
    fn handle(&self, request: OmRequest) -> BoxFuture<'_, Result<OmReply, CallError>> {
        Box::pin(async move { call(&self.transport, &self.peer, &self.path, &request).await })
    }
}

/// SCM in another process.
#[derive(Debug, Clone)]
pub struct ScmStub {
    transport: Arc<Transport>,
    peer: HostPort,
    path: &'static str,
}

impl ScmStub {
    /// Creates a stub for the SCM at `peer`.
    pub fn new(transport: Arc<Transport>, peer: HostPort) -> Self {
        Self { transport, peer, path: SCM_PATH }
    }

    /// Creates a stub that reaches the leader through the relay at `peer`.
    pub fn through(transport: Arc<Transport>, peer: HostPort) -> Self {
        Self { transport, peer, path: SCM_RELAY_PATH }
    }
}

impl ScmService for ScmStub {
    fn handle(&self, request: ScmRequest) -> BoxFuture<'_, Result<ScmReply, Failure>> {
        Box::pin(async move {
            only_failure(call(&self.transport, &self.peer, self.path, &request).await)
        })
    }
}

/// A gateway in another process.
#[derive(Debug, Clone)]
pub struct GatewayStub {
    transport: Arc<Transport>,
    peer: HostPort,
}

impl GatewayStub {
    /// Creates a stub for the gateway at `peer`.
    pub fn new(transport: Arc<Transport>, peer: HostPort) -> Self {
        Self { transport, peer }
    }
}

impl GatewayService for GatewayStub {
    fn handle(&self, request: GatewayRequest) -> BoxFuture<'_, Result<GatewayReply, CallError>> {
        Box::pin(async move { call(&self.transport, &self.peer, GATEWAY_PATH, &request).await })
    }
}

/// A stub for the node service of another process.
#[derive(Debug, Clone)]
pub struct NodeStub {
    transport: Arc<Transport>,
    peer: HostPort,
}

impl NodeStub {
    /// Creates a stub for the node at `peer`.
    pub fn new(transport: Arc<Transport>, peer: HostPort) -> Self {
        Self { transport, peer }
    }
}

impl NodeService for NodeStub {
    fn handle(&self, request: NodeRequest) -> BoxFuture<'_, Result<NodeReply, Failure>> {
        Box::pin(async move {
            only_failure(call(&self.transport, &self.peer, NODE_PATH, &request).await)
        })
    }
}

/// Converts the outcome of a call to a service that never rejects one.
pub(crate) fn only_failure<T>(outcome: Result<T, CallError>) -> Result<T, Failure> {
    outcome.map_err(|error| match error {
        CallError::Failed(failure) => failure,
        CallError::Rejected(_) => Failure::new(Status::Internal, "the peer sent an OM response"),
    })
}

/// Serves an OM under [`OM_PATH`].
pub fn om_router(om: Arc<dyn OmService>, verifier: Arc<Verifier>) -> Router {
    om_route(OM_PATH, om, verifier)
}

/// Serves the replica of a group and its [`Relay`](crate::relay::Relay).
pub fn om_group_router(
    group: OmGroupId,
    om: Arc<dyn OmService>,
    relay: Arc<dyn OmService>,
    verifier: Arc<Verifier>,
) -> Router {
    om_route(&om_path(group, Routing::Direct), om, verifier.clone()).merge(om_route(
        &om_path(group, Routing::Through),
        relay,
        verifier,
    ))
}

fn om_route(path: &str, om: Arc<dyn OmService>, verifier: Arc<Verifier>) -> Router {
    async fn handle(
        State((om, verifier)): State<(Arc<dyn OmService>, Arc<Verifier>)>,
        request: Request<Body>,
    ) -> Response {
        match RpcExchange::receive_message(&verifier, request, RPC_BYTES_MAX).await {
            Ok((exchange, request)) => exchange.respond(om.handle(request).await),
            Err(refusal) => refusal,
        }
    }

    Router::new().route(path, post(handle)).with_state((om, verifier))
}

/// Serves an SCM under [`SCM_PATH`].
pub fn scm_router(scm: Arc<dyn ScmService>, verifier: Arc<Verifier>) -> Router {
    scm_route(SCM_PATH, scm, verifier)
}

/// Serves a [`Relay`](crate::relay::Relay) under [`SCM_RELAY_PATH`].
pub fn scm_relay_router(relay: Arc<dyn ScmService>, verifier: Arc<Verifier>) -> Router {
    scm_route(SCM_RELAY_PATH, relay, verifier)
}

fn scm_route(path: &str, scm: Arc<dyn ScmService>, verifier: Arc<Verifier>) -> Router {
    async fn handle(
        State((scm, verifier)): State<(Arc<dyn ScmService>, Arc<Verifier>)>,
        request: Request<Body>,
    ) -> Response {
        match RpcExchange::receive_message(&verifier, request, SCM_REQUEST_BYTES_MAX).await {
            Ok((exchange, request)) => {
                exchange.respond(scm.handle(request).await.map_err(CallError::Failed))
            }
            Err(refusal) => refusal,
        }
    }

    Router::new().route(path, post(handle)).with_state((scm, verifier))
}

/// Serves a gateway under [`GATEWAY_PATH`].
pub fn gateway_router(gateway: Arc<dyn GatewayService>, verifier: Arc<Verifier>) -> Router {
    async fn handle(
        State((gateway, verifier)): State<(Arc<dyn GatewayService>, Arc<Verifier>)>,
        request: Request<Body>,
    ) -> Response {
        match RpcExchange::receive_message(&verifier, request, RPC_BYTES_MAX).await {
            Ok((exchange, request)) => exchange.respond(gateway.handle(request).await),
            Err(refusal) => refusal,
        }
    }

    Router::new().route(GATEWAY_PATH, post(handle)).with_state((gateway, verifier))
}

/// Serves a node under [`NODE_PATH`].
pub fn node_router(node: Arc<dyn NodeService>, verifier: Arc<Verifier>) -> Router {
    async fn handle(
        State((node, verifier)): State<(Arc<dyn NodeService>, Arc<Verifier>)>,
        request: Request<Body>,
    ) -> Response {
        match RpcExchange::receive_message(&verifier, request, RPC_BYTES_MAX).await {
            Ok((exchange, request)) => {
                exchange.respond(node.handle(request).await.map_err(CallError::Failed))
            }
            Err(refusal) => refusal,
        }
    }

    Router::new().route(NODE_PATH, post(handle)).with_state((node, verifier))
}

async fn call<Q: Message, R>(
    transport: &Transport,
    peer: &HostPort,
    path: &str,
    request: &Q,
) -> Result<R, CallError>
where
    RpcResponse<R>: Message,
{
    let response = exchange(transport, peer, path, request.encode()).await?;
    decode_outcome(peer, &response)
}

async fn exchange(
    transport: &Transport,
    peer: &HostPort,
    path: &str,
    request: Vec<u8>,
) -> Result<Bytes, Failure> {
    let is_scm = [SCM_PATH, SCM_RELAY_PATH].contains(&path);
    let bytes_max = if is_scm { SCM_REQUEST_BYTES_MAX } else { RPC_BYTES_MAX };
    if request.len() > bytes_max {
        let message =
            format!("a request of {} bytes is over the limit of {bytes_max}", request.len());
        return Err(Failure::new(Status::Invalid, message));
    }

    let exchange = async {
        let digest = body_digest(&request);
        let response = transport
            .send(
                peer,
                Traffic::Calls,
                Method::POST,
                path,
                &digest,
                http_client::full(Bytes::from(request)),
            )
            .await?;
        response.collect(RPC_BYTES_MAX).await
    };
    let late = |_| Failure::new(Status::Unknown, format!("no response from {peer} in time"));
    timeout(RPC_DEADLINE, exchange).await.map_err(late)?
}

/// Encodes the outcome of a call.
pub(crate) fn encode_outcome<T>(outcome: Result<T, CallError>) -> Vec<u8>
where
    RpcResponse<T>: Message,
{
    let response = match outcome {
        Ok(reply) => RpcResponse::Done(reply),
        Err(CallError::Rejected(rejection)) => RpcResponse::Rejected(rejection),
        Err(CallError::Failed(failure)) => RpcResponse::Failed(failure),
    };
    response.encode()
}

/// Decodes the outcome of a call. The call was sent, so an undecodable response means `Unknown`.
pub(crate) fn decode_outcome<T>(peer: &HostPort, bytes: &[u8]) -> Result<T, CallError>
where
    RpcResponse<T>: Message,
{
    match RpcResponse::decode(bytes) {
        Ok(RpcResponse::Done(reply)) => Ok(reply),
        Ok(RpcResponse::Rejected(rejection)) => Err(CallError::Rejected(rejection)),
        Ok(RpcResponse::Failed(failure)) => Err(CallError::Failed(failure)),
        Err(error) => {
            let message = format!("cannot decode the response from {peer}: {error}");
            Err(Failure::new(Status::Unknown, message).into())
        }
    }
}

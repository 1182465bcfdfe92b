//! Explains why a gateway denied an S3 request, and checks whether a user may perform an action.
//!
//! Each gateway remembers only the requests that it denied itself, and clients do not know which
//! gateway served them. So a lookup of a denied request queries all gateways. A permission check
//! can go to any one of them, because all evaluate the same policies.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use admin_api::Reason;
use futures_util::StreamExt;
use futures_util::future::join;
use futures_util::stream::FuturesUnordered;
use rpc::service::{CallError, GatewayService, call_gateway};
use tokio::time::timeout;
use wire::cluster::node::{ListNodes, NodeState};
use wire::gateway::{AccessDecision, CheckAccess, ExplainRefusal, GatewayCall, RefusedRequest};
use wire::host::HostPort;
use wire::ids::OmGroupId;
use wire::om::operator::GetOmOverview;
use wire::status::{Failure, Status};

use crate::context::AdminContext;
use crate::context::gateways::Gateways;
use crate::error::{ApiError, ApiResult};
use crate::route::Route;

/// How long to wait for the response of a gateway. It needs a few calls to OM.
const GATEWAY_TIMEOUT: Duration = Duration::from_secs(5);

/// A gateway and its display name.
pub(crate) type NamedGateway = (String, Arc<dyn GatewayService>);

pub(crate) fn routes() -> Vec<Route> {
    vec![Route::new(explain)]
}

pub(crate) async fn gateways(context: &AdminContext) -> ApiResult<Vec<NamedGateway>> {
    let found: Vec<NamedGateway> = match context.gateways() {
        Some(Gateways::Own(gateway)) => vec![("this server".to_owned(), gateway.clone())],
        Some(Gateways::Remote(connect)) => {
            // OM lists a gateway until its session expires.
            let overview = context.om_of(OmGroupId::FIRST, GetOmOverview {});
            let (overview, removed) = join(overview, removed_addresses(context)).await;
            let mut addresses = overview?.gateways;
            addresses.retain(|address| !removed.contains(address));
            addresses.into_iter().map(|address| (address.to_string(), connect(address))).collect()
        }
        None => Vec::new(),
    };
    if found.is_empty() {
        return Err(ApiError::Conflict(Reason::RoleAbsent, "no gateway is running".to_owned()));
    }
    Ok(found)
}

/// Returns the addresses that only removed nodes had. Empty if SCM does not respond in time.
pub(super) async fn removed_addresses(context: &AdminContext) -> BTreeSet<HostPort> {
    let listed = timeout(GATEWAY_TIMEOUT, context.scm(ListNodes {})).await;
    let nodes = listed.ok().and_then(Result::ok).unwrap_or_default();
    let addresses = |is_removed: bool| {
        let chosen = nodes.iter().filter(|node| (node.state == NodeState::Removed) == is_removed);
        BTreeSet::from_iter(chosen.filter_map(|node| node.address.clone()))
    };
    &addresses(true) - &addresses(false)
}

/// Calls all gateways concurrently, and yields the responses in order of arrival.
pub(crate) fn call_all<C: GatewayCall + Clone>(
    gateways: Vec<NamedGateway>,
    request: &C,
) -> FuturesUnordered<impl Future<Output = (String, Result<C::Reply, CallError>)>> {
    let call_one = |(name, gateway): NamedGateway| {
        let request = request.clone();
        async move {
            let response = timeout(GATEWAY_TIMEOUT, call_gateway(&*gateway, request)).await;
            let late = |_| {
                let message = format!("no response within {} s", GATEWAY_TIMEOUT.as_secs());
                Err(Failure::new(Status::Retry, message).into())
            };
            (name, response.unwrap_or_else(late))
        }
    };
    gateways.into_iter().map(call_one).collect()
}

async fn explain(context: &AdminContext, request: ExplainRefusal) -> ApiResult<RefusedRequest> {
    let mut responses = call_all(gateways(context).await?, &request);
    let (mut asked, mut silent) = (Vec::new(), Vec::new());
    while let Some((name, response)) = responses.next().await {
        match response {
            Ok(Some(refusal)) => return Ok(refusal),
            Ok(None) => asked.push(name),
            Err(error) => silent.push(format!("{name} ({error})")),
        }
    }

    let id = &request.request_id;
    if silent.is_empty() {
        asked.sort();
        return Err(ApiError::NotFound(
            Reason::NoSuchRequest,
            format!(
                "request {id} among the recent requests that the gateways denied with status 403; \
                 searched: {}",
                asked.join(", ")
            ),
        ));
    }

    let message = format!(
        "no response from {}; no other gateway denied request {id} recently",
        silent.join(", ")
    );
    Err(ApiError::Failed { service: "gateway", failure: Failure::new(Status::Retry, message) })
}

/// Asks any gateway. It knows IAM users only by their ARNs.
pub(crate) async fn check(
    context: &AdminContext,
    request: CheckAccess,
) -> ApiResult<AccessDecision> {
    let mut responses = call_all(gateways(context).await?, &request);
    let mut failure = Failure::new(Status::Retry, "no gateway is responding");
    while let Some((name, response)) = responses.next().await {
        match response {
            Ok(decision) => return Ok(decision),
            Err(CallError::Failed(other)) => {
                failure = Failure::new(other.status, format!("{name}: {other}"))
            }
            Err(rejected) => return Err(ApiError::om(rejected)),
        }
    }
    Err(ApiError::Failed { service: "gateway", failure })
}

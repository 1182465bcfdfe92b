//! Says why a gateway refused a request, and whether a user may do something.
//!
//! Each gateway remembers its own refusals, and a client does not learn which one answered. So all
//! are asked for a refusal. What a user may do can be asked anywhere, because all gateways decide
//! by the same rules.
//!
//! Not here: the rules and the reasons (`auth`, `gateway`).

use std::sync::Arc;
use std::time::Duration;

use client::service::{CallError, GatewayService, call_gateway};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::timeout;
use wire::gateway::{AccessDecision, CheckAccess, ExplainRefusal, GatewayCall, RefusedRequest};
use wire::host::HostPort;
use wire::operator::GetOmOverview;
use wire::status::{Failure, Status};

use crate::api::Operators;
use crate::error::{ApiError, ApiResult};
use crate::routes::Route;

/// How long to wait for the answer of a gateway. It needs a few calls to OM.
const PATIENCE: Duration = Duration::from_secs(5);

/// Makes a client of the gateway at an address.
pub type GatewayConnector = Box<dyn Fn(HostPort) -> Arc<dyn GatewayService> + Send + Sync>;

/// How gateways are reached.
pub enum Gateways {
    /// There is only this process, so nothing else has a gateway.
    Own(Arc<dyn GatewayService>),
    /// By the addresses that OM knows.
    Remote(GatewayConnector),
}

/// A gateway and its name for people.
pub(crate) type Named = (String, Arc<dyn GatewayService>);

pub(crate) fn routes() -> Vec<Route> {
    vec![Route::new(explain), Route::new(check)]
}

pub(crate) async fn gateways(operators: &Operators) -> ApiResult<Vec<Named>> {
    let found: Vec<Named> = match operators.gateways() {
        Some(Gateways::Own(gateway)) => vec![("this server".to_owned(), gateway.clone())],
        Some(Gateways::Remote(connect)) => {
            let addresses = operators.om(GetOmOverview {}).await?.gateways;
            addresses.into_iter().map(|address| (address.to_string(), connect(address))).collect()
        }
        None => Vec::new(),
    };
    if found.is_empty() {
        return Err(ApiError::Conflict("no gateway is running".to_owned()));
    }
    Ok(found)
}

/// Asks all gateways at once. The quickest answer comes first.
pub(crate) fn ask<C: GatewayCall + Clone>(
    gateways: Vec<Named>,
    request: &C,
) -> FuturesUnordered<impl Future<Output = (String, Result<C::Reply, CallError>)>> {
    let ask_one = |(name, gateway): Named| {
        let request = request.clone();
        async move {
            let answer = timeout(PATIENCE, call_gateway(&*gateway, request)).await;
            let late = |_| {
                let message = format!("no answer within {} s", PATIENCE.as_secs());
                Err(Failure::new(Status::Retry, message).into())
            };
            (name, answer.unwrap_or_else(late))
        }
    };
    gateways.into_iter().map(ask_one).collect()
}

async fn explain(operators: &Operators, request: ExplainRefusal) -> ApiResult<RefusedRequest> {
    let mut answers = ask(gateways(operators).await?, &request);
    let (mut asked, mut silent) = (Vec::new(), Vec::new());
    while let Some((name, answer)) = answers.next().await {
        match answer {
            Ok(Some(refusal)) => return Ok(refusal),
            Ok(None) => asked.push(name),
            Err(error) => silent.push(format!("{name} ({error})")),
        }
    }
    let id = &request.request_id;
    if silent.is_empty() {
        asked.sort();
        return Err(ApiError::NotFound(format!(
            "request {id} among the latest that the gateways refused with status 403; asked: {}",
            asked.join(", ")
        )));
    }
    let message = format!(
        "no answer from {}; no other gateway refused request {id} lately",
        silent.join(", ")
    );
    Err(ApiError::Failed { service: "gateway", failure: Failure::new(Status::Retry, message) })
}

async fn check(operators: &Operators, question: CheckAccess) -> ApiResult<AccessDecision> {
    let mut answers = ask(gateways(operators).await?, &question);
    let mut failure = Failure::new(Status::Retry, "no gateway answers");
    while let Some((name, answer)) = answers.next().await {
        match answer {
            Ok(decision) => return Ok(decision),
            Err(CallError::Failed(other)) => {
                failure = Failure::new(other.status, format!("{name}: {other}"))
            }
            Err(rejected) => return Err(ApiError::om(rejected)),
        }
    }
    Err(ApiError::Failed { service: "gateway", failure })
}

//! Leads requests to their routes. Every call takes the same steps:
//!
//! ```text
//!   check the signature -> check permission -> read and check the body -> decode -> handler
//! ```
//!
//! Invariants: a path under `/api` without a route is refused without a signature like any other,
//! so that trying out paths reveals nothing. Only [`CHALLENGE_PATH`] answers without a signature,
//! and its answer is no secret.
//!
//! Not here: what the routes do.

use std::sync::Arc;
use std::time::Duration;

use admin_api::signature::CHALLENGE_PATH;
use auth::RequestProperties;
use axum::Router;
use axum::extract::{RawPathParams, Request, State};
use axum::response::Response;
use axum::routing::{any, get, on};
use bytes::Bytes;
use client::http::ClientOrigin;
use http::Method;
use http::request::Parts;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use wire::clock;

use crate::api::AdminContext;
use crate::caller::{ACTOR, AdminCaller};
use crate::error::{ApiError, ApiResult};
use crate::routes::Route;

/// Maximum size of a call's body in bytes.
const BODY_BYTES_MAX: usize = 64 << 10;
/// How long a call's body may take to arrive.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// The extension of a request that came over TLS. Policies can refer to that.
#[derive(Debug, Clone, Copy)]
pub struct SecureTransport;

/// Serves the admin API under `/api`. Merge it with [`crate::router`].
pub fn api_router(context: Arc<AdminContext>) -> Router {
    let challenge =
        |State(context): State<Arc<AdminContext>>| async move { context.challenge().to_owned() };
    let mut router = Router::new().route(CHALLENGE_PATH, get(challenge));

    for route in crate::all_routes().map(Arc::new) {
        let path = route.operation.path;
        let method = route.operation.method.clone().try_into().expect("a standard method");
        let handler = |context: State<Arc<AdminContext>>, parameters, request: Request| async move {
            let (method, uri) = (request.method().clone(), request.uri().clone());
            serve(&route, &context, parameters, request).await.inspect_err(|error| {
                tracing::debug!(%method, path = uri.path(), %error, "refused an operator's call");
            })
        };
        router = router.route(path, on(method, handler));
    }

    router
        .method_not_allowed_fallback(no_route)
        .route("/api/{*rest}", any(no_route))
        .with_state(context)
}

async fn serve(
    route: &Route,
    context: &AdminContext,
    path: RawPathParams,
    request: Request,
) -> ApiResult<Response> {
    let (head, body, caller) = authenticate(context, request, &route.operation.id).await?;

    let by = caller.name();
    if head.method != Method::GET {
        tracing::info!(method = %head.method, path = head.uri.path(), by, "an operator's call");
    }

    let fields = route.operation.collect_fields(&path, &head.uri, &body)?;
    let response = (route.handler)(context, fields);
    ACTOR.scope(by, response.map_err(|error| route.operation.bad_request(&error))?).await
}

async fn no_route(State(context): State<Arc<AdminContext>>, request: Request) -> ApiResult<()> {
    let (head, ..) = authenticate(&context, request, "NoSuchRoute").await?;
    Err(ApiError::NoRoute(format!("{} {}", head.method, head.uri.path())))
}

/// Checks a request's signature and its permission for the endpoint, and reads its body.
async fn authenticate(
    context: &AdminContext,
    request: Request,
    endpoint: &str,
) -> ApiResult<(Parts, Bytes, AdminCaller)> {
    let (head, body) = request.into_parts();
    let conditions = RequestProperties {
        address: head.extensions.get::<ClientOrigin>().and_then(|origin| origin.address),
        time_ms: clock::now_ms(),
        is_secure: head.extensions.get::<SecureTransport>().is_some(),
        ..RequestProperties::default()
    };
    let authorize = |caller: &AdminCaller| caller.authorize(endpoint, conditions);
    let accounts = (&*context.om, &context.root_user);
    let (signature, caller) =
        context.verifier.verify(&head, clock::now_ms(), accounts, authorize).await?;

    let body =
        tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, BODY_BYTES_MAX).collect()).await;
    let body =
        body.map_err(|_| ApiError::BadRequest("the body did not arrive in time".to_owned()))?;
    let body = body.map_err(|error| {
        if error.is::<LengthLimitError>() {
            ApiError::TooLarge(BODY_BYTES_MAX)
        } else {
            ApiError::BadRequest("the body broke off".to_owned())
        }
    })?;

    let body = body.to_bytes();
    signature.check(&body)?;
    Ok((head, body, caller))
}

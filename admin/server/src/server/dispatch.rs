//! Dispatches admin API requests to their handlers. Every call takes the same steps:
//!
//! ```text
//!   check the signature -> check permission -> read and check the body -> decode -> handler
//! ```
//!
//! The signature is checked even for unknown paths under `/api`, so an unauthenticated client
//! cannot discover which routes exist. The only exception is [`CHALLENGE_PATH`], which returns the
//! public random value that clients must include in their signatures.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use admin_api::signature::CHALLENGE_PATH;
use auth::RequestProperties;
use axum::Router;
use axum::extract::{RawPathParams, Request, State};
use axum::response::Response;
use axum::routing::{any, get, on};
use bytes::Bytes;
use http::Method;
use http::request::Parts;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use rpc::http::ClientOrigin;
use wire::clock;

use crate::context::AdminContext;
use crate::error::{ApiError, ApiResult};
use crate::route::Route;
use crate::security::caller::{ACTOR, AdminCaller, KEY_ENDPOINTS, VERIFIED_UNDER};
use crate::server::audit::subject_of;
use crate::server::operation::Operation;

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

    for route in super::all_routes().map(Arc::new) {
        let (method, path) = route.endpoint.clone();
        let method = method.try_into().expect("a standard method");
        let handler = |context: State<Arc<AdminContext>>, parameters, request: Request| async move {
            let (method, uri) = (request.method().clone(), request.uri().clone());
            serve(&route, &context, parameters, request).await.inspect_err(|error| {
                tracing::debug!(%method, path = uri.path(), %error, "rejected an admin request");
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
    let description = Operation::of(&route.endpoint);
    let oldest_key = context.verifier.oldest_key();
    let (head, body, caller) = authenticate(context, request, &description.id).await?;
    let fields = description.collect_fields(&path, &head.uri, &body)?;

    // The first line comes before the call, so that no caller can hide one by disconnecting.
    let (operation, by) = (description.id.as_str(), caller.name());
    let is_logged = is_logged(&head, operation);
    if is_logged {
        let (method, path, of) = (&head.method, head.uri.path(), subject_of(&fields));
        let address = address_of(&head).map(tracing::field::display);
        tracing::info!(
            target: wire::AUDIT_TARGET,
            %method, path, by, operation, of, address, "an admin request"
        );
    }

    let response = (route.handler)(context, fields);
    let response = response.map_err(|error| description.bad_request(&error))?;
    ACTOR.scope(by.clone(), VERIFIED_UNDER.scope(oldest_key, response)).await.inspect_err(|error| {
        // The message could quote the body.
        if is_logged {
            tracing::info!(
                target: wire::AUDIT_TARGET,
                by, operation, error = error.code(), "an admin request failed"
            );
        }
    })
}

/// Returns whether a call is written to the server's log. The console polls the others constantly.
fn is_logged(head: &Parts, operation: &str) -> bool {
    head.method != Method::GET || operation == "GetBackup"
}

fn address_of(head: &Parts) -> Option<IpAddr> {
    head.extensions.get::<ClientOrigin>().and_then(|origin| origin.address)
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
        address: address_of(&head),
        time_ms: clock::now_ms(),
        is_secure: head.extensions.get::<SecureTransport>().is_some(),
        region: context.verifier.region(),
        ..RequestProperties::default()
    };

    // Check this before the signature. Otherwise a call that was verified with the exposed secret
    // would be allowed if the secret is replaced in between.
    let is_root_exposed = KEY_ENDPOINTS.contains(&endpoint)
        && context.key_issuer.get().is_some_and(|issuer| issuer.is_root_exposed());
    let authorize = |caller: &AdminCaller| {
        let allowed = match context.disabled_root.get() {
            Some(()) if caller.is_root() => Err(ApiError::Denied(wire::om::ROOT_DISABLED.into())),
            _ => caller.authorize(is_root_exposed, endpoint, conditions),
        };
        allowed.inspect_err(|_| {
            if is_logged(&head, endpoint) {
                let (by, address) =
                    (caller.name(), conditions.address.map(tracing::field::display));
                tracing::info!(
                    target: wire::AUDIT_TARGET,
                    by, operation = endpoint, address, "denied an admin request"
                );
            }
        })
    };
    let accounts = (&**context.om.first(), &context.root_user);
    let (signature, caller) =
        context.verifier.verify(&head, clock::now_ms(), accounts, authorize).await?;

    let body =
        tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, BODY_BYTES_MAX).collect()).await;
    let body =
        body.map_err(|_| ApiError::BadRequest("timed out reading the request body".to_owned()))?;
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

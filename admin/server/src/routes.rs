//! The admin API: one table of routes, and one path that every call takes.
//!
//! ```text
//!   head -> proof checked -> body read (bounded) -> body checked against the proof -> the route's handler -> JSON
//! ```
//!
//! Invariants: a path under `/api` without a route is refused without a proof like any other, so
//! that trying out paths reveals nothing. Only [`CHALLENGE_PATH`] answers without a proof, and its
//! answer is no secret.
//!
//! Not here: what the routes do.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{RawPathParams, Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, MethodRouter, get, on};
use axum::{Json, Router};
use http::request::Parts;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use wire::clock;

use crate::api::{Answer, CHALLENGE_PATH, Call, Operators};
use crate::error::ApiError;
use crate::{
    access, activity, backup, damage, encryption, group, lifecycle, locate, namespace, om, openapi,
    scm, status,
};

/// Maximum size of a call's body in bytes.
const BODY_BYTES_MAX: usize = 64 << 10;
/// How long a call's body may take to arrive.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// The path of a group's backup. It answers bytes, not JSON, so it is not in [`ROUTES`].
const BACKUP_PATH: &str = "/api/v1/groups/{group}/backup";

/// Answers the calls of a route.
type Handler = fn(Arc<Operators>, Call) -> Pin<Box<dyn Future<Output = Answer> + Send>>;

/// A route of the admin API.
pub struct Route {
    /// `GET`, `POST`, `PUT` or `DELETE`.
    pub method: &'static str,
    /// The path, with its variable parts as `{names}`.
    pub path: &'static str,
    /// What the route does, for people.
    pub about: &'static str,
    /// The names that a call's query may have.
    pub query: &'static str,
    /// The fields of a call's body in JSON. Those with `?` may be missing.
    pub body: &'static str,
    handler: Handler,
}

macro_rules! routes {
    ($($method:ident $path:literal $handler:path, $about:literal $(, query $query:literal)? $(, body $body:literal)?;)*) => {
        &[$(Route {
            method: stringify!($method),
            path: $path,
            about: $about,
            query: concat!("" $(, $query)?),
            body: concat!("" $(, $body)?),
            handler: |operators, call| Box::pin(async move { $handler(&operators, &call).await }),
        }),*]
    };
}

/// Every route.
pub const ROUTES: &[Route] = routes! {
    GET "/api/v1/openapi" openapi::get, "this API as an OpenAPI document";
    GET "/api/v1/status" status::get, "what is wrong, and the cluster at a glance";
    GET "/api/v1/damage" damage::get, "keys that cannot be read or are at risk, and damaged rows \
                                       of OM";
    POST "/api/v1/damage/delete-key" damage::delete_key, "delete a key with a damaged row", body "bucket, key";
    GET "/api/v1/access/refusals/{request_id}" access::explain, "why a gateway refused a request";
    POST "/api/v1/access/check" access::check, "whether a user may do something", body "user?, action, bucket?, key?, version_id?, address?, is_insecure?, headers?";
    GET "/api/v1/activity" activity::get, "requests, errors, bytes and latency over an hour or a day", query "span, after, gateway";
    GET "/api/v1/requests" activity::list_requests, "the latest requests", query "text, status, max, pages, gateway";
    GET "/api/v1/om" om::overview, "OM at a glance";
    POST "/api/v1/om/confirm-time" om::confirm_time, "the clock of OM's leader is right: object locks end by it";
    PUT "/api/v1/replication" om::set_default_replication, "replication of new keys", body "bucket?, replication?";
    GET "/api/v1/encryption-keys" encryption::list, "keys of the built-in key service";
    PUT "/api/v1/encryption-keys/{key}" encryption::change, "create, rotate, disable or enable one", body "change";
    GET "/api/v1/where" locate::key, "where a key's bytes are", query "bucket, key, from";
    GET "/api/v1/lifecycle" lifecycle::status, "what lifecycle rules removed, and what comes next";
    PUT "/api/v1/lifecycle/paused" lifecycle::pause, "pause or resume lifecycle rules", body "is_paused";
    POST "/api/v1/lifecycle/preview" lifecycle::preview, "what lifecycle rules would do, in pages", body "bucket, rules?, from?";
    GET "/api/v1/scm" scm::overview, "SCM at a glance";
    GET "/api/v1/datanodes" scm::list_datanodes, "all datanodes";
    GET "/api/v1/datanodes/{id}" scm::get_datanode, "a datanode, by id or name";
    POST "/api/v1/datanodes/{id}/decommission" scm::decommission, "empty it, then let it go", body "force?";
    POST "/api/v1/datanodes/{id}/maintenance" scm::maintenance, "let it be away", body "until_ms?, force?";
    POST "/api/v1/datanodes/{id}/recommission" scm::recommission, "let it take part again";
    POST "/api/v1/datanodes/{id}/forget" scm::forget, "strike off a dead or decommissioned one", body "force?";
    GET "/api/v1/datanodes/{id}/loss" scm::loss, "what lies there and nowhere else";
    GET "/api/v1/datanodes/{id}/damage" scm::damaged_keys, "damaged keys in the containers that need it";
    GET "/api/v1/containers" scm::list_containers, "containers", query "after, max, state, datanode, health";
    POST "/api/v1/containers/raise" scm::raise, "raise containers of one replica to three", body "after?, max?";
    GET "/api/v1/containers/{id}" scm::get_container, "a container with its replicas";
    GET "/api/v1/containers/{id}/keys" om::container_keys, "which keys lie in it", query "after, max";
    POST "/api/v1/containers/{id}/close" scm::close_container, "close an open one";
    GET "/api/v1/pipelines" scm::list_pipelines, "pipelines with open containers";
    GET "/api/v1/repair" scm::repair, "what the replication manager does and has before it";
    GET "/api/v1/groups/{group}" group::get, "the Raft group of om or scm";
    POST "/api/v1/groups/{group}/members" group::add, "add a learner", body "raft_id, incarnation, node, address";
    POST "/api/v1/groups/{group}/members/{raft_id}/promote" group::promote, "let a learner vote";
    DELETE "/api/v1/groups/{group}/members/{raft_id}" group::remove, "remove a member", query "force";
    POST "/api/v1/groups/{group}/transfer" group::transfer, "hand leadership on", body "raft_id?";
    GET "/api/v1/volumes" namespace::list_volumes, "volumes", query "owner, after, max";
    POST "/api/v1/volumes" namespace::create_volume, "create a volume", body "name, owner?, quota?";
    GET "/api/v1/volumes/{volume}" namespace::get_volume, "a volume";
    PUT "/api/v1/volumes/{volume}" namespace::set_volume, "change it", body "owner?, quota?";
    DELETE "/api/v1/volumes/{volume}" namespace::delete_volume, "delete an empty one";
    GET "/api/v1/volumes/{volume}/buckets" namespace::list_buckets, "its buckets", query "after, max";
    POST "/api/v1/volumes/{volume}/buckets" namespace::create_bucket, "create one", body "name, owner?, quota?, source?";
    GET "/api/v1/volumes/{volume}/buckets/{bucket}" namespace::get_bucket, "a bucket";
    PUT "/api/v1/volumes/{volume}/buckets/{bucket}/quota" namespace::set_quota, "its bounds", body "bytes?, count?";
    DELETE "/api/v1/volumes/{volume}/buckets/{bucket}" namespace::delete_bucket, "delete an empty one, or a link";
};

/// Serves the admin API under `/api`. Merge it with [`crate::router`].
pub fn api_router(operators: Arc<Operators>) -> Router {
    let mut by_path: BTreeMap<&str, MethodRouter<Arc<Operators>>> = BTreeMap::new();
    for route in ROUTES {
        let handler = route.handler;
        let filter = match route.method {
            "GET" => MethodFilter::GET,
            "POST" => MethodFilter::POST,
            "PUT" => MethodFilter::PUT,
            _ => MethodFilter::DELETE,
        };
        let serve = move |State(operators): State<Arc<Operators>>,
                          path: RawPathParams,
                          request: Request| {
            let path =
                path.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
            answer(operators, path, request, Some(handler))
        };
        let methods = by_path.remove(route.path).unwrap_or_default();
        by_path.insert(route.path, methods.merge(on(filter, serve)));
    }
    let unknown = |State(operators): State<Arc<Operators>>, request: Request| {
        answer(operators, BTreeMap::new(), request, None)
    };
    let mut router = Router::new().route("/api/{*rest}", axum::routing::any(unknown));
    let challenge =
        |State(operators): State<Arc<Operators>>| async move { operators.challenge().to_owned() };
    router = router.route(CHALLENGE_PATH, get(challenge).fallback(unknown));
    router = router.route(BACKUP_PATH, get(backup::get).fallback(unknown));
    for (path, methods) in by_path {
        router = router.route(path, methods.fallback(unknown));
    }
    router.with_state(operators)
}

async fn answer(
    operators: Arc<Operators>,
    path: BTreeMap<String, String>,
    request: Request,
    handler: Option<Handler>,
) -> Response {
    let (head, body) = request.into_parts();
    match perform(operators, path, &head, body, handler).await {
        Ok(value) => Json(value).into_response(),
        Err(error) => {
            tracing::debug!(method = %head.method, path = head.uri.path(), %error, "refused an operator's call");
            error.into_response()
        }
    }
}

async fn perform(
    operators: Arc<Operators>,
    path: BTreeMap<String, String>,
    head: &Parts,
    body: Body,
    handler: Option<Handler>,
) -> Answer {
    let proof = operators.verifier.verify(head, clock::now_ms())?;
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
    proof.check(&body)?;
    let handler =
        handler.ok_or_else(|| ApiError::NoRoute(format!("{} {}", head.method, head.uri.path())))?;
    let axum::extract::Query(query) = axum::extract::Query::try_from_uri(&head.uri)
        .map_err(|error| ApiError::BadRequest(error.to_string()))?;
    if head.method != http::Method::GET {
        tracing::info!(method = %head.method, path = head.uri.path(), "an operator's call");
    }
    handler(operators, Call { path, query, body }).await
}

//! The entry point of the S3 API, and what all operations do before and after their handler.
//!
//! The path alone does not identify an operation: `POST /` is a call to STS or the upload of a
//! form, depending on the host. So the extractor finds the operation in the table of `routes`.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use futures_util::future::BoxFuture;
use http::{Method, StatusCode};

use crate::access::authentication::Caller;
use crate::access::gateway::Gateway;
use crate::access::request::RequestContext;
use crate::body::request_body::BodySource;
use crate::bucket::snapshots;
use crate::drop_in;
use crate::limits::payer::signed_payer;
use crate::protocol::error::{DISKS_FULL, S3Error, clip};
use crate::protocol::minio_extensions;
use crate::protocol::object::headers;
use crate::protocol::response::{self, HandlerResult, X_AMZ_BUCKET_REGION};
use crate::routes::{Route, RouteScope};
use crate::service::extract::AuthenticatedRequest;
use crate::service::reply::OperationResponse;
use crate::service::{bucket_records, console_redirect, localhost, prefix_hints};

/// Handles a request of the S3 API. Few paths are special, so a router would only cost time.
pub(super) fn handle(gateway: Arc<Gateway>, request: Request) -> BoxFuture<'static, Response> {
    match request.uri().path() {
        "/" => root.call(request, gateway),
        "/minio/health/live"
        | "/minio/health/ready"
        | "/minio/health/cluster"
        | "/minio/health/cluster/read" => health_check.call(request, gateway),
        _ => operation.call(request, gateway),
    }
}

/// Performs the operation that a request asks for, and records it for the logs.
async fn operation(
    request: AuthenticatedRequest,
    body: BodySource,
) -> Result<OperationResponse, S3Error> {
    let AuthenticatedRequest { exchange, context, route, .. } = &request;

    exchange.state().running = Some((context.clone(), route));
    let is_browsing = context.connection.is_console && route.operation.name == "ListObjectsV2";
    let mut outcome = match perform(route, context, body).await {
        Err(refusal) if is_browsing && refusal.code == "AccessDenied" => {
            Err(Box::pin(prefix_hints::add(refusal, context)).await)
        }
        outcome => outcome,
    };
    bucket_records::find_missing_settings(context).await;
    let mut state = exchange.state();
    state.running = None;

    context.update_log_fields(|log_fields| {
        if let (Some(grant), Ok(response)) = (log_fields.document.take(), &mut outcome) {
            response.extensions_mut().insert(grant);
        }
        if let Some((user, signature)) = &log_fields.form_user {
            let (path, address) = (context.parts.uri.path(), context.connection.address);
            state.payer =
                Some(signed_payer(user.user_id.as_str(), signature.scheme, path, address));
        }
    });
    state.complete_summary(context);
    state.records = Some(bucket_records::collect(context, || route.log_name(), &outcome));

    outcome
        .map(OperationResponse)
        .map_err(|error| error.with_denied_user(context.caller.identity()))
}

/// Redirects a browser to the console. All other requests for `/` are operations.
async fn root(
    request: AuthenticatedRequest,
    body: BodySource,
) -> Result<OperationResponse, S3Error> {
    match console_redirect::of(&request.context) {
        Some(redirect) => Ok(OperationResponse(redirect)),
        None => operation(request, body).await,
    }
}

/// Handles MinIO's health checks, which its clients and many compose files make without signing
/// them. The same paths can also name objects. These take precedence only in a bucket of the first
/// account, so that no tenant can make the server look unhealthy.
async fn health_check(
    request: AuthenticatedRequest,
    body: BodySource,
) -> Result<OperationResponse, S3Error> {
    let context = &request.context;
    let is_check = !context.target.is_virtual_host()
        && matches!(context.caller, Caller::Anonymous(_))
        && matches!(context.parts.method, Method::GET | Method::HEAD);

    // If OM can report the bucket's owner, the server is healthy.
    if is_check
        && !localhost::is_known_bucket(
            &context.gateway,
            context.connection.sender,
            &context.parts,
            "minio",
        )
        .await?
    {
        return Ok(OperationResponse(response::empty(health_status(context).await)));
    }
    operation(request, body).await
}

/// Returns the status of a health check of a server that works. It is 412 if the check asks about
/// maintenance, and the store might not stay available without this node.
async fn health_status(context: &RequestContext) -> StatusCode {
    let asks = context.parts.uri.path().starts_with("/minio/health/cluster")
        && context.query.get("maintenance") == Some("true");
    let passes = match &context.gateway.config.stop_check {
        Some(check) if asks => check.may_stop().await,
        _ => !asks,
    };
    if passes { StatusCode::OK } else { StatusCode::PRECONDITION_FAILED }
}

/// Checks permission and the headers, then runs the handler.
async fn perform(route: &Route, context: &Arc<RequestContext>, body: BodySource) -> HandlerResult {
    // A watch waits intentionally.
    let gateway = &context.gateway;
    let _open = (route.operation.name != "WatchChanges").then(|| gateway.open_requests.enter());
    context.wait_for_rate_limit().await?;

    if !route.is_before_authentication {
        let refused = context.authorize_early().await;
        refused.or_else(|refusal| with_region(Err(refusal), context).map(drop))?;
    }

    headers::reject_unimplemented(context.headers())?;
    route.reject_misplaced(&context.query, context.headers())?;
    headers::reject_undecodable(context.headers(), context.caller.payload().is_chunked())?;
    let (name, is_drop_in) = (route.operation.name, context.gateway.config.minio.is_some());
    minio_extensions::reject_in_head(name, context.headers(), &context.query, is_drop_in)?;

    let mut outcome = match (route.handler)(context, body).await {
        Err(error) => {
            Box::pin(drop_in::veeam::replace_missing(context, with_subject(error, context))).await
        }
        response => response,
    };
    if let Err(refusal) = &mut outcome
        && (refusal.code == "QuotaExceeded" || refusal.message.starts_with(DISKS_FULL))
    {
        refusal.message += &Box::pin(snapshots::held_space(context)).await.unwrap_or_default();
    }
    let outcome = with_index_headers(outcome, context);
    if route.scope == RouteScope::Bucket {
        return with_region(outcome, context);
    }
    outcome
}

/// Adds the Raft index headers for tests, if it is configured. Errors have it too, if OM's response
/// contained an index.
fn with_index_headers(outcome: HandlerResult, context: &RequestContext) -> HandlerResult {
    const HEADER: &str = "x-ferrozone-witness";
    const VERSION_HEADER: &str = "x-ferrozone-version";

    let index = context.raft_index.load(Ordering::Acquire);
    if !context.gateway.config.witness || index == 0 {
        return outcome;
    }

    match outcome {
        Ok(mut response) => {
            let name = http::HeaderName::from_static(HEADER);
            response::set(response.headers_mut(), name, &index.to_string());
            let version = context.version_index.load(Ordering::Acquire);
            if version > 0 {
                let name = http::HeaderName::from_static(VERSION_HEADER);
                response::set(response.headers_mut(), name, &version.to_string());
            }
            Ok(response)
        }
        Err(refusal) => Err(refusal.with_header(HEADER, index.to_string())),
    }
}

/// Adds the header from which clients learn a bucket's region. Errors have it too.
fn with_region(outcome: HandlerResult, context: &RequestContext) -> HandlerResult {
    let region = context.gateway.config.region.as_str();
    match outcome {
        Ok(mut response) => {
            response::set(response.headers_mut(), X_AMZ_BUCKET_REGION, region);
            Ok(response)
        }
        Err(refusal) => Err(refusal.with_header("x-amz-bucket-region", region)),
    }
}

/// Adds the name of the bucket, key or upload to an error from OM, because OM does not repeat the
/// names in its response.
fn with_subject(refusal: S3Error, context: &RequestContext) -> S3Error {
    let (name, value) = match refusal.code {
        "NoSuchBucket" => ("BucketName", context.target.bucket.clone()),
        "NoSuchKey" => ("Key", context.target.key.as_ref().map(|key| key.as_str().to_owned())),
        "NoSuchUpload" | "InvalidPart" | "InvalidPartOrder" => {
            ("UploadId", context.query.get("uploadId").map(clip))
        }
        _ => return refusal,
    };

    match value {
        Some(value) if !refusal.details.iter().any(|(known, _)| *known == name) => {
            refusal.with(name, value)
        }
        _ => refusal,
    }
}

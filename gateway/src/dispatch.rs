//! Handles one request from its head to its answer.
//!
//! The checks have a fixed order: first the target, because a malformed path names no bucket; then
//! the signature; then headers that ask for missing features; and last the handler, which makes its
//! own checks before it reads the body. Errors about the operation itself are reported only after
//! the signature, so that strangers learn nothing. A client that waits for `100 Continue` gets
//! every such error before it sends the body, except in a form, whose signature is in the body.
//!
//! A request whose host is a website's never becomes an S3 operation (see `website`).
//!
//! Not here: connections (see `server`), the operation of a request (see `routes`).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use auth::Payload;
use http::request::Parts;
use http::{HeaderValue, StatusCode, Version};
use http_body::Body;
use tracing::Instrument;
use wire::names::BucketName;

use crate::access::authentication::{Caller, Signed, authenticate};
use crate::access::gateway::Gateway;
use crate::access::request::{Connection, RequestContext};
use crate::body::request_body::Source;
use crate::bucket::config::cors::CrossOrigin;
use crate::limits::budget::{Grant, UNCHARGED_BYTES, guarded};
use crate::limits::payer::Payer;
use crate::localhost;
use crate::log_delivery::{self, Records};
use crate::logs::activity::{About, Answered};
use crate::protocol::arguments::Arguments;
use crate::protocol::error::{Denial, S3Error, clip};
use crate::protocol::query::Query;
use crate::protocol::response::{self, Outcome, Response, ResponseBody, X_AMZ_BUCKET_REGION};
use crate::protocol::target::{Target, bucket_of_host};
use crate::protocol::website::error_page;
use crate::protocol::{head, headers};
use crate::routes::{self, Route, Scope};
use crate::website;

/// The name of the operation in metrics while it is not known.
const NO_OPERATION: &str = "None";

/// Answers one request. Errors become answers too.
pub(crate) async fn answer(gateway: Arc<Gateway>, mut parts: Parts, body: Source) -> Response {
    let id = gateway.request_id();
    let started_ns = wire::clock::steady_ns();
    let method = parts.method.clone();
    let path = parts.uri.clone();
    let span = tracing::debug_span!("request", request_id = id.as_str(), method = %method, path = path.path());
    let invitation = body.invitation();
    let received = body.received();
    let mut settled = head::settle_host(&mut parts);
    let website = bucket_of_host(&parts.headers, &gateway.config.website_domains);
    let is_website = website.is_some();
    if settled.is_ok() && !is_website {
        settled = localhost::settle(&gateway, &mut parts).await;
    }
    let cross_origin = CrossOrigin::of(&gateway, &parts);
    let (mut about, mut records) = (About::default(), Records::new());
    let connection = parts.extensions.get::<Connection>();
    let address = connection.and_then(|connection| connection.address);
    let is_of_page = method.is_safe() && connection.is_some_and(|connection| connection.is_console);
    let mut payer = None;
    let work = async {
        settled?;
        match website {
            Some(bucket) => {
                let logs = (&mut about, &mut records);
                // In a box, because requests to S3 would otherwise carry the room that this needs.
                Box::pin(website::visit(gateway.clone(), parts, body, bucket, id, logs)).await
            }
            None => {
                handle(gateway.clone(), parts, body, &mut about, &mut records, &mut payer).await
            }
        }
    };
    let outcome = work.instrument(span).await;
    let operation = about.operation.unwrap_or(NO_OPERATION);
    let (mut error, mut denial) = (None, None);
    let mut response = match outcome {
        Ok(mut response) => {
            // Some of the request's objects were refused.
            denial = response.extensions_mut().remove::<Denial>();
            response
        }
        Err(mut refusal) => {
            error = Some(refusal.code);
            if refusal.status == StatusCode::FORBIDDEN {
                denial = Some(refusal.take_denial());
            }
            let level_is_server =
                refusal.status.is_server_error() && refusal.status != StatusCode::NOT_IMPLEMENTED;
            if level_is_server && !is_repeated_slow_down(&gateway, &refusal) {
                tracing::warn!(request_id = id.as_str(), operation, code = refusal.code, message = %refusal.message, "request failed");
            } else {
                tracing::debug!(request_id = id.as_str(), operation, code = refusal.code, message = %refusal.message, "request refused");
            }
            if is_website {
                error_page(&refusal, None, &method, id)
            } else {
                response::error(&refusal, &method, path.path(), id)
            }
        }
    };
    if let Err(refusal) =
        charge_answer(&gateway, &payer.unwrap_or_else(|| Payer::stranger(address)), &mut response)
    {
        error = Some(refusal.code);
        response = response::error(&refusal, &method, &clip(path.path()), id);
    }
    response::stamp(&mut response, id);
    if let Some(cross_origin) = cross_origin {
        cross_origin.allow(&mut response).await;
    }
    // The client waits for `100 Continue`, which it never gets. It may still send its body, so
    // nobody can tell where its next request would begin.
    if invitation.is_some_and(|invited| !invited.load(Ordering::Acquire)) {
        response.headers_mut().insert(http::header::CONNECTION, HeaderValue::from_static("close"));
    }
    let took_ns = wire::clock::steady_ns() - started_ns;
    gateway.metrics.count(operation, response.status(), took_ns);
    let answered = Answered {
        id,
        method,
        about,
        address,
        is_for_page: is_of_page && !response.status().is_server_error(),
        answered_ms: wire::clock::now_ms(),
        took_us: took_ns / 1000,
        status: response.status(),
        error,
        denial,
        bytes_in: received.load(Ordering::Relaxed),
        bytes_out: response.body().size_hint().exact().unwrap_or_default(),
    };
    log_delivery::log(&gateway, &mut response, records, id, (started_ns, answered.bytes_in > 0));
    remember(&gateway, answered);
    response
}

/// Charges for a head with many headers or a long query, which takes much more memory than its text
/// once it is parsed.
fn charge_head(gateway: &Gateway, payer: &Payer, parts: &Parts) -> Result<Option<Grant>, S3Error> {
    /// The bytes that a header takes in the maps of a request, without its value.
    const HEADER_BYTES: usize = 256;

    let bytes = HEADER_BYTES * parts.headers.len() + 2 * parts.uri.query().map_or(0, str::len);
    if bytes <= 2 * UNCHARGED_BYTES {
        return Ok(None);
    }
    let grant = gateway.document_memory.try_reserve(payer, bytes, bytes);
    grant.map(Some).ok_or_else(|| S3Error::slow_down("too many large requests are open"))
}

/// Charges for a large answer until the client has read it. This cannot wait, because the answer is
/// in memory already.
fn charge_answer(gateway: &Gateway, payer: &Payer, response: &mut Response) -> Result<(), S3Error> {
    let held = response.extensions_mut().remove::<Arc<Grant>>();
    if let ResponseBody::Whole(bytes) = response.body_mut()
        && bytes.len() > UNCHARGED_BYTES
    {
        // Finished work must not be refused for memory that its request already had.
        let held = held.filter(|grant| grant.amount >= bytes.len());
        let charged = match held {
            Some(grant) => Some(guarded(std::mem::take(bytes), grant)),
            None => gateway.document_memory.try_charge(payer, std::mem::take(bytes)),
        };
        *bytes =
            charged.ok_or_else(|| S3Error::slow_down("too many answers have not been read yet"))?;
    }
    Ok(())
}

/// Whether this is a SlowDown and another one was logged in this second. Anybody can cause
/// thousands of them, which must not fill the log's disk.
fn is_repeated_slow_down(gateway: &Gateway, refusal: &S3Error) -> bool {
    let now_s = wire::clock::steady_ns() / 1_000_000_000;
    refusal.code == "SlowDown" && gateway.slow_down_logged_s.swap(now_s, Ordering::Relaxed) == now_s
}

/// Tells operators of a request.
fn remember(gateway: &Gateway, answered: Answered) {
    if let Some(log) = &gateway.config.access_log {
        log.add(&answered.to_wire());
    }
    gateway.memory.add(answered);
}

/// An operation whose request has no answer yet. If the client goes away before, the logs get the
/// request when this is dropped. Otherwise anybody could hide a write from them by not waiting for
/// the answer.
struct Unanswered<'a> {
    context: &'a Arc<RequestContext>,
    route: &'static Route,
    about: &'a mut About,
    received: Arc<AtomicU64>,
    started_ns: u64,
    is_answered: bool,
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        if self.is_answered {
            return;
        }
        let RequestContext { gateway, connection, parts, .. } = self.context.as_ref();
        let (id, bytes_in) = (gateway.request_id(), self.received.load(Ordering::Relaxed));
        // HTTP has no status for this, so the logs get that of nginx.
        let status = StatusCode::from_u16(499).expect("it has three digits");
        let records = log_delivery::records(
            self.context,
            || self.route.log_name(),
            &Ok(response::empty(status)),
        );
        let mut unsent = response::empty(status);
        log_delivery::log(gateway, &mut unsent, records, id, (self.started_ns, bytes_in > 0));
        let answered = Answered {
            id,
            method: parts.method.clone(),
            about: std::mem::take(self.about),
            address: connection.address,
            is_for_page: connection.is_console && parts.method.is_safe(),
            answered_ms: wire::clock::now_ms(),
            took_us: (wire::clock::steady_ns() - self.started_ns) / 1000,
            status,
            error: None,
            denial: None,
            bytes_in,
            bytes_out: 0,
        };
        remember(gateway, answered);
    }
}

/// Performs the S3 operation that a request asks for.
async fn handle(
    gateway: Arc<Gateway>,
    mut parts: Parts,
    body: Source,
    about: &mut About,
    records: &mut Records,
    payer: &mut Option<Payer>,
) -> Outcome {
    if parts.version == Version::HTTP_11 && !parts.headers.contains_key(http::header::HOST) {
        return Err(S3Error::invalid_request("Missing required header for this request: Host"));
    }
    let target = Target::of(&parts, &gateway.config.domains)?;
    about.bucket = target.bucket.as_deref().map(clip);
    about.key = target.key.clone();
    let query = Query::parse(parts.uri.query())?;
    let received_ms = wire::clock::now_ms();
    let connection = parts.extensions.remove::<Connection>().unwrap_or_default();
    let scope = match (&target.bucket, &target.key) {
        (None, _) => Scope::Service,
        (Some(_), None) => Scope::Bucket,
        (Some(_), Some(_)) => Scope::Object,
    };
    // Find the operation first, but report errors about it only after the signature has been
    // verified.
    let merged = head::with_query_headers(&parts.headers, &query);
    let found = merged.and_then(|merged_headers| {
        let headers = merged_headers.as_ref().unwrap_or(&parts.headers);
        Ok((routes::find(&parts.method, scope, &query, headers)?, merged_headers))
    });
    let caller = match &found {
        Ok((route, _)) if route.is_before_authentication => Caller::Anonymous(Payload::Unsigned),
        _ => {
            authenticate(&gateway, connection.sender, Signed::Head(&parts, &target), received_ms)
                .await?
        }
    };
    let payer = payer.insert(connection.charge(&caller, parts.uri.path())?);
    let _head_memory = charge_head(&gateway, payer, &parts)?;
    let (route, merged_headers) = found?;
    about.operation = Some(route.operation.name);
    about.user = caller.identity().cloned();
    let bucket_name = target.bucket.as_deref().and_then(|name| BucketName::new(name).ok());
    let headers = merged_headers.as_ref().unwrap_or(&parts.headers);
    let arguments = Arguments::parse(route.operation.arguments, headers, &query, received_ms);
    let context = Arc::new(RequestContext {
        gateway,
        received_ms,
        connection,
        operation: &route.operation,
        parts,
        merged_headers,
        query,
        target,
        bucket_name,
        caller,
        arguments,
        resolved: Default::default(),
        findings: Arc::default(),
        witness: AtomicU64::new(0),
        version_witness: AtomicU64::new(0),
    });
    let mut request = Unanswered {
        context: &context,
        route,
        about,
        received: body.received(),
        started_ns: wire::clock::steady_ns(),
        is_answered: false,
    };
    let mut outcome = perform(route, &context, body).await;
    request.is_answered = true;
    context.found(|log| {
        if let (Some(grant), Ok(response)) = (log.document.take(), &mut outcome) {
            response.extensions_mut().insert(grant);
        }
        if let Some((user, _)) = &log.form_user {
            request.about.user = Some(user.clone());
        }
    });
    *records = log_delivery::records(&context, || route.log_name(), &outcome);
    match outcome {
        Err(refusal) if refusal.code == "NoSuchBucket" && is_health_check(&context) => {
            Ok(response::empty(StatusCode::OK))
        }
        outcome => outcome.map_err(|refusal| refusal.refusing(context.caller.identity())),
    }
}

/// Whether a request is one of MinIO's health checks, which its clients and many compose files make
/// without signing them. OM has just said that there is no bucket `minio`, so it works.
fn is_health_check(context: &RequestContext) -> bool {
    let checks = ["/minio/health/live", "/minio/health/ready", "/minio/health/cluster"];
    let is_about_minio = context.bucket_text() == "minio";
    is_about_minio
        && matches!(context.caller, Caller::Anonymous(_))
        && context.parts.method.is_safe()
        && checks.contains(&context.parts.uri.path())
}

/// Checks permission and the headers, then runs the handler.
async fn perform(route: &Route, context: &Arc<RequestContext>, body: Source) -> Outcome {
    if !route.is_before_authentication {
        let refused = context.authorize_early().await;
        refused.or_else(|refusal| with_region(Err(refusal), context).map(drop))?;
    }
    headers::refuse_unbuilt(context.headers())?;
    headers::refuse_undecodable(context.headers(), context.caller.payload().is_chunked())?;
    let outcome =
        (route.handler)(context, body).await.map_err(|refusal| with_subject(refusal, context));
    let outcome = with_witness(outcome, context);
    if route.scope == Scope::Bucket {
        return with_region(outcome, context);
    }
    outcome
}

/// Adds the witness header for tests, if it is configured. Errors have it too, if OM's answer
/// contained an index.
fn with_witness(outcome: Outcome, context: &RequestContext) -> Outcome {
    const HEADER: &str = "x-ferrozone-witness";
    const VERSION_HEADER: &str = "x-ferrozone-version";
    let index = context.witness.load(Ordering::Acquire);
    if !context.gateway.config.witness || index == 0 {
        return outcome;
    }
    match outcome {
        Ok(mut response) => {
            let name = http::HeaderName::from_static(HEADER);
            response::set(response.headers_mut(), name, &index.to_string());
            let version = context.version_witness.load(Ordering::Acquire);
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
fn with_region(outcome: Outcome, context: &RequestContext) -> Outcome {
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
/// names in its answer.
fn with_subject(refusal: S3Error, context: &RequestContext) -> S3Error {
    let (name, value) = match refusal.code {
        "NoSuchBucket" => ("BucketName", context.target.bucket.clone()),
        "NoSuchKey" => ("Key", context.target.key.as_ref().map(|key| key.as_str().to_owned())),
        "NoSuchUpload" | "InvalidPart" | "InvalidPartOrder" => {
            ("UploadId", context.query.get("uploadId").map(crate::protocol::error::clip))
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

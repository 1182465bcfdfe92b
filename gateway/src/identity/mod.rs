//! The APIs of IAM and STS.
//!
//! AWS serves them at separate endpoints. Here they share the S3 endpoint. A request has its
//! parameters in a form or in the query. Its signature names the service `iam` or `sts`, so it is
//! valid for no other service.
//!
//! * `form`: the parameters. `call`: the caller, and its permission.
//! * `operations`: the table of IAM's operations. `iam` performs them, and `xml` writes entities.
//! * `sts`: temporary credentials. `session_tags` and `claims`: what policies learn about a session.
//! * `minio`: MinIO's admin API, which changes the same entities, and its AssumeRole.
//!
//! Invariants:
//! * The signature covers the body. No parameter of a signed body is acted on before the signature
//!   has been verified.
//! * The caller's key and policies are read from OM for each request, never from a cache.
//! * Concurrent calls are limited per account, and the excess is queued.

mod call;
mod claims;
mod form;
mod iam;
pub(crate) mod minio;
mod operations;
mod session_tags;
mod sts;
mod xml;

use std::sync::Arc;

use http::header::{AUTHORIZATION, CACHE_CONTROL};
use http::{HeaderValue, StatusCode};
use wire::om::{Edit, EntityChange};

use self::call::IdentityCall;
use self::form::Form;
use crate::access::authentication::{Caller, IdentityService, SignedContent, authenticate};
use crate::access::permission::{Attempt, AttemptError};
use crate::access::request::RequestContext;
use crate::body::request_body::{BodySource, read_to_end};
use crate::limits::memory::UNCHARGED_BYTES;
use crate::protocol::error::S3Error;
use crate::protocol::object::checksum::sha256;
use crate::protocol::response::{HandlerResult, Response};

/// Maximum size of a form in bytes. The largest policy fits, even if all its bytes are escaped.
const FORM_BYTES_MAX: usize = 64 << 10;

/// Handles a request to IAM or STS.
pub(crate) async fn handle(context: &Arc<RequestContext>, source: BodySource) -> HandlerResult {
    let mut response = perform(context, source).await.map_err(in_words_of_iam)?;
    // A proxy must not cache the credentials in the response to a GET.
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

async fn perform(context: &Arc<RequestContext>, source: BodySource) -> HandlerResult {
    let body = read_to_end(context, source, FORM_BYTES_MAX).await?;
    let service = service_of(context);

    // The logs also say what a caller with a wrong signature has tried.
    let form = Form::parse(context.parts.uri.query().unwrap_or(""), &body);
    let action = form.as_ref().ok().and_then(|form| form.get("Action"));
    context.update_log_fields(|log| log.operation = action.and_then(operations::name));

    let digest = hex::encode(sha256(&body));
    let caller = authenticate_form(context, service, &digest).await?;
    let form = form?;

    // From here on, charge the caller's account instead of the shared anonymous payer.
    let (gateway, payer) = (&context.gateway, context.connection.payer(&caller, ""));
    let (mut caller, mut _memory, mut _permit) = (Some(caller), None, None);
    if !payer.is_anonymous() {
        if body.len() > UNCHARGED_BYTES {
            let grant = gateway.document_memory.try_reserve(&payer, body.len());
            _memory =
                Some(grant.ok_or_else(|| {
                    S3Error::slow_down("too many large requests are in progress")
                })?);
        }
        drop(body);
        context.update_log_fields(|log| log.document = None);

        let signer = caller.as_ref().and_then(Caller::identity);
        if let Some(pacer) = signer.and_then(|it| gateway.rate_limits.pacer(it, false, false)) {
            // Its policies take memory, and may change during the wait.
            caller = None;
            pacer.admit().await?;
        }

        _permit = gateway.identity_calls.try_reserve(&payer, 1);
        if _permit.is_none() {
            caller = None;
            let turn = gateway.identity_calls.reserve(&payer, 1).await;
            _permit = Some(
                turn.map_err(|_| S3Error::slow_down("too many IAM and STS requests are queued"))?,
            );
        }
    }

    let (form, digest) = (&form, digest.as_str());
    let work = |attempt| perform_once(context, service, form, digest, caller.take(), attempt);
    context.with_identity_retries(work).await
}

/// Authorizes and performs the request. Without a `caller`, it first authenticates the form again.
async fn perform_once(
    context: &RequestContext,
    service: IdentityService,
    form: &Form,
    digest: &str,
    caller: Option<Caller>,
    attempt: Attempt<'_>,
) -> Result<Response, AttemptError> {
    let caller = match caller {
        Some(caller) => caller,
        None => authenticate_form(context, service, digest).await?,
    };
    let call = IdentityCall::new(context, service, &caller, form, attempt)?;
    let is_s3_only = caller.identity().is_some_and(|identity| identity.is_s3_only());
    if is_s3_only && (service, call.action) != (IdentityService::Sts, "GetCallerIdentity") {
        let message = "Service accounts and sessions without a role are valid for S3 only.";
        return Err(S3Error::access_denied_openly(message).into());
    }

    match service {
        IdentityService::Iam => iam::perform(&call).await,
        IdentityService::Sts if minio::session::is_meant(&call).await? => {
            minio::session::begin(&call).await
        }
        IdentityService::Sts => sts::perform(&call).await,
    }
}

/// Returns the service that the signature names. A request without one can only be for STS.
fn service_of(context: &RequestContext) -> IdentityService {
    let credential = context.header(AUTHORIZATION.as_str());
    let credential = credential.or(context.query.get("X-Amz-Credential")).unwrap_or("");
    match credential.contains("/iam/aws4_request") {
        true => IdentityService::Iam,
        false => IdentityService::Sts,
    }
}

/// Finds out who signed the form with this SHA-256.
async fn authenticate_form(
    context: &RequestContext,
    service: IdentityService,
    digest: &str,
) -> Result<Caller, S3Error> {
    let mut parts = context.parts.clone();
    let digest = HeaderValue::from_str(digest);
    // Only S3 clients send this header, but the others also sign the digest.
    parts
        .headers
        .insert("x-amz-content-sha256", digest.expect("hexadecimal digits are a header value"));

    let signed = SignedContent::Form(service, &parts, &context.target);
    let caller =
        authenticate(&context.gateway, &context.connection, signed, context.received_ms).await?;

    context.connection.charge(&caller, context.parts.uri.path())?;
    let signer = caller.identity().cloned().zip(caller.signature());
    context.update_log_fields(|log| log.form_user = signer);
    Ok(caller)
}

/// Records for the logs which changes a call asks for.
fn log_changes(context: &RequestContext, EntityChange { kind, name, edits }: &EntityChange) {
    let edits: Vec<_> = edits.iter().map(Edit::summary).collect();
    let details = format!("{} {name}: {}", kind.name(), edits.join(", "));
    context.update_log_fields(|log| log.details = Some(details));
}

/// Converts an error to the format of IAM and STS, with their error codes where these differ from
/// S3's.
fn in_words_of_iam(error: S3Error) -> S3Error {
    let renamed = match error.code {
        "InvalidAccessKeyId" | "InvalidToken" => {
            let message = "The security token included in the request is invalid.";
            S3Error::new("InvalidClientTokenId", StatusCode::FORBIDDEN, message)
        }
        "ExpiredToken" => S3Error { status: StatusCode::FORBIDDEN, ..error },
        _ => error,
    };
    renamed.of_sts()
}

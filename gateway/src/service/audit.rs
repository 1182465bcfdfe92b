//! Records in the server's log who changed access to data or removed a protection through S3.
//!
//! The access log has every request, but it is off by default. After an incident, an operator must
//! still be able to find out who made a bucket public or deleted a snapshot.
//!
//! Every request that modifies a bucket itself, including its configuration and snapshots, is
//! recorded, so new bucket operations are covered automatically. Object requests are too frequent
//! for that, and are recorded only if they can change access or an object lock.
//!
//! OM logs changes to users and policies itself.

use http::StatusCode;

use crate::access::request::RequestContext;
use crate::logs::activity::CompletedRequest;
use crate::protocol::object::acl::{CannedAcl, UnresolvedAcl};

/// Returns whether the request belongs in the server's log if it takes effect.
pub(super) fn is_audited(context: &RequestContext) -> bool {
    if context.parts.method.is_safe() {
        return false;
    }

    let arguments = &context.arguments;
    match context.operation.name {
        "PutObjectAcl" | "PutObjectLegalHold" | "PutObjectRetention" => true,
        // Policies can allow or deny access by an object's tags.
        "PutObjectTagging" | "DeleteObjectTagging" => true,
        "DeleteObject" | "DeleteObjects" => arguments.bypasses_governance,
        // These can publish an existing object.
        "CopyObject" | "RenameObject" => {
            !matches!(arguments.acl, None | Some(UnresolvedAcl::Canned(CannedAcl::Private)))
        }
        "PostObject" => false,
        _ => context.target.bucket.is_some() && context.target.key.is_none(),
    }
}

/// Logs a request for which [`is_audited`] holds, unless it is known to have had no effect.
pub(super) fn record(request: &CompletedRequest) {
    let (status, user) = (request.status, request.user());
    let is_outcome_unknown = status.as_u16() == 499
        || (status.is_server_error()
            && status != StatusCode::NOT_IMPLEMENTED
            && request.error != Some("SlowDown"));
    let message = match status.is_success() {
        true => "changed access or protection",
        // Otherwise anonymous clients could flood the log by disconnecting.
        false if is_outcome_unknown && user.is_some() => "may have changed access or protection",
        false => return,
    };

    let summary = &request.summary;
    tracing::info!(
        target: wire::AUDIT_TARGET,
        by = user.map_or_else(|| "an anonymous client".to_owned(), |user| user.actor()),
        operation = summary.operation,
        bucket = summary.bucket,
        key = summary.key.as_ref().map(|key| key.as_str()),
        details = summary.details,
        address = request.address.map(tracing::field::display),
        request_id = request.id.as_str(),
        "{message}"
    );
}

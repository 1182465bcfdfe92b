//! Gives each configuration document an ETag, and evaluates `If-Match` and `If-None-Match` when it
//! is written. This extension to S3 lets clients change a document without undoing each other.
//!
//! OM executes a command only if the bucket's configuration still has the version that the gateway
//! saw, and the gateway then tries again. So a condition that is checked in each attempt holds at
//! the moment of the write.

use http::HeaderValue;
use http::header::ETAG;
use sha2::{Digest, Sha256};
use wire::message_pack;
use wire::om::{BucketInfo, ConfigKind};

use crate::access::permission::{AttemptError, AuthorizedBucket};
use crate::access::request::RequestContext;
use crate::access::rules::{ACL, OWNERSHIP, PUBLIC_ACCESS_BLOCK};
use crate::protocol::error::S3Error;
use crate::protocol::response::Response;

/// The state of a document, in any encoding. `None` if it is not set.
pub(crate) type DocumentState = Option<Vec<u8>>;

/// Returns the ETag without its quotes. A document that is not set has that of an empty one,
/// because S3 returns some of those with the status 200.
fn etag(state: Option<&[u8]>) -> String {
    hex::encode(&Sha256::digest(state.unwrap_or_default())[..16])
}

/// Adds the ETag of a state to the response that shows it.
pub(crate) fn with_etag(mut response: Response, state: Option<&[u8]>) -> Response {
    let value = HeaderValue::try_from(format!("\"{}\"", etag(state)));
    response.headers_mut().insert(ETAG, value.expect("digits fit a header"));
    response
}

pub(crate) fn versioning_state(info: &BucketInfo) -> DocumentState {
    info.settings.versioning.map(|versioning| vec![u8::from(versioning.is_enabled)])
}

pub(crate) fn lock_state(info: &BucketInfo) -> DocumentState {
    info.settings.lock.as_ref().map(message_pack::encode)
}

/// Returns the state of the ACL, the ownership controls or the public access block. These have
/// defaults, so it is not that of their stored documents.
pub(crate) fn access_state(bucket: &AuthorizedBucket, kind: &ConfigKind) -> DocumentState {
    let rules = &bucket.rules;
    match kind {
        _ if *kind == ACL => Some(message_pack::encode(&rules.acl)),
        _ if *kind == OWNERSHIP => rules.ownership.map(|it| message_pack::encode(&it)),
        _ => rules.block.map(|it| message_pack::encode(&it)),
    }
}

fn has_conditions(context: &RequestContext) -> bool {
    context.header("if-match").or(context.header("if-none-match")).is_some()
}

/// Refreshes the cached configuration if the request has conditions. The client may have read a
/// newer one from another gateway.
pub(crate) async fn prepare(context: &RequestContext) -> Result<(), S3Error> {
    if has_conditions(context) {
        context.fresh_bucket().await?;
    }
    Ok(())
}

/// Fails with 412 unless the request's conditions hold for this state.
pub(crate) fn check(context: &RequestContext, state: Option<&[u8]>) -> Result<(), S3Error> {
    let matches = |list: &str| {
        list.split(',').map(str::trim).any(|tag| match tag {
            "*" => state.is_some(),
            tag => tag.trim_start_matches("W/").trim_matches('"') == etag(state),
        })
    };
    if context.header("if-match").is_some_and(|list| !matches(list)) {
        return Err(S3Error::precondition_failed("If-Match"));
    }
    if context.header("if-none-match").is_some_and(matches) {
        return Err(S3Error::precondition_failed("If-None-Match"));
    }
    Ok(())
}

/// Like [`check`], for the bucket's document of this kind.
pub(crate) async fn check_document(
    context: &RequestContext,
    bucket: &AuthorizedBucket,
    kind: &ConfigKind,
) -> Result<(), AttemptError> {
    if !has_conditions(context) {
        return Ok(());
    }
    let state = match [&ACL, &OWNERSHIP, &PUBLIC_ACCESS_BLOCK].contains(&kind) {
        true => access_state(bucket, kind),
        false => context.gateway.document(&bucket.info, kind).await?.map(Vec::from),
    };
    Ok(check(context, state.as_deref())?)
}

//! GetBucketPolicy, PutBucketPolicy, DeleteBucketPolicy, GetBucketPolicyStatus.

use std::sync::Arc;

use auth::{Policy, PolicyError, principals};
use http::StatusCode;
use http::header::{CONTENT_TYPE, HeaderValue};
use platform::fair_share::BudgetGrant;
use rpc::service::CallError;
use serde_bytes::ByteBuf;
use wire::om::{
    AWS_RULES_HEADER, BucketInfo, PolicyDialect, PolicyDocument, PolicyMeaning, Rejection, UserName,
};

use crate::access::permission::AuthorizedBucket;
use crate::access::request::RequestContext;
use crate::access::rules::{POLICY, decode_policy, encode_policy};
use crate::body::request_body::{BodySource, read_to_end};
use crate::bucket::config::{self, conditions};
use crate::protocol::error::S3Error;
use crate::protocol::response::{self, HandlerResult, Response};
use crate::protocol::xml::XmlWriter;

const MISSING: (&str, &str) = ("NoSuchBucketPolicy", "The bucket policy does not exist");
/// Maximum size of a body in bytes. The largest policy has 20 KiB. With this limit, a policy that
/// is a little larger gets AWS's response.
const BODY_BYTES_MAX: usize = 64 << 10;

/// Responds with the policy as the client wrote it, except for principals that were renamed or
/// deleted since.
pub(crate) async fn get(context: &Arc<RequestContext>, _: BodySource) -> HandlerResult {
    let document = config::load(context, &POLICY, MISSING).await?;
    let policy = decode_policy(&document);
    let _permit = acquire_permit(context).await?;
    let text =
        principals::shown(&policy, |request| context.gateway.om_outside_retry_loop().call(request))
            .await?;
    let mut response = Response::new(bytes::Bytes::from(text).into());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    Ok(conditions::with_etag(response, Some(&document)))
}

/// Checks and stores a policy.
pub(crate) async fn put(context: &Arc<RequestContext>, body: BodySource) -> HandlerResult {
    let info = context.fresh_bucket().await?.info;
    let body = read_to_end(context, body, BODY_BYTES_MAX).await?;

    let _permit = acquire_permit(context).await?;

    // Thousands of actions with wildcards take milliseconds.
    let (text, name) = (body.to_vec(), info.source_name().clone());
    let parse = move || Policy::parse(&text, name.as_str());
    let parsed = context.gateway.signers.parse_fairly(&context.payer(), parse).await;
    let parsed = parsed
        .ok_or_else(|| S3Error::internal("The policy could not be checked. Please try again."))?;
    let policy = parsed.map_err(|error| {
        let mut refusal = S3Error::from(error);
        if let Some(source) = &info.source {
            refusal.message +=
                &format!(" ({} is a link, so resources must name the bucket {source})", info.name);
        }
        refusal
    })?;

    check_accounts(context, &policy).await?;
    let document = bind(context, &info, String::from_utf8_lossy(&body).into_owned()).await?;
    let (is_public, document) = (policy.is_public(), ByteBuf::from(encode_policy(&document)));
    let decide = move |bucket: &AuthorizedBucket| {
        if is_public && bucket.rules.block().block_public_policy {
            return Err(S3Error::blocked("public policies", "BlockPublicPolicy"));
        }
        Ok(Some(document.clone()))
    };
    config::store(context, &POLICY, decide).await?;
    Ok(response::empty(StatusCode::NO_CONTENT))
}

/// Uses the concurrency limit of IAM calls, because OM may have to read hundreds of users for one
/// policy.
async fn acquire_permit(context: &RequestContext) -> Result<BudgetGrant, S3Error> {
    let turn = context.gateway.identity_calls.reserve(&context.payer().ungrouped(), 1).await;
    turn.map_err(|_| S3Error::slow_down("too many policy requests are queued"))
}

/// Resolves the principals of a new policy to the current users and roles. Rejects unknown ones.
async fn bind(
    context: &RequestContext,
    info: &BucketInfo,
    text: String,
) -> Result<PolicyDocument, S3Error> {
    let gateway = &context.gateway;
    let previous = match gateway.document(info, &POLICY).await {
        // The configuration changed concurrently.
        Err(CallError::Rejected(Rejection::StaleBucket(_))) => None,
        previous => previous?.map(|stored| decode_policy(&stored)),
    };

    let find = |request| gateway.om_outside_retry_loop().call(request);
    let principals = principals::bind(&text, previous.as_ref(), find).await??;
    let meaning = PolicyMeaning { dialect: dialect_of(context), principals };
    Ok(PolicyDocument { meaning, ..text.into() })
}

/// Returns the dialect of a new policy. In the drop-in mode, PutBucketPolicy is one of MinIO's own
/// APIs. But the console and the command line promise what their policies mean on AWS.
fn dialect_of(context: &RequestContext) -> PolicyDialect {
    let is_for_aws =
        context.connection.is_console || context.headers().contains_key(AWS_RULES_HEADER);
    match context.gateway.config.policy_dialect() {
        PolicyDialect::Minio if !is_for_aws => PolicyDialect::MinioOnly,
        dialect => dialect,
    }
}

/// Rejects a policy that names an unknown account.
async fn check_accounts(context: &RequestContext, policy: &Policy) -> Result<(), S3Error> {
    let mut ids: Vec<&str> = policy.accounts().collect();
    ids.sort_unstable();
    ids.dedup();
    let names = ids.iter().map(|id| UserName::Principal((*id).to_owned())).collect();
    let found = context.gateway.find_users(names).await?;
    match ids.iter().zip(found).find(|(_, found)| found.is_none()) {
        Some((id, _)) => Err(PolicyError::no_such_principal(id).into()),
        None => Ok(()),
    }
}

/// Deletes the policy. Also succeeds if there is none.
pub(crate) async fn delete(context: &Arc<RequestContext>, _: BodySource) -> HandlerResult {
    config::store(context, &POLICY, |_| Ok(None)).await?;
    Ok(response::empty(StatusCode::NO_CONTENT))
}

/// Returns whether the policy is public.
pub(crate) async fn get_status(context: &Arc<RequestContext>, _: BodySource) -> HandlerResult {
    let bucket = context.fresh_bucket().await?;
    let policy = bucket.rules.policy.as_ref().ok_or_else(|| config::not_set(&bucket, MISSING))?;
    let mut xml = XmlWriter::of("PolicyStatus");
    xml.boolean("IsPublic", policy.is_public());
    xml.close("PolicyStatus");
    Ok(response::xml(xml))
}

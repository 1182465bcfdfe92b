//! Identifies the request behind a change in a bucket's journal.
//!
//! Event notifications report who changed an object, but OM never sees the HTTP request. The
//! gateway therefore adds these details to the bucket reference of each authorized write.

use http::Method;
use http::header::USER_AGENT;
use wire::om::{BucketInfo, ChangeSource, ClientInfo, PrincipalKind, RequestInfo, WATCHED};

use crate::access::request::RequestContext;
use crate::protocol::response::RequestId;

/// Maximum length of the user agent that a change records, in bytes.
const USER_AGENT_BYTES_MAX: usize = 256;

/// Describes the request for the journal of a bucket that it changes.
pub(super) fn change_source(context: &RequestContext, bucket: &BucketInfo) -> ChangeSource {
    // MinIO's records make the journal larger, so only buckets that can have them pay for it.
    let has_minio_records =
        context.gateway.config.minio.is_some() || bucket.settings.documents.contains(&WATCHED);
    let principal = context.caller.identity().map(|identity| identity.unique_id());
    ChangeSource::Request(RequestInfo {
        principal: principal.unwrap_or_else(|| "Anonymous".to_owned()),
        address: context.connection.address.map(|address| address.to_string()).unwrap_or_default(),
        id: context.id.as_ref().map_or("", RequestId::as_str).to_owned(),
        is_post: context.parts.method == Method::POST,
        client: has_minio_records.then(|| client_info(context)),
    })
}

/// Names the caller as MinIO does, where the root user's name is its access key.
fn client_info(context: &RequestContext) -> ClientInfo {
    let config = &context.gateway.config;
    let name = context.caller.identity().map(|user| match (user.iam(), &config.minio) {
        (Some(principal), _) if principal.kind != PrincipalKind::LimitedRoot => {
            principal.name.clone()
        }
        (_, Some(minio)) if config.is_first_account(&user.user_id) => {
            minio.root.read().access_key.clone()
        }
        _ => user.account_id.clone(),
    });
    let user_agent = context.header(USER_AGENT.as_str()).unwrap_or_default();
    let user_agent = user_agent.chars().take(USER_AGENT_BYTES_MAX).collect();
    ClientInfo { name: name.unwrap_or_default(), user_agent }
}

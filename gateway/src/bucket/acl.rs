//! GetBucketAcl and PutBucketAcl.

use std::sync::Arc;

use http::StatusCode;
use serde_bytes::ByteBuf;
use wire::message_pack;
use wire::om::Acl;

use crate::access::permission::AuthorizedBucket;
use crate::access::request::RequestContext;
use crate::access::rules::ACL;
use crate::body::request_body::{BodySource, read_to_end};
use crate::bucket::config::{self, conditions};
use crate::protocol::object::acl;
use crate::protocol::response::{self, HandlerResult};
use crate::protocol::xml::XML_BYTES_MAX;

/// Returns the stored form.
pub(crate) fn document(acl: &Acl) -> ByteBuf {
    ByteBuf::from(message_pack::encode(acl))
}

pub(crate) async fn get(context: &Arc<RequestContext>, _: BodySource) -> HandlerResult {
    let bucket = context.fresh_bucket().await?;
    let acl = bucket.rules.acl.as_ref().filter(|_| bucket.rules.has_acls());
    let users = context.gateway.users_of(acl).await?;
    let state = conditions::access_state(&bucket, &ACL);
    Ok(conditions::with_etag(acl::to_response(&bucket.info.owner, acl, &users), state.as_deref()))
}

pub(crate) async fn put(context: &Arc<RequestContext>, body: BodySource) -> HandlerResult {
    let bucket = context.fresh_bucket().await?;
    let body = read_to_end(context, body, XML_BYTES_MAX).await?;
    let requested = context.acl_of_request(&body, &bucket.info).await;
    context.bucket().await?;
    let requested = context.check_requested_acl(requested, &bucket.info.owner.id).await?;

    let decide = move |bucket: &AuthorizedBucket| {
        bucket.rules.check_acl_change(&requested)?;
        let acl = requested.of_bucket(&bucket.info.owner.id);
        bucket.rules.check_acl(acl.as_ref())?;
        Ok(acl.as_ref().map(document))
    };
    config::store(context, &ACL, decide).await?;
    Ok(response::empty(StatusCode::OK))
}

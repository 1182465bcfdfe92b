//! GetObjectLockConfiguration and PutObjectLockConfiguration.

use std::sync::Arc;

use http::StatusCode;
use wire::om::SetObjectLock;

use crate::access::permission::{AttemptError, AuthorizedBucket};
use crate::access::request::{RequestContext, detached};
use crate::body::request_body::{BodySource, read_to_end};
use crate::bucket::config::conditions;
use crate::protocol::error::S3Error;
use crate::protocol::object::lock;
use crate::protocol::response::{self, HandlerResult};
use crate::protocol::xml::{self, ELEMENTS_MAX, XML_BYTES_MAX};

/// Returns a bucket's Object Lock configuration, including its default retention.
pub(crate) async fn get(context: &Arc<RequestContext>, _: BodySource) -> HandlerResult {
    let bucket = context.fresh_bucket().await?;
    match &bucket.info.settings.lock {
        Some(lock) => Ok(conditions::with_etag(
            response::xml(lock::write_configuration(lock)),
            conditions::lock_state(&bucket.info).as_deref(),
        )),
        None => Err(S3Error::not_found(
            "ObjectLockConfigurationNotFoundError",
            "Object Lock configuration does not exist for this bucket",
        )
        .with("BucketName", bucket.info.name.as_str())),
    }
}

/// Gives a versioned bucket an object lock, or changes its default retention.
pub(crate) async fn put(context: &Arc<RequestContext>, body: BodySource) -> HandlerResult {
    context.bucket().await?;
    let body = read_to_end(context, body, XML_BYTES_MAX).await?;
    let lock =
        lock::read_configuration(&xml::read(&body, "ObjectLockConfiguration", ELEMENTS_MAX)?)?;

    conditions::prepare(context).await?;
    let task_context = context.clone();
    detached(async move {
        let command = |bucket: AuthorizedBucket, attempt| {
            let task_context = &task_context;
            async move {
                conditions::check(task_context, conditions::lock_state(&bucket.info).as_deref())?;
                let make =
                    |context| SetObjectLock { context, bucket: bucket.reference.clone(), lock };
                Ok(task_context.om(attempt).command(make).await?)
            }
        };
        task_context.with_bucket::<_, AttemptError, _>(command).await
    })
    .await?;

    Ok(response::empty(StatusCode::OK))
}

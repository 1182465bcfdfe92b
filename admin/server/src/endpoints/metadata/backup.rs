//! Streams backups of the groups whose replicas run in this process.
//!
//! A backup is as long as the metadata, so the answer is a stream of bytes and not JSON. The stream
//! breaks off if the metadata cannot be read completely.
//!
//! Not here: the format of a backup (`consensus`), where it is saved (the caller).

use admin_api::{GetBackup, Reason, Service};
use axum::body::Body;
use bytes::Bytes;
use futures_util::{StreamExt, stream};

use crate::context::AdminContext;
use crate::error::{ApiError, ApiResult};
use crate::route::Route;
use crate::security::caller::actor;

pub(crate) fn routes() -> Vec<Route> {
    vec![Route::stream(get)]
}

async fn get(context: &AdminContext, request: GetBackup) -> ApiResult<Body> {
    if let Service::Om(id) = request.group {
        context.check_om_group(id).await?;
    }
    let group = request.group.name();
    let absent = || {
        ApiError::Conflict(
            Reason::RoleAbsent,
            format!(
                "no replica of {group} runs here. Use a node listed by `admin {group} members`"
            ),
        )
    };
    let mut pieces =
        context.backups().and_then(|backups| backups.begin(group)).ok_or_else(absent)?;

    // If the backup cannot even begin, the answer is an error.
    let first = match pieces.next().await {
        Some(Ok(first)) => first,
        Some(Err(failure)) => return Err(ApiError::Failed { service: group, failure }),
        None => Bytes::new(),
    };

    tracing::info!(group, by = actor(), "a backup is read");
    Ok(Body::from_stream(stream::iter([Ok(first)]).chain(pieces)))
}

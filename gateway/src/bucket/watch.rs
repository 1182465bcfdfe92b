//! WatchChanges (`GET /BUCKET?changes`), which S3 does not have. It answers with the next changes
//! of a bucket as JSON, and waits a moment if there are none.
//!
//! Invariant: a watcher learns only what listings of the same prefix in the last day would have
//! told, and how often other keys change. So it must be allowed to list, and the answer does not say
//! who made a change.
//!
//! Not here: how long changes are kept (meta).

use std::sync::Arc;

use auth::Action;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, StatusCode};
use serde_json::json;
use wire::om::{Change, WatchChanges, sequence_text};

use crate::access::permission::{AttemptError, AuthorizedBucket};
use crate::access::request::RequestContext;
use crate::body::request_body::BodySource;
use crate::protocol::error::S3Error;
use crate::protocol::response::{HandlerResult, Response, iso_date_ms};

/// Answers with the changes from `cursor` on. Without a cursor it only answers with the present
/// one.
pub(crate) async fn watch_changes(context: &Arc<RequestContext>, _: BodySource) -> HandlerResult {
    // A watch makes OM keep a journal, which strangers must not cause.
    context.user()?;
    if let Some(delimiter) = &context.arguments.delimiter {
        return Err(S3Error::invalid_argument("A watch has no delimiter.", "delimiter", delimiter));
    }
    let parse = |text: &str| {
        let cursor = u64::from_str_radix(text, 16).ok().filter(|_| text.len() == 16);
        cursor.ok_or_else(|| S3Error::invalid_argument("The cursor is not valid.", "cursor", text))
    };
    let from = context.query.get("cursor").map(parse).transpose()?;
    let prefix = context.arguments.prefix.as_deref().unwrap_or("");

    let read = |bucket: AuthorizedBucket| async move {
        if bucket.info.settings.versioning.is_some() {
            context.authorize_prefix(Action::ListBucketVersions, prefix, &bucket)?;
        }
        let request = WatchChanges { bucket: bucket.reference, from };
        Ok::<_, AttemptError>(context.gateway.session.call(request).await?)
    };
    let page = context.with_bucket(read).await?;
    if page.has_gap {
        let message = "The bucket no longer has all changes since this cursor. Watch it without \
                       a cursor, and then list it.";
        return Err(S3Error::new("ExpiredCursor", StatusCode::GONE, message));
    }

    let describe = |(sequence, change): &(u64, Change)| {
        json!({
            "event": change.event.name(),
            "key": change.key.as_str(),
            "version_id": change.version_id,
            "size_bytes": change.content.map(|(size, _)| size),
            "etag": change.content.map(|(_, etag)| etag.to_string()),
            "time": iso_date_ms(change.time_ms),
            "cursor": sequence_text(sequence + 1),
        })
    };
    let changes = page.changes.iter().filter(|(_, change)| change.key.as_str().starts_with(prefix));
    let changes: Vec<_> = changes.map(describe).collect();
    let body = json!({"changes": changes, "cursor": sequence_text(page.next)}).to_string();

    let mut response = Response::new(bytes::Bytes::from(body).into());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    Ok(response)
}

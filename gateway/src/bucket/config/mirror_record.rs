//! `?mirrorRecord`, an extension to S3: the document in which `ferrozone mirror` records what it has
//! copied into a bucket. The server does not interpret it. Unlike an object, it appears in no
//! listing, and is deleted with its bucket.

use std::sync::Arc;

use http::StatusCode;
use serde_bytes::ByteBuf;
use wire::limits::BUCKET_DOCUMENT_BYTES_MAX;
use wire::om::ConfigKind;

use crate::access::request::RequestContext;
use crate::body::request_body::{BodySource, read_to_end};
use crate::bucket::config::{self, conditions};
use crate::protocol::response::{self, HandlerResult, Response};

static MIRROR_RECORD: ConfigKind = ConfigKind::from_static("mirror-record");
const MISSING: (&str, &str) = ("NoSuchMirrorRecord", "Nothing was mirrored into this bucket");

pub(crate) async fn get(context: &Arc<RequestContext>, _: BodySource) -> HandlerResult {
    let document = config::load(context, &MIRROR_RECORD, MISSING).await?;
    Ok(conditions::with_etag(Response::new(document.clone().into()), Some(&document)))
}

pub(crate) async fn put(context: &Arc<RequestContext>, body: BodySource) -> HandlerResult {
    context.bucket().await?;
    let body = read_to_end(context, body, BUCKET_DOCUMENT_BYTES_MAX).await?;
    let document = ByteBuf::from(body.to_vec());
    config::store(context, &MIRROR_RECORD, move |_| Ok(Some(document.clone()))).await?;
    Ok(response::empty(StatusCode::OK))
}

//! GetBucketLifecycleConfiguration, PutBucketLifecycleConfiguration and DeleteBucketLifecycle. The
//! deprecated GetBucketLifecycle and PutBucketLifecycle send the same requests.
//!
//! `protocol::bucket_config::lifecycle` parses the rules, and OM's lifecycle worker applies them.

use std::sync::Arc;

use http::{HeaderName, StatusCode};
use serde_bytes::ByteBuf;
use wire::limits::BUCKET_DOCUMENT_BYTES_MAX;
use wire::object::lifecycle::Lifecycle;
use wire::om::LIFECYCLE;

use crate::access::request::RequestContext;
use crate::body::request_body::{BodySource, read_to_end};
use crate::bucket::config::{self, conditions};
use crate::protocol::bucket_config::lifecycle::{self, ELEMENTS_MAX, RuleSyntax};
use crate::protocol::error::S3Error;
use crate::protocol::response::{self, HandlerResult, Response, set};
use crate::protocol::xml::{self, XML_BYTES_MAX, XmlWriter};

const MISSING: (&str, &str) =
    ("NoSuchLifecycleConfiguration", "The lifecycle configuration does not exist");
/// The smallest size of objects that a transition moves, unless its rule has a filter for sizes.
const MINIMUM_SIZE: HeaderName =
    HeaderName::from_static("x-amz-transition-default-minimum-object-size");
const ALL_128K: &str = "all_storage_classes_128K";
const VARIES: &str = "varies_by_storage_class";

fn set_minimum_size_header(lifecycle: &Lifecycle, response: &mut Response) {
    let text = if lifecycle.minimum_size_varies { VARIES } else { ALL_128K };
    set(response.headers_mut(), MINIMUM_SIZE, text);
}

pub(crate) async fn get(context: &Arc<RequestContext>, _: BodySource) -> HandlerResult {
    let document = config::load(context, &LIFECYCLE, MISSING).await?;
    let lifecycle = Lifecycle::decode(&document).ok_or_else(|| {
        S3Error::internal("The rules were stored by a newer version of this server.")
    })?;

    let mut xml = XmlWriter::new();
    lifecycle::write(&lifecycle, &mut xml);
    let mut response = conditions::with_etag(response::xml(xml), Some(&document));
    set_minimum_size_header(&lifecycle, &mut response);
    Ok(response)
}

pub(crate) async fn put(context: &Arc<RequestContext>, body: BodySource) -> HandlerResult {
    let has_lock = context.bucket().await?.info.settings.lock.is_some();
    let minimum_size_varies = match context.header(MINIMUM_SIZE.as_str()) {
        None | Some(ALL_128K) => false,
        Some(VARIES) => true,
        Some(other) => {
            let message = format!("Invalid TransitionDefaultMinimumObjectSize found: {other}");
            return Err(S3Error::invalid_request(message));
        }
    };

    let body = read_to_end(context, body, XML_BYTES_MAX).await?;
    let root = xml::read(&body, "LifecycleConfiguration", ELEMENTS_MAX)?;
    let new_id = || hex::encode(wire::random::array::<16>());
    let is_minio = context.gateway.config.minio.is_some();
    let syntax = if is_minio { RuleSyntax::Minio } else { RuleSyntax::Aws };
    let lifecycle = Lifecycle { minimum_size_varies, ..lifecycle::read(root, syntax, new_id)? };
    if has_lock && lifecycle.expires_keys() {
        return Err(S3Error::invalid_request(
            "ExpiredObjectAllVersions and DelMarkerExpiration cannot be used with object lock.",
        ));
    }

    let document = ByteBuf::from(lifecycle.encode());
    if document.len() > BUCKET_DOCUMENT_BYTES_MAX {
        let message = format!("The rules need more than {} KiB.", BUCKET_DOCUMENT_BYTES_MAX >> 10);
        return Err(S3Error::invalid_request(message));
    }

    config::store(context, &LIFECYCLE, move |_| Ok(Some(document.clone()))).await?;
    let mut response = response::empty(StatusCode::OK);
    set_minimum_size_header(&lifecycle, &mut response);
    Ok(response)
}

/// DeleteBucketLifecycle. Also succeeds if there are no rules.
pub(crate) async fn delete(context: &Arc<RequestContext>, _: BodySource) -> HandlerResult {
    config::store(context, &LIFECYCLE, |_| Ok(None)).await?;
    Ok(response::empty(StatusCode::NO_CONTENT))
}

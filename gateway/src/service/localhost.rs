//! Decides whether the host `NAME.localhost` names a bucket or only this server.
//!
//! All names under `localhost` reach this machine without DNS, so people use them for both. The
//! first rule that fits counts:
//!
//! 1. A name that no bucket can have, such as `s3`, is the server's.
//! 2. `BUCKET.s3.localhost` names the bucket `BUCKET`.
//! 3. The name of an existing bucket is that bucket's. `BUCKET.OTHER.localhost` is never path style
//!    if `BUCKET` exists.
//! 4. Any other name is the server's if the request makes sense in path style. Otherwise it names a
//!    missing bucket, which the request may create.
//!
//! Invariant: this is decided once for a request, so its signature, permission and handler see the
//! same bucket.
//!
//! Not here: other domains, under which every name is a bucket's (`protocol::target`).

use client::service::CallError;
use http::Method;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::request::Parts;
use wire::names::BucketName;
use wire::om::Rejection;

use crate::access::gateway::Gateway;
use crate::protocol::error::S3Error;
use crate::protocol::query::Query;
use crate::protocol::target::{HostBucket, split_host};

/// The parameters of ListBuckets, besides those that begin with `x-`.
const LIST_BUCKETS_PARAMETERS: [&str; 7] = [
    "AWSAccessKeyId",
    "Expires",
    "Signature",
    "bucket-region",
    "continuation-token",
    "max-buckets",
    "prefix",
];
/// Beginnings of the names of headers that PutObject or CopyObject can have, but not CreateBucket.
const UPLOAD_HEADERS: [&str; 4] =
    ["x-amz-checksum-", "x-amz-copy-source", "x-amz-meta-", "x-amz-trailer"];
/// The sizes in bytes that a body of CreateBucket can have, from an empty element to one with fifty
/// long tags.
const CREATE_BUCKET_BYTES: std::ops::Range<usize> = "<CreateBucketConfiguration/>".len()..32 << 10;

/// Notes in the request what its host means, if that is `NAME.localhost` and does not name the
/// bucket `NAME`.
pub(crate) async fn resolve_bucket(gateway: &Gateway, parts: &mut Parts) -> Result<(), S3Error> {
    let Some((name, "localhost")) = split_host(&parts.headers, &gateway.config.domains) else {
        return Ok(());
    };
    let name = name.to_ascii_lowercase();

    let bucket = match (BucketName::new(&name), name.strip_suffix(".s3")) {
        (_, Some(bucket)) => Some(bucket.to_owned()),
        (Ok(name), None) if exists(gateway, &name).await? => return Ok(()),
        // In path style, the key of such a request would name another bucket.
        (_, None) if begins_with_bucket(gateway, &name).await? => return Ok(()),
        (Ok(_), None) if !fits_path_style(parts) => return Ok(()),
        (_, None) => None,
    };
    parts.extensions.insert(HostBucket(bucket));
    Ok(())
}

async fn begins_with_bucket(gateway: &Gateway, name: &str) -> Result<bool, CallError> {
    match name.rsplit_once('.').and_then(|(front, _)| BucketName::new(front).ok()) {
        Some(front) => exists(gateway, &front).await,
        None => Ok(false),
    }
}

async fn exists(gateway: &Gateway, name: &BucketName) -> Result<bool, CallError> {
    if gateway.buckets.cached(name).is_some() {
        return Ok(true);
    }
    // In a box, because all requests would otherwise carry the room that this needs.
    match Box::pin(gateway.fetch_bucket_info(name)).await {
        Ok(_) => Ok(true),
        Err(CallError::Rejected(Rejection::NoSuchBucket)) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Returns whether a client that uses path style could have sent the request.
fn fits_path_style(parts: &Parts) -> bool {
    let path = parts.uri.path().strip_prefix('/').unwrap_or_default();
    let header =
        |name| parts.headers.get(name).and_then(|value: &http::HeaderValue| value.to_str().ok());
    let query = Query::parse(parts.uri.query()).unwrap_or_default();
    let names = query.iter().map(|parameter| parameter.name.as_str());
    let mut parameters = names.filter(|name| !name.starts_with("x-") && !name.starts_with("X-"));

    // Only ListBuckets and the requests to STS name no bucket.
    if path.is_empty() {
        let is_to_sts =
            header(CONTENT_TYPE).is_some_and(|kind| kind.contains("x-www-form-urlencoded"));
        return (parts.method == Method::GET || (parts.method == Method::POST && is_to_sts))
            && parameters.all(|name| LIST_BUCKETS_PARAMETERS.contains(&name));
    }

    let (bucket, key) = path.split_once('/').unwrap_or((path, ""));
    if BucketName::new(bucket).is_err() {
        return false;
    }

    // An upload to a missing bucket should not be taken for CreateBucket.
    let is_upload = || {
        let length = header(CONTENT_LENGTH).and_then(|length| length.parse().ok()).unwrap_or(0);
        let is_of_upload =
            |name: &str| UPLOAD_HEADERS.iter().any(|prefix| name.starts_with(prefix));
        (length > 0 && !CREATE_BUCKET_BYTES.contains(&length))
            || parts.headers.keys().any(|name| is_of_upload(name.as_str()))
    };
    !(parts.method == Method::PUT && key.is_empty() && parameters.next().is_none() && is_upload())
}

//! Decides once what the host of a request names: this server, a bucket, or a bucket's website.

use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;

use crate::protocol::error::S3Error;
use crate::protocol::head;
use crate::protocol::target::bucket_of_host;
use crate::service::exchange::Exchange;
use crate::service::localhost;

/// An extension of a request to the website of this bucket.
#[derive(Clone)]
pub(crate) struct WebsiteBucket(pub(crate) String);

/// An extension of a request whose host could not be resolved. It is refused below the other
/// layers, so that they treat this error like any other.
#[derive(Clone)]
pub(crate) struct InvalidHost(pub(crate) S3Error);

pub(crate) async fn resolve(request: Request, next: Next) -> Response {
    let (mut parts, body) = request.into_parts();
    let Exchange { gateway, connection, .. } = &*Exchange::of(&parts.extensions);

    let mut resolved = head::normalize_host(&mut parts);
    if let Some(bucket) = bucket_of_host(&parts.headers, &gateway.config.website_domains) {
        parts.extensions.insert(WebsiteBucket(bucket));
    } else if resolved.is_ok() {
        resolved = localhost::resolve_bucket(gateway, connection.sender, &mut parts).await;
    }
    if let Err(error) = resolved {
        parts.extensions.insert(InvalidHost(error));
    }

    next.run(Request::from_parts(parts, body)).await
}

//! Adds the headers of a bucket's CORS rules to each response to a page of another origin.
//!
//! Not here: the rules, and preflight requests (`bucket::config::cors`).

use std::convert::Infallible;

use axum::extract::{OptionalFromRequestParts, Request};
use axum::middleware::Next;
use axum::response::Response;
use http::request::Parts;

use crate::bucket::config::cors::CrossOrigin;
use crate::service::exchange::Exchange;

pub(crate) async fn add_headers(
    cross_origin: Option<CrossOrigin>,
    request: Request,
    next: Next,
) -> Response {
    let mut response = next.run(request).await;
    if let Some(cross_origin) = cross_origin {
        // In a box, because all requests would otherwise carry the room that this needs.
        Box::pin(cross_origin.allow(response.headers_mut())).await;
    }
    response
}

impl<S: Sync> OptionalFromRequestParts<S> for CrossOrigin {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Option<Self>, Infallible> {
        Ok(Self::of(&Exchange::of(&parts.extensions).gateway, parts))
    }
}

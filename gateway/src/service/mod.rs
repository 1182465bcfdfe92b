//! The gateway as an axum service: a stack of tower layers around two routers.
//!
//! docs/design/0022 explains where it differs from a usual axum application, and why.
//!
//! Not here: connections (`server`), the table of operations (`routes`).

mod audit;
mod bucket_records;
mod console_redirect;
mod exchange;
mod extract;
pub(crate) mod layers;
mod localhost;
mod prefix_hints;
mod reply;
mod s3;
mod website;

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::response::IntoResponse;
use futures_util::future::{self, Either};
use tower::{Service, ServiceBuilder, service_fn};

use crate::access::gateway::Gateway;
use crate::service::layers::HttpService;
use crate::service::layers::host::{InvalidHost, WebsiteBucket};

/// Returns the service. Each request must carry its `ConnectionInfo` as an extension.
///
/// A request passes the layers from top to bottom, and its response passes them from bottom to top.
pub(crate) fn new(gateway: Arc<Gateway>) -> impl HttpService {
    let s3 = s3::router().with_state(gateway.clone());

    ServiceBuilder::new()
        .layer_fn(move |inner| layers::request_id::layer(gateway.clone(), inner))
        .layer_fn(layers::logs::layer)
        .layer_fn(layers::metrics::layer)
        .layer_fn(layers::request_body::layer)
        .layer_fn(layers::host::layer)
        .layer_fn(layers::cors::layer)
        .layer_fn(layers::response_body::layer)
        .layer_fn(layers::response_limit::layer)
        .layer_fn(layers::errors::layer)
        .service(route_by_host(s3, website::router()))
}

/// Chooses the router. A request to the host of a website never becomes an S3 operation.
fn route_by_host(mut s3: Router, mut website: Router) -> impl HttpService {
    service_fn(move |mut request: Request| {
        if let Some(InvalidHost(error)) = request.extensions_mut().remove() {
            return Either::Left(future::ok(error.into_response()));
        }

        let is_website = request.extensions().get::<WebsiteBucket>().is_some();
        let router = if is_website { &mut website } else { &mut s3 };
        Either::Right(router.call(request))
    })
}

//! Counts requests and measures the time until the head of their response.

use axum::extract::Request;
use futures_util::TryFutureExt;
use tower::service_fn;

use crate::service::exchange::Exchange;
use crate::service::layers::HttpService;

pub(crate) fn layer(mut inner: impl HttpService) -> impl HttpService {
    service_fn(move |request: Request| {
        let exchange = Exchange::of(request.extensions());

        inner.call(request).map_ok(move |response| {
            let metrics = &exchange.gateway.metrics;
            metrics.count(exchange.operation(), response.status(), exchange.elapsed_ns());
            response
        })
    })
}

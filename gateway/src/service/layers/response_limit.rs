//! Charges for a large response until the client has read it: for its memory, and for its
//! connection if the client is anonymous.
//!
//! The response exists already, so it cannot wait for its budget. It is replaced by SlowDown.

use std::sync::Arc;

use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::response::Response;
use futures_util::TryFutureExt;
use platform::fair_share::BudgetGrant;
use tower::service_fn;

use crate::limits::memory::{UNCHARGED_BYTES, guarded};
use crate::limits::payer::anonymous_payer;
use crate::protocol::error::{S3Error, clip};
use crate::protocol::response;
use crate::service::exchange::Exchange;
use crate::service::layers::HttpService;
use crate::service::reply::LargeBody;

pub(crate) fn layer(mut inner: impl HttpService) -> impl HttpService {
    service_fn(move |request: Request| {
        let exchange = Exchange::of(request.extensions());

        inner.call(request).map_ok(move |mut response| {
            let charged = charge_memory(&exchange, &mut response)
                .and_then(|()| charge_connection(&exchange, &response));
            let Err(error) = charged else { return response };

            exchange.state().error = Some(error.code);
            let resource = clip(exchange.uri.path());
            response::error(&error, &exchange.method, &resource, exchange.id).map(Body::new)
        })
    })
}

/// A short response is sent with one write, so no eviction can interrupt it. Errors are not
/// protected, because any client can cause a long one.
fn charge_connection(exchange: &Exchange, response: &Response) -> Result<(), S3Error> {
    let is_long = response.body().size_hint().upper().is_none_or(|it| it > UNCHARGED_BYTES as u64);
    match &exchange.connection.slot {
        Some(slot) if is_long && response.status().is_success() => slot.begin_download(),
        _ => Ok(()),
    }
}

fn charge_memory(exchange: &Exchange, response: &mut Response) -> Result<(), S3Error> {
    let held = response.extensions_mut().remove::<Arc<BudgetGrant>>();
    let Some(LargeBody(bytes)) = response.extensions_mut().remove() else { return Ok(()) };

    let charged = match held {
        // Finished work must not be rejected for memory that its request already had.
        Some(grant) if grant.amount() >= bytes.len() => guarded(bytes, grant),
        too_small => {
            drop(too_small);
            let payer = exchange.state().payer.clone();
            let payer = payer.unwrap_or_else(|| anonymous_payer(exchange.connection.address));
            let grant = exchange.gateway.document_memory.try_reserve_in_use(&payer, bytes.len());
            let too_many = || S3Error::slow_down("too many responses have not been read yet");
            guarded(bytes, grant.ok_or_else(too_many)?)
        }
    };
    *response.body_mut() = charged.into();
    Ok(())
}

//! The routes of the operators' port. Health and metrics answer at once. The admin API needs the
//! clients that the roles make, so it is added later.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use admin::Readiness;
use axum::Router;
use axum::extract::{ConnectInfo, Request};
use axum::response::{IntoResponse, Response};
use client::http::ClientOrigin;
use gateway::TrustedProxies;
use http::StatusCode;
use tower::ServiceExt;

use crate::config::Config;

/// The admin API of this process, once it is there.
#[derive(Clone, Default)]
pub(crate) struct AdminApi(Arc<OnceLock<Router>>);

impl AdminApi {
    /// Sets the routes. Only the first call counts.
    pub(crate) fn set(&self, router: Router) {
        self.0.get_or_init(|| router);
    }

    /// Answers a call. The status is 404 until the routes are set.
    pub(crate) async fn call(self, request: Request) -> Response {
        match self.0.get().cloned() {
            Some(router) => router.oneshot(request).await.into_response(),
            None => StatusCode::NOT_FOUND.into_response(),
        }
    }
}

/// Starts to record metrics, and returns the routes of the port.
pub(crate) fn router(
    config: &Config,
    readiness: Readiness,
    api: AdminApi,
    is_secure: bool,
) -> anyhow::Result<Router> {
    let metrics = admin::record_metrics()?;
    gateway::metrics::describe();
    client::metrics::describe();

    let proxies = config.trusted_proxies()?;
    Ok(admin::router(readiness, metrics).fallback(move |mut request: Request| {
        describe_origin(&mut request, &proxies, is_secure, false);
        api.call(request)
    }))
}

/// Tells the admin API where a call comes from, for its policies and its limit of wrong signatures.
pub(crate) fn describe_origin(
    request: &mut Request,
    proxies: &TrustedProxies,
    is_secure: bool,
    is_console: bool,
) {
    let peer = request.extensions().get::<ConnectInfo<SocketAddr>>().map(|peer| peer.0.ip());
    let proxy = peer.filter(|peer| proxies.contains(*peer));
    let forwarded = proxy.and_then(|_| proxies.client_address(request.headers()));

    request.extensions_mut().insert(ClientOrigin { address: forwarded.or(peer), is_console });
    if is_secure {
        request.extensions_mut().insert(admin::SecureTransport);
    }
}

//! The routes of the admin port. Health checks and metrics are available immediately. The admin API
//! needs the clients of the roles, so it is added once those have started.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use admin::{Metrics, MetricsSettings, Readiness, StopCheck};
use admin_api::ErrorResponse;
use admin_api::signature::{CHALLENGE_PATH, SCHEME};
use anyhow::{Context, bail, ensure};
use axum::extract::{ConnectInfo, Request};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use gateway::TrustedProxies;
use http::StatusCode;
use http::header::AUTHORIZATION;
use platform::user_file;
use platform::worker::Workers;
use rpc::http::ClientOrigin;
use rpc::http::tls::TlsSession;
use tower::ServiceExt;

use crate::config::{Admin, Config, Role};
use crate::error::SetupError;
use crate::identity::tls::Certificates;

/// Minimum number of characters in the token for metrics. Nothing limits the rate of guesses.
const TOKEN_LENGTH_MIN: usize = 16;

/// The admin API's router, which is set after the roles have started.
#[derive(Clone, Default)]
pub(crate) struct AdminApi {
    router: Arc<OnceLock<Router>>,
    /// While this is set, only the cluster key is accepted. Imported users may already have keys,
    /// but not yet all their restrictions.
    is_importing: Arc<AtomicBool>,
}

impl AdminApi {
    /// Sets the routes. Only the first call counts.
    pub(crate) fn set(&self, router: Router) {
        self.router.get_or_init(|| router);
    }

    pub(crate) fn set_importing(&self, is_importing: bool) {
        self.is_importing.store(is_importing, Ordering::Relaxed);
    }

    /// Handles a request. The status is 404 until the routes are set.
    pub(crate) async fn call(self, request: Request) -> Response {
        let signature = request.headers().get(AUTHORIZATION);
        let has_cluster_key =
            signature.is_some_and(|it| it.as_bytes().starts_with(SCHEME.as_bytes()));
        let is_challenge = request.uri().path() == CHALLENGE_PATH;
        if self.is_importing.load(Ordering::Relaxed) && !has_cluster_key && !is_challenge {
            let error = ErrorResponse::new("unavailable", "the server is importing MinIO's data");
            return (StatusCode::SERVICE_UNAVAILABLE, Json(error)).into_response();
        }

        match self.router.get().cloned() {
            Some(router) => router.oneshot(request).await.into_response(),
            None => StatusCode::NOT_FOUND.into_response(),
        }
    }
}

pub(crate) fn start_metrics(
    config: &Config,
    certificates: Certificates,
    workers: &Workers,
) -> anyhow::Result<Arc<Metrics>> {
    let token = metrics_token(&config.admin).context(SetupError)?;
    let settings = MetricsSettings {
        reports_cluster: config.has_role(Role::Om),
        reports_buckets: config.admin.has_bucket_metrics(),
        token,
        certificates: Box::new(move || certificates.validity()),
    };
    Ok(Metrics::install(settings, workers)?)
}

/// Returns the token that `/metrics` requires, if one is set.
fn metrics_token(admin: &Admin) -> anyhow::Result<Option<String>> {
    let (key, text) = match (&admin.metrics_token, &admin.metrics_token_file) {
        (None, None) => return Ok(None),
        (Some(_), Some(_)) => {
            bail!("set admin.metrics_token or admin.metrics_token_file, not both")
        }
        (Some(token), None) => ("admin.metrics_token", token.0.clone()),
        (None, Some(file)) => {
            let text = user_file::read(file)
                .with_context(|| format!("read {} (admin.metrics_token_file)", file.display()))?;
            ("admin.metrics_token_file", text)
        }
    };

    let token = user_file::trim_secret(&text);
    ensure!(
        token.len() >= TOKEN_LENGTH_MIN && token.bytes().all(|byte| byte.is_ascii_graphic()),
        "the token of {key} needs at least {TOKEN_LENGTH_MIN} ASCII characters and no spaces; \
         generate one with `openssl rand -hex 32`"
    );
    Ok(Some(token.to_owned()))
}

pub(crate) fn router(
    config: &Config,
    readiness: Readiness,
    metrics: Arc<Metrics>,
    stop_check: Arc<StopCheck>,
    api: AdminApi,
) -> anyhow::Result<Router> {
    let proxies = config.trusted_proxies()?;
    Ok(admin::router(readiness, metrics, stop_check).fallback(move |mut request: Request| {
        let is_secure = request.extensions().get::<TlsSession>().is_some();
        describe_origin(&mut request, &proxies, is_secure, false);
        api.call(request)
    }))
}

/// Attaches a description of the request's sender, which the admin API needs for policies and to
/// throttle failed authentications.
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

//! Routes for health and metrics.
//!
//! * `GET /healthz/live`: the process answers.
//! * `GET /healthz/ready`: the process has started and reaches a quorum of OM. If not, it answers
//!   503 and says what it waits for.
//! * `GET /metrics`: Prometheus text. If a token is set, it answers 401 without it.
//!
//! MinIO's paths for the two checks work as well, because many compose files and charts use them.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use parking_lot::RwLock;
use tokio::time::Instant;

use crate::metrics::Metrics;

/// A process that has not seen a quorum of OM for this long is not ready. An election is shorter.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether the process serves, and if not, what it waits for.
#[derive(Debug, Clone)]
pub struct Readiness(Arc<RwLock<ReadyState>>);

#[derive(Debug)]
enum ReadyState {
    /// The process starts or stops, and waits for this.
    Waiting(String),
    /// The process has started, and has last seen a quorum of OM at this time.
    Started(Instant),
}

impl Readiness {
    /// Starts as not ready, waiting for `what`.
    pub fn waiting(what: &str) -> Self {
        Self(Arc::new(RwLock::new(ReadyState::Waiting(what.to_owned()))))
    }

    /// Changes to not ready, waiting for `what`.
    pub fn wait_for(&self, what: &str) {
        *self.0.write() = ReadyState::Waiting(what.to_owned());
    }

    /// Changes to ready, for as long as [`Self::record_quorum`] is called often enough.
    pub fn set_ready(&self) {
        *self.0.write() = ReadyState::Started(Instant::now());
    }

    /// Records that this process can reach a quorum of OM.
    pub fn record_quorum(&self) {
        if let ReadyState::Started(seen) = &mut *self.0.write() {
            *seen = Instant::now();
        }
    }

    /// Returns what the process waits for, or None if it is ready.
    fn awaited(&self) -> Option<String> {
        match &*self.0.read() {
            ReadyState::Waiting(what) => Some(what.clone()),
            ReadyState::Started(seen) => (seen.elapsed() >= QUORUM_TIMEOUT)
                .then(|| "a quorum of the ozone manager".to_owned()),
        }
    }
}

#[derive(Clone)]
struct HealthState {
    readiness: Readiness,
    metrics: Arc<Metrics>,
}

/// Returns the routes for health and metrics.
pub fn router(readiness: Readiness, metrics: Arc<Metrics>) -> Router {
    Router::new()
        .route("/healthz/live", get(live))
        .route("/minio/health/live", get(live))
        .route("/healthz/ready", get(ready))
        .route("/healthz/cluster", get(ready))
        .route("/minio/health/ready", get(ready))
        .route("/minio/health/cluster", get(ready))
        .route("/metrics", get(metrics_text))
        .with_state(HealthState { readiness, metrics })
}

async fn live() -> &'static str {
    "live\n"
}

async fn ready(State(shared): State<HealthState>) -> impl IntoResponse {
    match shared.readiness.awaited() {
        None => (StatusCode::OK, "ready\n".to_owned()),
        Some(what) => (StatusCode::SERVICE_UNAVAILABLE, format!("waiting for {what}\n")),
    }
}

async fn metrics_text(State(shared): State<HealthState>, headers: HeaderMap) -> Response {
    if !shared.metrics.is_authorized(&headers) {
        let text = "send the token of admin.metrics_token as `Authorization: Bearer TOKEN`\n";
        return (StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, "Bearer")], text)
            .into_response();
    }

    let is_ready = shared.readiness.awaited().is_none();
    let text = shared.metrics.scrape(is_ready).await;
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text).into_response()
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::http::Request;
    use http_body_util::BodyExt;
    use tower::ServiceExt;

    use super::*;

    async fn get_text(router: &Router, path: &str) -> (StatusCode, String) {
        let request = Request::get(path).body(Body::empty()).unwrap();
        let response = router.clone().oneshot(request).await.unwrap();
        let status = response.status();
        let body = response.into_body().collect().await.unwrap().to_bytes();
        (status, String::from_utf8(body.to_vec()).unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn ready_says_what_it_waits_for() {
        let readiness = Readiness::waiting("om");
        let router = router(readiness.clone(), crate::metrics::tests::metrics());
        assert!(get_text(&router, "/metrics").await.1.contains("\nferrozone_ready 0\n"));
        assert_eq!(get_text(&router, "/healthz/live").await.0, StatusCode::OK);
        let (status, text) = get_text(&router, "/healthz/ready").await;
        assert_eq!((status, text.as_str()), (StatusCode::SERVICE_UNAVAILABLE, "waiting for om\n"));

        readiness.set_ready();
        assert_eq!(get_text(&router, "/minio/health/ready").await.0, StatusCode::OK);
        assert!(get_text(&router, "/metrics").await.1.contains("\nferrozone_ready 1\n"));

        tokio::time::advance(QUORUM_TIMEOUT).await;
        assert!(get_text(&router, "/healthz/ready").await.1.contains("waiting for a quorum"));
        assert_eq!(get_text(&router, "/healthz/live").await.0, StatusCode::OK);
        readiness.record_quorum();
        assert_eq!(get_text(&router, "/healthz/ready").await.0, StatusCode::OK);
    }
}

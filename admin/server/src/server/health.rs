//! Routes for health and metrics.
//!
//! * `GET /healthz/live`: the process is running.
//! * `GET /healthz/ready`: the process can serve. It has started, it reaches a quorum of OM, and,
//!   in a single-node cluster, it has a working data disk. Otherwise the response is 503 with the
//!   reason.
//! * `GET /healthz/caught-up`: it is ready, and its disks and voters have caught up since it
//!   started. A rolling restart waits for this before it moves to the next node.
//! * `GET /healthz/cluster?maintenance=true`: it is ready, and the store stays available without
//!   it. The response is 412 if that is not certain.
//! * `GET /metrics`: Prometheus text. If a bearer token is configured, requests without it get 401.
//!
//! MinIO's paths for liveness and readiness work as well, because many compose files and charts use
//! them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use parking_lot::RwLock;
use tokio::time::Instant;

use crate::metrics::Metrics;
use crate::status::StopCheck;

/// A process that has not seen a quorum of OM for this long is not ready. An election is shorter.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether the process serves, and if not, what it waits for.
#[derive(Debug, Clone)]
pub struct Readiness {
    state: Arc<RwLock<ReadyState>>,
    has_lost_disks: Arc<AtomicBool>,
    has_caught_up: Arc<AtomicBool>,
}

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
        let state = Arc::new(RwLock::new(ReadyState::Waiting(what.to_owned())));
        Self { state, has_lost_disks: Arc::default(), has_caught_up: Arc::default() }
    }

    /// Changes to not ready, waiting for `what`.
    pub fn wait_for(&self, what: &str) {
        *self.state.write() = ReadyState::Waiting(what.to_owned());
    }

    /// Changes to ready, for as long as [`Self::record_quorum`] is called often enough.
    pub fn set_ready(&self) {
        // A disk that was still being opened has counted as lost.
        self.set_lost_disks(false);
        *self.state.write() = ReadyState::Started(Instant::now());
    }

    /// Records that this process can reach a quorum of OM.
    pub fn record_quorum(&self) {
        if let ReadyState::Started(seen) = &mut *self.state.write() {
            *seen = Instant::now();
        }
    }

    /// Records whether the store has no data disk left.
    pub fn set_lost_disks(&self, has_lost_disks: bool) {
        self.has_lost_disks.store(has_lost_disks, Ordering::Relaxed);
    }

    /// Records that the voters of this process have caught up. It stays so, because a node that falls
    /// behind under load must not lose its clients.
    pub fn set_caught_up(&self) {
        self.has_caught_up.store(true, Ordering::Relaxed);
    }

    fn has_caught_up(&self) -> bool {
        self.has_caught_up.load(Ordering::Relaxed)
    }

    /// Returns what the process waits for, or None if it is ready.
    pub fn awaited(&self) -> Option<String> {
        match &*self.state.read() {
            ReadyState::Waiting(what) => Some(what.clone()),
            ReadyState::Started(seen) if seen.elapsed() >= QUORUM_TIMEOUT => {
                Some("a quorum of the ozone manager".to_owned())
            }
            ReadyState::Started(_) => {
                self.has_lost_disks.load(Ordering::Relaxed).then(|| "a disk that works".to_owned())
            }
        }
    }
}

#[derive(Clone)]
struct HealthState {
    readiness: Readiness,
    metrics: Arc<Metrics>,
    stop_check: Arc<StopCheck>,
}

/// Returns the routes for health and metrics.
pub fn router(readiness: Readiness, metrics: Arc<Metrics>, stop_check: Arc<StopCheck>) -> Router {
    Router::new()
        .route("/healthz/live", get(live))
        .route("/minio/health/live", get(live))
        .route("/healthz/ready", get(ready))
        .route("/healthz/caught-up", get(caught_up))
        .route("/healthz/cluster", get(cluster))
        .route("/minio/health/ready", get(ready))
        .route("/minio/health/cluster", get(cluster))
        .route("/minio/health/cluster/read", get(cluster))
        .route("/metrics", get(metrics_text))
        .with_state(HealthState { readiness, metrics, stop_check })
}

async fn live() -> &'static str {
    "live\n"
}

async fn ready(State(shared): State<HealthState>) -> impl IntoResponse {
    answer(shared.readiness.awaited())
}

/// Responds like `ready`, unless the query asks about maintenance. The caller is not authenticated,
/// so it is not told what is wrong.
async fn cluster(State(shared): State<HealthState>, uri: Uri) -> impl IntoResponse {
    let awaited = shared.readiness.awaited();
    let asks = uri.query().is_some_and(|it| it.split('&').any(|pair| pair == "maintenance=true"));
    if asks && awaited.is_none() && !shared.stop_check.may_stop().await {
        let text = "stopping this node could cause an outage: see `ferrozone status`\n";
        return (StatusCode::PRECONDITION_FAILED, text.to_owned());
    }
    answer(awaited)
}

async fn caught_up(State(HealthState { readiness, .. }): State<HealthState>) -> impl IntoResponse {
    let behind =
        || (!readiness.has_caught_up()).then(|| "its disks and voters to catch up".to_owned());
    answer(readiness.awaited().or_else(behind))
}

fn answer(awaited: Option<String>) -> (StatusCode, String) {
    match awaited {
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
        let metrics = crate::metrics::tests::metrics();
        let router = router(readiness.clone(), metrics, StopCheck::new(None));
        assert!(get_text(&router, "/metrics").await.1.contains("\nferrozone_ready 0\n"));
        assert_eq!(get_text(&router, "/healthz/live").await.0, StatusCode::OK);
        let (status, text) = get_text(&router, "/healthz/ready").await;
        assert_eq!((status, text.as_str()), (StatusCode::SERVICE_UNAVAILABLE, "waiting for om\n"));

        readiness.set_ready();
        assert_eq!(get_text(&router, "/minio/health/ready").await.0, StatusCode::OK);
        assert!(get_text(&router, "/metrics").await.1.contains("\nferrozone_ready 1\n"));
        assert_eq!(get_text(&router, "/minio/health/cluster").await.0, StatusCode::OK);
        let (status, _) = get_text(&router, "/minio/health/cluster?a&maintenance=true").await;
        assert_eq!(status, StatusCode::PRECONDITION_FAILED, "nothing is known of the cluster");

        tokio::time::advance(QUORUM_TIMEOUT).await;
        assert!(get_text(&router, "/healthz/ready").await.1.contains("waiting for a quorum"));
        assert_eq!(get_text(&router, "/healthz/live").await.0, StatusCode::OK);
        readiness.record_quorum();
        assert_eq!(get_text(&router, "/healthz/ready").await.0, StatusCode::OK);

        assert!(get_text(&router, "/healthz/caught-up").await.1.contains("to catch up"));
        readiness.set_caught_up();
        assert_eq!(get_text(&router, "/healthz/caught-up").await.0, StatusCode::OK);
        readiness.set_lost_disks(true);
        for path in ["/healthz/ready", "/healthz/caught-up"] {
            assert_eq!(get_text(&router, path).await.1, "waiting for a disk that works\n");
        }
    }
}

//! The receiving side: delivers each batch and snapshot to its Raft group.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::Response;
use axum::routing::post;
use futures_util::StreamExt;
use http::Request;
use tokio::sync::Semaphore;
use wire::cluster::peer::{PeerEndpoint, SnapshotStream};
use wire::status::{Failure, Status};

use crate::http::{PEER_MESSAGES_PATH, PEER_SNAPSHOT_PATH, RpcExchange, Verifier};
use crate::peers::BATCH_BYTES_MAX;

/// The maximum number of concurrent incoming snapshots, over all groups. Each writes a state file.
const SNAPSHOTS_MAX: usize = 2;

#[derive(Clone)]
struct PeerRouterState {
    groups: Arc<BTreeMap<String, Arc<dyn PeerEndpoint>>>,
    verifier: Arc<Verifier>,
    snapshots: Arc<Semaphore>,
}

impl PeerRouterState {
    fn group(&self, name: &str) -> Result<Arc<dyn PeerEndpoint>, Failure> {
        let absent =
            || Failure::new(Status::Retry, format!("no replica of group {name} runs here"));
        self.groups.get(name).cloned().ok_or_else(absent)
    }
}

/// Serves the replicas of this process.
pub fn peer_router(groups: Vec<Arc<dyn PeerEndpoint>>, verifier: Arc<Verifier>) -> Router {
    let groups = groups.into_iter().map(|group| (group.group().to_owned(), group)).collect();
    let snapshots = Arc::new(Semaphore::new(SNAPSHOTS_MAX));
    Router::new()
        .route(PEER_MESSAGES_PATH, post(receive_messages))
        .route(PEER_SNAPSHOT_PATH, post(receive_snapshot))
        .with_state(PeerRouterState { groups: Arc::new(groups), verifier, snapshots })
}

async fn receive_messages(
    State(state): State<PeerRouterState>,
    Path(group): Path<String>,
    request: Request<Body>,
) -> Response {
    // The stream itself grants no permissions. The group checks each batch's sender and receiver.
    let group = state.group(&group);
    let deliver = move |batch| {
        let group = group.clone();
        async move { group?.receive(batch).await }
    };
    RpcExchange::receive_packets(&state.verifier, request, BATCH_BYTES_MAX, deliver).await
}

async fn receive_snapshot(
    State(state): State<PeerRouterState>,
    Path(group): Path<String>,
    request: Request<Body>,
) -> Response {
    let (incoming, head) = match RpcExchange::receive_stream(&state.verifier, request).await {
        Ok(received) => received,
        Err(refusal) => return refusal,
    };

    incoming.consume(|runs| async move {
        let group = state.group(&group)?;
        let busy = |_| Failure::new(Status::Retry, "too many snapshots are being received");
        let _slot = state.snapshots.try_acquire().map_err(busy)?;
        let pieces: SnapshotStream = Box::pin(runs.map(|run| run.map(|run| run.data)));
        group.receive_snapshot(head, pieces).await
    })
}

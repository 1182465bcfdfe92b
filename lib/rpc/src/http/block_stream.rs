//! Writes and reads blocks over HTTP, as streams of frames (see `frame`).
//!
//! ```text
//!   write  PUT /block/v1
//!            up to 1 MiB:  head(WriteBlock) run end -->  <-- RpcResponse<BlockReceipt>
//!            longer:       head(WriteBlock) run run .. end -->  <-- receipt
//!   read   POST /block/v1/read  head(ReadBlock)     -->  <-- run run .. end | error
//!   probe  POST /block/v1/probe head(Probe)         -->  <-- RpcResponse<ProbeReply>
//! ```
//!
//! The `head` frame holds the request. A `run` frame holds up to 1 MiB of data, as consecutive 64
//! KiB chunks with a CRC each. A node has one datanode per disk. Reads and writes select one by its
//! ID in the query string, and a *probe* checks the health of all of them. `POST /block/v1/replica`
//! fetches a whole replica (see `replica_stream`).
//!
//! Every write takes one round trip. A block of up to 1 MiB is buffered and gets an ordinary
//! response. A longer one is streamed, and its outcome comes in a signed `receipt` frame. If the
//! write fails, that frame may arrive before the body is complete (see `upload`).
//!
//! Invariant: the receiver of a chunk, whether caller or datanode, verifies its CRC. Tokens, IDs
//! and lengths are checked by the datanode itself.

use std::sync::Arc;

use axum::Router;
use axum::body::{Body, BodyDataStream};
use axum::extract::State;
use axum::response::Response;
use axum::routing::{post, put};
use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use http::{Method, Request};
use tokio::time::timeout;
use wire::cluster_key::body_digest;
use wire::host::HostPort;
use wire::ids::DatanodeId;
use wire::limits::{CHUNK_BYTES, CHUNK_RUN_BYTES_MAX};
use wire::message::Message;
use wire::status::{Failure, Status};
use wire::storage::block::DatanodeAddress;
use wire::storage::chunk::ChunkRun;
use wire::storage::datanode::{BlockReceipt, FetchReplica, ReadBlock, WriteBlock};
use wire::storage::health::{Probe, ProbeReply, ProbedDisks};

use super::auth::Verifier;
use super::exchange::RpcExchange;
use super::frame::{
    FrameReader, MESSAGE_BYTES_MAX, decode_message, encode_end, encode_error, encode_head,
    encode_run_head,
};
use super::replica_stream::{pieces_of, replica_of};
use super::transport::{Traffic, Transport, VerifiedResponse, in_parts};
use super::unary::{decode_outcome, encode_outcome, only_failure};
use super::upload::{UploadTarget, next_run};
use super::{
    BODY_IDLE_DEADLINE, DRAIN_DEADLINE, PROBE_PATH, READ_IDLE_DEADLINE, READ_PATH, REPLICA_PATH,
    WRITE_DEADLINE, WRITE_PATH,
};
use crate::service::{CallError, ChunkStream, DatanodeService, ReplicaStream};

/// Maximum number of bytes to read and discard after a small block was rejected.
const DRAIN_BYTES_MAX: usize = 2 * CHUNK_RUN_BYTES_MAX;

/// A datanode in another process.
#[derive(Debug, Clone)]
pub struct DatanodeStub {
    transport: Arc<Transport>,
    peer: HostPort,
    /// The query string that selects the datanode, including the `?`.
    query: String,
}

impl DatanodeStub {
    /// Creates a stub for the only datanode at `peer`.
    pub fn new(transport: Arc<Transport>, peer: HostPort) -> Self {
        Self { transport, peer, query: String::new() }
    }

    /// Creates a stub for a datanode from its address, for [`crate::service::Datanodes`].
    ///
    /// # Errors
    /// Fails if the datanode has no address, because it serves only its own process.
    pub fn connect(transport: Arc<Transport>, datanode: &DatanodeAddress) -> Result<Self, Failure> {
        let peer = datanode.address.clone().ok_or_else(|| {
            Failure::new(Status::Retry, format!("datanode {} has no address", datanode.id))
        })?;
        Ok(Self { transport, peer, query: format!("?{}", datanode.id) })
    }

    fn target(&self, path: &str) -> String {
        [path, &self.query].concat()
    }

    /// Sends a request and returns the streamed response. Reads have no effect, so any failed one
    /// may be tried again.
    async fn send_request(
        &self,
        traffic: Traffic,
        path: &str,
        message: Bytes,
    ) -> Result<VerifiedResponse, Failure> {
        let body = http_client::full(encode_head(&message));
        let digest = body_digest(&message);
        let target = self.target(path);
        let sent = self.transport.send(&self.peer, traffic, Method::POST, &target, &digest, body);
        let reply = timeout(READ_IDLE_DEADLINE, sent)
            .await
            .map_err(|_| self.timed_out())
            .and_then(|sent| sent);
        reply.map_err(|failure| match failure.status {
            Status::Unknown => Failure { status: Status::Retry, ..failure },
            _ => failure,
        })
    }

    /// Writes a short block. Its data is not copied: the writers of all replicas
    /// share it.
    async fn write_short_block(
        &self,
        request: WriteBlock,
        runs: Vec<ChunkRun>,
    ) -> Result<BlockReceipt, Failure> {
        let message = request.encode();
        let mut body = vec![encode_head(&message)];
        let mut length = 0;
        for run in runs {
            length += run.data.len() as u64;
            body.extend([encode_run_head(&run), run.data]);
        }
        body.push(encode_end(length));

        let digest = body_digest(&message);
        let exchange = async {
            let (target, body) = (self.target(WRITE_PATH), in_parts(body));
            let reply = self
                .transport
                .send(&self.peer, Traffic::Calls, Method::PUT, &target, &digest, body)
                .await?;
            reply.collect(MESSAGE_BYTES_MAX).await
        };
        let bytes = timeout(WRITE_DEADLINE, exchange).await.map_err(|_| self.timed_out())??;
        only_failure(decode_outcome(&self.peer, &bytes))
    }

    fn timed_out(&self) -> Failure {
        Failure::new(Status::Unknown, format!("no response from {} in time", self.peer))
    }
}

impl DatanodeService for DatanodeStub {
    fn write_block(
        &self,
        request: WriteBlock,
        mut body: ChunkStream,
    ) -> BoxFuture<'_, Result<BlockReceipt, Failure>> {
        Box::pin(async move {
            if is_short(&request) {
                let (mut runs, mut bytes) = (Vec::new(), 0);
                while let Some(run) = body.next().await {
                    let run = run?;
                    bytes += run.data.len() as u64;
                    if bytes > request.length {
                        return Err(too_long());
                    }
                    runs.push(run);
                }
                return self.write_short_block(request, runs).await;
            }

            let target = UploadTarget {
                peer: &self.peer,
                method: &Method::PUT,
                path: &self.target(WRITE_PATH),
                receipt_deadline: WRITE_DEADLINE,
                is_eager: true,
            };
            self.transport.upload(target, request.encode().into(), body).await
        })
    }

    fn write_small_block(
        &self,
        request: WriteBlock,
        body: ChunkRun,
    ) -> BoxFuture<'_, Result<BlockReceipt, Failure>> {
        Box::pin(async move {
            let runs = if body.data.is_empty() { Vec::new() } else { vec![body] };
            self.write_short_block(request, runs).await
        })
    }

    fn read_block(&self, request: ReadBlock) -> BoxFuture<'_, Result<ChunkStream, Failure>> {
        Box::pin(async move {
            let is_long = request.length > CHUNK_RUN_BYTES_MAX as u64;
            let traffic = if is_long { Traffic::BulkDownload } else { Traffic::Calls };
            let response = self.send_request(traffic, READ_PATH, request.encode().into()).await?;
            let mut frames = response.frames();
            let first = next_run(&mut frames, READ_IDLE_DEADLINE, Status::Corrupt).await?;
            let rest = stream::try_unfold(frames, |mut frames| async move {
                let run = next_run(&mut frames, READ_IDLE_DEADLINE, Status::Corrupt).await?;
                Ok(run.map(|run| (run, frames)))
            });
            match first {
                Some(run) => Ok(stream::iter([Ok(run)]).chain(rest).boxed()),
                None => Ok(stream::empty().boxed()),
            }
        })
    }

    fn probe(&self) -> BoxFuture<'_, Result<ProbedDisks, Failure>> {
        Box::pin(async move {
            let probe = Probe::default().encode().into();
            let reply = self.send_request(Traffic::Calls, PROBE_PATH, probe).await?;
            let bytes = timeout(READ_IDLE_DEADLINE, reply.collect(MESSAGE_BYTES_MAX)).await;
            let reply = decode_outcome(&self.peer, &bytes.map_err(|_| self.timed_out())??);
            only_failure(reply).map(|reply: ProbeReply| reply.disks)
        })
    }

    fn fetch_replica(
        &self,
        request: FetchReplica,
    ) -> BoxFuture<'_, Result<ReplicaStream, Failure>> {
        Box::pin(async move {
            let message = request.encode().into();
            let response = self.send_request(Traffic::BulkDownload, REPLICA_PATH, message).await?;
            replica_of(request.container, response.frames()).await
        })
    }
}

/// Whether a block is small enough to be buffered instead of streamed.
fn is_short(request: &WriteBlock) -> bool {
    request.length <= CHUNK_RUN_BYTES_MAX as u64
}

fn too_long() -> Failure {
    Failure::new(Status::Invalid, "a block is longer than announced")
}

/// Receives a short block as one run. Most blocks arrive as one run already, which is returned
/// without a copy.
async fn read_short(
    length: u64,
    frames: &mut FrameReader<BodyDataStream>,
) -> Result<ChunkRun, Failure> {
    let mut next = async || next_run(frames, BODY_IDLE_DEADLINE, Status::Retry).await;
    let Some(first) = next().await? else {
        return Ok(ChunkRun { data: Bytes::new(), crcs: Vec::new() });
    };
    let Some(second) = next().await? else { return Ok(first) };

    let mut data = BytesMut::with_capacity(length as usize);
    let mut crcs = first.crcs;
    data.extend_from_slice(&first.data);
    let mut following = Some(second);
    while let Some(run) = following {
        if (data.len() + run.data.len()) as u64 > length {
            return Err(too_long());
        }
        if !data.len().is_multiple_of(CHUNK_BYTES) {
            return Err(Failure::new(
                Status::Invalid,
                "only the last chunk of a block may be short",
            ));
        }
        data.extend_from_slice(&run.data);
        crcs.extend(run.crcs);
        following = next().await?;
    }
    Ok(ChunkRun { data: data.freeze(), crcs })
}

/// Finds the datanode that a call names, or all datanodes of this process for `None`.
pub type DatanodeLookup = dyn Fn(Option<DatanodeId>) -> Vec<Arc<dyn DatanodeService>> + Send + Sync;

/// Returns a router that passes all calls to one datanode, whichever they name.
pub fn datanode_router(datanode: Arc<dyn DatanodeService>, verifier: Arc<Verifier>) -> Router {
    datanodes_router(Arc::new(move |_| vec![datanode.clone()]), verifier)
}

/// Returns a router that serves the blocks of this process's datanodes.
pub fn datanodes_router(lookup: Arc<DatanodeLookup>, verifier: Arc<Verifier>) -> Router {
    Router::new()
        .route(WRITE_PATH, put(serve_write))
        .route(READ_PATH, post(serve_read))
        .route(PROBE_PATH, post(serve_probe))
        .route(REPLICA_PATH, post(serve_fetch))
        .with_state(DatanodeRouterState { lookup, verifier })
}

#[derive(Clone)]
struct DatanodeRouterState {
    lookup: Arc<DatanodeLookup>,
    verifier: Arc<Verifier>,
}

impl DatanodeRouterState {
    fn datanode(&self, request: &Request<Body>) -> Result<Arc<dyn DatanodeService>, Failure> {
        let id = request.uri().query().and_then(|id| id.parse().ok());
        let found = (self.lookup)(Some(DatanodeId(id.unwrap_or_default()))).pop();
        found.ok_or_else(|| Failure::new(Status::Retry, "the datanode does not run on this node"))
    }
}

async fn serve_write(
    State(router_state): State<DatanodeRouterState>,
    request: Request<Body>,
) -> Response {
    let datanode = router_state.datanode(&request);
    let (incoming, head) = match RpcExchange::receive_stream(&router_state.verifier, request).await
    {
        Ok(opened) => opened,
        Err(refusal) => return refusal,
    };
    let request: WriteBlock = match decode_message(&head) {
        Ok(request) => request,
        Err(failure) => return incoming.malformed(failure.message),
    };

    if !is_short(&request) {
        return incoming.consume(|body| async move { datanode?.write_block(request, body).await });
    }

    let (exchange, mut frames) = incoming.into_parts();
    let outcome = match (read_short(request.length, &mut frames).await, datanode) {
        (Ok(run), Ok(datanode)) => datanode.write_small_block(request, run).await,
        (Err(failure), _) | (_, Err(failure)) => Err(failure),
    };

    let response = encode_outcome(outcome.map_err(CallError::Failed));
    if frames.is_done() {
        return exchange.respond_bytes(response);
    }
    exchange.respond_then(response, async move {
        let _ = timeout(DRAIN_DEADLINE, frames.drain(DRAIN_BYTES_MAX)).await;
    })
}

async fn serve_read(
    State(router_state): State<DatanodeRouterState>,
    request: Request<Body>,
) -> Response {
    let datanode = router_state.datanode(&request);
    let (exchange, request) = match receive_request(&router_state.verifier, request).await {
        Ok(opened) => opened,
        Err(refusal) => return refusal,
    };
    let runs = match async { datanode?.read_block(request).await }.await {
        Ok(runs) => runs,
        Err(failure) => return exchange.stream(stream::iter([encode_error(&failure)])),
    };

    let pieces = stream::unfold(Some((runs, 0)), |state| async move {
        let (mut runs, total) = state?;
        Some(match runs.next().await {
            Some(Ok(run)) => {
                let total = total + run.data.len() as u64;
                ([encode_run_head(&run), run.data], Some((runs, total)))
            }
            Some(Err(failure)) => ([encode_error(&failure), Bytes::new()], None),
            None => ([encode_end(total), Bytes::new()], None),
        })
    });
    exchange.stream(pieces.flat_map(stream::iter))
}

async fn serve_probe(
    State(router_state): State<DatanodeRouterState>,
    request: Request<Body>,
) -> Response {
    let (exchange, echo) = match receive_request(&router_state.verifier, request).await {
        Ok(opened) => opened,
        Err(refusal) => return refusal,
    };
    // A datanode that is out of service is omitted, which the caller interprets as dead.
    let mut disks = Vec::new();
    for datanode in (router_state.lookup)(None) {
        disks.extend(datanode.probe().await.unwrap_or_default());
    }
    exchange.respond_bytes(encode_outcome(Ok(ProbeReply { disks, echo })))
}

async fn serve_fetch(
    State(router_state): State<DatanodeRouterState>,
    request: Request<Body>,
) -> Response {
    let datanode = router_state.datanode(&request);
    let (exchange, request) = match receive_request(&router_state.verifier, request).await {
        Ok(opened) => opened,
        Err(refusal) => return refusal,
    };
    match async { datanode?.fetch_replica(request).await }.await {
        Ok(replica) => exchange.stream(pieces_of(replica)),
        Err(failure) => exchange.stream(stream::iter([encode_error(&failure)])),
    }
}

/// Authenticates a request that consists of one head frame, and decodes it.
async fn receive_request<Q: Message>(
    verifier: &Arc<Verifier>,
    request: Request<Body>,
) -> Result<(RpcExchange, Q), Response> {
    let (exchange, head, mut frames) = RpcExchange::receive_head(verifier, request).await?;
    // Nothing follows the head, but the connection stays usable only if the request is read to its
    // end.
    let _ = timeout(DRAIN_DEADLINE, frames.drain(MESSAGE_BYTES_MAX)).await;
    match decode_message(&head) {
        Ok(message) => Ok((exchange, message)),
        Err(failure) => Err(exchange.malformed(failure.message)),
    }
}

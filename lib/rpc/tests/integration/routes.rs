//! Tests every route of an internal listener, from the table. A call is refused and changes nothing
//! if its signature is missing, wrong, of another cluster, too late, for another node, or replayed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream;
use rpc::failover::Routing;
use rpc::http::{
    DatanodeStub, GATEWAY_PATH, GatewayStub, NODE_PATH, NodeStub, OM_PATH, OM_RELAY_PATH, OmStub,
    PEER_MESSAGES_PATH, PEER_SNAPSHOT_PATH, PROBE_PATH, READ_PATH, REPLICA_PATH, ROUTES, SCM_PATH,
    SCM_RELAY_PATH, ScmStub, Transport, TransportConfig, Verifier, WRITE_PATH, datanode_router,
    gateway_router, node_router, om_group_router, scm_relay_router, scm_router,
};
use rpc::peers::{HttpPeers, peer_router};
use rpc::service::{
    CallError, ChunkStream, DatanodeService, GatewayService, NodeService, OmService, ReplicaStream,
    ScmService, call_gateway, call_node, call_om, call_scm,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use uuid::Uuid;
use wire::clock::{Clock, SystemClock, UnixMs};
use wire::cluster::peer::{Lane, PeerEndpoint, PeerTransport, SnapshotStream};
use wire::cluster::recovery::{NodeReply, NodeRequest, SurveyNode};
use wire::cluster::upgrade::FeatureLevel;
use wire::cluster_key::ClusterKey;
use wire::gateway::{ExplainRefusal, GatewayReply, GatewayRequest};
use wire::host::HostPort;
use wire::ids::{BlockId, ClusterId, ContainerId, Generation, LocalId, OmGroupId, SessionId};
use wire::limits::CLOCK_SKEW_MS;
use wire::om::{OmReply, OmRequest, OpenSession};
use wire::scm::{ListRetirable, ScmReply, ScmRequest};
use wire::status::{Failure, Status};
use wire::storage::block::{BlockClaim, BlockOperation, BlockToken, Replication, TokenKey};
use wire::storage::chunk::{BlockDigest, ChunkRun};
use wire::storage::datanode::{BlockReceipt, FetchReplica, ReadBlock, WriteBlock};
use wire::storage::health::ProbedDisks;

use crate::support::{key, listen, member};

/// All services in one. It counts the calls that reach them.
#[derive(Default)]
struct CountingServices(AtomicUsize);

impl CountingServices {
    fn note<T>(&self) -> Result<T, Failure> {
        self.0.fetch_add(1, Ordering::SeqCst);
        Err(Failure::new(Status::Refused, "only counted"))
    }
}

impl OmService for CountingServices {
    fn handle(&self, _: OmRequest) -> BoxFuture<'_, Result<OmReply, CallError>> {
        Box::pin(async move { Ok(self.note()?) })
    }
}

impl ScmService for CountingServices {
    fn handle(&self, _: ScmRequest) -> BoxFuture<'_, Result<ScmReply, Failure>> {
        Box::pin(async move { self.note() })
    }
}

impl GatewayService for CountingServices {
    fn handle(&self, _: GatewayRequest) -> BoxFuture<'_, Result<GatewayReply, CallError>> {
        Box::pin(async move { Ok(self.note()?) })
    }
}

impl NodeService for CountingServices {
    fn handle(&self, _: NodeRequest) -> BoxFuture<'_, Result<NodeReply, Failure>> {
        Box::pin(async move { self.note() })
    }
}

impl DatanodeService for CountingServices {
    fn write_block(
        &self,
        _: WriteBlock,
        _: ChunkStream,
    ) -> BoxFuture<'_, Result<BlockReceipt, Failure>> {
        Box::pin(async move { self.note() })
    }

    fn write_small_block(
        &self,
        _: WriteBlock,
        _: ChunkRun,
    ) -> BoxFuture<'_, Result<BlockReceipt, Failure>> {
        Box::pin(async move { self.note() })
    }

    fn read_block(&self, _: ReadBlock) -> BoxFuture<'_, Result<ChunkStream, Failure>> {
        Box::pin(async move { self.note() })
    }

    fn probe(&self) -> BoxFuture<'_, Result<ProbedDisks, Failure>> {
        Box::pin(async move { self.note().map(|()| Vec::new()) })
    }

    fn fetch_replica(&self, _: FetchReplica) -> BoxFuture<'_, Result<ReplicaStream, Failure>> {
        Box::pin(async move { self.note() })
    }
}

impl PeerEndpoint for CountingServices {
    fn group(&self) -> &str {
        "om"
    }

    fn level(&self) -> FeatureLevel {
        FeatureLevel::newest()
    }

    fn receive(&self, _: Bytes) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async move { self.note() })
    }

    fn receive_snapshot(&self, _: Bytes, _: SnapshotStream) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async move { self.note() })
    }
}

fn token(operation: BlockOperation) -> BlockToken {
    let claim = BlockClaim {
        operation,
        container: ContainerId(1),
        generation: Generation(1),
        replication: Replication::One,
        first: LocalId(1),
        count: 1,
        session: SessionId(1),
        length_max: 100,
        expires_ms: 1,
    };
    BlockToken::sign(claim, &TokenKey { id: 1, secret: [1; 32], expires_ms: 1 })
}

const BLOCK: BlockId = BlockId { container: ContainerId(1), local: LocalId(1) };

/// Makes the call of a route to `peer`, as its stub makes it. The outcome does not matter here.
async fn call(path: &str, transport: Arc<Transport>, peer: HostPort) {
    let datanode = DatanodeStub::new(transport.clone(), peer.clone());
    match path {
        OM_PATH | OM_RELAY_PATH => {
            let routing = if path == OM_PATH { Routing::Direct } else { Routing::Through };
            let stub = OmStub::of_group(transport, peer, OmGroupId::FIRST, routing);
            drop(call_om(&stub, OpenSession { nonce: [0; 16], gateway: None }).await);
        }
        SCM_PATH | SCM_RELAY_PATH => {
            let make = if path == SCM_PATH { ScmStub::new } else { ScmStub::through };
            let request = ListRetirable { after: ContainerId(0), max: 1, group: OmGroupId::FIRST };
            drop(call_scm(&make(transport, peer), request).await);
        }
        GATEWAY_PATH => {
            let request = ExplainRefusal { request_id: "1A".to_owned() };
            drop(call_gateway(&GatewayStub::new(transport, peer), request).await);
        }
        NODE_PATH => {
            drop(call_node(&NodeStub::new(transport, peer), SurveyNode { caller: None }).await)
        }
        WRITE_PATH => {
            let request = WriteBlock {
                block: BLOCK,
                token: token(BlockOperation::Write),
                length: 5,
                shard: None,
            };
            drop(
                datanode
                    .write_small_block(request, ChunkRun::new(Bytes::from_static(b"bytes")))
                    .await,
            );
        }
        READ_PATH => {
            let (token, digest) = (token(BlockOperation::Read), BlockDigest(1));
            let request = ReadBlock {
                block: BLOCK,
                token,
                offset: 0,
                length: 5,
                ahead_bytes: 0,
                block_length: 5,
                digest,
            };
            drop(datanode.read_block(request).await);
        }
        PROBE_PATH => drop(datanode.probe().await),
        REPLICA_PATH => {
            let token = token(BlockOperation::CopyReplica);
            let request = FetchReplica {
                container: ContainerId(1),
                generation: Generation(1),
                token,
                scope: wire::storage::datanode::FetchScope::Replica,
            };
            drop(datanode.fetch_replica(request).await);
        }
        PEER_MESSAGES_PATH => {
            let peers = HttpPeers::new(transport);
            peers.send("om", &member(&peer), Lane::Control, Bytes::from_static(b"batch"));
            // The queue delivers while the test waits for it.
            std::future::pending().await
        }
        PEER_SNAPSHOT_PATH => {
            let (head, body) = (Bytes::from_static(b"head"), Box::pin(stream::empty()));
            drop(HttpPeers::new(transport).send_snapshot("om", &member(&peer), head, body).await);
        }
        other => panic!("no call for {other}: add it here"),
    }
}

/// Returns the bytes of a route's call that has not reached any service.
async fn captured(path: &'static str, config: TransportConfig) -> Vec<u8> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peer = HostPort::from(listener.local_addr().unwrap());
    let calling = tokio::spawn(call(path, Transport::of_node(config), peer));

    let (mut stream, _) = listener.accept().await.unwrap();
    let mut bytes = Vec::new();
    while !is_complete(&bytes) {
        let mut piece = [0; 4096];
        let read = stream.read(&mut piece).await.unwrap();
        bytes.extend_from_slice(&piece[..read]);
    }
    calling.abort();
    bytes
}

/// Returns whether a request is complete. Of one that streams, the head and the first chunk are
/// enough.
fn is_complete(bytes: &[u8]) -> bool {
    let Some(head) = bytes.windows(4).position(|window| window == b"\r\n\r\n") else {
        return false;
    };

    let text = String::from_utf8_lossy(&bytes[..head]).to_lowercase();
    let body = &bytes[head + 4..];
    match text.lines().find_map(|line| line.strip_prefix("content-length: ")) {
        Some(length) => body.len() >= length.parse().unwrap(),
        None => {
            let Some(end) = body.windows(2).position(|window| window == b"\r\n") else {
                return false;
            };
            let length =
                usize::from_str_radix(std::str::from_utf8(&body[..end]).unwrap(), 16).unwrap();
            body.len() >= end + 2 + length + 2
        }
    }
}

/// Sends bytes and returns the status of the answer.
async fn status(server: &HostPort, request: &[u8]) -> u16 {
    let mut stream = TcpStream::connect(server.as_str()).await.unwrap();
    stream.write_all(request).await.unwrap();
    let mut response = [0; 12];
    stream.read_exact(&mut response).await.unwrap();
    std::str::from_utf8(&response[9..]).unwrap().parse().unwrap()
}

/// Returns the request with one header's value changed by `change`.
fn with_header(request: &[u8], name: &str, change: impl Fn(&str) -> String) -> Vec<u8> {
    let head = request.windows(4).position(|window| window == b"\r\n\r\n").unwrap();
    let text = std::str::from_utf8(&request[..head]).unwrap();
    let lines = text.split("\r\n").map(|line| match line.split_once(": ") {
        Some((found, value)) if found.eq_ignore_ascii_case(name) => change(value),
        _ => line.to_owned(),
    });
    let lines: Vec<String> = lines.filter(|line| !line.is_empty()).collect();
    [lines.join("\r\n").as_bytes(), &request[head..]].concat()
}

struct SkewedClock;

impl Clock for SkewedClock {
    fn now_ms(&self) -> UnixMs {
        SystemClock.now_ms() - CLOCK_SKEW_MS - 5000
    }

    fn steady_ns(&self) -> u64 {
        SystemClock.steady_ns()
    }
}

async fn start(services: &Arc<CountingServices>, receivers: Vec<HostPort>) -> HostPort {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = HostPort::from(listener.local_addr().unwrap());
    let verifier = Verifier::of_node(key(), receivers);
    let om =
        |id| om_group_router(OmGroupId(id), services.clone(), services.clone(), verifier.clone());
    let router = om(0)
        .merge(om(2))
        .merge(scm_router(services.clone(), verifier.clone()))
        .merge(scm_relay_router(services.clone(), verifier.clone()))
        .merge(gateway_router(services.clone(), verifier.clone()))
        .merge(node_router(services.clone(), verifier.clone()))
        .merge(datanode_router(services.clone(), verifier.clone()))
        .merge(peer_router(vec![services.clone()], verifier));
    listen(listener, router);
    address
}

#[tokio::test]
async fn a_call_reaches_only_its_own_om_group() {
    let services = Arc::new(CountingServices::default());
    let peer = start(&services, Vec::new()).await;
    let transport = Transport::of_node(TransportConfig::new(key(), "m1"));

    for (group, calls) in [(1, 0), (2, 2)] {
        for routing in [Routing::Direct, Routing::Through] {
            let stub = OmStub::of_group(transport.clone(), peer.clone(), OmGroupId(group), routing);
            drop(call_om(&stub, OpenSession { nonce: [0; 16], gateway: None }).await);
        }
        assert_eq!(services.0.load(Ordering::SeqCst), calls);
    }
}

#[tokio::test]
async fn every_route_asks_for_a_proof_and_takes_it_once() {
    let services = Arc::new(CountingServices::default());
    // The calls are captured on their way to other addresses.
    let anyones = start(&services, Vec::new()).await;
    let own = start(&services, vec![HostPort::new("m1:9002").unwrap()]).await;
    let config = || TransportConfig::new(key(), "m1");
    let mut effects = 0;

    for (method, path) in ROUTES {
        let genuine = captured(path, config()).await;
        let expected = format!("{method} {} ", path.replace("{group}", "om"));
        assert!(genuine.starts_with(expected.as_bytes()), "{path}");

        let other_cluster = ClusterKey::new(ClusterId(Uuid::from_u128(5)), [1; 32]);
        let refused = [
            (401, "bare", with_header(&genuine, "x-ferrozone-mac", |_| String::new())),
            (
                401,
                "forged",
                with_header(&genuine, "x-ferrozone-mac", |_| {
                    format!("x-ferrozone-mac: {}", "0".repeat(64))
                }),
            ),
            (
                401,
                "garbled",
                with_header(&genuine, "x-ferrozone-time", |_| "x-ferrozone-time: now".to_owned()),
            ),
            (
                401,
                "of another node",
                with_header(&genuine, "x-ferrozone-from", |_| "x-ferrozone-from: m2".to_owned()),
            ),
            (
                403,
                "another cluster",
                captured(path, TransportConfig::new(other_cluster, "m1")).await,
            ),
            (
                401,
                "another key",
                captured(path, TransportConfig::new(ClusterKey::new(key().id, [2; 32]), "m1"))
                    .await,
            ),
            (
                401,
                "expired",
                captured(path, TransportConfig { clock: Arc::new(SkewedClock), ..config() }).await,
            ),
        ];
        for (code, what, request) in refused {
            assert_eq!(status(&anyones, &request).await, code, "{path}, {what}");
        }

        assert_eq!(status(&own, &genuine).await, 403, "{path}, to another node");
        assert_eq!(services.0.load(Ordering::SeqCst), effects, "{path}");
        assert_eq!(status(&anyones, &genuine).await, 200, "{path}");
        effects += 1;
        assert_eq!(status(&anyones, &genuine).await, 401, "{path}, replayed");
        assert_eq!(services.0.load(Ordering::SeqCst), effects, "{path}");
    }

    let unknown = with_header(&captured(OM_PATH, config()).await, "x-none", |_| String::new());
    let moved = String::from_utf8_lossy(&unknown).replacen(OM_PATH, "/om/v2", 1).into_bytes();
    assert_eq!(status(&anyones, &moved).await, 404);
}

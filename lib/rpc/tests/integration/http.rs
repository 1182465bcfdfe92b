//! The three services over HTTP on loopback: round trips, and all kinds of calls that must be
//! refused.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use rpc::failover::OmClient;
use rpc::http::{
    DatanodeStub, OmStub, ScmStub, Transport, TransportConfig, Verifier, datanode_router,
    om_router, scm_router, serve,
};
use rpc::service::{
    CallError, ChunkStream, DatanodeService, OmService, ReplicaStream, ScmService, call_om,
    call_scm,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use wire::clock::{Clock, SystemClock};
use wire::cluster_key::ClusterKey;
use wire::host::HostPort;
use wire::ids::{BlockId, ClusterId, ContainerId, Generation, LocalId, OmGroupId, SessionId};
use wire::limits::{CHUNK_BYTES, CHUNK_RUN_BYTES_MAX, CLOCK_SKEW_MS, RPC_BYTES_MAX};
use wire::om::{EndSession, GetSigningKey, OmReply, OmRequest, OpenSession, Rejection};
use wire::scm::{LocateContainers, LogDeletions, ScmReply, ScmRequest};
use wire::status::{Failure, Status};
use wire::storage::block::{BlockClaim, BlockOperation, BlockToken, Replication, TokenKey};
use wire::storage::chunk::{BlockDigest, ChunkRun};
use wire::storage::datanode::{BlockReceipt, FetchReplica, ReadBlock, ReplicaPiece, WriteBlock};

fn key(secret: u8) -> ClusterKey {
    ClusterKey::new(ClusterId::default(), [secret; 32])
}

struct FakeOm;

impl OmService for FakeOm {
    fn handle(&self, request: OmRequest) -> BoxFuture<'_, Result<OmReply, CallError>> {
        Box::pin(async move {
            match request {
                OmRequest::OpenSession(_) => Ok(OmReply::OpenSession(SessionId(7))),
                OmRequest::EndSession(_) => Err(Rejection::NoSuchBucket.into()),
                _ => Err(Failure::new(Status::DiskFull, "full").into()),
            }
        })
    }
}

struct FakeScm;

impl ScmService for FakeScm {
    fn handle(&self, request: ScmRequest) -> BoxFuture<'_, Result<ScmReply, Failure>> {
        Box::pin(async move {
            match request {
                ScmRequest::LogDeletions(_) => Ok(ScmReply::LogDeletions(())),
                other => Err(Failure::new(Status::NotLeader, other.name())),
            }
        })
    }
}

/// Keeps one block. Refuses or breaks off where the test says so.
#[derive(Default)]
struct FakeDatanode {
    block: Mutex<Vec<ChunkRun>>,
    small_writes: AtomicU64,
    /// Refuses writes without reading them.
    refuses: bool,
    /// Fails reads after the first run.
    breaks: bool,
    /// Receives the failure of a write's body.
    broken: Mutex<Option<oneshot::Sender<Failure>>>,
    /// The pieces of the replica that it sends.
    replica: Mutex<Vec<Result<ReplicaPiece, Failure>>>,
}

impl DatanodeService for FakeDatanode {
    fn write_block(
        &self,
        request: WriteBlock,
        mut body: ChunkStream,
    ) -> BoxFuture<'_, Result<BlockReceipt, Failure>> {
        Box::pin(async move {
            if self.refuses {
                return Err(Failure::new(Status::Refused, "container 1 is closing"));
            }

            let mut runs = Vec::new();
            while let Some(run) = body.next().await {
                match run {
                    Ok(run) => runs.push(run),
                    Err(failure) => {
                        if let Some(failure_sender) = self.broken.lock().take() {
                            failure_sender.send(failure.clone()).unwrap();
                        }
                        return Err(failure);
                    }
                }
            }
            Ok(self.keep(request, runs))
        })
    }

    fn write_small_block(
        &self,
        request: WriteBlock,
        body: ChunkRun,
    ) -> BoxFuture<'_, Result<BlockReceipt, Failure>> {
        Box::pin(async move {
            if self.refuses {
                return Err(Failure::new(Status::Refused, "container 1 is closing"));
            }
            self.small_writes.fetch_add(1, Ordering::SeqCst);
            Ok(self.keep(request, vec![body]))
        })
    }

    fn read_block(&self, request: ReadBlock) -> BoxFuture<'_, Result<ChunkStream, Failure>> {
        Box::pin(async move {
            if request.block.local != LocalId(1) {
                return Err(Failure::new(Status::NotFound, "no such block"));
            }
            let mut runs: Vec<_> = self.block.lock().iter().cloned().map(Ok).collect();
            if self.breaks {
                runs.truncate(1);
                runs.push(Err(Failure::new(Status::Corrupt, "chunk 16 is damaged")));
            }
            Ok(stream::iter(runs).boxed())
        })
    }

    fn fetch_replica(
        &self,
        request: FetchReplica,
    ) -> BoxFuture<'_, Result<ReplicaStream, Failure>> {
        Box::pin(async move {
            if request.container != ContainerId(1) {
                return Err(Failure::new(Status::Refused, "the replica is not sealed"));
            }
            Ok(stream::iter(std::mem::take(&mut *self.replica.lock())).boxed())
        })
    }
}

impl FakeDatanode {
    fn keep(&self, request: WriteBlock, runs: Vec<ChunkRun>) -> BlockReceipt {
        let length = runs.iter().map(|run| run.data.len() as u64).sum();
        let crcs: Vec<u32> = runs.iter().flat_map(|run| run.crcs.clone()).collect();
        *self.block.lock() = runs;
        BlockReceipt { length, digest: BlockDigest::new(request.block, length, &crcs) }
    }
}

/// A listener that is serving.
struct Server {
    peer: HostPort,
    stop: oneshot::Sender<()>,
    task: JoinHandle<std::io::Result<()>>,
}

impl Server {
    async fn start(datanode: Arc<FakeDatanode>) -> Self {
        let verifier = Verifier::new(key(1));
        let router = om_router(Arc::new(FakeOm), verifier.clone())
            .merge(scm_router(Arc::new(FakeScm), verifier.clone()))
            .merge(datanode_router(datanode, verifier));

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peer = HostPort::from(listener.local_addr().unwrap());
        let (stop, stopped) = oneshot::channel();
        let shutdown = async {
            let _ = stopped.await;
        };
        Self { peer, stop, task: tokio::spawn(serve(listener, None, router, shutdown)) }
    }

    async fn stop(self) {
        self.stop.send(()).unwrap();
        self.task.await.unwrap().unwrap();
    }

    fn om(&self) -> OmStub {
        OmStub::new(Transport::new(key(1)), self.peer.clone())
    }

    fn datanode(&self) -> DatanodeStub {
        DatanodeStub::new(Transport::new(key(1)), self.peer.clone())
    }
}

/// Returns an address that refuses connections. The port of a closed listener would not do, because
/// another test may get it next.
fn absent_peer() -> HostPort {
    std::net::SocketAddr::from(([127, 0, 0, 1], 1)).into()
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
        length_max: 1 << 30,
        expires_ms: u64::MAX,
    };
    BlockToken::sign(claim, &TokenKey { id: 1, secret: [5; 32], expires_ms: u64::MAX })
}

fn write_request(length: u64) -> WriteBlock {
    let block = BlockId { container: ContainerId(1), local: LocalId(1) };
    WriteBlock { block, token: token(BlockOperation::Write), length, shard: None }
}

fn read_request(local: u64, length: u64) -> ReadBlock {
    let block = BlockId { container: ContainerId(1), local: LocalId(local) };
    let digest = BlockDigest::default();
    ReadBlock {
        block,
        token: token(BlockOperation::Read),
        offset: 0,
        length,
        ahead_bytes: 0,
        block_length: length,
        digest,
    }
}

/// Returns runs of several MiB in total. The last one is short.
fn runs() -> Vec<ChunkRun> {
    let mut runs: Vec<_> = (0..5u8).map(|fill| run(fill, CHUNK_RUN_BYTES_MAX)).collect();
    runs.push(run(9, CHUNK_BYTES + 17));
    runs
}

fn run(fill: u8, bytes: usize) -> ChunkRun {
    ChunkRun::new(Bytes::from(vec![fill; bytes]))
}

fn body(items: Vec<Result<ChunkRun, Failure>>) -> ChunkStream {
    Box::pin(stream::iter(items))
}

fn total(runs: &[ChunkRun]) -> u64 {
    runs.iter().map(|run| run.data.len() as u64).sum()
}

#[tokio::test]
async fn om_answers_rejects_and_fails_as_in_process() {
    let server = Server::start(Arc::default()).await;
    let om = server.om();
    assert_eq!(call_om(&om, OpenSession { nonce: [0; 16], gateway: None }).await, Ok(SessionId(7)));
    let rejected = call_om(&om, EndSession { session: SessionId(7) }).await;
    assert_eq!(rejected, Err(CallError::Rejected(Rejection::NoSuchBucket)));
    let request = signing_key_request("AKIA");
    assert_eq!(call_om(&om, request).await, Err(Failure::new(Status::DiskFull, "full").into()));
    server.stop().await;
}

fn signing_key_request(access_key: &str) -> GetSigningKey {
    GetSigningKey {
        token: None,
        access_key: access_key.to_owned(),
        day: "20260101".to_owned(),
        region: "us-east-1".to_owned(),
        service: "s3".to_owned(),
    }
}

#[tokio::test]
async fn scm_answers_and_fails_as_in_process() {
    let server = Server::start(Arc::default()).await;
    let scm = ScmStub::new(Transport::new(key(1)), server.peer.clone());
    assert_eq!(
        call_scm(&scm, LogDeletions { batch: 1, blocks: Vec::new(), group: OmGroupId::FIRST })
            .await,
        Ok(())
    );
    let failed = call_scm(&scm, LocateContainers { containers: Vec::new() }).await;
    assert_eq!(failed, Err(Failure::new(Status::NotLeader, "LocateContainers")));
    server.stop().await;
}

#[tokio::test]
async fn block_streams_both_ways() {
    let fake = Arc::new(FakeDatanode::default());
    let server = Server::start(fake.clone()).await;
    let datanode = server.datanode();
    let sent = runs();
    let length = total(&sent);

    let source = body(sent.iter().cloned().map(Ok).collect());
    let receipt = datanode.write_block(write_request(length), source).await.unwrap();
    assert_eq!(receipt.length, length);
    assert_eq!(*fake.block.lock(), sent);

    let read: Vec<_> = datanode.read_block(read_request(1, length)).await.unwrap().collect().await;
    assert_eq!(read, sent.into_iter().map(Ok).collect::<Vec<_>>());
    let missing = datanode.read_block(read_request(2, length)).await.err().unwrap();
    assert_eq!(missing, Failure::new(Status::NotFound, "no such block"));
    server.stop().await;
}

#[tokio::test]
async fn uploads_downloads_and_short_calls_each_reuse_their_own_connection() {
    let server = Server::start(Arc::default()).await;

    // A proxy counts the connections.
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let datanode = DatanodeStub::new(Transport::new(key(1)), proxy.local_addr().unwrap().into());
    let (connections, target) = (Arc::new(AtomicU64::new(0)), server.peer.to_string());
    let accepted = connections.clone();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = proxy.accept().await {
            accepted.fetch_add(1, Ordering::SeqCst);
            let mut server = TcpStream::connect(&target).await.unwrap();
            tokio::spawn(
                async move { tokio::io::copy_bidirectional(&mut client, &mut server).await },
            );
        }
    });

    // A connection returns to its pool shortly after its response has ended.
    let settled_count = async || {
        tokio::time::sleep(Duration::from_millis(100)).await;
        connections.load(Ordering::SeqCst)
    };
    let length = total(&runs());
    for expected in [[1, 2, 3], [3, 3, 3]] {
        let source = body(runs().into_iter().map(Ok).collect());
        datanode.write_block(write_request(length), source).await.unwrap();
        let after_upload = settled_count().await;
        datanode.read_block(read_request(1, length)).await.unwrap().count().await;
        let after_download = settled_count().await;
        datanode.read_block(read_request(1, 1000)).await.unwrap().count().await;
        assert_eq!([after_upload, after_download, settled_count().await], expected);
    }
}

#[tokio::test]
async fn small_block_takes_the_short_path() {
    let fake = Arc::new(FakeDatanode::default());
    let server = Server::start(fake.clone()).await;
    let datanode = server.datanode();
    let small = run(3, CHUNK_BYTES + 1);
    let length = small.data.len() as u64;

    let receipt = datanode.write_small_block(write_request(length), small.clone()).await.unwrap();
    assert_eq!(receipt.digest, BlockDigest::new(write_request(1).block, length, &small.crcs));
    assert_eq!(
        (fake.small_writes.load(Ordering::SeqCst), fake.block.lock().clone()),
        (1, vec![small.clone()])
    );

    // The same block also arrives as a stream of two runs.
    let halves = [small.data.slice(..CHUNK_BYTES), small.data.slice(CHUNK_BYTES..)];
    let source = body(halves.into_iter().map(|half| Ok(ChunkRun::new(half))).collect());
    datanode.write_block(write_request(length), source).await.unwrap();
    assert_eq!(
        (fake.small_writes.load(Ordering::SeqCst), fake.block.lock().clone()),
        (2, vec![small.clone()])
    );

    // Runs that do not fit together, or are longer than announced, never reach the datanode.
    for (cut, announced) in [(1, length), (CHUNK_BYTES, length - 1)] {
        let pieces = [small.data.slice(..cut), small.data.slice(cut..)];
        let source = body(pieces.into_iter().map(|piece| Ok(ChunkRun::new(piece))).collect());
        let refused = datanode.write_block(write_request(announced), source).await.unwrap_err();
        assert_eq!(refused.status, Status::Invalid, "{refused}");
    }
    assert_eq!(fake.small_writes.load(Ordering::SeqCst), 2);
    server.stop().await;
}

#[tokio::test]
async fn damaged_chunk_is_found_on_arrival() {
    let fake = Arc::new(FakeDatanode::default());
    let server = Server::start(fake.clone()).await;
    let datanode = server.datanode();
    let mut sent = runs();
    sent[2].crcs[3] ^= 1;
    let length = total(&sent);

    let source = body(sent.iter().cloned().map(Ok).collect());
    assert_eq!(
        datanode.write_block(write_request(length), source).await.unwrap_err().status,
        Status::Retry
    );
    assert!(fake.block.lock().is_empty());

    // A datanode whose data does not match its CRC is damaged.
    *fake.block.lock() = sent;
    let mut read = datanode.read_block(read_request(1, length)).await.unwrap();
    assert!(read.next().await.unwrap().is_ok());
    assert!(read.next().await.unwrap().is_ok());
    assert_eq!(read.next().await.unwrap().unwrap_err().status, Status::Corrupt);
    assert!(read.next().await.is_none());
    server.stop().await;
}

#[tokio::test]
async fn failing_source_never_passes_for_a_complete_block() {
    let (failure_sender, failure) = oneshot::channel();
    let fake = Arc::new(FakeDatanode {
        broken: Mutex::new(Some(failure_sender)),
        ..FakeDatanode::default()
    });
    let server = Server::start(fake.clone()).await;
    let mut items: Vec<_> = runs().into_iter().map(Ok).collect();
    items.push(Err(Failure::new(Status::Invalid, "the client went away")));

    let request = write_request(64 << 20);
    let failed = server.datanode().write_block(request, body(items)).await.unwrap_err();
    assert_eq!(failed, Failure::new(Status::Invalid, "the client went away"));
    assert_eq!(failure.await.unwrap().status, Status::Retry);
    assert!(fake.block.lock().is_empty());
    server.stop().await;
}

#[tokio::test]
async fn abandoned_write_never_passes_for_a_complete_block() {
    let (failure_sender, failure) = oneshot::channel();
    let fake = Arc::new(FakeDatanode {
        broken: Mutex::new(Some(failure_sender)),
        ..FakeDatanode::default()
    });
    let server = Server::start(fake.clone()).await;
    let (reached, at_pause) = oneshot::channel();
    let pause = stream::once(async move {
        reached.send(()).unwrap();
        std::future::pending().await
    });
    let source = stream::iter(runs().into_iter().map(Ok)).chain(pause);

    let datanode = server.datanode();
    let request = write_request(64 << 20);
    let writing =
        tokio::spawn(async move { datanode.write_block(request, Box::pin(source)).await });

    at_pause.await.unwrap();
    writing.abort();
    assert_eq!(failure.await.unwrap().status, Status::Retry);
    assert!(fake.block.lock().is_empty());
    server.stop().await;
}

#[tokio::test]
async fn early_refusal_ends_an_endless_write() {
    let server =
        Server::start(Arc::new(FakeDatanode { refuses: true, ..FakeDatanode::default() })).await;
    let datanode = server.datanode();
    for _ in 0..20 {
        let endless = stream::repeat_with(|| Ok(run(1, CHUNK_RUN_BYTES_MAX)));
        let refused =
            datanode.write_block(write_request(256 << 20), Box::pin(endless)).await.unwrap_err();
        assert_eq!(refused, Failure::new(Status::Refused, "container 1 is closing"));
    }
    server.stop().await;
}

const REPLICA_BLOCKS: u64 = 3;

/// Returns a replica of three blocks: one of two runs, one shorter than a chunk, and an empty one.
fn replica() -> Vec<Result<ReplicaPiece, Failure>> {
    let mut pieces = vec![ReplicaPiece::Head {
        replication: Replication::Three,
        deletion_done: 9,
        block_count: REPLICA_BLOCKS,
        used_bytes: CHUNK_RUN_BYTES_MAX as u64 + CHUNK_BYTES as u64 + 5,
    }];

    let blocks = [vec![run(1, CHUNK_RUN_BYTES_MAX), run(2, CHUNK_BYTES)], vec![run(3, 5)], vec![]];
    for (local, runs) in (1..).map(LocalId).zip(blocks) {
        let crcs: Vec<u32> = runs.iter().flat_map(|run| run.crcs.clone()).collect();
        let (length, id) = (total(&runs), BlockId { container: ContainerId(1), local });
        pieces.push(ReplicaPiece::Block {
            local,
            length,
            digest: BlockDigest::new(id, length, &crcs),
        });
        pieces.extend(runs.into_iter().map(ReplicaPiece::Run));
    }

    pieces.push(ReplicaPiece::End);
    pieces.into_iter().map(Ok).collect()
}

fn fetch_request(container: u64) -> FetchReplica {
    let token = token(BlockOperation::CopyReplica);
    let scope = wire::storage::datanode::FetchScope::Replica;
    FetchReplica { container: ContainerId(container), generation: Generation(1), token, scope }
}

#[tokio::test]
async fn replica_arrives_as_it_was_sent() {
    let fake = Arc::new(FakeDatanode::default());
    *fake.replica.lock() = replica();
    let server = Server::start(fake).await;
    let arrived: Vec<_> =
        server.datanode().fetch_replica(fetch_request(1)).await.unwrap().collect().await;
    assert_eq!(arrived, replica());
    let refused = server.datanode().fetch_replica(fetch_request(2)).await.err().unwrap();
    assert_eq!(refused, Failure::new(Status::Refused, "the replica is not sealed"));
    server.stop().await;
}

#[tokio::test]
async fn skipped_chunks_and_blocks_count_as_sent() {
    let fake = Arc::new(FakeDatanode::default());
    let server = Server::start(fake.clone()).await;
    let send = async |crcs: Vec<u32>, ids: Vec<LocalId>| {
        let mut pieces = replica();
        pieces[3] = Ok(ReplicaPiece::SkippedChunks(crcs));
        pieces.splice(4..6, [Ok(ReplicaPiece::SkippedBlocks(ids))]);
        *fake.replica.lock() = pieces.clone();
        let arrived = server.datanode().fetch_replica(fetch_request(1)).await.unwrap();
        let arrived: Vec<_> = arrived.collect().await;
        assert!(arrived == pieces || arrived.last().unwrap().is_err());
        arrived.last().unwrap().clone().map(drop).map_err(|failure| failure.status)
    };

    let crc = run(2, CHUNK_BYTES).crcs[0];
    assert_eq!(send(vec![crc], vec![LocalId(2)]).await, Ok(()));
    assert_eq!(send(vec![crc ^ 1], vec![LocalId(2)]).await, Err(Status::Corrupt));
    assert_eq!(send(vec![crc, crc], vec![LocalId(2)]).await, Err(Status::Invalid));
    assert_eq!(send(vec![crc], vec![LocalId(2); 9]).await, Err(Status::Invalid));
    server.stop().await;
}

#[tokio::test]
async fn replica_that_is_not_what_it_says_never_comes_to_its_end() {
    let fake = Arc::new(FakeDatanode::default());
    let server = Server::start(fake.clone()).await;
    let block = |pieces: &mut Vec<Result<ReplicaPiece, Failure>>,
                 change: &dyn Fn(&mut u64, &mut BlockDigest)| {
        let Ok(ReplicaPiece::Block { length, digest, .. }) = &mut pieces[1] else {
            panic!("a block")
        };
        change(length, digest);
    };

    type Tampering<'a> =
        (&'a str, Status, Box<dyn Fn(&mut Vec<Result<ReplicaPiece, Failure>>) + 'a>);
    let tamperings: [Tampering; 9] = [
        ("digest", Status::Corrupt, Box::new(|pieces| block(pieces, &|_, digest| digest.0 ^= 1))),
        (
            "block too long",
            Status::Invalid,
            Box::new(|pieces| block(pieces, &|length, _| *length -= 1)),
        ),
        (
            "block too short",
            Status::Invalid,
            Box::new(|pieces| block(pieces, &|length, _| *length += 1)),
        ),
        (
            "huge block",
            Status::Invalid,
            Box::new(|pieces| block(pieces, &|length, _| *length = 1 << 40)),
        ),
        ("block missing", Status::Invalid, Box::new(|pieces| drop(pieces.drain(4..6)))),
        ("head missing", Status::Invalid, Box::new(|pieces| drop(pieces.remove(0)))),
        ("two heads", Status::Invalid, Box::new(|pieces| pieces.insert(1, pieces[0].clone()))),
        ("no end", Status::Internal, Box::new(|pieces| drop(pieces.pop()))),
        (
            "damage",
            Status::Corrupt,
            Box::new(|pieces| {
                let Ok(ReplicaPiece::Run(run)) = &mut pieces[3] else { panic!("a run") };
                run.crcs[0] ^= 1;
            }),
        ),
    ];

    for (what, status, tamper) in tamperings {
        let mut pieces = replica();
        tamper(&mut pieces);
        *fake.replica.lock() = pieces;

        let failure = match server.datanode().fetch_replica(fetch_request(1)).await {
            Ok(arriving) => {
                let arrived: Vec<_> = arriving.collect().await;
                assert!(!arrived.contains(&Ok(ReplicaPiece::End)), "{what}");
                arrived.last().unwrap().clone().unwrap_err()
            }
            Err(failure) => failure,
        };
        assert_eq!(failure.status, status, "{what}: {failure}");
    }
    server.stop().await;
}

/// Answers every call with `response`, as a program without the key would.
async fn impostor(response: String) -> HostPort {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peer = HostPort::from(listener.local_addr().unwrap());
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let response = response.clone();
            tokio::spawn(async move {
                read_request_bytes(&mut stream).await;
                stream.write_all(response.as_bytes()).await.unwrap();
            });
        }
    });
    peer
}

#[tokio::test]
async fn program_without_the_key_cannot_answer_for_a_node() {
    // A genuine response, but to another call.
    let server = Server::start(Arc::default()).await;
    let mut stream = TcpStream::connect(server.peer.as_str()).await.unwrap();
    stream.write_all(&captured_call().await).await.unwrap();
    let mut genuine = String::new();
    while !genuine.contains("\r\n\r\n") {
        let mut piece = [0; 4096];
        let read = stream.read(&mut piece).await.unwrap();
        genuine.push_str(&String::from_utf8_lossy(&piece[..read]));
    }
    assert!(genuine.starts_with("HTTP/1.1 200"));

    // The genuine response, and a response without a signature.
    let bare = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n\u{0}\u{7}".to_owned();
    for response in [genuine, bare] {
        let om = OmStub::new(Transport::new(key(1)), impostor(response).await);
        let Err(CallError::Failed(failure)) =
            call_om(&om, OpenSession { nonce: [0; 16], gateway: None }).await
        else {
            panic!("believed")
        };
        assert_eq!(failure.status, Status::Unknown);
        assert!(failure.message.contains("another service"), "{failure}");
    }
    server.stop().await;
}

#[tokio::test]
async fn clock_that_is_off_is_named_with_what_to_do() {
    let clock = Arc::new(OffsetClock(CLOCK_SKEW_MS as i64 + 15_000));
    let router = om_router(Arc::new(FakeOm), Verifier::with_clock(key(1), Vec::new(), clock));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peer = HostPort::from(listener.local_addr().unwrap());
    tokio::spawn(serve(listener, None, router, std::future::pending()));

    let om = OmStub::new(Transport::new(key(1)), peer);
    let Err(CallError::Failed(failure)) =
        call_om(&om, OpenSession { nonce: [0; 16], gateway: None }).await
    else {
        panic!("refused")
    };
    assert_eq!(failure.status, Status::Denied);
    assert!(failure.message.contains("behind") && failure.message.contains("NTP"), "{failure}");
}

#[tokio::test]
async fn idle_strangers_keep_no_node_out() {
    /// More connections than a listener takes at once.
    const STRANGERS: usize = 1200;
    let server = Server::start(Arc::default()).await;
    let proven = server.om();
    call_om(&proven, OpenSession { nonce: [0; 16], gateway: None }).await.unwrap();

    let soon = Duration::from_secs(5);
    let mut strangers = Vec::new();
    for _ in 0..STRANGERS {
        // When the listener takes no more, the kernel keeps some connections, but it has no room
        // for all either.
        let connected = tokio::time::timeout(soon, TcpStream::connect(server.peer.as_str()));
        strangers.push(connected.await.expect("all places are taken").unwrap());
    }

    // One client is connected already, and one connects from the same address as the strangers.
    for om in [proven, server.om()] {
        let called =
            tokio::time::timeout(soon, call_om(&om, OpenSession { nonce: [1; 16], gateway: None }));
        called.await.expect("it waits behind strangers").unwrap();
    }

    // The oldest strangers were closed to make room.
    let mut closed = [0; 1];
    let read =
        tokio::time::timeout(soon, strangers[0].read(&mut closed)).await.expect("it is kept");
    assert!(matches!(read, Ok(0) | Err(_)), "{read:?}");
    drop(strangers);
    server.stop().await;
}

#[tokio::test]
async fn leader_is_found_beside_peers_that_are_gone_hang_or_lie() {
    let server = Server::start(Arc::default()).await;
    // The kernel accepts connections here, but nobody reads from them, as if the process were
    // stopped.
    let hanging = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut peers = [
        HostPort::from(hanging.local_addr().unwrap()),
        absent_peer(),
        impostor("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n".to_owned()).await,
        server.peer.clone(),
    ];

    let transport = Transport::new(key(1));
    for _ in 0..peers.len() {
        let stub = |peer: &HostPort| {
            (
                peer.clone(),
                Arc::new(OmStub::new(transport.clone(), peer.clone())) as Arc<dyn OmService>,
            )
        };
        let client = OmClient::new(peers.iter().map(stub).collect());
        for _ in 0..3 {
            assert_eq!(
                call_om(&*client, OpenSession { nonce: [0; 16], gateway: None }).await,
                Ok(SessionId(7))
            );
        }
        peers.rotate_left(1);
    }
    server.stop().await;
}

#[tokio::test]
async fn error_in_mid_stream_reaches_the_reader() {
    let fake = Arc::new(FakeDatanode { breaks: true, ..FakeDatanode::default() });
    *fake.block.lock() = runs();
    let server = Server::start(fake).await;
    let read: Vec<_> =
        server.datanode().read_block(read_request(1, 1)).await.unwrap().collect().await;
    assert_eq!(read.len(), 2);
    assert!(read[0].is_ok());
    assert_eq!(read[1], Err(Failure::new(Status::Corrupt, "chunk 16 is damaged")));
    server.stop().await;
}

#[tokio::test]
async fn answer_cut_short_is_not_the_end_of_a_block() {
    let fake = Arc::new(FakeDatanode::default());
    *fake.block.lock() = runs();
    let server = Server::start(fake).await;

    // A proxy that closes the connection cleanly after some of the runs.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = HostPort::from(listener.local_addr().unwrap());
    let target = server.peer.clone();
    let task = tokio::spawn(async move {
        let (mut caller, _) = listener.accept().await.unwrap();
        let mut served = TcpStream::connect(target.as_str()).await.unwrap();
        let request = read_request_bytes(&mut caller).await;
        served.write_all(&request).await.unwrap();
        tokio::io::copy(&mut served.take(3 << 20), &mut caller).await.unwrap();
    });

    let datanode = DatanodeStub::new(Transport::new(key(1)), proxy);
    let read: Vec<_> = datanode.read_block(read_request(1, 100)).await.unwrap().collect().await;
    assert_eq!(read.len(), 3);
    assert!(read[0].is_ok() && read[1].is_ok());
    assert_eq!(read[2].as_ref().unwrap_err().status, Status::Retry);
    task.await.unwrap();
    server.stop().await;
}

/// The machine's clock, off by a fixed time.
struct OffsetClock(i64);

impl Clock for OffsetClock {
    fn now_ms(&self) -> u64 {
        SystemClock.now_ms().saturating_add_signed(self.0)
    }

    fn steady_ns(&self) -> u64 {
        SystemClock.steady_ns()
    }
}

#[tokio::test]
async fn wrong_key_and_wrong_time_are_denied() {
    let server = Server::start(Arc::default()).await;
    let skew_ms = CLOCK_SKEW_MS as i64 + 10_000;
    let off = |off_ms| {
        let clock = Arc::new(OffsetClock(off_ms));
        Transport::of_node(TransportConfig { clock, ..TransportConfig::new(key(1), "gw1") })
    };
    let transports = [
        Transport::new(key(2)),
        Transport::new(ClusterKey::new(ClusterId(uuid::Uuid::from_u128(9)), [1; 32])),
        off(skew_ms),
        off(-skew_ms),
    ];

    for transport in transports {
        let om = OmStub::new(transport.clone(), server.peer.clone());
        let Err(CallError::Failed(denied)) =
            call_om(&om, OpenSession { nonce: [0; 16], gateway: None }).await
        else {
            panic!("denied")
        };
        assert_eq!(denied.status, Status::Denied);

        let datanode = DatanodeStub::new(transport, server.peer.clone());
        let source = body(runs().into_iter().map(Ok).collect());
        let denied = datanode.write_block(write_request(total(&runs())), source).await.unwrap_err();
        assert_eq!(denied.status, Status::Denied);
        let denied = datanode.read_block(read_request(1, 1)).await.err().unwrap();
        assert_eq!(denied.status, Status::Denied);
    }
    server.stop().await;
}

/// Reads one HTTP request with a `Content-Length` from a connection.
async fn read_request_bytes(stream: &mut TcpStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    loop {
        let mut piece = [0; 4096];
        let read = stream.read(&mut piece).await.unwrap();
        bytes.extend_from_slice(&piece[..read]);
        let text = String::from_utf8_lossy(&bytes).to_lowercase();
        if let Some(head) = text.find("\r\n\r\n") {
            let length = text.lines().find_map(|line| line.strip_prefix("content-length: "));
            let length: usize = length.map_or(0, |length| length.parse().unwrap());
            if bytes.len() >= head + 4 + length {
                return bytes;
            }
        }
    }
}

/// Sends bytes to the server and returns the status of its response.
async fn raw_status(peer: &HostPort, request: &[u8]) -> u16 {
    let mut stream = TcpStream::connect(peer.as_str()).await.unwrap();
    stream.write_all(request).await.unwrap();
    let mut response = [0; 12];
    stream.read_exact(&mut response).await.unwrap();
    std::str::from_utf8(&response[9..]).unwrap().parse().unwrap()
}

/// Returns the bytes of a genuine call that has not reached its server.
async fn captured_call() -> Vec<u8> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let om = OmStub::new(Transport::new(key(1)), listener.local_addr().unwrap().into());
    let calling =
        tokio::spawn(
            async move { call_om(&om, OpenSession { nonce: [0; 16], gateway: None }).await },
        );

    let (mut stream, _) = listener.accept().await.unwrap();
    let bytes = read_request_bytes(&mut stream).await;
    drop(stream);
    // The call was sent but not answered, so the caller cannot know its outcome.
    let Err(CallError::Failed(failure)) = calling.await.unwrap() else { panic!("no response") };
    assert_eq!(failure.status, Status::Unknown);
    bytes
}

#[tokio::test]
async fn bare_replayed_and_altered_calls_are_unauthorized() {
    let server = Server::start(Arc::default()).await;
    let bare = b"POST /om/v1 HTTP/1.1\r\nhost: x\r\ncontent-length: 0\r\n\r\n";
    assert_eq!(raw_status(&server.peer, bare).await, 401);
    let call = captured_call().await;
    assert_eq!(raw_status(&server.peer, &call).await, 200);
    assert_eq!(raw_status(&server.peer, &call).await, 401, "a replay");

    let mut altered = captured_call().await;
    *altered.last_mut().unwrap() ^= 1;
    assert_eq!(raw_status(&server.peer, &altered).await, 401, "another body");
    for target in ["/scm/v1", "/om/v1?other"] {
        let call = captured_call().await;
        let moved = [b"POST ", target.as_bytes(), &call["POST /om/v1".len()..]].concat();
        assert_eq!(raw_status(&server.peer, &moved).await, 401, "{target}");
    }
    server.stop().await;
}

#[tokio::test]
async fn oversized_messages_are_refused_on_both_sides() {
    let server = Server::start(Arc::default()).await;
    let om = server.om();
    let huge = signing_key_request(&"x".repeat(RPC_BYTES_MAX));
    let Err(CallError::Failed(refused)) = call_om(&om, huge).await else { panic!("refused") };
    assert_eq!(refused.status, Status::Invalid);
    let fits = signing_key_request(&"x".repeat(RPC_BYTES_MAX - 100));
    assert_eq!(call_om(&om, fits).await, Err(Failure::new(Status::DiskFull, "full").into()));

    // A body that is announced as too long is refused before it is read, even from a caller with
    // the key.
    let call = String::from_utf8_lossy(&captured_call().await).to_lowercase();
    let head = call.split("\r\n\r\n").next().unwrap();
    let lines = head.lines().filter(|line| !line.starts_with("content-length"));
    let lines = lines.map(|line| match line.strip_prefix("post /om/v1 ") {
        Some(_) => "POST /om/v1 HTTP/1.1".to_owned(),
        None => line.to_owned(),
    });
    let mut request = lines.collect::<Vec<_>>().join("\r\n");
    request.push_str(&format!("\r\ncontent-length: {}\r\n\r\n", RPC_BYTES_MAX + 1));
    assert_eq!(raw_status(&server.peer, request.as_bytes()).await, 413);
    server.stop().await;
}

#[tokio::test]
async fn absent_peer_is_worth_a_retry() {
    let om = OmStub::new(Transport::new(key(1)), absent_peer());
    let Err(CallError::Failed(failure)) =
        call_om(&om, OpenSession { nonce: [0; 16], gateway: None }).await
    else {
        panic!("no peer")
    };
    assert_eq!(failure.status, Status::Retry);
}

#[tokio::test]
async fn connections_are_used_again() {
    let server = Server::start(Arc::default()).await;
    let om = server.om();
    for _ in 0..50 {
        call_om(&om, OpenSession { nonce: [0; 16], gateway: None }).await.unwrap();
    }
    let calls = (0..100).map(|_| call_om(&om, OpenSession { nonce: [0; 16], gateway: None }));
    let responses = futures_util::future::join_all(calls).await;
    assert!(responses.iter().all(Result::is_ok));
    server.stop().await;
}

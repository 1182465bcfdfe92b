//! An in-memory cluster for tests of writers and readers. Its datanodes can hang, refuse, die and
//! answer late. Its OM lends blocks by SCM's rules. With tokio's
//! paused clock it takes no real time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::key_reader::KeyReader;
use client::key_writer::{Block, BodyTarget, KeySink, KeyWriter, WriterConfig, WrittenBlocks};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use rpc::http::{DatanodeStub, Transport, Verifier, datanode_router, serve};
use rpc::service::{CallError, ChunkStream, DatanodeService, Datanodes, OmService};
use rpc::session::Session;
use tokio::time::{Instant, sleep};
use wire::cluster_key::ClusterKey;
use wire::host::HostPort;
use wire::ids::*;
use wire::limits::CHUNK_BYTES;
use wire::om::{BucketRef, LayoutPage, Loan, OmReply, OmRequest, TakeLoan};
use wire::status::{Failure, Status};
use wire::storage::block::*;
use wire::storage::chunk::{BlockDigest, ChunkRun};
use wire::storage::datanode::{BlockReceipt, ReadBlock, WriteBlock};
use wire::storage::erasure::{ErasureCode, WriteCoding};
use wire::storage::health::{DiskFigures, ProbedDisks};

/// Maximum size of a block in bytes.
pub(crate) const BLOCK_MAX: u64 = 3 << 20;
/// Size of the blocks into which a gateway cuts a body, in bytes.
pub(crate) const BLOCK_BYTES: usize = 4 << 20;
/// Number of ids in a loan.
pub(crate) const LOAN_IDS: u16 = 64;

/// How a datanode behaves.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Mode {
    Healthy,
    /// Accepts connections but does nothing, like a process after SIGSTOP.
    Hangs,
    /// Takes this many runs, then hangs.
    HangsAfter(usize),
    /// Cannot be reached.
    Dead,
    /// Takes this many runs, then breaks off.
    DiesAfter(usize),
    /// Acknowledges a block this long after its last byte.
    AcksAfter(Duration),
    /// Takes this long for each run.
    Slow(Duration),
    /// Each write and read waits this long behind others. Its disk works at full speed meanwhile.
    Busy(Duration),
    /// Like `Busy`, but its disk is twenty times slower than it was.
    Sick(Duration),
    /// Refuses every write at once with this status.
    Refuses(Status),
    /// Acknowledges with a wrong digest.
    WrongDigest,
    /// Fails each read of a chunk whose number leaves this remainder when divided by 3.
    HasDamagedChunks(usize),
    /// Fails each read of a chunk unless its number leaves this remainder when divided by 3.
    HasIntactChunks(usize),
}

/// A datanode.
pub(crate) struct MemoryDatanode {
    pub id: DatanodeId,
    pub mode: Mutex<Mode>,
    pub blocks: Mutex<BTreeMap<BlockId, (Vec<u8>, BlockDigest)>>,
    /// Containers in which it refuses new blocks.
    pub closed: Mutex<BTreeSet<ContainerId>>,
    /// Number of reads it was asked for.
    pub reads: Mutex<u32>,
    /// The lengths of the ranges that reads have announced beyond their own bytes.
    pub sweeps: Mutex<Vec<u64>>,
    /// When its disk last began a pause, in which it completes nothing.
    paused_at: Arc<Mutex<Instant>>,
}

impl MemoryDatanode {
    fn mode(&self) -> Mode {
        *self.mode.lock()
    }

    fn pause(&self) -> impl Fn(Duration) -> tokio::time::Sleep + use<> {
        let paused_at = self.paused_at.clone();
        move |pause| {
            *paused_at.lock() = Instant::now();
            sleep(pause)
        }
    }

    async fn wait_in_queue(&self) {
        if let Mode::Busy(wait) | Mode::Sick(wait) = self.mode() {
            sleep(wait).await;
        }
    }

    pub(crate) fn set(&self, mode: Mode) {
        *self.mode.lock() = mode;
    }

    pub(crate) fn has(&self, entry: &BlockEntry) -> bool {
        self.blocks.lock().get(&entry.block).is_some_and(|(data, digest)| {
            *digest == entry.digest && data.len() as u64 == entry.block_length
        })
    }
}

fn dead() -> Failure {
    Failure::new(Status::Retry, "connection refused")
}

impl DatanodeService for MemoryDatanode {
    fn write_block(
        &self,
        request: WriteBlock,
        mut body: ChunkStream,
    ) -> BoxFuture<'_, Result<BlockReceipt, Failure>> {
        Box::pin(async move {
            match self.mode() {
                Mode::Dead => return Err(dead()),
                Mode::Hangs => std::future::pending().await,
                Mode::Refuses(status) => return Err(Failure::new(status, "not this one")),
                _ => {}
            }
            if self.closed.lock().contains(&request.block.container) {
                return Err(Failure::new(Status::Refused, "it is closing"));
            }

            self.wait_in_queue().await;
            let (mut data, mut crcs, mut runs) = (Vec::new(), Vec::new(), 0);
            loop {
                match self.mode() {
                    Mode::Dead => return Err(dead()),
                    Mode::Hangs => std::future::pending().await,
                    Mode::HangsAfter(count) if runs >= count => std::future::pending().await,
                    Mode::DiesAfter(count) if runs >= count => {
                        return Err(Failure::new(Status::Unknown, "the connection broke"));
                    }
                    Mode::Slow(pause) => self.pause()(pause).await,
                    _ => {}
                }

                let Some(run) = body.next().await else { break };

                let run = run?;
                assert!(run.is_intact());
                assert!(
                    data.len().is_multiple_of(CHUNK_BYTES),
                    "only the last run may end in a short chunk"
                );
                data.extend_from_slice(&run.data);
                crcs.extend(run.crcs);
                runs += 1;
            }

            let length = data.len() as u64;
            assert_eq!(length, request.length);
            match self.mode() {
                Mode::AcksAfter(pause) => self.pause()(pause).await,
                Mode::Dead => return Err(dead()),
                Mode::Hangs => std::future::pending().await,
                _ => {}
            }

            let digest = BlockDigest::new(request.block, length, &crcs);
            let known = self.blocks.lock().insert(request.block, (data, digest));
            assert!(known.is_none(), "an id is written once");
            match self.mode() {
                Mode::WrongDigest => Ok(BlockReceipt { length, digest: BlockDigest(digest.0 ^ 1) }),
                _ => Ok(BlockReceipt { length, digest }),
            }
        })
    }

    fn write_small_block(
        &self,
        request: WriteBlock,
        body: ChunkRun,
    ) -> BoxFuture<'_, Result<BlockReceipt, Failure>> {
        Box::pin(async move { self.write_block(request, Box::pin(stream::iter([Ok(body)]))).await })
    }

    fn probe(&self) -> BoxFuture<'_, Result<ProbedDisks, Failure>> {
        Box::pin(async move {
            // A real probe passes through several tasks.
            for _ in 0..10 {
                tokio::task::yield_now().await;
            }

            let idle = DiskFigures { rate: 100 << 20, ..DiskFigures::default() };
            let figures = match self.mode() {
                Mode::Hangs | Mode::HangsAfter(_) => std::future::pending().await,
                Mode::Dead | Mode::DiesAfter(_) => return Err(dead()),
                Mode::AcksAfter(pause) | Mode::Slow(pause) => {
                    let overdue_ms = self.paused_at.lock().elapsed().as_millis() as u64;
                    DiskFigures {
                        overdue_ms: overdue_ms * u64::from(overdue_ms < pause.as_millis() as u64),
                        ..idle
                    }
                }
                Mode::Sick(_) => DiskFigures { rate: 5 << 20, has_slowed: true, ..idle },
                _ => idle,
            };
            Ok(vec![(self.id, figures)])
        })
    }

    fn read_block(&self, request: ReadBlock) -> BoxFuture<'_, Result<ChunkStream, Failure>> {
        Box::pin(async move {
            *self.reads.lock() += 1;
            if request.ahead_bytes > 0 {
                self.sweeps.lock().push(request.length + request.ahead_bytes);
            }
            match self.mode() {
                Mode::Dead => return Err(dead()),
                Mode::Hangs => std::future::pending().await,
                Mode::Refuses(status) => return Err(Failure::new(status, "not this one")),
                _ if request.token.claim.expires_ms <= wire::clock::now_ms() => {
                    return Err(Failure::new(Status::Denied, "the token has expired"));
                }
                _ => {}
            }

            self.wait_in_queue().await;
            let data = self.blocks.lock().get(&request.block).map(|(data, _)| data.clone());
            let data = data.ok_or_else(|| Failure::new(Status::NotFound, "no such container"))?;
            let from = request.offset as usize / CHUNK_BYTES * CHUNK_BYTES;
            let to = ((request.offset + request.length) as usize)
                .next_multiple_of(CHUNK_BYTES)
                .min(data.len());
            let is_damaged = |number: usize| match self.mode() {
                Mode::HasDamagedChunks(remainder) => number % 3 == remainder,
                Mode::HasIntactChunks(remainder) => number % 3 != remainder,
                _ => false,
            };
            if (from / CHUNK_BYTES..to.div_ceil(CHUNK_BYTES)).any(is_damaged) {
                return Err(Failure::new(Status::Corrupt, "a chunk fails its check"));
            }
            let runs: Vec<_> = data[from..to]
                .chunks(2 * CHUNK_BYTES)
                .map(|run| Ok(ChunkRun::new(Bytes::copy_from_slice(run))))
                .collect();
            let runs = stream::iter(runs);

            Ok(match self.mode() {
                Mode::DiesAfter(count) => {
                    let error = stream::iter([Err(Failure::new(Status::Corrupt, "damaged"))]);
                    runs.take(count).chain(error).boxed()
                }
                Mode::HangsAfter(count) => runs.take(count).chain(stream::pending()).boxed(),
                Mode::Slow(pause) => {
                    let sleep = self.pause();
                    runs.then(move |run| futures_util::FutureExt::map(sleep(pause), |()| run))
                        .boxed()
                }
                _ => runs.boxed(),
            })
        })
    }
}

/// A container as SCM sees it.
#[derive(Debug, Clone)]
pub(crate) struct Container {
    pub replication: Replication,
    pub members: Vec<DatanodeId>,
    pub is_open: bool,
    used: u64,
}

#[derive(Default)]
pub(crate) struct FakeOmState {
    pub containers: BTreeMap<ContainerId, Container>,
    pub loans: u64,
    pub released: BTreeSet<BlockId>,
    /// The blocks that are staged for each write.
    pub staged: BTreeMap<WriteId, Vec<BlockEntry>>,
    pub code: Option<ErasureCode>,
    /// Nodes on which SCM opens no container, because they are dead.
    pub out: BTreeSet<DatanodeId>,
    pub refreshes: u32,
    /// How many tokens each renewal call asked for. The calls are refused if `is_deleted`.
    pub renewals: Vec<usize>,
    pub is_deleted: bool,
    /// Containers that gateways asked to avoid.
    pub avoided: BTreeSet<ContainerId>,
    pub located: BTreeMap<ContainerId, Vec<DatanodeId>>,
}

/// OM and SCM in one service.
pub(crate) struct FakeOm {
    pub nodes: Vec<DatanodeId>,
    /// The addresses of the datanodes. Empty if they run in the gateway's process.
    pub addresses: BTreeMap<DatanodeId, HostPort>,
    pub state: Mutex<FakeOmState>,
}

impl FakeOm {
    fn choose(&self, request: &TakeLoan, without: &[DatanodeId]) -> Option<ContainerId> {
        let TakeLoan { replication, ref avoid, .. } = *request;
        let keeps_width = request.keeps_width || !request.full_datanodes.is_empty();
        let mut state = self.state.lock();
        let found = state.containers.iter().find(|(id, container)| {
            container.is_open
                && container.replication == replication
                && (container.members.len() == replication.width() || !keeps_width)
                && !avoid.contains(id)
                && !container.members.iter().any(|member| without.contains(member))
        });
        if let Some((id, _)) = found {
            return Some(*id);
        }

        let live: Vec<DatanodeId> = self
            .nodes
            .iter()
            .copied()
            .filter(|node| !state.out.contains(node) && !without.contains(node))
            .collect();
        let (wanted, least) = match replication {
            Replication::One | Replication::PinnedOne => (1, 1),
            Replication::Coded(code) => (code.shards().into(), code.shards().into()),
            Replication::Three => (3, if keeps_width { 3 } else { 2 }),
        };
        if live.len() < least.max(1) {
            return None;
        }

        let id = ContainerId(state.containers.len() as u64 + 1);
        let first = id.0 as usize % live.len();
        let mut members: Vec<DatanodeId> =
            live.iter().cycle().skip(first).take(wanted.min(live.len())).copied().collect();
        members.sort();
        state.containers.insert(id, Container { replication, members, is_open: true, used: 0 });
        Some(id)
    }

    /// Returns a container on other datanodes than those that the gateway writes to.
    fn choose_extra(&self, request: &TakeLoan) -> Result<ContainerId, Failure> {
        let mut without = request.avoid_datanodes.clone();
        for id in &request.held {
            without.extend(&self.state.lock().containers[id].members);
        }
        let idle = self.nodes.iter().filter(|node| !without.contains(node)).count();
        let chosen = (idle >= 3).then(|| self.choose(request, &without));
        chosen.flatten().ok_or_else(|| Failure::new(Status::Refused, "all disks are in use"))
    }
}

impl OmService for FakeOm {
    fn handle(&self, request: OmRequest) -> BoxFuture<'_, Result<OmReply, CallError>> {
        Box::pin(async move {
            match request {
                OmRequest::OpenSession(_) => Ok(OmReply::OpenSession(SessionId(1))),
                OmRequest::RenewSession(_) => Ok(OmReply::RenewSession(())),
                OmRequest::TakeLoan(request) => {
                    sleep(Duration::from_millis(1)).await;
                    self.state.lock().avoided.extend(&request.avoid);
                    let id = match request.held.is_empty() {
                        true => self.choose(&request, &request.avoid_datanodes),
                        false => Some(self.choose_extra(&request)?),
                    };
                    let status = if request.full_datanodes.is_empty() {
                        Status::Refused
                    } else {
                        Status::DiskFull
                    };
                    let id = id.ok_or_else(|| Failure::new(status, "no lease fits"))?;

                    let mut state = self.state.lock();
                    state.loans += 1;
                    let number = state.loans;
                    let container = state.containers.get_mut(&id).expect("just chosen");
                    let first = LocalId(container.used);
                    container.used += u64::from(LOAN_IDS);
                    let claim = BlockClaim {
                        operation: BlockOperation::Write,
                        container: id,
                        generation: Generation(1),
                        replication: request.replication,
                        first,
                        count: u64::from(LOAN_IDS),
                        session: SessionId(1),
                        length_max: BLOCK_MAX,
                        expires_ms: u64::MAX,
                    };

                    let address = |id: &DatanodeId| self.addresses.get(id).cloned();
                    let members = container
                        .members
                        .iter()
                        .map(|id| DatanodeAddress { id: *id, address: address(id) })
                        .collect();
                    let pipeline = Pipeline {
                        id: PipelineId(id.0),
                        replication: request.replication,
                        members,
                    };
                    Ok(OmReply::TakeLoan(Loan {
                        id: LoanId(number),
                        container: id,
                        generation: Generation(1),
                        first,
                        count: LOAN_IDS,
                        pipeline,
                        token: token_of(claim),
                    }))
                }
                OmRequest::ReleaseBlocks(request) => {
                    let mut state = self.state.lock();
                    let staged = request.staged.and_then(|write_id| state.staged.remove(&write_id));
                    state.released.extend(staged.iter().flatten().map(|entry| entry.block));
                    state.released.extend(request.blocks);
                    Ok(OmReply::ReleaseBlocks(()))
                }
                OmRequest::StageBlocks(request) => {
                    let write_id = request.staged.unwrap_or(request.context.write_id());
                    self.state.lock().staged.entry(write_id).or_default().extend(request.blocks);
                    Ok(OmReply::StageBlocks(()))
                }
                OmRequest::GetWriteCoding(_) => {
                    let coding = |code| WriteCoding { code, is_freeing_space: false };
                    Ok(OmReply::GetWriteCoding(self.state.lock().code.map(coding)))
                }
                OmRequest::RefreshLocations(request) => {
                    let mut state = self.state.lock();
                    state.refreshes += 1;
                    let found = request
                        .containers
                        .iter()
                        .filter_map(|id| Some(location_of(*id, state.located.get(id).cloned()?)));
                    Ok(OmReply::RefreshLocations(found.collect()))
                }
                OmRequest::RenewTokens(request) => {
                    let mut state = self.state.lock();
                    state.renewals.push(request.blocks.len());
                    if state.is_deleted {
                        return Err(
                            Failure::new(Status::NotFound, "the block lives no more").into()
                        );
                    }
                    let tokens = request
                        .blocks
                        .into_iter()
                        .map(|(block, length)| read_token(block, length, u64::MAX));
                    Ok(OmReply::RenewTokens(tokens.collect()))
                }
                other => panic!("unexpected {}", other.name()),
            }
        })
    }
}

pub(crate) fn token_of(claim: BlockClaim) -> BlockToken {
    BlockToken::sign(claim, &TokenKey { id: 1, secret: [1; 32], expires_ms: u64::MAX })
}

/// Returns a token to read a block until `expires_ms`.
pub(crate) fn read_token(block: BlockId, length: u64, expires_ms: u64) -> BlockToken {
    token_of(BlockClaim {
        operation: BlockOperation::Read,
        container: block.container,
        generation: Generation(1),
        replication: Replication::Three,
        first: block.local,
        count: 1,
        session: SessionId(1),
        length_max: length,
        expires_ms,
    })
}

/// Returns OM's page for a key with these blocks, all of them on the datanodes in `known`.
pub(crate) fn page_of(entries: &[BlockEntry], known: &[DatanodeId], expires_ms: u64) -> LayoutPage {
    let token = |entry: &BlockEntry| read_token(entry.block, entry.block_length, expires_ms);
    let location = |entry: &BlockEntry| location_of(entry.block.container, known.to_vec());
    LayoutPage {
        start: 0,
        entries: entries.to_vec(),
        tokens: entries.iter().map(token).collect(),
        locations: entries.iter().map(location).collect(),
    }
}

/// The bucket of all keys.
pub(crate) fn bucket() -> BucketRef {
    BucketRef {
        name: wire::names::BucketName::new("bucket").expect("a legal name"),
        id: BucketId(1),
        config_version: 1,
        access_version: 0,
        access_key: Default::default(),
        changed_by: None,
        snapshot: None,
    }
}

pub(crate) fn location_of(container: ContainerId, datanodes: Vec<DatanodeId>) -> ContainerLocation {
    let replicas = datanodes
        .into_iter()
        .map(|id| ReplicaLocation {
            datanode: DatanodeAddress { id, address: None },
            generation: Generation(1),
            index: 0,
        })
        .collect();
    ContainerLocation { container, replicas, coded: None, is_settled: false }
}

/// What a gateway needs to use the cluster.
pub(crate) struct Cluster {
    pub om: Arc<FakeOm>,
    pub nodes: Vec<Arc<MemoryDatanode>>,
    pub datanodes: Arc<Datanodes>,
    pub session: Arc<Session>,
    pub writer: Arc<KeyWriter>,
}

impl Cluster {
    /// Starts `count` datanodes in the gateway's process.
    pub(crate) async fn of(count: usize) -> Self {
        let nodes = nodes(count);
        let datanodes = Datanodes::local_only();
        for node in &nodes {
            datanodes.insert(node.id, node.clone());
        }
        Self::with(nodes, datanodes, BTreeMap::new()).await
    }

    /// Like `of`, but the gateway has no way to one datanode, as to a disk that was missing at the
    /// start.
    pub(crate) async fn without(count: usize, missing: usize) -> Self {
        let nodes = nodes(count);
        let datanodes = Datanodes::local_only();
        for node in nodes.iter().filter(|node| node.id != nodes[missing].id) {
            datanodes.insert(node.id, node.clone());
        }
        Self::with(nodes, datanodes, BTreeMap::new()).await
    }

    /// Like `of`, but only the datanodes numbered in `local` count as part of the gateway's process.
    pub(crate) async fn partly_local(count: usize, local: &[usize]) -> Self {
        let nodes = nodes(count);
        let remote = nodes.clone();
        let datanodes = Datanodes::new(Box::new(move |address| {
            let node = remote.iter().find(|node| node.id == address.id).ok_or_else(dead)?;
            Ok(node.clone())
        }));
        for number in local {
            datanodes.insert(nodes[*number].id, nodes[*number].clone());
        }
        Self::with(nodes, datanodes, BTreeMap::new()).await
    }

    /// Starts `count` datanodes that listen on loopback. Needs the real clock.
    pub(crate) async fn over_http(count: usize) -> Self {
        let key = ClusterKey::new(ClusterId::default(), [1; 32]);
        let nodes = nodes(count);
        let mut addresses = BTreeMap::new();

        for node in &nodes {
            let listener =
                tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("loopback has a port");
            addresses.insert(node.id, listener.local_addr().expect("it is bound").into());
            let router = datanode_router(node.clone(), Verifier::new(key.clone()));
            tokio::spawn(serve(listener, None, router, std::future::pending()));
        }

        let transport = Transport::new(key);
        let datanodes = Datanodes::new(Box::new(move |datanode| {
            Ok(Arc::new(DatanodeStub::connect(transport.clone(), datanode)?))
        }));
        Self::with(nodes, datanodes, addresses).await
    }

    async fn with(
        nodes: Vec<Arc<MemoryDatanode>>,
        datanodes: Datanodes,
        addresses: BTreeMap<DatanodeId, HostPort>,
    ) -> Self {
        let datanodes = Arc::new(datanodes);
        let om = Arc::new(FakeOm {
            nodes: nodes.iter().map(|node| node.id).collect(),
            addresses,
            state: Mutex::default(),
        });

        let session = Session::open(om.clone()).await.expect("the fake OM opens sessions");
        let config = WriterConfig { coded_bytes_min: 1 << 20, commit_blocks_max: 4 };
        let writer = KeyWriter::new(config, session.clone(), datanodes.clone());
        Self { om, nodes, datanodes, session, writer }
    }

    /// Writes and commits a body as a gateway does. Also returns how long that took.
    pub(crate) async fn put(
        &self,
        replication: Replication,
        data: &Bytes,
    ) -> (Result<Vec<BlockEntry>, Failure>, Duration) {
        let started = Instant::now();
        let written = match data.len() <= CHUNK_BYTES {
            true => {
                self.writer.write_small(BucketId(1), replication, ChunkRun::new(data.clone())).await
            }
            false => async { self.begin(replication, data).await?.finish().await }.await,
        };
        (written.map(|written| self.commit(written)), started.elapsed())
    }

    /// Begins a body with these bytes.
    pub(crate) async fn begin(
        &self,
        replication: Replication,
        data: &Bytes,
    ) -> Result<KeySink, Failure> {
        let key = wire::names::KeyName::new("key").expect("a legal name");
        let mut sink =
            self.writer.begin(replication, BodyTarget { bucket: BucketId(1), key, upload: None });
        for block in data.chunks(BLOCK_BYTES) {
            let runs = block.chunks(4 * CHUNK_BYTES).map(|run| ChunkRun::new(data.slice_ref(run)));
            let code = self.writer.code_for(replication, block.len() as u64).await;
            sink.ready().await?;
            sink.push(Block { runs: runs.collect(), code }, ());
        }
        Ok(sink)
    }

    /// Returns all blocks of a body, after it has checked that every member has each.
    fn commit(&self, written: WrittenBlocks) -> Vec<BlockEntry> {
        let mut state = self.om.state.lock();
        let staged = written.staged().map(|write_id| state.staged.remove(&write_id).unwrap());
        let entries = [staged.unwrap_or_default(), written.entries().to_vec()].concat();
        written.committed();

        for entry in &entries {
            let container = &state.containers[&entry.block.container];
            for node in self.nodes.iter().filter(|node| container.members.contains(&node.id)) {
                let has_piece = node.blocks.lock().contains_key(&entry.block);
                let is_coded = container.replication.code().is_some();
                assert!(node.has(entry) || (is_coded && has_piece), "{} lacks {entry:?}", node.id);
            }
        }
        entries
    }

    /// Reads a range of the key that a page describes.
    pub(crate) async fn read(
        &self,
        reader: &Arc<KeyReader>,
        page: LayoutPage,
        range: std::ops::Range<usize>,
    ) -> Result<Vec<u8>, Failure> {
        let range = range.start as u64..range.end as u64;
        let mut body = reader.read(bucket(), WriteId::default(), page, range);
        let mut data = Vec::new();
        while let Some(bytes) = body.next().await {
            data.extend_from_slice(&bytes?);
        }
        Ok(data)
    }

    /// The ids of all datanodes.
    pub(crate) fn ids(&self) -> Vec<DatanodeId> {
        self.nodes.iter().map(|node| node.id).collect()
    }
}

fn nodes(count: usize) -> Vec<Arc<MemoryDatanode>> {
    let node = |number| MemoryDatanode {
        id: DatanodeId(uuid::Uuid::from_u128(number as u128 + 1)),
        mode: Mutex::new(Mode::Healthy),
        blocks: Mutex::default(),
        closed: Mutex::default(),
        reads: Mutex::default(),
        sweeps: Mutex::default(),
        paused_at: Arc::new(Mutex::new(Instant::now())),
    };
    (0..count).map(|number| Arc::new(node(number))).collect()
}

pub(crate) fn pattern(length: usize) -> Bytes {
    const PERIOD: usize = 251;
    let period: Vec<u8> = (0..PERIOD).map(|i| (i * 31 % PERIOD) as u8).collect();
    Bytes::from(period.repeat(length.div_ceil(PERIOD))).slice(..length)
}

/// Runs `work` with a clock that jumps to the next timer.
pub(crate) fn on_paused_clock(work: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime without input and output needs nothing of the machine");
    runtime.block_on(work);
}

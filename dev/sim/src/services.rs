//! The services of simulated nodes, called through the simulated network.
//!
//! Each stub here takes the place of an HTTP stub in production. It has one peer, and callers see
//! no difference.
//!
//! Not here: which peer leads (`client::failover` finds out), delays and losses (`network`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use client::failover::Routing;
use client::relay::Relay;
use client::service::{
    CallError, ChunkStream, DatanodeService, OmService, ReplicaStream, ScmService,
};
use consensus::{PeerEndpoint, PeerTransport, SnapshotStream};
use datanode::Datanode;
use futures_util::{Stream, StreamExt, stream};
use parking_lot::Mutex;
use platform::node::{self, NodeIndex};
use platform::task;
use tokio::sync::mpsc;
use wire::chunk::ChunkRun;
use wire::datanode::{
    BlockReceipt, FetchReplica, FetchScope, Ping, PingReply, ReadBlock, ReplicaPiece, WriteBlock,
};
use wire::group::Member;
use wire::host::HostPort;
use wire::ids::{BlockId, ContainerId, DatanodeId};
use wire::om::{OmReply, OmRequest};
use wire::scm::{DatanodeCommand, ReplicaReport, ScmReply, ScmRequest};
use wire::status::{Failure, Status};

use crate::coding_log::CodingLog;
use crate::network::{Network, index_of};
use crate::stale_commands::StaleCommands;

/// A connection breaks if nothing is acknowledged for this long, as with TCP's user timeout.
const UNACKNOWLEDGED_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of pieces of a stream that are under way.
const PIECES_MAX: usize = 4;

/// The receiver gives a stream up if nothing arrives for this long, as over HTTP.
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// How often a call that waits for a hanging disk checks whether it goes on.
const HANG_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The services of all nodes that are up, and what is known of the datanodes.
#[derive(Clone, Default)]
pub(crate) struct ServiceRegistry {
    services: Arc<Mutex<BTreeMap<NodeIndex, NodeServices>>>,
    /// The node of each datanode that has run, up or not.
    homes: Arc<Mutex<BTreeMap<DatanodeId, NodeIndex>>>,
    /// The datanodes whose disk hangs.
    hanging: Arc<Mutex<BTreeSet<NodeIndex>>>,
    /// The nodes from which the writer of each block has got a receipt.
    receipts: Arc<Mutex<BTreeMap<BlockId, BTreeSet<NodeIndex>>>>,
    /// What messages have shown of erasure coding.
    pub(crate) coding: Arc<CodingLog>,
}

/// The services of a node, from its start to its end.
#[derive(Clone, Default)]
pub(crate) struct NodeServices {
    pub(crate) om: Option<Arc<dyn OmService>>,
    pub(crate) scm: Option<Arc<dyn ScmService>>,
    pub(crate) datanode: Option<Arc<Datanode>>,
    pub(crate) peers: Vec<Arc<dyn PeerEndpoint>>,
}

impl ServiceRegistry {
    pub(crate) fn set(&self, node: NodeIndex, services: NodeServices) {
        self.homes.lock().extend(services.datanode.iter().map(|datanode| (datanode.id(), node)));
        self.services.lock().insert(node, services);
    }

    /// Returns the node of a datanode. None if its disk was replaced.
    pub(crate) fn home_of(&self, datanode: DatanodeId) -> Option<NodeIndex> {
        self.homes.lock().get(&datanode).copied()
    }

    /// Forgets the datanode of a node, and returns its id.
    pub(crate) fn remove_home(&self, node: NodeIndex) -> Option<DatanodeId> {
        let mut homes = self.homes.lock();
        let datanode = *homes.iter().find(|(_, home)| **home == node)?.0;
        homes.remove(&datanode);
        Some(datanode)
    }

    /// Sets whether calls that need a datanode's disk wait.
    pub(crate) fn set_hanging(&self, node: NodeIndex, is_hanging: bool) {
        let mut hanging = self.hanging.lock();
        if is_hanging {
            hanging.insert(node);
        } else {
            hanging.remove(&node);
        }
    }

    /// Returns the nodes that have told the writer of a block that it is durable.
    pub(crate) fn receipts(&self, block: BlockId) -> BTreeSet<NodeIndex> {
        self.receipts.lock().get(&block).cloned().unwrap_or_default()
    }

    /// Returns the containers to which a block was written.
    pub(crate) fn written_containers(&self) -> BTreeSet<ContainerId> {
        self.receipts.lock().keys().map(|block| block.container).collect()
    }

    pub(crate) fn remove(&self, node: NodeIndex) -> Option<NodeServices> {
        self.services.lock().remove(&node)
    }

    /// Returns the services of a node, if it is up.
    pub(crate) fn of(&self, node: NodeIndex) -> Option<NodeServices> {
        self.services.lock().get(&node).cloned()
    }

    fn get<T>(
        &self,
        node: NodeIndex,
        pick: impl Fn(&NodeServices) -> Option<T>,
    ) -> Result<T, Failure> {
        let found = self.services.lock().get(&node).and_then(pick);
        found.ok_or_else(|| Failure::new(Status::Retry, "the service is starting"))
    }
}

/// A connection from one node to another.
#[derive(Clone)]
pub(crate) struct Link {
    pub(crate) network: Network,
    pub(crate) registry: ServiceRegistry,
    pub(crate) stale_commands: Arc<StaleCommands>,
    pub(crate) from: NodeIndex,
    pub(crate) to: NodeIndex,
    /// Whether OM and SCM there pass a call on to the leader.
    pub(crate) routing: Routing,
    /// The datanode that is meant, if the link leads to one.
    pub(crate) datanode: Option<DatanodeId>,
}

#[async_trait]
impl OmService for Link {
    async fn handle(&self, request: OmRequest) -> Result<OmReply, CallError> {
        let link = self.clone();
        let blocks = match &request {
            OmRequest::CommitKey(commit) => commit.blocks.clone(),
            OmRequest::CommitPart(commit) => commit.blocks.clone(),
            _ => Vec::new(),
        };

        let serve = move || {
            let (link, request) = (link.clone(), request.clone());
            async move {
                let om = link.registry.get(link.to, |services| services.om.clone())?;
                Ok(match link.routing {
                    Routing::Direct => om.handle(request).await,
                    Routing::Through => {
                        let connect = move |leader: &HostPort, routing| {
                            link.onward(leader, routing) as Arc<dyn OmService>
                        };
                        Relay::new(om, Box::new(connect)).handle(request).await
                    }
                })
            }
        };

        match self.network.call(self.from, self.to, serve).await {
            Ok(outcome) => match self.network.loses_response() {
                None => outcome.inspect(|_| self.registry.coding.note_commit(&blocks)),
                Some(after) => {
                    tokio::time::sleep(after).await;
                    Err(Failure::new(Status::Unknown, "the connection broke under the answer")
                        .into())
                }
            },
            Err(failure) => Err(failure.into()),
        }
    }
}

#[async_trait]
impl ScmService for Link {
    async fn handle(&self, request: ScmRequest) -> Result<ScmReply, Failure> {
        let link = self.clone();
        let reports = reports_of(&request).to_vec();
        if let ScmRequest::BlocksReadBack(response) = &request {
            self.stale_commands.note_read_back(self.from, response);
        }

        let serve = move || {
            let (link, request) = (link.clone(), request.clone());
            async move {
                let scm = link.registry.get(link.to, |services| services.scm.clone())?;
                match link.routing {
                    Routing::Direct => scm.handle(request).await,
                    Routing::Through => {
                        let connect = move |leader: &HostPort, routing| {
                            link.onward(leader, routing) as Arc<dyn ScmService>
                        };
                        Relay::new(scm, Box::new(connect)).handle(request).await
                    }
                }
            }
        };

        let mut reply = self.network.call(self.from, self.to, serve).await?;
        if self.registry.of(self.from).is_some_and(|services| services.datanode.is_some()) {
            self.registry.coding.note_heartbeat(self.from, &reports, commands_of(&reply));
        }
        self.stale_commands.pass(self.from, &reports, &mut reply);
        Ok(reply)
    }
}

fn commands_of(reply: &ScmReply) -> &[DatanodeCommand] {
    match reply {
        ScmReply::Heartbeat(heartbeat) => &heartbeat.commands,
        ScmReply::RegisterDatanode(registered) => &registered.commands,
        _ => &[],
    }
}

fn reports_of(request: &ScmRequest) -> &[ReplicaReport] {
    match request {
        ScmRequest::Heartbeat(heartbeat) => &heartbeat.replicas,
        ScmRequest::RegisterDatanode(register) => &register.replicas,
        _ => &[],
    }
}

#[async_trait]
impl DatanodeService for Link {
    async fn write_block(
        &self,
        request: WriteBlock,
        body: ChunkStream,
    ) -> Result<BlockReceipt, Failure> {
        // The first delivery takes the body. A repeated request finds none, like a replayed one
        // over HTTP.
        let body = Arc::new(Mutex::new(Some(self.pump(self.from, self.to, body))));
        let (link, block, shard) = (self.clone(), request.block, request.shard);
        let note_piece = |is_acknowledged| {
            if let Some(shard) = shard {
                self.registry.coding.note_piece(block, shard, is_acknowledged);
            }
        };
        note_piece(false);

        let serve = move || {
            let (link, request, body) = (link.clone(), request.clone(), body.lock().take());
            async move {
                let broken =
                    || -> ChunkStream { Box::pin(stream::once(async { Err(broke_off()) })) };
                link.disk().await?.write_block(request, body.unwrap_or_else(broken)).await
            }
        };
        let receipt = self.network.call(self.from, self.to, serve).await?;
        self.note_receipt(block);
        note_piece(true);
        Ok(receipt)
    }

    async fn write_small_block(
        &self,
        request: WriteBlock,
        body: ChunkRun,
    ) -> Result<BlockReceipt, Failure> {
        let (link, block) = (self.clone(), request.block);
        let serve = move || {
            let (link, request, body) = (link.clone(), request.clone(), body.clone());
            async move { link.disk().await?.write_small_block(request, body).await }
        };
        self.network.call(self.from, self.to, serve).await.inspect(|_| self.note_receipt(block))
    }

    async fn read_block(&self, request: ReadBlock) -> Result<ChunkStream, Failure> {
        let link = self.clone();
        let serve = move || {
            let (link, request) = (link.clone(), request.clone());
            async move {
                let datanode = link.disk().await?;
                let runs = datanode.read_block(request).await?;
                Ok(link.pump(link.to, link.from, runs))
            }
        };

        let runs = self.network.call(self.from, self.to, serve).await?;
        // Like the HTTP stub, check chunks once more where they arrive.
        let checked = runs.map(|run| match run {
            Ok(run) if !run.is_intact() => {
                Err(Failure::new(Status::Corrupt, "a chunk was damaged on its way"))
            }
            run => run,
        });
        Ok(Box::pin(checked))
    }

    async fn ping(&self, request: Ping) -> Result<PingReply, Failure> {
        let link = self.clone();
        let serve = move || {
            let link = link.clone();
            async move { link.datanode()?.ping(request).await }
        };
        self.network.call(self.from, self.to, serve).await
    }

    async fn fetch_replica(&self, request: FetchReplica) -> Result<ReplicaStream, Failure> {
        let (coding, container) = (&self.registry.coding, request.container);
        let is_build = coding.is_build_token(self.from, &request.token);
        if let FetchScope::Block { local, .. } = request.scope
            && !is_build
        {
            self.stale_commands.note_repair(self.from, container, local);
        }

        let link = self.clone();
        let serve = move || {
            let (link, request) = (link.clone(), request.clone());
            async move {
                let datanode = link.disk().await?;
                let pieces = datanode.fetch_replica(request).await?;
                Ok(link.pump::<ReplicaPiece>(link.to, link.from, pieces))
            }
        };
        let pieces = self.network.call(self.from, self.to, serve).await?;
        if !(is_build && wire::planted::shards_from_om_list()) {
            return Ok(pieces);
        }

        // A datanode cannot ask OM, so this planted bug gives it OM's list here.
        let committed = coding.committed_in(coding.origin_of(container));
        Ok(Box::pin(pieces.map(move |mut piece| {
            if let Ok(ReplicaPiece::SkippedBlocks(ids)) = &mut piece {
                ids.retain(|local| committed.contains(local));
            }
            piece
        })))
    }
}

type Pieces<T> = std::pin::Pin<Box<dyn Stream<Item = Result<T, Failure>> + Send>>;

impl Link {
    /// Returns the datanode that is meant. After a disk was replaced, its node has another one.
    fn datanode(&self) -> Result<Arc<Datanode>, Failure> {
        let datanode = self.registry.get(self.to, |services| services.datanode.clone())?;
        if self.datanode == Some(datanode.id()) {
            Ok(datanode)
        } else {
            Err(Failure::new(Status::Retry, "this node has no such datanode"))
        }
    }

    /// Returns the datanode for a call that needs its disk, once that does not hang.
    async fn disk(&self) -> Result<Arc<Datanode>, Failure> {
        while self.registry.hanging.lock().contains(&self.to) {
            tokio::time::sleep(HANG_POLL_INTERVAL).await;
        }
        self.datanode()
    }

    fn note_receipt(&self, block: BlockId) {
        self.registry.receipts.lock().entry(block).or_default().insert(self.to);
    }

    /// Returns a link from this link's end to another node, for a call that is passed on. It does
    /// not record orders. That happens once, on the way back to the datanode.
    fn onward(&self, to: &HostPort, routing: Routing) -> Arc<Self> {
        Arc::new(Self {
            from: self.to,
            to: index_of(to),
            routing,
            stale_commands: Arc::default(),
            ..self.clone()
        })
    }

    /// Moves a stream from one node to another. If either dies or is cut off, the other sees an
    /// error, never an end.
    fn pump<T: Send + 'static>(
        &self,
        from: NodeIndex,
        to: NodeIndex,
        mut pieces: Pieces<T>,
    ) -> Pieces<T> {
        let (sender, receiver) = mpsc::channel::<Option<Result<T, Failure>>>(PIECES_MAX);
        let network = self.network.clone();
        node::enter(Some(from), || {
            task::spawn(async move {
                loop {
                    let piece = pieces.next().await;
                    let Some(delay) = network.delay(from, to) else {
                        // Nothing more arrives, and the receiver is not told. After a while the
                        // sender's connection breaks, which ends the stream that it was sending.
                        tokio::time::sleep(UNACKNOWLEDGED_TIMEOUT).await;
                        drop(pieces);
                        std::future::pending::<()>().await;
                        return;
                    };
                    tokio::time::sleep(delay).await;
                    let is_last = !matches!(piece, Some(Ok(_)));
                    if sender.send(piece).await.is_err() || is_last {
                        return;
                    }
                }
            })
        });

        Box::pin(stream::unfold(Some(receiver), |receiver| async {
            let mut receiver = receiver?;
            let Ok(received) = tokio::time::timeout(STREAM_IDLE_TIMEOUT, receiver.recv()).await
            else {
                return Some((Err(broke_off()), None));
            };
            match received {
                Some(Some(Ok(piece))) => Some((Ok(piece), Some(receiver))),
                Some(Some(Err(failure))) => Some((Err(failure), None)),
                Some(None) => None,
                None => Some((Err(broke_off()), None)),
            }
        }))
    }
}

fn broke_off() -> Failure {
    Failure::new(Status::Unknown, "the stream broke off")
}

/// Carries Raft messages between meta nodes.
pub(crate) struct SimulatedPeers {
    pub(crate) network: Network,
    pub(crate) registry: ServiceRegistry,
    pub(crate) from: NodeIndex,
    pub(crate) stale_commands: Arc<StaleCommands>,
}

impl SimulatedPeers {
    /// Returns the node of a member, whose address is `node-N:port`.
    fn index_of(member: &Member) -> NodeIndex {
        member
            .address
            .host()
            .strip_prefix("node-")
            .and_then(|number| number.parse().ok())
            .unwrap_or(NodeIndex::MAX)
    }
}

#[async_trait]
impl PeerTransport for SimulatedPeers {
    fn send(&self, group: &str, to: &Member, batch: Bytes) {
        let (registry, to, group) = (self.registry.clone(), Self::index_of(to), group.to_owned());
        self.network.post(self.from, to, move || {
            let (registry, group, batch) = (registry.clone(), group.clone(), batch.clone());
            async move {
                let endpoint = registry.get(to, |services| endpoint(services, &group));
                if let Ok(endpoint) = endpoint {
                    // The sender notices a refusal only because no answer comes.
                    let _ = endpoint.receive(batch).await;
                }
            }
        });
    }

    async fn send_snapshot(
        &self,
        group: &str,
        to: &Member,
        head: Bytes,
        body: SnapshotStream,
    ) -> Result<(), Failure> {
        let to = Self::index_of(to);
        let (network, registry, stale_commands) =
            (self.network.clone(), self.registry.clone(), self.stale_commands.clone());
        let link = Link {
            network,
            registry,
            stale_commands,
            from: self.from,
            to,
            routing: Routing::Direct,
            datanode: None,
        };
        let body = Arc::new(Mutex::new(Some(link.pump(self.from, to, body))));
        let (registry, group) = (self.registry.clone(), group.to_owned());

        let serve = move || {
            let (registry, group) = (registry.clone(), group.clone());
            let (head, body) = (head.clone(), body.lock().take());
            async move {
                let endpoint = registry.get(to, |services| endpoint(services, &group))?;
                let broken =
                    || -> SnapshotStream { Box::pin(stream::once(async { Err(broke_off()) })) };
                endpoint.receive_snapshot(head, body.unwrap_or_else(broken)).await
            }
        };
        self.network.call(self.from, to, serve).await
    }
}

fn endpoint(services: &NodeServices, group: &str) -> Option<Arc<dyn PeerEndpoint>> {
    services.peers.iter().find(|endpoint| endpoint.group() == group).cloned()
}

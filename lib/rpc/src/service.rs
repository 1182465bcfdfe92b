//! The service traits of OM, SCM, datanodes, gateways and nodes.
//!
//! Each service implements its trait directly for calls within the process, and a stub in `http`
//! implements it for remote calls. Callers hold an `Arc<dyn ..>` and cannot tell the difference. So
//! a single server runs the same code as a cluster, but without HTTP between its services.
//!
//! The calls are defined in `wire::om`, `wire::scm`, `wire::storage::datanode`, `wire::gateway`
//! and `wire::cluster::recovery`.

use std::collections::{BTreeMap, HashMap};
use std::pin::Pin;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, Stream};
use parking_lot::RwLock;
use wire::cluster::recovery::{NodeCall, NodeReply, NodeRequest};
use wire::gateway::{GatewayCall, GatewayReply, GatewayRequest};
use wire::host::HostPort;
use wire::ids::DatanodeId;
use wire::om::{OmCall, OmReply, OmRequest, Rejection};
use wire::scm::{ScmCall, ScmReply, ScmRequest};
use wire::status::{Failure, Status};
use wire::storage::block::DatanodeAddress;
use wire::storage::chunk::ChunkRun;
use wire::storage::datanode::{BlockReceipt, FetchReplica, ReadBlock, ReplicaPiece, WriteBlock};
use wire::storage::health::ProbedDisks;

use crate::health::HealthMonitor;
use crate::load::DatanodeLoads;

/// Why a call to OM returned no reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// OM rejected the request, because it is not valid in the current state.
    #[error("{0}")]
    Rejected(Rejection),
    /// The call failed or got no response. The status tells whether it may have taken effect.
    #[error("{0}")]
    Failed(Failure),
}

impl From<Failure> for CallError {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl From<Rejection> for CallError {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}

/// The Ozone Manager.
pub trait OmService: Send + Sync + 'static {
    /// Handles one request. A command that was already proposed still runs if the future is
    /// dropped.
    fn handle(&self, request: OmRequest) -> BoxFuture<'_, Result<OmReply, CallError>>;
}

/// The Storage Container Manager.
pub trait ScmService: Send + Sync + 'static {
    /// Handles one request.
    fn handle(&self, request: ScmRequest) -> BoxFuture<'_, Result<ScmReply, Failure>>;
}

/// A stream of runs (groups of consecutive chunks), which form one sequence of 64 KiB chunks.
pub type ChunkStream = Pin<Box<dyn Stream<Item = Result<ChunkRun, Failure>> + Send>>;

/// The pieces of a replica, in order.
pub type ReplicaStream = Pin<Box<dyn Stream<Item = Result<ReplicaPiece, Failure>> + Send>>;

/// The block service of one data disk.
pub trait DatanodeService: Send + Sync + 'static {
    /// Writes one block and returns once it is durable. If `body` fails, nothing of the block is
    /// kept.
    fn write_block(
        &self,
        request: WriteBlock,
        body: ChunkStream,
    ) -> BoxFuture<'_, Result<BlockReceipt, Failure>>;

    /// Writes one block whose bytes are all in `body`. This path is shorter, for small objects.
    fn write_small_block(
        &self,
        request: WriteBlock,
        body: ChunkRun,
    ) -> BoxFuture<'_, Result<BlockReceipt, Failure>>;

    /// Reads the chunks that hold the requested range. The first run begins at the chunk that holds
    /// `request.offset`, so the caller must cut off the bytes before it. The datanode checks the
    /// chunk list against the digest, and each chunk against the list before sending it. Over HTTP
    /// the stub checks the chunks again.
    fn read_block(&self, request: ReadBlock) -> BoxFuture<'_, Result<ChunkStream, Failure>>;

    /// Returns its disk's health statistics immediately, even if the disk is busy. Over HTTP it
    /// returns those of all datanodes on the node.
    fn probe(&self) -> BoxFuture<'_, Result<ProbedDisks, Failure>> {
        Box::pin(
            async move { Err(Failure::new(Status::Internal, "this datanode cannot be queried")) },
        )
    }

    /// Sends a sealed replica or a part of it to another datanode: a head, blocks, an end. Chunks
    /// are checked before they are sent, and damaged ones are skipped.
    fn fetch_replica(
        &self,
        request: FetchReplica,
    ) -> BoxFuture<'_, Result<ReplicaStream, Failure>> {
        Box::pin(async move {
            let message = format!("container {} cannot be copied from here yet", request.container);
            Err(Failure::new(Status::Internal, message))
        })
    }
}

/// A gateway, as operators call it.
pub trait GatewayService: Send + Sync + 'static {
    /// Handles one request.
    fn handle(&self, request: GatewayRequest) -> BoxFuture<'_, Result<GatewayReply, CallError>>;
}

/// A node with disks, as other nodes and a recovery call it.
pub trait NodeService: Send + Sync + 'static {
    /// Handles one request.
    fn handle(&self, request: NodeRequest) -> BoxFuture<'_, Result<NodeReply, Failure>>;
}

/// Makes a typed call to a node.
pub async fn call_node<C: NodeCall>(
    node: &dyn NodeService,
    request: C,
) -> Result<C::Reply, Failure> {
    let reply = node.handle(request.into()).await?;
    C::unwrap_reply(reply)
        .ok_or_else(|| Failure::new(Status::Internal, "the node sent a response of the wrong type"))
}

/// Makes a typed call to OM. For example, `call_om(om, GetBucket { .. })` returns a `BucketInfo`.
pub fn call_om<C: OmCall>(
    om: &dyn OmService,
    request: C,
) -> impl Future<Output = Result<C::Reply, CallError>> + Send {
    // An `async fn` would keep a copy of the request, which has several hundred bytes.
    om.handle(request.into()).map(|reply| C::unwrap_reply(reply?).ok_or_else(wrong_reply))
}

/// Returns the error for an OM response whose type does not match the request.
pub fn wrong_reply() -> CallError {
    Failure::new(Status::Internal, "om sent a response of the wrong type").into()
}

/// Makes a typed call to SCM.
pub async fn call_scm<C: ScmCall>(scm: &dyn ScmService, request: C) -> Result<C::Reply, Failure> {
    let reply = scm.handle(request.into()).await?;
    C::unwrap_reply(reply)
        .ok_or_else(|| Failure::new(Status::Internal, "scm sent a response of the wrong type"))
}

/// Makes a typed call to a gateway.
pub async fn call_gateway<C: GatewayCall>(
    gateway: &dyn GatewayService,
    request: C,
) -> Result<C::Reply, CallError> {
    let reply = gateway.handle(request.into()).await?;
    let other = || Failure::new(Status::Internal, "the gateway sent a response of the wrong type");
    C::unwrap_reply(reply).ok_or_else(|| other().into())
}

/// Makes a stub for a datanode that runs in another process.
pub type DatanodeConnector =
    dyn Fn(&DatanodeAddress) -> Result<Arc<dyn DatanodeService>, Failure> + Send + Sync;

/// The datanodes that a gateway can reach, in its own process or by their address.
pub struct Datanodes {
    directory: Arc<DatanodeDirectory>,
    health: Arc<HealthMonitor>,
    /// The number of active block readers that prefer each datanode.
    pub read_loads: DatanodeLoads,
}

/// Finds the service of a datanode.
pub(crate) struct DatanodeDirectory {
    /// The datanodes in this process. Their addresses are ignored.
    local: RwLock<BTreeMap<DatanodeId, Arc<dyn DatanodeService>>>,
    /// One stub per datanode, with the address for which it was made. If a datanode moves, its stub
    /// is replaced.
    remote: RwLock<HashMap<DatanodeId, RemoteDatanode>>,
    connect: Box<DatanodeConnector>,
}

struct RemoteDatanode {
    address: Option<HostPort>,
    stub: Arc<dyn DatanodeService>,
}

impl Datanodes {
    /// Creates an empty set. `connect` makes stubs for datanodes in other processes.
    pub fn new(connect: Box<DatanodeConnector>) -> Self {
        let directory = DatanodeDirectory::new(connect);
        let health = HealthMonitor::new(directory.clone());
        Self { directory, health, read_loads: DatanodeLoads::default() }
    }

    /// Returns a set that reaches all datanodes through `connect`, and shares what this one knows
    /// of their health.
    #[must_use]
    pub fn with_connector(&self, connect: Box<DatanodeConnector>) -> Self {
        let (directory, health) = (DatanodeDirectory::new(connect), self.health.clone());
        Self { directory, health, read_loads: DatanodeLoads::default() }
    }

    /// Returns what is known of the health of the datanodes.
    pub fn health(&self) -> &Arc<HealthMonitor> {
        &self.health
    }

    /// Creates a set that can reach only datanodes in this process.
    pub fn local_only() -> Self {
        Self::new(Box::new(|datanode| {
            Err(Failure::new(
                Status::Retry,
                format!("datanode {} cannot be reached from here", datanode.id),
            ))
        }))
    }

    /// Adds a datanode of this process.
    pub fn insert(&self, id: DatanodeId, datanode: Arc<dyn DatanodeService>) {
        self.directory.local.write().insert(id, datanode);
    }

    /// Whether a datanode runs in this process.
    pub fn is_local(&self, id: DatanodeId) -> bool {
        self.directory.is_local(id)
    }

    /// Returns a datanode that runs in this process.
    pub fn local(&self, id: DatanodeId) -> Option<Arc<dyn DatanodeService>> {
        self.directory.local.read().get(&id).cloned()
    }

    /// Returns all datanodes that run in this process, in the order of their ids.
    pub fn all_local(&self) -> Vec<Arc<dyn DatanodeService>> {
        self.directory.local.read().values().cloned().collect()
    }

    /// Returns the datanode at `address`.
    pub fn get(&self, address: &DatanodeAddress) -> Result<Arc<dyn DatanodeService>, Failure> {
        self.directory.get(address)
    }
}

impl DatanodeDirectory {
    fn new(connect: Box<DatanodeConnector>) -> Arc<Self> {
        Arc::new(Self { local: RwLock::default(), remote: RwLock::default(), connect })
    }

    pub(crate) fn is_local(&self, id: DatanodeId) -> bool {
        self.local.read().contains_key(&id)
    }

    pub(crate) fn get(
        &self,
        address: &DatanodeAddress,
    ) -> Result<Arc<dyn DatanodeService>, Failure> {
        if let Some(datanode) = self.local.read().get(&address.id) {
            return Ok(datanode.clone());
        }
        if let Some(remote) = self.remote.read().get(&address.id)
            && remote.address == address.address
        {
            return Ok(remote.stub.clone());
        }

        let stub = (self.connect)(address)?;
        let remote = RemoteDatanode { address: address.address.clone(), stub: stub.clone() };
        // This replaces the stub for a former address, so there is never more than one per
        // datanode.
        self.remote.write().insert(address.id, remote);
        Ok(stub)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct UnreachableDatanode;

    impl DatanodeService for UnreachableDatanode {
        fn write_block(
            &self,
            _: WriteBlock,
            _: ChunkStream,
        ) -> BoxFuture<'_, Result<BlockReceipt, Failure>> {
            Box::pin(async move { Err(Failure::new(Status::Retry, "nobody")) })
        }

        fn write_small_block(
            &self,
            _: WriteBlock,
            _: ChunkRun,
        ) -> BoxFuture<'_, Result<BlockReceipt, Failure>> {
            Box::pin(async move { Err(Failure::new(Status::Retry, "nobody")) })
        }

        fn read_block(&self, _: ReadBlock) -> BoxFuture<'_, Result<ChunkStream, Failure>> {
            Box::pin(async move { Err(Failure::new(Status::Retry, "nobody")) })
        }
    }

    fn at(id: DatanodeId, port: u16) -> DatanodeAddress {
        let address = format!("127.0.0.1:{port}").parse().expect("an address");
        DatanodeAddress { id, address: Some(address) }
    }

    #[test]
    fn a_datanode_that_moves_is_asked_at_its_new_address() {
        let asked = Arc::new(parking_lot::Mutex::new(Vec::new()));
        let seen = asked.clone();
        let datanodes = Datanodes::new(Box::new(move |address: &DatanodeAddress| {
            seen.lock().push(address.clone());
            Ok(Arc::new(UnreachableDatanode) as Arc<dyn DatanodeService>)
        }));

        let id = DatanodeId::random();
        for port in [1, 1, 2, 2] {
            datanodes.get(&at(id, port)).expect("a stub");
        }

        assert_eq!(*asked.lock(), vec![at(id, 1), at(id, 2)]);
        assert_eq!(datanodes.directory.remote.read().len(), 1);
    }

    #[test]
    fn a_datanode_of_this_process_is_never_asked_over_the_network() {
        let datanodes = Datanodes::local_only();
        let id = DatanodeId::random();
        datanodes.insert(id, Arc::new(UnreachableDatanode));
        assert!(datanodes.is_local(id) && datanodes.get(&at(id, 1)).is_ok());
    }
}

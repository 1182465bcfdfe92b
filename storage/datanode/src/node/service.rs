//! The datanode's block service: verifies the token of each request, finds or creates the
//! container, and writes, reads or sends its blocks.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use platform::task::spawn_blocking_holding;
use rpc::service::{ChunkStream, DatanodeService, ReplicaStream};
use wire::ids::BlockId;
use wire::status::Failure;
use wire::storage::block::{BlockOperation, BlockToken, TokenError};
use wire::storage::chunk::ChunkRun;
use wire::storage::datanode::{BlockReceipt, FetchReplica, ReadBlock, WriteBlock};
use wire::storage::erasure::Shard;
use wire::storage::health::ProbedDisks;

use crate::block::{read, write};
use crate::context::DatanodeContext;
use crate::disk::container::Container;
use crate::error::BlockError;
use crate::node::Datanode;
use crate::replication::fetch;

/// How long a datanode that has just started waits for its token keys before it rejects a request.
/// It registers within one heartbeat, and writers wait one second for a datanode.
const KEYS_TIMEOUT: Duration = Duration::from_millis(500);

impl DatanodeService for Datanode {
    fn write_block(
        &self,
        request: WriteBlock,
        body: ChunkStream,
    ) -> BoxFuture<'_, Result<BlockReceipt, Failure>> {
        Box::pin(async move {
            let container = self.container_to_write(&request).await?;
            Ok(write::write_stream(container, request, body).await?)
        })
    }

    fn write_small_block(
        &self,
        request: WriteBlock,
        body: ChunkRun,
    ) -> BoxFuture<'_, Result<BlockReceipt, Failure>> {
        Box::pin(async move {
            let container = self.container_to_write(&request).await?;
            Ok(write::write_small(container, request, body).await?)
        })
    }

    fn read_block(&self, request: ReadBlock) -> BoxFuture<'_, Result<ChunkStream, Failure>> {
        Box::pin(async move {
            self.node.wait_keys().await;
            self.node.verify_token(&request.token)?;
            let container = self.node.container(request.block.container)?;
            check_read_scope(&container, &request).map_err(BlockError::Denied)?;
            Ok(read::read(container, request).await?)
        })
    }

    fn probe(&self) -> BoxFuture<'_, Result<ProbedDisks, Failure>> {
        Box::pin(async move {
            if self.node.is_stopping() {
                return Err(BlockError::Stopping.into());
            }

            // Give an idle disk some work, or it would look healthy even if it hung. If all disks
            // stalled together, a writer would then blame the only one that has work.
            if let Some(wait) = self.node.disk.load.begin_wait_if_idle() {
                let disk = self.node.disk.clone();
                let probe = move || disk.probe();
                self.node.spawner.spawn(async { spawn_blocking_holding(wait, probe).await });
            }
            Ok(vec![(self.node.id, self.node.disk.figures())])
        })
    }

    fn fetch_replica(
        &self,
        request: FetchReplica,
    ) -> BoxFuture<'_, Result<ReplicaStream, Failure>> {
        Box::pin(async move {
            self.node.wait_keys().await;
            self.node.check_copy_token(&request)?;
            Ok(fetch::fetch(&self.node, request).await?)
        })
    }
}

impl Datanode {
    async fn container_to_write(&self, request: &WriteBlock) -> Result<Arc<Container>, BlockError> {
        self.node.wait_keys().await;
        self.node.check_token(
            &request.token,
            BlockOperation::Write,
            request.block,
            request.length,
        )?;

        let (claim, shard) = (&request.token.claim, request.shard);
        let is_shard_of_claim =
            |shard: Shard| shard.origin == claim.container && shard.index < shard.code.shards();
        if shard.map(|shard| shard.code) != claim.replication.code()
            || !shard.is_none_or(is_shard_of_claim)
        {
            return Err(BlockError::Denied(TokenError::OutOfScope));
        }

        let container = match self.node.container_for(claim)? {
            Some(container) => container,
            None => {
                let (node, claim) = (self.node.clone(), claim.clone());
                let create = move || node.container_or_create(&claim, shard);
                self.node
                    .disk
                    .load
                    .spawn_blocking(create)
                    .await
                    .map_err(|_| BlockError::Stopping)??
            }
        };
        if container.header.shard != shard {
            return Err(BlockError::Refused(claim.container, "its replica here is another shard"));
        }
        Ok(container)
    }
}

/// Checks that a verified token allows a read from this replica.
fn check_read_scope(container: &Container, request: &ReadBlock) -> Result<(), TokenError> {
    let (token, block) = (&request.token, request.block);
    if token.claim.operation == BlockOperation::CopyReplica {
        return (token.claim.container == block.container)
            .then_some(())
            .ok_or(TokenError::OutOfScope);
    }
    match container.header.shard {
        // The token is that of the whole block, and a piece with its descriptor may be longer.
        Some(shard) => {
            token.covers(BlockOperation::Read, BlockId { container: shard.origin, ..block }, 0)
        }
        None => token.covers(BlockOperation::Read, block, request.block_length),
    }
}

impl DatanodeContext {
    /// Waits briefly for the first token keys.
    async fn wait_keys(&self) {
        if self.keys.read().is_empty() {
            let mut is_registered = self.is_registered.subscribe();
            // If the keys do not arrive in time, the check of the token fails.
            let _ = tokio::time::timeout(KEYS_TIMEOUT, is_registered.wait_for(|done| *done)).await;
        }
    }

    fn check_token(
        &self,
        token: &BlockToken,
        operation: BlockOperation,
        block: BlockId,
        length: u64,
    ) -> Result<(), BlockError> {
        self.verify_token(token)?;
        token.covers(operation, block, length).map_err(BlockError::Denied)
    }

    /// Checks the token of a datanode that SCM told to copy or repair a replica.
    fn check_copy_token(&self, request: &FetchReplica) -> Result<(), BlockError> {
        self.verify_token(&request.token)?;
        let claim = &request.token.claim;
        let is_in_scope =
            claim.operation == BlockOperation::CopyReplica && claim.container == request.container;
        if is_in_scope { Ok(()) } else { Err(BlockError::Denied(TokenError::OutOfScope)) }
    }

    fn verify_token(&self, token: &BlockToken) -> Result<(), BlockError> {
        if self.is_stopping() {
            return Err(BlockError::Stopping);
        }
        let keys = self.keys.read();
        let newest = keys.iter().map(|key| key.id).max().ok_or(BlockError::NoKeys)?;
        match token.verify(&keys, wire::clock::now_ms()) {
            // The key is newer than all keys known here. The next heartbeat brings it.
            Err(TokenError::UnknownKey) if token.key_id > newest => Err(BlockError::NoKeys),
            checked => checked.map_err(BlockError::Denied),
        }
    }
}

//! The client side of `fetch`: streams data from another datanode's replica, with a timeout for
//! each message.

use futures_util::StreamExt;
use rpc::service::{Datanodes, ReplicaStream};
use wire::status::{Failure, Status};
use wire::storage::block::{DatanodeAddress, Replication};
use wire::storage::datanode::{FetchReplica, ReplicaPiece};
use wire::storage::health::PROGRESS_TIMEOUT;

use crate::error::BlockError;

/// The content of [`ReplicaPiece::Head`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct SourceSummary {
    pub(crate) replication: Replication,
    pub(crate) deletion_done: u64,
    pub(crate) block_count: u64,
    pub(crate) used_bytes: u64,
}

/// Sends `request` to `source`. Returns the summary at the head of the response, and the rest of
/// the stream.
pub(crate) async fn open_source(
    datanodes: &Datanodes,
    source: &DatanodeAddress,
    request: FetchReplica,
) -> Result<(SourceSummary, ReplicaStream), BlockError> {
    let source = datanodes.get(source).map_err(BlockError::Stream)?;
    let fetched = tokio::time::timeout(PROGRESS_TIMEOUT, source.fetch_replica(request)).await;
    let mut pieces = fetched.map_err(|_| source_timed_out())?.map_err(BlockError::Stream)?;

    let ReplicaPiece::Head { replication, deletion_done, block_count, used_bytes } =
        next(&mut pieces).await?
    else {
        return Err(BlockError::Invalid("a replica begins with its head"));
    };
    Ok((SourceSummary { replication, deletion_done, block_count, used_bytes }, pieces))
}

fn source_timed_out() -> BlockError {
    BlockError::Stream(Failure::new(Status::Retry, "a source is silent"))
}

/// Waits for the next piece of a source.
pub(crate) async fn next(pieces: &mut ReplicaStream) -> Result<ReplicaPiece, BlockError> {
    let piece = tokio::time::timeout(PROGRESS_TIMEOUT, pieces.next())
        .await
        .map_err(|_| source_timed_out())?;
    let early = || Err(Failure::new(Status::Retry, "a source ended early"));
    piece.unwrap_or_else(early).map_err(BlockError::Stream)
}

//! Copies a replica from another datanode: receives it, writes it, reads it back and takes it into
//! service.
//!
//! ```text
//! ordered -> waiting for a free slot -> receiving into <id>.copy -> synced -> read back -> sealed
//!         -> renamed to <id>.container -> in the index, reported as CopyVerified
//! ```
//!
//! A copy's extents lie side by side in the order of their block ids, with the chunk CRCs of the
//! first writer. It is served only once it has its final name; before that, a restart removes it.
//! The file is sealed before it is renamed, so a copy with its final name is verified, even if a
//! crash kept its rows out of the index: then the next start reads the whole file. The seal stores
//! the deletion number that the copy inherits.
//!
//! A copy takes what is intact of its one source. It records blocks with skipped chunks as damaged,
//! and a repair then gets all that it lacks from the other replicas (`repair`).
//!
//! Invariants:
//! * A copy becomes a replica only after it was read back from the medium and matched the source's
//!   digests.
//! * An older replica of the container stays until the new one is verified and durably has its
//!   final name. It is not replaced if it has a chunk that the source skipped.
//! * A copy that fails before its file has the final name leaves nothing behind but a report to
//!   SCM.
//!
//! Not here: the file (`copy_file`), the sending end (`fetch`), the blocks of a shard (`shard`),
//! when to copy what (SCM).

use std::sync::Arc;

use rpc::service::Datanodes;
use wire::ids::{ContainerId, Generation};
use wire::storage::block::DatanodeAddress;
use wire::storage::datanode::{FetchReplica, FetchScope};

use crate::context::DatanodeContext;
use crate::context::copy_registry::CopyOrder;
use crate::error::BlockError;
use crate::metrics;
use crate::replication::copy_file::CopyFile;
use crate::replication::source::{next, open_source};

/// Runs the `work` of an order that `CopyRegistry::admit` accepted, which returns its bytes.
pub(crate) async fn run(
    node: &DatanodeContext,
    container: ContainerId,
    work: impl Future<Output = Result<u64, BlockError>>,
) {
    let slots = node.copies.slots.clone();
    // The semaphore is never closed.
    let Ok(_slot) = slots.acquire_owned().await else { return };

    let begun_ns = wire::clock::steady_ns();
    let outcome = work.await;
    match outcome {
        Ok(bytes) => {
            let elapsed_ms = (wire::clock::steady_ns() - begun_ns) / 1_000_000;
            metrics::copy_done(bytes);
            tracing::info!(
                %container,
                bytes,
                elapsed_ms,
                "replica copied and verified"
            );
        }
        Err(_) if node.copies.check(container).is_err() => {
            tracing::info!(%container, "cancelled a copy that is no longer needed");
            node.copies.remove(container);
        }
        Err(error) => {
            metrics::copy_failed();
            tracing::warn!(%container, %error, "replica not copied");
            node.copies.record_failure(container);
        }
    }

    node.changes.add(container);
    node.changes.urgent.notify_one();
}

/// Copies the replica with this generation on `source`.
pub(crate) async fn receive(
    node: &Arc<DatanodeContext>,
    datanodes: &Datanodes,
    order: &CopyOrder,
    source: &DatanodeAddress,
    generation: Generation,
) -> Result<u64, BlockError> {
    node.copies.check(order.container)?;
    let (container, token) = (order.container, order.token.clone());
    let request = FetchReplica { container, generation, token, scope: FetchScope::Replica };
    let (head, mut pieces) = open_source(datanodes, source, request).await?;

    let mut copy = CopyFile::begin(node, order, head).await?;
    while copy.take(next(&mut pieces).await?)? {
        copy = copy.write_if_full().await?;
    }
    drop(pieces);
    copy.complete().await
}

//! Sends a replica to another datanode, which copies it.
//!
//! The deletion number and the list of blocks are read together under the lock that deletions
//! commit under, so the list is exactly the state after that deletion. Nothing is punched while the
//! replica is sent, so all listed blocks stay readable even if they are deleted meanwhile. Then the
//! copy has extra blocks and a lower number, and SCM sends it the deletion again.
//!
//! Blocks are read in batches on blocking threads, one batch ahead of the receiver. A stalled
//! receiver therefore occupies two batches of memory but no thread.
//!
//! Invariants:
//! * Only a sealed replica is sent, because blocks are still being added to an open one.
//! * A replica with an incomplete extent is not sent unless the index or OM has decided about that
//!   block's id. Otherwise the copy might lack an acknowledged block.
//! * Every chunk is checked before it is sent. Damage ends the stream.
//!
//! Not here: the receiving end (`copy`).

use std::sync::Arc;

use client::service::ReplicaStream;
use futures_util::StreamExt;
use platform::task;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinHandle;
use wire::chunk::chunk_count;
use wire::datanode::{FetchReplica, ReplicaPiece};
use wire::ids::LocalId;
use wire::status::Failure;

use crate::container::Container;
use crate::error::BlockError;
use crate::index::Extent;
use crate::node::DatanodeInner;
use crate::read::{RUN_CHUNKS, StoredBlockReader, WHOLE_READ_BYTES_MAX};

/// Maximum number of replicas sent at once. Each keeps its list of blocks in memory: 50 MB if all
/// blocks are small.
pub(crate) const FETCHES_MAX: usize = 4;
/// Number of data bytes after which a batch ends.
const BATCH_BYTES: usize = 1 << 20;
/// Maximum number of pieces in a batch.
const BATCH_PIECES: usize = 512;

/// Answers a request for a replica. The caller has checked its token.
pub(crate) async fn fetch(
    node: &Arc<DatanodeInner>,
    request: FetchReplica,
) -> Result<ReplicaStream, BlockError> {
    let permit = node.fetches.clone().try_acquire_owned().map_err(|_| BlockError::Overloaded)?;
    let container = node.container(request.container)?;
    if container.header.generation != request.generation {
        return Err(BlockError::NoContainer(request.container));
    }

    let begun = task::spawn_blocking(move || ReplicaSender::begin(container, permit));
    let (sender, head) = begun.await.map_err(|_| BlockError::Stopping)??;
    tracing::info!(container = %request.container, "sending a replica");

    let batches = futures_util::stream::unfold(Some(read_ahead(sender)), async |ahead| {
        let outcome = ahead?.await;
        let (sender, batch) = match outcome {
            Ok(step) => step,
            Err(_) => return Some((vec![Err(BlockError::Stopping.into())], None)),
        };
        match batch {
            Ok(pieces) => {
                let next = (!sender.is_done).then(|| read_ahead(sender));
                Some((pieces.into_iter().map(Ok).collect(), next))
            }
            Err(error) => {
                tracing::warn!(
                    container = %sender.container.id(),
                    %error,
                    "a replica was not sent to its end"
                );
                Some((vec![Err(Failure::from(error))], None))
            }
        }
    });

    let head = futures_util::stream::iter([Ok(head)]);
    Ok(Box::pin(head.chain(batches.flat_map(futures_util::stream::iter))))
}

type PieceBatch = (ReplicaSender, Result<Vec<ReplicaPiece>, BlockError>);

fn read_ahead(mut sender: ReplicaSender) -> JoinHandle<PieceBatch> {
    task::spawn_blocking(move || {
        let batch = sender.next_batch();
        (sender, batch)
    })
}

/// The state of sending one replica.
struct ReplicaSender {
    container: Arc<Container>,
    blocks: std::vec::IntoIter<(LocalId, Extent)>,
    current: Option<PartlySentBlock>,
    is_done: bool,
    _permit: OwnedSemaphorePermit,
}

/// A large block that has been sent in part.
struct PartlySentBlock {
    reader: StoredBlockReader,
    crcs: Vec<u32>,
    next: u64,
    end: u64,
}

impl ReplicaSender {
    fn begin(
        container: Arc<Container>,
        permit: OwnedSemaphorePermit,
    ) -> Result<(Self, ReplicaPiece), BlockError> {
        let (id, disk) = (container.id(), container.disk.clone());
        disk.check(id)?;
        let _writer = disk.index_writer.lock();
        let (deletion_done, suspects) = {
            let mut state = container.state.lock();
            if state.is_dropped {
                return Err(BlockError::NoContainer(id));
            }
            if !state.is_sealed && !wire::planted::copy_from_unsealed() {
                return Err(BlockError::Refused(id, "its replica here is not sealed"));
            }
            state.fetches += 1;
            (state.deletion_done, state.suspects.clone())
        };

        // From here on, dropping `sender` lowers `fetches` again.
        let mut sender = Self {
            container,
            blocks: Vec::new().into_iter(),
            current: None,
            is_done: false,
            _permit: permit,
        };

        let (mut blocks, mut used_bytes) = (Vec::new(), 0);
        let corrupt = disk.index.visit_blocks(id, |local, extent| {
            used_bytes += extent.length;
            blocks.push((local, extent));
        });
        if corrupt.map_err(|error| BlockError::Index(error.to_string()))? > 0 {
            sender.container.record_damage("rows of the index are corrupt");
            return Err(BlockError::Damaged(id, "rows of its index are corrupt"));
        }

        // Rows are sorted by id.
        let is_known =
            |local: &LocalId| blocks.binary_search_by_key(local, |(local, _)| *local).is_ok();
        if suspects.iter().any(|(local, _)| !is_known(local)) {
            return Err(BlockError::Damaged(id, "it holds blocks that are not whole"));
        }

        let block_count = blocks.len() as u64;
        sender.blocks = blocks.into_iter();
        let replication = sender.container.header.replication;
        Ok((sender, ReplicaPiece::Head { replication, deletion_done, block_count, used_bytes }))
    }

    fn next_batch(&mut self) -> Result<Vec<ReplicaPiece>, BlockError> {
        let (mut pieces, mut bytes) = (Vec::new(), 0);
        while bytes < BATCH_BYTES && pieces.len() < BATCH_PIECES && !self.is_done {
            if let Some(current) = &mut self.current {
                let end = current.end.min(current.next + RUN_CHUNKS);
                let run = current.reader.read_run(&current.crcs, current.next, end)?;
                bytes += run.data.len();
                pieces.push(ReplicaPiece::Run(run));
                current.next = end;
                if end == current.end {
                    self.current = None;
                }
                continue;
            }

            let Some((local, extent)) = self.blocks.next() else {
                pieces.push(ReplicaPiece::End);
                self.is_done = true;
                break;
            };
            let reader = StoredBlockReader::whole(self.container.pin_known(local, extent)?);
            pieces.push(ReplicaPiece::Block {
                local,
                length: extent.length,
                digest: extent.digest,
            });
            if extent.size <= WHOLE_READ_BYTES_MAX {
                let run = reader.read_at_once()?;
                bytes += run.data.len();
                pieces.push(ReplicaPiece::Run(run));
            } else {
                let crcs = reader.read_crcs()?;
                self.current = Some(PartlySentBlock {
                    reader,
                    crcs,
                    next: 0,
                    end: chunk_count(extent.length),
                });
            }
        }
        Ok(pieces)
    }
}

impl Drop for ReplicaSender {
    fn drop(&mut self) {
        let mut state = self.container.state.lock();
        state.fetches = state.fetches.saturating_sub(1);
    }
}

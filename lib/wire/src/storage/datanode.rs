//! Requests to a datanode and its answers. The data of a block is sent separately, as runs of
//! chunks.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::ids::{BlockId, ContainerId, Generation, LocalId};
use crate::storage::block::{BlockToken, Replication};
use crate::storage::chunk::{BlockDigest, ChunkRun};
use crate::storage::erasure::Shard;

/// Writes a block. Its data follows as [`ChunkRun`]s.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteBlock {
    /// The block.
    pub block: BlockId,
    /// Permission to write the block. It also has the generation and replication type for the
    /// container's replica, which the first write creates.
    pub token: BlockToken,
    /// The length of the block in bytes.
    pub length: u64,
    /// The shard, if the container is coded. The data is then that shard's piece of the block.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard: Option<Shard>,
}

/// The answer to a write: the block is durable on this datanode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockReceipt {
    /// The number of bytes stored.
    pub length: u64,
    /// The digest that the datanode computed for the block.
    pub digest: BlockDigest,
}

/// Reads a part of a block.
///
/// A shard stores its piece of each block like a block, under the coded container's id. A request
/// for a piece has the piece's length and the token of the whole block. Its digest is ignored,
/// because the reader checks the piece against the whole block's digest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadBlock {
    /// The block.
    pub block: BlockId,
    /// Permission to read the block.
    pub token: BlockToken,
    /// The first byte to read.
    pub offset: u64,
    /// The number of bytes to read, at least 1.
    pub length: u64,
    /// The number of bytes after these that will be asked for soon. The disk fetches them too.
    pub ahead_bytes: u64,
    /// The length of the whole block in bytes. The datanode and the reader both check it against
    /// the digest.
    pub block_length: u64,
    /// The digest of the block from the key's block list.
    pub digest: BlockDigest,
}

/// The maximum number of bytes that a datanode has its disk fetch at once for a read. A hard disk
/// then spends a tenth of its time on seeks.
pub const READ_AHEAD_BYTES_MAX: u64 = 8 << 20;

/// Fetches a sealed replica or a part of it, for a copy or a repair on another datanode. The answer
/// is a stream of [`ReplicaPiece`]s.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchReplica {
    /// The container.
    pub container: ContainerId,
    /// The generation of the replica. If the datanode has another one, the answer is `NotFound`. If
    /// the replica is not sealed, it is `Refused`.
    pub generation: Generation,
    /// Permission from SCM to fetch the replica. Its operation is `CopyReplica`.
    pub token: BlockToken,
    /// What to send.
    pub scope: FetchScope,
}

/// The part of a replica that a [`FetchReplica`] asks for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FetchScope {
    /// All blocks with their data.
    Replica,
    /// The ids of all blocks, as [`ReplicaPiece::SkippedBlocks`].
    BlockIds,
    /// The same, with the ids of which only suspect extents are left.
    BlockAndSuspectIds,
    /// One block, if the replica has it.
    Block {
        /// The block's local id.
        local: LocalId,
        /// The numbers of the chunks whose data is wanted. The others are skipped.
        chunks: Range<u64>,
    },
}

/// The maximum number of chunks or blocks that one piece skips.
pub const SKIPPED_MAX: usize = 1024;

/// A piece of a replica that is sent to another datanode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplicaPiece {
    /// The first piece. It describes the replica.
    Head {
        /// Its replication type.
        replication: Replication,
        /// The last deletion transaction that the replica has made durable. It holds for the copy
        /// too.
        deletion_done: u64,
        /// The number of blocks that follow, including skipped ones.
        block_count: u64,
        /// The total length of these blocks in bytes. The receiver needs it to check its free space
        /// and to report progress.
        used_bytes: u64,
    },
    /// The start of a block. Runs and skipped chunks follow, which together cover all of it.
    Block {
        /// The block's local id.
        local: LocalId,
        /// The block's length in bytes.
        length: u64,
        /// The block's digest. The receiver checks the chunks' CRCs against it.
        digest: BlockDigest,
    },
    /// The next chunks of the block, with their CRCs.
    Run(ChunkRun),
    /// The CRCs of the block's next chunks, whose data is damaged or was not asked for.
    SkippedChunks(Vec<u32>),
    /// Blocks of which nothing is sent, because their row or chunk list is lost, or only their ids
    /// were asked for.
    SkippedBlocks(Vec<LocalId>),
    /// The last piece. A stream that ends without it is incomplete.
    End,
}

//! Computes what one shard stores of a block, from replicas or from the shards of any code.
//!
//! A data piece is a range of the block. A parity piece is computed from the same rows of all data
//! pieces, unless a source holds that very piece.
//!
//! Invariant: every input has the CRC that the gateway computed. Parity is decoded again after its
//! own CRCs were computed, so a fault in between cannot leave wrong parity with right CRCs.
//!
//! Not here: which pieces are wanted, and where they are written (`shard`, `repair`).

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use client::block_cursor::{BlockCursor, BlockSources, is_permanent};
use client::service::Datanodes;
use client::stripe::{Descriptor, Stripe};
use futures_util::future::join_all;
use wire::block::ReplicaLocation;
use wire::chunk::{BlockDigest, ChunkRun, chunk_count};
use wire::datanode::{FetchReplica, FetchScope, ReplicaPiece};
use wire::erasure::Shard;
use wire::ids::{BlockId, LocalId};
use wire::limits::CHUNK_BYTES;
use wire::status::{Failure, Status};

use crate::read::RUN_CHUNKS;
use crate::source::{next, open_source};
use crate::stored_block::{ChunkList, byte_range};

/// How long a source may send nothing while its disk completes nothing. No client waits.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of bytes that are computed at once.
const RUN_BYTES: u64 = RUN_CHUNKS * CHUNK_BYTES as u64;

/// Computes one piece with its descriptor.
pub(crate) struct PieceBuilder {
    stripe: Stripe,
    piece: u8,
    descriptor: Descriptor,
    /// Whether the sources are shards of the same code.
    has_same_code: bool,
    /// Memory in bytes for decoding a run from the sources.
    decode_bytes: usize,
    /// One cursor for each data piece that is read.
    cursors: Vec<BlockCursor>,
}

impl PieceBuilder {
    /// Asks the sources for a block's descriptor. Only one that has done the deletion transaction
    /// `deletion_done` may supply it.
    pub(crate) async fn open(
        datanodes: &Datanodes,
        sources: &BlockSources,
        shard: Shard,
        local: LocalId,
        deletion_done: u64,
    ) -> Result<Self, Failure> {
        let descriptor = find_descriptor(datanodes, sources, local, deletion_done).await?;
        let stripe = Stripe { code: shard.code, local, length: descriptor.length };
        let piece = stripe.piece_in(shard.index);

        let count = if piece < shard.code.data() { 1 } else { shard.code.data() };
        let cursor = |_| BlockCursor::with_descriptor(sources.clone(), local, descriptor.clone());
        let code = sources.location.coded.map(|coded| coded.code);
        Ok(Self {
            stripe,
            piece,
            has_same_code: code == Some(shard.code),
            decode_bytes: RUN_BYTES as usize * code.map_or(1, |code| usize::from(code.data()) + 1),
            cursors: (0..count).map(cursor).collect(),
            descriptor,
        })
    }

    /// Returns the number of bytes that the shard stores.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.stripe.stored_bytes(self.piece)
    }

    /// Returns the numbers of the first chunks of all runs.
    pub(crate) fn runs(&self) -> impl Iterator<Item = u64> + use<> {
        (0..chunk_count(self.stored_bytes())).step_by(RUN_CHUNKS as usize)
    }

    /// Returns the run that begins with the chunk `first`, and reads ahead for the next one.
    pub(crate) async fn run(&mut self, first: u64) -> Result<ChunkRun, Failure> {
        self.compute(first..first + RUN_CHUNKS, u64::MAX).await
    }

    /// Returns one chunk.
    pub(crate) async fn chunk(&mut self, number: u64) -> Result<ChunkRun, Failure> {
        self.compute(number..number + 1, 0).await
    }

    /// Computes all of the piece, and returns the chunk list with which `stored` holds it.
    pub(crate) async fn chunk_list(&mut self, stored: BlockId) -> Result<ChunkList, Failure> {
        let mut crcs = Vec::new();
        for first in self.runs() {
            crcs.extend(self.run(first).await?.crcs);
        }
        let length = self.stored_bytes();
        Ok(ChunkList { length, digest: BlockDigest::new(stored, length, &crcs), crcs: crcs.into() })
    }

    /// Returns chunks of what the shard stores. Sources may read ahead to the row `ahead_end`.
    async fn compute(&mut self, chunks: Range<u64>, ahead_end: u64) -> Result<ChunkRun, Failure> {
        let (stripe, piece) = (self.stripe, self.piece);
        let stored = byte_range(self.stored_bytes(), &chunks);
        let rows = byte_range(stripe.piece_bytes(piece), &chunks);
        let is_parity = piece >= stripe.code.data() && !rows.is_empty();

        let mut inputs = Vec::new();
        let mut data = None;
        if is_parity && self.has_same_code {
            data = self.cursors[0].read_parity(piece, rows.clone()).await;
        }
        if data.is_none() && !rows.is_empty() {
            inputs = self.read_rows(if is_parity { 0 } else { piece }, &rows, ahead_end).await?;
            data = if is_parity { Some(parity(&inputs, piece)) } else { inputs.pop() };
        }

        // The descriptor follows the piece.
        let mut data = data.unwrap_or_default();
        if stored.end > rows.end {
            let within = |offset: u64| offset.saturating_sub(stripe.piece_bytes(piece)) as usize;
            let descriptor =
                self.descriptor.encode().slice(within(stored.start)..within(stored.end));
            data = [data, descriptor].concat().into();
        }

        let run = ChunkRun::new(data);
        if !inputs.is_empty() && !self.decodes(inputs, &run, &rows) {
            return Err(Failure::new(Status::Internal, "parity was computed wrongly"));
        }
        Ok(run)
    }

    /// Reads the same rows with all cursors, from the data piece `first` and those after it.
    async fn read_rows(
        &mut self,
        first: u8,
        rows: &Range<u64>,
        ahead_end: u64,
    ) -> Result<Vec<Bytes>, Failure> {
        let (stripe, decode_bytes) = (self.stripe, self.decode_bytes);
        let reads = self.cursors.iter_mut().zip(first..).map(|(cursor, piece)| {
            let range = stripe.data_range(piece);
            let at = |row: u64| range.start.saturating_add(row).min(range.end);
            let (start, end) = (at(rows.start), at(rows.end));
            cursor.read_exact(start..at(ahead_end).max(end), end - start, decode_bytes)
        });
        join_all(reads).await.into_iter().collect()
    }

    /// Returns whether the first data piece can be decoded from the parity in `run` and the other
    /// data pieces.
    fn decodes(&self, mut inputs: Vec<Bytes>, run: &ChunkRun, rows: &Range<u64>) -> bool {
        let length = std::mem::replace(&mut inputs[0], run.data.clone()).len();
        let known: Vec<u8> = [self.piece].into_iter().chain(1..self.stripe.code.data()).collect();
        let first =
            reed_solomon::combine(&reed_solomon::decoding_factors(&known, 0), &inputs, length);
        self.descriptor.matches(rows.start, &first)
    }
}

/// Returns a parity piece's rows for these rows of the data pieces.
fn parity(inputs: &[Bytes], piece: u8) -> Bytes {
    let factors = reed_solomon::encoding_factors(inputs.len() as u8, piece);
    reed_solomon::combine(&factors, inputs, inputs[0].len()).into()
}

/// Returns a block's descriptor from the first source that has it intact.
async fn find_descriptor(
    datanodes: &Datanodes,
    sources: &BlockSources,
    local: LocalId,
    deletion_done: u64,
) -> Result<Descriptor, Failure> {
    let mut failed = Failure::new(Status::NotFound, format!("no source has block {local}"));
    for replica in sources.by_health() {
        match descriptor_at(datanodes, sources, replica, local, deletion_done).await {
            Ok(Some(descriptor)) => return Ok(descriptor),
            Ok(None) => {}
            Err(failure) => {
                sources.note_failure(replica, local, &failure);
                failed = if is_permanent(&failed) { failure } else { failed };
            }
        }
    }
    Err(failed)
}

async fn descriptor_at(
    datanodes: &Datanodes,
    sources: &BlockSources,
    replica: &ReplicaLocation,
    local: LocalId,
    deletion_done: u64,
) -> Result<Option<Descriptor>, Failure> {
    // The answer has the length and all CRCs of what the source stores, and no data.
    let request = FetchReplica {
        container: sources.stored_block(local).container,
        generation: replica.generation,
        token: sources.token.clone(),
        scope: FetchScope::Block { local, chunks: 0..0 },
    };
    let (head, mut pieces) = open_source(datanodes, &replica.datanode, request).await?;
    if head.deletion_done < deletion_done {
        return Err(Failure::new(Status::Retry, "a source is behind with its deletions"));
    }
    let ReplicaPiece::Block { length, digest, .. } = next(&mut pieces).await? else {
        return Ok(None);
    };
    let mut crcs = Vec::new();
    while let ReplicaPiece::SkippedChunks(more) = next(&mut pieces).await? {
        crcs.extend(more);
    }

    if sources.location.coded.is_some() {
        return sources.read_descriptor(replica, local, length).await.map(Some);
    }
    let descriptor = Descriptor::new(sources.block(local), length, crcs);
    Ok(Some(descriptor).filter(|descriptor| descriptor.digest == digest))
}

//! Produces a snapshot stream from a pinned checkpoint, in file order.
//!
//! The sender recomputes the state hash as it reads. A mismatch means that its database is wrong.
//! The stream then fails without an end record, so that no receiver installs it.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::{Stream, stream};
use platform::database::pages::{ReadFrom, Walk};
use platform::database::scan::{ScanShare, ScanSpeed};
use platform::task;
use tokio::sync::mpsc;
use tokio::time::timeout;
use uuid::Uuid;
use wire::clock::steady_ns;
use wire::status::{Failure, Status};

use super::records::{PADDING, RowTotals, put_row};
use super::{SNAPSHOT_PIECE_BYTES, SnapshotHead};
use crate::abort::with_causes;
use crate::error::{SnapshotError, StoreError};
use crate::state::PinnedCheckpoint;
use crate::table::Table;

/// A stream fails if its reader accepts nothing for this many seconds.
const READER_TIMEOUT_S: u32 = 60;

/// Padding is sent after this many nanoseconds without a row. Reading the branch pages of a large
/// state takes minutes and yields no rows.
const PADDING_NS: u64 = 1_000_000_000;

/// A snapshot that is being read.
pub struct SnapshotSource {
    checkpoint: PinnedCheckpoint,
    head: SnapshotHead,
    /// `None` before the first piece.
    walk: Option<Walk>,
    totals: RowTotals,
    has_ended: bool,
}

impl SnapshotSource {
    /// Begins a snapshot of a checkpoint. Blocking.
    pub fn new(
        checkpoint: PinnedCheckpoint,
        cluster_id: Uuid,
    ) -> Result<SnapshotSource, SnapshotError> {
        let progress = checkpoint.progress()?;
        let head = SnapshotHead {
            cluster_id,
            level: progress.level,
            tables: Table::names_at(checkpoint.tables, progress.level),
            applied_index: progress.applied_index,
            applied_term: progress.applied_term,
            state_hash: progress.state_hash,
            roles: progress.roles,
            members: progress.members,
            former: progress.former,
            position: progress.position,
            file_bytes: checkpoint.file_bytes,
        };
        let totals = RowTotals::default();
        Ok(SnapshotSource { checkpoint, head, walk: None, totals, has_ended: false })
    }

    /// Returns the header, which is sent before the rows.
    pub fn head(&self) -> &SnapshotHead {
        &self.head
    }

    #[cfg(test)]
    pub(super) fn checkpoint(&self) -> &PinnedCheckpoint {
        &self.checkpoint
    }

    /// Performs one read and returns the complete records from it, which may be none. Returns
    /// `None` after the end of the stream. Blocking.
    pub fn next_records(&mut self) -> Result<Option<Bytes>, SnapshotError> {
        let Self { checkpoint, head, walk, totals, has_ended } = self;
        if *has_ended {
            return Ok(None);
        }
        let walk = match walk {
            Some(walk) => walk,
            None => walk.insert(checkpoint.walk(ReadFrom::CacheOrMedium)?),
        };

        // A row in a table of a later feature level is a bug. Skipping it fails the state hash
        // check.
        let tables = &checkpoint.tables[..head.tables.len()];
        let (mut records, mut damaged) = (BytesMut::new(), None);
        let mut last: Option<&Table> = None;
        let stepped = checkpoint.step(walk, &mut |name, row_key, stored, value| {
            let is_named = |table: &&Table| table.name() == name;
            last = last.filter(is_named).or_else(|| tables.iter().find(is_named));
            let Some(table) = last else { return };
            match value {
                Some(value) => {
                    totals.add(name, row_key, value);
                    put_row(&mut records, table.index(), row_key, stored);
                }
                None => damaged = Some((table.name(), row_key.to_vec())),
            }
        })?;
        if let Some((table, row_key)) = damaged {
            return Err(checkpoint.damaged_row(StoreError::Corrupt { table, row_key }));
        }

        if stepped.is_none() {
            if totals.state_hash != head.state_hash {
                return Err(SnapshotError::HashMismatch);
            }
            records.extend_from_slice(&totals.end());
            *has_ended = true;
        }
        Ok(Some(records.freeze()))
    }

    /// Returns the stream. A separate task reads the checkpoint, so that it is released even if the
    /// stream is no longer polled. `on_damage` is called if this replica's state is corrupt.
    pub fn into_stream(
        self,
        share: Arc<ScanShare>,
        speed: ScanSpeed,
        on_damage: impl FnOnce(&SnapshotError) + Send + 'static,
    ) -> Pin<Box<dyn Stream<Item = Result<Bytes, Failure>> + Send>> {
        let (sender, pieces) = mpsc::channel(1);
        task::spawn(async move {
            let Err(error) = self.send_all(&share, speed, &sender).await else { return };
            if error.is_state_damaged() {
                on_damage(&error);
            }
            // An error means that the reader is gone.
            let _ = sender.send(Err(Failure::new(Status::Internal, with_causes(&error)))).await;
        });
        Box::pin(stream::unfold(pieces, async |mut pieces| Some((pieces.recv().await?, pieces))))
    }

    async fn send_all(
        mut self,
        share: &ScanShare,
        speed: ScanSpeed,
        sender: &mpsc::Sender<Result<Bytes, Failure>>,
    ) -> Result<(), SnapshotError> {
        let mut sent_ns = steady_ns();
        while !sender.is_closed() {
            let speed = self.checkpoint.speed(speed);
            let read = share.step(speed, move |_| (self.next_records(), self));
            let records;
            (records, self) = read.await.map_err(|_| SnapshotError::Died)?;
            let Some(mut records) = records? else { break };

            if records.is_empty() && steady_ns() >= sent_ns + PADDING_NS {
                records = Bytes::from_static(PADDING);
            }

            let mut waited_s = 0;
            while !records.is_empty() {
                match timeout(Duration::from_secs(1), sender.reserve()).await {
                    Ok(Ok(permit)) => {
                        permit.send(Ok(records.split_to(records.len().min(SNAPSHOT_PIECE_BYTES))));
                        (sent_ns, waited_s) = (steady_ns(), 0);
                    }
                    Ok(Err(_)) => return Ok(()),
                    Err(_) if waited_s + 1 >= READER_TIMEOUT_S => {
                        return Err(SnapshotError::ReaderStalled);
                    }
                    Err(_) => {
                        let checked =
                            task::spawn_blocking(|| self.checkpoint.check_space().map(|()| self));
                        self = checked.await.map_err(|_| SnapshotError::Died)??;
                        waited_s += 1;
                    }
                }
            }
        }
        Ok(())
    }
}

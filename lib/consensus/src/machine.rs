//! What a service provides to be replicated: its tables and its `apply`.

use wire::clock::UnixMs;
use wire::upgrade::FeatureLevel;

use crate::error::StoreError;
use crate::store::{ReadView, Table, WriteBatch};

/// One committed command.
#[derive(Debug, Clone, Copy)]
pub struct Entry<'a> {
    /// Its place in the log: unique and ascending, with gaps where raft logs entries of its own.
    pub index: u64,
    /// The term in which it was logged.
    pub term: u64,
    /// The group's feature level at this entry. The rows must become those that the release of this
    /// level would write.
    pub level: FeatureLevel,
    /// The bytes that the proposer passed.
    pub command: &'a [u8],
}

/// The deterministic core of a replicated service.
///
/// Pure: the same rows and the same commands give the same rows and the same replies on every
/// replica and at every replay. No clock, no randomness, no configuration that may differ between
/// replicas, no iteration over hash maps.
///
/// A fault must leave nothing half done. So `apply` **reads before it writes**: when it returns an
/// error, the rows that it wrote are rolled back, but its own fields are not.
pub trait StateMachine: Send + 'static {
    /// What a proposer gets back: the outcome or a rejection.
    type Reply: Send + 'static;

    /// Every table, each at the position that its [`Table`] names. Append only: the list is checked
    /// at open.
    const TABLES: &'static [Table];

    /// Applies one command. A rejection is part of the reply.
    ///
    /// # Errors
    /// A fault. A [`StoreError::Corrupt`] under a sole voter fails this command only; everything
    /// else stops the replica. A sole voter with a copy of its state never sees a damaged row.
    fn apply(
        &mut self,
        batch: &mut WriteBatch<'_>,
        entry: Entry<'_>,
    ) -> Result<Self::Reply, StoreError>;

    /// Called once after the last command of a batch, before its transaction commits, for counters
    /// that are written once per batch. Replicas form different batches of the same commands, so
    /// batches must not show in the rows.
    ///
    /// # Errors
    /// As [`StateMachine::apply`]. The batch is then rolled back and its commands are applied one
    /// by one.
    fn finish_batch(&mut self, batch: &mut WriteBatch<'_>) -> Result<(), StoreError> {
        let _ = batch;
        Ok(())
    }

    /// Called once with the rows of a restored backup, before the replica starts. Callers may
    /// remember rows that were newer than the backup. So counts by which they tell rows apart must
    /// become higher than they ever were.
    ///
    /// # Errors
    /// If the rows cannot be read or written. The backup is then not restored.
    fn restored(batch: &mut WriteBatch<'_>, now_ms: UnixMs) -> Result<(), StoreError> {
        let _ = (batch, now_ms);
        Ok(())
    }

    /// Called with the recovered rows at start, before any command is applied, and again whenever a
    /// whole batch was rolled back. It must forget every cached row and fill the caches from these
    /// rows.
    ///
    /// # Errors
    /// If the rows cannot be read. The group then does not open.
    fn recovered(&mut self, view: &ReadView) -> Result<(), StoreError> {
        let _ = view;
        Ok(())
    }
}

//! What a service provides to be replicated: its tables and its `apply`.

use store::{ReadView, StoreError, Table, WriteBatch};
use wire::clock::UnixMs;
use wire::cluster::upgrade::FeatureLevel;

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

/// The key and the value of a row that a recovery must not lose, such as an encryption key.
pub type PreservedRow = (Vec<u8>, Vec<u8>);

/// How a recovered group begins its new era.
#[derive(Debug, Clone, Default)]
pub struct Restoration {
    /// The time.
    pub now_ms: UnixMs,
    /// A number above all that earlier eras may have given. It is the time, unless that is behind.
    pub floor: u64,
    /// Whether clients are admitted at once.
    pub is_open: bool,
    /// Whether nothing was lost. The store then stays as closed and unconfirmed as it was.
    pub is_confirmed: bool,
    /// The OM groups that the stamps name, which the rows may not know. Bit N stands for group N.
    pub om_groups: u32,
    /// The preserved rows of all sources, including those that are not recovered. Rows of states
    /// come before those of log entries.
    pub preserved: Vec<PreservedRow>,
}

/// What the report of a recovery says about a command.
#[derive(Debug, Default)]
pub struct CommandSummary {
    /// When it was logged.
    pub time_ms: Option<UnixMs>,
    /// The change that a client asked for, in words.
    pub change: Option<String>,
    /// As [`StateMachine::notable_row`], for a row that it writes.
    pub notable: Option<String>,
    /// What it adds to a row that [`StateMachine::is_preserved`].
    pub preserved: Option<PreservedRow>,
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

    /// The one of them in which consensus keeps the ids of leaders. Without it, the group has no
    /// positions, and nothing notices that it went back in time.
    const HISTORY: Option<Table> = None;

    /// Applies one command. A rejection is part of the reply.
    ///
    /// # Errors
    /// A fault. A [`StoreError::Corrupt`] under a sole voter fails this command only; everything
    /// else stops the replica. A sole voter with a backup never sees a damaged row.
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

    /// Called once with the rows that begin a new era, before the replica starts. Callers may
    /// remember rows that were lost. So counts by which they tell rows apart must become higher than
    /// they ever were.
    ///
    /// # Errors
    /// If the rows cannot be read or written. The group is then not recovered.
    fn restored(batch: &mut WriteBatch<'_>, restoration: Restoration) -> Result<(), StoreError> {
        let _ = (batch, restoration);
        Ok(())
    }

    /// Describes the data of an entry for the report of a recovery. It may be no command.
    fn describe(_command: &[u8]) -> CommandSummary {
        CommandSummary::default()
    }

    /// Returns a name by which the report of a recovery must mention a row, if it must.
    fn notable_row(_table: &str, _row_key: &[u8], _value: &[u8]) -> Option<String> {
        None
    }

    /// Returns whether a recovery must hand a row to [`Self::restored`], in whichever state or backup
    /// it finds that row.
    fn is_preserved(_table: &str, _row_key: &[u8]) -> bool {
        false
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

//! OM's deterministic state machine, which applies the commands in the Raft log to the tables.
//!
//! The result depends only on the command and the rows, so all replicas reach the same state.
//!
//! ```text
//!   log entry --> decode --> advance the clock --> duplicate? --no--> Apply::apply --> reply
//!                                                      |
//!                                                     yes --> the stored reply
//! ```
//!
//! `machine` sets the replicated clock from the time in the entry. `dedup` recognizes a gateway's
//! retry of a command that was already applied, and returns the reply that was stored then.
//!
//! `command` numbers all commands, and `schema` lists all tables. Each folder has the tables,
//! commands and queries of one area, and imports only folders that are listed before it: `cluster`,
//! `credentials`, `blocks`, `buckets`, `journal`, `objects`, `namespace`, `snapshots`, `iam`,
//! `groups`, `recovery`.
//!
//! Invariants:
//! * A rejected command changes no row except for the clock, its stored reply and the other rows
//!   that detect retries.
//! * A command writes at most `COMMAND_ROWS_MAX` rows. Larger work is queued, and later commands do
//!   it in steps (see `work`).
//! * A new version of a key sorts above all earlier ones, even if the clock is set back (see
//!   `cluster::time`).
//!
//! Commands are proposed by `crate::calls` and `crate::workers`. The handlers in `calls` also serve
//! reads, with the same query functions that commands use.

pub(crate) mod apply;
pub(crate) mod blocks;
pub(crate) mod buckets;
pub(crate) mod cluster;
pub(crate) mod command;
pub(crate) mod credentials;
pub(crate) mod dedup;
pub(crate) mod encoding;
pub(crate) mod groups;
pub(crate) mod iam;
pub(crate) mod journal;
mod machine;
pub(crate) mod namespace;
pub(crate) mod objects;
pub(crate) mod recovery;
pub(crate) mod reply;
pub(crate) mod schema;
pub(crate) mod snapshots;
pub(crate) mod summary;
pub(crate) mod work;

#[cfg(test)]
pub(crate) mod tests;

use std::ops::ControlFlow;

use serde::Serialize;
use serde::de::DeserializeOwned;
use store::{RowBytes, Rows, StoreError, Table, WriteBatch};
use wire::clock::UnixMs;
use wire::cluster::upgrade::FeatureLevel;
use wire::ids::{BucketId, VersionId};
use wire::names::{BucketName, VolumeName};
use wire::om::operator::Quota;
use wire::om::{
    ChangeSource, DirectoryEntry, GivenTime, KeyAttributes, KeyHead, ObjectLock, Rejection, UserId,
    Versioning,
};

pub(crate) use self::machine::OmState;
pub(crate) use self::reply::{Lent, Output, Reply};
use crate::state::buckets::schema::BucketSnapshots;
use crate::state::buckets::usage::UsageDeltas;
use crate::state::cluster::schema::{DefaultsRow, META, META_ACCESS_VERSION, META_DEFAULTS};
use crate::state::encoding::{decode, encode};
use crate::state::objects::schema::{KEY, VERSION};

/// Why a command or call failed.
#[derive(Debug)]
pub(crate) enum StateError {
    /// The request is not valid in the current state. The reason is returned to the caller.
    Reject(Rejection),
    /// The rows could not be read, so the request could not be evaluated.
    Fault(StoreError),
}

impl From<Rejection> for StateError {
    fn from(rejection: Rejection) -> Self {
        Self::Reject(rejection)
    }
}

impl From<StoreError> for StateError {
    fn from(error: StoreError) -> Self {
        Self::Fault(error)
    }
}

/// Limit at which counts for status output stop.
pub(crate) const COUNTED_MAX: usize = 10_000;
/// Maximum number of corrupt rows that one scan skips.
pub(crate) const DAMAGED_SKIPPED_MAX: usize = 240;

/// The result of a read that skips corrupt rows.
pub(crate) struct ReadableRows<T> {
    /// (row key, decoded row).
    pub(crate) rows: Vec<(Vec<u8>, T)>,
    /// Row keys of the corrupt rows in between.
    pub(crate) damaged: Vec<Vec<u8>>,
    /// Where to continue. None at the end of the range.
    pub(crate) next: Option<Vec<u8>>,
}

/// What [`RowsExt::scan_readable`] calls for each row: (row key, value).
pub(crate) type TryVisit<'a> = dyn FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, StoreError> + 'a;

/// Returns the smallest row key that is greater than `row_key`.
pub(crate) fn after(row_key: &[u8]) -> Vec<u8> {
    [row_key, &[0]].concat()
}

/// The bucket that a call acts on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Bucket {
    pub(crate) id: BucketId,
    pub(crate) volume: VolumeName,
    pub(crate) name: BucketName,
    /// The canonical id of its owner.
    pub(crate) owner: UserId,
    pub(crate) quota: Quota,
    /// `None` if versioning was never enabled or suspended. Each key then has one version.
    pub(crate) versioning: Option<Versioning>,
    pub(crate) lock: Option<ObjectLock>,
    /// Whether the changes of its keys are written to a journal.
    pub(crate) has_journal: bool,
    /// Whether it has replication rules.
    pub(crate) is_replicated: bool,
    /// The source of this call's changes, which is recorded in the journal.
    pub(crate) changed_by: Option<Box<ChangeSource>>,
    pub(crate) snapshots: BucketSnapshots,
}

impl Bucket {
    /// Clears the version id and arrival time if the bucket is unversioned. A link to a snapshot is
    /// unversioned even if the snapshot's objects have version ids.
    pub(crate) fn hide_version(&self, head: &mut KeyHead) {
        if self.versioning.is_none() {
            (head.version, head.arrived_ms) = (None, None);
        }
    }

    /// Whether each write of a key adds a version with an id.
    pub(crate) fn is_versioning_enabled(&self) -> bool {
        self.versioning.is_some_and(|versioning| versioning.is_enabled)
    }
}

/// The cluster-wide values that every call is checked against, and the defaults for buckets.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ClusterSettings {
    /// Counts changes of users and access keys.
    pub(crate) access_version: u64,
    pub(crate) defaults: DefaultsRow,
    /// Whether the log entry being applied predates feature level 6. Its stored reply must stay
    /// byte-identical, so it must not contain [`wire::storage::block::Replication::PinnedOne`].
    pub(crate) is_before_pinning: bool,
}

/// Typed reads on top of `Rows`.
pub(crate) trait RowsExt: Rows {
    /// Returns the decoded row.
    fn row<T: DeserializeOwned>(
        &self,
        table: Table,
        row_key: &[u8],
    ) -> Result<Option<T>, StoreError> {
        match self.value(table, row_key)? {
            Some(value) => decode(table, row_key, &value).map(Some),
            None => Ok(None),
        }
    }

    /// Returns the rows of `[from, to)`, at most `count_max`, as (row key, decoded row).
    fn rows<T: DeserializeOwned>(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        count_max: usize,
    ) -> Result<Vec<(Vec<u8>, T)>, StoreError> {
        let mut rows = Vec::new();
        let mut fault = None;
        if count_max == 0 {
            return Ok(rows);
        }

        self.scan(table, from, to, &mut |row_key, value| {
            match decode(table, row_key, value) {
                Ok(row) => rows.push((row_key.to_vec(), row)),
                Err(error) => {
                    fault = Some(error);
                    return ControlFlow::Break(());
                }
            }
            if rows.len() == count_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        fault.map_or(Ok(rows), Err)
    }

    /// Calls `visit` for the readable rows of `[from, to)` until it breaks, and returns the row
    /// keys of the corrupt rows. Fails if there are more than [`DAMAGED_SKIPPED_MAX`].
    ///
    /// Never call this from `apply`: corruption is local to a replica, so replicas would diverge.
    fn scan_readable(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut TryVisit<'_>,
    ) -> Result<Vec<Vec<u8>>, StoreError> {
        let mut damaged: Vec<Vec<u8>> = Vec::new();
        let mut from = from.to_vec();
        loop {
            let mut fault = None;
            let scanned =
                self.scan(table, &from, to, &mut |row_key, value| match visit(row_key, value) {
                    Ok(step) => step,
                    Err(error) => {
                        fault = Some(error);
                        ControlFlow::Break(())
                    }
                });

            match scanned.and(fault.map_or(Ok(()), Err)) {
                Ok(()) => return Ok(damaged),
                Err(StoreError::Corrupt { table: at, row_key })
                    if at == table.name() && damaged.len() < DAMAGED_SKIPPED_MAX =>
                {
                    from = after(&row_key);
                    damaged.push(row_key);
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Like [`RowsExt::rows`], but skips rows that cannot be read.
    fn readable_rows<T: DeserializeOwned>(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        count_max: usize,
    ) -> Result<ReadableRows<T>, StoreError> {
        let mut rows: Vec<(Vec<u8>, T)> = Vec::new();
        let damaged = self.scan_readable(table, from, to, &mut |row_key, value| {
            rows.push((row_key.to_vec(), decode(table, row_key, value)?));
            Ok(if rows.len() >= count_max {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            })
        })?;

        let next =
            rows.last().filter(|_| rows.len() >= count_max).map(|(row_key, _)| after(row_key));
        Ok(ReadableRows { rows, damaged, next })
    }

    /// Returns the first row key of `[from, to)`, even if its row is unreadable.
    fn first_row_key(
        &self,
        table: Table,
        from: &[u8],
        to: &[u8],
    ) -> Result<Option<Vec<u8>>, StoreError> {
        match self.seek(table, from, Some(to)) {
            Err(StoreError::Corrupt { row_key, .. }) => Ok(Some(row_key)),
            found => Ok(found?.map(|(row_key, _)| row_key)),
        }
    }

    /// Counts the readable rows of a table, up to `COUNTED_MAX`.
    fn count_rows(&self, table: Table) -> Result<u64, StoreError> {
        let mut count = 0;
        self.scan_readable(table, &[], None, &mut |_, _| {
            count += 1;
            Ok(if count >= COUNTED_MAX {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            })
        })?;
        Ok(count as u64)
    }

    fn current(&self) -> Result<ClusterSettings, StoreError> {
        Ok(ClusterSettings {
            access_version: self.row(META, META_ACCESS_VERSION)?.unwrap_or(0),
            defaults: self.row(META, META_DEFAULTS)?.unwrap_or_default(),
            is_before_pinning: false,
        })
    }
}

impl<R: Rows + ?Sized> RowsExt for R {}

/// The context in which one command is applied.
pub(crate) struct Txn<'a, 'b> {
    pub(crate) batch: &'a mut WriteBatch<'b>,
    /// The command's Raft index.
    pub(crate) index: u64,
    /// The feature level at which the command was logged, and by whose rules it is applied.
    pub(crate) level: FeatureLevel,
    /// The command's time (see `cluster::time`).
    pub(crate) now_ms: UnixMs,
    /// The modification time of the versions that it adds. See [`Self::backdate`].
    pub(crate) modified_ms: UnixMs,
    /// The rename time that those versions had in their source store.
    pub(crate) renamed_ms: Option<UnixMs>,
    /// The times that the command supplied, if it backdates its versions.
    pub(crate) given_time: Option<GivenTime>,
    /// The time from which a default retention counts. It is later than `now_ms` while the clock is
    /// behind.
    pub(crate) retention_ms: UnixMs,
    /// The latest time of any command so far. It orders versions.
    order_ms: UnixMs,
    pub(crate) current: ClusterSettings,
    /// Usage deltas of earlier commands in this batch, which are not in the rows yet.
    pub(crate) pending: &'a UsageDeltas,
    /// Usage deltas of this command. They are kept only if it succeeds.
    pub(crate) usage: UsageDeltas,
    /// Whether quota checks are skipped for the rest of the command.
    pub(crate) ignores_quotas: bool,
    /// In a secondary OM group: the directory entry of the bucket that the command may create.
    reservation: Option<Box<DirectoryEntry>>,
    ordinal: u32,
    rows_written: usize,
}

impl Txn<'_, '_> {
    pub(crate) fn put<T: Serialize>(
        &mut self,
        table: Table,
        row_key: &[u8],
        row: &T,
    ) -> Result<(), StoreError> {
        self.put_bytes(table, row_key, &encode(row))
    }

    pub(crate) fn put_bytes(
        &mut self,
        table: Table,
        row_key: &[u8],
        value: &[u8],
    ) -> Result<(), StoreError> {
        self.rows_written += 1;
        if [KEY, VERSION].contains(&table) {
            return self.batch.put(table, row_key, &objects::short_row::shorten(value));
        }
        self.batch.put(table, row_key, value)
    }

    pub(crate) fn delete(&mut self, table: Table, row_key: &[u8]) -> Result<bool, StoreError> {
        self.rows_written += 1;
        self.batch.delete(table, row_key)
    }

    /// Deletes a row that may be corrupt. See [`WriteBatch::discard`].
    pub(crate) fn discard(&mut self, table: Table, row_key: &[u8]) -> Result<bool, StoreError> {
        self.rows_written += 1;
        self.batch.discard(table, row_key)
    }

    /// Returns the id of a session or subscription that this command creates.
    pub(crate) fn new_id(&self) -> u64 {
        self.current.defaults.group.id(self.index)
    }

    /// Rows written so far.
    pub(crate) fn rows_written(&self) -> usize {
        self.rows_written
    }

    /// A number unique within this command, for row keys of queues.
    pub(crate) fn next_ordinal(&mut self) -> u32 {
        self.ordinal += 1;
        self.ordinal - 1
    }

    /// Returns the version that this command creates.
    pub(crate) fn version(&self) -> VersionId {
        VersionId { index: self.index, ordinal: 0, order_ms: None }
    }

    /// Gives the versions that this command adds the timestamps that they had in another store.
    /// Their sort order and default retention still derive from the command's time. `attributes`
    /// are those of the new object, or `None` for a delete marker.
    pub(crate) fn backdate(
        &mut self,
        bucket: &Bucket,
        given: Option<GivenTime>,
        attributes: Option<&KeyAttributes>,
    ) -> Result<(), Rejection> {
        let Some(given) = given else { return Ok(()) };
        if given.is_replica() && attributes.is_some_and(|it| !it.is_replica()) {
            let message = "only a replica can be given the time of its original";
            return Err(Rejection::Invalid(message.to_owned()));
        }
        if given.is_replica() && !bucket.is_versioning_enabled() {
            return Ok(());
        }

        let (modified_ms, renamed_ms) = given.times();
        self.modified_ms = modified_ms.min(self.now_ms);
        self.renamed_ms = renamed_ms.map(|renamed_ms| renamed_ms.min(self.now_ms));
        self.given_time = Some(given);
        Ok(())
    }

    /// Returns the version that this command gives a key. It sorts above all earlier ones.
    pub(crate) fn key_version(&self, bucket: &Bucket) -> VersionId {
        self.key_version_at(bucket, self.modified_ms)
    }

    /// Like [`Self::key_version`], for a version with this modification time.
    pub(crate) fn key_version_at(&self, bucket: &Bucket, modified_ms: UnixMs) -> VersionId {
        let needs_order = bucket.versioning.is_some() && self.order_ms > modified_ms;
        VersionId { order_ms: needs_order.then_some(self.order_ms), ..self.version() }
    }
}

impl Rows for Txn<'_, '_> {
    fn value(&self, table: Table, row_key: &[u8]) -> Result<Option<RowBytes>, StoreError> {
        self.batch.value(table, row_key)
    }

    fn scan(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut store::RowVisitor<'_>,
    ) -> Result<(), StoreError> {
        self.batch.scan(table, from, to, visit)
    }

    fn scan_back(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut store::RowVisitor<'_>,
    ) -> Result<(), StoreError> {
        self.batch.scan_back(table, from, to, visit)
    }
}

/// Returns the end of the range of row keys that begin with `prefix`.
pub(crate) fn end_of(prefix: &[u8]) -> Vec<u8> {
    encoding::after_prefix(prefix).unwrap_or_else(|| vec![0xff; prefix.len() + 1])
}

//! The rows of an SCM that was restored from a backup.
//!
//! The datanodes have lived on since the backup. They hold newer containers, newer generations and
//! higher deletion numbers, and the one with the highest may be absent. So a restore continues all
//! numbers at a *floor* that none of them can have reached, and replicas at or below the floor are
//! adopted when they are reported.
//!
//! Invariants:
//! * No container, generation, lease or deletion number of the lost group is given again.
//! * Every VALID replica is sent a deletion above the floor, if only an empty one. So the replicas
//!   of a container end with equal deletion numbers.
//! * Until the restore is confirmed, no block or replica is deleted. The leader copies replicas only
//!   to datanodes that have no file of the container.
//! * Adoption removes no replica from a row, and it never brings back a retired container.
//!
//! Not here: which reports are proposed, and orders to datanodes (`crate::restore`).

use std::ops::ControlFlow;

use consensus::Restoration;
use store::{Rows, StoreError, WriteBatch};
use wire::clock::UnixMs;
use wire::ids::{ContainerId, DatanodeId, Generation, OmGroupId};
use wire::scm::ContainerState;
use wire::storage::block::Replication;

use super::container::{FIRST_GENERATION, new_row, save_container};
use super::{Reply, advance_clock, last_number};
use crate::command::{AdoptReplicas, Command, FoundReplica};
use crate::schema::{
    CONTAINER, ContainerRow, DELETION, DeletionRow, META, ReplicaRow, ReplicaState, RestoreRow,
    container, deletion_key, group_key, load, meta, parse_number, save, scan,
};

/// How many numbers are skipped if the clock is behind the backup. As milliseconds this is 50 days.
const NUMBERS_SKIPPED: u64 = 1 << 32;
/// How many ids of token keys are skipped at least. One key is made each day.
const TOKEN_KEYS_SKIPPED: u64 = 1 << 12;
/// Maximum number of container rows that a restore holds in memory.
const PAGE_ROWS_MAX: usize = 4096;

/// Returns the last restore, if there was one.
pub(crate) fn last_restore(rows: &impl Rows) -> Result<Option<RestoreRow>, StoreError> {
    load(rows, META, meta::RESTORE)
}

/// Whether a restore waits for its confirmation.
pub(crate) fn is_unconfirmed(rows: &impl Rows) -> Result<bool, StoreError> {
    Ok(last_restore(rows)?.is_some_and(|restore| !restore.is_confirmed))
}

impl Command {
    /// Whether it deletes or moves data, and so must wait until a restore is confirmed.
    pub(crate) fn awaits_confirmation(&self) -> bool {
        matches!(
            self,
            Self::LogDeletions(_)
                | Self::RetireContainer(_)
                | Self::DeleteReplicas(_)
                | Self::BeginCoding(_)
                | Self::EndCoding(_)
                | Self::DiscardStandby(_)
        )
    }
}

/// Prepares the rows of a backup for datanodes that are ahead of them.
pub(super) fn begin(
    batch: &mut WriteBatch<'_>,
    restoration: Restoration,
) -> Result<(), StoreError> {
    let Restoration { now_ms, floor, .. } = restoration;
    let is_confirmed = restoration.is_confirmed && !is_unconfirmed(batch)?;

    // No number grows faster than the time in milliseconds. A floor that follows the time is also
    // above the numbers of an earlier restore from the same backup.
    let mut highest = last_restore(batch)?.map_or(0, |restore| restore.floor);
    for name in [meta::CLOCK, meta::LAST_CONTAINER, meta::LAST_LEASE] {
        highest = highest.max(last_number(batch, name)?);
    }
    let floor = if floor > highest { floor } else { highest + NUMBERS_SKIPPED };

    let last_container = ContainerId(last_number(batch, meta::LAST_CONTAINER)?);
    save(batch, META, meta::RESTORE, &RestoreRow { floor, last_container, is_confirmed })?;
    save(batch, META, meta::LAST_CONTAINER, &floor)?;
    save(batch, META, meta::LAST_LEASE, &floor)?;
    for group in (0..OmGroupId::COUNT_MAX).map(OmGroupId) {
        batch.delete(META, &group_key(meta::DELETION_BATCH, group))?;
    }

    // The ids of token keys have only 32 bits, so they follow the minutes.
    let last_key = last_number(batch, meta::LAST_TOKEN_KEY)? + TOKEN_KEYS_SKIPPED;
    save(batch, META, meta::LAST_TOKEN_KEY, &last_key.max(floor / 60_000))?;

    // The logged deletions may name blocks that OM's older backup still needs. Reconciliation finds
    // the others again.
    let mut deleted_through = Vec::new();
    while let Some((row_key, _)) = batch.seek(DELETION, &deleted_through, None)? {
        batch.delete(DELETION, &row_key)?;
        deleted_through = row_key;
    }

    let mut from = ContainerId(0);
    loop {
        let mut page = Vec::new();
        scan(batch, CONTAINER, &from.to_be_bytes(), None, |row_key, row: ContainerRow| {
            page.push((ContainerId(parse_number(CONTAINER, row_key)?), row));
            let is_full = page.len() == PAGE_ROWS_MAX;
            Ok(if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        let Some((last, _)) = page.last() else { return Ok(()) };

        from = ContainerId(last.0 + 1);
        for (id, row) in page {
            restore_container(batch, id, row, floor, now_ms)?;
        }
    }
}

fn restore_container(
    batch: &mut WriteBatch<'_>,
    id: ContainerId,
    mut row: ContainerRow,
    floor: u64,
    now_ms: UnixMs,
) -> Result<(), StoreError> {
    row.skip_to(floor);
    if row.is_retired() {
        return save_container(batch, id, &row);
    }

    if row.state == ContainerState::Open {
        row.close(now_ms);
    }

    // A replica that was being copied or dropped may be the only one by now. An INVALID one is
    // given up only after a read-back.
    for replica in row.replicas.iter_mut().filter(|replica| replica.state != ReplicaState::Valid) {
        (replica.state, replica.source) = (ReplicaState::Invalid, None);
    }

    level_deletions(batch, id, &mut row)?;
    save_container(batch, id, &row)
}

/// Logs an empty deletion unless one is pending. A replica continues from the purged number when it
/// does a deletion, so all replicas then reach the same number.
fn level_deletions(
    batch: &mut WriteBatch<'_>,
    id: ContainerId,
    row: &mut ContainerRow,
) -> Result<(), StoreError> {
    if row.purged_deletion < row.last_deletion {
        return Ok(());
    }
    row.last_deletion += 1;
    save(batch, DELETION, &deletion_key(id, row.last_deletion), &DeletionRow { blocks: Vec::new() })
}

/// Lists the replicas that a datanode has reported and the restored rows do not know.
pub(super) fn adopt(
    batch: &mut WriteBatch<'_>,
    command: &AdoptReplicas,
) -> Result<Reply, StoreError> {
    let Some(restore) = last_restore(batch)? else { return Ok(Reply::Done) };
    let now_ms = advance_clock(batch, command.now_ms)?;

    for found in &command.replicas {
        let (id, datanode) = (found.container, command.datanode);
        let known = container(batch, id)?;
        let Some(state) = restore.adoption(known.as_ref(), datanode, found) else { continue };

        let mut row = match known {
            Some(row) => row,
            None => match adopt_container(batch, found, vec![datanode], restore.floor, now_ms)? {
                Some(row) => row,
                None => continue,
            },
        };
        if row.replication.code() != found.replication.code() && state == ReplicaState::Valid {
            row.replication = found.replication;
        }

        let (generation, index) = (found.generation, found.shard.map_or(0, |shard| shard.index));
        row.replicas.retain(|replica| replica.datanode != datanode);
        row.replicas.push(ReplicaRow { datanode, generation, index, state, source: None });
        if state == ReplicaState::Valid {
            level_deletions(batch, id, &mut row)?;
        }
        save_container(batch, id, &row)?;
    }
    Ok(Reply::Done)
}

/// Returns the row of a container that the backup did not know, and links it to its origin. None
/// if its origin is retired.
fn adopt_container(
    batch: &mut WriteBatch<'_>,
    found: &FoundReplica,
    members: Vec<DatanodeId>,
    floor: u64,
    now_ms: UnixMs,
) -> Result<Option<ContainerRow>, StoreError> {
    let mut row = new_row(batch, found.replication, members, FIRST_GENERATION, now_ms)?;
    row.close(now_ms);
    row.skip_to(floor);
    let origin = found.shard.map(|shard| shard.origin).filter(|origin| *origin != found.container);
    let Some(origin) = origin else { return Ok(Some(row)) };

    // The leader lets the shards serve once it has enough of them. If the origin is unknown too,
    // nothing else could.
    let mut origin_row = match container(batch, origin)? {
        Some(origin_row) if origin_row.is_retired() => return Ok(None),
        Some(origin_row) => {
            row.state = ContainerState::Standby;
            origin_row
        }
        None => {
            row.state = ContainerState::Closed;
            let (state, replication) = (ContainerState::Standby, Replication::Three);
            ContainerRow { state, replication, replicas: Vec::new(), ..row.clone() }
        }
    };
    origin_row.coding.coded.push(found.container);
    save_container(batch, origin, &origin_row)?;
    row.coding.origin = Some(origin);
    Ok(Some(row))
}

/// Lets deletions and moves go on.
pub(super) fn confirm(batch: &mut WriteBatch<'_>) -> Result<Reply, StoreError> {
    if let Some(restore) = last_restore(batch)? {
        save(batch, META, meta::RESTORE, &RestoreRow { is_confirmed: true, ..restore })?;
    }
    Ok(Reply::Done)
}

impl RestoreRow {
    /// Returns the state in which a reported replica must be listed, or `None` if the container's
    /// row stays as it is.
    pub(crate) fn adoption(
        &self,
        row: Option<&ContainerRow>,
        datanode: DatanodeId,
        found: &FoundReplica,
    ) -> Option<ReplicaState> {
        if !self.predates(found) {
            return None;
        }
        let Some(row) = row else { return found.is_readable.then_some(ReplicaState::Valid) };
        if row.is_retired() {
            return None;
        }

        // A replica that cannot be read now may be readable after its datanode's next start.
        // Without a row it would be dropped as a stray.
        let listed = row.replicas.iter().find(|replica| replica.datanode == datanode);
        if !found.is_readable {
            return listed.is_none().then_some(ReplicaState::Invalid);
        }

        // An empty stand-in for a replica does not know how its container is coded.
        if row.replication.code() != found.replication.code() && row.valid().count() > 0 {
            return None;
        }

        // A copy is made only of a sealed container, and it is reported only once it is verified.
        // The first replicas of a container may have missed writes, but that matters only if the
        // backup has keys in the container.
        let is_adoptable = if found.generation > row.generation {
            listed.is_none_or(|listed| match listed.state {
                ReplicaState::Invalid => listed.generation.0 <= self.floor,
                _ => listed.generation < found.generation,
            })
        } else {
            listed.is_none()
                && found.container.number() > self.last_container.0
                && (found.is_sealed || row.state == ContainerState::Closing || row.is_coded())
        };
        is_adoptable.then_some(ReplicaState::Valid)
    }

    /// Whether a replica was made before the restore and has not done a deletion since. All others
    /// have been evaluated by the restored SCM.
    pub(crate) fn predates(&self, found: &FoundReplica) -> bool {
        let id = found.container;
        let number = if wire::planted::floor_counts_group_bits() { id.0 } else { id.number() };
        (1..=self.floor).contains(&number)
            && (FIRST_GENERATION.0..=self.floor).contains(&found.generation.0)
            && found.deletion_done <= self.floor
    }
}

impl ContainerRow {
    /// Continues generations and deletion numbers above `floor`, with no deletion pending.
    fn skip_to(&mut self, floor: u64) {
        self.last_generation = self.last_generation().max(Generation(floor));
        self.last_deletion = self.last_deletion.max(floor);
        self.purged_deletion = self.last_deletion;
    }
}

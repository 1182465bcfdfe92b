//! Deletes blocks by hole punching, seals containers and drops replicas, as SCM requests.
//!
//! Many blocks share one container file, so a block's space is freed by punching a hole where its
//! *extent*, its range of the file, was. That takes two updates which cannot be atomic, one to the
//! index and one to the file. If the hole came first, a crash would leave a row that points to
//! zeros, which looks like corruption. If the row were simply removed first, a crash would leak the
//! space. In addition, a reader may still be streaming the block, or a delayed write of it may
//! still arrive.
//!
//! # The steps
//!
//! SCM sends *deletion transactions*: lists of block ids, numbered consecutively per container.
//! Suppose that transaction 7 deletes block B while a client is reading it.
//!
//! 1. If B could still be written, because the replica is open or under repair, B's id is recorded
//!    as deleted. From now on a write of B is rejected, including one that is already in progress.
//! 2. One durable index commit removes B's row, adds a *pending punch* row with its extent, and
//!    stores the deleted id and the number 7. New readers no longer find B, and the datanode
//!    reports transaction 7 as done.
//! 3. The extent is punched and the file synced. Normally that happens immediately, but the
//!    client's read has *pinned* B (it holds a reference count), so a periodic job does it after
//!    the read. Punching also waits while the replica is being sent to another datanode.
//! 4. A non-durable commit removes the pending punch.
//!
//! After a crash before step 2, SCM resends the transaction. After a later crash, the pending punch
//! is found and executed again. That is harmless, because offsets in a file are never reused.
//!
//! All waiting transactions share the commit of step 2, and each file is synced once. On a file
//! system without hole punching, extents are overwritten with zeros, and `compaction` frees the
//! space later by rewriting the file.
//!
//! # Invariants
//!
//! A punch is irreversible, so the index alone is not trusted to say where a block is:
//!
//! * If neither its header nor its trailer identifies the block, an extent is punched only if it
//!   starts with zeros, as after an interrupted punch, and the file's header does not identify
//!   another replica.
//! * Such an extent, or one that was only partly written, may have another block inside its
//!   recorded range. So it is punched only up to the next extent header.
//!
//! Transactions are applied in order, and repeating one has no effect.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use platform::disk::OpenMode;
use platform::reserve::with_reserve;
use wire::clock::UnixMs;
use wire::ids::{ContainerId, Generation, LocalId};

use crate::block::stored_block::ExtentReader;
use crate::disk::Disk;
use crate::disk::container::{BlockDeletion, Container};
use crate::error::BlockError;
use crate::format::extent::{Extent, PAGE_BYTES, encode_seal};
use crate::format::file_names::file_name;
use crate::index::{IndexBatch, IndexError};
use crate::metrics;

/// SCM's command to apply one deletion transaction.
pub(crate) struct DeletionCommand {
    pub(crate) container: Arc<Container>,
    pub(crate) transaction: u64,
    pub(crate) blocks: Vec<LocalId>,
    /// All transactions up to this one were applied here, even if the index that recorded them is
    /// lost. SCM purges a transaction only after every replica has reported it.
    pub(crate) purged: u64,
}

/// Deletes blocks durably. Their space is freed once their readers have finished. SCM resends any
/// command that was not applied.
pub(crate) fn delete_blocks(disk: &Disk, commands: Vec<DeletionCommand>) -> Result<(), BlockError> {
    let mut by_container = BTreeMap::<_, Vec<_>>::new();
    for command in commands {
        by_container.entry(command.container.id()).or_default().push(command);
    }

    let (mut batch, mut deletions) = (IndexBatch::default(), Vec::new());
    let writer = disk.index_writer.lock();
    disk.check_index_space()?;
    for (id, commands) in by_container {
        disk.check(id)?;
        deletions.extend(prepare(commands, &mut batch));
    }
    if deletions.is_empty() {
        return Ok(());
    }
    disk.flush_index_with(batch, true, &deletions)?;
    wire::failpoint::hit("datanode_delete_intent");
    drop(writer);

    for deletion in &deletions {
        metrics::blocks_deleted(deletion.removed.len() as u64);
        deletion.container.forget_unreadable(|local| deletion.blocks.contains(&local));
        disk.changed(deletion.container.id());
    }
    deletions.iter().try_for_each(|deletion| punch_deleted(&deletion.container))
}

/// Adds the commands for one container to a batch. Transactions are applied only in sequence,
/// because the recorded number implies that all earlier ones are done. The caller holds the index
/// writer.
fn prepare(mut commands: Vec<DeletionCommand>, batch: &mut IndexBatch) -> Option<BlockDeletion> {
    commands.sort_by_key(|command| command.transaction);
    let container = commands.first()?.container.clone();
    let (id, mut state) = (container.id(), container.state.lock());
    let (mut transaction, mut blocks) = (state.deletion_done, BTreeSet::new());
    for command in commands.iter().filter(|command| Arc::ptr_eq(&command.container, &container)) {
        if command.transaction == transaction.max(command.purged) + 1 {
            transaction = command.transaction;
            blocks.extend(&command.blocks);
        } else if command.transaction > transaction {
            tracing::warn!(container = %id, "a deletion is waiting for an earlier one");
        }
    }
    // The rows of the index may describe a file that has replaced this one.
    if state.is_dropped || transaction == state.deletion_done {
        return None;
    }

    // Record the ids as deleted before looking them up. A concurrent write then either completes
    // later and is rejected, or has completed already and is found. OM never reuses an id, so they
    // can stay recorded even if the commit fails.
    let rows = blocks.iter().map(|local| (id, *local));
    if state.tracks_deleted_ids() {
        state.deleted.extend(&blocks);
        batch.put_deleted.extend(rows.clone());
    }
    batch.remove_blocks.extend(rows);
    let recent: Vec<_> = blocks.iter().map(|local| state.recent.get(local).copied()).collect();
    let mut quarantined = state.quarantined.clone();
    quarantined.retain(|(local, _)| blocks.contains(local));
    drop(state);

    // A damaged row does not tell what to punch. The block is deleted, but its space is not freed.
    let find = |(local, recent): (&LocalId, Option<Extent>)| {
        Some((*local, recent.or_else(|| container.disk.index.block(id, *local).ok()?)?))
    };
    let removed: Vec<_> = blocks.iter().zip(recent).filter_map(find).collect();
    let to_punch = removed.iter().chain(&quarantined);
    batch.put_pending_punches.extend(to_punch.map(|(local, extent)| (id, *local, *extent)));
    batch.remove_quarantined.extend(quarantined.iter().map(|(_, extent)| (id, extent.offset)));
    Some(BlockDeletion { container, transaction, blocks, removed, quarantined })
}

/// Punches the extents of deleted blocks that have no readers left.
pub(crate) fn punch_deleted(container: &Arc<Container>) -> Result<(), BlockError> {
    let disk = &container.disk;
    disk.check(container.id())?;

    // The lock prevents two calls from taking the same extents.
    let _writer = disk.index_writer.lock();
    let due: Vec<(LocalId, Extent)> = {
        let state = container.state.lock();
        // A copy made from this replica must find all blocks that existed when it began.
        if state.is_dropped || state.fetches > 0 {
            return Ok(());
        }
        state
            .to_punch
            .iter()
            .filter(|(local, _)| !state.pins.contains_key(local))
            .copied()
            .collect()
    };
    if due.is_empty() {
        return Ok(());
    }

    let file = container.file()?;
    for (local, extent) in &due {
        let size = punchable_bytes(container, *local, extent)?;
        if size > 0 {
            // ZFS rewrites a record that is only partly inside the hole.
            let punched = with_reserve(&*disk.io, || file.punch(extent.offset, size));
            punched.map_err(|error| disk.io_failed("punch a block", error))?;
        }
    }
    disk.sync("sync a punched container", container.id(), || file.sync_all())?;
    wire::failpoint::hit("datanode_delete_punched");

    let offsets: BTreeSet<u64> = due.iter().map(|(_, extent)| extent.offset).collect();
    {
        let mut state = container.state.lock();
        state.to_punch.retain(|(_, extent)| !offsets.contains(&extent.offset));
        (state.retained, state.punched_ns) = (None, wire::clock::steady_ns());
    }
    disk.record_free();
    disk.mark_dirty(container);
    let batch = IndexBatch {
        remove_pending_punches: due
            .iter()
            .map(|(_, extent)| (container.id(), extent.offset))
            .collect(),
        ..IndexBatch::default()
    };
    // This need not be durable: a pending punch that reappears after a crash is processed again.
    disk.flush_index_with(batch, false, &[])
}

/// Returns how many bytes at the start of a deleted block's extent can be punched safely. This
/// keeps a wrong index row from destroying another block.
fn punchable_bytes(
    container: &Arc<Container>,
    local: LocalId,
    extent: &Extent,
) -> Result<u64, BlockError> {
    let reader = ExtentReader::new(container, local, *extent)?;
    if reader.has_header()? || reader.has_trailer()? {
        // In a legacy file, a repaired block can lie in the unwritten remainder of a torn extent.
        let is_torn = extent.length == 0;
        return if is_torn { reader.bytes_before_next_header() } else { Ok(extent.size) };
    }
    // A crash may have interrupted its punch.
    let head = reader.read(0, container.layout.header_bytes() as u64)?;
    if head.as_ref().is_some_and(|head| head.iter().all(|byte| *byte == 0)) {
        let is_another = container.is_another_file(&*container.file()?);
        return if is_another { Ok(0) } else { reader.bytes_before_next_header() };
    }

    // One bad sector can destroy both header and trailer of a small block. That only leaks its
    // space.
    let (head, salt) = (head.unwrap_or_default(), &container.header.salt);
    if container.layout.decode_header(&head, extent.offset, salt).is_some() {
        container.record_damage("the extent of a deleted block belongs to another block: kept");
    } else {
        tracing::info!(block = %container.block(local), "kept the space of a damaged extent");
    }
    Ok(0)
}

/// Stops accepting blocks, and seals the container durably if no write is in progress. Call it
/// again until the container is sealed.
pub(crate) fn close(container: &Arc<Container>) -> Result<(), BlockError> {
    let disk = &container.disk;
    disk.check(container.id())?;

    {
        let mut state = container.state.lock();
        state.is_closing = true;
        if state.is_sealed || state.is_dropped || !state.in_flight.is_empty() {
            return Ok(());
        }
    }

    disk.flush_index(true)?;
    seal(container)
}

/// Truncates unused space and writes the seal. The index must be durable, and no write may be in
/// progress.
pub(crate) fn seal(container: &Arc<Container>) -> Result<(), BlockError> {
    let disk = &container.disk;
    // The lock keeps the file from being grown or zero-filled meanwhile. Later attempts see that it
    // is sealed.
    let _growth = container.growth.lock();
    let end = {
        let state = container.state.lock();
        if state.is_sealed || state.is_dropped {
            return Ok(());
        }
        state.next_offset
    };

    let file = container.file()?;
    if state_end(container) > end {
        with_reserve(&*disk.io, || file.set_length(end))
            .map_err(|error| disk.io_failed("cut a container", error))?;
    }
    let seal = encode_seal(&container.header, end, 0);
    with_reserve(&*disk.io, || file.write_at(PAGE_BYTES, &[&seal]))
        .map_err(|error| disk.io_failed("seal a container", error))?;
    disk.sync("seal a container", container.id(), || file.sync_data())?;
    wire::failpoint::hit("datanode_container_sealed");

    {
        let mut state = container.state.lock();
        state.is_sealed = true;
        state.deleted = Default::default();
        (state.allocated_end, state.zeroed_end) = (end, end);
    }
    disk.mark_dirty(container);
    disk.changed(container.id());
    tracing::info!(container = %container.id(), "container sealed");

    // The seal rejects every write, so the rows of deleted ids are no longer needed. This need not
    // be durable: rows that reappear do no harm.
    let _writer = disk.index_writer.lock();
    let batch = IndexBatch { clear_deleted: Some(container.id()), ..IndexBatch::default() };
    if let Err(error) = disk.flush_index_with(batch, false, &[]) {
        tracing::warn!(
            container = %container.id(),
            %error,
            "barred ids of a sealed container keep their rows"
        );
    }
    Ok(())
}

fn state_end(container: &Container) -> u64 {
    container.state.lock().allocated_end
}

/// Drops a replica. The tombstone is durable before the file is removed.
pub(crate) fn drop_replica(container: &Arc<Container>, now_ms: UnixMs) -> Result<(), BlockError> {
    let disk = &container.disk;
    disk.check(container.id())?;
    container.state.lock().is_dropped = true;
    disk.drop_replica(container.id(), container.header.generation, now_ms)?;
    remove_file(disk, container.id())?;
    tracing::info!(container = %container.id(), "container replica dropped");
    Ok(())
}

/// Drops what a disk still has of a replica that is not in service: its rows, its file, or both.
pub(crate) fn drop_leftovers(
    disk: &Disk,
    id: ContainerId,
    generation: Generation,
    now_ms: UnixMs,
) -> Result<(), BlockError> {
    disk.check(id)?;
    let has_file = match disk.io.open(&file_name(id), OpenMode::Existing) {
        Ok(_) => true,
        Err(error) if error.kind() == io::ErrorKind::NotFound => false,
        // The disk may be fine, for example if the process cannot open more files.
        Err(error) => return Err(BlockError::from_io(error)),
    };

    let row = disk.index.container(id);
    // A damaged row counts as present.
    let has_row = match row {
        Ok(row) => row.is_some(),
        Err(IndexError::Corrupt(_)) => true,
        Err(error) => return Err(BlockError::Index(error.to_string())),
    };

    if has_file || has_row {
        disk.drop_replica(id, generation, now_ms)?;
    }
    if has_file {
        remove_file(disk, id)?;
        tracing::info!(container = %id, "deleted the file of a lost replica");
    }
    Ok(())
}

fn remove_file(disk: &Disk, id: ContainerId) -> Result<(), BlockError> {
    let removed = match disk.io.remove(&file_name(id)) {
        // The file was already removed externally.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| disk.io.sync_names()),
    };
    disk.record_free();
    removed.map_err(|error| disk.io_failed("remove a container", error))
}

//! Carries out SCM's orders to delete blocks, seal containers and drop replicas.
//!
//! A deletion has four steps, and a crash after any of them is safe. (1) One durable index commit
//! removes the rows, writes intents with the extents, bars the ids and records the transaction's
//! number, which is then reported as done. (2) Writes under way to those ids are refused. (3) After
//! the last reader has finished, the extent is punched and the hole synced. (4) The intent is
//! removed. Space is never reused, so punching again after a crash is harmless.
//!
//! Invariants:
//! * An extent is punched only if its header or trailer names the block, or if it begins with zeros.
//! * Repeating a deletion transaction changes nothing.

use std::io;
use std::sync::Arc;

use platform::disk::OpenMode;
use wire::clock::UnixMs;
use wire::ids::{ContainerId, Generation, LocalId};

use crate::container::{Container, file_name};
use crate::disk::Disk;
use crate::error::BlockError;
use crate::extent::{PAGE_BYTES, encode_seal};
use crate::index::{Extent, IndexBatch, IndexError};
use crate::metrics;
use crate::stored_block::ExtentReader;

/// A deletion that is being committed to the index.
pub(crate) struct BlockDeletion<'a> {
    pub(crate) container: &'a Arc<Container>,
    pub(crate) transaction: u64,
    /// Live blocks to remove.
    pub(crate) removed: Vec<(LocalId, Extent)>,
    /// Suspect extents with these ids. They can go as well, since OM has freed the ids.
    pub(crate) suspects: Vec<(LocalId, Extent)>,
}

/// Deletes `blocks` durably; their space is freed once their readers have finished. Transactions
/// must come in order, because the recorded number means that all earlier ones are done too. Those
/// up to `purged` were done here even if the index that recorded them is lost: SCM forgets a
/// transaction only after every replica has reported it.
pub(crate) fn delete_blocks(
    container: &Arc<Container>,
    transaction: u64,
    blocks: &[LocalId],
    purged: u64,
) -> Result<(), BlockError> {
    let disk = &container.disk;
    disk.check(container.id())?;
    {
        let _writer = disk.index_writer.lock();
        disk.check_index_space()?;

        // The ids are barred before the look-up. Then a write that is settled later is refused, and
        // one settled earlier is found. OM has freed the ids forever, so they stay barred even if
        // the rest fails.
        let (recent, suspects) = {
            let mut state = container.state.lock();
            // The rows of the index may describe a file that has replaced this one.
            if state.is_dropped {
                return Err(BlockError::NoContainer(container.id()));
            }
            if state.deletion_done >= transaction {
                return Ok(());
            }
            if state.deletion_done.max(purged) != transaction - 1 {
                return Err(BlockError::Refused(
                    container.id(),
                    "an earlier deletion is not done here",
                ));
            }
            if state.bars_deleted() {
                state.deleted.extend(blocks);
            }
            let recent: Vec<Option<Extent>> =
                blocks.iter().map(|local| state.recent.get(local).copied()).collect();
            let suspects = state.suspects.iter().filter(|(local, _)| blocks.contains(local));
            (recent, suspects.copied().collect::<Vec<_>>())
        };

        let mut removed = Vec::new();
        for (local, recent) in blocks.iter().zip(recent) {
            let indexed = disk.index.block(container.id(), *local);
            // A damaged row does not tell what to punch. The block is deleted, but its space is not
            // freed.
            let extent = recent.or(indexed.unwrap_or(None));
            removed.extend(extent.map(|extent| (*local, extent)));
        }

        let to_punch = removed.iter().chain(&suspects);
        let mut batch = IndexBatch {
            remove_blocks: blocks.iter().map(|local| (container.id(), *local)).collect(),
            put_intents: to_punch
                .map(|(local, extent)| (container.id(), *local, *extent))
                .collect(),
            remove_suspects: suspects
                .iter()
                .map(|(_, extent)| (container.id(), extent.offset))
                .collect(),
            ..IndexBatch::default()
        };
        if container.state.lock().bars_deleted() {
            batch.put_deleted = batch.remove_blocks.clone();
        }

        let deletion = BlockDeletion { container, transaction, removed, suspects };
        metrics::blocks_deleted(deletion.removed.len() as u64);
        disk.flush_index_with(batch, true, Some(&deletion))?;
        wire::failpoint::hit("datanode_delete_intent");
    }

    container.forget_unreadable(|local| blocks.contains(&local));
    disk.changed(container.id());
    punch_deleted(container)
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
        if is_punchable(container, *local, extent)? {
            let punched = file.punch(extent.offset, extent.size);
            punched.map_err(|error| disk.io_failed("punch a block", error))?;
        }
    }
    disk.sync("sync a punched container", container.id(), || file.sync_all())?;
    wire::failpoint::hit("datanode_delete_punched");

    container.state.lock().to_punch.retain(|entry| !due.contains(entry));
    let batch = IndexBatch {
        remove_intents: due.iter().map(|(_, extent)| (container.id(), extent.offset)).collect(),
        ..IndexBatch::default()
    };
    // This need not be durable: an intent that reappears after a crash is processed again.
    disk.flush_index_with(batch, false, None)
}

/// Checks that an extent belongs to the deleted block, so that a wrong index cannot destroy another
/// block.
fn is_punchable(
    container: &Arc<Container>,
    local: LocalId,
    extent: &Extent,
) -> Result<bool, BlockError> {
    let reader = ExtentReader::new(container, local, *extent)?;
    if reader.has_header()? || reader.has_trailer()? {
        return Ok(true);
    }
    let head = reader.read(0, container.layout.header_bytes() as u64)?;
    if head.as_ref().is_some_and(|head| head.iter().all(|byte| *byte == 0)) {
        return Ok(true);
    }

    // A bad sector takes both ends of a small block. That costs its space, and nothing else.
    let (head, salt) = (head.unwrap_or_default(), &container.header.salt);
    if container.layout.decode_header(&head, extent.offset, salt).is_some() {
        container.record_damage("the extent of a deleted block belongs to another block: kept");
    } else {
        tracing::info!(block = %container.block(local), "kept the space of a damaged extent");
    }
    Ok(false)
}

/// Stops taking blocks and seals the container durably once no write is under way. Call it again
/// until it is sealed.
///
/// Writes get some time to finish by themselves. Those whose bytes have not all arrived by then are
/// broken off, because a container must be sealed on all its datanodes before it can be repaired,
/// and a slow client may take hours for a block. A write that only waits for its sync is not broken
/// off.
pub(crate) fn close(container: &Arc<Container>) -> Result<(), BlockError> {
    let disk = &container.disk;
    disk.check(container.id())?;

    {
        let mut state = container.state.lock();
        state.is_closing = true;
        if state.is_sealed || state.is_dropped {
            return Ok(());
        }
        let now_ns = wire::clock::steady_ns();
        let since_ns = *state.closing_since_ns.get_or_insert(now_ns);
        if !state.in_flight.is_empty() {
            drop(state);
            if now_ns.saturating_sub(since_ns) >= disk.closing_timeout_ns() {
                container.cut_short();
            }
            return Ok(());
        }
    }

    disk.flush_index(true)?;
    seal(container)
}

/// Cuts off unused space and writes the seal. The index must be durable, and no write may be under
/// way.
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
        file.set_length(end).map_err(|error| disk.io_failed("cut a container", error))?;
    }
    file.write_at(PAGE_BYTES, &[&encode_seal(&container.header, end, 0)])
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

    // The seal bars every id, so single rows are not needed. This need not be durable: rows that
    // reappear do no harm.
    let _writer = disk.index_writer.lock();
    let batch = IndexBatch { clear_deleted: Some(container.id()), ..IndexBatch::default() };
    if let Err(error) = disk.flush_index_with(batch, false, None) {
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
        tracing::info!(container = %id, "the file of a lost replica dropped");
    }
    Ok(())
}

fn remove_file(disk: &Disk, id: ContainerId) -> Result<(), BlockError> {
    let removed = match disk.io.remove(&file_name(id)) {
        // Somebody else has removed it.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| disk.io.sync_names()),
    };
    removed.map_err(|error| disk.io_failed("remove a container", error))
}

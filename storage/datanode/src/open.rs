//! Opens the disk of a datanode: formats an empty one, refuses that of another cluster, and recovers
//! after a crash.
//!
//! After an orderly shutdown the index is complete and open containers stay open. After any other
//! end, containers that are not sealed are scanned beyond the last checkpoint (`recovery`). The
//! blocks found are indexed durably, and the containers are sealed, since a container that a crash
//! interrupted takes no further blocks. A damaged index is rebuilt from the files.
//!
//! An unreadable sector makes one container unhealthy. The disk stays in service.
//!
//! Open deletion intents are resumed afterwards, by the datanode's housekeeping.
//!
//! Invariant: an index is rebuilt only if its bytes can be read and are wrong, because only the
//! index knows tombstones and deletions.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io;
use std::sync::Arc;

use wire::block::Replication;
use wire::ids::{ContainerId, DatanodeId, Generation, LocalId};
use wire::scm::{GENERATION_UNKNOWN, RepairReport, ReplicaCondition, ReplicaReport};

use crate::config::DatanodeConfig;
use crate::container::{Container, ContainerInner, container_of, file_name};
use crate::copy::COPY_SUFFIX;
use crate::deletion;
use crate::disk::{BALLAST_NAME, CLEAN_NAME, ChangedContainers, Disk, INDEX_NAME};
use crate::error::{BlockError, OpenError};
use crate::extent::{ContainerHeader, PAGE_BYTES, Salt, Seal, decode_seal};
use crate::file_cache::FileCache;
use crate::identity::{self, Identity};
use crate::index::{ContainerRow, Index, IndexBatch, IndexError};
use crate::layout::{LAYOUT_CURRENT, layout};
use crate::metrics;
use crate::recovery::{ContainerScan, scan};
use crate::rewrite_recovery;
use platform::disk::{BlockFile, DiskIo, OpenMode, is_process_error};

/// The name that an index gets if it could not be opened because of damage.
const INDEX_DAMAGED_NAME: &str = "index.damaged";
/// How long a tombstone is kept: one day. Block tokens expire after half an hour.
const TOMBSTONE_LIFE_MS: u64 = 24 * 60 * 60 * 1000;

/// What was found on the disk of a datanode.
pub(crate) struct OpenedDisk {
    pub(crate) datanode: DatanodeId,
    pub(crate) disk: Arc<Disk>,
    pub(crate) containers: BTreeMap<ContainerId, Arc<Container>>,
    pub(crate) tombstones: BTreeMap<ContainerId, Generation>,
    /// Replicas that were on this disk and cannot be read at all.
    pub(crate) lost: BTreeMap<ContainerId, ReplicaReport>,
}

/// Locks the disk and returns its identity. An empty disk is formatted as a new datanode.
fn identify(config: &DatanodeConfig, io: &dyn DiskIo) -> Result<Identity, OpenError> {
    if !io.lock().map_err(|source| OpenError::Io { disk: io.name(), source })? {
        return Err(OpenError::Locked { disk: io.name() });
    }
    if let Some(identity) = identity::read(io, config.cluster)? {
        return Ok(identity);
    }

    let datanode = DatanodeId::random();
    let disk = uuid::Builder::from_random_bytes(wire::random::array()).into_uuid();
    let identity = Identity { cluster: config.cluster, datanode, disk };
    identity::write(io, &identity)?;
    tracing::info!(disk = %io.name(), %datanode, "disk formatted");
    Ok(identity)
}

/// Opens the disk and recovers its containers.
pub(crate) fn open_disk(
    config: &DatanodeConfig,
    io: Arc<dyn DiskIo>,
    changes: &Arc<ChangedContainers>,
    now_ms: u64,
) -> Result<OpenedDisk, OpenError> {
    let identity = identify(config, &*io)?;
    let failed = |source: io::Error| OpenError::Io { disk: io.name(), source };
    let mut names: BTreeSet<String> = io.list().map_err(failed)?.into_iter().collect();
    let was_clean = names.contains(CLEAN_NAME);

    // Opening the index changes nothing in it, so a disk that cannot be opened keeps its mark of an
    // orderly shutdown.
    let index = open_index(&*io, config.index_cache_bytes)?;
    if was_clean {
        // Removed before anything is written: from here on, only another orderly shutdown sets the
        // mark again.
        io.remove(CLEAN_NAME).and_then(|()| io.sync_names()).map_err(failed)?;
    }

    let index_failed = |error: IndexError| index_failure(&*io, error);
    rewrite_recovery::recover(&*io, &index, &mut names, index_failed)?;
    let space = io.space().map_err(failed)?;
    let tombstones = index.tombstones().map_err(index_failed)?;
    let files = Arc::new(FileCache::new(config.open_files_max));
    let disk = Disk::new(io.clone(), index, files, changes.clone(), config, space, &identity);
    if let Err(error) = disk.check_index_space() {
        tracing::warn!(disk = %disk.io.name(), %error, "opening a disk without room for its index");
    }

    // Load the tombstones, and remove those that have expired.
    let mut batch = IndexBatch::default();
    let mut opened = OpenedDisk {
        datanode: identity.datanode,
        disk: disk.clone(),
        containers: BTreeMap::new(),
        tombstones: BTreeMap::new(),
        lost: BTreeMap::new(),
    };
    for (container, generation, at_ms) in tombstones {
        if now_ms.saturating_sub(at_ms) > TOMBSTONE_LIFE_MS
            && !names.contains(&file_name(container))
        {
            batch.remove_tombstones.push(container);
        } else {
            opened.tombstones.insert(container, generation);
        }
    }

    // Recover each container file.
    let mut to_seal = Vec::new();
    for name in &names {
        if name.ends_with(".new") || name.ends_with(COPY_SUFFIX) {
            // A `.new` file holds nothing that was acknowledged, and an unfinished copy nothing
            // that was verified.
            io.remove(name).map_err(failed)?;
            continue;
        }
        let Some(container) = container_of(name) else { continue };
        match recover_container(&disk, container, was_clean, &opened.tombstones, &mut batch)? {
            RecoveredContainer::Gone => {}
            RecoveredContainer::Unreadable => {
                let report = lost_report(container, None, &disk.io.name());
                opened.lost.insert(container, report);
            }
            RecoveredContainer::Here(recovered, is_to_seal) => {
                let recovered = Arc::new(*recovered);
                disk.files.opened(&recovered);
                if is_to_seal {
                    to_seal.push(recovered.clone());
                }
                opened.containers.insert(container, recovered);
            }
        }
    }

    // A row without a file is a lost replica.
    for (container, row) in disk.index.containers().map_err(index_failed)? {
        if !names.contains(&file_name(container)) {
            tracing::error!(%container, "the file of a container is gone");
            opened.lost.insert(container, lost_report(container, row.as_ref(), &disk.io.name()));
        }
    }

    let is_empty = opened.containers.is_empty();
    disk.scrub.load(&disk.index, is_empty, now_ms, &mut batch).map_err(index_failed)?;

    // Durable before the seals are written, because a seal states that the index knows the file.
    disk.index.commit(&batch, true).map_err(index_failed)?;
    for container in to_seal {
        deletion::seal(&container).map_err(|error| match error {
            BlockError::DiskFull => OpenError::Full { disk: disk.io.name() },
            error => failed(io::Error::other(format!(
                "container {} cannot be sealed: {error}",
                container.id()
            ))),
        })?;
    }

    Ok(opened)
}

fn index_failure(io: &dyn DiskIo, error: IndexError) -> OpenError {
    match error {
        IndexError::Io { is_full: true, .. } => OpenError::Full { disk: io.name() },
        error => OpenError::Index { disk: io.name(), reason: error.to_string() },
    }
}

/// Opens the index. A damaged one is set aside and rebuilt from the container files. One that could
/// not be read or had no room is not rebuilt, because it is intact, and only it knows tombstones
/// and deletions.
fn open_index(io: &dyn DiskIo, cache_bytes: usize) -> Result<Index, OpenError> {
    let failed = |source: io::Error| OpenError::Io { disk: io.name(), source };
    let open = || {
        let file = io.open(INDEX_NAME, OpenMode::Either).map_err(failed)?;
        io.sync_names().map_err(failed)?;
        platform::read_ahead::start(&file);
        Ok(Index::open(file, cache_bytes))
    };

    let mut opened = open()?;
    if matches!(opened, Err(IndexError::Io { is_full: true, .. }))
        && io.remove(BALLAST_NAME).is_ok()
    {
        tracing::warn!(disk = %io.name(), "disk is full: its ballast was given to the index");
        opened = open()?;
    }

    match opened {
        Ok(index) => Ok(index),
        Err(error @ IndexError::Io { .. }) => Err(index_failure(io, error)),
        Err(error) => {
            tracing::error!(
                disk = %io.name(),
                %error,
                "block index is damaged: it is made again from the containers"
            );
            io.rename(INDEX_NAME, INDEX_DAMAGED_NAME).map_err(failed)?;
            let file = io.open(INDEX_NAME, OpenMode::Fresh).map_err(failed)?;
            io.sync_names().map_err(failed)?;
            Index::open(file, cache_bytes).map_err(|error| index_failure(io, error))
        }
    }
}

/// Returns the report about a replica that was here and cannot be read.
fn lost_report(container: ContainerId, row: Option<&ContainerRow>, disk: &str) -> ReplicaReport {
    ReplicaReport {
        container,
        // No real generation has the number 0.
        generation: row.map_or(GENERATION_UNKNOWN, |row| row.generation),
        replication: row.map_or(Replication::Three, |row| row.replication),
        is_sealed: false,
        written_bytes: 0,
        used_bytes: 0,
        block_count: 0,
        deletion_done: 0,
        is_unhealthy: true,
        condition: ReplicaCondition::Lost,
        disk: disk.to_owned(),
        unreadable: Vec::new(),
        repair: RepairReport::default(),
        shard: row.and_then(|row| row.shard),
    }
}

enum RecoveredContainer {
    /// There is nothing to serve, because the replica was dropped.
    Gone,
    /// Neither the file nor the index tells its generation. The file is kept but not served.
    Unreadable,
    /// A replica to serve. The flag says whether it must be sealed.
    Here(Box<Container>, bool),
}

/// Recovers the replica in one container file.
fn recover_container(
    disk: &Arc<Disk>,
    id: ContainerId,
    was_clean: bool,
    tombstones: &BTreeMap<ContainerId, Generation>,
    batch: &mut IndexBatch,
) -> Result<RecoveredContainer, OpenError> {
    let io = &disk.io;
    let failed = |source: io::Error| OpenError::Io { disk: io.name(), source };
    let index_failed = |error: IndexError| index_failure(&**io, error);
    let file = io.open(&file_name(id), OpenMode::Existing).map_err(failed)?;

    // Read what the file and the index say about the container.
    let mut is_unreadable = false;
    let mut read_page = |offset| match file.read_at(offset, PAGE_BYTES as usize) {
        Err(error) if !is_process_error(&error) => {
            tracing::error!(
                container = %id,
                offset,
                %error,
                "a container file cannot be read everywhere"
            );
            is_unreadable = true;
            Ok(Vec::new())
        }
        read => read.map_err(failed),
    };
    let (page, seal_page) = (read_page(0)?, read_page(PAGE_BYTES)?);
    let row = match disk.index.container(id) {
        Ok(row) => row,
        // A damaged row is treated like a missing one, since the file holds the same facts.
        Err(IndexError::Corrupt(_)) => None,
        Err(error) => return Err(index_failed(error)),
    };

    let decoded = ContainerHeader::decode(&page).filter(|header| header.container == id);
    let is_header_right = decoded.is_some();
    let Some(header) = decoded.or_else(|| row.as_ref().map(|row| header_of_row(id, row))) else {
        tracing::error!(
            container = %id,
            "container file has no readable header and no index row: it is kept, not served"
        );
        return Ok(RecoveredContainer::Unreadable);
    };
    if tombstones.get(&id).is_some_and(|dead| *dead >= header.generation) {
        io.remove(&file_name(id)).and_then(|()| io.sync_names()).map_err(failed)?;
        return Ok(RecoveredContainer::Gone);
    }
    let Some(rules) = layout(header.layout) else {
        return Err(OpenError::UnknownVersion {
            disk: format!("{} (container {id})", io.name()),
            version: header.layout,
            known: LAYOUT_CURRENT,
        });
    };

    // A row of another generation describes another file.
    let row = row.filter(|row| {
        let is_same = row.generation == header.generation;
        if !is_same {
            batch.purge.push(id);
        }
        is_same
    });

    let seal = decode_seal(&seal_page, &header);
    let is_sealed = seal.is_some() || !is_header_right;
    let first = rules.first_extent();
    let mut state = state_of(row.as_ref(), seal, first);
    state.allocated_end = file.length().map_err(failed)?;
    state.is_sealed = is_sealed;
    state.is_damaged |= !is_header_right || is_unreadable;
    let mut deleted = HashSet::new();
    if row.is_some() {
        deleted.extend(disk.index.deleted_of(id).map_err(index_failed)?);
        state.to_punch.extend(disk.index.intents_of(id).map_err(index_failed)?);
        state.suspects.extend(disk.index.suspects_of(id).map_err(index_failed)?);
    }

    // A seal is written only after the index knows the whole container. So a row that knows less is
    // outdated, or a repair was interrupted after it had made the file longer.
    let sealed_end =
        seal.map(|seal| seal.end.max(state.allocated_end.next_multiple_of(PAGE_BYTES)));
    let is_row_old =
        sealed_end.zip(row.as_ref()).is_some_and(|(end, row)| row.checkpoint_end < end);
    if is_row_old {
        file.sync_data().map_err(failed)?;
    }
    if is_header_right && (row.is_none() || is_row_old || (!is_sealed && !was_clean)) {
        let from = row.as_ref().map_or(first, |row| row.checkpoint_end);
        let mut known = Vec::new();
        // Without a row the whole file is read, and what it holds replaces the rows of blocks.
        if row.is_some() {
            let visit = disk.index.visit_blocks(id, |_, extent| {
                // A container may hold a million blocks, so only those beyond the checkpoint are
                // kept.
                if extent.offset >= from {
                    known.push((extent.offset, extent.size));
                }
            });
            state.is_damaged |= visit.map_err(index_failed)? > 0;
        } else if !batch.purge.contains(&id) {
            batch.purge.push(id);
        }
        known.sort_unstable();
        let found = scan(&*file, &header, rules, from, &known).map_err(failed)?;
        is_unreadable |= found.unreadable > 0;
        let index = row.is_some().then_some(&disk.index);
        record_scan(index, id, found, &deleted, &mut state, batch).map_err(index_failed)?;
        state.is_damaged |= is_unreadable;
    }

    // A repair must not overwrite extents that could not be searched for.
    let used_end = if is_header_right { sealed_end } else { Some(state.allocated_end) };
    state.next_offset = state.next_offset.max(used_end.unwrap_or(0).next_multiple_of(PAGE_BYTES));
    state.zeroed_end = state.zeroed_end.max(state.next_offset);
    if !state.is_sealed {
        state.deleted = deleted;
    }
    // If the row knows of a seal, its page is damaged and is written again.
    let had_seal = row.as_ref().is_some_and(|row| row.is_sealed) || header.is_copy;
    let is_to_seal = !state.is_sealed && (!was_clean || is_unreadable || had_seal);
    state.is_closing = is_to_seal;

    let container = Container::new(header, rules, disk.clone(), file as Arc<dyn BlockFile>, state);
    let row = container.row(&container.state.lock(), None);
    batch.put_containers.push((id, row));
    Ok(RecoveredContainer::Here(Box::new(container), is_to_seal))
}

/// Records what a scan found. `index` is None if it holds nothing about this file.
fn record_scan(
    index: Option<&Index>,
    id: ContainerId,
    found: ContainerScan,
    deleted: &HashSet<LocalId>,
    state: &mut ContainerInner,
    batch: &mut IndexBatch,
) -> Result<(), IndexError> {
    state.suspect_pages += found.suspect_pages;
    let mut suspects = found.suspects;
    for (local, extent) in found.found {
        if !deleted.contains(&local) && !is_indexed(index, id, local)? {
            state.add_block(&extent);
            batch.put_blocks.push((id, local, extent));
        } else {
            // For a deleted id, this is a write that the deletion overtook. For an indexed id, the
            // indexed extent was durable first, and the writer gave this one up.
            state.suspect_pages += extent.size / PAGE_BYTES;
            suspects.push((local, extent));
        }
    }

    for (local, extent) in suspects {
        if deleted.contains(&local) {
            state.suspect_pages = state.suspect_pages.saturating_sub(extent.size / PAGE_BYTES);
            state.to_punch.push((local, extent));
            batch.put_intents.push((id, local, extent));
        } else {
            state.suspects.push((local, extent));
            batch.put_suspects.push((id, local, extent));
        }
    }

    state.next_offset = state.next_offset.max(found.end);
    if state.suspect_pages > 0 {
        metrics::suspect_pages(state.suspect_pages);
        tracing::warn!(
            container = %id,
            pages = state.suspect_pages,
            "container holds bytes that are no whole block: kept"
        );
    }
    Ok(())
}

fn is_indexed(index: Option<&Index>, id: ContainerId, local: LocalId) -> Result<bool, IndexError> {
    match index.map(|index| index.block(id, local)) {
        None => Ok(false),
        Some(Ok(extent)) => Ok(extent.is_some()),
        // A damaged row is replaced by what the file holds.
        Some(Err(IndexError::Corrupt(_))) => Ok(false),
        Some(Err(error)) => Err(error),
    }
}

fn state_of(row: Option<&ContainerRow>, seal: Option<Seal>, first: u64) -> ContainerInner {
    let Some(row) = row else {
        let deletion_done = seal.map_or(0, |seal| seal.deletion_done);
        return ContainerInner {
            next_offset: first,
            zeroed_end: first,
            deletion_done,
            ..ContainerInner::default()
        };
    };
    ContainerInner {
        next_offset: row.next_offset,
        zeroed_end: row.zeroed_end,
        is_damaged: row.is_damaged,
        unlisted_damage: u64::from(row.has_unlisted_damage),
        digest_sum: row.digest_sum,
        damaged_blocks: row.damaged_blocks.clone(),
        missing_blocks: row.missing_blocks.clone(),
        suspect_pages: row.suspect_pages,
        used_bytes: row.used_bytes,
        block_count: row.block_count,
        deletion_done: row.deletion_done,
        ..ContainerInner::default()
    }
}

/// Makes a stand-in for a damaged header page. It is enough for reads through the index.
/// Extents that a repair writes with it can be found only through the index too.
fn header_of_row(id: ContainerId, row: &ContainerRow) -> ContainerHeader {
    ContainerHeader {
        layout: LAYOUT_CURRENT,
        container: id,
        generation: row.generation,
        replication: row.replication,
        shard: row.shard,
        is_copy: false,
        cluster: Default::default(),
        salt: Salt::UNKNOWN,
    }
}

/// Creates a container's file. The header is durable before the file gets its name.
pub(crate) fn create_container(
    disk: &Arc<Disk>,
    header: ContainerHeader,
) -> Result<Arc<Container>, crate::error::BlockError> {
    let failed = |error| disk.io_failed("create a container", error);
    let rules = layout(header.layout).expect("new containers have the current layout");
    let first = rules.first_extent();
    let step = disk.growth_step().max(first.next_multiple_of(PAGE_BYTES));
    let allocated = [step, first + PAGE_BYTES];

    let new_name = format!("{:016x}.new", header.container.0);
    let file = disk.io.open(&new_name, OpenMode::Fresh).map_err(failed)?;
    let mut allocated_end = None;
    for end in allocated {
        if !disk.has_space(end)? {
            continue;
        }
        match file.allocate(0, end) {
            Ok(()) => {
                allocated_end = Some(end);
                break;
            }
            Err(error) if crate::error::is_full(&error) => {}
            Err(error) => return Err(failed(error)),
        }
    }
    let Some(allocated_end) = allocated_end else {
        // If this fails, the next start removes the file.
        let _ = disk.io.remove(&new_name);
        return Err(crate::error::BlockError::DiskFull);
    };

    file.write_at(0, &[&header.encode()]).and_then(|()| file.sync_all()).map_err(failed)?;
    disk.io.rename(&new_name, &file_name(header.container)).map_err(failed)?;
    if !wire::planted::names_not_synced() {
        disk.io.sync_names().map_err(failed)?;
    }
    wire::failpoint::hit("datanode_container_created");

    let state = ContainerInner {
        next_offset: first,
        zeroed_end: first,
        allocated_end,
        ..ContainerInner::default()
    };
    let container = Arc::new(Container::new(header, rules, disk.clone(), file, state));
    disk.files.opened(&container);
    disk.mark_dirty(&container);
    disk.prepare_soon(&container);
    Ok(container)
}

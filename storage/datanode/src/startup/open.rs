//! Opens the disk of a datanode: formats an empty disk, rejects one from another cluster, and
//! recovers after a crash.
//!
//! Reading every container file could take days, so startup relies on each container's *row* in the
//! disk's index where it safely can. A container is *sealed* once it accepts no new blocks.
//!
//! | container | what startup does |
//! | --- | --- |
//! | sealed, and its row has `is_settled` | uses the row, and does not open the file |
//! | sealed, without `is_settled` | opens the file, and trusts the index |
//! | open, after a clean shutdown | trusts the index, and leaves the container open |
//! | open, after a crash | scans the file from `checkpoint_end`, then seals it |
//! | sealed, but longer than its row says | scans the part that an interrupted repair appended |
//! | a file without a valid row | scans the entire file; without a valid header, it is lost |
//! | a row without a file | reports the replica as lost |
//!
//! `is_settled` marks a file that matches the index exactly and awaits no hole punching.
//! `checkpoint_end` is the file offset up to which the index is known to be complete. The scan
//! (`format::recovery`) finds the blocks beyond it. After a crash, the order of the steps matters:
//!
//! 1. Sync the file. If only the process crashed, the scan would otherwise find blocks that are
//!    only in the page cache, and a later power failure would leave their rows without data.
//! 2. Scan it, and commit the rows of the recovered blocks durably.
//! 3. Write the seal, a page in the file which asserts that the index lists all its blocks. A
//!    container that a crash interrupted accepts no further blocks.
//!
//! A damaged index is salvaged (`index::salvage`), and its missing rows are rebuilt from the files.
//! An unreadable sector makes one container unhealthy, but the disk stays in service.
//! `node::housekeeping` later frees the space of blocks whose deletion was interrupted.
//!
//! The index's records of dropped replicas and deleted blocks cannot be rebuilt from the files. So
//! an I/O error while reading them, which may be transient, fails the startup. Corrupt records are
//! discarded.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io;
use std::sync::Arc;

use platform::database::pages::{Commit, DamagedPage, ReadFrom};
use platform::database::read_ahead::ReadAhead;
use platform::disk::{DiskIo, OpenMode, is_process_error};
use platform::reserve::Reserve;
use wire::ids::{ContainerId, DatanodeId, Generation, LocalId};
use wire::scm::{GENERATION_UNKNOWN, RepairReport, ReplicaCondition, ReplicaReport};
use wire::storage::block::Replication;

use crate::block::deletion;
use crate::config::DatanodeConfig;
use crate::disk::container::{Container, ContainerInner};
use crate::disk::scrub_history::unless_corrupt;
use crate::disk::space::release_ballast;
use crate::disk::{ChangedContainers, Disk};
use crate::error::{BlockError, OpenError};
use crate::format::extent::{ContainerHeader, PAGE_BYTES, Salt, Seal, decode_seal};
use crate::format::file_names::{
    BALLAST_NAME, CLEAN_NAME, COPY_SUFFIX, INDEX_NAME, TEST_NAME, container_of, file_name,
};
use crate::format::identity::{self, Identity};
use crate::format::layout::{LAYOUT_CURRENT, layout};
use crate::format::recovery::{ContainerScan, scan};
use crate::index::{
    ContainerRow, DiskRow, Index, IndexBatch, IndexError, IndexHealth, SALVAGE_NOTE_NAME,
};
use crate::metrics;
use crate::startup::compaction_recovery;

/// The name of an index while it is being created, either empty or from a damaged one.
const INDEX_NEW_NAME: &str = "index.new";
/// The name that an index gets if nothing of it could be salvaged.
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
    let failed = |source| OpenError::Io { disk: io.name(), source };
    let names = io.list().map_err(failed)?;
    let has = |wanted: &str| names.iter().any(|name| name == wanted);
    let was_clean = has(CLEAN_NAME);
    let ballast_bytes = config.ballast_bytes.min(io.space().map_err(failed)?.capacity / 64);
    let ballast = Reserve::open(&io, BALLAST_NAME, ballast_bytes).map_err(failed)?;

    let has_note = has(SALVAGE_NOTE_NAME);
    if has_note {
        salvage_index(&io, &ballast, config.index_cache_bytes, true)?;
    }
    let mut is_salvaged = false;
    let (opened, to_seal) = loop {
        let health = IndexHealth::new(&io);
        match recover_disk(config, (&io, &ballast), changes, &identity, &health, was_clean, now_ms)
        {
            Err(_) if health.is_damaged() && !is_salvaged => {
                salvage_index(&io, &ballast, config.index_cache_bytes, false)?;
                is_salvaged = true;
            }
            recovered => break recovered?,
        }
    };
    opened.disk.index.health().begin_use(is_salvaged || has_note);

    for container in to_seal {
        deletion::seal(&container).map_err(|error| match error {
            BlockError::DiskFull => OpenError::Full { disk: io.name() },
            error => {
                let text = format!("container {} cannot be sealed: {error}", container.id());
                OpenError::Io { disk: io.name(), source: io::Error::other(text) }
            }
        })?;
    }
    Ok(opened)
}

/// Opens the index and the containers, and also returns the containers that must be sealed. It is
/// safe to repeat after an error, just like a start after a crash.
fn recover_disk(
    config: &DatanodeConfig,
    (io, ballast): (&Arc<dyn DiskIo>, &Arc<Reserve>),
    changes: &Arc<ChangedContainers>,
    identity: &Identity,
    health: &Arc<IndexHealth>,
    was_clean: bool,
    now_ms: u64,
) -> Result<(OpenedDisk, Vec<Arc<Container>>), OpenError> {
    let failed = |source: io::Error| OpenError::Io { disk: io.name(), source };
    let mut names: BTreeSet<String> = io.list().map_err(failed)?.into_iter().collect();
    if !names.contains(INDEX_NAME) {
        create_index(io, ballast, config.index_cache_bytes)?;
        names = io.list().map_err(failed)?.into_iter().collect();
    }

    // Opening the index changes none of its rows, so the clean-shutdown marker can stay if this
    // fails.
    let index = open_index(io, ballast, config.index_cache_bytes, health)?;
    if names.contains(CLEAN_NAME) {
        // Remove the marker before anything is written, so that a crash from here on triggers
        // recovery.
        io.remove(CLEAN_NAME).and_then(|()| io.sync_names()).map_err(failed)?;
    }

    let index_failed = |error: IndexError| index_failure(&**io, error);
    compaction_recovery::recover(&**io, &index, &mut names, index_failed)?;
    let space = io.space().map_err(failed)?;
    let tombstones = index.tombstones().map_err(index_failed)?;
    let disk =
        Disk::new(io.clone(), index, ballast.clone(), changes.clone(), config, space, identity);
    if let Err(error) = disk.check_index_space() {
        tracing::warn!(disk = %disk.io.name(), %error, "opening a disk without space for its index");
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
    let mut rows: BTreeMap<_, _> =
        disk.index.containers().map_err(index_failed)?.into_iter().collect();
    for name in &names {
        if name.ends_with(".new") || name.ends_with(COPY_SUFFIX) || name == TEST_NAME {
            // A `.new` file holds nothing that was acknowledged, and an unfinished copy nothing
            // that was verified.
            io.remove(name).map_err(failed)?;
            continue;
        }
        let Some(container) = container_of(name) else { continue };
        // A damaged row is treated like a missing one, since the file holds the same facts.
        let row = rows.remove(&container).flatten();
        let is_dropped =
            |row: &ContainerRow| opened.tombstones.get(&container) >= Some(&row.generation);
        if let Some(row) = row.as_ref().filter(|row| !is_dropped(row))
            && let Some(settled) = settled_container(&disk, container, row).map_err(index_failed)?
        {
            opened.containers.insert(container, Arc::new(settled));
            continue;
        }

        match recover_container(&disk, container, row, was_clean, &opened.tombstones, &mut batch)? {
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

        // Rebuilding a lost index reads every file and can take days. Commit after each file, to
        // limit memory use and to keep the progress if startup is interrupted.
        if !batch.put_blocks.is_empty() {
            disk.index.commit(&std::mem::take(&mut batch), true).map_err(index_failed)?;
        }
    }

    // A row without a file is a lost replica.
    for (container, row) in rows {
        tracing::error!(%container, "the file of a container is missing");
        opened.lost.insert(container, lost_report(container, row.as_ref(), &disk.io.name()));
    }

    let is_empty = opened.containers.is_empty();
    disk.scrub.load(&disk.index, is_empty, now_ms, &mut batch).map_err(index_failed)?;
    let best_rate = unless_corrupt(disk.index.disk_row(DiskRow::BestRate)).map_err(index_failed)?;
    disk.load.restore_best_rate(best_rate.unwrap_or(0));

    // Durable before the seals are written, because a seal asserts that the index lists all blocks
    // of the file.
    disk.index.commit(&batch, true).map_err(index_failed)?;
    Ok((opened, to_seal))
}

fn index_failure(io: &dyn DiskIo, error: IndexError) -> OpenError {
    match error {
        IndexError::Io { is_full: true, .. } => OpenError::Full { disk: io.name() },
        error => OpenError::Index { disk: io.name(), reason: error.to_string() },
    }
}

fn remove_salvage_note(io: &dyn DiskIo) -> io::Result<()> {
    match io.remove(SALVAGE_NOTE_NAME) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Creates an empty index under a temporary name, and then renames it. If it were created in place,
/// a crash could leave a partial file, which the next start would report as a damaged index.
fn create_index(
    io: &Arc<dyn DiskIo>,
    ballast: &Reserve,
    cache_bytes: usize,
) -> Result<(), OpenError> {
    let created = with_ballast(&**io, ballast, || {
        let failed = |error: io::Error| IndexError::of_disk(&error);
        let file = io.open(INDEX_NEW_NAME, OpenMode::Fresh).map_err(failed)?;
        drop(Index::open(file.clone(), cache_bytes, &IndexHealth::new(io))?);
        file.sync_all().map_err(failed)?;
        io.rename(INDEX_NEW_NAME, INDEX_NAME).map_err(failed)
    });
    created.map_err(|error| index_failure(&**io, error))
}

/// Opens the index, and tells `health` if it is damaged.
fn open_index(
    io: &Arc<dyn DiskIo>,
    ballast: &Reserve,
    cache_bytes: usize,
    health: &Arc<IndexHealth>,
) -> Result<Index, OpenError> {
    let opened = with_ballast(&**io, ballast, || {
        let file = io.open(INDEX_NAME, OpenMode::Either);
        let file = file.and_then(|file| io.sync_names().map(|()| file));
        let file = file.map_err(|error| IndexError::of_disk(&error))?;
        ReadAhead::start(&file, io.is_rotating());
        Index::open(file, cache_bytes, health)
    });
    if let Err(IndexError::Redb(damage)) = &opened {
        health.found_damage(damage);
    }
    opened.map_err(|error| index_failure(&**io, error))
}

/// Runs `write`, and again without the ballast if the disk is full.
fn with_ballast<T>(
    io: &dyn DiskIo,
    ballast: &Reserve,
    write: impl Fn() -> Result<T, IndexError>,
) -> Result<T, IndexError> {
    match write() {
        Err(IndexError::Io { is_full: true, .. }) if release_ballast(io, ballast) => write(),
        outcome => outcome,
    }
}

/// Replaces the disk's damaged index database with a copy of its intact rows. If even its list of
/// tables is damaged, the index is renamed to `index.damaged`, and the caller rebuilds it from the
/// container files. After a crash at any step, either the old index is salvaged again or the new
/// one is complete.
///
/// A running datanode that finds an index page damaged or unreadable creates the marker file
/// `index.salvage`. `is_suspected` means that this marker is the only evidence of damage. The error
/// may have been transient, so the index is then verified first, and kept if all its pages are
/// valid.
fn salvage_index(
    io: &Arc<dyn DiskIo>,
    ballast: &Reserve,
    cache_bytes: usize,
    is_suspected: bool,
) -> Result<(), OpenError> {
    let failed = |source: io::Error| OpenError::Io { disk: io.name(), source };
    let old = io.open(INDEX_NAME, OpenMode::Either).map_err(failed)?;
    old.sync_all().map_err(failed)?;

    // The read error may have been transient, and the disk may have no space for a second index.
    if is_suspected && Commit::newest(&old, ReadFrom::Medium).and_then(|it| it.check()).is_ok() {
        return remove_salvage_note(&**io).map_err(failed);
    }

    let copied = with_ballast(&**io, ballast, || {
        let walk = Commit::newest(&old, ReadFrom::Medium).and_then(|commit| commit.walk(|_| true));
        let walk = match walk {
            Err(error) if DamagedPage::behind(&error).is_some() => return Ok(None),
            walk => walk.map_err(|error| IndexError::of_disk(&error))?,
        };
        let new =
            io.open(INDEX_NEW_NAME, OpenMode::Fresh).map_err(|it| IndexError::of_disk(&it))?;
        let left_out =
            Index::open(new.clone(), cache_bytes, &IndexHealth::new(io))?.salvage(walk)?;
        new.sync_all().map_err(|error| IndexError::of_disk(&error))?;
        Ok(Some(left_out))
    });

    let disk = io.name();
    let renamed = match copied {
        Ok(Some(containers)) => {
            tracing::error!(%disk, containers, "block index was damaged: its intact rows are kept");
            io.rename(INDEX_NEW_NAME, INDEX_NAME)
        }
        Ok(None) => {
            tracing::error!(%disk, "block index is damaged: rebuilding it from the containers");
            io.rename(INDEX_NAME, INDEX_DAMAGED_NAME)
        }
        Err(error) => {
            // If this fails, the next start removes the file.
            let _ = io.remove(INDEX_NEW_NAME);
            let IndexError::Io { is_full: true, .. } = error else {
                return Err(index_failure(&**io, error));
            };
            let needed_mib = old.length().map_err(failed)?.div_ceil(1 << 20);
            return Err(OpenError::NoSpaceToSalvage { disk, needed_mib });
        }
    };
    renamed.and_then(|()| io.sync_names()).map_err(failed)?;
    remove_salvage_note(&**io).map_err(failed)
}

/// Salvages the index of a disk. Returns the number of containers that it keeps, or None on any
/// error. For fuzzing.
pub fn salvaged_containers(io: &Arc<dyn DiskIo>, cache_bytes: usize) -> Option<usize> {
    let ballast = Reserve::open(io, BALLAST_NAME, 0).ok()?;
    salvage_index(io, &ballast, cache_bytes, false).ok()?;
    let file = io.open(INDEX_NAME, OpenMode::Either).ok()?;
    let index = Index::open(file, cache_bytes, &IndexHealth::new(io)).ok()?;
    Some(index.containers().ok()?.len())
}

/// Returns the replica of a row without opening its file, if the row is settled.
fn settled_container(
    disk: &Arc<Disk>,
    id: ContainerId,
    row: &ContainerRow,
) -> Result<Option<Container>, IndexError> {
    let header = row.header(id).filter(|_| row.is_settled);
    let Some((header, rules)) = header.and_then(|it| Some((it, layout(it.layout)?))) else {
        return Ok(None);
    };
    let mut state = ContainerInner {
        allocated_end: row.next_offset,
        is_sealed: true,
        is_unchecked: true,
        ..state_of(Some(row), None, rules.first_extent())
    };
    state.load_quarantined(disk.index.quarantined_of(id)?);
    Ok(Some(Container::new(header, rules, disk.clone(), None, state)))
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
    row: Option<ContainerRow>,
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
                "parts of a container file cannot be read"
            );
            is_unreadable = true;
            Ok(Vec::new())
        }
        read => read.map_err(failed),
    };
    let (page, seal_page) = (read_page(0)?, read_page(PAGE_BYTES)?);

    // If the header page is damaged, use the row's copy, from which the scrub will restore the
    // page. For a sealed file, the seal must prove that the row belongs to this file.
    let of_row = row.as_ref().and_then(|row| {
        row.header(id).filter(|it| !row.is_sealed || decode_seal(&seal_page, it).is_some())
    });
    let decoded = ContainerHeader::decode(&page).filter(|header| header.container == id).or(of_row);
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
        state.to_punch.extend(disk.index.pending_punches_of(id).map_err(index_failed)?);
        state.load_quarantined(disk.index.quarantined_of(id).map_err(index_failed)?);
    }

    // A seal is written only after the index covers the whole container. If the row covers less, it
    // is outdated, or a repair was interrupted after it had extended the file.
    let sealed_end =
        seal.map(|seal| seal.end.max(state.allocated_end.next_multiple_of(PAGE_BYTES)));
    let is_row_old =
        sealed_end.zip(row.as_ref()).is_some_and(|(end, row)| row.checkpoint_end < end);
    // After a process crash, blocks may be only in the page cache. Sync them before indexing them.
    let may_be_unsynced = is_row_old || (!is_sealed && !was_clean);
    if may_be_unsynced {
        file.sync_data().map_err(failed)?;
    }
    if is_header_right && (row.is_none() || may_be_unsynced) {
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

    // A repair must not overwrite extents that could not be scanned.
    let used_end = if is_header_right { sealed_end } else { Some(state.allocated_end) };
    state.next_offset = state.next_offset.max(used_end.unwrap_or(0).next_multiple_of(PAGE_BYTES));
    state.zeroed_end = state.zeroed_end.max(state.next_offset);
    if !state.is_sealed {
        state.deleted = deleted;
    }
    // If the file should have a seal but has none, the seal page is damaged and is rewritten.
    let had_seal = row.as_ref().is_some_and(|row| row.is_sealed) || header.is_copy;
    let is_to_seal = !state.is_sealed && (!was_clean || is_unreadable || had_seal);
    state.is_closing = is_to_seal;

    let container = Container::new(header, rules, disk.clone(), Some(file), state);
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
    state.quarantined_pages += found.quarantined_pages;
    let mut quarantined = found.quarantined;
    for (local, extent) in found.found {
        if !deleted.contains(&local) && !is_indexed(index, id, local)? {
            state.add_block(&extent);
            batch.put_blocks.push((id, local, extent));
        } else {
            // If the id is deleted, this write lost a race with the deletion. If it is indexed, the
            // indexed extent became durable first, and the writer abandoned this one.
            state.quarantined_pages += extent.size / PAGE_BYTES;
            quarantined.push((local, extent));
        }
    }

    for (local, extent) in quarantined {
        if deleted.contains(&local) {
            state.quarantined_pages =
                state.quarantined_pages.saturating_sub(extent.size / PAGE_BYTES);
            state.to_punch.push((local, extent));
            batch.put_pending_punches.push((id, local, extent));
        } else {
            state.quarantined.push((local, extent));
            batch.put_quarantined.push((id, local, extent));
        }
    }

    state.next_offset = state.next_offset.max(found.end);
    if state.quarantined_pages > 0 {
        metrics::quarantined_pages(state.quarantined_pages);
        tracing::warn!(
            container = %id,
            pages = state.quarantined_pages,
            "container holds incomplete blocks: kept"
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
        quarantined_pages: row.quarantined_pages,
        used_bytes: row.used_bytes,
        block_count: row.block_count,
        deletion_done: row.deletion_done,
        ..ContainerInner::default()
    }
}

/// Builds a placeholder for a damaged header page, which suffices for reads through the index. It
/// lacks the salt, so a scan cannot find the extents that a repair writes with it.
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

    let new_name = format!("{:016x}.new", header.container.0);
    let file = disk.io.open(&new_name, OpenMode::Fresh).map_err(failed)?;
    let allocated_end =
        disk.grow_file(&*file, 0, [step, first + PAGE_BYTES]).inspect_err(|_| {
            // If this fails, the next start removes the file.
            let _ = disk.io.remove(&new_name);
        })?;

    disk.mark_extents_separate(&*file)?;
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
    let container = Arc::new(Container::new(header, rules, disk.clone(), Some(file), state));
    disk.files.opened(&container);
    disk.mark_dirty(&container);
    disk.prepare_soon(&container);
    Ok(container)
}

//! A disk in service: its files, its index, its background loops and its failure state.
//!
//! ```text
//! DISK/ identity        the cluster and datanode that the disk belongs to
//!       lock            held while the process runs
//!       index.redb      the index: a database of where each block is stored
//!       clean           exists only after a clean shutdown
//!       ballast         a filler file, truncated to make space for the index on a full disk
//!       <id>.container  one file per container
//! ```
//!
//! Three loops serve a disk: one syncs writes (`group_commit`), one updates the index, and one
//! zero-fills container files ahead of the writers, so that syncs need not update file system
//! metadata. Each is a `platform::actor`, which is a thread in production.
//!
//! A faulty disk may hold the last copy of some data, so it leaves service in stages:
//!
//! | state | cause | effect |
//! | --- | --- | --- |
//! | failing | over 64 reads have failed since startup | SCM replaces its replicas |
//! | failed | a write or sync has failed | no more writes, but sealed containers are still read |
//! | gone | it has disappeared, or an index commit has failed | no more reads either |
//!
//! After a failed write the disk's contents are unknown, because the page cache may differ from the
//! medium. They are established again only by recovery, when the disk is next opened. Reads remain
//! safe, because every chunk is verified. A full disk and the process's own limits, such as running
//! out of file descriptors (`platform::disk::is_process_error`), do not count against the disk,
//! unless they make a sync or an index commit fail.
//!
//! Invariant: once [`Disk::is_failed`] is true, no write to this disk is acknowledged.

pub(crate) mod container;
pub(crate) mod file_cache;
pub(crate) mod group_commit;
pub(crate) mod load;
pub(crate) mod scrub_history;
pub(crate) mod space;
pub(crate) mod throttle;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;
use platform::actor::{self, ActorExit};
use platform::disk::{CopyOnWrite, DiskIo, DiskSpace, OpenMode, is_process_error};
use platform::reserve::Reserve;
use tokio::sync::mpsc;
use wire::clock::UnixMs;
use wire::ids::{ContainerId, Generation};
use wire::limits::{BLOCK_BYTES_DEFAULT, CONTAINERS_PER_DISK_MIN, container_share_bytes};
use wire::storage::health::DiskFigures;

use crate::config::DatanodeConfig;
use crate::disk::container::{BlockDeletion, Container};
use crate::disk::file_cache::FileCache;
use crate::disk::group_commit::CommitQueue;
use crate::disk::load::DiskLoad;
use crate::disk::scrub_history::ScrubHistory;
use crate::disk::space::{SpaceAccounting, SpaceUse};
use crate::disk::throttle::{BackgroundThrottle, SEEK_BYTES};
use crate::error::BlockError;
use crate::format::file_names::{CLEAN_NAME, TEST_NAME};
use crate::format::identity::{IDENTITY_NAME, Identity};
use crate::index::{ContainerRow, DiskRow, Index, IndexBatch, IndexError};
use crate::metrics::BlockMetrics;

/// Maximum number of bytes of a block in one write. It covers the usual last block of an upload,
/// which may be longer than the default block size.
pub(crate) const WRITE_BYTES_MAX: u64 = BLOCK_BYTES_DEFAULT + BLOCK_BYTES_DEFAULT / 8;
/// Maximum number of bytes that wait in memory for one disk.
const RECEIVE_BYTES_MAX: usize = 3 * WRITE_BYTES_MAX as usize;
/// Maximum number of bytes to zero-fill ahead. This lasts for seconds of small blocks, and is still
/// quick to write.
const PREPARE_AHEAD_BYTES: u64 = 16 << 20;
/// Length of the queue of wake-ups for the index loop. One waiting wake-up has the same effect as
/// many.
const INDEXER_QUEUE: usize = 1;
/// Maximum number of containers waiting to be zero-filled. Others are left out, since their next
/// writer asks again.
const PREPARE_QUEUE: usize = 64;
/// Maximum number of failed reads since the start of the process. After more, the disk is
/// failing.
const READ_ERRORS_MAX: u64 = 64;
/// Number of changes waiting for the index above which its loop is woken early.
const RECENT_WAKE: usize = 4096;

pub(crate) struct Disk {
    pub(crate) io: Arc<dyn DiskIo>,
    pub(crate) index: Index,
    pub(crate) files: Arc<FileCache>,
    pub(crate) commits: CommitQueue,
    pub(crate) load: Arc<DiskLoad>,
    pub(crate) metrics: BlockMetrics,
    /// One permit for each byte of long blocks that may wait in memory.
    pub(crate) receive_memory: Arc<tokio::sync::Semaphore>,
    pub(crate) throttle: Arc<BackgroundThrottle>,
    /// Held while the reads for one range are submitted. A device with a full queue would otherwise
    /// interleave the reads of several threads, and a hard disk would seek for each.
    pub(crate) sweep_turn: Mutex<()>,
    pub(crate) index_writer: Mutex<()>,
    pub(crate) scrub: ScrubHistory,
    /// Whether the file system can punch holes. If it cannot, replicas are compacted instead.
    pub(crate) can_punch: bool,
    pub(crate) copy_on_write: Option<CopyOnWrite>,
    ballast: Arc<Reserve>,
    /// A three-way replica accepts no more blocks once it stores this many bytes, because the
    /// reserve is sized for the shards of such a container. Waiting for SCM to close it would take
    /// a heartbeat, which is too late on a small, fast disk.
    pub(crate) convertible_bytes_max: u64,
    /// If the disk cannot punch holes, a file accepts no more blocks once it has this length. Half
    /// of that fits into the part of the reserve that a compaction may use.
    pub(crate) compactable_bytes_max: u64,
    config: DatanodeConfig,
    growth_step: u64,
    pub(crate) space_accounting: SpaceAccounting,
    failed: AtomicBool,
    is_gone: AtomicBool,
    /// Held during a sync. See [`Disk::sync`].
    syncing: Mutex<()>,
    /// Content of the identity file at the start.
    identity: Vec<u8>,
    read_errors: AtomicU64,
    big_writes: AtomicUsize,
    dirty: Mutex<BTreeMap<ContainerId, Arc<Container>>>,
    changes: Arc<ChangedContainers>,
    is_stopping: AtomicBool,
    recent_count: AtomicUsize,
    /// Since when the index holds commits that are not durable, on the steady clock; 0 if there are
    /// none.
    unsaved_since_ns: AtomicU64,
    indexer: mpsc::Sender<()>,
    preparer: mpsc::Sender<Option<Arc<Container>>>,
    /// The receiving ends of the queues, until the loops are started.
    inboxes: Mutex<Option<DiskInboxes>>,
}

struct DiskInboxes {
    indexer: mpsc::Receiver<()>,
    preparer: mpsc::Receiver<Option<Arc<Container>>>,
}

/// The containers whose changes have not been reported to SCM. `urgent` triggers an early
/// heartbeat.
#[derive(Default)]
pub(crate) struct ChangedContainers {
    changed: Mutex<BTreeSet<ContainerId>>,
    pub(crate) urgent: tokio::sync::Notify,
}

impl ChangedContainers {
    pub(crate) fn add(&self, container: ContainerId) {
        self.changed.lock().insert(container);
    }

    pub(crate) fn add_all(&self, containers: &BTreeSet<ContainerId>) {
        self.changed.lock().extend(containers);
    }

    pub(crate) fn take(&self) -> BTreeSet<ContainerId> {
        std::mem::take(&mut *self.changed.lock())
    }
}

impl Disk {
    pub(crate) fn new(
        io: Arc<dyn DiskIo>,
        index: Index,
        ballast: Arc<Reserve>,
        changes: Arc<ChangedContainers>,
        config: &DatanodeConfig,
        space: DiskSpace,
        identity: &Identity,
    ) -> Arc<Self> {
        let (indexer, indexer_inbox) = mpsc::channel(INDEXER_QUEUE);
        let (preparer, preparer_inbox) = mpsc::channel(PREPARE_QUEUE);
        let inboxes = DiskInboxes { indexer: indexer_inbox, preparer: preparer_inbox };

        // A compaction may use half of the reserve, which must hold the live blocks of a half-empty
        // container.
        let largest = config.container_bytes_max.min(space.capacity / CONTAINERS_PER_DISK_MIN);
        let compaction_reserve = if io.can_punch() { 0 } else { largest + largest / 4 };

        // The reserve must also hold shards (see `SpaceUse::Conversion`).
        let (shard_reserve, convertible_bytes_max) = match config.reserves_shard_space {
            true => (largest + largest / 4, container_share_bytes(space.capacity)),
            false => (0, u64::MAX),
        };
        let reserve = config.reserve_bytes.max(compaction_reserve).max(shard_reserve);
        let page = crate::format::extent::PAGE_BYTES;
        let copy_on_write = io.copy_on_write();
        let step = if copy_on_write.is_some() { page } else { config.growth_step };
        let step = step.min(space.capacity / 256).max(page).next_multiple_of(page);
        Arc::new(Self {
            scrub: ScrubHistory::default(),
            can_punch: io.can_punch(),
            copy_on_write,
            ballast,
            convertible_bytes_max,
            compactable_bytes_max: if io.can_punch() { u64::MAX } else { largest },
            io,
            index,
            files: Arc::new(FileCache::new(config.open_files_max)),
            commits: CommitQueue::default(),
            load: Arc::default(),
            metrics: BlockMetrics::new(),
            receive_memory: tokio::sync::Semaphore::new(RECEIVE_BYTES_MAX).into(),
            throttle: Arc::default(),
            sweep_turn: Mutex::new(()),
            index_writer: Mutex::new(()),
            config: config.clone(),
            growth_step: step,
            space_accounting: SpaceAccounting::new(reserve.min(space.capacity / 16)),
            syncing: Mutex::new(()),
            failed: AtomicBool::new(false),
            is_gone: AtomicBool::new(false),
            identity: identity.encode(),
            read_errors: AtomicU64::new(0),
            big_writes: AtomicUsize::new(0),
            dirty: Mutex::new(BTreeMap::new()),
            changes,
            is_stopping: AtomicBool::new(false),
            recent_count: AtomicUsize::new(0),
            unsaved_since_ns: AtomicU64::new(0),
            indexer,
            preparer,
            inboxes: Mutex::new(Some(inboxes)),
        })
    }

    /// Starts the disk's loops. Call it once, inside a runtime.
    pub(crate) fn start(self: &Arc<Self>) -> io::Result<Vec<ActorExit>> {
        let inboxes = self.inboxes.lock().take().zip(self.commits.take_inbox());
        let (inboxes, commits) =
            inboxes.ok_or_else(|| io::Error::other("a disk is started once"))?;

        let (commit, index, prepare) = (self.clone(), self.clone(), self.clone());
        let ended = vec![
            actor::start("dn-commit", commits, move |inputs| commit.commits.step(&commit, inputs))?,
            actor::start("dn-index", inboxes.indexer, move |inputs| {
                inputs.clear();
                index.update_index()
            })?,
            actor::start("dn-prepare", inboxes.preparer, move |inputs| {
                prepare.prepare_files(inputs)
            })?,
        ];
        Ok(ended)
    }

    /// Wakes the index loop if it has something to do, and returns whether it did.
    pub(crate) fn wake_index(&self) -> bool {
        let is_in_service = !self.is_stopping() && !self.is_failed();
        is_in_service && self.has_index_work() && self.indexer.try_send(()).is_ok()
    }

    pub(crate) fn growth_step(&self) -> u64 {
        self.growth_step
    }

    pub(crate) fn container_bytes_max(&self) -> u64 {
        self.config.container_bytes_max
    }

    pub(crate) fn prepare_ahead(&self) -> u64 {
        self.growth_step.min(PREPARE_AHEAD_BYTES)
    }

    /// Whether hole punching may leave space that only a compaction frees.
    pub(crate) fn may_compact(&self) -> bool {
        !self.can_punch || self.copy_on_write.is_some()
    }

    /// Whether the disk is out of service for writes.
    pub(crate) fn is_failed(&self) -> bool {
        self.failed.load(Ordering::Acquire)
    }

    /// Whether the disk is out of service for reads too.
    pub(crate) fn is_gone(&self) -> bool {
        self.is_gone.load(Ordering::Acquire)
    }

    /// Whether its replicas must be replaced.
    pub(crate) fn is_failing(&self) -> bool {
        self.is_failed() || self.read_errors.load(Ordering::Relaxed) > READ_ERRORS_MAX
    }

    pub(crate) fn figures(&self) -> DiskFigures {
        DiskFigures {
            is_failing: self.is_failing(),
            is_gone: self.is_gone(),
            ..self.load.figures()
        }
    }

    /// Returns an error if the disk cannot be read.
    pub(crate) fn check_readable(&self, container: ContainerId) -> Result<(), BlockError> {
        if self.is_gone() { Err(BlockError::DiskFailed(container)) } else { Ok(()) }
    }

    /// Returns how its existing files are opened.
    pub(crate) fn open_mode(&self) -> OpenMode {
        if self.is_failed() { OpenMode::ReadOnly } else { OpenMode::Existing }
    }

    /// Returns an error if the disk may not be written.
    pub(crate) fn check(&self, container: ContainerId) -> Result<(), BlockError> {
        if self.is_failed() { Err(BlockError::DiskFailed(container)) } else { Ok(()) }
    }

    /// Takes the disk out of service, also for reads.
    pub(crate) fn lose(&self, doing: &str, error: &dyn std::fmt::Display) {
        if !self.is_gone.swap(true, Ordering::AcqRel) && self.is_failed() {
            tracing::error!(disk = %self.io.name(), doing, %error, "a failed disk is no longer read");
            self.changes.urgent.notify_one();
        }
        self.fail(doing, error);
    }

    /// Takes the disk out of service for writes.
    pub(crate) fn fail(&self, doing: &str, error: &dyn std::fmt::Display) {
        if !self.failed.swap(true, Ordering::AcqRel) {
            tracing::error!(disk = %self.io.name(), doing, %error, "disk taken out of service");
            self.changes.urgent.notify_one();
        }
    }

    /// Handles an I/O error by taking the disk out of service, unless the disk is merely full or
    /// the process has run out of file descriptors or memory.
    pub(crate) fn io_failed(&self, doing: &str, error: io::Error) -> BlockError {
        let error = BlockError::from_io(error);
        if let BlockError::Io(source) = &error {
            self.fail(doing, source);
        }
        error
    }

    /// Handles a failed read. One bad sector affects only the data in it. After many of them the
    /// disk is marked as failing. If `probe` fails too, it is marked as gone.
    pub(crate) fn read_failed(&self, doing: &str, error: io::Error) -> BlockError {
        if is_process_error(&error) {
            return BlockError::Short(error);
        }
        let count = self.read_errors.fetch_add(1, Ordering::Relaxed) + 1;
        tracing::error!(disk = %self.io.name(), doing, %error, count, "a disk read failed");
        self.probe();
        self.changes.urgent.notify_one();
        BlockError::Unreadable
    }

    /// Detects a disk that was unplugged, unmounted, replaced or remounted read-only. It opens the
    /// identity file for writing and reads it, bypassing the page cache.
    pub(crate) fn probe(&self) {
        if self.is_gone() {
            return;
        }

        let mode = self.open_mode();
        let found = self.io.open(IDENTITY_NAME, mode).and_then(|file| {
            file.drop_cached(u64::MAX)?;
            file.read_at(0, self.identity.len() + 1)
        });
        match found {
            Ok(bytes) if bytes == self.identity => self.load.record_progress(),
            Ok(_) => self.lose("check the disk", &"its identity has changed"),
            // This says nothing about the disk. The next probe will tell.
            Err(error) if is_process_error(&error) => {}
            Err(error) if mode == OpenMode::ReadOnly => self.lose("check the disk", &error),
            Err(error) => {
                self.fail("check the disk", &error);
                self.probe();
            }
        }
    }

    /// Times a write of `bytes` to a temporary file, to find out whether a slow disk has recovered.
    pub(crate) fn test_speed(&self, bytes: u64) -> Result<(), BlockError> {
        let claim = self.claim(SpaceUse::Data, bytes).ok();
        let Some(_claim) = claim.filter(|_| !self.is_failed()) else { return Ok(()) };
        let failed = |error| self.io_failed("test the speed", error);
        // Some file systems do not store zeros.
        let data = wire::random::array::<4096>().repeat(bytes as usize / 4096);
        let file = self.io.open(TEST_NAME, OpenMode::Fresh).map_err(failed)?;

        let begun_ns = wire::clock::steady_ns();
        let written = file.write_at(0, &[&data]).and_then(|()| file.sync_data());
        if written.is_ok() {
            self.load.record_test(bytes, wire::clock::steady_ns() - begun_ns);
        }
        written.and(self.io.remove(TEST_NAME)).map_err(failed)
    }

    /// Runs one fsync or fdatasync of a container file. After any error, including a full disk, the
    /// datanode stops writing to the disk.
    ///
    /// The kernel reports a failed write-back only once per open file. A second, concurrent sync of
    /// the same file would succeed although the bytes are lost, and lost writes would be
    /// acknowledged. So syncs are serialized, and a failure is recorded before the next sync
    /// starts.
    pub(crate) fn sync(
        &self,
        doing: &str,
        container: ContainerId,
        sync: impl FnOnce() -> io::Result<()>,
    ) -> Result<(), BlockError> {
        let _wait = self.load.begin_wait();
        let _one_at_a_time = self.syncing.lock();
        self.check(container)?;
        sync().map_err(|error| {
            self.fail(doing, &error);
            BlockError::DiskFailed(container)
        })?;
        self.load.record_progress();
        self.throttle.record_client_work(SEEK_BYTES);
        Ok(())
    }

    /// Returns the capacity and the free space. An I/O error takes the disk out of service.
    pub(crate) fn space(&self) -> Result<DiskSpace, BlockError> {
        self.io.space().map_err(|error| self.io_failed("query the free space", error))
    }

    /// Returns the free space that blocks may still take. SCM places containers by this number.
    pub(crate) fn available_for_blocks(&self) -> u64 {
        if self.is_failed() { 0 } else { self.available_for(SpaceUse::Data).unwrap_or(0) }
    }

    /// Marks a large write as in progress. This pauses zero-filling, which large writes do not
    /// need.
    pub(crate) fn big_write(self: &Arc<Self>) -> BigWriteGuard {
        self.big_writes.fetch_add(1, Ordering::Relaxed);
        BigWriteGuard(self.clone())
    }

    pub(crate) fn has_big_writes(&self) -> bool {
        self.big_writes.load(Ordering::Relaxed) > 0
    }

    /// Asks for zero-filling ahead.
    pub(crate) fn prepare_soon(&self, container: &Arc<Container>) {
        if self.copy_on_write.is_none() && !self.has_big_writes() {
            // If the queue is full, the next writer asks again.
            let _ = self.preparer.try_send(Some(container.clone()));
        }
    }

    /// Notes that the container's row or blocks have changed and must go to the index and to SCM.
    pub(crate) fn mark_dirty(&self, container: &Arc<Container>) {
        {
            let mut dirty = self.dirty.lock();
            if self.is_failed() && self.is_stopping() {
                return;
            }
            // A late reader may have marked the dropped predecessor of this replica as dirty.
            let marked = dirty.entry(container.id()).or_insert_with(|| container.clone());
            if !Arc::ptr_eq(marked, container) && marked.state.lock().is_dropped {
                *marked = container.clone();
            }
        }
        self.changes.add(container.id());
        self.recent_count.fetch_add(1, Ordering::Relaxed);
    }

    /// Notes a change that SCM should learn of soon.
    pub(crate) fn changed(&self, container: ContainerId) {
        self.changes.add(container);
        self.changes.urgent.notify_one();
    }

    /// Called after each batch of writes. Wakes the index loop early if many changes wait.
    pub(crate) fn settled(&self) {
        if self.recent_count.load(Ordering::Relaxed) > RECENT_WAKE {
            // If the queue is full, the loop wakes up anyway.
            let _ = self.indexer.try_send(());
        }
    }

    /// Writes all waiting changes to the index, durably if `is_durable`. Contains only blocks whose
    /// bytes are synced.
    pub(crate) fn flush_index(&self, is_durable: bool) -> Result<(), BlockError> {
        let _writer = self.index_writer.lock();
        self.flush_index_with(IndexBatch::default(), is_durable, &[])
    }

    /// Commits `batch` together with all pending changes. The caller holds the index writer. The
    /// in-memory counters of a container reflect a deletion only after the commit has succeeded.
    pub(crate) fn flush_index_with(
        &self,
        mut batch: IndexBatch,
        is_durable: bool,
        deletions: &[BlockDeletion],
    ) -> Result<(), BlockError> {
        if self.is_failed() {
            return Err(BlockError::Index("the disk is out of service".to_owned()));
        }
        // Check this before draining the dirty set, so that all changes stay pending if there is no
        // space.
        self.check_index_space()?;

        batch.put_disk_rows.extend(self.scrub.take_unsaved_repairs());
        let best_rate = self.load.take_unsaved_best_rate();
        batch.put_disk_rows.extend(best_rate.map(|rate| DiskRow::BestRate.with(&rate)));
        let mut dirty = std::mem::take(&mut *self.dirty.lock());
        let deletions: BTreeMap<_, _> =
            deletions.iter().map(|it| (it.container.id(), it)).collect();
        for deletion in deletions.values() {
            dirty.insert(deletion.container.id(), deletion.container.clone());
        }
        self.recent_count.store(0, Ordering::Relaxed);
        let deletion_of = |id: ContainerId| deletions.get(&id).copied();
        let collected: Vec<_> = dirty
            .iter()
            .map(|(id, container)| container.collect(&mut batch, deletion_of(*id)))
            .collect();

        if is_durable {
            wire::failpoint::hit("datanode_index_checkpoint");
        }
        if let Err(error) = self.index.commit(&batch, is_durable) {
            // redb accepts no writes after an error, so blocks could no longer be recorded here.
            self.lose("write the index", &error);
            return Err(BlockError::Index(error.to_string()));
        }

        for ((id, container), locals) in dirty.iter().zip(&collected) {
            container.collected(locals, deletion_of(*id));
        }
        let (saved, unsaved) =
            if is_durable { (true, 0) } else { (false, wire::clock::steady_ns().max(1)) };
        if saved || self.unsaved_since_ns.load(Ordering::Relaxed) == 0 {
            self.unsaved_since_ns.store(unsaved, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Clears `is_settled` in a container's row, so that the next start inspects its file. The
    /// caller holds the index writer.
    pub(crate) fn unsettle(&self, container: ContainerId) -> Result<(), BlockError> {
        let row = match self.index.container(container) {
            Ok(Some(row)) => ContainerRow { is_settled: false, ..row },
            Ok(None) | Err(IndexError::Corrupt(_)) => return Ok(()),
            Err(error) => return Err(BlockError::Index(error.to_string())),
        };
        let batch = IndexBatch { put_containers: vec![(container, row)], ..IndexBatch::default() };
        self.flush_index_with(batch, true, &[])
    }

    fn is_checkpoint_due(&self) -> bool {
        let since_ns = self.unsaved_since_ns.load(Ordering::Relaxed);
        let age_ns = wire::clock::steady_ns().saturating_sub(since_ns);
        since_ns != 0 && age_ns >= self.config.index_checkpoint_ms * 1_000_000
    }

    fn has_index_work(&self) -> bool {
        !self.dirty.lock().is_empty()
            || self.scrub.has_unsaved_repairs()
            || self.is_checkpoint_due()
    }

    fn update_index(&self) -> ControlFlow<()> {
        if self.is_stopping() || self.is_failed() {
            return ControlFlow::Break(());
        }
        if self.has_index_work() {
            // An error means that the disk has left service or is full. The next step tries again.
            let _ = self.flush_index(self.is_checkpoint_due());
        }
        ControlFlow::Continue(())
    }

    fn prepare_files(&self, containers: &mut Vec<Option<Arc<Container>>>) -> ControlFlow<()> {
        // None only wakes the loop.
        for container in containers.drain(..).flatten() {
            if self.is_stopping() || self.is_failed() {
                return ControlFlow::Break(());
            }
            // An error means that the disk has left service or is full. Both are noticed elsewhere.
            let _ = container.prepare();
        }
        if self.is_stopping() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    /// Stops the loops. Later writes are rejected.
    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Ordering::Release);
        self.commits.close();
        // A failed disk never flushes its index, so break the reference cycle between the disk and
        // its dirty containers here.
        if self.is_failed() {
            drop(std::mem::take(&mut *self.dirty.lock()));
        }
        // If the queues are full, the loops wake up anyway.
        let _ = self.indexer.try_send(());
        let _ = self.preparer.try_send(None);
    }

    /// Makes the index durable and records a clean shutdown. Call it after the loops have stopped.
    pub(crate) fn finish(&self) -> Result<(), BlockError> {
        self.flush_index(true)?;
        let failed = |error| self.io_failed("record the clean shutdown", error);
        let file = self.io.open(CLEAN_NAME, OpenMode::Fresh).map_err(failed)?;
        file.sync_all().map_err(failed)?;
        self.io.sync_names().map_err(failed)
    }

    /// Permanently drops a replica from the index. Its tombstone keeps it from returning, even if
    /// its file is still on the disk.
    pub(crate) fn drop_replica(
        &self,
        container: ContainerId,
        generation: Generation,
        now_ms: UnixMs,
    ) -> Result<(), BlockError> {
        let _writer = self.index_writer.lock();
        let batch = IndexBatch {
            drop_container: Some((container, generation, now_ms)),
            ..IndexBatch::default()
        };
        self.flush_index_with(batch, true, &[])
    }
}

/// A guard that pauses zero-filling.
pub(crate) struct BigWriteGuard(Arc<Disk>);

impl Drop for BigWriteGuard {
    fn drop(&mut self) {
        self.0.big_writes.fetch_sub(1, Ordering::Relaxed);
    }
}

//! One disk of a running node: its datanode, its threads and its periodic health check.
//!
//! Invariant: a [`Disk`] value that was taken out of service is never used for writes again. If the
//! physical disk recovers, `supervisor::reactivation` creates a new `Disk` for it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use consensus::BackupFollower;
use datanode::{Datanode, DatanodeConfig};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use platform::bulkhead::{Bulkhead, run_detached};
use platform::disk::{DiskIo, OpenMode, is_process_error};
use platform::fence::IoFence;
use platform::fs;
use platform::task::{self, AbortOnDropHandle};
use platform::worker::Workers;
use rpc::failover::ScmClient;
use rpc::service::{ChunkStream, DatanodeService, Datanodes, ReplicaStream, ScmService};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use uuid::Uuid;
use wire::clock::UnixMs;
use wire::cluster::group::Member;
use wire::cluster::recovery::{BackupStatus, CommitWatermark, LogPosition};
use wire::host::HostPort;
use wire::status::{Failure, Status};
use wire::storage::chunk::ChunkRun;
use wire::storage::datanode::{BlockReceipt, FetchReplica, ReadBlock, WriteBlock};
use wire::storage::domain::{Drive, NodeHardware};
use wire::storage::health::ProbedDisks;

use super::discovery::AdoptedDisk;
use super::inventory::is_empty;
use super::list::{LIST_NAME, ListFile, member_on};
use crate::config::{Config, DATANODE_NAME, Group};
use crate::hooks::{DatanodeLinks, Hooks};
use crate::worker_report::WorkerReport;

/// Time between two health checks (probes) of a disk. Each costs a hard disk one seek.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// How long a shutdown waits for a datanode or a replica.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The polling interval for conditions that startup waits for.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Number of threads for the tasks of one datanode. Its long work runs on blocking threads.
const DATANODE_THREADS: usize = 2;
/// Maximum size of `disks.json` in bytes, enough for a thousand disks.
const LIST_BYTES_MAX: usize = 1 << 18;

/// The automatic backup of one group on one disk.
pub(crate) struct DiskBackup {
    pub(crate) group: Group,
    pub(crate) dir: PathBuf,
    pub(crate) io: Arc<dyn DiskIo>,
    pub(crate) follower: tokio::sync::Mutex<BackupFollower>,
    /// Its status, and the position and time of its last entry.
    pub(crate) status: Mutex<(BackupStatus, Option<(LogPosition, UnixMs)>)>,
    /// The `space_bytes` argument of [`BackupFollower::step`]. `None` until the group's leader has
    /// accepted the node's watermarks.
    pub(crate) room_bytes: Mutex<Option<(u64, u64)>>,
    /// Whether a sole voter on this node rebuilds its state from this backup.
    pub(crate) is_only_copy: AtomicBool,
    pub(crate) unwanted_rounds: AtomicU32,
    pub(crate) is_quarantined: AtomicBool,
    pub(crate) wakeup: Notify,
}

pub(crate) type RunningBackup = (Arc<DiskBackup>, AbortOnDropHandle<()>);

/// A disk that was taken into service.
pub(crate) struct Disk {
    pub(crate) id: Uuid,
    pub(crate) path: PathBuf,
    /// Whether it has no datanode, like those in `metadata_dirs`.
    pub(crate) is_for_metadata: bool,
    /// The device of its file system.
    pub(crate) device: u64,
    pub(crate) drive: Drive,
    /// The workers of its datanode and its replicas.
    pub(crate) workers: Arc<Workers>,
    /// The disk's commit watermark (`recovery::rollback`). Locked while a new one is written.
    pub(crate) watermark: Arc<tokio::sync::Mutex<Option<CommitWatermark>>>,
    /// Whether the disk may have been reverted to an earlier state, such as a VM snapshot: it was
    /// not shut down cleanly, or its watermark is behind another one.
    pub(crate) may_be_old: bool,
    pub(crate) backups: Mutex<BTreeMap<Group, RunningBackup>>,
    /// Whether the last attempt to create an automatic backup on it failed.
    pub(crate) has_refused_backup: AtomicBool,
    /// Whether it keeps a copy of the node's shared files, such as the keys.
    pub(crate) keeps_shared_files: AtomicBool,
    /// How often it has returned to service since startup.
    pub(crate) reactivations: u32,
    /// When it was last taken into service.
    pub(crate) since: Instant,
    /// Closing it revokes access to the disk's open files. The datanode and replicas in a node's
    /// only directory bypass it.
    pub(crate) fence: Arc<IoFence>,
    /// Its free space in bytes at the last probe. The maximum until that is known.
    pub(crate) available_bytes: AtomicU64,
    name: String,
    /// Holds its lock. `None` if it is the node's only directory, which has no list to probe.
    io: Option<Arc<dyn DiskIo>>,
    bulkhead: Arc<Bulkhead>,
    datanode: OnceLock<Datanode>,
    /// Why it is out of service.
    fault: OnceLock<String>,
    report: Mutex<Option<AbortOnDropHandle<()>>>,
}

impl Disk {
    /// Starts the threads and the worker report of a disk. A node's only directory has neither: its
    /// calls run inline, and its workers are the node's.
    pub(crate) fn new(
        adopted: AdoptedDisk,
        config: &Config,
        (node_workers, scm): (&Arc<Workers>, &Arc<ScmClient>),
        (watermark, may_be_old): (Option<CommitWatermark>, bool),
        reactivations: u32,
    ) -> anyhow::Result<Arc<Self>> {
        let AdoptedDisk { id, dir_info, io, device, drive } = adopted;
        let (name, fence) = (name_of(config, &dir_info.path), Arc::<IoFence>::default());
        let (mut workers, mut bulkhead, mut report) =
            (node_workers.clone(), Bulkhead::inline(), None);
        if io.is_some() {
            let path = dir_info.path.to_string_lossy();
            bulkhead = Bulkhead::start("datanode", &path, fence.clone(), DATANODE_THREADS)
                .context("start threads")?;
            workers = Workers::supervised();
            let worker = WorkerReport {
                workers: workers.clone(),
                node: name.clone(),
                address: None,
                hardware: Box::new(NodeHardware::default),
                keys: None,
                nodes: None,
            };
            report = Some(AbortOnDropHandle::new(workers.start(scm, worker)));
        }

        // A single server spreads its keys only to the disks that hold metadata. But its only data
        // disk needs them too, and a node of a cluster may have no metadata at all.
        let needs_keys = config.advertise.is_some() || config.data_disk_count() <= 1;
        Ok(Arc::new(Self {
            id,
            name,
            is_for_metadata: config.metadata_dirs.contains(&dir_info.path)
                || config.data_disk_count() == 0,
            keeps_shared_files: AtomicBool::new(needs_keys || dir_info.has_key_file),
            path: dir_info.path,
            device,
            drive,
            report: Mutex::new(report),
            workers,
            io: io.map(|io| fence.guard(io)),
            fence,
            reactivations,
            since: Instant::now(),
            bulkhead: bulkhead.into(),
            watermark: Arc::new(watermark.into()),
            may_be_old,
            backups: Mutex::default(),
            has_refused_backup: AtomicBool::new(false),
            available_bytes: AtomicU64::new(u64::MAX),
            datanode: OnceLock::new(),
            fault: OnceLock::new(),
        }))
    }

    /// Returns whether it is the node's only directory.
    pub(crate) fn is_only(&self) -> bool {
        self.io.is_none()
    }

    /// Fails if its directory no longer holds this disk, so that nothing is written to an empty
    /// mount point. Blocking.
    pub(crate) fn check_mounted(&self) -> anyhow::Result<()> {
        let is_there = match self.is_only() {
            true => !is_empty(&self.path),
            false => ListFile::read(&self.path)?.is_some_and(|file| file.disk == self.id),
        };
        ensure!(is_there, "the disk is gone");
        Ok(())
    }

    /// Starts the bulkhead of a replica on this disk.
    pub(crate) fn start_bulkhead(&self, name: &str, threads: usize) -> anyhow::Result<Bulkhead> {
        if self.bulkhead.is_inline() {
            return Ok(Bulkhead::inline());
        }
        Bulkhead::start(name, &self.path.to_string_lossy(), self.fence.clone(), threads)
            .context("start threads")
    }

    /// Returns the node name that its datanode and its replicas use.
    pub(crate) fn name(&self) -> String {
        self.name.clone()
    }

    /// Returns the identity of a replica on this disk.
    pub(crate) fn member(&self, raft_id: u64, address: Option<HostPort>) -> Member {
        member_on(self.id, raft_id, self.name(), address)
    }

    /// Returns its datanode, once that is open.
    pub(crate) fn datanode(&self) -> Option<&Datanode> {
        self.datanode.get()
    }

    pub(crate) fn backup(&self, group: Group) -> Option<Arc<DiskBackup>> {
        self.backups.lock().get(&group).map(|(backup, _)| backup.clone())
    }

    pub(crate) fn is_registered(&self) -> bool {
        self.datanode().is_some_and(Datanode::is_registered)
    }

    /// Returns why it is out of service, if it is.
    pub(crate) fn fault(&self) -> Option<&str> {
        self.fault.get().map(String::as_str)
    }

    /// Opens and starts the datanode. Recovery may take long.
    pub(crate) async fn start_datanode(
        self: &Arc<Self>,
        config: DatanodeConfig,
        (datanodes, scm): (Arc<Datanodes>, Arc<dyn ScmService>),
        hooks: Arc<dyn Hooks>,
    ) -> anyhow::Result<()> {
        let (disk, dir) = (self.clone(), self.path.join(DATANODE_NAME));
        let mut config =
            DatanodeConfig { node: self.name(), workers: self.workers.clone(), ..config };
        hooks.configure_datanode(&mut config);
        let open = move || {
            let io = fs::open_own_dir(&dir).with_context(|| {
                format!("cannot open {}: check that it is mounted and writable", dir.display())
            })?;
            anyhow::Ok(Datanode::open(config, io)?)
        };

        let start = async move {
            let opened = task::spawn_blocking(open).await??;
            let datanode = disk.datanode.get_or_init(|| opened).clone();
            let dir = disk.path.join(DATANODE_NAME);
            let service = Arc::new(IsolatedDatanode { disk, datanode: datanode.clone() });
            let mut own = DatanodeLinks { service, scm, peers: datanodes.clone() };
            hooks.opened_datanode(&dir, &datanode, &mut own);
            datanodes.insert(datanode.id(), own.service);
            datanode.start(own.scm, own.peers);
            anyhow::Ok(())
        };
        self.bulkhead.run(start).await.context("it stopped")?.context("start the datanode")
    }

    /// Checks that the disk responds within `limit`, is writable, and still has the same id.
    pub(crate) async fn probe(&self, limit: Duration) -> anyhow::Result<()> {
        if let Some(why) = self.bulkhead.stop_reason() {
            bail!(why);
        }
        if self.datanode().is_some_and(Datanode::has_failed) {
            bail!(WriteFailure);
        }

        // The file is opened for writing, which fails if the disk has become read-only.
        let Some(io) = self.io.clone() else { return Ok(()) };
        let read = move || {
            let file = io.open(LIST_NAME, OpenMode::Existing)?;
            file.drop_cached(u64::MAX)?;
            Ok((file.read_at(0, LIST_BYTES_MAX)?, io.space().ok()))
        };
        let outcome: std::io::Result<_> = run_detached(limit, read).await.and_then(|read| read);
        if let Ok((_, Some(space))) = &outcome {
            self.available_bytes.store(space.available, Ordering::Relaxed);
        }
        match outcome {
            Err(error) if is_process_error(&error) => Ok(()),
            Err(error) if error.kind() == std::io::ErrorKind::ReadOnlyFilesystem => {
                Err(WriteFailure).context(format!("open {LIST_NAME}: {error}"))
            }
            Err(error) => Err(error).context("its files cannot be read"),
            Ok((bytes, _)) => match serde_json::from_slice::<ListFile>(&bytes) {
                Ok(file) if file.disk == self.id => Ok(()),
                _ => bail!("{LIST_NAME} is damaged or belongs to another disk"),
            },
        }
    }

    /// Takes the disk out of service. Its datanode then reports all replicas as lost. Its files are
    /// closed, so that it can be unmounted.
    pub(crate) fn take_out_of_service(&self, why: &str) {
        self.stop_writing(why);
        if let Some(datanode) = self.datanode() {
            datanode.fail_disk(why);
        }
        // This fails the calls that are waiting for the disk.
        self.bulkhead.stop(why);
        *self.report.lock() = None;
        self.release();
    }

    /// Closes its files and releases its locks in the background. This cannot finish while the disk
    /// hangs.
    pub(crate) fn release(&self) {
        if self.fence.close() {
            let fence = self.fence.clone();
            task::spawn(run_detached(Duration::ZERO, move || fence.release()));
        }
    }

    /// Waits up to `PROBE_INTERVAL` for its files to be closed, and returns whether they are.
    pub(crate) async fn wait_for_release(&self) -> bool {
        let deadline = Instant::now() + PROBE_INTERVAL;
        while !self.fence.is_released() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        self.fence.is_released()
    }

    /// Returns whether it may return to service without a restart. A failed sync rules that out.
    pub(crate) fn may_return(&self) -> bool {
        !self.fence.has_failed_sync()
    }

    /// Takes the disk out of service, except that its datanode still reads its sealed replicas.
    pub(crate) fn stop_writing(&self, why: &str) {
        if self.fault.set(why.to_owned()).is_ok() {
            tracing::error!(disk = %self.name(), why, "a disk was taken out of service");
            self.datanode().inspect(|datanode| datanode.stop_writing(why));
            *self.backups.lock() = Default::default();
        }
    }

    /// Shuts the datanode down cleanly, or times out if the disk hangs.
    pub(crate) async fn close(&self) {
        let datanode = self.datanode().cloned();
        let shutdown = async move {
            if let Some(datanode) = datanode {
                datanode.shutdown().await;
            }
        };
        let limit = if self.fault().is_some() { Duration::from_secs(1) } else { CLOSE_TIMEOUT };
        self.bulkhead.close(limit, shutdown).await;
        *self.report.lock() = None;
    }
}

/// The error of a disk that cannot be written, but may still be read.
#[derive(Debug, thiserror::Error)]
#[error("it can no longer be written; an earlier log entry has the I/O error")]
pub(crate) struct WriteFailure;

/// Returns the name under which operators see the disk in a directory.
pub(crate) fn name_of(config: &Config, dir: &Path) -> String {
    match (config.has_one_directory(), &config.advertise) {
        (true, _) => config.node.name.clone(),
        (false, Some(_)) => format!("{}:{}", config.node.name, dir.display()),
        (false, None) => dir.display().to_string(),
    }
}

/// A datanode whose calls run in its bulkhead, so that no caller's thread waits for its disk.
struct IsolatedDatanode {
    disk: Arc<Disk>,
    datanode: Datanode,
}

impl IsolatedDatanode {
    async fn run<T: Send + 'static>(
        &self,
        call: impl Future<Output = Result<T, Failure>> + Send + 'static,
    ) -> Result<T, Failure> {
        self.disk.bulkhead.run(call).await.unwrap_or_else(|| Err(self.out_of_service()))
    }

    fn out_of_service(&self) -> Failure {
        Failure::new(Status::Internal, format!("disk {} is out of service", self.disk.name()))
    }
}

impl DatanodeService for IsolatedDatanode {
    fn write_block(
        &self,
        request: WriteBlock,
        body: ChunkStream,
    ) -> BoxFuture<'_, Result<BlockReceipt, Failure>> {
        Box::pin(async move {
            let datanode = self.datanode.clone();
            self.run(async move { datanode.write_block(request, body).await }).await
        })
    }

    fn write_small_block(
        &self,
        request: WriteBlock,
        body: ChunkRun,
    ) -> BoxFuture<'_, Result<BlockReceipt, Failure>> {
        Box::pin(async move {
            let datanode = self.datanode.clone();
            self.run(async move { datanode.write_small_block(request, body).await }).await
        })
    }

    fn read_block(&self, request: ReadBlock) -> BoxFuture<'_, Result<ChunkStream, Failure>> {
        Box::pin(async move {
            let datanode = self.datanode.clone();
            let runs = self.run(async move { datanode.read_block(request).await }).await?;

            // A short block has been read already.
            if runs.size_hint() == (1, Some(1)) {
                return Ok(runs);
            }
            Ok(self.disk.bulkhead.clone().run_stream(runs, self.out_of_service()))
        })
    }

    fn probe(&self) -> BoxFuture<'_, Result<ProbedDisks, Failure>> {
        Box::pin(async move {
            // This never touches the disk, and it must not wait behind calls that do.
            self.datanode.probe().await
        })
    }

    fn fetch_replica(
        &self,
        request: FetchReplica,
    ) -> BoxFuture<'_, Result<ReplicaStream, Failure>> {
        Box::pin(async move {
            let datanode = self.datanode.clone();
            let pieces = self.run(async move { datanode.fetch_replica(request).await }).await?;
            Ok(self.disk.bulkhead.clone().run_stream(pieces, self.out_of_service()))
        })
    }
}

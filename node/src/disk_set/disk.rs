//! One disk of a node while the server runs: its datanode, and whether it still works.
//!
//! Invariant: a disk that is out of service stays so. If it works again, a new [`Disk`] takes its
//! place (`returns`).
//!
//! Not here: the replicas on it (`voters`), what follows from a failure (`mod`).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context, bail};
use async_trait::async_trait;
use client::failover::ScmClient;
use client::service::{ChunkStream, DatanodeService, ReplicaStream, ScmService};
use datanode::{Datanode, DatanodeConfig};
use parking_lot::Mutex;
use platform::bulkhead::{Bulkhead, run_detached};
use platform::disk::{DiskIo, OpenMode, is_process_error};
use platform::fence::Fence;
use platform::task::AbortOnDropHandle;
use platform::worker::Workers;
use platform::{fs, task};
use tokio::time::{Instant, sleep};
use uuid::Uuid;
use wire::chunk::ChunkRun;
use wire::datanode::{BlockReceipt, FetchReplica, ReadBlock, WriteBlock};
use wire::domain::{Drive, NodeHardware};
use wire::group::Member;
use wire::health::ProbedDisks;
use wire::host::HostPort;
use wire::recovery::Stamp;
use wire::status::{Failure, Status};

use super::backups::{DiskBackup, RunningBackup};
use super::list::{LIST_NAME, ListFile, member_on};
use super::survey::{AdoptedDisk, describe_drive};
use super::{CLOSE_TIMEOUT, DiskSetLinks, POLL_INTERVAL, PROBE_INTERVAL};
use crate::config::{Config, DATANODE_NAME, Group};
use crate::hooks::{DatanodeLinks, Hooks};
use crate::worker_report::WorkerReport;

/// Number of threads for the tasks of one datanode. Its long work runs on blocking threads.
const DATANODE_THREADS: usize = 2;
/// Maximum size of a list in bytes: a thousand disks.
const LIST_BYTES_MAX: usize = 1 << 18;

/// A disk that was taken into service.
pub(super) struct Disk {
    pub(super) id: Uuid,
    pub(super) path: PathBuf,
    /// Whether it has no datanode, like those in `metadata_dirs`.
    pub(super) is_for_metadata: bool,
    /// The device of its file system.
    pub(super) device: u64,
    pub(super) drive: Drive,
    /// The workers of its datanode and its replicas.
    pub(super) workers: Arc<Workers>,
    /// Its stamp. Locked while a new one is written.
    pub(super) stamp: Arc<tokio::sync::Mutex<Option<Stamp>>>,
    /// Whether it was not shut down in order, or is older than another disk of the node.
    pub(super) may_be_old: bool,
    /// Its automatic backups, by group.
    pub(super) backups: Mutex<BTreeMap<Group, RunningBackup>>,
    /// Whether the last attempt to begin a backup on it has failed.
    pub(super) has_refused_backup: AtomicBool,
    /// How often it has returned into service since the start.
    pub(super) returns: u32,
    /// When it was last taken into service.
    pub(super) since: Instant,
    /// All its open files are behind this, unless it is the node's only directory.
    pub(super) fence: Arc<Fence>,
    /// Its free space in bytes at the last probe. The maximum until that is known.
    pub(super) available_bytes: AtomicU64,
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
    pub(super) fn new(
        adopted: AdoptedDisk,
        config: &Config,
        scm: &Arc<ScmClient>,
        (stamp, may_be_old): (Option<Stamp>, bool),
        returns: u32,
    ) -> anyhow::Result<Arc<Self>> {
        let AdoptedDisk { id, findings, io, device, drive } = adopted;
        let name = name_of(config, &findings.path);
        let workers = Workers::supervised();
        let report = WorkerReport {
            workers: workers.clone(),
            node: name.clone(),
            address: None,
            hardware: Box::new(NodeHardware::default),
            keys: None,
        };
        let (fence, path) = (Arc::<Fence>::default(), findings.path.to_string_lossy());
        let bulkhead = Bulkhead::start("datanode", &path, fence.clone(), DATANODE_THREADS);
        Ok(Arc::new(Self {
            id,
            name,
            is_for_metadata: config.metadata_dirs.contains(&findings.path),
            path: findings.path,
            device,
            drive,
            report: Mutex::new(Some(AbortOnDropHandle::new(workers.start(scm, report)))),
            workers,
            io: Some(fence.guard(io)),
            fence,
            returns,
            since: Instant::now(),
            bulkhead: bulkhead.context("start threads")?.into(),
            stamp: Arc::new(stamp.into()),
            may_be_old,
            backups: Mutex::default(),
            has_refused_backup: AtomicBool::new(false),
            available_bytes: AtomicU64::new(u64::MAX),
            datanode: OnceLock::new(),
            fault: OnceLock::new(),
        }))
    }

    /// Returns the only directory of a node. It shares the node's name, workers and threads.
    pub(super) fn only(
        config: &Config,
        workers: &Arc<Workers>,
        (stamp, may_be_old): (Option<Stamp>, bool),
    ) -> Arc<Self> {
        Arc::new(Self {
            id: Uuid::nil(),
            name: config.node.name.clone(),
            is_for_metadata: config.data_disk_count() == 0,
            path: config.data_dir.clone(),
            device: 0,
            drive: describe_drive(&config.data_dir),
            report: Mutex::new(None),
            workers: workers.clone(),
            io: None,
            fence: Arc::default(),
            returns: 0,
            since: Instant::now(),
            bulkhead: Bulkhead::inline().into(),
            stamp: Arc::new(stamp.into()),
            may_be_old,
            backups: Mutex::default(),
            has_refused_backup: AtomicBool::new(false),
            available_bytes: AtomicU64::new(u64::MAX),
            datanode: OnceLock::new(),
            fault: OnceLock::new(),
        })
    }

    /// Starts the bulkhead of a replica on this disk.
    pub(super) fn start_bulkhead(&self, name: &str, threads: usize) -> anyhow::Result<Bulkhead> {
        if self.bulkhead.is_inline() {
            return Ok(Bulkhead::inline());
        }
        Bulkhead::start(name, &self.path.to_string_lossy(), self.fence.clone(), threads)
            .context("start threads")
    }

    /// Returns the name of its datanode and of its replicas' node.
    pub(super) fn name(&self) -> String {
        self.name.clone()
    }

    /// Returns the identity of a replica on this disk.
    pub(super) fn member(&self, raft_id: u64, address: Option<HostPort>) -> Member {
        member_on(self.id, raft_id, self.name(), address)
    }

    /// Returns its datanode, once that is open.
    pub(super) fn datanode(&self) -> Option<&Datanode> {
        self.datanode.get()
    }

    /// Returns its automatic backup of a group, if it keeps one.
    pub(super) fn backup(&self, group: Group) -> Option<Arc<DiskBackup>> {
        self.backups.lock().get(&group).map(|(backup, _)| backup.clone())
    }

    /// Returns whether its datanode has registered with SCM.
    pub(super) fn is_registered(&self) -> bool {
        self.datanode().is_some_and(Datanode::is_registered)
    }

    /// Returns why it is out of service, if it is.
    pub(super) fn fault(&self) -> Option<&str> {
        self.fault.get().map(String::as_str)
    }

    /// Opens and starts the datanode. Recovery may take long.
    pub(super) async fn start_datanode(
        self: &Arc<Self>,
        config: DatanodeConfig,
        (links, scm): (DiskSetLinks, Arc<dyn ScmService>),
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
            let mut own = DatanodeLinks { service, scm, peers: links.datanodes };
            hooks.opened_datanode(&dir, &datanode, &mut own);
            links.local_datanodes.insert(datanode.id(), own.service);
            datanode.start(own.scm, own.peers);
            anyhow::Ok(())
        };
        self.bulkhead.run(start).await.context("it stopped")?.context("start the datanode")
    }

    /// Checks that the disk answers within `limit`, and that it is still the same and works.
    pub(super) async fn probe(&self, limit: Duration) -> anyhow::Result<()> {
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
            Err(error) => Err(error).context(format!("read {LIST_NAME}")),
            Ok((bytes, _)) => match serde_json::from_slice::<ListFile>(&bytes) {
                Ok(file) if file.disk == self.id => Ok(()),
                _ => bail!("{LIST_NAME} is damaged or belongs to another disk"),
            },
        }
    }

    /// Takes the disk out of service. Its datanode then reports all replicas as lost. Its files are
    /// closed, so that it can be unmounted.
    pub(super) fn take_out(&self, why: &str) {
        self.stop_writing(why);
        if let Some(datanode) = self.datanode() {
            datanode.fail_disk(why);
        }
        // This answers the callers that wait for the disk.
        self.bulkhead.stop(why);
        *self.report.lock() = None;
        self.release();
    }

    /// Begins to close its files and to give up its locks. That takes as long as the disk hangs.
    pub(super) fn release(&self) {
        if self.fence.close() {
            let fence = self.fence.clone();
            task::spawn(run_detached(Duration::ZERO, move || fence.release()));
        }
    }

    /// Waits a moment until its files are closed, and returns whether they are.
    pub(super) async fn wait_for_release(&self) -> bool {
        let deadline = Instant::now() + PROBE_INTERVAL;
        while !self.fence.is_released() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        self.fence.is_released()
    }

    /// Returns whether it is taken back without a restart if it works again.
    pub(super) fn may_return(&self) -> bool {
        !self.fence.has_failed_sync()
    }

    /// Takes the disk out of service, except that its datanode still reads its sealed replicas.
    pub(super) fn stop_writing(&self, why: &str) {
        if self.fault.set(why.to_owned()).is_ok() {
            tracing::error!(disk = %self.name(), why, "a disk was taken out of service");
            self.datanode().inspect(|datanode| datanode.stop_writing(why));
            *self.backups.lock() = Default::default();
        }
    }

    /// Shuts the datanode down in order, if the disk allows that.
    pub(super) async fn close(&self) {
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
#[error("its datanode met an error, which the log describes")]
pub(super) struct WriteFailure;

/// Returns the name under which operators see the disk in a directory.
pub(super) fn name_of(config: &Config, dir: &Path) -> String {
    match config.is_cluster() {
        true => format!("{}:{}", config.node.name, dir.display()),
        false => dir.display().to_string(),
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

#[async_trait]
impl DatanodeService for IsolatedDatanode {
    async fn write_block(
        &self,
        request: WriteBlock,
        body: ChunkStream,
    ) -> Result<BlockReceipt, Failure> {
        let datanode = self.datanode.clone();
        self.run(async move { datanode.write_block(request, body).await }).await
    }

    async fn write_small_block(
        &self,
        request: WriteBlock,
        body: ChunkRun,
    ) -> Result<BlockReceipt, Failure> {
        let datanode = self.datanode.clone();
        self.run(async move { datanode.write_small_block(request, body).await }).await
    }

    async fn read_block(&self, request: ReadBlock) -> Result<ChunkStream, Failure> {
        let datanode = self.datanode.clone();
        let runs = self.run(async move { datanode.read_block(request).await }).await?;

        // A short block has been read already.
        if runs.size_hint() == (1, Some(1)) {
            return Ok(runs);
        }
        Ok(self.disk.bulkhead.clone().run_stream(runs, self.out_of_service()))
    }

    async fn probe(&self) -> Result<ProbedDisks, Failure> {
        // This never touches the disk, and it must not wait behind calls that do.
        self.datanode.probe().await
    }

    async fn fetch_replica(&self, request: FetchReplica) -> Result<ReplicaStream, Failure> {
        let datanode = self.datanode.clone();
        let pieces = self.run(async move { datanode.fetch_replica(request).await }).await?;
        Ok(self.disk.bulkhead.clone().run_stream(pieces, self.out_of_service()))
    }
}

//! A node's *disk set*: its directories, and the replicas and datanodes that run on them.
//!
//! ```text
//!                       gateway, admin API
//!          +-----------------+--------------+-------------+
//!        /d1               /d2            /d3           /d4
//!      datanode          datanode       datanode      datanode
//!      OM   SCM          OM   SCM       OM   SCM
//! ```
//!
//! With several disks, a server is a cluster in one process, and survives the loss of any one.
//! Each disk is a datanode, so placement, repair and the balancer
//! treat it as a cluster treats a machine. Three disks each hold a voter of OM and of SCM, or five
//! if there are that many. Every datanode and replica runs in a bulkhead (`platform::bulkhead`), so
//! an error or a hang of its disk stops nothing else.
//!
//! Such a server can also be a node of a cluster. Its datanodes then share its address, and its
//! voters give way to those of other nodes.
//!
//! A node with one directory cannot go on without it. So its bulkheads are inline, an error of its
//! disk ends the start, and nothing watches the disk.
//!
//! Code map:
//! * `list`: the files on each disk. `survey`: which directories are used at a start.
//! * `note`, `only_copy`: refuse to start empty on disks that are not mounted.
//! * `disk`: a disk and its datanode. `voters`: the replicas of a group, and calls to them.
//! * `membership`: adds and replaces voters. `nodes`: asks and answers the other nodes.
//! * `growth`: which nodes have voters, if they join by a token. `assignment`: if they are named.
//! * `holdings`: what a disk holds of the metadata. `stamps`, `backups`: keep that current.
//! * `recover`: continues from it when the metadata has lost its majority or gone back in time.
//! * `ready`: waits until the node can serve. `watch`: takes failed disks out, and new ones in.
//! * `returns`: takes a disk back that works again. `load`: measures how busy the machine is.
//! * here: the start and the shutdown.
//!
//! Not here: the reasons (docs/design/0032 and 0048).

mod assignment;
mod backups;
mod disk;
mod growth;
mod holdings;
mod list;
mod load;
mod membership;
mod nodes;
mod note;
mod only_copy;
mod ready;
mod recover;
mod returns;
mod stamps;
mod survey;
mod voters;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use admin::Readiness;
use anyhow::{Context, bail};
use client::failover::ScmClient;
use client::router::OmRouter;
use client::service::Datanodes;
use consensus::{OpenError, ReplicaConfig};
use futures_util::future::join_all;
use meta::{OmConfig, SharedClock};
use parking_lot::Mutex;
use platform::task::{self, JoinHandle};
use platform::worker::{self, Workers};
use scm::ScmConfig;
use tokio::sync::mpsc;
use tokio::time::timeout;
use uuid::Uuid;
use wire::domain::{DiskSetStatus, Drive, UnusedDisk};
use wire::group::Member;
use wire::host::HostPort;
use wire::ids::OmGroupId;
use wire::recovery::Stamp;
use wire::upgrade::FeatureLevel;

use self::disk::Disk;
use self::growth::GrowthKeeper;
pub use self::holdings::newest_page as newest_stamp_page;
use self::holdings::{FoundBackup, FoundReplica, Holdings};
pub use self::list::allow_replacement;
use self::list::{DiskList, LIST_NAME, ListFile, replica_dir};
use self::membership::VoterKeeper;
pub(crate) use self::nodes::{NodeEndpoint, NodeSurveys, OtherNodes};
pub use self::recover::{Recovery, RecoveryOptions, RecoverySource, StoreInUse};
use self::stamps::{GuardedScm, NodeStamps, SHORT_TIMEOUT, StampKeeper};
pub(crate) use self::survey::Survey;
use self::survey::on_disk;
pub(crate) use self::voters::Voters;
use self::voters::{INCOMPLETE, RETIRED, Replica, Service};
use crate::config::{Config, Group};
use crate::endpoints::Endpoints;
use crate::files::{
    ALERTS_NAME, NODE_NAME, check_private, read_json, write_json, write_unless_disk_full,
};
use crate::identity::ClusterIdentity;
use crate::keys::NodeKeys;
use crate::role_config;

/// Time between two probes of a disk. Each costs a hard disk one seek.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// How long a shutdown waits for a datanode or a replica.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the start checks whether what it waits for has happened.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How the roles on the disks reach one another, and other nodes.
#[derive(Clone)]
pub(crate) struct DiskSetLinks {
    /// The replicas here of every group that a store can have.
    pub(crate) voters: Arc<BTreeMap<Group, Arc<Voters>>>,
    pub(crate) om: Arc<OmRouter>,
    pub(crate) scm: Arc<ScmClient>,
    pub(crate) datanodes: Arc<Datanodes>,
    /// Where the datanodes of this node are entered when they are open.
    pub(crate) local_datanodes: Arc<Datanodes>,
    /// The address of this node, if it listens for others.
    pub(crate) address: Option<HostPort>,
    /// `None` for a single server.
    pub(crate) nodes: Option<Arc<OtherNodes>>,
}

/// The disks of a server, and what runs on them.
pub(crate) struct DiskSet {
    config: Config,
    keys: Arc<NodeKeys>,
    links: DiskSetLinks,
    clock: SharedClock,
    /// The disk in each directory, or why the directory was left out.
    disks: Mutex<BTreeMap<PathBuf, Result<Arc<Disk>, String>>>,
    /// Locked while it is written to the disks.
    list: tokio::sync::Mutex<DiskList>,
    /// The hardware that the list knew at the start, for the disks that were left out.
    known_drives: BTreeMap<PathBuf, Drive>,
    /// The files that every disk with a replica must have, by name.
    shared_files: tokio::sync::Mutex<BTreeMap<&'static str, serde_json::Value>>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
    workers: Arc<Workers>,
    /// The added OM groups that have a keeper here. `None` once the node stops.
    added_groups: Mutex<Option<BTreeSet<OmGroupId>>>,
    /// Locked while a replica of OM is begun, so that two groups cannot take the node at once.
    om_choice: tokio::sync::Mutex<()>,
    stamps: NodeStamps,
    /// The backups from which sole voters rebuild their state, by group.
    for_rebuild: Mutex<BTreeMap<Group, FoundBackup>>,
    /// The snapshot that a recovery on another node is reading, and how many bytes it has read.
    lent_snapshot: Mutex<Option<(u64, consensus::SnapshotStream)>>,
    /// Whether this start founds the store.
    is_new: bool,
    /// Whether both groups have had a leader. A node of a cluster never waits for that.
    has_started: AtomicBool,
    /// Carries the errors that end the start. The receiver is dropped when the start is complete.
    refusals: (mpsc::Sender<anyhow::Error>, Mutex<Option<mpsc::Receiver<anyhow::Error>>>),
}

impl DiskSet {
    /// Starts everything on the surveyed disks. It waits for a disk only if that is the only one.
    pub(crate) async fn start(
        config: &Config,
        keys: &Arc<NodeKeys>,
        (survey, others): (Survey, &NodeSurveys),
        links: DiskSetLinks,
        workers: &Arc<Workers>,
        readiness: &Readiness,
    ) -> anyhow::Result<Arc<Self>> {
        let Survey { list, disks, left_out, to_found, holdings, note } = survey;
        let stamps = NodeStamps::gather(config, &holdings, note.as_ref())?;
        stamps.learn(others);
        for (path, why) in &left_out {
            tracing::error!(disk = %path.display(), why, "a disk is left out");
        }
        if !to_found.is_empty() && !left_out.is_empty() {
            let (path, why) = left_out.first_key_value().expect("it is not empty");
            bail!("a new store needs all its disks, and {} cannot be used: {why}", path.display());
        }

        let (refuse, refusals) = mpsc::channel(1);
        let set = Arc::new(Self {
            config: config.clone(),
            keys: keys.clone(),
            links,
            clock: SharedClock::default(),
            disks: Mutex::new(left_out.into_iter().map(|(path, why)| (path, Err(why))).collect()),
            known_drives: list.drives.clone(),
            list: list.into(),
            shared_files: shared_files(config)?.into(),
            tasks: Mutex::default(),
            workers: workers.clone(),
            added_groups: Mutex::new(Some(BTreeSet::new())),
            om_choice: tokio::sync::Mutex::default(),
            stamps,
            for_rebuild: Mutex::default(),
            lent_snapshot: Mutex::default(),
            is_new: !to_found.is_empty(),
            has_started: AtomicBool::new(config.is_cluster()),
            refusals: (refuse, Mutex::new(Some(refusals))),
        });
        // A disk that is older than another one or than the note may be a snapshot.
        let newest =
            [note.map(|note| note.stamp).unwrap_or_default(), set.stamps.newest.lock().clone()];
        let age_of = |path: &Path| {
            let stamp = holdings[path].stamp.as_ref();
            let is_old = |it: &Stamp| !it.is_final || newest.iter().any(|new| it.is_behind(new));
            (stamp.cloned(), stamp.is_some_and(is_old))
        };

        let mut in_use = Vec::new();
        if config.has_one_directory() {
            in_use.push((Disk::only(config, workers, age_of(&config.data_dir)), false));
        }
        for adopted in disks {
            let (is_replacement, age) =
                (adopted.findings.is_replacement, age_of(&adopted.findings.path));
            in_use.push((Disk::new(adopted, config, &set.links.scm, age, 0)?, is_replacement));
        }
        for (disk, _) in &in_use {
            set.take_in(disk, &holdings[&disk.path]);
        }

        for (disk, is_replacement) in in_use {
            if config.has_one_directory() {
                set.open_only_disk(&disk, &holdings[&disk.path].replicas, readiness).await?;
                continue;
            }
            set.start_found_replicas(&disk, &holdings[&disk.path], &to_found)?;
            for group in to_found.iter().filter(|_| disk.path == config.data_dir) {
                set.start_replica(set.voters(*group), &disk, 1, None)?;
            }
            set.spawn(set.clone().watch(disk, is_replacement, set.is_new));
        }

        let unused = set.disks.lock().clone().into_iter().filter(|(_, disk)| disk.is_err());
        unused.for_each(|(path, _)| set.spawn(set.clone().await_disk(path)));
        for group in config.groups().filter(|_| config.is_cluster() || !config.has_one_directory())
        {
            let keeper = workers.start(&set, VoterKeeper::new(set.voters(group).clone(), config));
            set.tasks.lock().push(keeper);
        }
        if let Some(node) = config.joined.clone() {
            let keeper = workers.start(&set, GrowthKeeper { node, saved: Default::default() });
            set.tasks.lock().push(keeper);
        }
        if note::keeps_data(config) {
            let keeper = workers.start(&set, StampKeeper);
            set.tasks.lock().push(keeper);
        }
        Ok(set)
    }

    /// Takes a disk into service, with its backups.
    fn take_in(self: &Arc<Self>, disk: &Arc<Disk>, holdings: &Holdings) {
        self.disks.lock().insert(disk.path.clone(), Ok(disk.clone()));
        for (group, found) in &holdings.backups {
            self.start_backup(disk, *group, found.io.clone());
        }
        if self.is_for_rebuild(disk) {
            self.for_rebuild.lock().clone_from(&holdings.backups);
        }
    }

    /// Opens the replicas of a disk in the background, except those of groups that are founded anew.
    fn start_found_replicas(
        self: &Arc<Self>,
        disk: &Arc<Disk>,
        holdings: &Holdings,
        to_found: &[Group],
    ) -> anyhow::Result<()> {
        let is_wanted = |group| {
            self.config.possible_groups().any(|it| it == group) && !to_found.contains(&group)
        };
        for found in holdings.replicas.iter().filter(|found| is_wanted(found.group)) {
            if self.may_open(disk, found)? {
                self.start_replica(self.voters(found.group), disk, found.number, Some(found))?;
            }
        }
        Ok(())
    }

    /// Returns the replicas of all groups on a disk.
    fn replicas_on(&self, disk: &Arc<Disk>) -> Vec<Arc<Replica>> {
        let replicas = self.links.voters.values().flat_map(|it| it.all().into_values());
        replicas.filter(|replica| Arc::ptr_eq(&replica.disk, disk)).collect()
    }

    /// Returns whether a replica that was found may run. Otherwise it is added as one that has stopped.
    fn may_open(&self, disk: &Arc<Disk>, found: &FoundReplica) -> anyhow::Result<bool> {
        let applied = found.summary.map(|it| it.applied).filter(|applied| applied.index > 0);
        let why = match applied {
            // What is left of a replica must not begin anew, because it has forgotten its votes.
            _ if !found.is_complete => INCOMPLETE,
            Some(applied) if applied.position.era.floor < self.stamps.era_floor(found.group) => {
                RETIRED
            }
            _ => return Ok(true),
        };
        let (group, number) = (found.group, found.number);
        let (member, dir) = (
            self.member(group, disk, number, Some(found))?,
            replica_dir(&disk.path, group, number),
        );
        self.voters(group).add(member, disk, dir)?.bulkhead.stop(why);
        Ok(false)
    }

    /// Opens the roles of a node with one directory. The datanode proves that the store exists, so it
    /// comes last.
    async fn open_only_disk(
        self: &Arc<Self>,
        disk: &Arc<Disk>,
        replicas: &[FoundReplica],
        readiness: &Readiness,
    ) -> anyhow::Result<()> {
        self.voters(Group::Scm).grants_leases.send_replace(true);
        for group in self.config.possible_groups() {
            let (title, name) = match group {
                Group::Om(_) => ("the ozone manager", "OM"),
                Group::Scm => ("the storage container manager", "SCM"),
            };
            readiness.wait_for(title);
            if !self.config.is_cluster() {
                let opening = self.open_replica(self.voters(group), disk, 1, None)?;
                opening
                    .await
                    .map_err(|(_, error)| error)
                    .with_context(|| format!("start {name}"))?;
                continue;
            }

            for found in replicas.iter().filter(|found| found.group == group) {
                if !self.may_open(disk, found)? {
                    continue;
                }
                let has_peers = found.summary.map_or(self.config.meta.len(), |it| it.voters) != 1;
                // The node's other roles do not need an added group.
                let can_go_on = has_peers || group.added().is_some();
                match self.open_replica(self.voters(group), disk, found.number, Some(found))?.await
                {
                    Err((replica, error))
                        if can_go_on && open_error(&error).is_some_and(OpenError::is_damage) =>
                    {
                        self.give_up(group, &replica, &error);
                    }
                    opened => opened
                        .map_err(|(_, error)| error)
                        .with_context(|| format!("start {name}"))?,
                }
            }
        }

        readiness.wait_for("the datanode");
        self.start_datanode(disk).await
    }

    /// Writes the list to all working disks. One that misses it gets it at the next start.
    async fn save_list(&self, list: &mut DiskList) {
        list.advance();
        let save = async |disk: Arc<Disk>| {
            let (file, path) = (ListFile { disk: disk.id, list: list.clone() }, disk.path.clone());
            if let Err(error) = on_disk(move || file.update(&path)).await {
                tracing::warn!(disk = %disk.name(), %error, "the list of disks was not written");
            }
        };
        join_all(self.working_disks().into_iter().map(save)).await;
    }

    /// Tells commands on every disk with a replica where the server listens, and brings the other
    /// shared files there up to date.
    pub(crate) async fn publish(&self, endpoints: &Endpoints) -> anyhow::Result<()> {
        if self.config.has_one_directory() {
            return write_unless_disk_full(&Endpoints::file(&self.config.data_dir), endpoints);
        }

        // Commands must find the credentials on their own disk, because any other may fail.
        let credentials_file = self.config.cluster.credentials_file.clone();
        let credentials_file = credentials_file.and(endpoints.credentials_file.clone());
        let endpoints = Endpoints { credentials_file, ..endpoints.clone() };
        self.share("endpoints.json", serde_json::to_value(endpoints)?).await
    }

    /// Returns a shared file as it was at the start, or as it was last given.
    pub(crate) async fn shared(&self, name: &str) -> Option<serde_json::Value> {
        self.shared_files.lock().await.get(name).cloned()
    }

    /// Keeps a file on every disk that has the store's keys.
    pub(crate) async fn share(
        &self,
        name: &'static str,
        value: serde_json::Value,
    ) -> anyhow::Result<()> {
        self.shared_files.lock().await.insert(name, value.clone());
        if self.config.has_one_directory() {
            let file = self.config.data_dir.join(name);
            return on_disk(move || write_unless_disk_full(&file, &value)).await;
        }

        let replicas = self.links.voters.values().flat_map(|it| it.all().into_values());
        let mut disks: BTreeMap<Uuid, Arc<Disk>> =
            replicas.map(|replica| (replica.disk.id, replica.disk.clone())).collect();
        let has_backup = |disk: &Arc<Disk>| !disk.backups.lock().is_empty();
        disks.extend(
            self.working_disks().into_iter().filter(has_backup).map(|disk| (disk.id, disk)),
        );
        // A node of a cluster keeps its keys elsewhere, and may have no replica. An only data disk
        // needs the key, because its objects and a backup are of no use without it.
        let has_keys_elsewhere = self.config.is_cluster() && self.config.cluster.key_file.is_some();
        // One that has joined may have no replica either, and any of its disks may fail.
        if has_keys_elsewhere || self.config.joined.is_some() || self.config.data_disk_count() == 1
        {
            disks.extend(self.working_disks().into_iter().map(|disk| (disk.id, disk)));
        }
        // A disk that has kept the key from an earlier voter may have missed a rotation.
        if self.keys.identity().generation > 0 {
            for disk in self.working_disks() {
                let key_file = disk.path.join("cluster.json");
                if on_disk(move || Ok(platform::fs::exists(&key_file))).await.unwrap_or(false) {
                    disks.insert(disk.id, disk);
                }
            }
        }
        for disk in disks.values().filter(|disk| disk.fault().is_none()) {
            if let Err(error) = self.share_files(disk).await {
                tracing::warn!(disk = %disk.name(), %error, "its files may be out of date");
            }
        }
        Ok(())
    }

    /// Replaces `cluster.json` wherever the node keeps it. Fails unless every copy on a working disk
    /// is replaced. A disk that is out of service keeps an older one, which never counts.
    async fn store_key(&self, identity: ClusterIdentity) -> anyhow::Result<()> {
        let value = serde_json::to_value(&identity)?;
        let mut shared = self.shared_files.lock().await;
        let is_in_one_place =
            self.config.has_one_directory() || self.config.cluster.key_file.is_some();
        let files = match is_in_one_place {
            true => vec![self.config.cluster_file()],
            false => self.working_disks().iter().map(|it| it.path.join("cluster.json")).collect(),
        };

        let mut count = 0;
        for file in files {
            let identity = identity.clone();
            let replace = move || match platform::fs::current().metadata(&file) {
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(0),
                _ => identity.replace_file(&file).map(|()| 1),
            };
            count += on_disk(replace).await?;
            wire::failpoint::hit("key_step_on_disk");
        }
        anyhow::ensure!(count > 0, "no working disk has its cluster.json");
        shared.entry("cluster.json").and_modify(|known| *known = value);
        Ok(())
    }

    /// Writes the shared files that a disk lacks.
    async fn share_files(&self, disk: &Disk) -> anyhow::Result<()> {
        // The lock keeps two writers from using the same temporary file.
        let locked = self.shared_files.lock().await;
        let (files, dir) = (locked.clone(), disk.path.clone());
        on_disk(move || {
            // Some file systems show every file to all users.
            check_private(&dir.join(LIST_NAME)).context(
                "the disk cannot keep the store's keys. If its file system has no permissions, such \
                 as exFAT, mount it with umask=077",
            )?;
            copy_shared_files(&files, &dir)
        })
        .await
    }

    /// Returns the hardware of each disk, by its name.
    pub(crate) fn drives(&self) -> BTreeMap<String, Drive> {
        let disks = self.disks.lock();
        let drives = disks.iter().map(|(path, disk)| match disk {
            Ok(disk) => (disk.name(), disk.drive.clone()),
            Err(_) => {
                let known = self.known_drives.get(path).cloned();
                (disk::name_of(&self.config, path), known.unwrap_or_default())
            }
        });
        drives.collect()
    }

    /// Returns what `status` must know beyond the reports of OM and SCM.
    pub(crate) fn status(&self) -> DiskSetStatus {
        let unused = self.disks.lock().clone().into_iter().filter_map(|(path, disk)| {
            let why = disk.map_or_else(Some, |disk| match disk.may_return() {
                true => disk.fault().map(str::to_owned),
                false => Some(format!("{} (only a restart takes it back)", disk.fault()?)),
            })?;
            Some(UnusedDisk { path: disk::name_of(&self.config, &path), why })
        });

        let mut by_device: BTreeMap<u64, Vec<String>> = BTreeMap::new();
        for disk in self.working_disks() {
            by_device.entry(disk.device).or_default().push(disk.name());
        }
        let on_one_device = by_device.into_values().filter(|paths| paths.len() > 1).collect();
        DiskSetStatus {
            disks: self.config.disks.len(),
            metadata_dirs: self.config.metadata_dirs.len(),
            unused: unused.collect(),
            on_one_device,
        }
    }

    /// Stops callers before the services that they call.
    pub(crate) async fn stop(self: &Arc<Self>) {
        *self.added_groups.lock() = None;
        let tasks = std::mem::take(&mut *self.tasks.lock());
        worker::stop(tasks).await;
        let is_accepted = self.stamps.were_accepted() && self.keep_stamps(true).await.is_ok();
        let _ = timeout(
            if is_accepted { SHORT_TIMEOUT } else { Duration::ZERO },
            self.finish_backups(),
        )
        .await;

        for voters in self.links.voters.values().filter(|it| it.group != Group::Scm) {
            voters.close().await;
        }
        let disks: Vec<Arc<Disk>> = self.disks.lock().values().flatten().cloned().collect();
        join_all(disks.iter().map(|disk| disk.close())).await;
        self.voters(Group::Scm).close().await;

        // The system keeps a process whose threads wait for a disk that hangs, and with it its locks.
        if !self.config.has_one_directory() {
            disks.iter().for_each(|disk| disk.release());
            join_all(disks.iter().map(|disk| disk.wait_for_release())).await;
        }
    }

    /// Returns the replicas of a group.
    pub(crate) fn voters(&self, group: Group) -> &Arc<Voters> {
        &self.links.voters[&group]
    }

    /// Returns the disks in service, in the order in which they were named.
    fn working_disks(&self) -> Vec<Arc<Disk>> {
        let disks = self.disks.lock();
        let named = self.config.all_disks().filter_map(|path| disks.get(path)?.as_ref().ok());
        named.filter(|disk| disk.fault().is_none()).cloned().collect()
    }

    /// Runs a task until the shutdown.
    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let mut tasks = self.tasks.lock();
        tasks.retain(|task| !task.is_finished());
        tasks.push(task::spawn_vital(work));
    }

    /// Returns the identity of the replica whose directory has this number.
    fn member(
        &self,
        group: Group,
        disk: &Disk,
        number: u64,
        found: Option<&FoundReplica>,
    ) -> anyhow::Result<Member> {
        if let Some(configured) = self.config.membership(group)?.filter(|_| number == 1) {
            return Ok(configured.member);
        }
        // A node with one directory may have got an id for it since.
        let member = disk.member(number, self.links.address.clone());
        let recorded = found.and_then(|found| found.summary?.incarnation).filter(|_| number > 1);
        Ok(Member { incarnation: recorded.unwrap_or(member.incarnation), ..member })
    }

    /// Opens a replica in the background. If that fails, only this replica stops.
    fn start_replica(
        self: &Arc<Self>,
        voters: &Arc<Voters>,
        disk: &Arc<Disk>,
        number: u64,
        found: Option<&FoundReplica>,
    ) -> anyhow::Result<()> {
        let opening = self.open_replica(voters, disk, number, found)?;
        let (group, set) = (voters.group, self.clone());
        task::spawn(async move {
            let Err((replica, error)) = opening.await else { return };
            // If the disk is not at fault, its voter must not be replaced.
            let why = format!("{error:#}");
            if !open_error(&error).is_some_and(needs_other_program) {
                set.give_up(group, &replica, &error);
            } else if let Err(mpsc::error::TrySendError::Closed(_)) = set.refusals.0.try_send(error)
            {
                tracing::error!(group = group.name(), why, "a replica did not open");
                platform::abort::abort(&why);
            }
        });
        Ok(())
    }

    /// Stops a replica that did not open, so that it is replaced.
    fn give_up(&self, group: Group, replica: &Replica, error: &anyhow::Error) {
        let why = format!("{error:#}");
        tracing::error!(group = group.name(), disk = %replica.disk.name(), why, "a replica did not open");
        replica.bulkhead.stop(&why);
        // Elections no longer wait for it.
        self.stamps.known(group).set(&replica.dir.display().to_string(), Default::default());
    }

    /// Adds a replica, and returns the future that opens or creates it.
    fn open_replica(
        self: &Arc<Self>,
        voters: &Arc<Voters>,
        disk: &Arc<Disk>,
        number: u64,
        found: Option<&FoundReplica>,
    ) -> anyhow::Result<impl Future<Output = Result<(), (Arc<Replica>, anyhow::Error)>> + use<>>
    {
        let (group, member) = (voters.group, self.member(voters.group, disk, number, found)?);
        let (known, dir) = (self.stamps.known(group), replica_dir(&disk.path, group, number));
        if found.is_some() {
            known.expect(&dir.display().to_string());
        }
        let backup = self.for_rebuild.lock().get(&group).cloned().filter(|it| it.end.is_some());
        let config = ReplicaConfig {
            stamps: Some(known.clone()),
            backup: backup.map(|backup| backup.io),
            ..self.replica_config(voters, &member, number)?
        };
        let replica = voters.add(member, disk, dir)?;

        let (voters, open) =
            (voters.clone(), self.clone().open_service(group, replica.clone(), config));
        Ok(async move {
            let opened = replica.bulkhead.run(open).await.context("it stopped while it opened");
            let service = opened.flatten().map_err(|error| (replica.clone(), error))?;
            voters.serve(replica, service);
            Ok(())
        })
    }

    /// Returns the settings of a replica. The server's first one (number 1) founds or joins its group
    /// as the configuration says, and any other waits to be added unless it has a permit.
    fn replica_config(
        &self,
        voters: &Arc<Voters>,
        member: &Member,
        number: u64,
    ) -> anyhow::Result<ReplicaConfig> {
        if self.config.has_one_directory() && !self.config.is_cluster() {
            return Ok(role_config::sole_voter(&self.config));
        }

        let with_peers = role_config::with_peers(&self.config);
        let permit = voters.permit.lock().take_if(|(raft_id, _)| *raft_id == number);
        let config = match (number, permit) {
            (_, Some((_, first_level))) => ReplicaConfig { first_level, ..with_peers },
            (1, _) => ReplicaConfig {
                log_first_segment_bytes: with_peers.log_first_segment_bytes,
                ..role_config::replica_config(&self.config, voters.group)?
            },
            // A founder that was killed before it logged its level must not get ahead of the store.
            _ if voters.group.added().is_some() => {
                ReplicaConfig { join: true, first_level: FeatureLevel::V0_5, ..with_peers }
            }
            _ => ReplicaConfig { join: true, ..with_peers },
        };
        Ok(ReplicaConfig {
            transport: Some(voters.transport(member.raft_id)),
            member: Some(member.clone()),
            stops_with_peers: !self.config.is_cluster(),
            ..config
        })
    }

    /// Opens OM or SCM. It blocks, so it must run in the replica's bulkhead.
    async fn open_service(
        self: Arc<Self>,
        group: Group,
        at: Arc<Replica>,
        replica: ReplicaConfig,
    ) -> anyhow::Result<Service> {
        let (config, cluster, workers) = (&self.config, &self.keys.key, at.disk.workers.clone());
        let hooks = &config.hooks.0;
        match group {
            Group::Om(group) => {
                let first_group = (!group.is_first()).then(|| self.links.om.first().clone());
                let shared_clock = (!config.has_one_directory()).then(|| self.clock.clone());
                let config = role_config::om_config(config, cluster, &at.dir)?;
                let mut config =
                    OmConfig { group, first_group, replica, workers, shared_clock, ..config };
                hooks.configure_om(&mut config);
                let om = meta::Om::open(config, self.links.scm.clone()).await?;
                if let Some(own) = self.links.address.as_ref().filter(|_| !group.is_first()) {
                    self.links.om.learn(group, own);
                }
                hooks.opened_om(&at.dir, group, om.clone());
                Ok(Service::Om(om))
            }
            Group::Scm => {
                let config = role_config::scm_config(config, cluster, at.dir.clone());
                let mut config = ScmConfig { replica, workers, ..config };
                hooks.configure_scm(&mut config);
                let scm = scm::Scm::open(config).await?;
                hooks.opened_scm(&at.dir, scm.clone());
                Ok(Service::Scm(scm))
            }
        }
    }

    /// Opens and starts the datanode of a disk, if it has one.
    async fn start_datanode(self: &Arc<Self>, disk: &Arc<Disk>) -> anyhow::Result<()> {
        if disk.is_for_metadata {
            return Ok(());
        }
        let config =
            role_config::datanode_config(&self.config, &self.keys.key, self.links.address.clone());
        let (scm, set) = (self.links.scm.clone(), Arc::downgrade(self));
        let scm = Arc::new(GuardedScm { scm, set, disk: Arc::downgrade(disk) });
        disk.start_datanode(config, (self.links.clone(), scm), self.config.hooks.0.clone()).await?;
        self.spawn(self.clone().reconcile_if_old(disk.clone()));
        Ok(())
    }
}

/// Examines and locks the disks of a node before its start. See [`Survey`].
pub(crate) async fn survey(config: &mut Config) -> anyhow::Result<Survey> {
    survey::survey(config, recover::continue_without_other_disk).await
}

/// Reads the key and the credentials, unless the configuration keeps them elsewhere.
fn shared_files(config: &Config) -> anyhow::Result<BTreeMap<&'static str, serde_json::Value>> {
    let mut files = BTreeMap::new();
    let cluster = &config.cluster;
    for (name, elsewhere) in
        [("cluster.json", &cluster.key_file), ("credentials.json", &cluster.credentials_file)]
    {
        if elsewhere.is_none() {
            files.extend(read_json(&config.data_dir.join(name))?.map(|value| (name, value)));
        }
    }
    if let Some(joined) = &config.joined {
        files.insert(NODE_NAME, serde_json::to_value(&*joined.record.lock())?);
    }
    // This one is only a cache, so its damage stops nothing.
    let alerts = read_json(&config.data_dir.join(ALERTS_NAME)).unwrap_or_default();
    files.extend(alerts.map(|value| (ALERTS_NAME, value)));
    Ok(files)
}

/// Writes those of the shared files that a directory lacks. Blocking.
fn copy_shared_files(
    files: &BTreeMap<&'static str, serde_json::Value>,
    dir: &Path,
) -> anyhow::Result<()> {
    for (name, value) in files {
        let file = dir.join(name);
        if *name == "cluster.json" {
            serde_json::from_value::<ClusterIdentity>(value.clone())?.replace_file(&file)?;
        } else if read_json(&file).unwrap_or_default().as_ref() != Some(value) {
            write_json(&file, value)?;
        }
    }
    Ok(())
}

/// Returns why a replica did not open, if its files are the reason.
fn open_error(error: &anyhow::Error) -> Option<&OpenError> {
    match (error.downcast_ref(), error.downcast_ref()) {
        (Some(meta::OmError::Open(cause)), _) | (_, Some(scm::ScmError::Open(cause))) => {
            Some(cause)
        }
        _ => None,
    }
}

/// Returns whether the format of a replica is too new or too old for this program.
fn needs_other_program(cause: &OpenError) -> bool {
    matches!(cause, OpenError::Format { found, known, .. } if found > known)
        || matches!(cause, OpenError::TooOld { .. })
}

/// Returns the command that recovers this node.
fn recover_command(config: &Config) -> String {
    format!("ferrozone recover {}", config.arguments())
}

/// Returns the command that starts this node.
fn server_command(config: &Config) -> String {
    format!("ferrozone server {}", config.arguments())
}

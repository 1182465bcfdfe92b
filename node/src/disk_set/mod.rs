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
//! * `holdings`: what a disk holds of the metadata. `stamps`, `backups`: keep that current.
//! * `recover`: continues from it when the metadata has lost its majority or gone back in time.
//! * here: the start, the watch over each disk, replacing one, and the shutdown.
//!
//! Not here: the reasons (docs/design/0032 and 0048).

mod backups;
mod disk;
mod holdings;
mod list;
mod membership;
mod nodes;
mod note;
mod only_copy;
mod recover;
mod stamps;
mod survey;
mod voters;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use admin::Readiness;
use anyhow::{Context, bail};
use client::failover::{OmClient, ScmClient};
use client::service::{Datanodes, call_om, call_scm};
use consensus::{OpenError, ReplicaConfig};
use futures_util::future::join_all;
use meta::{OmConfig, SharedClock};
use parking_lot::Mutex;
use platform::task;
use platform::worker::{self, Workers};
use scm::ScmConfig;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;
use wire::block::Replication;
use wire::domain::{DiskSetStatus, UnusedDisk};
use wire::group::{GroupInfo, Member, MemberRole};
use wire::host::HostPort;
use wire::ids::ContainerId;
use wire::operator::{
    DatanodeChange, ListDatanodes, PAGE_MAX, RaiseReplication, SetDatanode, SetDefaultReplication,
};

use self::disk::Disk;
use self::holdings::{FoundBackup, FoundReplica, Holdings};
use self::list::{DiskList, LIST_NAME, ListFile, REPLACE_NAME, replica_dir};
pub use self::list::{allow_replacement, directories_of};
use self::membership::{VOTERS, VoterKeeper};
pub(crate) use self::nodes::{NodeEndpoint, NodeSurveys, OtherNodes};
pub use self::recover::{Recovery, RecoveryOptions, RecoverySource, StoreInUse};
use self::stamps::{GuardedScm, NodeStamps, SHORT_TIMEOUT, StampKeeper};
pub(crate) use self::survey::Survey;
use self::survey::{AdoptedDisk, Findings, is_ready_for_format, on_disk};
pub(crate) use self::voters::Voters;
use self::voters::{INCOMPLETE, RETIRED, Replica, Service};
use crate::config::{Config, Group};
use crate::endpoints::Endpoints;
use crate::files::{check_private, read_json, write_json, write_unless_disk_full};
use crate::identity::ClusterIdentity;
use crate::role_config;

/// Time between two probes of a disk. Each costs a hard disk one seek.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// How long a shutdown waits for a datanode or a replica.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the start waits for the datanodes. One that recovers longer joins when it is done.
const DATANODES_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the start waits for new voters. After that the server serves with fewer, and says so.
const VOTERS_TIMEOUT: Duration = Duration::from_secs(60);
/// How often the start checks whether what it waits for has happened.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A directory is no longer watched for a replacement after it has hung this often, because each
/// time leaves a thread behind.
const HANGS_MAX: usize = 64;

/// How the roles on the disks reach one another, and other nodes.
#[derive(Clone)]
pub(crate) struct DiskSetLinks {
    pub(crate) om_voters: Arc<Voters>,
    pub(crate) scm_voters: Arc<Voters>,
    pub(crate) om: Arc<OmClient>,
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
    cluster: ClusterIdentity,
    links: DiskSetLinks,
    clock: SharedClock,
    /// The disk in each directory, or why the directory was left out.
    disks: Mutex<BTreeMap<PathBuf, Result<Arc<Disk>, String>>>,
    /// Locked while it is written to the disks.
    list: tokio::sync::Mutex<DiskList>,
    /// The files that every disk with a replica must have, by name.
    shared_files: tokio::sync::Mutex<BTreeMap<&'static str, serde_json::Value>>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
    stamps: NodeStamps,
    /// The backups from which sole voters rebuild their state, by group.
    for_rebuild: Mutex<[Option<FoundBackup>; 2]>,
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
        cluster: &ClusterIdentity,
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
            cluster: cluster.clone(),
            links,
            clock: SharedClock::default(),
            disks: Mutex::new(left_out.into_iter().map(|(path, why)| (path, Err(why))).collect()),
            list: list.into(),
            shared_files: shared_files(config)?.into(),
            tasks: Mutex::default(),
            stamps,
            for_rebuild: Mutex::default(),
            is_new: !to_found.is_empty(),
            has_started: AtomicBool::new(config.is_cluster()),
            refusals: (refuse, Mutex::new(Some(refusals))),
        });
        // A disk that is older than another one or than the note may be a snapshot.
        let newest = note.map(|note| note.stamp).into_iter().chain([*set.stamps.newest.lock()]);
        let newest = newest.map(|stamp| stamp.positions[0].rank()).max();
        let age_of = |path: &Path| {
            let stamp = holdings[path].stamp;
            (stamp, stamp.is_some_and(|it| !it.is_final || Some(it.positions[0].rank()) < newest))
        };

        let mut in_use = Vec::new();
        if config.has_one_directory() {
            in_use.push((Disk::only(config, workers, age_of(&config.data_dir)), false));
        }
        for adopted in disks {
            let (is_replacement, age) =
                (adopted.findings.is_replacement, age_of(&adopted.findings.path));
            in_use.push((Disk::new(adopted, config, &set.links.scm, age)?, is_replacement));
        }
        for (disk, _) in &in_use {
            set.take_in(disk, &holdings[&disk.path]);
        }

        for (disk, is_replacement) in in_use {
            let replicas = holdings[&disk.path].replicas.iter();
            let replicas = replicas.filter(|it| config.groups().any(|group| group == it.group));
            if config.has_one_directory() {
                set.open_only_disk(&disk, replicas.collect(), readiness).await?;
                continue;
            }
            for found in replicas.filter(|found| !to_found.contains(&found.group)) {
                if set.may_open(&disk, found)? {
                    set.start_replica(set.voters(found.group), &disk, found.number, Some(found))?;
                }
            }
            for group in to_found.iter().filter(|_| disk.path == config.data_dir) {
                set.start_replica(set.voters(*group), &disk, 1, None)?;
            }
            set.spawn(set.clone().watch(disk, is_replacement, set.is_new));
        }

        let unused = set.disks.lock().clone().into_iter().filter(|(_, disk)| disk.is_err());
        unused.for_each(|(path, _)| set.spawn(set.clone().await_replacement(path)));
        for group in config.groups().filter(|_| config.is_cluster() || !config.has_one_directory())
        {
            let keeper = workers.start(&set, VoterKeeper::new(set.voters(group).clone(), config));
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
        for (group, found) in Group::ALL.into_iter().zip(&holdings.backups) {
            found.as_ref().inspect(|found| self.start_backup(disk, group, found.io.clone()));
        }
        if self.is_for_rebuild(disk) {
            self.for_rebuild.lock().clone_from(&holdings.backups);
        }
    }

    /// Returns whether a replica that was found may run. Otherwise it is added as one that has stopped.
    fn may_open(&self, disk: &Arc<Disk>, found: &FoundReplica) -> anyhow::Result<bool> {
        let applied = found.summary.map(|it| it.applied).filter(|applied| applied.index > 0);
        let why = match applied {
            // What is left of a replica must not begin anew, because it has forgotten its votes.
            _ if !found.is_complete => INCOMPLETE,
            Some(applied) if applied.position.era.floor < self.stamps.era_floor() => RETIRED,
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
        replicas: Vec<&FoundReplica>,
        readiness: &Readiness,
    ) -> anyhow::Result<()> {
        self.links.scm_voters.grants_leases.send_replace(true);
        for group in self.config.groups() {
            let (title, name) = match group {
                Group::Om => ("the ozone manager", "OM"),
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
                match self.open_replica(self.voters(group), disk, found.number, Some(found))?.await
                {
                    Err((replica, error))
                        if has_peers && open_error(&error).is_some_and(OpenError::is_damage) =>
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

    /// Waits until the node can take writes, and until they survive the loss of a disk if it has
    /// several.
    pub(crate) async fn wait_ready(self: &Arc<Self>, readiness: &Readiness) -> anyhow::Result<()> {
        let mut refusals = self.refusals.1.lock().take().context("the node was started twice")?;
        tokio::select! {
            biased;
            Some(refusal) = refusals.recv() => return Err(refusal),
            ready = self.wait_for_roles(readiness) => ready?,
        }
        refusals.close();
        if let Ok(refusal) = refusals.try_recv() {
            return Err(refusal);
        }

        let is_alone =
            |replica: &Arc<Replica>| replica.info().is_some_and(|it| it.members.len() == 1);
        if !self.config.is_cluster() || self.links.om_voters.all().values().any(is_alone) {
            self.protect_new_store().await;
        }

        // Another disk has a copy of what a missing one lacks, unless there is only one.
        if !self.config.is_cluster() && self.config.data_disk_count() <= 1 {
            let dir = self.config.disks.first().unwrap_or(&self.config.data_dir).clone();
            task::spawn_blocking(move || only_copy::mark_first_start(&dir)).await??;
        }
        Ok(())
    }

    async fn wait_for_roles(self: &Arc<Self>, readiness: &Readiness) -> anyhow::Result<()> {
        if self.config.has_one_directory() {
            for group in self.config.groups().filter(|_| !self.config.is_cluster()) {
                self.wait_for_leader(self.voters(group)).await?;
            }
            self.has_started.store(true, Ordering::Relaxed);
            readiness.wait_for("the datanode's registration with SCM");
            if let Some(datanode) = self.working_disks().first().and_then(|disk| disk.datanode()) {
                datanode.wait_registered().await;
            }
            return Ok(());
        }
        if self.config.is_cluster() {
            readiness.wait_for("the registration of the datanodes with SCM");
            self.wait_for_datanodes().await;
            return self.wait_for_any_datanode().await;
        }

        for voters in [&self.links.scm_voters, &self.links.om_voters] {
            readiness.wait_for("a majority of the disks with metadata");
            self.wait_for_leader(voters).await?;
        }
        for voters in [&self.links.scm_voters, &self.links.om_voters] {
            // An existing store may have much to copy, so it does not wait for five.
            readiness.wait_for("copies of the metadata on other disks");
            let wanted = || match self.is_new {
                true => self.disk_counts().voters_wanted(0).min(self.working_disks().len()),
                false => {
                    VOTERS.min(self.disk_counts().voters_wanted(0)).min(self.working_disks().len())
                }
            };
            let deadline = Instant::now() + VOTERS_TIMEOUT;
            while voter_count(voters).await < wanted() && Instant::now() < deadline {
                sleep(POLL_INTERVAL).await;
            }
        }
        self.has_started.store(true, Ordering::Relaxed);

        readiness.wait_for("the datanodes");
        self.wait_for_datanodes().await;
        if self.config.data_disk_count() <= 1 {
            return self.wait_for_any_datanode().await;
        }

        if let Err(error) = self.raise_replication().await {
            tracing::warn!(%error, "the replication is not raised to three yet");
            let set = self.clone();
            self.spawn(async move {
                while set.raise_replication().await.is_err() {
                    sleep(PROBE_INTERVAL).await;
                }
            });
        }
        Ok(())
    }

    /// Waits until a group of a single server has a leader. Fails if it cannot have one.
    async fn wait_for_leader(&self, voters: &Voters) -> anyhow::Result<()> {
        let mut deadline = Instant::now() + DATANODES_TIMEOUT;
        while timeout(5 * POLL_INTERVAL, voters.wait_for_leader()).await.is_err() {
            let replicas = voters.all();
            let alive: Vec<_> = replicas
                .values()
                .filter(|it| !it.bulkhead.is_stopped())
                .map(|it| it.info())
                .collect();
            let is_late = Instant::now() >= deadline;

            // A learner may turn out to be a voter when its log is applied.
            let is_voter = |info: &GroupInfo| {
                info.members
                    .iter()
                    .any(|it| it.member.raft_id == info.raft_id && it.role == MemberRole::Voter)
            };
            let may_lead = |info: &Option<GroupInfo>| {
                info.as_ref()
                    .is_none_or(|it| it.recovery.conflicts.is_empty() && (!is_late || is_voter(it)))
            };
            let conflicts = alive.iter().flatten().map(|info| &info.recovery.conflicts);
            if let Some(names) = conflicts.filter(|it| !it.is_empty()).min_by_key(|it| it.len())
                && !alive.iter().any(may_lead)
                && !voters.has_leader()
            {
                bail!(
                    "the metadata of {} lacks changes that {} knows of, so it is older than it was. \
                     Nothing was served or deleted. If a disk or a directory is absent, or was set \
                     back to a copy or a snapshot, put the right one there and start again. \
                     Otherwise run: {}",
                    voters.group.name(),
                    names.join(", "),
                    recover_command(&self.config)
                );
            }
            if is_late || alive.is_empty() {
                self.refuse_without_majority(voters).await?;
                deadline = Instant::now() + DATANODES_TIMEOUT;
            }
        }
        Ok(())
    }

    async fn wait_until_started(&self) {
        while !self.has_started.load(Ordering::Relaxed) {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits a moment for all datanodes, and then lets SCM open containers.
    async fn wait_for_datanodes(&self) {
        let is_awaited = |disk: &Arc<Disk>| !disk.is_for_metadata && !disk.is_registered();
        let deadline = Instant::now() + DATANODES_TIMEOUT;
        while self.working_disks().iter().any(is_awaited) && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        self.links.scm_voters.grants_leases.send_replace(true);
    }

    /// Waits until a datanode has registered, as long as a data disk works. Without one, a single
    /// server fails, and a node of a cluster serves from the others.
    async fn wait_for_any_datanode(&self) -> anyhow::Result<()> {
        loop {
            let disks = self.working_disks();
            if disks.iter().any(|disk| disk.is_registered()) {
                return Ok(());
            }
            if disks.iter().all(|disk| disk.is_for_metadata) {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }

        if !self.config.is_cluster() && self.config.data_disk_count() > 0 {
            bail!("the disk with the objects cannot be used. {}", self.unused_text().join("; "));
        }
        Ok(())
    }

    /// Returns a line for each directory that is not in use, with the reason.
    fn unused_text(&self) -> Vec<String> {
        self.status().unused.iter().map(|disk| format!("{}: {}", disk.path, disk.why)).collect()
    }

    /// Fails if a group has no leader because too few of its voters are here.
    async fn refuse_without_majority(&self, voters: &Voters) -> anyhow::Result<()> {
        let replicas = voters.all();
        let is_alive = |id: &u64| replicas.get(id).is_some_and(|it| !it.bulkhead.is_stopped());
        let infos = replicas.values().filter_map(|replica| replica.info());
        let newest = infos.max_by_key(|info| (info.recovery.log_last_term, info.log_last_index));
        let members = newest.map(|info| info.members).unwrap_or_default();
        let all: Vec<u64> = members
            .iter()
            .filter(|it| it.role == MemberRole::Voter)
            .map(|it| it.member.raft_id)
            .collect();
        let is_opening = replicas.values().any(|it| !it.is_running() && !it.bulkhead.is_stopped());
        let alive = all.iter().filter(|id| is_alive(id)).count();
        if 2 * alive > all.len() || (is_opening && all.is_empty()) {
            return Ok(());
        }

        let stopped = replicas.values().filter_map(|replica| {
            Some(format!("{}: {}", replica.disk.name(), replica.bulkhead.stop_reason()?))
        });
        let unused = self.unused_text().into_iter();
        let advice = match self.list.lock().await.paths.len() {
            2 if alive > 0 && !self.config.has_one_voter() => {
                "Mount the other disk. If it is lost, nothing else is: put an empty directory in its \
                 place, run `ferrozone disk replace DIR`, and start again".to_owned()
            }
            _ => format!("Mount and name the others. If they are lost, run: {}", recover_command(&self.config)),
        };
        bail!(
            "too few of the disks with the metadata of {} can be used. {}. {advice}",
            voters.group.name(),
            unused.chain(stopped).collect::<Vec<_>>().join("; ")
        )
    }

    /// Restarts the process if a group has lost its majority, because only a start tries the disks
    /// again.
    async fn restart_without_majority(&self, voters: &Voters) {
        if self.has_started.load(Ordering::Relaxed)
            && !self.config.is_cluster()
            && let Err(error) = self.refuse_without_majority(voters).await
        {
            tracing::error!(%error, "the server restarts");
            platform::abort::restart(&error.to_string());
        }
    }

    /// Gives three replicas to all that a plain server has stored, and to all new objects. This
    /// happens once, so that an operator can choose otherwise later.
    async fn raise_replication(&self) -> anyhow::Result<()> {
        let mut list = self.list.lock().await;
        if list.is_raised {
            return Ok(());
        }

        let default = SetDefaultReplication { bucket: None, replication: Some(Replication::Three) };
        call_om(&*self.links.om, default).await?;
        let mut next = Some(ContainerId(0));
        while let Some(after) = next {
            next =
                call_scm(&*self.links.scm, RaiseReplication { after, max: PAGE_MAX }).await?.next;
        }

        list.is_raised = true;
        self.save_list(&mut list).await;
        Ok(())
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
        self.shared_files.lock().await.insert("endpoints.json", serde_json::to_value(endpoints)?);
        let replicas = self
            .links
            .om_voters
            .all()
            .into_values()
            .chain(self.links.scm_voters.all().into_values());
        let mut disks: BTreeMap<Uuid, Arc<Disk>> =
            replicas.map(|replica| (replica.disk.id, replica.disk.clone())).collect();
        let has_backup =
            |disk: &Arc<Disk>| Group::ALL.iter().any(|group| disk.backup(*group).is_some());
        disks.extend(
            self.working_disks().into_iter().filter(has_backup).map(|disk| (disk.id, disk)),
        );
        // A node of a cluster keeps its keys elsewhere, and may have no replica. An only data disk
        // needs the key, because its objects and a backup are of no use without it.
        let has_keys_elsewhere = self.config.is_cluster() && self.config.cluster.key_file.is_some();
        if has_keys_elsewhere || self.config.data_disk_count() == 1 {
            disks.extend(self.working_disks().into_iter().map(|disk| (disk.id, disk)));
        }
        for disk in disks.values().filter(|disk| disk.fault().is_none()) {
            if let Err(error) = self.share_files(disk).await {
                tracing::warn!(disk = %disk.name(), %error, "its files may be out of date");
            }
        }
        Ok(())
    }

    /// Writes the shared files that a disk lacks.
    async fn share_files(&self, disk: &Disk) -> anyhow::Result<()> {
        // The lock keeps two writers from using the same temporary file.
        let locked = self.shared_files.lock().await;
        let (files, dir) = (locked.clone(), disk.path.clone());
        on_disk(move || {
            // Some file systems show every file to all users.
            check_private(&dir.join(LIST_NAME)).context("the disk cannot keep the store's keys")?;
            copy_shared_files(&files, &dir)
        })
        .await
    }

    /// Returns what `status` must know beyond the reports of OM and SCM.
    pub(crate) fn status(&self) -> DiskSetStatus {
        let unused = self.disks.lock().clone().into_iter().filter_map(|(path, disk)| {
            let why = disk.map_or_else(Some, |disk| disk.fault().map(str::to_owned))?;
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
        let tasks = std::mem::take(&mut *self.tasks.lock());
        worker::stop(tasks).await;
        let is_accepted = self.stamps.were_accepted() && self.keep_stamps(true).await.is_ok();
        let _ = timeout(
            if is_accepted { SHORT_TIMEOUT } else { Duration::ZERO },
            self.finish_backups(),
        )
        .await;

        self.links.om_voters.close().await;
        let disks: Vec<Arc<Disk>> = self.disks.lock().values().flatten().cloned().collect();
        join_all(disks.iter().map(|disk| disk.close())).await;
        self.links.scm_voters.close().await;
    }

    /// Returns the replicas of a group.
    pub(crate) fn voters(&self, group: Group) -> &Arc<Voters> {
        match group {
            Group::Om => &self.links.om_voters,
            Group::Scm => &self.links.scm_voters,
        }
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
        self.stamps.known[group.index()]
            .set(&replica.dir.display().to_string(), Default::default());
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
        let (known, dir) =
            (&self.stamps.known[group.index()], replica_dir(&disk.path, group, number));
        if found.is_some() {
            known.expect(&dir.display().to_string());
        }
        let backup = self.for_rebuild.lock()[group.index()].clone().filter(|it| it.end.is_some());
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
    /// as the configuration says, and any other waits to be added.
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
        let config = match number {
            1 => ReplicaConfig {
                log_first_segment_bytes: with_peers.log_first_segment_bytes,
                ..role_config::replica_config(&self.config, voters.group)?
            },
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
        let (config, cluster, workers) = (&self.config, &self.cluster, at.disk.workers.clone());
        let hooks = &config.hooks.0;
        match group {
            Group::Om => {
                let shared_clock = (!config.has_one_directory()).then(|| self.clock.clone());
                let config = role_config::om_config(config, cluster, &at.dir)?;
                let mut config = OmConfig { replica, workers, shared_clock, ..config };
                hooks.configure_om(&mut config);
                let om = meta::Om::open(config, self.links.scm.clone()).await?;
                hooks.opened_om(&at.dir, om.clone());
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
            role_config::datanode_config(&self.config, &self.cluster, self.links.address.clone());
        let scm = Arc::new(GuardedScm(self.links.scm.clone(), Arc::downgrade(self)));
        disk.start_datanode(config, (self.links.clone(), scm), self.config.hooks.0.clone()).await?;
        self.spawn(self.clone().reconcile_if_old(disk.clone()));
        Ok(())
    }

    /// Runs a disk's datanode, and watches the disk until it fails.
    async fn watch(self: Arc<Self>, disk: Arc<Disk>, is_replacement: bool, is_founding: bool) {
        let serve = async {
            // A datanode proves that the store exists, so it comes after both groups.
            if is_founding && !self.config.is_cluster() {
                self.links.scm_voters.wait_for_leader().await;
                self.links.om_voters.wait_for_leader().await;
            }
            if let Err(error) = self.start_datanode(&disk).await {
                return error;
            }

            // The next start needs the operator's word too, if this one fails.
            self.wait_until_started().await;
            while is_replacement && let Err(error) = self.forget_predecessor(&disk).await {
                tracing::info!(disk = %disk.name(), %error, "the old disk is not forgotten yet");
                sleep(PROBE_INTERVAL).await;
            }
            std::future::pending().await
        };
        let probe = async {
            loop {
                sleep(PROBE_INTERVAL).await;
                if let Err(error) = disk.probe(self.config.scm.dead_after.0).await {
                    return error;
                }
            }
        };
        let error = tokio::select! {
            biased;
            error = serve => error,
            error = probe => error,
        };

        let why = format!("{error:#}");
        disk.take_out(&why);
        let replicas = self
            .links
            .om_voters
            .all()
            .into_values()
            .chain(self.links.scm_voters.all().into_values());
        replicas
            .filter(|replica| replica.disk.id == disk.id)
            .for_each(|replica| replica.bulkhead.stop(&why));
        self.spawn(self.clone().await_replacement(disk.path.clone()));
    }

    /// Waits until an operator has put an empty disk into an unused directory, and takes it into
    /// service. The future is boxed, because it and `watch` start one another.
    fn await_replacement(
        self: Arc<Self>,
        path: PathBuf,
    ) -> futures_util::future::BoxFuture<'static, ()> {
        Box::pin(async move {
            self.wait_until_started().await;
            let mut hangs = 0;
            while hangs < HANGS_MAX {
                sleep(PROBE_INTERVAL / 2).await;
                let dir = path.clone();
                let outcome = match on_disk(move || is_ready_for_format(&dir)).await {
                    Ok(true) => self.replace(&path).await,
                    Ok(false) => continue,
                    Err(error) => {
                        let kind = error.downcast_ref::<std::io::Error>().map(std::io::Error::kind);
                        hangs += usize::from(kind == Some(ErrorKind::TimedOut));
                        continue;
                    }
                };
                match outcome {
                    Ok(()) => return,
                    Err(error) => {
                        drop(self.disks.lock().insert(path.clone(), Err(format!("{error:#}"))))
                    }
                }
            }
        })
    }

    async fn replace(self: &Arc<Self>, path: &Path) -> anyhow::Result<()> {
        let old = self.disks.lock().get(path).cloned();
        if let Some(Ok(old)) = old {
            old.close().await;
        }

        let mut list = self.list.lock().await;
        let (dir, known) = (path.to_owned(), list.clone());
        let adopted = on_disk(move || AdoptedDisk::adopt(Findings::of(&dir)?, &known)).await?;
        list.place(&adopted);
        list.note_roles(&self.config);
        let disk = Disk::new(adopted, &self.config, &self.links.scm, (None, false))?;
        self.disks.lock().insert(path.to_owned(), Ok(disk.clone()));
        self.save_list(&mut list).await;

        tracing::info!(disk = %disk.name(), "a disk was replaced");
        self.spawn(self.clone().watch(disk, true, false));
        Ok(())
    }

    /// Has SCM forget the datanode that a new disk replaces, so that repair does not wait for it.
    async fn forget_predecessor(&self, disk: &Disk) -> anyhow::Result<()> {
        let running: Vec<_> = self
            .working_disks()
            .iter()
            .filter_map(|disk| disk.datanode().map(datanode::Datanode::id))
            .collect();
        // The only data disk of a single server had the only copy. It must be able to come back.
        let has_other_copies = self.config.is_cluster() || self.config.data_disk_count() > 1;
        let datanodes = call_scm(&*self.links.scm, ListDatanodes {}).await?;
        for known in datanodes.into_iter().filter(|_| has_other_copies) {
            let datanode = known.datanode.id;
            // It may have failed before the server became a node of a cluster.
            let had_path = known.datanode.address.is_none() && disk.path == Path::new(&known.node);
            if (known.node == disk.name() || had_path) && !running.contains(&datanode) {
                let forget = SetDatanode { datanode, change: DatanodeChange::Forget, force: true };
                call_scm(&*self.links.scm, forget).await?;
            }
        }

        let permission = disk.path.join(REPLACE_NAME);
        on_disk(move || Ok(platform::fs::current().remove_file(&permission)?)).await
    }
}

/// Examines and locks the disks of a node before its start. See [`Survey`].
pub(crate) async fn survey(config: &mut Config) -> anyhow::Result<Survey> {
    survey::survey(config, recover::continue_without_other_disk).await
}

/// Returns the number of voters of a group, or 0 if no replica answers.
async fn voter_count(voters: &Voters) -> usize {
    let members = voters.info().await.map(|info| info.members).unwrap_or_default();
    members.iter().filter(|info| info.role == MemberRole::Voter).count()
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
    Ok(files)
}

/// Writes those of the shared files that a directory lacks. Blocking.
fn copy_shared_files(
    files: &BTreeMap<&'static str, serde_json::Value>,
    dir: &Path,
) -> anyhow::Result<()> {
    for (name, value) in files {
        let file = dir.join(name);
        if read_json(&file).unwrap_or_default().as_ref() != Some(value) {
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

//! Finds and reads the sources of a recovery: the node's disks, the other nodes, and the paths that
//! the operator specifies. This module writes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use consensus::{PreservedRow, RecoveryPlanner};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use platform::disk::{DiskIo, OpenMode};
use platform::{fs, task};
use rpc::http::{OmStub, ScmStub, Verifier, node_router, serve};
use rpc::service::{NodeService, call_om, call_scm};
use tokio::time::{sleep, timeout};
use wire::clock::UnixMs;
use wire::cluster::group::GroupInfo;
use wire::cluster::recovery::{CommitWatermark, LogPosition, NodeReply, NodeRequest, SurveyNode};
use wire::host::HostPort;
use wire::ids::ClusterId;
use wire::om::{ListOmGroups, OmGroupInfo};
use wire::scm::operator::ListDatanodes;
use wire::status::{Failure, Status};

use super::{RecoveryOptions, RecoverySource, StoreInUse};
use crate::cluster::network::bind;
use crate::cluster::peers::{NodeSurveys, OtherNodes, replica_as_backup};
use crate::config::{BEFORE_UPGRADE, Config, DATANODE_NAME, Group};
use crate::disks::blocking::on_each;
use crate::disks::discovery::{DirectoryInfo, key_directory, reject_mistakes};
use crate::disks::inventory::{REPLACED_PREFIX, read_watermark};
use crate::disks::list::{names_in, replica_dir, replicas_in};
use crate::disks::mount_record::{self, FoundMountRecord};
use crate::identity::{ClusterIdentity, NodeIdentity};
use crate::recovery::backup_file;

/// Name prefix of the directory in which a recovery builds a replica.
pub(super) const STAGING_PREFIX: &str = "recovering-";
/// Name prefix of the directory with a backup from another node.
pub(super) const FETCHED_PREFIX: &str = "fetched-";
/// How long a recovery listens for other nodes. Without a leader, each calls every five seconds.
const LISTEN_DURATION: Duration = Duration::from_secs(8);
/// How long a recovery waits for a leader to list the groups or the datanodes.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

type OpenDirs = BTreeMap<PathBuf, Arc<dyn DiskIo>>;

/// The directories of the node, locked.
pub(super) struct LocalDisks {
    pub(super) cluster: ClusterIdentity,
    /// The directory with the store's keys.
    pub(super) key_dir: PathBuf,
    /// The directories that can be read, in the order of the configuration.
    pub(super) found: Vec<DirectoryInfo>,
    pub(super) watermarks: BTreeMap<PathBuf, CommitWatermark>,
    pub(super) mount_record: Option<FoundMountRecord>,
    /// The paths of the known disks that are not here.
    pub(super) absent: BTreeSet<String>,
    /// The directories that cannot be read, each with the reason.
    pub(super) unreadable: BTreeMap<PathBuf, String>,
    read_only: Vec<PathBuf>,
    /// The open directories of replicas, backups and datanodes. They hold the locks.
    pub(super) open: OpenDirs,
}

impl LocalDisks {
    pub(super) async fn lock(config: &Config) -> anyhow::Result<Self> {
        let mut unreadable = BTreeMap::new();
        let examine = |path: PathBuf| (path.clone(), move || DirectoryInfo::of(&path));
        let found = on_each(config.all_disks().cloned().map(examine), &mut unreadable).await;
        reject_mistakes(&found)?;

        let lock = |dir_info: &DirectoryInfo| {
            let path = dir_info.path.clone();
            (path.clone(), move || lock_disk(&path))
        };
        let mut open = BTreeMap::new();
        for locked in on_each(found.iter().map(lock), &mut unreadable).await {
            open.extend(locked?);
        }
        let found: Vec<_> =
            found.into_iter().filter(|it| !unreadable.contains_key(&it.path)).collect();

        // Only the key tells which store is meant.
        let lists = || found.iter().filter_map(|dir_info| dir_info.list.as_ref());
        let key_dir = key_directory(config, &found, lists().next().is_some())?;
        let file = Config { data_dir: key_dir.clone(), ..config.clone() }.cluster_file();
        let cluster =
            ClusterIdentity::load(&file).context("a recovery needs the store's cluster.json")?;
        if let Some(other) = found.iter().find(|at| at.cluster.is_some_and(|id| id != cluster.id)) {
            bail!("{} is not the key of the store on {}", file.display(), other.path.display());
        }

        let ids: BTreeSet<_> = lists().map(|file| file.disk).collect();
        let known =
            lists().max_by_key(|file| file.list.epoch).into_iter().flat_map(|it| &it.list.paths);
        let absent = known.filter(|(id, _)| !ids.contains(id)).map(|(_, path)| path);
        let absent =
            absent.chain(unreadable.keys()).map(|path| path.display().to_string()).collect();

        let read = |dir_info: &DirectoryInfo| {
            let (path, id) = (dir_info.path.clone(), cluster.id);
            (path.clone(), move || Ok(read_watermark(&path, id).map(|watermark| (path, watermark))))
        };
        let watermarks =
            on_each(found.iter().map(read), &mut unreadable).await.into_iter().flatten().collect();
        let paths = found.iter().map(|at| at.path.clone());
        let read_only = paths.filter(|path| fs::current().is_read_only(path)).collect();
        let mount_record = mount_record::read(config, cluster.id, &ids).await;
        Ok(Self {
            cluster,
            key_dir,
            found,
            watermarks,
            mount_record,
            absent,
            unreadable,
            read_only,
            open,
        })
    }

    /// Returns the OM groups that have a replica on these disks.
    fn om_groups(&self) -> BTreeSet<Group> {
        let mut groups = BTreeSet::new();
        for at in &self.found {
            for (group, number) in replicas_in(&at.path).unwrap_or_default() {
                let identity = replica_dir(&at.path, group, number).join(consensus::IDENTITY);
                groups.extend(Some(group).filter(|it| *it != Group::Scm && fs::exists(&identity)));
            }
        }
        groups
    }

    /// Returns whether a directory can be changed. A disk that fails often becomes read-only.
    pub(super) fn is_writable(&self, dir: &Path) -> bool {
        !self.read_only.iter().any(|disk| dir.starts_with(disk))
    }
}

/// Returns the OM group to recover. Fails if that group is running or this node cannot host it.
pub(super) fn choose_group(
    config: &Config,
    options: &RecoveryOptions,
    local: &LocalDisks,
    remote: Option<&Remote>,
) -> anyhow::Result<Group> {
    let held = local.om_groups();
    let files = options.sources.iter().filter_map(|it| consensus::backup_group(it.file.clone()?));
    let of_files = files.filter_map(|name| Group::named(&name)).filter(|it| *it != Group::Scm);
    let named = options.om_group.map(Group::Om).or(of_files.min_by_key(|it| !held.contains(it)));
    let group = match (named.or(held.first().copied()), remote) {
        (Some(group), _) => group,
        (None, Some(remote)) => remote.group_without_leader(&config.node.name)?,
        (None, None) => Group::OM,
    };

    if let Some(Group::Om(other)) = held.iter().find(|_| !held.contains(&group)) {
        bail!(
            "this node holds OM group {other}, and cannot host another one. Nothing was changed. \
             Run the command on a node of that group, or on one without an OM group"
        );
    }
    if group == Group::OM && config.groups().count() < 2 {
        bail!(
            "a recovery needs a node with the roles om and scm. If all such nodes are lost, add \
             both roles to node.roles on a datanode"
        );
    }
    match remote {
        Some(remote) => remote.check_recoverable(group)?,
        None if group != Group::OM => bail!("a single server has only OM group 0"),
        None => {}
    }
    Ok(group)
}

/// Takes all locks on a disk that a running server would hold. Blocking.
fn lock_disk(disk: &Path) -> anyhow::Result<Result<OpenDirs, StoreInUse>> {
    let mut dirs = vec![disk.to_owned(), disk.join(DATANODE_NAME)];
    dirs.retain(|dir| fs::exists(&dir.join("lock")));
    for group in Group::possible() {
        dirs.extend(metadata_in(disk, group)?);
    }

    let mut open = OpenDirs::new();
    for dir in dirs {
        let io = fs::open_dir_to_read(&dir)?;
        if !io.lock()? {
            return Ok(Err(StoreInUse(dir.display().to_string())));
        }
        open.insert(dir, io);
    }
    Ok(Ok(open))
}

/// Returns whether a directory of this name holds a replica or a backup of a group.
pub(super) fn is_of_group(name: &str, group: Group) -> bool {
    let name =
        ["backup-", FETCHED_PREFIX].iter().fold(name, |it, prefix| it.trim_start_matches(prefix));
    let (name, number) = name.split_once('.').unwrap_or((name, "1"));
    name == group.name() && number.parse::<u64>().is_ok()
}

/// Returns the directories in `dir` that hold metadata of a group. Blocking.
fn metadata_in(dir: &Path, group: Group) -> anyhow::Result<Vec<PathBuf>> {
    let mut dirs = Vec::new();
    for name in names_in(dir)?.iter().filter(|name| is_of_group(name, group)) {
        dirs.extend(with_staged(&dir.join(name))?);
    }
    Ok(dirs)
}

/// Returns the staging directories that an interrupted recovery left in `dir`, and `dir` itself if
/// it contains files.
fn with_staged(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let names = names_in(dir)?;
    let staged =
        names.iter().filter(|name| name.starts_with(STAGING_PREFIX)).map(|name| dir.join(name));
    let has_files = names.iter().any(|name| fs::is_file(&dir.join(name)));
    Ok(staged.chain(has_files.then(|| dir.to_owned())).collect())
}

/// Reads all metadata of a group. With `--only`, the specified sources are returned separately, as
/// the second value.
pub(super) async fn read(
    group: Group,
    local: &LocalDisks,
    remote: Option<&Remote>,
    options: &RecoveryOptions,
) -> anyhow::Result<(RecoveryPlanner, Option<RecoveryPlanner>)> {
    let name_of = |dir: &Path| dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let is_own = |dir: &&PathBuf| {
        let dir = if name_of(dir).starts_with(STAGING_PREFIX) {
            dir.parent().unwrap_or(dir)
        } else {
            dir
        };
        is_of_group(&name_of(dir), group) && local.found.iter().all(|it| it.path != dir)
    };
    let own: Vec<_> = local.open.keys().filter(is_own).cloned().collect();

    // The name of a remote disk refers to the local copy that was fetched from it.
    let is_remote = |it: &&RecoverySource| remote.is_some_and(|remote| remote.has_disk(&it.path));
    let mut sources: Vec<_> = options.sources.iter().filter(|it| !is_remote(it)).cloned().collect();
    if options.is_only && sources.len() < options.sources.len() {
        let fetched = own.iter().filter(|dir| name_of(dir).starts_with(FETCHED_PREFIX));
        sources.extend(fetched.map(|path| RecoverySource { path: path.clone(), file: None }));
    }

    let (cluster, is_only) = (local.cluster.id, options.is_only);
    let read = move || {
        // Read the specified sources first, so that a wrong one fails early.
        let mut named = new_planner(group, cluster);
        for source in &sources {
            add_source(&mut named, group, source).with_context(|| {
                format!("{} cannot be used, and nothing was changed", source.path.display())
            })?;
        }
        let (mut all, chosen) =
            if is_only { (new_planner(group, cluster), Some(named)) } else { (named, None) };
        for dir in own {
            all.add_dir(&fs::open_dir_to_read(&dir)?)?;
        }
        Ok((all, chosen))
    };
    task::spawn_blocking(read).await?
}

/// Returns the encryption keys found in quarantined metadata, scheduled backups and pre-upgrade
/// backups. Unreadable files are skipped, because the recovery does not depend on them.
pub(super) async fn keys_in_archives(
    config: &Config,
    local: &LocalDisks,
) -> anyhow::Result<Vec<PreservedRow>> {
    let cluster = local.cluster.id;
    let disks: Vec<PathBuf> = local.found.iter().map(|at| at.path.clone()).collect();
    let parents = config.backup.dir.iter().chain(&disks);
    let mut backup_dirs: Vec<PathBuf> = parents.map(|dir| dir.join(BEFORE_UPGRADE)).collect();
    backup_dirs.extend(config.backup.dir.clone());

    let read = move || {
        let mut planner = new_planner(Group::OM, cluster);
        for disk in disks {
            // A mount point cannot be renamed, so its quarantine directory is inside it.
            let replicas = entries_of(&disk, |name| is_of_group(name, Group::OM));
            for parent in replicas.iter().chain([&disk]) {
                for path in entries_of(parent, |name| name.starts_with(REPLACED_PREFIX)) {
                    let _ =
                        add_source(&mut planner, Group::OM, &RecoverySource { path, file: None });
                }
            }
        }

        // The newest backup is not enough: after a restore, it can lack a key of an older one.
        let is_backup = |name: &str| name.ends_with(".backup");
        let mut add_file = |path: &Path| {
            let (dir, name) = (path.parent()?, path.file_name()?.to_str()?);
            let file = fs::open_dir_to_read(dir).ok()?.open(name, OpenMode::Existing).ok()?;
            let bytes = backup_file::part(&*file, Group::OM).ok()?;
            planner.add_file(name, file, bytes).ok()
        };
        for path in backup_dirs.iter().flat_map(|dir| entries_of(dir, is_backup)) {
            add_file(&path);
        }
        planner.preserved()
    };
    Ok(task::spawn_blocking(read).await?)
}

/// Returns the entries of a directory whose names match a filter. Blocking.
fn entries_of(dir: &Path, is_wanted: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    let names = names_in(dir).unwrap_or_default();
    names.iter().filter(|name| is_wanted(name)).map(|name| dir.join(name)).collect()
}

fn new_planner(group: Group, cluster: ClusterId) -> RecoveryPlanner {
    match group {
        Group::Om(id) => meta::recovery_planner(cluster, id),
        Group::Scm => scm::recovery_planner(cluster),
    }
}

/// Adds a source's metadata of one group to the planner. Blocking.
fn add_source(
    planner: &mut RecoveryPlanner,
    group: Group,
    source: &RecoverySource,
) -> anyhow::Result<()> {
    let RecoverySource { path, file } = source;
    if let Some(file) = file {
        return match planner.add_file(
            &path.display().to_string(),
            file.clone(),
            backup_file::part(&**file, group)?,
        ) {
            // It is the separate backup of another group.
            Err(consensus::RestoreError::Group { .. }) => Ok(()),
            added => added.map_err(|error| {
                anyhow!(error).context("it is damaged, truncated or from another store")
            }),
        };
    }
    if !fs::is_dir(path) {
        bail!("it is not a file, a directory, or a disk of a running node");
    }

    // A mount point cannot be renamed, so its quarantine directory is inside it.
    let mut names = path.iter().rev().take(2).filter_map(|name| name.to_str());
    let of_group = names.find_map(|name| Group::possible().find(|it| is_of_group(name, *it)));
    let dirs = match of_group {
        Some(found) if found == group => with_staged(path)?,
        Some(_) => Vec::new(),
        None => metadata_in(path, group)?,
    };
    dirs.iter().try_for_each(|dir| Ok(planner.add_dir(&fs::open_dir_to_read(dir)?)?))
}

/// The other nodes of the cluster that responded.
pub(super) struct Remote {
    pub(super) nodes: Arc<OtherNodes>,
    pub(super) surveys: NodeSurveys,
    /// The OM groups according to group 0. Empty if group 0 is not running.
    pub(super) om_groups: Vec<OmGroupInfo>,
}

/// Collects the addresses of the nodes that call.
#[derive(Default)]
struct Callers(Mutex<BTreeSet<HostPort>>);

impl NodeService for Callers {
    fn handle(&self, request: NodeRequest) -> BoxFuture<'_, Result<NodeReply, Failure>> {
        Box::pin(async move {
            if let NodeRequest::SurveyNode(SurveyNode { caller }) = request {
                self.0.lock().extend(caller.map(|caller| caller.address));
            }
            Err(Failure::new(Status::Retry, "this node is being recovered"))
        })
    }
}

impl Remote {
    /// Listens for calls from other nodes, then queries those and all known nodes. Returns `None`
    /// for a single server.
    pub(super) async fn survey(
        config: &Config,
        identity: &Arc<NodeIdentity>,
        cluster: &ClusterIdentity,
    ) -> anyhow::Result<Option<Self>> {
        identity.follow(cluster)?;
        let (key, tls) = (cluster.key()?, identity.internal_tls()?);
        let Some(nodes) = OtherNodes::of(config, identity, &key, tls.clone()) else {
            return Ok(None);
        };

        let listener = bind("internal.address", config.internal.address).await;
        let listener = listener.context(StoreInUse("this node's internal port".to_owned()))?;
        let callers = Arc::new(Callers::default());
        let router =
            node_router(callers.clone(), Verifier::of_node(key, vec![nodes.own.address.clone()]));
        let _ = serve(listener, tls, router, sleep(LISTEN_DURATION)).await;

        let callers = std::mem::take(&mut *callers.0.lock());
        let mut remote =
            Self { surveys: nodes.survey_with(callers).await, nodes, om_groups: Vec::new() };
        remote.survey_added_groups().await;
        Ok(Some(remote))
    }

    /// Queries the nodes that may hold metadata of an added group. They do not call this node while
    /// group 0 and SCM are running, so their addresses come from those two.
    async fn survey_added_groups(&mut self) {
        let transport = &self.nodes.transport;
        if let Some(address) = self.leader(Group::OM)
            && let stub = OmStub::new(transport.clone(), address.clone())
            && let Ok(Ok(groups)) = timeout(CALL_TIMEOUT, call_om(&stub, ListOmGroups {})).await
        {
            self.om_groups = groups;
        }
        if self.om_groups.len() < 2 {
            return;
        }

        let members = self.om_groups.iter().flat_map(|it| it.record.members.values());
        let mut addresses: BTreeSet<_> = members.chain(self.surveys.keys()).cloned().collect();
        // Stopping this node may have cost SCM its majority.
        if let Some(address) = self.leader(Group::Scm)
            && let stub = ScmStub::new(transport.clone(), address.clone())
            && let Ok(Ok(all)) = timeout(CALL_TIMEOUT, call_scm(&stub, ListDatanodes {})).await
        {
            addresses.extend(all.into_iter().filter_map(|info| info.datanode.address));
        }
        addresses.remove(&self.nodes.own.address);
        self.surveys = self.nodes.survey_with(addresses).await;
    }

    /// Returns the address of a group's leader, if the group serves.
    pub(super) fn leader(&self, group: Group) -> Option<&HostPort> {
        let serves = |info: &GroupInfo| {
            info.leader == Some(info.raft_id) && info.recovery.conflicts.is_empty()
        };
        let mut surveys = self.surveys.iter();
        Some(surveys.find(|(_, it)| it.of(group.name()).replicas.iter().any(serves))?.0)
    }

    /// Returns the group that a node without an OM replica should recover.
    fn group_without_leader(&self, node: &str) -> anyhow::Result<Group> {
        let is_down =
            |it: &&OmGroupInfo| it.record.is_founded && self.leader(Group::Om(it.id)).is_none();
        let down = Vec::from_iter(self.om_groups.iter().filter(is_down));
        let own = down.iter().find(|it| it.record.members.contains_key(node));
        match (own, &down[..]) {
            (Some(group), _) | (None, [group]) => Ok(Group::Om(group.id)),
            (None, []) => Ok(Group::OM),
            _ => {
                let ids = Vec::from_iter(down.iter().map(|it| it.id.to_string())).join(", ");
                bail!("the OM groups {ids} have no leader. Choose one with --om-group")
            }
        }
    }

    fn check_recoverable(&self, group: Group) -> anyhow::Result<()> {
        let leader = self.leader(group).map(|address| &self.surveys[address].node);
        match (group.added(), leader) {
            (None, Some(node)) if self.leader(Group::Scm).is_some() => bail!(
                "the store is running, and {node} leads it, so nothing was changed. Start this \
                 node: a replica that is lost or damaged is replaced. To roll back to a backup, \
                 stop all metadata nodes first"
            ),
            (Some(id), _) if self.om_groups.is_empty() => bail!(
                "OM group {id} can be recovered only while group 0 is running, and nothing was \
                 changed. Start this node again. Then start the nodes of group 0, or run \
                 `ferrozone recover` on one of them"
            ),
            (Some(id), Some(node)) => bail!(
                "OM group {id} is running, and {node} leads it, so nothing was changed. Start \
                 this node: a replica that is lost or damaged is replaced. To roll back to a \
                 backup, stop all nodes of the group first"
            ),
            _ => Ok(()),
        }
    }

    /// Returns the running replicas of a group, each with its node.
    pub(super) fn replicas(&self, group: Group) -> impl Iterator<Item = (&str, &GroupInfo)> {
        self.surveys.values().flat_map(move |survey| {
            survey.of(group.name()).replicas.iter().map(|info| (survey.node.as_str(), info))
        })
    }

    /// Returns the automatic backups of a group that may be used: address, disk, end and time.
    pub(super) fn backups(
        &self,
        group: Group,
        options: &RecoveryOptions,
    ) -> Vec<(HostPort, String, LogPosition, UnixMs)> {
        let mut backups = Vec::new();
        for (address, survey) in &self.surveys {
            for (disk, end, time_ms) in &survey.of(group.name()).backups {
                if !options.is_only || options.sources.iter().any(|it| it.path == Path::new(disk)) {
                    backups.push((address.clone(), disk.clone(), *end, *time_ms));
                }
            }
        }
        backups
    }

    /// Returns the running replica with the highest applied index, in the form of `backups`.
    pub(super) fn newest_replica(
        &self,
        group: Group,
    ) -> Option<(HostPort, String, LogPosition, UnixMs)> {
        let usable =
            self.replicas(group).filter(|(_, it)| it.applied_index > 0 && !it.recovery.is_damaged);
        let (node, info) = usable.max_by_key(|(_, info)| info.applied_index)?;
        let (address, survey) = self.surveys.iter().find(|(_, survey)| survey.node == node)?;
        let watermark = survey.watermark.of(group.name());
        let end = LogPosition { index: info.applied_index, ..watermark.position };
        Some((address.clone(), replica_as_backup(node), end, watermark.time_ms))
    }

    fn has_disk(&self, name: &Path) -> bool {
        let mut backups =
            self.surveys.values().flat_map(|it| it.groups.values()).flat_map(|it| &it.backups);
        backups.any(|(disk, ..)| Path::new(disk) == name)
    }
}

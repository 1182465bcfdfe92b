//! Examines a node's directories at startup, and decides which of them to use.
//!
//! A path says little about the disk behind it. Mount points can be swapped, a disk can come from
//! another node, and an unmounted disk looks exactly like a new, empty one. Formatting such a mount
//! point would put objects on the root file system. If all disks are unmounted, the node would even
//! create a second, empty store.
//!
//! Each disk therefore has an id, which it stores in `disks.json` together with a list of all the
//! node's disks (`list`). Disks are recognized by id, so their order and mount points may change.
//! Discovery has these steps:
//!
//! 1. Read all directories concurrently.
//! 2. Abort on operator errors, before the store is modified: a disk that is specified twice, or
//!    disks of different stores or nodes.
//! 3. *Exclude* the directories that are unreadable, cannot be locked, or are stale copies (for
//!    example from when the node had only one disk). The node starts without them.
//! 4. Compare the newest disk list with the disks found. If a listed disk is missing or excluded,
//!    any empty directory may be its mount point. So exclude the empty directories too, except
//!    those marked by `ferrozone disk replace`.
//! 5. If this is the cluster's only node, check that the remaining disks include the metadata and a
//!    data disk.
//! 6. The cluster key is stored on several disks. Ignore the copies that are behind in a key
//!    rotation, and choose the one on which most of the rest agree.
//! 7. Format the remaining empty directories, and write the updated list to every disk.
//!
//! For example, a node has the disks A, B and C, and is restarted with a fourth directory:
//!
//! ```text
//! /d1   disk B, list {A, B, C}   used; the list records its new path
//! /d2   disk A, list {A, B, C}   used; the list records its new path
//! /d3   empty                    excluded: it may be the mount point of C
//! /d4   empty                    excluded for the same reason
//! ```
//!
//! Had C been mounted at /d3, no disk would be missing, and /d4 would be formatted as a new disk.
//!
//! A node that has only ever had one directory has no list. Any error aborts its startup.
//!
//! Invariants:
//! * A new store is created only if every directory is readable, none has data, and nothing
//!   suggests that they are unmounted (`mount_record`).
//! * While a known disk is missing, an empty directory is formatted only on the operator's command.
//! * All disks belong to one node. Otherwise the node could assume another node's identity, or end
//!   up with two voters of one group.
//! * With several directories, each wait for a hanging disk ends after `DISK_TIMEOUT`, except while
//!   the disk chosen in step 6 is prepared and its key is loaded.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use datanode::format::identity::IDENTITY_NAME;
use platform::disk::DiskIo;
use platform::fs;
use uuid::Uuid;
use wire::cluster::recovery::CommitWatermark;
use wire::ids::{ClusterId, NodeId};
use wire::storage::domain::Drive;

use super::blocking::{on_disk, on_each};
use super::inventory::{MetadataInventory, is_empty};
use super::list::{self, DiskList, LIST_NAME, ListFile, REPLACE_NAME};
use super::mount_record::{self, FoundMountRecord, reject_unmounted};
use super::only_copy::reject_missing_part;
use super::{data_dir, foreign_data};
use crate::config::{CLUSTER_FROM_FILES_ADVICE, Config, DATANODE_NAME, Group, STORE_NAMES};
use crate::files::{NODE_NAME, read_json};
use crate::identity::endpoints::Endpoints;
use crate::identity::record::{NodeRecord, cluster_of_data};
use crate::identity::{ClusterIdentity, Credentials, NodeIdentity};

/// What to do about another node's disk. A node that replaces another one may have the same name.
const FOREIGN_DISK_ADVICE: &str = "Return each disk to its node. To move a disk on purpose, run \
                                   `ferrozone disk adopt DIR`";

/// The result of examining one directory.
#[derive(Clone, Default)]
pub(crate) struct DirectoryInfo {
    pub(crate) path: PathBuf,
    /// The path with symbolic links resolved.
    real_path: PathBuf,
    /// The device of its file system, if it exists.
    device: Option<u64>,
    pub(crate) list: Option<ListFile>,
    /// The store that its files belong to.
    pub(crate) cluster: Option<ClusterId>,
    /// The id and name of the node that it belongs to. The id is nil in a legacy record.
    pub(super) node: Option<(NodeId, String)>,
    /// Its `cluster.json`, if that is of this store.
    key: Option<ClusterIdentity>,
    /// Whether it has a `cluster.json`, even a corrupt one.
    pub(crate) has_key_file: bool,
    has_credentials: bool,
    pub(super) has_datanode: bool,
    /// The group and raft id of each replica directory, including incomplete ones.
    replicas: Vec<(Group, u64)>,
    /// The complete ones among them.
    complete: Vec<(Group, u64)>,
    /// Whether the operator has allowed it to be formatted.
    pub(crate) is_replacement: bool,
    /// Whether `ferrozone disk adopt` has released it to any node of its cluster.
    pub(super) is_released: bool,
    /// The mount point above it that `/etc/fstab` lists, if nothing is mounted there.
    missing_mount: Option<PathBuf>,
    /// Why it cannot be used, for example because it holds another object store's data.
    foreign: Option<String>,
    /// Set if one of its replicas needs an older or a newer version, with the error message.
    wrong_level: Option<String>,
}

/// A locked disk that the node will use.
pub(crate) struct AdoptedDisk {
    pub(crate) id: Uuid,
    pub(crate) dir_info: DirectoryInfo,
    /// Holds the lock. `None` for a node's only directory, which has no list and no id.
    pub(crate) io: Option<Arc<dyn DiskIo>>,
    pub(crate) device: u64,
    pub(crate) drive: Drive,
}

#[derive(Default)]
pub(crate) struct DiscoveredDisks {
    pub(crate) list: DiskList,
    pub(crate) disks: Vec<AdoptedDisk>,
    /// The directories that are not used, each with the reason.
    pub(crate) excluded: BTreeMap<PathBuf, String>,
    /// The groups whose first replica is opened in the data directory, and created if it is absent.
    pub(crate) to_found: Vec<Group>,
    /// The metadata found in each directory that is in use.
    pub(crate) inventory: BTreeMap<PathBuf, MetadataInventory>,
    pub(crate) mount_record: Option<FoundMountRecord>,
}

impl DirectoryInfo {
    /// Examines a directory without modifying it. Blocking.
    pub(crate) fn of(path: &Path) -> anyhow::Result<Self> {
        let config = Config { data_dir: path.to_owned(), ..Config::default() };
        let replicas = list::replicas_in(path)?;
        let is_complete = |(group, raft_id): &&(Group, u64)| {
            fs::exists(&list::replica_dir(path, *group, *raft_id).join(consensus::IDENTITY))
        };
        let list = ListFile::read(path)?;
        let has_datanode = fs::exists(&path.join(DATANODE_NAME).join(IDENTITY_NAME));
        let key: Option<ClusterIdentity> = read_json(&config.cluster_file()).unwrap_or_default();

        let of_list = list.as_ref().map(|file| file.list.cluster);
        let of_key = key.as_ref().map(|key| key.id);
        let listed_node = list.as_ref().and_then(|file| file.list.node.clone());
        let record = read_json::<NodeRecord>(&path.join(NODE_NAME)).unwrap_or_default();
        let released = crate::files::released_by(path);
        let of_record = record.as_ref().map(|record| record.cluster);
        let cluster = of_list
            .or(of_key)
            .or(released)
            .or_else(|| cluster_of_data(&config))
            .or(of_record.filter(|_| has_datanode));
        let credentials = read_json::<Credentials>(&config.credentials_file());
        let usable = foreign_data::check(&config).and_then(|()| list::reject_part_of_store(path));
        let usable = usable.and_then(|()| reject_cluster_from_files(path));
        let complete: Vec<_> = replicas.iter().filter(is_complete).copied().collect();
        Ok(Self {
            path: path.to_owned(),
            real_path: fs::current().canonicalize(path).unwrap_or_else(|_| path.to_owned()),
            device: fs::current().metadata(path).ok().map(|found| found.device),
            key: key.filter(|_| of_key.is_some() && of_key == cluster),
            node: listed_node.or(record.map(|record| (record.id, record.name))),
            has_key_file: fs::exists(&config.cluster_file()),
            has_credentials: credentials.is_ok_and(|credentials| credentials.is_some()),
            has_datanode,
            is_released: released.is_some() && complete.is_empty(),
            wrong_level: check_levels(path, &complete).err().map(|error| error.to_string()),
            is_replacement: fs::exists(&path.join(REPLACE_NAME)),
            missing_mount: fs::missing_mount(path),
            foreign: usable.err().map(|error| error.to_string()),
            list,
            cluster,
            replicas,
            complete,
        })
    }

    /// Whether it contains no part of a store.
    pub(crate) fn is_empty(&self) -> bool {
        self.cluster.is_none() && !self.has_datanode && self.replicas.is_empty()
    }

    /// Whether it has data but no list, like the only directory of a node.
    fn is_only_directory(&self) -> bool {
        self.list.is_none() && !self.is_empty() && !self.is_released
    }

    pub(crate) fn id(&self) -> Option<Uuid> {
        self.list.as_ref().map(|file| file.disk)
    }

    /// Fails unless startup would accept this disk unchanged, together with the disks in `list`.
    pub(crate) fn check_fits(&self, list: &DiskList, is_for_metadata: bool) -> anyhow::Result<()> {
        if let Some(why) = self.foreign.as_ref().or(self.wrong_level.as_ref()) {
            bail!("{why}");
        }
        ensure!(self.cluster == Some(list.cluster), "it belongs to another store");
        ensure!(self.generation() == Some(list.generation), "it has missed a restore");
        ensure!(self.has_datanode != is_for_metadata, "it lacks its objects, or should have none");
        Ok(())
    }

    /// Returns the names of the nodes that two disks belong to, if these are different nodes.
    fn different_nodes<'a>(&'a self, other: &'a Self) -> Option<[&'a str; 2]> {
        let ((id, name), (other_id, other_name)) = self.node.as_ref().zip(other.node.as_ref())?;
        // A new node may have a dead one's name. A legacy record has only a name.
        let is_same_id = id == other_id || id.0.is_nil() || other_id.0.is_nil();
        // If founding a cluster was interrupted, the disks of one node can have two node ids.
        let lists = |a: &Self, b: &Self| Some(a.list.as_ref()?.list.paths.contains_key(&b.id()?));
        let is_listed = [lists(self, other), lists(other, self)].contains(&Some(true));
        (!(is_listed || is_same_id && name == other_name)).then_some([name, other_name])
    }

    fn generation(&self) -> Option<u64> {
        self.list.as_ref().map(|file| file.list.generation)
    }

    /// Returns the epoch of its disk list. A higher value is newer.
    fn age(&self) -> Option<u64> {
        self.list.as_ref().map(|file| file.list.epoch)
    }
}

/// Opens the directories of the given replicas, skipping incomplete ones. Blocking.
fn open_replicas(path: &Path, replicas: &[(Group, u64)]) -> Vec<Arc<dyn DiskIo>> {
    let dirs = replicas.iter().map(|(group, raft_id)| list::replica_dir(path, *group, *raft_id));
    let complete = dirs.filter(|dir| fs::is_file(&dir.join(consensus::IDENTITY)));
    complete.filter_map(|dir| fs::current().open_dir(&dir).ok()).collect()
}

/// Fails if one of these replicas on a disk needs an older or a newer version. Blocking.
fn check_levels(path: &Path, replicas: &[(Group, u64)]) -> anyhow::Result<()> {
    open_replicas(path, replicas).iter().try_for_each(|dir| Ok(consensus::check_level(&**dir)?))
}

/// Fails if a disk belongs to a legacy cluster that was defined by configuration files. Blocking.
fn reject_cluster_from_files(path: &Path) -> anyhow::Result<()> {
    // Only in such a cluster did the founding replica of a group have a directory ID.
    let first = open_replicas(path, &[(Group::OM, 1), (Group::Scm, 1)]);
    let mut directory_ids = first.iter().filter_map(|dir| store::summary_of(&**dir)?.directory_id);

    // Its nodes had `node.key` beside their credentials. They kept `contacts.json` there too, or
    // with their data if that directory was read-only.
    let endpoints: Option<Endpoints> = read_json(&Endpoints::file(path)).unwrap_or_default();
    let has_files = endpoints.and_then(|it| it.credentials_file).is_some_and(|file| {
        let contacts = [file.with_file_name("contacts.json"), path.join("contacts.json")];
        fs::exists(&file.with_file_name("node.key")) && contacts.iter().any(|it| fs::exists(it))
    });
    ensure!(
        directory_ids.all(|it| it.is_nil()) && (!has_files || fs::exists(&path.join(NODE_NAME))),
        "{} cannot be used, and nothing was changed. {CLUSTER_FROM_FILES_ADVICE}",
        path.display()
    );
    Ok(())
}

/// Examines and locks the disks of `config`, formats new ones, and reads their metadata inventory.
/// Sets `config.data_dir` to a disk with the cluster's keys, and also returns those keys.
///
/// `continue_alone` is called if one of the store's only two disks was replaced.
pub(crate) async fn discover(
    config: &mut Config,
    node: &NodeIdentity,
    continue_alone: impl AsyncFnOnce(&Config) -> anyhow::Result<()>,
) -> anyhow::Result<(DiscoveredDisks, ClusterIdentity)> {
    let is_alone = node.is_alone() || (node.is_founder() && wire::planted::wiped_voter_returns());
    // A cluster node may be down to one disk because other nodes have adopted the rest.
    if !is_alone && config.has_one_directory() && fs::exists(&config.data_dir.join(LIST_NAME)) {
        config.disks = vec![std::path::absolute(&config.data_dir)?.components().collect()];
    }

    let mut discovered = match config.has_one_directory() {
        true => discover_directory(config, node, is_alone).await?,
        false => discover_disks(config, node, is_alone, continue_alone).await?,
    };
    let cluster = node.establish_keys(config)?;
    discovered.read_inventory(config, cluster.id).await?;
    let complete = |path: &PathBuf| {
        let dir = path.clone();
        (path.clone(), move || super::inventory::remove_adoption_marker(&dir))
    };
    // A failure is harmless: the marker is ignored once the disk has a list or the node's keys.
    on_each(discovered.inventory.keys().map(complete), &mut BTreeMap::new()).await;
    discovered.warn_of_secrets(config).await;
    Ok((discovered, cluster))
}

/// Examines a node's only directory. It has no disk list, and any error aborts startup.
async fn discover_directory(
    config: &Config,
    node: &NodeIdentity,
    is_alone: bool,
) -> anyhow::Result<DiscoveredDisks> {
    let dir = &config.data_dir;
    let replicas = list::replicas_in(dir).unwrap_or_default();
    list::reject_member(dir)?;
    list::reject_part_of_store(dir)?;
    reject_cluster_from_files(dir)?;
    check_levels(dir, &replicas)?;

    let has_moved = |group: &Group| replicas.iter().any(|it| it.0 == *group && it.1 > 1);
    if !Group::possible().any(|it| has_moved(&it))
        && STORE_NAMES.iter().all(|name| is_empty(&dir.join(name)))
    {
        node.check_may_found(config)?;
        reject_unmounted(config, &[]).await?;
    }
    data_dir::prepare(config)?;

    let mut discovered = DiscoveredDisks::default();
    if is_alone {
        reject_missing_part(config, dir)?;
        discovered.to_found = config.groups().filter(|group| !has_moved(group)).collect();
    }
    let dir_info = DirectoryInfo { path: dir.clone(), ..DirectoryInfo::default() };
    let (id, device, drive) = (Uuid::nil(), drive_of(dir)?, describe_drive(dir));
    discovered.disks.push(AdoptedDisk { id, dir_info, io: None, device, drive });
    Ok(discovered)
}

/// Runs discovery for a node with several directories. See the module comment for the steps.
async fn discover_disks(
    config: &mut Config,
    node: &NodeIdentity,
    is_alone: bool,
    continue_alone: impl AsyncFnOnce(&Config) -> anyhow::Result<()>,
) -> anyhow::Result<DiscoveredDisks> {
    let mut excluded = BTreeMap::new();
    let examine = |path: PathBuf| (path.clone(), move || DirectoryInfo::of(&path));
    let mut found = on_each(config.all_disks().cloned().map(examine), &mut excluded).await;
    reject_mistakes(&found)?;
    reject_wrong_roles(config, &found)?;
    reject_other_identity(node, &found)?;

    // An old copy from when the server had one disk holds a sole voter, which would elect itself.
    let has_lists = found.iter().any(|dir_info| dir_info.list.is_some());
    for dir_info in found.extract_if(.., |at| has_lists && at.is_only_directory()) {
        excluded.insert(dir_info.path, "it holds data, but no list of disks".to_owned());
    }
    let latest = found.iter().filter_map(DirectoryInfo::generation).max();
    for dir_info in found.extract_if(.., |at| at.list.is_some() && at.generation() < latest) {
        excluded.insert(dir_info.path, "it has missed a restore".to_owned());
    }
    let locks = lock_all(&found, &mut excluded).await?;
    found.retain(|dir_info| !excluded.contains_key(&dir_info.path));

    // Exclude empty directories that may be the mount points of missing disks.
    let newest = found.iter().max_by_key(|dir_info| dir_info.age()).and_then(|at| at.list.clone());
    let is_found = |id: &Uuid| found.iter().any(|dir_info| dir_info.id() == Some(*id));
    let known = newest.iter().flat_map(|newest| &newest.list.paths);
    let missing = known.filter(|(id, _)| !is_found(id)).map(|(_, path)| path);
    let missing: BTreeSet<String> =
        missing.chain(excluded.keys()).map(|path| path.display().to_string()).collect();
    let is_complete = missing.is_empty();
    let has_data = found.iter().any(|dir_info| !dir_info.is_empty());
    if !has_data && !is_complete {
        bail!("cannot create a store while a directory cannot be read: {}", reasons(&excluded));
    }
    if !has_data {
        let unasked = found.iter().filter(|at| !at.is_replacement);
        let devices: Vec<_> = unasked.filter_map(|at| Some((&*at.path, at.device?))).collect();
        node.check_may_found(config)?;
        reject_unmounted(config, &devices).await?;
    }
    let is_unmounted = |at: &mut DirectoryInfo| at.is_empty() && !at.is_replacement && !is_complete;
    for dir_info in found.extract_if(.., is_unmounted) {
        let missing = Vec::from_iter(missing.iter().map(String::as_str)).join(", ");
        let why = format!("it is empty, so it may not be mounted (missing: {missing})");
        excluded.insert(dir_info.path, why);
    }
    // A disk that is being added has no record yet.
    for at in found.iter().filter(|at| has_data && at.is_empty() && !at.is_replacement) {
        if let Some(mount_point) = &at.missing_mount {
            let why =
                format!("nothing is mounted at {}, which /etc/fstab lists", mount_point.display());
            excluded.insert(at.path.clone(), why);
        }
    }
    found.retain(|dir_info| !excluded.contains_key(&dir_info.path));

    if let Some(why) = found.iter().find_map(|at| at.wrong_level.as_ref()) {
        bail!("{why}");
    }

    // A group may be created only in a new store, which has never had a datanode. In a cluster,
    // other nodes have the missing group.
    let groups: Vec<Group> =
        found.iter().flat_map(|at| &at.complete).map(|(group, _)| *group).collect();
    let to_found: Vec<Group> =
        config.groups().filter(|group| !groups.contains(group) && is_alone).collect();
    let is_new = is_complete && found.iter().all(|dir_info| !dir_info.has_datanode);
    if !to_found.is_empty() && !is_new {
        bail!(
            "none of the disks that can be used has the store's metadata, and nothing was \
             changed. {}. Mount the others. If they are lost, run: {}",
            reasons(&excluded),
            config.recover_command()
        );
    }

    // With one data disk, new objects would get one replica, and the metadata one voter.
    if is_alone
        && config.data_disk_count() == 1
        && newest.as_ref().is_some_and(|file| file.list.has_several_data_disks)
    {
        bail!("this store has several data disks, but only one is specified. Nothing was changed");
    }
    if is_alone {
        reject_missing_objects(config, &found, &excluded).await?;
    }

    config.data_dir = key_directory(config, &found, newest.is_some())?;
    data_dir::prepare(config)?;
    let mut identity = node.establish_keys(config)?;
    let cluster = identity.id;
    if let Some(other) = found.iter().find(|at| at.cluster.is_some_and(|id| id != cluster)) {
        let (key, path) = (config.cluster_file(), other.path.display());
        bail!("{} is not the key of the store on {path}", key.display());
    }
    let copies = found.iter().filter_map(|at| at.key.as_ref());
    let gains = copies.filter(|copy| identity.keep_keys_of(copy)).count();
    if gains > 0 && config.cluster.key_file.is_none() {
        identity.replace_file(&config.cluster_file())?;
        tracing::warn!(
            "the cluster key was rotated separately on some disks. All keys are kept, so that all \
             stored secrets stay readable"
        );
    }

    let mut list = newest.map(|file| file.list).unwrap_or_else(|| DiskList {
        cluster,
        has_several_data_disks: (to_found.contains(&Group::OM) || !has_data)
            && config.data_disk_count() > 1,
        ..DiskList::default()
    });
    list.node = node.record().map(|record| (record.id, record.name));
    drop(locks);
    if is_alone && !config.has_one_voter() && replaces_one_of_two(&list, &found) {
        continue_alone(config).await?;
        // The new disk may be mounted elsewhere.
        list.paths.retain(|id, _| found.iter().any(|at| at.id() == Some(*id)));
    }

    let mut discovered = DiscoveredDisks { list, excluded, to_found, ..DiscoveredDisks::default() };
    discovered.adopt_all(config, found).await;
    Ok(discovered)
}

/// Fails if a node without peers has no usable data disk, or lacks part of its only one. It would
/// otherwise respond as if the objects were lost.
async fn reject_missing_objects(
    config: &Config,
    found: &[DirectoryInfo],
    excluded: &BTreeMap<PathBuf, String>,
) -> anyhow::Result<()> {
    let data_disks = || found.iter().filter(|at| config.disks.contains(&at.path));
    if data_disks().next().is_none() {
        bail!(
            "no disk with objects can be used, and nothing was changed. Mount it. If it is lost, \
             put an empty directory in its place and run `ferrozone disk replace DIR`. {}",
            reasons(excluded)
        );
    }

    // A disk without a list has been a server's only one until now.
    for at in data_disks().filter(|at| config.data_disk_count() == 1 || at.is_only_directory()) {
        let (config, path) = (config.clone(), at.path.clone());
        on_disk(move || reject_missing_part(&config, &path)).await?;
    }
    Ok(())
}

/// Fails if the node took its identity from another node's disk that has since stopped responding.
fn reject_other_identity(node: &NodeIdentity, found: &[DirectoryInfo]) -> anyhow::Result<()> {
    let owners =
        Vec::from_iter(found.iter().filter_map(|at| Some((&at.path, &at.node.as_ref()?.1))));
    let own = node.record().map(|record| record.name);
    if let Some((own, (path, other))) = own.zip(owners.first())
        && owners.iter().all(|(_, name)| **name != own)
    {
        let path = path.display();
        bail!("{path} belongs to node {other}, and another disk to {own}. {FOREIGN_DISK_ADVICE}");
    }
    Ok(())
}

/// Fails if a directory in `metadata_dirs` contains a datanode.
fn reject_wrong_roles(config: &Config, found: &[DirectoryInfo]) -> anyhow::Result<()> {
    let is_for_metadata = |at: &&DirectoryInfo| config.metadata_dirs.contains(&at.path);
    if let Some(at) = found.iter().filter(is_for_metadata).find(|at| at.has_datanode) {
        bail!(
            "{} holds objects, so it belongs to disks and not to metadata_dirs. Nothing was changed",
            at.path.display()
        );
    }
    Ok(())
}

/// Returns whether the server has two disks, and the operator has replaced one of them.
fn replaces_one_of_two(list: &DiskList, found: &[DirectoryInfo]) -> bool {
    let [first, second] = found else { return false };
    let (left, new) = if second.is_replacement { (first, second) } else { (second, first) };
    let others = list.paths.keys().filter(|id| Some(**id) != new.id()).count();
    new.is_replacement && left.id().is_some() && others <= 2
}

impl DiscoveredDisks {
    /// Reads each disk's metadata inventory and the mount record. Writes a mount record if the
    /// store has none.
    async fn read_inventory(&mut self, config: &Config, cluster: ClusterId) -> anyhow::Result<()> {
        let mut ids: BTreeMap<_, _> =
            self.disks.iter().map(|it| (it.dir_info.path.clone(), it.id)).collect();
        let read = |path: PathBuf| {
            (path.clone(), move || Ok((path.clone(), MetadataInventory::read(&path, cluster)?)))
        };
        self.inventory.extend(on_each(ids.keys().cloned().map(read), &mut self.excluded).await);
        self.disks.retain(|disk| self.inventory.contains_key(&disk.dir_info.path));
        ids.retain(|path, _| self.inventory.contains_key(path));
        ensure!(!ids.is_empty(), "no disk can be used: {}", reasons(&self.excluded));

        self.mount_record =
            mount_record::read(config, cluster, &ids.values().copied().collect()).await;
        if self.mount_record.is_none() {
            mount_record::write(
                config,
                ids,
                Default::default(),
                CommitWatermark { cluster, ..CommitWatermark::default() },
            )
            .await;
        }
        Ok(())
    }

    /// Warns about leftover copies of secret files that are now configured to be outside the disks.
    /// They are not deleted, because only the operator knows whether one serves as a backup.
    async fn warn_of_secrets(&self, config: &Config) {
        let (keys, root) = (&config.cluster.key_file, &config.cluster.credentials_file);
        for (name, file) in [("cluster.json", keys), ("credentials.json", root)] {
            let Some(file) = file else { continue };
            let find = |disk: &PathBuf| {
                let (copy, file) = (disk.join(name), file.clone());
                (disk.clone(), move || {
                    let real = |path| fs::current().canonicalize(path).ok();
                    Ok(real(&copy).filter(|copy| Some(copy) != real(&file).as_ref()))
                })
            };
            let copies = on_each(self.inventory.keys().map(find), &mut BTreeMap::new()).await;
            for copy in copies.into_iter().flatten() {
                let (copy, file) = (copy.display(), file.display());
                tracing::warn!(%copy, %file, "a data disk still has a copy of a secret file: delete it once the configured file is backed up");
            }
        }
    }

    /// Returns whether a disk has a replica of any group.
    pub(crate) fn has_replicas(&self) -> bool {
        self.inventory.values().any(|inventory| !inventory.replicas.is_empty())
    }

    /// Locks the disks, formats the new ones, and writes the updated list to each.
    async fn adopt_all(&mut self, config: &Config, found: Vec<DirectoryInfo>) {
        // A new disk is added to the other disks' lists only after it has its own, or it would
        // appear to be unmounted after a crash. Disks with data go first for the same reason.
        let (mut empty, mut first): (Vec<_>, Vec<_>) =
            found.into_iter().partition(|it| it.is_empty() || it.is_released);
        // In a new store one disk goes first, so that a crash cannot leave only empty directories.
        if first.is_empty() && !empty.is_empty() {
            first.push(empty.remove(0));
        }
        for disks in [first, empty] {
            let adopt = |dir_info: DirectoryInfo| {
                let list = self.list.clone();
                (dir_info.path.clone(), move || AdoptedDisk::adopt(dir_info, &list))
            };
            self.disks.extend(on_each(disks.into_iter().map(adopt), &mut self.excluded).await);
        }

        for disk in &self.disks {
            self.list.place(disk);
        }
        self.list.record_roles(config);
        self.list.advance();
        let update = |disk: AdoptedDisk| {
            let file = ListFile { disk: disk.id, list: self.list.clone() };
            (disk.dir_info.path.clone(), move || file.update(&disk.dir_info.path).map(|()| disk))
        };
        let disks = std::mem::take(&mut self.disks).into_iter().map(update);
        self.disks = on_each(disks, &mut self.excluded).await;
    }
}

impl DiskList {
    /// Records where a disk is. A replacement takes the place of the disk that was there.
    pub(crate) fn place(&mut self, disk: &AdoptedDisk) {
        if disk.dir_info.is_replacement || disk.dir_info.is_released {
            self.paths.retain(|_, path| *path != disk.dir_info.path);
        }
        self.paths.insert(disk.id, disk.dir_info.path.clone());
        self.drives.insert(disk.dir_info.path.clone(), disk.drive.clone());
    }

    /// Records which disks are in `metadata_dirs`. A disk that is no longer configured keeps its
    /// role.
    pub(crate) fn record_roles(&mut self, config: &Config) {
        let is_for_metadata = |(id, path): &(&Uuid, &PathBuf)| {
            config.metadata_dirs.contains(path)
                || (self.for_metadata.contains(id) && !config.disks.contains(path))
        };
        self.for_metadata = self.paths.iter().filter(is_for_metadata).map(|(id, _)| *id).collect();
    }
}

impl AdoptedDisk {
    /// Locks a disk. Formats it if it is new. Blocking.
    pub(crate) fn adopt(dir_info: DirectoryInfo, list: &DiskList) -> anyhow::Result<Self> {
        let path = dir_info.path.clone();
        data_dir::prepare(&Config { data_dir: path.clone(), ..Config::default() })?;
        let io = fs::current().open_dir(&path)?;
        if !io.lock().with_context(|| format!("lock {}", path.display()))? {
            bail!("another process uses it");
        }

        let drawn = || uuid::Builder::from_random_bytes(wire::random::array()).into_uuid();
        let id = dir_info.id().unwrap_or_else(drawn);
        let disk = Self {
            id,
            dir_info,
            io: Some(io),
            device: drive_of(&path)?,
            drive: describe_drive(&path),
        };
        if disk.dir_info.list.is_none() {
            let mut file = ListFile { disk: id, list: list.clone() };
            file.list.place(&disk);
            file.write(&path)?;
        }
        Ok(disk)
    }
}

/// Returns the device number of the drive that holds a disk's objects, following symbolic links.
/// For a partition, this is the number of the entire drive.
fn drive_of(path: &Path) -> anyhow::Result<u64> {
    let files = fs::current();
    Ok(files.drive(&path.join(DATANODE_NAME)).or_else(|_| files.drive(path))?)
}

/// Describes the drive that holds a disk's objects. Blocking.
fn describe_drive(path: &Path) -> Drive {
    let objects = path.join(DATANODE_NAME);
    platform::drive::describe(if fs::exists(&objects) { &objects } else { path })
}

fn reasons(excluded: &BTreeMap<PathBuf, String>) -> String {
    let lines = excluded.iter().map(|(path, why)| format!("{}: {why}", path.display()));
    lines.collect::<Vec<_>>().join("; ")
}

/// Fails if directories overlap, hold the same disk, or belong to different stores or nodes.
pub(crate) fn reject_mistakes(found: &[DirectoryInfo]) -> anyhow::Result<()> {
    let has_lists = found.iter().any(|dir_info| dir_info.list.is_some());
    for (at, one) in found.iter().enumerate() {
        let path = one.path.display();
        if let Some(why) = &one.foreign {
            bail!("{why}");
        }

        for other in &found[..at] {
            let (a, b) = (&one.real_path, &other.real_path);
            let mistake = if a.starts_with(b) || b.starts_with(a) {
                "are the same directory, or one is inside the other. Specify each disk once"
            } else if one.id().is_some() && one.id() == other.id() {
                "hold the same disk, or one is a copy of the other. Specify only one of them"
            } else if one.cluster.zip(other.cluster).is_some_and(|(a, b)| a != b) {
                "belong to different stores. Omit one of them"
            } else if let Some([a, b]) = other.different_nodes(one) {
                &format!("belong to different nodes, {a} and {b}. {FOREIGN_DISK_ADVICE}")
            } else if !has_lists && one.is_only_directory() && other.is_only_directory() {
                "both hold data of a server with one disk. All disks that are added must be empty"
            } else {
                continue;
            };
            bail!("{} and {path} {mistake}. Nothing was changed", other.path.display());
        }
    }
    Ok(())
}

/// Locks the datanode directories, and excludes those that cannot be written or locked. Fails if at
/// least half are locked by another process, which indicates a running server.
async fn lock_all(
    found: &[DirectoryInfo],
    excluded: &mut BTreeMap<PathBuf, String>,
) -> anyhow::Result<Vec<Arc<dyn DiskIo>>> {
    let lock = |dir_info: &DirectoryInfo| {
        let path = dir_info.path.clone();
        (path.clone(), move || {
            let io =
                fs::current().open_dir(&path.join(DATANODE_NAME)).context("open it for writing")?;
            Ok(io.lock()?.then_some(io).ok_or(path))
        })
    };
    let with_datanode = found.iter().filter(|dir_info| dir_info.has_datanode);
    let outcomes = on_each(with_datanode.map(lock), excluded).await;
    let in_use: Vec<PathBuf> = outcomes.iter().filter_map(|it| it.clone().err()).collect();
    if let Some(path) = in_use.first().filter(|_| 2 * in_use.len() >= outcomes.len()) {
        bail!("{} is in use by another server", path.display());
    }

    // A stopped server keeps the lock of a hanging disk until its last system call there returns.
    excluded.extend(in_use.into_iter().map(|path| (path, "another process uses it".to_owned())));
    Ok(outcomes.into_iter().flatten().collect())
}

/// Chooses the disk whose copies of the cluster key and root credentials the node uses, and returns
/// its directory.
///
/// These copies later overwrite those on the other disks, so a corrupt one must not win. Copies
/// that missed a step of a key rotation are ignored, and the call fails unless a majority of the
/// rest has the same key. If the key was ever rotated, exactly half is enough: two halves of the
/// disks may have been rotated separately, and then either key is valid. The caller keeps both.
///
/// Among the disks with that key, it prefers one that has the credentials, then one with an OM or
/// SCM replica, then the one with the newest `disks.json`. If the key is kept outside the disks
/// (`cluster.key_file`), no copies are compared, and the candidates are the disks with a replica.
///
/// With `cluster.key_file`, or if no disk has a `disks.json` yet (`has_list`), a lack of candidates
/// is no error. The first directory with data is then chosen, or else the first directory.
pub(crate) fn key_directory(
    config: &Config,
    found: &[DirectoryInfo],
    has_list: bool,
) -> anyhow::Result<PathBuf> {
    let mut keys: Vec<_> = found.iter().filter_map(|at| at.key.as_ref()).collect();
    let progress = |key: &ClusterIdentity| {
        let state = key.state();
        (state.generation, state.phase, state.next)
    };
    let newest = keys.iter().map(|key| progress(key)).max();
    keys.retain(|key| Some(progress(key)) == newest);
    // Former keys are merged from all copies, so they may differ.
    let present =
        |key: &ClusterIdentity| ClusterIdentity { former_keys: Vec::new(), ..key.clone() };
    let is_agreed = |key: &ClusterIdentity| {
        let count = keys.iter().filter(|other| present(other) == present(key)).count();
        // Two equal halves of the disks may have been rotated separately. Either key will do.
        let may_tie = key.generation > 0 && count > 0;
        key.ring().is_ok() && (2 * count > keys.len() || (may_tie && 2 * count == keys.len()))
    };
    let candidates = found.iter().rev().filter(|at| match config.cluster.key_file {
        Some(_) => !at.complete.is_empty(),
        None => at.key.as_ref().is_some_and(is_agreed),
    });
    let rank = |at: &&DirectoryInfo| (at.has_credentials, !at.complete.is_empty(), at.age());
    if let Some(best) = candidates.max_by_key(rank) {
        return Ok(best.path.clone());
    }

    if has_list && config.cluster.key_file.is_none() {
        let fault = match keys.is_empty() {
            true => "none of the disks that can be used has the store's cluster.json",
            false => "the copies of cluster.json on the disks differ",
        };
        bail!("{fault}, and nothing was changed. Mount the other disks, or copy the right file");
    }
    let first = found.iter().find(|dir_info| !dir_info.is_empty()).or(found.first());
    first.map(|dir_info| dir_info.path.clone()).context("no disk can be used")
}

/// Returns whether a directory is marked by `ferrozone disk replace` and otherwise empty. Blocking.
pub(crate) fn is_ready_for_format(path: &Path) -> anyhow::Result<bool> {
    let names = list::names_in(path)?;
    let is_harmless = |name: &String| list::is_harmless(name);
    Ok(names.iter().any(|name| name == REPLACE_NAME) && names.iter().all(is_harmless))
}

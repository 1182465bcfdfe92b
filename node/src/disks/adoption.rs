//! Moves a disk, with its objects, to another node of the same cluster, and back.
//!
//! A node normally rejects another node's disk, because the disk also holds that node's identity
//! and possibly its Raft replicas. `ferrozone disk adopt` moves both into a `replaced-*` directory,
//! which the server ignores, and leaves a marker file with the cluster's id. The next node that
//! starts with the disk claims it: it writes its own `disks.json` (the list of a node's disks) and
//! removes the marker. The datanode on the disk keeps its id, so SCM only reassigns it to the new
//! node, and no data is copied.
//!
//! `dependents` first checks that the cluster can do without those replicas. `--undo` moves
//! everything back, after releasing the disk from a node that has claimed it. That is safe for
//! Raft, to which an unmodified replica that returns is one that was down.
//!
//! Invariant: nothing is deleted. The marker is written first and the old `disks.json` is moved
//! last, and undoing reverses that order. After a crash, the disk therefore either still belongs to
//! its old node, or is rejected until the command is repeated.
//!
//! All functions in this module block.

mod dependents;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use platform::disk::DiskIo;
use platform::fs;
use wire::ids::ClusterId;

use super::discovery::DirectoryInfo;
use super::inventory::{REPLACED_PREFIX, backup_dir, is_empty, quarantine, remove_adoption_marker};
use super::list::{LIST_NAME, ListFile, names_in, replica_dir, replicas_in};
use crate::config::{Config, DATANODE_NAME, Group};
use crate::files::{ADOPT_NAME, NODE_NAME, read_json, write_json};
use crate::identity::record::NodeRecord;

/// The files that make a disk a part of its node, in the order in which they are quarantined.
const NODE_FILES: [&str; 5] =
    ["endpoints.json", "credentials.json", "cluster.json", NODE_NAME, LIST_NAME];

/// Why a disk must not leave its node. The text is a clause about the disk.
#[derive(Debug)]
pub enum Obstacle {
    /// A quorum or a last copy depends on it.
    Needed(String),
    /// That cannot be ruled out, because other nodes or disks were not found.
    Unverified(String),
}

/// What a disk holds for its node, besides objects.
#[derive(Default)]
struct Belongings {
    /// The group and raft id of each replica.
    replicas: Vec<(Group, u64)>,
    backups: Vec<Group>,
    files: Vec<&'static str>,
}

/// A planned change of a disk's node. It holds the disk's locks.
pub struct Adoption {
    dir: PathBuf,
    cluster: ClusterId,
    belongings: Belongings,
    /// The number of the `replaced-*` directory that receives them.
    number: u64,
    /// When undoing, the number of the directory whose contents return.
    undone: Option<u64>,
    /// The node that loses the disk, if it has one.
    pub former_node: Option<String>,
    /// Whether that node has no other directory, and so loses its identity.
    pub is_only_disk: bool,
    /// When undoing, the node to which the disk returns.
    pub returns_to: Option<String>,
    /// Why the plan must not run.
    pub obstacle: Option<Obstacle>,
    _locks: Vec<Arc<dyn DiskIo>>,
}

impl Adoption {
    /// Plans to detach a disk from its node, so that another node of the same cluster can start
    /// with it, or with `is_undo` to reverse that. `config` is that of a node on this machine, or
    /// the default. Nothing is changed.
    ///
    /// # Errors
    /// If the disk is in use, is not a data disk, does not belong to a node of a cluster, or has
    /// nothing to undo.
    pub async fn plan(config: &Config, dir: &Path, is_undo: bool) -> anyhow::Result<Self> {
        let (found, path) = (DirectoryInfo::of(dir)?, dir.display());
        ensure!(
            found.has_datanode,
            "{path} is not a data disk of a node. An empty disk needs no adoption: start the node \
             with it"
        );
        let (node, is_marked) = (node_of(dir), fs::exists(&dir.join(ADOPT_NAME)));
        let Some(cluster) = found.cluster.filter(|_| node.is_some() || is_marked) else {
            bail!("{path} does not belong to a node of a cluster, and nothing was changed");
        };

        let mut belongings = Belongings::on(dir)?;
        let mut locks = Vec::new();
        for part in belongings.directories(dir).chain([dir.join(DATANODE_NAME)]) {
            let io = fs::current().open_dir(&part)?;
            ensure!(io.lock()?, "{path} is in use. Stop its node first; nothing was changed");
            locks.push(io);
        }

        // With the marker, no node has claimed the disk since, and a command may be unfinished.
        let last = last_adoption(dir, is_marked)?;
        let fresh = wire::clock::now_ms().max(last.map_or(0, |last| last + 1));
        let number = last.filter(|_| is_marked).unwrap_or(fresh);
        let undone = last.filter(|_| is_undo);
        ensure!(undone.is_some() == is_undo, "{path} has no adoption to undo");
        let returns_to = undone.and_then(|it| node_of(&replaced(dir, it)).or(node.clone()));
        let former_node = node.filter(|_| !(is_undo && is_marked));

        let obstacle = match former_node {
            Some(_) => dependents::find_obstacle(config, &found, cluster, &belongings).await?,
            None => None,
        };
        if is_undo && is_marked {
            belongings = Belongings::default();
        }
        Ok(Self {
            dir: dir.to_owned(),
            cluster,
            belongings,
            number,
            undone,
            former_node,
            is_only_disk: found.list.is_none_or(|file| file.list.paths.len() == 1),
            returns_to,
            obstacle,
            _locks: locks,
        })
    }

    /// Returns the names of the files and directories that are set aside.
    pub fn set_aside(&self) -> Vec<String> {
        let directories = self.belongings.directories(Path::new(""));
        let files = self.belongings.files.iter().map(|name| (*name).to_owned());
        directories.map(|name| name.display().to_string()).chain(files).collect()
    }

    /// Returns the directory that receives them.
    pub fn destination(&self) -> PathBuf {
        replaced(&self.dir, self.number)
    }

    /// Carries the plan out, whatever its obstacle.
    ///
    /// # Errors
    /// If the disk fails. The command can be repeated or undone.
    pub fn run(&self) -> anyhow::Result<()> {
        if !self.set_aside().is_empty() {
            self.release()?;
        }
        self.undone.map_or(Ok(()), |number| self.restore(number))
    }

    fn release(&self) -> anyhow::Result<()> {
        // The marker's copy tells this directory from those of recoveries.
        let (files, dir, quarantined) = (fs::current(), &self.dir, self.destination());
        files.create_dir(&quarantined)?;
        write_json(&quarantined.join(ADOPT_NAME), &self.cluster)?;
        write_json(&dir.join(ADOPT_NAME), &self.cluster)?;

        for metadata in self.belongings.directories(dir) {
            quarantine(&metadata, self.number)?;
        }
        self.belongings.files.iter().try_for_each(|name| move_entry(name, dir, &quarantined))
    }

    fn restore(&self, number: u64) -> anyhow::Result<()> {
        let (dir, quarantined) = (&self.dir, replaced(&self.dir, number));
        // An undo that is repeated after a crash must find this directory, and no newer one.
        if !fs::exists(&quarantined.join(ADOPT_NAME)) {
            write_json(&quarantined.join(ADOPT_NAME), &self.cluster)?;
        }
        if self.number != number {
            remove_adoption_marker(&self.destination())?;
        }

        let mut names = names_in(&quarantined)?;
        names.retain(|name| name != ADOPT_NAME);
        names.sort_by_key(|name| std::cmp::Reverse(NODE_FILES.iter().position(|it| it == name)));
        names.iter().try_for_each(|name| move_entry(name, &quarantined, dir))?;

        // A mount point keeps its quarantined contents inside.
        for part in names_in(dir)?.iter().map(|name| dir.join(name)) {
            let inner = replaced(&part, number);
            if fs::is_dir(&inner) {
                let mut names = names_in(&inner)?;
                names.sort_by_key(|name| name == consensus::IDENTITY);
                names.iter().try_for_each(|name| move_entry(name, &inner, &part))?;
                fs::current().remove_dir_all(&inner)?;
            }
        }

        remove_adoption_marker(dir)?;
        Ok(fs::current().remove_dir_all(&quarantined)?)
    }
}

impl Belongings {
    fn on(dir: &Path) -> anyhow::Result<Self> {
        let mut replicas = replicas_in(dir)?;
        replicas.retain(|(group, id)| !is_empty(&replica_dir(dir, *group, *id)));
        replicas.sort();
        let backups = Group::possible().filter(|it| !is_empty(&backup_dir(dir, *it))).collect();
        let files = NODE_FILES.into_iter().filter(|name| fs::exists(&dir.join(name))).collect();
        Ok(Self { replicas, backups, files })
    }

    fn directories(&self, dir: &Path) -> impl Iterator<Item = PathBuf> {
        let replicas = self.replicas.iter().map(move |(group, id)| replica_dir(dir, *group, *id));
        replicas.chain(self.backups.iter().map(move |group| backup_dir(dir, *group)))
    }
}

fn replaced(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{REPLACED_PREFIX}{number}"))
}

/// Returns the name of the node whose files are in a directory.
fn node_of(dir: &Path) -> Option<String> {
    let listed = ListFile::read(dir).ok().flatten().and_then(|file| file.list.node);
    let recorded = || Some(read_json::<NodeRecord>(&dir.join(NODE_NAME)).ok()??.name);
    listed.map(|(_, name)| name).or_else(recorded)
}

/// Returns the number of the `replaced-*` directory of a disk's latest adoption. Unless the disk
/// `is_marked`, only one that was completed counts.
fn last_adoption(dir: &Path, is_marked: bool) -> anyhow::Result<Option<u64>> {
    let names = names_in(dir)?;
    let numbers = names.iter().filter_map(|it| it.strip_prefix(REPLACED_PREFIX)?.parse().ok());
    let numbers: Vec<u64> = numbers.collect();

    let has_marker =
        |number: &&u64| is_marked && fs::exists(&replaced(dir, **number).join(ADOPT_NAME));
    let has_node = |number: &&u64| node_of(&replaced(dir, **number)).is_some();
    let marked = numbers.iter().filter(has_marker).max();
    Ok(marked.or_else(|| numbers.iter().filter(has_node).max()).copied())
}

/// Moves a file or directory durably. It replaces nothing but an empty directory.
fn move_entry(name: &str, from: &Path, to: &Path) -> anyhow::Result<()> {
    let (files, target) = (fs::current(), to.join(name));
    let moved = || {
        ensure!(!fs::is_file(&target), "it exists already");
        files.rename(&from.join(name), &target)?;
        Ok([to, from].into_iter().try_for_each(|dir| files.sync_dir(dir))?)
    };
    moved().with_context(|| format!("move {name} to {}", to.display()))
}

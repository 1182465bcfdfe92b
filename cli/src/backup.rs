//! Restores the directories of OM and SCM from a backup of the metadata.
//!
//! ```text
//!   ferrozone admin backup FILE --> admin API of a node with OM and SCM --> the replicas' rows
//!       --> FILE, verified or not at all
//!   ferrozone cluster restore FILE --config node.toml --> fresh directories of one voter each
//! ```
//!
//! Both groups are restored together, also from the separate files of `admin om backup` and `admin
//! scm backup`.
//!
//! Invariant: a restore verifies the whole backup before it changes a directory, and it deletes
//! nothing.
//!
//! Not here: the file's format (`node::backup_file`), saving backups (`admin::backup`), adding
//! more nodes afterwards (`admin::membership`).

use std::fs::{self, File};
use std::path::PathBuf;

use anyhow::{Context, bail};
use clap::Args;
use consensus::BackupInfo;
use node::SetupError;
use node::backup_file::{BackupPair, REPLACED_PREFIX, is_beside_metadata};
use node::config::{Config, Group};
use node::disk_set::RestoreTarget;
use node::identity::ClusterIdentity;
use node::offline::StoppedReplica;
use platform::disk::block_file;
use wire::clock;

use crate::show::time;

/// Arguments of `ferrozone cluster restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// The backup, from `ferrozone admin backup` or from `backup.dir`.
    #[arg(value_name = "FILE", required_unless_present = "om", conflicts_with_all = ["om", "scm"])]
    file: Option<PathBuf>,
    /// Configuration of the node that will hold the metadata. In a cluster it must be a new node,
    /// as `cluster add-node` makes it.
    #[arg(long, value_name = "NODE_TOML")]
    config: Option<PathBuf>,
    /// Data directory of a single server, with its cluster.json.
    #[arg(long, value_name = "DIR", required_unless_present = "config")]
    data_dir: Option<PathBuf>,
    /// Replace the metadata that a stopped single server still has. It is moved aside, not deleted.
    #[arg(long)]
    replace: bool,
    /// A separate backup of OM, instead of FILE.
    #[arg(long, value_name = "FILE", requires = "scm")]
    om: Option<PathBuf>,
    /// A separate backup of SCM, made after that of OM.
    #[arg(long, value_name = "FILE", requires = "om")]
    scm: Option<PathBuf>,
}

/// Restores the directories of both groups.
pub(crate) fn restore(args: &RestoreArgs) -> anyhow::Result<String> {
    let mut config = Config::load(args.config.as_deref(), std::env::vars()).context(SetupError)?;
    if let Some(data_dir) = &args.data_dir {
        config.data_dir = data_dir.clone();
    }

    let file = config.cluster_file();
    let cluster = ClusterIdentity::load(&file).with_context(|| {
        format!("the backup's cluster key is needed: put cluster.json at {}", file.display())
    })?;

    // Check the whole backup.
    let paths = [&args.file, &args.om, &args.scm].into_iter().flatten();
    let files: Vec<_> = paths
        .map(|path| {
            File::open(path).map(block_file).with_context(|| format!("open {}", path.display()))
        })
        .collect::<Result<_, _>>()?;
    let pair = match files.as_slice() {
        [both] => BackupPair::in_file(&**both),
        [om, scm] => BackupPair::in_files(&**om, &**scm),
        _ => bail!("name one backup, or one each of OM and SCM"),
    };
    let verified = pair.and_then(|pair| Ok((pair, pair.verify()?)));
    let (pair, [om, scm]) = verified.context("the backup cannot be used; nothing was changed")?;
    if om.cluster_id != cluster.id.0 {
        bail!(
            "the backup is of cluster {}, but {} is of cluster {}; nothing was changed",
            om.cluster_id,
            file.display(),
            cluster.id
        );
    }

    let one_of_several = RestoreTarget::lock(&config.data_dir)?;
    if one_of_several.is_some() && !args.replace {
        bail!(
            "{} is one of several disks, whose metadata may be newer than the backup. To move it \
             aside on all of them and restore the backup, add --replace",
            config.data_dir.display()
        );
    }
    one_of_several.as_ref().map(RestoreTarget::begin).transpose()?;
    let moved = make_room(&config, args.replace)?;

    let scm_replica = StoppedReplica::first(&config, Group::Scm)?;
    let scm_config = scm_replica.scm_config(&config, &cluster);
    scm::restore(&scm_config, &mut pair.scm()).context("restore SCM")?;
    let om_config = StoppedReplica::first(&config, Group::Om)?.om_config(&config, &cluster)?;
    meta::restore(&om_config, &mut pair.om()).with_context(|| {
        format!("restore OM (empty {} before you try again)", scm_replica.dir.display())
    })?;

    let is_joining = om.members.len() > 1 && one_of_several.is_none();
    one_of_several.map(RestoreTarget::finish).transpose()?;
    let mut text = moved + &summary(&om, &scm);
    if is_joining {
        text.push_str(
            "This node alone votes in both groups: add others (ferrozone cluster add-node, \
             ferrozone admin add-node). The old members must stay stopped.\n",
        );
    }
    Ok(text)
}

/// Makes sure that the directories of OM and SCM hold no metadata. Returns a text that says where
/// the old metadata went.
fn make_room(config: &Config, may_replace: bool) -> anyhow::Result<String> {
    let mut occupied = Vec::new();
    let dirs = [Group::Om, Group::Scm].map(|group| config.replica_dir(group));
    for dir in dirs.into_iter().filter(|dir| dir.is_dir()) {
        // The lock is held until `disk` is dropped.
        let disk = consensus::directory(&dir)?;
        if !disk.lock().with_context(|| format!("lock {}", dir.display()))? {
            bail!("{} is in use: stop the server first", dir.display());
        }

        let mut names = disk.list().with_context(|| format!("list {}", dir.display()))?;
        names.retain(|name| !is_beside_metadata(name));
        if !names.is_empty() {
            occupied.push((dir, disk, names));
        }
    }

    if let Some((dir, ..)) = occupied.first() {
        if config.is_cluster() {
            bail!(
                "{} is not empty. Restore a cluster on a new node: ferrozone cluster add-node",
                dir.display()
            );
        }
        if !may_replace {
            bail!(
                "{} holds metadata, which may be newer than the backup. To move it aside and \
                 restore the backup, add --replace",
                dir.display()
            );
        }
    }

    // The directories themselves may be mount points, so only their contents are moved.
    let aside = format!("{REPLACED_PREFIX}{}", clock::now_ms());
    let mut text = String::new();
    for (dir, disk, names) in &occupied {
        let target = dir.join(&aside);
        let move_all = || {
            fs::create_dir(&target)?;
            names.iter().try_for_each(|name| fs::rename(dir.join(name), target.join(name)))?;
            File::open(&target)?.sync_all()?;
            disk.sync_names()
        };
        move_all().with_context(|| format!("move the old metadata to {}", target.display()))?;
        text += &format!("The old metadata is now in {}.\n", target.display());
    }
    Ok(text)
}

fn summary(om: &BackupInfo, scm: &BackupInfo) -> String {
    let mut text = format!(
        "Restored the metadata of {}: OM up to command {} and SCM up to command {}.\nWhat was \
         written after that is lost, and keys that were deleted or overwritten since may name \
         blocks that are gone.\nStart this node and all datanodes, then follow `ferrozone admin \
         status`. No data is deleted or moved until you run `ferrozone admin confirm-restore`.\n",
        time(om.taken_ms),
        om.applied_index,
        scm.applied_index
    );

    if scm.taken_ms < om.taken_ms {
        text.push_str(
            "WARNING: SCM's backup is older than OM's. Keys in the containers that it does not \
             know can be read only once their datanodes have reported them.\n",
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_backup_of_scm_is_told() {
        let info = |taken_ms| BackupInfo {
            group: String::new(),
            taken_ms,
            cluster_id: uuid::Uuid::nil(),
            applied_index: 7,
            state_hash: 0,
            members: Vec::new(),
        };

        assert!(summary(&info(5), &info(4)).contains("WARNING"));
        let text = summary(&info(5), &info(6));
        assert!(!text.contains("WARNING") && text.contains("up to command 7"), "{text}");
    }
}

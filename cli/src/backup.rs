//! Backups of the metadata: saves them in files, and restores directories from them.
//!
//! ```text
//!   ferrozone admin om backup FILE  --> admin API of a node with OM --> the replica's rows
//!       --> FILE, whole or not at all
//!   ferrozone cluster restore --config node.toml --om FILE --scm FILE
//!       --> fresh directories of one voter each
//! ```
//!
//! Both groups are restored together. SCM's backup must be the newer one, because OM's rows name
//! containers of SCM.
//!
//! Not here: the file's format (`consensus`), adding more nodes afterwards
//! (`admin::membership`).

use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};

use admin_api::{Client, GetBackup, Service};
use anyhow::Context;
use clap::Args;
use consensus::BackupInfo;
use node::config::Config;
use node::identity::ClusterIdentity;
use node::{SetupError, offline};

use crate::atomic_file::AtomicFile;

/// Saves a group's backup in `file`, which must not exist. Returns its length.
pub(crate) async fn save(api: &Client, group: Service, file: &Path) -> anyhow::Result<u64> {
    // The backup holds encrypted secrets and the names of all users and keys.
    let mut out = AtomicFile::begin(file, 0o600)?;
    let mut length = 0;
    api.download(GetBackup { group }, |piece| {
        length += piece.len() as u64;
        out.write(piece)
    })
    .await?;
    out.commit()?;
    Ok(length)
}

/// Arguments of `ferrozone cluster restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Configuration of the node that will hold the metadata. It must be new, as `cluster add-node`
    /// makes it.
    #[arg(long, value_name = "NODE_TOML")]
    config: Option<PathBuf>,
    /// Data directory of a single server, with its cluster.json.
    #[arg(long, value_name = "DIR", conflicts_with = "config", required_unless_present = "config")]
    data_dir: Option<PathBuf>,
    /// Backup of OM.
    #[arg(long, value_name = "FILE")]
    om: PathBuf,
    /// Backup of SCM, made after that of OM.
    #[arg(long, value_name = "FILE")]
    scm: PathBuf,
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

    // Restore SCM first, because OM's rows refer to its containers.
    let scm_config = offline::scm_config(&config, &cluster)?;
    let scm = scm::restore(&scm_config, &mut open(&args.scm)?);
    let scm = scm.with_context(|| format!("restore SCM from {}", args.scm.display()))?;

    let om_config = offline::om_config(&config, &cluster)?;
    let om = meta::restore(&om_config, &mut open(&args.om)?);
    let om = om.with_context(|| format!("restore OM from {}", args.om.display()))?;

    Ok(summary(&om, &scm))
}

fn open(file: &Path) -> anyhow::Result<BufReader<File>> {
    let opened = File::open(file).with_context(|| format!("open {}", file.display()))?;
    Ok(BufReader::new(opened))
}

fn summary(om: &BackupInfo, scm: &BackupInfo) -> String {
    let mut text = format!(
        "Restored OM up to command {} and SCM up to command {}. This node alone votes in both \
         groups: start it, then add others (ferrozone cluster add-node, ferrozone admin om \
         add-peer, scm add-peer).\nWhat was written after the backups is lost, and keys deleted \
         or overwritten since may name blocks that are gone.\n",
        om.applied_index, scm.applied_index
    );

    if scm.taken_ms < om.taken_ms {
        text.push_str(
            "WARNING: SCM's backup is older than OM's: keys may lie in containers that SCM does \
             not know. Take SCM's last.\n",
        );
    }
    if om.members.len() > 1 {
        text.push_str(
            "The old members of both groups must stay stopped; they are not listened to any \
             more.\n",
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

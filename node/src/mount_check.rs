//! Remembers where a server without a cluster keeps data, so that it does not start empty when a
//! directory is missing.
//!
//! ```text
//!   first start: OM, SCM and disks are complete --> DATA_DIR/lived.json names them
//!   later start: one of them holds nothing --> refused
//! ```
//!
//! A directory whose disk is not mounted looks like an unused one. Without this note the server
//! would start as an empty store and report no problem. In a cluster OM and SCM have their own
//! notes (`consensus::ReplicaMarkers`), and other nodes hold what an empty disk lacks.
//!
//! Not here: a data directory that is missing completely. A new server starts like that.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use anyhow::bail;
use datanode::identity::IDENTITY_NAME;

use crate::backup_file::is_beside_metadata;
use crate::config::{Config, Role};
use crate::files::{read_json, write_json, write_unless_disk_full};
use crate::identity::cluster_of_data;

/// Prefix of the names of disks.
const DISK: &str = "disk ";

/// Refuses to start if a directory with data is missing. Call this before anything is made for a
/// new server, because the next start would take that for kept data.
pub(crate) fn check(config: &Config) -> anyhow::Result<()> {
    if config.is_cluster() {
        return Ok(());
    }

    let kept: Option<BTreeSet<String>> = read_json(&file(config)).unwrap_or_else(|error| {
        tracing::warn!(%error, "the note of directories with data is taken to name all of them");
        Some(names(config))
    });
    let recorded = kept.unwrap_or_else(|| implied(config));
    let missing =
        data_dirs(config).into_iter().find(|(name, dir)| recorded.contains(name) && is_empty(dir));
    let Some((name, dir)) = missing else { return Ok(()) };

    let file = file(config);
    // The operator is asked to edit this file, so it must exist.
    if let Err(error) = write_json(&file, &recorded) {
        tracing::warn!(%error, "the note of directories with data cannot be written");
    }

    let lost = match name.starts_with(DISK) {
        true => "If the disk is lost, so are the objects on it, because backups hold only metadata",
        false => "If the data is lost, restore it from a backup (docs/backup.md)",
    };
    bail!(
        "{} is missing or empty, and this server has kept data there. If it lies on a disk of \
         its own, mount that disk. {lost}. To begin anew without it, remove \"{name}\" from {}",
        dir.display(),
        file.display()
    );
}

/// Notes the directories that hold data now. A disk that the datanode excluded may never have held
/// any.
pub(crate) fn record(config: &Config) -> anyhow::Result<()> {
    let recorded: Option<BTreeSet<String>> = read_json(&file(config)).unwrap_or_default();
    let now = data_dirs(config)
        .into_iter()
        .filter(|(_, dir)| !is_empty(dir))
        .map(|(name, _)| name)
        .collect();
    if config.is_cluster() || recorded.as_ref() == Some(&now) {
        return Ok(());
    }
    write_unless_disk_full(&file(config), &now)
}

/// Returns whether a server that has used this data directory has kept all its data in the default
/// places there, as far as its note tells.
pub(crate) fn is_all_in_data_dir(config: &Config) -> bool {
    let kept: Option<BTreeSet<String>> = read_json(&file(config)).unwrap_or_default();
    let dirs = data_dirs(config);
    let is_here = |name: &String| dirs.iter().any(|(known, dir)| known == name && !is_empty(dir));
    kept.iter().flatten().all(is_here)
}

/// Returns the directories that must hold data although there is no note. An earlier version may
/// not have written one, or it may be on a missing disk.
fn implied(config: &Config) -> BTreeSet<String> {
    let mut names = names(config);
    // The first start writes the cluster's file before all data, and formats the disks last.
    let is_file_lost = !config.cluster_file().exists() && cluster_of_data(config).is_some();
    if !is_file_lost {
        let has_disk = config.disk_dirs().iter().any(|dir| dir.join(IDENTITY_NAME).exists());
        names.retain(|name| has_disk && !name.starts_with(DISK));
    }
    names
}

fn file(config: &Config) -> PathBuf {
    config.data_dir.join("lived.json")
}

/// Returns the directories with data. Their names stay the same when the data directory is moved.
fn data_dirs(config: &Config) -> Vec<(String, PathBuf)> {
    let disks =
        config.disk_dirs().into_iter().filter(|_| config.has_role(Role::Datanode)).map(|dir| {
            let name = dir.strip_prefix(&config.data_dir).unwrap_or(&dir).display().to_string();
            (format!("{DISK}{name}"), dir)
        });
    [("om".to_owned(), config.om_dir()), ("scm".to_owned(), config.scm_dir())]
        .into_iter()
        .chain(disks)
        .collect()
}

fn names(config: &Config) -> BTreeSet<String> {
    data_dirs(config).into_iter().map(|(name, _)| name).collect()
}

/// Returns whether a directory is missing or holds only what an empty file system, a refused start
/// or an interrupted restore leaves.
pub(crate) fn is_empty(dir: &Path) -> bool {
    let is_nothing = |name: &OsStr| name.to_str().is_some_and(is_beside_metadata);
    match std::fs::read_dir(dir) {
        Ok(entries) => entries.flatten().all(|entry| is_nothing(&entry.file_name())),
        // Whoever opens the directory reports any other error better.
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A data directory whose first start is complete, without a note.
    fn data(names: &[&str]) -> (tempfile::TempDir, Config) {
        let dir = tempfile::tempdir().unwrap();
        let config = Config { data_dir: dir.path().to_owned(), ..Config::default() };
        std::fs::write(config.cluster_file(), "").unwrap();
        for name in names {
            std::fs::create_dir(dir.path().join(name)).unwrap();
            std::fs::write(dir.path().join(name).join("identity"), "").unwrap();
        }
        (dir, config)
    }

    #[test]
    fn an_empty_directory_is_refused_only_where_data_was() {
        check(&data(&[]).1).unwrap();
        let (dir, mut config) = data(&["om", "scm", "disk1"]);
        record(&config).unwrap();
        check(&config).unwrap();

        config.datanode.dirs =
            vec![dir.path().join("disk1"), dir.path().join("a disk that is added")];
        check(&config).unwrap();

        for name in ["om", "scm", "disk1"] {
            let (path, aside) = (dir.path().join(name), dir.path().join("aside"));
            std::fs::rename(&path, &aside).unwrap();
            assert!(
                check(&config).unwrap_err().to_string().contains("mount that disk"),
                "{name} is gone"
            );
            std::fs::create_dir_all(path.join("lost+found")).unwrap();
            assert!(check(&config).is_err(), "{name} is empty");
            std::fs::remove_dir_all(&path).unwrap();
            std::fs::rename(&aside, &path).unwrap();
        }
        check(&config).unwrap();
    }

    #[test]
    fn a_disk_that_never_held_data_is_not_missed() {
        let (dir, mut config) = data(&["om", "scm", "disk1"]);
        let unmounted = dir.path().join("unmounted");
        std::fs::create_dir(&unmounted).unwrap();
        config.datanode.dirs = vec![dir.path().join("disk1"), unmounted];
        record(&config).unwrap();
        check(&config).unwrap();
    }

    #[test]
    fn metadata_is_missed_without_a_note_if_a_disk_has_data() {
        for name in ["om", "scm"] {
            let (dir, config) = data(&["om", "scm", "disk1"]);
            check(&config).unwrap();
            std::fs::remove_dir_all(dir.path().join(name)).unwrap();
            assert!(check(&config).is_err(), "{name} is gone");
        }
        // A first start that was interrupted can continue.
        check(&data(&["scm"]).1).unwrap();
        check(&data(&["om", "scm"]).1).unwrap();
    }

    #[test]
    fn a_lost_disk_is_given_up_by_its_entry_alone() {
        let (dir, config) = data(&["om", "scm", "disk1"]);
        record(&config).unwrap();
        std::fs::remove_dir_all(dir.path().join("disk1")).unwrap();

        let refusal = check(&config).unwrap_err().to_string();
        let advice = format!("remove \"disk disk1\" from {}", file(&config).display());
        assert!(refusal.contains(&advice) && !refusal.contains("restore it"), "{refusal}");

        let mut recorded: BTreeSet<String> = read_json(&file(&config)).unwrap().unwrap();
        assert!(recorded.remove("disk disk1"));
        write_json(&file(&config), &recorded).unwrap();
        check(&config).unwrap();

        std::fs::remove_dir_all(dir.path().join("om")).unwrap();
        assert!(check(&config).is_err());
    }
}

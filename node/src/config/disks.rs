//! Expands and validates `disks` and `metadata_dirs`, including ranges such as `/d{1...4}`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

use super::roles::Role;
use super::sections::Config;

/// The name of the datanode's directory on a disk.
pub(crate) const DATANODE_NAME: &str = "disk1";
/// The name of the directory for the backups that precede an upgrade.
pub(crate) const BEFORE_UPGRADE: &str = "before-upgrade";
/// The names of the directories that hold a store with one disk.
pub(crate) const STORE_NAMES: [&str; 3] = ["om", "scm", DATANODE_NAME];
/// Maximum number of disks of one server. Each has its own threads and caches.
const DISKS_MAX: usize = 256;

impl Config {
    /// Returns whether the data directory is the node's only directory. `disks` and `metadata_dirs`
    /// are then empty.
    pub fn has_one_directory(&self) -> bool {
        self.disks.is_empty() && self.metadata_dirs.is_empty()
    }

    /// Returns all directories of the node. Those for metadata come first.
    pub fn all_disks(&self) -> impl Iterator<Item = &PathBuf> {
        let only = self.has_one_directory().then_some(&self.data_dir);
        self.metadata_dirs.iter().chain(&self.disks).chain(only)
    }

    /// Returns the number of the node's datanodes, each of which has a disk.
    pub fn data_disk_count(&self) -> usize {
        if self.has_role(Role::Datanode) { self.disks.len().max(1) } else { 0 }
    }

    /// Returns whether the node has one data disk and one directory for metadata. It then keeps one
    /// voter of each group, because a second one would make every change wait for the slower disk.
    pub(crate) fn has_one_voter(&self) -> bool {
        self.disks.len() == 1 && self.metadata_dirs.len() == 1
    }

    /// Returns whether each group has one voter that can never move or get a peer, because the node
    /// has one directory and no address.
    pub(crate) fn has_fixed_voter(&self) -> bool {
        self.has_one_directory() && self.advertise.is_none()
    }

    /// Expands the ranges in `disks` and `metadata_dirs`. A single directory becomes the data
    /// directory.
    pub(super) fn expand_disks(&mut self) -> anyhow::Result<()> {
        let mut disks = expand_all(&std::mem::take(&mut self.disks))?;
        let metadata_dirs = expand_all(&std::mem::take(&mut self.metadata_dirs))?;
        if !metadata_dirs.is_empty() && self.groups().next().is_none() {
            bail!("metadata_dirs needs the roles om and scm in node.roles");
        }
        if !metadata_dirs.is_empty() && disks.is_empty() {
            disks.push(self.data_dir.clone());
        }

        if let Some(first) = metadata_dirs.iter().chain(&disks).next() {
            self.data_dir = first.clone();
        }
        if metadata_dirs.len() + disks.len() < 2 {
            return Ok(());
        }

        let absolute = |dirs: Vec<PathBuf>| {
            let dirs = dirs.iter().map(|dir| Ok(std::path::absolute(dir)?.components().collect()));
            dirs.collect::<std::io::Result<_>>().context("disks")
        };
        (self.disks, self.metadata_dirs) = (absolute(disks)?, absolute(metadata_dirs)?);
        self.check_disks()
    }

    fn check_disks(&self) -> anyhow::Result<()> {
        let mut seen = BTreeSet::new();
        if let Some(twice) = self.all_disks().find(|disk| !seen.insert(*disk)) {
            bail!("{} is specified twice. Specify each disk once", twice.display());
        }

        if !self.disks.is_empty() && !self.has_role(Role::Datanode) {
            bail!(
                "node.roles omits datanode, so the node has no disks for objects. Specify only one directory"
            );
        }
        Ok(())
    }
}

fn expand_all(given: &[PathBuf]) -> anyhow::Result<Vec<PathBuf>> {
    let mut dirs = Vec::new();
    given.iter().try_for_each(|path| expand(path, &mut dirs))?;
    Ok(dirs)
}

/// Expands all ranges in a path, and appends the results. `{01...12}` keeps its leading zeros.
fn expand(path: &Path, into: &mut Vec<PathBuf>) -> anyhow::Result<()> {
    let parts = path.to_str().and_then(|text| {
        let (start, rest) = text.split_once("...")?;
        Some((start.rsplit_once('{')?, rest.split_once('}')?))
    });
    let Some(((before, first), (last, after))) = parts else {
        into.push(path.to_owned());
        if into.len() > DISKS_MAX {
            bail!("a server can have at most {DISKS_MAX} disks");
        }
        return Ok(());
    };

    let range = first.parse::<u32>().ok().zip(last.parse().ok()).filter(|(from, to)| from <= to);
    let (from, to) = range.with_context(|| {
        format!("{} is not an ascending range; expected the form /d{{1...4}}", path.display())
    })?;
    let width = first.len();
    (from..=to)
        .try_for_each(|number| expand(format!("{before}{number:0width$}{after}").as_ref(), into))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(directories: &[&str]) -> Result<Config, String> {
        let directories: Vec<PathBuf> = directories.iter().map(PathBuf::from).collect();
        Config::load_with_directories(None, std::iter::empty(), &directories)
            .map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn ranges_are_expanded() {
        let disks = load(&["/d{09...10}/a{1...2}", "/e/"]).unwrap().disks;
        assert_eq!(disks, ["/d09/a1", "/d09/a2", "/d10/a1", "/d10/a2", "/e"].map(PathBuf::from));

        let single = load(&["data"]).unwrap();
        assert!(single.has_one_directory() && single.data_dir == Path::new("data"));
    }

    #[test]
    fn mistakes_are_refused() {
        for (directories, part) in [
            (&["/d{1...3}", "/d2/"][..], "/d2 is specified twice"),
            (&["/d{4...1}"], "not an ascending range"),
            (&["/d{a...c}"], "not an ascending range"),
            (&["/d{1...4000000000}"], "at most 256 disks"),
        ] {
            let error = load(directories).unwrap_err();
            assert!(error.contains(part), "{error}");
        }
    }
}

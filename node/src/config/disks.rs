//! The keys `disks` and `metadata_dirs`: ranges such as `/d{1...4}`, and the settings that they
//! cannot be combined with.
//!
//! Not here: what is on the disks (`disk_set`).

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

use super::sections::{Config, Transport};
use super::topology::Role;

/// Maximum number of disks of one server. Each has its own threads and caches.
const DISKS_MAX: usize = 256;

impl Config {
    /// Returns all directories of a server with several disks. Those for metadata come first.
    pub fn all_disks(&self) -> impl Iterator<Item = &PathBuf> {
        self.metadata_dirs.iter().chain(&self.disks)
    }

    /// Expands the ranges in `disks` and `metadata_dirs`. A single directory becomes the data
    /// directory.
    pub(super) fn expand_disks(&mut self) -> anyhow::Result<()> {
        let disks = expand_all(&std::mem::take(&mut self.disks))?;
        let metadata_dirs = expand_all(&self.metadata_dirs)?;
        if let Some(first) = metadata_dirs.iter().chain(&disks).next() {
            self.data_dir = first.clone();
        }
        if disks.len() < 2 {
            if !metadata_dirs.is_empty() {
                bail!("metadata_dirs needs two or more disks. With one, set om.dir and scm.dir");
            }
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
            bail!("{} is named twice. Name each disk once", twice.display());
        }

        let uses_http = self.internal.transport != Transport::InProcess;
        let conflicts = [
            ("om.dir", self.om.dir.is_some()),
            ("scm.dir", self.scm.dir.is_some()),
            ("datanode.dirs", !self.datanode.dirs.is_empty()),
            ("internal.transport", uses_http && !self.is_cluster()),
            ("node.roles", !self.has_role(Role::Datanode)),
        ];
        if let Some((key, _)) = conflicts.into_iter().find(|(_, is_set)| *is_set) {
            bail!("a server with several disks cannot have the setting {key} (docs/disks.md)");
        }
        Ok(())
    }
}

fn expand_all(given: &[PathBuf]) -> anyhow::Result<Vec<PathBuf>> {
    let mut dirs = Vec::new();
    given.iter().try_for_each(|path| expand(path, &mut dirs))?;
    Ok(dirs)
}

/// Appends the directories that a path with any number of ranges stands for. `{01...12}` keeps its
/// leading zeros.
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
        format!("{} has no range of rising numbers; write /d{{1...4}}", path.display())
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
        assert!(single.disks.is_empty() && single.data_dir == Path::new("data"));
    }

    #[test]
    fn mistakes_are_refused() {
        for (directories, part) in [
            (&["/d{1...3}", "/d2/"][..], "/d2 is named twice"),
            (&["/d{4...1}"], "no range of rising numbers"),
            (&["/d{a...c}"], "no range of rising numbers"),
            (&["/d{1...4000000000}"], "at most 256 disks"),
        ] {
            let error = load(directories).unwrap_err();
            assert!(error.contains(part), "{error}");
        }
    }
}

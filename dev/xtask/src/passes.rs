//! Remembers which stages have passed, so that a run can resume.
//!
//! A full run takes over an hour, and an interruption or one failed stage should not cost all
//! the others. Each stage that passes leaves a file with its counts in `target/passes/INPUTS/`.
//! `INPUTS` identifies the content of the working tree, whether it is committed or not, and the
//! variables that change what tests do.
//!
//! Invariant: a stage is recorded only if the tree was that of the run's start at its end, and at the
//! end of every build and stage before it.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use xtask::counts::Counts;
use xtask::process;
use xtask::workspace::Workspace;

/// Variables with these prefixes select tests or change them.
const TEST_VARIABLES: [&str; 3] = ["FERROZONE_", "PROPTEST_", "PYTEST_"];

/// The stages that have passed on one tree.
pub(crate) struct Passes {
    root: PathBuf,
    /// Git's id of the working tree at the start of the run.
    tree: String,
    directory: PathBuf,
    /// A Git index of our own, which one lane uses at a time.
    /// It is `None` once the tree has been seen to differ.
    index: Mutex<Option<PathBuf>>,
}

impl Passes {
    /// Returns the records for the present tree, or `None` if Git cannot identify it.
    pub(crate) fn open(workspace: &Workspace, has_long_runs: bool) -> Option<Self> {
        Self::open_at(workspace.root(), &workspace.target("passes"), has_long_runs)
            .inspect_err(|error| eprintln!("warning: this run cannot resume: {error:#}"))
            .ok()
    }

    fn open_at(root: &Path, records: &Path, has_long_runs: bool) -> Result<Self> {
        std::fs::create_dir_all(records)?;
        let index = records.join("index");
        let tree = tree_id(root, &index)?;

        let mut variables = Vec::from_iter(std::env::vars_os().filter(|(name, _)| {
            TEST_VARIABLES.iter().any(|prefix| name.to_string_lossy().starts_with(prefix))
        }));
        variables.sort();
        let mut hasher = DefaultHasher::new();
        (variables, has_long_runs).hash(&mut hasher);

        let directory = records.join(format!("{tree}-{:016x}", hasher.finish()));
        Ok(Self { root: root.to_owned(), tree, directory, index: Mutex::new(Some(index)) })
    }

    /// Returns the counts of a stage if it has passed.
    pub(crate) fn counts_of(&self, stage: &str) -> Option<Counts> {
        let passed = std::fs::read_to_string(self.directory.join(stage)).ok()?.parse().ok()?;
        Some(Counts { passed, failed: 0 })
    }

    /// Returns whether the tree is that of the run's start, and was so at each earlier call.
    pub(crate) fn check_tree(&self) -> bool {
        let mut index = self.index.lock();
        index.take_if(|index| !tree_id(&self.root, index).is_ok_and(|tree| tree == self.tree));
        index.is_some()
    }

    /// Records that a stage has passed.
    pub(crate) fn record(&self, stage: &str, counts: Counts) -> Result<()> {
        ensure!(self.check_tree(), "the tree has changed since this run started");

        std::fs::create_dir_all(&self.directory)?;
        std::fs::write(self.directory.join(stage), counts.passed.to_string())
            .context("record the stage")
    }

    /// Removes the record of a stage, if there is one.
    pub(crate) fn forget(&self, stage: &str) {
        let _ = std::fs::remove_file(self.directory.join(stage));
    }
}

/// Returns the id that a commit of all files that are not ignored would have as its tree.
fn tree_id(root: &Path, index: &Path) -> Result<String> {
    let git = |words: &[&str]| {
        let mut command = Command::new("git");
        process::output(command.args(words).env("GIT_INDEX_FILE", index).current_dir(root))
    };
    git(&["add", "--all"])?;
    Ok(git(&["write-tree"])?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_counts_only_for_the_tree_on_which_it_ran() {
        let (root, records) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        process::output(Command::new("git").arg("init").current_dir(&root)).unwrap();
        let write = |name, text| std::fs::write(root.path().join(name), text).unwrap();
        let open = |is_long| Passes::open_at(root.path(), records.path(), is_long).unwrap();
        let counts = Counts { passed: 3, failed: 0 };
        write(".gitignore", "ignored");
        write("code", "old");

        let run = open(false);
        run.record("first", counts).unwrap();
        write("ignored", "output");
        assert_eq!(open(false).counts_of("first"), Some(counts));
        assert_eq!(open(false).counts_of("second"), None);
        assert_eq!(open(true).counts_of("first"), None);

        write("code", "newer");
        assert_eq!(open(false).counts_of("first"), None);
        assert!(run.record("second", counts).is_err());

        write("code", "old");
        assert!(run.record("third", counts).is_err(), "it may have built the other tree");
        assert_eq!(open(false).counts_of("first"), Some(counts));
        run.forget("first");
        assert_eq!(open(false).counts_of("first"), None);
    }
}

//! Converts object keys into safe names for the entries of a zip file.
//!
//! An attacker who can write objects chooses their keys, such as `../../.bashrc`, and another user
//! extracts the archive. So no name may escape the archive's folder on any operating system, and no
//! entry may overwrite another.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};

/// Maximum number of folders that are remembered. One key can have 500 of them. A file with the
/// name of a further folder in another case cannot be unpacked on some systems.
const FOLDERS_MAX: usize = 1 << 20;

/// The names that an archive has so far.
pub(crate) struct EntryNames {
    /// The folder that holds everything.
    root: String,
    /// The hashes of the files' names. A collision only renames an entry unnecessarily.
    files: HashSet<u64>,
    folders: HashSet<u64>,
    hasher: RandomState,
}

impl EntryNames {
    pub(crate) fn new(root: &str) -> Self {
        // At the start of a name, a colon would name a drive of Windows.
        let root = safe_component(root).replace(':', "_");
        Self { root, files: HashSet::new(), folders: HashSet::new(), hasher: RandomState::new() }
    }

    pub(crate) fn root(&self) -> &str {
        &self.root
    }

    /// Returns the name for a key that is relative to the archive's folder. Keys must come in
    /// byte order, so that the file `a` is known before the folder `a/`.
    pub(crate) fn add(&mut self, path: &str, is_folder: bool) -> String {
        let (folders, file) = match path.rsplit_once('/') {
            Some((folders, file)) => (Some(folders), file),
            None => (None, path),
        };

        let (mut name, mut parent) = (self.root.clone(), 0);
        for folder in folders.iter().flat_map(|folders| folders.split('/')) {
            let mut folder = safe_component(folder);
            while self.files.contains(&self.hash(parent, &folder)) {
                folder.push('_');
            }
            parent = self.hash(parent, &folder);
            if self.folders.len() < FOLDERS_MAX {
                self.folders.insert(parent);
            }
            name.extend(["/", &folder]);
        }
        name.push('/');
        if is_folder {
            return name;
        }

        let mut file = safe_component(file);
        loop {
            let hash = self.hash(parent, &file);
            if !self.folders.contains(&hash) && self.files.insert(hash) {
                return name + &file;
            }
            file = format!("{file}~{}", self.files.len());
        }
    }

    /// Returns the hash of a name in the folder with the hash `parent`. It is the same for names
    /// that macOS or Windows take for one file.
    fn hash(&self, parent: u64, name: &str) -> u64 {
        self.hasher.hash_one((parent, name.trim_end_matches(['.', ' ']).to_lowercase()))
    }
}

/// Returns a name that is safe as a single path component. Windows ignores trailing dots and
/// spaces, and treats a backslash as a separator.
fn safe_component(name: &str) -> String {
    if name.chars().all(|character| ". ".contains(character)) {
        return "_".repeat(name.len().max(1));
    }
    let is_unsafe = |it: char| it == '\\' || it.is_control() || wire::text::is_layout_control(it);
    name.replace(is_unsafe, "_")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_name_leaves_the_folder_or_replaces_another() {
        let mut names = EntryNames::new("C:");
        let cases = [
            ("../../etc/passwd", "C_/__/__/etc/passwd"),
            (".. /x", "C_/___/x"),
            ("..\\..\\x", "C_/.._.._x"),
            ("/root", "C_/_/root"),
            ("a", "C_/a"),
            ("a/b", "C_/a_/b"),
            ("a/c", "C_/a_/c"),
            ("n\0", "C_/n_"),
            ("n\n", "C_/n_~8"),
            ("with content/", "C_/with content/_"),
            ("x.pdf", "C_/x.pdf"),
            ("X.pdf.", "C_/X.pdf.~11"),
            ("Y/in", "C_/Y/in"),
            ("y", "C_/y~13"),
            ("a\u{202e}gpj.exe", "C_/a_gpj.exe"),
        ];
        for (key, name) in cases {
            assert_eq!(names.add(key, false), name);
        }
        assert_eq!(names.add("z/../", true), "C_/z/__/");
        assert_eq!(names.add("", true), "C_/");
    }
}

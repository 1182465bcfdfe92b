//! Turns keys into the names of a zip file's entries.
//!
//! Whoever may write an object chooses its key, and somebody else unpacks the archive. So no name
//! leaves the archive's folder on any system, and no entry replaces another one.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};

/// The names that an archive has so far.
pub(crate) struct EntryNames {
    /// The folder that holds everything.
    root: String,
    /// The hashes of the names. A collision only renames an entry without need.
    used: HashSet<u64>,
    hasher: RandomState,
}

impl EntryNames {
    pub(crate) fn new(root: &str) -> Self {
        // At the start of a name, a colon would name a drive of Windows.
        let root = safe_component(root).replace(':', "_");
        Self { root, used: HashSet::new(), hasher: RandomState::new() }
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

        let mut name = self.root.clone();
        for folder in folders.iter().flat_map(|folders| folders.split('/')) {
            name = format!("{name}/{}", safe_component(folder));
            while self.used.contains(&self.hash(&name)) {
                name.push('_');
            }
        }
        name.push('/');
        if is_folder {
            return name;
        }

        name.push_str(&safe_component(file));
        while !self.used.insert(self.hash(&name)) {
            name = format!("{name}~{}", self.used.len());
        }
        name
    }

    /// Returns the same hash for names that macOS or Windows take for one file.
    fn hash(&self, name: &str) -> u64 {
        let parts = name.split('/').map(|part| part.trim_end_matches(['.', ' ']).to_lowercase());
        self.hasher.hash_one(parts.collect::<Vec<_>>())
    }
}

/// Returns a name that is one step down in a path. Windows ignores dots and spaces at the end of a
/// name, and takes a backslash for a slash.
fn safe_component(name: &str) -> String {
    if name.chars().all(|character| ". ".contains(character)) {
        return "_".repeat(name.len().max(1));
    }
    name.replace(|character: char| character == '\\' || character.is_control(), "_")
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
        ];
        for (key, name) in cases {
            assert_eq!(names.add(key, false), name);
        }
        assert_eq!(names.add("z/../", true), "C_/z/__/");
        assert_eq!(names.add("", true), "C_/");
    }
}

//! The patterns of `sync --exclude`.

use glob::Pattern;

/// What a run leaves alone on both sides. Names are relative, and those of folders end with a slash.
#[derive(Debug, Clone, Default)]
pub(super) struct Exclusions {
    /// These match whole names.
    patterns: Vec<Pattern>,
    /// These match the last part of a folder's name, at any depth.
    folder_names: Vec<Pattern>,
    /// These match the whole name of a folder, with its slash.
    folder_paths: Vec<Pattern>,
}

impl Exclusions {
    pub(super) fn new(patterns: &[Pattern]) -> Self {
        let mut exclusions = Self { patterns: patterns.to_vec(), ..Self::default() };
        for pattern in patterns {
            let text = pattern.as_str();
            match text.strip_suffix('/') {
                Some(path) if path.contains('/') => exclusions.folder_paths.push(pattern.clone()),
                Some(name) => exclusions.folder_names.extend(Pattern::new(name).ok()),
                // `*.tmp` is meant for files, so a folder with such a name is still copied.
                None if text.contains(['/', '*', '?', '[']) => {}
                None => exclusions.folder_names.push(pattern.clone()),
            }
        }
        exclusions
    }

    /// Returns whether a name is that of an excluded folder, or lies in one.
    pub(super) fn has_folder_of(&self, name: &str) -> bool {
        name.match_indices('/').any(|(end, _)| {
            let last = name[..end].rsplit('/').next().unwrap_or_default();
            self.folder_names.iter().any(|pattern| pattern.matches(last))
                || self.folder_paths.iter().any(|pattern| pattern.matches(&name[..=end]))
        })
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.patterns.iter().any(|pattern| pattern.matches(name)) || self.has_folder_of(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_also_matches_folders_at_any_depth() {
        for (pattern, excluded, included) in [
            (
                ".git",
                &[".git", ".git/a", "b/.git/c/d"][..],
                &["a/.git", ".github/a", "a.git/b"][..],
            ),
            ("drafts/", &["drafts/a", "b/drafts/"], &["drafts", "old-drafts/a"]),
            ("*.d/", &["a.d/b", "c/e.d/f"], &["a.d"]),
            ("a/b/", &["a/b/c/d"], &["x/a/b/c", "a/b"]),
            ("*.tmp", &["a.tmp", "b/c.tmp"], &["a.tmp/b"]),
            ("cache/*", &["cache/a/b"], &["a/cache/b"]),
        ] {
            let exclusions = Exclusions::new(&[pattern.parse().unwrap()]);
            assert!(excluded.iter().all(|name| exclusions.contains(name)), "{pattern}");
            assert!(!included.iter().any(|name| exclusions.contains(name)), "{pattern}");
        }
    }
}

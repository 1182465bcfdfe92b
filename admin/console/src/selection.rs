//! The objects and folders that go into a zip file. A session keeps them until the download.

use serde::Deserialize;
use wire::names::{BucketName, KeyName};

/// Maximum number of selected objects and folders. Short names cost more memory than their bytes.
const NAMES_MAX: usize = 20_000;

/// What a user wants to download.
#[derive(Deserialize)]
pub(crate) struct Selection {
    pub(crate) bucket: String,
    /// The folder that the names in the archive are relative to. It is empty or ends with a slash.
    pub(crate) prefix: String,
    /// Keys, without `prefix`.
    pub(crate) objects: Vec<String>,
    /// Prefixes, without `prefix`. The empty one selects everything.
    pub(crate) folders: Vec<String>,
}

impl Selection {
    pub(crate) fn is_valid(&self) -> bool {
        let is_key = |name: &String| KeyName::new(&format!("{}{name}", self.prefix)).is_ok();
        BucketName::new(&self.bucket).is_ok()
            && self.objects.len() + self.folders.len() <= NAMES_MAX
            && (self.prefix.is_empty() || self.prefix.ends_with('/') && is_key(&String::new()))
            && self.objects.iter().all(is_key)
    }
}

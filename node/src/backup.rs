//! Serves backups of the metadata to the admin API.

use std::sync::Arc;

use admin::{BackupStream, Backups};

/// The replicas of this process.
pub(crate) struct LocalBackups {
    pub(crate) om: Option<Arc<meta::Om>>,
    pub(crate) scm: Option<Arc<scm::Scm>>,
}

impl Backups for LocalBackups {
    fn begin(&self, group: &str) -> Option<BackupStream> {
        match group {
            "om" => self.om.as_ref().map(|om| om.backup()),
            "scm" => self.scm.as_ref().map(|scm| scm.backup()),
            _ => None,
        }
    }
}

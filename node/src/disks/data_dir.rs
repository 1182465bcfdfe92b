//! Creates the data directory and restricts its permissions.

use std::path::Path;

use anyhow::Context;
use platform::disk::LOST_AND_FOUND;
use platform::fs;

use super::foreign_data;
use crate::config::Config;

/// Creates the data directory and denies other users access. Fails if it holds data of another
/// object store, such as MinIO.
pub(crate) fn prepare(config: &Config) -> anyhow::Result<()> {
    foreign_data::check(config)?;

    let (files, dir) = (fs::current(), &config.data_dir);
    let made = files.create_dir(dir).and_then(|()| files.close_to_others(dir, &is_ours));
    made.with_context(|| {
        format!(
            "create data directory {}; the server runs as uid {}, which must be allowed to write \
             there",
            config.data_dir.display(),
            rustix::process::getuid().as_raw()
        )
    })
}

/// Returns whether the server creates an entry with this name in its data directory. A directory
/// with any other entry, such as a home directory, keeps its permissions, and only the server's own
/// entries are restricted.
fn is_ours(name: &str) -> bool {
    const DIRECTORIES: &[&str] =
        &["om", "scm", "disk1", "backup-om", "backup-scm", "before-upgrade", LOST_AND_FOUND];
    const FILES: &[&str] = &[
        "alerts",
        "cluster",
        "cluster-node",
        "credentials",
        "endpoints",
        "lived",
        "lock",
        "replace",
        "stamp",
    ];
    let path = Path::new(name);
    let is_file = |stem: &&str| path.file_stem() == Some(stem.as_ref());
    DIRECTORIES.contains(&name) || FILES.iter().any(is_file)
}

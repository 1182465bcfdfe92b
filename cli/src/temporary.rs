//! `ferrozone server --temporary`: a store for tests, on free ports and in a fresh directory.
//!
//! It runs the same code as any other server, and syncs each write. It only keeps no space for
//! deleting on a full disk, and it prints one line of JSON instead of a greeting.
//!
//! Invariant: it opens and removes only the directory that it has made.

use std::io::{ErrorKind, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::slice;

use anyhow::{Context, bail, ensure};
use node::Node;
use node::config::Config;
use tokio::sync::oneshot;

/// The settings that differ from those of other servers. The environment overrides them.
const DEFAULTS: [(&str, &str); 4] = [
    ("FERROZONE_S3__ADDRESS", "127.0.0.1:0"),
    ("FERROZONE_ADMIN__ADDRESS", "127.0.0.1:0"),
    ("FERROZONE_CONSOLE__ADDRESS", "127.0.0.1:0"),
    ("FERROZONE_DATANODE__GROWTH_STEP", "1MiB"),
];

/// Maximum number of attempts to remove the directory. After a failed start or a second signal,
/// threads may still create files in it.
const REMOVE_ATTEMPTS_MAX: usize = 5;

/// The directory of a temporary store. Dropping it removes the directory.
pub(crate) struct TemporaryStore {
    dir: PathBuf,
}

impl TemporaryStore {
    /// Makes a fresh directory in `TMPDIR`.
    pub(crate) fn create() -> anyhow::Result<Self> {
        let private = std::fs::Permissions::from_mode(0o700);
        let made = tempfile::Builder::new().prefix("ferrozone-").permissions(private).tempdir();
        let dir = made.context("create a temporary directory in TMPDIR")?.keep();
        Ok(Self { dir })
    }

    /// Returns the store's configuration. Refuses settings that name the files of another store.
    pub(crate) fn config(
        &self,
        environment: impl Iterator<Item = (String, String)>,
    ) -> anyhow::Result<Config> {
        let defaults = DEFAULTS.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let environment = defaults.into_iter().chain(environment);
        let config = Config::load_with_directories(None, environment, slice::from_ref(&self.dir))?;
        // A name such as /tmp/{1...4} would be read as a range of disks.
        ensure!(config.data_dir == self.dir, "TMPDIR must not look like a range of disks");

        let elsewhere = [
            ("backup.dir", config.backup.dir.is_some()),
            ("s3.access_log", config.s3.access_log.is_some()),
            ("cluster.key_file", config.cluster.key_file.is_some()),
            ("cluster.marker_dir", config.cluster.marker_dir.is_some()),
            ("cluster.credentials_file", config.cluster.credentials_file.is_some()),
        ];
        if let Some((key, _)) = elsewhere.into_iter().find(|(_, is_set)| *is_set) {
            bail!(
                "a temporary server keeps all its files in a directory of its own, but the \
                 environment sets {key}. Unset FERROZONE_{}",
                key.to_uppercase().replace('.', "__")
            );
        }

        // A test may never read the log. Then a full pipe would block the server.
        let log = "warn,audit=off".to_owned();
        Ok(Config { is_temporary: true, log, ..config })
    }
}

impl Drop for TemporaryStore {
    fn drop(&mut self) {
        if let Err(error) = remove(&self.dir) {
            tracing::warn!(dir = %self.dir.display(), %error, "could not remove the directory");
        }
    }
}

fn remove(dir: &Path) -> std::io::Result<()> {
    for _ in 1..REMOVE_ATTEMPTS_MAX {
        match std::fs::remove_dir_all(dir) {
            Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => {}
            outcome => return outcome,
        }
    }
    std::fs::remove_dir_all(dir)
}

/// Prints the addresses and the keys as one line of JSON. Nothing else goes to standard output.
pub(crate) fn announce(node: &Node) -> anyhow::Result<()> {
    let (endpoints, (root, _)) = (node.endpoints(), node.root_credentials());
    let line = serde_json::json!({
        "endpoint": endpoints.s3,
        "access_key": root.access_key,
        "secret_key": root.secret_key,
        "region": endpoints.region,
        "console": endpoints.console,
        "admin": endpoints.admin,
        "data_dir": node.config().data_dir.to_string_lossy(),
    });

    // Nobody can use a server whose address nobody has read, so a failure ends it.
    let mut out = std::io::stdout().lock();
    writeln!(out, "{line}").and_then(|()| out.flush()).context("print the server's address")
}

/// Waits until standard input ends, or forever unless `is_watched`. The kernel closes a pipe when
/// the process that holds its other end ends, even by SIGKILL.
pub(crate) async fn end_of_stdin(is_watched: bool) {
    if !is_watched {
        return std::future::pending().await;
    }

    // The runtime would wait for a blocking task of its own when the server stops.
    let (sender, ended) = oneshot::channel::<()>();
    std::thread::spawn(move || {
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        drop(sender);
    });
    let _ = ended.await;
}

//! The servers that run on this machine, so that commands find them without a flag.
//!
//! Each server keeps a locked file in a directory of its user. The lock ends with the process, so
//! the file of a killed server counts for nothing. The file is on none of the server's disks,
//! because any of them may fail.
//!
//! Invariants:
//! * A file holds no secret. The keys are read from a disk, with the rights of the command's user.
//! * No directory is read in which another user could have planted a file, except the system's own.

use std::fs::{DirBuilder, File};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf, absolute};

use anyhow::{Context, ensure};
use node::config::STORE_ON_MINIO_DRIVE;
use node::files::read_json;
use node::{Endpoints, Node};
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

use super::variables::{path_variable, user_directory};

/// The directory of the server that systemd runs. Only root can create it.
const SYSTEM_DIRECTORY: &str = "/run/ferrozone";
/// How the name of a server's file ends.
const EXTENSION: &str = "ferrozone-server";

/// What a server says about itself. All paths are absolute. Commands need not read its
/// configuration, which may have been edited since.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct RunningServer {
    pub(super) config: Option<PathBuf>,
    /// All its directories, and those of them that hold data if there are several.
    pub(super) disks: Vec<PathBuf>,
    pub(super) data_disks: Vec<PathBuf>,
    /// The file with the cluster key, unless that is on the disks.
    pub(super) key_file: Option<PathBuf>,
    /// The host by which other nodes know it.
    pub(super) advertised: Option<String>,
    pub(super) endpoints: Endpoints,
}

impl RunningServer {
    /// Returns the servers of this user, and that of the system if the user may see it.
    pub(super) fn all() -> Vec<Self> {
        let own = own_directory().filter(|it| is_private(it) && it != Path::new(SYSTEM_DIRECTORY));
        let files = own.into_iter().chain([SYSTEM_DIRECTORY.into()]).flat_map(|it| files_in(&it));
        let running = files.filter(|file| is_locked(file) == Some(true));

        let mut all: Vec<Self> = running.filter_map(|file| read_json(&file).ok()?).collect();
        all.sort_by(|one, other| one.disks.cmp(&other.disks));
        all
    }

    /// Returns whether a directory is one of its disks, even a failed one. It touches no other
    /// disk, because that may hang.
    pub(super) fn has_disk(&self, directory: &Path) -> bool {
        let has = |path: PathBuf| {
            self.disks.contains(&path) || self.disks.contains(&path.join(STORE_ON_MINIO_DRIVE))
        };
        absolute(directory).is_ok_and(has) || directory.canonicalize().is_ok_and(has)
    }

    /// Returns a disk from which the keys can be read, or else the first one.
    pub(super) fn intact_disk(&self) -> Option<PathBuf> {
        first_with_endpoints(&self.disks).or(self.disks.first().cloned())
    }
}

/// Returns whether the systemd service is running, and only root can find it.
pub(super) fn is_service_hidden() -> bool {
    std::fs::read_dir(SYSTEM_DIRECTORY)
        .is_err_and(|error| error.kind() == std::io::ErrorKind::PermissionDenied)
}

/// Returns all directories of the running server that uses this one.
pub(crate) fn directories_of_server_on(directory: &Path) -> Option<Vec<PathBuf>> {
    RunningServer::all().into_iter().find(|server| server.has_disk(directory)).map(|it| it.disks)
}

/// Returns a disk with a server's addresses. Any disk may hang, so the first that answers is taken.
pub(crate) fn first_with_endpoints(disks: &[PathBuf]) -> Option<PathBuf> {
    let (found, first) = std::sync::mpsc::sync_channel(disks.len());
    for disk in disks.iter().cloned() {
        let found = found.clone();
        std::thread::spawn(move || has_endpoints(&disk) && found.send(disk).is_ok());
    }
    drop(found);
    first.recv().ok()
}

/// Returns whether a server has left its addresses in a directory. Its keys are there too.
pub(super) fn has_endpoints(directory: &Path) -> bool {
    matches!(read_json::<Endpoints>(&Endpoints::file(directory)), Ok(Some(_)))
}

/// The file of this process's server. Dropping it removes the file.
pub(crate) struct Registration {
    path: PathBuf,
    _lock: File,
}

impl Registration {
    /// Makes a node known to commands. `file` has its configuration.
    pub(crate) fn of(node: &Node, file: Option<&Path>) -> anyhow::Result<Self> {
        let config = node.config();
        let server = RunningServer {
            config: file.map(absolute).transpose()?,
            disks: match config.has_one_directory() {
                true => vec![config.data_dir.canonicalize()?],
                false => config.all_disks().cloned().collect(),
            },
            data_disks: config.disks.clone(),
            key_file: config.cluster.key_file.as_ref().map(absolute).transpose()?,
            advertised: config.advertise.as_ref().map(|address| address.host().to_owned()),
            endpoints: node.endpoints().clone(),
        };
        let directory = own_directory().context("neither HOME nor FERROZONE_RUNTIME_DIR is set")?;
        Self::write(&directory, &server)
            .with_context(|| format!("write to {}", directory.display()))
    }

    fn write(directory: &Path, server: &RunningServer) -> anyhow::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        ensure!(is_private(directory), "other users may write there");

        // A process that was killed while a disk hung keeps its locks.
        let is_stale = |file: &&PathBuf| {
            let former = read_json::<RunningServer>(file).ok().flatten();
            is_locked(file) == Some(false)
                || former.is_some_and(|it| it.disks.iter().any(|disk| server.disks.contains(disk)))
        };
        for stale in files_in(directory).iter().filter(is_stale) {
            // Another server may be removing it too.
            let _ = std::fs::remove_file(stale);
        }

        // The file gets its name only when it is whole and locked.
        let mut file = tempfile::Builder::new().prefix("").rand_bytes(12).tempfile_in(directory)?;
        flock(file.as_file(), FlockOperation::LockExclusive)?;
        file.write_all(&serde_json::to_vec_pretty(server)?)?;
        let path = file.path().with_extension(EXTENSION);
        Ok(Self { _lock: file.persist(&path)?, path })
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        // Without its lock, a file that stays counts for nothing.
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Returns the directory of this user's servers. It is not in `XDG_RUNTIME_DIR`, which cron lacks
/// and a logout removes.
fn own_directory() -> Option<PathBuf> {
    path_variable("FERROZONE_RUNTIME_DIR")
        .or_else(|| user_directory("XDG_STATE_HOME", ".local/state"))
}

/// Returns whether only this user or root may write to a directory.
fn is_private(directory: &Path) -> bool {
    let user = rustix::process::geteuid().as_raw();
    directory.metadata().is_ok_and(|it| [0, user].contains(&it.uid()) && it.mode() & 0o022 == 0)
}

fn files_in(directory: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|it| it.path());
    paths.filter(|path| path.extension().is_some_and(|it| it == EXTENSION)).collect()
}

/// Returns whether a server holds a file, or `None` if that cannot be told.
pub(crate) fn is_locked(file: &Path) -> Option<bool> {
    match flock(File::open(file).ok()?, FlockOperation::NonBlockingLockShared) {
        Ok(()) => Some(false),
        Err(error) => (error == rustix::io::Errno::WOULDBLOCK).then_some(true),
    }
}

//! Runs a command that writes into a store's directories as the user who owns the store.
//!
//! Under `sudo`, such a command would create files that only root can read. It would succeed, and the
//! service, which runs as another user, would then ignore them or fail to start. So root's process
//! replaces itself by the same command as that user.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, anyhow, ensure};
use node::Endpoints;

use crate::connection::registry::first_with_endpoints;

/// The user and group of a file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Owner {
    uid: u32,
    gid: u32,
}

/// A user's entry in `/etc/passwd`.
struct Account {
    name: String,
    /// The primary group.
    gid: u32,
    /// The server keeps notes about its disks below this directory.
    home: PathBuf,
}

pub(crate) fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

impl From<Metadata> for Owner {
    fn from(file: Metadata) -> Self {
        Self { uid: file.uid(), gid: file.gid() }
    }
}

impl Owner {
    /// Returns the owner of a directory.
    pub(crate) fn of(directory: &Path) -> Option<Self> {
        directory.metadata().ok().map(Self::from)
    }

    /// Returns the user who last ran a server on any of these directories.
    pub(crate) fn of_store(directories: &[PathBuf]) -> Option<Self> {
        // That user could otherwise choose the answer with a link.
        let file = Endpoints::file(&first_with_endpoints(directories)?);
        file.symlink_metadata().ok().map(Self::from)
    }

    /// Like [`Self::of_store`], but also for empty or damaged directories that a user was given.
    pub(crate) fn of_directories(directories: &[PathBuf]) -> Option<Self> {
        let mut owners = directories.iter().filter_map(|directory| Self::of(directory));
        Self::of_store(directories).or_else(|| owners.find(|owner| !owner.is_root()))
    }

    /// Returns the user as whom a server under `sudo` must run.
    ///
    /// A compromised service could delete the file that [`Self::of_store`] looks for, or its whole
    /// directory, and plant symbolic links for root to follow. So the owner of any part of a path
    /// counts too, unless that is the user who ran `sudo` and thus has root's rights anyway.
    pub(crate) fn of_server_under_sudo(directories: &[PathBuf]) -> Option<Self> {
        let invoker = std::env::var("SUDO_UID").ok().and_then(|uid| uid.parse().ok());
        let other_user_in = |path: PathBuf| {
            let parts = path.ancestors().filter_map(|part| part.symlink_metadata().ok());
            parts.map(Self::from).find(|owner| !owner.is_root() && Some(owner.uid) != invoker)
        };
        let spellings = |path: &PathBuf| [std::path::absolute(path), path.canonicalize()];

        Self::of_store(directories).or_else(|| {
            let owner = directories.iter().flat_map(spellings).flatten().find_map(other_user_in)?;
            // After `chown USER DIR`, the directory still has root's group.
            Some(Self { gid: owner.account().map_or(owner.gid, |account| account.gid), ..owner })
        })
    }

    pub(crate) const fn is_root(self) -> bool {
        self.uid == 0
    }

    /// Returns the user's home directory, if it has an account.
    pub(crate) fn home(self) -> Option<PathBuf> {
        self.account().map(|account| account.home)
    }

    /// Makes this user the owner of a directory, but not of its contents.
    ///
    /// Fails if a user other than root can change where the path leads. With a symbolic link, the
    /// service could otherwise obtain any directory of the machine.
    pub(crate) fn take(self, directory: &Path) -> anyhow::Result<()> {
        if Self::of(directory).is_some_and(|owner| owner.uid == self.uid) {
            return Ok(());
        }
        let is_controlled_by_root = |path: &Path| {
            let Ok(found) = path.symlink_metadata() else { return false };
            let is_shared = found.mode() & 0o022 != 0 && found.mode() & 0o1000 == 0;
            found.uid() == 0 && found.is_dir() && !is_shared
        };
        // This drops a trailing slash, with which `symlink_metadata` would follow a link.
        let path = PathBuf::from_iter(std::path::absolute(directory)?.components());
        let Self { uid, gid } = self;
        ensure!(
            path.ancestors().all(is_controlled_by_root),
            "{0} does not belong to the server's user, and nothing was changed. Its path has a \
             symbolic link or can be changed by other users, so check that it is the new disk, run \
             `chown {uid}:{gid} {0}`, and repeat this command",
            path.display()
        );
        std::os::unix::fs::chown(&path, Some(uid), Some(gid))
            .with_context(|| format!("change the owner of {}", path.display()))
    }

    /// Restarts the command as this user, if the process is root's and the user is another one. In that
    /// case it returns only on failure.
    pub(crate) fn switch(self) -> anyhow::Result<()> {
        if !is_root() || self.is_root() {
            return Ok(());
        }
        let (name, home) = match self.account() {
            Some(Account { name, home, .. }) => (name, home),
            None => (format!("#{}", self.uid), "/".into()),
        };
        crate::output::note(&format!("running as user {name}, who owns the store"));

        // The last path works even if that user cannot search the binary's directory.
        let program = platform::system::program_paths().pop().context("find this binary")?;
        let mut arguments = std::env::args_os();
        let mut command = Command::new(program);
        command.arg0(arguments.next().unwrap_or_default()).args(arguments);
        command.env("HOME", home).env_remove("XDG_STATE_HOME").env_remove("XDG_CONFIG_HOME");

        let error = command.uid(self.uid).gid(self.gid).exec();
        Err(anyhow!(error).context(format!("run as user {name}; nothing was changed")))
    }

    fn account(self) -> Option<Account> {
        #[expect(clippy::disallowed_methods, reason = "the system writes this file")]
        let accounts = std::fs::read_to_string("/etc/passwd").ok()?;
        accounts.lines().find_map(|line| match Vec::from_iter(line.split(':'))[..] {
            [name, _, uid, gid, _, home, ..] if uid.parse() == Ok(self.uid) => {
                Some(Account { name: name.to_owned(), gid: gid.parse().ok()?, home: home.into() })
            }
            _ => None,
        })
    }
}

/// Restarts the command as the user that `find` returns for these directories, if root runs it.
pub(crate) fn switch_to_owner<'a>(
    directories: impl IntoIterator<Item = &'a PathBuf>,
    find: fn(&[PathBuf]) -> Option<Owner>,
) -> anyhow::Result<()> {
    if !is_root() {
        return Ok(());
    }
    find(&Vec::from_iter(directories.into_iter().cloned())).map_or(Ok(()), Owner::switch)
}

//! Decides where a download is written, given what has that name now.
//!
//! A path that the user has named is followed like a shell's redirection: through a link, and into
//! a pipe or device. A path that was made from a key is not trusted that far, because anyone who
//! can write to the bucket chooses it.

use std::fs::{File, Metadata};
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};

use super::steps::shown;

/// Where the bytes go.
pub(super) enum Destination {
    /// A regular file, and the one that it replaces.
    File(PathBuf, Option<Metadata>),
    /// A pipe, a device or an open descriptor.
    Stream,
}

impl Destination {
    /// Examines a path. `folder` is the part of it that the user has named, unless that is all.
    pub(super) fn of(file: &Path, folder: Option<&Path>) -> anyhow::Result<Self> {
        if let Some(folder) = folder {
            reject_links(file, folder)?;
        } else if is_descriptor(file) {
            return Ok(Self::Stream);
        }

        match file.metadata() {
            Ok(found) if found.is_dir() => bail!("there is a folder of this name"),
            Ok(found) if found.is_file() => Ok(Self::File(file.canonicalize()?, Some(found))),
            Ok(_) if folder.is_some() => bail!("there is a pipe or device of this name"),
            Ok(_) => Ok(Self::Stream),
            Err(_) if file.is_symlink() => bail!("it is a link to a file that does not exist"),
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                Ok(Self::File(file.to_owned(), None))
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// Such a path may lead to a regular file that the shell has opened for appending.
fn is_descriptor(file: &Path) -> bool {
    let folder = file.parent().and_then(|folder| folder.canonicalize().ok());
    ["/dev/stdout", "/dev/stderr"].map(Path::new).contains(&file)
        || (folder.is_some() && folder == Path::new("/dev/fd").canonicalize().ok())
}

/// Fails if a link leads out of the folder, or if the file is a link. Writing through that could
/// overwrite the file of another key.
fn reject_links(file: &Path, folder: &Path) -> anyhow::Result<()> {
    ensure!(!file.is_symlink(), "it is a link, which is neither followed nor replaced");
    for link in file.ancestors().take_while(|it| *it != folder).filter(|it| it.is_symlink()) {
        let root = folder.canonicalize()?;
        let is_inside = link.canonicalize().is_ok_and(|real| real.starts_with(root));
        ensure!(is_inside, "{} is a link that leads out of {}", shown(link), shown(folder));
    }
    Ok(())
}

/// Gives a new file the owner, group and mode of the one that it replaces.
pub(super) fn inherit(new: &File, old: &Metadata) -> anyhow::Result<()> {
    let own = new.metadata()?;
    if (own.uid(), own.gid()) != (old.uid(), old.gid()) {
        let context =
            "give the new file the owner of the old one. Delete that to replace it anyway";
        fchown(new, Some(old.uid()), Some(old.gid())).context(context)?;
    }
    // Some file systems have one mode for all files, and reject any change.
    if own.mode() != old.mode() {
        new.set_permissions(old.permissions()).context("keep the mode of the file")?;
    }
    Ok(())
}

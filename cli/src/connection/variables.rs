//! Reads variables of the environment. An empty one counts as not set.

use std::path::PathBuf;

pub(super) fn path_variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
}

pub(crate) fn variable(name: &str) -> Option<String> {
    path_variable(name).map(|value| value.to_string_lossy().into_owned())
}

/// Returns a credential, without the white space or byte order mark that it has from a file.
pub(crate) fn secret_variable(name: &str) -> Option<String> {
    let value = variable(name)?;
    Some(platform::user_file::trim_secret(&value).to_owned()).filter(|it| !it.is_empty())
}

/// Returns this program's part of an XDG base directory, whose default lies in the home directory.
pub(crate) fn user_directory(name: &str, default: &str) -> Option<PathBuf> {
    let base = path_variable(name).or_else(|| Some(path_variable("HOME")?.join(default)))?;
    Some(base.join("ferrozone"))
}

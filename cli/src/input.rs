//! Reads the files and secrets that users give to commands (see `platform::user_file`).

use std::path::Path;

use anyhow::Context;
use platform::user_file;
use wire::om::Secret;

use crate::connection::variables::secret_variable;
use crate::output::usage;

/// Returns the text of a file.
pub(crate) fn read_file(file: &Path) -> anyhow::Result<String> {
    user_file::read(file).with_context(|| format!("read {}", file.display()))
}

/// Returns the text of a file, or of standard input for `-`.
pub(crate) fn read_file_or_input(file: &Path) -> anyhow::Result<String> {
    match file == Path::new("-") {
        true => user_file::read_input().context("read standard input"),
        false => read_file(file),
    }
}

/// Reads a secret from a file, or from standard input for `-`.
pub(crate) fn secret_of_file(file: &Path) -> anyhow::Result<Secret> {
    let text = read_file_or_input(file)?;
    let secret = user_file::trim_secret(&text);
    if secret.is_empty() || secret.contains(['\r', '\n']) {
        return Err(usage(format!("the secret in {} must be exactly one line", file.display())));
    }
    Ok(Secret(secret.to_owned()))
}

/// Reads a secret from an environment variable.
pub(crate) fn secret_of_variable(name: &str) -> anyhow::Result<Secret> {
    let secret = secret_variable(name).map(Secret);
    secret.with_context(|| format!("the environment variable {name} is not set"))
}

//! The checks of the sources that run no server: format, lints, rustdoc, licences, and that the
//! console's page is built from its sources. Each returns whether it passed.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use xtask::process;
use xtask::venv::Venv;
use xtask::workspace::Workspace;

use crate::tidy;

/// The formatter and linter of Python. It is pinned because versions format differently.
const RUFF: &str = "ruff==0.17.8";
const CARGO_DENY_VERSION: &str = "0.19.0";

fn cargo(workspace: &Workspace, words: &str) -> Result<bool> {
    process::succeeds(workspace.cargo().args(words.split(' ')).env("RUSTDOCFLAGS", "-D warnings"))
}

pub(crate) fn format(workspace: &Workspace) -> Result<bool> {
    cargo(workspace, "fmt --all --check")
}

pub(crate) fn tidy(workspace: &Workspace) -> Result<bool> {
    let findings = tidy::check(workspace)?;
    tidy::report(&findings);
    Ok(findings.is_empty())
}

pub(crate) fn clippy(workspace: &Workspace) -> Result<bool> {
    cargo(workspace, "clippy --workspace --all-targets -- -D warnings")
}

pub(crate) fn rustdoc(workspace: &Workspace) -> Result<bool> {
    cargo(workspace, "doc --no-deps --workspace --document-private-items --keep-going")
}

/// Runs the examples in comments.
pub(crate) fn doctests(workspace: &Workspace) -> Result<bool> {
    cargo(workspace, "test --workspace --doc --quiet")
}

/// Checks the format and the lints of all Python files.
pub(crate) fn ruff(workspace: &Workspace) -> Result<bool> {
    let program = Venv::ready(workspace, &[], &[RUFF])?.bin().join("ruff");
    let ruff = |words: &[&str]| {
        process::succeeds(Command::new(&program).args(words).current_dir(workspace.root()))
    };

    let is_formatted = ruff(&["format", "--check"])?;
    Ok(ruff(&["check"])? && is_formatted)
}

/// Checks licences, bans and sources against deny.toml. Advisories appear without any change here,
/// so a scheduled workflow checks those.
pub(crate) fn dependencies_are_allowed(workspace: &Workspace) -> Result<bool> {
    let mut command = Command::new(cargo_deny(workspace)?);
    command.args(["--locked", "check", "licenses", "bans", "sources"]);
    process::succeeds(command.current_dir(workspace.root()))
}

/// Returns the cargo-deny in `PATH`, or installs one from conda-forge below the target directory.
fn cargo_deny(workspace: &Workspace) -> Result<PathBuf> {
    if Command::new("cargo-deny").arg("--version").output().is_ok() {
        return Ok("cargo-deny".into());
    }

    let prefix = workspace.target(&format!("cargo-deny-{CARGO_DENY_VERSION}"));
    let program = prefix.join("bin/cargo-deny");
    if !program.exists() {
        let mut install = Command::new("micromamba");
        install.args(["create", "--yes", "--quiet", "--channel", "conda-forge", "--prefix"]);
        install.arg(prefix).arg(format!("cargo-deny={CARGO_DENY_VERSION}"));
        process::run(&mut install)
            .context("install cargo-deny; without micromamba, run `cargo install cargo-deny`")?;
    }
    Ok(program)
}

/// Checks the format of the console's page, builds it again and compares it with the committed one.
pub(crate) fn console_is_built(workspace: &Workspace) -> Result<bool> {
    let web = workspace.path("admin/console/web");
    let npm = |arguments: &[&str]| {
        let mut npm = Command::new("npm");
        npm.args(arguments).current_dir(&web);
        npm
    };
    npm(&["--version"])
        .output()
        .context("npm is not installed; it comes from the system's package npm")?;

    let fresh = workspace.target("console");
    let mut build = npm(&["run", "build", "--", "--emptyOutDir", "--outDir"]);
    build.arg(&fresh);
    if !process::succeeds(&mut npm(&["ci", "--no-audit", "--no-fund"]))?
        || !process::succeeds(&mut npm(&["run", "check"]))?
        || !process::succeeds(&mut build)?
    {
        return Ok(false);
    }

    let is_same = files(&fresh)? == files(&workspace.path("admin/console/dist"))?;
    if !is_same {
        eprintln!(
            "admin/console/dist is not what admin/console/web makes: run `npm run build` there \
             and commit both"
        );
    }
    Ok(is_same)
}

/// Returns the names and bytes of the files in a directory.
fn files(directory: &Path) -> Result<Vec<(std::ffi::OsString, Vec<u8>)>> {
    let read = |entry: std::io::Result<std::fs::DirEntry>| {
        let entry = entry?;
        Ok((entry.file_name(), std::fs::read(entry.path())?))
    };
    let entries = std::fs::read_dir(directory).and_then(|entries| entries.map(read).collect());
    let mut files: Vec<_> = entries.with_context(|| format!("read {}", directory.display()))?;
    files.sort();
    Ok(files)
}

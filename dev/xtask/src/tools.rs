//! Other people's programs, installed below the target directory at their first use.
//!
//! Not here: Python's packages (`venv`), and Debian's (`.ci/run`).

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use xtask::process;
use xtask::workspace::Workspace;

/// The programs of conda-forge, each with its package.
const FROM_CONDA: [(&str, &str); 6] = [
    ("actionlint", "actionlint=1.7.12"),
    ("cargo-deny", "cargo-deny=0.19.0"),
    ("cosign", "cosign=3.0.4"),
    ("helm", "kubernetes-helm=4.2.0"),
    ("mdbook", "mdbook=0.5.2"),
    ("syft", "syft=1.44.0"),
];

/// Returns a command that runs one of the programs of conda-forge in the root of the checkout.
pub(crate) fn tool(workspace: &Workspace, name: &str) -> Result<Command> {
    let (_, package) = FROM_CONDA.iter().find(|it| it.0 == name).context("no such tool")?;
    let mut command = Command::new(conda_package(workspace, package)?.join("bin").join(name));
    command.current_dir(workspace.root());
    Ok(command)
}

/// Returns the folder of a package of conda-forge, which is named as `NAME=VERSION`.
pub(crate) fn conda_package(workspace: &Workspace, package: &str) -> Result<PathBuf> {
    install(workspace, package, |prefix| {
        let mut install = Command::new("micromamba");
        install.args(["create", "--yes", "--quiet", "--channel", "conda-forge", "--prefix"]);
        process::run(install.arg(prefix).arg(package)).context("this needs micromamba")
    })
}

/// Returns the path of a program of crates.io.
pub(crate) fn cargo_program(workspace: &Workspace, name: &str, version: &str) -> Result<PathBuf> {
    let prefix = install(workspace, &format!("{name}={version}"), |prefix| {
        let mut install = workspace.cargo();
        install.args(["install", "--locked", "--debug", name, "--version", version, "--root"]);
        process::run(install.arg(prefix).env("CARGO_PROFILE_DEV_DEBUG", "false"))
    })?;
    Ok(prefix.join("bin").join(name))
}

/// Installs Rust's standard library for a target, unless it is there.
pub(crate) fn rust_target(triple: &str) -> Result<()> {
    let mut ask = Command::new("rustc");
    let folder = process::output(ask.args(["--print", "target-libdir", "--target", triple]))?;
    if Path::new(folder.trim()).exists() {
        return Ok(());
    }
    process::run(Command::new("rustup").args(["target", "add", triple]))
        .with_context(|| format!("install the standard library for {triple}"))
}

/// The tests in s3-tests/ install their programs in the same places.
fn install(
    workspace: &Workspace,
    package: &str,
    fill: impl FnOnce(&Path) -> Result<()>,
) -> Result<PathBuf> {
    let prefix = workspace.target("programs").join(package.replace('=', "-"));
    let marker = prefix.join("complete");
    if !marker.exists() {
        if prefix.exists() {
            std::fs::remove_dir_all(&prefix).context("remove a half-made installation")?;
        }
        fill(&prefix).with_context(|| format!("install {package}"))?;
        std::fs::write(&marker, "").with_context(|| format!("write {}", marker.display()))?;
    }
    Ok(prefix)
}

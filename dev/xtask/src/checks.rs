//! The checks of the sources that run no server: format, lints, types, rustdoc, licences, and that
//! the console's page is built from its sources. Each returns whether it passed.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use xtask::process;
use xtask::venv::Venv;
use xtask::workspace::Workspace;

use crate::{tidy, tools};

/// The formatter and linter of Python. It is pinned because versions format differently.
const RUFF: &str = "ruff==0.17.8";
/// The type checker of Python. mypy.ini says which files it checks.
const MYPY: &str = "mypy==2.5.0";
/// The Macs for which the code must compile.
const MACOS: &str = "aarch64-apple-darwin";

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
    cargo(workspace, "clippy --workspace --all-targets --features ferrozone/brokers -- -D warnings")
}

pub(crate) fn rustdoc(workspace: &Workspace) -> Result<bool> {
    let options = "--no-deps --document-private-items --keep-going";
    cargo(workspace, &format!("doc --workspace --features ferrozone/brokers {options}"))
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

/// Checks the types of Python source.
pub(crate) fn mypy(workspace: &Workspace) -> Result<bool> {
    let mut command = Venv::ready(workspace, &[], &[MYPY])?.command();
    command.args(["-m", "mypy", "--cache-dir"]).arg(workspace.target("mypy"));
    process::succeeds(command.current_dir(workspace.root()))
}

/// Checks licences, bans and sources against deny.toml. Advisories appear without any change here,
/// so a scheduled workflow checks those.
pub(crate) fn dependencies_are_allowed(workspace: &Workspace) -> Result<bool> {
    let mut command = match Command::new("cargo-deny").arg("--version").output() {
        Ok(_) => Command::new("cargo-deny"),
        Err(_) => tools::tool(workspace, "cargo-deny")?,
    };
    command.args(["--locked", "check", "licenses", "bans", "sources"]);
    process::succeeds(command.current_dir(workspace.root()))
}

/// Checks that the server compiles for macOS. Nothing is linked, so this needs clang but no Apple SDK.
pub(crate) fn compiles_for_macos(workspace: &Workspace) -> Result<bool> {
    tools::rust_target(MACOS)?;
    // The C of ring needs no library, but it includes one header of the SDK.
    let headers = workspace.target("macos-headers");
    if !headers.join("TargetConditionals.h").exists() {
        std::fs::create_dir_all(&headers)?;
        std::fs::write(headers.join("TargetConditionals.h"), "")?;
    }
    let flags = format!("-ffreestanding -DRING_CORE_NOSTDLIBINC -I{}", headers.display());

    let mut command = workspace.cargo();
    for (name, value) in [("CC", "clang"), ("AR", "ar"), ("CFLAGS", &flags)] {
        command.env(format!("{name}_{}", MACOS.replace('-', "_")), value);
    }
    command.args(["clippy", "--package", "ferrozone", "--target", MACOS, "--", "-D", "warnings"]);
    process::succeeds(&mut command)
}

/// Checks the files in `.github/workflows`.
pub(crate) fn workflows(workspace: &Workspace) -> Result<bool> {
    process::succeeds(&mut tools::tool(workspace, "actionlint")?)
}

/// Returns an `npm` command that runs in the folder of the console's page.
fn npm(workspace: &Workspace, words: &str) -> Command {
    let mut command = Command::new("npm");
    command.args(words.split(' ')).current_dir(workspace.path("admin/console/web"));
    command
}

fn install_npm_packages(workspace: &Workspace) -> Result<()> {
    process::run(&mut npm(workspace, "ci --no-audit --no-fund"))
        .context("install the console's packages (this needs Node.js and its package index)")
}

/// Checks the types of the console's page, also against the admin API.
pub(crate) fn tsc(workspace: &Workspace) -> Result<bool> {
    install_npm_packages(workspace)?;
    process::succeeds(&mut npm(workspace, "run types"))
}

/// Checks the format and the types of the console's page, builds it again and compares it with the
/// committed one.
pub(crate) fn console_is_built(workspace: &Workspace) -> Result<bool> {
    install_npm_packages(workspace)?;
    let fresh = workspace.target("console");
    if !process::succeeds(&mut npm(workspace, "run check"))?
        || !process::succeeds(npm(workspace, "run build -- --emptyOutDir --outDir").arg(&fresh))?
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

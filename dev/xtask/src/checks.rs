//! Runs the checks that `ci` makes before the tests: format, tidy and Clippy.
//!
//! A full run also checks the documentation of the code, and that the console's page is built from
//! its sources.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use crate::process;
use crate::stages::Stages;
use crate::tidy;
use crate::workspace::Workspace;

/// Runs the checks. Each one counts as a passed or failed test.
pub(crate) fn run(workspace: &Workspace, is_full: bool, stages: &mut Stages) {
    let cargo = |words: &[&str]| {
        process::succeeds(workspace.cargo().args(words).env("RUSTDOCFLAGS", "-D warnings"))
    };

    stages.check("format", || cargo(&["fmt", "--all", "--check"]));
    stages.check("tidy", || {
        let findings = tidy::check(workspace)?;
        tidy::report(&findings);
        Ok(findings.is_empty())
    });
    stages.check("Clippy", || {
        cargo(&["clippy", "--workspace", "--all-targets", "--", "-D", "warnings"])
    });
    if !is_full {
        return;
    }

    stages.check("rustdoc", || {
        cargo(&["doc", "--no-deps", "--workspace", "--document-private-items"])
    });
    stages.check("examples in comments", || cargo(&["test", "--workspace", "--doc", "--quiet"]));
    stages.check("the console's page", || console_is_built(workspace));

    // cargo-deny is optional, because it reads an advisory database from the network.
    if workspace
        .cargo()
        .args(["deny", "--version"])
        .output()
        .is_ok_and(|output| output.status.success())
    {
        stages.check("cargo deny", || cargo(&["deny", "check"]));
    } else {
        eprintln!("== cargo deny is left out, because it is not installed");
    }
}

/// Builds the console's page again and compares it with the committed one.
fn console_is_built(workspace: &Workspace) -> Result<bool> {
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

//! `cargo xtask release`: all that the release workflow does. RELEASING.md describes it.
//!
//! ```text
//!   check -> prepare -> packages -> finish -> sign -> publish
//! ```
//!
//! Invariants:
//! * Only `sign` and `publish` send anything, and only to where the maintainer's variables say.
//! * `publish` sends only the files that `SHA256SUMS` lists, unchanged, and its signature.

mod publish;
mod site;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::{Args, Subcommand, ValueEnum};
use xtask::process;
use xtask::workspace::{Profile, Workspace};

use crate::package::{self, Format, NOTICES, Processor, VERSION, notices};
use crate::tools::tool;

const CHECKSUMS: &str = "SHA256SUMS";
/// Sigstore's bundle with the signature of [`CHECKSUMS`].
const SIGNATURE: &str = "SHA256SUMS.sigstore.json";

/// What `release` does.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    step: Step,
    /// Folder for the files of the release [default: target/release-files].
    #[arg(long, global = true, value_name = "DIR")]
    out: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
enum Step {
    /// Check the tag, the changelog and the maintainer's variables.
    Check {
        /// The tag that was pushed.
        tag: String,
    },
    /// Install Debian's tools for the other processor. Needs sudo.
    Prepare,
    /// Build and pack the binary for both processors.
    Packages,
    /// Add the chart, the SBOM, the licences, the manual's site and the checksums.
    Finish,
    /// Sign the checksums with COSIGN_KEY, or else with the identity of the workflow.
    Sign,
    /// Upload the images, the chart, the wheels and the files.
    Publish,
}

pub(crate) fn run(workspace: &Workspace, arguments: &Arguments) -> Result<bool> {
    let out = arguments.out.clone().unwrap_or_else(|| workspace.target("release-files"));
    let out = &std::path::absolute(out)?;
    match &arguments.step {
        Step::Check { tag } => check(workspace, tag),
        Step::Prepare => prepare(),
        Step::Packages => packages(workspace, out),
        Step::Finish => finish(workspace, out),
        Step::Sign => sign(workspace, out),
        Step::Publish => publish::run(workspace, out),
    }?;
    Ok(true)
}

fn check(workspace: &Workspace, tag: &str) -> Result<()> {
    ensure!(tag == format!("v{VERSION}"), "the tag is {tag}, but Cargo.toml has version {VERSION}");
    notes(workspace)?;
    publish::Destinations::read().map(drop)
}

/// Returns this version's part of the changelog.
fn notes(workspace: &Workspace) -> Result<String> {
    let changelog = fs::read_to_string(workspace.path("CHANGELOG.md"))?;
    let mut sections = changelog.split("\n## ").skip(1).filter_map(|it| it.split_once('\n'));
    let (title, text) = sections.next().context("CHANGELOG.md has no version")?;
    ensure!(title == VERSION, "CHANGELOG.md begins with {title}, and not with {VERSION}");
    Ok(text.trim().to_owned())
}

fn prepare() -> Result<()> {
    let mut packages = vec!["qemu-user".to_owned()];
    for other in Processor::ALL.into_iter().filter(|it| *it != Processor::OWN) {
        packages.push(format!("gcc-{}-linux-gnu", other.name().replace('_', "-")));
        packages.push(format!("libc6-dev-{}-cross", other.debian_name()));
    }
    process::run(Command::new("sudo").args(["apt-get", "update"]))?;
    // A recommended package would register a qemu with the kernel that cannot run in containers.
    let install = ["apt-get", "install", "--yes", "--no-install-recommends"];
    process::run(Command::new("sudo").args(install).args(packages))
}

fn packages(workspace: &Workspace, out: &Path) -> Result<()> {
    for processor in Processor::ALL {
        let (formats, out) = (Format::value_variants().to_vec(), Some(out.to_owned()));
        let (processor, profile) = (Some(processor), Profile::Dist);
        package::run(
            workspace,
            &package::Arguments { formats, binary: None, processor, profile, out },
        )?;
    }
    Ok(())
}

fn finish(workspace: &Workspace, out: &Path) -> Result<()> {
    fs::create_dir_all(out)?;
    chart(workspace, out)?;
    sbom(workspace, out)?;
    fs::write(out.join(NOTICES), notices::collect(workspace)?)?;

    let site = site::build(workspace)?;
    let archive = out.join(format!("ferrozone-{VERSION}-manual.tar.gz"));
    process::run(Command::new("tar").arg("-czf").arg(archive).arg("-C").arg(site).arg("."))?;

    let mut names = Vec::new();
    for entry in fs::read_dir(out)? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.retain(|name| !name.starts_with(CHECKSUMS));
    names.sort();
    if let Some(name) = names.iter().find(|name| !name.contains(VERSION) && *name != NOTICES) {
        anyhow::bail!("{name} in {} is not of version {VERSION}: remove it", out.display());
    }
    let sums = process::output(Command::new("sha256sum").args(names).current_dir(out))?;
    Ok(fs::write(out.join(CHECKSUMS), sums)?)
}

/// Packs the chart. Its default image is that of this release, if the maintainer has said where.
fn chart(workspace: &Workspace, out: &Path) -> Result<()> {
    let folder = fresh_folder(workspace, "chart")?;
    process::run(
        Command::new("cp").arg("-r").arg(workspace.path("deploy/helm/ferrozone")).arg(&folder),
    )?;
    let chart = folder.join("ferrozone");

    if let Ok(repository) = std::env::var(publish::IMAGE_REPOSITORY) {
        let mut values = fs::read_to_string(chart.join("values.yaml"))?;
        for (key, default, value) in
            [("repository", "ferrozone", &*repository), ("tag", "latest", VERSION)]
        {
            let line = format!("\n  {key}: {default}\n");
            ensure!(values.contains(&line), "values.yaml has no image.{key}");
            values = values.replace(&line, &format!("\n  {key}: {value:?}\n"));
        }
        fs::write(chart.join("values.yaml"), values)?;
    }
    let mut helm = tool(workspace, "helm")?;
    helm.arg("package").arg(chart).args(["--version", VERSION, "--app-version", VERSION]);
    process::run(helm.arg("--destination").arg(out))
}

/// Lists the packages of both lock files in CycloneDX's format. That includes the crates of tests.
fn sbom(workspace: &Workspace, out: &Path) -> Result<()> {
    let folder = fresh_folder(workspace, "sbom")?;
    fs::copy(workspace.path("Cargo.lock"), folder.join("Cargo.lock"))?;
    fs::copy(
        workspace.path("admin/console/web/package-lock.json"),
        folder.join("package-lock.json"),
    )?;

    let mut syft = tool(workspace, "syft")?;
    syft.args(["scan", "dir:.", "--source-name", "ferrozone", "--source-version", VERSION]);
    syft.args(["--output", "cyclonedx-json"]).env("SYFT_FILE_METADATA_SELECTION", "none");
    let list = process::output(syft.env("SYFT_CHECK_FOR_APP_UPDATE", "false").current_dir(folder))?;
    Ok(fs::write(out.join(format!("ferrozone-{VERSION}.cdx.json")), list)?)
}

fn sign(workspace: &Workspace, out: &Path) -> Result<()> {
    let mut cosign = tool(workspace, "cosign")?;
    cosign.args(["sign-blob", "--yes", "--bundle", SIGNATURE, CHECKSUMS]).current_dir(out);
    if std::env::var_os("COSIGN_KEY").is_some_and(|key| !key.is_empty()) {
        // The public key is all that users need, so no public log is called.
        cosign.args([
            "--key",
            "env://COSIGN_KEY",
            "--use-signing-config=false",
            "--tlog-upload=false",
        ]);
    }
    process::run(&mut cosign)
}

/// Returns an empty folder for the work of a step.
fn fresh_folder(workspace: &Workspace, name: &str) -> Result<PathBuf> {
    let folder = workspace.target("release-work").join(name);
    if folder.exists() {
        fs::remove_dir_all(&folder)?;
    }
    fs::create_dir_all(&folder)?;
    Ok(folder)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_chart_has_the_version_of_the_program() {
        let chart = include_str!("../../../deploy/helm/ferrozone/Chart.yaml");
        assert!(chart.contains(&format!("\nversion: {VERSION}\n")));
    }
}

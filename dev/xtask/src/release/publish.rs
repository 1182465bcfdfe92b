//! Uploads a release. The steps that can be repeated come first, and the release's page comes last,
//! so that it names nothing that is missing.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use xtask::process;
use xtask::venv::Venv;
use xtask::workspace::Workspace;

use super::{CHECKSUMS, SIGNATURE, fresh_folder, notes};
use crate::package::{MAINTAINER, Processor, VERSION};
use crate::tools::tool;

/// The variable with the name of the images, without a tag.
pub(super) const IMAGE_REPOSITORY: &str = "IMAGE_REPOSITORY";
const TWINE: &str = "twine==6.2.0";

/// Where a release goes. The environment says that, and nothing has a default.
pub(super) struct Destinations {
    images: String,
    charts: String,
}

impl Destinations {
    /// Fails unless all variables of RELEASING.md are set.
    pub(super) fn read() -> Result<Self> {
        let value = |name: &str| std::env::var(name).unwrap_or_default();
        let missing = [IMAGE_REPOSITORY, "CHART_REPOSITORY", MAINTAINER];
        let missing = Vec::from_iter(missing.into_iter().filter(|name| value(name).is_empty()));
        ensure!(missing.is_empty(), "set {} (RELEASING.md)", missing.join(", "));

        let (images, charts) = (value(IMAGE_REPOSITORY), value("CHART_REPOSITORY"));
        let registry = images.split_once('/').map(|(host, _)| format!("{host}/"));
        ensure!(
            registry.is_some_and(|registry| charts.starts_with(&registry)),
            "{IMAGE_REPOSITORY} and CHART_REPOSITORY must both begin with the host of one registry"
        );
        Ok(Self { images, charts })
    }
}

pub(super) fn run(workspace: &Workspace, out: &Path) -> Result<()> {
    // Find out all that can be wrong before anything is sent.
    let Destinations { images, charts } = Destinations::read()?;
    let secret = |name: &str| {
        let value = std::env::var(name).ok().filter(|value| !value.is_empty());
        value.with_context(|| format!("set {name} (RELEASING.md)"))
    };
    let (user, password) = (secret("REGISTRY_USER")?, secret("REGISTRY_PASSWORD")?);
    let pypi_token = secret("PYPI_TOKEN")?;
    let files = verified_files(out)?;
    let notes_file = fresh_folder(workspace, "notes")?.join("notes.md");
    fs::write(&notes_file, notes(workspace)?)?;

    // Helm reads Docker's credentials too.
    log_in(images.split('/').next().unwrap_or_default(), &user, &password)?;
    push_images(out, &images)?;
    let chart = out.join(format!("ferrozone-{VERSION}.tgz"));
    process::run(tool(workspace, "helm")?.arg("push").arg(chart).arg(format!("oci://{charts}")))?;

    let mut twine = Venv::ready(workspace, &[], &[TWINE])?.command();
    twine.args(["-m", "twine", "upload", "--non-interactive", "--skip-existing"]);
    twine.args(files.iter().filter(|name| name.ends_with(".whl"))).current_dir(out);
    process::run(twine.env("TWINE_USERNAME", "__token__").env("TWINE_PASSWORD", pypi_token))?;

    let mut page = Command::new("gh");
    page.args(["release", "create", &format!("v{VERSION}"), "--verify-tag", "--notes-file"]);
    page.arg(notes_file).args(files.iter().map(|name| out.join(name)));
    process::run(page.current_dir(workspace.root()))
}

/// Returns the names of the release's files. Fails if one has changed, or if one kind is missing.
fn verified_files(out: &Path) -> Result<Vec<String>> {
    process::output(Command::new("sha256sum").args(["--check", CHECKSUMS]).current_dir(out))?;
    ensure!(out.join(SIGNATURE).exists(), "the release is not signed");

    let sums = fs::read_to_string(out.join(CHECKSUMS))?;
    let names = Vec::from_iter(sums.lines().filter_map(|line| Some(line.split_once("  ")?.1)));
    for processor in Processor::ALL {
        let (name, debian) = (processor.name(), processor.debian_name());
        for end in [".tar.gz", ".tar", ".whl"]
            .map(|it| format!("{name}{it}"))
            .into_iter()
            .chain([format!("{debian}.deb")])
        {
            ensure!(names.iter().any(|name| name.ends_with(&end)), "the release has no *{end}");
        }
    }
    Ok(names.into_iter().chain([CHECKSUMS, SIGNATURE]).map(str::to_owned).collect())
}

fn log_in(registry: &str, user: &str, password: &str) -> Result<()> {
    let mut login = Command::new("docker");
    login.args(["login", "--username", user, "--password-stdin", registry]);
    let mut child = login.stdin(Stdio::piped()).spawn().context("start docker")?;
    child.stdin.take().context("docker has no input")?.write_all(password.as_bytes())?;
    ensure!(child.wait()?.success(), "{registry} has refused REGISTRY_USER");
    Ok(())
}

/// Pushes the images of each processor, and then the lists that give them one name.
fn push_images(out: &Path, repository: &str) -> Result<()> {
    let docker = |words: &[&str]| process::run(Command::new("docker").args(words).current_dir(out));
    // Each image has a tag for this version, and one that moves with every release.
    let kinds = [("latest", VERSION.to_owned()), ("minio", format!("{VERSION}-minio"))];
    let name_for = |tag: &str, it: Processor| format!("{repository}:{tag}-{}", it.debian_name());

    for processor in Processor::ALL {
        docker(&[
            "load",
            "--input",
            &format!("ferrozone-{VERSION}-images-{}.tar", processor.name()),
        ])?;
        for (moving, fixed) in &kinds {
            docker(&["tag", &format!("ferrozone:{moving}"), &name_for(fixed, processor)])?;
            docker(&["push", &name_for(fixed, processor)])?;
        }
    }
    for (moving, fixed) in &kinds {
        let [first, second] = Processor::ALL.map(|processor| name_for(fixed, processor));
        for list in [fixed.as_str(), moving].map(|tag| format!("{repository}:{tag}")) {
            docker(&["buildx", "imagetools", "create", "--tag", &list, &first, &second])?;
        }
    }
    Ok(())
}

//! `ferrozone disk replace`: lets the server format an empty directory, and waits for that if the
//! server is running.
//!
//! The command only leaves a marker file. That has no effect unless the server's user can read it
//! and write to the directory, so root succeeds only if it knows that user.

use std::path::{Path, PathBuf};
use std::time::Duration;

use admin_api::ErrorResponse;
use anyhow::Context;
use clap::Args;
use node::config::{Config, STORE_ON_MINIO_DRIVE};
use node::disks::ReplacementSite;
use serde_json::json;

use super::local_config;
use crate::connection::ConnectionArgs;
use crate::connection::registry::{directories_of_server_on, is_locked};
use crate::output::print_result;
use crate::owner::{Owner, is_root};

const PACKAGE_CONFIG: &str = "/etc/ferrozone/node.toml";

/// How long to wait for a running server to format the disk. It checks every second.
const FORMAT_TIMEOUT: Duration = Duration::from_secs(30);

/// Arguments of `ferrozone disk replace`.
#[derive(Debug, Args)]
pub(super) struct ReplaceArgs {
    /// The mount point, as it appears in the server's configuration.
    dir: PathBuf,
    /// Use the directory even if no disk appears to be mounted there, or its server is not found.
    #[arg(long)]
    force: bool,
}

pub(super) async fn run(connection: &ConnectionArgs, args: ReplaceArgs) -> anyhow::Result<()> {
    let registered = directories_of_server_on(&args.dir);
    let mut known = registered.clone().map_or_else(|| connection.named_directories(), Ok)?;
    if known.is_empty() {
        known = directories_of_package(&args.dir).unwrap_or_default();
    }
    let site = ReplacementSite::find(&args.dir, &known).await?;

    // A server that another user has started is not registered for this one, but locks its disks.
    let is_in_use = |disk: &PathBuf| is_locked(&disk.join("lock")) == Some(true);
    let is_running =
        registered.is_some() || (site.listed.is_some() && site.store.iter().any(is_in_use));

    // A store on MinIO's volume uses a subdirectory of each disk, which a new disk lacks.
    let inner = std::path::absolute(&args.dir)?.join(STORE_ON_MINIO_DRIVE);
    let is_inner = is_running && known.iter().chain(&site.listed).any(|it| *it == inner);
    let dir = if is_inner { &inner } else { &args.dir };
    let is_missing = dir.ends_with(STORE_ON_MINIO_DRIVE) && !dir.exists();
    if !is_missing {
        node::disks::check_replacement(dir)?;
    }

    known.extend(site.store.iter().cloned());
    let owner = Owner::of_store(&known).or_else(|| Owner::of(dir).or_else(|| Owner::of(&args.dir)));
    let owner = owner.filter(|owner| is_root() && !owner.is_root());
    if !args.force {
        check_site(connection, &args.dir, &site, owner, !known.is_empty())?;
    }

    if is_missing {
        std::fs::create_dir(dir).with_context(|| format!("create {}", dir.display()))?;
    }
    // A new file system belongs to root, and the server could not write to it.
    if let Some(owner) = owner {
        owner.take(dir)?;
        owner.switch()?;
    }
    node::disks::allow_replacement(dir)?;

    let path = dir.display();
    let text = if is_running {
        wait_until_formatted(dir).await?;
        format!("The server has formatted {path}. To follow the rebuild, run: ferrozone status\n")
    } else {
        format!(
            "Marked {path} as a replacement. No running server that uses it was found. The server \
             formats it at its next start, or within seconds if it is running. Until then, \
             deleting the file `replace` there undoes this.\n"
        )
    };
    let text = text
        + "Keep the old disk until the status is healthy. It may have the only copy of some data.\n";
    print_result(connection.json, &json!({"dir": dir, "is_formatted": is_running}), &text)
}

/// Fails if no disk is mounted at `dir`, or if root cannot tell whether the marker would have any
/// effect. `owner` is the server's user, if the command must switch to it.
fn check_site(
    connection: &ConnectionArgs,
    dir: &Path,
    site: &ReplacementSite,
    owner: Option<Owner>,
    has_store: bool,
) -> anyhow::Result<()> {
    let mut config = local_config(connection)?;
    if let Some(home) = owner.and_then(Owner::home) {
        let home = ("HOME".to_owned(), home.to_string_lossy().into_owned());
        config.state_dir = Config::load(None, [home].into_iter())?.state_dir;
    }

    let is_of_root = |disk: &PathBuf| Owner::of(disk).is_some_and(Owner::is_root);
    let is_server_known = has_store
        || owner.is_some()
        || site.is_recorded(&config)
        || (!site.neighbors.is_empty() && site.neighbors.iter().all(is_of_root));

    let path = dir.display();
    let message = match site.missing_disk(&config) {
        Some(why) => format!(
            "{path} does not appear to be a disk: {why}. Nothing was changed. Mount the new disk \
             there. To store data on that file system instead, add --force"
        ),
        None if is_root() && !is_server_known => format!(
            "no server that uses {path} was found, so its user is unknown. Nothing was changed. \
             Specify another of its disks with --data-dir DIR, or its configuration with --config \
             FILE. If it runs as root, add --force"
        ),
        None => return Ok(()),
    };
    Err(ErrorResponse::conflict(message).into())
}

async fn wait_until_formatted(dir: &Path) -> Result<(), ErrorResponse> {
    let is_formatted = async {
        while !node::disks::is_formatted(dir) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(FORMAT_TIMEOUT, is_formatted).await.map_err(|_| {
        let message = format!(
            "{} is marked as a replacement, but the server has not formatted it within {} s. For \
             the reason, run: ferrozone status",
            dir.display(),
            FORMAT_TIMEOUT.as_secs()
        );
        ErrorResponse::new("unavailable", message)
    })
}

/// Returns the directories of the Debian package's service, if `dir` is one of them.
fn directories_of_package(dir: &Path) -> Option<Vec<PathBuf>> {
    let package = ConnectionArgs::of_files(Some(PACKAGE_CONFIG.into()), None);
    let (directories, dir) = (package.named_directories().ok()?, std::path::absolute(dir).ok()?);
    directories.contains(&dir).then_some(directories)
}

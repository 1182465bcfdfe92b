//! The everyday commands for buckets and objects, from `mb` to `rb`. They work with any S3 server.
//!
//! Code map:
//! * `files`: what is in a folder;
//! * `copy`: which files become which objects; `sync` and `compare`: what differs between two
//!   places;
//! * `steps`: copies and moves several files or objects at once; `transfer`: one of them;
//! * `mirror`: copies from another server, with versions; `restore`: makes older versions current;
//! * `snapshot`: Ferrozone's snapshots. It shares `selector` and `restore_report` with `restore`;
//! * `share`: presigned URLs; `du`: sums of a listing; `stat`: the properties of an object;
//! * `watch`: the changes of a bucket, which only Ferrozone tells.
//!
//! Not here: the settings of buckets (`bucket`), volumes and links (`sh`).

mod compare;
mod copy;
mod du;
mod files;
mod mirror;
mod point_in_time;
mod restore;
mod restore_report;
mod selector;
mod share;
pub(crate) mod snapshot;
mod stat;
mod steps;
mod sync;
mod transfer;
mod watch;

use std::process::ExitCode;

use anyhow::{anyhow, ensure};
use clap::Args;
use s3_client::{ListRequest, S3Client, Versioning};
use serde::Serialize;
use serde_json::json;

use crate::address::S3Address;
use crate::connection::ConnectionArgs;
use crate::output::{self, not_found, print, print_result, write_out};
use crate::show::{count, printable, size};
use crate::snapshot_client::SnapshotClient;

pub(crate) use self::copy::{CpArgs, MvArgs};
pub(crate) use self::du::DuArgs;
pub(crate) use self::mirror::MirrorArgs;
pub(crate) use self::restore::{RestoreArgs, UndeleteArgs, restore, undelete};
pub(crate) use self::share::ShareArgs;
pub(crate) use self::stat::{StatArgs, stat};
pub(crate) use self::sync::SyncArgs;
pub(crate) use self::watch::{WatchArgs, watch};

const MB_EXAMPLES: &str = "\
Examples:
  ferrozone mb s3://photos
  ferrozone mb s3://photos --endpoint https://s3.example.com";
const RB_EXAMPLES: &str = "\
Examples:
  ferrozone rb s3://photos                  # only if it is empty
  ferrozone rb s3://photos --force          # with everything in it, for good";
const LS_EXAMPLES: &str = "\
Examples:
  ferrozone ls                              # buckets
  ferrozone ls s3://photos/2026/            # folders and objects in a folder
  ferrozone ls -r s3://photos | grep jpg    # everything below
  ferrozone ls --versions s3://photos/cat.jpg";
const CAT_EXAMPLES: &str = "\
Examples:
  ferrozone cat s3://logs/today.txt | grep error";
const RM_EXAMPLES: &str = "\
Examples:
  ferrozone rm s3://photos/cat.jpg
  ferrozone rm -r s3://photos/2025          # the folder 2025/, but not 2025-old/ or 2025.zip
  ferrozone rm -r s3://photos --dry-run     # only say what would be deleted
  ferrozone rm s3://photos/cat.jpg --version-id ID

With versioning or snapshots, deleted objects can come back: see \"ferrozone undelete --help\".";

/// Arguments of `ferrozone mb`.
#[derive(Debug, Args)]
#[command(after_help = MB_EXAMPLES)]
pub(crate) struct MbArgs {
    /// s3://BUCKET
    bucket: S3Address,
    #[command(flatten)]
    server: ConnectionArgs,
}

/// Arguments of `ferrozone rb`.
#[derive(Debug, Args)]
#[command(after_help = RB_EXAMPLES)]
pub(crate) struct RbArgs {
    /// s3://BUCKET
    bucket: S3Address,
    /// Delete everything in it first, for good: all objects, their versions and delete markers.
    /// Scheduled snapshots go too. A link to a snapshot is only removed.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    server: ConnectionArgs,
}

/// Arguments of `ferrozone ls`.
#[derive(Debug, Args)]
#[command(after_help = LS_EXAMPLES)]
pub(crate) struct LsArgs {
    /// s3://BUCKET or s3://BUCKET/PREFIX [default: list the buckets]
    place: Option<S3Address>,
    /// Also show what is below folders.
    #[arg(short, long)]
    recursive: bool,
    /// Show all versions and delete markers, the newest first, also below folders.
    #[arg(long, requires = "place")]
    versions: bool,
    #[command(flatten)]
    server: ConnectionArgs,
}

/// Arguments of `ferrozone cat`.
#[derive(Debug, Args)]
#[command(after_help = CAT_EXAMPLES)]
pub(crate) struct CatArgs {
    /// s3://BUCKET/KEY
    object: S3Address,
    #[command(flatten)]
    server: ConnectionArgs,
}

/// Arguments of `ferrozone rm`.
#[derive(Debug, Args)]
#[command(after_help = RM_EXAMPLES)]
pub(crate) struct RmArgs {
    /// s3://BUCKET/KEY, or with --recursive s3://BUCKET or s3://BUCKET/FOLDER
    object: S3Address,
    /// Delete everything below a folder.
    #[arg(short, long)]
    recursive: bool,
    /// Only say what would be deleted.
    #[arg(long)]
    dry_run: bool,
    /// Delete only this version of the object, for good.
    #[arg(long, value_name = "ID", conflicts_with = "recursive")]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    version_id: Option<String>,
    #[command(flatten)]
    server: ConnectionArgs,
}

/// Makes a bucket.
pub(crate) async fn mb(args: MbArgs) -> anyhow::Result<ExitCode> {
    let bucket = args.bucket.require_bucket()?;
    let server = args.server.server()?;
    server.s3_client()?.create_bucket(bucket, Some(&server.region())).await?;

    let text = format!("made bucket {}\n", args.bucket);
    print_result(args.server.json, &json!({ "bucket": bucket }), &text)?;
    Ok(ExitCode::SUCCESS)
}

/// Removes a bucket.
pub(crate) async fn rb(args: RbArgs) -> anyhow::Result<ExitCode> {
    let bucket = args.bucket.require_bucket()?;
    let client = args.server.s3_client()?;
    let mut deletion = Deletion::new(&client, bucket, false, args.server.json);

    // A link to a snapshot has no objects of its own.
    let snapshots = SnapshotClient { s3: &client, bucket };
    if args.force && snapshots.link_source().await.is_none() {
        snapshot::require_removable(snapshots).await?;
        match client.bucket_versioning(bucket).await? {
            Versioning::Unversioned => deletion.delete_folder("").await?,
            Versioning::Enabled | Versioning::Suspended => deletion.delete_all_versions().await?,
        }
        ensure!(
            deletion.report.failed == 0,
            "{} was not removed, because it is not empty",
            args.bucket
        );
    }

    client.delete_bucket(bucket).await?;
    let result = json!({"bucket": bucket, "deleted": deletion.report.deleted});
    print_result(args.server.json, &result, &format!("removed bucket {}\n", args.bucket))?;
    Ok(ExitCode::SUCCESS)
}

/// Lists buckets, or objects and folders, or versions.
pub(crate) async fn ls(args: LsArgs) -> anyhow::Result<ExitCode> {
    let (client, is_json) = (args.server.s3_client()?, args.server.json);
    let Some(place) = args.place else {
        for bucket in client.list_buckets().await? {
            let entry = json!({"bucket": bucket.name, "created": bucket.creation_date});
            let line =
                || format!("{}  s3://{}\n", when(&bucket.creation_date), printable(&bucket.name));
            write_out(output::format(is_json, &entry, line)?.as_bytes())?;
        }
        return Ok(ExitCode::SUCCESS);
    };

    let is_empty = match args.versions {
        true => list_versions(&client, &place, is_json).await?,
        false => list_objects(&client, &place, args.recursive, is_json).await?,
    };
    if is_empty && !place.key.is_empty() {
        return Err(no_such_prefix(&place));
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints the objects and folders below a prefix. Returns whether there are none.
async fn list_objects(
    client: &S3Client,
    place: &S3Address,
    is_recursive: bool,
    is_json: bool,
) -> anyhow::Result<bool> {
    let delimiter = (!is_recursive).then(|| "/".to_owned());
    let request = ListRequest { prefix: place.key.clone(), delimiter, ..ListRequest::default() };
    let mut pages = client.list_pages(&place.bucket, request);

    let mut is_empty = true;
    while let Some(page) = pages.next().await? {
        let mut text = String::new();
        for folder in &page.common_prefixes {
            let line = || format!("{:19}  {:>10}  {}\n", "", "folder", printable(folder));
            text += &output::format(is_json, &json!({ "prefix": folder }), line)?;
        }
        for object in &page.objects {
            let entry = json!({
                "key": object.key, "size_bytes": object.size_bytes, "etag": object.etag,
                "last_modified": object.last_modified,
            });
            text += &output::format(is_json, &entry, || {
                let (modified, bytes) = (when(&object.last_modified), size(object.size_bytes));
                format!("{modified:19}  {bytes:>10}  {}\n", printable(&object.key))
            })?;
        }
        is_empty &= text.is_empty();
        write_out(text.as_bytes())?;
    }
    Ok(is_empty)
}

/// Prints the versions and delete markers below a prefix. Returns whether there are none.
async fn list_versions(
    client: &S3Client,
    place: &S3Address,
    is_json: bool,
) -> anyhow::Result<bool> {
    let mut pages = client.version_pages(&place.bucket, &place.key);
    let mut is_empty = true;
    while let Some(page) = pages.next().await? {
        let mut text = String::new();
        for version in &page {
            let entry = json!({
                "key": version.key, "size_bytes": version.size_bytes, "etag": version.etag,
                "last_modified": version.last_modified, "version_id": version.version_id,
                "is_latest": version.is_latest, "is_delete_marker": version.is_delete_marker,
            });
            text += &output::format(is_json, &entry, || {
                let bytes = match version.is_delete_marker {
                    true => "deleted".to_owned(),
                    false => size(version.size_bytes),
                };
                let latest = if version.is_latest { "latest" } else { "" };
                let (id, key) = (printable(&version.version_id), printable(&version.key));
                let modified = when(&version.last_modified);
                format!("{modified:19}  {bytes:>10}  {id:32}  {latest:6}  {key}\n")
            })?;
        }
        is_empty &= text.is_empty();
        write_out(text.as_bytes())?;
    }
    Ok(is_empty)
}

fn no_such_prefix(place: &S3Address) -> anyhow::Error {
    not_found(format!("no key in {} begins with {:?}", place.bucket, place.key))
}

/// Prints the content of an object.
pub(crate) async fn cat(args: CatArgs) -> anyhow::Result<ExitCode> {
    args.object.require_key()?;
    let client = args.server.s3_client()?;
    transfer::fetch(&client, &args.object, write_out).await?;
    Ok(ExitCode::SUCCESS)
}

/// Deletes one object, or all below a folder.
pub(crate) async fn rm(args: RmArgs) -> anyhow::Result<ExitCode> {
    let (client, is_json) = (args.server.s3_client()?, args.server.json);
    let S3Address { bucket, key } = &args.object;
    let mut deletion = Deletion::new(&client, bucket, args.dry_run, is_json);

    if args.recursive {
        let folder = S3Address::new(bucket, &args.object.folder());
        deletion.delete_folder(&folder.key).await?;
        let DeletionReport { deleted, failed, .. } = deletion.report;
        if deleted + failed == 0 && !folder.key.is_empty() && !is_json {
            eprintln!("ferrozone: nothing was deleted, because there is no folder {folder}");
        }
    } else {
        args.object.require_key()?;
        deletion.delete_one(key, args.version_id.as_deref()).await?;
    }

    print_result(is_json, &deletion.report, "")?;
    let failed = deletion.report.failed;
    ensure!(failed == 0, "{} could not be deleted", count(failed, "object"));
    Ok(ExitCode::SUCCESS)
}

/// Copies files and objects.
pub(crate) async fn cp(args: CpArgs) -> anyhow::Result<ExitCode> {
    copy::cp(args).await
}

/// Makes a place like another one.
pub(crate) async fn sync(args: SyncArgs) -> anyhow::Result<ExitCode> {
    sync::run(args).await
}

/// Copies from another server.
pub(crate) async fn mirror(args: MirrorArgs) -> anyhow::Result<ExitCode> {
    mirror::run(args).await
}

/// Moves files and objects.
pub(crate) async fn mv(args: MvArgs) -> anyhow::Result<ExitCode> {
    copy::mv(args).await
}

/// Says how much objects take.
pub(crate) async fn du(args: DuArgs) -> anyhow::Result<ExitCode> {
    du::run(args).await
}

/// Makes a presigned URL.
pub(crate) async fn share(args: ShareArgs) -> anyhow::Result<ExitCode> {
    share::run(args).await
}

/// Deletes objects or versions in a bucket, and reports each.
struct Deletion<'a> {
    client: &'a S3Client,
    bucket: &'a str,
    is_json: bool,
    report: DeletionReport,
}

/// What a command deleted, or would delete.
#[derive(Debug, Serialize)]
struct DeletionReport {
    dry_run: bool,
    deleted: u64,
    failed: u64,
}

impl<'a> Deletion<'a> {
    fn new(client: &'a S3Client, bucket: &'a str, dry_run: bool, is_json: bool) -> Self {
        Self { client, bucket, is_json, report: DeletionReport { dry_run, deleted: 0, failed: 0 } }
    }

    /// Deletes one object or version. The server's error becomes that of the command.
    async fn delete_one(&mut self, key: &str, version_id: Option<&str>) -> anyhow::Result<()> {
        if !self.report.dry_run {
            match version_id {
                Some(id) => self.client.delete_version(self.bucket, key, id).await?,
                None => self.client.delete_object(self.bucket, key).await?,
            };
        }
        self.record(&[(key, version_id)])
    }

    /// Deletes every object below a prefix.
    async fn delete_folder(&mut self, prefix: &str) -> anyhow::Result<()> {
        let request = ListRequest { prefix: prefix.to_owned(), ..ListRequest::default() };
        let mut pages = self.client.list_pages(self.bucket, request);
        while let Some(page) = pages.next().await? {
            self.delete(page.objects.iter().map(|object| (&*object.key, None)).collect()).await?;
        }
        Ok(())
    }

    /// Deletes all versions and delete markers.
    async fn delete_all_versions(&mut self) -> anyhow::Result<()> {
        let mut pages = self.client.version_pages(self.bucket, "");
        while let Some(page) = pages.next().await? {
            let versions = page.iter().map(|version| (&*version.key, Some(&*version.version_id)));
            self.delete(versions.collect()).await?;
        }
        Ok(())
    }

    /// Deletes objects, or the versions that are named. Those that remain are reported and counted.
    async fn delete(&mut self, mut objects: Vec<(&str, Option<&str>)>) -> anyhow::Result<()> {
        if !self.report.dry_run {
            for failure in self.client.delete_objects(self.bucket, &objects).await? {
                let id = failure.version_id.as_deref();
                objects.retain(|(key, own)| failure.key != *key || (own.is_some() && id != *own));

                let (object, code) = (shown(self.bucket, &failure.key, id), &failure.code);
                output::report(&anyhow!("{object} remains: {} ({code})", failure.message));
                self.report.failed += 1;
            }
        }
        self.record(&objects)
    }

    fn record(&mut self, objects: &[(&str, Option<&str>)]) -> anyhow::Result<()> {
        self.report.deleted += objects.len() as u64;
        if self.is_json {
            return Ok(());
        }

        let done = if self.report.dry_run { "would delete" } else { "deleted" };
        let lines =
            objects.iter().map(|(key, id)| format!("{done} {}\n", shown(self.bucket, key, *id)));
        print(&lines.collect::<String>())
    }
}

/// Returns the printable address of an object or of one of its versions.
fn shown(bucket: &str, key: &str, version_id: Option<&str>) -> String {
    let version = version_id.map(|id| format!(" version {}", printable(id))).unwrap_or_default();
    format!("{}{version}", S3Address::new(bucket, key))
}

/// Turns the server's `2026-12-17T20:31:05.000Z` into `2026-12-17 20:31:05`.
fn when(timestamp: &str) -> String {
    timestamp.get(..19).unwrap_or(timestamp).replace('T', " ")
}

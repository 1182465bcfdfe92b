//! The everyday commands for buckets and objects, from `mb` to `rb`. They work with any S3 server.
//!
//! Code map:
//! * `files`: what is in a folder; `file_state`: whether one has changed; `destination`: where a
//!   download goes;
//! * `copy`: which files become which objects; `sync` and `compare`: what differs between two
//!   places. They use `exclude`, `sort` and `proofs`;
//! * `source`, `attributes`: which version `cp` reads, and the metadata that it sets;
//! * `delete`: `rm` and `rb`;
//! * `steps`: copies and moves several files or objects at once; `transfer`: one of them;
//! * `mirror`: copies from another server, with versions; `restore`: makes older versions current;
//! * `snapshot`: Ferrozone's snapshots. It shares `selector` and `restore_report` with `restore`;
//! * `share`: presigned URLs; `du`: sums of a listing;
//! * `watch`: the changes of a bucket, which only Ferrozone tells.
//!
//! Not here: the settings of buckets (`bucket`).

mod attributes;
mod compare;
mod copy;
mod delete;
mod destination;
mod du;
mod exclude;
mod file_state;
mod files;
mod mirror;
mod proofs;
mod restore;
mod restore_report;
mod selector;
mod share;
pub(crate) mod snapshot;
mod sort;
mod source;
mod steps;
mod sync;
mod transfer;
mod watch;

use std::process::ExitCode;

use clap::Args;
use s3_client::{Error, ListRequest, S3Client};
use serde_json::json;

use self::source::SourceArgs;
use crate::address::{S3Address, parse_bucket_address};
use crate::connection::ConnectionArgs;
use crate::output::{self, not_found, print_result, write_out};
use crate::show::{printable, server_time, size};

pub(crate) use self::copy::{CpArgs, MvArgs};
pub(crate) use self::delete::{RbArgs, RmArgs, delete_bucket, rb, rm};
pub(crate) use self::du::DuArgs;
pub(crate) use self::mirror::{
    ImportTarget, ImportVerification, MinioDirectories, MinioSecrets, MirrorArgs, MirrorOutcome,
    import_minio, is_target_full, verify_minio_import,
};
pub(crate) use self::restore::{RestoreArgs, UndeleteArgs, restore, undelete};
pub(crate) use self::share::ShareArgs;
pub(crate) use self::sync::SyncArgs;
pub(crate) use self::watch::{WatchArgs, watch};

const MB_EXAMPLES: &str = "\
Examples:
  ferrozone mb s3://photos
  ferrozone mb s3://photos --endpoint https://s3.example.com";
const LS_EXAMPLES: &str = "\
Examples:
  ferrozone ls                              # buckets
  ferrozone ls s3://photos/2026/            # folders and objects in a folder
  ferrozone ls -r s3://photos | grep jpg    # everything below
  ferrozone ls --versions s3://photos/cat.jpg
  ferrozone ls s3://photos --snapshot monday";
const CAT_EXAMPLES: &str = "\
Examples:
  ferrozone cat s3://logs/today.txt | grep error";

/// Arguments of `ferrozone mb`.
#[derive(Debug, Args)]
#[command(after_help = MB_EXAMPLES)]
pub(crate) struct MbArgs {
    /// s3://BUCKET, or the name alone.
    #[arg(value_parser = parse_bucket_address)]
    bucket: S3Address,
    #[command(flatten)]
    server: ConnectionArgs,
}

/// Arguments of `ferrozone ls`.
#[derive(Debug, Args)]
#[command(after_help = LS_EXAMPLES)]
pub(crate) struct LsArgs {
    /// s3://BUCKET or s3://BUCKET/PREFIX [default: list the buckets]
    place: Option<S3Address>,
    /// List recursively.
    #[arg(short, long)]
    recursive: bool,
    /// List all versions and delete markers recursively, newest first.
    #[arg(long, requires = "place")]
    versions: bool,
    /// List the contents of this snapshot of the bucket.
    #[arg(long, value_name = "NAME", requires = "place", conflicts_with = "versions")]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    snapshot: Option<String>,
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
    source: SourceArgs,
    #[command(flatten)]
    server: ConnectionArgs,
}

pub(crate) async fn mb(args: MbArgs) -> anyhow::Result<ExitCode> {
    create_bucket(&args.server, &args.bucket).await?;
    Ok(ExitCode::SUCCESS)
}

/// Creates a bucket, or reports that the caller already has it.
pub(crate) async fn create_bucket(
    connection: &ConnectionArgs,
    address: &S3Address,
) -> anyhow::Result<()> {
    let bucket = address.require_bucket()?;
    let server = connection.server()?;
    let client = server.s3_client()?;

    // In us-east-1, CreateBucket also succeeds for a bucket that the caller already owns.
    let existed = match client.head_bucket(bucket).await {
        Ok(()) => Some(true),
        Err(error) if error.is_not_found() => Some(false),
        Err(Error::S3(_)) => {
            client.list_buckets().await.ok().map(|own| own.iter().any(|it| it.name == bucket))
        }
        Err(error) => return Err(error.into()),
    };
    let existed = match client.create_bucket(bucket, Some(&server.region())).await {
        Err(Error::S3(error)) if error.code == "BucketAlreadyOwnedByYou" => Some(true),
        outcome => outcome.map(|()| existed)?,
    };

    let text = match existed {
        Some(false) => format!("created bucket {address}\n"),
        Some(true) => format!("bucket {address} already exists\n"),
        None => format!("created bucket {address}, unless it already existed\n"),
    };
    let result = json!({"bucket": bucket, "is_new": existed.map(|existed| !existed)});
    print_result(connection.json, &result, &text)
}

/// Lists the caller's buckets.
pub(crate) async fn list_buckets(connection: &ConnectionArgs) -> anyhow::Result<()> {
    for bucket in connection.s3_client()?.list_buckets().await? {
        let entry = json!({"bucket": bucket.name, "created": bucket.creation_date});
        let line = || {
            format!("{}  s3://{}\n", server_time(&bucket.creation_date), printable(&bucket.name))
        };
        write_out(output::format(connection.json, &entry, line)?.as_bytes())?;
    }
    Ok(())
}

/// Lists buckets, or objects and folders, or versions.
pub(crate) async fn ls(args: LsArgs) -> anyhow::Result<ExitCode> {
    let Some(place) = &args.place else {
        list_buckets(&args.server).await?;
        return Ok(ExitCode::SUCCESS);
    };

    let client = args.server.s3_client()?;
    let is_empty = match args.versions {
        true => list_versions(&client, place, args.server.json).await?,
        false => list_objects(&client, place, &args).await?,
    };
    if is_empty && !place.key.is_empty() {
        return Err(no_such_prefix(place));
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints the objects and folders below a prefix. Returns whether there are none.
async fn list_objects(client: &S3Client, place: &S3Address, args: &LsArgs) -> anyhow::Result<bool> {
    if args.snapshot.is_some() {
        source::require_snapshots(client, &place.bucket).await?;
    }
    let is_json = args.server.json;
    let request = ListRequest {
        prefix: place.key.clone(),
        delimiter: (!args.recursive).then(|| "/".to_owned()),
        snapshot: args.snapshot.clone(),
        ..ListRequest::default()
    };
    let mut pages = client.list_pages(&place.bucket, request);

    let mut is_empty = true;
    while let Some(page) = pages.next().await? {
        let mut text = String::new();
        for folder in &page.common_prefixes {
            let line = || format!("{:23}  {:>10}  {}\n", "", "folder", printable(folder));
            text += &output::format(is_json, &json!({ "prefix": folder }), line)?;
        }
        for object in &page.objects {
            let entry = json!({
                "key": object.key, "size_bytes": object.size_bytes, "etag": object.etag,
                "last_modified": object.last_modified,
            });
            text += &output::format(is_json, &entry, || {
                let (modified, bytes) =
                    (server_time(&object.last_modified), size(object.size_bytes));
                format!("{modified:23}  {bytes:>10}  {}\n", printable(&object.key))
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
                let modified = server_time(&version.last_modified);
                format!("{modified:23}  {bytes:>10}  {id:32}  {latest:6}  {key}\n")
            })?;
        }
        is_empty &= text.is_empty();
        write_out(text.as_bytes())?;
    }
    Ok(is_empty)
}

fn no_such_prefix(place: &S3Address) -> anyhow::Error {
    not_found(format!("no key in {} starts with {:?}", place.bucket, place.key))
}

/// Prints the content of an object.
pub(crate) async fn cat(args: CatArgs) -> anyhow::Result<ExitCode> {
    args.object.require_key()?;
    let client = args.server.s3_client()?;
    args.source.check(&client, &args.object.bucket).await?;
    transfer::fetch(&client, &args.object, &args.source.revision(), write_out).await?;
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

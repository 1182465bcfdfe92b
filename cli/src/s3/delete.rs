//! `ferrozone rm` and `ferrozone rb`.
//!
//! S3 reports success for the deletion of a key that does not exist, and in a versioned bucket even
//! writes a delete marker for it. So `rm s3://b/taxes`, where `taxes/` is a folder, would seem to work
//! and delete nothing. `rm` therefore looks the object up first.

use std::io::IsTerminal;
use std::process::ExitCode;

use admin_api::ErrorResponse;
use anyhow::{anyhow, ensure};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use s3_client::{Error, ListRequest, S3Client, VersionEntry, Versioning};
use serde::Serialize;
use serde_json::json;

use super::snapshot;
use crate::address::{S3Address, parse_bucket_address};
use crate::connection::ConnectionArgs;
use crate::output::{self, is_agreed, not_found, print, print_result, usage};
use crate::s3::sort::KEY_SEARCH_MAX;
use crate::show::{count, printable, quoted, size};
use crate::snapshot_client::SnapshotClient;

/// Number of keys that the confirmation lists.
const PREVIEW_KEYS: usize = 10;
/// The confirmation stops counting at this many objects, so that it appears within seconds.
const PREVIEW_COUNT_MAX: u64 = 100_000;

const RB_EXAMPLES: &str = "\
Examples:
  ferrozone rb s3://photos                  # only if it is empty
  ferrozone rb s3://photos --force          # with all its contents, permanently";
const RM_EXAMPLES: &str = "\
Examples:
  ferrozone rm s3://photos/cat.jpg
  ferrozone rm -r s3://photos/2025          # the folder 2025/, but not 2025-old/ or 2025.zip
  ferrozone rm -r s3://photos --dry-run     # list what would be deleted
  ferrozone rm s3://photos/cat.jpg --version-id ID

Unless the bucket has versioning enabled, a recursive deletion asks for confirmation. Scripts must
pass --force. To enable versioning, run \"ferrozone bucket versioning s3://BUCKET on\". To restore
objects from versions or snapshots, see \"ferrozone undelete --help\".";

/// Arguments of `ferrozone rb`.
#[derive(Debug, Args)]
#[command(after_help = RB_EXAMPLES)]
pub(crate) struct RbArgs {
    /// s3://BUCKET. Without --force, the name alone is enough.
    #[arg(value_parser = BucketArgument::parse)]
    bucket: BucketArgument,
    /// Permanently delete all objects, versions and scheduled snapshots first. For a link, only
    /// the link is deleted.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    server: ConnectionArgs,
}

#[derive(Debug, Clone)]
struct BucketArgument {
    address: S3Address,
    /// Whether it was given without `s3://`, so that the user may have meant a local folder.
    is_bare_name: bool,
}

impl BucketArgument {
    fn parse(text: &str) -> Result<Self, String> {
        let is_bare_name = text.parse::<S3Address>().is_err();
        Ok(Self { address: parse_bucket_address(text)?, is_bare_name })
    }
}

/// Arguments of `ferrozone rm`.
#[derive(Debug, Args)]
#[command(after_help = RM_EXAMPLES)]
pub(crate) struct RmArgs {
    /// s3://BUCKET/KEY, or with --recursive s3://BUCKET or s3://BUCKET/FOLDER
    object: S3Address,
    /// Delete all objects in a folder or bucket.
    #[arg(short, long)]
    recursive: bool,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    force: bool,
    /// List what would be deleted, without deleting it.
    #[arg(long)]
    dry_run: bool,
    /// Permanently delete this version of the object.
    #[arg(long, value_name = "ID", conflicts_with = "recursive")]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    version_id: Option<String>,
    #[command(flatten)]
    server: ConnectionArgs,
}

pub(crate) async fn rb(args: RbArgs) -> anyhow::Result<ExitCode> {
    let BucketArgument { address, is_bare_name } = args.bucket;
    if args.force && is_bare_name {
        return Err(usage(format!(
            "--force requires an s3:// address. Nothing was deleted. To permanently delete the \
             bucket and all its objects, run `ferrozone rb {address} --force` with the same \
             connection options"
        )));
    }

    delete_bucket(&args.server, &address, args.force).await?;
    Ok(ExitCode::SUCCESS)
}

/// Deletes a bucket, and with `force` its contents.
pub(crate) async fn delete_bucket(
    connection: &ConnectionArgs,
    address: &S3Address,
    force: bool,
) -> anyhow::Result<()> {
    let bucket = address.require_bucket()?;
    let client = connection.s3_client()?;
    let mut deletion = Deletion::new(&client, bucket, false, connection.json);

    // A link is deleted however full it is. Emptying it first would empty its source.
    match client.delete_bucket(bucket).await {
        Err(Error::S3(error)) if force && error.status == 409 => {
            snapshot::require_removable(SnapshotClient { s3: &client, bucket }).await?;
            match client.bucket_versioning(bucket).await? {
                Versioning::Unversioned => deletion.delete_folder("").await?,
                Versioning::Enabled | Versioning::Suspended => {
                    deletion.delete_all_versions().await?
                }
            }
            ensure!(
                deletion.report.failed == 0,
                "{address} was not deleted, because it is not empty"
            );
            client.delete_bucket(bucket).await?;
        }
        outcome => outcome?,
    }

    let result = json!({"bucket": bucket, "deleted": deletion.report.deleted});
    print_result(connection.json, &result, &format!("deleted bucket {address}\n"))
}

pub(crate) async fn rm(args: RmArgs) -> anyhow::Result<ExitCode> {
    let (client, is_json) = (args.server.s3_client()?, args.server.json);
    let mut deletion = Deletion::new(&client, &args.object.bucket, args.dry_run, is_json);

    if args.recursive {
        let folder = S3Address::new(&args.object.bucket, &args.object.folder());
        if args.force || args.dry_run || confirm(&client, &folder).await? {
            deletion.delete_folder(&folder.key).await?;
        }
        let DeletionReport { deleted, failed, .. } = deletion.report;
        if deleted + failed == 0 && !folder.key.is_empty() && !is_json {
            eprintln!("ferrozone: nothing was deleted, because there is no folder {folder}");
        }
    } else {
        args.object.require_key()?;
        deletion.delete_one(&args.object, args.version_id.as_deref()).await?;
    }

    print_result(is_json, &deletion.report, "")?;
    let failed = deletion.report.failed;
    ensure!(failed == 0, "{} could not be deleted", count(failed, "object"));
    Ok(ExitCode::SUCCESS)
}

/// Asks before a recursive deletion that versioning cannot undo, and fails unless the user agrees.
/// Returns false if there is nothing to delete.
async fn confirm(client: &S3Client, folder: &S3Address) -> anyhow::Result<bool> {
    let bucket = &folder.bucket;
    let consequence = match client.bucket_versioning(bucket).await {
        Ok(Versioning::Enabled) => return Ok(true),
        Ok(_) => "Versioning is not enabled, so only objects in a snapshot can be restored",
        Err(Error::S3(error)) if matches!(error.status.as_u16(), 403 | 501) => {
            "The bucket's versioning state cannot be read, so this may be permanent"
        }
        Err(error) => return Err(error.into()),
    };

    let (mut objects, mut bytes, mut names) = (0, 0, Vec::new());
    let request = ListRequest { prefix: folder.key.clone(), ..ListRequest::default() };
    let mut pages = client.list_pages(bucket, request);
    while objects < PREVIEW_COUNT_MAX
        && let Some(page) = pages.next().await?
    {
        objects += page.objects.len() as u64;
        bytes += page.objects.iter().map(|object| object.size_bytes).sum::<u64>();
        let first = page.objects.iter().take(PREVIEW_KEYS - names.len());
        names.extend(first.map(|object| format!("  {}\n", printable(&object.key))));
    }
    if objects == 0 {
        return Ok(false);
    }

    let preview = format!(
        "This deletes {}{} ({}) in {folder}:\n{}{}{consequence}.",
        if objects >= PREVIEW_COUNT_MAX { "at least " } else { "" },
        count(objects, "object"),
        size(bytes),
        names.concat(),
        if objects > names.len() as u64 { "  ...\n" } else { "" },
    );
    if !std::io::stdin().is_terminal() {
        let message = format!("nothing was deleted. {preview} Add --force to confirm");
        return Err(ErrorResponse::conflict(message).into());
    }
    match is_agreed(&format!("{preview}\nType yes to delete them: "))? {
        true => Ok(true),
        false => Err(ErrorResponse::conflict("cancelled; nothing was deleted").into()),
    }
}

/// Returns whether an object or version exists, or `None` if the caller may not find out.
async fn exists(
    client: &S3Client,
    object: &S3Address,
    version_id: Option<&str>,
) -> Result<Option<bool>, Error> {
    let version = VersionEntry {
        key: object.key.clone(),
        version_id: version_id.unwrap_or_default().to_owned(),
        ..VersionEntry::default()
    };
    let error = match client.head_version(&object.bucket, &version).await {
        Ok(_) => return Ok(Some(true)),
        Err(error) => error,
    };
    match error.s3().map(|response| response.status.as_u16()) {
        Some(404) => Ok(Some(false)),
        // The version is a delete marker.
        Some(405) if version_id.is_some() => Ok(Some(true)),
        // HEAD fails without read permission or the SSE-C key, and for a corrupt object.
        Some(_) => listed(client, object, version_id).await,
        None => Err(error),
    }
}

/// Like [`exists`], but uses a listing.
async fn listed(
    client: &S3Client,
    object: &S3Address,
    version_id: Option<&str>,
) -> Result<Option<bool>, Error> {
    let search = async {
        let Some(id) = version_id else {
            return Ok(first_keys(client, object, KEY_SEARCH_MAX).await?.contains(&object.key));
        };
        let mut pages = client.version_pages(&object.bucket, &object.key);
        while let Some(page) = pages.next().await? {
            if page.iter().any(|it| it.key == object.key && it.version_id == id) {
                return Ok(true);
            }
            if page.last().is_some_and(|it| it.key != object.key) {
                break;
            }
        }
        Ok(false)
    };
    match search.await {
        Err(Error::S3(_)) => Ok(None),
        found => found.map(Some),
    }
}

/// Returns the first `max` keys that start with an address.
async fn first_keys(
    client: &S3Client,
    prefix: &S3Address,
    max: usize,
) -> Result<Vec<String>, Error> {
    let max_keys = u32::try_from(max).ok();
    let request = ListRequest { prefix: prefix.key.clone(), max_keys, ..ListRequest::default() };
    let (mut pages, mut keys) = (client.list_pages(&prefix.bucket, request), Vec::new());
    while keys.len() < max
        && let Some(page) = pages.next().await?
    {
        keys.extend(page.objects.into_iter().map(|object| object.key));
    }
    Ok(keys)
}

/// Fails if an address is a folder that contains objects.
async fn reject_folder(client: &S3Client, address: &S3Address) -> anyhow::Result<()> {
    let folder = S3Address::new(&address.bucket, &address.folder());
    let keys = match first_keys(client, &folder, 2).await {
        Err(Error::S3(error)) if error.status == 403 => return Ok(()),
        keys => keys?,
    };
    if keys.iter().all(|key| *key == address.key) {
        return Ok(());
    }
    Err(usage(format!(
        "{address} is a folder, and nothing was deleted. To delete its contents, run: ferrozone rm \
         -r {}",
        quoted(&address.to_string())
    )))
}

/// Deletes objects or versions in a bucket, and reports each.
struct Deletion<'a> {
    client: &'a S3Client,
    bucket: &'a str,
    is_json: bool,
    report: DeletionReport,
}

/// What a command deleted, or would delete.
#[derive(Debug, Default, Serialize)]
struct DeletionReport {
    dry_run: bool,
    deleted: u64,
    failed: u64,
    /// Whether the caller may neither read nor list the object, so that it may not have existed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    unverified: bool,
}

impl<'a> Deletion<'a> {
    fn new(client: &'a S3Client, bucket: &'a str, dry_run: bool, is_json: bool) -> Self {
        Self { client, bucket, is_json, report: DeletionReport { dry_run, ..Default::default() } }
    }

    /// Deletes one object or version, which must exist. The server's error becomes that of the command.
    async fn delete_one(
        &mut self,
        object: &S3Address,
        version_id: Option<&str>,
    ) -> anyhow::Result<()> {
        let S3Address { bucket, key } = object;
        let exists = exists(self.client, object, version_id).await?;
        if version_id.is_none() && (exists == Some(false) || object.is_folder()) {
            reject_folder(self.client, object).await?;
        }
        if exists == Some(false) {
            return Err(not_found(format!("{} does not exist", shown(bucket, key, version_id))));
        }

        if !self.report.dry_run {
            match version_id {
                Some(id) => self.client.delete_version(bucket, key, id).await?,
                None => self.client.delete_object(bucket, key).await?,
            };
        }
        if exists.is_none() {
            self.report.unverified = true;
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
                output::report(&anyhow!("{object} was not deleted: {} ({code})", failure.message));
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
        let caveat = if self.report.unverified { ", if it existed" } else { "" };
        let lines = objects
            .iter()
            .map(|(key, id)| format!("{done} {}{caveat}\n", shown(self.bucket, key, *id)));
        print(&lines.collect::<String>())
    }
}

/// Returns the printable address of an object or of one of its versions.
fn shown(bucket: &str, key: &str, version_id: Option<&str>) -> String {
    let version = version_id.map(|id| format!(" version {}", printable(id))).unwrap_or_default();
    format!("{}{version}", S3Address::new(bucket, key))
}

//! `ferrozone mb | ls | du | cp | mv | sync | mirror | cat | rm | rb | share`: S3 commands for any
//! endpoint.
//!
//! Objects are addressed as `s3://bucket/key`. Without an endpoint the commands use the server
//! whose data directory is in the working directory, so that a newcomer can store an object without
//! any settings.
//!
//! Exit codes: 0 success; 1 failure, explained on standard error; 130 interrupted.
//!
//! Code map:
//! * `address`: `s3://` and paths; `files`: what is in a folder;
//! * `copy`: which files become which objects; `sync` and `compare`: what differs between two
//!   places;
//! * `steps`: copies and moves several files or objects at once; `transfer`: one of them;
//! * `mirror`: copies from another server, with versions;
//! * `share`: presigned URLs; `du`: sums of a listing.
//!
//! Not here: volumes, the root user's view and older versions (`sh`).

mod address;
mod compare;
mod copy;
mod du;
mod files;
mod mirror;
mod share;
mod steps;
mod sync;
mod transfer;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, bail};
use clap::Args;
use futures_util::TryStreamExt;
use http_client::{ClientTls, TrustStore};
use node::Endpoints;
use node::files::read_json;
use s3_client::{Config, Credentials, Endpoint, ListRequest, S3Client, Versioning};

use self::address::{Address, S3Address};
use crate::connection::{authority, certified_name};
use crate::data_dir::DATA_DIR_DEFAULT;
use crate::show::{printable, size};

pub(crate) use self::copy::{CpArgs, MvArgs};
pub(crate) use self::du::DuArgs;
pub(crate) use self::mirror::MirrorArgs;
pub(crate) use self::share::ShareArgs;
pub(crate) use self::sync::SyncArgs;

/// Connections of one command. Twice the number of concurrent copies, because a large file sends
/// several parts at once.
const CONNECTIONS: usize = 16;
/// Exit code of an interrupted program, as in shells.
const EXIT_INTERRUPTED: u8 = 130;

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
  ferrozone ls -r s3://photos | grep jpg    # everything below";
const CAT_EXAMPLES: &str = "\
Examples:
  ferrozone cat s3://logs/today.txt | grep error";
const RM_EXAMPLES: &str = "\
Examples:
  ferrozone rm s3://photos/cat.jpg
  ferrozone rm -r s3://photos/2025          # the folder 2025/, but not 2025-old/ or 2025.zip
  ferrozone rm -r s3://photos --dry-run     # only say what would be deleted
  ferrozone rm s3://photos/cat.jpg --version-id ID

In a bucket with versioning, deleted objects can come back: see \"ferrozone sh key undelete \
--help\".";

/// The server to use, and the credentials for it.
#[derive(Debug, Args)]
pub(crate) struct EndpointArgs {
    /// Data directory of a server on this machine. Its address and root credentials are used
    /// [default: ./ferrozone-data, if no endpoint is given].
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// URL of the server. Needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the environment.
    #[arg(long, value_name = "URL", env = "AWS_ENDPOINT_URL", conflicts_with = "data_dir")]
    endpoint: Option<String>,
    /// Authorities that signed the server's certificate [default: the machine's].
    #[arg(long, value_name = "PEM", env = "AWS_CA_BUNDLE")]
    ca: Option<PathBuf>,
}

impl EndpointArgs {
    fn client(&self) -> anyhow::Result<S3Client> {
        Ok(self.connect()?.0)
    }

    /// Returns a client, and the region that it signs for.
    fn connect(&self) -> anyhow::Result<(S3Client, String)> {
        let (url, credentials, region, key_file) = match (&self.endpoint, &self.data_dir) {
            (Some(url), _) => {
                (url.clone(), credentials_of_environment()?, region_of_environment(), None)
            }
            (None, given) => {
                let dir = given.as_deref().unwrap_or(Path::new(DATA_DIR_DEFAULT));
                let endpoints: Option<Endpoints> = read_json(&Endpoints::file(dir))?;
                let endpoints =
                    endpoints.filter(|endpoints| !endpoints.s3.is_empty()).with_context(|| {
                        format!(
                            "no S3 server has run in {}: name its directory by --data-dir, or \
                             set AWS_ENDPOINT_URL, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
                            dir.display()
                        )
                    })?;
                let root = Endpoints::credentials(dir)?;
                let credentials =
                    Credentials::new(root.access_key.clone(), root.secret_key.clone());
                (endpoints.s3, credentials, Some(endpoints.region), Some(dir.join("cluster.json")))
            }
        };

        client_of(&url, credentials, region, self.ca.clone(), key_file.as_deref())
    }
}

/// Returns a client of the server at `url`, and the region that it signs for. The server's
/// certificate is checked by `ca`, else by the authority beside the cluster's key file, else by
/// those that the machine trusts.
pub(crate) fn client_of(
    url: &str,
    credentials: Credentials,
    region: Option<String>,
    ca: Option<PathBuf>,
    key_file: Option<&Path>,
) -> anyhow::Result<(S3Client, String)> {
    let endpoint: Endpoint = url.parse()?;
    let tls: Option<Arc<dyn ClientTls>> = match endpoint.is_https() {
        true => {
            let authority = authority(ca, None, key_file)?;
            let address = url.parse().with_context(|| format!("read the address {url}"))?;
            Some(TrustStore::open(&authority, Some(certified_name(&address, None)?))?)
        }
        false => None,
    };

    let defaults = Config::new(endpoint);
    let region = region.unwrap_or(defaults.region.clone());
    let config = Config {
        credentials: Some(credentials),
        region: region.clone(),
        tls,
        connections: CONNECTIONS,
        ..defaults
    };
    Ok((S3Client::new(config), region))
}

fn credentials_of_environment() -> anyhow::Result<Credentials> {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let (Some(access_key), Some(secret_key)) =
        (variable("AWS_ACCESS_KEY_ID"), variable("AWS_SECRET_ACCESS_KEY"))
    else {
        bail!("an endpoint needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the environment");
    };
    let credentials = Credentials::new(access_key, secret_key);
    Ok(match variable("AWS_SESSION_TOKEN") {
        Some(token) => credentials.with_session_token(token),
        None => credentials,
    })
}

fn region_of_environment() -> Option<String> {
    ["AWS_REGION", "AWS_DEFAULT_REGION"].iter().find_map(|name| std::env::var(name).ok())
}

/// Arguments of `ferrozone mb`.
#[derive(Debug, Args)]
#[command(after_help = MB_EXAMPLES)]
pub(crate) struct MbArgs {
    /// s3://BUCKET
    bucket: S3Address,
    #[command(flatten)]
    server: EndpointArgs,
}

/// Arguments of `ferrozone rb`.
#[derive(Debug, Args)]
#[command(after_help = RB_EXAMPLES)]
pub(crate) struct RbArgs {
    /// s3://BUCKET
    bucket: S3Address,
    /// Delete everything in it first, for good: all objects, their versions and delete markers.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    server: EndpointArgs,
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
    #[command(flatten)]
    server: EndpointArgs,
}

/// Arguments of `ferrozone cat`.
#[derive(Debug, Args)]
#[command(after_help = CAT_EXAMPLES)]
pub(crate) struct CatArgs {
    /// s3://BUCKET/KEY
    object: S3Address,
    #[command(flatten)]
    server: EndpointArgs,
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
    version_id: Option<String>,
    #[command(flatten)]
    server: EndpointArgs,
}

/// Makes a bucket.
pub(crate) async fn mb(args: MbArgs) -> anyhow::Result<ExitCode> {
    let bucket = args.bucket.require_bucket()?;
    let (client, region) = args.server.connect()?;
    client.create_bucket(bucket, Some(&region)).await?;
    print(&format!("made bucket {}\n", args.bucket))?;
    Ok(ExitCode::SUCCESS)
}

/// Removes a bucket.
pub(crate) async fn rb(args: RbArgs) -> anyhow::Result<ExitCode> {
    let bucket = args.bucket.require_bucket()?;
    let client = args.server.client()?;

    if args.force {
        let is_empty = match client.bucket_versioning(bucket).await? {
            Versioning::Unversioned => delete_all(&client, &args.bucket).await?,
            Versioning::Enabled | Versioning::Suspended => {
                delete_all_versions(&client, bucket).await?
            }
        };
        if !is_empty {
            eprintln!("ferrozone: {} was not removed, because it is not empty", args.bucket);
            return Ok(ExitCode::FAILURE);
        }
    }

    client.delete_bucket(bucket).await?;
    print(&format!("removed bucket {}\n", args.bucket))?;
    Ok(ExitCode::SUCCESS)
}

/// Lists buckets, or objects and folders.
pub(crate) async fn ls(args: LsArgs) -> anyhow::Result<ExitCode> {
    let client = args.server.client()?;
    let Some(place) = args.place else {
        for bucket in client.list_buckets().await? {
            let line =
                format!("{}  s3://{}\n", when(&bucket.creation_date), printable(&bucket.name));
            write_out(line.as_bytes())?;
        }
        return Ok(ExitCode::SUCCESS);
    };

    let delimiter = (!args.recursive).then(|| "/".to_owned());
    let request = ListRequest { prefix: place.key.clone(), delimiter, ..ListRequest::default() };
    let mut pages = client.list_pages(&place.bucket, request);
    let mut is_empty = true;
    while let Some(page) = pages.next().await? {
        let mut text = String::new();
        for folder in &page.common_prefixes {
            text += &format!("{:19}  {:>10}  {}\n", "", "folder", printable(folder));
        }
        for object in &page.objects {
            let (modified, bytes) = (when(&object.last_modified), size(object.size_bytes));
            text += &format!("{modified:19}  {bytes:>10}  {}\n", printable(&object.key));
        }
        is_empty &= text.is_empty();
        write_out(text.as_bytes())?;
    }

    if is_empty && !place.key.is_empty() {
        bail!("no key in {} begins with {:?}", place.bucket, place.key);
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints the content of an object.
pub(crate) async fn cat(args: CatArgs) -> anyhow::Result<ExitCode> {
    args.object.require_key()?;
    let client = args.server.client()?;
    transfer::fetch(&client, &args.object, write_out).await?;
    Ok(ExitCode::SUCCESS)
}

/// Deletes one object, or all below a folder.
pub(crate) async fn rm(args: RmArgs) -> anyhow::Result<ExitCode> {
    let client = args.server.client()?;
    if args.recursive {
        let folder = S3Address::new(&args.object.bucket, &copy::folder_of(&args.object));
        if copy::is_missing(&client, &folder).await? {
            eprintln!("ferrozone: nothing was deleted, because there is no folder {folder}");
            return Ok(ExitCode::SUCCESS);
        }

        if args.dry_run {
            let mut objects = copy::objects(&client, &folder);
            while let Some(object) = objects.try_next().await? {
                write_out(
                    format!("would delete {}\n", shown(&folder.bucket, &object.key, None))
                        .as_bytes(),
                )?;
            }
            return Ok(ExitCode::SUCCESS);
        }

        let is_whole = delete_all(&client, &folder).await?;
        return Ok(if is_whole { ExitCode::SUCCESS } else { ExitCode::FAILURE });
    }

    args.object.require_key()?;
    if args.dry_run {
        let object = shown(&args.object.bucket, &args.object.key, args.version_id.as_deref());
        print(&format!("would delete {object}\n"))?;
        return Ok(ExitCode::SUCCESS);
    }

    if args.version_id.is_some() {
        let version = (args.object.key.as_str(), args.version_id.as_deref());
        let is_deleted = delete(&client, &args.object.bucket, &[version]).await?;
        return Ok(if is_deleted { ExitCode::SUCCESS } else { ExitCode::FAILURE });
    }

    client.delete_object(&args.object.bucket, &args.object.key).await?;
    print(&format!("deleted {}\n", args.object))?;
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

/// Deletes every object below an address. Returns false if some remain, after reporting each of
/// them.
async fn delete_all(client: &S3Client, place: &S3Address) -> anyhow::Result<bool> {
    let mut is_whole = true;
    let mut pages = client.list_pages(
        &place.bucket,
        ListRequest { prefix: place.key.clone(), ..ListRequest::default() },
    );
    while let Some(page) = pages.next().await? {
        let objects: Vec<_> =
            page.objects.iter().map(|object| (object.key.as_str(), None)).collect();
        is_whole &= delete(client, &place.bucket, &objects).await?;
    }
    Ok(is_whole)
}

/// Deletes all versions and delete markers in a bucket. Returns false if some remain, after
/// reporting each.
async fn delete_all_versions(client: &S3Client, bucket: &str) -> anyhow::Result<bool> {
    let mut is_whole = true;
    let mut pages = client.version_pages(bucket, "");
    while let Some(page) = pages.next().await? {
        let versions: Vec<_> = page
            .iter()
            .map(|version| (version.key.as_str(), Some(version.version_id.as_str())))
            .collect();
        is_whole &= delete(client, bucket, &versions).await?;
    }
    Ok(is_whole)
}

/// Deletes objects, or the versions that are named, and reports each. Returns false if some remain.
async fn delete(
    client: &S3Client,
    bucket: &str,
    objects: &[(&str, Option<&str>)],
) -> anyhow::Result<bool> {
    let failures = client.delete_objects(bucket, objects).await?;

    let is_deleted = |(key, version_id): &&(&str, Option<&str>)| {
        !failures.iter().any(|failure| {
            failure.key == *key
                && (version_id.is_none() || failure.version_id.as_deref() == *version_id)
        })
    };
    let text: String = objects
        .iter()
        .filter(is_deleted)
        .map(|(key, version_id)| format!("deleted {}\n", shown(bucket, key, *version_id)))
        .collect();
    print(&text)?;

    for failure in &failures {
        let object = shown(bucket, &failure.key, failure.version_id.as_deref());
        eprintln!("ferrozone: {object} remains: {} ({})", failure.message, failure.code);
    }
    Ok(failures.is_empty())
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

/// Reports on standard output what was done. If the reader has closed it (`| head`), the work goes
/// on unreported.
fn print(text: &str) -> anyhow::Result<()> {
    match std::io::stdout().lock().write_all(text.as_bytes()) {
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(()),
        outcome => outcome.context("write to standard output"),
    }
}

/// Writes what was asked for to standard output. If the reader has closed it (`| head`), the
/// program ends quietly, as other programs do. So a command that changes anything uses [`print()`]
/// instead.
pub(crate) fn write_out(bytes: &[u8]) -> anyhow::Result<()> {
    match std::io::stdout().lock().write_all(bytes) {
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => std::process::exit(0),
        outcome => outcome.context("write to standard output"),
    }
}

/// Parses the source or the target of a copy.
fn parse_address(text: &str) -> Result<Address, String> {
    text.parse()
}

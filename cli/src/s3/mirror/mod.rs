//! `ferrozone mirror`: moves buckets from another S3 server or from the directories of a stopped
//! MinIO, and the users of a MinIO.
//!
//! The target itself says how far an earlier run came, and what was copied before (`record`). So a
//! killed run is continued by the same command, on any machine.
//!
//! Code map: `bucket` has the passes over one bucket. They use the crate `mirror` (which
//! versions are missing, and copying them), `delete`, `properties` (what a listing does not show),
//! `settings` and `quota`. `cleanup` undoes what was changed only for copying. `minio` imports users
//! and translates policies. `source` finds the other server, and `directories` reads MinIO's files
//! in its place. `run` has the order of a whole run, which the drop-in mode starts through
//! `embedded`. `read_back` compares the content of imported versions.
//!
//! Invariant: whatever is not copied or cannot be compared counts as a difference, unless the user
//! chose to ignore it.

mod bucket;
mod cleanup;
mod delete;
mod directories;
mod embedded;
mod minio;
mod options;
mod properties;
mod quota;
mod read_back;
mod record;
mod report;
mod run;
mod server_settings;
mod settings;
mod source;

use std::cell::RefCell;
use std::path::PathBuf;
use std::process::ExitCode;
use std::str::FromStr;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use mirror::remote::RemoteBucket;
use s3_client::S3Client;

use self::bucket::MirrorRun;
pub(crate) use self::bucket::is_target_full;
use self::cleanup::Cleanup;
pub(crate) use self::directories::{MinioDirectories, MinioSecrets};
pub(crate) use self::embedded::{ImportTarget, import_minio};
use self::minio::IamExport;
use self::options::{MirrorOptions, MirrorTarget};
pub(crate) use self::read_back::{ImportVerification, verify_minio_import};
pub(crate) use self::report::MirrorOutcome;
use self::report::{MirrorReport, ReportFormat};
use self::run::import_users;
use self::source::{MirrorSource, SourceArgs, ferrozone_created};
use super::steps;
use super::transfer::TransferOptions;
use crate::address::S3Address;
use crate::connection::{ConnectionArgs, is_same_port};
use crate::output::usage;

/// How long a request is repeated while its server throttles. A migration runs unattended.
const PATIENCE: Duration = Duration::from_mins(15);

const EXAMPLES: &str = "\
Examples:
  export SOURCE_ACCESS_KEY_ID=... SOURCE_SECRET_ACCESS_KEY=...
  ferrozone mirror --source-endpoint https://minio.example.com s3://     # all your buckets
  ferrozone mirror --source-profile old s3://photos s3://pictures        # under another name
  ferrozone mirror --source-profile old s3://photos/2026/ --dry-run      # a folder
  ferrozone mirror --source-profile old --iam old-iam-info.zip           # MinIO's users
  ferrozone mirror --from-minio /mnt/disk{1..4}                          # a stopped MinIO
  ferrozone mirror s3://photos --from-minio /mnt/disk{1..4}              # one of its buckets

s3:// means only the caller's own buckets, as the source lists them. Name the buckets of other
users one by one, or run the command with their access keys.

--from-minio never changes MinIO's files. Without a bucket, it imports all buckets, and the users,
groups, policies and service accounts. Set MINIO_KMS_SECRET_KEY, MINIO_ROOT_USER and
MINIO_ROOT_PASSWORD, or their _FILE variants, as they were set for MinIO.

Versions and delete markers are copied in their order, with metadata, tags, encryption, object
locks, storage classes and times. The settings of the bucket follow, such as its policy. What
others wrote in the target is never covered or deleted, and what they deleted or retagged there is
reported instead of copied again. An interrupted run continues when the same command is given again.
Run it once more when clients have stopped writing to the old server.

The report names all that is left behind, such as objects with SSE-C, objects with SSE-KMS whose
key the target lacks, and ACLs.

Exit codes: 0 the target has all that the source has; 1 it does not, and the report says what
differs. A dry run exits with 1 if it finds something that a real run would leave.";

/// Arguments of `ferrozone mirror`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct MirrorArgs {
    /// s3:// for all your own buckets, s3://BUCKET or s3://BUCKET/FOLDER
    #[arg(required_unless_present_any = ["iam", "from_minio"])]
    source: Option<MirrorScope>,
    /// s3://, s3://BUCKET or s3://BUCKET/FOLDER [default: the same as the source]. Missing buckets
    /// are created.
    #[arg(conflicts_with = "iam")]
    target: Option<MirrorScope>,
    /// Import users, groups, policies and access keys from the file of
    /// `mc admin cluster iam export`.
    #[arg(long, value_name = "ZIP")]
    iam: Option<PathBuf>,
    /// Copy from the data directories of a stopped MinIO: all its drives, in any order.
    #[arg(long, value_name = "DIR", num_args = 1..)]
    #[arg(conflicts_with_all = ["iam", "source_endpoint", "source_profile", "source_ca"])]
    from_minio: Vec<PathBuf>,
    #[command(flatten)]
    options: MirrorOptions,
    #[command(flatten)]
    from: SourceArgs,
    #[command(flatten)]
    server: ConnectionArgs,
}

/// What to mirror.
#[derive(Debug, Clone)]
enum MirrorScope {
    AllBuckets,
    Keys(S3Address),
}

impl FromStr for MirrorScope {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "s3://" {
            return Ok(Self::AllBuckets);
        }
        let mut location: S3Address = text.parse()?;
        if !location.key.is_empty() {
            location.key = location.folder();
        }
        Ok(Self::Keys(location))
    }
}

pub(super) async fn run(args: MirrorArgs) -> anyhow::Result<ExitCode> {
    // A wrong file or key must not show only after hours of copying.
    let directories = open_directories(&args.from_minio).await?;
    let (export, scope) = match (&directories, &args.source) {
        (Some(directories), None) => {
            let advice = "nothing was imported (`mirror s3:// --from-minio` omits the users)";
            (Some(directories.iam().await.context(advice)?), Some(MirrorScope::AllBuckets))
        }
        _ => (args.iam.as_deref().map(IamExport::open).transpose()?, args.source.clone()),
    };
    let server = match directories.is_none() && (scope.is_some() || args.from.is_given()) {
        true => Some(args.from.server()?),
        false => None,
    };
    let source = directories.as_ref().map(MirrorSource::Directories);
    let source = source.or(server.as_ref().map(MirrorSource::Server));

    // Only the import of users cannot do without the admin API.
    let (s3, region) =
        (args.server.s3_client()?.with_patience(PATIENCE), args.server.server()?.region());
    let admin = match args.server.admin_client() {
        Err(error) if export.is_some() => return Err(error),
        admin => admin,
    };
    let target = &MirrorTarget { s3: &s3, admin: admin.as_ref(), region: &region };

    let (options, cleanup) = (&args.options, &Cleanup::default());
    let outcome = steps::run(&args.server, TransferOptions::resumable(), async |transfers| {
        let format = if args.server.json { ReportFormat::Json } else { ReportFormat::Text };
        let report = &MirrorReport::new(options.dry_run, format, transfers.bar.clone());
        if export.is_some() {
            target.admin()?.call(admin_api::GetAccount { account: None }).await?;
        }

        let mirror = async {
            if let (Some(source), Some(scope)) = (source, &scope) {
                let locations =
                    locations(source, scope, args.target.as_ref(), args.server.json).await?;
                if let Some(server) = &server
                    && let Some((from, _)) = locations.iter().find(|(from, to)| overlaps(from, to))
                {
                    require_two_servers(&server.client, target.s3, &from.bucket).await?;
                }

                let (is_from_minio, provided_key) = (export.is_some(), RefCell::default());
                MirrorRun {
                    args: options,
                    source,
                    target,
                    is_from_minio,
                    provided_key,
                    report,
                    cleanup,
                }
                .mirror_all(&locations)
                .await?;
            }

            // The keys begin to work when the data is there.
            if let Some(export) = &export {
                import_users(options, export, source, target.admin()?, report).await?;
            }
            anyhow::Ok(())
        };
        let mirrored = mirror.await;
        let printed = report.print_deferred_notes();
        mirrored.and(printed)?;
        Ok(if report.finish()? { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    })
    .await;

    // This has work only after an interruption.
    let cleaned = cleanup.run(target).await;
    outcome.and_then(|code| cleaned.map(|()| code))
}

/// Opens the directories of `--from-minio`, if it was given.
async fn open_directories(paths: &[PathBuf]) -> anyhow::Result<Option<MinioDirectories>> {
    if paths.iter().any(|path| path.to_string_lossy().starts_with("s3://")) {
        return Err(usage("specify buckets before --from-minio, which accepts only directories"));
    }
    if paths.is_empty() {
        return Ok(None);
    }
    crate::minio_env::apply()?;
    MinioDirectories::open(paths, MinioSecrets::of_environment()?).await.map(Some)
}

/// Returns whether one location contains the other, if both are on one server.
fn overlaps(from: &S3Address, to: &S3Address) -> bool {
    from.bucket == to.bucket && (from.key.starts_with(&to.key) || to.key.starts_with(&from.key))
}

/// Fails if both clients call the same server, where a key would equal itself or copies would be
/// copied again. `bucket` is a bucket that is both a source and a target.
async fn require_two_servers(
    source: &S3Client,
    target: &S3Client,
    bucket: &str,
) -> anyhow::Result<()> {
    let [from, to] = [source, target].map(|client| client.endpoint().to_string());
    let advice = "specify the target with --endpoint or --data-dir, or unset AWS_ENDPOINT_URL";
    if is_same_port(&from, &to) || is_same_port(&to, &from) {
        return Err(usage(format!(
            "the source {from} and the target {to} are the same server, and one location contains \
             the other: {advice}"
        )));
    }

    // Different URLs can lead to one store: through a DNS alias, a proxy or another node. Ferrozone
    // reports a bucket's creation time in milliseconds, which identifies the bucket.
    let created = ferrozone_created(RemoteBucket { client: target, name: bucket }).await;
    if created.is_some()
        && created == ferrozone_created(RemoteBucket { client: source, name: bucket }).await
    {
        return Err(usage(format!(
            "the source {from} and the target {to} appear to be the same store, because \
             s3://{bucket} has the same creation time on both: {advice}. If one was started from a \
             copy of the other's disks, mirror to a bucket with another name"
        )));
    }
    Ok(())
}

/// Returns the buckets or folders to mirror, each with its target.
async fn locations(
    source: MirrorSource<'_>,
    from: &MirrorScope,
    to: Option<&MirrorScope>,
    is_json: bool,
) -> anyhow::Result<Vec<(S3Address, S3Address)>> {
    match (from, to.unwrap_or(from)) {
        (MirrorScope::Keys(from), MirrorScope::Keys(to)) => Ok(vec![(from.clone(), to.clone())]),
        (MirrorScope::AllBuckets, MirrorScope::AllBuckets) => {
            Ok(run::whole_buckets(&source.buckets(is_json).await?))
        }
        _ => Err(usage("s3:// means all buckets, so it can only be copied to s3://")),
    }
}

//! `ferrozone mirror`: moves buckets from another S3 server, and the users of a MinIO.
//!
//! The target itself says how far an earlier run came, so there is no other state, and a killed run
//! is continued by the same command.
//!
//! Code map: `bucket` has the passes over one bucket. They use the crate `mirror` (which
//! versions are missing, and copying them), `delete`, `properties` (what a listing does not show),
//! `settings` and `quota`. `cleanup` undoes what was changed only for copying. `minio` imports users
//! and translates policies. `source` finds the other server.
//!
//! Invariant: whatever is not copied or cannot be compared counts as a difference, unless the user
//! chose to ignore it.

mod bucket;
mod cleanup;
mod delete;
mod minio;
mod properties;
mod quota;
mod report;
mod settings;
mod source;

use std::path::PathBuf;
use std::process::ExitCode;
use std::str::FromStr;

use anyhow::Context;
use clap::Args;
use s3_client::S3Client;

use self::bucket::MirrorRun;
use self::cleanup::Cleanup;
use self::minio::{IamExport, IamImport};
use self::properties::Property;
use self::report::MirrorReport;
use self::source::SourceArgs;
use super::steps::{self, is_fatal};
use super::transfer::TransferOptions;
use crate::address::S3Address;
use crate::connection::{ConnectionArgs, is_same_port};
use crate::output::usage;
use crate::snapshot_client::buckets_without_links;

const EXAMPLES: &str = "\
Examples:
  export SOURCE_ACCESS_KEY_ID=... SOURCE_SECRET_ACCESS_KEY=...
  ferrozone mirror --source-endpoint https://minio.example.com s3://     # all your buckets
  ferrozone mirror --source-profile old s3://photos s3://pictures        # under another name
  ferrozone mirror --source-profile old s3://photos/2026/ --dry-run      # a folder
  ferrozone mirror --source-profile old --iam old-iam-info.zip           # MinIO's users

s3:// means only the caller's own buckets, as the source lists them. Name the buckets of other
users one by one, or run the command with their access keys.

Versions and delete markers are copied in their order, with metadata, tags, encryption, object
locks, storage classes and times. The settings of the bucket follow, such as its policy. What
others wrote in the target is never covered or deleted. An interrupted run continues when the same
command is given again. Run it once more when clients have stopped writing to the old server.

The report names all that is left behind, such as objects with SSE-C, objects with SSE-KMS whose
key the target lacks, and ACLs.

Exit codes: 0 the target has all that the source has; 1 it does not, and the report says what
differs. A dry run exits with 1 if it finds something that a real run would leave.";

/// Arguments of `ferrozone mirror`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct MirrorArgs {
    /// s3:// for all your own buckets, s3://BUCKET or s3://BUCKET/FOLDER
    #[arg(required_unless_present = "iam")]
    source: Option<MirrorScope>,
    /// s3://, s3://BUCKET or s3://BUCKET/FOLDER [default: the same as the source]. Missing buckets
    /// are created.
    #[arg(conflicts_with = "iam")]
    target: Option<MirrorScope>,
    /// Import users, groups, policies and access keys from the file of
    /// `mc admin cluster iam export`.
    #[arg(long, value_name = "ZIP")]
    iam: Option<PathBuf>,
    /// Show what would be done, without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Also remove what the source no longer has: copies that this command made, settings of
    /// buckets, legal holds and retentions in governance mode. Replace a bucket's policy and
    /// default retention if they differ. Imported keys are disabled.
    #[arg(long)]
    delete: bool,
    /// Do not count these as differences. Locks, times, storage classes, quotas and the settings of
    /// buckets are then not copied either.
    #[arg(long, value_name = "WHAT", value_delimiter = ',')]
    ignore: Vec<Property>,
    #[command(flatten)]
    from: SourceArgs,
    #[command(flatten)]
    server: ConnectionArgs,
}

impl MirrorArgs {
    fn wants(&self, property: Property) -> bool {
        !self.ignore.contains(&property)
    }

    fn wants_admin_actions(&self) -> bool {
        self.wants(Property::AdminActions)
    }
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
    let export = args.iam.as_deref().map(IamExport::open).transpose()?;
    let source = match args.source.is_some() || args.from.is_given() {
        true => Some(args.from.client()?),
        false => None,
    };
    let region = args.server.server()?.region();
    let api = export.as_ref().map(|_| args.server.admin_client()).transpose()?;

    let cleanup = &Cleanup::default();
    let outcome = steps::run(&args.server, TransferOptions::resumable(), async |transfers| {
        let report = &MirrorReport::new(args.dry_run, args.server.json, transfers.bar.clone());
        if let Some(api) = &api {
            api.call(admin_api::GetAccount { account: None }).await?;
        }

        if let (Some((source, _)), Some(scope)) = (&source, &args.source) {
            let target = &transfers.client;
            let run = MirrorRun { args: &args, source, target, region: &region, report, cleanup };
            let locations =
                locations(source, scope, args.target.as_ref(), args.server.json).await?;
            if locations.iter().any(|(from, to)| overlaps(from, to)) {
                require_two_servers(source, target)?;
            }

            for (from, to) in &locations {
                let outcome = run.mirror(from, to).await;
                let cleaned = cleanup.run(target, &args.server).await;
                match outcome.and(cleaned) {
                    Ok(()) => {}
                    // A server is unreachable, so the other buckets would fail too.
                    Err(error) if is_fatal(&error) => {
                        return Err(error.context(format!("mirror {from}")));
                    }
                    Err(error) => report.differs(from, to, &[format!("{error:#}")])?,
                }
            }
        }

        // The keys begin to work when the data is there.
        if let (Some(export), Some(api)) = (&export, &api) {
            // A key that MinIO accepts but does not export is its root user's.
            if let Some((source, _)) = &source {
                source.list_buckets().await.context("list the buckets of the source")?;
            }
            let root = source.as_ref().map(|(_, access_key)| access_key.as_str());
            let import =
                async { IamImport::new(&args, api, report).await?.run(export, root).await };
            import.await.context("the import of users stopped; the same command continues it")?;
        }
        Ok(if report.finish()? { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    })
    .await;

    // This has work only after an interruption.
    let cleaned = async { cleanup.run(&args.server.s3_client()?, &args.server).await }.await;
    outcome.and_then(|code| cleaned.map(|()| code))
}

/// Returns whether one location contains the other, if both are on one server.
fn overlaps(from: &S3Address, to: &S3Address) -> bool {
    from.bucket == to.bucket && (from.key.starts_with(&to.key) || to.key.starts_with(&from.key))
}

/// Fails if both clients call the same server, where a key would equal itself or copies would be
/// copied again.
fn require_two_servers(source: &S3Client, target: &S3Client) -> anyhow::Result<()> {
    let [source, target] = [source, target].map(|client| client.endpoint().to_string());
    if is_same_port(&source, &target) || is_same_port(&target, &source) {
        return Err(usage(format!(
            "the source {source} and the target {target} are the same server, and one location \
             contains the other: specify the target with --endpoint or --data-dir, or unset \
             AWS_ENDPOINT_URL"
        )));
    }
    Ok(())
}

/// Returns the buckets or folders to mirror, each with its target.
async fn locations(
    source: &S3Client,
    from: &MirrorScope,
    to: Option<&MirrorScope>,
    is_json: bool,
) -> anyhow::Result<Vec<(S3Address, S3Address)>> {
    match (from, to.unwrap_or(from)) {
        (MirrorScope::Keys(from), MirrorScope::Keys(to)) => Ok(vec![(from.clone(), to.clone())]),
        (MirrorScope::AllBuckets, MirrorScope::AllBuckets) => {
            let buckets = buckets_without_links(source, is_json).await;
            let buckets = buckets.context("list the buckets of the source")?;
            let location = |name: &str| (S3Address::new(name, ""), S3Address::new(name, ""));
            Ok(buckets.iter().map(|bucket| location(&bucket.name)).collect())
        }
        _ => Err(usage("s3:// means all buckets, so it can only be copied to s3://")),
    }
}

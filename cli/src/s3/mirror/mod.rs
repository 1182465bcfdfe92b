//! `ferrozone mirror`: brings buckets over from another S3 server, with versions, delete markers,
//! metadata, tags and encryption.
//!
//! Each bucket is gone through twice: first what is missing is copied, then both servers are listed
//! again and compared. The target itself says how far an earlier run came, so there is no other
//! state, and a killed run is continued by the same command. Several keys are copied at once, but
//! the versions of one key in their order.
//!
//! Code map: `history` compares the versions of a key; `properties` compares what a listing does
//! not show; `copy` copies a version; `source` finds the other server.
//!
//! Invariant: whatever is not copied or cannot be compared counts as a difference, unless the user
//! chose to ignore it.

mod copy;
mod history;
mod properties;
mod source;

use std::cell::RefCell;
use std::process::ExitCode;
use std::str::FromStr;

use anyhow::{Context, bail};
use clap::Args;
use futures_util::stream::{self, Stream};
use http::{HeaderMap, StatusCode};
use s3_client::{Error, S3Client, VersionEntry, Versioning};
use serde::Serialize;

use self::copy::VersionCopier;
use self::history::{
    HistoryPairs, HistoryReader, KeyHistory, MirrorPlan, TargetVersion, copies, id_of, plan,
};
use self::properties::{Property, PropertyComparison, RemoteBucket};
use self::source::SourceArgs;
use super::steps::{self, is_fatal, run_concurrently};
use super::transfer::Transfers;
use super::{ConnectionArgs, print};
use crate::address::S3Address;
use crate::show::{count, printable, size};

/// Maximum number of times that a key is looked at again because a copy failed.
const RETRIES_MAX: u32 = 3;
/// Maximum number of differences in a JSON report. The others are named on standard error.
const DIFFERENCES_MAX: usize = 1000;

const EXAMPLES: &str = "\
Examples:
  export SOURCE_ACCESS_KEY_ID=... SOURCE_SECRET_ACCESS_KEY=...
  ferrozone mirror --source-endpoint https://minio.example.com s3://                    \
    # all your buckets
  ferrozone mirror --source-endpoint http://ozone:9878 s3://photos s3://pictures        \
    # one, under another name
  ferrozone mirror --source-profile old s3://photos/2026/ --dry-run                     \
    # keys and URL from ~/.aws

s3:// means only the caller's own buckets, as the source lists them. Name the buckets of other \
users one by one, or run
the command with their keys.

Versions and delete markers are copied in their order, with metadata, tags and encryption. For \
SSE-KMS the target needs a
key of the same name. S3 cannot set the id and time of a version, so the copy has them as \
metadata, such as
source-last-modified. Nothing is deleted from the target, and what others wrote there is not \
covered. An interrupted run
continues when the same command is given again. Run it once more when clients have stopped to \
write to the old server.

These are not copied, and the report names each: object locks, ACLs, storage classes, policies and \
other settings of
buckets, objects with SSE-C, and tags or metadata that changed after the copy. Set them in the \
target, or use --ignore.

Exit codes: 0 the target has all that the source has; 1 it does not, and the report says what \
differs. A dry run exits
with 1 if it finds something that a real run would leave.";

/// Arguments of `ferrozone mirror`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct MirrorArgs {
    /// s3:// for all your own buckets, s3://BUCKET or s3://BUCKET/FOLDER
    source: MirrorScope,
    /// s3:// or s3://BUCKET or s3://BUCKET/FOLDER [default: as the source]. Missing buckets are
    /// made.
    target: Option<MirrorScope>,
    /// Only say what would be copied.
    #[arg(long)]
    dry_run: bool,
    /// Do not compare these, and do not count them as differences. "settings" are those of buckets.
    #[arg(long, value_name = "WHAT", value_delimiter = ',')]
    ignore: Vec<Property>,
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

/// What a run did, or would do.
#[derive(Debug, Default, Serialize)]
struct MirrorReport {
    dry_run: bool,
    buckets: u64,
    /// Versions and delete markers.
    copied: u64,
    copied_bytes: u64,
    /// Keys that needed no copy.
    unchanged: u64,
    /// Keys that only the target has.
    only_in_target: u64,
    /// Keys and buckets that differ at the end, or could not be compared.
    different: u64,
    differences: Vec<Difference>,
}

#[derive(Debug, Serialize)]
struct Difference {
    source: String,
    target: String,
    reason: String,
}

/// A run over one bucket, or over a folder in it.
struct Mirror<'a> {
    transfers: &'a Transfers,
    source: &'a S3Client,
    from: &'a S3Address,
    to: &'a S3Address,
    /// Whether versions of the source and of the target can be listed.
    lists_versions: (bool, bool),
    is_absent: bool,
    is_json: bool,
    comparison: PropertyComparison<'a>,
    report: &'a RefCell<MirrorReport>,
}

pub(super) async fn run(args: MirrorArgs) -> anyhow::Result<ExitCode> {
    let source = args.from.client()?;
    let region = args.server.server()?.region();

    steps::run(&args.server, true, async |transfers| {
        let report =
            RefCell::new(MirrorReport { dry_run: args.dry_run, ..MirrorReport::default() });
        let locations = match (&args.source, args.target.as_ref().unwrap_or(&args.source)) {
            (MirrorScope::Keys(from), MirrorScope::Keys(to)) => vec![(from.clone(), to.clone())],
            (MirrorScope::AllBuckets, MirrorScope::AllBuckets) => {
                let buckets =
                    source.list_buckets().await.context("list the buckets of the source")?;
                let location = |name: &str| (S3Address::new(name, ""), S3Address::new(name, ""));
                buckets.iter().map(|bucket| location(&bucket.name)).collect()
            }
            _ => bail!("s3:// names all buckets, so it can only be copied to s3://"),
        };

        for (from, to) in &locations {
            let mirrored = mirror(&args, &region, &source, transfers, from, to, &report).await;
            if let Err(error) = mirrored.with_context(|| format!("mirror {from}")) {
                // The server is unreachable, so the other buckets would fail too.
                if error
                    .chain()
                    .any(|cause| matches!(cause.downcast_ref(), Some(Error::Connect { .. })))
                {
                    return Err(error);
                }
                transfers.bar.suspend(|| eprintln!("ferrozone: {error:#}"));
                let line = report.borrow_mut().add_difference(
                    from,
                    to,
                    &[format!("{error:#}")],
                    args.server.json,
                );
                transfers.bar.suspend(|| print(&line))?;
            }
        }

        let report = report.borrow();
        let text =
            if args.server.json { serde_json::to_string(&*report)? + "\n" } else { report.text() };
        transfers.bar.suspend(|| print(&text))?;
        Ok(if report.different > 0 { ExitCode::FAILURE } else { ExitCode::SUCCESS })
    })
    .await
}

/// Mirrors one bucket, or a folder in it.
async fn mirror(
    args: &MirrorArgs,
    region: &str,
    source: &S3Client,
    transfers: &Transfers,
    from: &S3Address,
    to: &S3Address,
    report: &RefCell<MirrorReport>,
) -> anyhow::Result<()> {
    let target = &transfers.client;
    let state =
        versioning(source, &from.bucket).await.with_context(|| format!("look at {from}"))?;
    let present = match versioning(target, &to.bucket).await {
        Err(error) if error.is_not_found() => None,
        found => Some(found.with_context(|| format!("look at {to}"))?),
    };

    let is_versioned = state != Versioning::Unversioned;
    let needs_versioning = is_versioned && present != Some(Versioning::Enabled);
    let source_bucket = RemoteBucket { client: source, name: &from.bucket };
    let target_bucket = RemoteBucket { client: target, name: &to.bucket };
    let mut differences = Vec::new();

    if !args.dry_run {
        if present.is_none() {
            target
                .create_bucket(&to.bucket, Some(region))
                .await
                .with_context(|| format!("make {to}"))?;
            // If the setting cannot be read, the comparison of the buckets says so.
            if let Ok(Some(document)) = source_bucket.default_encryption().await
                && let Err(error) =
                    target.put_document(&to.bucket, "", &[("encryption", "")], document).await
            {
                differences.push(format!("the target refused the default encryption: {error}"));
            }
        }
        if needs_versioning {
            target.set_versioning(&to.bucket, true).await.context("enable versioning")?;
        }
    }

    let lists_versions = (
        is_versioned,
        needs_versioning || present.is_some_and(|state| state != Versioning::Unversioned),
    );
    let (is_absent, is_json) = (present.is_none() && args.dry_run, args.server.json);
    let comparison = PropertyComparison::new(source_bucket, target_bucket, &args.ignore).await;
    let mirror = Mirror {
        transfers,
        source,
        from,
        to,
        lists_versions,
        is_absent,
        is_json,
        comparison,
        report,
    };
    let bar = &transfers.bar;

    // What fails in the first pass is found to be missing in the second.
    run_concurrently(mirror.pairs(), bar, async |pair| mirror.reconcile(pair).await).await?;
    if run_concurrently(mirror.pairs(), bar, async |pair| mirror.verify(pair).await).await? > 0 {
        bail!("the comparison was not completed");
    }
    if state == Versioning::Suspended && !args.dry_run {
        target.set_versioning(&to.bucket, false).await.context("suspend versioning")?;
    }

    // The settings of a bucket are no part of a folder in it.
    if from.key.is_empty() {
        differences.extend(mirror.comparison.of_bucket(is_absent).await);
    }
    let line = report.borrow_mut().add_difference(from, to, &differences, is_json);
    bar.suspend(|| print(&line))?;
    report.borrow_mut().buckets += 1;
    Ok(())
}

/// Returns whether a bucket keeps versions. A server that does not know the question keeps none.
async fn versioning(client: &S3Client, bucket: &str) -> Result<Versioning, Error> {
    match client.bucket_versioning(bucket).await {
        Err(Error::Response(_)) => Ok(Versioning::Unversioned),
        Err(Error::S3(error)) if error.status == StatusCode::NOT_IMPLEMENTED => {
            Ok(Versioning::Unversioned)
        }
        found => found,
    }
}

impl Mirror<'_> {
    /// Lists both locations and matches their keys. Ends after an error.
    fn pairs(&self) -> impl Stream<Item = anyhow::Result<(KeyHistory, KeyHistory)>> {
        let source = HistoryReader::of(self.source, self.from, self.lists_versions.0);
        let target = match self.is_absent {
            true => HistoryReader::empty(self.to),
            false => HistoryReader::of(&self.transfers.client, self.to, self.lists_versions.1),
        };
        stream::unfold(Some(HistoryPairs::new(source, target)), async |pairs| {
            let mut pairs = pairs?;
            match pairs.next().await {
                Ok(pair) => pair.map(|pair| (Ok(pair), Some(pairs))),
                Err(error) => Some((Err(error.context("list the buckets")), None)),
            }
        })
    }

    fn locations(&self, name: &str) -> (S3Address, S3Address) {
        let below = |location: &S3Address| {
            S3Address::new(&location.bucket, &format!("{}{name}", location.key))
        };
        (below(self.from), below(self.to))
    }

    /// Copies the versions that the target lacks. Returns the line that reports it.
    async fn reconcile(
        &self,
        (source, target): (KeyHistory, KeyHistory),
    ) -> anyhow::Result<String> {
        if source.versions.is_empty() {
            self.report.borrow_mut().only_in_target += 1;
            return Ok(String::new());
        }

        let (from, to) = self.locations(&source.name);
        let mut present = target.versions;
        let mut copied = 0;
        for attempt in 0.. {
            let current = present.last().filter(|version| !version.is_delete_marker);
            let current = current.map(|version| version.etag.clone());
            let MirrorPlan { done, .. } = self.plan(&source.versions, present).await?;
            let missing = &source.versions[done..];
            if self.report.borrow().dry_run {
                missing.iter().for_each(|version| self.count(version));
                copied = missing.len() as u64;
                break;
            }

            match self.add(missing, &to, current, &mut copied).await {
                Ok(()) => break,
                Err(error) if attempt < RETRIES_MAX && may_have_changed(&error) => {
                    present = self.versions_of(&to).await?
                }
                Err(error) => return Err(error.context(format!("copy {from} to {to}"))),
            }
        }

        if copied == 0 {
            self.report.borrow_mut().unchanged += 1;
        }
        if copied == 0 || self.is_json {
            return Ok(String::new());
        }
        let done = if self.report.borrow().dry_run { "would copy " } else { "" };
        Ok(format!("{done}{from} -> {to} ({})\n", count(copied, "version")))
    }

    async fn add(
        &self,
        missing: &[VersionEntry],
        to: &S3Address,
        mut current: Option<String>,
        copied: &mut u64,
    ) -> anyhow::Result<()> {
        let (bucket, target) = (self.from.bucket.as_str(), &self.transfers.client);
        let copier = VersionCopier { source: self.source, bucket, target };
        for version in missing {
            self.transfers.bar.inc_length(version.size_bytes);
            current = copier.add(version, to, current.as_deref()).await?;
            self.transfers.bar.inc(version.size_bytes);
            self.count(version);
            *copied += 1;
        }
        Ok(())
    }

    fn count(&self, version: &VersionEntry) {
        let mut report = self.report.borrow_mut();
        report.copied += 1;
        report.copied_bytes += version.size_bytes;
    }

    /// Records whether a key still differs. Returns the line that reports it.
    async fn verify(&self, (source, target): (KeyHistory, KeyHistory)) -> anyhow::Result<String> {
        if source.versions.is_empty() {
            return Ok(String::new());
        }

        let mut reasons = Vec::new();
        match self.compare(&source.versions, target.versions, &mut reasons).await {
            Ok(()) => {}
            Err(error) if is_fatal(&error) => return Err(error),
            Err(error) => reasons.push(format!("could not be compared: {error:#}")),
        }

        let (from, to) = self.locations(&source.name);
        Ok(self.report.borrow_mut().add_difference(&from, &to, &reasons, self.is_json))
    }

    /// Adds every way in which a key differs to `reasons`. In a dry run, adds what a real run would
    /// leave.
    async fn compare(
        &self,
        source: &[VersionEntry],
        target: Vec<VersionEntry>,
        reasons: &mut Vec<String>,
    ) -> anyhow::Result<()> {
        let mut target = without_headers(target);
        self.fetch_headers(&mut target).await?;
        let MirrorPlan { done, difference } = plan(source, &target);
        let (present, missing) = source.split_at(done);
        let mut pairs = copies(present, &target);

        reasons.extend(difference.map(str::to_owned));
        let to_come = if self.report.borrow().dry_run { 0 } else { missing.len() };
        let absent = pairs.iter().filter(|(_, copy)| copy.is_none()).count() + to_come;
        if absent > 0 {
            reasons.push(format!("{} missing in the target", count(absent as u64, "version")));
        }

        pairs.extend(missing.iter().map(|version| (version, None)));
        for (version, copy) in pairs.into_iter().filter(|(version, _)| !version.is_delete_marker) {
            let found = self.comparison.of_version(version, copy).await?;
            reasons.extend(found.into_iter().map(|reason| match source.len() {
                1 => reason,
                _ => format!("version {}: {reason}", id_of(version)),
            }));
        }
        Ok(())
    }

    /// Compares the versions of a key. Asks for the headers of the target's versions only if the
    /// listing leaves doubt.
    async fn plan(
        &self,
        source: &[VersionEntry],
        target: Vec<VersionEntry>,
    ) -> anyhow::Result<MirrorPlan> {
        let mut target = without_headers(target);
        let first = plan(source, &target);
        if first.difference.is_none() {
            return Ok(first);
        }
        self.fetch_headers(&mut target).await?;
        Ok(plan(source, &target))
    }

    async fn fetch_headers(&self, target: &mut [TargetVersion]) -> anyhow::Result<()> {
        for stored in target.iter_mut().filter(|stored| !stored.entry.is_delete_marker) {
            let head = self.transfers.client.head_version(&self.to.bucket, &stored.entry).await;
            stored.headers = head.context("read the target")?.headers;
        }
        Ok(())
    }

    /// Returns the versions that the target has of one key now.
    async fn versions_of(&self, to: &S3Address) -> anyhow::Result<Vec<VersionEntry>> {
        let mut histories = HistoryReader::of(&self.transfers.client, to, self.lists_versions.1);
        // Longer keys come after the key itself.
        let first = histories.next().await?.filter(|history| history.name.is_empty());
        Ok(first.map(|history| history.versions).unwrap_or_default())
    }
}

fn without_headers(versions: Vec<VersionEntry>) -> Vec<TargetVersion> {
    versions.into_iter().map(|entry| TargetVersion { entry, headers: HeaderMap::new() }).collect()
}

/// Returns whether a failed copy may have changed the target, or failed because the target changed.
fn may_have_changed(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| match cause.downcast_ref() {
        Some(Error::Transport(_) | Error::Timeout(_)) => true,
        Some(Error::S3(error)) => matches!(error.status.as_u16(), 409 | 412 | 500 | 503),
        _ => false,
    })
}

impl MirrorReport {
    /// Counts a key or bucket as different if there are reasons. Returns what to print now, so that
    /// any number of differences is named without being held in memory.
    fn add_difference(
        &mut self,
        from: &S3Address,
        to: &S3Address,
        reasons: &[String],
        is_json: bool,
    ) -> String {
        if reasons.is_empty() {
            return String::new();
        }
        self.different += 1;

        let reason = reasons.join("; ");
        let line = format!("DIFFERENT {from}, {to}: {}\n", printable(&reason));
        if !is_json {
            return line;
        }
        match self.differences.len() < DIFFERENCES_MAX {
            true => self.differences.push(Difference {
                source: from.to_string(),
                target: to.to_string(),
                reason,
            }),
            false => eprint!("{line}"),
        }
        String::new()
    }

    fn text(&self) -> String {
        let Self { copied, unchanged, only_in_target, different, .. } = self;
        let (buckets, bytes) = (count(self.buckets, "bucket"), size(self.copied_bytes));
        let mut text = match self.dry_run {
            true => format!(
                "Nothing was changed: {buckets}, {copied} versions to copy ({bytes}), \
                 {unchanged} keys unchanged, {different} would stay different"
            ),
            false => format!(
                "{buckets}, {copied} versions copied ({bytes}), {unchanged} keys unchanged, \
                 {different} different"
            ),
        };

        if *only_in_target > 0 {
            text += &format!(", {only_in_target} only in the target");
        }
        text + "\n"
    }
}

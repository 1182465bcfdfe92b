//! `ferrozone undelete` and `ferrozone restore`: make older versions of keys current again.
//!
//! The server lists versions by key, then the newest first. So a restore remembers only two
//! versions of a key: the latest, and the one to make current. That one is copied onto its own key,
//! which shares the data. Several keys are changed at once.
//!
//! Invariants:
//! * A restore only adds versions and delete markers. So it needs a bucket whose versioning is
//!   enabled.
//! * A key that somebody else changes meanwhile is left as it is.
//!
//! Not here: deleting versions (`ferrozone rm --version-id`, `ferrozone rb --force`).

use std::cell::Cell;
use std::collections::BTreeMap;
use std::process::ExitCode;

use admin_api::Refusal;
use anyhow::{Context, anyhow, bail};
use clap::Args;
use futures_util::stream::{self, StreamExt};
use http::header::{IF_MATCH, IF_NONE_MATCH};
use http::{HeaderMap, HeaderValue};
use jiff::{Timestamp, Zoned};
use mirror::listing::time_of;
use s3_client::{Error, S3Client, VersionEntry, VersionPages, Versioning};
use serde::Serialize;

use super::point_in_time;
use crate::address::S3Address;
use crate::connection::ConnectionArgs;
use crate::output::{self, not_found, print, print_result, usage};
use crate::show::{count, counter, printable};

const UNDELETE_EXAMPLES: &str = "\
Examples:
  ferrozone undelete s3://photos/cat.jpg
  ferrozone undelete s3://photos/2026/          # all that was deleted in the folder

Each object gets its newest version again. This needs versioning, copies no data and deletes \
nothing. An object whose
versions were all deleted for good cannot come back.";

const RESTORE_EXAMPLES: &str = "\
Examples:
  ferrozone restore s3://photos/2026/ --at yesterday --dry-run
  ferrozone restore s3://photos/cat.jpg --at '2026-12-27 12:40'

Objects that were changed or deleted since then get the version of that time again, and those that \
did not exist are
deleted. This needs versioning and copies no data. All versions are kept, so another restore can \
undo it. If a version
was deleted for good, the object gets the next older one, or is deleted if there is none.";

/// Maximum number of keys that are changed at once.
const KEYS_AT_ONCE: usize = 16;

/// Headers that may differ between versions that are otherwise the same. A restore does not bring
/// locks back.
const HEADERS_OF_ONE_VERSION: [&str; 11] = [
    "date",
    "last-modified",
    "x-amz-id-2",
    "x-amz-meta-ferrozone-replica-of",
    "x-amz-meta-source-location",
    "x-amz-object-lock-legal-hold",
    "x-amz-object-lock-mode",
    "x-amz-object-lock-retain-until-date",
    "x-amz-replication-status",
    "x-amz-request-id",
    "x-amz-version-id",
];

/// Arguments of `ferrozone undelete`.
#[derive(Debug, Args)]
#[command(after_help = UNDELETE_EXAMPLES)]
pub(crate) struct UndeleteArgs {
    /// s3://BUCKET/KEY. If it ends with a slash or names no object, it means the folder.
    place: String,
    /// Everything below a folder, also without a slash at its end.
    #[arg(short, long)]
    recursive: bool,
    /// Every object that begins with the address.
    #[arg(long, conflicts_with = "recursive")]
    prefix: bool,
    /// Only say what would be done.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    server: ConnectionArgs,
}

/// Arguments of `ferrozone restore`.
#[derive(Debug, Args)]
#[command(after_help = RESTORE_EXAMPLES)]
pub(crate) struct RestoreArgs {
    /// The time: yesterday, 3h, 1d, 2026-12-26, '2026-12-27 12:40' or 2026-12-27T11:40Z. A day
    /// means its beginning, and the zone is this machine's.
    #[arg(long, value_name = "TIME", value_parser = point_in_time::parse)]
    at: Zoned,
    /// Judge replicas by the time of their arrival. Use it if the first site was attacked, because
    /// that site chooses their modification times.
    #[arg(long)]
    by_arrival: bool,
    #[command(flatten)]
    keys: UndeleteArgs,
}

/// One key, or all keys with a prefix.
#[derive(Debug, PartialEq, Eq)]
struct KeySelector {
    bucket: String,
    key: String,
    is_prefix: bool,
}

impl KeySelector {
    fn new(text: &str, is_recursive: bool, is_prefix: bool) -> anyhow::Result<Self> {
        let place: S3Address =
            text.parse().map_err(|why| usage(format!("{text:?} is no address: {why}")))?;
        let is_folder = is_recursive || text.ends_with('/');
        if place.key.is_empty() && !is_folder {
            return Err(usage(format!(
                "{place} is a bucket: write {place}/ to mean all its objects"
            )));
        }

        let key = if is_folder { place.folder() } else { place.key };
        Ok(Self { bucket: place.bucket, key, is_prefix: is_prefix || is_folder })
    }

    /// Returns the folder with the key's name, if no object ever had that name.
    async fn meant_folder(&self, client: &S3Client) -> Option<Self> {
        // The listing that follows reports an error.
        if self.is_prefix || VersionReader::new(client, self).next().await.ok()?.is_some() {
            return None;
        }
        Some(Self { bucket: self.bucket.clone(), key: format!("{}/", self.key), is_prefix: true })
    }

    fn includes(&self, key: &str) -> bool {
        if self.is_prefix { key.starts_with(&self.key) } else { key == self.key }
    }
}

/// Returns the address of a key.
fn address(bucket: &str, key: &str) -> String {
    S3Address::new(bucket, key).to_string()
}

/// Reads the versions of the selected keys: by key, then the newest first.
struct VersionReader<'a> {
    selector: &'a KeySelector,
    pages: VersionPages<'a>,
    page: std::vec::IntoIter<VersionEntry>,
}

impl<'a> VersionReader<'a> {
    fn new(client: &'a S3Client, selector: &'a KeySelector) -> Self {
        let pages = client.version_pages(&selector.bucket, &selector.key);
        Self { selector, pages, page: Vec::new().into_iter() }
    }

    async fn next(&mut self) -> anyhow::Result<Option<VersionEntry>> {
        loop {
            if let Some(version) = self.page.next() {
                // A key is listed before longer ones that begin with it, so the first other key is
                // the end.
                return Ok(Some(version).filter(|version| self.selector.includes(&version.key)));
            }
            match self.pages.next().await? {
                Some(page) => self.page = page.into_iter(),
                None => return Ok(None),
            }
        }
    }
}

/// Which version of a key to make current.
#[derive(Debug, Clone, Copy)]
enum RestorePoint {
    /// The newest object, if the key is deleted.
    Undelete,
    /// The version that was current at this time.
    At(Timestamp),
    /// The version that was current on this server at this time.
    ArrivedBy(Timestamp),
}

impl RestorePoint {
    /// Returns whether a version came from another store only after this point.
    fn is_before_arrival(self, version: &VersionEntry) -> bool {
        let arrived = version.arrived.as_ref().and_then(|time| time.parse::<Timestamp>().ok());
        matches!(self, Self::At(time) if arrived > Some(time))
    }

    fn accepts(self, version: &VersionEntry) -> anyhow::Result<bool> {
        match self {
            Self::Undelete => Ok(!version.is_delete_marker),
            Self::At(time) | Self::ArrivedBy(time) => {
                let arrived =
                    version.arrived.as_ref().filter(|_| matches!(self, Self::ArrivedBy(_)));
                let modified: Timestamp =
                    arrived.unwrap_or(&version.last_modified).parse().with_context(|| {
                        format!(
                            "read the time of version {} of {}",
                            version.version_id,
                            printable(&version.key)
                        )
                    })?;
                Ok(modified <= time)
            }
        }
    }
}

/// A key with its latest version and the one to make current.
#[derive(Debug)]
struct RestoreCandidate {
    latest: VersionEntry,
    chosen: Option<VersionEntry>,
}

/// What a restore does with a key.
#[derive(Debug, PartialEq, Eq)]
enum RestoreAction {
    /// Nothing: the key is as it should be.
    Keep,
    /// Makes this version the current one.
    Restore(VersionEntry),
    /// Adds a delete marker.
    Delete,
}

impl RestoreCandidate {
    /// Begins with the latest version of a key.
    fn new(latest: VersionEntry, point: RestorePoint) -> anyhow::Result<Self> {
        let chosen = point.accepts(&latest)?.then(|| latest.clone());
        Ok(Self { latest, chosen })
    }

    /// Adds the next older version.
    fn add(&mut self, version: VersionEntry, point: RestorePoint) -> anyhow::Result<()> {
        // Replicas can arrive out of their order, so a late one gives way to a later time.
        let is_better = self.chosen.as_ref().is_none_or(|chosen| {
            point.is_before_arrival(chosen) && time_of(&version) > time_of(chosen)
        });
        if is_better && point.accepts(&version)? {
            self.chosen = Some(version);
        }
        Ok(())
    }

    /// Decides what to do, once all versions were added. Also returns the latest version.
    fn decide(self, point: RestorePoint) -> (VersionEntry, Result<RestoreAction, RestoreFailure>) {
        let Self { latest, chosen } = self;
        let action = match chosen {
            Some(chosen) if chosen.version_id == latest.version_id => Ok(RestoreAction::Keep),
            Some(chosen) if !chosen.is_delete_marker => Ok(RestoreAction::Restore(chosen)),
            _ if !latest.is_delete_marker => Ok(RestoreAction::Delete),
            _ if matches!(point, RestorePoint::Undelete) => Err(RestoreFailure {
                reason: "no version left".to_owned(),
                message: "all its versions were deleted for good, so it cannot come back"
                    .to_owned(),
            }),
            _ => Ok(RestoreAction::Keep),
        };
        (latest, action)
    }
}

/// Reads keys with their versions, one by one.
struct CandidateReader<'a> {
    versions: VersionReader<'a>,
    point: RestorePoint,
    /// The key whose versions are being read.
    current: Option<RestoreCandidate>,
}

impl CandidateReader<'_> {
    async fn next(&mut self) -> anyhow::Result<Option<RestoreCandidate>> {
        while let Some(version) = self.versions.next().await? {
            match &mut self.current {
                Some(current) if current.latest.key == version.key => {
                    current.add(version, self.point)?
                }
                current => {
                    if let Some(complete) =
                        current.replace(RestoreCandidate::new(version, self.point)?)
                    {
                        return Ok(Some(complete));
                    }
                }
            }
        }
        Ok(self.current.take())
    }
}

/// Why a key was not restored: in short for the report, and in full.
#[derive(Debug)]
struct RestoreFailure {
    reason: String,
    message: String,
}

impl From<Error> for RestoreFailure {
    fn from(error: Error) -> Self {
        match error.s3().map(|response| response.status.as_u16()) {
            Some(404 | 409 | 412) => Self {
                reason: "changed meanwhile".to_owned(),
                message: "it changed meanwhile, so it was left as it is; to restore it, run the \
                          command again"
                    .to_owned(),
            },
            _ => Self { reason: error.kind(), message: error.to_string() },
        }
    }
}

/// Changes a key, unless it is as it should be or this is a dry run. Returns what was done, or
/// would be.
async fn perform(
    client: &S3Client,
    bucket: &str,
    latest: &VersionEntry,
    action: RestoreAction,
    is_dry_run: bool,
) -> Result<RestoreAction, RestoreFailure> {
    match &action {
        RestoreAction::Keep => {}
        RestoreAction::Restore(version) => {
            if is_same(client, bucket, latest, version).await? {
                return Ok(RestoreAction::Keep);
            }
            if !is_dry_run {
                client.restore_version(bucket, version, if_unchanged(latest)?).await?;
            }
        }
        RestoreAction::Delete => {
            if !is_dry_run {
                client.delete_object_with(bucket, &latest.key, if_unchanged(latest)?).await?;
            }
        }
    }

    Ok(action)
}

/// Returns the headers with which a write fails if the key was changed since its versions were
/// listed.
fn if_unchanged(latest: &VersionEntry) -> Result<HeaderMap, Error> {
    let (name, value) = match latest.is_delete_marker {
        true => (IF_NONE_MATCH, "*"),
        false => (IF_MATCH, latest.etag.as_str()),
    };
    let value =
        HeaderValue::from_str(value).map_err(|_| Error::Response(format!("ETag {value:?}")))?;
    Ok(HeaderMap::from_iter([(name, value)]))
}

/// Returns whether two versions have the same content, metadata and tags.
async fn is_same(
    client: &S3Client,
    bucket: &str,
    one: &VersionEntry,
    other: &VersionEntry,
) -> Result<bool, Error> {
    let listed = |version: &VersionEntry| {
        (version.is_delete_marker, version.size_bytes, version.etag.clone())
    };
    Ok(listed(one) == listed(other)
        && attributes(client, bucket, one).await? == attributes(client, bucket, other).await?)
}

/// Returns the headers and tags of a version that another version may share.
async fn attributes(
    client: &S3Client,
    bucket: &str,
    version: &VersionEntry,
) -> Result<(HeaderMap, Vec<(String, String)>), Error> {
    let mut headers = client.head_version(bucket, version).await?.headers;
    for name in HEADERS_OF_ONE_VERSION {
        headers.remove(name);
    }

    let tags = match headers.contains_key("x-amz-tagging-count") {
        true => client.version_tags(bucket, version).await?,
        false => Vec::new(),
    };
    Ok((headers, tags))
}

/// What a restore did, in numbers of keys.
#[derive(Debug, Default, Serialize)]
struct RestoreReport {
    #[serde(rename = "dry_run")]
    is_dry_run: bool,
    /// The time of `restore`, in UTC.
    #[serde(skip_serializing_if = "Option::is_none")]
    at: Option<String>,
    restored: u64,
    deleted: u64,
    unchanged: u64,
    failed: u64,
    failures_by_reason: BTreeMap<String, u64>,
}

impl RestoreReport {
    /// Counts what was done with a key. Returns a line that says so, unless the key is unchanged.
    fn add(&mut self, address: &str, action: &RestoreAction) -> Option<String> {
        let is_dry_run = self.is_dry_run;
        let verb = |done, planned| if is_dry_run { planned } else { done };
        match action {
            RestoreAction::Restore(version) => {
                self.restored += 1;
                let verb = verb("restored", "would restore");
                Some(format!("{verb} {address} as of {}\n", version.last_modified))
            }
            RestoreAction::Delete => {
                self.deleted += 1;
                Some(format!("{} {address}\n", verb("deleted", "would delete")))
            }
            RestoreAction::Keep => {
                self.unchanged += 1;
                None
            }
        }
    }

    fn add_failure(&mut self, reason: String) {
        self.failed += 1;
        *self.failures_by_reason.entry(reason).or_default() += 1;
    }

    fn text(&self) -> String {
        let Self { is_dry_run, restored, deleted, unchanged, failed, failures_by_reason, .. } =
            self;
        let mut text = match is_dry_run {
            true => format!("Nothing was changed: {restored} to restore, {deleted} to delete"),
            false => format!("{restored} restored, {deleted} deleted"),
        };
        text += &format!(", {unchanged} unchanged, {failed} failed");

        let reasons: Vec<_> =
            failures_by_reason.iter().map(|(reason, keys)| format!("{reason}: {keys}")).collect();
        if !reasons.is_empty() {
            text += &format!(" ({})", reasons.join(", "));
        }
        text + "\n"
    }
}

/// Gives deleted keys their newest version again.
pub(crate) async fn undelete(args: UndeleteArgs) -> anyhow::Result<ExitCode> {
    run(args, RestorePoint::Undelete).await
}

/// Makes keys what they were at a time.
pub(crate) async fn restore(args: RestoreArgs) -> anyhow::Result<ExitCode> {
    let point = if args.by_arrival { RestorePoint::ArrivedBy } else { RestorePoint::At };
    if !args.keys.server.json {
        eprintln!("The time is {}.", point_in_time::describe(&args.at));
    }
    run(args.keys, point(args.at.timestamp())).await
}

/// Makes the chosen version of each selected key the current one. Deletes the keys that did not
/// exist then.
async fn run(args: UndeleteArgs, point: RestorePoint) -> anyhow::Result<ExitCode> {
    let selector = KeySelector::new(&args.place, args.recursive, args.prefix)?;
    let (is_json, is_dry_run) = (args.server.json, args.dry_run);
    let client = &args.server.s3_client()?;
    let bucket = selector.bucket.as_str();
    if client.bucket_versioning(bucket).await? != Versioning::Enabled {
        return Err(Refusal::conflict(format!(
            "versioning of bucket {bucket} is not enabled, so restoring an object could overwrite \
             its data for good; enable versioning first"
        ))
        .into());
    }

    let folder = selector.meant_folder(client).await;
    let versions = VersionReader::new(client, folder.as_ref().unwrap_or(&selector));
    let keys = CandidateReader { versions, point, current: None };
    let keys = stream::try_unfold(keys, async |mut keys| {
        let next = keys.next().await;
        next.map(|found| found.map(|found| (found, keys)))
    });
    let late_keys = Cell::new(0);
    let outcomes = keys.map(async |found| {
        let found = found?;
        let is_late = found.chosen.as_ref().is_some_and(|it| point.is_before_arrival(it));
        late_keys.set(late_keys.get() + u64::from(is_late));

        let (latest, action) = found.decide(point);
        let outcome = match action {
            Ok(action) => perform(client, bucket, &latest, action, is_dry_run).await,
            Err(failure) => Err(failure),
        };
        anyhow::Ok((address(bucket, &latest.key), outcome))
    });
    let mut outcomes = std::pin::pin!(outcomes.buffer_unordered(KEYS_AT_ONCE));

    let bar = counter("objects");
    let at = match point {
        RestorePoint::At(time) | RestorePoint::ArrivedBy(time) => Some(time.to_string()),
        RestorePoint::Undelete => None,
    };
    let mut report = RestoreReport { is_dry_run, at, ..RestoreReport::default() };
    let (mut is_empty, mut listing_error) = (true, None);
    while let Some(outcome) = outcomes.next().await {
        match outcome {
            Ok((address, Ok(action))) => {
                let line = report.add(&address, &action).filter(|_| !is_json);
                line.map_or(Ok(()), |line| bar.suspend(|| print(&line)))?;
            }
            Ok((address, Err(failure))) => {
                let error = anyhow!("{address} was not restored: {}", failure.message);
                bar.suspend(|| output::report(&error));
                report.add_failure(failure.reason);
            }
            // No more keys follow, but those found before are still being restored.
            Err(error) => listing_error = Some(error),
        }
        is_empty = false;
        bar.inc(1);
    }
    bar.finish_and_clear();

    if is_empty {
        return Err(not_found(format!("{} has no versions", address(bucket, &selector.key))));
    }
    print_result(is_json, &report, &report.text())?;
    if late_keys.get() > 0 {
        eprintln!(
            "ferrozone: for {} the chosen version arrived here later, and its sender has set its \
             time. If you do not trust that sender, give --by-arrival",
            count(late_keys.get(), "object")
        );
    }

    if let Some(error) = listing_error {
        return Err(error.context("list the objects; those that were not listed are not restored"));
    }
    if report.failed > 0 {
        bail!("{} could not be restored", count(report.failed, "object"));
    }
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OBJECT: bool = false;
    const MARKER: bool = true;

    /// Decides about a key with these versions, each written in another minute. The newest is the
    /// first.
    fn decide(versions: &[(u8, bool)], point: RestorePoint) -> String {
        let mut versions = versions.iter().map(|&(minute, is_delete_marker)| VersionEntry {
            key: "k".to_owned(),
            version_id: format!("v{minute}"),
            is_delete_marker,
            last_modified: format!("2026-12-01T10:{minute:02}:00.000Z"),
            ..VersionEntry::default()
        });

        let mut key = RestoreCandidate::new(versions.next().unwrap(), point).unwrap();
        versions.for_each(|version| key.add(version, point).unwrap());
        match key.decide(point).1 {
            Ok(RestoreAction::Restore(version)) => version.version_id,
            Ok(RestoreAction::Keep) => "keep".to_owned(),
            Ok(RestoreAction::Delete) => "delete".to_owned(),
            Err(failure) => failure.reason,
        }
    }

    #[test]
    fn the_version_that_was_current_at_a_time_is_restored() {
        let (visible, deleted): (&[_], &[_]) = (
            &[(40, OBJECT), (30, MARKER), (20, OBJECT), (10, OBJECT)],
            &[(40, MARKER), (30, OBJECT), (20, MARKER)],
        );

        for (versions, minute, expected) in [
            (visible, "09", "delete"),
            (visible, "10", "v10"),
            (visible, "19", "v10"),
            (visible, "20", "v20"),
            (visible, "30", "delete"),
            (visible, "39", "delete"),
            (visible, "40", "keep"),
            (visible, "59", "keep"),
            (deleted, "19", "keep"),
            (deleted, "20", "keep"),
            (deleted, "30", "v30"),
            (deleted, "40", "keep"),
        ] {
            // The form that the help shows.
            let time = format!("2026-12-01T10:{minute}Z").parse().unwrap();
            assert_eq!(
                decide(versions, RestorePoint::At(time)),
                expected,
                "{versions:?} at {minute}"
            );
        }
    }

    #[test]
    fn only_deleted_keys_are_undeleted() {
        for (versions, expected) in [
            (&[(40, MARKER), (30, MARKER), (20, OBJECT), (10, OBJECT)][..], "v20"),
            (&[(40, OBJECT), (30, MARKER), (20, OBJECT)], "keep"),
            (&[(40, MARKER), (30, MARKER)], "no version left"),
        ] {
            assert_eq!(decide(versions, RestorePoint::Undelete), expected, "{versions:?}");
        }
    }

    #[test]
    fn a_slash_at_the_end_means_all_keys_below() {
        let selector = |address: &str, prefix| KeySelector::new(address, false, prefix);
        for (address, prefix, key, is_prefix) in [
            ("s3://b/a/c", false, "a/c", false),
            ("s3://b/a/c", true, "a/c", true),
            ("s3://b/a/", false, "a/", true),
            ("s3://b/", false, "", true),
        ] {
            let expected = KeySelector { bucket: "b".to_owned(), key: key.to_owned(), is_prefix };
            assert_eq!(selector(address, prefix).unwrap(), expected, "{address}");
        }

        for address in ["s3://b", "s3://", "/s3v/b/"] {
            assert!(selector(address, false).is_err(), "{address}");
        }

        let key = selector("s3://b/a", false).unwrap();
        assert!(key.includes("a") && !key.includes("ab"));
    }
}

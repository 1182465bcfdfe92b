//! `ferrozone sh key versions|undelete|restore`: shows versions of keys, and makes older ones
//! current again.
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

use std::collections::BTreeMap;

use admin_api::Refusal;
use anyhow::{Context, bail};
use clap::Args;
use futures_util::stream::{self, StreamExt};
use http::header::{IF_MATCH, IF_NONE_MATCH};
use http::{HeaderMap, HeaderValue};
use jiff::Timestamp;
use s3_client::{Error, S3Client, VersionEntry, VersionPages, Versioning};
use serde::Serialize;
use serde_json::json;
use wire::names::S3_VOLUME;

use super::{parse_s3_bucket, parse_s3_key, print, print_json, to_refusal};
use crate::sh::parts;
use crate::show::{count, counter, printable, size, table};

/// Maximum number of keys that are changed at once.
const KEYS_AT_ONCE: usize = 16;

/// Headers that may differ between versions that are otherwise the same. A restore does not bring
/// locks back.
const HEADERS_OF_ONE_VERSION: [&str; 8] = [
    "date",
    "last-modified",
    "x-amz-id-2",
    "x-amz-object-lock-legal-hold",
    "x-amz-object-lock-mode",
    "x-amz-object-lock-retain-until-date",
    "x-amz-request-id",
    "x-amz-version-id",
];

/// The keys that a command is for.
#[derive(Debug, Args)]
pub(in crate::sh) struct KeySelectorArgs {
    /// /s3v/BUCKET/KEY. If it ends with a slash, it means every key below it.
    address: String,
    /// Every key that begins with the address.
    #[arg(long)]
    prefix: bool,
}

/// One key, or all keys with a prefix.
#[derive(Debug, PartialEq, Eq)]
struct KeySelector {
    bucket: String,
    key: String,
    is_prefix: bool,
}

impl KeySelectorArgs {
    fn selector(&self) -> anyhow::Result<KeySelector> {
        let whole_bucket = self.address.strip_suffix('/').and_then(|bucket| parts(bucket).ok());
        let (bucket, key) = match whole_bucket {
            Some(bucket) => (parse_s3_bucket(bucket)?, String::new()),
            None if parts::<2>(&self.address).is_ok() => {
                bail!("{0} is a bucket: write {0}/ to mean every key in it", self.address)
            }
            None => parse_s3_key(&self.address)?,
        };
        let is_prefix = self.prefix || key.is_empty() || key.ends_with('/');
        Ok(KeySelector { bucket, key, is_prefix })
    }
}

impl KeySelector {
    fn includes(&self, key: &str) -> bool {
        if self.is_prefix { key.starts_with(&self.key) } else { key == self.key }
    }
}

/// Returns the address of a key.
fn address(bucket: &str, key: &str) -> String {
    format!("/{S3_VOLUME}/{bucket}/{}", printable(key))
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
            match self.pages.next().await.map_err(to_refusal)? {
                Some(page) => self.page = page.into_iter(),
                None => return Ok(None),
            }
        }
    }
}

/// Shows versions.
pub(super) async fn list(
    client: &S3Client,
    is_json: bool,
    selector: &KeySelectorArgs,
    max: usize,
) -> anyhow::Result<()> {
    let selector = selector.selector()?;
    let mut versions = VersionReader::new(client, &selector);
    let mut found = Vec::new();
    while found.len() <= max
        && let Some(version) = versions.next().await?
    {
        found.push(version);
    }
    let is_truncated = found.len() > max;
    found.truncate(max);

    if is_json {
        let items: Vec<_> = found
            .iter()
            .map(|version| {
                json!({
                    "key": version.key, "version_id": version.version_id,
                    "is_latest": version.is_latest, "is_delete_marker": version.is_delete_marker,
                    "last_modified": version.last_modified,
                    "size_bytes": version.size_bytes, "etag": version.etag,
                })
            })
            .collect();
        return print_json(&json!({ "items": items, "is_truncated": is_truncated }));
    }

    let rows = found.into_iter().map(|version| {
        let size =
            if version.is_delete_marker { "deleted".to_owned() } else { size(version.size_bytes) };
        let latest = if version.is_latest { "latest" } else { "" };
        vec![version.key, version.version_id, version.last_modified, size, latest.to_owned()]
    });
    let mut text = table(&["key", "version", "modified", ">size", ""], rows);
    if is_truncated {
        text.push_str("There are more: show them with a larger --max\n");
    }
    print(text.as_bytes())
}

/// Which version of a key to make current.
#[derive(Debug, Clone, Copy)]
pub(super) enum RestorePoint {
    /// The newest object, if the key is deleted.
    Undelete,
    /// The version that was current at this time.
    At(Timestamp),
}

impl RestorePoint {
    fn accepts(self, version: &VersionEntry) -> anyhow::Result<bool> {
        match self {
            Self::Undelete => Ok(!version.is_delete_marker),
            Self::At(time) => {
                let modified: Timestamp = version.last_modified.parse().with_context(|| {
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
        if self.chosen.is_none() && point.accepts(&version)? {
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
    is_dry_run: bool,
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
        let Self { is_dry_run, restored, deleted, unchanged, failed, failures_by_reason } = self;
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

/// Makes the chosen version of each selected key the current one. Deletes the keys that did not
/// exist then.
pub(super) async fn restore(
    client: &S3Client,
    is_json: bool,
    selector: &KeySelectorArgs,
    point: RestorePoint,
    is_dry_run: bool,
) -> anyhow::Result<()> {
    let selector = selector.selector()?;
    let bucket = selector.bucket.as_str();
    if client.bucket_versioning(bucket).await.map_err(to_refusal)? != Versioning::Enabled {
        return Err(Refusal::conflict(format!(
            "versioning of bucket {bucket} is not enabled, so restoring a key could overwrite \
             its data for good; enable versioning first"
        ))
        .into());
    }

    let keys =
        CandidateReader { versions: VersionReader::new(client, &selector), point, current: None };
    let keys = stream::try_unfold(keys, async |mut keys| {
        let next = keys.next().await;
        next.map(|found| found.map(|found| (found, keys)))
    });
    let outcomes = keys.map(async |found| {
        let (latest, action) = found?.decide(point);
        let outcome = match action {
            Ok(action) => perform(client, bucket, &latest, action, is_dry_run).await,
            Err(failure) => Err(failure),
        };
        anyhow::Ok((address(bucket, &latest.key), outcome))
    });
    let mut outcomes = std::pin::pin!(outcomes.buffer_unordered(KEYS_AT_ONCE));

    let bar = counter("keys");
    let mut report = RestoreReport { is_dry_run, ..RestoreReport::default() };
    let (mut is_empty, mut listing_error) = (true, None);
    while let Some(outcome) = outcomes.next().await {
        match outcome {
            Ok((address, Ok(action))) => {
                let line = report.add(&address, &action).filter(|_| !is_json);
                line.map_or(Ok(()), |line| bar.suspend(|| print(line.as_bytes())))?;
            }
            Ok((address, Err(failure))) => {
                bar.suspend(|| {
                    eprintln!("ferrozone: {address} was not restored: {}", failure.message)
                });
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
        let message = format!("{} has no versions", address(bucket, &selector.key));
        return Err(Refusal::new("not_found", message).into());
    }
    match is_json {
        true => print_json(&serde_json::to_value(&report)?)?,
        false => print(report.text().as_bytes())?,
    }

    if let Some(error) = listing_error {
        return Err(error.context("list the keys; those that were not listed are not restored"));
    }
    if report.failed > 0 {
        bail!("{} could not be restored", count(report.failed, "key"));
    }
    Ok(())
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
        let selector = |address: &str, prefix| {
            KeySelectorArgs { address: address.to_owned(), prefix }.selector()
        };
        for (address, prefix, key, is_prefix) in [
            ("/s3v/b/a/c", false, "a/c", false),
            ("/s3v/b/a/c", true, "a/c", true),
            ("/s3v/b/a/", false, "a/", true),
            ("/s3v/b/", false, "", true),
        ] {
            let expected = KeySelector { bucket: "b".to_owned(), key: key.to_owned(), is_prefix };
            assert_eq!(selector(address, prefix).unwrap(), expected, "{address}");
        }

        for address in ["/s3v/b", "/s3v/", "/sales/q1/"] {
            assert!(selector(address, false).is_err(), "{address}");
        }

        let key = selector("/s3v/b/a", false).unwrap();
        assert!(key.includes("a") && !key.includes("ab"));
    }
}

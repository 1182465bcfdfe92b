//! `ferrozone undelete` and `ferrozone restore`: make older versions of keys current again.
//!
//! The server lists versions by key, then the newest first. So a restore remembers only two
//! versions of a key: the latest, and the one to make current. That one is copied onto its own key,
//! which shares the data. Several keys are changed at once.
//!
//! Snapshots stand in where versions are missing. Their keys are merged into the listing. Without
//! versioning, `restore` is a rollback (`snapshot::rollback`).
//!
//! Invariants:
//! * A version is copied only while versioning is enabled, so the copy overwrites nothing.
//! * A key that somebody else changes meanwhile is left as it is.
//!
//! Not here: deleting versions (`ferrozone rm --version-id`, `ferrozone rb --force`).

use std::cell::Cell;
use std::pin::Pin;
use std::process::ExitCode;

use admin_api::ErrorResponse;
use anyhow::Context;
use clap::Args;
use futures_util::stream::{self, Peekable, StreamExt};
use http::header::{IF_MATCH, IF_NONE_MATCH};
use http::{HeaderMap, HeaderValue};
use jiff::{Timestamp, ZonedDateTime};
use mirror::listing::current_since;
use s3_client::{Error, S3Client, VersionEntry, VersionPages, Versioning};
use tokio::sync::OnceCell;

use super::restore_report::{KeyOutcome, RestoreFailure, RestoreReport};
use super::selector::KeySelector;
use super::snapshot::rollback;
use super::snapshot::saved::{self, SavedKey, SavedKeys};
use crate::address::S3Address;
use crate::connection::ConnectionArgs;
use crate::output::{not_found, warn};
use crate::point_in_time;
use crate::s3::sort::KEY_SEARCH_MAX;
use crate::show::{count, printable};
use crate::snapshot_client::{SnapshotClient, SnapshotEntry, SnapshotListing};

const UNDELETE_EXAMPLES: &str = "\
Examples:
  ferrozone undelete s3://photos/cat.jpg
  ferrozone undelete s3://photos/2026/          # all that was deleted in the folder

Each object gets its newest version again. If it has none, it comes from the newest snapshot that
has it. This copies no data and deletes nothing.";

const RESTORE_EXAMPLES: &str = "\
Examples:
  ferrozone restore s3://photos/2026/ --at yesterday --dry-run
  ferrozone restore s3://photos/cat.jpg --at '2026-12-27 12:40'

Objects that were changed or deleted since then get the version of that time again, and those that
did not exist are deleted. This copies no data. All versions are kept, so another restore can undo
it. If the version of that time is gone, the object gets the newest earlier state that a version or
the last snapshot before that time has. It is deleted if there is none.

Without versioning, this is a rollback to the last snapshot at or before that time. Objects that
were written between the two, and have not changed since, stay.";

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
    /// s3://BUCKET/KEY, or s3://BUCKET/FOLDER for all objects in a folder.
    place: String,
    /// Treat the address as a folder, even if an object has the same name.
    #[arg(short, long)]
    recursive: bool,
    /// Treat the address as a key prefix.
    #[arg(long, conflicts_with = "recursive")]
    prefix: bool,
    /// Show what would be done, without changing anything.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    server: ConnectionArgs,
}

/// Arguments of `ferrozone restore`.
#[derive(Debug, Args)]
#[command(after_help = RESTORE_EXAMPLES)]
pub(crate) struct RestoreArgs {
    /// The time: yesterday, 3h, 1d, 2026-12-26, '2026-12-27 12:40' or 2026-12-27T11:40Z. A date
    /// means midnight, in the local time zone.
    #[arg(long, value_name = "TIME", value_parser = point_in_time::parse)]
    at: ZonedDateTime,
    /// Use the arrival time of replicated objects instead of their modification time. Use this if
    /// the source site was compromised, because it sets the modification times.
    #[arg(long)]
    by_arrival: bool,
    #[command(flatten)]
    keys: UndeleteArgs,
}

/// Reads the versions of the selected keys: by key, then the newest first.
struct VersionReader<'a> {
    selector: &'a KeySelector,
    pages: VersionPages<'a>,
    page: std::vec::IntoIter<VersionEntry>,
    /// How many more versions of other keys may come before the selected ones.
    others_left: usize,
}

impl<'a> VersionReader<'a> {
    fn new(client: &'a S3Client, selector: &'a KeySelector) -> Self {
        let pages = client.version_pages(&selector.bucket, &selector.key);
        Self { selector, pages, page: Vec::new().into_iter(), others_left: KEY_SEARCH_MAX }
    }

    async fn next(&mut self) -> anyhow::Result<Option<VersionEntry>> {
        loop {
            for version in &mut self.page {
                if self.selector.includes(&version.key) {
                    self.others_left = 0;
                    return Ok(Some(version));
                }
                if self.others_left == 0 {
                    return Ok(None);
                }
                self.others_left -= 1;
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

    /// Returns whether something happened by this point. Listings show whole seconds, so a time
    /// without a fraction includes its second.
    fn includes(self, moment: Timestamp) -> bool {
        match self {
            Self::Undelete => true,
            Self::At(time) if time.subsec_nanosecond() == 0 => {
                moment.as_second() <= time.as_second()
            }
            Self::At(time) | Self::ArrivedBy(time) => moment <= time,
        }
    }

    fn accepts(self, version: &VersionEntry) -> anyhow::Result<bool> {
        match self {
            Self::Undelete => Ok(!version.is_delete_marker),
            Self::At(_) | Self::ArrivedBy(_) => {
                let arrived =
                    version.arrived.as_deref().filter(|_| matches!(self, Self::ArrivedBy(_)));
                let modified: Timestamp =
                    arrived.unwrap_or(version.current_since()).parse().with_context(|| {
                        format!(
                            "read the time of version {} of {}",
                            version.version_id,
                            printable(&version.key)
                        )
                    })?;
                Ok(self.includes(modified))
            }
        }
    }
}

/// A key with its latest version and the one to make current.
#[derive(Debug)]
struct RestoreCandidate {
    latest: VersionEntry,
    chosen: Option<VersionEntry>,
    /// The ETags of older versions from the same second as the chosen one.
    same_second: Vec<String>,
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

/// Returns the time of a version in whole seconds, which is all that most listings tell.
fn second_of(version: &VersionEntry) -> Option<i64> {
    current_since(version).map(Timestamp::as_second)
}

impl RestoreCandidate {
    /// Begins with the latest version of a key.
    fn new(latest: VersionEntry, point: RestorePoint) -> anyhow::Result<Self> {
        let chosen = point.accepts(&latest)?.then(|| latest.clone());
        Ok(Self { latest, chosen, same_second: Vec::new() })
    }

    /// Adds the next older version.
    fn add(&mut self, version: VersionEntry, point: RestorePoint) -> anyhow::Result<()> {
        // Replicas can arrive out of their order, so a late one gives way to a later time.
        let is_better = self.chosen.as_ref().is_none_or(|chosen| {
            point.is_before_arrival(chosen) && current_since(&version) > current_since(chosen)
        });
        if is_better && point.accepts(&version)? {
            self.chosen = Some(version);
        } else if self.chosen.as_ref().is_some_and(|it| second_of(it) == second_of(&version)) {
            self.same_second.push(version.etag);
        }
        Ok(())
    }

    /// Returns whether the version that a snapshot has is gone, and no later one was chosen.
    fn lacks(&self, saved: &SavedKey<'_>) -> bool {
        let Some(chosen) = &self.chosen else { return true };
        let is_listed = self.same_second.iter().chain([&chosen.etag]).any(|it| saved.has_etag(it));
        let (second, wanted) = (second_of(chosen), saved.object.time().map(Timestamp::as_second));
        // The time of a replica says nothing about the order here.
        chosen.arrived.is_none() && (second < wanted || (second == wanted && !is_listed))
    }

    /// Decides what to do, once all versions were added. Also returns the latest version.
    fn decide(self, point: RestorePoint) -> (VersionEntry, Result<RestoreAction, RestoreFailure>) {
        let Self { latest, chosen, .. } = self;
        let action = match chosen {
            Some(chosen) if chosen.version_id == latest.version_id => Ok(RestoreAction::Keep),
            Some(chosen) if !chosen.is_delete_marker => Ok(RestoreAction::Restore(chosen)),
            _ if !latest.is_delete_marker => Ok(RestoreAction::Delete),
            _ if matches!(point, RestorePoint::Undelete) => Err(RestoreFailure::new(
                "no version left",
                "all its versions were deleted permanently, so it cannot be restored",
            )),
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

/// Where the earlier states of a key are.
enum KeyHistory<'a> {
    Versions(Box<RestoreCandidate>, Option<SavedKey<'a>>),
    OnlySnapshot(SavedKey<'a>),
}

/// Merges the keys that have versions with those that snapshots have.
struct HistoryReader<'a> {
    candidates: CandidateReader<'a>,
    /// The next key with versions, if it has been read.
    waiting: Option<RestoreCandidate>,
    saved: Peekable<SavedKeys<'a>>,
}

impl<'a> HistoryReader<'a> {
    async fn next(&mut self) -> anyhow::Result<Option<KeyHistory<'a>>> {
        if self.waiting.is_none() {
            self.waiting = self.candidates.next().await?;
        }
        let is_due = |saved: &anyhow::Result<SavedKey<'_>>| match (saved, &self.waiting) {
            (Ok(saved), Some(found)) => saved.key <= found.latest.key,
            _ => true,
        };
        let saved = Pin::new(&mut self.saved).next_if(is_due).await.transpose()?;

        let key = saved.as_ref().map(|saved| &saved.key);
        Ok(match self.waiting.take_if(|found| key.is_none_or(|key| *key == found.latest.key)) {
            Some(found) => Some(KeyHistory::Versions(Box::new(found), saved)),
            None => saved.map(KeyHistory::OnlySnapshot),
        })
    }
}

/// Changes the keys of one command, unless it is a dry run.
struct KeyRestorer<'a> {
    client: SnapshotClient<'a>,
    point: RestorePoint,
    is_versioned: bool,
    is_dry_run: bool,
    /// The number of keys whose chosen version arrived after the point.
    late_keys: Cell<u64>,
    /// The snapshot that the server demands before a saved object may replace a present one.
    undo: OnceCell<SnapshotEntry>,
}

impl KeyRestorer<'_> {
    /// Restores a key from its versions, or else from a snapshot.
    async fn restore(
        &self,
        found: RestoreCandidate,
        saved: Option<SavedKey<'_>>,
    ) -> Result<KeyOutcome, RestoreFailure> {
        if let Some(saved) = saved
            && (found.lacks(&saved)
                || (!self.is_versioned && found.chosen.iter().any(|it| saved.has_etag(&it.etag))))
        {
            let is_present = !found.latest.is_delete_marker;
            return self.restore_saved(&saved, is_present).await;
        }

        let is_late = found.chosen.as_ref().is_some_and(|it| self.point.is_before_arrival(it));
        self.late_keys.set(self.late_keys.get() + u64::from(is_late));

        let SnapshotClient { s3, bucket } = self.client;
        let (latest, action) = found.decide(self.point);
        match action? {
            RestoreAction::Keep => Ok(KeyOutcome::Unchanged),
            _ if !self.is_versioned => Err(RestoreFailure::new(
                "versioning suspended",
                "that could overwrite one of its versions permanently; enable versioning first",
            )),
            RestoreAction::Restore(version) => {
                if is_same(s3, bucket, &latest, &version).await? {
                    return Ok(KeyOutcome::Unchanged);
                }
                if !self.is_dry_run {
                    s3.restore_version(bucket, &version, if_unchanged(&latest)?).await?;
                }
                Ok(KeyOutcome::Restored(format!("as of {}", version.current_since())))
            }
            RestoreAction::Delete => {
                if !self.is_dry_run {
                    s3.delete_object_with(bucket, &latest.key, if_unchanged(&latest)?).await?;
                }
                Ok(KeyOutcome::Deleted)
            }
        }
    }

    /// Restores a key from a snapshot. `is_present` tells whether the key has an object now.
    async fn restore_saved(
        &self,
        SavedKey { key, snapshot, .. }: &SavedKey<'_>,
        is_present: bool,
    ) -> Result<KeyOutcome, RestoreFailure> {
        let is_undelete = matches!(self.point, RestorePoint::Undelete);
        if is_present && (is_undelete || !self.client.differs(key, snapshot).await?) {
            return Ok(KeyOutcome::Unchanged);
        }

        if !self.is_dry_run {
            let take = || self.client.take("rollback", snapshot);
            let undo = match is_present {
                true => Some(("undo", &*self.undo.get_or_try_init(take).await?.name)),
                false => None,
            };
            self.client.change_key(key, "restore", snapshot, undo).await?;
        }
        Ok(KeyOutcome::of_snapshot(snapshot))
    }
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

/// Decides whether an address without a trailing slash means the object or the folder of that name.
///
/// A delete marker alone does not make it an object. Clients write one when they are told to delete a
/// folder without recursion.
async fn object_or_folder(
    s3: &S3Client,
    object: KeySelector,
    snapshots: &[SnapshotEntry],
) -> anyhow::Result<KeySelector> {
    let (mut versions, mut has_marker) = (VersionReader::new(s3, &object), false);
    while let Some(version) = versions.next().await? {
        if !version.is_delete_marker {
            return Ok(object);
        }
        has_marker = true;
    }

    let names = snapshots.iter().rev().map(|it| Some(&*it.name));
    let chosen = object.clone().or_folder(s3, names).await?;
    let is_only_marker = has_marker
        && snapshots.is_empty()
        && VersionReader::new(s3, &chosen).next().await?.is_none();
    Ok(if is_only_marker { object } else { chosen })
}

/// Makes the chosen version of each selected key the current one. Deletes the keys that did not
/// exist then.
async fn run(args: UndeleteArgs, point: RestorePoint) -> anyhow::Result<ExitCode> {
    let mut selector = KeySelector::new(&args.place, args.recursive, args.prefix)?;
    let (s3, bucket) = (&args.server.s3_client()?, &*selector.bucket.clone());
    let client = SnapshotClient { s3, bucket };
    let mut report = RestoreReport::new(args.dry_run, args.server.json);

    let versioning = s3.bucket_versioning(bucket).await?;
    let is_versioned = versioning == Versioning::Enabled;
    let SnapshotListing { mut snapshots, is_denied, .. } = client.readable(&selector.key).await?;
    if is_denied {
        warn(&format!(
            "snapshots of s3://{bucket} were skipped, because using them needs the permissions \
             snapshot:List and snapshot:Read"
        ));
    }
    if !is_versioned && snapshots.is_empty() {
        return Err(ErrorResponse::conflict(format!(
            "nothing can be restored: versioning of bucket {bucket} is not enabled, and you can read \
             no snapshot of it. To protect future deletions, or if versioning is suspended, run: \
             ferrozone bucket versioning s3://{bucket} on"
        ))
        .into());
    }

    // For a time, only the last snapshot until then counts.
    if let RestorePoint::At(time) | RestorePoint::ArrivedBy(time) = point {
        report.at = Some(time.to_string());
        snapshots.retain(|it| it.created.parse().is_ok_and(|created| point.includes(created)));
        snapshots = Vec::from_iter(snapshots.pop());
        if !is_versioned {
            let SnapshotEntry { name, created, .. } = snapshots.first().ok_or_else(|| {
                not_found(format!(
                    "versioning of bucket {bucket} is not enabled, and it has no snapshot from \
                     that time or before; see \"ferrozone snapshot list s3://{bucket}\""
                ))
            })?;
            report.print_text(&format!(
                "The last snapshot before that time is {name}, taken {created}.\n"
            ))?;
            if versioning == Versioning::Suspended {
                return Err(ErrorResponse::conflict(format!(
                    "versioning of bucket {bucket} is suspended, and its versions may be newer \
                     than {name}. Enable versioning first, or use \"ferrozone snapshot rollback\""
                ))
                .into());
            }
            return rollback::run(s3, selector, name, true, report).await;
        }
    }

    let place = selector.to_string();
    if !selector.is_prefix {
        selector = object_or_folder(s3, selector, &snapshots).await?;
    }
    let saved = match snapshots.first().filter(|_| report.at.is_some()) {
        Some(snapshot) => saved::all(client, &selector, &snapshot.name),
        None => saved::deleted(client, &selector, &snapshots),
    };
    let versions = VersionReader::new(s3, &selector);
    let candidates = CandidateReader { versions, point, current: None };
    let keys = HistoryReader { candidates, waiting: None, saved: saved.peekable() };
    let keys = stream::try_unfold(keys, async |mut keys| {
        let next = keys.next().await;
        next.map(|found| found.map(|found| (found, keys)))
    });

    let (is_dry_run, late_keys, undo) = (args.dry_run, Cell::new(0), OnceCell::new());
    let restorer = KeyRestorer { client, point, is_versioned, is_dry_run, late_keys, undo };
    let act = async |history| match history {
        KeyHistory::Versions(found, saved) => {
            (S3Address::new(bucket, &found.latest.key), restorer.restore(*found, saved).await)
        }
        KeyHistory::OnlySnapshot(saved) => {
            (S3Address::new(bucket, &saved.key), restorer.restore_saved(&saved, false).await)
        }
    };
    report.drive(keys, "restored", act).await?;

    if report.is_empty() {
        return Err(not_found(format!("{place} has no versions, and was not found in a snapshot")));
    }
    // Versions keep what was replaced, so that snapshot has served its purpose.
    if let Some(SnapshotEntry { name, .. }) = restorer.undo.get()
        && let Err(error) = client.post("", "delete", name, None).await
    {
        warn(&format!("the temporary snapshot {name} remains: {error}"));
    }
    report.print(&selector)?;
    if restorer.late_keys.get() > 0 {
        eprintln!(
            "ferrozone: for {} the chosen version arrived here later, and its sender has set its \
             time. If you do not trust that sender, add --by-arrival",
            count(restorer.late_keys.get(), "object")
        );
    }
    report.outcome("restored")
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
}

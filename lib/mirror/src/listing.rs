//! Compares the versions of a key in two locations, and says which the target lacks.
//!
//! S3 only adds versions at the end. So the target is brought up to date by the source's versions
//! after the newest one that both have. What was written to the target by others is never covered
//! by an older version of the source.

use std::collections::HashSet;

use anyhow::bail;
use http::HeaderMap;
use jiff::Timestamp;
use s3_client::{ListPages, ListRequest, S3Client, VersionEntry, VersionPages};
use sha2::{Digest, Sha256};

use crate::Location;

/// Metadata of a copy: the id, time and entity tag of the version that it was made from. They tell
/// a later run which versions are copies, and of what.
pub const SOURCE_ID: &str = "x-amz-meta-source-version-id";
/// The metadata of a copy with the ETag of its source.
pub const SOURCE_ETAG: &str = "x-amz-meta-source-etag";
/// The metadata of a copy with the modification time of its source.
pub const SOURCE_TIME: &str = "x-amz-meta-source-last-modified";
/// Metadata of a copy: the [`location_digest`] of the key that it was made from.
pub const SOURCE_LOCATION: &str = "x-amz-meta-source-location";
/// All metadata that says where a copy is from.
pub const ORIGIN: [&str; 4] = [SOURCE_ID, SOURCE_ETAG, SOURCE_TIME, SOURCE_LOCATION];

/// All versions and delete markers of one key, the oldest first.
#[derive(Debug, Default)]
pub struct KeyHistory {
    /// The key below the location that is mirrored.
    pub name: String,
    /// Its versions and delete markers.
    pub versions: Vec<VersionEntry>,
}

/// A version in the target, and the headers that say where it is from. A delete marker has none.
#[derive(Debug, Clone)]
pub struct TargetVersion {
    /// The version as it is listed.
    pub entry: VersionEntry,
    /// Its headers.
    pub headers: HeaderMap,
}

/// What to do about a key.
#[derive(Debug, PartialEq, Eq)]
pub struct MirrorPlan {
    /// How many of the source's versions, from the oldest on, need no copy.
    pub done: usize,
    /// Why the two differ even after the others were copied.
    pub difference: Option<&'static str>,
}

const NEWER_IN_TARGET: &str =
    "the target has newer versions that are not from the source, so nothing was added";
const DELETED_IN_SOURCE: &str =
    "the newest version in the target was deleted from the source, and only --delete removes it";
const OLDER_MISSING: &str = "the target lacks older versions, which S3 cannot insert";

impl TargetVersion {
    /// Returns whether this is a copy of a version. A copy in other parts or with other encryption
    /// has another entity tag.
    fn is_copy_of(&self, version: &VersionEntry) -> bool {
        let own = &self.entry;
        let is_alike = (own.is_delete_marker, own.size_bytes)
            == (version.is_delete_marker, version.size_bytes);
        let Some(origin) = self.header(SOURCE_ID) else {
            return is_alike && (own.is_delete_marker || own.etag == version.etag);
        };

        // Equal content is not enough, because a later write can have other metadata. Many writes
        // have the id `null`, so their times tell them apart.
        let time = time_of(version);
        let is_same_write = match id_of(version) {
            "null" => {
                origin == "null" && self.header(SOURCE_TIME).and_then(|t| t.parse().ok()) == time
            }
            // The copy may have come by way of a third server, which had other ids.
            id => origin == id || (time.is_some() && self.has_time_of(version)),
        };
        let etags = [Some(own.etag.as_str()), self.header(SOURCE_ETAG)];
        is_alike && is_same_write && etags.contains(&Some(version.etag.as_str()))
    }

    fn has_time_of(&self, version: &VersionEntry) -> bool {
        let [own, other] =
            [&self.entry, version].map(|entry| time_of(entry).map(|t| t.as_second()));
        own == other
    }

    /// Returns whether this command has written it.
    pub fn is_from_mirror(&self) -> bool {
        self.headers.contains_key(SOURCE_ID)
    }

    /// Returns whether it is an object that somebody else has written.
    pub fn is_foreign(&self) -> bool {
        !self.entry.is_delete_marker && !self.is_from_mirror()
    }

    /// Returns a header, if it is there and is text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }
}

/// Returns 12 hexadecimal digits that stand for a key. The key itself could exceed the limit of
/// metadata.
pub fn location_digest(bucket: &str, key: &str) -> String {
    hex::encode(&Sha256::digest(format!("{bucket}/{key}"))[..6])
}

/// Returns when a version was written, if its server says so in ISO 8601.
pub fn time_of(version: &VersionEntry) -> Option<Timestamp> {
    version.last_modified.parse().ok()
}

/// Returns the id of a version. Without versions, an object has the id `null`.
pub fn id_of(version: &VersionEntry) -> &str {
    if version.version_id.is_empty() { "null" } else { &version.version_id }
}

/// Returns the number of the target's versions up to the newest one that the source has too.
fn common_length(source: &[VersionEntry], target: &[TargetVersion]) -> usize {
    let is_known = |stored: &TargetVersion| {
        !stored.entry.is_delete_marker && source.iter().any(|version| stored.is_copy_of(version))
    };
    let object = target.iter().rposition(is_known);

    // Delete markers look alike. One above that object is common only if the source has one there.
    let has_marker_above = match object {
        Some(at) => source
            .windows(2)
            .any(|pair| target[at].is_copy_of(&pair[0]) && pair[1].is_delete_marker),
        None => source.first().is_some_and(|version| version.is_delete_marker),
    };
    let marker = target.iter().rposition(|stored| stored.entry.is_delete_marker);
    object.max(marker.filter(|_| has_marker_above)).map_or(0, |last| last + 1)
}

/// Returns what to do about a key with these versions.
pub fn plan(source: &[VersionEntry], target: &[TargetVersion]) -> MirrorPlan {
    let (common, newer) = target.split_at(common_length(source, target));
    if newer.iter().any(|stored| !stored.is_from_mirror()) {
        return MirrorPlan { done: source.len(), difference: Some(NEWER_IN_TARGET) };
    }

    let Some(last) = common.last() else { return MirrorPlan { done: 0, difference: None } };
    let is_whole = |count: &usize| {
        let mut stored = common.iter();
        source[..*count].iter().all(|version| stored.any(|stored| stored.is_copy_of(version)))
    };
    let ends = (1..=source.len()).rev().filter(|count| last.is_copy_of(&source[count - 1]));
    let (done, difference) = match ends.clone().find(is_whole) {
        Some(done) => (done, None),
        None => (ends.max().unwrap_or_default(), Some(OLDER_MISSING)),
    };

    let is_covered = done == source.len() && !newer.is_empty();
    MirrorPlan { done, difference: if is_covered { Some(DELETED_IN_SOURCE) } else { difference } }
}

/// Returns each version with its copy if it has one, the newest first.
pub fn copies<'a>(
    source: &'a [VersionEntry],
    mut target: &'a [TargetVersion],
) -> Vec<(&'a VersionEntry, Option<&'a TargetVersion>)> {
    let mut pairs = Vec::new();
    for version in source.iter().rev() {
        // Versions with equal content are told apart by their origin. The newest one is compared
        // with what readers get.
        let is_named = |stored: &TargetVersion| {
            stored.is_copy_of(version)
                && stored.headers.get(SOURCE_ID).is_some_and(|id| id == id_of(version))
        };
        let named = target.iter().rposition(is_named).filter(|_| !pairs.is_empty());
        let index = named.or_else(|| target.iter().rposition(|stored| stored.is_copy_of(version)));
        pairs.push((version, index.map(|index| &target[index])));
        target = &target[..index.unwrap_or(target.len())];
    }
    pairs
}

/// Returns the versions of the target that are no copy of one in the source, the oldest first.
pub fn surplus<'a>(
    source: &'a [VersionEntry],
    target: &'a [TargetVersion],
) -> Vec<&'a TargetVersion> {
    let common = &target[..common_length(source, target)];
    let pairs = copies(&source[..plan(source, common).done], common);
    let kept: HashSet<_> =
        pairs.iter().filter_map(|(_, copy)| Some(id_of(&(*copy)?.entry))).collect();
    target.iter().filter(|stored| !kept.contains(id_of(&stored.entry))).collect()
}

/// The keys below a location with their versions, in the order of keys.
pub struct HistoryReader<'a> {
    location: Location<'a>,
    pages: ListingPages<'a>,
    page: std::vec::IntoIter<VersionEntry>,
    /// The key whose versions are being read.
    open: Option<KeyHistory>,
}

enum ListingPages<'a> {
    Versions(VersionPages<'a>),
    Objects(ListPages<'a>),
    None,
}

impl ListingPages<'_> {
    async fn next(&mut self) -> Result<Option<Vec<VersionEntry>>, s3_client::Error> {
        let objects = match self {
            Self::Versions(pages) => return pages.next().await,
            Self::Objects(pages) => pages.next().await?.map(|page| page.objects),
            Self::None => None,
        };

        let version = |object: s3_client::ObjectEntry| VersionEntry {
            key: object.key,
            is_latest: true,
            last_modified: object.last_modified,
            size_bytes: object.size_bytes,
            etag: object.etag,
            ..VersionEntry::default()
        };
        Ok(objects.map(|objects| objects.into_iter().map(version).collect()))
    }
}

impl<'a> HistoryReader<'a> {
    /// Lists a location. `lists_versions` tells whether the server can list versions.
    pub fn of(client: &'a S3Client, location: Location<'a>, lists_versions: bool) -> Self {
        let pages = match lists_versions {
            true => ListingPages::Versions(client.version_pages(location.bucket, location.key)),
            false => {
                let request =
                    ListRequest { prefix: location.key.to_owned(), ..ListRequest::default() };
                ListingPages::Objects(client.list_pages(location.bucket, request))
            }
        };
        Self { pages, ..Self::empty(location) }
    }

    /// Returns the content of a bucket that does not exist yet.
    pub fn empty(location: Location<'a>) -> Self {
        Self { location, pages: ListingPages::None, page: Vec::new().into_iter(), open: None }
    }

    /// Returns the next key, or `None` after the last one.
    pub async fn next(&mut self) -> anyhow::Result<Option<KeyHistory>> {
        loop {
            let Some(version) = self.page.next() else {
                match self.pages.next().await? {
                    Some(page) => self.page = page.into_iter(),
                    None => return Ok(self.open.take().map(KeyHistory::in_order)),
                }
                continue;
            };

            let name = version.key.get(self.location.key.len()..).unwrap_or_default();
            match &mut self.open {
                Some(open) if open.name == name => open.versions.push(version),
                Some(open) if open.name.as_str() > name => {
                    let Location { bucket, key } = self.location;
                    bail!("the server does not list s3://{bucket}/{key} in the order of keys")
                }
                _ => {
                    let next = KeyHistory { name: name.to_owned(), versions: vec![version] };
                    if let Some(complete) = self.open.replace(next) {
                        return Ok(Some(complete.in_order()));
                    }
                }
            }
        }
    }
}

impl KeyHistory {
    /// Turns the order of a listing, which has the newest version first.
    fn in_order(mut self) -> Self {
        self.versions.reverse();
        self
    }
}

/// The keys of two locations, matched by their names.
pub struct HistoryPairs<'a> {
    source: HistoryReader<'a>,
    target: HistoryReader<'a>,
    /// The next keys of both, if they were read.
    next: (Option<KeyHistory>, Option<KeyHistory>),
}

impl<'a> HistoryPairs<'a> {
    /// Creates it from the listings of both sides.
    pub fn new(source: HistoryReader<'a>, target: HistoryReader<'a>) -> Self {
        Self { source, target, next: (None, None) }
    }

    /// Returns the next key with its versions in the source and in the target. One of them may have
    /// none.
    pub async fn next(&mut self) -> anyhow::Result<Option<(KeyHistory, KeyHistory)>> {
        if self.next.0.is_none() {
            self.next.0 = self.source.next().await?;
        }
        if self.next.1.is_none() {
            self.next.1 = self.target.next().await?;
        }

        let none = |name: &str| KeyHistory { name: name.to_owned(), versions: Vec::new() };
        Ok(match (self.next.0.take(), self.next.1.take()) {
            (None, None) => None,
            (Some(source), Some(target)) if source.name == target.name => Some((source, target)),
            (Some(source), target)
                if target.as_ref().is_none_or(|target| source.name < target.name) =>
            {
                self.next.1 = target;
                let target = none(&source.name);
                Some((source, target))
            }
            (source, Some(target)) => {
                self.next.0 = source;
                Some((none(&target.name), target))
            }
            (Some(source), None) => Some((none(&source.name), source)),
        })
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    /// Makes versions from letters: the same letter is the same content, `-` a delete marker.
    fn versions(text: &str) -> Vec<VersionEntry> {
        let version = |(index, letter): (usize, char)| VersionEntry {
            version_id: format!("{letter}{index}"),
            is_delete_marker: letter == '-',
            etag: letter.to_string(),
            ..VersionEntry::default()
        };
        text.chars().enumerate().map(version).collect()
    }

    /// Makes the target. A capital letter is a copy of a version that the source no longer has.
    fn stored(target: &str) -> Vec<TargetVersion> {
        let stored = versions(target).into_iter().map(|mut entry| {
            let mut headers = HeaderMap::new();
            if entry.etag.chars().all(char::is_uppercase) {
                headers.insert(SOURCE_ID, HeaderValue::from_static("another"));
                entry.etag = entry.etag.to_lowercase();
            }
            TargetVersion { entry, headers }
        });
        stored.collect()
    }

    fn plan_of(source: &str, target: &str) -> (usize, Option<&'static str>) {
        let MirrorPlan { done, difference } = plan(&versions(source), &stored(target));
        (done, difference)
    }

    #[test]
    fn missing_versions_are_those_after_the_newest_common_one() {
        for (source, target, done) in [
            ("abc", "", 0),
            ("abc", "a", 1),
            ("abc", "abc", 3),
            ("a-a", "a", 1),
            ("a-a-", "a-", 2),
            ("aaa", "aa", 2),
            ("abab", "ab", 2),
            // The oldest versions were deleted from the source.
            ("ba", "ab", 1),
            ("cd", "abc", 1),
            ("ac", "abc", 2),
            // The object was replaced in a bucket without versions.
            ("b", "A", 0),
            ("abd", "abC", 2),
            // The same content was written again.
            ("a", "A", 0),
        ] {
            assert_eq!(plan_of(source, target), (done, None), "{source} {target}");
        }
    }

    #[test]
    fn what_cannot_become_equal_is_said() {
        for (source, target, done, difference) in [
            ("ab", "x", 2, NEWER_IN_TARGET),
            ("ab", "ax", 2, NEWER_IN_TARGET),
            ("a", "a-", 1, NEWER_IN_TARGET),
            ("a-b", "a-b-", 3, NEWER_IN_TARGET),
            ("abc", "b", 2, OLDER_MISSING),
            ("a", "aB", 1, DELETED_IN_SOURCE),
        ] {
            assert_eq!(plan_of(source, target), (done, Some(difference)), "{source} {target}");
        }
    }

    #[test]
    fn what_the_source_has_deleted_is_surplus() {
        for (source, target, expected) in [
            ("ab", "ab", ""),
            ("abc", "a", ""),
            ("", "A-", "a0 -1"),
            ("-", "A-", "a0"),
            ("ac", "aBc", "b1"),
            ("a-b-", "a-", ""),
            // The delete marker was removed, and then the key was written again.
            ("ab", "a-", "-1"),
            ("ab-", "a-", "-1"),
            ("a-b", "a-b-", "-3"),
            ("a-bc-", "a-b-", "-3"),
        ] {
            let (versions, stored) = (versions(source), stored(target));
            let found = surplus(&versions, &stored);
            let ids: Vec<_> =
                found.iter().map(|stored| id_of(&stored.entry).to_lowercase()).collect();
            assert_eq!(ids.join(" "), expected, "{source} {target}");
        }
    }

    #[test]
    fn copies_with_another_entity_tag_are_known_by_their_origin() {
        let source = versions("ab");
        let mut headers = HeaderMap::new();
        headers.insert(SOURCE_ID, HeaderValue::from_static("b1"));
        headers.insert(SOURCE_ETAG, HeaderValue::from_static("b"));
        let stored =
            |letter: &str, headers| TargetVersion { entry: versions(letter).remove(0), headers };
        let target = [stored("a", HeaderMap::new()), stored("x", headers)];

        assert_eq!(plan(&source, &target), MirrorPlan { done: 2, difference: None });
    }
}

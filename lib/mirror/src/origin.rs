//! The metadata in which `mirror` records the source of each copy, so that a later invocation
//! recognizes its copies.
//!
//! Invariant: an object counts as a copy only if that metadata refers to the same source key,
//! bucket and server. Ferrozone drops the metadata when a client copies the object.

use std::collections::HashMap;

use http::HeaderMap;
use s3_client::VersionEntry;
use sha2::{Digest, Sha256};
use wire::om::MIRROR_PREFIX;

use crate::listing::{id_of, time_of};
use crate::plan::{Mode, Origin, Plan, PlannedObject, plan};

/// The metadata of a copy with the id of its source.
pub const SOURCE_ID: &str = "x-amz-meta-source-version-id";
/// The metadata of a copy with the ETag of its source.
pub const SOURCE_ETAG: &str = "x-amz-meta-source-etag";
/// The metadata of a copy with the modification time of its source.
pub const SOURCE_TIME: &str = "x-amz-meta-source-last-modified";
/// The header of [`wire::om::MIRROR_METADATA`], which has [`SourceBucket::location_of`].
pub const SOURCE_LOCATION: &str = "x-amz-meta-source-location";
/// All metadata that says where a copy is from.
pub const ORIGIN: [&str; 4] = [SOURCE_ID, SOURCE_ETAG, SOURCE_TIME, SOURCE_LOCATION];

/// What tells a bucket from one with the same name on another server.
#[derive(Debug, Clone)]
pub struct SourceBucket {
    name: String,
    endpoint: String,
    /// Empty if it is not known.
    created: String,
}

/// Returns 12 hexadecimal digits that stand for a text. The text itself could exceed the limit of
/// metadata.
fn digest(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..6])
}

impl SourceBucket {
    /// Describes a bucket. `created` is the date of its creation, if its server never changes that.
    /// It identifies the bucket also after the server has got another address.
    pub fn new(name: &str, endpoint: &str, created: Option<&str>) -> Self {
        let created = created.map(digest).unwrap_or_default();
        Self { name: name.to_owned(), endpoint: digest(endpoint), created }
    }

    /// Returns the metadata that stands for one of its keys.
    pub fn location_of(&self, key: &str) -> String {
        let Self { name, endpoint, created } = self;
        format!("{MIRROR_PREFIX}{}:{endpoint}:{created}", digest(&format!("{name}/{key}")))
    }

    /// Returns whether this metadata stands for one of its keys.
    pub fn has_location(&self, key: &str, location: &str) -> bool {
        let own = digest(&format!("{}/{key}", self.name));
        // The legacy format names only the key.
        let Some(fields) = location.strip_prefix(MIRROR_PREFIX) else { return location == own };
        let [key, endpoint, created] = fields.split(':').collect::<Vec<_>>()[..] else {
            return false;
        };
        let is_same_bucket = match created.is_empty() || self.created.is_empty() {
            true => endpoint == self.endpoint,
            false => created == self.created,
        };
        key == own && is_same_bucket
    }
}

/// A version in the target, and the headers that say where it is from. A delete marker has none.
#[derive(Debug, Clone)]
pub struct TargetVersion {
    /// The version as it is listed.
    pub entry: VersionEntry,
    /// Its headers.
    pub headers: HeaderMap,
}

impl TargetVersion {
    /// Wraps a listed version. A copy of any other source key is treated as a foreign object.
    pub fn new(entry: VersionEntry, headers: HeaderMap, source: &SourceBucket, key: &str) -> Self {
        let mut version = Self { entry, headers };
        if !version.header(SOURCE_LOCATION).is_some_and(|it| source.has_location(key, it)) {
            ORIGIN.iter().for_each(|name| drop(version.headers.remove(*name)));
        }
        version
    }

    /// Returns whether this object is a copy of a version, or equal to it. A copy in other parts or
    /// with other encryption has another ETag.
    fn is_copy_of(&self, version: &VersionEntry) -> bool {
        let own = &self.entry;
        let etags = [Some(own.etag.as_str()), self.header(SOURCE_ETAG)];
        if version.is_delete_marker
            || own.size_bytes != version.size_bytes
            || !etags.contains(&Some(version.etag.as_str()))
        {
            return false;
        }
        let Some(origin) = self.header(SOURCE_ID) else { return true };

        // Equal content is not enough, because a later write can have other metadata. Many writes
        // have the id `null`, so their times tell them apart.
        let time = time_of(version);
        match id_of(version) {
            "null" => {
                origin == "null" && self.header(SOURCE_TIME).and_then(|t| t.parse().ok()) == time
            }
            // The copy may have come by way of a third server, which had other ids.
            id => {
                let [own, other] = [time_of(own), time].map(|time| time.map(|t| t.as_second()));
                origin == id || (time.is_some() && own == other)
            }
        }
    }

    /// Returns whether this command has written it.
    pub fn is_from_mirror(&self) -> bool {
        self.headers.contains_key(SOURCE_ID)
    }

    /// Returns whether it is an object that `mirror` did not write.
    pub fn is_foreign(&self) -> bool {
        !self.entry.is_delete_marker && !self.is_from_mirror()
    }

    /// Returns a header, if it is there and is text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }
}

/// Returns what `mirror` must do about a key. Both sides have the oldest version first.
pub fn plan_mirror(source: &[VersionEntry], target: &[TargetVersion]) -> Plan {
    // The origin of an object is its position in the source. Others get a position beyond these.
    let object = |at: usize, is_copy| {
        let origin = Origin { rank: at as i64, id: at.to_string() };
        PlannedObject { origin, is_copy, is_wanted: true }
    };
    let originals = source.iter().enumerate();
    let originals = originals.map(|(at, it)| (!it.is_delete_marker).then(|| object(at, false)));

    // Without an id, equal objects are matched in their order.
    let by_id: HashMap<_, _> = source.iter().enumerate().map(|(at, it)| (id_of(it), at)).collect();
    let (mut is_matched, mut next) = (vec![false; source.len()], 0);
    let stored = target.iter().enumerate().map(|(position, stored)| {
        if stored.entry.is_delete_marker {
            return None;
        }
        let named = stored.header(SOURCE_ID).and_then(|id| by_id.get(id).copied());
        let earlier = (0..next).filter(|at| !is_matched[*at]);
        let mut candidates = named.into_iter().chain(next..source.len()).chain(earlier);
        let found = candidates.find(|at| stored.is_copy_of(&source[*at]));
        if let Some(at) = found {
            (is_matched[at], next) = (true, at + 1);
        }
        Some(object(found.unwrap_or(source.len() + position), stored.is_from_mirror()))
    });

    plan(originals.collect(), stored.collect(), Mode::Append)
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;
    use crate::plan::Obstacle;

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

    /// Returns how many of the source's versions need no copy, and the obstacle.
    fn plan_of(source: &str, target: &str) -> (usize, Option<Obstacle>) {
        let plan = plan_mirror(&versions(source), &stored(target));
        (source.len() - plan.steps.len(), plan.obstacle)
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
            ("--a--", "-", 1),
            ("--a--", "--a-", 4),
            // The oldest versions were deleted from the source.
            ("ba", "ab", 1),
            ("ba", "aba", 2),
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
        for (source, target, done, obstacle) in [
            ("ab", "x", 2, Obstacle::NewerInTarget),
            ("ab", "ax", 2, Obstacle::NewerInTarget),
            ("a", "a-", 1, Obstacle::NewerInTarget),
            ("a-b", "a-b-", 3, Obstacle::NewerInTarget),
            // A client has restored the older version.
            ("ab", "aba", 2, Obstacle::NewerInTarget),
            ("abc", "b", 2, Obstacle::OlderMissing),
            ("a-b", "ab", 3, Obstacle::OlderMissing),
            ("a", "aB", 1, Obstacle::DeletedInSource),
            ("a-", "a-B", 2, Obstacle::DeletedInSource),
        ] {
            assert_eq!(plan_of(source, target), (done, Some(obstacle)), "{source} {target}");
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
            ("a--", "a-B-", "b2"),
            ("-c", "A-B-c", "a0 -1 b2"),
            // The delete marker was removed, and then the key was written again.
            ("ab", "a-", "-1"),
            ("ab-", "a-", "-1"),
            ("a-b", "a-b-", "-3"),
            ("a-bc-", "a-b-", "-3"),
        ] {
            let stored = stored(target);
            let found = plan_mirror(&versions(source), &stored).surplus(&stored);
            let ids: Vec<_> =
                found.iter().map(|stored| id_of(&stored.entry).to_lowercase()).collect();
            assert_eq!(ids.join(" "), expected, "{source} {target}");
        }
    }

    #[test]
    fn copies_with_another_entity_tag_are_known_by_their_origin() {
        let mut headers = HeaderMap::new();
        headers.insert(SOURCE_ID, HeaderValue::from_static("b1"));
        headers.insert(SOURCE_ETAG, HeaderValue::from_static("b"));
        let stored =
            |letter: &str, headers| TargetVersion { entry: versions(letter).remove(0), headers };
        let target = [stored("a", HeaderMap::new()), stored("x", headers)];

        let plan = plan_mirror(&versions("ab"), &target);
        assert_eq!((plan.steps, plan.obstacle), (Vec::new(), None));
    }

    #[test]
    fn a_bucket_is_known_by_its_creation_or_else_by_its_address() {
        let location = SourceBucket::new("b", "one", Some("May")).location_of("k");
        for (name, endpoint, created, is_same) in [
            ("b", "two", Some("May"), true),
            ("b", "one", None, true),
            ("b", "one", Some("June"), false),
            ("b", "two", None, false),
            ("c", "one", Some("May"), false),
        ] {
            let bucket = SourceBucket::new(name, endpoint, created);
            assert_eq!(bucket.has_location("k", &location), is_same, "{bucket:?}");
            assert!(!bucket.has_location("other", &location));
            assert_eq!(bucket.has_location("k", &digest("b/k")), name == "b");
        }
    }
}

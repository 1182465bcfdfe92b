//! Recognizes replicas that do not record their origin.
//!
//! The origin is user metadata, of which S3 allows 2 KiB. Ferrozone does not count it, but other
//! servers reject a replica whose own metadata is nearly that large, so it is written without one.
//! Unless it is recognized in another way, every comparison would copy its version again.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use http::HeaderMap;
use s3_client::VersionEntry;
use wire::limits::{KEY_NAME_BYTES_MAX, USER_METADATA_BYTES_MAX};

use crate::copy::{METADATA, is_encrypted};
use crate::listing::time_of;

/// Metadata that is shorter than this many bytes leaves room for any origin. B2 counts the key too.
const ROOMY_BYTES: usize = USER_METADATA_BYTES_MAX - KEY_NAME_BYTES_MAX - 256;

/// What is known about a version whose metadata may leave no room for an origin.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Crowded {
    metadata_hash: u64,
    is_encrypted: bool,
}

impl Crowded {
    pub(crate) fn of(headers: &HeaderMap) -> Option<Self> {
        let all = headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
        let metadata = BTreeSet::from_iter(all.filter(|(name, _)| name.starts_with(METADATA)));
        // MinIO counts the prefix of each name too.
        let bytes: usize = metadata.iter().map(|(name, value)| name.len() + value.len()).sum();
        let metadata_hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(&metadata);
        (bytes >= ROOMY_BYTES).then(|| Self { metadata_hash, is_encrypted: is_encrypted(headers) })
    }
}

/// A crowded version, and its index in its history.
pub(crate) type Candidate<'a> = (usize, &'a VersionEntry, Crowded);

/// Returns the indexes of originals, each with that of its copy. Both lists have the oldest first,
/// and each version is used once.
pub(crate) fn pairs(
    mut originals: Vec<Candidate<'_>>,
    copies: Vec<Candidate<'_>>,
) -> Vec<(usize, usize)> {
    let mut pairs = Vec::new();
    for copy in copies {
        let position = |is_copy: fn(&Candidate<'_>, &Candidate<'_>) -> bool| {
            originals.iter().position(|original| {
                original.1.size_bytes == copy.1.size_bytes && is_copy(&copy, original)
            })
        };
        if let Some(at) = position(is_equal).or_else(|| position(is_plausible)) {
            pairs.push((originals.remove(at).0, copy.0));
        }
    }
    pairs
}

fn is_equal((_, copy, own): &Candidate<'_>, (_, original, other): &Candidate<'_>) -> bool {
    // A file that is uploaded again must become current in the target too.
    let is_outdated = original.is_latest && !copy.is_latest && second(copy) < second(original);
    copy.etag == original.etag && own.metadata_hash == other.metadata_hash && !is_outdated
}

fn second(version: &VersionEntry) -> Option<i64> {
    time_of(version).map(|time| time.as_second())
}

/// A server may encode metadata in another way, and encryption or other parts change the ETag.
fn is_plausible((_, copy, own): &Candidate<'_>, (_, original, other): &Candidate<'_>) -> bool {
    let is_opaque = own.is_encrypted
        || other.is_encrypted
        || [copy, original].iter().any(|it| it.etag.contains('-'));
    (is_opaque || copy.etag == original.etag) && second(copy) >= second(original)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Pairs versions that are written as an ETag, a colon and the second of their time.
    fn paired(originals: &str, copies: &str) -> Vec<(usize, usize)> {
        let [originals, copies] = [originals, copies].map(|text| {
            Vec::from_iter(text.split(' ').flat_map(|it| it.split_once(':')).map(
                |(etag, second)| {
                    let last_modified = format!("2026-01-01T00:00:0{second}Z");
                    VersionEntry { etag: etag.to_owned(), last_modified, ..VersionEntry::default() }
                },
            ))
        });
        let crowded = Crowded { metadata_hash: 0, is_encrypted: false };
        let [originals, copies] = [&originals, &copies]
            .map(|all| Vec::from_iter(all.iter().enumerate().map(|(at, it)| (at, it, crowded))));
        pairs(originals, copies)
    }

    #[test]
    fn a_copy_stands_for_one_version_that_it_can_be_from() {
        assert_eq!(paired("a:1 a:2", "a:3"), [(0, 0)]);
        assert_eq!(paired("a:1 b:2", "b:1"), [(1, 0)]);
        assert_eq!(paired("a:1", "x:2"), []);
        assert_eq!(paired("a-2:1", "x:2"), [(0, 0)]);
        assert_eq!(paired("b-2:3", "x:2"), []);
    }
}

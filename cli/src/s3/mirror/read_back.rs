//! Reads imported versions back from the target, and compares their content with MinIO's files.
//!
//! An import compares listings and headers. That is not enough to delete MinIO's files, because the
//! target may have lost data since. Nor can the import simply be repeated as a check: clients have
//! written and deleted meanwhile, and their changes are not differences. So the check starts from
//! the versions that the target still has, and finds the original of each.
//!
//! Invariants:
//! * Nothing is written.
//! * A version that cannot be read on either side is a difference.
//!
//! A version that was never imported looks like one that a client has deleted. The caller must know
//! that the import was complete.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};

use anyhow::{Context, bail, ensure};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use http::HeaderMap;
use mirror::listing::{Histories, HistoryPairs, KeyHistory, id_of, time_of};
use mirror::origin::{SOURCE_ID, SourceBucket, TargetVersion};
use mirror::source::Source;
use s3_client::{S3Client, VersionEntry};
use serde::Serialize;
use sha2::{Digest, Sha256};

use super::directories::MinioDirectories;
use super::report::{Difference, ENTRIES_MAX};
use crate::address::S3Address;
use crate::s3::steps::is_fatal;

/// Maximum number of keys that are compared concurrently.
const CONCURRENT_KEYS_MAX: usize = 8;

/// The result of reading an import back.
#[derive(Debug, Default, Serialize)]
pub(crate) struct ImportVerification {
    /// Versions whose copies have the same content.
    pub(crate) verified: u64,
    pub(crate) verified_bytes: u64,
    /// Versions that the target no longer lists, because they were replaced or deleted.
    pub(crate) absent: u64,
    /// Keys and buckets that differ, or that cannot be read on either side.
    pub(crate) different: u64,
    /// The first 1,000 of these.
    pub(crate) differences: Vec<Difference>,
}

/// Compares every imported version that the target still has with its original.
///
/// # Errors
/// If the target is unreachable.
pub(crate) async fn verify_minio_import(
    source: &MinioDirectories,
    target: &S3Client,
) -> anyhow::Result<ImportVerification> {
    let result = RefCell::default();
    for bucket in source.buckets() {
        let origin = source.origin(bucket)?;
        let check = BucketCheck { source, target, bucket, origin, result: &result };
        check.record("", check.compare_bucket().await)?;
    }
    Ok(result.take())
}

impl ImportVerification {
    /// Reads every version in these buckets, for when the originals are partly deleted. The server
    /// fails a read whose checksums differ, so a copy that was compared once is still equal if it
    /// can be read. `verified` counts the versions that record an origin, and `absent` stays 0.
    ///
    /// # Errors
    /// If the target is unreachable.
    pub(crate) async fn of_copies(target: &S3Client, buckets: &[String]) -> anyhow::Result<Self> {
        let result = RefCell::<Self>::default();
        for bucket in buckets {
            let read_key = async |history: KeyHistory| {
                for entry in history.versions.iter().filter(|entry| !entry.is_delete_marker) {
                    let outcome = read_copy(target, bucket, entry).await;
                    let mut result = result.borrow_mut();
                    if matches!(outcome, Ok(true)) {
                        result.verified += 1;
                        result.verified_bytes += entry.size_bytes;
                    }
                    result.record(bucket, &history.name, outcome.map(drop))?;
                }
                anyhow::Ok(())
            };
            let read_bucket = async {
                let keys = stored_keys(target, bucket).await?;
                keys.try_for_each_concurrent(CONCURRENT_KEYS_MAX, &read_key).await
            };
            let outcome = read_bucket.await;
            result.borrow_mut().record(bucket, "", outcome)?;
        }
        Ok(result.take())
    }

    /// Counts a failed comparison as a difference, unless all further ones would fail too.
    fn record(
        &mut self,
        bucket: &str,
        key: &str,
        outcome: anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let error = match outcome {
            Err(error) if !is_fatal(&error) => error,
            outcome => return outcome,
        };

        self.different += 1;
        if self.differences.len() < ENTRIES_MAX {
            self.differences.push(Difference {
                bucket: Some(bucket.to_owned()),
                source: S3Address::new(bucket, key).to_string(),
                target: None,
                reason: format!("{error:#}"),
            });
        }
        Ok(())
    }
}

/// Lists a bucket of the target. One that clients have deleted has no keys.
async fn stored_keys<'a>(target: &'a S3Client, bucket: &'a str) -> anyhow::Result<Histories<'a>> {
    match target.head_bucket(bucket).await {
        Err(error) if error.is_not_found() => Ok(stream::empty().boxed()),
        found => Ok(found.map(|()| target.histories(mirror::Location { bucket, key: "" }, true))?),
    }
}

/// Returns the headers of a version, or `None` if a client has written it with SSE-C.
async fn headers_of(
    target: &S3Client,
    bucket: &str,
    entry: &VersionEntry,
) -> anyhow::Result<Option<HeaderMap>> {
    match target.head_version(bucket, entry).await {
        Ok(head) => Ok(Some(head.headers)),
        Err(error) if error.needs_customer_key() => Ok(None),
        Err(error) => Err(error).context("read back its headers"),
    }
}

/// Reads a version to its end. Returns whether it records an origin. Not every copy does, so the
/// others are read too.
async fn read_copy(target: &S3Client, bucket: &str, entry: &VersionEntry) -> anyhow::Result<bool> {
    let Some(headers) = headers_of(target, bucket, entry).await? else { return Ok(false) };
    let content = content_digest(target, bucket, entry).await;
    content.with_context(|| format!("read back version {}", id_of(entry)))?;
    Ok(headers.contains_key(SOURCE_ID))
}

struct BucketCheck<'a> {
    source: &'a MinioDirectories,
    target: &'a S3Client,
    bucket: &'a str,
    origin: SourceBucket,
    result: &'a RefCell<ImportVerification>,
}

impl BucketCheck<'_> {
    fn record(&self, key: &str, outcome: anyhow::Result<()>) -> anyhow::Result<()> {
        self.result.borrow_mut().record(self.bucket, key, outcome)
    }

    async fn compare_bucket(&self) -> anyhow::Result<()> {
        let location = mirror::Location { bucket: self.bucket, key: "" };
        let stored = stored_keys(self.target, self.bucket).await?;

        let pairs = HistoryPairs::new(self.source.histories(location, true), stored);
        let pairs = stream::try_unfold(pairs, async |mut pairs| {
            anyhow::Ok(pairs.next().await?.map(|pair| (pair, pairs)))
        });
        let compare = async |(originals, stored): (KeyHistory, KeyHistory)| {
            self.record(&originals.name, self.compare_key(&originals, stored.versions).await)
        };
        pairs.try_for_each_concurrent(CONCURRENT_KEYS_MAX, compare).await
    }

    async fn compare_key(
        &self,
        history: &KeyHistory,
        stored: Vec<VersionEntry>,
    ) -> anyhow::Result<()> {
        if let Some(reason) = &history.unreadable {
            bail!("{reason}");
        }
        let originals = history.versions.iter().filter(|version| !version.is_delete_marker);
        let originals: HashMap<_, _> = originals.map(|it| (id_of(it), it)).collect();
        if originals.is_empty() {
            return Ok(());
        }
        for original in originals.values() {
            self.source.head(self.bucket, original).await?;
        }

        let mut verified = HashSet::new();
        for entry in stored.into_iter().filter(|entry| !entry.is_delete_marker) {
            let Some(original) = self.original_of(&entry, &originals).await? else { continue };
            let (expected, found) = tokio::join!(
                content_digest(self.source, self.bucket, original),
                content_digest(self.target, self.bucket, &entry)
            );
            let version = id_of(&entry);
            let found = found.with_context(|| format!("read back version {version}"))?;
            ensure!(expected? == found, "the content of version {version} differs from MinIO's");

            if verified.insert(id_of(original)) {
                let mut result = self.result.borrow_mut();
                result.verified += 1;
                result.verified_bytes += original.size_bytes;
            }
        }
        self.result.borrow_mut().absent += (originals.len() - verified.len()) as u64;
        Ok(())
    }

    /// Returns the version from which this one was imported, or `None` if a client wrote it.
    async fn original_of<'v>(
        &self,
        entry: &VersionEntry,
        originals: &HashMap<&str, &'v VersionEntry>,
    ) -> anyhow::Result<Option<&'v VersionEntry>> {
        let headers = headers_of(self.target, self.bucket, entry).await?.unwrap_or_default();
        let copy = TargetVersion::new(entry.clone(), headers, &self.origin, &entry.key);
        if let Some(id) = copy.header(SOURCE_ID) {
            return Ok(originals.get(id).copied());
        }

        // A copy does not record its origin if its own metadata leaves no room. It still has the
        // time of its original, which a client's later write has not.
        let second = |version| time_of(version).map(|time| time.as_second());
        let candidates = originals.values().copied().filter(|original| {
            original.size_bytes == entry.size_bytes && second(original) == second(entry)
        });
        Ok(candidates.max_by_key(|original| original.etag == entry.etag))
    }
}

async fn content_digest(
    source: &dyn Source,
    bucket: &str,
    version: &VersionEntry,
) -> anyhow::Result<[u8; 32]> {
    let mut body = source.read(bucket, version, None).await?.body;
    let mut digest = Sha256::new();
    while let Some(chunk) = body.try_next().await? {
        digest.update(chunk);
    }
    Ok(digest.finalize().into())
}

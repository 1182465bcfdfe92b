//! The load on a bucket with versions: clients write, delete, restore, remove, read and list
//! versions of a few keys.
//!
//! The checker orders versions by the Raft indexes in their ids. Ids are encrypted, so the test
//! asks OM for the key.
//!
//! Not here: requests that are the same in a bucket without versions (`chaos`).

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use checker::{Condition, KeyIndex, OpId, OpRequest, OpResponse, ReadVersions, Version};
use client::failover::OmClient;
use client::service::call_om;
use http::HeaderMap;
use s3_client::{Error, ListRequest, S3Client, VersionEntry};
use wire::checksum::Etag;
use wire::names::BucketName;
use wire::om::{Authority, GetBucket, VersionName};
use wire::version_id::VersionIdKey;

use super::{ChaosRng, LoadState, WITNESS, draw_small, key_name, lock, number, perform, written};

pub(super) const BUCKET: &str = "chaos-versions";
/// Number of the first key in this bucket. All keys of the other bucket have smaller numbers.
pub(super) const FIRST_KEY: KeyIndex = 1000;
/// Number of keys. Small, so that clients often change the same one.
const KEYS: usize = 8;
/// Percentage of removals for each version that a key has. It keeps the number of versions small.
const REMOVALS: u64 = 5;
/// Maximum percentage of removals.
const REMOVALS_MAX: u64 = 50;
/// The id of a version that was written while versioning was suspended.
const NULL: &str = "null";

/// Creates the bucket and returns the key of its version ids.
pub(super) async fn create_bucket(om: &OmClient, gateway: &S3Client) -> Result<VersionIdKey> {
    gateway.create_bucket(BUCKET, None).await?;
    gateway.set_versioning(BUCKET, true).await?;
    let get = GetBucket { name: BucketName::new(BUCKET)?, authority: Authority::default() };
    let bucket = call_om(om, get).await?;
    Ok(bucket.settings.versioning.context("the bucket has no versions")?.id_key)
}

/// The versions of each key as a client last saw them, the newest first.
#[derive(Default)]
pub(super) struct SeenVersions(BTreeMap<KeyIndex, Vec<Version>>);

impl SeenVersions {
    /// Draws a request for a key of this bucket.
    pub(super) fn draw_request(&self, rng: &mut ChaosRng) -> OpRequest {
        let key = FIRST_KEY + rng.below(KEYS as u64) as usize;
        let known = self.0.get(&key).map(Vec::as_slice).unwrap_or_default();
        let count = known.len() as u64;
        // The newest version is chosen often, because it decides what is visible.
        let chosen = if count == 0 || rng.below(2) == 0 {
            known.first()
        } else {
            known.get(rng.below(count) as usize)
        };

        if let Some(chosen) = chosen
            && rng.below(100) < (REMOVALS * count).min(REMOVALS_MAX)
        {
            return OpRequest::Remove { key, version: chosen.name };
        }

        match (rng.below(100), chosen) {
            (0..10, Some(Version { name, content: Some(_) })) => {
                OpRequest::Restore { key, version: *name }
            }
            (10..25, Some(Version { name, .. })) => {
                OpRequest::ReadVersions { key, kind: ReadVersions::GetVersion(*name) }
            }
            (25..40, _) => OpRequest::ReadVersions { key, kind: ReadVersions::Get },
            (40..50, _) => OpRequest::ReadVersions { key, kind: ReadVersions::List },
            (50..60, _) => OpRequest::ReadVersions { key, kind: ReadVersions::ListVersions },
            (60..75, _) => OpRequest::Delete { key },
            _ => OpRequest::Put {
                key,
                condition: if rng.below(4) == 0 { Condition::IfAbsent } else { Condition::None },
                bytes: draw_small(rng),
                by_upload: false,
            },
        }
    }

    /// Remembers the versions that an answer shows.
    pub(super) fn learn(&mut self, request: &OpRequest, response: &OpResponse) {
        match (request, response) {
            (
                OpRequest::Put { key, .. }
                | OpRequest::Delete { key }
                | OpRequest::Restore { key, .. },
                OpResponse::Added { version, .. },
            ) => self.0.entry(*key).or_default().insert(0, *version),
            (
                OpRequest::ReadVersions { key, kind: ReadVersions::ListVersions },
                OpResponse::Shown { versions, .. },
            ) => {
                self.0.insert(*key, versions.clone());
            }
            (OpRequest::Remove { key, version }, OpResponse::Deleted { .. }) => {
                self.0.entry(*key).or_default().retain(|known| known.name != *version);
            }
            _ => {}
        }
    }
}

/// Lists the versions of all keys and reads each of them.
pub(super) async fn read_all(shared: &LoadState) {
    for key in FIRST_KEY..FIRST_KEY + KEYS {
        let gateway = key % shared.gateways.len();
        for kind in [ReadVersions::Get, ReadVersions::List] {
            perform(shared, gateway, OpRequest::ReadVersions { key, kind }).await;
        }
        let all = perform(
            shared,
            gateway,
            OpRequest::ReadVersions { key, kind: ReadVersions::ListVersions },
        )
        .await;
        let OpResponse::Shown { versions, .. } = all else { continue };
        for version in versions {
            perform(
                shared,
                gateway,
                OpRequest::ReadVersions { key, kind: ReadVersions::GetVersion(version.name) },
            )
            .await;
        }
    }
}

/// Returns the version of a key that headers name. `None` if its bucket has no versions.
pub(super) fn name(
    shared: &LoadState,
    key: KeyIndex,
    headers: &HeaderMap,
) -> Result<Option<VersionName>, Error> {
    if key < FIRST_KEY {
        return Ok(None);
    }
    // The answer to a PUT does not name the version `null`.
    let id = headers.get("x-amz-version-id").map_or(NULL, |id| id.to_str().unwrap_or_default());
    parse(shared, id).map(Some)
}

fn parse(shared: &LoadState, id: &str) -> Result<VersionName, Error> {
    if id == NULL {
        return Ok(VersionName::Null);
    }
    let order = shared.id_key.decode(id);
    order.map(VersionName::Id).ok_or_else(|| Error::Response(format!("{id:?} is no version id")))
}

/// Returns the id of a version.
pub(super) fn id(shared: &LoadState, version: VersionName) -> String {
    match version {
        VersionName::Null => NULL.to_owned(),
        VersionName::Id(order) => shared.id_key.encode(order),
    }
}

/// Returns the operation whose content an ETag names.
fn content(shared: &LoadState, etag: &str) -> Option<OpId> {
    Etag::parse(etag).and_then(|etag| lock(&shared.history).content_of(&etag))
}

/// Returns whether a version was not read because it is a delete marker.
pub(super) fn is_marker(error: &Error) -> bool {
    error.s3().is_some_and(|error| error.code == "MethodNotAllowed")
}

/// ListObjectsV2 of one key.
pub(super) async fn list_key(
    shared: &LoadState,
    gateway: &S3Client,
    key: KeyIndex,
) -> Result<OpResponse, Error> {
    let request = ListRequest { prefix: key_name(key), ..ListRequest::default() };
    let page = gateway.list_objects_v2(BUCKET, &request).await?;
    let as_of = number(&page.headers, WITNESS)?;

    let mut versions = Vec::new();
    for entry in page.objects {
        let content = content(shared, &entry.etag);
        if content.is_none() {
            lock(&shared.violations).push(format!("a listing shows {entry:?}, which nobody wrote"));
        }
        // The listing does not tell the version's name.
        versions.push(Version { name: VersionName::Null, content });
    }
    Ok(OpResponse::Shown { versions, as_of })
}

/// ListObjectVersions of one key.
pub(super) async fn list(
    shared: &LoadState,
    gateway: &S3Client,
    key: KeyIndex,
) -> Result<OpResponse, Error> {
    let prefix = key_name(key);
    let mut pages = gateway.version_pages(BUCKET, &prefix);
    // A key has far fewer versions than a page.
    let entries = pages.next().await?.unwrap_or_default();
    let as_of = number(pages.headers(), WITNESS)?;

    let mut versions = Vec::new();
    for entry in entries {
        let content = content(shared, &entry.etag);
        if content.is_some() == entry.is_delete_marker || entry.is_latest != versions.is_empty() {
            lock(&shared.violations).push(format!("a listing shows {entry:?} after {versions:?}"));
        }
        versions.push(Version { name: parse(shared, &entry.version_id)?, content });
    }
    Ok(OpResponse::Shown { versions, as_of })
}

/// Copies a version onto its key.
pub(super) async fn restore(
    shared: &LoadState,
    gateway: &S3Client,
    key: KeyIndex,
    version: VersionName,
) -> Result<OpResponse, Error> {
    let source = VersionEntry {
        key: key_name(key),
        version_id: id(shared, version),
        ..VersionEntry::default()
    };

    match gateway.restore_version(BUCKET, &source, HeaderMap::new()).await {
        Ok(copy) => {
            // The source may be another version with the id `null` by now, so only the answer tells
            // the content.
            written(shared, key, &copy.headers, content(shared, &copy.etag))
        }
        // Somebody else removed it, or replaced it by a delete marker.
        Err(error)
            if error.is_not_found()
                || error.s3().is_some_and(|error| error.code == "InvalidRequest") =>
        {
            Ok(OpResponse::Failed)
        }
        Err(error) => Err(error),
    }
}

/// Deletes a version for good.
pub(super) async fn remove(
    shared: &LoadState,
    gateway: &S3Client,
    key: KeyIndex,
    version: VersionName,
) -> Result<OpResponse, Error> {
    let headers = gateway.delete_version(BUCKET, &key_name(key), &id(shared, version)).await?;
    Ok(OpResponse::Deleted { index: number(&headers, WITNESS)? })
}

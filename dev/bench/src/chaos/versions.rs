//! The load on a bucket with versions: clients write, delete, restore, remove, read and list
//! versions of a few keys.
//!
//! The checker orders versions by the Raft indexes in their ids. Ids are encrypted, so the test
//! asks OM for the key.
//!
//! Not here: how requests are sent (`checker`).

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use checker::{Condition, KeyIndex, OpRequest, OpResponse, ReadVersions, VERSIONED_KEYS, Version};
use client::failover::OmClient;
use client::service::call_om;
use s3_client::S3Client;
use wire::names::BucketName;
use wire::om::{Authority, GetBucket};
use wire::version_id::VersionIdKey;

use super::{ChaosRng, LoadState, draw_small, perform};

pub(super) const BUCKET: &str = checker::BUCKETS[1];
/// Number of keys. Small, so that clients often change the same one.
const KEYS: usize = 8;
/// Percentage of removals for each version that a key has. It keeps the number of versions small.
const REMOVALS: u64 = 5;
/// Maximum percentage of removals.
const REMOVALS_MAX: u64 = 50;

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
        let key = VERSIONED_KEYS + rng.below(KEYS as u64) as usize;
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
    for key in VERSIONED_KEYS..VERSIONED_KEYS + KEYS {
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

//! The usage of the largest buckets. Users decide how many buckets there are, so both the work for
//! OM and the number of series have limits.

use std::cmp::Reverse;

use admin_api::silent_group_of;
use tokio::time::timeout;
use wire::limits::PAGE_MAX;
use wire::names::BucketName;
use wire::om::operator::{ListNamespaceBuckets, ListVolumes, NamespaceBucket};

use super::text::Samples;
use crate::context::{AdminContext, CALL_TIMEOUT};
use crate::error::ApiResult;

/// Maximum number of buckets that get series.
const REPORTED_MAX: usize = 1000;
/// Maximum number of buckets among which the largest are chosen.
const LISTED_MAX: usize = 10_000;
/// Maximum number of volumes whose buckets are listed. Each takes a call.
const VOLUMES_MAX: usize = 100;

pub(super) async fn collect(context: &AdminContext) -> Samples {
    let mut buckets = Vec::new();
    let listed = timeout(CALL_TIMEOUT, list(context, &mut buckets)).await;
    largest(buckets, matches!(listed, Ok(Ok(true))))
}

/// Adds buckets to `buckets`. Returns false if it stopped at a limit.
async fn list(context: &AdminContext, buckets: &mut Vec<NamespaceBucket>) -> ApiResult<bool> {
    let max = VOLUMES_MAX as u32 + 1;
    let volumes = context.om(ListVolumes { owner: None, after: String::new(), max }).await?;

    for volume in volumes.iter().take(VOLUMES_MAX) {
        let Ok(volume) = BucketName::new(&volume.name) else { return Ok(false) };
        let mut next = Some(String::new());
        while let Some(after) = next {
            if buckets.len() >= LISTED_MAX {
                return Ok(false);
            }
            let request = ListNamespaceBuckets { volume: volume.clone(), after, max: PAGE_MAX };
            let page = context.om(request).await?;
            let is_full = page.len() >= PAGE_MAX as usize;
            next = page.last().filter(|_| is_full).map(|last| last.name.to_string());
            buckets.extend(page);
        }
    }
    Ok(volumes.len() <= VOLUMES_MAX)
}

fn largest(mut buckets: Vec<NamespaceBucket>, are_all: bool) -> Samples {
    let unknown = buckets.extract_if(.., |bucket| silent_group_of(bucket).is_some()).count();
    let are_all = are_all && unknown == 0;
    // A link has no objects of its own.
    buckets.retain(|bucket| bucket.source.is_none());
    buckets.sort_by_key(|bucket| Reverse(bucket.used_bytes));

    let mut samples = Samples::default();
    samples.set("bucket_metrics_complete", &[], are_all && buckets.len() <= REPORTED_MAX);
    for bucket in buckets.iter().take(REPORTED_MAX) {
        let labels = [("volume", bucket.volume.as_str()), ("bucket", bucket.name.as_str())];
        samples.set("bucket_objects", &labels, bucket.keys);
        samples.set("bucket_used_bytes", &labels, bucket.used_bytes);
        samples.set("bucket_noncurrent_bytes", &labels, bucket.hidden.noncurrent_bytes);
        samples.set("bucket_upload_bytes", &labels, bucket.hidden.upload_bytes);
        samples.set("bucket_snapshot_bytes", &labels, bucket.hidden.snapshot_bytes);
        if let Some(bytes) = bucket.quota.bytes {
            samples.set("bucket_quota_bytes", &labels, bytes);
        }
    }
    samples
}

//! Creates a bucket, and reads it, its configurations and its quota.

use client::service::CallError;
use consensus::ReadView;
use serde_bytes::ByteBuf;
use wire::om::{BucketInfo, CheckQuota, CreateBucket, GetBucket, GetBucketConfig};

use super::{Handle, check_bucket, check_reader};
use crate::leader_memory::LeaderMemory;
use crate::server::Om;
use crate::state::schema::{PART, PartRow, UsageRow, part_row_key};
use crate::state::{RowsExt, StateError, bucket, bucket_config, usage, version};

impl Handle for CreateBucket {
    async fn handle(mut self, om: &Om, _: &LeaderMemory) -> Result<BucketInfo, CallError> {
        self.options.schedule = om.config().new_bucket_snapshots;
        om.propose(self).await
    }
}

impl Handle for GetBucket {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<BucketInfo, CallError> {
        om.read(|view| bucket::get(view, view.current()?, &self)).await
    }
}

impl Handle for GetBucketConfig {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<Option<ByteBuf>, CallError> {
        om.read(|view| {
            Ok(bucket_config::get(view, check_reader(view, &self.bucket)?.id, &self.kind)?)
        })
        .await
    }
}

impl Handle for CheckQuota {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<(), CallError> {
        om.read(|view| check_quota(view, &self)).await
    }
}

/// Checks the quota as a commit would, with the counters in the rows.
fn check_quota(view: &ReadView, request: &CheckQuota) -> Result<(), StateError> {
    let bucket = check_bucket(view, &request.bucket)?;
    let old_size = match (&request.key, request.part) {
        (Some(key), _) => version::replaced(view, &bucket, key)?.map(|old| old.head.size),
        (None, Some((upload, part))) => {
            view.row::<PartRow>(PART, &part_row_key(upload, part))?.map(|old| old.size)
        }
        (None, None) => None,
    };

    let keys = i64::from(request.key.is_some() && old_size.is_none());
    let delta = UsageRow {
        keys,
        bytes: request.bytes as i64 - old_size.unwrap_or(0) as i64,
        ..UsageRow::default()
    };
    usage::check_quota_with(view, &bucket, delta, |row_key| usage::read(view, row_key))
}

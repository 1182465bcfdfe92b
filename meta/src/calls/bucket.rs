//! Handlers that create, delete and read buckets, read their configuration, and check quotas.

use std::sync::atomic::Ordering;

use rpc::service::CallError;
use serde_bytes::ByteBuf;
use store::ReadView;
use wire::om::{
    BucketInfo, CheckQuota, CreateBucket, CreateNamespaceBucket, DeleteBucket,
    DeleteNamespaceBucket, GetBucket, GetBucketConfig, Rejection, SetDefaultReplication,
};

use super::{Handle, check_bucket};
use crate::directory::NewBucket;
use crate::leader_memory::LeaderMemory;
use crate::server::Om;
use crate::state::buckets::schema::UsageRow;
use crate::state::buckets::{bucket, bucket_config, usage};
use crate::state::groups::directory::Creation;
use crate::state::namespace::operator;
use crate::state::objects::schema::{PART, PartRow, part_row_key};
use crate::state::objects::version;
use crate::state::{RowsExt, StateError};

impl Handle for CreateBucket {
    async fn handle(mut self, om: &Om, memory: &LeaderMemory) -> Result<BucketInfo, CallError> {
        self.options.schedule = om.config().new_bucket_snapshots;
        let (name, owner) = (self.name.clone(), self.owner.clone());
        let new = NewBucket { volume: bucket::s3_volume(), name, owner, is_placed: true };
        let created = Box::pin(om.create_bucket(memory, new, self, Creation::Bucket)).await?;
        om.metrics().buckets_created.increment(1);
        Ok(created)
    }
}

impl Handle for CreateNamespaceBucket {
    async fn handle(self, om: &Om, memory: &LeaderMemory) -> Result<(), CallError> {
        let (volume, name) = (self.volume.clone(), self.name.clone());
        let owner = operator::unknown_user(self.owner.clone());
        let new = NewBucket { volume, name, owner, is_placed: self.source.is_none() };
        Box::pin(om.create_bucket(memory, new, self, Creation::InVolume)).await
    }
}

impl Handle for DeleteBucket {
    async fn handle(self, om: &Om, memory: &LeaderMemory) -> Result<(), CallError> {
        let name = (bucket::s3_volume(), self.bucket.name.clone());
        Box::pin(
            om.change_bucket(memory, name, self.clone().into(), async { om.propose(self).await }),
        )
        .await
    }
}

impl Handle for DeleteNamespaceBucket {
    async fn handle(self, om: &Om, memory: &LeaderMemory) -> Result<(), CallError> {
        let name = (self.volume.clone(), self.name.clone());
        Box::pin(
            om.change_bucket(memory, name, self.clone().into(), async { om.propose(self).await }),
        )
        .await
    }
}

impl Handle for GetBucket {
    async fn handle(self, om: &Om, memory: &LeaderMemory) -> Result<BucketInfo, CallError> {
        let read = || om.read(|view| bucket::get(view, view.current()?, &self));
        match read().await {
            // The directory has the name, so the bucket is probably being created. Wait for that.
            Err(CallError::Rejected(Rejection::NoSuchBucket)) if !om.config().group.is_first() => {
                drop(memory.directory.lock().await);
                read().await
            }
            outcome => outcome,
        }
    }
}

impl Handle for SetDefaultReplication {
    async fn handle(self, om: &Om, memory: &LeaderMemory) -> Result<(), CallError> {
        om.propose(self).await?;
        memory.has_replication_changed.store(true, Ordering::Relaxed);
        Ok(())
    }
}

impl Handle for GetBucketConfig {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<Option<ByteBuf>, CallError> {
        om.read(|view| {
            let mut current = view.current()?;
            current.defaults.is_closed &= !self.is_for_gateway;
            let (bucket, _) = bucket::check_reader(view, current, &self.bucket)?;
            Ok(bucket_config::get(view, bucket.id, &self.kind)?)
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

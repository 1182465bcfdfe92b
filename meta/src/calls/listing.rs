//! S3's listings of buckets, keys, versions, uploads and parts.

use std::sync::Arc;

use rpc::service::CallError;
use wire::om::{
    BucketPage, KeyPage, ListBuckets, ListKeys, ListParts, ListUploads, ListVersions, PartPage,
    UploadPage, VersionPage,
};

use super::{Handle, check_bucket, check_reader};
use crate::leader_memory::LeaderMemory;
use crate::server::Om;
use crate::state::RowsExt;
use crate::state::buckets::bucket;
use crate::state::objects::{listing, multipart, version_listing};
use crate::state::snapshots::snapshot_listing;

/// Maximum number of rows that a listing reads without a blocking thread. This takes about 0.2 ms.
const INLINE_ROWS_MAX: u32 = 100;

impl Handle for ListBuckets {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<BucketPage, CallError> {
        om.read_many(self.max <= INLINE_ROWS_MAX, move |view| {
            bucket::list(view, view.current()?, &self)
        })
        .await
    }
}

impl Handle for ListKeys {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<KeyPage, CallError> {
        let request = Arc::new(self);
        let read = |is_inline: bool| {
            let request = request.clone();
            om.read_many(is_inline, move |view| {
                let bucket = check_reader(view, &request.bucket)?;
                let page = match bucket.snapshots.shown {
                    None => listing::list_keys(view, bucket.id, &request)?,
                    // Even a short page of a snapshot may have to skip many keys.
                    Some(_) if is_inline => return Ok(None),
                    Some(id) => snapshot_listing::list_keys(view, &bucket, id, &request)?,
                };
                Ok(Some(KeyPage { read_index: view.applied_index()?, ..page }))
            })
        };
        match read(request.max <= INLINE_ROWS_MAX).await? {
            Some(page) => Ok(page),
            None => Ok(read(false).await?.expect("only an inline read gives up")),
        }
    }
}

impl Handle for ListVersions {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<VersionPage, CallError> {
        om.read_many(self.max <= INLINE_ROWS_MAX, move |view| {
            let page = version_listing::list(view, &check_bucket(view, &self.bucket)?, &self)?;
            Ok(VersionPage { read_index: view.applied_index()?, ..page })
        })
        .await
    }
}

impl Handle for ListUploads {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<UploadPage, CallError> {
        om.read_many(self.max <= INLINE_ROWS_MAX, move |view| {
            // The row of a link to a snapshot has the link's id, under which there are no uploads.
            let bucket = bucket::check_reader(view, view.current()?, &self.bucket)?.1.id;
            if listing::has_marker_of_other_key(view, bucket, &self)? {
                return Err(wire::om::Rejection::NoSuchUpload.into());
            }
            Ok(listing::list_uploads(view, bucket, &self)?)
        })
        .await
    }
}

impl Handle for ListParts {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<PartPage, CallError> {
        om.read_many(self.max <= INLINE_ROWS_MAX, move |view| {
            multipart::list_parts(view, check_bucket(view, &self.bucket)?.id, &self)
        })
        .await
    }
}

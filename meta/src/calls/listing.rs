//! S3's listings of buckets, keys, versions, uploads and parts.

use client::service::CallError;
use wire::om::{
    BucketPage, KeyPage, ListBuckets, ListKeys, ListParts, ListUploads, ListVersions, PartPage,
    UploadPage, VersionPage,
};

use super::{Handle, check_bucket};
use crate::leader_memory::LeaderMemory;
use crate::server::Om;
use crate::state::{RowsExt, bucket, listing, multipart, version_listing};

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
        om.read_many(self.max <= INLINE_ROWS_MAX, move |view| {
            let page = listing::list_keys(view, check_bucket(view, &self.bucket)?.id, &self)?;
            Ok(KeyPage { read_index: view.applied_index()?, ..page })
        })
        .await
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
            let bucket = check_bucket(view, &self.bucket)?.id;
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

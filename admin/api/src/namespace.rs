//! Endpoints for volumes, and for the buckets and links in them.

use http::Method;
use serde::{Deserialize, Serialize};
use wire::names::BucketName;
use wire::om::UserId;
use wire::om::operator::{NamespaceBucket, Quota, VolumeInfo};

use crate::{Endpoint, Page};

/// Lists volumes by name.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ListVolumes {
    /// Only volumes of this owner.
    pub owner: Option<UserId>,
    /// Where to continue: `next` of the last page.
    pub after: Option<String>,
    /// The maximum number of entries: 100 by default, at most 1000.
    pub max: Option<u32>,
}

impl Endpoint for ListVolumes {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/volumes");
    type Response = Page<VolumeInfo>;
}

/// Creates a volume.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateVolume {
    /// Its name.
    pub name: BucketName,
    /// Its owner. The default is the root user.
    pub owner: Option<UserId>,
    /// Its quota.
    #[serde(default)]
    pub quota: Quota,
}

impl Endpoint for CreateVolume {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/volumes");
    type Response = ();
}

/// Returns a volume.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GetVolume {
    /// The volume.
    pub volume: BucketName,
}

impl Endpoint for GetVolume {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/volumes/{volume}");
    type Response = VolumeInfo;
}

/// Changes the owner or the quota of a volume.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct SetVolume {
    /// The volume.
    pub volume: BucketName,
    /// The new owner.
    pub owner: Option<UserId>,
    /// The new quota.
    pub quota: Option<Quota>,
}

impl Endpoint for SetVolume {
    const ROUTE: (Method, &str) = (Method::PUT, "/api/v1/volumes/{volume}");
    type Response = ();
}

/// Deletes an empty volume.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DeleteVolume {
    /// The volume.
    pub volume: BucketName,
}

impl Endpoint for DeleteVolume {
    const ROUTE: (Method, &str) = (Method::DELETE, "/api/v1/volumes/{volume}");
    type Response = ();
}

/// Lists the buckets of a volume by name.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ListBuckets {
    /// The volume.
    pub volume: BucketName,
    /// Where to continue: `next` of the last page.
    pub after: Option<String>,
    /// The maximum number of entries: 100 by default, at most 1000.
    pub max: Option<u32>,
}

impl Endpoint for ListBuckets {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/volumes/{volume}/buckets");
    type Response = Page<NamespaceBucket>;
}

/// Creates a bucket or a link.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateBucket {
    /// The volume.
    pub volume: BucketName,
    /// Its name.
    pub name: BucketName,
    /// Its owner. The default is the root user.
    pub owner: Option<UserId>,
    /// Its quota.
    #[serde(default)]
    pub quota: Quota,
    /// The volume and bucket for which it stands, if it is a link.
    pub source: Option<(BucketName, BucketName)>,
}

impl Endpoint for CreateBucket {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/volumes/{volume}/buckets");
    type Response = ();
}

/// Returns a bucket.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GetBucket {
    /// The volume.
    pub volume: BucketName,
    /// The bucket.
    pub bucket: BucketName,
}

impl Endpoint for GetBucket {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/volumes/{volume}/buckets/{bucket}");
    type Response = NamespaceBucket;
}

/// Changes the quota of a bucket.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct SetBucketQuota {
    /// The volume.
    pub volume: BucketName,
    /// The bucket.
    pub bucket: BucketName,
    /// The maximum size of all keys in bytes, before replication.
    pub bytes: Option<u64>,
    /// The maximum number of keys in a bucket, or of buckets in a volume.
    pub count: Option<u64>,
}

impl Endpoint for SetBucketQuota {
    const ROUTE: (Method, &str) = (Method::PUT, "/api/v1/volumes/{volume}/buckets/{bucket}/quota");
    type Response = ();
}

/// Deletes an empty bucket or a link.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DeleteBucket {
    /// The volume.
    pub volume: BucketName,
    /// The bucket.
    pub bucket: BucketName,
}

impl Endpoint for DeleteBucket {
    const ROUTE: (Method, &str) = (Method::DELETE, "/api/v1/volumes/{volume}/buckets/{bucket}");
    type Response = ();
}

//! Volumes and buckets, with their configuration, usage counters and quotas.
//!
//! Every command on an object first resolves its bucket and then charges its usage, so this topic is
//! below `objects`. A request can address a snapshot of a bucket, so the catalog of snapshots is
//! here too (`snapshot`). Deleting a bucket affects higher layers, and is in `namespace`.

pub(crate) mod bucket;
pub(crate) mod bucket_config;
pub(crate) mod cross_group;
pub(crate) mod metadata_usage;
pub(crate) mod schema;
pub(crate) mod snapshot;
pub(crate) mod upload_usage;
pub(crate) mod usage;
pub(crate) mod volume;

//! Operations on the namespace that span several topics: deleting a bucket, and the operators'
//! commands and queries for buckets in any volume.
//!
//! They read or remove rows of objects and journals, so they cannot be in `buckets`, which those
//! topics import.

pub(crate) mod bucket_deletion;
pub(crate) mod operator;

//! Copies the versions of objects from one S3 server to another. `ferrozone mirror` and bucket
//! replication share it.
//!
//! * [`copy`]: one version, with its metadata, tags, encryption, lock and time. [`bandwidth`]
//!   limits its speed.
//! * [`remote`], [`lock`]: reading and updating what a listing does not show.
//! * [`history`]: the versions of keys, and which of them `mirror` must copy. It never covers what
//!   others have written.
//! * [`replica`], `replica_plan`: the same for replication, where both sides may be written.
//!
//! Invariant: nothing here deletes a version.

pub mod bandwidth;
pub mod copy;
pub mod history;
pub mod lock;
pub mod remote;
pub mod replica;
mod replica_plan;

/// A bucket with a key, or with a prefix of keys.
#[derive(Debug, Clone, Copy)]
pub struct Location<'a> {
    /// The name of the bucket.
    pub bucket: &'a str,
    /// The key or the prefix.
    pub key: &'a str,
}

//! Copies the versions of objects from one S3 server to another. `ferrozone mirror` and bucket
//! replication share it.
//!
//! * [`copy`]: one version, with its metadata, tags, encryption, lock and time. [`bandwidth`]
//!   limits its speed.
//! * [`remote`], [`lock`]: reading and updating what a listing does not show.
//! * [`plan`]: which versions of a key the target lacks. It is the only planner.
//! * [`listing`], [`origin`]: how `mirror` finds keys, and recognises its copies for the planner.
//! * [`replica`]: the same for replication, and the steps for one key.
//! * [`uploads`]: the uploads that interrupted copies have left.
//!
//! Invariant: nothing here deletes a version.

pub mod bandwidth;
pub mod copy;
pub mod listing;
pub mod lock;
pub mod origin;
pub mod plan;
pub mod remote;
pub mod replica;
pub mod uploads;

/// A bucket with a key, or with a prefix of keys.
#[derive(Debug, Clone, Copy)]
pub struct Location<'a> {
    /// The name of the bucket.
    pub bucket: &'a str,
    /// The key or the prefix.
    pub key: &'a str,
}

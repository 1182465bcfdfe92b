//! Copies the versions of objects from one S3 server to another. `ferrozone mirror` and bucket
//! replication share it.
//!
//! * [`source`]: the reads that a copy needs, from a server or from elsewhere.
//! * [`copy`]: one version, with its metadata, tags, encryption, lock and time. [`bandwidth`]
//!   limits its speed.
//! * [`remote`], [`lock`]: reading and updating what a listing omits, such as tags and object
//!   locks.
//! * [`plan`]: decides which versions of an object the target lacks, for both users of this crate.
//! * [`listing`], [`origin`]: list both sides for `mirror`, and recognize the copies that it made
//!   earlier.
//! * [`replica`]: replicates one object key: lists its versions, plans, and copies.
//!   `unmarked` recognizes the replicas that had no room for their origin.
//! * [`uploads`]: aborts the multipart uploads that interrupted copies have left behind.
//!
//! Invariant: nothing here deletes a version.

pub mod bandwidth;
mod content;
pub mod copy;
pub mod listing;
pub mod lock;
pub mod origin;
mod parts;
pub mod plan;
pub mod remote;
pub mod replica;
pub mod source;
mod unmarked;
pub mod uploads;

/// A bucket with a key, or with a prefix of keys.
#[derive(Debug, Clone, Copy)]
pub struct Location<'a> {
    /// The name of the bucket.
    pub bucket: &'a str,
    /// The key or the prefix.
    pub key: &'a str,
}

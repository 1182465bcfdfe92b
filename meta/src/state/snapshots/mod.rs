//! Operations on bucket snapshots: creation, deletion, schedules, listing, rollback and garbage
//! collection.
//!
//! Taking a snapshot must not copy the bucket, so snapshots are copy-on-write. The two parts that
//! ordinary requests need are in lower layers: `buckets::snapshot` is the catalog, and
//! `objects::preimage` saves a key's row before its first change.

pub(crate) mod rollback;
pub(crate) mod snapshot_change;
pub(crate) mod snapshot_listing;
pub(crate) mod snapshot_schedule;
pub(crate) mod sweep;

//! Finds corrupt, missing and orphaned blocks without waiting for a client to read them.
//!
//! Bit rot in cold data would otherwise go unnoticed until the other replicas have failed too.
//! `scrub` reads the whole disk periodically, `verify` checks specific blocks on request, and
//! `reconcile` reports the blocks that OM no longer references.

pub(crate) mod reconcile;
pub(crate) mod scrub;
pub(crate) mod verify;

//! Endpoints for volumes and buckets, their lifecycle rules, and the targets of their events and
//! replication.

pub(crate) mod lifecycle;
pub(crate) mod namespace;
pub(crate) mod target;

//! Endpoints for the Raft groups that store the metadata: membership, additional OM groups, backups
//! and recovery.

pub(crate) mod backup;
pub(crate) mod group;
pub(crate) mod om_group;
pub(crate) mod restore;

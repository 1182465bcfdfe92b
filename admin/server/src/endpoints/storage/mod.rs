//! Endpoints for stored data: datanodes, containers and replication, the location of a key's
//! blocks, damage reports and scrubbing.

pub(crate) mod damage;
pub(crate) mod locate;
pub(crate) mod om;
pub(crate) mod scm;
pub(crate) mod scrub;
pub(crate) mod two_disks;

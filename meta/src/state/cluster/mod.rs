//! Cluster-wide state that the rest of OM's state machine builds on. It is the lowest layer of
//! `state`, and imports none of the others.
//!
//! * `time`: the timestamp that each command gets.
//! * `session`: each gateway's registration with OM, which owns its unfinished writes.
//! * `work_queue`: cleanup that is too large for one command.
//! * `operations`: rate limits, announced alerts, and the tokens with which nodes join.
//! * `deletion_guard`: flags that suspend the deletion of data while metadata may be missing, as
//!   after a restore from a backup.

pub(crate) mod deletion_guard;
pub(crate) mod operations;
mod provisioning;
pub(crate) mod schema;
pub(crate) mod session;
pub(crate) mod time;
pub(crate) mod work_queue;

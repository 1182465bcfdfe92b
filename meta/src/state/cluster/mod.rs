//! Cluster-wide state that every other topic builds on: the time of a command, gateway sessions, the
//! queue of deferred work, operational settings, and the flags that suspend deletion after a
//! recovery.
//!
//! This is the lowest layer of `state`. It imports no other topic.

pub(crate) mod deletion_guard;
pub(crate) mod operations;
pub(crate) mod schema;
pub(crate) mod session;
pub(crate) mod time;
pub(crate) mod work_queue;

//! Log entries that this crate writes itself.
//!
//! Some facts must be ordered with the commands and agreed by all replicas: the feature level, and
//! the identity of each leader. They are logged as normal entries that start with a zero byte, and
//! the state machine never sees them.

pub(crate) mod leader_id;
pub(crate) mod level;

//! Commands for metadata that was restored from a backup or is partly corrupt.
//!
//! Restored metadata can be older than the data on the datanodes, so `restored` suspends deletion
//! until an operator confirms the state. `damage` lets an operator remove the corrupt rows of a key.

pub(crate) mod damage;
pub(crate) mod restored;
pub(crate) mod schema;

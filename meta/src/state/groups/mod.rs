//! Commands for a namespace that is partitioned over several OM groups.
//!
//! Each group has its own Raft log, but bucket names must be unique and settings must agree across
//! the cluster. Group 0 is authoritative for both: it stores the list of groups (`membership`) and
//! the directory of bucket names (`directory`). The other groups, called *secondary* groups, copy
//! its settings (`replicated_settings`).

pub(crate) mod directory;
pub(crate) mod membership;
pub(crate) mod replicated_settings;

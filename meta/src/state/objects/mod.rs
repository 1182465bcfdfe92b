//! Objects, their versions and multipart uploads.
//!
//! Replacing or removing a version must also respect object locks, update the usage counters for
//! quotas, record the change in the bucket's journal, preserve the old row for bucket snapshots,
//! and free the blocks that nothing else uses. So that no command misses a step, all of them make
//! such changes through the module `version`.
//!
//! * Commands: `key`, `copy`, `rename`, `multipart`, `settings`, `lifecycle`.
//! * Rules that they share: `condition`, `lock`, `checksum`, `replication`.
//! * Data that copies and snapshots share: `refcount`, `preimage`, `last_tags`.
//! * Reads: `listing`, `version_listing`.

pub(crate) mod checksum;
pub(crate) mod condition;
pub(crate) mod copy;
pub(crate) mod idle_uploads;
pub(crate) mod key;
pub(crate) mod last_tags;
pub(crate) mod lifecycle;
pub(crate) mod listing;
pub(crate) mod lock;
pub(crate) mod multipart;
pub(crate) mod preimage;
pub(crate) mod refcount;
pub(crate) mod rename;
pub(crate) mod replication;
pub(crate) mod schema;
pub(crate) mod settings;
pub(crate) mod short_row;
pub(crate) mod version;
pub(crate) mod version_listing;

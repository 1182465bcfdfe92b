//! Protects the metadata against loss and rollback, and recovers it.
//!
//! Code map:
//! * `rollback`: notices metadata that has gone back in time, and then prevents deletions;
//! * `automatic_backups`: the backups that follow the log on disks without a voter;
//! * `backup`, [`backup_file`], `backup_schedule`: backups on request, their file, and their schedule;
//! * `upgrade`: backs up an older store and raises its feature level;
//! * `recover`: `ferrozone recover`.
//!
//! Not here: the reasons (docs/design/0048).

pub(crate) mod automatic_backups;
pub(crate) mod backup;
pub mod backup_file;
pub(crate) mod backup_schedule;
pub(crate) mod recover;
pub(crate) mod rollback;
pub(crate) mod upgrade;

pub use self::recover::{Recovery, RecoveryOptions, RecoverySource, StoreInUse};

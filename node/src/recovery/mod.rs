//! Protects the metadata against loss and rollback, and recovers it (docs/design/recovery.md).
//!
//! Code map:
//! * `rollback`: detects metadata that was rolled back, and then blocks deletions. The other
//!   modules use two of its terms: a *commit watermark* is a disk's record of the latest committed
//!   Raft log positions, and an *era* is the part of a group's history between two recoveries;
//! * `divergence`: continues with the replica that has every change, if histories have diverged.
//!   `outlines` compares them;
//! * `automatic_backups`: continuous backups that follow the Raft log;
//! * `backup`, [`backup_file`], `backup_schedule`: backups on request, their file format, and their
//!   schedule;
//! * `upgrade`: backs up an older store and raises its feature level;
//! * `recover`: `ferrozone recover`.

pub(crate) mod automatic_backups;
pub(crate) mod backup;
pub mod backup_file;
pub(crate) mod backup_schedule;
pub(crate) mod divergence;
mod outlines;
pub(crate) mod recover;
pub(crate) mod rollback;
pub(crate) mod upgrade;

pub use self::recover::{Recovery, RecoveryOptions, RecoverySource, StoreInUse};

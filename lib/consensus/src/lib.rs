//! Replicates a state machine with raft-rs: segmented log, replay, backups and recovery.
//!
//! ```text
//!  propose --> inbox --> raft thread --> committed batches --> apply thread --> reply
//!                        one append and fdatasync per batch    one redb transaction per batch,
//!                        (driver, log)                         a durable checkpoint now and then
//!                                                              (apply, store)
//! ```
//!
//! The rows, the state file and snapshots are in the `store` crate. Each module below imports only
//! modules that are listed after it.
//!
//! | module | responsibility |
//! | --- | --- |
//! | `group` | the handle: open, propose, read, receive packets and snapshots, scrub, shut down |
//! | `recovery` | restarts a group as one voter from the states, logs and backups that are left |
//! | `driver` | the raft thread: batches proposals, processes each Ready, changes membership |
//! | `apply` | the apply thread: write batches, replies, checkpoints |
//! | `shared` | the raft thread's inputs, and state that the threads and the handles share |
//! | `backup` | a snapshot in a file; automatic backups, which also follow the log |
//! | `replica` | the directory: lock, identity file, atomic creation, quarantine |
//! | `leadership` | confirms the leader for reads; runs tasks only while this replica leads |
//! | `replica_config`, `config` | how a group is opened |
//! | `members` | who belongs to the group |
//! | `log` | the Raft log on disk, and raft-rs's view of it |
//! | `history`, `stamps` | which leader logged an entry; the entries that a node knows to be committed |
//! | `protocol`, `peer` | packets and the fencing of their senders; the transport |
//! | `recorded`, `machine` | a recorder of applied logs; what a service provides: tables and `apply` |
//! | `entry` | log entries that the state machine does not see |
//! | `status`, `metrics`, `error` | what a group reports |
//!
//! A command is acknowledged when it is durable in the log and applied. The state on disk may lag
//! behind, so a start replays the log from the last checkpoint. Commands are opaque bytes here.
//!
//! A replica that is behind the log's beginning gets a snapshot: all rows at one index, as a
//! stream. The stream becomes a new state file, which replaces the replica's (`driver::snapshots`,
//! `group::incoming`, `driver::install`).

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests use the real machine"))]

mod apply;
mod backup;
mod config;
mod driver;
mod entry;
mod error;
mod group;
mod history;
mod leadership;
mod log;
mod machine;
mod members;
mod metrics;
mod protocol;
mod recorded;
mod recovery;
mod replica;
mod replica_config;
mod shared;
mod stamps;
mod status;

pub use backup::{
    BACKUP_INTERVAL, BackupConfig, BackupFollower, BackupInfo, BackupStep, GroupService,
    backup_end, backup_files, backup_group, verify_backup,
};
pub use config::{COMMAND_BYTES_MAX, GroupConfig, directory};
pub use error::{ChangeError, LogError, OpenError, ProposeError, ReadError, RestoreError};
pub use group::Group;
pub use group::open::read_log;
pub use leadership::terms::{LeaderTask, LeaderTerms};
pub use machine::{CommandSummary, Entry, PreservedRow, Restoration, StateMachine};
pub use protocol::packet::{is_packet, receiver_of_batch, receiver_of_snapshot};
pub use recorded::{Describe, LogRecorder, RecordedLogs};
pub use recovery::{ENTRIES_PER_MS, RecoveryPlan, RecoveryPlanner};
pub use replica::quarantine::is_outvoted;
pub use replica::{IDENTITY, check_level, cluster_of};
pub use replica_config::ReplicaConfig;
pub use shared::Priority;
pub use stamps::KnownStamps;
pub use status::{GroupStatus, Leadership};

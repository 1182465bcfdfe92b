//! Replicates a state machine with raft-rs: segmented log, redb state, checkpoints, replay.
//!
//! ```text
//!  propose --> inbox --> raft thread --> committed batches --> apply thread --> reply
//!                        one append and fdatasync per batch    one redb transaction per batch,
//!                        (driver, storage, log)                a durable checkpoint now and then
//!                                                              (apply, state)
//! ```
//!
//! | file | what |
//! | --- | --- |
//! | `group` | the handle: propose, read, status, shut down |
//! | `group::open` | brings state and log together at the start, starts the threads |
//! | `config`, `replica_config` | how a group is opened |
//! | `machine` | what a service provides: tables and `apply` |
//! | `store` | rows with checksums, the state hash, a store in memory for tests |
//! | `driver` | the raft thread: batches proposals, processes each Ready, changes membership |
//! | `incoming` | a snapshot that is being received |
//! | `backup` | a snapshot in a file; automatic backups, which also follow the log |
//! | `history`, `stamps` | which leader logged an entry; the entries that a node knows to be committed |
//! | `recovery` | continues from what is left of a group, as one voter |
//! | `reads` | reads that wait for a quorum |
//! | `term_check` | confirms the leader while the raft threads wait for their disks |
//! | `terms` | what a daemon does only while its replica leads |
//! | `members` | who belongs to the group |
//! | `fencing` | which process is accepted as a peer, if two run under one raft id |
//! | `peer`, `packet` | the network as the driver sees it, and what is sent over it |
//! | `apply` | the apply thread: transactions, replies, checkpoints |
//! | `storage` | raft's view of the log |
//! | `log` | segments and records on disk |
//! | `state` | the redb file: progress, identity, checkpoints |
//! | `replica` | the directory: lock, identity file, creation as a whole |
//! | `protection` | whether a sole voter can rebuild its state file from its automatic backup |
//! | `group::serve` | the leader judges stamps, and feeds backups |
//! | `group::keeper` | scrubs the state |
//! | `group::prepare`, `group::rebuild` | what a start does about a damaged state file |
//! | `notes` | files by which one start tells the next one about damage |
//! | `quarantine` | a file that keeps a replica with wrong rows from being opened |
//! | `space` | which commands pass when the disk is full |
//! | `shared` | state that the threads and the handles share |
//!
//! A command is acknowledged when it is durable in the log and applied. The state on disk may lag
//! behind, so a start replays the log from the last checkpoint. Commands are opaque bytes here.
//!
//! A replica that is behind the log's beginning gets a snapshot: all rows at one index, as a
//! stream. The stream becomes a new state file, which replaces the replica's (`driver::snapshots`,
//! `incoming`, `driver::install`).

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests use the real machine"))]

mod abort;
mod apply;
mod backup;
mod config;
mod driver;
mod error;
mod fencing;
mod group;
mod history;
mod incoming;
mod leader_id;
mod level;
mod log;
mod logger;
mod machine;
mod members;
mod metrics;
mod notes;
mod packet;
mod peer;
mod protection;
mod quarantine;
mod reads;
mod recorded;
mod recovery;
mod replica;
mod replica_config;
mod shared;
mod space;
mod stamps;
mod state;
mod storage;
mod store;
mod term_check;
mod terms;

pub use backup::{
    BACKUP_INTERVAL, BackupConfig, BackupFollower, BackupInfo, BackupStep, GroupService,
    backup_end, backup_files, backup_group, verify_backup,
};
pub use config::{COMMAND_BYTES_MAX, GroupConfig, directory};
pub use error::{
    ChangeError, LogError, OpenError, ProposeError, ReadError, RestoreError, SnapshotError,
    StoreError,
};
pub use group::open::read_log;
pub use group::{Group, GroupStatus, Leadership, Priority};
pub use machine::{CommandSummary, Entry, PreservedRow, Restoration, StateMachine};
pub use packet::{is_packet, receiver_of_batch, receiver_of_snapshot};
pub use peer::{Lane, PeerEndpoint, PeerTransport, SnapshotStream};
pub use quarantine::is_outvoted;
pub use recorded::{Describe, LogRecorder, RecordedLogs};
pub use recovery::{ENTRIES_PER_MS, GroupSurvey, RecoveryPlan};
pub use replica::{IDENTITY, cluster_of};
pub use replica_config::ReplicaConfig;
pub use stamps::KnownStamps;
pub use state::{ReplicaSummary, STATE, check_level, summary_of};
pub use store::{MemoryStore, ReadView, Row, RowBytes, RowVisitor, Rows, Table, WriteBatch};
pub use terms::{LeaderTask, LeaderTerms};

//! The Ozone Manager (OM) keeps volumes, buckets, keys, multipart uploads and lists of blocks. It
//! is a replicated state machine whose rows are in redb.
//!
//! The leader validates a write, makes its random choices and proposes a command with the time.
//! Every replica then applies the command. A read is answered from a linearizable view of the rows.
//!
//! ```text
//!  calls/            the leader's handlers, by topic
//!  state/            commands, rows, and what each command does to them
//!  workers/          the leader's background work
//!
//!  server.rs         proposals and views
//!  leader.rs         opens OM; follows the terms of leadership
//!  leader_memory/    what the leader keeps in memory
//!  first_group.rs    what a further OM group asks of group 0
//!  directory.rs      the names of buckets in several groups
//!  locations.rs      where containers are
//!  lock_clock.rs     which time is believed
//!  seal.rs           encrypted secrets, signing keys
//!  inspect.rs        rows and commands as text
//!  recovery.rs       what a recovery reports and keeps
//! ```
//!
//! Invariants:
//! * OM hands nothing out from memory: every lease, loan and version has a row that a logged
//!   command wrote.
//! * The `block` table has a row for every block that is in use or waits for its deletion. The row
//!   is deleted only after SCM has logged the block's deletion.
//! * Apply reads no clock, draws no random numbers and sees no settings.
//!
//! Not here: the S3 protocol (gateway), the bytes of keys (datanodes), permissions (gateways decide
//! them; OM refuses decisions that are based on outdated configuration).

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests use the real machine"))]

mod account_locks;
mod bucket_cache;
mod calls;
mod config;
mod directory;
mod error;
mod first_group;
pub mod inspect;
mod leader;
mod leader_memory;
mod locations;
mod lock_clock;
mod metrics;
mod recovery;
mod seal;
mod server;
mod state;
mod target_assignment;
mod workers;

pub use calls::iam::check_access_key;
pub use config::OmConfig;
pub use error::OmError;
pub use lock_clock::SharedClock;
pub use recovery::{continue_clock, survey};
pub use server::{Om, OmStatus};
pub use state::iam::rules::check_entity;

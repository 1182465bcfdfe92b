//! The Ozone Manager (OM) keeps volumes, buckets, keys, multipart uploads and lists of blocks. It
//! is a replicated state machine whose rows are in redb.
//!
//! A write goes request -> prepare (leader: validate, stamp the time, draw random choices) ->
//! command -> consensus -> `state` apply (pure, every replica) -> reply. A read takes a
//! linearizable view and answers from its rows.
//!
//! ```text
//!  server.rs       the service: proposals, views         leader.rs     starts and stops the workers
//!  prepare.rs      checks before a command is logged     workers/*.rs   background work
//!  command.rs      commands in the log (a format)        state/*.rs    apply, one file per subject
//!  schema.rs       tables, row keys, rows (a format)     leases.rs     the leader's memory
//!  answer.rs       calls about buckets and keys          locations.rs  where containers are
//!  lending.rs      calls about sessions and loans        seal.rs       encrypted secrets, signing keys
//!  credentials.rs  calls about users and access keys     inspect.rs    rows and commands as text
//!  operators.rs    calls of operators                    salvage.rs    a stopped OM with a damaged log
//!  lock_clock.rs   which time is believed                clock_report.rs  what status says about it
//! encryption_keys.rs  the built-in key service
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

mod calls;
mod config;
mod error;
pub mod inspect;
mod leader;
mod leases;
mod locations;
mod lock_clock;
mod metrics;
mod prepare;
mod salvage;
mod seal;
mod server;
mod state;
mod workers;

pub use config::OmConfig;
pub use error::OmError;
pub use salvage::StoppedOm;
pub use server::{Om, OmStatus, restore};
pub use workers::WorkerStatus;

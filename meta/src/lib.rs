//! The Ozone Manager (OM) stores the namespace: volumes, buckets, keys, multipart uploads and the
//! block lists of objects. It is a state machine that is replicated with Raft and keeps its rows in
//! redb.
//!
//! For a write, the leader validates the request, adds the time and any random values, and proposes
//! the result as a command. Every replica then applies the command. A read for an S3 client is
//! served from a linearizable view of the rows.
//!
//! A large cluster partitions its buckets among several OM *groups*, each a Raft group of its own.
//! Group 0 also has the accounts and the directory of all buckets. The others are called
//! *secondary* groups.
//!
//! ```text
//!  calls/                 the leader's request handlers, by topic
//!  state/                 the state machine: tables, commands, and how they are applied
//!  workers/               the leader's background jobs
//!
//!  server.rs              `Om`: proposes commands and provides read views
//!  leader.rs              opens OM; starts and stops the workers with each term
//!  leader_memory/         the leader's state that is not replicated
//!  first_group.rs         the calls from a secondary group to group 0
//!  directory.rs           keeps bucket names unique across groups
//!  locations.rs           cache of container locations
//!  bucket_cache.rs        cache of decoded buckets
//!  account_locks.rs       serializes each account's expensive calls
//!  target_assignment.rs   which gateway delivers to which event or replication target
//!  lock_clock.rs          protects object locks from a wrong system clock
//!  seal.rs                encrypts stored secrets; derives signing keys
//!  inspect.rs             rows and commands as text
//!  recovery.rs            OM's hooks for disaster recovery
//! ```
//!
//! Invariants:
//! * Every range of block ids and every object version is allocated by a committed Raft command, so
//!   a new leader never allocates it again (see `calls::loan`).
//! * The `block` table has a row for every block that belongs to stored data or awaits deletion.
//!   The row is deleted only after SCM has logged the block's deletion.
//! * Applying a command is deterministic: it reads no clock, random numbers or node settings.
//!
//! OM does not speak S3 or handle object data. Gateways evaluate permissions from cached policies,
//! and OM rejects a call if those have changed since.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests use the real machine"))]

mod account_locks;
mod bucket_cache;
mod calls;
mod config;
mod directory;
mod error;
mod first_group;
mod iam_limits;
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
pub use iam_limits::IamLimits;
pub use lock_clock::SharedClock;
pub use recovery::{continue_clock, recovery_planner};
pub use server::{Om, OmStatus};
pub use state::iam::rules::check_entity;

//! The Storage Container Manager: containers, datanodes, leases, deletion transactions.
//!
//! ```text
//!   OM, operators --calls------+
//!                              v
//!   datanode --heartbeat--> server --decisions--> command --raft--> state (redb, on every replica)
//!                             |  ^
//!      orders <---------------+  +-- fleet (memory of one term: when datanodes reported, and what)
//! ```
//!
//! Each module imports only those below it, and `cargo xtask tidy` refuses a cycle:
//!
//! * `server/`: calls from OM, datanodes and operators, and the leader's workers. Only this module
//!   waits, reads the clock and proposes commands.
//! * `orders`: what a datanode is told in the answer to its heartbeat.
//! * `replication/`: the planner that says what a container needs, and the queue that begins it.
//! * `deletion/`: deletion transactions, orphans, and containers that may be empty.
//! * `containers/`: which replicas of a container count, leases, and closing.
//! * `placement/`: which datanodes get a new container, and which erasure code applies.
//! * `nodes/`: liveness, reports, and the states that operators set.
//! * `state/`: the state machine. `command` is what its log holds, `schema` has its tables, and
//!   `topology` counts failure domains.
//!
//! Not here: which blocks are in use (only OM knows), the data of blocks (`datanode`).

mod command;
mod config;
mod containers;
mod deletion;
mod error;
mod metrics;
mod nodes;
mod orders;
mod placement;
mod replication;
mod schema;
mod server;
mod state;
#[cfg(test)]
mod tests;
mod topology;

pub use config::ScmConfig;
pub use error::ScmError;

#[doc(hidden)]
pub use schema::TABLES;
pub use server::Scm;
pub use server::open::survey;

/// Returns whether the bytes decode as a command or as any kind of row. For fuzzing.
#[doc(hidden)]
pub fn is_row_or_command(bytes: &[u8]) -> bool {
    use wire::message_pack::decode;

    command::Command::decode(bytes).is_ok()
        || decode::<schema::ContainerRow>(bytes).is_ok()
        || decode::<schema::DatanodeRow>(bytes).is_ok()
        || decode::<schema::PipelineRow>(bytes).is_ok()
        || decode::<schema::LeaseRow>(bytes).is_ok()
        || decode::<schema::DeletionRow>(bytes).is_ok()
        || decode::<schema::DeletionBatchRow>(bytes).is_ok()
        || decode::<schema::TokenKeyRow>(bytes).is_ok()
        || decode::<schema::RestoreRow>(bytes).is_ok()
        || decode::<schema::CodingPolicy>(bytes).is_ok()
        || decode::<schema::Formation>(bytes).is_ok()
}

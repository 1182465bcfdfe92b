//! The Storage Container Manager: containers, datanodes, leases, deletion transactions.
//!
//! ```text
//!   OM, operators --calls------+
//!                              v
//!   datanode --heartbeat--> server --prepare, replication--> command --raft--> state (redb),
//!                             |  ^                                             on every replica
//!      orders <---------------+  +-- fleet (memory of one term: when datanodes reported, and what)
//! ```
//!
//! * `state/`: the core, one file per noun. `command`: what the log holds. `schema`: tables and
//!   rows.
//! * `prepare`: the leader's decisions about leases and closing. `replication`: those about
//!   replicas. `placement`: which datanodes hold them. `orders`: what datanodes must do. All of
//!   these depend only on rows and reports.
//! * `topology`: judges placements by failure domains. `spreading`: which domain applies, and which
//!   replicas must move apart.
//! * `coding`: which containers are erasure-coded. `shards`: how their shards are rebuilt and moved.
//! * `block_repair`: which replicas must fetch single blocks from the others.
//! * `balancer`: which replicas move from full datanodes to empty ones.
//! * `read_back`: the proof that a replica can be given up. `checks`: which blocks cannot be read.
//! * `fleet`: liveness and reports. `leader`: the memory and regular work of one term. `server`:
//!   calls in and out. `operator`: operators' calls. `status`: what operators see.
//! * `orphans`: blocks that OM did not list. `restore`: adopting replicas after a restore.
//! * `worker_reports`: what all processes have said about their workers.
//!
//! Not here: which blocks are in use (only OM knows), the data of blocks (`datanode`).

mod balancer;
mod block_repair;
mod checks;
mod coding;
mod command;
mod config;
mod error;
mod fleet;
mod leader;
mod metrics;
mod operator;
mod orders;
mod orphans;
mod placement;
mod prepare;
mod read_back;
mod replication;
mod restore;
mod salvage;
mod schema;
mod server;
mod shards;
mod spreading;
mod state;
mod status;
#[cfg(test)]
mod tests;
mod topology;
mod worker_reports;

pub use config::ScmConfig;
pub use error::ScmError;
pub use fleet::Liveness;
pub use salvage::StoppedScm;
pub use schema::OperationalState;
pub use server::{Scm, restore};
pub use status::{DatanodeStatus, ScmStatus};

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
}

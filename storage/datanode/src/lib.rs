//! Stores blocks inside containers on one disk.
//!
//! Each module imports only those below it:
//!
//! * `node/`: the [`Datanode`] itself, its block service, its heartbeat and its workers.
//! * `replication/`: copying replicas, building shards and repairing blocks from other datanodes.
//! * `scanner/`: the scrub and other checks for corrupt, missing and orphaned blocks.
//! * `rewrite`: compacting replicas on file systems that cannot punch holes.
//! * `context/`: the set of replicas and the queues of SCM's orders, which all of the above share.
//! * `startup/`: opening a disk and recovering it after a crash.
//! * `block/`: writing, reading and deleting blocks.
//! * `disk/`: a disk in service with its containers, group commit, free space and load.
//! * `index/`: the database that maps blocks to extents.
//! * [`format`](mod@format): the bytes and names of the files (docs/formats/container.md).
//!
//! Not here: HTTP (`rpc::http` serves any `DatanodeService`), which blocks should live (OM),
//! what to copy (SCM).

mod block;
mod config;
mod context;
mod disk;
mod error;
pub mod format;
mod index;
mod metrics;
mod node;
mod replication;
mod rewrite;
mod scanner;
mod startup;

pub use config::DatanodeConfig;
pub use error::OpenError;
pub use node::Datanode;
pub use startup::open::salvaged_containers;

//! The datanode: stores blocks on one disk.
//!
//! A *block* is an immutable part of an object. It is checksummed in *chunks* of 64 KiB, and its
//! *digest* is a checksum over its id, its length and the list of chunk CRCs. Consecutive chunks
//! that are transferred together form a *run*. Blocks are grouped into *containers*, the unit of
//! replication. A datanode keeps its replica of a container in one file, where each block occupies
//! one *extent*. A replica is *sealed* when it stops accepting new blocks. Its *generation* is a
//! number from SCM that distinguishes it from earlier replicas of the same container.
//!
//! Each module imports only those below it:
//!
//! * `node/`: the [`Datanode`] itself, its block service, its heartbeat and its workers.
//! * `replication/`: copying replicas, building shards and repairing blocks from other datanodes.
//! * `scanner/`: the scrub and other checks for corrupt, missing and orphaned blocks.
//! * `compaction`: compacting replicas where hole punching does not free the space.
//! * `relocation`: rewriting replicas in place, which has that effect on Btrfs.
//! * `context/`: the set of replicas and the queues of SCM's commands, which all of the above
//!   share.
//! * `startup/`: opening a disk and recovering it after a crash.
//! * `block/`: writing, reading and deleting blocks.
//! * `disk/`: a disk in service with its containers, group commit, free space and load.
//! * `index/`: the database that maps blocks to extents.
//! * [`format`](mod@format): the contents and names of the files (docs/formats/container.md).
//!
//! OM decides which blocks are live, SCM decides what to copy where, and `rpc::http` serves a
//! `DatanodeService` over HTTP.

mod block;
mod compaction;
mod config;
mod context;
mod disk;
mod error;
pub mod format;
mod index;
mod metrics;
mod node;
mod relocation;
mod replication;
mod scanner;
mod startup;

pub use config::DatanodeConfig;
pub use error::OpenError;
pub use node::Datanode;
pub use startup::open::salvaged_containers;

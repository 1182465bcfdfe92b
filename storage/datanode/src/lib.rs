//! Stores blocks inside containers on one disk.
//!
//! Code map, from the caller inwards:
//! * `node`, `service`: the datanode as a whole, and its checks of tokens; see [`Datanode`].
//! * `heartbeat`: reports to SCM, SCM's commands. `housekeeping`: sealing, punching and probing.
//!   `workers` starts these and the others.
//! * `write`, `read`: writing and reading a block; `deletion`: deleting blocks, sealing containers,
//!   dropping replicas.
//! * `container`: space, ids and readers of one replica; `group_commit`: the shared sync; `index`:
//!   where blocks lie.
//! * `disk`, `identity`, `file_cache`: a disk in service; `open`, `recovery`: how it is opened and
//!   recovered; `load`: what it completes, and how fast; `space`: who may use its free space;
//!   `share`: how much of it background work gets.
//! * [`extent`], [`layout`]: the bytes of a container file (docs/formats/container.md).
//! * `platform::disk`: the interface to disks; `platform::simulated`: a disk in memory that forgets
//!   unsynced data.
//! * `fetch`, `copy`: sending a replica to another datanode, and copying one from there;
//!   `source`: the call between the two.
//! * `shard`: building a shard of a coded container, like a copy; `piece`: computing its pieces.
//! * `repair`: rewriting damaged and missing blocks; `stored_block`: reading what is left of one.
//! * `verify`: reading a block back from its disk, and checking that all live blocks are here.
//! * `reconcile`: reporting the blocks that OM does not list as live.
//! * `scrub`, `scrub_ledger`: reading all blocks of a disk regularly; `extent_check`: checking one.
//! * `rewrite`, `rewrite_recovery`: freeing space without holes, and saving removed files.
//!
//! Not here: HTTP (`client::http` serves any `DatanodeService`), which blocks should live (OM),
//! what to copy (SCM).

mod config;
mod container;
mod copy;
mod deletion;
mod disk;
mod error;
pub mod extent;
mod extent_check;
mod fetch;
mod file_cache;
mod group_commit;
mod heartbeat;
mod housekeeping;
pub mod identity;
mod index;
pub mod layout;
mod load;
mod metrics;
mod node;
mod open;
mod piece;
mod read;
mod reconcile;
pub mod recovery;
mod repair;
mod rewrite;
mod rewrite_recovery;
mod scrub;
mod scrub_ledger;
mod service;
mod shard;
mod share;
mod source;
mod space;
mod stored_block;
mod verify;
mod workers;
mod write;

pub use config::DatanodeConfig;
pub use error::OpenError;
pub use index::Extent;
pub use node::Datanode;
pub use open::salvaged_containers;

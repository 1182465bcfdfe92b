//! Raft peers over HTTP: carries batches of messages and snapshots between replicas of a group.
//!
//! ```text
//!   send --> a queue --stream: POST /raft/v1/{group}/messages--> peer_router --> driver
//!   send_snapshot ----stream: POST /raft/v1/{group}/snapshot---> peer_router --> driver
//! ```
//!
//! Each member has two queues and two streams, one for entries and one for all other messages. A
//! snapshot is a request of its own. So nothing long ever delays a heartbeat.
//!
//! Messages may be lost. What does not fit its queue, or is under way when a stream ends, is dropped,
//! and raft sends again what still matters.
//!
//! Invariants:
//! * `send` never blocks and never waits for the network.
//! * An unreachable member costs its queues and one attempt for each at a time.
//! * No byte of a call is read before its signature is checked.
//! * A snapshot is never held in memory as a whole.
//!
//! Not here: what messages say (see `consensus`), how a connection is authenticated (see
//! `crate::http`).

mod metrics;
mod router;
mod sender;

pub use router::peer_router;
pub use sender::HttpPeers;

/// The maximum bytes of one batch: several commands of 1 MiB with room for their entries' heads.
const BATCH_BYTES_MAX: usize = 16 << 20;

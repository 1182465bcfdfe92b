//! Raft peers over HTTP: carries batches of messages and snapshots between replicas of a group.
//!
//! ```text
//!   send --> the member's queue --POST /raft/v1/{group}/messages--> peer_router --> driver
//!   send_snapshot ------stream: POST /raft/v1/{group}/snapshot----> peer_router --> driver
//! ```
//!
//! Messages may be lost. What does not fit its queue, or cannot be delivered at once, is dropped,
//! and raft sends again what still matters. A snapshot is a request of its own, so that it never
//! delays heartbeats.
//!
//! Invariants:
//! * `send` never blocks and never waits for the network.
//! * An unreachable member costs its queue and one attempt at a time.
//! * No byte of a call is read before its signature is checked.
//! * A snapshot is never held in memory as a whole.
//!
//! Not here: what messages say (see `consensus`), how a connection is authenticated (see
//! `client::http`).

mod batch;
mod metrics;
mod router;
mod sender;

pub use router::peer_router;
pub use sender::HttpPeers;

//! The interface between a Raft replica and the network. The *driver* is the replica's event loop
//! in the crate `consensus`, and `rpc::peers` implements the network over HTTP.
//!
//! ```text
//!  driver --PeerTransport::send--> network --PeerEndpoint::receive--> driver of the peer
//! ```
//!
//! Batches of messages may be lost, delayed, duplicated and reordered. A Raft snapshot is sent on a
//! separate stream, so that it never delays heartbeats. The network authenticates the sender before
//! it calls an endpoint, but the endpoint must still validate the bytes.

use std::pin::Pin;

use bytes::Bytes;
use futures_util::Stream;
use futures_util::future::BoxFuture;

use crate::cluster::group::Member;
use crate::cluster::upgrade::FeatureLevel;
use crate::host::HostPort;
use crate::status::Failure;

/// The pieces of a Raft snapshot, in order. An interrupted stream ends with an error, or lacks its
/// last piece.
pub type SnapshotStream = Pin<Box<dyn Stream<Item = Result<Bytes, Failure>> + Send>>;

/// Classes of Raft messages that are queued separately, to avoid head-of-line blocking.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Heartbeats, votes and all responses. These are short.
    Control,
    /// Appends. Empty ones use this lane too, so that they do not overtake those with entries.
    Entries,
}

/// The sending side of a network.
pub trait PeerTransport: Send + Sync + 'static {
    /// Queues an encoded batch of messages for a member. Never blocks; drops the batch if the
    /// member's queue is full or it cannot be reached. Batches for one member and lane usually
    /// arrive in order.
    fn send(&self, group: &str, to: &Member, lane: Lane, batch: Bytes);

    /// Returns where the node of a member was last seen, if the network knows that. It is only a hint
    /// for sending, because the receiver of a packet checks its sender.
    fn locate(&self, _member: &Member) -> Option<HostPort> {
        None
    }

    /// Streams a snapshot to a member. Returns `Ok` once the member has installed it.
    fn send_snapshot<'a>(
        &'a self,
        group: &'a str,
        to: &'a Member,
        head: Bytes,
        body: SnapshotStream,
    ) -> BoxFuture<'a, Result<(), Failure>>;
}

/// The receiving side of a group, which the network calls.
pub trait PeerEndpoint: Send + Sync + 'static {
    /// `om` or `scm`.
    fn group(&self) -> &str;

    /// Returns the feature level that this node's replica has applied.
    fn level(&self) -> FeatureLevel;

    /// Receives an encoded batch of messages. Rejects it if it is malformed, not from a member, or
    /// addressed to another raft id or directory id. Never waits.
    fn receive(&self, batch: Bytes) -> BoxFuture<'_, Result<(), Failure>>;

    /// Receives a Raft snapshot. Returns once it is installed or has failed.
    fn receive_snapshot(
        &self,
        head: Bytes,
        body: SnapshotStream,
    ) -> BoxFuture<'_, Result<(), Failure>>;
}

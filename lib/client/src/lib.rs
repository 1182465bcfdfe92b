//! Calls to OM, SCM and datanodes, and the reader and writer of keys.
//!
//! * `service`: one trait per service, with typed calls.
//! * `failover`: finds the leader of OM or SCM and repeats calls. `relay`: passes calls on to the
//!   leader for nodes that cannot reach it.
//! * `router`: chooses the OM group for each call. `batch`: gathers calls to group 0.
//! * `session`: a gateway's session with OM. `loans`: the block ids that OM has lent to it.
//! * `key_writer`, `key_reader`: write a key's bytes as blocks on datanodes, and read them back.
//!   `block_write`: writes one block to all members of a pipeline.
//!   `block_reader`: reads a range of one block, from replicas or shards.
//! * `health`: what this process knows of the health of datanodes.
//! * `stripe`: the pieces of an erasure-coded block.
//! * `load`: the work under way on each datanode.
//! * `http`: the same traits over HTTP: stubs for callers, and routers that serve an
//!   implementation.
//!
//! Not here: what the services do (meta, scm, datanode), S3 (gateway).

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests use the real machine"))]

pub mod batch;
pub mod block_reader;
mod block_write;
mod error;
pub mod failover;
pub mod health;
pub mod http;
pub mod key_reader;
pub mod key_writer;
mod load;
mod loans;
mod metrics;
pub mod relay;
pub mod router;
pub mod service;
pub mod session;
pub mod stripe;

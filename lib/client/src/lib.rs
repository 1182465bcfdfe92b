//! Writes the data of objects to datanodes as blocks, and reads it back.
//!
//! | module | purpose |
//! | --- | --- |
//! | `key_writer`, `block_write` | write the blocks of a body, each to a whole pipeline |
//! | `key_reader`, `block_reader` | read a range of an object from replicas or shards |
//! | `read_leases` | keeps an object's blocks from being erased during a long read |
//! | `loans` | the block ids that OM has lent to this gateway |
//! | `stripe` | the layout of an erasure-coded block |
//!
//! The `rpc` crate provides the network transport and locates OM and the datanodes.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests use the real machine"))]

pub mod block_reader;
mod block_write;
mod error;
pub mod key_reader;
pub mod key_writer;
mod loans;
mod metrics;
pub mod read_leases;
pub mod stripe;

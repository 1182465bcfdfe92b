//! Tests of calls between nodes, and the blocks of keys. They share one program, so that it is linked once.

#![allow(clippy::disallowed_methods, reason = "tests use the real machine")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod cluster;
mod http;
mod key_io;
mod om_groups;
mod read_replicas;
mod read_shards;
mod replicas;
mod replicas_http;
mod tls;

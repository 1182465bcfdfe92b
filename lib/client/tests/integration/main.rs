//! Tests of reading and writing blocks. They share one program, so that it is linked once.

#![allow(clippy::disallowed_methods, reason = "tests use the real machine")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod cluster;
mod key_io;
mod read_replicas;
mod read_shards;
mod replicas;
mod replicas_http;

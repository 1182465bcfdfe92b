//! Tests of the transport of Raft's packets. They share one program, so that it is linked once.

#![allow(clippy::disallowed_methods, reason = "tests use the real machine")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod http;
mod routes;
mod support;

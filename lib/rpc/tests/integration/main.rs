//! Tests of calls between nodes. They share one program, so that it is linked once.

#![allow(clippy::disallowed_methods, reason = "tests use the real machine")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod http;
mod om_groups;
mod peers;
mod routes;
mod support;
mod tls;

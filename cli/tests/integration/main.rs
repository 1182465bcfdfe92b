//! Tests of the `ferrozone` binary. They share one program, so that it is linked once.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
#![expect(clippy::disallowed_methods, reason = "tests read their own files")]

mod cluster;
mod one_node;
mod support;

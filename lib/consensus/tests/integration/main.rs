//! Tests of Raft groups. They share one program, so that it is linked once.

#![allow(clippy::disallowed_methods, reason = "tests use the real machine")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod cluster;
mod common;
mod crash_group;
mod crash_rebuild;
mod damaged_log;
mod full_disk;
mod full_voters;
mod group;
mod snapshot;

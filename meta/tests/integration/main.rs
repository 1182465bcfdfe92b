//! Tests of OM as a service. They share one program, so that it is linked once.

#![allow(clippy::disallowed_methods, reason = "tests use the real machine")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod damaged_rows;
mod format_om;
mod om_groups;
mod own_containers;
mod read_leases;
mod restore;
mod service;
mod support;

//! Tests SCM through its service trait, with a real log and state in a fresh directory. The tests
//! play the datanodes.

#![allow(clippy::unwrap_used, reason = "a failed expectation ends the test")]

mod balancer;
mod coding;
mod domains;
mod formation;
mod harness;
mod leases;
mod om_groups;
mod operators;
mod remedies;
mod replicas;
mod restore;

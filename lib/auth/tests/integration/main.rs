//! Tests of signatures and policies. They share one program, so that it is linked once.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod authorizer;
mod aws_examples;
mod chunks;
mod differential;
mod format_policy;
mod permissions;
mod recorded_clients;
mod refusals;
mod support;

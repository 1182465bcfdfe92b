//! Tests of whole requests, from the head to the response, with a real OM.
//!
//! They are inside the crate because many of them walk the private table of operations.

mod arguments;
mod authentication;
mod buckets;
mod connections;
mod errors;
pub(crate) mod harness;
mod listings;
mod multipart;
mod objects;
mod permissions;
mod refusals;
mod rules;
mod versions;
mod website;

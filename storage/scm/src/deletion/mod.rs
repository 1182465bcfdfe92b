//! Frees the space of blocks and containers that OM no longer needs.
//!
//! Invariant: only OM decides that a block is no longer needed. No report is ever a reason to
//! delete one.
//!
//! Not here: dropping surplus replicas (`replication`), the rows of transactions (`state`).

pub(crate) mod orphans;
pub(crate) mod retirement;
pub(crate) mod transactions;

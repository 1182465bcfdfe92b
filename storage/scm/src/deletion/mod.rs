//! Frees the space of blocks and containers that OM no longer needs.
//!
//! Invariant: only OM decides that a block is unused. A datanode's report alone never causes a
//! block to be deleted.

pub(crate) mod orphans;
pub(crate) mod retirement;
pub(crate) mod transactions;

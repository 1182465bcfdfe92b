//! The life cycle of a block, from the allocation of its id to its deletion.
//!
//! A block must never be deleted while an object refers to it, and must not leak when a gateway
//! crashes during a write. Each block id is therefore accounted for by a row at every stage:
//!
//! ```text
//!   lease       SCM grants OM a range of ids
//!   loan        OM lends some of them to a gateway's session
//!   staging     a large upload registers its first blocks before its commit
//!   block       a commit makes a write the owner; `layout` stores long block lists
//!   deletion    freed blocks are handed over to SCM after a grace period
//! ```
//!
//! `orphan` frees blocks that datanodes store but no row accounts for.

pub(crate) mod block;
pub(crate) mod deletion;
pub(crate) mod layout;
pub(crate) mod lease;
pub(crate) mod loan;
pub(crate) mod orphan;
pub(crate) mod schema;
pub(crate) mod staging;

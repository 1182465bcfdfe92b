//! Work that is only correct on the current leader.
//!
//! A deposed leader may not know it yet, and would serve stale reads or repeat its successor's work.
//! `reads` and `term_check` confirm leadership with a quorum before a read. `terms` limits a
//! background task to the term in which its replica leads.

pub(crate) mod reads;
pub(crate) mod term_check;
pub(crate) mod terms;

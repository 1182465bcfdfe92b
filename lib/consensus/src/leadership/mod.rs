//! Work that is only correct on the current leader.
//!
//! A deposed leader may not know it yet. Suppose that A is partitioned, and B is elected and
//! commits the deletion of a key. A still considers itself leader, and would return the key to a
//! client that has already seen the deletion succeed.
//!
//! So before each read, the leader confirms with a quorum that it still leads. No lease is used, so
//! clocks do not affect safety. There are two ways to do that:
//!
//! * `reads` uses Raft's ReadIndex. It batches concurrent reads and retransmits lost packets, but
//!   runs on the raft threads and so waits for their log syncs. `Group::read` uses it.
//! * `term_check` bypasses the raft threads, but sends packets for every call and does not
//!   retransmit. `Group::read_beside_syncs` uses it, and falls back to ReadIndex.
//!
//! `terms` limits a background task to the term in which its replica leads.

pub(crate) mod reads;
pub(crate) mod term_check;
pub(crate) mod terms;

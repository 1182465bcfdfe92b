//! The life cycle of a block, from the allocation of its id to its deletion.
//!
//! # Problem
//!
//! A gateway writes blocks to datanodes first and commits the object to OM afterwards. If it
//! crashes in between, nothing refers to the blocks and their space leaks. A garbage collector that
//! deleted all unreferenced blocks would be unsafe, because it cannot tell a crashed gateway from a
//! slow one: a late commit would create an object whose data is gone. Logging each block before it
//! is written would solve this, but add a Raft round trip to every PUT.
//!
//! # Solution
//!
//! Block ids are handed out in batches ahead of time, and a row of OM covers each id at every
//! stage. Object commits and reclamation both go through the Raft log, so the log decides any race
//! between them.
//!
//! ```text
//!   leased --> on loan --commit--------------> owned --last reference--> freed --> deleted
//!                |  `--> staged --commit--------^          dropped        ^
//!                |          `--upload abandoned---------------------------+
//!                `--released, loan expired, or session ended--------------'
//! ```
//!
//! * `lease`: SCM grants OM a range of ids in one container.
//! * `loan`: OM lends up to 256 of them to a gateway. The loan belongs to the gateway's *session*,
//!   its registration with OM, which ends if the gateway stops responding.
//! * `staging`: an upload with too many blocks for one command registers (*stages*) the first ones
//!   before its commit.
//! * `block`: a commit makes a *write* the owner of its blocks. A write is the data of one PUT or
//!   multipart upload, identified by a `WriteId`. `layout` stores its block list.
//! * `deletion`: freed blocks are passed to SCM after a grace period.
//! * `postponement`: that period starts again for blocks that are still being read.
//! * `orphan`: blocks that datanodes store but no row accounts for are freed.
//!
//! # Example
//!
//! 1. OM holds a lease on ids 1 to 1000 of container 7, and lends 1 to 4 to a gateway.
//! 2. The gateway writes blocks 1 and 2 and commits an object. Both leave the loan and become
//!    owned.
//! 3. It writes block 3 and then stalls. The leader ends the gateway's session, and ids 3 and 4 are
//!    freed. OM does not know which of them were written, so it deletes both.
//! 4. The gateway resumes and commits block 3. The commit is rejected, so no object refers to the
//!    freed block. Had the commit been logged before the end of the session, it would have
//!    succeeded, and only id 4 would have been freed.
//!
//! # Invariants
//!
//! * An id only moves forward through these states, and is never reused.
//! * Only a logged command frees a block. A datanode's report never does.

pub(crate) mod block;
pub(crate) mod deletion;
pub(crate) mod layout;
pub(crate) mod lease;
pub(crate) mod loan;
pub(crate) mod orphan;
pub(crate) mod postponement;
pub(crate) mod schema;
pub(crate) mod staging;

//! Decides whether the answers that a cluster's clients got could have come from one correct store.
//!
//! The simulator and the program `checked-load`, which tests real processes, record the same kind of
//! history and are judged by the same rules.
//!
//! | file | what |
//! | --- | --- |
//! | `history` | requests and responses, in order of events; bodies that identify their writer |
//! | `recorder` | carries operations out as S3 requests |
//! | `check` | linearizability of keys, conditional writes and listings, by Raft index |
//! | `check/versions` | the same for keys of versioned buckets, and object lock |
//!
//! Not here: who asks (`sim`, `checked-load`), what is on disks at the end.

mod check;
mod history;
mod recorder;

pub use check::check;
pub use history::{
    Condition, History, KeyIndex, ListingPage, LockChange, Op, OpId, OpRequest, OpResponse,
    ReadVersions, Version, body_of,
};
pub use recorder::{
    BODY_BYTES_MIN, BUCKETS, LOCKED_KEYS, Recorder, RequestOptions, VERSIONED_KEYS, key_name,
};

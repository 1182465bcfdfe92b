//! Errors of calls, classified by what the caller should do.
//!
//! A *rejection* (`om::Rejection`) is a definite result, such as "no such bucket", and a retry
//! would get the same one. A [`Failure`] is any other error, such as a timeout or a peer that is
//! not the leader. Its `Status` tells the caller whether to retry, to try another peer or to fail.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::host::HostPort;

/// The `<Reason>` element of the S3 error for [`Status::DiskFull`]. S3 has no error code for that
/// condition, so our own clients recognize it by this value.
pub const DISKS_FULL_REASON: &str = "DisksFull";

/// What to do about a call that failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Status {
    /// The peer is overloaded, starting or unreachable. The call had no effect. Retry after a
    /// delay.
    Retry,
    /// Another peer is the leader. The call had no effect.
    NotLeader,
    /// The call may or may not have had an effect. Retry only with the same session and sequence.
    Unknown,
    /// The disk is full. Writes are rejected, but reads and deletes still work.
    DiskFull,
    /// The request is malformed, too large or not allowed. Never retry.
    Invalid,
    /// The caller's credential (cluster key or block token) is missing, wrong or expired.
    Denied,
    /// The container or block is not on this datanode. Ask another one, or ask again where the
    /// container is.
    NotFound,
    /// The container rejects this write, because it is closing, full or of another generation. Use
    /// another block id.
    Refused,
    /// The stored data is damaged. Another replica may be intact.
    Corrupt,
    /// An unexpected error of the peer: a bug or a broken disk.
    Internal,
    /// The peer cannot serve at the moment, for example because it has just started. Ask another
    /// one, but do not treat this one as failed, because its data is intact.
    NotReady,
}

/// The error of a call that produced neither a result nor a rejection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// What to do.
    pub status: Status,
    /// A human-readable description.
    pub message: String,
    /// The leader's address, if the status is [`Status::NotLeader`] and the leader is known.
    #[serde(default)]
    pub leader: Option<HostPort>,
    /// Whether the failure persists until an operator acts, so that retrying is pointless. The
    /// message then states the remedy. S3 clients see it, so it may name nodes but no paths.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_operator: bool,
}

impl Failure {
    /// Creates a failure.
    pub fn new(status: Status, message: impl Into<String>) -> Self {
        Self { status, message: message.into(), leader: None, needs_operator: false }
    }

    /// Creates a failure that [needs an operator](Self::needs_operator).
    pub fn with_remedy(status: Status, message: String) -> Self {
        Self { needs_operator: true, ..Self::new(status, message) }
    }

    /// Creates the failure of a peer that is not the leader. `leader` is the leader's address, if
    /// known.
    pub fn not_leader(leader: Option<HostPort>) -> Self {
        let message = match &leader {
            Some(leader) => format!("another peer leads: {leader}"),
            None => "no leader is known".to_owned(),
        };
        Self { leader, ..Self::new(Status::NotLeader, message) }
    }

    /// Returns whether a writer should fail immediately, because the store is full or needs an
    /// operator.
    pub fn blocks_writes(&self) -> bool {
        self.needs_operator || self.status == Status::DiskFull
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Failure {}

//! Gateway sessions, and the block ids that OM lends to them.
//!
//! A gateway whose call times out cannot know whether it took effect, and a blind retry could apply
//! it twice. So each gateway opens a *session* and numbers its commands. OM stores each reply until
//! the gateway acknowledges it, and answers a retry with the stored reply.
//!
//! A session also owns *loans*: ranges of block ids that the gateway can write without asking OM
//! for each block. When the session ends or times out, OM rejects its commits and frees the blocks
//! that no object references, so a crashed gateway leaks no space.
//!
//! OM in turn leases the ids from SCM ([`crate::scm`]).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::host::HostPort;
use crate::ids::{
    BlockId, ContainerId, DatanodeId, Generation, LoanId, LocalId, OmGroupId, SessionId, WriteId,
};
use crate::storage::block::{BlockToken, Pipeline, Replication};

/// The session that sends a command, and the command's number. A retry with the same numbers gets
/// the same response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteContext {
    /// The session.
    pub session: SessionId,
    /// The command's number. It increases by one with each command of the session.
    pub sequence: u64,
    /// The gateway has received the responses to all commands with lower numbers, so OM can discard
    /// them.
    pub acknowledged: u64,
}

impl WriteContext {
    /// Returns the write id of the blocks that belong to this command.
    pub const fn write_id(&self) -> WriteId {
        WriteId { session: self.session, sequence: self.sequence }
    }
}

/// Opens a session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenSession {
    /// A random value from the caller. A retry with the same nonce returns the same session.
    pub nonce: [u8; 16],
    /// The address at which other nodes reach the gateway. `None` if the caller is not a gateway,
    /// or is the only one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateway: Option<HostPort>,
}

/// Opens a session with a secondary OM group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenGroupSession {
    /// See [`OpenSession::nonce`].
    pub nonce: [u8; 16],
    /// The group.
    pub group: OmGroupId,
}

/// Tells OM that the gateway is alive. A session ends after `SESSION_SILENCE_MS`
/// without a call. This is not written to the Raft log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewSession {
    /// The session.
    pub session: SessionId,
    /// See [`WriteContext::acknowledged`].
    pub acknowledged: u64,
}

/// Ends a session when a gateway stops. OM takes back its loans.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndSession {
    /// The session.
    pub session: SessionId,
}

/// Requests block ids.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakeLoan {
    /// The session and number of this command.
    pub context: WriteContext,
    /// The replication type of the keys to write.
    pub replication: Replication,
    /// The number of ids, at most `LOAN_IDS_MAX`.
    pub count: u16,
    /// Containers that should not be used, because their datanodes rejected a write (full or
    /// closing).
    pub avoid: Vec<ContainerId>,
    /// Datanodes that seem unhealthy or are full. The call fails with `Refused` if no pipeline
    /// avoids them.
    #[serde(default)]
    pub avoid_datanodes: Vec<DatanodeId>,
    /// If not empty, the gateway is busy writing to these containers and wants an additional one.
    /// The call fails with `Refused` if no other container would use more disks.
    #[serde(default)]
    pub held: Vec<ContainerId>,
    /// Those of `avoid_datanodes` that rejected a block because they are full. SCM may not know it
    /// yet, and must not open a container with fewer replicas because of them.
    #[serde(default)]
    pub full_datanodes: Vec<DatanodeId>,
    /// Whether to fail with `Refused` also if avoiding the datanodes would leave fewer replicas.
    #[serde(default)]
    pub keeps_width: bool,
}

/// Block ids that OM has lent to a session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names say it all")]
pub struct Loan {
    pub id: LoanId,
    pub container: ContainerId,
    /// The generation of its replicas.
    pub generation: Generation,
    /// The first id.
    pub first: LocalId,
    /// The number of ids.
    pub count: u16,
    /// The datanodes to which the blocks are written.
    pub pipeline: Pipeline,
    /// Permission to write blocks with these ids.
    pub token: BlockToken,
}

/// Returns block ids after failed writes, or a whole loan that is no longer used. OM
/// then has these blocks deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseBlocks {
    /// The session and number of this command.
    pub context: WriteContext,
    /// Single block ids, at most `LOAN_IDS_MAX`.
    pub blocks: Vec<BlockId>,
    /// A loan to end, with all ids that are still unused.
    pub loan: Option<LoanId>,
    /// The write id of staged blocks that will not be committed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub staged: Option<WriteId>,
}

/// Asks where containers are now, because a reader did not find them or could not reach their
/// datanodes. OM asks SCM and does not use its cache.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefreshLocations {
    /// The containers, at most `LAYOUT_PAGE_ENTRIES_MAX`.
    pub containers: Vec<ContainerId>,
}

/// Requests new read tokens, because a download may take longer than a token is valid. Fails with
/// `NotFound` if one of the blocks has been deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewTokens {
    /// The blocks and the lengths of the whole blocks in bytes, at most `LAYOUT_PAGE_ENTRIES_MAX`.
    pub blocks: Vec<(BlockId, u64)>,
}

/// How often a gateway sends [`RenewReadLeases`] while it has long reads.
pub const READ_LEASE_RENEWAL: Duration = Duration::from_secs(1);
/// The maximum number of writes in one [`RenewReadLeases`].
pub const READ_LEASES_PER_CALL_MAX: usize = 4096;

/// Asks OM not to erase the data of these writes yet, because the caller is reading them. It
/// changes only the leader's memory, and expires unless it is repeated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewReadLeases {
    /// The OM group of the objects.
    pub group: OmGroupId,
    /// At most [`READ_LEASES_PER_CALL_MAX`], each with the age of its oldest read in milliseconds.
    pub writes: Vec<(WriteId, u64)>,
}

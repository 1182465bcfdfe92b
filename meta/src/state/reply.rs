//! The results of commands. Each command has its own [`Output`], which passes through consensus and
//! is stored for repeated requests as a [`Reply`].

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use wire::ids::{ContainerId, Generation, LoanId, LocalId, OmGroupId, SessionId, WriteId};
use wire::om::{
    BucketInfo, Entity, KeyCommitted, KeysDeleted, Rejection, SettingsChanged, SnapshotInfo,
    UploadCompleted,
};
use wire::storage::block::Pipeline;

/// The block ids of a new loan. The leader adds the block token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lent {
    pub(crate) id: LoanId,
    pub(crate) container: ContainerId,
    pub(crate) generation: Generation,
    pub(crate) first: LocalId,
    pub(crate) count: u16,
    pub(crate) pipeline: Pipeline,
}

/// The replies of apply. Replies to commands with a context are stored in `request` rows, so this
/// is a stable format: append only.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "made once and consumed at once")]
pub(crate) enum Reply {
    /// Success without a result.
    Done,
    /// The request is not valid in the current state.
    Rejected(Rejection),
    /// See `OpenSession`.
    Session(SessionId),
    /// See `TakeLoan`.
    Lent(Lent),
    /// The lease in `TakeLoan` has no ids left, so the leader must choose another. This reply is
    /// not stored.
    LeaseExhausted,
    /// See `CreateBucket`.
    Bucket(BucketInfo),
    /// See `CommitKey`, `CopyKey`, `CommitPart`.
    Committed(KeyCommitted),
    /// See `DeleteKeys`.
    Deleted(KeysDeleted),
    /// See `CreateUpload`.
    Upload(WriteId),
    /// See `CompleteUpload`.
    Completed(UploadCompleted),
    /// See `BeginHandover`: None if nothing is due.
    Handover(Option<HandoverRow>),
    /// How many items were processed. More may remain.
    Worked(u32),
    /// See `ChangeSettings`.
    SettingsChanged(SettingsChanged),
    /// See `MoveVersions`: whether each of them was moved.
    Moved(Vec<bool>),
    /// See `EditEntities`.
    Entity(Option<Box<Entity>>),
    /// See `ChangeSnapshots`.
    Snapshot(Option<SnapshotInfo>),
    /// See `ChangeOmGroups`.
    Group(OmGroupId),
}

impl Reply {
    /// Returns the human-readable messages of the rejections in this reply.
    pub(super) fn messages(&mut self) -> impl Iterator<Item = &mut String> {
        let (whole, outcomes) = match self {
            Self::Rejected(rejection) => (Some(rejection), Default::default()),
            Self::Deleted(deleted) => (None, deleted.outcomes.as_mut_slice()),
            _ => (None, Default::default()),
        };
        let of_keys = outcomes.iter_mut().filter_map(|outcome| outcome.as_mut().err());
        whole.into_iter().chain(of_keys).filter_map(|rejection| match rejection {
            Rejection::Invalid(message) | Rejection::Iam(_, message) => Some(message),
            _ => None,
        })
    }
}

/// What a command returns if it succeeds.
pub(crate) trait Output: Sized + Send + 'static {
    fn into_reply(self) -> Reply;

    /// Returns `None` for the reply of another kind of command. That happens only if a caller uses
    /// one sequence number for two requests.
    fn from_reply(reply: Reply) -> Option<Self>;
}

impl Output for () {
    fn into_reply(self) -> Reply {
        Reply::Done
    }

    fn from_reply(_: Reply) -> Option<Self> {
        Some(())
    }
}

impl Output for Reply {
    fn into_reply(self) -> Reply {
        self
    }

    fn from_reply(reply: Reply) -> Option<Self> {
        Some(reply)
    }
}

impl Output for bool {
    fn into_reply(self) -> Reply {
        Reply::Worked(self.into())
    }

    fn from_reply(reply: Reply) -> Option<Self> {
        u32::from_reply(reply).map(|count| count > 0)
    }
}

impl Output for Option<Lent> {
    fn into_reply(self) -> Reply {
        self.map_or(Reply::LeaseExhausted, Reply::Lent)
    }

    fn from_reply(reply: Reply) -> Option<Self> {
        match reply {
            Reply::Lent(lent) => Some(Some(lent)),
            Reply::LeaseExhausted => Some(None),
            _ => None,
        }
    }
}

/// Implements [`Output`] for the contents of these variants of [`Reply`].
macro_rules! outputs {
    ($($variant:ident($output:ty),)+) => {$(
        impl Output for $output {
            fn into_reply(self) -> Reply {
                Reply::$variant(self)
            }

            fn from_reply(reply: Reply) -> Option<Self> {
                if let Reply::$variant(output) = reply { Some(output) } else { None }
            }
        }
    )+};
}

outputs! {
    Group(OmGroupId),
    Session(SessionId),
    Bucket(BucketInfo),
    Committed(KeyCommitted),
    Deleted(KeysDeleted),
    Upload(WriteId),
    Completed(UploadCompleted),
    Handover(Option<HandoverRow>),
    Worked(u32),
    SettingsChanged(SettingsChanged),
    Moved(Vec<bool>),
    Entity(Option<Box<Entity>>),
    Snapshot(Option<SnapshotInfo>),
}

/// A batch of freed blocks on its way to SCM: the rows of `deleted` up to and including `last`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HandoverRow {
    pub(crate) batch: u64,
    pub(crate) last: ByteBuf,
}

//! The commands in the Raft log. Their encoding is a stable format (docs/formats/om.md).
//!
//! A log entry is one byte for the kind of command, followed by a MessagePack array of three
//! elements:
//!
//! 1. The wall clock of the leader that proposed the command.
//! 2. The body, which holds the command's own fields.
//! 3. `Floors`: times that the leader knows to have passed. They keep a wall clock that is behind
//!    from dating the command too early (see `cluster::time`).
//!
//! Entries that older releases wrote must stay readable. New kinds are therefore appended and never
//! renumbered, and new fields are appended to a body and have a default.
//!
//! The effect of each command is its `impl Apply`, in the module that owns the affected tables.

use bytes::Bytes;
use store::StoreError;
use wire::ids::{BlockId, BucketId, WriteId};
use wire::message_pack::{self, Decoder};
use wire::om::RecordProvisioning;
use wire::om::{
    AbortUpload, AdvanceCursor, ChangeAccount, ChangeOmGroups, ChangeSettings, ChangeSnapshots,
    ChangeTarget, CommitKey, CommitPart, CompleteUpload, ConfirmTime, CopyKey, CorrectDirectory,
    CreateBucket, CreateNamespaceBucket, CreateUpload, CreateVolume, DeleteBucket,
    DeleteBucketConfig, DeleteKeys, DeleteNamespaceBucket, DeleteVolume, InterveneInBucket,
    NoteAlerts, NoteKeyUse, PauseLifecycle, PutBucketConfig, PutJoinTokens, PutRateLimits,
    Rejection, ReleaseBlocks, RenameKey, ReserveName, RestoreKey, SetBucketQuota, SetBucketRules,
    SetBucketVersioning, SetDefaultReplication, SetObjectLock, SetVolume, StageBlocks,
    WriteContext,
};
use wire::storage::reconcile::{ConfirmRestore, HoldDeletion, OpenStore};

use crate::state::apply::Apply;
use crate::state::blocks::deletion::{BeginHandover, FinishHandover};
use crate::state::blocks::lease::{AddLease, DropLeases, EndLeases, RetireContainer};
use crate::state::blocks::loan::{ExpireLoans, TakeLoan};
use crate::state::blocks::orphan::FreeOrphans;
use crate::state::blocks::postponement::PostponeDeletion;
use crate::state::buckets::bucket::InitDefaults;
use crate::state::cluster::session::{EndSession, OpenSession};
use crate::state::cluster::time::CommandTime;
use crate::state::credentials::access::{PutUser, RetainAccessKeys, SetRootKey};
use crate::state::credentials::encryption_key::SetEncryptionKey;
use crate::state::groups::directory::{CreateReserved, EndReservations, GiveUpName, Refuse};
use crate::state::groups::membership::{NoteOmGroup, NoteUsedElsewhere};
use crate::state::groups::replicated_settings::{CopySharedRow, FinishCopy};
use crate::state::iam::entity::EditEntities;
use crate::state::journal::changes::{KeepWatch, LimitJournal, TrimWatch};
use crate::state::journal::subscription::SetTarget;
use crate::state::objects::idle_uploads::AbortIdleUpload;
use crate::state::objects::lifecycle::{MoveVersions, NoteLifecycle};
use crate::state::objects::multipart::ExpireUploads;
use crate::state::recovery::damage::DropDamagedKey;
use crate::state::recovery::restored::{NoteReconciliation, NoteSalvage};
use crate::state::snapshots::snapshot_schedule::RunSchedule;
use crate::state::work::WorkOff;
use crate::state::{Output, Reply, StateError, Txn};

/// Declares [`Command`] from the number and type of each kind. Each type must implement [`Apply`].
macro_rules! commands {
    ($($kind:literal => $name:ident,)+) => {
        /// A logged command.
        #[derive(Debug, Clone, PartialEq, Eq)]
        #[allow(clippy::large_enum_variant, reason = "decoded once and consumed at once")]
        pub(crate) enum Command {
            $($name($name),)+
        }

        impl Command {
            /// The numbers of all kinds.
            #[cfg(test)]
            pub(crate) const KINDS: &[u8] = &[$($kind),+];

            /// The number of the kind, which is the first byte in the log.
            pub(crate) const fn kind(&self) -> u8 {
                match self { $(Self::$name(_) => $kind,)+ }
            }

            /// See [`Apply::context`].
            pub(super) fn context(&self) -> Option<WriteContext> {
                match self { $(Self::$name(body) => body.context(),)+ }
            }

            fn apply(self, txn: &mut Txn) -> Result<Reply, StateError> {
                match self { $(Self::$name(body) => body.apply(txn).map(Output::into_reply),)+ }
            }

            fn encode_body(&self, bytes: &mut Vec<u8>) {
                match self { $(Self::$name(body) => message_pack::encode_to(bytes, body),)+ }
            }

            fn decode_body(kind: u8, decoder: &mut Decoder) -> Option<Self> {
                match kind {
                    $($kind => Some(Self::$name(decoder.read().ok()?)),)+
                    _ => None,
                }
            }
        }

        $(impl From<$name> for Command {
            fn from(body: $name) -> Self {
                Self::$name(body)
            }
        })+
    };
}

commands! {
    1 => OpenSession,
    2 => EndSession,
    3 => AddLease,
    4 => EndLeases,
    5 => DropLeases,
    6 => TakeLoan,
    7 => ReleaseBlocks,
    8 => ExpireLoans,
    9 => WorkOff,
    10 => BeginHandover,
    11 => FinishHandover,
    12 => ExpireUploads,
    13 => PutUser,
    14 => RetainAccessKeys,
    15 => CreateBucket,
    16 => DeleteBucket,
    17 => CommitKey,
    18 => DeleteKeys,
    19 => CopyKey,
    20 => CreateUpload,
    21 => CommitPart,
    22 => CompleteUpload,
    23 => AbortUpload,
    24 => RetireContainer,
    25 => InitDefaults,
    26 => SetDefaultReplication,
    27 => CreateVolume,
    28 => SetVolume,
    29 => DeleteVolume,
    30 => CreateNamespaceBucket,
    31 => SetBucketQuota,
    32 => DeleteNamespaceBucket,
    33 => DropDamagedKey,
    34 => PutBucketConfig,
    35 => DeleteBucketConfig,
    36 => SetBucketVersioning,
    37 => SetObjectLock,
    38 => ChangeSettings,
    39 => NoteLifecycle,
    40 => SetEncryptionKey,
    41 => MoveVersions,
    42 => PauseLifecycle,
    43 => ConfirmTime,
    45 => FreeOrphans,
    46 => ConfirmRestore,
    47 => NoteSalvage,
    48 => EditEntities,
    49 => ChangeAccount,
    50 => InterveneInBucket,
    51 => NoteKeyUse,
    52 => SetTarget,
    53 => ChangeTarget,
    54 => SetBucketRules,
    55 => AdvanceCursor,
    56 => KeepWatch,
    57 => TrimWatch,
    58 => LimitJournal,
    59 => NoteReconciliation,
    60 => OpenStore,
    61 => HoldDeletion,
    62 => StageBlocks,
    63 => PutRateLimits,
    64 => NoteAlerts,
    65 => PutJoinTokens,
    66 => RenameKey,
    67 => ChangeSnapshots,
    68 => RestoreKey,
    69 => RunSchedule,
    70 => ChangeOmGroups,
    71 => NoteOmGroup,
    72 => NoteUsedElsewhere,
    73 => CopySharedRow,
    74 => FinishCopy,
    75 => ReserveName,
    76 => CreateReserved,
    77 => EndReservations,
    78 => CorrectDirectory,
    79 => GiveUpName,
    80 => Refuse,
    81 => SetRootKey,
    82 => PostponeDeletion,
    83 => RecordProvisioning,
    84 => AbortIdleUpload,
}

/// MessagePack's marker of an array with three elements. The array around a body is written
/// by hand, because serde would generate the code of a generic struct again for each kind.
const ARRAY_OF_3: u8 = 0x93;

impl Command {
    /// Encodes the command for the log.
    pub(crate) fn encode(&self, CommandTime { wall_ms, floors }: CommandTime) -> Bytes {
        let mut bytes = Vec::with_capacity(512);
        bytes.extend([self.kind(), ARRAY_OF_3]);

        message_pack::encode_to(&mut bytes, &wall_ms);
        self.encode_body(&mut bytes);
        message_pack::encode_to(&mut bytes, &floors);
        bytes.into()
    }

    /// Decodes the time information and the command. Returns `None` if the entry cannot be decoded,
    /// for example because a newer release wrote it.
    pub(crate) fn decode(bytes: &[u8]) -> Option<(CommandTime, Self)> {
        let [kind, ARRAY_OF_3, elements @ ..] = bytes else { return None };

        let mut decoder = Decoder::new(elements);
        let wall_ms = decoder.read().ok()?;
        let command = Self::decode_body(*kind, &mut decoder)?;
        let floors = decoder.read().ok()?;
        Some((CommandTime { wall_ms, floors }, command))
    }

    /// Applies the command. If it is rejected, its changes are undone.
    pub(super) fn run(self, txn: &mut Txn) -> Result<Reply, StoreError> {
        let current = txn.current;
        if current.defaults.is_closed && self.changes_objects() {
            return Ok(Reply::Rejected(Rejection::Closed));
        }
        match self.apply(txn) {
            Ok(reply) => Ok(reply),
            Err(StateError::Fault(error)) => Err(error),
            Err(StateError::Reject(rejection)) => {
                txn.batch.rollback_entry();
                txn.usage = Default::default();
                txn.current = current;
                Ok(Reply::Rejected(rejection))
            }
        }
    }

    /// Whether the command adds or removes objects or buckets. Such commands are rejected while the
    /// store is closed after a recovery.
    const fn changes_objects(&self) -> bool {
        matches!(
            self,
            Self::TakeLoan(_)
                | Self::StageBlocks(_)
                | Self::CommitKey(_)
                | Self::CopyKey(_)
                | Self::RenameKey(_)
                | Self::RestoreKey(_)
                | Self::ChangeSnapshots(_)
                | Self::DeleteKeys(_)
                | Self::DropDamagedKey(_)
                | Self::CreateUpload(_)
                | Self::CommitPart(_)
                | Self::CompleteUpload(_)
                | Self::AbortUpload(_)
                | Self::AbortIdleUpload(_)
                | Self::CreateBucket(_)
                | Self::ReserveName(_)
                | Self::CreateReserved(_)
                | Self::DeleteBucket(_)
                | Self::CreateNamespaceBucket(_)
                | Self::DeleteNamespaceBucket(_)
        )
    }

    /// Returns the first block that the command commits, and the write that then owns it.
    pub(super) fn first_block(&self) -> Option<(WriteId, BlockId)> {
        match self {
            Self::CommitKey(body) => {
                Some((body.staged.unwrap_or(body.context.write_id()), body.blocks.first()?.block))
            }
            Self::CommitPart(body) => Some((body.upload, body.blocks.first()?.block)),
            _ => None,
        }
    }

    /// Returns the bucket whose journal the command may append to.
    pub(crate) fn journal(&self) -> Option<BucketId> {
        let bucket = match self {
            Self::CommitKey(body) => &body.bucket,
            Self::CopyKey(body) => &body.bucket,
            Self::RenameKey(body) => &body.bucket,
            Self::RestoreKey(body) => &body.bucket,
            Self::CompleteUpload(body) => &body.bucket,
            Self::DeleteKeys(body) => &body.bucket,
            Self::ChangeSettings(body) => &body.bucket,
            Self::MoveVersions(body) => &body.bucket,
            _ => return None,
        };
        bucket.changed_by.as_ref().map(|_| bucket.id)
    }

    /// Whether the command creates an object.
    pub(crate) const fn commits_key(&self) -> bool {
        matches!(
            self,
            Self::CommitKey(_)
                | Self::CopyKey(_)
                | Self::CompleteUpload(_)
                | Self::RenameKey(_)
                | Self::RestoreKey(_)
        )
    }
}

//! The commands in the Raft log. Their encoding is a stable format (docs/formats/om.md).
//!
//! A command is one byte for its kind, then a MessagePack array of the proposer's clock, the body
//! and [`Floors`]. Kinds are appended and never renumbered. New fields are appended to a body and
//! have a default.
//!
//! Apply sees neither random numbers nor settings, so the command contains all that its decisions
//! depend on.
//!
//! Not here: what a command does (see its `impl Apply` in the file of its topic).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use consensus::{Priority, StoreError};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use wire::block::Replication;
use wire::clock::UnixMs;
use wire::host::HostPort;
use wire::ids::{
    BlockId, BucketId, ContainerId, LeaseId, LocalId, OmGroupId, SessionId, SnapshotId,
    SubscriptionId, VersionOrder, WriteId,
};
use wire::message_pack::{self, Decoder};
use wire::names::{BucketName, KeyName};
use wire::om::{
    AbortUpload, AdvanceCursor, BucketRef, ChangeAccount, ChangeEntities, ChangeOmGroups,
    ChangeSettings, ChangeSnapshots, ChangeTarget, CommitKey, CommitPart, CompleteUpload, CopyKey,
    CorrectDirectory, CreateBucket, CreateUpload, DeleteBucket, DeleteBucketConfig, DeleteKeys,
    DeletedVersion, DirectoryEntry, EncryptionKeyChange, InterveneInBucket, KeyOrigin, NoteAlerts,
    NoteKeyUse, OmCall, PutBucketConfig, PutJoinTokens, PutRateLimits, Rejection, ReleaseBlocks,
    RenameKey, ReserveName, RestoreKey, SetBucketRules, SetBucketVersioning, SetObjectLock,
    SharedRowKind, StageBlocks, StorageClass, StoreState, TargetSettings, UserInfo, VersionName,
    WriteCondition, WriteContext,
};
use wire::operator::{
    ConfirmTime, CreateNamespaceBucket, CreateVolume, DeleteNamespaceBucket, DeleteVolume,
    PauseLifecycle, SetBucketQuota, SetDefaultReplication, SetVolume,
};
use wire::reconcile::{ConfirmRestore, HoldDeletion, OpenStore};
use wire::scm::Lease;

use crate::state::schema::{LifecycleRow, ReconciliationRow, UsageRow};
use crate::state::{Output, Reply, StateError, Txn};

/// What the proposer of a command knows about the time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp {
    /// Its wall clock.
    pub(crate) wall_ms: UnixMs,
    pub(crate) floors: Floors,
}

#[cfg(test)]
impl Stamp {
    /// Returns the stamp of a proposer that knows only its wall clock.
    pub(crate) fn at(wall_ms: UnixMs) -> Self {
        Self { wall_ms, floors: Floors::default() }
    }
}

/// Times that the proposer believes to have passed, whatever a wall clock says. Zero if it names
/// none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Floors {
    /// Neither this command nor a later one is dated earlier.
    pub(crate) time_ms: UnixMs,
    /// A default retention that this command gives does not begin earlier.
    pub(crate) retention_ms: UnixMs,
}

/// What a command does on every replica.
pub(crate) trait Apply: Into<Command> {
    /// What its proposer gets back.
    type Output: Output;
    /// Whether a full disk refuses the command.
    const PRIORITY: Priority = Priority::Ordinary;

    /// Returns the session and sequence number, if the command has them. Such a command takes
    /// effect once, however often it is logged.
    fn context(&self) -> Option<WriteContext> {
        None
    }

    /// Changes the rows. After a rejection, the changes are undone.
    fn apply(self, txn: &mut Txn) -> Result<Self::Output, StateError>;
}

/// A call that is logged as it arrives and answered with the command's output. It needs no handler
/// in `calls`.
pub(crate) trait DirectCall: Apply + OmCall<Reply = <Self as Apply>::Output> {}

/// Begin a session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OpenSession {
    #[serde(with = "serde_bytes")]
    pub(crate) nonce: [u8; 16],
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) gateway: Option<HostPort>,
}

/// End a session. Its later commands are refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EndSession {
    pub(crate) session: SessionId,
}

/// Add a lease that SCM granted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AddLease {
    pub(crate) lease: Lease,
}

/// End leases, so that no more ids are lent from them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EndLeases {
    pub(crate) leases: Vec<LeaseId>,
}

/// Drop leases whose return SCM has logged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DropLeases {
    pub(crate) leases: Vec<LeaseId>,
}

/// Lend ids of the lease that the leader chose.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TakeLoan {
    pub(crate) context: WriteContext,
    pub(crate) lease: LeaseId,
    pub(crate) count: u16,
}

/// End loans that were taken before a given time. They are named by container and first id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ExpireLoans {
    pub(crate) loans: Vec<(ContainerId, LocalId)>,
    pub(crate) taken_before_ms: UnixMs,
}

/// Do the next bounded piece of queued work.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WorkOff {
    pub(crate) row_key: ByteBuf,
}

/// Choose the next batch of freed blocks for SCM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BeginHandover {
    /// Only blocks that were freed before this time.
    pub(crate) freed_before_ms: UnixMs,
    /// Maximum number of blocks.
    pub(crate) count_max: u32,
    /// Row keys of damaged rows in `deleted`, which are left out.
    #[serde(default)]
    pub(crate) skip: Vec<ByteBuf>,
    /// Also the blocks that were freed up to this Raft index, whatever their time.
    #[serde(default)]
    pub(crate) freed_until_index: u64,
}

/// Drop the rows of a batch that SCM has logged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FinishHandover {
    pub(crate) batch: u64,
    /// Row keys of damaged rows of the batch in `deleted`. These rows are kept.
    #[serde(default)]
    pub(crate) skip: Vec<ByteBuf>,
    /// Blocks of the batch whose own row is damaged. These rows are kept.
    #[serde(default)]
    pub(crate) skip_blocks: Vec<BlockId>,
}

/// Forget completed uploads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ExpireUploads {
    /// Row keys in `upload_done`.
    pub(crate) rows: Vec<ByteBuf>,
    /// Only uploads that were completed before this time.
    pub(crate) completed_before_ms: UnixMs,
}

/// Declare a container empty, if it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RetireContainer {
    pub(crate) container: ContainerId,
}

/// Free those of these blocks that no row accounts for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FreeOrphans {
    pub(crate) container: ContainerId,
    /// Blocks that a datanode has reported.
    pub(crate) blocks: Vec<LocalId>,
    /// The leases of the container, as SCM knows them.
    pub(crate) leases: Vec<LeaseId>,
}

/// Note that commands were lost, because a damaged log was cut or OM began anew. It ends these
/// leases, and keeps orphans until an operator confirms the loss.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NoteSalvage {
    pub(crate) leases: Vec<LeaseId>,
}

/// Delete what is damaged of a key. The command says what is damaged, because apply must not depend
/// on what only this replica cannot read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DropDamagedKey {
    /// The bucket in volume `s3v`. Links are followed.
    pub(crate) bucket: BucketName,
    pub(crate) key: KeyName,
    /// The log index at which the leader looked. A key that was written later is not deleted.
    pub(crate) seen_index: u64,
    /// Whether the row in `key` is unreadable.
    pub(crate) is_row_damaged: bool,
    /// Size of the key. Used only if `versions` does not say how the counters change.
    pub(crate) size: u64,
    /// Blocks that only unreadable versions used.
    pub(crate) release: Vec<BlockId>,
    /// Writes of unreadable versions that have `layout` rows.
    pub(crate) layouts: Vec<WriteId>,
    /// Blocks whose damaged row is kept, if a readable version is deleted.
    pub(crate) skip: Vec<BlockId>,
    /// What is damaged of the key's versions.
    #[serde(default, skip_serializing_if = "DamagedVersions::is_default")]
    pub(crate) versions: DamagedVersions,
}

/// See [`DropDamagedKey`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct DamagedVersions {
    /// The places of unreadable rows in `version`.
    pub(crate) lost: Vec<VersionOrder>,
    /// How the counters of the bucket must change to be those of its readable versions.
    pub(crate) usage: Option<UsageRow>,
    /// Whether the row in `null_version` is unreadable or wrong.
    pub(crate) resets_null: bool,
    /// What this row must say. None if there must be none.
    pub(crate) null: Option<VersionOrder>,
    /// Writes whose count for this key is unreadable or wrong, with the right counts.
    pub(crate) counts: Vec<(WriteId, u64)>,
    /// The version to delete if everything above can be read. None: the visible one.
    pub(crate) deleted: Option<DeletedVersion>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) past: Option<DamagedPast>,
}

/// What is damaged of a key's rows in `past`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct DamagedPast {
    /// The unreadable rows. Their snapshots lose the key, and their blocks are kept.
    pub(crate) lost: Vec<SnapshotId>,
    /// Writes whose count of the key's saved rows is unreadable, with the right counts.
    pub(crate) counts: Vec<(WriteId, u64)>,
}

impl DamagedVersions {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// Keep the lifecycle worker's progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NoteLifecycle {
    pub(crate) progress: LifecycleRow,
}

/// Keep the progress of reconciliation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NoteReconciliation {
    pub(crate) progress: ReconciliationRow,
}

/// Move versions to other storage classes, as lifecycle rules say. Their data stays where it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MoveVersions {
    pub(crate) bucket: BucketRef,
    pub(crate) moves: Vec<VersionMove>,
}

/// See [`MoveVersions`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VersionMove {
    pub(crate) key: KeyName,
    /// None: the visible version.
    pub(crate) version: Option<VersionName>,
    /// Says what was judged.
    pub(crate) condition: WriteCondition,
    pub(crate) class: StorageClass,
}

/// Set the cluster's default replication to the configured one, unless it is set already.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct InitDefaults {
    pub(crate) replication: Replication,
}

/// Create or replace a user and its access key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PutUser {
    pub(crate) user: UserInfo,
    pub(crate) access_key: String,
    #[serde(with = "serde_bytes")]
    pub(crate) nonce: [u8; 12],
    pub(crate) sealed: ByteBuf,
    #[serde(default)]
    pub(crate) origin: KeyOrigin,
}

/// Set root's credentials and their history, and drop the configuration's other access keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SetRootKey {
    /// The generation that the leader saw. `None` if it found no usable credentials.
    pub(crate) replaces: Option<u64>,
    pub(crate) row: super::schema::RootKeyRow,
    /// `None` if only the history changes.
    pub(crate) key: Option<PutUser>,
}

/// Drop the configuration's access keys that are not in this list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RetainAccessKeys {
    pub(crate) access_keys: Vec<String>,
}

/// Change users, groups, roles, managed policies or providers. New secrets are sealed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EditEntities {
    pub(crate) request: ChangeEntities,
    /// The ids of new entities are derived from it.
    #[serde(with = "serde_bytes")]
    pub(crate) seed: [u8; 16],
    /// Leaders always set it. Without it, apply checks the admin actions itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) review: Option<EditReview>,
}

/// What the leader has found out about an [`EditEntities`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EditReview {
    /// The access version at which the changes broke no rule about admin actions.
    pub(crate) access_version: u64,
    /// Whether all that they add may take access away.
    pub(crate) is_revocation: bool,
}

/// Create or change an encryption key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SetEncryptionKey {
    pub(crate) key: String,
    pub(crate) change: EncryptionKeyChange,
    /// The material of its new version, sealed under the cluster key. Empty if there is none.
    pub(crate) sealed: ByteBuf,
    /// The account of a new key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) owner: Option<wire::om::UserId>,
}

/// Create or replace a target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SetTarget {
    pub(crate) name: String,
    pub(crate) settings: TargetSettings,
    /// Its secret, sealed under the cluster key.
    pub(crate) sealed: Option<ByteBuf>,
    /// A webhook's header `Authorization`, sealed too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) sealed_authorization: Option<ByteBuf>,
}

/// Begin to watch a bucket, or note that its watch is still used.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeepWatch {
    pub(crate) bucket: BucketId,
    /// Maximum number of changes in the bucket's journal.
    pub(crate) changes_max: u64,
}

/// Drop the old changes of a watch, or end it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TrimWatch {
    pub(crate) bucket: BucketId,
    /// The first sequence number that it keeps.
    pub(crate) first: u64,
    /// It ends if it was last used before this time.
    pub(crate) used_before_ms: UnixMs,
}

/// Keep the journal of a bucket within the quota of its account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LimitJournal {
    pub(crate) bucket: BucketId,
    pub(crate) action: JournalAction,
}

/// See [`LimitJournal`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum JournalAction {
    /// Drop the changes before this sequence number.
    DropChanges(u64),
    /// Drop this many failures of a subscription, or as many as fit into one command.
    DropFailures(SubscriptionId, u64),
}

/// Take a snapshot and expire one, as far as the bucket's schedule asks for that.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RunSchedule {
    pub(crate) bucket: BucketId,
    /// The time by which snapshots expire.
    pub(crate) judged_ms: UnixMs,
}

/// Record what a further group has reported. See [`wire::om::ReportOmGroup`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NoteOmGroup {
    pub(crate) group: OmGroupId,
    pub(crate) raft_id: u64,
    pub(crate) members: BTreeMap<String, HostPort>,
    pub(crate) voters: BTreeSet<String>,
    pub(crate) directory_hash: u64,
    pub(crate) era_floor: u64,
}

/// Record the usage that another group has reported.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NoteUsedElsewhere {
    pub(crate) group: OmGroupId,
    /// Bytes by row key in `usage`.
    pub(crate) used: Vec<(ByteBuf, u64)>,
}

/// Copy a row of group 0.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CopySharedRow {
    /// What group 0 said before the row was read.
    pub(crate) state: StoreState,
    pub(crate) kind: SharedRowKind,
    pub(crate) row_key: ByteBuf,
    /// None deletes the row.
    pub(crate) value: Option<ByteBuf>,
}

/// Record that all settings of group 0 are copied. The first one tells a group its number.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FinishCopy {
    pub(crate) group: OmGroupId,
    pub(crate) state: StoreState,
}

/// Create a bucket in a further group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CreateReserved {
    pub(crate) entry: DirectoryEntry,
    pub(crate) creation: Creation,
}

/// A command that creates a bucket or a link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Creation {
    Bucket(CreateBucket),
    InVolume(CreateNamespaceBucket),
    OfSnapshot(ChangeSnapshots),
}

/// Never create a bucket with an id up to this one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EndReservations {
    pub(crate) last: BucketId,
}

/// Rename a bucket, because a newer one has its name in the directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GiveUpName {
    pub(crate) entry: DirectoryEntry,
}

/// Store a rejection as the reply to a write, unless that has a reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Refuse {
    pub(crate) write_id: WriteId,
    pub(crate) rejection: Rejection,
}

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
}

/// MessagePack's marker of an array with three elements. The array around a body is written
/// by hand, because serde would generate the code of a generic struct again for each kind.
const ARRAY_OF_3: u8 = 0x93;

impl Command {
    /// Encodes the command for the log.
    pub(crate) fn encode(&self, Stamp { wall_ms, floors }: Stamp) -> Bytes {
        let mut bytes = Vec::with_capacity(512);
        bytes.extend([self.kind(), ARRAY_OF_3]);

        message_pack::encode_to(&mut bytes, &wall_ms);
        self.encode_body(&mut bytes);
        message_pack::encode_to(&mut bytes, &floors);
        bytes.into()
    }

    /// Decodes the stamp and the command. Returns None if a newer version wrote it.
    pub(crate) fn decode(bytes: &[u8]) -> Option<(Stamp, Self)> {
        let [kind, ARRAY_OF_3, elements @ ..] = bytes else { return None };

        let mut decoder = Decoder::new(elements);
        let wall_ms = decoder.read().ok()?;
        let command = Self::decode_body(*kind, &mut decoder)?;
        let floors = decoder.read().ok()?;
        Some((Stamp { wall_ms, floors }, command))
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

    /// Returns whether it stores or removes objects or buckets, which a closed store refuses.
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

    /// Returns the bucket to whose journal it may add changes.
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

    /// Whether it makes an object.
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

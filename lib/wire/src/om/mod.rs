//! Calls of the Ozone Manager (OM), which stores the namespace.
//!
//! Writes carry a [`WriteContext`] with a sequence number, so that a retried request takes effect
//! only once and gets the same response.
//!
//! Gateways authorize requests with cached policies and credentials. Calls about a bucket therefore
//! carry a [`BucketRef`] with the versions of that cached data, and OM rejects the call if the data
//! is stale.

mod account;
mod acl;
mod bucket;
mod bucket_config;
mod built_in;
mod encryption;
mod groups;
mod iam;
mod journal;
mod key;
mod listing;
mod multipart;
mod operations;
pub mod operator;
mod policy;
mod provisioning;
mod rejection;
mod route;
pub mod segments;
mod session;
mod snapshot;
mod target;
mod token;
mod user;
mod version;

pub use account::*;
pub use acl::*;
pub use bucket::*;
pub use bucket_config::*;
pub use built_in::*;
pub use encryption::*;
pub use groups::*;
pub use iam::*;
pub use journal::*;
pub use key::*;
pub use listing::*;
pub use multipart::*;
pub use operations::*;
pub use policy::*;
pub use provisioning::*;
pub use rejection::*;
pub use route::*;
pub use session::*;
pub use snapshot::*;
pub use target::*;
pub use token::*;
pub use user::*;
pub use version::*;

pub use crate::object::storage_class::StorageClass;
pub use crate::secret::Secret;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::call::service_calls;
use crate::cluster::group::{GetGroup, GroupInfo, MembershipChange, TransferLeadership};
use crate::cluster::recovery::{GroupReply, GroupRequest};
use crate::cluster::upgrade::{FeatureLevel, GetFeatureLevel, RaiseFeatureLevel};
use crate::ids::{OmGroupId, SessionId, WriteId};
use crate::names::BucketName;
use crate::om::operator::{
    ContainerKeys, DamagedKeyDeleted, DamagedRows, DeleteDamagedKey, GetLifecycle,
    GetLifecyclePaused, GetOmOverview, KeyBlocks, KeyOfBlock, LifecyclePreview, LifecycleStatus,
    ListContainerKeys, ListDamagedRows, ListKeysOfBlocks, ListNamespaceBuckets, ListVolumes,
    NamespaceBucket, OmOverview, PreviewLifecycle, Quota, TimeConfirmed, VolumeInfo, WhereKey,
};
use crate::storage::block::{BlockToken, ContainerLocation, Replication};
use crate::storage::erasure::{GetWriteCoding, WriteCoding};
use crate::storage::reconcile::{
    ConfirmRestore, GetReconciliation, HoldDeletion, OpenStore, ReconcileContainers,
    ReconciliationStatus, StartReconciliation,
};

service_calls! {
    /// A request to OM and the type of its response.
    trait OmCall;
    /// All requests to OM.
    enum OmRequest;
    /// All responses of OM.
    enum OmReply;
    once OpenSession => SessionId,
    read RenewSession => (),
    once EndSession => (),
    write TakeLoan => Loan,
    write ReleaseBlocks => (),
    read RefreshLocations => Vec<ContainerLocation>,
    change SyncRootKey => Option<RootKey>,
    read GetSigningKey => SigningKey,
    read SignV2 => SignedV2,
    write CreateBucket => BucketInfo,
    read GetBucket => BucketInfo,
    write DeleteBucket => (),
    read ListBuckets => BucketPage,
    write StageBlocks => (),
    write CommitKey in Box => KeyCommitted,
    read LookupKey => KeyFound,
    read GetLayout => LayoutPage,
    write DeleteKeys => KeysDeleted,
    write CopyKey in Box => KeyCommitted,
    read ListKeys => KeyPage,
    write CreateUpload in Box => WriteId,
    read GetUpload => UploadInfo,
    write CommitPart => KeyCommitted,
    write CompleteUpload => UploadCompleted,
    write AbortUpload => (),
    read ListParts => PartPage,
    read ListUploads => UploadPage,
    read GetGroup => GroupInfo,
    change MembershipChange => (),
    change TransferLeadership => (),
    read GetOmOverview => OmOverview,
    change SetDefaultReplication => (),
    read WhereKey => KeyBlocks,
    read ListContainerKeys => ContainerKeys,
    change CreateVolume => (),
    change SetVolume => (),
    change DeleteVolume => (),
    read ListVolumes => Vec<VolumeInfo>,
    change CreateNamespaceBucket => (),
    change SetBucketQuota => (),
    change DeleteNamespaceBucket => (),
    read ListNamespaceBuckets => Vec<NamespaceBucket>,
    read RenewTokens => Vec<BlockToken>,
    read RenewReadLeases => (),
    read GetWriteCoding => Option<WriteCoding>,
    read CheckQuota => (),
    read ListDamagedRows => DamagedRows,
    read ListKeysOfBlocks => Vec<KeyOfBlock>,
    change DeleteDamagedKey => DamagedKeyDeleted,
    read GetBucketConfig => Option<ByteBuf>,
    write PutBucketConfig => (),
    write DeleteBucketConfig => (),
    write SetBucketVersioning => (),
    write SetObjectLock => (),
    write ChangeSettings => SettingsChanged,
    read ListVersions => VersionPage,
    read FindUsers => Vec<Option<UserInfo>>,
    once ConfirmTime => TimeConfirmed,
    read GetLifecycle => LifecycleStatus,
    read PreviewLifecycle => LifecyclePreview,
    once SealDataKey => ByteBuf,
    read OpenDataKey => DataKey,
    change ChangeEncryptionKey => (),
    read ListEncryptionKeys => Vec<EncryptionKeyInfo>,
    change PauseLifecycle => (),
    read GetLifecyclePaused => bool,
    once StartReconciliation => (),
    read GetReconciliation => ReconciliationStatus,
    once ConfirmRestore => bool,
    read ListAccounts => Vec<Account>,
    read GetAccount => Account,
    change ChangeAccount => (),
    change InterveneInBucket => (),
    read GetEntity => Option<Box<Entity>>,
    read ListEntities => EntityPage,
    change ChangeEntities => Option<Box<Entity>>,
    read GetAccessKeys => Vec<AccessKeyInfo>,
    once NoteKeyUse => (),
    read GetPrincipal => Box<Credential>,
    read FindPrincipals => Vec<Option<FoundPrincipal>>,
    read IssueToken => TemporaryCredentials,
    read GetFeatureLevel => FeatureLevel,
    once RaiseFeatureLevel => (),

    change PutTarget => (),
    change ChangeTarget => (),
    read GetTarget => Option<Target>,
    read ListTargets => Vec<TargetInfo>,
    once ClaimTargets => Vec<ClaimedTarget>,
    write SetBucketRules => (),
    read GetSubscription => Box<(Subscription, SubscriptionRules)>,
    read ReadChanges => ChangePage,
    once AdvanceCursor => (),
    read ListFailures => Vec<FailedDelivery>,
    once WatchChanges => WatchPage,

    once GroupRequest => GroupReply,
    once OpenStore => bool,
    once HoldDeletion => (),
    once ReconcileContainers => (),

    read ListRateLimits => RateLimits,
    change PutRateLimits => (),
    read GetAlerts => AlertState,
    once NoteAlerts => (),
    read ListJoinTokens => JoinTokens,
    change PutJoinTokens => (),
    read ListProvisioning => ProvisioningRecords,
    change RecordProvisioning => (),

    write RenameKey => KeyCommitted,
    write ChangeSnapshots => Option<SnapshotInfo>,
    write RestoreKey => bool,
    read ListSnapshots => SnapshotList,
    read DiffSnapshot => DiffPage,

    once OpenGroupSession => SessionId,
    read ListOmGroups => Vec<OmGroupInfo>,
    read ProbeOmGroup => OmGroupHealth,
    change ChangeOmGroups => OmGroupId,
    once ReportOmGroup => OmGroupReported,
    read ReadSharedRows => SharedRowPage,
    once ReserveName => BucketInfo,
    once CorrectDirectory => bool,
    once BatchCalls => Vec<BatchedReply>,
    read PollWatches => Vec<u64>,
}

// Operators' requests that OM logs as commands. Their fields are a stored format.

/// Confirms that the clock of OM's leader is right. New objects are then dated by it, and object
/// locks end by it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ConfirmTime {}

/// Sets the default replication type of new keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SetDefaultReplication {
    /// A bucket of volume `s3v`. None sets the default of the cluster.
    pub bucket: Option<BucketName>,
    /// The replication type. None is allowed for a bucket only, which then uses the default of the
    /// cluster.
    pub replication: Option<Replication>,
}

/// Creates a volume. Its name follows the rules for bucket names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names say it all")]
pub struct CreateVolume {
    pub name: BucketName,
    pub owner: UserId,
    pub quota: Quota,
}

/// Changes a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetVolume {
    /// The volume.
    pub name: BucketName,
    /// The new owner. None keeps the old one.
    pub owner: Option<UserId>,
    /// The new quota. None keeps the old one.
    pub quota: Option<Quota>,
}

/// Deletes an empty volume. `s3v` cannot be deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteVolume {
    /// The volume.
    pub name: BucketName,
}

/// Creates a bucket in a volume, or a link in volume `s3v` to a bucket of another volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names say it all")]
pub struct CreateNamespaceBucket {
    pub volume: BucketName,
    pub name: BucketName,
    pub owner: UserId,
    pub quota: Quota,
    /// The volume and bucket to link to. `None` creates an ordinary bucket.
    pub source: Option<(BucketName, BucketName)>,
}

/// Changes the quota of a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names say it all")]
pub struct SetBucketQuota {
    pub volume: BucketName,
    pub name: BucketName,
    pub quota: Quota,
}

/// Deletes an empty bucket or a link. Deleting a link keeps the linked bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names say it all")]
pub struct DeleteNamespaceBucket {
    pub volume: BucketName,
    pub name: BucketName,
}

/// Pauses or resumes the lifecycle rules of all buckets. This outlives restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PauseLifecycle {
    /// Whether rules do nothing from now on.
    pub is_paused: bool,
}

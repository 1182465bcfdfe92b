//! Calls of the Ozone Manager (OM), which stores the namespace.
//!
//! Writes have a [`WriteContext`], so that a repeated request takes effect only once and gets the
//! same answer. Calls about a bucket have a [`BucketRef`]. The gateway checks permissions with
//! cached data, and OM refuses the call if that data is outdated.
//!
//! Not here: operators' calls ([`crate::operator`]), commands in the Raft log (meta's `command`),
//! the layout of rows (meta's `schema`).

mod acl;
mod bucket;
mod bucket_config;
mod encryption;
mod key;
mod listing;
mod multipart;
mod rejection;
mod session;
mod user;
mod version;

pub use acl::*;
pub use bucket::*;
pub use bucket_config::*;
pub use encryption::*;
pub use key::*;
pub use listing::*;
pub use multipart::*;
pub use rejection::*;
pub use session::*;
pub use user::*;
pub use version::*;

pub use crate::storage_class::StorageClass;

use crate::block::{BlockToken, ContainerLocation};
use crate::call::service_calls;
use crate::group::{GroupInfo, MembershipChange};
use crate::ids::{SessionId, WriteId};
use crate::operator::{
    ConfirmTime, ContainerKeys, CreateNamespaceBucket, CreateVolume, DamagedKeyDeleted,
    DamagedRows, DeleteDamagedKey, DeleteNamespaceBucket, DeleteVolume, GetGroup, GetLifecycle,
    GetOmOverview, KeyBlocks, KeyOfBlock, LifecyclePreview, LifecycleStatus, ListContainerKeys,
    ListDamagedRows, ListKeysOfBlocks, ListNamespaceBuckets, ListVolumes, NamespaceBucket,
    OmOverview, PauseLifecycle, PreviewLifecycle, SetBucketQuota, SetDefaultReplication, SetVolume,
    TimeConfirmed, TransferLeadership, VolumeInfo, WhereKey,
};
use crate::scm::Degraded;
use serde_bytes::ByteBuf;

service_calls! {
    /// A request to OM and the type of its answer.
    trait OmCall;
    /// All requests to OM.
    enum OmRequest;
    /// All answers of OM.
    enum OmReply;
    once OpenSession => SessionId,
    read RenewSession => (),
    once EndSession => (),
    write TakeLoan => Loan,
    write ReleaseBlocks => (),
    once DegradeBlocks => Degraded,
    read RefreshLocations => Vec<ContainerLocation>,
    once PutUser => (),
    once RetainAccessKeys => (),
    read GetSigningKey => SigningKey,
    read SignV2 => SignedV2,
    write CreateBucket => BucketInfo,
    read GetBucket => BucketInfo,
    write DeleteBucket => (),
    read ListBuckets => BucketPage,
    write CommitKey => KeyCommitted,
    read LookupKey => KeyFound,
    read GetLayout => LayoutPage,
    write DeleteKeys => KeysDeleted,
    write CopyKey => KeyCommitted,
    read ListKeys => KeyPage,
    write CreateUpload => WriteId,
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
}

//! Maps each call to the OM group that handles it, for `rpc::router`. A new call does not compile
//! until it is listed here.

use super::OmRequest;
use super::bucket::BucketRef;
use crate::ids::OmGroupId;

/// Which OM group handles a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route<'a> {
    /// Group 0.
    First,
    /// The group of this bucket. Group 0 must confirm the permission.
    Bucket(&'a BucketRef),
    /// The group that an id in the call names. The call needs no permission.
    Group(OmGroupId),
    /// The group that has, or will get, the named bucket. Group 0 handles the call or redirects it:
    /// the handler must use `bucket::resolve` or `resolve_reader`, whose rejection `InGroup` makes
    /// the router ask that group.
    Name,
    /// All groups, or those that the call's items belong to.
    Several,
    /// The call is about Raft, so the caller chooses the group. The default is group 0.
    Raft,
}

impl OmRequest {
    /// Returns which OM group handles the call.
    #[allow(clippy::too_many_lines, reason = "a table")]
    pub fn route(&self) -> Route<'_> {
        match self {
            Self::DeleteBucket(call) => Route::Bucket(&call.bucket),
            Self::CommitKey(call) => Route::Bucket(&call.bucket),
            Self::LookupKey(call) => Route::Bucket(&call.bucket),
            Self::DeleteKeys(call) => Route::Bucket(&call.bucket),
            Self::CopyKey(call) => Route::Bucket(&call.bucket),
            Self::RenameKey(call) => Route::Bucket(&call.bucket),
            Self::RestoreKey(call) => Route::Bucket(&call.bucket),
            Self::ChangeSettings(call) => Route::Bucket(&call.bucket),
            Self::ListKeys(call) => Route::Bucket(&call.bucket),
            Self::ListVersions(call) => Route::Bucket(&call.bucket),
            Self::CreateUpload(call) => Route::Bucket(&call.bucket),
            Self::GetUpload(call) => Route::Bucket(&call.bucket),
            Self::CommitPart(call) => Route::Bucket(&call.bucket),
            Self::CompleteUpload(call) => Route::Bucket(&call.bucket),
            Self::AbortUpload(call) => Route::Bucket(&call.bucket),
            Self::ListParts(call) => Route::Bucket(&call.bucket),
            Self::ListUploads(call) => Route::Bucket(&call.bucket),
            Self::CheckQuota(call) => Route::Bucket(&call.bucket),
            Self::GetBucketConfig(call) => Route::Bucket(&call.bucket),
            Self::PutBucketConfig(call) => Route::Bucket(&call.bucket),
            Self::DeleteBucketConfig(call) => Route::Bucket(&call.bucket),
            Self::SetBucketVersioning(call) => Route::Bucket(&call.bucket),
            Self::SetObjectLock(call) => Route::Bucket(&call.bucket),
            Self::SetBucketRules(call) => Route::Bucket(&call.bucket),
            Self::WatchChanges(call) => Route::Bucket(&call.bucket),
            Self::ChangeSnapshots(call) => Route::Bucket(&call.bucket),
            Self::ListSnapshots(call) => Route::Bucket(&call.bucket),
            Self::DiffSnapshot(call) => Route::Bucket(&call.bucket),

            Self::OpenGroupSession(call) => Route::Group(call.group),
            Self::RenewSession(call) => Route::Group(call.session.group()),
            Self::EndSession(call) => Route::Group(call.session.group()),
            Self::TakeLoan(call) => Route::Group(call.context.session.group()),
            Self::ReleaseBlocks(call) => Route::Group(call.context.session.group()),
            Self::StageBlocks(call) => Route::Group(call.context.session.group()),
            Self::GetLayout(call) => Route::Group(call.bucket.id.group()),
            Self::RenewReadLeases(call) => Route::Group(call.group),
            Self::ListContainerKeys(call) => Route::Group(call.container.group()),
            Self::GetSubscription(call) => Route::Group(call.subscription.bucket.group()),
            Self::ReadChanges(call) => Route::Group(call.subscription.bucket.group()),
            Self::AdvanceCursor(call) => Route::Group(call.subscription.bucket.group()),
            Self::PollWatches(call) => Route::Group(call.group),
            Self::ListFailures(call) => Route::Group(call.id.group()),
            // These are the blocks of one object.
            Self::RenewTokens(call) => {
                call.blocks.first().map_or(Route::First, |it| Route::Group(it.0.container.group()))
            }

            Self::CreateBucket(_)
            | Self::GetBucket(_)
            | Self::CreateNamespaceBucket(_)
            | Self::DeleteNamespaceBucket(_)
            | Self::SetBucketQuota(_)
            | Self::SetDefaultReplication(_)
            | Self::InterveneInBucket(_)
            | Self::WhereKey(_)
            | Self::DeleteDamagedKey(_)
            | Self::PreviewLifecycle(_) => Route::Name,

            Self::RefreshLocations(_)
            | Self::ReconcileContainers(_)
            | Self::ListKeysOfBlocks(_)
            | Self::ListNamespaceBuckets(_)
            | Self::ClaimTargets(_)
            | Self::ListTargets(_)
            | Self::ChangeTarget(_)
            | Self::GetOmOverview(_)
            | Self::ListDamagedRows(_)
            | Self::GetLifecycle(_)
            | Self::GetReconciliation(_)
            | Self::StartReconciliation(_)
            | Self::ConfirmTime(_)
            | Self::ConfirmRestore(_)
            | Self::OpenStore(_)
            | Self::HoldDeletion(_)
            | Self::GetFeatureLevel(_)
            | Self::RaiseFeatureLevel(_) => Route::Several,

            Self::GetGroup(_)
            | Self::MembershipChange(_)
            | Self::TransferLeadership(_)
            | Self::GroupRequest(_) => Route::Raft,

            Self::OpenSession(_)
            | Self::SyncRootKey(_)
            | Self::GetSigningKey(_)
            | Self::SignV2(_)
            | Self::ListBuckets(_)
            | Self::CreateVolume(_)
            | Self::SetVolume(_)
            | Self::DeleteVolume(_)
            | Self::ListVolumes(_)
            | Self::GetWriteCoding(_)
            | Self::FindUsers(_)
            | Self::SealDataKey(_)
            | Self::OpenDataKey(_)
            | Self::ChangeEncryptionKey(_)
            | Self::ListEncryptionKeys(_)
            | Self::PauseLifecycle(_)
            | Self::GetLifecyclePaused(_)
            | Self::ListAccounts(_)
            | Self::GetAccount(_)
            | Self::ChangeAccount(_)
            | Self::GetEntity(_)
            | Self::ListEntities(_)
            | Self::ChangeEntities(_)
            | Self::GetAccessKeys(_)
            | Self::NoteKeyUse(_)
            | Self::GetPrincipal(_)
            | Self::FindPrincipals(_)
            | Self::IssueToken(_)
            | Self::PutTarget(_)
            | Self::GetTarget(_)
            | Self::ListRateLimits(_)
            | Self::PutRateLimits(_)
            | Self::GetAlerts(_)
            | Self::NoteAlerts(_)
            | Self::ListJoinTokens(_)
            | Self::PutJoinTokens(_)
            | Self::ListProvisioning(_)
            | Self::RecordProvisioning(_)
            | Self::ListOmGroups(_)
            | Self::ProbeOmGroup(_)
            | Self::ChangeOmGroups(_)
            | Self::ReportOmGroup(_)
            | Self::ReadSharedRows(_)
            | Self::ReserveName(_)
            | Self::CorrectDirectory(_)
            | Self::BatchCalls(_) => Route::First,
        }
    }
}

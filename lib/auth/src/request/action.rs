//! The S3 actions, with the names that policies use. The gateway's route table says which actions
//! each operation needs.

/// The kind of resource that an action is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ActionScope {
    /// The service as a whole.
    Service,
    /// A bucket.
    Bucket,
    /// An object.
    Object,
}

/// Declares the actions by scope, and then those outside S3. A variant has the same name as in S3.
macro_rules! actions {
    ($($scope:ident { $($action:ident)* })*; $($own_scope:ident $own:ident $name:literal)*) => {
        /// The S3 actions, with the names that policies use.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub enum Action {
            $($(
                #[doc = concat!("`s3:", stringify!($action), "`")]
                $action,
            )*)*
            $(
                #[doc = concat!("`", $name, "`")]
                $own,
            )*
        }

        impl Action {
            /// All S3 actions.
            pub const ALL: &'static [Action] = &[$($(Action::$action,)*)*];
            /// The actions on snapshots and on the times of replicas, which `s3:*` does not include.
            pub const OUTSIDE_S3: &'static [Action] = &[$(Action::$own,)*];

            /// Returns the name in policies, such as `s3:GetObject`.
            pub const fn name(self) -> &'static str {
                match self {
                    $($(Action::$action => concat!("s3:", stringify!($action)),)*)*
                    $(Action::$own => $name,)*
                }
            }

            /// Returns the name that an action outside S3 would have in it, in lower case.
            fn alias_in_s3(self) -> Option<String> {
                match self {
                    $(Action::$own => Some(concat!("s3:", stringify!($own)).to_ascii_lowercase()),)*
                    _ => None,
                }
            }

            /// Returns the kind of resource that the action is about.
            pub const fn scope(self) -> ActionScope {
                match self {
                    $($(Action::$action => ActionScope::$scope,)*)*
                    $(Action::$own => ActionScope::$own_scope,)*
                }
            }
        }
    };
}

actions! {
    Service {
        CreateBucket
        ListAllMyBuckets
    }
    Bucket {
        AllowVendedLogDeliveryForResource
        CreateBucketMetadataTableConfiguration
        DeleteBucket
        DeleteBucketMetadataTableConfiguration
        DeleteBucketPolicy
        DeleteBucketWebsite
        GetAccelerateConfiguration
        GetAnalyticsConfiguration
        GetBucketAbac
        GetBucketAcl
        GetBucketCORS
        GetBucketLocation
        GetBucketLogging
        GetBucketMetadataTableConfiguration
        GetBucketNotification
        GetBucketObjectLockConfiguration
        GetBucketOwnershipControls
        GetBucketPolicy
        GetBucketPolicyStatus
        GetBucketPublicAccessBlock
        GetBucketRequestPayment
        GetBucketTagging
        GetBucketVersioning
        GetBucketWebsite
        GetEncryptionConfiguration
        GetIntelligentTieringConfiguration
        GetInventoryConfiguration
        GetLifecycleConfiguration
        GetMetricsConfiguration
        GetReplicationConfiguration
        ListBucket
        ListBucketMultipartUploads
        ListBucketVersions
        ListTagsForResource
        // MinIO's streams of events: that of one bucket, and a bucket's part in that of all.
        ListenBucketNotification
        ListenNotification
        PauseReplication
        PutAccelerateConfiguration
        PutAnalyticsConfiguration
        PutBucketAbac
        PutBucketAcl
        PutBucketCORS
        PutBucketLogging
        PutBucketNotification
        PutBucketObjectLockConfiguration
        PutBucketOwnershipControls
        PutBucketPolicy
        PutBucketPublicAccessBlock
        PutBucketRequestPayment
        PutBucketTagging
        PutBucketVersioning
        PutBucketWebsite
        PutEncryptionConfiguration
        PutIntelligentTieringConfiguration
        PutInventoryConfiguration
        PutLifecycleConfiguration
        PutMetricsConfiguration
        PutReplicationConfiguration
        TagResource
        UntagResource
        UpdateBucketMetadataAnnotationTableConfiguration
        UpdateBucketMetadataInventoryTableConfiguration
        UpdateBucketMetadataJournalTableConfiguration
    }
    Object {
        AbortMultipartUpload
        BypassGovernanceRetention
        DeleteObject
        DeleteObjectAnnotation
        DeleteObjectTagging
        DeleteObjectVersion
        DeleteObjectVersionAnnotation
        DeleteObjectVersionTagging
        GetObject
        GetObjectAcl
        GetObjectAnnotation
        GetObjectAttributes
        GetObjectLegalHold
        GetObjectRetention
        GetObjectTagging
        GetObjectTorrent
        GetObjectVersion
        GetObjectVersionAcl
        GetObjectVersionAnnotation
        GetObjectVersionAnnotationForReplication
        GetObjectVersionAttributes
        GetObjectVersionForReplication
        GetObjectVersionTagging
        GetObjectVersionTorrent
        InitiateReplication
        ListMultipartUploadParts
        ListObjectAnnotations
        ListObjectVersionAnnotations
        ObjectOwnerOverrideToBucketOwner
        PutObject
        PutObjectAcl
        PutObjectAnnotation
        PutObjectLegalHold
        PutObjectRetention
        PutObjectTagging
        PutObjectVersionAcl
        PutObjectVersionAnnotation
        PutObjectVersionTagging
        ReplicateDelete
        ReplicateObject
        ReplicateObjectAnnotation
        ReplicateTags
        RestoreObject
        UpdateObjectEncryption
    };
    Bucket CloneSnapshot "snapshot:Clone"
    Bucket CreateSnapshot "snapshot:Create"
    Bucket DeleteSnapshot "snapshot:Delete"
    Bucket LinkSnapshot "snapshot:Link"
    Bucket ListSnapshots "snapshot:List"
    Bucket ReadSnapshot "snapshot:Read"
    Bucket RollbackSnapshot "snapshot:Rollback"
    Bucket ScheduleSnapshots "snapshot:Schedule"
    Object BackdateReplica "replica:SetModificationTime"
}

/// The other actions in AWS's Service Authorization Reference for S3, with spaces between them.
/// They are about accounts, access points, batch jobs and the like, so no request here has one.
pub(crate) const CONTROL_ACTIONS: &str = "AssociateAccessGrantsIdentityCenter CreateAccessGrant \
                                          CreateAccessGrantsInstance CreateAccessGrantsLocation \
                                          CreateAccessPoint CreateAccessPointForObjectLambda \
                                          CreateJob CreateMultiRegionAccessPoint \
                                          CreateStorageLensGroup DeleteAccessGrant \
                                          DeleteAccessGrantsInstance \
                                          DeleteAccessGrantsInstanceResourcePolicy \
                                          DeleteAccessGrantsLocation DeleteAccessPoint \
                                          DeleteAccessPointForObjectLambda \
                                          DeleteAccessPointPolicy \
                                          DeleteAccessPointPolicyForObjectLambda \
                                          DeleteJobTagging DeleteMultiRegionAccessPoint \
                                          DeleteStorageLensConfiguration \
                                          DeleteStorageLensConfigurationTagging \
                                          DeleteStorageLensGroup DescribeJob \
                                          DescribeMultiRegionAccessPointOperation \
                                          DissociateAccessGrantsIdentityCenter GetAccessGrant \
                                          GetAccessGrantsInstance \
                                          GetAccessGrantsInstanceForPrefix \
                                          GetAccessGrantsInstanceResourcePolicy \
                                          GetAccessGrantsLocation GetAccessPoint \
                                          GetAccessPointConfigurationForObjectLambda \
                                          GetAccessPointForObjectLambda GetAccessPointPolicy \
                                          GetAccessPointPolicyForObjectLambda \
                                          GetAccessPointPolicyStatus \
                                          GetAccessPointPolicyStatusForObjectLambda \
                                          GetAccountPublicAccessBlock GetDataAccess \
                                          GetJobTagging GetMultiRegionAccessPoint \
                                          GetMultiRegionAccessPointPolicy \
                                          GetMultiRegionAccessPointPolicyStatus \
                                          GetMultiRegionAccessPointRoutes \
                                          GetStorageLensConfiguration \
                                          GetStorageLensConfigurationTagging \
                                          GetStorageLensDashboard GetStorageLensGroup \
                                          ListAccessGrants ListAccessGrantsInstances \
                                          ListAccessGrantsLocations ListAccessPoints \
                                          ListAccessPointsForObjectLambda ListCallerAccessGrants \
                                          ListJobs ListMultiRegionAccessPoints \
                                          ListStorageLensConfigurations ListStorageLensGroups \
                                          PutAccessGrantsInstanceResourcePolicy \
                                          PutAccessPointConfigurationForObjectLambda \
                                          PutAccessPointPolicy \
                                          PutAccessPointPolicyForObjectLambda \
                                          PutAccessPointPublicAccessBlock \
                                          PutAccountPublicAccessBlock PutJobTagging \
                                          PutMultiRegionAccessPointPolicy \
                                          PutStorageLensConfiguration \
                                          PutStorageLensConfigurationTagging \
                                          SubmitMultiRegionAccessPointRoutes \
                                          UpdateAccessGrantsLocation UpdateJobPriority \
                                          UpdateJobStatus UpdateStorageLensGroup";

impl Action {
    /// Returns the action with this name, in any case.
    pub fn named(name: &str) -> Option<Self> {
        let mut all = Self::ALL.iter().chain(Self::OUTSIDE_S3);
        all.find(|action| action.name().eq_ignore_ascii_case(name)).copied()
    }

    /// Returns whether it is one of [`Self::OUTSIDE_S3`].
    pub const fn is_outside_s3(self) -> bool {
        self as usize >= Self::ALL.len()
    }

    /// Returns the two actions that this one needs in a snapshot: the ordinary one and its
    /// counterpart for versions. They are the same if it has none.
    pub(crate) fn in_snapshot(self) -> [Self; 2] {
        if matches!(self, Self::ListBucket | Self::ListBucketVersions) {
            return [Self::ListBucket, Self::ListBucketVersions];
        }
        let ordinary = Self::ALL.iter().find(|other| **other != self && other.on_version() == self);
        [*ordinary.unwrap_or(&self), self.on_version()]
    }

    /// Returns the action to check if the request names a version, such as
    /// `s3:GetObjectVersion` for `s3:GetObject`.
    #[must_use]
    pub const fn on_version(self) -> Self {
        match self {
            Self::DeleteObject => Self::DeleteObjectVersion,
            Self::DeleteObjectTagging => Self::DeleteObjectVersionTagging,
            Self::GetObject => Self::GetObjectVersion,
            Self::GetObjectAcl => Self::GetObjectVersionAcl,
            Self::GetObjectAttributes => Self::GetObjectVersionAttributes,
            Self::GetObjectTagging => Self::GetObjectVersionTagging,
            Self::PutObjectAcl => Self::PutObjectVersionAcl,
            Self::PutObjectTagging => Self::PutObjectVersionTagging,
            other => other,
        }
    }
}

/// A set of actions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct ActionSet(u128);

const _: () = assert!(
    Action::ALL.len() + Action::OUTSIDE_S3.len() <= 128,
    "an ActionSet has a bit for each action"
);

impl ActionSet {
    /// Returns the set of all S3 actions for which `is_wanted` holds.
    pub(crate) fn of(is_wanted: impl Fn(Action) -> bool) -> Self {
        let wanted = Action::ALL.iter().filter(|action| is_wanted(**action));
        Self(wanted.fold(0, |bits, action| bits | bit(*action)))
    }

    /// Returns the actions outside S3 that a denial of S3's actions covers. `matches` tells
    /// whether the denial's patterns match a name in lower case. So `s3:*` covers all of them, and
    /// `s3:Delete*` covers `snapshot:Delete`.
    pub(crate) fn denied_outside_s3(matches: impl Fn(&str) -> bool) -> Self {
        let is_denied = |action: &&Action| action.alias_in_s3().is_some_and(|it| matches(&it));
        let denied = Action::OUTSIDE_S3.iter().filter(is_denied);
        Self(denied.fold(0, |bits, action| bits | bit(*action)))
    }

    /// Returns the set of this one action.
    pub(crate) const fn only(action: Action) -> Self {
        Self(bit(action))
    }

    pub(crate) fn contains(self, action: Action) -> bool {
        self.0 & bit(action) != 0
    }

    pub(crate) fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns the actions that are not in this set.
    pub(crate) fn complement(self) -> Self {
        Self(!self.0)
    }

    pub(crate) fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    pub(crate) fn is_empty(self) -> bool {
        self.0 == 0
    }
}

const fn bit(action: Action) -> u128 {
    1 << action as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_have_actions_of_their_own() {
        assert_eq!(Action::GetObject.on_version(), Action::GetObjectVersion);
        assert_eq!(Action::PutObject.on_version(), Action::PutObject);
        for &action in Action::ALL {
            assert_eq!(action.on_version().scope(), action.scope(), "{}", action.name());
        }
    }

    #[test]
    fn names_are_those_of_policies() {
        assert_eq!(Action::GetObject.name(), "s3:GetObject");
        assert_eq!(Action::GetBucketCORS.name(), "s3:GetBucketCORS");
        assert_eq!(Action::named("s3:getbucketcors"), Some(Action::GetBucketCORS));
        assert_eq!(Action::named("GetBucketCORS"), None);
    }

    #[test]
    fn a_set_contains_what_was_put_in() {
        let reads = ActionSet::of(|action| action.name().starts_with("s3:Get"));
        let writes = ActionSet::of(|action| action == Action::PutObject);
        for &action in Action::ALL {
            let is_read = action.name().starts_with("s3:Get");
            assert_eq!(reads.contains(action), is_read, "{}", action.name());
            assert_eq!(reads.complement().contains(action), !is_read, "{}", action.name());
            let is_either = is_read || action == Action::PutObject;
            assert_eq!(reads.union(writes).contains(action), is_either, "{}", action.name());
        }
        assert!(reads.intersection(writes).is_empty() && !reads.intersection(reads).is_empty());
    }
}

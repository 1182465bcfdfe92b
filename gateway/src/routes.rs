//! The table of all S3 operations: how to recognize each, which permissions it needs, which
//! arguments it has, and which function handles it.
//!
//! A request's *sub-resource* is the query parameter that selects something other than the plain
//! bucket or object. All of S3's sub-resources are listed here, so that one that is not implemented
//! returns 501 with its operation's name. In a write, an unknown parameter without a value counts
//! as a sub-resource and returns 501 too. Otherwise `PUT /bucket?new-feature` would be mistaken for
//! CreateBucket. The same applies to `GET /bucket?new-feature`. Other unknown parameters, such as
//! `x-id=PutObject` or the cache buster in `GET /bucket/key?1700000000`, are ignored, as in S3.
//!
//! To add an operation, write its handler and one row. Name its own query parameters in
//! [`Route::reads`].
//!
//! Invariants:
//! * A request has at most one sub-resource. One with two is rejected.
//! * Routing depends only on the method, target, query and headers.

use std::pin::Pin;
use std::sync::Arc;

use auth::Action;
use http::{HeaderMap, HeaderName, Method};
use wire::om::SnapshotChange;

use crate::access::operation::{Operation, RequestEffect, RequiredAction};
use crate::access::request::RequestContext;
use crate::body::request_body::BodySource;
use crate::bucket::config::cors::{self, CORS};
use crate::bucket::config::encryption::ENCRYPTION;
use crate::bucket::config::tagging::TAGGING;
use crate::bucket::config::website::WEBSITE;
use crate::bucket::config::{
    self, lifecycle, logging, mirror_record, object_lock, ownership_controls, policy,
    public_access_block, subscriptions, versioning,
};
use crate::bucket::{
    acl, basics, list_buckets, list_objects, list_uploads, list_versions, minio, snapshots, watch,
};
use crate::config::GatewayConfig;
use crate::object::{
    copy, delete, get, list_parts, parts, post, put, rename, rollback, settings, uploads,
};
use crate::protocol::error::S3Error;
use crate::protocol::query::Query;
use crate::protocol::request::arguments::{Argument, SNAPSHOT_NAME};
use crate::protocol::request::copy_source::RENAME_SOURCE_HEADER;
use crate::protocol::request::target::RequestTarget;
use crate::protocol::response::HandlerResult;
use crate::{drop_in, identity};

/// The kind of resource that a request names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum RouteScope {
    /// No bucket, as in `/`.
    Service,
    Bucket,
    Object,
}

impl RouteScope {
    pub(crate) fn of(target: &RequestTarget) -> Self {
        match (&target.bucket, &target.key) {
            (None, _) => Self::Service,
            (Some(_), None) => Self::Bucket,
            (Some(_), Some(_)) => Self::Object,
        }
    }
}

/// A condition that chooses between operations with the same method and sub-resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RouteCondition {
    Always,
    /// The request has this header.
    Header(&'static str),
    /// The request has this parameter, with or without a value.
    Flag(&'static str),
    /// The request has this parameter with a value.
    Parameter(&'static str),
    /// The request has this parameter with this value.
    Value(&'static str, &'static str),
}

impl RouteCondition {
    fn holds(self, query: &Query, headers: &HeaderMap) -> bool {
        match self {
            Self::Always => true,
            Self::Header(name) => headers.contains_key(name),
            Self::Flag(name) => query.has(name),
            Self::Parameter(name) => query.iter().any(|it| it.name == name && !it.value.is_empty()),
            Self::Value(name, value) => query.get(name) == Some(value),
        }
    }
}

type OperationHandler = for<'a> fn(
    &'a Arc<RequestContext>,
    BodySource,
) -> Pin<Box<dyn Future<Output = HandlerResult> + Send + 'a>>;

/// A row of the table.
pub(crate) struct Route {
    method: &'static str,
    /// The kind of resource that the request names.
    pub(crate) scope: RouteScope,
    /// Empty for the plain operation.
    subresource: &'static str,
    when: RouteCondition,
    /// The operation's name, and the permissions that it needs.
    pub(crate) operation: Operation,
    /// Whether the operation runs without verifying the signature. Its handler sees an anonymous
    /// caller.
    pub(crate) is_before_authentication: bool,
    pub(crate) handler: OperationHandler,
    /// Its name, for docs/reference/s3-compatibility.md.
    #[cfg(test)]
    handler_name: &'static str,
}

impl Route {
    /// Returns whether the value of a query parameter selects this row or is read by its handler.
    /// Such a parameter must be single and valid. Those that stand for headers are checked in
    /// `head`.
    pub(crate) fn reads(&self, name: &str) -> bool {
        let own: &[&str] = match self.operation.name {
            // It checks them together with its form, once it has verified its own signature.
            "IdentityServices" => return false,
            // These are lists, whose order has no meaning.
            "MinioAdmin" => return !["group", "policy", "user", "users"].contains(&name),
            _ if name == "events" => return false,
            "GetObject" | "HeadObject" if name.starts_with("response-") => return true,
            "ListBuckets" => &["bucket-region", "continuation-token", "max-buckets", "prefix"],
            "ListObjects" => &["encoding-type", "marker"],
            "ListObjectsV2" => {
                &["continuation-token", "encoding-type", "fetch-owner", "metadata", "start-after"]
            }
            "ListObjectVersions" => {
                &["encoding-type", "key-marker", "metadata", "version-id-marker"]
            }
            "ListMultipartUploads" => &[
                "delimiter",
                "encoding-type",
                "key-marker",
                "max-uploads",
                "prefix",
                "upload-id-marker",
            ],
            "ListParts" => &["encoding-type", "max-parts", "part-number-marker"],
            "ListenNotification" | "ListenBucketNotification" => &["ping", "suffix"],
            "WatchChanges" => &["cursor"],
            _ if self.subresource == "snapshots" => {
                &["bucket", "every", "keep", SNAPSHOT_NAME, "source", "start-after", "to", "undo"]
            }
            _ => &[],
        };
        let selects = |route: &Route| match route.when {
            RouteCondition::Flag(other)
            | RouteCondition::Parameter(other)
            | RouteCondition::Value(other, _) => {
                other == name && (route.scope, route.subresource) == (self.scope, self.subresource)
            }
            RouteCondition::Always | RouteCondition::Header(_) => false,
        };

        let is_shared = match name {
            "partNumber" | "uploadId" | "versionId" => self.scope == RouteScope::Object,
            SNAPSHOT_NAME => self.operation.has(Argument::Snapshot),
            "delimiter" | "max-keys" | "prefix" => self.operation.has(Argument::Listing),
            _ => false,
        };
        is_shared || own.contains(&name) || ROUTES.iter().any(selects)
    }

    /// Rejects the name of a snapshot or the source of a rename if the operation would ignore it.
    /// It would then read, empty or delete another object than its sender means.
    pub(crate) fn reject_misplaced(
        &self,
        query: &Query,
        headers: &HeaderMap,
    ) -> Result<(), S3Error> {
        const RENAME_SOURCE: HeaderName = HeaderName::from_static(RENAME_SOURCE_HEADER);

        let name =
            if query.has(SNAPSHOT_NAME) && self.method != "OPTIONS" && !self.reads(SNAPSHOT_NAME) {
                SNAPSHOT_NAME
            } else if self.subresource != "renameObject" && headers.contains_key(RENAME_SOURCE) {
                RENAME_SOURCE_HEADER
            } else {
                return Ok(());
            };
        Err(S3Error::not_implemented(&format!("{name} in {}", self.operation.name)))
    }

    /// Returns the operation's name in the access logs of buckets, such as `REST.GET.OBJECT`.
    pub(crate) fn log_name(&self) -> String {
        if self.when == RouteCondition::Header("x-amz-copy-source") {
            let is_part = self.subresource == "uploadId";
            return if is_part { "REST.COPY.PART" } else { "REST.COPY.OBJECT" }.to_owned();
        }

        let resource = match (self.method, self.scope, self.subresource) {
            ("OPTIONS", ..) => "PREFLIGHT",
            (_, RouteScope::Service, _) => "SERVICE",
            (_, RouteScope::Bucket, "") => "BUCKET",
            (_, RouteScope::Object, "") => "OBJECT",
            (_, RouteScope::Object, "attributes") => "OBJECT_ATTRIBUTES",
            (_, RouteScope::Object, "legal-hold") => "OBJECT_LOCK_LEGALHOLD",
            (_, RouteScope::Object, "retention") => "OBJECT_LOCK_RETENTION",
            (_, RouteScope::Object, "tagging") => "OBJECT_TAGGING",
            (_, _, "delete") => "MULTI_OBJECT_DELETE",
            (_, _, "logging") => "LOGGING_STATUS",
            (_, _, "object-lock") => "OBJECT_LOCK_CONFIGURATION",
            (_, _, "ownershipControls") => "OWNERSHIP_CONTROLS",
            (_, _, "policy") => "BUCKETPOLICY",
            (_, _, "policyStatus") => "POLICY_STATUS",
            (_, _, "publicAccessBlock") => "PUBLIC_ACCESS_BLOCK",
            (_, _, "requestPayment") => "REQUEST_PAYMENT",
            ("PUT", _, "uploadId") => "PART",
            (_, _, "uploadId") => "UPLOAD",
            (_, _, "versions") => "BUCKETVERSIONS",
            (_, _, other) => {
                return format!("REST.{}.{}", self.method, other.to_uppercase().replace('-', "_"));
            }
        };
        format!("REST.{}.{resource}", self.method)
    }
}

macro_rules! when {
    () => {
        RouteCondition::Always
    };
    ($when:ident $name:literal) => {
        RouteCondition::$when($name)
    };
    ($when:ident $name:literal $value:literal) => {
        RouteCondition::$when($name, $value)
    };
}

macro_rules! required {
    ($action:ident) => {
        RequiredAction::of(Action::$action)
    };
    (($action:ident if $effect:ident)) => {
        RequiredAction::of(Action::$action).only_if(RequestEffect::$effect)
    };
    ((source $action:ident)) => {
        RequiredAction::of_source(Action::$action)
    };
    ((each_key $action:ident)) => {
        RequiredAction::of_each_key(Action::$action)
    };
    ((each_key $action:ident if $effect:ident)) => {
        RequiredAction::of_each_key(Action::$action).only_if(RequestEffect::$effect)
    };
}

/// Whether a row's mark, which comes second, is the one that comes first.
macro_rules! is_marked {
    (before_authentication before_authentication) => {
        true
    };
    (partial partial) => {
        true
    };
    ($wanted:ident $(before_authentication)? $(partial)?) => {
        false
    };
}

/// Declares the rows of the S3 route table, one per operation, grouped by scope (service, bucket or
/// object) and sub-resource:
///
/// ```text
/// Scope "sub-resource" {
///     METHOD when .. => Operation [permissions] {arguments} handler(constants), mark;
/// }
/// ```
///
/// The optional `when` clause tests a header or query parameter, and the optional `mark` is a flag
/// such as `before_authentication`. If several rows differ only in their `when` clause, the first
/// match is used. So the unconditional row comes last.
macro_rules! routes {
    ($($scope:ident $subresource:literal {$(
        $method:ident $(when $when:ident $($word:literal)+)?
        => $name:ident [$($required:tt)*] $({$($listed:ident)+})?
        $($handler:ident)::+ $(($($argument:expr),+))? $(, $mark:ident)?;
    )*})*) => {
        &[$($(Route {
            method: stringify!($method),
            scope: RouteScope::$scope,
            subresource: $subresource,
            when: when!($($when $($word)+)?),
            operation: Operation {
                name: stringify!($name),
                required_actions: &[$(required!($required)),*],
                arguments: &[$($(Argument::$listed),+)?],
                is_partial: is_marked!(partial $($mark)?),
            },
            is_before_authentication: is_marked!(before_authentication $($mark)?),
            handler: |context, body| Box::pin($($handler)::+(context, body $($(, $argument)+)?)),
            #[cfg(test)]
            handler_name: stringify!($($handler)::+),
        },)*)*]
    };
}

/// All operations of S3 that botocore 1.45 defines, and a few more that AWS documents.
const ROUTES: &[Route] = routes! {
    Service "" {
        GET when Parameter "max-directory-buckets" => ListDirectoryBuckets [] not_built;
        GET when Parameter "events" => ListenNotification [] {Listing} minio::listen::listen;
        GET => ListBuckets [ListAllMyBuckets] list_buckets::list_buckets;
        // Identity services, which AWS runs separately from S3. Some other servers serve them on
        // the same port.
        POST => IdentityServices [] identity::handle, before_authentication;
    }
    Service "Action" {
        GET => IdentityServices [] identity::handle, before_authentication;
        POST => IdentityServices [] identity::handle, before_authentication;
    }
    Bucket "" {
        GET when Value "list-type" "2" => ListObjectsV2 [ListBucket] {Listing Snapshot}
            list_objects::list_objects_v2;
        // A MinIO extension. Either of two permissions allows it, so its handler checks them.
        GET when Parameter "events" => ListenBucketNotification [] {Listing} minio::listen::listen;
        GET => ListObjects [ListBucket] {Listing Snapshot} list_objects::list_objects;
        PUT => CreateBucket [CreateBucket] {Acl NewBucket} basics::create_bucket;
        HEAD => HeadBucket [ListBucket] basics::head_bucket;
        DELETE => DeleteBucket [DeleteBucket] basics::delete_bucket;
        POST => PostObject
            [PutObject (PutObjectAcl if SetsAcl) (PutObjectTagging if SetsTags)
             (PutObjectRetention if SetsRetention) (PutObjectLegalHold if SetsLegalHold)]
            {Class Redirect Lock Tags Acl Encryption}
            post::post_object, before_authentication;
        OPTIONS => PreflightRequest [] cors::preflight, before_authentication;
    }
    Object "" {
        GET => GetObject [GetObject] {Version Snapshot} get::get_object;
        HEAD => HeadObject [GetObject] {Version Snapshot} get::head_object;
        PUT when Header "x-amz-copy-source" => CopyObject
            [(source GetObject) PutObject (GetObject if ComparesEtag) (PutObjectAcl if SetsAcl)
             (PutObjectTagging if SetsTags) (PutObjectRetention if SetsRetention)
             (PutObjectLegalHold if SetsLegalHold)]
            {CopySource Directives Condition Class Redirect Lock Acl Encryption}
            copy::copy_object;
        PUT => PutObject
            [PutObject (GetObject if ComparesEtag) (PutObjectAcl if SetsAcl)
             (PutObjectTagging if SetsTags) (PutObjectRetention if SetsRetention)
             (PutObjectLegalHold if SetsLegalHold) (ReplicateObject if Replicates)]
            {Condition Class Redirect Lock Tags Acl Encryption Modified Replica}
            put::put_object;
        DELETE => DeleteObject
            [DeleteObject (GetObject if ComparesEtag) (BypassGovernanceRetention if Bypasses)
             (ReplicateObject if Replicates)]
            {Version Condition Bypass Modified Replica}
            delete::delete_object;
        OPTIONS => PreflightRequest [] cors::preflight, before_authentication;
    }
    Bucket "abac" {
        GET => GetBucketAbac [GetBucketTagging]
            config::default("AbacStatus", "<Status>Disabled</Status>");
        PUT => PutBucketAbac [PutBucketTagging] not_built;
    }
    Bucket "accelerate" {
        GET => GetBucketAccelerateConfiguration [GetAccelerateConfiguration]
            config::default("AccelerateConfiguration", "");
        PUT => PutBucketAccelerateConfiguration [PutAccelerateConfiguration] not_built;
    }
    Bucket "acl" {
        GET => GetBucketAcl [GetBucketAcl] acl::get;
        PUT => PutBucketAcl [PutBucketAcl] {Acl AclBody} acl::put;
    }
    Bucket "analytics" {
        GET when Parameter "id" => GetBucketAnalyticsConfiguration [GetAnalyticsConfiguration]
            config::missing("NoSuchConfiguration", NO_CONFIGURATION);
        GET => ListBucketAnalyticsConfigurations [GetAnalyticsConfiguration]
            config::default(
                "ListBucketAnalyticsConfigurationResult",
                "<IsTruncated>false</IsTruncated>"
            );
        PUT => PutBucketAnalyticsConfiguration [PutAnalyticsConfiguration] not_built;
        DELETE => DeleteBucketAnalyticsConfiguration [PutAnalyticsConfiguration] not_built;
    }
    // S3 does not have this operation.
    Bucket "changes" {
        GET => WatchChanges [ListBucket] {Listing} watch::watch_changes;
    }
    Bucket "cors" {
        GET => GetBucketCors [GetBucketCORS] config::get(&CORS);
        PUT => PutBucketCors [PutBucketCORS] config::put(&CORS);
        DELETE => DeleteBucketCors [PutBucketCORS] config::delete(&CORS);
    }
    Bucket "default-storage-class" {
        GET => GetBucketDefaultStorageClass [] not_built;
        PUT => PutBucketDefaultStorageClass [] not_built;
    }
    Bucket "delete" {
        POST => DeleteObjects
            [(each_key DeleteObject) (each_key GetObject if ComparesEtag)
             (each_key BypassGovernanceRetention if Bypasses)]
            {Bypass}
            delete::delete_objects;
    }
    Bucket "encryption" {
        GET => GetBucketEncryption [GetEncryptionConfiguration] config::get(&ENCRYPTION);
        PUT => PutBucketEncryption [PutEncryptionConfiguration] config::put(&ENCRYPTION);
        DELETE => DeleteBucketEncryption [PutEncryptionConfiguration] config::delete(&ENCRYPTION);
    }
    Bucket "intelligent-tiering" {
        GET when Parameter "id" => GetBucketIntelligentTieringConfiguration
            [GetIntelligentTieringConfiguration]
            config::missing("NoSuchConfiguration", NO_CONFIGURATION);
        GET => ListBucketIntelligentTieringConfigurations [GetIntelligentTieringConfiguration]
            config::default(
                "ListBucketIntelligentTieringConfigurationsResult",
                "<IsTruncated>false</IsTruncated>"
            );
        PUT => PutBucketIntelligentTieringConfiguration [PutIntelligentTieringConfiguration]
            not_built;
        DELETE => DeleteBucketIntelligentTieringConfiguration [PutIntelligentTieringConfiguration]
            not_built;
    }
    Bucket "inventory" {
        GET when Parameter "id" => GetBucketInventoryConfiguration [GetInventoryConfiguration]
            config::missing("NoSuchConfiguration", NO_CONFIGURATION);
        GET => ListBucketInventoryConfigurations [GetInventoryConfiguration]
            config::default(
                "ListInventoryConfigurationsResult",
                "<IsTruncated>false</IsTruncated>"
            );
        PUT => PutBucketInventoryConfiguration [PutInventoryConfiguration] not_built;
        DELETE => DeleteBucketInventoryConfiguration [PutInventoryConfiguration] not_built;
    }
    Bucket "lifecycle" {
        GET => GetBucketLifecycleConfiguration [GetLifecycleConfiguration] lifecycle::get;
        PUT => PutBucketLifecycleConfiguration [PutLifecycleConfiguration] lifecycle::put;
        DELETE => DeleteBucketLifecycle [PutLifecycleConfiguration] lifecycle::delete;
    }
    Bucket "location" {
        GET => GetBucketLocation [GetBucketLocation] basics::get_bucket_location;
    }
    Bucket "logging" {
        GET => GetBucketLogging [GetBucketLogging] logging::get;
        PUT => PutBucketLogging [PutBucketLogging] logging::put;
    }
    Bucket "metadataConfiguration" {
        GET => GetBucketMetadataConfiguration [GetInventoryConfiguration]
            config::missing(
                "MetadataConfigurationNotFound",
                "The metadata configuration was not found"
            );
        POST => CreateBucketMetadataConfiguration [PutInventoryConfiguration] not_built;
        DELETE => DeleteBucketMetadataConfiguration [PutInventoryConfiguration] not_built;
    }
    Bucket "metadataTable" {
        GET => GetBucketMetadataTableConfiguration [GetInventoryConfiguration]
            config::missing(
                "MetadataTableConfigurationNotFound",
                "The metadata table configuration was not found"
            );
        POST => CreateBucketMetadataTableConfiguration [PutInventoryConfiguration] not_built;
        DELETE => DeleteBucketMetadataTableConfiguration [PutInventoryConfiguration] not_built;
    }
    Bucket "metadataAnnotationTable" {
        PUT => UpdateBucketMetadataAnnotationTableConfiguration [PutInventoryConfiguration]
            not_built;
    }
    Bucket "metadataInventoryTable" {
        PUT => UpdateBucketMetadataInventoryTableConfiguration [PutInventoryConfiguration]
            not_built;
    }
    Bucket "metadataJournalTable" {
        PUT => UpdateBucketMetadataJournalTableConfiguration [PutInventoryConfiguration] not_built;
    }
    Bucket "metrics" {
        GET when Parameter "id" => GetBucketMetricsConfiguration [GetMetricsConfiguration]
            config::missing("NoSuchConfiguration", NO_CONFIGURATION);
        GET => ListBucketMetricsConfigurations [GetMetricsConfiguration]
            config::default("ListMetricsConfigurationsResult", "<IsTruncated>false</IsTruncated>");
        PUT => PutBucketMetricsConfiguration [PutMetricsConfiguration] not_built;
        DELETE => DeleteBucketMetricsConfiguration [PutMetricsConfiguration] not_built;
    }
    Bucket "mirrorRecord" {
        GET => GetMirrorRecord [ListBucket] mirror_record::get;
        PUT => PutMirrorRecord [PutBucketTagging] mirror_record::put;
    }
    Bucket "notification" {
        GET => GetBucketNotificationConfiguration [GetBucketNotification]
            subscriptions::get_notification;
        PUT => PutBucketNotificationConfiguration [PutBucketNotification]
            subscriptions::put_notification;
    }
    Bucket "object-lock" {
        GET => GetObjectLockConfiguration [GetBucketObjectLockConfiguration] object_lock::get;
        PUT => PutObjectLockConfiguration [PutBucketObjectLockConfiguration] object_lock::put;
    }
    Bucket "ownershipControls" {
        GET => GetBucketOwnershipControls [GetBucketOwnershipControls] ownership_controls::get;
        PUT => PutBucketOwnershipControls [PutBucketOwnershipControls] ownership_controls::put;
        DELETE => DeleteBucketOwnershipControls [PutBucketOwnershipControls]
            ownership_controls::delete;
    }
    Bucket "policy" {
        GET => GetBucketPolicy [GetBucketPolicy] policy::get;
        PUT => PutBucketPolicy [PutBucketPolicy] policy::put;
        DELETE => DeleteBucketPolicy [DeleteBucketPolicy] policy::delete;
    }
    Bucket "policyStatus" {
        GET => GetBucketPolicyStatus [GetBucketPolicyStatus] policy::get_status;
    }
    Bucket "publicAccessBlock" {
        GET => GetPublicAccessBlock [GetBucketPublicAccessBlock] public_access_block::get;
        PUT => PutPublicAccessBlock [PutBucketPublicAccessBlock] public_access_block::put;
        DELETE => DeletePublicAccessBlock [PutBucketPublicAccessBlock] public_access_block::delete;
    }
    Bucket "replication" {
        GET => GetBucketReplication [GetReplicationConfiguration] subscriptions::get_replication;
        PUT => PutBucketReplication [PutReplicationConfiguration] subscriptions::put_replication;
        DELETE => DeleteBucketReplication [PutReplicationConfiguration]
            subscriptions::delete_replication;
    }
    Bucket "requestPayment" {
        GET => GetBucketRequestPayment [GetBucketRequestPayment]
            config::default("RequestPaymentConfiguration", "<Payer>BucketOwner</Payer>");
        PUT => PutBucketRequestPayment [PutBucketRequestPayment] not_built;
    }
    Bucket "session" {
        GET => CreateSession [] not_built;
    }
    // S3 does not have these operations.
    Bucket "snapshots" {
        GET when Value "action" "diff" => DiffSnapshot [ListBucket] {Listing Snapshot}
            snapshots::diff;
        GET => ListSnapshots [ListSnapshots] {Listing} snapshots::list;
        POST when Value "action" "create" => CreateSnapshot [CreateSnapshot]
            snapshots::by_name(SnapshotChange::Create);
        POST when Value "action" "delete" => DeleteSnapshot [DeleteSnapshot]
            snapshots::by_name(SnapshotChange::Delete);
        POST when Value "action" "rollback" => BeginRollback [RollbackSnapshot ReadSnapshot]
            snapshots::by_name(SnapshotChange::BeginRollback);
        POST when Value "action" "link" => LinkSnapshot [LinkSnapshot ReadSnapshot]
            snapshots::with_other(SnapshotChange::Link);
        POST when Value "action" "clone" => BeginClone [CloneSnapshot ReadSnapshot]
            snapshots::with_other(snapshots::begin_clone);
        POST when Value "action" "finish-clone" => FinishClone [CloneSnapshot]
            snapshots::with_other(SnapshotChange::FinishClone);
        POST when Value "action" "schedule" => PutSnapshotSchedule [ScheduleSnapshots]
            snapshots::schedule;
        POST when Value "action" "unschedule" => DeleteSnapshotSchedule [ScheduleSnapshots]
            snapshots::unschedule;
    }
    Bucket "tagging" {
        GET => GetBucketTagging [GetBucketTagging] config::get(&TAGGING);
        PUT => PutBucketTagging [PutBucketTagging] config::put(&TAGGING);
        DELETE => DeleteBucketTagging [PutBucketTagging] config::delete(&TAGGING);
    }
    Bucket "uploads" {
        GET => ListMultipartUploads [ListBucketMultipartUploads]
            list_uploads::list_multipart_uploads;
    }
    Bucket "versioning" {
        GET => GetBucketVersioning [GetBucketVersioning] versioning::get;
        PUT => PutBucketVersioning [PutBucketVersioning] versioning::put;
    }
    Bucket "versions" {
        GET => ListObjectVersions [ListBucketVersions] {Listing}
            list_versions::list_object_versions;
    }
    Bucket "website" {
        GET => GetBucketWebsite [GetBucketWebsite] config::get(&WEBSITE);
        PUT => PutBucketWebsite [PutBucketWebsite] config::put(&WEBSITE);
        DELETE => DeleteBucketWebsite [DeleteBucketWebsite] config::delete(&WEBSITE);
    }
    Object "acl" {
        GET => GetObjectAcl [GetObjectAcl] {Version} settings::get_acl;
        PUT => PutObjectAcl [PutObjectAcl] {Version Acl AclBody} settings::put_acl;
    }
    Object "annotation" {
        GET when Parameter "annotationName" => GetObjectAnnotation [] not_built;
        GET => ListObjectAnnotations [] not_built;
        PUT => PutObjectAnnotation [] not_built;
        DELETE => DeleteObjectAnnotation [] not_built;
    }
    Object "append" {
        PUT => AppendObject [] not_built;
    }
    Object "attributes" {
        GET => GetObjectAttributes [GetObject GetObjectAttributes] {Version}
            get::get_object_attributes;
    }
    Object "encryption" {
        PUT => UpdateObjectEncryption [] not_built;
    }
    Object "legal-hold" {
        GET => GetObjectLegalHold [GetObjectLegalHold] {Version} settings::get_legal_hold;
        PUT => PutObjectLegalHold [PutObjectLegalHold] {Version} settings::put_legal_hold;
    }
    Object "renameObject" {
        PUT => RenameObject
            [(source GetObject) (source DeleteObject) PutObject (GetObject if ComparesEtag)
             (PutObjectAcl if SetsAcl) (PutObjectTagging if SetsTags)]
            {Condition Acl AsStored}
            rename::rename_object;
    }
    Object "restore" {
        POST => RestoreObject [RestoreObject] not_built;
    }
    Object "retention" {
        GET => GetObjectRetention [GetObjectRetention] {Version} settings::get_retention;
        PUT => PutObjectRetention
            [PutObjectRetention (BypassGovernanceRetention if Bypasses)
             (ReplicateObject if Replicates)]
            {Version Bypass Replica}
            settings::put_retention;
    }
    Object "select" {
        POST => SelectObjectContent [GetObject] not_built;
    }
    // S3 does not have these operations.
    Object "snapshots" {
        POST when Value "action" "restore" => RestoreFromSnapshot
            [RollbackSnapshot (source GetObject) PutObject (PutObjectTagging if SetsTags)]
            {Snapshot AsStored}
            rollback::restore;
        POST when Value "action" "remove" => RemoveForRollback
            [RollbackSnapshot ReadSnapshot DeleteObject]
            rollback::remove;
        POST when Value "action" "clone" => CloneObject
            [(source CloneSnapshot) (source GetObject) PutObject (PutObjectTagging if SetsTags)]
            {Snapshot AsStored}
            rollback::clone;
    }
    Object "tagging" {
        GET => GetObjectTagging [GetObjectTagging] {Version Snapshot} settings::get_tagging;
        PUT => PutObjectTagging [PutObjectTagging] {Version} settings::put_tagging;
        DELETE => DeleteObjectTagging [DeleteObjectTagging] {Version} settings::delete_tagging;
    }
    Object "torrent" {
        GET => GetObjectTorrent [GetObjectTorrent] not_built;
    }
    Object "uploadId" {
        GET when Flag "part" => GetPart [] not_built;
        GET => ListParts [ListMultipartUploadParts] {Upload} list_parts::list_parts;
        PUT when Header "x-amz-copy-source" => UploadPartCopy
            [(source GetObject) PutObject]
            {Upload CopySource}
            parts::upload_part_copy, partial;
        PUT => UploadPart [PutObject] {Upload} parts::upload_part, partial;
        POST => CompleteMultipartUpload
            [PutObject (GetObject if ComparesEtag) (ReplicateObject if Replicates)]
            {Upload Condition Modified Replica}
            uploads::complete_multipart_upload;
        DELETE => AbortMultipartUpload [AbortMultipartUpload] {Upload}
            uploads::abort_multipart_upload;
    }
    Object "uploads" {
        POST => CreateMultipartUpload
            [PutObject (PutObjectAcl if SetsAcl) (PutObjectTagging if SetsTags)
             (PutObjectRetention if SetsRetention) (PutObjectLegalHold if SetsLegalHold)
                (ReplicateObject if Replicates)]
            {Class Redirect Lock Tags Acl Encryption Replica}
            uploads::create_multipart_upload, partial;
    }
};

const NO_CONFIGURATION: &str = "The specified configuration does not exist.";

/// Rejects an operation that is not implemented, with its name.
async fn not_built(context: &Arc<RequestContext>, _: BodySource) -> HandlerResult {
    Err(S3Error::not_implemented(context.operation.name))
}

/// Parameters that may have no value although they are not sub-resources. Those with `x-` and
/// `response-` are not listed.
const PARAMETERS: &[&str] = &[
    "AWSAccessKeyId",
    "Expires",
    "Signature",
    "annotation-prefix",
    "annotationName",
    "bucket-region",
    "continuation-token",
    "delimiter",
    "encoding-type",
    "fetch-owner",
    "id",
    "key-marker",
    "list-type",
    "marker",
    "max-buckets",
    "max-directory-buckets",
    "max-keys",
    "max-parts",
    "max-uploads",
    "part-number-marker",
    "partNumber",
    "prefix",
    "select-type",
    SNAPSHOT_NAME,
    "start-after",
    "upload-id-marker",
    "version-id-marker",
    "versionId",
];

/// Operations that S3 does not have. Each exists only with a setting.
const OPTIONAL_ROUTES: &[Route; 2] = routes! {
    Service "" {
        OPTIONS => PreflightRequest [] cors::preflight, before_authentication;
    }
    Object "" {
        ANY => MinioAdmin [] identity::minio::handle;
    }
};

/// Finds the row for a request that a setting of the server routes to a non-S3 operation.
pub(crate) fn find_optional(
    config: &GatewayConfig,
    method: &Method,
    target: &RequestTarget,
) -> Option<&'static Route> {
    let [preflight, minio_admin] = OPTIONAL_ROUTES;
    if config.minio.is_some() && identity::minio::call_name(target).is_some() {
        return Some(minio_admin);
    }
    let answers_options = !config.cors_origins.is_empty() || drop_in::answers_plain_options(config);
    (answers_options && method == Method::OPTIONS && target.bucket.is_none()).then_some(preflight)
}

/// Finds the row for a request. Fails if S3 has no such operation.
pub(crate) fn find(
    method: &Method,
    scope: RouteScope,
    query: &Query,
    headers: &HeaderMap,
) -> Result<&'static Route, S3Error> {
    // A browser asks about the URL that its request will have, whatever the sub-resource.
    let subresource =
        if method == Method::OPTIONS { "" } else { subresource(method, scope, query)? };

    let is_meant = |route: &&Route| route.scope == scope && route.subresource == subresource;
    let mut found = ROUTES.iter().filter(is_meant).filter(|route| route.method == method.as_str());
    found.find(|route| route.when.holds(query, headers)).ok_or_else(|| {
        let resource_type = match (subresource, scope) {
            ("", RouteScope::Service) => "SERVICE",
            ("", RouteScope::Bucket) => "BUCKET",
            ("", RouteScope::Object) => "OBJECT",
            (name, _) => name,
        };
        let mut methods: Vec<&str> =
            ROUTES.iter().filter(is_meant).map(|route| route.method).collect();
        methods.dedup();
        S3Error::method_not_allowed(method.as_str(), resource_type)
            .with_header("allow", methods.join(", "))
    })
}

/// Returns the sub-resource in `query`, or an empty string.
fn subresource(method: &Method, scope: RouteScope, query: &Query) -> Result<&'static str, S3Error> {
    // The other parameters of such a request are not S3's.
    if scope == RouteScope::Service && query.has("Action") {
        return Ok("Action");
    }

    let mut found = "";
    for parameter in query.iter().filter(|parameter| !parameter.name.is_empty()) {
        let name = parameter.name.as_str();
        let mut known = ROUTES.iter().filter(|route| route.subresource == name).peekable();
        if known.peek().is_none() {
            let is_strict = !method.is_safe() || may_be_new_read(method, scope, query, name);
            if is_strict && is_unknown_subresource(name, &parameter.value) {
                return Err(S3Error::not_implemented(&format!("the sub-resource {name:?}")));
            }
            continue;
        }

        let Some(route) = known.find(|route| route.scope == scope) else {
            // In a link to an object, a parameter such as `session=1` is the application's own.
            if method.is_safe() && scope == RouteScope::Object && !parameter.value.is_empty() {
                continue;
            }
            return Err(S3Error::not_implemented(&format!("the sub-resource {name:?}")));
        };
        // Some clients send a sub-resource twice, as in `?uploads&uploads`.
        let is_repetition = found == name && query.get(name) == Some(&parameter.value);
        if !found.is_empty() && !is_repetition {
            let message = format!("Conflicting query string parameters: {found}, {name}");
            return Err(S3Error::invalid_argument(message, "ResourceType", route.subresource));
        }
        found = route.subresource;
    }
    Ok(found)
}

/// Returns whether an unknown parameter could name a bucket setting that S3 has added. Ignoring it
/// would return a listing in place of that setting.
fn may_be_new_read(method: &Method, scope: RouteScope, query: &Query, name: &str) -> bool {
    let selects_operation = |other: &str| {
        ["list-type", "prefix", "delimiter", "marker", "max-keys", "events"].contains(&other)
            || ROUTES.iter().any(|route| route.subresource == other)
    };
    method == Method::GET
        && scope == RouteScope::Bucket
        && name.starts_with(|first: char| first.is_ascii_alphabetic())
        && !query.iter().any(|other| selects_operation(&other.name))
}

fn is_unknown_subresource(name: &str, value: &str) -> bool {
    let lower = |prefix: &str| {
        name.get(..prefix.len()).is_some_and(|front| front.eq_ignore_ascii_case(prefix))
    };
    value.is_empty() && !lower("x-") && !lower("response-") && !PARAMETERS.contains(&name)
}

/// Returns method and URI of a request for every row that needs no header, and whether the request
/// must be signed.
#[cfg(test)]
pub(crate) fn every_route(bucket: &str, key: &str) -> Vec<(&'static str, String, bool)> {
    let request =
        |route: &Route| (route.method, route.uri(bucket, key), !route.is_before_authentication);
    ROUTES.iter().filter(|route| route.is_plain()).map(request).collect()
}

/// Returns method and URI of a request for every row about a bucket or object that asks the
/// authorizer about them, and the names of the actions that it needs.
#[cfg(test)]
pub(crate) fn every_permission(
    bucket: &str,
    key: &str,
) -> Vec<(&'static str, String, Vec<&'static str>)> {
    let requests =
        every_route(bucket, key).into_iter().zip(ROUTES.iter().filter(|route| route.is_plain()));
    let required_actions =
        |((method, uri, is_signed), route): ((&'static str, String, bool), &Route)| {
            let asked = route.operation.required_actions.iter().filter(|required| {
                required.resource == crate::access::operation::ResourceRole::Target
            });
            let actions: Vec<_> = asked
                .filter(|required| **required == RequiredAction::of(required.action))
                .map(|required| required.action.name())
                .collect();
            // No bucket policy can allow the operations on snapshots, or not with one action.
            (is_signed && !actions.is_empty() && route.subresource != "snapshots")
                .then_some((method, uri, actions))
        };
    requests.filter_map(required_actions).collect()
}

/// Returns the operation, method and URI of every row, and the header that selects it.
#[cfg(test)]
pub(crate) fn every_row(
    bucket: &str,
    key: &str,
) -> Vec<(&'static str, &'static str, String, Option<&'static str>)> {
    let row = |route: &Route| {
        let header = if let RouteCondition::Header(name) = route.when { Some(name) } else { None };
        (route.operation.name, route.method, route.uri(bucket, key), header)
    };
    ROUTES.iter().map(row).collect()
}

#[cfg(test)]
impl Route {
    fn uri(&self, bucket: &str, key: &str) -> String {
        let path = match self.scope {
            RouteScope::Service => "/".to_owned(),
            RouteScope::Bucket => bucket.to_owned(),
            RouteScope::Object => format!("{bucket}{key}"),
        };
        match self.query() {
            query if query.is_empty() => path,
            query => format!("{path}?{query}"),
        }
    }

    fn is_plain(&self) -> bool {
        !matches!(self.when, RouteCondition::Header(_))
    }

    /// Returns a query that selects this row.
    fn query(&self) -> String {
        let subresource = match self.subresource {
            "uploadId" => "uploadId=u&partNumber=1",
            other => other,
        };
        let condition = match self.when {
            RouteCondition::Always | RouteCondition::Header(_) => String::new(),
            RouteCondition::Flag(name) => name.to_owned(),
            RouteCondition::Parameter(name) => format!("{name}=1"),
            RouteCondition::Value(name, value) => format!("{name}={value}"),
        };
        let pieces = [subresource, &condition];
        pieces.into_iter().filter(|piece| !piece.is_empty()).collect::<Vec<_>>().join("&")
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fmt::Write;
    use std::path::Path;

    use super::*;

    /// What differs from AWS in operations that work.
    const LIMITS: &[(&str, &str)] = &[
        (
            "CopyObject",
            "keeps the ETag of a source that was uploaded in parts, where it can share the blocks",
        ),
        ("CreateMultipartUpload", "the storage classes GLACIER and DEEP_ARCHIVE are rejected"),
        (
            "DeleteObject",
            "`x-amz-bypass-governance-retention` is ignored, not rejected, in a bucket without \
             object lock",
        ),
        ("IdentityServices", "see [Access control](../concepts/access-control.md) for IAM and STS"),
        (
            "PutBucketEncryption",
            "an object's ETag is the MD5 of its content with SSE-C and SSE-KMS too",
        ),
        ("PutObject", "the storage classes GLACIER and DEEP_ARCHIVE are rejected"),
        ("RenameObject", "works in every bucket, with the permissions of a copy and a deletion"),
    ];

    /// Returns docs/reference/s3-compatibility.md.
    fn compatibility() -> String {
        let mut operations = BTreeMap::new();
        // These extensions are described with their features.
        let is_listed = |route: &&Route| !matches!(route.subresource, "snapshots" | "mirrorRecord");
        for route in ROUTES.iter().filter(is_listed) {
            let support = match route.handler_name.replace(' ', "").as_str() {
                "not_built" => "no",
                "config::default" | "config::missing" => "reports no configuration",
                _ => "yes",
            };
            operations.entry(route.operation.name).or_insert(support);
        }

        let count = |wanted| operations.values().filter(|support| **support == wanted).count();
        let mut page = format!(
            "# S3 API compatibility\n\n<!-- Generated from gateway/src/routes.rs. Do not edit. \
             -->\n\nOf {} S3 operations, {} are supported, {} only report that the feature is \
             not configured, and {} are not supported and return 501 NotImplemented. \
             [Conformance](conformance.md) has the results of the test suites.\n\n| operation | \
             supported | differences from AWS |\n| --- | --- | --- |\n",
            operations.len(),
            count("yes"),
            count("reports no configuration"),
            count("no"),
        );

        for (name, support) in &operations {
            let limit =
                LIMITS.iter().find(|(limited, _)| limited == name).map_or("", |(_, limit)| limit);
            writeln!(page, "| {name} | {support} | {limit} |").unwrap();
        }
        page
    }

    #[test]
    fn docs_list_every_operation() {
        let path =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/s3-compatibility.md");
        for (name, _) in LIMITS {
            let is_built =
                |route: &Route| route.operation.name == *name && route.handler_name != "not_built";
            assert!(ROUTES.iter().any(is_built), "{name} is not built");
        }

        if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
            std::fs::write(&path, compatibility()).unwrap();
        }

        let page = std::fs::read_to_string(&path).unwrap();
        assert!(
            page == compatibility(),
            "UPDATE_GOLDENFILES=1 cargo test -p gateway routes writes {} anew",
            path.display()
        );
    }

    fn routed(
        method: &str,
        scope: RouteScope,
        query: &str,
        headers: &[&'static str],
    ) -> Result<&'static str, &'static str> {
        let headers = headers
            .iter()
            .map(|name| ((*name).try_into().unwrap(), "b/k".parse().unwrap()))
            .collect();
        let method = Method::from_bytes(method.as_bytes()).unwrap();
        let found = find(&method, scope, &Query::parse(Some(query)).unwrap(), &headers);
        found.map(|route| route.operation.name).map_err(|error| error.code)
    }

    #[test]
    fn plain_requests_find_their_operation() {
        use RouteScope::{Bucket, Object, Service};
        for (method, scope, query, operation) in [
            ("GET", Service, "", "ListBuckets"),
            ("GET", Service, "x-id=ListBuckets", "ListBuckets"),
            ("GET", Bucket, "prefix=&delimiter=", "ListObjects"),
            ("GET", Bucket, "list-type=2&prefix", "ListObjectsV2"),
            ("GET", Bucket, "foo=bar", "ListObjects"),
            ("PUT", Bucket, "", "CreateBucket"),
            ("GET", Bucket, "analytics", "ListBucketAnalyticsConfigurations"),
            ("GET", Bucket, "analytics&id=a", "GetBucketAnalyticsConfiguration"),
            ("PUT", Object, "x-id=PutObject", "PutObject"),
            ("GET", Object, "partNumber=1&response-content-type=", "GetObject"),
            ("DELETE", Object, "versionId=null", "DeleteObject"),
            ("PUT", Object, "uploadId=u&partNumber=1", "UploadPart"),
            ("GET", Object, "uploadId=u", "ListParts"),
            ("GET", Object, "part&uploadId=u&partNumber=1", "GetPart"),
            ("GET", Object, "part&new-feature", "GetObject"),
            ("GET", Bucket, "1700000000", "ListObjects"),
            ("POST", Object, "uploads=", "CreateMultipartUpload"),
            ("POST", Object, "select&select-type=2", "SelectObjectContent"),
            ("GET", Object, "annotation", "ListObjectAnnotations"),
        ] {
            assert_eq!(routed(method, scope, query, &[]), Ok(operation), "{method} {query}");
        }
    }

    #[test]
    fn what_s3_has_not_never_falls_through() {
        use RouteScope::{Bucket, Object, Service};
        for (method, scope, query, code) in [
            ("PUT", Bucket, "new-feature", "NotImplemented"),
            ("GET", Bucket, "new-feature&id=1", "NotImplemented"),
            ("DELETE", Bucket, "new-feature=", "NotImplemented"),
            ("DELETE", Object, "policy", "NotImplemented"),
            ("PUT", Bucket, "uploadId=u", "NotImplemented"),
            ("GET", Bucket, "acl&policy", "InvalidArgument"),
            ("POST", Bucket, "acl", "MethodNotAllowed"),
            ("HEAD", Bucket, "acl", "MethodNotAllowed"),
            ("POST", Object, "", "MethodNotAllowed"),
            ("PATCH", Object, "", "MethodNotAllowed"),
            ("PUT", Service, "", "MethodNotAllowed"),
        ] {
            assert_eq!(routed(method, scope, query, &[]), Err(code), "{method} {query}");
        }
    }

    #[test]
    fn sigv2_signs_or_refuses_every_subresource() {
        for name in ROUTES.iter().map(|route| route.subresource) {
            let request = http::Request::get(format!("/b/k?{name}"))
                .header("authorization", "AWS a:b")
                .header("date", "Thu, 01 Jan 1970 00:00:00 GMT");
            let (parts, ()) = request.body(()).unwrap().into_parts();

            match auth::parse(&parts, 0, &auth::SignatureSettings::default()) {
                Ok(auth::UnverifiedSignature::V2(presented)) => {
                    assert!(
                        presented
                            .strings_to_sign(&parts, None)
                            .iter()
                            .all(|text| text.ends_with(name)),
                        "{name}"
                    );
                }
                other => assert!(
                    matches!(other, Err(auth::AuthError::QueryV2Uncovered { .. })),
                    "{name}"
                ),
            }
        }
    }

    #[test]
    fn operations_have_the_names_of_awss_logs() {
        let name = |operation: &str| {
            ROUTES.iter().find(|route| route.operation.name == operation).unwrap().log_name()
        };

        for (operation, expected) in [
            ("GetObject", "REST.GET.OBJECT"),
            ("CopyObject", "REST.COPY.OBJECT"),
            ("UploadPart", "REST.PUT.PART"),
            ("UploadPartCopy", "REST.COPY.PART"),
            ("CreateMultipartUpload", "REST.POST.UPLOADS"),
            ("CompleteMultipartUpload", "REST.POST.UPLOAD"),
            ("ListObjectsV2", "REST.GET.BUCKET"),
            ("ListObjectVersions", "REST.GET.BUCKETVERSIONS"),
            ("GetBucketTagging", "REST.GET.TAGGING"),
            ("GetObjectTagging", "REST.GET.OBJECT_TAGGING"),
            ("PutBucketLogging", "REST.PUT.LOGGING_STATUS"),
            ("ListBucketIntelligentTieringConfigurations", "REST.GET.INTELLIGENT_TIERING"),
            ("DeleteObjects", "REST.POST.MULTI_OBJECT_DELETE"),
            ("PreflightRequest", "REST.OPTIONS.PREFLIGHT"),
        ] {
            assert_eq!(name(operation), expected);
        }
    }

    #[test]
    fn every_row_can_be_reached() {
        for route in ROUTES {
            let header = match route.when {
                RouteCondition::Header(name) => vec![name],
                _ => Vec::new(),
            };
            let found = routed(route.method, route.scope, &route.query(), &header);
            assert_eq!(found, Ok(route.operation.name), "{} {}", route.method, route.query());
        }
    }
}

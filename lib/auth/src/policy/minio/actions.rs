//! Maps Ferrozone's S3 actions, which are those of AWS, to the MinIO actions that control the same
//! requests.
//!
//! The names are mostly the same, but their meanings differ. In MinIO, `s3:GetObject` also covers
//! old versions, so a `Deny` for it must deny `s3:GetObjectVersion` here. A translated policy never
//! allows an action that is missing from these tables, because MinIO has no such request.

use std::collections::BTreeSet;

use super::glob;
use crate::policy::work::WorkBudget;
use crate::request::action::Action;
use crate::request::action::Action::*;

/// The actions that have the same name and meaning in MinIO.
const SAME: [Action; 41] = [
    AbortMultipartUpload,
    BypassGovernanceRetention,
    CreateBucket,
    DeleteBucket,
    DeleteBucketPolicy,
    DeleteObject,
    DeleteObjectTagging,
    GetBucketLocation,
    GetBucketNotification,
    GetBucketObjectLockConfiguration,
    GetBucketPolicy,
    GetBucketPolicyStatus,
    GetBucketTagging,
    GetBucketVersioning,
    GetEncryptionConfiguration,
    GetLifecycleConfiguration,
    GetObject,
    GetObjectAttributes,
    GetObjectLegalHold,
    GetObjectRetention,
    GetObjectTagging,
    GetObjectVersionAttributes,
    GetReplicationConfiguration,
    ListAllMyBuckets,
    ListBucket,
    ListBucketMultipartUploads,
    ListMultipartUploadParts,
    ListenBucketNotification,
    ListenNotification,
    PutBucketNotification,
    PutBucketObjectLockConfiguration,
    PutBucketPolicy,
    PutBucketTagging,
    PutBucketVersioning,
    PutEncryptionConfiguration,
    PutLifecycleConfiguration,
    PutObject,
    PutObjectLegalHold,
    PutObjectRetention,
    PutObjectTagging,
    PutReplicationConfiguration,
];

/// The other actions, each with the action of MinIO that allows and denies it. A further one can
/// only deny it.
const DIFFERENT: [(Action, &str, Option<&str>); 16] = [
    (GetObjectVersion, "s3:GetObject", None),
    (DeleteObjectVersion, "s3:DeleteObject", Some("s3:DeleteObjectVersion")),
    (GetObjectVersionTagging, "s3:GetObjectTagging", Some("s3:GetObjectVersionTagging")),
    (PutObjectVersionTagging, "s3:PutObjectTagging", Some("s3:PutObjectVersionTagging")),
    (DeleteObjectVersionTagging, "s3:DeleteObjectTagging", Some("s3:DeleteObjectVersionTagging")),
    (ListBucketVersions, "s3:ListBucketVersions", None),
    (ListBucketVersions, "s3:ListBucket", None),
    (GetBucketCORS, "s3:GetBucketCors", None),
    (PutBucketCORS, "s3:PutBucketCors", Some("s3:DeleteBucketCors")),
    // In MinIO a policy alone makes a bucket public.
    (PutBucketPublicAccessBlock, "s3:PutBucketPolicy", None),
    (GetBucketPublicAccessBlock, "s3:GetBucketPolicy", None),
    // MinIO responds to these with fixed documents.
    (GetBucketAcl, "s3:GetBucketPolicy", None),
    (GetBucketLogging, "s3:GetBucketPolicy", None),
    (GetBucketRequestPayment, "s3:GetBucketPolicy", None),
    (GetBucketWebsite, "s3:GetBucketPolicy", None),
    (GetAccelerateConfiguration, "s3:GetBucketPolicy", None),
];

/// The actions that MinIO accepts in a policy, but that allow no request there.
const WITHOUT_EFFECT: &str = "s3:HeadBucket";

/// The actions of MinIO that decide no request here.
const ONLY_IN_MINIO: &str = "s3:DeleteBucketCors s3:ForceDeleteBucket s3:GetObjectVersionForReplication \
    s3:GetBucketQOS s3:PutBucketQOS s3:GetInventoryConfiguration s3:PutInventoryConfiguration \
    s3:HeadBucket s3:PutObjectFanOut s3:ReplicateObject s3:UpdateObjectEncryption \
    s3:ReplicateDelete s3:ReplicateTags s3:ResetBucketReplicationState s3:RestoreObject";

/// Returns whether a pattern names an action that exists here or in MinIO.
pub(super) fn exists(pattern: &str) -> bool {
    let ours = Action::ALL.iter().map(|action| action.name());
    let theirs = DIFFERENT.iter().map(|(_, name, _)| *name).chain(ONLY_IN_MINIO.split(' '));
    ["admin:", "kms:", "sts:"].iter().any(|service| pattern.starts_with(service))
        || ours.chain(theirs).any(|name| like(pattern, name))
}

/// Returns whether MinIO has the requests that an action decides.
pub(crate) fn is_of_minio(action: Action) -> bool {
    SAME.contains(&action) || DIFFERENT.iter().any(|(other, ..)| *other == action)
}

/// Returns whether the action is about the ACL of an object. MinIO decides it like one about the
/// bucket's policy.
pub(super) fn is_about_object_acl(action: Action) -> bool {
    matches!(action, GetObjectAcl | GetObjectVersionAcl | PutObjectAcl | PutObjectVersionAcl)
}

/// The elements `Action` and `NotAction` of a statement.
pub(crate) struct ActionPatterns {
    pub(crate) included: Vec<String>,
    pub(crate) excluded: Vec<String>,
}

impl ActionPatterns {
    /// Returns the actions that the statement must name here.
    pub(crate) fn translate(&self, is_denial: bool) -> BTreeSet<Action> {
        // Another policy may allow what MinIO lacks, so a denial of `s3:*` must cover that too.
        let is_named = |action: &Action| match is_of_minio(*action) {
            true => self.decides(*action, is_denial),
            false => is_denial && self.matches(action.name()),
        };
        Action::ALL.iter().copied().filter(is_named).collect()
    }

    /// Returns whether the statement names an action, whose name is given in lower case.
    pub(super) fn matches_in_any_case(&self, name: &str) -> bool {
        let lower = |texts: &[String]| texts.iter().map(|it| it.to_ascii_lowercase()).collect();
        Self { included: lower(&self.included), excluded: lower(&self.excluded) }.matches(name)
    }

    /// Returns whether MinIO applies the statement to the requests for which Ferrozone asks about
    /// this action. An action that MinIO lacks goes by its own name.
    pub(super) fn decides(&self, action: Action, is_denial: bool) -> bool {
        let mut different = DIFFERENT.iter().filter(|(other, ..)| *other == action).peekable();
        if different.peek().is_some() {
            return different.any(|(_, name, denier)| {
                self.matches(name) || (is_denial && denier.is_some_and(|name| self.matches(name)))
            });
        }

        match action {
            GetObjectAcl | GetObjectVersionAcl => self.matches("s3:GetBucketPolicy"),
            PutBucketAcl | PutObjectAcl | PutObjectVersionAcl => {
                self.matches("s3:PutBucketPolicy") || (is_denial && self.matches(action.name()))
            }
            // This is the one request for which MinIO asks about `s3:GetObjectVersion`.
            GetObjectVersionAttributes => {
                let mut names = [action.name(), GetObjectVersion.name()].into_iter();
                match is_denial {
                    true => names.any(|name| self.matches(name)),
                    false => names.all(|name| self.matches(name)),
                }
            }
            _ => self.matches(action.name()),
        }
    }

    /// Returns the patterns that name nothing which exists here, such as `admin:*`.
    pub(crate) fn unknown(&self) -> impl Iterator<Item = &String> {
        let others = DIFFERENT.into_iter().flat_map(|(action, name, _)| [action.name(), name]);
        let known = SAME.into_iter().map(Action::name).chain(others);
        let known = known.chain([WITHOUT_EFFECT, "s3:DeleteBucketCors"]);
        self.included.iter().filter(move |pattern| !known.clone().any(|name| like(pattern, name)))
    }

    /// Returns whether MinIO applies the statement to one of its actions.
    pub(crate) fn matches(&self, name: &str) -> bool {
        let any = |patterns: &[String]| {
            patterns.iter().any(|pattern| {
                like(pattern, name) || (pattern == "s3:GetObjectVersion" && name == "s3:GetObject")
            })
        };
        (self.included.is_empty() || any(&self.included)) && !any(&self.excluded)
    }
}

/// Returns whether a pattern with `*` and `?` matches a name. Case matters, as in MinIO.
fn like(pattern: &str, name: &str) -> bool {
    // AWS writes CORS in capitals.
    let is_cors = name.ends_with("Cors") && pattern.eq_ignore_ascii_case(name);
    is_cors || glob::matches(pattern, name, &WorkBudget::default())
}

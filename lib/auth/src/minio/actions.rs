//! Which actions of a MinIO policy decide the requests for which Ferrozone asks about an action.
//!
//! The names are mostly the same, but their meanings are not. In MinIO `s3:GetObject` also reads
//! old versions, so a denial of it must deny `s3:GetObjectVersion` here. An action that is not in
//! these tables is never allowed, because MinIO has no such request.

use std::collections::BTreeSet;

use crate::Action::{self, *};

/// The actions that have the same name and meaning in MinIO.
const SAME: [Action; 37] = [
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
    // MinIO answers these with fixed documents.
    (GetBucketAcl, "s3:GetBucketPolicy", None),
    (GetBucketLogging, "s3:GetBucketPolicy", None),
    (GetBucketRequestPayment, "s3:GetBucketPolicy", None),
    (GetBucketWebsite, "s3:GetBucketPolicy", None),
    (GetAccelerateConfiguration, "s3:GetBucketPolicy", None),
];

/// The actions that MinIO accepts in a policy, but that allow no request there.
const WITHOUT_EFFECT: &str = "s3:HeadBucket";

/// Returns whether MinIO has the requests that an action decides.
pub(super) fn is_of_minio(action: Action) -> bool {
    SAME.contains(&action) || DIFFERENT.iter().any(|(other, ..)| *other == action)
}

/// The elements `Action` and `NotAction` of a statement.
pub(super) struct ActionPatterns {
    pub(super) included: Vec<String>,
    pub(super) excluded: Vec<String>,
}

impl ActionPatterns {
    /// Returns the actions that the statement must name here.
    pub(super) fn translate(&self, is_denial: bool) -> BTreeSet<Action> {
        let same = SAME.into_iter().filter(|action| self.matches(action.name()));
        let different = DIFFERENT.into_iter().filter(|(_, name, denier)| {
            self.matches(name) || (is_denial && denier.is_some_and(|name| self.matches(name)))
        });
        // Another policy may allow what MinIO lacks, so a denial of `s3:*` must cover that too.
        let others = Action::ALL.iter().copied().filter(|action| !is_of_minio(*action));
        let others = others.filter(|action| is_denial && self.matches(action.name()));
        same.chain(different.map(|(action, ..)| action)).chain(others).collect()
    }

    /// Returns the patterns that name nothing which exists here, such as `admin:*`.
    pub(super) fn unknown(&self) -> impl Iterator<Item = &String> {
        let others = DIFFERENT.into_iter().flat_map(|(action, name, _)| [action.name(), name]);
        let known = SAME.into_iter().map(Action::name).chain(others);
        let known = known.chain([WITHOUT_EFFECT, "s3:DeleteBucketCors"]);
        self.included.iter().filter(move |pattern| !known.clone().any(|name| like(pattern, name)))
    }

    /// Returns whether MinIO applies the statement to one of its actions.
    pub(super) fn matches(&self, name: &str) -> bool {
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
    // `ends[n]` says whether the pattern so far matches the first n bytes of the name.
    let mut ends = vec![false; name.len() + 1];
    ends[0] = true;
    for symbol in pattern.bytes() {
        if symbol == b'*' {
            (1..ends.len()).for_each(|end| ends[end] |= ends[end - 1]);
            continue;
        }
        for (index, byte) in name.bytes().enumerate().rev() {
            ends[index + 1] = ends[index] && (symbol == b'?' || symbol == byte);
        }
        ends[0] = false;
    }
    ends[name.len()]
}

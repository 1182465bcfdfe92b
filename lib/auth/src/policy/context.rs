//! The input of a policy evaluation.
//!
//! The same statement can mean different things in a bucket policy and in a user's own policy, or
//! as a permission and as a denial. [`PolicyContext`] combines the query with these circumstances.

use crate::request::query::{AccessQuery, ServiceCall};

/// The request and the circumstances against which a policy is evaluated.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PolicyContext<'a> {
    pub(crate) question: &'a AccessQuery<'a>,
    /// The canonical id of the bucket's owner.
    pub(crate) owner: Option<&'a str>,
    /// The call of another service than S3, if the query stands for one.
    pub(crate) call: Option<&'a ServiceCall<'a>>,
    /// Whether a statement must name an IAM user or role itself, and not only its account.
    pub(crate) is_direct: bool,
    /// Whether the statements are denials.
    pub(crate) is_denial: bool,
    /// Whether the statements are denials of a bucket policy.
    pub(crate) is_bucket_denial: bool,
    /// Whether the policy is the requester's own, and not that of a bucket or a trust policy.
    pub(crate) is_own_policy: bool,
    /// Whether the query is about a snapshot. A bucket's permissions for everybody then do not
    /// count, and an object may be any version.
    pub(crate) is_snapshot: bool,
}

impl<'a> PolicyContext<'a> {
    pub(crate) fn new(question: &'a AccessQuery<'a>, owner: Option<&'a str>) -> Self {
        Self {
            question,
            owner,
            call: None,
            is_direct: false,
            is_denial: false,
            is_bucket_denial: false,
            is_own_policy: false,
            is_snapshot: false,
        }
    }

    /// Returns whether MinIO's reading of a policy counts. MinIO lacks our actions outside S3, so
    /// it can only deny them.
    pub(crate) fn has_minio_reading(&self) -> bool {
        self.call.is_none() && (self.is_denial || !self.question.action.is_outside_s3())
    }

    pub(crate) fn of_call(
        question: &'a AccessQuery<'a>,
        call: &'a ServiceCall<'a>,
        owner: &'a str,
    ) -> Self {
        Self { call: Some(call), ..Self::new(question, Some(owner)) }
    }
}

//! Bucket, identity and trust policies in AWS's policy language. A policy is parsed once, and then
//! evaluated without its JSON. In this diagram, each module depends on those to its left:
//!
//! ```text
//!   error, value <- key <- pattern <- condition <- statement <- parse, minio <- Policy
//! ```
//!
//! Invariants:
//! * An unknown action, condition key or other name never widens access. Where it could, the policy
//!   is rejected.
//! * Evaluation has a fixed CPU budget, whatever the policy and the request are (see `work`).
//!
//! `authorize` combines policies with ownership and ACLs.

mod claim;
mod condition;
mod context;
mod error;
mod json;
mod key;
pub(crate) mod minio;
pub(crate) mod parse;
mod pattern;
mod shared_issuer;
mod statement;
#[cfg(test)]
pub(crate) mod testing;
mod value;
mod warning;
mod work;

use std::collections::BTreeMap;
use std::sync::Arc;

use condition::{Condition, Dependence};
pub(crate) use context::PolicyContext;
pub use error::PolicyError;
use minio::MinioStatement;
use parse::PolicyKind;
pub(crate) use parse::is_member_name;
use statement::{ConditionMatch, NamedPrincipal, Statement};
pub(crate) use statement::{Effect, session_of};
pub use warning::PolicyWarning;
use wire::om::{PolicyDialect, PrincipalBinding};
pub(crate) use work::Batch;
use work::{BatchBudget, WorkBudget};

/// A parsed bucket, identity or trust policy. Evaluating it does no I/O.
#[derive(Debug, Clone)]
pub struct Policy {
    /// Empty unless it is a bucket policy.
    bucket: String,
    statements: Arc<[Statement]>,
    /// The same statements in MinIO's reading, if the policy has that dialect.
    minio: Option<Arc<[MinioStatement]>>,
    /// Whether `minio` can allow a request without AWS's reading. Unless the policy is a bucket's,
    /// `statements` then lacks the actions and the resources.
    is_minio_only: bool,
    is_public: bool,
    /// See [`Self::for_batch`].
    batch: Batch,
}

/// Whether a policy has a statement for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PolicyMatch {
    /// The position of the first statement that applies.
    Statement(usize),
    /// None applies.
    Nothing,
    /// It depends on the object or on what the request sets of it, which the query does not include
    /// yet.
    Unknown,
    /// The evaluation was aborted, because it exceeded its work budget.
    TooCostly,
}

impl Policy {
    /// Parses the document of a policy for this bucket. Rejects a document that is not fully
    /// understood.
    pub fn parse(document: &[u8], bucket: &str) -> Result<Self, PolicyError> {
        Self::of_kind(document, PolicyKind::Bucket(bucket))
    }

    /// Like [`Self::parse`], for a policy of a user, group, role or session.
    pub fn parse_identity(document: &str) -> Result<Self, PolicyError> {
        Self::of_kind(document.trim_start().as_bytes(), PolicyKind::Identity)
    }

    /// Like [`Self::parse_identity`], in the dialect that is stored with the policy.
    pub fn parse_stored(document: &str, dialect: PolicyDialect) -> Result<Self, PolicyError> {
        if dialect == PolicyDialect::MinioOnly {
            let (for_aws, statements) = minio::only::parse(document)?;
            let minio = Some(statements.into());
            return Ok(Self { minio, is_minio_only: true, ..Self::parse_identity(&for_aws)? });
        }
        let policy = Self::parse_identity(document)?.in_dialect(dialect, document);
        policy.ok_or_else(|| PolicyError::new("This policy contains invalid Json"))
    }

    /// Like [`Self::parse`], for the trust policy of a role.
    pub fn parse_trust(document: &str) -> Result<Self, PolicyError> {
        Self::of_kind(document.trim_start().as_bytes(), PolicyKind::Trust)
    }

    /// Like [`Self::parse_trust`], for a policy that is about to be stored. Also rejects one that
    /// trusts other customers of a shared issuer, or tests the claims of the wrong provider. As on
    /// AWS, stored policies are not evaluated again.
    pub fn parse_new_trust(document: &str) -> Result<Self, PolicyError> {
        let policy = Self::parse_trust(document)?;
        policy.statements.iter().try_for_each(shared_issuer::check)?;
        claim::check_providers(&policy.statements)?;
        Ok(policy)
    }

    fn of_kind(document: &[u8], kind: PolicyKind<'_>) -> Result<Self, PolicyError> {
        let statements = parse::parse(document, kind)?;
        let (bucket, is_public) = match kind {
            PolicyKind::Bucket(bucket) => (bucket, is_public(&statements)),
            PolicyKind::Identity | PolicyKind::Trust => ("", false),
        };
        Ok(Self {
            bucket: bucket.to_owned(),
            statements: statements.into(),
            minio: None,
            is_minio_only: false,
            is_public,
            batch: Batch::default(),
        })
    }

    /// Returns the policy in a dialect. `document` is the text that it was parsed from. What it
    /// denies in AWS's reading stays denied.
    pub fn in_dialect(self, dialect: PolicyDialect, document: &str) -> Option<Self> {
        Some(match dialect {
            PolicyDialect::Aws => self,
            PolicyDialect::Minio | PolicyDialect::MinioOnly => {
                let is_of_bucket = !self.bucket.is_empty();
                let minio = minio::parse(document.trim_start().as_bytes(), is_of_bucket)?;
                let is_minio_only = is_of_bucket && dialect == PolicyDialect::MinioOnly;
                Self { minio: Some(minio.into()), is_minio_only, ..self }
            }
        })
    }

    /// Returns the policy with the ids of the users and roles that it names. Without them it allows
    /// these nothing.
    #[must_use]
    pub fn bound_to(mut self, bindings: &[PrincipalBinding]) -> Self {
        let by_name: BTreeMap<_, _> = bindings.iter().map(|it| (&it.name, it)).collect();
        let statements = Arc::make_mut(&mut self.statements).iter_mut();
        for principal in statements.flat_map(|statement| &mut statement.principals.list) {
            if let NamedPrincipal::Member(member) = principal
                && let Some(binding) = by_name.get(&member.name)
            {
                member.clone_from(binding);
            }
        }
        self
    }

    /// Returns whether a statement allows or denies actions of the admin API by their names. A
    /// policy with MinIO's meaning has none of our names.
    pub fn names_admin_actions(&self) -> bool {
        !self.is_minio_only
            && self.statements.iter().any(|statement| !statement.admin_calls.is_empty())
    }

    /// Returns a warning for each unknown S3 action, and for each statement with an unknown
    /// condition key.
    pub fn warnings(&self) -> impl Iterator<Item = PolicyWarning<'_>> {
        let statements = self.statements.iter().enumerate();
        statements.flat_map(|(position, statement)| PolicyWarning::of(position, statement))
    }

    /// Returns the name of the bucket that the policy was parsed for.
    pub(crate) fn bucket(&self) -> &str {
        &self.bucket
    }

    /// Returns the same policy for the queries of one request about this many keys. The queries may
    /// differ only in action, key, version, ETag and object. Conditions on anything else are
    /// evaluated once, and all keys share a limit of work.
    #[must_use]
    pub fn for_batch(&self, keys: usize) -> Self {
        Self { batch: Batch::of(keys), ..self.clone() }
    }

    /// Returns whether the caller should let other tasks run before it asks about the next key of a
    /// batch.
    pub fn take_pause(&self) -> bool {
        self.batch.lock().is_some_and(|mut batch| batch.take_pause())
    }

    /// Returns whether the policy is public by AWS's definition: whether it allows access to more
    /// than fixed users, accounts, addresses or networks.
    pub fn is_public(&self) -> bool {
        self.is_public
    }

    /// Returns the ids of the accounts that the policy names, with repetitions.
    pub fn accounts(&self) -> impl Iterator<Item = &str> {
        let principals = self.statements.iter().flat_map(|statement| &statement.principals.list);
        principals.filter_map(|principal| match principal {
            NamedPrincipal::Account(name) => Some(name.as_str()),
            _ => None,
        })
    }

    /// Returns the ARNs of the OpenID Connect providers that a trust policy names.
    pub fn providers(&self) -> impl Iterator<Item = &str> {
        let principals = self.statements.iter().flat_map(|statement| &statement.principals.list);
        principals.filter_map(|principal| match principal {
            NamedPrincipal::Provider(arn) => Some(arn.as_str()),
            _ => None,
        })
    }

    /// Returns the `Sid` of the statement at this position, if it has one.
    pub fn sid(&self, position: usize) -> Option<&str> {
        self.statements.get(position)?.sid.as_deref()
    }

    /// Finds the first statement with this effect that applies to a request.
    pub(crate) fn find(&self, effect: Effect, context: &PolicyContext<'_>) -> PolicyMatch {
        Self::find_in(std::slice::from_ref(self), effect, context, &self.batch).1
    }

    /// Like [`Self::find`] for several policies, which share one limit of work. Also returns the
    /// position of the policy with the statement.
    pub(crate) fn find_in(
        policies: &[Self],
        effect: Effect,
        context: &PolicyContext<'_>,
        batch: &Batch,
    ) -> (usize, PolicyMatch) {
        let mut batch = batch.lock();
        if batch.as_ref().is_some_and(|batch| batch.is_exceeded()) {
            return (0, PolicyMatch::TooCostly);
        }

        let mut work = WorkBudget::default();
        let mut found = (0, PolicyMatch::Nothing);
        for (position, policy) in policies.iter().enumerate() {
            // A user from MinIO can have many more policies, so each has a limit of its own.
            if policy.minio.is_some() && !work.is_exceeded() {
                let done = std::mem::take(&mut work);
                batch.iter_mut().for_each(|batch| batch.add(&done));
            }
            match policy.find_within(position, effect, context, &work, batch.as_deref_mut()) {
                PolicyMatch::Nothing => {}
                PolicyMatch::Unknown => found.1 = PolicyMatch::Unknown,
                decided => {
                    found = (position, decided);
                    break;
                }
            }
        }

        if let Some(batch) = &mut batch {
            batch.add(&work);
        }
        found
    }

    /// Returns whether one of the policies may allow something in the query's bucket.
    pub(crate) fn any_concerns_bucket(policies: &[Self], context: &PolicyContext<'_>) -> bool {
        let work = WorkBudget::default();
        policies.iter().any(|policy| {
            let mut statements = policy.statements.iter();
            match policy.minio.as_ref().filter(|_| policy.is_minio_only) {
                Some(minio) => minio.iter().zip(statements).any(|(statement, on_aws)| {
                    on_aws.effect == Effect::Allow && statement.concerns_bucket(context, &work)
                }),
                None => statements.any(|statement| statement.concerns_bucket(context, &work)),
            }
        })
    }

    /// `number` is the position of this policy among those that share the batch.
    fn find_within(
        &self,
        number: usize,
        effect: Effect,
        context: &PolicyContext<'_>,
        work: &WorkBudget,
        mut batch: Option<&mut BatchBudget>,
    ) -> PolicyMatch {
        let is_denial = effect == Effect::Deny;
        let is_bucket_denial = is_denial && !self.bucket.is_empty();
        let context = &PolicyContext { is_denial, is_bucket_denial, ..*context };

        // Unless MinIO's reading of a bucket policy allows the request alone, both readings must
        // agree.
        let mut alone = PolicyMatch::Nothing;
        if let Some(minio) = &self.minio
            && self.is_minio_only
            && context.has_minio_reading()
            && !is_bucket_denial
        {
            alone = minio::find(minio, &self.statements, effect, context, work);
            if self.bucket.is_empty() || matches!(alone, PolicyMatch::Statement(_)) {
                return if work.is_exceeded() { PolicyMatch::TooCostly } else { alone };
            }
        }

        let mut found = PolicyMatch::Nothing;
        for (position, statement) in self.statements.iter().enumerate() {
            if statement.effect != effect || !statement.is_about(context, work) {
                continue;
            }

            let evaluate = || statement.holds(Dependence::Request, context, work);
            let common = match &mut batch {
                Some(batch) => *batch
                    .common
                    .entry((number, position, context.question.action))
                    .or_insert_with(evaluate),
                None => evaluate(),
            };
            if common == ConditionMatch::No {
                continue;
            }
            match (common, statement.holds(Dependence::Object, context, work)) {
                (_, ConditionMatch::No) => {}
                (ConditionMatch::Yes, ConditionMatch::Yes) => {
                    found = PolicyMatch::Statement(position);
                    break;
                }
                _ => found = PolicyMatch::Unknown,
            }
        }

        match self.restrict_to_minio(found, effect, context, work) {
            _ if work.is_exceeded() => PolicyMatch::TooCostly,
            PolicyMatch::Nothing => alone,
            found => found,
        }
    }

    /// Joins what was `found` in AWS's reading with MinIO's reading, if the policy has that one. An
    /// `Allow` needs both, and a `Deny` only one.
    fn restrict_to_minio(
        &self,
        found: PolicyMatch,
        effect: Effect,
        context: &PolicyContext<'_>,
        work: &WorkBudget,
    ) -> PolicyMatch {
        let is_decided = match effect {
            Effect::Allow => found == PolicyMatch::Nothing,
            Effect::Deny => matches!(found, PolicyMatch::Statement(_)),
        };
        let Some(minio) =
            self.minio.as_ref().filter(|_| !is_decided && context.has_minio_reading())
        else {
            return found;
        };

        let mut is_unknown = false;
        for (position, (statement, on_aws)) in minio.iter().zip(&*self.statements).enumerate() {
            if on_aws.effect != effect {
                continue;
            }
            match (statement.applies(on_aws, context, work), effect) {
                (ConditionMatch::Yes, Effect::Allow) => return found,
                (ConditionMatch::Yes, Effect::Deny) => return PolicyMatch::Statement(position),
                (ConditionMatch::Unknown, _) => is_unknown = true,
                (ConditionMatch::No, _) => {}
            }
        }
        match effect {
            _ if is_unknown => PolicyMatch::Unknown,
            Effect::Allow => PolicyMatch::Nothing,
            Effect::Deny => found,
        }
    }
}

/// Returns whether statements give access to others than fixed users, accounts, addresses or
/// networks.
fn is_public(statements: &[Statement]) -> bool {
    let mut networks = Vec::new();
    for statement in statements.iter().filter(|statement| statement.is_for_everybody()) {
        let limits = statement.conditions.iter().filter(|condition| condition.fixes_origin());
        match limits.map(Condition::networks).min_by_key(|ranges| ranges.len()) {
            Some(ranges) => networks.extend(ranges),
            None => return true,
        }
    }
    !condition::are_narrow(&networks)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::action::Action;

    fn policy(statement: &str) -> Policy {
        let text = format!(
            r#"{{"Version":"2012-10-17","Statement":[
                {{"Sid":"private","Effect":"Allow","Principal":{{"AWS":"friend"}},"Action":"s3:*",
                "Resource":"arn:aws:s3:::bucket"}},
                {{"Action":"s3:PutObject","Resource":"arn:aws:s3:::bucket/*",{statement}}}
            ]}}"#
        );
        Policy::parse(text.as_bytes(), "bucket")
            .unwrap_or_else(|error| panic!("{statement}: {error}"))
    }

    #[test]
    fn a_policy_is_public_unless_it_names_fixed_origins() {
        for (statement, is_public) in [
            (r#""Effect":"Allow","Principal":"*""#, true),
            (r#""Effect":"Allow","Principal":{"AWS":["a","*"]}"#, true),
            (r#""Effect":"Allow","Principal":{"AWS":"a"}"#, false),
            (r#""Effect":"Allow","Principal":{"Service":"cloudtrail.amazonaws.com"}"#, false),
            (r#""Effect":"Deny","Principal":"*""#, false),
        ] {
            assert_eq!(policy(statement).is_public(), is_public, "{statement}");
        }

        for (condition, is_public) in [
            (r#""StringLike":{"aws:SourceVpc":"vpc-*"}"#, true),
            (r#""StringEquals":{"aws:SourceVpc":"vpc-91237329"}"#, false),
            (r#""StringLike":{"aws:SourceVpc":"vpc-91237329"}"#, false),
            (r#""StringNotEquals":{"aws:SourceVpc":"vpc-91237329"}"#, true),
            (r#""StringEqualsIfExists":{"aws:SourceVpc":"vpc-91237329"}"#, true),
            (r#""ForAllValues:StringEquals":{"aws:SourceVpc":"vpc-91237329"}"#, true),
            (r#""ForAnyValue:StringEquals":{"aws:SourceVpc":"vpc-91237329"}"#, false),
            (r#""StringEquals":{"aws:userid":"${aws:username}"}"#, true),
            (r#""StringEquals":{"aws:userid":["a","b"]}"#, false),
            (r#""ArnLike":{"aws:PrincipalArn":"arn:aws:iam::a:user/*"}"#, true),
            (r#""ArnLike":{"aws:PrincipalArn":"arn:aws:iam::a:user/a"}"#, false),
            (r#""StringEquals":{"aws:Referer":"http://example.org/"}"#, true),
            (r#""StringEquals":{"s3:x-amz-server-side-encryption-aws-kms-key-id":"k"}"#, true),
            (r#""Bool":{"aws:SecureTransport":"true"}"#, true),
            (r#""IpAddress":{"aws:SourceIp":"10.0.0.0/32"}"#, false),
            (r#""IpAddress":{"aws:SourceIp":"10.0.0.0/8"}"#, false),
            (r#""IpAddress":{"aws:SourceIp":["10.0.0.0/8","0.0.0.0/1"]}"#, true),
            (r#""IpAddress":{"aws:SourceIp":"2001:db8::/32"}"#, false),
            (r#""IpAddress":{"aws:SourceIp":"2001::/16"}"#, true),
            (r#""NotIpAddress":{"aws:SourceIp":"10.0.0.0/8"}"#, true),
            (
                r#""IpAddress":{"aws:SourceIp":"0.0.0.0/0"},"StringEquals":{"aws:SourceVpce":"a"}"#,
                false,
            ),
        ] {
            let statement =
                format!(r#""Effect":"Allow","Principal":"*","Condition":{{{condition}}}"#);
            assert_eq!(policy(&statement).is_public(), is_public, "{condition}");
        }
    }

    #[test]
    fn a_policy_tells_its_users_and_the_names_of_its_statements() {
        let policy = policy(r#""Effect":"Deny","NotPrincipal":{"AWS":["a","b"],"Service":"s"}"#);
        assert_eq!(policy.accounts().collect::<Vec<_>>(), ["friend", "a", "b"]);
        assert_eq!((policy.sid(0), policy.sid(1), policy.sid(2)), (Some("private"), None, None));
    }

    #[test]
    fn damaged_documents_are_refused_or_work() {
        let document = br#"{"Version":"2012-10-17","Statement":[{"Effect":"Deny",
        "NotPrincipal":{"AWS":
            "arn:aws:iam::a:user/a"},"Action":["s3:Get*","s3:ListBucket"],
            "Resource":["arn:aws:s3:::bucket",
            "arn:aws:s3:::b*/${aws:username}*?x*"],"Condition":{"ForAnyValue:ArnLikeIfExists":
            {"aws:PrincipalArn":"arn:aws:iam::${aws:userid, 'a'}:user/*"},
            "NotIpAddress":{"aws:SourceIp":
            "10.0.0.0/8"},"DateLessThan":{"aws:CurrentTime":"2013-05-25"}}}]}"#;

        let context = testing::context(Action::ListBucket);
        let judge = |document: &[u8]| {
            Some(Policy::parse(document, "bucket").ok()?.find(Effect::Deny, &context))
        };
        assert_eq!(judge(document), Some(PolicyMatch::Statement(0)));

        let mut verdicts = [0; 2];
        for at in 0..document.len() {
            for byte in *b"\"'{}[]:,/$*?9 \\\xc3" {
                let mut damaged = document.to_vec();
                damaged[at] = byte;
                verdicts[usize::from(judge(&damaged).is_some())] += 1;
            }
        }
        assert!(verdicts.iter().all(|count| *count > 100), "{verdicts:?}");
    }

    /// Returns a policy that denies if the key is like one of the patterns.
    fn denying(key: &str, patterns: &[String]) -> Policy {
        let text = format!(
            r#"{{"Version":"2012-10-17","Statement":{{"Effect":"Deny","Principal":"*",
            "Action":"s3:*",
            "Resource":"arn:aws:s3:::bucket*",
            "Condition":{{"StringLike":{{"{key}":{patterns:?}}}}}}}}}"#
        );
        Policy::parse(text.as_bytes(), "bucket").unwrap()
    }

    /// Evaluates a policy for a question with this text as its prefix and its version.
    fn find_for(policy: &Policy, action: Action, text: &str) -> PolicyMatch {
        let mut question = testing::question(action);
        (question.listing.prefix, question.version_id) = (Some(text), Some(text));
        policy.find(Effect::Deny, &PolicyContext::new(&question, None))
    }

    #[test]
    fn a_costly_evaluation_is_given_up() {
        for (key, pattern, count) in [
            ("s3:prefix", "*ab*", 256),
            ("s3:prefix", "*?b*", 85),
            ("aws:username", "${s3:prefix}", 200),
        ] {
            let policy = denying(key, &vec![pattern.to_owned(); count]);
            assert_eq!(
                find_for(&policy, Action::ListBucket, &"a".repeat(1024)),
                PolicyMatch::Nothing,
                "{pattern}"
            );
            assert_eq!(
                find_for(&policy, Action::ListBucket, &"a".repeat(30_000)),
                PolicyMatch::TooCostly,
                "{pattern}"
            );
        }
    }

    #[test]
    fn a_batch_evaluates_common_conditions_once() {
        let policy = denying("s3:prefix", &[format!("*{}b*", "?".repeat(250))]).for_batch(64);
        for key in 0..64 {
            assert_eq!(
                find_for(&policy, Action::ListBucket, &"a".repeat(32_000)),
                PolicyMatch::Nothing
            );
            assert_eq!(policy.take_pause(), key == 0);
        }
    }

    #[test]
    fn the_keys_of_a_batch_have_their_own_answers_and_one_limit() {
        let policy = denying("s3:versionid", &vec!["*ab*".to_owned(); 256]).for_batch(8);
        let find = |version: &str| find_for(&policy, Action::DeleteObjectVersion, version);
        assert_eq!([find("a"), find("ab")], [PolicyMatch::Nothing, PolicyMatch::Statement(0)]);

        let found = [(); 6].map(|()| find(&"a".repeat(1800)));
        assert_eq!((found[0], found[5]), (PolicyMatch::Nothing, PolicyMatch::TooCostly));
    }
}

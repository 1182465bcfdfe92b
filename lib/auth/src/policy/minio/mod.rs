//! Evaluates a policy by MinIO's rules, for policies that are marked as written for MinIO.
//!
//! The same JSON means different things in MinIO and on AWS. In MinIO, for example, a `Deny` for
//! `s3:GetObject` also covers old versions, and a bucket policy grants nothing to signed requests.
//! Evaluating a migrated policy only by AWS's rules could therefore expose data. So it is evaluated
//! by both sets of rules, which the code calls *readings*. A request is allowed only if both allow
//! it, and denied if either denies it.
//!
//! In two cases MinIO's reading alone decides which actions and resources match: for policies
//! created through MinIO's own APIs (see `only`), and for anonymous requests under a bucket policy
//! that was stored in MinIO drop-in mode.
//!
//! Invariants:
//! * MinIO takes condition values from raw headers and query parameters, which clients can forge.
//!   Such a condition never grants access unless it also holds in AWS's reading.
//! * MinIO's reading applies only to S3 requests, because MinIO has no IAM API and a different
//!   admin API.

pub(crate) mod actions;
mod condition;
mod glob;
pub(crate) mod only;

use self::actions::ActionPatterns;
use self::condition::{MinioCondition, substitute};
use super::PolicyMatch;
use super::context::PolicyContext;
use super::json::Json;
use super::statement::{ConditionMatch, Effect, S3_ARN, Statement};
use super::work::WorkBudget;
use crate::request::action::{Action, ActionScope, ActionSet};
use crate::request::query::{AccessQuery, Requester};

/// What MinIO reads in a statement.
#[derive(Debug)]
pub(super) struct MinioStatement {
    actions: ActionSet,
    /// The patterns in its resources, without the prefix of their ARNs.
    paths: Vec<String>,
    has_not_resource: bool,
    /// Whether it belongs to the policy of a bucket.
    is_of_bucket: bool,
    /// Its conditions, in the order of [`Statement::conditions`].
    conditions: Vec<MinioCondition>,
}

/// Reads the statements of a document that AWS's parser has accepted, in the same order.
pub(super) fn parse(document: &[u8], is_of_bucket: bool) -> Option<Vec<MinioStatement>> {
    let json: Json = serde_json::from_slice(document).ok()?;
    let parse = |statement| MinioStatement::parse(statement, is_of_bucket);
    Some(match element(&json, "Statement")? {
        Json::List(statements) => statements.iter().map(parse).collect(),
        statement => vec![parse(statement)],
    })
}

/// Finds the first statement with this effect that applies to a request by MinIO's actions and
/// resources alone.
pub(super) fn find(
    statements: &[MinioStatement],
    on_aws: &[Statement],
    effect: Effect,
    context: &PolicyContext<'_>,
    work: &WorkBudget,
) -> PolicyMatch {
    let mut found = PolicyMatch::Nothing;
    for (position, (statement, on_aws)) in statements.iter().zip(on_aws).enumerate() {
        if on_aws.effect == effect {
            match statement.applies_alone(on_aws, context, work) {
                ConditionMatch::Yes => return PolicyMatch::Statement(position),
                ConditionMatch::Unknown => found = PolicyMatch::Unknown,
                ConditionMatch::No => {}
            }
        }
    }
    found
}

/// Returns whether a string has a variable other than `aws:username` or `aws:userid`.
fn has_unverified_variable(text: &str) -> bool {
    text.split("${")
        .skip(1)
        .any(|rest| !rest.starts_with("aws:username}") && !rest.starts_with("aws:userid}"))
}

fn elements(json: Option<&Json>) -> &[(String, Json)] {
    match json {
        Some(Json::Object(elements)) => elements,
        _ => &[],
    }
}

fn element<'a>(json: &'a Json, name: &str) -> Option<&'a Json> {
    elements(Some(json)).iter().find(|(other, _)| other == name).map(|(_, value)| value)
}

fn texts(json: Option<&Json>) -> Vec<String> {
    json.and_then(Json::texts).into_iter().flatten().map(str::to_owned).collect()
}

/// Returns whether an anonymous request changes a retention. MinIO rejects that whatever the policy
/// says, except as a part of an upload.
fn is_anonymous_retention(question: &AccessQuery<'_>) -> bool {
    let has_lock_header = |head: &http::request::Parts| {
        head.headers.contains_key("x-amz-object-lock-mode")
            && condition::parameter(head.uri.query().unwrap_or(""), "retention").is_none()
    };
    question.action == Action::PutObjectRetention
        && question.requester == Requester::Anonymous
        && !question.conditions.head.is_some_and(has_lock_header)
}

impl MinioStatement {
    fn parse(json: &Json, is_of_bucket: bool) -> Self {
        let list = |name| texts(element(json, name));
        let patterns = ActionPatterns { included: list("Action"), excluded: list("NotAction") };
        let is_denial = list("Effect") == ["Deny"];

        let (included, excluded) = (list("Resource"), list("NotResource"));
        let path =
            |arn: &String| Some(arn.strip_prefix(S3_ARN).or((arn == "*").then_some("*"))?.into());

        let mut conditions = Vec::new();
        for (operator, keys) in elements(element(json, "Condition")) {
            conditions.extend(elements(Some(keys)).iter().map(|(key, wanted)| MinioCondition {
                operator: operator.clone(),
                key: key.clone(),
                wanted: texts(Some(wanted)),
            }));
        }

        let outside_s3 =
            ActionSet::denied_outside_s3(|name| is_denial && patterns.matches_in_any_case(name));
        Self {
            actions: ActionSet::of(|action| patterns.decides(action, is_denial)).union(outside_s3),
            paths: included.iter().chain(&excluded).filter_map(path).collect(),
            has_not_resource: !excluded.is_empty(),
            is_of_bucket,
            conditions,
        }
    }

    /// Evaluates whether it applies to a request. `on_aws` is the same statement in AWS's reading.
    pub(super) fn applies(
        &self,
        on_aws: &Statement,
        context: &PolicyContext<'_>,
        work: &WorkBudget,
    ) -> ConditionMatch {
        // MinIO ignores a bucket's policy if the request is signed. Here its denials still hold.
        let is_ignored =
            self.is_of_bucket && matches!(context.question.requester, Requester::User(_));
        let is_never_allowed = is_ignored || is_anonymous_retention(context.question);
        if (is_never_allowed && on_aws.effect == Effect::Allow)
            || !self.actions.contains(context.question.action)
            || !on_aws.names_requester(context)
            || !self.names_resource(context, work)
        {
            return ConditionMatch::No;
        }

        on_aws.all_hold(context, |position, on_aws| match is_ignored {
            true => on_aws.result(context, work),
            false => self.conditions.get(position)?.holds(on_aws, context, work),
        })
    }

    /// Like [`Self::applies`], but AWS's reading of the actions and resources does not count.
    fn applies_alone(
        &self,
        on_aws: &Statement,
        context: &PolicyContext<'_>,
        work: &WorkBudget,
    ) -> ConditionMatch {
        if !self.actions.contains(context.question.action)
            || (self.is_of_bucket && !self.is_for_anonymous(on_aws, context))
            || !self.covers_resource(on_aws.effect, context, work)
        {
            return ConditionMatch::No;
        }

        // If one reading has this result, the other one does not count.
        let stricter = Some(on_aws.effect == Effect::Deny);
        on_aws.all_hold(context, |position, on_aws| {
            let condition = self.conditions.get(position)?;
            let holds = condition.holds(on_aws, context, work);
            // Such a condition is why the block of public access lets the policy pass.
            let keeps_private = self.is_of_bucket && on_aws.fixes_origin();
            if holds == stricter || (!keeps_private && condition.is_verified(on_aws, context, work))
            {
                return holds;
            }
            let other = on_aws.result(context, work);
            if other == stricter { other } else { holds.and(other) }
        })
    }

    /// Returns whether the request has no signature, and this statement of a bucket's policy can
    /// allow it by MinIO's rules.
    fn is_for_anonymous(&self, on_aws: &Statement, context: &PolicyContext<'_>) -> bool {
        context.question.requester == Requester::Anonymous
            && on_aws.names_requester(context)
            && !is_anonymous_retention(context.question)
            && !self.paths.iter().any(|path| path.contains("${"))
    }

    /// Returns whether it names an action, and the query's bucket or an object in it.
    pub(super) fn concerns_bucket(&self, context: &PolicyContext<'_>, work: &WorkBudget) -> bool {
        let bucket = context.question.bucket.unwrap_or("");
        let concerns = |path: &String| {
            let path = substitute(path, context, work);
            glob::matches(path.split('/').next().unwrap_or(""), bucket, work)
        };
        let in_bucket = ActionSet::of(|action| action.scope() != ActionScope::Service);
        !self.actions.intersection(in_bucket).is_empty()
            && self.paths.iter().any(concerns) != self.has_not_resource
    }

    /// Like [`Self::names_resource`], but the exact key also counts where it restricts. MinIO drops
    /// a key's leading slashes, and its objects have no ACLs that could open them.
    fn covers_resource(
        &self,
        effect: Effect,
        context: &PolicyContext<'_>,
        work: &WorkBudget,
    ) -> bool {
        let (question, is_denial) = (context.question, effect == Effect::Deny);
        let is_named = self.names_resource(context, work);
        let sets_acl =
            matches!(question.action, Action::PutObjectAcl | Action::PutObjectVersionAcl);
        let key = question.key.filter(|key| {
            question.action.scope() == ActionScope::Object
                && (key.starts_with('/') || (is_denial && sets_acl))
        });
        let Some(key) = key.filter(|_| is_named != is_denial) else { return is_named };

        let resource = format!("{}/{key}", question.bucket.unwrap_or(""));
        let matches =
            |path: &String| glob::matches(&substitute(path, context, work), &resource, work);
        self.paths.iter().any(matches) != self.has_not_resource
    }

    fn names_resource(&self, context: &PolicyContext<'_>, work: &WorkBudget) -> bool {
        let question = context.question;
        let bucket = question.bucket.unwrap_or("");
        let is_of_object = question.action.scope() == ActionScope::Object
            && !actions::is_about_object_acl(question.action);
        let resource = match question.key.filter(|_| is_of_object) {
            Some(key) => format!("{bucket}/{}", key.trim_start_matches('/')),
            None if question.action == Action::ListAllMyBuckets => "/".to_owned(),
            None if self.is_of_bucket => bucket.to_owned(),
            None => format!("{bucket}/"),
        };

        let is_named = |path: &String| {
            let path = substitute(path, context, work);
            path == resource.trim_end_matches('/') || glob::matches(&path, &resource, work)
        };
        self.paths.iter().any(is_named) != self.has_not_resource
    }
}

//! A parsed policy statement, and the check whether it applies to a request.

use wire::om::PrincipalBinding;

use super::condition::{Condition, Dependence};
use super::context::PolicyContext;
use super::key::ConditionKey;
use super::pattern::Pattern;
use super::work::WorkBudget;
use crate::request::action::{ActionScope, ActionSet};
use crate::request::identity::UserIdentity;

/// The prefix of the ARNs of buckets and objects.
pub(super) const S3_ARN: &str = "arn:aws:s3:::";

/// What a statement does with the requests that it applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    Allow,
    Deny,
}

#[derive(Debug, Clone)]
pub(super) struct Statement {
    /// Its name, if it has one.
    pub(super) sid: Option<String>,
    pub(super) effect: Effect,
    pub(super) principals: PolicyElement<NamedPrincipal>,
    /// The S3 actions that it is about.
    pub(super) actions: ActionSet,
    /// The actions of other services that it is about, in lower case.
    pub(super) calls: PolicyElement<Pattern>,
    /// Those of `calls` that are written with the prefix of the admin API. Only these allow its
    /// actions, so that neither `*` nor `NotAction` does.
    pub(super) admin_calls: Vec<Pattern>,
    /// The listed names that look like S3 actions but are unknown.
    pub(super) unknown_actions: Vec<String>,
    pub(super) resources: PolicyElement<Resource>,
    pub(super) conditions: Vec<Condition>,
}

/// An element such as `Principal`, or its opposite such as `NotPrincipal`.
#[derive(Debug, Clone)]
pub(super) struct PolicyElement<T> {
    /// Whether it means all others.
    pub(super) is_negated: bool,
    pub(super) list: Vec<T>,
}

impl<T> PolicyElement<T> {
    fn includes(&self, is_meant: impl FnMut(&T) -> bool) -> bool {
        self.list.iter().any(is_meant) != self.is_negated
    }
}

/// Who a statement is about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum NamedPrincipal {
    /// Everybody, with or without a signature.
    Everybody,
    /// The account with this canonical or twelve-digit id.
    Account(String),
    /// An IAM user, role or session. Its id is empty until the policy is bound.
    Member(PrincipalBinding),
    /// The users of the OpenID Connect provider with this ARN.
    Provider(String),
    /// The service of AWS with this name.
    Service(String),
}

/// What a statement is about.
#[derive(Debug, Clone)]
pub(super) enum Resource {
    /// The bucket.
    Bucket,
    /// Objects whose key matches.
    Objects(Pattern),
    /// A pattern with a wildcard in the bucket's name. It is compared with `bucket` and
    /// `bucket/key`.
    Path(Pattern),
    /// In the policy of a user: the bucket with this name, or its objects whose key matches.
    InBucket(String, Option<Pattern>),
    /// Every resource of every service.
    Everything,
    /// A pattern that is compared with the whole ARN.
    Arn(Pattern),
}

/// Whether a statement applies to a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConditionMatch {
    Yes,
    No,
    /// It depends on what the query does not include yet.
    Unknown,
}

impl Statement {
    /// Returns whether it names the action, the requester and the resource of a request.
    pub(super) fn is_about(&self, context: &PolicyContext<'_>, work: &WorkBudget) -> bool {
        let has_action = match context.call {
            None => self.actions.contains(context.question.action),
            Some(call) => {
                let action = call.action.to_ascii_lowercase();
                let is_named = |pattern: &Pattern| pattern.matches(&action, context, work);
                if call.is_admin_action() && self.effect == Effect::Allow {
                    self.admin_calls.iter().any(is_named)
                } else {
                    self.calls.includes(is_named)
                }
            }
        };

        // IAM's names are case-insensitive, so another spelling must not get around a restriction.
        let restricts = (self.effect == Effect::Deny) != self.resources.is_negated;
        let names_resource = |resource: &Resource| match (resource, context.call) {
            _ if self.has_unsafe_variable(resource, context, work) => restricts,
            (Resource::Arn(pattern), Some(call)) if restricts => {
                pattern.matches_in_any_case(call.resource, context, work)
            }
            _ => resource.matches(context, work),
        };

        has_action && self.names_requester(context) && self.resources.includes(names_resource)
    }

    /// Returns whether a resource has a variable that must not widen access. The resource then
    /// matches everything where it restricts, and nothing where it grants.
    fn has_unsafe_variable(
        &self,
        resource: &Resource,
        context: &PolicyContext<'_>,
        work: &WorkBudget,
    ) -> bool {
        // A `Deny` for one user's folder must not apply to all users who lack that claim.
        let is_plain_denial = self.effect == Effect::Deny && !self.resources.is_negated;
        resource.pattern().is_some_and(|pattern| {
            pattern.variables().any(|key| key.is_opaque(context, work))
                || (!is_plain_denial && pattern.has_unsafe_claim(context))
        })
    }

    /// Returns the names of its condition keys and variables that are unsupported.
    pub(super) fn unsupported_keys(&self) -> impl Iterator<Item = &str> {
        let patterns = self.resources.list.iter().filter_map(Resource::pattern);
        let of_conditions = self.conditions.iter().flat_map(Condition::keys);
        let keys = patterns.flat_map(Pattern::variables).chain(of_conditions);
        keys.filter_map(ConditionKey::unsupported_name)
    }

    /// Returns whether its principals include the requester.
    pub(super) fn names_requester(&self, context: &PolicyContext<'_>) -> bool {
        if context.is_snapshot && !context.is_own_policy && self.is_for_everybody() {
            return false;
        }
        // `NotPrincipal` with an account exempts its root, and none of its users. An exemption is a
        // grant, so it is not for a new holder of the name either.
        let is_direct = context.is_direct || self.principals.is_negated;
        let is_denial = self.effect == Effect::Deny && !self.principals.is_negated;
        self.principals.includes(|principal| principal.includes(context, is_direct, is_denial))
    }

    /// Returns whether it may allow an S3 action on the query's bucket or on an object in it.
    pub(super) fn concerns_bucket(&self, context: &PolicyContext<'_>, work: &WorkBudget) -> bool {
        let bucket = context.question.bucket.unwrap_or("");
        let in_bucket = ActionSet::of(|action| action.scope() != ActionScope::Service);
        let concerns = |resource: &Resource| match resource {
            Resource::InBucket(name, _) => name == bucket,
            Resource::Path(pattern) => [bucket.to_owned(), format!("{bucket}/")]
                .iter()
                .any(|path| pattern.matches(path, context, work)),
            other => other.matches(context, work),
        };
        self.effect == Effect::Allow
            && !self.actions.intersection(in_bucket).is_empty()
            && self.resources.includes(concerns)
    }

    /// Evaluates whether a request satisfies those of its conditions that have this dependence.
    pub(super) fn holds(
        &self,
        dependence: Dependence,
        context: &PolicyContext<'_>,
        work: &WorkBudget,
    ) -> ConditionMatch {
        self.all_hold(context, |_, condition| match condition.dependence == dependence {
            true => condition.result(context, work),
            false => Some(true),
        })
    }

    /// Joins the results of its conditions. `evaluate` gets each with its position, and returns
    /// `None` if the result is not known yet. AWS's and MinIO's readings both go through this, so
    /// rules that hold in both belong here.
    pub(super) fn all_hold(
        &self,
        context: &PolicyContext<'_>,
        mut evaluate: impl FnMut(usize, &Condition) -> Option<bool>,
    ) -> ConditionMatch {
        let is_any_version =
            context.is_snapshot && context.question.action.scope() == ActionScope::Object;

        let mut result = ConditionMatch::Yes;
        for (position, condition) in self.conditions.iter().enumerate() {
            // An object in a snapshot may be any version. So a condition on its version holds in
            // a denial, and never in a permission.
            let holds = match is_any_version && condition.keys().any(ConditionKey::is_version_id) {
                true => Some(self.effect == Effect::Deny),
                false => evaluate(position, condition),
            };
            match holds {
                Some(true) => {}
                Some(false) => return ConditionMatch::No,
                None => result = ConditionMatch::Unknown,
            }
        }
        result
    }

    /// Returns whether it allows something to everybody who satisfies its conditions.
    pub(super) fn is_for_everybody(&self) -> bool {
        self.effect == Effect::Allow
            && self.principals.includes(|principal| *principal == NamedPrincipal::Everybody)
    }

    /// Returns [`Pattern::passes`] of all its patterns.
    pub(super) fn passes(&self) -> usize {
        let patterns = self.resources.list.iter().filter_map(Resource::pattern);
        let of_resources: usize = patterns.map(Pattern::passes).sum();
        of_resources + self.conditions.iter().map(Condition::passes).sum::<usize>()
    }
}

impl NamedPrincipal {
    /// Returns whether it means the requester. If `is_direct` is set, an account means only its
    /// root.
    fn includes(&self, context: &PolicyContext<'_>, is_direct: bool, is_denial: bool) -> bool {
        let requester = context.question.requester;
        match (self, requester.user()) {
            // A trust policy for everybody does not admit every token of a provider.
            (Self::Everybody, user) => context.call.is_none() || user.is_some() || is_denial,
            (Self::Account(id), Some(user)) => {
                user.is_of_account(id) && !(is_direct && user.iam().is_some())
            }
            (Self::Member(binding), Some(user)) => is_member(binding, user, is_denial),
            (Self::Account(_) | Self::Member(_), None) => false,
            // A path in another case is another issuer.
            (Self::Provider(arn), _) => {
                context.call.and_then(|call| call.provider) == Some(arn.as_str())
            }
            (Self::Service(name), _) => requester.service() == Some(name),
        }
    }
}

/// Returns whether a principal is this user, its role or its session. A denial also holds for
/// whoever has the name now. Names are case-insensitive.
fn is_member(binding: &PrincipalBinding, user: &UserIdentity, is_denial: bool) -> bool {
    let Some(principal) = user.iam() else { return false };
    let arn = binding.former_arn.as_deref().unwrap_or(&binding.name);
    match session_of(arn) {
        None => {
            principal.id == binding.id || (is_denial && principal.arn.eq_ignore_ascii_case(arn))
        }
        Some(name) => {
            principal.session.as_ref().is_some_and(|session| session.name == name)
                && (principal.id == binding.id
                    || (is_denial && user.arn().eq_ignore_ascii_case(arn)))
        }
    }
}

/// Returns the name of the session, if the ARN is that of a role's session.
pub(crate) fn session_of(arn: &str) -> Option<&str> {
    Some(arn.strip_prefix("arn:aws:sts::")?.splitn(3, '/').nth(2).unwrap_or(""))
}

impl Resource {
    fn pattern(&self) -> Option<&Pattern> {
        match self {
            Self::Bucket | Self::Everything => None,
            Self::Objects(pattern) | Self::Path(pattern) | Self::Arn(pattern) => Some(pattern),
            Self::InBucket(_, pattern) => pattern.as_ref(),
        }
    }

    fn matches(&self, context: &PolicyContext<'_>, work: &WorkBudget) -> bool {
        let question = context.question;
        let key = question.key.filter(|_| question.action.scope() == ActionScope::Object);
        let bucket = question.bucket.unwrap_or("");
        let path = |prefix: &str| match key {
            Some(key) => format!("{prefix}{bucket}/{key}"),
            None => format!("{prefix}{bucket}"),
        };

        match (self, context.call) {
            (Self::Everything, _) => true,
            (Self::Arn(pattern), Some(call)) => pattern.matches(call.resource, context, work),
            (_, Some(_)) => false,
            (Self::Arn(pattern), None) => pattern.matches(&path(S3_ARN), context, work),
            (Self::Path(pattern), None) => pattern.matches(&path(""), context, work),
            (Self::InBucket(name, _), None) if name != bucket => false,
            (Self::Bucket | Self::InBucket(_, None), None) => key.is_none(),
            (Self::Objects(pattern) | Self::InBucket(_, Some(pattern)), None) => {
                key.is_some_and(|key| pattern.matches(key, context, work))
            }
        }
    }
}

//! A statement of a bucket policy, and whether it applies to a request.
//!
//! Not here: how it is parsed (see `parse`).

use super::condition::{Condition, Dependence};
use super::key::PolicyContext;
use super::pattern::Pattern;
use super::work::WorkBudget;
use crate::action::{ActionScope, ActionSet};

/// What a statement does with the requests that it applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    Allow,
    Deny,
}

/// A statement.
#[derive(Debug, Clone)]
pub(super) struct Statement {
    /// Its name, if it has one.
    pub(super) sid: Option<String>,
    pub(super) effect: Effect,
    pub(super) principals: PolicyElement<Principal>,
    pub(super) actions: ActionSet,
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
pub(super) enum Principal {
    /// Everybody, with or without a signature.
    Everybody,
    /// The user with this canonical id.
    User(String),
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
}

/// Whether a statement applies to a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConditionMatch {
    Yes,
    No,
    /// It depends on what the question does not say yet.
    Unknown,
}

impl Statement {
    /// Returns whether it names the action, the requester and the resource of a request.
    pub(super) fn is_about(&self, context: &PolicyContext<'_>, work: &WorkBudget) -> bool {
        let question = context.question;
        let user_id = question.requester.user_id();
        self.actions.contains(question.action)
            && self.principals.includes(|principal| match principal {
                Principal::Everybody => true,
                Principal::User(id) => user_id == Some(id),
                Principal::Service(name) => question.requester.service() == Some(name),
            })
            && self.resources.includes(|resource| resource.matches(context, work))
    }

    /// Judges whether a request fulfils those of its conditions that have this dependence.
    pub(super) fn holds(
        &self,
        dependence: Dependence,
        context: &PolicyContext<'_>,
        work: &WorkBudget,
    ) -> ConditionMatch {
        let mut is_unknown = false;
        for condition in
            self.conditions.iter().filter(|condition| condition.dependence == dependence)
        {
            if condition.is_unknown(context) {
                is_unknown = true;
            } else if !condition.holds(context, work) {
                return ConditionMatch::No;
            }
        }
        if is_unknown { ConditionMatch::Unknown } else { ConditionMatch::Yes }
    }

    /// Returns whether it gives access to others than fixed users, accounts, addresses or networks.
    pub(super) fn is_public(&self) -> bool {
        self.effect == Effect::Allow
            && self.principals.includes(|principal| *principal == Principal::Everybody)
            && !self.conditions.iter().any(Condition::fixes_origin)
    }

    /// Returns [`Pattern::passes`] of all its patterns.
    pub(super) fn passes(&self) -> usize {
        let of_resource = |resource: &Resource| match resource {
            Resource::Bucket => 0,
            Resource::Objects(pattern) | Resource::Path(pattern) => pattern.passes(),
        };
        let of_resources: usize = self.resources.list.iter().map(of_resource).sum();
        of_resources + self.conditions.iter().map(Condition::passes).sum::<usize>()
    }
}

impl Resource {
    fn matches(&self, context: &PolicyContext<'_>, work: &WorkBudget) -> bool {
        let question = context.question;
        let key = question.key.filter(|_| question.action.scope() == ActionScope::Object);
        match (self, key) {
            (Self::Bucket, key) => key.is_none(),
            (Self::Objects(pattern), Some(key)) => pattern.matches(key, context, work),
            (Self::Objects(_), None) => false,
            (Self::Path(pattern), key) => {
                let bucket = question.bucket.unwrap_or("");
                match key {
                    Some(key) => pattern.matches(&format!("{bucket}/{key}"), context, work),
                    None => pattern.matches(bucket, context, work),
                }
            }
        }
    }
}

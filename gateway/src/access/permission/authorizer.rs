//! Evaluates an operation's required actions against a given set of rules.
//!
//! The `auth` crate decides one action on one resource. An S3 operation can need several actions,
//! depending on its arguments, and AWS and MinIO each waive some of them. [`Authorizer`] builds the
//! queries, applies these exceptions and converts a denial to an S3 error.

use std::sync::{Arc, Mutex, PoisonError};

use auth::{
    AccessQuery, AccessRules, AccessVerdict, AclArguments, Action, ActionScope, ListingArguments,
    ObjectAccessInfo, Ownership, Permissions, RequestProperties, Requester, ServiceCall,
    VerdictReason, WriteArguments,
};
use http::Method;
use wire::names::BucketName;
use wire::om::{KeyInfo, Rejection};

use super::resource::{AccessResource, AuthorizedBucket, object_of};
use crate::access::authentication::Caller;
use crate::access::operation::{Operation, RequiredAction, ResourceRole};
use crate::access::request::{RequestContext, RequestLogFields};
use crate::access::resolved::ResolvedArguments;
use crate::access::rules::BucketRules;
use crate::access::signer::Signer;
use crate::config::GatewayConfig;
use crate::protocol::error::{S3Error, clip};
use crate::protocol::object::acl::{CannedAcl, UnresolvedAcl};
use crate::protocol::request::arguments::{Argument, Arguments, LAST_MODIFIED};

/// The admin action that allows a request to set the modification time of a new version.
const BACKDATE_ACTION: &str = "admin:SetModificationTime";

/// Evaluates the access rules for one request. It can reach neither OM nor a cache, so it decides
/// only by the rules that it is given.
pub(crate) struct Authorizer<'a> {
    config: &'a GatewayConfig,
    caller: &'a Caller,
    operation: &'static Operation,
    method: &'a Method,
    /// None if the request specifies no valid bucket.
    target: Option<AccessResource<'a>>,
    arguments: &'a Arguments,
    resolved: &'a ResolvedArguments,
    conditions: RequestProperties<'a>,
    is_console: bool,
    log_fields: &'a Mutex<RequestLogFields>,
}

impl RequestContext {
    /// Returns the evaluator of this request's permissions.
    pub(crate) fn authorizer(&self) -> Authorizer<'_> {
        Authorizer {
            config: &self.gateway.config,
            caller: &self.caller,
            operation: self.operation,
            method: &self.parts.method,
            target: self.bucket_name.as_ref().and_then(|_| self.target().ok()),
            arguments: &self.arguments,
            resolved: &self.resolved,
            conditions: self.conditions(),
            is_console: self.connection.is_console,
            log_fields: &self.log_fields,
        }
    }
}

impl Authorizer<'_> {
    /// Checks that the caller may perform the operation on the service as a whole. The call to OM
    /// must check it again, inside [`RequestContext::with_authority`].
    pub(crate) fn authorize_service(&self) -> Result<(), S3Error> {
        let required_actions = self.operation.required_actions.iter();
        let mut of_service =
            required_actions.filter(|required| required.resource == ResourceRole::Service);
        of_service.try_for_each(|required| self.authorize_own(required.action))
    }

    /// Checks an action on the service, or on a bucket that the request creates for the caller's
    /// account.
    pub(crate) fn authorize_own(&self, action: Action) -> Result<(), S3Error> {
        self.authorize_own_on(action, self.target)
    }

    /// Like [`Self::authorize_own`], for another bucket than the request's.
    pub(crate) fn authorize_own_on(
        &self,
        action: Action,
        subject: Option<AccessResource<'_>>,
    ) -> Result<(), S3Error> {
        let owner = self.caller.identity().map(|identity| identity.user_id.as_str());
        let rules = AccessRules { owner, ..AccessRules::default() };
        let required = RequiredAction::of(action);
        reject_undecided(self.check_action(&required, subject, None, true, &rules)?)
    }

    /// Returns whether a caller without permission to list all buckets gets a filtered list
    /// instead. AWS denies such a request, so this applies only where clients cannot expect AWS's
    /// behavior.
    pub(crate) fn sees_own_buckets(&self) -> bool {
        let Some(signer) = self.caller.signer() else { return false };
        let requester = Requester::User(&signer.identity);
        let query = AccessQuery::of_service(requester, Action::ListAllMyBuckets, self.conditions);
        let rules = AccessRules { permissions: Some(&signer.permissions), ..Default::default() };
        self.is_console
            || self.config.minio.is_some()
            || (signer.has_grants && !auth::is_denied_explicitly(&query, &rules))
    }

    /// Returns whether the caller's own policies let it list or locate a bucket of its account. In
    /// the console it is enough that they may allow something there.
    pub(crate) fn may_use(&self, bucket: &BucketName) -> bool {
        let Some(signer) = self.caller.signer() else { return false };
        let requester = Requester::User(&signer.identity);
        // The headers and parameters of ListBuckets say nothing about a listing of keys.
        let head =
            http::Request::get("/?delimiter=%2F").body(()).unwrap_or_default().into_parts().0;
        let query = |action| AccessQuery {
            bucket: Some(bucket.as_str()),
            listing: ListingArguments { prefix: Some(""), delimiter: Some("/"), max_keys: None },
            ..AccessQuery::of_service(
                requester,
                action,
                RequestProperties { head: Some(&head), ..self.conditions },
            )
        };
        if self.is_console {
            return signer.permissions.concern(&query(Action::ListBucket));
        }

        let (owner, permissions) = (Some(&*signer.identity.user_id), Some(&signer.permissions));
        let rules = AccessRules { owner, permissions, ..Default::default() };
        [Action::ListBucket, Action::GetBucketLocation].into_iter().any(|action| {
            matches!(auth::authorize(&query(action), &rules), AccessVerdict::Allowed(_))
        })
    }

    /// Returns whether the request reads the resource, as opposed to writing to it.
    pub(super) fn only_reads(&self, subject: AccessResource<'_>) -> bool {
        self.method.is_safe() || subject.role == ResourceRole::Source
    }

    /// Checks all of the operation's required actions on the resource. Returns whether the decision
    /// depends on the object. Fails if access is denied.
    pub(super) fn evaluate(
        &self,
        subject: AccessResource<'_>,
        object: Option<ObjectAccessInfo<'_>>,
        is_final: bool,
        rules: &AccessRules<'_>,
    ) -> Result<bool, S3Error> {
        if rules.is_snapshot_link
            && !self.only_reads(subject)
            && self.operation.name != "DeleteBucket"
        {
            return Err(Rejection::ReadOnly.into());
        }

        let mut needs_object = false;
        let resolved = self.resolved.settings();
        let settings = resolved.as_deref().unwrap_or(&self.arguments.settings);

        for required in self.operation.required_actions {
            if required.resource != subject.role
                || !required.applies(self.arguments, settings, subject.condition)
                || self.is_acl_without_effect(required, rules)
            {
                continue;
            }
            needs_object |= self.check_action(required, Some(subject), object, is_final, rules)?;
        }

        if self.arguments.modified_ms.is_some() {
            self.check_given_time(subject, rules)?;
        }
        Ok(needs_object)
    }

    /// Decides whether the new version gets the modification time that the request specifies.
    /// A replica without that permission is still stored, with its arrival time, so that
    /// replication continues. Any other write is denied.
    fn check_given_time(
        &self,
        subject: AccessResource<'_>,
        rules: &AccessRules<'_>,
    ) -> Result<(), S3Error> {
        let is_replica = self.arguments.is_replica;
        let of_replica = RequiredAction::of(Action::BackdateReplica);
        let is_allowed = self.may_backdate()
            || (is_replica
                && self.check_action(&of_replica, Some(subject), None, false, rules) == Ok(false));
        self.arguments.set_time_allowed(is_allowed);

        if is_allowed || is_replica {
            return Ok(());
        }
        Err(S3Error::access_denied_openly(&format!(
            "Access Denied because only the root user, or a user with the permission \
             {BACKDATE_ACTION}, may send {LAST_MODIFIED}."
        )))
    }

    /// Returns whether the action concerns an upload's ACL that needs no permission in the MinIO
    /// drop-in mode. MinIO ignores that header, so policies written for it never allow the action.
    /// The ACL must grant access only to the bucket's owner.
    fn is_acl_without_effect(&self, required: &RequiredAction, rules: &AccessRules<'_>) -> bool {
        let grants_nothing = |acl: &CannedAcl| match acl {
            CannedAcl::Private | CannedAcl::BucketOwnerRead | CannedAcl::BucketOwnerFullControl => {
                true
            }
            CannedAcl::PublicRead | CannedAcl::PublicReadWrite | CannedAcl::AuthenticatedRead => {
                rules.block.ignore_public_acls
            }
            CannedAcl::AwsExecRead | CannedAcl::LogDeliveryWrite => false,
        };
        required.action == Action::PutObjectAcl
            && required.is_about_new_object()
            && self.config.minio.is_some()
            && matches!(&self.arguments.acl, Some(UnresolvedAcl::Canned(acl)) if grants_nothing(acl))
    }

    /// Returns whether the caller may set a version's modification time. This requires an admin
    /// permission, because lifecycle rules and auditors rely on these times.
    fn may_backdate(&self) -> bool {
        let Some(signer) = self.caller.signer() else { return false };
        let call = ServiceCall {
            requester: Requester::User(&signer.identity),
            provider: None,
            action: BACKDATE_ACTION,
            resource: "*",
            values: &[],
            conditions: self.conditions,
        };

        // As in the admin API, the root's session tokens have no admin permissions.
        let identity = &signer.identity;
        self.config.is_first_account(&identity.user_id)
            && (identity.iam().is_some() || !identity.is_temporary())
            && matches!(auth::authorize_call(&call, &signer.permissions), AccessVerdict::Allowed(_))
    }

    /// Checks one action. Returns whether the decision depends on the object. Fails if access is
    /// denied.
    fn check_action(
        &self,
        required: &RequiredAction,
        subject: Option<AccessResource<'_>>,
        object: Option<ObjectAccessInfo<'_>>,
        is_final: bool,
        rules: &AccessRules<'_>,
    ) -> Result<bool, S3Error> {
        let signer = self.caller.signer();
        let requester = self.caller.requester(signer.as_deref());
        let permissions = rules.permissions.or(permissions_of(&signer));
        let rules = &AccessRules { permissions, ..*rules };
        let version_id = subject.and_then(|subject| subject.version_id);
        let object = match requester {
            _ if !required.is_about_new_object() => object,
            Requester::User(user) => {
                Some(ObjectAccessInfo { owner: &user.user_id, ..ObjectAccessInfo::MISSING })
            }
            Requester::Anonymous | Requester::LogDelivery(_) => Some(ObjectAccessInfo::MISSING),
        };

        let resolved = self.resolved.settings();
        let are_settings_known = is_final || self.operation.has(Argument::Tags);
        let query = AccessQuery {
            requester,
            action: if version_id.is_some() {
                required.action.on_version()
            } else {
                required.action
            },
            bucket: subject.map(|subject| subject.bucket.as_str()),
            key: subject.and_then(|subject| subject.key),
            version_id,
            object,
            settings: resolved
                .as_deref()
                .or(are_settings_known.then_some(&self.arguments.settings)),
            listing: self.arguments.listing(),
            writing: WriteArguments {
                condition: subject.map(|subject| subject.condition),
                ..self.resolved.writing(self.operation, self.arguments)
            },
            conditions: self.conditions,
        };

        // If a policy requires a canned ACL that would have no effect, a moved object satisfies it.
        let allowed_as = |name: &'static str| {
            let acl = AclArguments { canned: Some(name), ..AclArguments::default() };
            let writing = WriteArguments { acl: Some(&acl), ..query.writing };
            let named = AccessQuery { writing, ..query };
            let verdict = auth::authorize(&named, rules);
            matches!(verdict, AccessVerdict::Allowed(_)).then_some(verdict)
        };

        let verdict = match auth::authorize(&query, rules) {
            denied @ AccessVerdict::Denied(reason)
                if required.action == Action::PutObject && reason != VerdictReason::TooCostly =>
            {
                self.resolved
                    .equivalent_acls()
                    .iter()
                    .copied()
                    .find_map(allowed_as)
                    .unwrap_or(denied)
            }
            // MinIO needs no permission for the tags of an upload. An explicit Deny still applies.
            AccessVerdict::Denied(_)
                if required.is_about_new_object()
                    && required.action == Action::PutObjectTagging
                    && self.config.minio.is_some()
                    && !auth::is_denied_explicitly(&query, rules) =>
            {
                return Ok(false);
            }
            // The bucket has no ACLs, so the header sets none.
            AccessVerdict::Denied(
                VerdictReason::NoRule
                | VerdictReason::NoIdentityPolicy
                | VerdictReason::NoSessionPolicy,
            ) if required.is_about_new_object()
                && required.action == Action::PutObjectAcl
                && rules.ownership == Ownership::BucketOwnerEnforced =>
            {
                return Ok(false);
            }
            // A caller whom the bucket's ACL allows to write may also set the ACL and the tags of
            // the new object.
            AccessVerdict::Denied(VerdictReason::NoRule)
                if required.is_about_new_object()
                    && matches!(
                        required.action,
                        Action::PutObjectAcl | Action::PutObjectTagging
                    ) =>
            {
                let query = AccessQuery { action: Action::PutObject, ..query };
                auth::authorize(&query, &AccessRules { policy: None, ..*rules })
            }
            verdict => verdict,
        };

        match verdict {
            AccessVerdict::Allowed(reason) => {
                if matches!(reason, VerdictReason::BucketGrant(_) | VerdictReason::ObjectGrant(_)) {
                    self.log_fields.lock().unwrap_or_else(PoisonError::into_inner).needed_acl =
                        true;
                }
                Ok(false)
            }
            // Nothing can be written to an upload that is not in progress. A repeated Complete gets
            // the original response.
            AccessVerdict::NeedsObject
                if required.action == Action::PutObject && self.resolved.is_upload_missing() =>
            {
                Ok(false)
            }
            AccessVerdict::NeedsObject => Ok(true),
            AccessVerdict::Denied(VerdictReason::OnlyBucketOwner(_)) => {
                Err(S3Error::method_not_allowed(self.method.as_str(), "BUCKETPOLICY"))
            }
            AccessVerdict::Denied(VerdictReason::Blocked) => Err(S3Error::all_access_disabled()),
            verdict @ AccessVerdict::Denied(_) => {
                Err(S3Error::access_denied(auth::explain(&query, rules, verdict)))
            }
        }
    }

    /// Whether the caller may learn that an object does not exist. To others it must look like one
    /// that they may not read.
    pub(super) fn may_learn_absence(
        &self,
        subject: AccessResource<'_>,
        owner: &str,
        rules: &BucketRules,
    ) -> bool {
        // MinIO reveals this to callers who could have accessed the object.
        if self.config.minio.is_some() {
            let missing = Some(ObjectAccessInfo::MISSING);
            return self.evaluate(subject, missing, true, &rules.of_owner(owner)) == Ok(false);
        }

        let signer = self.caller.signer();
        let query = AccessQuery {
            requester: self.caller.requester(signer.as_deref()),
            action: Action::ListBucket,
            bucket: Some(subject.bucket.as_str()),
            key: subject.key,
            version_id: None,
            object: None,
            settings: Some(&self.arguments.settings),
            listing: ListingArguments::default(),
            writing: WriteArguments::default(),
            conditions: self.conditions,
        };

        let rules = AccessRules { permissions: permissions_of(&signer), ..rules.of_owner(owner) };
        auth::may_learn_absence(&query, &rules)
    }

    /// Builds the response for a caller who may not learn that an object does not exist.
    pub(super) fn hide_absence(&self, subject: AccessResource<'_>) -> S3Error {
        let (bucket, key) = (subject.bucket, subject.key.unwrap_or_default());
        let signer = self.caller.signer();
        let who = self.caller.requester(signer.as_deref()).name();
        let what =
            subject.version_id.map_or_else(String::new, |id| format!("version {} of ", clip(id)));
        S3Error::access_denied(format!(
            "there is no {what}{bucket}/{key}, and {who} may not list the bucket"
        ))
    }

    /// Completes a permission check that depends on the object. Handlers inside
    /// [`RequestContext::with_object_of`] must call this before they use the object.
    pub(crate) fn authorize_found_object(
        &self,
        subject: AccessResource<'_>,
        bucket: &AuthorizedBucket,
        found: &KeyInfo,
    ) -> Result<(), S3Error> {
        if !bucket.needs_object {
            return Ok(());
        }
        self.authorize_object(subject, bucket, object_of(found))
    }

    /// Checks a permission that the operation needs only for this object. None: the object that the
    /// request creates.
    pub(crate) fn authorize_extra_action(
        &self,
        action: Action,
        subject: AccessResource<'_>,
        bucket: &AuthorizedBucket,
        found: Option<&KeyInfo>,
    ) -> Result<(), S3Error> {
        let object = found.map_or(ObjectAccessInfo::MISSING, object_of);
        let rules = bucket.rules.of_owner(&bucket.info.owner.id.0);
        reject_undecided(self.check_action(
            &RequiredAction::of(action),
            Some(subject),
            Some(object),
            true,
            &rules,
        )?)
    }

    /// Checks an action for the keys below a prefix, or for the listing of that prefix. This covers
    /// what notification rules, replication rules or a watch will later read.
    pub(crate) fn authorize_prefix(
        &self,
        action: Action,
        prefix: &str,
        bucket: &AuthorizedBucket,
    ) -> Result<(), S3Error> {
        let signer = self.caller.signer();
        let requester = self.caller.requester(signer.as_deref());
        let is_of_object = action.scope() == ActionScope::Object;
        // Only a pattern that ends at the prefix matches this key.
        let any_key = format!("{prefix}\u{10ffff}");
        let query = AccessQuery {
            bucket: Some(bucket.info.name.as_str()),
            key: is_of_object.then_some(&any_key),
            object: is_of_object.then_some(ObjectAccessInfo::MISSING),
            settings: Some(&self.arguments.settings),
            listing: ListingArguments {
                prefix: (!is_of_object).then_some(prefix),
                ..ListingArguments::default()
            },
            ..AccessQuery::of_service(requester, action, self.conditions)
        };
        let rules = bucket.rules.of_owner(&bucket.info.owner.id.0);
        let rules = AccessRules { permissions: permissions_of(&signer), ..rules };
        match auth::authorize(&query, &rules) {
            AccessVerdict::Allowed(_) => Ok(()),
            verdict => Err(S3Error::access_denied(auth::explain(&query, &rules, verdict))),
        }
    }

    pub(super) fn authorize_object(
        &self,
        subject: AccessResource<'_>,
        bucket: &AuthorizedBucket,
        object: ObjectAccessInfo<'_>,
    ) -> Result<(), S3Error> {
        let rules = bucket.rules.of_owner(&bucket.info.owner.id.0);
        reject_undecided(self.evaluate(subject, Some(object), true, &rules)?)
    }

    /// Whether the caller may also see this detail of an object.
    pub(crate) fn may_learn(
        &self,
        action: Action,
        bucket: &AuthorizedBucket,
        found: &KeyInfo,
    ) -> bool {
        self.target.is_some_and(|target| {
            self.authorize_extra_action(action, target, bucket, Some(found)).is_ok()
        })
    }
}

/// Denies a request if the decision is still open although the object is known.
fn reject_undecided(needs_object: bool) -> Result<(), S3Error> {
    if needs_object {
        Err(S3Error::access_denied("the access rules could not be evaluated"))
    } else {
        Ok(())
    }
}

pub(super) fn permissions_of(signer: &Option<Arc<Signer>>) -> Option<&Permissions> {
    signer.as_ref().map(|signer| &signer.permissions)
}

//! Decides whether a requester may perform an action on a resource.
//!
//! [`authorize`] is a pure function of an [`AccessQuery`], which describes the request, and the
//! [`AccessRules`] of the bucket. Any account may create buckets and list its own. For other
//! actions the rules apply in this order, as on AWS:
//!
//! 1. A `Deny` in the bucket policy wins, even against the bucket's owner. But the owning account's
//!    root can always manage the policy itself, or a bad policy could never be replaced.
//! 2. The bucket's owner may do everything. No other account may read or change the policy.
//! 3. An `Allow` in the bucket policy grants access, unless the policy is public and
//!    `RestrictPublicBuckets` is set. Access log delivery is exempt from that setting, but writes
//!    only to buckets with the same owner as the logged bucket.
//! 4. An ACL grants access, unless ACLs are disabled (`BucketOwnerEnforced`), or the ACL is public
//!    and `IgnorePublicAcls` is set.
//!
//! These rules decide what an account may do. Its IAM users and roles also need an identity policy
//! that allows the action (see `permissions`), unless the bucket belongs to their account and its
//! policy lists them as principals.
//!
//! With ACLs enabled, an object can have a different owner than its bucket. Only the object's owner
//! can then grant access to its data and its ACL, although the bucket policy can still deny it. The
//! bucket's owner controls all other actions on the object.
//!
//! Bucket snapshots have stricter rules, because they retain deleted data. The `snapshot:*` actions
//! are allowed only to the owner's root and by its users' identity policies. Reading an object in a
//! snapshot requires:
//! * `snapshot:Read`, unless the snapshot is accessed through a link, which exposes it as a bucket.
//! * Both the ordinary action and its version variant, such as `s3:GetObjectVersion`. ACLs and
//!   statements for `"Principal": "*"` grant neither.
//! * That conditions on tags hold for the object's tags in the snapshot, and for its latest tags.
//!
//! `replica:SetModificationTime` is granted like the `snapshot:*` actions, because a forged time
//! would make a point-in-time restore keep an attacker's version.
//!
//! The gateway calls `authorize` before it looks up the object. If the result depends on the
//! object, it is [`AccessVerdict::NeedsObject`], and the gateway calls again with the object.
//!
//! Invariants:
//! * Access is denied by default, and also if the query lacks the bucket or key that its action
//!   needs.
//! * If a stored rule cannot be interpreted, everything is denied, except that the owner can read
//!   and replace the rules.
//! * Any result other than `NeedsObject` is final: it holds for every object, and for any tags or
//!   lock that the request turns out to set.
//! * A copy needs two queries, one for the source and one for the destination.

use wire::om::{Acl, Grantee, Permission};

use crate::decision::permissions::{OwnVerdict, Permissions};
use crate::decision::verdict::{AccessVerdict, VerdictReason};
use crate::policy::{Effect, Policy, PolicyContext, PolicyMatch};
use crate::request::action::{Action, ActionScope};
use crate::request::bucket_settings::{Ownership, PublicAccessBlock};
use crate::request::identity::UserIdentity;
use crate::request::query::{AccessQuery, ListingArguments, ObjectAccessInfo, Requester};

/// The rules of a bucket and of the requester. The default is for actions on the service as a
/// whole.
#[derive(Debug, Clone, Copy, Default)]
pub struct AccessRules<'a> {
    /// The canonical user id of the bucket's owner. None for the service as a whole.
    pub owner: Option<&'a str>,
    /// The bucket policy, if there is one.
    pub policy: Option<&'a Policy>,
    /// The bucket's access control list.
    pub acl: Option<&'a Acl>,
    /// Who owns new objects, and whether ACLs count.
    pub ownership: Ownership,
    /// The bucket's Block Public Access settings.
    pub block: PublicAccessBlock,
    /// Whether the bucket has a rule that cannot be interpreted, which denies almost everything.
    pub has_unknown_rule: bool,
    /// Whether the operator has blocked the bucket.
    pub is_blocked: bool,
    /// The name of the bucket itself, if the query names a link to it.
    pub source: Option<&'a str>,
    /// Whether the query is about a snapshot of the bucket.
    pub is_snapshot: bool,
    /// Whether it names a link to that snapshot, which has no permissions of its own.
    pub is_snapshot_link: bool,
    /// The policies of the requester. An IAM user or role without them is allowed nothing.
    pub permissions: Option<&'a Permissions>,
}

impl AccessRules<'_> {
    fn context<'a>(
        &self,
        question: &'a AccessQuery<'a>,
        owner: Option<&'a str>,
    ) -> PolicyContext<'a> {
        PolicyContext { is_snapshot: self.is_snapshot, ..PolicyContext::new(question, owner) }
    }
}

/// Decides whether the requester may perform the action.
pub fn authorize(question: &AccessQuery<'_>, rules: &AccessRules<'_>) -> AccessVerdict {
    if !question.has_resource() {
        return AccessVerdict::Denied(VerdictReason::NoResource);
    }
    if rules.is_blocked {
        return AccessVerdict::Denied(VerdictReason::Blocked);
    }

    if let Some(source) = rules.source.filter(|_| rules.is_snapshot_link) {
        let rules = &AccessRules { source: question.bucket, is_snapshot_link: false, ..*rules };
        // Deleting the link does nothing to the source.
        let is_unlink = question.action == Action::DeleteBucket;
        let action = if is_unlink { Action::LinkSnapshot } else { question.action };
        let question = &AccessQuery { bucket: Some(source), action, ..*question };
        match action.is_outside_s3() {
            true => authorize_outside_s3(question, rules),
            false => authorize_in_snapshot(question, rules),
        }
    } else if question.action.is_outside_s3() {
        authorize_outside_s3(question, rules)
    } else if rules.is_snapshot {
        let action = Action::ReadSnapshot;
        let read = AccessQuery { action, key: None, version_id: None, ..*question };
        match authorize_outside_s3(&read, rules) {
            AccessVerdict::Allowed(_) => authorize_in_snapshot(question, rules),
            refusal => refusal,
        }
    } else {
        authorize_action(question, rules)
    }
}

/// Decides one of [`Action::OUTSIDE_S3`]. An application's key may be able to change the bucket's
/// policy. So that policy allows none of them, and its denials do not bind the root.
fn authorize_outside_s3(question: &AccessQuery<'_>, rules: &AccessRules<'_>) -> AccessVerdict {
    let AccessRules { owner, source, permissions, .. } = *rules;
    let own = AccessRules { owner, source, permissions, ..AccessRules::default() };
    let question = &AccessQuery { object: Some(ObjectAccessInfo::MISSING), ..*question };
    let verdict = authorize_action(question, &own);
    let (AccessVerdict::Allowed(_), Some(user)) = (verdict, question.requester.user()) else {
        return verdict;
    };

    // A service account of MinIO is an application's key, even one of the root.
    if user.is_s3_only() {
        return AccessVerdict::Denied(VerdictReason::NoIdentityPolicy);
    }
    let Some(policy) = rules.policy.filter(|_| user.iam().is_some()) else { return verdict };
    let question = &AccessQuery { bucket: Some(policy.bucket()), ..*question };
    match policy.find(Effect::Deny, &own.context(question, owner)) {
        PolicyMatch::Nothing => verdict,
        PolicyMatch::Statement(position) => {
            AccessVerdict::Denied(VerdictReason::Statement(position))
        }
        PolicyMatch::Unknown => AccessVerdict::Denied(VerdictReason::NoRule),
        PolicyMatch::TooCostly => AccessVerdict::Denied(VerdictReason::TooCostly),
    }
}

/// Decides an S3 action in a bucket snapshot.
fn authorize_in_snapshot(question: &AccessQuery<'_>, rules: &AccessRules<'_>) -> AccessVerdict {
    // An object of another owner stays closed, but not to the root, who can turn ACLs off anyway.
    let without_acls = AccessRules { ownership: Ownership::BucketOwnerEnforced, ..*rules };
    let is_owner =
        |user: &UserIdentity| user.iam().is_none() && Some(&*user.user_id) == rules.owner;
    let with_acls = Some(rules).filter(|rules| {
        rules.ownership != without_acls.ownership
            && !question.requester.user().is_some_and(is_owner)
    });

    // A tag that was added or withdrawn after the snapshot must take effect in it too.
    let retagged = question
        .object
        .and_then(|object| Some(Some(ObjectAccessInfo { tags: object.last_tags?, ..object })));

    let mut verdict = AccessVerdict::Denied(VerdictReason::NoRule);
    for rules in std::iter::once(&without_acls).chain(with_acls) {
        for object in std::iter::once(question.object).chain(retagged) {
            for action in question.action.in_snapshot() {
                match authorize_action(&AccessQuery { action, object, ..*question }, rules) {
                    denied @ AccessVerdict::Denied(_) => return denied,
                    _ if verdict == AccessVerdict::NeedsObject => {}
                    other => verdict = other,
                }
            }
        }
    }
    verdict
}

/// Decides one action for the requester's account, and then for its user or role.
fn authorize_action(question: &AccessQuery<'_>, rules: &AccessRules<'_>) -> AccessVerdict {
    let of_account = authorize_account(question, rules);
    match question.requester {
        Requester::User(user) if user.iam().is_some() => {
            authorize_member(question, rules, of_account)
        }
        Requester::User(_) | Requester::Anonymous | Requester::LogDelivery(_) => of_account,
    }
}

/// Decides for an IAM user or role. `of_account` is what its account may do.
fn authorize_member(
    question: &AccessQuery<'_>,
    rules: &AccessRules<'_>,
    of_account: AccessVerdict,
) -> AccessVerdict {
    let Some(permissions) = rules.permissions else {
        return AccessVerdict::Denied(VerdictReason::NoIdentityPolicy);
    };
    let owner = rules.owner.or(question.requester.user_id());
    let (mut allowed_by, mut may_be_allowed, mut may_be_denied) =
        match permissions.evaluate(&rules.context(question, owner)) {
            OwnVerdict::Denied(reason) => return AccessVerdict::Denied(reason),
            OwnVerdict::Open { allowed_by, may_be_allowed, may_be_denied } => {
                (allowed_by, may_be_allowed, may_be_denied)
            }
        };

    // A link must not bypass a denial on its source bucket. But an `Allow` for the source's name
    // does not apply to the link, because it may refer to a bucket of that name in another volume.
    if rules.source.is_some() {
        let question = &AccessQuery { bucket: rules.source, ..*question };
        match permissions.find_denial(&rules.context(question, owner)) {
            Ok(is_open) => may_be_denied |= is_open,
            Err(reason) => return AccessVerdict::Denied(reason),
        }
    }

    // In its own account, a bucket policy that names it takes the place of its own policies.
    if let (None, Some(policy)) = (allowed_by, rules.policy)
        && question.requester.user_id() == rules.owner
    {
        let question = &AccessQuery { bucket: Some(policy.bucket()), ..*question };
        let context = PolicyContext { is_direct: true, ..rules.context(question, owner) };
        match policy.find(Effect::Allow, &context) {
            PolicyMatch::Statement(position) => {
                (allowed_by, may_be_allowed) = (Some(VerdictReason::Statement(position)), true);
            }
            PolicyMatch::Unknown => may_be_allowed = true,
            PolicyMatch::TooCostly => return AccessVerdict::Denied(VerdictReason::TooCostly),
            PolicyMatch::Nothing => {}
        }
    }

    // Callers take `NoRule` to mean that only the bucket's rules are missing.
    match (of_account, allowed_by) {
        (AccessVerdict::Denied(reason), _) if reason != VerdictReason::NoRule => of_account,
        _ if !may_be_allowed => AccessVerdict::Denied(VerdictReason::NoIdentityPolicy),
        (_, None) => AccessVerdict::NeedsObject,
        _ if may_be_denied => AccessVerdict::NeedsObject,
        (
            AccessVerdict::Allowed(
                VerdictReason::Root | VerdictReason::BucketOwner | VerdictReason::ObjectOwner,
            ),
            Some(reason),
        ) => AccessVerdict::Allowed(reason),
        _ => of_account,
    }
}

/// Decides whether the requester's account may perform the action.
fn authorize_account(question: &AccessQuery<'_>, rules: &AccessRules<'_>) -> AccessVerdict {
    if question.action.scope() == ActionScope::Service {
        return match question.requester.user_id() {
            Some(_) => AccessVerdict::Allowed(VerdictReason::Root),
            None => AccessVerdict::Denied(VerdictReason::NoRule),
        };
    }
    let is_root = matches!(question.requester, Requester::User(user) if user.iam().is_none());
    if rules.has_unknown_rule {
        let is_owner =
            is_root && rules.owner.is_some() && question.requester.user_id() == rules.owner;
        if !is_owner || !is_about_rules(question.action) {
            return AccessVerdict::Denied(VerdictReason::UnknownRule);
        }
    }

    // The request may name a link to the bucket. The policy's resources have the name of the bucket
    // itself.
    let question =
        &AccessQuery { bucket: rules.policy.map(Policy::bucket).or(question.bucket), ..*question };

    let verdict = find_permission(question, rules);
    let Some(policy) = rules.policy else { return verdict };
    if verdict == AccessVerdict::Allowed(VerdictReason::BucketOwner)
        && is_root
        && is_about_policy(question.action)
    {
        return verdict;
    }
    match policy.find(Effect::Deny, &rules.context(question, rules.owner)) {
        PolicyMatch::Statement(position) => {
            AccessVerdict::Denied(VerdictReason::Statement(position))
        }
        PolicyMatch::TooCostly => AccessVerdict::Denied(VerdictReason::TooCostly),
        PolicyMatch::Unknown if !matches!(verdict, AccessVerdict::Denied(_)) => {
            AccessVerdict::NeedsObject
        }
        PolicyMatch::Unknown | PolicyMatch::Nothing => verdict,
    }
}

/// Returns whether a rule denies the action or may turn out to, as opposed to no rule allowing it.
pub fn is_denied_explicitly(question: &AccessQuery<'_>, rules: &AccessRules<'_>) -> bool {
    let owner = rules.owner.or(question.requester.user_id());
    let is_denied_by_own =
        [question.bucket].into_iter().chain(rules.source.map(Some)).any(|bucket| {
            let question = &AccessQuery { bucket, ..*question };
            let context = rules.context(question, owner);
            rules.permissions.is_some_and(|own| own.find_denial(&context) != Ok(false))
        });
    let is_denied_by_bucket = rules.policy.is_some_and(|policy| {
        let question = &AccessQuery { bucket: Some(policy.bucket()), ..*question };
        policy.find(Effect::Deny, &rules.context(question, owner)) != PolicyMatch::Nothing
    });
    rules.is_blocked || rules.has_unknown_rule || is_denied_by_own || is_denied_by_bucket
}

/// Returns whether the requester may learn that an object does not exist, which requires permission
/// to list the bucket with the key as prefix. Other requesters must get the same error as for an
/// object that they may not read.
pub fn may_learn_absence(question: &AccessQuery<'_>, rules: &AccessRules<'_>) -> bool {
    let listing = ListingArguments { prefix: question.key, ..ListingArguments::default() };
    let question = AccessQuery {
        action: Action::ListBucket,
        key: None,
        version_id: None,
        listing,
        ..*question
    };
    matches!(authorize(&question, rules), AccessVerdict::Allowed(_))
}

/// Finds a rule that allows the action.
fn find_permission(question: &AccessQuery<'_>, rules: &AccessRules<'_>) -> AccessVerdict {
    // The log bucket may have been deleted and recreated by another account since the gateway
    // compared the owners.
    if let Requester::LogDelivery(source) = question.requester
        && Some(source.owner.as_str()) != rules.owner
    {
        return AccessVerdict::Denied(VerdictReason::NoRule);
    }
    let user_id = question.requester.user_id();
    let is_user = |id: Option<&str>| user_id.is_some() && user_id == id;
    let has_acls = rules.ownership != Ownership::BucketOwnerEnforced;
    let object_owner_decides = has_acls && is_decided_by_object_owner(question.action);

    // Who decides about the resource, apart from the policy's right to deny.
    let other_owner = match question.object {
        _ if !object_owner_decides => None,
        None => return AccessVerdict::NeedsObject,
        Some(object) => {
            Some(object.owner).filter(|owner| !owner.is_empty() && Some(*owner) != rules.owner)
        }
    };
    if is_user(other_owner.or(rules.owner)) {
        let reason = if other_owner.is_some() {
            VerdictReason::ObjectOwner
        } else {
            VerdictReason::BucketOwner
        };
        return AccessVerdict::Allowed(reason);
    }

    let mut needs_object = false;
    let mut refusal = VerdictReason::NoRule;
    if let (Some(policy), None) = (rules.policy, other_owner) {
        let is_restricted = rules.block.restrict_public_buckets
            && policy.is_public()
            && question.requester.service().is_none();
        let context = rules.context(question, rules.owner);
        match policy.find(Effect::Allow, &context) {
            PolicyMatch::Statement(position) if is_about_policy(question.action) => {
                return AccessVerdict::Denied(VerdictReason::OnlyBucketOwner(position));
            }
            PolicyMatch::Statement(position) if is_restricted => {
                refusal = VerdictReason::PublicPolicyRestricted(position)
            }
            PolicyMatch::Statement(position) => {
                return AccessVerdict::Allowed(VerdictReason::Statement(position));
            }
            PolicyMatch::Unknown => needs_object = !is_restricted,
            PolicyMatch::TooCostly => return AccessVerdict::Denied(VerdictReason::TooCostly),
            PolicyMatch::Nothing => {}
        }
    }

    if matches!(question.action, Action::AbortMultipartUpload | Action::ListMultipartUploadParts) {
        match question.object {
            Some(upload) if is_user(Some(upload.owner)) => {
                return AccessVerdict::Allowed(VerdictReason::Uploader);
            }
            Some(_) => {}
            None => needs_object |= user_id.is_some(),
        }
    }

    if has_acls {
        let acl = if object_owner_decides {
            question.object.and_then(|object| object.acl)
        } else {
            rules.acl
        };
        let grant = acl.zip(permission_for(question.action)).and_then(|(acl, permission)| {
            let position = match question.requester {
                Requester::LogDelivery(_) => acl.grant_to(&Grantee::LogDelivery, permission),
                Requester::Anonymous | Requester::User(_) => acl.grant_for(user_id, permission),
            };
            position.map(|position| (acl, position))
        });
        match (grant, question.object) {
            (None, _) => {}
            (Some((acl, position)), _) if rules.block.ignore_public_acls && acl.is_public() => {
                refusal = VerdictReason::PublicAclIgnored(position);
            }
            (Some((_, position)), _) if object_owner_decides => {
                return AccessVerdict::Allowed(VerdictReason::ObjectGrant(position));
            }
            // Write access to a bucket allows deleting only one's own objects.
            (Some(_), None) if question.action == Action::DeleteObject => needs_object = true,
            (Some(_), Some(object))
                if question.action == Action::DeleteObject
                    && !object.owner.is_empty()
                    && !is_user(Some(object.owner)) => {}
            (Some((_, position)), _) => {
                return AccessVerdict::Allowed(VerdictReason::BucketGrant(position));
            }
        }
    }
    if needs_object { AccessVerdict::NeedsObject } else { AccessVerdict::Denied(refusal) }
}

const fn is_about_policy(action: Action) -> bool {
    matches!(action, Action::GetBucketPolicy | Action::PutBucketPolicy | Action::DeleteBucketPolicy)
}

const fn is_about_rules(action: Action) -> bool {
    is_about_policy(action)
        || matches!(
            action,
            Action::GetBucketAcl
                | Action::PutBucketAcl
                | Action::GetBucketOwnershipControls
                | Action::PutBucketOwnershipControls
                | Action::GetBucketPublicAccessBlock
                | Action::PutBucketPublicAccessBlock
        )
}

/// Returns whether the object's owner decides about the action, and not the bucket's.
const fn is_decided_by_object_owner(action: Action) -> bool {
    matches!(
        action,
        Action::GetObject
            | Action::GetObjectAcl
            | Action::GetObjectAttributes
            | Action::GetObjectTorrent
            | Action::GetObjectVersion
            | Action::GetObjectVersionAcl
            | Action::GetObjectVersionAttributes
            | Action::PutObjectAcl
            | Action::PutObjectVersionAcl
    )
}

/// Returns the permission in an ACL that allows the action. For actions that the object's owner
/// decides about, it is in the object's ACL, otherwise in the bucket's.
const fn permission_for(action: Action) -> Option<Permission> {
    Some(match action {
        Action::GetObject
        | Action::GetObjectVersion
        | Action::ListBucket
        | Action::ListBucketMultipartUploads
        | Action::ListBucketVersions => Permission::Read,
        Action::DeleteObject | Action::PutObject => Permission::Write,
        Action::GetBucketAcl | Action::GetObjectAcl | Action::GetObjectVersionAcl => {
            Permission::ReadAcp
        }
        Action::PutBucketAcl | Action::PutObjectAcl | Action::PutObjectVersionAcl => {
            Permission::WriteAcp
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::identity::UserIdentity;
    use crate::request::query::{
        LoggedBucket, ObjectAccessInfo, RequestProperties, WriteArguments,
    };
    use wire::om::KeySettings;

    const EVERYBODY_MAY_DO_ALL: &str = r#"{"Statement":{"Effect":"Allow","Principal":"*",
        "Action":"*",
        "Resource":["arn:aws:s3:::bucket","arn:aws:s3:::bucket/*"]}}"#;
    const NOBODY_MAY_DO_ANYTHING: &str = r#"{"Statement":{"Effect":"Deny","Principal":"*",
        "Action":"*",
        "Resource":["arn:aws:s3:::bucket","arn:aws:s3:::bucket/*"]}}"#;

    fn policy(text: &str) -> Policy {
        Policy::parse(text.as_bytes(), "bucket").unwrap()
    }

    fn acl(grants: &[(Grantee, Permission)]) -> Acl {
        Acl { grants: grants.to_vec() }
    }

    fn user(id: &str) -> Grantee {
        Grantee::User(id.to_owned())
    }

    fn object<'a>(owner: &'a str, acl: Option<&'a Acl>) -> Option<ObjectAccessInfo<'a>> {
        Some(ObjectAccessInfo { owner, acl, ..ObjectAccessInfo::MISSING })
    }

    /// Asks for a user, or for an anonymous requester if the id is empty.
    fn ask(
        user_id: &str,
        action: Action,
        object: Option<ObjectAccessInfo<'_>>,
        rules: &AccessRules<'_>,
    ) -> AccessVerdict {
        let resource = match action.scope() {
            ActionScope::Service => (None, None),
            ActionScope::Bucket => (Some("bucket"), None),
            ActionScope::Object => (Some("bucket"), Some("key")),
        };
        ask_about(user_id, action, resource, object, rules)
    }

    fn ask_about(
        user_id: &str,
        action: Action,
        (bucket, key): (Option<&str>, Option<&str>),
        object: Option<ObjectAccessInfo<'_>>,
        rules: &AccessRules<'_>,
    ) -> AccessVerdict {
        let identity = UserIdentity {
            access_key: "AK".to_owned(),
            user_id: user_id.to_owned(),
            display_name: "main".to_owned(),
            email: None,
            account_id: "111122223333".to_owned(),
            principal: None,
        };

        let question = AccessQuery {
            requester: if user_id.is_empty() {
                Requester::Anonymous
            } else {
                Requester::User(&identity)
            },
            action,
            bucket,
            key,
            version_id: None,
            object,
            settings: Some(&KeySettings::default()),
            listing: ListingArguments::default(),
            writing: WriteArguments::default(),
            conditions: RequestProperties::default(),
        };
        authorize(&question, rules)
    }

    fn is_allowed(verdict: AccessVerdict) -> bool {
        matches!(verdict, AccessVerdict::Allowed(_))
    }

    #[test]
    fn without_rules_the_owner_may_do_everything_and_strangers_nothing() {
        let rules = AccessRules { owner: Some("main"), ..AccessRules::default() };
        for &action in Action::ALL {
            let is_open = action.scope() == ActionScope::Service;
            let upload = object("main", None);
            assert!(is_allowed(ask("main", action, None, &rules)), "{}", action.name());
            assert_eq!(
                is_allowed(ask("alt", action, upload, &rules)),
                is_open,
                "{}",
                action.name()
            );
            assert_eq!(
                ask("", action, None, &rules),
                AccessVerdict::Denied(VerdictReason::NoRule),
                "{}",
                action.name()
            );
        }
    }

    #[test]
    fn a_question_without_its_resource_is_denied() {
        let rules = AccessRules { owner: Some("main"), ..AccessRules::default() };
        for &action in Action::ALL {
            let allowed = |resource| is_allowed(ask_about("main", action, resource, None, &rules));
            let scope = action.scope();
            assert_eq!(allowed((None, None)), scope == ActionScope::Service, "{}", action.name());
            assert_eq!(
                allowed((Some("bucket"), None)),
                scope != ActionScope::Object,
                "{}",
                action.name()
            );
        }
    }

    #[test]
    fn nobody_owns_what_has_no_owner() {
        let identity = UserIdentity {
            access_key: "AK".to_owned(),
            user_id: String::new(),
            display_name: String::new(),
            email: None,
            account_id: "111122223333".to_owned(),
            principal: None,
        };
        assert_eq!(Requester::User(&identity).user_id(), None);
        let rules = AccessRules {
            owner: Some(""),
            ownership: Ownership::ObjectWriter,
            ..AccessRules::default()
        };
        let verdict = ask("", Action::GetObject, Some(ObjectAccessInfo::MISSING), &rules);
        assert_eq!(verdict, AccessVerdict::Denied(VerdictReason::NoRule));
    }

    #[test]
    fn a_denial_counts_for_the_owner_except_for_the_policy_itself() {
        let policy = policy(NOBODY_MAY_DO_ANYTHING);
        let rules =
            AccessRules { owner: Some("main"), policy: Some(&policy), ..AccessRules::default() };
        for &action in Action::ALL {
            let is_open = action.scope() == ActionScope::Service || is_about_policy(action);
            assert_eq!(is_allowed(ask("main", action, None, &rules)), is_open, "{}", action.name());
        }
        let denied = AccessVerdict::Denied(VerdictReason::Statement(0));
        assert_eq!(ask("alt", Action::GetBucketPolicy, None, &rules), denied);
    }

    #[test]
    fn a_policy_allows_others_unless_public_policies_are_restricted() {
        let policy = policy(EVERYBODY_MAY_DO_ALL);
        let open =
            AccessRules { owner: Some("main"), policy: Some(&policy), ..AccessRules::default() };
        let block =
            PublicAccessBlock { restrict_public_buckets: true, ..PublicAccessBlock::default() };
        let restricted = AccessRules { block, ..open };

        for &action in Action::ALL.iter().filter(|action| action.scope() != ActionScope::Service) {
            for user in ["alt", ""] {
                let (allowed, refused) = match is_about_policy(action) {
                    true => [AccessVerdict::Denied(VerdictReason::OnlyBucketOwner(0)); 2].into(),
                    false => (
                        AccessVerdict::Allowed(VerdictReason::Statement(0)),
                        AccessVerdict::Denied(VerdictReason::PublicPolicyRestricted(0)),
                    ),
                };
                assert_eq!(ask(user, action, None, &open), allowed, "{}", action.name());
                let verdict = ask(user, action, Some(ObjectAccessInfo::MISSING), &restricted);
                assert_eq!(verdict, refused, "{}", action.name());
            }
            assert!(is_allowed(ask("main", action, None, &restricted)), "{}", action.name());
        }
    }

    #[test]
    fn grants_in_acls_allow_what_aws_lists() {
        use Action as A;
        use Permission as P;
        let buckets: &[(A, P)] = &[
            (A::ListBucket, P::Read),
            (A::ListBucketVersions, P::Read),
            (A::ListBucketMultipartUploads, P::Read),
            (A::PutObject, P::Write),
            (A::DeleteObject, P::Write),
            (A::GetBucketAcl, P::ReadAcp),
            (A::PutBucketAcl, P::WriteAcp),
        ];
        let objects: &[(A, P)] = &[
            (A::GetObject, P::Read),
            (A::GetObjectVersion, P::Read),
            (A::GetObjectAcl, P::ReadAcp),
            (A::GetObjectVersionAcl, P::ReadAcp),
            (A::PutObjectAcl, P::WriteAcp),
            (A::PutObjectVersionAcl, P::WriteAcp),
        ];

        for granted in [P::Read, P::Write, P::ReadAcp, P::WriteAcp, P::FullControl] {
            let acl = acl(&[(user("friend"), granted)]);
            let of_bucket = AccessRules {
                owner: Some("main"),
                acl: Some(&acl),
                ownership: Ownership::ObjectWriter,
                ..AccessRules::default()
            };
            let of_object = AccessRules { acl: None, ..of_bucket };

            for &action in
                Action::ALL.iter().filter(|action| action.scope() != ActionScope::Service)
            {
                let lists = |table: &[(A, P)]| {
                    let listed = table.iter().find(|(listed, _)| *listed == action);
                    listed
                        .is_some_and(|(_, wanted)| granted == *wanted || granted == P::FullControl)
                };
                let verdict = ask("friend", action, Some(ObjectAccessInfo::MISSING), &of_bucket);
                assert_eq!(is_allowed(verdict), lists(buckets), "{} {granted:?}", action.name());
                let verdict = ask("friend", action, object("writer", Some(&acl)), &of_object);
                assert_eq!(is_allowed(verdict), lists(objects), "{} {granted:?}", action.name());
                // Other users have no grant, and without ACLs none counts.
                assert!(!is_allowed(ask("alt", action, object("writer", Some(&acl)), &of_bucket)));
                let enforced =
                    AccessRules { ownership: Ownership::BucketOwnerEnforced, ..of_bucket };
                assert!(!is_allowed(ask(
                    "friend",
                    action,
                    object("writer", Some(&acl)),
                    &enforced
                )));
            }
        }
    }

    #[test]
    fn a_public_acl_can_be_ignored_as_a_whole() {
        let public =
            acl(&[(user("friend"), Permission::Read), (Grantee::AllUsers, Permission::Read)]);
        let private = acl(&[(user("friend"), Permission::Read)]);
        let block = PublicAccessBlock { ignore_public_acls: true, ..PublicAccessBlock::default() };
        let rules = AccessRules {
            owner: Some("main"),
            ownership: Ownership::ObjectWriter,
            block,
            ..AccessRules::default()
        };

        for (acl, user, expected) in [
            (&public, "friend", AccessVerdict::Denied(VerdictReason::PublicAclIgnored(0))),
            (&public, "", AccessVerdict::Denied(VerdictReason::PublicAclIgnored(1))),
            (&private, "friend", AccessVerdict::Allowed(VerdictReason::ObjectGrant(0))),
        ] {
            assert_eq!(
                ask(user, Action::GetObject, object("main", Some(acl)), &rules),
                expected,
                "{user}"
            );
        }

        let rules = AccessRules { acl: Some(&public), ..rules };
        let verdict = ask("", Action::ListBucket, None, &rules);
        assert_eq!(verdict, AccessVerdict::Denied(VerdictReason::PublicAclIgnored(1)));
    }

    #[test]
    fn with_acls_an_object_belongs_to_its_owner() {
        let policy = policy(EVERYBODY_MAY_DO_ALL);
        let rules = AccessRules {
            owner: Some("main"),
            policy: Some(&policy),
            ownership: Ownership::BucketOwnerPreferred,
            ..AccessRules::default()
        };

        for &action in Action::ALL.iter().filter(|action| action.scope() == ActionScope::Object) {
            let is_of_owner = is_decided_by_object_owner(action);
            let verdict = |user| ask(user, action, object("writer", None), &rules);
            let owner =
                if is_of_owner { VerdictReason::ObjectOwner } else { VerdictReason::Statement(0) };
            assert_eq!(verdict("writer"), AccessVerdict::Allowed(owner), "{}", action.name());
            assert_eq!(is_allowed(verdict("main")), !is_of_owner, "{}", action.name());
            assert_eq!(is_allowed(verdict("alt")), !is_of_owner, "{}", action.name());
            // The policy speaks for the bucket's owner, also about objects that do not exist.
            for object in [object("main", None), Some(ObjectAccessInfo::MISSING)] {
                assert!(is_allowed(ask("main", action, object, &rules)), "{}", action.name());
                assert!(is_allowed(ask("alt", action, object, &rules)), "{}", action.name());
            }
        }
    }

    #[test]
    fn logs_are_delivered_where_the_policy_or_the_acl_names_the_service() {
        let statement = |principal: &str, condition: &str| {
            policy(&format!(
                r#"{{"Statement":{{"Effect":"Allow","Principal":{principal},"Action":"s3:PutObject",
                "Resource":"arn:aws:s3:::bucket/log/*","Condition":{condition}}}}}"#
            ))
        };
        let source = LoggedBucket { name: "shop".to_owned(), owner: "main".to_owned() };
        let may_write = |key, rules: &AccessRules<'_>| {
            let requester = Requester::LogDelivery(&source);
            let question = crate::policy::testing::question(Action::PutObject);
            is_allowed(authorize(&AccessQuery { requester, key: Some(key), ..question }, rules))
        };

        let service = r#"{"Service":"logging.s3.amazonaws.com"}"#;
        for (principal, condition, expected) in [
            (service, "{}", true),
            (r#"{"Service":"cloudtrail.amazonaws.com"}"#, "{}", false),
            (r#"{"AWS":"main"}"#, "{}", false),
            (service, r#"{"ArnLike":{"aws:SourceArn":"arn:aws:s3:::shop"}}"#, true),
            (service, r#"{"ArnLike":{"aws:SourceArn":"arn:aws:s3:::other"}}"#, false),
            (service, r#"{"StringEquals":{"aws:SourceAccount":"main"}}"#, true),
            (service, r#"{"StringEquals":{"aws:SourceAccount":"alt"}}"#, false),
            (service, r#"{"Bool":{"aws:PrincipalIsAWSService":"true"}}"#, true),
        ] {
            let policy = statement(principal, condition);
            let rules = AccessRules {
                owner: Some("main"),
                policy: Some(&policy),
                ..AccessRules::default()
            };
            assert_eq!(may_write("log/a", &rules), expected, "{principal} {condition}");
            assert!(!may_write("other/a", &rules), "{principal} {condition}");
            assert!(
                !may_write("log/a", &AccessRules { owner: Some("alt"), ..rules }),
                "{principal} {condition}"
            );
        }

        let grants = acl(&[(Grantee::LogDelivery, Permission::Write)]);
        let rules =
            AccessRules { owner: Some("main"), acl: Some(&grants), ..AccessRules::default() };
        assert!(!may_write("a", &rules), "the bucket has no ACLs");
        assert!(may_write("a", &AccessRules { ownership: Ownership::ObjectWriter, ..rules }));
        let others = acl(&[
            (Grantee::AuthenticatedUsers, Permission::Write),
            (user("main"), Permission::Write),
        ]);
        assert!(!may_write(
            "a",
            &AccessRules { ownership: Ownership::ObjectWriter, acl: Some(&others), ..rules }
        ));
    }

    #[test]
    fn the_object_is_asked_for_only_if_it_matters() {
        let rules = AccessRules { owner: Some("main"), ..AccessRules::default() };
        let with_acls = AccessRules { ownership: Ownership::ObjectWriter, ..rules };
        let writable = acl(&[(Grantee::AllUsers, Permission::Write)]);
        let writable = AccessRules { acl: Some(&writable), ..with_acls };

        let tagged = |effect: &str| {
            policy(&format!(
                r#"{{"Statement":{{"Effect":"{effect}","Principal":"*","Action":"s3:GetObject",
                "Resource":"arn:aws:s3:::bucket/*",
                "Condition":{{"Null":{{"s3:ExistingObjectTag/a":"true"}}}}}}}}"#
            ))
        };
        let (allows, denies) = (tagged("Allow"), tagged("Deny"));
        let allows = AccessRules { policy: Some(&allows), ..rules };
        let denies = AccessRules { policy: Some(&denies), ..rules };

        for (user, action, rules, needs_object) in [
            ("main", Action::GetObject, &rules, false),
            ("alt", Action::GetObject, &rules, false),
            ("main", Action::GetObject, &with_acls, true),
            ("", Action::GetObject, &with_acls, true),
            ("alt", Action::PutObject, &with_acls, false),
            ("alt", Action::AbortMultipartUpload, &rules, true),
            ("main", Action::AbortMultipartUpload, &rules, false),
            ("", Action::AbortMultipartUpload, &rules, false),
            ("alt", Action::PutObject, &writable, false),
            ("alt", Action::DeleteObject, &writable, true),
            ("alt", Action::GetObject, &allows, true),
            ("main", Action::GetObject, &allows, false),
            ("main", Action::GetObject, &denies, true),
            // Whatever its tags are, nothing allows it.
            ("alt", Action::GetObject, &denies, false),
        ] {
            let verdict = ask(user, action, None, rules);
            assert_eq!(
                verdict == AccessVerdict::NeedsObject,
                needs_object,
                "{user} {}",
                action.name()
            );
        }
    }

    #[test]
    fn who_may_write_deletes_only_their_own_objects() {
        let acl = acl(&[(Grantee::AllUsers, Permission::Write)]);
        let ownership = Ownership::ObjectWriter;
        let rules = AccessRules {
            owner: Some("main"),
            acl: Some(&acl),
            ownership,
            ..AccessRules::default()
        };
        for (owner, expected) in [("alt", true), ("main", false), ("", true)] {
            let verdict = ask("alt", Action::DeleteObject, object(owner, None), &rules);
            assert_eq!(is_allowed(verdict), expected, "{owner}");
        }
        assert!(!is_allowed(ask("", Action::DeleteObject, object("alt", None), &rules)));
    }

    #[test]
    fn only_who_may_list_learns_that_an_object_is_missing() {
        let policy = policy(
            r#"{"Statement":{"Effect":"Allow","Principal":"*","Action":"s3:ListBucket",
            "Resource":"arn:aws:s3:::bucket",
            "Condition":{"StringLike":{"s3:prefix":"public/*"}}}}"#,
        );
        let rules =
            AccessRules { owner: Some("main"), policy: Some(&policy), ..AccessRules::default() };
        let question = crate::policy::testing::question(Action::GetObjectVersion);
        for (key, expected) in [("public/a", true), ("private/a", false)] {
            assert_eq!(
                may_learn_absence(&AccessQuery { key: Some(key), ..question }, &rules),
                expected,
                "{key}"
            );
        }
    }
}

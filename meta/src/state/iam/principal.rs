//! Resolves an access key or session token to its principal and the policies that apply.
//!
//! The token of an STS session is not stored in OM, but must still be revocable. It therefore lists
//! its sources: the access key or identity provider that started the session, and each role that
//! was assumed. Every lookup checks that these sources are still valid.
//!
//! Invariants:
//! * A session is valid only while all its sources exist and their accounts are active. The token
//!   identifies each source by a unique value, so recreating a deleted role or access key does not
//!   revive the session.
//! * [`Credential::dependencies`] covers each source, so that changing one also invalidates the
//!   session in the gateways' caches.
//! * A service account is an access key that is limited to S3, optionally by a policy of its own.
//!   It cannot escape these limits: its sessions inherit them, and it cannot assume a role.
//! * A session may use the admin API only if no ordinary IAM user can have influenced it (see
//!   `admin`). It must have been started directly with a root's access key, or through a provider
//!   that no IAM user or role has changed. Its customer managed session policies must each list
//!   admin actions, because only that protects a policy from edits by ordinary users.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use store::Rows;
use wire::clock::UnixMs;
use wire::om::{
    Credential, EffectivePolicy, Entity, EntityKind, PolicyDialect, PolicyDocument, PolicyRef,
    Principal, PrincipalKind, Rejection, Secret, ServiceAccount, TokenSession, UserId, account_id,
    built_in_policy,
};

use super::{account, admin, keys, rows};
use crate::iam_limits::IamLimits;
use crate::state::StateError;
use crate::state::credentials::access::{self, Dependency};
use crate::state::credentials::schema::{AccessKeyRow, UserRow};
use crate::state::iam::rows::EntityRow;

/// What a session token holds. Tokens live for up to 36 hours, so this is a stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TokenClaims {
    pub(crate) secret: Secret,
    pub(crate) origin: TokenOrigin,
    /// The ids of the roles that were assumed, one after the other. The last one is the principal.
    pub(crate) role_ids: Vec<String>,
    /// Whether the session was started with another session token.
    pub(crate) is_chained: bool,
    pub(crate) session: TokenSession,
    pub(crate) expires_ms: UnixMs,
    /// The inline session policy.
    pub(crate) policy: Option<String>,
    /// The managed session policies.
    pub(crate) managed_policies: Vec<SessionPolicy>,
    /// The dialect of the session policies.
    #[serde(default, skip_serializing_if = "PolicyDialect::is_aws")]
    pub(crate) dialect: PolicyDialect,
}

/// The credential that started the first session of a chain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TokenOrigin {
    /// An access key, and the nonce of its secret. A new key with the same id has another nonce.
    Key(String, [u8; 12]),
    /// The token of the provider with this id.
    Provider(String),
}

/// A managed session policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SessionPolicy {
    /// A built-in policy, by its name.
    BuiltIn(String),
    /// A policy of the role's account, by its id.
    Own(String),
}

/// The account and principal that an access key or session token belongs to.
pub(crate) struct Signer {
    pub(crate) account: UserRow,
    /// `None` for an access key that comes from the node's configuration.
    pub(crate) credential: Option<Credential>,
}

fn gone() -> StateError {
    Rejection::NoSuchAccessKey.into()
}

/// Rejects the keys and tokens of a suspended account.
fn check_active(rows: &impl Rows, account: &UserId) -> Result<(), StateError> {
    if rows::account(rows, account)?.is_suspended { Err(gone()) } else { Ok(()) }
}

/// Returns the twelve-digit id of the account in which a session began.
pub(crate) fn account_of_origin(
    rows: &impl Rows,
    origin: &TokenOrigin,
) -> Result<String, StateError> {
    match origin {
        TokenOrigin::Key(access_key, _) => Ok(account_id(&access::get(rows, access_key)?.1.id.0)),
        TokenOrigin::Provider(id) => rows::account_of(rows, id)?.ok_or_else(gone),
    }
}

/// Returns a long-term key and its owner. A disabled key counts as unknown, as on AWS.
pub(crate) fn of_key(
    rows: &impl Rows,
    access_key: &str,
) -> Result<(AccessKeyRow, Signer), StateError> {
    let (key, account) = access::get(rows, access_key)?;
    check_active(rows, &account.id)?;
    let Some(details) = &key.details else {
        return Ok((key, Signer { account, credential: None }));
    };
    if !details.is_active {
        return Err(gone());
    }

    let user = details.user_id.as_ref().map(|id| rows::by_id(rows, id)?.ok_or_else(gone));
    let user = user.transpose()?;
    let mut credential = match &user {
        Some(user) => of_entity(rows, user)?,
        None => of_root(&account.id, access_key),
    };
    credential.expires_ms = details.expires_ms;
    credential.last_used_ms = keys::last_used(rows, access_key)?;
    if let Some(service_account) = &details.service_account {
        limit_to_service_account(rows, &mut credential, service_account, user.as_ref())?;
    }
    Ok((key, Signer { account, credential: Some(credential) }))
}

/// Turns the credential of a parent into that of its service account. `user` is None for the root.
fn limit_to_service_account(
    rows: &impl Rows,
    credential: &mut Credential,
    service_account: &ServiceAccount,
    user: Option<&EntityRow>,
) -> Result<(), StateError> {
    // A user has no status of its own. It is disabled once none of its own keys works.
    if let Some(user) = user {
        let own = keys::ordinary_keys(rows, &user.entity.access_keys)?.into_iter();
        let ends = own.filter(|key| key.is_active).map(|key| key.expires_ms.unwrap_or(UnixMs::MAX));
        let end_ms = ends.max().ok_or_else(gone)?.min(credential.expires_ms.unwrap_or(UnixMs::MAX));
        credential.expires_ms = (end_ms < UnixMs::MAX).then_some(end_ms);
    }

    limit_to_s3(credential);
    credential.session_policies.extend(service_account.policy.iter().map(|document| {
        EffectivePolicy {
            origin: "the policy of the service account".to_owned(),
            document: document.clone(),
            dialect: PolicyDialect::MinioOnly,
        }
    }));
    Ok(())
}

/// Removes all permissions outside S3 from a credential. A root becomes subject to policies, so
/// that no exception for roots applies to it.
fn limit_to_s3(credential: &mut Credential) {
    let principal = &mut credential.principal;
    (principal.is_s3_only, principal.may_administer) = (true, false);
    if principal.kind == PrincipalKind::Root {
        principal.kind = PrincipalKind::LimitedRoot;
        let origin = "the rights of the account's root in S3".to_owned();
        credential.policies = vec![effective(origin, built_in_document("AmazonS3FullAccess"))];
    }
}

/// Returns the ARN of the user or root who has a long-term key.
pub(crate) fn arn_of(rows: &impl Rows, key: &AccessKeyRow) -> Result<String, StateError> {
    Ok(match key.details.as_ref().and_then(|details| details.user_id.as_ref()) {
        Some(id) => rows::by_id(rows, id)?.ok_or_else(gone)?.entity.arn(),
        None => of_root(&key.user, "").principal.arn,
    })
}

/// Returns the principal of a session token.
pub(crate) fn of_token(rows: &impl Rows, claims: &TokenClaims) -> Result<Signer, StateError> {
    // Check the access key or provider that started the session.
    let (mut may_administer, mut expires_ms) = (!claims.is_chained, claims.expires_ms);
    let (mut current, mut dependencies) = match &claims.origin {
        TokenOrigin::Key(access_key, nonce) => {
            let (key, Signer { account, credential }) = of_key(rows, access_key)?;
            if key.nonce != *nonce {
                return Err(gone());
            }
            let mut credential = credential.unwrap_or_else(|| of_root(&account.id, access_key));
            expires_ms = expires_ms.min(credential.expires_ms.unwrap_or(UnixMs::MAX));

            // A service account cannot add a session policy, because either policy alone would then
            // allow a request. It cannot assume a role, which would drop its policy.
            let has_policies = claims.policy.is_some() || !claims.managed_policies.is_empty();
            if credential.principal.is_s3_only && (has_policies || !claims.role_ids.is_empty()) {
                return Err(gone());
            }
            if claims.dialect == PolicyDialect::MinioOnly {
                limit_to_s3(&mut credential);
            }
            may_administer &= credential.principal.kind == PrincipalKind::Root;
            let dependencies = credential.dependencies.clone();
            (Some((account, credential)), dependencies)
        }
        TokenOrigin::Provider(id) => {
            may_administer &= !rows::by_id(rows, id)?.ok_or_else(gone)?.is_changed_by_member;
            (None, Dependency::Id(id).encode())
        }
    };

    for id in &claims.role_ids {
        let role = rows::by_id(rows, id)?.ok_or_else(gone)?;
        check_active(rows, &role.owner)?;
        let credential = of_entity(rows, &role)?;
        dependencies.push_str(&credential.dependencies);
        current = Some((account::existing(rows, &role.owner)?, credential));
    }
    let (account, mut credential) = current.ok_or_else(gone)?;

    // A session policy may deny access, so the session is invalid if one was deleted.
    let inline = claims.policy.iter().map(|document| EffectivePolicy {
        origin: "the inline session policy".to_owned(),
        document: document.clone(),
        dialect: claims.dialect,
    });
    credential.session_policies.extend(inline);
    for policy in &claims.managed_policies {
        let (name, mut document) = match policy {
            SessionPolicy::BuiltIn(name) => (name.clone(), built_in_document(name)),
            SessionPolicy::Own(id) => {
                let policy = rows::by_id(rows, id)?.ok_or_else(gone)?.entity;
                // No row records which sessions use a policy. It is protected from edits by other
                // users only if it lists admin actions itself.
                may_administer &= admin::names_admin_actions(&policy);
                (policy.name.clone(), own_document(&policy))
            }
        };
        document.meaning.dialect = document.meaning.dialect.max(claims.dialect);
        credential.session_policies.push(effective(format!("the session policy {name}"), document));
    }

    credential.principal.session = Some(claims.session.clone());
    credential.principal.may_administer = may_administer;
    credential.expires_ms = Some(expires_ms);
    credential.last_used_ms = None;
    credential.dependencies = dependencies;
    Ok(Signer { account, credential: Some(credential) })
}

fn of_root(account: &UserId, access_key: &str) -> Credential {
    let id = account_id(&account.0);
    let principal = Principal {
        kind: PrincipalKind::Root,
        arn: format!("arn:aws:iam::{id}:root"),
        id,
        name: String::new(),
        tags: Default::default(),
        session: None,
        may_administer: true,
        is_s3_only: false,
    };
    credential(principal, Vec::new(), Dependency::Key(access_key).encode())
}

/// Returns a user or role with its policies, and with those of a user's groups.
pub(crate) fn of_entity(rows: &impl Rows, row: &EntityRow) -> Result<Credential, StateError> {
    let entity = &row.entity;
    let mut policies = policies_of(rows, entity)?;

    // Groups often share policies. Each is read once, and each document counts once.
    let name_of = |policy: &PolicyRef| (policy.is_built_in, policy.name.clone());
    let text_of = |policy: &EffectivePolicy| (policy.document.clone(), policy.dialect);
    let mut known: BTreeSet<_> = policies.iter().map(text_of).collect();
    let mut read: BTreeSet<_> = entity.attached_policies.iter().map(name_of).collect();
    for mut group in rows::groups(rows, row)? {
        group.entity.attached_policies.retain(|policy| read.insert(name_of(policy)));
        let of_group = policies_of(rows, &group.entity)?.into_iter();
        policies.extend(of_group.filter(|policy| known.insert(text_of(policy))));

        // Over the limit, an omitted policy could be a denial, so deny everything.
        let bytes: usize = policies.iter().map(|policy| policy.document.len()).sum();
        if bytes > IamLimits::Aws.principal_bytes_max()
            && bytes > rows::account(rows, &row.owner)?.limits.principal_bytes_max()
        {
            policies = vec![effective(String::new(), String::new().into())];
            break;
        }
    }

    let principal = Principal {
        kind: if entity.kind == EntityKind::Role {
            PrincipalKind::Role
        } else {
            PrincipalKind::User
        },
        id: entity.id.clone(),
        name: entity.name.clone(),
        arn: entity.arn(),
        tags: entity.tags.clone(),
        session: None,
        may_administer: true,
        is_s3_only: false,
    };
    let dependencies = [&entity.id, &entity.account].map(|id| Dependency::Id(id).encode());
    Ok(credential(principal, policies, dependencies.concat()))
}

fn credential(
    principal: Principal,
    policies: Vec<EffectivePolicy>,
    dependencies: String,
) -> Credential {
    Credential {
        principal,
        policies,
        session_policies: Vec::new(),
        expires_ms: None,
        last_used_ms: None,
        dependencies,
    }
}

/// Returns the inline and the attached policies of a user, group or role.
pub(super) fn policies_of(
    rows: &impl Rows,
    entity: &Entity,
) -> Result<Vec<EffectivePolicy>, StateError> {
    let of = format!("{} {}", entity.kind.name(), entity.name);
    let inline = entity.inline_policies.iter().map(|(name, document)| {
        effective(format!("the inline policy {name} of {of}"), document.clone())
    });

    let mut policies: Vec<_> = inline.collect();
    for PolicyRef { name, is_built_in, .. } in &entity.attached_policies {
        let document = match is_built_in {
            true => built_in_document(name),
            false => own_document(
                &rows::existing(rows, &entity.account, EntityKind::Policy, name)?.entity,
            ),
        };
        policies.push(effective(format!("the policy {name} of {of}"), document));
    }
    Ok(policies)
}

fn effective(origin: String, document: PolicyDocument) -> EffectivePolicy {
    EffectivePolicy { origin, document: document.text, dialect: document.meaning.dialect }
}

/// Returns an empty document for an unknown name. That cannot be parsed, and so denies everything.
fn built_in_document(name: &str) -> PolicyDocument {
    built_in_policy(name).map(|policy| policy.document()).unwrap_or_default().into()
}

fn own_document(policy: &Entity) -> PolicyDocument {
    policy.document().cloned().unwrap_or_else(|| String::new().into())
}

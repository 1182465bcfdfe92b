//! Routes for accounts and their IAM users, groups, roles, policies, access keys and buckets. OM
//! validates and stores the changes.
//!
//! Invariants:
//! * A secret key appears only in the response to the call that created it.
//! * Only the endpoints that create or import access keys can add one, so a policy can allow or
//!   deny that separately from other changes to a user.

use admin_api::{
    BlockBucket, BucketGrant, BuiltInPolicyInfo, ChangeEntities, CheckPolicy, CompareAccessKey,
    CreateAccessKey, CreateAccount, DeleteAccessKey, DeleteAccount, GetAccount, GetEntity,
    ImportAccessKey, ImportAccount, KeyComparison, ListAccessKeys, ListAccounts,
    ListBuiltInPolicies, ListEntities, NewAccessKey, Page, Reason, RootKey, SetAccessKey,
    SetAccount, TakeOverBucket,
};
use auth::{Policy, PolicyError, principals};
use rpc::service::{CallError, call_om};
use wire::clock;
use wire::gateway::{AccessDecision, CheckAccess};
use wire::names::{BucketName, S3_VOLUME};
use wire::om::{
    self, AccessKeyInfo, Account, AccountEdit, Authority, BUILT_IN_POLICIES, BucketIntervention,
    Edit, Entity, EntityChange, EntityKind, EntitySelection, KeyEdit, KeySecret, PolicyRef,
    Rejection, UserId, UserInfo, UserName, account_id, new_account_id, new_key_pair,
};

use crate::context::{AdminContext, page_size};
use crate::endpoints::traffic::access;
use crate::error::{ApiError, ApiResult};
use crate::route::Route;
use crate::security::caller::actor;

/// Maximum lifetime of an access key that expires, in seconds: a hundred years.
const KEY_LIFETIME_MAX_S: u64 = 100 * 366 * 24 * 3600;

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::new(check_access),
        Route::new(list_accounts),
        Route::new(create_account),
        Route::new(import_account),
        Route::new(get_account),
        Route::new(set_account),
        Route::new(delete_account),
        Route::new(list_entities),
        Route::new(get_entity),
        Route::new(change_entities),
        Route::new(check_policy),
        Route::new(list_built_in_policies),
        Route::new(list_keys),
        Route::new(create_key),
        Route::new(import_key),
        Route::new(compare_key),
        Route::new(set_key),
        Route::new(delete_key),
        Route::new(block_bucket),
        Route::new(take_over_bucket),
    ]
}

/// Finds an account by one of its ids or by its name. None: the first account.
pub(crate) async fn find_account(
    context: &AdminContext,
    name: Option<&str>,
) -> ApiResult<UserInfo> {
    let name = name.unwrap_or(&context.root_user.0);
    let names = vec![UserName::Principal(name.to_owned()), UserName::DisplayName(name.to_owned())];
    let found = context.om(om::FindUsers { names }).await?.into_iter().flatten().next();
    let found = found.filter(|_| !name.starts_with("arn:"));
    found.ok_or_else(|| {
        ApiError::NotFound(Reason::NoSuchAccount, format!("account {name}, or more than one"))
    })
}

async fn account_of(context: &AdminContext, name: &Option<String>) -> ApiResult<UserId> {
    Ok(find_account(context, name.as_deref()).await?.id)
}

pub(crate) async fn find_entity(
    context: &AdminContext,
    account: &UserId,
    kind: EntityKind,
    name: &str,
) -> ApiResult<Entity> {
    let found = context.om(om::GetEntity::of(account, kind, name)).await?;
    found
        .map(|entity| *entity)
        .ok_or_else(|| ApiError::NotFound(Reason::NoSuchEntity, format!("{} {name}", kind.name())))
}

async fn check_access(
    context: &AdminContext,
    mut request: CheckAccess,
) -> ApiResult<AccessDecision> {
    if let Some(name) = &request.user
        && let Some(arn) = user_arn(context, name).await?
    {
        request.user = Some(arn);
    }
    access::check(context, request).await
}

/// Returns the ARN of the IAM user that `USER` or `ACCOUNT/USER` names. A plain name stands for an
/// account if there is one, and then the result is None.
async fn user_arn(context: &AdminContext, name: &str) -> ApiResult<Option<String>> {
    if name.starts_with("arn:") {
        return Ok(None);
    }
    match find_account(context, Some(name)).await {
        Err(ApiError::NotFound(..)) => {}
        other => return other.map(|_| None),
    }

    let (account, user) = name.rsplit_once('/').map_or((None, name), |(of, user)| (Some(of), user));
    let account = find_account(context, account).await?.id;
    let found = context.om(om::GetEntity::of(&account, EntityKind::User, user)).await?;
    Ok(found.map(|user| user.arn()))
}

async fn edit_account(
    context: &AdminContext,
    account: UserId,
    edits: Vec<AccountEdit>,
) -> ApiResult<()> {
    let (actor, authority) = (actor(), Authority::default());
    context.om(om::ChangeAccount { account, edits, actor, authority }).await
}

fn invalid_policy(error: &PolicyError) -> ApiError {
    ApiError::BadRequest(format!("the policy is not valid: {}", error.with_details()))
}

/// Returns the last entity afterwards, or None if it was deleted.
async fn edit_entities(
    context: &AdminContext,
    account: UserId,
    mut changes: Vec<EntityChange>,
) -> ApiResult<Option<Entity>> {
    let invalid = |error| invalid_policy(&error);
    auth::check_documents(&mut changes, context.policy_dialect()).map_err(invalid)?;

    for EntityChange { kind, name, edits } in &mut changes {
        for edit in edits {
            let Edit::SetTrustPolicy(new) = edit else { continue };
            let role = context.om(om::GetEntity::of(&account, *kind, name)).await?;
            let previous = role.and_then(|role| role.trust_policy);
            let bound = principals::bind(&new.text, previous.as_ref(), |find| context.om(find));
            new.meaning.principals = bound.await?.map_err(invalid)?;
        }
    }

    let request = om::ChangeEntities {
        account,
        changes,
        judged: None,
        is_privileged: true,
        actor: actor(),
        authority: Authority::default(),
    };
    Ok(context.om(request).await?.map(|entity| *entity))
}

async fn edit_user(
    context: &AdminContext,
    account: UserId,
    name: String,
    edits: Vec<Edit>,
) -> ApiResult<Option<Entity>> {
    edit_entities(context, account, vec![EntityChange { kind: EntityKind::User, name, edits }])
        .await
}

async fn list_accounts(context: &AdminContext, request: ListAccounts) -> ApiResult<Page<Account>> {
    let max = page_size(request.max);
    let items =
        context.om(om::ListAccounts { after: request.after.unwrap_or_default(), max }).await?;
    let last = items.last().filter(|_| items.len() >= max as usize);
    Ok(Page { next: last.map(|last| last.canonical_id.0.clone()), items })
}

/// Generates an access key, and returns it with the edit that adds it.
fn new_key(account: &UserId, expires_ms: Option<u64>) -> (NewAccessKey, KeyEdit) {
    let (access_key, secret_key) = new_key_pair("AKIA");
    let secret = KeySecret::Plain(secret_key.clone());
    let edit =
        KeyEdit::Add { access_key: access_key.clone(), secret, expires_ms, service_account: None };
    let account = account_id(&account.0);
    let key = NewAccessKey {
        access_key,
        secret_key,
        account,
        user: None,
        expires_ms,
        is_bucket_new: false,
    };
    (key, edit)
}

async fn create_account(context: &AdminContext, request: CreateAccount) -> ApiResult<NewAccessKey> {
    let account = new_account_id();
    let (key, add) = new_key(&account, None);
    let edits = vec![
        AccountEdit::Create(request.name),
        AccountEdit::SetQuota(request.quota),
        AccountEdit::Key(add),
    ];
    edit_account(context, account, edits).await.map(|()| key)
}

async fn import_account(context: &AdminContext, request: ImportAccount) -> ApiResult<()> {
    let ImportAccount { canonical_id, name, email, keys } = request;
    let account = UserId(canonical_id);
    if account == context.root_user {
        let message = "the first account has the names and the key of the root user";
        return Err(ApiError::Conflict(Reason::FirstAccount, message.to_owned()));
    }

    let add = |RootKey { access_key, secret_key, expires_ms }| {
        let secret = KeySecret::Plain(secret_key);
        AccountEdit::Key(KeyEdit::Add { access_key, secret, expires_ms, service_account: None })
    };
    let edits = [AccountEdit::Import { name, email }].into_iter().chain(keys.into_iter().map(add));
    edit_account(context, account, edits.collect()).await
}

async fn get_account(context: &AdminContext, request: GetAccount) -> ApiResult<Account> {
    context.om(om::GetAccount { account: account_of(context, &request.account).await? }).await
}

async fn set_account(context: &AdminContext, request: SetAccount) -> ApiResult<()> {
    let account = find_account(context, Some(&request.account)).await?.id;
    if account == context.root_user && request.is_suspended == Some(true) {
        return Err(ApiError::Conflict(
            Reason::FirstAccount,
            "the first account cannot be suspended".to_owned(),
        ));
    }

    let suspension = request.is_suspended.map(AccountEdit::SetSuspended);
    let edits = suspension.into_iter().chain(request.quota.map(AccountEdit::SetQuota));
    edit_account(context, account, edits.collect()).await
}

async fn delete_account(context: &AdminContext, request: DeleteAccount) -> ApiResult<()> {
    let account = find_account(context, Some(&request.account)).await?.id;
    if account == context.root_user {
        return Err(ApiError::Conflict(
            Reason::FirstAccount,
            "the first account cannot be deleted".to_owned(),
        ));
    }

    match edit_account(context, account.clone(), vec![AccountEdit::Delete]).await {
        // OM rejects with the same error whatever the account still owns.
        Err(ApiError::Conflict(Reason::EntityInUse, message)) => {
            let reason = match context.om(om::GetAccount { account }).await?.buckets {
                0 => Reason::AccountHasEntities,
                _ => Reason::AccountHasBuckets,
            };
            Err(ApiError::Conflict(reason, message))
        }
        outcome => outcome,
    }
}

async fn list_entities(context: &AdminContext, request: ListEntities) -> ApiResult<Page<Entity>> {
    let account = account_of(context, &request.account).await?;
    let selection = match &request.referring_to {
        Some(name) => EntitySelection::ReferringTo(
            find_entity(context, &account, request.kind, name).await?.id,
        ),
        None => EntitySelection::All(request.kind),
    };
    entity_page(context, &account, selection, request.after, request.max).await
}

async fn entity_page(
    context: &AdminContext,
    account: &UserId,
    selection: EntitySelection,
    after: Option<String>,
    max: Option<u32>,
) -> ApiResult<Page<Entity>> {
    let request = om::ListEntities {
        account: account_id(&account.0),
        selection,
        path_prefix: String::new(),
        after: after.unwrap_or_default(),
        max: page_size(max),
    };
    let mut page = context.om(request).await?;
    for entity in &mut page.entities {
        show(context, entity).await?;
    }
    Ok(Page { items: page.entities, next: page.next })
}

/// Gives the trust policy of a role the text that its readers see.
async fn show(context: &AdminContext, entity: &mut Entity) -> ApiResult<()> {
    if let Some(trust) = &mut entity.trust_policy {
        *trust = principals::shown(trust, |find| context.om(find)).await?.into();
    }
    Ok(())
}

async fn get_entity(context: &AdminContext, request: GetEntity) -> ApiResult<Entity> {
    let account = account_of(context, &request.account).await?;
    let mut entity = find_entity(context, &account, request.kind, &request.name).await?;
    show(context, &mut entity).await?;
    Ok(entity)
}

async fn change_entities(context: &AdminContext, request: ChangeEntities) -> ApiResult<()> {
    let mut edits = request.changes.iter().flat_map(|change| &change.edits);
    if edits.any(|edit| matches!(edit, Edit::Key(KeyEdit::Add { .. }))) {
        let message = "access keys are created and imported with separate operations";
        return Err(ApiError::BadRequest(message.to_owned()));
    }
    let account = account_of(context, &request.account).await?;
    edit_entities(context, account, request.changes).await.map(drop)
}

async fn check_policy(_: &AdminContext, request: CheckPolicy) -> ApiResult<Vec<String>> {
    let policy = Policy::parse_stored(&request.document, request.dialect)
        .map_err(|it| invalid_policy(&it))?;
    Ok(policy.warnings().map(|warning| warning.to_string()).collect())
}

async fn list_built_in_policies(
    _: &AdminContext,
    _: ListBuiltInPolicies,
) -> ApiResult<Vec<BuiltInPolicyInfo>> {
    let describe = |policy: &om::BuiltInPolicy| BuiltInPolicyInfo {
        name: policy.name.to_owned(),
        description: policy.description.to_owned(),
        document: policy.document(),
    };
    Ok(BUILT_IN_POLICIES.iter().map(describe).collect())
}

async fn list_keys(
    context: &AdminContext,
    request: ListAccessKeys,
) -> ApiResult<Page<AccessKeyInfo>> {
    let account = account_of(context, &request.account).await?;
    let keys =
        |access_keys| context.om(om::GetAccessKeys { account: account.clone(), access_keys });
    if let Some(name) = &request.user {
        let user = find_entity(context, &account, EntityKind::User, name).await?;
        return Ok(Page { items: keys(Some(user.access_keys)).await?, next: None });
    }

    // The keys of the root are on the first page.
    let mut items = if request.after.is_none() { keys(None).await? } else { Vec::new() };
    let users = EntitySelection::All(EntityKind::User);
    let page = entity_page(context, &account, users, request.after, request.max).await?;
    let of_users = page.items.into_iter().flat_map(|user| user.access_keys);
    items.extend(keys(Some(of_users.collect())).await?);
    Ok(Page { items, next: page.next })
}

async fn create_key(context: &AdminContext, request: CreateAccessKey) -> ApiResult<NewAccessKey> {
    let CreateAccessKey { account, user, is_root, grant, policies, expires_s } = request;
    let refuse = |message: &str| Err(ApiError::BadRequest(message.to_owned()));
    if expires_s.is_some_and(|seconds| !(1..=KEY_LIFETIME_MAX_S).contains(&seconds)) {
        return refuse("a key's lifetime must be between 1 second and 100 years");
    }
    if grant.as_ref().is_some_and(|grant| grant.allow.is_empty()) {
        return refuse("specify at least one action that the key is allowed in the bucket");
    }

    let account = account_of(context, &account).await?;
    let (mut key, add) =
        new_key(&account, expires_s.map(|seconds| clock::now_ms() + seconds * 1000));
    let user = match (user, is_root) {
        (Some(user), false) => user,
        (None, true) if grant.is_none() && policies.is_empty() => {
            return edit_account(context, account, vec![AccountEdit::Key(add)]).await.map(|()| key);
        }
        (None, true) => {
            return refuse("a root key has full access, and cannot be limited");
        }
        _ => return refuse("specify either a user or the root"),
    };

    let mut edits = vec![Edit::CreateIfMissing, Edit::Key(add)];
    edits.extend(policies.iter().map(|name| Edit::Attach(PolicyRef::named(name))));
    if let Some(grant) = &grant {
        check_no_other_grant(context, &account, &user, grant).await?;
        let (name, document) = (grant.policy_name(), grant.policy().into());
        edits.push(Edit::PutInlinePolicy { name, document });
        key.is_bucket_new = create_bucket_if_missing(context, &account, &grant.bucket).await?;
    }

    // The bucket was created first, so that no later failure can lose the new secret.
    let outcome = edit_user(context, account, user, edits).await;
    let is_refused = outcome.as_ref().is_err_and(|error| !matches!(error, ApiError::Failed { .. }));
    if let Some(grant) = grant.filter(|_| is_refused && key.is_bucket_new) {
        let request = om::DeleteNamespaceBucket { volume: s3_volume(), name: grant.bucket };
        // This fails if a client has written to the bucket in the meantime.
        let _ = context.om(request).await;
    }
    Ok(NewAccessKey { user: outcome?, ..key })
}

/// Rejects a grant that would replace another policy of the user, because the apps that use its
/// other keys would lose or gain rights.
async fn check_no_other_grant(
    context: &AdminContext,
    account: &UserId,
    user: &str,
    grant: &BucketGrant,
) -> ApiResult<()> {
    let found = context.om(om::GetEntity::of(account, EntityKind::User, user)).await?;
    let (name, text) = (grant.policy_name(), grant.policy());
    let mut policies = found.iter().flat_map(|entity| &entity.inline_policies);
    if policies.any(|(other, policy)| other.eq_ignore_ascii_case(&name) && policy.text != text) {
        return Err(ApiError::Conflict(
            Reason::GrantDiffers,
            format!(
                "user {user} already has different permissions for {}, and all its keys share \
                 them. Give this key its own user, or change the permissions first with \
                 `ferrozone user grant`",
                grant.place()
            ),
        ));
    }
    Ok(())
}

fn s3_volume() -> BucketName {
    BucketName::new(S3_VOLUME).expect("it is a legal name")
}

/// Returns whether it created the bucket. Rejects a bucket of another account.
async fn create_bucket_if_missing(
    context: &AdminContext,
    account: &UserId,
    name: &BucketName,
) -> ApiResult<bool> {
    let get = om::GetBucket { name: name.clone(), authority: Authority::default() };
    match call_om(&*context.om, get).await {
        Ok(bucket) if bucket.owner.id == *account => Ok(false),
        Ok(bucket) => Err(ApiError::Conflict(
            Reason::BucketExists,
            format!(
                "bucket {name} belongs to the account {}: create the key in that account",
                bucket.owner.display_name
            ),
        )),
        Err(CallError::Rejected(Rejection::NoSuchBucket)) => {
            context.check_bucket_name(name)?;
            let request = om::CreateNamespaceBucket {
                volume: s3_volume(),
                name: name.clone(),
                owner: account.clone(),
                quota: Default::default(),
                source: None,
            };
            context.om(request).await.map(|()| true)
        }
        Err(error) => Err(ApiError::om(error)),
    }
}

async fn import_key(context: &AdminContext, request: ImportAccessKey) -> ApiResult<()> {
    let ImportAccessKey {
        account,
        user,
        access_key,
        secret_key,
        expires_ms,
        service_account,
        is_disabled,
        is_replacement,
    } = request;
    if let Some(policy) = service_account.as_ref().and_then(|it| it.policy.as_ref()) {
        Policy::parse_stored(policy, om::PolicyDialect::MinioOnly)
            .map_err(|it| invalid_policy(&it))?;
    }

    let is_service_account = service_account.is_some();
    let secret = KeySecret::Plain(secret_key);
    let add = KeyEdit::Add { access_key: access_key.clone(), secret, expires_ms, service_account };
    let delete = is_replacement.then(|| KeyEdit::Delete { access_key: access_key.clone() });
    let mut key_edits = Vec::from_iter(delete.into_iter().chain([add]));
    if is_disabled {
        key_edits.push(KeyEdit::SetActive { access_key, is_active: false });
    }

    // OM applies all edits of one call atomically.
    let account = account_of(context, &account).await?;
    if (is_service_account || is_replacement) && user.is_empty() {
        let edits = key_edits.into_iter().map(AccountEdit::Key).collect();
        return edit_account(context, account, edits).await;
    }
    let mut edits = if is_service_account { Vec::new() } else { vec![Edit::CreateIfMissing] };
    edits.extend(key_edits.into_iter().map(Edit::Key));
    edit_user(context, account, user, edits).await.map(drop)
}

async fn compare_key(
    context: &AdminContext,
    request: CompareAccessKey,
) -> ApiResult<KeyComparison> {
    // Secrets never leave OM, so both sides sign the same random text.
    let text = hex::encode(wire::random::array::<16>());
    let expected = auth::sign_v2(&auth::SecretKey::new(request.secret_key.0), &text);
    let sign = om::SignV2 { access_key: request.access_key, string_to_sign: text, token: None };
    let signed = match call_om(&*context.om, sign).await {
        Err(CallError::Rejected(why)) if why != om::Rejection::Closed => {
            return Ok(KeyComparison::Unknown);
        }
        signed => signed.map_err(ApiError::om)?,
    };

    let is_user = signed.credential.is_some_and(|it| it.principal.kind != om::PrincipalKind::Root);
    let is_compared = is_user || signed.user.id != context.root_user;
    Ok(match is_compared {
        true if signed.signature == expected => KeyComparison::SameSecret,
        true => KeyComparison::OtherSecret,
        false => KeyComparison::Root,
    })
}

async fn set_key(context: &AdminContext, request: SetAccessKey) -> ApiResult<()> {
    let SetAccessKey { account, access_key, is_active } = request;
    let edit = KeyEdit::SetActive { access_key: access_key.clone(), is_active };
    edit_key(context, &account, access_key, edit).await
}

async fn delete_key(context: &AdminContext, request: DeleteAccessKey) -> ApiResult<()> {
    let edit = KeyEdit::Delete { access_key: request.access_key.clone() };
    edit_key(context, &request.account, request.access_key, edit).await
}

/// Finds who has a key, and changes it there.
async fn edit_key(
    context: &AdminContext,
    account: &Option<String>,
    access_key: String,
    edit: KeyEdit,
) -> ApiResult<()> {
    let account = account_of(context, account).await?;
    let access_keys = Some(vec![access_key.clone()]);
    let found = context.om(om::GetAccessKeys { account: account.clone(), access_keys }).await?;
    match found.into_iter().next().map(|key| key.user) {
        Some(Some(user)) => {
            edit_user(context, account, user, vec![Edit::Key(edit)]).await.map(drop)
        }
        Some(None) => edit_account(context, account, vec![AccountEdit::Key(edit)]).await,
        None => Err(ApiError::NotFound(
            Reason::NoSuchAccessKey,
            format!(
                "access key {access_key} in this account; the root user's key is changed in \
                 the server's environment"
            ),
        )),
    }
}

async fn block_bucket(context: &AdminContext, request: BlockBucket) -> ApiResult<()> {
    let intervention = BucketIntervention::SetBlocked(request.is_blocked);
    context.om(om::InterveneInBucket { bucket: request.bucket, intervention, actor: actor() }).await
}

async fn take_over_bucket(context: &AdminContext, request: TakeOverBucket) -> ApiResult<()> {
    let owner = find_account(context, request.account.as_deref()).await?;
    let intervention = BucketIntervention::TakeOver(owner);
    context.om(om::InterveneInBucket { bucket: request.bucket, intervention, actor: actor() }).await
}

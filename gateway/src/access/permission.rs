//! Permission: whether a request may use a bucket. The gateway decides this by the bucket's
//! configuration.
//!
//! Some decisions depend on the object, too: on its owner, its ACL or its tags. [`with_bucket`]
//! then looks it up, and the command names the version that was judged, so that OM refuses it if
//! the object has changed since. A handler that looks the object up anyway uses [`with_object_of`],
//! and judges by what it has found.
//!
//! Configurations are cached, but an outdated one cannot lead to a wrong permission. Every call
//! about a bucket tells OM which configuration the gateway used. If that is outdated, OM refuses
//! the call and returns the current one, and [`with_bucket`] decides again. Only a read that has
//! begun continues to its end. The replication of a new key cannot be changed after the body has
//! been read, so it comes from a configuration that OM returned or confirmed a moment ago.
//!
//! [`with_bucket`]: RequestContext::with_bucket
//! [`with_object_of`]: RequestContext::with_object_of
//!
//! Invariants:
//! * A permission is always checked for exactly the bucket and owner that the call to OM names.
//! * The caller's own policies are cached and checked in the same way as a configuration.
//! * No user is refused because of a cached configuration. After a refusal there is no call to OM
//!   that could correct the cache. So a gateway that remembered a bucket's former owner would lock
//!   out the new one forever.
//!
//! Not here: the rules (auth), the permissions that each operation needs (`routes`).

use std::future::Future;
use std::sync::Arc;

use auth::{
    AccessQuery, AccessRules, AccessVerdict, AclArguments, Action, ActionScope, ListingArguments,
    ObjectAccessInfo, Ownership, Permissions, RequestProperties, Requester, ServiceCall,
    VerdictReason, WriteArguments,
};
use client::service::CallError;
use http::HeaderName;
use quick_cache::sync::Cache;
use tokio::time::Instant;
use wire::checksum::Etag;
use wire::limits::BUCKET_CACHE_TTL;
use wire::message_pack;
use wire::names::{BucketName, KeyName, S3_VOLUME};
use wire::om::{
    Authority, BucketInfo, BucketRef, GetBucket, GetUpload, KeyInfo, LookupKey, ObservedVersion,
    Rejection, TAKEN_OVER, WriteCondition, account_id,
};
use wire::operator::{ListNamespaceBuckets, NamespaceBucket};

use crate::access::authentication::{
    Caller, SignedContent, VerifiedUser, authenticate, fetch_signing_key,
};
use crate::access::gateway::Gateway;
use crate::access::lookups::SharedLookups;
use crate::access::operation::{RequiredAction, ResourceRole};
use crate::access::request::RequestContext;
use crate::access::rules::BucketRules;
use crate::access::signer::Signer;
use crate::protocol::acl::{CannedAcl, UnresolvedAcl};
use crate::protocol::arguments::{Argument, LAST_MODIFIED};
use crate::protocol::error::{S3Error, clip};
use crate::protocol::ids::version_name;

/// Maximum number of cached bucket configurations.
const BUCKETS_MAX: usize = 100_000;
/// Maximum number of attempts for a request if OM keeps refusing it because of outdated data. Each
/// attempt uses newer data, so more would be needed only if somebody changed the bucket faster than
/// the gateway can ask.
pub(super) const AUTHORIZATION_ATTEMPTS_MAX: usize = 4;

/// Number of keys of a batch that the policies of a user judge before other requests may run.
pub(super) const KEYS_PER_PAUSE: usize = 8;

/// The admin action that allows a request to set the modification time of a new version.
const BACKDATE_ACTION: &str = "admin:SetModificationTime";

static EXPECTED_OWNER: HeaderName = HeaderName::from_static("x-amz-expected-bucket-owner");
static EXPECTED_SOURCE_OWNER: HeaderName =
    HeaderName::from_static("x-amz-source-expected-bucket-owner");

/// The cache of bucket configurations.
pub(crate) struct BucketCache {
    cached: Cache<BucketName, CachedBucket>,
    lookups: SharedLookups<(BucketName, Authority), Arc<BucketInfo>>,
}

#[derive(Debug, Clone)]
struct CachedBucket {
    info: Arc<BucketInfo>,
    /// When the gateway asked OM, which then had this configuration or a newer one.
    started_at: Instant,
}

impl BucketCache {
    pub(crate) fn new() -> Self {
        Self { cached: Cache::new(BUCKETS_MAX), lookups: SharedLookups::new() }
    }

    /// Returns the cached configuration, which may be outdated.
    pub(crate) fn cached(&self, name: &BucketName) -> Option<Arc<BucketInfo>> {
        self.cached.get(name).map(|cached| cached.info)
    }

    /// Removes a bucket from the cache, because it was or may have been deleted.
    pub(crate) fn forget(&self, name: &BucketName) {
        self.cached.remove(name);
    }

    /// Caches a configuration that OM returned. `started_at` is the time when the call began.
    pub(crate) fn insert(&self, info: Arc<BucketInfo>, started_at: Instant) {
        self.cached.insert(info.name.clone(), CachedBucket { info, started_at });
    }

    /// Caches the configuration in a `StaleBucket` rejection. That does not say where a link leads,
    /// so a bucket with another id than the cached one must be looked up.
    fn update(&self, info: &BucketInfo, started_at: Instant) {
        match self.cached(&info.name).filter(|cached| cached.id == info.id) {
            Some(cached) => self.insert(
                Arc::new(BucketInfo { source: cached.source.clone(), ..info.clone() }),
                started_at,
            ),
            None => self.forget(&info.name),
        }
    }

    /// Records that OM accepted this configuration as current in a call that began at `started_at`.
    pub(crate) fn confirm(&self, bucket: &AuthorizedBucket, started_at: Instant) {
        if let Some(cached) = self.cached.get(&bucket.info.name)
            && Arc::ptr_eq(&cached.info, &bucket.info)
            && cached.started_at < started_at
        {
            self.cached.insert(bucket.info.name.clone(), CachedBucket { started_at, ..cached });
        }
    }
}

impl Gateway {
    /// Returns a bucket's present configuration, whoever asks. It is meant for decisions that do
    /// not depend on permission, such as CORS.
    pub(crate) async fn fetch_bucket_info(
        &self,
        name: &BucketName,
    ) -> Result<Arc<BucketInfo>, CallError> {
        let key = (name.clone(), Authority::default());
        let call = async || {
            let request = GetBucket { name: name.clone(), authority: Authority::default() };
            self.session.call(request).await.map(Arc::new)
        };

        let response = self.buckets.lookups.fetch(&key, call).await;
        if let Ok(info) = &response.result {
            self.buckets.insert(info.clone(), response.started_at);
        }
        response.result
    }

    /// Returns the counters and the quota that OM keeps for a bucket, whoever asks.
    pub(crate) async fn bucket_usage(
        &self,
        name: &BucketName,
    ) -> Result<NamespaceBucket, CallError> {
        let volume = BucketName::new(S3_VOLUME).expect("the name of S3's volume is valid");
        let request = ListNamespaceBuckets { volume, after: name.just_before(), max: 1 };
        let found = self.session.call(request).await?;
        let found = found.into_iter().find(|bucket| bucket.name == *name);
        Ok(found.ok_or(Rejection::NoSuchBucket)?)
    }
}

/// A bucket that the caller may use for its operation.
#[derive(Debug, Clone)]
pub(crate) struct AuthorizedBucket {
    /// Its configuration.
    pub(crate) info: Arc<BucketInfo>,
    /// Identifies the bucket in calls to OM, together with the configuration by which permission
    /// was decided.
    pub(crate) reference: BucketRef,
    /// Its policy, ACL and so on.
    pub(crate) rules: Arc<BucketRules>,
    /// The object that permission was decided by, if it depended on one.
    pub(crate) judged: Option<AuthorizedObject>,
    /// Whether permission depends on the object, which is not known yet.
    needs_object: bool,
}

/// The version of an object that permission was decided by.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AuthorizedObject {
    pub(crate) version: ObservedVersion,
    /// None if there was no object.
    pub(crate) etag: Option<Etag>,
}

impl AuthorizedBucket {
    /// Returns the version that permission was decided by, for commands that change it.
    pub(crate) fn judged_version(&self) -> Option<ObservedVersion> {
        self.judged.map(|object| object.version)
    }
}

/// A resource that the authorizer is asked about.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AccessResource<'a> {
    role: ResourceRole,
    pub(crate) bucket: &'a BucketName,
    key: Option<&'a str>,
    version_id: Option<&'a str>,
    condition: &'a WriteCondition,
}

/// A key in the list of a request's body, with its version id and its condition.
pub(crate) type ListedKey<'a> = (&'a str, Option<&'a str>, &'a WriteCondition);

impl<'a> AccessResource<'a> {
    /// The source of a copy.
    pub(crate) fn source(
        bucket: &'a BucketName,
        key: &'a str,
        version_id: Option<&'a str>,
    ) -> Self {
        Self {
            role: ResourceRole::Source,
            bucket,
            key: Some(key),
            version_id,
            condition: &WriteCondition::None,
        }
    }

    /// A bucket that the request is about, although it may not name it.
    pub(crate) fn of_bucket(bucket: &'a BucketName) -> Self {
        let condition = &WriteCondition::None;
        Self { role: ResourceRole::Target, bucket, key: None, version_id: None, condition }
    }

    /// A key in the list of the request's body.
    fn of_list(bucket: &'a BucketName, (key, version_id, condition): ListedKey<'a>) -> Self {
        Self { role: ResourceRole::EachKey, bucket, key: Some(key), version_id, condition }
    }
}

/// Why work inside [`RequestContext::with_bucket`] ended early. After some of OM's errors the
/// gateway decides again.
#[derive(Debug)]
pub(crate) enum AttemptError {
    /// A call to OM failed.
    Call(CallError),
    /// The gateway refused the request.
    Refused(S3Error),
}

impl AttemptError {
    /// Whether the error tells that an object does not exist.
    fn reveals_absence(&self) -> bool {
        match self {
            Self::Call(CallError::Rejected(rejection)) => {
                matches!(
                    rejection,
                    Rejection::NoSuchKey | Rejection::NoSuchVersion | Rejection::IsDeleteMarker(_)
                )
            }
            Self::Call(_) => false,
            Self::Refused(refusal) => {
                matches!(refusal.code, "NoSuchKey" | "NoSuchVersion")
                    || refusal.headers.iter().any(|(name, _)| *name == "x-amz-delete-marker")
            }
        }
    }
}

impl From<CallError> for AttemptError {
    fn from(error: CallError) -> Self {
        Self::Call(error)
    }
}

impl From<S3Error> for AttemptError {
    fn from(error: S3Error) -> Self {
        Self::Refused(error)
    }
}

impl From<AttemptError> for S3Error {
    fn from(failure: AttemptError) -> Self {
        match failure {
            AttemptError::Call(error) => error.into(),
            AttemptError::Refused(error) => error,
        }
    }
}

/// Refuses a request if the answer depends on the object even though that is known.
fn refuse_undecided(needs_object: bool) -> Result<(), S3Error> {
    if needs_object {
        Err(S3Error::access_denied("the access rules could not be evaluated"))
    } else {
        Ok(())
    }
}

fn permissions_of(signer: &Option<Arc<Signer>>) -> Option<&Permissions> {
    signer.as_ref().map(|signer| &signer.permissions)
}

pub(super) fn object_of(info: &KeyInfo) -> ObjectAccessInfo<'_> {
    ObjectAccessInfo {
        owner: &info.head.owner.0,
        acl: info.settings.acl.as_ref(),
        tags: &info.settings.tags,
        last_tags: info.last_tags.as_deref(),
    }
}

impl RequestContext {
    /// Returns the bucket and key that the request names.
    pub(crate) fn target(&self) -> Result<AccessResource<'_>, S3Error> {
        Ok(AccessResource {
            role: ResourceRole::Target,
            bucket: self.bucket_name()?,
            key: self.target.key.as_ref().map(|key| key.as_str()),
            version_id: self.arguments.version_id.as_deref(),
            condition: &self.arguments.condition,
        })
    }

    /// Refuses a request that its sender may not make, before anything else is checked or read.
    /// What may depend on the object or on the body is decided later. Then refuses invalid
    /// arguments, so no handler sees them.
    pub(crate) async fn authorize_early(&self) -> Result<(), S3Error> {
        self.authorize_head().await?;
        if self.operation.required_actions.iter().any(RequiredAction::needs_signature)
            && !self.gateway.waives_signature(&self.arguments)
        {
            self.user()?;
        }
        self.arguments.check()
    }

    async fn authorize_head(&self) -> Result<(), S3Error> {
        let required_actions = self.operation.required_actions;
        if required_actions.iter().any(|required| required.resource == ResourceRole::Service) {
            // ListBuckets may show a caller some buckets all the same.
            let is_filtered = self.target.bucket.is_none();
            return match Box::pin(self.authorize_service_afresh()).await {
                Err(refusal) if is_filtered && refusal.code == "AccessDenied" => {
                    self.sees_own_buckets().then_some(()).ok_or(refusal)
                }
                outcome => outcome,
            };
        }
        if required_actions.is_empty() {
            return self.user().map(drop);
        }

        let subject = self.target()?;
        if let Some(CachedBucket { info, .. }) = self.gateway.buckets.cached.get(subject.bucket)
            && self.can_name(&info)
            && let Ok(rules) = self.gateway.rules(&info).await
            && self.evaluate(subject, None, false, &rules.of_owner(&info.owner.id.0)).is_ok()
        {
            if rules.log.is_some() {
                self.keep_log_settings(subject, &rules);
            }
            return Ok(());
        }

        Box::pin(self.bucket_of(subject, false)).await.map(drop)
    }

    /// Checks that the caller may perform the operation on the service as a whole. The call to OM
    /// must check it again, inside [`Self::with_authority`].
    pub(crate) fn authorize_service(&self) -> Result<(), S3Error> {
        let required_actions = self.operation.required_actions.iter();
        let mut of_service =
            required_actions.filter(|required| required.resource == ResourceRole::Service);
        of_service.try_for_each(|required| self.authorize_own(required.action))
    }

    /// Like [`Self::authorize_service`], but refuses nobody by cached policies.
    async fn authorize_service_afresh(&self) -> Result<(), S3Error> {
        if self.authorize_service().is_err() && self.caller.identity().is_some() {
            self.authenticate_again().await?;
        }
        self.authorize_service()
    }

    /// Checks an action on the service, or on a bucket that the request creates for the caller's
    /// account.
    pub(crate) fn authorize_own(&self, action: Action) -> Result<(), S3Error> {
        self.authorize_own_on(action, self.target().ok())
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
        refuse_undecided(self.check_action(&required, subject, None, true, &rules)?)
    }

    /// Returns whether a caller who may not list all buckets gets those that it may use. AWS
    /// refuses such a caller, so this holds only where no client of AWS can expect that.
    pub(crate) fn sees_own_buckets(&self) -> bool {
        let Some(signer) = self.caller.signer() else { return false };
        let requester = Requester::User(&signer.identity);
        let query = AccessQuery::of_service(requester, Action::ListAllMyBuckets, self.conditions());
        let rules = AccessRules { permissions: Some(&signer.permissions), ..Default::default() };
        self.connection.is_console
            || self.gateway.config.minio.is_some()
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
                RequestProperties { head: Some(&head), ..self.conditions() },
            )
        };
        if self.connection.is_console {
            return signer.permissions.concern(&query(Action::ListBucket));
        }

        let (owner, permissions) = (Some(&*signer.identity.user_id), Some(&signer.permissions));
        let rules = AccessRules { owner, permissions, ..Default::default() };
        [Action::ListBucket, Action::GetBucketLocation].into_iter().any(|action| {
            matches!(auth::authorize(&query(action), &rules), AccessVerdict::Allowed(_))
        })
    }

    /// Returns the request's bucket if the caller may perform the operation on it. This is for
    /// checks before a body is read, so the answer may still depend on the object or on the body.
    /// Calls to OM go through [`Self::with_bucket`].
    pub(crate) async fn bucket(&self) -> Result<AuthorizedBucket, S3Error> {
        self.bucket_of(self.target()?, false).await
    }

    async fn bucket_of(
        &self,
        subject: AccessResource<'_>,
        is_final: bool,
    ) -> Result<AuthorizedBucket, S3Error> {
        self.authorize_or_refresh(
            subject,
            self.gateway.buckets.cached.get(subject.bucket),
            is_final,
        )
        .await
    }

    /// Like [`Self::bucket`], but the configuration is not older than [`BUCKET_CACHE_TTL`]. This is
    /// for choices that are made before the body is read and cannot be changed later.
    pub(crate) async fn current_bucket(&self) -> Result<AuthorizedBucket, S3Error> {
        let subject = self.target()?;
        let cached = self.gateway.buckets.cached.get(subject.bucket);
        let cached = cached.filter(|cached| cached.started_at.elapsed() < BUCKET_CACHE_TTL);
        self.authorize_or_refresh(subject, cached, false).await
    }

    /// Like [`Self::bucket`], but always asks OM. This is for answers that show the configuration
    /// itself.
    pub(crate) async fn fresh_bucket(&self) -> Result<AuthorizedBucket, S3Error> {
        self.authorize_or_refresh(self.target()?, None, false).await
    }

    /// Decides by the cached bucket if that permits the request. Otherwise asks OM for the bucket
    /// and the user as they are now. `is_final` is set once the handler knows all that the request
    /// sets of an object.
    async fn authorize_or_refresh(
        &self,
        subject: AccessResource<'_>,
        cached: Option<CachedBucket>,
        is_final: bool,
    ) -> Result<AuthorizedBucket, S3Error> {
        if let Some(CachedBucket { info, .. }) = cached
            && let Ok(rules) = self.gateway.rules(&info).await
            && let Ok(bucket) = self.authorize(subject, info, rules, None, is_final)
        {
            return Ok(bucket);
        }

        let (info, rules) = Box::pin(self.fetch_bucket_and_rules(subject.bucket)).await?;
        match self.authorize(subject, info, rules, None, is_final) {
            Ok(bucket) => Ok(bucket),
            Err(refusal) if Box::pin(self.is_same_user()).await? => Err(refusal),
            Err(_) => Err(S3Error::access_key_moved()),
        }
    }

    async fn fetch_bucket_and_rules(
        &self,
        name: &BucketName,
    ) -> Result<(Arc<BucketInfo>, Arc<BucketRules>), S3Error> {
        for _ in 1..AUTHORIZATION_ATTEMPTS_MAX {
            let info = self.fetch_bucket(name).await?;
            match self.gateway.rules(&info).await {
                Ok(rules) => return Ok((info, rules)),
                // Somebody has just changed the configuration.
                Err(CallError::Rejected(Rejection::StaleBucket(_))) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(S3Error::slow_down("the bucket's configuration is changing too often"))
    }

    /// Whether the access key still belongs to the account for whom the request was decided.
    async fn is_same_user(&self) -> Result<bool, S3Error> {
        let Caller::User(VerifiedUser { key_scope: Some(scope), identity, .. }) = &self.caller
        else {
            return Ok(true);
        };
        let cached = fetch_signing_key(&self.gateway, scope).await?;
        Ok(cached.is_none_or(|cached| cached.signer.identity.user_id == identity.user_id))
    }

    /// Asks OM for a bucket, and for the caller's policies if they have changed.
    pub(crate) async fn fetch_bucket(&self, name: &BucketName) -> Result<Arc<BucketInfo>, S3Error> {
        let buckets = &self.gateway.buckets;
        let look_up = |authority: Authority| async move {
            let key = (name.clone(), authority);
            let call = async || {
                let request = GetBucket { name: name.clone(), authority: key.1.clone() };
                self.gateway.session.call(request).await.map(Arc::new)
            };
            let response = buckets.lookups.fetch(&key, call).await;
            response.result.map(|info| (info, response.started_at))
        };

        match self.with_authority(look_up).await? {
            Ok((info, started_at)) => {
                buckets.insert(info.clone(), started_at);
                Ok(info)
            }
            Err(CallError::Rejected(Rejection::NoSuchBucket)) => {
                buckets.forget(name);
                Err(S3Error::no_such_bucket(name.as_str()))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Calls OM with the caller's access key, but without a bucket's configuration. If OM answers
    /// that the key or its policies have changed, authenticates again and repeats the call.
    pub(crate) async fn with_authority<T, Fut>(
        &self,
        call: impl Fn(Authority) -> Fut,
    ) -> Result<Result<T, CallError>, S3Error>
    where
        Fut: Future<Output = Result<T, CallError>>,
    {
        for _ in 1..AUTHORIZATION_ATTEMPTS_MAX {
            match call(self.caller.authority()).await {
                Err(CallError::Rejected(Rejection::StaleAccess { .. })) => {
                    self.authenticate_again().await?
                }
                outcome => return Ok(outcome),
            }
        }
        Ok(call(self.caller.authority()).await)
    }

    /// Checks that the caller may perform the operation on `subject`, by the configuration in
    /// `info`, its `rules`, and the object if it is known.
    fn authorize(
        &self,
        subject: AccessResource<'_>,
        info: Arc<BucketInfo>,
        mut rules: Arc<BucketRules>,
        object: Option<ObjectAccessInfo<'_>>,
        is_final: bool,
    ) -> Result<AuthorizedBucket, S3Error> {
        self.keep_log_settings(subject, &rules);
        if subject.role != ResourceRole::Source && !self.can_name(&info) {
            return Err(S3Error::no_such_bucket(info.name.as_str()));
        }

        // This comes first, so that the call never names newer policies than those that decided.
        let mut reference = match wire::planted::revoked_key_cached() {
            false => info.reference(self.caller.authority()),
            true => info.reference(Authority::default()),
        };
        if !self.parts.method.is_safe() && info.settings.has_journal() {
            reference.changed_by = Some(Box::new(self.change_source(&info)));
        }
        if self.arguments.snapshot.is_some() && self.only_reads(subject) {
            (reference.snapshot, rules) = (self.arguments.snapshot.clone(), rules.for_snapshot());
        }
        let owner = info.owner.id.0.as_str();
        let needs_object = self.evaluate(subject, object, is_final, &rules.of_owner(owner))?;

        let expected = match subject.role {
            ResourceRole::Source => &EXPECTED_SOURCE_OWNER,
            ResourceRole::Service | ResourceRole::Target | ResourceRole::EachKey => &EXPECTED_OWNER,
        };
        // Compare bytes, because a value that is not text must not match either.
        if let Some(expected_owner) = self.headers().get(expected)
            && expected_owner.as_bytes() != owner.as_bytes()
            && expected_owner.as_bytes() != account_id(owner).as_bytes()
        {
            if self.caller.identity().is_some()
                && let Some(malformed) = S3Error::of_malformed_owner(expected_owner.as_bytes())
            {
                return Err(malformed);
            }
            return Err(S3Error::access_denied(format!(
                "{} belongs to {owner}, and the request allows only {} ({expected})",
                info.name,
                clip(&String::from_utf8_lossy(expected_owner.as_bytes()))
            )));
        }

        Ok(AuthorizedBucket { info, reference, rules, judged: None, needs_object })
    }

    /// Remembers where the request is logged, because the bucket may be gone when it ends.
    fn keep_log_settings(&self, subject: AccessResource<'_>, rules: &BucketRules) {
        self.update_log_fields(|fields| {
            if subject.role == ResourceRole::Source {
                fields.source_log.clone_from(&rules.log);
            } else if Some(subject.bucket) == self.bucket_name.as_ref() {
                fields.target_log.clone_from(&rules.log);
            }
        });
    }

    /// Returns whether the request reads the subject, as opposed to writing to it.
    fn only_reads(&self, subject: AccessResource<'_>) -> bool {
        self.parts.method.is_safe() || subject.role == ResourceRole::Source
    }

    /// Checks all of the operation's required actions on the subject. Returns whether the answer
    /// depends on the object, or refuses the request.
    fn evaluate(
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
        let resolved = self.resolved_settings();
        let settings = resolved.as_deref().unwrap_or(&self.arguments.settings);

        for required in self.operation.required_actions {
            if required.resource != subject.role
                || !required.applies(&self.arguments, settings, subject.condition)
                || self.is_acl_without_effect(required, rules)
            {
                continue;
            }
            needs_object |= self.check_action(required, Some(subject), object, is_final, rules)?;
        }

        // The time of a replica needs only s3:ReplicateObject, because no rule counts from it.
        if self.arguments.modified_ms.is_some()
            && !self.arguments.is_replica
            && !self.may_backdate()
        {
            return Err(S3Error::access_denied_openly(&format!(
                "Access Denied because only the root user, or a user with the permission \
                 {BACKDATE_ACTION}, may send {LAST_MODIFIED}."
            )));
        }
        Ok(needs_object)
    }

    /// Returns whether the action is about the ACL of an upload that needs no permission in MinIO's
    /// place. MinIO ignores that header, so its policies never allow it. Here the ACL must grant
    /// nothing to others than the bucket's owner.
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
            && self.gateway.config.minio.is_some()
            && matches!(&self.arguments.acl, Some(UnresolvedAcl::Canned(acl)) if grants_nothing(acl))
    }

    /// Returns whether the caller may choose the time of a version. That is an admin's right,
    /// because lifecycle rules and auditors rely on these times.
    fn may_backdate(&self) -> bool {
        let Some(signer) = self.caller.signer() else { return false };
        let call = ServiceCall {
            requester: Requester::User(&signer.identity),
            provider: None,
            action: BACKDATE_ACTION,
            resource: "*",
            values: &[],
            conditions: self.conditions(),
        };

        // As in the admin API, the root's session tokens have no admin's rights.
        let identity = &signer.identity;
        self.gateway.config.is_first_account(&identity.user_id)
            && (identity.iam().is_some() || !identity.is_temporary())
            && matches!(auth::authorize_call(&call, &signer.permissions), AccessVerdict::Allowed(_))
    }

    /// Checks one action. Returns whether the answer depends on the object, or refuses the request.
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

        let resolved = self.resolved_settings();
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
                ..self.writing()
            },
            conditions: self.conditions(),
        };

        // A moved object complies with a policy that demands an ACL which would change nothing.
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
                self.equivalent_acls().iter().copied().find_map(allowed_as).unwrap_or(denied)
            }
            // MinIO needs no permission for the tags of an upload. A denial holds all the same.
            AccessVerdict::Denied(_)
                if required.is_about_new_object()
                    && required.action == Action::PutObjectTagging
                    && self.gateway.config.minio.is_some()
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
                    self.update_log_fields(|log| log.needed_acl = true);
                }
                Ok(false)
            }
            // Nothing can be written to an upload that is not in progress. A repeated Complete gets
            // its first answer again.
            AccessVerdict::NeedsObject
                if required.action == Action::PutObject && self.is_upload_missing() =>
            {
                Ok(false)
            }
            AccessVerdict::NeedsObject => Ok(true),
            AccessVerdict::Denied(VerdictReason::OnlyBucketOwner(_)) => {
                Err(S3Error::method_not_allowed(self.parts.method.as_str(), "BUCKETPOLICY"))
            }
            AccessVerdict::Denied(VerdictReason::Blocked) => Err(S3Error::all_access_disabled()),
            verdict @ AccessVerdict::Denied(_) => {
                Err(S3Error::access_denied(auth::explain(&query, rules, verdict)))
            }
        }
    }

    /// Whether the caller may learn that an object does not exist. To others it must look like one
    /// that they may not read.
    fn may_learn_absence(
        &self,
        subject: AccessResource<'_>,
        owner: &str,
        rules: &BucketRules,
    ) -> bool {
        // MinIO tells those who could have used the object.
        if self.gateway.config.minio.is_some() {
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
            conditions: self.conditions(),
        };

        let rules = AccessRules { permissions: permissions_of(&signer), ..rules.of_owner(owner) };
        auth::may_learn_absence(&query, &rules)
    }

    /// Makes the answer to a caller who may not learn that an object does not exist.
    fn hide_absence(&self, subject: AccessResource<'_>) -> S3Error {
        let (bucket, key) = (subject.bucket, subject.key.unwrap_or_default());
        let signer = self.caller.signer();
        let who = self.caller.requester(signer.as_deref()).name();
        let what =
            subject.version_id.map_or_else(String::new, |id| format!("version {} of ", clip(id)));
        S3Error::access_denied(format!(
            "there is no {what}{bucket}/{key}, and {who} may not list the bucket"
        ))
    }

    /// Decides by the object what [`Self::authorize`] could not decide without it. For handlers
    /// inside [`Self::with_object_of`], which must call this before they use what they have found.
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
        refuse_undecided(self.check_action(
            &RequiredAction::of(action),
            Some(subject),
            Some(object),
            true,
            &rules,
        )?)
    }

    /// Checks an action for the keys below a prefix, or for the listing of that prefix. It stands
    /// for what rules or a watch will read.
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
            ..AccessQuery::of_service(requester, action, self.conditions())
        };
        let rules = bucket.rules.of_owner(&bucket.info.owner.id.0);
        let rules = AccessRules { permissions: permissions_of(&signer), ..rules };
        match auth::authorize(&query, &rules) {
            AccessVerdict::Allowed(_) => Ok(()),
            verdict => Err(S3Error::access_denied(auth::explain(&query, &rules, verdict))),
        }
    }

    /// Whether the caller may also learn this of an object.
    pub(crate) fn may_learn(
        &self,
        action: Action,
        bucket: &AuthorizedBucket,
        found: &KeyInfo,
    ) -> bool {
        self.target().is_ok_and(|target| {
            self.authorize_extra_action(action, target, bucket, Some(found)).is_ok()
        })
    }

    fn authorize_object(
        &self,
        subject: AccessResource<'_>,
        bucket: &AuthorizedBucket,
        object: ObjectAccessInfo<'_>,
    ) -> Result<(), S3Error> {
        let rules = bucket.rules.of_owner(&bucket.info.owner.id.0);
        refuse_undecided(self.evaluate(subject, Some(object), true, &rules)?)
    }

    /// Looks up the object or upload that the request is about, if permission depends on it, and
    /// decides.
    async fn authorize_by_object(
        &self,
        subject: AccessResource<'_>,
        mut bucket: AuthorizedBucket,
    ) -> Result<AuthorizedBucket, AttemptError> {
        if !bucket.needs_object {
            return Ok(bucket);
        }

        let session = &self.gateway.session;
        let key = KeyName::new(subject.key.unwrap_or_default()).map_err(S3Error::from)?;
        let reference = bucket.reference.clone();
        if self.operation.required_actions.iter().any(RequiredAction::is_about_upload) {
            let taken_over = self.gateway.document(&bucket.info, &TAKEN_OVER).await?;
            let taken_over_ms =
                taken_over.map(|time| message_pack::decode(&time).unwrap_or(u64::MAX));
            let request = GetUpload { bucket: reference, key, upload: self.arguments.upload };
            let owner = match session.call(request).await {
                // Whoever began it before a take-over has lost that right.
                Ok(found) if Some(found.initiated_ms) > taken_over_ms => {
                    found.initiator().id.0.clone()
                }
                Ok(_) | Err(CallError::Rejected(Rejection::NoSuchUpload)) => String::new(),
                Err(error) => return Err(error.into()),
            };
            self.authorize_object(
                subject,
                &bucket,
                ObjectAccessInfo { owner: &owner, ..ObjectAccessInfo::MISSING },
            )?;
        } else {
            let version = version_name(subject.version_id, &bucket.info.settings)?;
            let request = LookupKey { bucket: reference, key, layout_from: None, version };
            match session.call(request).await {
                Ok(found) => {
                    self.authorize_object(subject, &bucket, object_of(&found.info))?;
                    bucket.judged = Some(AuthorizedObject {
                        version: found.info.judged(),
                        etag: Some(found.info.head.etag),
                    });
                }
                Err(CallError::Rejected(
                    Rejection::NoSuchKey | Rejection::NoSuchVersion | Rejection::IsDeleteMarker(_),
                )) => {
                    self.authorize_object(subject, &bucket, ObjectAccessInfo::MISSING)?;
                    bucket.judged =
                        Some(AuthorizedObject { version: ObservedVersion::ABSENT, etag: None });
                }
                Err(error) => return Err(error.into()),
            }
        }

        bucket.needs_object = false;
        Ok(bucket)
    }

    /// Checks permission for each key of an operation on many keys. Returns the
    /// bucket that was used, and for each key a refusal or the object by which it was permitted, if
    /// that mattered.
    pub(crate) async fn authorize_keys(
        &self,
        mut bucket: AuthorizedBucket,
        keys: &[ListedKey<'_>],
    ) -> Result<(AuthorizedBucket, Vec<Result<Option<AuthorizedObject>, S3Error>>), AttemptError>
    {
        let mut verdicts = self.evaluate_keys(&mut bucket, keys).await;
        if verdicts.iter().any(Result::is_err) {
            // The cached configuration may be outdated.
            bucket = self.fresh_bucket().await?;
            verdicts = self.evaluate_keys(&mut bucket, keys).await;
            if verdicts.iter().any(Result::is_err) && !self.is_same_user().await? {
                return Err(S3Error::access_key_moved().into());
            }
        }

        let mut permitted = Vec::with_capacity(keys.len());
        for (key, verdict) in keys.iter().zip(verdicts) {
            permitted.push(match verdict {
                Err(refusal) => Err(refusal),
                Ok(false) => Ok(None),
                Ok(true) => {
                    let unsettled = AuthorizedBucket { needs_object: true, ..bucket.clone() };
                    match self
                        .authorize_by_object(
                            AccessResource::of_list(&bucket.info.name, *key),
                            unsettled,
                        )
                        .await
                    {
                        Ok(settled) => Ok(settled.judged),
                        Err(AttemptError::Refused(refusal)) => Err(refusal),
                        Err(failure) => return Err(failure),
                    }
                }
            });
        }
        Ok((bucket, permitted))
    }

    /// Evaluates each key without its object. The bucket gets rules that bound the work for all
    /// keys together.
    async fn evaluate_keys(
        &self,
        bucket: &mut AuthorizedBucket,
        keys: &[ListedKey<'_>],
    ) -> Vec<Result<bool, S3Error>> {
        bucket.rules = bucket.rules.for_batch(keys.len(), permissions_of(&self.caller.signer()));
        let (name, rules) = (&bucket.info.name, bucket.rules.of_owner(&bucket.info.owner.id.0));

        let has_policies = self.caller.identity().is_some_and(|user| user.iam().is_some());
        let mut verdicts = Vec::with_capacity(keys.len());
        for key in keys {
            verdicts.push(self.evaluate(AccessResource::of_list(name, *key), None, true, &rules));
            bucket.rules.pause().await;
            if has_policies && verdicts.len() % KEYS_PER_PAUSE == 0 {
                tokio::task::yield_now().await;
            }
        }
        verdicts
    }

    /// Runs `work` with the request's bucket if the caller may perform the operation on it. If OM
    /// answers that the bucket or the user has changed, decides again and repeats `work`.
    pub(crate) async fn with_bucket<T, E, Fut>(
        &self,
        work: impl Fn(AuthorizedBucket) -> Fut,
    ) -> Result<T, S3Error>
    where
        E: Into<AttemptError>,
        Fut: Future<Output = Result<T, E>>,
    {
        Ok(self.with_bucket_of(self.target()?, work).await?)
    }

    /// Like [`Self::with_bucket`], for use inside [`Self::with_bucket_of`] with the source of a
    /// copy. Errors that concern the source are passed on to that call.
    pub(crate) async fn with_target<T, E, Fut>(
        &self,
        work: impl Fn(AuthorizedBucket) -> Fut,
    ) -> Result<T, AttemptError>
    where
        E: Into<AttemptError>,
        Fut: Future<Output = Result<T, E>>,
    {
        self.with_bucket_of(self.target()?, work).await
    }

    /// Like [`Self::with_bucket`], but for any resource of the request.
    pub(crate) async fn with_bucket_of<T, E, Fut>(
        &self,
        subject: AccessResource<'_>,
        work: impl Fn(AuthorizedBucket) -> Fut,
    ) -> Result<T, AttemptError>
    where
        E: Into<AttemptError>,
        Fut: Future<Output = Result<T, E>>,
    {
        let settled = |bucket: AuthorizedBucket| async {
            let bucket = self.authorize_by_object(subject, bucket).await?;
            work(bucket).await.map_err(Into::into)
        };
        self.with_object_of(subject, settled).await
    }

    /// Like [`Self::with_bucket_of`], but permission may still depend on the object. `work` looks
    /// it up and calls [`Self::authorize_found_object`].
    pub(crate) fn with_object_of<T, Fut>(
        &self,
        subject: AccessResource<'_>,
        work: impl Fn(AuthorizedBucket) -> Fut,
    ) -> impl Future<Output = Result<T, AttemptError>>
    where
        Fut: Future<Output = Result<T, AttemptError>>,
    {
        self.decide_until_current(subject, true, work)
    }

    /// Like [`Self::with_bucket`], but permission is only that of [`Self::bucket`]. So `work` must
    /// change nothing, and show nothing of an object.
    pub(crate) async fn with_early_permission<T, Fut>(
        &self,
        work: impl Fn(AuthorizedBucket) -> Fut,
    ) -> Result<T, S3Error>
    where
        Fut: Future<Output = Result<T, AttemptError>>,
    {
        Ok(self.decide_until_current(self.target()?, false, work).await?)
    }

    async fn decide_until_current<T, Fut>(
        &self,
        subject: AccessResource<'_>,
        is_final: bool,
        work: impl Fn(AuthorizedBucket) -> Fut,
    ) -> Result<T, AttemptError>
    where
        Fut: Future<Output = Result<T, AttemptError>>,
    {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let bucket = self.bucket_of(subject, is_final).await?;
            let (info, rules) = (bucket.info.clone(), bucket.rules.clone());
            let started_at = Instant::now();

            let failure = match work(bucket).await {
                Ok(done) => return Ok(done),
                Err(failure) => failure,
            };

            if attempts == AUTHORIZATION_ATTEMPTS_MAX
                || !Box::pin(self.refresh_for_retry(subject.bucket, &failure, started_at)).await?
            {
                let is_hidden = failure.reveals_absence()
                    && !self.may_learn_absence(subject, &info.owner.id.0, &rules);
                return Err(if is_hidden { self.hide_absence(subject).into() } else { failure });
            }
        }
    }

    /// Updates the caches from OM's error. Returns whether it makes sense to decide again.
    async fn refresh_for_retry(
        &self,
        name: &BucketName,
        failure: &AttemptError,
        started_at: Instant,
    ) -> Result<bool, S3Error> {
        let AttemptError::Call(CallError::Rejected(rejection)) = failure else {
            // A group that is down cannot say that the name now belongs to a bucket of another.
            if matches!(failure, AttemptError::Call(_))
                && self.gateway.buckets.cached(name).is_some_and(|it| !it.id.group().is_first())
            {
                self.gateway.buckets.forget(name);
            }
            return Ok(false);
        };

        match rejection {
            Rejection::StaleBucket(info) => {
                self.gateway.buckets.update(info, started_at);
                Ok(info.name == *name)
            }
            Rejection::StaleAccess { .. } => {
                self.authenticate_again().await?;
                Ok(true)
            }
            Rejection::ObjectChanged => Ok(true),
            Rejection::NoSuchBucket => {
                self.gateway.buckets.forget(name);
                Ok(false)
            }
            _ => Ok(false),
        }
    }

    /// Verifies the signature again after the access key or its policies have changed. Fails if the
    /// key now belongs to another account.
    async fn authenticate_again(&self) -> Result<(), S3Error> {
        let Caller::User(user) = &self.caller else { return Ok(()) };
        if let Some(scope) = &user.key_scope {
            self.gateway.keys.forget(scope, self.caller.authority().access_version);
        }

        let signed = match &user.policy {
            Some(policy) => SignedContent::Policy(policy),
            None => SignedContent::Head(&self.parts, &self.target),
        };
        match authenticate(&self.gateway, self.connection.sender, signed, self.received_ms).await? {
            Caller::User(now) if now.identity.user_id == user.identity.user_id => {
                *user.signer.lock() = now.signer.into_inner();
                Ok(())
            }
            // If the client tries again, the request is decided for the new user.
            Caller::User(_) | Caller::Anonymous(_) | Caller::LogDelivery(_) => {
                Err(S3Error::access_key_moved())
            }
        }
    }
}

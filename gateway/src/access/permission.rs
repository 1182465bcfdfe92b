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
//! * No user is refused because of a cached configuration. After a refusal there is no call to OM
//!   that could correct the cache. So a gateway that remembered a bucket's former owner would lock
//!   out the new one forever.
//!
//! Not here: the rules (auth), the permissions that each operation needs (`routes`).

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use auth::{
    AccessQuery, AccessRules, AccessVerdict, Action, ListingArguments, ObjectAccessInfo, Ownership,
    Requester, VerdictReason, WriteArguments,
};
use client::service::CallError;
use quick_cache::sync::Cache;
use tokio::time::Instant;
use wire::checksum::Etag;
use wire::limits::BUCKET_CURRENT;
use wire::names::{BucketName, KeyName};
use wire::om::{
    Authority, BucketInfo, BucketRef, GetBucket, GetUpload, Judged, KeyInfo, LookupKey, Rejection,
    WriteCondition,
};

use crate::access::authentication::{Caller, Signed, User, authenticate, fetch_signing_key};
use crate::access::gateway::Gateway;
use crate::access::lookups::Lookups;
use crate::access::operation::{Ask, Role};
use crate::access::request::RequestContext;
use crate::access::rules::BucketRules;
use crate::protocol::arguments::Argument;
use crate::protocol::error::{S3Error, clip};
use crate::protocol::ids::version_name;

/// Maximum number of cached bucket configurations.
const BUCKETS_MAX: usize = 100_000;
/// Maximum number of attempts for a request if OM keeps refusing it because of outdated data. Each
/// attempt uses newer data, so more would be needed only if somebody changed the bucket faster than
/// the gateway can ask.
pub(super) const DECISIONS_MAX: usize = 4;

/// The cache of bucket configurations.
pub(crate) struct Buckets {
    known: Cache<BucketName, KnownBucket>,
    lookups: Lookups<(BucketName, Authority), Arc<BucketInfo>>,
}

#[derive(Debug, Clone)]
struct KnownBucket {
    info: Arc<BucketInfo>,
    /// When the gateway asked OM, which then had this configuration or a newer one.
    asked: Instant,
}

impl Buckets {
    pub(crate) fn new() -> Self {
        Self { known: Cache::new(BUCKETS_MAX), lookups: Lookups::new() }
    }

    /// Returns the cached configuration, which may be outdated.
    pub(crate) fn known(&self, name: &BucketName) -> Option<Arc<BucketInfo>> {
        self.known.get(name).map(|known| known.info)
    }

    /// Removes a bucket from the cache, because it was or may have been deleted.
    pub(crate) fn forget(&self, name: &BucketName) {
        self.known.remove(name);
    }

    /// Caches a configuration that OM returned. `asked` is the time when the call began.
    pub(crate) fn learn(&self, info: Arc<BucketInfo>, asked: Instant) {
        self.known.insert(info.name.clone(), KnownBucket { info, asked });
    }

    /// Caches the configuration in a `StaleBucket` rejection. That does not say where a link leads,
    /// so a bucket with another id than the cached one must be looked up.
    fn update(&self, info: &BucketInfo, asked: Instant) {
        match self.known(&info.name).filter(|known| known.id == info.id) {
            Some(known) => self.learn(
                Arc::new(BucketInfo { source: known.source.clone(), ..info.clone() }),
                asked,
            ),
            None => self.forget(&info.name),
        }
    }

    /// Records that OM accepted this configuration as current in a call that began at `asked`.
    pub(crate) fn confirm(&self, bucket: &Bucket, asked: Instant) {
        if let Some(known) = self.known.get(&bucket.info.name)
            && Arc::ptr_eq(&known.info, &bucket.info)
            && known.asked < asked
        {
            self.known.insert(bucket.info.name.clone(), KnownBucket { asked, ..known });
        }
    }
}

impl Gateway {
    /// Returns a bucket's present configuration, whoever asks. For what does not depend on
    /// permission, such as CORS.
    pub(crate) async fn present_bucket(
        &self,
        name: &BucketName,
    ) -> Result<Arc<BucketInfo>, CallError> {
        let about = (name.clone(), Authority::default());
        let call = async || {
            let request = GetBucket { name: name.clone(), authority: Authority::default() };
            self.session.call(request).await.map(Arc::new)
        };
        let answer = self.buckets.lookups.ask(&about, call).await;
        if let Ok(info) = &answer.found {
            self.buckets.learn(info.clone(), answer.asked);
        }
        answer.found
    }
}

/// A bucket that the caller may use for its operation.
#[derive(Debug, Clone)]
pub(crate) struct Bucket {
    /// Its configuration.
    pub(crate) info: Arc<BucketInfo>,
    /// Identifies the bucket in calls to OM, together with the configuration by which permission
    /// was decided.
    pub(crate) reference: BucketRef,
    /// Its policy, ACL and so on.
    pub(crate) rules: Arc<BucketRules>,
    /// The object that permission was decided by, if it depended on one.
    pub(crate) judged: Option<JudgedObject>,
    /// Whether permission depends on the object, which is not known yet.
    needs_object: bool,
}

/// The version of an object that permission was decided by.
#[derive(Debug, Clone, Copy)]
pub(crate) struct JudgedObject {
    pub(crate) version: Judged,
    /// None if there was no object.
    pub(crate) etag: Option<Etag>,
}

impl Bucket {
    /// Returns the version that permission was decided by, for commands that change it.
    pub(crate) fn judged_version(&self) -> Option<Judged> {
        self.judged.map(|object| object.version)
    }
}

/// A resource that the authorizer is asked about.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Subject<'a> {
    role: Role,
    pub(crate) bucket: &'a BucketName,
    key: Option<&'a str>,
    version_id: Option<&'a str>,
    condition: &'a WriteCondition,
}

/// A key in the list of a request's body, with its version id and its condition.
pub(crate) type ListedKey<'a> = (&'a str, Option<&'a str>, &'a WriteCondition);

impl<'a> Subject<'a> {
    /// The source of a copy.
    pub(crate) fn source(
        bucket: &'a BucketName,
        key: &'a str,
        version_id: Option<&'a str>,
    ) -> Self {
        Self {
            role: Role::Source,
            bucket,
            key: Some(key),
            version_id,
            condition: &WriteCondition::None,
        }
    }

    /// A key in the list of the request's body.
    fn of_list(bucket: &'a BucketName, (key, version_id, condition): ListedKey<'a>) -> Self {
        Self { role: Role::EachKey, bucket, key: Some(key), version_id, condition }
    }
}

/// Why work inside [`RequestContext::with_bucket`] ended early. After some of OM's errors the
/// gateway decides again.
#[derive(Debug)]
pub(crate) enum Interrupted {
    /// A call to OM failed.
    Call(CallError),
    /// The gateway refused the request.
    Refused(S3Error),
}

impl Interrupted {
    /// Whether the error tells that an object does not exist.
    fn tells_absence(&self) -> bool {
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

impl From<CallError> for Interrupted {
    fn from(error: CallError) -> Self {
        Self::Call(error)
    }
}

impl From<S3Error> for Interrupted {
    fn from(error: S3Error) -> Self {
        Self::Refused(error)
    }
}

impl From<Interrupted> for S3Error {
    fn from(interrupted: Interrupted) -> Self {
        match interrupted {
            Interrupted::Call(error) => error.into(),
            Interrupted::Refused(error) => error,
        }
    }
}

/// Refuses a request if the answer depends on the object even though that is known.
fn refuse_undecided(needs_object: bool) -> Result<(), S3Error> {
    if needs_object { Err(S3Error::access_denied("the rules come to no decision")) } else { Ok(()) }
}

pub(super) fn object_of(info: &KeyInfo) -> ObjectAccessInfo<'_> {
    ObjectAccessInfo {
        owner: &info.head.owner.0,
        acl: info.settings.acl.as_ref(),
        tags: &info.settings.tags,
    }
}

impl RequestContext {
    /// Returns the bucket and key that the request names.
    pub(crate) fn target(&self) -> Result<Subject<'_>, S3Error> {
        Ok(Subject {
            role: Role::Target,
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
        if self.operation.asks.iter().any(Ask::needs_signature) {
            self.user()?;
        }
        self.arguments.check()
    }

    async fn authorize_head(&self) -> Result<(), S3Error> {
        let asks = self.operation.asks;
        if asks.iter().any(|ask| ask.about == Role::Service) {
            return self.authorize_service();
        }
        if asks.is_empty() {
            return self.user().map(drop);
        }
        let subject = self.target()?;
        if let Some(KnownBucket { info, .. }) = self.gateway.buckets.known.get(subject.bucket)
            && let Ok(rules) = self.gateway.rules(&info).await
            && self.judge(subject, None, false, &rules.of_owner(&info.owner.id.0)).is_ok()
        {
            return Ok(());
        }
        self.bucket_of(subject, false).await.map(drop)
    }

    /// Checks that the caller may perform the operation on the service as a whole.
    pub(crate) fn authorize_service(&self) -> Result<(), S3Error> {
        let mut asks = self.operation.asks.iter().filter(|ask| ask.about == Role::Service);
        asks.try_for_each(|ask| {
            refuse_undecided(self.ask(ask, None, None, true, &AccessRules::default())?)
        })
    }

    /// Returns the request's bucket if the caller may perform the operation on it. This is for
    /// checks before a body is read, so the answer may still depend on the object or on the body.
    /// Calls to OM go through [`Self::with_bucket`].
    pub(crate) async fn bucket(&self) -> Result<Bucket, S3Error> {
        self.bucket_of(self.target()?, false).await
    }

    async fn bucket_of(&self, subject: Subject<'_>, is_final: bool) -> Result<Bucket, S3Error> {
        self.permit_or_ask(subject, self.gateway.buckets.known.get(subject.bucket), is_final).await
    }

    /// Like [`Self::bucket`], but the configuration is not older than [`BUCKET_CURRENT`]. This is
    /// for choices that are made before the body is read and cannot be changed later.
    pub(crate) async fn current_bucket(&self) -> Result<Bucket, S3Error> {
        let subject = self.target()?;
        let known = self.gateway.buckets.known.get(subject.bucket);
        let known = known.filter(|known| known.asked.elapsed() < BUCKET_CURRENT);
        self.permit_or_ask(subject, known, false).await
    }

    /// Like [`Self::bucket`], but always asks OM. This is for answers that show the configuration
    /// itself.
    pub(crate) async fn fresh_bucket(&self) -> Result<Bucket, S3Error> {
        self.permit_or_ask(self.target()?, None, false).await
    }

    /// Decides by the cached bucket if that permits the request. Otherwise asks OM for the bucket
    /// and the user as they are now. `is_final` is set once the handler knows all that the request
    /// sets of an object.
    async fn permit_or_ask(
        &self,
        subject: Subject<'_>,
        known: Option<KnownBucket>,
        is_final: bool,
    ) -> Result<Bucket, S3Error> {
        if let Some(KnownBucket { info, .. }) = known
            && let Ok(rules) = self.gateway.rules(&info).await
            && let Ok(bucket) = self.permit(subject, info, rules, None, is_final)
        {
            return Ok(bucket);
        }
        let (info, rules) = self.fetch_bucket_and_rules(subject.bucket).await?;
        match self.permit(subject, info, rules, None, is_final) {
            Ok(bucket) => Ok(bucket),
            Err(refusal) if self.is_same_user().await? => Err(refusal),
            Err(_) => Err(S3Error::access_key_moved()),
        }
    }

    async fn fetch_bucket_and_rules(
        &self,
        name: &BucketName,
    ) -> Result<(Arc<BucketInfo>, Arc<BucketRules>), S3Error> {
        for _ in 1..DECISIONS_MAX {
            let info = self.fetch_bucket(name).await?;
            match self.gateway.rules(&info).await {
                Ok(rules) => return Ok((info, rules)),
                // Somebody has just changed the configuration.
                Err(CallError::Rejected(Rejection::StaleBucket(_))) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(S3Error::slow_down("the bucket's configuration changes too fast"))
    }

    /// Whether the access key still belongs to the user for whom the request was decided.
    async fn is_same_user(&self) -> Result<bool, S3Error> {
        let Caller::User(User { key_scope: Some(scope), identity, .. }) = &self.caller else {
            return Ok(true);
        };
        let known = fetch_signing_key(&self.gateway, scope).await?;
        Ok(known.is_none_or(|known| known.identity.user_id == identity.user_id))
    }

    async fn fetch_bucket(&self, name: &BucketName) -> Result<Arc<BucketInfo>, S3Error> {
        let buckets = &self.gateway.buckets;
        let look_up = |authority: Authority| async move {
            let about = (name.clone(), authority);
            let call = async || {
                let request = GetBucket { name: name.clone(), authority: about.1.clone() };
                self.gateway.session.call(request).await.map(Arc::new)
            };
            let answer = buckets.lookups.ask(&about, call).await;
            answer.found.map(|info| (info, answer.asked))
        };
        match self.with_authority(look_up).await? {
            Ok((info, asked)) => {
                buckets.learn(info.clone(), asked);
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
    /// that the key has changed, authenticates again and repeats the call.
    pub(crate) async fn with_authority<T, Fut>(
        &self,
        call: impl Fn(Authority) -> Fut,
    ) -> Result<Result<T, CallError>, S3Error>
    where
        Fut: Future<Output = Result<T, CallError>>,
    {
        for _ in 1..DECISIONS_MAX {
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
    fn permit(
        &self,
        subject: Subject<'_>,
        info: Arc<BucketInfo>,
        rules: Arc<BucketRules>,
        object: Option<ObjectAccessInfo<'_>>,
        is_final: bool,
    ) -> Result<Bucket, S3Error> {
        let owner = info.owner.id.0.as_str();
        let needs_object = self.judge(subject, object, is_final, &rules.of_owner(owner))?;
        let expected = match subject.role {
            Role::Source => "x-amz-source-expected-bucket-owner",
            Role::Service | Role::Target | Role::EachKey => "x-amz-expected-bucket-owner",
        };
        // Compare bytes, because a value that is not text must not match either.
        if let Some(wanted) = self.headers().get(expected)
            && wanted.as_bytes() != owner.as_bytes()
        {
            return Err(S3Error::access_denied(format!(
                "{} belongs to {owner}, and the request allows only {} ({expected})",
                info.name,
                clip(&String::from_utf8_lossy(wanted.as_bytes()))
            )));
        }
        let reference = info.reference(self.caller.authority());
        Ok(Bucket { info, reference, rules, judged: None, needs_object })
    }

    /// Asks all of the operation's questions about the subject. Returns whether the answer depends
    /// on the object, or refuses the request.
    fn judge(
        &self,
        subject: Subject<'_>,
        object: Option<ObjectAccessInfo<'_>>,
        is_final: bool,
        rules: &AccessRules<'_>,
    ) -> Result<bool, S3Error> {
        let mut needs_object = false;
        let told = self.told_settings();
        let settings = told.as_deref().unwrap_or(&self.arguments.settings);
        for ask in self.operation.asks {
            if ask.about != subject.role
                || !ask.applies(&self.arguments, settings, subject.condition)
            {
                continue;
            }
            needs_object |= self.ask(ask, Some(subject), object, is_final, rules)?;
        }
        Ok(needs_object)
    }

    /// Asks one question. Returns whether the answer depends on the object, or refuses the request.
    fn ask(
        &self,
        ask: &Ask,
        subject: Option<Subject<'_>>,
        object: Option<ObjectAccessInfo<'_>>,
        is_final: bool,
        rules: &AccessRules<'_>,
    ) -> Result<bool, S3Error> {
        let requester = self.caller.requester();
        let version_id = subject.and_then(|subject| subject.version_id);
        let object = match requester {
            _ if !ask.is_about_new_object() => object,
            Requester::User(user) => {
                Some(ObjectAccessInfo { owner: &user.user_id, ..ObjectAccessInfo::MISSING })
            }
            Requester::Anonymous | Requester::LogDelivery(_) => Some(ObjectAccessInfo::MISSING),
        };
        let told = self.told_settings();
        let are_settings_known = is_final || self.operation.has(Argument::Tags);
        let question = AccessQuery {
            requester,
            action: if version_id.is_some() { ask.action.on_version() } else { ask.action },
            bucket: subject.map(|subject| subject.bucket.as_str()),
            key: subject.and_then(|subject| subject.key),
            version_id,
            object,
            settings: told.as_deref().or(are_settings_known.then_some(&self.arguments.settings)),
            listing: self.arguments.listing(),
            writing: WriteArguments {
                condition: subject.map(|subject| subject.condition),
                ..self.writing()
            },
            conditions: self.conditions(),
        };
        let verdict = match auth::authorize(&question, rules) {
            // The bucket has no ACLs, so the header sets none.
            AccessVerdict::Denied(VerdictReason::NoRule)
                if ask.is_about_new_object()
                    && ask.action == Action::PutObjectAcl
                    && rules.ownership == Ownership::BucketOwnerEnforced =>
            {
                return Ok(false);
            }
            // Who may write by the bucket's ACL may also set the ACL and the tags of the new
            // object.
            AccessVerdict::Denied(VerdictReason::NoRule)
                if ask.is_about_new_object()
                    && matches!(ask.action, Action::PutObjectAcl | Action::PutObjectTagging) =>
            {
                let question = AccessQuery { action: Action::PutObject, ..question };
                auth::authorize(&question, &AccessRules { policy: None, ..*rules })
            }
            verdict => verdict,
        };
        match verdict {
            AccessVerdict::Allowed(reason) => {
                if matches!(reason, VerdictReason::BucketGrant(_) | VerdictReason::ObjectGrant(_)) {
                    self.found(|log| log.needed_acl = true);
                }
                Ok(false)
            }
            // Nothing can be written to an upload that is not in progress. A repeated Complete gets
            // its first answer again.
            AccessVerdict::NeedsObject
                if ask.action == Action::PutObject && self.is_upload_missing() =>
            {
                Ok(false)
            }
            AccessVerdict::NeedsObject => Ok(true),
            AccessVerdict::Denied(VerdictReason::OnlyBucketOwner(_)) => {
                Err(S3Error::method_not_allowed(self.parts.method.as_str(), "BUCKETPOLICY"))
            }
            verdict @ AccessVerdict::Denied(_) => {
                Err(S3Error::access_denied(auth::explain(&question, rules, verdict)))
            }
        }
    }

    /// Whether the caller may learn that an object does not exist. To others it must look like one
    /// that they may not read.
    fn may_learn_absence(&self, subject: Subject<'_>, owner: &str, rules: &BucketRules) -> bool {
        let question = AccessQuery {
            requester: self.caller.requester(),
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
        auth::may_learn_absence(&question, &rules.of_owner(owner))
    }

    /// Makes the answer to a caller who may not learn that an object does not exist.
    fn hide_absence(&self, subject: Subject<'_>) -> S3Error {
        let (bucket, key) = (subject.bucket, subject.key.unwrap_or_default());
        let who = self.caller.requester().name();
        let what =
            subject.version_id.map_or_else(String::new, |id| format!("version {} of ", clip(id)));
        S3Error::access_denied(format!(
            "there is no {what}{bucket}/{key}, and {who} may not list the bucket"
        ))
    }

    /// Decides by the object what [`Self::permit`] could not decide without it. For handlers inside
    /// [`Self::with_object_of`], which must call this before they use what they have found.
    pub(crate) fn permit_found(
        &self,
        subject: Subject<'_>,
        bucket: &Bucket,
        found: &KeyInfo,
    ) -> Result<(), S3Error> {
        if !bucket.needs_object {
            return Ok(());
        }
        self.permit_object(subject, bucket, object_of(found))
    }

    /// Checks a permission that the operation needs only for this object. None: the object that the
    /// request creates.
    pub(crate) fn permit_also(
        &self,
        action: Action,
        subject: Subject<'_>,
        bucket: &Bucket,
        found: Option<&KeyInfo>,
    ) -> Result<(), S3Error> {
        let object = found.map_or(ObjectAccessInfo::MISSING, object_of);
        let rules = bucket.rules.of_owner(&bucket.info.owner.id.0);
        refuse_undecided(self.ask(&Ask::of(action), Some(subject), Some(object), true, &rules)?)
    }

    /// Whether the caller may also learn this of an object.
    pub(crate) fn may_learn(&self, action: Action, bucket: &Bucket, found: &KeyInfo) -> bool {
        self.target()
            .is_ok_and(|target| self.permit_also(action, target, bucket, Some(found)).is_ok())
    }

    fn permit_object(
        &self,
        subject: Subject<'_>,
        bucket: &Bucket,
        object: ObjectAccessInfo<'_>,
    ) -> Result<(), S3Error> {
        let rules = bucket.rules.of_owner(&bucket.info.owner.id.0);
        refuse_undecided(self.judge(subject, Some(object), true, &rules)?)
    }

    /// Looks up the object or upload that the request is about, if permission depends on it, and
    /// decides.
    async fn authorize_by_object(
        &self,
        subject: Subject<'_>,
        mut bucket: Bucket,
    ) -> Result<Bucket, Interrupted> {
        if !bucket.needs_object {
            return Ok(bucket);
        }
        let session = &self.gateway.session;
        let key = KeyName::new(subject.key.unwrap_or_default()).map_err(S3Error::from)?;
        let reference = bucket.reference.clone();
        if self.operation.asks.iter().any(Ask::is_about_upload) {
            let request = GetUpload { bucket: reference, key, upload: self.arguments.upload };
            let owner = match session.call(request).await {
                Ok(found) => found.initiator().id.0.clone(),
                Err(CallError::Rejected(Rejection::NoSuchUpload)) => String::new(),
                Err(error) => return Err(error.into()),
            };
            self.permit_object(
                subject,
                &bucket,
                ObjectAccessInfo { owner: &owner, ..ObjectAccessInfo::MISSING },
            )?;
        } else {
            let version = version_name(subject.version_id, &bucket.info.settings)?;
            let request = LookupKey { bucket: reference, key, layout_from: None, version };
            match session.call(request).await {
                Ok(found) => {
                    self.permit_object(subject, &bucket, object_of(&found.info))?;
                    bucket.judged = Some(JudgedObject {
                        version: found.info.judged(),
                        etag: Some(found.info.head.etag),
                    });
                }
                Err(CallError::Rejected(
                    Rejection::NoSuchKey | Rejection::NoSuchVersion | Rejection::IsDeleteMarker(_),
                )) => {
                    self.permit_object(subject, &bucket, ObjectAccessInfo::MISSING)?;
                    bucket.judged = Some(JudgedObject { version: Judged::ABSENT, etag: None });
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
    pub(crate) async fn permit_keys(
        &self,
        mut bucket: Bucket,
        keys: &[ListedKey<'_>],
    ) -> Result<(Bucket, Vec<Result<Option<JudgedObject>, S3Error>>), Interrupted> {
        let mut verdicts = self.judge_keys(&mut bucket, keys).await;
        if verdicts.iter().any(Result::is_err) {
            // The cached configuration may be outdated.
            bucket = self.fresh_bucket().await?;
            verdicts = self.judge_keys(&mut bucket, keys).await;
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
                    let unsettled = Bucket { needs_object: true, ..bucket.clone() };
                    match self
                        .authorize_by_object(Subject::of_list(&bucket.info.name, *key), unsettled)
                        .await
                    {
                        Ok(settled) => Ok(settled.judged),
                        Err(Interrupted::Refused(refusal)) => Err(refusal),
                        Err(interrupted) => return Err(interrupted),
                    }
                }
            });
        }
        Ok((bucket, permitted))
    }

    /// Judges each key without its object. The bucket gets rules that bound the work for all keys
    /// together.
    async fn judge_keys(
        &self,
        bucket: &mut Bucket,
        keys: &[ListedKey<'_>],
    ) -> Vec<Result<bool, S3Error>> {
        bucket.rules = bucket.rules.for_batch(keys.len());
        let (name, rules) = (&bucket.info.name, bucket.rules.of_owner(&bucket.info.owner.id.0));

        let mut verdicts = Vec::with_capacity(keys.len());
        for key in keys {
            verdicts.push(self.judge(Subject::of_list(name, *key), None, true, &rules));
            bucket.rules.pause().await;
        }
        verdicts
    }

    /// Runs `work` with the request's bucket if the caller may perform the operation on it. If OM
    /// answers that the bucket or the user has changed, decides again and repeats `work`.
    pub(crate) async fn with_bucket<T, E, Fut>(
        &self,
        work: impl Fn(Bucket) -> Fut,
    ) -> Result<T, S3Error>
    where
        E: Into<Interrupted>,
        Fut: Future<Output = Result<T, E>>,
    {
        Ok(self.with_bucket_of(self.target()?, work).await?)
    }

    /// Like [`Self::with_bucket`], for use inside [`Self::with_bucket_of`] with the source of a
    /// copy. Errors that concern the source are passed on to that call.
    pub(crate) async fn with_target<T, E, Fut>(
        &self,
        work: impl Fn(Bucket) -> Fut,
    ) -> Result<T, Interrupted>
    where
        E: Into<Interrupted>,
        Fut: Future<Output = Result<T, E>>,
    {
        self.with_bucket_of(self.target()?, work).await
    }

    /// Like [`Self::with_bucket`], but for any resource of the request.
    pub(crate) async fn with_bucket_of<T, E, Fut>(
        &self,
        subject: Subject<'_>,
        work: impl Fn(Bucket) -> Fut,
    ) -> Result<T, Interrupted>
    where
        E: Into<Interrupted>,
        Fut: Future<Output = Result<T, E>>,
    {
        let settled = |bucket: Bucket| async {
            let bucket = self.authorize_by_object(subject, bucket).await?;
            work(bucket).await.map_err(Into::into)
        };
        self.with_object_of(subject, settled).await
    }

    /// Like [`Self::with_bucket_of`], but permission may still depend on the object. `work` looks
    /// it up and calls [`Self::permit_found`].
    pub(crate) async fn with_object_of<T, Fut>(
        &self,
        subject: Subject<'_>,
        work: impl Fn(Bucket) -> Fut,
    ) -> Result<T, Interrupted>
    where
        Fut: Future<Output = Result<T, Interrupted>>,
    {
        let mut decisions = 0;
        loop {
            decisions += 1;
            let bucket = self.bucket_of(subject, true).await?;
            let (info, rules) = (bucket.info.clone(), bucket.rules.clone());
            let asked = Instant::now();
            let interrupted = match work(bucket).await {
                Ok(done) => return Ok(done),
                Err(interrupted) => interrupted,
            };
            if decisions == DECISIONS_MAX
                || !self.may_decide_again(subject.bucket, &interrupted, asked).await?
            {
                let is_hidden = interrupted.tells_absence()
                    && !self.may_learn_absence(subject, &info.owner.id.0, &rules);
                return Err(if is_hidden {
                    self.hide_absence(subject).into()
                } else {
                    interrupted
                });
            }
        }
    }

    /// Updates the caches from OM's error. Returns whether it makes sense to decide again.
    async fn may_decide_again(
        &self,
        name: &BucketName,
        interrupted: &Interrupted,
        asked: Instant,
    ) -> Result<bool, S3Error> {
        let Interrupted::Call(CallError::Rejected(rejection)) = interrupted else {
            return Ok(false);
        };
        match rejection {
            Rejection::StaleBucket(info) => {
                self.gateway.buckets.update(info, asked);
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

    /// Verifies the signature again after the access key has changed. Fails if the key now belongs
    /// to another user.
    async fn authenticate_again(&self) -> Result<(), S3Error> {
        let Caller::User(user) = &self.caller else { return Ok(()) };
        if let Some(scope) = &user.key_scope {
            self.gateway.keys.forget(scope, user.access_version.load(Ordering::Acquire));
        }
        let signed = match &user.policy {
            Some(policy) => Signed::Policy(policy),
            None => Signed::Head(&self.parts, &self.target),
        };
        match authenticate(&self.gateway, self.connection.sender, signed, self.received_ms).await? {
            Caller::User(now) if now.identity.user_id == user.identity.user_id => {
                user.access_version.store(now.access_version.into_inner(), Ordering::Release);
                Ok(())
            }
            // If the client tries again, the request is decided for the new user.
            Caller::User(_) | Caller::Anonymous(_) | Caller::LogDelivery(_) => {
                Err(S3Error::access_key_moved())
            }
        }
    }
}

//! Authenticates requests. Secret keys are stored in OM, and the gateway verifies signatures with
//! SigV4 signing keys that OM derives from them.
//!
//! To save a round trip, the gateway caches each signing key with its user's policies. A stale
//! entry cannot grant access: each call to OM states which credentials it relies on and when they
//! were read, and OM rejects the call if the access key, the user or a policy has changed since.
//!
//! Invariants:
//! * A request with an unknown access key takes the same steps as one with a known key and a wrong
//!   signature, so timing does not reveal which keys exist.
//! * If verification fails with a cached signing key, the key is fetched again before the request
//!   is rejected.
//! * Wrong signatures are rate-limited. Each comparison is counted before the request next awaits,
//!   so concurrent guesses cannot bypass the limit. A signature that is right for another method or
//!   port is rejected like a wrong one, but not counted.

use std::sync::Arc;

use auth::{
    AuthError, LoggedBucket, PayloadMode, Requester, SignatureInfo, SignatureSettings, SignatureV4,
    SigningKey, UnverifiedSignature, UserIdentity, VerifiedRequest,
};
use http::request::Parts;
use parking_lot::Mutex;
use platform::fair_share::{Budget, BudgetGrant, Limits, Payer, WAIT_TIMEOUT};
use quick_cache::Equivalent;
use rpc::http::{AuthAttempt, ClientOrigin};
use rpc::service::CallError;
use wire::clock::UnixMs;
use wire::om::{
    Authority, GetSigningKey, Rejection, SESSION_TOKEN_BYTES_MAX, Secret, SignV2, SignedV2,
};
use wire::status::{Failure, Status};

use crate::access::byte_cache::ByteCache;
use crate::access::gateway::Gateway;
use crate::access::lookups::SharedLookups;
use crate::access::request::ConnectionInfo;
use crate::access::signer::Signer;
use crate::config::GatewayConfig;
use crate::protocol::error::S3Error;
use crate::protocol::request::target::RequestTarget;

/// Maximum size of the cached signing keys and their policies in bytes. Each access key needs one
/// entry per day and region, and a user with a typical policy takes about 8 KiB.
const CACHE_BYTES: usize = 128 << 20;
/// Maximum number of concurrent OM calls for one access key or account that is not authenticated
/// yet. OM rejects an account's calls if more than 128 are queued, and an attacker needs only an
/// access key id to cause such calls.
const CALLS_PER_NAME_MAX: usize = 8;

/// The services that share the port of S3.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IdentityService {
    Iam,
    Sts,
}

impl IdentityService {
    /// Returns its name in signatures and actions.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Iam => "iam",
            Self::Sts => "sts",
        }
    }
}

/// The cache of signing keys, and the settings for verifying signatures.
pub(crate) struct SigningKeyCache {
    settings: SignatureSettings,
    cached: ByteCache<KeyScope, Arc<CachedSigningKey>>,
    lookups: SharedLookups<KeyScope, Arc<CachedSigningKey>>,
    /// Limits concurrent OM calls per unauthenticated access key or account.
    name_calls: Arc<Budget>,
}

/// The scope of a signing key. Cache lookups use borrowed strings.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct KeyScope<Text = String> {
    access_key: Text,
    day: Text,
    region: Text,
    service: &'static str,
    token: Option<Secret>,
    /// For a session token, the number of retired cluster keys. Key rotation invalidates tokens but
    /// changes no row, so OM would not report the cached entry as stale.
    retired_keys: usize,
}

impl<'a> KeyScope<&'a str> {
    fn of(gateway: &Gateway, presented: &'a SignatureV4, token: Option<Secret>) -> Self {
        Self {
            retired_keys: token.as_ref().map_or(0, |_| retired_key_count(gateway)),
            access_key: presented.access_key(),
            day: presented.day(),
            region: presented.region(),
            service: presented.service(),
            token,
        }
    }

    fn into_owned(self) -> KeyScope {
        let Self { access_key, day, region, service, token, retired_keys } = self;
        let [access_key, day, region] = [access_key, day, region].map(str::to_owned);
        KeyScope { access_key, day, region, service, token, retired_keys }
    }
}

impl Equivalent<KeyScope> for KeyScope<&str> {
    fn equivalent(&self, owned: &KeyScope) -> bool {
        let KeyScope { access_key, day, region, service, token, retired_keys } = owned;
        [self.access_key, self.day, self.region, self.service]
            == [access_key, day, region, *service]
            && (&self.token, self.retired_keys) == (token, *retired_keys)
    }
}

/// Returns the number of cluster keys that rotations have retired.
pub(super) fn retired_key_count(gateway: &Gateway) -> usize {
    gateway.config.cluster_key.as_ref().map_or(0, |key| key.retired_count())
}

pub(super) struct CachedSigningKey {
    key: SigningKey,
    scope: Arc<KeyScope>,
    pub(super) signer: Arc<Signer>,
}

impl SigningKeyCache {
    pub(crate) fn settings(&self) -> &SignatureSettings {
        &self.settings
    }

    pub(crate) fn new(config: &GatewayConfig) -> Self {
        let settings = SignatureSettings {
            region: config.region.clone(),
            strict_region: config.strict_region,
            sigv2_presign: config.sigv2_presign,
            sigv2_header: config.sigv2_header,
            implies_empty_payload: config.minio.is_some(),
            ..SignatureSettings::default()
        };
        Self {
            settings,
            cached: ByteCache::new(CACHE_BYTES),
            lookups: SharedLookups::new(),
            name_calls: Budget::new(Limits {
                payer_max: CALLS_PER_NAME_MAX,
                timeout: WAIT_TIMEOUT,
                ..Limits::NONE
            }),
        }
    }

    /// Waits for a permit to look up an access key or account for an unauthenticated request. Fails
    /// with [`Status::Retry`] on timeout.
    pub(crate) async fn permit_for(&self, name: &str) -> Result<BudgetGrant, CallError> {
        let permit = self.name_calls.reserve(&Payer::anonymous(name), 1).await;
        let too_many = |_| Failure::new(Status::Retry, "too many concurrent lookups of one name");
        Ok(permit.map_err(too_many)?)
    }

    /// Removes a signing key from the cache because OM reported it as stale. Keeps it if it has
    /// been replaced since.
    pub(super) fn forget(&self, scope: &KeyScope, access_version: u64) {
        let version = self.cached.get(scope).map(|cached| cached.signer.authority.access_version);
        if version == Some(access_version) {
            self.cached.remove(scope);
        }
    }
}

/// Who sent a request.
#[derive(Debug)]
pub(crate) enum Caller {
    /// The request has no signature.
    Anonymous(PayloadMode),
    /// A user signed the request.
    User(VerifiedUser),
    /// This server itself delivers the access log of a bucket.
    LogDelivery(LoggedBucket),
}

/// A user whose signature was verified.
#[derive(Debug)]
pub(crate) struct VerifiedUser {
    /// The user's identity when the request arrived, for ownership and logs.
    pub(crate) identity: Arc<UserIdentity>,
    /// See [`Signer::account`].
    pub(super) account: Arc<str>,
    pub(crate) verified: VerifiedRequest,
    /// The user and policies for authorization. Replaced if OM reports them as stale.
    pub(super) signer: Mutex<Arc<Signer>>,
    /// The scope of the signing key that verified the request. None if OM computed the signature
    /// itself, as for Signature Version 2.
    pub(super) key_scope: Option<Arc<KeyScope>>,
    /// The policy that was signed, if the request is a form.
    pub(super) policy: Option<Arc<SignedPolicy>>,
    /// With a session token, the number of retired cluster keys before it was verified.
    pub(super) retired_keys: Option<usize>,
}

impl Caller {
    /// Returns how the signature covers the body.
    pub(crate) fn payload(&self) -> &PayloadMode {
        match self {
            Self::Anonymous(payload) => payload,
            Self::LogDelivery(_) => &PayloadMode::Unsigned,
            Self::User(user) => user.verified.payload(),
        }
    }

    /// Returns the region that the request is signed for, or None if the signature names none.
    pub(crate) fn signed_region(&self) -> Option<&str> {
        match self {
            Self::User(VerifiedUser { key_scope: Some(scope), .. }) => Some(&scope.region),
            Self::User(_) | Self::Anonymous(_) | Self::LogDelivery(_) => None,
        }
    }

    /// Returns the caller in the form that the authorizer needs. `signer` comes from
    /// [`Self::signer`].
    pub(super) fn requester<'a>(&'a self, signer: Option<&'a Signer>) -> Requester<'a> {
        match (self, signer) {
            (Self::LogDelivery(source), _) => Requester::LogDelivery(source),
            (_, Some(signer)) => Requester::User(&signer.identity),
            (_, None) => Requester::Anonymous,
        }
    }

    /// Returns the user with its policies, as last fetched from OM.
    pub(crate) fn signer(&self) -> Option<Arc<Signer>> {
        match self {
            Self::Anonymous(_) | Self::LogDelivery(_) => None,
            Self::User(user) => Some(user.signer.lock().clone()),
        }
    }

    /// Returns the session token of a request with Signature Version 4.
    pub(crate) fn session_token(&self) -> Option<&Secret> {
        match self {
            Self::User(VerifiedUser { key_scope: Some(scope), .. }) => scope.token.as_ref(),
            Self::User(_) | Self::Anonymous(_) | Self::LogDelivery(_) => None,
        }
    }

    /// Returns the user who signed the request.
    pub(crate) fn identity(&self) -> Option<&Arc<UserIdentity>> {
        match self {
            Self::Anonymous(_) | Self::LogDelivery(_) => None,
            Self::User(user) => Some(&user.identity),
        }
    }

    /// Returns how and when the request was signed, or None if it was not.
    pub(crate) fn signature(&self) -> Option<SignatureInfo> {
        match self {
            Self::Anonymous(_) | Self::LogDelivery(_) => None,
            Self::User(user) => Some(user.verified.signature()),
        }
    }

    /// Returns the access key that calls to OM rely on.
    pub(crate) fn authority(&self) -> Authority {
        match self {
            Self::Anonymous(_) | Self::LogDelivery(_) => Authority::default(),
            Self::User(user) => user.signer.lock().authority.clone(),
        }
    }
}

/// What a signature covers.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SignedContent<'a> {
    /// The head of a request.
    Head(&'a Parts, &'a RequestTarget),
    /// The head of a request to IAM or STS, with the digest of its body in `x-amz-content-sha256`.
    Form(IdentityService, &'a Parts, &'a RequestTarget),
    /// The policy of a form.
    Policy(&'a Arc<SignedPolicy>),
}

/// The policy of a POST form and its signature, not verified yet.
#[derive(Debug)]
pub(crate) struct SignedPolicy {
    pub(crate) presented: UnverifiedSignature,
    /// The policy as sent, in base64.
    pub(crate) policy: String,
    /// The session token, if the form has one.
    pub(crate) token: Option<Secret>,
}

/// Authenticates a request. This is the only function that does so. Every request passes it before
/// its operation begins, unless its route is marked `before_authentication`.
pub(crate) async fn authenticate(
    gateway: &Gateway,
    connection: &ConnectionInfo,
    signed: SignedContent<'_>,
    now_ms: UnixMs,
) -> Result<Caller, S3Error> {
    let (presented, token, policy) = match signed {
        SignedContent::Head(parts, _) => {
            let presented = auth::parse(parts, now_ms, &gateway.keys.settings)?;
            (presented, auth::session_token(parts)?.map(Secret), None)
        }
        SignedContent::Form(service, parts, _) => {
            let (service, settings) = (service.name(), gateway.keys.settings.clone());
            // Signature Version 2 covers neither the service nor the query.
            let settings = SignatureSettings {
                service,
                sigv2_presign: false,
                sigv2_header: false,
                ..settings
            };
            (auth::parse(parts, now_ms, &settings)?, auth::session_token(parts)?.map(Secret), None)
        }
        SignedContent::Policy(form) => {
            (form.presented.clone(), form.token.clone(), Some(form.clone()))
        }
    };
    if token.as_ref().is_some_and(|token| token.0.len() > SESSION_TOKEN_BYTES_MAX) {
        return Err(Rejection::InvalidToken.into());
    }
    let retired_keys = token.as_ref().map(|_| retired_key_count(gateway));
    let sender = connection.sender;
    let accept = |signer: Arc<Signer>, verified, key_scope| {
        signer.check_time(now_ms)?;
        if !gateway.config.has_root_access && !connection.is_replication {
            signer.reject_root_of(gateway.config.first_account.as_ref())?;
        }
        gateway.signers.record_use(&signer, now_ms);
        Ok(Caller::User(VerifiedUser {
            identity: signer.identity.clone(),
            account: signer.account.clone(),
            verified,
            signer: Mutex::new(signer),
            key_scope,
            policy,
            retired_keys,
        }))
    };

    match presented {
        UnverifiedSignature::Anonymous(payload) => Ok(Caller::Anonymous(payload)),
        UnverifiedSignature::V4(presented) => {
            let mut attempt = gateway.config.throttle.begin(sender, presented.access_key())?;
            let scope = KeyScope::of(gateway, &presented, token);

            let verify = |key: &SigningKey| match signed {
                SignedContent::Head(parts, _) | SignedContent::Form(_, parts, _) => {
                    presented.verify(parts, key)
                }
                SignedContent::Policy(form) => presented.verify_policy(&form.policy, key),
            };
            let is_misdirected = |key: &SigningKey| match signed {
                SignedContent::Head(parts, _) | SignedContent::Form(_, parts, _) => {
                    presented.is_misdirected(parts, key)
                }
                SignedContent::Policy(_) => false,
            };
            let mut verify_cached = |cached: Arc<CachedSigningKey>| {
                let compared =
                    attempt.record_unless(verify(&cached.key), || is_misdirected(&cached.key));
                compared.map(|compared| compared.map(|verified| (verified, cached)))
            };

            // An expired key may have been replaced by one with the same id and secret.
            let cache_hit = gateway.keys.cached.get(&scope);
            let cache_hit = cache_hit.filter(|cached| cached.signer.check_time(now_ms).is_ok());
            let (verified, cached) = match cache_hit.map(&mut verify_cached).transpose()? {
                Some(Ok(verified)) => verified,
                // The cached key may be outdated.
                Some(Err(_)) | None => {
                    match Box::pin(fetch_signing_key(gateway, &scope.into_owned())).await? {
                        Some(cached) => verify_cached(cached)??,
                        None => {
                            let key = SigningKey::decoy();
                            let decoy = || {
                                std::hint::black_box(is_misdirected(&key));
                                verify(&key).map(drop)
                            };
                            return Err(unknown_key(attempt, presented.access_key(), decoy));
                        }
                    }
                }
            };

            accept(cached.signer.clone(), verified, Some(cached.scope.clone()))
        }
        UnverifiedSignature::V2(presented) => {
            let mut attempt = gateway.config.throttle.begin(sender, presented.access_key())?;

            let strings = match signed {
                SignedContent::Head(parts, target) | SignedContent::Form(_, parts, target) => {
                    let host_bucket = target.bucket.as_deref().filter(|_| target.is_virtual_host());
                    presented.strings_to_sign(parts, host_bucket)
                }
                SignedContent::Policy(form) => vec![form.policy.clone()],
            };

            // Have OM sign all candidate strings first, so that there is no await between comparing
            // a signature and reporting the result to the throttle.
            let mut candidates = Vec::with_capacity(strings.len());
            for string in strings {
                let request = SignV2 {
                    access_key: presented.access_key().to_owned(),
                    string_to_sign: string.clone(),
                    token: token.clone(),
                };
                let signed = match Box::pin(sign_v2(gateway, request)).await {
                    Ok(signed) => signed,
                    Err(CallError::Rejected(Rejection::NoSuchAccessKey)) => {
                        return Err(unknown_key(attempt, presented.access_key(), || {
                            presented.check(&string, &[0; 20]).map(drop)
                        }));
                    }
                    Err(error) => return Err(error.into()),
                };
                candidates.push((string, signed));
            }

            let is_misdirected = candidates.iter().any(|(_, signed)| {
                signed.for_other_methods.iter().any(|other| presented.is_signature(other))
            });

            // The first string is the one that S3 documents, so its error is reported.
            let compared = candidates
                .into_iter()
                .map(|(string, signed)| Ok((presented.check(&string, &signed.signature)?, signed)))
                .reduce(|first, next| if next.is_ok() { next } else { first });
            let compared = compared.unwrap_or(Err(AuthError::AccessDenied));
            let (verified, signed) = attempt.record_unless(compared, || is_misdirected)??;

            let (access_key, version) = (presented.access_key(), signed.access_version);
            let signer = gateway.signers.of(access_key, signed.user, signed.credential, version);
            accept(Arc::new(Box::pin(signer).await), verified, None)
        }
    }
}

/// Returns the canonical id of the account whose access key the request specifies. The signature is
/// not verified, so this only serves to interpret the request. [`authenticate`] follows, and
/// reports all errors of the credentials.
pub(crate) async fn claimed_account(
    gateway: &Gateway,
    sender: ClientOrigin,
    parts: &Parts,
) -> Result<Option<String>, S3Error> {
    let presented = auth::parse(parts, wire::clock::now_ms(), &gateway.keys.settings);
    let (Ok(presented), Ok(token)) = (presented, auth::session_token(parts)) else {
        return Ok(None);
    };
    let token = token.filter(|token| token.len() <= SESSION_TOKEN_BYTES_MAX).map(Secret);

    let is_throttled = |access_key| gateway.config.throttle.begin(sender, access_key).is_err();
    let found = match &presented {
        UnverifiedSignature::Anonymous(_) => Ok(None),
        UnverifiedSignature::V4(presented) if is_throttled(presented.access_key()) => Ok(None),
        UnverifiedSignature::V2(presented) if is_throttled(presented.access_key()) => Ok(None),
        UnverifiedSignature::V4(presented) => {
            let scope = KeyScope::of(gateway, presented, token);
            let key = match gateway.keys.cached.get(&scope) {
                Some(cached) => Ok(Some(cached)),
                None => fetch_signing_key(gateway, &scope.into_owned()).await,
            };
            key.map(|key| key.map(|key| key.signer.identity.user_id.clone()))
        }
        UnverifiedSignature::V2(presented) => {
            let access_key = presented.access_key().to_owned();
            let request = SignV2 { access_key, string_to_sign: String::new(), token };
            let signed = sign_v2(gateway, request).await;
            signed.map(|signed| Some(signed.user.id.0)).map_err(S3Error::from)
        }
    };
    found.or_else(|error| if error.status.is_server_error() { Err(error) } else { Ok(None) })
}

/// Returns the error for an unknown access key. Does as much work as for a known one, to prevent
/// timing attacks.
fn unknown_key(
    attempt: AuthAttempt<'_>,
    access_key: &str,
    verify: impl FnOnce() -> Result<(), AuthError>,
) -> S3Error {
    drop(verify());
    match attempt.record_unknown_key() {
        Ok(()) => AuthError::InvalidAccessKeyId { access_key: access_key.to_owned() }.into(),
        Err(throttled) => throttled.into(),
    }
}

async fn sign_v2(gateway: &Gateway, request: SignV2) -> Result<SignedV2, CallError> {
    let _permit = gateway.keys.permit_for(&request.access_key).await?;
    gateway.session.call(request).await
}

/// Asks OM for a signing key and caches it. Returns None if the access key does not exist.
pub(super) async fn fetch_signing_key(
    gateway: &Gateway,
    scope: &KeyScope,
) -> Result<Option<Arc<CachedSigningKey>>, S3Error> {
    let keys = &gateway.keys;
    let call = async || {
        let request = GetSigningKey {
            access_key: scope.access_key.clone(),
            day: scope.day.clone(),
            region: scope.region.clone(),
            service: scope.service.to_owned(),
            token: scope.token.clone(),
        };
        let permit = keys.permit_for(&scope.access_key).await?;
        let wire::om::SigningKey { user, key, access_version, credential } =
            gateway.session.call(request).await?;
        drop(permit);

        let signer = gateway.signers.of(&scope.access_key, user, credential, access_version).await;
        Ok(Arc::new(CachedSigningKey {
            key: SigningKey::from_bytes(key),
            scope: Arc::new(scope.clone()),
            signer: Arc::new(signer),
        }))
    };

    match keys.lookups.fetch(scope, call).await.result {
        Ok(cached) => {
            // A deleted key that is still cached is caught when the request calls OM. Not every IAM
            // or STS request makes such a call, so their keys are not cached.
            if scope.service == keys.settings.service {
                let token_bytes = scope.token.as_ref().map_or(0, |token| token.0.len());
                let bytes = cached.signer.bytes + 2 * token_bytes;
                keys.cached.insert(scope.clone(), cached.clone(), bytes);
            }
            Ok(Some(cached))
        }
        Err(CallError::Rejected(Rejection::NoSuchAccessKey)) => {
            keys.cached.remove(scope);
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}

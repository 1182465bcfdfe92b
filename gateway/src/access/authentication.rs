//! Finds out who sent a request. Connects requests, signature verification and OM, which keeps the
//! secrets.
//!
//! Signing keys are cached, but an outdated one cannot lead to a wrong permission. Every call tells
//! OM which access key it relies on and when that was read. OM refuses the call if the key or its
//! user has changed since.
//!
//! Invariants:
//! * A request with an unknown access key takes the same steps as one with a known key and a wrong
//!   signature.
//! * No signature is refused because of a cached key alone, since that key may be outdated.
//! * The throttle of wrong signatures learns the result of each comparison before the request waits
//!   for anything.
//!
//! Not here: signatures (auth), permission (see `permission`).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use auth::{
    AuthError, LoggedBucket, PayloadMode, Requester, SignatureInfo, SignatureSettings, SigningKey,
    UnverifiedSignature, UserIdentity, VerifiedRequest,
};
use client::http::{AuthAttempt, ClientOrigin};
use client::service::CallError;
use http::request::Parts;
use quick_cache::sync::Cache;
use wire::clock::UnixMs;
use wire::om::{Authority, GetSigningKey, Rejection, SignV2, UserInfo};

use crate::access::gateway::Gateway;
use crate::access::lookups::SharedLookups;
use crate::config::GatewayConfig;
use crate::protocol::error::S3Error;
use crate::protocol::target::RequestTarget;

/// Maximum number of cached signing keys. Each access key needs one for each day and region name.
const KEYS_MAX: usize = 10_000;

/// The cache of signing keys, and the settings for verifying signatures.
pub(crate) struct SigningKeyCache {
    settings: SignatureSettings,
    /// The same for requests to STS.
    sts: SignatureSettings,
    cached: Cache<KeyScope, Arc<CachedSigningKey>>,
    lookups: SharedLookups<KeyScope, Arc<CachedSigningKey>>,
}

/// What a signing key is valid for.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct KeyScope {
    access_key: String,
    day: String,
    region: String,
    service: &'static str,
}

pub(super) struct CachedSigningKey {
    key: SigningKey,
    pub(super) identity: Arc<UserIdentity>,
    access_version: u64,
}

impl SigningKeyCache {
    /// Returns the settings for verifying signatures.
    pub(crate) fn settings(&self) -> &SignatureSettings {
        &self.settings
    }

    pub(crate) fn new(config: &GatewayConfig) -> Self {
        let settings = SignatureSettings {
            region: config.region.clone(),
            strict_region: config.strict_region,
            sigv2_presign: config.sigv2_presign,
            sigv2_header: config.sigv2_header,
            ..SignatureSettings::default()
        };
        let sts = SignatureSettings { service: "sts", sigv2_presign: false, ..settings.clone() };
        Self { settings, sts, cached: Cache::new(KEYS_MAX), lookups: SharedLookups::new() }
    }

    /// Removes a signing key from the cache because OM called it outdated. Keeps it if it has been
    /// replaced since.
    pub(super) fn forget(&self, scope: &KeyScope, access_version: u64) {
        if self.cached.get(scope).is_some_and(|cached| cached.access_version == access_version) {
            self.cached.remove(scope);
        }
    }
}

/// Who sent a request.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a request has one, and most are signed")]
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
    pub(crate) identity: Arc<UserIdentity>,
    pub(crate) verified: VerifiedRequest,
    /// The version of OM's users and keys by which the signature was verified.
    pub(super) access_version: AtomicU64,
    /// The scope of the signing key that verified the request. None if OM computed the signature
    /// itself, as for Signature Version 2.
    pub(super) key_scope: Option<Box<KeyScope>>,
    /// The policy that was signed, if the request is a form.
    pub(super) policy: Option<Arc<SignedPolicy>>,
}

impl Caller {
    /// Returns how the body is protected.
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

    pub(super) fn requester(&self) -> Requester<'_> {
        match self {
            Self::Anonymous(_) => Requester::Anonymous,
            Self::User(user) => Requester::User(&user.identity),
            Self::LogDelivery(source) => Requester::LogDelivery(source),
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
    pub(super) fn authority(&self) -> Authority {
        match self {
            Self::Anonymous(_) | Self::LogDelivery(_) => Authority::default(),
            Self::User(user) => Authority {
                access_key: user.identity.access_key.clone(),
                access_version: user.access_version.load(Ordering::Acquire),
            },
        }
    }
}

/// What a signature covers.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SignedContent<'a> {
    /// The head of a request.
    Head(&'a Parts, &'a RequestTarget),
    /// The head of a request to STS, with the digest of its body in `x-amz-content-sha256`.
    ToSts(&'a Parts, &'a RequestTarget),
    /// The policy of a form.
    Policy(&'a Arc<SignedPolicy>),
}

/// The policy of a POST form and its signature, not verified yet.
#[derive(Debug)]
pub(crate) struct SignedPolicy {
    /// The signature.
    pub(crate) presented: UnverifiedSignature,
    /// The policy as sent, in base64.
    pub(crate) policy: String,
}

/// Authenticates a request. This is the only function that does so. Every request passes it before
/// its operation begins, except for the operations that the route table marks.
pub(crate) async fn authenticate(
    gateway: &Gateway,
    sender: ClientOrigin,
    signed: SignedContent<'_>,
    now_ms: UnixMs,
) -> Result<Caller, S3Error> {
    let presented = match signed {
        SignedContent::Head(parts, _) => auth::parse(parts, now_ms, &gateway.keys.settings)?,
        SignedContent::ToSts(parts, _) => auth::parse(parts, now_ms, &gateway.keys.sts)?,
        SignedContent::Policy(form) => form.presented.clone(),
    };
    let policy = match signed {
        SignedContent::Head(..) | SignedContent::ToSts(..) => None,
        SignedContent::Policy(form) => Some(form.clone()),
    };

    match presented {
        UnverifiedSignature::Anonymous(payload) => Ok(Caller::Anonymous(payload)),
        UnverifiedSignature::V4(presented) => {
            let mut attempt = gateway.config.throttle.begin(sender, presented.access_key())?;
            let scope = KeyScope {
                access_key: presented.access_key().to_owned(),
                day: presented.day().to_owned(),
                region: presented.region().to_owned(),
                service: presented.service(),
            };

            let verify = |key: &SigningKey| match signed {
                SignedContent::Head(parts, _) | SignedContent::ToSts(parts, _) => {
                    presented.verify(parts, key)
                }
                SignedContent::Policy(form) => presented.verify_policy(&form.policy, key),
            };
            let mut verify_cached = |cached: Arc<CachedSigningKey>| {
                attempt.record(verify(&cached.key).map(|verified| (verified, cached)))
            };

            let cache_hit = gateway.keys.cached.get(&scope);
            let (verified, cached) = match cache_hit.map(&mut verify_cached).transpose()? {
                Some(Ok(verified)) => verified,
                // The cached key may be outdated.
                Some(Err(_)) | None => match fetch_signing_key(gateway, &scope).await? {
                    Some(cached) => verify_cached(cached)??,
                    None => {
                        let decoy = || verify(&SigningKey::decoy()).map(drop);
                        return Err(unknown_key(attempt, presented.access_key(), decoy));
                    }
                },
            };

            Ok(Caller::User(VerifiedUser {
                identity: cached.identity.clone(),
                verified,
                access_version: AtomicU64::new(cached.access_version),
                key_scope: Some(Box::new(scope)),
                policy,
            }))
        }
        UnverifiedSignature::V2(presented) => {
            let mut attempt = gateway.config.throttle.begin(sender, presented.access_key())?;

            let strings = match signed {
                SignedContent::Head(parts, target) | SignedContent::ToSts(parts, target) => {
                    let host_bucket = target.bucket.as_deref().filter(|_| target.is_virtual_host);
                    presented.strings_to_sign(parts, host_bucket)
                }
                SignedContent::Policy(form) => vec![form.policy.clone()],
            };

            // OM signs all strings first, so that nothing waits between a comparison and its count.
            let mut candidates = Vec::with_capacity(strings.len());
            for string in strings {
                let request = SignV2 {
                    access_key: presented.access_key().to_owned(),
                    string_to_sign: string.clone(),
                };
                let signed = match gateway.session.call(request).await {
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

            // The first string is the one that S3 documents, so its error is reported.
            let compared = candidates
                .into_iter()
                .map(|(string, signed)| Ok((presented.check(&string, &signed.signature)?, signed)))
                .reduce(|first, next| if next.is_ok() { next } else { first });
            let (verified, signed) =
                attempt.record(compared.unwrap_or(Err(AuthError::AccessDenied)))??;

            let identity = Arc::new(identity_of(presented.access_key(), signed.user));
            let access_version = AtomicU64::new(signed.access_version);
            Ok(Caller::User(VerifiedUser {
                identity,
                verified,
                access_version,
                key_scope: None,
                policy,
            }))
        }
    }
}

/// Returns the error for an unknown access key. Does as much work as for a known one, so that the
/// time reveals nothing.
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

fn identity_of(access_key: &str, user: UserInfo) -> UserIdentity {
    UserIdentity {
        access_key: access_key.to_owned(),
        user_id: user.id.0,
        display_name: user.display_name,
        email: user.email,
    }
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
        };
        let response = gateway.session.call(request).await?;
        Ok(Arc::new(CachedSigningKey {
            key: SigningKey::from_bytes(response.key),
            identity: Arc::new(identity_of(&scope.access_key, response.user)),
            access_version: response.access_version,
        }))
    };

    match keys.lookups.fetch(scope, call).await.result {
        Ok(cached) => {
            // OM refuses requests with a removed key that a gateway still remembers. STS asks it
            // nothing else, so its keys are not remembered.
            if scope.service == keys.settings.service {
                keys.cached.insert(scope.clone(), cached.clone());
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

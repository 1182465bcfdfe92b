//! Authenticates calls of the admin API, and rejects replayed ones.
//!
//! A call is signed in one of two ways:
//! * With the cluster key ([`admin_api::signature`]), by nodes and by the CLI when it can read a
//!   node's files.
//! * With SigV4 and an access key of the first account, which is the operator's. For example,
//!   `curl --aws-sigv4 "aws:amz:REGION:s3"`.
//!
//! The signature covers a digest of the body, so it is verified before the body is read.
//!
//! To prevent replay, each process remembers the signatures that it has accepted until they expire.
//! That would not stop a replay on another node, or after a restart. So a signature must also cover
//! the *challenge*, a random value that the process generates at startup and that clients fetch
//! first. SigV4 clients send it as `?challenge=...`. An active attacker on the network can still
//! redirect one call to another node; HTTPS prevents that.
//!
//! Invariants:
//! * A signature is accepted once. If the replay cache is full, calls are rejected instead of
//!   evicting an entry. Each user has a limited share of that cache.
//! * Internal calls between nodes use the same cluster key, but a different domain separator in the
//!   HMAC. So neither kind of signature is valid as the other.
//! * The cluster key and the root credentials work while OM has no leader. Other access keys are
//!   read from OM for each call.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use admin_api::signature::{PURPOSE, SCHEME, signed_parts};
use auth::{Permissions, Policy, UserIdentity};
use http::header::AUTHORIZATION;
use http::request::Parts;
use parking_lot::{Mutex, RwLock};
use platform::fair_share::{Budget, Payer};
use rpc::http::{ClientOrigin, Throttle, UserSlot, principal_payer};
use rpc::service::{CallError, OmService, call_om};
use sha2::{Digest, Sha256};
use wire::clock::UnixMs;
use wire::cluster_key::{ClusterKey, SECRET_BYTES, body_digest};
use wire::limits::CLOCK_SKEW_MS;
use wire::om::{
    GetSigningKey, KEY_USE_INTERVAL_MS, NoteKeyUse, RootKey, Secret, UserId, account_id,
};

use crate::error::ApiError;
use crate::security::caller::AdminCaller;

/// The query parameter with the challenge. Root sends it there because root's signature covers the
/// query.
const CHALLENGE_PARAMETER: &str = "challenge";
/// Maximum number of signatures remembered per window. Only people and scripts call, so this is
/// plenty.
const NONCES_MAX: usize = 1 << 16;
/// The longest time for which a signature of either kind may be valid: SigV4 allows 15 minutes each
/// way.
const WINDOW_MS: u64 = 30 * 60 * 1000;

type Nonce = [u8; 16];
/// OM, and the canonical id of the first account.
type Accounts<'a> = (&'a dyn OmService, &'a UserId);

/// The root user's credentials.
#[derive(Clone)]
pub struct RootCredentials {
    /// The node's current copy.
    pub key: Arc<RwLock<RootKey>>,
    /// The region that root signs for.
    pub region: String,
    /// The limit of wrong signatures, which all ports of the process share.
    pub throttle: Arc<Throttle>,
}

impl std::fmt::Debug for RootCredentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RootCredentials({}, ***)", self.key.read().access_key)
    }
}

/// What the body must match for the signature to be valid.
#[derive(Debug)]
pub(crate) enum SignedBody {
    Digest([u8; SECRET_BYTES]),
    Payload(auth::PayloadHash),
}

impl SignedBody {
    pub(crate) fn check(&self, body: &[u8]) -> Result<(), ApiError> {
        let digest = body_digest(body);
        let is_right = match self {
            Self::Digest(right) => *right == digest,
            Self::Payload(right) => right.matches(&digest),
        };
        if is_right {
            Ok(())
        } else {
            Err(ApiError::Unauthenticated("the body does not match the request's signature"))
        }
    }
}

/// Checks signatures. There is one per process, because it remembers nonces.
#[derive(Debug)]
pub(crate) struct AdminVerifier {
    key: ClusterKey,
    root: Option<RootCredentials>,
    /// A random value, generated at startup, that identifies this process.
    challenge: String,
    seen: Mutex<NonceCache>,
    /// IAM users have a separate replay cache, so that they cannot fill the operator's.
    seen_of_members: Mutex<NonceCache>,
}

/// Signatures accepted in this window and in the last one.
#[derive(Debug)]
struct NonceCache {
    since_ms: UnixMs,
    current: HashSet<Nonce>,
    previous: HashSet<Nonce>,
    /// Divides `current` among users. It is replaced with each window.
    budget: Arc<Budget>,
}

impl Default for NonceCache {
    fn default() -> Self {
        let (current, previous) = Default::default();
        Self { since_ms: 0, current, previous, budget: Budget::shared(NONCES_MAX) }
    }
}

impl AdminVerifier {
    pub(crate) fn new(key: ClusterKey, root: Option<RootCredentials>) -> Self {
        let challenge = hex::encode(wire::random::array::<16>());
        Self { key, root, challenge, seen: Mutex::default(), seen_of_members: Mutex::default() }
    }

    pub(crate) fn challenge(&self) -> &str {
        &self.challenge
    }

    /// Returns the oldest cluster key that is accepted now.
    pub(crate) fn oldest_key(&self) -> [u8; SECRET_BYTES] {
        let ring = self.key.ring();
        ring.previous.unwrap_or(ring.current)
    }

    /// Returns the server's region, if this node knows it.
    pub(crate) fn region(&self) -> Option<&str> {
        self.root.as_ref().map(|root| root.region.as_str())
    }

    fn check_challenge(&self, given: Option<&str>) -> Result<(), ApiError> {
        match given {
            Some(given) if given == self.challenge => Ok(()),
            Some(_) => Err(ApiError::WrongChallenge),
            None => Err(ApiError::Unauthenticated(
                "the request has no challenge: send ?challenge= with the response of \
                 /api/v1/challenge",
            )),
        }
    }

    /// Checks the signature in a call's head, and then the caller's permission by `authorize`.
    pub(crate) async fn verify(
        &self,
        head: &Parts,
        now_ms: UnixMs,
        accounts: Accounts<'_>,
        authorize: impl FnOnce(&AdminCaller) -> Result<(), ApiError>,
    ) -> Result<(SignedBody, AdminCaller), ApiError> {
        let mut given = head.headers.get_all(AUTHORIZATION).iter();
        let (Some(value), None) = (given.next(), given.next()) else {
            return Err(ApiError::Unauthenticated(
                "the request is not signed: run `ferrozone` with access to a node's files, or \
                 sign it with SigV4",
            ));
        };

        let text =
            value.to_str().map_err(|_| ApiError::Unauthenticated("the proof is malformed"))?;
        let ((nonce, body), caller) = match text.strip_prefix(SCHEME) {
            Some(fields) => (self.verify_key(head, fields, now_ms)?, AdminCaller::ClusterKey),
            None => self.verify_v4(head, now_ms, accounts).await?,
        };

        // A caller without permission must not use up the memory for nonces.
        authorize(&caller)?;
        let payer = match &caller {
            AdminCaller::ClusterKey => principal_payer("", None),
            AdminCaller::Root => principal_payer(&account_id(&accounts.1.0), None),
            AdminCaller::Member(member) => principal_payer(&member.0.account_id, member.0.iam()),
        };
        let user = payer.member.map(|member| member.to_string());
        let seen = if user.is_some() { &self.seen_of_members } else { &self.seen };
        seen.lock().insert(nonce, user.as_deref(), now_ms)?;
        if let Some(user_slot) = head.extensions.get::<UserSlot>() {
            user_slot.charge_to(&payer);
        }
        Ok((body, caller))
    }

    fn verify_key(
        &self,
        head: &Parts,
        fields: &str,
        now_ms: UnixMs,
    ) -> Result<(Nonce, SignedBody), ApiError> {
        let malformed = ApiError::Unauthenticated("the proof is malformed");
        let fields: BTreeMap<&str, &str> =
            fields.split(',').filter_map(|field| field.trim().split_once('=')).collect();
        let field = |name: &str| fields.get(name).copied().ok_or_else(|| malformed.clone());

        if field("cluster")? != self.key.id.to_string() {
            return Err(ApiError::Unauthenticated(
                "the signature is from another cluster: check the cluster file",
            ));
        }

        let time_ms: UnixMs = field("time")?.parse().map_err(|_| malformed.clone())?;
        let nonce: Nonce = bytes_of(field("nonce")?).ok_or_else(|| malformed.clone())?;
        let digest: [u8; SECRET_BYTES] =
            bytes_of(field("digest")?).ok_or_else(|| malformed.clone())?;
        let challenge = field(CHALLENGE_PARAMETER)?;
        let mac: [u8; SECRET_BYTES] = bytes_of(field("mac")?).ok_or(malformed)?;

        let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
        let time = time_ms.to_be_bytes();
        let signed = signed_parts(head.method.as_str(), path, &digest, &time, &nonce, challenge);
        if !self.key.verify(PURPOSE, &signed, &mac) {
            return Err(ApiError::Unauthenticated("the signature is wrong: check the cluster key"));
        }

        if now_ms.abs_diff(time_ms) > CLOCK_SKEW_MS {
            return Err(ApiError::Unauthenticated(
                "the signature is too old or too new: check the clocks",
            ));
        }
        self.check_challenge(Some(challenge))?;
        Ok((nonce, SignedBody::Digest(digest)))
    }

    async fn verify_v4(
        &self,
        head: &Parts,
        now_ms: UnixMs,
        accounts: Accounts<'_>,
    ) -> Result<((Nonce, SignedBody), AdminCaller), ApiError> {
        let Some(root) = &self.root else {
            return Err(ApiError::Unauthenticated("the proof is malformed"));
        };

        let settings = auth::SignatureSettings {
            region: root.region.clone(),
            ..auth::SignatureSettings::default()
        };
        let wrong = || {
            ApiError::Unauthenticated(
                "the signature is malformed, wrong, expired or of another account",
            )
        };
        let auth::UnverifiedSignature::V4(presented) =
            auth::parse(head, now_ms, &settings).map_err(|_| wrong())?
        else {
            return Err(wrong());
        };

        let sender = head.extensions.get::<ClientOrigin>().copied().unwrap_or_default();
        let mut attempt = root.throttle.begin(sender, presented.access_key())?;
        let root_key = root.key.read().clone();
        let (key, caller) = if presented.access_key() == root_key.access_key {
            let secret = auth::SecretKey::new(root_key.secret_key.0);
            let (day, region, service) = (presented.day(), presented.region(), presented.service());
            let key = auth::SigningKey::derive(&secret, day, region, service);
            (key.ok_or_else(wrong)?, None)
        } else {
            let token = auth::session_token(head).map_err(|_| wrong())?.map(Secret);
            let Some(found) = find_key(accounts.0, &presented, token).await? else {
                // The console has already verified the secret, and checks on each page load whether
                // its user is an operator. Counting a session that has ended as a failure would
                // lock its key out of S3.
                if !sender.is_console {
                    attempt.record_unknown_key()?;
                }
                return Err(wrong());
            };
            (auth::SigningKey::from_bytes(found.key), Some(found))
        };
        let compared = presented.verify(head, &key);
        attempt
            .record_unless(compared, || presented.is_misdirected(head, &key))?
            .map_err(|_| wrong())?;

        // This comes after the comparison, so that a tenant's correct key is not counted as a guess.
        if caller.as_ref().is_some_and(|found| !is_member(found, accounts.1, now_ms)) {
            return Err(wrong());
        }

        let auth::PayloadMode::Signed(hash) = presented.payload() else {
            return Err(ApiError::Unauthenticated(
                "the body must be signed: send x-amz-content-sha256",
            ));
        };

        let query = head.uri.query().unwrap_or_default().split('&');
        self.check_challenge(
            query
                .filter_map(|part| part.split_once('='))
                .find_map(|(name, value)| (name == CHALLENGE_PARAMETER).then_some(value)),
        )?;

        let mut nonce = Nonce::default();
        // Hash the signature and not the header's text, which an extra space would change.
        nonce.copy_from_slice(&Sha256::digest(presented.signature())[..16]);
        let caller = match caller {
            None => AdminCaller::Root,
            Some(found) => member(accounts.0, presented.access_key(), found, now_ms).await,
        };
        Ok(((nonce, SignedBody::Payload(hash.clone())), caller))
    }
}

/// Asks OM for the signing key of credentials. Returns None if OM rejects them.
async fn find_key(
    om: &dyn OmService,
    presented: &auth::SignatureV4,
    token: Option<Secret>,
) -> Result<Option<wire::om::SigningKey>, ApiError> {
    let request = GetSigningKey {
        access_key: presented.access_key().to_owned(),
        day: presented.day().to_owned(),
        region: presented.region().to_owned(),
        service: presented.service().to_owned(),
        token,
    };
    match call_om(om, request).await {
        Ok(found) => Ok(Some(found)),
        Err(closed @ CallError::Rejected(wire::om::Rejection::Closed)) => Err(ApiError::om(closed)),
        Err(CallError::Rejected(_)) => Ok(None),
        // The caller is not authenticated yet, so it gets no details.
        Err(CallError::Failed(failure)) => {
            let message = "users cannot be verified now; root and the cluster key still work";
            let failure = wire::status::Failure::new(failure.status, message);
            Err(ApiError::Failed { service: "om", failure })
        }
    }
}

/// Returns whether credentials are valid now and belong to the first account.
fn is_member(found: &wire::om::SigningKey, first_account: &UserId, now_ms: UnixMs) -> bool {
    let is_valid = found.credential.as_ref().is_some_and(|credential| {
        credential.expires_ms.is_none_or(|expires_ms| now_ms < expires_ms)
    });
    is_valid && found.user.id == *first_account
}

/// Returns the caller with these verified credentials, and records the use of its key.
async fn member(
    om: &dyn OmService,
    access_key: &str,
    found: wire::om::SigningKey,
    now_ms: UnixMs,
) -> AdminCaller {
    let credential = found.credential.expect("`is_member` has checked it");
    let is_due = credential.last_used_ms.is_none_or(|ms| now_ms >= ms + KEY_USE_INTERVAL_MS);
    if is_due && credential.principal.session.is_none() {
        // The call must also work while OM's disk is full.
        let _ = call_om(om, NoteKeyUse { uses: vec![(access_key.to_owned(), now_ms)] }).await;
    }

    let permissions =
        Permissions::of(&credential, |it| Policy::parse_stored(&it.document, it.dialect).ok());
    let identity = UserIdentity::new(access_key, found.user, Some(credential.principal));
    AdminCaller::Member(Box::new((identity, permissions)))
}

impl NonceCache {
    fn insert(&mut self, nonce: Nonce, user: Option<&str>, now_ms: UnixMs) -> Result<(), ApiError> {
        if now_ms.saturating_sub(self.since_ms) >= WINDOW_MS {
            let is_next = now_ms.saturating_sub(self.since_ms) < 2 * WINDOW_MS;
            self.previous =
                if is_next { std::mem::take(&mut self.current) } else { HashSet::new() };
            self.current.clear();
            self.budget = Budget::shared(NONCES_MAX);
            self.since_ms = now_ms;
        }

        // All users belong to the first account, so each one gets the share of an account.
        let grant = user.and_then(|user| self.budget.try_reserve(&Payer::account(user), 1));
        if self.current.len() >= NONCES_MAX || (user.is_some() && grant.is_none()) {
            return Err(ApiError::Forbidden("too many concurrent requests"));
        }
        if self.previous.contains(&nonce) || !self.current.insert(nonce) {
            return Err(ApiError::Unauthenticated("the request is a replay"));
        }
        if let Some(grant) = grant {
            grant.forget();
        }
        Ok(())
    }
}

fn bytes_of<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    hex::decode_to_slice(text, &mut bytes).ok().map(|()| bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_cannot_take_the_nonces_of_the_others() {
        let mut cache = NonceCache::default();
        let mut call = |user, number: usize, now_ms| {
            cache.insert((number as u128).to_be_bytes(), Some(user), now_ms).is_ok()
        };
        let accepted = (0..NONCES_MAX).filter(|number| call("greedy", *number, 0)).count();
        assert_eq!(accepted, NONCES_MAX / 4 * 3);
        assert!(call("other", NONCES_MAX, 0));
        assert!(call("greedy", NONCES_MAX + 1, WINDOW_MS));
    }
}

//! Checks who may call the admin API: whoever signs with the cluster key (nodes, and the command
//! line beside a node's files) or the root credentials (`curl --aws-sigv4 "aws:amz:REGION:s3"`,
//! other tools).
//!
//! The signature ([`admin_api::signature`]) is checked before the body is read, and then the body
//! is checked against the digest. Root's signature covers the query, so root sends the challenge
//! there: `?challenge=...`.
//!
//! A node does not know by which names it is reached, so its challenge identifies it. A captured
//! call therefore works on no other node, nor on the same node after a restart, when the nonces are
//! forgotten. An attacker who can change the traffic between caller and node can still redirect one
//! call to another node; HTTPS prevents that.
//!
//! Invariants:
//! * A signature is accepted once. Its nonce (for root: its signature) is remembered as long as the
//!   signature would be valid. When the memory for nonces is full, calls are refused and no nonce
//!   is forgotten.
//! * A signature for calls between nodes is not valid here, and the reverse, because their purposes
//!   differ.
//!
//! Not here: other users (only root administers); secrets in OM (the API must work without a
//! leader, too).

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use admin_api::signature::{PURPOSE, SCHEME, WRONG_CHALLENGE, signed_parts};
use client::http::{ClientOrigin, Throttle, UserSlot};
use http::header::AUTHORIZATION;
use http::request::Parts;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use wire::clock::UnixMs;
use wire::cluster_key::{ClusterKey, SECRET_BYTES, body_digest};
use wire::limits::CLOCK_SKEW_MS;

use crate::error::ApiError;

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

/// The root user's credentials.
#[derive(Clone)]
pub struct RootCredentials {
    /// Access key id.
    pub access_key: String,
    /// Secret access key.
    pub secret_key: String,
    /// The region that root signs for.
    pub region: String,
    /// The limit of wrong signatures, which all ports of the process share.
    pub throttle: Arc<Throttle>,
}

impl std::fmt::Debug for RootCredentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RootCredentials({}, ***)", self.access_key)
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
            Err(ApiError::Unauthenticated("the body is not the one the call's proof covers"))
        }
    }
}

/// Checks signatures. There is one per process, because it remembers nonces.
#[derive(Debug)]
pub(crate) struct AdminVerifier {
    key: ClusterKey,
    root: Option<RootCredentials>,
    /// Identifies this process. Drawn when it starts.
    challenge: String,
    seen: Mutex<NonceCache>,
}

/// Signatures accepted in this window and in the last one.
#[derive(Debug, Default)]
struct NonceCache {
    since_ms: UnixMs,
    current: HashSet<Nonce>,
    previous: HashSet<Nonce>,
}

impl AdminVerifier {
    pub(crate) fn new(key: ClusterKey, root: Option<RootCredentials>) -> Self {
        let challenge = hex::encode(wire::random::array::<16>());
        Self { key, root, challenge, seen: Mutex::new(NonceCache::default()) }
    }

    pub(crate) fn challenge(&self) -> &str {
        &self.challenge
    }

    fn check_challenge(&self, given: Option<&str>) -> Result<(), ApiError> {
        match given {
            Some(given) if given == self.challenge => Ok(()),
            Some(_) => Err(ApiError::Unauthenticated(WRONG_CHALLENGE)),
            None => Err(ApiError::Unauthenticated(
                "the call is made for no node in particular: send ?challenge= with what \
                 /api/v1/challenge answers",
            )),
        }
    }

    /// Checks the signature in a call's head.
    pub(crate) fn verify(&self, head: &Parts, now_ms: UnixMs) -> Result<SignedBody, ApiError> {
        let mut given = head.headers.get_all(AUTHORIZATION).iter();
        let (Some(value), None) = (given.next(), given.next()) else {
            return Err(ApiError::Unauthenticated(
                "the call carries no proof: use `ferrozone admin` beside a node's files, or sign \
                 as root by SigV4",
            ));
        };

        let text =
            value.to_str().map_err(|_| ApiError::Unauthenticated("the proof is malformed"))?;
        let (nonce, body) = match text.strip_prefix(SCHEME) {
            Some(fields) => self.verify_key(head, fields, now_ms)?,
            None => self.verify_root(head, now_ms)?,
        };

        self.seen.lock().insert(nonce, now_ms)?;
        if let Some(user_slot) = head.extensions.get::<UserSlot>() {
            user_slot.charge_to(if text.starts_with(SCHEME) { "cluster key" } else { "root" });
        }
        Ok(body)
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
                "the proof is of another cluster: is this its cluster file?",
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
            return Err(ApiError::Unauthenticated(
                "the proof is wrong: is the cluster key the same?",
            ));
        }

        if now_ms.abs_diff(time_ms) > CLOCK_SKEW_MS {
            return Err(ApiError::Unauthenticated(
                "the proof is too old or too new: check the clocks",
            ));
        }
        self.check_challenge(Some(challenge))?;
        Ok((nonce, SignedBody::Digest(digest)))
    }

    fn verify_root(&self, head: &Parts, now_ms: UnixMs) -> Result<(Nonce, SignedBody), ApiError> {
        let Some(root) = &self.root else {
            return Err(ApiError::Unauthenticated("the proof is malformed"));
        };

        let settings = auth::SignatureSettings {
            region: root.region.clone(),
            ..auth::SignatureSettings::default()
        };
        let wrong = || {
            ApiError::Unauthenticated("the signature is malformed, wrong, expired or not root's")
        };
        let auth::UnverifiedSignature::V4(presented) =
            auth::parse(head, now_ms, &settings).map_err(|_| wrong())?
        else {
            return Err(wrong());
        };

        // This comes first. Otherwise root's secret could be tried under any number of access keys,
        // each with its own limit.
        if presented.access_key() != root.access_key {
            return Err(wrong());
        }

        let sender = head.extensions.get::<ClientOrigin>().copied().unwrap_or_default();
        let mut attempt = root.throttle.begin(sender, &root.access_key)?;
        let key = auth::SigningKey::derive(
            &auth::SecretKey::new(root.secret_key.clone()),
            presented.day(),
            presented.region(),
            presented.service(),
        );
        attempt.record(presented.verify(head, &key.ok_or_else(wrong)?))?.map_err(|_| wrong())?;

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
        // Hash the signature and not the header's text, which an extra blank would change.
        nonce.copy_from_slice(&Sha256::digest(presented.signature())[..16]);
        Ok((nonce, SignedBody::Payload(hash.clone())))
    }
}

impl NonceCache {
    fn insert(&mut self, nonce: Nonce, now_ms: UnixMs) -> Result<(), ApiError> {
        if now_ms.saturating_sub(self.since_ms) >= WINDOW_MS {
            let is_next = now_ms.saturating_sub(self.since_ms) < 2 * WINDOW_MS;
            self.previous =
                if is_next { std::mem::take(&mut self.current) } else { HashSet::new() };
            self.current.clear();
            self.since_ms = now_ms;
        }

        if self.current.len() >= NONCES_MAX {
            return Err(ApiError::Forbidden("too many calls at once"));
        }
        if self.previous.contains(&nonce) || !self.current.insert(nonce) {
            return Err(ApiError::Unauthenticated("the call was made before"));
        }
        Ok(())
    }
}

fn bytes_of<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    hex::decode_to_slice(text, &mut bytes).ok().map(|()| bytes)
}

//! The secret that all processes of a cluster share. A process proves that it knows the secret by
//! sending an HMAC, which this module calls a signature.
//!
//! Invariants:
//! * Each signature covers a `purpose` label such as "join token", so that a signature made for one
//!   protocol cannot be replayed in another.
//! * It also covers the length of each signed field, so `["ab", "c"]` and `["a", "bc"]` have
//!   different signatures.
//! * The secret never appears in logs.
//!
//! [`crate::cluster::key_rotation`] describes how the secret is replaced.

use std::fmt;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};

use crate::ids::ClusterId;

/// The length of the secret, of a signature and of a digest, in bytes.
pub const SECRET_BYTES: usize = 32;

/// The secrets that a process knows. A cluster whose key was never rotated has only one.
#[derive(Clone, Default)]
pub struct KeyRing {
    /// The secret that signs and encrypts.
    pub current: [u8; SECRET_BYTES],
    /// During a rotation, the secret that other nodes may use already.
    pub next: Option<[u8; SECRET_BYTES]>,
    /// During a rotation, the secret that other nodes may still use.
    pub previous: Option<[u8; SECRET_BYTES]>,
    /// Earlier secrets, newest first, kept to decrypt stored data. They include `previous`.
    pub former: Vec<[u8; SECRET_BYTES]>,
}

/// The id and the secrets of a cluster. All clones share one [`KeyRing`], so a rotation updates
/// them all.
#[derive(Clone)]
pub struct ClusterKey {
    /// The cluster's id.
    pub id: ClusterId,
    ring: Arc<RwLock<KeyRing>>,
}

impl ClusterKey {
    /// Creates a key with one secret.
    pub fn new(id: ClusterId, secret: [u8; SECRET_BYTES]) -> Self {
        Self::with_ring(id, KeyRing { current: secret, ..KeyRing::default() })
    }

    /// Creates a key with several secrets.
    pub fn with_ring(id: ClusterId, ring: KeyRing) -> Self {
        Self { id, ring: Arc::new(RwLock::new(ring)) }
    }

    /// Returns the secrets, for deriving other keys. A rotation blocks while the guard is held.
    pub fn ring(&self) -> RwLockReadGuard<'_, KeyRing> {
        self.ring.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the secrets of this key and of all its clones.
    pub fn set_ring(&self, ring: KeyRing) {
        *self.ring.write().unwrap_or_else(PoisonError::into_inner) = ring;
    }

    /// Returns the number of secrets whose signatures are no longer accepted. It never decreases.
    pub fn retired_count(&self) -> usize {
        let ring = self.ring();
        ring.former.iter().filter(|secret| Some(**secret) != ring.previous).count()
    }

    /// Returns a signature: the HMAC-SHA256 of the cluster id, `purpose` and `parts`.
    pub fn mac(&self, purpose: &str, parts: &[&[u8]]) -> [u8; SECRET_BYTES] {
        let secret = self.ring().current;
        self.keyed(&secret, purpose, parts).finalize().into_bytes().into()
    }

    /// Returns whether `mac` is what [`Self::mac`] returns for the same arguments, on this node or
    /// on one that is a phase ahead or behind in a key rotation. Each comparison takes constant
    /// time.
    pub fn verify(&self, purpose: &str, parts: &[&[u8]], mac: &[u8; SECRET_BYTES]) -> bool {
        let KeyRing { current, next, previous, .. } = *self.ring();
        let mut accepted = [Some(current), next, previous].into_iter().flatten();
        accepted.any(|secret| self.keyed(&secret, purpose, parts).verify_slice(mac).is_ok())
    }

    /// Returns what [`Self::mac`] returns or has returned with each secret that this node knows.
    /// This recognizes stored values. It must not authenticate a peer, because it includes retired
    /// secrets.
    pub fn macs_with_all_secrets(&self, purpose: &str, parts: &[&[u8]]) -> Vec<[u8; SECRET_BYTES]> {
        let ring = self.ring();
        let secrets = std::iter::once(&ring.current).chain(&ring.next).chain(&ring.former);
        let mac = |secret: &[u8; SECRET_BYTES]| self.keyed(secret, purpose, parts).finalize();
        secrets.map(|secret| mac(secret).into_bytes().into()).collect()
    }

    fn keyed(&self, secret: &[u8], purpose: &str, parts: &[&[u8]]) -> Hmac<Sha256> {
        let mut mac =
            Hmac::<Sha256>::new_from_slice(secret).expect("HMAC takes keys of any length");
        mac.update(self.id.0.as_bytes());
        for part in std::iter::once(&purpose.as_bytes()).chain(parts) {
            mac.update(&(part.len() as u64).to_be_bytes());
            mac.update(part);
        }
        mac
    }
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterKey({}, ***)", self.id)
    }
}

/// Returns the SHA-256 of a message's bytes. Signatures cover this digest instead of the bytes.
pub fn body_digest(body: &[u8]) -> [u8; SECRET_BYTES] {
    Sha256::digest(body).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proof_holds_for_its_purpose_parts_and_cluster_only() {
        let id = ClusterId(uuid::Uuid::from_u128(1));
        let key = ClusterKey::new(id, [7; 32]);
        let mac = key.mac("call", &[b"ab", b"c"]);
        assert!(key.verify("call", &[b"ab", b"c"], &mac));
        assert!(!key.verify("call", &[b"a", b"bc"], &mac));
        assert!(!key.verify("seal", &[b"ab", b"c"], &mac));
        assert!(!ClusterKey::new(id, [8; 32]).verify("call", &[b"ab", b"c"], &mac));
        let other = ClusterId(uuid::Uuid::from_u128(2));
        assert!(!ClusterKey::new(other, [7; 32]).verify("call", &[b"ab", b"c"], &mac));
    }

    #[test]
    fn nodes_that_are_one_step_apart_accept_each_other() {
        let (old, new) = ([1; 32], [2; 32]);
        let steps = [
            KeyRing { current: old, ..KeyRing::default() },
            KeyRing { current: old, next: Some(new), ..KeyRing::default() },
            KeyRing { current: new, previous: Some(old), former: vec![old], next: None },
            KeyRing { current: new, former: vec![old], ..KeyRing::default() },
        ];
        let keys = steps.map(|ring| ClusterKey::with_ring(ClusterId::default(), ring));
        let accepts = |receiver: usize, sender: usize| {
            keys[receiver].verify("call", &[], &keys[sender].mac("call", &[]))
        };

        assert!((0..3).all(|step| accepts(step, step + 1) && accepts(step + 1, step)));
        assert!(!accepts(3, 0) && !accepts(3, 1) && !accepts(0, 2));
        assert_eq!(keys.each_ref().map(ClusterKey::retired_count), [0, 0, 0, 1]);

        keys[0].clone().set_ring(keys[3].ring().clone());
        assert!(accepts(0, 3), "clones share their secrets");
    }

    #[test]
    fn secret_does_not_show() {
        let key = ClusterKey::new(ClusterId::default(), [0xab; 32]);
        assert!(!format!("{key:?}").contains("171"), "{key:?}");
        assert!(format!("{key:?}").ends_with("***)"));
    }
}

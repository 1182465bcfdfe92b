//! The calls by which all nodes get a new cluster key and a new certificate authority.
//!
//! ```text
//!   phase      signs with   accepts
//!   Settled    old          old
//!   Prepared   old          old, new
//!   Switched   new          old, new
//!   Settled    new          new
//! ```
//!
//! Invariant: a step begins only when all nodes have made the one before durable. So any two nodes
//! accept each other, whoever is killed when.
//!
//! Not here: the reasons (docs/design/encryption.md#rotating-the-cluster-key), the order of the
//! calls (`admin`), the files (`node`).

use serde::{Deserialize, Serialize};

use crate::cluster_key::body_digest;
use crate::secret::Secret;

/// Names a key, and does not reveal it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeyId([u8; 32]);

impl KeyId {
    /// Returns the id of a key in hexadecimal.
    pub fn of(key: &Secret) -> Self {
        Self(body_digest(format!("ferrozone key id {}", key.0).as_bytes()))
    }
}

/// How far a node is in a rotation. The phases of one key have this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum KeyPhase {
    /// It uses its key, and still accepts the one before.
    Switched,
    /// It accepts only its key.
    Settled,
    /// It uses its key, and already accepts the next one.
    Prepared,
}

/// Asks a node about its key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetKeyState {}

/// The answer to [`GetKeyState`]. A later state is greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeyState {
    /// The number of the rotation that made its key, or 0.
    pub generation: u64,
    /// Its phase.
    pub phase: KeyPhase,
    /// The generation and the id of the key that it has prepared.
    pub next: Option<(u64, KeyId)>,
    /// The key with which it signs.
    pub key: KeyId,
}

/// What a rotation gives to every node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NextKeys {
    /// The number of the rotation. Of two that run at once, the higher one wins.
    pub generation: u64,
    /// 32 random bytes in hexadecimal.
    pub key: Secret,
    /// The certificate and the key of the authority in PEM. A single server has none.
    pub authority: Option<(String, Secret)>,
    /// A signature of root's secret, which the old key may have revealed.
    pub exposed_root: String,
}

/// Makes a node take one step of a rotation. A repeated step changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdvanceKey {
    /// A node that signs with this key accepts the next one too.
    Prepare(KeyId, NextKeys),
    /// It signs with this key, which it has prepared.
    Switch(KeyId),
    /// It accepts only this key.
    Settle(KeyId),
}

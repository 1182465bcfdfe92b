//! Endpoints for the tokens with which machines join a cluster.

use http::Method;
use serde::{Deserialize, Serialize};
use wire::clock::UnixMs;
use wire::om::Secret;

use crate::Endpoint;

/// Makes a join token. Whoever has it can get the cluster key and the root's secret.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateJoinToken {
    /// For how many seconds it is valid, at most 30 days.
    pub valid_s: u64,
}

impl Endpoint for CreateJoinToken {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/join-tokens");
    type Response = NewJoinToken;
}

/// A join token. It cannot be read again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NewJoinToken {
    /// The value for `--join`.
    pub token: Secret,
    /// When it expires.
    pub expires_ms: UnixMs,
    /// The fingerprint of the cluster's CA, for `ferrozone login --fingerprint`.
    pub fingerprint: String,
    /// What follows when more nodes join, for people.
    pub consequences: Vec<String>,
}

/// Revokes all join tokens, and returns how many were valid. Nodes that have joined stay.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RevokeJoinTokens {}

impl Endpoint for RevokeJoinTokens {
    const ROUTE: (Method, &str) = (Method::DELETE, "/api/v1/join-tokens");
    type Response = u64;
}

//! The endpoint that replaces the cluster key.

use http::Method;
use serde::{Deserialize, Serialize};

use crate::Endpoint;

/// Replaces the cluster key, the certificate authority and the nodes' certificates. The old ones, all
/// session tokens and all join tokens are then refused. After a failure, repeat it.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct RotateClusterKey {
    /// The nodes that do not get the new key, each as `NAME`, `ADDRESS` or `NAME at ADDRESS`. They need a
    /// new join token.
    #[serde(default)]
    pub without: Vec<String>,
}

impl Endpoint for RotateClusterKey {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/cluster-key/rotate");
    type Response = RotatedClusterKey;
}

/// The outcome of a rotation. The key itself never leaves the nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RotatedClusterKey {
    /// The names and addresses of the nodes that have the new key. A single server lists none.
    pub nodes: Vec<String>,
    /// The names and addresses of the nodes that were left out.
    pub without: Vec<String>,
    /// The cluster's new fingerprint in hexadecimal. A single server has none.
    pub fingerprint: Option<String>,
    /// What the thief of a disk still knows, and how to replace it, for people.
    pub still_known: Vec<String>,
}

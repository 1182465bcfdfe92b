//! Endpoints for the nodes' recent warnings and their configuration. Neither needs a quorum.

use http::Method;
use serde::{Deserialize, Serialize};
use wire::monitoring::diagnostics::{LogEntry, Setting};

use crate::Endpoint;

/// Returns the latest warnings and errors of all running nodes.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GetLog {}

impl Endpoint for GetLog {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/log");
    type Response = ClusterLog;
}

/// The warnings and errors that nodes have logged since they started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ClusterLog {
    /// At most 500 entries, the newest first.
    pub entries: Vec<NodeLogEntry>,
    /// The nodes that did not respond.
    pub silent: Vec<String>,
    /// Whether the list of nodes is unavailable, so that only the responding node's log is included.
    pub is_local: bool,
}

/// An entry in the log of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NodeLogEntry {
    /// The node's name. Empty if the log is local.
    pub node: String,
    /// What it logged.
    pub entry: LogEntry,
}

/// Returns a node's effective configuration, without secrets.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GetConfiguration {
    /// The name, address or id of a node. The default is the node that receives the request.
    pub node: Option<String>,
}

impl Endpoint for GetConfiguration {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/configuration");
    type Response = Vec<Setting>;
}

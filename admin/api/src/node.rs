//! Endpoints for the nodes of a cluster. Those for single disks are in `scm`.

use http::Method;
use serde::{Deserialize, Serialize};
use wire::clock::UnixMs;
use wire::cluster::node::{NodeInfo, NodeState};
use wire::scm::operator::DatanodeInfo;

use crate::Endpoint;

/// Lists all nodes, including those that are down or were removed.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GetNodes {}

impl Endpoint for GetNodes {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/nodes");
    type Response = Vec<NodeStatus>;
}

/// Returns a node. Of two with the same name, it returns the one that runs.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GetNode {
    /// Its name, its address, or at least eight digits of its id.
    pub id: String,
}

impl Endpoint for GetNode {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/nodes/{id}");
    type Response = NodeStatus;
}

/// Starts to move all data and metadata of a node to others, so that it can be removed.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct DrainNode {
    /// Its name, its address, or at least eight digits of its id.
    pub id: String,
    /// Continues even if data would have too few replicas.
    #[serde(default)]
    pub force: bool,
}

impl Endpoint for DrainNode {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/nodes/{id}/drain");
    type Response = NodeStatus;
}

/// Lets a node be down without replacing its replicas.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct StartNodeMaintenance {
    /// Its name, its address, or at least eight digits of its id.
    pub id: String,
    /// When it is in service again. By default it must be resumed.
    pub until_ms: Option<UnixMs>,
    /// Continues even if data or metadata would be unavailable without it.
    #[serde(default)]
    pub force: bool,
}

impl Endpoint for StartNodeMaintenance {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/nodes/{id}/maintenance");
    type Response = NodeStatus;
}

/// Cancels the drain of a node, or ends its maintenance.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ResumeNode {
    /// Its name, its address, or at least eight digits of its id.
    pub id: String,
}

impl Endpoint for ResumeNode {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/nodes/{id}/resume");
    type Response = NodeStatus;
}

/// Removes a dead or drained node permanently. It stops if it runs, and cannot rejoin. Of two nodes
/// with the same name, this means the one that is down.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct RemoveNode {
    /// Its name, its address, or at least eight digits of its id.
    pub id: String,
    /// Continues even if data would be lost.
    #[serde(default)]
    pub force: bool,
}

impl Endpoint for RemoveNode {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/nodes/{id}/remove");
    type Response = NodeStatus;
}

/// A node, and what depends on it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NodeStatus {
    /// Its record.
    pub node: NodeInfo,
    /// Its data disks.
    pub disks: Vec<DatanodeInfo>,
    /// The Raft groups that have a member on it: `om`, `scm`, `om1` and so on. `None` if a group did
    /// not answer.
    pub groups: Option<Vec<String>>,
}

impl NodeStatus {
    /// Returns whether it is known to hold neither data nor metadata.
    pub fn is_empty(&self) -> bool {
        (self.disks.is_empty() || self.node.state == NodeState::Drained)
            && self.groups.as_ref().is_some_and(Vec::is_empty)
    }
}

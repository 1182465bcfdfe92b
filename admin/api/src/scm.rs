//! Endpoints for SCM: datanodes, containers, pipelines and repair.

use http::Method;
use serde::{Deserialize, Serialize};
use wire::clock::UnixMs;
use wire::ids::{ContainerId, DatanodeId};
use wire::scm::ContainerState;
use wire::scm::operator::{
    CodingInfo, ContainerDetails, ContainerHealth, DatanodeInfo, GetRepair, GetScmOverview,
    ListDatanodes, ListPipelines, PipelineInfo, RepairInfo, ScmOverview,
};
use wire::storage::domain::SetFailureDomain;
use wire::storage::erasure::{GetCoding, SetCoding};

use crate::{Endpoint, KeyList, Page};

impl Endpoint for GetScmOverview {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/scm");
    type Response = ScmOverview;
}

impl Endpoint for SetFailureDomain {
    const ROUTE: (Method, &str) = (Method::PUT, "/api/v1/scm/failure-domain");
    type Response = ();
}

impl Endpoint for GetCoding {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/coding");
    type Response = CodingInfo;
}

impl Endpoint for SetCoding {
    const ROUTE: (Method, &str) = (Method::PUT, "/api/v1/coding");
    type Response = ();
}

impl Endpoint for ListPipelines {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/pipelines");
    type Response = Vec<PipelineInfo>;
}

impl Endpoint for GetRepair {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/repair");
    type Response = RepairInfo;
}

impl Endpoint for ListDatanodes {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/datanodes");
    type Response = Vec<DatanodeInfo>;
}

/// Returns a datanode.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GetDatanode {
    /// The name of its node, its id, or the beginning of its id.
    pub id: String,
}

impl Endpoint for GetDatanode {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/datanodes/{id}");
    type Response = DatanodeInfo;
}

/// Copies a datanode's containers to others, so that it can be removed.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct DecommissionDatanode {
    /// The name of its node, its id, or the beginning of its id.
    pub id: String,
    /// Goes on even if data would be lost or have too few replicas.
    #[serde(default)]
    pub force: bool,
}

impl Endpoint for DecommissionDatanode {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/datanodes/{id}/decommission");
    type Response = DatanodeChanged;
}

/// Lets a datanode be away without replacing its replicas.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct StartMaintenance {
    /// The name of its node, its id, or the beginning of its id.
    pub id: String,
    /// When it is in service again. By default it must be recommissioned.
    pub until_ms: Option<UnixMs>,
    /// Goes on even if data would be lost or have too few replicas.
    #[serde(default)]
    pub force: bool,
}

impl Endpoint for StartMaintenance {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/datanodes/{id}/maintenance");
    type Response = DatanodeChanged;
}

/// Returns a datanode to service.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RecommissionDatanode {
    /// The name of its node, its id, or the beginning of its id.
    pub id: String,
}

impl Endpoint for RecommissionDatanode {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/datanodes/{id}/recommission");
    type Response = DatanodeChanged;
}

/// Removes a datanode that is dead or decommissioned.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ForgetDatanode {
    /// The name of its node, its id, or the beginning of its id.
    pub id: String,
    /// Goes on even if data would be lost or have too few replicas.
    #[serde(default)]
    pub force: bool,
}

impl Endpoint for ForgetDatanode {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/datanodes/{id}/forget");
    type Response = DatanodeChanged;
}

/// Returns what would be lost with a datanode.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GetDatanodeLoss {
    /// The name of its node, its id, or the beginning of its id.
    pub id: String,
}

impl Endpoint for GetDatanodeLoss {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/datanodes/{id}/loss");
    type Response = Loss;
}

/// Returns the first keys whose damage keeps a datanode from leaving.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GetDatanodeDamage {
    /// The name of its node, its id, or the beginning of its id.
    pub id: String,
}

impl Endpoint for GetDatanodeDamage {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/datanodes/{id}/damage");
    type Response = KeyList;
}

/// Lists containers by id.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ListContainers {
    /// Where to continue: `next` of the last page.
    pub after: Option<ContainerId>,
    /// The maximum number of entries: 100 by default, at most 1000.
    pub max: Option<u32>,
    /// Only those in this state.
    pub state: Option<ContainerState>,
    /// Only those with a replica on this datanode.
    pub datanode: Option<DatanodeId>,
    /// Only those with this problem.
    pub health: Option<ContainerHealth>,
}

impl Endpoint for ListContainers {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/containers");
    type Response = Page<ContainerDetails>;
}

/// Returns a container with its replicas.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GetContainer {
    /// The container.
    pub id: ContainerId,
}

impl Endpoint for GetContainer {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/containers/{id}");
    type Response = ContainerDetails;
}

/// Closes an open container.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CloseContainer {
    /// The container.
    pub id: ContainerId,
}

impl Endpoint for CloseContainer {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/containers/{id}/close");
    type Response = ();
}

/// The datanode whose state was changed.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DatanodeChanged {
    /// Its full id.
    pub datanode: DatanodeId,
}

/// What would be lost if a datanode never returned: data without another readable copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Loss {
    /// Number of containers.
    pub containers: u64,
    /// The first of these containers.
    pub named: Vec<ContainerId>,
    /// Some of the keys in them, as `bucket/key`.
    pub keys: Vec<String>,
    /// Whether there are more keys.
    pub more_keys: bool,
}

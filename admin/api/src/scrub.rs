//! Endpoints for the scrub, which verifies the data on all disks.

use http::Method;
use serde::{Deserialize, Serialize};
use wire::scm::operator::DatanodeInfo;
use wire::storage::scrub::StartScrub;

use crate::Endpoint;

impl Endpoint for StartScrub {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/scrub");
    type Response = u64;
}

/// Returns the progress of the scrub on all disks.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GetScrub {}

impl Endpoint for GetScrub {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/scrub");
    type Response = ScrubStatus;
}

/// The scrub of all disks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ScrubStatus {
    /// The number of the latest request, or 0 if there was none. A disk has fulfilled it if its
    /// last completed pass has this number.
    pub request: u64,
    /// Whether an operator has paused the scrub.
    pub is_paused: bool,
    /// The datanodes that are not decommissioned, each with its disks.
    pub datanodes: Vec<DatanodeInfo>,
}

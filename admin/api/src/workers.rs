//! Endpoints for the background workers of all nodes.

use std::collections::BTreeSet;

use http::Method;
use serde::{Deserialize, Serialize};
use wire::clock::UnixMs;

use crate::endpoint::Endpoint;

/// Lists the background workers of all nodes.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GetWorkers {}

impl Endpoint for GetWorkers {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/workers");
    type Response = WorkerList;
}

/// Pauses or resumes a worker on all nodes. The list of workers shows when it has stopped.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct SetWorkerPaused {
    /// The name of the worker.
    pub name: String,
    /// True pauses it, false resumes it.
    pub is_paused: bool,
}

impl Endpoint for SetWorkerPaused {
    const ROUTE: (Method, &str) = (Method::PUT, "/api/v1/workers/{name}/paused");
    type Response = ();
}

/// The background workers of all nodes.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct WorkerList {
    /// The names of the workers that operators have paused.
    pub paused: BTreeSet<String>,
    /// The workers, ordered by name and node.
    pub workers: Vec<WorkerInfo>,
}

/// A worker on one node, as that node last reported it.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct WorkerInfo {
    /// Its name.
    pub name: String,
    /// The name of its node.
    pub node: String,
    /// What it is doing.
    pub state: WorkerState,
    /// Why it cannot be paused, if it cannot.
    pub essential: Option<String>,
    /// What it counts, such as "blocks".
    pub unit: String,
    /// Number of items done since it started.
    pub done: u64,
    /// Number of items that wait, if it runs and counts them. The count may be capped.
    pub backlog: Option<u64>,
    /// Maximum number of items per second.
    pub rate_limit: Option<u64>,
    /// When its last turn ended.
    pub last_turn_ms: Option<UnixMs>,
    /// Why its last turn failed, if it did.
    pub last_error: Option<String>,
}

/// What a worker is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum WorkerState {
    /// It has just been started or resumed.
    Starting,
    /// It rests between two turns.
    Idle,
    /// It takes a turn.
    Busy,
    /// It was told to pause, and may still be working.
    Pausing,
    /// It has stopped.
    Paused,
    /// Its node has not answered lately, so all that is shown of it is old.
    Unknown,
}

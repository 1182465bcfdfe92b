//! Endpoints for what gateways know: access decisions and recent requests.

use std::collections::BTreeMap;

use http::Method;
use serde::{Deserialize, Serialize};
use wire::clock::UnixMs;
use wire::gateway::{
    AccessDecision, AnsweredRequest, CheckAccess, ExplainRefusal, RefusedRequest, Span,
};

use crate::Endpoint;

impl Endpoint for ExplainRefusal {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/access/refusals/{request_id}");
    type Response = RefusedRequest;
}

impl Endpoint for CheckAccess {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/access/check");
    type Response = AccessDecision;
}

/// Returns requests, errors, bytes and latency over an hour or a day.
#[derive(Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GetActivity {
    /// How far back.
    #[serde(default)]
    pub span: Span,
    /// Only periods that began after this time.
    pub after: Option<UnixMs>,
    /// Asks only the gateway with this name.
    pub gateway: Option<String>,
}

impl Endpoint for GetActivity {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/activity");
    type Response = Activity;
}

/// Lists the latest requests.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ListRequests {
    /// Only requests that contain each of these words.
    #[serde(default)]
    pub text: String,
    /// Only requests with this status, such as `404` or `4xx`.
    #[serde(default)]
    pub status: String,
    /// The maximum number of entries: 100 by default, at most 1000.
    pub max: Option<u32>,
    /// `false` leaves out what the web console reads to show its pages.
    pub pages: Option<bool>,
    /// Asks only the gateway with this name.
    pub gateway: Option<String>,
}

impl Endpoint for ListRequests {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/requests");
    type Response = Requests;
}

/// What all gateways have done lately.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Activity {
    /// The time of this answer.
    pub now_ms: UnixMs,
    /// When the first of the gateways started. Nothing is known of the time before.
    pub since_ms: UnixMs,
    /// The length of each period.
    pub period_ms: u64,
    /// The gateways that answered.
    pub gateways: Vec<GatewaySince>,
    /// The gateways that did not answer, with the reason.
    pub silent: Vec<String>,
    /// All periods together.
    pub total: ActivityPeriod,
    /// The periods that are over, the oldest first and without gaps.
    pub periods: Vec<ActivityPeriod>,
}

/// A gateway that answered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GatewaySince {
    /// Its address, or `this server`.
    pub name: String,
    /// When it started.
    pub since_ms: UnixMs,
}

/// The requests that were answered in a period.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ActivityPeriod {
    /// When it began.
    pub start_ms: UnixMs,
    /// Number of requests.
    pub requests: u64,
    /// Number of those with a status of 400 to 499.
    pub client_errors: u64,
    /// Number of those with a status of 500 or more.
    pub server_errors: u64,
    /// Bytes of requests' bodies.
    pub bytes_in: u64,
    /// Bytes of answers' bodies.
    pub bytes_out: u64,
    /// Bytes in use on all disks. `None` if they were not measured in this period.
    pub used_bytes: Option<u64>,
    /// The size of all disks.
    pub capacity_bytes: Option<u64>,
    /// How long requests took, by kind: `all`, `read`, `write`, `delete`, `list`. Kinds without
    /// requests are missing.
    pub latency: BTreeMap<String, Latency>,
}

/// How long requests took from their head to the head of their answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Latency {
    /// Number of requests.
    pub requests: u64,
    /// Half of them took at most this many microseconds.
    pub p50_us: u64,
    /// 99 of 100 took at most this many microseconds.
    pub p99_us: u64,
}

/// The latest requests of all gateways.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Requests {
    /// The gateways that did not answer, with the reason.
    pub silent: Vec<String>,
    /// The requests, the newest first.
    pub requests: Vec<GatewayRequest>,
}

/// A request and the gateway that answered it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GatewayRequest {
    /// The gateway's address, or `this server`.
    pub gateway: String,
    /// The request.
    #[serde(flatten)]
    pub request: AnsweredRequest,
}

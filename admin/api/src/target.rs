//! Endpoints for targets, which get the events and the replicas of buckets.

use http::Method;
use serde::{Deserialize, Serialize};
use wire::clock::UnixMs;
use wire::names::BucketName;
use wire::om::{ChangeTarget, Secret, TargetInfo, TargetSettings};

use crate::Endpoint;

/// Lists the targets, and how far the deliveries of each bucket have come.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ListTargets {
    /// Whether to leave out the buckets of OM groups that do not answer, instead of failing.
    #[serde(default)]
    pub allow_partial: bool,
}

impl Endpoint for ListTargets {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/targets");
    type Response = Vec<TargetInfo>;
}

/// Creates or replaces a target. The response says whether that changes anything.
#[derive(Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct SetTarget {
    /// Its name.
    pub name: String,
    /// Its settings. Accounts may be given by their names. Without any, the first account may use
    /// it. A webhook's URL as it is listed, with `***`, stands for the stored one.
    pub settings: TargetSettings,
    /// Its secret. Without one, the stored secret stays if the URL, the user and the authorities
    /// stay.
    pub secret: Option<Secret>,
    /// The value of a webhook's header `Authorization`, such as `Bearer TOKEN`. It is kept like the
    /// secret. An empty one removes it.
    #[serde(default)]
    pub authorization: Option<Secret>,
    /// Only checks and compares it.
    #[serde(default)]
    pub dry_run: bool,
}

impl Endpoint for SetTarget {
    const ROUTE: (Method, &str) = (Method::PUT, "/api/v1/targets/{name}");
    type Response = bool;
}

impl Endpoint for ChangeTarget {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/targets/{name}");
    type Response = ();
}

/// Sends a test event to a target, from the node that answers this call.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TestTarget {
    /// The target.
    pub name: String,
}

impl Endpoint for TestTarget {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/targets/{name}/test");
    type Response = TargetTestResult;
}

/// What became of a test event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TargetTestResult {
    /// Why the target has not accepted it. None if it has.
    pub error: Option<String>,
}

/// Lists what could not be delivered to a target, by bucket and key.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ListTargetFailures {
    /// The target.
    pub name: String,
    /// Where to continue: `next` of the last page.
    pub after: Option<String>,
}

impl Endpoint for ListTargetFailures {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/targets/{name}/failures");
    type Response = crate::Page<TargetFailure>;
}

/// An event or a key that has failed and is tried again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TargetFailure {
    /// The bucket.
    pub bucket: BucketName,
    /// The key.
    pub key: String,
    /// The name of the event. None in replication.
    pub event: Option<String>,
    /// The sequencer of the event. None in replication.
    pub sequencer: Option<String>,
    /// Why its last attempt has failed.
    pub error: String,
    /// When it first failed for this reason.
    pub time_ms: UnixMs,
}

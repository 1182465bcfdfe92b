//! The records of what provisioning files have declared.

use std::collections::BTreeSet;

use http::Method;
use serde::{Deserialize, Serialize};
use wire::om::RecordProvisioning;

use crate::Endpoint;

/// Compares a provisioning file with the record of its earlier applies.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct CompareProvisioning {
    /// The id of the file: its account, a slash, and its name if it has one.
    pub file: String,
    /// The digest of its content. It covers secrets, so recorded ones are never returned.
    pub content: u64,
}

impl Endpoint for CompareProvisioning {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/provisioning-comparisons");
    type Response = ProvisioningHistory;
}

/// What earlier applies have recorded.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ProvisioningHistory {
    /// The digests of the items that this file has declared.
    pub items: BTreeSet<u64>,
    /// Those of all other files.
    pub other_items: BTreeSet<u64>,
    /// Whether the latest apply had this content.
    pub is_current: bool,
    /// Whether this content was applied, and another one after it.
    pub is_superseded: bool,
    /// What the latest apply had to skip.
    pub conflicts: Vec<String>,
}

impl Endpoint for RecordProvisioning {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/provisioning-records");
    type Response = ();
}

//! Endpoints for reconciliation and for the confirmation of a restore.

use http::Method;
use serde::{Deserialize, Serialize};
use wire::ids::OmGroupId;
use wire::storage::reconcile::{
    GetReconciliation, ReconciliationStatus, RestoreConfirmed, StartReconciliation,
};

use crate::Endpoint;

impl Endpoint for GetReconciliation {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/reconciliation");
    type Response = ReconciliationStatus;
}

impl Endpoint for StartReconciliation {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/reconciliation/start");
    type Response = ();
}

/// Confirms that the recovered or doubted metadata is the one to keep. Blocks that it does not name
/// are then deleted, and replicas are moved again.
#[derive(Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ConfirmRestore {
    /// The only OM group to confirm. It must be named if groups wait for different reasons.
    #[serde(default)]
    pub om_group: Option<OmGroupId>,
}

impl Endpoint for ConfirmRestore {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/restore/confirm");
    type Response = RestoreConfirmed;
}

/// Admits clients to a recovered store.
#[derive(Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct OpenStore {
    /// The only OM group to open. By default, all are opened.
    #[serde(default)]
    pub om_group: Option<OmGroupId>,
}

impl Endpoint for OpenStore {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/restore/open");
    type Response = RestoreConfirmed;
}

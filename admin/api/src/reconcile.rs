//! Endpoints for reconciliation and for the confirmation of a restore.

use http::Method;
use wire::reconcile::{
    ConfirmRestore, GetReconciliation, OpenStore, ReconciliationStatus, RestoreConfirmed,
    StartReconciliation,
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

impl Endpoint for ConfirmRestore {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/restore/confirm");
    type Response = RestoreConfirmed;
}

impl Endpoint for OpenStore {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/restore/open");
    type Response = RestoreConfirmed;
}

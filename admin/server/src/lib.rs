//! The admin port: health, metrics, and the admin API that the command line uses.
//!
//! Each module imports only those below it in this list:
//!
//! * `server`: the HTTP routers, and the steps that every call takes.
//! * `metrics`: what a Prometheus scrape returns.
//! * `status`: the cluster's problems, fault tolerance and capacity, and whether a node may stop.
//! * `endpoints`: the handlers of the admin API, by topic.
//! * `route`: connects an endpoint that `admin_api` declares with its handler.
//! * `context`: the services that handlers call.
//! * `security`: authentication and authorization of callers.
//! * `error`: errors with status, code and message.
//!
//! Invariants:
//! * Nothing here is served on the S3 port, and no response contains a secret except that of a
//!   newly created access key.
//! * Every route of `/api` checks a signature before it reads a body or calls anything. The only
//!   exception returns the node's *challenge*, a random value that clients must include in their
//!   signatures.
//! * This crate has no state and no database. It gets all its information from OM, SCM, gateways
//!   and nodes.
//!
//! The caller owns the listener. `docs/reference/metrics.md` describes the metrics.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests use the real machine"))]

mod context;
mod endpoints;
mod error;
mod metrics;
mod route;
mod security;
mod server;
mod status;

pub use context::alert_log::AlertLog;
pub use context::backups::{BackupStream, Backups};
pub use context::gateways::{GatewayConnector, Gateways};
pub use context::{AdminContext, MinioUsage, TokenIssuer};
pub use error::ApiError;
pub use metrics::{Metrics, MetricsError, MetricsSettings};
pub use security::key_issuer::KeyIssuer;
pub use security::signature::RootCredentials;
pub use server::dispatch::{SecureTransport, api_router};
pub use server::health::{Readiness, router};
pub use status::StopCheck;

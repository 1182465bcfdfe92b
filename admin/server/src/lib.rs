//! The operators' port: health, metrics, and the admin API that the command line uses.
//!
//! * `health`: `GET /healthz/live`, `/healthz/ready`, `/metrics`. They need no signature, because
//!   they show no data. `metrics`: what a scrape returns, and its optional token.
//! * `routes`: connects the endpoints that `admin_api` declares with their handlers. `operation`:
//!   decodes requests. `dispatch`: the steps of every call. `api`: what all routes use.
//! * `signature`: checks who may call the API, even for reading: holders of the cluster key, of
//!   the root credentials, or of a key of the first account. `caller`: what the last may do.
//! * `iam`: accounts, users, policies and access keys.
//! * `om`, `scm`, `group`, `namespace`: routes for one resource each. Each route calls OM or SCM.
//! * `om_group`: lists, adds, moves and closes OM groups.
//! * `locate`: finds a key's bytes from OM's block list and SCM's containers.
//! * `openapi`: describes the routes to programs.
//! * `access`: says why a request was refused, and what a user may do. The gateways know.
//! * `activity`: shows what all gateways have done lately, over time and request by request.
//! * `damage`: finds what is damaged, and names the affected keys.
//! * `restore`: reconciliation, the confirmation of a restore, and warnings about backups.
//! * `scrub`: starts a scrub, and shows when each disk was last verified.
//! * `status`: lists the cluster's problems first, with advice.
//! * `target`: the targets of events and replication, and the warnings about them.
//! * `tolerance`: what may fail, and the problems of a server's disks. `space`: how much fits.
//! * `join`, `key_rotation`: join tokens, and the replacement of the cluster key.
//! * `upgrade`: the programs of all nodes, and the finalization of an upgrade.
//! * `workers`: lists, pauses and resumes the background workers of all nodes.
//! * `diagnostics`: the nodes' recent warnings and their configuration.
//! * `error`: errors with status, code and message.
//!
//! Invariants:
//! * Nothing here is served on the S3 port, and nothing here shows a secret but a new key's.
//! * Every route of `/api` checks a signature before it reads a body or calls anything. The only
//!   exception is the route for the challenge that a signature needs.
//! * This crate has no state and no database. It knows only what the services answer.
//!
//! Not here: the listener (the caller serves the routers), the meaning of the metrics
//! (`docs/metrics.md`).

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests use the real machine"))]

mod access;
mod activity;
mod api;
mod backup;
mod bottleneck;
mod caller;
mod damage;
mod diagnostics;
mod dispatch;
mod encryption;
mod error;
mod group;
mod health;
mod iam;
mod join;
mod key_rotation;
mod lifecycle;
mod locate;
mod metrics;
mod namespace;
mod node;
mod om;
mod om_group;
mod openapi;
mod operation;
mod protection;
mod rate_limit;
mod restore;
mod routes;
#[cfg(test)]
mod schemas;
mod scm;
mod scrub;
mod signature;
mod space;
mod status;
mod target;
mod tolerance;
mod upgrade;
mod wording;
mod workers;

pub use access::{GatewayConnector, Gateways};
pub use api::{AdminContext, KeyIssuer, TokenIssuer};
pub use backup::{BackupStream, Backups};
pub use dispatch::{SecureTransport, api_router};
pub use error::ApiError;
pub use health::{Readiness, router};
pub use metrics::{Metrics, MetricsError, MetricsSettings};
pub use signature::RootCredentials;

/// Returns the routes of all topics.
fn all_routes() -> impl Iterator<Item = routes::Route> {
    [
        access::routes(),
        activity::routes(),
        backup::routes(),
        bottleneck::routes(),
        damage::routes(),
        diagnostics::routes(),
        encryption::routes(),
        group::routes(),
        iam::routes(),
        join::routes(),
        key_rotation::routes(),
        lifecycle::routes(),
        locate::routes(),
        namespace::routes(),
        node::routes(),
        om::routes(),
        om_group::routes(),
        openapi::routes(),
        rate_limit::routes(),
        restore::routes(),
        scm::routes(),
        scrub::routes(),
        status::routes(),
        target::routes(),
        workers::routes(),
        upgrade::routes(),
    ]
    .into_iter()
    .flatten()
}

//! The HTTP routers of the admin port.
//!
//! `health` serves the probes and the metrics, which need no signature. `dispatch` serves the admin
//! API: it authenticates each call, decodes it with `operation`, and runs the handler of its route.
//! `audit` describes a call for the log, and `openapi` the API to programs.

mod audit;
pub(crate) mod dispatch;
pub(crate) mod health;
pub(crate) mod openapi;
pub(crate) mod operation;

use crate::endpoints::accounts::{encryption, iam, rate_limit};
use crate::endpoints::buckets::{lifecycle, namespace, target};
use crate::endpoints::metadata::{backup, group, om_group, restore};
use crate::endpoints::nodes::{diagnostics, join, key_rotation, node, upgrade, workers};
use crate::endpoints::storage::{damage, locate, om, scm, scrub};
use crate::endpoints::traffic::{access, activity, bottleneck};
use crate::route::Route;
use crate::status;

/// Returns the routes of all topics.
fn all_routes() -> impl Iterator<Item = Route> {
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
        crate::endpoints::accounts::provisioning::routes(),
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

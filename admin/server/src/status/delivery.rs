//! Checks what the cluster sends out: events and replicated objects, alerts, and access logs. Also
//! checks its token for Vault.

use admin_api::{Problem, ProblemCode};
use wire::cluster::worker::{ACCESS_LOG_WORKER, NodeWorkers, REPORT_STALE_MS, VAULT_TOKEN_WORKER};
use wire::om::{SubscriptionStatus, TargetInfo, TargetKind};

use crate::status::wording::{duration, warning};

/// A target that fails is a problem once a change has waited this long, in milliseconds.
const FAILING_LAG_MS: u64 = 10_000;
/// A target that works is a problem once a change has waited this long, in milliseconds.
const SLOW_LAG_MS: u64 = 15 * 60_000;

/// Returns what is wrong with the deliveries to targets.
pub(super) fn target_problems(targets: &[TargetInfo]) -> Vec<Problem> {
    let mut problems = Vec::new();
    for TargetInfo { name, settings, subscriptions, .. } in targets {
        let is_replication = settings.kind == TargetKind::S3;
        let holds =
            if is_replication { ", and lifecycle rules remove no version that waits" } else { "" };

        for subscription in subscriptions {
            let SubscriptionStatus { bucket, pending, lag_ms, failures, dropped, .. } =
                subscription;
            let warning = |code, what: String, action: String| {
                warning(code, what, action).about(format!("{bucket} to {name}"))
            };
            let waiting =
                format!("{pending} changes have been queued for {}{holds}", duration(*lag_ms));
            let deliveries = format!("Deliveries from {bucket} to the target {name}");
            let is_late = *lag_ms > FAILING_LAG_MS || subscription.is_comparing;
            if let Some(error) = subscription.last_error.as_ref().filter(|_| is_late) {
                problems.push(warning(
                    ProblemCode::TargetFailing,
                    format!("{deliveries} are failing: {error}"),
                    format!("Fix the target, and they resume automatically. {waiting}"),
                ));
            } else if *lag_ms > SLOW_LAG_MS {
                problems.push(warning(
                    ProblemCode::TargetBehind,
                    format!("{deliveries} are behind: {waiting}"),
                    "Check the target's speed and its bandwidth limit".to_owned(),
                ));
            }

            let command = |verb| format!("ferrozone admin target {verb} {name}");
            if *failures > 0 {
                let what = if is_replication { "objects" } else { "events" };
                problems.push(warning(
                    ProblemCode::ChangesUndelivered,
                    format!("{failures} {what} of {bucket} have not reached {name}{holds}"),
                    format!(
                        "They are retried automatically. To see why they failed, run: {}",
                        command("failures")
                    ),
                ));
            }
            if *dropped > 0 {
                problems.push(warning(
                    ProblemCode::EventsDropped,
                    format!("{dropped} events of {bucket} for the target {name} were dropped"),
                    format!("Have the consumer list the bucket, then run: {}", command("discard")),
                ));
            }
        }
    }
    problems
}

/// Returns a problem if the last alert or test has not reached a target.
pub(super) fn alert_problem(target: &TargetInfo) -> Option<Problem> {
    let (name, error) = (&target.name, target.last_alert.as_ref()?.error.as_ref()?);
    let what = format!("Alerts are not being delivered to the target {name}: {error}");
    let action = format!(
        "Fix the target. The next delivery clears this warning, and so does: ferrozone admin \
         target test {name}"
    );
    Some(warning(ProblemCode::AlertsFailing, what, action).about(format!("alerts to {name}")))
}

/// Returns the nodes on which a worker fails, each with the error.
fn failures<'a>(
    reports: &'a [NodeWorkers],
    name: &'a str,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    reports.iter().filter(|report| report.age_ms < REPORT_STALE_MS).flat_map(move |report| {
        let workers = report.workers.iter().filter(move |worker| worker.name == name);
        workers.filter_map(|worker| Some((report.node.as_str(), worker.last_error.as_deref()?)))
    })
}

/// Returns a problem for each gateway whose access log loses lines.
pub(super) fn access_log_problems(reports: &[NodeWorkers]) -> impl Iterator<Item = Problem> {
    failures(reports, ACCESS_LOG_WORKER).map(|(node, error)| {
        warning(
            ProblemCode::AccessLogFailing,
            format!("The access log of node {node} is failing: {error}"),
            "Requests are served but not logged. Check the directory of s3.access_log and its free \
             space. Logging resumes automatically",
        )
        .about(node)
    })
}

/// Returns a problem for each node that cannot keep its token for Vault valid.
pub(super) fn vault_problems(reports: &[NodeWorkers]) -> impl Iterator<Item = Problem> {
    failures(reports, VAULT_TOKEN_WORKER).map(|(node, error)| {
        warning(
            ProblemCode::VaultTokenFailing,
            format!("Node {node} cannot renew its token for Vault: {error}"),
            "Without a valid token, objects with SSE-KMS can be neither read nor written. Check that \
             Vault is reachable, or write a periodic token to vault.token_file",
        )
        .about(node)
    })
}

//! Checks the TLS certificates of all running nodes.

use admin_api::time_text;
use admin_api::{Problem, ProblemCode, Severity};
use wire::clock::UnixMs;
use wire::cluster::upgrade::ProcessInfo;
use wire::cluster::worker::{NodeWorkers, REPORT_STALE_MS};
use wire::storage::domain::PortCertificate;

use crate::status::wording::{duration, warning};

/// How long before its expiry a certificate is reported, in milliseconds.
const NOTICE_MS: u64 = 14 * 24 * 3600 * 1000;
/// A short-lived certificate is reported only in the last quarter of its lifetime. Tools renew it
/// when a third is left, so an earlier warning would never end.
const NOTICE_DIVISOR: u64 = 4;

/// Returns the problems of the certificates that a process presents.
pub(super) fn problems(process: &ProcessInfo, now_ms: UnixMs) -> impl Iterator<Item = Problem> {
    let certificates = process.hardware.certificates.iter();
    certificates.filter_map(move |certificate| problem(&process.node, certificate, now_ms))
}

fn problem(node: &str, certificate: &PortCertificate, now_ms: UnixMs) -> Option<Problem> {
    let PortCertificate { port, not_before_ms, not_after_ms } = certificate;
    let subject = subject(port, node);
    let renew = format!(
        "Replace the files of {port}.certificate and {port}.key. They are reloaded without a restart"
    );

    let notice_ms = NOTICE_MS.min(not_after_ms.saturating_sub(*not_before_ms) / NOTICE_DIVISOR);
    let (state, action) = match not_after_ms.checked_sub(now_ms) {
        None => (format!("expired on {}", time_text(*not_after_ms)), renew),
        Some(_) if now_ms < *not_before_ms => (
            format!("is not valid before {}", time_text(*not_before_ms)),
            format!("Check the clock. If it is right: {renew}"),
        ),
        Some(left_ms) if left_ms < notice_ms => {
            let (left, date) = (duration(left_ms), time_text(*not_after_ms));
            let what = format!("The TLS certificate of the {subject} expires in {left}, on {date}");
            return Some(warning(ProblemCode::CertificateExpiring, what, renew).about(subject));
        }
        Some(_) => return None,
    };

    let what = format!("The TLS certificate of the {subject} {state}");
    let carries_data = matches!(port.as_str(), "s3" | "internal");
    Some(Problem {
        severity: if carries_data { Severity::Critical } else { Severity::Warning },
        impact: "Clients that verify it cannot connect to that port.".to_owned(),
        ..warning(ProblemCode::CertificateInvalid, what, action).about(subject)
    })
}

/// Returns a problem for each port whose certificate files were replaced by unusable ones.
pub(super) fn reload_problems(reports: &[NodeWorkers]) -> Vec<Problem> {
    let mut problems = Vec::new();
    for report in reports.iter().filter(|report| report.age_ms < REPORT_STALE_MS) {
        for worker in &report.workers {
            let port = worker.name.strip_suffix("-certificate");
            let Some((port, error)) = port.zip(worker.last_error.as_ref()) else { continue };

            let subject = subject(port, &report.node);
            let what = format!("The new TLS certificate of the {subject} is unusable: {error}");
            let action = format!("Correct the files of {port}.certificate and {port}.key");
            problems.push(Problem {
                impact: "The previous one is still in use, but a restart would fail.".to_owned(),
                ..warning(ProblemCode::CertificateReloadFailed, what, action).about(subject)
            });
        }
    }
    problems
}

fn subject(port: &str, node: &str) -> String {
    format!("{port} port of {node}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_comes_in_time_but_after_the_usual_renewal() {
        use ProblemCode::{CertificateExpiring, CertificateInvalid};
        const DAY_MS: u64 = 24 * 3600 * 1000;

        for (port, lifetime, day, expected) in [
            ("s3", 90, 0, Some((CertificateInvalid, Severity::Critical))),
            ("s3", 90, 76, None),
            ("s3", 90, 78, Some((CertificateExpiring, Severity::Warning))),
            ("s3", 90, 92, Some((CertificateInvalid, Severity::Critical))),
            ("console", 90, 92, Some((CertificateInvalid, Severity::Warning))),
            ("s3", 6, 5, None),
            ("s3", 6, 6, Some((CertificateExpiring, Severity::Warning))),
        ] {
            let (not_before_ms, not_after_ms) = (DAY_MS, (1 + lifetime) * DAY_MS);
            let certificate = PortCertificate { port: port.into(), not_before_ms, not_after_ms };
            let found = problem("a", &certificate, day * DAY_MS);
            assert_eq!(found.map(|it| (it.code, it.severity)), expected, "{port} {lifetime} {day}");
        }
    }
}

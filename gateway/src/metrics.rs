//! The gateway's metrics, which `docs/metrics.md` explains. No label is chosen by a user.

use std::collections::BTreeMap;

use metrics::{Counter, Histogram, counter, gauge, histogram};
use parking_lot::RwLock;

/// The metrics of requests by operation and class of status. Keeps them, because finding one by its
/// labels takes longer than counting.
#[derive(Default)]
pub(crate) struct RequestMetrics(RwLock<BTreeMap<Labels, (Counter, Histogram)>>);

/// An operation and a class of status.
type Labels = (&'static str, &'static str);

impl RequestMetrics {
    /// Counts an answered request.
    pub(crate) fn count(&self, operation: &'static str, status: http::StatusCode, elapsed_ns: u64) {
        let class = match status.as_u16() / 100 {
            1 => "1xx",
            2 => "2xx",
            3 => "3xx",
            4 => "4xx",
            _ => "5xx",
        };

        let seconds = elapsed_ns as f64 / 1e9;
        let count = |(requests, request_seconds): &(Counter, Histogram)| {
            requests.increment(1);
            request_seconds.record(seconds);
        };

        if let Some(known) = self.0.read().get(&(operation, class)) {
            return count(known);
        }

        let new = (
            counter!("gateway_requests_total", "operation" => operation, "status" => class),
            histogram!("gateway_request_seconds", "operation" => operation),
        );
        count(&new);
        self.0.write().insert((operation, class), new);
    }
}

/// `reason` is `full`, `refused` or `failed`.
pub(crate) fn bucket_log_lines_lost(reason: &'static str, lines: usize) {
    counter!("gateway_bucket_log_lines_lost_total", "reason" => reason).increment(lines as u64);
}

pub(crate) fn connections_changed(by: f64) {
    gauge!("gateway_connections").increment(by);
}

pub(crate) fn connection_refused() {
    counter!("gateway_connections_refused_total").increment(1);
}

pub(crate) fn handshake_failed() {
    counter!("gateway_handshakes_failed_total").increment(1);
}

//! The gateway's metrics, each with its meaning. No label is chosen by a user.

use std::collections::BTreeMap;

use metrics::{Counter, Histogram, counter, gauge, histogram};
use parking_lot::RwLock;

/// Requests answered, by operation and class of status.
pub const REQUESTS: &str = "gateway_requests_total";
/// Seconds from a request's head to the head of its response, by operation.
pub const REQUEST_SECONDS: &str = "gateway_request_seconds";
/// Connections open now.
pub const CONNECTIONS: &str = "gateway_connections";
/// Connections refused because too many were open.
pub const CONNECTIONS_REFUSED: &str = "gateway_connections_refused_total";
/// TLS handshakes that failed or took too long.
pub const HANDSHAKES_FAILED: &str = "gateway_handshakes_failed_total";
/// Lines of buckets' access logs that were not delivered, by reason.
pub const BUCKET_LOG_LINES_LOST: &str = "gateway_bucket_log_lines_lost_total";

/// Describes the metrics to whoever collects them.
pub fn describe() {
    metrics::describe_counter!(REQUESTS, "Requests answered, by operation and class of status.");
    metrics::describe_histogram!(
        REQUEST_SECONDS,
        metrics::Unit::Seconds,
        "Seconds from a request's head to the head of its answer, by operation."
    );
    metrics::describe_gauge!(CONNECTIONS, "Connections open now.");
    metrics::describe_counter!(
        CONNECTIONS_REFUSED,
        "Connections refused because too many were open."
    );
    metrics::describe_counter!(HANDSHAKES_FAILED, "TLS handshakes that failed or took too long.");
    metrics::describe_counter!(
        BUCKET_LOG_LINES_LOST,
        "Lines of buckets' access logs that were not delivered, by reason."
    );
}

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
            counter!(REQUESTS, "operation" => operation, "status" => class),
            histogram!(REQUEST_SECONDS, "operation" => operation),
        );
        count(&new);
        self.0.write().insert((operation, class), new);
    }
}

/// `reason` is `full`, `refused` or `failed`.
pub(crate) fn bucket_log_lines_lost(reason: &'static str, lines: usize) {
    counter!(BUCKET_LOG_LINES_LOST, "reason" => reason).increment(lines as u64);
}

pub(crate) fn connections_changed(by: f64) {
    gauge!(CONNECTIONS).increment(by);
}

pub(crate) fn connection_refused() {
    counter!(CONNECTIONS_REFUSED).increment(1);
}

pub(crate) fn handshake_failed() {
    counter!(HANDSHAKES_FAILED).increment(1);
}

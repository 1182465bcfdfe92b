//! Statistics of one kind of operation: successes with their latencies, and failures by kind.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;

use super::plan::BenchOperation;

/// Significant digits of latencies. With three, a latency is off by at most a thousandth.
const DIGITS: u8 = 3;

/// Statistics of one kind of operation in one cell.
pub(super) struct OperationStats {
    pub(super) operation: BenchOperation,
    /// Latencies of successful operations, in nanoseconds.
    pub(super) latency: Histogram<u64>,
    pub(super) bytes: u64,
    /// Number of keys listed.
    pub(super) entries: u64,
    pub(super) failures: BTreeMap<String, u64>,
    /// Message of the first failure.
    pub(super) first_failure: Option<String>,
    /// Time from the start of the cell to the end of its last operation.
    pub(super) elapsed: Duration,
}

/// A failed operation.
pub(super) struct OperationFailure {
    pub(super) kind: String,
    pub(super) message: String,
}

/// A successful operation.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct OperationOutput {
    pub(super) bytes: u64,
    pub(super) entries: u64,
}

impl OperationStats {
    pub(super) fn new(operation: BenchOperation) -> Self {
        Self {
            operation,
            latency: Histogram::new(DIGITS).expect("three digits are allowed"),
            bytes: 0,
            entries: 0,
            failures: BTreeMap::new(),
            first_failure: None,
            elapsed: Duration::ZERO,
        }
    }

    pub(super) fn record(
        &mut self,
        latency: Duration,
        outcome: Result<OperationOutput, OperationFailure>,
    ) {
        match outcome {
            Ok(done) => {
                // Not `saturating_record`, because it does not let the histogram grow.
                self.latency
                    .record(latency.as_nanos() as u64)
                    .expect("a histogram that grows takes every latency");
                self.bytes += done.bytes;
                self.entries += done.entries;
            }
            Err(failure) => {
                *self.failures.entry(failure.kind).or_default() += 1;
                self.first_failure.get_or_insert(failure.message);
            }
        }
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.latency.add(&other.latency).expect("a histogram that grows takes another");
        self.bytes += other.bytes;
        self.entries += other.entries;
        for (kind, count) in &other.failures {
            *self.failures.entry(kind.clone()).or_default() += count;
        }
        if self.first_failure.is_none() {
            self.first_failure.clone_from(&other.first_failure);
        }
        self.elapsed = self.elapsed.max(other.elapsed);
    }

    /// Returns the number of operations that succeeded.
    pub(super) fn operations(&self) -> u64 {
        self.latency.len()
    }

    pub(super) fn failures(&self) -> u64 {
        self.failures.values().sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_counted_and_kept_out_of_latencies() {
        let mut stats = OperationStats::new(BenchOperation::Get);
        stats.record(Duration::from_millis(2), Ok(OperationOutput { bytes: 10, entries: 0 }));
        stats.record(
            Duration::from_secs(9),
            Err(OperationFailure { kind: "SlowDown".into(), message: "first".into() }),
        );
        let mut other = OperationStats::new(BenchOperation::Get);
        other.record(
            Duration::from_secs(9),
            Err(OperationFailure { kind: "SlowDown".into(), message: "second".into() }),
        );

        stats.merge(&other);
        assert_eq!((stats.operations(), stats.failures(), stats.bytes), (1, 2, 10));
        assert_eq!(stats.first_failure.as_deref(), Some("first"));
        assert!(stats.latency.max() < 3_000_000);
    }
}

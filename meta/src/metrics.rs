//! Every metric of OM, with its meaning.

use std::collections::BTreeMap;

use metrics::{Counter, Gauge, Histogram, counter, gauge, histogram};
use parking_lot::RwLock;
use wire::om::operator::LifecycleCounts;

pub(crate) struct Metrics {
    /// Requests by call.
    requests: RwLock<BTreeMap<&'static str, Counter>>,
    /// Requests that were rejected because of their arguments or the state, such as a missing key.
    pub(crate) rejections: Counter,
    /// Requests that failed, as opposed to being rejected.
    pub(crate) failures: Counter,
    /// Time from command to reply, in seconds: log, sync and apply.
    pub(crate) command_seconds: Histogram,
    /// Buckets that were created through S3.
    pub(crate) buckets_created: Counter,
    /// Blocks handed to SCM for deletion.
    pub(crate) blocks_handed_over: Counter,
    /// Blocks that reconciliation has freed, because no key owns them.
    pub(crate) orphans_freed: Counter,
    /// Freed blocks that have not been passed to SCM yet, counted up to a limit.
    pub(crate) deletion_backlog: Gauge,
    /// What lifecycle rules have removed, by kind.
    expired: [Counter; 4],
    /// Bytes of the objects and versions among them.
    expired_bytes: Counter,
    /// Versions that lifecycle rules have moved to another storage class.
    moved: Counter,
    /// Damaged rows that were found, and rows that workers skip because they need a damaged one.
    pub(crate) damaged_rows: Gauge,
    /// Leases with ids left.
    pub(crate) leases: Gauge,
}

impl Metrics {
    pub(crate) fn new() -> Self {
        Self {
            requests: RwLock::default(),
            rejections: counter!("meta_rejections_total"),
            failures: counter!("meta_failures_total"),
            command_seconds: histogram!("meta_command_seconds"),
            buckets_created: counter!("meta_buckets_created_total"),
            blocks_handed_over: counter!("meta_deletion_blocks_total"),
            orphans_freed: counter!("meta_orphans_freed_total"),
            deletion_backlog: gauge!("meta_deletion_backlog_blocks"),
            expired: ["object", "noncurrent", "lone_marker", "upload"]
                .map(|kind| counter!("meta_lifecycle_removed_total", "kind" => kind)),
            expired_bytes: counter!("meta_lifecycle_removed_bytes_total"),
            moved: counter!("meta_lifecycle_moved_total"),
            damaged_rows: gauge!("meta_damaged_rows"),
            leases: gauge!("meta_leases"),
        }
    }

    /// Counts what lifecycle rules have done.
    pub(crate) fn count_lifecycle(&self, done: &LifecycleCounts) {
        let LifecycleCounts { objects, object_bytes, noncurrent, noncurrent_bytes, .. } = *done;
        let LifecycleCounts { lone_markers, uploads, moved, .. } = *done;
        for (counter, count) in
            self.expired.iter().zip([objects, noncurrent, lone_markers, uploads])
        {
            counter.increment(count);
        }
        self.expired_bytes.increment(object_bytes + noncurrent_bytes);
        self.moved.increment(moved);
    }

    /// Counts a request. The map stays small, because there are only a few call names.
    pub(crate) fn count_request(&self, call: &'static str) {
        if let Some(counter) = self.requests.read().get(call) {
            return counter.increment(1);
        }
        let counter = counter!("meta_requests_total", "call" => call);
        counter.increment(1);
        self.requests.write().insert(call, counter);
    }
}

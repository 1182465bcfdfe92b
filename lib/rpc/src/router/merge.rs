//! Merges the responses of several OM groups into one for the whole store.

use wire::cluster::upgrade::FeatureLevel;
use wire::om::operator::{ClockReport, DamagedRows, LifecycleStatus, OmOverview};
use wire::om::{ClaimedTarget, OmReply, TargetInfo};
use wire::storage::reconcile::{OrphanHold, ReconciliationPass, ReconciliationStatus};

/// A response to which each OM group contributes.
pub trait Merge {
    /// Adds the response of a group with a higher ID.
    fn merge(&mut self, other: Self);
}

impl Merge for OmReply {
    fn merge(&mut self, other: Self) {
        match (self, other) {
            (Self::GetOmOverview(own), Self::GetOmOverview(other)) => own.merge(other),
            (Self::ListDamagedRows(own), Self::ListDamagedRows(other)) => own.merge(other),
            (Self::ListTargets(own), Self::ListTargets(other)) => own.merge(other),
            (Self::GetLifecycle(own), Self::GetLifecycle(other)) => own.merge(other),
            (Self::GetReconciliation(own), Self::GetReconciliation(other)) => own.merge(other),
            (Self::RefreshLocations(own), Self::RefreshLocations(other)) => own.extend(other),
            (Self::ListKeysOfBlocks(own), Self::ListKeysOfBlocks(other)) => own.extend(other),
            (Self::GetFeatureLevel(own), Self::GetFeatureLevel(other)) => own.merge(other),
            (Self::ConfirmRestore(own), Self::ConfirmRestore(other))
            | (Self::OpenStore(own), Self::OpenStore(other)) => *own |= other,
            // The other replies only acknowledge a change.
            _ => {}
        }
    }
}

impl Merge for FeatureLevel {
    fn merge(&mut self, other: Self) {
        *self = other.min(*self);
    }
}

fn earliest(own: Option<u64>, other: Option<u64>) -> Option<u64> {
    own.into_iter().chain(other).min()
}

/// Group 0 knows all volumes and gateways.
impl Merge for OmOverview {
    fn merge(&mut self, other: Self) {
        self.buckets += other.buckets;
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.loans += other.loans;
        self.uploads += other.uploads;
        self.upload_bytes += other.upload_bytes;
        self.snapshot_bytes += other.snapshot_bytes;
        self.abandoned_uploads.add(other.abandoned_uploads);
        self.work_backlog += other.work_backlog;
        self.lifecycle_pass_ms = self.lifecycle_pass_ms.max(other.lifecycle_pass_ms);

        self.deletion_backlog += other.deletion_backlog;
        self.deletion_bytes += other.deletion_bytes;
        self.deletion_oldest_ms = earliest(self.deletion_oldest_ms, other.deletion_oldest_ms);
        self.deletion_newest_ms = self.deletion_newest_ms.max(other.deletion_newest_ms);
        self.delete_grace_ms = self.delete_grace_ms.max(other.delete_grace_ms);

        // Show the clock that needs attention most.
        let urgency = |of: &Self| {
            let ClockReport { seen_ms, floor_ms, retention_ms, .. } = of.clock;
            (of.is_clock_held, seen_ms.or(floor_ms).or(retention_ms).is_some())
        };
        if urgency(&other) > urgency(self) {
            (self.clock, self.is_clock_held) = (other.clock, other.is_clock_held);
        }
    }
}

impl Merge for DamagedRows {
    fn merge(&mut self, other: Self) {
        self.count += other.count;
        self.rows.extend(other.rows);
        if let Some(other) = other.undecryptable {
            let own = self.undecryptable.get_or_insert_default();
            own.rows.extend(other.rows);
            own.has_more |= other.has_more;
            own.is_pending |= other.is_pending;
        }
    }
}

impl Merge for Vec<TargetInfo> {
    fn merge(&mut self, other: Self) {
        for target in other.into_iter().filter(|target| !target.subscriptions.is_empty()) {
            match self.iter_mut().find(|own| own.name == target.name) {
                Some(own) => own.subscriptions.extend(target.subscriptions),
                None => self.push(target),
            }
        }
    }
}

impl Merge for Vec<ClaimedTarget> {
    fn merge(&mut self, other: Self) {
        for target in other {
            match self.iter_mut().find(|own| own.name == target.name) {
                Some(own) => {
                    own.revision = own.revision.max(target.revision);
                    own.subscriptions.extend(target.subscriptions);
                }
                None => self.push(target),
            }
        }
    }
}

impl Merge for LifecycleStatus {
    fn merge(&mut self, other: Self) {
        self.removed.add(&other.removed);
        self.buckets += other.buckets;
        self.waiting += other.waiting;
        self.versions_left += other.versions_left;
        self.left_ms = self.left_ms.max(other.left_ms);
        self.next_ms = earliest(self.next_ms, other.next_ms);
        self.is_clock_held |= other.is_clock_held;
        self.error = self.error.take().or(other.error);
        if self.bucket.is_none() {
            (self.bucket, self.key) = (other.bucket, other.key);
        }
    }
}

impl Merge for ReconciliationStatus {
    fn merge(&mut self, other: Self) {
        self.orphans_freed += other.orphans_freed;
        self.is_running |= other.is_running;
        self.is_paused |= other.is_paused;
        self.is_closed |= other.is_closed;
        self.is_recovered_alone |= other.is_recovered_alone;
        self.affected_buckets.extend(other.affected_buckets);
        self.hold =
            self.hold.into_iter().chain(other.hold).min_by_key(|it| *it != OrphanHold::Restore);
        self.doubt = self.doubt.take().or(other.doubt);

        // A reconciliation pass is complete only if every group has completed one.
        let passes = self.last_pass.take().zip(other.last_pass);
        self.last_pass = passes.map(|(own, other)| ReconciliationPass {
            ended_ms: own.ended_ms.min(other.ended_ms),
            containers: own.containers + other.containers,
            freed: own.freed + other.freed,
            in_use: own.in_use + other.in_use,
            held: own.held + other.held,
            unanswered: own.unanswered + other.unanswered,
        });
    }
}

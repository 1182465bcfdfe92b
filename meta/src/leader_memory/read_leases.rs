//! The writes that gateways are reading, whose blocks must not be erased yet.
//!
//! A gateway renews a *read lease* on each write that it is reading (see `client::read_leases`).
//! Logging the leases would cost a Raft entry for each download, although they matter only if an
//! object is deleted during one. So only the leader knows them, and a new leader erases nothing
//! until the gateways have had the duration of a lease to renew theirs.
//!
//! Only a read that began before a block was freed can need it, so it is at least as old as the
//! grace period when the block is due. Much younger reads get no lease. Otherwise a popular object
//! would forever hold the parts that its upload has discarded, which belong to the same write.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use wire::ids::WriteId;
use wire::om::READ_LEASE_RENEWAL;

use super::steady_ms;

/// The shortest lease in milliseconds. It outlasts a renewal that is late.
const LEASE_MIN_MS: u64 = 3 * READ_LEASE_RENEWAL.as_millis() as u64;

/// Returns for how many milliseconds the blocks of a gateway's reads are kept while it cannot reach
/// the leader. That is two minutes by default. It is less if the grace period is short, because the
/// operator then wants space to be freed soon.
fn outage_ms(grace_ms: u64) -> u64 {
    (grace_ms / 30).clamp(10_000, 120_000).min(grace_ms.saturating_mul(10))
}

/// All times are in milliseconds of the monotonic clock.
pub(crate) struct ReadLeases {
    /// When this replica became the leader.
    since_ms: u64,
    /// When each lease expires. There is an entry for each object with a long read.
    expiries: Mutex<BTreeMap<WriteId, u64>>,
}

impl ReadLeases {
    pub(super) fn new() -> Self {
        Self { since_ms: steady_ms(), expiries: Mutex::default() }
    }

    /// Renews the leases of these writes. Each comes with the age of its oldest read.
    pub(crate) fn renew(&self, writes: &[(WriteId, u64)], grace_ms: u64) {
        let lease_ms = outage_ms(grace_ms).max(LEASE_MIN_MS);
        let expires_ms = steady_ms() + lease_ms;
        // The margin is for the time between a read's lookup and its first byte.
        let old =
            writes.iter().filter(|(_, age_ms)| age_ms.saturating_add(lease_ms) >= grace_ms / 2);
        self.expiries.lock().extend(old.map(|(write_id, _)| (*write_id, expires_ms)));
    }

    /// Whether the gateways have had time to renew the leases of the previous leader.
    pub(crate) fn are_known(&self, grace_ms: u64) -> bool {
        steady_ms().saturating_sub(self.since_ms) >= outage_ms(grace_ms)
    }

    pub(crate) fn covers(&self, write_id: WriteId) -> bool {
        self.expiries.lock().get(&write_id).is_some_and(|expires_ms| *expires_ms > steady_ms())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.expiries.lock().is_empty()
    }

    pub(crate) fn forget_expired(&self) {
        let now_ms = steady_ms();
        self.expiries.lock().retain(|_, expires_ms| *expires_ms > now_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_read_that_may_outlast_the_grace_period_gets_a_lease() {
        const MINUTE_MS: u64 = 60_000;
        for (age, grace, is_covered) in
            [(1, 60, false), (30, 60, true), (0, 1, false), (0, 0, true)]
        {
            let (leases, write_id) = (ReadLeases::new(), WriteId::default());
            leases.renew(&[(write_id, age * MINUTE_MS)], grace * MINUTE_MS);
            assert_eq!(leases.covers(write_id), is_covered, "{age} of {grace} minutes");
        }
    }
}

//! The writes that gateways are reading, whose blocks must not be erased yet.
//!
//! A gateway renews a *read lease* on each write that it is reading (see `client::read_leases`).
//! Logging the leases would cost a Raft entry for each download, although they matter only if an
//! object is deleted during one. So only the leader knows them, and a new leader erases nothing
//! until the gateways have had the duration of a lease to renew theirs.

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
    /// When each lease expires. There is an entry for each large object that was read within the
    /// duration of a lease.
    expiries: Mutex<BTreeMap<WriteId, u64>>,
}

impl ReadLeases {
    pub(super) fn new() -> Self {
        Self { since_ms: steady_ms(), expiries: Mutex::default() }
    }

    pub(crate) fn renew(&self, writes: &[WriteId], grace_ms: u64) {
        let expires_ms = steady_ms() + outage_ms(grace_ms).max(LEASE_MIN_MS);
        self.expiries.lock().extend(writes.iter().map(|write_id| (*write_id, expires_ms)));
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

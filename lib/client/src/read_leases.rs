//! Keeps the data of an object from being erased while it is being read.
//!
//! The blocks of a deleted or overwritten object stay readable for `om.delete_grace`, but a
//! download can take longer. So a gateway regularly sends OM the writes that it is reading, and OM
//! postpones the deletion of their blocks while such a *read lease* lasts. No request waits for
//! that call.
//!
//! A lease lets a client hold space that no quota counts. So it is renewed only while the read
//! makes progress, and has not been slow for a whole day. A read that loses its lease continues
//! until it needs a block that was erased.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use platform::worker::{Progress, Spec, Worker};
use rpc::session::Session;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use wire::ids::{OmGroupId, WriteId};
use wire::om::{READ_LEASE_RENEWAL, READ_LEASES_PER_CALL_MAX, RenewReadLeases};
use wire::status::{Failure, Status};

use crate::error::failure_of;

/// A read without progress for this long has no lease until it continues.
const STALL_MAX: Duration = Duration::from_secs(10 * 60);
/// How long a read of any speed keeps its lease. A fast read cannot save up more than that.
const BASE_DURATION: Duration = Duration::from_secs(24 * 60 * 60);
/// A read keeps its lease for another second for every so many bytes that it has read. So one that
/// averages 1 Mbit/s never loses it.
const BYTES_PER_SECOND_MIN: u64 = 125_000;
/// Interval between checks for new reads while there are any. It limits the rate of calls to OM.
const BUSY_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between iterations without reads. The next read ends it.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// How long an OM group that does not respond can delay the renewals at the others.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The age of the oldest read of each write, in milliseconds.
type ReadAges = BTreeMap<WriteId, u64>;

/// The long reads of a gateway.
pub struct ReadLeases {
    session: Arc<Session>,
    state: Mutex<OpenReads>,
    wakeup: Arc<Notify>,
}

#[derive(Default)]
struct OpenReads {
    by_id: BTreeMap<u64, OpenRead>,
    next_id: u64,
    /// Whether the worker waits for [`ReadLeases::wakeup`].
    is_worker_idle: bool,
}

struct OpenRead {
    group: OmGroupId,
    write_id: WriteId,
    /// The number of bytes read, which the reader updates.
    bytes: Arc<AtomicU64>,
    started: Instant,
    /// The value of `bytes` that the worker saw last, and when it first saw it.
    seen: (u64, Instant),
    /// When the lease ends unless more is read.
    deadline: Instant,
}

impl OpenRead {
    fn new(group: OmGroupId, write_id: WriteId, now: Instant) -> Self {
        let (bytes, deadline) = (Arc::default(), now + BASE_DURATION);
        Self { group, write_id, bytes, started: now, seen: (0, now), deadline }
    }

    fn deserves_lease(&mut self, now: Instant) -> bool {
        let bytes = self.bytes.load(Ordering::Relaxed);
        if bytes > self.seen.0 {
            let earned = bytes / BYTES_PER_SECOND_MIN - self.seen.0 / BYTES_PER_SECOND_MIN;
            self.deadline = (self.deadline + Duration::from_secs(earned)).min(now + BASE_DURATION);
            self.seen = (bytes, now);
        }
        now - self.seen.1 <= STALL_MAX && now <= self.deadline
    }
}

impl ReadLeases {
    pub(crate) fn new(session: Arc<Session>) -> Arc<Self> {
        Arc::new(Self { session, state: Mutex::default(), wakeup: Arc::default() })
    }

    /// Registers a read of a write of this OM group, from byte `start` on.
    pub(crate) fn acquire(
        self: &Arc<Self>,
        group: OmGroupId,
        write_id: WriteId,
        start: u64,
    ) -> ReadLease {
        let read = OpenRead::new(group, write_id, Instant::now());
        let bytes = read.bytes.clone();

        let mut state = self.state.lock();
        let id = state.next_id;
        state.next_id += 1;
        state.by_id.insert(id, read);
        if std::mem::take(&mut state.is_worker_idle) {
            self.wakeup.notify_one();
        }
        ReadLease { leases: self.clone(), id, start, bytes }
    }

    /// Returns the writes whose leases are to be renewed, by OM group.
    fn wanted(&self) -> BTreeMap<OmGroupId, ReadAges> {
        let (mut state, now) = (self.state.lock(), Instant::now());
        state.is_worker_idle = state.by_id.is_empty();

        let mut wanted = BTreeMap::<_, ReadAges>::new();
        for read in state.by_id.values_mut() {
            if read.deserves_lease(now) {
                // The oldest read comes first.
                let age_ms = (now - read.started).as_millis() as u64;
                wanted.entry(read.group).or_default().entry(read.write_id).or_insert(age_ms);
            }
        }
        wanted
    }

    async fn renew(&self, group: OmGroupId, writes: &ReadAges) -> Result<(), Failure> {
        let no_response =
            |_| Failure::new(Status::Retry, format!("metadata group {group} is not responding"));
        for writes in Vec::from_iter(writes.clone()).chunks(READ_LEASES_PER_CALL_MAX) {
            let call = self.session.call(RenewReadLeases { group, writes: writes.to_vec() });
            timeout(CALL_TIMEOUT, call).await.map_err(no_response)?.map_err(failure_of)?;
        }
        Ok(())
    }
}

/// The registration of one read. Dropping it stops the renewals.
pub(crate) struct ReadLease {
    leases: Arc<ReadLeases>,
    id: u64,
    start: u64,
    bytes: Arc<AtomicU64>,
}

impl ReadLease {
    /// Records that the read has reached a byte. Bytes that are read again are not progress.
    pub(crate) fn advance(&self, position: u64) {
        self.bytes.fetch_max(position.saturating_sub(self.start), Ordering::Relaxed);
    }
}

impl Drop for ReadLease {
    fn drop(&mut self) {
        self.leases.state.lock().by_id.remove(&self.id);
    }
}

/// Renews the leases of the reads in progress.
pub struct ReadLeaseRenewal {
    wakeup: Arc<Notify>,
    /// The writes of the last renewal, and when it began.
    renewed: Option<(BTreeMap<OmGroupId, ReadAges>, Instant)>,
}

impl ReadLeaseRenewal {
    /// Creates the worker for these reads.
    pub fn new(leases: &ReadLeases) -> Self {
        Self { wakeup: leases.wakeup.clone(), renewed: None }
    }
}

impl Worker for ReadLeaseRenewal {
    type Owner = ReadLeases;

    fn spec(&self, leases: &ReadLeases) -> Spec {
        let is_idle = leases.state.lock().is_worker_idle;
        let interval = if is_idle { IDLE_INTERVAL } else { BUSY_INTERVAL };
        Spec {
            essential: Some("long downloads of deleted or overwritten objects would fail"),
            is_quiet: true,
            ..Spec::new("read-leases", "leases", interval)
        }
    }

    async fn run_once(&mut self, leases: &Arc<ReadLeases>) -> Result<Progress, Failure> {
        let (wanted, now) = (leases.wanted(), Instant::now());
        let is_fresh = self.renewed.as_ref().is_some_and(|(renewed, at)| {
            now - *at < READ_LEASE_RENEWAL
                && wanted.iter().all(|(group, writes)| {
                    renewed.get(group).is_some_and(|it| writes.keys().all(|id| it.contains_key(id)))
                })
        });
        if is_fresh {
            return Ok(Progress::done(0));
        }

        let renewals = wanted.iter().map(|(group, writes)| leases.renew(*group, writes));
        join_all(renewals).await.into_iter().collect::<Result<(), _>>()?;
        let count = wanted.values().map(|writes| writes.len() as u64).sum();
        self.renewed = Some((wanted, now));
        Ok(Progress::done(count))
    }

    fn wake_signal(&self) -> Option<&Notify> {
        Some(&self.wakeup)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// Returns after how many minutes a read first lacks a lease, within a month.
    fn minutes_leased(bytes_at: impl Fn(u64) -> u64) -> Option<u64> {
        let started = Instant::now();
        let mut read = OpenRead::new(OmGroupId::FIRST, WriteId::default(), started);
        (0..30 * 24 * 60).find(|minute| {
            read.bytes.store(bytes_at(*minute), Ordering::Relaxed);
            !read.deserves_lease(started + MINUTE * *minute as u32)
        })
    }

    #[test]
    fn a_read_at_the_minimum_speed_keeps_its_lease() {
        assert_eq!(minutes_leased(|minute| minute * 60 * BYTES_PER_SECOND_MIN), None);
    }

    #[test]
    fn a_trickle_loses_its_lease_after_a_day() {
        assert_eq!(minutes_leased(|minute| minute), Some(24 * 60 + 1));
    }

    #[test]
    fn a_fast_start_buys_a_trickle_no_more_than_a_day() {
        assert_eq!(minutes_leased(|minute| (minute.min(5) << 40) + minute), Some(24 * 60 + 6));
    }

    #[test]
    fn a_stalled_read_loses_its_lease_however_fast_it_was() {
        assert_eq!(minutes_leased(|minute| minute.min(5) << 30), Some(16));
    }
}

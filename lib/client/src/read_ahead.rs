//! Chooses how many erasure-coded blocks a download reads at the same time.
//!
//! The pieces of a block come from several datanodes, each over a connection that is idle most of
//! the time and therefore has a small congestion window. A block takes about ten round trips, however
//! fast the links are. In a data centre that is a few milliseconds, and three blocks in flight
//! saturate the CPU or the disks. With a round trip of 20 ms, three blocks of 8 MiB limit a download
//! to about 110 MiB/s on an idle network.
//!
//! More blocks in flight help only in that case. If the links, the disks or the CPU are the limit,
//! they only lengthen queues and use memory. As in TCP Vegas, the two cases are told apart by
//! comparing the time of a transfer with the round-trip time of an unloaded path. The depth grows
//! while blocks arrive within a few round trips, and shrinks when they queue.
//!
//! The round-trip time is that of the quickest recent call. If every call to a node waits for a disk,
//! it includes that wait, and the depth may grow without need. The caller's memory budget bounds the
//! cost of this error.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

/// The number of blocks in flight where latency is not the limit.
pub(crate) const DEPTH_MIN: u64 = 3;
/// The maximum number of blocks in flight.
pub(crate) const DEPTH_MAX: u64 = 8;
/// A block that arrives within this many round trips was limited by latency. Slow start needs about
/// eight for a piece of 2 MiB, and a new TLS connection three more.
const LATENCY_BOUND_ROUND_TRIPS: u32 = 16;
/// A block that takes more than this many round trips has waited in a queue.
const QUEUED_ROUND_TRIPS: u32 = 32;
/// Shorter reads are not counted, because they are quick even on a slow link.
const SAMPLE_BYTES_MIN: u64 = 4 << 20;
/// New round-trip samples replace those older than two such periods, because routes change.
const ROUND_TRIP_PERIOD: Duration = Duration::from_secs(5);

/// The number of coded blocks that a download should have in flight. All downloads of a gateway
/// share it, because they share the network, and most are too short to find it themselves.
pub(crate) struct ReadAheadDepth(AtomicU64);

impl ReadAheadDepth {
    pub(crate) fn new() -> Self {
        Self(AtomicU64::new(DEPTH_MIN))
    }

    pub(crate) fn blocks(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Records that `bytes` of a block arrived after `elapsed`, from datanodes that are `round_trip`
    /// away.
    pub(crate) fn record(&self, bytes: u64, elapsed: Duration, round_trip: Duration) {
        if bytes < SAMPLE_BYTES_MIN {
            return;
        }

        // A concurrent update may be lost, which only delays the change by one block.
        let mut depth = self.blocks();
        if elapsed < round_trip * LATENCY_BOUND_ROUND_TRIPS {
            depth += 1;
        } else if elapsed > round_trip * QUEUED_ROUND_TRIPS {
            depth -= 1;
        }
        self.0.store(depth.clamp(DEPTH_MIN, DEPTH_MAX), Ordering::Relaxed);
    }
}

/// Estimates the round-trip time to a peer as the duration of the quickest recent call.
#[derive(Default)]
pub(crate) struct RoundTrip {
    /// The start of the current period, and its quickest call.
    current: Option<(Instant, Duration)>,
    /// The quickest call of the period before. Without it, one slow call at the start of a period
    /// would become the estimate.
    previous: Option<Duration>,
}

impl RoundTrip {
    /// Records a call that began at `started` and was answered at `now`.
    pub(crate) fn record(&mut self, started: Instant, now: Instant) {
        let elapsed = now - started;
        match &mut self.current {
            Some((since, quickest)) if now - *since < ROUND_TRIP_PERIOD => {
                *quickest = elapsed.min(*quickest);
            }
            current => {
                self.previous = current.replace((now, elapsed)).map(|(_, quickest)| quickest);
            }
        }
    }

    /// Returns the estimate, or zero if no call has been answered yet.
    pub(crate) fn estimate(&self) -> Duration {
        let current = self.current.map(|(_, quickest)| quickest);
        current.into_iter().chain(self.previous).min().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: u64 = 8 << 20;

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    /// Returns the depth after many blocks over a path that moves `mib_per_second`, and on which a
    /// block takes at least ten round trips.
    fn settled_depth(depth: &ReadAheadDepth, round_trip: Duration, mib_per_second: u64) -> u64 {
        for _ in 0..50 {
            let transfer = ms(depth.blocks() * (BLOCK >> 20) * 1000 / mib_per_second);
            depth.record(BLOCK, transfer.max(10 * round_trip), round_trip);
        }
        depth.blocks()
    }

    #[test]
    fn the_depth_grows_only_while_latency_is_the_limit() {
        let depth = ReadAheadDepth::new();
        assert_eq!(settled_depth(&depth, Duration::from_micros(200), 1000), DEPTH_MIN);
        assert_eq!(settled_depth(&depth, ms(20), 25), DEPTH_MIN);
        assert_eq!(settled_depth(&depth, ms(20), 110), 5);
        assert_eq!(settled_depth(&depth, ms(20), 1000), DEPTH_MAX);

        // The link becomes congested.
        assert_eq!(settled_depth(&depth, ms(20), 25), DEPTH_MIN);
    }

    #[test]
    fn short_reads_do_not_change_the_depth() {
        let depth = ReadAheadDepth::new();
        depth.record(64 << 10, ms(25), ms(20));
        assert_eq!(depth.blocks(), DEPTH_MIN);
    }

    #[test]
    fn the_round_trip_ignores_slow_calls_and_follows_a_new_route() {
        let (mut round_trip, start) = (RoundTrip::default(), Instant::now());
        assert_eq!(round_trip.estimate(), Duration::ZERO);
        let mut call = |at_second, millis| {
            let started = start + Duration::from_secs(at_second);
            round_trip.record(started, started + ms(millis));
            round_trip.estimate()
        };

        assert_eq!(call(0, 9), ms(9));
        assert_eq!(call(1, 1), ms(1));
        assert_eq!(call(6, 900), ms(1));
        assert_eq!(call(7, 20), ms(1));
        assert_eq!(call(12, 30), ms(20));
    }
}

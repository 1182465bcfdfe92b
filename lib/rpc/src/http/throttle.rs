//! Rate-limits wrong signatures per pair of client address and access key, to prevent brute-force
//! attacks on secrets.
//!
//! All ports of a process share one [`Throttle`]. A pair's first wrong signature starts a
//! one-minute window. After 100 failures, all the pair's requests are rejected until the window
//! ends. That includes correctly signed ones, because the response would otherwise still reveal a
//! correct guess. A failure in the web console counts as 10, and an IPv6 /64 as one address.
//!
//! Only guesses count. A signature that proves the secret is not one, even if its request is
//! rejected because it was meant for another method or port.
//!
//! Invariants:
//! * A failure is counted before the caller can act on it. So neither parallel connections nor an
//!   early disconnect gain extra guesses.
//! * No counter is dropped before its window ends. When the table is full, new pairs share a fixed
//!   number of counters.
//! * While no pair is throttled, a correct signature takes no lock and reads no clock.
//!
//! Calls between nodes, which are signed with the cluster key, are not throttled. That key's 256
//! random bits cannot be guessed, and an attacker on a node's host could otherwise get that node
//! locked out.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use wire::clock;

use super::pending::network_of;

/// How long wrong signatures are counted together, in milliseconds.
const WINDOW_MS: u64 = 60_000;
/// Maximum number of wrong signatures of a pair in a window. Test suites of S3 send some dozens on
/// purpose.
const FAILURES_MAX: u32 = 100;
/// Number of wrong signatures that a wrong secret in the console counts for. People need fewer
/// attempts than programs.
const CONSOLE_WEIGHT: u32 = 10;
/// Maximum number of pairs with a counter of their own. Access keys that do not exist may take only
/// half of them.
const PAIRS_MAX: usize = 32_768;
/// Number of counters that further pairs share.
const SHARED_COUNTERS: u64 = 16_384;

/// Where a signature came from. The admin API expects it among the extensions of a request.
#[derive(Debug, Clone, Copy, Default)]
pub struct ClientOrigin {
    /// The client's address as a trusted proxy reports it, or else the other end of the connection.
    pub address: Option<IpAddr>,
    /// Whether a person typed the secret into the web console.
    pub is_console: bool,
}

/// The error for a client address and access key that have sent too many wrong signatures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "too many wrong signatures for this access key came from your address; check the secret and \
     wait a minute"
)]
pub struct Throttled {
    /// Seconds until the window ends.
    pub retry_after_s: u64,
}

/// The counts of recent wrong signatures.
#[derive(Debug, Default)]
pub struct Throttle {
    /// Randomly keyed, so that an attacker cannot choose a pair that collides with a victim's.
    hasher: RandomState,
    /// Whether any counter is at the limit.
    is_active: AtomicBool,
    counters: Mutex<FailureCounters>,
}

/// The authentication of one request. It counts as one wrong signature at most.
#[derive(Debug)]
pub struct AuthAttempt<'a> {
    throttle: &'a Throttle,
    sender: ClientOrigin,
    access_key: &'a str,
    /// The window in which this attempt was counted.
    counted: Option<ThrottleWindow>,
}

#[derive(Debug, Default)]
struct FailureCounters {
    /// By the hash of a pair, or by the number of a shared counter.
    by_id: HashMap<u64, FailureCounter>,
    /// The window of each counter, in the order in which they end.
    windows: VecDeque<ThrottleWindow>,
    /// The end of the last window in which the limit was reached.
    throttled_until_ms: u64,
}

#[derive(Debug)]
struct FailureCounter {
    window: ThrottleWindow,
    failures: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ThrottleWindow {
    id: u64,
    end_ms: u64,
}

impl Throttle {
    /// Starts authenticating a request. Rejects a throttled pair before any work is done for it.
    pub fn begin<'a>(
        &'a self,
        sender: ClientOrigin,
        access_key: &'a str,
    ) -> Result<AuthAttempt<'a>, Throttled> {
        let attempt = AuthAttempt { throttle: self, sender, access_key, counted: None };
        attempt.check().map(|()| attempt)
    }

    /// Runs `work` with the counters whose windows are open, and the time.
    fn with_counters<T>(&self, work: impl FnOnce(&mut FailureCounters, u64) -> T) -> T {
        let mut counters = self.counters.lock();
        let now_ms = clock::steady_ns() / 1_000_000;
        counters.expire(now_ms);

        let outcome = work(&mut counters, now_ms);
        self.is_active.store(now_ms < counters.throttled_until_ms, Ordering::Release);
        outcome
    }
}

impl AuthAttempt<'_> {
    /// Records the result of a signature check, and returns it unless the pair is now throttled.
    /// Call this before the next `await`. If a second check with a newer key succeeds, the earlier
    /// failure is refunded.
    pub fn record<T, E>(&mut self, compared: Result<T, E>) -> Result<Result<T, E>, Throttled> {
        match (compared.is_ok(), self.counted) {
            (true, None) => self.check()?,
            (false, None) => self.count(true)?,
            (true, Some(window)) => {
                self.throttle.with_counters(|counters, _| counters.refund(window, self.weight()));
                self.counted = None;
            }
            (false, Some(_)) => {}
        }
        Ok(compared)
    }

    /// Like [`Self::record`], but does not count a failure if `is_secret_right` says that the
    /// signature was made with the right secret for another request.
    pub fn record_unless<T, E>(
        &mut self,
        compared: Result<T, E>,
        is_secret_right: impl FnOnce() -> bool,
    ) -> Result<Result<T, E>, Throttled> {
        let is_guess = compared.is_err() && !is_secret_right();
        self.record(if is_guess { Err(()) } else { Ok(()) }).map(|_| compared)
    }

    /// Records that the access key does not exist.
    pub fn record_unknown_key(mut self) -> Result<(), Throttled> {
        if self.counted.is_none() { self.count(false) } else { Ok(()) }
    }

    fn check(&self) -> Result<(), Throttled> {
        if !self.throttle.is_active.load(Ordering::Acquire) {
            return Ok(());
        }
        let pair = self.pair();
        self.throttle.with_counters(|counters, now_ms| counters.check(pair, now_ms))
    }

    fn count(&mut self, is_known: bool) -> Result<(), Throttled> {
        let (pair, weight) = (self.pair(), self.weight());
        let (counted, is_last) = self.throttle.with_counters(|counters, now_ms| {
            counters.check(pair, now_ms)?;
            let counted = counters.count(pair, weight, is_known, now_ms);
            Ok((counted, counters.check(pair, now_ms).is_err()))
        })?;
        self.counted = counted;

        // An unknown access key is not logged, because it may be a secret that was typed into the
        // wrong field.
        if is_last && is_known {
            let address = self.sender.address.map(tracing::field::display);
            tracing::warn!(
                address,
                access_key = self.access_key,
                "throttled a client after too many wrong signatures"
            );
        }
        Ok(())
    }

    fn pair(&self) -> u64 {
        self.throttle.hasher.hash_one((self.sender.address.map(network_of), self.access_key))
    }

    fn weight(&self) -> u32 {
        if self.sender.is_console { CONSOLE_WEIGHT } else { 1 }
    }
}

impl FailureCounters {
    fn expire(&mut self, now_ms: u64) {
        while let Some(window) = self.windows.front().filter(|window| window.end_ms <= now_ms) {
            self.by_id.remove(&window.id);
            self.windows.pop_front();
        }
    }

    fn find(&self, pair: u64) -> Option<&FailureCounter> {
        self.by_id.get(&pair).or_else(|| self.by_id.get(&(pair % SHARED_COUNTERS)))
    }

    fn check(&self, pair: u64, now_ms: u64) -> Result<(), Throttled> {
        match self.find(pair) {
            Some(counter) if counter.failures >= FAILURES_MAX => Err(Throttled {
                retry_after_s: counter.window.end_ms.saturating_sub(now_ms).div_ceil(1000),
            }),
            _ => Ok(()),
        }
    }

    /// Counts a failure and returns its window. An unknown access key has no secret to protect, and
    /// an attacker can invent any number of them. So it may use only half of the table, and never a
    /// shared counter.
    fn count(
        &mut self,
        pair: u64,
        weight: u32,
        is_known: bool,
        now_ms: u64,
    ) -> Option<ThrottleWindow> {
        let pairs_max = if is_known { PAIRS_MAX } else { PAIRS_MAX / 2 };
        let id = match self.find(pair) {
            Some(counter) => counter.window.id,
            None if self.by_id.len() < pairs_max => pair,
            None => pair % SHARED_COUNTERS,
        };
        if id != pair && !is_known {
            return None;
        }

        let counter = self.by_id.entry(id).or_insert_with(|| {
            let window = ThrottleWindow { id, end_ms: now_ms + WINDOW_MS };
            self.windows.push_back(window);
            FailureCounter { window, failures: 0 }
        });
        counter.failures += weight;
        if counter.failures >= FAILURES_MAX {
            self.throttled_until_ms = self.throttled_until_ms.max(counter.window.end_ms);
        }
        Some(counter.window)
    }

    fn refund(&mut self, window: ThrottleWindow, weight: u32) {
        if let Some(counter) =
            self.by_id.get_mut(&window.id).filter(|counter| counter.window == window)
        {
            counter.failures -= weight;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RIGHT: Result<(), ()> = Ok(());
    const WRONG: Result<(), ()> = Err(());
    /// The hash of a pair that is not the number of a shared counter.
    const PAIR: u64 = 1 << 40;

    fn from(address: &str) -> ClientOrigin {
        ClientOrigin { address: Some(address.parse().unwrap()), is_console: false }
    }

    #[test]
    fn attempts_that_began_together_get_no_more_guesses() {
        let throttle = Throttle::default();
        let begin = || throttle.begin(from("2001:db8::1"), "a").unwrap();
        let mut lucky = begin();
        let mut attempts: Vec<_> = (0..3 * FAILURES_MAX).map(|_| begin()).collect();

        let answered = attempts.iter_mut().filter_map(|attempt| attempt.record(WRONG).ok()).count();
        assert_eq!(answered, FAILURES_MAX as usize);
        assert!(lucky.record(RIGHT).is_err());
        assert!(throttle.begin(from("2001:db8::2"), "a").is_err(), "the same network");
        assert!(throttle.begin(from("2001:db8::1"), "b").is_ok());
        assert!(throttle.begin(from("2001:db8:1::1"), "a").is_ok());
    }

    #[test]
    fn an_outdated_key_counts_nothing_and_a_right_signature_resets_nothing() {
        let throttle = Throttle::default();
        let begin = || throttle.begin(from("192.0.2.1"), "a");
        for _ in 0..FAILURES_MAX {
            for comparisons in [&[RIGHT][..], &[WRONG, RIGHT], &[WRONG, WRONG]] {
                let mut attempt = begin().unwrap();
                for compared in comparisons {
                    assert_eq!(attempt.record(*compared), Ok(*compared));
                }
            }
        }
        assert!(begin().is_err());
    }

    #[test]
    fn a_flood_frees_nobody_before_the_window_ends() {
        let mut counters = FailureCounters::default();
        counters.count(PAIR, FAILURES_MAX, true, 0);
        let flood = PAIR + 1..PAIR + 2 * PAIRS_MAX as u64;

        for pair in flood.clone() {
            counters.count(PAIR + pair, FAILURES_MAX, false, 0);
        }
        assert_eq!(counters.by_id.len(), PAIRS_MAX / 2);
        for pair in flood {
            assert_eq!(counters.check(pair, 0), Ok(()), "other pairs are not affected");
            counters.count(pair, 1, true, 0);
        }
        assert_eq!(counters.by_id.len(), PAIRS_MAX + SHARED_COUNTERS as usize);
        counters.count(3 * PAIR, FAILURES_MAX, true, 0);
        assert!(counters.check(3 * PAIR, 0).is_err(), "a full table still counts");

        counters.expire(WINDOW_MS - 1);
        assert_eq!(counters.check(PAIR, WINDOW_MS - 1), Err(Throttled { retry_after_s: 1 }));
        counters.expire(WINDOW_MS);
        assert!(counters.by_id.is_empty() && counters.windows.is_empty());
    }
}

//! Decides whether and when a failed request is sent again.
//!
//! An error is retried a few times. A server that throttles is working, however, and AWS can take
//! minutes to scale up for a new load, so that is retried for a time instead.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use tokio::time::Instant;

use crate::error::Error;

/// Delay before the first retry. It doubles with each further one.
const DELAY_MIN: Duration = Duration::from_millis(100);
/// The longest delay, before jitter.
const DELAY_MAX: Duration = Duration::from_secs(5);
/// Maximum number of times that a request changes its form (see `quirks`).
const ADAPTATIONS_MAX: u32 = 5;

/// The retries that one request has left.
pub struct Retries {
    delays: ExponentialBackoff,
    attempts_left: u32,
    adaptations_left: u32,
    patience: Duration,
    throttled_since: Option<Instant>,
}

impl Retries {
    pub(crate) fn new(attempts: u32, patience: Duration) -> Self {
        let delays = ExponentialBuilder::default().with_min_delay(DELAY_MIN);
        Self {
            delays: delays.with_max_delay(DELAY_MAX).with_jitter().without_max_times().build(),
            attempts_left: attempts.saturating_sub(1),
            adaptations_left: ADAPTATIONS_MAX,
            patience,
            throttled_since: None,
        }
    }

    /// Waits for the next attempt. Returns false if there is none. `is_idempotent` tells that
    /// repeating a request that may have arrived does no harm.
    pub async fn wait_after(&mut self, error: &Error, is_idempotent: bool) -> bool {
        let response = error.s3();
        if response.is_some_and(|it| it.is_adapted_to) && self.adaptations_left > 0 {
            self.adaptations_left -= 1;
            return true;
        }

        let mut delay = self.delays.next().unwrap_or(DELAY_MAX);
        let since =
            error.is_throttling().then(|| *self.throttled_since.get_or_insert_with(Instant::now));
        let time_left =
            since.map_or(Duration::ZERO, |it| self.patience.saturating_sub(it.elapsed()));
        if !time_left.is_zero() {
            let asked = response.and_then(|it| it.retry_after).unwrap_or_default();
            delay = delay.max(asked).min(time_left);
        } else if error.is_retryable(is_idempotent) && self.attempts_left > 0 {
            self.attempts_left -= 1;
        } else {
            return false;
        }
        tokio::time::sleep(delay).await;
        true
    }
}

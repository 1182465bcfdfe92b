//! Measures elapsed time and waits for conditions.
//!
//! Nothing here waits for a fixed time: `wait_until` waits for a condition and gives up at a
//! deadline.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// Measures the time since its start.
#[derive(Debug, Clone, Copy)]
pub struct Stopwatch(Instant);

impl Stopwatch {
    /// Starts the stopwatch.
    #[expect(
        clippy::disallowed_methods,
        reason = "a build tool measures; nothing here is replayed"
    )]
    pub fn start() -> Self {
        Self(Instant::now())
    }

    /// Returns the time since the start.
    pub fn elapsed(&self) -> Duration {
        self.0.elapsed()
    }
}

/// Calls `poll` again and again until it returns an answer. After `deadline` it fails with an error
/// that names `what`.
pub fn wait_until<T>(
    what: &str,
    deadline: Duration,
    poll: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    /// Time between two calls. Short compared with what is measured, long compared with the cost of
    /// asking.
    const PAUSE: Duration = Duration::from_millis(5);
    wait_until_every(PAUSE, what, deadline, poll)
}

/// Like `wait_until`, for calls that cost more. `pause` is the time between two calls.
pub fn wait_until_every<T>(
    pause: Duration,
    what: &str,
    deadline: Duration,
    mut poll: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let watch = Stopwatch::start();
    loop {
        if let Some(value) = poll()? {
            return Ok(value);
        }
        if watch.elapsed() > deadline {
            bail!("{what}: not within {deadline:?}");
        }
        std::thread::park_timeout(pause);
    }
}

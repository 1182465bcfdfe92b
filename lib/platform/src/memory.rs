//! Gives memory that was freed back to the system.
//!
//! glibc's allocator keeps freed pages if there is a used page above them. After many simultaneous
//! clients, that can be several times the memory that the process needs. For example, 4,000
//! unfinished request heads leave 300 MiB, of which 1 MiB is in use. The allocator returns such
//! pages when it is asked to.
//!
//! Not here: limits on memory (the gateway has one for bodies, and one for connections).

use std::sync::Arc;
use std::time::Duration;

use wire::status::Failure;

use crate::machine::is_simulated;
use crate::task;
use crate::worker::{Progress, Spec, Worker, Workers};

/// How often the size of the process is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The longest pause between checks. The pause grows while almost no memory can be returned.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(300);
/// The allocator is asked only if the process is this many bytes larger than its smallest size so
/// far. Asking keeps other threads from allocating memory for some milliseconds.
const TRIM_THRESHOLD_BYTES: u64 = 64 << 20;

/// Starts a worker that regularly makes the allocator return unused memory.
pub fn start_trimming(workers: &Arc<Workers>) {
    workers.start(workers, Trim { smallest_bytes: resident_bytes(), interval: CHECK_INTERVAL });
}

struct Trim {
    /// The smallest size of the process so far.
    smallest_bytes: u64,
    interval: Duration,
}

impl Worker for Trim {
    type Owner = Workers;

    fn spec(&self, _: &Workers) -> Spec {
        Spec { rests_first: true, ..Spec::new("memory-trim", "bytes", self.interval) }
    }

    async fn turn(&mut self, _: &Arc<Workers>) -> Result<Progress, Failure> {
        let before = resident_bytes();
        let has_grown = before > self.smallest_bytes + TRIM_THRESHOLD_BYTES;
        if has_grown {
            // This fails only while the runtime shuts down.
            let _ = task::spawn_blocking(trim).await;
        }

        let after = resident_bytes();
        let returned = before.saturating_sub(after);
        let is_in_use = has_grown && returned < TRIM_THRESHOLD_BYTES / 4;
        self.interval =
            if is_in_use { (self.interval * 2).min(CHECK_INTERVAL_MAX) } else { CHECK_INTERVAL };
        self.smallest_bytes = self.smallest_bytes.min(after);
        Ok(Progress::done(returned))
    }
}

/// Returns the memory in bytes that this process may use, or `u64::MAX` if the system does not tell.
pub fn limit_bytes() -> u64 {
    if is_simulated() {
        return u64::MAX;
    }
    Some(*crate::read_ahead::MEMORY).filter(|bytes| *bytes > 0).unwrap_or(u64::MAX)
}

/// Returns the memory that this process uses in bytes, or 0 if the system does not tell.
fn resident_bytes() -> u64 {
    if is_simulated() {
        return 0;
    }
    crate::system::ProcessUsage::own().map_or(0, |usage| usage.resident_bytes)
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn trim() {
    allocator::malloc_trim(0);
}

/// Other allocators return memory by themselves or not at all.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
fn trim() {}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[expect(
    unsafe_code,
    reason = "the standard library has no name for this function of the C library"
)]
mod allocator {
    // SAFETY: the signature is glibc's. The function takes no pointer, and locks
    // the allocator while it works.
    unsafe extern "C" {
        /// Returns every free page to the system. Keeps `pad` bytes at the top of the
        /// heap. Returns 1 if it returned any.
        pub(super) safe fn malloc_trim(pad: usize) -> std::ffi::c_int;
    }
}

#[cfg(all(test, target_os = "linux", target_env = "gnu"))]
mod tests {
    use super::*;

    #[test]
    fn pages_below_one_in_use_are_given_back() {
        // Each block is small enough to come from the heap, and is followed by a small one that
        // stays.
        let mut held: Vec<(Vec<u8>, Vec<u8>)> =
            (0..3000).map(|_| (vec![1; 60_000], vec![1; 100])).collect();
        let full = resident_bytes();
        for (large, _) in &mut held {
            *large = Vec::new();
        }
        trim();
        let after = resident_bytes();
        assert!(full > 150 << 20 && after + (120 << 20) < full, "{full} bytes, {after} after");
    }
}

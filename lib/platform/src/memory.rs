//! The allocator of the process, and the limit of its memory.
//!
//! Uploads and downloads allocate and free buffers of hundreds of KiB at a high rate, often on
//! different threads. glibc's allocator returns such buffers to the kernel immediately, so each new
//! one takes page faults. Yet it keeps small free blocks forever if a used one lies above them.
//! mimalloc reuses free memory for some seconds, and then returns it. It has no thread of its own,
//! so a server that becomes idle after a burst would keep that memory. A worker prevents this.
//! Other systems than Linux are only for development, and keep their own allocator.
//!
//! Not here: budgets for requests, which the gateway enforces.

use std::sync::Arc;
use std::time::Duration;

use wire::status::Failure;

use crate::machine::is_simulated;
use crate::task;
use crate::worker::{Progress, Spec, Worker, Workers};

/// How often the allocator is asked to return free memory.
const TRIM_INTERVAL: Duration = Duration::from_secs(10);

// It is declared in this crate because the binary's own crate is not optimized.
#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Starts a worker that regularly makes the allocator return unused memory.
pub fn start_trimming(workers: &Arc<Workers>) {
    workers.start(workers, Trim);
}

struct Trim;

impl Worker for Trim {
    type Owner = Workers;

    fn spec(&self, _: &Workers) -> Spec {
        Spec { rests_first: true, ..Spec::new("memory-trim", "bytes", TRIM_INTERVAL) }
    }

    async fn turn(&mut self, _: &Arc<Workers>) -> Result<Progress, Failure> {
        if is_simulated() {
            return Ok(Progress::done(0));
        }
        let before = resident_bytes();
        // This fails only while the runtime shuts down.
        let _ = task::spawn_blocking(trim).await;
        Ok(Progress::done(before.saturating_sub(resident_bytes())))
    }
}

/// Returns the pages to the kernel that have been free for some seconds.
fn trim() {
    #[cfg(target_os = "linux")]
    mimalloc::collect(false);
}

fn resident_bytes() -> u64 {
    crate::system::ProcessUsage::own().map_or(0, |usage| usage.resident_bytes)
}

/// Returns the memory in bytes that this process may use, or `u64::MAX` if the system does not tell.
pub fn limit_bytes() -> u64 {
    if is_simulated() {
        return u64::MAX;
    }
    Some(*crate::read_ahead::MEMORY).filter(|bytes| *bytes > 0).unwrap_or(u64::MAX)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn free_pages_between_used_ones_are_returned() {
        let mut held: Vec<(Vec<u8>, Vec<u8>)> =
            (0..3000).map(|_| (vec![1; 60_000], vec![1; 100])).collect();
        let full = resident_bytes();
        assert!(full > 150 << 20, "{full} bytes");
        held.iter_mut().for_each(|(large, _)| *large = Vec::new());

        let is_returned = (0..300).any(|_| {
            std::thread::sleep(Duration::from_millis(100));
            std::thread::spawn(trim).join().unwrap();
            resident_bytes() + (120 << 20) < full
        });
        assert!(is_returned, "{full} bytes, {} after", resident_bytes());
    }
}

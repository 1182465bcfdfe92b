//! The allocator of the process.
//!
//! Uploads and downloads allocate and free buffers of hundreds of KiB at a high rate, often on
//! different threads. glibc's allocator returns such buffers to the kernel immediately, so each new
//! one takes page faults. Yet it keeps small free blocks forever if a used one lies above them.
//! mimalloc reuses free memory for some seconds, and then returns it. It has no thread of its own,
//! so a server that becomes idle after a burst would keep that memory. A worker prevents this (see
//! `memory`).
//!
//! Each thread also owns pages for every block size that it has used. When another thread frees
//! their blocks, as happens with the result of a blocking task, the pages stay with their owner
//! until it collects them. mimalloc does that only after many allocations, which a blocking thread
//! takes long to reach. A busy server has around a hundred such threads, and their empty pages
//! would double its memory. So they collect after a task.
//!
//! Other systems than Linux are only for development, and keep their own allocator.

use std::cell::Cell;

/// Minimum time between two releases of one thread's empty pages, in nanoseconds. Releasing them
/// after every task saved no more memory under mixed load.
pub(crate) const THREAD_TRIM_INTERVAL_NS: u64 = 250_000_000;

// It is declared in this crate because the binary's own crate is not optimized.
#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Releases the empty pages of this thread, unless it has done so recently.
pub(crate) fn trim_thread() {
    thread_local! {
        static NEXT_TRIM_NS: Cell<u64> = const { Cell::new(0) };
    }

    let now_ns = wire::clock::steady_ns();
    if now_ns >= NEXT_TRIM_NS.get() {
        NEXT_TRIM_NS.set(now_ns + THREAD_TRIM_INTERVAL_NS);
        trim();
    }
}

/// Releases the empty pages of this thread to the others, and returns the pages to the kernel that
/// have been free for some seconds.
pub(crate) fn trim() {
    #[cfg(target_os = "linux")]
    mimalloc::collect(false);
}

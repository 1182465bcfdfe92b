//! Ends the process when it must not go on: after a failed sync, or when an invariant is broken.
//!
//! In production no destructor runs. In the simulator only the process of the current machine ends.
//! None of its tasks is polled again, what it did not sync may be lost, and the simulator gets the
//! reason.

use std::panic;
use std::sync::OnceLock;

use crate::machine::{Aborted, Machine, is_simulated};
use crate::scope;

static RESTART: OnceLock<fn()> = OnceLock::new();

/// Ends the process, or only the [bulkhead](crate::bulkhead) that is running.
pub fn abort(why: &str) -> ! {
    let Some(scope) = scope::current() else { crash(why) };
    scope.stop(why);
    if is_simulated() {
        panic::resume_unwind(Box::new(Aborted));
    }
    loop {
        std::thread::park();
    }
}

/// Like [`abort`], but a bulkhead's thread unwinds as soon as its [fence](crate::fence) is released,
/// so that a disk that keeps failing and returning leaks no threads and caches.
///
/// Do not call it below code that holds a `std::sync::Mutex`, such as redb. Unwinding would poison
/// the mutex, and a destructor that then panics would end the process.
pub fn abort_and_unwind(why: &str) -> ! {
    if let Some(scope) = scope::current().filter(|_| !is_simulated() && !std::thread::panicking())
        && let Some(fence) = &scope.fence
    {
        scope.stop(why);
        fence.wait_until_released();
        panic::resume_unwind(Box::new(Aborted));
    }
    abort(why)
}

/// Ends the process, even from inside a bulkhead.
pub fn crash(why: &str) -> ! {
    if !is_simulated() {
        std::process::abort();
    }
    Machine::current().kill(why);
    panic::resume_unwind(Box::new(Aborted))
}

/// Sets how [`restart`] replaces the process by a new run of its program. The function returns only
/// if it cannot do that. Only the program itself may decide this, so no library calls it.
pub fn set_restart(execute: fn()) {
    let _ = RESTART.set(execute);
}

/// Ends the process like [`abort`], because its next start can repair what is wrong. If the program
/// has called [`set_restart`], that start follows at once. A bulkhead that has stopped only stays so.
pub fn restart(why: &str) -> ! {
    if scope::check_running().is_err() {
        abort(why);
    }
    if is_simulated() {
        crash(why);
    }
    if let Some(execute) = RESTART.get() {
        execute();
    }
    abort(why)
}

/// Ends the process if the thread that holds this panics. A server that lost only
/// one thread would answer nothing. This does not apply once the thread's disk has been released.
#[derive(Debug)]
pub struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        // In the simulator aborts unwind too, and any other panic fails the run.
        if std::thread::panicking() && !is_simulated() && !scope::is_cut_off() {
            std::process::abort();
        }
    }
}

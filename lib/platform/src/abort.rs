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
/// one thread would answer nothing.
#[derive(Debug)]
pub struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        // In the simulator aborts unwind too, and any other panic fails the run.
        if std::thread::panicking() && !is_simulated() {
            std::process::abort();
        }
    }
}

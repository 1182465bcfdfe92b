//! Ends the process when it must not go on: after a failed sync, or when an invariant is broken.
//!
//! In production no destructor runs. In the simulator only the running node ends. None of its tasks
//! is polled again, what it did not sync may be lost, and the simulator gets the reason.

use std::cell::RefCell;
use std::panic;
use std::sync::OnceLock;

use crate::node::{self, NodeIndex};

thread_local! {
    static ABORTED: RefCell<Vec<(NodeIndex, String)>> = const { RefCell::new(Vec::new()) };
}

static RESTART: OnceLock<fn()> = OnceLock::new();

/// The payload with which a simulated abort unwinds.
#[derive(Debug)]
pub struct NodeAborted;

/// Ends the process, or the [bulkhead](crate::bulkhead) or simulated node that is running.
pub fn abort(why: &str) -> ! {
    crate::bulkhead::stop_current(why);
    match node::current() {
        None => std::process::abort(),
        Some(index) => {
            ABORTED.with_borrow_mut(|aborted| aborted.push((index, why.to_owned())));
            node::kill(index);
            panic::panic_any(NodeAborted)
        }
    }
}

/// Sets how [`restart`] replaces the process by a new run of its program. The function returns only
/// if it cannot do that. Only the program itself may decide this, so no library calls it.
pub fn set_restart(execute: fn()) {
    let _ = RESTART.set(execute);
}

/// Ends the process like [`abort`], because its next start can repair what is wrong. If the program
/// has called [`set_restart`], that start follows at once.
pub fn restart(why: &str) -> ! {
    if node::current().is_none()
        && let Some(execute) = RESTART.get()
    {
        execute();
    }
    abort(why)
}

/// Returns the nodes that have aborted since the last call, with the reason. For the simulator.
pub fn take_aborted() -> Vec<(NodeIndex, String)> {
    ABORTED.with_borrow_mut(std::mem::take)
}

/// Whether the node has aborted since the last call of [`take_aborted`]. For the simulator.
pub fn has_aborted(node: NodeIndex) -> bool {
    ABORTED.with_borrow(|aborted| aborted.iter().any(|(ended, _)| *ended == node))
}

/// Ends the process if the thread that holds this panics. A server that lost only
/// one thread would answer nothing.
#[derive(Debug)]
pub struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        match node::current() {
            None => std::process::abort(),
            // The panic itself reaches the simulator, which decides what follows.
            Some(index) => node::kill(index),
        }
    }
}

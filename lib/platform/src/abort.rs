//! Ends the process when it must not go on: after a failed sync, or when an invariant is broken.
//!
//! In production no destructor runs. In the simulator only the running node ends. None of its tasks
//! is polled again, what it did not sync may be lost, and the simulator gets the reason.

use std::cell::RefCell;
use std::panic;

use crate::node::{self, NodeIndex};

thread_local! {
    static ABORTED: RefCell<Vec<(NodeIndex, String)>> = const { RefCell::new(Vec::new()) };
}

/// The payload with which a simulated abort unwinds.
#[derive(Debug)]
pub struct NodeAborted;

/// Ends the process, or the simulated node that is running.
pub fn abort(why: &str) -> ! {
    match node::current() {
        None => std::process::abort(),
        Some(index) => {
            ABORTED.with_borrow_mut(|aborted| aborted.push((index, why.to_owned())));
            node::kill(index);
            panic::panic_any(NodeAborted)
        }
    }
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

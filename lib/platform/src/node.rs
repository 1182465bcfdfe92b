//! Tracks which simulated node is running, and pauses and ends nodes.
//!
//! The simulator runs all nodes in one thread. The tasks that a node spawns are counted to it, so
//! that killing the node ends all of them between two polls. As with SIGKILL, no destructor runs,
//! and what the tasks held stays in memory. In production there is no node and nothing is counted.
//!
//! A node can also be paused, as by SIGSTOP or when a machine hangs. None of its tasks run then.
//! Its timers and incoming messages wait, and everything continues when it is resumed.
//!
//! Invariants:
//! * After [`kill`] no task of the node is polled again, and nothing that it held is dropped.
//!
//! Not here: what is lost on its disks (see `simulated`), its clock (`wire::clock`).

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use tokio::task::AbortHandle;

/// A simulated node's number.
pub type NodeIndex = u32;

thread_local! {
    static CURRENT: Cell<Option<NodeIndex>> = const { Cell::new(None) };
    /// How often each node was killed.
    static KILL_COUNTS: RefCell<BTreeMap<NodeIndex, u64>> = const { RefCell::new(BTreeMap::new()) };
    /// Paused nodes, with the tasks that would have run meanwhile.
    static PAUSED: RefCell<BTreeMap<NodeIndex, Vec<Waker>>> =
        const { RefCell::new(BTreeMap::new()) };
    static TASKS: RefCell<BTreeMap<NodeIndex, Vec<AbortHandle>>> =
        const { RefCell::new(BTreeMap::new()) };
}

/// Returns the node whose code is running on this thread. None in production,
/// and in the simulator's own code.
pub fn current() -> Option<NodeIndex> {
    CURRENT.get()
}

/// Runs `act` as the node.
pub fn enter<T>(node: Option<NodeIndex>, act: impl FnOnce() -> T) -> T {
    struct RestoreNode(Option<NodeIndex>);
    impl Drop for RestoreNode {
        fn drop(&mut self) {
            CURRENT.set(self.0);
        }
    }
    // This also restores the node if `act` unwinds.
    let _restore = RestoreNode(CURRENT.replace(node));
    act()
}

/// Polls a future as the node, until the node dies.
pub fn scope<F: Future>(node: Option<NodeIndex>, future: F) -> NodeFuture<F> {
    NodeFuture { node, kill_count: node.map_or(0, kill_count), future: Some(Box::pin(future)) }
}

/// See [`scope`].
pub struct NodeFuture<F: Future> {
    node: Option<NodeIndex>,
    /// How often the node had died when this was made.
    kill_count: u64,
    future: Option<Pin<Box<F>>>,
}

impl<F: Future> NodeFuture<F> {
    fn is_dead(&self) -> bool {
        self.node.is_some_and(|node| kill_count(node) != self.kill_count)
    }
}

impl<F: Future> Future for NodeFuture<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        if self.is_dead() {
            return Poll::Pending;
        }
        let node = self.node;
        if node.is_some_and(|node| park_if_paused(node, context)) {
            return Poll::Pending;
        }
        match &mut self.future {
            Some(future) => enter(node, || future.as_mut().poll(context)),
            None => Poll::Pending,
        }
    }
}

impl<F: Future> Drop for NodeFuture<F> {
    fn drop(&mut self) {
        let Some(future) = self.future.take() else { return };
        if self.is_dead() {
            std::mem::forget(future);
        } else {
            enter(self.node, || drop(future));
        }
    }
}

/// Whether the node is paused. If so, the task is woken when the node is resumed.
fn park_if_paused(node: NodeIndex, context: &Context<'_>) -> bool {
    PAUSED.with_borrow_mut(|paused| {
        let waiting = paused.get_mut(&node);
        waiting.map(|waiting| waiting.push(context.waker().clone())).is_some()
    })
}

/// Keeps all tasks of the node from running until it is resumed or killed.
pub fn pause(node: NodeIndex) {
    PAUSED.with_borrow_mut(|paused| {
        paused.entry(node).or_default();
    });
}

/// Resumes a paused node.
pub fn resume(node: NodeIndex) {
    let waiting = PAUSED.with_borrow_mut(|paused| paused.remove(&node)).unwrap_or_default();
    for task in waiting {
        task.wake();
    }
}

fn kill_count(node: NodeIndex) -> u64 {
    KILL_COUNTS.with_borrow(|kill_count| kill_count.get(&node).copied().unwrap_or(0))
}

/// Counts a task to the node.
pub(crate) fn register_task(node: NodeIndex, task: AbortHandle) {
    TASKS.with_borrow_mut(|tasks| {
        let tasks = tasks.entry(node).or_default();
        if tasks.len() >= 64 && tasks.len().is_power_of_two() {
            tasks.retain(|task| !task.is_finished());
        }
        tasks.push(task);
    });
}

/// Ends every task of the node. It is no longer paused when it is started again.
pub fn kill(node: NodeIndex) {
    PAUSED.with_borrow_mut(|paused| paused.remove(&node));
    KILL_COUNTS.with_borrow_mut(|kill_count| *kill_count.entry(node).or_default() += 1);
    let tasks = TASKS.with_borrow_mut(|tasks| tasks.remove(&node)).unwrap_or_default();
    for task in tasks {
        task.abort();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::time::Duration;

    use super::*;
    use crate::task;

    #[tokio::test(start_paused = true)]
    async fn paused_node_goes_on_where_it_stood() {
        let count = Arc::new(AtomicU32::new(0));
        let counted = Arc::clone(&count);
        enter(Some(7), || {
            task::spawn(async move {
                loop {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    counted.fetch_add(1, Ordering::SeqCst);
                }
            })
        });

        tokio::time::sleep(Duration::from_millis(2500)).await;
        pause(7);
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(count.load(Ordering::SeqCst), 2);

        resume(7);
        tokio::time::sleep(Duration::from_millis(1500)).await;
        assert_eq!(
            count.load(Ordering::SeqCst),
            4,
            "the timer that was due strikes at once, the next a second later"
        );

        pause(7);
        kill(7);
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(count.load(Ordering::SeqCst), 4);
    }
}

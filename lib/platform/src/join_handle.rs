//! Handles of tasks whose output type is hidden from tokio.
//!
//! tokio's code for a task is generic over its future and its output, and takes about 15 KiB for
//! each pair of types. We spawn about a hundred kinds of tasks. So `task` gives tokio only boxed
//! futures with boxed outputs, and the handles here restore the output's type. tokio's code is then
//! compiled once. The price is one allocation per task, and a second if it returns data.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::task::JoinError;

/// The output of any task.
pub(crate) type AnyOutput = Box<dyn Any + Send>;

/// Hides the type of an output.
pub(crate) fn erase<T: Send + 'static>(output: T) -> AnyOutput {
    Box::new(output)
}

/// Like `tokio::task::JoinHandle`. Awaiting it returns the task's output, or an error if the task
/// panicked or was aborted. Dropping it detaches the task.
#[derive(Debug)]
pub struct JoinHandle<T> {
    task: tokio::task::JoinHandle<AnyOutput>,
    output: PhantomData<fn() -> T>,
}

impl<T> JoinHandle<T> {
    /// Wraps a task whose output is an erased `T`.
    pub(crate) fn new(task: tokio::task::JoinHandle<AnyOutput>) -> Self {
        Self { task, output: PhantomData }
    }

    /// Cancels the task at its next `await`. Blocking work that has started runs to its end.
    pub fn abort(&self) {
        self.task.abort();
    }

    /// Returns whether the task has ended.
    pub fn is_finished(&self) -> bool {
        self.task.is_finished()
    }
}

impl<T: 'static> Future for JoinHandle<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let output = ready!(Pin::new(&mut self.task).poll(context))?;
        Poll::Ready(Ok(*output.downcast().expect("a handle has the type of its task")))
    }
}

/// A [`JoinHandle`] that aborts its task when it is dropped.
#[derive(Debug)]
#[must_use = "dropping it aborts the task"]
pub struct AbortOnDropHandle<T>(JoinHandle<T>);

impl<T> AbortOnDropHandle<T> {
    /// Takes ownership of a task.
    pub fn new(task: JoinHandle<T>) -> Self {
        Self(task)
    }

    /// See [`JoinHandle::abort`].
    pub fn abort(&self) {
        self.0.abort();
    }

    /// See [`JoinHandle::is_finished`].
    pub fn is_finished(&self) -> bool {
        self.0.is_finished()
    }
}

impl<T: 'static> Future for AbortOnDropHandle<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context)
    }
}

impl<T> Drop for AbortOnDropHandle<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

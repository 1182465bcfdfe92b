//! Spawns tasks and blocking work, with tokio or in the simulator.
//!
//! Not here: loops that own state (see `actor`).

use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::LazyLock;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use crate::abort::NodeAborted;
use crate::node;

/// Like `tokio::spawn`. In the simulator, the task is counted to the running node.
pub fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    spawn_boxed(Box::pin(future))
}

/// Spawns a boxed future. tokio's code for a task is generic over the future, about 7,000 lines for
/// LLVM at each place that spawns one. With a box there is only one copy for each type of output.
/// It costs one allocation per task.
fn spawn_boxed<T: Send + 'static>(
    future: Pin<Box<dyn Future<Output = T> + Send>>,
) -> JoinHandle<T> {
    let Some(index) = node::current() else { return tokio::spawn(future) };
    let future: Pin<Box<dyn Future<Output = T> + Send>> =
        Box::pin(node::scope(Some(index), future));
    let task = tokio::spawn(future);
    node::register_task(index, task.abort_handle());
    task
}

/// Like [`spawn`], for a loop without which the process is of no use. A panic in it ends the
/// process. Then whatever supervises the process restarts it, and its peers take over meanwhile.
pub fn spawn_vital(future: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    spawn(async move {
        if let Err(panic) = AssertUnwindSafe(future).catch_unwind().await {
            if node::current().is_none() {
                // The panic hook has reported the panic.
                std::process::abort();
            }
            // The simulator handles panics itself.
            std::panic::resume_unwind(panic);
        }
    })
}

/// Runs one step of a loop that must go on even if the step panics. Returns `None` after a panic,
/// which the panic hook has reported.
pub async fn catch_panic<T>(step: impl Future<Output = T>) -> Option<T> {
    match AssertUnwindSafe(step).catch_unwind().await {
        Ok(outcome) => Some(outcome),
        // The abort of a simulated node unwinds, and the node must not go on.
        Err(panic) if panic.is::<NodeAborted>() => std::panic::resume_unwind(panic),
        Err(_) => None,
    }
}

/// Like `tokio::task::spawn_blocking`. In the simulator, the work runs on the
/// only thread, so that runs repeat.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    spawn_boxed_blocking(Box::new(work))
}

fn spawn_boxed_blocking<T: Send + 'static>(work: Box<dyn FnOnce() -> T + Send>) -> JoinHandle<T> {
    match node::current() {
        None => tokio::task::spawn_blocking(work),
        Some(_) => spawn(async move { work() }),
    }
}

/// How much [`spawn_bulk`] lowers the priority of its threads. At 10, Linux gives another thread
/// nine times as much time.
const BULK_NICE: i32 = 10;

/// Has only the threads of [`spawn_bulk`], one for each core. They never end, so that one is there
/// even if the system allows no more of them.
static BULK: LazyLock<Runtime> = LazyLock::new(|| {
    tokio::runtime::Builder::new_current_thread()
        .thread_name("bulk")
        .max_blocking_threads(cores())
        .thread_keep_alive(Duration::from_secs(u32::MAX.into()))
        .on_thread_start(|| {
            // Only Linux takes this to be about the calling thread. Everybody may lower a priority.
            if cfg!(target_os = "linux") {
                let _ = rustix::process::nice(BULK_NICE);
            }
        })
        .build()
        .expect("a runtime without a driver starts")
});

/// Returns the number of cores that this process may use.
pub fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Like [`spawn_blocking`], for work that keeps a core busy, such as hashing. Its threads have a
/// low priority, so that short requests do not wait for it. So it must hold no lock that others
/// need, which excludes writing to files.
pub fn spawn_bulk<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    match node::current() {
        None => BULK.spawn_blocking(work),
        Some(_) => spawn(async move { work() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Set in the process that is to die.
    const VICTIM: &str = "FERROZONE_TEST_VITAL_TASK";

    #[test]
    fn a_panic_in_a_vital_task_ends_the_process() {
        if std::env::var_os(VICTIM).is_some() {
            let runtime =
                tokio::runtime::Builder::new_current_thread().build().expect("a runtime starts");
            // The result does not matter, because the process must end here.
            let _ = runtime.block_on(async { spawn_vital(async { panic!("as it should") }).await });
            std::process::exit(0);
        }

        let name = "task::tests::a_panic_in_a_vital_task_ends_the_process";
        let this = std::env::current_exe().expect("the test has a file");
        let victim =
            std::process::Command::new(this).args(["--exact", name]).env(VICTIM, "1").output();
        let status = victim.expect("the victim runs").status;
        assert_eq!(std::os::unix::process::ExitStatusExt::signal(&status), Some(6), "{status}");
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn only_bulk_work_has_a_low_priority() {
        let priority = || rustix::process::getpriority_process(None).expect("every thread has one");
        let usual = priority();
        assert_eq!(spawn_bulk(priority).await.expect("it ends"), (usual + BULK_NICE).min(19));
        assert_eq!(spawn_blocking(priority).await.expect("it ends"), usual);
        assert_eq!(priority(), usual);
    }

    #[tokio::test]
    async fn a_step_that_panics_is_outlived() {
        assert_eq!(catch_panic(async { 1 }).await, Some(1));
        assert_eq!(catch_panic(async { panic!("as it should") }).await, None::<()>);
    }

    #[tokio::test]
    async fn a_vital_task_that_ends_or_is_aborted_ends_nothing_else() {
        spawn_vital(async {}).await.expect("it ends");
        let waiting = spawn_vital(std::future::pending());
        waiting.abort();
        assert!(waiting.await.expect_err("it was aborted").is_cancelled());
    }
}

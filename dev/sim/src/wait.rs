//! Waits in simulated time for a condition, and records a violation if it does not come to hold.

use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;

use crate::run::Run;

/// How soon redundancy and space must be restored, after deaths, delays, copies, ended sessions and
/// grace.
pub(crate) const REPAIR_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// How often a condition is checked.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Repeats `check` until it finds nothing wrong. If that takes longer than `limit`, it is a
/// violation.
pub(crate) async fn within<F>(
    run: &Rc<Run>,
    what: &str,
    limit: Duration,
    check: impl Fn(Rc<Run>) -> F,
) where
    F: Future<Output = Result<(), String>>,
{
    let begun_ms = run.world.elapsed_ms();
    // One violation is enough, and in a broken cluster the other conditions may never hold.
    while !run.has_failed() {
        match check(run.clone()).await {
            Ok(()) => {
                let took_s = (run.world.elapsed_ms() - begun_ms) / 1000;
                run.trace.line(format!("no longer: {what} ({took_s} s)"));
                return;
            }
            Err(why) if run.world.elapsed_ms() - begun_ms > limit.as_millis() as u64 => {
                run.violation(format!("{what} after {} s of peace: {why}", limit.as_secs()));
                return;
            }
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

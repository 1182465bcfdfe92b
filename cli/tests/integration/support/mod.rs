//! The program and the settings with which the tests of the command line use `harness`.

use std::path::Path;
use std::time::Duration;

use harness::Program;

/// Returns the program under test. Its servers have small containers and short timeouts.
pub(crate) fn program() -> Program {
    let settings = [
        ("FERROZONE_SCM__CONTAINER_SIZE", "16MiB"),
        ("FERROZONE_OM__LOG_SEGMENT", "4MiB"),
        ("FERROZONE_DATANODE__RESERVE", "16MiB"),
        ("FERROZONE_DATANODE__GROWTH_STEP", "4MiB"),
        ("FERROZONE_SCM__STALE_AFTER", "2s"),
        ("FERROZONE_SCM__DEAD_AFTER", "4s"),
        ("FERROZONE_SCM__REPAIR_DELAY", "500ms"),
    ];
    Program::new(Path::new(env!("CARGO_BIN_EXE_ferrozone")), &settings)
}

/// Waits for a condition. The test fails after a minute.
#[track_caller]
pub(crate) fn wait_until<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let (pause, timeout) = (Duration::from_millis(50), Duration::from_secs(60));
    harness::wait_until_every(pause, what, timeout, || Ok(check())).unwrap()
}

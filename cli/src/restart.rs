//! Replaces the server's process by a new run of the same program, with the same arguments.
//!
//! A sole voter asks for this when it finds its state file damaged, because only a start can
//! rebuild that file. For the data it is like a kill. The process keeps its id, so a supervisor
//! notices nothing and none is needed.
//!
//! Not here: what ends a series of restarts that do not help (`consensus`).

use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

static IS_STOPPING: AtomicBool = AtomicBool::new(false);

/// Lets the roles restart this process.
pub(crate) fn allow() {
    platform::abort::set_restart(execute_again);
}

/// Prevents further restarts, because the operator wants the server to end.
pub(crate) fn forbid() {
    IS_STOPPING.store(true, Ordering::SeqCst);
}

/// Returns only if the process was not replaced.
fn execute_again() {
    if IS_STOPPING.load(Ordering::SeqCst) {
        return;
    }

    let error = execute_with(&[]);
    tracing::warn!(%error, "could not re-execute the binary");
}

/// Replaces the process by a new run with further variables. Returns why that has failed.
pub(crate) fn execute_with(variables: &[(&str, &str)]) -> io::Error {
    let mut error = io::ErrorKind::NotFound.into();
    // The program's path comes first, because `ps` shows its last part as the process's name.
    for path in platform::system::program_paths() {
        let mut arguments = std::env::args_os();
        let name = arguments.next().unwrap_or_default();
        error = Command::new(&path).arg0(name).args(arguments).envs(variables.to_vec()).exec();
    }
    error
}

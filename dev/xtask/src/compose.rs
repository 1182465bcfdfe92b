//! Runs the compose file under a docker engine. See `s3-tests/faults/compose.py`.
//!
//! If there is no engine, it fails and says what is missing.

use std::path::Path;

use anyhow::Result;
use xtask::process;
use xtask::venv::Venv;
use xtask::workspace::{Profile, Workspace};

use crate::ComposeArguments;

/// The size of the small test that CI runs.
const SMALL_FILES: u64 = 200;
const SMALL_MEGABYTES: u64 = 20;
/// This only ends a test that hangs. On two busy cores the test takes over ten minutes.
const SMALL_DEADLINE_S: u64 = 1800;

/// Runs the test. Returns true if it passed.
pub(crate) fn run(workspace: &Workspace, arguments: &ComposeArguments) -> Result<bool> {
    let binary = if arguments.debug {
        workspace.build_server(Profile::Dev)?
    } else {
        workspace.given_or_built(arguments.binary.as_deref(), Profile::Release)?
    };
    compose(workspace, &binary, [arguments.files, arguments.megabytes, arguments.deadline])
}

/// Runs a small test with the server that the other tests have already built. Returns true if it
/// passed.
pub(crate) fn run_small(workspace: &Workspace, binary: &Path) -> Result<bool> {
    compose(workspace, binary, [SMALL_FILES, SMALL_MEGABYTES, SMALL_DEADLINE_S])
}

fn compose(
    workspace: &Workspace,
    binary: &Path,
    [files, megabytes, deadline]: [u64; 3],
) -> Result<bool> {
    // Use the environment of s3-tests/, which has the aws command.
    let requirements = ["s3-tests/requirements.txt", "s3-tests/requirements-clients.txt"];
    let venv = Venv::ready(workspace, &requirements.map(|file| workspace.path(file)), &[])?;
    let mut command = venv.command();
    command.arg(workspace.path("s3-tests/faults/compose.py")).arg("--binary").arg(binary);
    for (name, value) in [("--files", files), ("--megabytes", megabytes), ("--deadline", deadline)]
    {
        command.arg(name).arg(value.to_string());
    }
    process::succeeds(&mut command)
}

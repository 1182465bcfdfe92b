//! Runs the commands of the operations manual, the tutorial and the client examples. See
//! `s3-tests/cli/operations.py`.

use anyhow::{Context, Result};
use xtask::process;
use xtask::venv::Venv;
use xtask::workspace::{Profile, Workspace};

use crate::OperationsArguments;

/// Runs the commands. Returns true if each of them did what its page says.
pub(crate) fn run(workspace: &Workspace, arguments: &OperationsArguments) -> Result<bool> {
    let binary = match &arguments.binary {
        Some(path) => path.canonicalize().with_context(|| format!("find {}", path.display()))?,
        None => workspace.build_server(Profile::Dev)?,
    };
    // The pages use the programs and libraries that the tests use.
    let requirements = ["requirements.txt", "requirements-clients.txt"];
    let requirements = requirements.map(|name| workspace.path("s3-tests").join(name));
    let mut command = Venv::ready(workspace, &requirements, &[])?.command();
    command.arg(workspace.path("s3-tests/cli/operations.py")).arg("--binary").arg(binary);
    if arguments.verbose {
        command.arg("--verbose");
    }
    process::succeeds(&mut command)
}

//! `cargo xtask clients`: installs more clients and SDKs below `target/clients`, and runs
//! s3-tests/clients/sdks.
//!
//! It is no part of `test` or `ci`, because it installs some GB from the registries of seven
//! languages. The tests build the clients themselves, and skip those whose compiler or package
//! manager is missing.

use anyhow::Result;
use xtask::counts::Counts;
use xtask::venv::Venv;
use xtask::workspace::{Profile, Workspace};

use crate::ClientsArguments;
use crate::runner;

/// Runs the tests, one after another, since most of the time goes into building clients.
pub(crate) fn run(workspace: &Workspace, arguments: &ClientsArguments) -> Result<Counts> {
    let binary = workspace.given_or_built(arguments.binary.as_deref(), Profile::Dev)?;
    let requirements = [workspace.path("s3-tests/clients/sdks/requirements.txt")];
    let mut command = Venv::ready(workspace, &requirements, &[])?.command();
    command
        // The time limit of a test includes the installation.
        .args(["-m", "pytest", "-v", "--timeout=3600", "clients/sdks"])
        .env("FERROZONE_BIN", binary)
        .env("FERROZONE_CLIENTS", workspace.target("clients"));
    if let Some(name) = &arguments.name {
        command.args(["-k", name]);
    }
    runner::run_pytest(workspace, "sdks", &mut command)
}

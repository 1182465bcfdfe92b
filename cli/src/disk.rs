//! `ferrozone disk`: commands about the disks of a server.
//!
//! They work on the directory itself, so it does not matter whether the server runs.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// Arguments of `ferrozone disk`.
#[derive(Debug, Args)]
pub(crate) struct DiskArgs {
    #[command(subcommand)]
    command: DiskCommand,
}

#[derive(Debug, Subcommand)]
enum DiskCommand {
    /// Let the server format the empty disk that is mounted in place of a lost one. Run it as the
    /// server's user.
    Replace {
        /// The directory, as the server was given it.
        dir: PathBuf,
    },
}

/// Runs the command.
pub(crate) fn run(args: &DiskArgs) -> anyhow::Result<()> {
    let DiskCommand::Replace { dir } = &args.command;
    node::disks::allow_replacement(dir)?;
    println!(
        "The server takes {} into service within seconds, or at its next start. Its status then \
         shows the repair.",
        dir.display()
    );
    Ok(())
}
